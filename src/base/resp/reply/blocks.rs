//! Storage of a `ReplyBuf`: one growing buffer, or a list of blocks for a connection.
//!
//! Invariants: offsets count from the first byte written since the buffer was last empty, so freeing sent blocks does
//! not change them. The string of a zero-copy reply is a block of its own. Only the last block has significant spare
//! capacity, because all capacity counts against `maxmemory`.
//!
//! A list of blocks stops growing at `ReplyBuf::limit`: later output overwrites the last block. Offsets still count that
//! output, so a command behaves as it does without a limit. All bytes before the limit are stored, so a truncation to
//! such an offset restores a valid buffer.
//!
//! Counterpart in C Redis: the reply list of a client.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::{Deref, Range};

use super::ReplyBuf;
use crate::copy;
use crate::shared_bytes::SharedBytes;

/// Default block size. A longer string gets a block sized to fit it.
pub const BLOCK: usize = 32 * 1024;
/// Extra capacity in a block that is allocated for a long string, for the string's CRLF and a few short replies.
const SLACK: usize = 256;

#[derive(Debug)]
enum Block {
    Owned(Vec<u8>),
    /// The string of a zero-copy reply.
    Shared(SharedBytes),
}

impl Block {
    fn into_vec(self) -> Vec<u8> {
        match self {
            Block::Owned(bytes) => bytes,
            Block::Shared(string) => string.to_vec(),
        }
    }

    /// Returns what the block adds to `FullBlocks::capacity` and to `FullBlocks::shared_len`.
    fn sizes(&self) -> (usize, usize) {
        match self {
            Block::Owned(bytes) => (size_of::<Block>() + bytes.capacity(), 0),
            Block::Shared(string) => (size_of::<Block>(), string.len()),
        }
    }
}

impl Deref for Block {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Block::Owned(bytes) => bytes,
            Block::Shared(string) => string,
        }
    }
}

/// The full blocks of a reply buffer, which precede the block that is being filled.
#[derive(Debug, Default)]
pub(super) struct FullBlocks {
    blocks: VecDeque<Block>,
    /// The offset of the first block within the whole output.
    start: usize,
    capacity: usize,
    shared_len: usize,
    /// The offset at which these blocks end, if the output after them is discarded because of `ReplyBuf::limit`.
    discarded_from: Option<usize>,
}

impl FullBlocks {
    fn push(&mut self, block: Block) {
        let (capacity, shared_len) = block.sizes();
        self.capacity += capacity;
        self.shared_len += shared_len;
        self.blocks.push_back(block);
    }

    /// Removes the block that `pop` takes from one end of the list.
    fn pop(&mut self, pop: fn(&mut VecDeque<Block>) -> Option<Block>) -> Option<Block> {
        let block = pop(&mut self.blocks)?;
        let (capacity, shared_len) = block.sizes();
        self.capacity -= capacity;
        self.shared_len -= shared_len;
        Some(block)
    }
}

impl ReplyBuf {
    /// Returns the total capacity of all blocks in bytes, without the strings of zero-copy replies.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity() + self.full.as_ref().map_or(0, |full| full.capacity)
    }

    /// Returns the total length of the strings of zero-copy replies.
    pub fn shared_len(&self) -> usize {
        self.full.as_ref().map_or(0, |full| full.shared_len)
    }

    /// Returns the memory that the output keeps allocated: the capacity, and its share of the strings of zero-copy
    /// replies that no key holds any more. Visits every block if there are such replies.
    pub fn retained_bytes(&self) -> usize {
        let blocks = self.full.iter().filter(|full| full.shared_len > 0).flat_map(|full| &full.blocks);
        let strings = blocks.map(|block| if let Block::Shared(string) = block { string.retained_bytes() } else { 0 });
        self.capacity() + strings.sum::<usize>()
    }

    /// Appends a string as a block of its own.
    pub(super) fn append_shared(&mut self, string: SharedBytes) {
        if self.is_full() {
            return self.discard(string.len());
        }
        self.base += self.bytes.len() + string.len();
        let preceding = if self.bytes.len() < self.bytes.capacity() / 2 {
            // Copy the few bytes, so that the spare capacity stays available for the following replies.
            let copy = self.bytes.clone();
            self.bytes.clear();
            copy
        } else {
            std::mem::take(&mut self.bytes)
        };
        let full = self.full.get_or_insert_default();
        full.push(Block::Owned(preceding));
        full.push(Block::Shared(string));
    }

    /// Returns all bytes of a buffer that does not use blocks.
    pub fn bytes(&self) -> &[u8] {
        debug_assert!(!self.uses_blocks, "the replies of a connection are read with `slices`");
        &self.bytes
    }

    /// Returns the unsent bytes if they are in one block.
    #[inline]
    pub fn contiguous_unsent(&self) -> Option<&[u8]> {
        self.bytes.get(self.sent.checked_sub(self.base)?..)
    }

    /// Returns the stored bytes of an unsent range, one slice for each block.
    pub fn slices(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        // Most ranges are near the end. Skip the full blocks if the range starts in the block being filled.
        let full = self.full.as_deref().filter(|_| range.start < self.base);
        let last = self.discarded_from().is_none().then_some(self.bytes.as_slice());
        let blocks = full.into_iter().flat_map(|full| &full.blocks).map(Block::deref).chain(last);
        let located = blocks.scan(full.map_or(self.base, |full| full.start), |next, block| {
            Some((std::mem::replace(next, *next + block.len()), block))
        });
        located.take_while(move |(start, _)| *start < range.end).filter_map(move |(start, block)| {
            let part = block.get(range.start.saturating_sub(start)..block.len().min(range.end - start))?;
            (!part.is_empty()).then_some(part)
        })
    }

    /// Returns the unsent bytes from `start` on.
    pub fn since(&self, start: usize) -> Cow<'_, [u8]> {
        match start.checked_sub(self.base) {
            Some(at) => Cow::Borrowed(&self.bytes[at..]),
            None => Cow::Owned(self.slices(start..self.len()).collect::<Vec<_>>().concat()),
        }
    }

    /// Returns the message of the reply at offset `start` if that reply is an error.
    #[inline]
    pub fn error_since(&self, start: usize) -> Option<Vec<u8>> {
        match start.checked_sub(self.base) {
            Some(at) if self.bytes.get(at) != Some(&b'-') => None,
            _ => self.error_in_any_block(start),
        }
    }

    fn error_in_any_block(&self, start: usize) -> Option<Vec<u8>> {
        self.slices(start..start + 1).next().filter(|first| *first == b"-")?;
        let line = self.since(start + 1);
        Some(line.trim_suffix(b"\r\n").to_vec())
    }

    /// Discards the unsent bytes from `len` on.
    #[inline]
    pub fn truncate(&mut self, len: usize) {
        if self.full.is_some() {
            self.truncate_full_blocks(len);
        }
        self.bytes.truncate(len - self.base);
    }

    /// Makes the block that contains offset `len` the one that is being filled.
    fn truncate_full_blocks(&mut self, len: usize) {
        if let Some(full) = &mut self.full
            && let Some(end) = full.discarded_from
        {
            self.bytes.clear();
            self.base = len.max(end);
            full.discarded_from = (len > end).then_some(end);
        }
        while len < self.base
            && let Some(full) = &mut self.full
            && let Some(block) = full.pop(VecDeque::pop_back)
        {
            self.base -= block.len();
            if len >= self.base {
                self.bytes = block.into_vec();
            }
        }
    }

    /// Removes the unsent bytes from `at` on and returns them.
    pub fn split_off(&mut self, at: usize) -> Vec<u8> {
        let rest = self.since(at).into_owned();
        self.truncate(at);
        rest
    }

    /// Records that `count` more bytes were sent, and frees fully sent blocks. Once everything has been sent, offsets
    /// restart at 0, so the offset stored in `limit` is no longer valid.
    #[inline]
    pub fn advance(&mut self, count: usize) {
        self.sent += count;
        if self.sent == self.len() {
            self.bytes.clear();
            (self.full, self.base, self.sent) = (None, 0, 0);
        } else if let Some(full) = &mut self.full {
            while let Some(block) = full.blocks.front().filter(|block| full.start + block.len() <= self.sent) {
                full.start += block.len();
                full.pop(VecDeque::pop_front);
            }
        }
    }

    /// Discards all replies and exchanges the allocation for `spare`, which must be empty.
    #[inline]
    pub fn swap_buffer(&mut self, spare: Vec<u8>) -> Vec<u8> {
        debug_assert!(spare.is_empty());
        self.bytes.clear();
        (self.full, self.base, self.sent) = (None, 0, 0);
        std::mem::replace(&mut self.bytes, spare)
    }

    /// Moves the last `len` bytes of the output to the offset `at`. These bytes must all be in the last block.
    pub(super) fn move_end_to(&mut self, at: usize, len: usize) {
        if let Some(at) = at.checked_sub(self.base) {
            return self.bytes[at..].rotate_right(len);
        }
        let full = self.full.as_mut().expect("an offset before the last block implies that full blocks exist");
        let mut start = full.discarded_from.unwrap_or(self.base);
        if at >= start {
            return;
        }
        full.discarded_from = full.discarded_from.map(|end| end + len);
        let has_offset = |block: &&mut Block| {
            start -= block.len();
            start <= at
        };
        let block = full.blocks.iter_mut().rev().find(has_offset).expect("the offset is within the unsent bytes");
        let Block::Owned(block) = block else { unreachable!("a reply never starts inside a shared string") };
        full.capacity -= block.capacity();
        block.reserve_exact(len);
        block.splice(at - start..at - start, self.bytes.drain(self.bytes.len() - len..));
        full.capacity += block.capacity();
        self.base += len;
    }

    /// Ensures that the last block has room for `len` more bytes.
    #[inline(always)]
    pub(super) fn reserve(&mut self, len: usize) {
        if self.bytes.capacity() - self.bytes.len() < len {
            self.grow(len);
        }
    }

    #[cold]
    fn grow(&mut self, more: usize) {
        let (len, capacity) = (self.bytes.len(), self.bytes.capacity());
        if !self.uses_blocks {
            if more > capacity {
                // Shrink first, or the reallocation would also copy the unused capacity.
                self.bytes.shrink_to_fit();
            }
            return self.bytes.reserve(more + SLACK);
        }
        if self.is_full() {
            return self.discard(0);
        }
        if len + more <= BLOCK {
            // Without slack, the CRLF after a long string would double the capacity.
            let needed = len + more + if more > SLACK { SLACK } else { 0 };
            return self.bytes.reserve_exact(needed.max(2 * capacity).min(BLOCK) - len);
        }
        let block = std::mem::replace(&mut self.bytes, Vec::with_capacity(BLOCK.max(more + SLACK)));
        if !block.is_empty() {
            self.base += block.len();
            self.full.get_or_insert_default().push(Block::Owned(block));
        }
    }

    /// Appends bytes that exceed the last block's capacity. If a new block is needed, the current one is filled first.
    #[inline(never)]
    pub(super) fn append_growing(&mut self, mut bytes: &[u8]) {
        if self.uses_blocks && self.len() + bytes.len() > self.limit {
            return self.append_up_to_limit(bytes);
        }
        if self.uses_blocks && self.bytes.len() + bytes.len() > BLOCK {
            let (first, rest) = bytes.split_at(self.bytes.capacity() - self.bytes.len());
            copy::append(&mut self.bytes, first);
            bytes = rest;
        }
        self.reserve(bytes.len());
        copy::append(&mut self.bytes, bytes);
    }

    #[cold]
    fn append_up_to_limit(&mut self, bytes: &[u8]) {
        let (stored, rest) = bytes.split_at(self.limit.saturating_sub(self.len()));
        self.raw(stored);
        self.discard(rest.len());
    }

    /// Makes an empty last block available to a full buffer, and counts `skipped` more bytes of output.
    #[cold]
    fn discard(&mut self, skipped: usize) {
        let len = self.len();
        let full = self.full.get_or_insert_default();
        if full.discarded_from.is_none() {
            full.discarded_from = Some(len);
            full.push(Block::Owned(std::mem::replace(&mut self.bytes, Vec::with_capacity(BLOCK))));
        }
        self.bytes.clear();
        self.base = len + skipped;
    }

    fn discarded_from(&self) -> Option<usize> {
        self.full.as_ref()?.discarded_from
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Proto;
    use crate::rng::Rng;

    /// Writes one random reply, which may be nested or truncated away again.
    fn write(reply: &mut ReplyBuf, rng: &mut Rng, source: &[u8], depth: u32) {
        match rng.below(9) {
            0 => reply.bulk(&source[..rng.index(source.len())]),
            1 | 2 => reply.bulk(&source[..rng.index(3_000)]),
            3 => reply.double(rng.below(1 << 30) as f64 / 7.0),
            4 => reply.error(&source[..rng.index(500)]),
            5 if depth < 3 => {
                let (mark, count) = (reply.defer(), rng.index(12));
                (0..count).for_each(|_| write(reply, rng, source, depth + 1));
                reply.close_array(mark, count);
            }
            6 => {
                let start = reply.len();
                write(reply, rng, source, depth + 1);
                reply.truncate(start);
            }
            7 => reply.bulk_shared(SharedBytes::new(source[..1 + rng.index(20_000)].to_vec())),
            _ => reply.bulk(&source[..rng.index(100)]),
        }
    }

    #[test]
    fn reply_blocks_hold_the_same_bytes_as_a_flat_buffer() {
        let mut source = vec![0; 3 * BLOCK];
        Rng::new(1).fill(&mut source);
        for seed in 0..40 {
            let mut buffers = [ReplyBuf::in_blocks(Proto::Resp2), ReplyBuf::new(Proto::Resp2)];
            let mut rng = Rng::new(seed);
            for _ in 0..300 {
                let (start, seed) = (buffers[0].len(), rng.next_u64());
                buffers.iter_mut().for_each(|reply| write(reply, &mut Rng::new(seed), &source, 0));
                let [blocks, plain] = &buffers;
                assert!(*blocks.since(start) == plain.bytes()[start..]);
                assert_eq!(blocks.error_since(start), plain.error_since(start));
                if rng.below(10) == 0 {
                    let count = rng.index(plain.len() - plain.sent + 1).max(rng.index(2) * (plain.len() - plain.sent));
                    let range = plain.sent..plain.sent + count;
                    assert!(blocks.slices(range.clone()).collect::<Vec<_>>().concat() == plain.bytes()[range]);
                    buffers.iter_mut().for_each(|reply| reply.advance(count));
                }
            }
        }
    }

    #[test]
    fn reply_beyond_the_limit_is_counted_but_not_stored() {
        let mut source = vec![0; 3 * BLOCK];
        Rng::new(1).fill(&mut source);
        for seed in 0..300 {
            let mut buffers = [ReplyBuf::in_blocks(Proto::Resp2), ReplyBuf::new(Proto::Resp2)];
            let mut rng = Rng::new(seed);
            let limit = 1 + rng.index(8 * BLOCK);
            buffers.iter_mut().for_each(|reply| reply.limit = limit);
            let mut starts = Vec::new();
            for _ in 0..100 {
                starts.push(buffers[0].len());
                let seed = rng.next_u64();
                buffers.iter_mut().for_each(|reply| write(reply, &mut Rng::new(seed), &source, 0));
                if rng.below(20) == 0 {
                    let len = starts.split_off(rng.index(starts.len()))[0];
                    buffers.iter_mut().for_each(|reply| reply.truncate(len));
                }
                let [blocks, plain] = &buffers;
                let stored = limit.min(plain.bytes().len());
                assert_eq!(blocks.len(), plain.bytes().len());
                assert!(blocks.since(0)[..stored] == plain.bytes()[..stored], "{seed}");
                assert!(blocks.capacity() < 2 * limit + 5 * BLOCK, "{seed}");
                assert!(blocks.shared_len() < limit + 20_000, "{seed}");
            }
        }
    }

    #[test]
    fn one_long_string_takes_little_more_than_its_length() {
        for size in [1_000, 6_000, 17_000, 100_000] {
            let mut reply = ReplyBuf::in_blocks(Proto::Resp2);
            reply.bulk(&vec![b'v'; size]);
            assert!(reply.capacity() < size + 2 * SLACK, "{size}: {}", reply.capacity());
        }
    }

    #[test]
    fn reply_capacity_is_proportional_to_unsent_bytes() {
        for size in [3, 1_000, 17_000, 100_000] {
            let (mut reply, value) = (ReplyBuf::in_blocks(Proto::Resp2), vec![b'v'; size]);
            while reply.len() < 5 << 20 {
                reply.bulk(&value);
            }
            while !reply.is_empty() {
                let unsent = reply.len() - reply.sent;
                assert!(reply.capacity() < unsent + unsent / 100 + 2 * BLOCK.max(size), "{size}: {unsent} bytes");
                reply.advance(unsent.min(50_000));
            }
        }
    }
}
