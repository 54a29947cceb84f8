//! A writer for the INFO text format.
//!
//! Writes section headers, `name:value` lines and the number formats that monitoring tools parse.
//!
//! Counterpart in C Redis: `sdscatfmt` in `genRedisInfoString`, `bytesToHuman`.

use std::fmt::Arguments;
use std::io::Write;

use redstart_base::escape::without_info_separators;
use redstart_base::{num, units};

/// A value that can appear in an INFO line. Integers and strings bypass `std::fmt`, which would dominate the cost of
/// INFO.
pub trait InfoValue {
    fn show(&self, out: &mut Vec<u8>);
}

impl InfoValue for str {
    fn show(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }
}

impl InfoValue for String {
    fn show(&self, out: &mut Vec<u8>) {
        self.as_str().show(out);
    }
}

impl<T: InfoValue + ?Sized> InfoValue for &T {
    fn show(&self, out: &mut Vec<u8>) {
        (**self).show(out);
    }
}

impl InfoValue for Arguments<'_> {
    fn show(&self, out: &mut Vec<u8>) {
        out.write_fmt(*self).expect("writing to memory cannot fail");
    }
}

macro_rules! integers {
    ($write:path as $wide:ty: $($kind:ty),*) => {
        $(impl InfoValue for $kind {
            fn show(&self, out: &mut Vec<u8>) {
                $write(out, *self as $wide);
            }
        })*
    };
}

integers!(num::write_u64 as u64: u8, u16, u32, u64, usize);
integers!(num::write_i64 as i64: i32, i64);

pub struct InfoWriter {
    out: Vec<u8>,
}

impl Default for InfoWriter {
    /// Creates a writer with a small preallocated buffer. A larger buffer would inflate the memory usage that INFO
    /// reports.
    fn default() -> InfoWriter {
        InfoWriter { out: Vec::with_capacity(2048) }
    }
}

impl InfoWriter {
    /// Starts a section.
    pub fn section(&mut self, title: &str) {
        if !self.out.is_empty() {
            self.out.extend_from_slice(b"\r\n");
        }
        self.out.extend_from_slice(b"# ");
        title.show(&mut self.out);
        self.out.extend_from_slice(b"\r\n");
    }

    pub fn line(&mut self, name: impl InfoValue, value: impl InfoValue) {
        name.show(&mut self.out);
        self.out.push(b':');
        value.show(&mut self.out);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a line whose name ends with untrusted bytes. Characters that are special in INFO are replaced with `_`.
    pub fn sanitized_line(&mut self, prefix: &str, name: &[u8], value: impl InfoValue) {
        self.out.extend_from_slice(prefix.as_bytes());
        self.out.extend(name.iter().map(|byte| if b"#:\r\n".contains(byte) { b'_' } else { *byte }));
        self.line("", value);
    }

    /// Writes a field whose value is text for people to read. Addresses and paths that programs read use `line`.
    pub fn sentence(&mut self, name: &str, text: &str) {
        self.line(name, without_info_separators(text));
    }

    /// Writes several lines.
    pub fn lines(&mut self, lines: &[(&str, &dyn InfoValue)]) {
        lines.iter().for_each(|(name, value)| self.line(name, value));
    }

    /// Writes several integer fields.
    pub fn numbers(&mut self, lines: &[(&str, u64)]) {
        lines.iter().for_each(|(name, value)| self.line(*name, *value));
    }

    /// Writes a boolean as 0 or 1.
    pub fn flag(&mut self, name: &str, value: bool) {
        self.line(name, u64::from(value));
    }

    /// Writes a byte count, followed by its human-readable version as `<name>_human`.
    pub fn bytes(&mut self, name: &str, bytes: u64) {
        self.line(name, bytes);
        self.human(name, bytes);
    }

    /// Writes a human-readable byte count as `<name>_human`.
    pub fn human(&mut self, name: &str, bytes: u64) {
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"_human:");
        units::write_human(&mut self.out, bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    pub fn hundredths(&mut self, name: &str, value: f64) {
        // Skip the float formatting for zero, which is the usual value of most rates.
        if value == 0.0 { self.line(name, "0.00") } else { self.line(name, format_args!("{value:.2}")) }
    }

    pub fn finish(self) -> Vec<u8> {
        self.out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_separates_sections_and_ends_lines_with_crlf() {
        let mut text = InfoWriter::default();
        text.section("First");
        text.flag("on", true);
        text.bytes("used", 1536);
        text.section("Second");
        text.hundredths("ratio", 1.0 / 3.0);
        let expected = "# First\r\non:1\r\nused:1536\r\nused_human:1.50K\r\n\r\n# Second\r\nratio:0.33\r\n";
        assert_eq!(String::from_utf8(text.finish()).unwrap(), expected);
    }

    #[test]
    fn info_sentences_have_no_separators() {
        let mut text = InfoWriter::default();
        text.sentence("first", "10.0.0.1:7000 is down: a=1, b=2\r\nrole:master");
        text.sentence("second", "no link to fe80::1:7000: refused");
        let expected = "first:10.0.0.1 7000 is down - a 1, b 2  role master\r\n\
                        second:no link to fe80__1 7000 - refused\r\n";
        assert_eq!(String::from_utf8(text.finish()).unwrap(), expected);
    }

    #[test]
    fn info_replaces_special_characters_in_untrusted_names() {
        let mut text = InfoWriter::default();
        text.sanitized_line("seen_", b"\xff#a:b\r\n", 1);
        assert_eq!(text.finish(), b"seen_\xff_a_b__:1\r\n");
    }
}
