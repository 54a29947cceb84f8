//! [`Apart`]: the large arguments of one command, each in a buffer of its own.
//!
//! *Duty:* hold them, so that none is moved when more arrives. *Does not know:* how
//! large they are: whoever reads decides what is set apart. *Counterpart in C Redis:* `PROTO_MBULK_BIG_ARG`.

/// In the order of the command; [`Span::apart`](super::Span::apart) stands for one of them.
#[derive(Clone, Debug, Default)]
pub struct BigArgs {
    buffers: Vec<Vec<u8>>,
    /// Of all of them as they came.
    bytes: usize,
    capacity: usize,
}

impl BigArgs {
    /// Returns the number of the argument.
    pub(super) fn push(&mut self, arg: Vec<u8>) -> usize {
        self.bytes += arg.len();
        self.capacity += arg.capacity();
        self.buffers.push(arg);
        self.buffers.len() - 1
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.buffers.is_empty()
    }

    pub fn get(&self, index: usize) -> &[u8] {
        &self.buffers[index]
    }

    /// Returns the buffer of the first argument, for reuse.
    pub fn into_first(self) -> Option<Vec<u8>> {
        self.buffers.into_iter().next()
    }

    /// Bytes of the arguments.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Heap bytes held.
    pub fn memory(&self) -> usize {
        self.capacity + self.buffers.capacity() * size_of::<Vec<u8>>()
    }
}
