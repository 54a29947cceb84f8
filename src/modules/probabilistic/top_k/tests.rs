//! Tests of the Top-K sketch and its persistence.

use redstart_base::rng::Rng;

use super::positions::Positions;
use super::sketch::{HeapEntry, TopK};
use crate::probabilistic::test_support::*;

fn new(k: u32, width: u32, depth: u32, decay: f64) -> TopK {
    TopK::new(k, width, depth, decay, &mut unlimited()).unwrap()
}

#[test]
fn top_k_finds_the_frequent_items_and_never_overestimates() {
    let (mut sketch, mut counts, mut rng) = (new(5, 100, 4, 0.9), vec![0; 5000], Rng::new(1));
    for _ in 0..30_000 {
        let number = if rng.below(4) == 0 { rng.below(5) } else { rng.below(5000) };
        sketch.add(&item(number), 1);
        counts[number as usize] += 1;
    }
    assert!((0..5000).all(|number| sketch.count(&item(number)) <= counts[number as usize]));
    assert!((0..5).all(|number| sketch.contains(&item(number))));
    assert!((0..5).all(|number| sketch.count(&item(number)) >= counts[number as usize] * 95 / 100));
    assert!(sketch.list().is_sorted_by(|a, b| a.1 >= b.1));
}

#[test]
fn top_k_continues_identically_after_a_reload() {
    let (mut sketch, mut rng) = (new(4, 5, 3, 0.9), Rng::new(2));
    let mut copy = sketch.clone();
    for _ in 0..2000 {
        let (item, increment) = (vec![0; rng.index(40)], rng.below(4) as u32);
        assert_eq!(sketch.add(&item, increment), copy.add(&item, increment));
        copy = reloaded(&copy);
    }
    assert_eq!((saved(&sketch), sketch.item_bytes), (saved(&copy), copy.item_bytes));
    assert!(sketch.draws > 1000);
}

#[test]
fn top_k_with_a_large_k_finds_items_in_few_steps_and_like_a_search_of_the_heap() {
    let (mut sketch, mut rng) = (new(300, 500, 3, 0.9), Rng::new(3));
    let mut plain = TopK { positions: None, ..sketch.clone() };
    for step in 0..10_000 {
        let (added, asked, increment) = (item(rng.below(1500)), item(rng.below(1500)), rng.below(4) as u32);
        assert_eq!(sketch.add(&added, increment), plain.add(&added, increment));
        assert_eq!((sketch.contains(&asked), sketch.count(&asked)), (plain.contains(&asked), plain.count(&asked)));
        if step % 4000 == 100 {
            sketch = reloaded(&sketch);
        }
    }
    assert_eq!(saved(&sketch), saved(&plain));
    let positions = sketch.positions.unwrap();
    let steps: usize = sketch.heap.iter().map(|entry| positions.candidates(entry.fingerprint).count()).sum();
    assert!(steps < 6 * sketch.heap.len(), "{steps}");
}

#[test]
fn top_k_builds_no_table_for_colliding_fingerprints() {
    let entry = HeapEntry { fingerprint: 7, count: 1, item: Some(b"a".as_slice().into()) };
    assert!(Positions::of(&vec![entry; 1000]).is_none());
}

#[test]
fn top_k_increment_decays_like_as_many_single_occurrences() {
    for (decay, count, increment) in [(0.9, 20, 200), (0.999, 400, 1000)] {
        let (mut at_once, mut one_by_one) = (0, 0);
        for number in 0..100 {
            let mut first = new(1, 1, 1, decay);
            first.add(b"owner", count);
            let mut second = first.clone();
            first.add(&item(number), increment);
            (0..increment).for_each(|_| drop(second.add(&item(number), 1)));
            let new_count = |sketch: &TopK| u32::from_le_bytes(sketch.buckets[4..].try_into().unwrap());
            (at_once, one_by_one) = (at_once + new_count(&first), one_by_one + new_count(&second));
        }
        assert!(at_once.abs_diff(one_by_one) < one_by_one / 10, "{at_once} and {one_by_one} at {decay}");
    }
}

#[test]
fn top_k_large_increments_take_few_steps() {
    // One step per occurrence would be 400 million steps.
    for decay in [1.0, 0.99999, 0.9, 1e-300] {
        let mut sketch = new(1, 1, 1, decay);
        (0..1000).for_each(|number| drop(sketch.add(&item(number), 100_000)));
    }
    let mut sketch = new(1, 1, 1, 1.0);
    sketch.add(b"a", 70);
    assert_eq!((sketch.add(b"b", 200).as_deref(), sketch.count(b"b")), (Some(b"a".as_slice()), 131));
}

#[test]
fn top_k_survives_corrupted_items() {
    let mut sketch = new(3, 2, 2, 0.9);
    sketch.add(b"a", 3);
    load_corrupted(&sketch, |sketch| {
        (0..5).for_each(|number| drop(sketch.add(&item(number), 100_000)));
        assert!(sketch.list().len() <= 3);
    });
}
