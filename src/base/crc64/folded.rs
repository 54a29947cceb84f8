//! CRC-64 by carry-less multiplication: ten times as fast as by tables, where the processor can do it.
//!
//! *Duty:* shrink a long text to sixteen bytes that have the same sum. *Does not know:* the sum of these; the tables have
//! it. *Invariants:* what comes out is exactly what the tables would have said.
//! *Method:* a text is a polynomial, and its sum the rest of a division. Sixteen bytes in front of others may be replaced
//! by their product with a power of x, taken modulo the polynomial of the sum, which is added to those behind. Four such
//! lanes go on side by side, 64 bytes a step, and are joined at the end.

#![allow(unsafe_code)]

use std::arch::x86_64::*;

use super::POLYNOMIAL;

/// From this length on it is worth while.
const MIN_FOLD_LEN: usize = 128;

const LANES: usize = 4;
const LANE: usize = 16;

/// Sixteen bytes, and those that are left of `bytes`: one behind the other they have the sum, begun with 0, that `bytes` have
/// after `crc`. `None`: the processor cannot, or the text is too short.
#[inline]
pub fn fold(crc: u64, bytes: &[u8]) -> Option<([u8; LANE], &[u8])> {
    let can_fold = bytes.len() >= MIN_FOLD_LEN && is_x86_feature_detected!("pclmulqdq");
    // SAFETY: the processor has this instruction, and all of this architecture have SSE2.
    can_fold.then(|| unsafe { by_multiplication(crc, bytes) })
}

/// x to the power of `n`, modulo the polynomial. The highest power stands in the lowest bit, as in a sum.
const fn power(n: usize) -> i64 {
    let (mut value, mut done) = (1u64 << 63, 0);
    while done < n {
        value = value >> 1 ^ if value & 1 == 1 { POLYNOMIAL } else { 0 };
        done += 1;
    }
    value as i64
}

/// Factors for the two halves of sixteen bytes that move `bytes` further to the front. A product of two such numbers stands
/// one bit too far to the right, so each has one power less.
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
    let [first, steps @ ..] = steps else { unreachable!("a text that is worth while has several steps") };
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
