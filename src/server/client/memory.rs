//! Client memory accounting and client eviction.
//!
//! When the total exceeds `maxmemory-clients`, the largest clients are evicted until it is below the limit. Clients
//! with CLIENT NO-EVICT count toward the total but are never evicted.
//!
//! Invariants: the total is the sum of `Client::accounted_memory` over all clients that are not closing. Without a
//! limit, a client is accounted about once per second by `clients_cron`; with a limit, whenever its buffers change.
//! Eviction happens before any further command runs.
//!
//! Counterpart in C Redis: `getClientMemoryUsage`, `updateClientMemUsageAndBucket`, `evictClients`.

use std::collections::BinaryHeap;
use std::mem::{size_of, size_of_val};

use redstart_os::sys::clock::Clock;
use redstart_store::call::ClientIndex;

use super::{Client, Flags};
use crate::Server;
use crate::client::clients::Clients;
use crate::exec::checks::SlowPathFlags;

/// Breakdown of a client's memory usage, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// Unparsed input, and the spare capacity of the input buffer.
    pub input: usize,
    pub input_free: usize,
    /// Arguments of the command that is being read, running or blocked.
    pub argv: usize,
    /// Arguments of the commands that MULTI queued.
    pub queued: usize,
    /// Capacity of the reply buffer. `reply_used` is the part that has been used since the buffer was last empty.
    pub reply: usize,
    pub reply_used: usize,
    pub unsent: usize,
    /// Length of the strings of zero-copy replies, which are usually part of the dataset too.
    pub shared: usize,
    /// Memory of the connection itself, and of its names, fieldsets, subscriptions, watched keys and tracking prefixes.
    pub other: usize,
}

impl Memory {
    pub fn total(&self) -> usize {
        self.input + self.input_free + self.argv + self.queued + self.reply + self.shared + self.other
    }

    fn of(client: &Client) -> Memory {
        let names = client.names.as_deref();
        let names =
            names.map_or(0, |n| size_of_val(n) + n.name.capacity() + n.lib_name.capacity() + n.lib_ver.capacity());
        let waits = client.blocked.as_ref().map_or(0, |blocked| blocked.argument_memory());
        let postponed = client.postponed.as_ref().map_or(0, |argv| argv.memory());
        let partial = client.partial.as_ref().map_or(0, |p| size_of_val(&**p) + p.memory());
        let (parsed, arguments) = client.partial.as_ref().map_or((0, 0), |p| (p.parsed_len(), p.argument_bytes()));
        let input = client.input.len().saturating_sub(parsed);
        Memory {
            input: input + client.deferred_len(),
            input_free: client.input.capacity() - client.input.len(),
            argv: waits + postponed + arguments,
            queued: client.transaction.as_ref().map_or(0, |t| t.memory),
            reply: client.reply.capacity(),
            reply_used: client.reply.len().min(client.reply.capacity()),
            unsent: client.output_len(),
            shared: client.reply.shared_len(),
            other: size_of::<Client>()
                + (client.input.len() - input + partial).saturating_sub(arguments)
                + names
                + client.fieldsets.as_ref().map_or(0, |fieldsets| fieldsets.memory())
                + client.subscriptions.as_ref().map_or(0, |s| s.memory())
                + client.tracking.as_ref().map_or(0, |c| c.memory()),
        }
    }
}

/// Minimum value of `maxmemory-clients`. With less, no client could stay connected long enough to raise the limit.
const LIMIT_MIN: usize = 128 * 1024;

impl Clients {
    /// Logs that `maxmemory-clients` is exceeded but no client can be evicted. Logs at most once per second, because
    /// the condition can persist.
    fn warn_none_evictable(&mut self, clock: &Clock) {
        let now_ms = clock.mono_us() / 1000;
        if now_ms >= self.cron.next_warning_ms {
            self.cron.next_warning_ms = now_ms + 1000;
            log::warn!("Over client maxmemory after evicting all evictable clients");
        }
    }
}

impl Server {
    pub fn client_memory(&self, client_index: ClientIndex) -> Memory {
        let client = &self.clients[client_index];
        let mut memory = Memory::of(client);
        if client.flags.contains(Flags::WATCHING) {
            memory.other += self.watch.memory_of(client.reference(client_index));
        }
        memory
    }

    /// Updates a client's memory accounting after its buffers changed, if `maxmemory-clients` is set.
    #[inline]
    pub fn memory_changed(&mut self, client_index: ClientIndex) {
        if self.clients.memory_limit != 0 {
            self.update_client_memory(client_index);
        }
    }

    pub fn update_client_memory(&mut self, client_index: ClientIndex) {
        // A replica's output is the replication stream, which is accounted separately.
        let is_replica = self.clients[client_index].flags.contains(Flags::REPLICA);
        let memory = if is_replica { Memory::default() } else { self.client_memory(client_index) };
        // `maxmemory-clients` covers the strings of zero-copy replies, because a client keeps them alive after their
        // keys have changed. Without that limit, count only this client's share of those that no key holds, such as
        // Pub/Sub messages, so that INFO counts each string once.
        let mut bytes = memory.total();
        if self.clients.memory_limit == 0 && memory.shared > 0 {
            bytes = bytes - memory.shared - memory.reply + self.clients[client_index].reply.retained_bytes();
        }
        self.clients.set_accounted_memory(client_index, bytes);
        if self.clients.over_memory_limit() {
            self.exec.set_flag(SlowPathFlags::CLIENT_MEMORY, true);
        }
    }

    /// Applies `maxmemory-clients` and recomputes the memory usage of every client.
    pub fn set_client_memory_limit(&mut self) {
        let limit = match self.config.maxmemory_clients {
            0 => 0,
            // A negative value is a percentage of `maxmemory`. If `maxmemory` is unset there is no limit, but
            // accounting stays on because `maxmemory` may be set later.
            ..0 if self.config.maxmemory == 0 => usize::MAX,
            _ => (self.config.maxmemory_clients_bytes() as usize).max(LIMIT_MIN),
        };
        self.clients.memory_limit = limit;
        if limit != 0 {
            let indexes: Vec<ClientIndex> = self.clients.iter().map(|(client_index, _)| client_index).collect();
            indexes.into_iter().for_each(|client_index| self.update_client_memory(client_index));
        }
    }

    /// Evicts the largest clients until their total memory is below the limit.
    pub fn evict_clients(&mut self) {
        self.exec.set_flag(SlowPathFlags::CLIENT_MEMORY, false);
        let candidates = self.clients.iter().filter(|(_, c)| {
            !c.flags.intersects(Flags::NO_EVICT | Flags::REPLICA | Flags::MASTER) && c.accounted_memory > 0
        });
        let mut candidates: BinaryHeap<(usize, ClientIndex)> =
            candidates.map(|(client_index, c)| (c.accounted_memory, client_index)).collect();
        while self.clients.over_memory_limit() {
            let Some((_, client_index)) = candidates.pop() else {
                return self.clients.warn_none_evictable(&self.clock);
            };
            log::info!("Evicting client: {}", self.describe(client_index));
            self.stats.evicted_clients += 1;
            self.kill_client_for_memory(client_index);
        }
    }

    /// Closes a client and frees its buffers. The client itself is freed only at the end of the event loop iteration, and
    /// the next command must not evict keys because of those buffers.
    pub(super) fn kill_client_for_memory(&mut self, client_index: ClientIndex) {
        self.kill_client(client_index);
        let client = &mut self.clients[client_index];
        (client.input, client.partial, client.deferred) = (Vec::new(), None, None);
        client.reply.swap_buffer(Vec::new());
    }
}
