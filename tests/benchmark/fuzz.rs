//! Random commands: a server takes them, and one that cannot is told of.

use crate::endings::talker;
use crate::harness::{Server, wait_until};
use crate::program::{calls, run, start, well};

#[test]
fn a_server_takes_what_comes() {
    let server = Server::start();
    let mut client = server.client();
    let out = well(server.port, "--fuzz -n 6000 -c 4 --seed 3 --fuzz-mode malformed-commands,config-commands");
    assert!(out.starts_with("Random commands on 4 connections, --seed 3\n6000 commands in "), "{out}");
    let kinds = client.call(&["INFO", "commandstats"]).text().lines().count();
    assert!(kinds > 150, "{kinds} commands are not many");
    // Without malformed ones nearly all are commands as the server knows them.
    let out = well(server.port, "--fuzz -n 6000 -c 1 --seed 4");
    let misread: u32 = out.split_once(" refused, ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
    assert!(misread < 600, "{out}");
}

#[test]
fn each_command_is_told_if_wanted() {
    let server = Server::start();
    let out = well(server.port, "--fuzz -n 500 -c 3 --fuzz-loglevel debug");
    assert_eq!(out.lines().filter(|line| line.contains(" -> ")).count(), 500, "{out}");
    assert_eq!(well(server.port, "--fuzz -n 10 --fuzz-loglevel none"), "");
}

#[test]
fn a_server_that_ends_or_talks_nonsense_is_told_of() {
    let server = Server::start();
    let mut client = server.client();
    let load = start(server.port, "--fuzz -n 1000000000 -c 2");
    wait_until("load", || calls(&mut client, "echo") > 3);
    drop(server);
    let said = load.wait_for_exit();
    assert!(said.code == Some(1) && said.error.contains(". The last commands of this connection:\n    \""), "{said:?}");
    let said = run(talker(b"hello\r\n"), "--fuzz -n 100 -c 1");
    assert!(said.code == Some(1) && said.error.contains(": what it says is no reply. The last"), "{said:?}");
}
