//! Delivery of pub/sub messages and keyspace notifications.
//!
//! Each message is appended to every subscriber's output, in that subscriber's protocol. The subscribers of a large
//! message share one copy of it.
//!
//! Counterpart in C Redis: `pubsubPublishMessage`, `notifyKeyspaceEvent`.

use redstart_base::resp::ReplyBuf;
use redstart_base::shared_bytes::{SHARED_MIN, SharedBytes};
use redstart_store::call::{Class, Effects, KeyspaceEvent};
use redstart_store::config::NotifyFlags;

use crate::Server;

/// Maps the `notify-keyspace-events` flags to event classes.
const CLASSES: [(NotifyFlags, Class); 16] = [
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
    (NotifyFlags::OVERWRITTEN, Class::OVERWRITTEN),
    (NotifyFlags::TYPE_CHANGED, Class::TYPE_CHANGED),
    (NotifyFlags::SUBKEY_CHANNELS, Class::SUBKEYS),
];

/// The payload of a message that is being delivered.
enum Payload<'a> {
    Copied(&'a [u8]),
    Shared(SharedBytes),
}

impl Payload<'_> {
    fn new(message: &[u8], receivers: usize) -> Payload<'_> {
        if message.len() >= SHARED_MIN && receivers > 1 {
            Payload::Shared(SharedBytes::new(message.to_vec()))
        } else {
            Payload::Copied(message)
        }
    }

    #[inline]
    fn write(&self, out: &mut ReplyBuf) {
        match self {
            Payload::Copied(message) => out.bulk(message),
            Payload::Shared(message) => out.bulk_shared(message.clone()),
        }
    }
}

impl Server {
    /// Sends a message to all subscribers of `channel` and returns their number.
    pub fn publish(&mut self, channel: &[u8], message: &[u8]) -> usize {
        if self.pubsub.is_empty() {
            return 0;
        }
        let receivers = self.pubsub.receivers(channel);
        let count = receivers.len();
        let payload = Payload::new(message, count);
        for (client_ref, pattern) in receivers {
            self.push_message(client_ref, |out| {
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
                payload.write(out);
            });
        }
        count
    }

    /// Sends a message to the subscribers of a shard channel and returns their number.
    pub fn publish_to_shard(&mut self, channel: &[u8], message: &[u8]) -> usize {
        let receivers = self.pubsub.shard_receivers(channel);
        let payload = Payload::new(message, receivers.len());
        for client_ref in &receivers {
            self.push_message(*client_ref, |out| {
                out.push(3);
                out.bulk(b"smessage");
                out.bulk(channel);
                payload.write(out);
            });
        }
        self.charge_message(channel, message, receivers.len());
        receivers.len()
    }

    /// Returns the event classes that are enabled, or none if there are no subscribers.
    pub fn wanted_events(&self) -> Class {
        let flags = self.config.notify_keyspace_events;
        let anywhere = NotifyFlags::KEYSPACE | NotifyFlags::KEYEVENT | NotifyFlags::SUBKEY_CHANNELS;
        if self.pubsub.is_empty() || !flags.intersects(anywhere) {
            return Class::default();
        }
        let wanted = CLASSES.iter().filter(|(flag, _)| flags.intersects(*flag));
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
        if !event.subkeys.is_empty() {
            subkey_messages(flags, event, |channel, message| _ = self.publish(channel, message));
        }
    }
}

/// Passes the channel and the text of each enabled subkey notification to `publish`.
fn subkey_messages(flags: NotifyFlags, event: &KeyspaceEvent, mut publish: impl FnMut(&[u8], &[u8])) {
    let (name, key) = (event.event.name.as_bytes(), &*event.key);
    let channel =
        |kind: &str, rest: &[&[u8]]| [format!("__{kind}@{}__:", event.db.0).into_bytes(), rest.concat()].concat();
    let with_length = |bytes: &[u8]| [format!("{}:", bytes.len()).as_bytes(), bytes].concat();
    let fields = event.subkeys.iter().map(|field| with_length(field)).collect::<Vec<_>>().join(&b',');
    if flags.contains(NotifyFlags::SUBKEYSPACE) {
        publish(&channel("subkeyspace", &[key]), &[name, b"|", &fields].concat());
    }
    if flags.contains(NotifyFlags::SUBKEYEVENT) {
        publish(&channel("subkeyevent", &[name]), &[&with_length(key)[..], b"|", &fields].concat());
    }
    // A line break separates the key from the field in this channel's name, so the key must not contain one.
    if flags.contains(NotifyFlags::SUBKEYSPACE_ITEM) && !key.contains(&b'\n') {
        event.subkeys.iter().for_each(|field| publish(&channel("subkeyspaceitem", &[key, b"\n", field]), name));
    }
    if flags.contains(NotifyFlags::SUBKEYSPACE_EVENT) {
        publish(&channel("subkeyspaceevent", &[name, b"|", key]), &fields);
    }
}
