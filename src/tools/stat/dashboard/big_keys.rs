//! `--bigkeys`: finds the largest keys of a server with a slow SCAN.
//!
//! Invariants: the scan has one command in flight, reads no value, and pauses for at least four fifths of the time.
//! It does not change the access time of a key. Its memory does not depend on the number of keys. A listed key
//! is measured again between two scans, and leaves the list once it no longer exists.

use std::time::{Duration, Instant};

use redstart_base::resp::reader::Element;
use redstart_os::sys::clock::wall_us;
use serde_json::{Value, json};

use super::workers::Job;
use crate::connection::elements;
use crate::stat::info::{Info, part_number};
use crate::stat::printable::printable;
use crate::stat::sample::{Connection, string_reply};

/// With `STEP_PAUSE`, this limits the scan to about 500 keys per second.
const KEYS_PER_STEP: &[u8] = b"100";
const STEP_PAUSE: Duration = Duration::from_millis(200);
/// The time between two scans.
const REST: Duration = Duration::from_secs(300);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The time between two measurements of the listed keys.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const KEYS_MAX: usize = 10;

#[derive(Clone)]
struct Key {
    database: String,
    name: Vec<u8>,
    kind: String,
    bytes: i64,
}

/// One scan over all databases.
struct Scan {
    /// The databases that remain. The last one is being scanned.
    databases: Vec<String>,
    cursor: Vec<u8>,
    /// The number of keys when the scan began.
    total: f64,
    scanned: usize,
    /// The largest keys so far, in descending order.
    largest: Vec<Key>,
}

impl Scan {
    fn begin(conn: &mut Connection) -> Result<Scan, String> {
        let info = prepare(conn)?;
        Ok(Scan {
            databases: info.databases().map(|(number, _)| number.to_owned()).collect(),
            cursor: b"0".to_vec(),
            total: info.databases().filter_map(|(_, parts)| part_number(parts, "keys")).sum(),
            scanned: 0,
            largest: Vec::new(),
        })
    }

    /// Measures the next batch of keys.
    fn advance(&mut self, conn: &mut Connection) -> Result<(), String> {
        let Some(database) = self.databases.last().cloned() else { return Ok(()) };
        conn.call_checked(&[b"SELECT", database.as_bytes()])?;
        let reply = conn.call_checked(&[b"SCAN", &self.cursor, b"COUNT", KEYS_PER_STEP])?;
        let [Element::Array(2), Element::Bulk(cursor), Element::Array(_), names @ ..] = &elements(&reply)[..] else {
            return Err("unexpected reply to SCAN".to_owned());
        };
        for name in names {
            if let Element::Bulk(name) = name {
                self.measure(conn, &database, name)?;
            }
        }
        self.scanned += names.len();
        self.cursor = cursor.to_vec();
        if self.cursor == b"0" {
            self.databases.pop();
        }
        Ok(())
    }

    fn measure(&mut self, conn: &mut Connection, database: &str, name: &[u8]) -> Result<(), String> {
        let Some(bytes) = memory_usage(conn, name)? else { return Ok(()) };
        let rank = self.largest.partition_point(|key| key.bytes >= bytes);
        if rank == KEYS_MAX {
            return Ok(());
        }
        // SCAN may return a key twice.
        if !self.largest.iter().any(|key| key.name == name && key.database == database) {
            let kind = string_reply(&conn.call(&[b"TYPE", name])?).unwrap_or_default();
            let kind = String::from_utf8_lossy(&kind).into_owned();
            self.largest.insert(rank, Key { database: database.to_owned(), name: name.to_vec(), kind, bytes });
            self.largest.truncate(KEYS_MAX);
        }
        Ok(())
    }
}

/// Lets the connection read keys, also on a replica. Returns the server's INFO.
fn prepare(conn: &mut Connection) -> Result<Info, String> {
    let info = Info::parse(&string_reply(&conn.call(&[b"INFO"])?)?);
    conn.allow_replica_reads(&info)?;
    Ok(info)
}

/// Returns the size of a key, or `None` if the key has been deleted or migrated.
fn memory_usage(conn: &mut Connection, name: &[u8]) -> Result<Option<i64>, String> {
    match elements(&conn.call(&[b"MEMORY", b"USAGE", name])?)[..] {
        [Element::Int(bytes)] => Ok(Some(bytes)),
        [Element::Error(why)] if !why.starts_with(b"MOVED") && !why.starts_with(b"ASK") => {
            Err(String::from_utf8_lossy(why).into_owned())
        }
        _ => Ok(None),
    }
}

/// Returns those of `keys` that still exist, with their current sizes, largest first.
fn measured_again(conn: &mut Connection, keys: &[Key]) -> Result<Vec<Key>, String> {
    let mut existing = Vec::new();
    for key in keys {
        conn.call_checked(&[b"SELECT", key.database.as_bytes()])?;
        existing.extend(memory_usage(conn, &key.name)?.map(|bytes| Key { bytes, ..key.clone() }));
    }
    existing.sort_by_key(|key| std::cmp::Reverse(key.bytes));
    Ok(existing)
}

pub struct BigKeys {
    conn: Connection,
    scan: Option<Scan>,
    /// The report without its keys.
    report: Value,
    listed: Vec<Key>,
    resume_at: Instant,
    recheck_at: Instant,
}

impl BigKeys {
    pub fn new(conn: Connection) -> BigKeys {
        let now = Instant::now();
        let recheck_at = now + RECHECK_INTERVAL;
        BigKeys { conn, scan: None, report: json!({}), listed: Vec::new(), resume_at: now, recheck_at }
    }

    /// Measures the listed keys and the candidates of the running scan again.
    fn recheck(&mut self) -> Result<(), String> {
        prepare(&mut self.conn)?;
        self.listed = measured_again(&mut self.conn, &self.listed)?;
        if let Some(scan) = &mut self.scan {
            scan.largest = measured_again(&mut self.conn, &scan.largest)?;
        }
        if self.listed.is_empty() {
            self.resume_at = self.resume_at.min(Instant::now() + RETRY_PAUSE);
        }
        Ok(())
    }

    /// Continues or begins a scan. Returns the time until the next batch.
    fn advance(&mut self) -> Result<Duration, String> {
        let begun = Instant::now();
        let mut scan = self.scan.take().map_or_else(|| Scan::begin(&mut self.conn), Ok)?;
        scan.advance(&mut self.conn)?;
        if scan.databases.is_empty() {
            self.report = json!({ "scanned": scan.scanned, "time": wall_us() as f64 / 1e6 });
            self.listed = scan.largest;
            // The server's `timeout` might close the idle connection.
            self.conn.disconnect();
            return Ok(if scan.scanned == 0 { RETRY_PAUSE } else { REST });
        }
        // A partial result does not replace that of a complete scan.
        if self.report.get("time").is_none() || self.listed.is_empty() {
            self.report = json!({ "scanned": scan.scanned, "total": scan.total });
            self.listed.clone_from(&scan.largest);
        }
        self.scan = Some(scan);
        Ok(begun.elapsed() * 4)
    }
}

impl Job for BigKeys {
    type Report = Value;

    fn step(&mut self) -> (Value, Duration) {
        if Instant::now() >= self.resume_at {
            let rest = self.advance().unwrap_or_else(|why| {
                self.conn.disconnect();
                (self.report, self.listed) = (json!({ "error": why }), Vec::new());
                RETRY_PAUSE
            });
            self.resume_at = Instant::now() + rest;
        }
        if Instant::now() >= self.recheck_at && !self.listed.is_empty() {
            // A failure, such as a slow command, is no reason to discard a complete scan.
            if self.recheck().is_err() {
                self.scan = None;
            }
            if self.scan.is_none() {
                self.conn.disconnect();
            }
            self.recheck_at = Instant::now() + RECHECK_INTERVAL;
        }
        let mut report = self.report.clone();
        if report.get("scanned").is_some() {
            let key = |Key { database, name, kind, bytes }: &Key| {
                let name = printable(name);
                json!({ "database": database, "name": name, "type": kind, "bytes": bytes })
            };
            report["keys"] = self.listed.iter().map(key).collect();
        }
        (report, STEP_PAUSE)
    }
}
