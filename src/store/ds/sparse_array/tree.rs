//! [`Tree`]: the nodes of a large sparse array, in an ordered map.
//!
//! A node holds the elements from its key up to the next key. A key therefore need not change when elements come and go.
//!
//! Invariants: no node is empty, and the first key is 0. `count` and `bytes` are the sums over all nodes.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;

use super::node::{Node, SplitAt};
use crate::ds::element::Elem;

/// The bytes that a node takes in the map, whose own nodes are a little more than half full.
const MAP_BYTES_PER_NODE: usize = 2 * size_of::<(u64, Node)>();
const COVERED: &str = "the first key is 0, so every index belongs to a node";

#[derive(Debug, Default)]
pub struct Tree {
    nodes: BTreeMap<u64, Node>,
    count: usize,
    /// The capacity of the nodes.
    bytes: usize,
    pub(super) cursor: Option<u64>,
}

impl Clone for Tree {
    fn clone(&self) -> Tree {
        let nodes = self.nodes.clone();
        // A cloned buffer has no spare capacity.
        let bytes = nodes.values().map(|node| node.0.capacity()).sum();
        Tree { nodes, bytes, ..*self }
    }
}

impl Tree {
    pub(super) fn from_node(mut node: Node) -> Tree {
        let mut tree = Tree { cursor: node.view().cursor(), ..Tree::default() };
        node.shrink();
        tree.put(0, node);
        tree
    }

    /// Takes the contents as one node, unless there are several.
    pub(super) fn take_single_node(&mut self) -> Option<Node> {
        if self.nodes.len() > 1 {
            return None;
        }
        let mut node = if self.nodes.is_empty() { Node::default() } else { self.take(0) };
        node.set_cursor(self.cursor);
        Some(node)
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Tree>() + self.bytes + self.nodes.len() * MAP_BYTES_PER_NODE
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.nodes.last_key_value()?.1.view().last_index()
    }

    /// Returns the node that `index` belongs to, with its key.
    #[inline]
    pub(super) fn find(&self, index: u64) -> (u64, &Node) {
        self.nodes.range(..=index).next_back().map(|(&key, node)| (key, node)).expect(COVERED)
    }

    /// Returns the nodes that the indexes in `low..=high` belong to.
    pub(super) fn nodes(&self, low: u64, high: u64) -> Range<'_, u64, Node> {
        self.nodes.range(self.find(low).0..=high)
    }

    fn put(&mut self, key: u64, node: Node) {
        self.count += node.view().count();
        self.bytes += node.0.capacity();
        self.nodes.insert(key, node);
    }

    fn take(&mut self, key: u64) -> Node {
        let node = self.nodes.remove(&key).expect("the caller found the key in the map");
        self.count -= node.view().count();
        self.bytes -= node.0.capacity();
        node
    }

    /// Sets the element at `index`. Returns true if there was none.
    pub(super) fn set(&mut self, index: u64, elem: Elem<'_>) -> bool {
        loop {
            let (&key, node) = self.nodes.range_mut(..=index).next_back().expect(COVERED);
            let (len, capacity) = (node.0.len(), node.0.capacity());
            match node.set(index, elem) {
                Ok(is_new) => {
                    let has_shrunk = node.0.len() < len;
                    if has_shrunk {
                        node.shrink();
                    }
                    self.count += usize::from(is_new);
                    self.bytes = self.bytes - capacity + node.0.capacity();
                    if has_shrunk && node.is_underfull() {
                        self.join_neighbours(index);
                    }
                    return is_new;
                }
                Err(SplitAt(pos)) => self.split(key, pos),
            }
        }
    }

    /// Splits a node. If one part is empty, it covers the whole gap next to the other part, and the caller must fill it.
    fn split(&mut self, key: u64, pos: usize) {
        let (head, tail) = self.take(key).split(pos);
        let tail_key = match head.view().last_index() {
            Some(last) if tail.view().count() == 0 => last + 1,
            _ => tail.view().first_index(),
        };
        self.put(key, head);
        self.put(tail_key, tail);
    }

    /// Removes the elements with an index in `low..=high`, and returns their number.
    pub(super) fn remove_range(&mut self, low: u64, high: u64) -> usize {
        let (before, mut has_underfull) = (self.count, false);
        let mut next = Some(high);
        while let Some(index) = next {
            let (&key, node) = self.nodes.range_mut(..=index).next_back().expect(COVERED);
            next = (key > low).then(|| key - 1);
            if node.view().positions(low, high).len() == node.view().count() {
                self.take(key);
                continue;
            }
            let capacity = node.0.capacity();
            self.count -= node.remove_range(low, high);
            node.shrink();
            self.bytes = self.bytes - capacity + node.0.capacity();
            has_underfull |= node.is_underfull();
        }
        if let Some(first) = self.nodes.first_entry().filter(|first| *first.key() != 0) {
            let node = first.remove();
            self.nodes.insert(0, node);
        }
        if has_underfull && self.count < before {
            self.join_neighbours(low);
        }
        before - self.count
    }

    /// Joins the node of `index` with the next node and with the previous one, as far as they fit together.
    fn join_neighbours(&mut self, index: u64) {
        let key = self.find(index).0;
        self.join_next(key);
        if key > 0 {
            self.join_next(self.find(key - 1).0);
        }
    }

    fn join_next(&mut self, key: u64) {
        let mut nodes = self.nodes.range(key..);
        let (Some((_, node)), Some((&next_key, next))) = (nodes.next(), nodes.next()) else { return };
        if let Some(joined) = node.joined(next) {
            self.take(key);
            self.take(next_key);
            self.put(key, joined);
        }
    }
}
