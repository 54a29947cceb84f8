//! [`Pool`]: the best eviction candidates that sampling has found so far.
//!
//! Invariants: the candidates are sorted by ascending score, and no key is in the pool twice with the same score.
//!
//! Counterpart in C Redis: `EvictionPoolLRU`.

use crate::call::DbId;

const CAPACITY: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct Candidate {
    /// Candidates with a higher score are evicted first.
    pub score: u64,
    pub db: DbId,
    /// The hash of the key.
    pub hash: u64,
}

#[derive(Default)]
pub(super) struct Pool {
    candidates: Vec<Candidate>,
}

impl Pool {
    /// Adds a key, unless the pool is full of candidates that are at least as good. `hash` computes the key's hash.
    #[inline]
    pub fn offer(&mut self, score: u64, db: DbId, hash: impl FnOnce() -> u64) {
        if self.candidates.len() < CAPACITY || self.candidates[0].score < score {
            self.insert(Candidate { score, db, hash: hash() });
        }
    }

    fn insert(&mut self, new: Candidate) {
        if self.candidates.iter().any(|known| (known.hash, known.db, known.score) == (new.hash, new.db, new.score)) {
            return;
        }
        if self.candidates.len() == CAPACITY {
            self.candidates.remove(0);
        }
        let index = self.candidates.partition_point(|known| known.score < new.score);
        self.candidates.insert(index, new);
    }

    pub fn best_score(&self) -> Option<u64> {
        self.candidates.last().map(|best| best.score)
    }

    /// Removes and returns the best candidate.
    pub fn pop(&mut self) -> Option<Candidate> {
        self.candidates.pop()
    }
}
