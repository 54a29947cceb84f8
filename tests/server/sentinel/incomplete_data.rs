//! A master that stops cleanly is replaced automatically only by a replica that has all its writes.

use std::assert_matches;
use std::process::Command;

use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, free_port, status, wait_until};
use crate::sentinel::basics::{field, info_has_line, master_port, redstart_sentinel};

const IS_BEHIND: &str = "lacks writes that the master has saved";

fn start_master(dir: TempDir, port: u16, args: &[&str]) -> Server {
    let mut command = Command::new(binary());
    command.args(["--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0"]).args(args);
    Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
}

/// Returns a master, its replica and a sentinel. The sentinel has no quorum until `allow_failover`, so that a stall of the
/// machine causes no failover.
fn group(args: &[&str]) -> (Server, Server, Server) {
    let master = start_master(TempDir::new(), free_port(), args);
    master.client().call(&["SET", "replicated", "v"]);
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the sync", || replica.client().info("master_link_status") == "up");
    let sentinel = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 2\n", master.port));
    wait_until("the sentinel's first contact with the replica", || {
        let replicas = sentinel.client().call(&["SENTINEL", "REPLICAS", "main"]);
        replicas.list().first().is_some_and(|replica| field(replica, "master-link-status") == "ok")
    });
    wait_until("the sentinel's subscription", || {
        master.client().call(&["PUBSUB", "NUMSUB", "__sentinel__:hello"]).list()[1] == Reply::Int(1)
    });
    (master, replica, sentinel)
}

fn allow_failover(sentinel: &Server) {
    let request = ["SENTINEL", "SET", "main", "down-after-milliseconds", "5000", "quorum", "1"];
    assert_eq!(sentinel.client().call(&request), status("OK"));
}

/// Keeps the replica from reconnecting, and closes its link.
fn disconnect(master: &Server, replica: &Server) {
    replica.client().call(&["CONFIG", "SET", "masterauth", "wrong"]);
    master.client().call(&["CLIENT", "KILL", "TYPE", "replica"]);
}

fn subscribe(master: &Server) -> Client {
    let mut subscriber = master.client();
    subscriber.call(&["SUBSCRIBE", "__sentinel__:hello"]);
    subscriber
}

/// Returns the offset in the next announcement, or `None` for a withdrawal. Skips hellos.
fn next_final_offset(subscriber: &mut Client) -> Option<u64> {
    loop {
        if let Reply::Status(text) = &subscriber.reply().list()[2] {
            return text.rsplit(' ').next().filter(|word| *word != "none").map(|word| word.parse().unwrap());
        }
    }
}

#[test]
fn sentinel_promotes_a_replica_behind_a_stopped_master_only_on_command() {
    let (mut master, replica, sentinel) = group(&["--appendonly", "yes"]);
    disconnect(&master, &replica);
    master.client().call(&["SET", "unreplicated", "v"]);
    assert_eq!(master.stop(), Some(0));
    allow_failover(&sentinel);
    wait_until("the refusal", || {
        let log = sentinel.dir().read("sentinel.log");
        log.lines().any(|line| line.contains("No failover of 'main'") && line.contains(IS_BEHIND))
    });
    let report = sentinel.client().call(&["SENTINEL", "DOCTOR", "main"]).text();
    assert!(report.contains("'SENTINEL FAILOVER main' promotes"), "{report}");
    assert_eq!(info_has_line(replica.port, "role:slave"), Some(true));
    wait_until("the forced failover", || {
        sentinel.client().call(&["SENTINEL", "FAILOVER", "main"]);
        master_port(&sentinel) == replica.port
    });
}

#[test]
fn sentinel_replaces_a_stopped_master_with_a_replica_that_lacks_only_messages() {
    let (mut master, replica, sentinel) = group(&[]);
    let other = Server::with_config(&format!("replicaof 127.0.0.1 {}\nreplica-priority 0\n", master.port));
    let mut client = master.client();
    client.call(&["SELECT", "3"]);
    client.call(&["SET", "last", "v"]);
    wait_until("both replicas", || client.call(&["WAIT", "2", "100"]) == Reply::Int(2));
    disconnect(&master, &replica);
    let offset = |server: &Server| server.client().info("master_repl_offset").parse::<u64>().unwrap();
    wait_until("the second replica to reconnect", || client.info("connected_slaves") == "1");
    assert_eq!(master.client().call(&["PUBLISH", "__sentinel__:hello", "hello"]), Reply::Int(1));
    assert_eq!(master.client().call(&["publish", "news", "x"]), Reply::Int(0));
    wait_until("the hello to be replicated", || offset(&other) > offset(&replica));
    assert_eq!(master.stop(), Some(0));
    allow_failover(&sentinel);
    wait_until("the failover", || master_port(&sentinel) == replica.port);
}

#[test]
#[ignore = "slow"]
fn sentinel_promotes_a_replica_that_has_missed_several_restarts_only_if_it_has_every_write() {
    for (appendonly, has_write) in [("no", false), ("yes", false), ("yes", true)] {
        let args = ["--appendonly", appendonly];
        let (mut master, replica, sentinel) = group(&args);
        disconnect(&master, &replica);
        for run in 0..3 {
            master.client().call(&["PUBLISH", "news", "x"]);
            if has_write && run == 1 {
                assert_eq!(master.client().call(&["SET", "unreplicated", "v"]), status("OK"));
            }
            assert_eq!(master.stop(), Some(0));
            let port = master.port;
            master = start_master(master.into_dir(), port, &args);
            wait_until("the sentinel's subscription", || {
                master.client().call(&["PUBSUB", "NUMSUB", "__sentinel__:hello"]).list()[1] == Reply::Int(1)
            });
        }
        assert_eq!(master.stop(), Some(0));
        allow_failover(&sentinel);
        if has_write {
            wait_until("the refusal", || {
                sentinel.dir().read("sentinel.log").contains("has not synced with the master")
            });
        } else {
            wait_until("the failover", || master_port(&sentinel) == replica.port);
        }
    }
}

#[test]
fn sentinel_replaces_a_stopped_master_without_persistence_with_a_lagging_replica() {
    let (mut master, replica, sentinel) = group(&["--save", ""]);
    disconnect(&master, &replica);
    master.client().call(&["SET", "unreplicated", "v"]);
    assert_eq!(master.stop(), Some(0));
    allow_failover(&sentinel);
    wait_until("the failover", || master_port(&sentinel) == replica.port);
}

#[test]
fn sentinel_announcement_is_withdrawn_if_the_final_save_fails() {
    let (master, _replica, _sentinel) = group(&[]);
    let mut client = master.client();
    client.call(&["SET", "key", "v"]);
    let snapshot = master.dir().join("dump.rdb");
    std::fs::create_dir_all(snapshot.join("obstacle")).unwrap();
    let mut subscriber = subscribe(&master);
    assert_matches!(client.call(&["SHUTDOWN"]), Reply::Error(_));
    assert!(next_final_offset(&mut subscriber) > Some(0));
    assert_eq!(next_final_offset(&mut subscriber), None);
    assert_eq!(client.call(&["GET", "key"]), bulk("v"));
}

#[test]
fn sentinel_announcement_is_not_replaced_by_a_stop_during_a_load() {
    let mut master = start_master(TempDir::new(), free_port(), &["--appendonly", "yes", "--rdbcompression", "no"]);
    let mut client = master.client();
    let value = "v".repeat(2_000);
    (0..200).for_each(|key| assert_eq!(client.call(&["SET", &key.to_string(), &value]), status("OK")));
    // The server answers after each key of a base file, but only after a batch of commands of an incremental file.
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || {
        client.info("aof_rewrite_scheduled") == "0" && client.info("aof_rewrite_in_progress") == "0"
    });
    let mut subscriber = subscribe(&master);
    assert_eq!(master.stop(), Some(0));
    assert!(next_final_offset(&mut subscriber).is_some(), "a master without a backlog announces its keys too");

    let mut command = Command::new(binary());
    command.args(["--bind", "127.0.0.1", "--appendonly", "yes", "--key-load-delay", "300000"]);
    command.args(["--loading-process-events-interval-bytes", "1024"]);
    let port = master.port;
    let mut master = Server::loading_on_port(master.into_dir(), &mut command, port);
    let mut subscriber = subscribe(&master);
    assert_eq!(master.client().info("loading"), "1");
    assert_eq!(master.stop(), Some(0));
    assert_eq!(subscriber.try_call(&[&["PING"]]), None);
}
