//! `DupFilter`: a duplicate filter for bulk-loading a small collection.
//!
//! The filter stores 32 bits of each member's hash and has no false negatives. Most members therefore need no linear
//! search for duplicates, which would make loading quadratic.

use redstart_base::hash::HashSeed;

use crate::ds::element::Elem;
use crate::ds::pack::ForwardListpackRef;

/// Hash table slots per member. A low load factor means that the first probed slot is almost always empty, which keeps
/// the branch predictable.
const SLOTS_PER_MEMBER: usize = 4;

pub struct DupFilter {
    /// An open-addressing table of hashes, where 0 means empty. Allocated on first use, with a power-of-two length.
    slots: Vec<u32>,
    /// The number of members that can be added before the table must grow.
    left: usize,
    expected: usize,
}

impl DupFilter {
    /// Creates a filter. `expected` is only a hint for the number of members.
    pub fn new(expected: usize) -> DupFilter {
        DupFilter { slots: Vec::new(), left: 0, expected }
    }

    /// Records a member, which must be an integer element if it parses as one (see [`Elem::parse`]). Returns true if it
    /// is certainly new, and false if it may be a duplicate.
    #[inline(always)]
    pub(super) fn insert(&mut self, member: Elem<'_>, seed: &HashSeed) -> bool {
        self.insert_hash(member.hash(seed))
    }

    /// Like `insert`, for a caller that computes the hashes of all members itself.
    #[inline(always)]
    pub(crate) fn insert_hash(&mut self, hash: u64) -> bool {
        if self.left == 0 {
            self.grow();
        }
        self.left -= 1;
        self.insert_bits((hash as u32).max(1))
    }

    #[inline(always)]
    fn insert_bits(&mut self, bits: u32) -> bool {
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
        let len = self.slots.len() / SLOTS_PER_MEMBER;
        let capacity = self.expected.max(4 * len).max(8).next_power_of_two();
        let old = std::mem::replace(&mut self.slots, vec![0; SLOTS_PER_MEMBER * capacity]);
        old.into_iter().filter(|bits| *bits != 0).for_each(|bits| _ = self.insert_bits(bits));
        self.left = capacity - len;
    }
}

/// Returns true if a listpack of field-value pairs has no duplicate field.
pub(super) fn has_unique_fields(pairs: ForwardListpackRef<'_>, seed: &HashSeed) -> bool {
    let mut seen = DupFilter::new(pairs.len() / 2);
    pairs.iter().step_by(2).all(|(at, field)| {
        seen.insert(field, seed) || pairs.find(field.to_bytes(&mut Default::default()), 2) == Some(at)
    })
}

#[cfg(test)]
mod tests {
    use redstart_base::millis::Millis;
    use redstart_base::rng::Rng;

    use super::*;
    use crate::ds::pack::ForwardListpack;
    use crate::value::{Hash, Limits, Set, Zset, hash, zset};

    #[test]
    fn dup_filter_distinguishes_members_beyond_its_size_hint() {
        let (seed, members) = (HashSeed::new(1), || (0..20_000).map(Elem::Int));
        for expected in [0, 100, 20_000] {
            let mut seen = DupFilter::new(expected);
            assert!(members().filter(|member| !seen.insert(*member, &seed)).count() <= 1);
            assert!(!members().any(|member| seen.insert(member, &seed)));
        }
    }

    /// The input starts with integers and includes duplicates, over-long members and unsorted scores. Some rounds
    /// exceed the limits of the compact encodings.
    #[test]
    #[ignore = "slow"]
    fn bulk_loading_matches_individual_inserts() {
        let mut rng = Rng::new(1);
        for round in 0..300 {
            let limits = Limits { hash_max_listpack_entries: 100, ..Limits::new(HashSeed::new(round)) };
            let (mut fields, mut hash) = (hash::HashBuilder::new(round as usize % 50, &limits), Hash::default());
            let (mut sets, mut seen) = (<[Set; 2]>::default(), DupFilter::new(0));
            let (mut builder, mut zset) = (zset::ZsetBuilder::new(Zset::new(), 20), Zset::new());
            let mut pairs = ForwardListpack::new();
            for i in 0..rng.below(160) {
                let member = match rng.below(300) {
                    0 => "x".repeat(65),
                    kind if kind < 100 || i < round % 20 => rng.below(1000).to_string(),
                    _ => format!("m{}", rng.below(5000)),
                };
                let (string, elem) = (member.as_bytes(), Elem::Str(member.as_bytes()));
                let score = (i as f64 - f64::from(rng.below(50) == 0)) / 3.0;
                [string, string].iter().for_each(|string| pairs.push(string));
                let expire_at = (rng.below(60) < round % 5 * 10).then(|| Millis(rng.below(1 << 40) as i64));
                assert_eq!(fields.add(elem, elem, expire_at, &limits), hash.set(string, string, &limits));
                hash.set_expire(string, expire_at, limits.seed);
                assert_eq!(sets[0].fill(elem, &mut seen, &limits), sets[1].insert(string, &limits));
                assert_eq!(builder.add(elem, score, &limits), zset.insert(string, score, &limits).is_none());
            }
            let filled = fields.finish();
            assert_eq!(filled.as_inline(), hash.as_inline());
            for (field, _, expire_at) in hash.as_ref().iter_with_expires() {
                assert_eq!(filled.as_ref().expire_at(&field.to_vec()), expire_at);
            }
            let fields = Some(pairs.len() / 2).filter(|fields| *fields == hash.as_ref().len());
            assert_eq!(Hash::from_pairs(pairs, false, &limits).map(|hash| hash.as_ref().len()), fields);
            assert_eq!(sets[0].as_inline(), sets[1].as_inline());
            assert_eq!(builder.finish().as_inline(), zset.as_inline());
        }
    }
}
