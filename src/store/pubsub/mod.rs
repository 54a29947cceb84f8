//! Pub/Sub subscription tables.
//!
//! Maps channels and patterns to their subscribers, and finds the receivers of a message together with the pattern that
//! matched. Clients are identified by [`ClientRef`], and the caller writes the messages.
//!
//! Invariants: a channel or pattern without subscribers is not in the tables.
//!
//! Counterpart in C Redis: `pubsub.c`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use redstart_base::glob::{self, Case};
use redstart_base::segmented_map::SegmentedMap;

use crate::call::ClientRef;
use crate::call::client_queue::{ClientQueue, Ticket};

type Channels = SegmentedMap<Box<[u8]>, ClientQueue>;
/// The names that a client has subscribed to, each with the client's ticket in the queue of subscribers.
type Tickets = BTreeMap<Box<[u8]>, Ticket>;

#[derive(Default)]
pub struct PubSub {
    channels: Channels,
    /// Shard channels, which belong to the cluster slot that their name hashes to. Their namespace is separate from
    /// `channels`.
    shard_channels: Channels,
    /// The patterns in the order of their first subscription, which is also the delivery order.
    patterns: BTreeMap<Ticket, (Box<[u8]>, ClientQueue)>,
    /// The key of each pattern in `patterns`.
    pattern_keys: SegmentedMap<Box<[u8]>, Option<Ticket>>,
    last_ticket: Ticket,
    /// The number of clients with at least one subscription of any kind.
    pub clients: usize,
}

/// The subscriptions of one client. Most clients have none.
#[derive(Default, Debug)]
pub struct Subscriptions {
    pub channels: Tickets,
    pub shard_channels: Tickets,
    patterns: Tickets,
}

/// The approximate memory of one subscription in the client's set and in the global table, excluding its name.
const SUBSCRIPTION_BYTES: usize = 64;

impl Subscriptions {
    /// Returns the subscription count for a subscribe or unsubscribe reply. Shard channels are counted separately from
    /// channels and patterns.
    pub fn count(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel | Kind::Pattern => self.channels.len() + self.patterns.len(),
            Kind::Shard => self.shard_channels.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shard_channels.is_empty()
    }

    /// Returns the subscribed names of one kind, in the order in which an unsubscribe command without arguments removes
    /// them.
    pub fn names(&self, kind: Kind) -> Vec<Box<[u8]>> {
        match kind {
            Kind::Channel => self.channels.keys().cloned().collect(),
            Kind::Shard => self.shard_channels.keys().cloned().collect(),
            Kind::Pattern => {
                let mut patterns: Vec<_> = self.patterns.iter().collect();
                patterns.sort_unstable_by_key(|(_, ticket)| **ticket);
                patterns.into_iter().map(|(name, _)| name.clone()).collect()
            }
        }
    }

    pub fn pattern_count(&self) -> usize {
        self.patterns.len()
    }

    pub fn patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.patterns.keys().map(|name| &**name)
    }

    fn tickets_mut(&mut self, kind: Kind) -> &mut Tickets {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Shard => &mut self.shard_channels,
            Kind::Pattern => &mut self.patterns,
        }
    }

    /// Returns the approximate memory used by the client's subscriptions, in bytes.
    pub fn memory(&self) -> usize {
        let count = self.channels.len() + self.patterns.len() + self.shard_channels.len();
        size_of::<Subscriptions>() + count * SUBSCRIPTION_BYTES
    }
}

/// The kind of a subscription: a channel, a pattern or a shard channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Channel,
    Pattern,
    Shard,
}

impl PubSub {
    /// Returns true if there are no channel or pattern subscribers. Shard channels are not considered.
    pub fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty()
    }

    /// Adds a subscription. Returns false if the client was already subscribed.
    pub fn subscribe(&mut self, kind: Kind, client: ClientRef, subscriptions: &mut Subscriptions, name: &[u8]) -> bool {
        self.clients += usize::from(subscriptions.is_empty());
        let Entry::Vacant(entry) = subscriptions.tickets_mut(kind).entry(name.into()) else { return false };
        self.last_ticket += 1;
        let ticket = *entry.insert(self.last_ticket);
        let subscribers = match kind {
            Kind::Channel => self.channels.get_or_default(name.into()),
            Kind::Shard => self.shard_channels.get_or_default(name.into()),
            Kind::Pattern => {
                let key = *self.pattern_keys.get_or_default(name.into()).get_or_insert(ticket);
                &mut self.patterns.entry(key).or_insert_with(|| (name.into(), ClientQueue::default())).1
            }
        };
        subscribers.push(ticket, client, ())
    }

    /// Removes a subscription. Returns false if the client was not subscribed.
    pub fn unsubscribe(&mut self, kind: Kind, subscriptions: &mut Subscriptions, name: &[u8]) -> bool {
        let Some(ticket) = subscriptions.tickets_mut(kind).remove(name) else { return false };
        self.remove_subscriber(kind, ticket, name);
        self.clients -= usize::from(subscriptions.is_empty());
        true
    }

    /// Removes all subscriptions of a disconnecting client from the tables.
    pub fn drop_client(&mut self, subscriptions: &Subscriptions) {
        self.clients -= usize::from(!subscriptions.is_empty());
        subscriptions.channels.iter().for_each(|(name, ticket)| self.remove_subscriber(Kind::Channel, *ticket, name));
        subscriptions
            .shard_channels
            .iter()
            .for_each(|(name, ticket)| self.remove_subscriber(Kind::Shard, *ticket, name));
        subscriptions.patterns.iter().for_each(|(name, ticket)| self.remove_subscriber(Kind::Pattern, *ticket, name));
    }

    fn remove_subscriber(&mut self, kind: Kind, ticket: Ticket, name: &[u8]) {
        let table = match kind {
            Kind::Channel => &mut self.channels,
            Kind::Shard => &mut self.shard_channels,
            Kind::Pattern => {
                let Some(&Some(key)) = self.pattern_keys.get(name) else { return };
                let Some((_, clients)) = self.patterns.get_mut(&key) else { return };
                clients.remove(ticket);
                if clients.is_empty() {
                    self.patterns.remove(&key);
                    self.pattern_keys.remove(name);
                }
                return;
            }
        };
        if let Some(clients) = table.get_mut(name) {
            clients.remove(ticket);
            if clients.is_empty() {
                table.remove(name);
            }
        }
    }

    /// Returns the receivers of a message: first the channel's subscribers, then the subscribers of each matching
    /// pattern, along with that pattern.
    pub fn receivers(&self, channel: &[u8]) -> Vec<(ClientRef, Option<Box<[u8]>>)> {
        let mut receivers = Vec::new();
        if let Some(clients) = self.channels.get(channel) {
            receivers.reserve(clients.len());
            clients.iter().for_each(|client| receivers.push((client, None)));
        }
        for (pattern, clients) in self.patterns.values() {
            if glob::matches(pattern, channel, Case::Sensitive) {
                receivers.reserve(clients.len());
                clients.iter().for_each(|client| receivers.push((client, Some(pattern.clone()))));
            }
        }
        receivers
    }

    /// Returns the subscribers of a shard channel.
    pub fn shard_receivers(&self, channel: &[u8]) -> Vec<ClientRef> {
        let Some(clients) = self.shard_channels.get(channel) else { return Vec::new() };
        let mut receivers = Vec::with_capacity(clients.len());
        clients.iter().for_each(|client| receivers.push(client));
        receivers
    }

    fn table(&self, kind: Kind) -> &Channels {
        if kind == Kind::Shard { &self.shard_channels } else { &self.channels }
    }

    /// Returns the active channels that match `pattern`, for PUBSUB CHANNELS and SHARDCHANNELS.
    pub fn channels(&self, kind: Kind, pattern: Option<&[u8]>) -> impl Iterator<Item = &[u8]> {
        let wanted = move |name: &&[u8]| pattern.is_none_or(|p| glob::matches(p, name, Case::Sensitive));
        self.table(kind).keys().map(|name| &**name).filter(wanted)
    }

    /// Returns the number of subscribers of a channel, for PUBSUB NUMSUB and SHARDNUMSUB.
    pub fn subscribers(&self, kind: Kind, channel: &[u8]) -> usize {
        self.table(kind).get(channel).map_or(0, ClientQueue::len)
    }

    pub fn channel_count(&self, kind: Kind) -> usize {
        self.table(kind).len()
    }

    /// Returns the number of distinct subscribed patterns, for PUBSUB NUMPAT.
    pub fn pattern_count(&self) -> usize {
        self.patterns.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::ClientId;

    fn client(id: u64) -> ClientRef {
        ClientRef { index: crate::call::ClientIndex(id as u32), id: ClientId(id) }
    }

    #[test]
    fn pubsub_delivers_to_current_channel_and_pattern_subscribers() {
        let (mut table, mut a, mut b) = (PubSub::default(), Subscriptions::default(), Subscriptions::default());
        assert!(table.subscribe(Kind::Channel, client(1), &mut a, b"news"));
        assert!(!table.subscribe(Kind::Channel, client(1), &mut a, b"news"));
        assert!(table.subscribe(Kind::Pattern, client(2), &mut b, b"n*"));
        assert!(table.subscribe(Kind::Pattern, client(1), &mut a, b"x*"));
        assert_eq!(table.receivers(b"news"), [(client(1), None), (client(2), Some(b"n*"[..].into()))]);
        assert!(table.unsubscribe(Kind::Pattern, &mut b, b"n*"));
        table.drop_client(&a);
        assert!(table.is_empty());
    }

    #[test]
    fn pubsub_patterns_keep_subscription_order() {
        let (mut table, mut a, mut b) = (PubSub::default(), Subscriptions::default(), Subscriptions::default());
        for name in [b"n*".as_slice(), b"*", b"news", b"?ews"] {
            assert!(table.subscribe(Kind::Pattern, client(1), &mut a, name));
            assert!(!table.subscribe(Kind::Pattern, client(1), &mut a, name));
        }
        table.subscribe(Kind::Pattern, client(2), &mut b, b"*");
        assert!(table.unsubscribe(Kind::Pattern, &mut a, b"n*"));
        assert!(!table.unsubscribe(Kind::Pattern, &mut a, b"n*"));
        table.subscribe(Kind::Pattern, client(1), &mut a, b"n*");
        assert_eq!(a.names(Kind::Pattern), [b"*".as_slice(), b"news", b"?ews", b"n*"].map(Box::from));
        let seen: Vec<_> = table.receivers(b"news").into_iter().map(|(c, p)| (c.id.0, p.unwrap().to_vec())).collect();
        let expected = [(1, "*"), (2, "*"), (1, "news"), (1, "?ews"), (1, "n*")];
        assert_eq!(seen, expected.map(|(id, pattern)| (id, pattern.as_bytes().to_vec())));
        table.drop_client(&a);
        assert_eq!(table.pattern_count(), 1);
    }

    #[test]
    #[ignore = "slow"]
    fn pubsub_subscribe_and_unsubscribe_scale_to_many_patterns() {
        // With a linear search per pattern, this test would take minutes.
        let (mut table, mut subscriptions) = (PubSub::default(), Subscriptions::default());
        for n in 0..200_000 {
            assert!(table.subscribe(Kind::Pattern, client(1), &mut subscriptions, format!("{n}*").as_bytes()));
        }
        for n in 0..200_000 {
            assert!(table.unsubscribe(Kind::Pattern, &mut subscriptions, format!("{n}*").as_bytes()));
        }
        assert!(table.is_empty() && subscriptions.is_empty());
    }

    #[test]
    #[ignore = "slow"]
    fn pubsub_disconnects_scale_to_many_subscribers() {
        // With a linear search per subscriber, this test would take minutes.
        const COUNT: usize = 100_000;
        for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
            let mut table = PubSub::default();
            let mut all: Vec<_> = (0..COUNT).map(|_| Subscriptions::default()).collect();
            for (id, subscriptions) in (0..).zip(&mut all) {
                table.subscribe(kind, client(id), subscriptions, b"news");
            }
            (1..COUNT).for_each(|n| table.drop_client(&all[n * 7919 % COUNT]));
            let left = table.receivers(b"news").into_iter().map(|(client, _)| client);
            assert!(left.chain(table.shard_receivers(b"news")).eq([client(0)]));
        }
    }

    #[test]
    fn pubsub_shard_channels_have_separate_namespace() {
        let (mut table, mut subscriptions) = (PubSub::default(), Subscriptions::default());
        table.subscribe(Kind::Pattern, client(1), &mut subscriptions, b"*");
        table.subscribe(Kind::Channel, client(1), &mut subscriptions, b"news");
        assert_eq!(table.shard_receivers(b"news"), []);
        assert!(table.subscribe(Kind::Shard, client(1), &mut subscriptions, b"news"));
        assert!(!table.subscribe(Kind::Shard, client(1), &mut subscriptions, b"news"));
        assert_eq!((subscriptions.count(Kind::Shard), subscriptions.count(Kind::Channel)), (1, 2));
        assert_eq!(table.shard_receivers(b"news"), [client(1)]);
        assert!(table.unsubscribe(Kind::Channel, &mut subscriptions, b"news"));
        assert_eq!((table.subscribers(Kind::Shard, b"news"), table.subscribers(Kind::Channel, b"news")), (1, 0));
        table.drop_client(&subscriptions);
        assert_eq!(table.channels(Kind::Shard, None).count(), 0);
    }
}
