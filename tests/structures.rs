//! Differential fuzz tests of the data structures in `ds` against standard library containers.
//!
//! Each target runs seeded random operation sequences and compares every result. For the compact encodings, it also
//! corrupts the bytes, which must then either be rejected or be iterable to the end. The fuzzer is not coverage-guided,
//! and the unit tests of each structure check its internals. `Table` and `Blocks` are tested through `Dict`, which
//! stores records of all sizes in them.
//!
//! Invariants: a given seed produces the same sequences in the same order until the time limit. A failure prints the
//! seed and the iteration number.
//!
//! `FUZZ_SECONDS` (default 1) sets the time per target, `REDSTART_SEED` (default 1) the seed, and `FUZZ_FROM`
//! (default 0) the first iteration.
//! `cargo test --release --test structures -- --nocapture` shows how many operations were run.

#[path = "common/seeds.rs"]
mod seeds;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use crate::seeds::{env_number, first_seed};
use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_store::ds::dict::Dict;
use redstart_store::ds::element::Elem;
use redstart_store::ds::intset::Intset;
use redstart_store::ds::listpack::{Listpack, ListpackRef};
use redstart_store::ds::pack::{ForwardListpack, ForwardListpackRef};
use redstart_store::ds::quicklist::{End, NodeLimits, Quicklist};
use redstart_store::ds::wheel::Wheel;
use redstart_store::ds::zset_tree::ZsetTree;

/// Calls `target` with a newly seeded RNG repeatedly until the time is up. `target` returns the number of operations
/// that it ran.
fn fuzz(name: &str, mut target: impl FnMut(&mut Rng) -> u64) {
    let (seed, first) = (first_seed(1), env_number("FUZZ_FROM", 0));
    let end = Instant::now() + Duration::from_secs(env_number("FUZZ_SECONDS", 1));
    let (mut number, mut operations) = (first, 0);
    while Instant::now() < end {
        let mut rng = Rng::new(seed ^ number << 20);
        match catch_unwind(AssertUnwindSafe(|| target(&mut rng))) {
            Ok(done) => operations += done,
            Err(panic) => {
                eprintln!("{name}: REDSTART_SEED={seed} FUZZ_FROM={number}");
                resume_unwind(panic);
            }
        }
        number += 1;
    }
    eprintln!("{name}: {} sequences, {operations} operations tried", number - first);
    assert!(operations >= 100, "too few operations were run: {operations}");
}

/// Returns a random string: short, long, an integer of any width, or a string that resembles an integer.
fn random_string(rng: &mut Rng) -> Vec<u8> {
    match rng.below(9) {
        0 => (rng.next_u64() as i64 >> rng.below(64)).to_string().into_bytes(),
        1 => vec![b'z'; [0, 60, 63, 64, 300, 4095, 4096, 9000][rng.index(8)]],
        2 => [&b"-0"[..], b"007", b"+1", b"9223372036854775808", b"-9223372036854775808"][rng.index(5)].to_vec(),
        _ => format!("member:{}", rng.below(40)).into_bytes(),
    }
}

fn index(rng: &mut Rng, len: usize) -> usize {
    rng.index(len.max(1))
}

#[test]
fn dict_matches_hash_map() {
    fuzz("dict", |rng| {
        let mut dict = Dict::new(HashSeed::new(rng.next_u64()));
        let mut model: HashMap<Vec<u8>, Vec<u8>> = HashMap::new();
        let (count, keys) = (1 + rng.below(3000), 1 + rng.below(2000));
        for i in 0..count {
            let mut key = format!("k{}", rng.below(keys)).into_bytes();
            if rng.below(50) == 0 {
                key.resize(600, b'k');
            }
            match rng.below(10) {
                0..6 => {
                    let value = random_string(rng);
                    assert_eq!(dict.insert(&key, &value), model.insert(key, value).is_none());
                }
                6..9 => assert_eq!(dict.remove(&key), model.remove(&key).is_some()),
                _ => assert_eq!(dict.get(&key), model.get(&key).map(Vec::as_slice)),
            }
            if i % 97 == 0 {
                dict.set_resize_paused(rng.below(2) == 0);
                dict.rebalance(index(rng, 8));
            }
        }
        let (mut cursor, mut seen) = (0, BTreeMap::new());
        loop {
            cursor = dict
                .scan(cursor, |key, value| assert!(seen.insert(key, value).is_none(), "a scan returned a key twice"));
            if cursor == 0 {
                break;
            }
        }
        assert_eq!((dict.len(), seen.len()), (model.len(), model.len()));
        assert!(model.iter().all(|(key, value)| seen.get(key.as_slice()) == Some(&value.as_slice())));
        assert_eq!(dict.iter().count(), model.len());
        count
    });
}

#[test]
fn intset_matches_btree_set() {
    fuzz("intset", |rng| {
        let (mut set, mut model) = (Intset::new(), BTreeSet::new());
        let (count, widest) = (rng.below(400), rng.below(64));
        for _ in 0..count {
            let value = (rng.next_u64() as i64) >> rng.below(64).max(widest);
            match rng.below(3) {
                0 => assert_eq!(set.remove(value), model.remove(&value)),
                _ => assert_eq!(set.insert(value), model.insert(value)),
            }
            assert_eq!(set.as_ref().contains(value), model.contains(&value));
        }
        assert!(set.as_ref().iter().eq(model.iter().copied()));
        let mut wire = Vec::new();
        set.as_ref().write_wire(&mut wire);
        let again = Intset::from_wire(&wire);
        assert!(model.is_empty() || again.is_some_and(|again| again.as_ref().iter().eq(model.iter().copied())));
        // Corrupted bytes must either be rejected or decode to ascending integers.
        for _ in 0..4 {
            let at = index(rng, wire.len());
            wire[at] = rng.next_u64() as u8;
            if let Some(set) = Intset::from_wire(&wire) {
                assert!(set.as_ref().iter().is_sorted_by(|a, b| a < b));
            }
        }
        count + 4
    });
}

#[test]
fn forward_listpack_matches_vec() {
    fuzz("forward listpack", |rng| {
        let (mut pack, mut model) = (ForwardListpack::new(), Vec::<Vec<u8>>::new());
        let count = rng.below(120);
        for _ in 0..count {
            let (string, i) = (random_string(rng), rng.index(model.len() + 1));
            let at = pack.as_ref().nth(i);
            match (rng.below(6), at) {
                (0, Some(at)) => {
                    pack.replace(at, &string);
                    model[i] = string;
                }
                (1, Some(at)) => {
                    let n = 1 + index(rng, 3);
                    pack.remove(at, n);
                    model.drain(i..(i + n).min(model.len()));
                }
                (2, Some(at)) => assert_eq!(pack.as_ref().get(at).to_vec(), model[i]),
                (3, _) => {
                    let found = pack.as_ref().find(&string, 1);
                    assert_eq!(found, model.iter().position(|t| *t == string).and_then(|i| pack.as_ref().nth(i)));
                }
                (_, at) => {
                    pack.insert(at.unwrap_or(pack.as_ref().end()), &string);
                    model.insert(i, string);
                }
            }
        }
        let strings = |pack: ForwardListpackRef<'_>| pack.iter().map(|(_, elem)| elem.to_vec()).collect::<Vec<_>>();
        assert_eq!((pack.len(), strings(pack.as_ref())), (model.len(), model));
        let mut bytes = pack.into_bytes();
        for _ in 0..4 {
            let at = index(rng, bytes.len());
            if let Some(byte) = bytes.get_mut(at) {
                *byte = rng.next_u64() as u8;
            }
            if ForwardListpack::validate(&bytes) {
                let pack = ForwardListpackRef::new(&bytes);
                assert_eq!(strings(pack).len(), pack.len());
            }
        }
        count + 4
    });
}

#[test]
fn listpack_matches_vec_deque_in_both_directions() {
    fuzz("listpack", |rng| {
        let (mut pack, mut model) = (Listpack::new(), VecDeque::<Vec<u8>>::new());
        let count = rng.below(120);
        for _ in 0..count {
            let (string, i) = (random_string(rng), rng.index(model.len() + 1));
            let at = pack.as_ref().nth(i);
            match (rng.below(8), at) {
                (0, Some(at)) => {
                    pack.replace(at, &string);
                    model[i] = string;
                }
                (1, Some(at)) => {
                    let n = 1 + index(rng, 3);
                    pack.remove(at, n);
                    model.drain(i..(i + n).min(model.len()));
                }
                (2, _) => assert_eq!(pack.pop_front(|elem| elem.to_vec()), model.pop_front()),
                (3, _) => assert_eq!(pack.pop_back(|elem| elem.to_vec()), model.pop_back()),
                (4, _) => {
                    pack.push_front(&string);
                    model.push_front(string);
                }
                (_, at) => {
                    pack.insert(at.unwrap_or(pack.as_ref().end()), &string);
                    model.insert(i, string);
                }
            }
        }
        let strings = |pack: ListpackRef<'_>| pack.iter().map(|(_, elem)| elem.to_vec()).collect::<Vec<_>>();
        let back = (0..pack.len()).map(|i| pack.as_ref().nth_back(i).expect("the index is within the length"));
        let back: Vec<_> = back.map(|at| pack.as_ref().get(at).to_vec()).collect();
        assert!(back.iter().rev().eq(model.iter()));
        assert_eq!((pack.len(), strings(pack.as_ref())), (model.len(), Vec::from(model)));
        let mut bytes = pack.into_bytes();
        for _ in 0..4 {
            let at = index(rng, bytes.len());
            bytes[at] = rng.next_u64() as u8;
            if Listpack::check(&bytes).is_ok() {
                let pack = ListpackRef::new(&bytes);
                assert_eq!(strings(pack).len(), pack.len());
            }
        }
        count + 4
    });
}

#[test]
fn quicklist_matches_vec_deque() {
    fuzz("quicklist", |rng| {
        let fill = [-2, -1, 1, 3, 16][rng.index(5)];
        let plain_threshold = [NodeLimits::PLAIN_THRESHOLD, 100][rng.index(2)];
        let mut list = Quicklist::new(NodeLimits { fill, depth: rng.index(3), plain_threshold });
        let mut model = VecDeque::<Vec<u8>>::new();
        let most = if rng.below(8) == 0 { 20_000 } else { 400 };
        let count = rng.below(most);
        for _ in 0..count {
            let (string, i) = (random_string(rng), rng.index(model.len() + 1));
            match rng.below(14) {
                0..4 => {
                    list.push(End::Right, Elem::parse(&string));
                    model.push_back(string);
                }
                4..8 => {
                    list.push(End::Left, Elem::parse(&string));
                    model.push_front(string);
                }
                8 => assert_eq!(list.pop(End::Left, |elem| elem.to_vec()), model.pop_front()),
                9 => assert_eq!(list.pop(End::Right, |elem| elem.to_vec()), model.pop_back()),
                10 => {
                    list.insert(i, Elem::parse(&string));
                    model.insert(i, string);
                }
                11 if i < model.len() => {
                    list.replace(i, Elem::parse(&string));
                    model[i] = string;
                }
                12 => {
                    let n = index(rng, 60);
                    list.remove(i, n);
                    model.drain(i..(i + n).min(model.len()));
                }
                _ => {
                    let mut here = None;
                    list.walk(i, End::Right, |elem| {
                        here = Some(elem.to_vec());
                        ControlFlow::Break(())
                    });
                    assert_eq!(here.as_ref(), model.get(i));
                }
            }
        }
        let mut strings = Vec::new();
        list.walk(0, End::Right, |elem| {
            strings.push(elem.to_vec());
            ControlFlow::Continue(())
        });
        assert_eq!((list.len(), strings), (model.len(), Vec::from(model)));
        count
    });
}

/// Maps a score to an integer with the same ordering, so that it can be used in a `BTreeSet`.
fn ordered(score: f64) -> i64 {
    let bits = score.to_bits() as i64;
    bits ^ ((bits >> 63) as u64 >> 1) as i64
}

#[test]
fn zset_tree_orders_by_score_then_member() {
    fuzz("zset tree", |rng| {
        let mut tree = ZsetTree::new(HashSeed::new(rng.next_u64()));
        let (mut scores, mut order) = (HashMap::<Vec<u8>, f64>::new(), BTreeSet::new());
        let (count, members, spread) = (rng.below(3000), 1 + rng.below(1500), 1 + rng.below(200));
        for _ in 0..count {
            let member = format!("m{}", rng.below(members)).into_bytes();
            match rng.below(12) {
                0..7 => {
                    let score =
                        [rng.below(spread) as f64 - 9.5, f64::INFINITY, -1e300][rng.index(20).saturating_sub(17)];
                    let before = scores.insert(member.clone(), score);
                    assert_eq!(tree.insert(&member, score), before);
                    before.map(|before| order.remove(&(ordered(before), member.clone())));
                    order.insert((ordered(score), member));
                }
                7..9 => {
                    let before = scores.remove(&member);
                    assert_eq!(tree.remove(&member), before);
                    before.map(|before| order.remove(&(ordered(before), member)));
                }
                9 if rng.below(20) == 0 => {
                    let (from, n) = (index(rng, order.len()), index(rng, 40));
                    let to = (from + n).min(order.len());
                    tree.remove_range(from..to, |member, _| assert!(scores.remove(member).is_some()));
                    order.retain(|(_, member)| scores.contains_key(member));
                }
                _ => {
                    let rank = order.iter().position(|(_, other)| *other == member);
                    assert_eq!(tree.rank(&member), rank.map(|rank| (rank, scores[&member])));
                }
            }
        }
        assert_eq!(tree.len(), order.len());
        assert!(tree.iter().map(|(member, _)| member).eq(order.iter().map(|(_, member)| member.as_slice())));
        let bound = rng.below(spread) as f64 - 9.5;
        assert_eq!(tree.count_below(bound, false), scores.values().filter(|score| **score < bound).count());
        count
    });
}

/// Returns how many milliseconds early a timing wheel record may fire, if it was scheduled `ahead` milliseconds before
/// its expire time. The timing wheel rounds distant expire times down.
fn rounding(ahead: i64) -> i64 {
    const DAY: i64 = 86_400_000;
    match ahead {
        0..=DAY => 0,
        _ if ahead <= 365 * DAY => 16,
        _ => 1 << 28,
    }
}

#[test]
fn timing_wheel_fires_on_time_or_early_within_rounding() {
    fuzz("wheel", |rng| {
        let (mut wheel, mut now) = (Wheel::new(), 1_700_000_000_000_i64);
        // Maps each record number to its expire time and the time when it was scheduled.
        let mut model = BTreeMap::<u64, (i64, i64)>::new();
        let (count, furthest) = (rng.below(600), 1 + rng.below(40));
        for number in 0..count {
            if rng.below(3) > 0 {
                let expire_at = now + (rng.next_u64() >> (63 - rng.below(furthest))) as i64;
                wheel.schedule(Millis(now), number, Millis(expire_at));
                model.insert(number, (expire_at, now));
                continue;
            }
            let most = 1 << rng.below(furthest);
            now += rng.below(most) as i64;
            let (mut fired, budget, mut calls) = (Vec::new(), 1 + index(rng, 50), 0);
            while wheel.advance(Millis(now), budget, &mut fired).more {
                calls += 1;
                assert!(calls < 10_000, "advance() does not terminate");
            }
            for record in fired {
                let (expire_at, scheduled_at) = model.remove(&record.hash40).expect("a record fires once");
                if expire_at > now {
                    assert!(expire_at - now <= rounding(expire_at - scheduled_at), "{} ms early", expire_at - now);
                    wheel.schedule(Millis(now), record.hash40, Millis(expire_at));
                    model.insert(record.hash40, (expire_at, now));
                }
            }
            let first = model.values().map(|&(expire_at, _)| expire_at).min();
            assert!(first.is_none_or(|first| first > now), "all that is due has fired");
            let next = wheel.next_due(Millis(now)).map(|next| next.0);
            assert!(next.is_some() == first.is_some() && next <= first);
        }
        assert_eq!(wheel.len(), model.len());
        count
    });
}
