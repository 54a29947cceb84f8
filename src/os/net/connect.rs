//! Outgoing connections.
//!
//! Starts a non-blocking connect, optionally from a given source address. The caller resolves host names.
//!
//! Counterpart in C Redis: `anetTcpNonBlockBestEffortBindConnect`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, bind, connect as connect_fd, setsockopt, socket,
    sockopt,
};

use crate::net::Stream;

/// Starts a non-blocking connect to the first address that does not fail immediately. Also returns the untried
/// addresses, in case the connection fails later. Binding to `source` is best effort.
pub fn connect(addresses: &[SocketAddr], source: Option<IpAddr>) -> io::Result<(Stream, &[SocketAddr])> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name resolved to no address");
    for (at, address) in addresses.iter().enumerate() {
        let bound = source.filter(|ip| ip.is_ipv4() == address.is_ipv4()).map(|ip| connect_from(*address, ip));
        match bound.unwrap_or_else(|| connect_unbound(*address)).or_else(|_| connect_unbound(*address)) {
            Ok(stream) => return Ok((stream, &addresses[at + 1..])),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn connect_unbound(address: SocketAddr) -> io::Result<Stream> {
    mio::net::TcpStream::connect(address).map(Stream::from)
}

fn connect_from(address: SocketAddr, source: IpAddr) -> io::Result<Stream> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    match SocketAddr::new(source, 0) {
        SocketAddr::V4(a) => bind(fd.as_raw_fd(), &SockaddrIn::from(a))?,
        SocketAddr::V6(a) => bind(fd.as_raw_fd(), &SockaddrIn6::from(a))?,
    }
    let result = match address {
        SocketAddr::V4(a) => connect_fd(fd.as_raw_fd(), &SockaddrIn::from(a)),
        SocketAddr::V6(a) => connect_fd(fd.as_raw_fd(), &SockaddrIn6::from(a)),
    };
    match result {
        Ok(()) | Err(Errno::EINPROGRESS) => {
            let stream = std::net::TcpStream::from(fd);
            Ok(mio::net::TcpStream::from_std(stream).into())
        }
        Err(errno) => Err(errno.into()),
    }
}
