//! [`Buffered`]: what the writers of data files have in common: a buffer before the sink, and how far they have come.
//!
//! *Duty:* gather small pieces, let large ones pass, count. *Does not know:* what is written, or where to.
//! *Invariants:* nothing is allocated once the buffer exists. After an error the sink's content is worthless.
//! *Counterpart in C Redis:* `rio.c`.

use std::io::{self, Write};

use super::copy;

/// Small enough to be still in the cache when it is summed up and written.
pub const BUFFER_BYTES: usize = 128 * 1024;

pub struct Buffered<W> {
    pub sink: W,
    /// Never grows: its capacity is its size.
    buf: Vec<u8>,
    /// Bytes that have left the buffer.
    flushed: u64,
}

impl<W: Write> Buffered<W> {
    pub fn new(sink: W, capacity: usize) -> Buffered<W> {
        Buffered { sink, buf: Vec::with_capacity(capacity), flushed: 0 }
    }

    /// Bytes put so far.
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

    /// What does not fit: empties the buffer first, and lets large texts pass it by.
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

    /// The buffer, with room for `most` bytes, which is less than its size.
    #[inline]
    pub fn room(&mut self, len: usize) -> io::Result<&mut Vec<u8>> {
        if self.buf.capacity() - self.buf.len() < len {
            self.flush()?;
        }
        Ok(&mut self.buf)
    }

    /// Hands the sink what there is.
    pub fn flush(&mut self) -> io::Result<()> {
        self.flushed += self.buf.len() as u64;
        let result = self.sink.write_all(&self.buf);
        self.buf.clear();
        result
    }

    /// Gives the sink back, with the number of bytes it got.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.flush()?;
        self.sink.flush()?;
        Ok((self.sink, self.flushed))
    }
}

/// How far a writer has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub keys: u64,
    pub bytes: u64,
}

impl Progress {
    /// Moves on to `now`, if that is `keys` keys or `bytes` bytes more.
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
