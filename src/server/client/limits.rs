//! Per-client limits on request size and buffers.
//!
//! Enforces the protocol limits, `client-query-buffer-limit` and `client-output-buffer-limit`. The limit over all
//! clients is in `memory.rs`.
//!
//! Invariants: limits are read from the configuration on every check, so changes apply immediately. A client over its
//! limit gets no more output and is closed at the end of the event loop iteration. The first 16 KiB of pending output
//! are exempt, because Redis keeps that much in a fixed buffer.
//!
//! Counterpart in C Redis: `checkClientOutputBufferLimits`, `closeClientOnOutputBufferLimitReached`.

use redstart_base::resp::Limits;
use redstart_store::call::ClientIndex;
use redstart_store::config::{ClientClass, Config};

use super::{Client, Flags};
use crate::Server;
use crate::client::acl::AclState;
use crate::client::clients::Clients;

/// Bytes of pending output that do not count toward `client-output-buffer-limit`.
pub const FIXED_OUTPUT: usize = 16 * 1024;
/// Output beyond `FIXED_OUTPUT` counts toward the output buffer limits in whole blocks, as Redis allocates it. These
/// two constants are a block's payload size and its allocated size.
const BLOCK: usize = 20_464;
const BLOCK_MEMORY: usize = 20_504;

impl Client {
    /// Returns the class that selects this client's output buffer limits.
    pub fn class(&self) -> ClientClass {
        if self.flags.contains(Flags::REPLICA) {
            ClientClass::Replica
        } else if self.flags.contains(Flags::SUBSCRIBED) {
            ClientClass::Pubsub
        } else {
            ClientClass::Normal
        }
    }

    /// Returns the number of Redis-sized reply blocks that the pending output counts as for the output buffer limits.
    pub fn output_blocks(&self) -> usize {
        self.output_len().saturating_sub(FIXED_OUTPUT).div_ceil(BLOCK)
    }

    /// Returns the size of the pending output in bytes, as counted for `client-output-buffer-limit`.
    pub fn output_memory(&self) -> usize {
        self.output_blocks() * BLOCK_MEMORY
    }
}

impl Clients {
    /// Returns the amount of unsent output at which the client exceeds its hard output limit or `maxmemory-clients`. At
    /// that point its pipeline stops and the running command's reply stops growing. The truncated output is never
    /// sent, because `Server::close_for_output_limit` closes the client.
    pub(crate) fn reply_limit(&self, config: &Config, client_index: ClientIndex) -> usize {
        let client = &self[client_index];
        let hard = config.client_output_buffer_limit[client.class().index()].hard;
        let total = self.memory_limit;
        if hard == 0 && total == 0 {
            return usize::MAX;
        }
        let own = match hard {
            0 => usize::MAX,
            _ => FIXED_OUTPUT.saturating_add(hard.div_ceil(BLOCK_MEMORY as u64).saturating_sub(1) as usize * BLOCK + 1),
        };
        let shared = if total == 0 || client.flags.contains(Flags::NO_EVICT) { usize::MAX } else { total };
        own.min(shared)
    }

    /// Returns true if the client is authenticated or no authentication is required.
    #[inline]
    pub(crate) fn is_authenticated(&self, acl: &AclState, client_index: ClientIndex) -> bool {
        self[client_index].flags.contains(Flags::AUTHENTICATED) || acl.allows_anonymous()
    }

    pub(super) fn request_limits(&self, acl: &AclState, config: &Config, client_index: ClientIndex) -> Limits {
        // The source of a slot migration sends some values as one argument, however clients have built them.
        let max_bulk =
            if self[client_index].flags.contains(Flags::IMPORT) { u64::MAX } else { config.proto_max_bulk_len };
        Limits { max_bulk, authenticated: self.is_authenticated(acl, client_index) }
    }
}

impl Server {
    /// Closes a client whose unparsed input and queued MULTI commands exceed `client-query-buffer-limit`.
    #[inline(always)]
    pub(super) fn check_input_limit(&mut self, client_index: ClientIndex) {
        let client = &self.clients[client_index];
        if !client.input.is_empty() || client.flags.intersects(Flags::MULTI | Flags::BLOCKED) {
            self.enforce_input_limit(client_index);
        }
        self.memory_changed(client_index);
    }

    fn enforce_input_limit(&mut self, client_index: ClientIndex) {
        let client = &self.clients[client_index];
        let exempt = Flags::CLOSE_ASAP | Flags::MASTER | Flags::IMPORT;
        // Fully parsed arguments do not count as query buffer. Each is limited only by `proto-max-bulk-len`.
        let parsed = client.partial.as_ref().map_or(0, |partial| partial.parsed_len());
        // The input of a suspended pipeline counts only if the client is blocked, because Redis would have run it.
        let deferred = if client.flags.contains(Flags::BLOCKED) { client.deferred_len() } else { 0 };
        let unparsed = (client.input.len().saturating_sub(parsed) + deferred) as u64;
        let to_queue =
            client.partial.as_ref().filter(|_| client.flags.contains(Flags::MULTI)).map_or(0, |it| it.argument_bytes());
        let queued =
            (client.transaction.as_ref().map_or(0, |transaction| transaction.argument_bytes) + to_queue) as u64;
        if unparsed + queued > self.config.client_query_buffer_limit && !client.flags.intersects(exempt) {
            self.stats.query_buffer_limit_disconnections += 1;
            log::warn!("Closing client that reached max query buffer length: {}", self.describe(client_index));
            self.clients.close_asap(client_index);
        }
    }

    /// Closes a client whose pending output exceeds its limits. The check is skipped while the output fits in
    /// `FIXED_OUTPUT`.
    #[inline(always)]
    pub(crate) fn check_output_limit(&mut self, client_index: ClientIndex) {
        let client = &self.clients[client_index];
        let counts = client.output_len() > FIXED_OUTPUT || client.soft_limit_since_ms != 0;
        if counts || client.flags.contains(Flags::REPLICA) {
            self.enforce_output_limit(client_index);
        }
    }

    fn enforce_output_limit(&mut self, client_index: ClientIndex) {
        let kept = self.replication.replica_output_memory(&self.clients, client_index);
        // An unauthenticated client has no legitimate reason to accumulate this much output.
        let unauthenticated_over =
            self.clients[client_index].output_blocks() > 0 && !self.clients.is_authenticated(&self.acl, client_index);
        let client = &mut self.clients[client_index];
        let mut limit = self.config.client_output_buffer_limit[client.class().index()];
        if kept.is_some() {
            limit.hard = self.replication.backlog.output_limit(limit.hard);
        }
        if limit.hard == 0 && limit.soft == 0 && !unauthenticated_over {
            return;
        }
        let listed = client.output_memory() as u64 + kept.unwrap_or(0);
        let now_ms = self.clock.mono_us() / 1000;
        let mut over = unauthenticated_over || limit.hard > 0 && listed >= limit.hard;
        if limit.soft == 0 || listed < limit.soft {
            client.soft_limit_since_ms = 0;
        } else if client.soft_limit_since_ms == 0 {
            client.soft_limit_since_ms = now_ms;
        } else if now_ms - client.soft_limit_since_ms > limit.soft_seconds * 1000 {
            over = true;
        }
        if over {
            self.close_for_output_limit(client_index);
        }
    }

    /// Closes a client that exceeded its output limit. No more output is sent, because it may be truncated anywhere.
    #[cold]
    pub(super) fn close_for_output_limit(&mut self, client_index: ClientIndex) {
        if !self.clients[client_index].flags.contains(Flags::CLOSE_ASAP) {
            self.stats.output_buffer_limit_disconnections += 1;
            let client_info = self.describe(client_index);
            log::warn!("Client {client_info} scheduled to be closed ASAP for overcoming of output buffer limits.");
            self.clients.close_asap(client_index);
        }
    }
}
