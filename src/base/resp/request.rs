//! Zero-copy request parser.
//!
//! Parses the complete commands in a read buffer, up to one batch. An argument is a `Span` of the buffer, and a command
//! is a sequence of spans in the `Batch`.
//!
//! An incomplete command leaves a `Partial` that records the parser's progress relative to the command's first byte, so
//! the buffer may move. No byte is parsed twice, except that the fast path first tries a short command as if it were
//! complete. Declared lengths (`*1000000`, `$536870912`) allocate nothing: memory only grows with the bytes received.
//!
//! An inline command with quotes is decoded in place, which never makes it longer. Decoding cannot be repeated, so such
//! a line is never parsed ahead while an earlier command could still block the client.
//!
//! Counterpart in C Redis: `processMultibulkBuffer` and `processInlineBuffer`.

mod argv;
mod big_args;
mod partial;
mod strict;

pub use argv::Argv;
pub use big_args::{BigArgs, REUSED_BUFFER_MAX};
pub use partial::{Partial, TRAILING_CAPACITY};
pub use strict::{STRICT_MAX, StrictEnd, parse_strict};

use crate::{num, quote};

/// Maximum length in bytes of an inline command or of a `*N` or `$N` header.
pub(crate) const INLINE_MAX: usize = 64 * 1024;
/// Maximum number of commands that are parsed ahead so that their keys can be prefetched together.
pub(crate) const BATCH_MAX: usize = 32;
/// Limits before authentication: the number of arguments, and the bytes per argument.
const UNAUTH_ARGS: i64 = 10;
const UNAUTH_BULK: i64 = 16 * 1024;

/// Location of one argument: a range of the read buffer or, for a big argument with its own buffer, an index into
/// `BigArgs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub at: u32,
    pub len: u32,
}

impl Span {
    /// Returns the span for the big argument with this index in `BigArgs`. The span's range is out of bounds for any
    /// buffer. The ordinary bounds check on the read buffer therefore also detects big arguments, at no extra cost.
    fn big_arg(index: usize) -> Span {
        Span { at: !(index as u32), len: u32::MAX }
    }

    #[inline]
    pub fn big_arg_index(self) -> Option<usize> {
        (self.len == u32::MAX).then_some(!self.at as usize)
    }

    /// Returns this span adjusted for read buffer contents that have moved by `distance` bytes. The addition wraps
    /// around.
    fn shifted(self, distance: u32) -> Span {
        if self.big_arg_index().is_some() { self } else { Span { at: self.at.wrapping_add(distance), ..self } }
    }

    /// Returns the argument's bytes in `buf`. The span must not refer to a big argument.
    #[inline]
    pub fn of(self, buf: &[u8]) -> &[u8] {
        &buf[self.at as usize..self.at as usize + self.len as usize]
    }
}

/// One parsed command: the range of its arguments in the batch's list of spans, and the buffer offset just past its
/// end.
#[derive(Clone, Copy, Debug)]
pub struct Parsed {
    first: u32,
    count: u32,
    pub end: u32,
}

/// The commands parsed from one buffer, in order. Reused across event loop iterations, so the steady state does not
/// allocate.
#[derive(Default)]
pub struct Batch {
    spans: Vec<Span>,
    commands: Vec<Parsed>,
    /// The big arguments of the first command, each in its own buffer. They were moved out of the read buffer while
    /// that command was still incomplete (see `Partial`). The caller takes them from here.
    pub big_args: BigArgs,
}

impl Batch {
    pub(crate) fn clear(&mut self) {
        self.spans.clear();
        self.commands.clear();
        if self.spans.capacity() > 64 * 1024 {
            self.spans = Vec::new();
        }
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    #[inline]
    pub fn command(&self, i: usize) -> Parsed {
        self.commands[i]
    }

    #[inline]
    pub fn spans(&self, command: Parsed) -> &[Span] {
        &self.spans[command.first as usize..(command.first + command.count) as usize]
    }

    /// Returns the total number of arguments of all commands.
    pub fn arg_count(&self) -> usize {
        self.spans.len()
    }
}

/// The request size limits that currently apply to a connection.
#[derive(Clone, Copy)]
pub struct Limits {
    /// `proto-max-bulk-len`, in bytes.
    pub max_bulk: u64,
    pub authenticated: bool,
}

/// The reason why input is not a valid request. The client receives it after `ERR Protocol error: `.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    TooBigInline,
    UnbalancedQuotes,
    TooBigCountString,
    InvalidCount,
    UnauthenticatedCount,
    TooBigBulkString,
    ExpectedDollar(u8),
    InvalidBulk,
    UnauthenticatedBulk,
    /// A bulk string is not followed by CRLF at its declared length.
    WrongBulkLength,
    TooBigRequest,
}

impl ProtocolError {
    /// Returns the error reply, without the leading `-` and the trailing CRLF.
    pub fn message(self) -> Vec<u8> {
        let text: &[u8] = match self {
            ProtocolError::TooBigInline => b"too big inline request",
            ProtocolError::UnbalancedQuotes => b"unbalanced quotes in request",
            ProtocolError::TooBigCountString => b"too big mbulk count string",
            ProtocolError::InvalidCount => b"invalid multibulk length",
            ProtocolError::UnauthenticatedCount => b"unauthenticated multibulk length",
            ProtocolError::TooBigBulkString => b"too big bulk count string",
            ProtocolError::ExpectedDollar(_) => b"expected '$', got '",
            ProtocolError::InvalidBulk => b"invalid bulk length",
            ProtocolError::UnauthenticatedBulk => b"unauthenticated bulk length",
            ProtocolError::WrongBulkLength => b"bulk string is not terminated by CRLF at its declared length",
            ProtocolError::TooBigRequest => b"total request size must be less than 4 GiB",
        };
        let mut out = b"ERR Protocol error: ".to_vec();
        out.extend_from_slice(text);
        if let ProtocolError::ExpectedDollar(got) = self {
            out.push(if got == b'\r' || got == b'\n' { b' ' } else { got });
            out.push(b'\'');
        }
        out
    }
}

/// Result of `parse`: how much input was consumed, and why parsing stopped.
pub struct Progress {
    /// Offset of the first byte that is not part of a parsed command.
    pub consumed: usize,
    pub end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The remaining input is not a complete command yet.
    NeedMore,
    /// The batch is full; there may be more commands.
    BatchFull,
    /// The input after `consumed` is invalid. The connection must be closed after the commands parsed so far have run.
    Error(ProtocolError),
}

enum Step {
    Command { end: usize },
    Skip { end: usize },
    NeedMore,
    Error(ProtocolError),
}

/// Parses commands from `buf[from..]` into `batch`, which is cleared first.
pub fn parse(
    buf: &mut [u8],
    from: usize,
    partial: &mut Option<Box<Partial>>,
    limits: Limits,
    batch: &mut Batch,
) -> Progress {
    batch.clear();
    // The request size limits change once a client authenticates, so until then parse one command at a time.
    let max_commands = if limits.authenticated { BATCH_MAX } else { 1 };
    let mut at = from;
    while at < buf.len() {
        if batch.commands.len() >= max_commands {
            return Progress { consumed: at, end: End::BatchFull };
        }
        let first = batch.spans.len();
        let short = if partial.is_none() { short_command(buf, at, &mut batch.spans) } else { None };
        let step = match short {
            Some(end) => Step::Command { end },
            None if partial.is_some() => resume_multibulk(buf, at, partial, limits, batch),
            None if buf[at] == b'*' => multibulk(buf, at, partial, limits, &mut batch.spans),
            None => match inline(buf, at, !batch.commands.is_empty(), &mut batch.spans) {
                Some(step) => step,
                None => return Progress { consumed: at, end: End::BatchFull },
            },
        };
        match step {
            Step::Command { end } => {
                batch.commands.push(Parsed {
                    first: first as u32,
                    count: (batch.spans.len() - first) as u32,
                    end: end as u32,
                });
                at = end;
            }
            Step::Skip { end } => at = end,
            Step::NeedMore => {
                return Progress { consumed: at, end: End::NeedMore };
            }
            Step::Error(e) => {
                return Progress { consumed: at, end: End::Error(e) };
            }
        }
    }
    Progress { consumed: at, end: End::NeedMore }
}

/// Fast path for a complete command with 1 to 9 arguments of under 100 bytes each, which is within every limit. Returns
/// the command's end offset. On `None`, `spans` is unchanged and the caller falls back to `multibulk`.
#[inline(always)]
fn short_command(buf: &[u8], start: usize, spans: &mut Vec<Span>) -> Option<usize> {
    let (count, mut at) = short_header(buf, start, b'*')?;
    if !(1..=9).contains(&count) {
        return None;
    }
    let first = spans.len();
    for _ in 0..count {
        match short_header(buf, at, b'$') {
            Some((len, body)) if line_end(buf, body + len) == Some(b"\r\n") => {
                spans.push(Span { at: body as u32, len: len as u32 });
                at = body + len + 2;
            }
            _ => {
                spans.truncate(first);
                return None;
            }
        }
    }
    Some(at)
}

/// Returns the two bytes at `at`, where a bulk string's CRLF is expected, if they have arrived.
#[inline(always)]
fn line_end(buf: &[u8], at: usize) -> Option<&[u8; 2]> {
    buf.get(at..)?.first_chunk()
}

/// Parses a header with a one- or two-digit number and returns the number and the header's end offset. Testing four
/// bytes at once parses a GET in 138 instructions instead of 184.
#[inline(always)]
fn short_header(buf: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let bytes: &[u8; 4] = buf.get(at..)?.first_chunk()?;
    let word = u32::from_le_bytes(*bytes);
    let (first, second) = ((word >> 8 & 0xff).wrapping_sub(b'0' as u32), (word >> 16 & 0xff).wrapping_sub(b'0' as u32));
    if word & 0x00ff_00ff == u32::from_le_bytes([kind, 0, b'\r', 0]) && first <= 9 {
        return Some((first as usize, at + 4));
    }
    let two_digits = first.wrapping_sub(1) <= 8 && second <= 9;
    if word & 0xff00_00ff == u32::from_le_bytes([kind, 0, 0, b'\r']) && two_digits {
        return Some(((first * 10 + second) as usize, at + 5));
    }
    None
}

/// Result of parsing a `*N` or `$N` header line. As in Redis, the byte after the `\r` is assumed to be `\n` and is not
/// checked.
enum Header {
    Number(i64, usize),
    Incomplete { seen: usize },
    Bad,
}

#[inline]
fn header(buf: &[u8], at: usize) -> Header {
    let rest = &buf[at + 1..];
    // Fast path: nearly all headers have one or two digits.
    if let Some([first, second, third, _]) = rest.first_chunk() {
        let (tens, ones) = (first.wrapping_sub(b'0'), second.wrapping_sub(b'0'));
        if tens <= 9 && *second == b'\r' {
            return Header::Number(tens as i64, at + 4);
        }
        if (1..=9).contains(&tens) && ones <= 9 && *third == b'\r' {
            return Header::Number(tens as i64 * 10 + ones as i64, at + 5);
        }
    }
    let window = &rest[..rest.len().min(INLINE_MAX)];
    match window.iter().position(|&b| b == b'\r') {
        None => Header::Incomplete { seen: rest.len() + 1 },
        Some(i) if i + 1 >= rest.len() => Header::Incomplete { seen: 0 },
        Some(i) => match num::parse_i64(&rest[..i]) {
            Some(n) => Header::Number(n, at + 1 + i + 2),
            None => Header::Bad,
        },
    }
}

/// The parser's progress within one multibulk command.
struct ParseState {
    /// Offset of the next byte to parse.
    at: usize,
    args_left: u32,
    bulk_len: Option<u32>,
}

/// Parses one multibulk command that starts at `start`.
fn multibulk(
    buf: &[u8],
    start: usize,
    partial: &mut Option<Box<Partial>>,
    limits: Limits,
    spans: &mut Vec<Span>,
) -> Step {
    let first = spans.len();
    let mut state = match count_header(buf, start, limits) {
        Ok(state) => state,
        Err(step) => return step,
    };
    if let Err(error) = parse_args(buf, &mut state, 0, limits, spans) {
        return Step::Error(error);
    }
    if state.args_left == 0 {
        return Step::Command { end: state.at };
    }
    *partial = Some(Partial::save(None, start, first, state, spans));
    Step::NeedMore
}

/// Continues parsing the incomplete multibulk command saved in `partial`. That command is always the first of a batch.
#[inline(never)]
fn resume_multibulk(
    buf: &[u8],
    start: usize,
    partial: &mut Option<Box<Partial>>,
    limits: Limits,
    batch: &mut Batch,
) -> Step {
    let mut saved = partial.take().expect("the caller checked that a partial command exists");
    let mut state = saved.resume(start, &mut batch.spans);
    if let Err(error) = parse_args(buf, &mut state, saved.big_arg_bytes(), limits, &mut batch.spans) {
        return Step::Error(error);
    }
    if state.args_left == 0 {
        batch.big_args = saved.into_big_args();
        return Step::Command { end: state.at };
    }
    *partial = Some(Partial::save(Some(saved), start, 0, state, &mut batch.spans));
    Step::NeedMore
}

/// Parses the `*N` header.
#[inline]
fn count_header(buf: &[u8], start: usize, limits: Limits) -> Result<ParseState, Step> {
    match header(buf, start) {
        Header::Incomplete { seen } if seen > INLINE_MAX => Err(Step::Error(ProtocolError::TooBigCountString)),
        Header::Incomplete { .. } => Err(Step::NeedMore),
        Header::Bad => Err(Step::Error(ProtocolError::InvalidCount)),
        Header::Number(n, _) if n > i32::MAX as i64 => Err(Step::Error(ProtocolError::InvalidCount)),
        Header::Number(n, _) if n > UNAUTH_ARGS && !limits.authenticated => {
            Err(Step::Error(ProtocolError::UnauthenticatedCount))
        }
        Header::Number(n, end) if n <= 0 => Err(Step::Skip { end }),
        Header::Number(n, end) => Ok(ParseState { at: end, args_left: n as u32, bulk_len: None }),
    }
}

/// Parses arguments until the command is complete or the input runs out. `big_arg_bytes` is the size of the command's
/// arguments that are stored outside `buf`.
#[inline(always)]
fn parse_args(
    buf: &[u8],
    state: &mut ParseState,
    big_arg_bytes: usize,
    limits: Limits,
    spans: &mut Vec<Span>,
) -> Result<(), ProtocolError> {
    while state.args_left > 0 && state.at < buf.len() {
        let len = match state.bulk_len {
            Some(len) => len,
            None => match bulk_header(buf, state.at, limits)? {
                // Buffer offsets are 32 bits wide, and replicas and file loading hold a whole command in one buffer.
                // Reject an oversized request at its header, without waiting for the payload.
                Some((len, end)) if (big_arg_bytes + end) as u64 + u64::from(len) + 2 > u64::from(u32::MAX) => {
                    return Err(ProtocolError::TooBigRequest);
                }
                Some((len, end)) => {
                    state.at = end;
                    state.bulk_len = Some(len);
                    len
                }
                None => return Ok(()),
            },
        };
        // The header's `\n` is not checked, so `at` may be one byte past the received input.
        match line_end(buf, state.at + len as usize) {
            Some(b"\r\n") => {}
            // The declared length is wrong. If parsing continued, the rest of the value would be interpreted as
            // commands.
            Some(_) => return Err(ProtocolError::WrongBulkLength),
            None => return Ok(()),
        }
        spans.push(Span { at: state.at as u32, len });
        state.at += len as usize + 2;
        state.bulk_len = None;
        state.args_left -= 1;
    }
    Ok(())
}

#[inline(always)]
fn bulk_header(buf: &[u8], at: usize, limits: Limits) -> Result<Option<(u32, usize)>, ProtocolError> {
    if buf[at] != b'$' {
        // As in Redis, wait for the complete line before rejecting its first byte.
        return match header(buf, at) {
            Header::Incomplete { seen } if seen > INLINE_MAX => Err(ProtocolError::TooBigBulkString),
            Header::Incomplete { .. } => Ok(None),
            _ => Err(ProtocolError::ExpectedDollar(buf[at])),
        };
    }
    match header(buf, at) {
        Header::Incomplete { seen } if seen > INLINE_MAX => Err(ProtocolError::TooBigBulkString),
        Header::Incomplete { .. } => Ok(None),
        Header::Bad => Err(ProtocolError::InvalidBulk),
        // A negative length wraps to a huge one and is rejected too. Buffer offsets are 32 bits wide, so an argument is
        // capped at about 2 GiB regardless of `proto-max-bulk-len`.
        Header::Number(n, _) if n as u64 > limits.max_bulk || n as u64 >= u32::MAX as u64 / 2 => {
            Err(ProtocolError::InvalidBulk)
        }
        Header::Number(n, _) if n > UNAUTH_BULK && !limits.authenticated => Err(ProtocolError::UnauthenticatedBulk),
        Header::Number(n, end) => Ok(Some((n as u32, end))),
    }
}

/// Parses one inline command. Returns `None` if the line needs in-place decoding but `ahead` is true, meaning that
/// earlier commands of the batch have not run yet.
fn inline(buf: &mut [u8], start: usize, ahead: bool, spans: &mut Vec<Span>) -> Option<Step> {
    let Some(newline) = buf[start..].iter().position(|&b| b == b'\n') else {
        let too_big = buf.len() - start > INLINE_MAX;
        return Some(if too_big { Step::Error(ProtocolError::TooBigInline) } else { Step::NeedMore });
    };
    let end = start + newline + 1;
    let mut line = start..start + newline;
    if !line.is_empty() && buf[line.end - 1] == b'\r' {
        line.end -= 1;
    }
    let before = spans.len();
    if is_plain(&buf[line.clone()]) {
        split_words(buf, line, spans);
        let any = spans.len() > before;
        return Some(if any { Step::Command { end } } else { Step::Skip { end } });
    }
    if ahead {
        return None;
    }
    let Some(args) = quote::split_args(&buf[line]) else {
        return Some(Step::Error(ProtocolError::UnbalancedQuotes));
    };
    if args.is_empty() {
        return Some(Step::Skip { end });
    }
    let mut at = start;
    for arg in &args {
        buf[at..at + arg.len()].copy_from_slice(arg);
        spans.push(Span { at: at as u32, len: arg.len() as u32 });
        at += arg.len();
    }
    Some(Step::Command { end })
}

/// Returns true if the line has no quotes and no control characters other than tabs, so that it can be split without
/// decoding.
fn is_plain(line: &[u8]) -> bool {
    line.iter().all(|byte| matches!(byte, b' ' | b'\t' | b'!'..) && !matches!(byte, b'"' | b'\''))
}

/// Pushes a span for each word of a plain inline command.
fn split_words(buf: &[u8], line: std::ops::Range<usize>, spans: &mut Vec<Span>) {
    let mut at = line.start;
    for word in buf[line].split(|byte| matches!(byte, b' ' | b'\t')) {
        if !word.is_empty() {
            spans.push(Span { at: at as u32, len: word.len() as u32 });
        }
        at += word.len() + 1;
    }
}

#[cfg(test)]
mod tests;
