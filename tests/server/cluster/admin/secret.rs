//! `cluster-secret`: enabling and changing it, and what protected mode refuses.

use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use super::fixture::*;
use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Reply, Server, TEST_TIMEOUT, TempDir, binary, poll_until, status, wait_until};

const OLD: &str = "0123456789abcdef0123456789abcdef";
const NEW: &str = "fedcba9876543210fedcba9876543210";
const MODE: &str = "cluster-bus-port-protected-mode";
const MISMATCH: &str = "have a different cluster-secret";
/// A node tries to connect several times in this period.
const SEVERAL_ATTEMPTS: Duration = Duration::from_millis(600);

fn protected(secrets: &str) -> String {
    format!("--cluster-secret {secrets} --{MODE} yes")
}

fn started(timeout: Duration, options: &str) -> Node {
    let mut node = node(timeout).with(options);
    node.start();
    node
}

fn set_secret(node: &Node, secrets: &str) {
    node.call_ok(&["CONFIG", "SET", "cluster-secret", secrets]);
}

fn protect(node: &Node) -> Reply {
    node.call(&["CONFIG", "SET", MODE, "yes"])
}

fn plain_links(node: &Node) -> String {
    node.client().info("cluster_bus_plain_links")
}

fn doctor(node: &Node) -> String {
    tool("redis-cli", &format!("--cluster doctor {}", node.address())).1
}

fn wait_for_queries(cluster: &Cluster) {
    let finds_both = |node: &Node| matches!(node.run("TS.QUERYINDEX kind=test"), Reply::Array(keys) if keys.len() == 2);
    cluster.wait("each node can query the other", || cluster.running().all(finds_both));
}

/// Forms two masters that have query links to each other.
fn with_query_links(options: &str) -> Cluster {
    let cluster = form_with(2, 0, LONG_TIMEOUT, options);
    cluster[0].ok("TS.CREATE {b} LABELS kind test");
    cluster[1].ok("TS.CREATE {a} LABELS kind test");
    wait_for_queries(&cluster);
    cluster
}

#[test]
fn cluster_secret_is_enabled_and_changed_node_by_node() {
    let cluster = with_query_links("");
    set_secret(&cluster[0], OLD);
    assert!(protect(&cluster[0]).text().contains(&cluster[1].id()), "a missing link is not a protected one");
    wait_for_queries(&cluster);
    cluster.wait("the bus and query links are plain again", || plain_links(&cluster[0]) == "4");
    assert!(protect(&cluster[0]).text().contains(&format!("{} has a plain link", cluster[1].address())));
    assert!(doctor(&cluster[0]).contains("plain links: 4"));

    set_secret(&cluster[1], OLD);
    wait_for_queries(&cluster);
    for node in cluster.running() {
        cluster.wait("no link is plain", || plain_links(node) == "0");
        cluster.wait("protected mode is accepted", || protect(node) == status("OK"));
    }
    for secrets in [&format!("{OLD} {NEW}"), &format!("{NEW} {OLD}"), NEW] {
        for node in cluster.running() {
            set_secret(node, secrets);
            assert!(cluster.is_writable());
            wait_for_queries(&cluster);
        }
    }
    assert!(cluster.running().all(|node| plain_links(node) == "0" && !node.log().contains(MISMATCH)));

    cluster.running().for_each(|node| node.call_ok(&["CONFIG", "SET", MODE, "no"]));
    for node in cluster.running() {
        set_secret(node, "");
        wait_for_queries(&cluster);
    }
}

#[test]
fn cluster_secret_keeps_out_nodes_without_it() {
    let plain = (String::new(), "does not use cluster-secret", "this node uses neither");
    for (options, own_line, other_line) in [plain, (protected(&format!("{NEW} {OLD}")), MISMATCH, MISMATCH)] {
        let nodes = Cluster(vec![started(LONG_TIMEOUT, &protected(OLD)), started(LONG_TIMEOUT, &options)]);
        let (own, other) = (&nodes[0], &nodes[1]);
        own.ok(&format!("CLUSTER MEET {} {}", other.host, other.port));
        other.ok(&format!("CLUSTER MEET {} {}", own.host, own.port));
        let is_logged_once =
            || own.log().matches(own_line).count() == 1 && other.log().matches(other_line).count() == 1;
        nodes.wait("both sides log the reason", is_logged_once);
        nodes.assert_holds_for(SEVERAL_ATTEMPTS, "the reason is not repeated", is_logged_once);
        assert!(nodes.running().all(|node| node.cluster_info("cluster_stats_messages_received") == "0"));
        assert_eq!(own.cluster_info("cluster_stats_messages_sent"), "0");
    }
}

#[test]
fn cluster_secret_refuses_a_plain_query_link() {
    let node = started(LONG_TIMEOUT, &protected(OLD));
    let mut link = crate::harness::Client::connect(node.port + 10_000);
    link.send_raw(b"RSq1\0");
    assert_eq!(link.read_until_closed(), b"");
    wait_until("the log line", || node.log().contains("does not use cluster-secret"));
}

#[test]
fn cluster_secret_closes_the_links_of_a_retired_secret() {
    let cluster = with_query_links(&protected(OLD));
    set_secret(&cluster[0], NEW);
    for node in cluster.running() {
        cluster.wait("the bus links are closed", || node.run("CLUSTER LINKS").list().is_empty());
        assert!(is_error(&node.run("TS.QUERYINDEX kind=test"), "CLUSTERDOWN"));
    }
    cluster.wait("the doctor finds the cause", || doctor(&cluster[0]).contains("cluster-secret differs"));
    set_secret(&cluster[1], NEW);
    wait_for_queries(&cluster);
}

#[test]
fn cluster_secret_that_a_node_lacks_is_found_by_the_doctor() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, &protected(OLD));
    let findings = || doctor(&cluster[0]).matches("uses no cluster-secret").count();
    assert_eq!(findings(), 0);
    cluster[1].call_ok(&["CONFIG", "SET", MODE, "no", "cluster-secret", ""]);
    assert_eq!(findings(), 1);
}

#[test]
fn cluster_secret_round_that_a_node_has_missed_is_found_by_the_doctor() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, &protected(OLD));
    let finding =
        format!("differs between these groups of nodes: ({}), ({})", cluster[0].address(), cluster[1].address());
    for secrets in [&format!("{OLD} {NEW}"), &format!("{NEW} {OLD}"), NEW] {
        set_secret(&cluster[0], secrets);
        let report = doctor(&cluster[0]);
        assert!(report.contains(&finding) && !report.contains(OLD) && !report.contains(NEW), "{report}");
        set_secret(&cluster[1], secrets);
        let report = doctor(&cluster[0]);
        assert!(!report.contains("groups of nodes"), "{report}");
        assert_eq!(report.contains("is not finished"), secrets != NEW, "{report}");
    }
    cluster[1].ok("ACL SETUSER default -config");
    assert!(doctor(&cluster[0]).contains(&format!("cluster-secret was not compared on {}", cluster[1].address())));
}

#[test]
fn cluster_secret_that_is_wrong_splits_nothing_without_protected_mode() {
    let cluster = with_query_links("");
    set_secret(&cluster[0], OLD);
    // With the second value, only one side rejects the other.
    for secrets in [NEW, &format!("{NEW} {OLD}")] {
        set_secret(&cluster[1], secrets);
        wait_for_queries(&cluster);
        cluster.wait("all links are plain", || plain_links(&cluster[0]) == "4");
        assert!(doctor(&cluster[0]).contains("cluster-secret differs"));
    }
    set_secret(&cluster[0], NEW);
    for node in cluster.running() {
        cluster.wait("protected mode is accepted", || protect(node) == status("OK"));
    }
}

#[test]
fn cluster_secret_sends_no_password_to_an_unconfirmed_address() {
    let mut cluster = form_with(2, 1, LONG_TIMEOUT, &protected(OLD));
    let id = cluster[0].id();
    (0..3).rev().for_each(|index| cluster[index].stop());
    let listener = TcpListener::bind(cluster[0].address()).unwrap();
    listener.set_nonblocking(true).unwrap();
    cluster[1].start();
    cluster[2].start();
    cluster.wait("the replica waits", || cluster[2].log().contains("to confirm its address"));
    cluster[1].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 16383 16383 NODE {id}"));
    cluster.wait("the migration fails", || cluster[1].log().contains("has not confirmed its address"));
    assert!(!poll_until(SEVERAL_ATTEMPTS, || listener.accept().is_ok()));
    crate::harness::stop_listening(listener);
    cluster[0].start();
    cluster.wait_until_healthy();
}

#[test]
fn cluster_secret_limits_unfinished_handshakes() {
    for mode in ["yes", "no"] {
        let node = started(Duration::from_secs(3600), &format!("--cluster-secret {OLD} --{MODE} {mode}"));
        let idle: Vec<_> = (0..131).map(|_| TcpStream::connect((node.host, node.port + 10_000)).unwrap()).collect();
        let read = |mut link: &TcpStream, limit| {
            link.set_read_timeout(Some(limit)).unwrap();
            link.read(&mut [0]).map_err(|error| error.kind())
        };
        assert_eq!(read(&idle[0], TEST_TIMEOUT), Ok(0));
        assert_eq!(read(&idle[1], Duration::from_millis(10)), Err(ErrorKind::WouldBlock));
        let mut cluster = Cluster(vec![node]);
        cluster.join(Node::new(binary()).with(&protected(OLD)));
        cluster[0].ok("CONFIG SET cluster-node-timeout 1000");
        assert_eq!(read(&idle[130], TEST_TIMEOUT), Ok(0));
    }
}

#[test]
fn cluster_secret_is_not_used_with_tls_cluster() {
    let mut cluster = Cluster::over_tls(vec![binary(); 2], 2, LONG_TIMEOUT);
    cluster[0].add_options(&protected(OLD));
    cluster[0].restart();
    cluster.wait_until_healthy();
    assert_eq!(cluster[0].client().info("cluster_bus_secret_used"), "0");
    assert_eq!(plain_links(&cluster[0]), "0");
}

#[test]
fn cluster_secret_is_validated_and_rewritten() {
    let server = Server::start();
    let mut client = server.client();
    for (value, reason) in [
        (&OLD[1..], "at least 32"),
        (&format!("{OLD} {NEW} {OLD}"), "at most two"),
        (&format!("{OLD}'"), "quotes"),
        (&format!("{NEW} #{OLD}"), "begin with"),
    ] {
        assert!(client.call(&["CONFIG", "SET", "cluster-secret", value]).text().contains(reason));
        let line = format!("cluster-secret {value}\n");
        let Err((_, exited)) = Server::try_start(TempDir::new(), &line, &[]) else { panic!("{line} is accepted") };
        assert!(exited.output.contains(reason) && !exited.output.contains(&OLD[1..]), "{}", exited.output);
    }
    let mut rewrite = |value: &str| {
        assert_eq!(client.call(&["CONFIG", "SET", "cluster-secret", value]), status("OK"));
        assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
        server.dir().read("redis.conf")
    };
    assert!(rewrite(&format!("{OLD} {NEW}")).contains(&format!("\ncluster-secret {OLD} {NEW}\n")));
    assert!(!rewrite("").contains("cluster-secret"));
}

#[test]
fn cluster_secret_in_a_mistyped_line_is_not_printed() {
    for prefix in ["cluster_secret ", "Cluster Secret ", "cluster-secret", "cluster-secret\n", "hz 1 -cluster-secret "]
    {
        let line = format!("{prefix}{OLD}\n");
        let Err((_, exited)) = Server::try_start(TempDir::new(), &line, &[]) else { panic!("{line} is accepted") };
        assert!(exited.output.contains("(redacted)") && !exited.output.contains(OLD), "{}", exited.output);
    }
}

#[test]
fn cluster_secret_appears_in_no_diagnostics() {
    let node = started(LONG_TIMEOUT, &format!("{} --slowlog-log-slower-than 0 --loglevel debug", protected(OLD)));
    let mut monitor = node.client();
    monitor.call(&["MONITOR"]);
    set_secret(&node, &format!("{OLD} {NEW}"));
    let mut shown = node.text(&format!("CONFIG SET cluster-secret {OLD} {NEW}"));
    assert!(node.call(&["CONFIG", "SET", "cluster-secret", ""]).text().contains(MODE));
    node.run("ECHO last-command");
    while !shown.contains("last-command") {
        shown += &monitor.reply().text();
    }
    for entry in node.run("SLOWLOG GET -1").list() {
        shown.extend(entry.list()[3].list().iter().map(Reply::text));
    }
    assert!(shown.contains("(redacted)"));
    shown += &node.text("INFO everything");
    shown += &std::fs::read_to_string(format!("/proc/{}/cmdline", node.client().info("process_id"))).unwrap();
    node.client().try_call(&[&["DEBUG", "PANIC"]]);
    wait_until("the crash report", || node.log().contains("REPORT END"));
    shown += &node.log();
    assert!(!shown.contains(OLD) && !shown.contains(NEW), "{shown}");
}
