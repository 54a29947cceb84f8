//! Manual setup of a master and a replica, including the legacy command and directive names.

use std::fs::File;
use std::net::TcpListener;
use std::process::Command;

use crate::harness::{Client, Reply, Server, TempDir, bulk, error, program, status, wait_until};

const NO_SAVE: &str = "save \"\"\n";

/// Sets seven keys, one of which has a space in its name.
fn set_seven_keys(client: &mut Client) {
    for key in ["age", "qq", "name", "user2", "java framework", "a", "username"] {
        assert_eq!(client.call(&["SET", key, "value"]), status("OK"));
    }
}

fn wait_for_link(replica: &mut Client) {
    wait_until("the link is up", || replica.info("master_link_status") == "up");
}

#[test]
#[ignore = "slow"]
fn slaveof_directive_works_and_a_mistyped_port_is_diagnosed() {
    let master = Server::with_config(&format!("{NO_SAVE}requirepass johnny\n"));
    let text = format!("{NO_SAVE}slaveof 127.0.0.1 {}\nmasterauth johnny\n", master.port);
    let replica = Server::with_config(&text);
    wait_for_link(&mut replica.client());
    assert!(replica.log().contains("MASTER <-> REPLICA sync: Finished with success"));

    // Port 6739 is a typo for 6379, and nothing listens on it. The replica must suggest 6379, but must not connect to
    // that port, which was not configured.
    let host = "127.91.195.67";
    let default_port_listener = TcpListener::bind((host, 6379)).ok();
    let replica = Server::with_config(&format!("{NO_SAVE}replicaof {host} 6739\nmasterauth johnny\n"));
    let mut client = replica.client();
    assert_eq!(client.info("role"), "slave");
    let expected =
        format!("{host}:6739 refuses connections: nothing listens on port 6739 at that host; did you mean 6379?");
    let in_info = expected.replace(": ", " - ").replace(':', " ");
    wait_until("INFO to report the reason", || client.info("master_link_error").starts_with(&in_info));
    let attempts = |text: String| text.rsplit(' ').nth(1).and_then(|count| count.parse::<u32>().ok());
    wait_until("the third refusal", || attempts(client.info("master_link_error")) > Some(3));
    let link_error = client.info("master_link_error");
    assert!(
        link_error.contains("; for ") && link_error.contains(" s, ") && link_error.ends_with(" attempts"),
        "the error must include the duration and the attempts: {link_error}"
    );
    assert_eq!(client.info("master_link_status"), "down");
    assert_eq!(replica.log().matches(&expected).count(), 1, "the error must be logged once, not on every attempt");
    if let Some(default_port_listener) = default_port_listener {
        default_port_listener.set_nonblocking(true).unwrap();
        assert!(default_port_listener.accept().is_err(), "the replica must not connect to the suggested port");
    }
}

#[test]
#[ignore = "slow"]
fn missing_masterauth_is_diagnosed() {
    let master = Server::with_config(&format!("{NO_SAVE}requirepass johnny\n"));
    let replica = Server::with_config(NO_SAVE);
    let mut client = replica.client();
    assert_eq!(client.call(&["SLAVEOF", "127.0.0.1", &master.port.to_string()]), status("OK"));
    let expected =
        format!("127.0.0.1:{} asks for a password: set masterauth (and masteruser) on this replica", master.port);
    let in_info = expected.replace(": ", " - ").replace(':', " ");
    wait_until("INFO to report the reason", || client.info("master_link_error").starts_with(&in_info));
    wait_until("the log to report the reason", || replica.log().contains(&expected));
    assert_eq!(client.info("master_link_status"), "down");
    assert_eq!(client.call(&["CONFIG", "SET", "masterauth", "johnny"]), status("OK"));
    wait_for_link(&mut client);
    assert_eq!(client.info("master_link_error"), "", "the error must be cleared");
}

#[test]
fn auth_works_directly_and_through_redis_cli() {
    let server = Server::with_config(&format!("{NO_SAVE}requirepass johnny\n"));
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "a"]), error("NOAUTH Authentication required."));
    assert_eq!(client.call(&["AUTH", "johnny"]), status("OK"));
    assert_eq!(client.call(&["GET", "a"]), Reply::Nil);

    let typed = server.dir.write("typed", "get a\nauth johnny\nset a 1\n");
    let mut command = Command::new(program("redis-cli"));
    command.args(["-p", &server.port.to_string()]).stdin(File::open(typed).unwrap()).env_remove("REDISCLI_AUTH");
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert_eq!(output.lines().collect::<Vec<_>>(), ["NOAUTH Authentication required.", "", "OK", "OK"]);
}

#[test]
#[ignore = "slow"]
fn slaveof_command_replaces_the_dataset_with_that_of_the_master() {
    let (master, replica) = (Server::with_config(NO_SAVE), Server::with_config(NO_SAVE));
    set_seven_keys(&mut master.client());
    let mut client = replica.client();
    assert_eq!(client.call(&["SET", "old", "data"]), status("OK"));
    assert_eq!(client.call(&["slaveof", "127.0.0.1", &master.port.to_string()]), status("OK"));
    wait_for_link(&mut client);
    assert_eq!(client.call(&["EXISTS", "old"]), Reply::Int(0));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(7));
    assert_eq!(client.call(&["CONFIG", "GET", "slaveof"]).list()[1], bulk(&format!("127.0.0.1 {}", master.port)));
}

#[test]
#[ignore = "slow"]
fn replica_has_the_same_keys_as_the_master() {
    let master = Server::with_config(NO_SAVE);
    let mut client = master.client();
    set_seven_keys(&mut client);
    let replica = Server::with_config(&format!("{NO_SAVE}slaveof 127.0.0.1 {}\n", master.port));
    let mut reader = replica.client();
    wait_for_link(&mut reader);
    let sorted = |reply: Reply| {
        let mut names: Vec<String> = reply.list().iter().map(Reply::text).collect();
        names.sort();
        names
    };
    let keys = sorted(reader.call(&["keys", "*"]));
    assert_eq!(keys.len(), 7);
    assert_eq!(keys, sorted(client.call(&["keys", "*"])));
}

#[test]
#[ignore = "slow"]
fn replica_rejects_writes_until_slave_read_only_is_disabled() {
    let master = Server::with_config(NO_SAVE);
    let replica = Server::with_config(&format!("{NO_SAVE}slaveof 127.0.0.1 {}\n", master.port));
    let mut client = replica.client();
    wait_for_link(&mut client);
    assert_eq!(client.call(&["set", "a", "a"]), error("READONLY You can't write against a read only replica."));
    assert_eq!(client.call(&["CONFIG", "SET", "compat-version", "3.0"]), status("OK"));
    assert_eq!(client.call(&["set", "a", "a"]), error("READONLY You can't write against a read only slave."));
    assert_eq!(client.call(&["CONFIG", "SET", "slave-read-only", "no"]), status("OK"));
    assert_eq!(client.call(&["set", "a", "a"]), status("OK"));
    assert_eq!(client.call(&["get", "a"]), bulk("a"));
    assert_eq!(master.client().call(&["get", "a"]), Reply::Nil, "a write on the replica must not reach the master");
}

#[test]
#[ignore = "slow"]
fn slave_read_only_no_directive_makes_the_replica_writable() {
    let master = Server::with_config(NO_SAVE);
    let text = format!("{NO_SAVE}slaveof 127.0.0.1 {}\nslave-read-only no\n", master.port);
    let replica = Server::in_dir(TempDir::new(), &text);
    let mut client = replica.client();
    wait_for_link(&mut client);
    assert_eq!(client.call(&["set", "own", "1"]), status("OK"));
    assert_eq!(client.info("slave_read_only"), "0");
    assert_eq!(master.client().call(&["get", "own"]), Reply::Nil);
}

#[test]
#[ignore = "slow"]
fn writes_on_the_master_reach_the_replica() {
    let master = Server::with_config(NO_SAVE);
    let replica = Server::with_config(&format!("{NO_SAVE}slaveof 127.0.0.1 {}\n", master.port));
    let (mut client, mut reader) = (master.client(), replica.client());
    wait_for_link(&mut reader);
    assert_eq!(client.call(&["set", "a", "new"]), status("OK"));
    assert_eq!(client.call(&["WAIT", "1", "10000"]), Reply::Int(1));
    assert_eq!(reader.call(&["get", "a"]), bulk("new"));
}
