//! When the cluster state is written and fsynced, and what a node does if that fails. `file` has the file operations.
//!
//! The event loop writes nodes.conf itself, so that a killed process loses no change and an admin command can report a
//! disk error. The fsyncs run in the background.
//!
//! Invariant: after a required write or an fsync has failed, the cluster state machine is suspended until a later state
//! is durable.
//!
//! Counterpart in C Redis: `clusterBeforeSleep`, `clusterSaveConfigOrDie`.

use std::io;

use redstart_base::errors::reason;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::call::ClientRef;

use crate::Server;

/// How to write nodes.conf, and what happens if the write fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SaveMode {
    /// If writing nodes.conf fails, the next cluster timer tick retries it.
    BestEffort,
    /// A vote request or the reply to an admin command depends on writing nodes.conf. If the write fails, the node
    /// sends no bus messages until a retry succeeds.
    Required,
    /// Like `Required`, and both files are then fsynced in the background.
    Background,
    /// Like `Background`, but the event loop waits for the fsyncs.
    Durable,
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
        if self.save_cluster_config(mode).is_err() {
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
        if (!node.admin_clients.is_empty() || self.save_cluster_config(SaveMode::Required).is_ok())
            && let Some(node) = &mut self.cluster
        {
            node.admin_clients.push(client);
        }
    }

    pub(super) fn save_cluster_config(&mut self, mode: SaveMode) -> Result<(), String> {
        let facts = self.cluster_facts();
        let Some(node) = &mut self.cluster else { return Ok(()) };
        let result = match mode {
            SaveMode::BestEffort | SaveMode::Required => node.file.write(&node.core, &facts),
            SaveMode::Background => {
                node.file.write(&node.core, &facts).and_then(|()| node.file.begin_sync(node.core.voters_text()))
            }
            SaveMode::Durable => {
                let _exempt = fsync::allow(Exemption::Command);
                node.file.write_durably(&node.core, &facts).map(|()| node.core.on_synced(&facts))
            }
        };
        node.is_retrying = node.waits_for_disk && mode == SaveMode::Background && result.is_ok();
        if node.is_retrying { Ok(()) } else { self.record_cluster_save(result, mode) }
    }

    /// Repeats a write that has failed. Called at each cluster tick.
    pub(super) fn retry_cluster_save(&mut self) {
        let Some(node) = self.cluster.as_ref().filter(|node| node.save_error.is_some() && !node.file.is_syncing())
        else {
            return;
        };
        let mode = if node.waits_for_disk { SaveMode::Background } else { SaveMode::BestEffort };
        // `record_cluster_save` logs the error.
        let _ = self.save_cluster_config(mode);
    }

    /// Reports a finished background sync to the cluster state machine.
    pub(super) fn poll_cluster_sync(&mut self) {
        let Some(node) = &mut self.cluster else { return };
        let Some(result) = node.file.poll_sync() else { return };
        let changes_status = std::mem::take(&mut node.is_retrying) || result.is_err();
        if changes_status && self.record_cluster_save(result, SaveMode::Background).is_err() {
            return;
        }
        let facts = self.cluster_facts();
        if let Some(node) = &mut self.cluster {
            node.core.on_synced(&facts);
        }
        self.run_cluster_actions();
        self.finish_revalidation();
    }

    fn record_cluster_save(&mut self, result: io::Result<()>, mode: SaveMode) -> Result<(), String> {
        let Some(node) = &mut self.cluster else { return Ok(()) };
        let saved = result.map_err(|error| reason(&error));
        let waits = mode != SaveMode::BestEffort && saved.is_err();
        let waited = std::mem::replace(&mut node.waits_for_disk, waits);
        let before = std::mem::replace(&mut node.save_error, saved.clone().err());
        let name = &self.config.cluster_config_file;
        match &saved {
            // Writing nodes.conf is retried at every cluster tick, and this error has already been logged.
            Err(why) if before.as_ref() == Some(why) && waited == waits => {}
            Err(why) if waits => {
                log::warn!(
                    "Writing {name} failed: {why}. This node sends no cluster bus messages until the write succeeds."
                )
            }
            Err(why) => log::warn!("Writing {name} failed: {why}. The write will be retried."),
            Ok(()) if before.is_some() => log::info!("Writing {name} succeeded after earlier failures."),
            Ok(()) => {}
        }
        if !waits {
            node.is_config_dirty = false;
            let held_back = std::mem::take(&mut node.held_back);
            held_back.iter().for_each(|(to, message)| self.send_message(to, message));
        }
        saved
    }
}
