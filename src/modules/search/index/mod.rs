//! The contents of one index, and how they follow the changes of keys.
//!
//! Each document has a small id and a [`Record`]. Each field has a structure that maps its values to document ids.
//!
//! Invariants: the field structures hold exactly what the records list. Adding, updating or removing a document takes
//! time in proportion to that document, apart from searches in sorted structures. A document id depends on the order of
//! writes, so it must never decide the order of results.
//!
//! Counterpart in C Redis: `indexer.c` and `spec.c` of RediSearch.

mod bigrams;
pub(super) mod dictionary;
mod extract;
mod lengths;
pub(super) mod prefetch;
pub(super) mod prefixes;
pub(super) mod ranges;
pub(super) mod record;
mod scan;
mod slab;
mod slots;
mod sorted;
pub(super) mod vectors;

use std::cell::OnceCell;

use redstart_base::millis::Millis;
use redstart_store::keyspace::{Db, EntryRef, ValueBuf};
use roaring::RoaringBitmap;

use self::dictionary::Dictionary;
use self::extract::{Extracted, Rejection, Values};
use self::lengths::DocsByLength;
use self::ranges::{ExpiryQueue, RangeIndex, number_key};
use self::record::Record;
use self::scan::Scan;
use self::slab::Slab;
use self::slots::DocSlots;
use self::sorted::{Abbreviated, Items, Position, SortedList};
use self::vectors::VectorField;
use super::deadline::Deadline;
use super::document::Document;
use super::filter;
use super::schema::{Definition, Field, FieldKind, FieldOptions, KeyType};
use crate::bytes;
use crate::json::Path;

pub(crate) type DocId = u32;
pub(crate) type DocsByKey<'a> = std::iter::Map<Items<'a, Abbreviated>, fn(Abbreviated) -> DocId>;

/// The time as of which a changed key is indexed. No hash field has expired by then, because a replica must keep
/// expired fields until its master deletes them. [`Index::expire_fields`] removes them before a query.
const BEFORE_ANY_EXPIRY: Millis = Millis(i64::MIN);

/// The structure that maps the values of one field to documents.
#[derive(Debug)]
pub(crate) enum FieldContents {
    Terms(Dictionary),
    Numbers(RangeIndex),
    Points(RangeIndex),
    Vectors(Box<VectorField>),
    Nothing,
}

#[derive(Debug)]
pub(crate) struct FieldIndex {
    pub contents: FieldContents,
    /// The documents that do not have the field. Maintained only with INDEXMISSING.
    pub missing: RoaringBitmap,
    pub failures: Failures,
}

/// The attempts to index a document that have failed.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    pub count: u64,
    /// The reason and the key of the latest failure.
    pub last: Option<(&'static str, Vec<u8>)>,
}

#[derive(Debug)]
pub(crate) struct Index {
    pub definition: Definition,
    fields: Vec<FieldIndex>,
    records: Slab<Record>,
    /// The documents with the hash of their key, ordered by that hash and then by the key.
    by_key: SortedList<(u32, DocId)>,
    /// The documents in the order of their keys. If keys differ only late, a search reads many records, so lookups
    /// use `by_key`.
    key_order: SortedList<Abbreviated>,
    /// The number of bytes that all prefixes have in common. `key_order` abbreviates the rest of each key.
    shared_bytes: usize,
    docs: RoaringBitmap,
    by_length: OnceCell<DocsByLength>,
    slots: Option<DocSlots>,
    key_expiry: ExpiryQueue,
    /// For each hash, the time at which the next of its fields expires.
    field_expiry: ExpiryQueue,
    total_length: u64,
    record_bytes: usize,
    pub(super) scan: Option<Scan>,
    pub failures: Failures,
    pub uses: u64,
    /// True if FT.DROPINDEX has begun to delete the documents.
    pub is_being_dropped: bool,
    /// During a scan, the number of leading fields that an earlier scan has completed.
    scanned_fields: usize,
    /// When a command has last created or extended the index.
    pub(super) defined_at: Option<Millis>,
}

fn hash_of(key: &[u8]) -> u32 {
    twox_hash::XxHash3_64::oneshot(key) as u32
}

impl FieldIndex {
    fn new(field: &Field) -> FieldIndex {
        let contents = match field.kind {
            FieldKind::Text { .. } | FieldKind::Tag { .. } => FieldContents::Terms(Dictionary::default()),
            FieldKind::Numeric => FieldContents::Numbers(RangeIndex::default()),
            FieldKind::Geo => FieldContents::Points(RangeIndex::default()),
            FieldKind::Vector(spec) => FieldContents::Vectors(Box::new(VectorField::new(spec))),
            FieldKind::GeoShape { .. } => FieldContents::Nothing,
        };
        FieldIndex { contents, missing: RoaringBitmap::new(), failures: Failures::default() }
    }

    /// Replaces what the record `old` lists for this field, which has the position `number`, with `values`. Appends the
    /// field's section of the new record to `out`.
    fn update(&mut self, number: usize, doc: DocId, old: &Record, values: Values, out: &mut Vec<u8>) {
        let start = out.len();
        match (&mut self.contents, values) {
            (_, Values::Unchanged) => out.extend_from_slice(old.field_bytes(number)),
            (FieldContents::Terms(dictionary), values) => {
                old.occurrences(number).iter().for_each(|occurrence| dictionary.prefetch(record::term_of(occurrence)));
                let mut occurrences = Vec::new();
                if let Values::Terms(terms) = values {
                    for (text, positions) in terms {
                        let term = dictionary.add(&text, doc);
                        occurrences.extend(positions.into_iter().map(|position| record::occurrence(term, position)));
                    }
                }
                occurrences.sort_unstable_by_key(|occurrence| u64::from_be_bytes(*occurrence));
                dictionary.update_unigrams(doc, old.occurrences(number), &occurrences);
                for group in old.occurrences(number).chunk_by(|a, b| record::term_of(a) == record::term_of(b)) {
                    let term = record::term_of(&group[0]);
                    if record::occurrences_of(&occurrences, term).is_empty() {
                        dictionary.remove(term, doc);
                    }
                }
                out.extend_from_slice(occurrences.as_flattened());
            }
            (FieldContents::Numbers(ranges), values) => {
                let numbers = if let Values::Numbers(numbers) = values { numbers } else { Vec::new() };
                out.extend(numbers.iter().flat_map(|value| value.to_le_bytes()));
                if !bytes::equal(&out[start..], old.field_bytes(number)) {
                    old.numbers(number).for_each(|value| ranges.remove(number_key(value), doc));
                    numbers.into_iter().for_each(|value| ranges.insert(number_key(value), doc));
                }
            }
            (FieldContents::Points(ranges), values) => {
                let points = if let Values::Points(points) = values { points } else { Vec::new() };
                out.extend(
                    points.iter().flat_map(|point| [point.longitude, point.latitude]).flat_map(f64::to_le_bytes),
                );
                if !bytes::equal(&out[start..], old.field_bytes(number)) {
                    old.points(number).for_each(|point| ranges.remove(point.key(), doc));
                    points.into_iter().for_each(|point| ranges.insert(point.key(), doc));
                }
            }
            (FieldContents::Vectors(vectors), values) => {
                let new = if let Values::Vectors(new) = values { new } else { Vec::new() };
                vectors.update(doc, old.key(), old.vectors(number), new, |entry| entry.write(out));
            }
            (FieldContents::Nothing, _) => {}
        }
    }
}

impl Index {
    pub(super) fn new(definition: Definition) -> Index {
        let first = definition.prefixes.first().map_or(&[][..], Vec::as_slice);
        let in_common = |prefix: &Vec<u8>| prefix.iter().zip(first).take_while(|(a, b)| a == b).count();
        Index {
            shared_bytes: definition.prefixes.iter().map(in_common).min().unwrap_or(0),
            fields: definition.fields.iter().map(FieldIndex::new).collect(),
            definition,
            records: Slab::default(),
            by_key: SortedList::default(),
            key_order: SortedList::default(),
            docs: RoaringBitmap::new(),
            by_length: OnceCell::new(),
            slots: None,
            key_expiry: ExpiryQueue::default(),
            field_expiry: ExpiryQueue::default(),
            total_length: 0,
            record_bytes: 0,
            scan: None,
            failures: Failures::default(),
            uses: 0,
            is_being_dropped: false,
            scanned_fields: 0,
            defined_at: None,
        }
    }

    /// Replaces the definition with one that has additional fields at the end.
    pub(super) fn extend(&mut self, definition: Definition, now: Millis) {
        // The other masters of a cluster get one command for each field, all at one time, and only the last one scans.
        let continues_change = self.defined_at.replace(now) == Some(now);
        if !self.is_scanning() && !continues_change {
            self.scanned_fields = self.fields.len();
        }
        self.fields.extend(definition.fields[self.fields.len()..].iter().map(FieldIndex::new));
        self.definition = definition;
    }

    /// Returns the number of documents, including those whose key is logically expired.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn docs(&self) -> &RoaringBitmap {
        &self.docs
    }

    #[inline]
    pub(super) fn record(&self, doc: DocId) -> &Record {
        &self.records[doc]
    }

    #[inline]
    pub(crate) fn key(&self, doc: DocId) -> &[u8] {
        self.records[doc].key()
    }

    /// Iterates over all documents in the order of their keys.
    pub(super) fn docs_by_key(&self) -> DocsByKey<'_> {
        self.key_order.iter().map(|item| item.id)
    }

    pub(super) fn fields(&self) -> &[FieldIndex] {
        &self.fields
    }

    pub(super) fn vector_field_mut(&mut self, field: usize) -> Option<&mut VectorField> {
        if let FieldContents::Vectors(vectors) = &mut self.fields.get_mut(field)?.contents {
            Some(vectors)
        } else {
            None
        }
    }

    /// Returns the sum of the documents' lengths.
    pub(super) fn total_length(&self) -> u64 {
        self.total_length
    }

    /// Estimates the bytes that the records and the table of keys take.
    pub(super) fn document_memory(&self) -> usize {
        self.record_bytes + self.len() * (size_of::<(u32, DocId)>() + size_of::<Abbreviated>())
    }

    /// Estimates the heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        let fields: usize = self.fields.iter().map(|field| field.contents.memory()).sum();
        self.document_memory() + fields + self.by_length.get().map_or(0, DocsByLength::memory)
    }

    /// Returns the position of `key` in `by_key`, and its document if it has one.
    fn locate(&self, key: &[u8]) -> (Position, Option<DocId>) {
        let hash = hash_of(key);
        let at = self.by_key.lower_bound(|&(other, doc)| other < hash || other == hash && self.key(doc) < key);
        (at, self.by_key.get(at).filter(|&(other, doc)| other == hash && self.key(doc) == key).map(|(_, doc)| doc))
    }

    fn position_in_key_order(&self, key: &[u8]) -> Position {
        self.key_order.search(&key[self.shared_bytes..], |doc| &self.key(doc)[self.shared_bytes..]).0
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<DocId> {
        self.locate(key).1
    }

    /// Brings the index up to date with a key that may have a new value, or only a new `part` of it.
    pub(super) fn on_written(&mut self, entry: EntryRef<'_>, part: Option<&[u8]>) {
        let key = entry.key();
        // FT.ALTER with SKIPINITIALSCAN leaves records without the new fields.
        let has_all_fields = |doc: DocId| self.record(doc).field_count() == self.definition.fields.len();
        // A key that has no document may be new, or may have to count as a failure again.
        let is_current =
            |part: &[u8]| !self.is_scanning() && self.ignores_path(part) && self.find(key).is_some_and(has_all_fields);
        if self.definition.covers(key) && !part.is_some_and(is_current) {
            self.index_entry(entry, BEFORE_ANY_EXPIRY);
        }
    }

    /// Returns true if a write at the JSON path `written` cannot change how a document is indexed.
    fn ignores_path(&self, written: &[u8]) -> bool {
        let Definition { key_type: KeyType::Json, filter: None, fields, language_field, score_field, .. } =
            &self.definition
        else {
            return false;
        };
        let mut paths = fields.iter().map(|field| &field.path).chain(language_field).chain(score_field);
        Path::parse(written).is_ok_and(|written| {
            !written.is_root() && paths.all(|path| Path::parse(path).is_ok_and(|path| path.is_independent_of(&written)))
        })
    }

    pub(super) fn on_expire_changed(&mut self, entry: EntryRef<'_>) {
        if self.definition.covers(entry.key())
            && let Some(doc) = self.find(entry.key())
        {
            self.key_expiry.set(doc, entry.expires_at());
        }
    }

    pub(super) fn on_removed(&mut self, key: &[u8]) {
        if !self.definition.covers(key) {
            return;
        }
        let (at, Some(doc)) = self.locate(key) else { return };
        let values = self.fields.iter().map(|_| Values::Ignored).collect();
        self.store(doc, Extracted { values, ..Extracted::default() });
        self.key_expiry.set(doc, None);
        self.field_expiry.set(doc, None);
        self.by_key.remove(at);
        self.key_order.remove(self.position_in_key_order(key));
        self.docs.remove(doc);
        if let Some(by_length) = self.by_length.get_mut() {
            by_length.remove(0, doc);
        }
        self.record_bytes -= self.records.remove(doc).memory();
    }

    /// Indexes the value of `entry` without the hash fields that have expired at `now`.
    fn index_entry(&mut self, entry: EntryRef<'_>, now: Millis) {
        let (key, definition) = (entry.key(), &self.definition);
        let mut buf = ValueBuf::new();
        let document = Document::of(entry, definition.key_type, now, &mut buf);
        let Some(document) = document.filter(|document| filter::accepts(definition, key, *document)) else {
            return self.on_removed(key);
        };
        let (at, doc) = self.locate(key);
        let extracted = match extract::extract(definition, document, doc.map(|doc| self.record(doc))) {
            Ok(extracted) => extracted,
            Err(Rejection { field, reason }) => {
                for failures in [&mut self.failures, &mut self.fields[field].failures] {
                    *failures = Failures { count: failures.count + 1, last: Some((reason, key.to_vec())) };
                }
                return self.on_removed(key);
            }
        };
        let doc = doc.unwrap_or_else(|| {
            let doc = self.records.insert(Record::of_key(key));
            self.record_bytes += self.records[doc].memory();
            self.by_key.insert(at, (hash_of(key), doc));
            self.key_order.insert(self.position_in_key_order(key), Abbreviated::new(&key[self.shared_bytes..], doc));
            self.docs.insert(doc);
            self.slots.iter_mut().for_each(|slots| slots.add(doc, key));
            doc
        });
        self.store(doc, extracted);
        self.key_expiry.set(doc, entry.expires_at());
        self.field_expiry.set(doc, next_field_expiry(document, now));
    }

    /// Replaces the indexed values of a document.
    fn store(&mut self, doc: DocId, Extracted { values, statistics, summary }: Extracted) {
        let old = &self.records[doc];
        let (mut data, mut ends) = (Vec::with_capacity(old.memory()), vec![old.key().len() as u32]);
        data.extend_from_slice(old.key());
        for (number, (field, values)) in self.fields.iter_mut().zip(values).enumerate() {
            if matches!(values, Values::Missing) && self.definition.fields[number].has(FieldOptions::INDEX_MISSING) {
                field.missing.insert(doc);
            } else {
                field.missing.remove(doc);
            }
            field.update(number, doc, old, values, &mut data);
            ends.push(data.len() as u32);
        }
        data.extend(summary);
        let new = Record::new(statistics, &ends, &data);
        self.total_length = self.total_length + u64::from(statistics.length) - u64::from(old.statistics().length);
        if let Some(by_length) = self.by_length.get_mut() {
            if statistics.length != old.statistics().length {
                by_length.remove(old.statistics().length, doc);
            }
            by_length.insert(statistics.length, doc);
        }
        self.record_bytes = self.record_bytes + new.memory() - old.memory();
        self.records[doc] = new;
    }

    /// Indexes the hashes again that have a logically expired field. Those that remain at the deadline stay among the
    /// [`Index::expired_docs`].
    pub(super) fn expire_fields(&mut self, db: &Db, now: Millis, deadline: &mut Deadline) {
        loop {
            let Some(doc) = self.field_expiry.expired(now).next() else { return };
            let key = self.key(doc).to_vec();
            self.index_key(db, &key, now);
            if deadline.check() {
                return;
            }
        }
    }

    /// Returns the documents that queries must hide, because they are logically expired but not deleted yet.
    pub(super) fn expired_docs(&self, now: Millis) -> RoaringBitmap {
        let mut docs: Vec<_> = self.key_expiry.expired(now).chain(self.field_expiry.expired(now)).collect();
        docs.sort_unstable();
        docs.into_iter().collect()
    }

    /// Starts indexing the existing keys, from the beginning.
    pub(super) fn start_scan(&mut self) {
        self.scan = Some(Scan::START);
    }

    pub(crate) fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    /// Returns true if no scan has yet to add values to the field at position `number`, or to an earlier one. A query
    /// waits for an incomplete field that it names, and skips any other.
    pub(crate) fn is_complete_up_to(&self, number: usize) -> bool {
        !self.is_scanning() || number < self.scanned_fields
    }

    /// Returns the approximate share of the existing keys that has been indexed. It is 1 only when the scan is complete.
    pub(super) fn scan_progress(&self, db: &Db) -> f64 {
        self.scan.as_ref().map_or(1.0, |scan| scan.progress(db))
    }

    /// Indexes existing keys until the scan is complete or the deadline has passed.
    pub(super) fn continue_scan(&mut self, db: &Db, deadline: &mut Deadline) {
        let (Some(scan), prefixes) = (self.scan.take(), self.definition.prefixes.clone()) else { return };
        let is_covered = |key: &[u8]| prefixes.iter().any(|prefix| bytes::starts_with(key, prefix));
        self.scan = scan.advance(db, deadline, is_covered, |key| self.on_scanned(db, key));
    }

    /// Indexes a key that a scan has found, possibly for another index.
    pub(super) fn on_scanned(&mut self, db: &Db, key: &[u8]) {
        if self.definition.covers(key) {
            self.index_key(db, key, BEFORE_ANY_EXPIRY);
        }
    }

    fn index_key(&mut self, db: &Db, key: &[u8], now: Millis) {
        match db.entries.get(db.entries.hash(key), key) {
            Some(entry) => self.index_entry(entry, now),
            None => self.on_removed(key),
        }
    }
}

impl FieldContents {
    /// Estimates the heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        match self {
            FieldContents::Terms(dictionary) => dictionary.memory(),
            FieldContents::Numbers(ranges) | FieldContents::Points(ranges) => ranges.memory(),
            FieldContents::Vectors(vectors) => vectors.memory(),
            FieldContents::Nothing => 0,
        }
    }
}

/// Returns the next time, after `now`, at which the expiry of a hash field can change how `document` is indexed.
fn next_field_expiry(document: Document<'_>, now: Millis) -> Option<Millis> {
    let Document::Hash(hash) = document else { return None };
    let earliest = hash.expire_lower_bound()?;
    if earliest > now {
        return Some(earliest);
    }
    // The bound belongs to a field that has expired already, so the remaining fields must be inspected.
    hash.iter_with_expires().filter_map(|(_, _, time)| time).filter(|time| *time > now).min()
}
