//! Streaming parser for RDB files.
//!
//! `Reader` parses the file structure and returns one item at a time. Unlike in C Redis, the caller inserts the
//! entries, detects duplicates, drops expired keys, counts and logs `Item::EmptyKey`, and logs the aux fields.
//!
//! Invariants: items borrow from the reader, so keys and short strings need no allocation. Nothing is read after an
//! error or `Item::Eof`.
//!
//! Counterpart in C Redis: `rdbLoadRioWithLoadingCtx`.

use std::io::Read;

use redstart_base::millis::Millis;
use redstart_base::num;

use super::buffered::BufferedStrings;
use super::error::{RdbError, RdbErrorKind as Kind, RdbWarning};
use super::format::{Dialect, FIRST_WITH_CHECKSUM, ReadPhase, TEMPLATE_VERSION, VALKEY_VERSION, kind, module, op};
use super::input::{COMPRESSED_MAGIC, Input, LZ4_CHECKSUM_FLAGS, LZ4_FRAME_MAGIC, LZ4_HEADER, OnRead};
use super::object::{self, Decoded, Templates};
use super::skip;
use super::source::{RdbString, Result, Source};
use super::{Loaded, OWNED_FROM, ReadOptions, Trailing, Unsupported};
use crate::value::module::{AuxRecord, AuxType};

/// Maximum length of a string that can represent a 64-bit integer.
const MAX_INT_LEN: usize = num::MAX_DECIMAL_LEN;

/// Upper bound on a RESIZEDB key count when the input size is unknown.
const MAX_SIZE_HINT: u64 = 1 << 20;

/// Name of the synthetic aux field that reports Valkey's record of an unfinished slot import. Its value is
/// `<id> <first>-<last> ...`.
pub const SLOT_IMPORT_FIELD: &[u8] = b"slot-import";

/// The aux field of a snapshot that holds `<shard id> <ranges>`: the shard that saved it, and that shard's slots.
pub const ORIGIN_FIELD: &[u8] = b"shard-slots";

/// The aux field of a snapshot that was recovered to undo a FLUSHDB. It occurs once for each flushed database.
pub const FLUSHED_DB_FIELD: &[u8] = b"flushed-db";

/// The maximum number of slot ranges in a slot import record, which is the number of cluster slots.
const MAX_SLOT_RANGES: u64 = 16_384;

/// The module types of the records that hold only search indexes, in Valkey and in Redis. If the format of such a record
/// is unknown, the file loads without it, because FT.CREATE can rebuild an index from the keys.
const SEARCH_INDEX_RECORDS: [[u8; 9]; 2] = [*b"Vk-Search", *b"ft_index0"];

pub struct Reader<R: Read> {
    source: Source<Input<R>>,
    options: ReadOptions,
    /// `None` until the header has been read.
    version: Option<u32>,
    dialect: Dialect,
    /// For a compressed file, the result that its checksums give once it has been read without an error.
    frame_checksum: Option<Checksum>,
    templates: Templates,
    phase: ReadPhase,
    /// The type of the entry that is being read.
    code: Option<u8>,
    key: Vec<u8>,
    /// Holds data that the returned item borrows, when that data is not in the input buffer.
    scratch: Vec<u8>,
    attributes: Attributes,
    ended: Option<Checksum>,
    keys: KeyCounts,
    /// The number of keys that were marked as protected from eviction.
    protected_keys: u64,
    has_skipped_indexes: bool,
}

/// How many keys a reader has reached. These counts measure progress if the size of the input is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyCounts {
    pub read: u64,
    /// The sum of the database sizes that the input has announced so far. Each database announces its size when it
    /// begins.
    pub announced: u64,
}

/// Metadata from the opcodes that precede an entry.
#[derive(Clone, Copy, Default, PartialEq)]
struct Attributes {
    expire: Option<Millis>,
    idle: Option<u64>,
    frequency: Option<u8>,
}

#[derive(Debug)]
pub enum Item<'a> {
    Aux {
        name: &'a [u8],
        value: &'a [u8],
    },
    SelectDb(u64),
    /// A size hint, capped at what the remaining input can hold.
    ResizeDb {
        keys: u64,
        expires: u64,
    },
    Entry(Entry<'a>),
    /// An empty collection. Old Redis versions could save such keys; they are not loaded.
    EmptyKey {
        key: &'a [u8],
    },
    /// An entry of an unknown module type, skipped because of `Unsupported::Skip`.
    Unsupported {
        key: &'a [u8],
        /// The name of the value's module type.
        module: [u8; 9],
        expire: Option<Millis>,
    },
    /// The source of a function library.
    Function(&'a [u8]),
    /// The aux data of a built-in module.
    ModuleRecord {
        module: [u8; 9],
        record: AuxRecord,
    },
    /// Skipped aux data in an unknown format. C Redis refuses to load such a file without the module.
    ModuleAux {
        module: [u8; 9],
        /// True if the file may be loaded without this data: it holds only search indexes, or only counts of zero, which
        /// Redis Stack writes for modules that were never used.
        is_optional: bool,
    },
    Eof(Checksum),
}

#[derive(Debug)]
pub struct Entry<'a> {
    pub key: &'a [u8],
    pub value: Loaded<'a>,
    pub expire: Option<Millis>,
    /// Idle time in seconds, if the file was written under an LRU policy.
    pub idle: Option<u64>,
    /// The logarithmic counter, from a file written under an LFU policy.
    pub frequency: Option<u8>,
    /// The value is a stream whose stored length was wrong and has been corrected.
    pub is_repaired: bool,
}

/// The result of checksum verification at the end of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    Verified,
    /// The file was written with `rdbchecksum no`.
    NotWritten,
    /// Verification is disabled in `ReadOptions`.
    NotCompared,
    /// Files before version 5 have no checksum.
    NotInThisVersion,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R, options: ReadOptions) -> Reader<R> {
        Reader {
            source: Source::new(Input::new(input), options.checksum, options.limit),
            options,
            version: None,
            dialect: Dialect::Redis,
            frame_checksum: None,
            templates: Templates::default(),
            phase: ReadPhase::Start,
            code: None,
            key: Vec::new(),
            scratch: Vec::new(),
            attributes: Attributes::default(),
            ended: None,
            keys: KeyCounts::default(),
            protected_keys: 0,
            has_skipped_indexes: false,
        }
    }

    /// Returns the number of bytes of RDB data consumed so far. In a compressed file, these are decompressed bytes.
    pub fn offset(&self) -> u64 {
        self.source.offset()
    }

    /// Returns the number of bytes of the input consumed so far.
    pub fn file_offset(&self) -> u64 {
        self.source.compressed_offset().unwrap_or(self.offset())
    }

    pub fn key_counts(&self) -> KeyCounts {
        self.keys
    }

    /// Returns the warnings about the file. Valid once `Item::Eof` has been returned.
    pub fn warnings(&self) -> impl Iterator<Item = RdbWarning> + use<R> {
        let newer = self.version.filter(|version| *version > self.dialect.newest_known_version());
        let warnings = [
            newer.map(RdbWarning::NewerVersion),
            (self.protected_keys > 0).then_some(RdbWarning::EvictionProtectionLost(self.protected_keys)),
            self.has_skipped_indexes.then_some(RdbWarning::SearchIndexesSkipped),
        ];
        warnings.into_iter().flatten()
    }

    /// Returns the phase that the reader was in when it last returned, for error reports.
    pub fn phase(&self) -> ReadPhase {
        self.phase
    }

    /// Returns the type of the entry that `next_item` was last reading, and its key if that had been read.
    pub fn current_entry(&self) -> Option<(u8, Option<&[u8]>)> {
        let key = (self.phase == ReadPhase::ReadValue).then_some(&self.key[..]);
        self.code.map(|code| (code, key))
    }

    pub fn input(&mut self) -> &mut R {
        self.source.input()
    }

    /// Returns the input and any bytes that were read past the end of the RDB data.
    pub fn into_parts(self) -> (R, Vec<u8>) {
        self.source.into_parts()
    }

    /// Reads the header if necessary, and returns the RDB version. `next_item` calls this implicitly.
    pub fn header(&mut self) -> Result<u32> {
        if let Some(version) = self.version {
            return Ok(version);
        }
        let mut magic: [u8; 9] = self.source.array()?;
        if magic.starts_with(COMPRESSED_MAGIC) {
            self.start_decompression(magic)?;
            magic = self.source.array()?;
        }
        let version = match &magic {
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] if digits.iter().all(u8::is_ascii_digit) => {
                number(digits)
            }
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] if digits.iter().all(u8::is_ascii_digit) => number(digits),
            _ => return self.source.fail(Kind::BadSignature(magic)),
        };
        self.dialect = if magic[0] == b'V' { Dialect::Valkey } else { Dialect::Redis };
        let oldest = if self.dialect == Dialect::Valkey { VALKEY_VERSION } else { 1 };
        if version < oldest {
            return self.source.fail(Kind::UnsupportedVersion(version));
        }
        self.version = Some(version);
        Ok(version)
    }

    /// Returns true if the whole file is compressed, as Valkey 9.2 can do. Valid once the header has been read.
    pub fn is_compressed(&self) -> bool {
        self.frame_checksum.is_some()
    }

    /// Reads the rest of a compressed file's header, given the first bytes of the file.
    fn start_decompression(&mut self, start: [u8; 9]) -> Result<()> {
        let head = [&start[..], &self.source.array::<3>()?].concat();
        let Some(&[flags]) = head.strip_prefix(LZ4_HEADER).and_then(|frame| frame.strip_prefix(LZ4_FRAME_MAGIC)) else {
            return self.source.fail(Kind::UnsupportedCompression);
        };
        self.frame_checksum =
            Some(if flags & LZ4_CHECKSUM_FLAGS == 0 { Checksum::NotWritten } else { Checksum::Verified });
        self.source.start_frame(&head[LZ4_HEADER.len()..]);
        Ok(())
    }

    /// Returns the string entries that come next and are already in the buffer, without consuming them. Valid between
    /// the header and `Item::Eof`.
    pub fn peek_strings(&self) -> BufferedStrings<'_> {
        // Another item can lie between an entry and its attributes.
        let rest = if self.attributes == Attributes::default() { self.source.buffered() } else { &[] };
        BufferedStrings { rest, end: self.offset() + rest.len() as u64 }
    }

    /// Consumes the first `count` entries of `peek_strings`, of which the last ends at the offset `end`.
    pub fn consume_strings(&mut self, count: usize, end: u64) -> Result<()> {
        self.keys.read += count as u64;
        self.phase = ReadPhase::ReadValue;
        self.source.skip(end - self.offset())
    }

    /// Returns the next item. After the end of the file, keeps returning `Item::Eof`.
    pub fn next_item(&mut self) -> Result<Item<'_>> {
        self.next_item_observed(&mut |_| Ok(()))
    }

    /// Like `next_item`, but calls `on_read` regularly while it reads a large value.
    pub fn next_item_observed(&mut self, on_read: OnRead<'_>) -> Result<Item<'_>> {
        if let Some(checksum) = self.ended {
            return Ok(Item::Eof(checksum));
        }
        let version = self.header()?;
        let is_redis = self.dialect == Dialect::Redis;
        self.code = None;
        loop {
            self.phase = ReadPhase::ReadType;
            match self.source.byte()? {
                code @ (op::EXPIRE_MS | op::EXPIRE_SECS | op::IDLE | op::FREQ) => self.attribute(code)?,
                op::NO_EVICT if is_redis && version > TEMPLATE_VERSION => self.protected_keys += 1,
                op::HASH_TEMPLATE if is_redis && version >= TEMPLATE_VERSION => {
                    self.templates.read(&mut self.source)?;
                }
                op::KEY_META_OR_SLOT_IMPORT if is_redis => return Err(self.key_metadata_error()),
                op::KEY_META_OR_SLOT_IMPORT => return self.slot_import(),
                op::SLOT_INFO => {
                    for _ in 0..3 {
                        self.source.length()?;
                    }
                }
                op::SELECT_DB => {
                    self.phase = ReadPhase::ReadLength;
                    return self.source.length().map(Item::SelectDb);
                }
                op::RESIZE_DB => return self.resize_db(),
                op::AUX => return self.aux(),
                op::MODULE_AUX => return self.module_aux(),
                op::FUNCTION => {
                    self.phase = ReadPhase::ReadFunction;
                    self.source.string()?.store(&mut self.scratch);
                    return Ok(Item::Function(&self.scratch));
                }
                op::FUNCTION_PRE_GA => {
                    self.phase = ReadPhase::ReadFunction;
                    return self.source.fail(Kind::PreReleaseFunction);
                }
                op::EOF => return self.end(version).map(Item::Eof),
                code => return self.entry(code, on_read),
            }
        }
    }

    /// Consumes the next entry without decoding its value, so that only the value's lengths are checked. Returns false
    /// if the caller must use `next_item` instead: for other items, for rare types, and at the end of the buffer.
    pub fn skip_entry(&mut self) -> Result<bool> {
        if self.version.is_none() || self.ended.is_some() {
            return Ok(false);
        }
        while let Some(&code) = self.source.buffered().first() {
            if matches!(code, op::EXPIRE_MS | op::EXPIRE_SECS | op::IDLE | op::FREQ) {
                self.source.byte()?;
                self.attribute(code)?;
                continue;
            }
            let Some(skip_value) = skip::value_skipper(code, self.dialect) else { break };
            self.source.byte()?;
            self.read_key(code)?;
            skip_value(&mut self.source, code).map_err(|error| error.with_key(&self.key))?;
            self.attributes = Attributes::default();
            return Ok(true);
        }
        Ok(false)
    }

    /// Reads the operand of an opcode that sets an attribute of the next entry.
    #[inline(always)]
    fn attribute(&mut self, code: u8) -> Result<()> {
        match code {
            op::EXPIRE_MS => {
                self.phase = ReadPhase::ReadExpire;
                self.attributes.expire = Some(Millis(i64::from_le_bytes(self.source.array()?)));
            }
            op::EXPIRE_SECS => {
                self.phase = ReadPhase::ReadExpire;
                let seconds = i32::from_le_bytes(self.source.array()?);
                self.attributes.expire = Some(Millis(i64::from(seconds) * 1000));
            }
            op::IDLE => self.attributes.idle = Some(self.source.length()?),
            _ => self.attributes.frequency = Some(self.source.byte()?),
        }
        Ok(())
    }

    #[inline]
    fn entry(&mut self, code: u8, on_read: OnRead<'_>) -> Result<Item<'_>> {
        if code != kind::STRING {
            return self.object(code, on_read);
        }
        self.read_key(code)?;
        let stored = match self.source.may_be_long_string() {
            true => self.source.observed(on_read, |source| source.string().map(RdbString::into_owned)),
            false => self.source.string(),
        };
        let value = match stored.map_err(|error| error.with_key(&self.key))? {
            RdbString::Int(value) => Loaded::Int(value),
            RdbString::Slice(bytes) => string(bytes),
            RdbString::Buffer(bytes) if bytes.len() > OWNED_FROM => Loaded::Owned(bytes),
            RdbString::Buffer(bytes) => {
                self.scratch = bytes;
                string(&self.scratch)
            }
        };
        let Attributes { expire, idle, frequency } = std::mem::take(&mut self.attributes);
        Ok(Item::Entry(Entry { key: &self.key, value, expire, idle, frequency, is_repaired: false }))
    }

    #[inline]
    fn read_key(&mut self, code: u8) -> Result<()> {
        self.code = Some(code);
        self.phase = ReadPhase::ReadKey;
        self.source.string()?.store(&mut self.key);
        if u32::try_from(self.key.len()).is_err() {
            return self.source.fail(Kind::LengthOutOfRange(self.key.len() as u64));
        }
        self.phase = ReadPhase::ReadValue;
        self.keys.read += 1;
        Ok(())
    }

    fn object(&mut self, code: u8, on_read: OnRead<'_>) -> Result<Item<'_>> {
        if !self.dialect.has_type(code) {
            return Err(self.unknown_record_error(code));
        }
        self.read_key(code)?;
        let decoded = self.source.observed(on_read, |source| {
            object::decode(source, code, self.dialect, &self.templates, &self.options.limits)
        });
        let decoded = decoded.map_err(|error| error.with_key(&self.key))?;
        let Attributes { expire, idle, frequency } = std::mem::take(&mut self.attributes);
        let key = &self.key[..];
        let is_repaired = matches!(decoded, Decoded::Repaired(_));
        match decoded {
            Decoded::Value(value) | Decoded::Repaired(value) => {
                let value = Loaded::Object(Box::new(value));
                Ok(Item::Entry(Entry { key, value, expire, idle, frequency, is_repaired }))
            }
            Decoded::Empty => Ok(Item::EmptyKey { key }),
            Decoded::UnknownModule(module) if self.options.unsupported == Unsupported::Skip => {
                skip::skip_module_data(&mut self.source).map_err(|error| error.with_key(key))?;
                Ok(Item::Unsupported { key, module, expire })
            }
            Decoded::UnknownModule(name) => Err(self.source.error(Kind::ModuleType(name)).with_key(key)),
            Decoded::Unsupported => Err(self.source.error(Kind::UnsupportedType(code)).with_key(key)),
        }
    }

    /// Returns the error for an unknown type or opcode. A type of a new release is followed by its key, like every
    /// type, so this reads on to name the key. The layout that follows an unknown opcode is unknown too.
    fn unknown_record_error(&mut self, code: u8) -> RdbError {
        if self.version < Some(self.dialect.newest_known_version()) {
            return self.source.error(Kind::UnknownOpcode(code));
        }
        let error = self.source.error(Kind::NewerRecord(code));
        if code < op::LOWEST && self.read_key(code).is_ok() { error.with_key(&self.key) } else { error }
    }

    /// Returns the error for a key with module metadata. The key follows the metadata, so this reads on to name it.
    fn key_metadata_error(&mut self) -> RdbError {
        let error = self.source.error(Kind::KeyMeta);
        let code = skip::skip_key_metadata(&mut self.source).and_then(|()| self.source.byte());
        match code.and_then(|code| self.read_key(code)) {
            Ok(()) => error.with_key(&self.key),
            Err(_) => error,
        }
    }

    fn resize_db(&mut self) -> Result<Item<'_>> {
        self.phase = ReadPhase::ReadLength;
        let (keys, expires) = (self.source.length()?, self.source.length()?);
        self.keys.announced = self.keys.announced.saturating_add(keys);
        // An entry takes at least three bytes (type, key and value), and an expire time nine more.
        let left = self.source.left().unwrap_or(3 * MAX_SIZE_HINT);
        let keys = keys.min(left / 3);
        Ok(Item::ResizeDb { keys, expires: expires.min(keys).min(left / 12) })
    }

    fn aux(&mut self) -> Result<Item<'_>> {
        self.phase = ReadPhase::ReadAux;
        self.source.string()?.store(&mut self.key);
        self.source.string()?.store(&mut self.scratch);
        Ok(Item::Aux { name: &self.key, value: &self.scratch })
    }

    fn slot_import(&mut self) -> Result<Item<'_>> {
        self.phase = ReadPhase::ReadAux;
        self.source.string()?.store(&mut self.scratch);
        let ranges = self.source.length()?;
        if ranges > MAX_SLOT_RANGES {
            return self.source.fail(Kind::LengthOutOfRange(ranges));
        }
        for _ in 0..ranges {
            let (first, last) = (self.source.length()?, self.source.length()?);
            self.scratch.extend_from_slice(format!(" {first}-{last}").as_bytes());
        }
        Ok(Item::Aux { name: SLOT_IMPORT_FIELD, value: &self.scratch })
    }

    fn module_aux(&mut self) -> Result<Item<'_>> {
        self.phase = ReadPhase::ReadModuleAux;
        let id = self.source.length()?;
        if self.source.length()? != module::UINT {
            return self.source.fail(Kind::BadModuleData("the 'when' field is missing"));
        }
        let (when, module) = (self.source.length()?, super::module::type_name(id));
        if let Some(record) = super::module::decode_aux(&mut self.source, id, when)? {
            self.has_skipped_indexes |= AuxType::find(&module).is_some_and(|kind| (kind.has_skipped_indexes)(&record));
            return Ok(Item::ModuleRecord { module, record });
        }
        let is_empty = skip::skip_module_data(&mut self.source)?;
        let holds_indexes = !is_empty && SEARCH_INDEX_RECORDS.contains(&module);
        self.has_skipped_indexes |= holds_indexes;
        Ok(Item::ModuleAux { module, is_optional: is_empty || holds_indexes })
    }

    fn end(&mut self, version: u32) -> Result<Checksum> {
        self.phase = ReadPhase::CheckSum;
        let checksum = if let Some(checksum) = self.frame_checksum {
            // Valkey does not compute the CRC of compressed data, but still writes the field.
            self.source.array::<8>()?;
            self.source.end_frame()?;
            checksum
        } else if version < FIRST_WITH_CHECKSUM {
            Checksum::NotInThisVersion
        } else {
            let computed = self.source.checksum();
            match u64::from_le_bytes(self.source.array()?) {
                _ if !self.options.checksum => Checksum::NotCompared,
                0 => Checksum::NotWritten,
                stored if stored == computed => Checksum::Verified,
                stored => return self.source.fail(Kind::WrongChecksum { stored, computed }),
            }
        };
        let left = self.options.limit.map(|limit| limit.saturating_sub(self.file_offset()));
        if let (Trailing::Refuse, Some(left @ 1..)) = (self.options.trailing, left) {
            return self.source.fail(Kind::TrailingBytes(left));
        }
        self.ended = Some(checksum);
        Ok(checksum)
    }
}

/// Parses ASCII decimal digits.
fn number(digits: &[u8]) -> u32 {
    digits.iter().fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
}

/// Converts a string to its keyspace representation, which is an integer if possible.
#[inline]
pub(super) fn string(bytes: &[u8]) -> Loaded<'_> {
    if bytes.len() <= MAX_INT_LEN
        && let Some(value) = num::parse_i64(bytes)
    {
        return Loaded::Int(value);
    }
    Loaded::Bytes(bytes)
}
