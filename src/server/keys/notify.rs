//! Delivery of pub/sub messages and keyspace notifications.
//!
//! Each message is appended to every subscriber's output, in that subscriber's protocol.
//!
//! Counterpart in C Redis: `pubsubPublishMessage`, `notifyKeyspaceEvent`.

use crate::call::{Class, ClientRef, Effects, KeyspaceEvent};
use crate::config::NotifyFlags;
use crate::server::Server;
use crate::server::client::Client;

/// Maps the `notify-keyspace-events` flags to event classes.
const CLASSES: [(NotifyFlags, Class); 13] = [
    (NotifyFlags::GENERIC, Class::GENERIC),
    (NotifyFlags::STRING, Class::STRING),
    (NotifyFlags::LIST, Class::LIST),
    (NotifyFlags::SET, Class::SET),
    (NotifyFlags::HASH, Class::HASH),
    (NotifyFlags::ZSET, Class::ZSET),
    (NotifyFlags::EXPIRED, Class::EXPIRED),
    (NotifyFlags::EVICTED, Class::EVICTED),
    (NotifyFlags::STREAM, Class::STREAM),
    (NotifyFlags::ARRAY, Class::ARRAY),
    (NotifyFlags::KEY_MISS, Class::KEY_MISS),
    (NotifyFlags::NEW, Class::NEW),
    (NotifyFlags::MODULE, Class::MODULE),
];

impl Server {
    /// Sends a message to all subscribers of `channel` and returns their number.
    pub fn publish(&mut self, channel: &[u8], message: &[u8]) -> usize {
        if self.pubsub.is_empty() {
            return 0;
        }
        let mut receivers: Vec<(ClientRef, Option<Vec<u8>>)> = Vec::new();
        let count = self
            .pubsub
            .receivers(channel, |client_ref, pattern| receivers.push((client_ref, pattern.map(<[u8]>::to_vec))));
        for (client_ref, pattern) in receivers {
            let Some(out) = self.clients.find(client_ref).and_then(Client::push_buffer) else { continue };
            match pattern {
                None => {
                    out.push(3);
                    out.bulk(b"message");
                }
                Some(pattern) => {
                    out.push(4);
                    out.bulk(b"pmessage");
                    out.bulk(&pattern);
                }
            }
            out.bulk(channel);
            out.bulk(message);
            self.after_output(client_ref.slot as usize);
        }
        count
    }

    /// Sends a message to the subscribers of a shard channel and returns their number.
    pub fn publish_to_shard(&mut self, channel: &[u8], message: &[u8]) -> usize {
        let receivers = self.pubsub.shard_receivers(channel).to_vec();
        for client_ref in &receivers {
            let Some(out) = self.clients.find(*client_ref).and_then(Client::push_buffer) else { continue };
            out.push(3);
            out.bulk(b"smessage");
            out.bulk(channel);
            out.bulk(message);
            self.after_output(client_ref.slot as usize);
        }
        self.charge_message(channel, message, receivers.len());
        receivers.len()
    }

    /// Returns the event classes that are enabled, or none if there are no subscribers.
    pub fn wanted_events(&self) -> Class {
        let flags = self.config.notify_keyspace_events;
        let anywhere = NotifyFlags::KEYSPACE.with(NotifyFlags::KEYEVENT);
        if self.pubsub.is_empty() || !flags.intersects(anywhere) {
            return Class::default();
        }
        let wanted = CLASSES.iter().filter(|(flag, _)| flags.contains(*flag));
        Class(wanted.fold(0, |bits, (_, class)| bits | class.0))
    }

    /// Publishes the keyspace events that are pending in `fx`. Commands that publish or change subscriptions call this
    /// first, so that earlier events keep their order and reach the clients that were subscribed when they occurred.
    pub fn publish_events(&mut self, fx: &mut Effects) {
        for event in std::mem::take(&mut fx.events) {
            self.publish_keyspace_event(&event);
        }
    }

    pub fn publish_keyspace_event(&mut self, event: &KeyspaceEvent) {
        let (flags, db) = (self.config.notify_keyspace_events, event.db.0);
        if flags.contains(NotifyFlags::KEYSPACE) {
            let channel = [format!("__keyspace@{db}__:").as_bytes(), &event.key].concat();
            self.publish(&channel, event.event.name.as_bytes());
        }
        if flags.contains(NotifyFlags::KEYEVENT) {
            let channel = format!("__keyevent@{db}__:{}", event.event.name);
            self.publish(channel.as_bytes(), &event.key);
        }
    }
}
