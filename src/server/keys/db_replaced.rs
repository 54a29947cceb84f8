//! Notifies watching, blocked and tracking clients when a database's contents are replaced by SWAPDB or a full sync.
//!
//! Counterpart in C Redis: `scanDatabaseForReadyKeys`, `touchAllWatchedKeysInDb`.

use redstart_store::call::DbId;

use crate::Server;

impl Server {
    /// Signals watching and blocked clients that the whole dataset was replaced. Watched keys that exist count as
    /// modified, and every key with blocked clients may be ready.
    pub fn signal_dataset_replaced(&mut self) {
        for db in (0..self.ks.dbs().len()).map(|i| DbId(i as u32)) {
            for key in self.existing_watched_keys(db) {
                self.touch_watchers(db, &key);
            }
            self.blocking.signal_database_replaced(&self.ks, db);
        }
        self.serve_blocked();
    }

    /// Handles SWAPDB. Watched keys in both databases may have changed, keys with blocked clients may have appeared or
    /// vanished, and client-side caches are invalid.
    pub fn databases_swapped(&mut self, first: DbId, second: DbId) {
        self.invalidate_everything();
        self.watched_keys_replaced(first, second);
        self.watched_keys_replaced(second, first);
        self.blocking.signal_database_replaced(&self.ks, first);
        self.blocking.signal_database_replaced(&self.ks, second);
    }
}
