//! Members of several sets, gathered or looked for in many steps.
//!
//! *Duty:* [`Gathered`], each member once, found by its hash; [`Lookup`], a set in which many members will be looked
//! for. A packed set is searched from the front, so as many questions as it has members would take the square of them.
//! *Does not know:* what the members are gathered for. *Invariants:* members lie where they lay; only places are kept.

use super::{SetRef, Wanted};
use crate::base::hash::HashSeed;
use crate::ds::element::Elem;

/// How many members can be gathered.
pub const MOST: usize = 1024;
/// With fewer questions than this, or fewer members, the search is quicker.
const WORTH_IT: usize = 6;

/// Some members, each once, in the order in which they came.
pub struct Gathered<'a> {
    seed: HashSeed,
    members: Vec<Elem<'a>>,
    /// 16 bits of the hash, and above them the number of the member from 1 on; 0 is free. A power of two of them, at
    /// least twice as many as members.
    slots: Vec<u32>,
}

impl<'a> Gathered<'a> {
    /// For so many members, `MOST` at most.
    pub fn new(room: usize, seed: HashSeed) -> Gathered<'a> {
        debug_assert!(room <= MOST);
        Gathered { seed, members: Vec::with_capacity(room), slots: vec![0; (2 * room).next_power_of_two()] }
    }

    /// Where the member is, or the free slot where it would be, and what to write there.
    #[inline(always)]
    fn find(&self, member: Elem<'a>) -> Result<(), (usize, u32)> {
        let hash = member.hash(&self.seed);
        let tag = hash as u32 & 0xffff;
        let mut at = (hash >> 32) as usize;
        loop {
            at &= self.slots.len() - 1;
            match self.slots[at] {
                0 => return Err((at, tag | (self.members.len() as u32 + 1) << 16)),
                slot if slot & 0xffff == tag && self.members[(slot >> 16) as usize - 1] == member => return Ok(()),
                _ => at += 1,
            }
        }
    }

    /// Adds a member, unless it is there.
    #[inline(always)]
    pub fn insert(&mut self, member: Elem<'a>) {
        let member = member.canonical();
        if let Err((at, slot)) = self.find(member) {
            self.slots[at] = slot;
            self.members.push(member);
        }
    }

    pub fn into_members(self) -> Vec<Elem<'a>> {
        self.members
    }
}

/// A set in which members are looked for.
pub enum Lookup<'a> {
    Set(SetRef<'a>),
    Gathered(Gathered<'a>),
}

impl<'a> Lookup<'a> {
    /// `questions`: how many members will be looked for.
    pub fn new(set: SetRef<'a>, questions: usize, seed: HashSeed) -> Lookup<'a> {
        let len = set.len();
        if !matches!(set, SetRef::Packed(_)) || questions.min(len) < WORTH_IT || len > MOST {
            return Lookup::Set(set);
        }
        let mut gathered = Gathered::new(len, seed);
        set.iter().for_each(|member| gathered.insert(member));
        Lookup::Gathered(gathered)
    }

    pub fn contains(&self, member: &'a [u8]) -> bool {
        match self {
            Lookup::Set(set) => set.contains(member),
            Lookup::Gathered(gathered) => gathered.find(Elem::parse(member)).is_ok(),
        }
    }

    /// [`Lookup::contains`] for a member that is looked for in several sets.
    #[inline]
    pub fn has(&self, wanted: &mut Wanted<'a>) -> bool {
        match self {
            Lookup::Set(set) => wanted.is_in(*set),
            Lookup::Gathered(gathered) => gathered.find(wanted.member).is_ok(),
        }
    }
}
