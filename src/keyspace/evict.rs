//! Eviction: chooses the next key to evict under a `maxmemory-policy`.
//!
//! As in Redis 7.0, [`Eviction::victim`] samples a few random keys and keeps the 16 best candidates in a pool between
//! calls, which approximates the exact order. The caller (`server::keys::evict`) checks the memory limit and deletes the key.
//! If few keys have a TTL, they are sampled through the timing wheel ([`super::db::Db::sample`]), so persistent keys do
//! not slow down the volatile policies.
//!
//! Invariants: the pool is sorted by ascending [`Candidate::score`]. It holds key names, not entries, so a candidate
//! may have been deleted or lost its TTL and is looked up again before it is returned.
//!
//! Counterpart in C Redis: `evictionPoolPopulate` and the selection in `performEvictions`.

use super::access::AccessClock;
use super::db::{Db, KeyScope};
use super::entry::EntryRef;
use crate::base::rng::Rng;
use crate::call::DbId;
use crate::ds::table::Handle;

/// The criterion by which keys are ranked for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// Least recently used first.
    Lru,
    /// Least frequently used first.
    Lfu,
    /// Earliest expire time first.
    Ttl,
    Random,
}

/// A `maxmemory-policy` other than `noeviction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub scope: KeyScope,
    pub rank: Rank,
}

/// A key in the eviction pool.
struct Candidate {
    /// Candidates with a higher score are evicted first.
    score: u64,
    db: DbId,
    key: Vec<u8>,
}

const POOL: usize = 16;
/// If this many rounds of random sampling find no key to evict, the keyspace is scanned for one instead.
const MAX_SAMPLING_ROUNDS: usize = 8;

/// The eviction state: the candidate pool, and the database that the last random victim came from.
#[derive(Default)]
pub struct Eviction {
    pool: Vec<Candidate>,
    policy: Option<Policy>,
    last_db: usize,
    /// Key buffers of discarded candidates, kept for reuse.
    names: Vec<Vec<u8>>,
    handles: Vec<Handle>,
}

impl Eviction {
    /// Returns the next key to evict, or `None` if no key is eligible under `policy`.
    pub fn victim(
        &mut self,
        dbs: &mut [Db],
        policy: Policy,
        samples: usize,
        clock: &AccessClock,
        rng: &mut Rng,
    ) -> Option<(DbId, Vec<u8>)> {
        if self.policy != Some(policy) {
            // Scores are not comparable across policies.
            self.pool.clear();
            self.policy = Some(policy);
        }
        if policy.scope == KeyScope::Volatile {
            dbs.iter_mut().for_each(Db::prepare_sampling);
        }
        if policy.rank == Rank::Random {
            return self.random_victim(dbs, policy.scope, rng);
        }
        for round in 0.. {
            let mut any = false;
            for (i, db) in dbs.iter().enumerate().filter(|(_, db)| eligible(db, policy.scope) > 0) {
                any = true;
                self.fill(DbId(i as u32), db, policy, samples, clock, rng);
            }
            if !any {
                return None;
            }
            while let Some(candidate) = self.pool.pop() {
                if is_evictable(&dbs[candidate.db.0 as usize], &candidate.key, policy.scope) {
                    return Some((candidate.db, candidate.key));
                }
                self.names.push(candidate.key);
            }
            if round == MAX_SAMPLING_ROUNDS {
                return scan_for_victim(dbs, policy.scope);
            }
        }
        None
    }

    /// Takes back the buffer that held an evicted key's name, for reuse.
    pub(crate) fn recycle(&mut self, name: Vec<u8>) {
        if self.names.len() < POOL {
            self.names.push(name);
        }
    }

    fn fill(&mut self, id: DbId, db: &Db, policy: Policy, samples: usize, clock: &AccessClock, rng: &mut Rng) {
        let Eviction { pool, names, handles, .. } = self;
        db.sample(policy.scope, samples, rng, handles, |entry| {
            let score = score(entry, policy.rank, clock);
            if pool.len() == POOL {
                if pool[0].score >= score {
                    return;
                }
                names.push(pool.remove(0).key);
            }
            let index = pool.partition_point(|c| c.score < score);
            let mut key = names.pop().unwrap_or_default();
            key.clear();
            key.extend_from_slice(entry.key());
            pool.insert(index, Candidate { score, db: id, key });
        });
    }

    /// Returns a random key, rotating through the databases.
    fn random_victim(&mut self, dbs: &[Db], scope: KeyScope, rng: &mut Rng) -> Option<(DbId, Vec<u8>)> {
        for _ in 0..dbs.len() {
            self.last_db = (self.last_db + 1) % dbs.len();
            let db = &dbs[self.last_db];
            if eligible(db, scope) == 0 {
                continue;
            }
            if let Some(entry) = db.random(scope, rng).or_else(|| first_eligible(db, scope)) {
                let mut key = self.names.pop().unwrap_or_default();
                key.clear();
                key.extend_from_slice(entry.key());
                return Some((DbId(self.last_db as u32), key));
            }
        }
        None
    }
}

fn eligible(db: &Db, scope: KeyScope) -> usize {
    match scope {
        KeyScope::All => db.len(),
        KeyScope::Volatile => db.volatile(),
    }
}

fn is_evictable(db: &Db, key: &[u8], scope: KeyScope) -> bool {
    let entry = db.entries.get(db.entries.hash(key), key);
    entry.is_some_and(|entry| scope == KeyScope::All || entry.expire_meta().is_some())
}

fn score(entry: EntryRef<'_>, rank: Rank, clock: &AccessClock) -> u64 {
    match rank {
        Rank::Lru => clock.idle_seconds(entry.access()).into(),
        Rank::Lfu => 255 - u64::from(clock.frequency(entry.access())),
        Rank::Ttl => u64::MAX - entry.expires_at().map_or(u64::MAX, |at| at.0.max(0) as u64),
        Rank::Random => 0,
    }
}

/// Returns the first evictable entry by scanning the database. This fallback guarantees that eviction makes progress if
/// sampling finds no key, which practically never happens.
fn first_eligible(db: &Db, scope: KeyScope) -> Option<EntryRef<'_>> {
    db.entries.iter().find(|entry| scope == KeyScope::All || entry.expire_meta().is_some())
}

fn scan_for_victim(dbs: &[Db], scope: KeyScope) -> Option<(DbId, Vec<u8>)> {
    let mut candidates = dbs.iter().enumerate().filter(|(_, db)| eligible(db, scope) > 0);
    candidates.find_map(|(i, db)| Some((DbId(i as u32), first_eligible(db, scope)?.key().to_vec())))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::hash::HashSeed;
    use crate::base::millis::Millis;
    use crate::keyspace::{Expire, NewValue};

    const NOW: Millis = Millis(1_000_000_000);

    struct Fixture {
        dbs: Vec<Db>,
        clock: AccessClock,
        rng: Rng,
        eviction: Eviction,
    }

    impl Fixture {
        fn new() -> Fixture {
            let mut clock = AccessClock::new();
            clock.tick(NOW);
            let dbs = (0..2).map(|_| Db::new(HashSeed::new(7))).collect();
            Fixture { dbs, clock, rng: Rng::new(3), eviction: Eviction::default() }
        }

        fn put(&mut self, db: usize, key: &str, expire: Expire, access: u32) {
            self.dbs[db].put(key.as_bytes(), NewValue::Int(1), expire, access, NOW);
        }

        fn evict(&mut self, scope: KeyScope, rank: Rank) -> Option<(u32, String)> {
            let Fixture { dbs, clock, rng, eviction } = self;
            let (db, key) = eviction.victim(dbs, Policy { scope, rank }, 5, clock, rng)?;
            dbs[db.0 as usize].remove(&key).expect("the victim exists");
            Some((db.0, String::from_utf8(key).unwrap()))
        }
    }

    /// Evicts 10% of the keys and returns their mean position in the ideal eviction order, from 0 (first) to 1 (last).
    fn mean_rank(scope: KeyScope, rank: Rank, make: impl Fn(&Fixture, u64) -> (Expire, u32)) -> f64 {
        let mut fixture = Fixture::new();
        let count = 10_000;
        for i in 0..count {
            let (expire, access) = make(&fixture, i);
            fixture.put((i % 2) as usize, &i.to_string(), expire, access);
        }
        let sum: f64 = (0..count / 10).map(|_| fixture.evict(scope, rank).unwrap().1.parse::<f64>().unwrap()).sum();
        sum / (count as f64 / 10.0) / count as f64
    }

    #[test]
    fn eviction_approximates_the_exact_order() {
        let old_first = |w: &Fixture, i: u64| (Expire::Clear, w.clock.bits_for_idle(20_000 - i));
        let mean = mean_rank(KeyScope::All, Rank::Lru, old_first);
        assert!(mean < 0.12, "{mean}; exact LRU would give 0.05");
        let soon_first = |_: &Fixture, i: u64| (Expire::At(NOW.plus(1000 * (i as i64 + 1))), 0);
        let mean = mean_rank(KeyScope::Volatile, Rank::Ttl, soon_first);
        assert!(mean < 0.12, "{mean}");
        let mean = mean_rank(KeyScope::All, Rank::Random, old_first);
        assert!((0.4..0.6).contains(&mean), "{mean}");
    }

    #[test]
    fn lfu_evicts_rarely_used_keys_first() {
        let mut fixture = Fixture::new();
        fixture.clock.lfu = true;
        for i in 0..2000u32 {
            let access = fixture.clock.bits_for_frequency(if i < 200 { 1 } else { 200 });
            fixture.put(0, &i.to_string(), Expire::Clear, access);
        }
        let victims: Vec<u32> =
            (0..100).map(|_| fixture.evict(KeyScope::All, Rank::Lfu).unwrap().1.parse().unwrap()).collect();
        let rare = victims.iter().filter(|i| **i < 200).count();
        assert!(rare > 40, "{rare} of 100; random eviction would give 10");
    }

    #[test]
    fn volatile_policies_evict_only_keys_with_a_ttl_even_if_rare() {
        for rank in [Rank::Lru, Rank::Ttl, Rank::Random] {
            for every in [1, 3, 500] {
                let mut fixture = Fixture::new();
                let mut volatile = 0;
                for i in 0..5000 {
                    let at = Expire::At(NOW.plus(i64::from(i) * 70_000 + 1));
                    let expire = if i % every == 0 { at } else { Expire::Clear };
                    volatile += (i % every == 0) as usize;
                    fixture.put(1, &format!("{i}"), expire, 5);
                }
                let mut evicted = 0;
                while let Some((db, key)) = fixture.evict(KeyScope::Volatile, rank) {
                    assert_eq!((db, key.parse::<i32>().unwrap() % every), (1, 0));
                    evicted += 1;
                }
                assert_eq!(evicted, volatile);
                assert_eq!(fixture.dbs[1].len(), 5000 - volatile);
            }
        }
    }

    /// If many keys are eligible, they are sampled through the hash table; if few are, through the timing wheel. In the
    /// last test case, most wheel records belong to deleted keys.
    #[test]
    fn eviction_samples_eligible_keys_uniformly() {
        for (scope, every, stale) in [
            (KeyScope::All, 1, 0),
            (KeyScope::Volatile, 1, 0),
            (KeyScope::Volatile, 3, 0),
            (KeyScope::Volatile, 100, 4_000),
        ] {
            let mut fixture = Fixture::new();
            let ttl = |i: i64| Expire::At(NOW.plus(1 + i * 70_000));
            (0..stale).for_each(|i| fixture.put(0, &format!("stale{i}"), ttl(i), 5));
            (0..600)
                .for_each(|i| fixture.put(0, &i.to_string(), if i % every == 0 { ttl(i) } else { Expire::Clear }, 5));
            let (db, rng, eligible) = (&mut fixture.dbs[0], &mut fixture.rng, 600 / every as usize);
            (0..stale).for_each(|i| _ = db.remove(format!("stale{i}").as_bytes()));
            db.prepare_sampling();
            let (mut sampled, mut drawn) = (BTreeMap::new(), BTreeMap::new());
            let count = |counts: &mut BTreeMap<Vec<u8>, u32>, key: &[u8]| *counts.entry(key.to_vec()).or_default() += 1;
            for _ in 0..eligible * 80 {
                db.sample(scope, 5, rng, &mut Vec::new(), |entry| count(&mut sampled, entry.key()));
                (0..5).for_each(|_| count(&mut drawn, db.random(scope, rng).unwrap().key()));
            }
            for counts in [sampled, drawn] {
                // Each key is expected to be picked 400 times, with a standard deviation of 20.
                assert_eq!(counts.len(), eligible);
                assert!(counts.values().all(|n| (290..=510).contains(n)), "one in {every}: {:?}", counts.values());
            }
        }
    }

    #[test]
    fn lfu_keeps_hot_keys_during_a_scan() {
        let mut fixture = Fixture::new();
        fixture.clock.lfu = true;
        let (hot, cold) = (fixture.clock.bits_for_frequency(6), fixture.clock.bits_for_frequency(5));
        (0..4_000).for_each(|i| fixture.put(0, &format!("hot{i}"), Expire::Clear, hot));
        for i in 0..50_000 {
            fixture.put(0, &format!("cold{i}"), Expire::Clear, cold);
            if fixture.dbs[0].len() > 10_000 {
                fixture.evict(KeyScope::All, Rank::Lfu);
            }
        }
        let left = fixture.dbs[0].entries.iter().filter(|entry| entry.key().starts_with(b"hot")).count();
        assert!(left >= 3_980, "{left}");
    }

    #[test]
    fn volatile_eviction_ignores_stale_wheel_records() {
        let mut fixture = Fixture::new();
        for i in 0..3000 {
            fixture.put(0, &format!("{i}"), Expire::At(NOW.plus(100_000)), 5);
            fixture.put(0, &format!("{i}"), Expire::Clear, 5);
        }
        fixture.put(0, "last", Expire::At(NOW.plus(100_000)), 5);
        assert_eq!(fixture.evict(KeyScope::Volatile, Rank::Ttl), Some((0, "last".to_owned())));
        assert_eq!(fixture.evict(KeyScope::Volatile, Rank::Ttl), None);
    }

    #[test]
    fn eviction_skips_candidates_that_were_deleted_or_persisted() {
        let mut fixture = Fixture::new();
        for i in 0..40 {
            fixture.put(0, &format!("{i}"), Expire::At(NOW.plus(100_000 + i)), 5);
        }
        fixture.evict(KeyScope::Volatile, Rank::Ttl).unwrap();
        let keys: Vec<Vec<u8>> = fixture.dbs[0].entries.iter().map(|e| e.key().to_vec()).collect();
        for (i, key) in keys.iter().enumerate() {
            match i {
                0 => assert!(fixture.dbs[0].entries.get(fixture.dbs[0].entries.hash(key), key).is_some()),
                _ if i % 2 == 0 => assert!(fixture.dbs[0].set_expire(key, None, NOW)),
                _ => assert!(fixture.dbs[0].remove(key).is_some()),
            }
        }
        assert_eq!(fixture.evict(KeyScope::Volatile, Rank::Ttl).unwrap().1.into_bytes(), keys[0]);
        assert_eq!(fixture.evict(KeyScope::Volatile, Rank::Ttl), None);
    }
}
