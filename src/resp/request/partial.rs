//! [`Partial`]: what is known of a command whose rest has not arrived.
//!
//! *Duty:* remember how far it was cut, and take its large arguments out of the buffer if the reader wants that. *Does not
//! know:* where bytes come from. *Invariant:* offsets count from the command's first byte, so the buffer may move.

use super::{Apart, Cut, Span};

/// Room for what may follow a large argument that stays in the buffer (`EX 10`): if that grew for it, all would be copied.
pub const ROOM_BEHIND: usize = 2048;
/// From this length on what stands before a large argument is not copied, but left in its buffer.
const LONG_HEAD: usize = 4096;
/// From so many arguments on their spans are not copied for each piece that arrives: that would take the square of them.
const MANY_SPANS: usize = 1024;

#[derive(Default, Debug)]
pub struct Partial {
    spans: Vec<Span>,
    /// Bytes of the arguments that are not apart, and how many spans there were when it was resumed last.
    in_buffer: usize,
    counted: usize,
    args_left: u32,
    bulk_len: Option<u32>,
    at: u32,
    /// While a large argument has the buffer for itself, and `at` is 0: what stood before it. See [`Partial::put_first`].
    head: Option<Vec<u8>>,
    apart: Apart,
}

impl Partial {
    /// Bytes that the parser holds for the half command beside the buffer itself.
    pub fn memory(&self) -> usize {
        self.spans.capacity() * size_of::<Span>() + self.head.as_ref().map_or(0, Vec::capacity) + self.apart.memory()
    }

    /// Lets the large argument that is being read have the buffer for itself: what stands before it is taken out until it is
    /// whole. Nothing is done before its first byte has come, or for the name of a command.
    pub fn put_first(&mut self, input: &mut Vec<u8>) {
        let at = self.at as usize;
        if self.bulk_len.is_none() || self.spans.is_empty() || self.head.is_some() || at >= input.len() {
            return;
        }
        self.head = Some(if at < LONG_HEAD {
            input.drain(..at).collect()
        } else {
            let begun = input.split_off(at);
            // The room that it may have got for the argument is of no use there.
            input.shrink_to(2 * at);
            std::mem::replace(input, begun)
        });
        self.at = 0;
    }

    /// Whether an argument has the buffer for itself, and is not whole yet.
    pub fn is_first_and_half(&self, input: &[u8]) -> bool {
        self.head.is_some() && input.len() < self.wanted()
    }

    /// Sets an argument apart that has the buffer for itself and is whole now; `input` is all else of the command again. One
    /// that does not end as it should is left to the parser, which refuses it.
    pub fn set_apart(&mut self, input: &mut Vec<u8>) {
        let Some(mut rest) = self.head.take() else { return };
        let len = self.bulk_len();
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
        self.wanted() + if self.args_left > 1 && self.head.is_none() { ROOM_BEHIND } else { 0 }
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
    #[inline(never)]
    pub(super) fn save(
        before: Option<Box<Partial>>,
        start: usize,
        first: usize,
        cut: Cut,
        spans: &mut Vec<Span>,
    ) -> Box<Partial> {
        let mut partial = before.unwrap_or_default();
        partial.in_buffer += spans[first + partial.counted..].iter().map(|span| span.len as usize).sum::<usize>();
        if (start, first) == (0, 0) && spans.len() >= MANY_SPANS {
            std::mem::swap(&mut partial.spans, spans);
        } else {
            partial.spans.extend(spans.drain(first..).map(|span| span.moved((start as u32).wrapping_neg())));
        }
        (partial.args_left, partial.bulk_len, partial.at) = (cut.args_left, cut.bulk_len, (cut.at - start) as u32);
        partial
    }

    /// Goes on where [`Partial::save`] was, with a command that starts at `start` now: its spans move to the others.
    #[inline(never)]
    pub(super) fn resume(&mut self, start: usize, spans: &mut Vec<Span>) -> Cut {
        self.counted = self.spans.len();
        if start == 0 && spans.is_empty() && self.spans.len() >= MANY_SPANS {
            std::mem::swap(&mut self.spans, spans);
        } else {
            spans.extend(self.spans.drain(..).map(|span| span.moved(start as u32)));
        }
        Cut { at: start + self.at as usize, args_left: self.args_left, bulk_len: self.bulk_len }
    }

    /// The command is whole.
    pub(super) fn into_apart(self) -> Apart {
        self.apart
    }
}
