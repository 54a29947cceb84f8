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

use redstart_base::errors::reason;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::call::ClientRef;

use crate::Server;

/// What happens if a write or a sync fails. The next cluster timer tick retries it in both modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SaveMode {
    /// The node continues.
    BestEffort,
    /// The node sends no bus messages meanwhile, because a message or the reply to an admin command depends on the state.
    Required,
}

impl Server {
    /// Writes pending changes to nodes.conf before replies and bus messages announce them. All changes of one event
    /// loop iteration share one write, because resharding tools pipeline many commands.
    #[inline]
    pub(crate) fn flush_cluster_config(&mut self) {
        if self.cluster.as_ref().is_some_and(|node| node.is_config_dirty || !node.admin_clients.is_empty()) {
            self.write_pending_cluster_config();
        }
    }

    fn write_pending_cluster_config(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        let admin_clients = std::mem::take(&mut node.admin_clients);
        if !node.is_config_dirty || node.waits_for_disk {
            return;
        }
        let mode = if admin_clients.is_empty() { SaveMode::BestEffort } else { SaveMode::Required };
        if self.write_cluster_config(mode).is_err() {
            // Close the clients whose admin commands were not saved to nodes.conf, so that they do not receive OK. This
            // is rare: the first admin command of this event loop iteration has just written the file successfully.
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
        if !node.is_config_dirty && node.save_error.is_none() || node.waits_for_disk {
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
        let written = node.file.write(&node.core, &facts).map_err(|error| self.on_cluster_save_failed(&error, mode));
        if let Some(node) = self.cluster.as_mut().filter(|node| !node.waits_for_disk) {
            node.is_config_dirty = false;
            self.send_held_back_messages();
        }
        written
    }

    /// Writes the state and begins the sync for which the cluster state machine waits.
    pub(super) fn begin_cluster_sync(&mut self) -> Result<(), String> {
        // An earlier sync would delay this one, and its completion must not be mistaken for that of this one.
        self.cluster.iter_mut().for_each(|node| node.file.abandon_sync());
        self.write_cluster_config(SaveMode::Required)?;
        if let Some(node) = &mut self.cluster {
            node.is_retrying = node.save_error.is_some();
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
        let Some(node) = self.cluster.as_ref().filter(|node| !node.file.is_syncing()) else { return };
        if node.waits_for_disk {
            // The error has been logged.
            let _ = self.begin_cluster_sync();
            return;
        }
        // After a failed fsync, only a new file can become durable.
        let is_retry = node.save_error.is_some();
        if (!is_retry || self.write_cluster_config(SaveMode::BestEffort).is_ok())
            && let Some(node) = &mut self.cluster
        {
            node.is_retrying = is_retry;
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
        if std::mem::take(&mut node.is_retrying) {
            log::info!("Writing {} succeeded after earlier failures.", self.config.cluster_config_file);
            node.save_error = None;
            // The retry has written the changes for which any messages were held back.
            if std::mem::take(&mut node.waits_for_disk) {
                node.is_config_dirty = false;
                self.send_held_back_messages();
            }
        }
        Ok(())
    }

    /// Records and logs the error, and returns its text.
    fn on_cluster_save_failed(&mut self, error: &io::Error, mode: SaveMode) -> String {
        let why = reason(error);
        let Some(node) = &mut self.cluster else { return why };
        let must_suspend = mode == SaveMode::Required && !node.waits_for_disk;
        node.waits_for_disk |= must_suspend;
        node.is_retrying = false;
        // Each tick retries the save, so a repeated error is not logged.
        if node.save_error.replace(why.clone()).as_ref() != Some(&why) || must_suspend {
            let consequence = match node.waits_for_disk {
                true => "This node sends no cluster bus messages until the write succeeds.",
                false => "The write will be retried.",
            };
            log::warn!("Writing {} failed: {why}. {consequence}", self.config.cluster_config_file);
        }
        why
    }

    pub(super) fn send_held_back_messages(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        for (to, message) in std::mem::take(&mut node.held_back) {
            self.send_message(&to, &message);
        }
    }
}
