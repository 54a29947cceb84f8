//! `Plan`: the keys of one shard that differ from the replay, and the space that they need.

use redstart_base::num::parse_u64;
use redstart_base::progress::human;
use redstart_base::slots::Slot;

use super::report::Report;
use super::shard::Shard;
use super::worker::{Summary, Worker, text_in};
use crate::cli::cluster::output;
use crate::cli::deployment::{BATCH_KEYS, Failure, Node};
use crate::cli::options::Options;

/// This share of `maxmemory` stays free for the writes of other clients.
const RESERVE_PERCENT: u64 = 5;
/// The AOF takes the keys once, and the server keeps twice its size free for a rewrite and a snapshot.
const DISK_FACTOR: u64 = 3;
/// The bytes of a RESTORE in the AOF beyond the memory of its key.
const COMMAND_OVERHEAD: u64 = 80;

pub struct Change {
    /// 1 for a key that may be a queue, which returns after the keys that describe its jobs. Otherwise 0.
    pub pass: usize,
    pub db: u64,
    pub slot: Option<Slot>,
    pub key: Vec<u8>,
    /// The estimated memory of the key now, or 0 if it is missing.
    old_size: u64,
    /// The estimated memory of the repaired key, or 0 if it goes.
    pub size: u64,
}

#[derive(Default)]
pub struct Plan {
    /// The keys to write in transactions, ordered by pass, database and slot.
    pub changes: Vec<Change>,
    /// For each pass, the databases with deleted keys that no client has named since. Only the worker has their names.
    pub untouched_dbs: [Vec<u64>; 2],
    /// The estimated memory of those keys.
    pub untouched_size: u64,
    pub report: Report,
}

impl Plan {
    pub fn read(options: &Options, shard: &mut Shard<'_>, worker: &mut Worker) -> Result<Plan, Failure> {
        let mut plan = Plan::default();
        let end = shard.aof_end()?;
        let slots = shard.cluster_master().map_or(&[][..], |master| master.slots.as_bytes());
        worker.call("plan", &end, &[slots], |row| plan.add(shard, row))?;
        plan.changes.sort_by_key(|change| (change.pass, change.db, change.slot));
        if options.undo.is_presync_copy() {
            plan.drop_existing_keys(&mut shard.master)?;
        }
        for change in &plan.changes {
            let keys = match change {
                Change { old_size: 0, .. } => &mut plan.report.returning,
                Change { size: 0, .. } => &mut plan.report.going,
                _ => &mut plan.report.changing,
            };
            keys.add(change.db, &change.key);
        }
        Ok(plan)
    }

    fn add(&mut self, shard: &Shard<'_>, row: &[&[u8]]) -> Option<()> {
        let [kind, db, ref details @ ..] = *row else { return None };
        let (db, report) = (parse_u64(db)?, &mut self.report);
        match (kind, details) {
            (b"untouched", [pass, count, size, examples @ ..]) => {
                self.untouched_dbs.get_mut(parse_u64(pass)? as usize)?.push(db);
                self.untouched_size += parse_u64(size)?;
                report.returning.add_many(db, parse_u64(count)?, examples);
            }
            (b"differs", [key, pass, old_size, size]) => {
                let pass = parse_u64(pass)? as usize;
                let (old_size, size) = (parse_u64(old_size)?, parse_u64(size)?);
                self.changes.push(Change { pass, db, slot: shard.slot_of(key), key: key.to_vec(), old_size, size });
            }
            (b"recreated", [key]) => report.recreated.add(db, key),
            (b"deleted", [key]) => report.deleted.add(db, key),
            (b"kept", [key, reason]) => report.kept.entry(text_in(reason)).or_default().add(db, key),
            (b"inexact", [key, reason]) => report.inexact.entry(text_in(reason)).or_default().add(db, key),
            _ => return None,
        }
        Some(())
    }

    /// Returns the number of keys to write.
    pub fn len(&self) -> u64 {
        self.report.differing().count
    }

    fn drop_existing_keys(&mut self, master: &mut Node) -> Result<(), Failure> {
        let mut are_missing = Vec::new();
        for batch in self.changes.chunk_by(|a, b| a.db == b.db).flat_map(|keys| keys.chunks(BATCH_KEYS)) {
            master.call(&[b"SELECT", batch[0].db.to_string().as_bytes()])?;
            batch.iter().for_each(|change| master.queue(&[b"EXISTS", &change.key]));
            master.flush()?;
            for _ in batch {
                let reply = master.read()?;
                are_missing.push(master.accept(b"EXISTS", reply)?.int() == Some(0));
            }
        }
        let existing = are_missing.iter().filter(|is_missing| !**is_missing).count();
        output::line(format!("The master has {existing} keys of the copy. They keep their present values."));
        let mut are_missing = are_missing.into_iter();
        self.changes.retain(|_| are_missing.next() == Some(true));
        Ok(())
    }

    /// Fails if the keys could make the master evict keys or reject writes, or make this node remove its history.
    pub fn check_space(&self, options: &Options, master: &mut Node, summary: &Summary) -> Result<(), Failure> {
        let size = self.untouched_size + self.changes.iter().map(|change| change.size).sum::<u64>();
        let growth = size.saturating_sub(self.changes.iter().map(|change| change.old_size).sum());
        let info = master.info("memory")?;
        let below_limit = info.free_memory().saturating_sub(info.number("maxmemory") / 100 * RESERVE_PERCENT);
        let check = |what: &str, needed: u64, free: u64| match needed <= free {
            true => Ok(()),
            false => Err(Failure::Fatal(format!(
                "Not enough {what}: the keys need about {}, and {} is available. Add space, or use --pattern.",
                human(needed),
                human(free)
            ))),
        };
        if !options.source.allow_eviction {
            check("memory below 95 % of maxmemory, which --allow-eviction ignores", growth, below_limit)?;
        }
        check("memory on the node's machine", growth, summary.free_memory)?;
        check(
            "disk space for the AOF and its history",
            DISK_FACTOR * (size + COMMAND_OVERHEAD * self.len()),
            summary.free_disk,
        )
    }
}
