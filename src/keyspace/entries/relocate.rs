//! Defragments the allocations that are too large for the arena: large entries, strings and packed collections.
//!
//! Only the global allocator knows which of them lie in sparse slabs, so the server passes a function that moves them.
//!
//! Counterpart in C Redis: `defragKey`.
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use super::{Entries, EntryMut, entry_of, handle_of};
use crate::ds::arena::DefragContext;
use crate::ds::blocks::SMALL_MAX;
use crate::value::{Hash, Value};

/// A function that may move a block of the global allocator, given its address and size, and then returns the new address.
/// The caller must own the block, whose alignment must be at most 8.
pub type Relocate = unsafe fn(NonNull<u8>, usize) -> Option<NonNull<u8>>;

/// Returns true if the buffer was moved.
fn relocate_buffer(buffer: &mut Vec<u8>, relocate: Relocate) -> bool {
    let (len, capacity) = (buffer.len(), buffer.capacity());
    let Some(at) = NonNull::new(buffer.as_mut_ptr()).filter(|_| capacity > SMALL_MAX) else { return false };
    // SAFETY: the vector owns a block of `capacity` bytes, and is replaced below if the block moves.
    let Some(moved) = (unsafe { relocate(at, capacity) }) else { return false };
    // SAFETY: the new block has the size and the contents of the old one.
    let moved = unsafe { Vec::from_raw_parts(moved.as_ptr(), len, capacity) };
    // The old block is already free.
    let _ = ManuallyDrop::new(std::mem::replace(buffer, moved));
    true
}

/// Returns true if the value consists of one buffer, and that was moved.
fn relocate_collection(value: &mut Value, relocate: Relocate) -> bool {
    let Some((encoding, _)) = value.as_inline() else { return false };
    let mut buffer = std::mem::replace(value, Value::Hash(Hash::default())).into_buffer();
    let is_moved = relocate_buffer(&mut buffer, relocate);
    *value = Value::from_inline(encoding, buffer);
    is_moved
}

impl Entries {
    /// Offers the large allocations of the bucket at this SCAN cursor to `relocate`. Returns the next cursor.
    pub(in crate::keyspace) fn relocate_large(
        &mut self,
        cursor: u64,
        relocate: Relocate,
        moves: &mut DefragContext,
    ) -> u64 {
        let next = moves.load_bucket(&self.table, cursor);
        for &handle in &moves.bucket {
            // SAFETY: the handles come from this table, and each entry is visited once.
            let entry = unsafe { entry_of(handle, &self.compression) };
            let slot = self.table.find(self.hash(entry.key()), |other| other == handle);
            let slot = slot.expect("the handle was just read from the table");
            let entry = EntryMut { entries: self, slot, at: super::pointer_of(handle) };
            moves.moved += u64::from(entry.relocate(relocate));
        }
        next
    }
}

impl EntryMut<'_> {
    /// Returns true if the entry or its value was moved.
    fn relocate(mut self, relocate: Relocate) -> bool {
        let mut cell = self.cell();
        let is_value_moved = match cell.object_mut() {
            Some(value) => relocate_collection(value, relocate),
            None => cell.with_unshared_buffer(|buffer| relocate_buffer(buffer, relocate)) == Some(true),
        };
        let len = self.entry().block_len();
        if len <= SMALL_MAX {
            return is_value_moved;
        }
        // SAFETY: the arena has forwarded a block of this length to the global allocator. Only the table refers to it.
        let Some(moved) = (unsafe { relocate(self.at, len) }) else { return is_value_moved };
        self.entries.table.replace(self.slot, handle_of(moved));
        true
    }
}
