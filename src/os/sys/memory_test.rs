//! The RAM test of `--test-memory`, which writes and verifies patterns in newly allocated memory.
//!
//! Counterpart in C Redis: `memtest.c`.

/// Tests `bytes` of newly allocated memory for `rounds` rounds, by writing and verifying position-dependent values and
/// their complements. Calls `on_round` at the start of each round. Returns whether the test passed, or `None` if the
/// allocation failed.
pub fn test_free_memory(bytes: usize, rounds: u32, mut on_round: impl FnMut(u32)) -> Option<bool> {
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
    fn free_memory_test_passes_and_rejects_oversized_request() {
        let mut rounds = Vec::new();
        assert_eq!(test_free_memory(1 << 20, 3, |round| rounds.push(round)), Some(true));
        assert_eq!(rounds, [1, 2, 3]);
        assert_eq!(test_free_memory(usize::MAX / 2, 1, |_| ()), None);
    }
}
