//! A chunk: a run of consecutive samples in one buffer, which grows on demand up to the series' chunk size.
//!
//! Invariants: a chunk has at least one sample, and its timestamps increase strictly.
//!
//! Counterpart in C Redis: `chunk.c` and `compressed_chunk.c`.

use super::Sample;
use super::gorilla::{BitReader, Field, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    /// Two words per sample.
    Uncompressed = 1,
    /// The buffer holds the samples after the first, in the Gorilla encoding.
    Compressed = 2,
}

impl Encoding {
    pub(super) const ALL: [(&str, Encoding); 2] =
        [("uncompressed", Encoding::Uncompressed), ("compressed", Encoding::Compressed)];

    pub(super) fn name(self) -> &'static str {
        Encoding::ALL[self as usize - 1].0
    }
}

/// How a series stores new samples.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub encoding: Encoding,
    /// The most bytes in a chunk's buffer: a multiple of 8 from `MIN_CHUNK_SIZE` to `MAX_CHUNK_SIZE`.
    pub chunk_size: u32,
}

pub(super) const UNCOMPRESSED_SAMPLE_SIZE: u64 = 16;
pub(super) const MIN_CHUNK_SIZE: u32 = 48;
pub(super) const MAX_CHUNK_SIZE: u32 = 1 << 20;

/// Returns a valid chunk size that is close to `size`. Older releases of Redis accept any size.
pub(super) fn nearest_chunk_size(size: u64) -> u32 {
    (size.clamp(MIN_CHUNK_SIZE.into(), MAX_CHUNK_SIZE.into()) as u32).next_multiple_of(8)
}

#[derive(Clone, Debug)]
pub(super) struct Chunk {
    pub words: Vec<u64>,
    /// The number of used bits in `words`.
    pub bits: u32,
    pub len: u32,
    pub first: Sample,
    pub state: State,
}

/// A position from which reading can resume is worth its memory only if it skips this many samples.
pub(super) const MIN_SKIPPED_SAMPLES: usize = 32;

/// A sample of a compressed chunk, with what a decoder needs to continue from there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    /// The state after the sample.
    state: State,
    /// The bits and the samples of the chunk up to and including the sample.
    bits: u32,
    len: u32,
}

impl Cursor {
    pub(super) fn time(&self) -> u64 {
        self.state.last.time
    }

    pub(super) fn is_worth_keeping(&self) -> bool {
        self.len as usize >= MIN_SKIPPED_SAMPLES
    }
}

impl Chunk {
    pub(super) fn new(first: Sample, layout: Layout) -> Chunk {
        let mut chunk = Chunk { words: Vec::new(), bits: 0, len: 1, first, state: State::new(first) };
        if layout.encoding == Encoding::Uncompressed {
            chunk.append(&[(first.time, 64), (first.value.to_bits(), 64)], layout.chunk_size);
        }
        chunk
    }

    pub(super) fn last(&self) -> Sample {
        self.state.last
    }

    /// Appends a sample that is newer than all others. Returns false if it does not fit.
    pub(super) fn push(&mut self, sample: Sample, layout: Layout) -> bool {
        let mut state = self.state;
        let fits = match layout.encoding {
            Encoding::Compressed => self.append(&state.encode(sample), layout.chunk_size),
            Encoding::Uncompressed => {
                state.last = sample;
                self.append(&[(sample.time, 64), (sample.value.to_bits(), 64)], layout.chunk_size)
            }
        };
        if fits {
            state.has_nan |= sample.value.is_nan();
            (self.state, self.len) = (state, self.len + 1);
        }
        fits
    }

    /// Searches an uncompressed chunk for `time`. Returns the sample's position, or the position for inserting it.
    pub(super) fn search(&self, time: u64) -> Result<usize, usize> {
        self.words.as_chunks().0.binary_search_by_key(&time, |[time, _value]| *time)
    }

    /// Returns the sample at position `at` of an uncompressed chunk.
    pub(super) fn get(&self, at: usize) -> Sample {
        Sample { time: self.words[2 * at], value: f64::from_bits(self.words[2 * at + 1]) }
    }

    /// Stores a sample in an uncompressed chunk, at a position that `search` has returned.
    pub(super) fn store(&mut self, position: Result<usize, usize>, sample: Sample) {
        match position {
            Ok(at) => {
                let was_nan = !self.get(at).is_number();
                self.words[2 * at + 1] = sample.value.to_bits();
                if was_nan {
                    self.state.has_nan = (0..self.len as usize).any(|at| !self.get(at).is_number());
                }
            }
            Err(at) => {
                self.words.reserve_exact(2);
                self.words.splice(2 * at..2 * at, [sample.time, sample.value.to_bits()]);
                (self.len, self.bits) = (self.len + 1, self.bits + 128);
            }
        }
        self.state.has_nan |= !sample.is_number();
        (self.first, self.state.last) = (self.get(0), self.get(self.len as usize - 1));
    }

    /// Returns the samples of a compressed chunk from the one at `cursor` on.
    pub(super) fn samples_from(&self, cursor: &Cursor) -> Decoder<'_> {
        let remaining = u64::from(self.len - cursor.len) + 1;
        let mut decoder = Decoder::new(Encoding::Compressed, self.first, remaining, &self.words);
        decoder.input.skip(cursor.bits);
        decoder.state = cursor.state;
        decoder
    }

    /// Returns the samples of a compressed chunk that follow `cursor`, or all of them without a cursor.
    fn samples_after(&self, cursor: Option<&Cursor>) -> Decoder<'_> {
        let Some(cursor) = cursor else { return self.samples(Encoding::Compressed, 0) };
        let mut decoder = self.samples_from(cursor);
        decoder.next();
        decoder
    }

    /// Searches a compressed chunk for `time`, beginning at the older sample `start`. Returns the last sample before
    /// `time`, and the value at `time`.
    pub(super) fn seek(&self, start: Option<Cursor>, time: u64) -> (Option<Cursor>, Option<f64>) {
        let (mut before, mut rest) = (start, self.samples_after(start.as_ref()));
        while let Some(sample) = rest.next() {
            if sample.time >= time {
                return (before, (sample.time == time).then_some(sample.value));
            }
            let len = self.len - rest.remaining as u32;
            before = Some(Cursor { state: rest.state, bits: rest.input.position(), len });
        }
        (before, None)
    }

    /// Returns a copy of a compressed chunk in which `sample` follows `before`, or `None` if the copy does not fit. The
    /// sample replaces one with the same timestamp, which must not be NaN.
    ///
    /// The encoding of a sample depends on those before it. The later samples are therefore encoded again, but only
    /// until the encoder reaches the state that it had in the old chunk. The remaining bits are copied.
    pub(super) fn with_sample(&self, before: Option<&Cursor>, sample: Sample, layout: Layout) -> Option<Chunk> {
        let mut chunk = Chunk::new(sample, layout);
        // Most samples add at most two words.
        chunk.words.reserve_exact(self.words.len() + 2);
        if let Some(&Cursor { state, bits, len }) = before {
            chunk.words.extend_from_slice(&self.words[..bits as usize / 64]);
            chunk.words.extend((bits % 64 > 0).then(|| self.words[bits as usize / 64] & ((1 << (bits % 64)) - 1)));
            (chunk.first, chunk.state, chunk.bits, chunk.len) = (self.first, state, bits, len);
            chunk.push(sample, layout).then_some(())?;
        }
        let mut rest = self.samples_after(before);
        while let Some(old) = rest.next() {
            if old.time != sample.time && !chunk.push(old, layout) {
                return None;
            }
            if chunk.state.encodes_like(&rest.state) {
                let count = self.bits - rest.input.position();
                chunk.append_rest(&mut rest.input, count, layout.chunk_size).then_some(())?;
                (chunk.state, chunk.len) = (self.state, chunk.len + rest.remaining as u32);
                break;
            }
        }
        chunk.state.has_nan = self.state.has_nan || !sample.is_number();
        chunk.words.shrink_to_fit();
        Some(chunk)
    }

    /// Appends the last `count` bits of `input`. Returns false if they do not fit.
    fn append_rest(&mut self, input: &mut BitReader<'_>, count: u32, chunk_size: u32) -> bool {
        let (end, head) = (self.bits + count, count.min(self.bits.wrapping_neg() % 64));
        if end > chunk_size * 8 || !self.append(&[(input.read(head), head)], chunk_size) {
            return false;
        }
        self.words.extend((0..(count - head).div_ceil(64)).map(|_| input.read(64)));
        self.bits = end;
        true
    }

    fn append(&mut self, fields: &[Field], chunk_size: u32) -> bool {
        let end = self.bits + fields.iter().map(|(_, width)| width).sum::<u32>();
        let (needed, max) = (end.div_ceil(64) as usize, chunk_size as usize / 8);
        if needed > max {
            return false;
        }
        if needed > self.words.capacity() {
            self.words.reserve_exact(needed.next_power_of_two().min(max) - self.words.len());
        }
        self.words.resize(needed, 0);
        for &(value, width) in fields.iter().filter(|(_, width)| *width > 0) {
            let (index, offset) = (self.bits as usize / 64, self.bits % 64);
            self.words[index] |= value << offset;
            if offset + width > 64 {
                self.words[index + 1] = value >> (64 - offset);
            }
            self.bits += width;
        }
        true
    }

    /// Returns the size of the buffer in bytes.
    pub(super) fn memory(&self) -> usize {
        self.words.capacity() * 8
    }

    /// Returns the samples, without those before `from` if the encoding allows skipping them.
    pub(super) fn samples(&self, encoding: Encoding, from: u64) -> Decoder<'_> {
        let skipped = if encoding == Encoding::Uncompressed { self.search(from).unwrap_or_else(|at| at) } else { 0 };
        Decoder::new(encoding, self.first, u64::from(self.len) - skipped as u64, &self.words[2 * skipped..])
    }
}

/// Iterates over the samples of a buffer. Ends early if the buffer is invalid.
#[derive(Clone, Debug)]
pub(super) struct Decoder<'a> {
    encoding: Encoding,
    input: BitReader<'a>,
    state: State,
    is_at_first: bool,
    remaining: u64,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(encoding: Encoding, first: Sample, len: u64, words: &'a [u64]) -> Decoder<'a> {
        Decoder { encoding, input: BitReader::new(words), state: State::new(first), is_at_first: true, remaining: len }
    }

    /// Appends up to `max` samples to `out`, and stops before the first one that is newer than `to`. The buffer must be valid.
    pub(super) fn decode_into(&mut self, out: &mut Vec<Sample>, max: usize, to: u64) {
        let (start, count) = (out.len(), max.min(self.remaining as usize));
        out.resize(start + count, Sample::default());
        // The compiler keeps local copies in registers.
        let (mut input, mut state, mut slots) = (self.input.clone(), self.state, out[start..].iter_mut());
        if self.encoding == Encoding::Uncompressed {
            for (slot, &[time, value]) in slots.zip(input.read_words(2 * count).as_chunks().0) {
                *slot = Sample { time, value: f64::from_bits(value) };
            }
        } else {
            if std::mem::take(&mut self.is_at_first)
                && let Some(slot) = slots.next()
            {
                *slot = state.last;
            }
            for slot in slots {
                // After the end of the range, the rest only has to be in order.
                if state.last.time <= to {
                    state.decode(&mut input);
                }
                *slot = state.last;
            }
        }
        (self.input, self.state, self.remaining) = (input, state, self.remaining - count as u64);
        if out.last().is_some_and(|last| last.time > to) {
            out.truncate(out.partition_point(|sample| sample.time <= to));
            self.remaining = 0;
        }
    }
}

impl Iterator for Decoder<'_> {
    type Item = Sample;

    #[inline]
    fn next(&mut self) -> Option<Sample> {
        self.remaining = self.remaining.checked_sub(1)?;
        match self.encoding {
            Encoding::Uncompressed => {
                let &[time, value] = self.input.read_words(2).first_chunk()?;
                Some(Sample { time, value: f64::from_bits(value) })
            }
            Encoding::Compressed if std::mem::take(&mut self.is_at_first) => Some(self.state.last),
            Encoding::Compressed => self.state.decode(&mut self.input),
        }
    }
}
