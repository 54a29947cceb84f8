//! Converts key names and command arguments, which may contain any bytes, into text for the web page.
//!
//! Invariants: readable characters of any script stay readable. Words that are joined with spaces can be told apart.

use redstart_base::quote;

/// The number of bytes that are shown.
const LEN_MAX: usize = 200;

/// Returns `bytes` for display, shortened if they are long.
pub fn printable(bytes: &[u8]) -> String {
    match bytes.get(..LEN_MAX).filter(|_| bytes.len() > LEN_MAX) {
        Some(start) => word(whole_characters(start)) + "…",
        None => word(bytes),
    }
}

/// Like [`printable`], for an argument in the slow log. The server's note on omitted bytes is not quoted.
pub fn logged_argument(bytes: &[u8]) -> String {
    if let Some(([], count)) = split_note(bytes, " more arguments)") {
        return format!("… ({count} more arguments)");
    }
    let Some((kept, count)) = split_note(bytes, " more bytes)") else { return printable(bytes) };
    let whole = whole_characters(kept);
    format!("{}… ({} more bytes)", printable(whole), count.saturating_add(kept.len() - whole.len()))
}

/// Splits `text... (12` plus `ending` into the text and the number.
fn split_note<'a>(bytes: &'a [u8], ending: &str) -> Option<(&'a [u8], usize)> {
    let rest = bytes.strip_suffix(ending.as_bytes())?;
    let (rest, digits) = rest.split_at(rest.iter().rposition(|byte| !byte.is_ascii_digit())? + 1);
    Some((rest.strip_suffix(b"... (")?, str::from_utf8(digits).ok()?.parse().ok()?))
}

/// Removes the last character of a text that was cut within that character.
fn whole_characters(bytes: &[u8]) -> &[u8] {
    match str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() => &bytes[..error.valid_up_to()],
        _ => bytes,
    }
}

/// Returns `bytes` as they are if they form one readable word. Otherwise quotes them, with the escapes of redis-cli for
/// what is not readable.
fn word(bytes: &[u8]) -> String {
    if let Ok(text) = str::from_utf8(bytes)
        && !text.is_empty()
        && !text.starts_with('"')
        && !text.contains(|c: char| c.is_whitespace() || is_invisible(c))
    {
        return text.to_owned();
    }
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_ascii() || is_invisible(c) {
                push_escaped(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(c);
            }
        }
        push_escaped(&mut text, chunk.invalid());
    }
    text + "\""
}

fn push_escaped(text: &mut String, bytes: &[u8]) {
    let mut quoted = Vec::new();
    quote::repr(&mut quoted, bytes);
    text.push_str(&String::from_utf8_lossy(&quoted[1..quoted.len() - 1]));
}

/// Returns true for control characters, spaces without width, and characters that change the direction of the text.
fn is_invisible(c: char) -> bool {
    let sets_direction = matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || sets_direction || matches!(c, '\u{200b}' | '\u{2028}' | '\u{2029}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_are_printable_and_short() {
        assert_eq!([&b"<b>"[..], b"", b"a\n", b"\xff"].map(printable), ["<b>", "\"\"", "\"a\\n\"", "\"\\xff\""]);
        assert_eq!(printable("€".repeat(100).as_bytes()), "€".repeat(66) + "…");
    }

    #[test]
    fn arguments_are_delimited_and_stay_readable() {
        for (argument, shown) in [
            (&b"a b"[..], r#""a b""#),
            (br#""a""#, r#""\"a\"""#),
            (br#"{"a":1}"#, r#"{"a":1}"#),
            ("你好\n世界".as_bytes(), r#""你好\n世界""#),
            (b"\xe4\xbd\xa0\xff\xe5\xa5\xbd", r#""你\xff好""#),
            (b"\xe4\xbd\xa0\xe5\xa5... (7 more bytes)", "你… (9 more bytes)"),
            (b"... (3 more arguments)", "… (3 more arguments)"),
            (b"... ( more bytes)", r#""... ( more bytes)""#),
        ] {
            assert_eq!(logged_argument(argument), shown);
        }
    }
}
