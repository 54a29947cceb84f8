//! The client table and its work queues.
//!
//! `Clients` allocates indexes and ids, looks up clients, and queues the clients that have pending writes or reads or
//! must be closed.
//!
//! Invariants: ids are never reused. A queued client may have been freed in the meantime, so code that drains a queue
//! must check it. Clients are freed only in `before_sleep`.
//!
//! Counterpart in C Redis: `server.clients`, `clients_pending_write`, `clients_to_close`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut};

use redstart_os::net::Stream;
use redstart_store::call::{ClientId, ClientIndex, ClientRef};
use slab::Slab;

use super::{Client, ClientsCron, Flags};

#[derive(Default)]
pub struct Clients {
    table: Slab<Box<Client>>,
    /// Maps client ids to indexes in the client table. Fake clients are not included.
    index_of: BTreeMap<ClientId, ClientIndex>,
    last_id: u64,
    to_write: Vec<ClientIndex>,
    to_read: VecDeque<ClientIndex>,
    to_close: Vec<ClientIndex>,
    /// Number of clients blocked on keys, replicas, the disk, a pause or a shutdown.
    blocked: usize,
    /// Sum of `Client::accounted_memory` over all clients, in bytes.
    memory: usize,
    /// Limit on the total memory of all clients in bytes, or 0 for no limit.
    pub memory_limit: usize,
    pub cron: ClientsCron,
}

impl Clients {
    pub fn next_id(&mut self) -> ClientId {
        self.last_id += 1;
        ClientId(self.last_id)
    }

    pub fn insert(&mut self, client: Client) -> ClientIndex {
        self.memory += client.accounted_memory;
        if client.id != ClientId(0) {
            self.index_of.insert(client.id, self.vacant_index());
        }
        ClientIndex(self.table.insert(Box::new(client)) as u32)
    }

    /// Inserts a temporary fake client for commands that come from no connection. It has id 0, which denotes the server
    /// itself.
    pub fn insert_fake_client(&mut self) -> ClientRef {
        let mut client = Client::new(ClientId(0), Stream::null(), mio::Token(usize::MAX), 0);
        client.flags.insert(Flags::AUTHENTICATED);
        client.executing = true;
        let client_index = self.insert(client);
        self[client_index].reference(client_index)
    }

    /// Returns the index in the client table that the next inserted client will get.
    pub fn vacant_index(&self) -> ClientIndex {
        ClientIndex(self.table.vacant_key() as u32)
    }

    pub fn remove(&mut self, client_index: ClientIndex) -> Box<Client> {
        self.set_accounted_memory(client_index, 0);
        self.index_of.remove(&self.table[client_index.0 as usize].id);
        self.table.remove(client_index.0 as usize)
    }

    /// Returns the number of entries in the client table, including vacant ones.
    pub fn capacity(&self) -> usize {
        self.table.capacity()
    }

    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Records a client's memory usage. A closing client counts as 0.
    pub fn set_accounted_memory(&mut self, client_index: ClientIndex, bytes: usize) {
        let client = &mut self.table[client_index.0 as usize];
        let bytes = if client.flags.contains(Flags::CLOSE_ASAP) { 0 } else { bytes };
        self.memory = self.memory - client.accounted_memory + bytes;
        client.accounted_memory = bytes;
    }

    #[inline]
    pub fn over_memory_limit(&self) -> bool {
        self.memory_limit != 0 && self.memory >= self.memory_limit
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn get(&self, client_index: ClientIndex) -> Option<&Client> {
        self.table.get(client_index.0 as usize).map(|c| &**c)
    }

    pub fn get_mut(&mut self, client_index: ClientIndex) -> Option<&mut Client> {
        self.table.get_mut(client_index.0 as usize).map(|c| &mut **c)
    }

    /// Returns the referenced client if it still exists and is not closing. Callers skip a closing client as if it were
    /// already gone.
    pub fn find(&mut self, reference: ClientRef) -> Option<&mut Client> {
        self.find_any(reference).filter(|c| !c.flags.contains(Flags::CLOSE_ASAP))
    }

    /// Like `find`, but also returns a closing client. Used to clean up per-client state.
    pub fn find_any(&mut self, reference: ClientRef) -> Option<&mut Client> {
        self.get_mut(reference.index).filter(|c| c.id == reference.id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClientIndex, &Client)> {
        self.table.iter().map(|(key, client)| (ClientIndex(key as u32), &**client))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Client> {
        self.table.iter_mut().map(|(_, client)| &mut **client)
    }

    /// Iterates over the clients that are neither closing nor fake.
    pub fn open(&self) -> impl Iterator<Item = (ClientIndex, &Client)> {
        self.iter().filter(|(_, client)| client.is_open())
    }

    pub fn open_count(&self) -> usize {
        self.table.len() - self.to_close.len()
    }

    pub fn by_id(&self, id: ClientId) -> Option<ClientIndex> {
        self.index_of
            .get(&id)
            .copied()
            .filter(|client_index| !self.table[client_index.0 as usize].flags.contains(Flags::CLOSE_ASAP))
    }

    /// Marks a client as blocked. Its input is not processed until `Clients::unpark`.
    pub fn park(&mut self, client_index: ClientIndex) {
        self.table[client_index.0 as usize].flags.insert(Flags::BLOCKED);
        self.blocked += 1;
    }

    /// Returns the number of blocked clients.
    pub fn parked(&self) -> usize {
        self.blocked
    }

    pub fn unpark(&mut self, client_index: ClientIndex) {
        self.table[client_index.0 as usize].flags.remove(Flags::BLOCKED);
        self.blocked -= 1;
        if self.table[client_index.0 as usize].deferred.is_some() {
            self.schedule_read(client_index);
        }
    }

    /// Queues a client so that its replies are written before the event loop sleeps.
    #[inline]
    pub fn schedule_write(&mut self, client_index: ClientIndex) {
        let client = &mut self.table[client_index.0 as usize];
        if !client.flags.intersects(Flags::WRITE_PENDING | Flags::CANNOT_WRITE | Flags::CLOSE_ASAP) {
            client.flags.insert(Flags::WRITE_PENDING);
            self.to_write.push(client_index);
        }
    }

    /// Queues a client for another read, because its socket may have more data.
    pub fn schedule_read(&mut self, client_index: ClientIndex) {
        let client = &mut self.table[client_index.0 as usize];
        if !client.flags.intersects(Flags::READ_PENDING | Flags::CLOSE_ASAP) {
            client.flags.insert(Flags::READ_PENDING);
            self.to_read.push_back(client_index);
        }
    }

    /// Schedules a client to be freed before the event loop sleeps.
    pub fn close_asap(&mut self, client_index: ClientIndex) {
        let client = &mut self.table[client_index.0 as usize];
        if !client.flags.contains(Flags::CLOSE_ASAP) {
            client.flags.insert(Flags::CLOSE_ASAP);
            self.to_close.push(client_index);
            self.set_accounted_memory(client_index, 0);
        }
    }

    /// Returns the length of the queue of clients with pending writes.
    pub fn writers(&self) -> usize {
        self.to_write.len()
    }

    fn take_writers(&mut self) -> Vec<ClientIndex> {
        std::mem::take(&mut self.to_write)
    }

    /// Takes the queue of clients with pending writes, without duplicates and with replicas first.
    ///
    /// A client is queued twice if its output was written early and it then got more output. The duplicate would give
    /// it an extra write in every event loop iteration. Replicas come first in case the master dies while draining the
    /// queue: it has then already tried to send them every write that it acknowledged.
    pub fn take_writers_in_order(&mut self) -> Vec<ClientIndex> {
        let (mut writers, mut has_replica) = (self.take_writers(), false);
        writers.retain(|client_index| {
            let Some(client) = self.table.get_mut(client_index.0 as usize).filter(|client| client.is_write_pending())
            else {
                return false;
            };
            client.flags.remove(Flags::WRITE_PENDING);
            has_replica |= client.flags.contains(Flags::REPLICA);
            true
        });
        if has_replica {
            writers.sort_by_key(|client_index| !self.table[client_index.0 as usize].flags.contains(Flags::REPLICA));
        }
        writers
    }

    /// Gives the drained write queue back, so that its allocation is reused.
    pub fn return_writers(&mut self, mut list: Vec<ClientIndex>) {
        list.clear();
        if self.to_write.is_empty() {
            self.to_write = list;
        }
    }

    pub fn take_closing(&mut self) -> Vec<ClientIndex> {
        std::mem::take(&mut self.to_close)
    }

    pub fn closing(&self) -> &[ClientIndex] {
        &self.to_close
    }

    /// Puts a client that cannot be freed yet back into the queue of clients to close.
    pub fn close_later(&mut self, client_index: ClientIndex) {
        self.to_close.push(client_index);
    }

    /// Pops the next client from the queue of clients whose sockets may have more data.
    pub fn next_reader(&mut self) -> Option<ClientIndex> {
        let client_index = self.to_read.pop_front()?;
        if let Some(client) = self.get_mut(client_index) {
            client.flags.remove(Flags::READ_PENDING);
        }
        Some(client_index)
    }

    pub fn readers(&self) -> usize {
        self.to_read.len()
    }

    /// Returns true if there is queued work, so the event loop must not sleep.
    pub fn busy(&self) -> bool {
        !self.to_read.is_empty() || !self.to_write.is_empty() || !self.to_close.is_empty()
    }
}

impl Client {
    /// Returns true if the client is neither closing nor fake.
    pub fn is_open(&self) -> bool {
        !self.flags.contains(Flags::CLOSE_ASAP) && self.id != ClientId(0)
    }
}

impl Index<ClientIndex> for Clients {
    type Output = Client;
    #[inline]
    fn index(&self, client_index: ClientIndex) -> &Client {
        &self.table[client_index.0 as usize]
    }
}

impl IndexMut<ClientIndex> for Clients {
    #[inline]
    fn index_mut(&mut self, client_index: ClientIndex) -> &mut Client {
        &mut self.table[client_index.0 as usize]
    }
}

#[cfg(test)]
mod tests {
    use redstart_os::net::Stream;

    use super::*;

    #[test]
    fn write_queue_is_deduplicated_and_puts_replicas_first() {
        let mut clients = Clients::default();
        for client_index in (0..4).map(ClientIndex) {
            let id = clients.next_id();
            assert_eq!(clients.insert(Client::new(id, Stream::null(), mio::Token(0), 0)), client_index);
            clients.schedule_write(client_index);
        }
        clients[ClientIndex(2)].flags.insert(Flags::REPLICA);
        // The output of clients 1 and 2 is written before the queue is drained. Client 2, the replica, then gets more
        // output.
        [1, 2]
            .map(ClientIndex)
            .into_iter()
            .for_each(|client_index| clients[client_index].flags.remove(Flags::WRITE_PENDING));
        clients.schedule_write(ClientIndex(2));
        assert_eq!(clients.take_writers_in_order(), [2, 0, 3].map(ClientIndex));
    }
}
