//! [`Buffers`]: what all connections read to, parse with and answer from.
//!
//! *Duty:* the read buffer, the [`Desk`], a pool of reply buffers. *Does not know:* connections. *Invariant:* what a
//! function takes out it gives back.

use super::FIXED_OUTPUT;
use crate::call::Effects;
use crate::resp::{Batch, ReplyBuf};
use crate::server::look_ahead::LookAhead;

/// Bytes read from one connection in one go, before others get their turn.
pub(super) const READ_SIZE: usize = 64 * 1024;
/// Reply buffers larger than this are not kept for reuse.
pub(super) const POOLED_REPLY_MAX: usize = 64 * 1024;
/// One buffer of up to this many bytes is kept for clients with large replies: to grow means to copy.
const LARGE_REPLY_MAX: usize = 1 << 20;
const POOLED_REPLIES: usize = 128;

/// Buffers that pass from connection to connection.
pub struct Buffers {
    pub(super) read: Vec<u8>,
    /// Boxed, so that it is taken and given back by its address; `None` while it is out.
    pub(in crate::server) desk: Option<Box<Desk>>,
    pub(super) replies: Vec<Vec<u8>>,
    /// For who was sent much the last time.
    pub(super) large_reply: Vec<u8>,
    /// DEBUG REPLYBUFFER RESIZING 0: none goes to the pool.
    pub replies_stay: bool,
}

/// What requests are worked on with, whoever sent them.
#[derive(Default)]
pub struct Desk {
    pub batch: Batch,
    pub ahead: LookAhead,
    pub fx: Effects,
}

impl Buffers {
    pub fn new() -> Buffers {
        Buffers {
            read: vec![0; READ_SIZE],
            desk: None,
            replies: Vec::new(),
            large_reply: Vec::new(),
            replies_stay: false,
        }
    }

    /// All of `reply` has left: its buffer goes to the pool, if it is worth it. That of a new connection stays. With
    /// `maxmemory` keys would have to go for a large one, of which others may have to be told in another.
    #[inline]
    pub(super) fn take_back(&mut self, reply: &mut ReplyBuf, is_fresh: bool, also_large: bool) {
        let mut bytes = std::mem::take(reply.bytes_mut());
        reply.sent = 0;
        bytes.clear();
        if self.replies_stay {
            *reply.bytes_mut() = bytes;
        } else if is_fresh {
            bytes.shrink_to(FIXED_OUTPUT);
            *reply.bytes_mut() = bytes;
        } else if bytes.capacity() > POOLED_REPLY_MAX {
            if also_large && bytes.capacity() <= LARGE_REPLY_MAX {
                self.large_reply = bytes;
            }
        } else if self.replies.len() < POOLED_REPLIES {
            self.replies.push(bytes);
        }
    }
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers::new()
    }
}
