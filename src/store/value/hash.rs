//! The hash type and its encodings.
//!
//! A hash with few, short fields is a `ForwardListpack` of alternating fields and values. It becomes a `ListpackEx` of
//! (field, value, expire time) when a field first gets a TTL. Beyond the size limits it becomes a [`Dict`], with TTLs
//! in a separate `FieldExpires`. Conversions are never reversed.
//!
//! Redis converts a hash to a table as soon as one field or value is long. Here such a hash stays packed while it is
//! small (`fits_packed_table`), and is called a *packed table*. The flag of its listpack is set, and clients and files
//! see the `hashtable` encoding.
//!
//! Invariants: fields are unique. A packed hash without the flag is within the [`Limits`] that applied when it was last
//! modified. A packed table has no field TTLs.
//!
//! Counterpart in C Redis: the first half of `t_hash.c`; `hash-max-listpack-entries`, `hash-max-listpack-value`.

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

use super::{InlineEncoding, Limits, dup_filter};
use crate::ds::arena::DefragContext;
use crate::ds::dict::{self, Dict};
use crate::ds::element::{Elem, encoded_len};
use crate::ds::pack::{self, ForwardListpack, ForwardListpackRef};
use crate::ds::table::TableStats;

mod builder;
mod expires;
mod listpack_ex;
mod lookup;

pub use builder::HashBuilder;
use expires::FieldExpires;
use listpack_ex::{ListpackEx, ListpackExRef};
pub(crate) use lookup::Lookup;

/// The maximum size of a packed hash in bytes, regardless of the configured limits.
const PACK_MAX: usize = 1 << 30;
/// The maximum number of fields of a packed table, which bounds the time of a linear search.
const PACKED_TABLE_FIELDS: usize = 32;
/// The maximum size of a packed table in bytes, which bounds the bytes that a write moves.
const PACKED_TABLE_BYTES: usize = 4096;

/// An owned hash value.
#[derive(Clone, Debug)]
pub enum Hash {
    Packed(ForwardListpack),
    /// A small hash in which some field has, or once had, a TTL.
    ListpackEx(ListpackEx),
    Table(Box<TableHash>),
}

/// The `hashtable` encoding, used for large hashes.
#[derive(Clone, Debug)]
pub struct TableHash {
    fields: Dict,
    /// The field TTLs, allocated when the first one is set. May remain allocated for a while after the last one is
    /// removed.
    expires: Option<Box<FieldExpires>>,
}

/// A borrowed hash value.
#[derive(Clone, Copy, Debug)]
pub enum HashRef<'a> {
    Packed(ForwardListpackRef<'a>),
    ListpackEx(ListpackExRef<'a>),
    Table(&'a TableHash),
    /// A view of a `hashtable`-encoded hash that hides the fields that have expired at the given time.
    TableAt(&'a TableHash, Millis),
}

impl Default for Hash {
    fn default() -> Hash {
        // Preallocate space for a few fields, because a new hash is about to be filled.
        Hash::Packed(ForwardListpack::with_capacity(126))
    }
}

impl Hash {
    /// Creates a hash from alternating fields and values. Returns `None` if a field is duplicated. If `known_unique` is
    /// set and the hash stays a listpack, that check is skipped. Only the number of fields is checked against the
    /// limits, not their lengths.
    pub(crate) fn from_pairs(mut pairs: ForwardListpack, known_unique: bool, limits: &Limits) -> Option<Hash> {
        let fields = pairs.len() / 2;
        if fields > limits.hash_max_listpack_entries || pairs.as_ref().byte_len() > PACK_MAX {
            let mut hash = Hash::Packed(pairs);
            return (hash.convert_to_table(limits.seed).fields.len() == fields).then_some(hash);
        }
        pairs.shrink();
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

    pub(crate) fn is_empty(&self) -> bool {
        self.as_ref().is_empty()
    }

    /// Prepares for setting `fields` fields. Converts to a hash table up front if they would exceed the listpack limit,
    /// which avoids a linear search per field.
    pub(crate) fn reserve(&mut self, fields: usize, limits: &Limits) {
        if fields > limits.hash_max_listpack_entries && !matches!(self, Hash::Table(_)) {
            self.convert_to_table(limits.seed).fields.reserve(fields);
        }
    }

    /// Like `reserve`, for these alternating fields and values. A new hash also gets its final encoding and buffer.
    #[inline]
    pub(crate) fn reserve_for<'s>(&mut self, strings: impl ExactSizeIterator<Item = &'s [u8]>, limits: &Limits) {
        let fields = strings.len() / 2;
        self.reserve(fields, limits);
        let Hash::Packed(pack) = self else { return };
        if fields == 1 || !pack.is_empty() {
            return;
        }
        let (mut bytes, mut longest) = (0, 0);
        for string in strings {
            bytes += encoded_len(Elem::Str(string));
            longest = longest.max(string.len());
        }
        if longest <= limits.hash_max_listpack_value || fits_packed_table(fields, bytes) {
            pack.reserve(bytes.min(PACK_MAX));
        } else {
            self.convert_to_table(limits.seed);
        }
    }

    /// Sets the value of a field and clears its TTL. Returns true if the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        self.try_set_in_listpack_ex(field, value, None, limits).unwrap_or_else(|| {
            self.clear_expire(field);
            self.set_value(field, value, limits)
        })
    }

    /// Like [`set`](Hash::set), but keeps the field's TTL.
    pub(crate) fn set_value(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        let fits = |packed: usize| may_pack(field.len(), value.len(), packed, limits);
        let (is_new, fields) = match self {
            Hash::Table(table) => return table.fields.insert(field, value),
            Hash::Packed(pack) if !pack.as_ref().has_flag() && fits(pack.as_ref().byte_len()) => {
                (set_packed(pack, field, value), pack.len() / 2)
            }
            Hash::Packed(pack) if fits_packed_table(pack.len() / 2, field.len() + value.len()) => {
                pack.set_flag();
                // The new size depends on the value that is replaced, so it is checked after the write.
                let is_new = set_packed(pack, field, value);
                let fields = pack.len() / 2;
                if !fits_packed_table(fields, pack.as_ref().byte_len()) {
                    self.convert_to_table(limits.seed);
                }
                (is_new, fields)
            }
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

    /// Like [`set`](Hash::set), but also sets the field's expire time.
    pub(crate) fn set_with_expire(&mut self, field: &[u8], value: &[u8], at: Millis, limits: &Limits) -> bool {
        self.try_set_in_listpack_ex(field, value, Some(at), limits).unwrap_or_else(|| {
            let is_new = self.set_value(field, value, limits);
            self.set_expire(field, Some(at), limits.seed);
            is_new
        })
    }

    /// Sets a field's value and expire time with one search, and returns whether the field is new. Returns `None`,
    /// without changing anything, unless the hash is a `ListpackEx` that can hold strings of these lengths.
    #[inline(always)]
    fn try_set_in_listpack_ex(
        &mut self,
        field: &[u8],
        value: &[u8],
        expire_at: Option<Millis>,
        limits: &Limits,
    ) -> Option<bool> {
        let Hash::ListpackEx(listpack) = self else { return None };
        if !may_pack(field.len(), value.len(), listpack.as_ref().bytes().len(), limits) {
            return None;
        }
        let is_new = listpack.set_with_expire(field, value, expire_at);
        if listpack.as_ref().len() > limits.hash_max_listpack_entries {
            self.convert_to_table(limits.seed);
        }
        Some(is_new)
    }

    /// Removes a field. Returns false if it did not exist.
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

    /// Sets or clears the expire time of a field. Returns false if the field does not exist, or if there was no TTL to
    /// clear.
    pub fn set_expire(&mut self, field: &[u8], expire_at: Option<Millis>, seed: HashSeed) -> bool {
        let Some(at) = expire_at else { return self.clear_expire(field) };
        if let Hash::Packed(pack) = self
            && !pack.as_ref().has_flag()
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

    /// Sets the expire time `at` on many fields in one scan of the hash. Returns false, without changing anything, if
    /// setting them individually would be as fast.
    ///
    /// `decide` is called for each field in order, and returns whether that field gets the new time. It receives the
    /// field's current expire time, or `None` if the field does not exist.
    pub(crate) fn try_set_expires_batched<'f>(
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

    /// Removes a field if it has expired. Returns true if it was removed.
    pub(crate) fn remove_if_expired(&mut self, field: &[u8], now: Millis) -> bool {
        self.as_ref().is_expired(field, now) && self.remove(field)
    }

    /// Removes up to `budget` expired fields, calling `each` and decrementing `budget` for every one.
    pub(crate) fn expire(&mut self, now: Millis, budget: &mut usize, mut each: impl FnMut(&[u8])) {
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

    /// Stores the firing time and id of the timing wheel record that triggers active expiry of this hash's fields. Does
    /// nothing if the hash has no storage for field TTLs.
    pub(crate) fn set_wheel_record(&mut self, record: Option<(Millis, u16)>) {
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

    /// Frees the TTL index of a hash table if no field has a TTL.
    pub(crate) fn drop_empty_expires(&mut self) {
        if let Hash::Table(table) = self {
            table.expires = table.expires.take().filter(|expires| !expires.is_empty());
        }
    }

    /// Converts the hash to the `hashtable` encoding if needed, and returns the table.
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
            Hash::Packed(_) | Hash::ListpackEx(_) => unreachable!("the hash was just converted to a table"),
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

/// Returns true if a field and value of these lengths may be added to a packed hash of `packed` bytes.
#[inline]
fn may_pack(field: usize, value: usize, packed: usize, limits: &Limits) -> bool {
    field.max(value) <= limits.hash_max_listpack_value && packed + field + value <= PACK_MAX
}

/// Returns true if a hash of this size stays packed even though a field or value exceeds `hash-max-listpack-value`.
#[inline]
fn fits_packed_table(fields: usize, bytes: usize) -> bool {
    fields <= PACKED_TABLE_FIELDS && bytes <= PACKED_TABLE_BYTES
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
            let (field, value) = (Elem::parse(field), Elem::parse(value));
            pack.reserve(encoded_len(field) + encoded_len(value));
            pack.push_pair([field, value]);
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

    /// Returns a view that hides the fields that have expired at `now`.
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

    /// Returns the number of fields.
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

    /// Returns the value of a field.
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
    pub(crate) fn contains(self, field: &[u8]) -> bool {
        match self {
            HashRef::Packed(pack) => pack.find(field, 2).is_some(),
            HashRef::Table(table) => table.fields.contains(field),
            HashRef::ListpackEx(_) | HashRef::TableAt(..) => self.get(field).is_some(),
        }
    }

    /// Returns the expire time of a field, if it has one.
    pub fn expire_at(self, field: &[u8]) -> Option<Millis> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::ListpackEx(listpack) => listpack.expire_at(field),
            HashRef::Table(table) | HashRef::TableAt(table, _) => table.expires.as_ref()?.get(field),
        }
    }

    /// Returns the earliest expire time of any field. This scans a small hash completely; `HashRef::expire_lower_bound`
    /// is cheaper.
    pub fn first_expire(self) -> Option<Millis> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::ListpackEx(listpack) => listpack.first_expire(),
            HashRef::Table(table) | HashRef::TableAt(table, _) => table.expires.as_ref()?.first(),
        }
    }

    /// Returns true if any field has an expire time. In a small hash the search stops at the first such field.
    pub(crate) fn has_expiring_field(self) -> bool {
        match self {
            HashRef::ListpackEx(listpack) => listpack.expires_by(Millis(i64::MAX)),
            _ => self.first_expire().is_some(),
        }
    }

    /// Returns a lower bound on the fields' expire times without scanning the hash. `None` means that no field has a
    /// TTL.
    #[inline]
    pub fn expire_lower_bound(self) -> Option<Millis> {
        match self {
            HashRef::ListpackEx(listpack) => listpack.expire_lower_bound(),
            _ => self.first_expire(),
        }
    }

    /// Returns true if any field has expired at `now`.
    #[inline]
    pub(crate) fn is_due(self, now: Millis) -> bool {
        let may_be_due = self.expire_lower_bound().is_some_and(|at| at <= now);
        match self {
            HashRef::ListpackEx(listpack) => may_be_due && listpack.expires_by(now),
            _ => may_be_due,
        }
    }

    /// Returns true if `field` has expired at `now`.
    pub(crate) fn is_expired(self, field: &[u8], now: Millis) -> bool {
        self.expire_at(field).is_some_and(|at| at <= now)
    }

    /// Returns the firing time and id of the timing wheel record that triggers active expiry of this hash's fields.
    pub(crate) fn wheel_record(self) -> Option<(Millis, u16)> {
        match self {
            HashRef::Packed(_) => None,
            HashRef::ListpackEx(listpack) => listpack.wheel_record(),
            HashRef::Table(table) | HashRef::TableAt(table, _) => table.expires.as_ref()?.wheel_record,
        }
    }

    /// Iterates over all fields and values.
    pub fn iter(self) -> Pairs<'a> {
        match self {
            HashRef::Packed(pack) => Pairs::Packed(pack.iter()),
            HashRef::ListpackEx(listpack) => Pairs::ListpackEx(listpack.iter()),
            HashRef::Table(table) => Pairs::Table(table.fields.iter()),
            HashRef::TableAt(table, now) => Pairs::TableAt(table.fields.iter(), table, now),
        }
    }

    /// Iterates over all fields with their values and optional expire times.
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

    /// Runs one step of HSCAN: calls `visit` for some fields. Returns the next cursor, or 0 at the end. A small hash is
    /// visited completely, regardless of the cursor.
    pub(crate) fn scan(self, cursor: u64, mut visit: impl FnMut(Elem<'a>, Elem<'a>)) -> u64 {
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

    /// Returns a uniformly chosen field and its value.
    pub fn random(self, rng: &mut Rng) -> Option<(Elem<'a>, Elem<'a>)> {
        match self {
            HashRef::Packed(pack) => {
                let at = pack.nth(2 * rng.index(self.len()))?;
                Pairs::Packed(pack.iter_from(at)).next()
            }
            HashRef::Table(table) => {
                table.fields.random(rng).map(|(field, value)| (Elem::Str(field), Elem::Str(value)))
            }
            HashRef::ListpackEx(listpack) => listpack.nth(rng.index(self.len())),
            HashRef::TableAt(..) => self.iter().nth(rng.index(self.len())),
        }
    }

    /// Returns true if `random` takes constant time. Otherwise, a caller that needs many fields should collect them
    /// first and sample from that list.
    pub(crate) fn has_fast_random(self) -> bool {
        matches!(self, HashRef::Table(_))
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub(crate) fn encoding(self) -> &'static str {
        match self {
            HashRef::Packed(pack) if pack.has_flag() => "hashtable",
            HashRef::Packed(_) => "listpack",
            HashRef::ListpackEx(_) => "listpackex",
            HashRef::Table(_) | HashRef::TableAt(..) => "hashtable",
        }
    }

    /// Returns the heap usage in bytes.
    pub(crate) fn memory(self) -> usize {
        match self {
            HashRef::Packed(pack) => pack.byte_len(),
            HashRef::ListpackEx(listpack) => listpack.bytes().len(),
            HashRef::Table(table) | HashRef::TableAt(table, _) => {
                size_of::<TableHash>() + table.fields.memory() + table.expires.as_ref().map_or(0, |d| d.memory())
            }
        }
    }

    /// Returns the approximate number of `free` calls needed to drop the hash.
    pub(crate) fn free_effort(self) -> usize {
        match self {
            HashRef::Packed(_) | HashRef::ListpackEx(_) => 1,
            HashRef::Table(table) | HashRef::TableAt(table, _) => {
                table.fields.free_effort() + table.expires.as_ref().map_or(0, |d| d.free_effort())
            }
        }
    }

    /// Returns the fields and values if OBJECT ENCODING reports `listpack`.
    pub fn as_listpack(self) -> Option<ForwardListpackRef<'a>> {
        match self {
            HashRef::Packed(pack) if !pack.has_flag() => Some(pack),
            _ => None,
        }
    }

    /// Returns the statistics for DEBUG HTSTATS-KEY if OBJECT ENCODING reports `hashtable`. For a packed table, they
    /// describe the table that it would be converted to.
    pub fn table_stats(self, seed: HashSeed) -> Option<TableStats> {
        match self {
            HashRef::Packed(pack) if pack.has_flag() => {
                let mut copy = Hash::from_inline(InlineEncoding::Hash, pack.bytes().to_vec());
                Some(copy.convert_to_table(seed).fields.stats())
            }
            HashRef::Packed(_) | HashRef::ListpackEx(_) => None,
            HashRef::Table(table) | HashRef::TableAt(table, _) => Some(table.fields.stats()),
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

    /// Runs [`Dict::reallocate`] over the fields and then over their TTLs. Returns the next cursor, or 0 at the end.
    pub(super) fn reallocate(&mut self, cursor: u128, moves: &mut DefragContext) -> u128 {
        const IN_TTLS: u128 = 1 << 64;
        if cursor < IN_TTLS {
            return match self.fields.reallocate(cursor as u64, moves) {
                0 => IN_TTLS,
                next => next.into(),
            };
        }
        let Some(expires) = &mut self.expires else { return 0 };
        if cursor == IN_TTLS {
            moves.reallocate_box(expires);
        }
        match expires.reallocate(cursor as u64, moves) {
            0 => 0,
            next => IN_TTLS | u128::from(next),
        }
    }

    /// Returns the TTL index, creating it if needed.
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
