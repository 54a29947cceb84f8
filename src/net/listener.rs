//! [`Listener`]: a listening TCP or Unix socket.
//!
//! *Duty:* create, bind and listen with the options that Redis sets (`SO_REUSEADDR`, IPv6 only for IPv6 addresses,
//! the configured backlog), and accept. *Does not know:* who may connect. *Invariant:* the file of a Unix socket belongs
//! to who made it: one that somebody answers on is not taken, and only its maker removes it. *Counterpart in C Redis:*
//! `anetTcpServer`, `anetUnixServer`, `anetTcpAccept`.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpListener, UnixListener, UnixStream};
use mio::{Interest, Registry, Token};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, UnixAddr, bind, setsockopt, socket, sockopt,
};

use crate::net::Stream;
use crate::sys::files::may_create;
use crate::sys::socket::listen;

pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
    /// Whoever connects here speaks TLS.
    Tls(TcpListener),
}

impl Listener {
    pub fn tcp(address: SocketAddr, backlog: u32) -> io::Result<Listener> {
        let fd = bind_socket(address)?;
        listen(fd.as_fd(), backlog)?;
        Ok(Listener::Tcp(TcpListener::from_std(std::net::TcpListener::from(fd))))
    }

    /// The same socket, for those who speak TLS.
    pub fn for_tls(self) -> Listener {
        match self {
            Listener::Tcp(l) => Listener::Tls(l),
            other => other,
        }
    }

    /// Listens on a Unix socket, replacing a stale one of that name; `AddrInUse` if somebody listens there, or if it is
    /// no socket. `permissions` of 0 leave them to the umask.
    pub fn unix(path: &Path, permissions: u32, backlog: u32) -> io::Result<Listener> {
        if is_socket(path) && !has_listener(path) {
            fs::remove_file(path)?;
        }
        let fd = open(AddressFamily::Unix)?;
        bind(fd.as_raw_fd(), &UnixAddr::new(path)?)?;
        listen(fd.as_fd(), backlog)?;
        if permissions != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(permissions))?;
        }
        Ok(Listener::Unix(UnixListener::from_std(std::os::unix::net::UnixListener::from(fd))))
    }

    /// The next waiting connection; `None` when there is none.
    pub fn accept(&self) -> io::Result<Option<Stream>> {
        let accepted = match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.accept().map(|(s, _)| Stream::from(s)),
            Listener::Unix(l) => l.accept().map(|(s, _)| Stream::from(s)),
        };
        match accepted {
            Ok(stream) => Ok(Some(stream)),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Marks the socket and, through it, the connections that it accepts, for rules of routing and filtering. The
    /// kernel lets only administrators of the network do that.
    pub fn mark(&self, mark: u32) -> io::Result<()> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => setsockopt(l, sockopt::Mark, &mark)?,
            Listener::Unix(l) => setsockopt(l, sockopt::Mark, &mark)?,
        }
        Ok(())
    }

    pub fn is_unix(&self) -> bool {
        matches!(self, Listener::Unix(_))
    }

    pub fn is_tls(&self) -> bool {
        matches!(self, Listener::Tls(_))
    }

    pub fn fd(&self) -> RawFd {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.as_raw_fd(),
            Listener::Unix(l) => l.as_raw_fd(),
        }
    }

    pub fn local_port(&self) -> Option<u16> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.local_addr().ok().map(|a| a.port()),
            Listener::Unix(_) => None,
        }
    }
}

/// A socket that has an address, and does not listen yet.
fn bind_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = open(family)?;
    // Without it the port may be busy for a minute after a restart, which `bind` tells.
    let _ = setsockopt(&fd, sockopt::ReuseAddr, &true);
    match address {
        SocketAddr::V4(a) => bind(fd.as_raw_fd(), &SockaddrIn::from(a))?,
        SocketAddr::V6(a) => {
            let v6_only = setsockopt(&fd, sockopt::Ipv6V6Only, &true);
            // Where IPv6 cannot be had without IPv4, whose listener has the port already, there is none.
            bind(fd.as_raw_fd(), &SockaddrIn6::from(a))
                .map_err(|error| v6_only.map_or(Errno::EAFNOSUPPORT, |()| error))?;
        }
    }
    Ok(fd)
}

fn open(family: AddressFamily) -> io::Result<OwnedFd> {
    Ok(socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?)
}

/// Whether this machine has the address. No port that anybody could want is touched, and nobody can connect.
pub fn try_address(address: SocketAddr) -> io::Result<()> {
    bind_socket(SocketAddr::new(address.ip(), 0)).map(drop)
}

/// Returns true if a listener prevents binding to the address. The probe never listens, so it does not disturb a server
/// that is starting.
pub fn is_address_in_use(address: SocketAddr) -> bool {
    bind_socket(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Opens a blocking connection to a plain TCP listener on this machine. Linux connects to the loopback address in place of
/// a wildcard address.
pub fn connect_to_local(address: SocketAddr, timeout: Duration) -> io::Result<std::net::TcpStream> {
    let stream = std::net::TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(stream)
}

/// Returns true if a process listens on the Unix socket.
pub fn is_socket_in_use(path: &Path) -> bool {
    is_socket(path) && has_listener(path)
}

/// Returns the pid of the process that listens on the Unix socket, if it is in this PID namespace.
pub fn socket_owner(path: &Path) -> Option<u32> {
    let credentials = nix::sys::socket::getsockopt(&UnixStream::connect(path).ok()?, sockopt::PeerCredentials).ok()?;
    u32::try_from(credentials.pid()).ok().filter(|pid| *pid > 0)
}

/// Whether a Unix socket could be made there: its name fits, and its folder may be written. Nothing is touched.
pub fn try_socket(path: &Path) -> io::Result<()> {
    UnixAddr::new(path)?;
    if fs::symlink_metadata(path).is_ok_and(|meta| !meta.file_type().is_socket()) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    may_create(path)
}

/// Removes the file of a Unix socket that was closed. If it is answered all the same, it is somebody else's by now.
pub fn remove_socket(path: &Path) {
    if is_socket(path) && !has_listener(path) {
        // If it stays, the next start replaces it.
        let _ = fs::remove_file(path);
    }
}

fn is_socket(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket())
}

/// Whether a process listens there. A socket without one refuses; one whose queue is full would let us wait.
fn has_listener(path: &Path) -> bool {
    match UnixStream::connect(path).map_err(|error| error.kind()) {
        Err(io::ErrorKind::ConnectionRefused) => false,
        Err(io::ErrorKind::PermissionDenied) => is_listed(path, &fs::read_to_string(SOCKETS).unwrap_or_default()),
        _ => true,
    }
}

/// The kernel's list of Unix sockets: seven fields, of which the fourth tells who listens, and the name.
const SOCKETS: &str = "/proc/net/unix";
const LISTENING_FLAG: &str = "00010000";

/// Whether somebody listens under this name, or under a relative one that may mean the same file.
fn is_listed(path: &Path, sockets: &str) -> bool {
    sockets.lines().any(|line| {
        let mut fields = line.split(' ').filter(|field| !field.is_empty());
        let listens = fields.nth(3) == Some(LISTENING_FLAG);
        let name = fields.skip(3).collect::<Vec<_>>().join(" ");
        let name = Path::new(&name);
        listens && (name == path || name.is_relative() && name.file_name() == path.file_name())
    })
}

/// Where a word of `bind` says to listen: `*` means all IPv4 addresses, `::*` all IPv6 ones, a name all that it has.
pub fn addresses(name: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match name {
        "*" => Ok(vec![SocketAddr::from(([0, 0, 0, 0], port))]),
        "::*" => Ok(vec![SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port)]),
        name => Ok((name, port).to_socket_addrs()?.collect()),
    }
}

impl Source for Listener {
    fn register(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.register(registry, token, interests),
            Listener::Unix(l) => l.register(registry, token, interests),
        }
    }

    fn reregister(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.reregister(registry, token, interests),
            Listener::Unix(l) => l.reregister(registry, token, interests),
        }
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match self {
            Listener::Tcp(l) | Listener::Tls(l) => l.deregister(registry),
            Listener::Unix(l) => l.deregister(registry),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::getsockopt;

    #[test]
    fn accepted_connections_inherit_the_socket_mark() {
        let listener = Listener::tcp(SocketAddr::from(([127, 0, 0, 1], 0)), 5).unwrap();
        match listener.mark(7) {
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::PermissionDenied),
            Ok(()) => {
                let Listener::Tcp(socket) = &listener else { unreachable!() };
                assert_eq!(getsockopt(socket, sockopt::Mark), Ok(7));
                let _peer = std::net::TcpStream::connect(socket.local_addr().unwrap()).unwrap();
                let accepted = std::iter::repeat_with(|| listener.accept().unwrap()).flatten().next();
                let accepted = accepted.expect("a connection").duplicate().unwrap();
                assert_eq!(getsockopt(&accepted, sockopt::Mark), Ok(7));
            }
        }
    }

    #[test]
    fn unix_socket_in_use_is_not_replaced() {
        let path = std::env::temp_dir().join(format!("redstart-unix-{}", std::process::id()));
        let first = Listener::unix(&path, 0o700, 5).unwrap();
        assert_eq!(Listener::unix(&path, 0, 5).err().unwrap().kind(), io::ErrorKind::AddrInUse);
        assert!(std::os::unix::net::UnixStream::connect(&path).is_ok(), "the first one is still there");
        assert!(is_listed(&path, &fs::read_to_string(SOCKETS).unwrap()));
        drop(first);
        drop(Listener::unix(&path, 0, 5).expect("nobody is left"));
        fs::remove_file(&path).unwrap();
        fs::write(&path, "no socket").unwrap();
        assert_eq!(Listener::unix(&path, 0, 5).err().unwrap().kind(), io::ErrorKind::AddrInUse);
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn proc_net_unix_is_parsed() {
        let list = "Num       RefCount Protocol Flags    Type St Inode Path\n\
            000000005ef6e4c7: 00000002 00000000 00010000 0001 01 17045 /run/my redis.sock\n\
            000000005ef6e4c8: 00000003 00000000 00000000 0001 03 17046 /run/other.sock\n\
            000000005ef6e4c9: 00000002 00000000 00010000 0001 01 17047 near.sock\n";
        assert!(is_listed(Path::new("/run/my redis.sock"), list));
        assert!(!is_listed(Path::new("/srv/my redis.sock"), list));
        assert!(!is_listed(Path::new("/run/other.sock"), list), "a connection, and no listener");
        assert!(is_listed(Path::new("/srv/near.sock"), list));
    }

    #[test]
    fn any_backlog_size_is_accepted() {
        drop(Listener::tcp(SocketAddr::from(([127, 0, 0, 1], 0)), u32::MAX).unwrap());
    }
}
