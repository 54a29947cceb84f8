//! Lets a child process release the memory of the values that it has written.
//!
//! When the server modifies a page that its child still maps, the kernel copies the page. A child that unmaps the pages
//! of each large value after writing it avoids that copy.
//!
//! Invariants: only pages that lie entirely within a string, an element or a list node are released, so the structures
//! that lead to other values stay intact. A released value reads as zeros and must not be used again.
//!
//! Counterpart in C Redis: `dismissObject`.
#![allow(unsafe_code)]

use redstart_store::ds::element::Elem;
use redstart_store::keyspace::EntryRef;
use redstart_store::value::ValueRef;
use redstart_store::value::stream::StreamId;

use super::rdb::Snapshot;

/// A value or an element below this size is unlikely to cover a whole page.
const RELEASE_MIN: usize = 4096;

impl Snapshot<'_> {
    /// Releases the memory of an entry that has been written, if this is a child process.
    ///
    /// # Safety
    /// A child process must not read the entry's value again.
    #[inline]
    pub(super) unsafe fn release(&self, entry: EntryRef<'_>) {
        let Some(pages) = self.pages else { return };
        // SAFETY: the bytes belong only to this value, which the caller does not read again.
        let release = |bytes: *const [u8]| unsafe { pages.release(bytes) };
        if let Some(value) = entry.object() {
            for_each_large_part(value.as_ref(), release);
        } else if let Some(bytes) = entry.string_buffer().filter(|bytes| bytes.len() >= RELEASE_MIN) {
            release(bytes);
        }
    }
}

/// Visits the elements or list nodes of a collection, if they are large enough to cover whole pages.
fn for_each_large_part(value: ValueRef<'_>, visit: impl Fn(*const [u8])) {
    let visit_elem = |element: Elem<'_>| {
        if let Elem::Str(bytes) = element {
            visit(bytes);
        }
    };
    // A second pass over a collection pays only if its elements are large on average.
    let has_large = |count: usize| value.memory() / count.max(1) >= RELEASE_MIN;
    match value {
        ValueRef::List(list) if has_large(list.node_count()) => list.each_stored_node(|bytes| visit(bytes)),
        ValueRef::Set(set) if has_large(set.len()) => set.iter().for_each(visit_elem),
        ValueRef::Zset(zset) if has_large(zset.len()) => zset.iter().for_each(|(member, _)| visit_elem(member)),
        ValueRef::Hash(hash) if has_large(hash.len()) => hash.iter().for_each(|(_, value)| visit_elem(value)),
        ValueRef::Array(array) if has_large(array.count()) => array.iter().for_each(|(_, element)| visit_elem(element)),
        ValueRef::Stream(stream) if has_large(stream.log().len() as usize) => {
            for entry in stream.log().range(StreamId::MIN, StreamId::MAX) {
                entry.pairs().for_each(|(_, value)| visit_elem(value));
            }
        }
        _ => {}
    }
}
