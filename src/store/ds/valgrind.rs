//! Requests to Valgrind from unit tests, so that it can check the memory of our own allocators.
//!
//! A request is an instruction sequence that Valgrind recognises, and that does nothing on a real CPU.
//! `scripts/memcheck` runs the tests under Valgrind. Requests are implemented only for x86-64.
#![allow(unsafe_code)]

use std::ptr::NonNull;

// The request codes from `valgrind.h` and `memcheck.h`.
const RUNNING_ON_VALGRIND: usize = 0x1001;
const MAKE_MEM_NOACCESS: usize = 0x4d43_0000;
const MAKE_MEM_UNDEFINED: usize = 0x4d43_0001;

pub fn is_running() -> bool {
    request(RUNNING_ON_VALGRIND, 0, 0) != 0
}

/// Makes Valgrind report every access to the bytes `range` of `block`.
pub fn mark_free(block: NonNull<u8>, range: std::ops::Range<usize>) {
    request(MAKE_MEM_NOACCESS, block.addr().get() + range.start, range.len());
}

/// Allows access to the first `size` bytes of `block`, and marks them as uninitialised.
pub fn mark_allocated(block: NonNull<u8>, size: usize) {
    request(MAKE_MEM_UNDEFINED, block.addr().get(), size);
}

/// Returns Valgrind's answer, or 0 without Valgrind.
#[cfg(target_arch = "x86_64")]
fn request(code: usize, address: usize, size: usize) -> usize {
    let arguments = [code, address, size, 0, 0, 0];
    let mut answer = 0;
    // SAFETY: the rotations add up to 128 bits and the exchange has one operand, so the CPU changes only its flags.
    // Valgrind reads `arguments` and writes `rdx`.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") arguments.as_ptr(),
            inout("rdx") answer,
            options(nostack),
        );
    }
    answer
}

#[cfg(not(target_arch = "x86_64"))]
fn request(_code: usize, _address: usize, _size: usize) -> usize {
    0
}
