//! Compresses the strings that enter a database, and converts those that it already holds.
//!
//! The dictionaries belong to the database's [`Entries`], so they go wherever its entries go: to another database number,
//! to the thread that frees them, or into a child process. A value that moves to another key is compressed again.
//!
//! A *conversion pass* scans the database in small steps. It follows a change of the mode or of the dictionary.
//!
//! Invariants: `Entries::compression` is `Some` while compression is on or any entry is compressed. A string that is
//! edited in place is stored uncompressed, and only a conversion pass compresses it again.
//!
//! Counterpart in C Redis: none.

use super::{Entries, EntryMut};
use crate::keyspace::entry::{EMBSTR_MAX, EntryRef, ExpireMeta, NewValue, RemovedValue, ValueBuf};
use crate::value::compression::{CompressionMode, CompressionStats, Compressor};

pub(in crate::keyspace) struct Compression {
    pub compressor: Compressor,
    /// Holds a compressed value until it is copied into its entry.
    buffer: Vec<u8>,
    /// The reason and the scan cursor of the running conversion pass.
    pass: Option<(PassReason, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PassReason {
    DictionaryChanged,
    ModeChanged,
}

impl NewValue<'_> {
    /// Returns the bytes of a string that may be compressed. OBJECT ENCODING derives the encoding of a compressed string
    /// from its length, which rules out a short string in a buffer of its own.
    #[inline]
    fn compressible_bytes(&self) -> Option<&[u8]> {
        match self {
            NewValue::Bytes(bytes) => Some(bytes),
            NewValue::Owned(bytes) if bytes.len() > EMBSTR_MAX => Some(bytes),
            NewValue::Shared(bytes) => Some(bytes),
            _ => None,
        }
    }
}

impl Compression {
    pub(super) fn new(mode: CompressionMode) -> Option<Box<Compression>> {
        let new = || Box::new(Compression { compressor: Compressor::new(mode), buffer: Vec::new(), pass: None });
        (mode != CompressionMode::Off).then(new)
    }

    /// Compresses `value`. The caller must store the result and then put it back into `buffer`.
    #[inline]
    fn compress(&mut self, value: &NewValue<'_>) -> Option<Vec<u8>> {
        self.compressor.compress(value.compressible_bytes()?, &mut self.buffer).then(|| self.take_for_storing())
    }

    fn take_for_storing(&mut self) -> Vec<u8> {
        self.compressor.retain(&self.buffer);
        std::mem::take(&mut self.buffer)
    }

    fn needs_conversion(&self, entry: EntryRef<'_>) -> bool {
        match (entry.compressed(), entry.string_len()) {
            (Some(stored), _) => self.compressor.has_obsolete_dictionary(stored) || self.compressor.may_shrink(stored),
            (None, Some(len)) => {
                self.compressor.mode().accepts(len) && (len > EMBSTR_MAX || entry.encoding() == "embstr")
            }
            (None, None) => false,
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

    /// Discards the dictionaries and the sample, which hold bytes of deleted values. Panics unless the database is
    /// empty.
    pub(in crate::keyspace) fn reset_compression(&mut self) {
        assert!(self.is_empty(), "no value uses a dictionary");
        self.compression = Compression::new(self.compression_mode());
    }

    pub(in crate::keyspace) fn add_compression_stats(&self, stats: &mut CompressionStats) {
        if let Some(compression) = &self.compression {
            compression.compressor.add_stats(stats);
            stats.memory += compression.buffer.capacity() as u64;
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
        let Some(stored) = self.compression().compress(&value) else {
            return self.insert_verbatim(hash, key, meta, access, value);
        };
        self.insert_verbatim(hash, key, meta, access, NewValue::Compressed(CompressedBytes(&stored)));
        self.compression().buffer = stored;
    }

    /// Returns the reason of the running conversion pass.
    pub(in crate::keyspace) fn conversion_pass(&self) -> Option<PassReason> {
        self.compression.as_ref()?.pass.map(|(reason, _)| reason)
    }

    /// Starts a conversion pass if none is running and the dictionary has changed since the last one started.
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
            CompressionMode::Off if !compression.compressor.has_dictionaries() => self.compression = None,
            CompressionMode::Off => compression.pass = Some((reason, next)),
            _ => compression.pass = (next != 0).then_some((reason, next)),
        }
    }
}

impl EntryMut<'_> {
    /// Stops counting the value as a user of its dictionary. The caller must replace or remove the value.
    #[inline]
    pub(super) fn release_dictionary(&mut self) {
        if let Some((stored, compression)) = self.compressed_and_owner() {
            compression.compressor.release(stored);
        }
    }

    #[inline(never)]
    pub(super) fn replace_compressing(
        &mut self,
        meta: Option<ExpireMeta>,
        access: u32,
        value: NewValue<'_>,
    ) -> RemovedValue {
        self.release_dictionary();
        let Some(stored) = self.entries.compression().compress(&value) else {
            return self.replace_verbatim(meta, access, value);
        };
        let removed = self.replace_verbatim(meta, access, NewValue::Compressed(CompressedBytes(&stored)));
        self.entries.compression().buffer = stored;
        removed
    }

    /// Stores the string in as few bytes as the mode allows, without an obsolete dictionary.
    fn convert(&mut self, reason: PassReason) {
        let entry = self.entry();
        let (meta, access) = (entry.expire_meta(), entry.access());
        let plain = entry.string(&mut ValueBuf::new()).expect("only strings need conversion").to_vec();
        let compressor = &self.entries.compression.as_ref().expect("a conversion pass is running").compressor;
        let must_change = entry.compressed().is_some_and(|stored| compressor.has_obsolete_dictionary(stored));
        let len_to_beat = entry.compressed().filter(|_| !must_change).map_or(usize::MAX, <[u8]>::len);
        let compression = self.entries.compression();
        // If a pass for a new dictionary sampled values, it could cause another such pass, and so on without end.
        let is_compressed = match reason {
            PassReason::ModeChanged => compression.compressor.compress(&plain, &mut compression.buffer),
            PassReason::DictionaryChanged => compression.compressor.compress_unsampled(&plain, &mut compression.buffer),
        };
        if is_compressed && compression.buffer.len() < len_to_beat {
            let stored = compression.take_for_storing();
            self.release_dictionary();
            self.replace_verbatim(meta, access, NewValue::Compressed(CompressedBytes(&stored)));
            self.entries.compression().buffer = stored;
        } else if must_change {
            self.release_dictionary();
            self.replace_verbatim(meta, access, NewValue::Bytes(&plain));
        }
    }
}

/// A compressed string. Only this file can create one, so it cannot reach a database that lacks its dictionary.
#[derive(Clone, Copy)]
pub struct CompressedBytes<'a>(&'a [u8]);

impl<'a> CompressedBytes<'a> {
    pub(in crate::keyspace) fn get(self) -> &'a [u8] {
        self.0
    }
}
