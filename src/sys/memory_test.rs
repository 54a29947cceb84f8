//! RAM test that inverts and restores every bit.
//!
//! Provides the per-page loop for the crash report's memory test, and the test of free memory for `--test-memory`.
//!
//! Invariants: after two passes, a working page holds its original contents.
//!
//! Counterpart in C Redis: `memtest.c`.

#![allow(unsafe_code)]

/// The smallest page size. Larger pages are multiples of it.
pub const PAGE: usize = 4096;

/// An order-dependent checksum of memory words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageChecksum(u64);

impl PageChecksum {
    /// Runs pass number `pass` of the three-pass memory test on one page. Passes 0 and 1 invert every bit, and pass 2
    /// only reads. If the memory works, all three passes produce the checksum of the original contents.
    ///
    /// # Safety
    /// The page must be mapped, and nothing else may access it from the start of pass 0 to the end of pass 1.
    #[inline]
    pub(crate) unsafe fn test_page(&mut self, page: *mut u64, pass: usize) {
        for i in 0..PAGE / size_of::<u64>() {
            // SAFETY: the word is within the page, to which the caller has exclusive access.
            unsafe {
                let word = page.add(i);
                let value = word.read_volatile();
                if pass < 2 {
                    word.write_volatile(!value);
                }
                let original = if pass == 1 { !value } else { value };
                self.0 = self.0.rotate_left(1) ^ original;
            }
        }
    }
}

/// Tests `bytes` of newly allocated memory for `rounds` rounds, by writing and verifying position-dependent values and
/// their complements. Calls `on_round` at the start of each round. Returns whether the test passed, or `None` if the
/// allocation failed.
pub(crate) fn test_free_memory(bytes: usize, rounds: u32, mut on_round: impl FnMut(u32)) -> Option<bool> {
    let mut words: Vec<u64> = Vec::new();
    words.try_reserve_exact(bytes / size_of::<u64>()).ok()?;
    words.resize(bytes / size_of::<u64>(), 0);
    let mut passed = true;
    for round in 1..=rounds {
        on_round(round);
        let number = |at: usize| (at as u64 ^ u64::from(round) << 48).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        words.iter_mut().enumerate().for_each(|(at, word)| *word = number(at));
        // `black_box` keeps the compiler from optimizing away the writes and reads.
        passed &= std::hint::black_box(&words).iter().enumerate().all(|(at, word)| *word == number(at));
        std::hint::black_box(&mut words).iter_mut().for_each(|word| *word = !*word);
        passed &= std::hint::black_box(&words).iter().enumerate().all(|(at, word)| *word == !number(at));
    }
    Some(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_test_restores_contents_and_detects_flipped_bit() {
        let mut page: Vec<u64> = (0..512u64).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15)).collect();
        let before = page.clone();
        let mut sums = [PageChecksum::default(); 3];
        // SAFETY: the vector is one page long, and only this test uses it.
        (0..3).for_each(|pass| unsafe { sums[pass].test_page(page.as_mut_ptr(), pass) });
        assert_eq!(page, before);
        assert!(sums[0] == sums[1] && sums[1] == sums[2] && sums[0] != PageChecksum::default());
        let mut sums = [PageChecksum::default(); 2];
        // SAFETY: the vector is one page long, and only this test uses it.
        unsafe { sums[0].test_page(page.as_mut_ptr(), 0) };
        page[100] ^= 1 << 40;
        // SAFETY: the vector is one page long, and only this test uses it.
        unsafe { sums[1].test_page(page.as_mut_ptr(), 1) };
        assert_ne!(sums[0], sums[1]);
    }

    #[test]
    fn free_memory_test_passes_and_rejects_oversized_request() {
        let mut rounds = Vec::new();
        assert_eq!(test_free_memory(1 << 20, 3, |round| rounds.push(round)), Some(true));
        assert_eq!(rounds, [1, 2, 3]);
        assert_eq!(test_free_memory(usize::MAX / 2, 1, |_| ()), None);
    }
}
