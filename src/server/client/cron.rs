//! Periodic per-client maintenance, about once per second for each client.
//!
//! Shrinks oversized input buffers, reads data that the kernel has accumulated from slow senders, checks
//! whether a suspended pipeline must continue, updates memory accounting, records buffer peaks for INFO, and enforces
//! the soft output limit on clients that get no new output. Idle clients are closed by `server/runtime/cron.rs`.
//!
//! Invariants: each call visits a share of the clients that depends on `hz`, and at least five.
//!
//! Counterpart in C Redis: `clientsCron`.

use redstart_store::call::ClientIndex;

use super::input::KEPT_INPUT_MIN;
use super::{Client, Flags};
use crate::Server;
use crate::client::clients::Clients;

/// Length of the window for INFO's `client_recent_max_*` fields, in seconds.
const RECENT_SECONDS: usize = 8;
/// Minimum number of clients that one call of `clients_cron` visits.
const MIN_CLIENTS_PER_CALL: usize = 5;
/// Idle time in milliseconds after which a client's spare input capacity is freed.
const IDLE_MS: u64 = 2000;
/// How long a `CLOSE_AFTER_REPLY` client may go without reading its replies before it is closed anyway, in
/// milliseconds.
const LINGER_MS: u64 = 30_000;
/// Spare input buffer capacity up to this size is not worth freeing.
const SPARE_CAPACITY_MIN: usize = 4096;
/// Input buffer capacity that a client keeps as long as it is not idle.
const ACTIVE_CAPACITY: usize = 16 * 1024;

#[derive(Default)]
pub struct ClientsCron {
    cursor: usize,
    /// Peak input and output buffer sizes for each of the last few seconds.
    peaks: [(usize, usize); RECENT_SECONDS],
    pub next_warning_ms: u64,
}

impl ClientsCron {
    /// Returns the largest input and output buffer sizes seen in the last `RECENT_SECONDS`.
    pub fn recent_peaks(&self) -> (usize, usize) {
        self.peaks.iter().fold((0, 0), |(i, o), peak| (i.max(peak.0), o.max(peak.1)))
    }
}

impl Clients {
    fn next_for_cron(&mut self) -> Option<ClientIndex> {
        let capacity = self.capacity();
        for _ in 0..=capacity {
            let (position, client_index) = (self.cron.cursor, ClientIndex(self.cron.cursor as u32));
            self.cron.cursor = if position + 1 < capacity { position + 1 } else { 0 };
            if self.get(client_index).is_some_and(|c| !c.flags.contains(Flags::CLOSE_ASAP)) {
                return Some(client_index);
            }
        }
        None
    }
}

impl Server {
    pub(crate) fn clients_cron(&mut self) {
        let now_ms = self.clock.mono_us() / 1000;
        let second = (now_ms / 1000) as usize % RECENT_SECONDS;
        self.clients.cron.peaks[(second + 1) % RECENT_SECONDS] = (0, 0);
        let all = self.clients.len();
        let share = (all / self.clients.effective_hz(&self.config) as usize).max(MIN_CLIENTS_PER_CALL).min(all);
        for _ in 0..share {
            let Some(client_index) = self.clients.next_for_cron() else { return };
            let client = &mut self.clients[client_index];
            if client.flags.contains(Flags::CLOSE_AFTER_REPLY) && now_ms.saturating_sub(client.last_seen_ms) > LINGER_MS
            {
                log::debug!("Closing client that is not reading its final replies: {}", self.describe(client_index));
                self.kill_client(client_index);
                continue;
            }
            client.shrink_input(now_ms);
            let (input, output) = (client.input.capacity(), client.output_memory());
            let peak = &mut self.clients.cron.peaks[second];
            *peak = (peak.0.max(input), peak.1.max(output));
            if self.clients[client_index].stream.is_low_water_raised() || self.clients[client_index].deferred.is_some()
            {
                self.clients.schedule_read(client_index);
            }
            self.update_client_memory(client_index);
            self.check_output_limit(client_index);
        }
    }
}

impl Client {
    /// Frees input buffer capacity that was not needed recently.
    fn shrink_input(&mut self, now_ms: u64) {
        let (len, capacity) = (self.input.len(), self.input.capacity());
        let peak = (self.input_peak as usize).max(len);
        self.input_peak = len as u32;
        if capacity - len <= SPARE_CAPACITY_MIN {
            return;
        }
        // Keep capacity that is reserved for a big argument still being received.
        let is_awaited = self.partial.as_ref().is_some_and(|partial| partial.required_len() >= capacity);
        if now_ms.saturating_sub(self.last_seen_ms) > IDLE_MS {
            self.input.shrink_to(len);
        } else if !is_awaited && capacity > KEPT_INPUT_MIN && capacity / 2 > peak {
            self.input.shrink_to(peak.max(ACTIVE_CAPACITY));
        }
    }
}
