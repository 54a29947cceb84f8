//! Pub/Sub subscription tables.
//!
//! Maps channels and patterns to their subscribers, and finds the receivers of a message together with the pattern that
//! matched. Clients are identified by [`ClientRef`], and the caller writes the messages.
//!
//! Invariants: a channel or pattern without subscribers is not in the tables.
//!
//! Counterpart in C Redis: `pubsub.c`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::base::glob::{self, Case};
use crate::call::ClientRef;

type Channels = HashMap<Box<[u8]>, Vec<ClientRef>>;

/// A map from names to values that iterates in insertion order. Lookup, insertion and removal do not scan the entries.
#[derive(Debug)]
struct InsertionOrderMap<T> {
    positions: HashMap<Box<[u8]>, u64>,
    entries: BTreeMap<u64, (Box<[u8]>, T)>,
    next: u64,
}

impl<T> Default for InsertionOrderMap<T> {
    fn default() -> InsertionOrderMap<T> {
        InsertionOrderMap { positions: HashMap::new(), entries: BTreeMap::new(), next: 0 }
    }
}

impl<T: Default> InsertionOrderMap<T> {
    fn len(&self) -> usize {
        self.entries.len()
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &T)> {
        self.entries.values().map(|(name, value)| (&**name, value))
    }

    fn contains(&self, name: &[u8]) -> bool {
        self.positions.contains_key(name)
    }

    /// Returns the value for `name`, inserting a default value if there is none.
    fn entry(&mut self, name: &[u8]) -> &mut T {
        let position = *self.positions.entry(name.into()).or_insert_with(|| {
            self.next += 1;
            self.next
        });
        &mut self.entries.entry(position).or_insert_with(|| (name.into(), T::default())).1
    }

    fn get_mut(&mut self, name: &[u8]) -> Option<&mut T> {
        let position = self.positions.get(name)?;
        self.entries.get_mut(position).map(|(_, value)| value)
    }

    /// Removes `name`. Returns false if it was not present.
    fn remove(&mut self, name: &[u8]) -> bool {
        self.positions.remove(name).is_some_and(|position| self.entries.remove(&position).is_some())
    }
}

#[derive(Default)]
pub struct PubSub {
    channels: Channels,
    /// Shard channels, which belong to the cluster slot that their name hashes to. Their namespace is separate from
    /// `channels`.
    shard_channels: Channels,
    /// The patterns in the order of their first subscription, which is also the delivery order.
    patterns: InsertionOrderMap<Vec<ClientRef>>,
    /// The number of clients with at least one subscription of any kind.
    pub clients: usize,
}

/// The subscriptions of one client. Most clients have none.
#[derive(Default, Debug)]
pub struct Subscriptions {
    pub channels: BTreeSet<Box<[u8]>>,
    pub shard_channels: BTreeSet<Box<[u8]>>,
    patterns: InsertionOrderMap<()>,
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
            Kind::Channel => self.channels.iter().cloned().collect(),
            Kind::Shard => self.shard_channels.iter().cloned().collect(),
            Kind::Pattern => self.patterns().map(Box::from).collect(),
        }
    }

    pub fn pattern_count(&self) -> usize {
        self.patterns.len()
    }

    pub fn patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.patterns.iter().map(|(name, ())| name)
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
        let (table, set) = match kind {
            Kind::Channel => (&mut self.channels, &mut subscriptions.channels),
            Kind::Shard => (&mut self.shard_channels, &mut subscriptions.shard_channels),
            Kind::Pattern => return self.subscribe_pattern(client, subscriptions, name),
        };
        if !set.insert(name.into()) {
            return false;
        }
        table.entry(name.into()).or_default().push(client);
        true
    }

    fn subscribe_pattern(&mut self, client: ClientRef, subscriptions: &mut Subscriptions, name: &[u8]) -> bool {
        if subscriptions.patterns.contains(name) {
            return false;
        }
        subscriptions.patterns.entry(name);
        self.patterns.entry(name).push(client);
        true
    }

    /// Removes a subscription. Returns false if the client was not subscribed.
    pub fn unsubscribe(
        &mut self,
        kind: Kind,
        client: ClientRef,
        subscriptions: &mut Subscriptions,
        name: &[u8],
    ) -> bool {
        let was_subscribed = match kind {
            Kind::Channel => subscriptions.channels.remove(name),
            Kind::Shard => subscriptions.shard_channels.remove(name),
            Kind::Pattern => subscriptions.patterns.remove(name),
        };
        if was_subscribed {
            self.remove_subscriber(kind, client, name);
            self.clients -= usize::from(subscriptions.is_empty());
        }
        was_subscribed
    }

    /// Removes all subscriptions of a disconnecting client from the tables.
    pub fn drop_client(&mut self, client: ClientRef, subscriptions: &Subscriptions) {
        self.clients -= usize::from(!subscriptions.is_empty());
        subscriptions.channels.iter().for_each(|name| self.remove_subscriber(Kind::Channel, client, name));
        subscriptions.shard_channels.iter().for_each(|name| self.remove_subscriber(Kind::Shard, client, name));
        subscriptions.patterns().for_each(|name| self.remove_subscriber(Kind::Pattern, client, name));
    }

    fn remove_subscriber(&mut self, kind: Kind, client: ClientRef, name: &[u8]) {
        let table = match kind {
            Kind::Channel => &mut self.channels,
            Kind::Shard => &mut self.shard_channels,
            Kind::Pattern => {
                let Some(clients) = self.patterns.get_mut(name) else { return };
                clients.retain(|c| *c != client);
                if clients.is_empty() {
                    self.patterns.remove(name);
                }
                return;
            }
        };
        if let Some(clients) = table.get_mut(name) {
            clients.retain(|c| *c != client);
            if clients.is_empty() {
                table.remove(name);
            }
        }
    }

    /// Calls `deliver` for each receiver of a message: first the channel's subscribers, then the subscribers of each
    /// matching pattern, along with that pattern. Returns the number of deliveries.
    pub fn receivers(&self, channel: &[u8], mut deliver: impl FnMut(ClientRef, Option<&[u8]>)) -> usize {
        let mut count = 0;
        for client in self.channels.get(channel).into_iter().flatten() {
            deliver(*client, None);
            count += 1;
        }
        for (pattern, clients) in self.patterns.iter() {
            if glob::matches(pattern, channel, Case::Sensitive) {
                clients.iter().for_each(|client| deliver(*client, Some(pattern)));
                count += clients.len();
            }
        }
        count
    }

    /// Returns the subscribers of a shard channel.
    pub fn shard_receivers(&self, channel: &[u8]) -> &[ClientRef] {
        self.shard_channels.get(channel).map_or(&[], Vec::as_slice)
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
        self.table(kind).get(channel).map_or(0, Vec::len)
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
        let mut seen = vec![];
        let count = table.receivers(b"news", |c, p| seen.push((c.id.0, p.map(<[u8]>::to_vec))));
        assert_eq!((count, seen), (2, vec![(1, None), (2, Some(b"n*".to_vec()))]));
        assert!(table.unsubscribe(Kind::Pattern, client(2), &mut b, b"n*"));
        table.drop_client(client(1), &a);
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
        assert!(table.unsubscribe(Kind::Pattern, client(1), &mut a, b"n*"));
        assert!(!table.unsubscribe(Kind::Pattern, client(1), &mut a, b"n*"));
        table.subscribe(Kind::Pattern, client(1), &mut a, b"n*");
        assert_eq!(a.names(Kind::Pattern), [b"*".as_slice(), b"news", b"?ews", b"n*"].map(Box::from));
        let mut seen = vec![];
        table.receivers(b"news", |c, p| seen.push((c.id.0, p.unwrap().to_vec())));
        let expected = [(1, "*"), (2, "*"), (1, "news"), (1, "?ews"), (1, "n*")];
        assert_eq!(seen, expected.map(|(id, pattern)| (id, pattern.as_bytes().to_vec())));
        table.drop_client(client(1), &a);
        assert_eq!(table.pattern_count(), 1);
    }

    #[test]
    fn pubsub_subscribe_and_unsubscribe_scale_to_many_patterns() {
        // With a linear search per pattern, this test would take minutes.
        let (mut table, mut subscriptions) = (PubSub::default(), Subscriptions::default());
        for step in [PubSub::subscribe, PubSub::unsubscribe] {
            for n in 0..200_000 {
                assert!(step(&mut table, Kind::Pattern, client(1), &mut subscriptions, format!("{n}*").as_bytes()));
            }
        }
        assert!(table.is_empty() && subscriptions.is_empty());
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
        assert!(table.unsubscribe(Kind::Channel, client(1), &mut subscriptions, b"news"));
        assert_eq!((table.subscribers(Kind::Shard, b"news"), table.subscribers(Kind::Channel, b"news")), (1, 0));
        table.drop_client(client(1), &subscriptions);
        assert_eq!(table.channels(Kind::Shard, None).count(), 0);
    }
}
