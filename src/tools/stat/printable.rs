//! Converts key names and command arguments, which may contain any bytes, into text for the web page.

use redstart_base::quote;

/// The number of bytes that are shown.
const LEN_MAX: usize = 200;

/// Returns `bytes` for display. Anything but printable UTF-8 is quoted as in redis-cli.
pub fn printable(bytes: &[u8]) -> String {
    let shown = match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.contains(is_control) => {
            let end = (0..=LEN_MAX).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
            text[..end].to_owned()
        }
        _ => {
            let mut quoted = Vec::new();
            quote::repr(&mut quoted, &bytes[..bytes.len().min(LEN_MAX)]);
            String::from_utf8_lossy(&quoted).into_owned()
        }
    };
    shown + if bytes.len() > LEN_MAX { "…" } else { "" }
}

/// Returns true for control characters, including those that make a browser reverse the direction of the text.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_are_printable_and_short() {
        assert_eq!([&b"<b>"[..], b"", b"a\n", b"\xff"].map(printable), ["<b>", "\"\"", "\"a\\n\"", "\"\\xff\""]);
        assert_eq!(printable("€".repeat(100).as_bytes()), "€".repeat(66) + "…");
    }
}
