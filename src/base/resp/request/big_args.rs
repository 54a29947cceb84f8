//! `BigArgs`: the big arguments of one command, each in its own buffer.
//!
//! Separate buffers avoid moving a big argument when more input arrives. The code that reads the socket decides which
//! arguments count as big. A key or a queued command can keep a very large argument's buffer instead of copying it.
//!
//! Counterpart in C Redis: `PROTO_MBULK_BIG_ARG`.

use crate::shared_bytes::SharedBytes;

/// The buffer of an argument up to this length is reused for the client's next request, which is faster than
/// allocating one for each request. The buffer of a longer argument is shared with the code that stores the argument.
pub const REUSED_BUFFER_MAX: usize = 1 << 20;

/// The big arguments of a command, in argument order. `Span::big_arg` refers to one by index.
#[derive(Clone, Debug, Default)]
pub struct BigArgs {
    buffers: Vec<SharedBytes>,
    /// Total length of the arguments as received.
    bytes: usize,
    capacity: usize,
}

impl BigArgs {
    /// Adds an argument and returns its index.
    pub(super) fn push(&mut self, arg: SharedBytes) -> usize {
        self.bytes += arg.len();
        self.capacity += arg.capacity();
        self.buffers.push(arg);
        self.buffers.len() - 1
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.buffers.is_empty()
    }

    pub fn get(&self, index: usize) -> &SharedBytes {
        &self.buffers[index]
    }

    /// Returns the buffer of the first argument for reuse, unless it has been stored.
    pub fn into_first(self) -> Option<Vec<u8>> {
        self.buffers.into_iter().next()?.into_unique()
    }

    /// Returns the total length of the arguments.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the allocated heap bytes.
    pub(crate) fn memory(&self) -> usize {
        self.capacity + self.buffers.capacity() * size_of::<SharedBytes>()
    }
}
