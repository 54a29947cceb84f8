//! The driver of [`RestartCheck`]: refuses clients and replicas while this master is behind one of its replicas.
//!
//! Invariants: only this file sets `SlowPathFlags::BEHIND` and `PausePurpose::Restart`. A demotion suspends the check,
//! and only a sync ends it, so a server that is promoted again without new data is still behind.
//!
//! Counterpart in C Redis: none.

use redstart_coordination::repl::restart::{Claim, DATA_REFUSAL, Loaded, RECONNECT_MS, RestartCheck, Verdict};
use redstart_coordination::sentinel::HELLO_CHANNEL;
use redstart_store::call::{ClientIndex, CmdError};
use redstart_store::pubsub::Kind;

use super::master::log_line;
use super::replica::CopyBack;
use crate::Server;
use crate::exec::checks::SlowPathFlags;
use crate::exec::pause::{PausePurpose, PauseScope};

impl Server {
    /// A cluster and an acknowledgement group have their own protocols for a restarted master.
    pub(super) fn uses_restart_check(&self) -> bool {
        self.cluster.is_none() && !self.replication.group.is_on()
    }

    /// Begins the check, if this server starts as a master after a crash. Call this when the data has been loaded.
    pub(crate) fn begin_restart_check(&mut self) {
        let Some(loaded) = self.persistence.loaded_after_crash else { return };
        if !self.uses_restart_check() || self.replication.is_replica() {
            return;
        }
        let now = self.clock.steady();
        self.replication.restart = RestartCheck::open(loaded, now);
        // Such a snapshot shows that the master had replicas. A write would be lost if one of them is ahead.
        if matches!(loaded, Loaded::Snapshot { position: Some(_), .. }) {
            self.pause_clients(PausePurpose::Restart, PauseScope::Writes, now.plus(RECONNECT_MS));
        }
    }

    /// Returns what this replica tells its master in the next handshake.
    pub(super) fn restart_claim(&self) -> Option<Claim> {
        let replica = self.replication.replica_state.as_ref().filter(|_| self.uses_restart_check())?;
        let (id, age_ms) = replica.link.followed(self.clock.steady())?;
        Some(Claim {
            id,
            offset: self.replication.backlog.offset_before_messages(),
            age_ms,
            has_data: self.ks.total_keys() > 0 || !self.functions.libraries().is_empty(),
            is_watched: self.config.is_eligible_replica() && self.pubsub.subscribers(Kind::Channel, HELLO_CHANNEL) > 0,
            has_diverged: self.replication.ids.has_diverged_from(id),
        })
    }

    /// Decides whether this master may serve a client's SYNC or PSYNC. `name` is the client's address as a replica.
    pub(super) fn check_sync_after_restart(&mut self, client_index: ClientIndex, name: &str) -> Verdict {
        if !self.replication.restart.is_closed() {
            self.tick_restart_check();
        }
        if self.replication.restart.is_closed() || self.replication.is_replica() {
            return if self.is_behind_replica() { Verdict::Refuse } else { Verdict::Admit };
        }
        let claim = self.clients[client_index].link.as_ref().and_then(|link| link.options.claim);
        let verdict = self.replication.restart.on_sync(self.clock.steady(), claim, name);
        if verdict == Verdict::CopyBack {
            self.replication.copy_back = Some(CopyBack::Chosen(self.clients[client_index].reference(client_index)));
        }
        self.apply_restart_state();
        verdict
    }

    /// Applies the time limits of the check, and advances a copy-back. Called in every event loop iteration.
    #[inline]
    pub(crate) fn poll_restart_check(&mut self) {
        if self.replication.copy_back.is_some() {
            self.continue_copy_back();
        }
        if !self.replication.restart.is_closed() {
            self.tick_restart_check();
        }
    }

    #[cold]
    fn tick_restart_check(&mut self) {
        if !self.uses_restart_check() && !self.replication.restart.is_behind() {
            return self.close_restart_check();
        }
        let replication = &mut self.replication;
        let id = (!replication.is_replica()).then_some(replication.ids.id);
        replication.restart.tick(self.clock.steady(), id, i64::from(self.config.repl_timeout) * 1_000);
        self.apply_restart_state();
    }

    pub(super) fn close_restart_check(&mut self) {
        self.replication.restart.close();
        self.apply_restart_state();
    }

    /// Returns true if this server refuses clients, because it has restarted with older data than a replica.
    pub(crate) fn is_behind_replica(&self) -> bool {
        self.exec.has_flag(SlowPathFlags::BEHIND)
    }

    /// Returns the data that this master has loaded after a crash, if it is unchanged and a replica may yet prove newer.
    pub(crate) fn unconfirmed_data(&self) -> Option<Loaded> {
        let is_unchanged = self.exec.total_changes == 0 && !self.persistence.aof.differs_from_stream;
        self.replication.restart.unconfirmed().filter(|_| is_unchanged && !self.replication.is_replica())
    }

    /// Returns true if a shutdown should keep the snapshot. A new one of outdated data would look recent to the next start.
    pub(crate) fn keeps_snapshot_of_crash(&self) -> bool {
        let path = self.config.snapshot_path();
        self.is_behind_replica()
            || matches!(self.unconfirmed_data(), Some(Loaded::Snapshot { .. }))
                && path == self.persistence.aof.configured_snapshot()
                && path.is_file()
    }

    /// Must be called after each input to the check, and after each role change.
    pub(super) fn apply_restart_state(&mut self) {
        while let Some(line) = self.replication.restart.take_log_line() {
            // A demoted server serves its new master's data next, whatever the check has concluded.
            if self.config.replicaof.is_none() {
                log_line(line);
            }
        }
        let is_behind = self.replication.restart.is_behind() && self.config.replicaof.is_none();
        if is_behind == self.is_behind_replica() {
            return;
        }
        self.exec.set_flag(SlowPathFlags::BEHIND, is_behind);
        self.refresh_hide_expired();
        if is_behind {
            self.unpause_clients(PausePurpose::Restart);
            self.drop_replicas();
        }
    }
}

/// The reply to data commands and to PSYNC while this master is behind.
pub(crate) const BEHIND: CmdError = CmdError::Fixed(DATA_REFUSAL);
