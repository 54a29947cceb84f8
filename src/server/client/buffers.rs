//! [`Buffers`]: what all connections read to, parse with and answer from.
//!
//! *Duty:* the read buffer, the [`BatchScratch`], a pool of reply buffers. *Does not know:* connections. *Invariant:* what a
//! function takes out it gives back.

use crate::call::Effects;
use crate::resp::{Batch, ReplyBuf};
use crate::server::prefetch::Prefetcher;

/// Bytes read from one connection in one go, before others get their turn.
pub(super) const READ_SIZE: usize = 64 * 1024;
/// Reply buffers larger than this are not kept for reuse.
const POOLED_REPLY_MAX: usize = 32 * 1024;
const POOLED_REPLIES: usize = 128;

/// Buffers that pass from connection to connection.
pub struct Buffers {
    pub(super) read: Vec<u8>,
    /// Boxed, so that it is taken and given back by its address; `None` while it is out.
    pub(in crate::server) scratch: Option<Box<BatchScratch>>,
    pub(super) replies: Vec<Vec<u8>>,
    /// DEBUG REPLYBUFFER RESIZING 0: none goes to the pool.
    pub pooling_disabled: bool,
}

/// What requests are worked on with, whoever sent them.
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
    pub(in crate::server) fn free_pool(&mut self) {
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
