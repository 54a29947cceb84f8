//! The RDB format, used for snapshots, full syncs, AOF base files and DUMP payloads.
//!
//! Encodes and decodes keys and values over any `impl Write` or `impl Read`. The caller decides which keys to write and
//! how to handle expired or duplicate keys.
//!
//! Invariants: any input yields either a value or an `RdbError` with an offset and a cause. Memory is reserved for a
//! declared length only if that many bytes can still follow. Redis 7.0 can read the output of `Writer`.
//! Versions have no upper limit: the first unknown record is an error, whatever the version.
//!
//! Counterpart in C Redis: `rdb.c`, `redis-check-rdb.c`, the payload half of `cluster.c`.
//!
//! ```text
//! file      "REDIS" "0010"  item...  FF  checksum (8 bytes, little endian; version 5 and newer)
//!
//! item      FA string string                      aux field: name, value
//!           FE length                             selects the database for the following entries
//!           FB length length                      number of keys, number of keys with a TTL
//!           F5 string                             source of a function library
//!           F2 length length string...            field names of template hashes
//!           F7 length...                          module data
//!           [FC i64 | FD i32]                     expire time of the next entry: Unix milliseconds or seconds
//!           [F8 length | F9 byte]                 idle seconds or LFU frequency of the next entry
//!           [F1]                                  the next entry is protected from eviction; skipped with a warning
//!           type string value                     entry: type (a byte below 0x80), key, value
//!
//! value     0  string                             string
//!           1  length string...                   list, element by element
//!           10 string                             list, in one ziplist
//!           14 length string...                   list of ziplist nodes
//!           18 length (length string)...          list of nodes: 1 = one plain element, 2 = a listpack
//!           2  length string...                   set
//!           11, 20 string                         set, as an intset or listpack
//!           4  length (string string)...          hash
//!           9, 13, 16 string                      hash, as a zipmap, ziplist or listpack
//!           22 to 25                              hash with field TTLs (`object::hash`)
//!           29 to 32                              hash with a template (`object::template`)
//!           3  length (string score)...           sorted set; score: a length byte and digits
//!           5  length (string f64)...             sorted set
//!           12, 17 string                         sorted set, as a ziplist or listpack
//!           15, 19, 21, 26, 27                    stream (`object::stream`)
//!           28                                    array (`object::array`)
//!           7                                     value of a module type (`module`)
//!
//! length    00nnnnnn                              6 bits
//!           01nnnnnn nnnnnnnn                     14 bits
//!           10000000 + 4 bytes, big endian
//!           10000001 + 8 bytes, big endian
//!
//! string    length bytes...                       raw bytes
//!           11000000 i8, 11000001 i16, 11000010 i32    a decimal string stored as an integer, little endian
//!           11000011 length length bytes...       LZF: compressed length, length, compressed bytes
//!
//! DUMP      type value version (2 bytes, little endian) checksum (8 bytes, little endian)
//! ```
//!
//! A checksum is the CRC-64 of all preceding bytes. In a file, a checksum of zero means that none was computed.
//!
//! Suggested reading order: `format`, `output` and `writer`, then `input`, `source`, `object` and `reader`. `packed` handles the
//! compact encodings, `values` serializes each value type, `skip` skips values and module data, `payload` implements DUMP
//! payloads, and `check` validates a whole file.

mod buffered;
mod check;
mod error;
mod format;
mod input;
mod module;
mod object;
mod output;
mod packed;
mod payload;
mod reader;
mod skip;
mod source;
mod values;
mod writer;

pub use buffered::StringEntry;
pub use check::{CheckEvent, CheckFailure, CheckNote, CheckStats, KeyInfo, check};
pub use error::{RdbError, RdbErrorKind, RdbWarning};
pub use format::{
    ARRAY_VERSION, EXPIRING_VERSION, PRODUCERS_VERSION, TEMPLATE_VERSION, VALKEY_VERSION, VERSION,
    is_redis7_compatible, is_snapshot, type_name,
};
pub use module::parse_module_items;
pub(crate) use payload::{DowngradedPayload, downgrade_payload, dump_without_field_expiry, lacks_checksum};
pub use payload::{
    FunctionsError, PayloadError, downgrade_functions, dump_for_valkey, dump_functions, dump_payload,
    is_protected_from_eviction, parse_functions, parse_payload,
};
pub use reader::{Checksum, Entry, FLUSHED_DB_FIELD, Item, KeyCounts, ORIGIN_FIELD, Reader, SLOT_IMPORT_FIELD};
pub use writer::{Access, AuxFields, ReplicationAux, Writer};

pub use crate::value::View;

use redstart_base::hash::HashSeed;

use crate::value::{Limits, Value};

/// Strings longer than this are read into a buffer of their own, which the keyspace can take over.
pub(crate) const OWNED_FROM: usize = 4096;

/// A decoded value. As everywhere in the keyspace, a string that represents an integer is converted to `Int`.
#[derive(Debug)]
pub enum Loaded<'a> {
    Int(i64),
    /// A string of at most `OWNED_FROM` bytes, which the caller must copy.
    Bytes(&'a [u8]),
    /// A string longer than `OWNED_FROM` bytes.
    Owned(Vec<u8>),
    Object(Box<Value>),
}

/// The owned counterpart of `Loaded`.
#[derive(Debug)]
pub enum ValueOwned {
    Int(i64),
    Bytes(Vec<u8>),
    Object(Box<Value>),
}

impl Loaded<'_> {
    pub fn as_ref(&self) -> View<'_> {
        match self {
            Loaded::Int(value) => View::Int(*value),
            Loaded::Bytes(bytes) => View::Str(bytes),
            Loaded::Owned(bytes) => View::Str(bytes),
            Loaded::Object(value) => View::Object((**value).as_ref()),
        }
    }

    pub fn into_owned(self) -> ValueOwned {
        match self {
            Loaded::Int(value) => ValueOwned::Int(value),
            Loaded::Bytes(bytes) => ValueOwned::Bytes(bytes.to_vec()),
            Loaded::Owned(bytes) => ValueOwned::Bytes(bytes),
            Loaded::Object(value) => ValueOwned::Object(value),
        }
    }
}

impl ValueOwned {
    pub fn as_ref(&self) -> View<'_> {
        match self {
            ValueOwned::Int(value) => View::Int(*value),
            ValueOwned::Bytes(bytes) => View::Str(bytes),
            ValueOwned::Object(value) => View::Object((**value).as_ref()),
        }
    }
}

/// Options for writing an RDB file.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// `rdbcompression`
    pub compress: bool,
    /// `rdbchecksum`
    pub checksum: bool,
    /// The format version for the header. The body is identical for versions 9 to `TEMPLATE_VERSION`. `VALKEY_VERSION`
    /// selects Valkey 9's encoding for hashes with field TTLs.
    pub version: u32,
}

impl Default for WriteOptions {
    fn default() -> WriteOptions {
        WriteOptions { compress: true, checksum: true, version: VERSION }
    }
}

/// How to handle bytes after the end of an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trailing {
    /// Leave the bytes to the caller, as for AOF commands after an RDB preamble.
    Allow,
    /// Treat the bytes as corruption. Requires `ReadOptions::limit`.
    Refuse,
}

/// How to handle an entry whose type has no decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsupported {
    Refuse,
    /// Skip the entry, checking only its structure, and report it as `Item::Unsupported`.
    Skip,
}

/// Options for reading an RDB file.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// Whether to verify the trailing checksum (`rdbchecksum`).
    pub checksum: bool,
    /// Total input size, if known. Reads stop at this limit, and lengths that exceed it are rejected.
    pub limit: Option<u64>,
    pub trailing: Trailing,
    pub unsupported: Unsupported,
    /// Size limits for the compact encodings of collections.
    pub limits: Limits,
}

impl Default for ReadOptions {
    fn default() -> ReadOptions {
        ReadOptions {
            checksum: true,
            limit: None,
            trailing: Trailing::Allow,
            unsupported: Unsupported::Refuse,
            limits: Limits::new(HashSeed::new(0)),
        }
    }
}

#[cfg(test)]
mod tests;
