//! EXEC with the conditions IFEQ, IFNE, NX and XX.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

fn call(client: &mut Client, request: &str) -> Reply {
    client.call(&request.split_whitespace().collect::<Vec<_>>())
}

/// Runs a transaction of one command and returns the reply to EXEC.
fn exec(client: &mut Client, queued: &str, conditions: &str) -> Reply {
    assert_eq!(call(client, "MULTI"), status("OK"));
    assert_eq!(call(client, queued), status("QUEUED"));
    call(client, &format!("EXEC {conditions}"))
}

#[test]
fn exec_runs_only_if_all_conditions_hold() {
    let server = Server::start();
    let client = &mut server.client();
    for request in ["MSET s text n 7", "RPUSH list x"] {
        call(client, request);
    }
    for conditions in ["IFEQ s text", "ifeq n 7", "IFNE n 07", "IFNE none x", "NX none", "XX list NX xx IFNE s nx"] {
        assert_eq!(exec(client, "PING", conditions).list(), [status("PONG")], "{conditions}");
    }
    for conditions in ["IFEQ s other", "IFEQ none x", "IFNE n 7", "NX list", "XX none", "XX s XX none"] {
        assert_eq!(exec(client, "SET ran 1", conditions), Reply::Nil, "{conditions}");
    }
    for conditions in ["IFEQ list x", "IFNE list x", "IFEQ s", "XX", "XX s OTHER s"] {
        assert!(exec(client, "SET ran 1", conditions).text().starts_with("EXECABORT"), "{conditions}");
    }
    assert_eq!(call(client, "EXEC XX s"), error("ERR EXEC without MULTI"));
    assert_eq!(call(client, "GET ran"), Reply::Nil);
    assert_eq!(call(client, "COMMAND GETKEYS EXEC IFEQ a nx NX b").list(), ["a", "b"].map(bulk));
}

#[test]
fn conditions_are_not_propagated() {
    let server = Server::with_config("appendonly yes\nenable-debug-command yes\n");
    let client = &mut server.client();
    for request in ["DEBUG SET-ACTIVE-EXPIRE 0", "SET a 1 PX 1", "SET b 1 PX 1"] {
        call(client, request);
    }
    client.wait_server_ms(3);
    assert_eq!(exec(client, "SET failed 1", "XX a"), Reply::Nil);
    assert_eq!(exec(client, "SET ran 1", "NX b").list(), [status("OK")]);
    assert_eq!(call(client, "DEBUG LOADAOF"), status("OK"));
    assert_eq!(call(client, "DBSIZE"), Reply::Int(1));
    assert_eq!(call(client, "GET ran"), bulk("1"));
}

#[test]
fn conditions_need_read_permission_in_the_database_that_they_read() {
    let server = Server::start();
    let client = &mut server.client();
    for request in ["ACL SETUSER u on nopass +@all %R~r %W~w db=1", "AUTH u x"] {
        assert_eq!(call(client, request), status("OK"));
    }
    let is_denied = |reply: Reply| reply.text().starts_with("EXECABORT Transaction discarded because of: NOPERM");
    assert!(is_denied(exec(client, "SELECT 1", "NX r")));
    assert_eq!(exec(client, "SELECT 1", "").list(), [status("OK")]);
    assert!(is_denied(exec(client, "PING", "NX r NX w")));
    assert_eq!(exec(client, "PING", "NX r").list(), [status("PONG")]);
}

#[test]
fn conditions_must_use_the_slot_of_the_transaction() {
    let nodes = Server::cluster_nodes(1);
    let client = &mut nodes[0].client();
    call(client, "CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the cluster is up", || call(client, "SET a 1") == status("OK"));
    assert!(exec(client, "SET a 2", "NX b").text().starts_with("CROSSSLOT"));
    assert_eq!(exec(client, "SET a 2", "NX {a}b").list(), [status("OK")]);
}
