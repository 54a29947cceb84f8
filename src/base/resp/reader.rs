//! A RESP reply parser, for code that reads replies from a server.
//!
//! `next` parses one element, `ReplyScanner` finds the end of a reply that arrives in pieces, and `read` reads one
//! reply from a stream. Callers build their own values from the elements.
//!
//! Invariants: a declared length allocates no memory, nesting uses no recursion, and a complete element is never
//! scanned twice.
//!
//! Counterpart in C Redis: `resp_parser.c`, hiredis' `read.c`.

use std::io::{self, BufRead, ErrorKind};

use crate::num;

/// One RESP element. An aggregate only carries its length, and its children follow as separate elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element<'a> {
    Status(&'a [u8]),
    /// A simple error without its leading `-`, or the contents of a blob error (`!`).
    Error(&'a [u8]),
    Int(i64),
    Bulk(&'a [u8]),
    /// `_`
    Null,
    /// `$-1`
    NullBulk,
    /// `*-1`
    NullArray,
    Boolean(bool),
    /// The unparsed number, such as `1.5` or `inf`.
    Double(&'a [u8]),
    BigNumber(&'a [u8]),
    /// A verbatim string with its three-letter format.
    Verbatim {
        format: &'a [u8],
        text: &'a [u8],
    },
    Array(usize),
    Push(usize),
    Set(usize),
    /// A map with this many key-value pairs.
    Map(usize),
    /// An attribute map with this many pairs, which describe the element that follows them.
    Attribute(usize),
}

impl Element<'_> {
    /// Returns the number of following elements that belong to this one.
    fn child_count(self) -> u64 {
        match self {
            Element::Array(len) | Element::Push(len) | Element::Set(len) => len as u64,
            Element::Map(pairs) => 2 * pairs as u64,
            Element::Attribute(pairs) => 2 * pairs as u64 + 1,
            _ => 0,
        }
    }
}

/// Error for input that is not valid RESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Maximum length of an aggregate. It exceeds any real reply, and doubling it cannot overflow.
const MAX_AGGREGATE_LEN: i64 = 1 << 32;

/// Parses the first element of `bytes` and returns it with the remaining input. Returns `None` if the element is
/// incomplete.
#[inline(always)]
pub fn next(bytes: &[u8]) -> Result<Option<(Element<'_>, &[u8])>, Malformed> {
    // Fast path for short bulk strings, the most common element, and for the usual replies to writes.
    match *bytes {
        [b'$', ones @ b'0'..=b'9', b'\r', b'\n', ref rest @ ..] => parse_blob(b'$', usize::from(ones - b'0'), rest),
        [b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ref rest @ ..] => {
            parse_blob(b'$', usize::from(10 * (tens - b'0') + (ones - b'0')), rest)
        }
        [b':', digit @ b'0'..=b'9', b'\r', b'\n', ref rest @ ..] => {
            Ok(Some((Element::Int((digit - b'0').into()), rest)))
        }
        [b'+', b'O', b'K', b'\r', b'\n', ref rest @ ..] => Ok(Some((Element::Status(&bytes[1..3]), rest))),
        _ => next_slow(bytes),
    }
}

fn next_slow(bytes: &[u8]) -> Result<Option<(Element<'_>, &[u8])>, Malformed> {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let (line, rest) = (&bytes[..end], &bytes[end + 1..]);
    let (kind, text) = line.strip_suffix(b"\r").and_then(<[u8]>::split_first).ok_or(Malformed)?;
    let number = || num::parse_i64(text).ok_or(Malformed);
    let element = match kind {
        b'+' => Element::Status(text),
        b'-' => Element::Error(text),
        b':' => Element::Int(number()?),
        b'$' | b'!' | b'=' => match number()? {
            -1 if *kind == b'$' => Element::NullBulk,
            len => return parse_blob(*kind, usize::try_from(len).map_err(|_| Malformed)?, rest),
        },
        b'*' if text == b"-1" => Element::NullArray,
        b'_' => Element::Null,
        b'#' => Element::Boolean(text == b"t"),
        b',' => Element::Double(text),
        b'(' => Element::BigNumber(text),
        _ => {
            let len = number().ok().filter(|len| (0..=MAX_AGGREGATE_LEN).contains(len)).ok_or(Malformed)? as usize;
            match kind {
                b'*' => Element::Array(len),
                b'>' => Element::Push(len),
                b'~' => Element::Set(len),
                b'%' => Element::Map(len),
                b'|' => Element::Attribute(len),
                _ => return Err(Malformed),
            }
        }
    };
    Ok(Some((element, rest)))
}

/// Parses the `len`-byte payload that follows the header of a bulk string, blob error or verbatim string.
#[inline(always)]
fn parse_blob(kind: u8, len: usize, rest: &[u8]) -> Result<Option<(Element<'_>, &[u8])>, Malformed> {
    let Some((text, after)) = rest.split_at_checked(len).filter(|(_, after)| after.len() >= 2) else {
        return Ok(None);
    };
    let rest = after.strip_prefix(b"\r\n").ok_or(Malformed)?;
    let element = match kind {
        b'$' => Element::Bulk(text),
        b'!' => Element::Error(text),
        _ => match text.split_at_checked(4) {
            Some((format, text)) => Element::Verbatim { format: &format[..3], text },
            None => return Err(Malformed),
        },
    };
    Ok(Some((element, rest)))
}

/// Incremental scanner that finds the end of one reply as its bytes arrive.
pub struct ReplyScanner {
    /// Offset of the next element.
    at: usize,
    /// Number of elements still expected.
    missing: u64,
}

impl Default for ReplyScanner {
    fn default() -> ReplyScanner {
        ReplyScanner { at: 0, missing: 1 }
    }
}

impl ReplyScanner {
    /// Returns the length of the reply at the start of `bytes`, or `None` if it is incomplete. Each call must pass the
    /// previous bytes, with any new ones appended.
    pub fn find_end(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while self.missing > 0 {
            let Some((element, rest)) = next(&bytes[self.at..])? else { return Ok(None) };
            self.at = bytes.len() - rest.len();
            self.missing = (self.missing - 1).checked_add(element.child_count()).ok_or(Malformed)?;
        }
        Ok(Some(self.at))
    }
}

/// Reads exactly one reply from `stream`. Fails if the reply is still incomplete after more than `max` bytes.
pub fn read(stream: &mut impl BufRead, max: usize) -> io::Result<Vec<u8>> {
    let (mut reply, mut scanner) = (Vec::new(), ReplyScanner::default());
    loop {
        let (before, arrived) = match stream.fill_buf() {
            Ok(arrived) => (reply.len(), arrived),
            // The kernel does not restart a read with a timeout after a signal, not even after one that is ignored.
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        if arrived.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let len = arrived.len();
        // The buffer may hold many pipelined replies, so copy only the first.
        if before == 0
            && let Some(end) = scanner.find_end(arrived).map_err(|Malformed| ErrorKind::InvalidData)?
        {
            reply.extend_from_slice(&arrived[..end]);
            stream.consume(end);
            return Ok(reply);
        }
        reply.extend_from_slice(arrived);
        match scanner.find_end(&reply).map_err(|Malformed| ErrorKind::InvalidData)? {
            Some(end) => {
                stream.consume(end - before);
                reply.truncate(end);
                return Ok(reply);
            }
            None if reply.len() > max => return Err(ErrorKind::InvalidData.into()),
            None => stream.consume(len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL_TYPES: &[u8] =
        b"*14\r\n+OK\r\n-ERR no\r\n:-3\r\n$2\r\n\r\n\r\n$-1\r\n*-1\r\n_\r\n#t\r\n,1.5\r\n(12\r\n=7\r\ntxt:a\nb\r\n\
        |1\r\n+ttl\r\n:9\r\n~1\r\n:1\r\n%1\r\n+a\r\n*0\r\n!2\r\nno\r\n";

    #[test]
    fn reader_parses_every_element_type() {
        let (mut rest, mut elements) = (ALL_TYPES, Vec::new());
        while let Some((element, after)) = next(rest).unwrap() {
            elements.push(element);
            rest = after;
        }
        use Element::*;
        #[rustfmt::skip]
        let expected = [
            Array(14), Status(b"OK"), Error(b"ERR no"), Int(-3), Bulk(b"\r\n"), NullBulk, NullArray, Null, Boolean(true),
            Double(b"1.5"), BigNumber(b"12"), Verbatim { format: b"txt", text: b"a\nb" }, Attribute(1), Status(b"ttl"),
            Int(9), Set(1), Int(1), Map(1), Status(b"a"), Array(0), Error(b"no"),
        ];
        assert_eq!((elements.as_slice(), rest), (expected.as_slice(), b"".as_slice()));
    }

    #[test]
    fn reader_finds_the_end_of_a_reply_split_at_any_byte() {
        let bytes = [ALL_TYPES, b":1\r\n"].concat();
        for first in 0..ALL_TYPES.len() {
            let mut scanner = ReplyScanner::default();
            assert_eq!(scanner.find_end(&bytes[..first]), Ok(None), "{first}");
            assert_eq!(scanner.find_end(&bytes), Ok(Some(ALL_TYPES.len())), "{first}");
        }
        // Deliver the input three bytes at a time.
        let mut stream = io::BufReader::with_capacity(3, bytes.as_slice());
        assert_eq!(read(&mut stream, 1000).unwrap(), ALL_TYPES);
        assert_eq!(read(&mut stream, 1000).unwrap(), b":1\r\n");
        assert_eq!(read(&mut stream, 1000).unwrap_err().kind(), ErrorKind::UnexpectedEof);
        assert_eq!(read(&mut bytes.chunks(3).next().unwrap(), 2).unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn reader_rejects_malformed_replies() {
        for bytes in [
            "\r\n",
            "OK\r\n",
            "+OK\n",
            ":x\r\n",
            "$-2\r\n",
            "$1\r\nabc",
            "*-2\r\n",
            "*9999999999999\r\n",
            "=1\r\na\r\n",
        ] {
            assert_eq!(next(bytes.as_bytes()), Err(Malformed), "{bytes:?}");
        }
        // Deep nesting and huge declared lengths must not exhaust the stack or memory.
        let deep = "*1\r\n".repeat(1_000_000);
        assert_eq!(ReplyScanner::default().find_end(deep.as_bytes()), Ok(None));
        let wide = "*4294967296\r\n".repeat(100);
        assert_eq!(ReplyScanner::default().find_end(wide.as_bytes()), Ok(None));
    }
}
