//! Applies each write to the actual data, and to the repaired data unless it belongs to the mistake or to an undo.

mod keyless;

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;
use redstart_store::aof::timeline::Position;
use redstart_store::call::Args;
use redstart_store::spec::{Group, Undo};

use super::super::units::ExecutionUnit;
use super::attempt::{Attempt, Mark};
use super::attempts::Attempts;
use super::check_memory;
use super::dataset::{Key, count_in};
use super::datasets::{Datasets, Findings};
use super::definitions::LostDefinitions;
use super::mistake::Mistake;
use super::moves::SlotMoves;
use super::write::{Write, srem_spec};
use crate::cluster::slot_records;

const OTHER_VALUE: &str = "the master had another value at the full sync";

/// What one command of the mistake has removed, in keys or elements.
#[derive(Default)]
pub(super) struct Removals {
    pub by_mistake: i64,
    /// Those that the same command has removed again after the mistake.
    pub repeated: i64,
    /// The Unix time of the second after the last repetition.
    pub repeated_until: i64,
}

/// The attempts whose times and commands match a write. Their patterns decide for each key.
struct Selectors {
    has_own: bool,
    /// The numbers of the recomputed attempts.
    others: Vec<i64>,
}

/// The time and the position of a flush.
pub(super) type FlushAt = (i64, Position);

pub(super) struct Replay {
    pub data: Datasets,
    pub mistake: Mistake,
    memory_limit: u64,
    /// The start of the second of the current write.
    time: Millis,
    /// True if the selection has matched a write that changed a key.
    pub has_match: bool,
    pub attempts: Attempts,
    /// True once the AOF has the description of this attempt.
    pub is_described: bool,
    /// The first flush that belongs to the mistake.
    pub own_flush: Option<FlushAt>,
    /// The last of the other flushes that have removed keys which would return.
    pub later_flush: Option<FlushAt>,
    pub removals: BTreeMap<&'static str, Removals>,
    /// The number of writes that the selected commands have made to keys outside the pattern, and the first such key.
    pub outside_pattern: Option<(u64, Key)>,
    /// Sentences for the preview, each after its kind: `note`, or `problem` if the undo stays incomplete.
    pub notes: BTreeSet<(&'static str, String)>,
    pub definitions: LostDefinitions,
    pub moves: SlotMoves,
}

impl Replay {
    pub fn new(mut data: Datasets, mistake: Mistake, attempts: Attempts, memory_limit: u64) -> Replay {
        data.affected = (!attempts.others.is_empty()).then(BTreeSet::new);
        Replay {
            data,
            mistake,
            memory_limit,
            time: Millis(0),
            has_match: false,
            attempts,
            is_described: false,
            own_flush: None,
            later_flush: None,
            removals: BTreeMap::new(),
            outside_pattern: None,
            notes: BTreeSet::new(),
            definitions: LostDefinitions::default(),
            moves: SlotMoves::default(),
        }
    }

    pub fn apply(&mut self, unit: &ExecutionUnit<'_>) -> Result<(), String> {
        check_memory(self.memory_limit)?;
        self.time = unit.time.map_or(self.time, |time| Millis(time.saturating_mul(1000)));
        let mut writes = Vec::with_capacity(unit.commands.len());
        for (db, argv) in unit.commands {
            let (args, registry) = (Args::of(argv), &self.data.actual.0.registry);
            let entry = registry.lookup(args).ok().map(|id| registry.entry(id));
            let spec = entry.filter(|entry| entry.belongs_in_aof()).map(|entry| entry.spec);
            match spec.filter(|spec| spec.arity_fits(args.len()) && spec.undo != Undo::Script) {
                Some(spec) if spec.group == Group::Transactions => {}
                Some(spec) => writes.push(Write::new(spec, *db, args)),
                None => return Err(format!("The undo cannot replay the command '{}'.", args.get(0).escape_ascii())),
            }
        }
        match Mark::of(unit) {
            Some(mark) => self.apply_attempt(mark, &writes),
            None => self.apply_writes_of_client(unit, &writes),
        }
    }

    /// Ends the replay of the scanned files. Later writes meet only the keys that this run repairs.
    pub fn finish(&mut self) {
        let affected = self.data.affected.iter().flatten().map(|key| &key.name[..]);
        if let Some(id) = self.attempts.unknown_for(&self.mistake.attempt, affected) {
            let problem = format!(
                "undo-{id} has undone other writes, which this node cannot replay: its history lacks them or has others \
                 in those seconds, or 0.7.0 has run that undo. If both mistakes have written the same keys, check them."
            );
            self.notes.insert(("problem", problem));
        }
        self.data.keep_only_affected();
    }

    fn note(&mut self, text: impl Into<String>) {
        self.notes.insert(("note", text.into()));
    }

    fn run_in_actual(&mut self, writes: &[Write<'_>]) -> Result<(), String> {
        writes.iter().try_for_each(|write| self.data.actual.run(write.db, write.args).map(drop))
    }

    fn apply_attempt(&mut self, mark: Mark, writes: &[Write<'_>]) -> Result<(), String> {
        let mut keys: Vec<&Key> = writes.iter().flat_map(|write| &write.keys).collect();
        keys.dedup();
        let (Mark::Description(Attempt { id, .. }) | Mark::Number(id)) = mark;
        if id == self.mistake.attempt.id {
            self.is_described = true;
            return self.apply_own_attempt(keys, writes);
        }
        if let Mark::Description(attempt) = mark {
            self.attempts.others.entry(id).or_insert(attempt);
        }
        // Without a description, the attempt has begun before this mistake, so it concerns another one.
        let attempt = self.attempts.others.get(&id).cloned().unwrap_or(Attempt::unknown(id));
        keys.iter().try_for_each(|key| self.prepare_for_attempt(&attempt, key))?;
        keys.retain(|key| self.data.has_diverged(key));
        self.run_in_actual(writes)?;
        keys.into_iter().for_each(|key| _ = self.data.compare(key, self.time));
        Ok(())
    }

    /// A removal that finds nothing makes neither WATCH nor RESTORE fail. If a write has named a key since its value was
    /// sent, the key therefore stays diverged, and the next round compares it again.
    fn apply_own_attempt(&mut self, keys: Vec<&Key>, writes: &[Write<'_>]) -> Result<(), String> {
        for key in keys {
            let is_current = match self.data.tracked.get(key) {
                Some(findings) => findings.is_sent,
                None => self.data.has_diverged(key),
            };
            if is_current {
                self.data.converge(key);
            } else {
                self.data.diverge(key)?;
            }
        }
        self.run_in_actual(writes)
    }

    /// Decides whether the value that another attempt writes to a key counts for the repaired data too.
    fn prepare_for_attempt(&mut self, other: &Attempt, key: &Key) -> Result<(), String> {
        let own = &self.mistake.attempt;
        let is_same_mistake = own.has_same_mistake(other) && other.id >= own.reverts && own.has_key(&key.name);
        let (is_reverted, is_corrected) = (other.id == own.reverts, self.mistake.corrects(other));
        // An attempt with a wrong period has also changed keys that the mistake has not.
        if is_same_mistake && (is_reverted || is_corrected || self.data.is_affected(key)) {
            self.data.affect([key]);
            self.data.diverge(key)?;
            self.has_match |= is_reverted;
            if is_corrected {
                self.note(format!("This replaces the earlier attempt undo-{} for the selected keys.", other.id));
            }
        } else if self.attempts.is_recomputed(other.id) || self.attempts.is_cancelled(other, &key.name) {
            self.data.diverge(key)?;
        } else if self.data.compare(key, self.time) {
            self.data.diverge(key)?.replaced_by = Some(other.id);
        }
        Ok(())
    }

    fn apply_writes_of_client(&mut self, unit: &ExecutionUnit<'_>, writes: &[Write<'_>]) -> Result<(), String> {
        let (mut has_mistake, mut has_other_write) = (false, false);
        for write in writes {
            self.moves.add_write(write);
            let argv = write.as_srem(&self.data.actual);
            let srem = argv.as_ref().map(|argv| Write::new(srem_spec(), write.db, Args::of(argv)));
            let write = srem.as_ref().unwrap_or(write);
            let selectors = Selectors {
                has_own: self.mistake.includes(unit, write.spec),
                others: unit.time.map_or(Vec::new(), |time| self.attempts.selecting(time, write.spec.name)),
            };
            let is_mistake = self.apply_write(write, &selectors, unit.position)?;
            has_mistake |= is_mistake;
            has_other_write |= !is_mistake && !write.keys.is_empty();
        }
        if has_mistake && has_other_write {
            self.note("The mistake is part of transactions or scripts. Their other writes stay.");
        }
        Ok(())
    }

    /// Returns true if this run selects the write for the key.
    fn is_own(&self, selectors: &Selectors, name: &[u8]) -> bool {
        selectors.has_own && self.mistake.filter.has_key(name)
    }

    fn is_left_out(&self, selectors: &Selectors, name: &[u8]) -> bool {
        self.is_own(selectors, name) || self.attempts.is_in_force(&self.mistake.attempt, &selectors.others, name)
    }

    /// Returns true if this run reverts or corrects an attempt that has selected the write for the key.
    fn is_taken_back(&self, selectors: &Selectors, name: &[u8]) -> bool {
        let own = &self.mistake.attempt;
        let mut others = selectors.others.iter().map(|id| &self.attempts.others[id]);
        others.any(|other| (other.id == own.reverts || self.mistake.corrects(other)) && other.has_key(name))
            && own.has_key(name)
    }

    /// Extends the affected keys by those whose values depend on this run through the write.
    fn follow_affected_keys(&mut self, write: &Write<'_>, selectors: &Selectors) {
        write.changed_keys().iter().for_each(|key| self.record_selection(key, selectors));
        let combines_keys = write.keys.len() > 1 && !write.has_independent_keys();
        if combines_keys && write.keys.iter().any(|key| self.data.is_affected(key)) {
            self.data.affect(write.changed_keys());
        }
    }

    /// Records the key as affected if this run decides whether a write to it counts.
    fn record_selection(&mut self, key: &Key, selectors: &Selectors) {
        let is_taken_back = self.is_taken_back(selectors, &key.name);
        if is_taken_back || self.is_own(selectors, &key.name) {
            self.data.affect([key]);
        }
        self.has_match |= is_taken_back && self.mistake.attempt.reverts != 0;
    }

    /// Returns true if the write belongs to this run's mistake.
    fn apply_write(&mut self, write: &Write<'_>, selectors: &Selectors, at: Position) -> Result<bool, String> {
        let Write { db, args, .. } = *write;
        let end_of_second = self.time.plus(1000);
        if self.data.affected.is_some() {
            self.follow_affected_keys(write, selectors);
        }
        match write.spec.undo {
            Undo::NoWrite if slot_records::is_marker(args) => {
                slot_records::apply_marker(&mut self.data.actual.0, args.get(1));
                self.moves.add_migrations(&self.data.actual);
            }
            Undo::Flush { all_databases } => {
                self.apply_flush(|flushed| all_databases || flushed == db, selectors, at)?;
                return self.data.actual.run(db, args).map(|_| selectors.has_own);
            }
            Undo::DropIndex => return self.apply_drop(write, selectors),
            _ if write.keys.is_empty() => self.apply_without_keys(write, selectors.has_own)?,
            // The mistake may have set the TTL, so each dataset goes by its own.
            _ if write.is_expiry(&self.data.actual, end_of_second) => {
                // The master's clock has passed the expire time, even if that of this node has not.
                let now =
                    write.expire_time(&self.data.actual).map_or(end_of_second, |at| at.plus(1).max(end_of_second));
                self.data.actual.run(db, args)?;
                if write.expire_time(&self.data.repaired).is_some_and(|at| at < now) {
                    self.data.repaired.run(db, args)?;
                }
            }
            _ if write.changed_keys().iter().any(|key| self.is_left_out(selectors, &key.name)) => {
                return self.leave_out(write, selectors);
            }
            Undo::Restore { is_migration } if is_migration || write.has_option(4, "REPLACE") => {
                let key = &write.keys[0];
                if self.data.compare(key, self.time) {
                    self.data.diverge(key)?.replaced_by = Some(0);
                }
                self.data.actual.run(db, args)?;
                self.data.compare(key, self.time);
            }
            _ => {
                let selected = write.changed_keys().iter().filter(|_| selectors.has_own);
                selected.for_each(|key| self.record_outside_pattern(key));
                self.apply_correct_write(write, end_of_second)?;
            }
        }
        Ok(false)
    }

    fn record_outside_pattern(&mut self, key: &Key) {
        let (count, _) = self.outside_pattern.get_or_insert_with(|| (0, key.clone()));
        *count += 1;
    }

    fn apply_correct_write(&mut self, write: &Write<'_>, end_of_second: Millis) -> Result<(), String> {
        self.data.follow_inexact_keys(write);
        if !write.keys.iter().any(|key| self.data.has_diverged(key)) {
            return self.data.actual.run(write.db, write.args).map(drop);
        }
        let before = self.data.removed_again;
        self.data.run_in_both(write, end_of_second)?;
        if let Some(removals) = self.removals.get_mut(write.spec.name).filter(|_| self.data.removed_again > before) {
            removals.repeated += self.data.removed_again - before;
            removals.repeated_until = end_of_second.secs();
        }
        Ok(())
    }

    /// Runs a write only in the actual data. Returns true if it belongs to this run's mistake.
    fn leave_out(&mut self, write: &Write<'_>, selectors: &Selectors) -> Result<bool, String> {
        let is_mistake = write.changed_keys().iter().any(|key| self.is_own(selectors, &key.name));
        // Without the writes of a migration, the imported keys would be deleted.
        let is_migrating = !self.data.actual.0.replication.slot_records.aux_values_of_copies().is_empty();
        if is_migrating || write.spec.undo == (Undo::Restore { is_migration: true }) {
            return Err("The selected writes may be those of a slot migration. Select fewer of them.".to_owned());
        }
        let mut removed_outside_pattern = 0;
        for (index, key) in write.changed_keys().iter().enumerate() {
            let is_outside = write.has_independent_keys() && !self.is_own(selectors, &key.name);
            // A removal may have found nothing only because of another mistake.
            self.has_match |= is_mistake && !is_outside && self.data.has_diverged(key);
            removed_outside_pattern += i64::from(is_outside && self.data.actual.get(key).is_some());
            if is_outside && !self.is_left_out(selectors, &key.name) {
                if selectors.has_own {
                    self.record_outside_pattern(key);
                }
                self.data.apply_to_repaired_key(write, index)?;
            } else {
                self.data.diverge(key)?;
            }
        }
        let reply = self.data.actual.run(write.db, write.args)?;
        if is_mistake && write.spec.undo.is_removal() {
            let removed = count_in(&reply) - removed_outside_pattern;
            self.removals.entry(write.spec.name).or_default().by_mistake += removed;
            self.has_match |= removed > 0;
        } else {
            self.has_match |= is_mistake;
        }
        write.changed_keys().iter().for_each(|key| self.data.untrack_if_deleted(key));
        Ok(is_mistake)
    }

    /// Begins with the data from before a full sync in `repaired`, and the master's data in `actual`.
    pub fn compare_with_synced_data(&mut self) -> Result<(), String> {
        self.definitions.add_all(&self.data.repaired)?;
        self.note("Keys that were deleted on purpose before the full sync return too, and the master's keys stay.");
        self.data.retain(|_, name| self.mistake.filter.has_key(name));
        for db in self.data.repaired.databases() {
            self.has_match = true;
            if let Some(affected) = &mut self.data.affected {
                affected.extend(self.data.repaired.keys(db));
            }
            let keys = self.data.repaired.keys(db);
            for key in keys.filter(|key| self.data.actual.get(key).is_some()).collect::<Vec<_>>() {
                check_memory(self.memory_limit)?;
                // The writes that have led to the master's value are not in this node's files.
                self.data.tracked.insert(key.clone(), Findings { obstacle: Some(OTHER_VALUE), ..Findings::default() });
                self.data.compare(&key, self.time);
            }
        }
        Ok(())
    }
}
