//! Socket system calls that no crate provides in the required form: `recv`, `send`, `listen`, the receive low-water
//! mark, the count of retransmissions and Multipath TCP sockets.
//!
//! `recv` and `send` use raw system calls. In a multi-threaded process, the C library's wrappers are cancellation
//! points, which cost two atomic operations and about thirty instructions per call. This server never cancels threads.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// Reads available data into `buf`. Returns 0 if the peer has closed the connection.
#[inline]
pub(crate) fn recv(fd: RawFd, buf: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the kernel writes only to `buf`, and not beyond its length. No source address is requested.
    let n = unsafe { libc::syscall(libc::SYS_recvfrom, fd, buf.as_mut_ptr(), buf.len(), 0, 0, 0) };
    syscall_result(n)
}

/// Like `recv`, but appends at most `max` bytes to `buf`, using its uninitialized spare capacity.
pub(crate) fn recv_append(fd: RawFd, buf: &mut Vec<u8>, max: usize) -> io::Result<usize> {
    let spare = buf.spare_capacity_mut();
    let len = spare.len().min(max);
    // SAFETY: the kernel writes only to `spare`, and not beyond `len`. No source address is requested.
    let n = syscall_result(unsafe { libc::syscall(libc::SYS_recvfrom, fd, spare.as_mut_ptr(), len, 0, 0, 0) })?;
    // SAFETY: the kernel has initialized `n` bytes of the spare capacity.
    unsafe { buf.set_len(buf.len() + n) };
    Ok(n)
}

/// Writes as much of `buf` as the socket accepts. A closed peer causes an error rather than SIGPIPE.
#[inline]
pub(crate) fn send(fd: RawFd, buf: &[u8]) -> io::Result<usize> {
    // SAFETY: the kernel reads only from `buf`, and not beyond its length. No destination address is passed.
    let n = unsafe { libc::syscall(libc::SYS_sendto, fd, buf.as_ptr(), buf.len(), libc::MSG_NOSIGNAL, 0, 0) };
    syscall_result(n)
}

/// Starts listening. The kernel caps `backlog` at `net.core.somaxconn`, whereas nix's wrapper rejects values above the
/// compile-time `SOMAXCONN`.
pub(crate) fn listen(fd: BorrowedFd<'_>, backlog: u32) -> io::Result<()> {
    let backlog = i32::try_from(backlog).unwrap_or(i32::MAX);
    // SAFETY: the call takes only integers, and the descriptor is open.
    if unsafe { libc::listen(fd.as_raw_fd(), backlog) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets SO_RCVLOWAT, so that the socket is reported as readable only when `bytes` bytes are available or the connection
/// has closed. A read still returns whatever is available. nix does not expose this option.
pub(crate) fn set_low_water(fd: RawFd, bytes: usize) -> io::Result<()> {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
    let len = size_of_val(&bytes) as libc::socklen_t;
    // SAFETY: the pointer refers to `bytes`, whose size is `len`.
    let outcome = unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_RCVLOWAT, (&raw const bytes).cast(), len) };
    syscall_result(outcome.into()).map(drop)
}

/// Returns how often TCP has sent the oldest unacknowledged segment again, or 0 if that is unknown.
pub(crate) fn retransmissions(fd: RawFd) -> u8 {
    // `struct tcp_info` begins with one byte each for the state, the congestion state and this count.
    let mut info = [0_u8; 4];
    let mut len = info.len() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `info`, and none if the call fails.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, info.as_mut_ptr().cast(), &raw mut len) };
    info[2]
}

/// Creates a non-blocking Multipath TCP socket, whose connections can use several network paths if the peer supports
/// that. nix does not expose this protocol.
pub fn multipath(ipv6: bool) -> io::Result<OwnedFd> {
    let family = if ipv6 { libc::AF_INET6 } else { libc::AF_INET };
    let kind = libc::SOCK_STREAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes only integers.
    let fd = unsafe { libc::socket(family, kind, libc::IPPROTO_MPTCP) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

#[inline]
fn syscall_result(n: libc::c_long) -> io::Result<usize> {
    usize::try_from(n).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn send_and_recv_transfer_bytes_and_report_close() {
        // The child process of another test would inherit the socket, and keep it open after its `close` here.
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        let (mut ours, mut theirs) = UnixStream::pair().expect("a pair of sockets");
        ours.set_nonblocking(true).expect("no waiting");
        let (fd, mut buf) = (ours.as_raw_fd(), [0; 8]);
        assert_eq!(recv(fd, &mut buf).expect_err("nothing is there").kind(), ErrorKind::WouldBlock);
        theirs.write_all(b"hello, you").expect("room");
        assert_eq!((recv(fd, &mut buf).expect("bytes"), &buf), (8, b"hello, y"));
        assert_eq!((recv(fd, &mut buf).expect("the rest"), &buf[..2]), (2, b"ou".as_slice()));
        let mut own = Vec::with_capacity(100);
        own.extend_from_slice(b"we ");
        theirs.write_all(b"say hello").expect("room");
        assert_eq!(recv_append(fd, &mut own, 3).expect("three bytes"), 3);
        assert_eq!((recv_append(fd, &mut own, 90).expect("the rest"), own.as_slice()), (6, b"we say hello".as_slice()));
        assert_eq!(send(fd, b"yes").expect("room"), 3);
        theirs.read_exact(&mut buf[..3]).expect("three bytes");
        assert_eq!(&buf[..3], b"yes");
        drop(theirs);
        assert_eq!(recv(fd, &mut buf).expect("the end"), 0);
        assert_eq!(send(fd, b"x").expect_err("the peer has closed").kind(), ErrorKind::BrokenPipe);
        ours.flush().expect("still a socket");
    }
}
