//! [`Nodes`]: the sequence of nodes of a quicklist, stored in chunks.
//!
//! It behaves like a deque of nodes, but no operation has to visit or copy every node: it grows one chunk at a time,
//! and lookups skip whole chunks.
//!
//! Invariants: a chunk holds between 1 and [`CHUNK`] nodes. A chunk's `elements` is the sum of its nodes' counts, so
//! nodes are modified only through the `edit` methods.
//!
//! Counterpart in C Redis: the links between `quicklistNode`s, and the quicklist bookmarks.

use std::collections::VecDeque;
use std::ops::Index;

use super::End;
use super::node::Node;

const CHUNK: usize = 256;

#[derive(Clone, Debug)]
struct Chunk {
    nodes: VecDeque<Node>,
    elements: usize,
}

impl Chunk {
    fn of(node: Node) -> Chunk {
        let elements = node.count();
        Chunk { nodes: VecDeque::from([node]), elements }
    }

    #[inline]
    fn edit<R>(&mut self, at: usize, change: impl FnOnce(&mut Node) -> R) -> R {
        let node = &mut self.nodes[at];
        let before = node.count();
        let result = change(node);
        self.elements = self.elements - before + node.count();
        result
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Nodes {
    chunks: VecDeque<Chunk>,
    len: usize,
}

impl Index<usize> for Nodes {
    type Output = Node;

    fn index(&self, at: usize) -> &Node {
        let (chunk, at) = self.locate_node(at);
        &self.chunks[chunk].nodes[at]
    }
}

impl Nodes {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(super) fn end(&self, end: End) -> Option<&Node> {
        match end {
            End::Left => self.chunks.front()?.nodes.front(),
            End::Right => self.chunks.back()?.nodes.back(),
        }
    }

    /// Calls `change` on the node at the given end.
    #[inline]
    pub(super) fn edit_end<R>(&mut self, end: End, change: impl FnOnce(&mut Node) -> R) -> Option<R> {
        match end {
            End::Left => self.chunks.front_mut().map(|chunk| chunk.edit(0, change)),
            End::Right => self.chunks.back_mut().map(|chunk| chunk.edit(chunk.nodes.len() - 1, change)),
        }
    }

    /// Calls `change` on node `at`, which must exist.
    pub(super) fn edit<R>(&mut self, at: usize, change: impl FnOnce(&mut Node) -> R) -> R {
        let (chunk, at) = self.locate_node(at);
        self.chunks[chunk].edit(at, change)
    }

    /// Nodes are stored in chunks. Returns the index of the chunk that holds node `at`, and the node's index within
    /// that chunk.
    fn locate_node(&self, at: usize) -> (usize, usize) {
        if at <= self.len / 2 {
            let mut left = at;
            for (i, chunk) in self.chunks.iter().enumerate() {
                if left < chunk.nodes.len() {
                    return (i, left);
                }
                left -= chunk.nodes.len();
            }
        } else {
            let mut from_end = self.len - at;
            for (i, chunk) in self.chunks.iter().enumerate().rev() {
                if from_end <= chunk.nodes.len() {
                    return (i, chunk.nodes.len() - from_end);
                }
                from_end -= chunk.nodes.len();
            }
        }
        unreachable!("the node index is in range")
    }

    /// Returns the node index and the index within that node for element `index`. `total` is the list's length and must
    /// be greater than `index`.
    pub(super) fn locate(&self, index: usize, total: usize) -> (usize, usize) {
        if index <= total / 2 {
            let (mut left, mut before) = (index, 0);
            let chunk = self.chunks.iter().find(|chunk| {
                let here = left < chunk.elements;
                if !here {
                    left -= chunk.elements;
                    before += chunk.nodes.len();
                }
                here
            });
            for (i, node) in chunk.into_iter().flat_map(|chunk| chunk.nodes.iter().enumerate()) {
                if left < node.count() {
                    return (before + i, left);
                }
                left -= node.count();
            }
        } else {
            let (mut from_end, mut before) = (total - index, self.len);
            let chunk = self.chunks.iter().rev().find(|chunk| {
                before -= chunk.nodes.len();
                let here = from_end <= chunk.elements;
                if !here {
                    from_end -= chunk.elements;
                }
                here
            });
            for (i, node) in chunk.into_iter().flat_map(|chunk| chunk.nodes.iter().enumerate().rev()) {
                if from_end <= node.count() {
                    return (before + i, node.count() - from_end);
                }
                from_end -= node.count();
            }
        }
        unreachable!("the node counts add up to the list length")
    }

    pub(super) fn push(&mut self, end: End, node: Node) {
        if self.chunks.is_empty() {
            // Most lists never need a second chunk, and a `VecDeque` would start with capacity for four.
            self.chunks.reserve_exact(1);
        }
        self.len += 1;
        let outer = match end {
            End::Left => self.chunks.front_mut(),
            End::Right => self.chunks.back_mut(),
        };
        match (outer.filter(|chunk| chunk.nodes.len() < CHUNK), end) {
            (None, End::Left) => self.chunks.push_front(Chunk::of(node)),
            (None, End::Right) => self.chunks.push_back(Chunk::of(node)),
            (Some(chunk), _) => {
                chunk.elements += node.count();
                match end {
                    End::Left => chunk.nodes.push_front(node),
                    End::Right => chunk.nodes.push_back(node),
                }
            }
        }
    }

    pub(super) fn pop(&mut self, end: End) {
        match end {
            _ if self.len == 0 => {}
            End::Left => self.remove(0),
            End::Right => self.remove(self.len - 1),
        }
    }

    /// Inserts a node at index `at`, which may be the end.
    pub(super) fn insert(&mut self, at: usize, node: Node) {
        if at == self.len {
            return self.push(End::Right, node);
        }
        let (mut i, mut at) = self.locate_node(at);
        if self.chunks[i].nodes.len() == CHUNK {
            let nodes = self.chunks[i].nodes.split_off(CHUNK / 2);
            let elements = nodes.iter().map(Node::count).sum();
            self.chunks[i].elements -= elements;
            self.chunks.insert(i + 1, Chunk { nodes, elements });
            if at >= CHUNK / 2 {
                (i, at) = (i + 1, at - CHUNK / 2);
            }
        }
        let chunk = &mut self.chunks[i];
        chunk.elements += node.count();
        chunk.nodes.insert(at, node);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.take(at);
    }

    /// Removes and returns node `at`.
    pub(super) fn take(&mut self, at: usize) -> Node {
        let (i, at) = self.locate_node(at);
        let chunk = &mut self.chunks[i];
        let node = chunk.nodes.remove(at).expect("the node index is in range");
        chunk.elements -= node.count();
        self.len -= 1;
        if chunk.nodes.is_empty() {
            self.chunks.remove(i);
        }
        node
    }

    /// Removes `count` nodes starting at index `at`. A chunk of nodes that lies entirely in that range is moved out
    /// whole, without visiting its nodes.
    pub(super) fn take_many(&mut self, at: usize, count: usize) -> Vec<VecDeque<Node>> {
        let (mut taken, mut left) = (Vec::new(), count);
        if count == 0 {
            return taken;
        }
        let (mut first, within) = self.locate_node(at);
        self.len -= count;
        if within > 0 {
            let upto = self.chunks[first].nodes.len().min(within + left);
            left -= upto - within;
            taken.push(self.chunks[first].drain(within..upto));
            first += 1;
        }
        let mut end = first;
        while left > 0 && self.chunks[end].nodes.len() <= left {
            left -= self.chunks[end].nodes.len();
            end += 1;
        }
        taken.extend(self.chunks.drain(first..end).map(|chunk| chunk.nodes));
        if left > 0 {
            taken.push(self.chunks[first].drain(0..left));
        }
        taken
    }

    /// Calls `change` on each node, starting at the given end, until `change` returns true. Nodes that become empty are
    /// removed.
    pub(super) fn edit_each(&mut self, from: End, mut change: impl FnMut(&mut Node) -> bool) {
        let mut seen = 0;
        while seen < self.chunks.len() {
            let i = if from == End::Left { seen } else { self.chunks.len() - 1 - seen };
            let chunk = &mut self.chunks[i];
            let before = chunk.nodes.len();
            let enough = match from {
                End::Left => chunk.nodes.iter_mut().any(&mut change),
                End::Right => chunk.nodes.iter_mut().rev().any(&mut change),
            };
            chunk.nodes.retain(|node| node.count() > 0);
            chunk.elements = chunk.nodes.iter().map(Node::count).sum();
            self.len -= before - chunk.nodes.len();
            if chunk.nodes.is_empty() {
                self.chunks.remove(i);
            } else {
                seen += 1;
            }
            if enough {
                return;
            }
        }
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Node> {
        self.chunks.iter().flat_map(|chunk| chunk.nodes.iter())
    }

    /// Iterates from node `at`, which must exist, to the last node.
    pub(super) fn rightwards(&self, at: usize) -> impl Iterator<Item = &Node> {
        let (first, within) = self.locate_node(at);
        let skip = move |i| if i == 0 { within } else { 0 };
        self.chunks.range(first..).enumerate().flat_map(move |(i, chunk)| chunk.nodes.range(skip(i)..))
    }

    /// Iterates backwards from node `at` to the first node.
    pub(super) fn leftwards(&self, at: usize) -> impl Iterator<Item = &Node> {
        let (first, within) = self.locate_node(at);
        let upto = move |i, chunk: &Chunk| if i == 0 { within + 1 } else { chunk.nodes.len() };
        let chunks = self.chunks.range(..=first).rev().enumerate();
        chunks.flat_map(move |(i, chunk)| chunk.nodes.range(..upto(i, chunk)).rev())
    }

    /// Estimates the heap usage in bytes from a sample of nodes.
    pub(super) fn memory(&self) -> usize {
        const SAMPLES: usize = 64;
        let step = self.chunks.len().div_ceil(SAMPLES).max(1);
        let (mut sampled, mut bytes) = (0, 0);
        for chunk in self.chunks.iter().step_by(step) {
            let nodes = chunk.nodes.len();
            for node in chunk.nodes.iter().step_by(nodes.div_ceil(SAMPLES / 8)) {
                (sampled, bytes) = (sampled + 1, bytes + node.capacity());
            }
        }
        bytes * self.len / sampled.max(1) + self.len * size_of::<Node>() + self.chunks.capacity() * size_of::<Chunk>()
    }
}

impl Chunk {
    fn drain(&mut self, range: std::ops::Range<usize>) -> VecDeque<Node> {
        let drained: VecDeque<Node> = self.nodes.drain(range).collect();
        self.elements -= drained.iter().map(Node::count).sum::<usize>();
        drained
    }
}
