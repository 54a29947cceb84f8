//! One key with everything about it, in one heap block.
//!
//! *Duty:* the byte layout of an entry and nothing else; [`super::entries`] owns the blocks.
//! *Counterpart in C Redis:* `dictEntry` + `sds` key + `robj` + the `expires` dict, which are four allocations.
//!
//! ```text
//! byte 0      flags: kind (0..7), stamp? (bit 3), long key? (bit 4), long value? (bit 5), grown, ints or triples? (bit 6)
//! bytes 1..4  access: LRU clock (seconds, 24 bits) or LFU (16 bits of minutes, 8 of logarithmic counter)
//! [10 bytes]  stamp, if the key expires: deadline in ms (8), id of its record in the timing wheel (2)
//! 1 | 4       key length
//! n           key
//! value       Int:    8 bytes, an i64
//!             Inline: 1 | 4 bytes of length, the bytes
//!             Raw:    24 bytes, the parts of a Vec<u8>: a string that is large or was edited in place
//!             Object: 8 bytes, a Box<Value>
//!             Small:  1 | 4 bytes of length, the bytes of a small list, set, hash or sorted set (value::Rest); a set's
//!                     are an intset or not, a hash's have deadlines or not (bit 6)
//! ```
//!
//! A 16-byte key with an integer takes 29 bytes, with a 64-byte string 86 (96 when it expires); blocks come in steps of
//! 8. Numbers are unaligned and read as such. "Grown" strings (APPEND, SETRANGE) report the encoding `raw` whatever
//! their length, as the reference does.
#![allow(unsafe_code)]

use std::marker::PhantomData;
use std::ptr::NonNull;

use crate::base::copy;
use crate::base::millis::Millis;
use crate::ds::blocks::{Blocks, SMALL_MAX};
use crate::value::{InlineEncoding, Value, ValueRef};

pub use crate::value::View;

const KIND: u8 = 0b0000_0111;
const HAS_TTL: u8 = 1 << 3;
const LONG_KEY: u8 = 1 << 4;
const LONG_VALUE: u8 = 1 << 5;
const GROWN: u8 = 1 << 6;

const INT: u8 = 0;
const INLINE: u8 = 1;
const RAW: u8 = 2;
const OBJECT: u8 = 3;
const LIST: u8 = 4;
const SET: u8 = 5;
const HASH: u8 = 6;
const ZSET: u8 = 7;
/// In a `SET`: the bytes are an intset. Shares its bit with `GROWN`, which only Raw strings have.
const INTS: u8 = GROWN;
/// In a `HASH`: the bytes are field, value, deadline. The same bit again.
const FIELD_TTLS: u8 = GROWN;

const HEAD: usize = 4;
const EXPIRE_META_LEN: usize = 10;
const RAW_PARTS: usize = 24;
/// Strings up to this many bytes lie in the entry; longer ones in a buffer of their own.
pub(super) const INLINE_MAX: usize = 4096;
/// Collections of up to this many bytes lie in the entry. Changing one copies it out and back, so this is not more.
const SMALL_VALUE_MAX: usize = 512;

/// A value on its way into an entry.
pub enum NewValue<'a> {
    Int(i64),
    /// A string that is copied in; becomes Raw when it is longer than an entry holds.
    Bytes(&'a [u8]),
    /// A string with a buffer of its own, which moves in.
    Owned(Vec<u8>),
    /// Bytes that lay in an entry before, or could have.
    Small(InlineEncoding, &'a [u8]),
    /// Is copied into the entry if it is small enough.
    Object(Box<Value>),
}

/// What is to lie in the entry of a value, if it is small enough to.
fn small(value: &Value) -> Option<(InlineEncoding, &[u8])> {
    value.as_inline().filter(|(_, bytes)| NewValue::fits(bytes))
}

impl NewValue<'_> {
    /// Whether a small collection of these bytes lies in its entry.
    pub(super) fn fits(bytes: &[u8]) -> bool {
        bytes.len() <= SMALL_VALUE_MAX
    }

    /// Whether an entry with this value owns memory beside its block.
    pub(super) fn owns_external(&self) -> bool {
        match self {
            NewValue::Int(_) | NewValue::Small(..) => false,
            NewValue::Bytes(bytes) => bytes.len() > INLINE_MAX,
            NewValue::Owned(_) => true,
            NewValue::Object(value) => small(value).is_none(),
        }
    }

    /// See [`Value::spare_bytes`].
    #[inline]
    pub(super) fn spare_bytes(&self) -> usize {
        if let NewValue::Object(value) = self { value.spare_bytes() } else { 0 }
    }
}

fn small_kind(encoding: InlineEncoding) -> u8 {
    match encoding {
        InlineEncoding::List => LIST,
        InlineEncoding::Ints => SET | INTS,
        InlineEncoding::Set => SET,
        InlineEncoding::Hash => HASH,
        InlineEncoding::ListpackEx => HASH | FIELD_TTLS,
        InlineEncoding::Zset => ZSET,
    }
}

/// What a value was, when it is taken out of an entry.
pub enum RemovedValue {
    /// Nothing outside the entry's block.
    Plain,
    Buffer(Vec<u8>),
    Object(Box<Value>),
}

/// When a key expires, and the timing wheel's record of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpireMeta {
    pub expire_at: Millis,
    pub record: u16,
}

impl ExpireMeta {
    fn to_bytes(self) -> [u8; EXPIRE_META_LEN] {
        let mut bytes = [0; EXPIRE_META_LEN];
        bytes[..8].copy_from_slice(&self.expire_at.0.to_ne_bytes());
        bytes[8..].copy_from_slice(&self.record.to_ne_bytes());
        bytes
    }
}

/// A readable entry, borrowed from the [`super::entries::Entries`] that own it.
#[derive(Clone, Copy)]
pub struct EntryRef<'a> {
    at: NonNull<u8>,
    life: PhantomData<&'a u8>,
}

impl<'a> EntryRef<'a> {
    /// # Safety
    /// `at` is a block that [`write`](fn@write) filled and that nobody frees or changes for `'a`.
    pub(super) unsafe fn from_ptr(at: NonNull<u8>) -> EntryRef<'a> {
        EntryRef { at, life: PhantomData }
    }

    #[inline]
    fn flags(self) -> u8 {
        // SAFETY: `from_ptr` promises a whole entry; byte 0 is its flags.
        unsafe { self.at.read() }
    }

    #[inline]
    fn kind(self) -> u8 {
        self.flags() & KIND
    }

    #[inline]
    fn load<const N: usize>(self, offset: usize) -> [u8; N] {
        // SAFETY: callers pass offsets inside the entry, computed from its own header; any bytes are a valid [u8; N].
        unsafe { self.at.add(offset).cast::<[u8; N]>().read() }
    }

    #[inline]
    fn slice(self, offset: usize, len: usize) -> &'a [u8] {
        // SAFETY: as for `load`; the bytes were initialised by `write` and live for 'a.
        unsafe { std::slice::from_raw_parts(self.at.add(offset).as_ptr(), len) }
    }

    #[inline]
    fn expire_meta_len(self) -> usize {
        if self.flags() & HAS_TTL != 0 { EXPIRE_META_LEN } else { 0 }
    }

    /// Where the key's bytes begin, and how many they are.
    #[inline]
    fn key_span(self) -> (usize, usize) {
        let at = HEAD + self.expire_meta_len();
        if self.flags() & LONG_KEY == 0 {
            (at + 1, self.load::<1>(at)[0] as usize)
        } else {
            (at + 4, u32::from_ne_bytes(self.load(at)) as usize)
        }
    }

    #[inline]
    fn value_at(self) -> usize {
        let (at, len) = self.key_span();
        at + len
    }

    #[inline]
    fn inline_span(self) -> (usize, usize) {
        let at = self.value_at();
        if self.flags() & LONG_VALUE == 0 {
            (at + 1, self.load::<1>(at)[0] as usize)
        } else {
            (at + 4, u32::from_ne_bytes(self.load(at)) as usize)
        }
    }

    #[inline]
    pub fn key(self) -> &'a [u8] {
        let (at, len) = self.key_span();
        self.slice(at, len)
    }

    #[inline(always)]
    pub fn view(self) -> View<'a> {
        match self.kind() {
            INT => View::Int(i64::from_ne_bytes(self.load(self.value_at()))),
            INLINE => {
                let (at, len) = self.inline_span();
                View::Str(self.slice(at, len))
            }
            RAW => {
                let (ptr, len, _) = self.raw_parts();
                // SAFETY: the parts are those of a live Vec<u8> that this entry owns.
                View::Str(unsafe { std::slice::from_raw_parts(ptr, len) })
            }
            _ => View::Object(match self.object() {
                Some(value) => value.as_ref(),
                None => {
                    let (encoding, bytes) = self.small().expect("the kinds left are small collections");
                    ValueRef::from_inline(encoding, bytes)
                }
            }),
        }
    }

    /// The value of a collection that does not lie in the entry.
    #[inline]
    pub fn object(self) -> Option<&'a Value> {
        // SAFETY: an Object entry holds the pointer of a live Box<Value> that it owns.
        (self.kind() == OBJECT).then(|| unsafe { &*self.object_ptr() })
    }

    /// The bytes of a small collection that lies in the entry.
    #[inline]
    pub fn small(self) -> Option<(InlineEncoding, &'a [u8])> {
        let flags = self.flags();
        let encoding = match flags & KIND {
            LIST => InlineEncoding::List,
            SET if flags & INTS != 0 => InlineEncoding::Ints,
            SET => InlineEncoding::Set,
            HASH if flags & FIELD_TTLS != 0 => InlineEncoding::ListpackEx,
            HASH => InlineEncoding::Hash,
            ZSET => InlineEncoding::Zset,
            _ => return None,
        };
        let (at, len) = self.inline_span();
        Some((encoding, self.slice(at, len)))
    }

    fn raw_parts(self) -> (*mut u8, usize, usize) {
        let at = self.value_at();
        let word = |i: usize| u64::from_ne_bytes(self.load(at + 8 * i)) as usize;
        (word(0) as *mut u8, word(1), word(2))
    }

    fn object_ptr(self) -> *mut Value {
        u64::from_ne_bytes(self.load(self.value_at())) as usize as *mut Value
    }

    #[inline]
    pub fn expire_meta(self) -> Option<ExpireMeta> {
        (self.flags() & HAS_TTL != 0).then(|| ExpireMeta {
            expire_at: Millis(i64::from_ne_bytes(self.load(HEAD))),
            record: u16::from_ne_bytes(self.load(HEAD + 8)),
        })
    }

    #[inline]
    pub fn expires_at(self) -> Option<Millis> {
        self.expire_meta().map(|s| s.expire_at)
    }

    #[inline]
    pub fn is_expired(self, now: Millis) -> bool {
        self.flags() & HAS_TTL != 0 && self.expires_at().is_some_and(|at| at <= now)
    }

    /// The 24 access bits.
    #[inline]
    pub fn access(self) -> u32 {
        u32::from_ne_bytes(self.load(0)) >> 8
    }

    /// Where the entry lies: the same as long as nothing but a number in it changes (DEBUG OBJECT).
    pub fn address(self) -> usize {
        self.at.as_ptr() as usize
    }

    pub fn is_string(self) -> bool {
        self.kind() < OBJECT
    }

    /// What OBJECT ENCODING says.
    pub fn encoding(self) -> &'static str {
        match self.view() {
            View::Int(_) => "int",
            View::Str(s) if s.len() <= 44 && self.flags() & GROWN == 0 => "embstr",
            View::Str(_) => "raw",
            View::Object(value) => value.encoding(),
        }
    }

    /// What TYPE says.
    pub fn type_name(self) -> &'static str {
        match self.view() {
            View::Object(value) => value.type_name(),
            _ => "string",
        }
    }

    /// Bytes of the block that the entry lies in.
    pub fn block_size(self) -> usize {
        Blocks::class_size(self.block_len())
    }

    /// Bytes of the entry's block, before rounding to a class.
    #[inline]
    pub(super) fn block_len(self) -> usize {
        match self.kind() {
            INT | OBJECT => self.value_at() + 8,
            RAW => self.value_at() + RAW_PARTS,
            _ => {
                let (at, len) = self.inline_span();
                at + len
            }
        }
    }

    /// Heap bytes outside the entry's block.
    pub fn external_len(self) -> usize {
        match self.kind() {
            RAW => self.raw_parts().2,
            _ => self.object().map_or(0, Value::memory),
        }
    }
}

#[inline]
fn len_field(len: usize) -> usize {
    if len <= u8::MAX as usize { 1 } else { 4 }
}

/// Bytes that an entry of this content needs.
pub(super) fn encoded_len(key: &[u8], has_ttl: bool, value: &NewValue<'_>) -> usize {
    let head = HEAD + if has_ttl { EXPIRE_META_LEN } else { 0 } + len_field(key.len()) + key.len();
    head + match value {
        NewValue::Int(_) => 8,
        NewValue::Bytes(b) if b.len() <= INLINE_MAX => len_field(b.len()) + b.len(),
        NewValue::Bytes(_) | NewValue::Owned(_) => RAW_PARTS,
        NewValue::Small(_, bytes) => len_field(bytes.len()) + bytes.len(),
        NewValue::Object(value) => small(value).map_or(8, |(_, bytes)| len_field(bytes.len()) + bytes.len()),
    }
}

/// Writes front to back into a block.
struct BlockWriter(*mut u8);

impl BlockWriter {
    /// # Safety
    /// The block behind the pen has room for `bytes`, which do not overlap it.
    #[inline]
    unsafe fn put(&mut self, bytes: &[u8]) {
        // SAFETY: the caller's promise.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.0, bytes.len());
            self.0 = self.0.add(bytes.len());
        }
    }

    /// The same for what may be kilobytes: see [`copy::pieces`].
    ///
    /// # Safety
    /// As for `put`.
    #[inline(never)]
    unsafe fn put_long(&mut self, bytes: &[u8]) {
        // SAFETY: the caller's promise.
        copy::pieces(bytes, self.0).for_each(|piece| unsafe { self.put(piece) });
    }

    /// # Safety
    /// As for `put`, with room for the length field too.
    #[inline]
    unsafe fn put_length_prefixed(&mut self, bytes: &[u8]) {
        // SAFETY: the caller's promise.
        unsafe {
            if let Ok(len) = u8::try_from(bytes.len()) {
                self.put(&[len]);
                self.put(bytes);
            } else {
                self.put(&(bytes.len() as u32).to_ne_bytes());
                self.put_long(bytes);
            }
        }
    }
}

/// Fills a block with an entry.
///
/// # Safety
/// `at` is writable for [`needed`] bytes and overlaps neither `key` nor the value's bytes.
#[inline]
pub(super) unsafe fn write(at: NonNull<u8>, key: &[u8], meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
    let long = |bytes: &[u8]| if bytes.len() > u8::MAX as usize { LONG_VALUE } else { 0 };
    let kind = match &value {
        NewValue::Int(_) => INT,
        NewValue::Bytes(b) if b.len() <= INLINE_MAX => INLINE | long(b),
        NewValue::Bytes(_) => RAW,
        NewValue::Owned(_) => RAW | GROWN,
        NewValue::Small(encoding, bytes) => small_kind(*encoding) | long(bytes),
        NewValue::Object(value) => small(value).map_or(OBJECT, |(encoding, bytes)| small_kind(encoding) | long(bytes)),
    };
    let flags =
        kind | if meta.is_some() { HAS_TTL } else { 0 } | if key.len() > u8::MAX as usize { LONG_KEY } else { 0 };
    let mut writer = BlockWriter(at.as_ptr());
    // SAFETY: the fields together are `needed` bytes long, which the caller promises.
    unsafe {
        writer.put(&(flags as u32 | access << 8).to_ne_bytes());
        if let Some(meta) = meta {
            writer.put(&meta.to_bytes());
        }
        writer.put_length_prefixed(key);
        match value {
            NewValue::Int(i) => writer.put(&i.to_ne_bytes()),
            NewValue::Bytes(b) if b.len() <= INLINE_MAX => writer.put_length_prefixed(b),
            NewValue::Bytes(b) => put_vec(&mut writer, b.to_vec()),
            NewValue::Owned(v) => put_vec(&mut writer, v),
            NewValue::Small(_, bytes) => writer.put_length_prefixed(bytes),
            NewValue::Object(o) => match small(&o) {
                Some((_, bytes)) => writer.put_length_prefixed(bytes),
                None => writer.put(&(Box::into_raw(o) as u64).to_ne_bytes()),
            },
        }
    }
}

/// Bytes of an entry whose stamp is added or taken away.
pub(super) fn len_with_expire_meta(entry: EntryRef<'_>, meta: Option<ExpireMeta>) -> usize {
    entry.block_len() - entry.expire_meta_len() + if meta.is_some() { EXPIRE_META_LEN } else { 0 }
}

/// Fills a block with a copy of an entry that has another stamp, or none: what is behind the stamp is the same. What
/// the entry owned outside its block belongs to the copy.
///
/// # Safety
/// `at` is writable for [`len_with_expire_meta`] bytes and does not overlap `from`, whose block is freed afterwards.
pub(super) unsafe fn copy_with_expire_meta(at: NonNull<u8>, from: EntryRef<'_>, meta: Option<ExpireMeta>) {
    let flags = from.flags() & !HAS_TTL | if meta.is_some() { HAS_TTL } else { 0 };
    let key_offset = HEAD + from.expire_meta_len();
    let mut writer = BlockWriter(at.as_ptr());
    // SAFETY: the fields together are as long as the caller promises.
    unsafe {
        writer.put(&(flags as u32 | from.access() << 8).to_ne_bytes());
        if let Some(meta) = meta {
            writer.put(&meta.to_bytes());
        }
        writer.put_long(from.slice(key_offset, from.block_len() - key_offset));
    }
}

/// # Safety
/// As for [`BlockWriter::put`], for 24 bytes.
unsafe fn put_vec(writer: &mut BlockWriter, vec: Vec<u8>) {
    let mut vec = std::mem::ManuallyDrop::new(vec);
    for word in [vec.as_mut_ptr() as usize, vec.len(), vec.capacity()] {
        // SAFETY: the caller's promise.
        unsafe { writer.put(&(word as u64).to_ne_bytes()) };
    }
}

/// Write access to one entry's fixed-size fields, by the owner of its block.
pub(super) struct EntryCell(NonNull<u8>);

impl EntryCell {
    /// # Safety
    /// As for [`EntryRef::from_ptr`], and nobody else reads the entry while the cell lives.
    pub(super) unsafe fn from_ptr(at: NonNull<u8>) -> EntryCell {
        EntryCell(at)
    }

    #[inline]
    fn entry(&self) -> EntryRef<'_> {
        // SAFETY: the promise of `from_ptr`.
        unsafe { EntryRef::from_ptr(self.0) }
    }

    #[inline]
    fn store(&mut self, offset: usize, bytes: &[u8]) {
        // SAFETY: callers pass offsets of fields that the entry has; `self.0` is ours alone.
        unsafe { BlockWriter(self.0.add(offset).as_ptr()).put(bytes) };
    }

    #[inline]
    pub(super) fn set_access(&mut self, access: u32) {
        let flags = self.entry().flags();
        self.store(0, &(flags as u32 | access << 8).to_ne_bytes());
    }

    /// Only on an entry that has a stamp.
    #[inline]
    pub(super) fn set_expire_meta(&mut self, meta: ExpireMeta) {
        assert!(self.entry().flags() & HAS_TTL != 0, "the entry has room for a stamp");
        self.store(HEAD, &meta.to_bytes());
    }

    /// Replaces an integer by another; `false` when the entry holds something else.
    #[inline]
    pub(super) fn set_int(&mut self, value: i64) -> bool {
        let entry = self.entry();
        if entry.kind() != INT {
            return false;
        }
        let at = entry.value_at();
        self.store(at, &value.to_ne_bytes());
        true
    }

    /// Edits the buffer of a Raw string in place, which counts as grown from then on; `None` for other kinds.
    pub(super) fn edit_buffer<R>(&mut self, edit: impl FnOnce(&mut Vec<u8>) -> R) -> Option<R> {
        let entry = self.entry();
        if entry.kind() != RAW {
            return None;
        }
        let (at, (ptr, len, cap)) = (entry.value_at(), entry.raw_parts());
        let flags = entry.flags() | GROWN;
        // SAFETY: the parts of a Vec that this entry owns. The entry keeps the old parts while `edit` runs; a panic
        // in there ends the process (the release profile aborts), so they are never used twice.
        let mut vec = unsafe { Vec::from_raw_parts(ptr, len, cap) };
        let result = edit(&mut vec);
        let mut writer = BlockWriter(self.0.as_ptr().wrapping_add(at));
        // SAFETY: the three words stand where the old ones stood.
        unsafe { put_vec(&mut writer, vec) };
        self.store(0, &[flags]);
        Some(result)
    }

    pub(super) fn object_mut(&mut self) -> Option<&mut Value> {
        let entry = self.entry();
        // SAFETY: the Box is owned by this entry, which the cell holds alone.
        (entry.kind() == OBJECT).then(|| unsafe { &mut *entry.object_ptr() })
    }

    /// Takes what lies outside the block. The entry is dead afterwards: only its block may be freed or rewritten.
    pub(super) fn take_external(&mut self) -> RemovedValue {
        let entry = self.entry();
        match entry.kind() {
            RAW => {
                let (ptr, len, cap) = entry.raw_parts();
                // SAFETY: the entry owned this Vec and is not read again.
                RemovedValue::Buffer(unsafe { Vec::from_raw_parts(ptr, len, cap) })
            }
            // SAFETY: likewise for the Box.
            OBJECT => RemovedValue::Object(unsafe { Box::from_raw(entry.object_ptr()) }),
            _ => RemovedValue::Plain,
        }
    }
}

/// Rewrites an entry's string in its own block when the new one takes the same form and block class.
///
/// # Safety
/// `at` is an entry that nobody else reads, in a block of `room` bytes; `value` does not overlap it.
#[inline]
pub(super) unsafe fn overwrite_plain(at: NonNull<u8>, capacity: usize, access: u32, value: &NewValue<'_>) -> bool {
    // SAFETY: the caller's promise.
    let entry = unsafe { EntryRef::from_ptr(at) };
    if matches!(entry.kind(), RAW | OBJECT) {
        return false;
    }
    let value_at = entry.value_at();
    let keep = entry.flags() & (HAS_TTL | LONG_KEY);
    let (kind, len) = match value {
        NewValue::Int(_) => (INT, 8),
        NewValue::Bytes(b) if b.len() <= INLINE_MAX => {
            (INLINE | if b.len() > 255 { LONG_VALUE } else { 0 }, len_field(b.len()) + b.len())
        }
        NewValue::Small(encoding, b) => {
            (small_kind(*encoding) | if b.len() > 255 { LONG_VALUE } else { 0 }, len_field(b.len()) + b.len())
        }
        _ => return false,
    };
    let total = value_at + len;
    // The block is freed by the length that its entry has then, so the class must stay the same. A large block's
    // class is its exact size.
    let same_class = if capacity <= SMALL_MAX { total <= capacity && total + 8 > capacity } else { total == capacity };
    if !same_class {
        return false;
    }
    // SAFETY: `total` bytes fit the block.
    unsafe {
        BlockWriter(at.as_ptr()).put(&((keep | kind) as u32 | access << 8).to_ne_bytes());
        let mut writer = BlockWriter(at.add(value_at).as_ptr());
        match value {
            NewValue::Int(i) => writer.put(&i.to_ne_bytes()),
            NewValue::Bytes(b) | NewValue::Small(_, b) => writer.put_length_prefixed(b),
            _ => unreachable!("refused above"),
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(
        key: &[u8],
        meta: Option<ExpireMeta>,
        value: impl Fn() -> NewValue<'static>,
        check: impl Fn(View<'_>),
    ) {
        let size = encoded_len(key, meta.is_some(), &value());
        let mut block = vec![0u64; size.div_ceil(8)];
        let at = NonNull::new(block.as_mut_ptr().cast::<u8>()).unwrap();
        // SAFETY: the block is large enough and ours.
        let (entry, mut cell) = unsafe {
            write(at, key, meta, 0xABCDEF, value());
            (EntryRef::from_ptr(at), EntryCell::from_ptr(at))
        };
        assert_eq!((entry.key(), entry.expire_meta(), entry.access()), (key, meta, 0xABCDEF));
        assert_eq!(entry.block_len(), size);
        check(entry.view());
        cell.set_access(7);
        assert_eq!((entry.access(), entry.expire_meta()), (7, meta));
        // With a stamp where there was none, or the other way round, all else is the same.
        let other = if meta.is_some() { None } else { Some(ExpireMeta { expire_at: Millis(5), record: 9 }) };
        let size = len_with_expire_meta(entry, other);
        let mut block = vec![0u64; size.div_ceil(8)];
        let at = NonNull::new(block.as_mut_ptr().cast::<u8>()).unwrap();
        // SAFETY: as above; the first block is not looked at any more.
        let (copy, mut cell) = unsafe {
            copy_with_expire_meta(at, entry, other);
            (EntryRef::from_ptr(at), EntryCell::from_ptr(at))
        };
        assert_eq!((copy.key(), copy.expire_meta(), copy.access(), copy.block_len()), (key, other, 7, size));
        check(copy.view());
        drop(cell.take_external());
    }

    #[test]
    fn entry_round_trips_every_string_encoding() {
        let long_key = vec![b'k'; 300];
        let meta = Some(ExpireMeta { expire_at: Millis(1_795_000_000_123), record: 0xBEEF });
        for key in [b"".as_slice(), b"key", &long_key] {
            for meta in [None, meta, Some(ExpireMeta { expire_at: Millis(i64::MIN), record: 1 })] {
                round_trip(key, meta, || NewValue::Int(i64::MIN), |v| assert!(matches!(v, View::Int(i64::MIN))));
                for len in [0usize, 1, 255, 256, INLINE_MAX, INLINE_MAX + 1] {
                    let bytes: &'static [u8] = vec![b'v'; len].leak();
                    round_trip(
                        key,
                        meta,
                        || NewValue::Bytes(bytes),
                        |v| assert!(matches!(v, View::Str(s) if s == bytes)),
                    );
                    round_trip(
                        key,
                        meta,
                        || NewValue::Owned(bytes.to_vec()),
                        |v| assert!(matches!(v, View::Str(s) if s == bytes)),
                    );
                }
            }
        }
    }

    #[test]
    fn entry_sizes_match_the_module_docs() {
        let key = [b'k'; 16];
        assert_eq!(encoded_len(&key, false, &NewValue::Int(1)), 29);
        assert_eq!(encoded_len(&key, false, &NewValue::Bytes(&[0; 64])), 86);
        assert_eq!(encoded_len(&key, true, &NewValue::Bytes(&[0; 64])), 96);
    }
}
