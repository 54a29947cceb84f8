//! Formatting of replies: standard, raw, CSV, JSON and quoted JSON.
//!
//! The output matches redis-cli 7.0.15 byte for byte, including quirks that programs may rely on. An error in JSON is
//! printed as `error:"…"`. `--quoted-json` doubles each backslash of the quoted text, so an embedded quotation mark
//! ends the string. The one exception is readable text on a UTF-8 terminal (`escape.rs`).
//!
//! Counterpart in C Redis: `cliFormatReply` and the functions it calls.

use std::slice::Chunks;

use redstart_base::quote;

use super::escape::Charset;
use super::reply::Reply;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Human-readable output, with type annotations and quoted strings.
    Standard,
    Raw,
    Csv,
    Json,
    QuotedJson,
}

/// The settings of the output formats.
pub struct Style {
    /// The delimiter between the elements of raw output (`-d`).
    pub element: Vec<u8>,
    /// The delimiter after each reply of raw output (`-D`).
    pub reply: Vec<u8>,
    /// The characters that the standard format does not escape.
    pub charset: Charset,
}

/// Formats a complete reply. If `verbatim` is true, the reply is already human-readable, like that of INFO, and is
/// output unchanged.
pub fn render(reply: &Reply, output: Output, verbatim: bool, style: &Style) -> Vec<u8> {
    let mut out = Vec::new();
    match output {
        _ if verbatim => raw(&mut out, reply, &style.element),
        Output::Standard => {
            standard(&mut out, reply, 0, style.charset);
            out.push(b'\n');
        }
        Output::Raw => {
            raw(&mut out, reply, &style.element);
            out.extend_from_slice(&style.reply);
        }
        Output::Csv => {
            csv(&mut out, reply);
            out.push(b'\n');
        }
        Output::Json | Output::QuotedJson => {
            json(&mut out, reply, output == Output::QuotedJson);
            out.push(b'\n');
        }
    }
    out
}

/// Formats a reply for a terminal, without a final newline. Further entries of a collection start in `column`.
fn standard(out: &mut Vec<u8>, reply: &Reply, column: usize, charset: Charset) {
    let mut annotated = |kind: &str, text: &[u8]| out.extend([kind.as_bytes(), text].concat());
    match reply {
        Reply::Status(text) | Reply::Verbatim(text) => out.extend_from_slice(text),
        Reply::Bulk(text) => charset.quote(out, text),
        Reply::Int(value) => annotated("(integer) ", value.to_string().as_bytes()),
        Reply::Double(text) => annotated("(double) ", text),
        Reply::BigNumber(text) => annotated("(big number) ", text),
        Reply::Error(text) => annotated("(error) ", text),
        Reply::Nil => out.extend_from_slice(b"(nil)"),
        Reply::Bool(_) => raw(out, reply, b""),
        Reply::Array(_) => numbered_list(out, reply, ("array", ')'), column, charset),
        Reply::Push(_) => numbered_list(out, reply, ("push", ')'), column, charset),
        Reply::Set(_) => numbered_list(out, reply, ("set", '~'), column, charset),
        Reply::Map(_) => numbered_list(out, reply, ("hash", '#'), column, charset),
    }
}

/// Formats the entries of a collection one below the other, each after its number and `mark`.
fn numbered_list(out: &mut Vec<u8>, collection: &Reply, (name, mark): (&str, char), column: usize, charset: Charset) {
    let entries = entries(collection);
    let Some(width) = entries.len().checked_ilog10().map(|log| log as usize + 1) else {
        return out.extend_from_slice(format!("(empty {name})").as_bytes());
    };
    let after_label = column + width + ") ".len();
    for (number, entry) in (1usize..).zip(entries) {
        if number > 1 {
            new_line(out, column);
        }
        out.extend_from_slice(format!("{number:width$}{mark} ").as_bytes());
        standard(out, &entry[0], after_label, charset);
        if let [_, value] = entry {
            out.extend_from_slice(b" => ");
            if has_several_entries(value) {
                new_line(out, after_label);
            }
            standard(out, value, after_label, charset);
        }
    }
}

/// Returns the pairs of a map, or the single elements of another collection. A scalar has no entries.
fn entries(reply: &Reply) -> Chunks<'_, Reply> {
    reply.elements().chunks(if matches!(reply, Reply::Map(_)) { 2 } else { 1 })
}

/// Returns true if `reply` is, or contains, a collection with more than one entry.
fn has_several_entries(reply: &Reply) -> bool {
    entries(reply).len() > 1 || reply.elements().iter().any(has_several_entries)
}

fn new_line(out: &mut Vec<u8>, column: usize) {
    out.push(b'\n');
    out.resize(out.len() + column, b' ');
}

fn raw(out: &mut Vec<u8>, reply: &Reply, between: &[u8]) {
    match reply {
        Reply::Nil => {}
        Reply::Error(text) => {
            out.extend_from_slice(text);
            out.push(b'\n');
        }
        Reply::Bool(value) => out.extend_from_slice(if *value { b"(true)" } else { b"(false)" }),
        Reply::Int(value) => out.extend_from_slice(value.to_string().as_bytes()),
        Reply::Map(parts) => {
            for (index, part) in parts.iter().enumerate() {
                out.extend_from_slice(match index {
                    0 => b"",
                    _ if index % 2 == 1 => b" ",
                    _ => between,
                });
                raw(out, part, between);
            }
        }
        Reply::Array(parts) | Reply::Set(parts) | Reply::Push(parts) => {
            for (index, part) in parts.iter().enumerate() {
                out.extend_from_slice(if index == 0 { b"" } else { between });
                raw(out, part, between);
            }
        }
        Reply::Status(text)
        | Reply::Bulk(text)
        | Reply::Verbatim(text)
        | Reply::Double(text)
        | Reply::BigNumber(text) => out.extend_from_slice(text),
    }
}

fn csv(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Error(text) => {
            out.extend_from_slice(b"ERROR,");
            quote::repr(out, text);
        }
        Reply::Status(text) | Reply::Bulk(text) | Reply::Verbatim(text) => quote::repr(out, text),
        Reply::Nil => out.extend_from_slice(b"NULL"),
        Reply::Int(_) | Reply::Double(_) | Reply::BigNumber(_) | Reply::Bool(_) => number(out, reply),
        Reply::Array(parts) | Reply::Set(parts) | Reply::Map(parts) | Reply::Push(parts) => {
            separated(out, parts, csv);
        }
    }
}

/// Formats a number or boolean, which look the same in CSV and JSON.
fn number(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Bool(value) => out.extend_from_slice(if *value { b"true" } else { b"false" }),
        _ => raw(out, reply, b""),
    }
}

fn separated<'a, T: 'a>(out: &mut Vec<u8>, parts: impl IntoIterator<Item = &'a T>, each: impl Fn(&mut Vec<u8>, &T)) {
    for (index, part) in parts.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        each(out, part);
    }
}

/// Formats a reply as JSON. With `is_quoted`, strings are limited to ASCII.
fn json(out: &mut Vec<u8>, reply: &Reply, is_quoted: bool) {
    let string = if is_quoted { ascii_json_string } else { quote::json };
    match reply {
        Reply::Nil => out.extend_from_slice(b"null"),
        Reply::Int(_) | Reply::Double(_) | Reply::BigNumber(_) | Reply::Bool(_) => number(out, reply),
        Reply::Bulk(text) | Reply::Status(text) | Reply::Verbatim(text) => string(out, text),
        Reply::Error(text) => {
            out.extend_from_slice(b"error:");
            string(out, text);
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            out.push(b'[');
            separated(out, items, |out, item| json(out, item, is_quoted));
            out.push(b']');
        }
        Reply::Map(items) => {
            out.push(b'{');
            separated(out, items.as_chunks::<2>().0, |out, [key, value]| {
                // JSON allows only strings as keys.
                let is_string = matches!(key, Reply::Bulk(_) | Reply::Status(_) | Reply::Verbatim(_));
                let added_quote = (!is_string).then_some(b'"');
                out.extend(added_quote);
                json(out, key, is_quoted);
                out.extend(added_quote);
                out.push(b':');
                json(out, value, is_quoted);
            });
            out.push(b'}');
        }
    }
}

/// Appends the quoted form of `text`, with each backslash doubled so that a JSON parser preserves the escapes.
fn ascii_json_string(out: &mut Vec<u8>, text: &[u8]) {
    let mut quoted = Vec::new();
    quote::repr(&mut quoted, text);
    out.extend(quoted.into_iter().flat_map(|byte| std::iter::repeat_n(byte, if byte == b'\\' { 2 } else { 1 })));
}

/// Formats a push message. In the standard format, an invalidation message is printed as one special line.
pub fn push(parts: Vec<Reply>, output: Output, style: &Style) -> Vec<u8> {
    match parts.as_slice() {
        [kind, keys] if output == Output::Standard && kind.text() == Some(b"invalidate") => {
            let names = keys.elements().iter().map(|key| [b"'", key.text().unwrap_or_default(), b"'"].concat());
            let names = names.collect::<Vec<_>>().join(b", ".as_slice());
            [b"-> invalidate: ".as_slice(), if *keys == Reply::Nil { b"all keys" } else { &names }, b"\n"].concat()
        }
        _ => render(&Reply::Push(parts), output, false, style),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standard_text(resp: &str) -> String {
        let reply = Reply::parse(resp.replace(' ', "\r\n").as_bytes()).unwrap();
        let style = Style { element: Vec::new(), reply: Vec::new(), charset: Charset::Utf8 };
        String::from_utf8(render(&reply, Output::Standard, false, &style)).unwrap()
    }

    #[test]
    fn standard_output_starts_a_map_value_with_several_entries_on_its_own_line() {
        assert_eq!(standard_text("%1 +a %1 +b ~0 "), "1# a => 1# b => (empty set)\n");
        assert_eq!(standard_text("%1 +a *1 ~2 +y +z "), "1# a => \n   1) 1~ y\n      2~ z\n");
        assert_eq!(standard_text("%1 *2 +a +b _ "), "1# 1) a\n   2) b => (nil)\n");
    }

    #[test]
    fn standard_output_aligns_the_numbers_of_entries() {
        let text = standard_text(&format!("*10 {}*2 +a +b ", "#t ".repeat(9)));
        assert!(text.starts_with(" 1) (true)\n") && text.ends_with(" 9) (true)\n10) 1) a\n    2) b\n"), "{text}");
    }
}
