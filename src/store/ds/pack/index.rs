//! [`Index`]: a temporary hash index over a `ForwardListpack`, for a command that looks up many elements.
//!
//! A linear search for each lookup would take quadratic time. The index visits each element at most once, and lazily,
//! so a command that finds its elements early does not scan the rest.
//!
//! Invariants: the indexed elements are canonical and distinct.

use redstart_base::hash::HashSeed;

use super::{ForwardListpackRef, HEADER};
use crate::ds::element::{self, Elem, Pos};

/// With fewer lookups or elements than this, searching the listpack linearly is faster than building a hash index.
const MIN_LOOKUPS: usize = 6;

/// A lazily built hash index over every `STEP`-th element of a listpack.
pub struct Index<'a, const STEP: usize> {
    pack: ForwardListpackRef<'a>,
    seed: HashSeed,
    /// An open-addressing hash table. Each slot holds an element's offset in its low bits and part of the element's
    /// hash in its high bits; 0 means empty. The number of slots is a power of two and more than twice the number of
    /// elements.
    slots: Vec<u32>,
    offset_mask: u32,
    /// The offset of the first element that has not been indexed yet.
    unindexed: usize,
}

impl<'a, const STEP: usize> Index<'a, STEP> {
    /// Creates an index for `lookups` expected lookups. Returns `None` if a linear search would be faster.
    pub fn new(pack: ForwardListpackRef<'a>, lookups: usize, seed: HashSeed) -> Option<Self> {
        let len = pack.len().div_ceil(STEP);
        (lookups.min(len) >= MIN_LOOKUPS).then(|| Index {
            pack,
            seed,
            slots: vec![0; (2 * len + 1).next_power_of_two()],
            offset_mask: (pack.bytes.len().next_power_of_two() - 1) as u32,
            unindexed: HEADER,
        })
    }

    /// Makes the index start at `start` instead of the first element. Must be called before any lookup.
    pub(crate) fn starting_at(self, start: Pos) -> Self {
        Index { unindexed: start.offset(), ..self }
    }

    pub fn pack(&self) -> ForwardListpackRef<'a> {
        self.pack
    }

    /// Returns the position of `wanted`. An integer must be passed as `Elem::Int`, as [`Elem::parse`] produces it.
    #[inline(always)]
    pub fn find(&mut self, wanted: Elem<'_>) -> Option<Pos> {
        let hash = wanted.hash(&self.seed);
        let (mut at, mask) = (hash as usize, self.slots.len() - 1);
        while let slot @ 1.. = self.slots[at & mask] {
            let pos = Pos(slot & self.offset_mask);
            if slot ^ pos.0 == self.tag(hash) && self.pack.get(pos) == wanted {
                return Some(pos);
            }
            at = at.wrapping_add(1);
        }
        while self.unindexed < self.pack.bytes.len() {
            let pos = self.add_until(hash)?;
            if self.pack.get(pos) == wanted {
                return Some(pos);
            }
        }
        None
    }

    #[inline(always)]
    fn tag(&self, hash: u64) -> u32 {
        (hash >> 32) as u32 & !self.offset_mask
    }

    /// Adds further elements to the index until one has the hash `wanted`, and returns that element's position.
    #[inline(never)]
    fn add_until(&mut self, wanted: u64) -> Option<Pos> {
        let (bytes, mask, mut next) = (self.pack.bytes, self.slots.len() - 1, self.unindexed);
        while let Some((elem, len)) = element::decode(&bytes[next..]) {
            let (pos, hash) = (Pos::at(next), elem.hash(&self.seed));
            next = (1..STEP).fold(next + len, |at, _| at + element::skip(&bytes[at..]));
            let mut at = hash as usize & mask;
            while self.slots[at] != 0 {
                at = (at + 1) & mask;
            }
            self.slots[at] = self.tag(hash) | pos.0;
            if hash == wanted {
                self.unindexed = next;
                return Some(pos);
            }
        }
        self.unindexed = next;
        None
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;
    use crate::ds::pack::ForwardListpack;

    #[test]
    #[ignore = "slow"]
    fn index_matches_linear_search_in_any_order() {
        let mut rng = Rng::new(3);
        let string = |n: u64| ["", "-", "m", &"long".repeat(20)][n as usize % 4].to_owned() + &(n * n).to_string();
        for pairs in [6, 7, 8, 100, 128, 2000] {
            let mut pack = ForwardListpack::new();
            (0..2 * pairs).for_each(|n| pack.push(string(n).as_bytes()));
            let (pack, seed) = (pack.as_ref(), HashSeed::new(pairs));
            let (mut all, mut firsts) =
                (Index::<1>::new(pack, 9, seed).unwrap(), Index::<2>::new(pack, 9, seed).unwrap());
            for asked in 1..3 * pairs {
                let wanted = string(rng.below(asked));
                let (wanted, elem) = (wanted.as_bytes(), Elem::parse(wanted.as_bytes()));
                assert_eq!((all.find(elem), firsts.find(elem)), (pack.find(wanted, 1), pack.find(wanted, 2)));
            }
        }
    }
}
