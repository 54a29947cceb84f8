//! Clusters with several databases (`cluster-databases`), and CLUSTER FLUSHSLOT.

use super::fixture::{LONG_TIMEOUT, cli, form_from, form_with, is_error, node, open_slot, slot_of, tool};
use crate::fixtures::nodes::Node;
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, bulk, error, status};

const FOUR: &str = "--cluster-databases 4";

fn run(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

/// Returns a client of `node` that has selected `db`.
#[track_caller]
fn in_db(node: &Node, db: u32) -> Client {
    let mut client = node.client();
    assert_eq!(run(&mut client, &format!("SELECT {db}")), status("OK"));
    client
}

/// Runs the commands in a transaction, and returns the reply to EXEC.
#[track_caller]
fn transaction(client: &mut Client, commands: &[&str]) -> Reply {
    run(client, "MULTI");
    commands.iter().for_each(|command| assert_eq!(run(client, command), status("QUEUED"), "{command}"));
    run(client, "EXEC")
}

#[test]
fn cluster_databases_are_separate_replicated_and_persisted() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--cluster-databases 20 --appendonly yes");
    let (mut client, slot) = (in_db(&cluster[0], 19), slot_of("b"));
    for (command, expected) in [
        ("MSET {b}1 v {b}2 v", status("OK")),
        ("MOVE {b}1 2", Reply::Int(1)),
        ("COPY {b}2 {b}3 DB 2", Reply::Int(1)),
        ("SELECT 20", error("ERR DB index is out of range")),
        ("SWAPDB 1 2", error("ERR SWAPDB is not allowed in cluster mode")),
        (&format!("CLUSTER COUNTKEYSINSLOT {slot}"), Reply::Int(1)),
        (&format!("CLUSTER GETKEYSINSLOT {slot} 9"), Reply::Array(vec![bulk("{b}2")])),
        ("CLUSTER RESET", error("ERR CLUSTER RESET can't be called with master nodes containing keys")),
    ] {
        assert_eq!(run(&mut client, command), expected, "{command}");
    }
    let stats = cluster[0].run(&format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}"));
    assert_eq!(stats.list()[0].list()[1].list()[1], Reply::Int(3));
    let digest = cluster[0].run("DEBUG DIGEST");
    cluster.wait_replicated(0, 1);
    assert_eq!(cluster[1].run("DEBUG DIGEST"), digest);
    cluster[0].restart();
    assert_eq!(cluster[0].run("DEBUG DIGEST"), digest);
}

#[test]
fn cluster_databases_are_routed_separately_while_a_slot_migrates() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, FOUR);
    let mut client = in_db(&cluster[0], 3);
    run(&mut client, "SET b v");
    assert_eq!(run(&mut client, "MOVE b 4"), error("ERR DB index is out of range"));
    open_slot(slot_of("b"), &cluster[0], &cluster[1]);
    assert_eq!(run(&mut client, "GET b"), bulk("v"));
    assert!(is_error(&cluster[0].run("GET b"), "ASK"));
    assert!(is_error(&run(&mut client, "MOVE b 1"), "TRYAGAIN"));
    assert!(is_error(&cluster[1].run("MOVE b 1"), "TRYAGAIN"));
    assert!(is_error(&run(&mut client, "COPY b b DB 1"), "TRYAGAIN"));
    assert!(is_error(&transaction(&mut client, &["GET b", "SELECT 1", "GET b"]), "TRYAGAIN"));
    assert!(is_error(&transaction(&mut client, &["SELECT 1", "SET b w"]), "ASK"));
    let served = transaction(&mut cluster[0].client(), &["SELECT 3", "GET b"]);
    assert_eq!(served, Reply::Array(vec![status("OK"), bulk("v")]));
    let script = "redis.call('select', 1) return redis.call('set', KEYS[1], 'w')";
    assert!(client.call(&["EVAL", script, "1", "b"]).text().contains("non local key"));
}

#[test]
fn cluster_databases_all_move_with_their_slot() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, FOUR);
    for db in [0, 1, 3] {
        run(&mut in_db(&cluster[0], db), &format!("MSET {{b}}1 {db} {{b}}2 {db} {{b}}3 {db}"));
    }
    let entry = cluster[0].address();
    assert!(cli(&format!("--cluster info {entry}")).contains("9 keys in 2 masters"));
    open_slot(slot_of("b"), &cluster[0], &cluster[1]);
    // redis-cli must find the databases even if it may not use INFO.
    cluster[0].ok("ACL SETUSER default -info");
    cli(&format!("--cluster fix {entry} --cluster-pipeline 2"));
    for db in [0, 1, 3] {
        assert_eq!(run(&mut in_db(&cluster[0], db), "DBSIZE"), Reply::Int(0));
        let values = run(&mut in_db(&cluster[1], db), "MGET {b}1 {b}2 {b}3");
        assert_eq!(values, Reply::Array(vec![bulk(&db.to_string()); 3]));
    }

    // A master that loses a slot deletes its keys in every database.
    cluster[0].ok(&format!("CLUSTER SETSLOT {} NODE {}", slot_of("b"), cluster[0].id()));
    cluster.wait("the former owner has deleted the keys", || {
        cluster[0].run("CLUSTER BUMPEPOCH");
        !cluster[1].text("INFO keyspace").contains("keys=")
    });
}

#[test]
#[ignore = "slow"]
fn cluster_databases_missing_on_another_node_never_receive_keys() {
    let nodes = vec![node(LONG_TIMEOUT).with(FOUR), node(LONG_TIMEOUT), node(LONG_TIMEOUT)];
    let cluster = form_from(nodes, 2);
    run(&mut in_db(&cluster[0], 2), "SET b v");
    cluster.wait("the replica stops replicating", || cluster[2].client().info("master_link_status") == "down");
    let (entry, from, to) = (cluster[0].address(), cluster[0].id(), cluster[1].id());
    let (_, output) = tool("redis-cli", &format!("--cluster doctor {entry}"));
    assert_eq!(output.matches("cluster-databases is 1 on this node, but 4 on another").count(), 2, "{output}");
    let plan = format!("--cluster-from {from} --cluster-to {to} --cluster-slots 4000 --cluster-yes");
    let (succeeded, output) = tool("redis-cli", &format!("--cluster reshard {entry} {plan}"));
    assert!(!succeeded && output.contains("can't select database 2") && !output.contains("--cluster fix"), "{output}");
    open_slot(slot_of("b"), &cluster[0], &cluster[1]);
    let (succeeded, output) = tool("redis-cli", &format!("--cluster fix {}", cluster[0].address()));
    assert!(!succeeded && output.contains("SELECT is not allowed"), "{output}");
    assert_eq!(run(&mut in_db(&cluster[0], 2), "GET b"), bulk("v"));
    assert_eq!([cluster[1].run("DBSIZE"), cluster[2].run("DBSIZE")], [Reply::Int(0), Reply::Int(0)]);
}

#[test]
fn cluster_flushslot_reaches_all_databases_the_aof_and_older_replicas() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let master = node(LONG_TIMEOUT).with(FOUR).with("--appendonly yes");
    let cluster = form_from(vec![master, Node::new(redis).with("--cluster-node-timeout 30000")], 1);
    let flush = format!("CLUSTER FLUSHSLOT {}", slot_of("b"));
    cluster[0].set_all(&["a", "{b}1", "{b}2"].map(str::to_owned));
    cluster[0].ok(&flush);
    cluster.wait_replicated(0, 1);
    assert_eq!(cluster[1].run("KEYS *"), Reply::Array(vec![bulk("a")]));

    let digest = cluster[0].run("DEBUG DIGEST");
    run(&mut in_db(&cluster[0], 3), "SET b v");
    cluster[0].ok(&flush);
    assert_eq!(cluster[0].run("DEBUG DIGEST"), digest);
    cluster[0].ok("DEBUG LOADAOF");
    assert_eq!(cluster[0].run("DEBUG DIGEST"), digest);
}
