//! Portable distance kernels. Each takes two byte strings of equal length that hold little-endian elements.
//!
//! With `L2` a kernel returns the sum of the squared differences, and otherwise the dot product.
//!
//! Invariants: the kernels in `simd.rs` return the same bits as these, so that a master and a replica on different
//! CPUs build the same graph. Both therefore add in the same order, and neither uses fused multiply-add.
//!
//! Counterpart in C Redis: `vectors_distance_float` and its siblings.

use half::{bf16, f16};

pub(super) type Kernel = fn(&[u8], &[u8]) -> f64;

/// The number of partial sums of a floating-point kernel. Element `i` is added to sum `i % LANES`.
pub(super) const LANES: usize = 32;

/// The values of the `FORMAT` parameter of [`floats`].
pub(super) const F32: u8 = 0;
pub(super) const F16: u8 = 1;
pub(super) const BF16: u8 = 2;

pub(super) const fn float_size(format: u8) -> usize {
    if format == F32 { 4 } else { 2 }
}

#[inline(always)]
fn read_float<const FORMAT: u8>(bytes: &[u8]) -> f32 {
    match FORMAT {
        F32 => f32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]),
        F16 => f16::from_le_bytes([bytes[0], bytes[1]]).to_f32(),
        _ => bf16::from_le_bytes([bytes[0], bytes[1]]).to_f32(),
    }
}

#[inline(always)]
fn term<const FORMAT: u8, const L2: bool>(a: &[u8], b: &[u8]) -> f32 {
    let (x, y) = (read_float::<FORMAT>(a), read_float::<FORMAT>(b));
    if L2 { (x - y) * (x - y) } else { x * y }
}

pub(super) fn floats<const FORMAT: u8, const L2: bool>(a: &[u8], b: &[u8]) -> f64 {
    let size = float_size(FORMAT);
    let (a, b) = (a.chunks_exact(LANES * size), b.chunks_exact(LANES * size));
    let (a_tail, b_tail) = (a.remainder(), b.remainder());
    let mut sums = [0f32; LANES];
    for (a, b) in a.zip(b) {
        for (lane, sum) in sums.iter_mut().enumerate() {
            *sum += term::<FORMAT, L2>(&a[lane * size..], &b[lane * size..]);
        }
    }
    for half in [16, 8, 4, 2, 1] {
        for lane in 0..half {
            sums[lane] += sums[lane + half];
        }
    }
    add_float_tail::<FORMAT, L2>(sums[0], a_tail, b_tail)
}

/// Adds the elements that follow the last whole block of `LANES` elements.
#[inline(always)]
pub(super) fn add_float_tail<const FORMAT: u8, const L2: bool>(sum: f32, a: &[u8], b: &[u8]) -> f64 {
    let pairs = a.chunks_exact(float_size(FORMAT)).zip(b.chunks_exact(float_size(FORMAT)));
    pairs.fold(sum, |sum, (a, b)| sum + term::<FORMAT, L2>(a, b)).into()
}

#[inline(always)]
pub(super) fn doubles<const L2: bool>(a: &[u8], b: &[u8]) -> f64 {
    let term = |a: &[u8; 8], b: &[u8; 8]| {
        let (x, y) = (f64::from_le_bytes(*a), f64::from_le_bytes(*b));
        if L2 { (x - y) * (x - y) } else { x * y }
    };
    let ((a, a_tail), (b, b_tail)) = (a.as_chunks::<8>().0.as_chunks::<16>(), b.as_chunks::<8>().0.as_chunks::<16>());
    let mut sums = [0f64; 16];
    for (a, b) in a.iter().zip(b) {
        for (lane, sum) in sums.iter_mut().enumerate() {
            *sum += term(&a[lane], &b[lane]);
        }
    }
    a_tail.iter().zip(b_tail).fold(sums.iter().sum(), |sum, (a, b)| sum + term(a, b))
}

#[inline(always)]
pub(super) fn integers<const SIGNED: bool, const L2: bool>(a: &[u8], b: &[u8]) -> f64 {
    let read = |byte: u8| if SIGNED { i32::from(byte as i8) } else { i32::from(byte) };
    let term = |x: i32, y: i32| if L2 { (x - y) * (x - y) } else { x * y };
    a.iter().zip(b).map(|(&a, &b)| i64::from(term(read(a), read(b)))).sum::<i64>() as f64
}

/// Returns the number of differing bits. The length is a multiple of 8.
#[inline(always)]
pub(super) fn hamming(a: &[u8], b: &[u8]) -> f64 {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    words.map(|(a, b)| (u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b)).count_ones()).sum::<u32>().into()
}
