//! Tests of the Cuckoo filter and its persistence.

use redstart_base::rng::Rng;
use redstart_store::value::module::ModuleValue;

use super::filter::{CuckooFilter, InsertError, InsertLimits, MAX_FILTERS, Parameters};
use crate::probabilistic::chunks::Chunked;
use crate::probabilistic::test_support::*;

fn no_limits() -> InsertLimits {
    InsertLimits::new(unlimited(), MAX_FILTERS)
}

fn filled(capacity: u64, bucket_size: u8, max_iterations: u16, expansion: u16, items: u64) -> CuckooFilter {
    let parameters = Parameters { bucket_size, max_iterations, expansion };
    let mut filter = CuckooFilter::new(capacity, parameters, &mut unlimited()).unwrap();
    (0..items).for_each(|number| filter.insert(&item(number), &mut no_limits()).unwrap());
    filter
}

#[test]
fn cuckoo_filter_has_no_false_negatives_after_deletions_and_compactions() {
    for (seed, bucket_size, expansion) in [(1, 1, 1), (2, 2, 2), (3, 5, 1)] {
        let (mut filter, mut present, mut rng) =
            (filled(64, bucket_size, 20, expansion, 0), Vec::new(), Rng::new(seed));
        for step in 0..3000 {
            if rng.below(10) < if step < 1500 { 7 } else { 3 } {
                present.push(rng.below(2000));
                filter.insert(&item(present[present.len() - 1]), &mut no_limits()).unwrap();
            } else if !present.is_empty() {
                assert!(filter.delete(&item(present.swap_remove(rng.index(present.len())))));
            }
            if step % 250 == 0 {
                filter.compact(true);
                filter = reloaded(&filter);
                let copies = |number: &u64| present.iter().filter(|other| *other == number).count();
                assert!(present.iter().all(|number| filter.count(&item(*number)) >= copies(number)));
            }
        }
        assert_eq!(filter.items, present.len() as u64);
        assert!(present.iter().all(|number| filter.delete(&item(*number))));
        assert_eq!(filter.filters.len(), 1);
        assert!(filter.filters[0].slots.iter().all(|slot| *slot == 0));
    }
}

#[test]
fn cuckoo_filter_keeps_its_error_rate() {
    let filter = filled(4096, 4, 500, 0, 3700);
    assert!((0..3700).all(|number| filter.contains(&item(number))));
    let false_positives = (5000..25_000).filter(|number| filter.contains(&item(*number))).count();
    assert!(false_positives < 20_000 * 2 * 4 / 255, "{false_positives}");
}

#[test]
fn cuckoo_filter_grows_as_in_redis() {
    for (capacity, bucket_size, max_iterations, expansion, filters) in
        [(64, 1, 20, 1, 18), (64, 2, 20, 1, 17), (256, 4, 500, 1, 4), (64, 2, 20, 2, 5), (64, 2, 500, 3, 3)]
    {
        let mut filter = filled(capacity, bucket_size, max_iterations, expansion, 0);
        (0..1000).for_each(|number| filter.insert(number.to_string().as_bytes(), &mut no_limits()).unwrap());
        assert_eq!(filter.filters.len(), filters);
        assert!((0..1000).all(|number| filter.contains(number.to_string().as_bytes())));
    }
}

/// Replicas and AOF files repeat the commands, so every release must put each fingerprint in the same slot.
#[test]
fn cuckoo_filter_evicts_and_compacts_into_fixed_slots() {
    for (capacity, bucket_size, max_iterations, expansion, expected) in [
        (64, 1, 20, 1, 0xb347_2f80_7112_b6c3),
        (64, 2, 20, 2, 0x98e7_c942_cad0_b483),
        (96, 3, 7, 1, 0xeba0_9c7b_dde6_c80b),
        (256, 4, 500, 0, 0x4bad_9334_9331_0b02),
    ] {
        let add_slots = |sum: u64, filter: &CuckooFilter| {
            filter.arrays().flatten().fold(sum, |sum, slot| sum.wrapping_mul(31).wrapping_add(u64::from(*slot)))
        };
        let mut filter = filled(capacity, bucket_size, max_iterations, expansion, 0);
        (0..600).for_each(|number| drop(filter.insert(&item(number), &mut no_limits())));
        let mut checksum = add_slots(0, &filter);
        for step in 0..600 {
            filter.delete(&item(step * 7 % 600));
            if step % 100 == 99 {
                filter.compact(true);
            }
            checksum = add_slots(checksum, &filter);
        }
        assert_eq!(checksum, expected, "bucket size {bucket_size}");
    }
}

#[test]
fn cuckoo_filter_is_unchanged_by_a_failed_insertion() {
    for (expansion, mut limits) in
        [(0, no_limits()), (1, InsertLimits::new(unlimited(), 2)), (32_768, InsertLimits::new(small_budget(), 9))]
    {
        let (mut filter, mut failures) = (filled(96, 3, 7, expansion, 0), 0);
        for number in 0..300 {
            let before = saved(&filter);
            if let Err(error) = filter.insert(&item(number), &mut limits) {
                assert_eq!(error == InsertError::Full, expansion < 2);
                assert_eq!(saved(&filter), before);
                failures += 1;
            }
        }
        assert!(failures > 100);
    }
}

#[test]
fn cuckoo_filter_limits_the_displacements_of_failing_insertions() {
    // Without the limit, this would take more than 6 billion displacements.
    let (mut filter, mut limits) = (filled(4, 2, u16::MAX, 0, 0), no_limits());
    assert_eq!((0..100_000).filter(|number| filter.insert(&item(*number), &mut limits).is_ok()).count(), 4);
}

#[test]
fn cuckoo_filter_loads_old_encoding_versions() {
    let filter = filled(16, 2, 20, 1, 20);
    assert_eq!(filter.filters.len(), 2);
    let mut items = saved(&filter);
    items.0 = [0, 1, 2, 8, 10].map(|index| items.0[index].clone()).into();
    assert_eq!(saved(&CuckooFilter::load(&mut items, 3).unwrap()), saved(&filter));
}

#[test]
fn cuckoo_filter_chunks_recreate_the_filter() {
    let filter = filled(16, 4, 10, 2, 90);
    let mut copy = CuckooFilter::from_header(&filter.header(), &mut unlimited()).unwrap();
    copy_chunks(&filter, &mut copy);
    assert_eq!(saved(&copy), saved(&filter));
}

#[test]
fn cuckoo_filter_survives_corrupted_items_and_headers() {
    let exercise = |filter: &mut CuckooFilter| {
        let mut limits = InsertLimits::new(small_budget(), 4);
        (100..110).for_each(|number| drop(filter.insert(&item(number), &mut limits)));
        (0..3).for_each(|number| _ = filter.delete(&item(number)));
    };
    let filter = filled(8, 2, 5, 2, 20);
    load_corrupted(&filter, exercise);
    for (at, byte) in (0..filter.header().len()).flat_map(|at| [(at, 0), (at, 0x40), (at, 0xff)]) {
        let mut header = filter.header();
        assert!(CuckooFilter::from_header(&header[..at], &mut small_budget()).is_err());
        header[at] = byte;
        CuckooFilter::from_header(&header, &mut small_budget()).iter_mut().for_each(exercise);
    }
}
