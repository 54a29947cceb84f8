//! [`Names`]: where hosts are.
//!
//! *Duty:* look names up for the core and for SENTINEL MONITOR, without holding the loop. *Does not know:* whose names
//! they are. *Invariant:* who waits for an answer is `BLOCKED`, and is forgotten when it goes. *Counterpart in C Redis:*
//! `createSentinelAddr`, which waits.

use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::base::errors::reason;
use crate::call::ClientRef;
use crate::sentinel::{Address, Refusal};
use crate::server::Server;
use crate::sys::lookup::Lookup;

#[derive(Default)]
pub struct Names(Vec<Wanted>);

struct Wanted {
    host: String,
    /// `None`: the next one begins at `again_us`.
    lookup: Option<Lookup>,
    again_us: u64,
    purpose: Purpose,
}

enum Purpose {
    /// The core asks again when it meets the name again.
    Core,
    /// The file has it, so it is looked for until it is found.
    File,
    Monitor(Monitor),
}

/// A SENTINEL MONITOR that waits for an address.
pub(super) struct Monitor {
    pub who: ClientRef,
    pub name: String,
    pub port: u16,
    pub quorum: i64,
}

const AGAIN_US: u64 = 1_000_000;

pub(super) const NO_HOST: &str = "ERR Invalid IP address or hostname specified";

impl Names {
    /// At a start this name led nowhere.
    pub fn find_again(&mut self, host: &str) {
        if !self.is_wanted(host) {
            self.0.push(Wanted { host: host.to_owned(), lookup: None, again_us: 0, purpose: Purpose::File });
        }
    }

    fn is_wanted(&self, host: &str) -> bool {
        self.0.iter().any(|wanted| wanted.host == host && !matches!(wanted.purpose, Purpose::Monitor(_)))
    }

    fn ask(&mut self, host: &str, purpose: Purpose) -> io::Result<()> {
        let lookup = Some(Lookup::begin(host, 0)?);
        self.0.push(Wanted { host: host.to_owned(), lookup, again_us: 0, purpose });
        Ok(())
    }

    /// Those that are found, or never will be, as things are.
    fn answered(&mut self, now_us: u64) -> Vec<(Wanted, io::Result<IpAddr>)> {
        let mut answered = Vec::new();
        for mut wanted in std::mem::take(&mut self.0) {
            let Some(lookup) = &wanted.lookup else {
                if now_us >= wanted.again_us {
                    wanted.lookup = Lookup::begin(&wanted.host, 0).ok();
                    wanted.again_us = now_us + AGAIN_US;
                }
                self.0.push(wanted);
                continue;
            };
            match lookup.answer() {
                None => self.0.push(wanted),
                Some(answer) => {
                    let first = |found: Vec<SocketAddr>| found.first().map(|address| address.ip().to_canonical());
                    let found = answer.unwrap_or_else(|| Err(io::Error::other("the resolver gave no answer")));
                    let found = found.and_then(|all| first(all).ok_or_else(|| io::ErrorKind::NotFound.into()));
                    answered.push((wanted, found));
                }
            }
        }
        answered
    }
}

impl Server {
    /// The core wants to know where a host is.
    pub(super) fn look_up_for_sentinel(&mut self, host: &str) {
        let Some(node) = &mut self.sentinel else { return };
        if !node.names.is_wanted(host)
            && let Err(error) = node.names.ask(host, Purpose::Core)
        {
            log::warn!("Looking up '{host}' failed: {}", reason(&error));
        }
    }

    /// SENTINEL MONITOR with a name: the answer comes when the host is known.
    pub(super) fn look_up_for_monitor(&mut self, host: &str, monitor: Monitor) -> Result<(), Refusal> {
        let slot = monitor.who.slot as usize;
        let Some(node) = &mut self.sentinel else { return Ok(()) };
        node.names.ask(host, Purpose::Monitor(monitor)).map_err(|_| Refusal(NO_HOST.to_owned()))?;
        self.clients.park(slot);
        Ok(())
    }

    /// Forgets that a client that goes away waits for an address.
    pub fn drop_monitor(&mut self, slot: usize) {
        let Some(node) = &mut self.sentinel else { return };
        let who = self.clients[slot].reference(slot);
        let is_its = |wanted: &Wanted| matches!(&wanted.purpose, Purpose::Monitor(monitor) if monitor.who == who);
        if let Some(at) = node.names.0.iter().position(is_its) {
            node.names.0.remove(at);
            self.clients.unpark(slot);
        }
    }

    pub(super) fn look_at_names(&mut self) {
        let now_us = self.clock.mono_us();
        let Some(node) = &mut self.sentinel else { return };
        for (wanted, found) in node.names.answered(now_us) {
            let Some(node) = &mut self.sentinel else { return };
            match (wanted.purpose, found) {
                (Purpose::Monitor(monitor), found) => self.go_on_monitoring(monitor, wanted.host, found),
                (_, Ok(ip)) => node.core.set_address(&wanted.host, ip),
                (Purpose::File, Err(_)) => {
                    let (lookup, again_us) = (None, now_us + AGAIN_US);
                    node.names.0.push(Wanted { host: wanted.host, lookup, again_us, purpose: Purpose::File });
                }
                (Purpose::Core, Err(error)) => {
                    log::warn!("Failed to resolve hostname '{}': {}", wanted.host, reason(&error));
                }
            }
        }
        self.carry_out_sentinel();
    }

    fn go_on_monitoring(&mut self, monitor: Monitor, host: String, found: io::Result<IpAddr>) {
        let who = monitor.who;
        let ordered = found.map_err(|_| Refusal(NO_HOST.to_owned())).and_then(|ip| {
            let address = Address { host, ip, port: monitor.port };
            self.configure_sentinel(|core, facts| core.monitor(facts, &monitor.name, address, monitor.quorum))
        });
        let slot = who.slot as usize;
        self.clients.unpark(slot);
        if self.clients.find(who).is_none() {
            return;
        }
        self.reply_to_blocked(slot, |srv, reply| match ordered {
            Ok(()) => reply.ok(),
            Err(Refusal(text)) => {
                srv.stats.count_error(text.as_bytes());
                reply.error(text.as_bytes());
            }
        });
        self.blocking.resume(who);
    }
}
