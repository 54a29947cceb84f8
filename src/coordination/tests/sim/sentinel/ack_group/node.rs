//! The state of one model server: its dataset, its replication stream, its files and its `Group` core.
//!
//! Each entry of the replication stream advances the offset by one.

use std::collections::{BTreeSet, VecDeque};

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::freshness::{DataSource, Evidence, GroupEvidence, GroupShutdown, assess};
use redstart_coordination::repl::group::{Group, GroupId, Hello, Marker, NodeId, Record, Store};
use redstart_coordination::repl::shutdown_record::{Fingerprint, ShutdownRecord};

#[derive(Clone, Debug)]
pub enum Entry {
    Write(u64),
    /// Removes writes, because their slot has moved to another shard.
    Delete(BTreeSet<u64>),
    Marker(Marker),
    Ping,
}

/// What a server finds on disk at its next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// The AOF after a crash: all writes, but no replication id or offset.
    Aof,
    /// The files of a clean shutdown.
    FinalSnapshot,
    /// The last periodic snapshot, which lacks the latest writes.
    OldSnapshot,
    /// The group file, but no data.
    Empty,
    /// Neither data nor the group file.
    NoFiles,
}

/// The writes of a server, and their position in the replication stream.
#[derive(Clone, Debug, Default)]
pub struct Dataset {
    pub writes: Vec<u64>,
    /// `None` on a replica whose dataset matches no position.
    pub replid: Option<RunId>,
    pub offset: u64,
}

#[derive(Default)]
pub struct GroupFile {
    pub record: Option<Record>,
    /// True if the file has a `data` line.
    names_data: bool,
    /// True if the next write of a master's record includes a `data` line.
    has_complete_data: bool,
    /// The offset in the `shutdown` line, if the data files match it.
    pub shutdown: Option<u64>,
    pub is_failing: bool,
    /// How long a write takes to become durable.
    pub delay_ms: i64,
    /// While a write is not durable: the remaining time, and the record that a power failure would leave.
    unsynced: Option<(i64, Option<Record>)>,
}

impl GroupFile {
    pub fn advance(&mut self, ms: i64) {
        self.unsynced.take_if(|(remaining_ms, _)| {
            *remaining_ms -= ms;
            *remaining_ms <= 0
        });
    }

    pub fn durable_record(&self) -> Option<&Record> {
        self.unsynced.as_ref().map_or(&self.record, |(_, record)| record).as_ref()
    }
}

impl Store for GroupFile {
    fn save(&mut self, record: &Record) -> bool {
        if !self.is_failing {
            self.unsynced = (self.delay_ms > 0).then(|| (self.delay_ms, self.durable_record().cloned()));
            (self.record, self.names_data) = (Some(record.clone()), self.has_complete_data && record.has_led());
        }
        !self.is_failing
    }

    fn is_pending(&self) -> bool {
        self.unsynced.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    Handshake,
    /// The master prepares or sends a snapshot. The replica still has its old dataset.
    Transfer,
    /// The replica has discarded its dataset and loads the snapshot.
    Loading,
    Online,
}

/// A replica's connection to its master.
#[derive(Clone, Copy)]
pub struct Link {
    pub session: u64,
    pub state: LinkState,
    pub received_at: i64,
    /// The offset and the time of the last ACK.
    pub acked: (u64, i64),
}

/// A master's connection to a replica.
pub struct Peer {
    pub number: usize,
    pub hello: Hello,
    pub full_sync: Option<FullSync>,
    /// The offset up to which the stream has been sent.
    pub sent: u64,
    pub acked: u64,
    pub acked_at: i64,
}

pub struct FullSync {
    pub snapshot: Dataset,
    /// When the replica discards its dataset. `None` once that message has been sent.
    pub loads_at: Option<i64>,
    pub ends_at: i64,
}

/// The progress of FAILOVER TO.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Handover {
    WaitsForSync { to: usize, deadline: i64 },
    InProgress,
}

/// A reply that waits for an offset to be committed.
pub struct HeldReply {
    pub write: u64,
    pub offset: u64,
    pub since: i64,
}

pub struct Node {
    pub is_up: bool,
    pub run_id: RunId,
    pub acks: usize,
    /// True on a master whose directive CONFIG SET has removed. It has the directive again after a restart.
    pub is_switched_off: bool,
    pub priority: i64,
    pub master: Option<usize>,
    /// The `replicaof` directive in the configuration file.
    pub configured_master: Option<usize>,
    /// The `replicaof` directive before any CONFIG REWRITE.
    pub original_master: Option<usize>,
    pub core: Group,
    pub file: GroupFile,
    pub data: Dataset,
    /// True once a full sync has discarded the dataset that the server loaded at its start.
    was_replaced: bool,
    pub snapshot: Dataset,
    pub restart: Restart,
    /// The group id in the snapshot that an administrator has restored.
    pub restored_from: Option<GroupId>,
    /// True for a server of the second group in a simulation with two.
    pub is_neighbour: bool,
    /// The end of the load at startup, while it lasts.
    pub loads_until: Option<i64>,
    /// The previous replication id and the offset at which it ended.
    pub previous: Option<(RunId, u64)>,
    /// The entries that end at the current offset.
    pub backlog: Vec<Entry>,
    /// The offset after the last entry that is not one of this server's own PINGs.
    pub last_write: u64,
    pub link: Option<Link>,
    pub connects_at: i64,
    pub down_since: i64,
    pub has_synced: bool,
    pub peers: Vec<Peer>,
    pub held: VecDeque<HeldReply>,
    pub accepts_writes: bool,
    pub handover: Option<Handover>,
    /// The additional delay of the replication messages to this server, and of those from it.
    pub lag: (i64, i64),
}

impl Node {
    /// Returns a stopped server without files.
    pub fn new(master: Option<usize>, priority: i64, acks: usize) -> Node {
        Node {
            is_up: false,
            run_id: RunId::ZERO,
            acks,
            is_switched_off: false,
            priority,
            master,
            configured_master: master,
            original_master: master,
            core: Group::new(NodeId(0), Millis(0)),
            file: GroupFile::default(),
            data: Dataset::default(),
            was_replaced: false,
            snapshot: Dataset::default(),
            restart: Restart::NoFiles,
            restored_from: None,
            is_neighbour: false,
            loads_until: None,
            previous: None,
            backlog: Vec::new(),
            last_write: 0,
            link: None,
            connects_at: 0,
            down_since: 0,
            has_synced: false,
            peers: Vec::new(),
            held: VecDeque::new(),
            accepts_writes: false,
            handover: None,
            lag: (0, 0),
        }
    }

    /// Starts the process. Until it has loaded its dataset, it reports a new id and no record (`AckGroup::prepare`).
    pub fn start(&mut self, now: i64, rng: &mut Rng) {
        let old = std::mem::replace(self, Node::new(self.configured_master, self.priority, self.acks));
        (self.is_up, self.run_id, self.down_since) = (true, RunId::random(rng), now);
        (self.file, self.restart, self.lag, self.original_master) =
            (old.file, old.restart, old.lag, old.original_master);
        self.core = Group::new(NodeId(rng.next_u64()), Millis(now));
        if let Some(stored) = self.file.record.clone().filter(|_| self.master.is_none()) {
            self.core.prepare_to_resume(stored);
        }
        self.loads_until = Some(old.loads_until.unwrap_or(0).max(now + rng.below(300) as i64));
        self.data = match self.restart {
            Restart::Aof => Dataset { writes: old.data.writes, ..Dataset::default() },
            Restart::FinalSnapshot if old.loads_until.is_none() => old.data,
            Restart::FinalSnapshot | Restart::OldSnapshot => old.snapshot,
            Restart::Empty | Restart::NoFiles => Dataset::default(),
        };
        self.is_neighbour = old.is_neighbour;
        (self.snapshot, self.last_write) = (self.data.clone(), self.data.offset);
        if self.master.is_none() {
            self.shift_replid(RunId::random(rng));
        }
    }

    /// Changes the files as `restart` says.
    pub fn stop(&mut self, restart: Restart) {
        (self.is_up, self.restart) = (false, restart);
        if let Some((_, durable)) = self.file.unsynced.take().filter(|_| restart != Restart::FinalSnapshot) {
            self.file.names_data &= durable.as_ref().is_some_and(|it| it.term == self.core.record().term);
            self.file.record = durable;
        }
        self.file.names_data &= matches!(restart, Restart::Aof | Restart::FinalSnapshot);
        let is_clean = restart == Restart::FinalSnapshot && !self.file.is_failing;
        self.file.shutdown =
            self.core.offset(self.applied()).or(self.is_switched_off.then_some(0)).filter(|_| is_clean);
        self.file.record.take_if(|_| restart == Restart::NoFiles);
    }

    /// Reads the group file after the load (`AckGroup::restore`).
    pub fn restore(&mut self, now: i64) {
        let (id, offset, fingerprint) = (self.run_id, self.data.offset, Some(Fingerprint::default()));
        let position = Some(RdbReplInfo { id, offset, stream_db: 0 });
        let shutdown = self.file.shutdown.take().map(|it| GroupShutdown { offset: it, position: (id, offset) });
        let evidence = Evidence {
            source: match self.restart {
                // A test may have written the `shutdown` line of a server whose last stop was not clean.
                _ if shutdown.is_some() => DataSource::Snapshot,
                Restart::Aof => DataSource::Aof,
                Restart::FinalSnapshot | Restart::OldSnapshot => DataSource::Snapshot,
                Restart::Empty | Restart::NoFiles => DataSource::Nothing,
            },
            shutdown_record: shutdown.map(|_| ShutdownRecord { snapshot: fingerprint, position, ..Default::default() }),
            snapshot: fingerprint,
            group: GroupEvidence { names_loaded_file: self.file.names_data, has_used_aof: true, shutdown },
            ..Evidence::default()
        };
        let freshness = assess(&evidence);
        self.loads_until = None;
        self.file.has_complete_data = self.file.names_data;
        let may_resume = self.master.is_none() && freshness.may_resume_alone;
        match self.file.record.clone() {
            Some(stored) if may_resume && stored.is_resumable() => self.core.resume(stored, &mut self.file),
            stored => self.core.restore(stored, freshness.group_files, Millis(now), &mut self.file),
        }
        self.file.unsynced = None;
    }

    /// Keeps the `data` line current (`AckGroup::track_aof`).
    pub fn track_aof(&mut self) {
        self.file.has_complete_data = self.core.offset(self.applied()).is_some();
        if self.core.record().has_led() && self.file.names_data != self.file.has_complete_data {
            self.file.save(self.core.record());
        }
    }

    /// Returns the offset of the dataset, as `Replication::applied_offset` does.
    pub fn applied(&self) -> Option<u64> {
        if self.master.is_none() {
            return Some(self.last_write);
        }
        // A replica that has loaded an AOF has no position in the stream, but its dataset is intact.
        (self.data.replid.is_some() || !self.was_replaced).then_some(self.data.offset)
    }

    pub fn link_state(&self) -> Option<LinkState> {
        self.link.map(|link| link.state)
    }

    pub fn is_online(&self) -> bool {
        self.link_state() == Some(LinkState::Online)
    }

    pub fn is_loading(&self) -> bool {
        self.loads_until.is_some() || self.link_state() == Some(LinkState::Loading)
    }

    pub fn shift_replid(&mut self, new: RunId) {
        self.previous = self.data.replid.replace(new).map(|old| (old, self.data.offset));
    }

    pub fn replace_dataset(&mut self, data: Dataset) {
        (self.last_write, self.previous, self.was_replaced) = (data.offset, None, true);
        // A full sync starts a new AOF, which the `data` line does not name.
        self.file.names_data = false;
        self.backlog.clear();
        self.data = data;
    }

    /// Applies an entry and adds it to the stream.
    pub fn append(&mut self, entry: Entry) {
        self.data.offset += 1;
        match &entry {
            Entry::Write(write) => self.data.writes.push(*write),
            Entry::Delete(writes) => self.data.writes.retain(|write| !writes.contains(write)),
            Entry::Marker(_) | Entry::Ping => {}
        }
        if self.master.is_some() || !matches!(entry, Entry::Ping) {
            self.last_write = self.data.offset;
        }
        self.backlog.push(entry);
    }

    /// Returns true if a partial resync is possible from this position, with a backlog of `limit` entries.
    pub fn can_continue(&self, (replid, offset): (RunId, u64), limit: usize) -> bool {
        let is_previous = self.previous.is_some_and(|(id, end)| id == replid && offset <= end);
        let is_kept = |missing: u64| missing as usize <= self.backlog.len().min(limit);
        (self.data.replid == Some(replid) || is_previous) && self.data.offset.checked_sub(offset).is_some_and(is_kept)
    }
}
