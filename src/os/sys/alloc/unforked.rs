//! [`UnforkedBuffer`]: memory that a child process does not inherit.
//!
//! A fork does not copy the page tables of this memory, and later writes cause no copy-on-write. The buffer has its own
//! mappings, because jemalloc would reuse marked pages for data that a child needs.
//!
//! The mappings have `MADV_WIPEONFORK`, so a child sees zeros. With `MADV_DONTFORK`, an access would crash the child,
//! and the child of the Lua debugger does append to the replication backlog.
//!
//! Invariants: the length of the buffer counts as used memory. The rest of its segments counts only as resident.

use std::alloc::{Layout, handle_alloc_error};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use redstart_base::sliding_buffer::SlidingBuffer;

/// The size of one mapping. The first and the last segment of a buffer are only partly used.
const SEGMENT_BYTES: usize = 256 << 10;

/// The total length of all buffers.
pub(super) static USED_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The total size of all segments.
pub(super) static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug)]
struct Segment(*mut [u8; SEGMENT_BYTES]);

// SAFETY: a segment is the only owner of its mapping.
unsafe impl Send for Segment {}

impl Segment {
    fn new() -> Segment {
        let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: the kernel chooses an unused address range.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), SEGMENT_BYTES, protection, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            handle_alloc_error(Layout::new::<[u8; SEGMENT_BYTES]>());
        }
        // SAFETY: the range is the new mapping. Linux before 4.14 rejects the advice, and a child then inherits it.
        unsafe { libc::madvise(start, SEGMENT_BYTES, libc::MADV_WIPEONFORK) };
        MAPPED_BYTES.fetch_add(SEGMENT_BYTES, Relaxed);
        Segment(start.cast())
    }

    fn bytes(&self) -> &[u8] {
        // SAFETY: the kernel has initialized the mapping, which lives as long as `self`.
        unsafe { &*self.0 }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `bytes`, and `self` is borrowed exclusively.
        unsafe { &mut *self.0 }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        // SAFETY: the range is this segment's mapping, to which no reference remains.
        unsafe { libc::munmap(self.0.cast(), SEGMENT_BYTES) };
        MAPPED_BYTES.fetch_sub(SEGMENT_BYTES, Relaxed);
    }
}

#[derive(Debug, Default)]
pub struct UnforkedBuffer {
    segments: VecDeque<Segment>,
    /// The position of the buffer's first byte in the first segment.
    start: usize,
    len: usize,
    /// Discarded segments. Reusing them avoids system calls and page faults.
    spares: Vec<Segment>,
    /// The lowest number of spares since the last `take_unused`.
    unused_spares: usize,
}

impl UnforkedBuffer {
    /// Returns the number of the segment that holds the byte at `index`, and the buffer's part of it from that byte on.
    fn locate(&self, index: usize) -> (usize, std::ops::Range<usize>) {
        let position = self.start + index;
        let first = position % SEGMENT_BYTES;
        (position / SEGMENT_BYTES, first..SEGMENT_BYTES.min(first + self.len - index))
    }
}

impl SlidingBuffer for UnforkedBuffer {
    fn grow(&mut self, bytes: usize) {
        self.len += bytes;
        while self.segments.len() * SEGMENT_BYTES < self.start + self.len {
            self.segments.push_back(self.spares.pop().unwrap_or_else(Segment::new));
        }
        self.unused_spares = self.unused_spares.min(self.spares.len());
        USED_BYTES.fetch_add(bytes, Relaxed);
        super::count(bytes as isize);
    }

    fn discard(&mut self, bytes: usize) {
        self.len -= bytes;
        self.start += bytes;
        self.spares.extend(self.segments.drain(..self.start / SEGMENT_BYTES));
        self.start %= SEGMENT_BYTES;
        USED_BYTES.fetch_sub(bytes, Relaxed);
        super::count(-(bytes as isize));
    }

    fn piece(&self, index: usize) -> &[u8] {
        let (segment, range) = self.locate(index);
        &self.segments[segment].bytes()[range]
    }

    fn piece_mut(&mut self, index: usize) -> &mut [u8] {
        let (segment, range) = self.locate(index);
        &mut self.segments[segment].bytes_mut()[range]
    }

    fn take_unused(&mut self) -> Option<Box<dyn Send>> {
        let unused: Vec<Segment> = self.spares.drain(..self.unused_spares).collect();
        self.unused_spares = self.spares.len();
        if unused.is_empty() { None } else { Some(Box::new(unused)) }
    }
}

impl Drop for UnforkedBuffer {
    fn drop(&mut self) {
        self.discard(self.len);
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};

    #[test]
    fn buffer_matches_a_vec_under_random_operations() {
        let (mut rng, mut buffer, mut model) = (Rng::new(1), UnforkedBuffer::default(), Vec::new());
        for step in 0..60 {
            let unit = if step < 30 { SEGMENT_BYTES / 2 } else { 100_001 };
            buffer.grow(rng.index(5) * unit);
            while model.len() < buffer.len {
                let piece = buffer.piece_mut(model.len());
                rng.fill(piece);
                model.extend_from_slice(piece);
            }
            let discarded = model.len().min(rng.index(5) * unit);
            buffer.discard(discarded);
            model.discard(discarded);
            buffer.take_unused();
            let mut stored = Vec::new();
            while stored.len() < buffer.len {
                stored.extend_from_slice(buffer.piece(stored.len()));
            }
            assert!(stored == model, "step {step}");
        }
    }

    #[test]
    fn only_segments_that_were_not_reused_are_released() {
        let mut buffer = UnforkedBuffer::default();
        buffer.grow(5 * SEGMENT_BYTES);
        buffer.discard(5 * SEGMENT_BYTES);
        assert!(buffer.take_unused().is_none());
        buffer.grow(2 * SEGMENT_BYTES);
        buffer.discard(2 * SEGMENT_BYTES);
        assert!(buffer.take_unused().is_some());
        assert_eq!(buffer.spares.len(), 2);
        assert!(buffer.take_unused().is_some());
        assert_eq!(buffer.spares.len(), 0);
    }

    #[test]
    fn child_sees_zeros_and_can_write() {
        if passed_in_own_process() {
            return;
        }
        let mut buffer = UnforkedBuffer::default();
        buffer.grow(3);
        buffer.piece_mut(0).fill(7);
        let status = in_child(|| {
            buffer.piece_mut(2).fill(1);
            i32::from(buffer.piece(0) != [0, 0, 1])
        });
        assert_eq!(status, 0);
        assert_eq!(buffer.piece(0), [7; 3]);
    }
}
