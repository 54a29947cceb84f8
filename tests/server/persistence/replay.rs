//! Commands of other servers give the data that they gave there: the scripts and consumer groups of old releases in an
//! AOF or a replication stream, and the REPLAY command.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use crate::harness::{Reply, Server, TempDir, bulk, encode_request, status, wait_until};
use crate::moving::compare_tool::run;

const CHANGES_A_LIBRARY: &str = "string.same = 1 redis.call('incr', KEYS[1])";

fn dir_with_aof(commands: &[&[&str]]) -> TempDir {
    let dir = TempDir::new();
    let bytes: Vec<u8> = commands.iter().flat_map(|command| encode_request(command)).collect();
    std::fs::write(dir.join("appendonly.aof"), bytes).unwrap();
    dir
}

#[test]
fn script_in_an_aof_gets_sorted_replies_and_the_same_random_numbers() {
    let pick = "redis.call('rpush', KEYS[1], redis.call('smembers', 'set')[1], redis.call('hkeys', 'hash')[1], \
        math.random(1000))";
    let dir = dir_with_aof(&[
        &["SADD", "set", "q", "w", "a", "r"],
        &["HSET", "hash", "z", "1", "b", "2"],
        &["EVAL", pick, "1", "list"],
        &["EVAL", pick, "1", "list"],
        &["EVAL", "error('as on the old server')", "0"],
    ]);
    let server = Server::in_dir(dir, "appendonly yes\n");
    // Redis 3.0.4 draws 171.
    assert_eq!(
        server.client().call(&["LRANGE", "list", "0", "-1"]).list(),
        ["a", "b", "171", "a", "b", "171"].map(bulk)
    );
}

#[test]
fn script_in_an_aof_deletes_a_key_with_an_expire_time_that_had_passed() {
    let dir = dir_with_aof(&[
        &["MSET", "a", "5", "b", "5"],
        &["EVAL", "redis.call('expire', 'a', 0) redis.call('expireat', 'b', 1)", "0"],
        &["INCR", "a"],
        &["INCR", "b"],
    ]);
    let server = Server::in_dir(dir, "appendonly yes\n");
    assert_eq!(server.client().call(&["MGET", "a", "b"]).list(), ["1", "1"].map(bulk));
}

#[test]
fn aof_with_a_script_that_fails_only_here_is_refused() {
    let dir = dir_with_aof(&[&["EVAL", CHANGES_A_LIBRARY, "1", "sold"]]);
    let Err((_, exit)) = Server::try_start(dir, "appendonly yes\n", &[]) else { panic!("the AOF was loaded") };
    assert!(exit.output.contains("BGREWRITEAOF"), "{}", exit.output);
}

#[test]
fn script_with_a_forgotten_local_is_replayed_up_to_its_error() {
    let scripts =
        ["count", "_G.count", "server", "os"].map(|name| format!("{name} = redis.call('incr', 'n') return 1"));
    let commands = scripts.each_ref().map(|script| ["EVAL", script, "0"]);
    let server = Server::in_dir(dir_with_aof(&commands.each_ref().map(|words| &words[..])), "appendonly yes\n");
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "n"]), bulk("4"));
    assert_eq!(client.call(&["REPLAY", "0", "EVAL", &scripts[0], "0"]), Reply::Int(0));
    let error = server.client().call(&commands[0]).text();
    assert!(error.contains("Attempt to modify a readonly table"), "{error}");
}

#[test]
fn aof_with_an_assignment_to_a_global_that_old_releases_allow_is_refused() {
    for script in ["type = 1", "KEYS = {}", "print = 1", "loadstring('count = 1')()", "rawset(_G, 'count', 1)"] {
        let dir = dir_with_aof(&[&["EVAL", script, "0"]]);
        let Err((_, exit)) = Server::try_start(dir, "appendonly yes\n", &[]) else { panic!("{script} was loaded") };
        assert!(exit.output.contains("BGREWRITEAOF"), "{script}: {}", exit.output);
    }
}

#[test]
fn replica_counts_a_script_that_fails_only_here() {
    let master = TcpListener::bind("127.0.0.1:0").unwrap();
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", master.local_addr().unwrap().port()));
    let mut link = master.accept().unwrap().0;
    for line in BufReader::new(link.try_clone().unwrap()).lines() {
        match line.unwrap().as_str() {
            "PING" | "REPLCONF" => link.write_all(b"+OK\r\n").unwrap(),
            "PSYNC" => break,
            _ => {}
        }
    }
    write!(link, "+FULLRESYNC {} 1\r\n", "a".repeat(40)).unwrap();
    link.write_all(b"$18\r\nREDIS0006\xff\0\0\0\0\0\0\0\0").unwrap();
    link.write_all(&encode_request(&["EVAL", "redis.call('set', 'key', 1) error('there too')", "0"])).unwrap();
    wait_until("the first script", || replica.client().call(&["GET", "key"]) == bulk("1"));
    assert_eq!(replica.client().info("slave_skipped_commands"), "");
    link.write_all(&encode_request(&["EVAL", CHANGES_A_LIBRARY, "1", "sold"])).unwrap();
    wait_until("the second script", || replica.client().info("slave_skipped_commands") == "1");
}

#[test]
fn deliveries_that_redis_7_0_propagates_advance_the_entries_read() {
    let claim =
        |id| ["XCLAIM", "s", "g", "c", "0", id, "TIME", "1", "RETRYCOUNT", "1", "FORCE", "JUSTID", "LASTID", id];
    let dir = dir_with_aof(&[
        &["XADD", "s", "1-1", "a", "b"],
        &["XADD", "s", "2-1", "a", "b"],
        &["XADD", "s", "3-1", "a", "b"],
        &["XGROUP", "CREATE", "s", "g", "1-1", "ENTRIESREAD", "1"],
        &claim("2-1"),
        &claim("3-1"),
    ]);
    let server = Server::in_dir(dir, "appendonly yes\n");
    let groups = server.client().call(&["XINFO", "GROUPS", "s"]);
    assert_eq!(groups.list()[0].list()[8..], [bulk("entries-read"), Reply::Int(3), bulk("lag"), Reply::Int(0)]);
}

#[test]
fn replay_runs_at_the_given_time_and_suspends_expiry_until_its_connection_closes() {
    let server = Server::start();
    let (mut replaying, mut other) = (server.client(), server.client());
    run(&mut replaying, "REPLAY 5000 SETEX kept 1 7; REPLAY 5000 SETEX gone 1 7", "");
    assert_eq!(other.call(&["GET", "kept"]), Reply::Nil);
    let script = "redis.call('incrby', KEYS[1], redis.call('pttl', KEYS[1])) redis.call('persist', KEYS[1])";
    assert_eq!(replaying.call(&["REPLAY", "5500", "EVAL", script, "1", "kept"]), Reply::Int(1));
    assert_eq!(other.call(&["GET", "kept"]), bulk("507"));
    assert!(!other.call(&["INFO", "commandstats"]).text().contains("incrby:calls=1"));
    drop(replaying);
    wait_until("the other key to expire", || other.call(&["DBSIZE"]) == Reply::Int(1));
}

#[test]
fn replay_rejects_what_it_may_not_or_cannot_apply() {
    let server = Server::start();
    let mut client = server.client();
    run(&mut client, "ACL SETUSER default -lpush", "");
    let commands: [&[&str]; 11] = [
        &["SETRANGE", "large", "4611686018427387904", "x"],
        &["SETBIT", "large", "4611686018427387904", "1"],
        &["BF.RESERVE", "large", "0.01", "4611686018427387"],
        &["SHUTDOWN"],
        &["FLUSHALL"],
        &["REPLAY", "0"],
        &["SET", "key"],
        &["LPUSH", "list", "a"],
        &["EVAL", "redis.pcall('lpush', 'list', 'a')", "0"],
        &["EVAL", CHANGES_A_LIBRARY, "1", "sold"],
        &["EVALSHA", "0000000000000000000000000000000000000000", "0"],
    ];
    for command in commands {
        let reply = client.call(&[&["REPLAY", "0"], command].concat());
        assert_matches!(reply, Reply::Error(_), "{command:?}: {reply:?}");
    }
    assert_eq!(client.call(&["REPLAY", "0", "EVAL", "error('there too')", "0"]), Reply::Int(0));
    client.call(&["REPLAY", "0", "BLPOP", "list", "0"]);
    assert_eq!(client.call(&["PING"]), status("PONG"));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(0));
    run(&mut client, "ACL SETUSER default @", "-@all +@write");
    assert!(server.client().call(&["REPLAY", "0"]).text().starts_with("NOPERM"));
}
