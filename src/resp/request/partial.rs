//! [`Partial`]: what is known of a command whose rest has not arrived.
//!
//! *Duty:* remember how far it was cut, and take its large arguments out of the buffer if the reader wants that. *Does not
//! know:* where bytes come from. *Invariant:* offsets count from the command's first byte, so the buffer may move.

use super::{BigArgs, ParseState, Span};

/// Room for what may follow a large argument that stays in the buffer (`EX 10`): if that grew for it, all would be copied.
pub const TRAILING_CAPACITY: usize = 2048;
/// From this length on what stands before a large argument is not copied, but left in its buffer.
const LONG_PREFIX_LEN: usize = 4096;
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
    /// While a large argument has the buffer for itself, and `at` is 0: what stood before it. See [`Partial::isolate_big_arg`].
    prefix: Option<Vec<u8>>,
    big_args: BigArgs,
}

impl Partial {
    /// Bytes that the parser holds for the half command beside the buffer itself.
    pub fn memory(&self) -> usize {
        self.spans.capacity() * size_of::<Span>()
            + self.prefix.as_ref().map_or(0, Vec::capacity)
            + self.big_args.memory()
    }

    /// Lets the large argument that is being read have the buffer for itself: what stands before it is taken out until it is
    /// whole. Nothing is done before its first byte has come, or for the name of a command.
    pub fn isolate_big_arg(&mut self, input: &mut Vec<u8>) {
        let at = self.at as usize;
        if self.bulk_len.is_none() || self.spans.is_empty() || self.prefix.is_some() || at >= input.len() {
            return;
        }
        self.prefix = Some(if at < LONG_PREFIX_LEN {
            input.drain(..at).collect()
        } else {
            let arg_start = input.split_off(at);
            // The room that it may have got for the argument is of no use there.
            input.shrink_to(2 * at);
            std::mem::replace(input, arg_start)
        });
        self.at = 0;
    }

    /// Whether an argument has the buffer for itself, and is not whole yet.
    pub fn is_reading_big_arg(&self, input: &[u8]) -> bool {
        self.prefix.is_some() && input.len() < self.required_len()
    }

    /// Sets an argument apart that has the buffer for itself and is whole now; `input` is all else of the command again. One
    /// that does not end as it should is left to the parser, which refuses it.
    pub fn detach_big_arg(&mut self, input: &mut Vec<u8>) {
        let Some(mut rest) = self.prefix.take() else { return };
        let len = self.bulk_len();
        let Some(trailing) = input[len..].strip_prefix(b"\r\n") else { return };
        (self.at, self.bulk_len) = (rest.len() as u32, None);
        rest.extend_from_slice(trailing);
        input.truncate(len);
        self.spans.push(Span::big_arg(self.big_args.push(std::mem::replace(input, rest))));
        self.args_left -= 1;
    }

    /// Whether the last that is known of the command was set apart.
    pub fn ends_with_big_arg(&self) -> bool {
        self.bulk_len.is_none() && self.spans.last().is_some_and(|span| span.big_arg_index().is_some())
    }

    /// Bytes of the arguments that are set apart.
    pub fn big_arg_bytes(&self) -> usize {
        self.big_args.bytes()
    }

    /// How large a buffer is that holds the command up to the end of the argument that is being read.
    pub fn capacity_hint(&self) -> usize {
        self.required_len() + if self.args_left > 1 && self.prefix.is_none() { TRAILING_CAPACITY } else { 0 }
    }

    /// Bytes of the buffer that have been cut into arguments.
    pub fn parsed_len(&self) -> usize {
        self.at as usize
    }

    /// Bytes of all arguments that are whole.
    pub fn argument_bytes(&self) -> usize {
        self.in_buffer + self.big_args.bytes()
    }

    /// Bytes of the buffer that must be there before parsing can get on; a hint for reading.
    pub fn required_len(&self) -> usize {
        self.at as usize + self.bulk_len.map_or(1, |n| n as usize + 2)
    }

    /// The length of the argument that is being read; 0 before that is known.
    pub fn bulk_len(&self) -> usize {
        self.bulk_len.unwrap_or(0) as usize
    }

    /// Keeps what has been cut of a command that starts at `start`: the spans from `first` on.
    #[inline(never)]
    pub(super) fn save(
        previous: Option<Box<Partial>>,
        start: usize,
        first: usize,
        state: ParseState,
        spans: &mut Vec<Span>,
    ) -> Box<Partial> {
        let mut partial = previous.unwrap_or_default();
        partial.in_buffer += spans[first + partial.counted..].iter().map(|span| span.len as usize).sum::<usize>();
        if (start, first) == (0, 0) && spans.len() >= MANY_SPANS {
            std::mem::swap(&mut partial.spans, spans);
        } else {
            partial.spans.extend(spans.drain(first..).map(|span| span.shifted((start as u32).wrapping_neg())));
        }
        (partial.args_left, partial.bulk_len, partial.at) =
            (state.args_left, state.bulk_len, (state.at - start) as u32);
        partial
    }

    /// Goes on where [`Partial::save`] was, with a command that starts at `start` now: its spans move to the others.
    #[inline(never)]
    pub(super) fn resume(&mut self, start: usize, spans: &mut Vec<Span>) -> ParseState {
        self.counted = self.spans.len();
        if start == 0 && spans.is_empty() && self.spans.len() >= MANY_SPANS {
            std::mem::swap(&mut self.spans, spans);
        } else {
            spans.extend(self.spans.drain(..).map(|span| span.shifted(start as u32)));
        }
        ParseState { at: start + self.at as usize, args_left: self.args_left, bulk_len: self.bulk_len }
    }

    /// The command is whole.
    pub(super) fn into_big_args(self) -> BigArgs {
        self.big_args
    }
}
