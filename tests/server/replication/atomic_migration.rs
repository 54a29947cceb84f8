//! Replication from a Redis 8.8 or Valkey 9 master that migrates slots atomically.
//!
//! The tests mock the master and send the commands that those servers send.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use crate::harness::{Client, Reply, Server, TempDir, bulk, error, free_port, status, wait_until};

const MASTER_ID: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const OTHER_ID: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
const REPLICA_ID: &str = "cccccccccccccccccccccccccccccccccccccccc";
const CONFIG: &str = "save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\n";
const REDIS_HEADER: &[u8] = b"REDIS0014";
const VALKEY_HEADER: &[u8] = b"VALKEY080";

/// DUMP payloads of RDB version 14 with a zero checksum: a string, a set, and a hash with a field TTL.
const PAYLOADS: [(&str, &[u8]); 3] = [
    ("{a}string", b"\x00\x01v"),
    ("{a}set", b"\x14\n\n\x00\x00\x00\x01\x00\x81a\x02\xff"),
    ("{a}hash", b"\x18\x00\x00\x00\x00\x00\x10\x00\x00\x01\x01\x01f\x01v"),
];

/// A mock master. It owns slots 0-8191, including `{b}` (3300). Another node owns `{a}` (15495).
struct Master {
    stream: TcpStream,
    offset: usize,
    /// Listens on the cluster bus port that both masters announce, and never replies.
    _bus: TcpListener,
}

fn read_request(input: &mut impl BufRead) -> Vec<String> {
    let mut line = || {
        let mut line = String::new();
        assert!(input.read_line(&mut line).unwrap() > 0, "the replica closed the connection");
        line.trim_end().to_ascii_uppercase()
    };
    let count: usize = line().strip_prefix('*').map_or(0, |count| count.parse().unwrap());
    (0..2 * count).map(|_| line()).skip(1).step_by(2).collect()
}

impl Master {
    /// Starts a replica and sends it a snapshot that begins with `snapshot`.
    fn with_replica(is_cluster: bool, config: &str, snapshot: &[u8]) -> (Master, Server) {
        let [listener, bus] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, bus_port] = [&listener, &bus].map(|listener| listener.local_addr().unwrap().port());
        let dir = TempDir::new();
        let role = if is_cluster {
            let nodes = format!(
                "{MASTER_ID} 127.0.0.1:{port}@{bus_port} master - 0 0 1 connected 0-8191\n\
                 {OTHER_ID} 127.0.0.1:{bus_port}@{bus_port} master - 0 0 2 connected 8192-16383\n\
                 {REPLICA_ID} :0@0 myself,slave {MASTER_ID} 0 0 1 connected\n\
                 vars currentEpoch 2 lastVoteEpoch 0\n"
            );
            dir.write("nodes.conf", &nodes);
            format!("cluster-enabled yes\ncluster-node-timeout 60000\ncluster-port {}\n", free_port())
        } else {
            format!("replicaof 127.0.0.1 {port}\n")
        };
        let replica = Server::in_dir(dir, &format!("{CONFIG}{role}{config}"));
        let (mut stream, _) = listener.accept().unwrap();
        let mut input = BufReader::new(stream.try_clone().unwrap());
        loop {
            let answer = match read_request(&mut input).first().map(String::as_str) {
                None => continue,
                Some("PSYNC") => break,
                Some("PING") => "+PONG\r\n".to_owned(),
                Some("CLUSTER") => format!("$40\r\n{MASTER_ID}\r\n"),
                Some(_) => "+OK\r\n".to_owned(),
            };
            stream.write_all(answer.as_bytes()).unwrap();
        }
        let snapshot = [snapshot, b"\xff\0\0\0\0\0\0\0\0"].concat();
        write!(stream, "+FULLRESYNC {MASTER_ID} 0\r\n${}\r\n", snapshot.len()).unwrap();
        stream.write_all(&snapshot).unwrap();
        wait_until("the link is up", || replica.client().info("master_link_status") == "up");
        (Master { stream, offset: 0, _bus: bus }, replica)
    }

    fn send(&mut self, args: &[&[u8]]) {
        let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            bytes.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
        }
        self.stream.write_all(&bytes).unwrap();
        self.offset += bytes.len();
    }

    /// Sends commands on the replication stream, and waits until the replica has run them without an error.
    #[track_caller]
    fn run(&mut self, replica: &mut Client, lines: &[&str]) {
        for line in lines {
            self.send(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        wait_until("the replica has caught up", || replica.info("slave_repl_offset") == self.offset.to_string());
        assert_eq!(replica.info("unexpected_error_replies"), "0");
    }
}

fn redis_task(state: &str, slot: u16) -> String {
    format!("task:{OTHER_ID}:{MASTER_ID}:{state}:{slot}-{slot}")
}

fn redis_update(state: &str, slot: u16) -> String {
    format!("CLUSTER SYNCSLOTS CONF ASM-TASK {}", redis_task(state, slot))
}

fn keys(client: &mut Client) -> Vec<String> {
    let mut keys: Vec<String> = client.call(&["KEYS", "*"]).list().iter().map(Reply::text).collect();
    keys.sort();
    keys
}

#[test]
fn redis_migration_reaches_the_replica_its_aof_and_its_sub_replica() {
    for is_cluster in [true, false] {
        let (mut master, server) = Master::with_replica(is_cluster, "appendonly yes\n", REDIS_HEADER);
        let mut replica = server.client();
        let sub_server = Server::with_config(&format!("{CONFIG}replicaof 127.0.0.1 {}\n", server.port));
        let mut sub_replica = sub_server.client();
        wait_until("the sub-replica is in sync", || sub_replica.info("master_link_status") == "up");
        wait_until("the AOF is on", || {
            ["aof_rewrite_scheduled", "aof_rewrite_in_progress"].iter().all(|field| replica.info(field) == "0")
        });

        let started = redis_update("import:none", 15495);
        master.run(&mut replica, &[&started, "SELECT 0", "CLUSTER SYNCSLOTS CONF SLOT-INFO 15495:3:0"]);
        for (key, body) in PAYLOADS {
            let payload = [body, b"\x0e\0\0\0\0\0\0\0\0\0"].concat();
            master.send(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"ABSTTL"]);
        }
        master.run(&mut replica, &[&redis_update("import:completed", 15495), "MSET {b}1 v {b}2 v", "SET {c} v"]);
        let moved = redis_update("migrate:completed", 3300);
        master.run(&mut replica, &[&moved, "MULTI", "TRIMSLOTS RANGES 2 1 2 3299 3300", "SET {b}3 v", "EXEC"]);
        master.run(&mut replica, &["cluster flushslot 7365 async"]);

        let expected = ["{a}hash", "{a}set", "{a}string", "{b}3"];
        assert_eq!(keys(&mut replica), expected);
        wait_until("the sub-replica has the same keys", || keys(&mut sub_replica) == expected);
        let digest = replica.call(&["DEBUG", "DIGEST"]);
        assert_eq!(replica.call(&["DEBUG", "LOADAOF"]), status("OK"));
        assert_eq!(replica.call(&["DEBUG", "DIGEST"]), digest);

        // The AOF must contain no slot migration commands, so that older servers can load it too.
        let files = std::fs::read_dir(server.dir().join("appendonlydir")).unwrap().map(|file| file.unwrap().path());
        let incr_files = files.filter(|path| path.to_str().unwrap().ends_with(".incr.aof"));
        let aof: Vec<u8> = incr_files.flat_map(|path| std::fs::read(path).unwrap()).collect();
        let aof = String::from_utf8_lossy(&aof).to_ascii_uppercase();
        assert!(aof.contains("RESTORE") && !aof.contains("SLOT") && !aof.contains("\0\0\0\0\0\0\0\0\r\n"), "{aof:?}");
    }
}

#[test]
#[ignore = "slow"]
fn takeover_deletes_the_keys_of_an_unfinished_import() {
    let task = redis_task("import:accumulate-buffer", 15495);
    let redis_snapshot = [REDIS_HEADER, b"\xfa\x10cluster-asm-task\x40", &[task.len() as u8], task.as_bytes()].concat();
    let valkey_snapshot = [VALKEY_HEADER, b"\xf3\x03job\x01\x7c\x87\x7c\x87"].concat();
    let (started, failed) = (redis_update("import:none", 15495), redis_update("import:failed", 15495));
    let completed = redis_update("import:completed", 15495);
    let establish = format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {OTHER_ID} NAME job SLOTSRANGE 15495 15495");
    let import = "SET {a} imported";
    let cases: [(&[u8], &[&str], bool); 7] = [
        (REDIS_HEADER, &[&started, import], false),
        (REDIS_HEADER, &[&started, import, &failed], false),
        (&redis_snapshot, &[import], false),
        (VALKEY_HEADER, &[&establish, "CLUSTER SYNCSLOTS ACK", import, "CLUSTER SYNCSLOTS SNAPSHOT-EOF"], false),
        (&valkey_snapshot, &[import], false),
        // After a finished import the imported keys are the only copies, so the replica must keep them even if gossip
        // has not reported the slot's new owner yet.
        (&redis_snapshot, &[import, &completed], true),
        (&valkey_snapshot, &[import, "CLUSTER SYNCSLOTS FINISH STATE SUCCESS NAME job"], true),
    ];
    for (snapshot, stream, is_kept) in cases {
        let (mut master, server) = Master::with_replica(true, "", snapshot);
        let mut replica = server.client();
        master.run(&mut replica, &[&["SELECT 0", "SET {b} own"], stream].concat());
        assert_eq!(replica.call(&["CLUSTER", "FAILOVER", "TAKEOVER"]), status("OK"));
        wait_until("the replica is a master", || replica.info("role") == "master");
        assert_eq!(replica.call(&["CLUSTER", "COUNTKEYSINSLOT", "15495"]), Reply::Int(is_kept.into()), "{stream:?}");
        assert_eq!(replica.call(&["CLUSTER", "NODES"]).text().contains("[15495-<-"), is_kept, "{stream:?}");
        wait_until("the keys are deleted", || replica.call(&["DBSIZE"]) == Reply::Int(1 + i64::from(is_kept)));
    }
}

#[test]
fn time_series_of_an_unfinished_import_are_not_found_by_label() {
    // The other masters of this cluster do not run.
    let (mut master, server) = Master::with_replica(true, "ts-query-scope node\n", REDIS_HEADER);
    let mut replica = server.client();
    let [own, imported] = ["TS.ADD {b} 1 1 LABELS kind t", "TS.ADD {a} 1 1 LABELS kind t"];
    master.run(&mut replica, &["SELECT 0", own, &redis_update("import:none", 15495), imported]);
    assert_eq!(replica.call(&["TS.QUERYINDEX", "kind=t"]).list(), [bulk("{b}")]);
    assert_eq!(replica.call(&["TS.MRANGE", "-", "+", "FILTER", "kind=t"]).list().len(), 1);
    master.run(&mut replica, &[&redis_update("import:completed", 15495)]);
    assert_eq!(replica.call(&["TS.QUERYINDEX", "kind=t"]).list(), [bulk("{a}"), bulk("{b}")]);
}

#[test]
fn replica_creates_the_search_index_of_a_slot_import_unless_it_has_one() {
    // The index `i` in version 26, with a NUMERIC field `n`, the prefix `d` and the alias `a`.
    let definition =
        b"\x05\x02i\0\x02\x40\x53\x02\x01\x05\x02n\0\x02\0\x02\x02\x02\0\x02\0\x05\x05HASH\0\x02\x01\x05\x02d\0\
        \x02\0\x02\0\x02\0\x02\0\x04\0\0\0\0\0\0\xf0\x3f\x02\0\x02\0\x02\0\x02\x01\x05\x02a\0";
    let (mut master, server) = Master::with_replica(false, "appendonly yes\n", REDIS_HEADER);
    let mut replica = server.client();
    wait_until("the AOF is on", || {
        ["aof_rewrite_scheduled", "aof_rewrite_in_progress"].iter().all(|field| replica.info(field) == "0")
    });
    master.send(&[b"_FT._RESTOREIFNX", b"SCHEMA", b"26", definition]);
    master.run(&mut replica, &["FT.ALTER i SCHEMA ADD g TAG", "HSET d n 1 g x"]);
    master.send(&[b"FT._RESTOREIFNX", b"SCHEMA", b"26", definition]);
    // The alias of this index is taken.
    let renamed = [&definition[..2], &b"j"[..], &definition[3..]].concat();
    master.send(&[b"_FT._RESTOREIFNX", b"SCHEMA", b"26", &renamed[..]]);
    master.run(&mut replica, &["HSET other n 1 g x"]);
    for command in [&["PING"][..], &["DEBUG", "LOADAOF"]] {
        assert_matches!(replica.call(command), Reply::Status(_));
        let reply = replica.call(&["FT.SEARCH", "a", "@n:[1 1] @g:{x}", "NOCONTENT"]);
        assert_eq!(reply.list(), [Reply::Int(1), bulk("d")]);
    }
    let files = std::fs::read_dir(server.dir().join("appendonlydir")).unwrap();
    let aof: Vec<u8> = files.flat_map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
    assert!(!String::from_utf8_lossy(&aof).contains("RESTOREIFNX"), "older releases do not know the command");

    master.send(&[b"_FT._RESTOREIFNX", b"SCHEMA", b"26", &definition[..20]]);
    master.send(&[b"_FT._RESTOREIFNX", b"SCHEMA", b"99", definition]);
    wait_until("both are rejected", || replica.info("unexpected_error_replies") == "2");
    let refusal = Server::start().client().call(&["_FT._RESTOREIFNX", "SCHEMA", "26", ""]);
    assert!(refusal.text().contains("only from a master"), "{refusal:?}");
}

#[test]
fn replica_logs_the_true_outcome_of_a_redis_migration() {
    let (mut master, server) = Master::with_replica(true, "", REDIS_HEADER);
    let mut replica = server.client();
    let mut migrate = |id: &str, operation: &str, end: &str| {
        let [first, last] = ["none", end].map(|state| redis_update(&format!("{operation}:{state}"), 15495));
        let name = format!("{}:", id.repeat(40));
        master.run(&mut replica, &[&first.replace("task:", &name), "SET {a} v", &last.replace("task:", &name)]);
        master.run(&mut replica, &["TRIMSLOTS RANGES 1 15495 15495"]);
    };
    migrate("1", "import", "completed");
    migrate("2", "migrate", "completed");
    migrate("3", "import", "failed");
    wait_until("the failure is logged", || server.log().contains("failed: The master's log"));
    let log = server.log();
    assert_eq!([" succeeded after ", " failed: "].map(|text| log.matches(text).count()), [1, 1], "{log}");
}

#[test]
fn aof_with_migration_commands_loads() {
    let dir = TempDir::new();
    let lines = [
        "CLUSTER SYNCSLOTS ESTABLISH SOURCE x NAME job SLOTSRANGE 3300 3300",
        "MSET {a} 1 {b} 2 {c} 3",
        "CLUSTER SYNCSLOTS FINISH STATE SUCCESS NAME job",
        "TRIMSLOTS RANGES 1 15495 15495",
        "CLUSTER FLUSHSLOT 7365",
    ];
    let aof = lines.map(|line| crate::harness::encode_request(&line.split(' ').collect::<Vec<_>>())).concat();
    std::fs::write(dir.join("appendonly.aof"), aof).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\n");
    assert_eq!(keys(&mut server.client()), ["{b}"]);
}

#[test]
fn clients_cannot_trim_served_slots_or_start_an_import() {
    let server = Server::with_config(&format!("{CONFIG}cluster-enabled yes\ncluster-port {}\n", free_port()));
    let mut client = server.client();
    client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_until("the cluster is up", || client.call(&["MSET", "{b}1", "v", "{b}2", "v"]) == status("OK"));
    client.call(&["SET", "{a}", "v"]);
    let refusals = [
        ("trimslots ranges 1 3300 3301", "ERR the slot 3300 is served by this node"),
        ("trimslots slots 1 5 5", "ERR missing ranges argument"),
        ("trimslots ranges 2 5 5", "ERR invalid number of ranges"),
        ("trimslots ranges 1 6 5", "ERR start slot number 6 is greater than end slot number 5"),
        ("trimslots ranges 1 5 16384", "ERR Invalid or out of range slot"),
        ("cluster flushslot 3300 later", "ERR syntax error"),
        ("restore {b}3 0 \0\u{1}v\n\0\0\0\0\0\0\0\0\0", "ERR DUMP payload version or checksum are wrong"),
    ];
    for (line, refusal) in refusals {
        assert_eq!(client.call(&line.split(' ').collect::<Vec<_>>()), error(refusal));
    }
    assert!(
        client.call(&["CLUSTER", "SYNCSLOTS", "ACK"]).text().contains("should only be used by slot migration clients")
    );
    assert_eq!(client.call(&["CLUSTER", "FLUSHSLOT", "3300"]), status("OK"));
    assert_eq!((client.call(&["DBSIZE"]), client.call(&["GET", "{a}"])), (Reply::Int(1), bulk("v")));
    assert!(server.log().contains("CLUSTER FLUSHSLOT deleted 2 keys of slots 3300"));
}
