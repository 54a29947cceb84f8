//! The sentinels' hello messages: which users may publish them, and their way through the replication stream.

use super::fixture::*;
use crate::harness::{Client, Reply, Server, bulk, status, wait_until};
use crate::sentinel::basics::{field, redstart_sentinel};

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

/// Returns a connection of the user `app`, which has all keys and channels, and the commands that `rules` allow.
fn user_with(server: &Server, rules: &str) -> Client {
    let request = format!("ACL SETUSER app reset on >pw ~* &* {rules}");
    let mut client = server.client();
    assert_eq!(client.call(&request.split(' ').collect::<Vec<_>>()), status("OK"));
    assert_eq!(client.call(&["AUTH", "app", "pw"]), status("OK"));
    client
}

#[test]
fn hello_is_denied_to_a_user_that_may_not_change_replication() {
    let server = Server::start();
    let (mut admin, mut app) = (server.client(), user_with(&server, "+@all -@dangerous"));
    assert!(app.call(&HELLO).text().starts_with("NOPERM"));
    let entry = admin.call(&["ACL", "LOG"]).list()[0].clone();
    assert_eq!([&entry.list()[3], &entry.list()[7]], [&bulk("channel"), &bulk(HELLO[1])]);
    assert!(admin.call(&[&["ACL", "DRYRUN", "app"], &HELLO[..]].concat()).text().contains(HELLO[1]));
    let script = ["EVAL", "return redis.call('publish', ARGV[1], ARGV[2])", "0", HELLO[1], HELLO[2]];
    assert!(app.call(&script).text().contains("can't publish"));
    app.call(&["MULTI"]);
    assert!(app.call(&HELLO).text().starts_with("NOPERM"));
    assert!(app.call(&["EXEC"]).text().starts_with("EXECABORT"));

    admin.call(&["ACL", "SETUSER", "app", "+slaveof"]);
    app.call(&["MULTI"]);
    assert_eq!(app.call(&HELLO), status("QUEUED"));
    admin.call(&["ACL", "SETUSER", "app", "-slaveof"]);
    assert!(app.call(&["EXEC"]).list()[0].text().starts_with("NOPERM"));

    assert_eq!(app.call(&["PUBLISH", "news", HELLO[1]]), Reply::Int(0));
    assert_eq!(app.call(&["SUBSCRIBE", HELLO[1]]).list()[0], bulk("subscribe"));
}

#[test]
fn hello_needs_slaveof_or_replicaof_under_any_name() {
    let server = Server::with_config("rename-command SLAVEOF hidden\nrename-command REPLICAOF \"\"\n");
    for (rules, is_allowed) in
        [("+slaveof", true), ("+replicaof", true), ("(+slaveof)", true), ("+slaveof|no", false), ("", false)]
    {
        let reply = user_with(&server, &format!("+publish {rules}")).call(&HELLO);
        assert_eq!(reply == Reply::Int(0), is_allowed, "{rules}: {reply:?}");
    }
}

#[test]
fn sentinel_accepts_a_hello_only_from_a_user_that_may_ask_for_votes() {
    let sentinel = redstart_sentinel("sentinel monitor main 127.0.0.1 1 2\n");
    let hello = format!("127.0.0.1,2,{},9,main,127.0.0.1,3,9", "a".repeat(40));
    for (rules, port) in [("+@all -@dangerous", "1"), ("+publish +sentinel|is-master-down-by-addr", "3")] {
        user_with(&sentinel, rules).call(&["PUBLISH", HELLO[1], &hello]);
        assert_eq!(field(&sentinel.client().call(&["SENTINEL", "MASTER", "main"]), "port"), port, "{rules}");
    }
}
