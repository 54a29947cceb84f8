//! [`SocketPayloadReader`]: reads the RDB payload directly from the connection, for a diskless load.
//!
//! Blocks until data arrives, sends keepalive newlines to the master meanwhile, and reports EOF at the end of the
//! payload. It can also copy the payload to a file.
//!
//! Invariants: the copy contains exactly the bytes given to the parser, or is discarded.
//!
//! Counterpart in C Redis: `rioInitWithConn`, `rioConnRead`.

use std::io::{self, Read};
use std::time::Duration;

use redstart_coordination::repl::replica::transfer::{Kind, Piece, Transfer};
use redstart_os::net::Stream;
use redstart_os::net::stream::IoStatus;
use redstart_os::sys::clock;

use super::receive::IncomingRdb;

pub(super) struct SocketPayloadReader {
    stream: Stream,
    /// Bytes read from the master. `buffer[at..]` has not been consumed yet.
    buffer: Vec<u8>,
    at: usize,
    /// How many of the unconsumed bytes are known to be RDB data, and not the EOF mark or the stream that follows it.
    ready: usize,
    transfer: Transfer,
    timeout_ms: u64,
    newline_ns: u64,
    /// Bytes read from the connection.
    pub read: u64,
    /// The file that receives a copy of the RDB data to become the AOF base, if any.
    pub copy: Option<IncomingRdb>,
}

/// The interval between keepalive newlines to the master.
const NEWLINE_NS: u64 = 1_000_000_000;
const READ_SIZE: usize = 64 * 1024;

impl SocketPayloadReader {
    pub fn new(
        stream: Stream,
        buffer: Vec<u8>,
        transfer: Transfer,
        timeout_ms: u64,
        copy: Option<IncomingRdb>,
    ) -> SocketPayloadReader {
        let newline_ns = clock::monotonic_ns();
        SocketPayloadReader { stream, buffer, at: 0, ready: 0, transfer, timeout_ms, newline_ns, read: 0, copy }
    }

    /// Returns the number of RDB bytes at the start of the unconsumed input, reading more if needed. Returns 0 at the
    /// end of the RDB.
    fn payload(&mut self) -> io::Result<usize> {
        loop {
            match self.transfer.feed(&self.buffer[self.at..]) {
                Piece::Payload(len) => return Ok(len),
                Piece::End(mark) => {
                    self.at += mark;
                    self.transfer = Transfer::new(Kind::Size(0));
                    return Ok(0);
                }
                Piece::NeedMore => self.read_more()?,
            }
        }
    }

    fn read_more(&mut self) -> io::Result<()> {
        self.buffer.drain(..self.at);
        self.at = 0;
        let began = clock::monotonic_ns();
        loop {
            let before = self.buffer.len();
            self.buffer.resize(before + READ_SIZE, 0);
            let got = self.stream.read(&mut self.buffer[before..]);
            self.buffer.truncate(before + if let Ok(IoStatus::Bytes(n)) = got { n } else { 0 });
            self.send_keepalive();
            match got? {
                IoStatus::Bytes(n) => {
                    self.read += n as u64;
                    return Ok(());
                }
                IoStatus::Closed => {
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed"));
                }
                IoStatus::WouldBlock => {}
            }
            let waited_ms = (clock::monotonic_ns() - began) / 1_000_000;
            if waited_ms >= self.timeout_ms {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no data received within repl-timeout"));
            }
            self.wait(self.timeout_ms - waited_ms);
        }
    }

    fn wait(&self, at_most_ms: u64) {
        self.stream.wait(false, Duration::from_millis(at_most_ms.min(500)));
    }

    /// Sends a newline to the master if one is due.
    pub fn send_keepalive(&mut self) {
        let now = clock::monotonic_ns();
        if now - self.newline_ns >= NEWLINE_NS {
            self.newline_ns = now;
            self.stream.write_best_effort(b"\n");
        }
    }

    /// Returns true once the on-disk copy of the RDB, if any, has been fsynced or has failed. Called after the parser
    /// has reached the end of the RDB.
    pub fn poll_copy_done(&mut self) -> bool {
        let Some(copy) = &mut self.copy else { return true };
        let Some(result) = copy.poll_complete() else {
            self.send_keepalive();
            return false;
        };
        if let Err((_, text)) = result {
            self.discard_copy(&text);
        }
        true
    }

    /// Discards the on-disk copy of the RDB after an error, so that the load can continue without it.
    fn discard_copy(&mut self, why: &str) {
        log::warn!("{why}. Loading of the master's RDB continues without a copy on disk.");
        self.copy.take().into_iter().for_each(IncomingRdb::discard);
    }

    /// Checks that nothing but the EOF mark follows the end of the RDB.
    pub fn finish(&mut self) -> io::Result<()> {
        let more = if self.ready > 0 { self.ready } else { self.payload()? };
        match more {
            0 => Ok(()),
            _ => Err(io::Error::other(format!("{more} unexpected bytes after the end of the RDB"))),
        }
    }

    /// Returns the connection and the bytes received after the payload.
    pub fn into_connection(mut self) -> (Stream, Vec<u8>) {
        self.buffer.drain(..self.at);
        (self.stream, self.buffer)
    }
}

impl Read for SocketPayloadReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.ready == 0 {
            self.ready = self.payload()?;
        }
        let n = self.ready.min(out.len());
        out[..n].copy_from_slice(&self.buffer[self.at..self.at + n]);
        self.at += n;
        self.ready -= n;
        if let Some(copy) = &mut self.copy
            && let Err(text) = copy.append(&out[..n])
        {
            self.discard_copy(&text);
        }
        Ok(n)
    }
}
