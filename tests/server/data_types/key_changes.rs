//! The stream of key changes, observed through DEBUG KEY-MIRROR.

use std::assert_matches;
use std::process::Command;

use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, TempDir, binary, cluster_ports, status, wait_until};
use crate::seeds::first_seed;

const CONFIG: &str = "save \"\"\nenable-debug-command local\ndatabases 3\nrepl-diskless-sync-delay 0\n\
                      hash-max-listpack-entries 3\nzset-max-listpack-entries 3\nset-max-intset-entries 3\n";
const NOTHING: [&str; 0] = [];

fn run(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

/// Starts a server and its mirror.
fn start(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("{CONFIG}{config}"));
    let mut client = server.client();
    assert_eq!(run(&mut client, "DEBUG KEY-MIRROR START"), status("OK"));
    (server, client)
}

fn texts(reply: &Reply) -> Vec<String> {
    reply.list().iter().map(Reply::text).collect()
}

fn differences(client: &mut Client) -> Vec<String> {
    texts(&run(client, "DEBUG KEY-MIRROR CHECK"))
}

/// Returns the changes since the previous call, after checking the mirror.
#[track_caller]
fn changes(client: &mut Client) -> Vec<String> {
    assert_eq!(differences(client), NOTHING);
    texts(&run(client, "DEBUG KEY-MIRROR CHANGES"))
}

/// Runs each command and compares the changes that it causes.
#[track_caller]
fn expect(client: &mut Client, steps: &[(&str, &[&str])]) {
    for (line, expected) in steps {
        let reply = run(client, line);
        assert_eq!(changes(client), *expected, "{line} replied {reply:?}");
    }
}

#[test]
fn key_changes_name_each_key_once_with_the_reason_for_its_removal() {
    let (_server, mut client) = start("");
    let target = Server::start();
    let migrate = format!("MIGRATE 127.0.0.1 {} m 0 10000", target.port);
    expect(
        &mut client,
        &[
            ("MSET m 1 a 2 m 3", &["written 0 m", "written 0 a"]),
            ("GET a", &[]),
            ("LPOP missing", &[]),
            ("DEL missing", &[]),
            ("EXPIRE a 1000", &["expire-changed 0 a"]),
            ("RENAME a b", &["renamed 0 a", "written 0 b"]),
            ("COPY b c", &["written 0 c"]),
            ("MOVE b 1", &["moved 0 b", "written 1 b"]),
            (&migrate, &["migrated 0 m"]),
            ("EXPIRE c -1", &["deleted 0 c"]),
            ("SADD s x", &["written 0 s"]),
            ("SREM s x", &["deleted 0 s"]),
            ("SWAPDB 0 1", &["swapped 0 1"]),
            ("DEBUG POPULATE 2", &["written 0 key:0", "written 0 key:1"]),
            ("DEBUG RELOAD", &["flushed 0", "flushed 1", "flushed 2", "loaded 0"]),
            ("FLUSHDB", &["flushed 0"]),
            ("SET e 1", &["written 0 e"]),
            ("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1", &["evicted 0 e"]),
        ],
    );
    assert_eq!(run(&mut client, "DEBUG KEY-MIRROR STOP"), status("OK"));
    assert_matches!(run(&mut client, "DEBUG KEY-MIRROR CHECK"), Reply::Error(_));
}

#[test]
fn key_changes_report_lazy_and_active_expiry_of_keys_and_fields() {
    let (_server, mut client) = start("");
    run(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    for line in ["SET lazy 1 PX 1", "SET again 1 PX 1", "SET active 1 PX 1", "HSET part a 1 b 2"] {
        run(&mut client, line);
    }
    run(&mut client, "HPEXPIRE part 50 FIELDS 1 a");
    run(&mut client, "HSETEX whole PX 50 FIELDS 1 a 1");
    client.wait_server_ms(52);
    changes(&mut client);
    expect(&mut client, &[("GET lazy", &["expired 0 lazy"]), ("SET again 2", &["written 0 again"])]);
    run(&mut client, "DEBUG SET-ACTIVE-EXPIRE 1");
    let mut seen = Vec::new();
    wait_until("active expiry", || {
        seen.extend(changes(&mut client));
        seen.len() >= 3
    });
    seen.sort();
    assert_eq!(seen, ["expired 0 active", "expired 0 whole", "written 0 part"]);
}

#[test]
fn key_changes_are_delivered_after_each_command_of_a_script_or_the_aof() {
    let (_server, mut client) = start("appendonly yes\n");
    client.call(&["EVAL", "redis.call('SET', 'k', 1) redis.call('DEL', 'k')", "0"]);
    assert_eq!(changes(&mut client), ["written 0 k", "deleted 0 k"]);
    expect(&mut client, &[("DEBUG LOADAOF", &["flushed 0", "flushed 1", "flushed 2", "written 0 k", "deleted 0 k"])]);
}

#[test]
fn key_changes_report_the_keys_of_a_deleted_or_lost_slot() {
    let first_port = cluster_ports(2);
    let nodes = [first_port, first_port + 1].map(|port| {
        let mut command = Command::new(binary());
        command.args(["--cluster-enabled", "yes", "--save", "", "--enable-debug-command", "local"]);
        Server::on_port(TempDir::new(), &mut command, port).unwrap_or_else(|(_, exit)| panic!("{}", exit.output))
    });
    let (mut owner, mut other) = (nodes[0].client(), nodes[1].client());
    run(&mut owner, "CLUSTER ADDSLOTSRANGE 0 16383");
    run(&mut owner, &format!("CLUSTER MEET 127.0.0.1 {}", nodes[1].port));
    wait_until("the cluster is up", || {
        [&mut owner, &mut other].into_iter().all(|node| run(node, "CLUSTER INFO").text().contains("cluster_state:ok"))
    });
    wait_until("a write is accepted", || run(&mut owner, "SET a 1") == status("OK"));
    run(&mut owner, "DEBUG KEY-MIRROR START");
    // The key `a` is in slot 15495.
    expect(&mut owner, &[("CLUSTER FLUSHSLOT 15495", &["deleted 0 a"]), ("SET a 1", &["written 0 a"])]);
    let id = run(&mut other, "CLUSTER MYID").text();
    run(&mut other, &format!("CLUSTER SETSLOT 15495 IMPORTING {}", run(&mut owner, "CLUSTER MYID").text()));
    assert_eq!(run(&mut other, &format!("CLUSTER SETSLOT 15495 NODE {id}")), status("OK"));
    let mut seen = Vec::new();
    wait_until("the key of the lost slot is deleted", || {
        seen = changes(&mut owner);
        !seen.is_empty()
    });
    assert_eq!(seen, ["migrated 0 a"]);
}

#[test]
fn key_changes_report_a_failed_diskless_load_only_if_it_has_replaced_keys() {
    let flushed = ["flushed 0", "flushed 1", "flushed 2"];
    let in_place = [&flushed[..], &["loaded 0"], &flushed[..]].concat();
    for (load, expected) in [("swapdb", &[][..]), ("on-empty-db", &in_place[..])] {
        // The master sends the first keys at once and the rest slowly, so the load is still running when it ends.
        let master = Server::with_config(&format!("{CONFIG}rdbcompression no\nrdb-key-save-delay 20000\n"));
        run(&mut master.client(), "DEBUG POPULATE 2000 key 20000");
        let (_replica, mut client) =
            start(&format!("repl-diskless-load {load}\nloading-process-events-interval-bytes 1024\n"));
        if load == "swapdb" {
            expect(&mut client, &[("SET old 1", &["written 0 old"])]);
        }
        run(&mut client, &format!("REPLICAOF 127.0.0.1 {}", master.port));
        let is_loading = |client: &mut Client| run(client, "INFO persistence").text().contains("loading:1");
        wait_until("the load starts", || is_loading(&mut client));
        wait_until("keys are loaded", || client.info("loading_loaded_bytes") != "0");
        let mut admin = master.client();
        run(&mut admin, "CONFIG SET requirepass secret");
        run(&mut admin, "CLIENT KILL TYPE REPLICA");
        wait_until("the load fails", || !is_loading(&mut client));
        assert_eq!(changes(&mut client), expected, "{load}");
    }
}

/// Commands for the random test. `K` stands for any key, `S`, `L`, `H`, `T`, `Z`, `X` and `P` for a key that usually has
/// the right type, `N` for a small number, `V` for a value, `D` for a database and `MS` for a TTL.
const COMMANDS: &str = "\
    SET S V,SET K V PX MS,SET S V KEEPTTL,SET S N NX GET,SETNX S V,SETEX S 100 V,GETSET S V,MSET S V S V,MSETNX S V S V,\
    GET K,MGET K K,GETDEL S,GETEX S PX MS,GETEX S PERSIST,GETEX S PXAT 1,APPEND S V,SETRANGE S N V,INCR S,DECRBY S N,\
    INCRBYFLOAT S 0.5,SETBIT S N 1,BITFIELD S INCRBY u8 N 1,BITOP XOR K S S,PFADD P V,PFCOUNT P,PFMERGE P P,\
    PFDEBUG TODENSE P,LPUSH L V V,RPUSH L N N N,RPUSHX L V,LPOP L,RPOP L N,LSET L 0 V,LINSERT L BEFORE N V,LREM L 0 N,\
    LTRIM L 1 N,LMOVE L L LEFT RIGHT,LMPOP 2 L L LEFT,SORT L ALPHA STORE K,SORT T BY nosort STORE L,HSET H N V N V,\
    HSETNX H N V,HDEL H N N,HINCRBY H N 1,HINCRBYFLOAT H N 0.5,HPEXPIRE H MS FIELDS 2 N N,HPEXPIREAT H 1 FIELDS 1 N,\
    HPERSIST H FIELDS 1 N,HSETEX H PX MS FIELDS 1 N V,HGETEX H PX MS FIELDS 1 N,HGETDEL H FIELDS 1 N,HGETALL H,HLEN H,\
    HRANDFIELD H N,SADD T N N,SADD T V,SREM T N N,SPOP T,SPOP T N,SMOVE T T N,SUNIONSTORE K T T,SINTERSTORE T T T,\
    SDIFFSTORE T T T,ZADD Z N N N V,ZINCRBY Z 0.5 N,ZREM Z N,ZPOPMIN Z N,ZMPOP 2 Z Z MAX,ZREMRANGEBYRANK Z 0 N,\
    ZREMRANGEBYSCORE Z 0 N,ZUNIONSTORE K 2 Z T,ZRANGESTORE Z Z 0 N,GEOADD Z N N N,\
    GEOSEARCHSTORE Z Z FROMLONLAT 0 0 BYRADIUS 500 km,XADD X * f V,XADD X MAXLEN N * f V,XTRIM X MAXLEN N,\
    XGROUP CREATE X g 0 MKSTREAM,XGROUP CREATECONSUMER X g N,XGROUP SETID X g 0,XGROUP DESTROY X g,\
    XREADGROUP GROUP g N STREAMS X >,XREADGROUP GROUP g N STREAMS X 0,XAUTOCLAIM X g N 0 0,XRANGE X - +,DEL K K,UNLINK K,\
    PEXPIRE K MS,PEXPIRE K -1,PERSIST K,RENAME K K,RENAMENX K K,COPY K K REPLACE,COPY K K DB D,MOVE K D,TOUCH K,TYPE K,\
    RANDOMKEY,KEYS *,SCAN 0,SELECT D";
/// Commands that are not run in scripts, and less often than the others.
const RARE_COMMANDS: &str = "SWAPDB D D,SWAPDB D D,FLUSHDB,FLUSHALL ASYNC,DEBUG RELOAD,DEBUG POPULATE N,\
    DEBUG SET-ACTIVE-EXPIRE 0,DEBUG SET-ACTIVE-EXPIRE 1,DEBUG SET-ACTIVE-EXPIRE 1,WATCH K K";
const BLOCKING_COMMANDS: &str =
    "BLPOP L L 0,BLMOVE L L LEFT LEFT 0,BZPOPMIN Z Z 0,BLMPOP 0 1 L RIGHT,XREADGROUP GROUP g c BLOCK 0 STREAMS X >";

/// Returns one of the comma-separated `templates`, with random arguments.
fn random_command(rng: &mut Rng, templates: &str) -> String {
    let templates: Vec<&str> = templates.split(',').collect();
    let words = templates[rng.index(templates.len())].split(' ');
    let fill = |word: &str| match word {
        "K" => format!("{}{}", ["S", "L", "H", "T", "Z", "X", "P"][rng.index(7)], rng.below(3)),
        "S" | "L" | "H" | "T" | "Z" | "X" | "P" => format!("{word}{}", rng.below(3)),
        "N" => rng.below(6).to_string(),
        "V" => rng.below(10).to_string().repeat([1, 1, 30, 700][rng.index(4)]),
        "D" => rng.below(2).to_string(),
        "MS" => [1, 5, 30, 100_000][rng.index(4)].to_string(),
        _ => word.to_owned(),
    };
    words.map(fill).collect::<Vec<_>>().join(" ")
}

/// Runs a random command, transaction, script or eviction. Returns a description of it.
fn random_step(rng: &mut Rng, client: &mut Client) -> String {
    let commands = [(); 3].map(|()| random_command(rng, COMMANDS));
    match rng.below(100) {
        0..8 => {
            run(client, "MULTI");
            for command in &commands {
                run(client, command);
                run(client, "DEBUG KEY-MIRROR CHECK");
            }
            // EXEC replies with null if a watched key has changed.
            if let Reply::Array(replies) = run(client, "EXEC") {
                replies.chunks(2).for_each(|pair| assert_eq!(texts(&pair[1]), NOTHING, "inside MULTI {commands:?}"));
            }
        }
        8..16 => {
            let calls = commands.iter().map(|command| format!("redis.pcall('{}') ", command.replace(' ', "', '")));
            assert_eq!(client.call(&["EVAL", &calls.collect::<String>(), "0"]), Reply::Nil);
        }
        16..19 => {
            let script = "local payload = redis.call('DUMP', KEYS[1]) \
                          if payload then redis.call('RESTORE', KEYS[2], ARGV[1], payload, 'REPLACE') end";
            let arguments = random_command(rng, "2 K K 0,2 K K MS");
            let request: Vec<&str> = ["EVAL", script].into_iter().chain(arguments.split(' ')).collect();
            assert_eq!(client.call(&request), Reply::Nil);
            return format!("RESTORE {arguments}");
        }
        19 => {
            run(client, "CONFIG SET maxmemory-policy volatile-random maxmemory 1");
            run(client, "CONFIG SET maxmemory 0");
            return "eviction".to_owned();
        }
        choice => {
            let command = random_command(rng, if choice < 23 { RARE_COMMANDS } else { COMMANDS });
            if let Reply::Error(text) = run(client, &command) {
                assert!(!["unknown", "syntax", "wrong number"].iter().any(|part| text.contains(part)), "{command}");
            }
            return command;
        }
    }
    format!("{commands:?}")
}

#[test]
#[ignore = "slow"]
fn key_changes_keep_a_mirror_equal_under_random_commands() {
    let seed = first_seed(1);
    let mut rng = Rng::new(seed);
    let (master, mut client) = start("");
    let (_replica, mut replica) = start(&format!("replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the link is up", || replica.info("master_link_status") == "up");
    let mut blocked = Vec::new();
    for load in ["disabled", "swapdb", "on-empty-db"] {
        for step in 0..1000 {
            if step % 25 == 0 {
                let mut waiter = master.client();
                waiter.send(&random_command(&mut rng, BLOCKING_COMMANDS).split(' ').collect::<Vec<_>>());
                blocked.push(waiter);
            }
            let what = random_step(&mut rng, &mut client);
            assert_eq!(differences(&mut client), NOTHING, "seed {seed}: {what}");
            if step % 20 == 0 {
                assert_eq!(differences(&mut replica), NOTHING, "seed {seed}: the replica, before {what}");
            }
        }
        let syncs = client.info("sync_full");
        run(&mut replica, &format!("CONFIG SET repl-diskless-load {load}"));
        run(&mut client, "DEBUG CHANGE-REPL-ID");
        run(&mut client, "CLIENT KILL TYPE REPLICA");
        wait_until("a full sync", || client.info("sync_full") != syncs && replica.info("master_link_status") == "up");
        assert_eq!(differences(&mut replica), NOTHING, "seed {seed}: full sync with {load}");
    }
    assert!(["expired_keys", "evicted_keys"].iter().all(|counter| client.info(counter) != "0"));
    assert!(client.info("blocked_clients").parse::<usize>().unwrap() < blocked.len());
}
