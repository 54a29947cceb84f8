//! `Items`: the sequence of values in a large array or object.
//!
//! The sequence is a counted B-tree. Its leaves are runs of packed values, and single values that are too large for a
//! run. An element therefore takes little more memory than its packed size, and reading, inserting or removing one at any
//! index takes logarithmic time.
//!
//! Invariants: no segment is empty. `len` and `heap` are the sums over the segments. A run holds only values of at most
//! `MAX_SIZE` bytes, and `Segment::Large` only other values. Groups are not merged after removals.

use std::{mem, slice};

use super::node::Node;
use super::packed::{self, MAX_ITEMS, MAX_SIZE};
use super::view::JsonRef;

/// The most segments in one group.
const FANOUT: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Items {
    segments: Vec<Segment>,
    len: usize,
    /// The bytes that the segments own.
    heap: usize,
}

#[derive(Clone, Debug)]
enum Segment {
    Run(Run),
    Large(Node),
    Group(Box<Items>),
}

/// Consecutive packed values.
#[derive(Clone, Debug, Default)]
struct Run {
    count: usize,
    bytes: Vec<u8>,
}

/// A value to insert.
pub(super) enum NewItem<'a> {
    Packed(&'a [u8]),
    Owned(Node),
}

/// Changes a leaf at an offset within it, and appends the segments that must follow the leaf to the vector.
type LeafUpdate<'f> = &'f mut dyn FnMut(&mut Segment, usize, &mut Vec<Segment>);

impl NewItem<'_> {
    fn as_small(&self) -> Option<&[u8]> {
        match self {
            NewItem::Packed(bytes) => (bytes.len() <= MAX_SIZE).then_some(bytes),
            NewItem::Owned(node) => node.as_small(),
        }
    }

    pub(super) fn into_node(self) -> Node {
        match self {
            NewItem::Packed(bytes) => Node::Packed(bytes.to_vec()),
            NewItem::Owned(node) => node,
        }
    }
}

impl Run {
    fn split_off(&mut self, index: usize) -> Segment {
        let bytes = self.bytes.split_off(packed::skip(&self.bytes, index));
        self.bytes.shrink_to_fit();
        Segment::Run(Run { count: mem::replace(&mut self.count, index) - index, bytes })
    }

    /// Splits a run that has grown too long, and releases the memory of one that has shrunk.
    fn restore_limits(&mut self, following: &mut Vec<Segment>) {
        if self.count > MAX_ITEMS || (self.count > 1 && self.bytes.len() > MAX_SIZE) {
            following.push(self.split_off(self.count / 2));
        } else if self.bytes.capacity() > 2 * self.bytes.len() + 16 {
            self.bytes.shrink_to_fit();
        }
    }

    fn insert(&mut self, index: usize, value: &[u8], following: &mut Vec<Segment>) {
        if index < self.count {
            let at = packed::skip(&self.bytes, index);
            packed::replace_range(&mut self.bytes, at..at, value);
            self.count += 1;
            self.restore_limits(following);
        } else if self.count < MAX_ITEMS && self.bytes.len() + value.len() <= MAX_SIZE {
            self.bytes.extend_from_slice(value);
            self.count += 1;
        } else {
            // Appending starts a new run, so that the earlier runs stay full.
            self.bytes.shrink_to_fit();
            following.push(Segment::Run(Run { count: 1, bytes: value.to_vec() }));
        }
    }

    fn remove(&mut self, index: usize, count: usize) {
        let start = packed::skip(&self.bytes, index);
        self.bytes.drain(start..start + packed::skip(&self.bytes[start..], count));
        self.count -= count;
    }
}

impl Segment {
    fn from_node(node: Node) -> Segment {
        match node {
            Node::Packed(bytes) if bytes.len() <= MAX_SIZE => Segment::Run(Run { count: 1, bytes }),
            large => Segment::Large(large),
        }
    }

    fn take(&mut self) -> Segment {
        mem::replace(self, Segment::Run(Run::default()))
    }

    fn len(&self) -> usize {
        match self {
            Segment::Run(run) => run.count,
            Segment::Large(_) => 1,
            Segment::Group(group) => group.len,
        }
    }

    fn heap(&self) -> usize {
        match self {
            Segment::Run(run) => run.bytes.capacity(),
            Segment::Large(node) => node.memory(),
            Segment::Group(group) => size_of::<Items>() + group.memory(),
        }
    }

    fn insert(&mut self, offset: usize, item: NewItem<'_>, following: &mut Vec<Segment>) {
        if let (Segment::Run(run), Some(value)) = (&mut *self, item.as_small()) {
            return run.insert(offset, value, following);
        }
        following.push(Segment::from_node(item.into_node()));
        match self {
            _ if offset == 0 => following.push(self.take()),
            Segment::Run(run) => following.push(run.split_off(offset)),
            _ => {}
        }
    }

    fn update(&mut self, offset: usize, change: &mut dyn FnMut(&mut Node), following: &mut Vec<Segment>) {
        match self {
            Segment::Run(run) => {
                let range = packed::item_range(&run.bytes, offset);
                let mut node = Node::Packed(run.bytes[range.clone()].to_vec());
                change(&mut node);
                if let Some(value) = node.as_small() {
                    packed::replace_range(&mut run.bytes, range, value);
                    run.restore_limits(following);
                } else {
                    run.remove(offset, 1);
                    self.insert(offset, NewItem::Owned(node), following);
                }
            }
            Segment::Large(node) => {
                change(node);
                if let Some(value) = node.as_small() {
                    *self = Segment::Run(Run { count: 1, bytes: value.to_vec() });
                }
            }
            Segment::Group(_) => unreachable!("a group is not a leaf"),
        }
    }
}

impl Clone for Items {
    /// Recomputes `heap`, because the copied buffers have no spare capacity.
    fn clone(&self) -> Items {
        Items::from_segments(self.segments.clone())
    }
}

impl Items {
    /// Creates a sequence from `count` packed values.
    pub(super) fn from_packed(count: usize, bytes: Vec<u8>) -> Items {
        if count == 0 { Items::default() } else { Items::from_segments(vec![Segment::Run(Run { count, bytes })]) }
    }

    fn from_segments(segments: Vec<Segment>) -> Items {
        let (len, heap) = (segments.iter().map(Segment::len).sum(), segments.iter().map(Segment::heap).sum());
        Items { segments, len, heap }
    }

    /// See [`JsonRef::for_each_block`].
    pub(super) fn for_each_block(&self, visit: &mut dyn FnMut(&[u8])) {
        for segment in &self.segments {
            match segment {
                Segment::Run(run) => visit(&run.bytes),
                Segment::Large(node) => node.as_ref().for_each_block(visit),
                Segment::Group(group) => group.for_each_block(visit),
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the heap usage in bytes, in constant time.
    pub(super) fn memory(&self) -> usize {
        self.heap + self.segments.capacity() * size_of::<Segment>()
    }

    /// Returns the total size of the values if they fit into a packed container.
    pub(super) fn packed_size(&self) -> Option<usize> {
        if self.len > MAX_ITEMS {
            return None;
        }
        let size = self.segments.iter().try_fold(0, |size, segment| match segment {
            Segment::Run(run) => Some(size + run.bytes.len()),
            Segment::Large(_) => None,
            Segment::Group(group) => Some(size + group.packed_size()?),
        })?;
        (packed::HEADER_SIZE + size <= MAX_SIZE).then_some(size)
    }

    /// Appends all values to `out`. The caller must have checked `packed_size`.
    pub(super) fn write_packed(&self, out: &mut Vec<u8>) {
        for segment in &self.segments {
            match segment {
                Segment::Run(run) => out.extend_from_slice(&run.bytes),
                Segment::Large(_) => unreachable!("a sequence with a large value has no packed size"),
                Segment::Group(group) => group.write_packed(out),
            }
        }
    }

    /// Returns the segment that holds `index` and the offset within it. The end belongs to the last segment.
    fn locate(&self, index: usize) -> (usize, usize) {
        let last = self.segments.len() - 1;
        if let Some(offset) = index.checked_sub(self.len - self.segments[last].len()) {
            return (last, offset);
        }
        let (mut at, mut offset) = (0, index);
        while offset >= self.segments[at].len() {
            offset -= self.segments[at].len();
            at += 1;
        }
        (at, offset)
    }

    /// Returns the value at `index`, which must be in range.
    pub(super) fn get(&self, index: usize) -> JsonRef<'_> {
        let (at, offset) = self.locate(index);
        match &self.segments[at] {
            Segment::Run(run) => JsonRef::from_packed(&run.bytes[packed::item_range(&run.bytes, offset)]),
            Segment::Large(node) => node.as_ref(),
            Segment::Group(group) => group.get(offset),
        }
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        Iter { run: &[], segments: self.segments.iter(), parents: Vec::new() }
    }

    pub(super) fn insert(&mut self, index: usize, item: NewItem<'_>) {
        let mut item = Some(item);
        self.update_root(index, &mut |leaf, offset, following| {
            leaf.insert(offset, item.take().expect("only one leaf is updated"), following);
        });
    }

    pub(super) fn push(&mut self, item: NewItem<'_>) {
        if !item.as_small().is_some_and(|value| self.append_to_last_run(value)) {
            self.insert(self.len, item);
        }
    }

    /// The fast path of `push`. Returns false if the last leaf is not a run with spare capacity for `value`.
    fn append_to_last_run(&mut self, value: &[u8]) -> bool {
        let is_appended = match self.segments.last_mut() {
            Some(Segment::Group(group)) => group.append_to_last_run(value),
            Some(Segment::Run(run))
                if run.count < MAX_ITEMS && run.bytes.len() + value.len() <= run.bytes.capacity().min(MAX_SIZE) =>
            {
                run.bytes.extend_from_slice(value);
                run.count += 1;
                true
            }
            _ => false,
        };
        self.len += usize::from(is_appended);
        is_appended
    }

    /// Calls `change` once with the value at `index`, and stores the result.
    pub(super) fn update(&mut self, index: usize, change: &mut dyn FnMut(&mut Node)) {
        self.update_root(index, &mut |leaf, offset, following| leaf.update(offset, change, following));
    }

    /// Removes and returns the value at `index`.
    pub(super) fn take(&mut self, index: usize) -> Node {
        let mut taken = Node::null();
        self.update(index, &mut |node| mem::swap(node, &mut taken));
        self.remove(index, 1);
        taken
    }

    /// Removes `count` values, starting at `index`.
    pub(super) fn remove(&mut self, index: usize, mut count: usize) {
        while count > 0 {
            self.update_root(index, &mut |leaf, offset, following| {
                let removed = count.min(leaf.len() - offset);
                count -= removed;
                match leaf {
                    Segment::Run(run) => {
                        run.remove(offset, removed);
                        run.restore_limits(following);
                    }
                    _ => drop(leaf.take()),
                }
            });
        }
    }

    /// Releases the spare capacity that appending has left in the last run.
    pub(super) fn shrink_last_run(&mut self) {
        self.update_root(self.len, &mut |leaf, _, _| {
            if let Segment::Run(run) = leaf {
                run.bytes.shrink_to_fit();
            }
        });
    }

    /// Updates the leaf that holds `index`, then adds or removes a level at the root if necessary.
    fn update_root(&mut self, index: usize, update: LeafUpdate<'_>) {
        debug_assert!(index <= self.len);
        if self.segments.is_empty() {
            self.segments = vec![Segment::Run(Run::default())];
        }
        self.update_leaf(index, update);
        if self.segments.len() > FANOUT {
            let second = self.split_off_half();
            *self = Items::from_segments(vec![Segment::Group(Box::new(mem::take(self))), second]);
        }
        while let [Segment::Group(only)] = &mut self.segments[..] {
            *self = mem::take(only);
        }
    }

    fn update_leaf(&mut self, index: usize, update: LeafUpdate<'_>) {
        let (at, offset) = self.locate(index);
        let segment = &mut self.segments[at];
        let old_len = segment.len();
        self.len -= old_len;
        self.heap -= segment.heap();
        let mut following = Vec::new();
        if let Segment::Group(group) = segment {
            group.update_leaf(offset, update);
            if group.segments.len() > FANOUT {
                following.push(group.split_off_half());
            }
        } else {
            update(segment, offset, &mut following);
        }
        let (new_len, mut next) = (segment.len(), at);
        if new_len == 0 {
            self.segments.remove(at);
        } else {
            self.len += new_len;
            self.heap += segment.heap();
            next += 1;
        }
        if new_len > old_len && following.is_empty() {
            return;
        }
        for segment in following.into_iter().filter(|segment| segment.len() > 0) {
            self.len += segment.len();
            self.heap += segment.heap();
            self.segments.insert(next, segment);
            next += 1;
        }
        self.merge_short_runs(next);
        if next > at {
            self.merge_short_runs(at);
        }
    }

    /// Merges segment `at` into the segment before it if both are runs that together are at most half full.
    fn merge_short_runs(&mut self, at: usize) {
        if let Some([Segment::Run(first), Segment::Run(second)]) = self.segments.get_mut(at.saturating_sub(1)..=at)
            && first.count + second.count <= MAX_ITEMS / 2
            && first.bytes.len() + second.bytes.len() <= MAX_SIZE / 2
        {
            self.heap -= first.bytes.capacity() + second.bytes.capacity();
            first.bytes.extend_from_slice(&second.bytes);
            first.count += second.count;
            self.heap += first.bytes.capacity();
            self.segments.remove(at);
        }
    }

    fn split_off_half(&mut self) -> Segment {
        let second = Items::from_segments(self.segments.split_off(self.segments.len() / 2));
        self.segments.shrink_to_fit();
        self.len -= second.len;
        self.heap -= second.heap;
        Segment::Group(Box::new(second))
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert!(self.segments.len() <= FANOUT);
        assert_eq!(self.len, self.segments.iter().map(Segment::len).sum::<usize>());
        assert_eq!(self.heap, self.segments.iter().map(Segment::heap).sum::<usize>());
        for segment in &self.segments {
            assert!(segment.len() > 0);
            match segment {
                Segment::Run(run) => assert_eq!(packed::skip(&run.bytes, run.count), run.bytes.len()),
                Segment::Large(node) => {
                    assert!(node.as_small().is_none());
                    node.check_invariants();
                }
                Segment::Group(group) => group.check_invariants(),
            }
        }
    }
}

/// An iterator over the items of a container.
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    run: &'a [u8],
    segments: slice::Iter<'a, Segment>,
    parents: Vec<slice::Iter<'a, Segment>>,
}

impl<'a> Iter<'a> {
    pub(super) fn over_packed(run: &'a [u8]) -> Iter<'a> {
        Iter { run, segments: [].iter(), parents: Vec::new() }
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = JsonRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<JsonRef<'a>> {
        while self.run.is_empty() {
            match self.segments.next() {
                Some(Segment::Run(run)) => self.run = &run.bytes,
                Some(Segment::Large(node)) => return Some(node.as_ref()),
                Some(Segment::Group(group)) => {
                    self.parents.push(mem::replace(&mut self.segments, group.segments.iter()));
                }
                None => self.segments = self.parents.pop()?,
            }
        }
        let (value, rest) = self.run.split_at(packed::size(self.run));
        self.run = rest;
        Some(JsonRef::from_packed(value))
    }
}
