//! [`Stream`]: entries with ascending ids, and the consumer groups that read them.
//!
//! The entries ([`Log`]) and the groups ([`Group`]) can be borrowed separately, because a group read iterates over the
//! former and modifies the latter. Suggested reading order: `id`, `node` (the bytes of a few entries), `log` (all
//! entries), `walk`, `group`, `producers` (XADD IDMP), and `serialize` and `load` (RDB).
//!
//! A node of about 100 entries has 72 bytes of metadata, and each entry has 4 to 6 bytes of overhead besides its
//! elements. Redis 7.0 uses at least 7 bytes per entry, plus one per element.
//!
//! Invariants: an empty stream keeps its key. Groups are sorted by name.
//!
//! Counterpart in C Redis: `stream.h` and the data structure code in `t_stream.c`.

mod group;
mod id;
mod load;
mod log;
mod node;
mod producers;
mod radix;
mod refs;
mod serialize;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::BTreeMap;

pub(crate) use group::{Consumer, ConsumerId, DELIVERIES_MAX, UNKNOWN};
pub use group::{Group, Pending};
pub(crate) use id::IdArg;
pub use id::StreamId;
pub(crate) use load::{StreamLoader, StreamMeta};
pub(crate) use log::Log;
pub use log::TrimThreshold;
pub(crate) use node::{Entry, Node};
pub(crate) use producers::{IdmpLimits, Producers};
pub(crate) use refs::{Deletion, DeletionSteps, RefPolicy};

use redstart_base::millis::Millis;

pub type Groups = BTreeMap<Box<[u8]>, Group>;

/// A stream value. It is boxed so that it does not enlarge `Value`.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    body: Box<Body>,
}

#[derive(Clone, Debug, Default)]
struct Body {
    log: Log,
    groups: Groups,
    /// `None` until the stream is used with idempotent producers.
    producers: Option<Box<Producers>>,
}

impl Stream {
    pub fn new() -> Stream {
        Stream::default()
    }

    /// Returns the stream's entries.
    #[inline]
    pub fn log(&self) -> &Log {
        &self.body.log
    }

    #[inline]
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.body.log
    }

    pub fn groups(&self) -> &Groups {
        &self.body.groups
    }

    pub fn groups_mut(&mut self) -> &mut Groups {
        &mut self.body.groups
    }

    /// Borrows the entries for reading and the groups for writing.
    pub(crate) fn split(&mut self) -> (&Log, &mut Groups) {
        (&self.body.log, &mut self.body.groups)
    }

    pub(crate) fn producers(&self) -> Option<&Producers> {
        self.body.producers.as_deref()
    }

    /// Returns the producer state if snapshots and AOF rewrites must include it.
    pub fn persistent_producers(&self) -> Option<&Producers> {
        self.producers().filter(|producers| producers.must_persist())
    }

    /// Returns the producer state, creating it with the limits `defaults` if needed.
    pub(crate) fn producers_or_create(&mut self, defaults: IdmpLimits) -> &mut Producers {
        self.body.producers.get_or_insert_with(|| Box::new(Producers::new(defaults)))
    }

    /// See [`Producers::expire`].
    pub(crate) fn expire_producer_records(&mut self, now: Millis, budget: usize) -> usize {
        self.body.producers.as_mut().map_or(0, |producers| producers.expire(now, budget))
    }

    /// Returns the number of entries that `group` has yet to read, or `None` if that cannot be determined.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        self.log().entries_after(group.last_id, Some(group.entries_read).filter(|read| *read != UNKNOWN))
    }

    /// Estimates the heap usage in bytes from a sample of nodes and groups.
    pub(crate) fn memory(&self) -> usize {
        const SAMPLES: usize = 16;
        let sampled = self.groups().iter().take(SAMPLES).map(|(name, group)| name.len() + group.memory());
        let groups = sampled.sum::<usize>() * self.groups().len() / self.groups().len().clamp(1, SAMPLES);
        size_of::<Body>() + self.log().memory() + groups + self.producers().map_or(0, Producers::memory)
    }

    /// Returns the approximate number of `free` calls needed to drop the stream.
    pub(crate) fn free_effort(&self) -> usize {
        /// The maximum number of consumer groups to examine. Each further group adds only 1 to the estimate, which is
        /// already high by then.
        const MAX_COUNTED_GROUPS: usize = 1024;
        let effort = |group: &Group| 1 + group.pending().len() + group.consumer_count();
        let counted: usize = self.groups().values().take(MAX_COUNTED_GROUPS).map(effort).sum();
        let records = self.producers().map_or(0, Producers::record_count);
        self.log().node_count() + records + counted + self.groups().len().saturating_sub(MAX_COUNTED_GROUPS)
    }
}
