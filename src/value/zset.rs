//! Sorted sets: members in the order of their scores.
//!
//! *Duty:* one type over both forms, a [`Pack`] of members and scores in order while it is small, a [`Ranked`] beyond
//! that; the rules of `zset-max-listpack-*`. *Does not know:* keys, bounds as commands write them.
//! *Invariants:* in a pack each member is followed by its score, as `score.rs` codes it; pairs are sorted by score, then
//! by the member's bytes. Scores are no NaN.
//! *Counterpart in C Redis:* `zsetAdd`, `zsetDel`, `zsetRank` and their kin in `t_zset.c`.

mod score;
#[cfg(test)]
mod tests;

use std::iter::Rev;
use std::ops::Range;

use super::{Limits, Rest, Seen};
use crate::base::rng::Rng;
use crate::ds::element::{self, Elem, Pos, TextBuf};
use crate::ds::listpack::{self, Listpack};
use crate::ds::pack::{self, Pack, PackRef};
use crate::ds::ranked::{self, Ranked};

/// A pack stays below this size whatever the thresholds are.
const PACK_BYTES_MAX: usize = 1 << 30;

/// A sorted set.
#[derive(Clone, Debug)]
pub enum Zset {
    Packed(Pack),
    Ranked(Box<Ranked>),
}

/// A sorted set, borrowed.
#[derive(Clone, Copy, Debug)]
pub enum ZsetRef<'a> {
    Packed(PackRef<'a>),
    Ranked(&'a Ranked),
}

impl Default for Zset {
    fn default() -> Zset {
        Zset::new()
    }
}

impl Zset {
    pub fn new() -> Zset {
        Zset::Packed(Pack::new())
    }

    /// An empty one in the form that so many members, the longest of so many bytes, will have.
    pub fn sized(members: usize, longest: usize, limits: &Limits) -> Zset {
        if members <= limits.zset_max_listpack_entries && longest <= limits.zset_max_listpack_value {
            return Zset::new();
        }
        Zset::ranked(members, limits)
    }

    /// An empty one in the big form, with room for so many members.
    pub fn ranked(members: usize, limits: &Limits) -> Zset {
        let mut ranked = Ranked::new(limits.seed);
        ranked.reserve(members);
        Zset::Ranked(Box::new(ranked))
    }

    /// Of members that come in order, none twice, in the form that they need.
    pub fn from_sorted(members: &[(Elem<'_>, f64)], limits: &Limits) -> Zset {
        let lens = members.iter().map(|(member, _)| member.text(&mut TextBuf::default()).len());
        let longest = lens.take(limits.zset_max_listpack_entries).max().unwrap_or(0);
        let mut filling = Filling::new(Zset::sized(members.len(), longest, limits), members.len());
        members.iter().for_each(|&(member, score)| _ = filling.add(member, score, limits));
        filling.finish()
    }

    /// Takes the small form, if the limits allow it.
    pub fn pack_if_small(&mut self, limits: &Limits) {
        let Zset::Ranked(ranked) = self else { return };
        if !ZsetRef::Ranked(ranked).is_small(limits) {
            return;
        }
        let mut packed = Filling::new(Zset::new(), ranked.len());
        ranked.iter().for_each(|(member, score)| _ = packed.add(Elem::Str(member), score, limits));
        *self = packed.finish();
    }

    #[inline]
    pub fn as_ref(&self) -> ZsetRef<'_> {
        match self {
            Zset::Packed(pack) => ZsetRef::Packed(pack.as_ref()),
            Zset::Ranked(ranked) => ZsetRef::Ranked(ranked),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    pub fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(super) fn rest(&self) -> Option<(Rest, &[u8])> {
        match self {
            Zset::Packed(pack) => Some((Rest::Zset, pack.as_ref().bytes())),
            Zset::Ranked(_) => None,
        }
    }

    pub(super) fn from_rest(bytes: Vec<u8>) -> Zset {
        Zset::Packed(Pack::from_bytes(bytes))
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        match self {
            Zset::Packed(pack) => pack.into_bytes(),
            Zset::Ranked(_) => Vec::new(),
        }
    }

    /// Sets the score of a member to what `decide` makes of the present one (`None`: not a member); leaves all as it
    /// is when `decide` gives `None`. Returns what `decide` was given and gave.
    pub fn update(
        &mut self,
        member: &[u8],
        limits: &Limits,
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> (Option<f64>, Option<f64>) {
        let pack = match self {
            Zset::Ranked(ranked) => return ranked.update(member, decide),
            Zset::Packed(pack) => pack,
        };
        let found = pack.as_ref().find(member, 2);
        let old = found.map(|at| score_behind(pack.as_ref(), at));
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

    /// Gives a member this score. Returns the one it had.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &Limits) -> Option<f64> {
        self.update(member, limits, |_| Some(score)).0
    }

    /// Adds a member that is not in it.
    fn add(&mut self, member: &[u8], score: f64, limits: &Limits) {
        if let Zset::Packed(pack) = self {
            if has_room(pack, member.len(), limits) {
                return insert_in_pack(pack, member, score);
            }
            self.rank_all(limits);
        }
        let Zset::Ranked(ranked) = self else { unreachable!("just made so") };
        ranked.insert(member, score);
    }

    /// Takes the big form.
    pub fn rank_all(&mut self, limits: &Limits) {
        if let Zset::Packed(pack) = self {
            let mut ranked = Box::new(Ranked::new(limits.seed));
            for (member, score) in ZsetRef::Packed(pack.as_ref()).iter() {
                ranked.insert(member.text(&mut TextBuf::default()), score);
            }
            *self = Zset::Ranked(ranked);
        }
    }

    /// Takes a member out. Returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match self {
            Zset::Ranked(ranked) => ranked.remove(member),
            Zset::Packed(pack) => {
                let at = pack.as_ref().find(member, 2)?;
                let score = score_behind(pack.as_ref(), at);
                pack.remove(at, 2);
                Some(score)
            }
        }
    }

    /// Takes the members of these ranks out, each shown to `removed` first, the lowest first.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut removed: impl FnMut(Elem<'_>, f64)) {
        match self {
            Zset::Ranked(ranked) => ranked.remove_range(ranks, |member, score| removed(Elem::Str(member), score)),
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

/// A sorted set that gets all its members in a row. Where they come in order, none is searched for in a pack.
pub struct Filling {
    zset: Zset,
    seen: Seen,
    /// Where the last member of the pack is, and its score.
    last: Option<(Pos, f64)>,
    in_order: bool,
}

impl Filling {
    /// More members than are `expected` may come, or fewer.
    pub fn new(empty: Zset, expected: usize) -> Filling {
        debug_assert!(empty.is_empty());
        Filling { zset: empty, seen: Seen::new(expected), last: None, in_order: true }
    }

    /// Adds a member. `false`: it was there.
    pub fn add(&mut self, member: Elem<'_>, score: f64, limits: &Limits) -> bool {
        match &mut self.zset {
            Zset::Ranked(ranked) => ranked.insert(member.text(&mut TextBuf::default()), score).is_none(),
            Zset::Packed(_) => self.add_coded(member, (score, score::element(score, &mut [0; 8])), limits),
        }
    }

    /// The same for a score as a listpack has it. `None`: it is no number.
    #[inline(always)]
    pub fn add_printed(&mut self, member: Elem<'_>, score: Elem<'_>, limits: &Limits) -> Option<bool> {
        let mut room = [0; 8];
        let score = match score {
            Elem::Int(whole) => (whole as f64, score::element(whole as f64, &mut room)),
            Elem::Str(text) => score::parse(text, &mut room)?,
        };
        Some(self.add_coded(member, score, limits))
    }

    #[inline(always)]
    fn add_coded(&mut self, member: Elem<'_>, (score, coded): (f64, Elem<'_>), limits: &Limits) -> bool {
        let mut digits = TextBuf::default();
        let (text, member) = (member.text(&mut digits), member.canonical());
        if let Zset::Packed(pack) = &mut self.zset
            && self.in_order
            && has_room(pack, text.len(), limits)
            && !matches!(self.last, Some((at, last))
                if last >= score && is_behind((pack.as_ref().get(at), last), text, score))
            && (self.seen.is_first(member, &limits.seed) || pack.as_ref().find(text, 2).is_none())
        {
            self.last = Some((pack.as_ref().end(), score));
            pack.push_pair([member, coded]);
            return true;
        }
        self.in_order = false;
        self.zset.insert(text, score, limits).is_none()
    }

    pub fn finish(mut self) -> Zset {
        if let Zset::Packed(pack) = &mut self.zset {
            pack.shrink_to_fit();
        }
        self.zset
    }
}

/// Appends a small sorted set as files have it, with scores that are not whole as texts.
pub fn write_listpack(pack: PackRef<'_>, listpack: &mut Listpack) {
    let (mut run, mut room) = (pack.run(), score::TextRoom::default());
    let for_each_pair = 2 * listpack::MAX_BACK_WIDTH + size_of::<TextBuf>();
    listpack.append_with(run.len() + pack.len() / 2 * for_each_pair, |out| {
        while !run.is_empty() {
            run = out.first_of(run);
            if let Some((Elem::Str(bytes), len)) = element::decode(run) {
                out.push(Elem::Str(score::text(bytes, &mut room)));
                run = &run[len..];
            } else {
                run = out.first_of(run);
            }
        }
    });
}

fn has_room(pack: &Pack, member_len: usize, limits: &Limits) -> bool {
    pack.len() / 2 < limits.zset_max_listpack_entries
        && member_len <= limits.zset_max_listpack_value
        && pack.as_ref().byte_len() + member_len < PACK_BYTES_MAX
}

/// The score of the member at `at`.
#[inline(always)]
pub fn score_behind(pack: PackRef<'_>, at: Pos) -> f64 {
    score::read(pack.get(pack.next(at).expect("a member is followed by its score")))
}

fn insert_in_pack(pack: &mut Pack, member: &[u8], score: f64) {
    let (_, at) = first_far(pack.as_ref(), |other| is_behind(other, member, score));
    pack.insert_pair(at, [Elem::parse(member), score::element(score, &mut [0; 8])]);
}

/// Whether the other one stands behind a member of this score.
#[inline(always)]
fn is_behind((other, other_score): (Elem<'_>, f64), member: &[u8], score: f64) -> bool {
    other_score > score || other_score == score && other.text(&mut TextBuf::default()) > member
}

/// The rank and the place of the first member that `is_far` holds for, with its score; it holds for all behind that one.
/// To read a score takes longer than to pass it, so most are passed.
#[inline]
fn first_far(pack: PackRef<'_>, is_far: impl Fn((Elem<'_>, f64)) -> bool) -> (usize, Pos) {
    const LEAP: usize = 5;
    let is_far = |at| is_far((pack.get(at), score_behind(pack, at)));
    let Some(mut near) = pack.first().filter(|at| !is_far(*at)) else { return (0, pack.first().unwrap_or(pack.end())) };
    let mut rank = 0;
    while let Some(at) = pack.nth_from(near, 2 * LEAP).filter(|at| !is_far(*at)) {
        (rank, near) = (rank + LEAP, at);
    }
    loop {
        match pack.nth_from(near, 2) {
            Some(at) if !is_far(at) => (rank, near) = (rank + 1, at),
            far => return (rank + 1, far.unwrap_or(pack.end())),
        }
    }
}

impl<'a> ZsetRef<'a> {
    pub(super) fn from_rest(bytes: &'a [u8]) -> ZsetRef<'a> {
        ZsetRef::Packed(PackRef::new(bytes))
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            ZsetRef::Packed(pack) => pack.len() / 2,
            ZsetRef::Ranked(ranked) => ranked.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        match self {
            ZsetRef::Packed(pack) => pack.is_empty(),
            ZsetRef::Ranked(ranked) => ranked.is_empty(),
        }
    }

    /// Whether both are one sorted set, and not two that are alike.
    pub fn is(self, other: ZsetRef<'_>) -> bool {
        match (self, other) {
            (ZsetRef::Packed(one), ZsetRef::Packed(other)) => std::ptr::eq(one.bytes(), other.bytes()),
            (ZsetRef::Ranked(one), ZsetRef::Ranked(other)) => std::ptr::eq(one, other),
            _ => false,
        }
    }

    /// Whether the limits allow the small form.
    pub fn is_small(self, limits: &Limits) -> bool {
        self.len() <= limits.zset_max_listpack_entries
            && self.iter().all(|(member, _)| member.text_len() <= limits.zset_max_listpack_value)
    }

    pub fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            ZsetRef::Packed(pack) => pack.find(member, 2).map(|at| score_behind(pack, at)),
            ZsetRef::Ranked(ranked) => ranked.score(member),
        }
    }

    /// The rank of a member, counted from the lowest score, and its score.
    pub fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        match self {
            ZsetRef::Ranked(ranked) => ranked.rank(member),
            ZsetRef::Packed(pack) => {
                let at = pack.find(member, 2)?;
                Some((pack.number_of(at) / 2, score_behind(pack, at)))
            }
        }
    }

    /// How many members have a score below `bound`, or at most `bound` if `inclusive`.
    pub fn count_below(self, bound: f64, inclusive: bool) -> usize {
        match self {
            ZsetRef::Ranked(ranked) => ranked.count_below(bound, inclusive),
            ZsetRef::Packed(pack) if inclusive && bound == f64::INFINITY => pack.len() / 2,
            ZsetRef::Packed(pack) => {
                let bound = if inclusive { bound.next_up() } else { bound };
                first_far(pack, |(_, score)| score >= bound).0
            }
        }
    }

    /// How many members, from the first on, `below` holds for. Whether it holds for a later one is not asked.
    pub fn partition(self, mut below: impl FnMut(&[u8]) -> bool) -> usize {
        match self {
            ZsetRef::Ranked(ranked) => ranked.partition(|_, member| below(member)),
            ZsetRef::Packed(pack) => pack.pairs_while(|member, _| below(member.text(&mut TextBuf::default()))),
        }
    }

    /// The members of these ranks, from the highest down if `reverse`.
    pub fn range(self, ranks: Range<usize>, reverse: bool) -> Items<'a> {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        match self {
            ZsetRef::Ranked(ranked) if reverse => Items::Back(ranked.range(ranks).rev()),
            ZsetRef::Ranked(ranked) => Items::Ranked(ranked.range(ranks)),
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

    /// One step of ZSCAN; a small set is handed out whole.
    pub fn scan(self, cursor: u64, mut visit: impl FnMut(Elem<'a>, f64)) -> u64 {
        match self {
            ZsetRef::Ranked(ranked) => ranked.scan(cursor, |member, score| visit(Elem::Str(member), score)),
            ZsetRef::Packed(_) => {
                self.iter().for_each(|(member, score)| visit(member, score));
                0
            }
        }
    }

    pub fn encoding(self) -> &'static str {
        match self {
            ZsetRef::Packed(_) => "listpack",
            ZsetRef::Ranked(_) => "skiplist",
        }
    }

    /// Heap bytes.
    pub fn memory(self) -> usize {
        match self {
            ZsetRef::Packed(pack) => pack.byte_len(),
            ZsetRef::Ranked(ranked) => size_of::<Ranked>() + ranked.memory(),
        }
    }

    pub fn free_effort(self) -> usize {
        match self {
            ZsetRef::Packed(_) => 1,
            ZsetRef::Ranked(ranked) => ranked.free_effort(),
        }
    }
}

/// Members with their scores; see [`ZsetRef::range`].
#[derive(Clone)]
pub enum Items<'a> {
    /// Elements, and how many pairs of them are still wanted.
    Packed(pack::Iter<'a>, usize),
    Listed(Rev<std::vec::IntoIter<(Elem<'a>, f64)>>),
    Ranked(ranked::Iter<'a>),
    Back(Rev<ranked::Iter<'a>>),
}

impl<'a> Iterator for Items<'a> {
    type Item = (Elem<'a>, f64);

    #[inline(always)]
    fn next(&mut self) -> Option<(Elem<'a>, f64)> {
        let (member, score) = match self {
            Items::Ranked(items) => items.next()?,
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
            Items::Ranked(items) => items.len(),
            Items::Back(items) => items.len(),
        };
        (left, Some(left))
    }
}

impl ExactSizeIterator for Items<'_> {}
