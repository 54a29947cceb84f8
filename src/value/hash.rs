//! Hashes: fields with values.
//!
//! *Duty:* a hash in one of its forms, and when one becomes another: a [`Pack`] of field, value, field, value while it
//! has few and short ones, [`Triples`] of field, value, deadline from the first deadline of a field on, a [`Dict`] with
//! [`Deadlines`] beside it beyond the limits. It never goes back. *Does not know:* keys, events, replies.
//! *Invariants:* a field is there once; a packed hash is within the [`Limits`] that held when it was last changed.
//! *Counterpart in C Redis:* the first half of `t_hash.c`; `hash-max-listpack-entries`, `hash-max-listpack-value`.

use super::{Limits, Rest, seen};
use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::base::rng::Rng;
use crate::ds::arena::Moves;
use crate::ds::dict::{self, Dict};
use crate::ds::element::Elem;
use crate::ds::pack::{self, Pack, PackRef};

mod deadlines;
mod filling;
mod lookup;
mod triples;

use deadlines::Deadlines;
pub use filling::Filling;
pub use lookup::Lookup;
use triples::{Triples, TriplesRef};

/// A pack does not grow beyond this, whatever the limits say.
const PACK_MAX: usize = 1 << 30;

/// A hash.
#[derive(Clone, Debug)]
pub enum Hash {
    Packed(Pack),
    /// As small, but fields have deadlines, or had.
    Triples(Triples),
    Table(Box<Big>),
}

/// The form of large hashes.
#[derive(Clone, Debug)]
pub struct Big {
    fields: Dict,
    /// There once a field was given a deadline; may be empty for a while after the last has gone.
    deadlines: Option<Box<Deadlines>>,
}

/// A hash, borrowed.
#[derive(Clone, Copy, Debug)]
pub enum HashRef<'a> {
    Packed(PackRef<'a>),
    Triples(TriplesRef<'a>),
    Table(&'a Big),
    /// A table in which some fields are overdue at this time: they are not seen.
    Timed(&'a Big, Millis),
}

impl Default for Hash {
    fn default() -> Hash {
        // Room for a few fields: what is made is about to be filled.
        Hash::Packed(Pack::with_capacity(126))
    }
}

impl Hash {
    /// The hash of these fields and values; `None` if a field comes twice, which is looked for unless `all_differ`. What was
    /// packed stays so, however long its values: only their number is held against the limits.
    pub fn from_pairs(mut pairs: Pack, all_differ: bool, limits: &Limits) -> Option<Hash> {
        let fields = pairs.len() / 2;
        if fields > limits.hash_max_listpack_entries || pairs.as_ref().byte_len() > PACK_MAX {
            let mut hash = Hash::Packed(pairs);
            return (hash.table(limits.seed).fields.len() == fields).then_some(hash);
        }
        pairs.shrink_to_fit();
        (all_differ || seen::fields_differ(pairs.as_ref(), &limits.seed)).then_some(Hash::Packed(pairs))
    }

    #[inline]
    pub fn as_ref(&self) -> HashRef<'_> {
        match self {
            Hash::Packed(pack) => HashRef::Packed(pack.as_ref()),
            Hash::Triples(triples) => HashRef::Triples(triples.as_ref()),
            Hash::Table(big) => HashRef::Table(big),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    /// So many fields are about to be set. If a small hash could not hold them it is a large one from now on: while it is
    /// small, each field is looked for among all.
    pub fn expect(&mut self, fields: usize, limits: &Limits) {
        if fields > limits.hash_max_listpack_entries && !matches!(self, Hash::Table(_)) {
            self.table(limits.seed).fields.reserve(fields);
        }
    }

    /// Gives a field its value and takes its deadline away. `true`: the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        self.clear_deadline(field);
        self.set_value(field, value, limits)
    }

    /// [`set`](Hash::set), but the field keeps its deadline.
    pub fn set_value(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        let fits = |packed: usize| may_pack(field.len(), value.len(), packed, limits);
        let (is_new, fields) = match self {
            Hash::Table(big) => return big.fields.insert(field, value),
            Hash::Packed(pack) if fits(pack.as_ref().byte_len()) => (set_packed(pack, field, value), pack.len() / 2),
            Hash::Triples(triples) if fits(triples.as_ref().bytes().len()) => {
                (triples.set(field, value), triples.as_ref().len())
            }
            _ => return self.table(limits.seed).fields.insert(field, value),
        };
        if fields > limits.hash_max_listpack_entries {
            self.table(limits.seed);
        }
        is_new
    }

    /// [`set`](Hash::set), and a deadline for the field.
    pub fn set_until(&mut self, field: &[u8], value: &[u8], at: Millis, limits: &Limits) -> bool {
        if let Hash::Triples(triples) = self
            && may_pack(field.len(), value.len(), triples.as_ref().bytes().len(), limits)
            && triples.as_ref().len() <= limits.hash_max_listpack_entries
            && triples.replace(field, value, at)
        {
            return false;
        }
        let is_new = self.set_value(field, value, limits);
        self.set_deadline(field, Some(at), limits.seed);
        is_new
    }

    /// Takes a field out; `false` if it was not there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            Hash::Packed(pack) => match pack.as_ref().find(field, 2) {
                Some(at) => {
                    pack.remove(at, 2);
                    true
                }
                None => false,
            },
            Hash::Triples(triples) => triples.remove(field),
            Hash::Table(big) => {
                if let Some(deadlines) = &mut big.deadlines {
                    deadlines.clear(field);
                }
                big.fields.remove(field)
            }
        }
    }

    /// Gives a field a deadline, another one, or none. `false`: it is not there, or had none and has none.
    pub fn set_deadline(&mut self, field: &[u8], deadline: Option<Millis>, seed: HashSeed) -> bool {
        let Some(at) = deadline else { return self.clear_deadline(field) };
        if let Hash::Packed(pack) = self
            && pack.as_ref().find(field, 2).is_some()
        {
            *self = Hash::Triples(Triples::of_pairs(pack.as_ref(), &[]));
        }
        match self {
            Hash::Triples(triples) if triples.as_ref().bytes().len() <= PACK_MAX => {
                triples.set_deadline(field, deadline)
            }
            _ if !self.as_ref().contains(field) => false,
            _ => {
                self.table(seed).books(seed).set(field, at);
                true
            }
        }
    }

    /// Gives many fields one deadline, if that is quicker than one by one; `false`: it is not, and nothing was done.
    /// `decide` is asked for each in turn, with the deadline that it has by then, or `None` if there is no such field.
    pub fn set_deadlines_together<'f>(
        &mut self,
        fields: &[&'f [u8]],
        at: Millis,
        seed: HashSeed,
        decide: impl FnMut(&'f [u8], Option<Option<Millis>>) -> bool,
    ) -> bool {
        match self {
            Hash::Triples(triples)
                if triples.as_ref().bytes().len() <= PACK_MAX
                    && triples.as_ref().deadline_bound().is_some_and(|bound| bound <= at) =>
            {
                triples.set_deadlines(fields, at, seed, decide)
            }
            _ => false,
        }
    }

    #[inline]
    fn clear_deadline(&mut self, field: &[u8]) -> bool {
        match self {
            Hash::Packed(_) => false,
            Hash::Triples(triples) => triples.set_deadline(field, None),
            Hash::Table(big) => big.deadlines.as_mut().is_some_and(|deadlines| deadlines.clear(field)),
        }
    }

    /// Takes a field out if it is overdue.
    pub fn remove_overdue(&mut self, field: &[u8], now: Millis) -> bool {
        self.as_ref().is_overdue(field, now) && self.remove(field)
    }

    /// Takes overdue fields out, at most `budget`, which it counts down; shows `each` of them.
    pub fn expire(&mut self, now: Millis, budget: &mut usize, mut each: impl FnMut(&[u8])) {
        let big = match self {
            Hash::Packed(_) => return,
            Hash::Triples(triples) => return triples.expire(now, budget, each),
            Hash::Table(big) => big,
        };
        let Some(deadlines) = &mut big.deadlines else { return };
        while *budget > 0 {
            let Some(field) = deadlines.pop_overdue(now) else { return };
            big.fields.remove(&field);
            each(&field);
            *budget -= 1;
        }
    }

    /// Notes what [`HashRef::filed`] tells. A hash whose fields never had deadlines has no place for it.
    pub fn set_filed(&mut self, filed: Option<(Millis, u16)>) {
        match self {
            Hash::Packed(_) => {}
            Hash::Triples(triples) => triples.set_filed(filed),
            Hash::Table(big) => {
                if let Some(deadlines) = &mut big.deadlines {
                    deadlines.filed = filed;
                }
            }
        }
    }

    /// Forgets the books of deadlines when there are none left.
    pub fn drop_empty_deadlines(&mut self) {
        if let Hash::Table(big) = self {
            big.deadlines = big.deadlines.take().filter(|deadlines| !deadlines.is_empty());
        }
    }

    /// The form of large hashes, into which a small one changes here.
    fn table(&mut self, seed: HashSeed) -> &mut Big {
        if !matches!(self, Hash::Table(_)) {
            let small = self.as_ref();
            let mut big = Big { fields: Dict::new(seed), deadlines: None };
            big.fields.reserve(small.len());
            let (mut field_text, mut value_text) = Default::default();
            for (field, value, deadline) in small.iter_with_deadlines() {
                let field = field.text(&mut field_text);
                big.fields.insert(field, value.text(&mut value_text));
                if let Some(at) = deadline {
                    big.books(seed).set(field, at);
                }
            }
            if let Some(filed) = small.filed() {
                big.books(seed).filed = Some(filed);
            }
            *self = Hash::Table(Box::new(big));
        }
        match self {
            Hash::Table(big) => big,
            Hash::Packed(_) | Hash::Triples(_) => unreachable!("it was changed just now"),
        }
    }

    pub(super) fn rest(&self) -> Option<(Rest, &[u8])> {
        match self {
            Hash::Packed(pack) => Some((Rest::Hash, pack.as_ref().bytes())),
            Hash::Triples(triples) => Some((Rest::Triples, triples.as_ref().bytes())),
            Hash::Table(_) => None,
        }
    }

    pub(super) fn from_rest(form: Rest, bytes: Vec<u8>) -> Hash {
        match form {
            Rest::Triples => Hash::Triples(Triples::from_bytes(bytes)),
            _ => Hash::Packed(Pack::from_bytes(bytes)),
        }
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        match self {
            Hash::Packed(pack) => pack.into_bytes(),
            Hash::Triples(triples) => triples.into_bytes(),
            Hash::Table(_) => Vec::new(),
        }
    }
}

/// Whether a field and a value of these lengths may join so many bytes that are packed.
#[inline]
fn may_pack(field: usize, value: usize, packed: usize, limits: &Limits) -> bool {
    field.max(value) <= limits.hash_max_listpack_value && packed + field + value <= PACK_MAX
}

fn set_packed(pack: &mut Pack, field: &[u8], value: &[u8]) -> bool {
    let own = pack.as_ref();
    match own.find(field, 2) {
        Some(at) => {
            let at = own.next(at).expect("a field is followed by its value");
            pack.replace(at, value);
            false
        }
        None => {
            pack.push(field);
            pack.push(value);
            true
        }
    }
}

impl<'a> HashRef<'a> {
    pub(super) fn from_rest(form: Rest, bytes: &'a [u8]) -> HashRef<'a> {
        match form {
            Rest::Triples => HashRef::Triples(TriplesRef::new(bytes)),
            _ => HashRef::Packed(PackRef::new(bytes)),
        }
    }

    /// The hash as it is at this time: without the fields that are overdue.
    #[inline]
    pub fn at(self, now: Millis) -> HashRef<'a> {
        match self {
            HashRef::Table(big) if big.deadlines.as_ref().is_some_and(|deadlines| deadlines.is_due(now)) => {
                HashRef::Timed(big, now)
            }
            HashRef::Triples(triples) => HashRef::Triples(triples.at(now)),
            _ => self,
        }
    }

    /// How many fields there are.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            HashRef::Packed(pack) => pack.len() / 2,
            HashRef::Triples(triples) => triples.len(),
            HashRef::Table(big) => big.fields.len(),
            HashRef::Timed(big, now) => big.fields.len() - big.deadlines.as_ref().map_or(0, |d| d.overdue(now)),
        }
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        match self {
            HashRef::Packed(pack) => pack.is_empty(),
            HashRef::Triples(triples) => triples.iter().next().is_none(),
            HashRef::Table(big) => big.fields.is_empty(),
            HashRef::Timed(..) => self.len() == 0,
        }
    }

    /// A field's value.
    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Elem<'a>> {
        match self {
            HashRef::Packed(pack) => {
                let at = pack.next(pack.find(field, 2)?).expect("a field is followed by its value");
                Some(pack.get(at))
            }
            HashRef::Triples(triples) => triples.get(field),
            HashRef::Table(big) => big.fields.get(field).map(Elem::Str),
            HashRef::Timed(big, now) if big.is_overdue(field, now) => None,
            HashRef::Timed(big, _) => HashRef::Table(big).get(field),
        }
    }

    #[inline]
    pub fn contains(self, field: &[u8]) -> bool {
        match self {
            HashRef::Packed(pack) => pack.find(field, 2).is_some(),
            HashRef::Table(big) => big.fields.contains(field),
            HashRef::Triples(_) | HashRef::Timed(..) => self.get(field).is_some(),
        }
    }

    /// When a field expires, if it does.
    pub fn deadline(self, field: &[u8]) -> Option<Millis> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::Triples(triples) => triples.deadline(field),
            HashRef::Table(big) | HashRef::Timed(big, _) => big.deadlines.as_ref()?.of(field),
        }
    }

    /// The first deadline of a field, if any has one. Looks at all fields of a small hash; see
    /// [`HashRef::deadline_bound`].
    pub fn first_deadline(self) -> Option<Millis> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::Triples(triples) => triples.first_deadline(),
            HashRef::Table(big) | HashRef::Timed(big, _) => big.deadlines.as_ref()?.first(),
        }
    }

    /// Returns true if any field has an expire time. In a small hash the search stops at the first such field.
    pub fn has_expiring_field(self) -> bool {
        match self {
            HashRef::Triples(triples) => triples.iter().any(|(_, _, at)| at.is_some()),
            _ => self.first_deadline().is_some(),
        }
    }

    /// No deadline is before this one, the first as far as is known without a look at all fields. `None`: there are no
    /// deadlines.
    #[inline]
    pub fn deadline_bound(self) -> Option<Millis> {
        match self {
            HashRef::Triples(triples) => triples.deadline_bound(),
            _ => self.first_deadline(),
        }
    }

    /// Some field's time has come.
    #[inline]
    pub fn is_due(self, now: Millis) -> bool {
        self.deadline_bound().is_some_and(|at| at <= now) && self.first_deadline().is_some_and(|at| at <= now)
    }

    /// This field's time has come.
    pub fn is_overdue(self, field: &[u8], now: Millis) -> bool {
        self.deadline(field).is_some_and(|at| at <= now)
    }

    /// The record in the database's wheel that stands for the first deadline: when it fires, and its id.
    pub fn filed(self) -> Option<(Millis, u16)> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::Triples(triples) => triples.filed(),
            HashRef::Table(big) | HashRef::Timed(big, _) => big.deadlines.as_ref()?.filed,
        }
    }

    /// All fields with their values.
    pub fn iter(self) -> Pairs<'a> {
        match self {
            HashRef::Packed(pack) => Pairs::Packed(pack.iter()),
            HashRef::Triples(triples) => Pairs::Triples(triples.iter()),
            HashRef::Table(big) => Pairs::Table(big.fields.iter()),
            HashRef::Timed(big, now) => Pairs::Timed(big.fields.iter(), big, now),
        }
    }

    /// All fields with their values and, where they have one, their deadlines.
    pub fn iter_with_deadlines(self) -> impl Iterator<Item = (Elem<'a>, Elem<'a>, Option<Millis>)> {
        let mut pairs = self.iter();
        std::iter::from_fn(move || match &mut pairs {
            Pairs::Triples(triples) => triples.next(),
            pairs => {
                let (field, value) = pairs.next()?;
                Some((field, value, self.deadline(field.text(&mut Default::default()))))
            }
        })
    }

    /// One step of HSCAN: calls `visit` for some fields and returns the next cursor, 0 at the end. A small hash is
    /// visited whole, whatever the cursor.
    pub fn scan(self, cursor: u64, mut visit: impl FnMut(Elem<'a>, Elem<'a>)) -> u64 {
        match self {
            HashRef::Packed(_) | HashRef::Triples(_) => {
                self.iter().for_each(|(field, value)| visit(field, value));
                0
            }
            HashRef::Table(big) => big.fields.scan(cursor, |field, value| visit(Elem::Str(field), Elem::Str(value))),
            HashRef::Timed(big, now) => big.fields.scan(cursor, |field, value| {
                if !big.is_overdue(field, now) {
                    visit(Elem::Str(field), Elem::Str(value));
                }
            }),
        }
    }

    /// A random field, each as likely as any other.
    pub fn random(self, rng: &mut Rng) -> Option<(Elem<'a>, Elem<'a>)> {
        match self {
            HashRef::Packed(pack) => {
                let at = pack.nth(2 * rng.index(self.len()))?;
                Pairs::Packed(pack.iter_from(at)).next()
            }
            HashRef::Table(big) => big.fields.random(rng).map(|(field, value)| (Elem::Str(field), Elem::Str(value))),
            HashRef::Triples(_) | HashRef::Timed(..) => self.iter().nth(rng.index(self.len())),
        }
    }

    /// Fields are drawn one by one at no cost that grows with the hash; else they are better drawn from a list.
    pub fn draws_quickly(self) -> bool {
        matches!(self, HashRef::Table(_))
    }

    /// What OBJECT ENCODING says.
    pub fn encoding(self) -> &'static str {
        match self {
            HashRef::Packed(_) => "listpack",
            HashRef::Triples(_) => "listpackex",
            HashRef::Table(_) | HashRef::Timed(..) => "hashtable",
        }
    }

    /// Heap bytes.
    pub fn memory(self) -> usize {
        match self {
            HashRef::Packed(pack) => pack.byte_len(),
            HashRef::Triples(triples) => triples.bytes().len(),
            HashRef::Table(big) | HashRef::Timed(big, _) => {
                size_of::<Big>() + big.fields.memory() + big.deadlines.as_ref().map_or(0, |d| d.memory())
            }
        }
    }

    /// About how many frees it takes to drop it.
    pub fn free_effort(self) -> usize {
        match self {
            HashRef::Packed(_) | HashRef::Triples(_) => 1,
            HashRef::Table(big) | HashRef::Timed(big, _) => {
                big.fields.free_effort() + big.deadlines.as_ref().map_or(0, |d| d.free_effort())
            }
        }
    }

    /// The hash table, if it is one: for DEBUG HTSTATS-KEY.
    pub fn dict(self) -> Option<&'a Dict> {
        match self {
            HashRef::Packed(_) | HashRef::Triples(_) => None,
            HashRef::Table(big) | HashRef::Timed(big, _) => Some(&big.fields),
        }
    }
}

impl Big {
    /// See [`Dict::spare_bytes`].
    #[inline]
    pub(super) fn spare_bytes(&self) -> usize {
        self.fields.spare_bytes() + self.deadlines.as_ref().map_or(0, |deadlines| deadlines.at.spare_bytes())
    }

    /// See [`Dict::compact`].
    pub(super) fn compact(&mut self, percent: usize, moves: &mut Moves) -> bool {
        self.fields.compact(percent, moves)
            || self.deadlines.as_mut().is_some_and(|deadlines| deadlines.at.compact(percent, moves))
    }

    /// The books of deadlines, opened if there are none.
    fn books(&mut self, seed: HashSeed) -> &mut Deadlines {
        self.deadlines.get_or_insert_with(|| Box::new(Deadlines::new(seed)))
    }

    fn is_overdue(&self, field: &[u8], now: Millis) -> bool {
        self.deadlines.as_ref().is_some_and(|deadlines| deadlines.is_overdue(field, now))
    }
}

/// See [`HashRef::iter`].
pub enum Pairs<'a> {
    Packed(pack::Iter<'a>),
    Triples(triples::Iter<'a>),
    Table(dict::Iter<'a>),
    Timed(dict::Iter<'a>, &'a Big, Millis),
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Elem<'a>, Elem<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<(Elem<'a>, Elem<'a>)> {
        match self {
            Pairs::Packed(elements) => {
                let (_, field) = elements.next()?;
                let (_, value) = elements.next().expect("a field is followed by its value");
                Some((field, value))
            }
            Pairs::Triples(triples) => triples.next().map(|(field, value, _)| (field, value)),
            Pairs::Table(records) => records.next().map(|(field, value)| (Elem::Str(field), Elem::Str(value))),
            Pairs::Timed(records, big, now) => {
                let (field, value) = records.find(|(field, _)| !big.is_overdue(field, *now))?;
                Some((Elem::Str(field), Elem::Str(value)))
            }
        }
    }
}

#[cfg(test)]
mod tests;
