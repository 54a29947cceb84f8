//! [`SentinelNode`]: the server's state in Sentinel mode, with its startup and periodic tick.
//!
//! All decisions are made by the core in `redstart_coordination::sentinel`. Of the submodules, `driver` executes the
//! core's actions, `file` reads and writes sentinel.conf, `resolver` resolves hostnames, `scripts` runs the configured
//! scripts, and `commands` implements SENTINEL.
//!
//! Invariants: a server has a `SentinelNode` if and only if it was started as a sentinel, and it then has no dataset.
//!
//! Counterpart in C Redis: `initSentinel`, `sentinelIsRunning`.

pub(crate) mod commands;
mod driver;
mod file;
pub(crate) mod lease;
mod lease_file;
mod resolver;
mod scripts;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};
use std::path::Path;

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::sentinel::{Facts, LinkId, Sentinel};
use redstart_os::sys::clock::Clock;
use redstart_os::sys::fork::Pid;
use redstart_os::sys::process::may_execute;
use redstart_store::call::ClientRef;
use redstart_store::config::{Config, finding};

use super::Server;
use driver::Connection;
use resolver::Resolver;
use scripts::Scripts;

pub use file::validate;

pub struct SentinelNode {
    pub core: Sentinel,
    connections: BTreeMap<LinkId, Connection>,
    resolver: Resolver,
    scripts: Scripts,
    next_tick_us: u64,
    /// When to check next whether the disk that holds sentinel.conf is full.
    next_space_check_us: u64,
    /// The last event loop iteration whose batch has ended. Later changes in that iteration are saved immediately.
    ended_batch: u64,
    /// The clients whose output holds a vote that is not on disk yet.
    vote_receivers: Vec<ClientRef>,
}

/// The interval between two runs of the Sentinel state machine's periodic timer.
const TICK_US: u64 = 100_000;

const NEEDS_PASSWORD: &str = "'sentinel discovery no' needs requirepass, and a default user without 'nopass'";

fn is_executable(path: &str) -> bool {
    may_execute(Path::new(path))
}

/// Resolves a hostname with a blocking call. Used only at startup, when no client can be delayed.
fn resolve_blocking(host: &str) -> Option<IpAddr> {
    (host, 0).to_socket_addrs().ok()?.next().map(|address| address.ip().to_canonical())
}

impl SentinelNode {
    pub(crate) fn has_script(&self, pid: Pid) -> bool {
        self.scripts.runs(pid.as_raw() as u32)
    }

    /// Creates the sentinel from the configuration.
    pub fn read(config: &Config, clock: &Clock, rng: &mut Rng) -> Result<SentinelNode, String> {
        let facts = Facts { now: Millis((clock.mono_us() / 1000) as i64), wall: clock.now(), is_executable };
        let mut resolver = Resolver::default();
        let (core, findings) = file::read(&config.sentinel, &facts, rng, |host| {
            resolve_blocking(host).unwrap_or_else(|| {
                log::warn!("Failed to resolve hostname '{host}'. Retrying in the background.");
                resolver.schedule_retry(host);
                Ipv4Addr::UNSPECIFIED.into()
            })
        });
        if finding::is_fatal(&findings) {
            return Err(findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"));
        }
        Ok(SentinelNode {
            core,
            connections: BTreeMap::new(),
            resolver,
            scripts: Scripts::default(),
            next_tick_us: 0,
            next_space_check_us: 0,
            ended_batch: 0,
            vote_receivers: Vec::new(),
        })
    }

    fn update_settings(&mut self, config: &Config) {
        let uses_tls = config.tls_replication && config.tls_port != 0;
        self.core.settings.port = if uses_tls { config.tls_port } else { config.port };
        self.core.settings.password = (!config.requirepass.is_empty()).then(|| config.requirepass.clone());
    }

    /// Returns the number of running notification and reconfiguration scripts, and the total including queued ones.
    pub(crate) fn script_counts(&self) -> (usize, usize) {
        (self.scripts.running(), self.scripts.len())
    }

    /// Returns the monotonic time at which the sentinel's periodic timer is next due, in microseconds.
    pub(crate) fn due_us(&self) -> u64 {
        self.next_tick_us
    }
}

impl Server {
    /// Returns true if `requirepass` is set, and no ACL rule lets clients in without authentication.
    fn requires_password(&self) -> bool {
        let user = self.acl.users.default_user();
        let is_open = user.enabled && user.nopass;
        !self.config.requirepass.is_empty() && !is_open
    }

    /// Starts monitoring the masters. Called at startup.
    pub fn start_sentinel(&mut self) {
        if let Some(node) = &mut self.sentinel {
            node.update_settings(&self.config);
        }
        // Persist the sentinel's id before other sentinels learn it.
        self.save_sentinel();
        let Some(node) = &mut self.sentinel else { return };
        node.core.start();
        self.run_sentinel_actions();
    }

    /// Ends the batch and runs the sentinel's periodic timer if it is due. Called in every event loop iteration, before
    /// replies are written.
    #[inline]
    pub(super) fn tick_sentinel(&mut self) {
        if self.sentinel.is_some() {
            self.run_sentinel_tick();
        }
    }

    #[cold]
    fn run_sentinel_tick(&mut self) {
        // `serve_links` handles only a few links. With a write after each call, the replies on the other links would
        // wait so long that healthy servers are flagged as down.
        let unsaved = self.sentinel.as_ref().filter(|node| node.core.has_queued_save());
        for _ in 0..unsaved.map_or(0, |node| node.connections.len()) {
            if self.links.has_pending_events() {
                self.serve_links();
            }
        }
        let now_us = self.clock.mono_us();
        let Some(node) = &mut self.sentinel else { return };
        node.ended_batch = self.event_loop.iterations;
        self.run_sentinel_actions();
        let Some(node) = self.sentinel.as_mut().filter(|node| now_us >= node.next_tick_us) else { return };
        node.next_tick_us = now_us + TICK_US;
        let needs_save = node.core.is_unsaved() || node.suspects_full_disk(self.identity.config_file.as_path(), now_us);
        self.poll_sentinel_jobs();
        if needs_save {
            self.save_sentinel();
        }
        let facts = sentinel_facts(&self.clock);
        if let Some(node) = &mut self.sentinel {
            node.update_settings(&self.config);
            node.core.tick(&facts);
        }
        self.run_sentinel_actions();
    }

    /// Checks for finished scripts and DNS lookups. Also called when a signal or another thread has woken the event
    /// loop.
    pub(super) fn poll_sentinel_jobs(&mut self) {
        if self.sentinel.is_some() {
            self.poll_sentinel_scripts();
            self.poll_sentinel_lookups();
        }
    }

    /// Ends the batch and notifies the monitored masters that this sentinel is shutting down.
    pub(super) fn stop_sentinel(&mut self) {
        if let Some(node) = &mut self.sentinel {
            node.ended_batch = self.event_loop.iterations;
            node.core.stop();
            self.run_sentinel_actions();
        }
    }
}

pub(super) fn sentinel_facts(clock: &Clock) -> Facts {
    Facts { now: clock.mono_ms(), wall: clock.now(), is_executable }
}
