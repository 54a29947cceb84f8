//! `Partial`: the parser state of an incomplete command.
//!
//! Records how far the command has been parsed and, at the caller's request, moves big arguments out of the read
//! buffer.
//!
//! Invariants: offsets are relative to the command's first byte, so the buffer may move.

use super::{BigArgs, ParseState, REUSED_BUFFER_MAX, Span};
use crate::shared_bytes::SharedBytes;

/// Extra capacity for arguments such as `EX 10` after a big argument that stays in the read buffer. Growing the buffer
/// for them would copy the big argument.
pub const TRAILING_CAPACITY: usize = 2048;
/// Decides what is copied when a big argument gets its own buffer. If at least this many bytes precede the argument,
/// they stay in place and the received part of the argument is copied to a new buffer. Otherwise the preceding bytes
/// are copied out.
const LONG_PREFIX_LEN: usize = 4096;
/// For an incomplete command with at least this many arguments, the vector of argument spans is swapped instead of
/// copied on each read. This avoids quadratic time.
const MANY_SPANS: usize = 1024;

#[derive(Default, Debug)]
pub struct Partial {
    spans: Vec<Span>,
    /// Total length of the parsed arguments that are in the read buffer. The next field, `counted`, is the number of
    /// arguments that were already included in this total when parsing last resumed.
    in_buffer: usize,
    counted: usize,
    args_left: u32,
    bulk_len: Option<u32>,
    at: u32,
    /// The input that preceded a big argument. Set only while that argument has the read buffer to itself, in which
    /// case `at` is 0. See `Partial::isolate_big_arg`.
    prefix: Option<Vec<u8>>,
    big_args: BigArgs,
}

impl Partial {
    /// Returns the bytes allocated for the incomplete command, excluding the read buffer.
    pub fn memory(&self) -> usize {
        self.spans.capacity() * size_of::<Span>()
            + self.prefix.as_ref().map_or(0, Vec::capacity)
            + self.big_args.memory()
    }

    /// Gives the big argument being read the whole read buffer, by moving the preceding input out until the argument is
    /// complete. Does nothing before the argument's first byte has arrived, or if the argument is the command name.
    pub fn isolate_big_arg(&mut self, input: &mut Vec<u8>) {
        let at = self.at as usize;
        if self.bulk_len.is_none() || self.spans.is_empty() || self.prefix.is_some() || at >= input.len() {
            return;
        }
        self.prefix = Some(if at < LONG_PREFIX_LEN {
            input.drain(..at).collect()
        } else {
            let arg_start = input.split_off(at);
            // `input` now holds only the bytes before the big argument, so release the capacity reserved for it.
            input.shrink_to(2 * at);
            std::mem::replace(input, arg_start)
        });
        self.at = 0;
    }

    /// Returns true if a big argument has the read buffer to itself and is still incomplete.
    pub fn is_reading_big_arg(&self, input: &[u8]) -> bool {
        self.prefix.is_some() && input.len() < self.required_len()
    }

    /// Moves a big argument that has the read buffer to itself into `big_args` once it is complete, and puts the rest
    /// of the command back into `input`. An argument that does not end in CRLF is left for the parser to reject.
    pub fn detach_big_arg(&mut self, input: &mut Vec<u8>) {
        let Some(mut rest) = self.prefix.take() else { return };
        let len = self.bulk_len();
        let Some(trailing) = input[len..].strip_prefix(b"\r\n") else { return };
        (self.at, self.bulk_len) = (rest.len() as u32, None);
        rest.extend_from_slice(trailing);
        input.truncate(len);
        if len > REUSED_BUFFER_MAX {
            // A key may keep this buffer, so release its spare capacity.
            input.shrink_to_fit();
        }
        self.spans.push(Span::big_arg(self.big_args.push(SharedBytes::new(std::mem::replace(input, rest)))));
        self.args_left -= 1;
    }

    /// Returns true if the last argument parsed was a big one that has been moved to its own buffer.
    pub fn ends_with_big_arg(&self) -> bool {
        self.bulk_len.is_none() && self.spans.last().is_some_and(|span| span.big_arg_index().is_some())
    }

    /// Returns the total length of the big arguments that have been moved to their own buffers.
    pub fn big_arg_bytes(&self) -> usize {
        self.big_args.bytes()
    }

    /// Returns the buffer capacity needed for the command up to the end of the current argument, plus
    /// `TRAILING_CAPACITY` if more arguments will share the buffer.
    pub fn capacity_hint(&self) -> usize {
        self.required_len() + if self.args_left > 1 && self.prefix.is_none() { TRAILING_CAPACITY } else { 0 }
    }

    /// Returns the number of bytes of the read buffer that have been parsed.
    pub fn parsed_len(&self) -> usize {
        self.at as usize
    }

    /// Returns the total length of all complete arguments.
    pub fn argument_bytes(&self) -> usize {
        self.in_buffer + self.big_args.bytes()
    }

    /// Returns the buffer length required before parsing can make progress. Used as a hint for reads.
    pub fn required_len(&self) -> usize {
        self.at as usize + self.bulk_len.map_or(1, |n| n as usize + 2)
    }

    /// Returns the length of the argument being read, or 0 if its header has not been parsed yet.
    pub fn bulk_len(&self) -> usize {
        self.bulk_len.unwrap_or(0) as usize
    }

    /// Saves the state of the incomplete command at offset `start`, taking its spans from `spans[first..]`.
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

    /// Restores the state saved by `Partial::save` for a command that now starts at `start`, and moves its spans to
    /// `spans`.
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

    /// Returns the big arguments once the command is complete.
    pub(super) fn into_big_args(self) -> BigArgs {
        self.big_args
    }
}
