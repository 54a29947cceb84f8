//! Tests sets in every encoding against a `BTreeSet`, and the conversion thresholds.

use std::assert_matches;
use std::collections::BTreeSet;

use redstart_base::hash::HashSeed;

use super::*;

fn limits() -> Limits {
    Limits { set_max_intset_entries: 8, set_max_listpack_entries: 12, ..Limits::new(HashSeed::new(7)) }
}

fn members(set: SetRef<'_>) -> BTreeSet<Vec<u8>> {
    set.iter().map(Elem::to_vec).collect()
}

#[test]
fn set_matches_btree_set_model() {
    let mut rng = Rng::new(2);
    let mut encodings = BTreeSet::new();
    for round in 0..120 {
        let (mut set, mut model) = (Set::default(), BTreeSet::new());
        let range = 1 + rng.below(40);
        for _ in 0..150 {
            let number = rng.below(range);
            let string = if round % 3 > 0 && rng.below(9) == 0 { format!("m{number:017}") } else { number.to_string() };
            let string = string.into_bytes();
            match rng.below(8) {
                0..4 => assert_eq!(set.insert(&string, &limits()), model.insert(string)),
                4..6 => assert_eq!(set.remove(&string), model.remove(&string)),
                6 => assert_eq!(set.as_ref().contains(&string), model.contains(&string)),
                _ if model.is_empty() => {}
                _ => {
                    let popped = set.pop(&mut rng, |member| member.to_vec()).unwrap();
                    assert!(model.remove(&popped));
                }
            }
            assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
        }
        let view = set.as_ref();
        assert_eq!(members(view), model);
        for string in model.iter() {
            assert!(
                MemberProbe::new(Elem::parse(string)).is_in(view) && MemberProbe::new(Elem::Str(string)).is_in(view)
            );
        }
        assert!(!MemberProbe::new(Elem::Int(1000)).is_in(view));
        for count in [0, 1, model.len() / 4, model.len() / 2, model.len(), model.len() + 5] {
            let sample: BTreeSet<Vec<u8>> = view.sample(count, &mut rng).into_iter().map(Elem::to_vec).collect();
            assert_eq!(sample.len(), count.min(model.len()));
            assert!(sample.is_subset(&model));
        }
        let mut scanned = BTreeSet::new();
        let mut cursor = 0;
        loop {
            cursor = view.scan(cursor, |member| _ = scanned.insert(member.to_vec()));
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(scanned, model);
        if let Some((encoding, bytes)) = set.as_inline() {
            assert_eq!(members(SetRef::from_inline(encoding, bytes)), model);
            let again = Set::from_inline(encoding, bytes.to_vec());
            assert_eq!(again.as_ref().encoding(), view.encoding());
        }
        encodings.insert(match set {
            Set::Ints(_) => 0,
            Set::Packed(_) => 1,
            Set::Table(_) => 2,
        });
    }
    assert_eq!(encodings.len(), 3, "every encoding was covered");
}

#[test]
fn set_encoding_changes_at_the_limits() {
    let limits = limits();
    let mut set = Set::default();
    for i in 0..8 {
        assert!(set.insert(i.to_string().as_bytes(), &limits));
    }
    assert_eq!(set.as_ref().encoding(), "intset");
    set.insert(b"8", &limits);
    assert_matches!(set, Set::Packed(_));
    assert_eq!(set.as_ref().encoding(), "hashtable");
    (9..12).for_each(|i| _ = set.insert(i.to_string().as_bytes(), &limits));
    assert_matches!(set, Set::Packed(_));
    assert!(!set.insert(b"11", &limits));
    assert_matches!(set, Set::Packed(_));
    set.insert(b"12", &limits);
    assert_matches!(set, Set::Table(_));
    let long = [b'x'; 65];
    for first in [b"1".as_slice(), b"x"] {
        let mut set = Set::default();
        set.insert(first, &limits);
        set.insert(&long[..64], &limits);
        assert_matches!(set, Set::Packed(_));
        set.insert(&long, &limits);
        assert!(matches!(set, Set::Packed(_)) && set.len() == 3);
        let mut large = set.clone();
        large.insert(&[b'x'; FEW_BYTES], &limits);
        assert!(matches!(large, Set::Table(_)) && large.len() == 4);
        (3..=FEW_MEMBERS).for_each(|n| _ = set.insert(&[n as u8; 65], &limits));
        assert!(matches!(set, Set::Table(_)) && set.len() == FEW_MEMBERS + 1);
    }
    let mut ints = Intset::new();
    (0..9).for_each(|i| _ = ints.insert(i));
    assert_matches!(Set::from_ints(ints, &limits), Set::Packed(_));
}

#[test]
fn from_distinct_matches_individual_inserts() {
    let mut rng = Rng::new(9);
    for round in 0..400 {
        let (limits, count) = (limits(), rng.below(20));
        let mut distinct = DistinctMembers::new(2 * count as usize, limits.seed);
        let mut set = Set::default();
        for _ in 0..2 * count {
            let number = rng.below(20);
            let string = match rng.below(if round % 2 == 0 { 1 } else { 30 }) {
                0..20 => number.to_string(),
                20..29 => format!("m{number}"),
                _ => format!("{number:070}"),
            };
            let string = &*string.into_bytes().leak();
            // Pass integers both parsed and as strings, because a `hashtable` set yields its integer members as
            // strings.
            distinct.insert(if rng.below(2) == 0 { Elem::Str(string) } else { Elem::parse(string) });
            set.insert(string, &limits);
        }
        let at_once = Set::from_distinct(&distinct.into_members(), &limits);
        assert_eq!(members(at_once.as_ref()), members(set.as_ref()));
        assert_eq!(std::mem::discriminant(&at_once), std::mem::discriminant(&set));
    }
}

#[test]
#[ignore = "slow"]
fn insert_all_matches_individual_inserts() {
    let mut rng = Rng::new(11);
    for round in 0..600 {
        let limits = if round % 2 == 0 { limits() } else { Limits::new(HashSeed::new(7)) };
        let (mut at_once, mut in_turn) = (Set::default(), Set::default());
        for _ in 0..3 {
            let (count, range, kind) = (rng.index(200), 1 + rng.below(300), rng.below(3));
            let members: Vec<Vec<u8>> = (0..count)
                .map(|_| match (kind, rng.below(range)) {
                    (0, number) => number.to_string().into_bytes(),
                    (1, number) => format!("m{number}").into_bytes(),
                    (_, number) if number % 50 == 7 => format!("{number:080}").into_bytes(),
                    (_, number) => format!("{number:0width$}", width = 1 + number as usize % 3).into_bytes(),
                })
                .collect();
            let added = members.iter().filter(|member| in_turn.insert(member, &limits)).count();
            assert_eq!(at_once.insert_all(members.iter().map(Vec::as_slice), &limits), added);
            assert_eq!(self::members(at_once.as_ref()), self::members(in_turn.as_ref()));
            assert_eq!(std::mem::discriminant(&at_once), std::mem::discriminant(&in_turn));
        }
    }
}

#[test]
fn indexed_lookup_matches_contains() {
    let mut rng = Rng::new(10);
    let limits = Limits { set_max_listpack_entries: 2000, ..limits() };
    let strings: Vec<_> = (0..3000).map(|number| number.to_string()).collect();
    for len in [0, 1, 5, 6, 7, 100, 1024, 1025] {
        let mut set = Set::default();
        set.insert(b"a", &limits);
        (1..len).for_each(|_| _ = set.insert(rng.below(3000).to_string().as_bytes(), &limits));
        let set = set.as_ref();
        let mut lookup = Lookup::new(set, 1000, limits.seed);
        for string in &strings {
            assert_eq!(
                lookup.has(&mut MemberProbe::new(Elem::Str(string.as_bytes()))),
                set.contains(string.as_bytes())
            );
        }
        assert_eq!(lookup.has(&mut MemberProbe::new(Elem::Str(b"a"))), set.contains(b"a"));
    }
}

#[test]
fn distinct_members_keep_their_indexes_when_growing() {
    let strings: Vec<_> = (0..5000).map(|n| if n % 2 == 0 { n.to_string() } else { format!("m{n}") }).collect();
    let mut distinct = DistinctMembers::new(0, limits().seed);
    for (number, string) in strings.iter().enumerate() {
        assert_eq!(distinct.insert(Elem::Str(string.as_bytes())), None);
        assert_eq!(distinct.insert(Elem::parse(strings[number / 2].as_bytes())), Some(number / 2));
    }
    assert_eq!(distinct.into_members().len(), strings.len());
}

#[test]
fn remove_all_counts_repeated_members_once() {
    let mut set = Set::default();
    set.insert_all(["a", "1", "b", "c", "300", ""].map(str::as_bytes).into_iter(), &limits());
    let named = ["300", "a", "none", "a", "", "0300", "300"].map(str::as_bytes);
    assert_eq!(set.remove_all(named.into_iter(), limits().seed), 3);
    assert_eq!(members(set.as_ref()), BTreeSet::from(["1", "b", "c"].map(Vec::from)));
}
