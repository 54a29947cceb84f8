//! [`State`]: what the modules keep outside the keys. These are the search indexes and the labels of time series.
//!
//! The server uses this state only through the methods here, and through the commands that take a `Context`.
//!
//! Invariants: while [`State::needs_changes`] is true, the owner passes every change of a key to [`State::apply`]
//! before the next command runs.
//!
//! Counterpart in C Redis: the event, timer, aux data and INFO callbacks that a module registers.

use std::io::{self, Write};

use redstart_base::millis::Millis;
use redstart_base::progress::Amount;
use redstart_store::call::{Effects, Garbage};
use redstart_store::keyspace::{Change, Db, Keyspace};
use redstart_store::rdb::Writer;
use redstart_store::value::module::{AuxPosition, AuxRecord};

use super::context::{Clock, ContextHandler};
use super::search::deadline::Deadline;
use super::search::persistence::LoadedSearch;
use super::search::{INDEXED_DB, Search};
use super::timeseries::LabelIndex;

#[derive(Default)]
pub struct State {
    pub(super) search: Search,
    pub(super) labels: LabelIndex,
}

/// A section of INFO.
pub struct InfoSection {
    /// The title. A request names the section by it, in any case.
    pub title: &'static str,
    pub fields: fn(&State) -> Vec<(&'static str, usize)>,
}

impl State {
    pub const INFO: &[InfoSection] =
        &[InfoSection { title: "Search", fields: |state| state.search.statistics().to_vec() }];

    /// Handles the [`State::notice`] of another master, or an answer to one. The notice is the handler's step.
    pub const ON_NOTICE: ContextHandler = super::search::catalog::on_notice;
    /// The commands that a notice can stand for. Its sender needs the permission to run them on all keys.
    pub const NOTICE_COMMANDS: &[&str] = &["ft.create", "ft.dropindex"];

    /// Returns the message that a master regularly sends to the other masters, if there is one.
    pub fn notice(&mut self, has_slots: bool) -> Option<Vec<u8>> {
        self.search.notice(has_slots)
    }

    /// Called before a client empties database 0 of a master with slots.
    pub fn before_cluster_flush(&mut self, now: Millis, fx: &mut Effects) {
        self.search.mark_flushed(now, fx);
    }

    /// Discards what applies only to the cluster to which this node has belonged.
    pub fn leave_cluster(&mut self, fx: &mut Effects) {
        self.search.leave_cluster(fx);
    }

    /// Estimates the bytes that the search indexes use.
    pub fn index_memory(&self) -> usize {
        self.search.index_memory()
    }

    /// Returns true if the state depends on the keys. A command, a change or a load can alter the answer.
    pub fn needs_changes(&self) -> bool {
        !self.search.is_empty() || !self.labels.is_empty()
    }

    /// Returns a slow function that loads what the state will need. The caller should run it on another thread.
    pub fn preload(&self) -> Option<fn()> {
        self.search.preload()
    }

    /// Updates the state for one change of the dataset.
    pub fn apply(&mut self, ks: &Keyspace, change: Change<'_>) {
        self.search.apply(change, ks.written_part());
        self.labels.apply(ks, change);
    }

    /// Returns true if [`State::work`] has something to do.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.search.has_work()
    }

    /// Runs one slice of background work. The caller must have taken the garbage.
    pub fn work(&mut self, ks: &Keyspace, clock: Clock) {
        self.search.work(ks.db(INDEXED_DB), &mut Deadline::slice(clock));
    }

    /// Returns true if [`State::work`] would need memory.
    pub fn needs_memory(&self) -> bool {
        self.search.is_scanning()
    }

    /// Takes the place of [`State::work`] while the server is out of memory. [`State::has_work`] then returns false until
    /// the next [`State::cron`]. Returns true the first time that this work is paused.
    pub fn pause(&mut self) -> bool {
        self.search.pause()
    }

    pub fn is_paused(&self) -> bool {
        self.search.is_paused
    }

    /// Ends the effect of [`State::pause`].
    pub fn resume(&mut self) {
        self.search.retry_paused();
        self.search.is_paused = false;
    }

    /// Returns what the caller must free.
    pub fn take_garbage(&mut self) -> Vec<Garbage> {
        self.search.take_garbage()
    }

    /// Runs the periodic tasks. Returns what the caller must free.
    pub fn cron(&mut self, now: Millis) -> Vec<Garbage> {
        self.search.expire_cursors(now);
        self.search.retry_paused();
        self.labels.take_garbage()
    }

    /// Writes the records that belong at `position` of an RDB file. Labels are saved with their keys.
    pub fn save<W: Write>(&self, position: AuxPosition, writer: &mut Writer<W>) -> io::Result<()> {
        self.search.save(position, writer)
    }

    /// Returns the commands that recreate the state. They must run in database 0, before the keys are created.
    pub fn to_commands(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        self.search.to_commands()
    }

    /// Keeps only the definitions of search indexes from now on, for a process that answers no queries.
    pub fn skip_indexing(&mut self) {
        self.search.skips_indexing = true;
    }

    /// Returns the empty state for a load.
    pub fn begin_load(&self) -> LoadedState {
        LoadedState { search: self.search.begin_load() }
    }

    /// Adds what a completed load has built.
    pub fn install(&mut self, loaded: LoadedState) {
        self.search.install(loaded.search);
    }

    /// Leaves the state to the kernel at exit, which reclaims its memory much faster.
    pub fn leak(&mut self) {
        self.search.leak();
        std::mem::forget(std::mem::take(&mut self.labels));
    }
}

/// The state in an RDB file that is being loaded. It has no effect until it is passed to [`State::install`].
#[derive(Debug, Default)]
pub struct LoadedState {
    search: LoadedSearch,
}

impl LoadedState {
    /// Accepts a module's record that belongs to no key.
    pub fn add_record(&mut self, record: AuxRecord) {
        self.search.add_record(record);
    }

    /// See [`State::preload`].
    pub fn preload(&self) -> Option<fn()> {
        self.search.preload()
    }

    /// Accepts an aux field. Returns false if it belongs to no module.
    pub fn add_aux_field(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.search.add_aux_field(name, value)
    }

    /// Runs one slice of deriving the state from `dbs`, which are completely loaded. Returns true when all is done.
    pub fn build(&mut self, dbs: &[Db], clock: Clock) -> bool {
        self.search.build(&dbs[INDEXED_DB.0 as usize], &mut Deadline::slice(clock))
    }

    /// Returns what [`LoadedState::build`] is doing, as text for the log, and how far it has come.
    pub fn progress(&self, dbs: &[Db]) -> (&'static str, Amount) {
        self.search.progress(&dbs[INDEXED_DB.0 as usize])
    }

    /// Returns true if the load has skipped or changed something, so that a save would not reproduce the file.
    pub fn is_incomplete(&self) -> bool {
        self.search.is_incomplete
    }

    /// Returns the messages for the log that have accumulated.
    pub fn take_warnings(&mut self) -> Vec<String> {
        self.search.take_warnings()
    }
}
