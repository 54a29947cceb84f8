//! [`Compressor`]: dictionary compression of the string values of one database (`value-compression`).
//!
//! Short values hardly shrink by themselves, but do against a dictionary, which is simply a sample of other values. New
//! values use the *current* dictionary. Whenever `sampler` completes a sample, it is tried against the current
//! dictionary, and replaces it if it compresses clearly better. A compressed value has this layout:
//!
//! ```text
//! 1 byte      the id of its dictionary
//! 1 | 2       its uncompressed length: below 128 as one byte, otherwise minus 128 and with the top bit set
//! n           an LZ4 block
//! ```
//!
//! Invariants: the owner calls [`Compressor::retain`] for each value that it stores and [`Compressor::release`] for each
//! that it removes. A dictionary never changes, and exists exactly while it is current or a value uses it.
//!
//! Counterpart in C Redis: none.

mod sampler;

use std::cmp::Reverse;

use self::sampler::{Sample, Sampler};
use crate::base::lz4::{self, Encoder};

/// The range of lengths that are compressed. Shorter values save too little, and longer ones would delay each read.
const MIN_LEN: usize = 64;
const MAX_LEN: usize = 32 * 1024;
/// The number of dictionary ids.
const MAX_DICTIONARIES: usize = 256;
/// The number of earlier dictionaries that are tried before a new one is added.
const REUSE_CANDIDATES: usize = 3;
/// Each run of this many consecutive incompressible values adds one to the number of values that are skipped after a
/// failure, up to `MAX_SKIPPED`.
const FAILURES_PER_SKIP: u32 = 32;
const MAX_SKIPPED: u32 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionMode {
    Off,
    On,
    /// For tests: compresses short and incompressible values too, and changes the dictionary often. Values are padded to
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

    pub fn saved_bytes(&self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }

    /// Returns the stored size as a fraction of the uncompressed size.
    fn fraction(&self) -> f64 {
        self.stored_bytes as f64 / self.plain_bytes.max(1) as f64
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionStats {
    pub compressed: Sizes,
    pub dictionaries: u64,
    /// The bytes taken by dictionaries, samples and encoders.
    pub memory: u64,
}

struct Dictionary {
    bytes: Box<[u8]>,
    users: Sizes,
    /// True if the dictionary was made in [`CompressionMode::Always`]. See [`pad`].
    has_padded_values: bool,
}

/// The dictionary for new values.
struct Current {
    id: u8,
    encoder: Encoder,
    /// The [`Sizes::fraction`] that the dictionary achieved when it was chosen.
    expected: f64,
}

pub(crate) struct Compressor {
    mode: CompressionMode,
    /// Indexed by id.
    dictionaries: Vec<Option<Dictionary>>,
    current: Option<Current>,
    has_changed_dictionary: bool,
    sampler: Sampler,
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

/// Returns the id of a compressed value's dictionary.
pub(crate) fn dictionary_id(stored: &[u8]) -> u8 {
    parse(stored).0
}

/// Returns the uncompressed length of a compressed value.
pub(crate) fn plain_len(stored: &[u8]) -> usize {
    parse(stored).1
}

/// Replaces the contents of `out` with the compressed value. Returns true if that saves at least a quarter.
fn encode(id: u8, encoder: &mut Encoder, dictionary: &[u8], plain: &[u8], out: &mut Vec<u8>) -> bool {
    out.clear();
    out.push(id);
    match plain.len() {
        len @ ..0x80 => out.push(len as u8),
        len => out.extend_from_slice(&((len - 0x80) as u16 | 0x8000).to_be_bytes()),
    }
    encoder.compress(dictionary, plain, out);
    out.len() * 4 <= plain.len() * 3
}

/// Appends zeros up to the length `len`, the last two of which hold the number of appended bytes.
fn pad(stored: &mut Vec<u8>, len: usize) {
    let padding = len.saturating_sub(stored.len()).max(2);
    stored.resize(stored.len() + padding - 2, 0);
    stored.extend_from_slice(&(padding as u16).to_le_bytes());
}

/// Returns the [`Sizes::fraction`] that `values` would have with a dictionary.
fn trial(encoder: &mut Encoder, dictionary: &[u8], values: &[Box<[u8]>]) -> f64 {
    let (mut sizes, mut out) = (Sizes::default(), Vec::new());
    for value in values {
        let is_kept = encode(0, encoder, dictionary, value, &mut out);
        sizes.add(value.len(), if is_kept { out.len() } else { value.len() });
    }
    sizes.fraction()
}

fn dictionary(dictionaries: &[Option<Dictionary>], id: u8) -> &Dictionary {
    dictionaries[usize::from(id)].as_ref().expect("a dictionary exists while it is in use")
}

impl Compressor {
    pub(crate) fn new(mode: CompressionMode) -> Compressor {
        let mut compressor = Compressor {
            mode: CompressionMode::Off,
            dictionaries: Vec::new(),
            current: None,
            has_changed_dictionary: false,
            sampler: Sampler::new(mode),
            failures: 0,
            to_skip: 0,
        };
        compressor.set_mode(mode);
        compressor
    }

    #[inline]
    pub(crate) fn mode(&self) -> CompressionMode {
        self.mode
    }

    /// Changes the mode and starts again without a current dictionary. Existing values stay readable.
    pub(crate) fn set_mode(&mut self, mode: CompressionMode) {
        (self.mode, self.sampler) = (mode, Sampler::new(mode));
        self.set_current(None);
        if mode == CompressionMode::Always {
            // With an empty dictionary, even the first value is compressed.
            let bytes: Box<[u8]> = Box::default();
            let encoder = Encoder::new(&bytes);
            self.add_dictionary(bytes, encoder, 1.0);
        }
    }

    /// Compresses a new value into `out`, and samples it for later dictionaries. Returns false if the value should be
    /// stored uncompressed.
    #[inline]
    pub(crate) fn compress(&mut self, plain: &[u8], out: &mut Vec<u8>) -> bool {
        if !self.mode.accepts(plain.len()) {
            return false;
        }
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return false;
        }
        self.sample_and_compress(plain, out)
    }

    #[inline(never)]
    fn sample_and_compress(&mut self, plain: &[u8], out: &mut Vec<u8>) -> bool {
        if let Some(sample) = self.sampler.offer(plain) {
            self.choose_dictionary(sample);
        }
        let is_compressed = self.compress_unsampled(plain, out);
        // Skipping would delay the first sample of a new kind of values.
        self.failures = if is_compressed || self.sampler.follows_change { 0 } else { self.failures.saturating_add(1) };
        self.to_skip = (self.failures / FAILURES_PER_SKIP).min(MAX_SKIPPED);
        let stored = if is_compressed { out.len() } else { plain.len() };
        self.sampler.record(plain.len(), stored, 1 + u64::from(self.to_skip));
        is_compressed
    }

    /// Like [`Compressor::compress`], but the value has no influence on later dictionaries.
    pub(crate) fn compress_unsampled(&mut self, plain: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(Current { id, encoder, .. }) = self.current.as_mut().filter(|_| self.mode.accepts(plain.len())) else {
            return false;
        };
        let Dictionary { bytes, has_padded_values, .. } = dictionary(&self.dictionaries, *id);
        let is_smaller = encode(*id, encoder, bytes, plain, out);
        if *has_padded_values {
            pad(out, plain.len());
        }
        is_smaller || *has_padded_values
    }

    pub(crate) fn decompress(&self, stored: &[u8]) -> Vec<u8> {
        let (id, len, block) = parse(stored);
        let Dictionary { bytes, has_padded_values, .. } = dictionary(&self.dictionaries, id);
        let padding = block.last_chunk().filter(|_| *has_padded_values).map_or(0, |end| u16::from_le_bytes(*end));
        lz4::decompress(bytes, &block[..block.len() - usize::from(padding)], len).expect("a stored value is intact")
    }

    /// Counts a value as a user of its dictionary. Must be called before the next value is compressed.
    pub(crate) fn retain(&mut self, stored: &[u8]) {
        let (id, len, _) = parse(stored);
        self.users(id).add(len, stored.len());
    }

    /// Undoes [`Compressor::retain`]. The value cannot be decompressed afterwards.
    pub(crate) fn release(&mut self, stored: &[u8]) {
        let (id, len, _) = parse(stored);
        let users = self.users(id);
        users.values -= 1;
        users.plain_bytes -= len as u64;
        users.stored_bytes -= stored.len() as u64;
        self.free_if_unused(id);
    }

    fn users(&mut self, id: u8) -> &mut Sizes {
        &mut self.dictionaries[usize::from(id)].as_mut().expect("a dictionary exists while it is in use").users
    }

    fn is_current(&self, id: u8) -> bool {
        self.current.as_ref().is_some_and(|current| current.id == id)
    }

    fn free_if_unused(&mut self, id: u8) {
        if !self.is_current(id) && self.users(id).values == 0 {
            self.dictionaries[usize::from(id)] = None;
        }
    }

    /// Returns true if the value's dictionary should be freed: compression is off, or the dictionary is an earlier one
    /// that saves less than its own size.
    pub(crate) fn has_obsolete_dictionary(&self, stored: &[u8]) -> bool {
        let Dictionary { bytes, users, .. } = dictionary(&self.dictionaries, stored[0]);
        self.mode == CompressionMode::Off || !self.is_current(stored[0]) && users.saved_bytes() <= bytes.len() as u64
    }

    /// Returns true if the value has an earlier dictionary and is larger than the current one would suggest.
    pub(crate) fn may_shrink(&self, stored: &[u8]) -> bool {
        let (id, len, _) = parse(stored);
        let is_better = |current: &Current| stored.len() as f64 > len as f64 * current.expected * 1.15;
        self.current.as_ref().is_some_and(|current| current.id != id && is_better(current))
    }

    /// Returns the ids of the dictionaries that hold at least a sixteenth of the values' bytes, if there are several.
    pub(crate) fn major_dictionaries(&self) -> Vec<u8> {
        let sizes = || (0..=u8::MAX).zip(&self.dictionaries).filter_map(|(id, slot)| Some((id, slot.as_ref()?.users)));
        let total: u64 = sizes().map(|(_, users)| users.plain_bytes).sum();
        let major: Vec<u8> = sizes().filter(|(_, users)| users.plain_bytes > total / 16).map(|(id, _)| id).collect();
        if major.len() > 1 { major } else { Vec::new() }
    }

    pub(crate) fn has_dictionaries(&self) -> bool {
        self.dictionaries.iter().any(Option::is_some)
    }

    /// Returns true if the current dictionary has changed since the last call.
    pub(crate) fn take_dictionary_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed_dictionary)
    }

    /// Makes the sample, or an earlier dictionary, the current dictionary if it is clearly better on the sample's trial
    /// values.
    #[cold]
    fn choose_dictionary(&mut self, Sample { bytes, trial_values }: Sample) {
        let mut encoder = Encoder::new(&bytes);
        let fraction = trial(&mut encoder, &bytes, &trial_values);
        if self.mode == CompressionMode::Always {
            return self.add_dictionary(bytes, encoder, fraction);
        }
        // The required gain grows with the number of dictionaries, so that slowly drifting data cannot use up the ids.
        let count = self.dictionaries.iter().flatten().count();
        let good_enough = fraction * (1.06 + count as f64 / 200.0);
        let present = self.current.as_mut().map_or(1.0, |Current { id, encoder, .. }| {
            trial(encoder, &dictionary(&self.dictionaries, *id).bytes, &trial_values)
        });
        if present <= good_enough {
            return;
        }
        let mut earlier: Vec<(u8, &Dictionary)> = (0..=u8::MAX)
            .zip(&self.dictionaries)
            .filter_map(|(id, slot)| slot.as_ref().filter(|_| !self.is_current(id)).map(|earlier| (id, earlier)))
            .collect();
        earlier.sort_by_key(|(_, earlier)| Reverse(earlier.users.saved_bytes()));
        let reused = earlier.into_iter().take(REUSE_CANDIDATES).find_map(|(id, earlier)| {
            let mut encoder = Encoder::new(&earlier.bytes);
            let expected = trial(&mut encoder, &earlier.bytes, &trial_values);
            (expected <= good_enough).then_some(Current { id, encoder, expected })
        });
        match reused {
            Some(reused) => self.set_current(Some(reused)),
            None => self.add_dictionary(bytes, encoder, fraction),
        }
    }

    /// Adds a dictionary and makes it current, unless all ids are in use.
    fn add_dictionary(&mut self, bytes: Box<[u8]>, encoder: Encoder, expected: f64) {
        let id = self.dictionaries.iter().position(Option::is_none).unwrap_or(self.dictionaries.len());
        if id == MAX_DICTIONARIES {
            // Reporting a change makes the owner look for obsolete dictionaries, whose ids then become free.
            self.has_changed_dictionary = true;
            return;
        }
        if id == self.dictionaries.len() {
            self.dictionaries.push(None);
        }
        let has_padded_values = self.mode == CompressionMode::Always;
        self.dictionaries[id] = Some(Dictionary { bytes, users: Sizes::default(), has_padded_values });
        self.set_current(Some(Current { id: id as u8, encoder, expected }));
    }

    fn set_current(&mut self, current: Option<Current>) {
        self.has_changed_dictionary = current.is_some();
        (self.failures, self.to_skip) = (0, 0);
        self.sampler.forget_results();
        if let Some(previous) = std::mem::replace(&mut self.current, current) {
            self.free_if_unused(previous.id);
        }
    }

    /// Adds this compressor's totals to `stats`.
    pub(crate) fn add_stats(&self, stats: &mut CompressionStats) {
        for Dictionary { bytes, users, .. } in self.dictionaries.iter().flatten() {
            stats.compressed.values += users.values;
            stats.compressed.plain_bytes += users.plain_bytes;
            stats.compressed.stored_bytes += users.stored_bytes;
            stats.dictionaries += 1;
            stats.memory += bytes.len() as u64;
        }
        stats.memory += (self.sampler.memory() + self.current.as_ref().map_or(0, |_| Encoder::MEMORY)) as u64;
    }
}

#[cfg(test)]
mod tests;
