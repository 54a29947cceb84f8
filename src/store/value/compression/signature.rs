//! [`Signature`]: a MinHash sketch, which estimates how much content two values share.
//!
//! Each sequence of four bytes, the shortest match of LZ4, is hashed into one of the bins, and a bin keeps its smallest
//! hash. The share of equal bins estimates the Jaccard similarity of two values.
//!
//! Counterpart in C Redis: none.

pub(super) const BINS: usize = 32;
/// Unrelated values may have this many equal bins.
pub(super) const CHANCE_BINS: usize = 1;

#[derive(Clone, Copy)]
pub(super) struct Signature([u16; BINS]);

impl Signature {
    pub(super) fn of(mut value: &[u8]) -> Signature {
        let mut smallest = [u32::MAX; BINS];
        while let [a, b, c, d, ..] = *value {
            let hash = u64::from(u32::from_le_bytes([a, b, c, d])).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let bin = &mut smallest[(hash >> 59) as usize];
            *bin = (*bin).min((hash >> 27) as u32);
            value = &value[1..];
        }
        Signature(smallest.map(|hash| hash as u16))
    }

    /// Returns the number of equal bins.
    #[inline]
    pub(super) fn similarity(&self, other: &Signature) -> usize {
        usize::from(self.0.iter().zip(&other.0).map(|(a, b)| u16::from(a == b)).sum::<u16>())
    }
}

/// The signature of the content that a group of values has in common. Each bin holds a Boyer-Moore majority vote.
pub(super) struct Centroid {
    pub signature: Signature,
    votes: [u8; BINS],
}

impl Centroid {
    pub(super) fn new(signature: Signature) -> Centroid {
        Centroid { signature, votes: [0; BINS] }
    }

    pub(super) fn add(&mut self, value: &Signature) {
        for ((leader, votes), hash) in self.signature.0.iter_mut().zip(&mut self.votes).zip(value.0) {
            if *leader == hash {
                // A hash that repeats is common content even if most values hide it with a smaller one of their own.
                *votes = votes.saturating_add(8);
            } else if *votes == 0 {
                *leader = hash;
            } else {
                *votes -= 1;
            }
        }
    }
}
