//! The queries and slot migrations between two masters, and the data files of a cluster node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use redstart_store::aof::checksum::{Checksums, HEADER, RunningChecksum};
use redstart_store::rdb::{Item, ReadOptions, Reader};

use super::tap::Tap;
use super::{assert_matches_samples, copy_data_files, escape, record_data_files, run, samples, start_with_data_files};
use crate::fixtures::nodes::Node;
use crate::harness::{Reply, TEST_TIMEOUT, binary, bulk, wait_for, wait_until};

const INCR_FILE: &str = "appendonlydir/appendonly.aof.1.incr.aof";
const DEFINITIONS: [&str; 4] = [
    "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC SORTABLE v VECTOR HNSW 8 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 EPSILON 0.5",
    "FT.ALIASADD alias i",
    "FT.SYNUPDATE i group red crimson",
    "FT.DICTADD words apple",
];
/// The vectors are 2, 8 and 32.
const DOCUMENTS: [&str; 3] = [
    r#"t "red apple" g x n 1 v "\x00\x00\x00\x40""#,
    r#"t "green apple" g x n 2 v "\x00\x00\x00\x41""#,
    r#"t pear g x n 3 v "\x00\x00\x00\x42""#,
];
const NEAREST: &str = r#"FT.SEARCH i "*=>[KNN 1 @v $v]" PARAMS 2 v "\x00\x00\x10\x41" NOCONTENT DIALECT 2"#;
/// At least one command for each kind of step and answer.
const QUERIES: &[&str] = &[
    "FT.SEARCH i gre* WITHSCORES SCORER DISMAX RETURN 1 t",
    "FT.SEARCH i apple SORTBY n RETURN 1 n",
    "FT.SEARCH i pear WITHSCORES SCORER BM25STD.NORM NOCONTENT",
    NEAREST,
    "FT.AGGREGATE i * GROUPBY 1 @g REDUCE STDDEV 1 @n REDUCE COUNT_DISTINCT 1 @g",
    "FT.AGGREGATE i * GROUPBY 1 @g REDUCE TOLIST 1 @g",
    "FT.AGGREGATE i * LOAD 1 @t APPLY @n*2 AS d SORTBY 2 @d DESC MAX 1",
    "FT.AGGREGATE i pear LOAD 1 @t WITHCURSOR",
    "FT.TAGVALS i g",
    "FT.INFO i",
    "TS.QUERYINDEX l=x",
    "TS.MGET FILTER l=x",
    "TS.MRANGE - + FILTER l=x",
    "TS.MRANGE - + FILTER l=x GROUPBY l REDUCE sum",
    "FT.DROPINDEX i DD",
];

/// Returns the nodes.conf of one of two masters. The first has the hash tag `{b}`, and the second has `{a}`.
fn nodes_conf(myself: usize, addresses: [&str; 2]) -> String {
    let line = |at: usize| {
        let (id, slots) = [("a", "0-8191"), ("b", "8192-16383")][at];
        let flags = match addresses[at] {
            _ if at == myself => "myself,master",
            ":0@0" => "master,noaddr",
            _ => "master",
        };
        format!("{} {} {flags} - 0 0 {} connected {slots}\n", id.repeat(40), addresses[at], at + 1)
    };
    format!("{}{}vars currentEpoch 2 lastVoteEpoch 0 shardId {}\n", line(0), line(1), ["c", "d"][myself].repeat(40))
}

/// A master that the other one reaches through taps.
struct Master {
    node: Node,
    clients: Tap,
    bus: Tap,
}

/// Starts two masters with `DEFINITIONS`, and with `DOCUMENTS` on the master `owner`.
fn start_masters(owner: usize) -> [Master; 2] {
    let mut masters = [(); 2].map(|()| {
        let node = Node::new(binary());
        Master { clients: Tap::to(node.port), bus: Tap::to(node.port + 10_000), node }
    });
    let addresses = masters.each_ref().map(|it| format!("127.0.0.1:{}@{}", it.clients.port, it.bus.port));
    for (at, Master { node, clients, bus }) in masters.iter_mut().enumerate() {
        node.dir().write("nodes.conf", &nodes_conf(at, [&addresses[0], &addresses[1]]));
        node.add_options(&format!("--cluster-announce-port {} --cluster-announce-bus-port {}", clients.port, bus.port));
        node.add_options("--search-timeout 60000 --search-max-prefix-expansions 200 --search-min-prefix 2");
        node.start();
    }
    for Master { node, .. } in &masters {
        let has_pong = || node.call(&["CLUSTER", "INFO"]).text().contains("pong_received");
        wait_until("the masters to be connected", || node.is_healthy() && has_pong());
        run(&mut node.client(), "ACL SETUSER app on >password ~* +@all");
    }
    for line in DEFINITIONS {
        run(&mut masters[0].node.client(), line);
    }
    // A master that gets the index after the documents would number them in another order.
    wait_until("the last definition", || {
        masters[1].node.call(&["FT.DICTDUMP", "words"]) == Reply::Array(vec![bulk("apple")])
    });
    for (at, fields) in DOCUMENTS.iter().enumerate() {
        run(&mut masters[owner].node.client(), &format!("HSET {}{at} {fields}", ["{b}", "{a}"][owner]));
    }
    masters
}

/// Returns the requests or replies in `stream` by their ids. Notices and pings depend on timing and are left out.
fn frames(mut stream: &[u8]) -> BTreeMap<u64, &[u8]> {
    const NOTICE: u8 = 2;
    let mut frames = BTreeMap::new();
    while let Some((len, rest)) = stream.split_first_chunk()
        && let Some((frame, rest)) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)
    {
        let (id, body) = frame[1..].split_first_chunk().unwrap();
        frames.extend((frame[0] < NOTICE && *id != [0; 8]).then_some((u64::from_le_bytes(*id), body)));
        stream = rest;
    }
    frames
}

#[test]
fn queries_between_masters_are_unchanged() {
    const NOT_READY: u8 = 1;
    let [coordinator, shard] = start_masters(1);
    run(&mut shard.node.client(), "TS.ADD {a}series 1000 1.5 LABELS l x");
    let mut client = coordinator.node.client();
    run(&mut client, "AUTH app password");
    for line in QUERIES {
        run(&mut client, line);
    }
    let lines = wait_for("a reply to each request", || {
        let [requests, replies] = shard.bus.traffic().into_iter().find(|[sent, _]| sent.starts_with(b"RSq1"))?;
        let (replies, mut lines) = (frames(&replies), Vec::new());
        for (id, request) in frames(&requests[4..]) {
            let (request, reply) = (escape(request), *replies.get(&id)?);
            // The answer to FT.INFO holds memory sizes, which may change.
            let shown = if request.contains("FT.INFO") { format!("{} bytes", reply.len()) } else { escape(reply) };
            // A master that was not ready, or had no time to delete all documents, gets the same request again.
            lines.pop_if(|last: &mut String| last.starts_with(&format!("> {request}\n")));
            lines.extend((reply[0] != NOT_READY).then(|| format!("> {request}\n< {shown}")));
        }
        Some(lines)
    });
    assert_matches_samples("queries.txt", &lines);
}

/// Where Redstart's part of a bus message header begins.
const LEASE_HEADER: usize = 2216;

/// Returns a PING of the first master, with the flags that Redstart 0.2.0 sends.
fn ping_of_an_old_release() -> Vec<u8> {
    let mut ping = vec![0; 2256];
    ping[..12].copy_from_slice(b"RCmb\0\0\x08\xd0\0\x01\x1b\x58");
    ping[40..80].fill(b'a');
    ping[LEASE_HEADER..][..3].copy_from_slice(b"RS\x10");
    let sum = crc16::State::<crc16::XMODEM>::calculate(&ping[LEASE_HEADER..][..23]).to_be_bytes();
    ping[LEASE_HEADER + 23..][..3].copy_from_slice(&[sum[0], sum[1], 1]);
    ping[2248..2252].copy_from_slice(b"Bh\0\x11");
    ping
}

#[test]
fn node_answers_an_old_ping_with_the_bit_that_the_previous_release_requires() {
    let mut node = Node::new(binary());
    node.dir()
        .write("nodes.conf", &nodes_conf(1, [":0@0", &format!("127.0.0.1:{}@{}", node.port, node.port + 10_000)]));
    node.start();
    let mut bus = TcpStream::connect(("127.0.0.1", node.port + 10_000)).unwrap();
    bus.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    for _ in 0..3 {
        bus.write_all(&ping_of_an_old_release()).unwrap();
        let mut reply = vec![0; 8];
        bus.read_exact(&mut reply).unwrap();
        reply.resize(u32::from_be_bytes(*reply.last_chunk().unwrap()) as usize, 0);
        bus.read_exact(&mut reply[8..]).unwrap();
        assert_eq!(reply[LEASE_HEADER + 25] & 0x08, 0x08);
    }
}

/// Returns the aux fields of the snapshot in `dir` that Redis does not write.
pub(super) fn aux_fields(dir: &Path) -> Vec<String> {
    const OF_REDIS: [&str; 8] =
        ["redis-ver", "redis-bits", "ctime", "used-mem", "aof-base", "repl-stream-db", "repl-id", "repl-offset"];
    redstart_modules::register();
    let bytes = fs::read(dir.join("dump.rdb")).unwrap();
    let (mut reader, mut fields) = (Reader::new(&bytes[..], ReadOptions::default()), Vec::new());
    loop {
        match reader.next_item().unwrap() {
            Item::Aux { name, .. } if OF_REDIS.iter().any(|known| known.as_bytes() == name) => {}
            Item::Aux { name, value } => fields.push(format!("aux {} {}", escape(name), escape(value))),
            Item::Eof(_) => return fields,
            _ => {}
        }
    }
}

/// Returns the markers of slot migrations in a node's AOF, once each record has ended. Their order depends on timing.
fn migration_markers(node: &Node, last: &str) -> BTreeSet<String> {
    wait_for("the records of the migration to end", || {
        let text = String::from_utf8_lossy(&fs::read(node.dir().join(INCR_FILE)).unwrap()).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        let markers = lines.windows(3).filter(|lines| lines[2].starts_with("redstart:slot-migration"));
        let is_complete = text.contains(last) && text.matches(" start ").count() == text.matches(" finish ").count();
        is_complete.then(|| markers.map(|lines| format!("aof {} {:?}", lines[0], lines[2])).collect())
    })
}

#[test]
fn slot_migration_and_data_files_are_unchanged() {
    let [target, source] = start_masters(0);
    let (mut to, mut from) = (target.node.client(), source.node.client());
    run(&mut from, "SET {a}moved value PXAT 9000000000000");
    run(&mut from, "DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    let job = run(&mut to, "CLUSTER MIGRATION IMPORT 15495 15495").text();
    wait_until("the key to reach the AOF and its checksums", || {
        let [aof, sums] =
            ["", ".sum"].map(|end| fs::read(target.node.dir().join(&format!("{INCR_FILE}{end}"))).unwrap());
        escape(&aof).contains("{a}moved") && Checksums::parse(&sums).is_ok_and(|sums| sums.end() == aof.len() as u64)
    });
    run(&mut to, "SAVE");
    record_data_files("importing-node", target.node.dir());
    let mut lines = aux_fields(target.node.dir().path());
    run(&mut from, "DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    lines.extend(migration_markers(&target.node, " success"));
    lines.extend(migration_markers(&source.node, "finish lost"));
    for [sent, received] in [source.clients.traffic(), target.clients.traffic()].concat() {
        lines.extend([format!("> {}", escape(&sent)), format!("< {}", escape(&received))]);
    }
    let ack = escape(b"*3\r\n$7\r\nCLUSTER\r\n$9\r\nSYNCSLOTS\r\n$3\r\nACK\r\n");
    let lines: Vec<String> = lines.iter().map(|line| line.replace(&job, "<job>").replace(&ack, "")).collect();
    assert_matches_samples("migration.txt", &lines);
    for sample in samples("importing-node") {
        check_checksums(&sample);
        for appendonly in ["no", "yes"] {
            check_search_index(&sample, appendonly);
            check_cluster_records(&sample, appendonly);
        }
    }
}

/// Checks that this release would have written the same checksum file.
fn check_checksums(sample: &Path) {
    let [aof, recorded] = ["", ".sum"].map(|end| fs::read(sample.join(format!("{INCR_FILE}{end}"))).unwrap());
    let (mut checksum, mut written) = (RunningChecksum::new(), HEADER.to_vec());
    while written.len() < recorded.len() {
        let end = Checksums::parse(&recorded[..written.len() + HEADER.len()]).unwrap().end();
        checksum.update(&aof[checksum.offset() as usize..end as usize]);
        written.extend(checksum.record());
    }
    assert_eq!((written, checksum.offset()), (recorded, aof.len() as u64), "{sample:?}");
}

fn check_search_index(sample: &Path, appendonly: &str) {
    let server = start_with_data_files(sample, &format!("appendonly {appendonly}\nsearch-timeout 60000\n"));
    let mut client = server.client();
    assert_eq!(run(&mut client, NEAREST).list(), [Reply::Int(1), bulk("{b}1")]);
    assert_eq!(run(&mut client, "FT.SEARCH alias crimson NOCONTENT").list(), [Reply::Int(1), bulk("{b}0")]);
    assert_eq!(run(&mut client, "FT.DICTDUMP words").list(), [bulk("apple")]);
    assert_eq!(run(&mut client, "GET {a}moved"), bulk("value"));
    let log = server.log();
    assert!(!log.contains("Rebuilding") && !log.contains("checksum"), "{log}");
}

/// Checks that a cluster node deletes the key of the unfinished import, and keeps EPSILON and the catalog's versions.
fn check_cluster_records(sample: &Path, appendonly: &str) {
    let mut node = Node::new(binary()).with(&format!("--appendonly {appendonly}"));
    copy_data_files(sample, node.dir());
    node.dir().write("nodes.conf", &nodes_conf(0, [":0@0"; 2]));
    node.start();
    wait_until("the imported key to be deleted", || {
        node.call_ok(&["SAVE"]);
        !escape(&fs::read(node.dir().join("dump.rdb")).unwrap()).contains("{a}moved")
    });
    assert_eq!(node.call(&["DBSIZE"]), Reply::Int(DOCUMENTS.len() as i64));
    // A load numbers the nodes of a graph in another order.
    let is_kept = |field: &String| !field.starts_with("aux slot-import") && !field.starts_with("aux search-hnsw-");
    let kept = |dir: &Path| aux_fields(dir).into_iter().filter(is_kept).collect::<Vec<_>>();
    assert_eq!(kept(node.dir().path()), kept(sample), "{sample:?}");
}
