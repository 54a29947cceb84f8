//! A master that restarts with older data than its replica: when sentinels replace it, and when it stays in charge.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use nix::sys::signal::Signal;

use crate::fixtures::netns::{cut_link, with_netns};
use crate::fixtures::nodes::{Node, copy_of};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, TEST_TIMEOUT, TempDir, binary, encode_request, free_port, status, wait_until};
use crate::sentinel::basics::{info_has_line, master_port, sentinel};

const SNAPSHOTS: &str = "--cluster-enabled no --appendonly no --save 3600 1";

/// Starts a master whose snapshot has the key `old`, and a replica that also has the key `new`.
pub fn pair(options: &str) -> (Node, Node) {
    let mut master = Node::new(binary()).with(SNAPSHOTS).with(options);
    master.start();
    let replica = add_replica(&master, options);
    ["SET old 1", "SAVE", "SET new 1"].into_iter().for_each(|it| master.ok(it));
    wait_for_sync(&master, &replica);
    (master, replica)
}

pub fn add_replica(master: &Node, options: &str) -> Node {
    let mut replica = Node::new(binary()).with(SNAPSHOTS).with(options);
    replica.add_options(&format!("--replicaof 127.0.0.1 {}", master.port));
    replica.start();
    wait_for_sync(master, &replica);
    replica
}

#[track_caller]
pub fn wait_for_sync(master: &Node, replica: &Node) {
    let position = |node: &Node| ["master_replid", "master_repl_offset"].map(|field| node.client().info(field));
    wait_until("the replica to have the master's position", || {
        replica.client().info("master_link_status") == "up" && position(master) == position(replica)
    });
    wait_until("the sync's child to end", || master.client().info("rdb_bgsave_in_progress") == "0");
}

pub fn has_new_key(node: &Node) -> bool {
    node.run("EXISTS new") == Reply::Int(1)
}

/// Makes the replica count as monitored by a sentinel, as long as the returned client exists.
pub fn watch(replica: &Node) -> Client {
    let mut client = replica.client();
    client.call(&["SUBSCRIBE", "__sentinel__:hello"]);
    client
}

pub fn wait_until_behind(master: &Node) {
    wait_until("the master to be behind", || info_has_line(master.port, "master_behind_replica:1") == Some(true));
}

#[test]
#[ignore = "slow"]
fn sentinel_replaces_and_demotes_a_master_that_restarts_behind_its_replica() {
    for program in [binary()].into_iter().chain(redis7_binary("redis-server")) {
        let (mut master, replica) = pair("");
        let lines =
            format!("sentinel monitor main 127.0.0.1 {} 1\nsentinel down-after-milliseconds main 2000\n", master.port);
        let sentinel = sentinel(&program, TempDir::new(), &lines, free_port());
        wait_until("the sentinel to watch the replica", || {
            replica.run("PUBSUB NUMSUB __sentinel__:hello").list()[1] == Reply::Int(1)
        });
        master.kill();
        master.start();
        wait_until("the failover", || master_port(&sentinel) == replica.port);
        wait_until("the demotion", || info_has_line(master.port, "role:slave") == Some(true));
        for port in [master.port, replica.port] {
            // A sentinel disconnects the clients of a server that it reconfigures.
            wait_until("the newer data", || {
                let client = Client::try_connect(port, TEST_TIMEOUT);
                client.and_then(|mut it| it.try_call(&[&["EXISTS", "new"]])) == Some(Reply::Int(1))
            });
        }
        assert!(master.log().contains(".presync-"), "the demoted master keeps its snapshot");
    }
}

#[test]
#[ignore = "slow"]
fn master_that_is_behind_serves_nothing_until_an_administrator_puts_it_in_charge() {
    let (mut master, replica) = pair("");
    let _sentinel = watch(&replica);
    master.kill();
    master.start();
    wait_until_behind(&master);
    // Neither a clean restart nor a demotion without a sync makes the old data prevail.
    master.restart();
    wait_until_behind(&master);
    master.ok(&format!("REPLICAOF 127.0.0.1 {}", master.port));
    master.ok("REPLICAOF NO ONE");
    for (command, code) in [("PING", "BEHIND"), ("GET old", "LOADING"), ("SET a 1", "LOADING"), ("SAVE", "LOADING")] {
        assert_matches!(master.run(command), Reply::Error(text) if text.starts_with(code), "{command}");
    }
    assert!(has_new_key(&replica));

    master.ok("REPLICAOF NO ONE");
    assert_eq!(master.run("PING"), status("PONG"));
    wait_for_sync(&master, &replica);
    assert!(!has_new_key(&replica));
    crate::persistence::presync_copy::run_logged_commands(&replica.log());
    assert!(has_new_key(&master));
}

#[test]
#[ignore = "slow"]
fn master_stays_in_charge_if_an_operator_has_chosen_its_data_or_the_replica_is_late() {
    for case in ["clean stop", "restored snapshot", "restarted replica", "late replica", "changed replica"] {
        let (mut master, mut replica) = pair("");
        if case == "clean stop" {
            master.client().send(&["SHUTDOWN", "NOSAVE"]);
            master.wait_for_exit();
        }
        if case == "changed replica" {
            ["CONFIG SET replica-read-only no", "SET old local"].into_iter().for_each(|it| replica.ok(it));
        }
        if master.is_up() {
            master.kill();
        }
        match case {
            "restored snapshot" => master.restore(&copy_of(master.dir())),
            "restarted replica" => replica.restart(),
            "late replica" => {
                replica.signal(Signal::SIGSTOP);
                master.add_options("--repl-timeout 1");
            }
            _ => {}
        }
        master.start();
        if case == "late replica" {
            master.client().wait_server_ms(1_200);
            master.ok("CONFIG SET repl-timeout 60");
            replica.signal(Signal::SIGCONT);
        }
        wait_for_sync(&master, &replica);
        assert!(!has_new_key(&master) && !has_new_key(&replica), "{case}");
        assert_ne!(replica.client().info("presync_copy_size"), "0", "{case}");
    }
}

#[test]
#[ignore = "slow"]
fn replica_gives_up_a_silent_connection_only_if_the_master_has_restarted() {
    with_netns(&["10.9.0.2"], || {
        let (mut master, replica) = pair("--repl-timeout 600");
        replica.ok("CONFIG SET bind-source-addr 10.9.0.2");
        replica.run("CLIENT KILL TYPE master");
        wait_until("the new link", || master.client().info("slave0").contains("10.9.0.2"));
        wait_for_sync(&master, &replica);
        master.change_password("changed");
        replica.ok("CONFIG SET masterauth changed");
        // From now on, new connections work, while the old one never gets an answer.
        cut_link("127.0.0.1", "10.9.0.2");
        replica.ok("CONFIG SET bind-source-addr 127.0.0.1");
        let mut client = master.client();
        let mut connections = || client.info("total_connections_received").parse::<u64>().unwrap();
        let before = connections();
        wait_until("several probes", || connections() >= before + 4);
        assert_eq!([client.info("connected_slaves"), client.info("sync_partial_ok")], ["1", "1"]);

        master.kill();
        master.start();
        wait_until("the copy of the newer data", || has_new_key(&master));
    });
}

#[test]
#[ignore = "slow"]
fn replica_logs_once_that_its_user_may_not_probe_a_silent_master() {
    with_netns(&["10.9.0.2"], || {
        let (master, replica) = pair("--repl-timeout 600");
        master.ok("ACL SETUSER replication on >secret +psync +replconf +ping");
        replica.ok("CONFIG SET masteruser replication masterauth secret bind-source-addr 10.9.0.2");
        replica.run("CLIENT KILL TYPE master");
        wait_until("the new link", || master.client().info("slave0").contains("10.9.0.2"));
        wait_for_sync(&master, &replica);
        cut_link("127.0.0.1", "10.9.0.2");
        replica.ok("CONFIG SET bind-source-addr 127.0.0.1");
        let warnings = || replica.log().matches("the permission +info").count();
        wait_until("the warning", || warnings() > 0);
        let mut client = master.client();
        let mut connections = || client.info("total_connections_received").parse::<u64>().unwrap();
        let before = connections();
        wait_until("further probes", || connections() >= before + 3);
        assert_eq!(warnings(), 1);
    });
}

#[test]
#[ignore = "slow"]
fn clean_restart_keeps_a_flush_after_the_backlog_has_expired() {
    for case in ["snapshot", "no persistence", "earlier restart"] {
        let (mut master, replica) = pair("--repl-backlog-ttl 1");
        replica.signal(Signal::SIGSTOP);
        master.run("CLIENT KILL TYPE replica");
        wait_until("the backlog to expire", || master.client().info("repl_backlog_active") == "0");
        if case == "earlier restart" {
            master.restart();
        }
        master.ok("FLUSHALL");
        if case == "no persistence" {
            std::fs::remove_file(master.dir().join("dump.rdb")).unwrap();
            for _ in 0..2 {
                master.call_ok(&["CONFIG", "SET", "save", ""]);
                master.restart();
            }
        } else {
            master.restart();
        }
        replica.signal(Signal::SIGCONT);
        wait_for_sync(&master, &replica);
        assert!(!has_new_key(&master) && !has_new_key(&replica), "{case}");
    }
}

#[test]
fn published_messages_do_not_put_a_replica_ahead() {
    let (mut master, replica) = pair("");
    master.ok("SAVE");
    master.run("PUBLISH news hello");
    wait_for_sync(&master, &replica);
    master.kill();
    master.start();
    wait_for_sync(&master, &replica);
    assert!(has_new_key(&replica) && !master.log().contains("older data"), "{}", master.log());
}

#[test]
#[ignore = "slow"]
fn sentinel_promotes_an_emptied_replica_without_waiting_for_its_timeout() {
    let (mut master, replica) = pair("--repl-timeout 600");
    master.run("DEL old new");
    wait_for_sync(&master, &replica);
    let lines =
        format!("sentinel monitor main 127.0.0.1 {} 1\nsentinel down-after-milliseconds main 600000\n", master.port);
    let sentinel = sentinel(&binary(), TempDir::new(), &lines, free_port());
    wait_until("the sentinel to watch the replica", || {
        replica.run("PUBSUB NUMSUB __sentinel__:hello").list()[1] == Reply::Int(1)
    });
    master.kill();
    master.start();
    wait_until("the failover", || master_port(&sentinel) == replica.port);
    wait_until("the demotion", || info_has_line(master.port, "role:slave") == Some(true));
    let log = sentinel.log();
    assert!(!log.contains(&format!("+sdown master main 127.0.0.1 {}", replica.port)), "{log}");
}

#[test]
#[ignore = "slow"]
fn sentinel_waits_for_a_silent_replica_before_it_replaces_a_master_that_is_behind() {
    let (mut master, replica) = pair("--repl-timeout 600");
    let silent = add_replica(&master, "");
    let lines =
        format!("sentinel monitor main 127.0.0.1 {} 1\nsentinel down-after-milliseconds main 600000\n", master.port);
    let sentinel = sentinel(&binary(), TempDir::new(), &lines, free_port());
    let is_watched = |node: &Node| node.run("PUBSUB NUMSUB __sentinel__:hello").list()[1] == Reply::Int(1);
    wait_until("the sentinel to watch the replicas", || is_watched(&replica) && is_watched(&silent));
    silent.freeze();
    master.kill();
    master.start();
    wait_until_behind(&master);
    replica.client().wait_server_ms(4_000);
    assert!(!sentinel.log().contains("+sdown master"), "{}", sentinel.log());
    silent.signal(Signal::SIGCONT);
    wait_until("the failover", || master_port(&sentinel) != master.port);
}

#[test]
#[ignore = "slow"]
fn sentinel_failover_replaces_a_master_that_is_behind_at_once() {
    let (mut master, replica) = pair("");
    let lines =
        format!("sentinel monitor main 127.0.0.1 {} 1\nsentinel down-after-milliseconds main 600000\n", master.port);
    // With as many keys as before, only the master's own report shows that it has lost data.
    ["SAVE", "SET new 2"].into_iter().for_each(|it| master.ok(it));
    wait_for_sync(&master, &replica);
    let sentinel = sentinel(&binary(), TempDir::new(), &lines, free_port());
    wait_until("the sentinel to watch the replica", || {
        replica.run("PUBSUB NUMSUB __sentinel__:hello").list()[1] == Reply::Int(1)
    });
    master.kill();
    master.start();
    wait_until_behind(&master);
    wait_until("the command", || sentinel.client().call(&["SENTINEL", "FAILOVER", "main"]) == status("OK"));
    wait_until("the failover", || master_port(&sentinel) == replica.port);
}

/// Redis before 7.0 replicates SCRIPT LOAD, which changes no key.
#[test]
fn replicated_script_does_not_mark_a_replica_as_diverged() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut replica = Node::new(binary()).with(SNAPSHOTS).with(&format!("--replicaof 127.0.0.1 {port}"));
    replica.start();
    let id = "a".repeat(40);
    // Answers the handshake, and returns the connection with the replica's claim.
    let accept = || {
        let (mut stream, mut claim) = (listener.accept().unwrap().0, None);
        for line in BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap) {
            match line.as_str() {
                "PING" => stream.write_all(b"+PONG\r\n").unwrap(),
                "REPLCONF" => stream.write_all(b"+OK\r\n").unwrap(),
                "PSYNC" => break,
                _ if line.contains(&id) => claim = Some(line),
                _ => {}
            }
        }
        (stream, claim)
    };
    let (mut stream, _) = accept();
    let script = encode_request(&["SCRIPT", "LOAD", "return 1"]);
    write!(stream, "+FULLRESYNC {id} 0\r\n$18\r\n").unwrap();
    stream.write_all(&[b"REDIS0009\xff\0\0\0\0\0\0\0\0", &script[..]].concat()).unwrap();
    wait_until("the script", || replica.client().info("slave_repl_offset") == script.len().to_string());
    drop(stream);
    let claim = accept().1.expect("the replica describes its data");
    assert!(claim.ends_with(",0"), "{claim}");
}
