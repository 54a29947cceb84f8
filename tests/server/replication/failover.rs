//! FAILOVER leaves one master, even if the target's reply is lost.

use std::assert_matches;

use crate::harness::{Reply, Server, status, wait_until};

#[test]
fn target_accepts_a_repeated_request_only_if_it_has_the_writes() {
    let master = Server::with_config("repl-diskless-sync-delay 0\n");
    let target = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", master.port));
    let mut client = target.client();
    wait_until("the sync", || client.info("master_link_status") == "up");
    let id = client.info("master_replid");
    assert_eq!(client.call(&["REPLICAOF", "NO", "ONE"]), status("OK"));
    let byte: i64 = client.info("second_repl_offset").parse().unwrap();
    let request = |id: &str, byte: i64| target.client().call(&["PSYNC", id, &byte.to_string(), "FAILOVER"]);
    assert_eq!(request(&id, byte), status("CONTINUE"));
    assert_matches!(request(&id, byte + 1), Reply::Error(_));
    assert_matches!(request(&"1".repeat(40), byte), Reply::Error(_));
}
