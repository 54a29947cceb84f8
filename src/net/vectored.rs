//! Several pieces in one write to TCP, without meeting a weakness of some processors.
//!
//! *Duty:* [`write`](fn@write) is `writev`, cut in two where that is quicker. *Does not know:* what the pieces are.
//!
//! The kernel copies with `rep movsb`, which is slow between some addresses ([`copy::is_slow`]). It fills blocks of 32 KiB,
//! from the beginning whenever all that was sent before has gone; so a large value behind a short head meets these
//! addresses every time, and takes a third longer. Of a block that has less than 32 bytes left the kernel uses no more
//! (`sk_page_frag_refill` in net/core/sock.c): a write that ends there shifts all that follows. A kernel that does otherwise
//! costs one system call in vain.

use std::io::{self, IoSlice, Write};
use std::os::fd::AsRawFd;

use mio::net::TcpStream;
use nix::sys::socket::{MsgFlags, sendmsg};

use crate::base::copy;

/// So many bytes leave of the kernel's first block as much as it passes over.
const FIRST_WRITE: usize = 32 * 1024 - 31;
/// A shorter piece gains little, and the system call is in vain whenever the kernel is in the middle of a block.
const WORTH_A_CUT: usize = 256 * 1024;

/// Writes pieces in a row, as far as the kernel takes them.
pub(super) fn write(socket: &mut TcpStream, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
    let [head, large, behind @ ..] = pieces else { return socket.write_vectored(pieces) };
    if large.len() < WORTH_A_CUT || head.len() >= FIRST_WRITE || !copy::is_slow(large.as_ptr().addr(), head.len()) {
        return socket.write_vectored(pieces);
    }
    let (first, second) = large.split_at(FIRST_WRITE - head.len());
    // Nothing is sent for it yet, unless the kernel has no room for all.
    let flags = MsgFlags::from_bits_retain(libc::MSG_MORE | libc::MSG_NOSIGNAL);
    let taken = sendmsg::<()>(socket.as_raw_fd(), &[*head, IoSlice::new(first)], &[], flags, None)?;
    if taken < FIRST_WRITE {
        return Ok(taken);
    }
    // What has left must be told. Whoever writes the rest meets the error again.
    Ok(taken + socket.write_vectored(&[&[IoSlice::new(second)], behind].concat()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use nix::sys::socket::{setsockopt, sockopt};

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn as_many_bytes_as_are_told_arrive_at_any_address_and_with_any_room() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut bytes = vec![0; 3 * WORTH_A_CUT];
        Rng::new(1).fill(&mut bytes);
        let page = bytes.as_ptr().addr().wrapping_neg() % 4096;
        for (shift, room) in
            [0, 9, 10, 2000].into_iter().flat_map(|shift| [1, 20_000, 1 << 20].map(|room| (shift, room)))
        {
            let ours = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            ours.set_nonblocking(true).unwrap();
            setsockopt(&ours, sockopt::SndBuf, &room).unwrap();
            let pieces = [b"$1000000\r\n", &bytes[page + shift..], b"\r\n"];
            let taken = write(&mut TcpStream::from_std(ours), &pieces.map(IoSlice::new)).unwrap();
            let mut arrived = Vec::new();
            listener.accept().unwrap().0.read_to_end(&mut arrived).unwrap();
            assert!(taken > 0 && arrived == pieces.concat()[..taken], "{taken} from {shift}, with room for {room}");
        }
    }
}
