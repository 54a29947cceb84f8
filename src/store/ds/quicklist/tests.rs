//! Tests quicklists against a vector of strings, with various node limits.

use redstart_base::rng::Rng;

use super::*;

fn random_string(rng: &mut Rng) -> Vec<u8> {
    match rng.below(8) {
        0 => (rng.next_u64() as i64 >> rng.below(64)).to_string().into_bytes(),
        1 => vec![b'z'; [60, 64, 200, 700, 3000, 9000][rng.index(6)]],
        _ => format!("{}{}", ["a", "b", "item:"][rng.index(3)], rng.below(12)).into_bytes(),
    }
}

fn strings(list: &Quicklist, index: usize, towards: End) -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    list.walk(index, towards, |elem| {
        out.push(elem.to_vec());
        ControlFlow::Continue(())
    });
    out
}

fn check(list: &Quicklist, model: &[Vec<u8>], rng: &mut Rng) {
    assert_eq!((list.len(), list.is_empty()), (model.len(), model.is_empty()));
    assert_eq!(strings(list, 0, End::Right), model);
    let from = rng.index(model.len() + 1);
    assert_eq!(strings(list, from, End::Right), model[from..]);
    let back: Vec<Vec<u8>> = model.iter().take(from + 1).rev().cloned().collect();
    assert_eq!(strings(list, from, End::Left), if from < model.len() { back } else { Vec::new() });
    let depth = list.limits.depth;
    for (i, node) in list.nodes.iter().enumerate() {
        assert!(node.count() > 0);
        assert!(node.count() == 1 || list.limits.allows(node.size(), node.count()), "{i}: {}", node.size());
        assert!(!node.is_compressed() || (depth > 0 && i >= depth && i + depth < list.nodes.len()), "{i}");
        let run_len = node::offset_in(node.elements(&mut Vec::new()), node.count());
        assert_eq!(run_len, node.size());
        // Use a clone, so that this assertion does not move the node's cached seek position.
        assert_eq!(node.clone().offset_among(node.elements(&mut Vec::new()), node.count()), run_len);
    }
    if !list.tail.is_empty() {
        let (mut positions, last) = (Vec::new(), list.nodes.end(End::Right).unwrap());
        last.positions(&mut positions);
        assert_eq!(list.tail.last(), positions.last());
    }
}

fn end(rng: &mut Rng) -> End {
    if rng.below(2) == 0 { End::Left } else { End::Right }
}

/// Applies the same random modification to the list and the model.
fn change(rng: &mut Rng, list: &mut Quicklist, model: &mut VecDeque<Vec<u8>>, longest: usize) {
    let mut string = random_string(rng);
    string.truncate(longest);
    let index = rng.index(model.len() + 1);
    match rng.below(16) {
        0..=6 => {
            let side = end(rng);
            list.push(side, Elem::parse(&string));
            if side == End::Left { model.push_front(string) } else { model.push_back(string) }
        }
        7 | 8 => {
            let side = end(rng);
            let expected = if side == End::Left { model.pop_front() } else { model.pop_back() };
            assert_eq!(list.pop(side, |elem| elem.to_vec()), expected);
        }
        9..=11 => {
            list.insert(index, Elem::parse(&string));
            model.insert(index, string);
        }
        12 | 13 if index < model.len() => {
            list.replace(index, Elem::parse(&string));
            model[index] = string;
        }
        14 => {
            let most = [3, 3, 3, 60][rng.index(4)];
            let n = rng.index(most);
            list.remove(index, n);
            model.drain(index..(index + n).min(model.len()));
        }
        15 => {
            let (side, max) = (end(rng), 1 + rng.index(4));
            let mut matching: Vec<usize> = (0..model.len()).filter(|i| model[*i] == string).collect();
            if side == End::Right {
                matching.reverse();
            }
            matching.truncate(max);
            assert_eq!(list.remove_matching(&string, max, side), matching.len());
            let mut number = 0;
            model.retain(|_| {
                number += 1;
                !matching.contains(&(number - 1))
            });
        }
        _ => {}
    }
}

#[test]
fn quicklist_matches_vector_model_for_all_node_limits() {
    let mut rng = Rng::new(1);
    for fill in [-2, -1, 1, 3, 16] {
        for depth in [0, 1, 2] {
            for plain_threshold in [NodeLimits::PLAIN_THRESHOLD, 100] {
                let mut list = Quicklist::new(NodeLimits { fill, depth, plain_threshold });
                let mut model = VecDeque::new();
                for round in 0..400 {
                    change(&mut rng, &mut list, &mut model, usize::MAX);
                    if round % 4 == 0 {
                        check(&list, model.make_contiguous(), &mut rng);
                    }
                }
                let copy = list.clone();
                check(&copy, model.make_contiguous(), &mut rng);
            }
        }
    }
}

/// Uses short elements, because only nodes with many elements use the cached seek position (`SeekHint`).
#[test]
fn seek_hints_stay_valid_after_every_modification() {
    let mut rng = Rng::new(3);
    for (fill, depth) in [(-2, 0), (60, 0), (50, 1)] {
        let (mut list, mut model) =
            (Quicklist::new(NodeLimits { fill, depth, plain_threshold: NodeLimits::PLAIN_THRESHOLD }), VecDeque::new());
        for _ in 0..3000 {
            change(&mut rng, &mut list, &mut model, 12);
            check(&list, model.make_contiguous(), &mut rng);
            let side = end(&mut rng);
            for _ in 0..if rng.below(100) == 0 { model.len() / 3 } else { 0 } {
                let expected = if side == End::Left { model.pop_front() } else { model.pop_back() };
                assert_eq!(list.pop(side, |elem| elem.to_vec()), expected);
            }
        }
    }
}

#[test]
fn bulk_append_builds_the_same_nodes_as_single_pushes() {
    let mut rng = Rng::new(4);
    for (fill, depth, plain_threshold) in
        [(-2, 0, NodeLimits::PLAIN_THRESHOLD), (-1, 1, NodeLimits::PLAIN_THRESHOLD), (7, 2, 8500), (-2, 0, 100)]
    {
        let [mut at_once, mut singly] = [(); 2].map(|()| Quicklist::new(NodeLimits { fill, depth, plain_threshold }));
        for _ in 0..30 {
            let mut pack = ForwardListpack::new();
            (0..=rng.index(60)).for_each(|_| pack.push(&random_string(&mut rng)));
            at_once.append(pack.as_ref(), pack.as_ref().first().unwrap());
            pack.as_ref().iter().for_each(|(_, elem)| singly.push(End::Right, elem));
        }
        check(&at_once, &strings(&singly, 0, End::Right), &mut rng);
        assert!(at_once.nodes.iter().map(Node::count).eq(singly.nodes.iter().map(Node::count)));
    }
}

/// Long sequences of pushes and pops exercise the spare capacity at both ends of a node, and the cached element offsets
/// of the last node.
#[test]
fn queues_and_stacks_keep_their_order() {
    let mut rng = Rng::new(2);
    for (push, pop) in
        [(End::Left, End::Right), (End::Right, End::Left), (End::Left, End::Left), (End::Right, End::Right)]
    {
        let mut list = Quicklist::new(NodeLimits::default());
        let mut model = VecDeque::new();
        for phase in 0..6 {
            for i in 0..3000u32 {
                if rng.below(10) < [7, 3][phase % 2] {
                    let string = format!("element:{i}");
                    list.push(push, Elem::parse(string.as_bytes()));
                    if push == End::Left { model.push_front(string) } else { model.push_back(string) }
                } else {
                    let expected = if pop == End::Left { model.pop_front() } else { model.pop_back() };
                    assert_eq!(list.pop(pop, |elem| elem.to_vec()), expected.map(String::into_bytes));
                }
            }
            assert!(strings(&list, 0, End::Right).iter().map(Vec::as_slice).eq(model.iter().map(String::as_bytes)));
        }
    }
}

#[test]
#[ignore = "slow"]
fn short_elements_use_under_17_bytes_each() {
    for side in [End::Left, End::Right] {
        let mut list = Quicklist::new(NodeLimits::default());
        for i in 0..1_000_000 {
            list.push(side, Elem::parse(format!("element{i:08}").as_bytes()));
        }
        assert!(list.memory() < 16_500_000, "{}", list.memory());
    }
}

#[test]
fn inner_nodes_are_compressed() {
    let mut list = Quicklist::new(NodeLimits { fill: -1, depth: 1, plain_threshold: NodeLimits::PLAIN_THRESHOLD });
    for i in 0..2000 {
        list.push(End::Right, Elem::parse(format!("the same text again and again {}", i / 100).as_bytes()));
    }
    assert_eq!(list.compressed_nodes(), list.node_count() - 2);
    assert!(list.memory() < list.uncompressed() / 2);
    let whole = strings(&list, 0, End::Right);
    assert_eq!(whole[1234], b"the same text again and again 12");
    while list.len() > 10 {
        list.pop(End::Left, |_| ());
    }
    assert_eq!(list.compressed_nodes(), 0);
    assert_eq!(strings(&list, 0, End::Right), whole[1990..]);
}

#[test]
fn quicklist_converts_from_and_to_a_listpack() {
    let mut pack = ForwardListpack::new();
    (0..20).for_each(|i| pack.push(format!("e{i}").as_bytes()));
    let mut list = Quicklist::from_pack(pack.as_ref(), NodeLimits::default());
    assert_eq!((list.len(), list.node_count()), (20, 1));
    assert_eq!(list.to_pack(200), Some(pack.clone()));
    assert_eq!(list.to_pack(20), None);
    list.pop(End::Left, |_| ());
    list.push(End::Left, Elem::parse(b"e0"));
    assert_eq!(list.to_pack(200), Some(pack.clone()));
    assert_eq!(Quicklist::from_pack(pack.as_ref(), NodeLimits { fill: 7, ..NodeLimits::default() }).node_count(), 3);
}

#[test]
fn end_nodes_take_the_smallest_size_class_after_each_command() {
    for (end, pushes) in [(End::Left, 1), (End::Right, 1), (End::Left, 37), (End::Right, 37)] {
        let mut list = Quicklist::new(NodeLimits::default());
        while list.node_count() < 4 {
            (0..pushes).for_each(|_| list.push(end, Elem::Str(&[b'x'; 50])));
            list.shrink();
            assert!(list.nodes.iter().all(|node| node.capacity() <= crate::ds::buffer::size_class(node.size())));
        }
    }
}

#[test]
fn draining_queue_releases_capacity_and_keeps_its_order() {
    let mut list = Quicklist::new(NodeLimits::default());
    (0..2000).for_each(|n| list.push(End::Left, Elem::Int(n)));
    for n in 0..1980 {
        assert_eq!(list.pop(End::Right, |elem| elem.as_int()), Some(Some(n)));
        list.shrink();
    }
    assert!(list.nodes[0].capacity() <= 2 * list.nodes[0].size());
}

#[test]
fn short_queue_releases_the_space_of_popped_elements() {
    for (pushed, popped) in [(End::Left, End::Right), (End::Right, End::Left)] {
        let mut list = Quicklist::new(NodeLimits::default());
        (0..60).for_each(|n| list.push(pushed, Elem::Str(&[n; 200])));
        for n in 0..30 {
            assert_eq!(list.pop(popped, |elem| elem.to_vec()), Some(vec![n; 200]));
            list.shrink();
        }
        let node = list.nodes.end(popped).unwrap();
        assert!(list.node_count() == 2 && node.capacity() <= 2 * node.size());
    }
}
