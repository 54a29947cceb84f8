//! [`Tls`]: a connection whose bytes are enciphered on their way.
//!
//! *Duty:* shake hands, turn the records of the kernel's side into plain bytes and back. What the kernel gives is
//! deciphered in a buffer that all connections share, so one that is at rest owns none. *Does not know:* where the
//! certificates come from ([`Acceptor`], [`Connector`]). *Invariants:* plain bytes count as written when the kernel has
//! taken all that stands for them; until then whoever wrote them offers them again, as with a socket that has no room.
//! *Counterpart in C Redis:* the connection half of `tls.c`.

mod chain;
mod ciphers;
mod files;
mod rsa_pss;
mod settings;
mod trust;

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::net::TcpStream;
use rustls::PeerMisbehaved;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus, WriteTraffic};

pub use chain::Chain;
pub use files::{Certificate, Identity};
/// The client's side for those who wait for each answer.
pub use rustls::ClientConnection as Caller;
pub use settings::{Acceptor, ClientAuth, Connector, Settings, TlsContext};

use crate::net::stream::IoStatus;
use crate::sys::clock::monotonic_ns;
use crate::sys::socket;

/// Bytes taken from the kernel at a time, and the room for a record that was begun before.
const READ_SIZE: usize = 64 * 1024;
/// Plain bytes that are enciphered at a time: whole records.
const WRITE_SIZE: usize = 64 * 1024;
/// The most that a record adds to 16 kB of plain bytes.
const MAX_RECORD_SIZE: usize = 16 * 1024;
const RECORD_OVERHEAD: usize = 64;
/// The most that is kept of a handshake that has not come whole: more than any chain of certificates takes.
const HANDSHAKE_MAX: usize = 100 * 1024;
/// The first byte of every connection with TLS.
const HANDSHAKE: u8 = 22;
/// Handshakes are begun for so long in one turn: each costs as much as a hundred commands.
const HANDSHAKE_BUDGET: Duration = Duration::from_millis(1);

thread_local! {
    /// Records on their way in or out.
    static RECORDS: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// Time that this turn has spent on handshakes of others who connect, in nanoseconds.
    static SPENT_NS: Cell<u64> = const { Cell::new(0) };
}

/// A new turn of the event loop: handshakes may take their time again.
pub fn reset_handshake_budget() {
    SPENT_NS.set(0);
}

/// Lends the buffer that all connections use.
fn with_records<T>(act: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let mut records = RECORDS.take();
    let done = act(&mut records);
    RECORDS.set(records);
    done
}

pub struct Tls {
    socket: TcpStream,
    session: Session,
    phase: Phase,
    /// Records that are not whole yet.
    incoming: Vec<u8>,
    /// Plain bytes for which there was no room, and how many of them have been taken.
    plaintext: Vec<u8>,
    plaintext_pos: usize,
    /// Records that the kernel has not taken yet.
    outgoing: Vec<u8>,
    /// Plain bytes that these stand for.
    unreported_len: usize,
    /// The kernel may have more.
    more: bool,
    close_notify_done: bool,
}

enum Session {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

impl Session {
    /// Both sides have found a protocol that they speak.
    fn has_version(&self) -> bool {
        match self {
            Session::Server(session) => session.protocol_version().is_some(),
            Session::Client(session) => session.protocol_version().is_some(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Handshaking,
    Open,
    /// The other side has said its last word.
    PeerClosed,
}

/// A session that may write.
enum Traffic<'a> {
    Server(WriteTraffic<'a, ServerConnectionData>),
    Client(WriteTraffic<'a, ClientConnectionData>),
}

/// What a step of the protocol asks for.
enum StepResult {
    Continue,
    NeedInput,
    Failed(rustls::Error),
}

impl Tls {
    /// The side that was connected to. The handshake goes on with each read.
    pub fn accept(socket: TcpStream, acceptor: &Acceptor) -> io::Result<Tls> {
        let session = UnbufferedServerConnection::new(acceptor.0.clone()).map_err(io::Error::other)?;
        Ok(Tls::new(socket, Session::Server(session)))
    }

    /// The side that connects. The handshake goes on with each [`Tls::is_connected`].
    pub fn connect(socket: TcpStream, connector: &Connector) -> io::Result<Tls> {
        let session = UnbufferedClientConnection::new(connector.config.clone(), connector.name.clone());
        Ok(Tls::new(socket, Session::Client(session.map_err(io::Error::other)?)))
    }

    fn new(socket: TcpStream, session: Session) -> Tls {
        let (incoming, plaintext, outgoing) = (Vec::new(), Vec::new(), Vec::new());
        let phase = Phase::Handshaking;
        Tls {
            socket,
            session,
            phase,
            incoming,
            plaintext,
            plaintext_pos: 0,
            outgoing,
            unreported_len: 0,
            more: false,
            close_notify_done: false,
        }
    }

    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    pub fn socket_mut(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    pub fn is_handshaking(&self) -> bool {
        self.phase == Phase::Handshaking
    }

    /// Something can be read although no event will tell.
    #[inline]
    pub fn may_have_more(&self) -> bool {
        self.more || self.plaintext_pos < self.plaintext.len() || self.phase == Phase::PeerClosed
    }

    /// The certificate that the other side has shown, once it was found good.
    pub fn peer_certificate(&self) -> Option<Certificate> {
        let chain = match &self.session {
            Session::Server(session) => session.peer_certificates(),
            Session::Client(session) => session.peer_certificates(),
        };
        Certificate::from_der(chain?.first()?).ok()
    }

    /// Goes on with the handshake of who connects; whether it is done.
    pub fn is_connected(&mut self) -> io::Result<bool> {
        if self.phase == Phase::Handshaking {
            if self.incoming.is_empty() {
                // Who connects has the first word.
                self.decrypt(&mut [], &mut [])?;
            }
            match self.read_records(&mut [], true)? {
                IoStatus::Closed => return Err(io::Error::from_raw_os_error(libc::ECONNRESET)),
                IoStatus::Bytes(_) | IoStatus::WouldBlock => {}
            }
        }
        Ok(self.phase != Phase::Handshaking && self.flush()?)
    }

    /// Plain bytes that have come. `drains`: a short read from the kernel is not its last.
    pub fn read(&mut self, buf: &mut [u8], draining: bool) -> io::Result<IoStatus> {
        let left = &self.plaintext[self.plaintext_pos..];
        if !left.is_empty() {
            let count = left.len().min(buf.len());
            buf[..count].copy_from_slice(&left[..count]);
            self.plaintext_pos += count;
            if self.plaintext_pos == self.plaintext.len() {
                (self.plaintext, self.plaintext_pos) = (Vec::new(), 0);
                // An event may have told of more, and this read did not look.
                self.more = true;
            }
            return Ok(IoStatus::Bytes(count));
        }
        let is_server_handshake = self.phase == Phase::Handshaking && matches!(self.session, Session::Server(_));
        if !is_server_handshake {
            return self.read_records(buf, draining);
        }
        self.flush()?;
        // Whoever has to wait is read again in the next turn.
        self.more = SPENT_NS.get() > HANDSHAKE_BUDGET.as_nanos() as u64;
        if self.more {
            return Ok(IoStatus::WouldBlock);
        }
        let began_ns = monotonic_ns();
        let outcome = self.read_records(buf, draining);
        SPENT_NS.set(SPENT_NS.get() + monotonic_ns() - began_ns);
        outcome
    }

    /// Takes records from the kernel until there are plain bytes or no more records.
    fn read_records(&mut self, buf: &mut [u8], draining: bool) -> io::Result<IoStatus> {
        if self.phase == Phase::PeerClosed {
            return Ok(IoStatus::Closed);
        }
        with_records(|records| {
            loop {
                let buffered = self.incoming.len();
                records.resize(records.len().max(buffered + READ_SIZE), 0);
                records[..buffered].copy_from_slice(&self.incoming);
                let room = records.len() - buffered;
                let got = match socket::recv(self.socket.as_raw_fd(), &mut records[buffered..]) {
                    Ok(0) => {
                        self.more = false;
                        return Ok(IoStatus::Closed);
                    }
                    Ok(got) => got,
                    Err(error) => {
                        self.more = error.kind() == ErrorKind::Interrupted;
                        let nothing = self.more || error.kind() == ErrorKind::WouldBlock;
                        return if nothing { Ok(IoStatus::WouldBlock) } else { Err(error) };
                    }
                };
                self.more = got == room || draining;
                let decrypted = self.decrypt(&mut records[..buffered + got], buf)?;
                if decrypted > 0 {
                    return Ok(IoStatus::Bytes(decrypted));
                }
                if self.phase == Phase::PeerClosed {
                    return Ok(IoStatus::Closed);
                }
                if !self.more {
                    return Ok(IoStatus::WouldBlock);
                }
            }
        })
    }

    /// Deals with whole records. Their plain bytes go to `buf`, and what has no room there to `plain`.
    fn decrypt(&mut self, records: &mut [u8], buf: &mut [u8]) -> io::Result<usize> {
        // With TLS 1.3 what a client shows of itself comes enciphered: its first byte is another one.
        let is_tls = self.session.has_version() || records.first() == Some(&HANDSHAKE);
        let (mut at, mut decrypted) = (0, 0);
        let outcome = loop {
            let plain = &mut self.plaintext;
            let take = |bytes: &[u8]| {
                let fits = bytes.len().min(buf.len() - decrypted);
                buf[decrypted..decrypted + fits].copy_from_slice(&bytes[..fits]);
                decrypted += fits;
                plain.extend_from_slice(&bytes[fits..]);
            };
            let (phase, out) = (&mut self.phase, &mut self.outgoing);
            let (used, next) = match &mut self.session {
                Session::Server(session) => step(session.process_tls_records(&mut records[at..]), phase, out, take),
                Session::Client(session) => step(session.process_tls_records(&mut records[at..]), phase, out, take),
            };
            at += used;
            match next {
                StepResult::Continue => {}
                StepResult::NeedInput => break Ok(decrypted),
                StepResult::Failed(error) => break Err(error),
            }
        };
        let rest = &records[at..];
        if rest.is_empty() {
            self.incoming = Vec::new();
        } else {
            self.incoming.clear();
            self.incoming.extend_from_slice(rest);
        }
        if self.phase == Phase::Handshaking && self.incoming.len() > HANDSHAKE_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "the handshake does not end"));
        }
        match outcome {
            Ok(decrypted) => {
                self.flush()?;
                Ok(decrypted)
            }
            Err(error) => {
                self.close_notify_done = true;
                if is_tls {
                    self.send_alert();
                }
                Err(handshake_error(error))
            }
        }
    }

    /// The other side learns why the connection ends. One that does not speak TLS would not understand.
    fn send_alert(&mut self) {
        // Only what is queued: the session may remember messages of an input that is gone.
        let has_more = |session: &Session| match session {
            Session::Server(session) => session.wants_write(),
            Session::Client(session) => session.wants_write(),
        };
        while has_more(&self.session) {
            let (phase, out) = (&mut self.phase, &mut self.outgoing);
            match &mut self.session {
                Session::Server(session) => step(session.process_tls_records(&mut []), phase, out, |_| ()),
                Session::Client(session) => step(session.process_tls_records(&mut []), phase, out, |_| ()),
            };
        }
        // The connection is over: there is nobody to tell.
        let _ = self.flush();
    }

    /// Writes as much as the kernel takes whole; what it has begun to take is offered again.
    pub fn write(&mut self, buf: &[u8]) -> io::Result<IoStatus> {
        if !self.flush()? || self.phase == Phase::Handshaking {
            return Ok(IoStatus::WouldBlock);
        }
        let written = self.unreported_len.min(buf.len());
        self.unreported_len -= written;
        if written > 0 {
            return Ok(IoStatus::Bytes(written));
        }
        let plain = &buf[..buf.len().min(WRITE_SIZE)];
        with_records(|records| {
            let needed = plain.len() + (plain.len() / MAX_RECORD_SIZE + 1) * RECORD_OVERHEAD;
            records.resize(records.len().max(needed), 0);
            let length = self.encrypt(plain, records)?;
            if !self.outgoing.is_empty() {
                self.outgoing.extend_from_slice(&records[..length]);
                self.unreported_len = plain.len();
                return Ok(if self.flush()? {
                    IoStatus::Bytes(take(&mut self.unreported_len))
                } else {
                    IoStatus::WouldBlock
                });
            }
            let mut sent = 0;
            while sent < length {
                match socket::send(self.socket.as_raw_fd(), &records[sent..length]) {
                    Ok(count) => sent += count,
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        self.outgoing.extend_from_slice(&records[sent..length]);
                        self.unreported_len = plain.len();
                        return Ok(IoStatus::WouldBlock);
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(IoStatus::Bytes(plain.len()))
        })
    }

    /// Writes the records of these bytes; what the protocol itself has to say before them goes to `outgoing`.
    fn encrypt(&mut self, plain: &[u8], records: &mut [u8]) -> io::Result<usize> {
        self.with_write_traffic(|traffic| match traffic {
            Traffic::Server(mut traffic) => traffic.encrypt(plain, records),
            Traffic::Client(mut traffic) => traffic.encrypt(plain, records),
        })
    }

    /// Has the session write something as soon as it may.
    fn with_write_traffic(
        &mut self,
        write: impl FnOnce(Traffic<'_>) -> Result<usize, EncryptError>,
    ) -> io::Result<usize> {
        loop {
            let plaintext = &mut self.plaintext;
            let take = |bytes: &[u8]| plaintext.extend_from_slice(bytes);
            let (phase, out) = (&mut self.phase, &mut self.outgoing);
            let (used, next) = match &mut self.session {
                Session::Server(session) => match session.process_tls_records(&mut self.incoming) {
                    UnbufferedStatus { state: Ok(ConnectionState::WriteTraffic(traffic)), .. } => {
                        return write(Traffic::Server(traffic)).map_err(io::Error::other);
                    }
                    status => step(status, phase, out, take),
                },
                Session::Client(session) => match session.process_tls_records(&mut self.incoming) {
                    UnbufferedStatus { state: Ok(ConnectionState::WriteTraffic(traffic)), .. } => {
                        return write(Traffic::Client(traffic)).map_err(io::Error::other);
                    }
                    status => step(status, phase, out, take),
                },
            };
            self.incoming.drain(..used);
            match next {
                StepResult::Continue => {}
                StepResult::NeedInput => return Err(ErrorKind::NotConnected.into()),
                StepResult::Failed(error) => return Err(io::Error::new(ErrorKind::InvalidData, error)),
            }
        }
    }

    /// Tells the other side that nothing more comes: otherwise it would have to suspect that somebody cut the
    /// connection.
    pub fn send_close_notify(&mut self) {
        if self.phase == Phase::Handshaking || self.close_notify_done || !self.outgoing.is_empty() {
            return;
        }
        self.close_notify_done = true;
        let mut record = [0; 2 * RECORD_OVERHEAD];
        let length = self.with_write_traffic(|traffic| match traffic {
            Traffic::Server(mut traffic) => traffic.queue_close_notify(&mut record),
            Traffic::Client(mut traffic) => traffic.queue_close_notify(&mut record),
        });
        if let Ok(length) = length {
            // A connection that is lost has nobody to take leave of.
            let _ = socket::send(self.socket.as_raw_fd(), &record[..length]);
        }
    }

    /// A child has the session now: a record from here would stand in the place of its next one.
    pub fn hand_off(&mut self) {
        self.close_notify_done = true;
        self.outgoing = Vec::new();
    }

    /// What the last write has begun is not offered again. It leaves all the same, before anything else.
    pub fn abandon_retry(&mut self) {
        self.unreported_len = 0;
    }

    /// Whether the kernel has taken all records that there are.
    fn flush(&mut self) -> io::Result<bool> {
        let mut sent = 0;
        while sent < self.outgoing.len() {
            match socket::send(self.socket.as_raw_fd(), &self.outgoing[sent..]) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.outgoing.drain(..sent);
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        self.outgoing = Vec::new();
        Ok(true)
    }
}

impl Drop for Tls {
    fn drop(&mut self) {
        self.send_close_notify();
    }
}

/// Converts an error of rustls, and explains the failures that would not occur with OpenSSL.
fn handshake_error(error: rustls::Error) -> io::Error {
    let explanation = match &error {
        rustls::Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the client sent a server name (SNI) that is not a valid DNS name. Configure the client to send a host name \
             without a port, or no name"
        }
        rustls::Error::General(text) if text == "incompatible signing key" => {
            "the client supports no signature scheme for the server's key. An RSA-PSS key needs TLS 1.3; for TLS 1.2, issue \
             the certificate for a plain RSA key ('openssl req -newkey rsa:2048')"
        }
        _ => return io::Error::new(ErrorKind::InvalidData, error),
    };
    io::Error::new(ErrorKind::InvalidData, explanation)
}

/// Does what a session asks for. Returns how many bytes of its input it needs no longer.
fn step<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    phase: &mut Phase,
    out: &mut Vec<u8>,
    mut take: impl FnMut(&[u8]),
) -> (usize, StepResult) {
    let mut used = status.discard;
    let next = match status.state {
        Err(error) => StepResult::Failed(error),
        Ok(ConnectionState::ReadTraffic(mut traffic)) => loop {
            match traffic.next_record() {
                None => break StepResult::Continue,
                Some(Err(error)) => break StepResult::Failed(error),
                Some(Ok(record)) => {
                    take(record.payload);
                    used += record.discard;
                }
            }
        },
        Ok(ConnectionState::EncodeTlsData(mut data)) => {
            let start = out.len();
            let needed = match data.encode(&mut []) {
                Err(EncodeError::InsufficientSize(error)) => error.required_size,
                _ => 0,
            };
            out.resize(start + needed, 0);
            match data.encode(&mut out[start..]) {
                Ok(length) => out.truncate(start + length),
                Err(_) => out.truncate(start),
            }
            StepResult::Continue
        }
        Ok(ConnectionState::TransmitTlsData(data)) => {
            // It stands in `out`, which leaves before anything else.
            data.done();
            StepResult::Continue
        }
        Ok(ConnectionState::WriteTraffic(_)) => {
            if *phase == Phase::Handshaking {
                *phase = Phase::Open;
            }
            StepResult::NeedInput
        }
        Ok(ConnectionState::PeerClosed) => {
            *phase = Phase::PeerClosed;
            StepResult::Continue
        }
        // Early data is never asked for.
        Ok(_) => StepResult::NeedInput,
    };
    (used, next)
}

#[cfg(test)]
mod tests;
