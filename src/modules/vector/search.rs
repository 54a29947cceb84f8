//! Queries on a [`Graph`]: the beam search of HNSW, range queries, and exact scans.
//!
//! A search spends most of its time waiting for memory. It therefore collects the unvisited neighbours of a node
//! first, and prefetches their vectors while it computes the distances of earlier ones.
//!
//! Counterpart in C Redis: `search_layer_with_filter`, `hnsw_ground_truth_with_filter`.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

use super::graph::Graph;
use super::simd::prefetch;
use super::space::Vector;

/// The number of distances between two calls of `Limits::stop`.
const STOP_INTERVAL: usize = 1024;
/// How many bytes of vectors a search prefetches ahead of the one whose distance it computes.
const PREFETCH_BYTES: usize = 4096;
/// The beam width with which a range query approaches the query vector.
const RANGE_EF: usize = 32;
/// The beam in layer 1 is this many times narrower than the one in layer 0, and at most `MAX_DESCENT_EF` wide.
const DESCENT_EF_DIVISOR: usize = 8;
const MAX_DESCENT_EF: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hit {
    /// The id in a `VectorIndex`, or the slot in a `Graph`.
    pub id: u32,
    pub distance: f64,
}

#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The results, nearest first.
    pub hits: Vec<Hit>,
    /// True if `Limits::stop` ended the query, so that `hits` holds only what was found until then.
    pub stopped: bool,
}

/// Restricts the results and the work of a query.
pub struct Limits<'a> {
    /// Returns true for the ids that may be results. A graph search continues until it has enough of them, and visits
    /// every node if necessary. If few ids match, computing their distances directly is faster.
    pub filter: Option<&'a mut dyn FnMut(u32) -> bool>,
    /// Called about once per 1,024 vectors. Returns true to end the query.
    pub stop: Option<&'a mut dyn FnMut() -> bool>,
    /// The most nodes whose neighbours a graph search examines.
    pub max_expansions: usize,
}

impl Limits<'_> {
    pub const NONE: Self = Limits { filter: None, stop: None, max_expansions: usize::MAX };

    #[inline]
    fn accepts(&mut self, slot: u32) -> bool {
        self.filter.as_mut().is_none_or(|filter| filter(slot))
    }

    fn should_stop(&mut self) -> bool {
        self.stop.as_mut().is_some_and(|stop| stop())
    }
}

/// A distance and a slot in one integer, which orders by distance and then by slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate(u64);

impl Candidate {
    const FARTHEST: Candidate = Candidate(u64::MAX);

    #[inline]
    pub(super) fn new(distance: f32, slot: u32) -> Candidate {
        let bits = distance.to_bits();
        let ordered = if bits >> 31 == 0 { bits | 1 << 31 } else { !bits };
        Candidate(u64::from(ordered) << 32 | u64::from(slot))
    }

    #[inline]
    pub(super) fn slot(self) -> u32 {
        self.0 as u32
    }

    #[inline]
    pub(super) fn distance(self) -> f32 {
        let ordered = (self.0 >> 32) as u32;
        f32::from_bits(if ordered >> 31 == 1 { ordered & !(1 << 31) } else { !ordered })
    }
}

#[derive(Default)]
struct SlotHasher(u64);

impl Hasher for SlotHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u32(byte.into()));
    }

    fn write_u32(&mut self, slot: u32) {
        self.0 = (self.0 ^ u64::from(slot)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The slots that a search has seen. A bitmap is faster unless clearing it takes longer than the search.
enum Visited {
    Bitmap(Vec<u64>),
    Table(HashSet<u32, BuildHasherDefault<SlotHasher>>),
}

impl Visited {
    fn new(len: u32, ef: usize) -> Visited {
        if len as usize / 32768 <= ef {
            Visited::Bitmap(vec![0; (len as usize).div_ceil(64)])
        } else {
            Visited::Table(HashSet::with_capacity_and_hasher(ef * 32, BuildHasherDefault::default()))
        }
    }

    /// Marks `slots` as seen, and replaces the contents of `unseen` with those that were not seen before.
    #[inline]
    fn mark(&mut self, slots: &[u32], unseen: &mut Vec<u32>) {
        unseen.clear();
        match self {
            Visited::Table(table) => unseen.extend(slots.iter().filter(|&&slot| table.insert(slot))),
            Visited::Bitmap(words) => {
                // The outcome is unpredictable, so this loop has no branch on it.
                unseen.resize(slots.len(), 0);
                let mut count = 0;
                for &slot in slots {
                    let word = &mut words[slot as usize / 64];
                    unseen[count] = slot;
                    count += (!*word >> (slot % 64) & 1) as usize;
                    *word |= 1 << (slot % 64);
                }
                unseen.truncate(count);
            }
        }
    }
}

/// Decides which of the nodes that a search finds are worth expanding, and keeps the results.
trait Collector {
    /// Returns the candidate beyond which nodes are of no interest.
    fn bound(&self) -> Candidate;
    fn add(&mut self, candidate: Candidate, limits: &mut Limits<'_>);
}

/// The `ef` nearest nodes that pass the filter.
struct Beam {
    nearest: BinaryHeap<Candidate>,
    ef: usize,
    bound: Candidate,
}

impl Beam {
    fn new(ef: usize) -> Beam {
        Beam { nearest: BinaryHeap::with_capacity(ef.min(1024)), ef: ef.max(1), bound: Candidate::FARTHEST }
    }
}

impl Collector for Beam {
    #[inline]
    fn bound(&self) -> Candidate {
        self.bound
    }

    #[inline]
    fn add(&mut self, candidate: Candidate, limits: &mut Limits<'_>) {
        if !limits.accepts(candidate.slot()) {
            return;
        }
        if self.nearest.len() < self.ef {
            self.nearest.push(candidate);
        } else if let Some(mut farthest) = self.nearest.peek_mut() {
            *farthest = candidate;
        }
        if self.nearest.len() == self.ef {
            self.bound = self.nearest.peek().copied().unwrap_or(candidate);
        }
    }
}

/// All nodes up to a boundary, and an unfiltered beam that leads the search there.
struct Ball {
    beam: Beam,
    boundary: Candidate,
    inside: Vec<Candidate>,
}

impl Collector for Ball {
    fn bound(&self) -> Candidate {
        self.beam.bound.max(self.boundary)
    }

    fn add(&mut self, candidate: Candidate, limits: &mut Limits<'_>) {
        if candidate < self.beam.bound {
            self.beam.add(candidate, &mut { Limits::NONE });
        }
        if candidate <= self.boundary && limits.accepts(candidate.slot()) {
            self.inside.push(candidate);
        }
    }
}

/// A hit of a scan, which orders by its exact distance and then by slot.
#[derive(PartialEq)]
struct Ranked(Hit);

impl Eq for Ranked {}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> std::cmp::Ordering {
        self.0.distance.total_cmp(&other.0.distance).then(self.0.id.cmp(&other.0.id))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Graph {
    /// Returns the `k` nearest vectors. A larger beam width `ef` gives better recall, and is raised to at least `k`.
    pub fn nearest(&self, query: &Vector, k: usize, ef: usize, mut limits: Limits<'_>) -> Found {
        let (query_bytes, ef) = (query.as_bytes(), ef.max(k));
        let unlimited = limits.max_expansions >= self.len() as usize;
        let Some(entry) = self.links.entry().filter(|_| k > 0 && !(unlimited && ef >= self.len() as usize)) else {
            return self.scan(query, k, f64::INFINITY, limits);
        };
        let mut beam = Beam::new(ef);
        let stopped = self.explore(query_bytes, 0, self.descend(query_bytes, entry, 0, ef), ef, &mut beam, &mut limits);
        let mut nearest = beam.nearest.into_vec();
        if nearest.len() > k {
            nearest.select_nth_unstable(k);
            nearest.truncate(k);
        }
        Found { hits: self.exact_hits(query_bytes, &nearest, f64::INFINITY), stopped }
    }

    /// Returns the vectors whose distance is at most `radius`. The search also expands nodes that are up to
    /// `epsilon` times the radius farther away.
    pub fn within(&self, query: &Vector, radius: f64, epsilon: f64, mut limits: Limits<'_>) -> Found {
        let Some(entry) = self.links.entry() else { return self.scan(query, usize::MAX, radius, limits) };
        let query = query.as_bytes();
        let boundary = Candidate::new(radius.max(radius + radius.abs() * epsilon) as f32 + 0.0, u32::MAX);
        let mut ball = Ball { beam: Beam::new(RANGE_EF), boundary, inside: Vec::new() };
        let stopped = self.explore(query, 0, self.descend(query, entry, 0, RANGE_EF), RANGE_EF, &mut ball, &mut limits);
        Found { hits: self.exact_hits(query, &ball.inside, radius), stopped }
    }

    /// Returns the `k` nearest vectors whose distance is at most `radius`, by comparing the query with every vector.
    pub fn scan(&self, query: &Vector, k: usize, radius: f64, mut limits: Limits<'_>) -> Found {
        let mut nearest = BinaryHeap::new();
        let mut stopped = false;
        for slot in 0..if k == 0 { 0 } else { self.len() } {
            if slot as usize % STOP_INTERVAL == STOP_INTERVAL - 1 && limits.should_stop() {
                stopped = true;
                break;
            }
            if !limits.accepts(slot) {
                continue;
            }
            let hit = Ranked(Hit { id: slot, distance: self.space.distance(query.as_bytes(), self.vector(slot)) });
            if nearest.len() < k {
                nearest.extend((hit.0.distance <= radius).then_some(hit));
            } else if let Some(mut farthest) = nearest.peek_mut().filter(|farthest| hit < **farthest) {
                *farthest = hit;
            }
        }
        Found { hits: nearest.into_sorted_vec().into_iter().map(|ranked| ranked.0).collect(), stopped }
    }

    /// Converts candidates to sorted hits, with their distances in full precision.
    fn exact_hits(&self, query: &[u8], candidates: &[Candidate], radius: f64) -> Vec<Hit> {
        let hit = |slot| Ranked(Hit { id: slot, distance: self.space.distance(query, self.vector(slot)) });
        let mut hits: Vec<Ranked> = candidates.iter().map(|candidate| hit(candidate.slot())).collect();
        hits.sort_unstable();
        hits.into_iter().map(|ranked| ranked.0).take_while(|hit| hit.distance <= radius).collect()
    }

    /// Calls `visit` with the distance from `query` to each of `slots`.
    #[inline]
    pub(super) fn measure(&self, query: &[u8], slots: &[u32], mut visit: impl FnMut(Candidate)) {
        let ahead = (PREFETCH_BYTES / query.len()).max(1);
        let start_loading = |slot: u32| prefetch(&self.vector(slot)[..query.len().min(PREFETCH_BYTES)]);
        slots.iter().take(ahead).for_each(|&slot| start_loading(slot));
        for (index, &slot) in slots.iter().enumerate() {
            if let Some(&later) = slots.get(index + ahead) {
                start_loading(later);
            }
            visit(Candidate::new(self.space.distance(query, self.vector(slot)) as f32, slot));
        }
    }

    /// Walks from `entry` through the layers above `layer`, and returns the nearest node that it finds. `ef` is the beam
    /// width of the search that follows. Layer 1 gets a narrow beam too, because a greedy walk can end in the wrong
    /// cluster, which a search in layer 0 cannot leave if the cluster has more than `ef` nodes.
    pub(super) fn descend(&self, query: &[u8], (top, entry): (u8, u32), layer: u8, ef: usize) -> Candidate {
        let mut nearest = Candidate::new(self.space.distance(query, self.vector(entry)) as f32, entry);
        let (mut visited, mut unseen) = (Visited::new(self.len(), 8), Vec::new());
        for layer in (layer + 1..=top).rev() {
            if layer == 1 && ef >= 2 * DESCENT_EF_DIVISOR {
                return self.search_layer(query, 1, nearest, (ef / DESCENT_EF_DIVISOR).min(MAX_DESCENT_EF))[0];
            }
            loop {
                let from = nearest;
                visited.mark(self.links.get(layer, from.slot()), &mut unseen);
                self.measure(query, &unseen, |candidate| nearest = nearest.min(candidate));
                if nearest == from {
                    break;
                }
            }
        }
        nearest
    }

    /// Returns the `ef` nodes of a layer that are nearest to `query`, nearest first.
    pub(super) fn search_layer(&self, query: &[u8], layer: u8, start: Candidate, ef: usize) -> Vec<Candidate> {
        let mut beam = Beam::new(ef);
        self.explore(query, layer, start, ef, &mut beam, &mut { Limits::NONE });
        let mut nearest = beam.nearest.into_vec();
        nearest.sort_unstable();
        nearest
    }

    /// Expands the nearest unexpanded node until none is within the collector's bound. Returns true if it was stopped.
    fn explore(
        &self,
        query: &[u8],
        layer: u8,
        start: Candidate,
        ef: usize,
        collector: &mut impl Collector,
        limits: &mut Limits<'_>,
    ) -> bool {
        let (mut visited, mut unseen) = (Visited::new(self.len(), ef), Vec::with_capacity(64));
        visited.mark(&[start.slot()], &mut unseen);
        collector.add(start, limits);
        let mut frontier = BinaryHeap::with_capacity(256);
        frontier.push(Reverse(start));
        let mut work = 0;
        for _ in 0..limits.max_expansions {
            let Some(Reverse(node)) = frontier.pop().filter(|node| node.0 <= collector.bound()) else { break };
            if let Some(Reverse(next)) = frontier.peek() {
                self.links.prefetch(next.slot());
            }
            visited.mark(self.links.get(layer, node.slot()), &mut unseen);
            self.measure(query, &unseen, |candidate| {
                if candidate <= collector.bound() {
                    frontier.push(Reverse(candidate));
                    collector.add(candidate, limits);
                }
            });
            work += unseen.len() + 1;
            if work >= STOP_INTERVAL {
                work = 0;
                if limits.should_stop() {
                    return true;
                }
            }
        }
        false
    }
}
