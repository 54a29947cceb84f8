//! Creates the rows of an aggregation from the matches of a query and the documents in the keyspace.
//!
//! A row has two kinds of values. Scores, distances and matched terms come from the query, and exist only during the
//! command that ran it. The others are read from the document when the row is created.
//!
//! Invariants: [`SavedMatches`] refers to documents by key, so it stays valid when the index changes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Row;
use super::limits::{Meter, TIMEOUT};
use super::pipeline::Documents;
use super::plan::{Catalog, FieldTraits, Load, Plan};
use super::value::{Value, lowercase};
use crate::base::millis::Millis;
use crate::call::CmdError;
use crate::keyspace::Db;
use crate::modules::search::document::{Document, FieldPath, FieldValue};
use crate::modules::search::index::DocId;
use crate::modules::search::query::{Matches, QueryOptions};
use crate::modules::search::schema::{Definition, FieldKind, FieldOptions, KeyType};

/// The work that looking up a key, or scoring one term, counts as.
const WORK_PER_LOOKUP: usize = 128;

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
}

impl<'a> FieldReader<'a> {
    /// `name` is a field of the schema, a field of a hash, or a JSON path.
    pub(crate) fn new(definition: &'a Definition, name: &'a [u8]) -> FieldReader<'a> {
        let is_numeric = definition.field(name).is_some_and(|(_, field)| field.kind == FieldKind::Numeric);
        FieldReader { path: FieldPath::resolve(definition, name), is_numeric }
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

/// Performs the loads of a plan.
pub(super) struct Loader<'a> {
    loads: Vec<(usize, &'a Load, Option<FieldReader<'a>>)>,
    width: usize,
    db: &'a Db,
    key_type: KeyType,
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
        Loader { loads: loads.collect(), width, db, key_type: definition.key_type, dialect, now }
    }

    /// Returns the row of a key, or `None` if the key no longer holds a document. `from_query` supplies the values that
    /// are not in the document, in the order of the loads.
    fn row(
        &self,
        key: &[u8],
        mut from_query: impl FnMut(&Load) -> Value,
        meter: &mut Meter,
    ) -> Result<Option<Row>, CmdError> {
        meter.work(WORK_PER_LOOKUP)?;
        let Some(document) = Document::open(self.db, key, self.key_type, self.now) else { return Ok(None) };
        let mut row = vec![Value::Missing; self.width];
        for (slot, load, reader) in &self.loads {
            row[*slot] = match (load, reader) {
                (Load::Key, _) => Value::String(key.to_vec()),
                (Load::AllFields, _) => {
                    let strings = document.contents(self.dialect).into_iter().flat_map(<[_; 2]>::from);
                    Value::Array(strings.map(|string| Value::String(string.into_owned())).collect())
                }
                (Load::AllMatches(_), Some(reader)) => {
                    reader.convert(document.get_in_dialect(&reader.path, self.dialect))
                }
                (Load::Field { in_lowercase, .. }, Some(reader)) => match reader.read(document) {
                    Value::String(bytes) if *in_lowercase => Value::String(lowercase(&bytes)),
                    value => value,
                },
                _ => from_query(load),
            };
            meter.hold(row[*slot].memory())?;
            // A JSON path may visit the whole document without returning anything.
            if let (Document::Json(root), Some(_)) = (document, reader) {
                meter.work(root.size().min(1 << 16))?;
            }
        }
        Ok(Some(row))
    }
}

fn query_value(matches: &mut Matches<'_>, doc: DocId, load: &Load) -> Option<Value> {
    Some(match load {
        Load::Score => Value::Number(matches.score(doc)),
        Load::Distance(position) => matches.distance(*position, doc).map_or(Value::Missing, Value::Number),
        Load::MatchedTerms => Value::Array(matches.matched_terms(doc).into_iter().map(Value::String).collect()),
        Load::Key | Load::Field { .. } | Load::AllMatches(_) | Load::AllFields => return None,
    })
}

/// The matches of a query that has run in the current command.
pub(super) struct LiveMatches<'a> {
    matches: Matches<'a>,
    loader: Loader<'a>,
    /// The remaining documents are in one of these two. A heap sorts only as many keys as are read.
    by_key: BinaryHeap<Reverse<(&'a [u8], DocId)>>,
    unordered: roaring::bitmap::IntoIter,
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
        let (mut unordered, mut keys) = (std::mem::take(&mut matches.docs).into_iter(), Vec::new());
        if plan.depends_on_order() {
            for doc in unordered.by_ref() {
                meter.work(WORK_PER_LOOKUP)?;
                keys.push(Reverse((matches.key(doc), doc)));
            }
        }
        let uses_terms = plan.loads.iter().any(|(_, load)| matches!(load, Load::Score | Load::MatchedTerms));
        let query_work = if uses_terms { matches.score_cost * WORK_PER_LOOKUP } else { 0 };
        Ok(LiveMatches { matches, loader, by_key: keys.into(), unordered, query_work })
    }

    /// Copies the remaining matches for a cursor. The plan must depend on the order of the documents.
    pub(super) fn save(mut self, meter: &mut Meter) -> Result<SavedMatches, CmdError> {
        let (mut keys, mut values, held_before) = (Vec::new(), Vec::new(), meter.held());
        // Both heaps have the same order, so the second needs no rearranging.
        for Reverse((key, doc)) in self.by_key.into_vec() {
            let first = values.len();
            values
                .extend(self.loader.loads.iter().filter_map(|(_, load, _)| query_value(&mut self.matches, doc, load)));
            meter.hold(size_of::<SavedKey>() + key.len() + values[first..].iter().map(Value::memory).sum::<usize>())?;
            meter.work(self.query_work)?;
            if meter.has_timed_out() {
                return Err(TIMEOUT);
            }
            keys.push(Reverse((key.into(), first)));
        }
        Ok(SavedMatches { keys: keys.into(), values, memory: meter.held() - held_before })
    }
}

impl Documents for LiveMatches<'_> {
    fn remaining(&self) -> usize {
        self.by_key.len() + self.unordered.size_hint().0
    }

    fn next(&mut self, meter: &mut Meter) -> Result<Option<Row>, CmdError> {
        let next = self.by_key.pop().map(|Reverse((_, doc))| doc).or_else(|| self.unordered.next());
        let Some(doc) = next else { return Ok(None) };
        meter.work(self.query_work)?;
        let key = self.matches.key(doc);
        self.loader.row(key, |load| query_value(&mut self.matches, doc, load).unwrap_or_default(), meter)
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
        loader.row(&key, |_| values.next().map(std::mem::take).unwrap_or_default(), meter)
    }
}
