//! `KeyWriter`, which compares keys with the target's in batches, sends those that are needed, and reports the outcome.
//!
//! Invariants: without `--replace`, RESTORE itself refuses an existing key, so a concurrent write is never overwritten.
//! A batch is sent only if each master has the memory for its part.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_store::rdb::{self, Entry, View};

use super::counts::Counts;
use super::files::SavedKey;
use crate::cli::cluster::output;
use crate::cli::compare::{Fingerprint, Mismatch, Reader};
use crate::cli::deployment::{Deployment, Failure, SizeLimit, bytes_of};
use crate::cli::options::Options;
use crate::cli::reply::Reply;
use crate::printable;

/// The estimated memory of the keys in one batch, unless a single key is larger.
const BATCH_BYTES: u64 = 256 << 10;
/// A batch is at most this fraction of `maxmemory`, so that the reserve also covers a much larger index.
const BATCHES_PER_MAXMEMORY: u64 = 500;
/// The estimated memory of a key without its name and value.
const KEY_OVERHEAD: u64 = 64;
/// A master needs this many times the estimate, because it also holds the request and may index the keys.
const MEMORY_FACTOR: u64 = 3;
/// This share of `maxmemory` stays free for the writes of other clients.
const RESERVE_PERCENT: u64 = 5;

/// An expire time in the past. With REPLACE, it makes RESTORE delete the key.
const EXPIRED: i64 = 1;

/// A key of the current batch.
struct Key {
    name: Vec<u8>,
    /// The expire time in Unix milliseconds, or 0.
    expire_time: i64,
    payload: Vec<u8>,
    memory: u64,
    saved: Fingerprint,
    /// How the target differs. It is `Missing` until the key has been compared.
    mismatch: Mismatch,
}

pub struct KeyWriter<'a, 'b> {
    options: &'a Options,
    target: &'a mut Deployment<'b>,
    counts: &'a mut Counts,
    size_limit: SizeLimit,
    is_valkey: bool,
    /// The target's clock at `started`. It decides which keys have expired, because this machine's clock may differ.
    start_time_ms: i64,
    started: Instant,
    db: u64,
    batch: Vec<Key>,
    batch_memory: u64,
    batch_limit: u64,
    /// In a dry run, the memory that each master would have allocated so far.
    simulated_memory: Vec<u64>,
}

impl<'a, 'b> KeyWriter<'a, 'b> {
    pub fn new(options: &'a Options, target: &'a mut Deployment<'b>, counts: &'a mut Counts) -> Result<Self, Failure> {
        let time = target.masters[0].call(&[b"TIME"])?;
        let part = |at: usize| time.elements().get(at).and_then(|part| num::parse_i64(&bytes_of(part))).unwrap_or(0);
        let infos = target.infos("memory")?;
        let limits = infos.iter().map(|info| info.number("maxmemory")).filter(|limit| *limit > 0);
        Ok(KeyWriter {
            batch_limit: limits.map(|limit| limit / BATCHES_PER_MAXMEMORY + 1).fold(BATCH_BYTES, u64::min),
            start_time_ms: part(0) * 1000 + part(1) / 1000,
            started: Instant::now(),
            size_limit: SizeLimit::read(target)?,
            is_valkey: !target.masters[0].info("server")?.text("valkey_version").is_empty(),
            simulated_memory: vec![0; target.masters.len()],
            options,
            target,
            counts,
            db: 0,
            batch: Vec::new(),
            batch_memory: 0,
        })
    }

    pub fn add(&mut self, db: u64, key: SavedKey<'_>) -> Result<(), Failure> {
        if db != self.db {
            self.send_batch()?;
            self.db = db;
        }
        match key {
            SavedKey::Selected(entry) => self.add_entry(&entry),
            SavedKey::Excluded => self.counts.excluded += 1,
            SavedKey::OfOtherShard => self.counts.of_other_shards += 1,
            SavedKey::Unreadable { key, module } => {
                self.report_failure(key, &format!("The module type '{}' is unknown.", module.escape_ascii()));
            }
        }
        if self.batch_memory >= self.batch_limit { self.send_batch() } else { self.target.keep_alive() }
    }

    fn add_entry(&mut self, entry: &Entry<'_>) {
        let now = Millis(self.start_time_ms + self.started.elapsed().as_millis() as i64);
        let mut value = entry.value.as_ref();
        let mut expire_time = entry.expire.map_or(0, |time| time.0);
        let saved = Fingerprint::of_saved(value, entry.expire, now);
        if saved.is_absent() {
            if !self.options.source.replace {
                self.counts.expired += 1;
                return;
            }
            value = View::Str(b"");
            expire_time = EXPIRED;
        }
        let for_valkey = if self.is_valkey { rdb::dump_for_valkey(value, true) } else { None };
        let payload = for_valkey.unwrap_or_else(|| rdb::dump_payload(value, true));
        let value_memory = match value {
            View::Int(_) => 0,
            View::Str(bytes) => bytes.len(),
            View::Object(object) => object.memory(),
        };
        let memory = KEY_OVERHEAD + (entry.key.len() + value_memory.max(payload.len())) as u64;
        self.batch_memory += memory;
        self.batch.push(Key {
            name: entry.key.to_vec(),
            expire_time,
            payload,
            memory,
            saved,
            mismatch: Mismatch::Missing,
        });
    }

    pub fn send_batch(&mut self) -> Result<(), Failure> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.target.select(self.db)?;
        let keys = self.take_keys_to_write()?;
        if !self.options.source.allow_eviction {
            self.check_memory(&keys)?;
        }
        if self.options.source.dry_run {
            keys.iter().for_each(|key| self.report_success(key));
            return Ok(());
        }
        for key in &keys {
            let time = key.expire_time.to_string();
            let mut args: Vec<&[u8]> = vec![b"RESTORE", &key.name, time.as_bytes(), &key.payload, b"ABSTTL"];
            args.extend(self.options.source.replace.then_some(b"REPLACE".as_slice()));
            self.target.queue(&key.name, &args);
        }
        let mut outcome = Ok(());
        for (key, reply) in keys.iter().zip(self.target.exchange()?) {
            outcome = outcome.and(self.report_reply(key, reply));
        }
        thread::sleep(Duration::from_micros(self.options.interval_us));
        outcome
    }

    /// Empties the batch, and reports the keys that need not or cannot be sent.
    fn take_keys_to_write(&mut self) -> Result<Vec<Key>, Failure> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_memory = 0;
        let mut keys = Vec::new();
        for key in self.drop_equal_keys(batch)? {
            if key.mismatch != Mismatch::Missing && !self.options.source.replace {
                self.report_kept(&key);
            } else if let Err(failure) = self.size_limit.check(&key.name, &key.payload) {
                self.report_failure(&key.name, failure.text());
            } else {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    /// Returns the keys that the target lacks or has with another value. A key that cannot be read counts as different.
    fn drop_equal_keys(&mut self, batch: Vec<Key>) -> Result<Vec<Key>, Failure> {
        batch.iter().for_each(|key| self.target.queue(&key.name, &[b"EXISTS", &key.name]));
        let mut existing = Vec::new();
        let mut unequal = Vec::new();
        for (key, reply) in batch.into_iter().zip(self.target.exchange()?) {
            if self.accept(&key, b"EXISTS", reply)?.int() == Some(1) {
                existing.push(key);
            } else if key.saved.is_absent() {
                self.counts.expired += 1;
            } else {
                unequal.push(key);
            }
        }
        let names: Vec<&[u8]> = existing.iter().map(|key| key.name.as_slice()).collect();
        let fingerprints = Reader::for_snapshots().read_alone(self.target, self.db, &names)?;
        for (key, current) in existing.into_iter().zip(fingerprints) {
            match key.saved.mismatch(&current, self.options.source.ttl_tolerance_ms) {
                Some(mismatch) => unequal.push(Key { mismatch, ..key }),
                None => self.counts.equal += 1,
            }
        }
        Ok(unequal)
    }

    /// Fails if `keys` could make a master evict keys or reject writes.
    fn check_memory(&mut self, keys: &[Key]) -> Result<(), Failure> {
        let mut needed = vec![0; self.target.masters.len()];
        keys.iter().for_each(|key| needed[self.target.master_of(&key.name)] += key.memory);
        for (at, info) in self.target.infos("memory")?.iter().enumerate().filter(|(at, _)| needed[*at] > 0) {
            let reserve = info.number("maxmemory") / 100 * RESERVE_PERCENT;
            if info.free_memory() < reserve + self.simulated_memory[at] + MEMORY_FACTOR * needed[at] {
                return Err(Failure::Fatal(format!(
                    "Further keys would bring {} too close to its maxmemory. Raise that limit, restore fewer keys with \
                     --pattern, or use --allow-eviction.",
                    self.target.masters[at].name
                )));
            }
        }
        for key in keys.iter().filter(|key| self.options.source.dry_run && key.mismatch == Mismatch::Missing) {
            self.simulated_memory[self.target.master_of(&key.name)] += key.memory;
        }
        Ok(())
    }

    fn accept(&self, key: &Key, command: &[u8], reply: Reply) -> Result<Reply, Failure> {
        self.target.masters[self.target.master_of(&key.name)].accept(command, reply)
    }

    /// Fails for an error that further keys would get too.
    fn report_reply(&mut self, key: &Key, reply: Reply) -> Result<(), Failure> {
        match reply.error() {
            Some(text) if text.starts_with(b"BUSYKEY ") => self.report_kept(key),
            Some(text) if text.starts_with(b"ERR Bad data format") || text.starts_with(b"ERR DUMP payload") => {
                self.report_failure(&key.name, &printable(text));
            }
            _ => {
                self.accept(key, b"RESTORE", reply)?;
                self.report_success(key);
            }
        }
        Ok(())
    }

    fn report_success(&mut self, key: &Key) {
        if key.mismatch == Mismatch::Missing {
            self.counts.restored += 1;
        } else if key.saved.is_absent() {
            self.counts.removed += 1;
            self.list("removed", key);
        } else {
            self.counts.replaced += 1;
            self.list("replaced", key);
        }
    }

    fn report_kept(&mut self, key: &Key) {
        self.counts.kept += 1;
        self.list("kept", key);
    }

    fn list(&self, outcome: &str, key: &Key) {
        output::line(format!("{outcome}: db {} {}", self.db, self.options.style.charset.quoted(&key.name)));
        if let Mismatch::NotComparable(reason) = &key.mismatch {
            output::warn(format!("  It could not be compared: {reason}"));
        }
    }

    fn report_failure(&mut self, name: &[u8], reason: &str) {
        self.counts.failed += 1;
        output::warn(format!("failed: db {} {}: {reason}", self.db, self.options.style.charset.quoted(name)));
    }
}
