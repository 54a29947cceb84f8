//! The links of an HNSW graph, without its vectors, and the operations that keep every layer connected.
//!
//! Invariants: links are mutual, so a node can be removed without searching for the nodes that refer to it. Each list
//! is sorted by slot and has no duplicates. A node is in every layer from 0 to its level. Every layer is connected.
//! A loaded graph satisfies these invariants only after `validate` and `join_components`.
//!
//! Counterpart in C Redis: `hnswNodeLayer`.

use std::collections::{BTreeMap, VecDeque};

use super::rows::Rows;
use super::simd::prefetch;

/// The highest layer. Redis rejects vector sets with higher ones.
pub const MAX_LEVEL: u8 = 16;
/// The most links that a row of layer 0 holds, so that a large M does not multiply the size of a sparse graph.
const MAX_INLINE: usize = 64;
/// The approximate size of an entry of `Links::lists` with its share of a tree node.
const LIST_OVERHEAD: usize = 56;

#[derive(Clone, Debug)]
pub struct Links {
    m: usize,
    /// One row per node: its level times 2^24 plus its number of links in layer 0, and then those links.
    base: Rows<u32>,
    /// The lists of the upper layers by layer and slot, and the lists of layer 0 that do not fit in their row.
    lists: BTreeMap<(u8, u32), Vec<u32>>,
    /// The total capacity of `lists`, in links.
    list_capacity: usize,
}

impl Links {
    /// Creates a graph without nodes, in which a node has up to `2 * m` links in layer 0 and `m` in other layers.
    pub fn new(m: usize) -> Links {
        Links { m, base: Rows::new(1 + (2 * m).min(MAX_INLINE)), lists: BTreeMap::new(), list_capacity: 0 }
    }

    pub(super) fn len(&self) -> u32 {
        self.base.len()
    }

    /// Returns the number of links at which a node of this layer is full. A loaded node may have more.
    pub fn capacity(&self, layer: u8) -> usize {
        if layer == 0 { 2 * self.m } else { self.m }
    }

    pub fn level(&self, slot: u32) -> u8 {
        (self.base.get(slot)[0] >> 24) as u8
    }

    /// Returns the level and the slot of the node at which searches begin.
    pub fn entry(&self) -> Option<(u8, u32)> {
        let top = self.lists.last_key_value().map(|(key, _)| *key).filter(|(layer, _)| *layer > 0);
        top.or((!self.base.is_empty()).then_some((0, 0)))
    }

    #[inline]
    pub fn get(&self, layer: u8, slot: u32) -> &[u32] {
        if layer == 0 {
            let row = self.base.get(slot);
            if let Some(list) = row[1..].get(..(row[0] & 0xff_ffff) as usize) {
                return list;
            }
        }
        self.lists.get(&(layer, slot)).map_or(&[], Vec::as_slice)
    }

    #[inline]
    pub(super) fn prefetch(&self, slot: u32) {
        prefetch(self.base.get(slot));
    }

    pub(super) fn has_room(&self, layer: u8, slot: u32) -> bool {
        self.get(layer, slot).len() < self.capacity(layer)
    }

    pub(super) fn are_linked(&self, layer: u8, a: u32, b: u32) -> bool {
        self.get(layer, a).binary_search(&b).is_ok()
    }

    /// Appends a node without links and returns its slot.
    pub(super) fn push(&mut self, level: u8) -> u32 {
        let slot = self.base.len();
        self.base.push()[0] = u32::from(level) << 24;
        self.lists.extend((1..=level).map(|layer| ((layer, slot), Vec::new())));
        slot
    }

    /// Appends a loaded node with one list per layer, and sorts the lists. Call `Graph::from_parts` after the last.
    pub fn push_loaded(&mut self, layers: &mut [Vec<u32>]) -> Result<(), &'static str> {
        if layers.is_empty() || layers.len() > usize::from(MAX_LEVEL) + 1 || self.len() == u32::MAX {
            return Err("a node of the graph has an invalid level");
        }
        // Redis lets a node exceed its capacity when the alternative is an unreachable node.
        if layers.iter().any(|list| list.len() > 4 * self.m) {
            return Err("a node of the graph has too many links");
        }
        let slot = self.push(layers.len() as u8 - 1);
        for (layer, list) in layers.iter_mut().enumerate() {
            list.sort_unstable();
            self.set(layer as u8, slot, list);
        }
        Ok(())
    }

    fn take_list(&mut self, layer: u8, slot: u32) {
        self.list_capacity -= self.lists.remove(&(layer, slot)).map_or(0, |list| list.len());
    }

    fn set(&mut self, layer: u8, slot: u32, list: &[u32]) {
        if layer == 0 {
            let row = self.base.get_mut(slot);
            let was_inline = ((row[0] & 0xff_ffff) as usize) < row.len();
            row[0] = row[0] & !0xff_ffff | list.len() as u32;
            if let Some(inline) = row[1..].get_mut(..list.len()) {
                inline.copy_from_slice(list);
                if !was_inline {
                    self.take_list(0, slot);
                }
                return;
            }
        }
        self.list_capacity += list.len();
        self.list_capacity -= self.lists.insert((layer, slot), list.to_vec()).map_or(0, |old| old.len());
    }

    /// Removes one link from a node's list and adds another, in one direction only.
    fn edit(&mut self, layer: u8, slot: u32, remove: Option<u32>, add: Option<u32>) {
        let old = self.get(layer, slot);
        let mut list = Vec::with_capacity(old.len() + 1);
        list.extend(old.iter().filter(|&&other| Some(other) != remove));
        if let Some(add) = add {
            list.insert(list.partition_point(|&other| other < add), add);
        }
        self.set(layer, slot, &list);
    }

    /// Links two different nodes that are not linked yet.
    pub(super) fn link(&mut self, layer: u8, a: u32, b: u32) {
        debug_assert!(a != b && !self.are_linked(layer, a, b));
        self.edit(layer, a, None, Some(b));
        self.edit(layer, b, None, Some(a));
    }

    pub(super) fn unlink(&mut self, layer: u8, a: u32, b: u32) {
        self.edit(layer, a, Some(b), None);
        self.edit(layer, b, Some(a), None);
    }

    /// Removes all links of a node in one layer, and returns its former neighbours.
    pub(super) fn isolate(&mut self, layer: u8, slot: u32) -> Vec<u32> {
        let neighbours = self.get(layer, slot).to_vec();
        self.set(layer, slot, &[]);
        for &neighbour in &neighbours {
            self.edit(layer, neighbour, Some(slot), None);
        }
        neighbours
    }

    /// Removes a node that has no links, and moves the last node into its slot.
    pub(super) fn swap_remove(&mut self, slot: u32) {
        for layer in 1..=self.level(slot) {
            self.take_list(layer, slot);
        }
        let last = self.len() - 1;
        if slot != last {
            for layer in 0..=self.level(last) {
                for neighbour in self.get(layer, last).to_vec() {
                    self.edit(layer, neighbour, Some(last), Some(slot));
                }
                if let Some(list) = self.lists.remove(&(layer, last)) {
                    self.lists.insert((layer, slot), list);
                }
            }
        }
        self.base.swap_remove(slot);
    }

    /// Ensures that a path connects two nodes, without exceeding a capacity or disconnecting other nodes.
    pub(super) fn join(&mut self, layer: u8, a: u32, b: u32) {
        let (a, b) = (self.make_room(layer, a), self.make_room(layer, b));
        if a != b && !self.are_linked(layer, a, b) {
            self.link(layer, a, b);
        }
    }

    /// Returns a node near `start` that can accept a link. A breadth-first search finds either a node with room or,
    /// because a full node has at least two links, a cycle. Removing a link of a cycle disconnects nothing.
    fn make_room(&mut self, layer: u8, start: u32) -> u32 {
        let mut parents = BTreeMap::from([(start, start)]);
        let mut queue = VecDeque::from([(start, start)]);
        while let Some((node, parent)) = queue.pop_front() {
            if self.has_room(layer, node) {
                return node;
            }
            let list = self.get(layer, node);
            if let Some(&other) = list.iter().find(|&&other| other != parent && parents.contains_key(&other)) {
                self.unlink(layer, node, other);
                return node;
            }
            for &other in list.iter().filter(|&&other| other != parent) {
                parents.insert(other, node);
                queue.push_back((other, node));
            }
        }
        start
    }

    fn slots_of(&self, layer: u8) -> Vec<u32> {
        if layer == 0 {
            return (0..self.len()).collect();
        }
        self.lists.range((layer, 0)..=(layer, u32::MAX)).map(|((_, slot), _)| *slot).collect()
    }

    /// Checks that all links of a loaded graph are mutual, unique, and lead to other nodes of their layer.
    pub(super) fn validate(&self) -> Result<(), &'static str> {
        for layer in 0..=self.entry().map_or(0, |(level, _)| level) {
            // Lists are sorted and slots ascend, so the link back must be the next unmatched one of the other node.
            let mut matched = vec![0u32; self.len() as usize];
            for slot in self.slots_of(layer) {
                let list = self.get(layer, slot);
                if !list.is_sorted_by(|a, b| a < b) || list.iter().any(|&other| other == slot || other >= self.len()) {
                    return Err("a link of the graph is repeated or has an invalid target");
                }
                for &other in list {
                    if self.get(layer, other).get(matched[other as usize] as usize) != Some(&slot) {
                        return Err("a link of the graph is not mutual");
                    }
                    matched[other as usize] += 1;
                }
            }
        }
        Ok(())
    }

    /// Connects every layer of a valid graph. Changes nothing in a graph that this module has built.
    pub(super) fn join_components(&mut self) {
        for layer in 0..=self.entry().map_or(0, |(level, _)| level) {
            let mut seen = vec![false; self.len() as usize];
            let (mut roots, mut stack) = (Vec::new(), Vec::new());
            for slot in self.slots_of(layer) {
                if !std::mem::replace(&mut seen[slot as usize], true) {
                    roots.push(slot);
                    stack.push(slot);
                }
                while let Some(node) = stack.pop() {
                    let list = self.get(layer, node).iter();
                    stack.extend(list.filter(|&&other| !std::mem::replace(&mut seen[other as usize], true)));
                }
            }
            for pair in roots.windows(2) {
                self.join(layer, pair[0], pair[1]);
            }
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.base.memory() + self.lists.len() * LIST_OVERHEAD + self.list_capacity * size_of::<u32>()
    }
}

/// Iterates over the slots that two sorted lists have in common.
pub(super) fn common<'a>(a: &'a [u32], mut b: &'a [u32]) -> impl Iterator<Item = u32> + 'a {
    a.iter().copied().filter(move |&slot| {
        while b.first().is_some_and(|&other| other < slot) {
            b = &b[1..];
        }
        b.first() == Some(&slot)
    })
}
