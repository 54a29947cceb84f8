//! The data of the web page at `/state`: topologies, events, and what the key inspections do to a server.

use std::assert_matches;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::checks::{replica_of, server_with};
use crate::harness::{Reply, Server, TEST_TIMEOUT, TempDir, binary, free_port, poll_until, wait_until};
use crate::page::start_cluster;
use crate::program::{RunningProcess, start};
use crate::web::{get, port};

struct Dashboard {
    _process: RunningProcess,
    port: u16,
}

impl Dashboard {
    fn start(args: &str) -> Dashboard {
        let process = start(&format!("{args} 0.1 --server=127.0.0.1:0"), &[]);
        Dashboard { port: port(&process), _process: process }
    }

    fn state(&self) -> Value {
        serde_json::from_str(get(self.port, "/state", "").split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    /// Waits until the JSON text at `pointer` in the overview contains `words`. Returns that overview.
    #[track_caller]
    fn wait_for(&self, pointer: &str, words: &str) -> Value {
        let mut overview = Value::Null;
        let is_found = poll_until(TEST_TIMEOUT, || {
            overview = self.state()["overview"].take();
            overview.pointer(pointer).is_some_and(|value| value.to_string().contains(words))
        });
        assert!(is_found, "no {words} at {pointer} in {overview:#}");
        overview
    }

    /// Waits for `count` more rounds of sampling.
    fn wait_for_rounds(&self, count: usize) {
        let rounds = || self.state()["history"].as_array().map_or(0, Vec::len);
        let before = rounds();
        wait_until("more rounds", || rounds() >= before + count);
    }
}

pub fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port)
}

#[test]
fn topology_matches_replicas_under_other_names_and_in_chains() {
    let master = server_with("");
    let (middle, unmonitored) = (replica_of(&master, ""), replica_of(&master, ""));
    let last = replica_of(&middle, "");
    // The servers know each other as 127.0.0.1.
    let names = [&master, &middle, &last].map(|server| format!("localhost:{}", server.port));
    let dashboard = Dashboard::start(&names.join(" "));
    let overview = dashboard.wait_for("/status/severity", "healthy");
    let [shard] = &overview["groups"][0]["shards"].as_array().unwrap()[..] else { panic!("{overview:#}") };
    assert!(shard["master"]["name"] == names[0] && shard["failover"]["state"] == "manual", "{shard:#}");
    let replicas = shard["replicas"].as_array().unwrap().iter();
    let replicas: Vec<_> =
        replicas.map(|replica| (replica["name"].as_str().unwrap(), replica["follows"].as_str())).collect();
    assert_eq!(replicas, [(&*address(&unmonitored), None), (&*names[1], None), (&*names[2], Some(&*names[1]))]);

    middle.client().call(&["REPLICAOF", "NO", "ONE"]);
    dashboard.wait_for("/events", &format!("took over from {} as master", names[0]));
}

#[test]
#[ignore = "slow"]
fn sentinel_group_says_why_no_failover_is_possible() {
    let master = server_with("");
    let replica = replica_of(&master, "");
    let start_sentinel = |_| {
        let dir = TempDir::new();
        let monitor = format!("sentinel monitor main 127.0.0.1 {} 2", master.port);
        let config = dir.write("sentinel.conf", &format!("bind 127.0.0.1\ndir {}\n{monitor}\n", dir.path().display()));
        Server::on_port(dir, Command::new(binary()).args([&config, "--sentinel"]), free_port())
            .unwrap_or_else(|(_, ended)| panic!("{}", ended.output))
    };
    let mut sentinels: Vec<Server> = (0..2).map(start_sentinel).collect();
    let dashboard = Dashboard::start(&format!("--sentinel main {} {}", address(&sentinels[0]), address(&sentinels[1])));
    let overview = dashboard.wait_for("/groups/0/shards/0/failover", &format!("{} can take over", address(&replica)));
    assert!(overview["groups"][0]["name"] == "main" && overview["groups"][0]["quorum"]["total"] == 2, "{overview:#}");
    // Both sentinels must know each other before one of them stops.
    wait_until("the other sentinel", || sentinels[0].client().info("master0").contains("sentinels=2"));
    sentinels.pop();
    let overview = dashboard.wait_for("/groups/0/shards/0/failover", "2 sentinels must agree, but only 1 could vote");
    assert_eq!(overview["status"]["severity"], "degraded");
}

#[test]
fn dead_cluster_master_is_not_blamed_on_replicaof() {
    let mut nodes = start_cluster();
    let dashboard = Dashboard::start(&address(&nodes[1]));
    nodes.remove(0);
    let status = dashboard.wait_for("/status/problems", "refuses connections")["status"].to_string();
    assert!(status.contains("wait for the failover") && !status.contains("replicaof"), "{status}");
}

#[test]
fn timeline_records_snapshots_syncs_evictions_and_restarts() {
    let server = server_with("maxmemory-policy allkeys-random");
    let (port, mut client) = (server.port, server.client());
    let dashboard = Dashboard::start(&address(&server));
    dashboard.wait_for("/status/severity", "healthy");
    // A closed connection alone is no event.
    client.call(&["CLIENT", "KILL", "TYPE", "normal"]);
    dashboard.wait_for_rounds(3);
    let events = dashboard.state()["overview"]["events"].to_string();
    assert!(!events.contains("closed") && !events.contains("reset"), "{events}");
    // INFO gives the time of the last snapshot in whole seconds.
    client.wait_server_ms(1000);
    client.call(&["SAVE"]);
    dashboard.wait_for("/events", "Snapshot saved");
    let replica = replica_of(&server, "");
    dashboard.wait_for("/events", "Full sync");
    client.call(&["SET", "key", "value"]);
    client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    dashboard.wait_for("/events", "Evictions started");
    drop((replica, server));
    dashboard.wait_for("/status/severity", "critical");
    let _server = Server::on_port(TempDir::new(), &mut Command::new(binary()), port)
        .unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    dashboard.wait_for("/events", "Restart");
}

#[test]
fn keys_are_not_inspected_without_the_options() {
    let server = server_with("slowlog-log-slower-than -1");
    let mut client = server.client();
    client.call(&["SET", "secret", "value"]);
    let dashboard = Dashboard::start(&address(&server));
    dashboard.wait_for_rounds(3);
    assert!(!dashboard.state().to_string().contains("secret"));
    let commands = client.call(&["INFO", "commandstats"]).text();
    assert!(["hotkeys", "scan", "memory"].iter().all(|name| !commands.contains(name)), "{commands}");
}

#[test]
fn denied_slow_log_is_requested_only_once() {
    let server = server_with("user default on nopass ~* &* +@all -slowlog|get");
    let dashboard = Dashboard::start(&address(&server));
    dashboard.wait_for_rounds(3);
    assert_eq!(server.client().info("errorstat_NOPERM"), "count=1");
}

#[test]
fn slow_log_quotes_arguments_that_are_not_printable() {
    let server = server_with("slowlog-log-slower-than -1");
    let mut client = server.client();
    let threshold = |us| ["CONFIG", "SET", "slowlog-log-slower-than", us];
    for command in [&threshold("0")[..], &["MGET", "é", "a\r\n", "", "\u{202e}b"], &threshold("-1")] {
        client.call(command);
    }
    let dashboard = Dashboard::start(&address(&server));
    wait_until("the slow log", || dashboard.state()["servers"][0]["slow"].is_array());
    assert_eq!(dashboard.state()["servers"][0]["slow"][0]["command"], r#"MGET é "a\r\n" "" "\xe2\x80\xaeb""#);
}

#[test]
fn bigkeys_finds_the_largest_keys_of_all_databases() {
    let server = server_with("");
    let mut client = server.client();
    for number in 0..250 {
        client.call(&["SET", &format!("small:{number}"), "x"]);
    }
    client.call(&["SET", "second", &"x".repeat(10_000)]);
    client.call(&["SELECT", "3"]);
    client.call(&["RPUSH", "first\n", &"x".repeat(100_000)]);
    let pointer = format!("/big_keys/{}", address(&server));
    let overview = Dashboard::start(&format!("--bigkeys {}", address(&server))).wait_for(&pointer, "\"time\"");
    let report = overview.pointer(&pointer).unwrap();
    let key = |rank: usize| ["name", "type", "database"].map(|field| report["keys"][rank][field].as_str().unwrap());
    assert_eq!([key(0), key(1)], [["\"first\\n\"", "list", "3"], ["second", "string", "0"]]);
    assert!(report["scanned"].as_u64() >= Some(252) && report["keys"].as_array().unwrap().len() == 10, "{report}");
}

#[test]
fn bigkeys_does_not_scan_again_after_a_late_sample() {
    let server = server_with("");
    server.client().call(&["SET", "key", "value"]);
    let dashboard = Dashboard::start(&format!("--bigkeys {}", address(&server)));
    let scanned = dashboard.wait_for("/big_keys", "\"time\"");
    server.signal(Signal::SIGSTOP);
    dashboard.wait_for("/status/severity", "critical");
    server.signal(Signal::SIGCONT);
    assert_eq!(dashboard.wait_for("/status/severity", "healthy")["big_keys"], scanned["big_keys"]);
}

#[test]
#[ignore = "slow"]
fn hotkeys_shows_another_users_session_and_leaves_it_alone() {
    let server = server_with("");
    let mut client = server.client();
    client.call(&["HOTKEYS", "START", "METRICS", "1", "NET"]);
    client.call(&["SET", "theirs", "value"]);
    let dashboard = Dashboard::start(&format!("--hotkeys {}", address(&server)));
    dashboard.wait_for("/hot_keys", "theirs");
    // The results of a stopped session must survive too.
    client.call(&["SET", "later", "value"]);
    client.call(&["HOTKEYS", "STOP"]);
    let polls = || server.client().info("cmdstat_hotkeys|get");
    for _ in 0..2 {
        let before = polls();
        wait_until("another poll", || polls() != before);
    }
    for subcommand in ["start", "stop"] {
        assert!(client.info(&format!("cmdstat_hotkeys|{subcommand}")).starts_with("calls=1,"));
    }
    assert_matches!(client.call(&["HOTKEYS", "GET"]), Reply::Array(_));
    client.call(&["HOTKEYS", "RESET"]);
    wait_until("the session of redis-stat", || client.info("cmdstat_hotkeys|start").starts_with("calls=2,"));
}
