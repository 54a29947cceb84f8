//! Tests of the t-digest and its persistence.

use super::digest::{MAX_WEIGHT, TDigest};
use crate::base::rng::Rng;
use crate::modules::probabilistic::test_support::*;
use crate::value::module::Item::{Double, Unsigned};
use crate::value::module::{ItemBuffer, ModuleValue};

fn digest_of(compression: u64, values: impl IntoIterator<Item = f64>) -> TDigest {
    let mut digest = TDigest::new(compression);
    values.into_iter().for_each(|value| digest.add(&[value]).unwrap());
    digest
}

/// Checks that the estimates are finite, within range and monotonic.
fn check_estimates(digest: &TDigest) {
    let (distribution, total) = (digest.distribution(), digest.weight as f64);
    let values: Vec<f64> = (0..=50).map(|step| distribution.value_at(total * f64::from(step) / 50.0)).collect();
    assert!(values.iter().all(|value| (digest.min..=digest.max).contains(value)), "{values:?}");
    assert!(values.is_sorted(), "{values:?}");
    let ranks: Vec<f64> = values.iter().map(|value| distribution.rank_of(*value)).collect();
    assert!(ranks.iter().all(|rank| (0.0..=total).contains(rank)), "{ranks:?}");
    assert!(distribution.trimmed_mean(0.1, 0.9).is_finite());
}

#[test]
fn tdigest_quantiles_are_close_and_closest_at_the_tails() {
    let mut rng = Rng::new(1);
    let mut values: Vec<f64> = (0..20_000).map(|_| (rng.below(1 << 30) as f64).sqrt()).collect();
    let (whole, mut merged) = (digest_of(100, values.iter().copied()), TDigest::new(100));
    values.chunks(3000).for_each(|part| merged.merge(&digest_of(100, part.iter().copied())).unwrap());
    values.sort_by(f64::total_cmp);
    for digest in [whole, merged] {
        check_estimates(&digest);
        for (rank, tolerance) in [(0, 0.5), (20, 5.0), (200, 25.0), (10_000, 200.0), (19_800, 25.0), (19_999, 0.5)] {
            let estimate = digest.distribution().value_at(rank as f64);
            assert!((values.partition_point(|value| *value < estimate).abs_diff(rank) as f64) <= tolerance, "{rank}");
            assert!((digest.distribution().rank_of(values[rank]) - rank as f64).abs() <= tolerance, "{rank}");
        }
    }
}

#[test]
fn tdigest_compresses_at_the_same_points_as_redis() {
    let digest = digest_of(100, (1..=10_000).map(f64::from));
    assert_eq!((digest.merged_len, digest.centroids.len(), digest.compressions), (51, 473, 17));
}

#[test]
fn tdigest_is_not_affected_by_reads_and_reloads() {
    for (seed, compression, distinct) in [(1, 1, 1000), (2, 5, 3), (3, 20, 1 << 40)] {
        let (mut digest, mut copy, mut rng) = (TDigest::new(compression), TDigest::new(compression), Rng::new(seed));
        for step in 0..1500 {
            let values: Vec<f64> = (0..=rng.below(3)).map(|_| rng.below(distinct) as f64 / 7.0).collect();
            digest.add(&values).unwrap();
            copy.add(&values).unwrap();
            copy = reloaded(&copy);
            let median = copy.distribution().value_at(copy.weight as f64 / 2.0);
            if step % 100 == 0 {
                assert_eq!(digest.distribution().value_at(digest.weight as f64 / 2.0), median);
            }
        }
        assert_eq!(saved(&digest), saved(&copy));
    }
}

#[test]
fn tdigest_handles_extreme_values_and_weights() {
    let extremes = [f64::MAX, f64::MIN, 5e-324, -0.0, 0.0, 1e308, -1e308];
    for compression in [1, 3, 50] {
        check_estimates(&reloaded(&digest_of(compression, extremes.into_iter().cycle().take(2000))));
        check_estimates(&reloaded(&digest_of(compression, extremes[..2].iter().copied().cycle().take(2000))));
        // Doubling and then extending the range gives weights of every magnitude.
        let mut digest = digest_of(compression, [0.0]);
        while digest.merge(&digest.clone()).is_ok() {
            digest.add(&[digest.min - 1.0, digest.max + 1.0]).unwrap();
            check_estimates(&reloaded(&digest));
        }
        assert!((MAX_WEIGHT / 2..=MAX_WEIGHT).contains(&digest.weight));
    }
}

#[test]
fn tdigest_loads_the_single_value_that_redis_saves_without_a_centroid() {
    let head = [Double(100.0), Double(7.5), Double(7.5), Unsigned(610), Unsigned(0), Unsigned(1), Unsigned(0)];
    let mut items = ItemBuffer(head.into_iter().chain([Double(0.0), Double(1.0)]).collect());
    assert_eq!(saved(&TDigest::load(&mut items, 0).unwrap()), saved(&digest_of(100, [7.5])));
}

#[test]
fn tdigest_survives_corrupted_items() {
    load_corrupted(&digest_of(2, (0..30).map(f64::from)), |digest| {
        for value in 0..30 {
            _ = digest.add(&[value.into()]);
        }
        check_estimates(digest);
    });
}
