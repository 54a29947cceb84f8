//! The replica's side of replication: the driver of [`MasterLink`].
//!
//! Enters and leaves the replica role, executes the link's actions and feeds it input. Of the submodules, `connect`
//! handles the connection before the stream starts, `receive` the RDB, `stream` the commands, and `info` INFO and ROLE.
//!
//! Invariants: all actions are executed in order before the link gets more input. There is at most one connection to
//! the master: either one in `links` or, while the stream runs, a client with the `MASTER` flag.
//!
//! Counterpart in C Redis: `replicationSetMaster`, `replicationUnsetMaster`, the replica's half of `replicationCron`.

mod base_copy;
mod connect;
mod copy_back;
mod disk;
mod info;
mod local_expires;
mod presync_save;
mod probe;
mod receive;
mod socket_reader;
mod stream;
mod validate;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_coordination::cluster::nodes::Flags as NodeFlags;
use redstart_coordination::repl::ids::ReplRole;
use redstart_coordination::repl::replica::{Address, CloseReason, MasterNode, Settings};
use redstart_coordination::repl::{Action, Level, LogLine, MasterLink, RdbReplInfo, Resume, StreamStart};
use redstart_os::sys::log::{Role, set_role};
use redstart_store::call::{ClientIndex, ClientRef};
use redstart_store::config::{Config, MasterAddr};

use crate::Server;
use crate::client::Flags;
use crate::config::set_oom_score;
use crate::exec::blocking::UnblockReason;
use crate::exec::checks::SlowPathFlags;
use crate::replication::Replication;
use crate::replication::group::roles;
use crate::runtime::links::{LinkId, Released};
use crate::startup::notify_supervisor;
pub(super) use copy_back::CopyBack;
use disk::FsyncTracker;
pub use local_expires::LocalExpires;
use receive::IncomingRdb;

/// The state of a replica's link to its master.
pub struct ReplicaState {
    pub link: MasterLink,
    link_state: LinkState,
    /// The master of the last established connection, and the IP address at which it was reached.
    last_reached: Option<(Address, std::net::IpAddr)>,
    probe: probe::Probe,
    /// The first bytes of the replication stream, received together with the PSYNC reply or the end of the RDB.
    head: Vec<u8>,
    receiving: Option<IncomingRdb>,
    /// True once an RDB transfer has begun, which may have replaced the dataset.
    pub(super) has_begun_full_sync: bool,
    /// True if the stream has selected a database that does not exist on this server.
    lacks_database: bool,
    /// Why the connection to the master is being closed, if known.
    close_reason: Option<CloseReason>,
    /// The raw commands of a transaction from the master whose EXEC has not run yet. The replication offset does not
    /// include them.
    unapplied: Vec<u8>,
    on_disk: FsyncTracker,
    /// When the last warning was logged that the master's commands are being applied although writes to disk fail.
    disk_warning_at: Option<Millis>,
}

enum LinkState {
    None,
    Link(LinkId),
    /// The connection waits until the master confirms its address over a protected link of the cluster bus.
    Unconfirmed,
    /// The connection to the master after a diskless load, before the replication stream begins.
    Loaded(Released),
    Stream(ClientRef),
}

impl std::fmt::Debug for ReplicaState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReplicaState({}, {})", self.link.address(), self.link.role_state())
    }
}

impl ReplicaState {
    /// Returns true if the replication stream is being received from the master. A connection that is known to be
    /// closed counts as down at once, although it is freed only at the end of the event loop iteration.
    pub fn is_up(&self) -> bool {
        self.link.is_online() && self.close_reason.is_none()
    }

    /// Returns how out of date this replica's data is. See [`MasterLink::data_age`].
    pub fn data_age(&self, now: Millis) -> Option<i64> {
        self.link.data_age(now)
    }
}

fn link_settings(config: &Config) -> Settings {
    let given = |text: &[u8]| (!text.is_empty()).then(|| text.to_vec());
    Settings {
        user: given(config.masteruser.as_bytes()),
        password: given(&config.masterauth),
        fallback_password: given(&config.requirepass),
        listening_port: match config.replica_announce_port {
            0 if config.tls_replication && config.tls_port != 0 => config.tls_port,
            0 => config.port,
            port => port,
        },
        announce_ip: given(config.replica_announce_ip.as_bytes()),
        timeout_secs: config.repl_timeout,
    }
}

impl Replication {
    /// Returns the replication id and offset with which a demoted master requests a partial resync. These are normally
    /// its own, which the new master may know. If nothing has been written since startup, the id of the loaded RDB is
    /// used instead, because a server that replaced this one while it was down knows only that id.
    ///
    /// A master that is behind a replica needs a full sync, which keeps its snapshot as the pre-sync copy. An operator may
    /// have killed it to save that snapshot from a mistaken deletion.
    fn resume_point_as_master(&mut self) -> Option<Resume> {
        let is_unchanged = self.is_at_loaded_position();
        match self.resume_at_start.take().filter(|_| is_unchanged) {
            _ if self.restart.is_behind() => None,
            Some(saved) => {
                let has_diverged = self.ids.has_diverged_from(saved.id);
                self.ids.adopt(saved.id);
                if has_diverged {
                    self.ids.mark_diverged(saved.id);
                }
                Some(saved)
            }
            None => Some(Resume { id: self.ids.id, offset: self.backlog.offset(), db: None }),
        }
    }

    /// Returns true if this master has written nothing since it loaded its files, and has no replica yet.
    pub(crate) fn is_at_loaded_position(&self) -> bool {
        let is_current = |saved: Resume| saved.offset == self.backlog.offset() && saved.id == self.ids.second_id();
        self.resume_at_start.is_some_and(is_current) && self.backlog.is_active() && self.replicas.is_empty()
    }

    pub fn follows(&self, master: &MasterAddr) -> bool {
        let address = self.replica_state.as_ref().map(|replica| replica.link.address());
        address.is_some_and(|address| address.host == master.host && address.port == master.port)
    }

    /// Returns the replication offset up to which this server has applied the stream without skipping a command.
    pub(crate) fn complete_offset(&self) -> u64 {
        let offset = self.backlog.offset();
        self.replica_state.as_ref().map_or(offset, |replica| replica.link.complete_up_to(offset))
    }
}

impl Server {
    /// Makes this server a replica of `master` (REPLICAOF host port). Returns false if it already replicates from
    /// `master`.
    pub fn follow_master(&mut self, master: MasterAddr) -> bool {
        self.end_copy_back();
        if self.replication.follows(&master) {
            // The address is unchanged, but in a cluster it may now belong to a different node, so update the node id.
            self.update_master_node();
            self.run_master_link_actions();
            return false;
        }
        let now = self.clock.steady();
        let address = Address::new(&*master.host, master.port);
        self.config.replicaof = Some(master);
        if self.replication.replica_state.is_none() {
            self.update_lease_on_demotion();
            roles::on_demotion(self);
        }
        self.unblock_for_new_master();
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link.retarget(address, now);
        } else {
            let resume = self.replication.resume_point_as_master();
            self.replication.backlog.activate();
            self.begin_following(address, resume);
        }
        self.run_master_link_actions();
        true
    }

    /// Connects to the configured master at startup, trying a partial resync from the loaded RDB.
    pub fn follow_configured_master(&mut self) {
        let Some(master) = self.config.replicaof.clone() else { return };
        let resume = self.replication.resume_at_start.take();
        self.begin_following(Address::new(master.host, master.port), resume);
        self.run_master_link_actions();
    }

    fn begin_following(&mut self, address: Address, resume: Option<Resume>) {
        let link = MasterLink::new(address, link_settings(&self.config), resume, self.clock.steady());
        self.begin_with_link(link, LinkState::None);
    }

    fn begin_with_link(&mut self, link: MasterLink, link_state: LinkState) {
        self.replication.replica_state = Some(Box::new(ReplicaState {
            link,
            link_state,
            last_reached: None,
            probe: probe::Probe::default(),
            head: Vec::new(),
            receiving: None,
            has_begun_full_sync: false,
            lacks_database: false,
            close_reason: None,
            unapplied: Vec::new(),
            on_disk: FsyncTracker::default(),
            disk_warning_at: None,
        }));
        self.role_changed();
    }

    /// Promotes this server (REPLICAOF NO ONE). Returns false if it is already a master.
    pub fn stop_following(&mut self) -> bool {
        self.exec.cancel_deferred_role_change();
        self.config.replicaof = None;
        self.end_copy_back();
        self.replication.fix_group_position();
        let was_master = self.replication.replica_state.is_none();
        if was_master {
            self.close_restart_check();
        }
        self.become_master();
        self.update_lease_on_promotion(was_master);
        !was_master
    }

    /// Ends the link to the master, if there is one, and continues its stream under a new replication id.
    fn become_master(&mut self) {
        let Some(replica) = &mut self.replication.replica_state else { return };
        replica.link.stop(self.clock.steady());
        self.run_master_link_actions();
        self.replication.replica_state = None;
        let mut bytes = [0; RunId::LEN / 2];
        self.ks.rng.fill(&mut bytes);
        let replication = &mut self.replication;
        let line = replication.ids.shift(RunId::from_bytes(&bytes), replication.backlog.offset());
        replication.feed.restart();
        write_log(&line);
        // Disconnect this server's replicas, so that they learn the new replication id when they reconnect. They can
        // then resync partially.
        self.drop_replicas();
        self.role_changed();
        if self.config.appendonly {
            self.resume_aof();
        }
    }

    /// Updates all state that depends on the replication role.
    pub fn role_changed(&mut self) {
        self.replication.replica = self.replication.replica_state.is_some();
        set_role(if self.replication.replica { Role::Replica } else { Role::Master });
        // Ignore a failure to set the OOM score: it has been logged and must not prevent the role change.
        let _ = set_oom_score(self);
        if !self.replication.replica {
            self.replication.local_expires.clear(&self.bio);
        }
        roles::on_role_changed(self);
        self.apply_restart_state();
        self.refresh_replica_slow_path_flags();
        self.update_disk_error_flag();
        self.refresh_hide_expired();
        self.refresh_effect_mask();
    }

    /// Updates the flags that make a replica check commands before running them, such as read-only and stale. Must be
    /// called whenever the state of the master link or a related directive changes.
    pub fn refresh_replica_slow_path_flags(&mut self) {
        self.exec.set_flag(SlowPathFlags::READ_ONLY, self.is_read_only_replica());
        self.exec.set_flag(SlowPathFlags::STALE, self.refuses_stale_data());
    }

    pub fn is_read_only_replica(&self) -> bool {
        self.replication.replica_state.is_some() && self.config.is_read_only_as_replica()
    }

    pub fn refuses_stale_data(&self) -> bool {
        let is_link_down = self.replication.replica_state.as_ref().is_some_and(|replica| !replica.link.is_online());
        is_link_down && !self.config.replica_serve_stale_data
    }

    /// Unblocks clients when this server gets a new master. Blocking commands such as BLPOP cannot modify keys on a
    /// replica, and the ACKs that WAIT expects for the old stream will not arrive.
    fn unblock_for_new_master(&mut self) {
        self.end_ack_waits_for_new_role();
        if self.cluster.is_some() {
            // In a cluster, the slot's owner determines what happens to a blocked client: READONLY readers of this
            // shard's slots keep waiting, and the others are redirected.
            return self.owners_changed();
        }
        let waiting: Vec<ClientRef> = self
            .clients
            .open()
            .filter(|(_, c)| c.blocked.is_some())
            .map(|(client_index, c)| c.reference(client_index))
            .collect();
        for client_ref in waiting {
            if self.clients[client_ref.index].flags.contains(Flags::CAPA_REDIRECT) {
                self.redirect_blocked_to_master(client_ref);
                continue;
            }
            self.unblock(client_ref, UnblockReason::RoleChanged);
            self.clients[client_ref.index].flags.insert(Flags::CLOSE_AFTER_REPLY);
        }
    }

    /// Handles the timeouts, reconnection attempts and periodic ACKs of the link to the master. Called from cron.
    pub(crate) fn replica_cron(&mut self) {
        self.update_master_node();
        let now = self.clock.steady();
        let Some(replica) = &mut self.replication.replica_state else { return };
        self.replication.lease.file.retry();
        replica.link.tick(now);
        if let (Some(receiving), Some(progress)) = (&mut replica.receiving, replica.link.progress(now)) {
            receiving.log_progress(progress.total.max(0) as u64, self.clock.mono_us() / 1000);
        }
        let newline = replica.link.newline_due(now);
        if newline {
            self.send_to_master(b"\n");
        }
        self.run_master_link_actions();
        self.probe_silent_master();
    }

    /// Returns the replication fields for an RDB file or a shutdown record saved now.
    pub(crate) fn rdb_repl_info(&self) -> Option<RdbReplInfo> {
        let replication = &self.replication;
        let role = match &replication.replica_state {
            Some(replica) => ReplRole::Replica { stream_db: replica.link.stream_db() },
            None => ReplRole::Master { selected: replication.feed.selected().map(|db| db.0) },
        };
        let saved = RdbReplInfo::current(&replication.ids, &replication.backlog, role)?;
        if replication.is_starting_sync {
            // The receiver keeps this file as its snapshot, and may restart from it.
            return Some(RdbReplInfo { id: replication.ids.full_sync_id(), ..saved });
        }
        if self.cluster_refuses_sync() && replication.is_at_loaded_position() {
            // This restarted master still has the data that it loaded, and no replica knows its new id.
            return Some(RdbReplInfo { id: replication.ids.second_id(), ..saved });
        }
        // If this replica has skipped a command from its master, its data is incomplete. Save the run id in place of
        // the replication id: no master knows it, so a restart gets a full sync.
        let has_skipped = replication.replica_state.as_ref().is_some_and(|replica| replica.link.skipped_at.is_some());
        Some(if has_skipped { RdbReplInfo { id: self.identity.run_id, ..saved } } else { saved })
    }

    /// Restores the replication ids and offset of the data loaded at startup.
    pub(crate) fn restore_repl_info(&mut self, saved: Option<RdbReplInfo>) {
        let replication = &mut self.replication;
        let Some(saved) = saved else {
            replication.backlog.deactivate();
            replication.backlog.restart_at(0);
            return;
        };
        replication.resume_at_start = Some(Resume { id: saved.id, offset: saved.offset, db: Some(saved.stream_db) });
        if replication.is_replica() {
            replication.ids.adopt(saved.id);
            replication.backlog.restart_at(saved.offset);
            replication.backlog.activate();
        } else {
            replication.ids.resume_as_master(&saved);
            replication.backlog.rebase(saved.offset);
            replication.replicas.restart_ttl(self.clock.steady());
        }
        self.refresh_effect_mask();
    }

    /// In cluster mode, passes the master's node id to `MasterLink`. The caller must then call
    /// `run_master_link_actions`.
    fn update_master_node(&mut self) {
        let (Some(cluster), Some(replica)) = (&self.cluster, &mut self.replication.replica_state) else { return };
        let nodes = cluster.core.nodes();
        if let Some(master) = nodes.me().master.and_then(|master| nodes.get(master)) {
            let address_lost = master.flags.has(NodeFlags::NO_ADDRESS);
            let node = MasterNode { id: master.id, address_lost, replica_id: nodes.me().id };
            replica.link.expect_node(node, self.clock.steady());
        }
    }

    /// Executes the actions that the `MasterLink` state machine has queued, until none is left.
    pub(super) fn run_master_link_actions(&mut self) {
        while let Some(action) = self.replication.replica_state.as_mut().and_then(|replica| replica.link.take_action())
        {
            self.run_master_link_action(action);
        }
        self.refresh_replica_slow_path_flags();
    }

    fn run_master_link_action(&mut self, action: Action) {
        match action {
            Action::Log(line) => write_log(&line),
            Action::Connect(_) if self.replication.copy_back.is_some() => {}
            Action::Connect(address) => self.connect_to_master(&address),
            Action::Send(bytes) => self.send_to_master(&bytes),
            Action::Close => self.close_master_connection(),
            Action::BeginTransfer(kind) => {
                self.replication.replica_state.iter_mut().for_each(|replica| replica.has_begun_full_sync = true);
                self.begin_transfer(kind);
            }
            Action::AbortTransfer => self.replication.abort_transfer(),
            Action::Load => self.end_transfer_file(),
            Action::Online(start) => self.go_online(start),
            Action::Offline => self.replication.forget_unapplied(),
            Action::FailoverAccepted => self.on_failover_psync_reply(true),
            Action::FailoverRejected => self.on_failover_psync_reply(false),
            Action::SendCopy => self.send_copy(),
            Action::LeaveGroup => self.replication.group.leave(&self.config),
        }
    }

    fn go_online(&mut self, start: StreamStart) {
        let replication = &mut self.replication;
        match start {
            StreamStart::Continued { new_id, offset, .. } => {
                if let Some(id) = new_id {
                    replication.ids.rotate(id, offset);
                    self.drop_replicas();
                }
                let backlog = &mut self.replication.backlog;
                if !backlog.is_active() {
                    backlog.restart_at(offset);
                    backlog.activate();
                }
            }
            StreamStart::Loaded { id, offset, .. } => {
                let mut bytes = [0; RunId::LEN / 2];
                self.ks.rng.fill(&mut bytes);
                self.drop_replicas();
                let replication = &mut self.replication;
                replication.on_group_dataset_replaced();
                replication.ids.adopt(id.unwrap_or_else(|| RunId::from_bytes(&bytes)));
                replication.backlog.restart_at(offset);
                replication.backlog.activate();
                if self.config.appendonly {
                    self.resume_aof();
                }
            }
        }
        let (StreamStart::Continued { db, .. } | StreamStart::Loaded { db, .. }) = start;
        match &mut self.replication.copy_back {
            Some(progress) => *progress = CopyBack::Loaded,
            None => self.close_restart_check(),
        }
        self.begin_stream(db);
        self.record_applied_offset();
        self.update_cluster_data_state();
        notify_supervisor("STATUS=MASTER <-> REPLICA sync: Finished with success. Ready to accept connections\n");
    }

    /// Disconnects all replicas of this server.
    pub(super) fn drop_replicas(&mut self) {
        let all: Vec<ClientIndex> = self
            .clients
            .open()
            .filter(|(_, c)| c.flags.contains(Flags::REPLICA))
            .map(|(client_index, _)| client_index)
            .collect();
        all.into_iter().for_each(|client_index| self.kill_client(client_index));
    }
}

fn write_log(line: &LogLine) {
    match line.level {
        Level::Debug => log::debug!("{}", line.text),
        Level::Notice => log::info!("{}", line.text),
        Level::Warning => log::warn!("{}", line.text),
    }
}

/// Converts a Unix time in milliseconds to seconds, for use in a file name.
fn seconds(now: Millis) -> i64 {
    now.secs()
}
