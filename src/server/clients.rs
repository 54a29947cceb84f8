//! [`Clients`]: all connections, and the queues of what must be done for them.
//!
//! *Duty:* hand out slots and ids, find clients, remember who has replies to write, bytes to read, or must go.
//! *Does not know:* what is written or read. *Invariants:* an id is never used twice; a slot named in a queue may
//! have been freed since, so whoever drains a queue checks; clients are freed in `before_sleep` only.
//! *Counterpart in C Redis:* `server.clients`, `clients_pending_write`, `clients_to_close`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut};

use slab::Slab;

use super::client::{Client, ClientsCron, Flags};
use crate::call::{ClientId, ClientRef};
use crate::net::Stream;

#[derive(Default)]
pub struct Clients {
    slots: Slab<Box<Client>>,
    /// Of all but the stand-ins.
    slot_of: BTreeMap<ClientId, u32>,
    last_id: u64,
    to_write: Vec<u32>,
    to_read: VecDeque<u32>,
    to_close: Vec<u32>,
    /// Clients that wait: for keys, for replicas or the disk, for the end of a pause or of the server.
    blocked: usize,
    /// Bytes of all clients, as far as they have been counted; see [`Client::counted`].
    memory: usize,
    /// What all together may take; 0 is no limit.
    pub memory_limit: usize,
    pub cron: ClientsCron,
}

impl Clients {
    pub fn next_id(&mut self) -> ClientId {
        self.last_id += 1;
        ClientId(self.last_id)
    }

    pub fn insert(&mut self, client: Client) -> usize {
        self.memory += client.accounted_memory;
        if client.id != ClientId(0) {
            self.slot_of.insert(client.id, self.vacant_slot() as u32);
        }
        self.slots.insert(Box::new(client))
    }

    /// Somebody whose commands come from no connection, for as long as they run. Its id is that of the server itself.
    pub fn insert_fake_client(&mut self) -> ClientRef {
        let mut client = Client::new(ClientId(0), Stream::null(), mio::Token(usize::MAX), 0);
        client.flags.set(Flags::AUTHENTICATED);
        client.executing = true;
        let slot = self.insert(client);
        self[slot].reference(slot)
    }

    /// The slot that the next insert will take.
    pub fn vacant_slot(&self) -> usize {
        self.slots.vacant_key()
    }

    pub fn remove(&mut self, slot: usize) -> Box<Client> {
        self.set_accounted_memory(slot, 0);
        self.slot_of.remove(&self.slots[slot].id);
        self.slots.remove(slot)
    }

    /// Slots there are, free ones included.
    pub fn slot_count(&self) -> usize {
        self.slots.capacity()
    }

    pub fn memory(&self) -> usize {
        self.memory
    }

    /// A client takes so many bytes now. One that is about to be closed counts no more.
    pub fn set_accounted_memory(&mut self, slot: usize, bytes: usize) {
        let client = &mut self.slots[slot];
        let bytes = if client.flags.has(Flags::CLOSE_ASAP) { 0 } else { bytes };
        self.memory = self.memory - client.accounted_memory + bytes;
        client.accounted_memory = bytes;
    }

    #[inline]
    pub fn over_memory_limit(&self) -> bool {
        self.memory_limit != 0 && self.memory >= self.memory_limit
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn get(&self, slot: usize) -> Option<&Client> {
        self.slots.get(slot).map(|c| &**c)
    }

    pub fn get_mut(&mut self, slot: usize) -> Option<&mut Client> {
        self.slots.get_mut(slot).map(|c| &mut **c)
    }

    /// The client that `reference` means, if it is still there. One that is about to be freed is gone for everybody
    /// who asks: it gets nothing, and whoever stands behind it is next.
    pub fn find(&mut self, reference: ClientRef) -> Option<&mut Client> {
        self.find_any(reference).filter(|c| !c.flags.has(Flags::CLOSE_ASAP))
    }

    /// The same for whoever keeps something of the client's that must be put in order, whether it goes or not.
    pub fn find_any(&mut self, reference: ClientRef) -> Option<&mut Client> {
        self.get_mut(reference.slot as usize).filter(|c| c.id == reference.id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &Client)> {
        self.slots.iter().map(|(slot, client)| (slot, &**client))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Client> {
        self.slots.iter_mut().map(|(_, client)| &mut **client)
    }

    /// Those that are not about to be freed: for everybody who asks, the others are gone already.
    pub fn open(&self) -> impl Iterator<Item = (usize, &Client)> {
        self.iter().filter(|(_, client)| !client.flags.has(Flags::CLOSE_ASAP) && client.id != ClientId(0))
    }

    pub fn open_count(&self) -> usize {
        self.slots.len() - self.to_close.len()
    }

    pub fn by_id(&self, id: ClientId) -> Option<usize> {
        self.slot_of.get(&id).map(|slot| *slot as usize).filter(|slot| !self.slots[*slot].flags.has(Flags::CLOSE_ASAP))
    }

    /// The client waits, for whatever it may be: nothing that it sends is dealt with until [`Clients::unpark`].
    pub fn park(&mut self, slot: usize) {
        self.slots[slot].flags.set(Flags::BLOCKED);
        self.blocked += 1;
    }

    /// How many wait.
    pub fn parked(&self) -> usize {
        self.blocked
    }

    pub fn unpark(&mut self, slot: usize) {
        self.slots[slot].flags.clear(Flags::BLOCKED);
        self.blocked -= 1;
    }

    /// Has replies: they are written before the loop sleeps.
    #[inline]
    pub fn schedule_write(&mut self, slot: usize) {
        let client = &mut self.slots[slot];
        if !client.flags.has(Flags(Flags::WRITE_PENDING.0 | Flags::WRITE_BLOCKED.0 | Flags::CLOSE_ASAP.0)) {
            client.flags.set(Flags::WRITE_PENDING);
            self.to_write.push(slot as u32);
        }
    }

    /// The socket may hold more than was read.
    pub fn schedule_read(&mut self, slot: usize) {
        let client = &mut self.slots[slot];
        if !client.flags.has(Flags(Flags::READ_PENDING.0 | Flags::CLOSE_ASAP.0)) {
            client.flags.set(Flags::READ_PENDING);
            self.to_read.push_back(slot as u32);
        }
    }

    /// To be freed before the loop sleeps.
    pub fn close_asap(&mut self, slot: usize) {
        let client = &mut self.slots[slot];
        if !client.flags.has(Flags::CLOSE_ASAP) {
            client.flags.set(Flags::CLOSE_ASAP);
            self.to_close.push(slot as u32);
            self.set_accounted_memory(slot, 0);
        }
    }

    /// As [`Clients::wants_write`], for one whose flag is set although no list names it.
    pub fn requeue_write(&mut self, slot: usize) {
        self.to_write.push(slot as u32);
    }

    /// Clients with replies to write.
    pub fn writers(&self) -> usize {
        self.to_write.len()
    }

    pub fn take_writers(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.to_write)
    }

    /// Those that are to be written to now, each once: who was served early and has more stands in the list twice, and
    /// would get one share more with each turn. Replicas come first, so that a master that dies in between has offered them
    /// each change that it has answered.
    pub fn take_writers_in_order(&mut self) -> Vec<u32> {
        let (mut writers, mut has_replica) = (self.take_writers(), false);
        writers.retain(|slot| {
            let Some(client) = self.slots.get_mut(*slot as usize).filter(|client| client.is_write_pending()) else {
                return false;
            };
            client.flags.clear(Flags::WRITE_PENDING);
            has_replica |= client.flags.has(Flags::REPLICA);
            true
        });
        if has_replica {
            writers.sort_by_key(|slot| !self.slots[*slot as usize].flags.has(Flags::REPLICA));
        }
        writers
    }

    /// Gives the emptied list back, so that its memory is used again.
    pub fn return_writers(&mut self, mut list: Vec<u32>) {
        list.clear();
        if self.to_write.is_empty() {
            self.to_write = list;
        }
    }

    pub fn take_closing(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.to_close)
    }

    pub fn closing(&self) -> &[u32] {
        &self.to_close
    }

    /// One that cannot be freed yet is to be freed next time.
    pub fn close_later(&mut self, slot: u32) {
        self.to_close.push(slot);
    }

    /// The next client whose socket may hold more, among the first `n`.
    pub fn next_reader(&mut self) -> Option<usize> {
        let slot = self.to_read.pop_front()? as usize;
        if let Some(client) = self.get_mut(slot) {
            client.flags.clear(Flags::READ_PENDING);
        }
        Some(slot)
    }

    pub fn readers(&self) -> usize {
        self.to_read.len()
    }

    /// Anything left to do that must not wait for an event.
    pub fn busy(&self) -> bool {
        !self.to_read.is_empty() || !self.to_write.is_empty() || !self.to_close.is_empty()
    }
}

impl Index<usize> for Clients {
    type Output = Client;
    #[inline]
    fn index(&self, slot: usize) -> &Client {
        &self.slots[slot]
    }
}

impl IndexMut<usize> for Clients {
    #[inline]
    fn index_mut(&mut self, slot: usize) -> &mut Client {
        &mut self.slots[slot]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Stream;

    #[test]
    fn write_queue_is_deduplicated_and_puts_replicas_first() {
        let mut clients = Clients::default();
        for slot in 0..4 {
            let id = clients.next_id();
            assert_eq!(clients.insert(Client::new(id, Stream::null(), mio::Token(slot), 0)), slot);
            clients.schedule_write(slot);
        }
        clients[2].flags.set(Flags::REPLICA);
        // Two have been written to, and the replica has more.
        [1, 2].into_iter().for_each(|slot| clients[slot].flags.clear(Flags::WRITE_PENDING));
        clients.schedule_write(2);
        assert_eq!(clients.take_writers_in_order(), [2, 0, 3]);
    }
}
