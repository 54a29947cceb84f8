//! Tests hashes in every encoding against `HashMap`, and the conversion thresholds.

use std::assert_matches;

use super::*;
use std::collections::{HashMap, HashSet};

fn limits() -> Limits {
    Limits::new(HashSeed::new(5))
}

fn pairs(hash: HashRef<'_>) -> HashMap<Vec<u8>, Vec<u8>> {
    hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
}

#[test]
fn hash_matches_hash_map_model_in_both_encodings() {
    let mut rng = Rng::new(1);
    for entries in [0, 20, 512, 10_000] {
        let limits = Limits { hash_max_listpack_entries: entries, ..limits() };
        let (mut hash, mut model) = (Hash::default(), HashMap::new());
        for _ in 0..4_000 {
            let field = rng.below(90).to_string().into_bytes();
            if rng.below(3) > 0 {
                let value = format!("{}{}", rng.below(1_000), ["", "x"][rng.index(2)]).into_bytes();
                assert_eq!(hash.set(&field, &value, &limits), model.insert(field, value).is_none());
            } else {
                assert_eq!(hash.remove(&field), model.remove(&field).is_some());
            }
            let field = rng.below(90).to_string().into_bytes();
            assert_eq!(hash.as_ref().get(&field).map(Elem::to_vec), model.get(&field).cloned());
            assert_eq!(hash.as_ref().contains(&field), model.contains_key(&field));
        }
        assert_eq!(pairs(hash.as_ref()), model);
        assert_eq!((hash.as_ref().len(), hash.is_empty()), (model.len(), model.is_empty()));
    }
}

#[test]
fn hash_converts_to_hashtable_beyond_the_listpack_limits() {
    let limits = limits();
    let mut hash = Hash::default();
    for n in 0..512 {
        hash.set(format!("f{n}").as_bytes(), b"1", &limits);
    }
    assert_eq!(hash.as_ref().encoding(), "listpack");
    hash.set(b"f0", &[b'v'; 64], &limits);
    assert_eq!(hash.as_ref().encoding(), "listpack");
    let before = pairs(hash.as_ref());
    let mut longer = hash.clone();
    assert!(!longer.set(b"f0", &[b'v'; 65], &limits));
    assert_eq!((longer.as_ref().encoding(), longer.as_ref().len()), ("hashtable", 512));
    assert!(hash.set(b"f512", b"1", &limits));
    assert_eq!((hash.as_ref().encoding(), hash.as_ref().len()), ("hashtable", 513));
    assert!(hash.remove(b"f512"));
    assert_eq!((hash.as_ref().encoding(), pairs(hash.as_ref())), ("hashtable", before));
    let mut long_field = Hash::default();
    long_field.set(&[b'f'; 65], b"v", &limits);
    assert_eq!(long_field.as_ref().encoding(), "hashtable");
}

#[test]
fn scan_visits_every_field() {
    for fields in [1, 300, 5_000] {
        let mut hash = Hash::default();
        (0..fields).for_each(|n| _ = hash.set(format!("f{n}").as_bytes(), n.to_string().as_bytes(), &limits()));
        let (mut seen, mut cursor) = (HashSet::new(), 0);
        loop {
            cursor = hash.as_ref().scan(cursor, |field, value| {
                assert_eq!(field.to_vec()[1..], value.to_vec());
                seen.insert(field.to_vec());
            });
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(seen.len(), fields);
    }
}

#[test]
fn random_field_is_uniform() {
    for entries in [0, 512] {
        let limits = Limits { hash_max_listpack_entries: entries, ..limits() };
        let (mut hash, mut rng, mut counts) = (Hash::default(), Rng::new(2), HashMap::new());
        assert!(hash.as_ref().random(&mut rng).is_none());
        (0..20).for_each(|n| _ = hash.set(format!("f{n}").as_bytes(), b"v", &limits));
        for _ in 0..20_000 {
            let (field, value) = hash.as_ref().random(&mut rng).unwrap();
            assert!(value.eq_bytes(b"v"));
            *counts.entry(field.to_vec()).or_insert(0) += 1;
        }
        assert!(counts.len() == 20 && counts.values().all(|&n| (800..1_200).contains(&n)), "{counts:?}");
    }
}

/// The model of a hash with field TTLs: maps each field to its value and expire time.
type Model = HashMap<Vec<u8>, (Vec<u8>, Option<Millis>)>;

fn check_expires(hash: &Hash, model: &Model, now: Millis) {
    let live = |at: &Option<Millis>| at.is_none_or(|at| at > now);
    let expected = || model.iter().filter(|(_, (_, at))| live(at));
    let seen = hash.as_ref().at(now);
    let fields: Model = seen.iter_with_expires().map(|(f, v, at)| (f.to_vec(), (v.to_vec(), at))).collect();
    assert_eq!(fields, expected().map(|(field, rest)| (field.clone(), rest.clone())).collect());
    assert_eq!(pairs(seen), expected().map(|(field, (value, _))| (field.clone(), value.clone())).collect());
    assert_eq!((seen.len(), seen.is_empty()), (fields.len(), fields.is_empty()));
    let first = model.values().filter_map(|(_, at)| *at).min();
    assert_eq!((hash.as_ref().first_expire(), hash.as_ref().is_due(now)), (first, first.is_some_and(|at| at <= now)));
    for (field, (value, at)) in model {
        assert_eq!(seen.get(field).map(Elem::to_vec), live(at).then(|| value.clone()));
        assert_eq!((hash.as_ref().expire_at(field), hash.as_ref().is_expired(field, now)), (*at, !live(at)));
    }
}

#[test]
fn field_ttls_match_the_model_in_all_encodings() {
    for (entries, encoding) in [(0, "hashtable"), (40, "hashtable"), (512, "listpackex")] {
        let limits = Limits { hash_max_listpack_entries: entries, ..limits() };
        let (mut rng, mut hash, mut model) = (Rng::new(6), Hash::default(), Model::new());
        let mut now = 0;
        for round in 0..10_000 {
            let field = rng.below(60).to_string().into_bytes();
            let value = [&b"v"[..], b"12345", b""][rng.index(3)].to_vec();
            let there = model.get_mut(&field);
            match rng.below(8) {
                0 | 1 => {
                    assert_eq!(hash.set(&field, &value, &limits), there.is_none());
                    model.insert(field, (value, None));
                }
                2 => {
                    let expire_at = there.and_then(|(_, at)| *at);
                    assert_eq!(hash.set_value(&field, &value, &limits), !model.contains_key(&field));
                    model.insert(field, (value, expire_at));
                }
                3 => assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
                4 => {
                    let had = there.and_then(|(_, at)| at.take());
                    assert_eq!(hash.set_expire(&field, None, limits.seed), had.is_some());
                }
                5 | 6 => {
                    if let Some((_, at)) = there {
                        *at = Some(Millis(now + 1 + rng.below(500) as i64));
                        assert!(hash.set_expire(&field, *at, limits.seed));
                    }
                }
                _ => now += rng.below(4) as i64,
            }
            assert_eq!(hash.is_empty(), model.is_empty());
            if round % 50 == 0 {
                check_expires(&hash, &model, Millis(now));
                let (mut budget, mut gone) = (2, 0);
                hash.expire(Millis(now), &mut budget, |field| {
                    assert!(model.remove(field).unwrap().1.is_some_and(|at| at.0 <= now));
                    gone += 1;
                });
                assert_eq!(gone + budget, 2);
                check_expires(&hash, &model, Millis(now));
            }
        }
        assert_eq!((hash.as_ref().encoding(), model.is_empty()), (encoding, false));
    }
}

#[test]
fn listpackex_keeps_its_wheel_record_when_converted_to_hashtable() {
    let (limits, record) = (limits(), Some((Millis(9), 0xabcd)));
    let mut hash = Hash::default();
    (0..512).for_each(|n| _ = hash.set(n.to_string().as_bytes(), b"v", &limits));
    hash.set_wheel_record(record);
    assert_eq!((hash.as_ref().encoding(), hash.as_ref().wheel_record()), ("listpack", None));
    hash.set_expire(b"5", Some(Millis(9)), limits.seed);
    assert_eq!((hash.as_ref().encoding(), hash.as_ref().wheel_record()), ("listpackex", None));
    hash.set_wheel_record(record);
    let (encoding, bytes) = hash.as_inline().unwrap();
    let mut hash = Hash::from_inline(encoding, bytes.to_vec());
    hash.set(b"5", b"w", &limits);
    assert_eq!((hash.as_ref().first_expire(), hash.as_ref().wheel_record()), (None, record));
    hash.set(b"512", b"v", &limits);
    assert_eq!(
        (hash.as_ref().encoding(), hash.as_ref().len(), hash.as_ref().wheel_record()),
        ("hashtable", 513, record)
    );
    hash.set_wheel_record(None);
    assert_eq!(hash.as_ref().wheel_record(), None);
}

#[test]
fn wheel_record_stays_valid_until_an_earlier_ttl_is_set() {
    let mut hash = Hash::default();
    [b"a", b"b", b"c"].iter().for_each(|field| _ = hash.set(*field, b"v", &limits()));
    hash.set_expire(b"a", Some(Millis(100)), limits().seed);
    hash.set_wheel_record(Some((Millis(100), 7)));
    hash.set_expire(b"b", Some(Millis(200)), limits().seed);
    assert_eq!(
        (hash.as_ref().wheel_record(), hash.as_ref().expire_lower_bound()),
        (Some((Millis(100), 7)), Some(Millis(100)))
    );
    hash.set_expire(b"c", Some(Millis(50)), limits().seed);
    let (fires_at, record) = hash.as_ref().wheel_record().unwrap();
    assert_eq!((fires_at > Millis(50), record, hash.as_ref().expire_lower_bound()), (true, 7, Some(Millis(50))));
    // Removing the field that expires first does not reschedule the hash's timing wheel record. The record then fires
    // too early, and `expire` finds the next expire time.
    hash.set_wheel_record(Some((Millis(50), 8)));
    hash.remove(b"c");
    assert_eq!((hash.as_ref().is_due(Millis(50)), hash.as_ref().wheel_record()), (false, Some((Millis(50), 8))));
    hash.expire(Millis(50), &mut 10, |_| panic!("nothing is due"));
    assert_eq!(hash.as_ref().expire_lower_bound(), Some(Millis(100)));
    hash.expire(Millis(200), &mut 10, |_| {});
    assert_eq!((hash.is_empty(), hash.as_ref().expire_lower_bound()), (true, None));
}

#[test]
fn listpackex_round_trips_extreme_expire_times() {
    let times = [i64::MAX, 1, -1, i64::MIN + 1, 0, 1 << 47, i64::MAX - 1, i64::MIN];
    let mut hash = Hash::default();
    for (n, at) in times.into_iter().enumerate() {
        hash.set(n.to_string().as_bytes(), b"v", &limits());
        hash.set_expire(n.to_string().as_bytes(), Some(Millis(at)), limits().seed);
        for (n, at) in times[..=n].iter().enumerate() {
            assert_eq!(hash.as_ref().expire_at(n.to_string().as_bytes()), Some(Millis(*at)));
        }
        assert_eq!(hash.as_ref().first_expire(), times[..=n].iter().min().map(|at| Millis(*at)));
    }
    assert_eq!(hash.as_ref().encoding(), "listpackex");
}

#[test]
fn random_and_scan_skip_expired_fields() {
    for entries in [10, 512] {
        assert_expired_fields_are_hidden(Limits { hash_max_listpack_entries: entries, ..limits() });
    }
}

fn assert_expired_fields_are_hidden(limits: Limits) {
    let mut hash = Hash::default();
    (0..100).for_each(|n| _ = hash.set(n.to_string().as_bytes(), b"v", &limits));
    (0..99).for_each(|n| _ = hash.set_expire(n.to_string().as_bytes(), Some(Millis(10)), limits.seed));
    assert_eq!(hash.as_ref().at(Millis(9)).len(), 100);
    let seen = hash.as_ref().at(Millis(10));
    let mut rng = Rng::new(1);
    assert!((0..50).all(|_| seen.random(&mut rng).unwrap().0.eq_bytes(b"99")));
    let (mut cursor, mut scanned) = (0, Vec::new());
    loop {
        cursor = seen.scan(cursor, |field, _| scanned.push(field.to_vec()));
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(scanned, [b"99"]);
    hash.remove(b"99");
    assert!(hash.as_ref().at(Millis(10)).is_empty() && hash.as_ref().at(Millis(10)).random(&mut rng).is_none());
}

#[test]
fn reserve_beyond_the_limit_converts_to_hashtable() {
    let limits = limits();
    let most = limits.hash_max_listpack_entries;
    let mut hash = Hash::default();
    hash.set(b"field", b"value", &limits);
    hash.reserve(most, &limits);
    assert_eq!(hash.as_ref().encoding(), "listpack");
    hash.reserve(most + 1, &limits);
    assert_eq!((hash.as_ref().encoding(), hash.as_ref().len()), ("hashtable", 1));
    assert!(!hash.set(b"field", b"other", &limits));
}

#[test]
fn batched_field_ttls_match_individual_updates() {
    let (limits, mut rng) = (limits(), Rng::new(6));
    let (mut together, names) =
        (Hash::default(), (0..120).map(|n| format!("{n}{}", ["", "f"][n % 2])).collect::<Vec<_>>());
    names[..100].iter().for_each(|name| _ = together.set(name.as_bytes(), b"v", &limits));
    together.set_expire(b"0", Some(Millis(1000)), limits.seed);
    let mut singly = together.clone();
    for _ in 0..300 {
        let fields: Vec<_> = (0..6 + rng.below(70)).map(|_| names[rng.index(names.len())].as_bytes()).collect();
        let at = Millis(1000 + (rng.next_u64() >> (20 + rng.below(44))) as i64);
        assert!(!together.try_set_expires_batched(&fields, Millis(999), limits.seed, |_, _| unreachable!(
            "a time before the lower bound is not batched"
        )));
        let mut asked = fields.iter();
        assert!(together.try_set_expires_batched(&fields, at, limits.seed, |field, old| {
            assert_eq!(asked.next(), Some(&field));
            assert_eq!(old, singly.as_ref().contains(field).then(|| singly.as_ref().expire_at(field)));
            rng.below(3) > 0 && singly.set_expire(field, Some(at), limits.seed)
        }));
        assert_eq!((asked.next(), together.as_inline()), (None, singly.as_inline()));
    }
}

#[test]
fn indexed_lookup_and_set_with_expire_match_the_basic_operations() {
    let mut rng = Rng::new(7);
    for round in 0..200 {
        let limits = Limits { hash_max_listpack_entries: 40, ..limits() };
        let name = |rng: &mut Rng| format!("{}{}", rng.below(round % 30 + 1), ["", "f"][rng.index(2)]).into_bytes();
        let (mut at_once, mut in_steps) = (Hash::default(), Hash::default());
        for _ in 0..100 {
            let (field, value) = (name(&mut rng), vec![b'v'; rng.index(60 + round as usize % 7)]);
            let is_new = in_steps.set(&field, &value, &limits);
            if rng.below(3) < round % 3 {
                let at = Millis((rng.next_u64() >> (24 + rng.below(40))) as i64);
                in_steps.set_expire(&field, Some(at), limits.seed);
                assert_eq!(at_once.set_with_expire(&field, &value, at, &limits), is_new);
            } else {
                at_once.set(&field, &value, &limits);
            }
            assert_eq!(at_once.as_inline(), in_steps.as_inline());
        }
        let (now, lookups) = (Millis(1 << 20), rng.index(30));
        let (mut lookup, hash) =
            (Lookup::new(at_once.as_ref().at(now), lookups, limits.seed), in_steps.as_ref().at(now));
        for field in (0..lookups).map(|_| name(&mut rng)) {
            assert_eq!(lookup.get(&field), hash.get(&field));
            assert_eq!(lookup.expire_at(&field), hash.contains(&field).then(|| hash.expire_at(&field)));
        }
    }
}

#[test]
fn loaded_listpackex_has_little_spare_capacity() {
    let (limits, mut builder) = (limits(), HashBuilder::new(40, &limits()));
    for number in 0..40 {
        assert!(builder.add(Elem::Int(number), Elem::Str(b"value"), Some(Millis(number << 20)), &limits));
    }
    let mut hash = builder.finish();
    hash.set_wheel_record(Some((Millis(0), 1)));
    let bytes = hash.into_buffer();
    assert!(!bytes.is_empty() && bytes.capacity() < bytes.len() + 16, "{} for {}", bytes.capacity(), bytes.len());
}

#[test]
fn packed_table_converts_beyond_its_limits() {
    let limits = limits();
    let mut hash = Hash::default();
    (1..PACKED_TABLE_FIELDS).for_each(|n| _ = hash.set(n.to_string().as_bytes(), b"v", &limits));
    // A replaced value does not count against the size limit.
    for byte in *b"ab" {
        hash.set(b"long", &[byte; 3000], &limits);
        assert!(matches!(hash, Hash::Packed(_)) && hash.as_ref().encoding() == "hashtable");
    }
    let few_entries = Limits { hash_max_listpack_entries: 5, ..limits };
    for (field, len, limits) in [("new", 1, limits), ("1", 1500, limits), ("1", 5000, limits), ("1", 1, few_entries)] {
        let (mut copy, mut model) = (hash.clone(), pairs(hash.as_ref()));
        let value = vec![b'x'; len];
        assert_eq!(copy.set(field.as_bytes(), &value, &limits), model.insert(field.into(), value).is_none());
        assert_matches!(copy, Hash::Table(_));
        assert_eq!(pairs(copy.as_ref()), model);
    }
}

#[test]
fn listpackex_expires_most_fields_in_place() {
    let (limits, mut rng) = (limits(), Rng::new(8));
    let (mut hash, mut model) = (Hash::default(), Model::new());
    let mut add = |hash: &mut Hash, model: &mut Model, n: i64| {
        let (field, at) = (format!("f{n}").into_bytes(), Millis(1_000 * n + rng.below(3_000) as i64));
        assert!(hash.set_with_expire(&field, b"v", at, &limits));
        model.insert(field, (b"v".to_vec(), Some(at)));
    };
    (0..200).for_each(|n| add(&mut hash, &mut model, n));
    // A field that expires last is encoded differently after each change of the base time.
    hash.set_with_expire(b"last", b"v", Millis(420_000), &limits);
    model.insert(b"last".to_vec(), (b"v".to_vec(), Some(Millis(420_000))));
    let stored_expiry = |hash: &Hash| {
        let pack = ForwardListpackRef::new(hash.as_inline().unwrap().1);
        let field = pack.find(b"last", 1).unwrap();
        pack.get(pack.nth_from(field, 2).unwrap()).as_int()
    };
    let mut rewrites = 0;
    for n in 0..200 {
        let (now, before) = (Millis(1_000 * n), stored_expiry(&hash));
        hash.expire(now, &mut 64, |field| assert!(model.remove(field).unwrap().1 <= Some(now)));
        rewrites += usize::from(stored_expiry(&hash) != before);
        let first = model.values().filter_map(|(_, at)| *at).min();
        assert!(first > Some(now) && hash.as_ref().expire_lower_bound() == first);
        let record = first.filter(|_| n % 2 == 0).map(|at| (at, n as u16));
        hash.set_wheel_record(record);
        assert_eq!(hash.as_ref().wheel_record(), record);
        add(&mut hash, &mut model, 200 + n);
        if n % 10 == 0 {
            check_expires(&hash, &model, now.plus(5_000));
        }
    }
    assert!((1..10).contains(&rewrites), "{rewrites}");
}
