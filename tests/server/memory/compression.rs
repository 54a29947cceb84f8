//! Value compression saves memory, converts existing values, and is invisible to clients.

use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, TempDir, build_preload_library, encode_request, status, wait_until};
use crate::seeds::first_seed;

const PLAIN: &str = "save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\n";
const KEYS: u64 = 3_000;

type Request = Vec<String>;

fn request(line: &str) -> Request {
    line.split(' ').map(str::to_owned).collect()
}

fn run(client: &mut Client, requests: &[Request]) -> Vec<Reply> {
    let mut replies = Vec::new();
    for some in requests.chunks(50) {
        client.send_raw(&some.iter().flat_map(|request| encode_request(request)).collect::<Vec<u8>>());
        replies.extend(some.iter().map(|_| client.reply()));
    }
    replies
}

fn letters(len: usize, rng: &mut Rng) -> String {
    (0..len).map(|_| char::from(b'a' + rng.below(26) as u8)).collect()
}

/// Returns a 400-byte value. Values of one kind share all but their last 40 bytes, and none shrinks by itself.
fn value(kind: u64, rng: &mut Rng) -> String {
    letters(360, &mut Rng::new(kind)) + &letters(40, rng)
}

fn fill(client: &mut Client, kind: u64) {
    let mut rng = Rng::new(u64::MAX - kind);
    run(client, &(0..KEYS).map(|n| request(&format!("SET {n} {}", value(kind, &mut rng)))).collect::<Vec<_>>());
}

fn number(client: &mut Client, field: &str) -> u64 {
    client.info(field).parse().expect("a number")
}

fn wait_for_number(client: &mut Client, field: &str, expected: u64) {
    wait_until(&format!("{field} to be {expected}"), || number(client, field) == expected);
}

fn digest(client: &mut Client) -> Reply {
    client.call(&["DEBUG", "DIGEST"])
}

fn memory_usage(client: &mut Client, key: &str) -> i64 {
    let Reply::Int(bytes) = client.call(&["MEMORY", "USAGE", key]) else { panic!("{key} exists") };
    bytes
}

#[test]
#[ignore = "slow"]
fn compression_converts_existing_values_in_both_directions() {
    let server = Server::with_config(PLAIN);
    let mut client = server.client();
    fill(&mut client, 1);
    let (before, usage) = (digest(&mut client), memory_usage(&mut client, "7"));
    assert_eq!(client.call(&["CONFIG", "SET", "value-compression", "yes"]), status("OK"));
    wait_for_number(&mut client, "compressed_values", KEYS);
    assert!(number(&mut client, "compression_saved_bytes") > KEYS * 300 && memory_usage(&mut client, "7") < usage / 3);
    assert_eq!(digest(&mut client), before);
    client.call(&["CONFIG", "SET", "value-compression", "no"]);
    wait_for_number(&mut client, "mem_compression", 0);
    assert_eq!((number(&mut client, "compressed_values"), memory_usage(&mut client, "7")), (0, usage));
    assert_eq!(digest(&mut client), before);
}

/// Repeated writes would make the key hot, which leaves its value uncompressed.
#[test]
fn field_ttl_commands_that_change_nothing_leave_a_hash_compressed() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    let mut rng = Rng::new(0);
    let sets: Vec<_> = (0..KEYS).map(|n| request(&format!("HSET {n} text {}", value(1, &mut rng)))).collect();
    run(&mut client, &sets);
    wait_until("the hash to be compressed", || memory_usage(&mut client, "7") < 300);
    for line in [
        "HGETEX 7 EX 1000 FIELDS 1 missing",
        "HGETEX 7 PXAT 1 FIELDS 1 missing",
        "HGETEX 7 PERSIST FIELDS 2 text missing",
        "HPERSIST 7 FIELDS 2 text missing",
    ] {
        run(&mut client, &vec![request(line); 3]);
        assert!(memory_usage(&mut client, "7") < 300, "{line}");
    }
}

#[test]
fn decompression_waits_at_maxmemory() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    fill(&mut client, 1);
    wait_for_number(&mut client, "compressed_values", KEYS);
    client.call(&["CONFIG", "SET", "maxmemory", "1", "value-compression", "no"]);
    client.wait_server_ms(250);
    assert_eq!(number(&mut client, "compressed_values"), KEYS);
    assert_eq!(number(&mut client, "compression_conversion_in_progress"), 1);
    client.call(&["CONFIG", "SET", "maxmemory", "0"]);
    wait_for_number(&mut client, "compressed_values", 0);
}

#[test]
fn decompression_evicts_no_keys() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\nmaxmemory-policy allkeys-lru\n"));
    let mut client = server.client();
    fill(&mut client, 1);
    wait_for_number(&mut client, "compressed_values", KEYS);
    let limit = (number(&mut client, "used_memory") + 500_000).to_string();
    client.call(&["CONFIG", "SET", "maxmemory", &limit, "value-compression", "no"]);
    wait_until("the conversion to wait", || server.log().contains("Decompression waits for memory"));
    assert_eq!(number(&mut client, "evicted_keys"), 0);
}

#[test]
#[ignore = "slow"]
fn each_of_many_kinds_of_values_is_compressed_also_after_a_reload() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    let mut rng = Rng::new(0);
    for kind in 1..=10 {
        let set = |n| request(&format!("SET {kind}:{n} {}", value(kind, &mut rng)));
        run(&mut client, &(0..KEYS).map(set).collect::<Vec<_>>());
    }
    wait_until("most values to be compressed", || number(&mut client, "compressed_values") > 8 * KEYS);
    wait_for_number(&mut client, "compression_conversion_in_progress", 0);
    // The transaction reads the count before a conversion pass can run.
    let replies = run(&mut client, &["MULTI", "DEBUG RELOAD", "INFO memory", "EXEC"].map(request));
    let info = replies[3].list()[1].text();
    let count = info.lines().find_map(|line| line.strip_prefix("compressed_values:")).unwrap();
    assert!(count.parse::<u64>().unwrap() > 7 * KEYS, "{count}");
}

#[test]
#[ignore = "slow"]
fn compression_dictionaries_are_replaced_and_flushed() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    for kind in [1, 2] {
        fill(&mut client, kind);
        wait_for_number(&mut client, "compressed_values", KEYS);
        wait_for_number(&mut client, "compression_dictionaries", 1);
    }
    // A recently used dictionary outlives its values, and a flush must discard it although no key is left.
    run(&mut client, &(0..KEYS).map(|n| request(&format!("DEL {n}"))).collect::<Vec<_>>());
    assert_eq!((number(&mut client, "compressed_values"), number(&mut client, "compression_dictionaries")), (0, 1));
    client.call(&["FLUSHALL"]);
    assert_eq!((number(&mut client, "compression_dictionaries"), number(&mut client, "mem_compression")), (0, 0));
}

#[test]
fn compression_applies_while_loading_but_not_to_edited_strings() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    fill(&mut client, 1);
    // No conversion pass runs inside a transaction.
    let lines = ["MULTI", "DEBUG RELOAD", "INFO memory", "APPEND 1 x", "SETRANGE 2 0 x", "SETBIT 3 0 1"];
    run(&mut client, &lines.map(request));
    run(&mut client, &["MEMORY USAGE 1", "MEMORY USAGE 2", "MEMORY USAGE 3"].map(request));
    let replies = client.call(&["EXEC"]);
    let info = replies.list()[1].text();
    let compressed = info.lines().find_map(|line| line.strip_prefix("compressed_values:")).expect("the field");
    assert!(compressed.parse::<u64>().unwrap() > KEYS * 9 / 10, "{compressed}");
    assert!(replies.list()[5..].iter().all(|usage| matches!(usage, Reply::Int(400..))), "{:?}", &replies.list()[5..]);
}

/// Gives the keys the same hashes in every run. The server derives its seed from `getrandom`, which here returns the byte
/// in the variable `SEED`, and from its pid, which here is one that no process can have.
const FIXED_SEED: &str = "#include <stdlib.h>
#include <string.h>
long getrandom(void *bytes, size_t len, unsigned flags) { memset(bytes, atoi(getenv(\"SEED\")), len); return len; }
int getpid(void) { return 1 << 30; }
int getppid(void) { return 1 << 30; }
";

/// The choice of dictionaries depends on the hashes of the keys, and with about one seed in ten it leaves a few of the
/// 4,000 values uncompressed. The test therefore fixes the seeds.
#[test]
#[ignore = "slow"]
fn compressed_size_survives_a_reload_and_a_full_sync_without_key_prefixes() {
    let tools = TempDir::new();
    let Some(library) = build_preload_library(&tools, FIXED_SEED) else { return };
    let config = format!("{PLAIN}value-compression yes\n");
    let servers = ["1", "2"].map(|seed| {
        let started = Server::try_start(TempDir::new(), &config, &[("LD_PRELOAD", &library), ("SEED", seed)]);
        started.unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
    });
    let [mut master, mut replica] = servers.each_ref().map(Server::client);
    let mut rng = Rng::new(0);
    // The transaction makes the conversion pass start after the last write. A kind that only extends a dictionary starts
    // no pass of its own, so its first value would otherwise stay uncompressed if an earlier pass had already ended.
    master.call(&["MULTI"]);
    for kind in 1..=20 {
        let common = letters(3_600, &mut Rng::new(kind));
        let set = |_| request(&format!("SET {} {common}{}", letters(12, &mut rng), letters(600, &mut rng)));
        run(&mut master, &(0..200).map(set).collect::<Vec<_>>());
    }
    assert_eq!(master.call(&["EXEC"]).list().len(), 4_000);
    let size = |client: &mut Client| {
        wait_for_number(client, "compressed_values", 4_000);
        number(client, "compressed_values_bytes") + number(client, "mem_compression")
    };
    let before = size(&mut master);
    replica.call(&["REPLICAOF", "127.0.0.1", &servers[0].port.to_string()]);
    let after_sync = size(&mut replica);
    assert_eq!(master.call(&["DEBUG", "RELOAD"]), status("OK"));
    let after_reload = size(&mut master);
    assert!(after_sync.max(after_reload) * 10 <= before * 11, "{before}, {after_sync}, {after_reload}");
}

/// Runs the requests in a transaction, which excludes background work, and returns the key's memory after them.
fn usage_after(client: &mut Client, key: &str, lines: &[&str]) -> i64 {
    let usage = format!("MEMORY USAGE {key}");
    run(client, &[&["MULTI"], lines, &[&usage]].concat().into_iter().map(request).collect::<Vec<_>>());
    let Reply::Int(bytes) = client.call(&["EXEC"]).list()[lines.len()] else { panic!("{key} exists") };
    bytes
}

#[test]
fn repeated_partial_reads_undo_compression_if_memory_allows() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    for read in ["GETBIT a 9", "GETRANGE b 1 2", "BITFIELD_RO c GET u8 0", "BITCOUNT d 0 1", "BITPOS e 1"] {
        let key = &request(read)[1];
        client.call(&["SET", key, &"x".repeat(30_000)]);
        assert!(usage_after(&mut client, key, &[read]) < 1_000, "{read}");
        assert!(usage_after(&mut client, key, &[read, read]) > 30_000, "{read}");
    }
    client.call(&["SET", "full", &"x".repeat(30_000)]);
    client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    run(&mut client, &["GETBIT full 9"; 3].map(request));
    assert!(memory_usage(&mut client, "full") < 1_000);
}

#[test]
#[ignore = "slow"]
fn repeated_partial_reads_evict_no_keys() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\nmaxmemory-policy allkeys-lru\n"));
    let (mut client, text) = (server.client(), "x".repeat(30_000));
    run(&mut client, &(0..300).map(|n| request(&format!("SET {n} {text}"))).collect::<Vec<_>>());
    let limit = (number(&mut client, "used_memory") + 3_000_000).to_string();
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit]), status("OK"));
    run(&mut client, &(0..600).map(|n| request(&format!("GETRANGE {} 0 9", n / 2))).collect::<Vec<_>>());
    assert_eq!(number(&mut client, "evicted_keys"), 0);
}

#[test]
fn dictionaries_of_evicted_values_are_freed() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\nmaxmemory-policy allkeys-lru\n"));
    let mut client = server.client();
    fill(&mut client, 1);
    assert!(number(&mut client, "compression_dictionaries") > 0);
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "1"]), status("OK"));
    wait_for_number(&mut client, "compression_dictionaries", 0);
}

#[test]
fn modified_hashes_stay_compressed_among_incompressible_values() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let (mut client, mut rng) = (server.client(), Rng::new(0));
    client.call(&["HSET", "hash", "text", &"x".repeat(400)]);
    // After this many failures the compressor skips two of three values.
    for count in 1_000..1_003 {
        client.call(&["MULTI"]);
        run(&mut client, &["HINCRBY hash n 1"; 2].map(request));
        let set = |_| request(&format!("SET random {}", letters(100, &mut rng)));
        run(&mut client, &(0..count).map(set).collect::<Vec<_>>());
        client.call(&["EXEC"]);
        wait_until("the idle hash to be compressed", || memory_usage(&mut client, "hash") < 200);
    }
}

#[test]
#[ignore = "slow"]
fn hashes_and_json_are_compressed_unless_they_are_written_often() {
    let forms = [
        ("HSET KEY text VALUE n 0", "HINCRBY 7 n 1"),
        (r#"JSON.SET KEY $ {"text":"VALUE","n":0}"#, "JSON.NUMINCRBY 7 n 1"),
    ];
    // Uncompressed, the shorter values are stored in their entries and the longer ones on the heap.
    for ((create, update), repeats) in forms.into_iter().flat_map(|form| [(form, 1), (form, 3)]) {
        let server = Server::with_config(PLAIN);
        let (mut client, mut rng) = (server.client(), Rng::new(0));
        let create = |n: u64| {
            request(&create.replace("KEY", &n.to_string()).replace("VALUE", &value(1, &mut rng).repeat(repeats)))
        };
        run(&mut client, &(0..500).map(create).collect::<Vec<_>>());
        client.call(&["CONFIG", "SET", "value-compression", "yes"]);
        wait_for_number(&mut client, "compressed_values", 500);
        wait_until("the key to use a dictionary", || memory_usage(&mut client, "7") < 200);
        assert!(usage_after(&mut client, "7", &[update]) < 200, "{update}");
        assert!(usage_after(&mut client, "7", &[update; 3]) > 400, "{update}");
        let before = digest(&mut client);
        wait_until("the idle key to be compressed", || memory_usage(&mut client, "7") < 200);
        client.call(&["CONFIG", "SET", "value-compression", "no"]);
        wait_for_number(&mut client, "mem_compression", 0);
        assert_eq!(digest(&mut client), before);
    }
}

#[test]
#[ignore = "slow"]
fn defragmentation_releases_the_slabs_of_large_values() {
    for (command, len) in [("SET KEY", 1_200), ("SET KEY", 5_000), ("HSET KEY field", 1_200)] {
        let server = Server::with_config(&format!("{PLAIN}activedefrag yes\nactive-defrag-cycle-min 25\n"));
        let (mut client, text, keys) = (server.client(), letters(len, &mut Rng::new(1)), 16_000_000 / len);
        let set = |n: usize| request(&format!("{} {n}{text}", command.replace("KEY", &n.to_string())));
        run(&mut client, &(0..keys).map(set).collect::<Vec<_>>());
        run(&mut client, &(0..keys).filter(|n| n % 4 != 0).map(|n| request(&format!("DEL {n}"))).collect::<Vec<_>>());
        let before = digest(&mut client);
        wait_until("fragmentation", || number(&mut client, "allocator_frag_bytes") > 9_000_000);
        client.call(&["CONFIG", "SET", "active-defrag-ignore-bytes", "1mb"]);
        wait_until("defragmentation", || number(&mut client, "allocator_frag_bytes") < 4_000_000);
        assert_eq!(digest(&mut client), before);
    }
}

/// Returns a request that reads, writes or searches hashes and JSON documents.
fn random_document_request(kind: u64, rng: &mut Rng) -> Request {
    let (id, n) = (rng.below(60), rng.below(50));
    let (hash, json) = (format!("h:{id}"), format!("j:{id}"));
    let (prefix, index) = [("h:", "hashes"), ("j:", "documents")][rng.index(2)];
    let key = format!("{prefix}{id}");
    let text = match rng.below(20) {
        0 => value(kind, rng).repeat(12),
        1..4 => letters(1 + rng.index(60), rng),
        _ => value(kind, rng).repeat(1 + rng.index(2)),
    };
    request(&match rng.below(44) {
        0 => format!("HMGET {hash} text n more"),
        1 => format!("HLEN {key}"),
        2 => format!("HINCRBY {hash} n 1"),
        3 => format!("HDEL {hash} text more"),
        4 => format!("HGETDEL {hash} FIELDS 3 text n tag"),
        5 => format!("HSETNX {key} more {text}"),
        6 if n < 20 => format!("HPEXPIREAT {hash} {} FIELDS 1 tag", if n < 10 { 1 } else { 9_000_000_000_000u64 }),
        6 => format!("HPERSIST {hash} FIELDS 1 tag"),
        7 => "SORT list BY h:*->n GET h:*->text".to_owned(),
        8 => format!("EVAL return(redis.call('hget',KEYS[1],'text')) 1 {hash}"),
        9 => format!("JSON.GET {key}"),
        10 => format!("JSON.MGET {json} j:{n} $.text"),
        11 => format!("JSON.NUMINCRBY {key} $.n 1"),
        12 => format!(r#"JSON.ARRAPPEND {json} $.more "{text}""#),
        13 => format!("JSON.DEL {json} $.text"),
        14 => format!(r#"JSON.MERGE {json} $ {{"text":"{text}","more":[]}}"#),
        15 => format!("DUMP {json}"),
        16 => format!("TYPE {key}"),
        17 => format!("OBJECT ENCODING {key}"),
        18 => format!("RENAME {key} {prefix}{n}"),
        19 => format!("COPY {key} {prefix}{n} DB {} REPLACE", n % 2),
        20 => format!("MOVE {key} {}", n % 2),
        21 => format!("UNLINK {key}"),
        22 => format!("PEXPIREAT {key} 9000000000000"),
        23 => format!("ZUNION 1 {key}"),
        24 => format!("FT.SEARCH {index} @tag:{{t{}}} SORTBY text RETURN 2 text n", n % 4),
        25 => format!("FT.SEARCH documents @tag:{{t{}}} SORTBY n LIMIT 0 3", n % 4),
        26 => format!("FT.AGGREGATE {index} * LOAD 3 @__key @text @n SORTBY 2 @__key ASC MAX 5"),
        27..36 => format!("HSET {hash} text {text} n {n} tag t{}", n % 4),
        _ => format!(r#"JSON.SET {json} $ {{"text":"{text}","n":{n},"tag":"t{}","more":[]}}"#, n % 4),
    })
}

/// Creates the search indexes if a flush has dropped them, and waits until they are complete.
fn ensure_indexes(server: &Server) {
    let mut client = server.client();
    for line in [
        "FT.CREATE hashes ON HASH PREFIX 1 h: SCHEMA text TEXT n NUMERIC tag TAG",
        "FT.CREATE documents ON JSON PREFIX 1 j: SCHEMA $.text AS text TEXT $.n AS n NUMERIC $.tag AS tag TAG",
    ] {
        run(&mut client, &[request(line)]);
        wait_until("the index to be complete", || {
            let info = client.call(&["FT.INFO", &request(line)[1]]);
            info.list().chunks(2).any(|pair| pair[0].text() == "indexing" && pair[1] == Reply::Int(0))
        });
    }
}

/// Returns a request that reads or writes values. Most values are of the given kind.
fn random_request(kind: u64, rng: &mut Rng) -> Request {
    if rng.below(5) < 2 {
        return random_document_request(kind, rng);
    }
    let (key, other, db, n) = (rng.below(300), rng.below(300), rng.below(2), rng.below(500));
    let value = match rng.below(100) {
        0 => value(kind, rng).repeat(10 + rng.index(75)),
        1..5 => n.to_string(),
        5..15 => letters(1 + rng.index(140), rng),
        _ => value(kind, rng),
    };
    request(&match rng.below(48) {
        0 => format!("GET {key}"),
        1 => format!("MGET {key} {other}"),
        2 => format!("STRLEN {key}"),
        3 => format!("GETRANGE {key} {n} -3"),
        4 => format!("OBJECT ENCODING {key}"),
        5 => format!("DUMP {key}"),
        6 => format!("DIGEST {key}"),
        7 => format!("BITCOUNT {key}"),
        8 => format!("EVAL return(redis.call('get',KEYS[1])) 1 {key}"),
        9 => format!("SORT list BY * ALPHA GET * LIMIT {} 2", n % 20),
        10 => format!("SADD list {}", n % 20),
        11 => format!("APPEND {key} {value}"),
        12 => format!("SETRANGE {key} {n} x"),
        13 => format!("SETBIT {key} {n} 1"),
        14 => format!("BITOP XOR {key} {other} {n}"),
        15 => format!("INCR {key}"),
        16 => format!("RENAME {key} {other}"),
        17 => format!("COPY {key} {other} DB {db} REPLACE"),
        18 => format!("MOVE {key} {db}"),
        19 => format!("SELECT {db}"),
        20 => format!("GETEX {key} PXAT 9000000000000"),
        21 => format!("PERSIST {key}"),
        22 => format!("GETDEL {key}"),
        23 => format!("UNLINK {key}"),
        24 => format!("PEXPIREAT {key} 1"),
        25 => format!("SUNIONSTORE {key} list"),
        26 => format!("SET {key} {value} GET KEEPTTL"),
        27 if n < 50 => "SWAPDB 0 1".to_owned(),
        27 if n == 50 => "FLUSHDB ASYNC".to_owned(),
        _ => format!("SET {key} {value}"),
    })
}

fn compare_replies(plain: &mut Client, tested: &mut Client, requests: &[Request], context: &str) {
    let (expected, actual) = (run(plain, requests), run(tested, requests));
    for ((request, expected), actual) in requests.iter().zip(expected).zip(actual) {
        assert_eq!(actual, expected, "{context}: {request:?}");
    }
    assert_eq!(digest(tested), digest(plain), "{context}");
}

/// Sends random requests until the selected database has dictionaries for three new kinds of values.
///
/// The number of dictionaries does not show this, because a conversion pass may free an old one at once. But a value
/// shrinks only if a dictionary has values of its kind.
fn compare_while_adding_dictionaries(plain: &mut Client, tested: &mut Client, seed: u64, rng: &mut Rng) {
    let keeps_database = |request: &Request| !["SELECT", "SWAPDB", "FLUSHDB"].contains(&request[0].as_str());
    for kind in seed + 100..seed + 103 {
        let context = format!("seed {seed}, kind {kind}");
        let rounds = (0..100).position(|_| {
            let probe = [&format!("SET probe {}", value(kind, rng)), "MEMORY USAGE probe", "DEL probe"].map(request);
            let shrinks = matches!(run(tested, &probe)[1], Reply::Int(..300));
            let requests: Vec<Request> = (0..300).map(|_| random_request(kind, rng)).filter(keeps_database).collect();
            compare_replies(plain, tested, &requests, &context);
            shrinks
        });
        assert_ne!(rounds, Some(0), "{context}: the value shrinks without a new dictionary");
        assert_ne!(rounds, None, "{context}: no dictionary was added");
    }
}

/// Sends the same random requests to a plain and a compressing server. The latter also forks, reloads, defragments,
/// switches compression off and on, and has a compressing replica.
fn compare_with_plain_server(seed: u64, config: &str) {
    let config = format!(
        "{PLAIN}{config}value-compression yes\nrepl-diskless-load swapdb\nrdb-key-save-delay 20\nactivedefrag yes\n\
         active-defrag-ignore-bytes 1\nactive-defrag-threshold-lower 0\nactive-defrag-cycle-min 25\n"
    );
    let servers = [PLAIN, &config, &config].map(Server::with_config);
    let [mut plain, mut tested, mut replica] = servers.each_ref().map(Server::client);
    let (mut rng, mut most_dictionaries) = (Rng::new(seed), 0);
    for round in 0..16 {
        let requests: Vec<Request> = (0..700).map(|_| random_request(seed + round / 4, &mut rng)).collect();
        // Each server rebuilds its indexes at its own pace after a database was replaced.
        for part in requests.split_inclusive(|request| ["SWAPDB", "FLUSHDB"].contains(&request[0].as_str())) {
            servers[..2].iter().for_each(ensure_indexes);
            compare_replies(&mut plain, &mut tested, part, &format!("seed {seed}, round {round}"));
        }
        most_dictionaries = most_dictionaries.max(number(&mut tested, "compression_dictionaries"));
        match round % 8 {
            0 | 1 => _ = tested.call(&["BGSAVE"]),
            2 => {
                wait_for_number(&mut tested, "rdb_bgsave_in_progress", 0);
                wait_until("defragmentation to have run", || number(&mut tested, "active_defrag_misses") > 0);
            }
            3 | 4 => {
                tested.call(&["CONFIG", "SET", "value-compression", if round % 8 == 3 { "no" } else { "yes" }]);
                if round < 8 {
                    wait_for_number(&mut tested, "compression_conversion_in_progress", 0);
                }
            }
            5 => {
                replica.call(&["REPLICAOF", "NO", "ONE"]);
                replica.call(&["SET", "diverged", "1"]);
                replica.call(&["REPLICAOF", "127.0.0.1", &servers[1].port.to_string()]);
                wait_until("the full sync", || replica.info("master_link_status") == "up");
            }
            6 => {
                let expected = digest(&mut plain);
                wait_until("the replica to have the same data", || digest(&mut replica) == expected);
            }
            _ => {
                for client in [&mut plain, &mut tested] {
                    assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
                }
            }
        }
    }
    if config.contains("always") {
        assert!(most_dictionaries > 2, "seed {seed}: the dictionaries did not change");
    } else {
        servers[..2].iter().for_each(ensure_indexes);
        compare_while_adding_dictionaries(&mut plain, &mut tested, seed, &mut rng);
        let expected = digest(&mut plain);
        wait_until("the replica to have the same data", || digest(&mut replica) == expected);
    }
    // A wrong count of a dictionary's users would leave it behind.
    tested.call(&["CONFIG", "SET", "value-compression", "no"]);
    wait_for_number(&mut tested, "mem_compression", 0);
    assert_eq!(digest(&mut tested), digest(&mut plain));
}

#[test]
#[ignore = "slow"]
fn compression_is_invisible_under_random_commands() {
    compare_with_plain_server(first_seed(1), "");
}

#[test]
#[ignore = "slow"]
fn compression_of_every_value_is_invisible_under_random_commands() {
    compare_with_plain_server(first_seed(1), "value-compression-always yes\n");
}
