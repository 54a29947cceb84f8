//! `--fuzz`: a healthy server survives random commands, and a failing server is reported.

use crate::failures::mock_server;
use crate::harness::{Server, wait_until};
use crate::program::{calls, run, run_ok, start};

#[test]
#[ignore = "slow"]
fn fuzz_run_succeeds_against_healthy_server() {
    let server = Server::start();
    let mut client = server.client();
    let out = run_ok(server.port, "--fuzz -n 6000 -c 4 --seed 3 --fuzz-mode malformed-commands,config-commands");
    assert!(out.starts_with("Random commands on 4 connections, --seed 3\n6000 commands in "), "{out}");
    let kinds = client.call(&["INFO", "commandstats"]).text().lines().count();
    assert!(kinds > 150, "only {kinds} distinct commands were sent");
    // Without `malformed-commands`, nearly all commands are syntactically valid.
    let out = run_ok(server.port, "--fuzz -n 6000 -c 1 --seed 4");
    let syntax_errors: u32 = out.split_once(" of which ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
    assert!(syntax_errors < 600, "{out}");
}

#[test]
#[ignore = "slow"]
fn fuzz_loglevel_controls_command_logging() {
    let server = Server::start();
    let out = run_ok(server.port, "--fuzz -n 500 -c 3 --fuzz-loglevel debug");
    assert_eq!(out.lines().filter(|line| line.contains(" -> ")).count(), 500, "{out}");
    assert_eq!(run_ok(server.port, "--fuzz -n 10 --fuzz-loglevel none"), "");
}

#[test]
fn fuzz_reports_server_exit_and_protocol_errors() {
    let server = Server::start();
    let mut client = server.client();
    let load = start(server.port, "--fuzz -n 1000000000 -c 2");
    wait_until("load", || calls(&mut client, "echo") > 3);
    drop(server);
    let result = load.wait_for_exit();
    assert!(
        result.code == Some(1) && result.error.contains(". The last commands of this connection:\n    \""),
        "{result:?}"
    );
    let result = run(mock_server(b"hello\r\n"), "--fuzz -n 100 -c 1");
    assert!(result.code == Some(1) && result.error.contains(": the reply is not valid RESP. The last"), "{result:?}");
}
