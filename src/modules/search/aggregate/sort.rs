//! SORTBY: keeps the first rows of an order in a heap.
//!
//! Invariants: the heap never holds more rows than the step returns.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use redstart_store::call::CmdError;

use super::limits::Meter;
use super::value::Value;
use super::{Row, row_memory};

#[derive(Clone, Copy, Debug)]
pub(super) struct SortKey {
    pub slot: usize,
    pub is_descending: bool,
}

impl SortKey {
    /// Returns true for `DESC`, false for `ASC`, and `None` for any other word.
    pub(super) fn parse_direction(word: &[u8]) -> Option<bool> {
        let is_descending = word.eq_ignore_ascii_case(b"DESC");
        (is_descending || word.eq_ignore_ascii_case(b"ASC")).then_some(is_descending)
    }

    /// Compares two values of the property. Absent values come last in both directions.
    pub(super) fn compare(self, a: &Value, b: &Value) -> Ordering {
        if self.is_descending && !a.is_absent() && !b.is_absent() { b.sort_order(a) } else { a.sort_order(b) }
    }
}

struct Entry<'a> {
    row: Row,
    /// The position of the row in the input.
    sequence: usize,
    keys: &'a [SortKey],
}

impl Ord for Entry<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let mut orders = self.keys.iter().map(|key| key.compare(&self.row[key.slot], &other.row[key.slot]));
        orders.find(|order| order.is_ne()).unwrap_or(self.sequence.cmp(&other.sequence))
    }
}

impl PartialOrd for Entry<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Entry<'_> {}

pub(super) struct TopRows<'a> {
    keys: &'a [SortKey],
    capacity: usize,
    /// The last of the kept rows is at the top.
    heap: BinaryHeap<Entry<'a>>,
    added: usize,
}

impl<'a> TopRows<'a> {
    pub(super) fn new(keys: &'a [SortKey], capacity: usize) -> TopRows<'a> {
        TopRows { keys, capacity, heap: BinaryHeap::new(), added: 0 }
    }

    pub(super) fn add(&mut self, row: Row, meter: &mut Meter) -> Result<(), CmdError> {
        let entry = Entry { row, sequence: self.added, keys: self.keys };
        self.added += 1;
        if self.heap.len() < self.capacity {
            meter.hold(row_memory(&entry.row))?;
            self.heap.push(entry);
        } else if let Some(mut last) = self.heap.peek_mut()
            && entry < *last
        {
            meter.release(row_memory(&last.row));
            meter.hold(row_memory(&entry.row))?;
            *last = entry;
        }
        Ok(())
    }

    /// Returns the rows in order. They are taken from the heap one by one, so that the timeout can interrupt the sort.
    pub(super) fn finish(mut self, meter: &mut Meter) -> Result<Vec<Row>, CmdError> {
        let mut rows = Vec::with_capacity(self.heap.len());
        while let Some(entry) = self.heap.pop() {
            meter.work(row_memory(&entry.row))?;
            meter.check_timeout()?;
            rows.push(entry.row);
        }
        rows.reverse();
        Ok(rows)
    }
}
