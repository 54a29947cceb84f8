//! [`DocsByLength`]: the documents of an index, grouped by their number of words.
//!
//! If all matches contain the same terms equally often, as for the query `*`, BM25 ranks the shortest first.
//!
//! Invariants: no group is empty.
//!
//! Counterpart in C Redis: none. RediSearch scores every match.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::{DocId, Index};

#[derive(Debug, Default)]
pub(super) struct DocsByLength(BTreeMap<u32, RoaringBitmap>);

impl DocsByLength {
    /// Estimates the heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.0.values().map(|docs| size_of::<(u32, RoaringBitmap)>() + docs.serialized_size()).sum()
    }

    pub(super) fn insert(&mut self, length: u32, doc: DocId) {
        let docs = self.0.entry(length).or_default();
        if docs.try_push(doc).is_err() {
            docs.insert(doc);
        }
    }

    pub(super) fn remove(&mut self, length: u32, doc: DocId) {
        if self.0.get_mut(&length).is_some_and(|docs| docs.remove(doc) && docs.is_empty()) {
            self.0.remove(&length);
        }
    }
}

impl Index {
    /// Iterates over the groups of documents of equal length, the shortest first. The first call builds the groups, so
    /// an index that never needs them spends no memory on them.
    pub(crate) fn docs_by_length(&self) -> impl Iterator<Item = &RoaringBitmap> {
        let build = || {
            let mut groups = DocsByLength::default();
            self.docs.iter().for_each(|doc| groups.insert(self.record(doc).statistics().length, doc));
            groups
        };
        self.by_length.get_or_init(build).0.values()
    }
}
