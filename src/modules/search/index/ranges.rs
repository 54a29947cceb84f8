//! Ordered sets of (key, document) pairs: the index of a NUMERIC or GEO field, and the queue of expire times.
//!
//! Counterpart in C Redis: `NumericRangeTree` and `TimeToLiveTable` of RediSearch.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use redstart_base::millis::Millis;

use super::DocId;
use super::sorted::{Position, SortedList};

/// Returns an integer that sorts like `value`, which must not be NaN. Both zeros have the same key.
pub(crate) fn number_key(value: f64) -> u64 {
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The high and low halves of a key, then a document. A tuple with a `u64` would take 16 bytes.
type Pair = [u32; 3];

fn pair(key: u64, doc: DocId) -> Pair {
    [(key >> 32) as u32, key as u32, doc]
}

#[derive(Debug, Default)]
pub(crate) struct RangeIndex {
    pairs: SortedList<Pair>,
    len: usize,
}

impl RangeIndex {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn memory(&self) -> usize {
        self.len * size_of::<Pair>()
    }

    fn position(&self, pair: Pair) -> Position {
        self.pairs.lower_bound(|other| *other < pair)
    }

    /// Adds a pair, unless it is present.
    pub(super) fn insert(&mut self, key: u64, doc: DocId) {
        let at = self.position(pair(key, doc));
        if self.pairs.get(at) != Some(pair(key, doc)) {
            self.pairs.insert(at, pair(key, doc));
            self.len += 1;
        }
    }

    /// Removes a pair, if it is present.
    pub(super) fn remove(&mut self, key: u64, doc: DocId) {
        let at = self.position(pair(key, doc));
        if self.pairs.get(at) == Some(pair(key, doc)) {
            self.pairs.remove(at);
            self.len -= 1;
        }
    }

    /// Iterates over the documents that have a key in `keys`, once for each such key.
    pub(crate) fn docs(&self, keys: RangeInclusive<u64>) -> impl Iterator<Item = DocId> {
        let last = pair(*keys.end(), DocId::MAX);
        let pairs = self.pairs.iter_from(self.position(pair(*keys.start(), 0)));
        pairs.take_while(move |pair| *pair <= last).map(|[.., doc]| doc)
    }

    /// Iterates in order over all keys, each with its document.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, DocId)> {
        self.pairs.iter().map(|[high, low, doc]| (u64::from(high) << 32 | u64::from(low), doc))
    }

    /// Estimates the number of pairs with a key in `keys`.
    pub(crate) fn estimate(&self, keys: RangeInclusive<u64>) -> usize {
        let (start, end) = (pair(*keys.start(), 0), pair(*keys.end(), DocId::MAX));
        self.pairs.estimate_between(self.position(start), self.position(end))
    }
}

/// An expire time for some of the documents.
#[derive(Debug, Default)]
pub(super) struct ExpiryQueue {
    by_time: RangeIndex,
    by_doc: BTreeMap<DocId, Millis>,
}

fn time_key(time: Millis) -> u64 {
    time.0 as u64 ^ 1 << 63
}

impl ExpiryQueue {
    pub(super) fn set(&mut self, doc: DocId, time: Option<Millis>) {
        let old = match time {
            Some(time) => self.by_doc.insert(doc, time),
            None => self.by_doc.remove(&doc),
        };
        if old != time {
            old.into_iter().for_each(|old| self.by_time.remove(time_key(old), doc));
            time.into_iter().for_each(|time| self.by_time.insert(time_key(time), doc));
        }
    }

    /// Iterates over the documents whose time is not after `now`.
    pub(super) fn expired(&self, now: Millis) -> impl Iterator<Item = DocId> {
        self.by_time.docs(0..=time_key(now))
    }
}
