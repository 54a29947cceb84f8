//! `Link`, which receives the snapshot and the replication stream of one master in a thread.
//!
//! Invariants: the link announces no port, so no sentinel can promote it. It acknowledges only the offset 0, so WAIT
//! and FAILOVER never take it for a replica that has a write. Its queue is bounded; further data waits in the master,
//! which evicts no keys for the buffers of replicas.
//!
//! Counterpart in C Redis: `syncWithMaster`, `readSyncBulkPayload`.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender, TryRecvError, TrySendError};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;

use crate::rdb::{self, Item, ReadOptions};
use crate::resp::{Argv, reader};
use crate::tools::cli::deployment::{Deployment, Failure, Node, TIMEOUT};
use crate::tools::cli::reply::Reply;
use crate::tools::connection;

/// The name of the link in the master's CLIENT LIST.
pub const CLIENT_NAME: &str = "redis-cli-stream";

const CHUNK_BYTES: usize = 128 << 10;
const QUEUED_CHUNKS: usize = 32;
/// The interval of the acknowledgements, and of the samples of the master's offset.
const TICK: Duration = Duration::from_millis(100);

pub enum Event {
    Select(u64),
    /// A key of the snapshot, with its expire time or 0.
    Key {
        name: Vec<u8>,
        expire_time: i64,
        payload: Vec<u8>,
    },
    /// A command of the stream, and about when the master ran it.
    Command {
        argv: Argv,
        time: Instant,
    },
}

#[derive(Default)]
pub struct Chunk {
    pub events: Vec<Event>,
    pub bytes: usize,
    /// The replication offset after the events. It is `None` until the snapshot is complete.
    pub offset: Option<u64>,
}

/// Dropping it ends the threads and closes their connections.
pub struct Link {
    chunks: Receiver<Result<Chunk, Failure>>,
    _alive: Sender<()>,
}

impl Link {
    /// Starts a full sync from the master `at`. Without `needs_times`, the time of a command is that of its arrival.
    pub fn open(source: &Deployment<'_>, at: usize, needs_times: bool) -> Result<Link, Failure> {
        let endpoint = &source.masters[at].endpoint;
        let mut node = source.connect(endpoint)?;
        node.try_call(&[b"CLIENT", b"SETNAME", CLIENT_NAME.as_bytes()])?;
        let reply = node.try_call(&[b"REPLCONF", b"listening-port", b"0"])?;
        node.accept(b"REPLCONF", reply).map_err(|failure| Failure::Unsuitable(failure.text().to_owned()))?;
        // This lets the master send the snapshot without a file.
        node.try_call(&[b"REPLCONF", b"capa", b"eof"])?;
        // Valkey otherwise chooses an old format, and fails if a hash has field TTLs.
        if !node.info("server")?.text("valkey_version").is_empty() {
            node.try_call(&[b"REPLCONF", b"version", b"9.0.0"])?;
        }
        let timeline = if needs_times { Some(Timeline::start(source.connect(endpoint)?)) } else { None };
        node.queue(&[b"PSYNC", b"?", b"-1"]);
        node.flush()?;
        let (sender, chunks) = mpsc::sync_channel(QUEUED_CHUNKS);
        let (alive, link) = mpsc::channel();
        let mut input = Input { node, sender, link, next_ack: None, has_failed: false };
        spawn(move || {
            let Err(error) = receive(&mut input, timeline) else { return };
            let text =
                format!("Cannot read the replication stream of {}: {}.", input.node.name, connection::reason(&error));
            let failure = if input.has_failed { Failure::Transient(text) } else { Failure::Unsuitable(text) };
            // This fails only if the link was dropped.
            let _ = input.sender.send(Err(failure));
        });
        Ok(Link { chunks, _alive: alive })
    }

    /// Returns the next chunk, if one has arrived.
    pub fn poll(&self) -> Result<Option<Chunk>, Failure> {
        match self.chunks.try_recv() {
            Ok(chunk) => chunk.map(Some),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Failure::Transient("The replication stream has ended.".to_owned())),
        }
    }
}

fn spawn(run: impl FnOnce() + Send + 'static) {
    thread::spawn(|| {
        // The cutover defers signals in the main thread, so this thread must not receive them.
        let _ = SigSet::all().thread_block();
        run();
    });
}

/// Samples of the master's offset. They date the commands that waited in the master, such as during the snapshot.
struct Timeline {
    samples: Receiver<(u64, Instant)>,
    offset: u64,
    time: Instant,
}

impl Timeline {
    fn start(mut node: Node) -> Timeline {
        let (sender, samples) = mpsc::channel();
        // Without samples, TTLs can become too long, which the comparison reports.
        spawn(move || {
            while let Ok(info) = node.info("replication")
                && sender.send((info.number("master_repl_offset"), Instant::now())).is_ok()
            {
                thread::sleep(TICK);
            }
        });
        Timeline { samples, offset: 0, time: Instant::now() }
    }

    /// Returns the earliest known time at which the master had reached `offset`.
    fn time_of(&mut self, offset: u64) -> Option<Instant> {
        while self.offset < offset {
            (self.offset, self.time) = self.samples.try_recv().ok()?;
        }
        Some(self.time)
    }
}

/// The thread's end of a link. It keeps acknowledging while it waits for the master or for room in the queue.
struct Input {
    node: Node,
    sender: SyncSender<Result<Chunk, Failure>>,
    /// Is disconnected when the `Link` is dropped.
    link: Receiver<()>,
    /// `None` until the snapshot is complete.
    next_ack: Option<Instant>,
    /// Whether the connection has failed, as opposed to having delivered unusable data.
    has_failed: bool,
}

impl Input {
    fn tick(&mut self) -> io::Result<()> {
        if self.link.try_recv() == Err(TryRecvError::Disconnected) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        if self.next_ack.is_some_and(|due| due <= Instant::now()) {
            self.next_ack = Some(Instant::now() + TICK);
            self.node.session.send(b"REPLCONF ACK 0\r\n").inspect_err(|_| self.has_failed = true)?;
        }
        Ok(())
    }

    fn deliver(&mut self, chunk: &mut Chunk) -> io::Result<()> {
        self.tick()?;
        let mut message = Ok(std::mem::take(chunk));
        while let Err(TrySendError::Full(unsent)) = self.sender.try_send(message) {
            message = unsent;
            self.tick()?;
            thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    fn wait_and_read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let begun = Instant::now();
        // The stream of an idle master can be silent. `catch_up` limits the wait for a write that is known to exist.
        while self.next_ack.is_some() || begun.elapsed() < TIMEOUT {
            self.tick()?;
            match self.node.session.wait(false, Some(TICK)) {
                Ok(Some(_)) => return self.node.session.input().read(buf),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Read for Input {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let result = match self.wait_and_read(buf) {
            Ok(0) => Err(io::Error::other("it closed the connection (see its log and its client-output-buffer-limit)")),
            result => result,
        };
        result.inspect_err(|_| self.has_failed = true)
    }
}

/// Returns the next line that is not a keepalive newline.
fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    loop {
        let mut line = Vec::new();
        input.take(4096).read_until(b'\n', &mut line)?;
        if !line.trim_ascii().is_empty() {
            return Ok(line.trim_ascii().escape_ascii().to_string());
        }
    }
}

/// Delivers the snapshot and then the stream, until an error occurs or the link is dropped.
fn receive(input: &mut Input, mut timeline: Option<Timeline>) -> io::Result<()> {
    let unexpected = |line: &str| io::Error::other(format!("its reply to PSYNC is '{line}'"));
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
    let reply = read_line(&mut input)?;
    let offset = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
    let mut offset: u64 = offset.ok_or_else(|| unexpected(&reply))?;
    let header = read_line(&mut input)?;
    let size = header.strip_prefix('$').ok_or_else(|| unexpected(&header))?;
    let read_ahead = receive_snapshot(&mut input, size.parse().ok())?;
    let mut input = Cursor::new(read_ahead).chain(input);
    // A snapshot without a length is followed by the mark from its header.
    let mark = size.strip_prefix("EOF:").unwrap_or_default().as_bytes();
    let mut end = vec![0; mark.len()];
    input.read_exact(&mut end)?;
    if end != mark {
        return Err(io::Error::other("the snapshot lacks its end mark"));
    }
    input.get_mut().1.get_mut().next_ack = Some(Instant::now());
    let mut chunk = Chunk::default();
    loop {
        let (_, buffered) = input.get_mut();
        if buffered.buffer().is_empty() || chunk.bytes >= CHUNK_BYTES {
            chunk.offset = Some(offset);
            buffered.get_mut().deliver(&mut chunk)?;
        }
        let bytes = reader::read(&mut input, u32::MAX as usize / 2)?;
        let words = match Reply::parse(&bytes) {
            Some(Reply::Array(words)) if !words.is_empty() => words,
            // An old master that was just given a password rejects the acknowledgements. That is not part of the stream.
            Some(Reply::Error(_)) => continue,
            _ => return Err(io::Error::other("it has sent something other than a command")),
        };
        offset += bytes.len() as u64;
        let argv = Argv::from_args(&words.iter().map(|word| word.text().unwrap_or_default()).collect::<Vec<_>>());
        let time = timeline.as_mut().and_then(|timeline| timeline.time_of(offset)).unwrap_or_else(Instant::now);
        chunk.events.push(Event::Command { argv, time });
        chunk.bytes += bytes.len();
    }
}

/// Delivers the keys and scripts of the snapshot. Returns the bytes that were read beyond its end.
fn receive_snapshot(input: &mut BufReader<&mut Input>, limit: Option<u64>) -> io::Result<Vec<u8>> {
    let mut snapshot = rdb::Reader::new(input, ReadOptions { limit, ..ReadOptions::default() });
    let mut chunk = Chunk::default();
    loop {
        match snapshot.next_item().map_err(|error| io::Error::other(error.to_string()))? {
            Item::SelectDb(db) => chunk.events.push(Event::Select(db)),
            Item::Entry(entry) => {
                let payload = rdb::dump_payload(entry.value.as_ref(), true);
                let expire_time = entry.expire.map_or(0, |time| time.0.max(1));
                chunk.bytes += entry.key.len() + payload.len();
                chunk.events.push(Event::Key { name: entry.key.to_vec(), expire_time, payload });
            }
            Item::Aux { name: b"lua", value } => {
                let argv = Argv::from_args(&[b"SCRIPT", b"LOAD", value]);
                chunk.events.push(Event::Command { argv, time: Instant::now() });
            }
            Item::Eof(_) => break,
            // Libraries and indexes are copied with commands.
            _ => {}
        }
        if chunk.bytes >= CHUNK_BYTES {
            snapshot.input().get_mut().deliver(&mut chunk)?;
        }
    }
    chunk.events.push(Event::Select(0));
    snapshot.input().get_mut().deliver(&mut chunk)?;
    Ok(snapshot.into_parts().1)
}
