//! SYNC and PSYNC: turns a connection into a replica and starts the child processes for full syncs.
//!
//! Counterpart in C Redis: `syncCommand`, `startBgsaveForReplication`, `updateSlavesWaitingBgsave`.

use redstart_base::ids::RunId;
use redstart_base::num;
use redstart_base::resp::ReplyBuf;
use redstart_coordination::repl::ids::{self, Decision, Request};
use redstart_coordination::repl::master::{
    AfterChild, Child, Config, FullSyncPlan, Job, Options, PeerId, SyncFacts, Target, create_backlog,
};
use redstart_coordination::repl::restart::Verdict;
use redstart_coordination::repl::{Level, LogLine};
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult};

use crate::Server;
use crate::client::Flags;
use crate::client::clients::Clients;
use crate::persistence::{ChildPurpose, Persistence};
use crate::replication::group::roles;
use crate::replication::master::Master;
use crate::replication::restart::BEHIND;

const BAD_OFFSET: CmdError = CmdError::Fixed("ERR value is not an integer or out of range");

/// Writes a log line produced by one of the I/O-free replication state machines in `repl`.
pub(crate) fn log_line(line: LogLine) {
    match line.level {
        Level::Debug => log::debug!("{}", line.text),
        Level::Notice => log::info!("{}", line.text),
        Level::Warning => log::warn!("{}", line.text),
    }
}

impl Persistence {
    /// Returns the kind of child process that is currently running.
    pub(super) fn running_child(&self) -> Child {
        match self.child.as_ref().map(|child| &child.purpose) {
            None if self.can_fork() => Child::None,
            Some(ChildPurpose::Snapshot { .. }) => Child::Disk,
            Some(ChildPurpose::Replicas) => Child::Sockets,
            Some(ChildPurpose::Rewrite(_) | ChildPurpose::Slots { .. }) | None => Child::Other,
        }
    }
}

impl Master {
    /// Appends bytes to a replica's reply buffer, which is sent before the RDB and the stream.
    pub(super) fn send_to_replica(&self, clients: &mut Clients, id: PeerId, bytes: &[u8]) {
        let Some(peer) = self.peer(id) else { return };
        if let Some(client) = clients.find(peer) {
            client.reply.raw(bytes);
            clients.schedule_write(peer.index);
        }
    }

    fn close_replica_with_error(&self, clients: &mut Clients, id: PeerId, text: &str) {
        self.send_to_replica(clients, id, format!("-ERR {text}\r\n").as_bytes());
        if let Some(peer) = self.peer(id)
            && let Some(client) = clients.find(peer)
        {
            client.flags.insert(Flags::CLOSE_AFTER_REPLY);
        }
    }

    /// Schedules a replica's connection to be closed.
    pub(super) fn close_peer(&self, clients: &mut Clients, id: PeerId) {
        if let Some(peer) = self.peer(id) {
            clients.close_asap(peer.index);
        }
    }
}

impl Server {
    /// Handles SYNC, or PSYNC if `psync` is set.
    pub fn sync(&mut self, call: &mut Call<'_>, psync: bool) -> CmdResult {
        let client_index = call.caller.client.index;
        if self.clients[client_index].flags.intersects(Flags::REPLICA | Flags::MONITOR) {
            return Ok(());
        }
        // Replicas send PSYNC. SYNC comes from tools such as `redis-cli --rdb`, which must work without a quorum.
        if psync && self.cluster_refuses_sync() {
            return Err(CmdError::Fixed(
                "NOMASTERLINK Can't SYNC: this master has restarted, and a replica may have newer data",
            ));
        }
        let name = self.clients[client_index].replica_name();
        match self.check_sync_after_restart(client_index, &name) {
            Verdict::Admit => {}
            Verdict::Refuse => return Err(BEHIND),
            Verdict::CopyBack => return Ok(()),
        }
        let options = self.clients[client_index].link.get_or_insert_default().options.clone();
        if psync && call.args.opt(3).is_some_and(|word| word.eq_ignore_ascii_case(b"failover")) {
            self.on_psync_failover(call, options.group.as_ref())?;
        }
        if psync || options.group.is_some() {
            let address = self.clients[client_index].replica_address();
            roles::admit_replica(self, options.group.as_ref(), &address)?;
        }
        let facts = SyncFacts {
            failing_over: self.replication.failover.is_active(),
            master_link_down: self.replication.replica_state.as_ref().is_some_and(|replica| !replica.link.is_online()),
            pending_output: self.clients[client_index].output_len() > 0 || call.reply.len() > call.reply.sent,
        };
        if let Some(refusal) = facts.refusal(&options) {
            return Err(CmdError::Fixed(refusal));
        }
        log::info!("Replica {name} asks for synchronization");
        if psync && self.try_partial_resync(call, &name)? {
            return Ok(());
        }
        self.stats.sync_full += 1;
        if self.config.repl_disable_tcp_nodelay {
            self.clients[client_index].stream.allow_delay(true);
        }
        self.register_replica_client(client_index);
        let (id, now) = (self.clients[client_index].id.0, self.clock.steady());
        self.replication.replicas.add_waiting(id, name, options, !psync, now);
        self.ensure_backlog();
        self.schedule_full_sync(id, call.reply);
        Ok(())
    }

    /// Sends a full sync to a Redstart server that has not sent PSYNC: the restarted master of this replica.
    pub(in crate::replication) fn begin_unrequested_full_sync(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        client.link.get_or_insert_default().options = Options::of_redstart();
        let (id, name) = (client.id.0, client.replica_name());
        self.stats.sync_full += 1;
        self.register_replica_client(client_index);
        self.replication.replicas.add_waiting(id, name, Options::of_redstart(), false, self.clock.steady());
        self.start_due_sync();
    }

    fn register_replica_client(&mut self, client_index: ClientIndex) {
        let client_ref = self.clients[client_index].reference(client_index);
        self.clients[client_index].flags.insert(Flags::REPLICA);
        self.replication.master.peers.push(client_ref);
        self.replication.ids.mark_served();
        self.update_client_memory(client_index);
    }

    /// Attempts a partial resync. Returns true if it was accepted.
    fn try_partial_resync(&mut self, call: &mut Call<'_>, name: &str) -> Result<bool, CmdError> {
        let Some(byte) = num::parse_i64(call.arg(2)) else {
            log::warn!("Replica {name} asks for synchronization but with a wrong offset");
            return Err(BAD_OFFSET);
        };
        let request = Request { id: call.arg(1), byte };
        let replication = &mut self.replication;
        let decision = ids::decide(&request, &replication.ids, &replication.backlog);
        decision.log(&request, name).into_iter().for_each(log_line);
        self.stats.sync_partial_err += u64::from(decision.is_failed_partial());
        let Decision::Continue { from, by, .. } = decision else { return Ok(false) };
        self.stats.sync_partial_ok += 1;
        let client_index = call.caller.client.index;
        let options = self.clients[client_index].link.get_or_insert_default().options.clone();
        call.reply.raw(ids::continue_line(by.continued_id(&replication.ids), options.psync2).as_bytes());
        let padding = replication.backlog.padding_from(from).unwrap_or_default();
        call.reply.raw(&padding);
        let (id, from, now) = (call.caller.client.id.0, from + padding.len() as u64, self.clock.steady());
        replication.replicas.add_continued(id, name.to_owned(), options, from, &mut replication.backlog, now);
        self.register_replica_client(client_index);
        self.clients.schedule_write(client_index);
        // Clients in WAIT requested ACKs while this replica was disconnected, so request them again.
        let master = &mut self.replication.master;
        master.wants_acks |= !master.waiters.is_empty();
        Ok(true)
    }

    /// Creates the backlog under a new replication id if there is none yet.
    pub(in crate::replication) fn ensure_backlog(&mut self) {
        let id = RunId::random(&mut self.ks.rng);
        let replication = &mut self.replication;
        if let Some(line) = create_backlog(&mut replication.ids, &mut replication.backlog, id) {
            log_line(line);
            replication.feed.restart();
            self.refresh_effect_mask();
        }
    }

    fn sync_config(&self) -> Config {
        // A replica without a link serves only its restarted master, so it need not wait for further replicas.
        let is_link_down = self.replication.replica_state.as_ref().is_some_and(|replica| !replica.link.is_online());
        Config {
            diskless: self.config.repl_diskless_sync,
            delay_secs: if is_link_down { 0 } else { i64::from(self.config.repl_diskless_sync_delay) },
            max_replicas: self.config.repl_diskless_sync_max_replicas as usize,
            has_field_ttls: self.ks.has_expiring_hashes(),
        }
    }

    /// Arranges a full sync for a new replica: it joins one in progress, starts a new one, or waits for a later one.
    /// `reply` is the replica's reply buffer.
    fn schedule_full_sync(&mut self, id: PeerId, reply: &mut ReplyBuf) {
        let (child, config) = (self.persistence.running_child(), self.sync_config());
        let replication = &mut self.replication;
        let (plan, lines) =
            replication.replicas.plan_full_sync(id, child, &config, &replication.ids, &mut replication.backlog);
        lines.into_iter().for_each(log_line);
        match plan {
            FullSyncPlan::Joined { line, .. } => reply.raw(line.unwrap_or_default().as_bytes()),
            FullSyncPlan::Waits => {}
            FullSyncPlan::Start(job) => self.start_sync(&job),
        }
    }

    /// Starts the child process that writes the RDB for the replicas waiting for a full sync, if that sync is due.
    pub fn start_due_sync(&mut self) {
        if self.replication.replicas.is_empty() || self.between_units().is_none() {
            return;
        }
        let (child, config) = (self.persistence.running_child(), self.sync_config());
        if let Some(job) = self.replication.replicas.due_job(self.clock.steady(), child, &config) {
            log_line(job.log());
            self.start_sync(&job);
        }
    }

    fn start_sync(&mut self, job: &Job) {
        // Do not fork during a transaction or script. The replicas keep waiting, and cron retries.
        let Some(between) = self.between_units() else { return };
        self.replication.ids.begin_full_sync(&mut self.ks.rng);
        self.replication.is_starting_sync = true;
        // The snapshot covers everything already in the replication stream. A replica that loads it has no database
        // selected, so the code below forces a SELECT before the next write.
        let started = match job.target {
            Target::Disk => self.bgsave(),
            Target::Sockets => self.start_transfer(&between, job),
        };
        let replication = &mut self.replication;
        replication.is_starting_sync = false;
        if started.is_err() {
            let (ids, text) = replication.replicas.failed_to_start();
            log::warn!("BGSAVE for replication failed");
            ids.into_iter()
                .for_each(|id| self.replication.master.close_replica_with_error(&mut self.clients, id, text));
            return;
        }
        let (has_field_ttls, has_producers) = (self.ks.has_expiring_hashes(), self.ks.has_stream_producers());
        if has_field_ttls && !replication.master.warned_about_old_replicas {
            log::warn!(
                "The dataset contains hashes with field expiration. Replicas older than Redis 7.4 or Valkey 9 \
                 cannot load it and will keep requesting a full sync."
            );
        }
        if has_producers && !replication.master.warned_about_old_replicas {
            log::warn!(
                "The dataset contains streams with idempotent producers. Valkey replicas and replicas older than \
                 Redis 8.6 cannot load it and will keep requesting a full sync."
            );
        }
        let has_arrays = self.ks.has_arrays();
        if has_arrays && !replication.master.warned_about_old_replicas {
            log::warn!(
                "The dataset contains arrays. Valkey replicas and replicas older than Redis 8.8 cannot load it and \
                 will keep requesting a full sync."
            );
        }
        replication.master.warned_about_old_replicas = has_field_ttls || has_producers || has_arrays;
        // Mark the RDB file as written for replicas. `remove_sync_file` deletes only such a file, and only without save
        // points.
        replication.master.file_for_replicas = job.target == Target::Disk;
        let lines = replication.replicas.started(job, &replication.ids, &mut replication.backlog);
        replication.feed.restart();
        for (id, line) in lines {
            self.replication.master.send_to_replica(&mut self.clients, id, line.as_bytes());
        }
    }

    /// Handles the exit of a child that may have written an RDB for replicas.
    pub fn sync_child_done(&mut self, saved: bool, target: Target) {
        self.close_sync_pipe();
        let now = self.clock.steady();
        for (id, what, line) in self.replication.replicas.child_done(saved, target, now) {
            log_line(line);
            match what {
                AfterChild::Fail | AfterChild::Close => self.replication.master.close_peer(&mut self.clients, id),
                AfterChild::SendFile => {
                    self.replication.master.start_rdb_file_transfer(&mut self.clients, &self.config, id)
                }
                AfterChild::Streamed => self.replication.master.send_to_replica(&mut self.clients, id, b""),
            }
        }
    }

    /// Handles the disconnection of a replica that was waiting for the running child, and kills the child if its output
    /// is no longer needed.
    pub(super) fn on_syncing_replica_lost(&mut self, id: PeerId) {
        let others = self.replication.replicas.another_waits(id);
        match self.persistence.running_child() {
            Child::Disk if !others && self.config.save.is_empty() => self.persistence.stop_save_child(&self.bio),
            Child::Sockets => self.remove_pipe_replica(id),
            _ => {}
        }
    }
}
