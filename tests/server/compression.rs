//! Value compression saves memory, converts existing values, and is invisible to clients.

use redstart::base::rng::Rng;

use crate::harness::{Client, Reply, Server, encode_request, status, wait_until};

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
fn compression_dictionaries_are_replaced_and_flushed() {
    let server = Server::with_config(&format!("{PLAIN}value-compression yes\n"));
    let mut client = server.client();
    for kind in [1, 2] {
        fill(&mut client, kind);
        wait_for_number(&mut client, "compressed_values", KEYS);
        wait_for_number(&mut client, "compression_dictionaries", 1);
    }
    // The current dictionary outlives its values, and a flush must discard it although no key is left.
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

/// Returns a request that reads or writes strings. Most values are of the given kind.
fn random_request(kind: u64, rng: &mut Rng) -> Request {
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

/// Sends random requests until the dictionary of the selected database has been replaced twice.
///
/// The number of dictionaries does not show this, because a conversion pass may free the old one at once. But a value
/// shrinks only if the current dictionary has values of its kind.
fn compare_while_replacing_dictionaries(plain: &mut Client, tested: &mut Client, seed: u64, rng: &mut Rng) {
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
        assert_ne!(rounds, None, "{context}: the dictionary was not replaced");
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
        compare_replies(&mut plain, &mut tested, &requests, &format!("seed {seed}, round {round}"));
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
        compare_while_replacing_dictionaries(&mut plain, &mut tested, seed, &mut rng);
        let expected = digest(&mut plain);
        wait_until("the replica to have the same data", || digest(&mut replica) == expected);
    }
    // A wrong count of a dictionary's users would leave it behind.
    tested.call(&["CONFIG", "SET", "value-compression", "no"]);
    wait_for_number(&mut tested, "mem_compression", 0);
    assert_eq!(digest(&mut tested), digest(&mut plain));
}

fn seed() -> u64 {
    std::env::var("COMPRESSION_SEED").map_or(1, |seed| seed.parse().expect("a number"))
}

#[test]
fn compression_is_invisible_under_random_commands() {
    compare_with_plain_server(seed(), "");
}

#[test]
fn compression_of_every_string_is_invisible_under_random_commands() {
    compare_with_plain_server(seed(), "value-compression-always yes\n");
}
