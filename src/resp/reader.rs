//! Replies from bytes: what a program hears that asks a server.
//!
//! *Duty:* take the next element off a reply ([`next`]); say where a reply ends that arrives in pieces ([`End`]), and read
//! one from a stream ([`read`]). *Does not know:* what an element is for: each reader makes its own values of them.
//! *Invariants:* a promised length reserves no memory, nesting takes no stack, and no element is looked at twice once it
//! is whole. *Counterpart in C Redis:* `resp_parser.c`, hiredis' `read.c`.

use std::io::{self, BufRead, ErrorKind};

use crate::base::num;

/// One element. Those that hold others say how many; these follow one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element<'a> {
    Status(&'a [u8]),
    /// Without the leading `-`, or what stands in a `!`.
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
    /// As it is written: `1.5`, `inf`.
    Double(&'a [u8]),
    BigNumber(&'a [u8]),
    /// The format has three letters.
    Verbatim {
        format: &'a [u8],
        text: &'a [u8],
    },
    Array(usize),
    Push(usize),
    Set(usize),
    /// So many pairs.
    Map(usize),
    /// So many pairs that say something about the element behind them.
    Attribute(usize),
}

impl Element<'_> {
    /// How many elements follow that belong to this one.
    fn child_count(self) -> u64 {
        match self {
            Element::Array(len) | Element::Push(len) | Element::Set(len) => len as u64,
            Element::Map(pairs) => 2 * pairs as u64,
            Element::Attribute(pairs) => 2 * pairs as u64 + 1,
            _ => 0,
        }
    }
}

/// These bytes are no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// More elements than any reply has; twice as many are still a number.
const MAX_AGGREGATE_LEN: i64 = 1 << 32;

/// The first element of `bytes`, and what lies behind it. `None`: it is not whole yet.
#[inline(always)]
pub fn next(bytes: &[u8]) -> Result<Option<(Element<'_>, &[u8])>, Malformed> {
    // Most elements of most replies.
    match *bytes {
        [b'$', ones @ b'0'..=b'9', b'\r', b'\n', ref rest @ ..] => parse_blob(b'$', usize::from(ones - b'0'), rest),
        [b'$', tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ref rest @ ..] => {
            parse_blob(b'$', usize::from(10 * (tens - b'0') + (ones - b'0')), rest)
        }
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

/// An element whose text of `len` bytes stands behind its first line.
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

/// Looks for the end of one reply while it arrives.
pub struct ReplyScanner {
    /// Where the next element begins.
    at: usize,
    /// How many elements are still to come.
    missing: u64,
}

impl Default for ReplyScanner {
    fn default() -> ReplyScanner {
        ReplyScanner { at: 0, missing: 1 }
    }
}

impl ReplyScanner {
    /// The length of the reply that `bytes` begin with; each time they are the same with more behind them. `None`: it is
    /// not whole yet.
    pub fn find_end(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while self.missing > 0 {
            let Some((element, rest)) = next(&bytes[self.at..])? else { return Ok(None) };
            self.at = bytes.len() - rest.len();
            self.missing = (self.missing - 1).checked_add(element.child_count()).ok_or(Malformed)?;
        }
        Ok(Some(self.at))
    }
}

/// Reads the bytes of one reply, and none of the next. One that gets longer than `max` is an error.
pub fn read(stream: &mut impl BufRead, max: usize) -> io::Result<Vec<u8>> {
    let (mut reply, mut scanner) = (Vec::new(), ReplyScanner::default());
    loop {
        let (before, arrived) = (reply.len(), stream.fill_buf()?);
        if arrived.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let len = arrived.len();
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
        // A stream that gives three bytes at a time.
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
        // As deep as it likes.
        let deep = "*1\r\n".repeat(1_000_000);
        assert_eq!(ReplyScanner::default().find_end(deep.as_bytes()), Ok(None));
        let wide = "*4294967296\r\n".repeat(100);
        assert_eq!(ReplyScanner::default().find_end(wide.as_bytes()), Ok(None));
    }
}
