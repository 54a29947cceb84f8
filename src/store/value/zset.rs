//! The sorted set type and its two encodings.
//!
//! A small sorted set is a `ForwardListpack` of members and scores. Beyond the `zset-max-listpack-*` limits it is a
//! `ZsetTree`.
//!
//! Invariants: in a listpack each member is followed by its score, encoded as in `score.rs`, and the pairs are sorted
//! by score and then by member bytes. No score is NaN.
//!
//! Counterpart in C Redis: `zsetAdd`, `zsetDel`, `zsetRank` and related functions in `t_zset.c`.

mod load;
mod score;
#[cfg(test)]
mod tests;

use std::iter::Rev;
use std::ops::Range;

use redstart_base::rng::Rng;

use super::{DupFilter, InlineEncoding, Limits};
use crate::ds::element::{self, DigitBuf, Elem, Pos};
use crate::ds::listpack::{self, Listpack};
use crate::ds::pack::{self, ForwardListpack, ForwardListpackRef};
use crate::ds::zset_tree::{self, ZsetTree};

/// The maximum size of a packed sorted set in bytes, regardless of the configured limits.
const PACK_BYTES_MAX: usize = 1 << 30;

/// An owned sorted set value.
#[derive(Clone, Debug)]
pub enum Zset {
    Packed(ForwardListpack),
    Tree(Box<ZsetTree>),
}

/// A borrowed sorted set value.
#[derive(Clone, Copy, Debug)]
pub enum ZsetRef<'a> {
    Packed(ForwardListpackRef<'a>),
    Tree(&'a ZsetTree),
}

impl Default for Zset {
    fn default() -> Zset {
        Zset::new()
    }
}

impl Zset {
    pub fn new() -> Zset {
        Zset::Packed(ForwardListpack::new())
    }

    /// Creates an empty sorted set in the encoding needed for `members` members of at most `longest` bytes.
    pub(crate) fn sized(members: usize, longest: usize, limits: &Limits) -> Zset {
        if members <= limits.zset_max_listpack_entries && longest <= limits.zset_max_listpack_value {
            return Zset::new();
        }
        Zset::new_tree(members, limits)
    }

    /// Creates an empty sorted set in the tree encoding, presized for `members` members.
    pub(crate) fn new_tree(members: usize, limits: &Limits) -> Zset {
        let mut tree = ZsetTree::new(limits.seed);
        tree.reserve(members);
        Zset::Tree(Box::new(tree))
    }

    /// Creates a sorted set in the appropriate encoding from sorted, distinct members.
    pub(crate) fn from_sorted(members: &[(Elem<'_>, f64)], limits: &Limits) -> Zset {
        let lens = members.iter().map(|(member, _)| member.to_bytes(&mut DigitBuf::default()).len());
        let longest = lens.take(limits.zset_max_listpack_entries).max().unwrap_or(0);
        let mut builder = ZsetBuilder::new(Zset::sized(members.len(), longest, limits), members.len());
        members.iter().for_each(|&(member, score)| _ = builder.add(member, score, limits));
        builder.finish()
    }

    /// Converts a tree to the listpack encoding if the limits allow it.
    pub(crate) fn pack_if_small(&mut self, limits: &Limits) {
        let Zset::Tree(tree) = self else { return };
        if !ZsetRef::Tree(tree).is_small(limits) {
            return;
        }
        let mut packed = ZsetBuilder::new(Zset::new(), tree.len());
        tree.iter().for_each(|(member, score)| _ = packed.add(Elem::Str(member), score, limits));
        *self = packed.finish();
    }

    #[inline]
    pub fn as_ref(&self) -> ZsetRef<'_> {
        match self {
            Zset::Packed(pack) => ZsetRef::Packed(pack.as_ref()),
            Zset::Tree(tree) => ZsetRef::Tree(tree),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(super) fn as_inline(&self) -> Option<(InlineEncoding, &[u8])> {
        match self {
            Zset::Packed(pack) => Some((InlineEncoding::Zset, pack.as_ref().bytes())),
            Zset::Tree(_) => None,
        }
    }

    pub(super) fn from_inline(bytes: Vec<u8>) -> Zset {
        Zset::Packed(ForwardListpack::from_bytes(bytes))
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        match self {
            Zset::Packed(pack) => pack.into_bytes(),
            Zset::Tree(_) => Vec::new(),
        }
    }

    /// Inserts or updates a member. `decide` receives the current score (`None` if the member is absent) and returns
    /// the new score, or `None` to change nothing. Returns the old score and the result of `decide`.
    pub(crate) fn update(
        &mut self,
        member: &[u8],
        limits: &Limits,
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> (Option<f64>, Option<f64>) {
        let pack = match self {
            Zset::Tree(tree) => return tree.update(member, decide),
            Zset::Packed(pack) => pack,
        };
        let found = pack.as_ref().find(member, 2);
        let old = found.map(|at| score_at(pack.as_ref(), at));
        let new = decide(old);
        match (found, new) {
            (_, None) => {}
            (Some(_), Some(score)) if old.is_some_and(|old| old.to_bits() == score.to_bits()) => {}
            (Some(at), Some(score)) => {
                pack.remove(at, 2);
                insert_in_pack(pack, member, score);
            }
            (None, Some(score)) => self.add(member, score, limits),
        }
        (old, new)
    }

    /// Inserts a member or sets its score. Returns the previous score.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &Limits) -> Option<f64> {
        self.update(member, limits, |_| Some(score)).0
    }

    /// Adds a member that is not in the set yet.
    fn add(&mut self, member: &[u8], score: f64, limits: &Limits) {
        if let Zset::Packed(pack) = self {
            if has_room(pack, member.len(), limits) {
                return insert_in_pack(pack, member, score);
            }
            self.convert_to_tree(limits);
        }
        let Zset::Tree(tree) = self else { unreachable!("the set was just converted to a tree") };
        tree.insert(member, score);
    }

    /// Converts the set to the tree encoding.
    pub(crate) fn convert_to_tree(&mut self, limits: &Limits) {
        if let Zset::Packed(pack) = self {
            let mut tree = Box::new(ZsetTree::new(limits.seed));
            for (member, score) in ZsetRef::Packed(pack.as_ref()).iter() {
                tree.insert(member.to_bytes(&mut DigitBuf::default()), score);
            }
            *self = Zset::Tree(tree);
        }
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self {
            Zset::Tree(tree) => tree.remove(member),
            Zset::Packed(pack) => {
                let at = pack.as_ref().find(member, 2)?;
                let score = score_at(pack.as_ref(), at);
                pack.remove(at, 2);
                Some(score)
            }
        }
    }

    /// Removes the members in a range of ranks, calling `removed` for each in ascending order.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut removed: impl FnMut(Elem<'_>, f64)) {
        match self {
            Zset::Tree(tree) => tree.remove_range(ranks, |member, score| removed(Elem::Str(member), score)),
            Zset::Packed(pack) => {
                let count = ranks.len();
                let items = ZsetRef::Packed(pack.as_ref()).range(ranks.clone(), false);
                items.for_each(|(member, score)| removed(member, score));
                if let Some(at) = pack.as_ref().nth(2 * ranks.start) {
                    pack.remove(at, 2 * count);
                }
            }
        }
    }
}

/// A builder for bulk-loading a sorted set. As long as members arrive in sorted order, they are appended to the
/// listpack without a search.
pub(crate) struct ZsetBuilder {
    zset: Zset,
    seen: DupFilter,
    /// The position and score of the listpack's last member.
    last: Option<(Pos, f64)>,
    in_order: bool,
}

impl ZsetBuilder {
    /// Creates a builder from an empty set. `expected` is only a hint for the number of members.
    pub fn new(empty: Zset, expected: usize) -> ZsetBuilder {
        debug_assert!(empty.is_empty());
        ZsetBuilder { zset: empty, seen: DupFilter::new(expected), last: None, in_order: true }
    }

    /// Adds a member. Returns false if it is a duplicate.
    pub fn add(&mut self, member: Elem<'_>, score: f64, limits: &Limits) -> bool {
        match &mut self.zset {
            Zset::Tree(tree) => tree.insert(member.to_bytes(&mut DigitBuf::default()), score).is_none(),
            Zset::Packed(_) => self.add_encoded(member, (score, score::element(score, &mut [0; 8])), limits),
        }
    }

    /// Like `add`, with the score as stored in an RDB listpack: an integer or a decimal string. Returns `None` if the
    /// score is not a number.
    #[inline(always)]
    pub(crate) fn add_serialized(&mut self, member: Elem<'_>, score: Elem<'_>, limits: &Limits) -> Option<bool> {
        let mut buf = [0; 8];
        let score = score::from_printed(score, &mut buf)?;
        Some(self.add_encoded(member, score, limits))
    }

    #[inline(always)]
    fn add_encoded(&mut self, member: Elem<'_>, (score, encoded): (f64, Elem<'_>), limits: &Limits) -> bool {
        let mut digits = DigitBuf::default();
        let (string, member) = (member.to_bytes(&mut digits), member.canonical());
        if let Zset::Packed(pack) = &mut self.zset
            && self.in_order
            && has_room(pack, string.len(), limits)
            && !matches!(self.last, Some((at, last))
                if last >= score && sorts_after((pack.as_ref().get(at), last), string, score))
            && (self.seen.insert(member, &limits.seed) || pack.as_ref().find(string, 2).is_none())
        {
            self.last = Some((pack.as_ref().end(), score));
            pack.push_pair([member, encoded]);
            return true;
        }
        self.in_order = false;
        self.zset.insert(string, score, limits).is_none()
    }

    pub fn finish(mut self) -> Zset {
        if let Zset::Packed(pack) = &mut self.zset {
            pack.shrink();
        }
        self.zset
    }
}

/// Appends a packed sorted set to a listpack in the RDB format, in which non-integer scores are decimal strings.
pub fn write_listpack(pack: ForwardListpackRef<'_>, listpack: &mut Listpack) {
    let (mut run, mut buf) = (pack.run(), score::FormatBuf::default());
    let extra_per_pair = 2 * listpack::MAX_BACKLEN_WIDTH + size_of::<DigitBuf>();
    listpack.append_with(run.len() + pack.len() / 2 * extra_per_pair, |out| {
        while !run.is_empty() {
            run = out.push_first(run);
            if let Some((Elem::Str(bytes), len)) = element::decode(run) {
                out.push(Elem::Str(score::format(bytes, &mut buf)));
                run = &run[len..];
            } else {
                run = out.push_first(run);
            }
        }
    });
}

fn has_room(pack: &ForwardListpack, member_len: usize, limits: &Limits) -> bool {
    pack.len() / 2 < limits.zset_max_listpack_entries
        && member_len <= limits.zset_max_listpack_value
        && pack.as_ref().byte_len() + member_len < PACK_BYTES_MAX
}

/// Returns the score of the member at position `at`.
#[inline(always)]
pub(crate) fn score_at(pack: ForwardListpackRef<'_>, at: Pos) -> f64 {
    score::read(pack.get(pack.next(at).expect("a member is followed by its score")))
}

fn insert_in_pack(pack: &mut ForwardListpack, member: &[u8], score: f64) {
    let (_, at) = partition_point(pack.as_ref(), |other| sorts_after(other, member, score));
    pack.insert_pair(at, [Elem::parse(member), score::element(score, &mut [0; 8])]);
}

/// Returns true if `other` sorts after `member` with `score`.
#[inline(always)]
fn sorts_after((other, other_score): (Elem<'_>, f64), member: &[u8], score: f64) -> bool {
    other_score > score || other_score == score && other.to_bytes(&mut DigitBuf::default()) > member
}

/// Returns the rank and position of the first member that satisfies `is_after`, which must also hold for all later
/// members. Decoding a score costs more than skipping it, so the search tests only every fifth member until it is
/// close.
#[inline]
fn partition_point(pack: ForwardListpackRef<'_>, is_after: impl Fn((Elem<'_>, f64)) -> bool) -> (usize, Pos) {
    const STRIDE: usize = 5;
    let is_after = |at| is_after((pack.get(at), score_at(pack, at)));
    let Some(mut near) = pack.first().filter(|at| !is_after(*at)) else {
        return (0, pack.first().unwrap_or(pack.end()));
    };
    let mut rank = 0;
    while let Some(at) = pack.nth_from(near, 2 * STRIDE).filter(|at| !is_after(*at)) {
        (rank, near) = (rank + STRIDE, at);
    }
    loop {
        match pack.nth_from(near, 2) {
            Some(at) if !is_after(at) => (rank, near) = (rank + 1, at),
            far => return (rank + 1, far.unwrap_or(pack.end())),
        }
    }
}

impl<'a> ZsetRef<'a> {
    pub(super) fn from_inline(bytes: &'a [u8]) -> ZsetRef<'a> {
        ZsetRef::Packed(ForwardListpackRef::new(bytes))
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            ZsetRef::Packed(pack) => pack.len() / 2,
            ZsetRef::Tree(tree) => tree.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        match self {
            ZsetRef::Packed(pack) => pack.is_empty(),
            ZsetRef::Tree(tree) => tree.is_empty(),
        }
    }

    /// Returns true if both refer to the same sorted set in memory, not merely to equal sets.
    pub(crate) fn ptr_eq(self, other: ZsetRef<'_>) -> bool {
        match (self, other) {
            (ZsetRef::Packed(one), ZsetRef::Packed(other)) => std::ptr::eq(one.bytes(), other.bytes()),
            (ZsetRef::Tree(one), ZsetRef::Tree(other)) => std::ptr::eq(one, other),
            _ => false,
        }
    }

    /// Returns true if the set is within the limits of the listpack encoding.
    pub(crate) fn is_small(self, limits: &Limits) -> bool {
        self.len() <= limits.zset_max_listpack_entries
            && self.iter().all(|(member, _)| member.str_len() <= limits.zset_max_listpack_value)
    }

    pub(crate) fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            ZsetRef::Packed(pack) => pack.find(member, 2).map(|at| score_at(pack, at)),
            ZsetRef::Tree(tree) => tree.score(member),
        }
    }

    /// Returns a member's rank, counted from the lowest score, and its score.
    pub fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        match self {
            ZsetRef::Tree(tree) => tree.rank(member),
            ZsetRef::Packed(pack) => {
                let at = pack.find(member, 2)?;
                Some((pack.index_of(at) / 2, score_at(pack, at)))
            }
        }
    }

    /// Returns the number of members whose score is below `bound`, or also equal to it if `inclusive`.
    pub(crate) fn count_below(self, bound: f64, inclusive: bool) -> usize {
        match self {
            ZsetRef::Tree(tree) => tree.count_below(bound, inclusive),
            ZsetRef::Packed(pack) if inclusive && bound == f64::INFINITY => pack.len() / 2,
            ZsetRef::Packed(pack) => {
                let bound = if inclusive { bound.next_up() } else { bound };
                partition_point(pack, |(_, score)| score >= bound).0
            }
        }
    }

    /// Returns the number of leading members that satisfy `below`, which must be true for a prefix of the members and
    /// false for the rest.
    pub(crate) fn partition(self, mut below: impl FnMut(&[u8]) -> bool) -> usize {
        match self {
            ZsetRef::Tree(tree) => tree.partition(|_, member| below(member)),
            ZsetRef::Packed(pack) => {
                pack.count_pairs_while(|member, _| below(member.to_bytes(&mut DigitBuf::default())))
            }
        }
    }

    /// Iterates over the members in a range of ranks, in descending order if `reverse`.
    pub(crate) fn range(self, ranks: Range<usize>, reverse: bool) -> Items<'a> {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        match self {
            ZsetRef::Tree(tree) if reverse => Items::Back(tree.range(ranks).rev()),
            ZsetRef::Tree(tree) => Items::Tree(tree.range(ranks)),
            ZsetRef::Packed(pack) => {
                let at = pack.nth(2 * ranks.start).unwrap_or(pack.end());
                let forward = Items::Packed(pack.iter_from(at), ranks.len());
                if !reverse {
                    return forward;
                }
                let listed: Vec<_> = forward.collect();
                Items::Listed(listed.into_iter().rev())
            }
        }
    }

    pub fn iter(self) -> Items<'a> {
        self.range(0..self.len(), false)
    }

    pub fn random(self, rng: &mut Rng) -> Option<(Elem<'a>, f64)> {
        let rank = rng.index(self.len());
        self.range(rank..rank + 1, false).next()
    }

    /// Runs one step of ZSCAN and returns the next cursor. A packed set is visited completely in one step.
    pub(crate) fn scan(self, cursor: u64, mut visit: impl FnMut(Elem<'a>, f64)) -> u64 {
        match self {
            ZsetRef::Tree(tree) => tree.scan(cursor, |member, score| visit(Elem::Str(member), score)),
            ZsetRef::Packed(_) => {
                self.iter().for_each(|(member, score)| visit(member, score));
                0
            }
        }
    }

    pub(crate) fn encoding(self) -> &'static str {
        match self {
            ZsetRef::Packed(_) => "listpack",
            ZsetRef::Tree(_) => "skiplist",
        }
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory(self) -> usize {
        match self {
            ZsetRef::Packed(pack) => pack.byte_len(),
            ZsetRef::Tree(tree) => size_of::<ZsetTree>() + tree.memory(),
        }
    }

    pub(crate) fn free_effort(self) -> usize {
        match self {
            ZsetRef::Packed(_) => 1,
            ZsetRef::Tree(tree) => tree.free_effort(),
        }
    }
}

/// An iterator over members and their scores. See [`ZsetRef::range`].
#[derive(Clone)]
pub enum Items<'a> {
    /// The listpack iterator and the number of pairs left to yield.
    Packed(pack::Iter<'a>, usize),
    Listed(Rev<std::vec::IntoIter<(Elem<'a>, f64)>>),
    Tree(zset_tree::Iter<'a>),
    Back(Rev<zset_tree::Iter<'a>>),
}

impl<'a> Iterator for Items<'a> {
    type Item = (Elem<'a>, f64);

    #[inline(always)]
    fn next(&mut self) -> Option<(Elem<'a>, f64)> {
        let (member, score) = match self {
            Items::Tree(items) => items.next()?,
            Items::Back(items) => items.next()?,
            Items::Listed(items) => return items.next(),
            Items::Packed(_, 0) => return None,
            Items::Packed(elements, left) => {
                *left -= 1;
                let ((_, member), (_, score)) = (elements.next()?, elements.next()?);
                return Some((member, score::read(score)));
            }
        };
        Some((Elem::Str(member), score))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = match self {
            Items::Packed(_, left) => *left,
            Items::Listed(items) => items.len(),
            Items::Tree(items) => items.len(),
            Items::Back(items) => items.len(),
        };
        (left, Some(left))
    }
}

impl ExactSizeIterator for Items<'_> {}
