//! Tests and measures how close the matches of several operands are within a document.
//!
//! The positions of an operand are the union of the position lists of its terms. A [`Cursor`] reads such a list in the
//! document's record, and the cursors of one operand form a min-heap. No list is copied, however many operands use it.
//!
//! Invariants: cursors only move forward until they are rewound. Operands without positions, such as tags, are ignored.
//!
//! Counterpart in C Redis: `IndexResult_IsWithinRange` and `IndexResult_MinOffsetDelta` of RediSearch.

use std::ops::Range;

use roaring::RoaringBitmap;

use super::tree::Proximity;
use crate::search::deadline::SoftDeadline;
use crate::search::index::record::{Occurrence, position_of};

/// The position of a cursor that has passed the end of its list. It is greater than any position in a document.
const END: u32 = u32::MAX;

/// A list of positions, which is never empty.
#[derive(Clone, Copy, Debug)]
enum List<'a> {
    Term(&'a [Occurrence]),
    /// An item of `Positions::substrings`.
    Substring(usize),
}

#[derive(Clone, Copy, Debug)]
struct Cursor<'a> {
    list: List<'a>,
    /// For a term, the number of occurrences before `position`.
    passed: usize,
    position: u32,
}

impl Cursor<'_> {
    /// Moves to the first of the remaining positions that is at least `target`.
    #[inline]
    fn seek(&mut self, target: u32, substrings: &[RoaringBitmap]) {
        let position = match self.list {
            List::Term(occurrences) => {
                let is_before = |occurrence: &Occurrence| position_of(occurrence) < target;
                // The target is usually near, so the search doubles its range from the current occurrence.
                let (rest, mut end) = (&occurrences[self.passed..], 1);
                while rest.get(end).is_some_and(is_before) {
                    end *= 2;
                }
                self.passed += end / 2 + rest[end / 2..end.min(rest.len())].partition_point(is_before);
                occurrences.get(self.passed).map(position_of)
            }
            List::Substring(number) => substrings[number].range(target..).next(),
        };
        self.position = position.unwrap_or(END);
    }

    /// Returns a key that orders cursors by position, and is equal only for cursors of the same list.
    fn key(&self) -> (u32, *const Occurrence, usize) {
        match self.list {
            List::Term(occurrences) => (self.position, occurrences.as_ptr(), 0),
            List::Substring(number) => (self.position, std::ptr::null(), number),
        }
    }
}

/// Restores the order of a heap whose first cursor has moved.
fn sift_down(heap: &mut [Cursor<'_>]) {
    let mut parent = 0;
    while let Some(left) = heap.get(2 * parent + 1) {
        let takes_right = heap.get(2 * parent + 2).is_some_and(|right| right.position < left.position);
        let child = 2 * parent + 1 + usize::from(takes_right);
        if heap[parent].position <= heap[child].position {
            return;
        }
        heap.swap(parent, child);
        parent = child;
    }
}

/// A state of [`Positions`] that the caller can return to.
#[derive(Clone, Copy)]
pub(super) struct Checkpoint {
    cursors: usize,
    operands: usize,
    substrings: usize,
}

/// A stack of the position lists that a query has found in one document, grouped into operands.
#[derive(Debug, Default)]
pub(super) struct Positions<'a> {
    cursors: Vec<Cursor<'a>>,
    /// The cursors of each operand that has any.
    operands: Vec<Range<usize>>,
    /// The record has no list for a substring. A bitmap takes about one bit per word of the document at most.
    substrings: Vec<RoaringBitmap>,
}

impl<'a> Positions<'a> {
    #[inline]
    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { cursors: self.cursors.len(), operands: self.operands.len(), substrings: self.substrings.len() }
    }

    /// Removes everything that has been added since `start`.
    #[inline]
    pub(super) fn restore(&mut self, start: Checkpoint) {
        self.cursors.truncate(start.cursors);
        self.operands.truncate(start.operands);
        self.substrings.truncate(start.substrings);
    }

    /// Removes the operands since `start`, but keeps their lists for an enclosing operand.
    pub(super) fn ungroup(&mut self, start: Checkpoint) {
        self.operands.truncate(start.operands);
    }

    /// Adds the occurrences of a term, of which there must be at least one.
    #[inline]
    pub(super) fn add_term(&mut self, occurrences: &'a [Occurrence]) {
        self.cursors.push(Cursor { list: List::Term(occurrences), passed: 0, position: position_of(&occurrences[0]) });
    }

    pub(super) fn add_substring(&mut self, positions: RoaringBitmap) {
        let Some(position) = positions.min() else { return };
        self.cursors.push(Cursor { list: List::Substring(self.substrings.len()), passed: 0, position });
        self.substrings.push(positions);
    }

    /// Makes one operand of the lists that have been added since `start`, and removes repeated lists.
    #[inline]
    pub(super) fn group(&mut self, start: Checkpoint, deadline: &mut SoftDeadline) {
        if self.cursors.len() == start.cursors {
            return;
        }
        // A single list has not been read yet, because a comparison needs two.
        if self.cursors.len() > start.cursors + 1 {
            self.rewind(start.cursors..self.cursors.len(), deadline);
            let mut last = start.cursors;
            for next in start.cursors + 1..self.cursors.len() {
                if self.cursors[next].key() != self.cursors[last].key() {
                    last += 1;
                    self.cursors[last] = self.cursors[next];
                }
            }
            self.cursors.truncate(last + 1);
        }
        self.operands.push(start.cursors..self.cursors.len());
    }

    /// Moves cursors to the starts of their lists and sorts them, which makes them a heap.
    fn rewind(&mut self, cursors: Range<usize>, deadline: &mut SoftDeadline) {
        deadline.charge(cursors.len());
        for cursor in &mut self.cursors[cursors.clone()] {
            cursor.passed = 0;
            cursor.position = match cursor.list {
                List::Term(occurrences) => position_of(&occurrences[0]),
                List::Substring(number) => self.substrings[number].min().unwrap_or(END),
            };
        }
        self.cursors[cursors].sort_unstable_by_key(Cursor::key);
    }

    /// Returns the first remaining position of an operand that is at least `target`. Returns `None` if there is none,
    /// or if the deadline interrupts the search.
    #[inline]
    fn seek(&mut self, operand: usize, target: u32, deadline: &mut SoftDeadline) -> Option<u32> {
        let heap = &mut self.cursors[self.operands[operand].clone()];
        let mut steps = 1;
        while heap[0].position < target {
            heap[0].seek(target, &self.substrings);
            sift_down(heap);
            steps += 1;
        }
        (!deadline.charge(steps) && heap[0].position != END).then_some(heap[0].position)
    }

    /// Returns true if one position can be chosen from each operand since `start` so that they satisfy `proximity`.
    pub(super) fn satisfy(&mut self, start: Checkpoint, proximity: Proximity, deadline: &mut SoftDeadline) -> bool {
        let (operands, slop) = (start.operands..self.operands.len(), proximity.slop.unwrap_or(u32::MAX));
        if operands.len() < 2 {
            return true;
        }
        match proximity.in_order {
            true => self.find_in_order(operands, slop, deadline).is_some(),
            false => self.find_in_any_order(operands, slop, deadline).is_some(),
        }
    }

    /// Returns the first position of a match that has the operands in their order.
    fn find_in_order(&mut self, operands: Range<usize>, slop: u32, deadline: &mut SoftDeadline) -> Option<u32> {
        let mut earliest = 0;
        'attempts: loop {
            let first = self.seek(operands.start, earliest, deadline)?;
            let mut previous = first;
            for (before, operand) in (1..).zip(operands.start + 1..operands.end) {
                previous = self.seek(operand, previous + 1, deadline)?;
                // A later attempt cannot find this operand at an earlier position.
                earliest = (previous - before).saturating_sub(slop);
                if earliest > first {
                    continue 'attempts;
                }
            }
            return Some(first);
        }
    }

    /// Returns the last position of a match that has the operands in any order.
    fn find_in_any_order(&mut self, operands: Range<usize>, slop: u32, deadline: &mut SoftDeadline) -> Option<u32> {
        // The largest allowed distance between the first and the last position.
        let (span, mut earliest) = (slop.saturating_add(operands.len() as u32 - 1), 0);
        loop {
            let (mut first, mut last) = (END, 0);
            for operand in operands.clone() {
                let position = self.seek(operand, earliest, deadline)?;
                (first, last) = (first.min(position), last.max(position));
            }
            earliest = last.saturating_sub(span);
            if first >= earliest {
                return Some(last);
            }
        }
    }

    /// Returns the divisor by which the TFIDF and BM25 scorers penalize the operands since `start` if they are far apart.
    /// `count` is the number of matching operands, including those without positions.
    pub(super) fn distance_penalty(&mut self, start: Checkpoint, count: usize, deadline: &mut SoftDeadline) -> f64 {
        let mut squares = 0.0;
        for right in start.operands + 1..self.operands.len() {
            if right > start.operands + 1 {
                self.rewind(self.operands[right - 1].clone(), deadline);
            }
            squares += f64::from(self.smallest_gap(right - 1, right, deadline)).powi(2);
        }
        if squares > 0.0 { squares.sqrt().floor() } else { count.saturating_sub(1).max(1) as f64 }
    }

    fn smallest_gap(&mut self, left: usize, right: usize, deadline: &mut SoftDeadline) -> u32 {
        let (mut smallest, mut earliest) = (u32::MAX, 0);
        while smallest > 0
            && let Some(left) = self.seek(left, earliest, deadline)
            && let Some(right) = self.seek(right, earliest, deadline)
        {
            smallest = smallest.min(left.abs_diff(right));
            // Only positions that are closer to the later of the two can give a smaller gap.
            earliest = left.max(right) - smallest + 1;
        }
        smallest
    }
}
