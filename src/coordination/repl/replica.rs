//! [`MasterLink`]: the state machine of a replica's link to its master, from connecting to streaming and reconnecting.
//!
//! Decides what to send, when to time out and when to retry, and records why the link is down. The driver performs the
//! I/O. The RDB payload and the command stream are never copied: [`MasterLink::on_bytes`] only classifies each piece of
//! input ([`Consumed`]).
//!
//! Invariants: there is at most one connection; `Connect` is queued only after the previous one is closed. [`Resume`]
//! always describes the dataset: it is discarded as soon as the dataset no longer matches its id and offset, so an
//! invalid partial resync is never requested. All actions are executed in order before the next input.
//!
//! ```text
//! Waiting ─> Connecting ─> Handshake ──FULLRESYNC──> Transfer ─> Loading ─> Online
//!    ^            │            │  └────CONTINUE──────────│──────────│────────> │
//!    └────────────┴────────────┴─────────────────────────┴──────────┴──────────┘   any failure
//! ```
//!
//! Counterpart in C Redis: `syncWithMaster`, `slaveTryPartialResynchronization`, `readSyncBulkPayload`, the replica's
//! half of `replicationCron`, `replicationCacheMaster`.

mod handshake;
pub mod link_failure;
pub mod transfer;

use std::collections::VecDeque;
use std::fmt;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;

use super::group::Hello;
use super::restart::Claim;
use super::{LogLine, command};
pub(super) use handshake::ANNOUNCED_VALKEY_VERSION;
use handshake::Step;
use link_failure::{Cause, LinkFailure, Phase};
use transfer::{Kind, Piece, Transfer};

/// The delay before reconnecting to the master after a failure for which an immediate retry would not help.
const RETRY_MS: i64 = 500;
/// The maximum delay before reconnecting after the master's data was invalid or could not be stored. The delay starts
/// at one second and doubles with each such failure.
const BACK_OFF_MAX_MS: i64 = 16_000;
/// The maximum number of times in a row that the replica reconnects without delay while no useful data arrives from the
/// master.
const MAX_IMMEDIATE_RETRIES: u32 = 3;
/// A link that has been online for this long is considered stable, which resets the retry counters.
const STABLE_MS: i64 = 10_000;
const ACK_MS: i64 = 1_000;
/// The ACK interval right after a diskless sync, which doubles up to `ACK_MS`. It starts short because a Redis 7.0.15
/// master ignores an ACK that arrives before its child process has exited, and does not start the stream until the next
/// ACK.
const FIRST_ACK_MS: i64 = 50;

/// A host name or address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

impl Address {
    pub fn new(host: impl Into<String>, port: u16) -> Address {
        Address { host: host.into(), port }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            return write!(f, "[{}]:{}", self.host, self.port);
        }
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The configuration of a replica's link to its master. The server updates it in place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `masteruser`, `masterauth`.
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    /// This cluster node's own `requirepass`. It is tried when the master replies NOAUTH and `masterauth` is not set.
    pub fallback_password: Option<Vec<u8>>,
    /// `replica-announce-port`, or the port this server listens on.
    pub listening_port: u16,
    /// `replica-announce-ip`.
    pub announce_ip: Option<Vec<u8>>,
    /// `repl-timeout`.
    pub timeout_secs: u32,
}

/// The identity of the cluster node that this replica follows. The handshake verifies it with CLUSTER MYID, because a
/// different server may later listen at the same address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MasterNode {
    pub id: RunId,
    /// The cluster bus has found a different node at the master's address (the flag `noaddr`).
    pub address_lost: bool,
    /// The id of this replica's own node, by which the master names it in SHUTDOWN FAILOVER.
    pub replica_id: RunId,
}

/// The point from which a partial resync is possible: the dataset is the one that the replication id `id` had at
/// `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resume {
    pub id: RunId,
    pub offset: u64,
    /// The database selected in the stream, or `None` if the resumed stream will begin with a SELECT.
    pub db: Option<u32>,
}

/// An operation that the master link's state machine asks the server to perform. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a connection and report the result with `on_connected` or `on_connect_failed`.
    Connect(Address),
    Send(Vec<u8>),
    /// Close the connection to the master, without calling `on_closed`.
    Close,
    /// The RDB payload follows: open a temporary file or start a diskless load.
    BeginTransfer(Kind),
    /// Discard the part of the RDB received so far.
    AbortTransfer,
    /// The whole RDB has been received: load it and report the result with `on_load_result`.
    Load,
    /// All further input from the master is the replication stream.
    Online(StreamStart),
    /// The replication stream has ended: discard any incomplete command or transaction.
    Offline,
    /// The FAILOVER target has taken over as master (see `failover.rs`). The next variant, `FailoverRejected`, means
    /// that the target refused and this link is dropped.
    FailoverAccepted,
    FailoverRejected,
    /// The master does not use `min-replicas-to-ack`, so this replica must leave its group before it connects again.
    LeaveGroup,
    /// The master has restarted with older data. Take the connection from this link, and send a full sync over it.
    SendCopy,
    Log(LogLine),
}

/// How the command stream begins: after a partial resync or after a full sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStart {
    /// Partial resync: the dataset is kept. If the master has a new replication id (`new_id`), this server adopts it
    /// (`Ids::rotate`) and disconnects its own replicas so that they learn it too.
    Continued { new_id: Option<RunId>, offset: u64, db: Option<u32> },
    /// Full sync: the dataset was replaced. The server adopts the master's id (`Ids::adopt`) and restarts the backlog
    /// at `offset`. A master that supports only SYNC has no id, so the driver picks a random one.
    Loaded { id: Option<RunId>, offset: u64, db: Option<u32> },
}

/// What the first bytes of the input from the master are, as returned by `MasterLink::on_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumed {
    /// More input is needed. Pass the same bytes again, followed by the new ones.
    NeedMore,
    /// This many bytes were replication protocol, such as handshake replies, and have been handled. The caller discards
    /// them.
    Protocol(usize),
    /// This many bytes are RDB data, which the caller writes to the temporary file or passes to the RDB parser.
    Payload(usize),
    /// The received RDB is being loaded. Keep the input until `on_load_result` has been called.
    Hold,
    /// This and all further input is the command stream.
    Stream,
    /// The connection was closed.
    Dropped,
}

/// Why a connection could not be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The attempt failed before anything was sent: unknown hostname, no route, or no socket available.
    Immediate,
    Refused,
    /// The TLS handshake failed.
    Tls,
    Other,
}

/// Why the connection to the master was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    Eof,
    Io(String),
    /// A TLS error. In TLS 1.3, a client learns only after connecting that its certificate was rejected.
    Tls(String),
    /// This replica closed the connection after the master sent an invalid command. The two datasets may differ, so a
    /// full sync follows.
    InvalidStream(String),
    /// This replica closed the connection because it cannot write its group file.
    GroupFile(String),
    /// Closed locally, for example by CLIENT KILL.
    Killed,
}

/// The error from loading a dataset received from the master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadError {
    pub why: LoadFailure,
    /// The message for the log and for `master_link_error`.
    pub text: String,
    /// True if the previous dataset is still intact.
    pub old_data_kept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadFailure {
    /// The connection was lost during a diskless load.
    ConnectionLost,
    /// The payload is not a valid RDB.
    Corrupt,
    /// The local file could not be written or read.
    Storage,
}

#[derive(Clone, Debug)]
enum State {
    Waiting {
        retry_at: Millis,
    },
    Connecting,
    Handshake(Step),
    /// Waiting for the header of the RDB transfer.
    Header {
        id: Option<RunId>,
        offset: u64,
    },
    Transfer {
        id: Option<RunId>,
        offset: u64,
        transfer: Box<Transfer>,
    },
    /// The received RDB is being loaded. `lost` is set if the connection closed during the load; the loaded dataset is
    /// still used in that case.
    Loading {
        id: Option<RunId>,
        offset: u64,
        kind: Kind,
        size: u64,
        lost: bool,
    },
    Online(Online),
    /// The link is stopped permanently, by `stop` or because the target of FAILOVER refused to take over.
    Stopped,
}

#[derive(Clone, Copy, Debug)]
struct Online {
    /// The master's replication id. `None` for a master that supports only SYNC, which allows no partial resync and
    /// accepts no ACKs.
    id: Option<RunId>,
    /// The replication offset up to which commands have been applied. The next field, `read`, is the offset up to which
    /// the stream has been received.
    offset: u64,
    read: u64,
    db: Option<u32>,
    since: Millis,
    acked: Millis,
    /// The time from the last ACK until the next one is due.
    ack_interval: i64,
}

/// The values of INFO's `master_sync_*` fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The size of the RDB: -1 before the header has arrived, 0 for a transfer without a length.
    pub total: i64,
    pub read: u64,
    pub last_io_secs: i64,
}

#[derive(Debug)]
pub struct MasterLink {
    address: Address,
    pub settings: Settings,
    /// Set during FAILOVER, until the other server has accepted or refused the master role.
    takeover: Option<Takeover>,
    /// The replication offset that this replica has fsynced to its AOF, if the AOF is enabled. It is sent with each
    /// ACK.
    pub on_disk: Option<u64>,
    /// The replication offset just before the first command from the master that this replica could not execute. Only a
    /// full sync clears it.
    pub skipped_at: Option<u64>,
    /// While this is set, ACKs carry the offset 0. They then show only that this replica is alive.
    pub withholds_offset: bool,
    /// What the next or current handshake tells the master, if `min-replicas-to-ack` is set.
    pub group_hello: Option<Hello>,
    /// What the next or current handshake says about the data from this master, in case that has restarted.
    pub claim: Option<Claim>,
    /// True if the link has been online at the present address.
    has_followed: bool,
    /// True if the replica had keys when it connected.
    pub has_keys: bool,
    /// True if the master has said in the last handshake that it has a group for this replica to join.
    pub master_has_group: bool,
    /// The cluster node that is expected at the master's address. `None` outside cluster mode.
    node: Option<MasterNode>,
    state: State,
    resume: Option<Resume>,
    last_io: Millis,
    last_newline: Millis,
    down_since: Option<Millis>,
    /// When data was last received before the link went down.
    last_stream_io: Option<Millis>,
    failure: Option<LinkFailure>,
    /// Whether the current handshake has sent each of its optional commands: AUTH, REPLCONF ip-address and CLUSTER
    /// MYID.
    sent_auth: bool,
    sent_ip: bool,
    sent_myid: bool,
    /// True once the use of `fallback_password` has been logged, so that it is logged only once.
    logged_fallback: bool,
    /// The number of reconnections without delay since useful data last arrived from the master. The next field,
    /// `data_errors`, counts consecutive attempts whose data was invalid or could not be stored.
    immediate_retries: u32,
    data_errors: u32,
    actions: VecDeque<Action>,
}

/// The progress of the request by which a former master makes its replica the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Takeover {
    Unsent,
    FirstRequest,
    /// The reply to an earlier request was lost, so the other server may have taken over.
    RepeatedRequest,
    /// The other server is a master already. If it grants a partial resync, it has this server's data.
    Verification,
}

/// When to reconnect to the master after a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    Immediately,
    Delayed,
}

impl MasterLink {
    /// Creates a link and starts connecting. `resume` is the replication id and offset from which to try a partial
    /// resync. A demoted master passes its own; a restarted replica passes those of its RDB file.
    pub fn new(address: Address, settings: Settings, resume: Option<Resume>, now: Millis) -> MasterLink {
        let mut link = MasterLink {
            address,
            settings,
            takeover: None,
            on_disk: None,
            skipped_at: None,
            withholds_offset: false,
            group_hello: None,
            claim: None,
            has_followed: false,
            has_keys: false,
            master_has_group: false,
            node: None,
            state: State::Stopped,
            resume,
            last_io: now,
            last_newline: now,
            down_since: None,
            last_stream_io: None,
            failure: None,
            sent_auth: false,
            sent_ip: false,
            sent_myid: false,
            logged_fallback: false,
            immediate_retries: 0,
            data_errors: 0,
            actions: VecDeque::new(),
        };
        link.connect(now, "Connecting to MASTER", "");
        link
    }

    /// Creates a link on an established connection, over which a replica is about to send its data to this restarted
    /// master.
    pub fn for_copy_back(address: Address, settings: Settings, now: Millis) -> MasterLink {
        let link = MasterLink::new(address, settings, None, now);
        MasterLink { state: State::Handshake(Step::Psync), actions: VecDeque::new(), ..link }
    }

    pub fn take_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Switches to another master (REPLICAOF). The replication id and offset are kept for a partial resync with the new
    /// master.
    pub fn retarget(&mut self, address: Address, now: Millis) {
        self.disconnect(now, true);
        self.has_followed &= self.address == address;
        self.address = address;
        self.failure = None;
        self.immediate_retries = 0;
        self.data_errors = 0;
        self.connect(now, "Connecting to MASTER", "");
    }

    /// Closes the connection and connects to the same master again.
    pub fn reconnect(&mut self, now: Millis) {
        self.retarget(self.address.clone(), now);
    }

    /// Connects again at once, unless the master has accepted a sync.
    pub fn retry(&mut self, now: Millis) {
        if matches!(self.phase(), Phase::Connecting | Phase::Handshake) {
            self.reconnect(now);
        }
    }

    /// Records which cluster node is expected at the master's address. If the node id changes, or the cluster bus finds
    /// a different node at that address, the link reconnects to verify the node again.
    pub fn expect_node(&mut self, node: MasterNode, now: Millis) {
        let Some(before) = self.node.replace(node) else { return };
        let needs_recheck = node.id != before.id || node.address_lost && !before.address_lost;
        // Loading an RDB cannot be interrupted, so keep the old node for now and reconnect after the load.
        if needs_recheck && self.is_loading() {
            self.node = Some(before);
        } else if needs_recheck && self.phase() != Phase::Connecting {
            self.reconnect(now);
        }
    }

    /// Closes the connection and stops the link permanently (REPLICAOF NO ONE).
    pub fn stop(&mut self, now: Millis) {
        self.disconnect(now, true);
        self.discard_resume();
    }

    /// Forgets the replication id and offset saved for a partial resync, because the dataset was flushed, replaced or
    /// otherwise modified.
    pub(crate) fn discard_resume(&mut self) {
        if self.resume.take().is_some() {
            self.notice("Discarding previously cached master state.");
        }
    }

    pub fn on_connected(&mut self, now: Millis) {
        if !matches!(self.state, State::Connecting) {
            return;
        }
        self.last_io = now;
        self.notice("Non blocking connect for SYNC fired the event.");
        self.state = State::Handshake(Step::Pong);
        self.send(&[b"PING"]);
    }

    pub fn on_connect_failed(&mut self, now: Millis, error: ConnectError, text: &str) {
        if !matches!(self.state, State::Connecting) {
            return;
        }
        let cause = match error {
            ConnectError::Immediate => {
                self.warning(format!("Unable to connect to MASTER: {text}"));
                Cause::Unreachable(text.to_string())
            }
            ConnectError::Refused => Cause::Refused,
            ConnectError::Tls => Cause::Tls(text.to_string()),
            ConnectError::Other => Cause::ConnectionLost { phase: Phase::Connecting, how: text.to_string() },
        };
        if error != ConnectError::Immediate {
            self.warning(format!("Error condition on socket for SYNC: {text}"));
        }
        self.state = State::Stopped;
        self.fail(now, cause, Retry::Delayed);
    }

    /// Handles a closed connection to the master, whichever side closed it. The caller has already closed the socket.
    pub fn on_closed(&mut self, now: Millis, lost: CloseReason) {
        let how = match &lost {
            CloseReason::Eof => "connection lost".to_string(),
            CloseReason::Killed => "closed by this server".to_string(),
            CloseReason::Io(text) | CloseReason::Tls(text) | CloseReason::InvalidStream(text) => text.clone(),
            CloseReason::GroupFile(text) => text.clone(),
        };
        let retry = match &mut self.state {
            State::Waiting { .. } | State::Stopped => return,
            State::Loading { lost, .. } => {
                *lost = true;
                return;
            }
            State::Connecting => {
                self.warning(format!("Error condition on socket for SYNC: {how}"));
                Retry::Delayed
            }
            State::Handshake(step) => {
                let psync = *step == Step::Psync;
                self.warning(format!("Failed to read response from the server: {how}"));
                self.warning(match psync {
                    true => "Master did not reply to PSYNC, will try later",
                    false => "Master did not respond to command during SYNC handshake",
                });
                Retry::Delayed
            }
            State::Header { .. } => {
                self.warning(format!("I/O error reading bulk count from MASTER: {how}"));
                Retry::Immediately
            }
            State::Transfer { .. } => {
                self.warning(format!("I/O error trying to sync with MASTER: {how}"));
                Retry::Immediately
            }
            State::Online(_) => Retry::Immediately,
        };
        let cause = match lost {
            CloseReason::InvalidStream(text) => Cause::InvalidStream(text),
            CloseReason::Tls(text) => Cause::Tls(text),
            CloseReason::GroupFile(text) => Cause::GroupFile(text),
            _ => Cause::ConnectionLost { phase: self.phase(), how },
        };
        self.disconnect(now, false);
        self.fail(now, cause, retry);
    }

    /// Classifies the first bytes of `input` from the master. Call it until the input is consumed or it returns
    /// `NeedMore`, `Hold`, `Stream` or `Dropped`. After each call, first write any RDB data that the result reports,
    /// then execute the queued actions. The order matters, because the call that returns the last RDB data also queues
    /// `Action::Load`.
    pub fn on_bytes(&mut self, now: Millis, input: &[u8]) -> Consumed {
        match &mut self.state {
            State::Waiting { .. } | State::Stopped | State::Connecting => Consumed::Dropped,
            State::Loading { .. } => Consumed::Hold,
            State::Online(_) => Consumed::Stream,
            State::Handshake(_) | State::Header { .. } => self.on_line_bytes(now, input),
            State::Transfer { transfer, .. } => {
                let piece = transfer.feed(input);
                if !input.is_empty() {
                    self.last_io = now;
                    self.immediate_retries = 0;
                }
                match piece {
                    Piece::NeedMore => Consumed::NeedMore,
                    Piece::Payload(len) => {
                        self.begin_load_if_complete();
                        Consumed::Payload(len)
                    }
                    Piece::End(len) => {
                        self.begin_load();
                        if len == 0 { Consumed::Hold } else { Consumed::Protocol(len) }
                    }
                }
            }
        }
    }

    /// Starts loading the RDB if its length is known and all of it has arrived. This cannot wait for the next call to
    /// `on_bytes`, because the master may send nothing after the RDB.
    fn begin_load_if_complete(&mut self) {
        if let State::Transfer { transfer, .. } = &self.state
            && transfer.kind() == Kind::Size(transfer.read())
        {
            self.begin_load();
        }
    }

    fn begin_load(&mut self) {
        if let State::Transfer { id, offset, transfer } = &self.state {
            let (kind, size) = (transfer.kind(), transfer.read());
            self.state = State::Loading { id: *id, offset: *offset, kind, size, lost: false };
            self.actions.push_back(Action::Load);
        }
    }

    /// Starts a diskless load, in which the RDB parser reads directly from the connection, using the returned
    /// `Transfer`. The caller reports the result with `on_load_result`.
    pub fn begin_diskless_load(&mut self) -> Option<Transfer> {
        let State::Transfer { id, offset, transfer } = &self.state else { return None };
        let (state, kind) = ((**transfer).clone(), transfer.kind());
        self.state = State::Loading { id: *id, offset: *offset, kind, size: 0, lost: false };
        Some(state)
    }

    /// Handles a local failure during the RDB transfer: the temporary file cannot be created or written, or the RDB
    /// parser stopped early.
    pub fn on_transfer_failed(&mut self, now: Millis, error: LoadError) {
        if matches!(self.state, State::Transfer { .. } | State::Header { .. }) {
            self.load_failed(now, error);
        }
    }

    /// Handles the result of loading the dataset. On success, `result` holds the database selected in the stream, if
    /// any.
    pub fn on_load_result(&mut self, now: Millis, result: Result<Option<u32>, LoadError>) {
        let State::Loading { id, offset, kind, lost, .. } = self.state else { return };
        let db = match result {
            Ok(db) => db,
            Err(error) => return self.load_failed(now, error),
        };
        self.discard_resume();
        (self.data_errors, self.skipped_at) = (0, None);
        self.go_online(now, id, offset, db);
        self.actions.push_back(Action::Online(StreamStart::Loaded { id, offset, db }));
        self.notice("MASTER <-> REPLICA sync: Finished with success");
        if lost {
            return self.on_closed(now, CloseReason::Eof);
        }
        // After a diskless sync the master waits for an ACK before it sends the stream.
        if matches!(kind, Kind::Mark(_)) {
            self.send_ack(now);
            if let State::Online(online) = &mut self.state {
                online.ack_interval = FIRST_ACK_MS;
            }
        }
    }

    fn load_failed(&mut self, now: Millis, error: LoadError) {
        if !error.old_data_kept {
            self.discard_resume();
        }
        self.warning(error.text.clone());
        let cause = match error.why {
            LoadFailure::ConnectionLost => Cause::ConnectionLost { phase: Phase::Transfer, how: error.text },
            LoadFailure::Corrupt => Cause::BadSnapshot(error.text),
            LoadFailure::Storage => Cause::Storage(error.text),
        };
        let open = !matches!(self.state, State::Loading { lost: true, .. });
        self.disconnect(now, open);
        self.fail(now, cause, Retry::Immediately);
    }

    /// Records that `bytes` bytes of the stream were read.
    pub fn on_stream_read(&mut self, now: Millis, bytes: u64) {
        if let State::Online(online) = &mut self.state {
            online.read += bytes;
            self.last_io = now;
        }
    }

    /// Records that `bytes` bytes of the stream were applied, ending on a command boundary outside a transaction. `db`
    /// is the selected database.
    pub fn on_applied(&mut self, bytes: u64, db: u32) {
        if let State::Online(online) = &mut self.state {
            online.offset += bytes;
            online.db = Some(db);
            // The connection has made progress, so reconnect immediately if it breaks.
            self.immediate_retries = 0;
        }
    }

    /// Sends REPLCONF ACK. Called on REPLCONF GETACK and once a second.
    pub fn send_ack(&mut self, now: Millis) {
        let State::Online(online) = &mut self.state else { return };
        if online.id.is_none() {
            return;
        }
        online.acked = now;
        online.ack_interval = (2 * online.ack_interval).min(ACK_MS);
        let offset = if self.withholds_offset { 0 } else { online.offset };
        let offset = self.complete_up_to(offset).to_string();
        // A master older than Redis 7.2 ignores the arguments after the offset.
        match self.on_disk.map(|at| self.complete_up_to(at).to_string()) {
            Some(at) => self.send(&[b"REPLCONF", b"ACK", offset.as_bytes(), b"FACK", at.as_bytes()]),
            None => self.send(&[b"REPLCONF", b"ACK", offset.as_bytes()]),
        }
    }

    /// Returns true, at most once a second, if a keepalive newline should be sent so that the master does not time out
    /// during a long load.
    pub fn newline_due(&mut self, now: Millis) -> bool {
        let due = matches!(self.state, State::Transfer { .. } | State::Loading { lost: false, .. })
            && now.since(self.last_newline) >= 1_000;
        if due {
            self.last_newline = now;
        }
        due
    }

    /// Handles timeouts, retries and periodic ACKs. Call it at least once a second.
    pub fn tick(&mut self, now: Millis) {
        let secs = i64::from(self.settings.timeout_secs);
        let timed_out = now.since(self.last_io) > secs * 1_000;
        match &self.state {
            State::Waiting { retry_at } if now >= *retry_at => {
                self.connect(now, "Connecting to MASTER", "");
            }
            State::Connecting | State::Handshake(_) if timed_out => {
                self.time_out(now, secs, "Timeout connecting to the MASTER...");
            }
            State::Header { .. } | State::Transfer { .. } if timed_out => self.time_out(
                now,
                secs,
                "Timeout receiving bulk data from MASTER. Raise 'repl-timeout' if this happens again.",
            ),
            State::Online(_) if timed_out => self.time_out(now, secs, "MASTER timeout: no data nor PING received..."),
            State::Online(online) => {
                let (since, acked, pause) = (online.since, online.acked, online.ack_interval);
                if now.since(since) >= STABLE_MS {
                    self.data_errors = 0;
                    self.immediate_retries = 0;
                }
                if now.since(acked) >= pause {
                    self.send_ack(now);
                }
            }
            _ => {}
        }
    }

    fn time_out(&mut self, now: Millis, secs: i64, text: &str) {
        self.warning(text);
        let phase = self.phase();
        self.disconnect(now, true);
        self.fail(now, Cause::Timeout { phase, secs }, Retry::Immediately);
    }

    /// Returns the time of the next reconnection attempt, which may be less than a second away.
    #[cfg(test)]
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        match &self.state {
            State::Waiting { retry_at } => Some(*retry_at),
            _ => None,
        }
    }

    fn connect(&mut self, now: Millis, how: &str, after: &str) {
        self.notice(format!("{how} {}{after}", self.address));
        self.actions.push_back(Action::Connect(self.address.clone()));
        self.notice("MASTER <-> REPLICA sync started");
        self.last_io = now;
        self.state = State::Connecting;
    }

    /// Ends the current connection or connection attempt, and saves the replication id and offset for a partial resync.
    /// `close` is true if the connection is still open.
    fn disconnect(&mut self, now: Millis, close: bool) {
        let connected =
            !matches!(self.state, State::Waiting { .. } | State::Stopped | State::Loading { lost: true, .. });
        if close && connected {
            self.actions.push_back(Action::Close);
        }
        match std::mem::replace(&mut self.state, State::Stopped) {
            State::Transfer { .. } | State::Loading { .. } => self.actions.push_back(Action::AbortTransfer),
            State::Online(online) => {
                self.down_since = Some(now);
                self.last_stream_io = Some(self.last_io);
                self.warning("Connection with master lost.");
                self.resume = online.id.map(|id| Resume { id, offset: online.offset, db: online.db });
                if self.resume.is_some() {
                    self.notice("Caching the disconnected master state.");
                }
                self.actions.push_back(Action::Offline);
            }
            _ => {}
        }
    }

    /// Records the cause of a failure and schedules the next attempt. Call it after `disconnect`.
    fn fail(&mut self, now: Millis, cause: Cause, retry: Retry) {
        let cause = if self.node.is_some() { cause.in_cluster() } else { cause };
        let is_data_error = cause.is_data_error();
        if matches!(cause, Cause::InvalidStream(_)) {
            self.discard_resume();
        }
        if let Some(line) = LinkFailure::record(&mut self.failure, now, cause, &self.address) {
            self.actions.push_back(Action::Log(line));
        }
        if is_data_error {
            let pause = (1_000 << self.data_errors.min(10)).min(BACK_OFF_MAX_MS);
            self.data_errors += 1;
            self.state = State::Waiting { retry_at: now.plus(pause) };
            self.notice(format!("Reconnecting to the master in {} s", pause / 1_000));
        } else if retry == Retry::Immediately && self.immediate_retries < MAX_IMMEDIATE_RETRIES {
            self.immediate_retries += 1;
            self.connect(now, "Reconnecting to MASTER", " after failure");
        } else {
            self.state = State::Waiting { retry_at: now.plus(RETRY_MS) };
        }
    }

    fn go_online(&mut self, now: Millis, id: Option<RunId>, offset: u64, db: Option<u32>) {
        self.state =
            State::Online(Online { id, offset, read: offset, db, since: now, acked: now, ack_interval: ACK_MS });
        self.resume = None;
        self.has_followed = true;
        self.last_io = now;
        self.down_since = None;
        self.failure = None;
    }

    fn phase(&self) -> Phase {
        match &self.state {
            State::Waiting { .. } | State::Connecting | State::Stopped => Phase::Connecting,
            State::Handshake(_) => Phase::Handshake,
            State::Header { .. } | State::Transfer { .. } | State::Loading { .. } => Phase::Transfer,
            State::Online(_) => Phase::Online,
        }
    }

    fn send(&mut self, args: &[&[u8]]) {
        self.actions.push_back(Action::Send(command(args)));
    }

    fn notice(&mut self, text: impl Into<String>) {
        self.actions.push_back(Action::Log(LogLine::notice(text)));
    }

    fn warning(&mut self, text: impl Into<String>) {
        self.actions.push_back(Action::Log(LogLine::warning(text)));
    }
}

/// Queries about the link's state, for INFO, ROLE and the checks that run before each command.
impl MasterLink {
    pub fn address(&self) -> &Address {
        &self.address
    }

    pub fn is_connecting(&self) -> bool {
        matches!(self.state, State::Connecting)
    }

    pub fn is_online(&self) -> bool {
        matches!(self.state, State::Online(_))
    }

    /// Returns the value of `master_sync_in_progress`.
    pub fn is_syncing(&self) -> bool {
        matches!(self.state, State::Header { .. } | State::Transfer { .. } | State::Loading { .. })
    }

    /// Returns true while the link is waiting for `on_load_result`.
    pub fn is_loading(&self) -> bool {
        matches!(self.state, State::Loading { .. })
    }

    /// Returns the name of the state as shown by ROLE.
    pub fn role_state(&self) -> &'static str {
        match &self.state {
            State::Stopped => "none",
            State::Waiting { .. } => "connect",
            State::Connecting => "connecting",
            State::Handshake(_) => "handshake",
            State::Header { .. } | State::Transfer { .. } | State::Loading { .. } => "sync",
            State::Online(_) => "connected",
        }
    }

    /// Returns the replication offset that this replica has applied. While the link is down, this is the offset saved
    /// for a partial resync, if any.
    pub fn offset(&self) -> Option<u64> {
        match &self.state {
            State::Online(online) => Some(online.offset),
            _ => self.resume.map(|resume| resume.offset),
        }
    }

    /// Caps `offset` at the point just before the first command from the master that this replica could not execute, if
    /// there was one.
    pub fn complete_up_to(&self, offset: u64) -> u64 {
        self.skipped_at.map_or(offset, |at| at.min(offset))
    }

    pub fn read_offset(&self) -> Option<u64> {
        match &self.state {
            State::Online(online) => Some(online.read),
            _ => self.resume.map(|resume| resume.offset),
        }
    }

    /// Returns the stream's selected database for the replication fields of an RDB file (`ReplRole::Replica`).
    pub fn stream_db(&self) -> Option<u32> {
        match &self.state {
            // If no database has been selected yet, the stream selects one before its first write.
            State::Online(online) => Some(online.db.unwrap_or(0)),
            _ => self.resume.map(|resume| resume.db.unwrap_or(0)),
        }
    }

    #[cfg(test)]
    pub(crate) fn resume(&self) -> Option<Resume> {
        self.resume
    }

    /// Returns the master's replication id for the full sync in progress. If it equals this server's id, the old
    /// dataset may be served while the new one loads.
    pub fn transfer_id(&self) -> Option<RunId> {
        match &self.state {
            State::Header { id, .. } | State::Transfer { id, .. } | State::Loading { id, .. } => *id,
            _ => None,
        }
    }

    /// Returns the master's replication offset for the full sync in progress.
    pub fn transfer_offset(&self) -> Option<u64> {
        match &self.state {
            State::Header { offset, .. } | State::Transfer { offset, .. } | State::Loading { offset, .. } => {
                Some(*offset)
            }
            _ => None,
        }
    }

    /// Returns `master_last_io_seconds_ago`, if the link is online.
    pub fn last_io_secs(&self, now: Millis) -> Option<i64> {
        self.is_online().then(|| now.since(self.last_io) / 1_000)
    }

    /// Returns how stale this replica's data may be: the milliseconds since it last received data over an online link.
    /// `None` if the link has never been online.
    pub fn data_age(&self, now: Millis) -> Option<i64> {
        let since = if self.is_online() { Some(self.last_io) } else { self.last_stream_io };
        since.map(|since| now.since(since))
    }

    /// Returns the replication id and the age of the dataset, if the link is down and this process has received that
    /// dataset from the present address.
    pub fn followed(&self, now: Millis) -> Option<(RunId, i64)> {
        Some((self.resume.filter(|_| self.has_followed)?.id, self.data_age(now)?.max(0)))
    }

    pub fn progress(&self, now: Millis) -> Option<Progress> {
        let announced = |kind: &Kind| match kind {
            Kind::Size(size) => i64::try_from(*size).unwrap_or(i64::MAX),
            Kind::Mark(_) => 0,
        };
        let (total, read) = match &self.state {
            State::Header { .. } => (-1, 0),
            State::Transfer { transfer, .. } => (announced(&transfer.kind()), transfer.read()),
            State::Loading { kind, size, .. } => (announced(kind), *size),
            _ => return None,
        };
        Some(Progress { total, read, last_io_secs: now.since(self.last_io) / 1_000 })
    }

    /// Returns when the link went down, or `None` if it is online or never has been.
    pub fn down_since(&self) -> Option<Millis> {
        self.down_since
    }

    /// Returns the value of `master_link_error`.
    pub fn error(&self, now: Millis) -> Option<String> {
        self.failure.as_ref().map(|failure| failure.text(now))
    }
}

#[cfg(test)]
mod tests;
