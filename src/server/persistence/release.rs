//! Lets a child process release the memory of the values that it has written.
//!
//! When the server modifies a page that its child still maps, the kernel copies the page. A child that unmaps the pages
//! of each large value after writing it avoids that copy.
//!
//! Invariants: only pages that lie entirely within a string, an element or a list node are released, so the structures
//! that lead to other values stay intact. A released value reads as zeros and must not be used again.
//!
//! Counterpart in C Redis: `dismissObject`.

use crate::ds::element::Elem;
use crate::keyspace::EntryRef;
use crate::sys::fork::PageReleaser;
use crate::value::ValueRef;
use crate::value::stream::StreamId;

/// A value or an element below this size is unlikely to cover a whole page.
const RELEASE_MIN: usize = 4096;

/// Releases the pages of a value that the child has written completely.
#[inline]
pub(super) fn release_value(pages: PageReleaser, entry: EntryRef<'_>) {
    if let Some(value) = entry.object() {
        release_collection(pages, value.as_ref());
    } else if let Some(bytes) = entry.string_buffer().filter(|bytes| bytes.len() >= RELEASE_MIN) {
        pages.release(bytes);
    }
}

fn release_collection(pages: PageReleaser, value: ValueRef<'_>) {
    let release = |element: Elem<'_>| {
        if let Elem::Str(bytes) = element {
            pages.release(bytes);
        }
    };
    // A second pass over a collection pays only if its elements are large on average.
    let has_large = |count: usize| value.memory() / count.max(1) >= RELEASE_MIN;
    match value {
        ValueRef::List(list) if has_large(list.node_count()) => list.each_stored_node(|bytes| pages.release(bytes)),
        ValueRef::Set(set) if has_large(set.len()) => set.iter().for_each(release),
        ValueRef::Zset(zset) if has_large(zset.len()) => zset.iter().for_each(|(member, _)| release(member)),
        ValueRef::Hash(hash) if has_large(hash.len()) => hash.iter().for_each(|(_, value)| release(value)),
        ValueRef::Array(array) if has_large(array.count()) => array.iter().for_each(|(_, element)| release(element)),
        ValueRef::Stream(stream) if has_large(stream.log().len() as usize) => {
            for entry in stream.log().range(StreamId::MIN, StreamId::MAX) {
                entry.pairs().for_each(|(_, value)| release(value));
            }
        }
        _ => {}
    }
}
