//! Chooses the links of a new node.
//!
//! A node prefers near neighbours in different directions. It skips a candidate that is *covered*: nearer to one of
//! the node's neighbours than to the node itself, so that a search reaches the candidate through that neighbour.
//!
//! Invariants: a link is removed only if a path of two links replaces it, so the layer stays connected.
//!
//! Counterpart in C Redis: `select_neighbors`.

use super::graph::Graph;
use super::links::common;
use super::search::Candidate;

/// The most links of a full node that are considered for removal, and the most neighbours that can cover a candidate.
/// These bound the work for a large M.
const MAX_COMPARED: usize = 64;

impl Graph {
    /// Returns the number of links that a new node tries to get.
    pub(super) fn target_degree(&self) -> usize {
        self.links.capacity(1)
    }

    /// Links a new node in all of its layers. `entry` is the entry point from before the node was added.
    pub(super) fn connect(&mut self, slot: u32, entry: (u8, u32), ef: usize) {
        let level = self.links.level(slot).min(entry.0);
        let mut start = self.descend(self.vector(slot), entry, level, ef);
        for layer in (0..=level).rev() {
            let candidates = self.search_layer(self.vector(slot), layer, start, ef.max(self.target_degree()));
            start = candidates[0];
            self.choose_links(layer, slot, &candidates);
            if self.links.get(layer, slot).is_empty() {
                self.links.join(layer, slot, start.slot());
            }
        }
    }

    /// Searches for more neighbours of a node that has few links left in layer 0.
    pub(super) fn add_links(&mut self, slot: u32) {
        let Some(entry) = self.links.entry() else { return };
        let (vector, ef) = (self.vector(slot), 4 * self.target_degree());
        let candidates = self.search_layer(vector, 0, self.descend(vector, entry, 0, ef), ef);
        self.choose_links(0, slot, &candidates);
    }

    /// Links a node to some of the candidates, which are sorted by their distance from it.
    fn choose_links(&mut self, layer: u8, slot: u32, candidates: &[Candidate]) {
        let target = self.target_degree();
        let mut chosen: Vec<Candidate> = Vec::new();
        let mut covered = Vec::new();
        for &candidate in candidates.iter().filter(|candidate| candidate.slot() != slot) {
            if self.links.get(layer, slot).len() >= target {
                return;
            }
            if self.links.are_linked(layer, slot, candidate.slot()) {
                chosen.push(candidate);
            } else if chosen.iter().take(MAX_COMPARED).any(|&neighbour| self.covers(neighbour, candidate)) {
                covered.push(candidate);
            } else if self.try_link(layer, slot, candidate) {
                chosen.push(candidate);
            }
        }
        let minimum = if layer == 0 { target } else { target / 2 };
        for candidate in covered {
            if self.links.get(layer, slot).len() >= minimum {
                return;
            }
            if self.links.has_room(layer, candidate.slot()) && !self.links.are_linked(layer, slot, candidate.slot()) {
                self.links.link(layer, slot, candidate.slot());
            }
        }
    }

    /// Returns true if `neighbour` covers `candidate`. One copy of a repeated vector covers the other copies.
    fn covers(&self, neighbour: Candidate, candidate: Candidate) -> bool {
        let between = self.between(neighbour.slot(), candidate.slot());
        between < candidate.distance() || (between == candidate.distance() && between == neighbour.distance())
    }

    /// Links a node to a candidate, unless the candidate is full and all of its links are more useful.
    fn try_link(&mut self, layer: u8, slot: u32, candidate: Candidate) -> bool {
        let other = candidate.slot();
        if !self.links.has_room(layer, other) {
            match self.replaceable_link(layer, slot, candidate) {
                Some(Replaced::Redundant(old)) => self.links.unlink(layer, other, old),
                Some(Replaced::Rerouted(old)) => {
                    self.links.unlink(layer, other, old);
                    self.links.link(layer, slot, old);
                }
                None => return false,
            }
        }
        self.links.link(layer, slot, other);
        true
    }

    /// Returns the link that a full node should give up for a link to `slot`.
    fn replaceable_link(&self, layer: u8, slot: u32, full: Candidate) -> Option<Replaced> {
        let list = self.links.get(layer, full.slot());
        let mut neighbours = Vec::with_capacity(list.len());
        self.measure(self.vector(full.slot()), list, |neighbour| neighbours.push(neighbour));
        neighbours.sort_unstable();
        let can_reroute = self.links.get(layer, slot).len() + 2 <= self.target_degree();
        for old in neighbours.iter().rev().take(MAX_COMPARED).take_while(|old| old.distance() >= full.distance()) {
            let old_list = self.links.get(layer, old.slot());
            let is_shortcut = |via: u32| self.between(via, old.slot()) <= old.distance();
            let is_linked = old_list.binary_search(&slot).is_ok();
            if old_list.len() > self.target_degree() / 2
                && ((is_linked && is_shortcut(slot)) || common(list, old_list).any(is_shortcut))
            {
                return Some(Replaced::Redundant(old.slot()));
            }
            if can_reroute && !is_linked && is_shortcut(slot) {
                return Some(Replaced::Rerouted(old.slot()));
            }
        }
        None
    }
}

/// The neighbour that a full node gives up.
enum Replaced {
    /// The two nodes have a common neighbour.
    Redundant(u32),
    /// The new node links to both.
    Rerouted(u32),
}
