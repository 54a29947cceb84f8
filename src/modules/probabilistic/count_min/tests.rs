//! Tests of the Count-min sketch and its persistence.

use redstart_base::rng::Rng;

use super::sketch::{CountMinSketch, WeightedSum};
use crate::probabilistic::test_support::*;

fn sketch_of(counts: &[u64]) -> CountMinSketch {
    let mut sketch = CountMinSketch::new(200, 7, &mut unlimited()).unwrap();
    (0..).zip(counts).for_each(|(number, count)| _ = sketch.increase(&item(number), *count));
    sketch
}

#[test]
fn count_min_dimensions_follow_from_the_error_bounds() {
    assert_eq!(CountMinSketch::dimensions_for(0.01, 0.01), (200, 7));
    assert_eq!(CountMinSketch::dimensions_for(0.3, 0.125), (7, 3));
    assert_eq!(CountMinSketch::dimensions_for(5e-324, 1.0 - f64::EPSILON / 2.0), (u64::MAX, 1));
}

#[test]
fn count_min_estimates_are_never_low_and_rarely_beyond_the_error() {
    let mut rng = Rng::new(1);
    let counts: Vec<u64> = (0..2000).map(|_| 10_000 / (1 + rng.below(2000))).collect();
    let sketch = reloaded(&sketch_of(&counts));
    assert_eq!(sketch.total, counts.iter().sum::<u64>());
    let excess = |(number, count): (u64, &u64)| u64::from(sketch.count(&item(number))).checked_sub(*count).unwrap();
    assert!((0..).zip(&counts).map(excess).filter(|excess| *excess > sketch.total / 100).count() <= 20);
}

#[test]
fn count_min_weighted_sum_equals_the_sketch_of_the_summed_counts() {
    let mut sum = WeightedSum::new(1400, &mut unlimited()).unwrap();
    sum.add(&sketch_of(&[1, 2, 0]), -1).unwrap();
    let mut target = sketch_of(&[9]);
    assert!(sum.store_in(&mut target).is_err());
    assert_eq!(saved(&target), saved(&sketch_of(&[9])));
    sum.add(&sketch_of(&[5, 1, 7]), 3).unwrap();
    sum.store_in(&mut target).unwrap();
    assert_eq!(saved(&target), saved(&sketch_of(&[14, 1, 21])));
    assert!(sum.add(&target, i64::MAX).is_err());
}

#[test]
fn count_min_sketch_survives_corrupted_items() {
    let sketch = CountMinSketch::new(3, 2, &mut unlimited()).unwrap();
    load_corrupted(&sketch, |sketch| assert_eq!(sketch.increase(b"a", u64::MAX), u32::MAX));
}
