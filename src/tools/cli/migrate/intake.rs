//! `Intake`, which reads a replication link as fast as the master sends, and answers its requests for acknowledgements.
//!
//! It passes the bytes on unchanged. Those that the decoder cannot take yet wait in a spool, because the master closes
//! a link whose output buffer grows too large.
//!
//! Invariants: the acknowledged offset is at most that of the slowest real replica. It also excludes the master's last
//! GETACK, so it never equals the master's offset, and the FAILOVER of Redis never chooses this link.
//!
//! Counterpart in C Redis: `readSyncBulkPayload`, `replicationSendAck`.

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError};
use std::time::{Duration, Instant};
use std::{mem, thread};

use redstart_base::resp::reader;

use super::offsets::AckLimit;
use super::spool::Spool;
use crate::cli::deployment::{Failure, Node, TIMEOUT};
use crate::{connection, printable};

const READ_BYTES: usize = 128 << 10;
/// The interval of the acknowledgements that keep the link open.
const ACK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval of the checks while the decoder is busy or an acknowledgement is pending.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const GETACK_PREFIX: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n";

/// What the master sends between PSYNC and the snapshot.
pub struct SyncHeader {
    pub offset: u64,
    pub snapshot_bytes: Option<u64>,
    /// What follows a snapshot of unknown length. It is empty otherwise.
    pub end_mark: Vec<u8>,
}

impl SyncHeader {
    pub fn read(input: &mut impl BufRead) -> io::Result<SyncHeader> {
        let unexpected = |line: &str| io::Error::other(format!("its reply to PSYNC is '{line}'"));
        let reply = read_line(input)?;
        let offset = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
        let offset = offset.ok_or_else(|| unexpected(&reply))?;
        let size = read_line(input)?;
        let snapshot_bytes = size.strip_prefix('$').and_then(|number| number.parse().ok());
        let end_mark = Vec::from(size.strip_prefix("$EOF:").unwrap_or_default());
        if snapshot_bytes.is_none() && end_mark.is_empty() {
            return Err(unexpected(&size));
        }
        Ok(SyncHeader { offset, snapshot_bytes, end_mark })
    }

    fn skip_snapshot(&self, input: &mut impl BufRead) -> io::Result<()> {
        if let Some(bytes) = self.snapshot_bytes {
            return io::copy(&mut input.take(bytes), &mut io::sink()).map(drop);
        }
        let mut window = Vec::new();
        loop {
            // The mark can span two reads.
            window.drain(..window.len().saturating_sub(self.end_mark.len()));
            let kept = window.len();
            window.extend_from_slice(input.fill_buf()?);
            if let Some(at) = memchr::memmem::find(&window, &self.end_mark) {
                input.consume(at + self.end_mark.len() - kept);
                return Ok(());
            }
            input.consume(window.len() - kept);
        }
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

/// Returns the bytes of the next command, or `None` for an error reply, which is not part of the stream. An old master
/// that was just given a password rejects the acknowledgements.
pub fn read_command(input: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let bytes = reader::read(input, u32::MAX as usize / 2)?;
    Ok(Some(bytes).filter(|bytes| !bytes.starts_with(b"-")))
}

pub fn describe_error(master: &str, error: &io::Error) -> String {
    format!("Cannot read the replication stream of {master}: {}.", connection::reason(error))
}

pub struct Intake {
    node: Node,
    spool: Spool,
    /// When and why the spool last had no room.
    spool_error: Option<(Instant, io::Error)>,
    /// The block that the decoder gets next.
    next_block: Vec<u8>,
    decoder: SyncSender<Vec<u8>>,
    /// Is disconnected when the `Link` is dropped.
    link: Receiver<()>,
    ack_limit: AckLimit,
    acknowledged: u64,
    /// `None` until the snapshot is complete.
    next_ack: Option<Instant>,
    /// Whether the connection has failed, as opposed to having delivered unusable data.
    has_failed: bool,
}

impl Intake {
    /// `node` must have been sent PSYNC.
    pub fn new(
        node: Node,
        spool: Spool,
        ack_limit: AckLimit,
        decoder: SyncSender<Vec<u8>>,
        link: Receiver<()>,
    ) -> Intake {
        Intake {
            node,
            spool,
            spool_error: None,
            next_block: Vec::new(),
            decoder,
            link,
            ack_limit,
            acknowledged: 0,
            next_ack: None,
            has_failed: false,
        }
    }

    /// Reads until an error occurs or the link is dropped.
    pub fn run(&mut self) -> Failure {
        let Err(error) = self.receive();
        let text = describe_error(&self.node.name, &error);
        match &self.spool_error {
            // Another full sync would make the source fork again, and end in the same way.
            Some((time, error)) if time.elapsed() < TIMEOUT => Failure::Unsuitable(format!(
                "{text} The target is slower than the source, and the stream cannot wait in {}: {}. Set TMPDIR to a \
                 directory with more room, or raise the source's client-output-buffer-limit for replicas.",
                printable(self.spool.directory.as_os_str().as_encoded_bytes()),
                connection::reason(error)
            )),
            _ if self.has_failed => Failure::Transient(text),
            _ => Failure::Unsuitable(text),
        }
    }

    fn receive(&mut self) -> io::Result<Infallible> {
        let mut input = BufReader::with_capacity(READ_BYTES, self);
        let header = SyncHeader::read(&mut input)?;
        header.skip_snapshot(&mut input)?;
        input.get_mut().next_ack = Some(Instant::now());
        let mut offset = header.offset;
        loop {
            let Some(command) = read_command(&mut input)? else { continue };
            if command.starts_with(GETACK_PREFIX) {
                input.get_mut().ack_limit.request(offset);
            }
            offset += command.len() as u64;
        }
    }

    fn acknowledge(&mut self) -> io::Result<()> {
        let allowed = self.ack_limit.allowed();
        if allowed > self.acknowledged || self.next_ack.is_some_and(|due| due <= Instant::now()) {
            self.next_ack = Some(Instant::now() + ACK_INTERVAL);
            self.acknowledged = allowed;
            self.node.session.send(format!("REPLCONF ACK {allowed}\r\n").as_bytes())?;
        }
        Ok(())
    }

    /// Gives the decoder as many blocks as it takes without waiting.
    fn pass_on(&mut self) -> io::Result<()> {
        loop {
            if self.next_block.is_empty() {
                self.next_block = self.spool.pop()?;
            }
            if self.next_block.is_empty() {
                return Ok(());
            }
            match self.decoder.try_send(mem::take(&mut self.next_block)) {
                Ok(()) => {}
                Err(TrySendError::Full(block)) => {
                    self.next_block = block;
                    return Ok(());
                }
                Err(TrySendError::Disconnected(_)) => return Err(ErrorKind::BrokenPipe.into()),
            }
        }
    }

    /// Waits until the master has sent more and the spool has room for it.
    fn wait_for_input(&mut self) -> io::Result<()> {
        let mut silent_since = Instant::now();
        // The stream of an idle master can be silent. `catch_up` limits the wait for a write that is known to exist.
        while self.next_ack.is_some() || silent_since.elapsed() < TIMEOUT {
            if self.link.try_recv() == Err(TryRecvError::Disconnected) {
                return Err(ErrorKind::BrokenPipe.into());
            }
            self.acknowledge()?;
            self.pass_on()?;
            if let Err(error) = self.spool.make_room() {
                self.spool_error = Some((Instant::now(), error));
                thread::sleep(POLL_INTERVAL);
                silent_since = Instant::now();
                continue;
            }
            let is_idle = self.next_block.is_empty() && !self.ack_limit.is_pending();
            match self.node.session.wait(false, Some(if is_idle { ACK_INTERVAL } else { POLL_INTERVAL })) {
                Ok(Some(_)) => return Ok(()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

impl Read for Intake {
    /// Also adds the bytes to the spool.
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let result = match self.wait_for_input().and_then(|()| self.node.session.input().read(buf)) {
            Ok(0) => Err(io::Error::other("it closed the connection (see its log and its client-output-buffer-limit)")),
            result => result,
        };
        let len = result.inspect_err(|_| self.has_failed = true)?;
        self.spool.push(&buf[..len]);
        Ok(len)
    }
}
