//! The order of the results of FT.SEARCH, and the selection of the best ones.
//!
//! Invariants: documents that rank equally are ordered by key, so every server with the same data gives the same reply.
//!
//! Counterpart in C Redis: the sorter in `result_processor.c` of RediSearch.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::options::Request;
use super::{Results, Source};
use crate::modules::search::deadline::Deadline;
use crate::modules::search::document::FieldValue;
use crate::modules::search::index::DocId;
use crate::modules::search::schema::{FieldKind, FieldOptions};
use crate::modules::search::text::folded;

/// A query that has timed out still ranks this many of the documents that it has found.
const MIN_RANKED: usize = 128;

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
            (SortValue::Bytes(left), SortValue::Bytes(right)) => left.cmp(right),
            (SortValue::Number(_), SortValue::Bytes(_)) => Ordering::Less,
            (SortValue::Bytes(_), SortValue::Number(_)) => Ordering::Greater,
        };
        if is_descending { order.reverse() } else { order }
    }
}

impl Request<'_> {
    /// Orders two results as the reply does.
    fn compare(&self, left: &Hit<'_>, right: &Hit<'_>) -> Ordering {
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
            Some(Source::Document(path, field)) => (path, *field),
        };
        let is_numeric = field.is_some_and(|(_, field)| field.kind == FieldKind::Numeric);
        if let Some((number, _)) = field.filter(|(_, field)| is_numeric && !field.has(FieldOptions::NO_INDEX)) {
            return self.index.record(doc).numbers(number).next().map(SortValue::Number);
        }
        let case_options =
            field.map(|(_, field)| field.options & (FieldOptions::SORTABLE | FieldOptions::UNNORMALIZED));
        match self.document(self.index.key(doc))?.get(path)? {
            FieldValue::Bytes(bytes) if !is_numeric && case_options == Some(FieldOptions::SORTABLE) => {
                Some(SortValue::Bytes(Cow::Owned(folded(&bytes))))
            }
            FieldValue::Bytes(bytes) if !is_numeric => Some(SortValue::Bytes(bytes)),
            value => value.as_number().map(SortValue::Number),
        }
    }

    /// Returns the best documents in order, up to the end of the requested page.
    pub(super) fn rank(&mut self, deadline: &mut Deadline) -> Vec<Hit<'a>> {
        let request = self.request;
        if request.count == 0 {
            return Vec::new();
        }
        let (wanted, by_score) = (request.offset + request.count, request.sort_by.is_none());
        let (mut hits, mut is_full): (Vec<Hit<'a>>, _) = (Vec::new(), false);
        for (seen, doc) in std::mem::take(&mut self.matches.docs).into_iter().enumerate() {
            if deadline.charge(self.matches.score_cost) && seen >= MIN_RANKED {
                break;
            }
            let score = if by_score || request.with_scores { self.matches.score(doc) } else { 0.0 };
            let hit =
                Hit { doc, key: self.index.key(doc), score, value: self.sort_value(doc).unwrap_or(SortValue::Absent) };
            // After a selection, the last of the wanted hits is the worst of them.
            if is_full && request.compare(&hit, &hits[wanted - 1]).is_gt() {
                continue;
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
