//! [`Filling`]: a hash that gets all its fields in a row, as from a file.
//!
//! *Duty:* make what single commands would make, without a search among the fields before for each new one. *Does not
//! know:* where they come from.

use super::{Hash, Triples, may_pack};
use crate::base::millis::Millis;
use crate::ds::element::Elem;
use crate::value::{Limits, Seen};

pub struct Filling {
    hash: Hash,
    seen: Seen,
    /// While the hash is a pack of pairs: the deadlines that it lacks, each with the number of its field.
    deadlines: Vec<(usize, Millis)>,
}

impl Filling {
    /// More fields than are `expected` may come, or fewer.
    pub fn new(expected: usize, limits: &Limits) -> Filling {
        let mut hash = Hash::default();
        hash.expect(expected, limits);
        Filling { hash, seen: Seen::new(expected), deadlines: Vec::new() }
    }

    /// `false`: the field was there.
    #[inline(always)]
    pub fn add(&mut self, field: Elem<'_>, value: Elem<'_>, deadline: Option<Millis>, limits: &Limits) -> bool {
        if let Hash::Packed(pack) = &mut self.hash {
            let (field, value, number) = (field.canonical(), value.canonical(), pack.len() / 2);
            if self.seen.is_first(field, &limits.seed)
                && number < limits.hash_max_listpack_entries
                && may_pack(field.text_len(), value.text_len(), pack.as_ref().byte_len(), limits)
            {
                pack.push_pair([field, value]);
                self.deadlines.extend(deadline.map(|at| (number, at)));
                return true;
            }
            self.give_deadlines();
        }
        let (mut field_digits, mut value_digits) = Default::default();
        let (field, value) = (field.text(&mut field_digits), value.text(&mut value_digits));
        match deadline {
            Some(at) => self.hash.set_until(field, value, at, limits),
            None => self.hash.set(field, value, limits),
        }
    }

    fn give_deadlines(&mut self) {
        if let Hash::Packed(pairs) = &self.hash
            && !self.deadlines.is_empty()
        {
            self.hash = Hash::Triples(Triples::of_pairs(pairs.as_ref(), &std::mem::take(&mut self.deadlines)));
        }
    }

    pub fn finish(mut self) -> Hash {
        self.give_deadlines();
        self.hash
    }
}
