//! [`Prefixes`]: clients that track every key starting with one of their prefixes (BCAST).
//!
//! Modified keys are collected per prefix, along with the client that modified them, until the end of the event loop
//! iteration. They are then returned as one message per prefix. The caller applies NOLOOP and the ACL.
//!
//! Invariants: a prefix without clients is not in the table. A key needs one lookup per distinct prefix length,
//! regardless of the number of prefixes.
//!
//! Counterpart in C Redis: `PrefixTable`, `bcastState`.

use std::collections::{BTreeMap, BTreeSet};

use crate::call::{ClientId, ClientRef, DbId};

#[derive(Default)]
pub struct Prefixes {
    prefixes: BTreeMap<Box<[u8]>, Prefix>,
    /// The number of prefixes of each length.
    lengths: BTreeMap<usize, usize>,
    /// The prefixes that have modified keys waiting to be broadcast.
    pending: BTreeSet<Box<[u8]>>,
}

#[derive(Default)]
struct Prefix {
    clients: BTreeSet<ClientRef>,
    keys: BTreeMap<Box<[u8]>, Change>,
}

/// The modifications of the keys with one name, since the last broadcast.
pub struct Change {
    /// The client that made the modifications, if exactly one client did.
    pub by: Option<ClientId>,
    db: DbId,
    /// The further databases with such a key. They are separate from `db`, so that the usual case does not allocate.
    other_dbs: Vec<DbId>,
}

impl Change {
    /// Returns the databases in which a key of this name was modified.
    pub fn databases(&self) -> impl Iterator<Item = DbId> {
        std::iter::once(self.db).chain(self.other_dbs.iter().copied())
    }
}

/// The modified keys of one prefix and the clients that track the prefix.
pub struct Broadcast {
    pub clients: Vec<ClientRef>,
    pub keys: BTreeMap<Box<[u8]>, Change>,
}

impl Prefixes {
    pub fn len(&self) -> usize {
        self.prefixes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    pub fn add(&mut self, prefix: &[u8], client: ClientRef) {
        if !self.prefixes.contains_key(prefix) {
            *self.lengths.entry(prefix.len()).or_default() += 1;
        }
        self.prefixes.entry(prefix.into()).or_default().clients.insert(client);
    }

    pub fn remove(&mut self, prefix: &[u8], client: ClientRef) {
        let Some(state) = self.prefixes.get_mut(prefix) else { return };
        state.clients.remove(&client);
        if !state.clients.is_empty() {
            return;
        }
        self.prefixes.remove(prefix);
        self.pending.remove(prefix);
        if let Some(count) = self.lengths.get_mut(&prefix.len()) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&prefix.len());
            }
        }
    }

    /// Records that `key` was modified in `db`, optionally by the client `by`.
    pub fn record_change(&mut self, db: DbId, key: &[u8], by: Option<ClientId>) {
        for length in self.lengths.keys().take_while(|length| **length <= key.len()) {
            let prefix = &key[..*length];
            if let Some(state) = self.prefixes.get_mut(prefix) {
                if state.keys.is_empty() {
                    self.pending.insert(prefix.into());
                }
                let change = state.keys.entry(key.into()).or_insert(Change { by, db, other_dbs: Vec::new() });
                // A key modified by several clients is attributed to none, so NOLOOP does not suppress it.
                if change.by != by {
                    change.by = None;
                }
                if change.db != db && !change.other_dbs.contains(&db) {
                    change.other_dbs.push(db);
                }
            }
        }
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Removes and returns the pending invalidation broadcasts, ordered by prefix.
    pub fn take_pending(&mut self) -> Vec<Broadcast> {
        let mut messages = Vec::new();
        for prefix in std::mem::take(&mut self.pending) {
            if let Some(state) = self.prefixes.get_mut(&prefix) {
                let clients = state.clients.iter().copied().collect();
                messages.push(Broadcast { clients, keys: std::mem::take(&mut state.keys) });
            }
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(n: u64) -> ClientRef {
        ClientRef { index: crate::call::ClientIndex(n as u32), id: ClientId(n) }
    }

    #[test]
    fn bcast_collects_keys_under_every_matching_prefix() {
        let mut table = Prefixes::default();
        table.add(b"", client(1));
        table.add(b"a:", client(2));
        table.add(b"a:", client(3));
        table.add(b"b:", client(2));
        for (key, by) in [("a:2", Some(ClientId(9))), ("a:1", None), ("a", None), ("a:2", None)] {
            table.record_change(DbId(0), key.as_bytes(), by);
        }
        let broadcasts: Vec<_> = table
            .take_pending()
            .into_iter()
            .map(|b| {
                let keys: Vec<_> =
                    b.keys.into_iter().map(|(k, change)| (String::from_utf8(k.into()).unwrap(), change.by)).collect();
                (b.clients.iter().map(|c| c.id.0).collect::<Vec<_>>(), keys)
            })
            .collect();
        let key = |name: &str| (name.to_owned(), None);
        let expected = [(vec![1], vec![key("a"), key("a:1"), key("a:2")]), (vec![2, 3], vec![key("a:1"), key("a:2")])];
        assert_eq!(broadcasts, expected);
        assert!(!table.has_pending() && table.take_pending().is_empty());
    }

    #[test]
    fn bcast_prefix_is_removed_with_its_last_client() {
        let mut table = Prefixes::default();
        table.add(b"a", client(1));
        table.add(b"a", client(2));
        table.record_change(DbId(0), b"abc", None);
        table.remove(b"a", client(1));
        assert_eq!((table.len(), table.has_pending()), (1, true));
        table.remove(b"a", client(2));
        assert!(table.is_empty() && !table.has_pending() && table.lengths.is_empty());
        table.record_change(DbId(0), b"abc", None);
        assert!(!table.has_pending());
    }
}
