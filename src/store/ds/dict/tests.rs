//! Tests `Dict` against `HashMap`, the SCAN guarantee during resizing, and the memory cost of records.

use super::*;
use std::collections::{HashMap, HashSet};

fn seed() -> HashSeed {
    HashSeed::new(7)
}

fn key(n: u64) -> Vec<u8> {
    format!("key:{n:012}").into_bytes()
}

/// Asserts that the dict and the model have the same contents, by lookup and by iteration.
fn assert_same(dict: &Dict, model: &HashMap<Vec<u8>, Vec<u8>>) {
    assert_eq!(dict.len(), model.len());
    for (key, payload) in model {
        assert_eq!(dict.get(key), Some(payload.as_slice()));
    }
    let all: HashMap<Vec<u8>, Vec<u8>> = dict.iter().map(|(k, p)| (k.to_vec(), p.to_vec())).collect();
    assert_eq!(&all, model);
}

/// Asserts that the dict's memory accounting matches a recount of its records.
fn assert_accounting(dict: &Dict) {
    let lens: Vec<usize> = dict.table.iter().map(|h| dict.record(h).len(dict.has_payloads)).collect();
    let large: Vec<usize> = lens.iter().copied().filter(|&len| len > SMALL_MAX).collect();
    let small: usize = lens.iter().filter(|&&len| len <= SMALL_MAX).map(|&len| Blocks::class_size(len)).sum();
    let held = large.iter().map(|len| len + 24).sum();
    assert_eq!((dict.large.count(), dict.large.bytes()), (large.len(), held));
    match &dict.arena {
        Some(arena) => {
            assert_eq!((dict.small_bytes, arena.blocks.used_bytes(), arena.blocks.large_blocks()), (0, small, 0))
        }
        None => assert_eq!(dict.small_bytes, small),
    }
}

#[test]
fn empty_dict_allocates_nothing() {
    let mut dict = Dict::new(seed());
    assert!(!dict.remove(b"a"));
    assert_eq!((dict.len(), dict.memory(), dict.get(b"a")), (0, 0, None));
    assert_eq!(dict.scan(5, |_, _| panic!("nothing is there")), 0);
    assert!(dict.random(&mut Rng::new(1)).is_none() && dict.get_mut(b"a").is_none());
}

#[test]
fn dict_matches_hash_map_model() {
    let mut rng = Rng::new(42);
    let (mut dict, mut model) = (Dict::new(seed()), HashMap::new());
    let mut had_arena = false;
    for round in 0..60_000 {
        let growing = round < 30_000;
        let key = match rng.below(20) {
            0 => vec![b'k'; [3, 250, 300, 700][rng.index(4)]],
            _ => key(rng.below(25_000)),
        };
        if rng.below(10) < if growing { 8 } else { 3 } {
            let len = match rng.below(30) {
                0 => [230, 600, 601][rng.index(3)],
                _ => rng.index(12),
            };
            let payload = vec![rng.next_u64() as u8; len];
            assert_eq!(dict.insert(&key, &payload), model.insert(key, payload).is_none());
        } else {
            assert_eq!(dict.remove(&key), model.remove(&key).is_some());
        }
        had_arena |= dict.arena.is_some();
        if round % 10_000 == 0 {
            assert_same(&dict, &model);
            assert_accounting(&dict);
        }
    }
    assert!(had_arena, "the test must cover the migration to an arena");
    assert_same(&dict, &model);
    assert_same(&dict.clone(), &model);
    for key in model.keys() {
        assert!(dict.remove(key));
    }
    assert!(dict.is_empty());
    assert_accounting(&dict);
}

#[test]
fn keys_only_dict_stores_no_payload_length() {
    let mut dict = Dict::keys_only(seed());
    assert!(dict.insert(&[b'x'; 15], b""));
    assert!(!dict.insert(&[b'x'; 15], b""));
    assert_eq!(dict.small_bytes, 16);
    assert_eq!(dict.get(&[b'x'; 15]), Some(b"".as_slice()));
    assert_eq!(dict.iter().next(), Some(([b'x'; 15].as_slice(), b"".as_slice())));
    assert!(dict.remove(&[b'x'; 15]));
    assert_accounting(&dict);
}

#[test]
fn dict_round_trips_boundary_lengths() {
    let mut dict = Dict::new(seed());
    let lens = [0, 1, 253, 254, 255, 256, 507, 508, 509, 511, 512, 513, 70_000];
    for (i, key_len) in lens.into_iter().enumerate() {
        for payload_len in lens {
            let (key, payload) = (vec![i as u8; key_len], vec![i as u8 + 1; payload_len]);
            dict.insert(&key, &payload);
            assert_eq!(dict.get(&key), Some(payload.as_slice()), "{key_len} {payload_len}");
            assert_accounting(&dict);
        }
    }
    assert_eq!(dict.len(), lens.len());
}

#[test]
fn payload_in_same_size_class_is_replaced_in_place() {
    let mut dict = Dict::new(seed());
    dict.insert(b"field", b"12345");
    let before = dict.get(b"field").unwrap().as_ptr();
    dict.insert(b"field", b"123456789");
    assert_eq!(dict.get(b"field").unwrap().as_ptr(), before, "5 + 9 + 2 bytes fit 16 as well");
    dict.get_mut(b"field").unwrap().copy_from_slice(b"abcdefghi");
    assert_eq!(dict.get(b"field"), Some(b"abcdefghi".as_slice()));
    dict.insert(b"field", b"1234567890");
    assert_eq!(dict.get(b"field"), Some(b"1234567890".as_slice()));
    assert_accounting(&dict);
}

#[test]
fn scan_returns_all_stable_keys_during_resizing() {
    let mut rng = Rng::new(3);
    for round in 0..30 {
        let mut dict = Dict::new(seed());
        let staying = 1 + rng.below(400);
        (0..staying).for_each(|n| _ = dict.insert(&key(n), b"stays"));
        let mut others = 0;
        if round % 2 == 1 {
            others = 6_000;
            (0..others).for_each(|n| _ = dict.insert(&key(1_000_000 + n), b"goes"));
        }
        let (mut seen, mut cursor) = (HashSet::new(), 0);
        loop {
            cursor = dict.scan(cursor, |key, _| _ = seen.insert(key.to_vec()));
            if cursor == 0 {
                break;
            }
            for _ in 0..rng.below(40) {
                if round % 2 == 0 {
                    dict.insert(&key(1_000_000 + others), b"goes");
                    others += 1;
                } else if others > 0 {
                    others -= 1;
                    dict.remove(&key(1_000_000 + others));
                }
            }
        }
        assert!((0..staying).all(|n| seen.contains(&key(n))), "round {round}");
    }
}

#[test]
fn random_record_is_uniform() {
    let mut dict = Dict::new(seed());
    (0..50).for_each(|n| _ = dict.insert(&key(n), b"v"));
    let (mut rng, mut counts) = (Rng::new(11), HashMap::new());
    for _ in 0..50_000 {
        *counts.entry(dict.random(&mut rng).unwrap().0.to_vec()).or_insert(0) += 1;
    }
    assert_eq!(counts.len(), 50);
    assert!(counts.values().all(|&n| (800..1200).contains(&n)), "{counts:?}");
}

#[test]
fn records_are_found_by_hash() {
    let mut dict = Dict::new(seed());
    (0..3_000).for_each(|n| _ = dict.insert(&key(n), &n.to_le_bytes()));
    let hash = dict.hash(&key(77));
    assert_eq!(dict.find_by_hash(hash, |_, _| true), Some((key(77).as_slice(), 77u64.to_le_bytes().as_slice())));
    assert_eq!(dict.find_by_hash(hash, |_, payload| payload == 78u64.to_le_bytes()), None);
    assert!(dict.contains_hashed(hash, &key(77)) && !dict.contains_hashed(hash, &key(78)));
}

#[test]
fn large_dict_migrates_to_an_arena_with_low_overhead() {
    let mut dict = Dict::new(seed());
    (0..100_000).for_each(|n| _ = dict.insert(&key(n), b"value:12345"));
    assert!(dict.arena.is_some());
    assert_accounting(&dict);
    let per_record = dict.memory() as f64 / 100_000.0;
    assert!(per_record <= 32.0 + 11.0, "{per_record}");
    assert!(dict.free_effort() < 20_000, "an arena is freed as a whole: {}", dict.free_effort());
    (1..100_000).for_each(|n| assert!(dict.remove(&key(n))));
    assert!(dict.memory() < 300_000, "{}", dict.memory());
}

#[test]
fn mixed_record_sizes_delay_the_arena_migration() {
    let mut dict = Dict::new(seed());
    let fill = |n: u64| vec![b'x'; (n * 37 % 480) as usize];
    (0..2_000).for_each(|n| _ = dict.insert(&key(n), &fill(n)));
    assert!(dict.arena.is_none(), "one page for each of 60 size classes would double the memory usage");
    (2_000..10_000).for_each(|n| _ = dict.insert(&key(n), &fill(n)));
    assert!(dict.arena.is_some());
    assert!((0..10_000).all(|n| dict.get(&key(n)) == Some(fill(n).as_slice())));
    assert_accounting(&dict);
}

#[test]
fn dict_works_while_resize_is_paused_and_rebalances_afterwards() {
    let mut dict = Dict::new(seed());
    dict.set_resize_paused(true);
    (0..5_000).for_each(|n| _ = dict.insert(&key(n), b"v"));
    assert!((0..5_000).all(|n| dict.contains(&key(n))));
    dict.set_resize_paused(false);
    while dict.rebalance(100) {}
    assert!((0..5_000).all(|n| dict.contains(&key(n))));
}

/// `free_effort` decides whether a dict is freed in the event loop or on the background thread.
#[test]
fn free_effort_tracks_inserts_and_removals() {
    let mut dict = Dict::new(seed());
    (0..60_000).for_each(|n| _ = dict.insert(&key(n), b"value"));
    let without_large = dict.free_effort();
    assert!((2_000..10_000).contains(&without_large), "{without_large}");
    dict.insert(b"large", &[0; 1000]);
    assert_eq!(dict.free_effort(), without_large + 1);
    (0..60_000).for_each(|n| _ = dict.remove(&key(n)));
    assert!(dict.free_effort() < 1_000 && dict.len() == 1, "{}", dict.free_effort());
}

#[test]
#[ignore = "slow"]
fn compaction_releases_memory_while_the_dict_is_modified() {
    let (mut dict, mut model, mut rng, mut moves) =
        (Dict::new(seed()), HashMap::new(), Rng::new(5), DefragContext::default());
    let payload = |n: u64| vec![n as u8; if n.is_multiple_of(500) { 600 } else { n as usize % 70 }];
    for n in 0..100_000 {
        dict.insert(&key(n), &payload(n));
        model.insert(key(n), payload(n));
    }
    assert!(dict.spare_bytes() == 0 && !dict.compact(25, &mut moves), "a dict that has only grown has no spare bytes");
    for (kept, has_arena) in [(10, true), (500, false)] {
        model
            .retain(|key, _| (dict.hash(key) >> 20).is_multiple_of(kept) || key.ends_with(b"000") || !dict.remove(key));
        let before = dict.memory();
        while dict.compact(25, &mut moves) {
            let n = rng.below(3000);
            assert_eq!(dict.insert(&key(n), &payload(n + 1)), model.insert(key(n), payload(n + 1)).is_none());
        }
        assert!(dict.memory() < before / 3, "{} of {before}", dict.memory());
        assert_eq!(dict.arena.is_some(), has_arena);
        assert_same(&dict, &model);
        assert_accounting(&dict);
    }
}
