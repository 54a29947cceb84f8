//! The value of a time series key: its samples, options, labels and compaction rules.
//!
//! Invariants: a change of the samples returns the edits that the rules need in their destinations. The caller applies
//! them, because they concern other keys.
//!
//! Counterpart in C Redis: `Series` in `tsdb.h`, and `internalAdd`.

use redstart_base::millis::Millis;
use redstart_store::call::CmdError;
use redstart_store::keyspace::{Db, EntryRef};
use redstart_store::value::Typed;

use super::Sample;
use super::chunk::Layout;
use super::labels::Labels;
use super::rule::{Edit, Rule};
use super::samples::Samples;

/// What happens to a sample whose timestamp is in use. The discriminants are those of RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DuplicatePolicy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

const DUPLICATE: CmdError = CmdError::Fixed(
    "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, or to MIN, MAX or \
     SUM while one of the values is NaN",
);

impl DuplicatePolicy {
    pub(super) const ALL: [(&str, DuplicatePolicy); 6] = [
        ("block", DuplicatePolicy::Block),
        ("last", DuplicatePolicy::Last),
        ("first", DuplicatePolicy::First),
        ("min", DuplicatePolicy::Min),
        ("max", DuplicatePolicy::Max),
        ("sum", DuplicatePolicy::Sum),
    ];

    pub(super) fn name(self) -> &'static str {
        DuplicatePolicy::ALL[self as usize - 1].0
    }

    /// Returns the value to keep. A number takes precedence over NaN.
    fn merge(self, old: f64, new: f64) -> Result<f64, CmdError> {
        match self {
            DuplicatePolicy::Block => Err(DUPLICATE),
            DuplicatePolicy::Last => Ok(if new.is_nan() { old } else { new }),
            DuplicatePolicy::First => Ok(if old.is_nan() { new } else { old }),
            _ if old.is_nan() != new.is_nan() => Err(DUPLICATE),
            DuplicatePolicy::Min => Ok(old.min(new)),
            DuplicatePolicy::Max => Ok(old.max(new)),
            DuplicatePolicy::Sum => Ok(old + new),
        }
    }
}

/// The distances from the newest sample within which a new sample is ignored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ignore {
    pub time: u64,
    pub value: f64,
}

/// Edits, each with the key of the destination that needs it.
pub(super) type Edits = Vec<(Box<[u8]>, Edit)>;

#[derive(Debug)]
pub(super) struct Series {
    pub samples: Samples,
    /// How much older than the newest sample a sample may be, or 0 for no limit.
    pub retention: u64,
    /// `None` for a series from an older Redis that follows `ts-duplicate-policy`.
    pub duplicate_policy: Option<DuplicatePolicy>,
    pub ignore: Ignore,
    pub labels: Labels,
    /// The key whose rule writes to this series.
    pub source: Option<Box<[u8]>>,
    pub rules: Vec<Rule>,
    /// True if the series was loaded from samples that were out of order.
    pub was_reordered: bool,
}

/// A copy is not linked with any other series.
impl Clone for Series {
    fn clone(&self) -> Series {
        Series {
            samples: self.samples.duplicate(),
            labels: self.labels.clone(),
            source: None,
            rules: Vec::new(),
            ..*self
        }
    }
}

impl Series {
    pub(super) fn new(layout: Layout) -> Series {
        Series {
            samples: Samples::new(layout),
            retention: 0,
            duplicate_policy: None,
            ignore: Ignore::default(),
            labels: Labels::default(),
            source: None,
            rules: Vec::new(),
            was_reordered: false,
        }
    }

    pub(super) fn in_entry(entry: EntryRef<'_>) -> Option<&Series> {
        entry.uncompressed_collection().and_then(<Series as Typed>::of)
    }

    /// Returns the series under `key` unless it has expired. Does not count as an access.
    pub(super) fn peek<'a>(db: &'a Db, key: &[u8], now: Millis) -> Option<&'a Series> {
        db.entries.get(db.entries.hash(key), key).filter(|entry| !entry.is_expired(now)).and_then(Series::in_entry)
    }

    pub(super) fn has_source(&self, key: &[u8]) -> bool {
        self.source.as_deref() == Some(key)
    }

    pub(super) fn rule_for(&self, destination: &[u8]) -> Option<&Rule> {
        self.rules.iter().find(|rule| *rule.destination == *destination)
    }

    /// Returns the rule that writes to this series, whose key is `key`.
    pub(super) fn incoming_rule<'a>(&self, key: &[u8], db: &'a Db, now: Millis) -> Option<&'a Rule> {
        Series::peek(db, self.source.as_deref()?, now)?.rule_for(key)
    }

    /// Returns the open bucket of the rule that writes to this series, as a sample that is newer than all stored ones.
    pub(super) fn latest(&self, key: &[u8], db: &Db, now: Millis) -> Option<Sample> {
        self.incoming_rule(key, db, now)?.latest().filter(|latest| self.is_after_last(latest.time))
    }

    /// Returns the oldest time that is within the retention period.
    pub(super) fn retained_from(&self) -> u64 {
        self.samples.last().filter(|_| self.retention > 0).map_or(0, |last| last.time.saturating_sub(self.retention))
    }

    fn is_after_last(&self, time: u64) -> bool {
        self.samples.last().is_none_or(|last| time > last.time)
    }

    /// Returns the newest sample if `sample` is so close to it that IGNORE applies.
    pub(super) fn ignores(&self, sample: Sample, policy: DuplicatePolicy) -> Option<Sample> {
        self.samples.last().filter(|last| {
            policy == DuplicatePolicy::Last
                && sample.time.checked_sub(last.time).is_some_and(|elapsed| elapsed <= self.ignore.time)
                && (sample.value - last.value).abs() <= self.ignore.value
        })
    }

    pub(super) fn add(&mut self, sample: Sample, policy: DuplicatePolicy) -> Result<Edits, CmdError> {
        if sample.time < self.retained_from() {
            return Err(CmdError::Fixed("ERR TSDB: Timestamp is older than retention"));
        }
        let is_append = self.is_after_last(sample.time);
        self.store(sample, policy)?;
        let update = |rule: &mut Rule| {
            let edit = if is_append { rule.on_append(sample) } else { rule.on_upsert(&self.samples, sample.time) };
            edit.map(|edit| (rule.destination.clone(), edit))
        };
        Ok(self.rules.iter_mut().filter_map(update).collect())
    }

    fn store(&mut self, sample: Sample, policy: DuplicatePolicy) -> Result<(), CmdError> {
        if !self.is_after_last(sample.time) {
            return self.samples.upsert(sample, |old| policy.merge(old, sample.value));
        }
        if !self.samples.push_to_last_chunk(sample) {
            if self.samples.drop_chunks_before(self.retained_from()) {
                self.rules.iter_mut().for_each(|rule| rule.on_oldest_dropped(&self.samples));
            }
            self.samples.push_to_new_chunk(sample);
        }
        Ok(())
    }

    /// Deletes the samples in `from..=to`, and returns their number.
    pub(super) fn delete(&mut self, from: u64, to: u64) -> (u64, Edits) {
        let (deleted, mut edits) = (self.samples.delete(from, to), Edits::new());
        for rule in self.rules.iter_mut().filter(|_| from <= to) {
            edits.extend(
                rule.on_delete(&self.samples, from, to).into_iter().map(|edit| (rule.destination.clone(), edit)),
            );
        }
        (deleted, edits)
    }

    /// Applies an edit from the rule that writes to this series.
    pub(super) fn apply(&mut self, edit: Edit) {
        // RESTORE can give a destination rules of its own, which do not follow these edits.
        self.rules.iter_mut().for_each(|rule| rule.checkpoint = None);
        match edit {
            Edit::Close(sample) | Edit::Update(sample) if sample.time >= self.retained_from() => {
                self.store(sample, DuplicatePolicy::Last).expect("the policy LAST accepts every sample");
            }
            Edit::Close(_) | Edit::Update(_) => {}
            Edit::Delete { from, to } => _ = self.samples.delete(from, to),
        }
    }
}
