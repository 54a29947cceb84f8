//! CLIENT PAUSE with SKIPME.

use std::time::Duration;

use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Client, Reply, Server, binary, bulk, status, wait_until};
use crate::persistence::aof_history::send;
use crate::sentinel::basics::{field, master_port, redstart_sentinel};

const PAUSE: &str = "CLIENT PAUSE 600000 WRITE SKIPME";
const END: &str = "CLIENT PAUSE 0 WRITE SKIPME";

fn call(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn pause(mut owner: Client) -> Client {
    assert_eq!(call(&mut owner, PAUSE), status("OK"));
    owner
}

/// Sends a command, and returns once the server has read it.
fn sent(mut client: Client, line: &str) -> Client {
    client.send(&line.split(' ').collect::<Vec<_>>());
    client.wait_until_read();
    client
}

fn replica_of(master: &Server, config: &str) -> Server {
    send(master.client(), "CONFIG SET repl-diskless-sync-delay 0");
    let replica = Server::with_config(&format!("{config}replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the sync", || replica.client().info("master_link_status") == "up");
    replica
}

#[test]
fn exclusive_pause_postpones_other_writers_until_it_ends() {
    let server = Server::start();
    for end in [END, "CLIENT UNPAUSE", "CLIENT PAUSE 20 WRITE SKIPME", "QUIT"] {
        let mut transaction = server.client();
        transaction.try_call(&[&["MULTI"], &["INCR", "n"]]);
        let mut owner = pause(server.client());
        let mut writers = [
            sent(server.client(), "INCR n"),
            sent(server.client(), "EVAL redis.call('incr','n') 0"),
            sent(transaction, "EXEC"),
        ];
        assert_eq!(call(&mut owner, "SET n 10"), status("OK"));
        assert_eq!(call(&mut server.client(), "GET n"), bulk("10"));
        assert_eq!(owner.info("paused_actions"), "write");
        assert_eq!(call(&mut owner, end), status("OK"));
        writers.iter_mut().for_each(|writer| drop(writer.reply()));
        assert_eq!(call(&mut server.client(), "GET n"), bulk("13"));
    }
}

#[test]
fn exclusive_pause_has_one_owner_and_is_independent_of_other_pauses() {
    let server = Server::start();
    let (mut owner, mut admin) = (pause(server.client()), server.client());
    assert!(call(&mut admin, PAUSE).text().starts_with("ERR Another client"));
    assert!(call(&mut admin, "CLIENT PAUSE 1 ALL SKIPME").text().starts_with("ERR"));
    assert_eq!(call(&mut admin, END), status("OK"));
    assert_eq!(admin.info("paused_actions"), "write");
    call(&mut admin, "CLIENT PAUSE 600000 WRITE");
    call(&mut owner, END);
    let mut owner = sent(pause(owner), "SET a 1");
    assert_eq!(call(&mut admin, "EXISTS a"), Reply::Int(0));
    call(&mut admin, "CLIENT UNPAUSE");
    assert_eq!(owner.reply(), status("OK"));
}

#[test]
fn exclusive_pause_loses_no_element_of_blocked_clients() {
    let server = Server::start();
    let mut earlier = sent(server.client(), "BLPOP jobs 0");
    let mut owner = pause(server.client());
    let mut later = sent(server.client(), "BLPOP jobs 0");
    call(&mut owner, "RPUSH jobs 1 2 3");
    assert_eq!(earlier.reply().list()[1], bulk("1"));
    assert_eq!(call(&mut owner, "LLEN jobs"), Reply::Int(2));
    drop(owner);
    assert_eq!(later.reply().list()[1], bulk("2"));
}

#[test]
fn exclusive_pause_keeps_acknowledgements_flowing() {
    let config = "min-replicas-to-ack 1\nmin-replicas-max-lag 600\n";
    let master = Server::with_config(config);
    let replica = replica_of(&master, config);
    wait_until("the group", || master.client().info("ack_guarantee") == "1");
    let (mut owner, _on_replica) = (pause(master.client()), pause(replica.client()));
    assert_eq!(call(&mut owner, "SET a 1"), status("OK"));
    assert_eq!(call(&mut owner, "WAIT 1 0"), Reply::Int(1));
    assert_eq!(call(&mut replica.client(), "GET a"), bulk("1"));
}

#[test]
fn exclusive_pause_does_not_hold_up_a_sentinel_or_its_lease() {
    let master = Server::start();
    let _replica = replica_of(&master, "");
    let sentinels =
        [(); 3].map(|()| redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 2\n", master.port)));
    for sentinel in &sentinels {
        send(sentinel.client(), "SENTINEL SET main down-after-milliseconds 3000 lease yes");
    }
    wait_until("a lease", || call(&mut master.client(), "INFO").text().contains("sentinel_lease:held"));
    let (mut owner, mut subscriber) = (pause(master.client()), master.client());
    call(&mut subscriber, "SUBSCRIBE __sentinel__:hello");
    // These hello messages span more than `down-after-milliseconds`.
    for _ in 0..3 * sentinels.len() {
        subscriber.reply();
        assert_eq!(call(&mut owner, "SET a 1"), status("OK"));
    }
    for sentinel in &sentinels {
        assert_eq!(field(&call(&mut sentinel.client(), "SENTINEL MASTER main"), "flags"), "master");
        assert_eq!(master_port(sentinel), master.port);
    }
}

#[test]
fn exclusive_pause_outlasts_the_node_timeout_and_yields_to_a_planned_failover() {
    let cluster = Cluster::with_timeout(vec![binary(); 4], 2, Duration::from_secs(3));
    let write = format!("SET {} 1", cluster.tag_of(0));
    let mut owner = pause(cluster[0].client());
    let mut writer = sent(cluster[0].client(), &write);
    owner.wait_server_ms(4500);
    assert_eq!(call(&mut owner, &write), status("OK"));
    assert!(cluster.0.iter().all(Node::is_healthy));
    cluster[2].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the failover", || !cluster[0].is_master());
    drop(owner);
    assert!(writer.reply().text().starts_with("MOVED"));
}
