//! [`Tree`]: an order-statistic B+ tree of record handles.
//!
//! It supports insertion by key, removal by key or rank, and conversion between ranks and handles. Scores and members
//! are read from [`Records`].
//!
//! Invariants: entry i ≥ 1 of an inner node holds exactly the score and handle of the first record in its subtree. The
//! key of entry 0 is neither maintained nor read, because the parent's entry bounds that subtree. `counts` holds the
//! number of records in each subtree. All leaves are at the same depth, and only the root may be an empty leaf.
//!
//! Counterpart in C Redis: `zskiplist` with its spans.
//!
//! # Fill factor
//! A full leaf first moves records to a sibling with free space, and splits only if there is none. This gives about 80%
//! fill under random inserts. An insert at either end of the tree starts a new leaf and leaves the old one full. A node
//! that falls below a quarter full merges with a sibling if the result is at most three quarters full.

use super::leaf::{LEAF, Leaf};
use super::records::Records;
use crate::ds::table::Handle;

/// The maximum number of children of an inner node.
const FANOUT: usize = 64;
/// A full leaf moves records to a sibling leaf only if the sibling has at least this many free slots.
const MIN_SIBLING_SPACE: usize = LEAF / 8;

pub(super) struct Tree {
    root: Node,
    len: usize,
}

enum Node {
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

struct Inner {
    scores: Vec<f64>,
    firsts: Vec<Handle>,
    counts: Vec<usize>,
    children: Vec<Node>,
}

/// A child node with its separator key and record count, as inserted into or removed from an inner node.
struct Entry {
    score: f64,
    first: Handle,
    count: usize,
    child: Node,
}

/// Identifies the record to remove.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Rank(usize),
    /// Identifies the record to remove by its handle, score and member.
    Record(Handle, f64, &'a [u8]),
}

struct Removed {
    handle: Handle,
    /// Whether the subtree's first record changed, so that the separator key for this subtree must be updated.
    first_changed: bool,
}

/// Returns true if `(score, record)` sorts before `(other_score, other)`.
#[inline]
fn precedes(records: &Records, score: f64, record: Handle, other_score: f64, other: &[u8]) -> bool {
    score < other_score || score == other_score && records.member(record) < other
}

impl Tree {
    pub(crate) fn new() -> Tree {
        Tree { root: Node::Leaf(Leaf::new()), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a record that is not in the tree.
    pub(crate) fn insert(&mut self, handle: Handle, records: &Records) {
        if let Node::Leaf(leaf) = &mut self.root {
            if !leaf.is_full() {
                let (score, member) = (records.score(handle), records.member(handle));
                let at = leaf.partition(|h| precedes(records, records.score(h), h, score, member));
                leaf.insert(at, handle);
                self.len += 1;
                return;
            }
            self.raise_root(records);
        }
        let Node::Inner(root) = &mut self.root else { unreachable!("a full root leaf was just given a parent") };
        let split = root.insert(handle, records.score(handle), records.member(handle), records);
        self.len += 1;
        if let Some(entry) = split {
            self.raise_root(records);
            let Node::Inner(root) = &mut self.root else { unreachable!("the new root is an inner node") };
            root.counts[0] -= entry.count;
            root.add(1, entry);
        }
    }

    /// Removes a record, which must be in the tree, and returns its handle.
    pub(crate) fn remove(&mut self, target: Target<'_>, records: &Records) -> Handle {
        self.len -= 1;
        let handle = match &mut self.root {
            Node::Leaf(leaf) => leaf.remove(target.index_in(leaf)),
            Node::Inner(root) => root.remove(target, records).handle,
        };
        if self.len == 0 {
            self.root = Node::Leaf(Leaf::new());
        }
        while let Node::Inner(root) = &mut self.root
            && root.children.len() == 1
        {
            self.root = root.children.pop().expect("the root has one child");
        }
        handle
    }

    /// Returns the number of records that satisfy `below`, which must be true for a prefix of the records and false for
    /// the rest.
    pub(crate) fn partition(&self, records: &Records, mut below: impl FnMut(f64, Handle) -> bool) -> usize {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => return rank + leaf.partition(|h| below(records.score(h), h)),
                Node::Inner(inner) => {
                    let i = inner.descend(&mut below);
                    rank += inner.counts[..i].iter().sum::<usize>();
                    node = &inner.children[i];
                }
            }
        }
    }

    /// Finds a record by its score and member. Returns its leaf, its index in the leaf and its rank.
    pub(crate) fn find(&self, record: Handle, score: f64, member: &[u8], records: &Records) -> (&Leaf, usize, usize) {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let i = Target::Record(record, score, member).index_in(leaf);
                    return (leaf, i, rank + i);
                }
                Node::Inner(inner) => {
                    let i = inner.child_of(score, member, records);
                    rank += inner.counts[..i].iter().sum::<usize>();
                    node = &inner.children[i];
                }
            }
        }
    }

    /// Returns the leaf and the index within it for `rank`. Panics if the rank is out of range.
    pub(crate) fn leaf_at(&self, mut rank: usize) -> (&Leaf, usize) {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, rank),
                Node::Inner(inner) => {
                    let i = inner.child_at(&mut rank);
                    node = &inner.children[i];
                }
            }
        }
    }

    /// Calls `f` with every handle, in order.
    pub(crate) fn for_each(&self, f: &mut impl FnMut(Handle)) {
        self.root.for_each(f);
    }

    /// Replaces the handle of a record with that of its relocated copy.
    pub(crate) fn replace(&mut self, old: Handle, new: Handle, records: &Records) {
        let (score, member, mut node) = (records.score(old), records.member(old), &mut self.root);
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.set(Target::Record(old, score, member).index_in(leaf), new),
                Node::Inner(inner) => {
                    let i = inner.child_of(score, member, records);
                    if inner.firsts[i] == old {
                        inner.firsts[i] = new;
                    }
                    node = &mut inner.children[i];
                }
            }
        }
    }

    /// Replaces every handle with `f(handle)`.
    pub(crate) fn replace_all(&mut self, f: &mut impl FnMut(Handle) -> Handle) {
        self.root.replace_all(f);
    }

    /// Estimates the heap usage in bytes from the estimated number of leaves.
    pub(crate) fn memory(&self) -> usize {
        let entry = size_of::<f64>() + size_of::<Handle>() + size_of::<usize>() + size_of::<Node>();
        let inner = size_of::<Inner>() + FANOUT * entry;
        let leaves = self.leaves();
        leaves * size_of::<Leaf>().next_multiple_of(64) + inner_nodes(leaves) * inner
    }

    /// Returns the approximate number of `free` calls needed to drop the tree.
    pub(crate) fn blocks(&self) -> usize {
        let leaves = self.leaves();
        leaves + inner_nodes(leaves) * 5
    }

    /// Estimates the number of leaves by sampling four bottom-level inner nodes. Deleting a set calls this, so it must
    /// not traverse the tree.
    fn leaves(&self) -> usize {
        let Node::Inner(root) = &self.root else { return 1 };
        let (mut leaves, mut records) = (0, 0);
        for part in [1, 3, 5, 7] {
            let (mut inner, mut rank) = (root, self.len * part / 8);
            while let Node::Inner(below) = &inner.children[inner.child_at(&mut rank)] {
                inner = below;
            }
            leaves += inner.children.len();
            records += inner.counts.iter().sum::<usize>();
        }
        (self.len * leaves).div_ceil(records)
    }

    /// Inserts a new root above the current one.
    fn raise_root(&mut self, records: &Records) {
        let child = std::mem::replace(&mut self.root, Node::Leaf(Leaf::new()));
        let first = child.first();
        let mut root = Inner::new();
        root.push(Entry { score: records.score(first), first, count: self.len, child });
        self.root = Node::Inner(root);
    }
}

impl Target<'_> {
    fn index_in(self, leaf: &Leaf) -> usize {
        match self {
            Target::Rank(rank) => rank,
            Target::Record(handle, ..) => leaf.index_of(handle).expect("the record is in the tree"),
        }
    }
}

/// Estimates the number of inner nodes above `leaves` leaves, assuming that they are three quarters full.
fn inner_nodes(leaves: usize) -> usize {
    leaves / (FANOUT * 3 / 4 - 1) + usize::from(leaves > 1)
}

impl Node {
    fn first(&self) -> Handle {
        match self {
            Node::Leaf(leaf) => leaf.get(0),
            Node::Inner(inner) => inner.children[0].first(),
        }
    }

    /// Returns the number of handles in a leaf, or of children in an inner node.
    fn width(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Inner(inner) => inner.children.len(),
        }
    }

    fn capacity(&self) -> usize {
        match self {
            Node::Leaf(_) => LEAF,
            Node::Inner(_) => FANOUT,
        }
    }

    fn for_each(&self, f: &mut impl FnMut(Handle)) {
        match self {
            Node::Leaf(leaf) => (0..leaf.len()).for_each(|i| f(leaf.get(i))),
            Node::Inner(inner) => inner.children.iter().for_each(|child| child.for_each(f)),
        }
    }

    fn replace_all(&mut self, f: &mut impl FnMut(Handle) -> Handle) {
        match self {
            Node::Leaf(leaf) => (0..leaf.len()).for_each(|i| leaf.set(i, f(leaf.get(i)))),
            Node::Inner(inner) => {
                inner.children.iter_mut().for_each(|child| child.replace_all(f));
                inner.firsts = inner.children.iter().map(Node::first).collect();
            }
        }
    }
}

impl Inner {
    fn new() -> Box<Inner> {
        Box::new(Inner {
            scores: Vec::with_capacity(FANOUT),
            firsts: Vec::with_capacity(FANOUT),
            counts: Vec::with_capacity(FANOUT),
            children: Vec::with_capacity(FANOUT),
        })
    }

    fn push(&mut self, entry: Entry) {
        self.add(self.children.len(), entry);
    }

    /// Inserts an entry at index `i`. The node must not be full.
    fn add(&mut self, i: usize, entry: Entry) {
        self.scores.insert(i, entry.score);
        self.firsts.insert(i, entry.first);
        self.counts.insert(i, entry.count);
        self.children.insert(i, entry.child);
    }

    fn take(&mut self, i: usize) -> Entry {
        Entry {
            score: self.scores.remove(i),
            first: self.firsts.remove(i),
            count: self.counts.remove(i),
            child: self.children.remove(i),
        }
    }

    /// Returns the index of the last child whose first record satisfies `below`, or 0.
    fn descend(&self, below: &mut impl FnMut(f64, Handle) -> bool) -> usize {
        let (mut low, mut high) = (1, self.children.len());
        while low < high {
            let middle = (low + high) / 2;
            if below(self.scores[middle], self.firsts[middle]) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low - 1
    }

    /// Returns the index of the child that contains this score and member.
    fn child_of(&self, score: f64, member: &[u8], records: &Records) -> usize {
        self.descend(&mut |s, h| s < score || s == score && records.member(h) <= member)
    }

    /// Returns the index of the child that contains `rank`, and makes `rank` relative to that child.
    fn child_at(&self, rank: &mut usize) -> usize {
        let mut i = 0;
        while *rank >= self.counts[i] {
            *rank -= self.counts[i];
            i += 1;
        }
        i
    }

    /// Inserts a record into this subtree. Returns the new right sibling if this node was split.
    fn insert(&mut self, handle: Handle, score: f64, member: &[u8], records: &Records) -> Option<Entry> {
        let i = self.descend(&mut |s, h| precedes(records, s, h, score, member));
        self.counts[i] += 1;
        let split = match &mut self.children[i] {
            Node::Inner(inner) => inner.insert(handle, score, member, records)?,
            Node::Leaf(leaf) => {
                let at = leaf.partition(|h| precedes(records, records.score(h), h, score, member));
                if !leaf.is_full() {
                    leaf.insert(at, handle);
                    return None;
                }
                self.counts[i] -= 1;
                self.insert_in_full(i, at, handle, records)?
            }
        };
        self.counts[i] -= split.count;
        self.add_or_split(i + 1, split)
    }

    /// Inserts a handle at index `at` of the full leaf `i`. If no sibling has space, splits the leaf and returns the
    /// new right leaf. `counts[i]` then still includes the records of that new leaf.
    fn insert_in_full(&mut self, i: usize, at: usize, handle: Handle, records: &Records) -> Option<Entry> {
        if i > 0 && at > 0 && self.share_left(i, at, handle, records) {
            return None;
        }
        if self.share_right(i, at, handle, records) {
            return None;
        }
        self.counts[i] += 1;
        let Node::Leaf(leaf) = &mut self.children[i] else {
            unreachable!("the caller checked that the child is a leaf")
        };
        let right = if at == LEAF && i + 1 == self.counts.len() {
            let mut right = Leaf::new();
            right.insert(0, handle);
            right
        } else if at == 0 {
            let mut left = Leaf::new();
            left.insert(0, handle);
            std::mem::replace(leaf, left)
        } else {
            let mut right = leaf.split_off(LEAF / 2);
            if at <= LEAF / 2 {
                leaf.insert(at, handle);
            } else {
                right.insert(at - LEAF / 2, handle);
            }
            right
        };
        let first = right.get(0);
        Some(Entry { score: records.score(first), first, count: right.len(), child: Node::Leaf(right) })
    }

    /// Moves records from the full leaf `i` to its left sibling and inserts the handle. Returns false if the sibling
    /// has too little space.
    fn share_left(&mut self, i: usize, at: usize, handle: Handle, records: &Records) -> bool {
        let (left, right) = self.leaves(i - 1);
        let room = LEAF - left.len();
        // Moving records to a nearly full sibling would free too little space to be worthwhile.
        if room < MIN_SIBLING_SPACE {
            return false;
        }
        let moved = room.div_ceil(2);
        left.take_from_right(right, moved);
        if at <= moved {
            left.insert(left.len() - moved + at, handle);
        } else {
            right.insert(at - moved, handle);
        }
        self.recount(i - 1, records);
        true
    }

    /// Moves records from the full leaf `i` to its right sibling and inserts the handle. Returns false if there is no
    /// sibling with enough space.
    fn share_right(&mut self, i: usize, at: usize, handle: Handle, records: &Records) -> bool {
        if i + 1 == self.children.len() {
            return false;
        }
        let (left, right) = self.leaves(i);
        let room = LEAF - right.len();
        if room < MIN_SIBLING_SPACE {
            return false;
        }
        let moved = room.div_ceil(2);
        left.give_to_right(right, moved);
        if at <= left.len() {
            left.insert(at, handle);
        } else {
            right.insert(at - left.len(), handle);
        }
        self.recount(i, records);
        true
    }

    /// Returns leaves `i` and `i + 1`.
    fn leaves(&mut self, i: usize) -> (&mut Leaf, &mut Leaf) {
        let [Node::Leaf(left), Node::Leaf(right)] = &mut self.children[i..i + 2] else {
            unreachable!("all leaves are equally deep");
        };
        (left, right)
    }

    /// Updates the counts of leaves `i` and `i + 1`, and their separator key, after records moved between them.
    fn recount(&mut self, i: usize, records: &Records) {
        let (left, right) = self.leaves(i);
        let (left_len, right_len, first) = (left.len(), right.len(), right.get(0));
        (self.counts[i], self.counts[i + 1]) = (left_len, right_len);
        (self.firsts[i + 1], self.scores[i + 1]) = (first, records.score(first));
    }

    /// Inserts an entry at index `at`, which must be positive. If the node is full, splits it and returns the right
    /// part.
    fn add_or_split(&mut self, at: usize, entry: Entry) -> Option<Entry> {
        if self.children.len() < FANOUT {
            self.add(at, entry);
            return None;
        }
        let cut = match at {
            FANOUT => FANOUT - FANOUT / 8,
            1 => FANOUT / 8,
            _ => FANOUT / 2,
        };
        let mut right = Inner::new();
        right.scores.extend(self.scores.drain(cut..));
        right.firsts.extend(self.firsts.drain(cut..));
        right.counts.extend(self.counts.drain(cut..));
        right.children.extend(self.children.drain(cut..));
        if at <= cut {
            self.add(at, entry);
        } else {
            right.add(at - cut, entry);
        }
        let (score, first, count) = (right.scores[0], right.firsts[0], right.counts.iter().sum());
        Some(Entry { score, first, count, child: Node::Inner(right) })
    }

    fn remove(&mut self, mut target: Target<'_>, records: &Records) -> Removed {
        let i = match &mut target {
            Target::Rank(rank) => self.child_at(rank),
            Target::Record(_, score, member) => self.child_of(*score, member, records),
        };
        self.counts[i] -= 1;
        let removed = match &mut self.children[i] {
            Node::Inner(inner) => inner.remove(target, records),
            Node::Leaf(leaf) => {
                let at = target.index_in(leaf);
                Removed { handle: leaf.remove(at), first_changed: at == 0 }
            }
        };
        if self.counts[i] == 0 {
            self.take(i);
            return Removed { first_changed: i == 0, ..removed };
        }
        if removed.first_changed && i > 0 {
            let first = self.children[i].first();
            (self.firsts[i], self.scores[i]) = (first, records.score(first));
        }
        if self.children[i].width() < self.children[i].capacity() / 4 {
            self.join(i);
        }
        Removed { first_changed: removed.first_changed && i == 0, ..removed }
    }

    /// Merges child `i` with a sibling if the result is at most three quarters full.
    fn join(&mut self, i: usize) {
        let limit = self.children[i].capacity() * 3 / 4;
        let fits = |left: usize| {
            let pair = self.children.get(left..left + 2);
            pair.is_some_and(|pair| pair[0].width() + pair[1].width() <= limit)
        };
        let left = match i {
            _ if fits(i) => i,
            1.. if fits(i - 1) => i - 1,
            _ => return,
        };
        let entry = self.take(left + 1);
        self.counts[left] += entry.count;
        match (&mut self.children[left], entry.child) {
            (Node::Leaf(left), Node::Leaf(mut right)) => {
                let len = right.len();
                left.take_from_right(&mut right, len);
            }
            (Node::Inner(left), Node::Inner(mut right)) => {
                (right.scores[0], right.firsts[0]) = (entry.score, entry.first);
                left.scores.append(&mut right.scores);
                left.firsts.append(&mut right.firsts);
                left.counts.append(&mut right.counts);
                left.children.append(&mut right.children);
            }
            _ => unreachable!("all leaves are equally deep"),
        }
    }
}

#[cfg(test)]
impl Tree {
    /// Panics if an invariant does not hold. Returns the fill factor of the leaves.
    pub(crate) fn check(&self, records: &Records) -> f64 {
        let mut leaves = 0;
        let (len, _) = check_node(&self.root, records, &mut leaves);
        assert_eq!(len, self.len);
        self.len as f64 / (leaves * LEAF) as f64
    }
}

/// Checks a subtree. Returns its number of records and its height.
#[cfg(test)]
fn check_node(node: &Node, records: &Records, leaves: &mut usize) -> (usize, usize) {
    match node {
        Node::Leaf(leaf) => {
            *leaves += 1;
            (leaf.len(), 0)
        }
        Node::Inner(inner) => {
            assert!((1..=FANOUT).contains(&inner.children.len()));
            let mut height = None;
            for (i, child) in inner.children.iter().enumerate() {
                let (len, below) = check_node(child, records, leaves);
                assert!(len > 0);
                assert_eq!(len, inner.counts[i]);
                assert_eq!(*height.get_or_insert(below), below);
                if i > 0 {
                    assert_eq!(child.first(), inner.firsts[i]);
                    assert_eq!(records.score(child.first()), inner.scores[i]);
                }
            }
            (inner.counts.iter().sum(), height.expect("it has children") + 1)
        }
    }
}
