//! The probabilistic types on a server: replication, the AOF, `maxmemory`, permissions and cluster mode.
//!
//! tests/commands/probabilistic.txt covers the replies of the commands.

use std::assert_matches;

use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, TempDir, status, wait_until};

fn run(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

fn assert_error(reply: &Reply, prefix: &str) {
    assert_matches!(reply, Reply::Error(text) if text.starts_with(prefix), "{reply:?} is not {prefix}");
}

fn create_sketches(client: &mut Client) {
    for line in ["TOPK.RESERVE topk 5 8 3 0.9", "TDIGEST.CREATE td COMPRESSION 10", "CMS.INITBYDIM cms 20 3"] {
        assert_eq!(run(client, line), status("OK"));
    }
}

/// Sends random writes to keys of all types, with reads of the t-digest in between.
fn write_randomly(client: &mut Client, rng: &mut Rng) {
    for _ in 0..150 {
        let [a, b, c] = [(); 3].map(|()| rng.below(300));
        for line in [
            format!("TOPK.ADD topk {a} {b}"),
            format!("TOPK.INCRBY topk {c} {}", a % 9),
            format!("TDIGEST.ADD td {a}.{b} {c}"),
            format!("TDIGEST.QUANTILE td 0.{a}"),
            format!("CMS.INCRBY cms {a} {b}"),
            format!("BF.MADD bf {a} {b}"),
            format!("CF.INSERT cf ITEMS {a} {b}"),
            format!("CF.DEL cf {c}"),
        ] {
            let reply = run(client, &line);
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        }
    }
    assert_eq!(run(client, "TDIGEST.MERGE merged 1 td"), status("OK"));
}

fn state(client: &mut Client) -> Vec<Reply> {
    let reads = ["TOPK.LIST topk WITHCOUNT", "TDIGEST.QUANTILE td 0 1", "DUMP topk", "DEBUG DIGEST"];
    let replies: Vec<Reply> = reads.iter().map(|line| run(client, line)).collect();
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
    replies
}

fn start(config: &str) -> Server {
    Server::with_config(&format!("enable-debug-command yes\nrepl-diskless-sync-delay 0\n{config}"))
}

fn start_replica(master: &Server, config: &str) -> Server {
    let replica = start(&format!("replicaof 127.0.0.1 {}\n{config}", master.port));
    let mut client = replica.client();
    wait_until("the link is up", || client.info("master_link_status") == "up");
    replica
}

fn assert_replica_catches_up(writer: &mut Client, reader: &mut Client) {
    let offset = |client: &mut Client| client.info("master_repl_offset");
    wait_until("the replica has caught up", || offset(writer) == offset(reader));
    assert_eq!(state(reader), state(writer));
}

#[test]
#[ignore = "slow"]
fn probabilistic_values_stay_equal_on_replicas_across_a_full_sync_and_a_reload() {
    let master = start("bf-initial-size 20\ncf-initial-size 128\n");
    let other_defaults = "bf-error-rate 0.2\nbf-expansion-factor 0\ncf-bucket-size 200\ncf-max-expansions 1\n";
    let early = start_replica(&master, other_defaults);
    let (mut writer, mut rng) = (master.client(), Rng::new(1));
    create_sketches(&mut writer);
    for line in ["BF.RESERVE reserved 0.01 10", "CF.RESERVE reserved2 8", "CF.INSERT cf CAPACITY 128 ITEMS a"] {
        assert!(!matches!(run(&mut writer, line), Reply::Error(_)));
    }
    write_randomly(&mut writer, &mut rng);
    let late = start_replica(&master, other_defaults);
    write_randomly(&mut writer, &mut rng);
    let (before, estimates) =
        (state(&mut writer), |client: &mut Client| run(client, "TDIGEST.QUANTILE td 0.1 0.5 0.9"));
    assert_replica_catches_up(&mut writer, &mut early.client());
    assert_eq!(run(&mut writer, "DEBUG RELOAD"), status("OK"));
    assert_eq!(state(&mut writer), before);
    // The estimates of a t-digest are the same unless values were added to a loaded copy.
    assert_eq!(estimates(&mut writer), estimates(&mut early.client()));
    write_randomly(&mut writer, &mut rng);
    for replica in [early, late] {
        assert_replica_catches_up(&mut writer, &mut replica.client());
    }
    assert_eq!(writer.info("sync_full"), "2");
}

#[test]
#[ignore = "slow"]
fn probabilistic_values_survive_aof_rewrites_and_restarts_with_other_defaults() {
    for preamble in ["yes", "no"] {
        let config = format!("appendonly yes\naof-use-rdb-preamble {preamble}\n");
        let mut server = start(&format!("{config}bf-initial-size 20\ncf-initial-size 128\n"));
        let (mut client, mut rng) = (server.client(), Rng::new(2));
        create_sketches(&mut client);
        run(&mut client, "CF.RESERVE empty 100");
        write_randomly(&mut client, &mut rng);
        run(&mut client, "BGREWRITEAOF");
        let is_done = |client: &mut Client| client.info("aof_rewrite_in_progress") == "0";
        wait_until("the rewrite has finished", || client.info("aof_rewrites") == "1" && is_done(&mut client));
        assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
        write_randomly(&mut client, &mut rng);
        run(&mut client, "BF.ADD new a");
        run(&mut client, "CF.ADD new2 a");
        let before = state(&mut client);
        server.stop();
        let server =
            Server::in_dir(server.into_dir(), &format!("{config}enable-debug-command yes\ncf-max-expansions 1\n"));
        assert_eq!(state(&mut server.client()), before);
    }
}

#[test]
fn probabilistic_sizes_are_checked_before_they_are_allocated() {
    let server = Server::start();
    let mut client = server.client();
    for line in ["BF.RESERVE k 1e-300 1073741824", "CMS.INITBYPROB k 1e-300 0.5", "TOPK.RESERVE k 1 4294967295 65535 1"]
    {
        assert_error(&run(&mut client, line), "ERR the requested size");
    }
    run(&mut client, "CONFIG SET maxmemory 30mb bf-initial-size 100000000 cf-initial-size 100000000");
    for line in [
        "BF.RESERVE k 0.01 100000000",
        "BF.ADD k a",
        "CF.RESERVE k 100000000",
        "CF.ADD k a",
        "CMS.INITBYDIM k 10000000 5",
        "TOPK.RESERVE k 10 10000000 5 0.9",
        "TDIGEST.CREATE k COMPRESSION 1000000",
    ] {
        assert_error(&run(&mut client, line), "OOM");
    }
    assert_eq!(run(&mut client, "DBSIZE"), Reply::Int(0));
}

#[test]
fn probabilistic_capacity_limit_does_not_apply_to_the_aof() {
    // The arrays are never written, so they take address space but no memory.
    let lines = [
        "BF.RESERVE a 0.25 1073741825 NONSCALING",
        "BF.INSERT b CAPACITY 1073741825 ERROR 0.25 NONSCALING ITEMS x",
        "CF.RESERVE c 1073741825",
        "CF.INSERT d CAPACITY 1073741825 ITEMS x",
    ];
    let server = Server::start();
    for line in lines {
        assert!(run(&mut server.client(), line).text().contains("apacity"), "{line}");
    }
    let dir = server.into_dir();
    let encode = |line: &&str| crate::harness::encode_request(&line.split(' ').collect::<Vec<_>>());
    std::fs::write(dir.join("appendonly.aof"), lines.iter().flat_map(encode).collect::<Vec<_>>()).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\n");
    assert_eq!(run(&mut server.client(), "DEL a b c d"), Reply::Int(4));
}

#[test]
fn probabilistic_commands_from_the_aof_may_use_the_lenient_syntax_of_redisbloom() {
    let lines = [
        "BF.INSERT a CAP 1000 ERR 0.001 E 50000 I x",
        "BF.INSERT a NOC ITEM y",
        "BF.INSERT b N ITEMS x",
        "BF.RESERVE c 0.01 10 EXPANSION 50000",
        "CF.INSERT d CAP 64 ITEM x",
        "CF.RESERVE e 1000 MAXITERATIONS 100000 EXPANSION 50000",
        "TDIGEST.CREATE f",
        "TDIGEST.MERGE g 1 f WITH COMPRESSION 50",
    ];
    let dir = TempDir::new();
    let encode = |line: &&str| crate::harness::encode_request(&line.split(' ').collect::<Vec<_>>());
    std::fs::write(dir.join("appendonly.aof"), lines.iter().flat_map(encode).collect::<Vec<_>>()).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\n");
    let mut client = server.client();
    for (line, expected) in [
        ("BF.INFO a CAPACITY", Reply::Int(1000)),
        ("BF.INFO a ITEMS", Reply::Int(2)),
        ("BF.INFO a EXPANSION", Reply::Int(32_768)),
        ("BF.INFO b EXPANSION", Reply::Nil),
        ("CF.MEXISTS d x", Reply::Int(1)),
    ] {
        assert_eq!(run(&mut client, line).list(), [expected], "{line}");
    }
    assert_eq!(run(&mut client, "DBSIZE"), Reply::Int(7));
    assert_error(&run(&mut client, lines[0]), "Unknown argument");
}

#[test]
fn probabilistic_items_that_fail_on_the_master_are_not_added_on_the_replica() {
    let master = start("maxmemory 30mb\ncf-max-expansions 2\n");
    let replica = start_replica(&master, "propagation-error-behavior panic\n");
    let mut writer = master.client();
    create_sketches(&mut writer);
    let items: String = (0..5000).map(|number| format!(" {number}")).collect();
    let mut last_reply = |line: String| run(&mut writer, &line).list().last().cloned().unwrap();
    assert_error(&last_reply(format!("BF.INSERT bf CAPACITY 2000 EXPANSION 32768 ITEMS{items}")), "OOM");
    assert_eq!(last_reply(format!("CF.INSERT limited CAPACITY 64 ITEMS{items}")), Reply::Int(-1));
    assert_error(&last_reply("CMS.INCRBY cms a 1 b 4294967295".into()), "CMS: INCRBY overflow");
    assert_error(&last_reply("TOPK.INCRBY topk a 1 b -1 c 1".into()), "TopK: increment");
    assert_error(&run(&mut writer, "CF.ADD limited a"), "Maximum expansions reached");
    run(&mut writer, "CF.RESERVE cf 2048 EXPANSION 32768");
    assert_error(run(&mut writer, &format!("CF.INSERT cf ITEMS{items}")).list().last().unwrap(), "OOM");
    assert_replica_catches_up(&mut writer, &mut replica.client());
    assert_error(&run(&mut replica.client(), "CF.COMPACT cf"), "READONLY");
}

#[test]
fn probabilistic_merges_check_the_permissions_of_their_sources() {
    let server = Server::start();
    let mut client = server.client();
    create_sketches(&mut client);
    run(&mut client, "CMS.INITBYDIM own:cms 20 3");
    run(&mut client, "ACL SETUSER user on nopass ~own:* +@cms +@tdigest");
    run(&mut client, "ACL SETUSER reader on nopass ~own:* %R~* +@cms +@tdigest");
    let merges = ["CMS.MERGE own:cms 1 cms WEIGHTS 2", "TDIGEST.MERGE own:td 1 td OVERRIDE"];
    run(&mut client, "AUTH user x");
    merges.iter().for_each(|line| assert_error(&run(&mut client, line), "NOPERM"));
    run(&mut client, "AUTH reader x");
    merges.iter().for_each(|line| assert_eq!(run(&mut client, line), status("OK")));
    assert_error(&run(&mut client, "CMS.MERGE cms 1 own:cms"), "NOPERM");
}

#[test]
fn probabilistic_merges_need_all_keys_in_one_slot() {
    let nodes = Server::cluster_nodes(1);
    let mut client = nodes[0].client();
    assert_eq!(run(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383"), status("OK"));
    wait_until("the cluster accepts writes", || run(&mut client, "TDIGEST.CREATE {a}1") == status("OK"));
    assert_eq!(run(&mut client, "TDIGEST.MERGE {a}2 1 {a}1 COMPRESSION 50"), status("OK"));
    assert_error(&run(&mut client, "TDIGEST.MERGE {b}2 1 {a}1"), "CROSSSLOT");
    assert_error(&run(&mut client, "CMS.MERGE {a}3 2 {a}4 {b}4"), "CROSSSLOT");
}
