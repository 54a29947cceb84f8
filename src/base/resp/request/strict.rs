//! Strict request parser for logs such as the AOF: multibulk only, with every byte validated.
//!
//! Works like `parse`, but for input that a server wrote and a disk may have corrupted. It checks the line endings that
//! the network parser skips, accepts only canonical numbers, and rejects empty commands. It does not report what is
//! wrong; a caller that needs details parses the failing command again.
//!
//! Invariants: as in the network parser, no byte is parsed twice, and declared lengths allocate nothing.
//!
//! Counterpart in C Redis: `processRESP` of `redis-check-aof.c`.

use super::{BATCH_MAX, Batch, ParseState, Parsed, Partial, Span};

/// Maximum argument length and argument count. Buffer offsets are 32 bits wide.
pub const STRICT_MAX: u32 = i32::MAX as u32;

/// The reason why `parse_strict` stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrictEnd {
    /// The remaining input is empty or an incomplete command.
    NeedMore,
    /// The batch is full; there may be more commands.
    BatchFull,
    /// The remaining input does not start with a valid command.
    NotACommand,
}

/// Parses commands from `buf[from..]` into `batch`, which is cleared first. Returns the offset of the first byte after
/// the parsed commands, and why parsing stopped. `buf` must be shorter than 4 GiB.
pub fn parse_strict(
    buf: &[u8],
    from: usize,
    partial: &mut Option<Box<Partial>>,
    batch: &mut Batch,
) -> (usize, StrictEnd) {
    batch.clear();
    let mut at = from;
    while at < buf.len() {
        if batch.commands.len() >= BATCH_MAX {
            return (at, StrictEnd::BatchFull);
        }
        let first = batch.spans.len();
        let mut saved = partial.take();
        let mut state = match &mut saved {
            Some(saved) => saved.resume(at, &mut batch.spans),
            None => match line(buf, at, b'*') {
                Line::Number(0, _) | Line::Bad => return (at, StrictEnd::NotACommand),
                Line::Number(count, end) => ParseState { at: end, args_left: count, bulk_len: None },
                Line::Incomplete => return (at, StrictEnd::NeedMore),
            },
        };
        if !parse_args(buf, &mut state, &mut batch.spans) {
            batch.spans.truncate(first);
            return (at, StrictEnd::NotACommand);
        }
        if state.args_left > 0 {
            *partial = Some(Partial::save(saved, at, first, state, &mut batch.spans));
            return (at, StrictEnd::NeedMore);
        }
        at = state.at;
        let count = (batch.spans.len() - first) as u32;
        batch.commands.push(Parsed { first: first as u32, count, end: at as u32 });
    }
    (at, StrictEnd::NeedMore)
}

/// Parses arguments until the command is complete or the input runs out. Returns false if the input is malformed.
#[inline]
fn parse_args(buf: &[u8], state: &mut ParseState, spans: &mut Vec<Span>) -> bool {
    while state.args_left > 0 {
        let len = match state.bulk_len {
            Some(len) => len,
            None => match line(buf, state.at, b'$') {
                Line::Number(len, end) => {
                    state.at = end;
                    len
                }
                Line::Incomplete => return true,
                Line::Bad => return false,
            },
        };
        let end = state.at + len as usize;
        let Some(line_end) = buf.get(end..end + 2) else {
            state.bulk_len = Some(len);
            return true;
        };
        if line_end != b"\r\n" {
            return false;
        }
        spans.push(Span { at: state.at as u32, len });
        state.at = end + 2;
        state.bulk_len = None;
        state.args_left -= 1;
    }
    true
}

/// Result of parsing a `*N` or `$N` header line. `Number` holds the value and the offset after the line.
enum Line {
    Number(u32, usize),
    Incomplete,
    Bad,
}

#[inline]
fn line(buf: &[u8], at: usize, mark: u8) -> Line {
    match &buf[at..] {
        // Fast path: nearly all headers have one or two digits.
        [m, d @ b'0'..=b'9', b'\r', b'\n', ..] if *m == mark => Line::Number(u32::from(d - b'0'), at + 4),
        [m, d @ b'1'..=b'9', e @ b'0'..=b'9', b'\r', b'\n', ..] if *m == mark => {
            Line::Number(u32::from(d - b'0') * 10 + u32::from(e - b'0'), at + 5)
        }
        _ => long_line(buf, at, mark),
    }
}

fn long_line(buf: &[u8], at: usize, mark: u8) -> Line {
    match &buf[at..] {
        [] => return Line::Incomplete,
        [first, ..] if *first != mark => return Line::Bad,
        [_, b'0', next, ..] if *next != b'\r' => return Line::Bad,
        _ => {}
    }
    let rest = &buf[at + 1..];
    let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
    let mut value = 0u64;
    for digit in &rest[..digits] {
        value = value * 10 + u64::from(digit - b'0');
        if value > u64::from(STRICT_MAX) {
            return Line::Bad;
        }
    }
    match &rest[digits..] {
        [] | [b'\r'] if digits > 0 || rest.is_empty() => Line::Incomplete,
        [b'\r', b'\n', ..] if digits > 0 => Line::Number(value as u32, at + 1 + digits + 2),
        _ => Line::Bad,
    }
}
