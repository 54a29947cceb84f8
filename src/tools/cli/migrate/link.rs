//! `Link`, which receives and decodes the snapshot and the replication stream of one master.
//!
//! One thread reads the connection (`intake.rs`), another decodes the bytes, and a third samples offsets (`offsets.rs`).
//!
//! Invariants: the link announces no port, so no sentinel can promote it. The queues for its data are bounded.
//!
//! Counterpart in C Redis: `syncWithMaster`.

use std::convert::Infallible;
use std::io::{self, BufReader, Cursor, ErrorKind, Read};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender, TryRecvError};
use std::time::{Duration, Instant};

use redstart_base::resp::Argv;
use redstart_store::rdb::{self, Item, RdbWarning, ReadOptions};

use super::intake::{self, Intake, SyncHeader};
use super::offsets::{self, CommandTime, Timeline};
use super::spawn;
use super::spool::Spool;
use crate::cli::definitions::{Command, Definitions};
use crate::cli::deployment::{Deployment, Failure};
use crate::cli::reply::Reply;

/// The name of the link in the master's CLIENT LIST.
pub const CLIENT_NAME: &str = "redis-cli-stream";

const CHUNK_BYTES: usize = 128 << 10;
const QUEUED_CHUNKS: usize = 32;
const QUEUED_BLOCKS: usize = 8;
const FAILURE_WAIT: Duration = Duration::from_secs(2);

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
        time: CommandTime,
    },
    /// A command that creates a part of a search index or a dictionary of the snapshot.
    Definition(Command),
    Warning(RdbWarning),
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
        let (ack_limit, timeline) = offsets::start(source, at)?;
        let timeline = needs_times.then_some(timeline);
        node.queue(&[b"PSYNC", b"?", b"-1"]);
        node.flush()?;
        let (sender, chunks) = mpsc::sync_channel(QUEUED_CHUNKS);
        let (alive, link) = mpsc::channel();
        let (block_sender, blocks) = mpsc::sync_channel(QUEUED_BLOCKS);
        let name = node.name.clone();
        let mut decoder = Decoder { blocks, block: Cursor::default(), chunks: sender.clone() };
        let mut intake = Intake::new(node, Spool::one_of(source.masters.len()), ack_limit, block_sender, link);
        // Each thread reports its failure before the other can notice its end, so the cause arrives first. Sending
        // fails only if the link was dropped.
        spawn(move || {
            let _ = sender.send(Err(intake.run()));
        });
        spawn(move || {
            let Err(error) = decode(&mut decoder, timeline);
            let _ = decoder.chunks.send(Err(Failure::Unsuitable(intake::describe_error(&name, &error))));
        });
        Ok(Link { chunks, _alive: alive })
    }

    /// Returns why the link has ended, if that becomes known soon. It discards the chunks that come before.
    pub fn wait_for_failure(&self) -> Option<Failure> {
        let deadline = Instant::now() + FAILURE_WAIT;
        loop {
            if let Err(failure) = self.chunks.recv_timeout(deadline.checked_duration_since(Instant::now())?).ok()? {
                return Some(failure);
            }
        }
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

/// The input and the output of the decoding thread.
struct Decoder {
    blocks: Receiver<Vec<u8>>,
    block: Cursor<Vec<u8>>,
    chunks: SyncSender<Result<Chunk, Failure>>,
}

impl Decoder {
    fn deliver(&mut self, chunk: &mut Chunk) -> io::Result<()> {
        self.chunks.send(Ok(std::mem::take(chunk))).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

impl Read for Decoder {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.block.position() == self.block.get_ref().len() as u64 {
            self.block = Cursor::new(self.blocks.recv().map_err(|_| ErrorKind::BrokenPipe)?);
        }
        self.block.read(buf)
    }
}

/// Delivers the snapshot and then the stream, until an error occurs or the link is dropped.
fn decode(decoder: &mut Decoder, mut timeline: Option<Timeline>) -> io::Result<Infallible> {
    let mut input = BufReader::with_capacity(CHUNK_BYTES, decoder);
    let SyncHeader { mut offset, snapshot_bytes, end_mark } = SyncHeader::read(&mut input)?;
    let read_ahead = decode_snapshot(&mut input, snapshot_bytes)?;
    let mut input = Cursor::new(read_ahead).chain(input);
    let mut end = vec![0; end_mark.len()];
    input.read_exact(&mut end)?;
    if end != end_mark {
        return Err(io::Error::other("the snapshot lacks its end mark"));
    }
    let mut chunk = Chunk::default();
    loop {
        let (_, buffered) = input.get_mut();
        if buffered.buffer().is_empty() || chunk.bytes >= CHUNK_BYTES {
            chunk.offset = Some(offset);
            buffered.get_mut().deliver(&mut chunk)?;
        }
        let Some(bytes) = intake::read_command(&mut input)? else { continue };
        let words = match Reply::parse(&bytes) {
            Some(Reply::Array(words)) if !words.is_empty() => words,
            _ => return Err(io::Error::other("it has sent something other than a command")),
        };
        offset += bytes.len() as u64;
        let argv = Argv::from_args(&words.iter().map(|word| word.text().unwrap_or_default()).collect::<Vec<_>>());
        let time = timeline.as_mut().map_or_else(CommandTime::now, |timeline| timeline.time_of(offset));
        chunk.events.push(Event::Command { argv, time });
        chunk.bytes += bytes.len();
    }
}

/// Delivers the keys and scripts of the snapshot. Returns the bytes that were read beyond its end.
fn decode_snapshot(input: &mut BufReader<&mut Decoder>, limit: Option<u64>) -> io::Result<Vec<u8>> {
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
                chunk.events.push(Event::Command { argv, time: CommandTime::now() });
            }
            Item::ModuleRecord { module, record } => {
                let mut definitions = Definitions::default();
                definitions.add_record(&module, &record);
                chunk.events.extend(definitions.commands.into_values().flatten().map(Event::Definition));
            }
            Item::Eof(_) => break,
            // Libraries are copied with commands.
            _ => {}
        }
        if chunk.bytes >= CHUNK_BYTES {
            snapshot.input().get_mut().deliver(&mut chunk)?;
        }
    }
    chunk.events.extend(snapshot.warnings().map(Event::Warning));
    chunk.events.push(Event::Select(0));
    snapshot.input().get_mut().deliver(&mut chunk)?;
    Ok(snapshot.into_parts().1)
}
