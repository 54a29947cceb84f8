//! Search and time series queries over a cluster: definitions, permissions, missing nodes and older nodes.
//! `query_model` compares the answers with those of a single server.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::TcpStream;

use nix::sys::signal::Signal;

use super::fixture::{LONG_TIMEOUT, form_from, form_with, is_error, node, slot_of};
use crate::fixtures::nodes::{Cluster, DEFAULT_NODE_TIMEOUT, Node, copy_of};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, Server, binary, status, wait_until};

pub const OPTIONS: &str = "--search-timeout 20000";
pub const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT";
pub const COUNT: &str = "FT.SEARCH i * LIMIT 0 0";

pub fn call(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

pub fn total(count: i64) -> Reply {
    Reply::Array(vec![Reply::Int(count)])
}

/// Writes one document to the first master and one to the last.
pub fn add_documents(cluster: &Cluster) {
    for key in ["d:{b}", "d:{a}"] {
        assert_eq!(cluster.routed(&format!("HSET {key} t word n 7")), Reply::Int(2));
    }
}

/// Writes `count` documents with the hash tag `tag` and different words.
pub fn fill(node: &Node, tag: &str, count: usize) {
    let script = format!("for n = 1, {count} do redis.call('HSET', 'd:{{{tag}}}' .. n, 't', 'word' .. n) end");
    assert_eq!(node.call(&["EVAL", &script, "0"]), Reply::Nil);
}

/// Returns a field of a command's line in INFO commandstats.
pub fn statistic(node: &Node, command: &str, field: &str) -> u64 {
    let info = node.text("INFO commandstats");
    let Some((_, line)) = info.split_once(&format!("cmdstat_{command}:")) else { return 0 };
    line.split([',', '=', '\r']).skip_while(|word| *word != field).nth(1).unwrap().parse().unwrap()
}

pub fn names(node: &Node, command: &str) -> Vec<String> {
    node.run(command).list().iter().map(Reply::text).collect()
}

#[track_caller]
pub fn assert_error(reply: &Reply, part: &str) {
    assert_matches!(reply, Reply::Error(text) if text.contains(part), "{reply:?} does not mention {part}");
}

#[test]
fn definitions_take_effect_on_all_masters_before_the_reply() {
    let cluster = form_with(3, 0, LONG_TIMEOUT, OPTIONS);
    add_documents(&cluster);
    cluster[2].ok(CREATE);
    assert_error(&cluster[1].run(CREATE), "Index already exists");
    cluster[1].ok("FT.ALTER i SCHEMA ADD n NUMERIC");
    cluster[0].ok("FT.SYNUPDATE i group word term");
    cluster[2].ok("FT.CREATE other PREFIX 1 o: SCHEMA t TEXT");
    cluster[1].ok("FT.ALIASADD alias other");
    cluster[2].ok("FT.ALIASUPDATE alias i");
    for node in cluster.running() {
        assert_eq!(node.call(&["FT.SEARCH", "alias", "term @n:[7 7]", "LIMIT", "0", "0"]), total(2));
    }

    // Concurrent changes of one entry must not overwrite each other.
    let mut clients: Vec<Client> = cluster.running().map(Node::client).collect();
    (0..30).for_each(|number| clients[number % 3].send(&["FT.DICTADD", "words", &number.to_string()]));
    (0..30).for_each(|number| assert_eq!(clients[number % 3].reply(), Reply::Int(1)));
    assert_eq!(cluster[1].run("FT.DICTDEL words 0 absent"), Reply::Int(1));
    assert!(cluster.running().all(|node| names(node, "FT.DICTDUMP words").len() == 29));

    cluster[1].ok("FT.DROPINDEX alias DD");
    assert!(cluster.running().all(|node| names(node, "FT._LIST") == ["other"] && node.run("DBSIZE") == Reply::Int(0)));
    cluster[2].ok("FLUSHALL");
    cluster[2].ok("FT.CREATE other SCHEMA again TAG");
    cluster[2].ok("FLUSHALL");
    cluster.wait("the flush drops the index everywhere", || cluster.running().all(|n| names(n, "FT._LIST").is_empty()));
}

#[test]
#[ignore = "slow"]
fn master_that_was_down_or_joins_later_catches_up() {
    for persistence in ["--appendonly yes", "--appendonly yes --aof-use-rdb-preamble no"] {
        let mut cluster = form_with(2, 0, LONG_TIMEOUT, &format!("{OPTIONS} {persistence}"));
        add_documents(&cluster);
        cluster[0].ok("FT.CREATE dropped SCHEMA t TEXT");
        cluster[0].ok("FT.CREATE i PREFIX 1 x: SCHEMA a TEXT b TEXT c TEXT");
        let absent = cluster[0].id();
        cluster[0].stop();
        cluster.wait("the link is down", || cluster[1].column_of(&absent, 7) == "disconnected");
        ["FT.DROPINDEX dropped", "FT.DROPINDEX i", CREATE].iter().for_each(|command| cluster[1].ok(command));
        // The versions must outlast a rewrite and a restart, or the older and longer definition would win.
        cluster[1].run("BGREWRITEAOF");
        cluster.wait("the rewrite ends", || cluster[1].client().info("aof_rewrite_in_progress") == "0");
        cluster[1].stop();
        cluster[1].start();
        cluster[0].start();
        cluster.join(node(LONG_TIMEOUT).with(OPTIONS));
        cluster.wait("all masters agree", || {
            cluster.running().all(|node| names(node, "FT._LIST") == ["i"] && node.run(COUNT) == total(2))
        });
    }
}

/// Runs `check` right after `create`, until the second master has once made `command` wait for its scan.
fn check_during_scan(cluster: &Cluster, create: &str, command: &str, check: impl Fn()) {
    wait_until("a query to arrive during the scan", || {
        cluster[0].ok(create);
        check();
        cluster[0].ok("FT.DROPINDEX i");
        statistic(&cluster[1], command, "failed_calls") > 0
    });
}

#[test]
fn query_waits_for_the_scan_of_every_master_and_expands_patterns_completely() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    fill(&cluster[0], "b", 300);
    fill(&cluster[1], "a", 2000);
    check_during_scan(&cluster, CREATE, "ft.search", || {
        assert_eq!(cluster[0].run("FT.SEARCH i word* LIMIT 0 0 TIMEOUT 50000"), total(2300));
        assert_eq!(cluster[0].run("FT.SEARCH i *ord* LIMIT 0 1 TIMEOUT 50000").list()[0], Reply::Int(2300));
    });
}

#[test]
fn hybrid_query_and_tag_values_wait_for_the_scan_of_another_master() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    fill(&cluster[1], "a", 2000);
    for number in 0..10 {
        cluster[1].run(&format!("HSET d:{{a}}{number}x t rare g tag{number} v {number}a"));
    }
    let create = format!("{CREATE} g TAG v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2");
    check_during_scan(&cluster, &create, "ft.tagvals", || assert_eq!(names(&cluster[0], "FT.TAGVALS i g").len(), 10));
    check_during_scan(&cluster, &create, "ft.hybrid", || {
        let reply = cluster[0].run("FT.HYBRID i SEARCH rare VSIM @v $q PARAMS 2 q aa");
        assert_eq!(reply.list()[1], Reply::Int(10), "{reply:?}");
    });
}

#[test]
fn patterns_of_many_words_give_the_scores_of_one_server() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    let server = Server::with_config("search-timeout 20000\n");
    let single = &mut server.client();
    let create = format!("{CREATE} g TAG n NUMERIC");
    cluster[0].ok(&create);
    call(single, &create);
    for n in 0..60 {
        let list = |name, count| (0..60).map(|at| format!("{name}{},", (n * 37 + at) % count)).collect::<String>();
        let command = format!("HSET d:{n} t {}{} g {} n {n}", list("word", 2000), list("term", 700), list("tag", 1900));
        assert_eq!(cluster.routed(&command), call(single, &command));
    }
    for pattern in ["word*", "@g:{tag*}", "-word1*", "~word1* term*", "(word1* | -@g:{tag1*})", "-(term* -word1*)"] {
        for scorer in ["BM25STD", "BM25STD.NORM", "DOCSCORE"] {
            let query = format!("{pattern} @n:[24 30]");
            let command = ["FT.SEARCH", "i", &query, "SCORER", scorer, "WITHSCORES", "HIGHLIGHT", "DIALECT", "2"];
            assert_eq!(cluster[0].call(&command), single.call(&command), "{query} {scorer}");
        }
    }
}

#[test]
fn optional_pattern_of_many_words_still_restricts_the_order() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    for n in 0..300 {
        let text = if n % 10 == 0 { format!("red,word{n}") } else { format!("word{n},big,old,red") };
        cluster[1].run(&format!("HSET d:{{a}}{n} t {text}"));
    }
    for proximity in [&["INORDER"][..], &["SLOP", "0"]] {
        let reply = cluster[0].call(&[&["FT.SEARCH", "i", "red ~word*", "DIALECT", "2"], proximity].concat());
        assert_eq!(reply.list()[0], Reply::Int(30), "{proximity:?}");
    }
}

#[test]
fn pattern_finds_a_document_that_changes_between_the_steps_of_the_query() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(&format!("{CREATE} g TAG"));
    fill(&cluster[1], "a", 300);
    let (reader, writer) = (&mut cluster[0].client(), &mut cluster[1].client());
    call(writer, "HSET d:{a} t word1 g mine");
    for _ in 0..30 {
        reader.send(&["FT.SEARCH", "i", "word* @g:{mine}", "NOCONTENT"]);
        for n in 1..=30 {
            call(writer, &format!("HSET d:{{a}} t word{n}"));
        }
        assert_eq!(reader.reply().list()[0], Reply::Int(1));
    }
}

#[test]
fn queries_that_wait_for_a_scan_do_not_delay_those_of_other_indexes() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok("FT.CREATE other PREFIX 1 o: SCHEMA t TEXT");
    let script = "for n = 1, 5000 do redis.call('HSET', 'd:{a}' .. n, 'v', redis.sha1hex(n)) end";
    assert_eq!(cluster[1].call(&["EVAL", script, "0"]), Reply::Nil);
    // The scan of this field takes far longer than the rest of the test.
    cluster[0].ok(&format!("{CREATE} v VECTOR HNSW 10 TYPE INT8 DIM 40 DISTANCE_METRIC L2 M 512 EF_CONSTRUCTION 4096"));
    assert_error(&cluster[0].run("FT.AGGREGATE i * TIMEOUT 20"), "still indexing");

    let mut waiters: Vec<Client> = (0..70).map(|_| cluster[0].client()).collect();
    waiters.iter_mut().for_each(|client| client.send(&["FT.SEARCH", "i", "*"]));
    cluster.wait("the queries wait", || cluster[0].client().info("blocked_clients") == "70");
    assert_eq!(cluster[0].run("FT.SEARCH other * LIMIT 0 0"), total(0));
    assert_eq!(cluster[0].client().info("blocked_clients"), "70");
    cluster[0].ok("FT.DROPINDEX i");
    waiters.iter_mut().for_each(|client| assert_error(&client.reply(), "no such index"));
}

#[test]
fn query_after_alter_waits_for_a_master_only_if_it_names_a_new_field() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    let script =
        "for n = 1, 5000 do redis.call('HSET', 'd:{a}' .. n, 't', 'old', 'u', 'new', 'v', redis.sha1hex(n)) end";
    assert_eq!(cluster[1].call(&["EVAL", script, "0"]), Reply::Nil);
    // The scan of the vectors takes far longer than the rest of the test.
    cluster[0].ok(
        "FT.ALTER i SCHEMA ADD u TEXT v VECTOR HNSW 10 TYPE INT8 DIM 40 DISTANCE_METRIC L2 M 512 EF_CONSTRUCTION 4096",
    );
    assert_eq!(cluster[0].run("FT.SEARCH i old LIMIT 0 0"), total(5000));
    assert_eq!(cluster[0].run("FT.SEARCH i new|ne*"), total(0));
    assert_error(&cluster[0].run("FT.AGGREGATE i @u:new TIMEOUT 20"), "still indexing");
}

/// Otherwise the replica would take all new fields but the last one for complete during the scan.
#[test]
fn replica_of_another_master_gets_new_fields_in_one_transaction() {
    let cluster = form_with(2, 2, LONG_TIMEOUT, OPTIONS);
    let replica = &cluster[3];
    cluster[0].ok(CREATE);
    wait_until("the index", || replica.run("FT._LIST").list().len() == 1);
    replica.ok("CONFIG RESETSTAT");
    cluster[0].ok("FT.ALTER i SCHEMA ADD u TEXT v TEXT");
    wait_until("the transaction", || replica.run("INFO commandstats").text().contains("cmdstat_exec:calls=1,"));
}

#[test]
fn promoted_replica_keeps_the_versions_of_its_master() {
    let mut cluster = form_with(2, 1, LONG_TIMEOUT, &format!("{OPTIONS} --appendonly yes"));
    cluster[1].ok(CREATE);
    let absent = cluster[1].id();
    cluster[1].stop();
    cluster.wait("the link is down", || cluster[0].column_of(&absent, 7) == "disconnected");
    cluster[0].ok("FT.DROPINDEX i");
    cluster.wait_replicated(0, 2);
    cluster[0].kill();
    cluster[2].ok("CLUSTER FAILOVER TAKEOVER");
    cluster[1].start();
    cluster.wait("the index is dropped", || cluster.running().all(|node| names(node, "FT._LIST").is_empty()));
}

#[test]
fn node_from_another_cluster_does_not_drop_an_index() {
    let (mut cluster, mut other) = (form_with(1, 0, LONG_TIMEOUT, OPTIONS), form_with(1, 0, LONG_TIMEOUT, OPTIONS));
    cluster[0].ok(CREATE);
    [CREATE, "FLUSHALL", "CLUSTER RESET HARD"].iter().for_each(|command| other[0].ok(command));
    cluster.0.append(&mut other.0);
    cluster[0].ok(&format!("CLUSTER MEET 127.0.0.1 {}", cluster[1].port));
    cluster.wait("the index spreads", || cluster.running().all(|node| names(node, "FT._LIST") == ["i"]));
}

#[test]
fn empty_node_that_joins_does_not_replace_a_definition_of_unknown_age() {
    // A node without slots and peers discards its versions, as if its definitions came from an older release.
    let mut nodes = [node(LONG_TIMEOUT), node(LONG_TIMEOUT)];
    nodes.iter_mut().for_each(Node::start);
    nodes[0].ok(CREATE);
    nodes[1].ok("FT.CREATE i PREFIX 1 other: SCHEMA a TEXT b TEXT c TEXT");
    nodes[1].ok("FT.CREATE stray SCHEMA t TEXT");
    nodes.iter().for_each(|node| node.ok("CLUSTER RESET"));
    nodes[0].ok("CLUSTER ADDSLOTSRANGE 0 16383");
    nodes[0].ok(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[1].port));
    let cluster = Cluster(nodes.into());
    let has_field = |node: &Node| !matches!(node.run("FT.EXPLAIN i @t:x DIALECT 2"), Reply::Error(_));
    cluster.wait("the definition of the cluster spreads", || cluster.running().all(has_field));
    assert_eq!(names(&cluster[0], "FT._LIST"), ["i"]);
}

#[test]
#[ignore = "slow"]
fn masters_agree_on_an_alias_that_both_have_added_and_on_a_flush_after_many_drops() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    add_documents(&cluster);
    cluster[0].ok(CREATE);
    cluster[0].ok("FT.CREATE j PREFIX 1 none: SCHEMA t TEXT");
    for (node, index) in cluster.running().zip(["i", "j"]) {
        node.run(&format!("EVAL return(redis.pcall('FT.ALIASADD','x','{index}')) 0"));
    }
    let count = |node: usize| cluster[node].run("FT.SEARCH x * LIMIT 0 0");
    cluster.wait("the alias has one meaning", || count(0) == count(1) && !is_error(&count(0), "TRYAGAIN"));

    let script = "for n = 1, 1030 do redis.call('FT.DICTADD', n, 'x') redis.call('FT.DICTDEL', n, 'x') end";
    assert_eq!(cluster[1].call(&["EVAL", script, "0"]), Reply::Nil);
    cluster[1].client().wait_server_ms(2);
    assert_eq!(cluster[0].run("DEL d:{b}"), Reply::Int(1));
    cluster[1].ok("FLUSHALL");
    cluster.wait("the flush drops the indexes", || cluster.running().all(|node| names(node, "FT._LIST").is_empty()));
}

#[test]
#[ignore = "slow"]
fn query_fails_while_a_master_cannot_index_its_keys_or_its_slots_have_no_owner() {
    let mut cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    fill(&cluster[1], "a", 20000);
    cluster[1].ok("CONFIG SET maxmemory 1");
    cluster[0].ok(CREATE);
    cluster.wait("the query fails", || is_error(&cluster[0].run(COUNT), "OOM"));
    cluster[1].ok("CONFIG SET maxmemory 0");
    cluster.wait("indexing ends", || cluster[0].run(COUNT) == total(20000));

    // go-redis sends FT.CURSOR to the owner of the slot of the cursor's id.
    for _ in 0..8 {
        let reply = cluster[0].run("FT.AGGREGATE i word1|word2 WITHCURSOR COUNT 1");
        let Reply::Int(id) = reply.list()[1] else { panic!("{reply:?}") };
        assert_eq!(cluster[0].owner_of(slot_of(&id.to_string())), Some(cluster[0].id()));
    }

    let lost = cluster[1].id();
    cluster[1].kill();
    cluster[0].ok(&format!("CLUSTER FORGET {lost}"));
    cluster.wait("the cluster is down", || cluster[0].cluster_info("cluster_state") == "fail");
    for command in [COUNT, "TS.QUERYINDEX a=b", "FT.ALIASADD x i"] {
        assert!(is_error(&cluster[0].run(command), "CLUSTERDOWN"), "{command}");
    }
}

#[test]
fn only_an_index_with_a_hash_tag_can_be_queried_in_a_transaction_or_script() {
    let mut cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    add_documents(&cluster);
    cluster[0].ok(CREATE);
    cluster[0].ok("FT.CREATE {b} PREFIX 1 d:{b} SCHEMA t TEXT");
    let script = |index: &str| format!("EVAL return(redis.call('FT.SEARCH','{index}','*','LIMIT',0,0)) 0");
    assert_error(&cluster[0].run(&script("i")), "needs other cluster nodes");
    assert_error(&cluster[1].run(&script("{b}")), "needs other cluster nodes");
    assert_eq!(cluster[0].run(&script("{b}")), total(1));
    assert_eq!(cluster[1].run("FT.SEARCH {b} * LIMIT 0 0"), total(1));

    let client = &mut cluster[1].client();
    ["MULTI", "TS.QUERYINDEX a=b", "FT.CREATE late SCHEMA t TEXT"].iter().for_each(|command| _ = call(client, command));
    let replies = call(client, "EXEC");
    assert_error(&replies.list()[0], "needs other cluster nodes");
    cluster.wait("the index spreads", || names(&cluster[0], "FT._LIST").contains(&"late".to_owned()));

    cluster[1].kill();
    assert_eq!(cluster[0].run("FT.SEARCH {b} * LIMIT 0 0"), total(1));
    assert!(is_error(&cluster[0].run(COUNT), "CLUSTERDOWN"));
}

#[test]
fn query_waits_for_a_frozen_master_despite_a_pause_or_a_half_closed_connection() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    add_documents(&cluster);
    cluster[0].ok(CREATE);
    cluster[1].signal(Signal::SIGSTOP);
    let (patient, half_closed) = (&mut cluster[0].client(), &mut cluster[0].client());
    patient.send(&["FT.SEARCH", "i", "*", "LIMIT", "0", "0"]);
    (0..2).for_each(|_| half_closed.send(&["FT.SEARCH", "i", "*", "LIMIT", "0", "0"]));
    half_closed.half_close();
    cluster[0].ok("CLIENT PAUSE 600000 WRITE");
    wait_until("the queries to wait", || cluster[0].client().info("blocked_clients") == "2");
    cluster[1].signal(Signal::SIGCONT);
    assert_eq!(patient.reply(), total(2));
    assert_eq!(half_closed.read_until_closed(), b"*1\r\n:2\r\n".repeat(2));
}

#[test]
fn query_fails_at_the_node_timeout_if_a_master_is_frozen() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    cluster[1].signal(Signal::SIGSTOP);
    cluster[0].ok("CLIENT PAUSE 600000 WRITE");
    // The query keeps the short limit. The longer one keeps the cluster bus from ending the query first.
    let client = &mut cluster[0].client();
    client.send(&["CONFIG", "SET", "cluster-node-timeout", "3000"]);
    client.send(&["FT.SEARCH", "i", "*", "TIMEOUT", "50"]);
    wait_until("the query to wait", || cluster[0].client().info("blocked_clients") == "1");
    cluster[0].ok("CONFIG SET cluster-node-timeout 30000");
    assert_eq!(client.reply(), status("OK"));
    assert_error(&client.reply(), "Timeout limit was reached");
}

#[test]
fn flush_drops_an_index_only_when_it_has_reached_every_master_with_keys() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    for first in [0, 1] {
        cluster[first].ok(CREATE);
        add_documents(&cluster);
        [first, 1 - first].into_iter().for_each(|node| cluster[node].ok("FLUSHALL"));
        assert!(cluster.running().all(|node| names(node, "FT._LIST").is_empty()));
    }
    [CREATE, "FT.ALIASADD x i"].iter().for_each(|command| cluster[0].ok(command));
    add_documents(&cluster);
    cluster[0].ok("FLUSHALL");
    cluster.wait("the index returns", || cluster[0].run("FT.SEARCH x * LIMIT 0 0") == total(1));
    fill(&cluster[0], "b", 1);
    cluster[1].ok("FLUSHALL");
    cluster.wait("the index is dropped", || cluster.running().all(|node| names(node, "FT._LIST").is_empty()));
}

#[test]
#[ignore = "slow"]
fn index_can_be_created_right_after_a_slow_flush_of_all_masters() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    for first in [0, 1] {
        add_documents(&cluster);
        cluster[first].ok("FLUSHALL");
        cluster.wait("the index returns", || cluster[first].run(COUNT) == total(1));
        cluster[1 - first].ok("FLUSHALL");
        cluster[first].ok(CREATE);
    }
}

#[test]
#[ignore = "slow"]
fn restored_shard_brings_back_the_index_that_its_flush_has_dropped() {
    let mut cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    fill(&cluster[1], "a", 3);
    [CREATE, "SAVE"].iter().for_each(|command| cluster[1].ok(command));
    cluster[1].stop();
    let backup = copy_of(cluster[1].dir());
    cluster[1].start();
    cluster.wait("the master is back", || cluster[0].run(COUNT) == total(3));
    cluster[1].ok("FLUSHALL");
    cluster.wait("the empty master drops the index", || names(&cluster[0], "FT._LIST").is_empty());
    cluster[1].stop();
    cluster[1].restore(&backup);
    cluster[1].start();
    cluster.wait("the index returns", || cluster.running().all(|node| node.run(COUNT) == total(3)));
}

#[test]
fn alter_with_skipinitialscan_has_the_same_effect_on_all_masters() {
    for (masters, found) in [(1, 0), (2, 2)] {
        let cluster = form_with(masters, 0, LONG_TIMEOUT, OPTIONS);
        add_documents(&cluster);
        [CREATE, "FT.ALTER i SKIPINITIALSCAN SCHEMA ADD n TAG"].iter().for_each(|command| cluster[0].ok(command));
        assert_eq!(cluster[0].run("FT.SEARCH i @n:{7} LIMIT 0 0"), total(found));
    }
}

#[test]
fn new_index_hides_an_alias_only_if_its_user_may_delete_the_alias() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    [CREATE, "FT.ALIASADD x i"].iter().for_each(|command| cluster[0].ok(command));
    let create = "FT.CREATE x PREFIX 1 own: SCHEMA t TEXT";
    for rules in ["~own:* +@all", "~* +@all -ft.aliasdel"] {
        cluster.running().for_each(|node| node.ok(&format!("ACL SETUSER u reset on >secret {rules}")));
        let client = &mut cluster[1].client();
        assert_eq!(call(client, "AUTH u secret"), status("OK"));
        assert!(is_error(&call(client, create), "NOPERM"), "{rules}");
    }
    cluster[1].ok(create);
}

#[test]
fn new_index_needs_permission_for_its_prefixes_on_the_node_that_receives_it() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    // Each node has the stricter rules once, so that one of the rounds has a leader that would allow the command.
    for (strict, lenient) in [(0, 1), (1, 0)] {
        cluster[strict].ok("ACL SETUSER u reset on >secret ~own:* +@all");
        cluster[lenient].ok("ACL SETUSER u reset on >secret ~* +@all");
        let client = &mut cluster[strict].client();
        assert_eq!(call(client, "AUTH u secret"), status("OK"));
        assert!(is_error(&call(client, CREATE), "NOPERM"));
        assert_eq!(call(client, &format!("FT.CREATE own{strict} PREFIX 1 own: SCHEMA t TEXT")), status("OK"));
    }
    cluster.running().for_each(|node| assert_eq!(node.run("FT._LIST").list().len(), 2));
}

#[test]
fn every_master_checks_the_user_over_tls() {
    let cluster = Cluster::over_tls(vec![binary(); 2], 2, DEFAULT_NODE_TIMEOUT);
    add_documents(&cluster);
    for (node, password) in cluster.running().zip(["secret", "different"]) {
        node.ok("CONFIG SET search-timeout 20000");
        node.ok(&format!("ACL SETUSER u on >{password} ~d:* +@all"));
    }
    cluster[0].ok(CREATE);
    let client = &mut cluster[0].client();
    assert_eq!(call(client, "AUTH u secret"), status("OK"));
    assert!(is_error(&call(client, COUNT), "NOPERM"));
    cluster[1].ok("ACL SETUSER u resetpass >secret");
    assert_eq!(call(client, COUNT), total(2));
    for rules in ["resetkeys ~other:*", "-ft.search", "resetpass", "off"] {
        cluster[1].ok(&format!("ACL SETUSER u reset on >secret ~d:* +@all {rules}"));
        assert!(is_error(&call(client, COUNT), "NOPERM"), "{rules}");
    }
    cluster[1].ok("ACL SETUSER u reset on >different >secret %R~d:* +@all");
    assert_eq!(call(client, COUNT), total(2));
    assert!(is_error(&call(client, "FT.DROPINDEX i DD"), "NOPERM"));
    assert_eq!(cluster[1].run("DBSIZE"), Reply::Int(1));

    // A client without a password has no more rights through one node than it has directly.
    cluster[1].ok("CONFIG SET requirepass secret");
    assert!(is_error(&cluster[0].run(COUNT), "NOPERM"));
}

#[test]
fn malformed_message_closes_only_its_connection() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    for frame in [&b"\xff\xff\xff\xff"[..], b"\x01\0\0\0\x09", b"\x03\0\0\0\0ab"] {
        let mut stream = TcpStream::connect(("127.0.0.1", cluster[1].port + 10_000)).unwrap();
        stream.write_all(&[b"RSq1", frame].concat()).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
    assert_eq!(cluster[0].run(COUNT), total(0));
}

#[test]
fn master_that_runs_redis_is_named_and_the_directive_keeps_the_local_series() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let cluster = form_from(vec![node(LONG_TIMEOUT), Node::new(redis)], 2);
    cluster[0].ok("TS.CREATE {b} LABELS a b");
    assert_error(&cluster[0].run(CREATE), &cluster[1].address());
    assert_error(&cluster[0].run("TS.QUERYINDEX a=b"), &cluster[1].address());
    assert_eq!(cluster[0].run("FT.DICTADD words a"), Reply::Int(1));
    cluster[0].ok("CONFIG SET ts-query-scope node");
    assert_eq!(names(&cluster[0], "TS.QUERYINDEX a=b"), ["{b}"]);
    assert!(cluster.is_writable());
}

const VECTOR_FIELD: &str = "v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
const HYBRID: &str = "FT.HYBRID i SEARCH word VSIM @v $q LOAD 1 @v PARAMS 2 q aa";

#[test]
fn hybrid_query_applies_the_acl_rules_of_every_master_and_needs_all_masters() {
    let mut cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(&format!("{CREATE} {VECTOR_FIELD}"));
    cluster[0].ok("FT.ADD i d:{b} 1 FIELDS t word v zz");
    cluster[1].ok("FT.ADD i d:{a} 1 FIELDS t word v ab");
    assert_error(&cluster[0].run("FT.ADD i d:{a} 1 FIELDS t word"), "MOVED");
    assert_error(&cluster[0].run("FT.MGET i d:{b} d:{a}"), "CROSSSLOT");

    cluster.running().for_each(|node| node.ok("ACL SETUSER u on >secret %R~d:* +ft.hybrid"));
    let client = &mut cluster[0].client();
    assert_eq!(call(client, "AUTH u secret"), status("OK"));
    let vectors: Vec<_> = call(client, HYBRID).list()[3].list().iter().map(|row| row.list()[1].text()).collect();
    assert_eq!(vectors, ["ab", "zz"]);
    for rules in ["resetkeys ~d:1*", "~* -ft.hybrid"] {
        cluster[1].ok(&format!("ACL SETUSER u {rules}"));
        assert_error(&call(client, HYBRID), "NOPERM");
    }
    cluster[1].kill();
    assert_error(&cluster[0].run(HYBRID), "CLUSTERDOWN");
}

#[test]
fn hybrid_query_names_the_master_that_lacks_the_command() {
    // In older releases, FT.HYBRID has the same handler as FT.SPELLCHECK.
    let older = node(LONG_TIMEOUT).with("--rename-command FT.HYBRID unused --rename-command FT.SPELLCHECK FT.HYBRID");
    let cluster = form_from(vec![node(LONG_TIMEOUT).with(OPTIONS), older], 2);
    cluster[0].ok(&format!("{CREATE} {VECTOR_FIELD}"));
    add_documents(&cluster);
    assert_error(&cluster[0].run(HYBRID), &format!("{} does not support this command", cluster[1].address()));
    assert_eq!(cluster[0].run(COUNT), total(2));
}
