//! Evaluates a plan for one document.
//!
//! Invariants: the memory is proportional to the terms of the plan, and not to how often the document has them. Once
//! the deadline has interrupted the matcher, its results have no meaning and the caller must discard them.
//!
//! Counterpart in C Redis: the iterators in `index.c` of RediSearch.

use super::plan::{Operator, Plan};
use super::proximity::Positions;
use super::tree::Proximity;
use crate::search::deadline::{Deadline, SoftDeadline};
use crate::search::index::DocId;
use crate::search::index::ranges::number_key;
use crate::search::index::record::Record;

#[derive(Debug)]
pub(super) struct Matcher<'a> {
    pub deadline: SoftDeadline,
    /// Empty between two calls, which reuse its allocations.
    positions: Positions<'a>,
}

/// Returns true if a numeric range or a circle contains a value of the record. Returns false for other operators.
#[inline]
pub(super) fn has_value(operator: &Operator<'_>, record: &Record) -> bool {
    match operator {
        Operator::Numeric(number, _, keys) => record.numbers(*number).map(number_key).any(|key| {
            keys.get(keys.partition_point(|keys| *keys.end() < key)).is_some_and(|keys| *keys.start() <= key)
        }),
        Operator::Geo(number, _, circle) => record.points(*number).any(|point| circle.contains(point)),
        _ => false,
    }
}

impl<'a> Matcher<'a> {
    pub(super) fn new(deadline: &Deadline) -> Matcher<'a> {
        Matcher { deadline: SoftDeadline::new(deadline), positions: Positions::default() }
    }

    /// Returns true if the document `doc`, whose record is `record`, matches `plan`.
    pub(super) fn matches(&mut self, plan: &Plan<'_>, doc: DocId, record: &'a Record) -> bool {
        match &plan.operator {
            Operator::All | Operator::Optional(_) => true,
            Operator::Terms(terms) => {
                let mut is_found = false;
                if !self.deadline.charge(terms.cost) {
                    terms.for_each_in(record, |term, _| is_found |= term.is_selected);
                }
                is_found
            }
            operator @ (Operator::Numeric(number, ..) | Operator::Geo(number, ..)) => {
                !self.deadline.charge(1 + record.numbers(*number).size_hint().0) && has_value(operator, record)
            }
            Operator::Missing(docs) => docs.contains(doc),
            Operator::Near(docs) => docs.contains(doc),
            Operator::And(plans, proximity) if *proximity == Proximity::default() => {
                plans.iter().all(|plan| self.matches(plan, doc, record))
            }
            Operator::And(plans, proximity) => self.matches_nearby(plans, *proximity, doc, record),
            Operator::Or(plans) => plans.iter().any(|plan| self.matches(plan, doc, record)),
            Operator::Fallback(plan, substrings) => {
                self.matches(plan, doc, record)
                    || substrings.iter().any(|substring| substring.frequency(doc, record, &mut self.deadline).is_some())
            }
            Operator::Not(plan) => !self.matches(plan, doc, record),
        }
    }

    /// Returns true if the document matches all of `plans`, at positions that satisfy `proximity`.
    pub(super) fn matches_nearby(
        &mut self,
        plans: &[Plan<'_>],
        proximity: Proximity,
        doc: DocId,
        record: &'a Record,
    ) -> bool {
        let start = self.positions.checkpoint();
        let is_match = plans.iter().all(|plan| self.add_operand(plan, doc, record))
            && self.positions.satisfy(start, proximity, &mut self.deadline);
        self.positions.restore(start);
        is_match
    }

    /// Returns the divisor for the distance between the top-level operands of a query.
    pub(super) fn penalty(&mut self, plan: &Plan<'_>, doc: DocId, record: &'a Record) -> f64 {
        match &plan.operator {
            Operator::And(plans, _) | Operator::Or(plans) => {
                let start = self.positions.checkpoint();
                let count = plans.iter().filter(|plan| self.add_operand(plan, doc, record)).count();
                let penalty = self.positions.distance_penalty(start, count, &mut self.deadline);
                self.positions.restore(start);
                penalty
            }
            Operator::Fallback(plan, _) => self.penalty(plan, doc, record),
            _ => 1.0,
        }
    }

    /// Like [`Matcher::add_positions`], and groups the added positions as one operand.
    #[inline]
    fn add_operand(&mut self, plan: &Plan<'_>, doc: DocId, record: &'a Record) -> bool {
        let start = self.positions.checkpoint();
        let is_match = self.add_positions(plan, doc, record);
        self.positions.group(start, &mut self.deadline);
        is_match
    }

    /// Returns true if the document matches, and in that case adds the position lists of the matching words.
    fn add_positions(&mut self, plan: &Plan<'_>, doc: DocId, record: &'a Record) -> bool {
        match &plan.operator {
            Operator::Terms(terms) if terms.is_text() => {
                let mut is_found = false;
                if !self.deadline.charge(terms.cost) {
                    terms.for_each_in(record, |term, occurrences| {
                        if term.is_selected {
                            self.positions.add_term(occurrences);
                            is_found = true;
                        }
                    });
                }
                is_found
            }
            Operator::And(plans, proximity) => {
                let start = self.positions.checkpoint();
                let is_match = if *proximity == Proximity::default() {
                    plans.iter().all(|plan| self.add_positions(plan, doc, record))
                } else {
                    plans.iter().all(|plan| self.add_operand(plan, doc, record))
                        && self.positions.satisfy(start, *proximity, &mut self.deadline)
                };
                if is_match {
                    self.positions.ungroup(start)
                } else {
                    self.positions.restore(start)
                }
                is_match
            }
            Operator::Or(plans) => plans.iter().filter(|plan| self.add_positions(plan, doc, record)).count() > 0,
            Operator::Fallback(plan, substrings) => {
                let mut is_found = false;
                for found in substrings.iter().filter_map(|it| it.all_positions(doc, record, &mut self.deadline)) {
                    self.positions.add_substring(found);
                    is_found = true;
                }
                self.add_positions(plan, doc, record) || is_found
            }
            Operator::Optional(plan) => {
                self.add_positions(plan, doc, record);
                true
            }
            _ => self.matches(plan, doc, record),
        }
    }
}
