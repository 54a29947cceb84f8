//! [`Admission`]: limits the number of this node's queries that the masters work on at the same time.
//!
//! Without a limit, overload would make every query wait in the masters' queues until it times out, with part of its work
//! done. The limit adapts to the time that queries take, with additive increase and multiplicative decrease.

use std::collections::BTreeMap;

use redstart_store::call::ClientRef;

const MIN_LIMIT: usize = 2;
const INITIAL_LIMIT: usize = 8;
const MAX_LIMIT: usize = 64;

pub(super) struct Admission {
    limit: usize,
    /// When each running query was admitted.
    running: BTreeMap<ClientRef, u64>,
    /// The waiting clients by their tickets, which are in the order of arrival, and the reverse map.
    waiting: BTreeMap<u64, ClientRef>,
    tickets: BTreeMap<ClientRef, u64>,
    last_ticket: u64,
}

impl Default for Admission {
    fn default() -> Admission {
        let (running, waiting, tickets) = Default::default();
        Admission { limit: INITIAL_LIMIT, running, waiting, tickets, last_ticket: 0 }
    }
}

impl Admission {
    /// Returns true if the client's query may run. Otherwise it waits until [`Admission::admit_next`] returns it.
    pub(super) fn enter(&mut self, client: ClientRef, now_us: u64) -> bool {
        if self.running.contains_key(&client) {
            return true;
        }
        if self.waiting.is_empty() && self.running.len() < self.limit {
            self.running.insert(client, now_us);
            return true;
        }
        self.last_ticket += 1;
        self.waiting.insert(self.last_ticket, client);
        self.tickets.insert(client, self.last_ticket);
        false
    }

    #[inline]
    pub(super) fn can_admit(&self) -> bool {
        !self.waiting.is_empty() && self.running.len() < self.limit
    }

    /// Admits a waiting query if there is room. `has_closed` returns true if a client has closed its connection.
    pub(super) fn admit_next(&mut self, now_us: u64, has_closed: impl FnOnce(ClientRef) -> bool) -> Option<ClientRef> {
        let oldest = *self.waiting.values().next().filter(|_| self.can_admit())?;
        // If clients time out before their turn, only the newest are likely to read their reply.
        let (_, client) = if has_closed(oldest) { self.waiting.pop_last()? } else { self.waiting.pop_first()? };
        self.tickets.remove(&client);
        self.running.insert(client, now_us);
        Some(client)
    }

    /// Removes a query that has ended. The limit falls if it has run for longer than `target_us`.
    pub(super) fn leave(&mut self, client: ClientRef, now_us: u64, target_us: u64) {
        if let Some(ticket) = self.tickets.remove(&client) {
            self.waiting.remove(&ticket);
        }
        let Some(since_us) = self.running.remove(&client) else { return };
        if now_us.saturating_sub(since_us) > target_us {
            self.limit = MIN_LIMIT.max(self.limit / 2);
        } else if !self.waiting.is_empty() {
            // A limit that is not reached says nothing about a higher one.
            self.limit = MAX_LIMIT.min(self.limit + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use redstart_store::call::ClientIndex;

    use super::*;

    fn client(number: usize) -> ClientRef {
        ClientRef { index: ClientIndex(number as u32), ..ClientRef::default() }
    }

    #[test]
    fn slow_queries_lower_the_limit_and_closed_clients_come_last() {
        let mut admission = Admission::default();
        assert!((0..100).all(|number| admission.enter(client(number), 0) == (number < INITIAL_LIMIT)));
        (0..INITIAL_LIMIT).for_each(|number| admission.leave(client(number), 10, 5));
        assert_eq!(admission.admit_next(10, |_| false), Some(client(INITIAL_LIMIT)));
        assert_eq!(admission.admit_next(10, |_| true), Some(client(99)));
        assert!(!admission.can_admit());
        admission.leave(client(99), 11, 5);
        assert_eq!(std::iter::from_fn(|| admission.admit_next(11, |_| false)).count(), 2);
    }
}
