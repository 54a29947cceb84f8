//! The replication link of a cluster node: the replica verifies the master's node id, and authenticates with its own
//! `requirepass` if `masterauth` is not set.

use std::process::Command;

use crate::harness::{Client, Reply, Server, TempDir, binary, cluster_ports, status, wait_until};

const PASSWORD: &str = "shared-secret";
const FALLBACK: &str = "trying this node's requirepass";

/// Starts a cluster node with an empty directory. Failover is disabled, so that a replica is never promoted.
#[track_caller]
fn start(port: u16, options: &[&str]) -> Server {
    let mut command = Command::new(binary());
    command.args(["--cluster-enabled", "yes", "--cluster-replica-no-failover", "yes", "--save", ""]);
    command.args(["--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0"]).args(options);
    Server::on_port(TempDir::new(), &mut command, port).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

#[track_caller]
fn ok(client: &mut Client, args: &[&str]) {
    assert_eq!(client.call(args), status("OK"), "{args:?}");
}

/// Introduces the nodes and makes one the replica of the other. Returns the master's id.
#[track_caller]
fn replicate(replica: &mut Client, master: &mut Client) -> String {
    let id = master.call(&["CLUSTER", "MYID"]).text();
    ok(replica, &["CLUSTER", "MEET", "127.0.0.1", &master.config("port")]);
    wait_until("CLUSTER REPLICATE to succeed", || replica.call(&["CLUSTER", "REPLICATE", &id]) == status("OK"));
    id
}

#[track_caller]
fn wait_for_link(replica: &mut Client) {
    wait_until("the link to be up", || replica.info("master_link_status") == "up");
}

#[track_caller]
fn wait_for_error(replica: &mut Client, text: &str) {
    wait_until(text, || replica.info("master_link_error").contains(text));
}

#[test]
fn a_replica_keeps_its_data_when_another_server_takes_its_masters_address() {
    let port = cluster_ports(2);
    let (master, replica) = (start(port, &[]), start(port + 1, &[]));
    let (mut writer, mut client) = (master.client(), replica.client());
    ok(&mut writer, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_until("the master to accept writes", || writer.call(&["SET", "key", "kept"]) == status("OK"));
    let id = replicate(&mut client, &mut writer);
    wait_for_link(&mut client);
    drop(master);

    let standalone = start(port, &["--cluster-enabled", "no"]);
    wait_for_error(&mut client, &format!("is not the master {id} but a server without cluster support"));
    assert_eq!(standalone.client().info("sync_full"), "0");
    drop(standalone);

    let fresh = start(port, &[]);
    let fresh_id = fresh.client().call(&["CLUSTER", "MYID"]).text();
    wait_for_error(&mut client, &format!("is not the master {id} but node {fresh_id}"));
    assert_eq!(fresh.client().info("sync_full"), "0");
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1));
    assert!(replica.log().contains("this replica keeps its data"), "{}", replica.log());

    // An explicit CLUSTER REPLICATE of the new node works, although that node has the old master's address.
    replicate(&mut client, &mut fresh.client());
    wait_for_link(&mut client);
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(0));
}

#[test]
fn replication_works_for_a_user_without_cluster_myid() {
    let port = cluster_ports(2);
    let master = start(port, &["--user", "repl", "on", ">secret", "+psync", "+replconf", "+ping"]);
    let replica = start(port + 1, &["--masteruser", "repl", "--masterauth", "secret"]);
    replicate(&mut replica.client(), &mut master.client());
    wait_for_link(&mut replica.client());
}

#[test]
fn a_node_without_masterauth_tries_its_own_requirepass() {
    let port = cluster_ports(2);
    let (master, replica) = (start(port, &[]), start(port + 1, &[]));
    let (mut admin, mut client) = (master.client(), replica.client());
    replicate(&mut client, &mut admin);
    wait_for_link(&mut client);
    ok(&mut admin, &["CONFIG", "SET", "requirepass", PASSWORD]);
    admin.call(&["CLIENT", "KILL", "TYPE", "replica"]);
    wait_for_error(&mut client, "asks for a password - set masterauth");
    ok(&mut client, &["CONFIG", "SET", "requirepass", "another-secret"]);
    wait_for_error(&mut client, "rejects this node's requirepass");
    ok(&mut client, &["CONFIG", "SET", "requirepass", PASSWORD]);
    wait_for_link(&mut client);

    assert_eq!(client.config("masterauth"), "");
    assert_eq!(replica.log().matches(FALLBACK).count(), 1);
    assert!(!(replica.log() + &master.log()).contains("-secret"));
}

#[test]
fn a_standalone_replica_never_sends_its_requirepass() {
    let config = format!("requirepass {PASSWORD}\n");
    let master = Server::with_config(&config);
    let replica = Server::with_config(&format!("{config}replicaof 127.0.0.1 {}\n", master.port));
    let mut client = replica.client();
    ok(&mut client, &["AUTH", PASSWORD]);
    wait_for_error(&mut client, "asks for a password - set masterauth");
    assert!(!replica.log().contains(FALLBACK));
}
