//! Range queries over one series, and the reduction of several series to one.
//!
//! A query produces *rows* on demand, in either direction. A row is a timestamp with one value, or with one value per
//! aggregator.
//!
//! Counterpart in C Redis: `filter_iterator.c` and `multiseries_agg_dup_sample_iterator.c`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::iter::Peekable;

use redstart_store::call::{CmdError, CmdResult};
use redstart_store::keyspace::MemoryBudget;

use super::aggregator::{Accumulator, Aggregator, Bucket, Buckets, interpolate};
use super::samples::Scan;
use super::series::Series;
use super::{Direction, MAX_TIME, Sample};

/// The bytes of a row in a reply, without the digits of its timestamp and without its values.
const ROW_BYTES: u64 = 7;
/// The bytes of NaN, which most aggregators give for an empty bucket, and the most bytes of any value.
const NAN_BYTES: u64 = 6;
const MAX_VALUE_BYTES: u64 = 28;

#[derive(Debug)]
pub(super) struct Query {
    pub from: u64,
    pub to: u64,
    pub direction: Direction,
    /// The sorted timestamps of FILTER_BY_TS.
    pub times: Option<Vec<u64>>,
    /// The bounds of FILTER_BY_VALUE.
    pub values: Option<(f64, f64)>,
    /// The most rows.
    pub count: u64,
    pub aggregation: Option<Aggregation>,
}

impl Query {
    /// Claims the bytes that EMPTY adds to the reply for `series`.
    pub(super) fn claim_empty_buckets(
        &self,
        series: &Series,
        latest: Option<Sample>,
        budget: &mut MemoryBudget,
    ) -> CmdResult {
        let Some(Aggregation { aggregators, buckets, reports_empty: true, .. }) = &self.aggregation else {
            return Ok(());
        };
        let Some((first, last)) = Visible { series, latest, query: self }.span() else { return Ok(()) };
        let value_bytes = |aggregator: &Aggregator| match aggregator {
            Aggregator::Last | Aggregator::Twa => MAX_VALUE_BYTES,
            _ => NAN_BYTES,
        };
        let digits = u64::from(last.max(1).ilog10()) + 1;
        let row_bytes = ROW_BYTES + digits + aggregators.iter().map(value_bytes).sum::<u64>();
        // A reply that is no longer than the series itself needs no budget, like that of a query without EMPTY.
        let rows = ((last - first) / buckets.duration + 1).min(self.count).saturating_sub(series.samples.len());
        budget.claim(rows.saturating_mul(row_bytes)).map_err(|_| TOO_MANY_BUCKETS)
    }
}

#[derive(Debug)]
pub(super) struct Aggregation {
    pub aggregators: Vec<Aggregator>,
    pub buckets: Buckets,
    /// The distance from the start of a bucket to the timestamp that is reported for it.
    pub offset: u64,
    /// True if the buckets without samples are reported too, as far as they lie between two samples.
    pub reports_empty: bool,
}

/// A timestamp and its values.
pub(super) type Row<'a> = (u64, &'a [f64]);

/// A source of rows, each of which is valid until the next is requested.
pub(super) trait Rows {
    fn next_row(&mut self) -> Option<Row<'_>>;
}

/// The samples of a series that a query can see.
#[derive(Clone, Copy)]
struct Visible<'a> {
    series: &'a Series,
    /// The sample that LATEST adds after the stored ones.
    latest: Option<Sample>,
    query: &'a Query,
}

impl<'a> Visible<'a> {
    fn scan(self, from: u64, to: u64, direction: Direction) -> FilteredScan<'a> {
        let (first, last) = self.query.times.as_ref().map_or((None, None), |times| (times.first(), times.last()));
        let from = from.max(self.series.retained_from()).max(*first.unwrap_or(&0));
        let to = to.min(*last.unwrap_or(&MAX_TIME));
        let latest = self.latest.filter(|latest| (from..=to).contains(&latest.time));
        let stored = self.series.samples.scan(from, to, direction);
        FilteredScan { stored, latest, direction, query: self.query, batch: Vec::new(), consumed: 0 }
    }

    fn in_range(self, direction: Direction) -> FilteredScan<'a> {
        self.scan(self.query.from, self.query.to, direction)
    }

    /// Returns the first number that follows the query's range in `direction`.
    fn beyond_range(self, direction: Direction) -> Option<Sample> {
        let mut outside = match direction {
            Direction::Forward => self.scan(self.query.to + 1, MAX_TIME, direction),
            Direction::Reverse => self.scan(0, self.query.from.checked_sub(1)?, direction),
        };
        outside.find(Sample::is_number)
    }

    /// Returns the first and the last time for which EMPTY reports a bucket.
    fn span(self) -> Option<(u64, u64)> {
        let (before, after) = (self.beyond_range(Direction::Reverse), self.beyond_range(Direction::Forward));
        let first = if before.is_some() { self.query.from } else { self.in_range(Direction::Forward).next()?.time };
        let last = if after.is_some() { self.query.to } else { self.in_range(Direction::Reverse).next()?.time };
        (first <= last).then_some((first, last))
    }
}

struct FilteredScan<'a> {
    stored: Scan<'a>,
    latest: Option<Sample>,
    direction: Direction,
    query: &'a Query,
    /// Samples that have passed the filters, of which the first `consumed` have been returned.
    batch: Vec<Sample>,
    consumed: usize,
}

impl FilteredScan<'_> {
    /// Returns the next samples without consuming them. The slice is empty only at the end of the scan.
    #[inline]
    fn pending(&mut self) -> &[Sample] {
        if self.consumed == self.batch.len() {
            self.refill();
        }
        &self.batch[self.consumed..]
    }

    #[inline(never)]
    fn refill(&mut self) {
        self.batch.clear();
        self.consumed = 0;
        while self.batch.is_empty() {
            let starts_with_latest = self.direction == Direction::Reverse && self.latest.is_some();
            if starts_with_latest || !self.stored.next_batch(&mut self.batch) {
                let Some(latest) = self.latest.take() else { return };
                self.batch.push(latest);
            }
            if let Some((min, max)) = self.query.values {
                self.batch.retain(|sample| (min..=max).contains(&sample.value));
            }
            if let Some(times) = &self.query.times {
                self.batch.retain(|sample| times.binary_search(&sample.time).is_ok());
            }
        }
    }

    /// Consumes and returns some of the following samples that are in `bucket`. Returns none only if none is left.
    #[inline]
    fn next_in(&mut self, bucket: Bucket) -> &[Sample] {
        let pending = self.pending();
        let count = match pending.last() {
            Some(last) if bucket.contains(last.time) => pending.len(),
            _ => pending.iter().take_while(|sample| bucket.contains(sample.time)).count(),
        };
        self.consumed += count;
        &self.batch[self.consumed - count..self.consumed]
    }
}

impl Iterator for FilteredScan<'_> {
    type Item = Sample;

    #[inline]
    fn next(&mut self) -> Option<Sample> {
        let sample = *self.pending().first()?;
        self.consumed += 1;
        Some(sample)
    }
}

/// The numbers on both sides of the current bucket. Only `twa` and the empty buckets of `last` depend on them.
struct Neighbors<'a> {
    /// The nearest number that the query has passed.
    behind: Option<Sample>,
    /// The samples that follow, including those outside the query's range.
    ahead: Peekable<FilteredScan<'a>>,
}

impl<'a> Neighbors<'a> {
    fn new(visible: Visible<'a>) -> Neighbors<'a> {
        let Query { from, to, direction, .. } = *visible.query;
        let (behind, ahead) = match direction {
            Direction::Forward => (visible.beyond_range(Direction::Reverse), visible.scan(from, MAX_TIME, direction)),
            Direction::Reverse => (visible.beyond_range(Direction::Forward), visible.scan(0, to, direction)),
        };
        Neighbors { behind, ahead: ahead.peekable() }
    }

    /// Passes the samples in `from..=to`. Returns the nearest numbers before and after them, in the query's direction.
    fn pass(&mut self, from: u64, to: u64) -> (Option<Sample>, Option<Sample>) {
        let before = self.behind;
        while let Some(sample) = self.ahead.next_if(|sample| !sample.is_number() || (from..=to).contains(&sample.time))
        {
            self.behind = Some(sample).filter(Sample::is_number).or(self.behind);
        }
        (before, self.ahead.peek().copied())
    }
}

/// The rows of a query over one series.
pub(super) struct SeriesRows<'a> {
    query: &'a Query,
    samples: FilteredScan<'a>,
    neighbors: Option<Neighbors<'a>>,
    /// With EMPTY: the first and the last time whose buckets have yet to be reported.
    span: Option<(u64, u64)>,
    accumulators: Vec<Accumulator>,
    values: Vec<f64>,
}

impl<'a> SeriesRows<'a> {
    pub(super) fn new(series: &'a Series, latest: Option<Sample>, query: &'a Query) -> SeriesRows<'a> {
        let (visible, mut neighbors, mut span) = (Visible { series, latest, query }, None, None);
        if let Some(Aggregation { aggregators, reports_empty, .. }) = &query.aggregation {
            let fills_last = aggregators.contains(&Aggregator::Last) && (*reports_empty || aggregators.len() > 1);
            neighbors = (fills_last || aggregators.contains(&Aggregator::Twa)).then(|| Neighbors::new(visible));
            span = reports_empty.then(|| visible.span()).flatten();
        }
        let samples = visible.in_range(query.direction);
        SeriesRows { query, samples, neighbors, span, accumulators: Vec::new(), values: Vec::new() }
    }

    fn next_bucket(&mut self, aggregation: &Aggregation) -> Option<Bucket> {
        if !aggregation.reports_empty {
            return Some(aggregation.buckets.at(self.samples.pending().first()?.time));
        }
        let ((first, last), is_forward) = (self.span?, self.query.direction == Direction::Forward);
        let bucket = aggregation.buckets.at(if is_forward { first } else { last });
        self.span = if is_forward {
            (bucket.end <= last).then_some((bucket.end, last))
        } else {
            (bucket.start > first).then(|| (first, bucket.start - 1))
        };
        Some(bucket)
    }

    /// Computes the values of `bucket`. Returns false if no aggregator has accepted a sample.
    fn aggregate(&mut self, aggregators: &[Aggregator], bucket: Bucket) -> bool {
        let Query { from, to, direction, .. } = *self.query;
        let (start, end) = (bucket.start.max(from), bucket.end.min(to));
        let pass = |neighbors: &mut Neighbors<'_>| neighbors.pass(start, to.min(bucket.end - 1));
        let (behind, ahead) = self.neighbors.as_mut().map_or((None, None), pass);
        let (entry, exit, older, newer) = match direction {
            Direction::Forward => (start, end, behind, ahead),
            Direction::Reverse => (end, start, ahead, behind),
        };
        self.accumulators.clear();
        self.accumulators.extend(aggregators.iter().map(|aggregator| Accumulator::start(*aggregator, entry, behind)));
        while let samples @ [_, ..] = self.samples.next_in(bucket) {
            self.accumulators.iter_mut().for_each(|accumulator| accumulator.add_all(samples, direction));
        }
        let empty_value = |aggregator: Aggregator| match (aggregator, older, newer) {
            (Aggregator::Last, Some(older), _) => older.value,
            (Aggregator::Twa, Some(older), Some(newer)) => {
                (interpolate(older, newer, start) + interpolate(older, newer, end)) / 2.0
            }
            _ if aggregator == Aggregator::Sum || aggregator.is_count() => 0.0,
            _ => f64::NAN,
        };
        let value = |state: &Accumulator| state.finish(exit, ahead).unwrap_or_else(|| empty_value(state.aggregator));
        self.values.clear();
        self.values.extend(self.accumulators.iter().map(value));
        self.accumulators.iter().any(|accumulator| accumulator.count > 0)
    }
}

const TOO_MANY_BUCKETS: CmdError = CmdError::Fixed(
    "ERR TSDB: the empty buckets would exceed 'proto-max-bulk-len' or the free part of 'maxmemory'; use a shorter \
     range, longer buckets or COUNT",
);

impl Rows for SeriesRows<'_> {
    fn next_row(&mut self) -> Option<Row<'_>> {
        let Some(aggregation) = &self.query.aggregation else {
            let sample = self.samples.next()?;
            self.values.clear();
            self.values.push(sample.value);
            return Some((sample.time, &self.values));
        };
        loop {
            let bucket = self.next_bucket(aggregation)?;
            if self.aggregate(&aggregation.aggregators, bucket) || aggregation.reports_empty {
                return Some(((bucket.start + aggregation.offset).min(MAX_TIME), &self.values));
            }
        }
    }
}

/// The rows of several series, merged by timestamp. Values with the same timestamp are reduced to one.
pub(super) struct ReducedRows<R> {
    /// Each source with the value of its next row.
    sources: Vec<(R, f64)>,
    reducer: Aggregator,
    direction: Direction,
    /// The next row of each source: its position in the order of the reply, the source's index, and its timestamp.
    queue: BinaryHeap<Reverse<(u64, usize, u64)>>,
    value: [f64; 1],
}

impl<R: Rows> ReducedRows<R> {
    pub(super) fn new(sources: impl Iterator<Item = R>, reducer: Aggregator, direction: Direction) -> ReducedRows<R> {
        let sources = sources.map(|source| (source, 0.0)).collect();
        let mut rows = ReducedRows { sources, reducer, direction, queue: BinaryHeap::new(), value: [0.0] };
        (0..rows.sources.len()).for_each(|index| rows.advance(index));
        rows
    }

    fn advance(&mut self, index: usize) {
        let (source, value) = &mut self.sources[index];
        if let Some((time, values)) = source.next_row() {
            *value = values[0];
            self.queue.push(Reverse((if self.direction == Direction::Forward { time } else { !time }, index, time)));
        }
    }
}

/// Rows of one value each that another node has computed.
impl Rows for std::slice::Iter<'_, (u64, f64)> {
    fn next_row(&mut self) -> Option<Row<'_>> {
        self.next().map(|(time, value)| (*time, std::slice::from_ref(value)))
    }
}

impl<R: Rows> Rows for ReducedRows<R> {
    fn next_row(&mut self) -> Option<Row<'_>> {
        let Reverse((position, _, time)) = *self.queue.peek()?;
        let mut accumulator = Accumulator::new(self.reducer);
        while let Some(&Reverse((_, index, _))) = self.queue.peek().filter(|next| next.0.0 == position) {
            self.queue.pop();
            accumulator.add(Sample { time, value: self.sources[index].1 }, Direction::Forward);
            self.advance(index);
        }
        self.value = [accumulator.result().unwrap_or(if self.reducer.is_count() { 0.0 } else { f64::NAN })];
        Some((time, &self.value))
    }
}
