//! Decoding of collections.
//!
//! Supports all current and historical RDB encodings, from plain element sequences to streams of listpacks. Each value
//! chooses its in-memory encoding according to the configured limits.
//!
//! Invariants: a decoded value is non-empty unless it is a stream; an empty collection yields `Decoded::Empty`. Only a
//! bounded amount of memory is reserved for elements that have not been read. Duplicate elements are an error.
//!
//! Counterpart in C Redis: `rdbLoadObject`.

mod array;
mod hash;
mod list;
mod set;
mod stream;
mod template;
#[cfg(test)]
mod tests;
mod zset;

pub(super) use stream::skip as skip_stream;
pub(super) use template::Templates;

use std::io::Read;

use redstart_base::num::MAX_DECIMAL_LEN;

use super::RdbErrorKind as Kind;
use super::format::{Dialect, kind};
use super::input::Observed;
use super::packed;
use super::source::{Result, Source};
use crate::ds::element::Elem;
use crate::ds::listpack::Reader;
use crate::value::{Limits, Typed, Value};

pub(super) enum Decoded {
    Value(Value),
    /// A stream whose stored length differed from its actual number of entries and was corrected.
    Repaired(Value),
    /// An empty collection, which old Redis versions could save.
    Empty,
    /// There is no decoder for this type. No input was consumed.
    Unsupported,
    /// A value of the module type with this name, which is not built in. Only the type id was consumed.
    UnknownModule([u8; 9]),
}

impl Decoded {
    fn of<T: Typed>(value: T) -> Decoded {
        let value = value.into_value();
        if value.should_delete() { Decoded::Empty } else { Decoded::Value(value) }
    }
}

pub(super) fn decode(
    source: &mut Source<Observed<'_>>,
    code: u8,
    dialect: Dialect,
    templates: &Templates,
    limits: &Limits,
) -> Result<Decoded> {
    if dialect == Dialect::Valkey && code > kind::STREAM_3 {
        return Ok(match code {
            kind::HASH_EXPIRING_ABSOLUTE => Decoded::of(hash::decode_valkey(source, limits)?),
            kind::VALKEY_PATH_HASH => return source.fail(Kind::MissingDataType("a path hash of Valkey")),
            _ => Decoded::Unsupported,
        });
    }
    Ok(match code {
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Decoded::of(list::decode(source, code, limits)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => Decoded::of(set::decode(source, code, limits)?),
        kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            Decoded::of(hash::decode(source, code, limits)?)
        }
        kind::HASH_EXPIRING
        | kind::HASH_EXPIRING_LISTPACK
        | kind::HASH_EXPIRING_ABSOLUTE
        | kind::HASH_EXPIRING_ABSOLUTE_LISTPACK => Decoded::of(hash::decode_expiring(source, code, limits)?),
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            Decoded::of(zset::decode(source, code, limits)?)
        }
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            let (stream, is_repaired) = stream::decode(source, code, limits.stream_idmp)?;
            if is_repaired { Decoded::Repaired(stream.into_value()) } else { Decoded::of(stream) }
        }
        kind::HASH_TEMPLATE_LISTPACK..=kind::HASH_TEMPLATE_ARRAY_REF => {
            Decoded::of(template::decode(source, code, templates, limits)?)
        }
        kind::ARRAY => Decoded::of(array::decode(source)?),
        kind::MODULE_2 => super::module::decode(source)?,
        kind::COMPRESSED_BITMAP => return source.fail(Kind::MissingDataType("a compressed bitmap of Redis 8.12")),
        kind::SET_EXPIRING_LISTPACK | kind::SET_EXPIRING => {
            return source.fail(Kind::MissingDataType("a set with member TTLs of Redis 8.12"));
        }
        _ => return Ok(Decoded::Unsupported),
    })
}

/// A compact encoding that packs many elements into one string, with the value's type name for error messages.
#[derive(Clone, Copy)]
enum PackedEncoding {
    Ziplist(&'static str),
    Listpack(&'static str),
    Zipmap,
}

impl PackedEncoding {
    /// Returns the type name and the encoding name for error messages.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            PackedEncoding::Ziplist(value) => (value, "ziplist"),
            PackedEncoding::Listpack(value) => (value, "listpack"),
            PackedEncoding::Zipmap => ("Hash", "Zipmap"),
        }
    }

    fn corrupt<R: Read, T>(self, source: &Source<R>, reason: &'static str) -> Result<T> {
        let (value, encoding) = self.names();
        source.fail(Kind::CorruptEncoding { value, encoding, reason })
    }

    fn bad_element<R: Read, T>(self, source: &Source<R>, reason: &'static str) -> Result<T> {
        let (value, encoding) = self.names();
        source.fail(Kind::BadElements { value, encoding, reason })
    }
}

const DUPLICATE_ELEMENTS: &str = "dup elements";
const ODD_ELEMENT_COUNT: &str = "odd number of elements";

/// Returns an error if an element is a duplicate.
fn require_unique(is_new: bool) -> packed::ParseResult<()> {
    is_new.ok_or(DUPLICATE_ELEMENTS)
}

/// Maximum number of elements to preallocate for, which is about 80 kB of hash table.
const MAX_PREALLOC: u64 = 8192;

/// Returns the capacity to preallocate for a declared element count.
fn initial_capacity(count: u64) -> usize {
    count.min(MAX_PREALLOC) as usize
}

/// Reads a string that holds a listpack, ziplist or other compact encoding, and passes its elements to `each` in groups
/// of `N`. `each` may reject a group. Returns false if the element count is not a multiple of `N`.
fn packed_groups<R: Read, const N: usize>(
    source: &mut Source<R>,
    encoding: PackedEncoding,
    each: impl FnMut([Elem<'_>; N]) -> packed::ParseResult<()>,
) -> Result<bool> {
    let result = parse_groups(source.string()?.bytes(&mut [0; MAX_DECIMAL_LEN]), encoding, each);
    result.map_err(|kind| source.error(kind))
}

/// Like `packed_groups`, for a string that has been read.
fn parse_groups<const N: usize>(
    bytes: &[u8],
    encoding: PackedEncoding,
    mut each: impl FnMut([Elem<'_>; N]) -> packed::ParseResult<()>,
) -> std::result::Result<bool, Kind> {
    let (mut group, mut filled, mut fault) = ([Elem::Int(0); N], 0, Ok(()));
    let push = |element| {
        group[filled] = element;
        filled = (filled + 1) % N;
        if filled == 0 && fault.is_ok() {
            fault = each(group);
        }
    };
    let result = match encoding {
        PackedEncoding::Ziplist(_) => packed::ziplist(bytes, push),
        PackedEncoding::Listpack(_) => packed::listpack(bytes, push),
        PackedEncoding::Zipmap => packed::zipmap(bytes, push),
    };
    let (value, encoding) = encoding.names();
    result.map_err(|reason| Kind::CorruptEncoding { value, encoding, reason })?;
    fault.map_err(|reason| Kind::BadElements { value, encoding, reason })?;
    Ok(filled == 0)
}

/// Reads a listpack with the given function, which must consume all of it.
#[inline(always)]
fn listpack<R: Read, T>(
    source: &mut Source<R>,
    value: &'static str,
    read: impl FnOnce(Reader<'_>) -> packed::ParseResult<T>,
) -> Result<T> {
    let result = Reader::new(source.string()?.bytes(&mut [0; MAX_DECIMAL_LEN])).and_then(read);
    result.or_else(|reason| PackedEncoding::Listpack(value).corrupt(source, reason))
}

/// Reads a listpack or other compact encoding and passes its elements to the callback one at a time. See
/// `packed_groups`.
fn packed_elements<R: Read>(
    source: &mut Source<R>,
    encoding: PackedEncoding,
    mut each: impl FnMut(Elem<'_>) -> packed::ParseResult<()>,
) -> Result<()> {
    packed_groups(source, encoding, |[element]| each(element)).map(drop)
}

/// Reads a listpack or other compact encoding and passes its elements to the callback in pairs. See `packed_groups`.
fn packed_pairs<R: Read>(
    source: &mut Source<R>,
    encoding: PackedEncoding,
    mut each: impl FnMut(Elem<'_>, Elem<'_>) -> packed::ParseResult<()>,
) -> Result<()> {
    if packed_groups(source, encoding, |[first, second]| each(first, second))? {
        return Ok(());
    }
    encoding.corrupt(source, ODD_ELEMENT_COUNT)
}

/// Reads `count` strings and passes each one to `each`.
fn each_string<R: Read>(
    source: &mut Source<R>,
    count: u64,
    value: &'static str,
    mut each: impl FnMut(&[u8]) -> packed::ParseResult<()>,
) -> Result<()> {
    let mut digits = [0; MAX_DECIMAL_LEN];
    for _ in 0..count {
        let fault = each(source.string()?.bytes(&mut digits));
        check_element(source, value, fault)?;
    }
    Ok(())
}

/// Converts the error for an invalid element, such as a duplicate, into an `RdbError`. For collections that are stored
/// element by element.
fn check_element<R: Read>(source: &Source<R>, value: &'static str, fault: packed::ParseResult<()>) -> Result<()> {
    fault.or_else(|reason| source.fail(Kind::BadElements { value, encoding: "value", reason }))
}
