//! Tests the stream log against a `BTreeMap`, and the round trip of nodes through listpacks.

use std::collections::BTreeMap;

use redstart_base::hash::HashSeed;
use redstart_base::rng::Rng;

use super::node::Item;
use super::*;
use crate::value::Limits;

type Fields = Vec<Vec<u8>>;

fn limits(bytes: usize, entries: usize) -> Limits {
    Limits { stream_node_max_bytes: bytes, stream_node_max_entries: entries, ..Limits::new(HashSeed::new(1)) }
}

fn item(fields: &Fields) -> impl Item<'_> {
    fields.iter().map(Vec::as_slice)
}

fn fields_of(entry: &Entry<'_>) -> Fields {
    entry.pairs().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]).collect()
}

fn random_fields(rng: &mut Rng) -> Fields {
    let names: &[&[u8]] = &[b"temp", b"hum", b"7", b"", b"a-rather-long-name-of-a-field"];
    let count = 1 + if rng.index(3) == 0 { rng.index(4) } else { 1 };
    let mut fields = Vec::new();
    for i in 0..count {
        fields.push(names[if rng.index(8) == 0 { rng.index(names.len()) } else { i }].to_vec());
        let mut value = match rng.index(4) {
            0 => rng.index(1 << 20).to_string().into_bytes(),
            1 => (rng.index(300) as i64 - 150).to_string().into_bytes(),
            _ => vec![0; rng.index(20)],
        };
        if rng.index(60) == 0 {
            value = vec![b'x'; 100 + rng.index(6000)];
        }
        fields.push(value);
    }
    fields
}

/// An entry's length prefix takes one or more bytes. The prefix width is first estimated from a size that includes the
/// field names, even if the entry does not store them. The estimate can therefore be wrong for lengths near a change of
/// width.
#[test]
fn entries_of_any_length_are_found_from_both_ends() {
    let (mut log, mut all) = (Log::default(), Vec::new());
    let lens = (0..140).chain(16_240..16_400);
    for (ms, (name, len)) in (1..).zip([1, 130].into_iter().flat_map(|name| lens.clone().map(move |len| (name, len)))) {
        let fields = vec![vec![b'n'; name], vec![b'v'; len]];
        log.append(StreamId::new(ms, 0), item(&fields), &limits(0, 50));
        all.push(fields);
    }
    let (first, last) = (StreamId::MIN, StreamId::MAX);
    assert!(log.range(first, last).map(|entry| fields_of(&entry)).eq(all.iter().cloned()));
    assert!(log.range_back(first, last).map(|entry| fields_of(&entry)).eq(all.into_iter().rev()));
}

struct Model {
    log: Log,
    oracle: BTreeMap<StreamId, Fields>,
    added: u64,
    max_deleted: StreamId,
}

impl Model {
    fn append(&mut self, rng: &mut Rng, limits: &Limits) {
        let last = self.log.last_id();
        let id = match rng.index(4) {
            0 => StreamId { ms: last.ms + 1 + rng.index(1 << 14) as u64, seq: rng.index(3) as u64 },
            1 => StreamId { ms: last.ms + 1, seq: rng.index(1 << 20) as u64 },
            _ => last.next().unwrap(),
        };
        let fields = random_fields(rng);
        self.log.append(id, item(&fields), limits);
        self.oracle.insert(id, fields);
        self.added += 1;
    }

    fn delete(&mut self, rng: &mut Rng) {
        let id = match self.oracle.len() {
            0 => StreamId::new(1, 1),
            n => *self.oracle.keys().nth(rng.index(n)).unwrap(),
        };
        let there = self.oracle.remove(&id).is_some();
        assert_eq!(self.log.delete(id), there);
        assert!(!self.log.delete(id));
        if there {
            self.max_deleted = self.max_deleted.max(id);
        }
    }

    /// Deletes several ids at once, including missing and repeated ones.
    fn delete_all(&mut self, rng: &mut Rng) {
        let (from, step) = (rng.index(self.oracle.len() + 1), 1 + rng.index(4));
        let some = self.oracle.keys().skip(from).step_by(step).take(rng.index(6));
        let mut ids: Vec<StreamId> = some.flat_map(|id| [*id, StreamId { seq: id.seq + 1, ..*id }]).collect();
        ids.extend(ids.last().copied());
        let there: Vec<StreamId> = ids.iter().copied().filter(|id| self.oracle.remove(id).is_some()).collect();
        assert_eq!(self.log.delete_all(&ids), there.len() as u64);
        self.max_deleted = there.last().copied().unwrap_or_default().max(self.max_deleted);
    }

    /// Trims the stream and the model. An exact trim must remove the same entries from both. An approximate trim may
    /// remove fewer, and only from the front.
    fn trim(&mut self, rng: &mut Rng) {
        let len = self.oracle.len();
        let threshold = match rng.index(2) {
            0 => TrimThreshold::MaxLen(len.saturating_sub(rng.index(30)) as u64),
            _ => TrimThreshold::MinId(*self.oracle.keys().nth(rng.index(30)).unwrap_or(&StreamId::MIN)),
        };
        let approx = rng.index(2) == 0;
        let limit = if approx { rng.index(40) as u64 } else { 0 };
        let exact = match threshold {
            TrimThreshold::MaxLen(max) => len.saturating_sub(max as usize),
            TrimThreshold::MinId(min) => self.oracle.range(..min).count(),
        };
        let removed = self.log.trim(threshold, approx, limit).removed as usize;
        if approx {
            assert!(removed <= exact && (limit == 0 || removed <= limit as usize));
        } else {
            assert_eq!(removed, exact);
        }
        for _ in 0..removed {
            self.oracle.pop_first();
        }
    }

    fn compare(&self, rng: &mut Rng) {
        let all: Vec<_> = self.log.range(StreamId::MIN, StreamId::MAX).map(|e| (e.id, fields_of(&e))).collect();
        let expected: Vec<_> = self.oracle.iter().map(|(id, fields)| (*id, fields.clone())).collect();
        assert_eq!(all, expected);
        let log = &self.log;
        assert_eq!((log.len(), log.entries_added()), (expected.len() as u64, self.added));
        assert_eq!(log.first_id(), expected.first().map_or(StreamId::MIN, |(id, _)| *id));
        assert_eq!(log.last_entry_id(), expected.last().map(|(id, _)| *id));
        assert_eq!(log.max_deleted_id(), self.max_deleted);
        assert_eq!(log.nodes().count(), log.node_count());
        let mut pick = || match expected.len() {
            0 => StreamId::new(5, 5),
            n => {
                let id = expected[rng.index(n)].0;
                [id, id.next().unwrap(), id.previous().unwrap()][rng.index(3)]
            }
        };
        for _ in 0..4 {
            let (start, end) = (pick(), pick());
            let between: Vec<_> = expected.iter().filter(|(id, _)| *id >= start && *id <= end).cloned().collect();
            let forward: Vec<_> = log.range(start, end).map(|e| (e.id, fields_of(&e))).collect();
            let mut backward: Vec<_> = log.range_back(start, end).map(|e| (e.id, fields_of(&e))).collect();
            backward.reverse();
            assert_eq!((&forward, &backward), (&between, &between));
            assert_eq!(log.contains(start), self.oracle.contains_key(&start));
        }
    }

    /// Checks that a round trip through listpacks loses nothing, and that `listpack_len` is accurate.
    fn check_round_trip(&self) {
        let mut loader = StreamLoader::new();
        for node in self.log.nodes() {
            let listpack = listpack_of(node);
            assert!(listpack.len() <= node.listpack_len());
            loader.node(node.first(), &listpack).unwrap();
        }
        let meta = StreamMeta {
            length: self.log.len(),
            last_id: self.log.last_id(),
            added: Some((self.max_deleted, self.added)),
        };
        loader.meta(meta).unwrap();
        let back = loader.finish();
        let entries =
            |log: &Log| log.range(StreamId::MIN, StreamId::MAX).map(|e| (e.id, fields_of(&e))).collect::<Vec<_>>();
        assert_eq!(entries(back.log()), entries(&self.log));
        assert_eq!(back.log().first_id(), self.log.first_id());
        for node in back.log().nodes() {
            assert_eq!(listpack_of(node).len(), node.listpack_len(), "a freshly loaded node has no deleted entries");
        }
    }
}

#[test]
fn stream_log_matches_btree_map_model() {
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let limits = limits([0, 300, 4096][rng.index(3)], [3, 10, 100][rng.index(3)]);
        let mut model = Model { log: Log::default(), oracle: BTreeMap::new(), added: 0, max_deleted: StreamId::MIN };
        for step in 0..1500 {
            match rng.index(20) {
                0..=11 => model.append(&mut rng, &limits),
                12..=16 => model.delete(&mut rng),
                17 => model.trim(&mut rng),
                18 => model.delete_all(&mut rng),
                _ => {}
            }
            if step % 10 == 0 {
                model.compare(&mut rng);
            }
            if step % 100 == 0 {
                model.check_round_trip();
            }
        }
    }
}

/// Node boundaries depend on `listpack_len`, so it must equal the size of the listpack that Redis 7.0.15 would use.
#[test]
fn stream_node_size_matches_the_redis_listpack() {
    let limits = limits(4096, 100);
    let mut log = Log::default();
    let fields = vec![b"f".to_vec(), b"v".to_vec()];
    for ms in 1..=100 {
        log.append(StreamId::new(ms, 0), item(&fields), &limits);
        let node = log.nodes().next().unwrap();
        assert_eq!(node.listpack_len(), listpack_of(node).len());
    }
    assert_eq!(log.node_count(), 1);
    log.append(StreamId::new(101, 0), item(&fields), &limits);
    assert_eq!(log.node_count(), 2);
}

#[test]
fn stream_entry_uses_under_24_bytes() {
    let limits = limits(4096, 100);
    let mut log = Log::default();
    for i in 0..100_000u64 {
        let fields: Vec<Vec<u8>> = ["temp", &format!("{:04}", i % 10_000), "hum", "55", "dev", "sensor-a"]
            .iter()
            .map(|string| string.as_bytes().to_vec())
            .collect();
        log.append(StreamId::new(1_700_000_000_000 + i / 20, i % 20), item(&fields), &limits);
    }
    let per_entry = log.memory() as f64 / 100_000.0;
    assert!(per_entry < 24.0, "{per_entry}");
}

#[test]
#[ignore = "slow"]
fn corrupted_node_is_rejected_or_loads_consistently() {
    let mut rng = Rng::new(3);
    let limits = limits(4096, 100);
    let mut log = Log::default();
    for i in 1..40 {
        log.append(StreamId::new(i, i), item(&random_fields(&mut rng)), &limits);
    }
    let first = log.nodes().next().unwrap();
    let good = listpack_of(first);
    assert!(Node::from_listpack(first.first(), &good).is_ok());
    let mut survivors = 0;
    for _ in 0..40_000 {
        let mut bytes = good.clone();
        for _ in 0..1 + rng.index(3) {
            let at = rng.index(bytes.len());
            bytes[at] = [rng.index(256) as u8, 0, 0xff, 0x7f][rng.index(4)];
        }
        if let Ok(node) = Node::from_listpack(first.first(), &bytes) {
            survivors += 1;
            let again = Node::from_listpack(node.first(), &listpack_of(&node)).unwrap();
            assert_eq!(again.len(), node.len());
        }
    }
    assert!(survivors > 0, "some corruptions affect only string contents");
}

#[test]
fn group_keeps_consumers_and_pel_consistent() {
    let mut rng = Rng::new(9);
    let mut group = Group::new(StreamId::MIN, UNKNOWN);
    let mut oracle: BTreeMap<StreamId, Vec<u8>> = BTreeMap::new();
    let mut names: std::collections::BTreeSet<Vec<u8>> = Default::default();
    for step in 0..5000 {
        let name = format!("c{}", rng.index(6)).into_bytes();
        let id = StreamId::new(rng.index(60) as u64, 0);
        match rng.index(10) {
            0 => {
                let expected = names.remove(&name).then(|| oracle.values().filter(|owner| **owner == name).count());
                assert_eq!(group.remove_consumer(&name), expected);
                oracle.retain(|_, owner| *owner != name);
            }
            1 => group.deliver_again(id, step),
            2..=3 => assert_eq!(group.acknowledge(id).is_some(), oracle.remove(&id).is_some()),
            _ => {
                let consumer = group.find(&name).or_else(|| group.add_consumer(&name, step)).unwrap();
                assert_eq!(group.add_consumer(&name, step), None);
                group.deliver(id, consumer, step);
                names.insert(name.clone());
                oracle.insert(id, name);
            }
        }
        assert_eq!(
            group.consumers().map(|c| c.name().to_vec()).collect::<Vec<_>>(),
            names.iter().cloned().collect::<Vec<_>>()
        );
        let pending: Vec<_> =
            group.pending().iter().map(|(id, p)| (*id, group.consumer(p.consumer).name().to_vec())).collect();
        assert_eq!(pending, oracle.iter().map(|(id, name)| (*id, name.clone())).collect::<Vec<_>>());
        let owned: usize = group.consumers().map(|c| c.pending().len()).sum();
        assert_eq!(owned, oracle.len());
        let mut times: Vec<_> = group.pending().iter().map(|(id, p)| (p.delivery_time, *id)).collect();
        times.sort();
        assert_eq!(group.by_time().iter().copied().collect::<Vec<_>>(), times);
    }
}

#[test]
fn loader_rejects_inconsistent_stream_parts() {
    let id = StreamId::new(1, 1);
    let mut loader = StreamLoader::new();
    let meta = StreamMeta { length: 0, last_id: id, added: None };
    loader.meta(meta).unwrap();
    let mut group = loader.group(b"g", id, Some(0)).unwrap();
    group.pending(id, 5, 1).unwrap();
    assert!(group.pending(id, 5, 1).is_err());
    let consumer = group.consumer(b"c", 5, None).unwrap();
    assert!(group.consumer(b"c", 5, None).is_err());
    assert!(group.assign(consumer, StreamId::new(2, 2)).is_err());
    group.assign(consumer, id).unwrap();
    assert!(group.assign(consumer, id).is_err());
    group.finish().unwrap();
    let mut orphan = loader.group(b"h", id, None).unwrap();
    orphan.pending(id, 5, 1).unwrap();
    assert!(orphan.finish().is_err());
    assert!(loader.group(b"g", id, None).is_err());
    assert!(loader.meta(StreamMeta { length: 1, ..meta }).is_err());
}

fn listpack_of(node: &Node) -> Vec<u8> {
    let mut listpack = crate::ds::listpack::Listpack::new();
    node.write_listpack(&mut listpack);
    listpack.into_bytes()
}
