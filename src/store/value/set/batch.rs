//! Helpers for set operations that involve many members.
//!
//! `DistinctMembers` deduplicates members by hash, borrowing them instead of copying. [`Lookup`] speeds up many
//! membership tests on one set.

use redstart_base::hash::HashSeed;

use super::{MemberProbe, SetRef};
use crate::ds::element::Elem;
use crate::ds::pack::Index;

/// A temporary set of borrowed members, in insertion order.
pub struct DistinctMembers<'a> {
    seed: HashSeed,
    members: Vec<Elem<'a>>,
    /// An open-addressing table. A slot's low bits hold a member's index plus one, and its other bits hold the upper
    /// bits of the member's hash. 0 means empty. The length is a power of two and more than twice the number of
    /// members.
    slots: Vec<u64>,
}

impl<'a> DistinctMembers<'a> {
    /// Creates an empty set with space for `capacity` members.
    pub fn new(capacity: usize, seed: HashSeed) -> DistinctMembers<'a> {
        DistinctMembers {
            seed,
            members: Vec::with_capacity(capacity),
            slots: vec![0; (3 * capacity + 1).next_power_of_two()],
        }
    }

    /// Returns `Ok` with the member's index, or `Err` with a free slot and the value to store there.
    #[inline(always)]
    fn find(&self, member: Elem<'_>) -> Result<usize, (usize, u64)> {
        let (hash, mask) = (member.hash(&self.seed), self.slots.len() - 1);
        let (mut at, tag) = (hash as usize, hash & !(mask as u64));
        loop {
            at &= mask;
            let slot = self.slots[at];
            if slot == 0 {
                return Err((at, tag | (self.members.len() as u64 + 1)));
            }
            let number = (slot ^ tag).wrapping_sub(1);
            if number < mask as u64 && self.members[number as usize] == member {
                return Ok(number as usize);
            }
            at += 1;
        }
    }

    /// Adds a member and returns `None`, or returns its index if it is already present.
    #[inline(always)]
    pub fn insert(&mut self, member: Elem<'a>) -> Option<usize> {
        let member = member.canonical();
        let (at, slot) = match self.find(member) {
            Ok(number) => return Some(number),
            Err(free) => free,
        };
        self.members.push(member);
        if 2 * self.members.len() < self.slots.len() {
            self.slots[at] = slot;
        } else {
            self.grow();
        }
        None
    }

    /// Returns the insertion index of a member, if it is present.
    pub(crate) fn index_of(&self, member: Elem<'_>) -> Option<usize> {
        self.find(member.canonical()).ok()
    }

    #[cold]
    fn grow(&mut self) {
        let members = std::mem::take(&mut self.members);
        *self = DistinctMembers::new(members.len(), self.seed);
        members.into_iter().for_each(|member| _ = self.insert(member));
    }

    pub(crate) fn into_members(self) -> Vec<Elem<'a>> {
        self.members
    }
}

/// A view of a set for many membership tests. A packed set gets a temporary index.
pub enum Lookup<'a> {
    Set(SetRef<'a>),
    Indexed(Index<'a, 1>),
}

impl<'a> Lookup<'a> {
    /// Creates a view for `lookups` expected lookups.
    pub fn new(set: SetRef<'a>, lookups: usize, seed: HashSeed) -> Lookup<'a> {
        match set {
            SetRef::Packed(pack) => Index::new(pack, lookups, seed).map_or(Lookup::Set(set), Lookup::Indexed),
            _ => Lookup::Set(set),
        }
    }

    pub fn contains(&mut self, member: &[u8]) -> bool {
        match self {
            Lookup::Set(set) => set.contains(member),
            Lookup::Indexed(index) => index.find(Elem::parse(member)).is_some(),
        }
    }

    /// Like [`Lookup::contains`], for a member that is looked up in several sets.
    #[inline]
    pub fn has(&mut self, wanted: &mut MemberProbe<'a>) -> bool {
        match self {
            Lookup::Set(set) => wanted.is_in(*set),
            Lookup::Indexed(index) => index.find(wanted.member).is_some(),
        }
    }
}
