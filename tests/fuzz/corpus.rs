//! Seed corpus for the RDB fuzzer: payload bodies of every type and encoding, and complete files.
//!
//! Current encodings come from the RDB writer. Encodings that the reader accepts but the writer does not produce are
//! assembled here byte by byte.
//!
//! Invariants: the reader accepts every unmodified seed.

use std::fs;
use std::path::PathBuf;

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::{lzf, num};
use redstart_store::ds::listpack::Listpack;
use redstart_store::rdb::{View, dump_payload};
use redstart_store::value::list::End;
use redstart_store::value::stream::{Group, Pending, StreamId};
use redstart_store::value::{Hash, Limits, List, Set, Stream, Typed, Value, Zset};

/// Length of the version and checksum that follow a payload's body.
pub const FOOTER: usize = 10;

/// Returns the encoding limits used to build and read values: typical ones, and very low ones that force the large
/// encodings.
pub fn limits() -> [Limits; 2] {
    let usual = Limits { stream_node_max_entries: 10, ..Limits::new(HashSeed::new(1)) };
    let tight = Limits {
        hash_max_listpack_entries: 1,
        set_max_intset_entries: 1,
        set_max_listpack_entries: 1,
        zset_max_listpack_entries: 1,
        list_max_listpack_size: 2,
        list_compress_depth: 1,
        stream_node_max_entries: 2,
        ..usual
    };
    [usual, tight]
}

/// Returns payloads without their footer: a type byte followed by the value.
pub fn bodies() -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    for limits in limits() {
        for value in values(&limits) {
            for compress in [true, false] {
                bodies.push(dump_payload(View::Object(value.as_ref()), compress));
            }
        }
    }
    let strings: [&[u8]; 4] = [b"", b"a string", &[b'x'; 5000], &[0xff; 70]];
    bodies.extend(strings.map(|string| dump_payload(View::Str(string), true)));
    bodies.extend([0, -1, 300, i64::MAX].map(|int| dump_payload(View::Int(int), true)));
    bodies.iter_mut().for_each(|body| body.truncate(body.len() - FOOTER));
    bodies.extend(old_bodies());
    bodies.sort();
    bodies.dedup();
    bodies
}

fn values(limits: &Limits) -> Vec<Value> {
    let mut values = Vec::new();
    for count in [1, 5, 200] {
        let strings: Vec<Vec<u8>> = (0..count).map(element).collect();
        let (mut list, mut set, mut hash, mut zset) = (List::new(), Set::default(), Hash::default(), Zset::new());
        let (mut ints, mut with_ttls) = (Set::default(), Hash::default());
        for (i, string) in strings.iter().enumerate() {
            list.push(End::Right, string, limits);
            set.insert(string, limits);
            hash.set(string, &element(count + i), limits);
            zset.insert(string, [0.5, -0.0, i as f64, f64::INFINITY][i % 4], limits);
            ints.insert(num::format_i64((i as i64) << (count / 4), &mut [0; 20]), limits);
            with_ttls.set(string, b"value", limits);
            if i % 2 == 0 {
                with_ttls.set_expire(string, Some(Millis(4_102_444_800_000 + i as i64)), limits.seed);
            }
        }
        values.extend([list.into_value(), set.into_value(), hash.into_value(), zset.into_value()]);
        values.extend([ints.into_value(), with_ttls.into_value(), stream(count as u64, limits).into_value()]);
    }
    let mut list = List::new();
    let plain_node_limits = Limits { list_packed_threshold: 100, ..*limits };
    [&b"short"[..], &[b'x'; 6000], b"", &[7; 101]]
        .iter()
        .for_each(|string| list.push(End::Right, string, &plain_node_limits));
    values.push(list.into_value());
    values
}

/// Returns the nth of a series of varied strings: integers of every width, short strings and longer strings.
fn element(n: usize) -> Vec<u8> {
    match n % 4 {
        0 => num::format_i64((n as i64 - 50) << (n % 60), &mut [0; 20]).to_vec(),
        1 => format!("text {n}").into_bytes(),
        2 => n.to_string().into_bytes(),
        _ => vec![n as u8; 10 + n],
    }
}

fn stream(entries: u64, limits: &Limits) -> Stream {
    let mut stream = Stream::new();
    for n in 1..=entries {
        let fields: &[&[u8]] = if n % 5 == 0 { &[b"f", b"1", b"other", b"two"] } else { &[b"f", b"value"] };
        assert!(stream.log_mut().append(StreamId { ms: 1000 + n / 3, seq: n }, fields.iter().copied(), limits));
    }
    let ids: Vec<StreamId> = stream.log().range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id).collect();
    if entries > 1 {
        stream.log_mut().delete(ids[1]);
    }
    let mut group = Group::new(ids[ids.len() / 2], entries as i64 / 2);
    let consumer = group.add_consumer(b"alice", 5).expect("the consumer is new");
    group.add_consumer(b"bob", 6).expect("the consumer is new");
    for id in ids.iter().take(3) {
        group.set_pending(*id, Pending { delivery_time: 1_700_000_000_000, delivery_count: 1, consumer });
    }
    stream.groups_mut().insert(b"group".as_slice().into(), group);
    stream
}

/// Returns DUMP payloads, without footers, in encodings that the RDB reader accepts but the writer does not produce.
fn old_bodies() -> Vec<Vec<u8>> {
    let elements: Vec<Vec<u8>> = (0..30).map(element).collect();
    let elements: Vec<&[u8]> = elements.iter().map(Vec::as_slice).collect();
    let scored: &[&[u8]] = &[b"member", b"1.5", b"other", b"3", b"7", b"inf"];
    let (zipped, zipped_scores) = (ziplist(&elements), ziplist(scored));
    let node = Listpack::from_elements(&elements);
    let plain = [&[1][..], &rdb_string(b"plain"), &[2], &rdb_string(&node)].concat();
    vec![
        [&[1, 30][..], &elements.iter().flat_map(|e| rdb_string(e)).collect::<Vec<u8>>()].concat(),
        [&[3, 2, 1, b'a', 3, b'1', b'.', b'5', 1, b'b', 254][..]].concat(),
        [&[9][..], &rdb_string(&zipmap(&elements))].concat(),
        [&[10][..], &rdb_string(&zipped)].concat(),
        [&[10][..], &compressed(&ziplist(&[b"again and again".as_slice(); 20]))].concat(),
        [&[12][..], &rdb_string(&zipped_scores)].concat(),
        [&[13][..], &rdb_string(&zipped)].concat(),
        [&[14, 2][..], &rdb_string(&zipped), &rdb_string(&zipped_scores)].concat(),
        [&[18, 2][..], &plain].concat(),
        [&[20][..], &rdb_string(&node)].concat(),
        [&[25][..], &[0; 8], &rdb_string(&Listpack::from_elements(&[b"f", b"v", b"0", b"g", b"w", b"9"]))].concat(),
        old_stream(15),
        old_stream(19),
        old_stream(21),
    ]
}

trait FromElements {
    fn from_elements(elements: &[&[u8]]) -> Vec<u8>;
}

impl FromElements for Listpack {
    fn from_elements(elements: &[&[u8]]) -> Vec<u8> {
        let mut listpack = Listpack::new();
        elements.iter().for_each(|element| listpack.push(element));
        listpack.into_bytes()
    }
}

fn rdb_string(bytes: &[u8]) -> Vec<u8> {
    let len = match bytes.len() {
        len @ 0..64 => vec![len as u8],
        len @ 64..16384 => vec![0x40 | (len >> 8) as u8, len as u8],
        len => [&[0x80], &(len as u32).to_be_bytes()[..]].concat(),
    };
    [&len, bytes].concat()
}

fn compressed(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    assert!(lzf::compress(bytes, &mut packed));
    assert!(packed.len() < 64 && bytes.len() < 16384);
    [&[0xc3, packed.len() as u8, 0x40 | (bytes.len() >> 8) as u8, bytes.len() as u8], &packed[..]].concat()
}

fn ziplist(elements: &[&[u8]]) -> Vec<u8> {
    let (mut out, mut last, mut before) = (vec![0; 10], 10, 0);
    for element in elements {
        last = out.len();
        match before {
            0..254 => out.push(before as u8),
            _ => out.extend([&[0xfe], &(before as u32).to_le_bytes()[..]].concat()),
        }
        match (num::parse_i64(element), element.len()) {
            (Some(int @ 0..=12), _) => out.push(0xf1 + int as u8),
            (Some(int @ -128..=127), _) => out.extend([0xfe, int as u8]),
            (Some(int), _) => out.extend([&[0xe0], &int.to_le_bytes()[..]].concat()),
            (None, len @ 0..64) => out.extend([&[len as u8], *element].concat()),
            (None, len) => out.extend([&[0x40 | (len >> 8) as u8, len as u8], *element].concat()),
        }
        before = out.len() - last;
    }
    out.push(0xff);
    let len = out.len() as u32;
    out[..4].copy_from_slice(&len.to_le_bytes());
    out[4..8].copy_from_slice(&(last as u32).to_le_bytes());
    out[8..10].copy_from_slice(&(elements.len() as u16).to_le_bytes());
    out
}

fn zipmap(elements: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![elements.len() as u8 / 2];
    for pair in elements.chunks(2) {
        out.extend([&[pair[0].len() as u8], pair[0], &[pair[1].len() as u8, 2], pair[1], b"??"].concat());
    }
    out.push(0xff);
    out
}

/// Returns the DUMP payload, without footer, of a stream of RDB type `code`: one node with two entries, and one group
/// whose consumer has one pending entry.
fn old_stream(code: u8) -> Vec<u8> {
    let mut node = Vec::<&[u8]>::new();
    node.extend([&b"2"[..], b"0", b"1", b"field", b"0"]);
    node.extend([&b"2"[..], b"0", b"0", b"value", b"4"]);
    node.extend([&b"0"[..], b"5", b"1", b"2", b"a", b"1", b"b", b"2", b"8"]);
    let first = StreamId { ms: 7, seq: 1 }.to_bytes();
    let node = Listpack::from_elements(&node);
    let mut out = [&[code, 1, 16][..], &first, &rdb_string(&node), &[2, 12, 2]].concat();
    if code != 15 {
        out.extend([7, 1, 0, 0, 2]);
    }
    out.extend([1, 1, b'g', 7, 1]);
    if code != 15 {
        out.push(1);
    }
    out.extend([&[1][..], &first, &[9; 8], &[1], &[1, 1, b'c'], &[9; 8]].concat());
    if code == 21 {
        out.extend([9; 8]);
    }
    out.extend([&[1][..], &first].concat());
    out
}

/// Returns complete RDB files: those in tests/data/rdb, and a generated one with a key for each serialized value in
/// `bodies` that is shorter than 2000 bytes.
pub fn files(bodies: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/rdb");
    let mut paths: Vec<PathBuf> =
        fs::read_dir(&dir).expect("tests/data/rdb exists").flatten().map(|e| e.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "rdb"));
    paths.sort();
    let mut files: Vec<Vec<u8>> =
        paths.iter().map(|path| fs::read(path).expect("the listed file is readable")).collect();
    let mut file = b"REDIS0011\xfa\x09redis-ver\x067.0.15\xfe\x00\xfb\x10\x02".to_vec();
    for (i, body) in bodies.iter().enumerate().filter(|(_, body)| body.len() < 2000) {
        if i % 3 == 0 {
            file.extend([&[0xfc], &4_102_444_800_000i64.to_le_bytes()[..], &[0xf8, 5, 0xf9, 7]].concat());
        }
        file.extend([&body[..1], &rdb_string(format!("key:{i}").as_bytes()), &body[1..]].concat());
    }
    file.extend([0xff, 0, 0, 0, 0, 0, 0, 0, 0]);
    files.push(file);
    files
}
