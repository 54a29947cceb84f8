//! [`Lookup`]: a hash in which one command looks for many fields.
//!
//! *Duty:* the answers of [`HashRef`], in a small hash without a search from the front for each. *Does not know:* who asks.

use super::{HashRef, ListpackExRef};
use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::ds::element::Elem;
use crate::ds::pack::Index;

pub enum Lookup<'a> {
    Hash(HashRef<'a>),
    Pairs(Index<'a, 2>),
    ListpackEx(ListpackExRef<'a>, Index<'a, 3>),
}

impl<'a> Lookup<'a> {
    /// `questions`: how many fields will be looked for.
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

    /// A field's value.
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

    /// When a field expires, if it does. `None`: there is no such field.
    pub fn expire_at(&mut self, field: &[u8]) -> Option<Option<Millis>> {
        match self {
            Lookup::Hash(hash) => hash.contains(field).then(|| hash.expire_at(field)),
            Lookup::Pairs(index) => index.find(Elem::parse(field)).map(|_| None),
            Lookup::ListpackEx(listpack, index) => listpack.entry_at(index.find(Elem::parse(field))?).map(|(_, at)| at),
        }
    }
}
