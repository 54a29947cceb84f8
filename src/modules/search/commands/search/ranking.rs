//! The order of the results of FT.SEARCH, and the selection of the best ones.
//!
//! Only the documents up to the end of the requested page must be ordered. Three things keep the others cheap: an index
//! that has the requested order is read only up to the end of the page, a score is computed only if its upper bound can
//! reach the page, and a long string is looked up only if its start can.
//!
//! Invariants: documents that rank equally are ordered by key, so every server with the same data gives the same reply.
//!
//! Counterpart in C Redis: the sorter in `result_processor.c` of RediSearch.

use std::borrow::Cow;
use std::cmp::Ordering;

use roaring::RoaringBitmap;

use super::options::Request;
use super::{Results, Source};
use crate::search::deadline::Deadline;
use crate::search::document::FieldValue;
use crate::search::index::prefetch::{Prefetching, RecordPart};
use crate::search::index::ranges::number_key;
use crate::search::index::record::SortString;
use crate::search::index::{DocId, FieldContents};
use crate::search::query::ScoreBounds;
use crate::search::schema::{FieldKind, FieldOptions, KeyType};
use crate::search::text::folded;

/// A query that has timed out still ranks this many of the documents that it has found.
const MIN_RANKED: usize = 128;
/// Bounds of scores are worth preparing if they can save this many scores.
const MIN_BOUNDED: usize = 100;
/// Intersecting this many documents of a bitmap takes no longer than ranking one match.
const INTERSECTED_PER_MATCH: u64 = 4;

/// The value by which a document is sorted.
#[derive(Clone, Debug)]
pub(super) enum SortValue<'a> {
    Number(f64),
    Bytes(Cow<'a, [u8]>),
    Absent,
}

pub(super) struct Hit<'a> {
    pub doc: DocId,
    pub key: &'a [u8],
    pub score: f64,
    /// The value of SORTBY. Without SORTBY, the first vector distance.
    pub value: SortValue<'a>,
}

impl SortValue<'_> {
    /// Compares two values. Absent values come last in both directions.
    fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        let order = match (self, other) {
            (SortValue::Absent, SortValue::Absent) => Ordering::Equal,
            (SortValue::Absent, _) => return Ordering::Greater,
            (_, SortValue::Absent) => return Ordering::Less,
            (SortValue::Number(left), SortValue::Number(right)) => (left + 0.0).total_cmp(&(right + 0.0)),
            (SortValue::Bytes(left), SortValue::Bytes(right)) => crate::bytes::compare(left, right),
            (SortValue::Number(_), SortValue::Bytes(_)) => Ordering::Less,
            (SortValue::Bytes(_), SortValue::Number(_)) => Ordering::Greater,
        };
        if is_descending { order.reverse() } else { order }
    }
}

impl Request<'_> {
    /// Orders two results as the reply does.
    pub(super) fn compare(&self, left: &Hit<'_>, right: &Hit<'_>) -> Ordering {
        let by_score = if self.sort_by.is_some() { Ordering::Equal } else { right.score.total_cmp(&left.score) };
        let by_key = || if self.is_descending { right.key.cmp(left.key) } else { left.key.cmp(right.key) };
        by_score.then_with(|| left.value.compare(&right.value, self.is_descending)).then_with(by_key)
    }
}

impl<'a> Results<'a> {
    fn sort_value(&self, doc: DocId) -> Option<SortValue<'a>> {
        let (path, field) = match &self.sort_source {
            None => return self.matches.distance(0, doc).map(SortValue::Number),
            Some(Source::Distance(number)) => return self.matches.distance(*number, doc).map(SortValue::Number),
            Some(Source::Key) => return Some(SortValue::Bytes(Cow::Borrowed(self.index.key(doc)))),
            Some(Source::Document(path, field)) => (path, *field),
        };
        let is_numeric = field.is_some_and(|(_, field)| field.kind == FieldKind::Numeric);
        if let Some((number, _)) = field.filter(|(_, field)| is_numeric && !field.has(FieldOptions::NO_INDEX))
            && self.index.is_complete_up_to(number)
        {
            return self.index.record(doc).numbers(number).next().map(SortValue::Number);
        }
        if let Some(string) = self.sort_string(doc).filter(|string| string.is_complete) {
            return Some(SortValue::Bytes(Cow::Borrowed(string.bytes)));
        }
        let case_options =
            field.map(|(_, field)| field.options & (FieldOptions::SORTABLE | FieldOptions::UNNORMALIZED));
        match self.read_field(self.index.key(doc), path)? {
            FieldValue::Bytes(bytes) if !is_numeric && case_options == Some(FieldOptions::SORTABLE) => {
                Some(SortValue::Bytes(Cow::Owned(folded(&bytes))))
            }
            FieldValue::Bytes(bytes) if !is_numeric => Some(SortValue::Bytes(bytes)),
            value => value.as_number().map(SortValue::Number),
        }
    }

    fn sort_string(&self, doc: DocId) -> Option<SortString<'a>> {
        let Some(Source::Document(_, Some((number, _)))) = self.sort_source else { return None };
        self.index.record(doc).sort_string(number)
    }

    /// Returns true if the start of the document's sort string shows that it comes after `hit`.
    fn sorts_after(&self, doc: DocId, hit: &Hit<'_>) -> bool {
        let SortValue::Bytes(other) = &hit.value else { return false };
        let after = if self.request.is_descending { Ordering::Less } else { Ordering::Greater };
        self.sort_string(doc).is_some_and(|SortString { bytes, .. }| {
            let first_difference = bytes.iter().zip(other.iter()).find(|(left, right)| left != right);
            first_difference.is_some_and(|(left, right)| left.cmp(right) == after)
        })
    }

    /// Returns a part of `docs` that includes the `wanted` best ones, if an index has the documents in the requested order.
    fn first_in_index(
        &mut self,
        docs: &RoaringBitmap,
        wanted: usize,
        deadline: &mut Deadline,
    ) -> Option<RoaringBitmap> {
        let (index, steps) = (self.index, self.max_steps(docs, wanted)?);
        let source = match &self.sort_source {
            Some(source) => source,
            None if self.matches.rank_equally() => return self.first_by_key(docs, wanted, deadline),
            None if self.matches.rank_by_length() => return self.shortest(docs, wanted, deadline),
            None => return None,
        };
        let Source::Document(_, Some((number, _))) = *source else { return None };
        let FieldContents::Numbers(ranges) = &index.fields()[number].contents else { return None };
        if !index.is_complete_up_to(number) {
            return None;
        }
        // A JSON document is in the index once for each number of the field, and sorts by the first.
        let is_hash = index.definition.key_type == KeyType::Hash;
        let first_key = |doc| index.record(doc).numbers(number).next().map(number_key);
        let accepts = |key, doc| docs.contains(doc) && (is_hash || first_key(doc) == Some(key));
        match self.request.is_descending {
            true => first_accepted(ranges.iter().rev().take(steps), wanted, deadline, accepts),
            false => first_accepted(ranges.iter().take(steps), wanted, deadline, accepts),
        }
    }

    /// Returns how much of an index is worth reading to find `wanted` of `docs`, or `None` if that will hardly suffice.
    fn max_steps(&self, docs: &RoaringBitmap, wanted: usize) -> Option<usize> {
        // Reading a longer part of an index would save little over ranking all matches.
        let steps = docs.len() as usize / 2;
        (wanted.saturating_mul(self.index.len()) / (docs.len() as usize).max(1) < steps).then_some(steps)
    }

    /// Returns those `wanted` of `docs` that have the lowest keys, if they can be found quickly.
    fn first_by_key(&self, docs: &RoaringBitmap, wanted: usize, deadline: &mut Deadline) -> Option<RoaringBitmap> {
        let order = (0..).zip(self.index.docs_by_key()).take(self.max_steps(docs, wanted)?);
        first_accepted(order, wanted, deadline, |_, doc| docs.contains(doc))
    }

    /// Like [`Results::first_in_index`], for matches whose scores depend only on their lengths.
    fn shortest(&mut self, docs: &RoaringBitmap, wanted: usize, deadline: &mut Deadline) -> Option<RoaringBitmap> {
        let (index, mut budget) = (self.index, docs.len() * INTERSECTED_PER_MATCH);
        let (mut shortest, mut lowest_score) = (RoaringBitmap::new(), f64::INFINITY);
        for group in index.docs_by_length() {
            budget = budget.checked_sub(group.len() + INTERSECTED_PER_MATCH).filter(|_| !deadline.tick())?;
            let group = group & docs;
            let Some(doc) = group.min() else { continue };
            // With a zero or negative factor, or by rounding, a longer document does not have a lower score.
            lowest_score = self.matches.score(doc).filter(|score| *score < lowest_score)?;
            if shortest.len() as usize >= wanted {
                break;
            }
            shortest |= self.first_by_key(&group, wanted, deadline).unwrap_or(group);
        }
        Some(shortest)
    }

    /// Returns the best documents in order, up to the end of the requested page.
    pub(super) fn rank(&mut self, deadline: &mut Deadline) -> Vec<Hit<'a>> {
        let (request, index) = (self.request, self.index);
        if request.count == 0 {
            return Vec::new();
        }
        let (wanted, by_score) = (request.offset + request.count, request.sort_by.is_none());
        let docs = std::mem::take(&mut self.matches.docs);
        let docs = self.first_in_index(&docs, wanted, deadline).unwrap_or(docs);
        let uses_bounds = by_score && docs.len() as usize >= 2 * wanted + MIN_BOUNDED;
        let mut bounds: Option<ScoreBounds<'_>> = uses_bounds.then(|| self.matches.score_bounds(&docs));
        let part = if uses_bounds { RecordPart::Statistics } else { RecordPart::Values };
        let (mut hits, mut is_full): (Vec<Hit<'a>>, _) = (Vec::new(), false);
        for (seen, doc) in Prefetching::new(index, docs.iter(), part).enumerate() {
            // After a selection, the last of the wanted hits is the worst of them.
            let worst = hits.get(wanted - 1).filter(|_| is_full);
            let is_skipped = worst.is_some_and(|worst| match &mut bounds {
                Some(bounds) => bounds.is_below(doc, worst.score, deadline),
                None => self.sorts_after(doc, worst),
            });
            if deadline.charge(if is_skipped { 1 } else { self.matches.score_cost }) && seen >= MIN_RANKED {
                break;
            } else if is_skipped {
                continue;
            }
            let Some(score) = (if by_score { self.matches.score(doc) } else { Some(0.0) }) else {
                deadline.check();
                break;
            };
            let mut hit =
                Hit { doc, key: index.key(doc), score, value: self.sort_value(doc).unwrap_or(SortValue::Absent) };
            if worst.is_some_and(|worst| request.compare(&hit, worst).is_gt()) {
                continue;
            }
            if request.with_scores && !by_score {
                let Some(score) = self.matches.score(doc) else {
                    deadline.check();
                    break;
                };
                hit.score = score;
            }
            hits.push(hit);
            if hits.len() >= 2 * wanted {
                hits.select_nth_unstable_by(wanted - 1, |left, right| request.compare(left, right));
                hits.truncate(wanted);
                is_full = true;
            }
        }
        hits.sort_unstable_by(|left, right| request.compare(left, right));
        hits.truncate(wanted);
        hits
    }
}

/// Returns the first `wanted` accepted documents of `order`, and those that have the same sort key as the last of them.
/// Returns `None` if `order` or the time ends before that is certain.
fn first_accepted(
    order: impl Iterator<Item = (u64, DocId)>,
    wanted: usize,
    deadline: &mut Deadline,
    accepts: impl Fn(u64, DocId) -> bool,
) -> Option<RoaringBitmap> {
    let (mut docs, mut last_key) = (Vec::new(), 0);
    for (key, doc) in order.take_while(|_| !deadline.tick()) {
        if docs.len() >= wanted && key != last_key {
            docs.sort_unstable();
            return Some(docs.into_iter().collect());
        }
        if accepts(key, doc) {
            docs.push(doc);
            last_key = key;
        }
    }
    None
}
