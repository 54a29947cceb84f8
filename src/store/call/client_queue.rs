//! [`ClientQueue`]: the subscribers of a channel, or the clients that are blocked on a key, in order of arrival.
//!
//! Thousands of clients may leave at once and in any order. A client is therefore found by binary search on its ticket
//! and replaced by a tombstone, so that the other entries need not move.
//!
//! Invariants: tickets ascend. At most half of the entries are tombstones, and the first is not.

use std::collections::VecDeque;

use super::{ClientId, ClientIndex, ClientRef};

/// A sequence number that a client gets when it joins a queue. Clients that join later get higher numbers.
pub type Ticket = u64;

/// Holds the fields of a `ClientRef` separately, so that the flag needs no additional space.
struct Entry<T> {
    ticket: Ticket,
    id: ClientId,
    index: ClientIndex,
    is_tombstone: bool,
    data: T,
}

impl<T> Entry<T> {
    fn client(&self) -> Option<ClientRef> {
        (!self.is_tombstone).then_some(ClientRef { index: self.index, id: self.id })
    }
}

/// Holds a `T` with each client.
#[derive(Default)]
pub struct ClientQueue<T = ()> {
    entries: VecDeque<Entry<T>>,
    len: usize,
}

impl<T: Default> ClientQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = ClientRef> {
        self.entries.iter().filter_map(Entry::client)
    }

    /// Appends a client. Returns false if the last entry already has this ticket.
    pub fn push(&mut self, ticket: Ticket, client: ClientRef, data: T) -> bool {
        match self.entries.back() {
            Some(last) if last.ticket == ticket => return false,
            Some(_) => {}
            // Most queues never get a second client.
            None => self.entries.reserve_exact(1),
        }
        self.entries.push_back(Entry { ticket, id: client.id, index: client.index, is_tombstone: false, data });
        self.len += 1;
        true
    }

    /// Removes the client with this ticket. Returns false if there is none.
    pub fn remove(&mut self, ticket: Ticket) -> bool {
        let Ok(at) = self.entries.binary_search_by_key(&ticket, |entry| entry.ticket) else { return false };
        if std::mem::replace(&mut self.entries[at].is_tombstone, true) {
            return false;
        }
        self.entries[at].data = T::default();
        self.len -= 1;
        while self.entries.front().is_some_and(|entry| entry.is_tombstone) {
            self.entries.pop_front();
        }
        if self.entries.len() > 2 * self.len {
            self.entries.retain(|entry| !entry.is_tombstone);
        }
        true
    }

    /// Iterates over the clients whose ticket is at least `ticket`, each with its data.
    pub fn iter_from(&mut self, ticket: Ticket) -> impl Iterator<Item = ((Ticket, ClientRef), &mut T)> {
        let from = self.entries.partition_point(|entry| entry.ticket < ticket);
        self.entries.range_mut(from..).filter_map(|entry| Some(((entry.ticket, entry.client()?), &mut entry.data)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use redstart_base::rng::Rng;

    use super::*;

    #[test]
    fn client_queue_matches_map_model() {
        let (mut queue, mut model, mut rng) = (ClientQueue::default(), BTreeMap::new(), Rng::new(1));
        for ticket in 0..2_000 {
            let client = ClientRef { index: ClientIndex(rng.below(100) as u32), id: ClientId(ticket) };
            assert!(queue.push(ticket, client, ()) && !queue.push(ticket, client, ()));
            model.insert(ticket, client);
            for _ in 0..4 {
                let other = ticket.saturating_sub(rng.below(50));
                assert_eq!(queue.remove(other), model.remove(&other).is_some());
                let first = queue.iter_from(other).next().map(|(first, ())| first);
                assert_eq!(first, model.range(other..).next().map(|(own, client)| (*own, *client)));
            }
            assert!(queue.iter().eq(model.values().copied()));
            assert!(queue.len() == model.len() && queue.entries.len() <= 2 * model.len());
        }
    }
}
