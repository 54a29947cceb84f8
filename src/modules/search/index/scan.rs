//! [`Scan`]: the progress of indexing the keys that already exist.
//!
//! Invariants: an index holds every key that it covers in the buckets before the cursor, except for the pending ones.
//! Indexes whose scans are equal can therefore continue with one pass over the database.
//!
//! Counterpart in C Redis: `IndexesScanner` of RediSearch.

use redstart_store::keyspace::Db;

use crate::search::deadline::Deadline;

/// The work of visiting one bucket of the database, in the steps of a deadline.
const BUCKET_COST: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scan {
    /// The SCAN cursor of the next bucket, or `None` after the last one.
    cursor: Option<u64>,
    /// The keys of the current bucket that are not indexed yet. A whole bucket of vectors can take too long for a slice.
    pending: Vec<Vec<u8>>,
    visited: usize,
}

impl Scan {
    pub(super) const START: Scan = Scan { cursor: Some(0), pending: Vec::new(), visited: 0 };

    /// Returns the approximate share of the keys that has been visited. It is always below 1.
    pub(super) fn progress(&self, db: &Db) -> f64 {
        (self.visited as f64 / db.len().max(1) as f64).min(0.99)
    }

    /// Passes the keys that are wanted to `visit` until the deadline. Returns the rest of the scan, if there is one.
    pub(crate) fn advance(
        mut self,
        db: &Db,
        deadline: &mut Deadline,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8]),
    ) -> Option<Scan> {
        loop {
            let has_passed = if let Some(key) = self.pending.pop() {
                visit(&key);
                deadline.check()
            } else {
                let next = db.entries.scan(self.cursor?, |entry| {
                    self.visited += 1;
                    self.pending.extend(is_wanted(entry.key()).then(|| entry.key().to_vec()));
                });
                self.cursor = (next != 0).then_some(next);
                deadline.charge(BUCKET_COST)
            };
            if has_passed {
                return Some(self);
            }
        }
    }
}
