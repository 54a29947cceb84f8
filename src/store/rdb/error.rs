//! Errors and warnings from decoding RDB files and DUMP payloads.
//!
//! There is one error kind for each way that the input can be invalid, with the details needed to locate the problem.
//!
//! Counterpart in C Redis: the messages of `rdbReportError`.

use std::fmt;
use std::io;

use redstart_base::errors::reason;
use redstart_base::lzf::LzfError;

use super::format::type_name;
use crate::value::module::LoadError;

/// A decoding error, with the number of bytes consumed when it was detected.
#[derive(Debug)]
pub struct RdbError {
    pub offset: u64,
    pub kind: RdbErrorKind,
    /// The key whose entry caused the error, if there is one.
    pub key: Option<Box<[u8]>>,
}

impl RdbError {
    #[cold]
    pub fn with_key(self, key: &[u8]) -> RdbError {
        RdbError { key: Some(key.into()), ..self }
    }

    /// Returns the cause of the error, with its key if it has one.
    pub fn cause(&self) -> String {
        let Some(key) = self.key.as_deref().map(<[u8]>::escape_ascii) else { return self.kind.to_string() };
        match &self.kind {
            RdbErrorKind::DuplicateKey { db } => format!("duplicate key '{key}' in DB {db}"),
            kind => format!("key '{key}': {kind}"),
        }
    }
}

#[derive(Debug)]
pub enum RdbErrorKind {
    /// Reading from the input failed.
    Io(io::Error),
    /// The input ended prematurely.
    ShortRead,
    /// Allocating this many bytes failed.
    OutOfMemory(u64),
    BadSignature([u8; 9]),
    /// A file that Valkey compressed as a whole, but not with LZ4.
    UnsupportedCompression,
    UnsupportedVersion(u32),
    UnknownOpcode(u8),
    /// An unknown type or opcode in a file of the newest known version, or of a later one. The file may be intact.
    NewerRecord(u8),
    /// A key of a module type that is not built in.
    ModuleType([u8; 9]),
    /// A known RDB type that this server cannot decode.
    UnsupportedType(u8),
    /// A value of a data type that only other servers have, with its description.
    MissingDataType(&'static str),
    /// The first byte of a length has an unknown encoding.
    BadLengthEncoding(u8),
    /// A length exceeds the remaining input.
    LengthTooLarge {
        len: u64,
        left: u64,
    },
    /// A length is invalid in its context.
    LengthOutOfRange(u64),
    /// The first byte of a string has an unknown encoding.
    BadStringEncoding(u8),
    BadCompression(LzfError),
    /// A value is invalid for the given reason.
    BadValue(&'static str),
    /// A listpack, ziplist or other compact encoding is structurally corrupt.
    CorruptEncoding {
        value: &'static str,
        encoding: &'static str,
        reason: &'static str,
    },
    /// A compact encoding such as a listpack is structurally intact, but its elements are invalid.
    BadElements {
        value: &'static str,
        encoding: &'static str,
        reason: &'static str,
    },
    /// A quicklist node that is neither plain nor packed.
    BadNodeContainer(u64),
    /// An empty collection where none is allowed.
    EmptyValue,
    BadModuleData(&'static str),
    /// A value of the built-in module type `name` is invalid, or has an unknown encoding version.
    BadModuleValue {
        name: &'static str,
        reason: LoadError,
    },
    /// A key that has module metadata attached.
    KeyMeta,
    /// A function library in the format of the Redis 7.0 release candidates.
    PreReleaseFunction,
    WrongChecksum {
        stored: u64,
        computed: u64,
    },
    TrailingBytes(u64),
    /// A key occurs twice. Raised by the caller, because the reader does not track keys.
    DuplicateKey {
        db: u64,
    },
}

impl fmt::Display for RdbErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use RdbErrorKind::*;
        match self {
            Io(error) => write!(f, "cannot read: {}", reason(error)),
            ShortRead => write!(f, "unexpected end of data"),
            OutOfMemory(len) => write!(f, "out of memory for a string of {len} bytes"),
            BadSignature(bytes) => write!(f, "not an RDB file: it begins with '{}'", bytes.escape_ascii()),
            UnsupportedCompression => write!(
                f,
                "the file is a Valkey snapshot with a compression that this server cannot read: save it again \
                 with 'rdbcompression yes'"
            ),
            UnsupportedVersion(version) => write!(f, "RDB format version {version} cannot be read by this server"),
            UnknownOpcode(code) => write!(f, "unknown object type or opcode {code}"),
            NewerRecord(code) => write!(
                f,
                "record type {code} is unknown: the data is damaged, or uses a feature of a new release that this \
                 server cannot load"
            ),
            ModuleType(name) => {
                write!(f, "the value is of the module type '{}', which this server cannot load", name.escape_ascii())
            }
            UnsupportedType(code) => {
                let name = type_name(*code).unwrap_or("unknown");
                write!(f, "the value is of type {code} ({name}), which this server cannot load")
            }
            MissingDataType(what) => write!(f, "the value is {what}, which this server cannot load"),
            BadLengthEncoding(byte) => write!(f, "unknown length encoding 0x{byte:02x}"),
            LengthTooLarge { len, left } => {
                write!(f, "the length {len} exceeds the {left} remaining bytes of the RDB data")
            }
            LengthOutOfRange(len) => write!(f, "the length {len} is out of range"),
            BadStringEncoding(encoding) => write!(f, "unknown string encoding {encoding}"),
            BadCompression(error) => write!(f, "{error}"),
            BadValue(reason) => write!(f, "{reason}"),
            CorruptEncoding { value, encoding, reason } => {
                write!(f, "{value} {encoding} integrity check failed: {reason}")
            }
            BadElements { value, encoding, reason } => {
                write!(f, "{value} {encoding} integrity check failed: a {encoding} with {reason}")
            }
            BadNodeContainer(encoding) => write!(f, "unknown quicklist node container {encoding}"),
            EmptyValue => write!(f, "a collection has no elements"),
            KeyMeta => write!(f, "the key has module metadata, which this server cannot load"),
            PreReleaseFunction => write!(f, "Pre-release function format not supported."),
            BadModuleData(reason) => write!(f, "invalid module data: {reason}"),
            BadModuleValue { name, reason } => write!(f, "cannot load a value of the module type '{name}': {reason}"),
            WrongChecksum { stored, computed } => {
                write!(f, "wrong checksum: computed {computed:016x}, stored {stored:016x}")
            }
            TrailingBytes(count) => write!(f, "{count} bytes follow the end of the data"),
            DuplicateKey { db } => write!(f, "duplicate key in DB {db}"),
        }
    }
}

impl fmt::Display for RdbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (at byte {})", self.cause(), self.offset)
    }
}

impl std::error::Error for RdbError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.kind {
            RdbErrorKind::Io(error) => Some(error),
            RdbErrorKind::BadCompression(error) => Some(error),
            _ => None,
        }
    }
}

/// A fact about a loadable file that its user must know. No warning concerns the loss of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbWarning {
    /// The file has this version, which is later than any whose types this server knows.
    NewerVersion(u32),
    /// This many keys were protected from eviction, which this server cannot do.
    EvictionProtectionLost(u64),
    /// The definitions of search indexes were skipped, because their format is unknown.
    SearchIndexesSkipped,
}

impl fmt::Display for RdbWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RdbWarning::NewerVersion(version) => write!(
                f,
                "RDB version {version} is newer than the versions that Redstart knows. All keys could be read, \
                 because they have known types."
            ),
            RdbWarning::EvictionProtectionLost(count) => write!(
                f,
                "Redstart has no BLESS, so it can evict keys that were protected from eviction ({count} found). To \
                 keep them, set maxmemory-policy to noeviction, or to a volatile policy if they have no TTL."
            ),
            RdbWarning::SearchIndexesSkipped => f.write_str(
                "Redstart skips the file's search indexes whose format it does not know. Their keys are \
                 kept; run FT.CREATE to index them.",
            ),
        }
    }
}
