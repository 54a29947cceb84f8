//! Byte order marks, line ends and typography of the files that operators edit: configuration, ACL and command files.

use std::borrow::Cow;

pub(crate) const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// The error for a file for which [`is_utf16`] returns true.
pub const UTF16_ERROR: &str = "The file is encoded in UTF-16. Save it as UTF-8";

/// The quotes that word processors and input methods put in place of `"` and `'`.
pub const DOUBLE_QUOTES: [char; 4] = ['\u{201c}', '\u{201d}', '\u{201e}', '\u{ff02}'];
pub const SINGLE_QUOTES: [char; 4] = ['\u{2018}', '\u{2019}', '\u{201a}', '\u{ff07}'];

pub fn is_curly_quote(c: char) -> bool {
    DOUBLE_QUOTES.contains(&c) || SINGLE_QUOTES.contains(&c)
}

/// Returns true for a no-break, full-width or zero-width space, and for a byte order mark.
pub fn is_unusual_space(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}' | '\u{feff}')
}

/// Returns true if the text begins with the byte order mark of UTF-8, or if [`is_utf16`] does.
pub fn has_bom_or_is_utf16(text: &[u8]) -> bool {
    text.starts_with(UTF8_BOM) || is_utf16(text)
}

/// Returns true if the text begins with the byte order mark of UTF-16, or with two ASCII characters in UTF-16.
pub fn is_utf16(text: &[u8]) -> bool {
    matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..0x80, 0, 1..0x80, 0, ..] | [0, 1..0x80, 0, 1..0x80, ..])
}

/// Returns the text without a leading UTF-8 byte order mark.
pub fn strip_bom(text: &[u8]) -> &[u8] {
    text.trim_prefix(UTF8_BOM)
}

/// Returns the line without the spaces, tabs and CRs around it.
pub fn trim(line: &[u8]) -> &[u8] {
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r');
    let start = line.iter().position(|byte| !blank(byte)).unwrap_or(line.len());
    let end = line.iter().rposition(|byte| !blank(byte)).map_or(start, |last| last + 1);
    &line[start..end]
}

/// Returns the text without a UTF-8 byte order mark, and with LF in place of CR line ends.
pub fn normalize(text: &[u8]) -> Cow<'_, [u8]> {
    convert_cr_line_ends(strip_bom(text))
}

/// Replaces each lone CR (one not followed by LF) with LF, if at least half of the lines end with a lone CR. Otherwise
/// a lone CR stays part of its line, as in Redis.
pub fn convert_cr_line_ends(text: &[u8]) -> Cow<'_, [u8]> {
    let cr_ends = text.windows(2).filter(|pair| pair[0] == b'\r' && !matches!(pair[1], b'\r' | b'\n')).count();
    if cr_ends == 0 || cr_ends < text.iter().filter(|byte| **byte == b'\n').count() {
        return Cow::Borrowed(text);
    }
    let convert = |(i, &byte)| if byte == b'\r' && text.get(i + 1) != Some(&b'\n') { b'\n' } else { byte };
    Cow::Owned(text.iter().enumerate().map(convert).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalize_converts_cr_only_if_it_is_the_dominant_line_end() {
        let cases: [(&[u8], &[u8]); 5] = [
            (b"\xef\xbb\xbf# a\r\rb\r", b"# a\n\nb\n"),
            (b"# a\rb\n", b"# a\nb\n"),
            (b"a\r\nb\r\n", b"a\r\nb\r\n"),
            (b"a\r\r\nb\r\r\n", b"a\r\r\nb\r\r\n"),
            (b"# a\rb\nc\n", b"# a\rb\nc\n"),
        ];
        for (text, expected) in cases {
            assert_eq!(&*normalize(text), expected);
        }
    }
}
