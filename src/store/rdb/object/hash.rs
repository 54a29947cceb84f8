//! Decoding of hashes: string pairs, zipmaps, ziplists and listpacks, and the hashes with field TTLs of Redis 7.4 and
//! Valkey 9.
//!
//! Counterpart in C Redis: the hash branches of `rdbLoadObject`.
//!
//! ```text
//! 24   8 bytes: earliest expire time; length (length: ttl; string: field; string: value)...
//!      ttl is 0 for a field without a TTL, otherwise its expire time minus the earliest, plus 1
//! 25   8 bytes: earliest expire time; string: a listpack of field, value, expire time (0: none)...
//! 22   length (length: expire time, 0: none; string: field; string: value)...     Redis 7.4 pre-release
//! 23   string: a listpack of field, value, expire time (0: none)...               Redis 7.4 pre-release
//! 22   length (string: field; string: value; 8 bytes: expire time, -1: none)...   Valkey
//! ```

use std::io::Read;

use redstart_base::millis::Millis;

use super::{
    DUPLICATE_ELEMENTS, ODD_ELEMENT_COUNT, PackedEncoding, check_element, initial_capacity, listpack, packed_groups,
    packed_pairs, require_unique,
};
use crate::ds::element::Elem;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::packed::ParseResult;
use crate::rdb::source::{Result, Source};
use crate::value::hash::HashBuilder;
use crate::value::{DupFilter, Hash, Limits};

const VALUE: &str = "Hash";

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<Hash> {
    if code == kind::HASH_LISTPACK {
        return from_listpack(source, limits);
    }
    let encoding = match code {
        kind::HASH => {
            let (count, mut field) = (source.count()?, Vec::new());
            let mut hash = HashBuilder::new(initial_capacity(count), limits);
            for _ in 0..count {
                source.string()?.store(&mut field);
                let is_new = hash.add(Elem::Str(&field), source.string()?.as_elem(), None, limits);
                check_element(source, VALUE, require_unique(is_new))?;
            }
            return Ok(hash.finish());
        }
        kind::HASH_ZIPMAP => PackedEncoding::Zipmap,
        _ => PackedEncoding::Ziplist(VALUE),
    };
    let mut hash = HashBuilder::new(0, limits);
    packed_pairs(source, encoding, |field, value| require_unique(hash.add(field, value, None, limits)))?;
    Ok(hash.finish())
}

fn from_listpack<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Hash> {
    let (encoding, mut all_differ) = (PackedEncoding::Listpack(VALUE), true);
    let pack = listpack(source, VALUE, |reader| {
        let mut seen = DupFilter::new(reader.capacity_hint() / 2);
        reader.into_pack(|number, coded| {
            if number % 2 == 0 {
                all_differ &= seen.insert_hash(limits.seed.quick_hash(coded));
            }
        })
    })?;
    if !pack.len().is_multiple_of(2) {
        return encoding.corrupt(source, ODD_ELEMENT_COUNT);
    }
    Hash::from_pairs(pack, all_differ, limits).map_or_else(|| encoding.bad_element(source, DUPLICATE_ELEMENTS), Ok)
}

/// Returns the size limits under which a hash that was saved as a listpack stays a listpack when loaded. Only the entry
/// count is limited, not the length of values.
fn listpack_limits(limits: &Limits) -> Limits {
    Limits { hash_max_listpack_value: usize::MAX, ..*limits }
}

pub(super) fn decode_expiring<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<Hash> {
    // Field expire times are stored relative to `first`, the earliest one: a stored 1 means exactly `first`.
    let first = match code {
        kind::HASH_EXPIRING | kind::HASH_EXPIRING_LISTPACK => i64::from_le_bytes(source.array()?),
        _ => 1,
    };
    if matches!(code, kind::HASH_EXPIRING_LISTPACK | kind::HASH_EXPIRING_ABSOLUTE_LISTPACK) {
        return from_listpack_ex(source, &listpack_limits(limits));
    }
    let mut field = Vec::new();
    let count = source.count()?;
    let mut hash = HashBuilder::new(initial_capacity(count), limits);
    for _ in 0..count {
        let ttl = source.length()?;
        source.string()?.store(&mut field);
        let expire_at = match ttl {
            0 => Ok(None),
            _ => i64::try_from(ttl - 1)
                .ok()
                .and_then(|later| first.checked_add(later))
                .map(Some)
                .ok_or(INVALID_EXPIRE_TIME),
        };
        let value = source.string()?;
        let fault = expire_at.and_then(|at| add(&mut hash, &field, value.as_elem(), at, limits));
        drop(value);
        check_element(source, VALUE, fault)?;
    }
    Ok(hash.finish())
}

pub(super) fn decode_valkey<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Hash> {
    let (mut field, mut value) = (Vec::new(), Vec::new());
    let count = source.count()?;
    let mut hash = HashBuilder::new(initial_capacity(count), limits);
    for _ in 0..count {
        source.string()?.store(&mut field);
        source.string()?.store(&mut value);
        let expire_at = match i64::from_le_bytes(source.array()?) {
            -1 => Ok(None),
            at @ 0.. => Ok(Some(at)),
            _ => Err(INVALID_EXPIRE_TIME),
        };
        let fault = expire_at.and_then(|at| add(&mut hash, &field, Elem::Str(&value), at, limits));
        fault.or_else(|reason| source.fail(Kind::BadValue(reason)))?;
    }
    Ok(hash.finish())
}

const INVALID_EXPIRE_TIME: &str = "an invalid expire time";

fn from_listpack_ex<R: Read>(source: &mut Source<R>, limits: &Limits) -> Result<Hash> {
    let mut hash = HashBuilder::new(0, limits);
    let is_whole = packed_groups(source, PackedEncoding::Listpack(VALUE), |[field, value, at]| {
        let at = at.canonical().as_int().filter(|&at| at >= 0).ok_or(INVALID_EXPIRE_TIME)?;
        require_unique(hash.add(field, value, (at > 0).then_some(Millis(at)), limits))
    })?;
    if is_whole {
        return Ok(hash.finish());
    }
    source.fail(Kind::BadValue("the last field of a hash has no expire time"))
}

fn add(
    hash: &mut HashBuilder,
    field: &[u8],
    value: Elem<'_>,
    expire_at: Option<i64>,
    limits: &Limits,
) -> ParseResult<()> {
    require_unique(hash.add(Elem::Str(field), value, expire_at.map(Millis), limits))
}
