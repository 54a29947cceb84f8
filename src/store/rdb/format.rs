//! Constants of the RDB format: opcodes, object types, encodings, versions and reader phases.
//!
//! The parent module documents the layout.
//!
//! Counterpart in C Redis: `rdb.h`, the name tables of `redis-check-rdb.c`.

/// The RDB version that Redis 7.0 writes, and the newest that it reads.
pub const VERSION: u32 = 10;
/// The version used for files and payloads with hash field TTLs, which Redis 7.4 introduced.
pub const EXPIRING_VERSION: u32 = 12;
/// The version used for files and payloads with idempotent stream producers, which Redis 8.6 introduced.
pub const PRODUCERS_VERSION: u32 = 13;
/// The version used for files and payloads with arrays, which Redis 8.8 introduced.
pub const ARRAY_VERSION: u32 = 14;
/// The version of Redis 8.10, which introduced template hashes. The batches of a slot migration carry it.
pub const TEMPLATE_VERSION: u32 = 15;
/// The version in the `VALKEY080` header, which Valkey 9.0 introduced.
pub const VALKEY_VERSION: u32 = 80;
/// The version of Valkey 9.2.
const VALKEY_9_2_VERSION: u32 = 81;

/// Returns true if `head` starts with the RDB magic of Redis or Valkey, or with that of a compressed file.
pub fn is_snapshot(head: &[u8]) -> bool {
    head.starts_with(b"REDIS") || head.starts_with(b"VALKEY") || head.starts_with(super::input::COMPRESSED_MAGIC)
}

/// Returns true if Redis 7.0 can read a file with this header.
pub fn is_redis7_compatible(head: &[u8; 9]) -> bool {
    let version = head.strip_prefix(b"REDIS").and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    version.is_some_and(|version| (1..=VERSION).contains(&version))
}

/// The first version whose files end with a checksum.
pub(super) const FIRST_WITH_CHECKSUM: u32 = 5;

/// The numbering of object types that a file uses. From type 22 on, Redis and Valkey assign different meanings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Redis,
    /// Files that begin with `VALKEY`.
    Valkey,
}

impl Dialect {
    /// Returns the dialect of a DUMP payload, which has a version but no magic string.
    pub(super) fn of_payload(version: u32) -> Dialect {
        if version < VALKEY_VERSION { Dialect::Redis } else { Dialect::Valkey }
    }

    /// Returns the newest version whose types this server knows. Later versions are read too, because Redis and Valkey
    /// give each new layout a new type number or opcode.
    pub(super) fn newest_known_version(self) -> u32 {
        match self {
            Dialect::Redis => TEMPLATE_VERSION,
            Dialect::Valkey => VALKEY_9_2_VERSION,
        }
    }

    /// Returns true if `code` is an object type that has a name in this dialect.
    pub(super) fn has_type(self, code: u8) -> bool {
        type_name(code).is_some() && (self == Dialect::Redis || code <= kind::VALKEY_PATH_HASH)
    }
}

pub(super) mod op {
    /// Opcodes are numbered downwards from 255, and object types upwards from 0. An unknown number below this one is
    /// taken for a type.
    pub(crate) const LOWEST: u8 = 128;
    /// In Redis 8.12 and later, marks the next key as protected from eviction by BLESS. It has no payload.
    pub(crate) const NO_EVICT: u8 = 241;
    /// In Redis 8.10 and later, the field names that several hashes share.
    pub(crate) const HASH_TEMPLATE: u8 = 242;
    /// An opcode with two meanings. In Redis 8.6 and later, it holds module metadata for the next key. In Valkey, it
    /// records an unfinished slot import.
    pub(crate) const KEY_META_OR_SLOT_IMPORT: u8 = 243;
    pub(crate) const SLOT_INFO: u8 = 244;
    pub(crate) const FUNCTION: u8 = 245;
    /// The function format of the Redis 7.0 release candidates.
    pub(crate) const FUNCTION_PRE_GA: u8 = 246;
    pub(crate) const MODULE_AUX: u8 = 247;
    pub(crate) const IDLE: u8 = 248;
    pub(crate) const FREQ: u8 = 249;
    pub(crate) const AUX: u8 = 250;
    pub(crate) const RESIZE_DB: u8 = 251;
    pub(crate) const EXPIRE_MS: u8 = 252;
    pub(crate) const EXPIRE_SECS: u8 = 253;
    pub(crate) const SELECT_DB: u8 = 254;
    pub(crate) const EOF: u8 = 255;
}

pub(super) mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET_2: u8 = 5;
    pub(crate) const MODULE_2: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_3: u8 = 21;
    /// A hash with field TTLs. Redis and Valkey use this type number for different layouts (see `Dialect`).
    pub(crate) const HASH_EXPIRING_ABSOLUTE: u8 = 22;
    pub(crate) const HASH_EXPIRING_ABSOLUTE_LISTPACK: u8 = 23;
    pub(crate) const HASH_EXPIRING: u8 = 24;
    pub(crate) const HASH_EXPIRING_LISTPACK: u8 = 25;
    pub(crate) const STREAM_4: u8 = 26;
    pub(crate) const STREAM_5: u8 = 27;
    pub(crate) const ARRAY: u8 = 28;
    pub(crate) const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub(crate) const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub(crate) const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
    pub(crate) const COMPRESSED_BITMAP: u8 = 33;
    pub(crate) const SET_EXPIRING_LISTPACK: u8 = 34;
    pub(crate) const SET_EXPIRING: u8 = 35;
    pub(crate) const VALKEY_PATH_HASH: u8 = 23;
}

/// The ways in which an array element is stored.
pub(super) mod array_tag {
    pub(crate) const STRING: u64 = 0;
    pub(crate) const INT: u64 = 1;
    pub(crate) const DOUBLE: u64 = 2;
    pub(crate) const SHORT_STRING: u64 = 3;
}

/// Length encodings. The top two bits of the first byte of a length or string select the encoding.
pub(super) mod len {
    pub(crate) const BITS_14: u8 = 0b01 << 6;
    pub(crate) const BYTES_4: u8 = 0b10 << 6;
    pub(crate) const BYTES_8: u8 = 0b10 << 6 | 1;
    pub(crate) const SPECIAL: u8 = 0b11 << 6;
    pub(crate) const MAX_6_BITS: u64 = (1 << 6) - 1;
    pub(crate) const MAX_14_BITS: u64 = (1 << 14) - 1;
}

/// Special string encodings, stored in the low six bits of the first byte.
pub(super) mod string_enc {
    pub(crate) const INT_8: u8 = 0;
    pub(crate) const INT_16: u8 = 1;
    pub(crate) const INT_32: u8 = 2;
    pub(crate) const LZF: u8 = 3;
}

/// Container types of quicklist nodes.
pub(super) mod node {
    pub(crate) const PLAIN: u64 = 1;
    pub(crate) const PACKED: u64 = 2;
}

/// Opcodes in module data.
pub(super) mod module {
    pub(crate) const EOF: u64 = 0;
    pub(crate) const SINT: u64 = 1;
    pub(crate) const UINT: u64 = 2;
    pub(crate) const FLOAT: u64 = 3;
    pub(crate) const DOUBLE: u64 = 4;
    pub(crate) const STRING: u64 = 5;
}

/// Returns the name of an object type as redis-check-rdb prints it, or `None` if the type is unknown.
pub fn type_name(code: u8) -> Option<&'static str> {
    const NAMES: [&str; 36] = [
        "string",
        "list-linked",
        "set-hashtable",
        "zset-v1",
        "hash-hashtable",
        "zset-v2",
        "module-value-v1",
        "module-value",
        "",
        "hash-zipmap",
        "list-ziplist",
        "set-intset",
        "zset-ziplist",
        "hash-ziplist",
        "quicklist",
        "stream",
        "hash-listpack",
        "zset-listpack",
        "quicklist-v2",
        "stream-v2",
        "set-listpack",
        "stream-v3",
        "hash-with-field-expiry-absolute",
        "hash-listpack-with-field-expiry-absolute",
        "hash-with-field-expiry",
        "hash-listpack-with-field-expiry",
        "stream-v4",
        "stream-v5",
        "array",
        "hash-template-listpack",
        "hash-template-listpack-ref",
        "hash-template-array",
        "hash-template-array-ref",
        "compressed-bitmap",
        "set-listpack-with-member-expiry",
        "set-with-member-expiry",
    ];
    NAMES.get(usize::from(code)).copied().filter(|name| !name.is_empty())
}

/// The current step of the RDB reader, for error reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPhase {
    Start,
    ReadType,
    ReadExpire,
    ReadKey,
    ReadValue,
    CheckSum,
    ReadLength,
    ReadAux,
    ReadModuleAux,
    ReadFunction,
}

impl ReadPhase {
    /// Returns the name that redis-check-rdb prints.
    pub fn name(self) -> &'static str {
        match self {
            ReadPhase::Start => "start",
            ReadPhase::ReadType => "read-type",
            ReadPhase::ReadExpire => "read-expire",
            ReadPhase::ReadKey => "read-key",
            ReadPhase::ReadValue => "read-object-value",
            ReadPhase::CheckSum => "check-sum",
            ReadPhase::ReadLength => "read-len",
            ReadPhase::ReadAux => "read-aux",
            ReadPhase::ReadModuleAux => "read-module-aux",
            ReadPhase::ReadFunction => "read-functions",
        }
    }
}
