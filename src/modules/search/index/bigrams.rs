//! A Bloom filter of the adjacent unigrams in one field of a Chinese document.
//!
//! Many documents have all characters of a phrase, but not next to each other. The filter excludes most of them without
//! reading their records.
//!
//! Counterpart in C Redis: none.

use crate::search::chinese::Unigram;

/// With 8 bits per bigram, of which it sets 3, about 4 % of the absent bigrams pass the filter.
const BIGRAMS_PER_BLOCK: usize = 8;

#[derive(Debug)]
pub(super) struct BigramFilter(Box<[u64]>);

impl BigramFilter {
    /// Returns `None` if the sequence has no bigram.
    pub(super) fn new(sequence: &[Unigram]) -> Option<BigramFilter> {
        let bigrams = sequence.windows(2);
        let mut filter = BigramFilter(vec![0; bigrams.len().div_ceil(BIGRAMS_PER_BLOCK)].into());
        for bigram in bigrams {
            let (block, bits) = filter.locate(bigram);
            filter.0[block] |= bits;
        }
        (!filter.0.is_empty()).then_some(filter)
    }

    /// Returns the block of a bigram, and its bits in that block.
    fn locate(&self, bigram: &[Unigram]) -> (usize, u64) {
        let hash = twox_hash::XxHash3_64::oneshot(&(bigram[0].rotate_left(32) ^ bigram[1]).to_le_bytes());
        let bit = |shift: u32| 1u64 << ((hash >> shift) % 64);
        ((hash >> 32) as usize % self.0.len(), bit(0) | bit(6) | bit(12))
    }

    /// Returns false if the field certainly lacks the sequence.
    pub(super) fn may_contain(&self, sequence: &[Unigram]) -> bool {
        sequence.windows(2).map(|bigram| self.locate(bigram)).all(|(block, bits)| self.0[block] & bits == bits)
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<BigramFilter>() + size_of_val(&*self.0)
    }
}
