//! Encoding of a command as a RESP array of bulk strings, as sent by clients and masters and stored in the AOF.
//!
//! Counterpart in C Redis: `catAppendOnlyGenericCommand`, and the encoding in `replicationFeedSlaves`.

use crate::{copy, num};

/// Appends one command: `*<n>`, then `$<length>` and the bytes of each argument, each followed by CRLF.
#[inline]
pub fn request<'a>(out: &mut Vec<u8>, args: impl ExactSizeIterator<Item = &'a [u8]>) {
    begin(out, args.len());
    for arg in args {
        argument(out, arg);
    }
}

/// Returns the number of bytes that `request` would append.
pub fn request_len<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>) -> usize {
    let head = |n: usize| n.max(1).ilog10() as usize + 1 + b"$\r\n".len();
    head(args.len()) + args.map(|arg| head(arg.len()) + arg.len() + b"\r\n".len()).sum::<usize>()
}

/// Appends the array header of a command with `args` arguments.
#[inline]
pub(crate) fn begin(out: &mut Vec<u8>, args: usize) {
    header(out, b'*', args);
}

#[inline(always)]
pub(crate) fn argument(out: &mut Vec<u8>, arg: &[u8]) {
    header(out, b'$', arg.len());
    copy::append(out, arg);
    out.extend_from_slice(b"\r\n");
}

#[inline(always)]
fn header(out: &mut Vec<u8>, mark: u8, n: usize) {
    if n < 10 {
        out.extend_from_slice(&[mark, b'0' + n as u8, b'\r', b'\n']);
    } else if n < 100 {
        out.extend_from_slice(&[mark, b'0' + (n / 10) as u8, b'0' + (n % 10) as u8, b'\r', b'\n']);
    } else {
        out.push(mark);
        num::write_u64(out, n as u64);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_encodes_lengths_of_any_digit_count() {
        let mut out = Vec::new();
        let args = [b"SET".as_slice(), &[b'k'; 42], &[b'v'; 123], b""];
        request(&mut out, args.into_iter());
        assert_eq!(request_len(args.into_iter()), out.len());
        let expected =
            format!("*4\r\n$3\r\nSET\r\n$42\r\n{}\r\n$123\r\n{}\r\n$0\r\n\r\n", "k".repeat(42), "v".repeat(123));
        assert_eq!(out, expected.as_bytes());
        out.clear();
        begin(&mut out, 10_000);
        assert_eq!(out, b"*10000\r\n");
    }
}
