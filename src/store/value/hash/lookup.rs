//! [`Lookup`]: a view of a hash for a command that looks up many fields.
//!
//! It returns the same results as [`HashRef`], but indexes a small hash to avoid a linear search for each field.

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;

use super::{HashRef, ListpackExRef};
use crate::ds::element::Elem;
use crate::ds::pack::Index;

pub enum Lookup<'a> {
    Hash(HashRef<'a>),
    Pairs(Index<'a, 2>),
    ListpackEx(ListpackExRef<'a>, Index<'a, 3>),
}

impl<'a> Lookup<'a> {
    /// Creates a view for `lookups` expected lookups.
    pub fn new(hash: HashRef<'a>, lookups: usize, seed: HashSeed) -> Lookup<'a> {
        let indexed = match hash {
            HashRef::Packed(pack) => Index::new(pack, lookups, seed).map(Lookup::Pairs),
            HashRef::ListpackEx(listpack) => {
                listpack.index(lookups, seed).map(|index| Lookup::ListpackEx(listpack, index))
            }
            HashRef::Table(_) | HashRef::TableAt(..) => None,
        };
        indexed.unwrap_or(Lookup::Hash(hash))
    }

    /// Returns the value of a field.
    #[inline]
    pub fn get(&mut self, field: &[u8]) -> Option<Elem<'a>> {
        match self {
            Lookup::Hash(hash) => hash.get(field),
            Lookup::Pairs(index) => {
                let at = index.find(Elem::parse(field))?;
                index.pack().next(at).map(|at| index.pack().get(at))
            }
            Lookup::ListpackEx(listpack, index) => {
                listpack.entry_at(index.find(Elem::parse(field))?).map(|(value, _)| value)
            }
        }
    }

    /// Returns the optional expire time of a field, or `None` if the field does not exist.
    pub fn expire_at(&mut self, field: &[u8]) -> Option<Option<Millis>> {
        match self {
            Lookup::Hash(HashRef::ListpackEx(listpack)) => listpack.entry(field).map(|(_, at)| at),
            Lookup::Hash(hash @ HashRef::Table(_)) => {
                let at = hash.expire_at(field);
                (at.is_some() || hash.contains(field)).then_some(at)
            }
            Lookup::Hash(hash) => hash.contains(field).then(|| hash.expire_at(field)),
            Lookup::Pairs(index) => index.find(Elem::parse(field)).map(|_| None),
            Lookup::ListpackEx(listpack, index) => listpack.entry_at(index.find(Elem::parse(field))?).map(|(_, at)| at),
        }
    }
}
