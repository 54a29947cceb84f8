//! `--bigkeys`: finds the largest keys of a server with a slow SCAN.
//!
//! Invariants: the scan has one command in flight, reads no value, and pauses for at least four fifths of the time.
//! It does not change the access time of a key. Its memory does not depend on the number of keys.

use std::time::{Duration, Instant};

use redstart_base::resp::reader::Element;
use redstart_os::sys::clock::wall_us;
use serde_json::{Value, json};

use super::workers::Job;
use crate::connection::{Server, elements};
use crate::stat::info::{Info, part_number};
use crate::stat::printable::printable;
use crate::stat::sample::{Connection, string_reply};

/// With `STEP_PAUSE`, this limits the scan to about 500 keys per second.
const KEYS_PER_STEP: &[u8] = b"100";
const STEP_PAUSE: Duration = Duration::from_millis(200);
/// The time between two scans.
const REST: Duration = Duration::from_secs(300);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const KEYS_MAX: usize = 10;

struct Key {
    database: String,
    name: String,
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
        let info = Info::parse(&string_reply(&conn.call(&[b"INFO"])?)?);
        conn.allow_replica_reads(&info)?;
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
        let bytes = match elements(&conn.call(&[b"MEMORY", b"USAGE", name])?)[..] {
            [Element::Int(bytes)] => bytes,
            [Element::Error(why)] if !why.starts_with(b"MOVED") && !why.starts_with(b"ASK") => {
                return Err(String::from_utf8_lossy(why).into_owned());
            }
            // The key has been deleted or migrated since SCAN returned it.
            _ => return Ok(()),
        };
        let rank = self.largest.partition_point(|key| key.bytes >= bytes);
        if rank == KEYS_MAX {
            return Ok(());
        }
        // SCAN may return a key twice.
        let shown = printable(name);
        if !self.largest.iter().any(|key| key.name == shown && key.database == database) {
            let kind = string_reply(&conn.call(&[b"TYPE", name])?).unwrap_or_default();
            let kind = String::from_utf8_lossy(&kind).into_owned();
            self.largest.insert(rank, Key { database: database.to_owned(), name: shown, kind, bytes });
            self.largest.truncate(KEYS_MAX);
        }
        Ok(())
    }

    fn keys(&self) -> Value {
        let key =
            |key: &Key| json!({ "database": key.database, "name": key.name, "type": key.kind, "bytes": key.bytes });
        self.largest.iter().map(key).collect()
    }
}

pub struct BigKeys {
    conn: Connection,
    scan: Option<Scan>,
    report: Value,
    resume_at: Instant,
}

impl BigKeys {
    pub fn new(server: &Server) -> BigKeys {
        BigKeys { conn: Connection::new(server.clone()), scan: None, report: json!({}), resume_at: Instant::now() }
    }

    /// Continues or begins a scan. Returns the time until the next batch.
    fn advance(&mut self) -> Result<Duration, String> {
        let begun = Instant::now();
        let mut scan = self.scan.take().map_or_else(|| Scan::begin(&mut self.conn), Ok)?;
        scan.advance(&mut self.conn)?;
        if scan.databases.is_empty() {
            self.report = json!({ "keys": scan.keys(), "scanned": scan.scanned, "time": wall_us() as f64 / 1e6 });
            // The server's `timeout` might close the idle connection.
            self.conn.disconnect();
            return Ok(if scan.scanned == 0 { RETRY_PAUSE } else { REST });
        }
        // A partial result does not replace that of a complete scan.
        if self.report.get("time").is_none() || self.report["scanned"] == 0 {
            self.report = json!({ "keys": scan.keys(), "scanned": scan.scanned, "total": scan.total });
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
                self.report = json!({ "error": why });
                RETRY_PAUSE
            });
            self.resume_at = Instant::now() + rest;
        }
        (self.report.clone(), STEP_PAUSE)
    }
}
