//! `HashBuilder`: bulk construction of a hash, for example while loading an RDB file.
//!
//! The result is the same as from individual commands, but without a linear duplicate search for each field.

use redstart_base::millis::Millis;

use super::{Hash, ListpackEx, fits_packed_table, may_pack};
use crate::ds::element::{Elem, encoded_len};
use crate::value::{DupFilter, Limits};

pub struct HashBuilder {
    hash: Hash,
    seen: DupFilter,
    /// The field indexes and expire times that have not been applied yet, because a plain listpack cannot store TTLs.
    expires: Vec<(usize, Millis)>,
}

impl HashBuilder {
    /// Creates a builder. `expected` is only a hint for the number of fields.
    pub fn new(expected: usize, limits: &Limits) -> HashBuilder {
        let mut hash = Hash::default();
        hash.reserve(expected, limits);
        HashBuilder { hash, seen: DupFilter::new(expected), expires: Vec::new() }
    }

    /// Adds a field. Returns false if it is a duplicate.
    #[inline(always)]
    pub fn add(&mut self, field: Elem<'_>, value: Elem<'_>, expire_at: Option<Millis>, limits: &Limits) -> bool {
        if let Hash::Packed(pack) = &mut self.hash {
            let (field, value, number) = (field.canonical(), value.canonical(), pack.len() / 2);
            // A hash collision must not end the fast path, because every later field would then need a search.
            let is_new = self.seen.insert(field, &limits.seed)
                || pack.as_ref().find(field.to_bytes(&mut Default::default()), 2).is_none();
            if is_new && number < limits.hash_max_listpack_entries {
                let bytes = pack.as_ref().byte_len();
                if !pack.as_ref().has_flag() && may_pack(field.str_len(), value.str_len(), bytes, limits) {
                    pack.push_pair([field, value]);
                    self.expires.extend(expire_at.map(|at| (number, at)));
                    return true;
                }
                let bytes = bytes + encoded_len(field) + encoded_len(value);
                let has_ttls = expire_at.is_some() || !self.expires.is_empty();
                if !has_ttls && fits_packed_table(number + 1, bytes) {
                    pack.set_flag();
                    pack.push_pair([field, value]);
                    return true;
                }
                self.apply_expires();
                self.hash.convert_to_table(limits.seed);
            }
            self.apply_expires();
        }
        let (mut field_digits, mut value_digits) = Default::default();
        let (field, value) = (field.to_bytes(&mut field_digits), value.to_bytes(&mut value_digits));
        match expire_at {
            Some(at) => self.hash.set_with_expire(field, value, at, limits),
            None => self.hash.set(field, value, limits),
        }
    }

    fn apply_expires(&mut self) {
        if let Hash::Packed(pairs) = &self.hash
            && !self.expires.is_empty()
        {
            self.hash = Hash::ListpackEx(ListpackEx::from_pairs(pairs.as_ref(), &std::mem::take(&mut self.expires)));
        }
    }

    pub fn finish(mut self) -> Hash {
        self.apply_expires();
        self.hash
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;

    use super::*;

    #[test]
    fn hash_builder_keeps_appending_after_a_filter_collision() {
        let limits = Limits::new(HashSeed::new(1));
        let mut builder = HashBuilder::new(0, &limits);
        builder.seen.insert(Elem::Int(5), &limits.seed);
        for number in 0..20 {
            assert!(builder.add(Elem::Int(number), Elem::Int(1), Some(Millis(number)), &limits));
        }
        assert_eq!(builder.expires.len(), 20);
        assert!(!builder.add(Elem::Int(5), Elem::Int(1), None, &limits));
    }
}
