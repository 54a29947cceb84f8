//! Limits how far unread output evicts keys and how far it exceeds `maxmemory` (`maxmemory-close-unread-clients`).
//!
//! Unsent output counts toward `maxmemory` up to an allowance. A further quarter of `maxmemory` is exempt, and the rest
//! evicts keys, as on Redis. The output *overflows* when it keeps the server that quarter above `maxmemory`. Growing
//! pipelines are then suspended (`suspend`) for a grace period. Output that cannot be suspended is limited by `messages`.
//!
//! Invariants: the exempt replies never exceed the quarter, because a container would otherwise be killed. A client is
//! closed for its replies only at the end of a grace period, if it is stalled and either its pipeline would produce more
//! output or no key is left to evict. Replication links, slot imports and clients with CLIENT NO-EVICT are neither
//! suspended nor closed, and their output is accounted as on Redis.
//!
//! Counterpart in C Redis: none.

use std::collections::BinaryHeap;

use redstart_base::resp::ReplyBuf;
use redstart_os::sys::alloc;
use redstart_os::sys::bio::{Job, JobKind};
use redstart_store::call::ClientIndex;
use redstart_store::config::Config;

use super::clients::Clients;
use super::{Client, Flags, messages};
use crate::Server;
use crate::keys::evict;

/// The allowance is `1 / ALLOWANCE_SHARE` of `maxmemory`, but at least `ALLOWANCE_MIN` bytes.
const ALLOWANCE_SHARE: usize = 20;
const ALLOWANCE_MIN: usize = 6 << 20;
/// Output overflows when it keeps the server `1 / OVERFLOW_SHARE` of `maxmemory` above that limit.
pub(super) const OVERFLOW_SHARE: usize = 4;
/// How long an overflow may last, in milliseconds. This exceeds the usual pauses for garbage collection.
const GRACE_MS: u64 = 10_000;
/// A client is stalled if it has sent nothing and its socket has accepted nothing for this long. Socket buffers still
/// fill after an overflow has begun, so this must be shorter than the grace period.
const STALL_MS: u64 = GRACE_MS / 2;
/// The maximum age of a measurement of the unsent output, in milliseconds.
const MEASUREMENT_MS: u64 = 100;
pub(super) const EXEMPT: Flags = Flags::MASTER.union(Flags::REPLICA).union(Flags::IMPORT).union(Flags::NO_EVICT);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Overflow {
    #[default]
    None,
    /// The grace period has begun at this monotonic time. Pipelines are suspended.
    Grace { since_ms: u64 },
    /// The grace period is over. Pipelines run, and no client is closed.
    AfterGrace,
}

/// The last measurement of the unsent output. Measuring visits every client, so it is repeated only when memory usage
/// has changed by a part of the allowance, or after `MEASUREMENT_MS`.
#[derive(Debug, Default)]
pub struct UnreadOutput {
    /// The bytes of output that do not count toward `maxmemory`.
    pub not_counted: usize,
    /// The bytes that evictions have freed since the measurement. They hide growth of the output.
    pub evicted_since: usize,
    allocated: usize,
    measured_ms: u64,
    /// Whether a message has been queued in this event loop iteration.
    pub has_new_messages: bool,
    overflow: Overflow,
    /// When the writes to full sockets were last retried. Clients are judged as of that time, so that a stall of
    /// the server itself does not count against them.
    retried_ms: u64,
}

impl UnreadOutput {
    pub(super) fn suspends_pipelines(&self) -> bool {
        matches!(self.overflow, Overflow::Grace { .. })
    }

    fn needs_measurement(&self, limit: usize, allocated: usize, now_ms: u64) -> bool {
        if limit == 0 || allocated <= limit {
            // Keep the measurement, except to end an overflow. A full cache crosses its limit at nearly every write.
            return self.overflow != Overflow::None;
        }
        let change = (allocated + self.evicted_since).abs_diff(self.allocated);
        change >= allowance(limit) / 4 || now_ms.saturating_sub(self.measured_ms) >= MEASUREMENT_MS
    }

    fn set_overflow(&mut self, clients: &mut Clients, overflow: Overflow) {
        if self.suspends_pipelines() && overflow != self.overflow {
            clients.resume_all_pipelines();
        }
        self.overflow = overflow;
    }
}

pub(super) fn memory_limit(config: &Config) -> usize {
    usize::try_from(config.maxmemory).unwrap_or(usize::MAX)
}

fn allowance(limit: usize) -> usize {
    (limit / ALLOWANCE_SHARE).max(ALLOWANCE_MIN)
}

/// Returns the bytes by which used memory, including all unsent output, exceeds `limit`.
pub(super) fn bytes_above(srv: &Server, limit: usize) -> usize {
    srv.used_memory().saturating_sub(srv.mem_not_counted_for_evict()).saturating_sub(limit)
}

impl Client {
    /// Returns the memory that closing this client would free: its output `reply`, and the input that waits after it.
    fn unread_bytes(&self, reply: &ReplyBuf) -> usize {
        if self.flags.intersects(EXEMPT) { 0 } else { reply.retained_bytes() + self.deferred_len() }
    }
}

/// Measures the unsent output if necessary. `running` is the reply buffer that the current client's command has taken.
#[inline]
pub fn check(srv: &mut Server, running: Option<&ReplyBuf>) {
    if srv.evict.unread.needs_measurement(memory_limit(&srv.config), alloc::used_memory(), srv.clock.mono_us() / 1000) {
        measure(srv, running);
    }
}

/// Updates `UnreadOutput`. Returns the bytes of output that must be freed to end the overflow, or 0 if there is none.
#[cold]
pub fn measure(srv: &mut Server, running: Option<&ReplyBuf>) -> usize {
    let limit = memory_limit(&srv.config);
    let now_ms = srv.clock.mono_us() / 1000;
    // Without evictable keys, replies count as on Redis. An overflow continues if it has evicted the last key.
    let evicts = match srv.evict.unread.overflow {
        Overflow::None => evict::has_evictable_keys(&srv.ks, &srv.config),
        _ => evict::active_policy(&srv.config).is_some(),
    };
    // An allowance that cannot evict keys would reject writes.
    let allowance = if evicts { allowance(limit) } else { 0 };
    let (mut replies, mut messages) = (0, 0);
    if limit > 0 && srv.config.maxmemory_close_unread_clients {
        for (_, client) in srv.clients.iter() {
            let reply = running.filter(|_| client.executing).unwrap_or(&client.reply);
            if client.has_mostly_messages(reply) {
                messages += client.unread_bytes(reply);
            } else if evicts {
                replies += client.unread_bytes(reply);
            }
        }
    }
    messages -= messages::close_lagging_clients(srv, messages, allowance);
    // Messages use up the quarter, but are exempt beyond it too.
    let tolerated = (limit / OVERFLOW_SHARE).max(messages.saturating_sub(allowance));
    let beyond_allowance = (replies + messages).saturating_sub(allowance);
    let above_limit = bytes_above(srv, limit);
    let excess = match srv.evict.unread.overflow {
        _ if above_limit == 0 || !evict::is_active(srv) => 0,
        Overflow::None if srv.evict.unread.evicted_since == 0 => {
            beyond_allowance.min(above_limit).saturating_sub(tolerated)
        }
        // Evictions reduce memory to the tolerated amount, which must neither hide nor end the overflow.
        _ => beyond_allowance.saturating_sub(tolerated),
    };
    // Evict for the output even if no further command arrives.
    srv.evict.running |= excess > 0 && above_limit > tolerated;
    // Reply blocks rarely fit into the space of evicted values, which jemalloc would keep resident for seconds.
    if excess > 0 && srv.evict.unread.evicted_since > 0 && srv.bio.pending(JobKind::Drop) == 0 {
        srv.bio.submit(Job::Purge);
    }
    let unread = &mut srv.evict.unread;
    if excess == 0 {
        unread.set_overflow(&mut srv.clients, Overflow::None);
    } else if unread.overflow == Overflow::None {
        unread.set_overflow(&mut srv.clients, Overflow::Grace { since_ms: now_ms });
    }
    unread.not_counted = beyond_allowance.min(tolerated);
    unread.evicted_since = 0;
    unread.allocated = alloc::used_memory();
    unread.measured_ms = now_ms;
    excess
}

/// Tracks which clients still read, and ends an overflow that has outlasted the grace period. Called by cron.
pub fn cron(srv: &mut Server) {
    if !srv.evict.unread.suspends_pipelines() {
        check(srv, None);
        // A burst can reach the ceiling of `messages` at any moment, so the progress of its receivers must be known.
        let is_enabled = srv.config.maxmemory > 0 && srv.config.maxmemory_close_unread_clients;
        if is_enabled && srv.evict.unread.retried_ms + MEASUREMENT_MS <= srv.clock.mono_us() / 1000 {
            retry_blocked_writes(srv, Client::lags_behind_messages);
        }
        return;
    }
    let excess = measure(srv, None);
    let Overflow::Grace { since_ms } = srv.evict.unread.overflow else { return };
    let is_grace_over = srv.evict.unread.retried_ms >= since_ms + GRACE_MS;
    if is_grace_over && close_stalled_clients(srv, excess) < excess {
        srv.evict.unread.set_overflow(&mut srv.clients, Overflow::AfterGrace);
    }
    retry_blocked_writes(srv, |_| true);
}

/// The kernel reports a socket as writable only when a third of its buffer is free. Only a write therefore shows
/// whether a slow client still reads.
fn retry_blocked_writes(srv: &mut Server, is_selected: impl Fn(&Client) -> bool) {
    srv.evict.unread.retried_ms = srv.clock.mono_us() / 1000;
    let clients = &mut srv.clients;
    let blocked =
        clients.iter().filter(|(_, client)| client.flags.contains(Flags::WRITE_BLOCKED) && is_selected(client));
    for client_index in blocked.map(|(client_index, _)| client_index).collect::<Vec<_>>() {
        clients[client_index].flags.remove(Flags::WRITE_BLOCKED);
        clients.schedule_write(client_index);
    }
}

/// Closes the client with the most output as long as the module's invariants allow that, until `to_free` bytes are
/// freed. Returns the bytes freed. The commands that a closed client has sent and that have not run yet are discarded.
fn close_stalled_clients(srv: &mut Server, to_free: usize) -> usize {
    let limit = memory_limit(&srv.config);
    let can_evict = evict::has_evictable_keys(&srv.ks, &srv.config);
    let beyond_eviction = if can_evict { 0 } else { bytes_above(srv, limit).saturating_sub(limit / OVERFLOW_SHARE) };
    let mut by_size: BinaryHeap<(usize, ClientIndex)> =
        srv.clients.iter().map(|(client_index, client)| (client.unread_bytes(&client.reply), client_index)).collect();
    let mut freed = 0;
    while freed < to_free
        && let Some((bytes, client_index)) = by_size.pop()
    {
        let client = &srv.clients[client_index];
        if !client.flags.contains(Flags::CLOSE_ASAP) {
            let is_idle = client.last_seen_ms + STALL_MS <= srv.evict.unread.retried_ms;
            let endangers_server = client.is_suspended() || freed < beyond_eviction;
            if !is_idle || !client.flags.contains(Flags::WRITE_BLOCKED) || !endangers_server {
                break;
            }
            close_client(srv, client_index, bytes);
        }
        freed += bytes;
    }
    freed
}

/// Closes a client because of its `bytes` of unread output.
pub(super) fn close_client(srv: &mut Server, client_index: ClientIndex, bytes: usize) {
    log::warn!(
        "Closing a client that does not read its {bytes} bytes of output fast enough. They keep the server far above \
         'maxmemory'. 'maxmemory-close-unread-clients no' disables this. Client: {}",
        srv.describe(client_index)
    );
    srv.stats.unread_output_disconnections += 1;
    srv.kill_client_for_memory(client_index);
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
