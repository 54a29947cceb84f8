//! Tests of sentinel.conf compatibility: Redstart starts from files written by itself, Redis and Valkey, and Redis
//! starts from Redstart's files.

use std::fs;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, TempDir, binary, bulk, error, free_port, status};
use crate::sentinel::{field, redstart_sentinel, sentinel};

/// Addresses such as 127.2 serve as host names here: a strict IP parser rejects them, and they resolve without DNS.
#[test]
fn file_with_host_names_and_duplicates_starts_redstart_and_then_redis() {
    let lines = "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel monitor main 127.2 1 1\n\
                 sentinel lease main no\nsentinel known-replica main 127.3 1\nsentinel known-replica main 127.4 1\n\
                 sentinel known-replica main 127.4 1\nsentinel known-replica main 127.2 1\n";
    let (mut directory, port) = (TempDir::new(), free_port());
    for program in [Some(binary()), Some(binary()), redis7_binary("redis-server")].into_iter().flatten() {
        let server = sentinel(&program, directory, lines, port);
        let replicas = server.client().call(&["SENTINEL", "REPLICAS", "main"]);
        let mut hosts: Vec<String> = replicas.list().iter().map(|replica| field(replica, "ip")).collect();
        hosts.sort();
        assert_eq!(hosts, ["127.3", "127.4"]);
        directory = server.into_dir();
    }
}

#[test]
fn sentinel_restarts_after_copying_an_included_monitor_line() {
    let directory = TempDir::new();
    let included =
        directory.write("included.conf", "sentinel monitor main 127.0.0.1 1 1\nsentinel rename-command main A B\n");
    let server = sentinel(&binary(), directory, &format!("include {included}\n"), free_port());
    assert_eq!(server.client().call(&["SENTINEL", "SET", "main", "quorum", "3"]), status("OK"));
    let server = sentinel(&binary(), server.into_dir(), "", free_port());
    assert_eq!(field(&server.client().call(&["SENTINEL", "MASTER", "main"]), "quorum"), "3");
}

#[test]
fn valkey_spellings_are_accepted_and_rewritten_for_redis() {
    let server = redstart_sentinel(
        "user default on nopass sanitize-payload ~* &* alldbs +@all\nsentinel monitor main 127.0.0.1 1 1\n\
         sentinel primary-reboot-down-after-period main 5000\n",
    );
    let mut client = server.client();
    let mut ask = |line: &str| client.call(&format!("SENTINEL {line}").split(' ').collect::<Vec<_>>());
    assert_eq!(ask("GET-PRIMARY-ADDR-BY-NAME main").list(), [bulk("127.0.0.1"), bulk("1")]);
    assert_eq!((field(&ask("PRIMARY main"), "port"), ask("PRIMARIES").list().len()), ("1".to_owned(), 1));
    assert_eq!(ask("IS-PRIMARY-DOWN-BY-ADDR 127.0.0.1 1 0 *").list()[1], bulk("*"));
    assert_eq!(ask("FAILOVER main COORDINATED"), error("NOGOODSLAVE No suitable replica to promote"));
    assert_eq!(ask("FAILOVER main other"), error("ERR Unknown failover option specified"));
    assert_eq!(ask("SET main primary-reboot-down-after-period 7"), status("OK"));
    let file = server.dir.read("sentinel.conf");
    assert!(file.contains("sentinel master-reboot-down-after-period main 7\n"), "{file}");
    assert!(!file.contains("primary") && !file.contains("alldbs"), "{file}");
}

#[test]
fn default_sentinel_votes_although_its_file_is_unwritable() {
    let server = redstart_sentinel("sentinel monitor main 127.0.0.1 1 1\n");
    let path = server.dir.join("sentinel.conf");
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    let mut client = server.client();
    let unsaved = error("ERR Failed to save config file. Check server logs.");
    assert_eq!(client.call(&["SENTINEL", "SET", "main", "quorum", "2"]), unsaved);
    let vote = client.call(&["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", "1", "9", "candidate"]);
    assert_eq!(vote.list()[1..], [bulk("candidate"), Reply::Int(9)]);
}
