//! The byte layout of an entry: a key, its metadata and its value in one heap block.
//!
//! [`super::entries`] owns the blocks.
//!
//! ```text
//! byte 0      flags: kind (0..7), has TTL (bit 3), long key (bit 4), long value (bit 5), kind-specific (bit 6)
//! bytes 1..4  together with bit 7 of byte 0: the 25 access bits for LRU or LFU (see `access`)
//! [10 bytes]  only if the key has a TTL: expire time in ms (8), id of its timing wheel record (2)
//! 1 | 4       key length
//! n           key
//! value       Int:    8 bytes, an i64
//!             Inline: 1 | 4 bytes of length, the bytes; bit 6 marks a compressed string (see `value::compression`)
//!             Raw:    24 bytes, `BufferParts`: a string that is large or was edited in place (bit 6)
//!             Object: 8 bytes, a Box<Value>; with bit 6, a compressed collection instead: 1 | 4 bytes of length, the
//!                     compressed bytes, and one byte for its InlineEncoding
//!             Small:  1 | 4 bytes of length, the bytes of a small list, set, hash or sorted set (InlineEncoding);
//!                     bit 6 marks a set that is an intset, a hash with field TTLs, an array (with the kind of a
//!                     sorted set), or a value of a module type (with the kind of a list)
//! ```
//!
//! A 16-byte key takes 29 bytes with an integer value and 86 with a 64-byte string (96 with a TTL). Block sizes are
//! multiples of 8. Numbers are stored unaligned. Strings edited in place (APPEND, SETRANGE) report the encoding `raw`
//! regardless of length, as in Redis 7.0.
//!
//! Counterpart in C Redis: `dictEntry` + `sds` key + `robj` + the `expires` dict, which are four allocations.
#![allow(unsafe_code)]

mod buffer;

use std::ptr::NonNull;

use redstart_base::copy;
use redstart_base::millis::Millis;
use redstart_base::num::{self, IntBuf};
use redstart_base::shared_bytes::SharedBytes;

use self::buffer::{BufferParts, RAW_PARTS};
use super::entries::compression::{CompressedBytes, Compression};
use crate::ds::arena::DefragContext;
use crate::ds::blocks::{Blocks, SMALL_MAX};
use crate::ds::table::prefetch;
use crate::value::compression::plain_len;
use crate::value::{InlineEncoding, Typed, Value, ValueRef};

pub use crate::value::View;

const KIND: u8 = 0b0000_0111;
const HAS_TTL: u8 = 1 << 3;
const LONG_KEY: u8 = 1 << 4;
const LONG_VALUE: u8 = 1 << 5;
const GROWN: u8 = 1 << 6;
/// The flags take this many bits of an entry's first four bytes, and the access bits take the rest.
const FLAG_BITS: u32 = 7;

const INT: u8 = 0;
const INLINE: u8 = 1;
const RAW: u8 = 2;
const OBJECT: u8 = 3;
const LIST: u8 = 4;
const SET: u8 = 5;
const HASH: u8 = 6;
const ZSET: u8 = 7;
/// Entry flag that marks a set stored as an intset. Shares its bit with `GROWN`, which only raw strings use.
const INTS: u8 = GROWN;
/// Entry flag that marks a hash stored as (field, value, expire time) triples. Shares its bit with `GROWN`, which only
/// raw strings use.
const FIELD_TTLS: u8 = GROWN;
/// Entry flag that turns the kind `LIST` into an inline value of a module type.
const MODULE: u8 = GROWN;
/// Entry flag that turns the kind `ZSET` into an inline array.
const ARRAY: u8 = GROWN;
/// Entry flag that turns the kind `INLINE` into a compressed string, and `OBJECT` into a compressed collection.
const COMPRESSED: u8 = GROWN;

const HEAD: usize = 4;
const EXPIRE_META_LEN: usize = 10;
/// The maximum length of a string stored inside the entry. Longer strings get their own buffer.
pub(super) const INLINE_MAX: usize = 4096;
/// The maximum length of a string whose encoding is reported as `embstr`.
pub(super) const EMBSTR_MAX: usize = 44;
/// The maximum size in bytes of a collection stored inside the entry. Kept small because every modification copies the
/// collection out and back.
const SMALL_VALUE_MAX: usize = 512;

/// A value to be stored in an entry.
pub enum NewValue<'a> {
    Int(i64),
    /// A string to copy. It gets its own buffer if it is longer than `INLINE_MAX`.
    Bytes(&'a [u8]),
    /// A string whose buffer is moved into the entry.
    Owned(Vec<u8>),
    /// A large string whose buffer no other key holds. The entry takes this reference.
    Shared(SharedBytes),
    /// A compressed value, which is stored inside the entry whatever its length.
    Compressed(CompressedBytes<'a>),
    /// The encoded bytes of a collection that is small enough to store inline.
    Small(InlineEncoding, &'a [u8]),
    /// A collection, which is copied into the entry if it is small enough.
    Object(Box<Value>),
}

/// Returns the inline representation of a value, if it is small enough to store in the entry.
fn small(value: &Value) -> Option<(InlineEncoding, &[u8])> {
    value.as_inline().filter(|(_, bytes)| NewValue::fits(bytes))
}

impl NewValue<'_> {
    /// Wraps a collection or a value of a module type.
    pub fn of(value: impl Typed) -> NewValue<'static> {
        NewValue::Object(Box::new(value.into_value()))
    }

    /// Returns true if a collection with these encoded bytes is small enough to store inline.
    pub fn fits(bytes: &[u8]) -> bool {
        bytes.len() <= SMALL_VALUE_MAX
    }

    /// Returns true if an entry with this value owns memory outside its block.
    pub(super) fn owns_external(&self) -> bool {
        match self {
            NewValue::Int(_) | NewValue::Compressed(_) | NewValue::Small(..) => false,
            NewValue::Bytes(bytes) => bytes.len() > INLINE_MAX,
            NewValue::Owned(_) | NewValue::Shared(_) => true,
            NewValue::Object(value) => small(value).is_none(),
        }
    }

    #[inline]
    pub(super) fn is_array(&self) -> bool {
        match self {
            NewValue::Small(encoding, _) => *encoding == InlineEncoding::Array,
            NewValue::Object(value) => matches!(**value, Value::Array(_)),
            _ => false,
        }
    }

    /// See [`ModuleValue::is_indexed`](crate::value::module::ModuleValue::is_indexed).
    #[inline]
    pub(super) fn is_indexed(&self) -> bool {
        matches!(self, NewValue::Object(value) if matches!(&**value, Value::Module(value) if value.0.is_indexed()))
    }

    /// Returns the value's allocated but unused bytes. See [`Value::spare_bytes`].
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
        InlineEncoding::Array => ZSET | ARRAY,
        InlineEncoding::Module => LIST | MODULE,
    }
}

/// The heap allocations of a value that was removed from its entry.
pub enum RemovedValue {
    /// The value was stored entirely inside the entry's block.
    Plain,
    Buffer(Vec<u8>),
    Shared(SharedBytes),
    Object(Box<Value>),
}

/// A key's expire time and the id of its timing wheel record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpireMeta {
    pub(crate) expire_at: Millis,
    pub(crate) record: u16,
}

impl ExpireMeta {
    fn to_bytes(self) -> [u8; EXPIRE_META_LEN] {
        let mut bytes = [0; EXPIRE_META_LEN];
        bytes[..8].copy_from_slice(&self.expire_at.0.to_ne_bytes());
        bytes[8..].copy_from_slice(&self.record.to_ne_bytes());
        bytes
    }
}

/// Space for the bytes of a value that its entry stores as an integer or compressed.
#[derive(Default)]
pub struct ValueBuf {
    digits: IntBuf,
    decompressed: Vec<u8>,
}

impl ValueBuf {
    #[inline(always)]
    pub fn new() -> ValueBuf {
        ValueBuf::default()
    }
}

/// A read-only entry, borrowed from the [`super::entries::Entries`] that owns it.
#[derive(Clone, Copy)]
pub struct EntryRef<'a> {
    at: NonNull<u8>,
    /// The dictionaries of the entry's database.
    compression: &'a Option<Box<Compression>>,
}

impl<'a> EntryRef<'a> {
    /// # Safety
    /// `at` must point to a block initialised by [`write`](fn@write) that is neither freed nor modified during `'a`.
    #[inline]
    pub(super) unsafe fn new(at: NonNull<u8>, compression: &'a Option<Box<Compression>>) -> EntryRef<'a> {
        EntryRef { at, compression }
    }

    /// Returns an entry whose value cannot be decompressed, for code that needs only its layout.
    ///
    /// # Safety
    /// Same as for [`EntryRef::new`].
    #[inline]
    pub(super) unsafe fn from_ptr(at: NonNull<u8>) -> EntryRef<'a> {
        EntryRef { at, compression: &None }
    }

    #[inline]
    fn flags(self) -> u8 {
        // SAFETY: the constructors require a valid entry, and byte 0 holds its flags.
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

    /// Returns the offset and length of the key.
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

    /// Returns the value. A compressed value is decompressed into `buf`.
    #[inline(always)]
    pub fn view<'b>(self, buf: &'b mut ValueBuf) -> View<'b>
    where
        'a: 'b,
    {
        self.view_in(&mut buf.decompressed)
    }

    #[inline(always)]
    fn view_in<'b>(self, decompressed: &'b mut Vec<u8>) -> View<'b>
    where
        'a: 'b,
    {
        match self.stored_view() {
            Some(view) => view,
            None => {
                *decompressed = self.decompress();
                self.view_of_decompressed(decompressed)
            }
        }
    }

    #[inline(always)]
    fn view_of_decompressed(self, bytes: &[u8]) -> View<'_> {
        match self.compressed_encoding() {
            Some(encoding) => View::Object(ValueRef::from_inline(encoding, bytes)),
            None => View::Str(bytes),
        }
    }

    /// Returns the uncompressed bytes. Panics unless the value is compressed.
    #[inline(never)]
    pub(super) fn decompress(self) -> Vec<u8> {
        let stored = self.compressed().expect("the value is compressed");
        self.compression.as_ref().expect("a compressed value has a dictionary").compressor.decompress(stored)
    }

    /// Returns the bytes of a string, or `None` for another type. An integer is formatted into `buf`.
    #[inline]
    pub fn string<'b>(self, buf: &'b mut ValueBuf) -> Option<&'b [u8]>
    where
        'a: 'b,
    {
        match self.view_in(&mut buf.decompressed) {
            View::Int(i) => Some(num::format_i64(i, &mut buf.digits)),
            View::Str(bytes) => Some(bytes),
            View::Object(_) => None,
        }
    }

    /// Returns the length of a string, or `None` for another type.
    #[inline]
    pub(crate) fn string_len(self) -> Option<usize> {
        match self.stored_view() {
            Some(View::Int(i)) => Some(num::digits10_i64(i)),
            Some(View::Str(bytes)) => Some(bytes.len()),
            None if self.is_string() => self.compressed().map(plain_len),
            Some(View::Object(_)) | None => None,
        }
    }

    /// Returns the value unless it is a string. A compressed value is decompressed into `buf`.
    #[inline(always)]
    pub fn collection<'b>(self, buf: &'b mut ValueBuf) -> Option<ValueRef<'b>>
    where
        'a: 'b,
    {
        if self.is_string() {
            return None;
        }
        if let View::Object(value) = self.view(buf) { Some(value) } else { None }
    }

    /// Like [`EntryRef::collection`], but returns `None` for a compressed value. Suits a caller that needs neither JSON
    /// documents nor hashes without field TTLs.
    #[inline(always)]
    pub fn uncompressed_collection(self) -> Option<ValueRef<'a>> {
        if let Some(View::Object(value)) = self.stored_view() { Some(value) } else { None }
    }

    /// Like [`EntryRef::collection`], for an entry on which `EntryMut::fill_read_buffer` has just been called.
    #[inline(always)]
    pub(super) fn buffered_collection(self) -> Option<ValueRef<'a>> {
        match self.stored_view() {
            Some(View::Object(value)) => Some(value),
            Some(_) => None,
            None => Some(ValueRef::from_inline(self.compressed_encoding()?, &self.compression.as_ref()?.read_buffer)),
        }
    }

    /// Returns the value if it is a string in a buffer of its own.
    pub fn string_buffer(self) -> Option<&'a [u8]> {
        match self.stored_view() {
            Some(View::Str(bytes)) if self.kind() == RAW => Some(bytes),
            _ => None,
        }
    }

    /// Returns true if the value is a `Box<Value>`.
    #[inline(always)]
    fn is_object(self) -> bool {
        self.flags() & (KIND | COMPRESSED) == OBJECT
    }

    /// Returns the compressor's output if the value is compressed.
    #[inline]
    pub(super) fn compressed(self) -> Option<&'a [u8]> {
        (self.flags() & COMPRESSED != 0 && matches!(self.kind(), INLINE | OBJECT)).then(|| {
            let (at, len) = self.inline_span();
            self.slice(at, len - usize::from(self.kind() == OBJECT))
        })
    }

    /// Returns the encoding of the uncompressed bytes if the value is a compressed collection.
    #[inline]
    pub(super) fn compressed_encoding(self) -> Option<InlineEncoding> {
        (self.flags() & (KIND | COMPRESSED) == OBJECT | COMPRESSED).then(|| {
            let [last] = self.load(self.block_len() - 1);
            if last == InlineEncoding::Hash as u8 { InlineEncoding::Hash } else { InlineEncoding::Module }
        })
    }

    /// Returns a decompressed copy of the value if it is a compressed collection.
    pub(crate) fn decompressed_collection(self) -> Option<Value> {
        Some(Value::from_inline(self.compressed_encoding()?, self.decompress()))
    }

    /// Returns the value unless it is compressed.
    #[inline(always)]
    pub(super) fn stored_view(self) -> Option<View<'a>> {
        Some(match self.kind() {
            INT => View::Int(i64::from_ne_bytes(self.load(self.value_at()))),
            INLINE if self.flags() & COMPRESSED != 0 => return None,
            INLINE => {
                let (at, len) = self.inline_span();
                View::Str(self.slice(at, len))
            }
            RAW => {
                let parts = self.raw_parts();
                // SAFETY: the parts are those of a live buffer that this entry holds.
                View::Str(unsafe { std::slice::from_raw_parts(parts.address, parts.len) })
            }
            OBJECT => View::Object(self.object()?.as_ref()),
            _ => {
                let (encoding, bytes) = self.small().expect("the remaining kinds are inline collections");
                View::Object(ValueRef::from_inline(encoding, bytes))
            }
        })
    }

    /// Returns the value if it is a heap-allocated collection.
    #[inline]
    pub fn object(self) -> Option<&'a Value> {
        // SAFETY: an Object entry holds the pointer of a live Box<Value> that it owns.
        self.is_object().then(|| unsafe { &*self.object_ptr() })
    }

    /// Returns the encoding and bytes of the value if it is an inline collection.
    #[inline]
    pub(crate) fn small(self) -> Option<(InlineEncoding, &'a [u8])> {
        let flags = self.flags();
        let encoding = match flags & KIND {
            LIST if flags & MODULE != 0 => InlineEncoding::Module,
            LIST => InlineEncoding::List,
            SET if flags & INTS != 0 => InlineEncoding::Ints,
            SET => InlineEncoding::Set,
            HASH if flags & FIELD_TTLS != 0 => InlineEncoding::ListpackEx,
            HASH => InlineEncoding::Hash,
            ZSET if flags & ARRAY != 0 => InlineEncoding::Array,
            ZSET => InlineEncoding::Zset,
            _ => return None,
        };
        let (at, len) = self.inline_span();
        Some((encoding, self.slice(at, len)))
    }

    /// Returns a new reference to the value's buffer if the value is a string in a shared buffer.
    pub(crate) fn shared_string(self) -> Option<SharedBytes> {
        let parts = (self.kind() == RAW).then(|| self.raw_parts())?;
        // SAFETY: the parts belong to this entry, which is not modified while it is borrowed.
        unsafe { parts.shared() }.map(|shared| SharedBytes::clone(&shared))
    }

    #[inline]
    fn raw_parts(self) -> BufferParts {
        let at = self.value_at();
        BufferParts::from_words([0, 8, 16].map(|offset| u64::from_ne_bytes(self.load(at + offset))))
    }

    fn object_ptr(self) -> *mut Value {
        u64::from_ne_bytes(self.load(self.value_at())) as usize as *mut Value
    }

    #[inline]
    pub(crate) fn expire_meta(self) -> Option<ExpireMeta> {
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

    /// Returns the access bits, which [`super::AccessClock`] interprets.
    #[inline]
    pub fn access(self) -> u32 {
        u32::from_le_bytes(self.load(0)) >> FLAG_BITS
    }

    /// Returns the entry's address, for DEBUG OBJECT. It stays the same as long as only numeric fields change.
    pub fn address(self) -> usize {
        self.at.as_ptr() as usize
    }

    pub fn is_string(self) -> bool {
        self.kind() < OBJECT
    }

    #[inline]
    pub(super) fn is_array(self) -> bool {
        self.flags() & (KIND | ARRAY) == ZSET | ARRAY || matches!(self.object(), Some(Value::Array(_)))
    }

    /// Returns the name reported by OBJECT ENCODING.
    pub fn encoding(self) -> &'static str {
        let is_edited = self.flags() & (KIND | GROWN) == RAW | GROWN;
        match self.collection(&mut ValueBuf::new()) {
            Some(value) => value.encoding(),
            None if self.kind() == INT => "int",
            None if self.string_len() <= Some(EMBSTR_MAX) && !is_edited => "embstr",
            None => "raw",
        }
    }

    /// Returns the name reported by TYPE.
    pub fn type_name(self) -> &'static str {
        if self.compressed_encoding() == Some(InlineEncoding::Hash) {
            return "hash";
        }
        self.collection(&mut ValueBuf::new()).map_or("string", ValueRef::type_name)
    }

    /// Returns the size of the entry's block in bytes, rounded up to its size class.
    pub fn block_size(self) -> usize {
        Blocks::class_size(self.block_len())
    }

    /// Returns the length of the entry in bytes, before rounding to a size class.
    #[inline]
    pub(super) fn block_len(self) -> usize {
        match self.kind() {
            INT => self.value_at() + 8,
            OBJECT if self.is_object() => self.value_at() + 8,
            RAW => self.value_at() + RAW_PARTS,
            _ => {
                let (at, len) = self.inline_span();
                at + len
            }
        }
    }

    /// Prefetches the entry's block, or its beginning if the block is long. The CPU itself prefetches the rest of a long
    /// sequential read.
    #[inline]
    pub(super) fn prefetch(self) {
        const CACHE_LINE: usize = 64;
        let (start, len) = (self.address(), self.block_len().min(8 * CACHE_LINE));
        for line in start / CACHE_LINE + 1..(start + len).div_ceil(CACHE_LINE) {
            prefetch((line * CACHE_LINE) as u64);
        }
    }

    /// Returns the heap bytes that the entry owns outside its block.
    pub fn external_len(self) -> usize {
        match self.kind() {
            // SAFETY: the parts belong to this live entry.
            RAW => unsafe { self.raw_parts().capacity() },
            _ => self.object().map_or(0, Value::memory),
        }
    }
}

/// Returns the first bytes of an entry with these flags and access bits.
#[inline]
fn head(flags: u8, access: u32) -> [u8; HEAD] {
    (u32::from(flags) & ((1 << FLAG_BITS) - 1) | access << FLAG_BITS).to_le_bytes()
}

#[inline]
fn len_field(len: usize) -> usize {
    if len <= u8::MAX as usize { 1 } else { 4 }
}

/// Returns the number of bytes needed for an entry with this content.
pub(super) fn encoded_len(key: &[u8], has_ttl: bool, value: &NewValue<'_>) -> usize {
    let head = HEAD + if has_ttl { EXPIRE_META_LEN } else { 0 } + len_field(key.len()) + key.len();
    head + match value {
        NewValue::Int(_) => 8,
        NewValue::Bytes(b) if b.len() <= INLINE_MAX => len_field(b.len()) + b.len(),
        NewValue::Bytes(_) | NewValue::Owned(_) | NewValue::Shared(_) => RAW_PARTS,
        NewValue::Compressed(stored) => len_field(stored.get().len()) + stored.get().len(),
        NewValue::Small(_, bytes) => len_field(bytes.len()) + bytes.len(),
        NewValue::Object(value) => small(value).map_or(8, |(_, bytes)| len_field(bytes.len()) + bytes.len()),
    }
}

/// A cursor that writes sequentially into a block.
struct BlockWriter(*mut u8);

impl BlockWriter {
    /// # Safety
    /// The block must have room for `bytes` at the cursor, and must not overlap `bytes`.
    #[inline]
    unsafe fn put(&mut self, bytes: &[u8]) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.0, bytes.len());
            self.0 = self.0.add(bytes.len());
        }
    }

    /// Like `put`, for data that may be several kilobytes long. See [`copy::pieces`].
    ///
    /// # Safety
    /// Same as for `put`.
    #[inline(never)]
    unsafe fn put_long(&mut self, bytes: &[u8]) {
        // SAFETY: guaranteed by the caller.
        copy::pieces(bytes, self.0).for_each(|piece| unsafe { self.put(piece) });
    }

    /// # Safety
    /// Same as for `put`, and the block must also have room for the length prefix.
    #[inline]
    unsafe fn put_length_prefixed(&mut self, bytes: &[u8]) {
        // SAFETY: guaranteed by the caller.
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

/// Writes an entry into a block.
///
/// # Safety
/// `at` must be writable for `encoded_len` bytes and must overlap neither `key` nor the value's bytes.
#[inline]
pub(super) unsafe fn write(at: NonNull<u8>, key: &[u8], meta: Option<ExpireMeta>, access: u32, value: NewValue<'_>) {
    let long = |bytes: &[u8]| if bytes.len() > u8::MAX as usize { LONG_VALUE } else { 0 };
    let kind = match &value {
        NewValue::Int(_) => INT,
        NewValue::Bytes(b) if b.len() <= INLINE_MAX => INLINE | long(b),
        NewValue::Bytes(_) | NewValue::Shared(_) => RAW,
        NewValue::Owned(_) => RAW | GROWN,
        NewValue::Compressed(stored) if stored.is_collection() => OBJECT | COMPRESSED | long(stored.get()),
        NewValue::Compressed(stored) => INLINE | COMPRESSED | long(stored.get()),
        NewValue::Small(encoding, bytes) => small_kind(*encoding) | long(bytes),
        NewValue::Object(value) => small(value).map_or(OBJECT, |(encoding, bytes)| small_kind(encoding) | long(bytes)),
    };
    let flags =
        kind | if meta.is_some() { HAS_TTL } else { 0 } | if key.len() > u8::MAX as usize { LONG_KEY } else { 0 };
    let mut writer = BlockWriter(at.as_ptr());
    // SAFETY: the fields add up to `encoded_len` bytes, which the caller guarantees are writable.
    unsafe {
        writer.put(&head(flags, access));
        if let Some(meta) = meta {
            writer.put(&meta.to_bytes());
        }
        writer.put_length_prefixed(key);
        match value {
            NewValue::Int(i) => writer.put(&i.to_ne_bytes()),
            NewValue::Bytes(b) if b.len() <= INLINE_MAX => writer.put_length_prefixed(b),
            NewValue::Bytes(b) => put_parts(&mut writer, BufferParts::of_vec(b.to_vec())),
            NewValue::Owned(v) => put_parts(&mut writer, BufferParts::of_vec(v)),
            NewValue::Shared(shared) => put_parts(&mut writer, BufferParts::of_shared(shared)),
            NewValue::Compressed(stored) => writer.put_length_prefixed(stored.get()),
            NewValue::Small(_, bytes) => writer.put_length_prefixed(bytes),
            NewValue::Object(mut o) => match small(&o) {
                Some((_, bytes)) => writer.put_length_prefixed(bytes),
                None => {
                    o.shrink();
                    writer.put(&(Box::into_raw(o) as u64).to_ne_bytes());
                }
            },
        }
    }
}

/// Returns the length that the entry would have with `meta` as its expiry metadata.
pub(super) fn len_with_expire_meta(entry: EntryRef<'_>, meta: Option<ExpireMeta>) -> usize {
    entry.block_len() - entry.expire_meta_len() + if meta.is_some() { EXPIRE_META_LEN } else { 0 }
}

/// Copies an entry into a block, replacing or removing its expiry metadata. The copy takes ownership of the entry's
/// external allocations.
///
/// # Safety
/// `at` must be writable for `len_with_expire_meta` bytes and must not overlap `from`. The caller must free the block
/// of `from` afterwards.
pub(super) unsafe fn copy_with_expire_meta(at: NonNull<u8>, from: EntryRef<'_>, meta: Option<ExpireMeta>) {
    let flags = from.flags() & !HAS_TTL | if meta.is_some() { HAS_TTL } else { 0 };
    let key_offset = HEAD + from.expire_meta_len();
    let mut writer = BlockWriter(at.as_ptr());
    // SAFETY: the fields add up to the length that the caller guarantees is writable.
    unsafe {
        writer.put(&head(flags, from.access()));
        if let Some(meta) = meta {
            writer.put(&meta.to_bytes());
        }
        writer.put_long(from.slice(key_offset, from.block_len() - key_offset));
    }
}

/// # Safety
/// Same as for `BlockWriter::put`, for 24 bytes.
unsafe fn put_parts(writer: &mut BlockWriter, parts: BufferParts) {
    for word in parts.to_words() {
        // SAFETY: guaranteed by the caller.
        unsafe { writer.put(&word.to_ne_bytes()) };
    }
}

/// Write access to an entry's fixed-size fields, for the owner of its block.
pub(super) struct EntryCell(NonNull<u8>);

impl EntryCell {
    /// # Safety
    /// Same as for [`EntryRef::new`], and nothing else may read the entry while the cell exists.
    pub(super) unsafe fn from_ptr(at: NonNull<u8>) -> EntryCell {
        EntryCell(at)
    }

    #[inline]
    fn entry(&self) -> EntryRef<'_> {
        // SAFETY: guaranteed by the caller of `from_ptr`.
        unsafe { EntryRef::from_ptr(self.0) }
    }

    #[inline]
    fn store(&mut self, offset: usize, bytes: &[u8]) {
        // SAFETY: callers pass the offsets of existing fields, and the cell has exclusive access to the entry.
        unsafe { BlockWriter(self.0.add(offset).as_ptr()).put(bytes) };
    }

    #[inline]
    pub(super) fn set_access(&mut self, access: u32) {
        let flags = self.entry().flags();
        self.store(0, &head(flags, access));
    }

    /// Overwrites the expiry metadata. Panics if the entry has no TTL.
    #[inline]
    pub(super) fn set_expire_meta(&mut self, meta: ExpireMeta) {
        assert!(self.entry().flags() & HAS_TTL != 0, "the entry has an expiry metadata field");
        self.store(HEAD, &meta.to_bytes());
    }

    /// Overwrites an integer value in place. Returns false if the value is not an integer.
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

    /// Edits the buffer of a raw string in place and sets the `GROWN` flag, which marks the string as edited. Returns
    /// `None` for other kinds of value.
    pub(super) fn edit_buffer<R>(&mut self, edit: impl FnOnce(&mut Vec<u8>) -> R) -> Option<R> {
        let entry = self.entry();
        if entry.kind() != RAW {
            return None;
        }
        let (at, flags) = (entry.value_at(), entry.flags() | GROWN);
        // SAFETY: the parts belong to this entry. The entry keeps the old parts while `edit` runs, but a panic aborts
        // the process in the release profile, so they are never used twice.
        let (parts, result) = unsafe { entry.raw_parts().edit(edit) };
        let mut writer = BlockWriter(self.0.as_ptr().wrapping_add(at));
        // SAFETY: the new parts overwrite the old ones in place.
        unsafe { put_parts(&mut writer, parts) };
        self.store(0, &[flags]);
        Some(result)
    }

    /// Like [`EntryCell::edit_buffer`], but does not mark the string as edited, and skips a buffer that replies refer to.
    pub(super) fn with_unshared_buffer<R>(&mut self, visit: impl FnOnce(&mut Vec<u8>) -> R) -> Option<R> {
        let entry = self.entry();
        // SAFETY: the parts belong to this live entry.
        if entry.kind() != RAW || unsafe { entry.raw_parts().shared() }.is_some_and(|shared| !shared.is_unique()) {
            return None;
        }
        let flags = entry.flags();
        let result = self.edit_buffer(visit);
        self.store(0, &[flags]);
        result
    }

    pub(super) fn object_mut(&mut self) -> Option<&mut Value> {
        let entry = self.entry();
        // SAFETY: the entry owns the `Box`, and the cell has exclusive access to the entry.
        entry.is_object().then(|| unsafe { &mut *entry.object_ptr() })
    }

    /// Moves the `Value` of a collection outside the entry to a new block.
    pub(super) fn reallocate_object_box(&mut self, moves: &mut DefragContext) {
        let entry = self.entry();
        if entry.is_object() {
            // SAFETY: the entry owns the `Box`, and gets it back below.
            let (at, mut value) = (entry.value_at(), unsafe { Box::from_raw(entry.object_ptr()) });
            moves.reallocate_box(&mut value);
            self.store(at, &(Box::into_raw(value) as u64).to_ne_bytes());
        }
    }

    /// Takes ownership of the allocations outside the block. The entry is invalid afterwards: its block may only be
    /// freed or rewritten.
    pub(super) fn take_external(&mut self) -> RemovedValue {
        let entry = self.entry();
        match entry.kind() {
            // SAFETY: the parts belonged to this entry, which is not read again.
            RAW => unsafe { entry.raw_parts().into_removed() },
            // SAFETY: the entry owned this `Box` and is not read again.
            OBJECT if entry.is_object() => RemovedValue::Object(unsafe { Box::from_raw(entry.object_ptr()) }),
            _ => RemovedValue::Plain,
        }
    }
}

/// Overwrites the value in place if both the old and the new value are stored inline and the block's size class stays
/// the same. Returns true on success.
///
/// # Safety
/// `at` must point to an exclusively borrowed entry in a block of `capacity` bytes, and `value` must not overlap it.
#[inline]
pub(super) unsafe fn overwrite_plain(at: NonNull<u8>, capacity: usize, access: u32, value: &NewValue<'_>) -> bool {
    // SAFETY: guaranteed by the caller.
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
    // Freeing a block derives its size class from the entry's length, so the new length must stay in the same size
    // class. For a large block, the class is its exact size.
    let same_class = if capacity <= SMALL_MAX { total <= capacity && total + 8 > capacity } else { total == capacity };
    if !same_class {
        return false;
    }
    // SAFETY: `total` bytes fit the block.
    unsafe {
        BlockWriter(at.as_ptr()).put(&head(keep | kind, access));
        let mut writer = BlockWriter(at.add(value_at).as_ptr());
        match value {
            NewValue::Int(i) => writer.put(&i.to_ne_bytes()),
            NewValue::Bytes(b) | NewValue::Small(_, b) => writer.put_length_prefixed(b),
            _ => unreachable!("other variants returned early"),
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
        // SAFETY: the block is large enough and exclusively owned.
        let (entry, mut cell) = unsafe {
            write(at, key, meta, 0xABCDEF, value());
            (EntryRef::from_ptr(at), EntryCell::from_ptr(at))
        };
        assert_eq!((entry.key(), entry.expire_meta(), entry.access()), (key, meta, 0xABCDEF));
        assert_eq!(entry.block_len(), size);
        check(entry.view(&mut ValueBuf::new()));
        cell.set_access(7);
        assert_eq!((entry.access(), entry.expire_meta()), (7, meta));
        // Adding or removing the TTL leaves all other fields unchanged.
        let other = if meta.is_some() { None } else { Some(ExpireMeta { expire_at: Millis(5), record: 9 }) };
        let size = len_with_expire_meta(entry, other);
        let mut block = vec![0u64; size.div_ceil(8)];
        let at = NonNull::new(block.as_mut_ptr().cast::<u8>()).unwrap();
        // SAFETY: the block is large enough and exclusively owned, and the first block is not read again.
        let (copy, mut cell) = unsafe {
            copy_with_expire_meta(at, entry, other);
            (EntryRef::from_ptr(at), EntryCell::from_ptr(at))
        };
        assert_eq!((copy.key(), copy.expire_meta(), copy.access(), copy.block_len()), (key, other, 7, size));
        check(copy.view(&mut ValueBuf::new()));
        drop(cell.take_external());
    }

    #[test]
    fn entry_round_trips_every_string_encoding() {
        let long_key = vec![b'k'; 300];
        let meta = Some(ExpireMeta { expire_at: Millis(1_795_000_000_123), record: 0xBEEF });
        for key in [b"".as_slice(), b"key", &long_key] {
            for meta in [None, meta, Some(ExpireMeta { expire_at: Millis(i64::MIN), record: 1 })] {
                round_trip(key, meta, || NewValue::Int(i64::MIN), |v| assert_matches!(v, View::Int(i64::MIN)));
                for len in [0usize, 1, 255, 256, INLINE_MAX, INLINE_MAX + 1] {
                    let bytes: &'static [u8] = vec![b'v'; len].leak();
                    round_trip(
                        key,
                        meta,
                        || NewValue::Bytes(bytes),
                        |v| assert_matches!(v, View::Str(s) if s == bytes),
                    );
                    round_trip(
                        key,
                        meta,
                        || NewValue::Owned(bytes.to_vec()),
                        |v| assert_matches!(v, View::Str(s) if s == bytes),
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
