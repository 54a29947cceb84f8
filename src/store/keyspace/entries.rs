//! [`Entries`]: the owner of one database's entries, as a hash table of thin pointers into a block arena.
//!
//! Entries are exposed only as the borrow-checked [`EntryRef`] and [`EntryMut`], so higher layers never handle raw
//! pointers.
//!
//! Invariants: every pointer in the table refers to an entry that [`entry::write`] initialised in a block from
//! `blocks`, and every live block is in the table. `external_count` is the number of entries that own memory outside
//! their block. Dropping visits the entries only if some memory is not part of the arena; otherwise the arena is freed as
//! a whole.
//!
//! Counterpart in C Redis: `db->dict`.
#![allow(unsafe_code)]

pub(super) mod compression;
mod hot_keys;
mod relocate;

use std::collections::VecDeque;
use std::ptr::NonNull;

use redstart_base::bytes::is_same;
use redstart_base::hash::HashSeed;
use redstart_base::rng::Rng;

use self::compression::Compression;
use super::by_slot::{FINGERPRINT_BITS, KeysBySlot, SLOTS, SlotOf, position_of};
use super::entry::{self, EntryCell, EntryRef, ExpireMeta, NewValue, RemovedValue, ValueBuf};
use crate::ds::arena::DefragContext;
use crate::ds::blocks::{Blocks, EvacuationBoundary};
use crate::ds::table::{BucketDraws, Handle, Slot, Table};
use crate::value::Value;

pub struct Entries {
    table: Table,
    blocks: Blocks,
    seed: HashSeed,
    external_count: usize,
    /// The number of arrays, which need a newer RDB version.
    arrays: usize,
    /// The allocated but unused bytes in all values: the sum of [`Value::spare_bytes`].
    spare_in_values: usize,
    /// The index of keys by hash slot. Present only in cluster mode.
    by_slot: Option<Box<(SlotOf, KeysBySlot)>>,
    compression: Option<Box<Compression>>,
}

/// Converts an entry's address to the handle stored in the table.
#[inline]
fn handle_of(at: NonNull<u8>) -> Handle {
    Handle::new(at.as_ptr() as usize as u64)
}

#[inline]
fn pointer_of(handle: Handle) -> NonNull<u8> {
    NonNull::new(handle.bits() as usize as *mut u8).expect("a handle is never zero")
}

/// Returns the entry that a handle points to.
///
/// # Safety
/// The handle must come from the table of the `Entries` that `compression` is borrowed from, and the entry must not
/// change while the result is in use.
#[inline]
unsafe fn entry_of(handle: Handle, compression: &Option<Box<Compression>>) -> EntryRef<'_> {
    // SAFETY: every handle in the table points to an initialised entry.
    unsafe { EntryRef::new(pointer_of(handle), compression) }
}

impl Entries {
    pub fn new(seed: HashSeed) -> Entries {
        Entries {
            table: Table::new(),
            blocks: Blocks::new(),
            seed,
            external_count: 0,
            arrays: 0,
            spare_in_values: 0,
            by_slot: None,
            compression: None,
        }
    }

    /// Returns an empty `Entries` with the same hash seed, cluster setting and compression mode.
    pub(crate) fn empty_like(&self) -> Entries {
        let mut fresh = Entries::new(self.seed);
        fresh.compression = Compression::new(self.compression_mode());
        if let Some(by_slot) = &self.by_slot {
            fresh.enable_slot_index(by_slot.0);
            fresh.hide_slots(&self.hidden_slots());
        }
        fresh
    }

    /// Enables the index of keys by hash slot. Panics unless the database is empty.
    pub(crate) fn enable_slot_index(&mut self, slot_of: SlotOf) {
        assert!(self.is_empty(), "the slot index must be enabled before the first key is added");
        self.by_slot = Some(Box::new((slot_of, KeysBySlot::default())));
    }

    /// Returns the hash slot of a key, or `None` outside cluster mode.
    pub fn slot_of(&self, key: &[u8]) -> Option<usize> {
        self.by_slot.as_ref().map(|by_slot| by_slot.0(key))
    }

    /// Returns the number of keys in a cluster hash slot.
    pub fn count_in_slot(&self, slot: usize) -> usize {
        self.by_slot.as_ref().map_or(0, |by_slot| by_slot.1.count(slot))
    }

    /// Returns up to `count` entries from a cluster hash slot.
    pub fn entries_in_slot(&self, slot: usize, count: usize) -> Vec<EntryRef<'_>> {
        /// The number of lookups by which the prefetch of a bucket precedes its use.
        const PREFETCH_DISTANCE: usize = 4;
        let Some((slot_of, keys)) = self.by_slot.as_deref() else { return Vec::new() };
        let fingerprints = keys.some_fingerprints(slot, count);
        let mut found = Vec::with_capacity(fingerprints.len());
        for equal in fingerprints.chunk_by(|a, b| a == b) {
            if let Some(ahead) = fingerprints.get(found.len() + PREFETCH_DISTANCE) {
                self.table.prefetch_bucket((*ahead).into());
            }
            // Each key has one fingerprint, so the rest of the bucket need not be hashed once this many are found.
            let end = found.len() + equal.len();
            self.visit_fingerprint((*slot_of, slot), equal[0], |entry| {
                found.push(entry);
                found.len() < end
            });
        }
        found
    }

    /// Calls `visit` for the entries of a slot that have this fingerprint, until it returns false.
    #[inline]
    fn visit_fingerprint<'a>(
        &'a self,
        (slot_of, slot): (SlotOf, usize),
        fingerprint: u32,
        mut visit: impl FnMut(EntryRef<'a>) -> bool,
    ) {
        self.table.for_each_candidate(fingerprint, FINGERPRINT_BITS, |handle| {
            // SAFETY: the handle comes from this table, which is borrowed with `self`.
            let entry: EntryRef<'a> = unsafe { entry_of(handle, &self.compression) };
            let has_fingerprint = self.seed.hash(entry.key()) as u32 & ((1 << FINGERPRINT_BITS) - 1) == fingerprint;
            !has_fingerprint || slot_of(entry.key()) != slot || visit(entry)
        });
    }

    /// Visits the entries of a cluster hash slot from the position `from` on, and subtracts them from `budget`. Returns
    /// the position of the next entry once the budget is used up, or `None` at the end of the slot. A key keeps its
    /// position, so a scan in several steps visits each key that exists throughout exactly once.
    pub fn scan_slot<'a>(
        &'a self,
        slot: usize,
        from: u64,
        budget: &mut u64,
        mut visit: impl FnMut(EntryRef<'a>),
    ) -> Option<u64> {
        let (slot_of, keys) = self.by_slot.as_deref().filter(|(_, keys)| keys.count(slot) > 0)?;
        let mut next = None;
        keys.fingerprints_from(slot, from, |fingerprint| {
            if *budget == 0 {
                next = Some(position_of(fingerprint));
                return false;
            }
            self.visit_fingerprint((*slot_of, slot), fingerprint, |entry| {
                *budget = budget.saturating_sub(1);
                visit(entry);
                true
            });
            true
        });
        next
    }

    /// Returns all entries in the hash slot of `key`. Returns `None` outside cluster mode, or if scanning the whole
    /// database would be faster.
    pub(crate) fn entries_in_slot_if_few(&self, key: &[u8]) -> Option<Vec<EntryRef<'_>>> {
        let slot = self.by_slot.as_ref()?.0(key);
        self.is_index_faster(self.count_in_slot(slot)).then(|| self.entries_in_slot(slot, usize::MAX))
    }

    /// Returns true if finding `count` keys through the slot index is faster than a scan of all keys.
    pub fn is_index_faster(&self, count: usize) -> bool {
        /// Finding one key through the slot index takes about as long as visiting this many keys in a full scan.
        const LOOKUP_COST: usize = 32;
        LOOKUP_COST * count <= self.len()
    }

    /// Hides the keys of exactly these hash slots. See [`Keyspace::hide_slots`](super::Keyspace::hide_slots).
    pub(super) fn hide_slots(&mut self, slots: &[usize]) {
        if let Some(by_slot) = &mut self.by_slot {
            by_slot.1.hide(slots);
        }
    }

    pub(super) fn hidden_slots(&self) -> Vec<usize> {
        self.by_slot.as_ref().map(|by_slot| by_slot.1.hidden_slots()).unwrap_or_default()
    }

    pub fn is_slot_hidden(&self, slot: usize) -> bool {
        self.by_slot.as_ref().is_some_and(|by_slot| by_slot.1.is_hidden(slot))
    }

    #[inline]
    pub fn is_hidden(&self, key: &[u8]) -> bool {
        self.by_slot.as_deref().is_some_and(|(slot_of, keys)| keys.hidden_len() > 0 && keys.is_hidden(slot_of(key)))
    }

    #[inline]
    pub(crate) fn hidden_len(&self) -> usize {
        self.by_slot.as_ref().map_or(0, |by_slot| by_slot.1.hidden_len())
    }

    pub fn visible_len(&self) -> usize {
        self.len() - self.hidden_len()
    }

    /// Returns the entries that are not hidden, through the slot index. Meant for a database with few such entries.
    pub(crate) fn iter_visible_slots(&self) -> impl Iterator<Item = EntryRef<'_>> {
        (0..SLOTS).filter(|slot| !self.is_slot_hidden(*slot)).flat_map(|slot| self.entries_in_slot(slot, usize::MAX))
    }

    /// Returns a random entry that is not hidden.
    pub(crate) fn random_visible(&self, rng: &mut Rng) -> Option<EntryRef<'_>> {
        /// The number of random entries to try, and of entries of one slot to choose from if all of those are hidden.
        const DRAWS: usize = 64;
        let visible = Some(self.visible_len()).filter(|count| *count > 0)?;
        let drawn =
            (0..DRAWS).filter_map(|_| self.random(|| rng.next_u64())).find(|entry| !self.is_hidden(entry.key()));
        drawn.or_else(|| {
            let (rank, mut passed) = (rng.index(visible), 0);
            let slot = (0..SLOTS).filter(|slot| !self.is_slot_hidden(*slot)).find(|slot| {
                passed += self.count_in_slot(*slot);
                passed > rank
            })?;
            let entries = self.entries_in_slot(slot, DRAWS);
            entries.get(rng.index(entries.len())).copied()
        })
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.seed.hash(key)
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    #[inline]
    fn slot(&self, hash: u64, key: &[u8]) -> Option<Slot> {
        // SAFETY: the handles come from this table, so they point to live entries.
        self.table.find(hash, |h| is_same(unsafe { entry_of(h, &self.compression) }.key(), key))
    }

    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<EntryRef<'_>> {
        let slot = self.slot(hash, key)?;
        // SAFETY: the handle comes from this table, which is borrowed with `self`.
        Some(unsafe { entry_of(slot.handle(), &self.compression) })
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<EntryMut<'_>> {
        let slot = self.slot(hash, key)?;
        let at = pointer_of(slot.handle());
        Some(EntryMut { entries: self, slot, at })
    }

    /// Returns the entry for `key`, or hands `self` back if the key does not exist.
    #[inline]
    pub(super) fn get_or_self(&mut self, hash: u64, key: &[u8]) -> Result<EntryMut<'_>, &mut Entries> {
        match self.slot(hash, key) {
            Some(slot) => Ok(EntryMut { at: pointer_of(slot.handle()), entries: self, slot }),
            None => Err(self),
        }
    }

    /// Returns the entry that a timing wheel record refers to. `partial` is the low 40 bits of the key's hash, and
    /// `record` is the record's id.
    pub(crate) fn by_record(&mut self, partial: u64, record: u16) -> Option<EntryMut<'_>> {
        // SAFETY: the handles come from this table, so they point to live entries.
        let predicate = |h| unsafe { entry_of(h, &self.compression) }.expire_meta().is_some_and(|s| s.record == record);
        let slot = self.table.find(partial, predicate)?;
        let at = pointer_of(slot.handle());
        Some(EntryMut { entries: self, slot, at })
    }

    /// Returns any entry with a TTL whose table bucket and hash tag bits match `partial`, the partial key hash in a
    /// timing wheel record. The record's id is not checked.
    pub(crate) fn find_volatile(&self, partial: u64) -> Option<EntryRef<'_>> {
        // SAFETY: the handles come from this table, so they point to live entries.
        let slot = self.table.find(partial, |h| unsafe { entry_of(h, &self.compression) }.expire_meta().is_some())?;
        // SAFETY: the handle comes from this table, which is borrowed with `self`.
        Some(unsafe { entry_of(slot.handle(), &self.compression) })
    }

    /// Returns the entry that satisfies `predicate`, given the low 40 bits of its key's hash (`partial`).
    pub(crate) fn find_by_hash(
        &mut self,
        partial: u64,
        predicate: impl Fn(EntryRef<'_>) -> bool,
    ) -> Option<EntryMut<'_>> {
        // SAFETY: the handles come from this table, so they point to live entries.
        let slot = self.table.find(partial, |h| predicate(unsafe { entry_of(h, &self.compression) }))?;
        let at = pointer_of(slot.handle());
        Some(EntryMut { entries: self, slot, at })
    }

    /// Inserts a key, which must not exist yet.
    #[inline(always)]
    pub fn insert(&mut self, hash: u64, key: &[u8], meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
        match self.compression {
            None => self.insert_verbatim(hash, key, meta, access, value),
            Some(_) => self.insert_compressing(hash, key, meta, access, value),
        }
    }

    fn insert_verbatim(&mut self, hash: u64, key: &[u8], meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
        self.external_count += value.owns_external() as usize;
        self.arrays += usize::from(value.is_array());
        self.spare_in_values += value.spare_bytes();
        let at = self.blocks.alloc(entry::encoded_len(key, meta.is_some(), &value));
        // SAFETY: the block is newly allocated with the required size, so it overlaps nothing.
        unsafe { entry::write(at, key, meta, access, value) };
        let seed = &self.seed;
        // SAFETY: the handles come from this table, so they point to live entries.
        self.table.insert(hash, handle_of(at), |h| seed.hash(unsafe { entry_of(h, &self.compression) }.key()));
        if let Some(by_slot) = &mut self.by_slot {
            by_slot.1.insert(by_slot.0(key), hash);
        }
    }

    #[inline]
    pub fn prefetch_bucket(&self, hash: u64) {
        self.table.prefetch_bucket(hash);
    }

    #[inline]
    pub fn prefetch_entry(&self, hash: u64) {
        self.table.prefetch_candidates(hash);
    }

    /// In cluster mode, prefetches the parts of the slot index that inserting these keys will touch.
    pub fn prefetch_slot_index<'a>(&self, keys: impl Iterator<Item = (&'a [u8], u64)>) {
        if let Some(by_slot) = &self.by_slot {
            by_slot.1.prefetch_inserts(keys.map(|(key, hash)| (by_slot.0(key), hash)));
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        // SAFETY: the handles come from this table, which is borrowed with `self`.
        self.table.iter().map(|h| unsafe { entry_of(h, &self.compression) })
    }

    /// Like [`Entries::iter`], for a caller that reads all entries in full, such as a snapshot. The small entries come
    /// first, in the order of their pages, so that their cost is about the same whether or not they fit in the CPU cache.
    pub fn iter_by_address(&self) -> impl Iterator<Item = EntryRef<'_>> {
        // SAFETY: every live block holds an initialised entry, and the arena is borrowed with `self`.
        let small = self.blocks.small_blocks().map(|at| unsafe { EntryRef::new(at, &self.compression) });
        small.chain(self.large_entries())
    }

    /// Returns true if [`Entries::iter_by_address`] reads the keys faster than [`Entries::iter`]. It finds the large
    /// entries through the table, which pays only if they are few.
    pub(crate) fn has_mostly_small_entries(&self) -> bool {
        self.blocks.large_blocks() <= self.len() / 16
    }

    /// Iterates over the entries that are too large for the arena's pages, and prefetches them.
    fn large_entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        /// An entry's first cache line, which holds its length, is prefetched first. The rest is prefetched this many
        /// entries later, and the entry is returned as many entries after that.
        const DISTANCE: usize = 8;
        let is_large = self.blocks.large_block_test();
        let handles = self.table.handles().filter(move |h| is_large(pointer_of(*h))).take(self.blocks.large_blocks());
        // SAFETY: the handles come from this table, which is borrowed with `self`.
        let mut entries = handles.inspect(|h| h.prefetch()).map(|h| unsafe { entry_of(h, &self.compression) });
        let mut window: VecDeque<EntryRef<'_>> = entries.by_ref().take(2 * DISTANCE).collect();
        std::iter::from_fn(move || {
            let next = window.pop_front()?;
            window.extend(entries.next());
            if let Some(upcoming) = window.get(DISTANCE) {
                upcoming.prefetch();
            }
            Some(next)
        })
    }

    /// Runs one step of SCAN: calls `visit` for each entry of a bucket. Returns the next cursor, or 0 at the end.
    pub fn scan<'a>(&'a self, cursor: u64, mut visit: impl FnMut(EntryRef<'a>)) -> u64 {
        // SAFETY: the handles come from this table, which is borrowed with `self`.
        let entry = |h| unsafe { entry_of(h, &self.compression) };
        self.table.scan_once(cursor, |h| self.hash(entry(h).key()), |h| visit(entry(h)))
    }

    /// Returns an approximately uniformly chosen entry. `random` supplies random bits.
    pub(crate) fn random(&self, random: impl FnMut() -> u64) -> Option<EntryRef<'_>> {
        // SAFETY: the handle comes from this table, which is borrowed with `self`.
        self.table.random(random).map(|h| unsafe { entry_of(h, &self.compression) })
    }

    /// Visits the entries of one random table bucket.
    pub(crate) fn sample_bucket(&self, draws: &mut BucketDraws, rng: &mut Rng, mut visit: impl FnMut(EntryRef<'_>)) {
        // SAFETY: the handles come from this table, which is borrowed with `self`.
        self.table.sample_bucket(draws, rng, |h| visit(unsafe { entry_of(h, &self.compression) }));
    }

    /// Returns an entry whose key has this 64-bit hash.
    pub(crate) fn with_hash(&self, hash: u64) -> Option<EntryRef<'_>> {
        // SAFETY: the handles come from this table, so they point to live entries.
        let slot = self.table.find(hash, |h| self.hash(unsafe { entry_of(h, &self.compression) }.key()) == hash)?;
        // SAFETY: the handle comes from this table, which is borrowed with `self`.
        Some(unsafe { entry_of(slot.handle(), &self.compression) })
    }

    /// Presizes the table for `expected` keys, before a file of known size is loaded.
    pub fn reserve(&mut self, expected: usize) {
        self.table.reserve(expected);
    }

    /// Performs up to `steps` bucket splits or merges that were deferred while resizing was paused. Returns true if
    /// more remain.
    pub(crate) fn rebalance(&mut self, steps: usize) -> bool {
        let seed = &self.seed;
        // SAFETY: the handles come from this table, so they point to live entries.
        self.table.rebalance(steps, |h| seed.hash(unsafe { entry_of(h, &self.compression) }.key()))
    }

    /// Runs one defragmentation step ([`Value::compact`]) on a large collection in the bucket at this SCAN cursor.
    /// Returns false if no collection there needs it.
    pub(crate) fn compact_value(&mut self, cursor: u64, percent: usize, moves: &mut DefragContext) -> bool {
        if self.spare_in_values == 0 {
            return false;
        }
        let mut shrunk = Vec::new();
        self.table.scan(cursor, |handle| {
            // SAFETY: the handles come from this table, so they point to live entries.
            let spare = unsafe { entry_of(handle, &self.compression) }.object().map_or(0, Value::spare_bytes);
            shrunk.extend((spare > 0).then_some((handle, spare)));
        });
        shrunk.into_iter().any(|(handle, before)| {
            // SAFETY: the entry belongs to this table, which is mutably borrowed.
            let mut cell = unsafe { EntryCell::from_ptr(pointer_of(handle)) };
            let value = cell.object_mut().expect("a value with spare bytes is heap-allocated");
            let stepped = value.compact(percent, moves);
            self.spare_in_values = self.spare_in_values - before + value.spare_bytes();
            stepped
        })
    }

    /// Defragments the bucket at this SCAN cursor by moving its entries out of sparsely used arena pages. Returns the
    /// next cursor.
    pub(crate) fn compact(&mut self, cursor: u64, boundary: &mut EvacuationBoundary, moves: &mut DefragContext) -> u64 {
        let next = moves.load_bucket(&self.table, cursor);
        for &handle in &moves.bucket {
            let at = pointer_of(handle);
            // SAFETY: the handles come from this table. Each entry moves at most once, and nothing else changes during
            // the loop.
            let entry: EntryRef<'_> = unsafe { entry_of(handle, &self.compression) };
            // SAFETY: the block came from this arena for an entry of this length.
            let Some(better) = (unsafe { self.blocks.alloc_for_relocation(at, entry.block_len(), boundary) }) else {
                continue;
            };
            // SAFETY: the new block has the same size. The old block is freed without dropping its contents, so
            // external allocations keep a single owner.
            unsafe { entry::copy_with_expire_meta(better, entry, entry.expire_meta()) };
            let slot = self.table.find(self.seed.hash(entry.key()), |other| other == handle);
            let slot = slot.expect("the handle was just read from the table");
            EntryMut { entries: self, slot, at }.move_to(better);
            moves.moved += 1;
        }
        next
    }

    /// Returns the first arena chunk that defragmentation should empty by moving its entries elsewhere.
    pub(crate) fn evacuation_boundary(&self) -> EvacuationBoundary {
        self.blocks.evacuation_boundary()
    }

    /// Returns the bytes used by entries that are small enough to be stored in arena pages. Defragmentation can move
    /// only these entries.
    pub(crate) fn small_bytes(&self) -> usize {
        self.blocks.small_bytes()
    }

    /// Pauses or resumes table resizing, to limit copy-on-write while a forked child is running.
    pub(crate) fn set_resize_paused(&mut self, paused: bool) {
        self.table.set_resize_paused(paused);
    }

    /// Returns the bytes allocated for the table, the arena and the slot index, plus the allocated but unused bytes in
    /// values.
    pub(crate) fn held_bytes(&self) -> usize {
        self.table.memory_usage() + self.blocks.held_bytes() + self.by_slot_bytes() + self.spare_in_values
    }

    /// Returns the approximate size of the slot index in bytes.
    pub fn by_slot_bytes(&self) -> usize {
        self.by_slot.as_ref().map_or(0, |by_slot| by_slot.1.memory_usage())
    }

    /// Returns the unused bytes in the entry arena and in the arenas of values.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.blocks.held_bytes() - self.blocks.used_bytes() + self.spare_in_values
    }

    pub fn table(&self) -> &Table {
        &self.table
    }

    pub(crate) fn has_arrays(&self) -> bool {
        self.arrays > 0
    }

    /// Returns true if the table has deferred resizing steps, or if values may be compressed.
    pub(super) fn has_periodic_work(&self) -> bool {
        self.table.needs_rebalance() || self.compression.is_some()
    }

    /// Returns true if some entries own memory outside the arena, so that dropping must visit every entry.
    pub fn needs_walk(&self) -> bool {
        self.external_count > 0 || self.blocks.large_blocks() > 0
    }
}

impl Drop for Entries {
    fn drop(&mut self) {
        if !self.needs_walk() {
            return;
        }
        for handle in self.table.iter() {
            let at = pointer_of(handle);
            // SAFETY: each entry is visited once and never read again. Small blocks are freed with the arena; a large
            // block is freed here, with the length it was allocated with.
            unsafe {
                let len = entry_of(handle, &self.compression).block_len();
                drop(EntryCell::from_ptr(at).take_external());
                if len > crate::ds::blocks::SMALL_MAX {
                    self.blocks.free(at, len);
                }
            }
        }
    }
}

/// A mutably borrowed entry. A modification may move the entry to another block, in which case the table is updated.
pub struct EntryMut<'a> {
    entries: &'a mut Entries,
    slot: Slot,
    at: NonNull<u8>,
}

impl<'a> EntryMut<'a> {
    #[inline]
    pub(super) fn is_hidden(&self) -> bool {
        self.entries.is_hidden(self.entry().key())
    }

    #[inline]
    fn cell(&mut self) -> EntryCell {
        // SAFETY: `entries` is mutably borrowed, so there is no other reference to the entry.
        unsafe { EntryCell::from_ptr(self.at) }
    }

    #[inline]
    pub(crate) fn entry(&self) -> EntryRef<'_> {
        // SAFETY: the entry lives while `entries` is borrowed and `self` is not changed.
        unsafe { EntryRef::new(self.at, &self.entries.compression) }
    }

    #[inline]
    pub(crate) fn into_entry(self) -> EntryRef<'a> {
        // SAFETY: the exclusive borrow is converted to a shared borrow with the same lifetime.
        unsafe { EntryRef::new(self.at, &self.entries.compression) }
    }

    /// Returns the entry, which cannot decompress its value, together with the compression state of its database.
    #[inline]
    fn with_compression(&mut self) -> Option<(EntryRef<'_>, &mut Compression)> {
        let compression = self.entries.compression.as_deref_mut()?;
        // SAFETY: the entry cannot change while `self` is borrowed, and is not part of `compression`.
        Some((unsafe { EntryRef::from_ptr(self.at) }, compression))
    }

    #[inline]
    pub(crate) fn set_access(&mut self, access: u32) {
        self.cell().set_access(access);
    }

    /// Overwrites an integer value in place. Returns false if the value is not an integer.
    #[inline]
    pub(crate) fn set_int(&mut self, value: i64) -> bool {
        self.cell().set_int(value)
    }

    /// Returns the heap-allocated collection, if the entry has one. After adding or removing members, the caller must
    /// call `update_spare_bytes` before any other use of the entry.
    pub(super) fn object_mut(&mut self) -> Option<&mut Value> {
        // SAFETY: the value is owned by the entry, which is mutably borrowed for as long as `self` is.
        self.cell().object_mut().map(|v| unsafe { &mut *std::ptr::from_mut(v) })
    }

    /// Updates the database's total of unused bytes in values after this value was modified in place. `before` is the
    /// value's previous [`Value::spare_bytes`].
    #[inline]
    pub(super) fn update_spare_bytes(&mut self, before: usize) {
        if let Some(now) = self.entry().object().map(Value::spare_bytes) {
            self.entries.spare_in_values = self.entries.spare_in_values - before + now;
        }
    }

    /// Calls `edit` on the string's heap buffer. An integer or inline string is first moved to such a buffer.
    pub(crate) fn edit_string<R>(&mut self, edit: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        if self.entry().external_len() == 0 {
            let buffer = self.entry().string(&mut ValueBuf::new()).expect("the value is a string").to_vec();
            let (meta, access) = (self.entry().expire_meta(), self.entry().access());
            self.release_dictionary();
            self.replace_verbatim(meta, access, NewValue::Owned(buffer));
        }
        self.cell().edit_buffer(edit).expect("the value was just given a buffer")
    }

    /// Replaces the entry's value, TTL and LRU/LFU bits. Returns the old value's heap allocations.
    #[inline(always)]
    pub(crate) fn replace(&mut self, meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) -> RemovedValue {
        match self.entries.compression {
            None => self.replace_verbatim(meta, access, value),
            Some(_) => self.replace_compressing(meta, access, value),
        }
    }

    /// Like [`EntryMut::replace`], but does not compress. The caller must have released the old value's dictionary.
    fn replace_verbatim(&mut self, meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) -> RemovedValue {
        match (self.entry().is_array(), value.is_array()) {
            (false, true) => self.entries.arrays += 1,
            (true, false) => self.entries.arrays -= 1,
            _ => {}
        }
        let capacity = Blocks::class_size(self.entry().block_len());
        if self.entry().expire_meta().is_some() == meta.is_some() {
            // SAFETY: we have exclusive access to the entry. The new value cannot point into an entry, because that
            // would require a shared borrow of `entries`.
            if unsafe { entry::overwrite_plain(self.at, capacity, access, &value) } {
                if let Some(meta) = meta {
                    self.cell().set_expire_meta(meta);
                }
                return RemovedValue::Plain;
            }
        }
        let removed = self.take_external();
        self.entries.external_count += value.owns_external() as usize;
        self.entries.spare_in_values += value.spare_bytes();
        self.rebuild(meta, access, value);
        removed
    }

    /// Sets or removes the expiry metadata. Adding or removing it changes the entry's size, so the entry moves to a new
    /// block.
    pub(crate) fn set_expire_meta(&mut self, meta: Option<ExpireMeta>) {
        match (self.entry().expire_meta(), meta) {
            (Some(_), Some(meta)) => self.cell().set_expire_meta(meta),
            (None, None) => {}
            _ => {
                let at = self.entries.blocks.alloc(entry::len_with_expire_meta(self.entry(), meta));
                // SAFETY: the new block has the required size. The old block is freed without dropping its contents, so
                // external allocations keep a single owner.
                unsafe { entry::copy_with_expire_meta(at, self.entry(), meta) };
                self.move_to(at);
            }
        }
    }

    /// Removes the key from the table. Returns its value's heap allocations.
    pub(crate) fn remove(self) -> RemovedValue {
        self.remove_and_release().0
    }

    /// Like [`EntryMut::remove`], but also returns the borrow of the `Entries`.
    pub(super) fn remove_and_release(mut self) -> (RemovedValue, &'a mut Entries) {
        self.entries.arrays -= usize::from(self.entry().is_array());
        self.release_dictionary();
        let removed = self.take_external();
        let len = self.entry().block_len();
        let entries = self.entries;
        if let Some(by_slot) = &mut entries.by_slot {
            // SAFETY: the block is not freed yet.
            let key = unsafe { EntryRef::from_ptr(self.at) }.key();
            by_slot.1.remove(by_slot.0(key), entries.seed.hash(key));
        }
        entries.table.remove(self.slot);
        // SAFETY: the block came from this arena for an entry of this length, and the table no longer points to it.
        unsafe { entries.blocks.free(self.at, len) };
        (removed, entries)
    }

    fn take_external(&mut self) -> RemovedValue {
        let removed = self.cell().take_external();
        self.entries.external_count -= !matches!(removed, RemovedValue::Plain) as usize;
        if let RemovedValue::Object(value) = &removed {
            self.entries.spare_in_values -= value.spare_bytes();
        }
        removed
    }

    /// Rewrites the entry in a new block of the right size. The caller must already have taken the heap allocations
    /// that the old value owns outside the block.
    fn rebuild(&mut self, meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
        let needed = entry::encoded_len(self.entry().key(), meta.is_some(), &value);
        let at = self.entries.blocks.alloc(needed);
        // SAFETY: the block is newly allocated. The key is read from the old block, which is freed afterwards.
        unsafe { entry::write(at, self.entry().key(), meta, access, value) };
        self.move_to(at);
    }

    /// Points the table at the entry's new block `at` and frees the old block, which must no longer own any heap
    /// allocation.
    fn move_to(&mut self, at: NonNull<u8>) {
        let old_len = self.entry().block_len();
        self.entries.table.replace(self.slot, handle_of(at));
        // SAFETY: the block came from this arena for an entry of this length, and the table now points to the new
        // block.
        unsafe { self.entries.blocks.free(self.at, old_len) };
        self.at = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the first byte of a key as its slot.
    fn slot_of(key: &[u8]) -> usize {
        key[0].into()
    }

    #[test]
    fn iteration_by_address_finds_each_entry_once() {
        for (seed, longest) in [(1, 40), (2, 600), (3, 5_000)] {
            let (mut rng, mut entries) = (Rng::new(seed), Entries::new(HashSeed::new(seed)));
            for step in 0..20_000 {
                let key = rng.below(4_000).to_le_bytes();
                let (hash, is_growing) = (entries.hash(&key), step / 5_000 % 2 == 0);
                match entries.get_mut(hash, &key) {
                    Some(entry) => drop(entry.remove()),
                    None if is_growing => {
                        entries.insert(hash, &key, None, 0, NewValue::Bytes(&vec![b'v'; rng.index(longest)]));
                    }
                    None => {}
                }
                if step % 500 == 0 {
                    let mut found: Vec<&[u8]> = entries.iter_by_address().map(|entry| entry.key()).collect();
                    let mut expected: Vec<&[u8]> = entries.iter().map(|entry| entry.key()).collect();
                    found.sort_unstable();
                    expected.sort_unstable();
                    assert_eq!(found, expected, "seed {seed}, step {step}");
                }
            }
        }
    }

    #[test]
    fn slot_index_finds_exactly_the_keys_of_each_slot() {
        let mut entries = Entries::new(HashSeed::new(3)).empty_like();
        entries.enable_slot_index(slot_of);
        let keys: Vec<Vec<u8>> = (0..5000u32).map(|n| [&[(n % 7) as u8][..], &n.to_le_bytes()].concat()).collect();
        for key in &keys {
            entries.insert(entries.hash(key), key, None, 0, NewValue::Bytes(key));
        }
        let is_kept = |key: &&Vec<u8>| key[0] != 2 && key[1].is_multiple_of(2);
        for key in keys.iter().filter(|key| !is_kept(key)) {
            entries.get_mut(entries.hash(key), key).expect("it was inserted").remove();
        }
        for slot in 0..8 {
            let mut expected: Vec<&[u8]> = keys.iter().filter(is_kept).map(|key| &key[..]).collect();
            expected.retain(|key| slot_of(key) == slot);
            expected.sort_unstable();
            let mut found: Vec<&[u8]> =
                entries.entries_in_slot(slot, usize::MAX).iter().map(|entry| entry.key()).collect();
            found.sort_unstable();
            assert_eq!((entries.count_in_slot(slot), found), (expected.len(), expected.clone()), "slot {slot}");
            assert_eq!(entries.entries_in_slot(slot, 5).len(), expected.len().min(5));
        }
        let fresh = entries.empty_like();
        assert_eq!((fresh.count_in_slot(1), fresh.by_slot.is_some()), (0, true));
    }
}
