//! Tests `ZsetTree` against a sorted vector.

use std::collections::BTreeMap;

use redstart_base::rng::Rng;

use super::*;

/// The model: a map of members to scores that can be listed in sorted set order.
#[derive(Default)]
struct Model {
    scores: BTreeMap<Vec<u8>, f64>,
}

impl Model {
    fn sorted(&self) -> Vec<(&[u8], f64)> {
        let mut all: Vec<_> = self.scores.iter().map(|(m, s)| (m.as_slice(), *s)).collect();
        all.sort_by(|a, b| a.1.total_cmp(&b.1).then(a.0.cmp(b.0)));
        all
    }
}

fn new() -> ZsetTree {
    ZsetTree::new(HashSeed::new(7))
}

fn compare(zset: &ZsetTree, model: &Model, rng: &mut Rng) {
    zset.tree.check(&zset.records);
    let sorted = model.sorted();
    assert_eq!(zset.len(), sorted.len());
    assert_eq!(zset.table.len(), sorted.len());
    assert!(zset.iter().eq(sorted.iter().copied()));
    assert!(zset.iter().rev().eq(sorted.iter().rev().copied()));
    for _ in 0..20 {
        let (a, b) = (rng.index(sorted.len() + 3), rng.index(sorted.len() + 3));
        let (start, end) = (a.min(b), a.max(b));
        let cut = start.min(sorted.len())..end.min(sorted.len());
        assert!(zset.range(start..end).eq(sorted[cut.clone()].iter().copied()));
        assert!(zset.range(start..end).rev().eq(sorted[cut].iter().rev().copied()));
        assert_eq!(zset.at(a), sorted.get(a).copied());
        if let Some(&(member, score)) = sorted.get(a) {
            assert_eq!(zset.rank(member), Some((a, score)));
            assert_eq!(zset.score(member), Some(score));
            assert_eq!(zset.count_below(score, false), sorted.partition_point(|x| x.1 < score));
            assert_eq!(zset.count_below(score, true), sorted.partition_point(|x| x.1 <= score));
            assert_eq!(zset.partition(|s, m| (s, m) <= (score, member)), a + 1);
        }
    }
    let mut seen = BTreeMap::new();
    let mut cursor = 0;
    loop {
        cursor = zset.scan(cursor, |member, score| assert!(seen.insert(member.to_vec(), score).is_none()));
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(seen, model.scores);
}

fn member(rng: &mut Rng, names: u64) -> Vec<u8> {
    let n = rng.below(names);
    match n % 50 {
        0 => vec![b'x'; 200 + n as usize % 400],
        1 => Vec::from(n.to_be_bytes()),
        _ => format!("member:{n}").into_bytes(),
    }
}

/// Runs random operations. `grow` percent of them insert a member or change a score; most others remove members.
fn run(rng: &mut Rng, zset: &mut ZsetTree, model: &mut Model, steps: usize, grow: u64, names: u64, scores: u64) {
    for _ in 0..steps {
        let score = rng.below(scores) as f64 - scores as f64 / 2.0;
        let name = member(rng, names);
        match rng.below(100) {
            n if n < grow => {
                let (old, new) = zset.update(&name, |old| Some(old.map_or(score, |old| old + (score - old) / 2.0)));
                assert_eq!(old, model.scores.get(&name).copied());
                model.scores.insert(name, new.expect("the closure always returns a score"));
            }
            n if n % 4 == 0 && !zset.is_empty() => {
                let start = rng.index(zset.len());
                let ranks = start..start + rng.index(4);
                let expected: Vec<_> = zset.range(ranks.clone()).map(|(m, s)| (m.to_vec(), s)).collect();
                let mut gone = Vec::new();
                zset.remove_range(ranks, |m, s| gone.push((m.to_vec(), s)));
                assert_eq!(gone, expected);
                gone.iter().for_each(|(m, s)| assert_eq!(model.scores.remove(m), Some(*s)));
            }
            n if n % 4 == 1 => {
                assert_eq!(zset.update(&name, |_| None), (model.scores.get(&name).copied(), None));
            }
            _ => assert_eq!(zset.remove(&name), model.scores.remove(&name)),
        }
    }
}

#[test]
#[ignore = "slow"]
fn zset_tree_matches_sorted_vector_model() {
    for seed in 0..4 {
        let mut rng = Rng::new(seed);
        let (mut zset, mut model) = (new(), Model::default());
        for (grow, scores) in [(80, 1 << 40), (45, 10), (90, 1), (20, 1000), (0, 9)] {
            for _ in 0..4 {
                run(&mut rng, &mut zset, &mut model, 1500, grow, 3000, scores);
                compare(&zset, &model, &mut rng);
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn inserts_in_any_order_keep_leaves_well_filled() {
    let len = 100_000u64;
    let fill = |score: &dyn Fn(u64) -> f64| {
        let mut zset = new();
        for i in 0..len {
            zset.insert(format!("member:{i:010}").as_bytes(), score(i));
        }
        let fill = zset.tree.check(&zset.records);
        (fill, zset)
    };
    let (ascending, _) = fill(&|i| i as f64);
    let (descending, _) = fill(&|i| -(i as f64));
    let (random, zset) = fill(&|i| (i.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) as f64);
    let (equal, _) = fill(&|_| 1.0);
    assert!(ascending > 0.97 && descending > 0.97 && equal > 0.97, "{ascending} {descending} {equal}");
    assert!(random > 0.75, "{random}");
    let per_member = zset.memory() as f64 / len as f64;
    assert!(per_member < 60.0, "{per_member} bytes per member");
}

#[test]
fn popping_from_both_ends_empties_the_set_in_order() {
    let mut zset = new();
    for i in 0..5000u64 {
        zset.insert(&i.wrapping_mul(0x9e37_79b9).to_be_bytes(), (i % 97) as f64);
    }
    let mut last = f64::NEG_INFINITY;
    while zset.len() > 2500 {
        zset.remove_range(0..1, |_, score| assert!(std::mem::replace(&mut last, score) <= score));
    }
    zset.tree.check(&zset.records);
    let mut last = f64::INFINITY;
    while !zset.is_empty() {
        let end = zset.len();
        zset.remove_range(end - 1..end, |_, score| assert!(std::mem::replace(&mut last, score) >= score));
    }
    zset.tree.check(&zset.records);
    assert_eq!(zset.at(0), None);
    assert_eq!(zset.insert(b"again", 1.0), None);
    assert_eq!(zset.rank(b"again"), Some((0, 1.0)));
}

#[test]
fn infinite_and_signed_zero_scores_sort_correctly() {
    let mut zset = new();
    for (member, score) in [("b", f64::INFINITY), ("a", f64::NEG_INFINITY), ("n", -0.0), ("m", 0.0)] {
        zset.insert(member.as_bytes(), score);
    }
    let order: Vec<_> = zset.iter().map(|(m, _)| m[0] as char).collect();
    assert_eq!(order, ['a', 'm', 'n', 'b']);
    assert_eq!(zset.count_below(f64::INFINITY, false), 3);
    assert_eq!(zset.rank(b"n"), Some((2, 0.0)));
}

#[test]
fn clone_is_independent() {
    let mut zset = new();
    for i in 0..3000u64 {
        zset.insert(i.to_string().as_bytes(), (i % 7) as f64);
    }
    let copy = zset.clone();
    zset.remove_range(0..2999, |_, _| ());
    assert_eq!((zset.len(), copy.len()), (1, 3000));
    copy.tree.check(&copy.records);
    assert_eq!(copy.score(b"14"), Some(0.0));
}

#[test]
#[ignore = "slow"]
fn compaction_releases_memory_while_the_set_is_modified() {
    let (mut zset, mut model, mut rng, mut moves) = (new(), Model::default(), Rng::new(9), DefragContext::default());
    run(&mut rng, &mut zset, &mut model, 100_000, 100, 1 << 40, 1000);
    for (kept, has_arena) in [(10, true), (200, false)] {
        model.scores.retain(|member, _| rng.below(kept) == 0 || zset.remove(member).is_none());
        let before = zset.records.memory();
        while zset.compact(25, &mut moves) {
            run(&mut rng, &mut zset, &mut model, 1, 50, 1 << 40, 1000);
        }
        assert!(zset.records.memory() < before / 2, "{} of {before}", zset.records.memory());
        assert_eq!(zset.records.has_arena(), has_arena);
        compare(&zset, &model, &mut rng);
    }
    run(&mut rng, &mut zset, &mut model, 2000, 100, 1 << 40, 1000);
    assert!(zset.records.has_arena());
    compare(&zset, &model, &mut rng);
}
