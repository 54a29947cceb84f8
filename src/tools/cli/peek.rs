//! The `peek KEY` command, which shows a key's type, size, TTL and the start of its value.
//!
//! Invariants: only a part of a large value is fetched.
//!
//! Counterpart in C Redis: none.

use super::client::{Client, ConnectionError};
use super::format::{self, Delimiters, Output};
use super::keys::KeyType;
use super::pretty;
use super::reply::Reply;
use crate::base::quote::repr;

/// The number of bytes shown of a string that is not JSON. `MAX_ELEMENTS` is the limit for collections.
const MAX_BYTES: usize = 1000;
const MAX_ELEMENTS: usize = 10;
/// The memory usage up to which a value of the JSON type is fetched.
const MAX_DOCUMENT_BYTES: i64 = 10_000;

/// Returns the command that fetches the start of a value of this type, and the arguments that follow the key.
fn preview_command(kind: &str) -> (&'static [u8], &'static [&'static [u8]]) {
    match kind {
        "string" => (b"GETRANGE", &[b"0", b"9999"]),
        "list" => (b"LRANGE", &[b"0", b"9"]),
        "set" => (b"SSCAN", &[b"0", b"COUNT", b"10"]),
        "hash" => (b"HSCAN", &[b"0", b"COUNT", b"10"]),
        "zset" => (b"ZRANGE", &[b"0", b"9", b"WITHSCORES"]),
        "array" => (b"ARSCAN", &[b"0", b"18446744073709551614", b"LIMIT", b"10"]),
        _ => (b"XRANGE", &[b"-", b"+", b"COUNT", b"10"]),
    }
}

/// Returns the output of `peek`. Error replies are formatted as usual. If `follow_redirects` is true, follows one
/// cluster redirection.
pub fn describe_key(
    client: &mut Client,
    key: &[u8],
    follow_redirects: bool,
    delimiters: &Delimiters,
) -> Result<Vec<u8>, ConnectionError> {
    let show = |reply: &Reply| format::render(reply, Output::Standard, false, delimiters);
    let kind = client.call(&[b"TYPE", key])?;
    if follow_redirects && kind.error().is_some_and(|error| client.apply_redirect(error).is_some()) {
        client.open().map_err(ConnectionError)?;
        return describe_key(client, key, false, delimiters);
    }
    let Some(known) = kind.text().and_then(|name| KeyType::countable(&String::from_utf8_lossy(name))) else {
        return match &kind {
            Reply::Status(name) if name == b"none" => Ok(show(&Reply::Nil)),
            Reply::Status(name) => describe_module_key(client, key, name),
            _ => Ok(show(&kind)),
        };
    };
    let size = client.call(&[known.size_command, &[key]].concat())?;
    let pttl = client.call(&[b"PTTL", key])?;
    let (command, extra_args) = preview_command(&known.name);
    let reply = client.call(&[&[command, key], extra_args].concat())?;
    let (Some(size), None) = (size.int(), reply.error()) else {
        // The key's type has changed meanwhile, or the user lacks permission to read it.
        return Ok(show(&reply));
    };
    let head = format!("{}, {size} {}{}\n", known.name, known.unit, ttl_text(&pttl)).into_bytes();
    if let Some(lines) = reply.text().and_then(pretty::json) {
        return Ok([head, lines.into_bytes(), b"\n".to_vec()].concat());
    }
    let value = preview(&known.name, &reply);
    let shown = value.elements().len() / if matches!(value, Reply::Map(_)) { 2 } else { 1 };
    let more = reply.text().is_none() && usize::try_from(size).is_ok_and(|size| size > shown);
    Ok([head, show(&value), if more { b"...\n".to_vec() } else { Vec::new() }].concat())
}

/// Returns the output of `peek` for a key of a module type: its memory usage and TTL, and a JSON document if it is small.
fn describe_module_key(client: &mut Client, key: &[u8], kind: &[u8]) -> Result<Vec<u8>, ConnectionError> {
    let bytes = client.call(&[b"MEMORY", b"USAGE", key])?.int();
    let size = bytes.map_or(String::new(), |bytes| format!(", {bytes} bytes"));
    let mut text = format!("{}{size}{}\n", kind.escape_ascii(), ttl_text(&client.call(&[b"PTTL", key])?));
    if kind == b"ReJSON-RL" && bytes.is_some_and(|bytes| bytes <= MAX_DOCUMENT_BYTES) {
        let document = client.call(&[b"JSON.GET", key])?;
        text.extend(document.text().and_then(pretty::json).map(|lines| lines + "\n"));
    }
    Ok(text.into_bytes())
}

/// Formats a reply to PTTL. Returns an empty string for a key without a TTL.
fn ttl_text(pttl: &Reply) -> String {
    let left = pttl.int().filter(|left| *left >= 0);
    left.map_or(String::new(), |left| format!(", expires in {:.1} s", left as f64 / 1000.0))
}

/// Returns the first elements of a value. Hashes and sorted sets become a map.
fn preview(kind: &str, reply: &Reply) -> Reply {
    let parts = match (kind, reply.elements()) {
        ("set" | "hash", [_cursor, parts]) => parts.elements(),
        (_, parts) => parts,
    };
    match kind {
        "string" => truncated(reply),
        "hash" | "zset" => {
            // In RESP3, each member and its score form a nested array.
            let flat = parts
                .iter()
                .flat_map(|part| if part.elements().is_empty() { std::slice::from_ref(part) } else { part.elements() });
            Reply::Map(flat.take(2 * MAX_ELEMENTS).map(truncated).collect())
        }
        _ => Reply::Array(parts.iter().take(MAX_ELEMENTS).map(truncated).collect()),
    }
}

fn truncated(reply: &Reply) -> Reply {
    match reply {
        Reply::Bulk(text) if text.len() > MAX_BYTES => {
            let mut cut = Vec::new();
            repr(&mut cut, &text[..MAX_BYTES]);
            Reply::Status([cut.as_slice(), b"..."].concat())
        }
        Reply::Array(parts) => Reply::Array(parts.iter().map(truncated).collect()),
        other => other.clone(),
    }
}
