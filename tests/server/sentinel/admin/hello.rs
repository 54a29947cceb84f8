//! The sentinels' hello messages in the replication stream.

use super::fixture::*;
use crate::harness::{Reply, bulk, status, wait_until};

const HELLO: [&str; 3] = ["PUBLISH", "__sentinel__:hello", "127.0.0.1,26379,id,1,main,127.0.0.1,6379,1"];

#[test]
fn hello_does_not_force_a_full_sync_on_a_replaced_master() {
    for persistence in ["--appendonly yes", "--save 3600 1"] {
        let mut group = Group::servers(1, &format!("{persistence} --repl-ping-replica-period 3600"));
        let mut client = group.servers[0].client();
        client.call(&["SET", "key", "1"]);
        assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
        assert_eq!(group.servers[0].stop(), Some(0));
        let directory = group.kill(group.first);
        let new = &group.servers[0];
        assert_eq!(new.client().call(&["REPLICAOF", "NO", "ONE"]), status("OK"));

        let old = data_server(directory, group.first, persistence);
        assert_eq!(old.client().call(&HELLO), Reply::Int(0));
        assert_eq!(old.client().call(&["REPLICAOF", "127.0.0.1", &new.port.to_string()]), status("OK"));
        wait_for_info(old.port, "master_link_status:up");
        assert_eq!(new.client().info("sync_full"), "0", "{persistence}");
        assert_eq!(old.client().call(&["GET", "key"]), bulk("1"));
    }
}

#[test]
fn hello_reaches_the_subscribers_of_a_connected_replica() {
    let group = Group::servers(1, "");
    let mut master = group.servers[0].client();
    wait_until("the replica to be online", || master.info("slave0").contains("state=online"));
    let mut subscriber = group.servers[1].client();
    subscriber.call(&["SUBSCRIBE", HELLO[1]]);
    master.call(&HELLO);
    assert_eq!(subscriber.reply().list(), ["message", HELLO[1], HELLO[2]].map(bulk));
}
