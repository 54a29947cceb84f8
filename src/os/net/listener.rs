//! `Listener`, a listening TCP or Unix socket.
//!
//! Creates, binds and listens with the options that Redis sets (`SO_REUSEADDR`, `IPV6_V6ONLY`, the configured backlog),
//! and accepts connections. Access control is left to the caller.
//!
//! Invariants: a Unix socket file is never replaced or removed while a process listens on it.
//!
//! Counterpart in C Redis: `anetTcpServer`, `anetUnixServer`, `anetTcpAccept`.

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
use crate::sys::files::{may_create, may_remove};
use crate::sys::socket::listen;

pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
    /// A TCP listener whose connections use TLS.
    Tls(TcpListener),
}

impl Listener {
    pub fn tcp(address: SocketAddr, backlog: u32) -> io::Result<Listener> {
        let fd = bind_socket(address)?;
        listen(fd.as_fd(), backlog)?;
        Ok(Listener::Tcp(TcpListener::from_std(std::net::TcpListener::from(fd))))
    }

    /// Converts a TCP listener to a TLS listener. Other listeners are returned unchanged.
    pub fn for_tls(self) -> Listener {
        match self {
            Listener::Tcp(l) => Listener::Tls(l),
            other => other,
        }
    }

    /// Listens on a Unix socket, replacing a stale socket, an empty file or a dangling link. Fails with `AddrInUse` if a
    /// process listens on `path` or anything else is there. If `permissions` is 0, the umask applies.
    pub fn unix(path: &Path, permissions: u32, backlog: u32) -> io::Result<Listener> {
        if is_placeholder(path) || is_socket(path) && !has_listener(path) {
            fs::remove_file(path)?;
        }
        let fd = open(AddressFamily::Unix)?;
        bind(fd.as_raw_fd(), &UnixAddr::new(path)?)?;
        // Set the mode first, because a connection that is made under the umask's mode stays open.
        if permissions != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(permissions))?;
        }
        listen(fd.as_fd(), backlog)?;
        Ok(Listener::Unix(UnixListener::from_std(std::os::unix::net::UnixListener::from(fd))))
    }

    /// Accepts the next pending connection, or returns `None` if there is none.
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

    /// Sets `SO_MARK`, which routing and filtering rules can match. Accepted connections inherit the mark. Requires
    /// `CAP_NET_ADMIN`.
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

/// Creates a socket that is bound to `address` but not yet listening.
fn bind_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = open(family)?;
    // Without `SO_REUSEADDR`, the port may be busy for a minute after a restart. A failure to set the option is
    // ignored, because `bind` reports a busy port.
    let _ = setsockopt(&fd, sockopt::ReuseAddr, &true);
    match address {
        SocketAddr::V4(a) => bind(fd.as_raw_fd(), &SockaddrIn::from(a))?,
        SocketAddr::V6(a) => {
            let v6_only = setsockopt(&fd, sockopt::Ipv6V6Only, &true);
            // If `IPV6_V6ONLY` could not be set, the bind conflicts with the IPv4 listener. Report that case as IPv6
            // being unsupported.
            bind(fd.as_raw_fd(), &SockaddrIn6::from(a))
                .map_err(|error| v6_only.map_or(Errno::EAFNOSUPPORT, |()| error))?;
        }
    }
    Ok(fd)
}

fn open(family: AddressFamily) -> io::Result<OwnedFd> {
    Ok(socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?)
}

/// Checks that this machine has the IP address. Binds an ephemeral port and never listens, so other processes are not
/// affected.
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

/// Checks, without side effects, that a Unix socket can be created at `path`: the name fits, the directory is
/// writable, and a file at `path` can be replaced.
pub fn try_socket(path: &Path) -> io::Result<()> {
    UnixAddr::new(path)?;
    if is_placeholder(path) || is_socket(path) {
        may_remove(path)?;
    } else if fs::symlink_metadata(path).is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    may_create(path)
}

/// Removes the file of a closed Unix socket, unless another process has started to listen on that path.
pub fn remove_socket(path: &Path) {
    if is_socket(path) && !has_listener(path) {
        // If removal fails, the next start replaces the file.
        let _ = fs::remove_file(path);
    }
}

/// Returns true for an empty file or a dangling link. Scripts create them to reserve the path, and they hold no data.
fn is_placeholder(path: &Path) -> bool {
    let is_dangling = || path.try_exists().is_ok_and(|exists| !exists);
    fs::symlink_metadata(path).is_ok_and(|meta| meta.is_file() && meta.len() == 0 || meta.is_symlink() && is_dangling())
}

fn is_socket(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket())
}

/// Returns true if a process listens on the Unix socket. A stale socket refuses the connection, while one with a full
/// backlog returns `WouldBlock`.
fn has_listener(path: &Path) -> bool {
    match UnixStream::connect(path).map_err(|error| error.kind()) {
        Err(io::ErrorKind::ConnectionRefused) => false,
        Err(io::ErrorKind::PermissionDenied) => is_listed(path, &fs::read_to_string(SOCKETS).unwrap_or_default()),
        _ => true,
    }
}

/// The kernel's table of Unix sockets. Each line has seven fields and the path. The fourth field holds the listening
/// flag.
const SOCKETS: &str = "/proc/net/unix";
const LISTENING_FLAG: &str = "00010000";

/// Returns true if `sockets`, the text of `/proc/net/unix`, lists a listener at `path`, or at a relative path that may
/// be the same file.
fn is_listed(path: &Path, sockets: &str) -> bool {
    sockets.lines().any(|line| {
        let mut fields = line.split(' ').filter(|field| !field.is_empty());
        let listens = fields.nth(3) == Some(LISTENING_FLAG);
        let name = fields.skip(3).collect::<Vec<_>>().join(" ");
        let name = Path::new(&name);
        listens && (name == path || name.is_relative() && name.file_name() == path.file_name())
    })
}

/// Resolves one `bind` argument. `*` means all IPv4 addresses, `::*` all IPv6 addresses, and a host name all of its
/// addresses.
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
        assert!(std::os::unix::net::UnixStream::connect(&path).is_ok(), "the first listener must still accept");
        assert!(is_listed(&path, &fs::read_to_string(SOCKETS).unwrap()));
        drop(first);
        drop(Listener::unix(&path, 0, 5).expect("a stale socket file must be replaced"));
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
        assert!(!is_listed(Path::new("/run/other.sock"), list), "a connected socket is not a listener");
        assert!(is_listed(Path::new("/srv/near.sock"), list));
    }

    #[test]
    fn any_backlog_size_is_accepted() {
        drop(Listener::tcp(SocketAddr::from(([127, 0, 0, 1], 0)), u32::MAX).unwrap());
    }
}
