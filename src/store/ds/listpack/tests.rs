//! Tests listpacks against a vector of strings, and against malformed input.

use redstart_base::rng::Rng;

use super::*;
use crate::ds::pack::ForwardListpack;

fn random_string(rng: &mut Rng) -> Vec<u8> {
    match rng.below(4) {
        0 => (rng.next_u64() as i64 >> rng.below(64)).to_string().into_bytes(),
        1 => rng.below(20).to_string().into_bytes(),
        2 => vec![b'a' + rng.below(3) as u8; rng.index(4)],
        _ => vec![b'x'; [0, 5, 63, 64, 100, 125, 126, 127, 128, 4095, 4096, 16_377, 16_378, 16_379][rng.index(14)]],
    }
}

fn strings(pack: ListpackRef<'_>) -> Vec<Vec<u8>> {
    pack.iter().map(|(_, elem)| elem.to_vec()).collect()
}

fn check(pack: &Listpack, model: &[Vec<u8>]) {
    let view = pack.as_ref();
    assert_eq!(Listpack::check(view.bytes()), Ok(()));
    assert_eq!(strings(view), model);
    assert!(view.iter().rev().map(|(_, elem)| elem.to_vec()).eq(model.iter().rev().cloned()));
    assert_eq!((pack.len(), pack.is_empty(), view.byte_len()), (model.len(), model.is_empty(), pack.byte_len()));
    let (mut at, mut last) = (view.first(), None);
    for (i, string) in model.iter().enumerate() {
        let pos = at.unwrap();
        assert_eq!((view.nth(i), view.nth_back(model.len() - 1 - i)), (Some(pos), Some(pos)));
        assert_eq!((view.get(pos).to_vec(), view.prev(pos)), (string.clone(), last));
        assert_eq!(view.iter_from(pos).count(), model.len() - i);
        last = at;
        at = view.next(pos);
    }
    assert_eq!((at, view.last()), (None, last));
    assert_eq!((view.nth(model.len()), view.nth_back(model.len())), (None, None));
}

/// Applies the same random modification to the listpack and the model.
fn change(rng: &mut Rng, pack: &mut Listpack, model: &mut Vec<Vec<u8>>) {
    let string = random_string(rng);
    let i = rng.index(model.len() + 1);
    let pos = pack.as_ref().nth(i).unwrap_or(pack.as_ref().end());
    match rng.below(10) {
        0 | 1 => {
            pack.push(&string);
            model.push(string);
        }
        2 => {
            pack.push_front(&string);
            model.insert(0, string);
        }
        3 | 4 => {
            pack.insert(pos, &string);
            model.insert(i, string);
        }
        5 if i < model.len() => {
            pack.replace(pos, &string);
            model[i] = string;
        }
        6 => {
            let n = rng.index(4);
            pack.remove(pos, n);
            model.drain(i..(i + n).min(model.len()));
        }
        7 => assert_eq!(pack.pop_back(|elem| elem.to_vec()), model.pop()),
        8 => {
            let first = (!model.is_empty()).then(|| model.remove(0));
            assert_eq!(pack.pop_front(|elem| elem.to_vec()), first);
        }
        9 if rng.below(4) == 0 => {
            pack.truncate(pos, i);
            model.truncate(i);
        }
        9 if model.len() < 50 => {
            let other = pack.clone();
            pack.append(other.as_ref());
            model.extend_from_within(..);
        }
        _ => {}
    }
}

#[test]
#[ignore = "slow"]
fn listpack_matches_vector_model() {
    let mut rng = Rng::new(1);
    for _ in 0..30 {
        let (mut pack, mut model) = (Listpack::new(), Vec::new());
        for _ in 0..150 {
            change(&mut rng, &mut pack, &mut model);
            check(&pack, &model);
        }
        let copy = Listpack::from_bytes(pack.clone().into_bytes());
        assert_eq!(strings(copy.as_ref()), model);
        pack.clear();
        check(&pack, &[]);
    }
}

/// The expected bytes are the list node in a Redis 7.0.15 DUMP after `RPUSH k a 1 300 <70 x>`.
#[test]
fn listpack_bytes_match_redis() {
    let mut pack = Listpack::new();
    pack.push(b"a");
    pack.push(b"1");
    pack.push(b"300");
    pack.push(&[b'x'; 70]);
    let mut expected = b"\x5b\0\0\0\x04\0\x81a\x02\x01\x01\xc1\x2c\x02\xe0\x46".to_vec();
    expected.extend_from_slice(&[b'x'; 70]);
    expected.extend_from_slice(b"\x48\xff");
    expected[0] = expected.len() as u8;
    assert_eq!(pack.into_bytes(), expected);
    let mut long = Listpack::new();
    long.push(&[b'y'; 130]);
    assert!(long.as_ref().bytes().ends_with(b"y\x01\x84\xff"));
}

#[test]
fn find_checks_only_every_nth_element() {
    let mut pack = Listpack::new();
    for string in ["7", "b", "b", "7", "-4097", "b"] {
        pack.push(string.as_bytes());
    }
    let view = pack.as_ref();
    let index = |found: Option<Pos>| found.map(|p| view.iter().position(|(q, _)| q == p).unwrap());
    assert_eq!(index(view.find(b"7", 1)), Some(0));
    assert_eq!(index(view.find(b"b", 2)), Some(2));
    assert_eq!(index(view.find(b"-4097", 2)), Some(4));
    assert_eq!(index(view.find_from(view.nth(3).unwrap(), b"b", 2)), Some(5));
    assert_eq!(index(view.find(b"b", 4)), None);
    assert_eq!(index(view.find(b"nothing", 1)), None);
}

#[test]
fn len_is_correct_when_the_count_field_saturates() {
    let mut pack = Listpack::new();
    for i in 0..COUNT_UNKNOWN + 2 {
        pack.push_elem(Elem::Int(i as i64 % 100));
    }
    assert_eq!((pack.len(), Listpack::check(pack.as_ref().bytes())), (COUNT_UNKNOWN + 2, Ok(())));
    assert_eq!(pack.as_ref().nth(COUNT_UNKNOWN + 1), pack.as_ref().last());
    pack.remove(pack.as_ref().nth(5).unwrap(), 3);
    assert_eq!(pack.len(), COUNT_UNKNOWN - 1);
    pack.push(b"x");
    pack.push_front(b"y");
    pack.pop_back(|_| ());
    assert_eq!((pack.len(), Listpack::check(pack.as_ref().bytes())), (COUNT_UNKNOWN, Ok(())));
}

#[test]
fn listpack_validation_rejects_malformed_bytes() {
    for bytes in [
        &b""[..],
        b"\x07\0\0\0\0\0",
        b"\x07\0\0\0\0\0\xfe",
        b"\x08\0\0\0\0\0\xff",
        b"\x07\0\0\0\x01\0\xff",
        b"\x09\0\0\0\0\0\x01\x01\xff",
        b"\x09\0\0\0\x01\0\x01\x02\xff",
        b"\x08\0\0\0\x01\0\x01\xff",
        b"\x0a\0\0\0\x01\0\x85a\x02\xff",
        b"\x0d\0\0\0\x01\0\xf0\xff\xff\xff\xff\x05\xff",
        b"\x09\0\0\0\x01\0\xf5\x01\xff",
        b"\x09\0\0\0\x01\0\xff\x01\xff",
    ] {
        assert!(!Listpack::validate(bytes), "{}", bytes.escape_ascii());
    }
    assert!(Listpack::validate(b"\x09\0\0\0\x01\0\x01\x01\xff"));
    assert!(Listpack::validate(b"\x09\0\0\0\xff\xff\x01\x01\xff"), "a count of 65535 means that the count is unknown");
}

#[test]
fn corrupted_listpack_that_validates_is_traversable_both_ways() {
    let mut rng = Rng::new(2);
    let mut pack = Listpack::new();
    for string in ["a", "1", "-5000", "hello there", "", "70000", "99999999999", "zz"] {
        pack.push(string.as_bytes());
    }
    pack.push(&[b'x'; 140]);
    let good = pack.into_bytes();
    let mut accepted = 0;
    for _ in 0..50_000 {
        let mut bytes = good.clone();
        for _ in 0..=rng.below(2) {
            let at = rng.index(bytes.len().min(80));
            bytes[at] = rng.next_u64() as u8;
        }
        if rng.below(8) == 0 {
            bytes.truncate(rng.index(bytes.len()));
        }
        if Listpack::validate(&bytes) {
            accepted += 1;
            let view = ListpackRef::new(&bytes);
            assert_eq!((view.iter().count(), view.iter().rev().count()), (view.len(), view.len()));
            assert_eq!(view.find(b"no such text", 1), None);
            let mut own = Listpack::from_bytes(bytes.clone());
            while own.pop_back(|_| ()).is_some() {}
            assert!(own.is_empty() && Listpack::validate(own.as_ref().bytes()));
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn append_run_matches_individual_pushes() {
    let mut rng = Rng::new(8);
    for count in [0, 1, 2, 40, 300] {
        let strings: Vec<Vec<u8>> = (0..count).map(|_| random_string(&mut rng)).collect();
        let (mut pack, mut at_once, mut in_turn) = (ForwardListpack::new(), Listpack::new(), Listpack::new());
        at_once.push(b"first");
        in_turn.push(b"first");
        for string in &strings {
            pack.push(string);
            in_turn.push(string);
        }
        at_once.append_run(PackRun::of(pack.as_ref()));
        assert_eq!(at_once, in_turn);
    }
}

/// The inputs include corrupted bytes, and integers stored as strings or in over-long encodings, as other RDB writers
/// may produce.
#[test]
fn into_pack_accepts_exactly_the_valid_listpacks() {
    let mut rng = Rng::new(8);
    for _ in 0..20_000 {
        let mut listpack = Listpack::new();
        for _ in 0..rng.below(12) {
            let number = rng.next_u64() as i64 >> rng.below(64);
            match rng.below(3) {
                0 => listpack.push_elem(Elem::Int(number)),
                1 => listpack.push_elem(Elem::Str(number.to_string().as_bytes())),
                _ => listpack.push(&vec![b'a'; [0, 5, 29, 30, 31, 32, 130][rng.index(7)]]),
            }
        }
        let mut bytes = listpack.into_bytes();
        let at = rng.index(bytes.len());
        bytes[at] = [bytes[at], 0, 0xff, rng.next_u64() as u8][rng.index(4)];
        let (mut expected, mut shown) = (ForwardListpack::new(), Vec::new());
        let checked = Listpack::check_each(&bytes, |elem| expected.push(&elem.to_vec()));
        let made =
            Reader::new(&bytes).and_then(|reader| reader.into_pack(|_, encoded| shown.extend_from_slice(encoded)));
        assert!(checked.is_err() || shown == expected.as_ref().run());
        assert_eq!(made, checked.map(|()| expected));
    }
}
