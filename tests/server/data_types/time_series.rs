//! Time series on a server: queries by label, links between keys, replication, the AOF, permissions and cluster mode.
//!
//! tests/commands/timeseries.txt covers the replies of the commands that work on one series.

use redstart_base::crc64;
use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, TempDir, encode_request, wait_until};

fn start(config: &str) -> Server {
    Server::with_config(&format!("enable-debug-command yes\nrepl-diskless-sync-delay 0\n{config}"))
}

/// Formats a reply on one line, with brackets around arrays and braces around maps.
fn show(reply: &Reply) -> String {
    let join = |items: &[Reply]| items.iter().map(show).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Array(items) | Reply::Set(items) => format!("[{}]", join(items)),
        Reply::Map(items) => format!("{{{}}}", join(items)),
        Reply::Int(number) => number.to_string(),
        Reply::Other(_, text) => text.clone(),
        Reply::Nil => "nil".to_owned(),
        _ => reply.text(),
    }
}

fn send(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

/// Runs commands that are separated by `; ` and must succeed. Returns the last reply.
#[track_caller]
fn run(client: &mut Client, lines: &str) -> String {
    let mut reply = Reply::Nil;
    for line in lines.split("; ") {
        reply = send(client, line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    show(&reply)
}

const ROOMS: &str = "TS.ADD a 10 1 LABELS kind t room hall; TS.ADD a 25 3; TS.ADD b 10 5 LABELS kind t room hall; \
    TS.ADD c 12 nan LABELS kind t room attic; TS.CREATE d LABELS kind t";

#[test]
fn time_series_are_selected_and_grouped_by_label() {
    let server = Server::start();
    let mut client = server.client();
    run(&mut client, ROOMS);
    for (command, expected) in [
        ("TS.QUERYINDEX kind=t room!=hall", "[c d]"),
        ("TS.QUERYINDEX kind=t room=", "[d]"),
        ("TS.QUERYINDEX kind=t room!= room!=(attic,cellar)", "[a b]"),
        ("TS.QUERYINDEX room=(hall,attic,hall)", "[a b c]"),
        ("TS.QUERYINDEX room!=hall", "ERR TSDB: please provide at least one matcher"),
        ("TS.QUERYINDEX room=(hall", "ERR TSDB: failed parsing labels"),
        ("TS.MGET SELECTED_LABELS room FILTER kind=t room!=hall", "[[c [[room attic]] [12 NaN]] [d [[room nil]] []]]"),
        ("TS.MREVRANGE - + COUNT 1 FILTER room=hall", "[[a [] [[25 3]]] [b [] [[10 5]]]]"),
        (
            "TS.MRANGE - + FILTER kind=t GROUPBY room REDUCE count",
            "[[room=attic [] [[12 0]]] [room=hall [] [[10 2] [25 1]]]]",
        ),
        ("TS.MREVRANGE - + COUNT 1 FILTER room=hall GROUPBY kind REDUCE avg", "[[kind=t [] [[25 3]]]]"),
        ("TS.MRANGE - + FILTER kind=t GROUPBY room REDUCE twa", "ERR TSDB: Invalid reducer type"),
        // The forms that Grafana's Redis data source sends.
        ("TS.MGET WITHLABELS FILTER room=attic", "[[c [[kind t] [room attic]] [12 NaN]]]"),
        (
            "TS.MRANGE 0 99 AGGREGATION max 20 WITHLABELS FILTER room=hall GROUPBY room REDUCE sum",
            "[[room=hall [[room hall] [__reducer__ sum] [__source__ a,b]] [[0 6] [20 3]]]]",
        ),
    ] {
        assert_eq!(show(&send(&mut client, command)), expected, "{command}");
    }
    let each = run(&mut client, "HELLO 3; TS.MRANGE 20 + AGGREGATION min,count 10 FILTER room=hall");
    assert_eq!(each, "{a [{} {aggregators [min count]} [[20 3 1]]] b [{} {aggregators [min count]} []]}");
    let grouped = run(&mut client, "TS.MRANGE - 10 WITHLABELS FILTER room=hall GROUPBY room REDUCE max");
    assert_eq!(grouped, "{room=hall [{room hall} {reducers [max]} {sources [a b]} [[10 5]]]}");
}

#[test]
fn time_series_label_index_follows_the_keyspace() {
    let server = start("");
    let mut client = server.client();
    run(&mut client, ROOMS);
    let Reply::Bulk(payload) = send(&mut client, "DUMP a") else { panic!("DUMP failed") };
    for (change, expected) in [
        ("DEL d; RENAME a e; COPY b f", "[b c e f]"),
        ("SET b text; TS.ALTER c LABELS kind other", "[e f]"),
        ("DEBUG RELOAD; MOVE e 1", "[f]"),
        ("SWAPDB 0 1", "[e]"),
        ("DEBUG SET-ACTIVE-EXPIRE 0; PEXPIRE e 1; DEBUG SLEEP 0.003", "[]"),
        ("SELECT 1", "[f]"),
        ("FLUSHALL; TS.CREATE g; TS.ALTER g LABELS kind t", "[g]"),
        ("TS.CREATE h LABELS kind t kind t; DEL g; TS.CREATE i LABELS t kind; TS.ALTER h LABELS a b kind t", "[h]"),
        ("FLUSHALL", "[]"),
    ] {
        assert_eq!(run(&mut client, &format!("{change}; TS.QUERYINDEX kind=t")), expected, "{change}");
    }
    let head = format!("*4\r\n$7\r\nRESTORE\r\n$1\r\nr\r\n$1\r\n0\r\n${}\r\n", payload.len());
    client.send_raw(&[head.as_bytes(), &payload, b"\r\n"].concat());
    assert_eq!([show(&client.reply()), run(&mut client, "TS.QUERYINDEX kind=t")], ["OK", "[r]"]);
}

#[test]
fn time_series_rules_survive_renaming_and_migrating_both_keys() {
    let (first, second) = (Server::start(), Server::start());
    let mut client = first.client();
    run(&mut client, "TS.CREATE a; TS.CREATE b; TS.CREATERULE a b AGGREGATION sum 10; TS.MADD a 1 1 a 2 2");
    run(&mut client, &format!("RENAME a raw; RENAME b sums; MIGRATE 127.0.0.1 {}  0 5000 KEYS raw sums", second.port));
    assert_eq!(run(&mut second.client(), "TS.MADD raw 3 4 raw 10 8; TS.RANGE sums - + LATEST"), "[[0 7] [10 8]]");
}

#[test]
fn time_series_deleting_the_open_bucket_reopens_the_previous_one() {
    let server = Server::start();
    let mut client = server.client();
    run(&mut client, "SELECT 2; TS.CREATE a; TS.CREATE b; TS.CREATERULE a b AGGREGATION sum 10");
    assert_eq!(run(&mut client, "TS.MADD a 1 1 a 11 2 a 21 4; TS.DEL a 20 29; TS.RANGE b - +"), "[[0 1]]");
    assert_eq!(run(&mut client, "TS.ADD a 12 8; TS.RANGE b - + LATEST"), "[[0 1] [10 10]]");
}

#[test]
fn time_series_policies_first_and_last_prefer_a_number_to_nan() {
    let server = Server::start();
    let mut client = server.client();
    for key in ["first", "last"] {
        run(&mut client, &format!("TS.CREATE {key} DUPLICATE_POLICY {key}"));
        run(&mut client, &format!("TS.MADD {key} 1 nan {key} 1 5 {key} 2 6 {key} 2 nan"));
        assert_eq!(run(&mut client, &format!("TS.RANGE {key} - +")), "[[1 5] [2 6]]");
    }
}

/// Sends random commands of every kind. Many of them fail.
fn write_randomly(client: &mut Client, rng: &mut Rng) {
    for _ in 0..600 {
        let [a, b] = [(); 2].map(|()| format!("k{}", rng.below(6)));
        let (time, value) = (rng.below(300), ["1", "2.5", "-7", "1e300", "nan"][rng.index(5)]);
        let aggregator = ["avg", "twa", "countall", "std.p", "last", "range"][rng.index(6)];
        let line = match rng.below(30) {
            0 => format!("DEL {a}"),
            1 => format!("RENAME {a} {b}"),
            2 => format!("COPY {a} {b} REPLACE"),
            3 => format!("PEXPIRE {a} 1"),
            4 => format!("TS.ALTER {a} RETENTION {time} LABELS kind t"),
            5 => format!("TS.DELETERULE {a} {b}"),
            6..=9 => format!("TS.CREATERULE {a} {b} AGGREGATION {aggregator} 20 7"),
            10 | 11 => format!("TS.DEL {a} {time} {}", time + rng.below(50)),
            12 => format!("TS.INCRBY counter {value} LABELS kind t"),
            13 => format!("TS.DECRBY {a} {value} TIMESTAMP {time}"),
            14..=19 => format!("TS.MADD {a} {time} {value} now * 1 {b} {time} 3"),
            20 => format!("TS.ADD now * {value} ON_DUPLICATE MAX"),
            _ => format!("TS.ADD {a} {time} {value} LABELS kind t"),
        };
        send(client, &line);
    }
    wait_until("the keys with a TTL have expired", || client.info("db0").contains("expires=0"));
}

fn state(client: &mut Client) -> [String; 2] {
    ["DEBUG DIGEST", "TS.MRANGE - + LATEST WITHLABELS FILTER kind=t"].map(|line| run(client, line))
}

const DEFAULTS: &str = "loadmodule /missing/redistimeseries.so COMPACTION_POLICY max:50m:1h DUPLICATE_POLICY LAST\n\
    ts-chunk-size-bytes 48\nts-ignore-max-time-diff 3\nts-ignore-max-val-diff 2\n";
const OTHER_DEFAULTS: &str = "ts-compaction-policy sum:7m:0m\nts-encoding uncompressed\nts-retention-policy 5\n";

#[test]
#[ignore = "slow"]
fn time_series_stay_equal_on_replicas_with_other_defaults() {
    let master = start(DEFAULTS);
    let (mut writer, mut rng, mut replicas) = (master.client(), Rng::new(1), Vec::new());
    for load in ["disabled", "swapdb"] {
        let config = format!("{OTHER_DEFAULTS}propagation-error-behavior panic\nrepl-diskless-load {load}\n");
        let replica = start(&format!("{config}replicaof 127.0.0.1 {}\n", master.port));
        let mut reader = replica.client();
        wait_until("the link is up", || reader.info("master_link_status") == "up");
        assert_eq!(state(&mut reader), state(&mut writer));
        write_randomly(&mut writer, &mut rng);
        replicas.push(replica);
    }
    for mut reader in replicas.iter().map(Server::client) {
        wait_until("the replica has caught up", || {
            reader.info("master_repl_offset") == writer.info("master_repl_offset")
        });
        assert_eq!(state(&mut reader), state(&mut writer));
    }
    assert_eq!(writer.info("sync_full"), "2");
}

#[test]
#[ignore = "slow"]
fn time_series_survive_aof_rewrites_and_restarts_with_other_defaults() {
    for preamble in ["yes", "no"] {
        let config = format!("appendonly yes\naof-use-rdb-preamble {preamble}\nenable-debug-command yes\n");
        let mut server = start(&format!("{config}{DEFAULTS}"));
        let (mut client, mut rng) = (server.client(), Rng::new(2));
        write_randomly(&mut client, &mut rng);
        run(&mut client, "BGREWRITEAOF");
        wait_until("the rewrite has finished", || {
            client.info("aof_rewrites") == "1" && client.info("aof_rewrite_in_progress") == "0"
        });
        write_randomly(&mut client, &mut rng);
        let before = state(&mut client);
        server.stop();
        let server = Server::in_dir(server.into_dir(), &format!("{config}{OTHER_DEFAULTS}"));
        assert_eq!(state(&mut server.client()), before);
    }
}

#[test]
fn time_series_with_samples_out_of_order_is_loaded_with_one_warning() {
    let mut server = start("rdbcompression no\nrdbchecksum no\n");
    run(&mut server.client(), "TS.ADD hourly 2000 2 ENCODING UNCOMPRESSED; TS.MADD hourly 3000 3 hourly 4000 1; SAVE");
    server.stop();
    let dir = server.into_dir();
    let mut file = std::fs::read(dir.join("dump.rdb")).unwrap();
    let at = file.windows(8).position(|bytes| bytes == 4000u64.to_le_bytes()).unwrap();
    file[at..at + 8].copy_from_slice(&1000u64.to_le_bytes());
    std::fs::write(dir.join("dump.rdb"), file).unwrap();
    let server = Server::in_dir(dir, "");
    assert_eq!(run(&mut server.client(), "TS.RANGE hourly - +"), "[[1000 1] [2000 2] [3000 3]]");
    assert_eq!(server.log().matches("Repaired the key 'hourly'").count(), 1, "{}", server.log());
}

#[test]
fn time_series_restored_with_samples_out_of_order_is_propagated_in_order() {
    let server = start("rdbcompression no\nappendonly yes\nappendfsync always\n");
    let mut client = server.client();
    run(&mut client, "TS.ADD a 2000 2 ENCODING UNCOMPRESSED; TS.ADD a 4000 1");
    let Reply::Bulk(mut payload) = send(&mut client, "DUMP a") else { panic!("expected a payload") };
    let at = payload.windows(8).position(|bytes| bytes == 4000u64.to_le_bytes()).unwrap();
    payload[at..at + 8].copy_from_slice(&1000u64.to_le_bytes());
    payload.truncate(payload.len() - 8);
    payload.extend(crc64::update(0, &payload).to_le_bytes());
    let head = format!("*4\r\n$7\r\nRESTORE\r\n$1\r\nb\r\n$1\r\n0\r\n${}\r\n", payload.len());
    client.send_raw(&[head.as_bytes(), &payload, b"\r\n"].concat());
    assert_eq!(client.reply().text(), "OK");
    let Reply::Bulk(repaired) = send(&mut client, "DUMP b") else { panic!("expected a payload") };
    let aof = std::fs::read(server.dir.join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    assert!(repaired != payload && aof.windows(repaired.len()).any(|bytes| bytes == repaired));
}

#[test]
fn time_series_commands_from_the_aof_may_have_values_that_only_older_releases_accept() {
    let (dir, line) = (TempDir::new(), "TS.ADD a 1 inf CHUNK_SIZE 10");
    std::fs::write(dir.join("appendonly.aof"), encode_request(&line.split(' ').collect::<Vec<_>>())).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\n");
    let mut client = server.client();
    assert_eq!(run(&mut client, "TS.GET a"), "[1 inf]");
    assert!(run(&mut client, "TS.INFO a").contains("chunkSize 48"));
    assert_eq!(send(&mut client, line).text(), "ERR TSDB: invalid value");
}

#[test]
fn time_series_queries_by_label_check_key_permissions() {
    let server = Server::start();
    let mut client = server.client();
    run(&mut client, &format!("{ROOMS}; ACL SETUSER user on nopass %R~a ~b %W~c +@timeseries; AUTH user x"));
    assert_eq!(run(&mut client, "TS.QUERYINDEX kind=t"), "[a b]");
    assert_eq!(run(&mut client, "TS.MGET FILTER room=hall"), "[[a [] [25 3]] [b [] [10 5]]]");
    for line in ["TS.MGET FILTER room=attic", "TS.MRANGE - + FILTER kind=t", "TS.CREATERULE c b AGGREGATION sum 1"] {
        assert!(send(&mut client, line).text().starts_with("NOPERM"), "{line}");
    }
}

#[test]
fn time_series_empty_buckets_are_bounded_by_the_memory_budget() {
    let server = start("maxmemory 30mb\n");
    let mut client = server.client();
    run(&mut client, "TS.ADD a 0 1 LABELS kind t; TS.ADD a 10000000 2");
    for line in ["TS.RANGE a - + AGGREGATION sum 1 EMPTY", "TS.MREVRANGE - + AGGREGATION sum 1 EMPTY FILTER kind=t"] {
        assert!(send(&mut client, line).text().starts_with("ERR TSDB: the empty buckets"), "{line}");
    }
    assert_eq!(run(&mut client, "TS.REVRANGE a - + COUNT 2 AGGREGATION last 1 EMPTY"), "[[10000000 2] [9999999 1]]");
}

#[test]
fn time_series_empty_buckets_are_bounded_by_proto_max_bulk_len_for_all_series_together() {
    let server = start("proto-max-bulk-len 1mb\n");
    let mut client = server.client();
    run(&mut client, "TS.ADD a 0 1 LABELS kind t; TS.ADD a 39999 2; COPY a b");
    assert_eq!(send(&mut client, "TS.RANGE a - + AGGREGATION max 1 EMPTY").list().len(), 40_000);
    for line in ["TS.RANGE a - + AGGREGATION twa 1 EMPTY", "TS.MRANGE - + AGGREGATION max 1 EMPTY FILTER kind=t"] {
        assert!(send(&mut client, line).text().starts_with("ERR TSDB: the empty buckets"), "{line}");
    }
}

#[test]
fn time_series_empty_buckets_do_not_evict_keys() {
    let server = start("maxmemory 40mb\nmaxmemory-policy allkeys-lru\n");
    let mut client = server.client();
    run(&mut client, "SETRANGE large 16000000 x; TS.ADD a 0 1; TS.ADD a 1500000 2");
    assert!(send(&mut client, "TS.RANGE a - + AGGREGATION max 1 EMPTY").text().starts_with("ERR TSDB: the empty"));
    assert_eq!(run(&mut client, "DBSIZE"), "2");
}

#[test]
fn time_series_empty_buckets_of_an_ordinary_query_are_allowed_at_maxmemory() {
    let server = start("");
    let mut client = server.client();
    run(&mut client, "TS.ADD a 0 1; TS.ADD a 2592000000 2; CONFIG SET maxmemory 1");
    assert_eq!(send(&mut client, "TS.RANGE a - + AGGREGATION avg 60000 EMPTY").list().len(), 43_201);
}

#[test]
fn time_series_rules_stay_within_a_hash_slot() {
    let nodes = Server::cluster_nodes(1);
    let mut client = nodes[0].client();
    run(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383; CONFIG SET ts-compaction-policy avg:1s:1d:5m");
    wait_until("the cluster accepts writes", || show(&send(&mut client, "TS.CREATE other")) == "OK");
    run(&mut client, "TS.ADD {a} 1 1 LABELS kind t; TS.ADD untagged 1 1 LABELS kind t");
    assert_eq!(run(&mut client, "TS.QUERYINDEX kind=t"), "[untagged {a} {a}_AVG_1000_5]");
    assert!(send(&mut client, "TS.CREATERULE {a} other AGGREGATION sum 1").text().starts_with("CROSSSLOT"));
}
