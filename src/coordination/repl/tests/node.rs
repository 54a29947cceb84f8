//! A simulated server: the replication cores without sockets, files or forks.
//!
//! The dataset is a hash of all applied writes, the stream consists of small frames, and a snapshot is a few bytes.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

use crate::repl::master::{Job, Options, PeerId, Target};
use crate::repl::replica::{Address, Resume};
use crate::repl::{Backlog, Failover, Ids, MasterLink, RdbReplInfo, Replicas};

pub const PING: &[u8] = b"P";

/// A simulated dataset. Two datasets are equal if their write counts and hashes are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Data {
    pub writes: u64,
    pub hash: u64,
}

impl Data {
    pub fn apply(&mut self, body: &[u8]) {
        if body == PING {
            return;
        }
        self.writes += 1;
        for byte in body {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// Serializes a snapshot: the dataset, a checksum, and `filler` bytes of padding.
    pub fn save(&self, filler: usize) -> Vec<u8> {
        let mut out = self.writes.to_le_bytes().to_vec();
        out.extend_from_slice(&self.hash.to_le_bytes());
        out.extend_from_slice(&(self.writes ^ self.hash ^ 0x5ca1_ab1e).to_le_bytes());
        out.resize(out.len() + filler, b'.');
        out
    }

    pub fn load(bytes: &[u8]) -> Option<Data> {
        let number = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        let data = Data { writes: number(0)?, hash: number(8)? };
        let rest = bytes.get(24..)?;
        (number(16)? == data.writes ^ data.hash ^ 0x5ca1_ab1e && rest.iter().all(|b| *b == b'.')).then_some(data)
    }
}

/// Returns the encoded length and the body of the first complete frame, the simulator's stand-in for a replicated
/// command.
pub fn frame(input: &[u8]) -> Option<(usize, &[u8])> {
    let len = usize::from(*input.first()?);
    Some((len + 1, input.get(1..=len)?))
}

/// A snapshot being written for replicas.
pub struct Save {
    pub job: Job,
    pub data: Data,
    pub done_at: Millis,
    pub sent: bool,
}

pub struct Node {
    pub(crate) at: usize,
    pub(crate) alive: bool,
    pub(crate) rng: Rng,
    pub(crate) ids: Ids,
    pub(crate) backlog: Backlog,
    pub(crate) replicas: Replicas,
    pub(crate) link: Option<MasterLink>,
    pub(crate) failover: Failover,
    pub(crate) paused: bool,
    pub(crate) data: Data,
    /// The saved snapshot, which survives a crash.
    pub(crate) disk: Option<(Data, Option<RdbReplInfo>)>,
    pub(crate) save: Option<Save>,
    pub(crate) diskless: bool,
    /// Keeps the old data set until the new one is loaded (`repl-diskless-load swapdb`).
    pub(crate) swap: bool,
    /// The connection to the master. `input` is its unprocessed input, and `file` is the RDB being received.
    pub(crate) conn: Option<u64>,
    pub(crate) input: Vec<u8>,
    pub(crate) file: Vec<u8>,
    pub(crate) load_at: Option<Millis>,
    pub(crate) full: u32,
    pub(crate) partial: u32,
    pub(crate) log: Vec<String>,
}

impl Node {
    pub(crate) fn new(at: usize, backlog_size: u64, seed: u64, now: Millis) -> Node {
        let mut rng = Rng::new(seed);
        Node {
            at,
            alive: true,
            ids: Ids::new(RunId::random(&mut rng)),
            backlog: Backlog::new(backlog_size, Vec::new()),
            replicas: Replicas::new(now),
            link: None,
            failover: Failover::default(),
            paused: false,
            data: Data::default(),
            disk: None,
            save: None,
            diskless: rng.below(2) == 0,
            swap: rng.below(2) == 0,
            conn: None,
            input: Vec::new(),
            file: Vec::new(),
            load_at: None,
            full: 0,
            partial: 0,
            log: Vec::new(),
            rng,
        }
    }

    pub(crate) fn fresh_id(&mut self) -> RunId {
        RunId::random(&mut self.rng)
    }

    pub(crate) fn is_master(&self) -> bool {
        self.link.is_none()
    }

    /// Executes one client write and propagates it.
    pub(crate) fn write(&mut self) {
        let mut body = vec![b'W'; 1 + self.rng.index(40)];
        let letters = body.len();
        self.rng.fill(&mut body[1..letters]);
        self.data.apply(&body);
        self.propagate(&body);
    }

    pub(crate) fn propagate(&mut self, body: &[u8]) {
        self.backlog.append(&[&[body.len() as u8], body].concat());
    }

    /// Applies the complete commands (frames) received from the master and appends them unchanged to the backlog.
    /// Returns the offset and dataset after each one.
    pub(crate) fn apply_stream(&mut self) -> Vec<(u64, Data)> {
        let mut applied = Vec::new();
        while let Some((len, body)) = frame(&self.input) {
            self.data.apply(body);
            self.backlog.append(&self.input[..len]);
            if let Some(link) = &mut self.link {
                link.on_applied(len as u64, 0);
            }
            self.input.drain(..len);
            applied.push((self.backlog.offset(), self.data));
        }
        applied
    }

    /// Restarts from the saved snapshot. For a replica, returns the replication id and offset for a partial resync. The
    /// caller creates the master link.
    pub(crate) fn restart(&mut self, as_replica: bool, now: Millis) -> Option<Resume> {
        let (seed, size) = (self.rng.next_u64(), self.backlog.size());
        let (disk, log) = (self.disk, std::mem::take(&mut self.log));
        let (full, partial) = (self.full, self.partial);
        *self = Node { disk, log, full, partial, ..Node::new(self.at, size, seed, now) };
        let (data, saved) = disk?;
        self.data = data;
        let saved = saved?;
        if as_replica {
            self.ids = Ids::new(saved.id);
            self.backlog.restart_at(saved.offset);
            return Some(Resume { id: saved.id, offset: saved.offset, db: Some(saved.stream_db) });
        }
        self.backlog.activate();
        self.backlog.rebase(saved.offset);
        self.ids.resume_as_master(&saved);
        None
    }
}

/// The master's end of a replica's connection.
#[derive(Default)]
pub struct Session {
    pub input: Vec<u8>,
    pub options: Options,
    /// The unsent bytes of the RDB transfer (header, snapshot and EOF mark). `bulk_target` is the kind of transfer.
    pub bulk: Vec<u8>,
    pub bulk_target: Option<Target>,
}

/// Returns the length and the arguments of the first complete command in `input`.
pub fn parse_command(input: &[u8]) -> Option<(usize, Vec<Vec<u8>>)> {
    let line = |at: usize| {
        let end = input[at..].windows(2).position(|w| w == b"\r\n")?;
        Some((at + end + 2, &input[at..at + end]))
    };
    let number = |text: &[u8]| std::str::from_utf8(&text[1..]).unwrap().parse::<usize>().unwrap();
    let (mut at, first) = line(0)?;
    if first.first() != Some(&b'*') {
        return Some((at, vec![first.to_vec()]));
    }
    let mut args = Vec::new();
    for _ in 0..number(first) {
        let (body, head) = line(at)?;
        let end = body + number(head);
        args.push(input.get(body..end)?.to_vec());
        input.get(end..end + 2)?;
        at = end + 2;
    }
    Some((at, args))
}

pub fn address(node: usize) -> Address {
    Address::new("sim", node as u16)
}

pub type Conn = PeerId;
