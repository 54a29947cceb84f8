//! [`Compressor`]: dictionary compression of the values of one database (`value-compression`).
//!
//! Short values hardly shrink by themselves, but do against a dictionary, which is simply a sample of similar values.
//! Each value uses the dictionary that its content resembles most (`signature`), so neither the names of the keys nor
//! their order matter. Sampled values either extend their `dictionary` or count towards a new one (`candidates`). A
//! compressed value has this layout:
//!
//! ```text
//! 1 byte      the id of its dictionary, or `NO_DICTIONARY`
//! 1 | 2       its uncompressed length: below 128 as one byte, otherwise minus 128 and with the top bit set
//! n           an LZ4 block
//! ```
//!
//! Invariants: the owner calls [`Compressor::retain`] for each value that it stores and [`Compressor::release`] for each
//! that it removes. A dictionary exists at least while a value uses it.
//!
//! Counterpart in C Redis: none.

mod candidates;
mod dictionary;
mod signature;

use std::borrow::Cow;

use redstart_base::lz4::{self, Encoder};
use redstart_base::rng::Rng;

use self::candidates::{Candidates, Sample, Verdict};
use self::dictionary::Dictionary;
use self::signature::{CHANCE_BINS, Signature};
use super::{HashRef, InlineEncoding, ModuleRef, ValueRef};

/// The range of lengths that are compressed. Shorter values save too little, and longer ones would delay each read.
const MIN_LEN: usize = 64;
const MAX_LEN: usize = 32 * 1024;
/// The limit for a collection is lower, because most commands need only a small part of it.
const MAX_COLLECTION_LEN: usize = 4096;
/// The id in a value that resembles no dictionary and was compressed by itself. Dictionaries have the lower ids.
const NO_DICTIONARY: u8 = u8::MAX;
/// The dictionaries may take this many bytes, plus a quarter of the bytes that compression saves.
const BASE_BUDGET: u64 = 2 << 20;
/// One value is sampled for this many stored bytes, so values that compress badly are sampled most.
const SAMPLE_INTERVAL: usize = 1024;
/// A dictionary grows by one byte for this many stored bytes, so a rare kind of values has a small dictionary.
const GROWTH_INTERVAL: usize = 4;
/// The number of unmatched samples after which the general dictionary is started.
const GENERAL_DICTIONARY_SAMPLES: u64 = 64;
/// In [`CompressionMode::Always`], one value in this many starts a dictionary, up to `TEST_DICTIONARIES`.
const TEST_DICTIONARY_INTERVAL: u64 = 64;
const TEST_DICTIONARIES: u64 = 3;
/// Each run of this many consecutive incompressible values adds one to the number of values that are skipped after a
/// failure, up to `MAX_SKIPPED`.
const FAILURES_PER_SKIP: u32 = 256;
const MAX_SKIPPED: u32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionMode {
    Off,
    On,
    /// For tests: compresses short and incompressible values too, and creates dictionaries early. Values are padded to
    /// their uncompressed length, so that tests of `maxmemory` still fill the memory.
    Always,
}

impl CompressionMode {
    /// Returns true if a value of this length is a candidate for compression.
    #[inline]
    pub(crate) fn accepts(self, len: usize) -> bool {
        match self {
            CompressionMode::Off => false,
            CompressionMode::On => (MIN_LEN..=MAX_LEN).contains(&len),
            CompressionMode::Always => (1..=MAX_LEN).contains(&len),
        }
    }
}

/// A value as the byte string that is compressed.
pub struct Compressible<'a> {
    /// The encoding of a collection, or `None` for a string.
    pub(crate) encoding: Option<InlineEncoding>,
    pub bytes: Cow<'a, [u8]>,
}

impl<'a> Compressible<'a> {
    pub fn string(bytes: &'a [u8]) -> Compressible<'a> {
        Compressible { encoding: None, bytes: Cow::Borrowed(bytes) }
    }

    /// Returns `None` unless the value is a small hash without field TTLs or a small value of a module type.
    pub fn collection(value: ValueRef<'a>) -> Option<Compressible<'a>> {
        let (encoding, bytes) = match value {
            ValueRef::Hash(HashRef::Packed(pack)) => (InlineEncoding::Hash, Cow::Borrowed(pack.bytes())),
            ValueRef::Module(ModuleRef::Inline(bytes)) => (InlineEncoding::Module, Cow::Borrowed(bytes)),
            ValueRef::Module(ModuleRef::Heap(value)) => (InlineEncoding::Module, value.0.to_inline()?),
            _ => return None,
        };
        (bytes.len() <= MAX_COLLECTION_LEN).then_some(Compressible { encoding: Some(encoding), bytes })
    }
}

/// The totals of a group of values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    pub values: u64,
    pub plain_bytes: u64,
    pub stored_bytes: u64,
}

impl Sizes {
    fn add(&mut self, plain: usize, stored: usize) {
        self.values += 1;
        self.plain_bytes += plain as u64;
        self.stored_bytes += stored as u64;
    }

    fn remove(&mut self, plain: usize, stored: usize) {
        self.values -= 1;
        self.plain_bytes -= plain as u64;
        self.stored_bytes -= stored as u64;
    }

    pub fn saved_bytes(&self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionStats {
    pub compressed: Sizes,
    pub dictionaries: u64,
    /// The bytes taken by dictionaries, samples and encoders.
    pub memory: u64,
    /// The part of `memory` in dictionaries that no value uses.
    pub(crate) unused_memory: u64,
}

pub struct Compressor {
    mode: CompressionMode,
    /// Indexed by id.
    dictionaries: Vec<Option<Dictionary>>,
    candidates: Candidates,
    encoder: Encoder,
    compressed: Sizes,
    /// The number of new values that the compressor has tried to compress.
    clock: u64,
    /// The number of samples that had no dictionary and only a little in common with other values.
    unmatched_samples: u64,
    rng: Rng,
    has_changed_dictionaries: bool,
    /// The number of consecutive values that did not shrink enough.
    failures: u32,
    /// The number of further values to store without sampling them or trying to compress them.
    to_skip: u32,
}

/// Returns the dictionary id, the uncompressed length and the LZ4 block of a compressed value.
#[inline]
fn parse(stored: &[u8]) -> (u8, usize, &[u8]) {
    match stored {
        [id, len @ ..0x80, block @ ..] => (*id, usize::from(*len), block),
        [id, high, low, block @ ..] => (*id, usize::from(u16::from_be_bytes([high & 0x7f, *low])) + 0x80, block),
        _ => unreachable!("a compressed value has a header"),
    }
}

/// Returns the uncompressed length of a compressed value.
pub(crate) fn plain_len(stored: &[u8]) -> usize {
    parse(stored).1
}

/// Appends zeros up to the length `len`, the last two of which hold the number of appended bytes. Only a padded
/// value is as long as its uncompressed bytes.
fn pad(stored: &mut Vec<u8>, len: usize) {
    let padding = len.saturating_sub(stored.len()).max(2);
    stored.resize(stored.len() + padding - 2, 0);
    stored.extend_from_slice(&(padding as u16).to_le_bytes());
}

impl Compressor {
    pub fn new(mode: CompressionMode) -> Compressor {
        Compressor {
            mode,
            dictionaries: Vec::new(),
            candidates: Candidates::default(),
            encoder: Encoder::default(),
            compressed: Sizes::default(),
            clock: 0,
            unmatched_samples: 0,
            rng: Rng::new(1),
            has_changed_dictionaries: false,
            failures: 0,
            to_skip: 0,
        }
    }

    #[inline]
    pub(crate) fn mode(&self) -> CompressionMode {
        self.mode
    }

    /// Changes the mode for new values. Existing values stay readable.
    pub(crate) fn set_mode(&mut self, mode: CompressionMode) {
        self.mode = mode;
        self.failures = 0;
        self.to_skip = 0;
    }

    /// Makes [`Compressor::compress`] try the next value, even if many values before it did not shrink.
    pub(crate) fn stop_skipping(&mut self) {
        self.to_skip = 0;
    }

    /// Compresses a new value into `out`, and may sample it for the dictionaries. Returns false if the value should be
    /// stored uncompressed.
    pub fn compress(&mut self, key_hash: u64, plain: &[u8], out: &mut Vec<u8>) -> bool {
        if !self.mode.accepts(plain.len()) {
            return false;
        }
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return false;
        }
        self.clock += 1;
        let signature = Signature::of(plain);
        let (id, similarity) = self.nearest_dictionary(&signature);
        let is_compressed = self.encode(id, plain, out);
        self.failures = if is_compressed { 0 } else { self.failures.saturating_add(1) };
        let stored_len = if is_compressed { out.len() } else { plain.len() };
        if self.mode == CompressionMode::Always {
            if self.clock.is_multiple_of(TEST_DICTIONARY_INTERVAL) && self.stats().dictionaries < TEST_DICTIONARIES {
                self.add_dictionary(plain, signature);
            }
        } else if self.rng.index(SAMPLE_INTERVAL) < stored_len {
            let weight = stored_len.max(SAMPLE_INTERVAL);
            self.learn(id, &Sample { plain, key_hash, signature, similarity, stored_len, weight });
        }
        self.to_skip = (self.failures / FAILURES_PER_SKIP).min(MAX_SKIPPED);
        is_compressed
    }

    /// Compresses a modified value with the dictionary of its `previous` compressed version, which saves computing its
    /// signature. Returns false if the caller should use [`Compressor::compress`] instead.
    pub(crate) fn compress_like(&mut self, previous: &[u8], plain: &[u8], out: &mut Vec<u8>) -> bool {
        // A value that changes gradually must get the chance to choose another dictionary.
        let is_due_for_choice = self.rng.below(8) == 0;
        if is_due_for_choice || self.needs_conversion(previous) || !self.mode.accepts(plain.len()) {
            return false;
        }
        self.encode(previous[0], plain, out) && out.len() <= previous.len() + previous.len() / 4
    }

    /// Like [`Compressor::compress`], but the value has no influence on the dictionaries.
    pub(crate) fn compress_unsampled(&mut self, plain: &[u8], out: &mut Vec<u8>) -> bool {
        self.mode.accepts(plain.len()) && self.encode(self.nearest_dictionary(&Signature::of(plain)).0, plain, out)
    }

    /// Returns the id of the most similar dictionary, and its similarity.
    fn nearest_dictionary(&self, signature: &Signature) -> (u8, usize) {
        let (mut nearest, mut highest) = (NO_DICTIONARY, CHANCE_BINS);
        for (id, slot) in (0..NO_DICTIONARY).zip(&self.dictionaries) {
            let Some(dictionary) = slot.as_ref().filter(|dictionary| !dictionary.is_retired) else { continue };
            let similarity = dictionary.centroid.signature.similarity(signature);
            if similarity > highest {
                nearest = id;
                highest = similarity;
            } else if dictionary.is_general && nearest == NO_DICTIONARY {
                nearest = id;
            }
        }
        (nearest, highest)
    }

    /// Replaces the contents of `out` with the compressed value. Returns true if that saves at least a quarter.
    fn encode(&mut self, id: u8, plain: &[u8], out: &mut Vec<u8>) -> bool {
        out.clear();
        out.push(id);
        match plain.len() {
            len @ ..0x80 => out.push(len as u8),
            len => out.extend_from_slice(&((len - 0x80) as u16 | 0x8000).to_be_bytes()),
        }
        if let Some(Some(dictionary)) = self.dictionaries.get_mut(usize::from(id)) {
            // This also keeps the dictionary from being freed before the caller has retained the value.
            dictionary.chosen_at = self.clock;
            self.encoder.compress(Some(&dictionary.content), plain, out);
        } else {
            self.encoder.compress(None, plain, out);
        }
        if self.mode == CompressionMode::Always {
            pad(out, plain.len());
            return true;
        }
        out.len() * 4 <= plain.len() * 3
    }

    pub(crate) fn decompress(&self, stored: &[u8]) -> Vec<u8> {
        let (id, len, block) = parse(stored);
        let dictionary = self.dictionary(id).map_or(&[][..], |dictionary| dictionary.content.bytes());
        let padding = block.last_chunk().filter(|_| stored.len() >= len).map_or(0, |end| u16::from_le_bytes(*end));
        lz4::decompress(dictionary, &block[..block.len() - usize::from(padding)], len)
            .expect("a stored value is intact")
    }

    fn dictionary(&self, id: u8) -> Option<&Dictionary> {
        self.dictionaries.get(usize::from(id))?.as_ref()
    }

    /// Counts a value as a user of its dictionary. Must be called before the next value is compressed.
    pub fn retain(&mut self, stored: &[u8]) {
        let (id, len, _) = parse(stored);
        self.compressed.add(len, stored.len());
        if let Some(Some(dictionary)) = self.dictionaries.get_mut(usize::from(id)) {
            dictionary.users.add(len, stored.len());
        }
    }

    /// Undoes [`Compressor::retain`]. The value cannot be decompressed afterwards.
    pub(crate) fn release(&mut self, stored: &[u8]) {
        let (id, len, _) = parse(stored);
        self.compressed.remove(len, stored.len());
        let Some(Some(dictionary)) = self.dictionaries.get_mut(usize::from(id)) else { return };
        dictionary.users.remove(len, stored.len());
        if dictionary.users.values == 0 && dictionary.is_idle(self.clock) {
            self.dictionaries[usize::from(id)] = None;
        }
    }

    /// Returns true if the value should be stored again: compression is off, or it has no dictionary or a retired one.
    pub(crate) fn needs_conversion(&self, stored: &[u8]) -> bool {
        self.mode == CompressionMode::Off || self.dictionary(stored[0]).is_none_or(|dictionary| dictionary.is_retired)
    }

    pub(crate) fn has_values(&self) -> bool {
        self.compressed.values > 0
    }

    /// Returns true if a dictionary was added or retired since the last call.
    pub(crate) fn take_dictionary_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed_dictionaries)
    }

    /// Uses a sampled value for a new dictionary, or for its nearest dictionary `id`.
    fn learn(&mut self, id: u8, sample: &Sample<'_>) {
        match self.candidates.offer(sample, &mut self.rng) {
            // Skipping values would delay the new dictionary.
            Verdict::Credited => self.failures = 0,
            Verdict::NeedsDictionary => _ = self.add_dictionary(sample.plain, sample.signature),
            Verdict::Unique => {}
            Verdict::NoGain if id == NO_DICTIONARY => {
                self.unmatched_samples += 1;
                if self.unmatched_samples.is_multiple_of(GENERAL_DICTIONARY_SAMPLES)
                    && let Some(dictionary) = self.add_dictionary(sample.plain, sample.signature)
                {
                    dictionary.is_general = true;
                }
            }
            Verdict::NoGain => self.extend_dictionary(id, sample),
        }
    }

    fn extend_dictionary(&mut self, id: u8, sample: &Sample<'_>) {
        if self.dictionary(id).is_none_or(|dictionary| dictionary.room() == 0) {
            return;
        }
        let has_new_content = sample.stored_len > sample.plain.len() / 16;
        let is_due = self.rng.index(GROWTH_INTERVAL * sample.plain.len()) < sample.weight;
        if has_new_content
            && is_due
            && self.is_within_budget()
            && let Some(dictionary) = &mut self.dictionaries[usize::from(id)]
        {
            dictionary.centroid.add(&sample.signature);
            dictionary.add(sample.plain);
            self.failures = 0;
        }
    }

    /// Starts a dictionary with one value, unless the ids or the budget are used up.
    #[cold]
    fn add_dictionary(&mut self, plain: &[u8], signature: Signature) -> Option<&mut Dictionary> {
        self.retire_unprofitable_dictionaries();
        let id = self.dictionaries.iter().position(Option::is_none).unwrap_or(self.dictionaries.len());
        if id == usize::from(NO_DICTIONARY) || !self.is_within_budget() {
            return None;
        }
        if id == self.dictionaries.len() {
            self.dictionaries.push(None);
        }
        self.has_changed_dictionaries = true;
        Some(self.dictionaries[id].insert(Dictionary::new(plain, signature, self.clock)))
    }

    /// Retires the idle dictionaries that save less than their own size.
    fn retire_unprofitable_dictionaries(&mut self) {
        for slot in &mut self.dictionaries {
            let Some(dictionary) = slot.as_mut().filter(|dictionary| dictionary.is_idle(self.clock)) else { continue };
            if dictionary.users.values == 0 {
                *slot = None;
            } else if !dictionary.is_retired && dictionary.users.saved_bytes() < dictionary.memory() {
                dictionary.is_retired = true;
                self.has_changed_dictionaries = true;
            }
        }
    }

    pub(crate) fn free_unused_dictionaries(&mut self) {
        for slot in &mut self.dictionaries {
            if slot.as_ref().is_some_and(|dictionary| dictionary.users.values == 0) {
                *slot = None;
            }
        }
    }

    fn is_within_budget(&self) -> bool {
        self.stats().memory < BASE_BUDGET + self.compressed.saved_bytes() / 4
    }

    fn stats(&self) -> CompressionStats {
        let mut stats = CompressionStats::default();
        self.add_stats(&mut stats);
        stats
    }

    /// Adds this compressor's totals to `stats`.
    pub fn add_stats(&self, stats: &mut CompressionStats) {
        stats.compressed.values += self.compressed.values;
        stats.compressed.plain_bytes += self.compressed.plain_bytes;
        stats.compressed.stored_bytes += self.compressed.stored_bytes;
        for dictionary in self.dictionaries.iter().flatten() {
            stats.dictionaries += 1;
            stats.memory += dictionary.memory();
            if dictionary.users.values == 0 {
                stats.unused_memory += dictionary.memory();
            }
        }
        stats.memory += (self.candidates.memory() + self.encoder.memory()) as u64;
    }
}

#[cfg(test)]
mod tests;
