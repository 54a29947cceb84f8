//! [`Log`]: the entries of a stream in id order, with the stream's metadata.
//!
//! The last node is kept outside the map of sealed nodes, so appending needs no lookup and a short stream needs no map.
//! A node can be empty: trimming by MINID keeps a node whose last id, although deleted, is not below the threshold.
//! This matches Redis, and clients can observe the number of nodes.
//!
//! Invariants: nodes are ordered by their first id, and `length` is the total number of entries in all nodes.
//!
//! Counterpart in C Redis: the radix tree of `stream` in `t_stream.c`.

use std::collections::BTreeMap;

use super::id::StreamId;
use super::node::{Item, Node};
use super::radix;
use super::refs::DeletionSteps;
use super::walk::{Backward, Forward, Nodes};
use crate::ds::arena::DefragContext;
use crate::value::Limits;

/// The maximum size of an entry's fields and values in bytes.
const MAX_ITEM_BYTES: usize = 1 << 30;
/// If an entry of at least this many bytes starts a new node, space for the entry is allocated up front. A node of
/// the default size holds only one such entry.
const LARGE_ENTRY: usize = 2048;
/// The maximum initial capacity of other new nodes, which are sized like the previous node.
const MAX_INITIAL_CAPACITY: usize = 16 * 1024;
/// The maximum number of trimmed nodes that are freed immediately. If there are more, the caller receives them and
/// frees them in the background.
const MAX_SYNC_FREE_NODES: usize = 16;

#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The nodes are boxed, because the map allocates space for eleven values at once.
    sealed: BTreeMap<StreamId, Box<Node>>,
    tail: Option<Node>,
    pub(super) length: u64,
    pub(super) first_id: StreamId,
    pub(super) last_id: StreamId,
    pub(super) max_deleted_id: StreamId,
    pub(super) entries_added: u64,
}

/// The threshold of a trim operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimThreshold {
    /// MAXLEN: keep at most this many entries.
    MaxLen(u64),
    /// MINID: keep the entries with this id or a greater one.
    MinId(StreamId),
}

/// The result of [`Log::trim`].
#[derive(Debug, Default)]
pub struct Trimmed {
    pub(crate) removed: u64,
    /// The removed nodes, if there are many, for the caller to free in the background.
    pub(crate) garbage: Vec<Node>,
    /// The individual acknowledgements and deletions performed for DELREF or ACKED.
    pub(crate) steps: DeletionSteps,
}

impl Log {
    /// Returns the number of entries.
    pub fn len(&self) -> u64 {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns the id of the first entry, or `0-0` if the stream is empty.
    pub(crate) fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// Returns the last generated id.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// Returns the greatest id that XDEL has deleted.
    pub fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// Returns the number of entries ever added.
    pub fn entries_added(&self) -> u64 {
        self.entries_added
    }

    pub(crate) fn node_count(&self) -> usize {
        self.sealed.len() + usize::from(self.tail.is_some())
    }

    /// Reallocates the sealed node before the id that `cursor` encodes, or the last node if `cursor` is 0. Returns the
    /// next cursor. The cursor decreases, so that a growing stream cannot prolong the walk.
    pub(crate) fn reallocate(&mut self, cursor: u128, moves: &mut DefragContext) -> u128 {
        if cursor == 0 {
            self.tail.iter_mut().for_each(|tail| tail.reallocate(moves));
            return u128::MAX;
        }
        let end = StreamId { ms: (cursor >> 64) as u64, seq: cursor as u64 };
        let Some((first, node)) = self.sealed.range_mut(..end).next_back() else { return 0 };
        moves.reallocate_box(node);
        node.reallocate(moves);
        u128::from(first.ms) << 64 | u128::from(first.seq)
    }

    /// Returns the number of nodes that the radix tree in Redis 7.0 would have. Extrapolated for large streams.
    pub(crate) fn radix_nodes(&self) -> usize {
        const COUNTED: usize = 4096;
        let counted = radix::nodes(self.nodes().take(COUNTED).map(|node| node.first));
        match self.node_count() {
            ..=COUNTED => counted,
            more => counted + (more - COUNTED) * counted / COUNTED,
        }
    }

    /// Iterates over the nodes in id order.
    pub fn nodes(&self) -> Nodes<'_> {
        Nodes::new(self.sealed.range(..), self.tail.as_ref())
    }

    /// Iterates over the entries from `start` to `end`, inclusive.
    pub fn range(&self, start: StreamId, end: StreamId) -> Forward<'_> {
        Forward::new(self.nodes_from(start), start, end)
    }

    /// Iterates backwards over the entries from `end` to `start`, inclusive.
    pub fn range_back(&self, start: StreamId, end: StreamId) -> Backward<'_> {
        let tail = self.tail.as_ref().filter(|tail| tail.first <= end);
        Backward::new(Nodes::new(self.sealed.range(..=end), tail), start, end)
    }

    /// Iterates over the nodes, beginning with the one that would contain `start`.
    fn nodes_from(&self, start: StreamId) -> Nodes<'_> {
        match &self.tail {
            Some(tail) if tail.first <= start => Nodes::new(Default::default(), Some(tail)),
            tail => {
                let from = self.sealed.range(..=start).next_back().map_or(StreamId::MIN, |(first, _)| *first);
                Nodes::new(self.sealed.range(from..), tail.as_ref())
            }
        }
    }

    pub fn contains(&self, id: StreamId) -> bool {
        self.node_of(id).is_some_and(|node| node.find(id).is_some())
    }

    fn node_of(&self, id: StreamId) -> Option<&Node> {
        match &self.tail {
            Some(tail) if tail.first <= id => Some(tail),
            _ => self.sealed.range(..=id).next_back().map(|(_, node)| node.as_ref()),
        }
    }

    /// Returns the id of the last existing entry.
    pub(crate) fn last_entry_id(&self) -> Option<StreamId> {
        self.range_back(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id)
    }

    /// Returns the first id of the oldest node, even if that entry was deleted, or the maximum id if there are no
    /// nodes.
    pub(crate) fn edge_id(&self) -> StreamId {
        self.nodes().next().map_or(StreamId::MAX, |node| node.first)
    }

    /// Returns the id for an entry added at `now` (in ms), or `None` if the ids are exhausted.
    pub fn next_id(&self, now: u64) -> Option<StreamId> {
        if now > self.last_id.ms { Some(StreamId { ms: now, seq: 0 }) } else { self.last_id.next() }
    }

    /// Appends an entry, whose `id` must be greater than [`Log::last_id`]. Returns false if the entry is too large.
    pub fn append<'a>(&mut self, id: StreamId, item: impl Item<'a>, limits: &Limits) -> bool {
        debug_assert!(id > self.last_id);
        let item_bytes = item.clone().map(<[u8]>::len).sum::<usize>();
        if item_bytes > MAX_ITEM_BYTES {
            return false;
        }
        // The capacity for a new node, estimated from the previous one.
        let mut capacity = 0;
        let full = self.tail.take_if(|tail| tail.is_full(item_bytes, limits) || id <= tail.first);
        // Keep the old tail node unless it starts at or after the new id. Such a node is empty: XSETID lowered the last
        // id.
        if let Some(mut full) = full.filter(|full| id > full.first) {
            capacity = full.byte_len().min(MAX_INITIAL_CAPACITY);
            full.shrink();
            self.sealed.insert(full.first, Box::new(full));
        }
        if item_bytes >= LARGE_ENTRY {
            // Reserve a little extra, or appending the entry's last bytes would reallocate and copy the whole entry.
            capacity = item_bytes + item_bytes / 64 + 2 * item.len();
        }
        let names = item.clone().step_by(2).map(crate::ds::element::Elem::parse);
        let tail = self.tail.get_or_insert_with(|| Node::new(id, names, capacity));
        tail.append(id, item, item_bytes);
        self.length += 1;
        self.entries_added = self.entries_added.wrapping_add(1);
        self.last_id = id;
        if self.length == 1 {
            self.first_id = id;
        }
        true
    }

    /// Appends a loaded node. Returns false if its first id is not greater than that of the last node.
    pub(super) fn push_node(&mut self, node: Node) -> bool {
        if self.tail.as_ref().is_some_and(|tail| tail.first >= node.first) {
            return false;
        }
        if let Some(tail) = self.tail.replace(node) {
            self.sealed.insert(tail.first, Box::new(tail));
        }
        true
    }

    /// Deletes an entry. Returns false if it does not exist.
    pub fn delete(&mut self, id: StreamId) -> bool {
        self.delete_all(&[id]) > 0
    }

    /// Deletes the given entries and returns the number that existed. `ids` must be ascending, so that each node is
    /// compacted only once.
    pub(crate) fn delete_all(&mut self, mut ids: &[StreamId]) -> u64 {
        let (length, mut last) = (self.length, None);
        while let Some(id) = ids.first() {
            let in_tail = self.tail.as_ref().is_some_and(|tail| tail.first <= *id);
            let node = match in_tail {
                true => self.tail.as_mut(),
                false => self.sealed.range_mut(..=*id).next_back().map(|(_, node)| node.as_mut()),
            };
            let Some(node) = node else {
                ids = &ids[1..];
                continue;
            };
            let (here, rest) = ids.split_at(ids.partition_point(|id| *id <= node.last).max(1));
            ids = rest;
            let entries = node.len();
            let Some(last_removed) = node.remove_all(here) else { continue };
            last = Some(last_removed);
            self.length -= (entries - node.len()) as u64;
            if !node.is_empty() {
                continue;
            }
            let first = node.first;
            if in_tail {
                self.tail = self.sealed.pop_last().map(|(_, node)| *node);
            } else {
                self.sealed.remove(&first);
            }
        }
        if let Some(last) = last {
            self.max_deleted_id = self.max_deleted_id.max(last);
            self.find_first_id();
        }
        length - self.length
    }

    pub(super) fn find_first_id(&mut self) {
        self.first_id = self.range(StreamId::MIN, StreamId::MAX).next().map_or(StreamId::MIN, |entry| entry.id);
    }

    /// Removes the oldest entries down to `threshold`. With `approx` (the `~` option), only whole nodes are removed. A
    /// non-zero `limit` caps the number of removed entries and is checked per node.
    pub fn trim(&mut self, threshold: TrimThreshold, approx: bool, limit: u64) -> Trimmed {
        let mut done = Trimmed::default();
        while let Some(node) = self.first_node() {
            let entries = node.len() as u64;
            if matches!(threshold, TrimThreshold::MaxLen(max) if self.length <= max) {
                break;
            }
            if limit > 0 && done.removed + entries > limit {
                break;
            }
            let should_remove = match threshold {
                TrimThreshold::MaxLen(max) => self.length - entries >= max,
                TrimThreshold::MinId(min) => node.last < min,
            };
            if !should_remove {
                if !approx {
                    done.removed += self.trim_first_node(threshold);
                }
                break;
            }
            self.length -= entries;
            done.removed += entries;
            done.garbage.extend(self.pop_first_node());
        }
        if done.garbage.len() <= MAX_SYNC_FREE_NODES {
            done.garbage = Vec::new();
        }
        if self.length == 0 || done.removed > 0 {
            self.find_first_id();
        }
        done
    }

    fn first_node(&self) -> Option<&Node> {
        self.sealed.first_key_value().map(|(_, node)| node.as_ref()).or(self.tail.as_ref())
    }

    fn pop_first_node(&mut self) -> Option<Node> {
        self.sealed.pop_first().map(|(_, node)| *node).or_else(|| self.tail.take())
    }

    fn trim_first_node(&mut self, threshold: TrimThreshold) -> u64 {
        let length = self.length;
        let node = match self.sealed.first_entry() {
            Some(entry) => entry.into_mut().as_mut(),
            None => self.tail.as_mut().expect("the caller found a node"),
        };
        let mut removed = 0;
        node.trim(|id| {
            let should_remove = match threshold {
                TrimThreshold::MaxLen(max) => length - removed > max,
                TrimThreshold::MinId(min) => id < min,
            };
            removed += u64::from(should_remove);
            should_remove
        });
        self.length -= removed;
        removed
    }

    /// Implements XSETID: sets the last id and optionally the other counters. The caller must have validated them.
    pub(crate) fn set_ids(&mut self, last_id: StreamId, entries_added: Option<u64>, max_deleted_id: Option<StreamId>) {
        self.last_id = last_id;
        self.entries_added = entries_added.unwrap_or(self.entries_added);
        self.max_deleted_id = max_deleted_id.unwrap_or(self.max_deleted_id);
    }

    /// Returns true if no entry after `id` has been deleted or trimmed. A consumer group that reads on from `id` can
    /// then keep `entries_read` exact by incrementing it.
    pub(crate) fn has_no_gaps_after(&self, id: StreamId) -> bool {
        id >= self.first_id && (self.max_deleted_id.is_zero() || id > self.max_deleted_id)
    }

    /// Returns the number of entries after `id`, given that `read` entries were read up to it. Returns `None` if
    /// deletions in the middle of the stream make that unknown.
    pub(crate) fn entries_after(&self, id: StreamId, read: Option<i64>) -> Option<i64> {
        let added = self.entries_added as i64;
        if added == 0 || self.length == 0 {
            return Some(0);
        }
        if id < self.first_id && self.max_deleted_id < self.first_id {
            return Some(self.length as i64);
        }
        let read = read.filter(|_| self.max_deleted_id.is_zero() || id > self.max_deleted_id);
        Some(added.wrapping_sub(read.or_else(|| self.added_up_to(id))?).max(0))
    }

    /// Returns the number of entries ever added up to and including `id`, or `None` if that cannot be determined.
    pub(crate) fn added_up_to(&self, id: StreamId) -> Option<i64> {
        let added = self.entries_added as i64;
        if added == 0 {
            return Some(0);
        }
        if self.length > 0 && !id.is_zero() && id < self.max_deleted_id {
            return None;
        }
        if id >= self.last_id {
            return (id == self.last_id || (self.length == 0 && id <= self.last_id)).then_some(added);
        }
        if self.length == 0 {
            return Some(added);
        }
        if !self.max_deleted_id.is_zero() && self.max_deleted_id >= self.first_id {
            return None;
        }
        let before_first = added.wrapping_sub(self.length as i64);
        match id.cmp(&self.first_id) {
            std::cmp::Ordering::Less => Some(before_first),
            std::cmp::Ordering::Equal => Some(before_first + 1),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Estimates the heap usage in bytes from a sample of nodes.
    pub(crate) fn memory(&self) -> usize {
        /// The bytes per element of the `sealed` map. Doubled, because ascending inserts leave the B-tree nodes half
        /// full.
        const SLOT: usize = size_of::<(StreamId, Box<Node>)>() * 2;
        const SAMPLES: usize = 8;
        let sampled: usize = self.sealed.values().take(SAMPLES).map(|node| size_of::<Node>() + node.memory()).sum();
        let per_node = sampled / self.sealed.len().clamp(1, SAMPLES) + SLOT;
        self.sealed.len() * per_node + self.tail.as_ref().map_or(0, Node::memory)
    }
}
