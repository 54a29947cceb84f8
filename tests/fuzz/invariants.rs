//! Checks that a value accepted by the RDB reader satisfies the invariants of its type.
//!
//! The value is iterated in both directions and round-tripped through a DUMP payload, then modified and round-tripped
//! again.

use std::ops::ControlFlow;

use redstart_base::rng::Rng;
use redstart_store::ds::element::Elem;
use redstart_store::rdb::{ValueOwned, dump_payload, parse_payload};
use redstart_store::value::list::End;
use redstart_store::value::stream::{StreamId, TrimThreshold};
use redstart_store::value::{ArrayRef, Limits, Stream, Value, ValueRef};

/// Panics if the value violates an invariant.
pub fn check(mut value: ValueOwned, limits: &Limits, rng: &mut Rng) {
    assert_round_trip(&value, limits);
    if let ValueOwned::Object(object) = &mut value {
        change(object, limits, rng);
        if !object.should_delete() {
            assert_round_trip(&value, limits);
        }
    }
}

fn assert_round_trip(value: &ValueOwned, limits: &Limits) {
    let dumped = dump_payload(value.as_ref(), true);
    let back = parse_payload(&dumped, limits, true).expect("a dumped payload can be parsed");
    assert_eq!(canonical_content(&back), canonical_content(value));
}

/// Returns the value's content in a canonical order.
fn canonical_content(value: &ValueOwned) -> Vec<Vec<u8>> {
    match value {
        ValueOwned::Int(int) => vec![int.to_string().into_bytes()],
        ValueOwned::Bytes(bytes) => vec![bytes.clone()],
        ValueOwned::Object(object) => {
            let value = (**object).as_ref();
            assert!(!value.encoding().is_empty() && value.free_effort() < usize::MAX / 2);
            let _ = value.memory();
            elements(value)
        }
    }
}

fn elements(value: ValueRef<'_>) -> Vec<Vec<u8>> {
    let mut items = Vec::new();
    match value {
        ValueRef::List(list) => {
            list.for_each(|element| items.push(element.to_vec()));
            let mut back = Vec::new();
            list.walk(list.len() - 1, End::Left, |element| {
                back.push(element.to_vec());
                ControlFlow::Continue(())
            });
            back.reverse();
            assert_eq!(items, back);
            assert_eq!(items.len(), list.len());
        }
        ValueRef::Set(set) => {
            items.extend(set.iter().map(|member| member.to_vec()));
            assert!(items.iter().all(|member| set.contains(member)));
            assert_eq!(items.len(), set.len());
            items.sort();
        }
        ValueRef::Hash(hash) => {
            for (field, value) in hash.iter() {
                let field = field.to_vec();
                assert_eq!(hash.get(&field).map(|value| value.to_vec()), Some(value.to_vec()));
                items.push(
                    [&field, &b"="[..], &value.to_vec(), format!("{:?}", hash.expire_at(&field)).as_bytes()].concat(),
                );
            }
            assert_eq!(items.len(), hash.len());
            items.sort();
        }
        ValueRef::Zset(zset) => {
            let mut last = None;
            for (rank, (member, score)) in zset.iter().enumerate() {
                let member = member.to_vec();
                // -0 and 0 compare equal, and which of them is stored depends on the encoding.
                assert_eq!(zset.rank(&member), Some((rank, score)));
                let sort_key = (score, member.clone());
                assert!(last.is_none_or(|last| last < sort_key), "members ascend");
                last = Some(sort_key);
                items.push([format!("{} ", score + 0.0).as_bytes(), &member].concat());
            }
            assert_eq!(items.len(), zset.len());
        }
        ValueRef::Stream(stream) => items = stream_content(stream),
        ValueRef::Array(array) => items = array_content(array),
        // Module types have fuzz targets of their own, which know their invariants.
        ValueRef::Module(value) => items.push(value.type_name().into()),
    }
    items
}

fn array_content(array: ArrayRef<'_>) -> Vec<Vec<u8>> {
    let (mut items, mut last) = (Vec::new(), None);
    for (index, element) in array.iter() {
        assert!(last < Some(index), "indexes ascend");
        last = Some(index);
        assert_eq!(array.get(index).map(Elem::to_vec), Some(element.to_vec()));
        items.push([index.to_le_bytes().to_vec(), element.to_vec()].concat());
    }
    assert_eq!((array.iter().rev().count(), items.len()), (items.len(), array.count()));
    items.push(format!("{:?}", array.cursor()).into_bytes());
    items
}

fn stream_content(stream: &Stream) -> Vec<Vec<u8>> {
    let log = stream.log();
    let (mut items, mut last) = (Vec::new(), None);
    for entry in log.range(StreamId::MIN, StreamId::MAX) {
        assert!(last < Some(entry.id), "ids ascend");
        last = Some(entry.id);
        let pairs = entry.pairs().map(|(field, value)| [field.to_vec(), value.to_vec()].concat());
        items.push([entry.id.to_formatted(), pairs.collect::<Vec<_>>().concat()].concat());
    }
    let back = log.range_back(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
    assert_eq!((back.count(), items.len() as u64), (items.len(), log.len()));
    assert!(last.is_none_or(|last| last <= log.last_id()));
    for (name, group) in stream.groups() {
        let _ = stream.lag(group);
        let owned: usize = group.consumers().map(|consumer| consumer.pending().len()).sum();
        assert_eq!(owned, group.pending().len());
        items.push([name, &group.last_id.to_formatted()[..], &group.entries_read.to_le_bytes()].concat());
        for consumer in group.consumers() {
            let pending: Vec<Vec<u8>> = consumer.pending().iter().map(|id| id.to_formatted()).collect();
            items.push([consumer.name(), &pending.join(&b' ')].concat());
        }
    }
    items.push([log.last_id().to_formatted(), log.max_deleted_id().to_formatted()].join(&b' '));
    items.push(log.entries_added().to_le_bytes().to_vec());
    items
}

/// Applies a few modifications of each kind that the value's type supports.
fn change(value: &mut Value, limits: &Limits, rng: &mut Rng) {
    let string = [&b"new"[..], b"77", &[b'n'; 80]][rng.index(3)];
    match value {
        Value::List(list) => {
            let middle = rng.index(list.len());
            list.insert(middle, string, limits);
            list.replace(rng.index(list.len()), b"0", limits);
            list.push([End::Left, End::Right][rng.index(2)], string, limits);
            list.pop([End::Left, End::Right][rng.index(2)], |_| ());
            list.remove_matching(string, 1, End::Right);
            drop(list.remove(middle, rng.index(4)));
        }
        Value::Set(set) => {
            let member = set.as_ref().random(rng).expect("the set is not empty").to_vec();
            assert!(set.remove(&member) && !set.remove(&member));
            set.insert(string, limits);
            set.pop(rng, |_| ());
        }
        Value::Hash(hash) => {
            let field = hash.as_ref().random(rng).expect("the hash is not empty").0.to_vec();
            hash.set(&field, string, limits);
            hash.set(string, &field, limits);
            assert!(hash.remove(&field) && !hash.remove(&field));
        }
        Value::Zset(zset) => {
            let member = zset.as_ref().random(rng).expect("the sorted set is not empty").0.to_vec();
            zset.insert(&member, rng.index(100) as f64 - 50.5, limits);
            zset.insert(string, 1.0, limits);
            let first = rng.index(zset.len());
            zset.remove_range(first..first + 1, |_, _| ());
            zset.remove(&member);
        }
        Value::Stream(stream) => change_stream(stream, limits, rng),
        Value::Array(array) => {
            let (first, _) = array.as_ref().iter().next().expect("the array is not empty");
            assert_eq!(array.remove_range(first, first), 1);
            array.set(rng.below(10_000), Elem::parse(string));
        }
        Value::Module(_) => {}
    }
}

fn change_stream(stream: &mut Stream, limits: &Limits, rng: &mut Rng) {
    let log = stream.log_mut();
    if let Some(id) = log.next_id(0) {
        let fields: [&[u8]; 2] = [b"f", b"appended"];
        log.append(id, fields.iter().copied(), limits);
    }
    let ids: Vec<StreamId> = log.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id).collect();
    if !ids.is_empty() {
        assert!(log.delete(ids[rng.index(ids.len())]));
        log.trim(TrimThreshold::MaxLen(ids.len() as u64 / 2), rng.below(2) == 0, u64::MAX);
    }
    for group in stream.groups_mut().values_mut() {
        let pending: Vec<StreamId> = group.pending().keys().copied().collect();
        if !pending.is_empty() {
            group.acknowledge(pending[rng.index(pending.len())]).expect("it is pending");
        }
        if let Some(consumer) = group.add_consumer(b"late", 1) {
            group.deliver(StreamId { ms: 1, seq: 1 }, consumer, 1);
            group.remove_consumer(b"late");
        }
    }
}
