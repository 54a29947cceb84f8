//! Tests of the choice and the lifetime of dictionaries.

use super::*;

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
        if compressor.compress(rng.next_u64(), &value, &mut out) {
            compressor.retain(&out);
            assert_eq!(compressor.decompress(&out), value);
            stored.push(out.clone());
        }
    }
    stored
}

#[test]
fn compression_header_holds_every_length() {
    let (mut compressor, mut out) = (Compressor::new(CompressionMode::Always), Vec::new());
    for len in [1, 127, 128, 129, 383, 384, MAX_LEN] {
        assert!(compressor.compress(0, &vec![7; len], &mut out));
        assert_eq!((plain_len(&out), compressor.decompress(&out)), (len, vec![7; len]));
    }
    assert!(!compressor.compress(0, &vec![7; MAX_LEN + 1], &mut out));
}

#[test]
#[ignore = "slow"]
fn compression_follows_a_change_of_kind_and_frees_the_old_dictionary() {
    let mut compressor = Compressor::new(CompressionMode::On);
    let old = store(&mut compressor, std::iter::repeat_n(1, 20_000));
    assert!(old.len() > 19_700 && compressor.stats().dictionaries == 1, "{}", old.len());
    let new = store(&mut compressor, std::iter::repeat_n(2, 20_000));
    assert!(new.len() > 19_500 && compressor.stats().dictionaries == 2, "{}", new.len());
    old[1..].iter().for_each(|stored| compressor.release(stored));
    compressor.retire_unprofitable_dictionaries();
    assert!(compressor.needs_conversion(&old[0]) && !compressor.needs_conversion(&new[0]));
    assert_eq!(compressor.decompress(&old[0]).len(), 400);
    compressor.release(&old[0]);
    assert_eq!((compressor.stats().dictionaries, compressor.stats().compressed.values), (1, new.len() as u64));
}

#[test]
#[ignore = "slow"]
fn compression_converges_when_kinds_alternate() {
    for run in [1, 100, 1000] {
        let mut compressor = Compressor::new(CompressionMode::On);
        store(&mut compressor, (0..60_000).map(|n| n / run % 3));
        let later = store(&mut compressor, (0..6_000).map(|n| n / run % 3));
        assert!(later.len() > 5_700 && compressor.stats().dictionaries <= 6, "{run}: {}", later.len());
    }
}

#[test]
fn compression_makes_no_dictionary_from_incompressible_values() {
    let mut compressor = Compressor::new(CompressionMode::On);
    assert!(store(&mut compressor, 0..5_000).is_empty());
    assert_eq!(compressor.stats().dictionaries, 0);
}

#[test]
#[ignore = "slow"]
fn compression_resumes_soon_after_incompressible_values() {
    let mut compressor = Compressor::new(CompressionMode::On);
    store(&mut compressor, 0..30_000);
    let stored = store(&mut compressor, std::iter::repeat_n(1, 10_000));
    assert!(stored.len() > 8_500, "{}", stored.len());
}

#[test]
#[ignore = "slow"]
fn compression_keeps_its_dictionaries_when_all_ids_are_in_use() {
    let mut compressor = Compressor::new(CompressionMode::On);
    store(&mut compressor, (0..280 * 250).map(|n| n / 250));
    assert_eq!(compressor.stats().dictionaries, u64::from(NO_DICTIONARY));
    assert_eq!(store(&mut compressor, std::iter::repeat_n(0, 10)).len(), 10);
}

#[test]
#[ignore = "slow"]
fn compressed_size_does_not_depend_on_the_order_of_kinds() {
    const VALUES: u64 = 40_000;
    let sizes = [1, 50, VALUES / 40].map(|run| {
        let mut compressor = Compressor::new(CompressionMode::On);
        store(&mut compressor, (0..VALUES).map(|n| n / run % 40));
        VALUES * 400 - compressor.compressed.saved_bytes() + compressor.stats().memory
    });
    let smallest = *sizes.iter().min().unwrap();
    assert!(smallest < VALUES * 140 && sizes.iter().all(|size| size * 10 <= smallest * 11), "{sizes:?}");
}

#[test]
fn compressed_prose_stays_readable_while_the_general_dictionary_grows() {
    let (mut compressor, mut rng, mut out) = (Compressor::new(CompressionMode::On), Rng::new(1), Vec::new());
    let words: Vec<[u8; 8]> = (0..1_000).map(|_| rng.next_u64().to_le_bytes()).collect();
    let mut stored = Vec::new();
    for key in 0..4_000 {
        let text: Vec<u8> = (0..40).flat_map(|_| words[rng.index(words.len())]).collect();
        if compressor.compress(key, &text, &mut out) {
            compressor.retain(&out);
            stored.push((out.clone(), text));
        }
    }
    assert!(stored.len() > 3_000 && compressor.stats().dictionaries == 1, "{:?}", compressor.stats());
    assert!(stored.iter().all(|(stored, text)| compressor.decompress(stored) == *text));
}

#[test]
fn compression_makes_no_dictionary_for_a_single_key() {
    let (mut compressor, mut rng) = (Compressor::new(CompressionMode::On), Rng::new(9));
    for _ in 0..2_000 {
        compressor.compress(7, &value(1, &mut rng), &mut Vec::new());
    }
    assert_eq!(compressor.stats().dictionaries, 0);
}
