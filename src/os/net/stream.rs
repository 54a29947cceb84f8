//! `Stream`, a connection over TCP, a Unix socket or TLS.
//!
//! Provides reads, writes and the socket options that a server sets, and tracks whether unread data may remain.
//!
//! Invariants: readiness is edge-triggered, so the caller must read again while `Stream::may_have_more` is true.
//!
//! Counterpart in C Redis: `connection.c` and the socket functions of `anet.c`.

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use mio::{Interest, Registry, Token};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, setsockopt, sockopt};

use super::tls::{Acceptor, Certificate, Connector, HANDSHAKE, Tls};
use crate::sys::socket;

/// The largest idle time before the first keepalive probe that the kernel accepts, in seconds.
const KEEPALIVE_MAX: u32 = 32_767;

/// The number of plaintext bytes requested per read during a large TLS read.
const TLS_READ_CHUNK: usize = 64 * 1024;

/// The receive low-water mark (`SO_RCVLOWAT`) used while at least this many bytes are expected. It avoids a wakeup for
/// each packet, which costs as much as copying the packet.
const LOW_WATER_MARK: usize = 256 * 1024;

pub struct Stream {
    socket: Socket,
    /// Whether the last read may have left unread data.
    more: bool,
    /// Whether to keep reading after short reads, until the socket is empty.
    draining: bool,
    /// Whether the socket's `SO_RCVLOWAT` is raised, so that fewer than `LOW_WATER_MARK` bytes cause no readable event.
    low_water_raised: bool,
}

enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<Tls>),
    Null,
}

impl Socket {
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Socket::Tcp(s) => Some(s),
            Socket::Tls(tls) => Some(tls.socket()),
            Socket::Unix(_) | Socket::Null => None,
        }
    }
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Stream {
        Stream { socket: Socket::Tcp(socket), more: false, draining: false, low_water_raised: false }
    }
}

impl From<UnixStream> for Stream {
    fn from(socket: UnixStream) -> Stream {
        Stream { socket: Socket::Unix(socket), more: false, draining: false, low_water_raised: false }
    }
}

/// The result of a non-blocking read or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoStatus {
    Bytes(usize),
    /// No data is available, or the send buffer is full.
    WouldBlock,
    /// The peer has closed the connection.
    Closed,
}

impl Stream {
    /// Returns a stream without a connection. Reads report `Closed`, and writes are discarded.
    pub const fn null() -> Stream {
        Stream { socket: Socket::Null, more: false, draining: false, low_water_raised: false }
    }

    #[inline]
    pub fn read(&mut self, buf: &mut [u8]) -> io::Result<IoStatus> {
        match &mut self.socket {
            Socket::Null => return Ok(IoStatus::Closed),
            Socket::Tls(tls) => return Stream::read_tls(tls, buf, &mut self.more, &mut self.draining),
            Socket::Tcp(_) | Socket::Unix(_) => {}
        }
        match socket::recv(self.fd(), buf) {
            Ok(0) => Ok(IoStatus::Closed),
            Ok(n) => {
                self.more = n == buf.len() || self.draining;
                Ok(IoStatus::Bytes(n))
            }
            Err(error) => {
                (self.more, self.draining) = (false, false);
                to_io_status(Err(error))
            }
        }
    }

    fn read_tls(tls: &mut Tls, buf: &mut [u8], more: &mut bool, draining: &mut bool) -> io::Result<IoStatus> {
        let outcome = tls.read(buf, *draining);
        *more = tls.may_have_more();
        *draining &= matches!(outcome, Ok(IoStatus::Bytes(_))) || *more;
        outcome
    }

    /// Returns true if the last read may have left data in the socket. Edge-triggered polling does not report such data
    /// again.
    #[inline]
    pub fn may_have_more(&self) -> bool {
        self.more
    }

    /// Makes reads continue until the socket is empty, even after a short read. Call this when an event has
    /// `Ready::drain` set.
    #[inline]
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// Declares that `missing` more bytes are needed before the input can be used (0 if unknown). A large value raises
    /// the socket's `SO_RCVLOWAT`, so smaller amounts of data cause no readable event. The caller must call this again
    /// after each read, and must read periodically in case the peer is slow.
    pub fn expect_bytes(&mut self, missing: usize) {
        let Socket::Tcp(tcp) = &self.socket else { return };
        // Raise the low-water mark only if the socket's receive buffer is well above it. Some kernels do not enlarge
        // the buffer automatically.
        let has_room = || getsockopt(&tcp.as_fd(), sockopt::RcvBuf).is_ok_and(|room| room >= 4 * LOW_WATER_MARK);
        self.set_low_water_raised(missing >= LOW_WATER_MARK && (self.low_water_raised || has_room()));
    }

    fn set_low_water_raised(&mut self, raised: bool) {
        // If this fails, the kernel just keeps waking the server for each packet.
        if raised != self.low_water_raised
            && socket::set_low_water(self.fd(), if raised { LOW_WATER_MARK } else { 1 }).is_ok()
        {
            self.low_water_raised = raised;
        }
    }

    /// Returns how often TCP has repeated the oldest segment that the peer's kernel has not acknowledged.
    pub fn retransmissions(&self) -> u8 {
        socket::retransmissions(self.fd())
    }

    /// Returns true if the socket's `SO_RCVLOWAT` is raised, so that data may have arrived without a readable event.
    pub fn is_low_water_raised(&self) -> bool {
        self.low_water_raised
    }

    /// Blocks for up to `at_most` until the socket is readable, or writable if `write` is true.
    pub fn wait(&self, write: bool, at_most: Duration) {
        let fd = match &self.socket {
            Socket::Tcp(s) => s.as_fd(),
            Socket::Unix(s) => s.as_fd(),
            Socket::Tls(tls) if tls.may_have_more() && !write => return,
            Socket::Tls(tls) => tls.socket().as_fd(),
            Socket::Null => return,
        };
        let mut fds = [PollFd::new(fd, if write { PollFlags::POLLOUT } else { PollFlags::POLLIN })];
        // Round up, because a zero timeout would make the caller spin.
        let timeout = PollTimeout::try_from(at_most + Duration::from_micros(999)).unwrap_or(PollTimeout::MAX);
        // The result is ignored, because the next read or write reports any error.
        let _ = poll(&mut fds, timeout);
    }

    /// Wraps an accepted connection in the server side of TLS.
    pub fn accept_tls(self, acceptor: &Acceptor) -> io::Result<Stream> {
        self.over_tls(|socket| Tls::accept(socket, acceptor))
    }

    /// Wraps an outgoing connection in the client side of TLS. The handshake starts once TCP is connected.
    pub fn connect_tls(self, connector: &Connector) -> io::Result<Stream> {
        self.over_tls(|socket| Tls::connect(socket, connector))
    }

    fn over_tls(self, begin: impl FnOnce(TcpStream) -> io::Result<Tls>) -> io::Result<Stream> {
        match self.socket {
            Socket::Tcp(socket) => Ok(Stream { socket: Socket::Tls(Box::new(begin(socket)?)), ..Stream::null() }),
            socket => Ok(Stream { socket, ..Stream::null() }),
        }
    }

    /// Returns true once an outgoing connection is established, including its TLS handshake. Returns an error if it has
    /// failed.
    pub fn is_connected(&mut self) -> io::Result<bool> {
        let Some(stream) = self.socket.tcp() else { return Ok(true) };
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        match (stream.peer_addr(), &mut self.socket) {
            (Ok(_), Socket::Tls(tls)) => {
                let connected = tls.is_connected();
                self.more = tls.may_have_more();
                connected
            }
            (Ok(_), _) => Ok(true),
            (Err(error), _) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            (Err(error), _) => Err(error),
        }
    }

    /// Appends to `buf` until `max` bytes are read or the socket is empty. The caller must have reserved the capacity.
    /// The data read stays in `buf` whatever the result. `Bytes` means that more data may be available.
    pub fn read_more(&mut self, buf: &mut Vec<u8>, max: usize) -> io::Result<IoStatus> {
        if let Socket::Tls(_) = self.socket {
            return self.read_more_tls(buf, max);
        }
        if let Socket::Null = self.socket {
            return Ok(IoStatus::Closed);
        }
        let mut left = max;
        while left > 0 {
            match socket::recv_append(self.fd(), buf, left) {
                Ok(0) => return Ok(IoStatus::Closed),
                Ok(n) => left -= n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.draining = false;
                    return to_io_status(Err(error));
                }
            }
        }
        Ok(IoStatus::Bytes(max))
    }

    fn read_more_tls(&mut self, buf: &mut Vec<u8>, max: usize) -> io::Result<IoStatus> {
        let end = buf.len() + max;
        while buf.len() < end {
            let start = buf.len();
            buf.resize(end.min(start + TLS_READ_CHUNK), 0);
            let outcome = self.read(&mut buf[start..]);
            buf.truncate(start + if let Ok(IoStatus::Bytes(count)) = outcome { count } else { 0 });
            match outcome? {
                IoStatus::Bytes(_) if self.more => {}
                IoStatus::Bytes(_) => return Ok(IoStatus::WouldBlock),
                ended => return Ok(ended),
            }
        }
        Ok(IoStatus::Bytes(max))
    }

    #[inline]
    pub fn write(&mut self, buf: &[u8]) -> io::Result<IoStatus> {
        match &mut self.socket {
            Socket::Null => return Ok(IoStatus::Bytes(buf.len())),
            Socket::Tls(tls) => return tls.write(buf),
            Socket::Tcp(_) | Socket::Unix(_) => {}
        }
        to_io_status(socket::send(self.fd(), buf))
    }

    /// Writes `pieces` in order, as far as the kernel accepts them.
    pub fn write_vectored(&mut self, pieces: &[io::IoSlice<'_>]) -> io::Result<IoStatus> {
        to_io_status(match &mut self.socket {
            Socket::Tcp(s) => s.write_vectored(pieces),
            Socket::Unix(s) => s.write_vectored(pieces),
            // Write only the first non-empty piece. The caller retries with the rest.
            Socket::Tls(tls) => {
                return tls.write(pieces.iter().find(|piece| !piece.is_empty()).map_or(&[], |piece| piece));
            }
            Socket::Null => Ok(pieces.iter().map(|piece| piece.len()).sum()),
        })
    }

    /// Enables or disables Nagle's algorithm, which sends fewer packets at the cost of latency.
    pub fn allow_delay(&self, is_allowed: bool) {
        if let Some(s) = self.socket.tcp() {
            // This is only an optimization, so errors are ignored.
            let _ = s.set_nodelay(!is_allowed);
        }
    }

    /// Duplicates the connection's descriptor, so that a test can read its socket options.
    pub fn duplicate(&self) -> io::Result<std::os::fd::OwnedFd> {
        self.socket.tcp().ok_or(io::ErrorKind::Unsupported)?.as_fd().try_clone_to_owned()
    }

    /// Returns the file descriptor, or -1 for a null stream.
    #[inline]
    pub fn fd(&self) -> RawFd {
        match &self.socket {
            Socket::Tcp(s) => s.as_raw_fd(),
            Socket::Unix(s) => s.as_raw_fd(),
            Socket::Tls(tls) => tls.socket().as_raw_fd(),
            Socket::Null => -1,
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self.socket, Socket::Null)
    }

    pub fn is_tls(&self) -> bool {
        matches!(self.socket, Socket::Tls(_))
    }

    /// Returns true while the TLS handshake is in progress.
    pub fn is_handshaking(&self) -> bool {
        matches!(&self.socket, Socket::Tls(tls) if tls.is_handshaking())
    }

    /// Returns the peer's TLS certificate, if it presented one.
    pub fn peer_certificate(&self) -> Option<Certificate> {
        match &self.socket {
            Socket::Tls(tls) => tls.peer_certificate(),
            _ => None,
        }
    }

    /// Returns the peer's encoded certificate or raw public key, once the TLS handshake is complete.
    pub(crate) fn peer_identity(&self) -> Option<&[u8]> {
        match &self.socket {
            Socket::Tls(tls) if !tls.is_handshaking() => tls.peer_identity().map(AsRef::as_ref),
            _ => None,
        }
    }

    /// Returns true if the unread input begins like a TLS handshake. Fails with `WouldBlock` if there is none yet.
    pub fn starts_with_tls(&self) -> io::Result<bool> {
        let mut first = [0];
        self.socket.tcp().ok_or(io::ErrorKind::Unsupported)?.peek(&mut first)?;
        Ok(first == [HANDSHAKE])
    }

    pub fn is_unix(&self) -> bool {
        matches!(self.socket, Socket::Unix(_))
    }

    /// Returns the peer's address, or `None` for a Unix socket or a disconnected peer.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.socket.tcp()?.peer_addr().ok()
    }

    pub fn local(&self) -> Option<SocketAddr> {
        self.socket.tcp()?.local_addr().ok()
    }

    /// Sets `TCP_NODELAY` and, unless `keepalive` is 0, keepalive probes after `keepalive` seconds. Tries every option
    /// and returns the first error. The connection is usable even if this fails.
    pub fn set_client_options(&self, keepalive: u32) -> io::Result<()> {
        let Some(s) = self.socket.tcp() else { return Ok(()) };
        let mut outcome = s.set_nodelay(true);
        if keepalive > 0 {
            let (fd, idle) = (s.as_fd(), keepalive.min(KEEPALIVE_MAX));
            let steps = [
                setsockopt(&fd, sockopt::KeepAlive, &true),
                setsockopt(&fd, sockopt::TcpKeepIdle, &idle),
                setsockopt(&fd, sockopt::TcpKeepInterval, &(idle / 3).max(1)),
                setsockopt(&fd, sockopt::TcpKeepCount, &3),
            ];
            outcome = steps.into_iter().fold(outcome, |first, step| first.and(step.map_err(io::Error::from)));
        }
        outcome
    }

    /// Shuts the connection down, so that the peer sees it end immediately. The descriptor is closed later.
    pub fn shutdown(&mut self) {
        // A failure means that the peer has already disconnected.
        let _ = match &mut self.socket {
            Socket::Tcp(s) => s.shutdown(Shutdown::Both),
            Socket::Unix(s) => s.shutdown(Shutdown::Both),
            Socket::Tls(tls) => {
                tls.send_close_notify();
                tls.socket().shutdown(Shutdown::Both)
            }
            Socket::Null => Ok(()),
        };
    }

    /// Marks the connection as taken over by another process, so that closing it here sends no TLS `close_notify`.
    pub fn hand_off(&mut self) {
        if let Socket::Tls(tls) = &mut self.socket {
            tls.hand_off();
        }
    }

    /// Writes `text` without retrying. Bytes that do not fit in the send buffer are lost.
    pub fn write_best_effort(&mut self, text: &[u8]) {
        // Errors are ignored, because a broken connection is detected when it closes.
        let _ = self.write(text);
        if let Socket::Tls(tls) = &mut self.socket {
            tls.abandon_retry();
        }
    }
}

/// Returns true if a peer with this address is on this machine. `None` means a Unix socket, which is always local.
pub fn is_loopback(address: Option<SocketAddr>) -> bool {
    match address {
        Some(SocketAddr::V4(a)) => a.ip().is_loopback(),
        Some(SocketAddr::V6(a)) => a.ip().is_loopback() || a.ip().to_ipv4_mapped().is_some_and(|ip| ip.is_loopback()),
        None => true,
    }
}

#[inline]
fn to_io_status(result: io::Result<usize>) -> io::Result<IoStatus> {
    match result {
        Ok(n) => Ok(IoStatus::Bytes(n)),
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(IoStatus::WouldBlock),
        Err(e) if e.kind() == io::ErrorKind::Interrupted => Ok(IoStatus::WouldBlock),
        Err(e) => Err(e),
    }
}

impl Source for Stream {
    fn register(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(s) => s.register(registry, token, interests),
            Socket::Unix(s) => s.register(registry, token, interests),
            Socket::Tls(tls) => tls.socket_mut().register(registry, token, interests),
            Socket::Null => Ok(()),
        }
    }

    fn reregister(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(s) => s.reregister(registry, token, interests),
            Socket::Unix(s) => s.reregister(registry, token, interests),
            Socket::Tls(tls) => tls.socket_mut().reregister(registry, token, interests),
            Socket::Null => Ok(()),
        }
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(s) => s.deregister(registry),
            Socket::Unix(s) => s.deregister(registry),
            Socket::Tls(tls) => tls.socket_mut().deregister(registry),
            Socket::Null => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{Reactor, Ready};
    use nix::sys::socket::{MsgFlags, send};
    use std::collections::VecDeque;

    /// Waits for the next events of a reactor with one connection.
    fn ready(net: &mut Reactor<()>) -> Vec<Ready<()>> {
        let mut ready = VecDeque::new();
        while ready.is_empty() {
            net.wait(Duration::from_secs(30), &mut ready).unwrap();
        }
        ready.into()
    }

    #[test]
    fn low_water_mark_is_raised_only_while_many_bytes_are_expected() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let near = listener.accept().unwrap().0;
        peer.write_all(b"few").unwrap();
        assert_eq!(near.peek(&mut [0; 3]).unwrap(), 3);
        let mut stream = Stream::from(TcpStream::from_std(near.try_clone().unwrap()));
        let is_readable = || poll(&mut [PollFd::new(near.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1);
        stream.set_low_water_raised(true);
        stream.expect_bytes(LOW_WATER_MARK);
        assert!(stream.is_low_water_raised() && !is_readable());
        stream.expect_bytes(LOW_WATER_MARK - 1);
        assert!(!stream.is_low_water_raised() && is_readable());
    }

    #[test]
    fn reading_continues_after_short_read_caused_by_urgent_data() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let near = listener.accept().unwrap().0;
        near.set_nonblocking(true).unwrap();
        let mut stream = Stream::from(TcpStream::from_std(near));
        peer.write_all(b"one").unwrap();
        send(peer.as_raw_fd(), b"!", MsgFlags::MSG_OOB).unwrap();
        peer.write_all(b"two").unwrap();
        std::thread::sleep(Duration::from_millis(20));

        let mut net = Reactor::new().unwrap();
        net.add(&mut stream, ()).unwrap();
        assert!(ready(&mut net).iter().any(|ready| ready.readable && ready.drain));
        stream.drain();
        let mut buf = [0; 16];
        assert_eq!((stream.read(&mut buf).unwrap(), &buf[..3]), (IoStatus::Bytes(3), b"one".as_slice()));
        assert!(stream.may_have_more());
        assert_eq!((stream.read(&mut buf).unwrap(), &buf[..3]), (IoStatus::Bytes(3), b"two".as_slice()));
        assert_eq!(stream.read(&mut buf).unwrap(), IoStatus::WouldBlock);

        peer.write_all(b"three").unwrap();
        assert!(ready(&mut net).iter().all(|ready| !ready.drain));
        assert_eq!(stream.read(&mut buf).unwrap(), IoStatus::Bytes(5));
        assert!(!stream.may_have_more(), "a short read means that the socket is empty");
        peer.write_all(&[0; 16]).unwrap();
        ready(&mut net);
        assert_eq!(stream.read(&mut buf).unwrap(), IoStatus::Bytes(16));
        assert!(stream.may_have_more());
    }
}
