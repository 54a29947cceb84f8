//! Repairs the graph around a node that is removed.
//!
//! The former neighbours are paired up, nearest pairs first, so that each regains the link that it lost.
//!
//! Invariants: afterwards a path connects any two of the former neighbours, so the layer stays connected.
//!
//! Counterpart in C Redis: `hnsw_reconnect_nodes`.

use super::graph::Graph;
use super::links::common;

/// The most nodes after it in the list with which a former neighbour is compared. This bounds the work for a large M.
const MAX_PARTNERS: usize = 48;

/// A union-find structure over the positions in a list of nodes.
struct Components(Vec<usize>);

impl Components {
    fn find(&mut self, mut index: usize) -> usize {
        while self.0[index] != index {
            self.0[index] = self.0[self.0[index]];
            index = self.0[index];
        }
        index
    }

    /// Merges two components. Returns false if they were the same.
    fn merge(&mut self, a: usize, b: usize) -> bool {
        let (a, b) = (self.find(a), self.find(b));
        self.0[a] = b;
        a != b
    }
}

impl Graph {
    /// Removes all links of a node. Returns the former neighbours that now have too few links in layer 0.
    pub(super) fn disconnect(&mut self, slot: u32) -> Vec<u32> {
        let mut neighbours = Vec::new();
        for layer in (0..=self.links.level(slot)).rev() {
            neighbours = self.links.isolate(layer, slot);
            self.repair(layer, &neighbours);
        }
        let minimum = (self.target_degree() / 2).min(MAX_PARTNERS).min(self.len() as usize / 4);
        neighbours.retain(|&node| self.links.get(0, node).len() < minimum);
        neighbours
    }

    fn repair(&mut self, layer: u8, nodes: &[u32]) {
        let mut components = Components((0..nodes.len()).collect());
        let mut pairs = Vec::new();
        for (i, &a) in nodes.iter().enumerate() {
            for (j, &b) in nodes.iter().enumerate().skip(i + 1).take(MAX_PARTNERS) {
                if self.links.are_linked(layer, a, b) {
                    components.merge(i, j);
                } else {
                    pairs.push((self.between(a, b), i, j));
                }
            }
        }
        pairs.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut paired = vec![false; nodes.len()];
        for &(distance, i, j) in &pairs {
            let (a, b) = (nodes[i], nodes[j]);
            if (paired[i] && paired[j]) || !self.links.has_room(layer, a) || !self.links.has_room(layer, b) {
                continue;
            }
            let (a_list, b_list) = (self.links.get(layer, a), self.links.get(layer, b));
            let is_sparse = |index: usize, list: &[u32]| !paired[index] && list.len() < self.target_degree();
            let is_shortcut = |via: u32| self.between(via, a).max(self.between(via, b)) < distance;
            let is_needed = is_sparse(i, a_list) || is_sparse(j, b_list);
            if is_needed || (!paired[i] && !paired[j] && !common(a_list, b_list).any(is_shortcut)) {
                self.links.link(layer, a, b);
                components.merge(i, j);
                (paired[i], paired[j]) = (true, true);
            }
        }
        // Nodes with a common neighbour are connected already. Nearer pairs come first and so get the new links.
        for &(_, i, j) in &pairs {
            if components.find(i) != components.find(j)
                && common(self.links.get(layer, nodes[i]), self.links.get(layer, nodes[j])).next().is_some()
            {
                components.merge(i, j);
            }
        }
        for &(_, i, j) in &pairs {
            if components.merge(i, j) {
                self.links.join(layer, nodes[i], nodes[j]);
            }
        }
    }
}
