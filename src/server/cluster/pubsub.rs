//! Pub/Sub in cluster mode.
//!
//! Forwards published messages to other nodes, and unsubscribes clients from shard channels whose slot has moved.
//!
//! Invariant: the `sunsubscribe` message is queued between execution units, so it precedes any later reply.
//!
//! Counterpart in C Redis: `clusterPropagatePublish`, `removeChannelsInSlot`.

use redstart_coordination::cluster::Slot;
use redstart_store::pubsub::Kind;

use crate::Server;
use crate::client::Flags;

impl Server {
    pub fn publish_to_cluster(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) {
        let facts = self.cluster_facts();
        // The bus is suspended while nodes.conf cannot be written. Drop the message instead of delivering it late.
        let Some(node) = self.cluster.as_mut().filter(|node| !node.waits_for_disk()) else { return };
        node.core.publish(&facts, is_sharded, channel, message);
        self.run_cluster_actions();
    }

    /// Unsubscribes and notifies the subscribers of shard channels that this shard no longer owns.
    pub(super) fn leave_lost_channels(&mut self) {
        debug_assert!(!self.exec.units.is_open());
        let Some(node) = &self.cluster else { return };
        let own = Some(node.core.shard_master());
        let is_lost = |name: &&[u8]| node.core.owners().of(Slot::of(name)) != own;
        let lost: Vec<Box<[u8]>> = self.pubsub.channels(Kind::Shard, None).filter(is_lost).map(Box::from).collect();
        for channel in lost {
            for subscriber in self.pubsub.shard_receivers(&channel) {
                let Some(client) = self.clients.find_any(subscriber) else { continue };
                let Some(mut subscriptions) = client.subscriptions.take() else { continue };
                self.pubsub.unsubscribe(Kind::Shard, &mut subscriptions, &channel);
                if let Some(out) = client.push_buffer() {
                    out.push(3);
                    out.bulk(b"sunsubscribe");
                    out.bulk(&channel);
                    out.len_of(subscriptions.count(Kind::Shard));
                }
                if subscriptions.is_empty() {
                    client.flags.remove(Flags::SUBSCRIBED);
                } else {
                    client.subscriptions = Some(subscriptions);
                }
                self.after_output(subscriber.index);
            }
        }
        self.refresh_effect_mask();
    }
}
