//! The table and its forms for programs, checks, and servers that come and go.

use std::process::Command;

use crate::harness::{Server, TempDir, binary, free_port, wait_until};
use crate::program::{run, start, well};

/// The figure under a title, in the last row.
pub fn under<'a>(out: &'a str, title: &str) -> &'a str {
    let words = |line: &'a str| line.split_ascii_whitespace().collect::<Vec<_>>();
    let head = words(out.lines().rfind(|line| line.contains("cmd/s")).unwrap());
    let at = head.iter().position(|word| *word == title).unwrap_or_else(|| panic!("no {title} in {out}"));
    words(out.lines().last().unwrap())[at]
}

#[test]
fn a_table_fits_a_screen_of_80_columns() {
    let (a, b) = (Server::start(), Server::start());
    a.client().call(&["SET", "key", "value"]);
    let out = well(&format!("127.0.0.1:{} 0.2 3", a.port));
    assert!(out.lines().all(|line| line.chars().count() <= 80), "{out}");
    assert_eq!((under(&out, "keys"), under(&out, "bcl")), ("1", "0"), "{out}");
    assert_eq!(out.lines().count(), 8, "who it is, a header, three rows: {out}");
    let out = well(&format!("127.0.0.1:{} 127.0.0.1:{} 0.2 2", a.port, b.port));
    assert!(
        out.lines().all(|line| line.chars().count() <= 80) && out.lines().last().unwrap().starts_with("all "),
        "{out}"
    );
    assert_eq!(under(&out, "keys"), "1");
    let out = well(&format!("overview host 127.0.0.1 port {} 0.2 1", a.port));
    assert!(out.contains("keys") && out.contains("child"), "{out}");
}

#[test]
fn sentinels_tell_which_servers_there_are() {
    let (master, folder) = (Server::with_config("save \"\"\nrequirepass pw\nmasterauth pw\n"), TempDir::new());
    let (dir, port) = (folder.path().display().to_string(), free_port());
    let watched = format!("sentinel monitor main 127.0.0.1 {} 1\nsentinel auth-pass main pw\n", master.port);
    folder.write("sentinel.conf", &format!("bind 127.0.0.1\ndir {dir}\nrequirepass guard\n{watched}"));
    let mut command = Command::new(binary());
    command.arg(folder.join("sentinel.conf")).arg("--sentinel");
    let sentinel = Server::on_port(folder, &mut command, port).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    let hosts = format!("-a pw 127.0.0.1:{} 127.0.0.1:{}/guard", free_port(), sentinel.port);
    let running = start(&format!("--sentinel main {hosts} 0.2 --json"), &[]);
    running.until_it_says(&format!("127.0.0.1:{}", master.port));
    // One that is asked for itself has no data to worry about.
    let said = run(&format!("doctor -a guard 127.0.0.1:{} 0.1", sentinel.port));
    assert!(said.code == Some(0) && said.out.ends_with("\n\ngood    answers, clients, masters\n"), "{said:?}");
    // One that comes later is watched too.
    let replica = Server::with_config("save \"\"\nrequirepass pw\nmasterauth pw\n");
    let mut client = replica.client();
    client.call(&["AUTH", "pw"]);
    client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    running.until_it_says(&format!("127.0.0.1:{}", replica.port));
    let said = run(&format!("--sentinel other {hosts} 0.2 1"));
    assert!(said.code == Some(2) && said.error.starts_with("No sentinel tells of other. "), "{said:?}");
    assert!(said.error.contains("it knows no such master") && !said.error.contains("guard"), "{said:?}");
}

#[test]
fn percentiles_are_those_of_the_server() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let running = start(&format!("127.0.0.1:{} 0.2 --json", server.port), &[]);
    let mut client = server.client();
    // While nobody asks anything there is nothing to measure, which is not 0.
    running.until_it_says("\"p99_seconds\":null");
    wait_until("a percentile", || {
        client.call(&["SET", "key", "value"]);
        running.out().contains("\"p99_seconds\":0.0")
    });
    client.call(&["DEBUG", "SLEEP", "0.3"]);
    running.until_it_says("\"p99_seconds\":0.5");
}

#[test]
fn a_server_that_goes_away_and_comes_back_ends_nothing() {
    let mut server = Server::start();
    let port = server.port;
    let running = start(&format!("127.0.0.1:{port} 0.2"), &[]);
    running.until_it_says("cmd/s");
    assert_eq!(server.stop(), Some(0));
    running.until_it_says("! no answer: ");
    let folder = server.into_dir();
    let again = Server::with_args(folder, |_| vec!["--port".into(), port.to_string(), "--save".into(), String::new()]);
    running.until_it_says("all is well again");
    drop(again);
}

#[test]
fn all_nodes_of_a_cluster_are_found() {
    let nodes = Server::cluster_nodes(3);
    let first = nodes[0].port;
    let running = start(&format!("--cluster 127.0.0.1:{first} 0.2 -v"), &[]);
    running.until_it_says("16384 slots belong to nobody");
    for node in &nodes[1..] {
        node.client().call(&["CLUSTER", "MEET", "127.0.0.1", &first.to_string()]);
    }
    nodes[1].client().call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let last = format!("\n127.0.0.1:{}", first + 2);
    wait_until("all three nodes and their slots", || running.out().contains(&last) && running.out().contains("16.4k"));
}

#[test]
fn a_check_tells_by_its_exit_code() {
    let server = Server::with_config("save \"\"\nrequirepass secret\n");
    let line = format!("127.0.0.1:{}/secret 0.1", server.port);
    for (checks, code, words) in [
        ("--check well --check p99<5s", 0, "OK "),
        ("--check clients<1 --check well", 1, "FAILED "),
        ("--check mem>1000gb", 1, "FAILED "),
        ("--check slots>1 --check clients<1", 2, "UNKNOWN "),
        ("--check speed>1", 3, ""),
    ] {
        let said = run(&format!("{checks} {line}"));
        assert!(said.code == Some(code) && said.out.starts_with(words), "{checks}: {said:?}");
        assert!(!said.error.contains("secret") && !said.out.contains("secret"), "{said:?}");
    }
    let said = run(&format!("--check well 127.0.0.1:{}", free_port()));
    assert!(said.code == Some(2) && said.out.contains("Connection refused"), "{said:?}");
    let said = run(&format!("--check well 127.0.0.1:{}", server.port));
    assert!(said.code == Some(2) && said.out.contains("NOAUTH"), "{said:?}");
    let said =
        start(&format!("--check well 127.0.0.1:{}", server.port), &[("REDISCLI_AUTH", "secret")]).wait_for_exit();
    assert_eq!(said.code, Some(0), "{said:?}");
}

#[test]
fn csv_has_a_row_for_each_server_and_interval() {
    let server = Server::start();
    let out = well(&format!("--csv 127.0.0.1:{} 0.1 2", server.port));
    let rows: Vec<usize> = out.lines().map(|line| line.split(',').count()).collect();
    assert_eq!(rows, [21, 21, 21], "{out}");
    let file = TempDir::new();
    let path = file.join("stat.csv").display().to_string();
    well(&format!("--csv={path} 127.0.0.1:{} 0.1 2", server.port));
    assert_eq!(file.read("stat.csv").lines().next(), out.lines().next());
}

#[test]
fn nobody_there_from_beginning_to_end_is_2() {
    let said = run(&format!("127.0.0.1:{} 0.1 2", free_port()));
    assert!(said.code == Some(2) && said.out.contains("Connection refused"), "{said:?}");
    assert_eq!(run("--nothing").code, Some(3));
}

#[test]
fn the_lag_of_replicas_is_shown() {
    let (master, replica) = (Server::start(), Server::start());
    let single = well(&format!("127.0.0.1:{} 0.1 1", master.port));
    assert!(!single.contains("   lag"), "without replicas there is none: {single}");
    replica.client().call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the replica", || master.client().info("slave0").contains("state=online"));
    let out = well(&format!("127.0.0.1:{} 127.0.0.1:{} 0.1 1", master.port, replica.port));
    assert!(out.contains("master+1") && out.contains("replica") && out.contains("   lag"), "{out}");
    assert_eq!(run(&format!("--check lag<60s --check rep>=1 127.0.0.1:{} 0.1", master.port)).code, Some(0));
}
