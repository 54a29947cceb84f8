//! CRC-64 by carry-less multiplication (PCLMULQDQ), which is ten times as fast as the tables.
//!
//! Folds a long input into 16 bytes that have the same checksum, which the caller then computes with the tables. The
//! input is a polynomial and its CRC is the remainder of a division. A 16-byte block can therefore be replaced by its
//! product with a power of x, modulo the CRC polynomial, added to a later block. Four such lanes run in parallel, 64
//! bytes per step, and are combined at the end.
//!
//! Invariants: the resulting checksum is identical to that of the table-driven version.

#![allow(unsafe_code)]

use std::arch::x86_64::*;

use super::POLYNOMIAL;

/// The minimum input length for which carry-less multiplication (folding) is faster than the table-driven CRC.
const MIN_FOLD_LEN: usize = 128;

const LANES: usize = 4;
const LANE: usize = 16;

/// Returns 16 folded bytes and the unprocessed tail of `bytes`. The checksum of their concatenation, starting from 0,
/// equals that of `bytes` starting from `crc`. Returns `None` if the CPU lacks PCLMULQDQ or the input is too short.
#[inline]
pub fn fold(crc: u64, bytes: &[u8]) -> Option<([u8; LANE], &[u8])> {
    let can_fold = bytes.len() >= MIN_FOLD_LEN && is_x86_feature_detected!("pclmulqdq");
    // SAFETY: PCLMULQDQ was detected above, and every x86-64 CPU has SSE2.
    can_fold.then(|| unsafe { by_multiplication(crc, bytes) })
}

/// Returns x^n modulo the polynomial, bit-reversed like a CRC: the highest power is in the lowest bit.
const fn power(n: usize) -> i64 {
    let (mut value, mut done) = (1u64 << 63, 0);
    while done < n {
        value = value >> 1 ^ if value & 1 == 1 { POLYNOMIAL } else { 0 };
        done += 1;
    }
    value as i64
}

/// Returns the factors for the two halves of a 16-byte block that fold it over a distance of `bytes`. A product of
/// bit-reversed numbers is off by one bit, so each exponent is reduced by one.
const fn fold_factors(bytes: usize) -> [i64; 2] {
    [power(8 * bytes + 63), power(8 * bytes - 1)]
}

#[target_feature(enable = "pclmulqdq")]
fn by_multiplication(crc: u64, bytes: &[u8]) -> ([u8; LANE], &[u8]) {
    const FAR: [i64; 2] = fold_factors(LANES * LANE);
    const NEAR: [i64; 2] = fold_factors(LANE);

    let load = |lane: &[u8; LANE]| {
        let (halves, _) = lane.as_chunks::<8>();
        _mm_set_epi64x(i64::from_le_bytes(halves[1]), i64::from_le_bytes(halves[0]))
    };
    let moved = |lane: __m128i, factors: __m128i| {
        _mm_xor_si128(_mm_clmulepi64_si128::<0x00>(lane, factors), _mm_clmulepi64_si128::<0x11>(lane, factors))
    };
    let (far, near) = (_mm_set_epi64x(FAR[1], FAR[0]), _mm_set_epi64x(NEAR[1], NEAR[0]));

    let (lanes, rest) = bytes.as_chunks::<LANE>();
    let (steps, single) = lanes.as_chunks::<LANES>();
    let [first, steps @ ..] = steps else { unreachable!("an input of at least MIN_FOLD_LEN bytes has several steps") };
    let mut sums = first.each_ref().map(load);
    sums[0] = _mm_xor_si128(sums[0], _mm_set_epi64x(0, crc as i64));
    for step in steps {
        for (sum, lane) in sums.iter_mut().zip(step) {
            *sum = _mm_xor_si128(moved(*sum, far), load(lane));
        }
    }
    let [mut sum, others @ ..] = sums;
    for other in others.into_iter().chain(single.iter().map(load)) {
        sum = _mm_xor_si128(moved(sum, near), other);
    }
    let [low, high] = [_mm_cvtsi128_si64(sum), _mm_cvtsi128_si64(_mm_srli_si128::<8>(sum))];
    let mut folded = [0; LANE];
    folded[..8].copy_from_slice(&low.to_le_bytes());
    folded[8..].copy_from_slice(&high.to_le_bytes());
    (folded, rest)
}
