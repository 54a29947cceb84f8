//! The samples of one series, as a sorted sequence of chunks.
//!
//! Appending takes constant time. A sample is stored in place in an uncompressed chunk that has room for it. In a
//! compressed chunk, only the samples around it are encoded again. A deletion or an overflow rewrites whole chunks.
//!
//! Invariants: chunks do not overlap. Where a chunk ends depends only on the commands and survives saving and loading,
//! so retention, which drops whole chunks, drops the same samples on a master and its replicas.
//!
//! Counterpart in C Redis: `tsdb.c` and `series_iterator.c`.

use std::collections::{VecDeque, vec_deque};
use std::ops::Range;

use super::chunk::{Chunk, Cursor, Decoder, Encoding, Layout, UNCOMPRESSED_SAMPLE_SIZE};
use super::{Direction, Sample};

#[derive(Debug)]
pub(super) struct Samples {
    pub layout: Layout,
    chunks: VecDeque<Chunk>,
    len: u64,
    /// The total size of the chunks' buffers.
    buffer_bytes: usize,
    /// The sample before the latest upsert in a compressed chunk. Counters and backfills write near it again.
    cursor: Option<Box<Cursor>>,
}

impl Samples {
    pub(super) fn new(layout: Layout) -> Samples {
        Samples { layout, chunks: VecDeque::new(), len: 0, buffer_bytes: 0, cursor: None }
    }

    /// Returns a copy with its own count of bytes, because a cloned buffer has no spare capacity.
    pub(super) fn duplicate(&self) -> Samples {
        let chunks = self.chunks.clone();
        Samples { buffer_bytes: chunks.iter().map(Chunk::memory).sum(), chunks, cursor: None, ..*self }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn chunks(&self) -> &VecDeque<Chunk> {
        &self.chunks
    }

    pub(super) fn last(&self) -> Option<Sample> {
        self.chunks.back().map(Chunk::last)
    }

    pub(super) fn has_nan(&self) -> bool {
        self.chunks.iter().any(|chunk| chunk.state.has_nan)
    }

    pub(super) fn memory(&self) -> usize {
        self.chunks.capacity() * size_of::<Chunk>() + self.buffer_bytes + self.cursor.as_deref().map_or(0, size_of_val)
    }

    /// Appends a sample that is newer than all others to the last chunk. Returns false if it needs a new chunk.
    pub(super) fn push_to_last_chunk(&mut self, sample: Sample) -> bool {
        let Some(chunk) = self.chunks.back_mut() else { return false };
        let before = chunk.memory();
        let fits = chunk.push(sample, self.layout);
        self.buffer_bytes += chunk.memory() - before;
        self.len += u64::from(fits);
        fits
    }

    /// Starts a new chunk with a sample that is newer than all others.
    pub(super) fn push_to_new_chunk(&mut self, sample: Sample) {
        self.shrink_last_chunk();
        self.insert_chunk(self.chunks.len(), Chunk::new(sample, self.layout));
    }

    pub(super) fn shrink_last_chunk(&mut self) {
        if let Some(chunk) = self.chunks.back_mut() {
            self.buffer_bytes -= chunk.memory();
            chunk.words.shrink_to_fit();
            self.buffer_bytes += chunk.memory();
        }
    }

    fn insert_chunk(&mut self, index: usize, chunk: Chunk) {
        if self.chunks.len() == self.chunks.capacity() {
            // Doubling would leave up to half of the chunk headers unused.
            self.chunks.reserve_exact(1 + self.chunks.len() / 8);
        }
        self.len += u64::from(chunk.len);
        self.buffer_bytes += chunk.memory();
        self.chunks.insert(index, chunk);
    }

    fn remove_chunks(&mut self, indexes: Range<usize>) {
        self.cursor = None;
        for chunk in self.chunks.drain(indexes) {
            self.len -= u64::from(chunk.len);
            self.buffer_bytes -= chunk.memory();
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to_fit();
        }
    }

    /// Encodes `samples` as chunks at `index`. An overflow is split in half, so that later insertions find room.
    fn insert_run(&mut self, index: usize, samples: &[Sample]) {
        let Some((first, rest)) = samples.split_first() else { return };
        let mut chunk = Chunk::new(*first, self.layout);
        if rest.iter().all(|sample| chunk.push(*sample, self.layout)) {
            chunk.words.shrink_to_fit();
            self.insert_chunk(index, chunk);
        } else {
            let (older, newer) = samples.split_at(samples.len() / 2);
            self.insert_run(index, newer);
            self.insert_run(index, older);
        }
    }

    fn decode(&self, index: usize) -> Vec<Sample> {
        self.chunks.get(index).map_or_else(Vec::new, |chunk| chunk.samples(self.layout.encoding, 0).collect())
    }

    /// Stores a sample at any position. If its timestamp is in use, `merge` computes the new value from the old one.
    pub(super) fn upsert<E>(&mut self, sample: Sample, merge: impl FnOnce(f64) -> Result<f64, E>) -> Result<(), E> {
        let index = self.chunks.partition_point(|chunk| chunk.first.time <= sample.time).saturating_sub(1);
        if let (Encoding::Uncompressed, Some(chunk)) = (self.layout.encoding, self.chunks.get_mut(index)) {
            let position = chunk.search(sample.time);
            let (added, before) = (u64::from(position.is_err()), chunk.memory());
            if (u64::from(chunk.len) + added) * UNCOMPRESSED_SAMPLE_SIZE <= self.layout.chunk_size.into() {
                let value = position.map_or(Ok(sample.value), |at| merge(chunk.get(at).value))?;
                chunk.store(position, Sample { value, ..sample });
                self.buffer_bytes += chunk.memory() - before;
                self.len += added;
                return Ok(());
            }
        }
        if let (Encoding::Compressed, Some(chunk)) = (self.layout.encoding, self.chunks.get(index)) {
            let start = self.cursor.as_deref().filter(|it| (chunk.first.time..sample.time).contains(&it.time()));
            let (before, old) = chunk.seek(start.copied(), sample.time);
            let sample = Sample { value: old.map_or(Ok(sample.value), merge)?, ..sample };
            // Only a pass over all samples can tell whether another NaN remains.
            if !old.is_some_and(f64::is_nan)
                && let Some(new) = chunk.with_sample(before.as_ref(), sample, self.layout)
            {
                self.buffer_bytes = self.buffer_bytes + new.memory() - chunk.memory();
                self.len += u64::from(old.is_none());
                (self.chunks[index], self.cursor) = (new, before.filter(Cursor::is_worth_keeping).map(Box::new));
                return Ok(());
            }
            return self.rewrite_chunk(index, sample, |_| Ok(sample.value));
        }
        self.rewrite_chunk(index, sample, merge)
    }

    /// Like [`Samples::upsert`], but encodes the whole chunk at `index` again, and splits it if necessary.
    pub(super) fn rewrite_chunk<E>(
        &mut self,
        index: usize,
        sample: Sample,
        merge: impl FnOnce(f64) -> Result<f64, E>,
    ) -> Result<(), E> {
        let mut samples = self.decode(index);
        match samples.binary_search_by_key(&sample.time, |old| old.time) {
            Ok(at) => samples[at].value = merge(samples[at].value)?,
            Err(at) => samples.insert(at, sample),
        }
        self.remove_chunks(index..self.chunks.len().min(index + 1));
        self.insert_run(index, &samples);
        Ok(())
    }

    /// Returns the indexes of the chunks that overlap the times `from..=to`.
    fn overlapping(&self, from: u64, to: u64) -> Range<usize> {
        let start = self.chunks.partition_point(|chunk| chunk.last().time < from);
        let end = if from <= to { self.chunks.partition_point(|chunk| chunk.first.time <= to) } else { start };
        start..end
    }

    /// Deletes the samples in `from..=to`, and returns their number.
    pub(super) fn delete(&mut self, from: u64, to: u64) -> u64 {
        let (indexes, before) = (self.overlapping(from, to), self.len);
        if !indexes.is_empty() {
            let older = self.decode(indexes.start).into_iter().filter(|sample| sample.time < from);
            let newer = self.decode(indexes.end - 1).into_iter().filter(|sample| sample.time > to);
            self.remove_chunks(indexes.clone());
            self.insert_run(indexes.start, &older.chain(newer).collect::<Vec<_>>());
        }
        before - self.len
    }

    /// Drops the chunks whose samples are all older than `time`. Returns true if there were any.
    pub(super) fn drop_chunks_before(&mut self, time: u64) -> bool {
        let count = self.overlapping(time, u64::MAX).start;
        self.remove_chunks(0..count);
        count > 0
    }

    /// Returns the number of samples that are older than `time`.
    pub(super) fn count_before(&self, time: u64) -> u64 {
        let whole = self.overlapping(time, u64::MAX).start;
        let partial = self.decode(whole).partition_point(|sample| sample.time < time);
        self.chunks.range(..whole).map(|chunk| u64::from(chunk.len)).sum::<u64>() + partial as u64
    }

    /// Iterates over the samples in `from..=to`.
    pub(super) fn scan(&self, from: u64, to: u64, direction: Direction) -> Scan<'_> {
        let (mut chunks, encoding) = (self.chunks.range(self.overlapping(from, to)), self.layout.encoding);
        let cursor = self.cursor.as_deref().filter(|_| direction == Direction::Forward);
        let decoder = cursor.and_then(|cursor| {
            let first = chunks.clone().next().filter(|chunk| (chunk.first.time..=from).contains(&cursor.time()))?;
            chunks.next();
            Some(first.samples_from(cursor))
        });
        Scan { chunks, encoding, from, to, direction, decoder, batch: Vec::new(), consumed: 0 }
    }
}

/// The most samples that a forward scan decodes before they are needed.
const BATCH: usize = 64;

/// An iterator that decodes a chunk only when it reaches it. It can also return its samples in slices, which is faster.
pub(super) struct Scan<'a> {
    chunks: vec_deque::Iter<'a, Chunk>,
    encoding: Encoding,
    from: u64,
    to: u64,
    direction: Direction,
    /// The rest of the current chunk in a forward scan.
    decoder: Option<Decoder<'a>>,
    /// Decoded samples in the order of the scan, of which the first `consumed` have been returned.
    batch: Vec<Sample>,
    consumed: usize,
}

impl Scan<'_> {
    /// Replaces the contents of `batch` with the next samples, which may be none. Returns false at the end of the scan. A
    /// caller uses either this function or the iterator.
    pub(super) fn next_batch(&mut self, batch: &mut Vec<Sample>) -> bool {
        batch.clear();
        if self.direction == Direction::Reverse {
            let Some(chunk) = self.chunks.next_back() else { return false };
            chunk.samples(self.encoding, self.from).decode_into(batch, usize::MAX, self.to);
        } else {
            if let Some(decoder) = &mut self.decoder {
                decoder.decode_into(batch, BATCH, self.to);
            }
            if batch.is_empty() {
                self.decoder = self.chunks.next().map(|chunk| chunk.samples(self.encoding, self.from));
                return self.decoder.is_some();
            }
        }
        if batch.first().is_some_and(|first| first.time < self.from) {
            batch.drain(..batch.partition_point(|sample| sample.time < self.from));
        }
        if self.direction == Direction::Reverse {
            batch.reverse();
        }
        true
    }
}

impl Iterator for Scan<'_> {
    type Item = Sample;

    #[inline]
    fn next(&mut self) -> Option<Sample> {
        while self.consumed == self.batch.len() {
            let mut batch = std::mem::take(&mut self.batch);
            let has_more = self.next_batch(&mut batch);
            (self.batch, self.consumed) = (batch, 0);
            if !has_more {
                return None;
            }
        }
        self.consumed += 1;
        Some(self.batch[self.consumed - 1])
    }
}
