//! When the cluster state is written and fsynced, and what a node does if that fails. `file` has the file operations.
//!
//! The event loop writes nodes.conf itself, so that a killed process loses no change and an admin command can report a
//! disk error. A background sync makes each write durable: at once if the cluster state machine waits for it, and
//! otherwise from the next tick.
//!
//! Invariant: after a required write or sync has failed, the cluster state machine is suspended until a later state is
//! durable.
//!
//! Counterpart in C Redis: `clusterBeforeSleep`, `clusterSaveConfigOrDie`.

use std::io;
use std::time::Instant;

use redstart_base::errors::reason;
use redstart_coordination::cluster::{Message, To};
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::call::ClientRef;

use super::ClusterNode;
use crate::Server;

/// What happens if a write or a sync fails. The next cluster timer tick retries it in both modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SaveMode {
    /// The node continues.
    BestEffort,
    /// The node sends no bus messages meanwhile, because a message or the reply to an admin command depends on the state.
    Required,
}

/// Whether saving the cluster state works.
#[derive(Debug, Default)]
pub(super) enum SaveState {
    #[default]
    Working,
    /// A write or sync has failed. A sync that is still running began before that, so its success proves nothing.
    Failed(Failure),
    /// The running sync began after the last failure, so its success ends that failure.
    Retrying(Failure),
}

#[derive(Debug)]
pub(super) struct Failure {
    /// The latest error.
    error: String,
    /// `Required` if any required save has failed since saving last worked.
    mode: SaveMode,
}

impl SaveState {
    #[inline]
    fn failure(&self) -> Option<&Failure> {
        match self {
            SaveState::Working => None,
            SaveState::Failed(failure) | SaveState::Retrying(failure) => Some(failure),
        }
    }

    fn on_sync_begun(&mut self) {
        *self = match std::mem::take(self) {
            SaveState::Failed(failure) => SaveState::Retrying(failure),
            state => state,
        };
    }

    /// Returns the failure that the sync has ended.
    fn on_sync_succeeded(&mut self) -> Option<Failure> {
        match std::mem::take(self) {
            SaveState::Retrying(failure) => return Some(failure),
            state => *self = state,
        }
        None
    }
}

/// Whether nodes.conf must be written in this event loop iteration.
#[derive(Default)]
pub(super) enum FileState {
    /// The file has the state, or the next tick repeats a write that nothing depends on.
    #[default]
    Current,
    /// The state has changed since the last write. These bus messages wait for the next one.
    Outdated { held_back: Vec<(To, Box<Message>)> },
}

impl FileState {
    #[inline]
    pub fn is_outdated(&self) -> bool {
        matches!(self, FileState::Outdated { .. })
    }

    pub fn mark_outdated(&mut self) {
        if !self.is_outdated() {
            *self = FileState::Outdated { held_back: Vec::new() };
        }
    }
}

/// Limits the writes that only store which nodes are failing. On a very slow disk, each write blocks the event loop. The
/// other nodes then flag this node as failing and write their own files, which blocks them too, without end.
#[derive(Default)]
pub(super) struct FailureFlags {
    is_unwritten: bool,
    /// The earliest time for such a write.
    postponed_until: Option<Instant>,
}

/// After a write, a change of the failure flags waits this many times as long as that write took.
const FLAGS_DELAY_FACTOR: u32 = 10;

impl ClusterNode {
    /// Stores the failure flags in this iteration, or at a later tick if the last write was slow.
    pub(super) fn save_failure_flags(&mut self) {
        let flags = &mut self.failure_flags;
        flags.is_unwritten = flags.postponed_until.is_some_and(|until| Instant::now() < until);
        if !flags.is_unwritten {
            self.file_state.mark_outdated();
        }
    }

    /// Returns true if a required save has failed. The cluster state machine then receives no messages or timer ticks.
    #[inline]
    pub(super) fn waits_for_disk(&self) -> bool {
        self.save_state.failure().is_some_and(|failure| failure.mode == SaveMode::Required)
    }

    /// Returns the error of the save that this node waits for.
    pub(super) fn disk_error(&self) -> Option<&str> {
        self.save_state.failure().filter(|_| self.waits_for_disk()).map(|failure| failure.error.as_str())
    }
}

impl Server {
    /// Writes pending changes to nodes.conf before replies and bus messages announce them. All changes of one event
    /// loop iteration share one write, because resharding tools pipeline many commands.
    #[inline]
    pub(crate) fn flush_cluster_config(&mut self) {
        let has_clients = |node: &ClusterNode| !node.admin_clients.is_empty() || !node.slot_clients.is_empty();
        if self.cluster.as_deref().is_some_and(|node| node.file_state.is_outdated() || has_clients(node)) {
            self.write_pending_cluster_config();
        }
    }

    fn write_pending_cluster_config(&mut self) {
        self.release_slot_clients();
        let Some(node) = &mut self.cluster else { return };
        let admin_clients = std::mem::take(&mut node.admin_clients);
        if !node.file_state.is_outdated() || node.waits_for_disk() {
            return;
        }
        let mode = if admin_clients.is_empty() { SaveMode::BestEffort } else { SaveMode::Required };
        if self.write_cluster_config(mode).is_err() {
            // Close the clients whose admin commands were not saved to nodes.conf, so that they do not receive OK.
            for client in
                admin_clients.iter().filter(|client| self.clients.find(**client).is_some()).collect::<Vec<_>>()
            {
                self.clients.close_asap(client.index);
            }
        }
    }

    /// Persists the effect of an admin command. The first command of an event loop iteration writes nodes.conf at once,
    /// so that it can report a disk error. Later commands share one write.
    pub(super) fn persist_cluster_command(&mut self, client: ClientRef) {
        let Some(node) = &self.cluster else { return };
        if !node.file_state.is_outdated() && node.save_state.failure().is_none() || node.waits_for_disk() {
            return;
        }
        if (!node.admin_clients.is_empty() || self.write_cluster_config(SaveMode::Required).is_ok())
            && let Some(node) = &mut self.cluster
        {
            node.admin_clients.push(client);
        }
    }

    /// Writes nodes.conf without an fsync.
    fn write_cluster_config(&mut self, mode: SaveMode) -> Result<(), String> {
        let facts = self.cluster_facts();
        let Some(node) = &mut self.cluster else { return Ok(()) };
        let began = Instant::now();
        let written = node.file.write(&node.core, &facts);
        let postponed_until = Some(Instant::now() + began.elapsed() * FLAGS_DELAY_FACTOR);
        node.failure_flags = FailureFlags { is_unwritten: false, postponed_until };
        let written = written.map_err(|error| self.on_cluster_save_failed(&error, mode));
        if self.cluster.as_ref().is_some_and(|node| !node.waits_for_disk()) {
            self.mark_cluster_config_current();
        }
        written
    }

    /// Writes the state and begins the sync for which the cluster state machine waits.
    pub(super) fn begin_cluster_sync(&mut self) -> Result<(), String> {
        // An earlier sync would delay this one, and its completion must not be mistaken for that of this one.
        self.cluster.iter_mut().for_each(|node| node.file.abandon_sync());
        self.write_cluster_config(SaveMode::Required)?;
        if let Some(node) = &mut self.cluster {
            node.save_state.on_sync_begun();
            node.file.begin_sync(Some(node.core.voters_text()));
        }
        Ok(())
    }

    /// Writes the state, and blocks the event loop until it is durable.
    pub(super) fn save_cluster_config_durably(&mut self) -> Result<(), String> {
        let _exempt = fsync::allow(Exemption::Command);
        self.begin_cluster_sync()?;
        let Some(node) = &mut self.cluster else { return Ok(()) };
        let result = node.file.finish_sync();
        self.on_cluster_sync_finished(result, SaveMode::Required)
    }

    /// Repeats a save that has failed, and begins to sync the latest write. Called at each cluster tick.
    pub(super) fn tick_cluster_save(&mut self) {
        if let Some(node) = self.cluster.as_mut().filter(|node| node.failure_flags.is_unwritten) {
            node.save_failure_flags();
        }
        let Some(node) = self.cluster.as_ref().filter(|node| !node.file.is_syncing()) else { return };
        debug_assert!(!matches!(node.save_state, SaveState::Retrying(_)), "a retry has no running sync");
        if node.waits_for_disk() {
            // The error has been logged.
            let _ = self.begin_cluster_sync();
            return;
        }
        // After a failed fsync, only a new file can become durable.
        let is_retry = node.save_state.failure().is_some();
        if (!is_retry || self.write_cluster_config(SaveMode::BestEffort).is_ok())
            && let Some(node) = &mut self.cluster
        {
            node.save_state.on_sync_begun();
            node.file.begin_sync(None);
        }
    }

    /// Handles the result of the background sync if it has finished.
    pub(super) fn poll_cluster_sync(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        let Some(result) = node.file.poll_sync() else { return };
        let mode = if node.core.awaits_sync() { SaveMode::Required } else { SaveMode::BestEffort };
        if self.on_cluster_sync_finished(result, mode).is_ok() {
            self.run_cluster_actions();
            self.finish_revalidation();
        }
    }

    fn on_cluster_sync_finished(&mut self, result: io::Result<()>, mode: SaveMode) -> Result<(), String> {
        result.map_err(|error| self.on_cluster_save_failed(&error, mode))?;
        let facts = self.cluster_facts();
        let Some(node) = &mut self.cluster else { return Ok(()) };
        node.core.on_synced(&facts);
        if let Some(failure) = node.save_state.on_sync_succeeded() {
            log::info!("Writing {} succeeded after earlier failures.", self.config.cluster_config_file);
            // The retry has written the changes for which any messages were held back.
            if failure.mode == SaveMode::Required {
                self.mark_cluster_config_current();
            }
        }
        Ok(())
    }

    /// Records and logs the error, and returns its text.
    fn on_cluster_save_failed(&mut self, error: &io::Error, mode: SaveMode) -> String {
        let why = reason(error);
        let Some(node) = &mut self.cluster else { return why };
        let mode = if node.waits_for_disk() { SaveMode::Required } else { mode };
        let before = std::mem::replace(&mut node.save_state, SaveState::Failed(Failure { error: why.clone(), mode }));
        // Each tick retries the save, so a repeated error is not logged.
        if before.failure().is_none_or(|before| before.error != why || before.mode != mode) {
            let consequence = match mode {
                SaveMode::Required => "This node sends no cluster bus messages until the write succeeds.",
                SaveMode::BestEffort => "The write will be retried.",
            };
            log::warn!("Writing {} failed: {why}. {consequence}", self.config.cluster_config_file);
        }
        why
    }

    fn mark_cluster_config_current(&mut self) {
        debug_assert!(self.cluster.iter().all(|node| !node.waits_for_disk()), "a suspended node releases messages");
        self.send_held_back_messages();
        self.cluster.iter_mut().for_each(|node| node.file_state = FileState::Current);
    }

    pub(super) fn send_held_back_messages(&mut self) {
        let Some(FileState::Outdated { held_back }) = self.cluster.as_mut().map(|node| &mut node.file_state) else {
            return;
        };
        for (to, message) in std::mem::take(held_back) {
            self.send_message(&to, &message);
        }
    }
}
