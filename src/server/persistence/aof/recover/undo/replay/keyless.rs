//! Replays the writes that name no key: flushes, `SWAPDB`, and changes of indexes and libraries.

use redstart_base::num;
use redstart_modules::SEARCH_VERSION_MARKER;
use redstart_store::aof::timeline::Position;
use redstart_store::spec::Undo;

use super::super::dataset::Key;
use super::super::definitions::prefixes_of;
use super::super::listing::MAX_REMOVAL_PAUSE;
use super::super::mistake::Kind;
use super::super::write::Write;
use super::{Replay, Selectors};

/// The only database that has search indexes.
const INDEXED_DB: u64 = 0;

impl Replay {
    /// Applies a flush of some databases to the repaired data. The keys for which it is left out stay.
    pub(super) fn apply_flush(
        &mut self,
        is_flushed: impl Fn(u64) -> bool,
        selectors: &Selectors,
        at: Position,
    ) -> Result<(), String> {
        let is_removed = |db, name: &[u8]| is_flushed(db) && !self.is_left_out(selectors, name);
        if !selectors.has_own && self.mistake.kind != Kind::Revert && self.data.has_repair_among(is_removed, self.time)
        {
            self.later_flush = Some((self.time.secs(), at));
        }
        self.record_flushed_keys(&is_flushed, selectors);
        let is_left_out = selectors.has_own || !selectors.others.is_empty();
        if is_flushed(INDEXED_DB) && selectors.has_own {
            self.definitions.add_all(&self.data.actual)?;
        } else if is_flushed(INDEXED_DB) && !is_left_out {
            self.definitions.remove_all_indexes();
        }
        if selectors.has_own {
            self.own_flush.get_or_insert((self.time.secs(), at));
        }
        for db in self.data.actual.databases().into_iter().filter(|db| is_left_out && is_flushed(*db)) {
            self.data.move_to_repaired(db)?;
        }
        if !selectors.has_own || self.mistake.filter.pattern.is_some() {
            let (filter, attempts) = (&self.mistake.filter, &self.attempts);
            self.data.retain(|db, name| {
                !is_flushed(db)
                    || selectors.has_own && filter.has_key(name)
                    || attempts.is_in_force(&self.mistake.attempt, &selectors.others, name)
            });
        }
        Ok(())
    }

    /// Records the keys for which this run decides whether the flush counts.
    fn record_flushed_keys(&mut self, is_flushed: impl Fn(u64) -> bool, selectors: &Selectors) {
        if !selectors.has_own && selectors.others.is_empty() {
            return;
        }
        let keys = || {
            let datasets = [&self.data.actual, &self.data.repaired].into_iter();
            datasets
                .flat_map(|data| data.databases().into_iter().filter(|db| is_flushed(*db)).flat_map(|db| data.keys(db)))
        };
        let has_match = keys().any(|key| self.is_own(selectors, &key.name));
        // Without other attempts, the keys need no record.
        if self.data.affected.is_some() {
            keys().collect::<Vec<Key>>().iter().for_each(|key| self.record_selection(key, selectors));
        }
        self.has_match |= has_match;
    }

    /// Returns true if the drop of a search index belongs to the mistake.
    pub(super) fn apply_drop(&mut self, write: &Write<'_>, selectors: &Selectors) -> Result<bool, String> {
        let name = write.args.get(1);
        let is_selected = selectors.has_own && self.mistake.filter.pattern.is_none();
        let is_mistake = is_selected || self.has_just_lost_documents(name);
        if is_mistake {
            self.definitions.add_index(&self.data.actual, name)?;
        } else {
            self.definitions.remove(name);
        }
        self.has_match |= is_mistake;
        self.data.actual.run(write.db, write.args).map(|_| is_mistake)
    }

    /// The AOF has `FT.DROPINDEX DD` as a DEL for each document, and then the drop, which may fall into a later second.
    fn has_just_lost_documents(&self, index: &[u8]) -> bool {
        let is_near = self.time.secs() < self.mistake.attempt.seconds.end + MAX_REMOVAL_PAUSE;
        let has_deleted = is_near && self.removals.contains_key("del");
        has_deleted.then(|| prefixes_of(&self.data.actual, index)).flatten().is_some_and(|prefixes| {
            let is_document = |key: &Key| prefixes.iter().any(|prefix| key.name.starts_with(prefix));
            let mut documents = self.data.repaired.keys(INDEXED_DB).filter(is_document);
            documents.any(|key| self.data.is_missing(&key) && self.data.is_affected(&key))
        })
    }

    pub(super) fn apply_without_keys(&mut self, write: &Write<'_>, is_selected: bool) -> Result<(), String> {
        self.data.actual.run(write.db, write.args)?;
        if write.spec.undo == Undo::SwapDatabases {
            self.data.repaired.run(write.db, write.args)?;
            let [first, second] = [1, 2].map(|at| num::parse_u64(write.args.get(at)).unwrap_or(0));
            self.data.swap_databases(first, second);
        }
        let name = write.args.opt(1).unwrap_or_default();
        // Neither a new index nor the record of its version removes anything.
        if write.spec.name.ends_with("._createifnx") || name.starts_with(SEARCH_VERSION_MARKER) {
            return Ok(());
        }
        // A pattern selects only keys.
        let is_mistake = is_selected && self.mistake.filter.pattern.is_none();
        if !is_mistake && write.spec.name.contains("aliasdel") {
            self.definitions.remove(name);
        }
        if is_mistake {
            let name = write.spec.name.to_ascii_uppercase();
            let problem = format!("{name} names no key, so it is not undone. --command and --pattern can exclude it.");
            self.notes.insert(("problem", problem));
        }
        Ok(())
    }
}
