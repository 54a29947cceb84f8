//! Tests of the choice and the lifetime of dictionaries.

use super::*;
use crate::base::rng::Rng;

/// Returns a 400-byte value. Values of one kind share all but their last 60 bytes, and none shrinks by itself.
fn value(kind: u64, rng: &mut Rng) -> Vec<u8> {
    let mut value = vec![0; 400];
    Rng::new(kind).fill(&mut value[..340]);
    rng.fill(&mut value[340..]);
    value
}

/// Stores one value for each kind. Returns the values that were compressed.
fn store(compressor: &mut Compressor, kinds: impl Iterator<Item = u64>) -> Vec<Vec<u8>> {
    let (mut rng, mut out, mut stored) = (Rng::new(u64::MAX), Vec::new(), Vec::new());
    for kind in kinds {
        let value = value(kind, &mut rng);
        if compressor.compress(&value, &mut out) {
            compressor.retain(&out);
            assert_eq!(compressor.decompress(&out), value);
            stored.push(out.clone());
        }
    }
    stored
}

fn stats(compressor: &Compressor) -> CompressionStats {
    let mut stats = CompressionStats::default();
    compressor.add_stats(&mut stats);
    stats
}

#[test]
fn compression_header_holds_every_length() {
    let (mut compressor, mut out) = (Compressor::new(CompressionMode::Always), Vec::new());
    for len in [1, 127, 128, 129, 383, 384, MAX_LEN] {
        assert!(compressor.compress(&vec![7; len], &mut out));
        assert_eq!((plain_len(&out), compressor.decompress(&out)), (len, vec![7; len]));
    }
    assert!(!compressor.compress(&vec![7; MAX_LEN + 1], &mut out));
}

#[test]
fn compression_follows_a_change_of_kind_and_frees_the_old_dictionary() {
    let mut compressor = Compressor::new(CompressionMode::On);
    let old = store(&mut compressor, std::iter::repeat_n(1, 20_000));
    assert!(old.len() > 19_700 && stats(&compressor).dictionaries == 1, "{}", old.len());
    let new = store(&mut compressor, std::iter::repeat_n(2, 20_000));
    assert!(new.len() > 19_500 && stats(&compressor).dictionaries == 2, "{}", new.len());
    old[1..].iter().for_each(|stored| compressor.release(stored));
    assert!(compressor.has_obsolete_dictionary(&old[0]) && !compressor.has_obsolete_dictionary(&new[0]));
    assert_eq!(compressor.decompress(&old[0]).len(), 400);
    compressor.release(&old[0]);
    assert_eq!((stats(&compressor).dictionaries, stats(&compressor).compressed.values), (1, new.len() as u64));
}

#[test]
fn compression_converges_when_kinds_alternate() {
    for run in [1, 100, 1000] {
        let mut compressor = Compressor::new(CompressionMode::On);
        store(&mut compressor, (0..60_000).map(|n| n / run % 3));
        let later = store(&mut compressor, (0..6_000).map(|n| n / run % 3));
        assert!(later.len() > 5_700 && stats(&compressor).dictionaries <= 6, "{run}: {}", later.len());
    }
}

#[test]
fn compression_makes_no_dictionary_from_incompressible_values() {
    let mut compressor = Compressor::new(CompressionMode::On);
    assert!(store(&mut compressor, 0..5_000).is_empty());
    assert_eq!(stats(&compressor).dictionaries, 0);
}

#[test]
fn compression_resumes_soon_after_incompressible_values() {
    let mut compressor = Compressor::new(CompressionMode::On);
    store(&mut compressor, 0..30_000);
    let stored = store(&mut compressor, std::iter::repeat_n(1, 10_000));
    assert!(stored.len() > 8_500, "{}", stored.len());
}

#[test]
fn compression_keeps_the_current_dictionary_when_all_ids_are_in_use() {
    let mut compressor = Compressor::new(CompressionMode::Always);
    for _ in 0..2 * MAX_DICTIONARIES {
        compressor.sampler = Sampler::new(CompressionMode::Always);
        assert_eq!(store(&mut compressor, 0..6).len(), 6);
    }
    assert_eq!(stats(&compressor).dictionaries, MAX_DICTIONARIES as u64);
}
