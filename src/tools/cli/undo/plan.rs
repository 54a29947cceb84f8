//! `Plan`: the keys that differ from the replay, their preview, and the space that they need.

use std::collections::BTreeMap;

use redstart_base::num;
use redstart_base::progress::human;
use redstart_base::slots::Slot;

use super::shard::Shard;
use super::worker::{Summary, Worker};
use crate::cli::CliError;
use crate::cli::cluster::output;
use crate::cli::deployment::{BATCH_KEYS, Failure, Node};
use crate::cli::options::Options;

const MOVED: &str = "the slot belongs to another shard now";
const EXAMPLES: usize = 3;
const MAX_LISTED_KEYS: usize = 100;
/// This share of `maxmemory` stays free for the writes of other clients.
const RESERVE_PERCENT: u64 = 5;
/// The AOF takes the keys once, and the server keeps twice its size free for a rewrite and a snapshot.
const DISK_FACTOR: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Return,
    Change,
    /// A client has created the missing key again, and its writes are applied to the earlier value.
    Merge,
    Go,
}

pub struct Change {
    pub db: u64,
    pub slot: Option<Slot>,
    pub key: Vec<u8>,
    effect: Effect,
    /// The estimated memory of the key now.
    old_size: u64,
    /// The estimated memory of the repaired key.
    pub size: u64,
}

#[derive(Default)]
pub struct Plan {
    /// The keys to write, ordered by database and slot.
    pub changes: Vec<Change>,
    /// The keys that cannot be repaired, by the reason.
    pub kept: BTreeMap<String, Vec<Change>>,
    /// The missing keys to which a client has given a whole new value.
    pub overwritten: Vec<Change>,
    pub lacks_definitions: bool,
}

/// Returns the number of the keys, and the first `limit` names.
fn describe<'a>(options: &Options, keys: impl Iterator<Item = &'a Change> + Clone, limit: usize) -> String {
    let name = |change: &Change| match (change.db, options.style.charset.quoted(&change.key)) {
        (0, name) => name,
        (db, name) => format!("db {db} {name}"),
    };
    let names = keys.clone().take(limit).map(name).collect::<Vec<_>>().join(", ");
    match keys.count() {
        0 => "0".to_owned(),
        count if count <= limit => format!("{count} ({names})"),
        count => format!("{count} ({names}, ...)"),
    }
}

impl Plan {
    pub fn read(options: &Options, shard: &mut Shard<'_>, worker: &mut Worker) -> Result<Plan, Failure> {
        let mut plan = Plan::default();
        let end = shard.aof_end()?;
        let master = shard.cluster_master();
        worker.call("plan", &end, &[], |row| {
            let [db, key, effect, old_size, size] = *row else { return };
            let [db, old_size, size] = [db, old_size, size].map(|number| num::parse_u64(number).unwrap_or(0));
            let change =
                Change { db, slot: shard.slot_of(key), key: key.to_vec(), effect: Effect::Change, old_size, size };
            let has_moved = master.zip(change.slot).is_some_and(|(master, slot)| !master.slots.has(slot));
            match effect {
                // A key that has moved is missing here with or without the mistake, so it may seem equal.
                _ if has_moved => plan.keep(MOVED, change),
                b"equal" => {}
                b"overwritten" => plan.overwritten.push(change),
                b"return" => plan.changes.push(Change { effect: Effect::Return, ..change }),
                b"merge" => plan.changes.push(Change { effect: Effect::Merge, ..change }),
                b"go" => plan.changes.push(Change { effect: Effect::Go, ..change }),
                b"change" => plan.changes.push(change),
                reason => plan.keep(&String::from_utf8_lossy(reason), change),
            }
        })?;
        plan.changes.sort_by_key(|change| (change.db, change.slot));
        if options.undo.is_presync_copy() {
            plan.drop_existing_keys(&mut shard.master)?;
        }
        Ok(plan)
    }

    /// Returns the plan for the next round.
    pub fn read_again(
        mut self,
        options: &Options,
        shard: &mut Shard<'_>,
        worker: &mut Worker,
    ) -> Result<Plan, Failure> {
        let mut next = Plan::read(options, shard, worker)?;
        // The worker reports an equal key only once.
        next.kept.extend(self.kept.remove_entry(MOVED));
        Ok(next)
    }

    fn keep(&mut self, reason: &str, change: Change) {
        self.kept.entry(reason.to_owned()).or_default().push(change);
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

    pub fn print(&self, options: &Options, master: &str) {
        let with = |effects: &'static [Effect]| self.changes.iter().filter(|change| effects.contains(&change.effect));
        output::step(format!("On {master}:"));
        output::line(format!("  Keys that return: {}", describe(options, with(&[Effect::Return]), EXAMPLES)));
        let changed = with(&[Effect::Change, Effect::Merge]);
        output::line(format!("  Keys that change: {}", describe(options, changed, EXAMPLES)));
        output::line(format!("  Keys that go:     {}", describe(options, with(&[Effect::Go]), EXAMPLES)));
        for (reason, keys) in &self.kept {
            output::warn(format!(
                "  Cannot be repaired, because {reason}: {}",
                describe(options, keys.iter(), EXAMPLES)
            ));
        }
        let recreated = with(&[Effect::Merge]).chain(&self.overwritten);
        if recreated.clone().next().is_some() {
            output::warn(format!(
                "  Created again while missing: {}\n    If their IDs were reused, the new writes overwrite the old contents.",
                describe(options, recreated, EXAMPLES)
            ));
        }
        if self.changes.is_empty() && self.kept.is_empty() {
            output::line("There is nothing to undo: no write matches, or its effect is gone already.");
        } else {
            output::line("The undo cannot repair what clients have computed from wrong or missing data.");
        }
    }

    /// Fails if the keys could make the master evict keys or reject writes, or make this node remove its history.
    pub fn check_space(&self, options: &Options, master: &mut Node, summary: &Summary) -> Result<(), Failure> {
        let size: u64 = self.changes.iter().map(|change| change.size).sum();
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
            check("memory below the master's maxmemory", growth, below_limit)?;
        }
        check("memory on the node's machine", growth, summary.free_memory)?;
        check("disk space for the AOF and its history", DISK_FACTOR * size, summary.free_disk)
    }

    /// Lists the keys that still differ after the repair, and fails if there are any.
    pub fn report_remaining(&self, options: &Options) -> Result<(), CliError> {
        let list = |keys: &[Change]| describe(options, keys.iter(), MAX_LISTED_KEYS);
        let mut lines: Vec<String> =
            self.kept.iter().map(|(reason, keys)| format!("Not repaired, because {reason}: {}", list(keys))).collect();
        if !lines.is_empty() {
            lines.push("redis-server --recover writes their earlier contents to a snapshot.".to_owned());
        }
        if !self.changes.is_empty() {
            lines.push(format!("Not repaired, because clients change them too often: {}", list(&self.changes)));
            lines.push("Their writers must stop. Then run the same command again.".to_owned());
        }
        if self.lacks_definitions {
            lines.push("The definitions that are listed as failed were not restored.".to_owned());
        }
        if lines.is_empty() { Ok(()) } else { Err(CliError::new(lines.join("\n"))) }
    }
}
