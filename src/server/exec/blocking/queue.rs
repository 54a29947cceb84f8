//! The FIFO queue of clients blocked on one key.
//!
//! A waiter is found by binary search on its ticket, because a job queue may have thousands of waiters.
//!
//! Invariants: tickets are in ascending order.

use std::collections::VecDeque;

use crate::call::{ClientRef, WaitFor};

/// A sequence number that a client gets when it blocks. Clients that block later get higher numbers.
pub type Ticket = u64;

#[derive(Default)]
pub struct Queue {
    waiters: VecDeque<(Ticket, ClientRef)>,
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
        self.waiters.iter().map(|(_, client_ref)| *client_ref)
    }

    /// Appends a blocked client to the queue. Returns false if the client is already queued because its command names
    /// the key twice.
    pub fn join(&mut self, ticket: Ticket, client_ref: ClientRef, wait_for: WaitFor) -> bool {
        let is_new = self.waiters.back().is_none_or(|(last, _)| *last != ticket);
        if is_new {
            self.waiters.push_back((ticket, client_ref));
            self.for_groups += usize::from(wait_for == WaitFor::Group);
        }
        is_new
    }

    pub fn leave(&mut self, ticket: Ticket, wait_for: WaitFor) {
        if let Ok(index) = self.waiters.binary_search_by_key(&ticket, |(own, _)| *own) {
            self.waiters.remove(index);
            self.for_groups -= usize::from(wait_for == WaitFor::Group);
        }
    }

    /// Returns the first blocked client whose sequence number is at least `ticket`.
    pub fn first_from(&self, ticket: Ticket) -> Option<(Ticket, ClientRef)> {
        self.waiters.get(self.waiters.partition_point(|(own, _)| *own < ticket)).copied()
    }
}
