//! Bulk merging and packing of the dense HyperLogLog registers.
//!
//! [`raise`] and [`pack`] convert between 16,384 packed 6-bit registers and one byte per register. Four registers
//! occupy three bytes and are expanded as one 32-bit number:
//!
//! ```text
//! 00000000 ddddddcc ccccbbbb bbaaaaaa   ↔   00dddddd 00cccccc 00bbbbbb 00aaaaaa
//! ```
//!
//! Invariants: the AVX2 code is selected at run time and gives the same results as the scalar code, which a test
//! verifies.
//!
//! Counterpart in C Redis: `hllMerge`, `hllDenseSet`; the SIMD approach follows Valkey 8.1.

#![allow(unsafe_code)]

use super::{REGISTERS, Registers};

/// The size of the packed dense registers in bytes.
pub(crate) const PACKED: usize = REGISTERS / 4 * 3;

/// Merges the `packed` registers into `registers`, taking the maximum of each.
pub(crate) fn raise(registers: &mut Registers, packed: &[u8; PACKED]) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 support was just detected.
        return unsafe { avx2::raise(registers, packed) };
    }
    raise_scalar(registers, packed);
}

/// Packs `registers` into the dense encoding.
pub fn pack(registers: &Registers, packed: &mut [u8; PACKED]) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 support was just detected.
        return unsafe { avx2::pack(registers, packed) };
    }
    pack_scalar(registers, packed);
}

fn raise_scalar(registers: &mut [u8], packed: &[u8]) {
    for (four, three) in registers.as_chunks_mut::<4>().0.iter_mut().zip(packed.as_chunks::<3>().0) {
        let x = u32::from_le_bytes([three[0], three[1], three[2], 0]);
        let expanded = x & 0x3f | x << 2 & 0x3f00 | x << 4 & 0x3f_0000 | x << 6 & 0x3f00_0000;
        four.iter_mut().zip(expanded.to_le_bytes()).for_each(|(register, value)| *register = (*register).max(value));
    }
}

fn pack_scalar(registers: &[u8], packed: &mut [u8]) {
    for (four, three) in registers.as_chunks::<4>().0.iter().zip(packed.as_chunks_mut::<3>().0) {
        let x = u32::from_le_bytes(*four);
        let joined = x & 0x3f | x >> 2 & 0xfc0 | x >> 4 & 0x3_f000 | x >> 6 & 0xfc_0000;
        three.copy_from_slice(&joined.to_le_bytes()[..3]);
    }
}

/// AVX2 implementations that process 32 registers (24 bytes) per step. The last step uses scalar code, because each
/// 16-byte access extends four bytes past the 12 that it needs.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{PACKED, Registers, pack_scalar, raise_scalar};

    const STEPS: usize = PACKED / 24 - 1;

    #[target_feature(enable = "avx2")]
    pub(crate) fn raise(registers: &mut Registers, packed: &[u8; PACKED]) {
        // Of every three packed bytes, select the first two and the last two. Each byte pair holds two whole registers.
        let pairs = _mm256_broadcastsi128_si256(_mm_setr_epi8(0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7, 8, 9, 10, 10, 11));
        // Multiplying by 16 shifts the first byte pair's registers into its upper 12 bits, to match the second pair.
        let align = _mm256_set1_epi32(1 << 16 | 16);
        for step in 0..STEPS {
            let (from, to) = (&packed[24 * step..][..28], &mut registers[32 * step..][..32]);
            // SAFETY: both 16-byte loads and the 32-byte register accesses are within the slices.
            unsafe {
                let halves = _mm256_loadu2_m128i(from[12..].as_ptr().cast(), from.as_ptr().cast());
                let x = _mm256_mullo_epi16(_mm256_shuffle_epi8(halves, pairs), align);
                let even = _mm256_and_si256(_mm256_srli_epi16::<4>(x), _mm256_set1_epi16(0x3f));
                let odd = _mm256_and_si256(_mm256_srli_epi16::<2>(x), _mm256_set1_epi16(0x3f00));
                let old = _mm256_loadu_si256(to.as_ptr().cast());
                _mm256_storeu_si256(to.as_mut_ptr().cast(), _mm256_max_epu8(old, _mm256_or_si256(even, odd)));
            }
        }
        raise_scalar(&mut registers[32 * STEPS..], &packed[24 * STEPS..]);
    }

    #[target_feature(enable = "avx2")]
    pub fn pack(registers: &Registers, packed: &mut [u8; PACKED]) {
        let gather = _mm256_broadcastsi128_si256(_mm_setr_epi8(0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, -1, -1, -1, -1));
        for step in 0..STEPS {
            let (from, to) = (&registers[32 * step..][..32], &mut packed[24 * step..][..28]);
            // SAFETY: the 32-byte load and both 16-byte stores are within the slices. The lower half is stored first,
            // because its last four bytes overlap the upper half.
            unsafe {
                let x = _mm256_loadu_si256(from.as_ptr().cast());
                // One multiply-add joins two registers, and a second one joins two such pairs.
                let pairs = _mm256_maddubs_epi16(x, _mm256_set1_epi16(64 << 8 | 1));
                let joined = _mm256_madd_epi16(pairs, _mm256_set1_epi32(4096 << 16 | 1));
                let bytes = _mm256_shuffle_epi8(joined, gather);
                _mm_storeu_si128(to.as_mut_ptr().cast(), _mm256_castsi256_si128(bytes));
                _mm_storeu_si128(to[12..].as_mut_ptr().cast(), _mm256_extracti128_si256::<1>(bytes));
            }
        }
        pack_scalar(&registers[32 * STEPS..], &mut packed[24 * STEPS..]);
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    #[test]
    fn simd_matches_scalar_code() {
        let mut rng = Rng::new(3);
        for _ in 0..50 {
            let packed: [u8; PACKED] = std::array::from_fn(|_| rng.next_u64() as u8);
            let before: Registers = std::array::from_fn(|_| rng.below(64) as u8);
            let (mut ours, mut plain) = (before, before);
            raise(&mut ours, &packed);
            raise_scalar(&mut plain, &packed);
            assert!(ours == plain);
            let mut unpacked = [0; REGISTERS];
            raise(&mut unpacked, &packed);
            let (mut again, mut plain) = ([0; PACKED], [0; PACKED]);
            pack(&unpacked, &mut again);
            assert!(again == packed);
            pack_scalar(&unpacked, &mut plain);
            assert!(plain == packed);
            let index = rng.index(REGISTERS);
            assert_eq!(unpacked[index], super::super::dense_register(&packed, index));
        }
    }
}
