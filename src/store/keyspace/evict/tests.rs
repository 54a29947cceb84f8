//! Tests of the choice of eviction victims.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;

use super::*;
use crate::keyspace::{Expire, NewValue};

const NOW: Millis = Millis(1_000_000_000);

struct Fixture {
    ks: Keyspace,
    eviction: Eviction,
}

impl Fixture {
    fn new() -> Fixture {
        let mut ks = Keyspace::new(2, 7);
        ks.access.tick(NOW);
        Fixture { ks, eviction: Eviction::default() }
    }

    fn lfu() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.ks.access.lfu = true;
        fixture
    }

    fn put(&mut self, db: usize, key: &str, expire: Expire, access: u32) {
        self.ks.dbs[db].put(key.as_bytes(), NewValue::Int(1), expire, access, NOW);
    }

    fn evict(&mut self, scope: KeyScope, rank: Rank) -> Option<(u32, String)> {
        let mut key = Vec::new();
        let db = self.eviction.victim(&mut self.ks, Policy { scope, rank }, 5, &mut key)?;
        self.ks.dbs[db.0 as usize].remove(&key).expect("the victim exists");
        Some((db.0, String::from_utf8(key).unwrap()))
    }

    /// Reads a key from an LFU cache of `CAPACITY` keys, and stores the key after a miss. Returns true for a miss.
    fn lookup(&mut self, key: usize) -> bool {
        let Keyspace { dbs, access, rng, eviction_history, .. } = &mut self.ks;
        let key = key.to_string();
        let hash = dbs[0].entries.hash(key.as_bytes());
        if let Some(mut entry) = dbs[0].entries.get_mut(hash, key.as_bytes()) {
            entry.set_access(access.after_access(entry.entry().access(), true, rng));
            return false;
        }
        let bits = eviction_history.admit(DbId(0), || hash, access);
        self.put(0, &key, Expire::Clear, bits);
        if self.ks.total_keys() > CAPACITY {
            self.evict(KeyScope::All, Rank::Lfu);
        }
        true
    }
}

const CAPACITY: usize = 4_000;

/// Returns the miss ratio of an LFU cache in the second half of 80,000 lookups. `pattern` returns the key of a lookup.
fn lfu_miss_ratio(mut pattern: impl FnMut(usize, &mut Rng) -> usize) -> f64 {
    let (mut fixture, mut rng) = (Fixture::lfu(), Rng::new(1));
    let misses: Vec<bool> = (0..80_000).map(|i| fixture.lookup(pattern(i, &mut rng))).collect();
    misses[40_000..].iter().filter(|missed| **missed).count() as f64 / 40_000.0
}

#[test]
fn lfu_learns_a_working_set_among_keys_that_are_used_once() {
    // A quarter of the lookups are for 3,000 keys. The other lookups always miss.
    let ratio = lfu_miss_ratio(|i, rng| if i % 4 == 0 { rng.index(3_000) } else { 10_000 + i });
    assert!(ratio < 0.81, "{ratio}; 0.75 is optimal, and LFU counters alone give 0.84");
}

#[test]
fn lfu_makes_room_for_new_keys_if_they_are_read_again_soon() {
    // Every second lookup is for a new key, and the others are for one of the 1,500 newest keys.
    let ratio = lfu_miss_ratio(|i, rng| 10_000 + i / 2 - if i % 2 == 0 { 0 } else { rng.index(1_500) });
    assert!(ratio < 0.61, "{ratio}; 0.5 is optimal, and a fixed share of keys on probation gives 0.68");
}

#[test]
fn lfu_evicts_decayed_keys_before_new_ones() {
    let mut fixture = Fixture::lfu();
    let once_hot = fixture.ks.access.bits_for_frequency(20);
    (0..1_000).for_each(|i| fixture.put(0, &format!("old{i}"), Expire::Clear, once_hot));
    fixture.ks.access.tick(NOW.plus(20 * 60_000));
    let new = fixture.ks.access.initial_bits();
    (0..1_000).for_each(|i| fixture.put(0, &format!("new{i}"), Expire::Clear, new));
    let old = (0..300).filter(|_| fixture.evict(KeyScope::All, Rank::Lfu).unwrap().1.starts_with("old")).count();
    assert!(old >= 295, "{old}");
}

#[test]
fn lfu_evicts_when_all_keys_are_in_one_segment() {
    for frequency in [5, 200] {
        let mut fixture = Fixture::lfu();
        let bits = fixture.ks.access.bits_for_frequency(frequency);
        (0..2_000).for_each(|i| fixture.put(i % 2, &i.to_string(), Expire::Clear, bits));
        assert_eq!(std::iter::from_fn(|| fixture.evict(KeyScope::All, Rank::Lfu)).count(), 2_000);
    }
}

#[test]
fn eviction_history_takes_at_most_two_bytes_per_key() {
    let mut fixture = Fixture::lfu();
    (0..CAPACITY).for_each(|key| _ = fixture.lookup(key));
    assert_eq!(fixture.ks.eviction_history.memory(), 0);
    (CAPACITY..2 * CAPACITY).for_each(|key| _ = fixture.lookup(key));
    assert!(fixture.ks.eviction_history.memory() > CAPACITY);
    for keys in (0..=CAPACITY).rev() {
        fixture.ks.eviction_history.trim(keys);
        assert!(fixture.ks.eviction_history.memory() <= 2 * keys, "{keys}");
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
    let old_first = |w: &Fixture, i: u64| (Expire::Clear, w.ks.access.bits_for_idle(20_000 - i));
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
    let mut fixture = Fixture::lfu();
    for i in 0..2000u32 {
        let access = fixture.ks.access.bits_for_frequency(if i < 200 { 1 } else { 200 });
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
            assert_eq!(fixture.ks.dbs[1].len(), 5000 - volatile);
        }
    }
}

/// If many keys are eligible, they are sampled through the hash table; if few are, through the timing wheel. In the
/// last test case, most wheel records belong to deleted keys.
#[test]
#[ignore = "slow"]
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
        (0..600).for_each(|i| fixture.put(0, &i.to_string(), if i % every == 0 { ttl(i) } else { Expire::Clear }, 5));
        let (db, rng, eligible) = (&mut fixture.ks.dbs[0], &mut fixture.ks.rng, 600 / every as usize);
        (0..stale).for_each(|i| _ = db.remove(format!("stale{i}").as_bytes()));
        db.prepare_sampling();
        let mut draws = BucketDraws::default();
        let (mut sampled, mut drawn) = (BTreeMap::new(), BTreeMap::new());
        let count = |counts: &mut BTreeMap<Vec<u8>, u32>, key: &[u8]| *counts.entry(key.to_vec()).or_default() += 1;
        for _ in 0..eligible * 80 {
            db.sample(scope, 5, &mut draws, rng, |entry| count(&mut sampled, entry.key()));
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
    let mut fixture = Fixture::lfu();
    let (hot, cold) = (fixture.ks.access.bits_for_frequency(6), fixture.ks.access.bits_for_frequency(5));
    (0..4_000).for_each(|i| fixture.put(0, &format!("hot{i}"), Expire::Clear, hot));
    for i in 0..50_000 {
        fixture.put(0, &format!("cold{i}"), Expire::Clear, cold);
        if fixture.ks.dbs[0].len() > 10_000 {
            fixture.evict(KeyScope::All, Rank::Lfu);
        }
    }
    let left = fixture.ks.dbs[0].entries.iter().filter(|entry| entry.key().starts_with(b"hot")).count();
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
    let keys: Vec<Vec<u8>> = fixture.ks.dbs[0].entries.iter().map(|e| e.key().to_vec()).collect();
    for (i, key) in keys.iter().enumerate() {
        match i {
            0 => assert!(fixture.ks.dbs[0].entries.get(fixture.ks.dbs[0].entries.hash(key), key).is_some()),
            _ if i % 2 == 0 => assert!(fixture.ks.dbs[0].set_expire(key, None, NOW)),
            _ => assert!(fixture.ks.dbs[0].remove(key).is_some()),
        }
    }
    assert_eq!(fixture.evict(KeyScope::Volatile, Rank::Ttl).unwrap().1.into_bytes(), keys[0]);
    assert_eq!(fixture.evict(KeyScope::Volatile, Rank::Ttl), None);
}
