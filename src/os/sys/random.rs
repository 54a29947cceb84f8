//! Cryptographically secure random bytes from the kernel.
//!
//! Counterpart in C Redis: `getRandomBytes`.

use std::io;

pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    getrandom::fill(bytes).map_err(io::Error::other)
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
