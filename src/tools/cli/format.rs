//! Formatting of replies: standard, raw, CSV, JSON and quoted JSON.
//!
//! The output matches redis-cli 7.0.15 byte for byte, including quirks that programs may rely on. An error in JSON is
//! printed as `error:"…"`. `--quoted-json` doubles each backslash of the quoted text, so an embedded quotation mark
//! ends the string. The one exception is readable text on a UTF-8 terminal (`escape.rs`).
//!
//! Counterpart in C Redis: `cliFormatReply` and the functions it calls.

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
        Output::Standard => standard(&mut out, reply, "", style.charset),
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

/// Formats a reply in the standard format. `prefix` indents every line except the first.
fn standard(out: &mut Vec<u8>, reply: &Reply, prefix: &str, charset: Charset) {
    let mut line = |kind: &str, text: &[u8]| {
        out.extend_from_slice(kind.as_bytes());
        out.extend_from_slice(text);
        out.push(b'\n');
    };
    let (parts, separator, empty) = match reply {
        Reply::Error(text) => return line("(error) ", text),
        Reply::Status(text) | Reply::Verbatim(text) => return line("", text),
        Reply::Int(value) => return line("(integer) ", value.to_string().as_bytes()),
        Reply::Double(text) => return line("(double) ", text),
        Reply::BigNumber(text) => return line("(big number) ", text),
        Reply::Nil => return line("(nil)", b""),
        Reply::Bool(value) => return line(if *value { "(true)" } else { "(false)" }, b""),
        Reply::Bulk(text) => {
            charset.quote(out, text);
            return out.push(b'\n');
        }
        Reply::Array(parts) => (parts, ')', "(empty array)"),
        Reply::Push(parts) => (parts, ')', "(empty push)"),
        Reply::Set(parts) => (parts, '~', "(empty set)"),
        Reply::Map(parts) => (parts, '#', "(empty hash)"),
    };
    if parts.is_empty() {
        return line(empty, b"");
    }
    let entries = parts.chunks(if matches!(reply, Reply::Map(_)) { 2 } else { 1 });
    let digits = entries.len().to_string().len();
    let inner = format!("{prefix}{:1$}", "", digits + 2);
    for (index, entry) in entries.enumerate() {
        let before = if index == 0 { "" } else { prefix };
        out.extend_from_slice(format!("{before}{:digits$}{separator} ", index + 1).as_bytes());
        standard(out, &entry[0], &inner, charset);
        if let Some(value) = entry.get(1) {
            out.pop();
            out.extend_from_slice(b" => ");
            // A multi-line value starts on the line below its key.
            if is_multiline(value) {
                out.push(b'\n');
                out.extend_from_slice(inner.as_bytes());
            }
            standard(out, value, &inner, charset);
        }
    }
}

/// Returns true if `reply` has more than one entry at any nesting level.
fn is_multiline(reply: &Reply) -> bool {
    let (parts, one) = (reply.elements(), if matches!(reply, Reply::Map(_)) { 2 } else { 1 });
    parts.len() > one || parts.iter().any(is_multiline)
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
