//! Commands and options that are newer than Redis 7.0 reach a real Redis 7.0.15 replica with the same result.
//!
//! `REDSTART_TEST_REPLICA=/path/to/valkey-server` runs the tests with that program as the replica.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use redstart_base::crc64;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, status, wait_until};

/// Commands that create the keys used by the test cases. In group `g`, entries 1-0, 3-0 and 4-0 are pending.
const SETUP: &str = "FLUSHALL; MSET a old b abc n 10; SET t 5 EX 9000; HSET h f 1 g 2; ZADD z 1 x 2 y; ZADD y 5 x; \
    SADD set x w; GEOADD geo 13.36 38.11 p 15.08 37.50 c; XADD s 1-0 f v; XADD s 2-0 f v; XADD s 3-0 f v; \
    XADD s 4-0 f v; XADD s 5-0 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 4 STREAMS s >; XACK s g 2-0";

/// Test cases, each of which modifies the dataset.
const CASES: &[&str] = &[
    "SET a new IFEQ old",
    "SET a new IFNE other GET EX 9000",
    "SET t new IFDNE 0000000000000000 KEEPTTL",
    "SET b new IFDEQ 78af5f94892f3950",
    "DELEX a",
    "DELEX a IFEQ old",
    "DELIFEQ a old",
    "MSETEX 2 a 1 k 2 EX 9000",
    "MSETEX 2 a 1 t 2 XX KEEPTTL",
    "INCREX n",
    "INCREX n BYFLOAT 0.5 EX 9000",
    "INCREX t PERSIST",
    "INCREX n PXAT 1",
    "BITOP DIFF t a b",
    "BITOP DIFF1 d a b",
    "BITOP ANDOR d a b",
    "BITOP ONE d a b",
    "BITOP ONE a none none",
    "SETBIT a 9000 1; BITOP DIFF t a b; BITOP DIFF d b a n; BITOP DIFF a a b",
    "SETBIT b 9000 1; BITOP DIFF1 t a b n; BITOP ANDOR d a b n; BITOP ONE n a b n; BITOP ONE e a b t",
    "ZUNIONSTORE d 3 z y set AGGREGATE COUNT",
    "ZUNIONSTORE t 2 z y WEIGHTS 0.1 inf AGGREGATE COUNT",
    "ZUNIONSTORE d 2 z y AGGREGATE COUNT AGGREGATE MAX",
    "ZINTERSTORE z 2 z y AGGREGATE COUNT",
    "ZINTERSTORE a 2 z none AGGREGATE COUNT",
    "GEOSEARCHSTORE d geo BYPOLYGON 3 14 37 16 37 15 39",
    "GEOSEARCHSTORE a geo BYPOLYGON 3 1 1 2 1 2 2",
    "GEOSEARCHSTORE a none BYPOLYGON 3 1 1 2 1 2 2",
    "RPUSH l 1 2 3; LMOVEM l d LEFT LEFT COUNT 2 BULK",
    "RPUSH l 1 2 3; EXPIRE l 9000; BLMOVEM l l RIGHT RIGHT 0 EXACTLY 3 OBO",
    "HGETDEL h FIELDS 2 f none",
    "HSETEX h FNX FIELDS 1 new 1",
    "HSETEX h XX KEEPTTL FIELDS 1 f 9",
    "HSETEX h PXAT 1 FIELDS 2 f 9 new 9",
    "HGETEX h PXAT 1 FIELDS 1 f",
    "HEXPIRE h 0 FIELDS 1 f",
    "HPEXPIRE h 0 FIELDS 1 f",
    "HEXPIREAT h 1 FIELDS 2 f g",
    "HPEXPIREAT h 1 FIELDS 1 f",
    "XDELEX s IDS 1 1-0",
    "XDELEX s DELREF IDS 2 1-0 9-0",
    "XDELEX s ACKED IDS 2 1-0 2-0",
    "XACKDEL s g IDS 1 1-0",
    "XACKDEL s g ACKED IDS 2 3-0 5-0",
    "XADD s KEEPREF MAXLEN 2 * f v",
    "XADD s DELREF MINID 4 6-0 f v",
    "XADD s NOMKSTREAM ACKED MAXLEN ~ 1 LIMIT 10 6-* f v",
    "XTRIM s MAXLEN 2 KEEPREF",
    "XTRIM s MAXLEN ~ 0 LIMIT 100 DELREF",
    "XTRIM s MINID 5 ACKED",
    "XNACK s g SILENT IDS 1 1-0",
    "XNACK s g FATAL IDS 2 1-0 3-0",
    "XNACK s g FAIL IDS 1 5-0 RETRYCOUNT 7 FORCE",
    "XDEL s 1-0; XNACK s g FAIL IDS 1 1-0",
    "XREADGROUP GROUP g other CLAIM 0 STREAMS s >",
];

/// Test cases for hash field expiry, which has no equivalent in Redis 7.0.
const FIELD_EXPIRY_CASES: &[&str] = &[
    "HEXPIRE h 9000 FIELDS 1 f NX",
    "HGETEX h FIELDS 2 f g EX 9000; HPERSIST h FIELDS 1 g",
    "HSETEX h EX 9000 FIELDS 2 f 3 new 4; HGETEX h PERSIST FIELDS 1 f",
    "HPEXPIRE h 9000000 FIELDS 2 f g; HINCRBYFLOAT h f 0.5; HINCRBY h g 1",
    "HEXPIRE h 9000 FIELDS 2 f g; HSETEX h KEEPTTL FIELDS 1 f 7; HSET h g 8",
];

/// Test cases for idempotent stream producers, which have no equivalent before Redis 8.6.
const PRODUCER_CASES: &[&str] = &[
    "XADD s IDMP p 1 * f v; XADD s IDMP p 1 * f w",
    "XADD s IDMPAUTO p MAXLEN 0 * f v",
    "XADD s IDMP p 1 DELREF MINID 4 * f v",
    "XADD s ACKED MAXLEN 1 IDMP p 1 * f v",
    "XCFGSET s IDMP-MAXSIZE 5; XADD s 99999999999999-0 f v; XIDMPRECORD s p 1 99999999999999-0",
];

/// A test case whose commands depend on each other, so that they cannot run in separate scripts.
const IMPORT_CASE: &str = "HIMPORT PREPARE fields g new; HIMPORT SET h fields 3 4; HIMPORT SET d fields 5 6";
/// A test case whose command is not allowed in a transaction or script.
const REPLAY_CASE: &str = "REPLAY 0 SETEX replayed 9000 v";

/// Write commands that a master rejects outside cluster mode, or that only a master or an AOF may send.
const NOT_FROM_CLIENTS: &[&str] = &["trimslots", "cluster|flushslot"];

struct Pair {
    master: Client,
    replica: Client,
    has_field_expiry: bool,
    _servers: [Server; 2],
}

fn other_replica() -> Option<PathBuf> {
    std::env::var_os("REDSTART_TEST_REPLICA").map(PathBuf::from)
}

impl Pair {
    fn with_older_replica() -> Option<Pair> {
        other_replica().or_else(|| redis7_binary("redis-server")).map(|program| Pair::new(&program))
    }

    fn new(program: &Path) -> Pair {
        let first = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\nenable-debug-command local\n");
        let mut command = Command::new(program);
        command.args(["--bind", "127.0.0.1", "--save", "", "--enable-debug-command", "local"]);
        command.args(["--replicaof", "127.0.0.1", &first.port.to_string()]);
        let second = Server::from_command(TempDir::new(), &mut command);
        let second = second.unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
        let (master, mut replica) = (first.client(), second.client());
        wait_until("the full sync", || replica.info("master_link_status") == "up");
        let has_field_expiry = replica.call(&["COMMAND", "INFO", "hpexpireat"]).list()[0] != Reply::Nil;
        Pair { master, replica, has_field_expiry, _servers: [first, second] }
    }

    /// Sends semicolon-separated commands to the master, prepending the arguments in `prefix` to each.
    fn run(&mut self, prefix: &[&str], commands: &str) {
        for command in commands.split("; ") {
            let args: Vec<&str> = prefix.iter().copied().chain(command.split(' ')).collect();
            let reply = self.master.call(&args);
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
        }
    }

    fn state(&self) -> impl Fn(&mut Client) -> Vec<Reply> + use<> {
        let has_field_expiry = self.has_field_expiry;
        move |client| {
            let mut keys: Vec<String> = client.call(&["KEYS", "*"]).list().iter().map(Reply::text).collect();
            keys.sort();
            keys.iter().flat_map(|key| describe_key(client, key, has_field_expiry)).collect()
        }
    }

    #[track_caller]
    fn assert_same_data(&mut self, case: &str) {
        assert_eq!(self.master.call(&["WAIT", "1", "0"]), Reply::Int(1));
        assert_eq!(self.replica.info("unexpected_error_replies"), "0", "{case}");
        let state = self.state();
        assert_eq!(state(&mut self.replica), state(&mut self.master), "{case}");
    }

    /// Runs each case alone, in a transaction and in a script.
    fn check(&mut self, cases: &[&str]) {
        let state = self.state();
        for case in cases {
            for context in ["alone", "MULTI", "EVAL"] {
                self.run(&[], SETUP);
                let before = state(&mut self.master);
                match context {
                    "MULTI" => self.run(&[], &format!("MULTI; {case}; EXEC")),
                    "EVAL" => self.run(&["EVAL", "return redis.call(unpack(ARGV))", "0"], case),
                    _ => self.run(&[], case),
                }
                assert_ne!(state(&mut self.master), before, "{case} changes nothing");
                self.assert_same_data(&format!("{case} ({context})"));
            }
        }
    }

    /// Sends a command whose argument `@` is replaced by a binary payload.
    fn send_payload(&mut self, command: &str, payload: &[u8]) {
        let args = command.split(' ').map(|word| if word == "@" { payload } else { word.as_bytes() });
        let mut request = Vec::new();
        redstart_base::resp::encode::request(&mut request, args.collect::<Vec<_>>().into_iter());
        self.master.send_raw(&request);
        assert_eq!(self.master.reply(), status("OK"), "{command}");
    }
}

/// Returns the value, expire times and pending entries of a key, normalized so that different servers can be compared.
fn describe_key(client: &mut Client, key: &str, has_field_expiry: bool) -> Vec<Reply> {
    let mut parts = vec![bulk(key), client.call(&["PEXPIRETIME", key])];
    match client.call(&["TYPE", key]).text().as_str() {
        "hash" => {
            let mut fields: Vec<String> = client.call(&["HKEYS", key]).list().iter().map(Reply::text).collect();
            fields.sort();
            for field in fields {
                parts.extend([bulk(&field), client.call(&["HGET", key, &field])]);
                parts.extend(has_field_expiry.then(|| client.call(&["HPEXPIRETIME", key, "FIELDS", "1", &field])));
            }
        }
        "zset" => {
            for pair in client.call(&["ZRANGE", key, "0", "-1", "WITHSCORES"]).list().chunks(2) {
                parts.extend([pair[0].clone(), bulk(&pair[1].text().parse::<f64>().unwrap().to_string())]);
            }
        }
        "stream" => {
            parts.push(client.call(&["XRANGE", key, "-", "+"]));
            let info = client.call(&["XINFO", "STREAM", key]);
            let tracked = info.list().chunks(2).find(|pair| pair[0] == bulk("iids-tracked"));
            parts.push(tracked.map_or(Reply::Int(0), |pair| pair[1].clone()));
            // Compare name, consumers, pending, last-delivered-id and entries-read. Skip the lag, because Redis
            // versions estimate it differently.
            parts.extend_from_slice(&client.call(&["XINFO", "GROUPS", key]).list()[0].list()[..10]);
            for entry in client.call(&["XPENDING", key, "g", "-", "+", "100"]).list() {
                parts.extend([0, 1, 3].map(|i| entry.list()[i].clone()));
            }
        }
        _ => parts.push(client.call(&["DEBUG", "DIGEST-VALUE", key])),
    }
    parts
}

fn payload(body: &[u8], version: u16) -> Vec<u8> {
    let bytes = [body, &version.to_le_bytes()].concat();
    [&bytes[..], &crc64::update(0, &bytes).to_le_bytes()].concat()
}

#[test]
#[ignore = "slow"]
fn newer_commands_give_the_same_data_on_the_replica() {
    let Some(mut pair) = Pair::with_older_replica() else { return };
    pair.check(CASES);
    pair.run(&[], &format!("{SETUP}; EXPIRE h 9000; {IMPORT_CASE}"));
    pair.assert_same_data(IMPORT_CASE);
    pair.run(&[], REPLAY_CASE);
    pair.assert_same_data(REPLAY_CASE);
}

#[test]
fn every_write_command_that_the_replica_lacks_has_a_case() {
    let Some(mut pair) = Pair::with_older_replica() else { return };
    let names = |client: &mut Client| -> BTreeSet<String> {
        client.call(&["COMMAND", "LIST", "FILTERBY", "ACLCAT", "write"]).list().iter().map(Reply::text).collect()
    };
    let commands = CASES.iter().chain(FIELD_EXPIRY_CASES).chain(PRODUCER_CASES).flat_map(|case| case.split("; "));
    let covered: BTreeSet<String> = commands
        .map(|command| command.split(' ').next().unwrap().to_ascii_lowercase())
        .chain(["himport|set".into(), "replay".into()])
        .collect();
    for name in names(&mut pair.master).difference(&names(&mut pair.replica)) {
        // The commands of the built-in modules and of arrays have no equivalent in Redis 7.0.
        let is_of_module = name.contains('.') || ["vadd", "vrem", "vsetattr"].contains(&name.as_str());
        let is_of_array =
            ["ardel", "ardelrange", "arinsert", "armset", "arring", "arseek", "arset"].contains(&name.as_str());
        assert!(
            is_of_module || is_of_array || covered.contains(name) || NOT_FROM_CLIENTS.contains(&name.as_str()),
            "Add {name} to CASES in tests/server/replication/older_replicas.rs."
        );
    }
}

#[test]
fn restore_of_newer_payloads_reaches_the_replica() {
    let Some(mut pair) = Pair::with_older_replica() else { return };
    let listpack_set = b"\x14\x0a\x0a\0\0\0\x01\0\x81x\x02\xff";
    let code = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    assert_eq!(pair.master.call(&["FUNCTION", "LOAD", code]), bulk("lib"));
    let Reply::Bulk(functions) = pair.master.call(&["FUNCTION", "DUMP"]) else { panic!("expected a bulk string") };
    for version in [11, 12, 14, 80] {
        pair.run(&[], "FLUSHALL; FUNCTION FLUSH");
        pair.send_payload("RESTORE string 9000000 @", &payload(b"\x00\x01v", version));
        pair.send_payload("RESTORE set 0 @ REPLACE", &payload(listpack_set, version));
        pair.send_payload("FUNCTION RESTORE @ REPLACE", &payload(&functions[..functions.len() - 10], version));
        pair.assert_same_data(&format!("version {version}"));
        assert_eq!(pair.replica.call(&["FUNCTION", "LIST"]).list().len(), 1);
    }
}

/// Redis 7.0 lacks hash field expiry, so this test uses Redstart as the replica by default.
#[test]
#[ignore = "slow"]
fn hash_field_expiry_reaches_a_replica_that_supports_it() {
    let mut pair = Pair::new(&other_replica().unwrap_or_else(binary));
    pair.check(FIELD_EXPIRY_CASES);
    pair.run(&[], "FLUSHALL; HSET h f 1 g 2 7 3 kept 4; HEXPIRE h 9000 FIELDS 2 f 7; HEXPIRE h 8000 FIELDS 1 g");
    let Reply::Bulk(dump) = pair.master.call(&["DUMP", "h"]) else { panic!("DUMP returns a bulk string") };
    pair.send_payload("RESTORE copy 9000000 @", &dump);
    let valkey_hash = [&b"\x16\x01\x01f\x01v"[..], &4_102_444_800_000_i64.to_le_bytes()].concat();
    pair.send_payload("RESTORE h 0 @ REPLACE", &payload(&valkey_hash, 80));
    pair.assert_same_data("RESTORE");
    let calls = pair.replica.info("cmdstat_hpexpireat");
    pair.send_payload("RESTORE copy 0 @ REPLACE", &dump);
    pair.assert_same_data("RESTORE");
    let count = |stats: &str| stats.split([',', '=']).nth(1).unwrap().parse::<u64>().unwrap();
    assert_eq!(count(&pair.replica.info("cmdstat_hpexpireat")), count(&calls) + 2, "one for each expire time");
}

#[test]
#[ignore = "slow"]
fn idempotent_producers_reach_a_replica_that_supports_them() {
    Pair::new(&binary()).check(PRODUCER_CASES);
}

/// Redis 8.8 rejects an empty string as a weight.
#[test]
fn sort_store_with_an_empty_weight_is_propagated_as_its_result() {
    let Some(mut pair) = Pair::with_older_replica() else { return };
    pair.run(&[], "RPUSH numbers 2 1; SORT numbers STORE a; RPUSH with-empty 2  1; SORT with-empty STORE b");
    pair.assert_same_data("SORT");
    assert!(["cmdstat_sort", "cmdstat_restore"].iter().all(|name| pair.replica.info(name).starts_with("calls=1,")));
}
