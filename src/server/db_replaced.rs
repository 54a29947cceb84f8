//! Databases that have got other contents as a whole: by SWAPDB, or with a data set from a master.
//!
//! *Duty:* tell those who watch keys in them, wait for some or keep copies. *Does not know:* how the contents came.
//! *Counterpart in C Redis:* `scanDatabaseForReadyKeys`, `touchAllWatchedKeysInDb`.

use super::Server;
use crate::call::DbId;

impl Server {
    /// The whole data set was replaced: each key that somebody waits for may be there now, and who watches one that is
    /// there has not seen this one.
    pub fn signal_dataset_replaced(&mut self) {
        let dbs: Vec<DbId> = (0..self.ks.dbs.len()).map(|i| DbId(i as u32)).collect();
        for db in &dbs {
            let keys: Vec<Box<[u8]>> = self.watch.keys_in(*db).map(Box::from).collect();
            for key in keys {
                if self.key_exists(*db, &key) {
                    self.touch_watchers(*db, &key);
                }
            }
        }
        for (db, key) in self.blocking.blocked_keys_in(&dbs) {
            self.blocking.signal_key_ready(db, &key);
        }
        self.serve_blocked();
    }

    /// SWAPDB exchanged two databases: for watchers, keys in both may have changed; for waiters, keys may have come
    /// or gone; and copies that clients keep are of other values now.
    pub fn databases_swapped(&mut self, first: DbId, second: DbId) {
        self.invalidate_everything();
        self.watched_keys_replaced(first, second);
        self.watched_keys_replaced(second, first);
        for (db, key) in self.blocking.blocked_keys_in(&[first, second]) {
            self.blocking.signal_key_ready(db, &key);
        }
    }
}
