//! Output that a client has not requested: Pub/Sub messages, keyspace events, invalidations and MONITOR lines.
//!
//! Other clients cause this output, so suspending its receiver would not stop it. Beyond the allowance of `unread`, it
//! never counts toward `maxmemory`. Lagging receivers are closed instead when it takes the server above a ceiling:
//! `maxmemory` plus `headroom`, or less if the messages alone would then exceed `maxmemory`.
//!
//! Invariants: a client is closed only above the ceiling, and only for output that its socket has had the chance to
//! accept. Time decides in which order clients are closed, but never whether: a delay would leave memory unbounded, and
//! TCP can make a slow reader look paused.
//!
//! Counterpart in C Redis: none.

use std::collections::BinaryHeap;

use redstart_base::resp::ReplyBuf;
use redstart_os::sys::alloc;
use redstart_store::call::{ClientIndex, ClientRef};

use super::{Client, Flags, WRITE_MAX, unread};
use crate::Server;
use crate::keys::evict;

/// The headroom of a server that does not evict keys is `1 / HEADROOM_SHARE` of `maxmemory`.
const HEADROOM_SHARE: usize = 2;
/// A client has paused if its socket is full and has accepted nothing for this long, in milliseconds.
const PAUSE_MS: u64 = 500;

impl Client {
    /// Returns true if most of `reply`, the client's reply buffer, consists of messages.
    pub(super) fn has_mostly_messages(&self, reply: &ReplyBuf) -> bool {
        self.message_bytes > reply.len() / 2
    }

    /// Returns true if a write has left messages unsent, because the socket was full or they exceeded `WRITE_MAX`.
    pub(super) fn lags_behind_messages(&self) -> bool {
        let lags = self.flags.contains(Flags::WRITE_BLOCKED) || self.reply.sent >= WRITE_MAX;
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
        let has_memory_limit = self.clients.memory_limit != 0;
        let Some(client) = self.clients.find(client_ref) else { return };
        // A pooled buffer need not grow step by step. Its spare capacity would count toward `maxmemory-clients`, and
        // the placeholder of an executing client is dropped instead of returned to the pool.
        let may_use_pool = !has_memory_limit && !client.executing;
        let Some(out) = client.push_buffer() else { return };
        if may_use_pool && out.is_empty() && out.capacity() == 0 {
            out.swap_buffer(self.exec.buffers.replies.pop().unwrap_or_default());
        }
        let start = out.len();
        write(out);
        client.message_bytes += client.reply.len() - start;
        self.evict.unread.has_new_messages = true;
        self.after_output(client_ref.index);
    }
}

/// Returns the bytes by which messages may take the server above `limit`. A cache gets less, because it is always full
/// and its machine is sized for the quarter that replies may take.
fn headroom(srv: &Server, limit: usize) -> usize {
    let evicts = evict::is_active(srv) && evict::has_evictable_keys(&srv.ks, &srv.config);
    limit / if evicts { unread::OVERFLOW_SHARE } else { HEADROOM_SHARE }
}

/// Closes lagging clients until the server is back at the ceiling, or their output is within `allowance` and the headroom.
/// Paused clients go first, and then the largest. `total` is the memory of all unsent messages. Returns the bytes freed.
pub(super) fn close_lagging_clients(srv: &mut Server, total: usize, allowance: usize) -> usize {
    let limit = unread::memory_limit(&srv.config);
    let headroom = headroom(srv, limit);
    if total <= allowance + headroom {
        return 0;
    }
    let poll_ms = srv.event_loop.last_poll_ms;
    let candidates = srv.clients.open().filter(|(_, client)| client.lags_behind_messages());
    let mut in_order: BinaryHeap<(bool, usize, ClientIndex)> = candidates
        .map(|(client_index, client)| (client.has_paused(poll_ms), client.reply.retained_bytes(), client_index))
        .collect();
    let lagging: usize = in_order.iter().map(|(_, bytes, _)| bytes).sum();
    // A burst to other clients must not close these.
    let above_limit = unread::bytes_above(srv, limit).saturating_sub(total.saturating_sub(lagging));
    let beyond_allowance = lagging.saturating_sub(allowance);
    // Even on an empty server, messages get no more memory than the data may take.
    let to_free =
        beyond_allowance.min(above_limit).saturating_sub(headroom).max(beyond_allowance.saturating_sub(limit));
    // Ask the allocator, because a shared message is freed only with its last receiver.
    let before = alloc::used_memory();
    let freed = || before.saturating_sub(alloc::used_memory());
    while freed() < to_free
        && let Some((_, bytes, client_index)) = in_order.pop()
    {
        unread::close_client(srv, client_index, bytes);
    }
    freed().min(total)
}
