//! [`Dict`]: a hash table of byte records, used for large hashes (key and payload) and large sets (key only).
//!
//! Each record is one block, referenced from a [`Table`] of thin pointers. Every operation takes bounded time
//! regardless of the dict's size, except the migration to an arena described below.
//!
//! Invariants: every handle in the table points to a record initialised by `write_record`, in a block of the record's
//! `Blocks::class_size`. Records larger than [`SMALL_MAX`] bytes always belong to `large` and are freed with it. Other
//! records come from the arena if there is one, and otherwise from the global allocator. Dropping therefore visits the
//! records only if there is no arena.
//!
//! Counterpart in C Redis: the `dict` of `sds` under `OBJ_ENCODING_HT`, with three allocations per field.
//!
//! # Record layout
//! ```text
//! key length       1 byte; or 255 followed by 4 bytes
//! key
//! payload length   same format   } only in a dict with payloads
//! payload                        }
//! ```
//!
//! # The arena
//! The arena's 8-byte size classes waste less than the global allocator's, but each class needs its own 16 KiB page,
//! which is too much for a small dict. A dict therefore starts on the global allocator. It migrates once it has at
//! least `ARENA_LEN` records and they fill one page per size class on average. It always migrates at `ARENA_ALWAYS`
//! records, which keeps the migration well below a millisecond. [`Dict::compact`] releases memory after the dict
//! shrinks.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::NonNull;

use redstart_base::bytes::is_same;
use redstart_base::copy;
use redstart_base::hash::HashSeed;
use redstart_base::rng::Rng;

use super::arena::{Arena, DefragContext, Step};
use super::blocks::{Blocks, LargeBlocks, SMALL_MAX};
use super::table::{self, Handle, Slot, Table, TableStats};

/// The minimum number of records at which a dict may move its records from the global allocator to its own arena.
const ARENA_LEN: usize = 1000;
/// The number of records at which a dict always moves its records from the global allocator to its own arena.
const ARENA_ALWAYS: usize = 8192;
/// The size of an arena page in bytes.
const PAGE: usize = 16 * 1024;
/// The marker byte for a length that is stored in the next four bytes.
const LONG: u8 = u8::MAX;

/// A hash table of byte records. See the module documentation.
pub struct Dict {
    table: Table,
    seed: HashSeed,
    arena: Option<Box<Arena>>,
    /// The total size of the small records (up to `SMALL_MAX` bytes each) that come from the global allocator.
    small_bytes: usize,
    large: LargeBlocks,
    /// A bitmap of the arena size classes that this dict's records have fallen into so far.
    classes: u64,
    has_payloads: bool,
}

impl Dict {
    /// Creates an empty dict with payloads, without allocating.
    pub fn new(seed: HashSeed) -> Dict {
        Dict::of_kind(seed, true)
    }

    /// Creates an empty dict that stores only keys. Payloads take no space and read as empty.
    pub(crate) fn keys_only(seed: HashSeed) -> Dict {
        Dict::of_kind(seed, false)
    }

    /// Returns an empty dict with the same hash seed, which stores payloads only if this one does.
    pub(crate) fn empty_like(&self) -> Dict {
        Dict::of_kind(self.seed, self.has_payloads)
    }

    fn of_kind(seed: HashSeed, has_payloads: bool) -> Dict {
        Dict {
            table: Table::new(),
            seed,
            arena: None,
            small_bytes: 0,
            large: LargeBlocks::default(),
            classes: 0,
            has_payloads,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the hash of a key. It is valid for every dict with the same seed.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.seed.hash(key)
    }

    /// Returns the value (payload) stored with `key`. In a keys-only dict, that value is empty.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.get_hashed(self.hash(key), key)
    }

    /// Like [`get`](Dict::get), with a precomputed hash.
    #[inline]
    pub(crate) fn get_hashed(&self, hash: u64, key: &[u8]) -> Option<&[u8]> {
        let slot = self.slot(hash, key)?;
        Some(self.record(slot.handle()).payload(self.has_payloads))
    }

    #[inline]
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.slot(self.hash(key), key).is_some()
    }

    #[inline]
    pub(crate) fn contains_hashed(&self, hash: u64, key: &[u8]) -> bool {
        self.slot(hash, key).is_some()
    }

    /// Returns the first record with this hash that `predicate` accepts. For callers that have stored only a key's
    /// hash, not the key.
    pub fn find_by_hash(&self, hash: u64, mut predicate: impl FnMut(&[u8], &[u8]) -> bool) -> Option<(&[u8], &[u8])> {
        let mut is_match = |h| {
            let (key, payload) = self.record(h).parts(self.has_payloads);
            self.hash(key) == hash && predicate(key, payload)
        };
        let slot = self.table.find(hash, &mut is_match)?;
        Some(self.record(slot.handle()).parts(self.has_payloads))
    }

    /// Returns the payload of a key for in-place modification.
    #[cfg(test)]
    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut [u8]> {
        let slot = self.slot(self.hash(key), key)?;
        let payload = self.record(slot.handle()).payload(self.has_payloads);
        // SAFETY: the bytes are in a record of this dict, which is mutably borrowed, so no other reference to them
        // exists. The pointer has the exposed provenance of our own allocation, so it is writable.
        Some(unsafe { std::slice::from_raw_parts_mut(payload.as_ptr().cast_mut(), payload.len()) })
    }

    /// Inserts a key or replaces its payload. Returns true if the key is new.
    pub fn insert(&mut self, key: &[u8], payload: &[u8]) -> bool {
        self.insert_hashed(self.hash(key), key, payload)
    }

    /// Like [`insert`](Dict::insert), with a precomputed hash.
    pub(crate) fn insert_hashed(&mut self, hash: u64, key: &[u8], payload: &[u8]) -> bool {
        debug_assert!(self.has_payloads || payload.is_empty(), "a keys-only dict has no payloads");
        if let Some(slot) = self.slot(hash, key) {
            if self.has_payloads {
                self.overwrite(slot, key, payload);
            }
            return false;
        }
        if self.arena.is_none() && self.table.len() >= ARENA_LEN {
            self.consider_arena();
        }
        let at = self.add_record(key, payload);
        let seed = &self.seed;
        // SAFETY: handles of our own table point at live records.
        self.table.insert(hash, handle_of(at), |h| seed.hash(unsafe { Record::of(h) }.key()));
        true
    }

    /// Removes a key. Returns false if it did not exist.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_hashed(self.hash(key), key)
    }

    pub(crate) fn remove_hashed(&mut self, hash: u64, key: &[u8]) -> bool {
        let Some(slot) = self.slot(hash, key) else {
            return false;
        };
        let at = pointer_of(self.table.remove(slot));
        self.free_record(at);
        true
    }

    /// Iterates over all keys and payloads in arbitrary order.
    pub fn iter(&self) -> Iter<'_> {
        Iter { handles: self.table.iter(), has_payloads: self.has_payloads, life: PhantomData }
    }

    /// Runs one step of SCAN: calls `visit` for each record of a bucket. Returns the next cursor, or 0 at the end. See
    /// [`Table::scan`] for the guarantees.
    pub fn scan<'a>(&'a self, cursor: u64, mut visit: impl FnMut(&'a [u8], &'a [u8])) -> u64 {
        let rehash = |h| self.hash(self.record(h).key());
        self.table.scan_once(cursor, rehash, |h| {
            let (key, payload) = self.record(h).parts(self.has_payloads);
            visit(key, payload);
        })
    }

    /// Returns a uniformly chosen record.
    pub(crate) fn random(&self, rng: &mut Rng) -> Option<(&[u8], &[u8])> {
        let handle = self.table.random(|| rng.next_u64())?;
        Some(self.record(handle).parts(self.has_payloads))
    }

    /// Presizes an empty dict for `expected` records. Does nothing if the dict is not empty.
    pub(crate) fn reserve(&mut self, expected: usize) {
        self.table.reserve(expected);
        if self.is_empty() && expected >= ARENA_ALWAYS {
            self.arena.get_or_insert_default();
        }
    }

    /// Pauses or resumes table resizing, to limit copy-on-write while a forked child is running.
    pub fn set_resize_paused(&mut self, paused: bool) {
        self.table.set_resize_paused(paused);
    }

    /// Performs up to `steps` bucket splits or merges that were deferred while resizing was paused. Returns true if
    /// more remain.
    pub fn rebalance(&mut self, steps: usize) -> bool {
        let seed = &self.seed;
        // SAFETY: handles of our own table point at live records.
        self.table.rebalance(steps, |h| seed.hash(unsafe { Record::of(h) }.key()))
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        let arena = self.arena.as_ref().map_or(0, |arena| size_of::<Arena>() + arena.held_bytes());
        self.table.memory_usage() + arena + self.small_bytes + self.large.bytes()
    }

    /// Returns the arena bytes left unused by removed records.
    #[inline]
    pub(crate) fn spare_bytes(&self) -> usize {
        self.arena.as_ref().map_or(0, |arena| arena.spare_bytes())
    }

    /// Runs one defragmentation step if the arena bytes left unused by removed records are at least `percent` percent
    /// of the used bytes. Returns false if there is nothing to do.
    pub(crate) fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool {
        let Some(arena) = &mut self.arena else { return false };
        match arena.next_step(&self.table, percent, moves) {
            None => return false,
            Some(Step::RelocateBucket) => {}
            Some(Step::DropArena) => {
                self.leave_arena();
                return true;
            }
        }
        for &old in &moves.bucket {
            // SAFETY: the handle comes from this table and appears only once. Its record is read before its block is
            // freed.
            let record = unsafe { Record::of(old) };
            let len = record.len(self.has_payloads);
            // SAFETY: once there is an arena, every small block belongs to it. Large blocks are never relocated.
            let Some(new) = (unsafe { arena.relocate(record.at, len) }) else { continue };
            let slot = self.table.find(self.seed.hash(record.key()), |other| other == old);
            self.table.replace(slot.expect("the handle was just read from the table"), handle_of(new));
            // SAFETY: the table no longer points to the old block.
            unsafe { arena.free(record.at, len) };
            moves.moved += 1;
        }
        true
    }

    /// Reallocates what the bucket at this SCAN cursor has from the global allocator. Returns the next cursor. Unlike
    /// cloning, this keeps the order of iteration, on which a client that pairs HKEYS with HVALS relies.
    pub(crate) fn reallocate(&mut self, cursor: u64, moves: &mut DefragContext) -> u64 {
        let next = self.table.reallocate_bucket(cursor, moves);
        while let Some(old) = moves.bucket.pop() {
            let (at, len) = (pointer_of(old), self.record(old).len(self.has_payloads));
            if len > moves.largest_slab_block || len <= SMALL_MAX && self.arena.is_some() {
                continue;
            }
            let slot = self.table.find(self.hash(self.record(old).key()), |other| other == old);
            let new = self.allocate(len);
            // SAFETY: both blocks have `len` bytes, and the new one overlaps nothing.
            unsafe { new.copy_from_nonoverlapping(at, len) };
            self.table.replace(slot.expect("the handle was just read from the table"), handle_of(new));
            self.free_record(at);
            moves.moved += 1;
        }
        next
    }

    /// Returns the approximate number of `free` calls needed to drop the dict.
    pub(crate) fn free_effort(&self) -> usize {
        let small = match &self.arena {
            None => self.len() - self.large.count(),
            Some(arena) => arena.held_bytes() / (32 * PAGE),
        };
        self.table.free_effort() + small + self.large.count()
    }

    /// Returns the statistics for DEBUG HTSTATS-KEY.
    pub(crate) fn stats(&self) -> TableStats {
        self.table.stats()
    }

    #[inline]
    fn slot(&self, hash: u64, key: &[u8]) -> Option<Slot> {
        self.table.find(hash, |h| is_same(self.record(h).key(), key))
    }

    /// Returns the record for a handle from this dict's table.
    #[inline]
    fn record(&self, handle: Handle) -> Record<'_> {
        // SAFETY: handles from this table point to live records, which cannot change while the dict is borrowed.
        unsafe { Record::of(handle) }
    }

    /// Replaces the payload of the record in `slot`, in place if the size class stays the same.
    fn overwrite(&mut self, slot: Slot, key: &[u8], payload: &[u8]) {
        let at = pointer_of(slot.handle());
        let old_len = self.record(slot.handle()).len(true);
        let key_len = prefixed_len(key);
        if Blocks::class_size(old_len) == Blocks::class_size(key_len + prefixed_len(payload)) {
            // SAFETY: the record is mutably borrowed and the new payload fits in its block. `payload` is a separate
            // shared borrow, so it cannot overlap the block.
            unsafe { write_prefixed(at.add(key_len), payload) };
            return;
        }
        let moved = self.add_record(key, payload);
        self.table.replace(slot, handle_of(moved));
        self.free_record(at);
    }

    /// Allocates a block and writes a new record into it.
    fn add_record(&mut self, key: &[u8], payload: &[u8]) -> NonNull<u8> {
        let payload = self.has_payloads.then_some(payload);
        let len = prefixed_len(key) + payload.map_or(0, prefixed_len);
        let at = self.allocate(len);
        // SAFETY: the block is newly allocated with this length, so it overlaps nothing.
        unsafe { write_record(at, key, payload) };
        at
    }

    #[inline]
    fn allocate(&mut self, len: usize) -> NonNull<u8> {
        let size = Blocks::class_size(len);
        if len > SMALL_MAX {
            return self.large.alloc(size);
        }
        if let Some(arena) = &mut self.arena {
            return arena.alloc(len);
        }
        self.small_bytes += size;
        self.classes |= 1 << (size / 8 - 1);
        allocate_globally(size)
    }

    /// Frees a record that has been removed from the table.
    fn free_record(&mut self, at: NonNull<u8>) {
        // SAFETY: the record was just removed from the table and is still intact.
        let len = unsafe { Record::of(handle_of(at)) }.len(self.has_payloads);
        let size = Blocks::class_size(len);
        if len > SMALL_MAX {
            // SAFETY: a record longer than `SMALL_MAX` was allocated from `self.large`, and this one is no longer in
            // use.
            return unsafe { self.large.free(at) };
        }
        if let Some(arena) = &mut self.arena {
            // SAFETY: once there is an arena, every small block belongs to it. The block is no longer in use.
            return unsafe { arena.free(at, len) };
        }
        self.small_bytes -= size;
        // SAFETY: the block was allocated by `allocate_globally` with this size. Overwriting a record in place never
        // changes its size class.
        unsafe { dealloc(at.as_ptr(), layout(size)) }
    }

    /// Moves the records from the global allocator to an arena, if there are now enough of them for that to save
    /// memory.
    #[cold]
    fn consider_arena(&mut self) {
        let pages = self.classes.count_ones() as usize;
        if self.small_bytes < pages * PAGE && self.table.len() < ARENA_ALWAYS {
            return;
        }
        let mut arena = Box::<Arena>::default();
        let has_payloads = self.has_payloads;
        self.table.remap(|handle| {
            // SAFETY: the handle comes from this table, and its record is read before its block is freed.
            let len = unsafe { Record::of(handle) }.len(has_payloads);
            if len > SMALL_MAX {
                return handle;
            }
            let (old, new) = (pointer_of(handle), arena.alloc(len));
            // SAFETY: both blocks have `len` bytes and do not overlap. There was no arena, so the old block came from
            // the global allocator. The table is updated to point to the new block.
            unsafe {
                std::ptr::copy_nonoverlapping(old.as_ptr(), new.as_ptr(), len);
                dealloc(old.as_ptr(), layout(Blocks::class_size(len)));
            }
            handle_of(new)
        });
        self.small_bytes = 0;
        self.arena = Some(arena);
    }

    /// Moves the records from the arena back to the global allocator.
    fn leave_arena(&mut self) {
        let (arena, mut table) = (self.arena.take(), std::mem::take(&mut self.table));
        table.remap(|handle| {
            // SAFETY: the handle comes from this table, and the arena has not been dropped yet.
            let record = unsafe { Record::of(handle) };
            let (key, payload) = record.parts(self.has_payloads);
            if record.len(self.has_payloads) > SMALL_MAX { handle } else { handle_of(self.add_record(key, payload)) }
        });
        self.table = table;
        drop(arena);
    }
}

impl Drop for Dict {
    fn drop(&mut self) {
        if self.arena.is_some() {
            return;
        }
        for handle in self.table.iter() {
            // SAFETY: each record is visited once, before its block is freed, and never read again.
            let len = unsafe { Record::of(handle) }.len(self.has_payloads);
            if len <= SMALL_MAX {
                // SAFETY: without an arena, a small block comes from the global allocator and has the size of its
                // class.
                unsafe { dealloc(pointer_of(handle).as_ptr(), layout(Blocks::class_size(len))) }
            }
        }
    }
}

impl Clone for Dict {
    fn clone(&self) -> Dict {
        let mut copy = self.empty_like();
        copy.reserve(self.len());
        self.iter().for_each(|(key, payload)| _ = copy.insert(key, payload));
        copy
    }
}

impl std::fmt::Debug for Dict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dict").field("len", &self.len()).field("has_payloads", &self.has_payloads).finish()
    }
}

/// See [`Dict::iter`].
pub struct Iter<'a> {
    handles: table::Iter<'a>,
    has_payloads: bool,
    life: PhantomData<&'a Dict>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let handle = self.handles.next()?;
        // SAFETY: the handle comes from a dict that is borrowed for `'a`.
        let record: Record<'a> = unsafe { Record::of(handle) };
        Some(record.parts(self.has_payloads))
    }
}

/// A record (a key and an optional payload) borrowed from its dict. Only the dict knows whether its records have
/// payloads.
#[derive(Clone, Copy)]
struct Record<'a> {
    at: NonNull<u8>,
    life: PhantomData<&'a u8>,
}

impl<'a> Record<'a> {
    /// # Safety
    /// The handle must point to a record initialised by [`write_record`] that is neither modified nor freed during
    /// `'a`.
    #[inline]
    unsafe fn of(handle: Handle) -> Record<'a> {
        Record { at: pointer_of(handle), life: PhantomData }
    }

    /// Returns the start and end offsets of the bytes whose length prefix is at `offset`.
    #[inline]
    fn span(self, offset: usize) -> (usize, usize) {
        // SAFETY: `offset` is the position of a length prefix: 0, or the end of the key if there is a payload.
        unsafe {
            let field = self.at.add(offset);
            match field.read() {
                LONG => {
                    let len = u32::from_le_bytes(field.add(1).cast::<[u8; 4]>().read());
                    (offset + 5, offset + 5 + len as usize)
                }
                len => (offset + 1, offset + 1 + len as usize),
            }
        }
    }

    #[inline]
    fn bytes(self, (start, end): (usize, usize)) -> &'a [u8] {
        // SAFETY: `span` returns offsets inside the record, which is initialised and lives for `'a`.
        unsafe { std::slice::from_raw_parts(self.at.add(start).as_ptr(), end - start) }
    }

    #[inline]
    fn key(self) -> &'a [u8] {
        self.bytes(self.span(0))
    }

    #[inline]
    fn payload(self, exists: bool) -> &'a [u8] {
        if exists { self.bytes(self.span(self.span(0).1)) } else { &[] }
    }

    #[inline]
    fn parts(self, has_payload: bool) -> (&'a [u8], &'a [u8]) {
        (self.key(), self.payload(has_payload))
    }

    /// Returns the length of the whole record in bytes.
    #[inline]
    fn len(self, has_payload: bool) -> usize {
        let key_end = self.span(0).1;
        if has_payload { self.span(key_end).1 } else { key_end }
    }
}

#[inline]
fn handle_of(at: NonNull<u8>) -> Handle {
    Handle::new(at.as_ptr().expose_provenance() as u64)
}

#[inline]
fn pointer_of(handle: Handle) -> NonNull<u8> {
    NonNull::new(std::ptr::with_exposed_provenance_mut(handle.bits() as usize)).expect("a handle is never zero")
}

/// Returns the length of `bytes` including its length prefix.
#[inline]
fn prefixed_len(bytes: &[u8]) -> usize {
    bytes.len() + if bytes.len() < LONG as usize { 1 } else { 5 }
}

/// # Safety
/// `at` must be writable for the combined `prefixed_len` of `key` and `payload`, and must overlap neither of them.
#[inline]
unsafe fn write_record(at: NonNull<u8>, key: &[u8], payload: Option<&[u8]>) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let end = write_prefixed(at, key);
        if let Some(payload) = payload {
            write_prefixed(end, payload);
        }
    }
}

/// Writes `bytes` with a length prefix. Returns a pointer past the last byte written.
///
/// # Safety
/// `at` must be writable for `prefixed_len(bytes)` bytes and must not overlap `bytes`.
#[inline]
unsafe fn write_prefixed(at: NonNull<u8>, bytes: &[u8]) -> NonNull<u8> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let mut end = if bytes.len() < LONG as usize {
            at.write(bytes.len() as u8);
            at.add(1)
        } else {
            let len = u32::try_from(bytes.len()).expect("strings stay below 4 GiB");
            at.write(LONG);
            at.add(1).cast::<[u8; 4]>().write(len.to_le_bytes());
            at.add(5)
        };
        for piece in copy::pieces(bytes, end.as_ptr()) {
            std::ptr::copy_nonoverlapping(piece.as_ptr(), end.as_ptr(), piece.len());
            end = end.add(piece.len());
        }
        end
    }
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size, 8).expect("the size of data in memory fits in a layout")
}

fn allocate_globally(size: usize) -> NonNull<u8> {
    let layout = layout(size);
    // SAFETY: a block is never empty.
    NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout))
}

#[cfg(test)]
mod tests;
