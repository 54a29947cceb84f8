//! Tests of sentinel.conf compatibility: Redstart starts from files written by itself, Redis and Valkey, and Redis
//! starts from Redstart's files.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use nix::sys::signal::Signal;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, TempDir, binary, bulk, encode_request, error, free_port, status, wait_until};
use crate::sentinel::basics::{field, redstart_sentinel, sentinel};

/// Addresses such as 127.2 serve as host names here: a strict IP parser rejects them, and they resolve without DNS.
#[test]
fn file_with_host_names_and_duplicates_starts_redstart_and_then_redis() {
    let lines = "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel monitor main 127.2 1 1\n\
                 sentinel known-replica main 127.3 1\nsentinel known-replica main 127.4 1\n\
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
fn lease_no_survives_rewrites_and_auto_gives_a_file_for_redis() {
    let server = redstart_sentinel("sentinel monitor main 127.0.0.1 1 1\nsentinel lease main no\n");
    assert_eq!(server.client().call(&["SENTINEL", "FLUSHCONFIG"]), status("OK"));
    let server = sentinel(&binary(), server.into_dir(), "", free_port());
    let lease = field(&server.client().call(&["SENTINEL", "MASTER", "main"]), "lease");
    assert_eq!(lease, "off: leases are disabled on this sentinel");
    assert_eq!(server.client().call(&["SENTINEL", "SET", "main", "lease", "auto"]), status("OK"));
    assert!(!server.dir.read("sentinel.conf").contains("sentinel lease"));
    let Some(redis) = redis7_binary("redis-server") else { return };
    assert_eq!(sentinel(&redis, server.into_dir(), "", free_port()).client().call(&["PING"]), status("PONG"));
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

fn vote_request(port: usize, epoch: usize) -> Vec<u8> {
    encode_request(&["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", &port.to_string(), &epoch.to_string(), "id"])
}

#[test]
fn pipelined_votes_and_hellos_share_one_write_before_the_first_reply() {
    let ports: Vec<usize> = (0..20).map(|_| free_port().into()).collect();
    let monitor = |port| format!("sentinel monitor m{port} 127.0.0.1 {port} 2\n");
    let server = redstart_sentinel(&ports.iter().map(monitor).collect::<String>());
    let (mut client, peer) = (server.client(), format!("127.0.0.1,{},{}", free_port(), "f".repeat(40)));
    let writes = || server.dir.read("sentinel.log").matches("configuration saved on disk").count();
    let (before, mut pipeline) = (writes(), Vec::new());
    for (epoch, port) in (1..).zip(&ports) {
        let hello = format!("{peer},{epoch},m{port},127.0.0.1,{port},{epoch}");
        pipeline.extend(vote_request(*port, epoch));
        pipeline.extend(encode_request(&["PUBLISH", "__sentinel__:hello", &hello]));
    }
    client.send_raw(&pipeline);
    for (epoch, port) in (1..).zip(&ports) {
        assert_eq!(client.reply().list()[1..], [bulk("id"), Reply::Int(epoch)]);
        assert!(server.dir.read("sentinel.conf").contains(&format!("leader-epoch m{port} {epoch}\n")));
        assert_eq!(client.reply(), Reply::Int(1));
    }
    assert_eq!(writes() - before, 1);
}

#[test]
fn sentinel_with_lease_yes_withholds_the_votes_of_a_failed_write() {
    let large_replies = "COMMAND\r\n".repeat(500);
    for next in ["", "SENTINEL FLUSHCONFIG\r\n", "QUIT\r\n", "SHUTDOWN\r\n", &large_replies] {
        let port = free_port();
        let server = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {port} 2\nsentinel lease main yes\n"));
        let (mut client, path) = (server.client(), server.dir.join("sentinel.conf"));
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        client.send_raw(&[vote_request(port.into(), 1), vote_request(port.into(), 2), next.into()].concat());
        assert!(client.try_reply().is_err(), "{next:.20}");
    }
}

#[test]
fn hellos_on_many_links_are_saved_together() {
    const MASTERS: usize = 40;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let monitor = |n| format!("sentinel monitor m{n} 127.0.0.1 {port} 2\n");
    let server = redstart_sentinel(&(0..MASTERS).map(monitor).collect::<String>());
    let subscribes = |link: &&TcpStream| {
        let mut words = BufReader::new(*link).lines().map(Result::unwrap);
        words.find(|word| word == "SUBSCRIBE" || word == "PING").unwrap() == "SUBSCRIBE"
    };
    let links: Vec<_> = listener.incoming().take(2 * MASTERS).map(Result::unwrap).collect();
    let subscribed: Vec<_> = links.iter().filter(subscribes).collect();
    let log_count = |text| server.dir.read("sentinel.log").matches(text).count();
    let (before, peer) = (log_count("saved on disk"), format!("127.0.0.1,{},{}", free_port(), "f".repeat(40)));
    server.signal(Signal::SIGSTOP);
    wait_until("the sentinel to stop", || server.proc_status("State").starts_with('T'));
    for (n, mut link) in subscribed.into_iter().enumerate() {
        let hello = format!("{peer},0,m{n},127.0.0.1,{port},0");
        link.write_all(&encode_request(&["message", "__sentinel__:hello", &hello])).unwrap();
    }
    server.signal(Signal::SIGCONT);
    wait_until("all hellos", || log_count("+sentinel ") == MASTERS);
    server.client().call(&["PING"]);
    // The sentinel may have stopped within an event loop iteration, which then reads some of the hellos.
    assert!(log_count("saved on disk") - before <= 2);
}
