//! [`SparseArray`]: elements at 64-bit indexes, where the gaps between them take no memory.
//!
//! A small array is one packed [`node`], which the keyspace can store inside the key's entry. A large array is a
//! [`tree`] of such nodes. An array also stores a *cursor*, which is an index that only its user interprets.
//!
//! Invariants: no index, and no cursor, exceeds [`MAX_INDEX`]. A large array has at least two nodes.
//!
//! Counterpart in C Redis: `sparsearray.c`, which divides the indexes into slices of a fixed width instead.

mod node;
#[cfg(test)]
mod tests;
mod tree;

use super::element::Elem;
use node::{Node, NodeRef};
use tree::Tree;

/// The highest index. The length of an array, which is one more than its last index, therefore fits in 64 bits.
pub const MAX_INDEX: u64 = u64::MAX - 1;

/// A small array keeps a buffer of up to this capacity, because the keyspace reuses it for the next inline value.
const KEPT_CAPACITY: usize = 1024;
/// The number of bytes that count as one `free` call.
const BYTES_PER_FREE: usize = 4096;

#[derive(Clone, Debug)]
pub enum SparseArray {
    Small(Node),
    Large(Box<Tree>),
}

#[derive(Clone, Copy, Debug)]
pub enum SparseArrayRef<'a> {
    Small(NodeRef<'a>),
    Large(&'a Tree),
}

/// The elements of an array within one aligned block of indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    pub first: u64,
    pub last: u64,
    pub count: usize,
}

impl Default for SparseArray {
    fn default() -> SparseArray {
        SparseArray::Small(Node::default())
    }
}

impl SparseArray {
    /// Creates an array from bytes that `as_bytes` returned.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> SparseArray {
        SparseArray::Small(Node(bytes))
    }

    /// Returns the whole array as one byte string, if it is small.
    pub(crate) fn as_bytes(&self) -> Option<&[u8]> {
        if let SparseArray::Small(node) = self { Some(&node.0) } else { None }
    }

    /// Returns the buffer of a small array for reuse, or else an empty buffer.
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        if let SparseArray::Small(node) = self { node.0 } else { Vec::new() }
    }

    #[inline]
    pub fn as_ref(&self) -> SparseArrayRef<'_> {
        match self {
            SparseArray::Small(node) => SparseArrayRef::Small(node.view()),
            SparseArray::Large(tree) => SparseArrayRef::Large(tree),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.as_ref().count() == 0
    }

    pub(crate) fn set_cursor(&mut self, cursor: Option<u64>) {
        match self {
            SparseArray::Small(node) => node.set_cursor(cursor),
            SparseArray::Large(tree) => tree.cursor = cursor,
        }
    }

    /// Sets the element at `index`. Returns true if there was none.
    pub fn set(&mut self, index: u64, elem: Elem<'_>) -> bool {
        debug_assert!(index <= MAX_INDEX);
        let is_new = match self {
            SparseArray::Large(tree) => tree.set(index, elem),
            SparseArray::Small(node) => match node.set(index, elem) {
                Ok(is_new) => is_new,
                Err(_) => {
                    let mut tree = Tree::from_node(std::mem::take(node));
                    let is_new = tree.set(index, elem);
                    *self = SparseArray::Large(Box::new(tree));
                    is_new
                }
            },
        };
        self.shrink();
        is_new
    }

    /// Removes the elements with an index in `low..=high`, and returns their number.
    pub fn remove_range(&mut self, low: u64, high: u64) -> usize {
        let removed = match self {
            SparseArray::Small(node) => node.remove_range(low, high),
            SparseArray::Large(tree) => tree.remove_range(low, high),
        };
        self.shrink();
        removed
    }

    #[inline]
    fn shrink(&mut self) {
        match self {
            SparseArray::Small(node) if node.0.capacity() > KEPT_CAPACITY => node.shrink(),
            SparseArray::Small(_) => {}
            SparseArray::Large(tree) => {
                if let Some(node) = tree.take_single_node() {
                    *self = SparseArray::Small(node);
                }
            }
        }
    }
}

impl<'a> SparseArrayRef<'a> {
    /// Creates a view of bytes that `SparseArray::as_bytes` returned.
    #[inline]
    pub(crate) fn from_bytes(bytes: &'a [u8]) -> SparseArrayRef<'a> {
        SparseArrayRef::Small(NodeRef(bytes))
    }

    /// Returns the number of elements.
    #[inline]
    pub fn count(self) -> usize {
        match self {
            SparseArrayRef::Small(node) => node.count(),
            SparseArrayRef::Large(tree) => tree.count(),
        }
    }

    /// Returns the index after the last element.
    pub(crate) fn end(self) -> u64 {
        let last = match self {
            SparseArrayRef::Small(node) => node.last_index(),
            SparseArrayRef::Large(tree) => tree.last_index(),
        };
        last.map_or(0, |last| last + 1)
    }

    pub fn cursor(self) -> Option<u64> {
        match self {
            SparseArrayRef::Small(node) => node.cursor(),
            SparseArrayRef::Large(tree) => tree.cursor,
        }
    }

    pub fn get(self, index: u64) -> Option<Elem<'a>> {
        match self {
            SparseArrayRef::Small(node) => node.get(index),
            SparseArrayRef::Large(tree) => tree.find(index).1.view().get(index),
        }
    }

    fn nodes(self, low: u64, high: u64) -> impl DoubleEndedIterator<Item = NodeRef<'a>> {
        let (single, several) = match self {
            SparseArrayRef::Small(node) => (Some(node), Default::default()),
            SparseArrayRef::Large(tree) => (None, tree.nodes(low, high)),
        };
        single.into_iter().chain(several.map(|(_, node)| node.view()))
    }

    /// Iterates over the elements with an index in `low..=high`, each with its index. `low` must not exceed `high`.
    pub(crate) fn range(self, low: u64, high: u64) -> impl DoubleEndedIterator<Item = (u64, Elem<'a>)> {
        self.nodes(low, high).flat_map(move |node| node.entries(node.positions(low, high)))
    }

    /// Like `range`, without the indexes.
    #[inline]
    pub(crate) fn values(self, low: u64, high: u64) -> impl DoubleEndedIterator<Item = Elem<'a>> {
        self.nodes(low, high).flat_map(move |node| node.values(node.positions(low, high)))
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = (u64, Elem<'a>)> {
        self.range(0, MAX_INDEX)
    }

    /// Returns the number of elements with an index in `low..=high`, without visiting them.
    pub(crate) fn count_range(self, low: u64, high: u64) -> usize {
        self.nodes(low, high).map(|node| node.positions(low, high).len()).sum()
    }

    /// Returns the number of blocks that `for_each_block` would visit. Takes constant time if the array has no gaps.
    pub(crate) fn count_blocks(self, width: u64) -> u64 {
        let Some((first, _)) = self.iter().next() else { return 0 };
        let (last, shift) = (self.end() - 1, width.ilog2());
        let spanned = (last >> shift) - (first >> shift) + 1;
        // A block between the first and the last one can be empty only if that many indexes are unused.
        if spanned <= 2 || last - first + 1 - (self.count() as u64) < width {
            return spanned;
        }
        let (mut blocks, mut previous) = (0, None::<u64>);
        for node in self.nodes(0, MAX_INDEX) {
            let continues_block = previous.is_some_and(|previous| previous ^ node.first_index() < width);
            blocks += (node.count_blocks(width) - usize::from(continues_block)) as u64;
            previous = node.last_index();
        }
        blocks
    }

    /// Divides the indexes into aligned blocks of `width`, which is a power of two. Visits the blocks that have elements,
    /// in ascending order.
    pub(crate) fn for_each_block(self, width: u64, mut visit: impl FnMut(Block)) {
        let mut open: Option<Block> = None;
        for node in self.nodes(0, MAX_INDEX) {
            let mut pos = 0;
            while pos < node.count() {
                let first = node.index_at(pos);
                // In a very sparse array, most blocks have one element and need no search.
                let is_alone = pos + 1 == node.count() || node.index_at(pos + 1) ^ first >= width;
                let end = if is_alone { pos + 1 } else { node.rank((first | (width - 1)).saturating_add(1)) };
                let mut block = Block { first, last: node.index_at(end - 1), count: end - pos };
                match open {
                    Some(earlier) if earlier.first ^ first < width => {
                        block = Block { first: earlier.first, count: earlier.count + block.count, ..block };
                    }
                    Some(earlier) => visit(earlier),
                    None => {}
                }
                (open, pos) = (Some(block), end);
            }
        }
        open.into_iter().for_each(visit);
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory(self) -> usize {
        match self {
            SparseArrayRef::Small(node) => node.0.len(),
            SparseArrayRef::Large(tree) => tree.memory(),
        }
    }

    /// Returns the approximate number of `free` calls needed to drop the array.
    pub(crate) fn free_effort(self) -> usize {
        let nodes = if let SparseArrayRef::Large(tree) = self { tree.node_count() } else { 1 };
        nodes.max(self.memory() / BYTES_PER_FREE)
    }
}
