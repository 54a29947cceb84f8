//! Seeded property tests of the kernels and indexes.

use std::collections::BTreeMap;

use redstart_base::rng::Rng;

use super::*;

const ELEMENTS: [Element; 6] = [Element::F32, Element::F64, Element::F16, Element::BF16, Element::I8, Element::U8];

fn uniform(rng: &mut Rng) -> f64 {
    rng.below(2001) as f64 / 1000.0 - 1.0
}

/// Returns a vector near one of eight centres.
fn clustered(space: &Space, rng: &mut Rng) -> Vector {
    let mut centre = Rng::new(rng.below(8));
    let numbers: Vec<f64> = (0..space.dimension()).map(|_| uniform(&mut centre) + 0.3 * uniform(rng)).collect();
    space.encode_numbers(&numbers).unwrap()
}

fn new_index(dimension: usize, m: usize) -> VectorIndex {
    VectorIndex::new(Space::new(Element::F32, Metric::L2, dimension).unwrap(), Some(HnswParams::new(m, 40)))
}

fn recall(index: &VectorIndex, rng: &mut Rng) -> f64 {
    let mut found = 0;
    for _ in 0..40 {
        let query = clustered(index.space(), rng);
        let exact = index.scan(&query, 10, f64::INFINITY, Limits::NONE).hits;
        found += index.nearest(&query, 10, 30, Limits::NONE).hits.iter().filter(|hit| exact.contains(hit)).count();
    }
    found as f64 / 400.0
}

fn restore(index: &VectorIndex, m: usize, vectors: &BTreeMap<u32, Vector>) -> VectorIndex {
    let mut restore = Restore::new(*index.space(), HnswParams::new(m, 40));
    index.save_links().for_each(|piece| restore.read_links(&piece).unwrap());
    for id in index.ids() {
        match vectors.get(&id) {
            Some(vector) => restore.attach(id, vector),
            None => restore.skip(),
        }
    }
    restore.finish().unwrap()
}

#[test]
fn vector_kernels_match_the_portable_ones_bit_for_bit() {
    let mut rng = Rng::new(1);
    for element in ELEMENTS.into_iter().chain([Element::Binary]) {
        let metric = if element == Element::Binary { Metric::Cosine } else { Metric::L2 };
        for dimension in (1..100).chain([384, 1001]) {
            let space = Space::new(element, metric, dimension).unwrap();
            let [a, b] = [(); 2].map(|()| {
                space.encode_numbers(&(0..dimension).map(|_| uniform(&mut rng) * 200.0).collect::<Vec<_>>()).unwrap()
            });
            let (a, b) = (a.as_bytes(), b.as_bytes());
            assert_eq!(simd::fastest::<true>(element)(a, b), simd::portable::<true>(element)(a, b));
            assert_eq!(simd::fastest::<false>(element)(a, b), simd::portable::<false>(element)(a, b));
        }
    }
    let (high, low) = (vec![255; MAX_DIMENSION], vec![0; MAX_DIMENSION]);
    assert_eq!(simd::fastest::<true>(Element::U8)(&high, &low), 255.0 * 255.0 * MAX_DIMENSION as f64);
}

#[test]
fn vector_distances_follow_their_definitions() {
    for element in ELEMENTS {
        for (metric, expected) in [(Metric::L2, 2.0), (Metric::InnerProduct, -23.0), (Metric::Cosine, 0.04)] {
            let space = Space::new(element, metric, 2).unwrap();
            let [a, b] = [[3.0, 4.0], [4.0, 3.0]].map(|numbers| space.encode_numbers(&numbers).unwrap());
            assert!((space.distance(a.as_bytes(), b.as_bytes()) - expected).abs() < 0.005, "{element:?} {metric:?}");
        }
    }
    let space = Space::new(Element::F32, Metric::Cosine, 1).unwrap();
    let [one, zero, nan, huge] = [1.0, 0.0, f64::NAN, 1e30].map(|number| space.encode_numbers(&[number]).unwrap());
    let distances = [zero, nan, huge].map(|other| space.distance(one.as_bytes(), other.as_bytes()));
    assert_eq!(distances, [1.0, f64::INFINITY, 0.0]);
}

/// Restoring validates the links and joins components, so unchanged links prove that every layer was connected.
#[test]
#[ignore = "slow"]
fn vector_graph_stays_connected_under_random_writes() {
    for (seed, m, distinct, steps) in [(1, 2, u64::MAX, 1500), (2, 2, 3, 1500), (3, 4, 40, 1000), (4, 40, 500, 300)] {
        let (mut rng, mut index, mut vectors) = (Rng::new(seed), new_index(4, m), BTreeMap::new());
        for step in 0..steps {
            let id = rng.below(150) as u32;
            if rng.below(10) < if step / 250 % 2 == 0 { 9 } else { 2 } {
                let vector = clustered(index.space(), &mut Rng::new(rng.below(distinct)));
                index.insert(id, &id.to_le_bytes(), &vector);
                vectors.insert(id, vector);
            } else {
                assert_eq!(index.remove(id), vectors.remove(&id).is_some());
            }
            if step % 5 == 0 {
                assert!(restore(&index, m, &vectors).save_links().eq(index.save_links()), "seed {seed}, step {step}");
            }
        }
        for (&id, vector) in &vectors {
            let mut is_wanted = |other| other == id;
            let limits = Limits { filter: Some(&mut is_wanted), ..Limits::NONE };
            assert_eq!(index.nearest(vector, 1, 1, limits).hits, [Hit { id, distance: 0.0 }]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn vector_recall_and_memory_survive_churn_and_mass_removal() {
    let (mut rng, mut index) = (Rng::new(5), new_index(8, 8));
    for step in 0..3000u32 {
        let id = if step < 1000 { step } else { rng.below(1000) as u32 };
        index.insert(id, &step.to_le_bytes(), &clustered(index.space(), &mut rng));
    }
    assert!(recall(&index, &mut rng) > 0.95);
    let memory = index.memory();
    (100..1000).for_each(|id| assert!(index.remove(id)));
    assert!(recall(&index, &mut rng) > 0.95);
    assert!(index.memory() < memory / 3);
}

#[test]
fn vector_index_continues_identically_after_a_restore() {
    let (mut rng, mut index, mut vectors) = (Rng::new(6), new_index(8, 6), BTreeMap::new());
    for id in 0..600u32 {
        vectors.insert(id, clustered(index.space(), &mut rng));
        index.insert(id, &id.to_le_bytes(), &vectors[&id]);
    }
    let mut copy = restore(&index, 6, &vectors);
    vectors.retain(|id, _| id % 3 == 0);
    let partial = restore(&index, 6, &vectors);
    assert!(partial.len() == 200 && recall(&partial, &mut rng) > 0.95);
    for id in 400..700u32 {
        let vector = clustered(index.space(), &mut rng);
        index.insert(id, &id.to_le_bytes(), &vector);
        copy.insert(id, &id.to_le_bytes(), &vector);
    }
    assert!(copy.save_links().eq(index.save_links()) && copy.ids().eq(index.ids()));
}

#[test]
fn vector_restore_rejects_corrupt_links() {
    let (mut rng, mut index) = (Rng::new(7), new_index(2, 2));
    let vector = clustered(index.space(), &mut rng);
    (0..20u32).for_each(|id| index.insert(id, &id.to_le_bytes(), &clustered(index.space(), &mut rng)));
    let saved = index.save_links().next().unwrap();
    for position in 0..saved.len() {
        let mut bytes = saved.clone();
        bytes[position] ^= 1 << rng.below(8);
        let mut restore = Restore::new(*index.space(), HnswParams::new(2, 40));
        let read = restore.read_links(&bytes);
        (0..20).for_each(|id| restore.attach(id, &vector));
        assert!(read.is_err() || restore.finish().is_err(), "byte {position}");
    }
}

#[test]
fn vector_range_queries_filters_and_stop() {
    let (mut rng, mut index) = (Rng::new(8), new_index(4, 8));
    (0..1500u32).for_each(|id| index.insert(id * 7, &id.to_le_bytes(), &clustered(index.space(), &mut rng)));
    for _ in 0..20 {
        let query = clustered(index.space(), &mut rng);
        let exact =
            index.scan(&query, 60, f64::INFINITY, Limits { filter: Some(&mut |id| id % 2 == 0), ..Limits::NONE });
        let mut is_even = |id| id % 2 == 0;
        let limits = Limits { filter: Some(&mut is_even), ..Limits::NONE };
        assert_eq!(index.within(&query, exact.hits[59].distance, 0.2, limits).hits, exact.hits);
        assert_eq!(index.distance(&query, exact.hits[0].id), Some(exact.hits[0].distance));
        assert!(index.within(&query, 1e9, 0.0, Limits { stop: Some(&mut || true), ..Limits::NONE }).stopped);
        assert!(index.scan(&query, 1, 1e9, Limits { stop: Some(&mut || true), ..Limits::NONE }).stopped);
    }
}
