//! The `keys` and `ondisk-size` modes: estimate key sizes and usage from a random sample.
//!
//! Prints the size distribution and the most used keys of each server. `keys` then adds the breakdown of `memory`.
//!
//! Invariants: each command of the sample touches one key, so clients are not blocked. A large value is never
//! serialized just to learn its size. A key counts every time it is drawn, so the distribution estimates that of all
//! keys.

use std::collections::BTreeMap;
use std::io::{self, Write};

use redstart_base::escape::Charset;
use redstart_base::resp::reader::Element;

use super::info::part_number;
use super::metrics::{Unit, format_short};
use super::options::{Mode, Options};
use super::sample::{Connection, SampleOptions};
use super::{ExitError, Screen, bars, memory, screen, servers};
use crate::connection::{Server, elements};
use crate::printable;

/// Values that use more memory than this are not serialized.
const SERIALIZED_MAX: u64 = 1 << 20;
/// The size of the version and checksum at the end of a DUMP payload. An RDB file does not store them per key.
const DUMP_FOOTER_LEN: u64 = 10;
const MAX_LISTED: usize = 10;

struct Key {
    name: Vec<u8>,
    kind: String,
    /// The size in bytes: serialized if `is_serialized`, otherwise in memory.
    size: u64,
    /// The access frequency, as reported by OBJECT FREQ.
    frequency: Option<i64>,
    /// The seconds since the last access.
    idle: Option<i64>,
    is_serialized: bool,
}

pub fn run(options: &Options, out: &mut dyn Write) -> Result<i32, ExitError> {
    let screen = screen(options);
    let (servers, mut sampled, mut code) = (servers(options), Vec::new(), 0);
    for server in &servers {
        let name = printable(server.endpoint().to_string().as_bytes());
        match sample(server, options) {
            Ok((total, keys)) => {
                print_report(&name, total, &keys, options, screen, out)?;
                sampled.push(server);
            }
            Err(why) => {
                writeln!(out, "{name}: {}", printable(why.as_bytes()))?;
                code = 2;
            }
        }
    }
    let silent = servers.len() - sampled.len();
    if options.mode == Mode::Keys && !memory::text::run(&sampled, silent, options.exact, screen.columns, out)? {
        code = 2;
    }
    Ok(code)
}

/// Returns the total number of keys and the sampled keys. Each database is sampled in proportion to its size.
fn sample(server: &Server, options: &Options) -> Result<(u64, Vec<Key>), String> {
    let mut conn = Connection::new(server.clone());
    let now = conn.sample(SampleOptions::default())?;
    let databases: Vec<(String, u64)> = now
        .info
        .databases()
        .filter_map(|(number, parts)| Some((number.to_owned(), part_number(parts, "keys")? as u64)))
        .collect();
    let total: u64 = databases.iter().map(|(_, keys)| keys).sum();
    conn.allow_replica_reads(&now.info)?;
    // Keep the sampling from counting as key access. Servers before 7.2 do not support this.
    conn.call(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
    let is_lfu = now.info.text("maxmemory_policy").is_some_and(|policy| policy.contains("lfu"));
    let (mut found, on_disk) = (Vec::new(), options.mode == Mode::SizesOnDisk);
    for (number, keys) in databases {
        conn.call_checked(&[b"SELECT", number.as_bytes()])?;
        for _ in 0..(u128::from(options.samples) * u128::from(keys)).div_ceil(u128::from(total.max(1))) {
            found.extend(sample_key(&mut conn, on_disk, is_lfu)?);
        }
    }
    Ok((total, found))
}

/// Samples one random key. Returns `None` if the key was deleted in the meantime or the database is empty.
fn sample_key(conn: &mut Connection, on_disk: bool, is_lfu: bool) -> Result<Option<Key>, String> {
    let reply = conn.call_checked(&[b"RANDOMKEY"])?;
    let Some(Element::Bulk(name)) = elements(&reply).first().copied() else { return Ok(None) };
    let mut number = |command: &[&[u8]]| -> Result<Option<i64>, String> {
        let reply = conn.call(&[command, &[name]].concat())?;
        Ok(match elements(&reply).first() {
            Some(Element::Int(number)) => Some(*number),
            _ => None,
        })
    };
    // MEMORY USAGE exists since Redis 4.0.
    let memory = number(&[b"MEMORY", b"USAGE"])?.map(|bytes| bytes as u64);
    let (frequency, idle) = match is_lfu {
        true => (number(&[b"OBJECT", b"FREQ"])?, None),
        false => (None, number(&[b"OBJECT", b"IDLETIME"])?),
    };
    let kind = elements(&conn.call_checked(&[b"TYPE", name])?).first().map(|element| match element {
        Element::Status(kind) => String::from_utf8_lossy(kind).into_owned(),
        _ => "?".to_owned(),
    });
    let is_serialized = (on_disk || memory.is_none()) && memory.is_none_or(|bytes| bytes <= SERIALIZED_MAX);
    let size = if is_serialized {
        let reply = conn.call_checked(&[b"DUMP", name])?;
        match elements(&reply).first() {
            Some(Element::Bulk(payload)) => Some((payload.len() as u64).saturating_sub(DUMP_FOOTER_LEN)),
            _ => None,
        }
    } else {
        memory
    };
    let (Some(size), Some(kind)) = (size, kind.filter(|kind| kind != "none")) else { return Ok(None) };
    Ok(Some(Key { name: name.to_vec(), kind, size, frequency, idle, is_serialized }))
}

fn print_report(
    server: &str,
    total: u64,
    keys: &[Key],
    options: &Options,
    screen: Screen,
    out: &mut dyn Write,
) -> io::Result<()> {
    let bytes = |bytes: u64| format_short(Unit::Bytes, bytes as f64);
    let count = |count: u64| format_short(Unit::Count, count as f64);
    if keys.is_empty() {
        return writeln!(out, "{server}: no keys\n");
    }
    writeln!(out, "{server}: {} keys, sampled {} times at random", count(total), keys.len())?;
    // For sizes in memory, the breakdown has better totals and finds larger keys than this small sample.
    let on_disk = options.mode == Mode::SizesOnDisk;
    let is_serialized = on_disk || keys.iter().all(|key| key.is_serialized);
    let sum: u64 = keys.iter().map(|key| key.size).sum();
    if is_serialized {
        let all = format_short(Unit::Bytes, sum as f64 / keys.len() as f64 * total as f64);
        writeln!(out, "values on disk: {} on average, about {all} in total", bytes(sum / keys.len() as u64))?;
    } else {
        writeln!(out, "sizes in memory:")?;
    }
    let counted = bars::power_of_two_buckets(keys.iter().map(|key| key.size))
        .into_iter()
        .map(|(upto, count)| (bytes(upto), count));
    for line in bars::lines(&counted.collect::<Vec<_>>(), screen.unicode, options.logscale) {
        writeln!(out, "{line}")?;
    }
    let large = keys.iter().filter(|key| !key.is_serialized).count();
    if on_disk && large > 0 {
        writeln!(out, "{large} values were too large to serialize; their size in memory is used")?;
    }
    let mut unique: Vec<&Key> = keys.iter().collect();
    unique.sort_by(|a, b| a.name.cmp(&b.name));
    unique.dedup_by(|a, b| a.name == b.name && a.kind == b.kind);
    unique.sort_by_key(|key| std::cmp::Reverse(key.size));
    if is_serialized {
        print_types(keys, sum, out)?;
        list("largest", &unique, screen, out, |key| bytes(key.size))?;
    }
    if on_disk {
        return writeln!(out);
    }
    if keys.iter().any(|key| key.frequency.is_some()) {
        unique.sort_by_key(|key| std::cmp::Reverse(key.frequency));
        list("most used, 0 to 255", &unique, screen, out, |key| key.frequency.unwrap_or(0).to_string())?;
    } else {
        unique.sort_by_key(|key| key.idle);
        list("most recently used", &unique, screen, out, |key| {
            key.idle.map_or("-".to_owned(), |idle| format!("{idle}s"))
        })?;
        writeln!(out, "The server tracks access frequency only with an LFU maxmemory-policy.")?;
    }
    writeln!(out)
}

/// Prints each type's share of the keys, and of their `sum` of bytes.
fn print_types(keys: &[Key], sum: u64, out: &mut dyn Write) -> io::Result<()> {
    let mut kinds: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for key in keys {
        let (count, size) = kinds.entry(&key.kind).or_default();
        (*count, *size) = (*count + 1, *size + key.size);
    }
    let share = |part: u64, whole: u64| (part as f64 / whole.max(1) as f64 * 100.0).round();
    for (kind, (number, size)) in kinds {
        let (of_keys, of_bytes) = (share(number, keys.len() as u64), share(size, sum));
        writeln!(out, "{:<8} {of_keys:>3} % of the keys, {of_bytes:>3} % of the bytes", printable(kind.as_bytes()))?;
    }
    Ok(())
}

/// Prints the first `MAX_LISTED` keys, with their names quoted as for redis-cli.
fn list(
    title: &str,
    keys: &[&Key],
    screen: Screen,
    out: &mut dyn Write,
    value: impl Fn(&Key) -> String,
) -> io::Result<()> {
    writeln!(out, "{title}:")?;
    for key in keys.iter().take(MAX_LISTED) {
        let name = quoted_name(&key.name, screen.columns);
        writeln!(out, "  {:>5} {:<8} {name}", value(key), printable(key.kind.as_bytes()))?;
    }
    Ok(())
}

/// Quotes a key's name, and shortens it for a list on a screen of `columns`.
pub fn quoted_name(name: &[u8], columns: usize) -> String {
    let (name, room) = (Charset::Utf8.quoted(name), columns.saturating_sub(18));
    if name.chars().count() > room { name.chars().take(room - 3).chain("...".chars()).collect() } else { name }
}
