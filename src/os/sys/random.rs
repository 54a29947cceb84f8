//! Cryptographically secure random bytes from the kernel.
//!
//! Counterpart in C Redis: `getRandomBytes`.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Read};

pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    // glibc has a wrapper for this system call only since 2.25.
    // SAFETY: the kernel writes only to `bytes`, and not beyond its length.
    let got = unsafe { libc::syscall(libc::SYS_getrandom, bytes.as_mut_ptr(), bytes.len(), libc::GRND_NONBLOCK) };
    if usize::try_from(got) == Ok(bytes.len()) {
        return Ok(());
    }
    // `getrandom` can be missing (before Linux 3.17), blocked by seccomp, interrupted, or short of entropy after boot.
    File::open("/dev/urandom")?.read_exact(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_returns_different_bytes_each_time() {
        let (mut first, mut second) = ([0; 512], [0; 512]);
        fill(&mut first).unwrap();
        fill(&mut second).unwrap();
        assert!(first.chunks(16).zip(second.chunks(16)).all(|(a, b)| a != b));
    }
}
