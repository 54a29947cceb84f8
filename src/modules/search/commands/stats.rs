//! [`IndexStats`]: the statistics of an index that FT.INFO reports, for one server or added up over a cluster.

use redstart_base::codec::codec;
use redstart_base::millis::Millis;
use redstart_store::keyspace::Db;
use roaring::RoaringBitmap;

use crate::search::index::{Failures, FieldContents, Index};

#[derive(Debug, Default)]
pub(super) struct IndexStats {
    /// The documents that a query can find.
    pub documents: u64,
    /// All documents, also those that are expired or belong to another master.
    pub stored_documents: u64,
    pub max_doc_id: u64,
    pub terms: usize,
    pub records: usize,
    pub vector_bytes: usize,
    pub document_bytes: usize,
    pub total_bytes: usize,
    pub uses: u64,
    pub is_scanning: bool,
    pub is_paused: bool,
    /// The share of the existing keys that has not been scanned yet.
    pub unscanned: f64,
    pub failures: FailureStats,
    pub field_failures: Vec<FailureStats>,
}
codec!(struct IndexStats {
    documents, stored_documents, max_doc_id, terms, records, vector_bytes, document_bytes, total_bytes, uses, is_scanning,
    is_paused, unscanned, failures, field_failures,
});

#[derive(Debug, Default)]
pub(super) struct FailureStats {
    pub count: u64,
    /// The reason and the key of the latest failure.
    pub last: Option<(Vec<u8>, Vec<u8>)>,
}
codec!(struct FailureStats { count, last });

impl FailureStats {
    fn of(failures: &Failures) -> FailureStats {
        let last = failures.last.as_ref().map(|(reason, key)| (reason.as_bytes().to_vec(), key.clone()));
        FailureStats { count: failures.count, last }
    }

    fn add(&mut self, other: FailureStats) {
        self.count += other.count;
        self.last = self.last.take().max(other.last);
    }
}

impl IndexStats {
    /// Returns only the number of documents. `foreign` are those that other masters answer for.
    pub(super) fn of_documents(index: &Index, foreign: &RoaringBitmap, now: Millis) -> IndexStats {
        IndexStats {
            documents: index.len() as u64 - index.expired_docs(now).union_len(foreign),
            ..IndexStats::default()
        }
    }

    /// Adds the statistics of everything that this server stores for the index.
    pub(super) fn with_storage(self, index: &Index, db: &Db, is_paused: bool) -> IndexStats {
        let mut stats = IndexStats {
            stored_documents: index.len() as u64,
            max_doc_id: index.docs().max().map_or(0, |doc| u64::from(doc) + 1),
            document_bytes: index.document_memory(),
            total_bytes: index.memory(),
            uses: index.uses,
            is_scanning: index.is_scanning(),
            is_paused: is_paused && index.is_scanning(),
            unscanned: 1.0 - index.scan_progress(db),
            failures: FailureStats::of(&index.failures),
            field_failures: index.fields().iter().map(|field| FailureStats::of(&field.failures)).collect(),
            ..self
        };
        for (field, contents) in index.definition.fields.iter().zip(index.fields()) {
            match &contents.contents {
                FieldContents::Terms(dictionary) => {
                    stats.terms += if field.is_text() { dictionary.len() } else { 0 };
                    stats.records += dictionary.pairs();
                }
                FieldContents::Numbers(ranges) | FieldContents::Points(ranges) => stats.records += ranges.len(),
                FieldContents::Vectors(vectors) => {
                    stats.records += vectors.graph.len();
                    stats.vector_bytes += vectors.memory();
                }
                FieldContents::Nothing => {}
            }
        }
        stats
    }

    /// Combines the statistics of two masters.
    pub(super) fn add(mut self, other: IndexStats) -> IndexStats {
        self.documents += other.documents;
        self.stored_documents += other.stored_documents;
        self.max_doc_id += other.max_doc_id;
        self.terms += other.terms;
        self.records += other.records;
        self.vector_bytes += other.vector_bytes;
        self.document_bytes += other.document_bytes;
        self.total_bytes += other.total_bytes;
        // Every query uses every master.
        self.uses = self.uses.max(other.uses);
        self.is_scanning |= other.is_scanning;
        self.is_paused |= other.is_paused;
        self.unscanned = self.unscanned.max(other.unscanned);
        self.failures.add(other.failures);
        self.field_failures.resize_with(self.field_failures.len().max(other.field_failures.len()), Default::default);
        self.field_failures.iter_mut().zip(other.field_failures).for_each(|(sum, failures)| sum.add(failures));
        self
    }
}

#[cfg(test)]
crate::samples::codec_samples!(search: IndexStats, FailureStats);
