//! The set type and its three encodings.
//!
//! | variant | OBJECT ENCODING | used when |
//! |---|---|---|
//! | `Ints` | intset | all members are integers, at most `set-max-intset-entries` |
//! | `Packed` | hashtable | at most 128 members of at most 64 bytes (`Limits`), or a few longer ones |
//! | `Table` | hashtable | otherwise |
//!
//! Invariants: members are unique. A set never converts back to a more compact encoding, even if its only non-integer
//! member is removed. Integer members are stored as integers in `Ints` and `Packed`, and as strings in `Table`.
//!
//! Counterpart in C Redis: the `setType...` functions of `t_set.c`.

mod batch;
mod load;

use std::collections::BTreeSet;

pub use batch::{DistinctMembers, Lookup};

use redstart_base::hash::HashSeed;
use redstart_base::rng::Rng;

use super::{DupFilter, InlineEncoding, Limits};
use crate::ds::dict::{self, Dict};
use crate::ds::element::{Elem, encoded_len};
use crate::ds::intset::{Intset, IntsetRef};
use crate::ds::pack::{self, ForwardListpack, ForwardListpackRef};
use crate::ds::table::TableStats;

/// The minimum number of members left to insert for `insert_all` to deduplicate them as a batch. For fewer, a linear
/// search per member is faster.
const MIN_BATCH: usize = 8;
/// The maximum number of members to deduplicate in a temporary `DistinctMembers` table. A larger set becomes a hash
/// table, which removes duplicates itself.
pub(crate) const MAX_BATCH: usize = 1024;
/// The maximum size of an intset regardless of the configured limit, as in Redis 7.0.
const INTS_MAX: usize = 1 << 30;
/// A set takes long members without becoming a hash table while it has at most this many members and bytes. The fixed
/// cost of a table would be a large share of such a set.
const FEW_MEMBERS: usize = 8;
const FEW_BYTES: usize = 4096;

/// An owned set value.
#[derive(Clone, Debug)]
pub enum Set {
    Ints(Intset),
    Packed(ForwardListpack),
    Table(Box<Dict>),
}

/// A borrowed set value.
#[derive(Clone, Copy, Debug)]
pub enum SetRef<'a> {
    Ints(IntsetRef<'a>),
    Packed(ForwardListpackRef<'a>),
    Table(&'a Dict),
}

impl Default for Set {
    fn default() -> Set {
        Set::Ints(Intset::new())
    }
}

impl Set {
    /// Creates an empty set for `members` members. It is a presized hash table if no compact encoding could hold that
    /// many.
    pub(crate) fn sized(members: usize, limits: &Limits) -> Set {
        if members <= limits.set_max_intset_entries.max(limits.set_max_listpack_entries) {
            return Set::default();
        }
        let mut dict = Dict::keys_only(limits.seed);
        dict.reserve(members);
        Set::Table(Box::new(dict))
    }

    #[inline]
    pub fn as_ref(&self) -> SetRef<'_> {
        match self {
            Set::Ints(ints) => SetRef::Ints(ints.as_ref()),
            Set::Packed(pack) => SetRef::Packed(pack.as_ref()),
            Set::Table(dict) => SetRef::Table(dict),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Set::Ints(ints) => ints.is_empty(),
            Set::Packed(pack) => pack.is_empty(),
            Set::Table(dict) => dict.is_empty(),
        }
    }

    /// Adds a member. Returns false if it was already present.
    #[inline]
    pub fn insert(&mut self, member: &[u8], limits: &Limits) -> bool {
        match self {
            Set::Table(dict) => dict.insert(member, b""),
            _ => self.insert_elem(Elem::parse(member), limits),
        }
    }

    /// Like [`insert`](Set::insert), for an element read from another set.
    pub(crate) fn insert_elem(&mut self, member: Elem<'_>, limits: &Limits) -> bool {
        match (&mut *self, member) {
            (Set::Ints(ints), Elem::Int(value)) => {
                let added = ints.insert(value);
                if added && ints.len() > limits.set_max_intset_entries.min(INTS_MAX) {
                    self.convert_from_intset(0, limits);
                }
                added
            }
            (Set::Ints(_), Elem::Str(string)) => match Elem::parse(string) {
                Elem::Str(_) => {
                    self.convert_from_intset(string.len(), limits);
                    self.insert_elem(member, limits)
                }
                int => self.insert_elem(int, limits),
            },
            (Set::Packed(pack), member) => {
                let mut digits = Default::default();
                let string = member.to_bytes(&mut digits);
                if pack.as_ref().find(string, 1).is_some() {
                    return false;
                }
                if has_room(pack, string.len(), limits) {
                    pack.reserve(encoded_len(member));
                    pack.push(string);
                    return true;
                }
                self.convert_to_table(limits);
                self.insert_elem(member, limits)
            }
            (Set::Table(dict), member) => dict.insert(member.to_bytes(&mut Default::default()), b""),
        }
    }

    /// Like [`insert`](Set::insert), for bulk loading. Every member of the set must be added through this method with
    /// the same `seen` filter.
    #[inline(always)]
    pub(crate) fn fill(&mut self, member: Elem<'_>, seen: &mut DupFilter, limits: &Limits) -> bool {
        if !matches!(self, Set::Table(_))
            && seen.insert(member.canonical(), &limits.seed)
            && let Set::Packed(pack) = self
            && has_room(pack, member.str_len(), limits)
        {
            pack.push_elem(member.canonical());
            return true;
        }
        self.insert_elem(member, limits)
    }

    /// Adds several members. Returns the number that were new.
    pub(crate) fn insert_all<'a>(
        &mut self,
        mut members: impl ExactSizeIterator<Item = &'a [u8]>,
        limits: &Limits,
    ) -> usize {
        let mut added = 0;
        while let Some(member) = members.next() {
            let searches = match self {
                Set::Table(_) => false,
                Set::Ints(_) => Elem::parse(member).as_int().is_none(),
                Set::Packed(_) => true,
            };
            if searches && members.len() >= MIN_BATCH && self.len() <= MAX_BATCH / 2 {
                // The number of new members that would make the set exceed the listpack limit and become a hash table.
                let batch_len = (limits.set_max_listpack_entries + 1).saturating_sub(self.len());
                let batch_len = batch_len.clamp(MIN_BATCH, MAX_BATCH / 2).min(members.len() + 1);
                let capacity = self.len() + members.len() + 1;
                let first = std::iter::once(member).chain(members.by_ref().take(batch_len - 1));
                added += self.insert_batch(first, batch_len, capacity, limits);
            } else {
                added += usize::from(self.insert(member, limits));
            }
        }
        added
    }

    /// Adds a batch of `batch_len` members in linear time; searching the listpack for each would be quadratic.
    /// `capacity` is the expected size of the set after all batches. Returns the number of new members.
    fn insert_batch<'a>(
        &mut self,
        members: impl Iterator<Item = &'a [u8]>,
        batch_len: usize,
        capacity: usize,
        limits: &Limits,
    ) -> usize {
        let before = self.len();
        let mut distinct = DistinctMembers::new(before + batch_len, limits.seed);
        self.as_ref().iter().for_each(|member| _ = distinct.insert(member));
        members.for_each(|member| _ = distinct.insert(Elem::Str(member)));
        let all = distinct.into_members();
        let added = all.len() - before;
        if added > 0 {
            // If most of this batch were duplicates, the remaining input probably is too, so reserve no space for it.
            *self = Set::from_strings(&all, if 2 * added >= batch_len { capacity } else { all.len() }, limits);
        }
        added
    }

    /// Creates a set from distinct members, in the encoding that inserting them one by one would produce.
    pub(crate) fn from_distinct(members: &[Elem<'_>], limits: &Limits) -> Set {
        if members.iter().any(|member| member.as_int().is_none()) {
            return Set::from_strings(members, members.len(), limits);
        }
        let mut set = Set::default();
        members.iter().for_each(|member| _ = set.insert_elem(*member, limits));
        set
    }

    /// Creates a packed set or a hash table from distinct members. A hash table is presized for `capacity` members.
    fn from_strings(members: &[Elem<'_>], capacity: usize, limits: &Limits) -> Set {
        let mut bytes = 0;
        let fit = members.len() <= limits.set_max_listpack_entries
            && members.iter().enumerate().all(|(len, member)| {
                let fits = may_pack(len, bytes, member.str_len(), limits);
                bytes += encoded_len(*member);
                fits
            });
        if fit {
            let mut pack = ForwardListpack::with_capacity(bytes);
            members.iter().for_each(|member| pack.push_elem(*member));
            return Set::Packed(pack);
        }
        let mut dict = Dict::keys_only(limits.seed);
        dict.reserve(capacity);
        members.iter().for_each(|member| _ = dict.insert(member.to_bytes(&mut Default::default()), b""));
        Set::Table(Box::new(dict))
    }

    /// Converts an intset to a listpack if that can also hold a new member of `member_len` bytes, and otherwise to a
    /// hash table.
    fn convert_from_intset(&mut self, member_len: usize, limits: &Limits) {
        let fits = may_pack(self.len(), 0, member_len, limits);
        if !fits {
            return self.convert_to_table(limits);
        }
        let mut pack = ForwardListpack::new();
        self.as_ref().iter().for_each(|member| pack.push_elem(member));
        *self = Set::Packed(pack);
    }

    fn convert_to_table(&mut self, limits: &Limits) {
        let mut dict = Dict::keys_only(limits.seed);
        dict.reserve(self.len() + 1);
        for member in self.as_ref().iter() {
            dict.insert(member.to_bytes(&mut Default::default()), b"");
        }
        *self = Set::Table(Box::new(dict));
    }

    /// Removes a member. Returns false if it was not present.
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Set::Ints(ints) => Elem::parse(member).as_int().is_some_and(|value| ints.remove(value)),
            Set::Packed(pack) => {
                let found = pack.as_ref().find(member, 1);
                if let Some(at) = found {
                    pack.remove(at, 1);
                }
                found.is_some()
            }
            Set::Table(dict) => dict.remove(member),
        }
    }

    /// Removes several members. Returns the number that were present.
    pub(crate) fn remove_all<'a>(&mut self, members: impl ExactSizeIterator<Item = &'a [u8]>, seed: HashSeed) -> usize {
        if let Set::Packed(pack) = self
            && let Some(mut index) = pack::Index::<1>::new(pack.as_ref(), members.len(), seed)
        {
            let mut positions: Vec<_> = members.filter_map(|member| index.find(Elem::parse(member))).collect();
            positions.sort_unstable();
            positions.dedup();
            // Remove from the back, so that the remaining positions stay valid.
            positions.iter().rev().for_each(|at| pack.remove(*at, 1));
            return positions.len();
        }
        members.filter(|member| self.remove(member)).count()
    }

    /// Removes a random member and returns the result of calling `take` on it.
    pub fn pop<R>(&mut self, rng: &mut Rng, take: impl FnOnce(Elem<'_>) -> R) -> Option<R> {
        match self {
            Set::Ints(ints) => {
                let index = rng.index(ints.len());
                let value = ints.as_ref().get(index)?;
                ints.remove_at(index);
                Some(take(Elem::Int(value)))
            }
            Set::Packed(pack) => {
                let at = pack.as_ref().nth(rng.index(pack.len()))?;
                let result = take(pack.as_ref().get(at));
                pack.remove(at, 1);
                Some(result)
            }
            Set::Table(dict) => {
                let member = dict.random(rng)?.0;
                let result = take(Elem::Str(member));
                // `member` points into hash table memory that the removal frees, so copy it first.
                let mut small = [0; 64];
                match small.get_mut(..member.len()) {
                    Some(copy) => {
                        copy.copy_from_slice(member);
                        let copy: &[u8] = copy;
                        dict.remove(copy);
                    }
                    None => {
                        let copy = member.to_vec();
                        dict.remove(&copy);
                    }
                }
                Some(result)
            }
        }
    }

    /// Creates a set from an intset loaded from an RDB file or a DUMP payload, converting it if it exceeds the limit.
    pub(crate) fn from_ints(ints: Intset, limits: &Limits) -> Set {
        let mut set = Set::Ints(ints);
        if set.len() > limits.set_max_intset_entries.min(INTS_MAX) {
            set.convert_from_intset(0, limits);
        }
        set
    }

    pub(super) fn as_inline(&self) -> Option<(InlineEncoding, &[u8])> {
        match self {
            Set::Ints(ints) => Some((InlineEncoding::Ints, ints.as_ref().bytes())),
            Set::Packed(pack) => Some((InlineEncoding::Set, pack.as_ref().bytes())),
            Set::Table(_) => None,
        }
    }

    pub(super) fn from_inline(encoding: InlineEncoding, bytes: Vec<u8>) -> Set {
        match encoding {
            InlineEncoding::Ints => Set::Ints(Intset::from_bytes(bytes)),
            _ => Set::Packed(ForwardListpack::from_bytes(bytes)),
        }
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        match self {
            Set::Ints(ints) => ints.into_bytes(),
            Set::Packed(pack) => pack.into_bytes(),
            Set::Table(_) => Vec::new(),
        }
    }
}

impl<'a> SetRef<'a> {
    pub(super) fn from_inline(encoding: InlineEncoding, bytes: &'a [u8]) -> SetRef<'a> {
        match encoding {
            InlineEncoding::Ints => SetRef::Ints(IntsetRef::new(bytes)),
            _ => SetRef::Packed(ForwardListpackRef::new(bytes)),
        }
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            SetRef::Ints(ints) => ints.len(),
            SetRef::Packed(pack) => pack.len(),
            SetRef::Table(dict) => dict.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns true if both refer to the same set in memory, not merely to equal sets.
    pub(crate) fn ptr_eq(self, other: SetRef<'_>) -> bool {
        match (self, other) {
            (SetRef::Ints(one), SetRef::Ints(other)) => std::ptr::eq(one.bytes(), other.bytes()),
            (SetRef::Packed(one), SetRef::Packed(other)) => std::ptr::eq(one.bytes(), other.bytes()),
            (SetRef::Table(one), SetRef::Table(other)) => std::ptr::eq(one, other),
            _ => false,
        }
    }

    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        match self {
            SetRef::Ints(ints) => Elem::parse(member).as_int().is_some_and(|value| ints.contains(value)),
            SetRef::Packed(pack) => pack.find(member, 1).is_some(),
            SetRef::Table(dict) => dict.contains(member),
        }
    }

    pub fn iter(self) -> Members<'a> {
        match self {
            SetRef::Ints(ints) => Members::Ints(ints, 0),
            SetRef::Packed(pack) => Members::Packed(pack.iter()),
            SetRef::Table(dict) => Members::Table(dict.iter()),
        }
    }

    /// Returns a uniformly chosen member.
    pub fn random(self, rng: &mut Rng) -> Option<Elem<'a>> {
        match self {
            SetRef::Ints(ints) => ints.random(rng).map(Elem::Int),
            SetRef::Packed(pack) => pack.nth(rng.index(pack.len())).map(|at| pack.get(at)),
            SetRef::Table(dict) => dict.random(rng).map(|(member, _)| Elem::Str(member)),
        }
    }

    /// Returns `count` distinct random members, or all members if there are fewer.
    pub(crate) fn sample(self, count: usize, rng: &mut Rng) -> Vec<Elem<'a>> {
        let len = self.len();
        match self {
            // To sample a small fraction of the set, draw random members until `count` are distinct. For a larger
            // fraction, a partial shuffle of all members is faster.
            SetRef::Table(dict) if count <= len / 3 => {
                let mut members = Vec::new();
                let mut drawn = BTreeSet::new();
                while members.len() < count {
                    let (member, _) = dict.random(rng).expect("the set has at least three times the requested members");
                    // Detect a member that was already drawn by its address, which is unique.
                    if drawn.insert(member.as_ptr() as usize) {
                        members.push(Elem::Str(member));
                    }
                }
                members
            }
            // Shuffle listpack positions rather than members, so that only the chosen members are decoded.
            SetRef::Packed(pack) => {
                let mut positions = pack.positions();
                keep_random(&mut positions, count, rng);
                positions.into_iter().map(|at| pack.get(at)).collect()
            }
            SetRef::Ints(ints) => {
                let mut numbers: Vec<u32> = (0..len as u32).collect();
                keep_random(&mut numbers, count, rng);
                numbers.into_iter().filter_map(|number| ints.get(number as usize)).map(Elem::Int).collect()
            }
            SetRef::Table(_) => {
                let mut members: Vec<Elem<'a>> = self.iter().collect();
                keep_random(&mut members, count, rng);
                members
            }
        }
    }

    /// Runs one step of SSCAN and returns the next cursor. A small set is visited completely in one step.
    pub(crate) fn scan(self, cursor: u64, mut visit: impl FnMut(Elem<'a>)) -> u64 {
        match self {
            SetRef::Table(dict) => dict.scan(cursor, |member, _| visit(Elem::Str(member))),
            _ => {
                self.iter().for_each(visit);
                0
            }
        }
    }

    pub(crate) fn encoding(self) -> &'static str {
        if matches!(self, SetRef::Ints(_)) { "intset" } else { "hashtable" }
    }

    /// Returns the statistics for DEBUG HTSTATS-KEY if OBJECT ENCODING reports `hashtable`. For a packed set, they
    /// describe a table with the same members.
    pub fn table_stats(self, seed: HashSeed) -> Option<TableStats> {
        match self {
            SetRef::Ints(_) => None,
            SetRef::Packed(_) => {
                let mut dict = Dict::keys_only(seed);
                for member in self.iter() {
                    dict.insert(member.to_bytes(&mut Default::default()), b"");
                }
                Some(dict.stats())
            }
            SetRef::Table(dict) => Some(dict.stats()),
        }
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory(self) -> usize {
        match self {
            SetRef::Ints(ints) => ints.byte_len(),
            SetRef::Packed(pack) => pack.byte_len(),
            SetRef::Table(dict) => size_of::<Dict>() + dict.memory(),
        }
    }

    pub(crate) fn free_effort(self) -> usize {
        match self {
            SetRef::Table(dict) => dict.free_effort(),
            _ => 1,
        }
    }
}

fn has_room(pack: &ForwardListpack, member_len: usize, limits: &Limits) -> bool {
    may_pack(pack.len(), pack.as_ref().run().len(), member_len, limits)
}

/// Returns true if a member of `member_len` bytes may be added to a listpack of `len` members and `bytes` bytes.
#[inline]
fn may_pack(len: usize, bytes: usize, member_len: usize, limits: &Limits) -> bool {
    len < limits.set_max_listpack_entries
        && (member_len <= limits.set_max_listpack_value || len < FEW_MEMBERS && bytes + member_len <= FEW_BYTES)
}

/// Keeps `count` randomly chosen items. If there are no more than `count`, keeps all in their original order.
fn keep_random<T>(all: &mut Vec<T>, count: usize, rng: &mut Rng) {
    let len = all.len();
    if count < len {
        (0..count).for_each(|i| all.swap(i, i + rng.index(len - i)));
    }
    all.truncate(count);
}

/// An iterator over the members of a set, in arbitrary order.
pub enum Members<'a> {
    Ints(IntsetRef<'a>, usize),
    Packed(pack::Iter<'a>),
    Table(dict::Iter<'a>),
}

impl<'a> Iterator for Members<'a> {
    type Item = Elem<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Elem<'a>> {
        match self {
            Members::Ints(ints, index) => {
                let value = ints.get(*index)?;
                *index += 1;
                Some(Elem::Int(value))
            }
            Members::Packed(pack) => pack.next().map(|(_, member)| member),
            Members::Table(dict) => dict.next().map(|(member, _)| Elem::Str(member)),
        }
    }
}

/// A member to look up in several sets. It is parsed as an integer and hashed at most once.
pub struct MemberProbe<'a> {
    member: Elem<'a>,
    hash: Option<u64>,
}

impl<'a> MemberProbe<'a> {
    #[inline]
    pub fn new(member: Elem<'a>) -> MemberProbe<'a> {
        MemberProbe { member: member.canonical(), hash: None }
    }

    /// Returns the member in canonical form: as an integer if it is one.
    pub fn member(&self) -> Elem<'a> {
        self.member
    }

    pub fn is_in(&mut self, set: SetRef<'_>) -> bool {
        let mut digits = Default::default();
        match (set, self.member) {
            (SetRef::Ints(ints), Elem::Int(value)) => ints.contains(value),
            (SetRef::Ints(_), Elem::Str(_)) => false,
            (SetRef::Packed(pack), member) => pack.find(member.to_bytes(&mut digits), 1).is_some(),
            (SetRef::Table(dict), member) => {
                let string = member.to_bytes(&mut digits);
                let hash = *self.hash.get_or_insert_with(|| dict.hash(string));
                dict.contains_hashed(hash, string)
            }
        }
    }
}

#[cfg(test)]
mod tests;
