//! Validation of a whole RDB file, as used by redis-check-rdb.
//!
//! Reads a file up to its end or the first error, reports each item and key to a callback, and collects statistics.
//!
//! Invariants: values of module types that are not built in are skipped and counted, so that an intact file passes.
//!
//! Counterpart in C Redis: `redis_check_rdb`.

use std::io::Read;

use redstart_base::millis::Millis;
use redstart_base::num;

use super::error::{RdbError, RdbWarning};
use super::format::ReadPhase;
use super::reader::{Checksum, Item, Reader};
use super::{Loaded, ReadOptions, Unsupported};
use crate::value::{ValueRef, View};

/// An item of an RDB file, other than a loaded key, that redis-check-rdb reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckNote {
    Aux { name: Vec<u8>, value: Vec<u8> },
    SelectDb(u64),
    ModuleAux { module: [u8; 9], is_optional: bool },
    ModuleRecord { module: [u8; 9] },
    Function(Vec<u8>),
    EmptyKey { key: Vec<u8> },
    Warning(RdbWarning),
    Checksum(Checksum),
}

/// An event that is passed to the callback while an RDB file is validated.
#[derive(Clone, Debug)]
pub enum CheckEvent<'a> {
    Note(CheckNote),
    Key(KeyInfo<'a>),
    /// The value of the following `Key`, unless its type is unknown.
    Value(View<'a>),
}

/// Information about a key in the file.
#[derive(Clone, Copy, Debug)]
pub struct KeyInfo<'a> {
    pub db: u64,
    pub name: &'a [u8],
    /// The RDB object type.
    pub code: u8,
    /// The type name as reported by TYPE, or `module` if the type is unknown.
    pub type_name: &'static str,
    /// The name of the value's module type, if that type is not built in.
    pub unknown_module: Option<[u8; 9]>,
    pub expire: Option<Millis>,
    /// File offset of the entry, including any preceding expire time or LRU/LFU data.
    pub offset: u64,
    /// Size of the entry in the file.
    pub bytes: u64,
    /// Number of elements, or the length of a string. 1 for a module type, and 0 for a skipped value.
    pub elements: u64,
}

/// Statistics collected while an RDB file is validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckStats {
    pub keys: u64,
    pub expires: u64,
    pub already_expired: u64,
    pub empty: u64,
    /// Number of keys whose values were skipped without decoding.
    pub(crate) skipped: u64,
    pub functions: u64,
    /// Total number of items read, including keys, aux fields, database selectors and the end marker.
    pub items: u64,
    /// Offset of the end of the data, including the checksum.
    pub end: u64,
}

/// The location and cause of an error found while validating an RDB file.
#[derive(Debug)]
pub struct CheckFailure {
    pub error: RdbError,
    pub phase: ReadPhase,
    /// The RDB object type of the corrupt entry.
    pub code: Option<u8>,
    /// The key of the corrupt entry.
    pub key: Option<Vec<u8>>,
    /// Statistics up to the error.
    pub stats: CheckStats,
}

/// Reads `input` to its end, and calls `on_event` for each item with the offset after that item.
pub fn check<R: Read>(
    input: R,
    options: ReadOptions,
    now: Millis,
    mut on_event: impl FnMut(u64, CheckEvent<'_>),
) -> Result<CheckStats, Box<CheckFailure>> {
    let mut reader = Reader::new(input, ReadOptions { unsupported: Unsupported::Skip, ..options });
    let mut stats = CheckStats::default();
    let mut db = 0;
    loop {
        match step(&mut reader, &mut stats, (&mut db, now), &mut on_event) {
            Ok(true) => {}
            Ok(false) => return Ok(stats),
            Err(error) => {
                let (code, key) = reader.current_entry().map_or((None, None), |(code, key)| (Some(code), key));
                let (phase, key) = (reader.phase(), key.map(<[u8]>::to_vec));
                return Err(Box::new(CheckFailure { error, phase, code, key, stats }));
            }
        }
    }
}

/// Processes one item. Returns false at the end of the file.
fn step<R: Read>(
    reader: &mut Reader<R>,
    stats: &mut CheckStats,
    (db, now): (&mut u64, Millis),
    on_event: &mut impl FnMut(u64, CheckEvent<'_>),
) -> Result<bool, RdbError> {
    let from = reader.offset();
    let item = reader.next_item()?;
    stats.items += 1;
    let note = match item {
        Item::Entry(entry) => {
            on_event(from, CheckEvent::Value(entry.value.as_ref()));
            let ((type_name, elements), expire) = (type_and_len(&entry.value), entry.expire);
            report_key(
                reader,
                stats,
                EntrySummary { db: *db, type_name, unknown_module: None, elements, expire, from },
                now,
                on_event,
            );
            return Ok(true);
        }
        Item::Unsupported { module, expire, .. } => {
            stats.skipped += 1;
            report_key(
                reader,
                stats,
                EntrySummary { db: *db, type_name: "module", unknown_module: Some(module), elements: 0, expire, from },
                now,
                on_event,
            );
            return Ok(true);
        }
        Item::ResizeDb { .. } => return Ok(true),
        Item::Function(code) => {
            stats.functions += 1;
            CheckNote::Function(code.to_vec())
        }
        Item::EmptyKey { key } => {
            stats.empty += 1;
            CheckNote::EmptyKey { key: key.to_vec() }
        }
        Item::Aux { name, value } => CheckNote::Aux { name: name.to_vec(), value: value.to_vec() },
        Item::SelectDb(id) => {
            *db = id;
            CheckNote::SelectDb(id)
        }
        Item::ModuleAux { module, is_optional } => CheckNote::ModuleAux { module, is_optional },
        Item::ModuleRecord { module, .. } => CheckNote::ModuleRecord { module },
        Item::Eof(checksum) => {
            for warning in reader.warnings() {
                on_event(reader.offset(), CheckEvent::Note(CheckNote::Warning(warning)));
            }
            CheckNote::Checksum(checksum)
        }
    };
    let more = !matches!(note, CheckNote::Checksum(_));
    stats.end = reader.file_offset();
    on_event(reader.offset(), CheckEvent::Note(note));
    Ok(more)
}

/// The details of an RDB entry that are kept for reporting after its value is dropped.
struct EntrySummary {
    db: u64,
    type_name: &'static str,
    unknown_module: Option<[u8; 9]>,
    elements: u64,
    expire: Option<Millis>,
    from: u64,
}

/// Counts and reports the key that `reader` has just read.
fn report_key<R: Read>(
    reader: &Reader<R>,
    stats: &mut CheckStats,
    summary: EntrySummary,
    now: Millis,
    on_event: &mut impl FnMut(u64, CheckEvent<'_>),
) {
    stats.keys += 1;
    stats.expires += u64::from(summary.expire.is_some());
    stats.already_expired += u64::from(summary.expire.is_some_and(|at| at < now));
    let (code, name) = reader.current_entry().expect("an entry was read");
    let key = KeyInfo {
        db: summary.db,
        name: name.expect("the entry's key was read"),
        code,
        type_name: summary.type_name,
        unknown_module: summary.unknown_module,
        expire: summary.expire,
        offset: summary.from,
        bytes: reader.offset() - summary.from,
        elements: summary.elements,
    };
    on_event(reader.offset(), CheckEvent::Key(key));
}

/// Returns the type name and the number of elements, or the length for a string.
fn type_and_len(value: &Loaded<'_>) -> (&'static str, u64) {
    let object = match value {
        Loaded::Int(value) => return ("string", num::format_i64(*value, &mut num::IntBuf::default()).len() as u64),
        Loaded::Bytes(bytes) => return ("string", bytes.len() as u64),
        Loaded::Owned(bytes) => return ("string", bytes.len() as u64),
        Loaded::Object(value) => (**value).as_ref(),
    };
    let elements = match object {
        ValueRef::List(list) => list.len() as u64,
        ValueRef::Set(set) => set.len() as u64,
        ValueRef::Hash(hash) => hash.len() as u64,
        ValueRef::Zset(zset) => zset.len() as u64,
        ValueRef::Stream(stream) => stream.log().len(),
        ValueRef::Array(array) => array.count() as u64,
        ValueRef::Module(_) => 1,
    };
    (object.type_name(), elements)
}
