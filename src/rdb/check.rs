//! The check of a whole RDB file: what redis-check-rdb does.
//!
//! *Duty:* read a file to its end or to the first damage, tell what passes by and what each key is, count. *Does not
//! know:* how a note is printed, where the bytes come from. *Invariants:* types without a decoder are walked over and
//! counted, so that any intact file passes. *Counterpart in C Redis:* `redis_check_rdb`.

use std::io::Read;

use super::error::RdbError;
use super::format::ReadPhase;
use super::reader::{Checksum, Item, Reader};
use super::{Loaded, ReadOptions, Unsupported};
use crate::base::millis::Millis;
use crate::base::num;
use crate::value::ValueRef;

/// Something worth a line. It comes with the offset at which it was over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckNote {
    Aux { name: Vec<u8>, value: Vec<u8> },
    SelectDb(u64),
    ModuleAux { module: [u8; 9], is_empty: bool },
    Function(Vec<u8>),
    EmptyKey { key: Vec<u8> },
    Checksum(Checksum),
}

/// What is told while a file is read.
#[derive(Clone, Debug)]
pub enum CheckEvent<'a> {
    Note(CheckNote),
    Key(KeyInfo<'a>),
}

/// A key that has passed by.
#[derive(Clone, Copy, Debug)]
pub struct KeyInfo<'a> {
    pub db: u64,
    pub name: &'a [u8],
    /// The type it is stored as.
    pub code: u8,
    /// The type that clients see.
    pub type_name: &'static str,
    pub expire: Option<Millis>,
    /// Where it begins in the file: its deadline or use, if it has such, else its type.
    pub offset: u64,
    /// How long it is there.
    pub bytes: u64,
    /// Of a string: its length. 0 for what was not looked into.
    pub elements: u64,
}

/// What was counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckStats {
    pub keys: u64,
    pub expires: u64,
    pub already_expired: u64,
    pub empty: u64,
    /// Keys of types that were walked over without a look inside.
    pub skipped: u64,
    pub functions: u64,
    /// Keys, fields of the head, databases, the end: all that was read.
    pub items: u64,
    /// Where the data ended, the checksum included.
    pub end: u64,
}

/// Where and why a check ended early.
#[derive(Debug)]
pub struct CheckFailure {
    pub error: RdbError,
    pub phase: ReadPhase,
    /// The type of the entry that is damaged.
    pub code: Option<u8>,
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// What was counted before.
    pub stats: CheckStats,
}

/// Reads `input` to its end, and tells what passes by with the offset behind it.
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

/// One item; `false` at the end.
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
            let ((type_name, elements), expire) = (type_and_len(&entry.value), entry.expire);
            report_key(reader, stats, EntrySummary { db: *db, type_name, elements, expire, from }, now, on_event);
            return Ok(true);
        }
        Item::Unsupported { expire, .. } => {
            stats.skipped += 1;
            report_key(
                reader,
                stats,
                EntrySummary { db: *db, type_name: "module", elements: 0, expire, from },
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
        Item::ModuleAux { module, is_empty } => CheckNote::ModuleAux { module, is_empty },
        Item::Eof(checksum) => CheckNote::Checksum(checksum),
    };
    let more = !matches!(note, CheckNote::Checksum(_));
    stats.end = reader.offset();
    on_event(reader.offset(), CheckEvent::Note(note));
    Ok(more)
}

/// What is known of a key when its value has been let go.
struct EntrySummary {
    db: u64,
    type_name: &'static str,
    elements: u64,
    expire: Option<Millis>,
    from: u64,
}

/// Counts the key that `reader` has just read, and tells of it.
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
        name: name.expect("its value was read last"),
        code,
        type_name: summary.type_name,
        expire: summary.expire,
        offset: summary.from,
        bytes: reader.offset() - summary.from,
        elements: summary.elements,
    };
    on_event(reader.offset(), CheckEvent::Key(key));
}

/// The type that clients see, and the number of elements, of a string the length.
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
    };
    (object.type_name(), elements)
}
