//! Extracts one top-level field from a member's JSON attributes, without parsing the other fields.
//!
//! Attributes are not validated when they are set. As in Redis, a field is found if the text up to its end looks like
//! JSON. Field names are compared without decoding escapes, and `\u` escapes in strings are not decoded either.
//!
//! Counterpart in C Redis: `fastjson.c`.

use std::borrow::Cow;

use super::filter::{Operand, parse_number};

/// The deepest nesting of arrays that a field may have.
const MAX_DEPTH: usize = 64;

/// Returns the value of a field, or `None` if it is missing, malformed or contains an object.
pub(super) fn field<'a>(json: &'a [u8], name: &[u8]) -> Option<Operand<'a>> {
    let mut input = Input(json);
    input.expect(b'{')?;
    loop {
        input.expect(b'"')?;
        let key = input.string()?;
        input.expect(b':')?;
        if key == name {
            return input.value(0);
        }
        input.skip_value()?;
        input.expect(b',')?;
    }
}

/// Splits text that follows an opening quote into the string, with its escapes, and what follows the closing quote.
pub(super) fn split_quoted(text: &[u8], quote: u8) -> Option<(&[u8], &[u8])> {
    let mut end = 0;
    while *text.get(end)? != quote {
        end += if text[end] == b'\\' { 2 } else { 1 };
    }
    Some((&text[..end], &text[end + 1..]))
}

fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return Cow::Borrowed(text);
    }
    let (mut bytes, mut plain) = (text.iter().copied(), Vec::with_capacity(text.len()));
    while let Some(byte) = bytes.next() {
        plain.push(match if byte == b'\\' { bytes.next() } else { None } {
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            escaped => escaped.unwrap_or(byte),
        });
    }
    Cow::Owned(plain)
}

/// The text that has not been read yet.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Skips whitespace, and then `byte` if it is next.
    fn expect(&mut self, byte: u8) -> Option<()> {
        self.0 = self.0.trim_ascii_start();
        self.0 = self.0.strip_prefix(&[byte])?;
        Some(())
    }

    /// Reads the rest of a string after its opening quote.
    fn string(&mut self) -> Option<&'a [u8]> {
        let (string, rest) = split_quoted(self.0, b'"')?;
        self.0 = rest;
        Some(string)
    }

    fn number(&mut self) -> &'a [u8] {
        let len = self.0.iter().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte)).count();
        let (number, rest) = self.0.split_at(len);
        self.0 = rest;
        number
    }

    fn literal(&mut self) -> Option<Operand<'a>> {
        let (value, rest) = match self.0 {
            [b't', b'r', b'u', b'e', rest @ ..] => (Operand::Number(1.0), rest),
            [b'f', b'a', b'l', b's', b'e', rest @ ..] => (Operand::Number(0.0), rest),
            [b'n', b'u', b'l', b'l', rest @ ..] => (Operand::Null, rest),
            _ => return None,
        };
        self.0 = rest;
        rest.first().is_none_or(|byte| byte.is_ascii_whitespace() || b",]}".contains(byte)).then_some(value)
    }

    fn value(&mut self, depth: usize) -> Option<Operand<'a>> {
        if self.expect(b'"').is_some() {
            return Some(Operand::String(unescape(self.string()?)));
        }
        if depth < MAX_DEPTH && self.expect(b'[').is_some() {
            let mut items = Vec::new();
            while self.expect(b']').is_none() {
                if !items.is_empty() {
                    self.expect(b',')?;
                }
                items.push(self.value(depth + 1)?);
            }
            return Some(Operand::Array(items));
        }
        match self.0.first()? {
            b'0'..=b'9' | b'-' | b'+' => parse_number(self.number()).map(Operand::Number),
            _ => self.literal(),
        }
    }

    fn skip_value(&mut self) -> Option<()> {
        self.0 = self.0.trim_ascii_start();
        match self.0.first()? {
            b'"' | b'[' | b'{' => {}
            b't' | b'f' | b'n' => return self.literal().map(drop),
            _ => return (!self.number().is_empty()).then_some(()),
        }
        let mut depth = 0usize;
        loop {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            match byte {
                b'"' => _ = self.string()?,
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return Some(());
            }
        }
    }
}
