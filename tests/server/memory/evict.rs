//! `maxmemory`: every policy keeps memory within the limit under churn, and writes are rejected when nothing can be
//! evicted.

use std::assert_matches;

use crate::harness::{
    Client, Reply, Server, TempDir, build_preload_library, bulk, encode_request, error, status, wait_until,
};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn info_number(client: &mut Client, field: &str) -> u64 {
    client.info(field).parse().unwrap_or_else(|_| panic!("INFO has no number {field}"))
}

/// Sets `maxmemory` to the current usage plus `headroom` bytes, and returns that limit.
fn limit_to(client: &mut Client, headroom: u64, policy: &str) -> u64 {
    let limit = info_number(client, "used_memory") + headroom;
    let set = ["CONFIG", "SET", "maxmemory", &limit.to_string(), "maxmemory-policy", policy];
    assert_eq!(client.call(&set), status("OK"));
    limit
}

/// A deterministic random number generator.
struct Rng(u64);

impl Rng {
    fn roll(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % below
    }
}

/// Writes `count` values of widely varying sizes, and returns how many were rejected with OOM.
fn churn(client: &mut Client, rng: &mut Rng, count: usize, volatile: bool) -> usize {
    let mut refused = 0;
    for _ in 0..count / 50 {
        for _ in 0..50 {
            let longest = [8, 60, 300, 700, 5_000, 20_000][rng.roll(6) as usize];
            let value = "v".repeat(rng.roll(longest) as usize);
            let key = format!("key:{}", rng.roll(1_000_000));
            match volatile {
                true => client.send(&["SET", &key, &value, "EX", "1000"]),
                false => client.send(&["SET", &key, &value]),
            }
        }
        refused += (0..50).filter(|_| client.reply() == error(OOM)).count();
    }
    refused
}

#[test]
fn writes_that_reuse_freed_space_count_toward_maxmemory() {
    let server = Server::start();
    let mut client = server.client();
    let value = "v".repeat(200);
    let keys: Vec<String> = (1000..2000).map(|n| format!("key:{n}")).collect();
    keys.iter().for_each(|key| client.send(&["SET", key, &value]));
    keys.iter().step_by(2).for_each(|key| client.send(&["DEL", key]));
    (0..1500).for_each(|_| _ = client.reply());
    assert_eq!(client.call(&["GET", &keys[0]]), Reply::Nil);
    limit_to(&mut client, 40_000, "noeviction");
    // The deleted keys have left room for 100 kB, so these writes allocate nothing.
    let is_rejected = keys.iter().step_by(2).any(|key| {
        assert_eq!(client.call(&["GET", key]), Reply::Nil);
        client.call(&["SET", key, &value]) == error(OOM)
    });
    assert!(is_rejected);
}

#[test]
#[ignore = "slow"]
fn maxmemory_holds_under_churn_of_mixed_sizes() {
    let server = Server::start();
    let mut client = server.client();
    let limit = limit_to(&mut client, 24 << 20, "allkeys-lru");
    let mut rng = Rng(1);
    let mut fullest = 0;
    for _ in 0..40 {
        assert_eq!(churn(&mut client, &mut rng, 500, false), 0);
        let used = info_number(&mut client, "used_memory");
        assert!(used as f64 <= limit as f64 * 1.005, "{used} of {limit}");
        fullest = fullest.max(used);
    }
    assert!(info_number(&mut client, "evicted_keys") > 1000);
    assert!(fullest as f64 > limit as f64 * 0.98, "more was evicted than necessary: {fullest} of {limit} bytes used");
    assert_eq!(info_number(&mut client, "mem_not_counted_for_evict"), 0);
}

#[test]
#[ignore = "slow"]
fn every_policy_enforces_maxmemory_and_volatile_ones_spare_persistent_keys() {
    let server = Server::start();
    let mut client = server.client();
    let policies = ["allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];
    for (n, policy) in policies.into_iter().enumerate() {
        client.call(&["CONFIG", "SET", "maxmemory", "0"]);
        client.call(&["FLUSHALL"]);
        for i in 0..300 {
            client.call(&["SET", &format!("stays:{i}"), "x"]);
        }
        // Wait for lazy freeing to finish. Memory not yet freed would count as used, and `limit_to` would set a higher
        // `maxmemory`.
        wait_until("all is freed", || client.info("lazyfree_pending_objects") == "0");
        let limit = limit_to(&mut client, 3 << 20, policy);
        client.call(&["CONFIG", "RESETSTAT"]);
        assert_eq!(churn(&mut client, &mut Rng(n as u64), 4_000, true), 0, "{policy}");
        assert!(info_number(&mut client, "evicted_keys") > 100, "{policy}");
        let used = info_number(&mut client, "used_memory");
        assert!(used < limit + 100_000, "{policy}: {used} of {limit}");
        let kept = client.call(&["EXISTS", "stays:0", "stays:100", "stays:200", "stays:299"]);
        assert!(policy.starts_with("allkeys") || kept == Reply::Int(4), "{policy}: {kept:?}");
    }
}

#[test]
fn maxmemory_samples_above_the_number_of_keys_evicts_in_the_exact_order() {
    let server = Server::with_config("maxmemory-samples 2147483647\n");
    let mut client = server.client();
    let (keys, value) = (0..100, "v".repeat(10_000));
    for i in keys.clone() {
        assert_eq!(
            client.call(&["SET", &i.to_string(), &value, "EX", &(10_000 + 1_000 * i).to_string()]),
            status("OK")
        );
    }
    let limit = (info_number(&mut client, "used_memory") - 500_000).to_string();
    let configure = ["CONFIG", "SET", "maxmemory-policy", "volatile-ttl", "maxmemory", &limit];
    assert_eq!(client.call(&configure), status("OK"));
    wait_until("keys are evicted", || info_number(&mut client, "evicted_keys") >= 20);
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "0"]), status("OK"));
    let exists: Vec<bool> = keys.map(|i| client.call(&["EXISTS", &i.to_string()]) == Reply::Int(1)).collect();
    assert!(exists.is_sorted() && exists[99], "{exists:?}");
}

#[test]
#[ignore = "slow"]
fn lfu_keeps_keys_that_are_modified_but_never_read_during_a_scan() {
    let server = Server::with_config("maxmemory-policy allkeys-lfu\nlfu-decay-time 0\n");
    let mut client = server.client();
    let value = "v".repeat(1000);
    for i in 0..1_000 {
        let key = format!("read:{i}");
        client.call(&["SET", &key, &value]);
        client.call(&["STRLEN", &key]);
    }
    for i in [0..200, 0..200].into_iter().flatten() {
        client.call(&["INCR", &format!("modified:counter:{i}")]);
        client.call(&["RPUSH", &format!("modified:list:{i}"), "a"]);
    }
    limit_to(&mut client, 300_000, "allkeys-lfu");
    (0..3_000).for_each(|i| assert_eq!(client.call(&["SET", &format!("scan:{i}"), &value]), status("OK")));
    assert!(info_number(&mut client, "evicted_keys") > 2_000);
    let left = client.call(&["KEYS", "modified:*"]).list().len();
    assert!(left >= 300, "{left} of 400");
}

#[test]
#[ignore = "slow"]
fn lfu_history_is_small_and_freed_when_it_is_not_needed() {
    let server = Server::start();
    let mut client = server.client();
    let fill = |client: &mut Client| {
        (0..10_000).for_each(|i| client.send(&["SET", &format!("key:{i}"), &"v".repeat(100)]));
        (0..10_000).for_each(|_| assert_eq!(client.reply(), status("OK")));
    };
    let stop_using_history: [&[&str]; 3] =
        [&["CONFIG", "SET", "maxmemory", "0"], &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"], &["FLUSHALL"]];
    let limit = (info_number(&mut client, "used_memory") + 600_000).to_string();
    for command in stop_using_history {
        client.call(&["FLUSHALL"]);
        wait_until("the old keys to be freed", || info_number(&mut client, "lazyfree_pending_objects") == 0);
        client.call(&["CONFIG", "SET", "maxmemory", &limit, "maxmemory-policy", "allkeys-lfu"]);
        fill(&mut client);
        let Reply::Int(keys) = client.call(&["DBSIZE"]) else { panic!("DBSIZE returns an integer") };
        let bytes = info_number(&mut client, "mem_eviction_history");
        assert!(bytes > 0 && bytes <= 2 * keys as u64, "{bytes} bytes for {keys} keys");
        assert_eq!(client.call(command), status("OK"));
        wait_until("the history to be freed", || info_number(&mut client, "mem_eviction_history") == 0);
    }
}

#[test]
fn writes_fail_with_oom_when_no_key_is_evictable() {
    let server = Server::start();
    let mut client = server.client();
    for policy in ["noeviction", "volatile-lru"] {
        client.call(&["FLUSHALL"]);
        client.call(&["CONFIG", "SET", "maxmemory", "0"]);
        wait_until("all is freed", || client.info("lazyfree_pending_objects") == "0");
        limit_to(&mut client, 200_000, policy);
        let value = "v".repeat(1000);
        let refused = (0..300).find(|i| client.call(&["SET", &format!("k{i}"), &value]) == error(OOM));
        assert!(refused.is_some_and(|i| (150..=200).contains(&i)), "{refused:?}");
        assert_eq!(client.call(&["GET", "k0"]).text(), value);
        assert!(
            info_number(&mut client, "current_eviction_exceeded_time")
                <= info_number(&mut client, "total_eviction_exceeded_time")
        );
        // Queuing any command in a transaction takes memory, so even GET is rejected with OOM. DISCARD still works.
        client.call(&["MULTI"]);
        assert_eq!(client.call(&["GET", "k0"]), error(OOM));
        assert_eq!(client.call(&["DISCARD"]), status("OK"));
        for i in 0..60 {
            assert_eq!(client.call(&["DEL", &format!("k{i}")]), Reply::Int(1));
        }
        assert_eq!(client.call(&["SET", "k0", &value]), status("OK"));
    }
    assert_eq!(client.info("evicted_keys"), "0");
}

#[test]
fn lowering_maxmemory_evicts_without_further_commands() {
    let server = Server::with_config("notify-keyspace-events Ee\nmaxmemory-policy allkeys-random\n");
    let (mut client, mut listener) = (server.client(), server.client());
    listener.call(&["SUBSCRIBE", "__keyevent@0__:evicted"]);
    client.call(&["SET", "one", "1"]);
    client.call(&["SELECT", "5"]);
    client.call(&["SET", "two", "2"]);
    client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(listener.reply().list()[2].text(), "one");
    wait_until("both keys are gone", || client.call(&["DBSIZE"]) == Reply::Int(0));
    assert_eq!(client.info("evicted_keys"), "2");
    assert!(server.log().contains("is below the used memory"));
}

#[test]
fn eviction_waits_for_pending_lazyfree_before_evicting_keys() {
    let server = Server::with_config("lazyfree-lazy-user-flush yes\n");
    let mut client = server.client();
    let value = "v".repeat(400);
    for base in (0..20_000).step_by(500) {
        (base..base + 500).for_each(|i| client.send(&["SET", &format!("old:{i}"), &value]));
        (0..500).for_each(|_| assert_eq!(client.reply(), status("OK")));
    }
    client.call(&["SELECT", "1"]);
    (0..100).for_each(|i| assert_eq!(client.call(&["SET", &format!("new:{i}"), "x"]), status("OK")));
    client.call(&["SELECT", "0"]);
    // The 8 MB of database 0 are freed in the background. No key of database 1 may be evicted meanwhile.
    let limit = (info_number(&mut client, "used_memory") - (6 << 20)).to_string();
    client.send(&["MULTI"]);
    client.send(&["FLUSHDB"]);
    client.send(&["CONFIG", "SET", "maxmemory", &limit, "maxmemory-policy", "allkeys-lru"]);
    client.send(&["EXEC"]);
    (0..4).for_each(|_| drop(client.reply()));
    client.call(&["SELECT", "1"]);
    assert_eq!(client.call(&["SET", "after", "x"]), status("OK"));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(101));
    assert_eq!(client.info("evicted_keys"), "0");
    wait_until("all is freed", || client.info("lazyfree_pending_objects") == "0");
    assert_eq!(client.info("lazyfreed_objects"), "20000");
}

#[test]
fn big_arguments_of_an_evicted_client_cause_no_key_eviction() {
    let server = Server::with_config("maxmemory-clients 100mb\n");
    let (mut client, mut sender) = (server.client(), server.client());
    client.call(&["SET", "kept", "x"]);
    limit_to(&mut client, 25 << 20, "allkeys-random");
    let value = "v".repeat(2 << 20);
    let command = encode_request(&[&["EXISTS"][..], &[value.as_str(); 9], &["last"]].concat());
    sender.send_raw(&command[..command.len() - 1]);
    sender.wait_until_read();
    client.send_raw(b"CONFIG SET maxmemory-clients 8mb\r\nSETRANGE large 15000000 x\r\nSET after x\r\n");
    assert_eq!([(); 3].map(|()| client.reply()), [status("OK"), Reply::Int(15_000_001), status("OK")]);
    assert_eq!((client.info("evicted_clients"), client.info("evicted_keys")), ("1".into(), "0".into()));
}

#[test]
#[ignore = "slow"]
fn memory_freed_by_del_is_usable_by_the_next_command() {
    let server = Server::start();
    let mut client = server.client();
    let value = "v".repeat(3_000_000);
    for round in 0..3 {
        let fill = "for i = 1, 100000 do redis.call('SADD', KEYS[1], 'one of the many members of a set: ' .. i) end";
        client.call(&["EVAL", fill, "1", "old"]);
        wait_until("all is freed", || client.info("lazyfree_pending_objects") == "0");
        limit_to(&mut client, 100_000, "noeviction");
        // The background thread has barely started to free the set when the next commands run.
        client.send(&["DEL", "old"]);
        client.send(&["SET", "new", &value]);
        client.send(&["APPEND", "new", "x"]);
        let got = [client.reply(), client.reply(), client.reply()];
        assert_eq!(got, [Reply::Int(1), status("OK"), Reply::Int(3_000_001)], "round {round}");
        client.call(&["CONFIG", "SET", "maxmemory", "0"]);
        client.call(&["DEL", "new"]);
    }
}

/// Returns the size in bytes of the expiry index of database 0.
fn expiry_index_bytes(client: &mut Client) -> i64 {
    let stats = client.call(&["MEMORY", "STATS"]);
    let at = stats.list().iter().position(|word| *word == bulk("db.0")).expect("database 0 has keys");
    match stats.list()[at + 1].list() {
        [_, _, name, Reply::Int(bytes), ..] if *name == bulk("overhead.hashtable.expires") => *bytes,
        other => panic!("{other:?}"),
    }
}

/// A replica sees an expiry only as a DEL, and runs no active expiry until it is promoted. It must still shrink its
/// index of keys with a TTL.
#[test]
#[ignore = "slow"]
fn expiry_index_shrinks_after_deletions_on_master_and_replica() {
    let (master, replica) = (Server::with_config("repl-diskless-sync-delay 0\n"), Server::start());
    let (mut client, mut follower) = (master.client(), replica.client());
    follower.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the replication link to be up", || follower.info("master_link_status") == "up");
    client.call(&["SET", "stays", "1", "EX", "1000"]);
    let script = "for i = 1, 30000 do redis.call('SET', i, 1, 'EX', 1000) redis.call('DEL', i) end";
    client.call(&["EVAL", script, "0"]);
    client.call(&["SET", "last", "1", "EX", "1000"]);
    wait_until("the replica to catch up", || follower.call(&["DBSIZE"]) == Reply::Int(2));
    for client in [&mut client, &mut follower] {
        // The expiry index may keep a few thousand entries of deleted keys. All 30,000 entries would take 270,000
        // bytes.
        wait_until("the index is small again", || expiry_index_bytes(client) < 150_000);
    }
}

/// Source of an `LD_PRELOAD` library that sets the wall clock back by one hour while the file named by `SET_BACK`
/// exists.
pub const SET_BACK: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME && access(getenv("SET_BACK"), F_OK) == 0) now->tv_sec -= 3600;
    return result;
}
"#;

#[test]
fn object_idletime_is_unaffected_by_setting_the_clock_back() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, SET_BACK) else { return };
    let set_back = dir.join("set-back");
    let environment = [("LD_PRELOAD", library.as_str()), ("SET_BACK", set_back.to_str().unwrap())];
    let args = |_: &TempDir, port: u16| ["--port", &port.to_string(), "--save", ""].map(str::to_owned).to_vec();
    let server = Server::launch(dir, args, &environment);
    let mut client = server.client();
    client.call(&["SET", "key", "1"]);
    let time = |client: &mut Client| client.call(&["TIME"]).list()[0].text().parse::<i64>().unwrap();
    let before = time(&mut client);
    std::fs::write(&set_back, "").unwrap();
    wait_until("the clock to be set back", || time(&mut client) < before - 3000);
    match client.call(&["OBJECT", "IDLETIME", "key"]) {
        Reply::Int(idle) => assert!((0..100).contains(&idle), "{idle}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn script_may_write_once_memory_is_freed_after_config_resetstat() {
    let server = Server::start();
    let mut client = server.client();
    let limit = (info_number(&mut client, "used_memory") + 2_000_000).to_string();
    client.call(&["SETRANGE", "large", "8000000", "x"]);
    client.call(&["CONFIG", "SET", "maxmemory", &limit]);
    assert_eq!(client.call(&["SET", "k", "v"]), error(OOM));
    // No command may run between RESETSTAT and the script. So free the memory by letting the key expire, and wait for
    // that as a subscriber.
    let mut subscriber = server.client();
    client.call(&["CONFIG", "SET", "notify-keyspace-events", "Ex"]);
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:expired"]);
    client.call(&["PEXPIRE", "large", "200"]);
    client.call(&["CONFIG", "RESETSTAT"]);
    subscriber.reply();
    wait_until("the script may write", || {
        client.call(&["EVAL", "return redis.call('SET', 'k', 'v')", "0"]) == status("OK")
    });
}

#[test]
fn lrm_policies_count_only_modifications_as_use() {
    let server = Server::with_config("maxmemory-policy allkeys-lrm\n");
    let mut client = server.client();
    let requests: [(&[&str], bool); 7] = [
        (&["GET", "k"], false),
        (&["SET", "k", "w", "NX"], false),
        (&["PERSIST", "k"], false),
        (&["SET", "k", "w"], true),
        (&["INCR", "k"], true),
        (&["EXPIRE", "k", "5000"], true),
        (&["EVAL", "redis.call('append', 'k', 'x')", "0"], true),
    ];
    client.call(&["SET", "template", "1"]);
    let Reply::Bulk(payload) = client.call(&["DUMP", "template"]) else { panic!("DUMP returns a string") };
    let restore =
        [b"*7\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n", format!("${}\r\n", payload.len()).as_bytes(), &payload]
            .concat();
    for (request, is_modification) in requests {
        client.send_raw(&restore);
        client.send_raw(b"\r\n$7\r\nREPLACE\r\n$8\r\nIDLETIME\r\n$6\r\n100000\r\n");
        assert_eq!(client.reply(), status("OK"));
        client.call(request);
        let Reply::Int(idle) = client.call(&["OBJECT", "IDLETIME", "k"]) else { panic!("the key exists") };
        assert_eq!(idle < 100_000, is_modification, "{request:?}");
    }
}

#[test]
fn import_mode_suspends_expiry_and_eviction() {
    let server = Server::start();
    let (mut source, mut other) = (server.client(), server.client());
    assert_eq!(source.call(&["CLIENT", "IMPORT-SOURCE", "ON"]), error("ERR Server is not in import mode"));
    assert_eq!(other.call(&["CONFIG", "SET", "import-mode", "yes"]), status("OK"));
    assert_eq!(source.call(&["CLIENT", "IMPORT-SOURCE", "ON"]), status("OK"));
    source.call(&["SET", "k", "1", "PXAT", "1"]);
    assert_eq!(other.call(&["GET", "k"]), Reply::Nil);
    assert_eq!(source.call(&["INCR", "k"]), Reply::Int(2));
    assert_eq!(source.call(&["KEYS", "*"]).list(), [bulk("k")]);

    other.call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", "1"]);
    assert_eq!(source.call(&["SET", "more", "1"]), error(OOM));
    assert_eq!(source.call(&["GET", "k"]), bulk("2"));

    other.call(&["CONFIG", "SET", "maxmemory", "0", "import-mode", "no"]);
    wait_until("the key to expire", || other.info("expired_keys") == "1");
    assert!(source.call(&["CLIENT", "INFO"]).text().contains(" flags=N "));
}

/// Returns a full cache and its limit. With a tenacity of 0, the time limit ends the eviction cycle of a command after 16 keys.
fn full_cache_without_tenacity() -> (Server, Client, u64) {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\nmaxmemory-eviction-tenacity 0\n");
    let mut client = server.client();
    client.call(&["DEBUG", "POPULATE", "20000", "key", "1000"]);
    let limit = limit_to(&mut client, 0, "allkeys-random");
    (server, client, limit)
}

#[test]
fn pipelined_commands_do_not_each_evict_for_the_same_excess() {
    let one_write = "SETRANGE large 4000000 x\r\n";
    let burst = "SETRANGE a 200000 x\r\nSETRANGE b 300000 x\r\n";
    let lowered_twice = "CONFIG SET maxmemory 17mb\r\nCONFIG SET maxmemory 13mb\r\n";
    for cause in [one_write, burst, lowered_twice] {
        let (_server, mut client, _) = full_cache_without_tenacity();
        let pipeline = format!("{cause}{}", "DBSIZE\r\n".repeat(200));
        client.send_raw(pipeline.as_bytes());
        let last = pipeline.lines().map(|_| client.reply()).collect::<Vec<_>>().pop();
        assert_matches!(last, Some(Reply::Int(19_800..)), "{cause}: {last:?}");
        let limit = info_number(&mut client, "maxmemory");
        wait_until("eviction to catch up", || info_number(&mut client, "used_memory") < limit + 100_000);
    }
}

#[test]
fn sustained_writes_do_not_outpace_deferred_eviction() {
    let (_server, mut client, limit) = full_cache_without_tenacity();
    // Each write needs more evictions than one cycle can make.
    let round = |number| format!("SETRANGE large:{number} 300000 x\r\n{}INFO memory\r\n", "PING\r\n".repeat(50));
    client.send_raw((0..40).map(round).collect::<String>().as_bytes());
    for round in 0..40 {
        (0..51).for_each(|_| assert_ne!(client.reply(), error(OOM)));
        let info = client.reply().text();
        let used: u64 = info.lines().find_map(|line| line.strip_prefix("used_memory:")).unwrap().parse().unwrap();
        assert!(used < limit + limit / 25, "round {round}: {used} of {limit}");
    }
}

#[test]
fn deferred_eviction_gets_more_time_in_long_iterations() {
    let (_server, mut client, _) = full_cache_without_tenacity();
    wait_until("one iteration to evict hundreds of keys", || {
        client.call(&["CONFIG", "SET", "maxmemory", "0"]);
        client.call(&["DEBUG", "POPULATE", "20000", "key", "1000"]);
        client.send_raw(b"CONFIG RESETSTAT\r\nCONFIG SET maxmemory 10mb\r\nDEBUG SLEEP 0.1\r\n");
        (0..3).for_each(|_| assert_eq!(client.reply(), status("OK")));
        info_number(&mut client, "evicted_keys") > 500 + 32 * info_number(&mut client, "eventloop_cycles")
    });
}
