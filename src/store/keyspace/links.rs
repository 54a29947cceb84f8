//! Keeps links between values, such as the compaction rules of time series, valid when a key is renamed.
//!
//! Invariants: a link has an effect only while both values name each other's keys. Deleting, replacing or moving a key
//! therefore needs no update. Expire times are ignored here, so that a master and its replicas make the same changes.
//!
//! Counterpart in C Redis: the handler of `rename_to` events in RedisTimeSeries.

use super::Keyspace;
use super::changes::KeyChange;
use crate::call::DbId;
use crate::value::Value;
use crate::value::module::DynValue;

impl Keyspace {
    /// Updates the values that are linked with the key `old`, which has just been renamed to `new`.
    pub(crate) fn rename_links(&mut self, db: DbId, old: &[u8], new: &[u8]) {
        let peers: Option<Vec<Vec<u8>>> =
            self.with_module_value(db, new, |value| value.linked_keys().into_iter().map(Vec::from).collect());
        for peer in peers.unwrap_or_default() {
            let follow = |value: &mut dyn DynValue| {
                let is_mutual = value.linked_keys().contains(&old);
                if is_mutual {
                    // The value that had the new name is gone.
                    value.relink(new, None);
                    value.relink(old, Some(new));
                }
                is_mutual
            };
            if peer != new && self.with_module_value(db, &peer, follow) == Some(true) {
                self.changes.record(db, &peer, KeyChange::Write);
            } else {
                // A one-sided link must not become valid under the new name.
                self.with_module_value(db, new, |value| value.relink(&peer, None));
            }
        }
    }

    fn with_module_value<R>(&mut self, db: DbId, key: &[u8], edit: impl FnOnce(&mut dyn DynValue) -> R) -> Option<R> {
        let entries = &mut self.dbs[db.0 as usize].entries;
        match entries.get_mut(entries.hash(key), key)?.object_mut()? {
            Value::Module(value) => Some(edit(&mut *value.0)),
            _ => None,
        }
    }
}
