//! Periodic tasks, run `hz` times per second.
//!
//! Covers work that no event triggers: idle clients, rate sampling, deferred rehashing, child processes and save
//! points.
//!
//! Invariants: each call does a bounded amount of work.
//!
//! Counterpart in C Redis: `serverCron`, `clientsCron`, `databasesCron`.

use redstart_os::sys::bio::Job;
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_os::sys::{crash, notify};
use redstart_store::call::ClientIndex;
use redstart_store::config::Config;

use crate::Server;
use crate::client::clients::Clients;
use crate::client::{Flags, unread};
use crate::diagnostics::{hotkeys, latency, metrics};
use crate::exec::checks::SlowPathFlags;
use crate::keys::evict::trim_eviction_history;

/// With `dynamic-hz`, the cron frequency is raised when one cron run would have to visit more clients than this.
const CLIENTS_PER_CALL: usize = 200;
const HZ_MAX: u32 = 500;
/// Number of hash table buckets split or merged per database in one cron run, to catch up on resizing that was deferred
/// while a child process ran.
const REBALANCE_STEPS: usize = 256;

/// Rearms the watchdog, with a timeout of at least two cron periods.
pub fn feed_watchdog(config: &Config) {
    let period = match config.watchdog_period {
        0 => 0,
        ms => ms.max(2 * 1000 / config.hz.max(1)),
    };
    crash::watchdog::rearm(period);
}

impl Clients {
    /// Returns `hz`, scaled up with the number of clients if `dynamic-hz` is enabled.
    pub fn effective_hz(&self, config: &Config) -> u32 {
        let mut hz = config.hz.clamp(1, HZ_MAX);
        if config.dynamic_hz {
            while self.len() / hz as usize > CLIENTS_PER_CALL && hz < HZ_MAX {
                hz = (hz * 2).min(HZ_MAX);
            }
        }
        hz
    }
}

impl Server {
    pub fn cron(&mut self) {
        let now_us = self.clock.mono_us();
        self.event_loop.next_cron_us = now_us + 1_000_000 / self.clients.effective_hz(&self.config) as u64;
        if self.event_loop.cron_paused {
            return;
        }
        let began = ticks();
        self.do_periodic_work(now_us);
        if self.exec.has_flag(SlowPathFlags::LOADING) {
            self.diagnostics.record_latency(&self.config, latency::WHILE_BLOCKED_CRON, ns_since(began) / 1000);
        }
    }

    fn do_periodic_work(&mut self, now_us: u64) {
        if self.config.watchdog_period > 0 {
            feed_watchdog(&self.config);
        }
        if now_us >= self.stats.rates.next_sample_us {
            self.stats.rates.next_sample_us = now_us + 100_000;
            self.sample_rates(now_us);
            self.ks.settings.memory_limit.not_counted = self.lua_allocated_memory() + self.mem_not_counted_for_evict();
            if let Some(value) = self.replication.backlog.take_unused_memory() {
                self.bio.submit(Job::Drop { value, objects: 0, bytes: 0 });
            }
            self.huge_pages_cron();
            self.start_defrag_if_needed();
            self.conversion.schedule(&mut self.ks, &self.persistence, now_us);
            self.ks.expire_producer_records(self.clock.now());
        }
        notify::retry_ready();
        self.close_idle_clients();
        self.clients_cron();
        unread::cron(self);
        if self.exec.has_flag(SlowPathFlags::TRACKING) {
            self.trim_tracking();
        }
        self.migrations.close_idle(now_us);
        crate::modules::cron(self);
        hotkeys::stop_if_due(self);
        self.retry_accepts();
        metrics::poll(self);
        self.reload_changed_certificates();
        if self.config.activerehashing {
            self.ks.rebalance_tables(REBALANCE_STEPS);
        }
        trim_eviction_history(&mut self.ks, &self.config);
        self.replica_cron();
        self.persistence_cron();
        self.master_cron();
        let used = self.used_memory();
        self.stats.peak_memory = self.stats.peak_memory.max(used);
    }

    fn sample_rates(&mut self, now_us: u64) {
        let stats = &mut self.stats;
        stats.rates.commands.sample(stats.commands_processed, now_us);
        let (from_master, to_replicas) = (stats.net_repl_input_bytes, stats.net_repl_output_bytes);
        stats.rates.input_bytes.sample(stats.net_input_bytes + from_master, now_us);
        stats.rates.output_bytes.sample(stats.net_output_bytes + to_replicas, now_us);
        stats.rates.repl_input_bytes.sample(from_master, now_us);
        stats.rates.repl_output_bytes.sample(to_replicas, now_us);
        stats.rates.iterations.sample(self.event_loop.iterations, now_us);
        stats.rates.busy_ticks.sample(self.event_loop.busy_ticks, now_us);
    }

    /// Closes clients that have had no reads or writes for `timeout` seconds, except blocked, subscribed and
    /// replication clients.
    ///
    /// Idle time is measured up to the last complete poll of the sockets, because input that arrived during a slow
    /// command has not been read yet.
    fn close_idle_clients(&mut self) {
        let now_ms = self.event_loop.last_poll_ms;
        let timeout_ms = self.config.timeout as u64 * 1000;
        if timeout_ms == 0 || now_ms < self.event_loop.next_idle_check_ms {
            return;
        }
        self.event_loop.next_idle_check_ms = now_ms + 1000;
        let waits = Flags::BLOCKED | Flags::AWAITS_FREE | Flags::SUBSCRIBED | Flags::MONITOR | Flags::TRACKING;
        let exempt = waits | Flags::REPLICA | Flags::MASTER | Flags::IMPORT | Flags::READ_PENDING | Flags::CLOSE_ASAP;
        let idle = |ms: u64| now_ms.saturating_sub(ms) > timeout_ms;
        let idle_indexes: Vec<ClientIndex> = self
            .clients
            .iter()
            .filter(|(_, c)| !c.flags.intersects(exempt) && !c.stream.is_low_water_raised() && idle(c.last_seen_ms))
            // A suspended pipeline must run to its end first.
            .filter(|(_, c)| c.deferred_len() == 0 || c.flags.contains(Flags::CLOSE_AFTER_REPLY))
            .map(|(client_index, _)| client_index)
            .collect();
        for client_index in idle_indexes {
            log::debug!("Closing idle client {}", self.describe(client_index));
            self.kill_client(client_index);
        }
    }
}
