//! The seeded hash function for keys and members.
//!
//! Produces a well-mixed 64-bit hash of a byte string. The seed is secret, so a client cannot choose keys that collide
//! in one bucket. rapidhash is used because it takes about 2 ns for a 16-byte key, where SipHash takes 10 ns.
//!
//! Counterpart in C Redis: `dictGenHashFunction`.

use std::hash::Hasher;

use rapidhash::fast::RapidHasher;
use rapidhash::v3::{RapidSecrets, rapidhash_v3_nano_inline};

/// A secret hash seed, chosen once per process at startup.
#[derive(Clone, Copy, Debug)]
pub struct HashSeed(RapidSecrets);

impl HashSeed {
    pub fn new(seed: u64) -> HashSeed {
        HashSeed(RapidSecrets::seed(seed))
    }

    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        // Use rapidhash's `nano` variant for short inputs, because the general one takes a slower path from 17 bytes
        // on.
        rapidhash_v3_nano_inline::<true, false>(bytes, &self.0)
    }

    /// Returns a faster, less well mixed hash that is fully inlined for up to 16 bytes. Used to deduplicate members
    /// within one command.
    #[inline(always)]
    pub fn quick_hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = RapidHasher::new(self.0.seed);
        hasher.write(bytes);
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_changes_the_hash() {
        assert_ne!(HashSeed::new(1).hash(b"key"), HashSeed::new(2).hash(b"key"));
        assert_eq!(HashSeed::new(1).hash(b"key"), HashSeed::new(1).hash(b"key"));
        assert_ne!(HashSeed::new(1).hash(b""), HashSeed::new(1).hash(b"\0"));
    }
}
