//! [`Prefetching`]: an iterator over documents whose records are about to be read.
//!
//! A loop that reads one record after the other waits for each cache miss in turn. This iterator takes the documents in
//! batches, and asks the CPU to load all their records first, so that the misses overlap.

use super::record::Record;
use super::{DocId, Index};

const BATCH: usize = 16;

/// What the caller reads from each record.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RecordPart {
    Statistics,
    Terms,
    /// The key, the numbers and the sort strings.
    Values,
}

pub(crate) struct Prefetching<'a, I> {
    index: &'a Index,
    docs: I,
    part: RecordPart,
    batch: [DocId; BATCH],
    /// The positions in `batch` that have not been returned.
    unread: std::ops::Range<usize>,
}

impl<'a, I: Iterator<Item = DocId>> Prefetching<'a, I> {
    pub(crate) fn new(index: &'a Index, docs: I, part: RecordPart) -> Prefetching<'a, I> {
        Prefetching { index, docs, part, batch: [0; BATCH], unread: 0..0 }
    }

    // If this is inlined, `next` grows too large to be inlined into the loops that call it.
    #[inline(never)]
    fn refill(&mut self) {
        let (records, mut len) = (&self.index.records, 0);
        while len < BATCH
            && let Some(doc) = self.docs.next()
        {
            records.prefetch(doc);
            self.batch[len] = doc;
            len += 1;
        }
        self.unread = 0..len;
        let prefetch = match self.part {
            RecordPart::Statistics => return,
            RecordPart::Terms => Record::prefetch_terms,
            RecordPart::Values => Record::prefetch_values,
        };
        self.batch[..len].iter().for_each(|doc| prefetch(&records[*doc]));
    }
}

impl<I: Iterator<Item = DocId>> Iterator for Prefetching<'_, I> {
    type Item = DocId;

    #[inline]
    fn next(&mut self) -> Option<DocId> {
        if self.unread.is_empty() {
            self.refill();
        }
        self.unread.next().map(|at| self.batch[at])
    }
}
