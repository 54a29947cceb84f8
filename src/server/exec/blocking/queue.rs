//! The FIFO queue of clients blocked on one key.

use redstart_store::call::client_queue::{ClientQueue, Ticket};
use redstart_store::call::{ClientRef, WaitFor};

#[derive(Default)]
pub struct Queue {
    waiters: ClientQueue,
    /// Number of XREADGROUP waiters, which must be unblocked when the key is deleted.
    for_groups: usize,
    /// True if the key is already in the list of ready keys.
    pub is_ready: bool,
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns true if any client in this queue must be unblocked when the key is deleted, as for XREADGROUP.
    pub fn unblocks_on_nokey(&self) -> bool {
        self.for_groups > 0
    }

    pub fn clients(&self) -> impl Iterator<Item = ClientRef> {
        self.waiters.iter()
    }

    /// Appends a blocked client to the queue. Returns false if the client is already queued because its command names
    /// the key twice.
    pub fn join(&mut self, ticket: Ticket, client_ref: ClientRef, wait_for: WaitFor) -> bool {
        let is_new = self.waiters.push(ticket, client_ref);
        if is_new {
            self.for_groups += usize::from(wait_for == WaitFor::Group);
        }
        is_new
    }

    pub fn leave(&mut self, ticket: Ticket, wait_for: WaitFor) {
        if self.waiters.remove(ticket) {
            self.for_groups -= usize::from(wait_for == WaitFor::Group);
        }
    }

    /// Returns the first blocked client whose sequence number is at least `ticket`.
    pub fn first_from(&self, ticket: Ticket) -> Option<(Ticket, ClientRef)> {
        self.waiters.first_from(ticket)
    }
}
