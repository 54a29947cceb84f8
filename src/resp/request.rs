//! Requests: bytes to argument spans, in place.
//!
//! *Duty:* cut as many whole commands as are there (up to a batch) out of a read buffer without copying one of
//! their bytes. An argument is a [`Span`] of the buffer; a command is a run of spans in the [`Batch`].
//!
//! *Does not know:* whose buffer it is, what a command means. *Counterpart in C Redis:* `processMultibulkBuffer`
//! and `processInlineBuffer`.
//!
//! A command that is only half there leaves a [`Partial`], which remembers how far it was cut (relative to the
//! command's first byte, so that the buffer may move), and no byte of it is cut twice (only a short command is first
//! tried as if it were whole). What a client promises (`*1000000`, `$536870912`) reserves nothing: memory grows with
//! the bytes that have arrived.
//!
//! An inline line with quotes is decoded in place: decoding never makes it longer. As that cannot be done twice, such a
//! line is never parsed ahead of a command that may stop its client.

mod argv;
mod big_args;
mod partial;
mod strict;

pub use argv::Argv;
pub use big_args::BigArgs;
pub use partial::{Partial, TRAILING_CAPACITY};
pub use strict::{STRICT_MAX, StrictEnd, parse_strict};

use crate::base::{num, quote};

/// Longest inline line, and longest `*N` or `$N` header, in bytes.
pub const INLINE_MAX: usize = 64 * 1024;
/// Commands parsed ahead at most, so that their keys can be prefetched together.
pub const BATCH_MAX: usize = 32;
/// Before authentication: arguments at most, and bytes of one argument at most.
const UNAUTH_ARGS: i64 = 10;
const UNAUTH_BULK: i64 = 16 * 1024;

/// One argument: where it lies in the buffer, or which of those [`Apart`] it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub at: u32,
    pub len: u32,
}

impl Span {
    /// It lies beyond the end of any buffer, so who looks there first pays nothing for these.
    fn big_arg(index: usize) -> Span {
        Span { at: !(index as u32), len: u32::MAX }
    }

    #[inline]
    pub fn big_arg_index(self) -> Option<usize> {
        (self.len == u32::MAX).then_some(!self.at as usize)
    }

    /// Where it is after the bytes have moved so far; the distance may wrap around.
    fn shifted(self, distance: u32) -> Span {
        if self.big_arg_index().is_some() { self } else { Span { at: self.at.wrapping_add(distance), ..self } }
    }

    /// Of an argument that is not apart.
    #[inline]
    pub fn of(self, buf: &[u8]) -> &[u8] {
        &buf[self.at as usize..self.at as usize + self.len as usize]
    }
}

/// One parsed command: its spans, and the offset of the first byte behind it.
#[derive(Clone, Copy, Debug)]
pub struct Parsed {
    first: u32,
    count: u32,
    pub end: u32,
}

/// Commands cut from one buffer, in order. Kept and cleared between turns, so steady state allocates nothing.
#[derive(Default)]
pub struct Batch {
    spans: Vec<Span>,
    commands: Vec<Parsed>,
    /// Of the first command, if that was resumed. Whoever sets arguments apart takes them from here.
    pub big_args: BigArgs,
}

impl Batch {
    pub fn clear(&mut self) {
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

    /// Arguments of all commands together.
    pub fn arg_count(&self) -> usize {
        self.spans.len()
    }
}

/// What the connection may ask for at this moment.
#[derive(Clone, Copy)]
pub struct Limits {
    /// `proto-max-bulk-len`, bytes.
    pub max_bulk: u64,
    pub authenticated: bool,
}

/// Why the bytes are no request. The text follows `ERR Protocol error: ` on the wire.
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
    /// Behind as many bytes as were promised there is no line end.
    WrongBulkLength,
    TooBigRequest,
}

impl ProtocolError {
    /// The reply line, without the leading `-` and the line end.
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
            ProtocolError::WrongBulkLength => b"a bulk does not end where its length says",
            ProtocolError::TooBigRequest => b"a request takes less than 4 GiB in all",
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

/// How a parse ended: how many bytes of whole commands are behind us, and whether it is worth going on.
pub struct Progress {
    /// Offset of the first byte that belongs to no parsed command.
    pub consumed: usize,
    pub end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The rest is not a whole command yet.
    NeedMore,
    /// The batch is full; there may be more commands.
    BatchFull,
    /// Everything behind `consumed` is not a request; the connection must be closed after the batch has run.
    Error(ProtocolError),
}

enum Step {
    Command { end: usize },
    Skip { end: usize },
    NeedMore,
    Error(ProtocolError),
}

/// Cuts commands out of `buf[from..]` into `batch`, which is cleared first.
pub fn parse(
    buf: &mut [u8],
    from: usize,
    partial: &mut Option<Box<Partial>>,
    limits: Limits,
    batch: &mut Batch,
) -> Progress {
    batch.clear();
    // What a command may ask for depends on those before it while the client is a stranger.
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

/// A command that nearly all are like: whole, of one to nine arguments of less than 100 bytes each, which no limit is
/// below. Returns where it ends; `None` leaves `spans` as it was, and the rest to [`multibulk`].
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

/// The two bytes that stand behind a bulk, if they are there.
#[inline(always)]
fn line_end(buf: &[u8], at: usize) -> Option<&[u8; 2]> {
    buf.get(at..)?.first_chunk()
}

/// A header line with a number of one or two digits, and where it ends. Four bytes are looked at in one go: a GET is
/// cut by 138 instructions where the general way takes 184.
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

/// A header line's number: `buf[at]` is the `*` or `$`. Finds the `\r` and takes the byte behind it on trust, as C
/// does.
enum Header {
    Number(i64, usize),
    Incomplete { seen: usize },
    Bad,
}

#[inline]
fn header(buf: &[u8], at: usize) -> Header {
    let rest = &buf[at + 1..];
    // One or two digits are nearly all headers there are.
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

/// How far one multibulk command has been cut.
struct ParseState {
    /// The next byte to look at.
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

/// The same from where `partial` says, for the first command of a batch.
#[inline(never)]
fn resume_multibulk(
    buf: &[u8],
    start: usize,
    partial: &mut Option<Box<Partial>>,
    limits: Limits,
    batch: &mut Batch,
) -> Step {
    let mut saved = partial.take().expect("the caller has seen it");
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

/// The `*N` line.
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

/// Cuts arguments until there are no more, or no more bytes. `apart`: bytes of the command that do not lie in the buffer.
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
                // Places in a buffer are numbers of 32 bits, and replicas and files have all of a command in one. Said as
                // soon as it is known, not when all has come.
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
        // The header's line end is taken on trust, so `at` may lie one byte beyond what has arrived.
        match line_end(buf, state.at + len as usize) {
            Some(b"\r\n") => {}
            // Read on, the rest of the value would be taken for requests.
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
        // The line must be whole before its first byte is judged, as in C.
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
        // Less than nothing is too much as well. A buffer is addressed by 32 bits, so 4 GiB is the end whatever the
        // parameter says.
        Header::Number(n, _) if n as u64 > limits.max_bulk || n as u64 >= u32::MAX as u64 / 2 => {
            Err(ProtocolError::InvalidBulk)
        }
        Header::Number(n, _) if n > UNAUTH_BULK && !limits.authenticated => Err(ProtocolError::UnauthenticatedBulk),
        Header::Number(n, end) => Ok(Some((n as u32, end))),
    }
}

/// Parses one inline line. `None`: it must be decoded in place, and `ahead` says that this is too early.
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

/// Nothing in the line means anything but itself, save blanks.
fn is_plain(line: &[u8]) -> bool {
    line.iter().all(|byte| matches!(byte, b' ' | b'\t' | b'!'..) && !matches!(byte, b'"' | b'\''))
}

/// The words of a plain line, where they stand.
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
