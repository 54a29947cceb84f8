//! Tests of the t-digest and its persistence.

use redstart_base::rng::Rng;
use redstart_store::value::module::Item::{Double, Unsigned};
use redstart_store::value::module::{ItemBuffer, ModuleValue};

use super::digest::{MAX_WEIGHT, TDigest};
use crate::probabilistic::test_support::*;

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
fn tdigest_is_not_affected_by_reads() {
    for (seed, compression, distinct) in [(1, 1, 1000), (2, 5, 3), (3, 50, 1 << 40)] {
        let (mut unread, mut read, mut rng) = (TDigest::new(compression), TDigest::new(compression), Rng::new(seed));
        for step in 0..1500 {
            let values: Vec<f64> = (0..=rng.below(3)).map(|_| rng.below(distinct) as f64 / 7.0).collect();
            unread.add(&values).unwrap();
            read.add(&values).unwrap();
            // The pauses are long enough for the list to become unsorted again.
            if step % 200 < 100 {
                assert_eq!(read.distribution().centroids().collect::<Vec<_>>(), unread.compressed_centroids());
            }
        }
        assert_eq!(saved(&unread), saved(&read));
    }
}

#[test]
fn tdigest_stays_sorted_while_reads_and_writes_alternate() {
    let mut digest = digest_of(100, (0..300).rev().map(f64::from));
    for value in 0..1000 {
        digest.distribution();
        digest.add(&[f64::from(value * 37 % 300)]).unwrap();
        assert!(digest.centroids.is_sorted_by_key(|centroid| centroid.mean));
    }
}

#[test]
fn tdigest_is_saved_as_the_few_centroids_that_answer_its_queries() {
    let (mut rng, mut digest) = (Rng::new(1), TDigest::new(100));
    for _ in 0..50 {
        (0..97).for_each(|_| digest.add(&[rng.below(1 << 20) as f64]).unwrap());
        let (copy, view) = (reloaded(&digest), digest.distribution().centroids().collect::<Vec<_>>());
        assert!(copy.centroids.len() < 100, "{}", copy.centroids.len());
        assert_eq!(copy.centroids, view);
        assert_eq!(copy.compressed_centroids(), view);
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
