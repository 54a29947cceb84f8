//! [`Seen`]: which members a small collection that is being filled has surely not been given yet.
//!
//! *Duty:* spare most members the search among all that came before, which would take the square of their number.
//! *Does not know:* the members: two bits of a word stand for all that hash to them.

use crate::base::hash::HashSeed;
use crate::ds::element::Elem;
use crate::ds::pack::PackRef;

/// Among 128 members one is searched for in vain in one case of seven; among 512 some four are.
const WORDS: usize = 128;

pub struct Seen([u64; WORDS]);

impl Default for Seen {
    fn default() -> Seen {
        Seen([0; WORDS])
    }
}

impl Seen {
    /// Notes a member, as [`Elem::parse`] gives it. `false`: it may have come before.
    #[inline]
    pub(super) fn is_first(&mut self, member: Elem<'_>, seed: &HashSeed) -> bool {
        self.is_first_of(member.hash(seed))
    }

    /// The same by a hash, for who takes all of them in another way.
    #[inline]
    pub fn is_first_of(&mut self, hash: u64) -> bool {
        let word = &mut self.0[(hash >> 32) as usize % WORDS];
        let bits = 1 << (hash % 64) | 1 << ((hash >> 8) % 64);
        let is_first = *word & bits != bits;
        *word |= bits;
        is_first
    }
}

/// Whether no field comes twice in a pack of fields and values.
pub(super) fn fields_differ(pairs: PackRef<'_>, seed: &HashSeed) -> bool {
    let mut seen = Seen::default();
    pairs
        .iter()
        .step_by(2)
        .all(|(at, field)| seen.is_first(field, seed) || pairs.find(field.text(&mut Default::default()), 2) == Some(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::ds::pack::Pack;
    use crate::value::zset::Filling;
    use crate::value::{Hash, Limits, Set, Zset};

    /// Integers first, some twice, some too long, some out of order; more than the small forms hold, or not.
    #[test]
    fn what_is_filled_is_what_single_commands_make() {
        let mut rng = Rng::new(1);
        for round in 0..300 {
            let limits = Limits { hash_max_listpack_entries: 100, ..Limits::new(HashSeed::new(round)) };
            let (mut hashes, mut sets, mut seen): ([Hash; 2], [Set; 2], [Seen; 2]) = Default::default();
            let (mut filling, mut zset) = (Filling::new(Zset::new()), Zset::new());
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
                assert_eq!(hashes[0].fill(elem, elem, &mut seen[0], &limits), hashes[1].set(text, text, &limits));
                assert_eq!(sets[0].fill(elem, &mut seen[1], &limits), sets[1].insert(text, &limits));
                assert_eq!(filling.add(elem, score, &limits), zset.insert(text, score, &limits).is_none());
            }
            assert_eq!(hashes[0].rest(), hashes[1].rest());
            let fields = Some(pairs.len() / 2).filter(|fields| *fields == hashes[1].as_ref().len());
            assert_eq!(Hash::from_pairs(pairs, false, &limits).map(|hash| hash.as_ref().len()), fields);
            assert_eq!(sets[0].rest(), sets[1].rest());
            assert_eq!(filling.finish().rest(), zset.rest());
        }
    }
}
