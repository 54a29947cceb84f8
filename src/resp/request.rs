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

mod strict;

pub use strict::{STRICT_MAX, StrictEnd, parse_strict};

use crate::base::{copy, num, quote};

/// Longest inline line, and longest `*N` or `$N` header, in bytes.
pub const INLINE_MAX: usize = 64 * 1024;
/// Commands parsed ahead at most, so that their keys can be prefetched together.
pub const BATCH_MAX: usize = 32;
/// Before authentication: arguments at most, and bytes of one argument at most.
const UNAUTH_ARGS: i64 = 10;
const UNAUTH_BULK: i64 = 16 * 1024;

/// One argument: where it lies in the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub at: u32,
    pub len: u32,
}

impl Span {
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

/// What is known of a command whose rest has not arrived. Offsets count from the command's first byte.
#[derive(Default, Debug)]
pub struct Partial {
    spans: Vec<Span>,
    args_left: u32,
    bulk_len: Option<u32>,
    at: u32,
    /// What stood before a large argument, while that has the buffer for itself: see [`Partial::put_first`].
    head: Vec<u8>,
}

/// Room for what may follow a large argument (`EX 10`): if the buffer grew for it, all would be copied.
pub const ROOM_BEHIND: usize = 2048;
/// More than this before a large argument stays where it is.
const HEAD_MAX: usize = 4096;

impl Partial {
    /// Bytes that the parser holds for the half command beside the buffer itself.
    pub fn memory(&self) -> usize {
        self.spans.capacity() * std::mem::size_of::<Span>() + self.head.capacity()
    }

    /// Lets the large argument that is being read begin where the buffer begins, so that who keeps it can keep the buffer:
    /// what stands before it is taken out until it is whole. Nothing is done before its first byte has come.
    pub fn put_first(&mut self, input: &mut Vec<u8>) {
        let at = self.at as usize;
        let is_longer = self.bulk_len.is_some_and(|len| len > self.at);
        if is_longer && self.head.is_empty() && (1..HEAD_MAX.min(input.len())).contains(&at) {
            self.head = input.drain(..at).collect();
            self.at = 0;
        }
    }

    /// Whether an argument has the buffer for itself, and is not whole yet.
    pub fn is_first_and_half(&self, input: &[u8]) -> bool {
        !self.head.is_empty() && input.len() < self.wanted()
    }

    /// Puts what stood before an argument behind it, now that this is whole. One that does not end as it should is left
    /// to the parser, which refuses it.
    pub fn put_head_behind(&mut self, input: &mut Vec<u8>) {
        let (Some(len), false) = (self.bulk_len, self.head.is_empty()) else { return };
        let end = len as usize + 2;
        let head = std::mem::take(&mut self.head);
        if !input[..end].ends_with(b"\r\n") {
            return;
        }
        let behind = input.split_off(end);
        // Else the buffer would double, whatever its size, for a few bytes of the next command.
        input.reserve_exact(head.len() + behind.len());
        input.extend_from_slice(&head);
        input.extend_from_slice(&behind);
        self.spans.iter_mut().for_each(|span| span.at += end as u32);
        self.spans.push(Span { at: 0, len });
        (self.at, self.bulk_len) = ((end + head.len()) as u32, None);
        self.args_left -= 1;
    }

    /// How large a buffer is that holds the command up to the end of the argument that is being read.
    pub fn room(&self) -> usize {
        self.wanted() + self.head.len() + if self.args_left > 1 { ROOM_BEHIND } else { 0 }
    }

    /// Bytes of the command that have been cut into arguments, and bytes of these arguments.
    pub fn cut(&self) -> (usize, usize) {
        (self.at as usize, self.spans.iter().map(|span| span.len as usize).sum())
    }

    /// Bytes, counted from the command's first, that must be there before parsing can get on; a hint for reading.
    pub fn wanted(&self) -> usize {
        self.at as usize + self.bulk_len.map_or(1, |n| n as usize + 2)
    }

    /// The length of the argument that is being read; 0 before that is known.
    pub fn bulk_len(&self) -> usize {
        self.bulk_len.unwrap_or(0) as usize
    }

    /// The length of the last argument that is whole.
    pub fn last_len(&self) -> usize {
        self.spans.last().map_or(0, |span| span.len as usize)
    }

    /// Keeps what has been cut, `spans[first..]` included, of a command that starts at `start`.
    fn save(start: usize, first: usize, cut: Cut, spans: &mut Vec<Span>) -> Box<Partial> {
        let base = start as u32;
        Box::new(Partial {
            spans: spans.drain(first..).map(|s| Span { at: s.at - base, ..s }).collect(),
            args_left: cut.args_left,
            bulk_len: cut.bulk_len,
            at: (cut.at - start) as u32,
            head: Vec::new(),
        })
    }

    /// Goes on where [`Partial::save`] was, with a command that starts at `start` now.
    fn resume(&self, start: usize, spans: &mut Vec<Span>) -> Cut {
        spans.extend(self.spans.iter().map(|s| Span { at: s.at + start as u32, ..*s }));
        Cut { at: start + self.at as usize, args_left: self.args_left, bulk_len: self.bulk_len }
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
    let most = if limits.authenticated { BATCH_MAX } else { 1 };
    let mut at = from;
    while at < buf.len() {
        if batch.commands.len() >= most {
            return Progress { consumed: at, end: End::BatchFull };
        }
        let first = batch.spans.len();
        let short = if partial.is_none() { short_command(buf, at, &mut batch.spans) } else { None };
        let step = match short {
            Some(end) => Step::Command { end },
            None if partial.is_some() || buf[at] == b'*' => multibulk(buf, at, partial, limits, &mut batch.spans),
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
    NotYet { seen: usize },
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
        None => Header::NotYet { seen: rest.len() + 1 },
        Some(i) if i + 1 >= rest.len() => Header::NotYet { seen: 0 },
        Some(i) => match num::parse_i64(&rest[..i]) {
            Some(n) => Header::Number(n, at + 1 + i + 2),
            None => Header::Bad,
        },
    }
}

/// How far one multibulk command has been cut.
struct Cut {
    /// The next byte to look at.
    at: usize,
    args_left: u32,
    bulk_len: Option<u32>,
}

/// Parses one multibulk command that starts at `start`, from scratch or from where `partial` says.
fn multibulk(
    buf: &[u8],
    start: usize,
    partial: &mut Option<Box<Partial>>,
    limits: Limits,
    spans: &mut Vec<Span>,
) -> Step {
    let first = spans.len();
    let mut cut = match partial.take() {
        Some(before) => before.resume(start, spans),
        None => match count_header(buf, start, limits) {
            Ok(cut) => cut,
            Err(step) => return step,
        },
    };
    if let Err(error) = cut_args(buf, &mut cut, limits, spans) {
        return Step::Error(error);
    }
    if cut.args_left == 0 {
        return Step::Command { end: cut.at };
    }
    *partial = Some(Partial::save(start, first, cut, spans));
    Step::NeedMore
}

/// The `*N` line.
#[inline]
fn count_header(buf: &[u8], start: usize, limits: Limits) -> Result<Cut, Step> {
    match header(buf, start) {
        Header::NotYet { seen } if seen > INLINE_MAX => Err(Step::Error(ProtocolError::TooBigCountString)),
        Header::NotYet { .. } => Err(Step::NeedMore),
        Header::Bad => Err(Step::Error(ProtocolError::InvalidCount)),
        Header::Number(n, _) if n > i32::MAX as i64 => Err(Step::Error(ProtocolError::InvalidCount)),
        Header::Number(n, _) if n > UNAUTH_ARGS && !limits.authenticated => {
            Err(Step::Error(ProtocolError::UnauthenticatedCount))
        }
        Header::Number(n, end) if n <= 0 => Err(Step::Skip { end }),
        Header::Number(n, end) => Ok(Cut { at: end, args_left: n as u32, bulk_len: None }),
    }
}

/// Cuts arguments until there are no more, or no more bytes.
#[inline]
fn cut_args(buf: &[u8], cut: &mut Cut, limits: Limits, spans: &mut Vec<Span>) -> Result<(), ProtocolError> {
    while cut.args_left > 0 && cut.at < buf.len() {
        let len = match cut.bulk_len {
            Some(len) => len,
            None => match bulk_header(buf, cut.at, limits)? {
                // Places in a buffer are numbers of 32 bits. Said as soon as it is known, not when all has come.
                Some((len, end)) if end as u64 + u64::from(len) + 2 > u64::from(u32::MAX) => {
                    return Err(ProtocolError::TooBigRequest);
                }
                Some((len, end)) => {
                    cut.at = end;
                    cut.bulk_len = Some(len);
                    len
                }
                None => return Ok(()),
            },
        };
        // The header's line end is taken on trust, so `at` may lie one byte beyond what has arrived.
        match line_end(buf, cut.at + len as usize) {
            Some(b"\r\n") => {}
            // Read on, the rest of the value would be taken for requests.
            Some(_) => return Err(ProtocolError::WrongBulkLength),
            None => return Ok(()),
        }
        spans.push(Span { at: cut.at as u32, len });
        cut.at += len as usize + 2;
        cut.bulk_len = None;
        cut.args_left -= 1;
    }
    Ok(())
}

#[inline]
fn bulk_header(buf: &[u8], at: usize, limits: Limits) -> Result<Option<(u32, usize)>, ProtocolError> {
    if buf[at] != b'$' {
        // The line must be whole before its first byte is judged, as in C.
        return match header(buf, at) {
            Header::NotYet { seen } if seen > INLINE_MAX => Err(ProtocolError::TooBigBulkString),
            Header::NotYet { .. } => Ok(None),
            _ => Err(ProtocolError::ExpectedDollar(buf[at])),
        };
    }
    match header(buf, at) {
        Header::NotYet { seen } if seen > INLINE_MAX => Err(ProtocolError::TooBigBulkString),
        Header::NotYet { .. } => Ok(None),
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
        words(buf, line, spans);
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
fn words(buf: &[u8], line: std::ops::Range<usize>, spans: &mut Vec<Span>) {
    let mut at = line.start;
    for word in buf[line].split(|byte| matches!(byte, b' ' | b'\t')) {
        if !word.is_empty() {
            spans.push(Span { at: at as u32, len: word.len() as u32 });
        }
        at += word.len() + 1;
    }
}

/// A command that owns its bytes: queued by MULTI, parked by a blocking command, made by the server itself.
#[derive(Clone, Debug, Default)]
pub struct Argv {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl Argv {
    pub fn new() -> Argv {
        Argv::default()
    }

    /// For so many arguments, of so many bytes together.
    pub fn with_room(count: usize, bytes: usize) -> Argv {
        Argv { bytes: Vec::with_capacity(bytes), spans: Vec::with_capacity(count) }
    }

    pub fn from_args(args: &[&[u8]]) -> Argv {
        let mut argv = Argv::new();
        args.iter().for_each(|a| argv.push(a));
        argv
    }

    /// Arguments of a buffer that is still to come.
    pub fn hollow(spans: &[Span]) -> Argv {
        Argv { bytes: Vec::new(), spans: spans.to_vec() }
    }

    /// The buffer that a [`hollow`](Argv::hollow) one has waited for.
    pub fn set_bytes(&mut self, bytes: Vec<u8>) {
        self.bytes = bytes;
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Forgets the arguments, and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    pub fn push(&mut self, arg: &[u8]) {
        self.spans.push(Span { at: self.bytes.len() as u32, len: arg.len() as u32 });
        copy::append(&mut self.bytes, arg);
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Heap bytes held.
    pub fn memory(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * std::mem::size_of::<Span>()
    }
}

#[cfg(test)]
mod tests;
