//! `sentinel discovery no`: only the hellos that other sentinels send directly, after AUTH, are trusted.

use std::process::Command;

use super::fixture::*;
use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, free_port, run, status, wait_until};
use crate::sentinel::basics::{field, redstart_sentinel};

const CHANNEL: &str = "__sentinel__:hello";
const SETTINGS: &str = "requirepass pw\nsentinel discovery no\n";

fn id_of(port: u16) -> String {
    format!("{port:040}")
}

/// Starts the sentinel at `port`, which knows the others of `ports`. Returns it with an authenticated client.
fn start(master: u16, port: u16, ports: &[u16]) -> (Server, Client) {
    let mut lines = format!("{SETTINGS}sentinel myid {}\nsentinel monitor main 127.0.0.1 {master} 2\n", id_of(port));
    for &other in ports.iter().filter(|other| **other != port) {
        lines += &format!("sentinel known-sentinel main 127.0.0.1 {other} {}\n", id_of(other));
    }
    let (dir, mut command) = (TempDir::new(), Command::new(binary()));
    command.args([&dir.write("sentinel.conf", &lines), "--sentinel", "--bind", "127.0.0.1"]);
    let server = Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    let mut client = server.client();
    assert_eq!(client.call(&["AUTH", "pw"]), status("OK"));
    assert_eq!(client.call(&["SENTINEL", "DEBUG", "info-period", "500", "publish-period", "200"]), status("OK"));
    (server, client)
}

fn master_field(client: &mut Client, name: &str) -> String {
    field(&client.call(&["SENTINEL", "MASTER", "main"]), name)
}

#[test]
fn discovery_no_trusts_only_direct_hellos_after_auth() {
    let (master, known, unknown) = (Server::start(), free_port(), free_port());
    let (sentinel, mut client) = start(master.port, free_port(), &[known]);
    let hello = |port| format!("127.0.0.1,{port},{},7,main,127.0.0.1,{},7", id_of(port), master.port);

    wait_until("the subscription", || master.client().call(&["PUBLISH", CHANNEL, &hello(known)]) == Reply::Int(1));
    // The sentinel has read that hello by the time it has published two more of its own.
    let mut subscriber = master.client();
    subscriber.call(&["SUBSCRIBE", CHANNEL]);
    (0..2).for_each(|_| assert!(subscriber.reply().list()[2].text().contains(&id_of(sentinel.port))));
    assert!(sentinel.client().call(&["PUBLISH", CHANNEL, &hello(known)]).text().starts_with("NOAUTH"));
    client.call(&["ACL", "SETUSER", "default", "nopass"]);
    assert!(sentinel.client().call(&["PUBLISH", CHANNEL, &hello(known)]).text().contains("needs requirepass"));
    client.call(&["ACL", "SETUSER", "default", ">pw"]);
    assert_eq!(master_field(&mut client, "config-epoch"), "0");

    client.call(&["PUBLISH", CHANNEL, &hello(unknown)]);
    assert_eq!(master_field(&mut client, "config-epoch"), "7");
    assert_eq!(client.call(&["SENTINEL", "RESET", "main"]), Reply::Int(1));
    assert_eq!(master_field(&mut client, "num-other-sentinels"), "2");
    assert!(sentinel.dir().read("sentinel.conf").contains("sentinel discovery no\n"));

    assert_eq!(client.call(&["SENTINEL", "CONFIG", "SET", "discovery", "yes"]), status("OK"));
    assert_eq!(client.call(&["SENTINEL", "CONFIG", "GET", "discovery"]).list(), ["discovery", "yes"].map(bulk));
    let discovered = hello(free_port());
    wait_until("the discovery", || {
        master.client().call(&["PUBLISH", CHANNEL, &discovered]);
        master_field(&mut client, "num-other-sentinels") == "3"
    });
    assert!(!sentinel.dir().read("sentinel.conf").contains("sentinel discovery"));
}

#[test]
fn discovery_no_lets_added_sentinels_join_and_agree_on_a_failover() {
    let mut group = Group::servers(1, "");
    let ports = [free_port(), free_port(), free_port()];
    // Each sentinel's file lists only those that were started before it.
    let mut sentinels = [0, 1, 2].map(|index| start(group.first, ports[index], &ports[..index]));
    for (_, client) in &mut sentinels {
        wait_until("the added sentinels", || master_field(client, "num-other-sentinels") == "2");
        wait_until("the replica to be known", || master_field(client, "num-slaves") == "1");
    }
    group.kill(group.first);
    for (_, client) in &mut sentinels {
        let request = ["SENTINEL", "SET", "main", "down-after-milliseconds", "1000", "failover-timeout", "5000"];
        assert_eq!(client.call(&request), status("OK"));
    }
    for (_, client) in &mut sentinels {
        wait_until("the new master", || master_field(client, "port") == group.servers[0].port.to_string());
    }
}

#[test]
fn discovery_no_needs_a_password() {
    for lines in ["sentinel discovery no\n", "sentinel discovery no\nuser default on >pw ~* &* +@all\n"] {
        let dir = TempDir::new();
        let file = dir.write("sentinel.conf", &format!("bind 127.0.0.1\nport {}\n{lines}", free_port()));
        let exited = run(&dir, &[&file, "--sentinel"]);
        assert!(exited.code == Some(1) && exited.output.contains("needs requirepass"), "{}", exited.output);
    }
    let reply = redstart_sentinel("").client().call(&["SENTINEL", "CONFIG", "SET", "discovery", "no"]);
    assert!(reply.text().contains("needs requirepass"));
}
