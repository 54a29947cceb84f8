//! The table, CSV and JSON output, `--check`, and servers that stop and restart.

use std::process::Command;

use crate::harness::{Server, TempDir, binary, free_port, wait_until};
use crate::program::{run, run_ok, start};

/// Returns the last row's value in the column `title`.
pub fn column_value<'a>(out: &'a str, title: &str) -> &'a str {
    let words = |line: &'a str| line.split_ascii_whitespace().collect::<Vec<_>>();
    let head = words(out.lines().rfind(|line| line.contains("cmd/s")).unwrap());
    let at = head.iter().position(|word| *word == title).unwrap_or_else(|| panic!("no {title} in {out}"));
    words(out.lines().last().unwrap())[at]
}

#[test]
fn a_table_fits_a_screen_of_80_columns() {
    let (a, b) = (Server::start(), Server::start());
    a.client().call(&["SET", "key", "value"]);
    let out = run_ok(&format!("127.0.0.1:{} 0.2 3", a.port));
    assert!(out.lines().all(|line| line.chars().count() <= 80), "{out}");
    assert_eq!((column_value(&out, "keys"), column_value(&out, "bcl")), ("1", "0"), "{out}");
    assert_eq!(out.lines().count(), 8, "expected a summary, a header and three rows: {out}");
    let out = run_ok(&format!("127.0.0.1:{} 127.0.0.1:{} 0.2 2", a.port, b.port));
    assert!(
        out.lines().all(|line| line.chars().count() <= 80) && out.lines().last().unwrap().starts_with("all "),
        "{out}"
    );
    assert_eq!(column_value(&out, "keys"), "1");
    let out = run_ok(&format!("overview host 127.0.0.1 port {} 0.2 1", a.port));
    assert!(out.contains("keys") && out.contains("child"), "{out}");
}

#[test]
fn sentinel_option_discovers_master_and_replicas() {
    let (master, temp) = (Server::with_config("save \"\"\nrequirepass pw\nmasterauth pw\n"), TempDir::new());
    let (dir, port) = (temp.path().display().to_string(), free_port());
    let watched = format!("sentinel monitor main 127.0.0.1 {} 1\nsentinel auth-pass main pw\n", master.port);
    temp.write("sentinel.conf", &format!("bind 127.0.0.1\ndir {dir}\nrequirepass guard\n{watched}"));
    let mut command = Command::new(binary());
    command.arg(temp.join("sentinel.conf")).arg("--sentinel");
    let sentinel = Server::on_port(temp, &mut command, port).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    let hosts = format!("-a pw 127.0.0.1:{} 127.0.0.1:{}/guard", free_port(), sentinel.port);
    let running = start(&format!("--sentinel main {hosts} 0.2 --json"), &[]);
    running.wait_for_output(&format!("127.0.0.1:{}", master.port));
    // The doctor skips the data checks when it is run against a sentinel.
    let result = run(&format!("doctor -a guard 127.0.0.1:{} 0.1", sentinel.port));
    assert!(result.code == Some(0) && result.out.ends_with("\n\ngood    answers, clients, masters\n"), "{result:?}");
    // A replica that is added later is discovered too.
    let replica = Server::with_config("save \"\"\nrequirepass pw\nmasterauth pw\n");
    let mut client = replica.client();
    client.call(&["AUTH", "pw"]);
    client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    running.wait_for_output(&format!("127.0.0.1:{}", replica.port));
    let result = run(&format!("--sentinel other {hosts} 0.2 1"));
    assert!(result.code == Some(2) && result.error.starts_with("No sentinel reports the master other. "), "{result:?}");
    assert!(result.error.contains("does not know this master") && !result.error.contains("guard"), "{result:?}");
}

#[test]
fn percentiles_come_from_server_histogram() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let running = start(&format!("127.0.0.1:{} 0.2 --json", server.port), &[]);
    let mut client = server.client();
    // If no commands have run, the latency percentile is null, not 0.
    running.wait_for_output("\"p99_seconds\":null");
    wait_until("a percentile", || {
        client.call(&["SET", "key", "value"]);
        running.out().contains("\"p99_seconds\":0.0")
    });
    client.call(&["DEBUG", "SLEEP", "0.3"]);
    running.wait_for_output("\"p99_seconds\":0.5");
}

#[test]
fn monitoring_continues_across_server_restart() {
    let mut server = Server::start();
    let port = server.port;
    let running = start(&format!("127.0.0.1:{port} 0.2"), &[]);
    running.wait_for_output("cmd/s");
    assert_eq!(server.stop(), Some(0));
    running.wait_for_output("! no answer: ");
    let dir = server.into_dir();
    let again = Server::with_args(dir, |_| vec!["--port".into(), port.to_string(), "--save".into(), String::new()]);
    running.wait_for_output("all problems are resolved");
    drop(again);
}

#[test]
fn cluster_option_discovers_all_nodes() {
    let nodes = Server::cluster_nodes(3);
    let first = nodes[0].port;
    let running = start(&format!("--cluster 127.0.0.1:{first} 0.2 -v"), &[]);
    running.wait_for_output("16384 slots are not assigned");
    for node in &nodes[1..] {
        node.client().call(&["CLUSTER", "MEET", "127.0.0.1", &first.to_string()]);
    }
    nodes[1].client().call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let last = format!("\n127.0.0.1:{}", first + 2);
    wait_until("all three nodes and their slots", || running.out().contains(&last) && running.out().contains("16.4k"));
}

#[test]
fn check_result_sets_exit_code() {
    let server = Server::with_config("save \"\"\nrequirepass secret\n");
    let line = format!("127.0.0.1:{}/secret 0.1", server.port);
    for (checks, code, words) in [
        ("--check well --check p99<5s", 0, "OK "),
        ("--check clients<1 --check well", 1, "FAILED "),
        ("--check mem>1000gb", 1, "FAILED "),
        ("--check slots>1 --check clients<1", 2, "UNKNOWN "),
        ("--check speed>1", 3, ""),
    ] {
        let result = run(&format!("{checks} {line}"));
        assert!(result.code == Some(code) && result.out.starts_with(words), "{checks}: {result:?}");
        assert!(!result.error.contains("secret") && !result.out.contains("secret"), "{result:?}");
    }
    let result = run(&format!("--check well 127.0.0.1:{}", free_port()));
    assert!(result.code == Some(2) && result.out.contains("Connection refused"), "{result:?}");
    let result = run(&format!("--check well 127.0.0.1:{}", server.port));
    assert!(result.code == Some(2) && result.out.contains("NOAUTH"), "{result:?}");
    let result =
        start(&format!("--check well 127.0.0.1:{}", server.port), &[("REDISCLI_AUTH", "secret")]).wait_for_exit();
    assert_eq!(result.code, Some(0), "{result:?}");
}

#[test]
fn csv_has_a_row_for_each_server_and_interval() {
    let server = Server::start();
    let out = run_ok(&format!("--csv 127.0.0.1:{} 0.1 2", server.port));
    let rows: Vec<usize> = out.lines().map(|line| line.split(',').count()).collect();
    assert_eq!(rows, [21, 21, 21], "{out}");
    let file = TempDir::new();
    let path = file.join("stat.csv").display().to_string();
    run_ok(&format!("--csv={path} 127.0.0.1:{} 0.1 2", server.port));
    assert_eq!(file.read("stat.csv").lines().next(), out.lines().next());
}

#[test]
fn exit_code_is_2_if_no_server_ever_answers() {
    let result = run(&format!("127.0.0.1:{} 0.1 2", free_port()));
    assert!(result.code == Some(2) && result.out.contains("Connection refused"), "{result:?}");
    assert_eq!(run("--nothing").code, Some(3));
}

#[test]
#[ignore = "slow"]
fn the_lag_of_replicas_is_shown() {
    let (master, replica) = (Server::start(), Server::start());
    let single = run_ok(&format!("127.0.0.1:{} 0.1 1", master.port));
    assert!(!single.contains("   lag"), "no lag column is expected without replicas: {single}");
    replica.client().call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the replica", || master.client().info("slave0").contains("state=online"));
    let out = run_ok(&format!("127.0.0.1:{} 127.0.0.1:{} 0.1 1", master.port, replica.port));
    assert!(out.contains("master+1") && out.contains("replica") && out.contains("   lag"), "{out}");
    assert_eq!(run(&format!("--check lag<60s --check rep>=1 127.0.0.1:{} 0.1", master.port)).code, Some(0));
}

#[test]
fn total_counts_the_keys_of_a_chain_once_if_a_replica_has_writes_of_its_own() {
    let start_replica = |master: &Server| {
        let config = "save \"\"\nrepl-diskless-sync-delay 0\nreplica-read-only no";
        let replica = Server::with_config(&format!("{config}\nreplicaof 127.0.0.1 {}\n", master.port));
        wait_until("the sync", || replica.client().info("master_link_status") == "up");
        replica
    };
    let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["SET", "shared", "1"]);
    let middle = start_replica(&master);
    middle.client().call(&["SET", "own", "1"]);
    let last = start_replica(&middle);
    let out = run_ok(&format!("127.0.0.1:{} 127.0.0.1:{} 127.0.0.1:{} 0.2 1", master.port, middle.port, last.port));
    assert_eq!(column_value(&out, "keys"), "1", "{out}");
}
