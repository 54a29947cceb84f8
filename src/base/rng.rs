//! [`Rng`]: a small, fast, seeded pseudorandom number generator.
//!
//! The algorithm is `xoshiro256**` by Blackman and Vigna, with its state initialized by SplitMix64. It is used for
//! RANDOMKEY, SPOP, eviction samples, run IDs and election delays. A seed always gives the same sequence, which makes
//! simulations reproducible. The shell obtains seeds from the kernel. Do not use it for secrets: the seed has only 64
//! bits, and a few outputs reveal all the others.
//!
//! Counterpart in C Redis: `random()`, `genrandom`, `redisLrand48`.

/// A pseudorandom number generator. A clone produces the same sequence as the original from the point of cloning.
#[derive(Clone, Debug)]
pub struct Rng {
    state: [u64; 4],
}

impl Rng {
    pub fn new(seed: u64) -> Rng {
        let mut mix = seed;
        let state = std::array::from_fn(|_| {
            mix = mix.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut z = mix;
            z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
            z ^ z >> 31
        });
        Rng { state }
    }

    /// Returns 64 uniformly distributed bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let [a, b, c, d] = self.state;
        let result = b.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let (c, d) = (c ^ a, d ^ b);
        self.state = [a ^ d, b ^ c, c ^ b << 17, d.rotate_left(45)];
        result
    }

    /// Returns a uniformly distributed number below `n`, or 0 if `n` is 0.
    ///
    /// Uses Lemire's method: the high word of a 128-bit product maps 2^64 values onto `n`, and the few samples that
    /// would bias the result are rejected.
    #[inline]
    pub fn below(&mut self, n: u64) -> u64 {
        loop {
            let product = u128::from(self.next_u64()) * u128::from(n);
            let low = product as u64;
            if low >= n || low >= n.wrapping_neg().checked_rem(n).unwrap_or(0) {
                return (product >> 64) as u64;
            }
        }
    }

    /// Returns a uniformly distributed index into a sequence of `len` elements. See [`below`](Rng::below).
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Fills `bytes` with random bytes.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are the first outputs of the authors' C implementation, seeded with 42 through SplitMix64.
    #[test]
    fn rng_sequence_matches_upstream_xoshiro() {
        let mut rng = Rng::new(42);
        let outputs: [u64; 4] = std::array::from_fn(|_| rng.next_u64());
        let expected = [0x1578_0b2e_0c2e_c716, 0x6104_d986_6d11_3a7e, 0xae17_5332_39e4_99a1, 0xecb8_ad47_03b3_60a1];
        assert_eq!(outputs, expected);
    }

    #[test]
    fn rng_below_is_in_range_and_uniform() {
        let mut rng = Rng::new(1);
        let mut seen = [0u32; 7];
        for _ in 0..70_000 {
            seen[rng.index(seen.len())] += 1;
        }
        assert!(seen.iter().all(|&n| (9_500..10_500).contains(&n)), "{seen:?}");
        assert_eq!(rng.below(1), 0);
        assert_eq!(rng.below(0), 0);
        let n = u64::MAX / 2 + 2;
        let above_half = (0..10_000).filter(|_| rng.below(n) >= n / 2).count();
        assert!((4_700..5_300).contains(&above_half), "{above_half}");
    }

    #[test]
    fn fill_covers_every_length() {
        let mut rng = Rng::new(9);
        for len in 0..40 {
            let mut bytes = vec![0; len];
            let mut ever = vec![0; len];
            for _ in 0..100 {
                rng.fill(&mut bytes);
                ever.iter_mut().zip(&bytes).for_each(|(e, b)| *e |= b);
            }
            assert!(ever.iter().all(|&b| b == 0xff));
        }
    }
}
