//! `redis-check-rdb --stats`: key statistics by database and type.
//!
//! Prints a table, CSV, or lines such as `db.0.type.string.keys.total:1`, with Valkey's field names.
//!
//! Invariants: a key's size is the number of bytes that it occupies in the file, compressed or not, including its name.
//!
//! Counterpart: `--stats` of Valkey's checker, which also decodes values to report element sizes. Those are omitted
//! here.

use std::collections::BTreeMap;
use std::io::{self, Write};

use redstart_base::millis::Millis;
use redstart_store::rdb::KeyInfo;

const TYPES: [&str; 8] = ["string", "list", "set", "zset", "hash", "module", "stream", "array"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Table,
    Csv,
    Info,
}

impl Format {
    pub fn from_name(name: &[u8]) -> Option<Format> {
        match name {
            b"table" => Some(Format::Table),
            b"csv" => Some(Format::Csv),
            b"info" => Some(Format::Info),
            _ => None,
        }
    }
}

/// The counters for the keys of one type in one database.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    keys: u64,
    expires: u64,
    expired: u64,
    name_bytes: u64,
    bytes: u64,
    elements: u64,
    max_elements: u64,
}

type Row = (&'static str, fn(&Counts) -> u64);

const ROWS: [Row; 8] = [
    ("keys.total", |of| of.keys),
    ("expire_keys.total", |of| of.expires),
    ("already_expired.total", |of| of.expired),
    ("keys.size", |of| of.name_bytes),
    ("keys.stored_size", |of| of.bytes),
    ("elements.total", |of| of.elements),
    ("elements.num.max", |of| of.max_elements),
    ("elements.num.avg", |of| of.elements.checked_div(of.keys).unwrap_or(0)),
];

#[derive(Debug, Default)]
pub struct Stats(BTreeMap<u64, [Counts; TYPES.len()]>);

impl Stats {
    /// Registers a database, which may have no keys.
    pub fn add_database(&mut self, id: u64) {
        self.0.entry(id).or_default();
    }

    pub fn add(&mut self, key: &KeyInfo<'_>, now: Millis) {
        // Any other name is that of a built-in module type.
        let column = if TYPES.contains(&key.type_name) { key.type_name } else { "module" };
        let Some(of) = TYPES.iter().position(|name| *name == column) else { return };
        let counts = &mut self.0.entry(key.db).or_default()[of];
        counts.keys += 1;
        counts.expires += u64::from(key.expire.is_some());
        counts.expired += u64::from(key.expire.is_some_and(|at| at < now));
        counts.name_bytes += key.name.len() as u64;
        counts.bytes += key.bytes;
        // For a string, `key.elements` is its length. A string counts as one element.
        let elements = if key.type_name == "string" { 1 } else { key.elements };
        counts.elements += elements;
        counts.max_elements = counts.max_elements.max(elements);
    }

    pub fn write(&mut self, format: Format, out: &mut dyn Write) -> io::Result<()> {
        if self.0.is_empty() {
            self.add_database(0);
        }
        for (id, types) in &self.0 {
            if format == Format::Info {
                for (name, counts) in TYPES.iter().zip(types) {
                    for (row, value) in ROWS {
                        writeln!(out, "db.{id}.type.{name}.{row}:{}", value(counts))?;
                    }
                }
                continue;
            }
            line(out, format, &format!("db.{id}.type.name"), TYPES.map(str::to_owned))?;
            for (row, value) in ROWS {
                line(out, format, &format!("db.{id}.{row}"), types.map(|counts| value(&counts).to_string()))?;
            }
        }
        Ok(())
    }
}

fn line(out: &mut dyn Write, format: Format, name: &str, cells: [String; TYPES.len()]) -> io::Result<()> {
    if format == Format::Csv {
        return writeln!(out, "{name},{}", cells.join(","));
    }
    let cells = cells.map(|cell| format!("{cell:<12}")).concat();
    writeln!(out, "{name:<32}{}", cells.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_counted_in_each_format() {
        let mut stats = Stats::default();
        let key = |name, type_name, elements, expire| KeyInfo {
            db: 3,
            name,
            code: 0,
            type_name,
            unknown_module: None,
            expire,
            offset: 0,
            bytes: 20,
            elements,
        };
        stats.add(&key(b"a", "string", 500, None), Millis(10));
        stats.add(&key(b"bc", "list", 5, Some(Millis(9))), Millis(10));
        stats.add(&key(b"d", "list", 2, Some(Millis(11))), Millis(10));
        let mut render = |format| {
            let mut out = Vec::new();
            stats.write(format, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let table = render(Format::Table);
        assert!(table.starts_with("db.3.type.name                  string      list        set "), "{table}");
        assert!(table.contains("\ndb.3.expire_keys.total          0           2 "), "{table}");
        let csv = render(Format::Csv);
        assert!(csv.starts_with(
            "db.3.type.name,string,list,set,zset,hash,module,stream,array\ndb.3.keys.total,1,2,0,0,0,0,0,0\n"
        ));
        assert!(csv.contains("\ndb.3.elements.num.avg,1,3,0,0,0,0,0,0\n"), "{csv}");
        let info = render(Format::Info);
        for line in ["already_expired.total:1", "keys.size:3", "elements.total:7", "elements.num.max:5"] {
            assert!(info.contains(&format!("\ndb.3.type.list.{line}\n")), "{line}: {info}");
        }
    }

    #[test]
    fn empty_file_reports_empty_database_zero() {
        let mut out = Vec::new();
        Stats::default().write(Format::Info, &mut out).unwrap();
        assert!(String::from_utf8(out).unwrap().starts_with("db.0.type.string.keys.total:0\n"));
    }
}
