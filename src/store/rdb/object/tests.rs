//! Tests that decoding a small collection gives the same bytes as inserting its elements one by one.

use redstart_base::hash::HashSeed;
use redstart_base::rng::Rng;

use super::*;
use crate::ds::listpack::Listpack;
use crate::rdb::output::Output;
use crate::value::list::End;
use crate::value::{List, Set, Zset};

const ROUNDS: u64 = 400;

/// Returns the default limits, or limits that the random collections often exceed.
fn random_limits(rng: &mut Rng) -> Limits {
    let limits = Limits::new(HashSeed::new(rng.next_u64()));
    if rng.below(3) > 0 {
        return limits;
    }
    Limits {
        set_max_listpack_entries: rng.index(30),
        set_max_listpack_value: rng.index(50),
        zset_max_listpack_entries: rng.index(30),
        list_max_listpack_size: 1 + rng.below(30) as i32,
        list_packed_threshold: 20 + rng.index(300),
        ..limits
    }
}

/// Returns members of every encoding. Some of the results contain a duplicate.
fn random_members(rng: &mut Rng) -> Vec<String> {
    let member = |rng: &mut Rng| match rng.below(20) {
        0 => "x".repeat(rng.index(70)),
        1..4 => format!("1{}", "0".repeat(rng.index(20))),
        4..10 => (rng.next_u64() as i64 >> rng.below(60)).to_string(),
        10 => format!("{}.5", rng.below(1000)),
        _ => format!("m{}", rng.below(10_000)),
    };
    (0..=rng.below(25)).map(|_| member(rng)).collect()
}

/// Returns a listpack in which some integers are stored as strings.
fn listpack_of<'a>(strings: impl Iterator<Item = &'a String>, rng: &mut Rng) -> Vec<u8> {
    let mut listpack = Listpack::new();
    for string in strings.map(String::as_bytes) {
        listpack.push_elem(if rng.below(8) == 0 { Elem::Str(string) } else { Elem::parse(string) });
    }
    listpack.into_bytes()
}

/// Encodes `lengths` and then `strings`, and decodes them as a value of the type `code`.
fn load(code: u8, lengths: &[u64], strings: &[impl AsRef<[u8]>], limits: &Limits) -> Option<Value> {
    let mut out = Output::new(Vec::new(), 4096, false, true);
    lengths.iter().for_each(|length| out.length(*length).unwrap());
    strings.iter().for_each(|string| out.string(string.as_ref()).unwrap());
    let bytes = out.finish().unwrap().0;
    let mut source = Source::new(&bytes[..], false, Some(bytes.len() as u64));
    let templates = Templates::default();
    match source.observed(&mut |_| Ok(()), |source| decode(source, code, Dialect::Redis, &templates, limits)) {
        Ok(Decoded::Value(value)) => Some(value),
        _ => None,
    }
}

#[track_caller]
fn assert_same(loaded: Option<Value>, expected: Option<Value>) {
    assert_eq!(loaded.as_ref().map(Value::as_inline), expected.as_ref().map(Value::as_inline));
}

#[test]
fn decoded_sorted_set_matches_individual_inserts() {
    const SCORES: [&str; 10] = [
        "0",
        "-0",
        "7",
        "1.50",
        "-inf",
        "1e18",
        "9007199254740993",
        "0.30000000000000004",
        "nan",
        "9223372036854775807",
    ];
    let (mut rng, mut direct) = (Rng::new(1), 0);
    for round in 0..ROUNDS {
        let limits = Limits { zset_max_listpack_value: usize::MAX, ..random_limits(&mut rng) };
        let mut pairs = Vec::new();
        for member in random_members(&mut rng) {
            let score = match round % 4 {
                0 => "3".to_owned(),
                1 => SCORES[rng.index(SCORES.len())].to_owned(),
                _ => (rng.below(100_000) as f64 / 4.0).to_string(),
            };
            pairs.push((score.parse::<f64>().unwrap() + 0.0, member, score));
        }
        pairs.sort_by(|one, other| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
        if rng.below(4) == 0 {
            let at = rng.index(pairs.len());
            pairs.swap(at, at.saturating_sub(1));
        }
        let mut zset = Zset::new();
        let is_valid = pairs
            .iter()
            .all(|(score, member, _)| !score.is_nan() && zset.insert(member.as_bytes(), *score, &limits).is_none());
        let listpack = listpack_of(pairs.iter().flat_map(|(_, member, score)| [member, score]), &mut rng);
        direct += u64::from(Zset::from_sorted_listpack(Reader::new(&listpack).unwrap(), &limits).is_some());
        assert_same(load(kind::ZSET_LISTPACK, &[], &[listpack], &limits), is_valid.then(|| zset.into_value()));
    }
    assert!(direct > ROUNDS / 3, "{direct} listpacks were converted directly");
}

#[test]
fn decoded_set_matches_individual_inserts() {
    let (mut rng, mut direct) = (Rng::new(2), 0);
    for _ in 0..ROUNDS {
        let (limits, members, mut set) = (random_limits(&mut rng), random_members(&mut rng), Set::default());
        let is_valid = members.iter().all(|member| set.insert(member.as_bytes(), &limits));
        let expected = || is_valid.then(|| set.clone().into_value());
        let listpack = listpack_of(members.iter(), &mut rng);
        direct += u64::from(Set::from_listpack(Reader::new(&listpack).unwrap(), &limits).is_some());
        assert_same(load(kind::SET_LISTPACK, &[], &[listpack], &limits), expected());
        assert_same(load(kind::SET, &[members.len() as u64], &members, &limits), expected());
    }
    assert!(direct > ROUNDS / 5, "{direct} listpacks were converted directly");
}

#[test]
fn decoded_list_matches_individual_pushes() {
    let mut rng = Rng::new(3);
    for _ in 0..ROUNDS {
        let (limits, elements, mut list) = (random_limits(&mut rng), random_members(&mut rng), List::new());
        elements.iter().for_each(|element| list.push(End::Right, element.as_bytes(), &limits));
        let listpack = listpack_of(elements.iter(), &mut rng);
        assert_same(load(kind::LIST_QUICKLIST_2, &[1, 2], &[listpack], &limits), Some(list.into_value()));
    }
}

#[test]
fn direct_conversions_decline_a_wrong_element_count() {
    let (limits, strings) = (Limits::new(HashSeed::new(0)), ["a", "1", "b", "2"].map(String::from));
    let mut listpack = listpack_of(strings.iter(), &mut Rng::new(4));
    for count in [0, 2, 3, 4, 5, 6] {
        listpack[4] = count;
        for code in [kind::ZSET_LISTPACK, kind::SET_LISTPACK] {
            assert_eq!(load(code, &[], &[&listpack], &limits).is_some(), count == 4, "{code} {count}");
        }
    }
}
