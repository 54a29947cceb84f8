//! Tests of the sparse array against an ordered map, and of its memory use.

use std::collections::BTreeMap;

use redstart_base::rng::Rng;

use super::*;

type Model = BTreeMap<u64, Vec<u8>>;

fn random_value(rng: &mut Rng, max_len: usize) -> Vec<u8> {
    match rng.index(8) {
        0..=2 => (rng.next_u64() as i64 >> rng.index(64)).to_string().into_bytes(),
        3..=6 => vec![b'a' + rng.index(26) as u8; rng.index(12)],
        _ => vec![b'A' + rng.index(26) as u8; rng.index(max_len)],
    }
}

fn assert_range(array: SparseArrayRef<'_>, model: &Model, low: u64, high: u64) {
    let expected = model.range(low..=high).map(|(&index, value)| (index, Elem::parse(value)));
    assert!(array.range(low, high).eq(expected.clone()), "{low}..={high}");
    assert!(array.range(low, high).rev().eq(expected.clone().rev()), "{low}..={high} in reverse");
    assert!(array.values(low, high).eq(expected.clone().map(|(_, value)| value)), "{low}..={high} without indexes");
    assert_eq!(array.count_range(low, high), expected.count());
}

fn assert_blocks(array: SparseArrayRef<'_>, model: &Model, width: u64) {
    let indexes: Vec<u64> = model.keys().copied().collect();
    let runs = indexes.chunk_by(|a, b| a / width == b / width);
    let expected: Vec<_> =
        runs.map(|run| Block { first: run[0], last: run[run.len() - 1], count: run.len() }).collect();
    let mut blocks = Vec::new();
    array.for_each_block(width, |block| blocks.push(block));
    assert_eq!(blocks, expected);
    assert_eq!(array.count_blocks(width), expected.len() as u64);
}

#[test]
fn sparse_array_counts_its_blocks_for_any_gaps() {
    let mut rng = Rng::new(2);
    for max_gap in [1, 2, 200, 600, 70_000, 1 << 40] {
        for len in [0, 1, 3, 700] {
            let (mut array, mut model, mut index) = (SparseArray::default(), Model::new(), rng.below(1000));
            for _ in 0..len {
                index += 1 + if rng.below(4) == 0 { rng.below(max_gap) } else { 0 };
                array.set(index, Elem::Int(1));
                model.insert(index, b"1".to_vec());
            }
            for width in [16, 256, 4096, 1 << 23] {
                assert_blocks(array.as_ref(), &model, width);
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn sparse_array_matches_the_model() {
    // Each case has the lowest index, the distance between indexes, their number, and the longest string.
    let cases = [
        (0, 1, 20, 300),
        (0, 1, 2000, 12),
        (0, 1, 300, 70_000),
        (65_000, 3, 1500, 200),
        (u64::from(u32::MAX) - 70_000, 257, 1000, 3000),
        (0, MAX_INDEX / 999, 1000, 12),
        (MAX_INDEX - 599, 1, 600, 12),
    ];
    for (seed, (base, stride, slots, max_len)) in cases.into_iter().enumerate() {
        let mut rng = Rng::new(seed as u64);
        let (mut array, mut model, mut cursor) = (SparseArray::default(), Model::new(), None);
        for step in 0..1500 {
            let slot = rng.index(slots);
            let last_slot = (slot + (rng.index(slots) >> rng.index(10))).min(slots - 1);
            let index_of = |slot: usize| base + slot as u64 * stride;
            let (low, high) = (index_of(slot), index_of(last_slot));
            match rng.index(10) {
                0..=4 => {
                    let mut run: Vec<u64> = (slot..=last_slot).take(40).map(index_of).collect();
                    if step % 2 == 0 {
                        run.reverse();
                    }
                    for index in run {
                        let value = random_value(&mut rng, max_len);
                        assert_eq!(array.set(index, Elem::parse(&value)), model.insert(index, value).is_none());
                    }
                }
                5 | 6 => assert_eq!(array.remove_range(low, low), usize::from(model.remove(&low).is_some())),
                7 => {
                    let before = model.len();
                    model.retain(|index, _| !(low..=high).contains(index));
                    assert_eq!(array.remove_range(low, high), before - model.len());
                }
                8 => {
                    cursor = (step % 3 != 0).then_some(low);
                    array.set_cursor(cursor);
                    array = array.clone();
                }
                _ => assert_range(array.as_ref(), &model, low, high),
            }
            let view = array.as_ref();
            let end = model.last_key_value().map_or(0, |(last, _)| last + 1);
            assert_eq!((view.count(), view.end(), view.cursor()), (model.len(), end, cursor));
            assert_eq!(view.get(high), model.get(&high).map(|value| Elem::parse(value)));
        }
        assert_range(array.as_ref(), &model, 0, MAX_INDEX);
        assert_blocks(array.as_ref(), &model, 256);
        assert_eq!(array.remove_range(0, MAX_INDEX), model.len());
        assert!(array.is_empty() && array.as_bytes().is_some());
    }
}

const COUNT: u64 = 10_000;

fn filled(indexes: impl Iterator<Item = u64>, elem: Elem<'_>) -> SparseArray {
    let mut array = SparseArray::default();
    for index in indexes {
        array.set(index, elem);
    }
    array
}

fn bytes_per_element(array: &SparseArray) -> f64 {
    array.as_ref().memory() as f64 / array.as_ref().count() as f64
}

#[test]
fn sparse_array_memory_depends_little_on_gaps_and_order() {
    let elem = Elem::Str(b"7 bytes");
    assert!(bytes_per_element(&filled(0..COUNT, elem)) < 8.5);
    assert!(bytes_per_element(&filled((0..COUNT).rev(), elem)) < 8.5);
    assert!(bytes_per_element(&filled((0..252).chain((1000..COUNT).rev()), elem)) < 8.5);
    assert!(bytes_per_element(&filled((0..COUNT).map(|n| n * 7919 % COUNT), elem)) < 12.0);
    assert!(bytes_per_element(&filled((0..COUNT).map(|n| n << 50), elem)) < 17.0);
}

#[test]
fn sparse_array_releases_memory_when_elements_are_removed_or_shortened() {
    let mut array = filled(0..COUNT, Elem::Str(b"7 bytes"));
    for low in (0..COUNT).step_by(20) {
        array.remove_range(low, low + 18);
    }
    assert!(bytes_per_element(&array) < 15.0, "{}", bytes_per_element(&array));

    let mut array = filled(0..1000, Elem::Str(&[b'x'; 5000]));
    for index in 0..1000 {
        array.set(index, Elem::Int(1));
    }
    assert!(bytes_per_element(&array) < 5.0, "{}", bytes_per_element(&array));
}
