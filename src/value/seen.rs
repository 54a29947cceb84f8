//! [`Seen`]: which members a small collection that is being filled has surely not been given yet.
//!
//! *Duty:* spare most members the search among all that came before, which would take the square of their number.
//! *Does not know:* the members: 32 bits of its hash stand for each.

use crate::base::hash::HashSeed;
use crate::ds::element::Elem;
use crate::ds::pack::PackRef;

/// Where most slots are free the processor foresees that the first one is.
const SLOTS_FOR_EACH: usize = 4;

pub struct Seen {
    /// 0 is free. A power of two of them, from the first member on.
    slots: Vec<u32>,
    /// For how many more members they are.
    left: usize,
    expected: usize,
}

impl Seen {
    /// More members than are `expected` may come.
    pub fn new(expected: usize) -> Seen {
        Seen { slots: Vec::new(), left: 0, expected }
    }

    /// Notes a member, as [`Elem::parse`] gives it. `false`: it may have come before.
    #[inline(always)]
    pub(super) fn is_first(&mut self, member: Elem<'_>, seed: &HashSeed) -> bool {
        self.is_first_of(member.hash(seed))
    }

    /// The same by a hash, for who takes all of them in another way.
    #[inline(always)]
    pub fn is_first_of(&mut self, hash: u64) -> bool {
        if self.left == 0 {
            self.grow();
        }
        self.left -= 1;
        self.note((hash as u32).max(1))
    }

    #[inline(always)]
    fn note(&mut self, bits: u32) -> bool {
        let (mut at, mask) = (bits as usize, self.slots.len() - 1);
        while let other @ 1.. = self.slots[at & mask] {
            if other == bits {
                return false;
            }
            at = at.wrapping_add(1);
        }
        self.slots[at & mask] = bits;
        true
    }

    #[cold]
    fn grow(&mut self) {
        let noted = self.slots.len() / SLOTS_FOR_EACH;
        let room = self.expected.max(4 * noted).max(8).next_power_of_two();
        let old = std::mem::replace(&mut self.slots, vec![0; SLOTS_FOR_EACH * room]);
        old.into_iter().filter(|bits| *bits != 0).for_each(|bits| _ = self.note(bits));
        self.left = room - noted;
    }
}

/// Whether no field comes twice in a pack of fields and values.
pub(super) fn fields_differ(pairs: PackRef<'_>, seed: &HashSeed) -> bool {
    let mut seen = Seen::new(pairs.len() / 2);
    pairs
        .iter()
        .step_by(2)
        .all(|(at, field)| seen.is_first(field, seed) || pairs.find(field.text(&mut Default::default()), 2) == Some(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::millis::Millis;
    use crate::base::rng::Rng;
    use crate::ds::pack::Pack;
    use crate::value::{Hash, Limits, Set, Zset, hash, zset};

    #[test]
    fn many_members_are_told_apart_however_few_were_expected() {
        let (seed, members) = (HashSeed::new(1), || (0..20_000).map(Elem::Int));
        for expected in [0, 100, 20_000] {
            let mut seen = Seen::new(expected);
            assert!(members().filter(|member| !seen.is_first(*member, &seed)).count() <= 1);
            assert!(!members().any(|member| seen.is_first(member, &seed)));
        }
    }

    /// Integers first, some twice, some too long, some out of order; more than the small forms hold, or not.
    #[test]
    fn what_is_filled_is_what_single_commands_make() {
        let mut rng = Rng::new(1);
        for round in 0..300 {
            let limits = Limits { hash_max_listpack_entries: 100, ..Limits::new(HashSeed::new(round)) };
            let (mut fields, mut hash) = (hash::Filling::new(round as usize % 50, &limits), Hash::default());
            let (mut sets, mut seen) = (<[Set; 2]>::default(), Seen::new(0));
            let (mut filling, mut zset) = (zset::Filling::new(Zset::new(), 20), Zset::new());
            let mut pairs = Pack::new();
            for i in 0..rng.below(160) {
                let member = match rng.below(300) {
                    0 => "x".repeat(65),
                    kind if kind < 100 || i < round % 20 => rng.below(1000).to_string(),
                    _ => format!("m{}", rng.below(5000)),
                };
                let (text, elem) = (member.as_bytes(), Elem::Str(member.as_bytes()));
                let score = (i as f64 - f64::from(rng.below(50) == 0)) / 3.0;
                [text, text].iter().for_each(|text| pairs.push(text));
                let deadline = (rng.below(60) < round % 5 * 10).then(|| Millis(rng.below(1 << 40) as i64));
                assert_eq!(fields.add(elem, elem, deadline, &limits), hash.set(text, text, &limits));
                hash.set_deadline(text, deadline, limits.seed);
                assert_eq!(sets[0].fill(elem, &mut seen, &limits), sets[1].insert(text, &limits));
                assert_eq!(filling.add(elem, score, &limits), zset.insert(text, score, &limits).is_none());
            }
            let filled = fields.finish();
            assert_eq!(filled.rest(), hash.rest());
            for (field, _, deadline) in hash.as_ref().iter_with_deadlines() {
                assert_eq!(filled.as_ref().deadline(&field.to_vec()), deadline);
            }
            let fields = Some(pairs.len() / 2).filter(|fields| *fields == hash.as_ref().len());
            assert_eq!(Hash::from_pairs(pairs, false, &limits).map(|hash| hash.as_ref().len()), fields);
            assert_eq!(sets[0].rest(), sets[1].rest());
            assert_eq!(filling.finish().rest(), zset.rest());
        }
    }
}
