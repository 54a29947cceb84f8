//! Selects a distance kernel for the CPU at run time, and implements the AVX2 kernels and prefetching.
//!
//! Invariants: each kernel returns the same bits as its portable counterpart in `kernels.rs`.
//!
//! Counterpart in C Redis: the AVX2 and AVX-512 functions in `hnsw.c`.
#![allow(unsafe_code)]

use super::kernels::{self, BF16, F16, F32, Kernel};
use super::space::Element;

/// Returns the fastest kernel that this CPU supports.
pub(super) fn fastest<const L2: bool>(element: Element) -> Kernel {
    #[cfg(target_arch = "x86_64")]
    if let Some(kernel) = avx2::kernel::<L2>(element) {
        return kernel;
    }
    portable::<L2>(element)
}

pub(super) fn portable<const L2: bool>(element: Element) -> Kernel {
    match element {
        Element::F32 => kernels::floats::<F32, L2>,
        Element::F16 => kernels::floats::<F16, L2>,
        Element::BF16 => kernels::floats::<BF16, L2>,
        Element::F64 => kernels::doubles::<L2>,
        Element::I8 | Element::ScaledI8 => kernels::integers::<true, L2>,
        Element::U8 => kernels::integers::<false, L2>,
        Element::Binary => kernels::hamming,
    }
}

/// Starts loading `data` into the cache.
#[inline(always)]
pub(super) fn prefetch<T>(data: &[T]) {
    let range = data.as_ptr_range();
    let mut line = range.start.addr() & !63;
    while line < range.end.addr() {
        redstart_base::prefetch::prefetch(line as u64);
        line += 64;
    }
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::Element;
    use super::kernels::{self, BF16, F16, F32, Kernel, LANES, float_size};

    pub(super) fn kernel<const L2: bool>(element: Element) -> Option<Kernel> {
        if !(is_x86_feature_detected!("avx2") && is_x86_feature_detected!("f16c") && is_x86_feature_detected!("popcnt"))
        {
            return None;
        }
        // SAFETY: the CPU has all features that these functions are compiled for.
        Some(unsafe {
            match element {
                Element::F32 => |a, b| floats::<F32, L2>(a, b),
                Element::F16 => |a, b| floats::<F16, L2>(a, b),
                Element::BF16 => |a, b| floats::<BF16, L2>(a, b),
                Element::F64 => |a, b| doubles::<L2>(a, b),
                Element::I8 | Element::ScaledI8 => |a, b| integers::<true, L2>(a, b),
                Element::U8 => |a, b| integers::<false, L2>(a, b),
                Element::Binary => |a, b| hamming(a, b),
            }
        })
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn load_16_bytes(bytes: &[u8]) -> __m128i {
        // SAFETY: the slice has 16 bytes, and the load needs no alignment.
        unsafe { _mm_loadu_si128(bytes[..16].as_ptr().cast()) }
    }

    #[inline]
    #[target_feature(enable = "avx2,f16c")]
    fn load_8_floats<const FORMAT: u8>(bytes: &[u8]) -> __m256 {
        match FORMAT {
            // SAFETY: the slice has 32 bytes, and the load needs no alignment.
            F32 => unsafe { _mm256_loadu_ps(bytes[..32].as_ptr().cast()) },
            F16 => _mm256_cvtph_ps(load_16_bytes(bytes)),
            _ => _mm256_castsi256_ps(_mm256_slli_epi32::<16>(_mm256_cvtepu16_epi32(load_16_bytes(bytes)))),
        }
    }

    #[target_feature(enable = "avx2,f16c")]
    fn floats<const FORMAT: u8, const L2: bool>(mut a: &[u8], mut b: &[u8]) -> f64 {
        let step = 8 * float_size(FORMAT);
        let block = LANES * float_size(FORMAT);
        let add = |sum, a: &[u8], b: &[u8]| {
            let (x, y) = (load_8_floats::<FORMAT>(a), load_8_floats::<FORMAT>(b));
            let (x, y) = if L2 { (_mm256_sub_ps(x, y), _mm256_sub_ps(x, y)) } else { (x, y) };
            _mm256_add_ps(sum, _mm256_mul_ps(x, y))
        };
        let mut sums = [_mm256_setzero_ps(); 4];
        while a.len() >= block && b.len() >= block {
            sums[0] = add(sums[0], a, b);
            sums[1] = add(sums[1], &a[step..], &b[step..]);
            sums[2] = add(sums[2], &a[2 * step..], &b[2 * step..]);
            sums[3] = add(sums[3], &a[3 * step..], &b[3 * step..]);
            (a, b) = (&a[block..], &b[block..]);
        }
        let eight = _mm256_add_ps(_mm256_add_ps(sums[0], sums[2]), _mm256_add_ps(sums[1], sums[3]));
        let four = _mm_add_ps(_mm256_castps256_ps128(eight), _mm256_extractf128_ps::<1>(eight));
        let two = _mm_add_ps(four, _mm_movehl_ps(four, four));
        kernels::add_float_tail::<FORMAT, L2>(_mm_cvtss_f32(_mm_add_ss(two, _mm_movehdup_ps(two))), a, b)
    }

    /// Each of the 32-bit sums below receives at most a quarter of `MAX_DIMENSION` terms, so none overflows.
    #[target_feature(enable = "avx2")]
    fn integers<const SIGNED: bool, const L2: bool>(mut a: &[u8], mut b: &[u8]) -> f64 {
        let widen = |bytes: &[u8]| {
            if SIGNED { _mm256_cvtepi8_epi16(load_16_bytes(bytes)) } else { _mm256_cvtepu8_epi16(load_16_bytes(bytes)) }
        };
        let add = |sum, a: &[u8], b: &[u8]| {
            let (x, y) = (widen(a), widen(b));
            let (x, y) = if L2 { (_mm256_sub_epi16(x, y), _mm256_sub_epi16(x, y)) } else { (x, y) };
            _mm256_add_epi32(sum, _mm256_madd_epi16(x, y))
        };
        let (mut even, mut odd) = (_mm256_setzero_si256(), _mm256_setzero_si256());
        while a.len() >= 32 && b.len() >= 32 {
            even = add(even, a, b);
            odd = add(odd, &a[16..], &b[16..]);
            (a, b) = (&a[32..], &b[32..]);
        }
        let eight = _mm256_add_epi32(even, odd);
        let four =
            _mm256_cvtepi32_pd(_mm_add_epi32(_mm256_castsi256_si128(eight), _mm256_extracti128_si256::<1>(eight)));
        let two = _mm_add_pd(_mm256_castpd256_pd128(four), _mm256_extractf128_pd::<1>(four));
        let sum = _mm_cvtsd_f64(_mm_add_sd(two, _mm_unpackhi_pd(two, two)));
        if a.is_empty() { sum } else { sum + kernels::integers::<SIGNED, L2>(a, b) }
    }

    #[target_feature(enable = "avx2")]
    fn doubles<const L2: bool>(a: &[u8], b: &[u8]) -> f64 {
        kernels::doubles::<L2>(a, b)
    }

    #[target_feature(enable = "popcnt")]
    fn hamming(a: &[u8], b: &[u8]) -> f64 {
        kernels::hamming(a, b)
    }
}
