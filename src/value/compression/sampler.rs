//! [`Sampler`]: collects the values from which the next dictionary may be made.
//!
//! Sampling never stops, but each sample takes a smaller share of the values than the one before, so that a stable
//! workload pays almost nothing. When the values change kind, the sampler starts again with a large share. It notices
//! that in two ways: the compression ratio falls, or a *probe*, which is a few consecutive values compressed together
//! without a dictionary, shrinks more than the values do now. The probe is needed if the ratio was already low.
//!
//! Invariants: a sample's trial values were written after its dictionary's values, and are not part of it. A sample holds at most
//! 192 KiB.
//!
//! Counterpart in C Redis: none.

use super::{CompressionMode, Sizes};
use crate::base::lz4::DICTIONARY_MAX;
use crate::base::rng::Rng;

/// The trial values take at least a quarter of the dictionary's size, and there are at least this many.
const MIN_TRIAL_VALUES: usize = 4;
/// The length of a sample's dictionary in [`CompressionMode::Always`].
const SHORT_DICTIONARY: usize = 256;
const MAX_STRIDE: u64 = 128;
/// The compression ratio is measured over windows of at least this many bytes and values.
const WINDOW_BYTES: u64 = 32 * 1024;
const WINDOW_VALUES: u64 = 16;
/// The kind has changed if the values of a window are larger than usual, or than a probe, by this factor.
const CHANGE_FACTOR: f64 = 1.3;
const WINDOWS_PER_PROBE: u64 = 8;
/// A kind of values that lasts this long is worth a dictionary of its own.
const LASTING_WINDOWS: u64 = 2 * WINDOWS_PER_PROBE;
/// A probe has at least this many bytes, and takes at most a quarter of them from one value.
const PROBE_BYTES: usize = 4096;

pub(super) struct Sample {
    /// The concatenated values that would be the dictionary.
    pub bytes: Box<[u8]>,
    /// The values on which dictionaries are compared.
    pub trial_values: Vec<Box<[u8]>>,
}

pub(super) struct Sampler {
    bytes: Vec<u8>,
    dictionary_len: usize,
    trial_values: Vec<Box<[u8]>>,
    trial_bytes: usize,
    /// One value in this many is sampled on average. The gaps are random, because writes often repeat a pattern.
    stride: u64,
    gap: u64,
    rng: Rng,
    /// The stride after the next change of kind. It grows while changes follow each other quickly, so that a workload
    /// that alternates between kinds of values gets a sample with all of them.
    stride_after_change: u64,
    /// The value of `windows` at the last change of kind.
    changed_at: u64,
    /// True if the present sample is the first or was started by a change of kind. A change does not restart it.
    pub follows_change: bool,
    window: Sizes,
    /// The moving average of the windows' [`Sizes::fraction`].
    usual: Option<f64>,
    windows: u64,
    probe: Option<Vec<u8>>,
}

impl Sampler {
    pub(super) fn new(mode: CompressionMode) -> Sampler {
        Sampler {
            bytes: Vec::new(),
            dictionary_len: if mode == CompressionMode::Always { SHORT_DICTIONARY } else { DICTIONARY_MAX },
            trial_values: Vec::new(),
            trial_bytes: 0,
            stride: 1,
            gap: 0,
            rng: Rng::new(1),
            stride_after_change: 1,
            changed_at: 0,
            follows_change: true,
            window: Sizes::default(),
            usual: None,
            windows: 0,
            probe: None,
        }
    }

    /// May add `value` to the sample. Returns the sample if it is then complete.
    #[inline]
    pub(super) fn offer(&mut self, value: &[u8]) -> Option<Sample> {
        if self.probe.is_some() {
            self.add_to_probe(value);
        }
        if self.gap > 0 {
            self.gap -= 1;
            return None;
        }
        self.add(value)
    }

    fn add(&mut self, value: &[u8]) -> Option<Sample> {
        self.gap = self.rng.below(2 * self.stride - 1);
        if self.bytes.len() < self.dictionary_len {
            let part = &value[..value.len().min(self.dictionary_len - self.bytes.len())];
            // Growing in powers of two ends exactly at the full length.
            self.bytes.reserve_exact((self.bytes.len() + part.len()).next_power_of_two() - self.bytes.len());
            self.bytes.extend_from_slice(part);
            return None;
        }
        self.trial_values.push(value.into());
        self.trial_bytes += value.len();
        if self.trial_bytes < self.dictionary_len / 4 || self.trial_values.len() < MIN_TRIAL_VALUES {
            return None;
        }
        if !self.follows_change && self.stride >= (16 * self.stride_after_change).min(MAX_STRIDE) {
            self.stride_after_change = self.stride_after_change.div_ceil(2);
        }
        Some(self.restart((2 * self.stride).min(MAX_STRIDE), false))
    }

    /// Starts a new sample and returns the present one.
    fn restart(&mut self, stride: u64, follows_change: bool) -> Sample {
        (self.stride, self.gap, self.follows_change, self.trial_bytes) = (stride, 0, follows_change, 0);
        Sample { bytes: std::mem::take(&mut self.bytes).into(), trial_values: std::mem::take(&mut self.trial_values) }
    }

    /// Records the size with which `count` values are stored, and restarts the sample if the ratio has fallen.
    #[inline]
    pub(super) fn record(&mut self, plain: usize, stored: usize, count: u64) {
        self.window.values += count;
        self.window.plain_bytes += count * plain as u64;
        self.window.stored_bytes += count * stored as u64;
        if self.window.plain_bytes >= WINDOW_BYTES && self.window.values >= WINDOW_VALUES {
            self.end_window();
        }
    }

    fn end_window(&mut self) {
        let fraction = std::mem::take(&mut self.window).fraction();
        let usual = self.usual.unwrap_or(fraction);
        self.usual = Some(usual + (fraction - usual) / 8.0);
        if fraction > usual * CHANGE_FACTOR {
            self.usual = Some(fraction);
            self.on_change_of_kind();
        }
        self.windows += 1;
        if self.windows.is_multiple_of(WINDOWS_PER_PROBE) {
            self.probe = Some(Vec::with_capacity(PROBE_BYTES + PROBE_BYTES / 4));
        }
    }

    fn add_to_probe(&mut self, value: &[u8]) {
        let Some(probe) = &mut self.probe else { return };
        probe.extend_from_slice(&value[..value.len().min(PROBE_BYTES / 4)]);
        if probe.len() < PROBE_BYTES {
            return;
        }
        let fraction = lz4_flex::block::compress(probe).len() as f64 / probe.len() as f64;
        self.probe = None;
        if self.usual.is_some_and(|usual| usual > fraction * CHANGE_FACTOR) {
            self.on_change_of_kind();
        }
    }

    fn on_change_of_kind(&mut self) {
        if self.windows - std::mem::replace(&mut self.changed_at, self.windows) >= LASTING_WINDOWS {
            self.stride_after_change = 1;
        }
        if !self.follows_change {
            self.restart(self.stride_after_change, true);
            self.stride_after_change = (2 * self.stride_after_change).min(MAX_STRIDE);
        }
    }

    /// Discards the recorded sizes, because the dictionary has changed.
    pub(super) fn forget_results(&mut self) {
        (self.window, self.usual) = (Sizes::default(), None);
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes.capacity() + self.trial_bytes
    }
}
