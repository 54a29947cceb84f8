//! [`SlidingBuffer`]: the memory of a queue of bytes, so that code without system calls can use special mappings.

/// A buffer that grows at its end and shrinks at its start. It may consist of several pieces.
pub trait SlidingBuffer: std::fmt::Debug + Send {
    /// Adds `bytes` bytes of unspecified content at the end.
    fn grow(&mut self, bytes: usize);

    /// Removes the first `bytes` bytes. Indexes count from the new start.
    fn discard(&mut self, bytes: usize);

    /// Returns the bytes from `index` to the end of their piece.
    fn piece(&self, index: usize) -> &[u8];

    /// Like `piece`, but for writing.
    fn piece_mut(&mut self, index: usize) -> &mut [u8];

    /// Returns the discarded memory that has not been reused since the previous call. Dropping it may be slow.
    fn take_unused(&mut self) -> Option<Box<dyn Send>>;
}

/// For tests and simulations. `discard` moves the remaining bytes.
impl SlidingBuffer for Vec<u8> {
    fn grow(&mut self, bytes: usize) {
        self.append(&mut vec![0; bytes]);
    }

    fn discard(&mut self, bytes: usize) {
        self.drain(..bytes);
    }

    fn piece(&self, index: usize) -> &[u8] {
        &self[index..]
    }

    fn piece_mut(&mut self, index: usize) -> &mut [u8] {
        &mut self[index..]
    }

    fn take_unused(&mut self) -> Option<Box<dyn Send>> {
        None
    }
}
