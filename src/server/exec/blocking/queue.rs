//! The FIFO queue of clients blocked on one key.

use redstart_base::millis::Millis;
use redstart_store::call::client_queue::{ClientQueue, Ticket};
use redstart_store::call::{ClientRef, DbId, StreamWait, WaitFor};
use redstart_store::keyspace::Keyspace;

use super::type_at;

#[derive(Default)]
pub struct Queue {
    waiters: ClientQueue<Option<Box<StreamWait>>>,
    /// The number of waiters of each kind in `KINDS`.
    counts: [u32; KINDS.len()],
    /// True if the key is already in the list of ready keys.
    pub is_ready: bool,
}

/// The kinds of waiters that a change of their key can unblock.
const KINDS: [WaitFor; 4] = [WaitFor::List, WaitFor::Zset, WaitFor::Stream, WaitFor::Group];

/// Returns true if a blocked command runs again for a key of this type. XREADGROUP always does, so that it fails with
/// an error if its stream is gone.
pub fn is_woken_by(wait_for: WaitFor, key_type: Option<&str>) -> bool {
    wait_for == WaitFor::Group || key_type == Some(wait_for.type_name())
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns true if a key of this type, or a missing key, can unblock any client in this queue.
    pub fn has_waiter_for(&self, key_type: Option<&str>) -> bool {
        KINDS.iter().zip(&self.counts).any(|(kind, count)| *count > 0 && is_woken_by(*kind, key_type))
    }

    pub fn clients(&self) -> impl Iterator<Item = ClientRef> {
        self.waiters.iter()
    }

    fn count_of(&mut self, wait_for: WaitFor) -> Option<&mut u32> {
        KINDS.iter().position(|kind| *kind == wait_for).map(|at| &mut self.counts[at])
    }

    /// Appends a blocked client to the queue. Returns false if the client is already queued because its command names
    /// the key twice.
    pub fn join(&mut self, ticket: Ticket, client_ref: ClientRef, wait_for: WaitFor, wait: Option<StreamWait>) -> bool {
        let is_new = self.waiters.push(ticket, client_ref, wait.map(Box::new));
        if is_new && let Some(count) = self.count_of(wait_for) {
            *count += 1;
        }
        is_new
    }

    pub fn leave(&mut self, ticket: Ticket, wait_for: WaitFor) {
        if self.waiters.remove(ticket)
            && let Some(count) = self.count_of(wait_for)
        {
            *count -= 1;
        }
    }

    /// Returns the first client from the ticket `from` on that the key may unblock. Thousands of clients can remain
    /// after the last element has been taken, and their commands must not all run again.
    pub fn next_to_serve(
        &mut self,
        ks: &mut Keyspace,
        (db, key): (DbId, &[u8]),
        now: Millis,
        from: Ticket,
    ) -> Option<(Ticket, ClientRef)> {
        let key_type = type_at(ks, now, db, key);
        if !self.has_waiter_for(key_type) {
            return None;
        }
        let mut waiters = self.waiters.iter_from(from).map(|(waiter, wait)| (waiter, wait.as_deref_mut()));
        if key_type == Some(WaitFor::Stream.type_name()) {
            ks.first_ready_reader(db, key, now, waiters)
        } else {
            waiters.next().map(|(waiter, _)| waiter)
        }
    }
}
