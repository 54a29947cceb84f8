//! [`Group`]: a consumer group with its consumers and pending entries list (PEL).
//!
//! Invariants: every pending entry belongs to exactly one consumer and is also in that consumer's PEL. A [`ConsumerId`]
//! is valid until its consumer is removed.
//!
//! Counterpart in C Redis: `streamCG`, `streamConsumer`, `streamNACK`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::bytes::is_same;

use super::id::StreamId;

/// The value of [`Group::entries_read`] when it is not known how many entries a group has read.
pub const UNKNOWN: i64 = -1;

#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The last delivered id.
    pub last_id: StreamId,
    /// The number of entries that the group has read, or [`UNKNOWN`].
    pub entries_read: i64,
    pub(super) pending: BTreeMap<StreamId, Pending>,
    /// An index of the pending entries by delivery time, built on first use.
    by_time: Option<BTreeSet<(i64, StreamId)>>,
    consumers: Vec<Option<Consumer>>,
    /// The consumer ids, sorted by consumer name.
    order: Vec<ConsumerId>,
    free: Vec<ConsumerId>,
}

/// The index of a consumer within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerId(u32);

impl ConsumerId {
    /// The placeholder owner of a pending entry while its group is being loaded.
    pub(super) const NONE: ConsumerId = ConsumerId(u32::MAX);
}

/// An entry that was delivered but not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The time of the last delivery, in Unix milliseconds.
    pub delivery_time: i64,
    pub delivery_count: u64,
    pub consumer: ConsumerId,
}

/// The largest delivery count that a command can set. XNACK FATAL uses it to mark an entry that cannot be processed.
pub const DELIVERIES_MAX: u64 = i64::MAX as u64;

impl Pending {
    /// Returns the delivery count after one more delivery, saturating at `DELIVERIES_MAX`.
    pub(crate) fn next_delivery_count(&self) -> u64 {
        self.delivery_count.saturating_add(1).min(DELIVERIES_MAX)
    }
}

#[derive(Clone, Debug)]
pub struct Consumer {
    name: Box<[u8]>,
    /// The time of the consumer's last attempted read or claim, in Unix milliseconds.
    pub(crate) seen_time: i64,
    /// The time of the consumer's last successful read or claim, in Unix milliseconds. Negative if there was none.
    pub(crate) active_time: i64,
    pub(super) pending: BTreeSet<StreamId>,
}

impl Consumer {
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the ids in this consumer's PEL.
    pub fn pending(&self) -> &BTreeSet<StreamId> {
        &self.pending
    }
}

impl Group {
    pub fn new(last_id: StreamId, entries_read: i64) -> Group {
        Group { last_id, entries_read, ..Group::default() }
    }

    /// Returns the group's PEL, sorted by id.
    pub fn pending(&self) -> &BTreeMap<StreamId, Pending> {
        &self.pending
    }

    /// Returns the delivery times and ids of the pending entries, earliest first. Builds the index on first use.
    pub(crate) fn by_time(&mut self) -> &BTreeSet<(i64, StreamId)> {
        let pending = &self.pending;
        self.by_time.get_or_insert_with(|| pending.iter().map(|(id, entry)| (entry.delivery_time, *id)).collect())
    }

    /// Updates the delivery time index for `id`. `from` is `None` for a new pending entry, and `to` is `None` for a
    /// removed one.
    fn update_time_index(&mut self, id: StreamId, from: Option<i64>, to: Option<i64>) {
        if let Some(by_time) = &mut self.by_time {
            if let Some(time) = from {
                by_time.remove(&(time, id));
            }
            by_time.extend(to.map(|time| (time, id)));
        }
    }

    pub(crate) fn consumer_count(&self) -> usize {
        self.order.len()
    }

    /// Iterates over the consumers, sorted by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.order.iter().map(|id| self.consumer(*id))
    }

    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        self.consumers[id.0 as usize].as_ref().expect("a consumer id is used only while its consumer exists")
    }

    pub(crate) fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        self.consumers[id.0 as usize].as_mut().expect("a consumer id is used only while its consumer exists")
    }

    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.order.binary_search_by(|id| self.consumer(*id).name().cmp(name))
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        self.search(name).ok().map(|at| self.order[at])
    }

    /// Sets a consumer's seen time. Returns false if there is no such consumer. Tries the index `hint` before it
    /// searches, and corrects it.
    #[inline]
    pub(crate) fn set_seen_time(&mut self, name: &[u8], hint: &mut u32, now: i64) -> bool {
        if !matches!(self.consumers.get(*hint as usize), Some(Some(consumer)) if is_same(&consumer.name, name)) {
            let Some(id) = self.find(name) else { return false };
            *hint = id.0;
        }
        self.consumer_mut(ConsumerId(*hint)).seen_time = now;
        true
    }

    /// Adds a consumer with `now` as its seen time. Returns `None` if the name is already in use.
    pub fn add_consumer(&mut self, name: &[u8], now: i64) -> Option<ConsumerId> {
        let at = self.search(name).err()?;
        let consumer = Consumer { name: name.into(), seen_time: now, active_time: -1, pending: BTreeSet::new() };
        let id = match self.free.pop() {
            Some(id) => id,
            None => {
                self.consumers.push(None);
                ConsumerId(self.consumers.len() as u32 - 1)
            }
        };
        self.consumers[id.0 as usize] = Some(consumer);
        self.order.insert(at, id);
        Some(id)
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries, or `None` if the consumer does
    /// not exist.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let at = self.search(name).ok()?;
        let id = self.order.remove(at);
        let consumer = self.consumers[id.0 as usize].take().expect("the consumer was just found");
        self.free.push(id);
        for id in &consumer.pending {
            let before = self.pending.remove(id);
            self.update_time_index(*id, before.map(|pending| pending.delivery_time), None);
        }
        Some(consumer.pending.len())
    }

    /// Adds `id` to the PEL with a delivery count of 1. Used for a first delivery, and for a repeated one after XGROUP
    /// SETID has lowered the group's last id.
    pub fn deliver(&mut self, id: StreamId, consumer: ConsumerId, now: i64) -> Pending {
        let pending = Pending { delivery_time: now, delivery_count: 1, consumer };
        self.set_pending(id, pending);
        pending
    }

    /// Inserts or replaces the PEL entry for `id`, transferring it from any previous consumer.
    pub fn set_pending(&mut self, id: StreamId, pending: Pending) {
        let before = self.pending.insert(id, pending);
        self.update_time_index(id, before.map(|before| before.delivery_time), Some(pending.delivery_time));
        match before {
            Some(before) if before.consumer == pending.consumer => return,
            Some(before) => {
                self.consumer_mut(before.consumer).pending.remove(&id);
            }
            None => {}
        }
        self.consumer_mut(pending.consumer).pending.insert(id);
    }

    /// Removes an entry from the PEL and returns it.
    pub fn acknowledge(&mut self, id: StreamId) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        self.update_time_index(id, Some(pending.delivery_time), None);
        self.consumer_mut(pending.consumer).pending.remove(&id);
        Some(pending)
    }

    /// Records another delivery of a pending entry to its current consumer.
    pub(crate) fn deliver_again(&mut self, id: StreamId, now: i64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            let before = std::mem::replace(&mut pending.delivery_time, now);
            pending.delivery_count = pending.next_delivery_count();
            self.update_time_index(id, Some(before), Some(now));
        }
    }

    /// Estimates the heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        /// The bytes per pending entry in the group's and the consumer's PEL together. Doubled, because ascending
        /// inserts leave the B-tree nodes half full.
        const PENDING: usize = (size_of::<StreamId>() * 2 + size_of::<Pending>()) * 2;
        const SAMPLES: usize = 16;
        let (sampled, count) = (self.consumers().take(SAMPLES), self.consumer_count());
        let names = sampled.map(|c| c.name.len()).sum::<usize>() * count / count.clamp(1, SAMPLES);
        let timed = self.by_time.as_ref().map_or(0, |ids| ids.len() * size_of::<(i64, StreamId)>() * 2);
        self.pending.len() * PENDING + timed + self.consumers.capacity() * size_of::<Option<Consumer>>() + names
    }
}
