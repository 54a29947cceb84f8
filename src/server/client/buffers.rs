//! Buffers shared by all connections.
//!
//! Holds the read buffer, the `BatchScratch` and a pool of reply buffers.
//!
//! Invariants: a function that takes a buffer out puts it back.

use redstart_base::resp::{Batch, ReplyBuf};
use redstart_store::call::Effects;

use crate::exec::prefetch::Prefetcher;

/// Maximum bytes read from one connection before other clients are served.
pub(super) const READ_SIZE: usize = 64 * 1024;
/// Reply buffers larger than this are not kept for reuse.
const POOLED_REPLY_MAX: usize = 32 * 1024;
const POOLED_REPLIES: usize = 128;

/// Buffers that are reused across connections.
pub struct Buffers {
    pub(super) read: Vec<u8>,
    /// Scratch space for a batch of requests; `None` while in use. Boxed so that taking and returning it moves only a
    /// pointer.
    pub(crate) scratch: Option<Box<BatchScratch>>,
    pub(super) replies: Vec<Vec<u8>>,
    /// Set by `DEBUG REPLYBUFFER RESIZING 0`: clients keep their reply buffers instead of returning them to the pool.
    pub pooling_disabled: bool,
}

/// Scratch space for processing a batch of requests, shared by all clients.
#[derive(Default)]
pub struct BatchScratch {
    pub batch: Batch,
    pub prefetcher: Prefetcher,
    pub fx: Effects,
}

impl Buffers {
    pub fn new() -> Buffers {
        Buffers { read: vec![0; READ_SIZE], scratch: None, replies: Vec::new(), pooling_disabled: false }
    }

    /// Frees the pooled reply buffers.
    pub(crate) fn free_pool(&mut self) {
        self.replies.clear();
    }

    /// Takes the buffer of `reply`, which has been sent completely, and keeps it in the pool if it is small.
    #[inline]
    pub(super) fn recycle(&mut self, reply: &mut ReplyBuf) {
        if self.pooling_disabled {
            return;
        }
        let buffer = reply.swap_buffer(Vec::new());
        if buffer.capacity() <= POOLED_REPLY_MAX && self.replies.len() < POOLED_REPLIES {
            self.replies.push(buffer);
        }
    }
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers::new()
    }
}
