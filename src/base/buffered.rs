//! [`Buffered`]: the output buffer shared by the writers of data files.
//!
//! Small writes are collected in the buffer, large writes go directly to the sink, and all bytes are counted.
//!
//! Invariants: nothing is allocated after the buffer is created. After an error, the sink's contents are invalid.
//!
//! Counterpart in C Redis: `rio.c`.

use std::io::{self, Write};

use super::copy;

/// The buffer size: small enough that the data is still in the CPU cache when it is checksummed and written.
pub const BUFFER_BYTES: usize = 128 * 1024;

pub struct Buffered<W> {
    pub sink: W,
    /// The buffer. Its capacity is fixed.
    buf: Vec<u8>,
    /// The number of bytes passed to the sink.
    flushed: u64,
}

impl<W: Write> Buffered<W> {
    pub fn new(sink: W, capacity: usize) -> Buffered<W> {
        Buffered { sink, buf: Vec::with_capacity(capacity), flushed: 0 }
    }

    /// Returns the number of bytes written so far, including buffered bytes.
    #[inline]
    pub fn position(&self) -> u64 {
        self.flushed + self.buf.len() as u64
    }

    #[inline]
    pub fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.buf.capacity() - self.buf.len() {
            return self.put_slow(bytes);
        }
        copy::append(&mut self.buf, bytes);
        Ok(())
    }

    /// Slow path of `put` for data that does not fit. Flushes the buffer, then writes large data directly to the sink.
    #[cold]
    fn put_slow(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.flush()?;
        if bytes.len() < self.buf.capacity() {
            copy::append(&mut self.buf, bytes);
            return Ok(());
        }
        self.flushed += bytes.len() as u64;
        self.sink.write_all(bytes)
    }

    /// Returns the buffer with room for at least `len` more bytes, flushing it if needed. `len` must be less than the
    /// buffer's capacity.
    #[inline]
    pub fn room(&mut self, len: usize) -> io::Result<&mut Vec<u8>> {
        if self.buf.capacity() - self.buf.len() < len {
            self.flush()?;
        }
        Ok(&mut self.buf)
    }

    /// Writes the buffered bytes to the sink.
    pub fn flush(&mut self) -> io::Result<()> {
        self.flushed += self.buf.len() as u64;
        let result = self.sink.write_all(&self.buf);
        self.buf.clear();
        result
    }

    /// Flushes and returns the sink, with the total number of bytes written.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.flush()?;
        self.sink.flush()?;
        Ok((self.sink, self.flushed))
    }
}

/// The number of keys and bytes that a writer has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub keys: u64,
    pub bytes: u64,
}

impl Progress {
    /// Updates the progress to `now` and returns it, if at least `keys` keys or `bytes` bytes were written since the
    /// last update.
    #[inline]
    pub fn step(&mut self, now: Progress, keys: u64, bytes: u64) -> Option<Progress> {
        if now.keys - self.keys < keys && now.bytes - self.bytes < bytes {
            return None;
        }
        *self = now;
        Some(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_writes_of_any_size_keep_order_and_are_counted() {
        let mut out = Buffered::new(Vec::new(), 16);
        let mut expected = Vec::new();
        for len in [0usize, 3, 16, 1, 15, 17, 40, 2, 9] {
            let piece = vec![len as u8; len];
            out.put(&piece).unwrap();
            expected.extend_from_slice(&piece);
            assert_eq!(out.position(), expected.len() as u64);
        }
        out.room(8).unwrap().extend_from_slice(b"12345678");
        expected.extend_from_slice(b"12345678");
        assert_eq!(out.finish().unwrap(), (expected.clone(), expected.len() as u64));
    }

    #[test]
    fn progress_is_reported_at_key_or_byte_threshold() {
        let mut reported = Progress::default();
        assert_eq!(reported.step(Progress { keys: 9, bytes: 99 }, 10, 100), None);
        let far = Progress { keys: 9, bytes: 100 };
        assert_eq!(reported.step(far, 10, 100), Some(far));
        assert_eq!(reported.step(Progress { keys: 18, bytes: 150 }, 10, 100), None);
    }
}
