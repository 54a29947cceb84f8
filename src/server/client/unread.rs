//! Keeps the output that clients have not read from evicting the dataset (`maxmemory-close-unread-clients`).
//!
//! Unsent output counts toward `maxmemory` only up to an allowance, so it can evict only that much of the dataset. If
//! the rest of it keeps the server above `maxmemory`, the server closes the largest of the clients that do not read.
//!
//! Invariants: a client is closed only after a write has found its socket full. Replication links, slot imports and
//! clients with CLIENT NO-EVICT are never closed, and their output is accounted as on Redis.
//!
//! Counterpart in C Redis: none.

use std::cmp::Reverse;

use super::Flags;
use super::clients::Clients;
use crate::call::ClientIndex;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::server::keys::evict;
use crate::sys::alloc;

/// The allowance is `1 / ALLOWANCE_SHARE` of `maxmemory`, but at least `ALLOWANCE_MIN` bytes.
const ALLOWANCE_SHARE: usize = 20;
const ALLOWANCE_MIN: usize = 6 << 20;
/// A client that has read nothing for this many milliseconds may be closed.
const MAX_STALL_MS: u64 = 2000;
/// The shorter time that applies when memory exceeds `maxmemory` by more than `1 / URGENT_SHARE` of it.
const URGENT_STALL_MS: u64 = 250;
const URGENT_SHARE: usize = 4;
/// Once memory has been that high for this many milliseconds, clients are closed even if they read.
const MAX_URGENT_MS: u64 = 1000;
/// The maximum age of a measurement of the unsent output, in milliseconds.
const MEASUREMENT_MS: u64 = 100;
const EXEMPT: Flags = Flags::MASTER.union(Flags::REPLICA).union(Flags::IMPORT).union(Flags::NO_EVICT);
/// Clients whose output grows without any request, so that slow reading does not bound it.
const RECEIVES_PUSHES: Flags = Flags::SUBSCRIBED.union(Flags::MONITOR);

/// The last measurement of the unsent output. Measuring visits every client, so it is repeated only when memory usage
/// has changed by a part of the allowance, or after `MEASUREMENT_MS`.
#[derive(Debug, Default)]
pub struct UnreadOutput {
    /// The bytes of output beyond the allowance, which do not count toward `maxmemory`.
    pub not_counted: usize,
    /// The bytes that evictions have freed since the measurement. They hide growth of the output.
    pub evicted_since: usize,
    allocated: usize,
    measured_ms: u64,
    /// Since when unsent output has kept memory far above `maxmemory` (see `URGENT_SHARE`).
    urgent_since_ms: Option<u64>,
}

impl UnreadOutput {
    fn needs_measurement(&mut self, limit: usize, allocated: usize, now_ms: u64) -> bool {
        if limit == 0 || allocated <= limit {
            // Keep the measurement. A full cache crosses its limit at nearly every write.
            self.urgent_since_ms = None;
            return false;
        }
        let change = (allocated + self.evicted_since).abs_diff(self.allocated);
        change >= allowance(limit) / 4 || now_ms.saturating_sub(self.measured_ms) >= MEASUREMENT_MS
    }
}

fn allowance(limit: usize) -> usize {
    (limit / ALLOWANCE_SHARE).max(ALLOWANCE_MIN)
}

/// Measures the unsent output if necessary, and closes clients if it keeps the server above `maxmemory`. `running` is
/// the reply buffer that the current client's command has taken.
#[inline]
pub fn check(srv: &mut Server, running: Option<&ReplyBuf>) {
    let (limit, allocated) = (usize::try_from(srv.config.maxmemory).unwrap_or(usize::MAX), alloc::used_memory());
    let now_ms = srv.clock.mono_us() / 1000;
    if srv.evict.unread.needs_measurement(limit, allocated, now_ms) {
        let urgent_since_ms = srv.evict.unread.urgent_since_ms;
        srv.evict.unread = UnreadOutput { allocated, measured_ms: now_ms, ..UnreadOutput::default() };
        // Without evictable keys there is nothing to protect. Writes are then rejected, as on Redis.
        if srv.config.maxmemory_close_unread_clients && evict::has_evictable_keys(&srv.ks, &srv.config) {
            let output = measure(&srv.clients, running);
            srv.evict.unread.not_counted = output.total.saturating_sub(allowance(limit));
            if srv.evict.unread.not_counted > 0 {
                close_clients(srv, output, limit, urgent_since_ms);
            }
        }
    }
}

/// The memory of the unsent output of all clients that are not exempt, in bytes.
#[derive(Default)]
struct Measurement {
    total: usize,
    /// The part of `total` that belongs to clients that are already being closed.
    closing: usize,
    /// The memory and the index of each other client whose socket is full.
    stalled: Vec<(usize, ClientIndex)>,
}

#[cold]
fn measure(clients: &Clients, running: Option<&ReplyBuf>) -> Measurement {
    let mut output = Measurement { total: running.map_or(0, ReplyBuf::retained_bytes), ..Measurement::default() };
    for (client_index, client) in clients.iter().filter(|(_, client)| !client.flags.intersects(EXEMPT)) {
        let bytes = client.reply.retained_bytes() + client.deferred_len();
        output.total += bytes;
        if client.flags.contains(Flags::CLOSE_ASAP) || client.discards_replies() {
            output.closing += bytes;
        } else if client.stalled_since_ms != 0 && !client.executing {
            output.stalled.push((bytes, client_index));
        }
    }
    output
}

/// Closes the largest of the stalled clients, as far as their output keeps memory above `limit`.
#[cold]
fn close_clients(srv: &mut Server, mut output: Measurement, limit: usize, urgent_since_ms: Option<u64>) {
    let excess = srv.used_memory().saturating_sub(srv.mem_not_counted_for_evict()).saturating_sub(limit);
    let mut to_free = excess.min(srv.evict.unread.not_counted).saturating_sub(output.closing);
    let (is_urgent, now_ms) = (to_free > limit / URGENT_SHARE, srv.clock.mono_us() / 1000);
    srv.evict.unread.urgent_since_ms = is_urgent.then(|| urgent_since_ms.unwrap_or(now_ms));
    let closes_slow_readers = srv.evict.unread.urgent_since_ms.is_some_and(|since| now_ms - since >= MAX_URGENT_MS);
    output.stalled.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
    // One client may always finish reading a reply, however large that reply is.
    let tolerated = limit / URGENT_SHARE + output.stalled.first().map_or(0, |(bytes, _)| *bytes);
    for (rank, (bytes, client_index)) in output.stalled.into_iter().enumerate() {
        let client = &mut srv.clients[client_index];
        let max_stall_ms = match is_urgent {
            true if client.flags.intersects(RECEIVES_PUSHES) => 0,
            true if closes_slow_readers && rank > 0 && to_free > tolerated => 0,
            true => URGENT_STALL_MS,
            false => MAX_STALL_MS,
        };
        if to_free > 0 && client.stalled_ms(now_ms).is_some_and(|ms| ms >= max_stall_ms) {
            to_free = to_free.saturating_sub(bytes);
            close(srv, client_index, bytes);
        } else {
            // The kernel reports a socket as writable only when a third of its buffer is free. Try a write anyway, so
            // that a slow reader does not count as stalled.
            client.flags.remove(Flags::WRITE_BLOCKED);
            srv.clients.schedule_write(client_index);
        }
    }
}

fn close(srv: &mut Server, client_index: ClientIndex, bytes: usize) {
    log::warn!(
        "Closing a client that does not read its {bytes} bytes of output fast enough. They would otherwise evict \
         keys. 'maxmemory-close-unread-clients no' disables this. Client: {}",
        srv.describe(client_index)
    );
    srv.stats.unread_output_disconnections += 1;
    if srv.clients[client_index].deferred.is_some() {
        srv.clients.disconnect_suspended(client_index);
    } else {
        srv.kill_client(client_index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_output_is_not_measured_each_time_memory_crosses_the_limit() {
        const LIMIT: usize = 100 << 20;
        let mut unread = UnreadOutput { allocated: LIMIT + 1000, measured_ms: 5000, ..UnreadOutput::default() };
        assert!(!unread.needs_measurement(LIMIT, LIMIT - 1000, 5001));
        assert!(!unread.needs_measurement(LIMIT, LIMIT + 1000, 5002));
        assert!(unread.needs_measurement(LIMIT, LIMIT + (2 << 20), 5002), "memory has grown");
        assert!(unread.needs_measurement(LIMIT, LIMIT + 1000, 5000 + MEASUREMENT_MS), "the measurement is old");
        unread.evicted_since = 2 << 20;
        assert!(unread.needs_measurement(LIMIT, LIMIT + 1000, 5002), "evictions may hide growth");
    }
}
