//! Tests lists against a vector while they grow, shrink and change encoding.

use std::assert_matches;

use redstart_base::hash::HashSeed;
use redstart_base::rng::Rng;

use super::*;

fn strings(list: ListRef<'_>, index: usize, towards: End) -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    list.range(index, usize::MAX, towards, |elem| out.push(elem.to_vec()));
    out
}

fn change(rng: &mut Rng, list: &mut List, model: &mut Vec<Vec<u8>>, limits: &Limits, grow: bool) {
    let string = format!("{}", rng.below(12)).repeat(1 + rng.index(9)).into_bytes();
    let index = rng.index(model.len() + 1);
    let end = if rng.below(2) == 0 { End::Left } else { End::Right };
    match rng.below(8) {
        0..=2 if grow => {
            list.push(end, &string, limits);
            model.insert(if end == End::Left { 0 } else { model.len() }, string);
        }
        0..=2 if !model.is_empty() => {
            let expected = model.remove(if end == End::Left { 0 } else { model.len() - 1 });
            assert_eq!(list.pop(end, |elem| elem.to_vec()), Some(expected));
        }
        3 => {
            list.insert(index, &string, limits);
            model.insert(index, string);
        }
        4 => {
            assert_eq!(list.replace(index, &string, limits), index < model.len());
            if index < model.len() {
                model[index] = string;
            }
        }
        5 => {
            let n = rng.index(3);
            list.remove(index, n);
            model.drain(index..(index + n).min(model.len()));
        }
        6 => {
            let max = 1 + rng.index(3);
            let mut found: Vec<usize> = (0..model.len()).filter(|i| model[*i] == string).collect();
            if end == End::Right {
                found.reverse();
            }
            found.truncate(max);
            assert_eq!(list.remove_matching(&string, max, end), found.len());
            found.sort_unstable_by(|a, b| b.cmp(a));
            found.into_iter().for_each(|i| drop(model.remove(i)));
        }
        _ => {}
    }
}

#[test]
fn list_matches_vector_model_in_both_encodings() {
    let mut rng = Rng::new(1);
    let mut limits = Limits::new(HashSeed::new(1));
    let mut seen = [0; 2];
    for fill in [-2, 5, 40] {
        limits.list_max_listpack_size = fill;
        let (mut list, mut model) = (List::new(), Vec::new());
        for round in 0..4000 {
            change(&mut rng, &mut list, &mut model, &limits, round / 500 % 2 == 0);
            seen[usize::from(matches!(list, List::Quick(_)))] += 1;
            assert_eq!((list.len(), list.is_empty()), (model.len(), model.is_empty()));
            if round % 8 == 0 {
                assert_eq!(strings(list.as_ref(), 0, End::Right), model);
                let from = rng.index(model.len() + 1);
                let mut back: Vec<_> = model.iter().take(from + 1).cloned().collect();
                back.reverse();
                assert_eq!(strings(list.as_ref(), from, End::Left), if from < model.len() { back } else { vec![] });
                let mut shown = None;
                list.as_ref().range(from, 1, End::Right, |elem| shown = Some(elem.to_vec()));
                assert_eq!(shown.as_ref(), model.get(from));
                let mut nodes = Vec::new();
                let visit = list.as_ref().each_node(|run| {
                    assert!(run.count > 0);
                    nodes.extend(run.iter().map(Elem::to_vec));
                    Ok::<(), ()>(())
                });
                assert_eq!((visit, nodes), (Ok(()), model.clone()));
            }
        }
    }
    assert!(seen.iter().all(|rounds| *rounds > 1000), "{seen:?}");
}

#[test]
fn short_list_has_an_inline_encoding() {
    let limits = Limits::new(HashSeed::new(1));
    let mut list = List::new();
    (0..10).for_each(|i| list.push(End::Right, format!("item{i}").as_bytes(), &limits));
    let (encoding, bytes) = list.as_inline().unwrap();
    assert_eq!((encoding, bytes.len()), (InlineEncoding::List, 2 + 10 * 6));
    assert_eq!(strings(ListRef::from_inline(bytes), 8, End::Right), [b"item8", b"item9"]);
    (0..MEDIUM_LEN).for_each(|i| list.push(End::Left, format!("item{i}").as_bytes(), &limits));
    assert!(list.as_inline().is_none());
    assert_eq!(list.as_ref().encoding(), "quicklist");
}

#[test]
fn push_all_matches_individual_pushes() {
    let (mut rng, limits) = (Rng::new(2), Limits::new(HashSeed::new(1)));
    for _ in 0..100 {
        let (mut at_once, mut singly) = (List::new(), List::new());
        for _ in 0..4 {
            let end = [End::Left, End::Right][rng.index(2)];
            let count = [1, 3, 40, 600][rng.index(4)];
            let batch: Vec<_> = (0..count).map(|n| n.to_string().repeat(rng.index(50))).collect();
            at_once.push_all(end, batch.iter().map(String::as_bytes), &limits);
            batch.iter().for_each(|string| singly.push(end, string.as_bytes(), &limits));
        }
        assert_eq!(at_once.len(), singly.len());
        assert_eq!(strings(at_once.as_ref(), 0, End::Right), strings(singly.as_ref(), 0, End::Right));
    }
}

#[test]
fn medium_list_stays_packed_after_pops() {
    let (mut list, limits) = (List::new(), Limits::new(HashSeed::new(1)));
    (0..100).for_each(|_| list.push(End::Left, &[b'x'; 30], &limits));
    list.remove(90, 10);
    for end in [End::Left, End::Right] {
        assert_eq!(list.pop(end, |elem| elem.str_len()), Some(30));
        assert_matches!(list, List::Packed(_));
    }
}

#[test]
fn popped_quicklist_is_packed_again_at_half_the_limits() {
    let limits = Limits::new(HashSeed::new(1));
    for (element_len, pushed, packed_len) in [(300, 20, 6), (10, 200, MEDIUM_LEN / 2)] {
        let mut list = List::new();
        (0..pushed).for_each(|_| list.push(End::Right, &vec![b'x'; element_len], &limits));
        while matches!(list, List::Quick(_)) {
            list.pop(End::Left, |_| ());
        }
        assert_eq!(list.len(), packed_len);
    }
}
