//! SENTINEL DOCTOR names the cause when a failover would fail or lose data.

use std::process::Command;

use super::fixture::*;
use crate::harness::{Server, TempDir, binary, free_port, program, status, wait_until};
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
    // The sentinel can compare the replication IDs only if it has the master's INFO.
    let run_id = master.client().info("run_id");
    let fields = || sentinel.client().call(&["SENTINEL", "MASTER", "main"]);
    wait_until("the master's INFO", || fields().list().iter().any(|field| field.text() == run_id));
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
    wait_until("no rejection", || wait_for_diagnosis(&sentinel, "").ends_with("no replica is known."));
}

#[test]
fn doctor_of_a_single_sentinel_mentions_the_lease_only_with_lease_yes() {
    let group = Group::servers(1, "");
    let sentinel = start_sentinel(&binary(), TempDir::new(), &monitor(group.first), free_port());
    let healthy = format!("A failover of 'main' would succeed: 127.0.0.1:{} would take over.", group.servers[1].port);
    assert_eq!(wait_for_diagnosis(&sentinel, "would succeed"), healthy);
    assert_eq!(sentinel.client().call(&["SENTINEL", "SET", "main", "lease", "yes"]), status("OK"));
    wait_for_diagnosis(&sentinel, "lease");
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

/// The permissions that the manual of Redis gives a sentinel.
const RULES_OF_REDIS: &str = "allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish +info \
                              +client|setname +client|kill +script|kill";

fn set_rules(group: &Group, rules: &str) {
    let request: Vec<&str> = "ACL SETUSER watcher on >secret".split(' ').chain(rules.split(' ')).collect();
    group.servers.iter().for_each(|server| assert_eq!(server.client().call(&request), status("OK")));
}

fn monitored_by_user(rules: &str) -> (Group, Server) {
    let group = Group::servers(1, "");
    set_rules(&group, rules);
    let lines = format!("{}sentinel auth-user main watcher\nsentinel auth-pass main secret\n", monitor(group.first));
    let sentinel = start_sentinel(&binary(), TempDir::new(), &lines, free_port());
    (group, sentinel)
}

#[test]
fn doctors_name_the_permissions_that_sentinel_failover_lacks() {
    let (group, sentinel) = monitored_by_user(RULES_OF_REDIS);
    for server in &group.servers {
        let denial = format!("+failover on 127.0.0.1:{}, so writes fail briefly", server.port);
        wait_for_diagnosis(&sentinel, &denial);
    }
    wait_until("the log line", || {
        sentinel.dir.read("sentinel.log").contains("'watcher' lacks the ACL permission +failover on")
    });
    for options in [&[][..], &["--sentinel", "main"]] {
        let address = format!("127.0.0.1:{}", sentinel.port);
        let output = Command::new(program("redis-stat")).arg("doctor").args(options).arg(address).output().unwrap();
        let report = String::from_utf8(output.stdout).unwrap();
        assert!(report.contains("+failover"), "{report}");
    }
    set_rules(&group, "+failover");
    wait_until("no missing permission", || !wait_for_diagnosis(&sentinel, "would succeed").contains("permission"));
    assert!(accepts_write(group.first));
}

#[test]
fn sentinel_failover_proceeds_with_the_permissions_of_redis() {
    let (group, sentinel) = monitored_by_user(RULES_OF_REDIS);
    manual_failover(&sentinel);
    assert_eq!(wait_for_new_master(&sentinel, group.first), group.servers[1].port);
    wait_until("the warning", || sentinel.dir.read("sentinel.log").contains("# The master rejected FAILOVER TO"));
}

#[test]
fn doctor_names_the_command_that_a_hello_needs() {
    let (group, sentinel) = monitored_by_user("+@all allchannels -slaveof -replicaof");
    wait_for_diagnosis(&sentinel, "lacks the ACL permission &__sentinel__:hello or +slaveof (add both) on");
    set_rules(&group, "+slaveof");
    wait_until("no missing permission", || !wait_for_diagnosis(&sentinel, "would succeed").contains("permission"));
}

#[test]
fn doctor_names_any_permission_that_was_denied() {
    let (group, sentinel) = monitored_by_user("+@all resetchannels");
    wait_for_diagnosis(&sentinel, "lacks the ACL permission &__sentinel__:hello on");
    set_rules(&group, "allchannels -config|rewrite");
    wait_until("no missing permission", || !wait_for_diagnosis(&sentinel, "would succeed").contains("permission"));
    manual_failover(&sentinel);
    wait_until("the log line", || {
        sentinel.dir.read("sentinel.log").contains("lacks the ACL permission +config|rewrite on")
    });
}

fn monitor(port: u16) -> String {
    format!("sentinel monitor main 127.0.0.1 {port} 1\nsentinel down-after-milliseconds main {NEVER}\n")
}
