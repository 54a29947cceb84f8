//! [`Quicklist`]: a large list, stored as a sequence of nodes that each hold a run of encoded elements.
//!
//! Push and pop take constant time at both ends. Insert, replace and remove move at most one node's bytes. Inner nodes
//! can be compressed.
//!
//! Elements have no back-lengths, so the start of a node's last element is not stored. The first pop from the right
//! caches the offsets of all elements of the last node in `tail`, and later pops consume them.
//!
//! Invariants: no node is empty. A node exceeds the `NodeLimits` only if it holds a single element. The outer `depth`
//! nodes at each end are never compressed. `tail` is empty or holds the offsets of a suffix of the last node's
//! elements.
//!
//! Counterpart in C Redis: `quicklist.c`.

mod node;
mod nodes;

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::arena::DefragContext;
use super::element::{self, Elem, Pos};
use super::pack::{ForwardListpack, ForwardListpackRef};
use node::{Growth, NEAR, Node};
use nodes::Nodes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Left,
    Right,
}

/// The size limits and compression settings for the nodes of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// The value of `list-max-listpack-size`. A positive value is the maximum number of elements per node, and a node
    /// is then also limited to `SAFE_BYTES` bytes. Values from -1 to -5 select a node size of 4 to 64 KiB.
    pub fill: i32,
    /// The number of nodes at each end that are never compressed. 0 disables compression.
    pub depth: usize,
    /// Elements of at least this many bytes get their own node (a "plain" node in Redis).
    pub plain_threshold: usize,
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits { fill: -2, depth: 0, plain_threshold: NodeLimits::PLAIN_THRESHOLD }
    }
}

impl NodeLimits {
    pub(crate) const SAFE_BYTES: usize = 8192;
    /// The default `plain_threshold`, as in Redis 7.0.
    pub const PLAIN_THRESHOLD: usize = 1 << 30;

    fn bytes(&self) -> usize {
        if self.fill < 0 { 2048 << self.fill.unsigned_abs().min(5) } else { NodeLimits::SAFE_BYTES }
    }

    fn count(&self) -> usize {
        if self.fill < 0 { usize::MAX } else { self.fill.clamp(1, 0x7fff) as usize }
    }

    /// Returns true if `count` elements with a total size of `bytes` fit in one node.
    #[inline]
    pub(crate) fn allows(&self, bytes: usize, count: usize) -> bool {
        bytes <= self.bytes() && count <= self.count()
    }
}

/// Nodes removed from a list in bulk. Returned to the caller because freeing many of them is slow.
#[derive(Debug, Default)]
pub struct Removed(Vec<VecDeque<Node>>);

impl Removed {
    /// Returns the number of `free` calls needed to drop the nodes.
    pub fn free_effort(&self) -> usize {
        self.0.iter().map(VecDeque::len).sum()
    }

    /// Estimates the heap usage of the removed nodes in bytes, by sampling the first node of each `VecDeque`.
    pub(crate) fn memory(&self) -> usize {
        let of_chunk = |nodes: &VecDeque<Node>| nodes.front().map_or(0, Node::capacity) * nodes.len();
        self.0.iter().map(of_chunk).sum()
    }
}

#[derive(Clone, Debug)]
pub struct Quicklist {
    nodes: Nodes,
    len: usize,
    limits: NodeLimits,
    tail: Vec<u32>,
    /// The end of the last pop. The end nodes of a list that has been popped from keep spare capacity.
    popped_end: Option<End>,
    /// Whether a push has run out of space since the last call of `shrink`.
    has_grown: bool,
}

/// From this many nodes on, a new node gets its full size at once, because that is a small share of the list.
const MANY_NODES: usize = 32;
/// Up to this many nodes, the space that pops have freed in a node is a large share of the list, and is released.
const FEW_NODES: usize = 4;

/// After a pop from the right, the offsets of the last node's elements stay cached in `Quicklist::tail` only if at
/// least this many elements remain in that node.
const MIN_CACHED_OFFSETS: usize = 8;

impl Quicklist {
    pub fn new(limits: NodeLimits) -> Quicklist {
        Quicklist { nodes: Nodes::default(), len: 0, limits, tail: Vec::new(), popped_end: None, has_grown: false }
    }

    pub(crate) fn from_pack(pack: ForwardListpackRef<'_>, limits: NodeLimits) -> Quicklist {
        let mut list = Quicklist::new(limits);
        let len = pack.len();
        let fits = limits.allows(pack.run().len(), len) && pack.byte_len() < limits.plain_threshold;
        if fits && len > 0 {
            list.nodes.push(End::Right, Node::from_run(pack.run(), len));
            list.len = len;
        } else {
            pack.iter().for_each(|(_, elem)| list.push(End::Right, elem));
        }
        list
    }

    /// Converts the list to a `ForwardListpack` if it is a single node of at most `max` bytes.
    pub(crate) fn to_pack(&self, max: usize) -> Option<ForwardListpack> {
        match self.nodes.end(End::Left) {
            Some(node) if self.nodes.len() == 1 && node.size() <= max => {
                Some(ForwardListpack::from_run(node.elements(&mut Vec::new()), node.count()))
            }
            _ => None,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn limits(&self) -> NodeLimits {
        self.limits
    }

    /// Returns the size in bytes up to which a node's buffer may grow.
    fn target_node_bytes(&self) -> usize {
        self.limits.bytes()
    }

    /// Returns how an end node grows. A command that runs out of space for the second time is probably pushing many
    /// elements, so the node doubles, and `shrink` releases the excess afterwards.
    #[inline]
    fn growth(&self) -> Growth {
        if self.has_grown || self.nodes.len() >= MANY_NODES {
            Growth::Double(self.target_node_bytes())
        } else if self.popped_end.is_some() {
            Growth::Eighth(self.target_node_bytes())
        } else {
            Growth::Exact
        }
    }

    /// Releases the spare capacity of the end nodes, unless it is likely to be used soon. Called after each command.
    #[inline]
    pub(crate) fn shrink(&mut self) {
        let has_grown = std::mem::take(&mut self.has_grown);
        // With fewer elements, alternating pushes and pops would shrink and grow the node each time.
        let is_sparse = |node: &Node| node.count() >= 4 && 5 * node.capacity() > 9 * node.size();
        match self.popped_end {
            Some(end) if self.nodes.len() <= FEW_NODES && self.nodes.end(end).is_some_and(is_sparse) => {
                self.shrink_end(end)
            }
            None if has_grown && self.nodes.len() < MANY_NODES => {
                self.shrink_end(End::Left);
                self.shrink_end(End::Right);
            }
            _ => {}
        }
    }

    #[cold]
    fn shrink_end(&mut self, end: End) {
        self.nodes.edit_end(end, Node::shrink);
        self.tail = Vec::new();
    }

    fn fresh_node(&self) -> Node {
        let whole = self.limits.fill < 0 && !self.nodes.is_empty() && !matches!(self.growth(), Growth::Exact);
        Node::with_capacity(if whole { self.target_node_bytes() } else { 0 })
    }

    /// Returns true if the node holds a single element too large to share a node.
    #[inline]
    fn is_plain(&self, node: &Node) -> bool {
        node.size() >= self.limits.plain_threshold && node.count() == 1
    }

    #[inline]
    fn has_room(&self, node: &Node, elem: Elem<'_>) -> bool {
        self.limits.allows(node.size() + element::encoded_len(elem), node.count() + 1)
            && !self.is_plain(node)
            && elem.str_len() < self.limits.plain_threshold
    }

    #[inline]
    pub fn push(&mut self, end: End, elem: Elem<'_>) {
        let room = self.nodes.end(end).is_some_and(|node| self.has_room(node, elem));
        if !room {
            self.add_node(end, elem);
        }
        let growth = self.growth();
        self.len += 1;
        match end {
            End::Left => {
                let moved = self
                    .nodes
                    .edit_end(end, |node| node.push_front(elem, growth))
                    .expect("the list has a node at this end");
                self.has_grown |= moved;
                if moved && self.nodes.len() == 1 {
                    self.tail.clear();
                }
            }
            End::Right => {
                let pushed = self.nodes.edit_end(end, |node| (node.next_pos(), node.push_back(elem, growth)));
                let (pos, moved) = pushed.expect("the list has a node at this end");
                if moved {
                    self.has_grown = true;
                    self.tail.clear();
                } else if !self.tail.is_empty() {
                    self.tail.push(pos);
                }
            }
        }
    }

    /// Appends the elements of `pack` from position `from` onwards. Equivalent to pushing each on the right, but copies
    /// them in bulk, one node at a time.
    pub(crate) fn append(&mut self, pack: ForwardListpackRef<'_>, from: Pos) {
        let (limits, mut run) = (self.limits, &pack.bytes()[from.offset()..]);
        while let Some((elem, len)) = element::decode(run) {
            self.push(End::Right, elem);
            run = &run[len..];
            if limits.plain_threshold <= limits.bytes() {
                // `plain_threshold` is so low that any element might be large enough to need a node of its own. Skip
                // the bulk copy and push the elements one by one.
                continue;
            }
            let (mut bytes, mut count) = (0, 0);
            self.nodes.edit_end(End::Right, |node| {
                while bytes < run.len() {
                    let more = bytes + element::skip(&run[bytes..]);
                    if !limits.allows(node.size() + more, node.count() + count + 1) {
                        break;
                    }
                    (bytes, count) = (more, count + 1);
                }
                node.push_run(&run[..bytes], count, Growth::Exact);
            });
            self.tail.clear();
            self.len += count;
            run = &run[bytes..];
        }
    }

    /// Adds an empty node for `elem` at one end, and shrinks the node that was previously at that end.
    #[cold]
    fn add_node(&mut self, end: End, elem: Elem<'_>) {
        // A node has no room for a second element of more than half its size.
        let len = element::encoded_len(elem);
        let node = if 2 * len <= self.target_node_bytes() { self.fresh_node() } else { Node::with_capacity(len) };
        // `tail` caches the element offsets of the last node. Clear it even when adding at the front: the old front
        // node may also be the last node, and shrinking that node can move its elements.
        if self.nodes.edit_end(end, Node::shrink).is_some() || end == End::Right {
            self.tail.clear();
        }
        self.nodes.push(end, node);
        self.compress_ends();
    }

    /// Removes the element at one end and returns the result of calling `take` on it.
    #[inline]
    pub fn pop<R>(&mut self, end: End, take: impl FnOnce(Elem<'_>) -> R) -> Option<R> {
        let (taken, empty) = match end {
            End::Left => self.nodes.edit_end(end, |node| {
                let (elem, len) = element::decode(node.run()).expect("no node is empty");
                let taken = take(elem);
                node.drop_front(1, len);
                (taken, node.count() == 0)
            })?,
            End::Right => {
                let pos = self.pop_last_pos()?;
                self.nodes.edit_end(end, |node| {
                    let taken = take(node.elem_at(pos));
                    node.drop_back(pos);
                    (taken, node.count() == 0)
                })?
            }
        };
        self.len -= 1;
        self.popped_end = Some(end);
        if empty {
            self.drop_end(end);
        }
        Some(taken)
    }

    #[cold]
    fn drop_end(&mut self, end: End) {
        self.nodes.pop(end);
        if end == End::Right || self.nodes.is_empty() {
            self.tail.clear();
        }
        self.compress_ends();
    }

    /// Takes the buffer position of the list's last element from the offset cache `tail`. If the cache is empty, first
    /// refills it from the last node.
    #[inline]
    fn pop_last_pos(&mut self) -> Option<usize> {
        if let Some(pos) = self.tail.pop() {
            return Some(pos as usize);
        }
        let node = self.nodes.end(End::Right)?;
        node.positions(&mut self.tail);
        let last = self.tail.pop();
        if self.tail.len() < MIN_CACHED_OFFSETS {
            self.tail = Vec::new();
        }
        last.map(|pos| pos as usize)
    }

    /// Returns the node index and the index within that node for list element `index`, which must be in range.
    fn locate(&self, index: usize) -> (usize, usize) {
        self.nodes.locate(index, self.len)
    }

    /// Calls `visit` for each element from `index` towards the given end, until it returns `Break`.
    #[inline]
    pub fn walk(&self, index: usize, towards: End, mut visit: impl FnMut(Elem<'_>) -> ControlFlow<()>) {
        if index >= self.len {
            return;
        }
        let (node, within) = self.locate(index);
        let mut scratch = Vec::new();
        match towards {
            End::Right => {
                let mut skip = within;
                for node in self.nodes.rightwards(node) {
                    let run = node.elements(&mut scratch);
                    let mut at = node.offset_among(run, std::mem::take(&mut skip));
                    while at < run.len() {
                        let (elem, len) = element::decode(&run[at..]).expect("a node contains only valid elements");
                        if visit(elem).is_break() {
                            return;
                        }
                        at += len;
                    }
                }
            }
            End::Left => {
                let mut offsets = Vec::with_capacity(NEAR);
                let mut first = Some(within + 1);
                for node in self.nodes.leftwards(node) {
                    let run = node.elements(&mut scratch);
                    // Walking backwards needs the elements' offsets. Most walks stop early, so compute the offsets of
                    // the nearest elements first and the others only if needed.
                    let (near, end) = first.take().map_or((run.len(), run.len()), |count| {
                        let near = node.offset_among(run, count.saturating_sub(NEAR));
                        (near, element::after(run, near, count.min(NEAR)))
                    });
                    for part in [&run[near..end], &run[..near]] {
                        node::offsets(part, &mut offsets);
                        for at in offsets.iter().rev() {
                            let (elem, _) =
                                element::decode(&part[*at as usize..]).expect("a node contains only valid elements");
                            if visit(elem).is_break() {
                                return;
                            }
                        }
                    }
                }
            }
        }
    }

    /// Calls `visit` with the uncompressed elements of each node, stopping at the first error.
    pub(crate) fn each_node<E>(&self, mut visit: impl FnMut(PackRun<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut scratch = Vec::new();
        for node in self.nodes.iter() {
            let is_plain = self.is_plain(node);
            visit(PackRun { elements: node.elements(&mut scratch), count: node.count(), is_plain })?;
        }
        Ok(())
    }

    /// Calls `visit` with the buffer of each node as it is stored, which may be compressed.
    pub(crate) fn each_stored_node(&self, visit: impl FnMut(&[u8])) {
        self.nodes.iter().map(Node::stored).for_each(visit);
    }

    /// Returns true if any node has at least `min_bytes` bytes and `test` returns true for its encoded elements.
    pub(crate) fn any_large_node(&self, min_bytes: usize, test: impl Fn(&[u8]) -> bool) -> bool {
        let mut scratch = Vec::new();
        self.nodes.iter().any(|node| node.size() >= min_bytes && test(node.elements(&mut scratch)))
    }

    /// Inserts an element at `index`, which must not exceed the length.
    pub fn insert(&mut self, index: usize, elem: Elem<'_>) {
        if index == 0 || index == self.len {
            return self.push(if index == 0 { End::Left } else { End::Right }, elem);
        }
        let (at, within) = self.locate(index);
        self.tail.clear();
        self.len += 1;
        if self.has_room(&self.nodes[at], elem) {
            self.nodes.edit(at, |node| {
                node.decompress();
                node.insert(within, elem);
            });
            return self.compress_around(at, at);
        }
        if within == 0 && at > 0 && self.has_room(&self.nodes[at - 1], elem) {
            self.nodes.edit(at - 1, |node| {
                node.decompress();
                node.push_back(elem, Growth::Exact);
            });
            return self.compress_around(at - 1, at - 1);
        }
        self.insert_split(at, within, elem);
    }

    /// Splits a full node and inserts the element between the two parts.
    fn insert_split(&mut self, at: usize, within: usize, elem: Elem<'_>) {
        let mut between = at;
        if within > 0 {
            let right = self.nodes.edit(at, |node| {
                node.decompress();
                let right = node.split_off(within);
                node.shrink();
                right
            });
            self.nodes.insert(at + 1, right);
            between = at + 1;
        }
        if between > at && self.has_room(&self.nodes[at], elem) {
            self.nodes.edit(at, |node| node.push_back(elem, Growth::Exact));
        } else if between > at && self.has_room(&self.nodes[between], elem) {
            self.nodes.edit(between, |node| node.push_front(elem, Growth::Exact));
        } else {
            let mut node = Node::default();
            node.push_back(elem, Growth::Exact);
            self.nodes.insert(between, node);
        }
        self.merge_around(at);
    }

    /// Merges adjacent nodes around node `at` wherever two fit in one.
    fn merge_around(&mut self, at: usize) {
        let mut i = at.saturating_sub(1);
        let mut end = (at + 3).min(self.nodes.len() - 1);
        while i < end {
            let (a, b) = (&self.nodes[i], &self.nodes[i + 1]);
            let one = self.limits.allows(a.size() + b.size(), a.count() + b.count());
            if one && !self.is_plain(a) && !self.is_plain(b) {
                let mut other = self.nodes.take(i + 1);
                other.decompress();
                self.nodes.edit(i, |node| {
                    node.decompress();
                    node.append(&other);
                });
                end -= 1;
            } else {
                i += 1;
            }
        }
        self.compress_around(at.saturating_sub(1), at + 3);
        self.compress_sides();
    }

    /// Replaces the element at `index`, which must be in range.
    pub fn replace(&mut self, index: usize, elem: Elem<'_>) {
        let (at, within) = self.locate(index);
        self.tail.clear();
        let limits = self.limits;
        let replaced = self.nodes.edit(at, |node| {
            node.decompress();
            if node.count() == 1 {
                *node = Node::default();
                node.push_back(elem, Growth::Exact);
                return true;
            }
            let offset = node.offset(within);
            let old = element::skip(&node.run()[offset..]);
            let size = node.size() - old + element::encoded_len(elem);
            let fits = limits.allows(size, node.count()) && elem.str_len() < limits.plain_threshold;
            if fits {
                node.replace(offset, elem);
            } else {
                node.remove(within, 1);
            }
            fits
        });
        if !replaced {
            self.len -= 1;
            self.insert(index, elem);
        }
        self.compress_around(at, at);
    }

    /// Removes up to `elements` elements starting at `index`. Returns the nodes that were removed entirely.
    pub fn remove(&mut self, index: usize, elements: usize) -> Removed {
        let left = elements.min(self.len.saturating_sub(index));
        if left == 0 {
            return Removed::default();
        }
        let (first, within) = self.locate(index);
        // Find the first element after the removed range: its node, and its index within that node.
        let (end, rest) = if index + left == self.len { (self.nodes.len(), 0) } else { self.locate(index + left) };
        self.tail.clear();
        self.len -= left;
        let cut = |node: &mut Node, from: usize, count: usize| {
            node.decompress();
            node.remove(from, count);
            node.shrink();
        };
        if first == end {
            self.nodes.edit(first, |node| cut(node, within, left));
            self.compress_around(first, first);
            return Removed::default();
        }
        if rest > 0 {
            self.nodes.edit(end, |node| cut(node, 0, rest));
        }
        let mut at = first;
        if within > 0 {
            self.nodes.edit(first, |node| cut(node, within, node.count() - within));
            at += 1;
        }
        let removed = Removed(self.nodes.take_many(at, end - at));
        self.compress_around(first, at);
        self.compress_sides();
        removed
    }

    /// Removes up to `max` elements equal to `string`, searching from the given end. Returns the number removed.
    pub(crate) fn remove_matching(&mut self, string: &[u8], max: usize, from: End) -> usize {
        let mut scratch = Vec::new();
        let mut removed = 0;
        self.nodes.edit_each(from, |node| {
            let run = node.elements(&mut scratch);
            let left = max - removed;
            let found = match from {
                End::Left => element::find(run, 0, string, 1).map(|first| (first, 0)),
                End::Right => node.last_matches(run, string, left),
            };
            if let Some((first, skip)) = found {
                let packed = node.is_compressed();
                node.decompress();
                removed += node.remove_matching(string, first, skip, left);
                if packed { node.compress() } else { node.shrink() }
            }
            removed >= max
        });
        if removed > 0 {
            self.len -= removed;
            self.tail.clear();
            self.compress_sides();
        }
        removed
    }

    fn is_inner(&self, at: usize) -> bool {
        self.limits.depth > 0 && at >= self.limits.depth && at + self.limits.depth < self.nodes.len()
    }

    /// Compresses or decompresses the nodes from `first` to `last`, so that only nodes beyond `list-compress-depth`
    /// from both ends are compressed.
    fn compress_around(&mut self, first: usize, last: usize) {
        if self.limits.depth == 0 || self.nodes.is_empty() {
            return;
        }
        for at in first..=last.min(self.nodes.len() - 1) {
            let inner = self.is_inner(at);
            self.nodes.edit(at, |node| if inner { node.compress() } else { node.decompress() });
        }
    }

    /// Compresses or decompresses the nodes that moved across `list-compress-depth` when one node was added or removed
    /// at an end of the list.
    fn compress_ends(&mut self) {
        let (depth, len) = (self.limits.depth, self.nodes.len());
        if depth == 0 {
            return;
        }
        for at in [depth - 1, depth, len.wrapping_sub(depth), len.wrapping_sub(depth + 1)] {
            if at < len {
                self.compress_around(at, at);
            }
        }
    }

    /// Compresses or decompresses the nodes near both ends of the list according to `list-compress-depth`, after nodes
    /// were added or removed anywhere.
    fn compress_sides(&mut self) {
        let (depth, len) = (self.limits.depth, self.nodes.len());
        if depth > 0 && len > 0 {
            self.compress_around(0, depth);
            self.compress_around(len.saturating_sub(depth + 1), len - 1);
        }
    }

    /// Estimates the heap usage in bytes from a sample of nodes. Deleting a list calls this, so it must not visit every
    /// node.
    pub fn memory(&self) -> usize {
        self.nodes.memory() + self.tail.capacity() * std::mem::size_of::<u32>() + std::mem::size_of::<Quicklist>()
    }

    /// Reallocates the node before the index `cursor`, or the last node if `cursor` is 0. Returns the next cursor. The
    /// cursor decreases, so that a growing list cannot prolong the walk.
    pub(crate) fn reallocate(&mut self, cursor: usize, moves: &mut DefragContext) -> usize {
        let end = if cursor == 0 { self.nodes.len() } else { cursor.min(self.nodes.len()) };
        let Some(at) = end.checked_sub(1) else { return 0 };
        self.nodes.edit(at, |node| node.reallocate(moves));
        at
    }

    pub(crate) fn free_effort(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the total uncompressed size of the encoded elements in bytes.
    pub(crate) fn uncompressed(&self) -> usize {
        self.nodes.iter().map(Node::size).sum()
    }

    /// Returns the number of compressed nodes.
    #[cfg(test)]
    pub(crate) fn compressed_nodes(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_compressed()).count()
    }
}

/// The encoded elements of one node, as passed to the callback of [`Quicklist::each_node`].
#[derive(Clone, Copy, Debug)]
pub struct PackRun<'a> {
    elements: &'a [u8],
    pub count: usize,
    /// Whether this is a single element too large to share a node.
    pub is_plain: bool,
}

impl<'a> PackRun<'a> {
    /// Returns a view of all the encoded elements of `pack`.
    pub fn of(pack: ForwardListpackRef<'a>) -> PackRun<'a> {
        PackRun { elements: pack.run(), count: pack.len(), is_plain: false }
    }

    pub(super) fn encoded(self) -> &'a [u8] {
        self.elements
    }

    pub fn iter(self) -> impl Iterator<Item = Elem<'a>> {
        let mut rest = self.elements;
        std::iter::from_fn(move || {
            let (elem, len) = element::decode(rest)?;
            rest = &rest[len..];
            Some(elem)
        })
    }
}

#[cfg(test)]
mod tests;
