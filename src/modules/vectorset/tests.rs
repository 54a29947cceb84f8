//! Seeded property tests of vector sets, their loader and their filters.

use std::collections::BTreeMap;
use std::ops::Bound;

use redstart_base::rng::Rng;
use redstart_store::keyspace::MemoryBudget;
use redstart_store::value::module::{Item, ItemBuffer, ModuleValue};

use super::filter::Filter;
use super::quantization::{Projection, Quantization};
use super::set::VectorSet;
use crate::vector::Limits;

const QUANTIZATIONS: [Quantization; 3] = [Quantization::None, Quantization::Q8, Quantization::Binary];

fn new_set(quantization: Quantization) -> VectorSet {
    let projection = Projection::new(8, 6, &mut { MemoryBudget::UNLIMITED }).unwrap();
    VectorSet::new(quantization.space(6).unwrap(), quantization, 4, Some(projection))
}

fn random_values(rng: &mut Rng) -> Vec<f32> {
    (0..6).map(|_| rng.below(200) as f32 - 100.0).collect()
}

fn saved(set: &VectorSet) -> ItemBuffer {
    let mut items = ItemBuffer::default();
    set.save(&mut items);
    items
}

#[test]
fn vector_set_matches_a_model_and_a_reloaded_copy_under_random_writes() {
    for quantization in QUANTIZATIONS {
        let (mut rng, mut model) = (Rng::new(1), BTreeMap::<Vec<u8>, Option<Vec<u8>>>::new());
        let mut sets = [new_set(quantization), new_set(quantization)];
        for step in 0..600 {
            let (name, values) = (rng.below(80).to_string().into_bytes(), random_values(&mut rng));
            let attributes = [None, Some(&b""[..]), Some(&b"{}"[..])][rng.index(3)];
            if rng.below(4) == 0 && model.remove(&name).is_some() {
                sets.iter_mut().for_each(|set| set.remove(set.members.find(&name).unwrap()));
            } else {
                let is_new = !model.contains_key(&name);
                sets.iter_mut().for_each(|set| assert_eq!(set.add(&name, &values, attributes, Some(10)), is_new));
                let expected = model.entry(name).or_default();
                attributes.inspect(|text| *expected = (!text.is_empty()).then(|| text.to_vec()));
            }
            if step % 50 == 49 {
                assert_eq!(saved(&sets[0]), saved(&sets[1]));
                sets[1] = VectorSet::load(&mut saved(&sets[1]), 0).unwrap();
            }
        }
        let members = &sets[0].members;
        let actual = members.starting_at(Bound::Unbounded).map(|(_, slot)| members.get(slot));
        assert!(actual.map(|m| (m.name(), m.attributes())).eq(model.iter().map(|(n, a)| (&n[..], a.as_deref()))));
        assert_eq!(members.with_attributes(), model.values().flatten().count());
    }
}

#[test]
#[ignore = "slow"]
fn vector_set_loader_accepts_only_usable_sets() {
    let mut rng = Rng::new(2);
    for quantization in QUANTIZATIONS {
        let mut set = new_set(quantization);
        (0..10).for_each(|name| _ = set.add(&[name], &random_values(&mut rng), Some(b"{}"), None));
        let items = saved(&set);
        for _ in 0..1500 {
            let mut changed = items.clone();
            match &mut changed.0[rng.index(items.0.len())] {
                Item::Unsigned(value) => {
                    *value = [0, *value ^ 1 << rng.below(64), rng.below(12), u64::MAX][rng.index(4)]
                }
                Item::String(bytes) => *bytes = vec![[0, 0xff][rng.index(2)]; bytes.len() + rng.index(2)],
                _ => unreachable!("a vector set has no other items"),
            }
            let Ok(mut loaded) = VectorSet::load(&mut changed, 0) else { continue };
            let values = loaded.values(0);
            loaded.add(b"new", &values, None, None);
            loaded.remove(0);
            let query = loaded.quantization.encode(loaded.graph.space(), &values).0;
            assert_eq!(loaded.graph.within(&query, f64::INFINITY, 0.0, Limits::NONE).hits.len(), loaded.len());
            assert!(VectorSet::load(&mut saved(&loaded), 0).is_ok());
        }
    }
}

#[test]
fn vector_set_filters_follow_redis() {
    let json = br#"{"o": {"n": "}"}, "n": 5, "s": "a\"b", "d": "5", "t": true, "u": null, "a": [1, "x"], "a-b": 1}"#;
    let is_true = ".n == 5;.d == 5;.t == 1;.u == null;.a-b;.n -1 == 4;1 - -1 == 2;2**3**2 == 512;-2**2 == 4;5.5%2 == 1.5;\
        1 or 0 and 0;'a\"b' == .s;'b' in .s;'1' in .a;1+1 in [2,];1 and!0;null < 1";
    let is_false = ".missing or 1;.o or 1;.u == 0;.d == '5.0';not 1 == 2;5 in .d;1 in [];'';.n-1";
    for (expressions, expected) in [(is_true, true), (is_false, false)] {
        for text in expressions.split(';') {
            assert_eq!(Filter::parse(text.as_bytes()).unwrap().matches(json), expected, "{text}");
        }
    }
    for text in ";1 1;1 +;(1;1);();!!1;true;1 = 1;1.2.3;'a;[1;[[1]];[1 2];.o.n;-.n".split(';') {
        assert!(Filter::parse(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn vector_set_filters_limit_their_depth_and_survive_random_input() {
    let nested = |depth: usize, open: &str, close: &str| format!("{}1{}", open.repeat(depth), close.repeat(depth));
    assert!(Filter::parse(nested(2000, "(1+", ")").as_bytes()).unwrap().matches(b"{}"));
    assert!(Filter::parse(nested(100_000, "(", ")").as_bytes()).is_err());
    let field = Filter::parse(b".a").unwrap();
    assert!(field.matches(format!("{{\"a\":{}}}", nested(64, "[", "]")).as_bytes()));
    assert!(!field.matches(format!("{{\"a\":{}}}", nested(100_000, "[", "]")).as_bytes()));

    let mut rng = Rng::new(3);
    let pieces: Vec<&str> = r#".a "a" : , [ ] { } ( ) ' " \ - 1 e ! * in null true"#.split(' ').collect();
    for _ in 0..20_000 {
        let text: String = (0..rng.below(8)).map(|_| pieces[rng.index(pieces.len())]).collect();
        _ = Filter::parse(text.as_bytes()).map(|filter| filter.matches(br#"{"a":[1]}"#));
        field.matches(format!("{{\"a\":{text}").as_bytes());
        field.matches(format!("{{\"b\":{text}").as_bytes());
    }
}
