//! [`Table`]: the SCAN-safe hash table behind the keyspace and large sets and hashes.
//!
//! The table stores [`Handle`]s: 48-bit numbers that are in practice thin pointers to entries. A lookup costs one cache
//! miss for the bucket and one for the entry, and the overhead is about ten bytes per key. The table resizes one bucket
//! at a time, so no insert is slow and there is never a second table. The caller supplies the hash and the equality
//! test with each call; the table prefetches handles but never dereferences or frees them. Only the low 40 bits of a
//! hash are used (32 for the bucket, 8 for the tag), so that [`super::wheel`], which stores 40 bits, can look up a key.
//!
//! Invariants (verified by `tests::check`): every node in a chain except the last is full. An overflow node holds at
//! least two entries. A free lane has tag 0.
//!
//! Counterpart in C Redis: `dict.c`.
//!
//! # Layout
//! A bucket is one cache line with nine lanes, each holding one entry. When a bucket overflows, its last lane points to
//! an overflow node. That node has the same layout, truncated to 32, 48 or 64 bytes for three, six or nine entries.
//! Most chains overflow by only one or two entries, so full-sized nodes would account for a third of the table's unused
//! space.
//! ```text
//!  byte 0          8    9      10       16            58       64
//!      +---+-- --+---+------+--------+--------+-- --+--------+
//!      | t0|     | t8| meta | handle0| handle1|     | handle8|
//!      +---+-- --+---+------+--------+--------+-- --+--------+
//!  t: bits 32..40 of the hash, with 0 mapped to 1; 0 = the lane is free or beyond the end of a short node
//!  meta: bit 7: handle8 is the address of a child node (t8 is 0 then); bits 0..4: lanes missing in a short node
//! ```
//! A lookup compares the first 16 bytes with the tag in one instruction. A handle is read as the upper 48 bits of an
//! 8-byte load that starts two bytes before it, so the load stays inside the node.
//!
//! # Resizing: linear hashing
//! With N buckets and `2^L <= N < 2^(L+1)`, a key is in bucket `hash mod 2^(L+1)` if that bucket exists, and otherwise
//! in `hash mod 2^L`. Bucket N is created by splitting bucket `N - 2^L`. Buckets therefore split in order, regardless
//! of which is fullest, and the load factor stays at `LOAD_EIGHTHS` at every size. A merge is the reverse and needs no
//! hashes, because tags do not depend on N. Buckets are stored in 64 KiB segments reached through a small directory, so
//! growth copies no buckets once the first segment has its full size.
#![allow(unsafe_code)]

mod walk;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::num::NonZeroU64;
use std::ptr::NonNull;

use super::arena::DefragContext;
pub use redstart_base::prefetch::prefetch;

pub(crate) use walk::BucketDraws;
pub(crate) use walk::Iter;
pub use walk::TableStats;

/// The load factor above which a bucket is split, in eighths of an entry per bucket (62 means 7.75 entries).
///
/// A higher value saves memory but puts more entries in overflow nodes, which cost a second cache miss. Measured at 0.6
/// / 1.0 / 1.2 million entries: 56 gives 10.6 / 10.3 / 10.6 bytes per entry with 13 / 10 / 13 % in overflow nodes, 62
/// gives 10.0 / 9.6 / 10.0 with 15 / 12 / 15 %, and 68 gives 9.4 / 9.4 / 9.4 with 17 / 18 / 17 %. The differences in
/// lookup time are within noise.
const LOAD_EIGHTHS: usize = 62;
/// The table shrinks by merging buckets when it has fewer than `SHRINK_EIGHTHS / 8` times the entries at which it would
/// grow.
const SHRINK_EIGHTHS: usize = 5;
/// While resizing is paused, the table still grows once it has this many times the entries at which it would normally
/// grow, and still shrinks once it has this many times fewer entries than those at which it would normally shrink.
const FORCE_RESIZE_FACTOR: usize = 3;
/// The number of buckets per segment. The bucket array is allocated in segments, so that growing it does not copy every
/// bucket.
const SEGMENT: usize = 1024;
const BUCKET_BYTES: usize = 64;
/// The maximum number of buckets, limited by the 32 hash bits that select a bucket.
const BUCKETS_MAX: usize = 1 << 31;
/// The number of entry slots (lanes) in a bucket or a full-sized overflow node. If the node overflows, its last lane
/// points to the next node instead.
const LANES: usize = 9;
const LAST: usize = LANES - 1;
const ALL_LANES: u32 = (1 << LANES) - 1;
/// The byte offsets of the fields within a bucket or overflow node.
const META: usize = 9;
const HANDLES: usize = 10;
const CHAINED: u8 = 0x80;
const MISSING_LANES: u8 = 0x0f;

/// The value stored in the table: a non-zero 48-bit number, usually the address of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Handle(NonZeroU64);

impl Handle {
    /// Panics if `bits` is zero or has more than 48 bits.
    #[inline]
    pub(crate) fn new(bits: u64) -> Handle {
        assert!(bits >> 48 == 0, "a handle has 48 bits");
        Handle(NonZeroU64::new(bits).expect("a handle is never zero"))
    }

    #[inline]
    pub(crate) fn bits(self) -> u64 {
        self.0.get()
    }

    /// Prefetches the cache line that this handle points to. Harmless if the handle is not a pointer.
    #[inline]
    pub(crate) fn prefetch(self) {
        prefetch(self.bits());
    }
}

/// The location of a handle in the table. Valid until the table is modified; a stale slot refers to another entry or
/// causes a panic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slot {
    handle: Handle,
    bucket: u32,
    /// The position within the bucket's chain, as `depth << 4 | lane`. `depth` selects the node (0 is the bucket
    /// itself), and `lane` selects the entry within that node.
    position: u32,
}

impl Slot {
    /// Returns the handle that the lookup found.
    #[inline]
    pub(crate) fn handle(self) -> Handle {
        self.handle
    }

    #[inline]
    fn lane(self) -> usize {
        (self.position & 15) as usize
    }
}

/// A linear hash table of handles. See the module documentation.
pub struct Table {
    /// The first segment of the bucket array. The pointer is dangling while `first_capacity` is 0.
    first: NonNull<u8>,
    /// The other segments of the bucket array, each with `SEGMENT` buckets.
    rest: Vec<NonNull<u8>>,
    len: usize,
    overflow_bytes: usize,
    /// The number of buckets (N in the module documentation).
    buckets: u32,
    /// The mask that selects a bucket from a hash: the smallest `2^k - 1` that is at least `buckets - 1`.
    mask: u32,
    first_capacity: u16,
    resize_paused: bool,
}

// SAFETY: the table owns only its nodes and treats handles as plain numbers. It never writes through `&Table`.
unsafe impl Send for Table {}

impl Default for Table {
    fn default() -> Table {
        Table::new()
    }
}

impl Table {
    /// Creates an empty table without allocating.
    pub(crate) const fn new() -> Table {
        Table {
            first: NonNull::dangling(),
            rest: Vec::new(),
            len: 0,
            overflow_bytes: 0,
            buckets: 0,
            mask: 0,
            first_capacity: 0,
            resize_paused: false,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn bucket_count(&self) -> usize {
        self.buckets as usize
    }

    /// Returns the heap usage in bytes.
    pub fn memory_usage(&self) -> usize {
        let segments = (self.first_capacity as usize + self.rest.len() * SEGMENT) * BUCKET_BYTES;
        segments + self.overflow_bytes + self.rest.capacity() * size_of::<NonNull<u8>>()
    }

    /// Returns the approximate cost of dropping the table, in calls to `free`. It includes each overflow node, each
    /// segment of the bucket array, and the scan of all buckets to find the overflow nodes.
    pub(crate) fn free_effort(&self) -> usize {
        const NODE_BYTES: usize = 40;
        const BUCKETS_PER_FREE: usize = 2;
        1 + self.rest.len() + self.overflow_bytes / NODE_BYTES + self.buckets as usize / BUCKETS_PER_FREE
    }

    /// Finds the entry with this hash for which `eq` returns true. About one lookup in 30 calls `eq` on a non-matching
    /// entry.
    #[inline(always)]
    pub(crate) fn find(&self, hash: u64, mut eq: impl FnMut(Handle) -> bool) -> Option<Slot> {
        if self.len == 0 {
            return None;
        }
        let bucket = self.index(hash);
        let tag = tag_of(hash);
        let mut node = self.bucket(bucket);
        let mut depth = 0;
        loop {
            let (mut matching, is_chained) = node.lanes_and_chain(tag);
            while matching != 0 {
                let lane = matching.trailing_zeros() as usize;
                let handle = node.handle(lane);
                if eq(handle) {
                    return Some(Slot { handle, bucket: bucket as u32, position: depth << 4 | lane as u32 });
                }
                matching &= matching - 1;
            }
            if !is_chained {
                return None;
            }
            node = node.child()?;
            depth += 1;
        }
    }

    /// Returns the handle currently in `slot`.
    #[inline]
    #[cfg(test)]
    pub(crate) fn get(&self, slot: Slot) -> Handle {
        self.node_of(slot).handle(slot.lane())
    }

    /// Replaces the handle in `slot` and returns the old one. The new handle's key must have the same hash.
    #[inline]
    pub(crate) fn replace(&mut self, slot: Slot, handle: Handle) -> Handle {
        let node = self.node_of(slot);
        let old = node.handle(slot.lane());
        node.set_handle(slot.lane(), handle);
        old
    }

    /// Inserts an entry without checking for duplicates. `rehash` must return the hash of any entry in the table. If
    /// the insert splits a bucket, `rehash` is called for about two buckets' worth of entries.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, handle: Handle, rehash: impl Fn(Handle) -> u64) {
        if self.len >= split_point(self.buckets as usize) {
            self.grow(rehash);
        }
        let node = self.bucket(self.index(hash));
        let free = node.free_lanes_of_bucket();
        if free != 0 {
            node.set(free.trailing_zeros() as usize, tag_of(hash), handle);
        } else {
            self.insert_overflow(node, tag_of(hash), handle);
        }
        self.len += 1;
    }

    /// Removes the entry in `slot` and returns its handle.
    #[inline]
    pub(crate) fn remove(&mut self, slot: Slot) -> Handle {
        let node = self.node_of(slot);
        let handle = node.handle(slot.lane());
        let bucket = self.bucket(slot.bucket as usize);
        if bucket.is_chained() {
            self.remove_chained(bucket, node, slot.lane());
        } else {
            node.clear(slot.lane());
        }
        self.len -= 1;
        // Even a paused table must shrink eventually, or eviction could never free the memory of its buckets.
        let merge_below = merge_point(self.buckets as usize);
        if self.len < merge_below && (!self.resize_paused || self.len * FORCE_RESIZE_FACTOR < merge_below) {
            self.rebalance_down(2);
        }
        handle
    }

    /// Pauses or resumes resizing, to limit copy-on-write while a forked child is running. A paused table is
    /// resized only when its load is outside the normal range by `FORCE_RESIZE_FACTOR`.
    pub(crate) fn set_resize_paused(&mut self, paused: bool) {
        self.resize_paused = paused;
    }

    /// Performs up to `steps` pending bucket splits or merges, for example after resizing was paused. Returns true if
    /// more remain.
    pub(crate) fn rebalance(&mut self, steps: usize, rehash: impl Fn(Handle) -> u64) -> bool {
        if self.resize_paused {
            return false;
        }
        for _ in 0..steps {
            if self.len == 0 || self.len < split_point(self.buckets as usize) {
                break;
            }
            self.split(&rehash);
        }
        self.rebalance_down(steps);
        self.len > split_point(self.buckets as usize) || self.len < merge_point(self.buckets as usize)
    }

    /// Returns true if `rebalance` would split or merge buckets, unless resizing is paused.
    pub(crate) fn needs_rebalance(&self) -> bool {
        let buckets = self.buckets as usize;
        self.len > 0 && self.len >= split_point(buckets) || self.len < merge_point(buckets)
    }

    /// Presizes an empty table for `expected` entries, for loading a file of known size. Does nothing if the table is
    /// not empty.
    pub(crate) fn reserve(&mut self, expected: usize) {
        if self.len > 0 || expected == 0 {
            return;
        }
        while split_point(self.buckets as usize) < expected && (self.buckets as usize) < BUCKETS_MAX {
            self.push_bucket();
        }
    }

    /// Reallocates the overflow nodes of the bucket at this SCAN cursor, and at cursor 0 the first segment. Loads the
    /// bucket's handles into `moves` and returns the next cursor.
    pub(crate) fn reallocate_bucket(&mut self, cursor: u64, moves: &mut DefragContext) -> u64 {
        if cursor == 0 {
            // SAFETY: `resize_first` allocated the segment with this layout, and nothing else points to it.
            self.first = unsafe { moves.reallocate(self.first, segment_layout(self.first_capacity as usize)) };
        }
        let mut parent = (self.buckets > 0).then(|| self.bucket(self.index(cursor)));
        while let Some(node) = parent {
            // SAFETY: `allocate_node` allocated the child with this layout, and only its parent points to it.
            parent = node.child().map(|old| Node(unsafe { moves.reallocate(old.0, node_layout(old.lane_count())) }));
            if let Some(child) = parent {
                node.link_child(child);
            }
        }
        moves.load_bucket(self, cursor)
    }

    /// Removes all entries and frees the table's memory. The caller must free whatever the handles point to.
    #[cfg(test)]
    pub(crate) fn clear(&mut self) {
        drop(self.take());
    }

    /// Replaces the table with an empty one and returns the old table, for example to free it on another thread.
    #[cfg(test)]
    pub(crate) fn take(&mut self) -> Table {
        let mut empty = Table::new();
        empty.resize_paused = self.resize_paused;
        std::mem::replace(self, empty)
    }

    /// Prefetches the bucket for this hash. This is step one of a batched lookup.
    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        if self.buckets != 0 {
            self.bucket(self.index(hash)).prefetch();
        }
    }

    /// Prefetches the bucket's first entry whose 8-bit hash tag matches `hash`. If no tag matches, prefetches the
    /// overflow node. This is step two of a batched lookup, after `prefetch_bucket`.
    #[inline]
    pub(crate) fn prefetch_candidates(&self, hash: u64) {
        if self.buckets == 0 {
            return;
        }
        let node = self.bucket(self.index(hash));
        // Avoid a branch: the bucket may still be loading, so a misprediction would stall and delay all later
        // prefetches. If no tag matches, use the bucket's last slot, which holds the address of the overflow node if
        // there is one.
        let lane = (node.lanes_with(tag_of(hash)).trailing_zeros() as usize).min(LAST);
        prefetch(node.handle_bits(lane));
    }

    /// Returns the bucket index for a hash.
    #[inline]
    fn index(&self, hash: u64) -> usize {
        let index = hash as u32 & self.mask;
        let folded = index & (self.mask >> 1);
        (if index >= self.buckets { folded } else { index }) as usize
    }

    #[inline]
    fn bucket(&self, index: usize) -> Node {
        debug_assert!(index < self.buckets as usize);
        let segment = if index < SEGMENT {
            self.first
        } else {
            // SAFETY: every bucket below `buckets` has a segment, and `index` is in range: `index()` and
            // `random_index()` return only valid indexes, `node_of` asserts it, and loops stop at `buckets`.
            unsafe { *self.rest.get_unchecked(index / SEGMENT - 1) }
        };
        // SAFETY: `index` is below `buckets`, so the segment contains this bucket.
        Node(unsafe { segment.add(index % SEGMENT * BUCKET_BYTES) })
    }

    /// Returns the node that contains `slot`. Panics if the slot is not occupied.
    #[inline]
    fn node_of(&self, slot: Slot) -> Node {
        assert!(slot.bucket < self.buckets, "stale slot");
        let mut node = self.bucket(slot.bucket as usize);
        for _ in 0..slot.position >> 4 {
            node = node.child().expect("a slot is used only until the table is modified");
        }
        assert!(node.used_lanes() & (1 << slot.lane()) != 0, "stale slot");
        node
    }

    /// Grows the table when an insert reaches the maximum load. Splits at most two buckets per call, so that after
    /// resizing was paused the table catches up without making any insert slow.
    #[inline(never)]
    fn grow(&mut self, rehash: impl Fn(Handle) -> u64) {
        if self.resize_paused && self.buckets > 0 && self.len < split_point(self.buckets as usize) * FORCE_RESIZE_FACTOR
        {
            return;
        }
        self.split(&rehash);
        if self.len >= split_point(self.buckets as usize) {
            self.split(&rehash);
        }
    }

    /// Appends a bucket, and moves into it the entries of one old bucket that now hash to the new one.
    ///
    /// Rehashing the old bucket's entries would cost one cache miss each. But buckets split in a fixed order, so each
    /// split prefetches for the following splits, several inserts in advance: the entries of the next bucket, and the
    /// cache line of the bucket after that.
    fn split(&mut self, rehash: &impl Fn(Handle) -> u64) {
        let new = self.buckets as usize;
        if new == 0 {
            return self.push_bucket();
        }
        if new == BUCKETS_MAX {
            return;
        }
        let bit = 1usize << new.ilog2();
        self.push_bucket();
        let (old, target) = (self.bucket(new - bit), self.bucket(new));
        let overflow = old.unlink_child();
        for lane in lanes(old.used_lanes()) {
            let handle = old.handle(lane);
            if rehash(handle) as usize & bit != 0 {
                target.set(target.free_lanes().trailing_zeros() as usize, old.tag(lane), handle);
                old.clear(lane);
            }
        }
        let mut next = overflow;
        while let Some(node) = next {
            for lane in lanes(node.used_lanes()) {
                let handle = node.handle(lane);
                let home = if rehash(handle) as usize & bit != 0 { target } else { old };
                self.insert_in_chain(home, node.tag(lane), handle);
            }
            next = node.child();
            self.free_node(node);
        }
        self.prefetch_splits(new + 1);
    }

    fn prefetch_splits(&self, new: usize) {
        let next = new - (1 << new.ilog2());
        for node in self.bucket(next).chain() {
            node.prefetch_entries();
        }
        let after_next = self.bucket(next + 1);
        after_next.prefetch();
    }

    /// Performs up to `steps` bucket merges while the table has fewer entries than its `merge_point`.
    fn rebalance_down(&mut self, steps: usize) {
        for _ in 0..steps {
            if self.buckets <= 1 || self.len >= merge_point(self.buckets as usize) {
                return;
            }
            self.merge();
        }
    }

    /// Moves the entries of the last bucket back to the bucket from which it was split.
    fn merge(&mut self) {
        let last = self.buckets as usize - 1;
        let home = self.bucket(last - (1 << last.ilog2()));
        let mut next = Some(self.bucket(last));
        while let Some(node) = next {
            for lane in lanes(node.used_lanes()) {
                self.insert_in_chain(home, node.tag(lane), node.handle(lane));
            }
            next = node.child();
            if node.0 != self.bucket(last).0 {
                self.free_node(node);
            }
        }
        self.pop_bucket();
    }

    /// Inserts an entry into a bucket's chain.
    fn insert_in_chain(&mut self, bucket: Node, tag: u8, handle: Handle) {
        let free = bucket.free_lanes_of_bucket();
        if free != 0 {
            bucket.set(free.trailing_zeros() as usize, tag, handle);
        } else {
            self.insert_overflow(bucket, tag, handle);
        }
    }

    /// Inserts an entry into the last node of a full bucket's chain. If that node is full, enlarges it or appends a new
    /// one.
    #[inline(never)]
    fn insert_overflow(&mut self, bucket: Node, tag: u8, handle: Handle) {
        let mut parent = bucket;
        let mut tail = bucket;
        while let Some(child) = tail.child() {
            (parent, tail) = (tail, child);
        }
        if tail.free_lanes() == 0 {
            if tail.lane_count() < LANES {
                tail = self.resize_node(parent, tail, tail.lane_count() + 3);
            } else {
                let child = self.allocate_node(3);
                child.set(0, tail.tag(LAST), tail.handle(LAST));
                tail.clear(LAST);
                tail.link_child(child);
                tail = child;
            }
        }
        tail.set(tail.free_lanes().trailing_zeros() as usize, tag, handle);
    }

    /// Removes an entry from a bucket that has overflow nodes. An entry from the chain's last node fills the gap, and
    /// that node is then shrunk or freed if possible.
    #[inline(never)]
    fn remove_chained(&mut self, bucket: Node, node: Node, lane: usize) {
        let mut parent = bucket;
        let mut tail = bucket;
        while let Some(child) = tail.child() {
            (parent, tail) = (tail, child);
        }
        node.clear(lane);
        if node.0 != tail.0 {
            let from = tail.used_lanes().trailing_zeros() as usize;
            node.set(lane, tail.tag(from), tail.handle(from));
            tail.clear(from);
        }
        match (tail.used_lanes().count_ones(), tail.lane_count()) {
            (1, _) => {
                let from = tail.used_lanes().trailing_zeros() as usize;
                parent.unlink_child();
                parent.set(LAST, tail.tag(from), tail.handle(from));
                self.free_node(tail);
            }
            (..=2, 4..) => drop(self.resize_node(parent, tail, 3)),
            (..=4, 7..) => drop(self.resize_node(parent, tail, 6)),
            _ => (),
        }
    }

    /// Replaces `tail`, the last overflow node of a chain, by a node with room for `lane_count` entries.
    fn resize_node(&mut self, parent: Node, tail: Node, lane_count: usize) -> Node {
        let other = self.allocate_node(lane_count);
        for (to, lane) in lanes(tail.used_lanes()).enumerate() {
            other.set(to, tail.tag(lane), tail.handle(lane));
        }
        parent.link_child(other);
        self.free_node(tail);
        other
    }

    /// Allocates an overflow node from the global allocator. That allocator has exact size classes for nodes and
    /// releases empty memory, so a dedicated pool is not needed.
    fn allocate_node(&mut self, lane_count: usize) -> Node {
        let layout = node_layout(lane_count);
        self.overflow_bytes += layout.size();
        // SAFETY: the layout has a non-zero size.
        let node = Node(allocated(unsafe { alloc(layout) }, layout));
        node.erase(layout.size());
        node.set_meta((LANES - lane_count) as u8);
        node
    }

    fn free_node(&mut self, node: Node) {
        let layout = node_layout(node.lane_count());
        self.overflow_bytes -= layout.size();
        // SAFETY: this is an overflow node that was allocated with the same layout, and the caller has unlinked it from
        // its chain.
        unsafe { dealloc(node.0.as_ptr(), layout) }
    }

    /// Appends an empty bucket, allocating space for it if needed.
    fn push_bucket(&mut self) {
        let new = self.buckets as usize;
        if new < SEGMENT {
            if new == self.first_capacity as usize {
                // Grow the bucket array's first segment by an eighth to a quarter, in steps that match the allocator's
                // size classes.
                let step = if new < 8 { 1 } else { (1 << new.ilog2()) / 4 };
                self.resize_first(new + step);
            }
        } else if new.is_multiple_of(SEGMENT) {
            let layout = full_segment_layout();
            // SAFETY: the layout has a non-zero size.
            self.rest.push(allocated(unsafe { alloc(layout) }, layout));
        }
        self.buckets += 1;
        self.mask = self.buckets.next_power_of_two() - 1;
        self.bucket(new).erase(BUCKET_BYTES);
    }

    /// Removes the last bucket, which must be empty. Frees its segment of the bucket array if no other bucket is in
    /// that segment.
    fn pop_bucket(&mut self) {
        self.buckets -= 1;
        self.mask = self.buckets.next_power_of_two() - 1;
        let buckets = self.buckets as usize;
        if buckets >= SEGMENT {
            if buckets.is_multiple_of(SEGMENT) {
                let segment = self.rest.pop().expect("the last bucket's segment");
                // SAFETY: allocated in `push_bucket` with this layout; no bucket is left in it.
                unsafe { dealloc(segment.as_ptr(), full_segment_layout()) }
            }
        } else if buckets * 2 <= self.first_capacity as usize {
            self.resize_first(buckets + buckets / 4);
        }
    }

    fn resize_first(&mut self, capacity: usize) {
        let (old, new) = (segment_layout(self.first_capacity as usize), segment_layout(capacity));
        let memory = if self.first_capacity == 0 {
            // SAFETY: the requested capacity is at least 1, so the layout has a non-zero size.
            unsafe { alloc(new) }
        } else {
            // SAFETY: `first` was allocated with `old`, and `new` has the same alignment and a non-zero size.
            unsafe { realloc(self.first.as_ptr(), old, new.size()) }
        };
        self.first = allocated(memory, new);
        self.first_capacity = capacity as u16;
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.overflow_bytes > 0 {
            for index in 0..self.buckets as usize {
                let mut next = self.bucket(index).child();
                while let Some(node) = next {
                    next = node.child();
                    self.free_node(node);
                }
            }
        }
        for segment in self.rest.drain(..) {
            // SAFETY: allocated in `push_bucket` with this layout.
            unsafe { dealloc(segment.as_ptr(), full_segment_layout()) }
        }
        if self.first_capacity > 0 {
            // SAFETY: allocated in `resize_first` with this layout.
            unsafe { dealloc(self.first.as_ptr(), segment_layout(self.first_capacity as usize)) }
        }
    }
}

/// A pointer to a live bucket or overflow node.
///
/// Its methods are safe within this module: a `Node` is created only from an existing bucket or from a node that was
/// just allocated or linked, and is never used after that memory is freed. A node has at least 32 bytes, and all of its
/// entry slots (lanes) are initialised. Callers pass only the indexes of lanes that the node has.
#[derive(Clone, Copy)]
struct Node(NonNull<u8>);

impl Node {
    /// Returns a bitmask of the node's entry slots (lanes) whose hash tag is `tag`. Tag 0 matches the free lanes, and
    /// also the lanes that a shortened overflow node lacks.
    #[inline(always)]
    fn lanes_with(self, tag: u8) -> u32 {
        self.lanes_and_chain(tag).0
    }

    /// Like [`Node::lanes_with`], but also returns whether an overflow node follows this node. That flag is the top bit
    /// of the byte after the tags, so one load yields both results.
    #[cfg(all(target_arch = "x86_64", target_feature = "sse2"))]
    #[inline(always)]
    fn lanes_and_chain(self, tag: u8) -> (u32, bool) {
        use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8};
        // SAFETY: a node has at least 32 initialised bytes, and the `cfg` guarantees SSE2.
        let (equal, highest) = unsafe {
            let tags = _mm_loadu_si128(self.0.as_ptr().cast());
            (_mm_movemask_epi8(_mm_cmpeq_epi8(tags, _mm_set1_epi8(tag as i8))), _mm_movemask_epi8(tags))
        };
        (equal as u32 & ALL_LANES, highest & (1 << META) != 0)
    }

    #[cfg(not(all(target_arch = "x86_64", target_feature = "sse2")))]
    #[inline(always)]
    fn lanes_and_chain(self, tag: u8) -> (u32, bool) {
        (self.lanes_with_portable(tag), self.is_chained())
    }

    /// Like `lanes_with`, without SIMD instructions.
    #[cfg(any(test, not(all(target_arch = "x86_64", target_feature = "sse2"))))]
    fn lanes_with_portable(self, tag: u8) -> u32 {
        (0..LANES).filter(|&lane| self.tag(lane) == tag).fold(0, |mask, lane| mask | 1 << lane)
    }

    #[inline]
    fn used_lanes(self) -> u32 {
        !self.lanes_with(0) & ALL_LANES
    }

    /// Returns a bitmask of the free entry slots (lanes) of a bucket. If the bucket has an overflow node, the last lane
    /// points to that node and is not free.
    #[inline]
    fn free_lanes_of_bucket(self) -> u32 {
        self.lanes_with(0) & !(u32::from(self.is_chained()) << LAST)
    }

    /// Returns a bitmask of the free entry slots (lanes) of a bucket or an overflow node of any size.
    fn free_lanes(self) -> u32 {
        let existing = (1 << self.lane_count()) - 1;
        self.free_lanes_of_bucket() & existing
    }

    fn lane_count(self) -> usize {
        LANES - (self.meta() & MISSING_LANES) as usize
    }

    #[inline]
    fn tag(self, lane: usize) -> u8 {
        // SAFETY: `lane` is below 9, and a node has at least 32 bytes.
        unsafe { self.0.add(lane).read() }
    }

    /// Returns the raw handle bits in the entry slot `lane`. A free slot yields whatever it held last.
    #[inline]
    fn handle_bits(self, lane: usize) -> u64 {
        // SAFETY: the 8-byte load covers the 6-byte handle and the two bytes before it. The node's header precedes the
        // first handle, so all eight bytes are inside the node.
        u64::from_le(unsafe { self.0.add(HANDLES - 2 + 6 * lane).cast::<u64>().read_unaligned() }) >> 16
    }

    #[inline]
    fn handle(self, lane: usize) -> Handle {
        let bits = self.handle_bits(lane);
        debug_assert!(bits != 0);
        // SAFETY: this lane holds an entry or the address of the next overflow node. `set_handle` wrote it, so it is
        // not zero.
        Handle(unsafe { NonZeroU64::new_unchecked(bits) })
    }

    #[inline]
    fn set_handle(self, lane: usize, handle: Handle) {
        // SAFETY: the access is in bounds as in `handle_bits`. The two bytes before the handle are written back
        // unchanged.
        unsafe {
            let at = self.0.add(HANDLES - 2 + 6 * lane).cast::<u64>();
            let before = u64::from_le(at.read_unaligned()) & 0xffff;
            at.write_unaligned((before | handle.bits() << 16).to_le());
        }
    }

    #[inline]
    fn set_tag(self, lane: usize, tag: u8) {
        // SAFETY: `lane` is below 9, and a node has at least 32 bytes.
        unsafe { self.0.add(lane).write(tag) }
    }

    #[inline]
    fn set(self, lane: usize, tag: u8, handle: Handle) {
        self.set_handle(lane, handle);
        self.set_tag(lane, tag);
    }

    #[inline]
    fn clear(self, lane: usize) {
        self.set_tag(lane, 0);
    }

    #[inline]
    fn meta(self) -> u8 {
        // SAFETY: `META` is inside the node's header.
        unsafe { self.0.add(META).read() }
    }

    fn set_meta(self, meta: u8) {
        // SAFETY: `META` is inside the node's header.
        unsafe { self.0.add(META).write(meta) }
    }

    fn erase(self, bytes: usize) {
        // SAFETY: callers pass a newly allocated node and its size.
        unsafe { self.0.write_bytes(0, bytes) }
    }

    #[inline]
    fn is_chained(self) -> bool {
        self.meta() & CHAINED != 0
    }

    #[inline]
    fn child(self) -> Option<Node> {
        if !self.is_chained() {
            return None;
        }
        NonNull::new(std::ptr::with_exposed_provenance_mut(self.handle(LAST).bits() as usize)).map(Node)
    }

    /// Links `child` as the next overflow node after this node. The node's last entry slot stores the link, so it must
    /// be free or hold the previous link.
    fn link_child(self, child: Node) {
        self.set_handle(LAST, Handle::new(child.0.as_ptr().expose_provenance() as u64));
        self.set_tag(LAST, 0);
        self.set_meta(self.meta() | CHAINED);
    }

    /// Unlinks the rest of the chain and returns it. The caller takes ownership of those nodes.
    fn unlink_child(self) -> Option<Node> {
        let child = self.child();
        self.set_meta(self.meta() & !CHAINED);
        child
    }

    /// Iterates over this node and the overflow nodes that follow it.
    fn chain(self) -> impl Iterator<Item = Node> {
        std::iter::successors(Some(self), |node| node.child())
    }

    #[inline]
    fn for_each(self, f: &mut impl FnMut(Handle)) {
        for lane in lanes(self.used_lanes()) {
            f(self.handle(lane));
        }
    }

    #[inline]
    fn prefetch(self) {
        prefetch(self.0.as_ptr() as u64);
    }

    #[inline]
    fn prefetch_entries(self) {
        for lane in lanes(self.used_lanes()) {
            self.handle(lane).prefetch();
        }
    }
}

/// Iterates over the indexes of the set bits in `mask`.
#[inline]
fn lanes(mut mask: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lane = mask.trailing_zeros() as usize;
        (mask != 0).then(|| {
            mask &= mask - 1;
            lane
        })
    })
}

/// Returns the 8-bit tag that is stored with an entry to filter lookups: bits 32..40 of the hash, with 0 mapped to 1.
/// The lower bits select the bucket.
#[inline]
fn tag_of(hash: u64) -> u8 {
    ((hash >> 32) as u8).max(1)
}

/// Returns the number of entries at which a table with this many buckets splits a bucket. Adding 2 lets a table with a
/// single bucket fill all nine entry slots before it splits.
#[inline]
fn split_point(buckets: usize) -> usize {
    if buckets == 0 { 0 } else { buckets * LOAD_EIGHTHS / 8 + 2 }
}

/// Returns the number of entries below which a table with this many buckets shrinks by merging two buckets.
#[inline]
fn merge_point(buckets: usize) -> usize {
    buckets.saturating_sub(1) * LOAD_EIGHTHS / 8 * SHRINK_EIGHTHS / 8
}

fn node_layout(lane_count: usize) -> Layout {
    Layout::from_size_align((lane_count / 3 + 1) * 16, 16).expect("a node is small and its alignment is a power of two")
}

/// Returns the layout of the segments after the first. The alignment makes them eligible for huge pages.
fn full_segment_layout() -> Layout {
    segment_layout(SEGMENT).align_to(4096).expect("the alignment is a power of two")
}

fn segment_layout(buckets: usize) -> Layout {
    Layout::from_size_align(buckets * BUCKET_BYTES, BUCKET_BYTES)
        .expect("a segment is at most 64 KiB and its alignment is a power of two")
}

fn allocated(memory: *mut u8, layout: Layout) -> NonNull<u8> {
    NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout))
}

#[cfg(test)]
mod tests;
