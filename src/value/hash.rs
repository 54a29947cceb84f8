//! Hashes: fields with values.
//!
//! *Duty:* a hash in one of its forms, and when one becomes another: a [`Pack`] of field, value, field, value while it
//! has few and short ones, [`ListpackEx`] of field, value, deadline from the first deadline of a field on, a [`Dict`] with
//! [`Deadlines`] beside it beyond the limits. It never goes back. *Does not know:* keys, events, replies.
//! *Invariants:* a field is there once; a packed hash is within the [`Limits`] that held when it was last changed.
//! *Counterpart in C Redis:* the first half of `t_hash.c`; `hash-max-listpack-entries`, `hash-max-listpack-value`.

use super::{InlineEncoding, Limits, dup_filter};
use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::base::rng::Rng;
use crate::ds::arena::DefragContext;
use crate::ds::dict::{self, Dict};
use crate::ds::element::Elem;
use crate::ds::pack::{self, ForwardListpack, ForwardListpackRef};

mod builder;
mod expires;
mod listpack_ex;
mod lookup;

pub use builder::HashBuilder;
use expires::FieldExpires;
use listpack_ex::{ListpackEx, ListpackExRef};
pub use lookup::Lookup;

/// A pack does not grow beyond this, whatever the limits say.
const PACK_MAX: usize = 1 << 30;

/// A hash.
#[derive(Clone, Debug)]
pub enum Hash {
    Packed(ForwardListpack),
    /// As small, but fields have deadlines, or had.
    ListpackEx(ListpackEx),
    Table(Box<TableHash>),
}

/// The form of large hashes.
#[derive(Clone, Debug)]
pub struct TableHash {
    fields: Dict,
    /// There once a field was given a deadline; may be empty for a while after the last has gone.
    expires: Option<Box<FieldExpires>>,
}

/// A hash, borrowed.
#[derive(Clone, Copy, Debug)]
pub enum HashRef<'a> {
    Packed(ForwardListpackRef<'a>),
    ListpackEx(ListpackExRef<'a>),
    Table(&'a TableHash),
    /// A table in which some fields are overdue at this time: they are not seen.
    TableAt(&'a TableHash, Millis),
}

impl Default for Hash {
    fn default() -> Hash {
        // Room for a few fields: what is made is about to be filled.
        Hash::Packed(ForwardListpack::with_capacity(126))
    }
}

impl Hash {
    /// The hash of these fields and values; `None` if a field comes twice, which is looked for unless `all_differ`. What was
    /// packed stays so, however long its values: only their number is held against the limits.
    pub fn from_pairs(mut pairs: ForwardListpack, known_unique: bool, limits: &Limits) -> Option<Hash> {
        let fields = pairs.len() / 2;
        if fields > limits.hash_max_listpack_entries || pairs.as_ref().byte_len() > PACK_MAX {
            let mut hash = Hash::Packed(pairs);
            return (hash.convert_to_table(limits.seed).fields.len() == fields).then_some(hash);
        }
        pairs.shrink_to_fit();
        (known_unique || dup_filter::has_unique_fields(pairs.as_ref(), &limits.seed)).then_some(Hash::Packed(pairs))
    }

    #[inline]
    pub fn as_ref(&self) -> HashRef<'_> {
        match self {
            Hash::Packed(pack) => HashRef::Packed(pack.as_ref()),
            Hash::ListpackEx(listpack) => HashRef::ListpackEx(listpack.as_ref()),
            Hash::Table(table) => HashRef::Table(table),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    /// So many fields are about to be set. If a small hash could not hold them it is a large one from now on: while it is
    /// small, each field is looked for among all.
    pub fn reserve(&mut self, fields: usize, limits: &Limits) {
        if fields > limits.hash_max_listpack_entries && !matches!(self, Hash::Table(_)) {
            self.convert_to_table(limits.seed).fields.reserve(fields);
        }
    }

    /// Gives a field its value and takes its deadline away. `true`: the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        self.clear_expire(field);
        self.set_value(field, value, limits)
    }

    /// [`set`](Hash::set), but the field keeps its deadline.
    pub fn set_value(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        let fits = |packed: usize| may_pack(field.len(), value.len(), packed, limits);
        let (is_new, fields) = match self {
            Hash::Table(table) => return table.fields.insert(field, value),
            Hash::Packed(pack) if fits(pack.as_ref().byte_len()) => (set_packed(pack, field, value), pack.len() / 2),
            Hash::ListpackEx(listpack) if fits(listpack.as_ref().bytes().len()) => {
                (listpack.set(field, value), listpack.as_ref().len())
            }
            _ => return self.convert_to_table(limits.seed).fields.insert(field, value),
        };
        if fields > limits.hash_max_listpack_entries {
            self.convert_to_table(limits.seed);
        }
        is_new
    }

    /// [`set`](Hash::set), and a deadline for the field.
    pub fn set_with_expire(&mut self, field: &[u8], value: &[u8], at: Millis, limits: &Limits) -> bool {
        if let Hash::ListpackEx(listpack) = self
            && may_pack(field.len(), value.len(), listpack.as_ref().bytes().len(), limits)
            && listpack.as_ref().len() <= limits.hash_max_listpack_entries
            && listpack.replace(field, value, at)
        {
            return false;
        }
        let is_new = self.set_value(field, value, limits);
        self.set_expire(field, Some(at), limits.seed);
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
            Hash::ListpackEx(listpack) => listpack.remove(field),
            Hash::Table(table) => {
                if let Some(expires) = &mut table.expires {
                    expires.clear(field);
                }
                table.fields.remove(field)
            }
        }
    }

    /// Gives a field a deadline, another one, or none. `false`: it is not there, or had none and has none.
    pub fn set_expire(&mut self, field: &[u8], expire_at: Option<Millis>, seed: HashSeed) -> bool {
        let Some(at) = expire_at else { return self.clear_expire(field) };
        if let Hash::Packed(pack) = self
            && pack.as_ref().find(field, 2).is_some()
        {
            *self = Hash::ListpackEx(ListpackEx::from_pairs(pack.as_ref(), &[]));
        }
        match self {
            Hash::ListpackEx(listpack) if listpack.as_ref().bytes().len() <= PACK_MAX => {
                listpack.set_expire(field, expire_at)
            }
            _ if !self.as_ref().contains(field) => false,
            _ => {
                self.convert_to_table(seed).expires_mut(seed).set(field, at);
                true
            }
        }
    }

    /// Gives many fields one deadline, if that is quicker than one by one; `false`: it is not, and nothing was done.
    /// `decide` is asked for each in turn, with the deadline that it has by then, or `None` if there is no such field.
    pub fn try_set_expires_batched<'f>(
        &mut self,
        fields: &[&'f [u8]],
        at: Millis,
        seed: HashSeed,
        decide: impl FnMut(&'f [u8], Option<Option<Millis>>) -> bool,
    ) -> bool {
        match self {
            Hash::ListpackEx(listpack)
                if listpack.as_ref().bytes().len() <= PACK_MAX
                    && listpack.as_ref().expire_lower_bound().is_some_and(|bound| bound <= at) =>
            {
                listpack.set_expires(fields, at, seed, decide)
            }
            _ => false,
        }
    }

    #[inline]
    fn clear_expire(&mut self, field: &[u8]) -> bool {
        match self {
            Hash::Packed(_) => false,
            Hash::ListpackEx(listpack) => listpack.set_expire(field, None),
            Hash::Table(table) => table.expires.as_mut().is_some_and(|expires| expires.clear(field)),
        }
    }

    /// Takes a field out if it is overdue.
    pub fn remove_if_expired(&mut self, field: &[u8], now: Millis) -> bool {
        self.as_ref().is_expired(field, now) && self.remove(field)
    }

    /// Takes overdue fields out, at most `budget`, which it counts down; shows `each` of them.
    pub fn expire(&mut self, now: Millis, budget: &mut usize, mut each: impl FnMut(&[u8])) {
        let table = match self {
            Hash::Packed(_) => return,
            Hash::ListpackEx(listpack) => return listpack.expire(now, budget, each),
            Hash::Table(table) => table,
        };
        let Some(expires) = &mut table.expires else { return };
        while *budget > 0 {
            let Some(field) = expires.pop_expired(now) else { return };
            table.fields.remove(&field);
            each(&field);
            *budget -= 1;
        }
    }

    /// Notes what [`HashRef::filed`] tells. A hash whose fields never had deadlines has no place for it.
    pub fn set_wheel_record(&mut self, record: Option<(Millis, u16)>) {
        match self {
            Hash::Packed(_) => {}
            Hash::ListpackEx(listpack) => listpack.set_wheel_record(record),
            Hash::Table(table) => {
                if let Some(expires) = &mut table.expires {
                    expires.wheel_record = record;
                }
            }
        }
    }

    /// Forgets the books of deadlines when there are none left.
    pub fn drop_empty_expires(&mut self) {
        if let Hash::Table(table) = self {
            table.expires = table.expires.take().filter(|expires| !expires.is_empty());
        }
    }

    /// The form of large hashes, into which a small one changes here.
    fn convert_to_table(&mut self, seed: HashSeed) -> &mut TableHash {
        if !matches!(self, Hash::Table(_)) {
            let small = self.as_ref();
            let mut table = TableHash { fields: Dict::new(seed), expires: None };
            table.fields.reserve(small.len());
            let (mut field_buf, mut value_buf) = Default::default();
            for (field, value, expire_at) in small.iter_with_expires() {
                let field = field.to_bytes(&mut field_buf);
                table.fields.insert(field, value.to_bytes(&mut value_buf));
                if let Some(at) = expire_at {
                    table.expires_mut(seed).set(field, at);
                }
            }
            if let Some(record) = small.wheel_record() {
                table.expires_mut(seed).wheel_record = Some(record);
            }
            *self = Hash::Table(Box::new(table));
        }
        match self {
            Hash::Table(table) => table,
            Hash::Packed(_) | Hash::ListpackEx(_) => unreachable!("it was changed just now"),
        }
    }

    pub(super) fn as_inline(&self) -> Option<(InlineEncoding, &[u8])> {
        match self {
            Hash::Packed(pack) => Some((InlineEncoding::Hash, pack.as_ref().bytes())),
            Hash::ListpackEx(listpack) => Some((InlineEncoding::ListpackEx, listpack.as_ref().bytes())),
            Hash::Table(_) => None,
        }
    }

    pub(super) fn from_inline(encoding: InlineEncoding, bytes: Vec<u8>) -> Hash {
        match encoding {
            InlineEncoding::ListpackEx => Hash::ListpackEx(ListpackEx::from_bytes(bytes)),
            _ => Hash::Packed(ForwardListpack::from_bytes(bytes)),
        }
    }

    pub(super) fn into_buffer(self) -> Vec<u8> {
        match self {
            Hash::Packed(pack) => pack.into_bytes(),
            Hash::ListpackEx(listpack) => listpack.into_bytes(),
            Hash::Table(_) => Vec::new(),
        }
    }
}

/// Whether a field and a value of these lengths may join so many bytes that are packed.
#[inline]
fn may_pack(field: usize, value: usize, packed: usize, limits: &Limits) -> bool {
    field.max(value) <= limits.hash_max_listpack_value && packed + field + value <= PACK_MAX
}

fn set_packed(pack: &mut ForwardListpack, field: &[u8], value: &[u8]) -> bool {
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
    pub(super) fn from_inline(encoding: InlineEncoding, bytes: &'a [u8]) -> HashRef<'a> {
        match encoding {
            InlineEncoding::ListpackEx => HashRef::ListpackEx(ListpackExRef::new(bytes)),
            _ => HashRef::Packed(ForwardListpackRef::new(bytes)),
        }
    }

    /// The hash as it is at this time: without the fields that are overdue.
    #[inline]
    pub fn at(self, now: Millis) -> HashRef<'a> {
        match self {
            HashRef::Table(table) if table.expires.as_ref().is_some_and(|expires| expires.is_due(now)) => {
                HashRef::TableAt(table, now)
            }
            HashRef::ListpackEx(listpack) => HashRef::ListpackEx(listpack.at(now)),
            _ => self,
        }
    }

    /// How many fields there are.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            HashRef::Packed(pack) => pack.len() / 2,
            HashRef::ListpackEx(listpack) => listpack.len(),
            HashRef::Table(table) => table.fields.len(),
            HashRef::TableAt(table, now) => {
                table.fields.len() - table.expires.as_ref().map_or(0, |d| d.count_expired(now))
            }
        }
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        match self {
            HashRef::Packed(pack) => pack.is_empty(),
            HashRef::ListpackEx(listpack) => listpack.iter().next().is_none(),
            HashRef::Table(table) => table.fields.is_empty(),
            HashRef::TableAt(..) => self.len() == 0,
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
            HashRef::ListpackEx(listpack) => listpack.get(field),
            HashRef::Table(table) => table.fields.get(field).map(Elem::Str),
            HashRef::TableAt(table, now) if table.is_expired(field, now) => None,
            HashRef::TableAt(table, _) => HashRef::Table(table).get(field),
        }
    }

    #[inline]
    pub fn contains(self, field: &[u8]) -> bool {
        match self {
            HashRef::Packed(pack) => pack.find(field, 2).is_some(),
            HashRef::Table(table) => table.fields.contains(field),
            HashRef::ListpackEx(_) | HashRef::TableAt(..) => self.get(field).is_some(),
        }
    }

    /// When a field expires, if it does.
    pub fn expire_at(self, field: &[u8]) -> Option<Millis> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::ListpackEx(listpack) => listpack.expire_at(field),
            HashRef::Table(table) | HashRef::TableAt(table, _) => table.expires.as_ref()?.get(field),
        }
    }

    /// The first deadline of a field, if any has one. Looks at all fields of a small hash; see
    /// [`HashRef::expire_lower_bound`].
    pub fn first_expire(self) -> Option<Millis> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::ListpackEx(listpack) => listpack.first_expire(),
            HashRef::Table(table) | HashRef::TableAt(table, _) => table.expires.as_ref()?.first(),
        }
    }

    /// Returns true if any field has an expire time. In a small hash the search stops at the first such field.
    pub fn has_expiring_field(self) -> bool {
        match self {
            HashRef::ListpackEx(listpack) => listpack.iter().any(|(_, _, at)| at.is_some()),
            _ => self.first_expire().is_some(),
        }
    }

    /// No deadline is before this one, the first as far as is known without a look at all fields. `None`: there are no
    /// deadlines.
    #[inline]
    pub fn expire_lower_bound(self) -> Option<Millis> {
        match self {
            HashRef::ListpackEx(listpack) => listpack.expire_lower_bound(),
            _ => self.first_expire(),
        }
    }

    /// Some field's time has come.
    #[inline]
    pub fn is_due(self, now: Millis) -> bool {
        self.expire_lower_bound().is_some_and(|at| at <= now) && self.first_expire().is_some_and(|at| at <= now)
    }

    /// This field's time has come.
    pub fn is_expired(self, field: &[u8], now: Millis) -> bool {
        self.expire_at(field).is_some_and(|at| at <= now)
    }

    /// The record in the database's wheel that stands for the first deadline: when it fires, and its id.
    pub fn wheel_record(self) -> Option<(Millis, u16)> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::ListpackEx(listpack) => listpack.wheel_record(),
            HashRef::Table(table) | HashRef::TableAt(table, _) => table.expires.as_ref()?.wheel_record,
        }
    }

    /// All fields with their values.
    pub fn iter(self) -> Pairs<'a> {
        match self {
            HashRef::Packed(pack) => Pairs::Packed(pack.iter()),
            HashRef::ListpackEx(listpack) => Pairs::ListpackEx(listpack.iter()),
            HashRef::Table(table) => Pairs::Table(table.fields.iter()),
            HashRef::TableAt(table, now) => Pairs::TableAt(table.fields.iter(), table, now),
        }
    }

    /// All fields with their values and, where they have one, their deadlines.
    pub fn iter_with_expires(self) -> impl Iterator<Item = (Elem<'a>, Elem<'a>, Option<Millis>)> {
        let mut pairs = self.iter();
        std::iter::from_fn(move || match &mut pairs {
            Pairs::ListpackEx(listpack) => listpack.next(),
            pairs => {
                let (field, value) = pairs.next()?;
                Some((field, value, self.expire_at(field.to_bytes(&mut Default::default()))))
            }
        })
    }

    /// One step of HSCAN: calls `visit` for some fields and returns the next cursor, 0 at the end. A small hash is
    /// visited whole, whatever the cursor.
    pub fn scan(self, cursor: u64, mut visit: impl FnMut(Elem<'a>, Elem<'a>)) -> u64 {
        match self {
            HashRef::Packed(_) | HashRef::ListpackEx(_) => {
                self.iter().for_each(|(field, value)| visit(field, value));
                0
            }
            HashRef::Table(table) => {
                table.fields.scan(cursor, |field, value| visit(Elem::Str(field), Elem::Str(value)))
            }
            HashRef::TableAt(table, now) => table.fields.scan(cursor, |field, value| {
                if !table.is_expired(field, now) {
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
            HashRef::Table(table) => {
                table.fields.random(rng).map(|(field, value)| (Elem::Str(field), Elem::Str(value)))
            }
            HashRef::ListpackEx(_) | HashRef::TableAt(..) => self.iter().nth(rng.index(self.len())),
        }
    }

    /// Fields are drawn one by one at no cost that grows with the hash; else they are better drawn from a list.
    pub fn has_fast_random(self) -> bool {
        matches!(self, HashRef::Table(_))
    }

    /// What OBJECT ENCODING says.
    pub fn encoding(self) -> &'static str {
        match self {
            HashRef::Packed(_) => "listpack",
            HashRef::ListpackEx(_) => "listpackex",
            HashRef::Table(_) | HashRef::TableAt(..) => "hashtable",
        }
    }

    /// Heap bytes.
    pub fn memory(self) -> usize {
        match self {
            HashRef::Packed(pack) => pack.byte_len(),
            HashRef::ListpackEx(listpack) => listpack.bytes().len(),
            HashRef::Table(table) | HashRef::TableAt(table, _) => {
                size_of::<TableHash>() + table.fields.memory() + table.expires.as_ref().map_or(0, |d| d.memory())
            }
        }
    }

    /// About how many frees it takes to drop it.
    pub fn free_effort(self) -> usize {
        match self {
            HashRef::Packed(_) | HashRef::ListpackEx(_) => 1,
            HashRef::Table(table) | HashRef::TableAt(table, _) => {
                table.fields.free_effort() + table.expires.as_ref().map_or(0, |d| d.free_effort())
            }
        }
    }

    /// The hash table, if it is one: for DEBUG HTSTATS-KEY.
    pub fn dict(self) -> Option<&'a Dict> {
        match self {
            HashRef::Packed(_) | HashRef::ListpackEx(_) => None,
            HashRef::Table(table) | HashRef::TableAt(table, _) => Some(&table.fields),
        }
    }
}

impl TableHash {
    /// See [`Dict::spare_bytes`].
    #[inline]
    pub(super) fn spare_bytes(&self) -> usize {
        self.fields.spare_bytes() + self.expires.as_ref().map_or(0, |expires| expires.at.spare_bytes())
    }

    /// See [`Dict::compact`].
    pub(super) fn compact(&mut self, percent: usize, moves: &mut DefragContext) -> bool {
        self.fields.compact(percent, moves)
            || self.expires.as_mut().is_some_and(|expires| expires.at.compact(percent, moves))
    }

    /// The books of deadlines, opened if there are none.
    fn expires_mut(&mut self, seed: HashSeed) -> &mut FieldExpires {
        self.expires.get_or_insert_with(|| Box::new(FieldExpires::new(seed)))
    }

    fn is_expired(&self, field: &[u8], now: Millis) -> bool {
        self.expires.as_ref().is_some_and(|expires| expires.is_expired(field, now))
    }
}

/// See [`HashRef::iter`].
pub enum Pairs<'a> {
    Packed(pack::Iter<'a>),
    ListpackEx(listpack_ex::Iter<'a>),
    Table(dict::Iter<'a>),
    TableAt(dict::Iter<'a>, &'a TableHash, Millis),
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
            Pairs::ListpackEx(listpack) => listpack.next().map(|(field, value, _)| (field, value)),
            Pairs::Table(records) => records.next().map(|(field, value)| (Elem::Str(field), Elem::Str(value))),
            Pairs::TableAt(records, table, now) => {
                let (field, value) = records.find(|(field, _)| !table.is_expired(field, *now))?;
                Some((Elem::Str(field), Elem::Str(value)))
            }
        }
    }
}

#[cfg(test)]
mod tests;
