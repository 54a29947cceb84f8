//! Active expiry of the keys that clients of a writable replica have given a TTL.
//!
//! These TTLs exist only on the replica, so it tracks the keys and deletes them when they expire. The master's own keys
//! are deleted through the replication stream.
//!
//! Invariants: a replica without local writes tracks nothing. A tracked key may have been changed or deleted by the
//! master since.
//!
//! Counterpart in C Redis: `slaveKeysWithExpire`, `rememberSlaveKeyWithExpire`, `expireSlaveKeys`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;
use redstart_os::sys::bio::{Bio, Job};
use redstart_store::call::effects::Touched;
use redstart_store::call::{DbId, Effects};
use redstart_store::config::Config;

use crate::Server;
use crate::replication::Replication;

type Name = (DbId, Box<[u8]>);

#[derive(Debug, Default)]
pub struct LocalExpires {
    expiry_of: BTreeMap<Name, Millis>,
    by_expiry: BTreeSet<(Millis, Name)>,
}

impl LocalExpires {
    pub fn len(&self) -> usize {
        self.expiry_of.len()
    }

    pub fn is_empty(&self) -> bool {
        self.expiry_of.is_empty()
    }

    /// Stops tracking all keys. The records are freed on the background thread, because each has its own allocations.
    pub fn clear(&mut self, bio: &Bio) {
        if !self.is_empty() {
            bio.submit(Job::Drop { value: Box::new(std::mem::take(self)), objects: 1, bytes: 0 });
        }
    }

    /// Returns the earliest time at which a key written on this replica counts as expired.
    pub fn next_expiry(&self) -> Option<Millis> {
        self.by_expiry.first().map(|(at, _)| Millis(at.0.saturating_add(1)))
    }

    /// Records the expire time of a key written on this replica, or stops tracking the key if it has no expire time.
    fn update(&mut self, name: Name, expiry: Option<Millis>) {
        let old = match expiry {
            Some(at) => self.expiry_of.insert(name.clone(), at),
            None => self.expiry_of.remove(&name),
        };
        if old == expiry {
            return;
        }
        if let Some(at) = old {
            self.by_expiry.remove(&(at, name.clone()));
        }
        self.by_expiry.extend(expiry.map(|at| (at, name)));
    }

    fn pop_expired(&mut self, now: Millis) -> Option<Name> {
        self.next_expiry().filter(|at| *at <= now)?;
        let (_, name) = self.by_expiry.pop_first()?;
        self.expiry_of.remove(&name);
        Some(name)
    }
}

impl Replication {
    /// Returns true if clients may change the data of this replica.
    pub fn is_writable_replica(&self, config: &Config) -> bool {
        self.is_replica() && !config.is_read_only_as_replica()
    }
}

impl Server {
    /// Records the TTLs of keys that a client of a writable replica has changed.
    pub(crate) fn record_local_expires(&mut self, touched: &[Touched]) {
        for Touched { db, key, .. } in touched {
            let entries = &self.ks.db(*db).entries;
            let expiry = entries.get(entries.hash(key), key).and_then(|entry| entry.expires_at());
            if expiry.is_some() || !self.replication.local_expires.is_empty() {
                self.replication.local_expires.update((*db, key.clone()), expiry);
            }
        }
    }

    /// Deletes up to `budget` expired keys. Returns true if there may be more.
    pub(crate) fn expire_local_keys(&mut self, budget: usize, fx: &mut Effects) -> bool {
        let now = self.clock.now();
        for _ in 0..budget {
            let Some(name) = self.replication.local_expires.pop_expired(now) else { return false };
            if let Some(extended) = self.ks.expire_one(name.0, &name.1, now, fx) {
                self.replication.local_expires.update(name, Some(extended));
            }
        }
        true
    }
}
