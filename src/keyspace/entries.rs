//! [`Entries`]: the keys of one database, owned: a table of thin pointers and the arena of blocks behind them.
//!
//! *Duty:* lend entries out under the borrow checker's eye ([`EntryRef`], [`EntryMut`]), so that nobody above this
//! file meets a pointer. *Does not know:* expiry rules, events, databases.
//! *Invariants:* every pointer in the table is an entry that [`entry::write`] filled in a block of `blocks`;
//! `outside` counts the entries that own memory beside their block. Dropping walks the entries only if there are
//! such; otherwise the arena goes as a whole.
//! *Counterpart in C Redis:* `db->dict`.
#![allow(unsafe_code)]

use std::ptr::NonNull;

use super::by_slot::{FINGERPRINT_BITS, KeysBySlot, SlotOf};
use super::entry::{self, EntryCell, EntryRef, ExpireMeta, NewValue, RemovedValue, View};
use crate::base::bytes::is_same;
use crate::base::hash::HashSeed;
use crate::ds::arena::DefragContext;
use crate::ds::blocks::{Blocks, EvacuationBoundary};
use crate::ds::table::{Handle, Slot, Table};
use crate::value::Value;

pub struct Entries {
    table: Table,
    blocks: Blocks,
    seed: HashSeed,
    external_count: usize,
    /// The sum of [`Value::spare_bytes`].
    spare_in_values: usize,
    /// On a node of a cluster.
    by_slot: Option<Box<(SlotOf, KeysBySlot)>>,
}

/// The handle that the table keeps of an entry.
#[inline]
fn handle_of(at: NonNull<u8>) -> Handle {
    Handle::new(at.as_ptr() as usize as u64)
}

#[inline]
fn pointer_of(handle: Handle) -> NonNull<u8> {
    NonNull::new(handle.bits() as usize as *mut u8).expect("a handle is never zero")
}

/// The entry behind a handle.
///
/// # Safety
/// The handle comes from the table of the `Entries` that is borrowed for `'a`.
#[inline]
unsafe fn entry_of<'a>(handle: Handle) -> EntryRef<'a> {
    // SAFETY: the module's invariant.
    unsafe { EntryRef::from_ptr(pointer_of(handle)) }
}

impl Entries {
    pub fn new(seed: HashSeed) -> Entries {
        Entries {
            table: Table::new(),
            blocks: Blocks::new(),
            seed,
            external_count: 0,
            spare_in_values: 0,
            by_slot: None,
        }
    }

    /// An empty set of entries under the same seed.
    pub fn empty_like(&self) -> Entries {
        let mut fresh = Entries::new(self.seed);
        if let Some(by_slot) = &self.by_slot {
            fresh.enable_slot_index(by_slot.0);
        }
        fresh
    }

    /// From now on, when there is no key yet, the keys of each slot can be told.
    pub fn enable_slot_index(&mut self, slot_of: SlotOf) {
        assert!(self.is_empty(), "keys are counted from the first on");
        self.by_slot = Some(Box::new((slot_of, KeysBySlot::default())));
    }

    /// Returns the hash slot of a key, or `None` outside cluster mode.
    pub fn slot_of(&self, key: &[u8]) -> Option<usize> {
        self.by_slot.as_ref().map(|by_slot| by_slot.0(key))
    }

    /// The number of keys in a slot of a cluster.
    pub fn count_in_slot(&self, slot: usize) -> usize {
        self.by_slot.as_ref().map_or(0, |by_slot| by_slot.1.count(slot))
    }

    /// Up to `count` entries of a slot of a cluster.
    pub fn entries_in_slot(&self, slot: usize, count: usize) -> Vec<EntryRef<'_>> {
        let mut found = Vec::new();
        let Some((slot_of, keys)) = self.by_slot.as_deref().filter(|_| count > 0) else { return found };
        keys.fingerprints(slot, |fingerprint| {
            self.table.for_each_candidate(fingerprint, FINGERPRINT_BITS, |handle| {
                // SAFETY: handles of our own table, borrowed with `self`.
                let entry: EntryRef<'_> = unsafe { entry_of(handle) };
                let has_fingerprint = self.seed.hash(entry.key()) as u32 & ((1 << FINGERPRINT_BITS) - 1) == fingerprint;
                if has_fingerprint && slot_of(entry.key()) == slot {
                    found.push(entry);
                }
            });
            found.len() < count
        });
        found.truncate(count);
        found
    }

    /// On a node of a cluster, all entries in the slot of this key, if that is quicker than to look at those of all slots.
    pub fn entries_in_slot_if_few(&self, key: &[u8]) -> Option<Vec<EntryRef<'_>>> {
        /// To find a key by its slot takes as long as to pass so many.
        const LOOKUP_COST: usize = 32;
        let slot = self.by_slot.as_ref()?.0(key);
        (LOOKUP_COST * self.count_in_slot(slot) <= self.len()).then(|| self.entries_in_slot(slot, usize::MAX))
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
        // SAFETY: handles of our own table.
        self.table.find(hash, |h| is_same(unsafe { entry_of(h) }.key(), key))
    }

    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<EntryRef<'_>> {
        let slot = self.slot(hash, key)?;
        // SAFETY: a handle of our table, borrowed with `self`.
        Some(unsafe { entry_of(slot.handle()) })
    }

    #[inline]
    pub fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<EntryMut<'_>> {
        let slot = self.slot(hash, key)?;
        let at = pointer_of(slot.handle());
        Some(EntryMut { entries: self, slot, at })
    }

    /// The entry of `key` for writing, or, if there is none, the entries themselves back.
    #[inline]
    pub(super) fn get_or_self(&mut self, hash: u64, key: &[u8]) -> Result<EntryMut<'_>, &mut Entries> {
        match self.slot(hash, key) {
            Some(slot) => Ok(EntryMut { at: pointer_of(slot.handle()), entries: self, slot }),
            None => Err(self),
        }
    }

    /// The entry with these low 40 bits of its hash whose stamp names `record`.
    pub fn by_record(&mut self, partial: u64, record: u16) -> Option<EntryMut<'_>> {
        // SAFETY: handles of our own table.
        let predicate = |h| unsafe { entry_of(h) }.expire_meta().is_some_and(|s| s.record == record);
        let slot = self.table.find(partial, predicate)?;
        let at = pointer_of(slot.handle());
        Some(EntryMut { entries: self, slot, at })
    }

    /// Some entry with a stamp whose hash begins like `partial`, as far as the table can tell: where a record of the
    /// wheel leads, whichever deadline it stands for.
    pub fn find_volatile(&self, partial: u64) -> Option<EntryRef<'_>> {
        // SAFETY: handles of our own table.
        let slot = self.table.find(partial, |h| unsafe { entry_of(h) }.expire_meta().is_some())?;
        // SAFETY: a handle of our table, borrowed with `self`.
        Some(unsafe { entry_of(slot.handle()) })
    }

    /// The entry with these low 40 bits of its hash that `is_it` recognises.
    pub fn find_by_hash(&mut self, partial: u64, predicate: impl Fn(EntryRef<'_>) -> bool) -> Option<EntryMut<'_>> {
        // SAFETY: handles of our own table.
        let slot = self.table.find(partial, |h| predicate(unsafe { entry_of(h) }))?;
        let at = pointer_of(slot.handle());
        Some(EntryMut { entries: self, slot, at })
    }

    /// Adds a key that is not there.
    pub fn insert(&mut self, hash: u64, key: &[u8], meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
        self.external_count += value.owns_external() as usize;
        self.spare_in_values += value.spare_bytes();
        let at = self.blocks.alloc(entry::encoded_len(key, meta.is_some(), &value));
        // SAFETY: a fresh block of the size needed overlaps nothing.
        unsafe { entry::write(at, key, meta, access, value) };
        let seed = &self.seed;
        // SAFETY: handles of our own table.
        self.table.insert(hash, handle_of(at), |h| seed.hash(unsafe { entry_of(h) }.key()));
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

    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        // SAFETY: handles of our own table, borrowed with `self`.
        self.table.iter().map(|h| unsafe { entry_of(h) })
    }

    /// One step of SCAN: calls `visit` for each entry of a bucket and returns the next cursor, 0 at the end.
    pub fn scan<'a>(&'a self, cursor: u64, mut visit: impl FnMut(EntryRef<'a>)) -> u64 {
        // SAFETY: handles of our own table, borrowed with `self`.
        self.table.scan(cursor, |h| visit(unsafe { entry_of(h) }))
    }

    /// A random entry, each about as likely as any other. `random` gives random bits.
    pub fn random(&self, random: impl FnMut() -> u64) -> Option<EntryRef<'_>> {
        // SAFETY: a handle of our own table, borrowed with `self`.
        self.table.random(random).map(|h| unsafe { entry_of(h) })
    }

    /// Visits up to `n` neighbouring entries for eviction; each entry is equally likely. `room` is scratch space.
    pub fn sample(
        &self,
        n: usize,
        random: impl FnMut() -> u64,
        scratch: &mut Vec<Handle>,
        mut visit: impl FnMut(EntryRef<'_>),
    ) {
        scratch.clear();
        self.table.sample(n, random, scratch);
        // SAFETY: handles of our own table, borrowed with `self`.
        scratch.iter().for_each(|&h| visit(unsafe { entry_of(h) }));
    }

    /// Room for so many keys at once, when a file of known size is about to be loaded.
    pub fn reserve(&mut self, expected: usize) {
        self.table.reserve(expected);
    }

    /// Some due splits or merges, after a time of holding back. `true`: there are more.
    pub fn rebalance(&mut self, steps: usize) -> bool {
        let seed = &self.seed;
        // SAFETY: handles of our own table.
        self.table.rebalance(steps, |h| seed.hash(unsafe { entry_of(h) }.key()))
    }

    /// A step for a large collection in the bucket at this SCAN cursor; see [`Value::compact`]. `false`: none needs one.
    pub fn compact_value(&mut self, cursor: u64, percent: usize, moves: &mut DefragContext) -> bool {
        if self.spare_in_values == 0 {
            return false;
        }
        let mut shrunk = Vec::new();
        self.table.scan(cursor, |handle| {
            // SAFETY: handles of our own table.
            let spare = unsafe { entry_of(handle) }.object().map_or(0, Value::spare_bytes);
            shrunk.extend((spare > 0).then_some((handle, spare)));
        });
        shrunk.into_iter().any(|(handle, before)| {
            // SAFETY: an entry of our own table, which is borrowed for writing.
            let mut cell = unsafe { EntryCell::from_ptr(pointer_of(handle)) };
            let value = cell.object_mut().expect("it had spare bytes");
            let stepped = value.compact(percent, moves);
            self.spare_in_values = self.spare_in_values - before + value.spare_bytes();
            stepped
        })
    }

    /// Moves entries of the bucket at this SCAN cursor out of sparse pages. Returns the next cursor.
    pub fn compact(&mut self, cursor: u64, boundary: &mut EvacuationBoundary, moves: &mut DefragContext) -> u64 {
        let next = moves.load_bucket(&self.table, cursor);
        for &handle in &moves.bucket {
            let at = pointer_of(handle);
            // SAFETY: handles of our own table. Each entry moves once, and nothing else changes meanwhile.
            let entry: EntryRef<'_> = unsafe { entry_of(handle) };
            // SAFETY: the block came from this arena for an entry of this length.
            let Some(better) = (unsafe { self.blocks.alloc_for_relocation(at, entry.block_len(), boundary) }) else {
                continue;
            };
            // SAFETY: a fresh block of the same size. The old one is freed unread, so that what lies outside is owned once.
            unsafe { entry::copy_with_expire_meta(better, entry, entry.expire_meta()) };
            let slot = self.table.find(self.seed.hash(entry.key()), |other| other == handle);
            let slot = slot.expect("the table has just shown it");
            EntryMut { entries: self, slot, at }.move_to(better);
            moves.moved += 1;
        }
        next
    }

    /// Where compacting begins to empty the arena.
    pub fn evacuation_boundary(&self) -> EvacuationBoundary {
        self.blocks.evacuation_boundary()
    }

    /// Bytes of the entries that can be moved.
    pub fn small_bytes(&self) -> usize {
        self.blocks.small_bytes()
    }

    /// Tells the table to put off growing and shrinking while a child process shares the memory.
    pub fn set_resize_paused(&mut self, paused: bool) {
        self.table.set_resize_paused(paused);
    }

    /// Bytes of table and arena held from the allocator, and what is spare in values.
    pub fn held_bytes(&self) -> usize {
        self.table.memory_usage() + self.blocks.held_bytes() + self.by_slot_bytes() + self.spare_in_values
    }

    /// About the bytes that it takes to know the keys of each slot.
    pub fn by_slot_bytes(&self) -> usize {
        self.by_slot.as_ref().map_or(0, |by_slot| by_slot.1.memory_usage())
    }

    /// Bytes of the arena that hold no entry at the moment, and those that members have left in the arenas of values.
    pub fn spare_bytes(&self) -> usize {
        self.blocks.held_bytes() - self.blocks.used_bytes() + self.spare_in_values
    }

    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Some entries own memory that does not go with the arena.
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
            // SAFETY: each entry is visited once and never read again. Small blocks go with the arena; a large one
            // is freed here, with the length that it was asked for.
            unsafe {
                let len = entry_of(handle).block_len();
                drop(EntryCell::from_ptr(at).take_external());
                if len > crate::ds::blocks::SMALL_MAX {
                    self.blocks.free(at, len);
                }
            }
        }
    }
}

/// An entry borrowed for writing. It may move to another block while it is changed; the table follows.
pub struct EntryMut<'a> {
    entries: &'a mut Entries,
    slot: Slot,
    at: NonNull<u8>,
}

impl<'a> EntryMut<'a> {
    #[inline]
    fn cell(&mut self) -> EntryCell {
        // SAFETY: `entries` is borrowed for writing, so nobody else reads the entry.
        unsafe { EntryCell::from_ptr(self.at) }
    }

    #[inline]
    pub fn entry(&self) -> EntryRef<'_> {
        // SAFETY: the entry lives while `entries` is borrowed and `self` is not changed.
        unsafe { EntryRef::from_ptr(self.at) }
    }

    #[inline]
    pub fn into_entry(self) -> EntryRef<'a> {
        // SAFETY: the exclusive borrow ends in a shared one of the same life.
        unsafe { EntryRef::from_ptr(self.at) }
    }

    #[inline]
    pub fn set_access(&mut self, access: u32) {
        self.cell().set_access(access);
    }

    /// Replaces an integer in place; `false` when the entry holds something else.
    #[inline]
    pub fn set_int(&mut self, value: i64) -> bool {
        self.cell().set_int(value)
    }

    /// Who may have added or removed members calls [`EntryMut::recount`] before anything else is done with the entry.
    pub(super) fn object_mut(&mut self) -> Option<&mut Value> {
        // SAFETY: the value is owned by the entry, which is borrowed for writing as long as `self` is.
        self.cell().object_mut().map(|v| unsafe { &mut *std::ptr::from_mut(v) })
    }

    /// The value has been changed where it lies; it had so many [spare bytes](Value::spare_bytes) before.
    #[inline]
    pub(super) fn update_spare_bytes(&mut self, before: usize) {
        if let Some(now) = self.entry().object().map(Value::spare_bytes) {
            self.entries.spare_in_values = self.entries.spare_in_values - before + now;
        }
    }

    /// Edits the value as a string of its own buffer, moving it there first if it lies in the entry.
    pub fn edit_string<R>(&mut self, edit: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let own = match self.entry().view() {
            View::Int(i) => {
                let mut digits = Vec::new();
                crate::base::num::write_i64(&mut digits, i);
                Some(digits)
            }
            View::Str(s) if self.entry().external_len() == 0 => Some(s.to_vec()),
            _ => None,
        };
        if let Some(buffer) = own {
            let (meta, access) = (self.entry().expire_meta(), self.entry().access());
            self.replace(meta, access, NewValue::Owned(buffer));
        }
        self.cell().edit_buffer(edit).expect("the value was just given a buffer")
    }

    /// Gives the entry another value and stamp; returns what the old value owned.
    pub fn replace(&mut self, meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) -> RemovedValue {
        let capacity = Blocks::class_size(self.entry().block_len());
        if self.entry().expire_meta().is_some() == meta.is_some() {
            // SAFETY: the entry is ours alone; a value on its way in never lies inside an entry (`New::Bytes` from
            // another entry would need a shared borrow of `entries`).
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

    /// Sets or removes the stamp; the block moves when it needs room for one, or gives it back.
    pub fn set_expire_meta(&mut self, meta: Option<ExpireMeta>) {
        match (self.entry().expire_meta(), meta) {
            (Some(_), Some(meta)) => self.cell().set_expire_meta(meta),
            (None, None) => {}
            _ => {
                let at = self.entries.blocks.alloc(entry::len_with_expire_meta(self.entry(), meta));
                // SAFETY: a fresh block of the size needed. The old one is freed unread, so that what lies outside is
                // owned once.
                unsafe { entry::copy_with_expire_meta(at, self.entry(), meta) };
                self.move_to(at);
            }
        }
    }

    /// Takes the key out of the table; returns what its value owned.
    pub fn remove(self) -> RemovedValue {
        self.remove_and_release().0
    }

    /// As [`EntryMut::remove`], and gives the entries back.
    pub(super) fn remove_and_release(mut self) -> (RemovedValue, &'a mut Entries) {
        let removed = self.take_external();
        let len = self.entry().block_len();
        let entries = self.entries;
        if let Some(by_slot) = &mut entries.by_slot {
            // SAFETY: the block is not freed yet.
            let key = unsafe { EntryRef::from_ptr(self.at) }.key();
            by_slot.1.remove(by_slot.0(key), entries.seed.hash(key));
        }
        entries.table.remove(self.slot);
        // SAFETY: the block came from this arena for an entry of this length; the table has forgotten it.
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

    /// Writes the entry anew in a block of the right size. The old value's outside memory is not looked at.
    fn rebuild(&mut self, meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
        let needed = entry::encoded_len(self.entry().key(), meta.is_some(), &value);
        let at = self.entries.blocks.alloc(needed);
        // SAFETY: a fresh block; the key is read from the old one, which is freed afterwards.
        unsafe { entry::write(at, self.entry().key(), meta, access, value) };
        self.move_to(at);
    }

    /// The entry is in this block from now on, and the old one is free. Nothing outside belongs to the old one any
    /// more.
    fn move_to(&mut self, at: NonNull<u8>) {
        let old_len = self.entry().block_len();
        self.entries.table.replace(self.slot, handle_of(at));
        // SAFETY: the block came from this arena for an entry of this length; the table now has the new one.
        unsafe { self.entries.blocks.free(self.at, old_len) };
        self.at = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first byte of a key is its slot.
    fn slot_of(key: &[u8]) -> usize {
        key[0].into()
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
