//! [`SentinelNode`]: the server as a sentinel.
//!
//! *Duty:* what a sentinel has beside its core, its beginning, the look at the time. `driver` does what the core wants,
//! `file` keeps sentinel.conf, `names` finds hosts, `scripts` runs the administrator's programs, `commands` has SENTINEL.
//! *Does not know:* who is down, who votes, who takes over: that is decided in `crate::sentinel`. *Invariant:* a server
//! has it exactly when it was started as a sentinel, and then it has no data set. *Counterpart in C Redis:*
//! `initSentinel`, `sentinelIsRunning`.

pub mod commands;
mod driver;
mod file;
pub mod lease;
mod lease_file;
mod names;
mod scripts;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};
use std::path::Path;

use super::Server;
use crate::base::millis::Millis;
use crate::base::rng::Rng;
use crate::config::{Config, finding};
use crate::sentinel::{Facts, LinkId, Sentinel};
use crate::sys::clock::Clock;
use crate::sys::fork::Pid;
use crate::sys::process::may_execute;
use driver::Line;
use names::Names;
use scripts::Scripts;

pub use file::judge;

pub struct SentinelNode {
    pub core: Sentinel,
    lines: BTreeMap<LinkId, Line>,
    names: Names,
    scripts: Scripts,
    next_tick_us: u64,
    /// The file does not say yet what the core knows.
    is_unsaved: bool,
    /// Until it does, the core gets no input. Only a sentinel that grants leases waits.
    waits_for_disk: bool,
}

/// Between two looks of the core at the time.
const TICK_US: u64 = 100_000;

fn is_program(path: &str) -> bool {
    may_execute(Path::new(path))
}

/// Where a name leads, at a start, when nobody has to wait for it yet.
fn locate(host: &str) -> Option<IpAddr> {
    (host, 0).to_socket_addrs().ok()?.next().map(|address| address.ip().to_canonical())
}

impl SentinelNode {
    pub fn has_script(&self, pid: Pid) -> bool {
        self.scripts.runs(pid.as_raw() as u32)
    }

    /// What the configuration makes of it.
    pub fn read(config: &Config, clock: &Clock, rng: &mut Rng) -> Result<SentinelNode, String> {
        let facts = Facts { now: Millis((clock.mono_us() / 1000) as i64), wall: clock.now(), is_program };
        let mut names = Names::default();
        let (core, findings) = file::read(&config.sentinel, &facts, rng, |host| {
            locate(host).unwrap_or_else(|| {
                log::warn!("Failed to resolve hostname '{host}'. It is tried again.");
                names.find_again(host);
                Ipv4Addr::UNSPECIFIED.into()
            })
        });
        if finding::is_fatal(&findings) {
            return Err(findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"));
        }
        Ok(SentinelNode {
            core,
            lines: BTreeMap::new(),
            names,
            scripts: Scripts::default(),
            next_tick_us: 0,
            is_unsaved: false,
            waits_for_disk: false,
        })
    }

    /// How many scripts run, and how many there are with those that wait.
    pub fn script_counts(&self) -> (usize, usize) {
        (self.scripts.running(), self.scripts.len())
    }

    /// When the core looks at the time again.
    pub fn due_us(&self) -> u64 {
        self.next_tick_us
    }
}

impl Server {
    fn sentinel_facts(&self) -> Facts {
        Facts { now: self.mono_ms(), wall: self.clock.now(), is_program }
    }

    /// At a start: from now on the masters are watched.
    pub fn begin_to_watch(&mut self) -> Result<(), String> {
        self.tell_sentinel_of_config();
        // Others will know it by its name, so the file has it first.
        self.save_sentinel(true);
        let Some(node) = &mut self.sentinel else { return Ok(()) };
        node.core.start();
        self.carry_out_sentinel();
        Ok(())
    }

    /// Part of each turn.
    #[inline]
    pub(super) fn tick_sentinel(&mut self) {
        if self.sentinel.as_ref().is_some_and(|node| self.clock.mono_us() >= node.next_tick_us) {
            self.look_at_sentinel();
        }
    }

    #[cold]
    fn look_at_sentinel(&mut self) {
        let now_us = self.clock.mono_us();
        let Some(node) = &mut self.sentinel else { return };
        node.next_tick_us = now_us + TICK_US;
        let (is_unsaved, waited) = (node.is_unsaved, node.waits_for_disk);
        self.on_sentinel_news();
        if is_unsaved && !self.save_sentinel(waited) && waited {
            return;
        }
        self.tell_sentinel_of_config();
        let facts = self.sentinel_facts();
        if let Some(node) = &mut self.sentinel {
            node.core.tick(&facts);
        }
        self.carry_out_sentinel();
        if waited {
            // What came meanwhile was left where it was.
            self.read_all_watched();
        }
    }

    /// A script may have ended, or a name may be known. Also called when a signal or another thread has woken the loop.
    pub(super) fn on_sentinel_news(&mut self) {
        if self.sentinel.is_some() {
            self.look_at_scripts();
            self.look_at_names();
        }
    }

    /// The process is about to end.
    pub(super) fn end_watch(&mut self) {
        if let Some(node) = &mut self.sentinel {
            node.core.stop();
            self.carry_out_sentinel();
        }
    }

    fn tell_sentinel_of_config(&mut self) {
        let Some(node) = &mut self.sentinel else { return };
        let speaks_tls = self.config.tls_replication && self.config.tls_port != 0;
        node.core.settings.port = if speaks_tls { self.config.tls_port } else { self.config.port };
        let password = &self.config.requirepass;
        node.core.settings.password = (!password.is_empty()).then(|| password.clone());
    }
}
