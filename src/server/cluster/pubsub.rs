//! Subscribers on a node of a cluster.
//!
//! *Duty:* send what is published to the other nodes; end the subscriptions to shard channels whose slot has gone.
//! *Does not know:* how a message is delivered. *Invariant:* a client hears of the end of its subscription before anything
//! that is answered to it later. *Counterpart in C Redis:* `clusterPropagatePublish`, `removeChannelsInSlot`.

use crate::cluster::Slot;
use crate::pubsub::Kind;
use crate::server::Server;
use crate::server::client::Flags;

impl Server {
    pub fn publish_to_cluster(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        let facts = self.cluster_facts();
        // What a node cannot say now nobody waits for later.
        let Some(node) = self.cluster.as_mut().filter(|node| !node.waits_for_disk) else { return };
        node.core.publish(&facts, is_sharded, channel, message);
        self.run_cluster_actions();
    }

    /// Who listens to a shard channel of another shard is told that he does not any more.
    pub(super) fn leave_lost_channels(&mut self) {
        let Some(node) = &self.cluster else { return };
        let own = Some(node.core.shard_master());
        let is_lost = |name: &&[u8]| node.core.owners().of(Slot::of(name)) != own;
        let lost: Vec<Box<[u8]>> = self.pubsub.channels(Kind::Shard, None).filter(is_lost).map(Box::from).collect();
        for channel in lost {
            for subscriber in self.pubsub.shard_receivers(&channel).to_vec() {
                let Some(client) = self.clients.find_any(subscriber) else { continue };
                let Some(mut subscriptions) = client.subscriptions.take() else { continue };
                self.pubsub.unsubscribe(Kind::Shard, subscriber, &mut subscriptions, &channel);
                if let Some(out) = client.push_buffer() {
                    out.push(3);
                    out.bulk(b"sunsubscribe");
                    out.bulk(&channel);
                    out.len_of(subscriptions.count(Kind::Shard));
                }
                if subscriptions.is_empty() {
                    client.flags.clear(Flags::SUBSCRIBED);
                } else {
                    client.subscriptions = Some(subscriptions);
                }
                self.after_output(subscriber.slot as usize);
            }
        }
    }
}
