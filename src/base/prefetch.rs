//! The CPU's prefetch instruction, on x86-64 and arm64.
//!
//! Counterpart in C Redis: `redis_prefetch_read`.
#![allow(unsafe_code)]

/// Asks the CPU to load the cache line at `address`, which does not need to be valid.
#[inline(always)]
pub fn prefetch(address: u64) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch of any address is harmless.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(address as usize)) }
    }
    // Stable Rust has no intrinsic for this instruction.
    #[cfg(target_arch = "aarch64")]
    {
        // SAFETY: PRFM never faults, and changes neither memory nor registers.
        unsafe { std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(readonly, nostack, preserves_flags)) }
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}
