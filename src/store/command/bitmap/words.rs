//! Inner loops of the bitmap commands, which process a machine word or more at a time.
//!
//! The loops run over eight-byte chunks or zipped bytes, so that the compiler auto-vectorizes them for the baseline
//! CPU. The loops of BITCOUNT and BITOP are also compiled for wider vectors, which are detected at run time.
//!
//! Counterpart in C Redis: `redisPopcount`, `redisBitpos`.

#![allow(unsafe_code)]

use std::ops::RangeInclusive;

const WORD: usize = 8;

/// Runs `kernel` with the widest vector instructions that the CPU has. The closure must be `#[inline(always)]`, so that
/// it is compiled once for each instruction set.
#[inline(always)]
fn vectorized<R>(kernel: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx512vpopcntdq")]
        fn with_avx512<R>(kernel: impl FnOnce() -> R) -> R {
            kernel()
        }

        #[target_feature(enable = "avx2")]
        fn with_avx2<R>(kernel: impl FnOnce() -> R) -> R {
            kernel()
        }

        if is_x86_feature_detected!("avx512vpopcntdq") {
            // SAFETY: the CPU supports this extension of AVX-512, as checked above.
            return unsafe { with_avx512(kernel) };
        }
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the CPU supports AVX2, as checked above.
            return unsafe { with_avx2(kernel) };
        }
    }
    kernel()
}

/// Returns the number of set bits.
pub(crate) fn count_ones(bytes: &[u8]) -> u64 {
    vectorized(
        #[inline(always)]
        || count_ones_portable(bytes),
    )
}

#[inline(always)]
fn count_ones_portable(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<WORD>();
    let mut count: u64 = rest.iter().map(|b| b.count_ones() as u64).sum();
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    count
}

/// Returns the number of set bits in a range, which must lie within `bytes`.
pub(crate) fn count_ones_in(bytes: &[u8], bits: RangeInclusive<u64>) -> u64 {
    let (whole, first_mask, last_mask) = spanned_bytes(bytes, &bits);
    let outside = |byte: Option<&u8>, mask: u8| byte.map_or(0, |b| (b & !mask).count_ones() as u64);
    count_ones(whole) - outside(whole.first(), first_mask) - outside(whole.last(), last_mask)
}

/// Returns the position of the first bit equal to `bit` in a range, which must lie within `bytes`.
pub fn find(bytes: &[u8], bits: RangeInclusive<u64>, bit: bool) -> Option<u64> {
    let (whole, first_mask, _) = spanned_bytes(bytes, &bits);
    let base = bits.start() & !7;
    // To find a clear bit, invert the bytes and search for a set bit.
    let invert = if bit { 0 } else { 0xff };
    let first = (whole.first()? ^ invert) & first_mask;
    let at = if first != 0 {
        first.leading_zeros() as u64
    } else {
        let rest = &whole[1..];
        let skipped = skip(rest, invert);
        8 + 8 * skipped as u64 + (rest.get(skipped)? ^ invert).leading_zeros() as u64
    };
    Some(base + at).filter(|at| bits.contains(at))
}

/// Returns the bytes that a bit range spans, and masks that select the range's bits in the first and last of them.
fn spanned_bytes<'a>(bytes: &'a [u8], bits: &RangeInclusive<u64>) -> (&'a [u8], u8, u8) {
    let (first, last) = (*bits.start(), *bits.end());
    (&bytes[(first >> 3) as usize..=(last >> 3) as usize], 0xff >> (first & 7), 0xff << (7 - (last & 7)))
}

/// Returns the number of leading bytes that equal `byte`.
fn skip(bytes: &[u8], byte: u8) -> usize {
    // Skip long runs first. A chunk is uniform if it equals itself shifted by one byte, and libc's `memcmp` checks that
    // with the widest vectors the CPU has.
    const LONG: usize = 1024;
    let long = bytes
        .as_chunks::<LONG>()
        .0
        .iter()
        .take_while(|chunk| chunk[0] == byte && chunk[1..] == chunk[..LONG - 1])
        .count();
    let bytes = &bytes[long * LONG..];
    // Check four words per step with a single comparison, so that the loop can be vectorized.
    const STEP: usize = 4 * WORD;
    let same = |chunk: &[u8]| chunk.iter().fold(0, |difference, b| difference | (b ^ byte)) == 0;
    let steps = bytes.as_chunks::<STEP>().0.iter().take_while(|chunk| same(*chunk)).count();
    let rest = &bytes[steps * STEP..];
    long * LONG + steps * STEP + rest.iter().take_while(|b| **b == byte).count()
}

/// Replaces each byte of `target` with `combine` of it and the byte of `source`, up to the end of the shorter string.
pub(super) fn combine_into(target: &mut [u8], source: &[u8], combine: impl Fn(u8, u8) -> u8) {
    vectorized(
        #[inline(always)]
        || {
            for (target, source) in target.iter_mut().zip(source) {
                *target = combine(*target, *source);
            }
        },
    );
}

/// Adds one source to a count of each bit. `any` has the bits that at least one source has set, and `once` has those
/// that exactly one source has set.
pub(super) fn count_into(once: &mut [u8], any: &mut [u8], source: &[u8]) {
    vectorized(
        #[inline(always)]
        || {
            for ((once, any), source) in once.iter_mut().zip(any).zip(source) {
                (*once, *any) = (*once & !source | source & !*any, *any | source);
            }
        },
    );
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    fn bit(bytes: &[u8], at: u64) -> bool {
        bytes[(at / 8) as usize] & (0x80 >> (at % 8)) != 0
    }

    /// Generates mostly runs of equal bytes, to exercise `skip`.
    fn sample(rng: &mut Rng) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..1 + rng.index(4) {
            let byte = [0, 0xff, rng.next_u64() as u8][rng.index(3)];
            let most = if rng.below(8) == 0 { 3000 } else { 90 };
            bytes.resize(bytes.len() + 1 + rng.index(most), byte);
        }
        bytes
    }

    #[test]
    fn bit_count_and_search_match_naive_loop() {
        let mut rng = Rng::new(11);
        for _ in 0..500 {
            let bytes = sample(&mut rng);
            let total = bytes.len() as u64 * 8;
            let (a, b) = (rng.below(total), rng.below(total));
            let range = a.min(b)..=a.max(b);
            let ones = range.clone().filter(|&at| bit(&bytes, at)).count() as u64;
            assert_eq!(count_ones_in(&bytes, range.clone()), ones, "{bytes:?} {range:?}");
            assert_eq!(count_ones(&bytes), count_ones_portable(&bytes));
            for wanted in [false, true] {
                let first = range.clone().find(|&at| bit(&bytes, at) == wanted);
                assert_eq!(find(&bytes, range.clone(), wanted), first, "{bytes:?} {range:?} {wanted}");
            }
        }
    }
}
