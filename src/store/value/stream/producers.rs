//! [`Producers`]: the deduplication state of XADD IDMP and IDMPAUTO.
//!
//! For each producer, a *record* maps an idempotent id (iid) to the entry that it added. A producer keeps its newest
//! `max_size` records. A record expires `duration_secs` after the time in its entry's id, even if the entry is deleted
//! earlier.
//!
//! Invariants: each producer has exactly one element in `by_age`. A record counts until `Producers::expire` removes it,
//! so it may outlive its duration but never expires early.
//!
//! Counterpart in C Redis: `idmpProducer` and its functions in `t_stream.c`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};

use redstart_base::millis::Millis;

use super::id::StreamId;

/// The limits that XCFGSET and the `stream-idmp-*` directives set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdmpLimits {
    pub duration_secs: u64,
    /// The maximum number of records per producer.
    pub max_size: u64,
}

impl IdmpLimits {
    pub(crate) const DEFAULT: IdmpLimits = IdmpLimits { duration_secs: 100, max_size: 100 };
    /// The highest allowed values. The lowest is 1 for both.
    pub(crate) const MAX: IdmpLimits = IdmpLimits { duration_secs: 86_400, max_size: 10_000 };

    pub(crate) fn are_valid(self) -> bool {
        (1..=Self::MAX.duration_secs).contains(&self.duration_secs) && (1..=Self::MAX.max_size).contains(&self.max_size)
    }
}

#[derive(Clone, Debug)]
pub struct Producers {
    limits: IdmpLimits,
    /// True if `limits` differed from the directives when they were set.
    has_own_limits: bool,
    /// The number of records ever added, and of duplicates ever rejected.
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
    by_name: BTreeMap<Box<[u8]>, Producer>,
    /// The producers' names, each with the time of its oldest record when the name was pushed.
    by_age: BinaryHeap<Reverse<(u64, Box<[u8]>)>>,
    record_count: usize,
    /// The total length of the producers' names and of the iids.
    name_bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub struct Producer {
    ids: HashMap<Box<[u8]>, StreamId>,
    /// The keys of `ids`, oldest first.
    order: VecDeque<Box<[u8]>>,
}

impl Producer {
    /// Iterates over the records, oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = (&[u8], StreamId)> {
        self.order.iter().map(|iid| (&**iid, self.ids[iid]))
    }

    /// Removes the record at `index` of `order` and returns the length of its iid.
    fn remove(&mut self, index: usize) -> usize {
        let iid = self.order.remove(index).expect("the caller passes the index of a record");
        self.ids.remove(&iid);
        iid.len()
    }
}

impl Producers {
    /// Creates a state without records that has the limits of the directives.
    pub(crate) fn new(defaults: IdmpLimits) -> Producers {
        Producers {
            limits: defaults,
            has_own_limits: false,
            added: 0,
            duplicates: 0,
            by_name: BTreeMap::new(),
            by_age: BinaryHeap::new(),
            record_count: 0,
            name_bytes: 0,
        }
    }

    pub(crate) fn limits(&self) -> IdmpLimits {
        self.limits
    }

    /// Sets the limits and, as Redis does, removes all records. `defaults` are the limits of the directives.
    pub(crate) fn set_limits(&mut self, limits: IdmpLimits, defaults: IdmpLimits) {
        let (added, duplicates) = (self.added, self.duplicates);
        *self = Producers { has_own_limits: limits != defaults, added, duplicates, ..Producers::new(limits) };
    }

    /// Returns true if the state affects later commands. Otherwise it holds only statistics, which do not justify a
    /// file format that Redis 7.0 cannot read.
    pub(crate) fn must_persist(&self) -> bool {
        self.has_own_limits || self.record_count > 0
    }

    pub(crate) fn record_count(&self) -> usize {
        self.record_count
    }

    /// Iterates over the producers in name order.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &Producer)> {
        self.by_name.iter().map(|(name, producer)| (&**name, producer))
    }

    /// Returns the id of the entry that `producer` added with `iid`.
    pub(crate) fn find(&self, producer: &[u8], iid: &[u8]) -> Option<StreamId> {
        self.by_name.get(producer)?.ids.get(iid).copied()
    }

    /// Adds a record. It replaces the producer's record with the same iid, or else its oldest if the producer is full.
    pub(crate) fn insert(&mut self, name: &[u8], iid: &[u8], id: StreamId) {
        let producer = match self.by_name.get_mut(name) {
            Some(producer) => producer,
            None => {
                self.name_bytes += name.len();
                self.by_age.push(Reverse((id.ms, name.into())));
                self.by_name.entry(name.into()).or_default()
            }
        };
        let replaced = match producer.ids.contains_key(iid) {
            true => producer.order.iter().position(|other| **other == *iid),
            false => (producer.order.len() as u64 >= self.limits.max_size).then_some(0),
        };
        match replaced {
            Some(index) => self.name_bytes -= producer.remove(index),
            None => self.record_count += 1,
        }
        producer.ids.insert(iid.into(), id);
        producer.order.push_back(iid.into());
        self.name_bytes += iid.len();
        self.added = self.added.wrapping_add(1);
    }

    /// Removes expired records, and the producers that they leave empty. Examines at most `budget` records and returns
    /// how many it examined.
    pub(crate) fn expire(&mut self, now: Millis, budget: usize) -> usize {
        let Ok(newest_expired) = u64::try_from(now.0 - self.limits.duration_secs as i64 * 1000) else { return 0 };
        let mut steps = 0;
        while steps < budget && self.by_age.peek().is_some_and(|Reverse((ms, _))| *ms <= newest_expired) {
            steps += 1;
            let Some(Reverse((_, name))) = self.by_age.pop() else { break };
            let producer = self.by_name.get_mut(&name).expect("each element of `by_age` has a producer");
            let oldest = |producer: &Producer| producer.records().next().map(|(_, id)| id.ms);
            if oldest(producer).is_some_and(|ms| ms <= newest_expired) {
                self.name_bytes -= producer.remove(0);
                self.record_count -= 1;
            }
            match oldest(producer) {
                Some(ms) => self.by_age.push(Reverse((ms, name))),
                None => {
                    self.name_bytes -= name.len();
                    self.by_name.remove(&name);
                }
            }
        }
        if self.by_age.len() < self.by_age.capacity() / 4 {
            self.by_age.shrink_to_fit();
        }
        steps
    }

    /// Estimates the heap usage in bytes. Each name and iid is stored twice.
    pub(crate) fn memory(&self) -> usize {
        let per_producer = size_of::<(Box<[u8]>, Producer)>() + size_of::<(u64, Box<[u8]>)>();
        let per_record = 2 * size_of::<Box<[u8]>>() + size_of::<StreamId>();
        size_of::<Producers>()
            + self.by_name.len() * per_producer
            + self.record_count * per_record
            + 2 * self.name_bytes
    }
}
