//! Applies each write to the actual data, and to the repaired data unless it belongs to the mistake.
//!
//! Invariants: before a command runs in the repaired data, all its keys have diverged, so it finds their values there.

use std::collections::BTreeSet;

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_store::call::Args;
use redstart_store::keyspace::Keyspace;
use redstart_store::spec::{KeyFlags, Spec, extract_keys};

use super::super::units::ExecutionUnit;
use super::attempt::Attempt;
use super::check_memory;
use super::datasets::{Dataset, Datasets, Findings, Key};
use super::mistake::{Kind, Mistake, SEVERAL_FLUSHES};
use crate::cluster::slot_records;
use crate::persistence::rdb::Snapshot;

/// The commands whose reply is the element that they have taken from a queue.
const POPS: [&str; 8] = ["lpop", "rpop", "lmove", "rpoplpush", "lmpop", "zpopmin", "zpopmax", "zmpop"];
/// The commands that report with 0 or nil that they have not written their key.
const CONDITIONAL: [&str; 6] = ["set", "setnx", "msetnx", "renamenx", "copy", "move"];
/// Parts of the errors of a command that creates what only the mistake had removed. The result is right nevertheless.
const ALREADY_EXISTS: [&str; 2] = ["already exists", "item exists"];

const CONSUMED: &str = "a queue was consumed since, so a repair would lose or repeat elements";
const MISFIT: &str = "a later write cannot be replayed on the earlier value";
const OTHER_VALUE: &str = "the master had another value at the full sync";

/// A command of the AOF.
struct Write<'a> {
    name: &'static str,
    db: u64,
    args: Args<'a>,
    /// The keys that it reads or changes.
    keys: Vec<Key>,
    changed_keys: Vec<Key>,
}

impl<'a> Write<'a> {
    fn new(spec: &Spec, db: u64, args: Args<'a>) -> Write<'a> {
        let number_at = |at| args.opt(at).and_then(num::parse_u64).unwrap_or(db);
        let key_at = |at, db| Key { db, name: args.get(at).into() };
        let (mut keys, mut changed_keys) = (Vec::new(), Vec::new());
        match spec.name {
            "move" => changed_keys = vec![key_at(1, db), key_at(1, number_at(2))],
            "copy" => {
                let target_db = (3..args.len()).rfind(|at| args.is(*at, "DB")).map_or(db, |at| number_at(at + 1));
                keys.push(key_at(1, db));
                changed_keys.push(key_at(2, target_db));
            }
            _ => {
                for (at, flags) in extract_keys(spec, args) {
                    let list = if flags.has(KeyFlags::RO) { &mut keys } else { &mut changed_keys };
                    list.push(key_at(at, db));
                }
            }
        }
        keys.extend_from_slice(&changed_keys);
        Write { name: spec.name, db, args, keys, changed_keys }
    }

    /// Returns true if this write deletes a key or a hash field that is expired in `data` at `time`.
    fn is_expiry(&self, data: &Dataset, time: Millis) -> bool {
        let expire_time = match (self.name, self.args.len()) {
            ("del" | "unlink", 2) => data.expire_time(&self.keys[0]),
            ("hdel", 3) => data.field_expire_time(&self.keys[0], self.args.get(2)),
            _ => None,
        };
        expire_time.is_some_and(|at| at < time)
    }

    /// Returns the index of `MAXLEN =` or `MINID =` in an XADD. The options end at the entry's ID.
    fn exact_trim_index(&self) -> Option<usize> {
        let mut options =
            (2..self.args.len()).take_while(|at| self.name == "xadd" && !self.args.get(*at).contains(&b'-'));
        options.find(|&at| (self.args.is(at, "MAXLEN") || self.args.is(at, "MINID")) && self.args.is(at + 1, "="))
    }

    /// Returns true for an LTRIM that removes a number of elements, and not those beyond a maximum length.
    fn is_batch_pop(&self) -> bool {
        let index_at = |at| num::parse_i64(self.args.get(at)).unwrap_or(0);
        self.name == "ltrim" && (index_at(2) > 0 || index_at(3) < -1)
    }

    fn has_option(&self, first: usize, option: &str) -> bool {
        (first..self.args.len()).any(|at| self.args.is(at, option))
    }
}

pub(super) struct Replay {
    pub data: Datasets,
    pub mistake: Mistake,
    pub memory_limit: u64,
    /// The start of the second of the current write.
    pub time: Millis,
    /// Sentences for the preview.
    pub notes: BTreeSet<String>,
    /// Snapshots without keys, which have the search indexes and libraries from before a flush or a full sync.
    pub definitions: Vec<Vec<u8>>,
}

impl Replay {
    pub fn apply(&mut self, unit: &ExecutionUnit<'_>) -> Result<(), String> {
        check_memory(self.memory_limit)?;
        self.time = unit.time.map_or(self.time, |time| Millis(time.saturating_mul(1000)));
        let mut writes = Vec::new();
        for (db, argv) in unit.commands {
            let (args, registry) = (Args::of(argv), &self.data.actual.0.registry);
            let entry = registry.lookup(args).ok().map(|id| registry.entry(id));
            let spec = entry.filter(|entry| entry.belongs_in_aof()).map(|entry| entry.spec);
            // Only a master before Redis 7.0 propagates scripts. Their keys are unknown.
            match spec.filter(|spec| spec.arity_fits(args.len()) && !spec.name.starts_with("eval")) {
                Some(spec) if matches!(spec.name, "multi" | "exec") => {}
                Some(spec) => writes.push(Write::new(spec, *db, args)),
                None => return Err(format!("The undo cannot replay the command '{}'.", args.get(0).escape_ascii())),
            }
        }
        if let Some(attempt) = Attempt::of(unit) {
            return self.apply_attempt(&attempt, &writes);
        }
        let (mut has_mistake, mut has_other_write) = (false, false);
        for write in &writes {
            let is_left_out = self.apply_write(write, self.mistake.includes(unit, write.name))?;
            has_mistake |= is_left_out;
            has_other_write |= !is_left_out && !write.keys.is_empty();
        }
        if has_mistake && has_other_write {
            self.note("The mistake is part of transactions or scripts. Their other writes stay.");
        }
        Ok(())
    }

    fn note(&mut self, text: impl Into<String>) {
        self.notes.insert(text.into());
    }

    /// Applies a transaction of `redis-cli --undo`. It never changes the repaired value of a diverged key.
    fn apply_attempt(&mut self, attempt: &Attempt, writes: &[Write<'_>]) -> Result<(), String> {
        let own = self.mistake.attempt.clone();
        let has_same_mistake = own.has_same_mistake(attempt);
        // An attempt with a wrong period has also changed keys that the mistake has not.
        let applies_to_all = attempt.id == own.reverts || self.mistake.kind == Kind::Period;
        let keys: BTreeSet<&Key> = writes.iter().flat_map(|write| &write.keys).collect();
        for &key in &keys {
            if !has_same_mistake {
                let Some(found) = self.data.diverged.get_mut(key) else { continue };
                if found.replaced_by.pop_if(|id| *id != 0 && *id == attempt.reverts).is_none() {
                    found.replaced_by.push(attempt.id);
                }
            } else if self.data.converged.contains(key) || applies_to_all && self.mistake.filter.has_key(&key.name) {
                self.data.diverge(key)?;
                if attempt.id != own.reverts {
                    self.note(format!("This replaces the earlier attempt undo-{} for the selected keys.", attempt.id));
                }
            }
        }
        writes.iter().try_for_each(|write| self.data.actual.run(write.db, write.args).map(drop))?;
        for key in keys {
            if attempt.id == own.id {
                self.data.converge(key);
            } else {
                self.data.compare(key, self.time);
            }
        }
        Ok(())
    }

    /// `is_selected` is true if the time and the command are those of the mistake. Returns true if the write is left out.
    fn apply_write(&mut self, write: &Write<'_>, is_selected: bool) -> Result<bool, String> {
        let Write { name, db, args, .. } = *write;
        let end_of_second = self.time.plus(1000);
        match name {
            "exists" if slot_records::is_marker(args) => {
                slot_records::apply_marker(&mut self.data.actual.0, args.get(1))
            }
            "flushall" | "flushdb" => return self.apply_flush(write, is_selected).map(|()| is_selected),
            _ if write.keys.is_empty() => self.apply_without_keys(write, is_selected)?,
            // The mistake may have set the TTL, so each dataset goes by its own.
            _ if write.is_expiry(&self.data.actual, end_of_second) => {
                self.data.actual.run(db, args)?;
                if write.is_expiry(&self.data.repaired, end_of_second) {
                    self.data.repaired.run(db, args)?;
                }
            }
            _ if is_selected && write.changed_keys.iter().any(|key| self.mistake.filter.has_key(&key.name)) => {
                return self.leave_out(write).map(|()| true);
            }
            "restore" | "restore-asking" if name != "restore" || write.has_option(4, "REPLACE") => {
                let key = &write.keys[0];
                if self.data.compare(key, self.time) {
                    self.data.diverge(key)?.replaced_by.push(0);
                }
                self.data.actual.run(db, args)?;
                self.data.compare(key, self.time);
            }
            _ if write.keys.iter().any(|key| self.data.diverged.contains_key(key)) => self.run_in_both(write)?,
            _ => drop(self.data.actual.run(db, args)?),
        }
        Ok(false)
    }

    fn apply_without_keys(&mut self, write: &Write<'_>, is_selected: bool) -> Result<(), String> {
        self.data.actual.run(write.db, write.args)?;
        if write.name == "swapdb" {
            self.data.repaired.run(write.db, write.args)?;
            let [first, second] = [1, 2].map(|at| num::parse_u64(write.args.get(at)).unwrap_or(0));
            self.data.swap_databases(first, second);
        }
        if is_selected {
            self.note(format!("{} names no key, so it is not undone.", write.name.to_ascii_uppercase()));
        }
        Ok(())
    }

    fn leave_out(&mut self, write: &Write<'_>) -> Result<(), String> {
        let Write { name, db, args, .. } = *write;
        // Without the writes of a migration, the imported keys would be deleted.
        if name == "restore-asking" || !self.data.actual.0.replication.slot_records.aux_values_of_copies().is_empty() {
            return Err("The selected writes may be those of a slot migration. Select fewer of them.".to_owned());
        }
        for (index, key) in write.changed_keys.iter().enumerate() {
            self.data.diverge(key)?;
            // These commands treat each key separately, so they still apply to the keys that do not match.
            match name {
                _ if self.mistake.filter.has_key(&key.name) => {}
                "del" | "unlink" => self.data.repaired.remove(key),
                "mset" | "msetnx" => {
                    self.data.repaired.run_words(db, &[&b"SET"[..], &key.name, args.get(2 * index + 2)])?;
                }
                _ => {}
            }
        }
        self.data.actual.run(db, args).map(drop)
    }

    fn run_in_both(&mut self, write: &Write<'_>) -> Result<(), String> {
        let data = &mut self.data;
        let are_keys_independent = matches!(write.name, "del" | "unlink" | "mset");
        let mut words: Vec<&[u8]> = write.args.iter().collect();
        // Any argument of a hash command may be a field.
        let fields = if write.name.starts_with('h') { &words[2..] } else { &[] };
        let mut obstacle = None;
        for key in &write.keys {
            obstacle = obstacle.or(data.diverge(key)?.obstacle.filter(|_| !are_keys_independent));
            data.expire_repaired(key, fields, self.time.plus(1000))?;
            if write.keys.len() == 1 && data.actual.get(key).is_none() && data.repaired.get(key).is_some() {
                data.diverge(key)?.was_recreated = true;
            }
        }
        let old_length = data.actual.stream_length(&write.keys[0]);
        let actual_reply = data.actual.run(write.db, write.args)?;
        // For a limit with `~`, the AOF has the resulting length or first ID, even if the stream was far below the limit.
        if let Some(at) = write.exact_trim_index().filter(|_| data.actual.stream_length(&write.keys[0]) > old_length) {
            words[at] = b"MINID";
            words[at + 2] = b"0";
        }
        let reads_unnamed_keys = write.name == "sort" && (write.has_option(2, "BY") || write.has_option(2, "GET"));
        match data.repaired.run_words(write.db, &words) {
            Ok(reply) if POPS.contains(&write.name) && reply != actual_reply => obstacle = Some(CONSUMED),
            Ok(_) if write.is_batch_pop() => obstacle = Some(CONSUMED),
            Ok(reply) if CONDITIONAL.contains(&write.name) && reply != actual_reply => obstacle = Some(MISFIT),
            Err(error) if !ALREADY_EXISTS.iter().any(|part| error.contains(part)) => obstacle = Some(MISFIT),
            _ if reads_unnamed_keys => obstacle = Some(MISFIT),
            _ => {}
        }
        for key in write.changed_keys.iter().filter(|_| obstacle.is_some()) {
            data.diverge(key)?.obstacle = obstacle;
        }
        Ok(())
    }

    fn apply_flush(&mut self, write: &Write<'_>, is_selected: bool) -> Result<(), String> {
        let filter = self.mistake.filter.clone();
        let is_flushed = |key: &Key| write.name == "flushall" || key.db == write.db;
        let is_spared = |key: &Key| is_selected && filter.has_key(&key.name);
        let is_removed = |key: &Key| is_flushed(key) && !is_spared(key);
        if is_selected && (write.name == "flushall" || write.db == 0) {
            self.definitions.push(definitions_of(&self.data.actual)?);
        }
        for key in self.data.actual.keys().filter(|key| is_flushed(key) && is_spared(key)).collect::<Vec<_>>() {
            self.data.diverge(&key)?;
            self.data.actual.remove(&key);
            check_memory(self.memory_limit)?;
        }
        let removed: Vec<Key> = self.data.diverged.keys().filter(|key| is_removed(key)).cloned().collect();
        if !removed.is_empty() {
            self.note(format!("A later flush has removed affected keys, and they do not return. {SEVERAL_FLUSHES}"));
        }
        removed.iter().for_each(|key| self.data.converge(key));
        self.data.converged.retain(|key| !is_removed(key));
        self.data.actual.run(write.db, write.args).map(drop)
    }

    /// Begins with the data from before a full sync in `repaired`, and the master's data in `actual`.
    pub fn compare_with_synced_data(&mut self) -> Result<(), String> {
        self.definitions.push(definitions_of(&self.data.repaired)?);
        self.note("Keys that were deleted on purpose before the full sync return too, and the master's keys stay.");
        for key in self.data.repaired.keys().collect::<Vec<_>>() {
            check_memory(self.memory_limit)?;
            if self.mistake.filter.has_key(&key.name) {
                // The writes that have led to the master's value are not in this node's files.
                let obstacle = self.data.actual.get(&key).map(|_| OTHER_VALUE);
                self.data.diverged.insert(key.clone(), Findings { obstacle, ..Findings::default() });
                self.data.compare(&key, self.time);
            } else {
                self.data.repaired.remove(&key);
            }
        }
        Ok(())
    }
}

fn definitions_of(data: &Dataset) -> Result<Vec<u8>, String> {
    let no_keys = Keyspace::new(1, 0);
    let mut snapshot = Snapshot::of(&data.0);
    snapshot.ks = &no_keys;
    snapshot.to_bytes().map_err(|error| reason(&error))
}
