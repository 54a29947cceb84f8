//! Finds a node by its announced host name, because all nodes may have restarted with new addresses.
//!
//! While a node is unreachable, this node probes it: it connects to the host name, in parallel with its attempts at the
//! recorded address. Neither kind of attempt waits for the other, because an old address may drop all packets, and so
//! may a name that is meant for clients only.
//!
//! Invariant: a lookup never changes a recorded address. A node that is reached by name connects back, and
//! `Cluster::learn_inbound_address` records where it connects from.
//!
//! Counterpart in C Redis: none. Redis gives host names only to clients.

use redstart_base::millis::Millis;

use super::core::{Action, Cluster, Facts};
use super::nodes::{Host, Link, MYSELF, Node, Peer};

/// How long a node is unreachable before the first probe, and the time between probes.
const PROBE_INTERVAL_MS: i64 = 1_000;
/// How long a new link may stay without a reply before a link to the node's other address can replace it.
const FIRST_REPLY_MS: i64 = 1_000;

impl Node {
    /// Returns true if the link is up but its first ping is still unanswered, as with a proxy that has no backend.
    pub(super) fn is_link_unanswered(&self, now: Millis) -> bool {
        let Link::Up { since, .. } = self.link else { return false };
        now.since(since) > FIRST_REPLY_MS && self.ping_sent.is_some_and(|at| at <= since)
    }

    fn needs_hostname_probe(&self, now: Millis) -> bool {
        if self.hostname.is_empty() || self.is_in_handshake() {
            return false;
        }
        let is_address_dead = !self.is_by_name && self.is_failing() && self.is_link_unanswered(now);
        !Cluster::is_linked(self) || is_address_dead
    }
}

impl Cluster {
    /// Starts the probes that are due.
    pub(super) fn probe_hostnames(&mut self, facts: &Facts) {
        let next = facts.now.plus(PROBE_INTERVAL_MS.min(self.settings.node_timeout / 2));
        let mut due = Vec::new();
        for (peer, node) in self.nodes.iter_mut().filter(|(peer, _)| *peer != MYSELF) {
            if !node.needs_hostname_probe(facts.now) {
                node.next_hostname_probe = None;
            } else if facts.now >= *node.next_hostname_probe.get_or_insert(next) {
                node.next_hostname_probe = Some(next);
                due.push(peer);
            }
        }
        for peer in due {
            self.push_action(Action::ProbeHostname(peer));
        }
    }

    /// Handles a probe that has connected to `host`. If this returns true, the caller must make that connection the
    /// node's outgoing link and report it to `Cluster::on_link`. Otherwise the caller closes it.
    pub fn adopt_probe(&mut self, facts: &Facts, peer: Peer, host: Host) -> bool {
        let Some(node) = self.nodes.get_mut(peer) else { return false };
        if !node.needs_hostname_probe(facts.now) || host == node.address.host {
            return false;
        }
        node.link = Link::Connecting;
        node.is_by_name = true;
        true
    }
}
