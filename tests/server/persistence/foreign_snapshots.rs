//! RDB compatibility: files from other Redis releases load, and Redis can load the files that Redstart writes.

use std::assert_matches;
use std::fs;
use std::io::Write;
use std::process::Command;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use redstart_base::crc64;
use redstart_base::resp::encode;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, Server, TempDir, bulk, cluster_ports, encode_request, status, wait_until};
use crate::persistence::aof::start;

const CONFIG: &str = "save \"\"\n";

/// Returns a directory with an RDB file that consists of these records and has no checksum.
fn with_snapshot(version: u32, records: &[&[u8]]) -> TempDir {
    let (directory, head) = (TempDir::new(), format!("REDIS{version:04}"));
    fs::write(directory.join("dump.rdb"), [head.as_bytes(), &records.concat(), b"\xff", &[0; 8]].concat()).unwrap();
    directory
}

fn rdb_string(bytes: &[u8]) -> Vec<u8> {
    [&[0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

/// Returns an RDB string that holds a listpack of these encoded elements.
fn listpack(count: u16, elements: &[&[u8]]) -> Vec<u8> {
    let body = elements.concat();
    rdb_string(&[&(body.len() as u32 + 7).to_le_bytes()[..], &count.to_le_bytes(), &body, b"\xff"].concat())
}

/// Returns the RDB record of a stream `s` with one entry, 1-1. The entry's field `f` has the listpack-encoded `value`.
fn stream(value: &[u8], stored_length: u8) -> Vec<u8> {
    let master_entry = b"\x01\x01\x00\x01\x01\x01\x81f\x02\x00\x01";
    let node = listpack(10, &[master_entry, b"\x02\x01\x00\x01\x00\x01", value, b"\x04\x01"]);
    let id = [1_u64.to_be_bytes(), 1_u64.to_be_bytes()].concat();
    [&b"\x0f\x01s\x01"[..], &rdb_string(&id), &node, &[stored_length, 1, 1, 0]].concat()
}

#[test]
fn listpacks_load_with_either_back_length_encoding() {
    let cases: [(usize, &[u8]); 4] = [
        (16_378, b"\x7f\xff"),
        (16_378, b"\x00\xff\xff"),
        (2_097_146, b"\x7f\xff\xff"),
        (2_097_146, b"\x00\xff\xff\xff"),
    ];
    for (len, back_length) in cases {
        let value = "v".repeat(len);
        let element = [&[0xf0], &(len as u32).to_le_bytes()[..], value.as_bytes(), back_length].concat();
        let pair = listpack(2, &[&element, b"\x07\x01"]);
        let records: [&[u8]; 9] = [
            &stream(&element, 1),
            b"\x12\x01l\x01\x02",
            &pair,
            b"\x10\x01h",
            &pair,
            b"\x11\x01z",
            &pair,
            b"\x14\x01t",
            &pair,
        ];
        let server = start(with_snapshot(11, &records), CONFIG);
        let mut client = server.client();
        let entries = client.call(&["XREVRANGE", "s", "+", "-"]);
        assert!(entries.list()[0].list()[1].list() == [bulk("f"), bulk(&value)]);
        assert!(client.call(&["LRANGE", "l", "0", "-1"]).list() == [bulk(&value), bulk("7")]);
        assert_eq!(client.call(&["HGET", "h", &value]), bulk("7"));
        assert_eq!(client.call(&["ZSCORE", "z", &value]), bulk("7"));
        assert_eq!(client.call(&["SISMEMBER", "t", &value]), Reply::Int(1));
    }
}

#[test]
fn elements_with_an_ambiguous_back_length_are_saved_outside_listpacks() {
    let limits = "list-max-listpack-size -5\nhash-max-listpack-value 20000\nzset-max-listpack-value 20000\n";
    let server = start(TempDir::new(), &format!("{CONFIG}{limits}list-compress-depth 1\nenable-debug-command local\n"));
    let mut client = server.client();
    let (value, large) = ("v".repeat(16_378), "w".repeat(2_097_146));
    client.call(&["RPUSH", "short", "a", &value, "7"]);
    client.call(&["RPUSH", "long", &"x".repeat(100_000), &large, &"y".repeat(100_000)]);
    client.call(&["RPUSH", "ordinary", &value[1..]]);
    client.call(&["HSET", "hash", "f", &value]);
    client.call(&["ZADD", "zset", "1.5", &value, "2", "m"]);
    for (key, rdb_type) in [("short", 1), ("long", 1), ("ordinary", 18), ("hash", 4), ("zset", 5)] {
        assert_matches!(client.call(&["DUMP", key]), Reply::Bulk(payload) if payload[0] == rdb_type, "{key}");
    }
    let digest = client.call(&["DEBUG", "DIGEST"]);
    assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest);

    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut command = Command::new(redis);
    command.args(["--bind", "127.0.0.1", "--save", "", "--enable-debug-command", "local"]);
    let redis =
        Server::from_command(server.into_dir(), &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output));
    wait_until("Redis to load the snapshot", || redis.client().info("loading") == "0");
    assert_eq!(redis.client().call(&["DEBUG", "DIGEST"]), digest);
}

const KEY: &[u8] = b"\x00\x03job\x04todo";

/// Returns the output of a server that must refuse to start in this directory.
#[track_caller]
fn startup_error(directory: TempDir) -> String {
    let Err((_, exited)) = Server::try_start(directory, CONFIG, &[]) else { panic!("the server started") };
    assert_eq!(exited.code, Some(1));
    exited.output
}

/// Returns the id of a module type as an RDB length.
fn module_id(name: &str) -> Vec<u8> {
    let alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = name.chars().fold(0, |id, letter| id << 6 | alphabet.find(letter).unwrap() as u64);
    [&[0x81], &(id << 10 | 1).to_be_bytes()[..]].concat()
}

/// Template 7, with the fields `id` and `name`.
const TEMPLATE: &[u8] = b"\xf2\x07\x02\x02id\x04name";

#[test]
fn template_hashes_load_as_ordinary_hashes() {
    let values = listpack(3, &[b"\x07\x01", b"\x05\x01", b"\x83ann\x04"]);
    let fields = listpack(2, &[b"\x82id\x03", b"\x84name\x05"]);
    let records: [&[u8]; 12] = [
        TEMPLATE,
        b"\x1e\x01a",
        &values,
        b"\x20\x01b\x07\xc0\x05\x03ann",
        b"\x1d\x01c\x00",
        &fields,
        &values,
        b"\x1d\x01d\x01\x02\x02id\x04name",
        &values,
        b"\x1f\x01e\x00",
        &fields,
        b"\xc0\x05\x03ann",
    ];
    for version in [15, 17] {
        let server = start(with_snapshot(version, &records), CONFIG);
        for key in ["a", "b", "c", "d", "e"] {
            assert_eq!(server.client().call(&["HGETALL", key]).list(), ["id", "5", "name", "ann"].map(bulk), "{key}");
        }
    }
}

#[test]
fn invalid_template_hashes_are_refused() {
    let with_values = |values: &[&[u8]]| [b"\x1e\x01h", &listpack(values.len() as u16, values)[..]].concat();
    let (id, value): (&[u8], &[u8]) = (b"\x07\x01", b"\x05\x01");
    let cases: [(&[u8], &str); 8] = [
        (b"\x20\x01h\x08", "key 'h': Hash value integrity check failed: a value with an unknown template id"),
        (&with_values(&[value, value, value]), "an unknown template id"),
        (&with_values(&[]), "more or fewer values"),
        (&with_values(&[id, value]), "more or fewer values"),
        (&with_values(&[id, value, value, value]), "more or fewer values"),
        (b"\x1f\x01h\x01\x02\x01f\x01f\x01v\x01v", "dup elements"),
        (b"\xf2\x08\x00", "a hash template has no fields"),
        (TEMPLATE, "two hash templates have the same id"),
    ];
    for (record, cause) in cases {
        let output = startup_error(with_snapshot(15, &[TEMPLATE, record]));
        assert!(output.contains(cause), "{cause}: {output}");
    }
}

#[test]
fn module_records_are_skipped_only_if_they_are_empty() {
    let aux = |name: &str, when: u8, items: &[u8]| [&[247], &module_id(name)[..], &[2, when], items, &[0]].concat();
    let records: [&[u8]; 4] =
        [&aux("ft_index0", 1, b"\x02\x00"), &aux("scdtype00", 1, b""), KEY, &aux("scdtype00", 2, b"\x02\x00")];
    let server = start(with_snapshot(10, &records), CONFIG);
    assert_eq!(server.client().call(&["GET", "job"]), bulk("todo"));
    for items in [&b"\x02\x01"[..], b"\x02\x00\x05\x01x"] {
        assert!(startup_error(with_snapshot(10, &[&aux("graphdata", 1, items), KEY])).contains("'graphdata'"));
    }
}

#[test]
fn search_indexes_in_an_unknown_format_are_skipped_with_a_warning() {
    let record = |name, version, when| {
        let mut id = module_id(name);
        id[8] = version;
        [&[247], &id[..], &[2, when], b"\x02\x01\x05\x01x\x00"].concat()
    };
    for record in [record("Vk-Search", 1, 2), record("ft_index0", 16, 1), record("ft_index0", 28, 1)] {
        let server = start(with_snapshot(10, &[&record, KEY]), CONFIG);
        assert_eq!(server.client().call(&["GET", "job"]), bulk("todo"));
        assert!(server.log().contains("FT.CREATE"), "{}", server.log());
    }
    // Word lists cannot be rebuilt from the keys.
    assert!(startup_error(with_snapshot(10, &[KEY, &record("scdtype00", 200, 2)])).contains("'scdtype00'"));
}

/// A key that BLESS has protected from eviction, with the expire time that Redis 8.12 writes before the marker.
const BLESSED_KEY: &[u8] = b"\xfc\0\0\0\0\0\x10\0\0\xf1\x00\x07licence\x04keep";

#[test]
fn files_of_redis_8_12_load_with_warnings() {
    let snapshot = with_snapshot(17, &[BLESSED_KEY, KEY]);
    let aof = [fs::read(snapshot.join("dump.rdb")).unwrap(), encode_request(&["APPEND", "licence", ""])].concat();
    for (directory, config) in [(snapshot, CONFIG), (with_file("appendonly.aof", &aof), "appendonly yes\n")] {
        let server = start(directory, config);
        let mut client = server.client();
        assert_eq!(client.call(&["MGET", "licence", "job"]).list(), ["keep", "todo"].map(bulk));
        assert_eq!(client.call(&["PEXPIRETIME", "licence"]), Reply::Int(1 << 44));
        assert_eq!(client.call(&["PEXPIRETIME", "job"]), Reply::Int(-1));
        for warning in ["RDB version 17 is newer", "protected from eviction (1 found)"] {
            assert_eq!(server.log().matches(warning).count(), 1, "{}", server.log());
        }
    }
}

/// Returns a DUMP payload of Redis 8.12 with this body.
fn payload_of_redis_8_12(body: &[u8]) -> Vec<u8> {
    let bytes = [body, &17_u16.to_le_bytes()].concat();
    [&bytes[..], &crc64::update(0, &bytes).to_le_bytes()].concat()
}

fn restore(server: &Server, key: &str, body: &[u8]) -> Reply {
    let (mut client, mut request) = (server.client(), Vec::new());
    encode::request(&mut request, [b"RESTORE", key.as_bytes(), b"0", &payload_of_redis_8_12(body)].into_iter());
    client.send_raw(&request);
    client.reply()
}

#[test]
fn payloads_of_redis_8_12_are_restored_and_reach_the_aof_in_an_older_version() {
    let config = "save \"\"\nappendonly yes\nappendfsync always\n";
    let server = start(TempDir::new(), config);
    assert_eq!(restore(&server, "plain", b"\x00\x04todo"), status("OK"));
    assert!(!server.log().contains("BLESS"));
    assert_eq!(restore(&server, "blessed", b"\xf1\x00\x04keep"), status("OK"));
    assert!(server.log().contains("BLESS"), "{}", server.log());
    for number in 2..=100 {
        assert_eq!(restore(&server, &format!("key:{number}"), b"\xf1\x00\x01v"), status("OK"));
    }
    assert_eq!(server.log().matches("BLESS").count(), 7, "one warning for each power of two");
    assert_eq!(server.client().call(&["MGET", "plain", "blessed"]).list(), ["todo", "keep"].map(bulk));

    let aof = fs::read(server.dir().join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    for key in ["plain", "blessed"] {
        let Reply::Bulk(payload) = server.client().call(&["DUMP", key]) else { panic!("{key} exists") };
        assert!(aof.windows(payload.len()).any(|window| window == payload), "{key}");
    }
}

#[test]
fn new_data_types_of_redis_8_12_are_refused_by_name() {
    let server = Server::start();
    for (code, name) in [(33, "a compressed bitmap"), (34, "a set with member TTLs"), (35, "a set with member TTLs")] {
        let output = startup_error(with_snapshot(17, &[KEY, &[code], b"\x05flags\x01x"]));
        assert!(output.contains(&format!("key 'flags': the value is {name}")), "{output}");
        let reply = restore(&server, "flags", &[code, 1, b'x']);
        assert_matches!(&reply, Reply::Error(text) if text.contains(name), "{reply:?}");
    }
    let output = startup_error(with_snapshot(18, &[KEY, b"\x63\x06future\x01x"]));
    assert!(output.contains("key 'future': record type 99 is unknown"), "{output}");
    assert!(restore(&server, "future", b"\x63\x01x").text().contains("a feature of a new release"));
}

#[test]
fn a_key_of_a_module_is_refused_with_the_name_of_its_type() {
    let output = startup_error(with_snapshot(10, &[b"\x07\x03doc", &module_id("acme-type"), b"\x05\x02{}\x00"]));
    assert!(output.contains("key 'doc': the value is of the module type 'acme-type'"), "{output}");
}

#[test]
fn a_wrong_stream_length_is_repaired_with_a_warning() {
    for stored_length in [0, 1, 5] {
        let server = start(with_snapshot(9, &[&stream(b"\x81v\x02", stored_length)]), CONFIG);
        assert_eq!(server.client().call(&["XLEN", "s"]), Reply::Int(1));
        assert_eq!(server.log().contains("stored length of the stream 's' is wrong"), stored_length != 1);
    }
}

/// Redis 8.8 exits when it loads a stream node without entries.
#[test]
fn a_stream_node_with_only_deleted_entries_is_not_saved() {
    let server = Server::start();
    let mut client = server.client();
    for line in ["XADD s 1-0 f v", "XADD s 2-0 f v", "XDEL s 2-0", "XTRIM s MINID 2-0"] {
        client.call(&line.split(' ').collect::<Vec<_>>());
    }
    assert_eq!(client.call(&["XINFO", "STREAM", "s"]).list()[3], Reply::Int(1), "the node is still in memory");
    let Reply::Bulk(payload) = client.call(&["DUMP", "s"]) else { panic!("the stream exists") };
    assert_eq!(payload[..2], [19, 0], "the type and the number of nodes");
}

/// Returns a snapshot as Valkey writes it with `rdbcompression lz4`. Its key `big` spans several LZ4 blocks.
fn lz4_snapshot() -> Vec<u8> {
    let info = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Linked).content_checksum(true);
    let mut encoder = FrameEncoder::with_frame_info(info, b"VCS\x01\x01\x00\x01".to_vec());
    let big = rdb_string("0123456789".repeat(100_000).as_bytes());
    encoder.write_all(&[b"VALKEY081\x00\x03big", &big[..], b"\x00\x01k\x01v\xff", &[0; 8]].concat()).unwrap();
    encoder.finish().unwrap()
}

fn with_file(name: &str, bytes: &[u8]) -> TempDir {
    let directory = TempDir::new();
    fs::write(directory.join(name), bytes).unwrap();
    directory
}

#[test]
fn slot_import_record_with_a_slot_out_of_range_is_ignored() {
    for (first, last, is_valid) in
        [(0, 16_383, true), (0, 16_384, false), (65_536, 65_536, false), (0, u64::MAX, false)]
    {
        let range = [first, last].map(|slot| [&[0x81], &slot.to_be_bytes()[..]].concat()).concat();
        // The job's name has one byte instead of Valkey's 40.
        let file = [b"VALKEY080\xf3\x01j\x01", &range[..], b"\xff", &[0; 8]].concat();
        let config = format!("{CONFIG}cluster-enabled yes\ncluster-port {}\n", cluster_ports(1));
        let server = start(with_file("dump.rdb", &file), &config);
        assert_eq!(server.client().call(&["DBSIZE"]), Reply::Int(0));
        assert_eq!(server.log().contains("saved during an atomic slot migration"), is_valid, "{first}-{last}");
    }
}

#[test]
fn lz4_snapshots_load_also_as_the_preamble_of_an_aof() {
    let server = start(with_file("dump.rdb", &lz4_snapshot()), CONFIG);
    assert_eq!(server.client().call(&["GET", "big"]), bulk(&"0123456789".repeat(100_000)));
    assert_eq!(server.client().call(&["GET", "k"]), bulk("v"));
    assert!(!server.log().contains("checksum disabled"));

    let aof = [lz4_snapshot(), encode_request(&["APPEND", "k", "w"])].concat();
    let server = start(with_file("appendonly.aof", &aof), "save \"\"\nappendonly yes\n");
    assert_eq!(server.client().call(&["GET", "k"]), bulk("vw"));
}

#[test]
fn damaged_lz4_snapshots_are_refused() {
    let intact = lz4_snapshot();
    let error = |bytes: &[u8]| startup_error(with_file("dump.rdb", bytes));
    let flipped = |at: usize| [&intact[..at], &[intact[at] ^ 3], &intact[at + 1..]].concat();
    // The last eight bytes are the frame's end mark and its checksum, so the RDB data is complete without them.
    assert!(error(&intact[..intact.len() - 8]).contains("the LZ4 data is truncated"));
    assert!(error(&intact[..intact.len() / 2]).contains("the LZ4 data is truncated"));
    assert!(error(&flipped(intact.len() - 1)).contains("the LZ4 data is corrupt"));
    assert!(error(&flipped(4)).contains("a compression that this server cannot read"));
}
