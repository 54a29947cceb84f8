//! Queues of 8-byte records, stored in chunks from a shared pool.
//!
//! Designed for thousands of mostly short queues. A chunk holds 15 records in 128 bytes.
//!
//! Invariants: a [`Queue`] is used with only one [`Pool`]. Only the first and last chunks of a queue have free space.
//! Chunks are allocated from the lowest-numbered segments, so that the others can become empty. An empty segment holds
//! no memory.

use std::collections::BTreeSet;

use redstart_base::rng::Rng;

pub(super) const CHUNK_RECORDS: usize = 15;
/// The number of record chunks that the pool allocates together as one segment (32 KiB).
const SEGMENT_CHUNKS: usize = 256;
const NONE: u32 = u32::MAX;
/// After this many random draws that find no record, [`Pool::random`] treats the pool as sparse and changes its method.
const DRAWS: usize = 64;

/// A queue of timing wheel records, stored as a linked list of chunks. The chunks are in FIFO order, but the order of
/// the records within a chunk is not preserved.
#[derive(Clone, Copy)]
pub(super) struct Queue {
    first: u32,
    last: u32,
    len: u32,
}

impl Queue {
    pub(super) const EMPTY: Queue = Queue { first: NONE, last: NONE, len: 0 };

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl Default for Queue {
    fn default() -> Queue {
        Queue::EMPTY
    }
}

/// The alignment tells the allocator that a segment is no large value, so that it can be in a huge page.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Chunk {
    records: [u64; CHUNK_RECORDS],
    /// The number of the next chunk in the same queue or, if this chunk is free, in its segment's free list.
    next: u32,
    len: u32,
}

struct Segment {
    chunks: Vec<Chunk>,
    free: u32,
    in_use: u32,
}

#[derive(Default)]
pub(super) struct Pool {
    segments: Vec<Segment>,
    with_room: BTreeSet<u32>,
    chunks_in_use: usize,
}

impl Pool {
    #[inline]
    pub(super) fn push(&mut self, queue: &mut Queue, record: u64) {
        if queue.last == NONE || self.chunk(queue.last).len as usize == CHUNK_RECORDS {
            let added = self.alloc_chunk();
            match queue.last {
                NONE => queue.first = added,
                last => self.chunk(last).next = added,
            }
            queue.last = added;
        }
        let chunk = self.chunk(queue.last);
        chunk.records[chunk.len as usize] = record;
        chunk.len += 1;
        queue.len += 1;
    }

    /// Removes and returns an arbitrary record of the first chunk.
    pub(super) fn pop(&mut self, queue: &mut Queue) -> Option<u64> {
        if queue.first == NONE {
            return None;
        }
        let chunk = self.chunk(queue.first);
        chunk.len -= 1;
        let (record, is_empty) = (chunk.records[chunk.len as usize], chunk.len == 0);
        queue.len -= 1;
        if is_empty {
            self.drop_first(queue);
        }
        Some(record)
    }

    /// Removes the first chunk. Returns its record array and the number of valid records.
    pub(super) fn pop_chunk(&mut self, queue: &mut Queue) -> ([u64; CHUNK_RECORDS], usize) {
        if queue.first == NONE {
            return ([0; CHUNK_RECORDS], 0);
        }
        let chunk = *self.chunk(queue.first);
        queue.len -= chunk.len;
        self.drop_first(queue);
        (chunk.records, chunk.len as usize)
    }

    /// Returns a uniformly chosen record of any queue.
    pub(super) fn random(&self, rng: &mut Rng) -> Option<u64> {
        let chunk_slots = match self.segments.as_slice() {
            [] => return None,
            [only] => only.chunks.len(),
            _ => SEGMENT_CHUNKS,
        };
        for _ in 0..DRAWS {
            let chunks = &self.segments[rng.index(self.segments.len())].chunks;
            let index = rng.index(CHUNK_RECORDS);
            if let Some(chunk) = chunks.get(rng.index(chunk_slots)).filter(|chunk| index < chunk.len as usize) {
                return Some(chunk.records[index]);
            }
        }
        // Draw until a record is hit. Every chunk in use has at least one of its 15 positions filled, so each draw
        // succeeds with a probability of at least 1 in 15.
        loop {
            let chunk = self.nth_in_use(rng.index(self.chunks_in_use))?;
            if let Some(record) = chunk.records[..chunk.len as usize].get(rng.index(CHUNK_RECORDS)) {
                return Some(*record);
            }
        }
    }

    fn nth_in_use(&self, mut n: usize) -> Option<&Chunk> {
        for segment in &self.segments {
            match n.checked_sub(segment.in_use as usize) {
                Some(rest) => n = rest,
                None => return segment.chunks.iter().filter(|chunk| chunk.len > 0).nth(n),
            }
        }
        None
    }

    pub(super) fn memory_usage(&self) -> usize {
        let chunks: usize = self.segments.iter().map(|segment| segment.chunks.capacity()).sum();
        chunks * size_of::<Chunk>() + self.segments.capacity() * size_of::<Segment>()
    }

    fn drop_first(&mut self, queue: &mut Queue) {
        let first = queue.first;
        queue.first = self.chunk(first).next;
        if queue.first == NONE {
            queue.last = NONE;
        }
        self.free_chunk(first);
    }

    #[inline]
    fn chunk(&mut self, number: u32) -> &mut Chunk {
        let number = number as usize;
        &mut self.segments[number / SEGMENT_CHUNKS].chunks[number % SEGMENT_CHUNKS]
    }

    /// Allocates an empty chunk and returns its number.
    fn alloc_chunk(&mut self) -> u32 {
        let number = match self.with_room.first() {
            Some(&number) => number,
            None => {
                self.segments.push(Segment { chunks: Vec::new(), free: NONE, in_use: 0 });
                self.with_room.insert(self.segments.len() as u32 - 1);
                self.segments.len() as u32 - 1
            }
        };
        let segment = &mut self.segments[number as usize];
        let fresh = Chunk { records: [0; CHUNK_RECORDS], next: NONE, len: 0 };
        let index = match segment.free {
            NONE => {
                segment.chunks.push(fresh);
                segment.chunks.len() as u32 - 1
            }
            free => {
                let chunk = &mut segment.chunks[free as usize];
                segment.free = std::mem::replace(&mut chunk.next, NONE);
                chunk.len = 0;
                free
            }
        };
        segment.in_use += 1;
        if segment.in_use as usize == SEGMENT_CHUNKS {
            self.with_room.remove(&number);
        }
        self.chunks_in_use += 1;
        number * SEGMENT_CHUNKS as u32 + index
    }

    fn free_chunk(&mut self, chunk: u32) {
        let (number, index) = (chunk as usize / SEGMENT_CHUNKS, chunk as usize % SEGMENT_CHUNKS);
        let segment = &mut self.segments[number];
        if segment.in_use as usize == SEGMENT_CHUNKS {
            self.with_room.insert(number as u32);
        }
        segment.in_use -= 1;
        segment.chunks[index].next = segment.free;
        segment.chunks[index].len = 0;
        segment.free = index as u32;
        if segment.in_use == 0 {
            *segment = Segment { chunks: Vec::new(), free: NONE, in_use: 0 };
        }
        self.chunks_in_use -= 1;
        if self.chunks_in_use == 0 {
            *self = Pool::default();
        }
    }
}
