//! [`Replicas`]: the master's state for each of its replicas.
//!
//! Tracks each replica from SYNC until it is online, decides when to fork a child for a full sync and which replicas
//! share it, counts acknowledged offsets (for WAIT, `min-replicas-to-write`, FAILOVER and SHUTDOWN), and detects
//! timeouts. The driver performs all I/O and identifies replicas by opaque ids.
//!
//! Invariants: a replica that needs the stream holds a [`Cursor`] from the moment its snapshot is taken, so no write is
//! lost between snapshot and stream; [`Replicas::remove`] releases the cursor. All replicas of one child start at the
//! same offset.
//!
//! Counterpart in C Redis: `syncCommand` and what follows it, `startBgsaveForReplication`, `updateSlavesWaitingBgsave`,
//! `replicationCountAcksByOffset`, `refreshGoodSlavesCount`, the master's half of `replicationCron`.

mod options;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;

use super::ids::{Ids, full_resync_line};
use super::{Backlog, Cursor, LogLine};
pub use options::{Acked, Filter, Options, Replconf};

/// An opaque id that the server assigns to a replica's connection.
pub type PeerId = u64;

/// The replication state of a replica, as seen by its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    WaitBgsaveStart,
    WaitBgsaveEnd,
    SendBulk,
    Online,
    /// The replica requested only the RDB, which has been sent.
    RdbTransmitted,
}

impl PeerState {
    /// Returns the name used in INFO. INFO omits a replica whose state name is empty.
    pub fn name(self) -> &'static str {
        match self {
            PeerState::WaitBgsaveStart | PeerState::WaitBgsaveEnd => "wait_bgsave",
            PeerState::SendBulk => "send_bulk",
            PeerState::Online => "online",
            PeerState::RdbTransmitted => "",
        }
    }
}

/// The kind of child process that is currently running, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Child {
    None,
    /// The child writes an RDB file, for replication or any other reason.
    Disk,
    /// The child streams an RDB to replicas (diskless sync).
    Sockets,
    /// Any other child, such as an AOF rewrite.
    Other,
}

/// The destination of a snapshot for replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Disk,
    Sockets,
}

/// The settings that affect full syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// `repl-diskless-sync`. The next two fields are `repl-diskless-sync-delay` and `repl-diskless-sync-max-replicas`.
    pub diskless: bool,
    pub delay_secs: i64,
    pub max_replicas: usize,
    /// True if any hash has field TTLs, which Redis and Valkey encode differently in an RDB.
    pub has_field_ttls: bool,
}

/// A child process to start for a full sync, and the replicas that it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    pub target: Target,
    pub filter: Filter,
    pub peers: Vec<PeerId>,
}

impl Job {
    pub fn log(&self) -> LogLine {
        let target = if self.target == Target::Sockets { "replicas sockets" } else { "disk" };
        LogLine::notice(format!("Starting BGSAVE for SYNC with target: {target}"))
    }
}

/// How a replica that needs a full sync gets its snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FullSyncPlan {
    /// The replica shares the snapshot that the running child process is already writing. Send `line` to the replica,
    /// if there is one (SYNC has no reply).
    Joined { offset: u64, line: Option<String> },
    /// The replica waits for the running child process to exit, or for more replicas to arrive. [`Replicas::due_job`]
    /// reports when to start the snapshot for it.
    Waits,
    /// Fork a child process for this snapshot now, then call [`Replicas::started`] or [`Replicas::failed_to_start`].
    Start(Job),
}

/// What to do with a replica after the child process that wrote its full sync snapshot has exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AfterChild {
    /// Close the connection, because the save failed.
    Fail,
    /// Send the RDB file to the replica (`$<length>`, then the contents), then call [`Replicas::bulk_sent`].
    SendFile,
    /// The diskless transfer is complete. Start sending the replication stream at the replica's first ACK, or now if
    /// that ACK has already arrived.
    Streamed,
    /// Close the connection, because the replica requested only the RDB.
    Close,
}

/// The result of processing a REPLCONF ACK from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    Recorded,
    /// The replica has loaded its snapshot, so the server starts sending it the replication stream.
    StartStream,
    /// The replica has loaded the RDB, but the server has not yet seen the snapshot child process exit. The caller
    /// checks whether the child has exited and calls `ack` again. If the child is still running, this ACK takes effect
    /// when it exits.
    CheckChild,
    /// No replica has this id.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Peer {
    pub id: PeerId,
    /// `host:port` for the log.
    pub name: String,
    pub options: Options,
    /// True if the replica used SYNC instead of PSYNC, so it gets no `+FULLRESYNC` reply and sends no ACKs.
    pub old_protocol: bool,
    pub state: PeerState,
    /// The highest offset that the replica has acknowledged; 0 before its first ACK.
    pub ack_offset: u64,
    has_acked: bool,
    /// The highest offset that the replica has reported as fsynced, if any.
    pub(crate) disk_offset: Option<u64>,
    pub ack_time: Millis,
    requested_at: Millis,
    /// The replication offset at which the replica's snapshot was taken. The replica receives the stream from there.
    initial_offset: u64,
    cursor: Option<Cursor>,
    /// True if the replica is online but gets no stream data until its first ACK.
    waits_for_ack: bool,
    /// True if the replica acknowledged its snapshot before the server saw the snapshot child process exit.
    loaded: bool,
    /// The time of the last partial write during a diskless transfer; `None` once the write has completed.
    stuck_since: Option<Millis>,
}

impl Peer {
    /// Returns INFO's `lag`, in seconds.
    pub fn lag_secs(&self, now: Millis) -> i64 {
        if self.state == PeerState::Online { now.since(self.ack_time) / 1_000 } else { 0 }
    }

    /// Returns the replica's read position in the backlog, or `None` if the replication stream may not be sent to it
    /// yet.
    pub fn streams_from(&self) -> Option<Cursor> {
        self.cursor.filter(|_| self.state == PeerState::Online && !self.waits_for_ack)
    }

    /// Returns what this replica's snapshot omits and which encoding it uses. Valkey's encoding is used only for
    /// diskless transfers to Valkey replicas. An RDB file never uses it, because the file is also this server's own
    /// snapshot.
    fn rdb_filter(&self, config: &Config) -> Filter {
        let for_valkey = config.has_field_ttls && self.options.valkey && self.options.eof;
        Filter { for_valkey, ..self.options.filter }
    }

    /// Returns the replica's read position in the backlog, even during a full sync. Used for memory accounting.
    pub fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }
}

/// The server and client state that determines whether SYNC or PSYNC is rejected outright.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncFacts {
    pub failing_over: bool,
    /// True if this server is a replica whose own master link is down.
    pub master_link_down: bool,
    pub pending_output: bool,
}

impl SyncFacts {
    /// Returns the error to reply with, without the leading `-`, if the sync must be rejected.
    pub fn refusal(&self, options: &Options) -> Option<&'static str> {
        if self.failing_over {
            Some("NOMASTERLINK Can't SYNC while failing over")
        } else if self.master_link_down {
            Some("NOMASTERLINK Can't SYNC while not connected with my master")
        } else if self.pending_output {
            Some("ERR SYNC and PSYNC are invalid with pending output")
        } else if options.filter.is_any() && !options.eof {
            Some("ERR Filtered replica requires EOF capability")
        } else {
            None
        }
    }
}

/// Activates the backlog under a new replication id before the first full sync. Returns `None` if it is already active.
pub fn create_backlog(ids: &mut Ids, backlog: &mut Backlog, new: RunId) -> Option<LogLine> {
    if backlog.is_active() {
        return None;
    }
    ids.change(new);
    backlog.activate();
    Some(LogLine::notice(format!(
        "Replication backlog created, my new replication IDs are '{}' and '{}'",
        ids.id,
        ids.second_id()
    )))
}

#[derive(Debug, Default)]
pub struct Replicas {
    peers: Vec<Peer>,
    last_ping: Millis,
    /// When the last replica disconnected.
    no_replicas_since: Millis,
}

impl Replicas {
    pub fn new(now: Millis) -> Replicas {
        Replicas { peers: Vec::new(), last_ping: now, no_replicas_since: now }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter()
    }

    pub fn len(&self) -> usize {
        self.peers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    pub fn get(&self, id: PeerId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// Returns a replica mutably, to change its options or name while it is connected.
    pub(crate) fn get_mut(&mut self, id: PeerId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    fn push(&mut self, id: PeerId, name: String, options: Options, now: Millis) -> &mut Peer {
        debug_assert!(self.get(id).is_none());
        self.peers.push(Peer {
            id,
            name,
            options,
            old_protocol: false,
            state: PeerState::WaitBgsaveStart,
            ack_offset: 0,
            has_acked: false,
            disk_offset: None,
            ack_time: now,
            requested_at: now,
            initial_offset: 0,
            cursor: None,
            waits_for_ack: false,
            loaded: false,
            stuck_since: None,
        });
        self.peers.last_mut().expect("a replica was just added")
    }

    /// Adds a replica whose partial resync from offset `from` was accepted by `ids::decide`. It is online immediately.
    pub fn add_continued(
        &mut self,
        id: PeerId,
        name: String,
        options: Options,
        from: u64,
        backlog: &mut Backlog,
        now: Millis,
    ) {
        let cursor = backlog.attach(from);
        let peer = self.push(id, name, options, now);
        peer.state = PeerState::Online;
        peer.cursor = Some(cursor);
    }

    /// Adds a replica that needs a full sync. Call [`Replicas::plan_full_sync`] next.
    pub fn add_waiting(&mut self, id: PeerId, name: String, options: Options, old_protocol: bool, now: Millis) {
        self.push(id, name, options, now).old_protocol = old_protocol;
    }

    /// Decides how a newly added replica gets its snapshot.
    pub fn plan_full_sync(
        &mut self,
        id: PeerId,
        child: Child,
        config: &Config,
        ids: &Ids,
        backlog: &mut Backlog,
    ) -> (FullSyncPlan, Vec<LogLine>) {
        let waits = |text: &str| (FullSyncPlan::Waits, vec![LogLine::notice(text)]);
        match child {
            Child::Disk => match self.join(id, ids, backlog) {
                Some(joined) => (joined, vec![LogLine::notice("Waiting for end of BGSAVE for SYNC")]),
                None => waits("Can't attach the replica to the current BGSAVE, so it waits for the next one"),
            },
            Child::Sockets => waits("Current BGSAVE has socket target. Waiting for next BGSAVE for SYNC"),
            Child::None | Child::Other => {
                let Some(peer) = self.get(id) else { return (FullSyncPlan::Waits, Vec::new()) };
                if config.diskless && peer.options.eof && config.delay_secs > 0 {
                    return waits("Delay next BGSAVE for diskless SYNC");
                }
                if child == Child::Other {
                    return waits("The snapshot for the replica will start when the running child process has ended");
                }
                let job = self.job(peer.rdb_filter(config), config);
                let line = job.log();
                (FullSyncPlan::Start(job), vec![line])
            }
        }
    }

    /// Lets a replica share the snapshot that the running child process is writing for another replica. Both must have
    /// requested the same RDB contents and have compatible capabilities. A replica that needs the replication stream
    /// cannot join an `rdb-only` replica, because the writes since that snapshot were not retained.
    fn join(&mut self, id: PeerId, ids: &Ids, backlog: &mut Backlog) -> Option<FullSyncPlan> {
        let wanted = self.get(id)?.options.clone();
        let fits = |peer: &&Peer| {
            peer.state == PeerState::WaitBgsaveEnd
                && (!peer.options.rdb_only || wanted.rdb_only)
                && (wanted.eof || !peer.options.eof)
                && (wanted.psync2 || !peer.options.psync2)
                && peer.options.filter == wanted.filter
                // A Valkey replica may share only an RDB file that is being written for another Valkey replica. Only
                // such a file is known to use an encoding that all servers can read.
                && (peer.options.valkey || !wanted.valkey)
        };
        let offset = self.peers.iter().find(fits)?.initial_offset;
        let line = self.get_mut(id)?.setup_full_resync(offset, ids, backlog);
        Some(FullSyncPlan::Joined { offset, line })
    }

    /// Returns the snapshot job for all waiting replicas that need the RDB contents and encoding given by `filter`.
    fn job(&self, filter: Filter, config: &Config) -> Job {
        let waiting =
            self.peers.iter().filter(|p| p.state == PeerState::WaitBgsaveStart && p.rdb_filter(config) == filter);
        let all_eof = waiting.clone().all(|peer| peer.options.eof);
        let sockets = (config.diskless || filter.is_any()) && all_eof;
        let target = if sockets { Target::Sockets } else { Target::Disk };
        Job { target, filter, peers: waiting.map(|peer| peer.id).collect() }
    }

    /// Returns the full sync snapshot to start now, if any. Called every second and when a child process has exited.
    pub fn due_job(&self, now: Millis, child: Child, config: &Config) -> Option<Job> {
        if child != Child::None {
            return None;
        }
        let first = self.peers.iter().find(|peer| peer.state == PeerState::WaitBgsaveStart)?;
        let job = self.job(first.rdb_filter(config), config);
        let waited = job.peers.iter().filter_map(|id| self.get(*id)).map(|peer| now.since(peer.requested_at)).max();
        let enough = config.max_replicas > 0 && job.peers.len() >= config.max_replicas;
        (!config.diskless || enough || waited >= Some(config.delay_secs * 1_000)).then_some(job)
    }

    /// Records that the snapshot child process of `job` was forked at the current offset, and retains the replication
    /// stream from there for the job's replicas. Returns the `+FULLRESYNC` lines to send to them immediately. The next
    /// propagated write must be preceded by a SELECT.
    pub fn started(&mut self, job: &Job, ids: &Ids, backlog: &mut Backlog) -> Vec<(PeerId, String)> {
        let offset = backlog.offset();
        let mut lines = Vec::new();
        for peer in self.peers.iter_mut().filter(|peer| job.peers.contains(&peer.id)) {
            if let Some(line) = peer.setup_full_resync(offset, ids, backlog) {
                lines.push((peer.id, line));
            }
        }
        lines
    }

    /// Returns the replicas to disconnect after a failed fork, and the error to send them.
    pub fn failed_to_start(&self) -> (Vec<PeerId>, &'static str) {
        let waiting = self.peers.iter().filter(|peer| peer.state == PeerState::WaitBgsaveStart);
        (waiting.map(|peer| peer.id).collect(), "BGSAVE failed, replication can't continue")
    }

    /// Handles the exit of the child process that wrote a snapshot. Returns the next step and a log line for each
    /// replica that was waiting for that snapshot.
    pub fn child_done(&mut self, saved: bool, target: Target, now: Millis) -> Vec<(PeerId, AfterChild, LogLine)> {
        let waiting = self.peers.iter_mut().filter(|peer| peer.state == PeerState::WaitBgsaveEnd);
        waiting.map(|peer| peer.child_done(saved, target, now)).collect()
    }

    /// Records that the whole RDB file was sent to a replica. The returned flag is false if the replica requested only
    /// the RDB and must be disconnected.
    pub fn bulk_sent(&mut self, id: PeerId, now: Millis) -> Option<(bool, LogLine)> {
        let peer = self.get_mut(id).filter(|peer| peer.state == PeerState::SendBulk)?;
        Some(peer.put_online(now))
    }

    /// Handles REPLCONF ACK.
    pub fn ack(&mut self, id: PeerId, acked: Acked, now: Millis) -> Ack {
        let Some(peer) = self.get_mut(id) else { return Ack::Unknown };
        peer.ack_offset = peer.ack_offset.max(u64::try_from(acked.offset).unwrap_or(0));
        peer.has_acked = true;
        peer.disk_offset = peer.disk_offset.max(acked.on_disk.and_then(|offset| u64::try_from(offset).ok()));
        peer.ack_time = now;
        match peer.state {
            PeerState::WaitBgsaveEnd => {
                peer.loaded |= peer.ack_offset >= peer.initial_offset;
                Ack::CheckChild
            }
            PeerState::Online if peer.waits_for_ack => {
                peer.waits_for_ack = false;
                Ack::StartStream
            }
            _ => Ack::Recorded,
        }
    }

    /// Handles an empty line, which a busy replica sends as a keepalive.
    pub fn on_keepalive(&mut self, id: PeerId, now: Millis) {
        if let Some(peer) = self.get_mut(id) {
            peer.ack_time = now;
        }
    }

    /// Advances a replica's cursor after `bytes` bytes of the stream were written to it.
    pub fn wrote(&mut self, id: PeerId, bytes: u64, backlog: &mut Backlog) {
        if let Some(cursor) = self.get(id).and_then(|peer| peer.cursor) {
            backlog.advance(cursor, bytes);
        }
    }

    /// Records whether the last write to a replica during a diskless transfer was complete.
    pub fn transfer_write(&mut self, id: PeerId, complete: bool, now: Millis) {
        if let Some(peer) = self.get_mut(id) {
            peer.stuck_since = (!complete).then_some(now);
        }
    }

    /// Removes a disconnected replica and releases its cursor.
    pub fn remove(&mut self, id: PeerId, backlog: &mut Backlog, now: Millis) -> Option<Peer> {
        let at = self.peers.iter().position(|peer| peer.id == id)?;
        let peer = self.peers.remove(at);
        if let Some(cursor) = peer.cursor {
            backlog.detach(cursor);
        }
        if self.peers.is_empty() {
            self.no_replicas_since = now;
        }
        Some(peer)
    }

    /// Returns true if a replica other than `except` is waiting for the snapshot of the running child process. If none
    /// is, and the RDB file is not otherwise needed, the child may be killed.
    pub fn another_waits(&self, except: PeerId) -> bool {
        self.peers.iter().any(|peer| peer.id != except && peer.state == PeerState::WaitBgsaveEnd)
    }

    /// Returns true if a replica is still in a full sync, so the RDB file must be kept (`rdb-del-sync-files`).
    pub fn any_syncing(&self) -> bool {
        self.peers.iter().any(|peer| !matches!(peer.state, PeerState::Online | PeerState::RdbTransmitted))
    }
}

/// Timeouts and periodic work.
impl Replicas {
    /// Returns the replicas to disconnect because they have been unresponsive for longer than `repl-timeout`.
    pub fn timed_out(&self, now: Millis, timeout_secs: u32, child: Child) -> Vec<(PeerId, LogLine)> {
        let limit = i64::from(timeout_secs) * 1_000;
        let late = |peer: &&Peer| match peer.state {
            PeerState::Online => !peer.old_protocol && now.since(peer.ack_time) > limit,
            // In a diskless sync, a stalled replica blocks the RDB child and thus all other replicas.
            PeerState::WaitBgsaveEnd if child == Child::Sockets => {
                peer.stuck_since.is_some_and(|since| now.since(since) > limit)
            }
            _ => false,
        };
        let line = |peer: &Peer| {
            let what = if peer.state == PeerState::Online { "streaming sync" } else { "full sync" };
            LogLine::warning(format!("Disconnecting timedout replica ({what}): {}", peer.name))
        };
        self.peers.iter().filter(late).map(|peer| (peer.id, line(peer))).collect()
    }

    /// Returns true if `repl-ping-replica-period` has elapsed and a PING should be added to the stream.
    pub fn ping_due(&mut self, now: Millis, period_secs: u32) -> bool {
        let period = i64::from(period_secs) * 1_000;
        let due = now.since(self.last_ping) >= period;
        if due {
            self.last_ping = now;
        }
        due && !self.peers.is_empty()
    }

    /// Returns true if a replica is waiting for the snapshot that the running child process is writing.
    pub fn wait_for_file(&self) -> bool {
        self.peers.iter().any(|peer| peer.state == PeerState::WaitBgsaveEnd)
    }

    /// Returns the replicas that get a keepalive newline every second, so that they do not time out while waiting for a
    /// snapshot.
    pub fn needing_keepalive(&self, child: Child) -> impl Iterator<Item = PeerId> {
        let waits = move |peer: &&Peer| match peer.state {
            PeerState::WaitBgsaveStart => true,
            PeerState::WaitBgsaveEnd => child != Child::Sockets,
            _ => false,
        };
        self.peers.iter().filter(waits).map(|peer| peer.id)
    }

    /// Frees the backlog after `repl-backlog-ttl` seconds without replicas, and returns a log line if it did. The
    /// replication id changes too: without a backlog, writes do not advance the offset, so the old id and offset would
    /// no longer identify the dataset.
    pub fn expire_backlog(
        &self,
        now: Millis,
        ttl_secs: u64,
        ids: &mut Ids,
        backlog: &mut Backlog,
        new: RunId,
    ) -> Option<LogLine> {
        let ttl = i64::try_from(ttl_secs).unwrap_or(i64::MAX).saturating_mul(1_000);
        if ttl == 0 || !self.peers.is_empty() || !backlog.is_active() || now.since(self.no_replicas_since) <= ttl {
            return None;
        }
        ids.change(new);
        backlog.deactivate();
        Some(LogLine::notice(format!("Replication backlog freed after {ttl_secs} seconds without connected replicas.")))
    }

    /// Restarts the `repl-backlog-ttl` timer, after this server has become a master or loaded its dataset.
    pub fn restart_ttl(&mut self, now: Millis) {
        self.no_replicas_since = now;
    }
}

/// Queries about the offsets that replicas have acknowledged, for WAIT, WAITAOF, SHUTDOWN and `min-replicas-to-write`.
impl Replicas {
    /// Returns the number of replicas that have applied the stream up to `offset`, for WAIT.
    pub fn count_acks(&self, offset: u64) -> usize {
        // Also require an ACK. A replica without one has offset 0, which would match writes made before the backlog
        // existed. Yet that replica may still have its old dataset, as it counts as online once its RDB is sent.
        let has = |peer: &&Peer| peer.state == PeerState::Online && peer.has_acked && peer.ack_offset >= offset;
        self.peers.iter().filter(has).count()
    }

    /// Returns the number of replicas that have fsynced the stream up to `offset`, for WAITAOF.
    pub fn count_disk_acks(&self, offset: u64) -> usize {
        let has = |peer: &&Peer| peer.state == PeerState::Online && peer.disk_offset.is_some_and(|at| at >= offset);
        self.peers.iter().filter(has).count()
    }

    /// Returns `min_slaves_good_slaves`: the number of online replicas whose lag is at most `max_lag_secs`.
    pub fn count_good(&self, now: Millis, max_lag_secs: i64) -> usize {
        self.peers.iter().filter(|peer| peer.state == PeerState::Online && peer.lag_secs(now) <= max_lag_secs).count()
    }

    /// Returns true if every replica has acknowledged `offset`. SHUTDOWN waits for this.
    pub fn all_acked(&self, offset: u64) -> bool {
        self.peers.iter().all(|peer| peer.ack_offset >= offset)
    }

    /// Returns the log lines that SHUTDOWN writes about lagging replicas.
    pub fn lag_report(&self, offset: u64, now: Millis) -> Vec<LogLine> {
        if self.peers.is_empty() {
            return Vec::new();
        }
        let lagging: Vec<&Peer> = self.peers.iter().filter(|peer| peer.ack_offset < offset).collect();
        let line = |peer: &&Peer| {
            LogLine::warning(format!(
                "Lagging replica {} reported offset {} behind master, lag={}, state={}.",
                peer.name,
                offset.saturating_sub(peer.ack_offset),
                peer.lag_secs(now),
                peer.state.name()
            ))
        };
        let mut lines: Vec<LogLine> = lagging.iter().map(line).collect();
        lines.push(LogLine::notice(format!(
            "{} of {} replicas are in sync when shutting down.",
            self.len() - lagging.len(),
            self.len()
        )));
        lines
    }
}

impl Peer {
    /// Assigns the replica a snapshot taken at `offset`, and retains the stream from there. Returns the reply to its
    /// PSYNC.
    fn setup_full_resync(&mut self, offset: u64, ids: &Ids, backlog: &mut Backlog) -> Option<String> {
        self.state = PeerState::WaitBgsaveEnd;
        self.initial_offset = offset;
        if !self.options.rdb_only {
            self.cursor = Some(backlog.attach(offset));
        }
        (!self.old_protocol).then(|| full_resync_line(ids.full_sync_id(), offset))
    }

    fn child_done(&mut self, saved: bool, target: Target, now: Millis) -> (PeerId, AfterChild, LogLine) {
        if !saved {
            return (self.id, AfterChild::Fail, LogLine::warning("SYNC failed. BGSAVE child returned an error"));
        }
        self.stuck_since = None;
        if target == Target::Disk {
            self.state = PeerState::SendBulk;
            let line = LogLine::debug(format!("Sending the RDB file to replica {}", self.name));
            return (self.id, AfterChild::SendFile, line);
        }
        let (stays, line) = self.put_online(now);
        if !stays {
            return (self.id, AfterChild::Close, line);
        }
        // A replica that used SYNC never sends an ACK, so the stream must start without one.
        self.waits_for_ack = !self.old_protocol && !self.loaded;
        let waits = if self.waits_for_ack { ". Waiting for REPLCONF ACK from slave to enable streaming" } else { "" };
        let text = format!("Streamed RDB transfer with replica {} succeeded (socket){waits}", self.name);
        (self.id, AfterChild::Streamed, LogLine::notice(text))
    }

    fn put_online(&mut self, now: Millis) -> (bool, LogLine) {
        if self.options.rdb_only {
            self.state = PeerState::RdbTransmitted;
            let name = &self.name;
            let text = format!("RDB transfer completed, rdb only replica ({name}) should be disconnected asap");
            return (false, LogLine::notice(text));
        }
        self.state = PeerState::Online;
        self.ack_time = now;
        (true, LogLine::notice(format!("Synchronization with replica {} succeeded", self.name)))
    }
}

#[cfg(test)]
mod tests;
