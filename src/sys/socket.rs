//! System calls on sockets that no crate offers as they are needed here.
//!
//! *Duty:* those that each request takes, `listen`, the low-water mark, and sockets of Multipath TCP.
//! *Does not know:* whose socket it is.
//! *Why not the C library's `recv` and `send`:* in a process with a second thread each of them is a point where the
//! thread could be cancelled, which costs two locked operations and some thirty instructions a call. Nobody cancels a
//! thread here.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// Reads what has arrived, as far as there is room; 0: the peer has closed.
#[inline]
pub fn recv(fd: RawFd, buf: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the kernel writes to `buf` alone, and not beyond its length; no address is asked for.
    let n = unsafe { libc::syscall(libc::SYS_recvfrom, fd, buf.as_mut_ptr(), buf.len(), 0, 0, 0) };
    syscall_result(n)
}

/// The same, into the room behind what `buf` holds, `max` bytes at most. That room need not be written before.
pub fn recv_append(fd: RawFd, buf: &mut Vec<u8>, max: usize) -> io::Result<usize> {
    let spare = buf.spare_capacity_mut();
    let len = spare.len().min(max);
    // SAFETY: the kernel writes to `room` alone, and not beyond `len`; no address is asked for.
    let n = syscall_result(unsafe { libc::syscall(libc::SYS_recvfrom, fd, spare.as_mut_ptr(), len, 0, 0, 0) })?;
    // SAFETY: the kernel has written `n` bytes of the room.
    unsafe { buf.set_len(buf.len() + n) };
    Ok(n)
}

/// Gives the kernel as much of `buf` as it takes. A peer that is gone is an error and no signal.
#[inline]
pub fn send(fd: RawFd, buf: &[u8]) -> io::Result<usize> {
    // SAFETY: the kernel reads from `buf` alone, and not beyond its length; no address is given.
    let n = unsafe { libc::syscall(libc::SYS_sendto, fd, buf.as_ptr(), buf.len(), libc::MSG_NOSIGNAL, 0, 0) };
    syscall_result(n)
}

/// Begins to listen. A backlog beyond `net.core.somaxconn` is cut to that by the kernel, whatever it is; nix refuses
/// what is beyond the constant of the headers.
pub fn listen(fd: BorrowedFd<'_>, backlog: u32) -> io::Result<()> {
    let backlog = i32::try_from(backlog).unwrap_or(i32::MAX);
    // SAFETY: a call with numbers only; the descriptor is open.
    if unsafe { libc::listen(fd.as_raw_fd(), backlog) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The kernel tells that there is something to read only when so many bytes are there, or the connection is at its end. A
/// read gets what there is all the same. nix has no name for this option.
pub fn set_low_water(fd: RawFd, bytes: usize) -> io::Result<()> {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
    let len = size_of_val(&bytes) as libc::socklen_t;
    // SAFETY: the kernel reads `len` bytes, which are those of `bytes`.
    let outcome = unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_RCVLOWAT, (&raw const bytes).cast(), len) };
    syscall_result(outcome.into()).map(drop)
}

/// A socket whose connection may take several paths at once, where the other side knows that too (Multipath TCP). It does
/// not wait. nix has no name for this protocol.
pub fn multipath(ipv6: bool) -> io::Result<OwnedFd> {
    let family = if ipv6 { libc::AF_INET6 } else { libc::AF_INET };
    let kind = libc::SOCK_STREAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: a call with numbers only.
    let fd = unsafe { libc::socket(family, kind, libc::IPPROTO_MPTCP) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just made this descriptor, and nobody else knows it.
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
        assert_eq!(send(fd, b"x").expect_err("nobody is there").kind(), ErrorKind::BrokenPipe);
        ours.flush().expect("still a socket");
    }
}
