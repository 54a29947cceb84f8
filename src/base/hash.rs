//! The seeded hash of keys and members.
//!
//! *Duty:* 64 well mixed bits of a byte string under a secret seed, so that a client who does not know the seed
//! cannot aim keys at one bucket. *Why this function:* rapidhash takes some 2 ns for a 16-byte key, SipHash 10 ns.
//! *Counterpart in C Redis:* `dictGenHashFunction`.

use std::hash::Hasher;

use rapidhash::fast::RapidHasher;
use rapidhash::v3::{RapidSecrets, rapidhash_v3_nano_inline};

/// A secret seed; one per process, chosen at start.
#[derive(Clone, Copy, Debug)]
pub struct HashSeed(RapidSecrets);

impl HashSeed {
    pub fn new(seed: u64) -> HashSeed {
        HashSeed(RapidSecrets::seed(seed))
    }

    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        // The variant for short texts: the general one takes a long way from 17 bytes on.
        rapidhash_v3_nano_inline::<true, false>(bytes, &self.0)
    }

    /// Without a call for up to 16 bytes, and less well mixed: for the members that one command tells apart.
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
