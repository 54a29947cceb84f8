//! `ReplyBuf`: the RESP2/RESP3 reply writer.
//!
//! Command handlers write logical types (`null`, `map`, `double`), and the writer encodes them in the connection's
//! protocol version. An aggregate whose length is not known yet is opened with `ReplyBuf::defer`, and its header is
//! inserted afterwards.
//!
//! Counterpart in C Redis: the `addReply*` family.

#![allow(unsafe_code)]

mod blocks;

use crate::float::DoubleFormat;
use crate::shared_bytes::SharedBytes;
use crate::{copy, float, num};
use blocks::FullBlocks;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proto {
    #[default]
    Resp2,
    Resp3,
}

/// An output buffer of replies in one protocol version.
#[derive(Debug)]
pub struct ReplyBuf {
    /// The block of output that replies are currently appended to. It holds the whole output unless `uses_blocks` is
    /// set.
    bytes: Vec<u8>,
    /// Offset of the start of `bytes` within the whole output.
    base: usize,
    full: Option<Box<FullBlocks>>,
    uses_blocks: bool,
    /// True if each block costs a write of its own, as with TLS. Only very large strings then get their own block.
    pub writes_blocks_singly: bool,
    pub proto: Proto,
    pub doubles: DoubleFormat,
    /// Number of leading bytes that have already been written to the socket. Stored here so that the count stays with
    /// the buffer when the buffer is moved.
    pub sent: usize,
    /// The output length at which the connection is closed. A block-based buffer counts further output, but does not
    /// store it. The limit must not be raised while the buffer is full.
    pub limit: usize,
}

impl Default for ReplyBuf {
    fn default() -> ReplyBuf {
        ReplyBuf::new(Proto::Resp2)
    }
}

/// Precomputed, zero-padded headers of bulk strings shorter than 100 bytes.
static BULK_HEADERS: [[u8; 8]; 100] = {
    let mut heads = [[0; 8]; 100];
    let mut len = 0;
    while len < heads.len() {
        let (tens, ones) = (b'0' + len as u8 / 10, b'0' + len as u8 % 10);
        heads[len] = match len {
            ..10 => [b'$', ones, b'\r', b'\n', 0, 0, 0, 0],
            _ => [b'$', tens, ones, b'\r', b'\n', 0, 0, 0],
        };
        len += 1;
    }
    heads
};

/// Upper bound on the encoded length of a RESP header or a double. Both are edited in place after they are appended, so
/// neither may be split across two blocks of the reply buffer.
const SHORT_MAX: usize = 48;

/// With `ReplyBuf::writes_blocks_singly`, a shorter string is cheaper to copy than to write separately.
const SINGLE_WRITE_SHARED_MIN: usize = 256 * 1024;

/// Position of an aggregate header that is written once its length is known.
#[must_use]
pub struct Deferred(usize);

impl ReplyBuf {
    pub fn new(proto: Proto) -> ReplyBuf {
        let doubles = DoubleFormat::default();
        ReplyBuf {
            bytes: Vec::new(),
            base: 0,
            full: None,
            uses_blocks: false,
            writes_blocks_singly: false,
            proto,
            doubles,
            sent: 0,
            limit: usize::MAX,
        }
    }

    /// Creates a block-based buffer for a connection. Its memory use is proportional to the unsent bytes.
    pub fn in_blocks(proto: Proto) -> ReplyBuf {
        ReplyBuf { uses_blocks: true, ..ReplyBuf::new(proto) }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.base + self.bytes.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if the output has reached `limit`. Only a loop that can take far longer than reading its data needs
    /// to check this. It must not skip any write to the dataset.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.len() >= self.limit
    }

    /// Appends bytes that are already RESP-encoded.
    #[inline(always)]
    pub fn raw(&mut self, bytes: &[u8]) {
        if self.bytes.capacity() - self.bytes.len() < bytes.len() {
            return self.append_growing(bytes);
        }
        copy::append(&mut self.bytes, bytes);
    }

    #[inline]
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    pub fn status(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// Appends an error reply. Line breaks in the message are replaced with spaces.
    pub fn error(&mut self, text: &[u8]) {
        self.single_line(b'-', text);
    }

    /// Appends a status reply from arbitrary bytes. Line breaks are replaced with spaces.
    pub fn status_bytes(&mut self, text: &[u8]) {
        self.single_line(b'+', text);
    }

    fn single_line(&mut self, kind: u8, text: &[u8]) {
        self.raw(&[kind]);
        for (index, part) in text.split(|byte| matches!(byte, b'\r' | b'\n')).enumerate() {
            if index > 0 {
                self.raw(b" ");
            }
            self.raw(part);
        }
        self.crlf();
    }

    #[inline]
    pub fn int(&mut self, value: i64) {
        match value {
            0 => self.raw(b":0\r\n"),
            1 => self.raw(b":1\r\n"),
            _ => self.header(b':', value),
        }
    }

    /// Appends an integer, or a big number if the value exceeds `i64::MAX`.
    #[inline]
    pub fn unsigned(&mut self, value: u64) {
        match i64::try_from(value) {
            Ok(value) => self.int(value),
            Err(_) => self.big_number(num::format_u64(value, &mut Default::default())),
        }
    }

    #[inline]
    pub fn len_of(&mut self, count: usize) {
        self.int(count as i64);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if bytes.len() < BULK_HEADERS.len() {
            return self.short_bulk(bytes);
        }
        self.long_bulk(bytes);
    }

    #[inline(never)]
    fn long_bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len() as i64);
        self.raw(bytes);
        self.crlf();
    }

    /// Appends a bulk string. The buffer of a connection keeps a reference to the string instead of a copy.
    pub fn bulk_shared(&mut self, string: SharedBytes) {
        if !self.uses_blocks || self.writes_blocks_singly && string.len() < SINGLE_WRITE_SHARED_MIN {
            return self.long_bulk(&string);
        }
        self.header(b'$', string.len() as i64);
        self.append_shared(string);
        self.crlf();
    }

    /// Fast path for short bulk strings, which make up most replies. Checks the capacity once instead of separately for
    /// the header, payload and CRLF.
    #[inline]
    fn short_bulk(&mut self, bytes: &[u8]) {
        let (len, head) = (bytes.len(), &BULK_HEADERS[bytes.len()]);
        let head_len = if len < 10 { 4 } else { 5 };
        self.reserve(head.len() + len + 2);
        let end = self.bytes.len();
        // SAFETY: space is reserved for all 8 bytes of `head`, the string and CRLF. The padding of `head` is
        // overwritten or lies beyond the new length, and every byte up to that length is written. `bytes` cannot
        // overlap the exclusively borrowed buffer.
        unsafe {
            let at = self.bytes.as_mut_ptr().add(end);
            at.cast::<[u8; 8]>().write_unaligned(*head);
            copy::short(bytes, at.add(head_len));
            at.add(head_len + len).cast::<[u8; 2]>().write_unaligned(*b"\r\n");
            self.bytes.set_len(end + head_len + len + 2);
        }
    }

    /// Appends an integer as a bulk string, as in GET of an integer-encoded value.
    #[inline]
    pub fn bulk_int(&mut self, value: i64) {
        let mut digits = [0; 20];
        self.short_bulk(num::format_i64(value, &mut digits));
    }

    /// Appends a null value: `$-1` in RESP2, `_` in RESP3.
    #[inline]
    pub fn null(&mut self) {
        match self.proto {
            Proto::Resp2 => self.raw(b"$-1\r\n"),
            Proto::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// Appends a null array: `*-1` in RESP2, `_` in RESP3.
    pub fn null_array(&mut self) {
        match self.proto {
            Proto::Resp2 => self.raw(b"*-1\r\n"),
            Proto::Resp3 => self.raw(b"_\r\n"),
        }
    }

    #[inline]
    pub fn array(&mut self, len: usize) {
        self.header(b'*', len as i64);
    }

    /// Appends the header of a map with `pairs` entries. In RESP2 this is a flat array.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        match self.proto {
            Proto::Resp2 => self.header(b'*', 2 * pairs as i64),
            Proto::Resp3 => self.header(b'%', pairs as i64),
        }
    }

    pub fn set(&mut self, len: usize) {
        self.header(if self.proto == Proto::Resp3 { b'~' } else { b'*' }, len as i64);
    }

    /// Appends the header of an out-of-band push message. In RESP2 this is an array.
    pub fn push(&mut self, len: usize) {
        self.header(if self.proto == Proto::Resp3 { b'>' } else { b'*' }, len as i64);
    }

    /// Appends the header of the attributes for the next reply. The caller must check that the protocol is RESP3.
    pub fn attribute(&mut self, pairs: usize) {
        debug_assert_eq!(self.proto, Proto::Resp3);
        self.header(b'|', pairs as i64);
    }

    pub fn double(&mut self, value: f64) {
        if let Some(whole) = float::as_whole(value) {
            return self.double_text(num::format_i64(whole, &mut Default::default()));
        }
        // Write a placeholder header, then format the digits in place. The header assumes the usual two-digit length.
        self.reserve(SHORT_MAX);
        let start = self.bytes.len();
        self.raw(if self.proto == Proto::Resp2 { b"$00\r\n" } else { b"," });
        let digits = self.bytes.len();
        self.doubles.write(&mut self.bytes, value);
        if self.proto == Proto::Resp2 {
            let len = self.bytes.len() - digits;
            if len < 10 {
                self.bytes.remove(start);
            }
            self.bytes[start..start + 4].copy_from_slice(&BULK_HEADERS[len][..4]);
        }
        self.crlf();
    }

    /// Appends a double that is already formatted.
    pub fn double_text(&mut self, digits: &[u8]) {
        match self.proto {
            Proto::Resp2 => self.bulk(digits),
            Proto::Resp3 => self.line(b',', digits),
        }
    }

    pub fn boolean(&mut self, value: bool) {
        match (self.proto, value) {
            (Proto::Resp2, _) => self.int(value as i64),
            (Proto::Resp3, true) => self.raw(b"#t\r\n"),
            (Proto::Resp3, false) => self.raw(b"#f\r\n"),
        }
    }

    /// Appends an integer too large for 64 bits, given as decimal digits.
    pub fn big_number(&mut self, digits: &[u8]) {
        match self.proto {
            Proto::Resp2 => self.bulk(digits),
            Proto::Resp3 => self.line(b'(', digits),
        }
    }

    /// Appends a verbatim string of human-readable text. `format` is `txt` or `mkd`.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        if self.proto == Proto::Resp2 {
            return self.bulk(text);
        }
        self.header(b'=', text.len() as i64 + 4);
        self.raw(format.as_bytes());
        self.raw(b":");
        self.raw(text);
        self.crlf();
    }

    /// Starts an aggregate whose length is only known after its elements are written. Finish it with a `close_*`
    /// method.
    pub fn defer(&mut self) -> Deferred {
        Deferred(self.len())
    }

    pub fn close_array(&mut self, mark: Deferred, len: usize) {
        self.close(mark, b'*', len);
    }

    pub fn close_map(&mut self, mark: Deferred, pairs: usize) {
        match self.proto {
            Proto::Resp2 => self.close(mark, b'*', 2 * pairs),
            Proto::Resp3 => self.close(mark, b'%', pairs),
        }
    }

    pub fn close_set(&mut self, mark: Deferred, len: usize) {
        let kind = if self.proto == Proto::Resp3 { b'~' } else { b'*' };
        self.close(mark, kind, len);
    }

    fn close(&mut self, mark: Deferred, kind: u8, count: usize) {
        self.reserve(SHORT_MAX);
        let end = self.len();
        self.header(kind, count as i64);
        self.move_end_to(mark.0, self.len() - end);
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.raw(&[kind]);
        self.raw(text);
        self.crlf();
    }

    /// Appends `kind`, the number `n` and CRLF with a single copy. One- and two-digit numbers take a fast path.
    #[inline]
    fn header(&mut self, kind: u8, n: i64) {
        if (0..10).contains(&n) {
            self.raw(&[kind, b'0' + n as u8, b'\r', b'\n']);
        } else if (10..100).contains(&n) {
            self.raw(&[kind, b'0' + (n / 10) as u8, b'0' + (n % 10) as u8, b'\r', b'\n']);
        } else {
            let mut line = [0; num::MAX_DECIMAL_LEN + 3];
            let digits = (&mut line[1..=num::MAX_DECIMAL_LEN])
                .try_into()
                .expect("the slice has exactly the length of an integer buffer");
            let start = num::MAX_DECIMAL_LEN - num::format_i64(n, digits).len();
            line[start] = kind;
            line[num::MAX_DECIMAL_LEN + 1..].copy_from_slice(b"\r\n");
            self.raw(&line[start..]);
        }
    }

    #[inline]
    fn crlf(&mut self) {
        self.raw(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(proto: Proto, write: impl FnOnce(&mut ReplyBuf)) -> String {
        let mut reply = ReplyBuf::new(proto);
        write(&mut reply);
        String::from_utf8(reply.bytes).unwrap()
    }

    #[test]
    fn reply_types_are_encoded_in_resp2_and_resp3() {
        type Write = fn(&mut ReplyBuf);
        let cases: &[(Write, &str, &str)] = &[
            (|r| r.null(), "$-1\r\n", "_\r\n"),
            (|r| r.null_array(), "*-1\r\n", "_\r\n"),
            (|r| r.map(2), "*4\r\n", "%2\r\n"),
            (|r| r.set(123), "*123\r\n", "~123\r\n"),
            (|r| r.push(3), "*3\r\n", ">3\r\n"),
            (|r| r.double(3.5), "$3\r\n3.5\r\n", ",3.5\r\n"),
            (|r| r.boolean(true), ":1\r\n", "#t\r\n"),
            (|r| r.big_number(b"123"), "$3\r\n123\r\n", "(123\r\n"),
            (|r| r.verbatim("txt", b"hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
            (|r| r.int(-12), ":-12\r\n", ":-12\r\n"),
            (|r| r.bulk_int(-1234), "$5\r\n-1234\r\n", "$5\r\n-1234\r\n"),
            (|r| r.error(b"ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n"),
        ];
        for (write, resp2, resp3) in cases {
            assert_eq!(written(Proto::Resp2, write), *resp2);
            assert_eq!(written(Proto::Resp3, write), *resp3);
        }
    }

    #[test]
    fn bulk_strings_of_all_lengths_are_encoded_correctly() {
        let mut reply = ReplyBuf::default();
        let mut expected = Vec::new();
        for len in 0..300 {
            let text: Vec<u8> = (0..len).map(|i| b'a' + i as u8 % 26).collect();
            reply.bulk(&text);
            expected.extend_from_slice(format!("${len}\r\n{}\r\n", text.escape_ascii()).as_bytes());
        }
        assert_eq!(reply.bytes(), expected);
    }

    #[test]
    fn deferred_header_is_inserted_before_its_elements() {
        let text = written(Proto::Resp3, |r| {
            let mark = r.defer();
            (0..11).for_each(|i| r.int(i));
            r.close_set(mark, 11);
        });
        assert!(text.starts_with("~11\r\n:0\r\n:1\r\n") && text.ends_with(":10\r\n"));
    }

    #[test]
    fn bulk_and_double_headers_match_the_payload_length() {
        let text: Vec<u8> = (0..120).collect();
        for len in 0..text.len() {
            let mut reply = ReplyBuf::default();
            reply.bulk(&text[..len]);
            assert_eq!(reply.bytes(), [format!("${len}\r\n").as_bytes(), &text[..len], b"\r\n"].concat());
        }
        for digits in ["0", "-0", "-7", "inf", "1234567.5", "12345678.5", "1e+17", "-2.2250738585072014e-308"] {
            for proto in [Proto::Resp2, Proto::Resp3] {
                let (mut reply, mut expected) = (ReplyBuf::new(proto), ReplyBuf::new(proto));
                reply.double(digits.parse().unwrap());
                expected.double_text(digits.as_bytes());
                assert_eq!(reply.bytes(), expected.bytes());
            }
        }
    }
}
