//! [`Seen`]: which members a small collection that is being filled has surely not been given yet.
//!
//! *Duty:* spare most members the search among all that came before, which would take the square of their number.
//! *Does not know:* the members: a bit stands for all that hash to it.

use crate::base::hash::HashSeed;
use crate::ds::element::Elem;

/// Of 128 members one is searched for in vain, of 512 sixteen.
const BITS: usize = 8192;

pub struct Seen([u64; BITS / 64]);

impl Default for Seen {
    fn default() -> Seen {
        Seen([0; BITS / 64])
    }
}

impl Seen {
    /// Notes a member, as [`Elem::parse`] gives it. `false`: it may have come before.
    #[inline]
    pub(super) fn is_first(&mut self, member: Elem<'_>, seed: &HashSeed) -> bool {
        let place = member.hash(seed) as usize % BITS;
        let (word, bit) = (&mut self.0[place / 64], 1 << (place % 64));
        let is_first = *word & bit == 0;
        *word |= bit;
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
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
            for i in 0..rng.below(160) {
                let member = match rng.below(300) {
                    0 => "x".repeat(65),
                    kind if kind < 100 || i < round % 20 => rng.below(1000).to_string(),
                    _ => format!("m{}", rng.below(5000)),
                };
                let (text, elem) = (member.as_bytes(), Elem::Str(member.as_bytes()));
                let score = (i as f64 - f64::from(rng.below(50) == 0)) / 3.0;
                assert_eq!(hashes[0].fill(elem, elem, &mut seen[0], &limits), hashes[1].set(text, text, &limits));
                assert_eq!(sets[0].fill(elem, &mut seen[1], &limits), sets[1].insert(text, &limits));
                assert_eq!(filling.add(elem, score, &limits), zset.insert(text, score, &limits).is_none());
            }
            assert_eq!(hashes[0].rest(), hashes[1].rest());
            assert_eq!(sets[0].rest(), sets[1].rest());
            assert_eq!(filling.finish().rest(), zset.rest());
        }
    }
}
