//! `Tls`, a non-blocking TLS connection.
//!
//! Performs the handshake and converts between TLS records and plaintext. Incoming records are decrypted in a buffer
//! shared by all connections, so an idle connection holds no buffer. Certificates come from an `Acceptor` or
//! `Connector`.
//!
//! Invariants: plaintext counts as written only when the kernel has accepted all of its records. Until then the caller
//! must retry with the same bytes, as with a full socket.
//!
//! Counterpart in C Redis: the connection functions of `tls.c`.

mod chain;
mod ciphers;
mod files;
pub mod pairing;
mod rsa_pss;
mod secret;
mod settings;
mod trust;

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::net::TcpStream;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::CertificateDer;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus, WriteTraffic};
use rustls::{AlertDescription, PeerMisbehaved};

pub use chain::Chain;
pub use files::{Certificate, Identity};
/// The client side of a TLS session, for blocking connections.
pub use rustls::ClientConnection;
pub use secret::{PublicKey, SecretKeys, is_secret_mismatch, peer_key};
pub use settings::{Acceptor, ClientAuth, Connector, Settings};

use crate::net::stream::IoStatus;
use crate::sys::clock::monotonic_ns;
use crate::sys::socket;

/// The number of bytes read from the socket at a time, in addition to any buffered partial record.
const READ_SIZE: usize = 64 * 1024;
/// The number of plaintext bytes encrypted at a time, a multiple of the record size.
const WRITE_SIZE: usize = 64 * 1024;
/// The maximum plaintext size of a record. Encryption adds at most `RECORD_OVERHEAD` bytes to it.
const MAX_RECORD_SIZE: usize = 16 * 1024;
const RECORD_OVERHEAD: usize = 64;
/// The maximum number of buffered bytes of an incomplete handshake. Any real certificate chain is smaller.
const HANDSHAKE_MAX: usize = 100 * 1024;
/// The record type of a handshake, which is the first byte of every TLS connection.
pub const HANDSHAKE: u8 = 22;
/// The time per event loop iteration that incoming TLS handshakes may use. One handshake costs as much CPU time as a
/// hundred commands.
const HANDSHAKE_BUDGET: Duration = Duration::from_millis(1);

thread_local! {
    /// The scratch buffer for incoming and outgoing records, shared by all connections.
    static RECORDS: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// Nanoseconds spent on incoming handshakes in this event loop iteration.
    static SPENT_NS: Cell<u64> = const { Cell::new(0) };
}

/// Resets the handshake time budget at the start of an event loop iteration.
pub(crate) fn reset_handshake_budget() {
    SPENT_NS.set(0);
}

/// Calls `act` with the scratch buffer for TLS records that all connections share.
fn with_records<T>(act: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let mut records = RECORDS.take();
    let done = act(&mut records);
    RECORDS.set(records);
    done
}

pub(crate) struct Tls {
    socket: TcpStream,
    session: Session,
    phase: Phase,
    /// Received bytes of incomplete records.
    incoming: Vec<u8>,
    /// Decrypted bytes that did not fit in the caller's buffer. The first `plaintext_pos` bytes have been read.
    plaintext: Vec<u8>,
    plaintext_pos: usize,
    /// Encrypted records that the kernel has not accepted yet.
    outgoing: Vec<u8>,
    /// The number of plaintext bytes that were encrypted into `outgoing` but not yet reported as written.
    unreported_len: usize,
    /// Whether the socket may have unread data.
    more: bool,
    close_notify_done: bool,
}

enum Session {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

impl Session {
    /// Returns true once a protocol version has been negotiated.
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
    /// The peer has sent `close_notify`.
    PeerClosed,
}

/// A session that is ready to encrypt application data.
enum Traffic<'a> {
    Server(WriteTraffic<'a, ServerConnectionData>),
    Client(WriteTraffic<'a, ClientConnectionData>),
}

/// What to do after one step of the rustls state machine.
enum StepResult {
    Continue,
    NeedInput,
    Failed(rustls::Error),
}

impl Tls {
    /// Creates the server side of a connection. Each read advances the handshake.
    pub fn accept(socket: TcpStream, acceptor: &Acceptor) -> io::Result<Tls> {
        let session = UnbufferedServerConnection::new(acceptor.0.clone()).map_err(io::Error::other)?;
        Ok(Tls::new(socket, Session::Server(session)))
    }

    /// Creates the client side of a connection. Each call to `is_connected` advances the handshake.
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

    pub(crate) fn socket_mut(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.phase == Phase::Handshaking
    }

    /// Returns true if another read may make progress without waiting for a readable event.
    #[inline]
    pub(crate) fn may_have_more(&self) -> bool {
        self.more || self.plaintext_pos < self.plaintext.len() || self.phase == Phase::PeerClosed
    }

    /// Returns the peer's certificate, once it has been verified.
    pub(crate) fn peer_certificate(&self) -> Option<Certificate> {
        Certificate::from_der(self.peer_identity()?).ok()
    }

    /// Returns the peer's encoded certificate or raw public key.
    pub(crate) fn peer_identity(&self) -> Option<&CertificateDer<'static>> {
        let chain = match &self.session {
            Session::Server(session) => session.peer_certificates(),
            Session::Client(session) => session.peer_certificates(),
        };
        chain?.first()
    }

    /// Advances the client's handshake. Returns true when it is complete.
    pub(crate) fn is_connected(&mut self) -> io::Result<bool> {
        if self.phase == Phase::Handshaking {
            if self.incoming.is_empty() {
                // The client speaks first, so produce the ClientHello.
                self.decrypt(&mut [], &mut [])?;
            }
            match self.read_records(&mut [], true)? {
                IoStatus::Closed => return Err(io::Error::from_raw_os_error(libc::ECONNRESET)),
                IoStatus::Bytes(_) | IoStatus::WouldBlock => {}
            }
        }
        Ok(self.phase != Phase::Handshaking && self.flush()?)
    }

    /// Reads plaintext into `buf`. If `draining` is true, a short socket read does not mean that the socket is empty.
    pub fn read(&mut self, buf: &mut [u8], draining: bool) -> io::Result<IoStatus> {
        let left = &self.plaintext[self.plaintext_pos..];
        if !left.is_empty() {
            let count = left.len().min(buf.len());
            buf[..count].copy_from_slice(&left[..count]);
            self.plaintext_pos += count;
            if self.plaintext_pos == self.plaintext.len() {
                (self.plaintext, self.plaintext_pos) = (Vec::new(), 0);
                // This call returned buffered plaintext without reading the socket. The caller may have been handling a
                // readable event, which is not repeated, so it must read again.
                self.more = true;
            }
            return Ok(IoStatus::Bytes(count));
        }
        let is_server_handshake = self.phase == Phase::Handshaking && matches!(self.session, Session::Server(_));
        if !is_server_handshake {
            return self.read_records(buf, draining);
        }
        self.flush()?;
        // If handshakes have used up their time in this event loop iteration, retry in the next iteration.
        self.more = SPENT_NS.get() > HANDSHAKE_BUDGET.as_nanos() as u64;
        if self.more {
            return Ok(IoStatus::WouldBlock);
        }
        let began_ns = monotonic_ns();
        let outcome = self.read_records(buf, draining);
        SPENT_NS.set(SPENT_NS.get() + monotonic_ns() - began_ns);
        outcome
    }

    /// Reads and decrypts records until plaintext is available or the socket is empty.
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

    /// Processes the complete records and returns the number of plaintext bytes written to `buf`. Plaintext that does
    /// not fit is kept in `self.plaintext`.
    fn decrypt(&mut self, records: &mut [u8], buf: &mut [u8]) -> io::Result<usize> {
        // Determine whether the peer speaks TLS and should get an alert on failure. The first byte alone is not enough:
        // in TLS 1.3 the client certificate arrives encrypted, in a record whose type is not `HANDSHAKE`.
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
            return Err(io::Error::new(ErrorKind::InvalidData, "the TLS handshake is too large"));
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

    /// Sends the queued TLS alert, so that the peer learns why the connection ends. Only useful if the peer speaks TLS.
    fn send_alert(&mut self) {
        // Process only queued output, because the session may still refer to input that has been discarded.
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
        // The connection is closing, so a failure does not matter.
        let _ = self.flush();
    }

    /// Encrypts and sends a prefix of `buf`. If the kernel accepts only part of the records, returns `WouldBlock`, and
    /// the caller must retry with the same bytes.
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

    /// Encrypts `plain` into `records` and returns the length. Protocol messages that must be sent first are appended
    /// to `outgoing`.
    fn encrypt(&mut self, plain: &[u8], records: &mut [u8]) -> io::Result<usize> {
        self.with_write_traffic(|traffic| match traffic {
            Traffic::Server(mut traffic) => traffic.encrypt(plain, records),
            Traffic::Client(mut traffic) => traffic.encrypt(plain, records),
        })
    }

    /// Advances the session until it can send application data, then calls `write`.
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

    /// Sends `close_notify`, so that the peer can distinguish a clean close from a truncated connection.
    pub(crate) fn send_close_notify(&mut self) {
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
            // A failure means that the connection is already lost.
            let _ = socket::send(self.socket.as_raw_fd(), &record[..length]);
        }
    }

    /// Stops sending on a TLS session that a child process has taken over. If this process sent another TLS record,
    /// that record would have the same sequence number as the child's next one.
    pub(crate) fn hand_off(&mut self) {
        self.close_notify_done = true;
        self.outgoing = Vec::new();
    }

    /// Declares that the caller will not retry the last partial write. The TLS records already encrypted for that write
    /// are still sent, before any others.
    pub(crate) fn abandon_retry(&mut self) {
        self.unreported_len = 0;
    }

    /// Sends the pending records. Returns true if the kernel accepted all of them.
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

/// Returns the cause of a failed outgoing connection, with advice, if that cause lies in TLS.
pub fn explain_failure(error: &io::Error) -> Option<String> {
    use AlertDescription::*;
    Some(match error.get_ref()?.downcast_ref()? {
        rustls::Error::AlertReceived(
            alert @ (BadCertificate
            | CertificateExpired
            | CertificateRequired
            | CertificateRevoked
            | CertificateUnknown
            | DecryptError
            | UnknownCA
            | UnsupportedCertificate),
        ) => format!(
            "it rejected this server's certificate ({alert:?}); check that the certificate is valid for a client, and \
             that its CA is trusted there"
        ),
        rustls::Error::InvalidCertificate(why) => format!(
            "this server rejected its certificate ({why:?}); check that the certificate is valid, and that its CA is \
             in tls-ca-cert-file"
        ),
        other => format!("{other}; check the TLS settings on both sides"),
    })
}

/// Handles one state of the rustls state machine. Returns the number of input bytes consumed and what to do next.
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
            // The data is already in `out`, which is sent before anything else.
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
        // This includes the state for TLS early data (0-RTT), which is never enabled.
        Ok(_) => StepResult::NeedInput,
    };
    (used, next)
}

#[cfg(test)]
mod tests;
