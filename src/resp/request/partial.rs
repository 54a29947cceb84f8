//! [`Partial`]: what is known of a command whose rest has not arrived.
//!
//! *Duty:* remember how far it was cut, and take its large arguments out of the buffer if the reader wants that. *Does not
//! know:* where bytes come from. *Invariant:* offsets count from the command's first byte, so the buffer may move.

use super::{Apart, Batch, Cut, Span};

/// Room for what may follow a large argument that stays in the buffer (`EX 10`): if that grew for it, all would be copied.
pub const ROOM_BEHIND: usize = 2048;
/// From this length on what stands before a large argument is not copied, but left in its buffer.
const LONG_HEAD: usize = 4096;
/// From so many arguments on their spans are not copied for each piece that arrives: that would take the square of them.
const MANY_SPANS: usize = 1024;

#[derive(Default, Debug)]
pub struct Partial {
    spans: Vec<Span>,
    /// Bytes of those arguments that are not apart.
    in_buffer: usize,
    args_left: u32,
    bulk_len: Option<u32>,
    at: u32,
    /// What stood before a large argument, while that has the buffer for itself: see [`Partial::put_first`].
    head: Vec<u8>,
    apart: Apart,
}

impl Partial {
    /// Bytes that the parser holds for the half command beside the buffer itself.
    pub fn memory(&self) -> usize {
        self.spans.capacity() * size_of::<Span>() + self.head.capacity() + self.apart.memory()
    }

    /// Lets the large argument that is being read have the buffer for itself: what stands before it is taken out until it is
    /// whole. Nothing is done before its first byte has come, or for the name of a command.
    pub fn put_first(&mut self, input: &mut Vec<u8>) {
        let at = self.at as usize;
        if self.bulk_len.is_none() || self.spans.is_empty() || !self.head.is_empty() || at >= input.len() {
            return;
        }
        self.head = if at < LONG_HEAD {
            input.drain(..at).collect()
        } else {
            let begun = input.split_off(at);
            // The room that it may have got for the argument is of no use there.
            input.shrink_to(2 * at);
            std::mem::replace(input, begun)
        };
        self.at = 0;
    }

    /// Whether an argument has the buffer for itself, and is not whole yet.
    pub fn is_first_and_half(&self, input: &[u8]) -> bool {
        !self.head.is_empty() && input.len() < self.wanted()
    }

    /// Sets an argument apart that has the buffer for itself and is whole now; `input` is all else of the command again. One
    /// that does not end as it should is left to the parser, which refuses it.
    pub fn set_apart(&mut self, input: &mut Vec<u8>) {
        let (Some(len), false) = (self.bulk_len, self.head.is_empty()) else { return };
        let (len, mut rest) = (len as usize, std::mem::take(&mut self.head));
        let Some(behind) = input[len..].strip_prefix(b"\r\n") else { return };
        (self.at, self.bulk_len) = (rest.len() as u32, None);
        rest.extend_from_slice(behind);
        input.truncate(len);
        self.spans.push(Span::apart(self.apart.push(std::mem::replace(input, rest))));
        self.args_left -= 1;
    }

    /// Whether the last that is known of the command was set apart.
    pub fn ends_apart(&self) -> bool {
        self.bulk_len.is_none() && self.spans.last().is_some_and(|span| span.number_apart().is_some())
    }

    /// Bytes of the arguments that are set apart.
    pub fn bytes_apart(&self) -> usize {
        self.apart.bytes()
    }

    /// How large a buffer is that holds the command up to the end of the argument that is being read.
    pub fn room(&self) -> usize {
        self.wanted() + if self.args_left > 1 && self.head.is_empty() { ROOM_BEHIND } else { 0 }
    }

    /// Bytes of the buffer that have been cut into arguments.
    pub fn cut(&self) -> usize {
        self.at as usize
    }

    /// Bytes of all arguments that are whole.
    pub fn arguments(&self) -> usize {
        self.in_buffer + self.apart.bytes()
    }

    /// Bytes of the buffer that must be there before parsing can get on; a hint for reading.
    pub fn wanted(&self) -> usize {
        self.at as usize + self.bulk_len.map_or(1, |n| n as usize + 2)
    }

    /// The length of the argument that is being read; 0 before that is known.
    pub fn bulk_len(&self) -> usize {
        self.bulk_len.unwrap_or(0) as usize
    }

    /// Keeps what has been cut of a command that starts at `start`: the spans from `first` on.
    pub(super) fn save(start: usize, first: usize, cut: Cut, batch: &mut Batch) -> Box<Partial> {
        let new = &batch.spans[first + cut.known_spans..];
        let in_buffer = cut.known_bytes + new.iter().map(|span| span.len as usize).sum::<usize>();
        let spans = if (start, first) == (0, 0) && batch.spans.len() >= MANY_SPANS {
            std::mem::take(&mut batch.spans)
        } else {
            batch.spans.drain(first..).map(|span| span.moved((start as u32).wrapping_neg())).collect()
        };
        Box::new(Partial {
            spans,
            in_buffer,
            args_left: cut.args_left,
            bulk_len: cut.bulk_len,
            at: (cut.at - start) as u32,
            head: Vec::new(),
            apart: if first == 0 { std::mem::take(&mut batch.apart) } else { Apart::default() },
        })
    }

    /// Goes on where [`Partial::save`] was, with a command that starts at `start` now and is the first of its batch.
    pub(super) fn resume(self, start: usize, batch: &mut Batch) -> Cut {
        let cut = Cut {
            at: start + self.at as usize,
            args_left: self.args_left,
            bulk_len: self.bulk_len,
            known_spans: self.spans.len(),
            known_bytes: self.in_buffer,
            apart: self.apart.bytes(),
        };
        if start == 0 && self.spans.len() >= MANY_SPANS {
            batch.spans = self.spans;
        } else {
            batch.spans.extend(self.spans.iter().map(|span| span.moved(start as u32)));
        }
        batch.apart = self.apart;
        cut
    }
}
