//! Whether memory keeps what it is given: every bit is turned over and back.
//!
//! *Duty:* the loop over one page, and the test of a machine's free memory (`--test-memory`). *Does not know:* whose
//! memory it is; that of a process that crashed is the crash report's affair. *Invariant:* after two turns a sound page
//! holds what it held before. *Counterpart in C Redis:* `memtest.c`.

#![allow(unsafe_code)]

/// Bytes of the smallest page there is; larger ones consist of them.
pub const PAGE: usize = 4096;

/// A sum over words that depends on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageChecksum(u64);

impl PageChecksum {
    /// Goes over a page for the `turn`th time: the first and the second time each bit is turned over, the third time
    /// the page is only read. The sums of all three are those of what the page held at first, if it is sound.
    ///
    /// # Safety
    /// The page is mapped, and nobody else uses it between the first turn and the end of the second.
    #[inline]
    pub unsafe fn test_page(&mut self, page: *mut u64, pass: usize) {
        for i in 0..PAGE / size_of::<u64>() {
            // SAFETY: within the page, which the caller has to itself.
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

/// Fills so many bytes with numbers that depend on their place, `rounds` times, and looks whether they and their
/// complements are kept. `told` hears of each round. `None`: there is not so much memory.
pub fn test_free_memory(bytes: usize, rounds: u32, mut on_round: impl FnMut(u32)) -> Option<bool> {
    let mut words: Vec<u64> = Vec::new();
    words.try_reserve_exact(bytes / size_of::<u64>()).ok()?;
    words.resize(bytes / size_of::<u64>(), 0);
    let mut passed = true;
    for round in 1..=rounds {
        on_round(round);
        let number = |at: usize| (at as u64 ^ u64::from(round) << 48).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        words.iter_mut().enumerate().for_each(|(at, word)| *word = number(at));
        // What stands between makes the compiler write and read what it could work out.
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
        // SAFETY: the vector is as long as a page, and this test's own.
        (0..3).for_each(|pass| unsafe { sums[pass].test_page(page.as_mut_ptr(), pass) });
        assert_eq!(page, before);
        assert!(sums[0] == sums[1] && sums[1] == sums[2] && sums[0] != PageChecksum::default());
        let mut sums = [PageChecksum::default(); 2];
        // SAFETY: as above.
        unsafe { sums[0].test_page(page.as_mut_ptr(), 0) };
        page[100] ^= 1 << 40;
        // SAFETY: as above.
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
