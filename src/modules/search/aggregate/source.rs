//! Creates the rows of an aggregation from the matches of a query and the documents in the keyspace.
//!
//! A row has two kinds of values. Scores, distances and matched terms come from the query, and exist only during the
//! command that ran it. The others are read when the row is created: from the document's record in the index if that
//! has the value, and otherwise from the keyspace.
//!
//! Invariants: [`SavedMatches`] refers to documents by key, so it stays valid when the index changes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use redstart_base::millis::Millis;
use redstart_store::call::CmdError;
use redstart_store::keyspace::{Db, ValueBuf};
use roaring::RoaringBitmap;
use roaring::bitmap::IntoIter;

use super::Row;
use super::limits::{Meter, TIMEOUT};
use super::pipeline::Documents;
use super::plan::{Catalog, FieldTraits, Load, Plan};
use super::value::{Value, lowercase};
use crate::search::document::{Document, FieldPath, FieldValue};
use crate::search::index::prefetch::{Prefetching, RecordPart};
use crate::search::index::record::Record;
use crate::search::index::{DocId, DocsByKey};
use crate::search::query::{Matches, QueryOptions};
use crate::search::schema::{Definition, FieldKind, FieldOptions, KeyType};

/// The work that looking up a key, or scoring one term, counts as.
const WORK_PER_LOOKUP: usize = 128;
/// The work that passing a document that does not match counts as.
const WORK_PER_SKIP: usize = 16;
/// Passing this many documents of the index takes about as long as putting one match into a heap.
const SKIPS_PER_HEAP_ENTRY: usize = 8;

pub(super) struct IndexCatalog<'a> {
    pub definition: &'a Definition,
    pub options: &'a QueryOptions<'a>,
    pub distances: Vec<&'a [u8]>,
}

impl Catalog for IndexCatalog<'_> {
    fn field(&self, name: &[u8]) -> Option<FieldTraits> {
        let (_, field) = self.definition.field(name)?;
        let has_case = matches!(field.kind, FieldKind::Text { .. } | FieldKind::Tag { is_case_sensitive: false, .. });
        let is_normalized = has_case && !self.is_json() && !field.has(FieldOptions::UNNORMALIZED);
        Some(FieldTraits { is_sortable: field.has(FieldOptions::SORTABLE), is_normalized })
    }

    fn is_json(&self) -> bool {
        self.definition.key_type == KeyType::Json
    }

    fn dialect(&self) -> u32 {
        self.options.dialect
    }

    fn distances(&self) -> &[&[u8]] {
        &self.distances
    }

    fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        self.options.parameter(name)
    }
}

/// Reads one field of documents.
pub(crate) struct FieldReader<'a> {
    path: FieldPath<'a>,
    is_numeric: bool,
    /// The position of the field in the schema.
    number: Option<usize>,
}

impl<'a> FieldReader<'a> {
    /// `name` is a field of the schema, a field of a hash, or a JSON path.
    pub(crate) fn new(definition: &'a Definition, name: &'a [u8]) -> FieldReader<'a> {
        let field = definition.field(name);
        let is_numeric = field.is_some_and(|(_, field)| field.kind == FieldKind::Numeric);
        FieldReader { path: FieldPath::resolve(definition, name), is_numeric, number: field.map(|(number, _)| number) }
    }

    /// Sets `out` to the value of the field if the record has it. Returns true if it does.
    fn read_record(&self, record: &Record, in_lowercase: bool, out: &mut Value) -> bool {
        let Some(field) = self.number else { return false };
        if self.is_numeric {
            // A record does not show whether a JSON number was inside an array.
            let number = record.numbers(field).next().filter(|_| matches!(self.path, FieldPath::Hash(_)));
            return number.map(|number| *out = Value::Number(number)).is_some();
        }
        let string = record.sort_string(field);
        let string = string.filter(|string| if in_lowercase { string.is_complete } else { string.is_verbatim });
        string.map(|string| set_string(out, string.bytes)).is_some()
    }

    pub(crate) fn read(&self, document: Document<'_>) -> Value {
        self.convert(document.get(&self.path))
    }

    fn convert(&self, value: Option<FieldValue<'_>>) -> Value {
        let number = value.as_ref().filter(|value| self.is_numeric || !matches!(value, FieldValue::Bytes(_)));
        match (number.and_then(FieldValue::as_number), value) {
            (Some(number), _) => Value::Number(number),
            (None, Some(FieldValue::Bytes(bytes))) => Value::String(bytes.into_owned()),
            (None, Some(_)) => Value::Null,
            (None, None) => Value::Missing,
        }
    }
}

/// Makes `value` a string, and reuses its allocation if it is one already.
fn set_string(value: &mut Value, bytes: &[u8]) {
    match value {
        Value::String(old) => bytes.clone_into(old),
        _ => *value = Value::String(bytes.to_vec()),
    }
}

/// Performs the loads of a plan.
pub(super) struct Loader<'a> {
    loads: Vec<(usize, &'a Load, Option<FieldReader<'a>>)>,
    width: usize,
    db: &'a Db,
    definition: &'a Definition,
    dialect: u32,
    now: Millis,
}

impl<'a> Loader<'a> {
    pub(super) fn new(
        (loads, width): (&'a [(usize, Load)], usize),
        definition: &'a Definition,
        db: &'a Db,
        dialect: u32,
        now: Millis,
    ) -> Loader<'a> {
        let loads = loads.iter().map(|(slot, load)| match load {
            Load::Field { name, .. } | Load::AllMatches(name) => {
                (*slot, load, Some(FieldReader::new(definition, name)))
            }
            _ => (*slot, load, None),
        });
        Loader { loads: loads.collect(), width, db, definition, dialect, now }
    }

    /// Fills `row` for a key. Returns `None` if the key no longer holds a document, which is impossible if the caller
    /// has its `record`. `from_query` supplies the values that are not in the document, in the order of the loads.
    pub(super) fn row(
        &self,
        mut row: Row,
        (key, record): (&[u8], Option<&Record>),
        mut from_query: impl FnMut(&Load) -> Value,
        meter: &mut Meter,
    ) -> Result<Option<Row>, CmdError> {
        meter.work(WORK_PER_LOOKUP)?;
        let mut buf = ValueBuf::new();
        // The document is opened at most once, and borrows the buffer from then on.
        let mut unused_buf = Some(&mut buf);
        let mut open = || Document::open(self.db, key, self.definition.key_type, self.now, unused_buf.take()?);
        let mut document = if record.is_some() { None } else { open() };
        if record.is_none() && document.is_none() {
            return Ok(None);
        }
        row.resize_with(self.width, Value::default);
        for (slot, load, reader) in &self.loads {
            let value = &mut row[*slot];
            match (load, reader, record) {
                (Load::Key, ..) => set_string(value, key),
                (Load::Score | Load::Distance(_) | Load::MatchedTerms, ..) => *value = from_query(load),
                (Load::Field { in_lowercase, .. }, Some(reader), Some(record))
                    if reader.read_record(record, *in_lowercase, value) => {}
                _ => {
                    document = document.or_else(&mut open);
                    let Some(document) = document else { return Ok(None) };
                    *value = self.read(document, load, reader.as_ref());
                    // A JSON path may visit the whole document without returning anything.
                    if let (Document::Json(root), Some(_)) = (document, reader) {
                        meter.work(root.size().min(1 << 16))?;
                    }
                }
            }
            meter.hold(value.memory())?;
        }
        Ok(Some(row))
    }

    /// Performs a load that reads the document. Only [`Load::AllFields`] has no reader.
    fn read(&self, document: Document<'_>, load: &Load, reader: Option<&FieldReader<'_>>) -> Value {
        match (load, reader) {
            (Load::Field { in_lowercase, .. }, Some(reader)) => match reader.read(document) {
                Value::String(bytes) if *in_lowercase => Value::String(lowercase(&bytes)),
                value => value,
            },
            (_, Some(reader)) => reader.convert(document.get_in_dialect(&reader.path, self.dialect)),
            (_, None) => {
                let strings = document.contents(self.definition, self.dialect).into_iter().flat_map(<[_; 2]>::from);
                Value::Array(strings.map(|string| Value::String(string.into_owned())).collect())
            }
        }
    }
}

/// Returns the value of a load that comes from the query. The caller must then check [`Matches::is_interrupted`].
fn query_value(matches: &mut Matches<'_>, doc: DocId, load: &Load) -> Option<Value> {
    Some(match load {
        Load::Score => matches.score(doc).map_or(Value::Missing, Value::Number),
        Load::Distance(position) => matches.distance(*position, doc).map_or(Value::Missing, Value::Number),
        Load::MatchedTerms => Value::Array(matches.matched_terms(doc).into_iter().map(Value::String).collect()),
        Load::Key | Load::Field { .. } | Load::AllMatches(_) | Load::AllFields => return None,
    })
}

/// The matches that have not been read yet.
enum Remaining<'a> {
    /// In the order of their ids.
    Unordered(Box<Prefetching<'a, IntoIter>>),
    /// In the order of their keys, if few documents match. A heap sorts only as many keys as are read.
    Heap(BinaryHeap<Reverse<(&'a [u8], DocId)>>),
    /// In the order of their keys, if many documents match: those documents of the index that are in the set.
    Filtered(DocsByKey<'a>, RoaringBitmap),
}

/// The matches of a query that has run in the current command.
pub(super) struct LiveMatches<'a> {
    matches: Matches<'a>,
    loader: Loader<'a>,
    remaining: Remaining<'a>,
    /// The number of documents in `remaining`.
    len: usize,
    /// A row that is no longer needed, whose allocations the next one reuses.
    spare: Row,
    /// The work of computing the values that come from the query, for one document.
    query_work: usize,
}

impl<'a> LiveMatches<'a> {
    pub(super) fn new(
        mut matches: Matches<'a>,
        loader: Loader<'a>,
        plan: &Plan,
        meter: &mut Meter,
    ) -> Result<LiveMatches<'a>, CmdError> {
        let (docs, index) = (std::mem::take(&mut matches.docs), matches.index());
        let len = docs.len() as usize;
        let remaining = if !plan.depends_on_order() {
            Remaining::Unordered(Box::new(Prefetching::new(index, docs.into_iter(), RecordPart::Values)))
        } else if len * SKIPS_PER_HEAP_ENTRY >= index.len() {
            Remaining::Filtered(index.docs_by_key(), docs)
        } else {
            let entry = |doc| meter.work(WORK_PER_LOOKUP).map(|()| Reverse((index.key(doc), doc)));
            Remaining::Heap(docs.into_iter().map(entry).collect::<Result<_, _>>()?)
        };
        let uses_terms = plan.loads.iter().any(|(_, load)| matches!(load, Load::Score | Load::MatchedTerms));
        let query_work = if uses_terms { matches.score_cost * WORK_PER_LOOKUP } else { 0 };
        Ok(LiveMatches { matches, loader, remaining, len, spare: Row::new(), query_work })
    }

    fn next_doc(&mut self, meter: &mut Meter) -> Result<Option<DocId>, CmdError> {
        let Some(len) = self.len.checked_sub(1) else { return Ok(None) };
        self.len = len;
        match &mut self.remaining {
            Remaining::Unordered(docs) => Ok(docs.next()),
            Remaining::Heap(heap) => Ok(heap.pop().map(|Reverse((_, doc))| doc)),
            Remaining::Filtered(all, docs) => loop {
                match all.next() {
                    Some(doc) if !docs.contains(doc) => meter.work(WORK_PER_SKIP)?,
                    next => return Ok(next),
                }
            },
        }
    }

    /// Copies the remaining matches for a cursor. The plan must depend on the order of the documents.
    pub(super) fn save(mut self, meter: &mut Meter) -> Result<SavedMatches, CmdError> {
        let (mut keys, mut values, held_before) = (Vec::new(), Vec::new(), meter.held());
        // The keys arrive sorted or in the order of a heap, so the new heap needs no rearranging.
        let docs: Vec<_> = match &mut self.remaining {
            Remaining::Heap(heap) => heap.iter().map(|Reverse((_, doc))| *doc).collect(),
            _ => std::iter::from_fn(|| self.next_doc(meter).transpose()).collect::<Result<_, _>>()?,
        };
        for doc in docs {
            let key = self.matches.key(doc);
            let first = values.len();
            values
                .extend(self.loader.loads.iter().filter_map(|(_, load, _)| query_value(&mut self.matches, doc, load)));
            meter.hold(size_of::<SavedKey>() + key.len() + values[first..].iter().map(Value::memory).sum::<usize>())?;
            meter.work(self.query_work)?;
            if meter.has_timed_out() || self.matches.is_interrupted() {
                return Err(TIMEOUT);
            }
            keys.push(Reverse((key.into(), first)));
        }
        Ok(SavedMatches { keys: keys.into(), values, memory: meter.held() - held_before })
    }
}

impl Documents for LiveMatches<'_> {
    fn remaining(&self) -> usize {
        self.len
    }

    fn next(&mut self, meter: &mut Meter) -> Result<Option<Row>, CmdError> {
        let Some(doc) = self.next_doc(meter)? else { return Ok(None) };
        meter.work(self.query_work)?;
        let (row, record) = (std::mem::take(&mut self.spare), self.matches.index().record(doc));
        let from_query = |load: &Load| query_value(&mut self.matches, doc, load).unwrap_or_default();
        let row = self.loader.row(row, (record.key(), Some(record)), from_query, meter)?;
        if self.matches.is_interrupted() { Err(TIMEOUT) } else { Ok(row) }
    }

    fn recycle(&mut self, row: Row) {
        self.spare = row;
    }
}

/// A key, and the position of its first value in [`SavedMatches::values`].
type SavedKey = Reverse<(Box<[u8]>, usize)>;

/// The matches that a cursor has yet to return.
#[derive(Debug, Default)]
pub(super) struct SavedMatches {
    keys: BinaryHeap<SavedKey>,
    /// The values that came from the query.
    values: Vec<Value>,
    pub memory: usize,
}

impl Documents for (&mut SavedMatches, Loader<'_>) {
    fn remaining(&self) -> usize {
        self.0.keys.len()
    }

    fn next(&mut self, meter: &mut Meter) -> Result<Option<Row>, CmdError> {
        let (saved, loader) = self;
        let Some(Reverse((key, first))) = saved.keys.pop() else { return Ok(None) };
        let mut values = saved.values[first..].iter_mut();
        loader.row(Row::new(), (&key, None), |_| values.next().map(std::mem::take).unwrap_or_default(), meter)
    }
}

impl SavedMatches {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns each key with its values from the query.
    pub(super) fn into_list(self) -> Vec<(Vec<u8>, Vec<Value>)> {
        let width = self.values.len().checked_div(self.keys.len()).unwrap_or(0);
        let entry = |Reverse((key, first)): SavedKey| (key.into_vec(), self.values[first..first + width].to_vec());
        self.keys.into_iter().map(entry).collect()
    }

    pub(super) fn from_list(
        list: impl Iterator<Item = (Vec<u8>, Vec<Value>)>,
        meter: &mut Meter,
    ) -> Result<SavedMatches, CmdError> {
        let (mut keys, mut values, held_before) = (Vec::new(), Vec::new(), meter.held());
        for (key, from_query) in list {
            meter.hold(size_of::<SavedKey>() + key.len() + from_query.iter().map(Value::memory).sum::<usize>())?;
            keys.push(Reverse((key.into(), values.len())));
            values.extend(from_query);
        }
        Ok(SavedMatches { keys: keys.into(), values, memory: meter.held() - held_before })
    }

    /// Returns the next `count` keys without consuming them.
    pub(super) fn next_keys(&mut self, count: usize) -> Vec<Vec<u8>> {
        let next: Vec<SavedKey> = std::iter::from_fn(|| self.keys.pop()).take(count).collect();
        let keys = next.iter().map(|Reverse((key, _))| key.to_vec()).collect();
        next.into_iter().for_each(|entry| self.keys.push(entry));
        keys
    }
}

/// The next `len` of some saved matches, whose documents other nodes have read.
pub(super) struct FetchedMatches<'a> {
    pub saved: &'a mut SavedMatches,
    pub loads: &'a [(usize, Load)],
    /// The rows by key, without the values from the query.
    pub rows: BTreeMap<Vec<u8>, Row>,
    pub len: usize,
}

impl Documents for FetchedMatches<'_> {
    fn remaining(&self) -> usize {
        self.len
    }

    fn next(&mut self, meter: &mut Meter) -> Result<Option<Row>, CmdError> {
        self.len = self.len.saturating_sub(1);
        let Some(Reverse((key, first))) = self.saved.keys.pop() else { return Ok(None) };
        let Some(mut row) = self.rows.remove(&*key) else { return Ok(None) };
        let from_query = self.loads.iter().filter(|(_, load)| load.is_from_query());
        from_query
            .zip(&mut self.saved.values[first..])
            .for_each(|((slot, _), value)| row[*slot] = std::mem::take(value));
        meter.hold(row.iter().map(Value::memory).sum())?;
        Ok(Some(row))
    }
}
