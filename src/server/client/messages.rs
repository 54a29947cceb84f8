//! Output that a client has not requested: Pub/Sub messages, keyspace events, invalidations and MONITOR lines.
//!
//! Other clients cause this output, so suspending its receiver would not stop it. Beyond the allowance of `unread`, it
//! never counts toward `maxmemory`. When it keeps the server a quarter above that limit, the lagging receivers with the
//! most output are closed instead.
//!
//! Invariants: a client is closed only for output that its socket has had the chance to accept. A client that still
//! reads is closed only where Redis would evict keys or reject writes.
//!
//! Counterpart in C Redis: none.

use std::collections::BinaryHeap;

use redstart_base::resp::ReplyBuf;
use redstart_os::sys::alloc;
use redstart_store::call::{ClientIndex, ClientRef};

use super::{Client, Flags, WRITE_MAX, unread};
use crate::Server;
use crate::keys::evict;

/// A client has paused if its socket is full and has accepted nothing for this long, in milliseconds.
const PAUSE_MS: u64 = 250;
/// A client lags if it has been sent this many bytes without catching up, even if its socket is not full.
const LAG_BYTES: usize = 8 * WRITE_MAX;

impl Client {
    /// Returns true if most of `reply`, the client's reply buffer, consists of messages.
    pub(super) fn has_mostly_messages(&self, reply: &ReplyBuf) -> bool {
        self.message_bytes > reply.len() / 2
    }

    fn lags_behind_messages(&self) -> bool {
        let lags = self.flags.contains(Flags::WRITE_BLOCKED) || self.reply.sent >= LAG_BYTES;
        lags && !self.executing && !self.flags.intersects(unread::EXEMPT) && self.has_mostly_messages(&self.reply)
    }

    /// `poll_ms` is the time of the last poll of the sockets, so that a stall of the server is not taken for a pause.
    fn has_paused(&self, poll_ms: u64) -> bool {
        self.flags.contains(Flags::WRITE_BLOCKED) && self.last_seen_ms + PAUSE_MS <= poll_ms
    }
}

impl Server {
    /// Lets `write` append a message to a client's output, unless that client is gone or closing.
    #[inline]
    pub fn push_message(&mut self, client_ref: ClientRef, write: impl FnOnce(&mut ReplyBuf)) {
        let Some(client) = self.clients.find(client_ref) else { return };
        let Some(out) = client.push_buffer() else { return };
        let start = out.len();
        write(out);
        client.message_bytes += client.reply.len() - start;
        self.after_output(client_ref.index);
    }
}

/// Closes lagging clients, the largest first, until their output is within `allowance` and the tolerated quarter, or the
/// server is within that quarter. `total` is the memory of all unsent messages. Returns the bytes freed.
pub(super) fn close_lagging_clients(srv: &mut Server, total: usize, allowance: usize, has_writes: bool) -> usize {
    let limit = unread::memory_limit(&srv.config);
    let closes_readers = evict::is_active(srv) && (has_writes || evict::has_evictable_keys(&srv.ks, &srv.config));
    let candidates = srv.clients.open().filter(|(_, client)| {
        client.lags_behind_messages() && (closes_readers || client.has_paused(srv.event_loop.last_poll_ms))
    });
    let mut by_size: BinaryHeap<(usize, ClientIndex)> =
        candidates.map(|(client_index, client)| (client.reply.retained_bytes(), client_index)).collect();
    let lagging: usize = by_size.iter().map(|(bytes, _)| bytes).sum();
    // A burst to other clients must not close these.
    let above_limit = unread::bytes_above(srv, limit).saturating_sub(total.saturating_sub(lagging));
    let to_free = lagging.saturating_sub(allowance).min(above_limit).saturating_sub(limit / unread::OVERFLOW_SHARE);
    // Ask the allocator, because a shared message is freed only with its last receiver.
    let before = alloc::used_memory();
    let freed = || before.saturating_sub(alloc::used_memory());
    while freed() < to_free
        && let Some((bytes, client_index)) = by_size.pop()
    {
        unread::close_client(srv, client_index, bytes);
    }
    freed().min(total)
}
