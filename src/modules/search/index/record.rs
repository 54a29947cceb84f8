//! The record of one indexed document, also known as a forward index.
//!
//! A record holds the document's key and what each field has added to the index. It lets the index remove a document
//! whose value is already gone, and it supplies the frequencies and positions for scores and phrases.
//!
//! Invariants: a field that FT.ALTER has added after the record was built has an empty section.
//!
//! Counterpart in C Redis: `RSDocumentMetadata` of RediSearch.
//!
//! ```text
//! record       length  max_frequency  score  count  end...  section...      header items take 4 bytes each
//! section 0    the key
//! TEXT, TAG    (term id, position)...     4 + 4 bytes, sorted
//! NUMERIC      value...                   8 bytes
//! GEO          (longitude, latitude)...   8 + 8 bytes
//! VECTOR       (node id, fingerprint)...  4 + 8 bytes
//! ```

use super::dictionary::TermId;
use crate::modules::search::geo::Point;

const HEADER_WORDS: usize = 4;

/// One occurrence of a term. The term id is in the high bits of a big-endian integer, so the bytes sort by term.
pub(crate) type Occurrence = [u8; 8];

pub(super) fn occurrence(term: TermId, position: u32) -> Occurrence {
    (u64::from(term) << 32 | u64::from(position)).to_be_bytes()
}

#[inline]
pub(crate) fn term_of(occurrence: &Occurrence) -> TermId {
    (u64::from_be_bytes(*occurrence) >> 32) as u32
}

#[inline]
pub(crate) fn position_of(occurrence: &Occurrence) -> u32 {
    u64::from_be_bytes(*occurrence) as u32
}

/// Returns the part of `occurrences` that belongs to `term`.
#[inline]
pub(crate) fn occurrences_of(occurrences: &[Occurrence], term: TermId) -> &[Occurrence] {
    let rest = &occurrences[occurrences.partition_point(|other| term_of(other) < term)..];
    &rest[..rest.partition_point(|other| term_of(other) == term)]
}

/// One vector of a document: its node in the vector index, and a hash of its bytes that detects changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VectorEntry {
    pub node: u32,
    pub fingerprint: u64,
}

impl VectorEntry {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend(self.node.to_le_bytes());
        out.extend(self.fingerprint.to_le_bytes());
    }
}

/// The values of a document that scorers use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Statistics {
    /// The number of words, each counted with the weight of its field.
    pub length: u32,
    /// The highest weighted frequency of any term.
    pub max_frequency: u32,
    pub score: f32,
}

#[derive(Debug)]
pub(crate) struct Record(Box<[u8]>);

impl Record {
    /// Builds a record. `data` holds the sections, and `ends` their end offsets.
    pub(super) fn new(statistics: Statistics, ends: &[u32], data: &[u8]) -> Record {
        let header = [statistics.length, statistics.max_frequency, statistics.score.to_bits(), ends.len() as u32];
        let mut bytes = Vec::with_capacity(4 * (HEADER_WORDS + ends.len()) + data.len());
        header.iter().chain(ends).for_each(|word| bytes.extend(word.to_le_bytes()));
        bytes.extend_from_slice(data);
        Record(bytes.into())
    }

    /// Returns the record of a document that has no fields yet.
    pub(super) fn of_key(key: &[u8]) -> Record {
        Record::new(Statistics::default(), &[key.len() as u32], key)
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Record>() + self.0.len()
    }

    #[inline]
    fn word(&self, index: usize) -> u32 {
        u32::from_le_bytes(self.0.as_chunks().0[index])
    }

    #[inline]
    fn section(&self, index: usize) -> &[u8] {
        let count = self.word(3) as usize;
        if index >= count {
            return &[];
        }
        let start = if index == 0 { 0 } else { self.word(HEADER_WORDS + index - 1) as usize };
        &self.0[4 * (HEADER_WORDS + count)..][start..self.word(HEADER_WORDS + index) as usize]
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.section(0)
    }

    #[inline]
    pub(crate) fn statistics(&self) -> Statistics {
        Statistics { length: self.word(0), max_frequency: self.word(1), score: f32::from_bits(self.word(2)) }
    }

    pub(super) fn field_bytes(&self, field: usize) -> &[u8] {
        self.section(field + 1)
    }

    #[inline]
    pub(crate) fn occurrences(&self, field: usize) -> &[Occurrence] {
        self.field_bytes(field).as_chunks().0
    }

    pub(crate) fn numbers(&self, field: usize) -> impl Iterator<Item = f64> {
        self.field_bytes(field).as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes))
    }

    pub(crate) fn points(&self, field: usize) -> impl Iterator<Item = Point> {
        let mut numbers = self.numbers(field);
        std::iter::from_fn(move || Some(Point { longitude: numbers.next()?, latitude: numbers.next()? }))
    }

    pub(crate) fn vectors(&self, field: usize) -> impl Iterator<Item = VectorEntry> {
        self.field_bytes(field).as_chunks::<12>().0.iter().map(|&[a, b, c, d, fingerprint @ ..]| VectorEntry {
            node: u32::from_le_bytes([a, b, c, d]),
            fingerprint: u64::from_le_bytes(fingerprint),
        })
    }
}
