//! The record of one indexed document, also known as a forward index.
//!
//! A record holds the document's key and what each field has added to the index. It lets the index remove a document
//! whose value is already gone. It also supplies the frequencies and positions for scores and phrases, and values for
//! sorting and grouping.
//!
//! Invariants: a field that FT.ALTER has added after the record was built has an empty section.
//!
//! Counterpart in C Redis: `RSDocumentMetadata` of RediSearch.
//!
//! ```text
//! record       end...  section...  summary      an end takes 4 bytes
//! section 0    the key
//! TEXT, TAG    (term id, location)...     4 + 4 bytes, sorted. A location is a position and 2 bits for the role
//! NUMERIC      value...                   8 bytes
//! GEO          (longitude, latitude)...   8 + 8 bytes
//! VECTOR       (node id, fingerprint)...  4 + 8 bytes
//! summary      fingerprint of the text (8 bytes), then (field, flags and length, bytes)... for the sort strings
//!              and for the fingerprints of other large values
//! ```

use redstart_store::ds::table::prefetch;

use super::dictionary::TermId;
use crate::search::geo::Point;

const CACHE_LINE: usize = 64;
const FIRST_OCCURRENCES: usize = CACHE_LINE / size_of::<Occurrence>();

/// One occurrence of a term. The term id is in the high bits of a big-endian integer, so the bytes sort by term.
pub(crate) type Occurrence = [u8; 8];

const ROLE_BITS: u32 = 2;

/// What an occurrence contributes to the text in which substrings are searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// Nothing: the term is not from a Chinese text, or overlaps its parts.
    Plain = 0,
    /// The part of a Chinese text at this position.
    Part = 1,
    /// A stop word of one letter that follows the part at this position.
    StopLetter = 2,
}

/// A position and a role.
#[derive(Clone, Copy, Debug)]
pub(super) struct Location(u32);

impl Location {
    pub(super) fn new(position: u32, role: Role) -> Location {
        Location(position.min(u32::MAX >> ROLE_BITS) << ROLE_BITS | role as u32)
    }
}

pub(super) fn occurrence(term: TermId, location: Location) -> Occurrence {
    (u64::from(term) << 32 | u64::from(location.0)).to_be_bytes()
}

#[inline]
pub(crate) fn term_of(occurrence: &Occurrence) -> TermId {
    (u64::from_be_bytes(*occurrence) >> 32) as u32
}

#[inline]
pub(crate) fn position_of(occurrence: &Occurrence) -> u32 {
    u64::from_be_bytes(*occurrence) as u32 >> ROLE_BITS
}

#[inline]
pub(crate) fn role_of(occurrence: &Occurrence) -> Role {
    match u64::from_be_bytes(*occurrence) % (1 << ROLE_BITS) {
        0 => Role::Plain,
        1 => Role::Part,
        _ => Role::StopLetter,
    }
}

/// Returns the part of `occurrences` that belongs to `term`.
#[inline]
pub(crate) fn occurrences_of(occurrences: &[Occurrence], term: TermId) -> &[Occurrence] {
    // Frequent terms appear early in the life of an index and get low ids, so the first cache line often decides.
    let mut start = 0;
    while start < FIRST_OCCURRENCES && occurrences.get(start).is_some_and(|other| term_of(other) < term) {
        start += 1;
    }
    if start == FIRST_OCCURRENCES {
        start += occurrences[start..].partition_point(|other| term_of(other) < term);
    }
    let rest = &occurrences[start..];
    match rest {
        [_, second, ..] if term_of(second) == term => &rest[..rest.partition_point(|other| term_of(other) == term)],
        _ => &rest[..usize::from(rest.first().is_some_and(|first| term_of(first) == term))],
    }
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

/// The start of the string by which a SORTABLE field sorts. It saves most lookups of the key in SORTBY and GROUPBY.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SortString<'a> {
    /// At most 63 bytes.
    pub bytes: &'a [u8],
    /// False if the string continues after `bytes`.
    pub is_complete: bool,
    /// True if `bytes` is also the whole value of the field, which converting to lower case has not changed.
    pub is_verbatim: bool,
}

impl SortString<'_> {
    const COMPLETE: u8 = 0x40;
    const VERBATIM: u8 = 0x80;

    pub(super) fn write(self, field: usize, summary: &mut Vec<u8>) {
        let flags = u8::from(self.is_complete) * Self::COMPLETE + u8::from(self.is_verbatim) * Self::VERBATIM;
        write_entry(field, flags, self.bytes, summary);
    }
}

/// Added to the position of a field in the summary, marks the entry as a fingerprint.
const FINGERPRINT_ENTRY: usize = 0x8000;

/// Appends the hash of the value of a field that is not TEXT.
pub(super) fn write_fingerprint(field: usize, fingerprint: u64, summary: &mut Vec<u8>) {
    write_entry(FINGERPRINT_ENTRY + field, 0, &fingerprint.to_le_bytes(), summary);
}

fn write_entry(id: usize, flags: u8, bytes: &[u8], summary: &mut Vec<u8>) {
    summary.extend((id as u16).to_le_bytes());
    summary.push(flags | bytes.len() as u8);
    summary.extend_from_slice(bytes);
}

#[derive(Debug)]
pub(crate) struct Record {
    /// Kept outside `bytes`, so that reading the statistics of many documents touches little memory.
    statistics: Statistics,
    sections: u32,
    bytes: Box<[u8]>,
}

impl Record {
    /// Builds a record. `data` holds the sections and the summary, and `ends` the end offsets of the sections.
    pub(super) fn new(statistics: Statistics, ends: &[u32], data: &[u8]) -> Record {
        let mut bytes = Vec::with_capacity(size_of_val(ends) + data.len());
        ends.iter().for_each(|end| bytes.extend(end.to_le_bytes()));
        bytes.extend_from_slice(data);
        Record { statistics, sections: ends.len() as u32, bytes: bytes.into() }
    }

    /// Returns the number of fields that the index had when it made this record.
    pub(super) fn field_count(&self) -> usize {
        self.sections as usize - 1
    }

    /// Returns the record of a document that has no fields yet.
    pub(super) fn of_key(key: &[u8]) -> Record {
        Record::new(Statistics::default(), &[key.len() as u32], key)
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Record>() + self.bytes.len()
    }

    /// Asks the CPU to load the start of the record, which often holds the frequent terms.
    pub(super) fn prefetch_terms(&self) {
        self.prefetch([0, CACHE_LINE, 2 * CACHE_LINE]);
    }

    /// Asks the CPU to load both ends of the record, which hold the key, the sort strings and often the numbers.
    pub(super) fn prefetch_values(&self) {
        self.prefetch([0, CACHE_LINE / 2, self.bytes.len().saturating_sub(CACHE_LINE), self.bytes.len() - 1]);
    }

    #[inline]
    fn prefetch<const N: usize>(&self, offsets: [usize; N]) {
        for offset in offsets {
            prefetch(self.bytes.as_ptr().wrapping_add(offset) as u64);
        }
    }

    /// Returns the position in `bytes` at which a section ends.
    #[inline]
    fn end(&self, section: usize) -> usize {
        4 * self.sections as usize + u32::from_le_bytes(self.bytes.as_chunks().0[section]) as usize
    }

    #[inline]
    fn section(&self, index: usize) -> &[u8] {
        if index >= self.sections as usize {
            return &[];
        }
        let start = if index == 0 { 4 * self.sections as usize } else { self.end(index - 1) };
        &self.bytes[start..self.end(index)]
    }

    #[inline]
    fn summary(&self) -> Option<(&[u8; 8], &[u8])> {
        self.bytes[self.end(self.sections as usize - 1)..].split_first_chunk()
    }

    /// Returns the hash of everything from which the terms of the TEXT fields were derived.
    pub(super) fn text_fingerprint(&self) -> Option<u64> {
        self.summary().map(|(fingerprint, _)| u64::from_le_bytes(*fingerprint))
    }

    /// Returns the sort string of a SORTABLE field of the type TEXT or TAG, if its value is a string.
    #[inline]
    pub(crate) fn sort_string(&self, field: usize) -> Option<SortString<'_>> {
        let (flags, bytes) = self.entry(field)?;
        let has = |flag: u8| flags & flag != 0;
        Some(SortString { bytes, is_complete: has(SortString::COMPLETE), is_verbatim: has(SortString::VERBATIM) })
    }

    /// Returns what [`write_fingerprint`] has stored for a field.
    pub(super) fn fingerprint(&self, field: usize) -> Option<u64> {
        self.entry(FINGERPRINT_ENTRY + field)?.1.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Returns the flags and the bytes of an entry of the summary.
    #[inline]
    fn entry(&self, id: usize) -> Option<(u8, &[u8])> {
        let mut rest = self.summary()?.1;
        loop {
            let (&[low, high, flags], after) = rest.split_first_chunk()?;
            let (bytes, after) = after.split_at(usize::from(flags % SortString::COMPLETE));
            if usize::from(u16::from_le_bytes([low, high])) == id {
                return Some((flags, bytes));
            }
            rest = after;
        }
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.section(0)
    }

    #[inline]
    pub(crate) fn statistics(&self) -> Statistics {
        self.statistics
    }

    #[inline]
    pub(super) fn field_bytes(&self, field: usize) -> &[u8] {
        self.section(field + 1)
    }

    #[inline]
    pub(crate) fn occurrences(&self, field: usize) -> &[Occurrence] {
        self.field_bytes(field).as_chunks().0
    }

    #[inline]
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
