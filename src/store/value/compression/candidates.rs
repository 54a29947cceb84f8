//! [`Candidates`]: finds the kinds of values that would repay a dictionary of their own.
//!
//! A candidate is the signature of a recent value. A later value that resembles it more than any dictionary credits it
//! with the bytes that a dictionary would have saved. Many candidates collect credit at once, so it does not matter
//! whether the kinds arrive mixed or one after the other.
//!
//! Counterpart in C Redis: none.

use redstart_base::rng::Rng;

use super::signature::{BINS, CHANCE_BINS, Signature};

const MAX_CANDIDATES: usize = 256;
/// One in this many values without a candidate becomes one.
const ADMISSION_INTERVAL: u64 = 3;
/// The same if another candidate must make room. A longer interval leaves rare kinds more time to collect credit.
const REPLACEMENT_INTERVAL: u64 = 8;
/// A candidate must be more similar than the nearest dictionary by this many bins, which rules out chance.
const MIN_ADVANTAGE: usize = 4;
/// The credit that earns a dictionary, which is about the memory of a new one.
const REQUIRED_BYTES: usize = 16 * 1024;
/// The credit must come from this many keys, because the versions of a single key are not stored together.
const REQUIRED_KEYS: u32 = 5;
/// The approximate length of a compressed value that is entirely in its dictionary.
const MIN_STORED_LEN: usize = 16;

/// A value, and how well the existing dictionaries suit it.
pub(super) struct Sample<'a> {
    pub plain: &'a [u8],
    pub key_hash: u64,
    pub signature: Signature,
    /// The similarity to the nearest dictionary.
    pub similarity: usize,
    pub stored_len: usize,
    /// The stored bytes that this sample represents, including those of values that were not sampled.
    pub weight: usize,
}

impl Sample<'_> {
    /// Returns the bytes that a candidate with this similarity would save, if that is at least a fifth.
    fn gain(&self, similarity: usize) -> Option<usize> {
        // Of two equally long values with the Jaccard similarity J, each has (1 - J) / (1 + J) to itself.
        let expected_len = MIN_STORED_LEN + self.plain.len() * (BINS - similarity) / (BINS + similarity);
        let is_better = similarity >= self.similarity + MIN_ADVANTAGE && expected_len * 5 <= self.stored_len * 4;
        is_better.then(|| self.stored_len - expected_len)
    }
}

pub(super) enum Verdict {
    /// The value shares no content with any candidate or dictionary.
    Unique,
    /// No candidate would suit the value clearly better than its dictionary.
    NoGain,
    Credited,
    NeedsDictionary,
}

struct Candidate {
    signature: Signature,
    credit: usize,
    /// A bit for each key that has given credit, chosen by the key's hash.
    keys: u64,
}

/// The candidates, of which the least recently credited comes first.
#[derive(Default)]
pub(super) struct Candidates(Vec<Candidate>);

impl Candidates {
    pub(super) fn offer(&mut self, sample: &Sample<'_>, rng: &mut Rng) -> Verdict {
        let similarities = self.0.iter().map(|candidate| candidate.signature.similarity(&sample.signature));
        let (similarity, position) = similarities.zip(0..).max().unwrap_or_default();
        let Some(gain) = sample.gain(similarity) else {
            let is_full = self.0.len() == MAX_CANDIDATES;
            if rng.below(if is_full { REPLACEMENT_INTERVAL } else { ADMISSION_INTERVAL }) == 0 {
                if is_full {
                    self.0.remove(0);
                }
                self.0.push(Candidate { signature: sample.signature, credit: 0, keys: 0 });
            }
            return if similarity.max(sample.similarity) > CHANCE_BINS { Verdict::NoGain } else { Verdict::Unique };
        };
        let key_bit = 1 << (sample.key_hash % 64);
        if self.0[position].keys == key_bit {
            // Frequently rewritten keys must not keep their candidates from being replaced.
            return Verdict::Credited;
        }
        let mut candidate = self.0.remove(position);
        candidate.credit += gain * sample.weight / sample.stored_len;
        candidate.keys |= key_bit;
        if candidate.credit >= REQUIRED_BYTES && candidate.keys.count_ones() >= REQUIRED_KEYS {
            return Verdict::NeedsDictionary;
        }
        self.0.push(candidate);
        Verdict::Credited
    }

    pub(super) fn memory(&self) -> usize {
        self.0.capacity() * size_of::<Candidate>()
    }
}
