//! Cryptographically secure random bytes, from the generator of AWS-LC.
//!
//! The crate `getrandom` is not used, because with a glibc before 2.25 it waits for `/dev/random`.
//!
//! Counterpart in C Redis: `getRandomBytes`.

use std::io;

pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    let generator = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    generator.fill(bytes).map_err(|_| io::Error::other("the random generator has failed"))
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
