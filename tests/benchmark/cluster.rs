//! `--cluster`: every master gets load with its own keys, and slots may move during the run.

use crate::harness::{Reply, Server, status, wait_until};
use crate::program::{calls, run, run_ok, start};

const SLOTS: [[&str; 2]; 3] = [["0", "5460"], ["5461", "10922"], ["10923", "16383"]];

#[track_caller]
fn cluster() -> Vec<Server> {
    let nodes = Server::cluster_nodes(3);
    let first = nodes[0].port;
    for (at, (node, [from, to])) in nodes.iter().zip(SLOTS).enumerate() {
        let mut client = node.client();
        assert_eq!(client.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]), status("OK"));
        assert_eq!(client.call(&["CLUSTER", "ADDSLOTSRANGE", from, to]), status("OK"));
        assert_eq!(client.call(&["CLUSTER", "MEET", "127.0.0.1", &first.to_string()]), status("OK"));
    }
    let is_up = |node: &Server| node.client().call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok");
    wait_until("the cluster to be up", || nodes.iter().all(is_up));
    nodes
}

#[test]
#[ignore = "slow"]
fn cluster_mode_loads_all_masters() {
    let nodes = cluster();
    let out = run_ok(nodes[1].port, "--cluster -t set,mset -r 1000 -n 3000 -c 10 -P 3");
    assert!(out.starts_with("Cluster has 3 master nodes:\n\nMaster 0: "), "{out}");
    assert!(out.contains("  cluster mode: yes (3 masters)\n  node [0] configuration:\n    save: NONE\n"), "{out}");
    assert!(out.contains("  multi-thread: yes\n  threads: 3\n"), "{out}");
    let calls: Vec<u64> = nodes.iter().map(|node| calls(&mut node.client(), "set")).collect();
    assert!(calls.iter().all(|calls| *calls > 0) && calls.iter().sum::<u64>() == 3000, "{calls:?}");
    // A command without `{tag}` fails, and so does `--cluster` against a standalone server.
    let result = run(nodes[0].port, "--cluster -q get key");
    assert!(result.code == Some(1) && result.error.contains("Error from server 127.0.0.1:"), "{result:?}");
    let single = Server::start();
    let result = run(single.port, "--cluster -q");
    let last = format!("Failed to fetch cluster configuration from 127.0.0.1:{}\n", single.port);
    assert!(result.code == Some(1) && result.error.ends_with(&last), "{result:?}");
}

#[test]
#[ignore = "slow"]
fn rfr_selects_masters_replicas_or_both() {
    let mut nodes = cluster();
    nodes.extend(Server::cluster_nodes(1));
    let (master, mut replica) = (nodes[0].client().call(&["CLUSTER", "MYID"]).text(), nodes[3].client());
    assert_eq!(replica.call(&["CLUSTER", "MEET", "127.0.0.1", &nodes[0].port.to_string()]), status("OK"));
    wait_until("the new node to become a replica", || replica.call(&["CLUSTER", "REPLICATE", &master]) == status("OK"));
    // Wait until all nodes know the replica, so that the benchmark finds it, and until the replica has synced.
    let knows = |node: &Server| node.client().call(&["CLUSTER", "NODES"]).text().contains(&format!("slave {master}"));
    wait_until("all to know the replica", || nodes.iter().all(knows));
    wait_until("the data", || replica.call(&["INFO", "replication"]).text().contains("master_link_status:up"));
    let gets = |line: &str| {
        nodes.iter().for_each(|node| assert_eq!(node.client().call(&["CONFIG", "RESETSTAT"]), status("OK")));
        let out = run_ok(nodes[1].port, &format!("--cluster -t get -n 800 -c 8 {line}"));
        (out, nodes.iter().map(|node| calls(&mut node.client(), "get")).collect::<Vec<_>>())
    };
    let (out, calls) = gets("--rfr yes");
    assert!(
        out.starts_with("Cluster has 1 replica nodes:\n\nReplica 0: ") && out.contains("yes (1 replicas)"),
        "{out}"
    );
    assert_eq!(calls, [0, 0, 0, 800]);
    let (out, calls) = gets("--rfr all");
    assert!(out.contains("\nMaster 2: ") && out.contains("\nReplica 3: ") && out.contains("yes (4 nodes)"), "{out}");
    assert!(calls.iter().all(|calls| *calls > 0) && calls.iter().sum::<u64>() == 800, "{calls:?}");
    assert_eq!(gets("--rfr no").1[3], 0);
}

#[test]
fn cluster_mode_follows_a_moved_slot() {
    let nodes = cluster();
    // Find the slot that the benchmark uses on the first node.
    run_ok(nodes[0].port, "--cluster -n 100 -q set key{tag} value");
    let (mut old, mut new) = (nodes[0].client(), nodes[1].client());
    let key = old.call(&["RANDOMKEY"]).text();
    let Reply::Int(slot) = old.call(&["CLUSTER", "KEYSLOT", &key]) else { panic!("no slot") };
    assert_eq!(old.call(&["DEL", &key]), Reply::Int(1));

    let load = start(nodes[0].port, "--cluster -n 1000000000 -q get key{tag}");
    wait_until("load", || calls(&mut old, "get") > 100);
    let id = new.call(&["CLUSTER", "MYID"]).text();
    for client in [&mut new, &mut old] {
        assert_eq!(client.call(&["CLUSTER", "SETSLOT", &slot.to_string(), "NODE", &id]), status("OK"));
    }
    wait_until("the new slots", || load.error().contains("WARNING: Cluster slots configuration changed"));
    let before = calls(&mut old, "get");
    wait_until("more load", || calls(&mut old, "get") > before + 100);
}
