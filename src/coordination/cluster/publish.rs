//! Propagation of Pub/Sub messages to other nodes.
//!
//! PUBLISH goes to all nodes, and SPUBLISH only to the nodes of this shard.
//!
//! Counterpart in C Redis: `clusterPropagatePublish`.

use super::core::{Cluster, Facts, To};
use super::wire::Body;

impl Cluster {
    /// Forwards a PUBLISH, or an SPUBLISH if `is_sharded`, to the other nodes.
    pub fn publish(&mut self, facts: &Facts, is_sharded: bool, channel: &[u8], message: &[u8]) {
        let shard = self.shard_master();
        let mut peers = self.linked_peers(|_| true);
        peers.retain(|peer| !is_sharded || *peer == shard || self.nodes[*peer].master == Some(shard));
        for peer in &peers {
            self.nodes[*peer].published = Some(facts.now);
        }
        if !peers.is_empty() {
            let body = Body::Publish { is_sharded, channel: channel.to_vec(), message: message.to_vec() };
            self.send(facts, To::Peers(peers), body);
        }
    }
}
