//! [`Queue`]: who waits for one key, in the order in which they came.
//!
//! *Duty:* find and drop a waiter without a look at the others: a list of jobs may have thousands. *Does not know:* the key.
//! *Invariant:* tickets ascend.

use std::collections::VecDeque;

use crate::call::{ClientRef, WaitFor};

/// The number of a wait: a later one has a higher one.
pub type Ticket = u64;

#[derive(Default)]
pub struct Queue {
    waiters: VecDeque<(Ticket, ClientRef)>,
    /// Waits that end when the key goes.
    for_groups: usize,
    /// The key is among those that are to be served.
    pub is_ready: bool,
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Whether it concerns somebody that the key is not there.
    pub fn unblocks_on_nokey(&self) -> bool {
        self.for_groups > 0
    }

    pub fn clients(&self) -> impl Iterator<Item = ClientRef> {
        self.waiters.iter().map(|(_, client_ref)| *client_ref)
    }

    /// `false`: this wait is here already, as it names the key twice.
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

    /// The first wait with this ticket or a higher one.
    pub fn first_from(&self, ticket: Ticket) -> Option<(Ticket, ClientRef)> {
        self.waiters.get(self.waiters.partition_point(|(own, _)| *own < ticket)).copied()
    }
}
