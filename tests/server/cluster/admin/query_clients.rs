//! Search commands that client libraries send to any node or to all nodes, and what commands cost in a cluster.

use super::fixture::{LONG_TIMEOUT, form_with, is_error, node, open_slot, slot_of};
use super::queries::{COUNT, CREATE, OPTIONS, add_documents, assert_error, call, fill, names, total};
use crate::fixtures::nodes::Node;
use crate::harness::{Client, Reply, status};

#[test]
#[ignore = "slow"]
fn jedis_can_send_each_index_command_to_every_node_once() {
    for masters in [1, 2] {
        let cluster = form_with(masters, 1, LONG_TIMEOUT, OPTIONS);
        let mut clients: Vec<Client> = cluster.running().map(Node::client).collect();
        clients.iter_mut().for_each(|client| _ = call(client, "CLIENT SETINFO LIB-NAME jedis"));
        for _ in 0..clients.len() {
            add_documents(&cluster);
            for command in
                [CREATE, "FT.ALTER i SCHEMA ADD n NUMERIC", "FT.ALIASADD x i", "FT.ALIASDEL x", "FT.DROPINDEX i DD"]
            {
                clients.iter_mut().for_each(|client| assert_eq!(call(client, command), status("OK"), "{command}"));
                cluster.wait_replicated(0, masters);
                assert!(clients.iter_mut().all(|client| matches!(call(client, command), Reply::Error(_))), "{command}");
            }
            assert!(cluster.running().all(|node| node.run("DBSIZE") == Reply::Int(0)));
            clients.rotate_left(1);
        }
        // A command whose effect has been undone is no repeat.
        for (at, command) in [(0, CREATE), (0, "FT.DROPINDEX i"), (1, CREATE)] {
            assert_eq!(call(&mut clients[at], command), status("OK"));
        }
        assert_eq!(names(&cluster[0], "FT._LIST"), ["i"]);
    }
}

#[test]
fn replica_forwards_index_commands_except_in_a_transaction_or_script() {
    let cluster = form_with(2, 1, LONG_TIMEOUT, OPTIONS);
    cluster[2].ok(CREATE);
    assert!((0..2).all(|master| names(&cluster[master], "FT._LIST") == ["i"]));
    assert_error(&cluster[2].run("EVAL return(redis.call('FT.DROPINDEX','i')) 0"), "READONLY");
    let client = &mut cluster[2].client();
    call(client, "MULTI");
    assert!(is_error(&call(client, "FT.DROPINDEX i"), "READONLY"));
}

#[test]
#[ignore = "slow"]
fn any_node_reads_and_deletes_a_cursor() {
    let cluster = form_with(2, 1, LONG_TIMEOUT, OPTIONS);
    fill(&cluster[0], "b", 10);
    fill(&cluster[1], "a", 10);
    cluster[0].ok(CREATE);
    cluster.wait_replicated(0, 2);
    let id_of = |reply: &Reply| if let Reply::Int(id) = reply.list()[1] { id } else { panic!("{reply:?}") };
    for (owner, steps) in [(0, ""), (2, ""), (1, " SORTBY 1 @__key MAX 100")] {
        let query = format!("FT.AGGREGATE i * LOAD 2 @__key @t{steps}");
        let open = || cluster[owner].run(&format!("{query} WITHCURSOR COUNT 2"));
        let (mut reply, mut rows) = (open(), Vec::new());
        for reader in (0..3).cycle() {
            rows.extend_from_slice(&reply.list()[0].list()[1..]);
            if id_of(&reply) == 0 {
                break;
            }
            reply = cluster[reader].run(&format!("FT.CURSOR READ i {} COUNT 3", id_of(&reply)));
        }
        assert_eq!(rows, cluster[owner].run(&query).list()[1..]);

        let id = id_of(&open());
        cluster[(owner + 1) % 3].ok(&format!("FT.CURSOR DEL i {id}"));
        cluster
            .running()
            .for_each(|node| assert_error(&node.run(&format!("FT.CURSOR READ i {id}")), "Cursor not found"));
    }
}

#[test]
fn replica_of_the_only_shard_asks_its_master_until_its_first_sync() {
    let mut cluster = form_with(1, 0, LONG_TIMEOUT, &format!("{OPTIONS} --repl-diskless-sync-delay 1000"));
    add_documents(&cluster);
    cluster[0].ok(CREATE);
    cluster.join(node(LONG_TIMEOUT).with(OPTIONS));
    cluster.wait("the index spreads", || cluster[1].run(COUNT) == total(2));
    cluster[1].ok(&format!("CLUSTER REPLICATE {}", cluster[0].id()));
    assert_eq!(cluster[1].run(COUNT), total(2));
    assert_eq!(cluster[1].run("DBSIZE"), Reply::Int(0));
}

/// Returns the fewest bytes that the main thread of `node` allocates during one of 20 calls of `run`. The minimum leaves
/// out the node's periodic work.
fn least_cost(node: &Node, mut run: impl FnMut(usize)) -> i64 {
    let mut client = node.client();
    let mut allocated = || match call(&mut client, "DEBUG MALLCTL thread.allocated") {
        Reply::Int(bytes) => bytes,
        other => panic!("{other:?}"),
    };
    let cost = |number| {
        let before = allocated();
        run(number);
        allocated() - before
    };
    (0..20).map(cost).min().unwrap()
}

/// A unit test of `index::slots` counts the visits that allocate nothing.
#[test]
#[ignore = "slow"]
fn open_slot_does_not_make_a_query_visit_all_documents() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    fill(&cluster[1], "a", 30_000);
    let cost = || least_cost(&cluster[1], |_| assert_eq!(cluster[0].run("FT.SEARCH i word7").list().len(), 3));
    let before = cost();
    open_slot(slot_of("b"), &cluster[0], &cluster[1]);
    let during = cost();
    assert!(during < 5 * before, "{before} bytes, then {during}");
}

#[test]
#[ignore = "slow"]
fn change_of_a_long_word_list_costs_the_same_and_reaches_all_nodes() {
    let cluster = form_with(2, 2, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    let words = (0..5000).map(|number| format!("w{number}")).collect::<Vec<_>>().join(" ");
    for (name, target, dump) in [("ft.synupdate", "i group", "FT.SYNDUMP i"), ("ft.dictadd", "d", "FT.DICTDUMP d")] {
        let add =
            |words: &str| assert!(!matches!(cluster[1].run(&format!("{name} {target} {words}")), Reply::Error(_)));
        let costs = |prefix| [0, 1].map(|at| least_cost(&cluster[at], |number| add(&format!("{prefix}{at}x{number}"))));
        let short = costs("a");
        add(&words);
        let long = costs("b");
        assert!((0..2).all(|at| long[at] < 2 * short[at]), "{name}: {short:?} bytes, then {long:?}");

        // The second master misses this change, so it needs the whole list with the next one.
        cluster[0].run(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {name} {target} missed"));
        add("last");
        assert_eq!(cluster[1].run(dump), cluster[0].run(dump));
        cluster.wait("the replicas agree", || cluster.running().all(|node| node.run(dump) == cluster[0].run(dump)));
    }
    assert!(cluster.running().all(|node| node.run(COUNT) == total(0)));
}

#[test]
#[ignore = "slow"]
fn large_answer_is_not_copied_many_times() {
    const BYTES: u64 = 50_000_000;
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    let script = "for n = 1, 2500 do redis.call('HSET', ARGV[1] .. n, 'body', string.rep('x', 10000)) end";
    for (node, prefix) in cluster.running().zip(["d:{b}", "d:{a}"]) {
        assert_eq!(node.call(&["EVAL", script, "0", prefix]), Reply::Nil);
    }
    let path = format!("/proc/{}/status", cluster[0].client().info("process_id"));
    let peak = || {
        let status = std::fs::read_to_string(&path).unwrap();
        1024 * status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse::<u64>().unwrap()
    };
    let before = peak();
    assert_eq!(cluster[0].run("FT.SEARCH i * LIMIT 0 5000").list().len(), 10_001);
    assert!(peak() - before < 5 * BYTES / 2, "{before} bytes, then {}", peak());
}
