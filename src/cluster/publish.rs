//! Messages for subscribers, who may listen at any node.
//!
//! *Duty:* say who is told: everybody, or the shard alone. *Does not know:* who listens. *Counterpart in C Redis:*
//! `clusterPropagatePublish`.

use super::core::{Cluster, Facts, To};
use super::wire::Body;

impl Cluster {
    /// PUBLISH, and SPUBLISH with `is_sharded`, for the subscribers of other nodes.
    pub fn publish(&mut self, facts: &Facts, is_sharded: bool, channel: &[u8], message: &[u8]) {
        let shard = self.shard_master();
        let mut peers = self.linked_peers(|_| true);
        peers.retain(|peer| !is_sharded || *peer == shard || self.nodes[*peer].master == Some(shard));
        if !peers.is_empty() {
            let body = Body::Publish { is_sharded, channel: channel.to_vec(), message: message.to_vec() };
            self.send(facts, To::Peers(peers), body);
        }
    }
}
