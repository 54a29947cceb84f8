//! The driver of `repl::group`, which implements `min-replicas-to-ack`.
//!
//! This file holds the state and does the work of each event loop iteration. Of the submodules, `roles` handles
//! startup, elections and other changes of the role, `file` and `writer` store the record, `status` reports, and
//! `cluster` serves the cluster state machine.
//!
//! Invariants: output is held exactly while the directive is set and this server is a master. A master that cannot
//! commit writes does not change its dataset.
//!
//! Counterpart in C Redis: none.

pub(crate) mod cluster;
mod file;
pub(crate) mod roles;
mod status;
mod writer;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_coordination::cluster::Cluster;
use redstart_coordination::repl::group::{
    Access, Follower, Group, GroupAction, GroupId, LeaderFacts, Promotion, Record, Report, Store,
};
use redstart_coordination::repl::master::PeerState;
use redstart_coordination::repl::{Replicas, command};
use redstart_store::call::{CmdError, CmdResult};
use redstart_store::config::{AppendFsync, Config};

use crate::Server;
use crate::client::held_replies::HeldReplies;
use crate::exec::checks::SlowPathFlags;
use crate::persistence::aof::{Aof, AofOffset};
use crate::replication::Replication;
use file::GroupFile;

/// How long replies wait for replicas if `min-replicas-max-lag` is 0.
const DEFAULT_WAIT_MS: i64 = 10_000;
/// The interval at which the server checks the identity of the AOF, and repeats a failed write of the `data` line.
const AOF_CHECK_MS: i64 = 100;

const NOT_COMMITTED: CmdError = CmdError::Fixed(
    "MASTERDOWN Too few replicas confirm this master's data (min-replicas-to-ack). See ack_guarantee_reason in INFO.",
);

/// How much of an acknowledged write the AOF keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum AofMode {
    #[default]
    Unusable,
    Written,
    Fsynced,
}

#[derive(Debug, Default)]
pub struct AckGroup {
    /// Present while `min-replicas-to-ack` is set.
    core: Option<Group>,
    file: GroupFile,
    pub held: HeldReplies,
    answers: VecDeque<cluster::HeldAnswer>,
    access: Access,
    /// The online replicas that take part, as of the last event loop iteration.
    followers: Vec<Follower>,
    /// The host and port of each replica that this master has refused since it was last leading.
    refused: Vec<String>,
    aof: AofProgress,
    /// The result of `Cluster::group_problem`.
    cluster_problem: Option<String>,
    /// On a replica, the offset of the last ACK that was sent without a request.
    acked: u64,
    /// The last record of a server whose directive has been switched off. The configuration file may still have it.
    final_record: Option<Record>,
    /// The group in which the loaded snapshot was saved.
    pub snapshot_group: Option<GroupId>,
}

/// Tracks which writes have reached the AOF file. A master waits for that too, even if the disk is slow, so that its
/// files hold every acknowledged write when all nodes restart.
#[derive(Debug, Default)]
struct AofProgress {
    mode: AofMode,
    /// True while the `data` line on disk may still state a stronger mode.
    is_overstated: bool,
    /// The committed offset, which does not advance meanwhile.
    committed: Option<u64>,
    /// The INCR file at the last check.
    path: Option<PathBuf>,
    next_check: Millis,
    /// The replication offset up to which the writes are in the file.
    written: u64,
    /// An AOF offset that is not written yet, and the replication offset that it corresponds to.
    pending: Option<(AofOffset, u64)>,
}

impl AofProgress {
    /// Returns the replication offset up to which the AOF does not delay replies.
    fn advance(&mut self, aof: &Aof, last_write: u64) -> u64 {
        if self.mode == AofMode::Unusable || aof.written_offset() >= aof.end_offset() {
            (self.written, self.pending) = (last_write, None);
            return u64::MAX;
        }
        if let Some((_, offset)) = self.pending.take_if(|(end, _)| aof.written_offset() >= *end) {
            self.written = offset;
        }
        self.pending.get_or_insert((aof.end_offset(), last_write));
        self.written
    }
}

/// Returns how long a reply waits for replicas before its client is closed.
fn ack_wait_ms(config: &Config) -> i64 {
    if config.min_replicas_max_lag == 0 { DEFAULT_WAIT_MS } else { i64::from(config.min_replicas_max_lag) * 1_000 }
}

/// Returns how long a replica counts without sending an ACK. An idle replica sends one only about once a second.
fn max_silence_ms(config: &Config) -> i64 {
    ack_wait_ms(config) + 999
}

impl AckGroup {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.core.is_some()
    }

    pub fn core(&self) -> Option<&Group> {
        self.core.as_ref()
    }

    /// Returns the id of this server's group, outside a cluster.
    pub fn id(&self) -> Option<GroupId> {
        Some(self.core.as_ref()?.record().lineage()?.id)
    }

    /// Returns the group that this master continues without its id: it has switched the directive off, or has started a
    /// new group from that group's snapshot.
    fn predecessor(&self) -> Option<GroupId> {
        match self.core {
            Some(_) => self.snapshot_group.filter(|id| Some(*id) != self.id()),
            None => self.final_record.as_ref()?.group_id(),
        }
    }

    #[inline]
    pub fn rejects_writes(&self) -> bool {
        self.access != Access::All
    }

    /// Returns the error for a command that uses the dataset, if this master cannot serve it now.
    pub fn check_access(&self, is_write: bool) -> CmdResult {
        match self.access {
            Access::Reads | Access::Nothing if is_write => Err(CmdError::NoReplicas),
            Access::Nothing => Err(NOT_COMMITTED),
            Access::All | Access::Reads => Ok(()),
        }
    }

    /// Continues the background writes of the group file. A server without the directive can have one too.
    #[inline]
    pub fn poll_file(&mut self) {
        if self.file.is_pending() {
            self.file.writer.poll();
        }
    }

    fn collect_followers(&mut self, replicas: &Replicas, cluster: Option<&Cluster>, now: Millis) {
        // A node that the cluster has forgotten can still sync, but could not take part in an election.
        let is_known = |id: RunId| cluster.is_none_or(|cluster| cluster.nodes().find(id).is_some());
        let online = replicas.iter().filter(|peer| peer.state == PeerState::Online);
        self.followers.clear();
        self.followers.extend(online.filter_map(|peer| {
            let hello = peer.options.group.as_ref()?;
            Some(Follower {
                id: hello.report.record.id,
                session: hello.session,
                is_eligible: hello.is_eligible && peer.options.node_id.is_none_or(is_known),
                acked: peer.ack_offset,
                silent_ms: now.since(peer.ack_time),
            })
        }));
    }

    /// Keeps the `data` line of the group file current. `applied` is the result of `Replication::applied_offset`.
    fn track_aof(&mut self, aof: &Aof, config: &Config, applied: Option<u64>, now: Millis) {
        let Some(core) = &self.core else { return };
        if core.offset(applied) == Some(Report::RESTORED) && !config.appendonly {
            // The dataset of a restarted master equals its snapshot until the election.
            return;
        }
        let mode = match () {
            () if core.offset(applied).is_none() || aof.complete_file().is_none() => AofMode::Unusable,
            () if config.appendfsync == AppendFsync::Always && !config.no_appendfsync_on_rewrite => AofMode::Fsynced,
            () => AofMode::Written,
        };
        self.aof.is_overstated |= mode < self.aof.mode;
        let path = aof.complete_file().filter(|_| mode != AofMode::Unusable);
        // A short rewrite removes the previous file before the next check.
        let is_same_file = path.map(Path::as_os_str) == self.aof.path.as_deref().map(Path::as_os_str);
        if std::mem::replace(&mut self.aof.mode, mode) == mode && is_same_file && now < self.aof.next_check {
            return;
        }
        self.aof.next_check = now.plus(AOF_CHECK_MS);
        self.aof.path = path.map(Path::to_owned);
        self.file.set_data(path.and_then(|path| file::aof_identity(path, mode == AofMode::Fsynced)), core.record());
    }
}

impl Replication {
    /// Returns the offset of the dataset in the replication stream, or `None` if the dataset matches no offset.
    fn applied_offset(&self) -> Option<u64> {
        let Some(replica) = &self.replica_state else { return Some(self.last_write_offset()) };
        // A master that restarts from its AOF as a replica has no offset, but it has all its writes until it syncs.
        let is_restored = self.group.core.as_ref().is_some_and(|core| core.offset(Some(0)) == Some(Report::RESTORED));
        let restored = (is_restored && !replica.has_begun_full_sync).then_some(0);
        replica.link.offset().or(restored).filter(|_| !replica.link.is_loading() && replica.link.skipped_at.is_none())
    }

    /// Commits the writes that enough replicas have acknowledged, and returns the commands that can be served.
    fn advance_group(&mut self, config: &Config, cluster: Option<&Cluster>, now: Millis) -> Access {
        self.group.collect_followers(&self.replicas, cluster, now);
        let last_write = self.last_write_offset();
        let AckGroup { core: Some(core), file, followers, .. } = &mut self.group else { return Access::All };
        let acks = config.min_replicas_to_ack as usize;
        let facts = LeaderFacts { now, acks, max_silence_ms: max_silence_ms(config), last_write, followers };
        core.advance(&facts, file, |marker| {
            // Redis and Valkey replicas answer this with an ACK and ignore its text.
            self.backlog.append(&command(&[b"REPLCONF", b"GETACK", marker.to_string().as_bytes()]));
            self.backlog.offset()
        })
    }

    /// Makes the reply to a write command wait for replicas even if the command has changed nothing. On a master that has
    /// been replaced, a DEL of a missing key would otherwise succeed. `before` is the stream's offset before the command,
    /// or `None` if it was no write.
    #[inline]
    pub(crate) fn replicate_empty_write(&mut self, before: Option<u64>) {
        let Some(before) = before else { return };
        let is_leading = self.group.core.as_ref().is_some_and(Group::is_leading);
        if self.backlog.offset() == before && is_leading && !self.group.rejects_writes() {
            self.backlog.append(b"*1\r\n$4\r\nPING\r\n");
        }
    }
}

/// Executes the actions that the core has queued, and returns true if there were any.
fn run_actions(srv: &mut Server) -> bool {
    let mut has_run = false;
    while let Some(action) = srv.replication.group.core.as_mut().and_then(Group::take_action) {
        has_run = true;
        match action {
            GroupAction::CloseLinks => {
                if let Some(replica) = &mut srv.replication.replica_state {
                    replica.link.reconnect(srv.clock.steady());
                }
                srv.run_master_link_actions();
                srv.drop_replicas();
            }
            GroupAction::Connect => {
                if let Some(replica) = &mut srv.replication.replica_state {
                    replica.link.retry(srv.clock.steady());
                }
                srv.run_master_link_actions();
            }
            GroupAction::Lead(promotion) => {
                // The cluster logs its own forced promotions.
                if promotion == Promotion::Forced && srv.cluster.is_none() {
                    log::warn!(
                        "The guarantee of min-replicas-to-ack has ended: this server became the master without an \
                         election, so it may lack acknowledged writes. The guarantee applies again once enough replicas \
                         follow it."
                    );
                }
                if promotion == Promotion::Election && srv.cluster.is_none() {
                    // An unfinished FAILOVER of this server would keep its writes paused.
                    if srv.replication.failover.abort().is_ok() {
                        srv.run_failover_actions();
                    }
                    srv.stop_following();
                } else if srv.replication.is_replica() {
                    srv.stop_following();
                }
                srv.ensure_backlog();
                srv.replication.group.held.switch_on();
            }
        }
    }
    has_run
}

/// Sends a replica's ACK, or releases a master's committed replies. Called before the AOF and the replies are written.
pub(crate) fn update(srv: &mut Server) {
    run_actions(srv);
    let (now, applied) = (srv.clock.steady(), srv.replication.applied_offset());
    let replication = &mut srv.replication;
    if let AckGroup { core: Some(core), file, .. } = &mut replication.group {
        core.poll_store(file);
    }
    replication.group.track_aof(&srv.persistence.aof, &srv.config, applied, now);
    if let Some(replica) = &mut replication.replica_state {
        let offset = replication.group.core.as_ref().and_then(|core| core.offset(applied));
        let awaits_disk = replication.group.core.as_ref().is_some_and(Group::awaits_disk);
        let has_withheld = std::mem::replace(&mut replica.link.withholds_offset, awaits_disk);
        if let Some(offset) =
            offset.filter(|offset| !awaits_disk && (has_withheld || *offset != replication.group.acked))
        {
            replication.group.acked = offset;
            replica.link.send_ack(now);
            srv.run_master_link_actions();
        }
        return set_access(srv, Access::All);
    }
    let mut access = replication.advance_group(&srv.config, srv.cluster.as_ref().map(|node| &node.core), now);
    let last_write = replication.last_write_offset();
    let group = &mut replication.group;
    let written = group.aof.advance(&srv.persistence.aof, last_write);
    let mut committed = group.core.as_ref().and_then(Group::committed);
    if committed.is_some() {
        group.refused.clear();
    }
    group.aof.is_overstated &= group.file.is_pending();
    if group.aof.is_overstated {
        committed = committed.min(group.aof.committed);
    }
    group.aof.committed = committed;
    if group.file.has_outdated_data_line() || group.aof.is_overstated && group.file.writer.error.is_some() {
        // After a crash, the file would vouch for an AOF that lacks the writes from now on.
        access = Access::Nothing;
        committed = None;
    }
    // A new cluster node has no keys to protect. Tools read it and copy functions to it before it gets a replica.
    let has_no_slots = srv.cluster.as_ref().is_some_and(|node| !node.core.nodes().me().owns_slots());
    if has_no_slots && group.core.as_ref().is_some_and(|core| core.record().promised.is_none()) {
        (access, committed) = (Access::All, Some(u64::MAX));
    }
    group.held.release(&mut srv.clients, committed.map(|offset| offset.min(written).min(last_write)));
    let closed = group.held.close_late(&mut srv.clients, now.plus(-ack_wait_ms(&srv.config)));
    if closed > 0 {
        log::warn!(
            "Closed {closed} client connections, because too few replicas have acknowledged their writes in time \
             (min-replicas-to-ack). Those writes may be lost."
        );
    }
    set_access(srv, access);
    run_actions(srv);
}

fn set_access(srv: &mut Server, access: Access) {
    srv.exec.set_flag(SlowPathFlags::ACK_GROUP, true);
    let rejected = srv.replication.group.rejects_writes();
    srv.replication.group.access = access;
    if rejected == srv.replication.group.rejects_writes() {
        return;
    }
    srv.refresh_hide_expired();
    match srv.replication.group_problem(&srv.config).filter(|_| !rejected) {
        Some(problem) => log::warn!("Rejecting writes (min-replicas-to-ack): {problem}."),
        None if srv.replication.group.held.is_on() => log::info!("Accepting writes (min-replicas-to-ack)."),
        None => {}
    }
}
