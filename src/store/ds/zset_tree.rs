//! `ZsetTree`: the encoding of large sorted sets, a hash table plus an order-statistic B+ tree.
//!
//! The tree orders members by score and then by bytes, and provides ranks. The table finds a member by name. A 17-byte
//! member costs about 51 bytes: 32 for its record, 10 in the table and 9 in the tree. A modification takes one lookup,
//! one or two tree descents and a shift within a 384-byte leaf. The only longer step is migrating up to [`ARENA_FROM`]
//! records into or out of the arena.
//!
//! Invariants: the table, the tree and the records hold the same members. No score is NaN. From [`ARENA_FROM`] members
//! on, records are allocated from a dedicated arena, until `ZsetTree::compact` finds that few remain.
//!
//! Counterpart in C Redis: `zset`: `dict` and `zskiplist`.
//!
//! ```text
//!  table (by name)                        tree (by order)
//!  hash ──> bucket: tag, handle ───┐      inner: first score, first handle, count, child
//!                                  v                                                  v
//!                  record [score][len][member] <───── leaf: handle handle handle ...
//! ```

mod leaf;
mod records;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::Range;

use redstart_base::hash::HashSeed;

use self::leaf::Leaf;
use self::records::Records;
use self::tree::{Target, Tree};
use crate::ds::arena::{Arena, DefragContext, Step};
use crate::ds::table::{Handle, Slot, Table};

/// The number of members at which a sorted set moves its records from the global allocator to its own arena.
const ARENA_FROM: usize = 1024;
/// The number of records that an iterator prefetches.
const PREFETCH_DISTANCE: usize = 8;

/// A large sorted set. See the module documentation.
pub struct ZsetTree {
    table: Table,
    tree: Tree,
    records: Records,
    seed: HashSeed,
}

impl ZsetTree {
    pub fn new(seed: HashSeed) -> ZsetTree {
        ZsetTree { table: Table::new(), tree: Tree::new(), records: Records::default(), seed }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.slot(self.seed.hash(member), member).map(|slot| self.records.score(slot.handle()))
    }

    /// Returns a member's rank, counted from the lowest score, and its score.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let record = self.slot(self.seed.hash(member), member)?.handle();
        let score = self.records.score(record);
        let (_, _, rank) = self.tree.find(record, score, member, &self.records);
        Some((rank, score))
    }

    /// Returns the member and score at `rank`.
    #[cfg(test)]
    pub(crate) fn at(&self, rank: usize) -> Option<(&[u8], f64)> {
        let (leaf, i) = (rank < self.len()).then(|| self.tree.leaf_at(rank))?;
        Some(self.item(leaf.get(i)))
    }

    /// Inserts or updates a member in a single lookup. `decide` receives the current score (`None` if the member is
    /// absent) and returns the new score, or `None` to change nothing. Returns the old score and the result of
    /// `decide`.
    pub(crate) fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> (Option<f64>, Option<f64>) {
        let hash = self.seed.hash(member);
        let found = self.slot(hash, member).map(Slot::handle);
        let old = found.map(|record| self.records.score(record));
        let new = decide(old);
        match (found, old, new) {
            (Some(record), Some(old), Some(new)) if new.to_bits() != old.to_bits() => {
                self.change_score(record, old, new)
            }
            (None, _, Some(new)) => self.add(hash, member, new),
            _ => {}
        }
        (old, new)
    }

    /// Inserts a member or sets its score. Returns the previous score.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.update(member, |_| Some(score)).0
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let slot = self.slot(self.seed.hash(member), member)?;
        let record = self.table.remove(slot);
        let score = self.records.score(record);
        self.tree.remove(Target::Record(record, score, member), &self.records);
        self.records.free(record);
        Some(score)
    }

    /// Removes the members in a range of ranks, calling `removed` for each.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut removed: impl FnMut(&[u8], f64)) {
        for _ in ranks.start..ranks.end.min(self.len()) {
            let record = self.tree.remove(Target::Rank(ranks.start), &self.records);
            let (member, score) = self.item(record);
            removed(member, score);
            let slot = slot_of(&self.table, self.seed.hash(member), record);
            self.table.remove(slot);
            self.records.free(record);
        }
    }

    /// Returns the number of members that satisfy `below`, like `partition_point`. The predicate must be true for a
    /// prefix of the members and false for the rest. Used to convert a score or lexicographic bound to a rank without a
    /// scan.
    pub(crate) fn partition(&self, mut below: impl FnMut(f64, &[u8]) -> bool) -> usize {
        self.tree.partition(&self.records, |score, record| below(score, self.records.member(record)))
    }

    /// Returns the number of members whose score is below `bound`, or also equal to it if `inclusive`. Never compares
    /// member names.
    pub fn count_below(&self, bound: f64, inclusive: bool) -> usize {
        self.tree.partition(&self.records, |score, _| if inclusive { score <= bound } else { score < bound })
    }

    /// Returns a double-ended iterator over the members in a range of ranks.
    pub fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        let end = ranks.end.min(self.len());
        Iter { zset: self, next: ranks.start.min(end), end, front: None, back: None }
    }

    pub fn iter(&self) -> Iter<'_> {
        self.range(0..self.len())
    }

    /// Runs one step of ZSCAN. See [`Table::scan`] for the guarantees.
    pub(crate) fn scan<'a>(&'a self, cursor: u64, mut visit: impl FnMut(&'a [u8], f64)) -> u64 {
        let rehash = |record| self.seed.hash(self.records.member(record));
        self.table.scan_once(cursor, rehash, |record| {
            let (member, score) = self.item(record);
            visit(member, score);
        })
    }

    /// Returns the member hash table, for DEBUG HTSTATS-KEY.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns the heap usage in bytes, excluding the struct itself.
    pub(crate) fn memory(&self) -> usize {
        self.table.memory_usage() + self.records.memory() + self.tree.memory()
    }

    /// Returns the arena bytes left unused by removed members.
    #[inline]
    pub(crate) fn spare_bytes(&self) -> usize {
        self.records.spare_bytes()
    }

    /// Runs one defragmentation step. See [`Dict::compact`](super::dict::Dict::compact).
    pub(crate) fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool {
        let ZsetTree { table, tree, records, seed } = self;
        match records.arena_mut().and_then(|arena| arena.next_step(table, percent, moves)) {
            None => return false,
            Some(Step::DropArena) => self.move_records(None),
            Some(Step::RelocateBucket) => {
                for &old in &moves.bucket {
                    let Some(new) = records.relocate(old) else { continue };
                    table.replace(slot_of(table, seed.hash(records.member(old)), old), new);
                    tree.replace(old, new, records);
                    records.free(old);
                    moves.moved += 1;
                }
            }
        }
        true
    }

    /// Reallocates what the bucket at this SCAN cursor has from the global allocator. Returns the next cursor. The nodes
    /// of the tree stay in place.
    pub(crate) fn reallocate(&mut self, cursor: u64, moves: &mut DefragContext) -> u64 {
        let ZsetTree { table, tree, records, seed } = self;
        let next = table.reallocate_bucket(cursor, moves);
        while let Some(old) = moves.bucket.pop() {
            let Some(new) = records.copy_out_of_slab(old, moves.largest_slab_block) else { continue };
            table.replace(slot_of(table, seed.hash(records.member(old)), old), new);
            tree.replace(old, new, records);
            records.free(old);
            moves.moved += 1;
        }
        next
    }

    /// Returns the approximate number of `free` calls needed to drop the set.
    pub(crate) fn free_effort(&self) -> usize {
        self.tree.blocks() + self.records.free_effort(self.len()) + self.table.free_effort()
    }

    /// Presizes an empty set for `expected` members.
    pub(crate) fn reserve(&mut self, expected: usize) {
        self.table.reserve(expected);
        if expected >= ARENA_FROM && self.is_empty() && !self.records.has_arena() {
            self.move_records(Some(Box::default()));
        }
    }

    #[inline]
    fn slot(&self, hash: u64, member: &[u8]) -> Option<Slot> {
        self.table.find(hash, |record| self.records.member(record) == member)
    }

    #[inline]
    fn item(&self, record: Handle) -> (&[u8], f64) {
        (self.records.member(record), self.records.score(record))
    }

    fn add(&mut self, hash: u64, member: &[u8], score: f64) {
        if self.len() + 1 == ARENA_FROM && !self.records.has_arena() {
            self.move_records(Some(Box::default()));
        }
        let ZsetTree { table, tree, records, seed } = self;
        let record = records.make(member, score);
        table.insert(hash, record, |other| seed.hash(records.member(other)));
        tree.insert(record, records);
    }

    /// Changes a record's score. If the record keeps its order relative to its neighbours, the tree is not modified.
    fn change_score(&mut self, record: Handle, old: f64, new: f64) {
        let ZsetTree { tree, records, .. } = self;
        let member = records.member(record);
        let (leaf, i, _) = tree.find(record, old, member, records);
        // An inner node holds a copy of the score of each leaf's first record, so that record's score cannot change in
        // place.
        let stays = i > 0
            && if new > old {
                let next = (i + 1 < leaf.len()).then(|| leaf.get(i + 1));
                next.is_some_and(|next| (new, member) < (records.score(next), records.member(next)))
            } else {
                let previous = leaf.get(i - 1);
                (records.score(previous), records.member(previous)) < (new, member)
            };
        if stays {
            return records.set_score(record, new);
        }
        tree.remove(Target::Record(record, old, member), records);
        records.set_score(record, new);
        tree.insert(record, records);
    }

    /// Migrates the records to `arena`, or to the global allocator if it is `None`.
    fn move_records(&mut self, arena: Option<Box<Arena>>) {
        let ZsetTree { table, tree, records, seed } = self;
        let mut before = records.switch_arena(arena);
        tree.replace_all(&mut |old| {
            if records.is_large(old) {
                return old;
            }
            let member = before.member(old);
            let new = records.make(member, before.score(old));
            table.replace(slot_of(table, seed.hash(member), old), new);
            before.free(old);
            new
        });
    }
}

fn slot_of(table: &Table, hash: u64, record: Handle) -> Slot {
    table.find(hash, |other| other == record).expect("every record in the tree is also in the table")
}

impl Drop for ZsetTree {
    fn drop(&mut self) {
        if self.records.needs_walk() {
            let ZsetTree { tree, records, .. } = self;
            tree.for_each(&mut |record| records.free(record));
        }
    }
}

impl Clone for ZsetTree {
    fn clone(&self) -> ZsetTree {
        let mut copy = ZsetTree::new(self.seed);
        copy.reserve(self.len());
        self.iter().for_each(|(member, score)| {
            copy.insert(member, score);
        });
        copy
    }
}

impl std::fmt::Debug for ZsetTree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// See [`ZsetTree::range`].
#[derive(Clone)]
pub struct Iter<'a> {
    zset: &'a ZsetTree,
    /// The first rank that the iterator has not yielded yet. The remaining ranks are `next..end`.
    next: usize,
    end: usize,
    /// The B+ tree leaf that holds the member at rank `next`, and the member's index in that leaf.
    front: Option<(&'a Leaf, usize)>,
    /// The B+ tree leaf and the index in that leaf that correspond to rank `end`. The index may be one past the leaf's
    /// last entry.
    back: Option<(&'a Leaf, usize)>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.next == self.end {
            return None;
        }
        let (leaf, i) = match self.front {
            Some((leaf, i)) if i < leaf.len() => (leaf, i),
            _ => {
                let (leaf, i) = self.zset.tree.leaf_at(self.next);
                (i..leaf.len().min(i + PREFETCH_DISTANCE)).for_each(|i| leaf.get(i).prefetch());
                (leaf, i)
            }
        };
        if i + PREFETCH_DISTANCE < leaf.len() {
            leaf.get(i + PREFETCH_DISTANCE).prefetch();
        }
        self.front = Some((leaf, i + 1));
        self.next += 1;
        Some(self.zset.item(leaf.get(i)))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.end - self.next, Some(self.end - self.next))
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.next == self.end {
            return None;
        }
        self.end -= 1;
        let (leaf, i) = match self.back {
            Some((leaf, i)) if i > 0 => (leaf, i - 1),
            _ => {
                let (leaf, i) = self.zset.tree.leaf_at(self.end);
                ((i + 1).saturating_sub(PREFETCH_DISTANCE)..=i).for_each(|i| leaf.get(i).prefetch());
                (leaf, i)
            }
        };
        if i >= PREFETCH_DISTANCE {
            leaf.get(i - PREFETCH_DISTANCE).prefetch();
        }
        self.back = Some((leaf, i));
        Some(self.zset.item(leaf.get(i)))
    }
}

impl ExactSizeIterator for Iter<'_> {}
