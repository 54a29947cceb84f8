//! Tests of redis-stat: `--check` and `doctor` on servers that refuse clients, the replication lag check, and totals
//! over replicas.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::harness::{Client, Reply, Server, TempDir, binary, free_port, status, wait_until};
use crate::program::{run, run_ok};
use crate::table::column_value;

pub fn server_with(config: &str) -> Server {
    Server::with_config(&format!("save \"\"\nrepl-diskless-sync-delay 0\n{config}\n"))
}

pub fn replica_of(master: &Server, config: &str) -> Server {
    let replica = server_with(&format!("replicaof 127.0.0.1 {}\n{config}", master.port));
    wait_until("the link", || replica.client().info("master_link_status") == "up");
    wait_until("the replica", || master.client().info("slave0").contains("state=online"));
    replica
}

#[track_caller]
fn wait_for_error(client: &mut Client, command: &[&str], code: &str) {
    wait_until(code, || matches!(client.call(command), Reply::Error(text) if text.starts_with(code)));
}

/// Asserts that both `--check well` and `doctor` exit with 2 and name the cause.
#[track_caller]
fn assert_critical(server: &Server, cause: &str) {
    let check = run(&format!("--check well 127.0.0.1:{} 0.1", server.port));
    assert!(check.code == Some(2) && check.out.starts_with("CRITICAL ") && check.out.contains(cause), "{check:?}");
    let doctor = run(&format!("doctor 127.0.0.1:{} 0.1", server.port));
    let unwrapped = doctor.out.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
    assert!(doctor.code == Some(2) && unwrapped.contains(cause), "{doctor:?}");
}

#[track_caller]
fn assert_check(server: &Server, check: &str, code: i32, text: &str) {
    let result = run(&format!("--check {check} 127.0.0.1:{} 0.1", server.port));
    assert!(result.code == Some(code) && result.out.contains(text), "{result:?}");
}

#[test]
fn lost_sentinel_lease_is_critical() {
    let master = server_with("");
    let replica = replica_of(&master, "");
    let start_sentinel = |_| {
        let dir = TempDir::new();
        let config = format!(
            "bind 127.0.0.1\ndir {}\nsentinel monitor m 127.0.0.1 {} 2\n\
             sentinel down-after-milliseconds m 1000\n",
            dir.path().display(),
            master.port
        );
        let mut command = Command::new(binary());
        command.arg(dir.write("sentinel.conf", &config)).arg("--sentinel");
        Server::on_port(dir, &mut command, free_port()).unwrap_or_else(|(_, ended)| panic!("{}", ended.output))
    };
    let sentinels: Vec<Server> = (0..3).map(start_sentinel).collect();
    wait_until("the lease", || master.client().info("sentinel_lease") == "held");
    drop((sentinels, replica));
    // Wait until the master has lost its write lease. An earlier write would get its connection closed instead of an
    // error.
    wait_until("the loss of the lease", || master.client().info("sentinel_lease") == "lost");
    wait_for_error(&mut master.client(), &["SET", "k", "v"], "READONLY");
    assert_critical(&master, "lost its sentinel lease");
}

#[test]
fn failed_snapshot_is_critical_only_while_writes_are_refused() {
    let server = server_with("save 3600 1");
    // Make saving fail: the temporary RDB file cannot be renamed onto a directory.
    std::fs::create_dir(server.dir().join("dump.rdb")).unwrap();
    let mut client = server.client();
    client.call(&["BGSAVE"]);
    wait_for_error(&mut client, &["SET", "k", "v"], "MISCONF");
    assert_critical(&server, "writes are refused (MISCONF)");
    client.call(&["CONFIG", "SET", "stop-writes-on-bgsave-error", "no"]);
    assert_check(&server, "well", 1, "the last snapshot failed");
}

#[test]
fn oom_is_critical_under_every_policy_that_has_nothing_to_evict() {
    let server = server_with("maxmemory 1");
    for policy in ["noeviction", "volatile-lru", "allkeys-lru"] {
        server.client().call(&["CONFIG", "SET", "maxmemory-policy", policy]);
        wait_for_error(&mut server.client(), &["SET", "k", "v"], "OOM");
        assert_critical(&server, "writes are refused (OOM)");
    }
}

#[test]
fn too_few_replicas_are_critical() {
    let master = server_with("min-replicas-to-write 2");
    assert_critical(&master, "NOREPLICAS");
    let _replica = replica_of(&master, "");
    wait_until("a good replica", || master.client().info("min_slaves_good_slaves") == "1");
    assert_critical(&master, "NOREPLICAS");
    master.client().call(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert_check(&master, "well", 0, "OK ");
}

#[test]
fn loading_is_critical() {
    let server = server_with("rdbcompression no");
    let mut client = server.client();
    let value = "x".repeat(1024);
    for key in 0..600 {
        client.call(&["SET", &key.to_string(), &value]);
    }
    client.call(&["SAVE"]);
    let slow_load = "save \"\"\nkey-load-delay 100000\nloading-process-events-interval-bytes 1024\n";
    let server = Server::start_loading(server.into_dir(), slow_load);
    wait_for_error(&mut server.client(), &["GET", "0"], "LOADING");
    assert_critical(&server, "LOADING");
}

#[test]
fn masterdown_is_critical() {
    let replica = server_with(&format!("replicaof 127.0.0.1 {}\nreplica-serve-stale-data no", free_port()));
    assert_critical(&replica, "MASTERDOWN");
}

#[test]
fn unserved_slots_are_critical_even_without_full_coverage() {
    let node = Server::cluster_nodes(1).remove(0);
    assert_critical(&node, "the cluster is down");
    let mut client = node.client();
    client.call(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]);
    client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "100"]);
    wait_until("the cluster", || client.call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok"));
    assert_critical(&node, "some slots are not served");
}

#[test]
fn maxclients_is_critical() {
    let server = server_with("");
    let mut client = server.client();
    client.call(&["CONFIG", "SET", "maxclients", "1"]);
    assert_critical(&server, "no answer");
    // redis-stat itself takes the last free connection, so it can sample the server while other clients are refused.
    client.call(&["CONFIG", "SET", "maxclients", "2"]);
    wait_until("one client", || client.info("connected_clients") == "1");
    assert_check(&server, "well", 2, "new connections are refused");
}

#[test]
fn busy_script_is_critical() {
    let server = server_with("busy-reply-threshold 10");
    let mut client = server.client();
    client.send(&["EVAL", "while true do end", "0"]);
    wait_for_error(&mut server.client(), &["PING"], "BUSY");
    assert_critical(&server, "BUSY");
}

#[test]
fn client_pause_is_critical_and_the_probe_publishes_nothing() {
    let server = server_with("");
    let mut client = server.client();
    assert_eq!(client.call(&["CLIENT", "PAUSE", "600000", "WRITE"]), status("OK"));
    assert_critical(&server, "writes are paused");
    client.call(&["CLIENT", "UNPAUSE"]);
    assert_check(&server, "well", 0, "OK ");
    assert_eq!(client.info("cmdstat_publish"), "");
    client.call(&["CLIENT", "PAUSE", "600000", "ALL"]);
    assert_critical(&server, "no answer");
}

#[test]
fn lag_check_passes_on_an_idle_replica_and_fails_without_a_replica() {
    let master = server_with("repl-ping-replica-period 3600");
    let replica = replica_of(&master, "");
    master.client().call(&["SET", "k", "v"]);
    wait_until("an idle link", || replica.client().info("master_last_io_seconds_ago").parse::<i64>().unwrap() >= 2);
    assert_check(&replica, "lag<2s", 0, "lag 0");
    assert_check(&master, "lag<2s", 0, "lag 0");
    drop(replica);
    wait_until("the disconnect", || master.client().info("connected_slaves") == "0");
    assert_check(&master, "lag<2s", 1, "no replica is connected");
}

#[test]
fn lag_check_fails_for_a_connected_replica_that_applies_nothing() {
    let master = server_with("");
    let replica = replica_of(&master, "");
    replica.client().call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    master.client().call(&["SET", "k", "v"]);
    assert_check(&master, "lag<2s", 1, "FAILED ");
    replica.signal(Signal::SIGSTOP);
    assert_check(&master, "lag<2s", 1, "FAILED ");
}

#[test]
fn total_counts_the_keys_of_each_dataset_once() {
    let (master, other) = (server_with(""), server_with(""));
    let replicas = [replica_of(&master, ""), replica_of(&master, "")];
    master.client().call(&["MSET", "a", "1", "b", "2"]);
    other.client().call(&["SET", "c", "3"]);
    wait_until("the keys", || replicas.iter().all(|replica| replica.client().info("db0").starts_with("keys=2,")));
    for servers in [&[&replicas[0], &master, &replicas[1], &other][..], &[&replicas[0], &replicas[1], &other]] {
        let hosts: String = servers.iter().map(|server| format!("127.0.0.1:{} ", server.port)).collect();
        let out = run_ok(&format!("{hosts} 0.1 1"));
        assert_eq!(column_value(&out, "keys"), "3", "{out}");
    }
}

#[test]
fn usage_error_exits_with_nagios_unknown() {
    for line in ["--nothing", "--check", "--check lag<2", "doctor --json"] {
        let result = run(line);
        assert!(result.code == Some(3) && !result.error.is_empty(), "{line}: {result:?}");
    }
}

#[test]
fn doctor_reports_requirepass_without_effect() {
    for (rules, login, finding) in [
        ("nopass", "", Some("clients need no password")),
        (">old", "/old", Some("the default user does not accept it")),
        (">new -acl", "/new", Some("unknown whether the default user needs a password")),
        (">old >new", "/old", None),
    ] {
        let server = server_with(&format!("bind 127.0.0.1\nrequirepass new\nuser default on ~* &* +@all {rules}"));
        if rules == "nopass" {
            // Only a command can open the default user of a server with `requirepass`.
            let mut client = server.client();
            client.call(&["AUTH", "new"]);
            client.call(&["ACL", "SETUSER", "default", "nopass"]);
        }
        let report = run(&format!("doctor 127.0.0.1:{}{login} 0.1", server.port)).out;
        let report = report.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        assert!(finding.map_or(!report.contains("requirepass"), |text| report.contains(text)), "{report}");
    }
}
