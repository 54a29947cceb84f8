//! Compresses the values that enter a database, and converts those that it already holds.
//!
//! The dictionaries belong to the database's [`Entries`], so they go wherever its entries go: to another database number,
//! to the thread that frees them, or into a child process. A value that moves to another key is compressed again.
//!
//! A *conversion pass* scans the database in small steps. It follows a change of the mode or of the dictionaries.
//!
//! Invariants: `Entries::compression` is `Some` while compression is on or any entry is compressed. A string that is
//! edited in place is stored uncompressed, and only a conversion pass compresses it again. A collection is
//! compressed after each write, or when its key is no longer hot (`hot_keys`).
//!
//! Counterpart in C Redis: none.

use super::hot_keys::HotKeys;
use super::{Entries, EntryMut};
use crate::keyspace::entry::{EMBSTR_MAX, EntryRef, ExpireMeta, NewValue, RemovedValue, View};
use crate::value::compression::{Compressible, CompressionMode, CompressionStats, Compressor};
use crate::value::{InlineEncoding, Value, ValueRef};

/// A longer string is stored uncompressed once parts of it are read repeatedly.
const PARTIAL_READ_MAX: usize = 1024;

pub(in crate::keyspace) struct Compression {
    pub compressor: Compressor,
    /// Holds a compressed value until it is copied into its entry.
    buffer: Vec<u8>,
    /// The uncompressed bytes of the collection that a command has read last.
    pub read_buffer: Vec<u8>,
    hot_keys: HotKeys,
    /// The reason and the scan cursor of the running conversion pass.
    pass: Option<(PassReason, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PassReason {
    DictionaryChanged,
    ModeChanged,
}

impl NewValue<'_> {
    /// Returns the value if it may be compressed. OBJECT ENCODING derives the encoding of a compressed string from its
    /// length, which rules out a short string in a buffer of its own.
    #[inline]
    fn compressible(&self) -> Option<Compressible<'_>> {
        match self {
            NewValue::Bytes(bytes) => Some(Compressible::string(bytes)),
            NewValue::Owned(bytes) if bytes.len() > EMBSTR_MAX => Some(Compressible::string(bytes)),
            NewValue::Shared(bytes) => Some(Compressible::string(bytes)),
            NewValue::Small(encoding, bytes) => Compressible::collection(ValueRef::from_inline(*encoding, bytes)),
            NewValue::Object(value) => Compressible::collection(Value::as_ref(value)),
            _ => None,
        }
    }
}

impl<'a> EntryRef<'a> {
    /// Like `NewValue::compressible`, for a value that is stored uncompressed.
    fn compressible(self) -> Option<Compressible<'a>> {
        match self.stored_view()? {
            View::Str(bytes) if bytes.len() > EMBSTR_MAX || self.encoding() == "embstr" => {
                Some(Compressible::string(bytes))
            }
            View::Object(value) => Compressible::collection(value),
            _ => None,
        }
    }
}

/// A compressed value that already counts as a user of its dictionary. The caller must store it, and then put `bytes` back
/// into `Compression::buffer`.
struct Output {
    bytes: Vec<u8>,
    is_collection: bool,
}

impl Output {
    fn as_value(&self) -> NewValue<'_> {
        NewValue::Compressed(CompressedBytes(self))
    }
}

impl Compression {
    pub(super) fn new(mode: CompressionMode) -> Option<Box<Compression>> {
        (mode != CompressionMode::Off).then(|| {
            Box::new(Compression {
                compressor: Compressor::new(mode),
                buffer: Vec::new(),
                read_buffer: Vec::new(),
                hot_keys: HotKeys::default(),
                pass: None,
            })
        })
    }

    fn compress(&mut self, hash: u64, value: &Compressible<'_>) -> Option<Output> {
        self.compressor.compress(hash, &value.bytes, &mut self.buffer).then(|| self.take_output(value.encoding))
    }

    /// Compresses the new value of the existing key `entry`, unless it is a collection that is written often.
    fn compress_written(&mut self, hash: u64, entry: EntryRef<'_>, value: &Compressible<'_>) -> Option<Output> {
        let mode = self.compressor.mode();
        if value.encoding.is_some() && mode.accepts(value.bytes.len()) {
            if mode == CompressionMode::On && self.hot_keys.defer_if_hot(hash) {
                return None;
            }
            if let Some(previous) = entry.compressed() {
                if self.compressor.compress_like(previous, &value.bytes, &mut self.buffer) {
                    return Some(self.take_output(value.encoding));
                }
                self.compressor.stop_skipping();
            }
        }
        self.compress(hash, value)
    }

    fn take_output(&mut self, encoding: Option<InlineEncoding>) -> Output {
        self.compressor.retain(&self.buffer);
        self.buffer.extend(encoding.map(|encoding| encoding as u8));
        Output { bytes: std::mem::take(&mut self.buffer), is_collection: encoding.is_some() }
    }

    fn needs_conversion(&self, entry: EntryRef<'_>) -> bool {
        match entry.compressed() {
            Some(stored) => self.compressor.needs_conversion(stored),
            None => entry.compressible().is_some_and(|value| self.compressor.mode().accepts(value.bytes.len())),
        }
    }
}

impl Entries {
    pub(crate) fn compression_mode(&self) -> CompressionMode {
        self.compression.as_ref().map_or(CompressionMode::Off, |compression| compression.compressor.mode())
    }

    /// Sets the mode for new values, and starts a conversion pass for the existing ones.
    pub(in crate::keyspace) fn set_compression_mode(&mut self, mode: CompressionMode) {
        if mode == self.compression_mode() {
            return;
        }
        match &mut self.compression {
            Some(compression) if !self.table.is_empty() => compression.compressor.set_mode(mode),
            _ => self.compression = Compression::new(mode),
        }
        if let Some(compression) = self.compression.as_mut().filter(|_| !self.table.is_empty()) {
            compression.pass = Some((PassReason::ModeChanged, 0));
        }
    }

    /// Discards the dictionaries and the buffers, which hold bytes of deleted values. Panics unless the database is
    /// empty.
    pub(in crate::keyspace) fn reset_compression(&mut self) {
        assert!(self.is_empty(), "no value uses a dictionary");
        self.compression = Compression::new(self.compression_mode());
    }

    pub(in crate::keyspace) fn free_unused_dictionaries(&mut self) {
        if let Some(compression) = &mut self.compression {
            compression.compressor.free_unused_dictionaries();
        }
    }

    pub(in crate::keyspace) fn add_compression_stats(&self, stats: &mut CompressionStats) {
        if let Some(compression) = &self.compression {
            compression.compressor.add_stats(stats);
            let buffers = compression.buffer.capacity() + compression.read_buffer.capacity();
            stats.memory += (buffers + compression.hot_keys.memory()) as u64;
        }
    }

    fn compression(&mut self) -> &mut Compression {
        self.compression.as_mut().expect("the caller has checked that the database uses compression")
    }

    #[inline(never)]
    pub(super) fn insert_compressing(
        &mut self,
        hash: u64,
        key: &[u8],
        meta: Option<ExpireMeta>,
        access: u32,
        value: NewValue<'_>,
    ) {
        let Some(output) = value.compressible().and_then(|value| self.compression().compress(hash, &value)) else {
            return self.insert_verbatim(hash, key, meta, access, value);
        };
        self.insert_verbatim(hash, key, meta, access, output.as_value());
        self.compression().buffer = output.bytes;
    }

    /// Compresses some of the collections whose keys are no longer hot.
    pub(in crate::keyspace) fn compress_deferred(&mut self) {
        let Some(compression) = &mut self.compression else { return };
        let seed = self.seed;
        for hash in compression.hot_keys.advance() {
            if let Some(mut entry) = self.find_by_hash(hash, |entry| seed.hash(entry.key()) == hash) {
                entry.compress_stored(|compression, _, value| {
                    compression.compressor.stop_skipping();
                    compression.compress(hash, value)
                });
            }
        }
    }

    /// Records that a command reads a part of the value. Returns true if the value should be decompressed for good. A
    /// single read does not suffice, so that a scan over all keys does not multiply their memory.
    pub(in crate::keyspace) fn record_partial_read(&mut self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        let is_costly =
            |entry: EntryRef<'_>| entry.compressed().is_some() && entry.string_len() > Some(PARTIAL_READ_MAX);
        self.get(hash, key).is_some_and(is_costly) && self.compression().hot_keys.record_use(hash)
    }

    /// Returns the reason of the running conversion pass.
    pub(in crate::keyspace) fn conversion_pass(&self) -> Option<PassReason> {
        self.compression.as_ref()?.pass.map(|(reason, _)| reason)
    }

    /// Starts a conversion pass if none is running and the dictionaries have changed since the last one started.
    pub(in crate::keyspace) fn start_conversion_if_needed(&mut self) {
        if let Some(compression) = &mut self.compression
            && compression.pass.is_none()
            && compression.compressor.take_dictionary_change()
        {
            compression.pass = Some((PassReason::DictionaryChanged, 0));
        }
    }

    /// Converts the values of one bucket, as a step of the running conversion pass.
    pub(in crate::keyspace) fn convert_bucket(&mut self) {
        let Some(compression) = &self.compression else { return };
        let Some((reason, cursor)) = compression.pass else { return };
        let mut keys = Vec::new();
        let next = self.scan(cursor, |entry| {
            keys.extend(compression.needs_conversion(entry).then(|| entry.key().to_vec()));
        });
        for key in keys {
            self.get_mut(self.hash(&key), &key).expect("the key was just found").convert(reason);
        }
        let compression = self.compression();
        match compression.compressor.mode() {
            CompressionMode::Off if !compression.compressor.has_values() => self.compression = None,
            CompressionMode::Off => compression.pass = Some((reason, next)),
            _ => compression.pass = (next != 0).then_some((reason, next)),
        }
    }
}

impl EntryMut<'_> {
    /// Stops counting the value as a user of its dictionary. The caller must replace or remove the value.
    #[inline]
    pub(super) fn release_dictionary(&mut self) {
        if let Some((entry, compression)) = self.with_compression()
            && let Some(stored) = entry.compressed()
        {
            compression.compressor.release(stored);
        }
    }

    /// Decompresses a compressed collection for `EntryRef::buffered_collection`.
    #[inline(always)]
    pub(in crate::keyspace) fn fill_read_buffer(&mut self) {
        if self.entry().compressed_encoding().is_some() {
            self.entries.compression().read_buffer = self.entry().decompress();
        }
    }

    fn key_hash(&self) -> u64 {
        self.entries.hash(self.entry().key())
    }

    #[inline(never)]
    pub(super) fn replace_compressing(
        &mut self,
        meta: Option<ExpireMeta>,
        access: u32,
        value: NewValue<'_>,
    ) -> RemovedValue {
        let output = value.compressible().and_then(|value| {
            let hash = self.key_hash();
            let (entry, compression) = self.with_compression()?;
            compression.compress_written(hash, entry, &value)
        });
        self.release_dictionary();
        let Some(output) = output else { return self.replace_verbatim(meta, access, value) };
        let removed = self.replace_verbatim(meta, access, output.as_value());
        self.entries.compression().buffer = output.bytes;
        removed
    }

    /// Compresses a heap-allocated collection that a command has modified in place.
    #[inline]
    pub(in crate::keyspace) fn compress_modified(&mut self) {
        if self.entries.compression.is_some() && self.entry().object().is_some() {
            let hash = self.key_hash();
            self.compress_stored(|compression, entry, value| compression.compress_written(hash, entry, value));
        }
    }

    /// Replaces an uncompressed value with the output of `compress`, if there is one.
    #[inline(never)]
    fn compress_stored(
        &mut self,
        compress: impl FnOnce(&mut Compression, EntryRef<'_>, &Compressible<'_>) -> Option<Output>,
    ) {
        let Some((entry, compression)) = self.with_compression() else { return };
        let Some(output) = entry.compressible().and_then(|value| compress(compression, entry, &value)) else { return };
        self.replace_verbatim(self.entry().expire_meta(), self.entry().access(), output.as_value());
        self.entries.compression().buffer = output.bytes;
    }

    /// Stores the value uncompressed.
    pub(in crate::keyspace) fn decompress_stored(&mut self) {
        let entry = self.entry();
        if entry.compressed().is_none() {
            return;
        }
        let (meta, access) = (entry.expire_meta(), entry.access());
        let plain = entry.decompress();
        let value = match entry.compressed_encoding() {
            Some(encoding) => NewValue::Object(Box::new(Value::from_inline(encoding, plain))),
            None => NewValue::Bytes(&plain),
        };
        self.release_dictionary();
        self.replace_verbatim(meta, access, value);
    }

    /// Stores the value again, according to the present mode and dictionaries.
    fn convert(&mut self, reason: PassReason) {
        let hash = self.key_hash();
        self.decompress_stored();
        self.compress_stored(|compression, _, value| match reason {
            PassReason::ModeChanged => compression.compress(hash, value),
            // If a pass for a new dictionary sampled values, it could cause another such pass, and so on without end.
            PassReason::DictionaryChanged => {
                let is_compressed = compression.compressor.compress_unsampled(&value.bytes, &mut compression.buffer);
                is_compressed.then(|| compression.take_output(value.encoding))
            }
        });
    }
}

/// A compressed value. Only this file can create one, so it cannot reach a database that lacks its dictionary.
#[derive(Clone, Copy)]
pub struct CompressedBytes<'a>(&'a Output);

impl<'a> CompressedBytes<'a> {
    pub(in crate::keyspace) fn get(self) -> &'a [u8] {
        &self.0.bytes
    }

    pub(in crate::keyspace) fn is_collection(self) -> bool {
        self.0.is_collection
    }
}
