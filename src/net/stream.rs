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
const MORE_SIZE: usize = 64 * 1024;

/// Bytes that the kernel gathers before it wakes us, where so many are sure to come. To be woken for each packet takes as
/// long as to copy it.
const GATHERED: usize = 256 * 1024;

pub struct Stream {
    socket: Socket,
    /// The last read has left something, or may have.
    more: bool,
    /// Reads go on until nothing comes, however short they are.
    drains: bool,
    /// The kernel keeps quiet about less than [`GATHERED`] bytes.
    gathers: bool,
}

enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<Tls>),
    Nowhere,
}

impl Socket {
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Socket::Tcp(s) => Some(s),
            Socket::Tls(tls) => Some(tls.socket()),
            Socket::Unix(_) | Socket::Nowhere => None,
        }
    }
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Stream {
        Stream { socket: Socket::Tcp(socket), more: false, drains: false, gathers: false }
    }
}

impl From<UnixStream> for Stream {
    fn from(socket: UnixStream) -> Stream {
        Stream { socket: Socket::Unix(socket), more: false, drains: false, gathers: false }
    }
}

/// How a read or a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moved {
    Bytes(usize),
    /// The kernel has nothing for us now, or no room.
    WouldBlock,
    /// The other side has closed.
    Closed,
}

impl Stream {
    /// No connection, or none any more: it is at its end, and takes whatever is written.
    pub const fn nowhere() -> Stream {
        Stream { socket: Socket::Nowhere, more: false, drains: false, gathers: false }
    }

    #[inline]
    pub fn read(&mut self, buf: &mut [u8]) -> io::Result<Moved> {
        match &mut self.socket {
            Socket::Nowhere => return Ok(Moved::Closed),
            Socket::Tls(tls) => return Stream::read_tls(tls, buf, &mut self.more, &mut self.drains),
            Socket::Tcp(_) | Socket::Unix(_) => {}
        }
        match socket::recv(self.fd(), buf) {
            Ok(0) => Ok(Moved::Closed),
            Ok(n) => {
                self.more = n == buf.len() || self.drains;
                Ok(Moved::Bytes(n))
            }
            Err(error) => {
                (self.more, self.drains) = (false, false);
                moved(Err(error))
            }
        }
    }

    fn read_tls(tls: &mut Tls, buf: &mut [u8], more: &mut bool, drains: &mut bool) -> io::Result<Moved> {
        let outcome = tls.read(buf, *drains);
        *more = tls.may_have_more();
        *drains &= matches!(outcome, Ok(Moved::Bytes(_))) || *more;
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
        self.drains = true;
    }

    /// So many bytes must come before any are of use; 0 if that is not known. If they are many, the kernel may keep quiet
    /// about the first ones. Whoever says so says it anew after each read, and looks now and then for what a slow peer has
    /// sent.
    pub fn expect(&mut self, missing: usize) {
        let Socket::Tcp(tcp) = &self.socket else { return };
        // The mark must be reached with room to spare, also where the kernel does not enlarge the buffer for it.
        let has_room = || getsockopt(&tcp.as_fd(), sockopt::RcvBuf).is_ok_and(|room| room >= 4 * GATHERED);
        self.gather(missing >= GATHERED && (self.gathers || has_room()));
    }

    fn gather(&mut self, gathers: bool) {
        // A kernel that refuses the mark wakes us for each packet.
        if gathers != self.gathers && socket::set_low_water(self.fd(), if gathers { GATHERED } else { 1 }).is_ok() {
            self.gathers = gathers;
        }
    }

    /// Whether something may have come that the kernel keeps quiet about.
    pub fn gathers(&self) -> bool {
        self.gathers
    }

    /// Waits until there is something to read, or for `write` room to write, at most so long.
    pub fn wait(&self, write: bool, at_most: Duration) {
        let fd = match &self.socket {
            Socket::Tcp(s) => s.as_fd(),
            Socket::Unix(s) => s.as_fd(),
            Socket::Tls(tls) if tls.may_have_more() && !write => return,
            Socket::Tls(tls) => tls.socket().as_fd(),
            Socket::Nowhere => return,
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
            Socket::Tcp(socket) => Ok(Stream { socket: Socket::Tls(Box::new(begin(socket)?)), ..Stream::nowhere() }),
            socket => Ok(Stream { socket, ..Stream::nowhere() }),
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
                let there = tls.is_connected();
                self.more = tls.may_have_more();
                there
            }
            (Ok(_), _) => Ok(true),
            (Err(error), _) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            (Err(error), _) => Err(error),
        }
    }

    /// Reads into the room behind what `buf` holds, which the caller has made, until `max` bytes have come or there
    /// are no more. What has come is in `buf`, whatever the end; `Bytes` says that there may be more.
    pub fn read_more(&mut self, buf: &mut Vec<u8>, max: usize) -> io::Result<Moved> {
        if let Socket::Tls(_) = self.socket {
            return self.read_more_tls(buf, max);
        }
        if let Socket::Nowhere = self.socket {
            return Ok(Moved::Closed);
        }
        let mut left = max;
        while left > 0 {
            match socket::recv_append(self.fd(), buf, left) {
                Ok(0) => return Ok(Moved::Closed),
                Ok(n) => left -= n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.drains = false;
                    return moved(Err(error));
                }
            }
        }
        Ok(Moved::Bytes(max))
    }

    fn read_more_tls(&mut self, buf: &mut Vec<u8>, max: usize) -> io::Result<Moved> {
        let end = buf.len() + max;
        while buf.len() < end {
            let start = buf.len();
            buf.resize(end.min(start + MORE_SIZE), 0);
            let outcome = self.read(&mut buf[start..]);
            buf.truncate(start + if let Ok(Moved::Bytes(count)) = outcome { count } else { 0 });
            match outcome? {
                Moved::Bytes(_) if self.more => {}
                Moved::Bytes(_) => return Ok(Moved::WouldBlock),
                ended => return Ok(ended),
            }
        }
        Ok(Moved::Bytes(max))
    }

    #[inline]
    pub fn write(&mut self, buf: &[u8]) -> io::Result<Moved> {
        match &mut self.socket {
            Socket::Nowhere => return Ok(Moved::Bytes(buf.len())),
            Socket::Tls(tls) => return tls.write(buf),
            Socket::Tcp(_) | Socket::Unix(_) => {}
        }
        moved(socket::send(self.fd(), buf))
    }

    /// Writes pieces in a row, as far as the kernel takes them.
    pub fn write_vectored(&mut self, pieces: &[io::IoSlice<'_>]) -> io::Result<Moved> {
        moved(match &mut self.socket {
            Socket::Tcp(s) => s.write_vectored(pieces),
            Socket::Unix(s) => s.write_vectored(pieces),
            // The first piece that has anything: whoever writes comes back with the others.
            Socket::Tls(tls) => {
                return tls.write(pieces.iter().find(|piece| !piece.is_empty()).map_or(&[], |piece| piece));
            }
            Socket::Nowhere => Ok(pieces.iter().map(|piece| piece.len()).sum()),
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
            Socket::Nowhere => -1,
        }
    }

    /// The kernel gets the bytes as they are.
    pub fn is_plain(&self) -> bool {
        matches!(self.socket, Socket::Tcp(_) | Socket::Unix(_))
    }

    pub fn is_nowhere(&self) -> bool {
        matches!(self.socket, Socket::Nowhere)
    }

    pub fn is_tls(&self) -> bool {
        matches!(self.socket, Socket::Tls(_))
    }

    /// TLS has not come about yet.
    pub fn is_shaking_hands(&self) -> bool {
        matches!(&self.socket, Socket::Tls(tls) if tls.is_shaking_hands())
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
    pub fn hang_up(&mut self) {
        // If it cannot be done, the peer has gone already.
        let _ = match &mut self.socket {
            Socket::Tcp(s) => s.shutdown(Shutdown::Both),
            Socket::Unix(s) => s.shutdown(Shutdown::Both),
            Socket::Tls(tls) => {
                tls.say_goodbye();
                tls.socket().shutdown(Shutdown::Both)
            }
            Socket::Nowhere => Ok(()),
        };
    }

    /// Another process goes on with the connection: it is closed here without a word.
    pub fn leave_to_another(&mut self) {
        if let Socket::Tls(tls) = &mut self.socket {
            tls.leave_to_another();
        }
    }

    /// Writes something that matters only if it arrives now. What does not fit at once is lost.
    pub fn write_in_passing(&mut self, text: &[u8]) {
        // Whoever cannot hear it will say so by closing.
        let _ = self.write(text);
        if let Socket::Tls(tls) = &mut self.socket {
            tls.forget_owed();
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
fn moved(result: io::Result<usize>) -> io::Result<Moved> {
    match result {
        Ok(n) => Ok(Moved::Bytes(n)),
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(Moved::WouldBlock),
        Err(e) if e.kind() == io::ErrorKind::Interrupted => Ok(Moved::WouldBlock),
        Err(e) => Err(e),
    }
}

impl Source for Stream {
    fn register(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(s) => s.register(registry, token, interests),
            Socket::Unix(s) => s.register(registry, token, interests),
            Socket::Tls(tls) => tls.socket_mut().register(registry, token, interests),
            Socket::Nowhere => Ok(()),
        }
    }

    fn reregister(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(s) => s.reregister(registry, token, interests),
            Socket::Unix(s) => s.reregister(registry, token, interests),
            Socket::Tls(tls) => tls.socket_mut().reregister(registry, token, interests),
            Socket::Nowhere => Ok(()),
        }
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match &mut self.socket {
            Socket::Tcp(s) => s.deregister(registry),
            Socket::Unix(s) => s.deregister(registry),
            Socket::Tls(tls) => tls.socket_mut().deregister(registry),
            Socket::Nowhere => Ok(()),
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
    fn the_kernel_keeps_quiet_only_while_much_is_missing() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let near = listener.accept().unwrap().0;
        peer.write_all(b"few").unwrap();
        assert_eq!(near.peek(&mut [0; 3]).unwrap(), 3);
        let mut stream = Stream::from(TcpStream::from_std(near.try_clone().unwrap()));
        let is_told = || poll(&mut [PollFd::new(near.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1);
        stream.gather(true);
        stream.expect(GATHERED);
        assert!(stream.gathers() && !is_told());
        stream.expect(GATHERED - 1);
        assert!(!stream.gathers() && is_told());
    }

    #[test]
    fn a_read_that_urgent_data_cut_short_is_not_the_last() {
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
        assert_eq!((stream.read(&mut buf).unwrap(), &buf[..3]), (Moved::Bytes(3), b"one".as_slice()));
        assert!(stream.may_have_more());
        assert_eq!((stream.read(&mut buf).unwrap(), &buf[..3]), (Moved::Bytes(3), b"two".as_slice()));
        assert_eq!(stream.read(&mut buf).unwrap(), Moved::WouldBlock);

        peer.write_all(b"three").unwrap();
        assert!(ready(&mut net).iter().all(|ready| !ready.drain));
        assert_eq!(stream.read(&mut buf).unwrap(), Moved::Bytes(5));
        assert!(!stream.may_have_more(), "a short read has taken all that was there");
        peer.write_all(&[0; 16]).unwrap();
        ready(&mut net);
        assert_eq!(stream.read(&mut buf).unwrap(), Moved::Bytes(16));
        assert!(stream.may_have_more());
    }
}
