//! `StreamLoader`: builds a stream from the decoded parts of an RDB file or a DUMP payload.
//!
//! The caller decodes the parts and passes them in file order. The loader rejects inconsistent input.
//!
//! Invariants: `finish` returns a valid stream, and memory use is proportional to the input size.
//!
//! Counterpart in C Redis: the stream part of `rdbLoadObject`.

use std::collections::btree_map::Entry as Slot;

use super::group::{ConsumerId, DELIVERIES_MAX, Group, Pending, UNKNOWN};
use super::id::StreamId;
use super::node::Node;
use super::serialize::Reason;
use super::{Log, Stream};

#[derive(Debug, Default)]
pub struct StreamLoader {
    log: Log,
    stream: Stream,
}

/// The stream metadata that follows the nodes in a file.
#[derive(Clone, Copy, Debug)]
pub struct StreamMeta {
    pub length: u64,
    pub last_id: StreamId,
    /// The maximum deleted id and the number of entries ever added. Absent in files from Redis 6.2 and earlier.
    pub added: Option<(StreamId, u64)>,
}

impl StreamLoader {
    pub fn new() -> StreamLoader {
        StreamLoader::default()
    }

    /// Validates and appends the next node.
    pub fn node(&mut self, first: StreamId, listpack: &[u8]) -> Result<(), Reason> {
        let node = Node::from_listpack(first, listpack)?;
        let before = self.log.last_id;
        let entries = node.len() as u64;
        let mut walk = std::iter::once(&node).flat_map(|node| {
            let (begin, end) = node.span();
            (begin < end).then(|| (node.entry(begin).0.id, node.entry(node.before(end)).0.id))
        });
        if let Some((first_entry, last_entry)) = walk.next() {
            if self.log.length > 0 && first_entry <= before {
                return Err("stream node IDs are not in ascending order");
            }
            self.log.last_id = last_entry;
        }
        self.log.length += entries;
        self.log.push_node(node).ok_or("stream node IDs are not in ascending order")
    }

    /// Returns the number of entries in the nodes so far.
    pub(crate) fn entry_count(&self) -> u64 {
        self.log.length
    }

    /// Validates and applies the metadata. Called after the last node.
    pub fn meta(&mut self, meta: StreamMeta) -> Result<(), Reason> {
        let log = &mut self.log;
        if meta.length != log.length {
            return Err("the stream length does not match the number of entries");
        }
        if log.length > 0 && meta.last_id < log.last_id {
            return Err("the stream's last ID is smaller than the ID of the last entry");
        }
        log.last_id = meta.last_id;
        (log.max_deleted_id, log.entries_added) = meta.added.unwrap_or((StreamId::MIN, meta.length));
        log.find_first_id();
        Ok(())
    }

    /// Adds a consumer group and returns a loader for its PEL and consumers. `entries_read` is absent in files from
    /// Redis 6.2 and earlier.
    pub fn group(
        &mut self,
        name: &[u8],
        last_id: StreamId,
        entries_read: Option<i64>,
    ) -> Result<GroupLoader<'_>, Reason> {
        let entries_read = entries_read.unwrap_or_else(|| self.log.added_up_to(last_id).unwrap_or(UNKNOWN));
        match self.stream.body.groups.entry(name.into()) {
            Slot::Occupied(_) => Err("duplicate consumer group name"),
            Slot::Vacant(slot) => Ok(GroupLoader { group: slot.insert(Group::new(last_id, entries_read)), owned: 0 }),
        }
    }

    pub fn finish(mut self) -> Stream {
        self.stream.body.log = self.log;
        self.stream
    }
}

/// The loader for one consumer group. It receives the group's PEL first, and then each consumer with its own PEL.
#[derive(Debug)]
pub struct GroupLoader<'a> {
    group: &'a mut Group,
    owned: usize,
}

impl GroupLoader<'_> {
    pub fn pending(&mut self, id: StreamId, delivery_time: i64, delivery_count: u64) -> Result<(), Reason> {
        let delivery_count = delivery_count.min(DELIVERIES_MAX);
        let pending = Pending { delivery_time, delivery_count, consumer: ConsumerId::NONE };
        match self.group.pending.insert(id, pending) {
            None => Ok(()),
            Some(_) => Err("duplicate ID in a group's PEL"),
        }
    }

    /// Adds a consumer. `active_time` is absent in files from Redis 7.0 and earlier.
    pub fn consumer(&mut self, name: &[u8], seen_time: i64, active_time: Option<i64>) -> Result<ConsumerId, Reason> {
        let id = self.group.add_consumer(name, seen_time).ok_or("Duplicate stream consumer detected")?;
        self.group.consumer_mut(id).active_time = active_time.unwrap_or(seen_time);
        Ok(id)
    }

    /// Assigns the pending entry `id` to `consumer`.
    pub fn assign(&mut self, consumer: ConsumerId, id: StreamId) -> Result<(), Reason> {
        let pending =
            self.group.pending.get_mut(&id).ok_or("a consumer's PEL entry is missing from the group's PEL")?;
        if pending.consumer != ConsumerId::NONE {
            return Err("Stream consumer PEL entry already has a consumer assigned");
        }
        pending.consumer = consumer;
        self.owned += 1;
        self.group.consumer_mut(consumer).pending.insert(id);
        Ok(())
    }

    /// Assigns a pending entry that has no consumer, because XNACK in Redis 8.8 released it. The entry goes to the
    /// consumer with the empty name, so that XCLAIM and XAUTOCLAIM can find it. XPENDING in Redis also shows such an
    /// entry with an empty name.
    pub(crate) fn assign_released(&mut self, id: StreamId) -> Result<(), Reason> {
        let unnamed = match self.group.find(b"") {
            Some(unnamed) => unnamed,
            None => self.consumer(b"", 0, Some(-1))?,
        };
        self.assign(unnamed, id)
    }

    pub fn finish(self) -> Result<(), Reason> {
        (self.owned == self.group.pending.len()).ok_or("a group's PEL entry has no consumer")
    }
}
