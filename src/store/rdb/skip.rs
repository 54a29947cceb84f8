//! Skipping of values, and of the data of modules that are not built in.
//!
//! Finds the end of a value without decoding it, so that a check can continue after it.
//!
//! Counterpart in C Redis: `rdbLoadCheckModuleValue`.

use std::io::Read;

use super::RdbErrorKind as Kind;
use super::format::{Dialect, kind, module};
use super::object::skip_stream;
use super::source::{Result, Source};

const F64_BYTES: u64 = 8;
const F32_BYTES: u64 = 4;
const TIME_BYTES: u64 = 8;

/// A function that skips a value, given its type.
type SkipValue<R> = fn(&mut Source<R>, u8) -> Result<()>;

/// Returns the function that skips a value of the type `code`, or `None` if only its decoder knows the layout.
pub(super) fn value_skipper<R: Read>(code: u8, dialect: Dialect) -> Option<SkipValue<R>> {
    Some(match code {
        _ if dialect == Dialect::Valkey && code > kind::STREAM_3 => return None,
        kind::STRING
        | kind::SET_INTSET
        | kind::SET_LISTPACK
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::ZSET_ZIPLIST
        | kind::ZSET_LISTPACK => |source, _| source.skip_stored_string(),
        kind::SET | kind::LIST_QUICKLIST => |source, _| skip_elements(source, 0, 1, 0),
        kind::LIST_QUICKLIST_2 => |source, _| skip_elements(source, 1, 1, 0),
        kind::HASH => |source, _| skip_elements(source, 0, 2, 0),
        kind::ZSET_2 => |source, _| skip_elements(source, 0, 1, F64_BYTES),
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            |source, code| source.observed(&mut |_| Ok(()), |source| skip_stream(source, code))
        }
        kind::HASH_EXPIRING => |source, _| source.skip(TIME_BYTES).and_then(|()| skip_elements(source, 1, 2, 0)),
        kind::HASH_EXPIRING_LISTPACK => |source, _| source.skip(TIME_BYTES).and_then(|()| source.skip_stored_string()),
        _ => return None,
    })
}

/// Skips a count and that many elements. An element consists of `lengths` lengths, `strings` strings and `bytes` bytes.
#[inline]
fn skip_elements<R: Read>(source: &mut Source<R>, lengths: usize, strings: usize, bytes: u64) -> Result<()> {
    (0..source.count()?).try_for_each(|_| {
        (0..lengths).try_for_each(|_| source.length().map(drop))?;
        (0..strings).try_for_each(|_| source.skip_stored_string())?;
        source.skip(bytes)
    })
}

/// Skips items up to and including the end marker. Returns true if they held nothing but integers that are zero.
pub(super) fn skip_module_data<R: Read>(source: &mut Source<R>) -> Result<bool> {
    let mut is_empty = true;
    loop {
        match source.length()? {
            module::EOF => return Ok(is_empty),
            module::SINT | module::UINT => {
                is_empty &= source.length()? == 0;
                continue;
            }
            module::FLOAT => source.skip(F32_BYTES)?,
            module::DOUBLE => source.skip(F64_BYTES)?,
            module::STRING => source.skip_string()?,
            _ => return source.fail(Kind::BadModuleData("unknown opcode")),
        }
        is_empty = false;
    }
}

/// Skips the module metadata of a key: a count, and for each class of metadata a four-byte id and module data.
pub(super) fn skip_key_metadata<R: Read>(source: &mut Source<R>) -> Result<()> {
    for _ in 0..source.count()? {
        source.array::<4>()?;
        skip_module_data(source)?;
    }
    Ok(())
}
