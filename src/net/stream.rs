//! [`Stream`]: a connection, whatever the transport.
//!
//! *Duty:* read, write, and the socket options a server sets; say whether more may wait to be read. *Does not know:*
//! what the bytes mean. *Invariant:* the kernel tells only once that something has come, so whoever is told that there
//! may be more ([`Stream::may_have_more`]) reads again. *Counterpart in C Redis:* `connection.c`, the socket halves of
//! `anet.c`.

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpStream, UnixStream};
use mio::{Interest, Registry, Token};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, setsockopt, sockopt};

use super::tls::{Acceptor, Certificate, Connector, Tls};
use crate::sys::socket;

/// Seconds of silence before the first probe, at most: the kernel refuses more.
const KEEPALIVE_MAX: u32 = 32_767;

/// Plain bytes that are asked for at a time where much is to come.
const TLS_READ_CHUNK: usize = 64 * 1024;

/// Bytes that the kernel gathers before it wakes us, where so many are sure to come. To be woken for each packet takes as
/// long as to copy it.
const LOW_WATER_MARK: usize = 256 * 1024;

pub struct Stream {
    socket: Socket,
    /// The last read has left something, or may have.
    more: bool,
    /// Reads go on until nothing comes, however short they are.
    draining: bool,
    /// The kernel keeps quiet about less than [`GATHERED`] bytes.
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

/// How a read or a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoStatus {
    Bytes(usize),
    /// The kernel has nothing for us now, or no room.
    WouldBlock,
    /// The other side has closed.
    Closed,
}

impl Stream {
    /// No connection, or none any more: it is at its end, and takes whatever is written.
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

    /// Whether the last read may have left something that no event will tell of.
    #[inline]
    pub fn may_have_more(&self) -> bool {
        self.more
    }

    /// The kernel said more than that something has come ([`Ready::drain`](crate::net::Ready::drain)): a short read
    /// proves nothing until one finds nothing.
    #[inline]
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// So many bytes must come before any are of use; 0 if that is not known. If they are many, the kernel may keep quiet
    /// about the first ones. Whoever says so says it anew after each read, and looks now and then for what a slow peer has
    /// sent.
    pub fn expect_bytes(&mut self, missing: usize) {
        let Socket::Tcp(tcp) = &self.socket else { return };
        // The mark must be reached with room to spare, also where the kernel does not enlarge the buffer for it.
        let has_room = || getsockopt(&tcp.as_fd(), sockopt::RcvBuf).is_ok_and(|room| room >= 4 * LOW_WATER_MARK);
        self.set_low_water_raised(missing >= LOW_WATER_MARK && (self.low_water_raised || has_room()));
    }

    fn set_low_water_raised(&mut self, raised: bool) {
        // A kernel that refuses the mark wakes us for each packet.
        if raised != self.low_water_raised
            && socket::set_low_water(self.fd(), if raised { LOW_WATER_MARK } else { 1 }).is_ok()
        {
            self.low_water_raised = raised;
        }
    }

    /// Whether something may have come that the kernel keeps quiet about.
    pub fn is_low_water_raised(&self) -> bool {
        self.low_water_raised
    }

    /// Waits until there is something to read, or for `write` room to write, at most so long.
    pub fn wait(&self, write: bool, at_most: Duration) {
        let fd = match &self.socket {
            Socket::Tcp(s) => s.as_fd(),
            Socket::Unix(s) => s.as_fd(),
            Socket::Tls(tls) if tls.may_have_more() && !write => return,
            Socket::Tls(tls) => tls.socket().as_fd(),
            Socket::Null => return,
        };
        let mut fds = [PollFd::new(fd, if write { PollFlags::POLLOUT } else { PollFlags::POLLIN })];
        // Rounded up: a wait of no time at all would be one of many.
        let timeout = PollTimeout::try_from(at_most + Duration::from_micros(999)).unwrap_or(PollTimeout::MAX);
        // Whatever it says, reading or writing says more.
        let _ = poll(&mut fds, timeout);
    }

    /// Speaks TLS from now on, with who has connected.
    pub fn accept_tls(self, acceptor: &Acceptor) -> io::Result<Stream> {
        self.over_tls(|socket| Tls::accept(socket, acceptor))
    }

    /// Speaks TLS as soon as the connection that was begun is there.
    pub fn connect_tls(self, connector: &Connector) -> io::Result<Stream> {
        self.over_tls(|socket| Tls::connect(socket, connector))
    }

    fn over_tls(self, begin: impl FnOnce(TcpStream) -> io::Result<Tls>) -> io::Result<Stream> {
        match self.socket {
            Socket::Tcp(socket) => Ok(Stream { socket: Socket::Tls(Box::new(begin(socket)?)), ..Stream::null() }),
            socket => Ok(Stream { socket, ..Stream::null() }),
        }
    }

    /// Whether a connection that was begun is there; an error if it will never be.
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

    /// Reads into the room behind what `buf` holds, which the caller has made, until `max` bytes have come or there
    /// are no more. What has come is in `buf`, whatever the end; `Bytes` says that there may be more.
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

    /// Writes pieces in a row, as far as the kernel takes them.
    pub fn write_vectored(&mut self, pieces: &[io::IoSlice<'_>]) -> io::Result<IoStatus> {
        to_io_status(match &mut self.socket {
            Socket::Tcp(s) => s.write_vectored(pieces),
            Socket::Unix(s) => s.write_vectored(pieces),
            // The first piece that has anything: whoever writes comes back with the others.
            Socket::Tls(tls) => {
                return tls.write(pieces.iter().find(|piece| !piece.is_empty()).map_or(&[], |piece| piece));
            }
            Socket::Null => Ok(pieces.iter().map(|piece| piece.len()).sum()),
        })
    }

    /// Lets the kernel gather small writes, which makes them few and late.
    pub fn allow_delay(&self) {
        if let Some(s) = self.socket.tcp() {
            // It would save packets; the connection is as good without.
            let _ = s.set_nodelay(false);
        }
    }

    /// The same connection under another descriptor.
    #[cfg(test)]
    pub fn duplicate(&self) -> io::Result<std::os::fd::OwnedFd> {
        self.socket.tcp().ok_or(io::ErrorKind::Unsupported)?.as_fd().try_clone_to_owned()
    }

    /// The descriptor; -1 where there is none.
    #[inline]
    pub fn fd(&self) -> RawFd {
        match &self.socket {
            Socket::Tcp(s) => s.as_raw_fd(),
            Socket::Unix(s) => s.as_raw_fd(),
            Socket::Tls(tls) => tls.socket().as_raw_fd(),
            Socket::Null => -1,
        }
    }

    /// The kernel gets the bytes as they are.
    pub fn is_plain(&self) -> bool {
        matches!(self.socket, Socket::Tcp(_) | Socket::Unix(_))
    }

    pub fn is_null(&self) -> bool {
        matches!(self.socket, Socket::Null)
    }

    pub fn is_tls(&self) -> bool {
        matches!(self.socket, Socket::Tls(_))
    }

    /// TLS has not come about yet.
    pub fn is_handshaking(&self) -> bool {
        matches!(&self.socket, Socket::Tls(tls) if tls.is_handshaking())
    }

    /// What the other side has shown of itself.
    pub fn peer_certificate(&self) -> Option<Certificate> {
        match &self.socket {
            Socket::Tls(tls) => tls.peer_certificate(),
            _ => None,
        }
    }

    pub fn is_unix(&self) -> bool {
        matches!(self.socket, Socket::Unix(_))
    }

    /// The other end's address; `None` for a Unix socket or when the peer is gone.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.socket.tcp()?.peer_addr().ok()
    }

    pub fn local(&self) -> Option<SocketAddr> {
        self.socket.tcp()?.local_addr().ok()
    }

    /// Options of a connection: no delay, and keep-alive probes after `keepalive` seconds (0: none). Each is set for
    /// itself; the first error is told when all have been tried, and the connection is as good without.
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

    /// Ends the connection for its peer at once, although it is closed here later.
    pub fn shutdown(&mut self) {
        // If it cannot be done, the peer has gone already.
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

    /// Another process goes on with the connection: it is closed here without a word.
    pub fn hand_off(&mut self) {
        if let Socket::Tls(tls) = &mut self.socket {
            tls.hand_off();
        }
    }

    /// Writes something that matters only if it arrives now. What does not fit at once is lost.
    pub fn write_best_effort(&mut self, text: &[u8]) {
        // Whoever cannot hear it will say so by closing.
        let _ = self.write(text);
        if let Socket::Tls(tls) = &mut self.socket {
            tls.abandon_retry();
        }
    }
}

/// Whether a connection comes from this machine. No address means a Unix socket, which does.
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

    /// The next events of a reactor that has one connection.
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
        assert!(!stream.may_have_more(), "a short read has taken all that was there");
        peer.write_all(&[0; 16]).unwrap();
        ready(&mut net);
        assert_eq!(stream.read(&mut buf).unwrap(), IoStatus::Bytes(16));
        assert!(stream.may_have_more());
    }
}
