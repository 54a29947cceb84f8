//! Decides whether truncation is a reasonable repair for an AOF, for the loader's advice and for redis-check-aof.
//!
//! Counterpart in C Redis: none. Redis advises `--fix` for any damage, even if that empties the file.

use redstart_base::text_file;

/// The number of bytes that [`text_conversion`] needs.
pub const HEAD_BYTES: u64 = 64 * 1024;

/// Returns the cause and the remedy if a program has converted a file as text. `head` is the start of its commands.
pub fn text_conversion(head: &[u8]) -> Option<&'static str> {
    if text_file::has_bom_or_is_utf16(head) {
        return Some(
            "The file has a byte order mark or is UTF-16, so an editor or a shell has saved it as text. Its commands \
             are still in it, so do not truncate it. Copy the original again, or save it as UTF-8 without that mark.",
        );
    }
    let line = head.split_inclusive(|byte| *byte == b'\n').find(|line| !line.starts_with(b"#"))?.strip_prefix(b"*")?;
    let (count, line_end) = line.split_at(line.iter().take_while(|byte| byte.is_ascii_digit()).count());
    (!count.is_empty() && matches!(line_end, b"\n" | b"\r\r\n" | [b'\r', b'$', ..])).then_some(
        "The CRLF line ends of the file were converted, as by Git, an editor or a transfer in text mode. Its commands \
         are still in it, so do not truncate it. Copy the original again in binary mode. If the lines end with LF and \
         no value contains a line break, unix2dos -f restores the file.",
    )
}

/// Returns the advice to give instead of a truncation that would keep less than a tenth of the `total` bytes of an AOF.
pub fn excessive_loss(kept: u64, total: u64) -> Option<String> {
    (kept < total / 10).then(|| {
        format!(
            "A truncation at the damage would keep only {kept} of {total} bytes, so take the data from a replica or a \
             backup if you have one."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_conversion_is_told_apart_from_other_damage() {
        for head in ["*2\n$6\n", "#TS:1\n*2\n$6\n", "*2\r\r\n$6", "*2\r$6\r", "\u{feff}*2\r\n", "*\x002\0\r\0"] {
            assert!(text_conversion(head.as_bytes()).is_some(), "{head:?}");
        }
        for head in ["", "*2", "*2\r", "*\n", "*2x\n", "# note\n*1\r\n$4\r\nPING\r\n*1\n", "\0\0\0\0"] {
            assert_eq!(text_conversion(head.as_bytes()), None, "{head:?}");
        }
    }
}
