//! The master's periodic replication work, which runs once a second, or ten times a second during FAILOVER.
//!
//! Adds PINGs to the stream, sends keepalive newlines to replicas waiting for an RDB, disconnects replicas that have
//! timed out, frees an unused backlog, starts delayed full syncs, and deletes an RDB file created only for replicas.
//! `repl::Replicas` decides what is due.
//!
//! Counterpart in C Redis: the master's half of `replicationCron`.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_coordination::repl::master::{PeerId, PeerState};

use super::sync::log_line;
use crate::Server;
use crate::client::clients::Clients;
use crate::exec::pause::PausePurpose;
use crate::replication::Replication;

const PERIOD_US: u64 = 1_000_000;
const FAILOVER_PERIOD_US: u64 = 100_000;

impl Replication {
    /// Restarts the timeout of each replica that has sent only empty lines since the last call. A replica sends those
    /// instead of acknowledgements while it loads an RDB, which can take longer than `repl-timeout`.
    fn record_keepalives(&mut self, clients: &mut Clients, now: Millis) {
        let ids: Vec<PeerId> = self.replicas.iter().map(|peer| peer.id).collect();
        for id in ids {
            let Some(client) = self.master.peer(id).and_then(|peer| clients.get_mut(peer.index)) else {
                continue;
            };
            let (received, requests) = (client.received, client.requests);
            let before = std::mem::replace(&mut client.link.get_or_insert_default().input_totals, (received, requests));
            if received > before.0 && requests == before.1 {
                self.replicas.on_keepalive(id, now);
            }
        }
    }
}

impl Server {
    /// Runs the master's periodic replication work, such as PINGs and replica timeouts, if it is due. Called from cron.
    pub fn master_cron(&mut self) {
        let now_us = self.clock.mono_us();
        self.continue_shutdown();
        if now_us < self.replication.master.next_cron_us {
            return;
        }
        let failing_over = self.replication.failover.is_active();
        self.replication.master.next_cron_us = now_us + if failing_over { FAILOVER_PERIOD_US } else { PERIOD_US };
        self.tick_failover();
        if self.persistence.loading.is_some() {
            return;
        }
        self.ping_replicas();
        let child = self.persistence.running_child();
        let waiting: Vec<PeerId> = self.replication.replicas.needing_keepalive(child).collect();
        waiting.into_iter().for_each(|id| self.replication.master.send_to_replica(&mut self.clients, id, b"\n"));
        if self.replication.replicas.iter().any(|peer| peer.state == PeerState::WaitBgsaveEnd) {
            self.persistence.log_sync_progress(&self.clock);
        }
        let now = self.clock.steady();
        self.replication.record_keepalives(&mut self.clients, now);
        for (id, line) in self.replication.replicas.timed_out(now, self.config.repl_timeout, child) {
            log_line(line);
            self.replication.master.close_peer(&mut self.clients, id);
        }
        self.expire_backlog();
        self.start_due_sync();
        self.remove_sync_file();
    }

    fn ping_replicas(&mut self) {
        let replication = &mut self.replication;
        if replication.is_replica() || !replication.is_propagating() {
            return;
        }
        let due = replication.replicas.ping_due(self.clock.steady(), self.config.repl_ping_replica_period);
        // During a failover, a Redis 7.0.15 replica waits for exactly the offset at which its master paused, so a PING
        // must not advance that offset.
        let is_stream_paused = replication.failover.holds_stream() && self.pause.is_on()
            || self.pause.is_on_for(PausePurpose::Failover) && self.cluster.is_some();
        if due && !is_stream_paused {
            self.feed_control_command(&[b"PING"]);
        }
    }

    fn expire_backlog(&mut self) {
        // Without a backlog, a snapshot has no offset. After a restart, even a long disconnected replica would then
        // appear to have newer data.
        if self.cluster.as_ref().is_some_and(|node| node.core.has_replicas()) || self.replication.group.is_on() {
            return;
        }
        let replication = &mut self.replication;
        if replication.is_replica() || !replication.backlog.is_active() || !replication.replicas.is_empty() {
            return;
        }
        let id = RunId::random(&mut self.ks.rng);
        let (now, ttl) = (self.clock.steady(), self.config.repl_backlog_ttl);
        let line = replication.replicas.expire_backlog(now, ttl, &mut replication.ids, &mut replication.backlog, id);
        if let Some(line) = line {
            log_line(line);
            self.refresh_effect_mask();
        }
    }

    /// Implements `rdb-del-sync-files`: without persistence, deletes the RDB file once it has been sent to the
    /// replicas.
    fn remove_sync_file(&mut self) {
        let no_persistence = self.config.save.is_empty() && !self.config.appendonly;
        let master = &mut self.replication.master;
        if !self.config.rdb_del_sync_files || !no_persistence || !master.file_for_replicas {
            return;
        }
        if self.replication.replicas.any_syncing() || self.persistence.child.is_some() {
            return;
        }
        self.replication.master.file_for_replicas = false;
        let path = self.config.snapshot_path();
        if path.exists() {
            log::info!("Deleting the RDB file that was saved for replicas, because persistence is off");
            self.bio.remove_in_background(&path);
        }
    }
}
