//! Quoting of keys and values for display, with readable text on a UTF-8 terminal.
//!
//! Invariants: the output has no character that controls the terminal or the direction of text. Typing the output at
//! the prompt yields the original bytes.
//!
//! Counterpart in C Redis: `sdscatrepr`, which escapes every byte that is not printable ASCII.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

use crate::quote::repr;

/// Rewrites a sentence for an INFO field. Clients split such lines at every `:`, and take a value with `=` for a list of
/// pairs. `host:port` becomes `host port`, and the colons of an IPv6 address become `_`.
pub fn without_info_separators(text: &str) -> String {
    let text = text.replace(['\r', '\n', '='], " ").replace(": ", " - ");
    let rewrite = |word: &str| match word.rsplit_once(':') {
        Some((host, port)) => format!("{} {port}", host.replace(':', "_")),
        None => word.to_owned(),
    };
    text.split(' ').map(rewrite).collect::<Vec<_>>().join(" ")
}

/// The characters that the output may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charset {
    Ascii,
    Utf8,
}

impl Charset {
    /// Appends `bytes` in double quotes, with everything but the printable characters of this set escaped.
    pub fn quote(self, out: &mut Vec<u8>, bytes: &[u8]) {
        if self == Charset::Ascii || bytes.is_ascii() {
            return repr(out, bytes);
        }
        out.push(b'"');
        for chunk in bytes.utf8_chunks() {
            let (text, mut start) = (chunk.valid(), 0);
            for (at, kept) in text.match_indices(|c: char| !c.is_ascii() && is_printable(c)) {
                escape(out, &text.as_bytes()[start..at]);
                out.extend_from_slice(kept.as_bytes());
                start = at + kept.len();
            }
            escape(out, &text.as_bytes()[start..]);
            escape(out, chunk.invalid());
        }
        out.push(b'"');
    }

    pub fn quoted(self, bytes: &[u8]) -> String {
        let mut text = Vec::new();
        self.quote(&mut text, bytes);
        String::from_utf8_lossy(&text).into_owned()
    }
}

/// Like `repr`, but without the quotes.
fn escape(out: &mut Vec<u8>, bytes: &[u8]) {
    if !bytes.is_empty() {
        let start = out.len();
        repr(out, bytes);
        out.pop();
        out.remove(start);
    }
}

/// Returns false for control, format (such as bidirectional), private and unassigned characters, and for every blank
/// character except the ASCII space.
pub fn is_printable(c: char) -> bool {
    match c {
        ' '..='~' => true,
        // The Hangul fillers count as letters, but are blank.
        '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' => false,
        _ => !matches!(c.general_category_group(), GeneralCategoryGroup::Other | GeneralCategoryGroup::Separator),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quote::split_args;

    #[test]
    fn utf8_quoting_keeps_printable_text() {
        for text in ["约翰 1", "Grüße", "e\u{301}", "हिन्दी", "שלום", "\u{2764}\u{fe0f}\u{1f600}"] {
            assert_eq!(Charset::Utf8.quoted(text.as_bytes()), format!("\"{text}\""));
            assert!(Charset::Ascii.quoted(text.as_bytes()).is_ascii());
        }
    }

    #[test]
    fn utf8_quoting_escapes_controls_and_invisible_characters() {
        let bidirectional =
            ('\u{202a}'..='\u{202e}').chain('\u{2066}'..='\u{2069}').chain("\u{61c}\u{200e}\u{200f}".chars());
        let others = "\u{a0}\u{ad}\u{200b}\u{2028}\u{3000}\u{3164}\u{e000}\u{feff}\u{e0041}".chars();
        for c in ('\0'..' ').chain('\x7f'..='\u{9f}').chain(bidirectional).chain(others) {
            let bytes = c.to_string().into_bytes();
            assert_eq!(Charset::Utf8.quoted(&bytes), Charset::Ascii.quoted(&bytes), "{c:?}");
        }
    }

    #[test]
    fn utf8_quoting_can_be_typed_back() {
        let bytes = ["\\é\"\n".as_bytes(), b"\xe7\xba", "约\u{202e}".as_bytes(), b"\xff"].concat();
        let quoted = Charset::Utf8.quoted(&bytes);
        assert_eq!(quoted, r#""\\é\"\n\xe7\xba约\xe2\x80\xae\xff""#);
        assert_eq!(split_args(quoted.as_bytes()), Some(vec![bytes]));
    }
}
