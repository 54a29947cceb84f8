//! The MurmurHash2 functions. HyperLogLog and the probabilistic types store data that depends on their exact results.
//!
//! Counterpart in C Redis: `MurmurHash64A` in `hyperloglog.c`, `MurmurHash2.c` in RedisBloom.

/// Computes Austin Appleby's MurmurHash64A, the 64-bit variant of MurmurHash2.
#[inline]
pub fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    const R: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let k = u64::from_le_bytes(*word).wrapping_mul(M);
        hash = (hash ^ (k ^ k >> R).wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(M);
    }
    hash = (hash ^ hash >> R).wrapping_mul(M);
    hash ^ hash >> R
}

/// Computes the 32-bit MurmurHash2.
pub fn murmur2(bytes: &[u8], seed: u32) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = seed ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let k = u32::from_le_bytes(*word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (k ^ k >> 24).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = (hash ^ last).wrapping_mul(M);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(M);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are the verification codes that SMHasher publishes for both functions.
    #[test]
    fn murmur_hashes_match_the_smhasher_verification_codes() {
        let key: Vec<u8> = (0..=255).collect();
        let short: Vec<u8> = (0..256).flat_map(|n| murmur2(&key[..n], 256 - n as u32).to_le_bytes()).collect();
        assert_eq!(murmur2(&short, 0), 0x2786_4c1e);
        let long: Vec<u8> = (0..256).flat_map(|n| murmur64a(&key[..n], 256 - n as u64).to_le_bytes()).collect();
        assert_eq!(murmur64a(&long, 0) as u32, 0x1f0d_3804);
    }
}
