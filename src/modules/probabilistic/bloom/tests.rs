//! Tests of the Bloom filter and its persistence.

use redstart_base::murmur::murmur2;
use redstart_store::value::module::Item::{Double, String, Unsigned};
use redstart_store::value::module::{ItemBuffer, ModuleValue};

use super::filter::{BloomFilter, Options, Parameters};
use crate::probabilistic::chunks::{ChunkError, Chunked};
use crate::probabilistic::test_support::*;

fn filled(capacity: u64, error_rate: f64, expansion: u32, items: u64) -> BloomFilter {
    let parameters = Parameters { capacity, error_rate, expansion, is_scaling: expansion > 0 };
    let mut filter = BloomFilter::new(parameters, &mut unlimited()).unwrap();
    for number in 0..items {
        filter.add(&item(number), &mut unlimited()).unwrap();
    }
    filter
}

#[test]
fn bloom_filter_has_no_false_negatives_and_keeps_its_error_rate() {
    for (capacity, error_rate, expansion) in [(5000, 0.01, 0), (500, 0.01, 2), (1000, 0.05, 1), (300, 0.002, 4)] {
        let filter = reloaded(&filled(capacity, error_rate, expansion, 5000));
        assert!((0..5000).all(|number| filter.contains(&item(number))));
        let false_positives = (5000..45_000).filter(|number| filter.contains(&item(*number))).count();
        assert!(false_positives as f64 <= 40_000.0 * error_rate * 1.3, "{false_positives} at {error_rate}");
    }
}

#[test]
fn bloom_filter_sizes_match_redis() {
    let filter = filled(100, 0.001, 2, 1000);
    let sizes: Vec<_> = filter.filters.iter().map(|filter| (filter.capacity, filter.bits, filter.hashes)).collect();
    assert_eq!(sizes, [(100, 1600, 11), (200, 3456, 12), (400, 7488, 13), (800, 16_128, 14)]);
}

#[test]
fn bloom_filter_is_unchanged_if_it_cannot_grow() {
    let mut smallest_error_rate = filled(1, 1e-323, 1, 1);
    assert_eq!(smallest_error_rate.filters[0].hashes, 1075);
    for filter in [&mut filled(10, 0.001, 0, 10), &mut filled(100, 1e-6, 32_768, 100), &mut smallest_error_rate] {
        let before = saved(filter);
        assert!(filter.add(b"new", &mut small_budget()).is_err());
        assert_eq!(filter.add(&item(0), &mut small_budget()), Ok(false));
        assert_eq!(saved(&reloaded(filter)), before);
    }
}

#[test]
fn bloom_filter_loads_old_encoding_versions() {
    // Old filters hash to 32 bits. Version 0 derives the number of bits from the capacity.
    let start = u64::from(murmur2(b"old", 0x9747_b28c));
    let step = u64::from(murmur2(b"old", start as u32));
    for (version, modulus) in [(0, 95), (1, 128), (2, 128), (3, 128)] {
        let mut array = vec![0; 16];
        (0..7).map(|i| (start + i * step) % modulus).for_each(|bit| array[bit as usize / 8] |= 1 << (bit % 8));
        let mut items = vec![Unsigned(1), Unsigned(1)];
        items.extend((version >= 2).then_some(Unsigned(0)));
        items.extend([Unsigned(10), Double(0.01), Unsigned(7), Double(9.585)]);
        items.extend((version >= 1).then_some([Unsigned(128), Unsigned(7)]).into_iter().flatten());
        items.extend([String(array), Unsigned(1)]);
        let mut filter = BloomFilter::load(&mut ItemBuffer(items.into()), version).unwrap();
        assert!(filter.contains(b"old") && !filter.contains(b"new"));
        assert_eq!((filter.options, filter.expansion), (Options::empty(), 2));

        (0..20).for_each(|number| drop(filter.add(&item(number), &mut unlimited())));
        let filter = reloaded(&filter);
        assert_eq!((filter.filters[1].bits, filter.filters[1].log2_bits, filter.filters[1].capacity), (256, 8, 23));
        assert!((0..20).all(|number| filter.contains(&item(number))));
    }
}

#[test]
fn bloom_filter_chunks_recreate_the_filter_and_stay_within_an_array() {
    let filter = filled(20, 0.01, 3, 200);
    let mut copy = BloomFilter::from_header(&filter.header(), &mut unlimited()).unwrap();
    copy_chunks(&filter, &mut copy);
    assert_eq!(copy.load_chunk(34, b"ab"), Err(ChunkError::TooLong));
    assert_eq!(copy.load_chunk(i64::MAX, b"ab"), Err(ChunkError::PastEnd));
    assert_eq!(copy.load_chunk(i64::MIN, b"ab"), Err(ChunkError::Malformed));
    assert_eq!(copy.load_chunk(2, b"ab"), Err(ChunkError::Malformed));
    assert_eq!(saved(&copy), saved(&filter));
    assert!([i64::MIN, -1, 0, i64::MAX].iter().all(|cursor| filter.chunk_after(*cursor).is_none()));

    let large = filled(20_000_000, 0.01, 0, 0);
    assert_eq!(large.chunk_after(1).map(|(cursor, chunk)| (cursor, chunk.len())), Some((1 + (16 << 20), 16 << 20)));
}

#[test]
fn bloom_filter_survives_corrupted_items_and_headers() {
    let exercise = |filter: &mut BloomFilter| {
        let mut budget = small_budget();
        (100..130).for_each(|number| drop(filter.add(&item(number), &mut budget)));
    };
    let filter = filled(4, 0.01, 2, 10);
    load_corrupted(&filter, exercise);
    for (at, byte) in (0..filter.header().len()).flat_map(|at| [(at, 0), (at, 0x40), (at, 0xff)]) {
        let mut header = filter.header();
        assert!(BloomFilter::from_header(&header[..at], &mut small_budget()).is_err());
        header[at] = byte;
        BloomFilter::from_header(&header, &mut small_budget()).iter_mut().for_each(exercise);
    }
}
