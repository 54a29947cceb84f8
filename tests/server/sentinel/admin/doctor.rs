//! SENTINEL DOCTOR names the cause when a failover would fail or lose data.

use super::fixture::*;
use crate::harness::{Server, TempDir, binary, free_port, status};
use crate::security::tls::{file, tls_config};
use crate::sentinel::basics::redstart_sentinel;

#[test]
fn doctor_reports_that_the_only_replica_is_not_connected() {
    let group = Group::servers(1, "");
    let sentinel = start_sentinel(&binary(), TempDir::new(), &monitor(group.first), free_port());
    wait_for_diagnosis(&sentinel, "would succeed");
    let mut replica = group.servers[1].client();
    assert_eq!(replica.call(&["CONFIG", "SET", "masteruser", "unknown", "masterauth", "wrong"]), status("OK"));
    group.servers[0].client().call(&["CLIENT", "KILL", "TYPE", "replica"]);
    let port = group.servers[1].port;
    let gap = format!("could lose data: 127.0.0.1:{port} would take over, but it is not connected to the master.");
    wait_for_diagnosis(&sentinel, &gap);
    assert_eq!(replica.call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), status("OK"));
    wait_for_diagnosis(&sentinel, "would succeed");
}

#[test]
fn doctor_reports_a_replica_that_has_never_synced() {
    let master = data_server(TempDir::new(), free_port(), "");
    let args = format!("--masteruser unknown --masterauth wrong {}", replicaof(master.port));
    let replica = data_server(TempDir::new(), free_port(), &args);
    let lines = format!("{}sentinel known-replica main 127.0.0.1 {}\n", monitor(master.port), replica.port);
    let sentinel = start_sentinel(&binary(), TempDir::new(), &lines, free_port());
    wait_for_diagnosis(&sentinel, "but it is not connected to the master.");
    drop(master);
    wait_for_diagnosis(&sentinel, "but it has not synced with the master.");
}

#[test]
fn doctor_names_a_missing_or_wrong_auth_pass() {
    let master = data_server(TempDir::new(), free_port(), "--requirepass secret");
    let sentinel = redstart_sentinel(&monitor(master.port));
    let set = |password| sentinel.client().call(&["SENTINEL", "SET", "main", "auth-pass", password]);
    wait_for_diagnosis(&sentinel, &format!("127.0.0.1:{} asks for a password: set 'auth-pass'.", master.port));
    assert_eq!(set("wrong"), status("OK"));
    wait_for_diagnosis(&sentinel, "rejects the password: check 'auth-pass' and 'auth-user'.");
    assert_eq!(set("secret"), status("OK"));
    wait_for_diagnosis(&sentinel, "no replica is known.\n");
}

#[test]
fn doctor_names_a_rejected_certificate() {
    let port = free_port();
    let _master = Server::with_config(&tls_config(port));
    let own = format!("tls-client-cert-file {}\ntls-client-key-file {}\n", file("expired.crt"), file("expired.key"));
    let sentinel =
        redstart_sentinel(&format!("{}{own}tls-replication yes\n{}", tls_config(free_port()), monitor(port)));
    wait_for_diagnosis(&sentinel, "it rejected this server's certificate (CertificateExpired)");
}

fn monitor(port: u16) -> String {
    format!("sentinel monitor main 127.0.0.1 {port} 1\nsentinel down-after-milliseconds main {NEVER}\n")
}
