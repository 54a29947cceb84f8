//! The unfinished connections to the host names of unreachable nodes. `cluster::hostnames` decides when to open one.
//!
//! Invariant: a node has at most two probes. The older one runs until the connect timeout, so that a slow connection
//! can succeed. The newer one is replaced by each further probe, so that a changed DNS record is noticed at once.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;

use redstart_coordination::cluster::Peer;

use crate::runtime::event_loop::Reactor;
use crate::runtime::links::{LinkId, Links};

const MAX_PROBES_PER_NODE: usize = 2;

#[derive(Default)]
pub(super) struct HostnameProbes {
    /// The probes of each node, oldest first.
    by_peer: BTreeMap<Peer, Vec<LinkId>>,
}

impl HostnameProbes {
    /// Returns true if a probe of this node is waiting for the name service.
    pub(super) fn is_looking_up(&self, links: &Links, peer: Peer) -> bool {
        self.by_peer.get(&peer).is_some_and(|probes| probes.iter().any(|link| links.is_looking_up(*link)))
    }

    pub(super) fn add(&mut self, net: &mut Reactor, links: &mut Links, peer: Peer, link: LinkId) {
        let probes = self.by_peer.entry(peer).or_default();
        if probes.len() == MAX_PROBES_PER_NODE
            && let Some(newest) = probes.pop()
        {
            links.close(net, newest);
        }
        probes.push(link);
        debug_assert!(probes.len() <= MAX_PROBES_PER_NODE);
    }

    /// Removes a probe that has connected or failed. Returns false if the link is not a probe.
    pub(super) fn remove(&mut self, peer: Peer, link: LinkId) -> bool {
        let Some(probes) = self.by_peer.get_mut(&peer).filter(|probes| probes.contains(&link)) else { return false };
        probes.retain(|probe| *probe != link);
        if probes.is_empty() {
            self.by_peer.remove(&peer);
        }
        true
    }
}
