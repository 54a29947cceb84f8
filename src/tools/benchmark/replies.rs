//! `Replies`: a streaming RESP parser that counts replies without storing them.
//!
//! Accepts input in arbitrary chunks and passes error replies to a callback. `resp::reader` is not used because it
//! needs each reply in one buffer.
//!
//! Invariants: bulk payloads are skipped, never copied. Only a line that is split across chunks is buffered. Push
//! messages (`>`) are not counted as replies.
//!
//! Counterpart in C Redis: `redisGetReply`, which allocates an object for each reply.

use redstart_base::num;
use redstart_base::resp::reader::Malformed;

/// The maximum length of a line in a reply. A longer line is a protocol error.
const MAX_LINE_LEN: usize = 1 << 20;

/// The parser state between two chunks of input.
#[derive(Default)]
pub struct Replies {
    /// The number of elements still missing from the current reply; 0 between replies.
    missing: u64,
    /// Whether the current message is a push message.
    is_push: bool,
    /// Bytes of a bulk payload still to skip, including its CRLF.
    skip: usize,
    /// The start of a line whose end has not arrived yet.
    partial_line: Vec<u8>,
}

impl Replies {
    /// Parses a chunk and returns the number of replies completed in it. Calls `error` for each top-level error reply.
    #[inline]
    pub fn feed(&mut self, mut bytes: &[u8], mut error: impl FnMut(&[u8])) -> Result<u64, Malformed> {
        let mut ended = 0;
        loop {
            if self.skip > 0 {
                let step = self.skip.min(bytes.len());
                self.skip -= step;
                bytes = &bytes[step..];
                if self.skip > 0 {
                    return Ok(ended);
                }
                ended += self.end_of_element();
            }
            let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
                self.partial_line.extend_from_slice(bytes);
                return if self.partial_line.len() > MAX_LINE_LEN { Err(Malformed) } else { Ok(ended) };
            };
            let (line, rest) = bytes.split_at(end + 1);
            bytes = rest;
            if self.partial_line.is_empty() {
                self.line(line, &mut error)?;
            } else {
                let mut whole = std::mem::take(&mut self.partial_line);
                whole.extend_from_slice(line);
                self.line(&whole, &mut error)?;
            }
            if self.skip == 0 {
                ended += self.end_of_element();
            }
        }
    }

    /// Parses the first line of an element, including its CRLF, and updates `missing` and `skip`.
    #[inline]
    fn line(&mut self, line: &[u8], error: &mut impl FnMut(&[u8])) -> Result<(), Malformed> {
        let (kind, text) = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or(Malformed)?;
        let begins = self.missing == 0;
        if begins {
            (self.missing, self.is_push) = (1, *kind == b'>');
        }
        let parts = match kind {
            b'+' | b':' | b'_' | b'#' | b',' | b'(' => 0,
            b'-' => {
                if begins {
                    error(text);
                }
                0
            }
            b'$' | b'!' | b'=' => {
                if text != b"-1" {
                    self.skip = length(text)?.checked_add(2).ok_or(Malformed)? as usize;
                }
                0
            }
            b'*' | b'~' | b'>' if text == b"-1" => 0,
            b'*' | b'~' | b'>' => length(text)?,
            b'%' => 2 * length(text)?,
            b'|' => 2 * length(text)? + 1,
            _ => return Err(Malformed),
        };
        self.missing = self.missing.checked_add(parts).ok_or(Malformed)?;
        Ok(())
    }

    /// Records the end of one RESP element. Returns 1 if it completes a top-level reply, otherwise 0.
    #[inline]
    fn end_of_element(&mut self) -> u64 {
        self.missing -= 1;
        u64::from(self.missing == 0 && !self.is_push)
    }
}

#[inline]
fn length(text: &[u8]) -> Result<u64, Malformed> {
    let short = text.iter().try_fold(0, |n, digit| digit.is_ascii_digit().then(|| n * 10 + u64::from(digit - b'0')));
    match text.len() {
        1..=9 => short.ok_or(Malformed),
        _ => num::parse_u64(text).filter(|length| *length <= 1 << 40).ok_or(Malformed),
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    const SAMPLES: &[&[u8]] = &[
        b"+OK\r\n",
        b"-ERR no\r\n",
        b":-3\r\n",
        b"$2\r\n\r\n\r\n",
        b"$0\r\n\r\n",
        b"$-1\r\n",
        b"*-1\r\n",
        b"*0\r\n",
        b"_\r\n#t\r\n",
        b"*3\r\n*2\r\n$1\r\na\r\n:1\r\n-in a reply\r\n%1\r\n+a\r\n~1\r\n,1.5\r\n",
        b"|1\r\n+ttl\r\n:9\r\n=7\r\ntxt:a\nb\r\n",
        b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n",
        b"!9\r\nERR large\r\n(12345678901234567890\r\n",
    ];
    const COUNTS: [u64; 13] = [1, 1, 1, 1, 1, 1, 1, 1, 2, 1, 1, 0, 2];

    #[test]
    fn replies_are_counted_across_any_chunk_boundaries() {
        let mut rng = Rng::new(3);
        for _ in 0..2000 {
            let (mut bytes, mut expected, mut errors) = (Vec::new(), 0, 0);
            for _ in 0..rng.below(12) {
                let at = rng.index(SAMPLES.len());
                bytes.extend_from_slice(SAMPLES[at]);
                expected += COUNTS[at];
                errors += usize::from(at == 1);
            }
            let (mut replies, mut count, mut reported, mut rest) =
                (Replies::default(), 0, Vec::new(), bytes.as_slice());
            while !rest.is_empty() {
                let (piece, remaining) = rest.split_at(rng.index(rest.len()) + 1);
                count += replies.feed(piece, |error| reported.push(error.to_vec())).unwrap();
                rest = remaining;
            }
            assert_eq!((count, replies.missing, replies.skip), (expected, 0, 0), "{}", bytes.escape_ascii());
            assert_eq!(reported, vec![b"ERR no".to_vec(); errors]);
        }
    }

    #[test]
    fn malformed_replies_are_rejected() {
        for bytes in ["\r\n", "OK\r\n", "+OK\n", "$x\r\n", "$-2\r\n", "*99999999999999\r\n", "%-1\r\n"] {
            assert_eq!(Replies::default().feed(bytes.as_bytes(), |_| ()), Err(Malformed), "{bytes:?}");
        }
        assert_eq!(Replies::default().feed(&vec![b'x'; MAX_LINE_LEN + 1], |_| ()), Err(Malformed));
    }
}
