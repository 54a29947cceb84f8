//! Vector sets on a server: replies, replication, restarts and `maxmemory`.

use std::assert_matches;

use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

const CONFIG: &str = "save \"\"\nenable-debug-command local\nrepl-diskless-sync-delay 0\n";
/// The key and the VADD options before and after the vector, for each kind of set.
const SETS: [(&str, &str, &str); 3] = [("q8", "", "M 4"), ("bin", "", "BIN M 4"), ("f32", "REDUCE 3 ", "NOQUANT M 4")];

fn run(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

fn random_vector(rng: &mut Rng) -> String {
    (0..4).fold("VALUES 4".to_owned(), |text, _| format!("{text} {}", rng.below(200) as i64 - 100))
}

fn write_randomly(client: &mut Client, rng: &mut Rng) {
    for _ in 0..100 {
        for (key, before, after) in SETS {
            let name = rng.below(120);
            let line = match rng.below(6) {
                0 => format!("VREM {key} {name}"),
                1 => format!("VSETATTR {key} {name} {{\"n\":{}}}", rng.below(4)),
                _ => format!("VADD {key} {before}{} {name} {after} EF 10", random_vector(rng)),
            };
            assert_matches!(run(client, &line), Reply::Int(_), "{line}");
        }
    }
}

/// Returns the saved sets with their graphs, and the replies to approximate queries.
fn state(client: &mut Client) -> Vec<Reply> {
    let mut replies = vec![run(client, "DEBUG DIGEST")];
    for (key, ..) in SETS {
        let query = format!("VSIM {key} {} WITHSCORES COUNT 3 EF 3", random_vector(&mut Rng::new(0)));
        let lines = [format!("DUMP {key}"), format!("VINFO {key}"), format!("{query} FILTER .n>0"), query];
        replies.extend(lines.iter().map(|line| run(client, line)));
    }
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_) | Reply::Nil)));
    replies
}

#[test]
fn vector_set_commands_reply_as_in_redis() {
    let server = Server::start();
    let mut client = server.client();
    let list = |words: &str| Reply::Array(words.split_whitespace().map(bulk).collect());
    for (line, expected) in [
        ("VADD k VALUES 2 2 0 east NOQUANT SETATTR {\"n\":1}", Reply::Int(1)),
        ("VADD k VALUES 2 0 3 north NOQUANT", Reply::Int(1)),
        ("VADD k VALUES 2 1 1 west NOQUANT SETATTR {\"n\":2}", Reply::Int(1)),
        ("VADD k VALUES 2 -1 0 west NOQUANT", Reply::Int(0)),
        ("VADD k VALUES 2 1 1 x", error("ERR asked quantization mismatch with existing vector set")),
        ("VADD k VALUES 1 1 x NOQUANT", error("ERR Vector dimension mismatch - got 1 but set has 2")),
        ("VADD k VALUES 3 1 1", error("ERR invalid vector specification")),
        ("VSIM k ELE east WITHSCORES", list("east 1 north 0.5 west 0")),
        ("VSIM k VALUES 2 -5 0 EPSILON 0.5 TRUTH", list("west north")),
        ("VSIM k ELE east FILTER .n>1 WITHATTRIBS", list("west {\"n\":2}")),
        ("VSIM k ELE east FILTER .n>", error("ERR syntax error in FILTER expression near: .n>")),
        ("VSIM k ELE south", error("ERR element not found in set")),
        ("VSIM missing ELE south", list("")),
        ("VEMB k north", list("0 3")),
        ("VRANGE k (east + 1", list("north")),
        ("TYPE k", status("vectorset")),
        ("VREM k east", Reply::Int(1)),
        ("VREM k west", Reply::Int(1)),
        ("VRANDMEMBER k -2", list("north north")),
        ("VRANDMEMBER k 2", list("north")),
        ("VREM k north", Reply::Int(1)),
        ("EXISTS k", Reply::Int(0)),
    ] {
        assert_eq!(run(&mut client, line), expected, "{line}");
    }
}

#[test]
fn vector_set_element_with_nan_does_not_outrank_others() {
    let server = Server::start();
    let mut client = server.client();
    // A NaN whose bytes are valid UTF-8, and 50.0 twice.
    let blob = "A\u{80}\x7f\0\0HB\0\0HB";
    for quantization in ["Q8", "NOQUANT", "BIN"] {
        assert_eq!(client.call(&["VADD", quantization, "FP32", blob, "nan", quantization]), Reply::Int(1));
        run(&mut client, &format!("VADD {quantization} VALUES 3 1 2 3 near {quantization}"));
        let nearest = run(&mut client, &format!("VSIM {quantization} VALUES 3 0 2 3 COUNT 1"));
        assert_eq!(nearest, Reply::Array(vec![bulk("near")]), "{quantization}");
    }
}

#[test]
#[ignore = "slow"]
fn vector_set_graphs_stay_equal_on_replicas_across_a_full_sync() {
    let master = Server::with_config(CONFIG);
    let (mut writer, mut rng) = (master.client(), Rng::new(1));
    let replicas = [(); 2].map(|()| {
        let replica = Server::with_config(&format!("{CONFIG}replicaof 127.0.0.1 {}\n", master.port));
        let mut reader = replica.client();
        wait_until("the link is up", || reader.info("master_link_status") == "up");
        write_randomly(&mut writer, &mut rng);
        replica
    });
    for mut reader in replicas.iter().map(Server::client) {
        let offset = |client: &mut Client| client.info("master_repl_offset");
        wait_until("the replica has caught up", || offset(&mut writer) == offset(&mut reader));
        assert_eq!(state(&mut reader), state(&mut writer));
    }
}

#[test]
#[ignore = "slow"]
fn vector_set_graphs_survive_restarts_from_snapshots_and_the_aof() {
    for persistence in ["save 3600 1\n", "appendonly yes\n", "appendonly yes\naof-use-rdb-preamble no\n"] {
        let config = format!("{CONFIG}{persistence}");
        let mut server = Server::with_config(&config);
        let (mut client, mut rng) = (server.client(), Rng::new(2));
        write_randomly(&mut client, &mut rng);
        run(&mut client, "BGREWRITEAOF");
        wait_until("the rewrite has finished", || {
            client.info("aof_rewrites") == "1" && client.info("aof_rewrite_in_progress") == "0"
        });
        write_randomly(&mut client, &mut rng);
        let before = state(&mut client);
        server.stop();
        let server = Server::in_dir(server.into_dir(), &config);
        assert_eq!(state(&mut server.client()), before, "{persistence}");
    }
}

#[test]
fn vector_set_projection_is_checked_against_maxmemory() {
    let server = Server::with_config("maxmemory 50mb\n");
    let mut client = server.client();
    let reply = client.call(&["VADD", "k", "REDUCE", "10000", "FP32", &"abcd".repeat(10_000), "name"]);
    assert_matches!(&reply, Reply::Error(text) if text.starts_with("OOM"), "{reply:?}");
    assert_eq!(run(&mut client, "EXISTS k"), Reply::Int(0));
}

/// Redis cannot COPY a vector set.
#[test]
fn copy_of_a_vector_set_is_propagated_as_restore() {
    let master = Server::with_config(CONFIG);
    let replica = Server::with_config(&format!("{CONFIG}replicaof 127.0.0.1 {}\n", master.port));
    let (mut master, mut replica) = (master.client(), replica.client());
    wait_until("the full sync", || replica.info("master_link_status") == "up");
    for line in ["VADD k VALUES 2 1 0 east", "EXPIRE k 9000", "COPY k copy DB 1", "COPY k k2", "SET s v", "COPY s s2"] {
        assert!(!matches!(run(&mut master, line), Reply::Error(_)), "{line}");
    }
    assert_eq!(run(&mut master, "WAIT 1 0"), Reply::Int(1));
    assert!(
        replica.info("cmdstat_restore").starts_with("calls=2,") && replica.info("cmdstat_copy").starts_with("calls=1,")
    );
    for line in ["DEBUG DIGEST", "PEXPIRETIME k2"] {
        assert_eq!(run(&mut replica, line), run(&mut master, line), "{line}");
    }
}
