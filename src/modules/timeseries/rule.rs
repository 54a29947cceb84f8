//! A compaction rule: it aggregates the samples of its series, one bucket at a time, for a destination series.
//!
//! Invariants: the *open* bucket is the one that contains the series' newest sample. The destination gets the value of
//! a bucket when a later bucket opens, and again whenever a sample in it changes.
//!
//! Counterpart in C Redis: `handleCompaction`, `upsertCompaction` and `CompactionDelRange`.

use super::aggregator::{Accumulator, Aggregator, Bucket, Buckets};
use super::chunk::MIN_SKIPPED_SAMPLES;
use super::samples::Samples;
use super::{Direction, MAX_TIME, Sample};

#[derive(Debug)]
pub(super) struct Rule {
    pub destination: Box<[u8]>,
    pub buckets: Buckets,
    /// `None` until the rule has seen a sample.
    pub open: Option<Bucket>,
    pub accumulator: Accumulator,
    /// Set by an upsert. It is not saved, and changes no result.
    pub checkpoint: Option<Box<Checkpoint>>,
}

/// The state of a bucket's aggregation just before the sample at `time`.
///
/// An aggregator cannot take a sample back without rounding errors, so a changed sample makes the rule aggregate the
/// bucket again. If no earlier sample has changed, the rule can begin here.
#[derive(Debug)]
pub(super) struct Checkpoint {
    time: u64,
    accumulator: Accumulator,
}

/// A change that a rule needs in its destination.
#[derive(Clone, Copy, Debug)]
pub(super) enum Edit {
    /// Stores the value of a bucket that has just been closed.
    Close(Sample),
    /// Stores the new value of an earlier bucket.
    Update(Sample),
    Delete {
        from: u64,
        to: u64,
    },
}

impl Rule {
    pub(super) fn new(destination: &[u8], aggregator: Aggregator, buckets: Buckets) -> Rule {
        let accumulator = Accumulator::new(aggregator);
        Rule { destination: destination.into(), buckets, open: None, accumulator, checkpoint: None }
    }

    pub(super) fn aggregator(&self) -> Aggregator {
        self.accumulator.aggregator
    }

    /// Returns the current value of the open bucket.
    pub(super) fn latest(&self) -> Option<Sample> {
        Some(Sample { time: self.open?.start, value: self.accumulator.result()? })
    }

    /// Accounts for a sample that is newer than all others.
    pub(super) fn on_append(&mut self, sample: Sample) -> Option<Edit> {
        let mut closed = None;
        if self.open.is_none_or(|open| sample.time >= open.end) {
            let next = Some(sample).filter(Sample::is_number);
            closed = self.open.and_then(|open| {
                Some(Edit::Close(Sample { time: open.start, value: self.accumulator.finish(open.end, next)? }))
            });
            let bucket = self.buckets.at(sample.time);
            let previous = self.accumulator.previous.filter(|_| closed.is_some());
            (self.open, self.accumulator) =
                (Some(bucket), Accumulator::start(self.aggregator(), bucket.start, previous));
        }
        self.accumulator.add(sample, Direction::Forward);
        closed
    }

    /// Accounts for a sample that was inserted or changed at `time`.
    pub(super) fn on_upsert(&mut self, samples: &Samples, time: u64) -> Option<Edit> {
        let bucket = self.buckets.at(time);
        if samples.last().is_some_and(|last| bucket.contains(last.time)) {
            (self.open, self.accumulator) = (Some(bucket), self.accumulate(samples, bucket, Some(time)));
            return None;
        }
        Some(self.recompute(samples, bucket, Some(time)))
    }

    /// Accounts for the chunks that retention has dropped.
    pub(super) fn on_oldest_dropped(&mut self, samples: &Samples) {
        // The checkpoint depends on its bucket, and for `twa` on the last number before that bucket.
        self.checkpoint.take_if(|checkpoint| {
            let first = samples.scan(0, checkpoint.time, Direction::Forward).find(Sample::is_number);
            first.is_none_or(|first| first.time >= self.buckets.at(checkpoint.time).start)
        });
    }

    /// Accounts for the deletion of the samples in `from..=to`.
    pub(super) fn on_delete(&mut self, samples: &Samples, from: u64, to: u64) -> Vec<Edit> {
        self.checkpoint = None;
        let (first, last) = (self.buckets.at(from), self.buckets.at(to));
        let mut edits = vec![Edit::Delete { from: first.start, to: last.start }];
        if let Some(old) = self.open.filter(|open| open.start <= to) {
            self.reopen(samples);
            // If the whole open bucket was deleted, an earlier bucket is open again.
            let reopened = self.open.filter(|open| *open != old);
            edits.extend(reopened.map(|open| Edit::Delete { from: open.start, to: open.start }));
        }
        let is_closed = |bucket: &Bucket| samples.last().is_some_and(|newest| newest.time >= bucket.end);
        let edges = [first, last].into_iter().take(if first == last { 1 } else { 2 });
        edits.extend(edges.filter(is_closed).map(|bucket| self.recompute(samples, bucket, None)));
        edits
    }

    fn reopen(&mut self, samples: &Samples) {
        self.open = samples.last().map(|last| self.buckets.at(last.time));
        let empty = Accumulator::new(self.aggregator());
        self.accumulator = self.open.map_or(empty, |open| self.accumulate(samples, open, None));
    }

    fn recompute(&mut self, samples: &Samples, bucket: Bucket, upserted: Option<u64>) -> Edit {
        let next = self.neighbor(samples, bucket.end, MAX_TIME, Direction::Forward);
        match self.accumulate(samples, bucket, upserted).finish(bucket.end, next) {
            Some(value) => Edit::Update(Sample { time: bucket.start, value }),
            None => Edit::Delete { from: bucket.start, to: bucket.start },
        }
    }

    /// Aggregates a bucket. `upserted` is the time of the sample that has changed, to which the checkpoint moves.
    fn accumulate(&mut self, samples: &Samples, bucket: Bucket, upserted: Option<u64>) -> Accumulator {
        let is_valid = |it: &Checkpoint| upserted.is_some_and(|time| (bucket.start..=time).contains(&it.time));
        let (from, mut accumulator) = match self.checkpoint.take() {
            Some(checkpoint) if is_valid(&checkpoint) => (checkpoint.time, checkpoint.accumulator),
            _ => {
                let before = bucket.start.checked_sub(1);
                let previous = before.and_then(|to| self.neighbor(samples, 0, to, Direction::Reverse));
                (bucket.start, Accumulator::start(self.aggregator(), bucket.start, previous))
            }
        };
        let has_resumed = from > bucket.start;
        for (skipped, sample) in samples.scan(from, bucket.end - 1, Direction::Forward).enumerate() {
            if Some(sample.time) == upserted && (has_resumed || skipped >= MIN_SKIPPED_SAMPLES) {
                self.checkpoint = Some(Box::new(Checkpoint { time: sample.time, accumulator }));
            }
            accumulator.add(sample, Direction::Forward);
        }
        accumulator
    }

    /// Returns the first sample in `from..=to` that `twa` can interpolate with. Other aggregators need none.
    fn neighbor(&self, samples: &Samples, from: u64, to: u64, direction: Direction) -> Option<Sample> {
        if self.aggregator() == Aggregator::Twa {
            samples.scan(from, to, direction).find(Sample::is_number)
        } else {
            None
        }
    }
}
