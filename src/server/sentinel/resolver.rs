//! [`Resolver`]: asynchronous DNS lookups for the Sentinel core and for SENTINEL MONITOR.
//!
//! Invariants: a client that waits for a lookup is `BLOCKED`, and its lookup is dropped when it disconnects.
//!
//! Counterpart in C Redis: `createSentinelAddr`, which blocks.

use std::io;
use std::net::{IpAddr, SocketAddr};

use redstart_base::errors::reason;
use redstart_coordination::sentinel::{Address, Refusal};
use redstart_os::sys::lookup::Lookup;
use redstart_store::call::{ClientIndex, ClientRef};

use crate::Server;

#[derive(Default)]
pub struct Resolver(Vec<Query>);

struct Query {
    host: String,
    /// The running DNS lookup, or `None` while waiting to retry at `retry_at_us`.
    lookup: Option<Lookup>,
    retry_at_us: u64,
    purpose: Purpose,
}

enum Purpose {
    /// A DNS lookup for the Sentinel state machine, which asks again the next time that it sees the hostname.
    Core,
    /// A hostname from sentinel.conf, which is retried until it resolves.
    File,
    Monitor(PendingMonitor),
}

/// A SENTINEL MONITOR command that is waiting for a DNS lookup.
pub(super) struct PendingMonitor {
    pub client: ClientRef,
    pub name: String,
    pub port: u16,
    pub quorum: i64,
}

const RETRY_US: u64 = 1_000_000;

pub(super) const NO_HOST: &str = "ERR Invalid IP address or hostname specified";

impl Resolver {
    /// Schedules retries for a hostname that did not resolve at startup.
    pub fn schedule_retry(&mut self, host: &str) {
        if !self.is_pending(host) {
            self.0.push(Query { host: host.to_owned(), lookup: None, retry_at_us: 0, purpose: Purpose::File });
        }
    }

    fn is_pending(&self, host: &str) -> bool {
        self.0.iter().any(|query| query.host == host && !matches!(query.purpose, Purpose::Monitor(_)))
    }

    fn start_lookup(&mut self, host: &str, purpose: Purpose) -> io::Result<()> {
        let lookup = Some(Lookup::begin(host, 0)?);
        self.0.push(Query { host: host.to_owned(), lookup, retry_at_us: 0, purpose });
        Ok(())
    }

    /// Removes and returns the DNS lookups that have succeeded or failed, and starts the retries that are due.
    fn take_finished(&mut self, now_us: u64) -> Vec<(Query, io::Result<IpAddr>)> {
        let mut finished = Vec::new();
        for mut query in std::mem::take(&mut self.0) {
            let Some(lookup) = &query.lookup else {
                if now_us >= query.retry_at_us {
                    query.lookup = Lookup::begin(&query.host, 0).ok();
                    query.retry_at_us = now_us + RETRY_US;
                }
                self.0.push(query);
                continue;
            };
            match lookup.try_result() {
                None => self.0.push(query),
                Some(answer) => {
                    let first = |found: Vec<SocketAddr>| found.first().map(|address| address.ip().to_canonical());
                    let found = answer.unwrap_or_else(|| Err(io::Error::other("the resolver returned no result")));
                    let found = found.and_then(|all| first(all).ok_or_else(|| io::ErrorKind::NotFound.into()));
                    finished.push((query, found));
                }
            }
        }
        finished
    }
}

impl Server {
    /// Starts a DNS lookup for the Sentinel state machine, unless one is already pending for this host.
    pub(super) fn resolve_for_sentinel(&mut self, host: &str) {
        let Some(node) = &mut self.sentinel else { return };
        if !node.resolver.is_pending(host)
            && let Err(error) = node.resolver.start_lookup(host, Purpose::Core)
        {
            log::warn!("Can't start a DNS lookup for '{host}': {}", reason(&error));
        }
    }

    /// Starts the lookup for a SENTINEL MONITOR with a hostname, and blocks the client until the lookup finishes.
    pub(super) fn resolve_for_sentinel_monitor(&mut self, host: &str, monitor: PendingMonitor) -> Result<(), Refusal> {
        let client_index = monitor.client.index;
        let Some(node) = &mut self.sentinel else { return Ok(()) };
        node.resolver.start_lookup(host, Purpose::Monitor(monitor)).map_err(|_| Refusal(NO_HOST.to_owned()))?;
        self.clients.park(client_index);
        Ok(())
    }

    /// Cancels the pending SENTINEL MONITOR of a client that is disconnecting.
    pub fn cancel_sentinel_monitor(&mut self, client_index: ClientIndex) {
        let Some(node) = &mut self.sentinel else { return };
        let client = self.clients[client_index].reference(client_index);
        let is_for_client =
            |query: &Query| matches!(&query.purpose, Purpose::Monitor(monitor) if monitor.client == client);
        if let Some(at) = node.resolver.0.iter().position(is_for_client) {
            node.resolver.0.remove(at);
            self.clients.unpark(client_index);
        }
    }

    pub(super) fn poll_sentinel_lookups(&mut self) {
        let now_us = self.clock.mono_us();
        let Some(node) = &mut self.sentinel else { return };
        for (query, found) in node.resolver.take_finished(now_us) {
            let Some(node) = &mut self.sentinel else { return };
            match (query.purpose, found) {
                (Purpose::Monitor(monitor), found) => self.finish_sentinel_monitor(monitor, query.host, found),
                (_, Ok(ip)) => node.core.set_address(&query.host, ip),
                (Purpose::File, Err(_)) => {
                    let (lookup, retry_at_us) = (None, now_us + RETRY_US);
                    node.resolver.0.push(Query { host: query.host, lookup, retry_at_us, purpose: Purpose::File });
                }
                (Purpose::Core, Err(error)) => {
                    log::warn!("Failed to resolve hostname '{}': {}", query.host, reason(&error));
                }
            }
        }
        self.run_sentinel_actions();
    }

    fn finish_sentinel_monitor(&mut self, monitor: PendingMonitor, host: String, found: io::Result<IpAddr>) {
        let client = monitor.client;
        let result = found.map_err(|_| Refusal(NO_HOST.to_owned())).and_then(|ip| {
            let address = Address { host, ip, port: monitor.port };
            self.configure_sentinel(|core, facts| {
                // Other sentinels may use this name in vote requests while the name service is down.
                core.set_address(&address.host, ip);
                core.monitor(facts, &monitor.name, address, monitor.quorum)
            })
        });
        let client_index = client.index;
        self.clients.unpark(client_index);
        if self.clients.find(client).is_none() {
            return;
        }
        self.reply_to_blocked(client_index, |srv, reply| match result {
            Ok(()) => reply.ok(),
            Err(Refusal(text)) => {
                srv.stats.count_error(text.as_bytes());
                reply.error(text.as_bytes());
            }
        });
        self.blocking.resume(client);
    }
}
