//! A sample of key names, which shows whether a later dataset lacks the keys of an earlier one.
//!
//! Invariants: neither taking nor checking a sample changes the keyspace, its statistics or its random numbers.
//!
//! Counterpart in C Redis: none.

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;

use super::Keyspace;

const SAMPLE_SIZE: usize = 256;

#[derive(Debug)]
struct SampledKey {
    db: usize,
    name: Box<[u8]>,
    expire_at: Option<Millis>,
}

#[derive(Debug, Default)]
pub struct KeySample(Vec<SampledKey>);

impl KeySample {
    /// Takes keys from each database, in proportion to its size.
    pub fn of(ks: &Keyspace) -> KeySample {
        let total = ks.total_keys();
        let mut rng = Rng::new(total as u64);
        let mut keys = Vec::new();
        for (number, db) in ks.dbs().iter().enumerate() {
            let entries: Vec<_> = if total <= SAMPLE_SIZE {
                db.entries.iter().collect()
            } else {
                let count = (db.len() * SAMPLE_SIZE).div_ceil(total);
                (0..count).filter_map(|_| db.entries.random(|| rng.next_u64())).collect()
            };
            for entry in entries {
                keys.push(SampledKey { db: number, name: entry.key().into(), expire_at: entry.expires_at() });
            }
        }
        KeySample(keys)
    }

    /// Returns the percentage of the sampled keys that `ks` lacks, although they have not expired.
    pub fn missing_percent(&self, ks: &Keyspace, now: Millis) -> usize {
        let exists = |key: &SampledKey| {
            ks.dbs().get(key.db).is_some_and(|db| db.entries.get(db.entries.hash(&key.name), &key.name).is_some())
        };
        let missing = self.0.iter().filter(|key| key.expire_at.is_none_or(|at| at > now) && !exists(key));
        missing.count() * 100 / self.0.len().max(1)
    }
}
