//! Members of several sets, gathered or looked for in many steps.
//!
//! *Duty:* [`DistinctMembers`], each member once, found by its hash; [`Lookup`], a set in which many members will be looked
//! for. *Does not know:* what the members are gathered for. *Invariants:* members lie where they lay; only places are kept.

use super::{MemberProbe, SetRef};
use crate::base::hash::HashSeed;
use crate::ds::element::Elem;
use crate::ds::pack::Index;

/// Some members, each once, in the order in which they came.
pub struct DistinctMembers<'a> {
    seed: HashSeed,
    members: Vec<Elem<'a>>,
    /// The number of a member from 1 on, and above it what its hash has beside the number of a slot; 0 is free. A power
    /// of two of them, more than twice as many as members.
    slots: Vec<u64>,
}

impl<'a> DistinctMembers<'a> {
    /// With room for so many members.
    pub fn new(capacity: usize, seed: HashSeed) -> DistinctMembers<'a> {
        DistinctMembers {
            seed,
            members: Vec::with_capacity(capacity),
            slots: vec![0; (3 * capacity + 1).next_power_of_two()],
        }
    }

    /// The number of the member, or the free slot where it would be, and what to write there.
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

    /// Adds a member. If it is there already, tells its number instead.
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

    /// How many came before this one, if it is among them.
    pub fn index_of(&self, member: Elem<'_>) -> Option<usize> {
        self.find(member.canonical()).ok()
    }

    #[cold]
    fn grow(&mut self) {
        let members = std::mem::take(&mut self.members);
        *self = DistinctMembers::new(members.len(), self.seed);
        members.into_iter().for_each(|member| _ = self.insert(member));
    }

    pub fn into_members(self) -> Vec<Elem<'a>> {
        self.members
    }
}

/// A set in which members are looked for.
pub enum Lookup<'a> {
    Set(SetRef<'a>),
    Indexed(Index<'a, 1>),
}

impl<'a> Lookup<'a> {
    /// `questions`: how many members will be looked for.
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

    /// [`Lookup::contains`] for a member that is looked for in several sets.
    #[inline]
    pub fn has(&mut self, wanted: &mut MemberProbe<'a>) -> bool {
        match self {
            Lookup::Set(set) => wanted.is_in(*set),
            Lookup::Indexed(index) => index.find(wanted.member).is_some(),
        }
    }
}
