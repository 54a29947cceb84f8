//! Defragments what a database has allocated outside its arena: large entries, strings and collections.
//!
//! Counterpart in C Redis: `defragKey`.
#![allow(unsafe_code)]

use super::{Entries, EntryMut, entry_of, handle_of, pointer_of};
use crate::ds::arena::DefragContext;
use crate::ds::blocks::{SMALL_MAX, large_layout};
use crate::value::Value;

impl Entries {
    /// Reallocates the large entries and the strings of the bucket at this SCAN cursor, and passes the key of each
    /// collection outside its entry to `defer`. Returns the next cursor.
    pub(in crate::keyspace) fn reallocate_bucket(
        &mut self,
        cursor: u64,
        moves: &mut DefragContext,
        mut defer: impl FnMut(&[u8]),
    ) -> u64 {
        let next = self.table.reallocate_bucket(cursor, moves);
        while let Some(handle) = moves.bucket.pop() {
            // SAFETY: the handles come from this table, and each entry is visited once.
            let entry = unsafe { entry_of(handle, &self.compression) };
            if entry.object().is_some() {
                defer(entry.key());
            }
            let slot = self.table.find(self.hash(entry.key()), |other| other == handle);
            let slot = slot.expect("the handle was just read from the table");
            EntryMut { entries: self, slot, at: pointer_of(handle) }.reallocate(moves);
        }
        next
    }

    /// Runs one step of [`Value::reallocate`] if the key still holds a collection outside its entry. Returns the next
    /// cursor, or 0 at the end.
    pub(in crate::keyspace) fn reallocate_collection(
        &mut self,
        key: &[u8],
        cursor: u128,
        moves: &mut DefragContext,
    ) -> u128 {
        let Some(mut entry) = self.get_mut(self.hash(key), key) else { return 0 };
        let spare = entry.entry().object().map_or(0, Value::spare_bytes);
        let mut cell = entry.cell();
        if cursor == 0 {
            cell.reallocate_object_box(moves);
        }
        let next = cell.object_mut().map_or(0, |value| value.reallocate(cursor, moves));
        entry.update_spare_bytes(spare);
        next
    }
}

impl EntryMut<'_> {
    fn reallocate(mut self, moves: &mut DefragContext) {
        self.cell().with_unshared_buffer(|buffer| moves.reallocate_buffer(buffer));
        let len = self.entry().block_len();
        if len > SMALL_MAX {
            // SAFETY: the arena has forwarded a block of this length to the global allocator. Only the table refers to
            // it.
            let moved = unsafe { moves.reallocate(self.at, large_layout(len)) };
            self.entries.table.replace(self.slot, handle_of(moved));
        }
    }
}
