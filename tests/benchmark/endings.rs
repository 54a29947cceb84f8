//! What ends the program before its time: wrong arguments, servers that refuse, close or talk nonsense.

use crate::harness::{Server, free_port, wait_until};
use crate::program::{calls, run, start};
use std::io::{Read, Write};
use std::net::TcpListener;

#[test]
fn wrong_arguments_are_refused_before_anything_is_connected() {
    for (line, words) in [
        ("-n many", "Invalid value of -n: \"many\" is not a number\n"),
        ("--tls --cert missing.crt --key missing.key", "Failed to load certificate: missing.crt: No such file"),
        ("-u http://h", "Invalid URI scheme\n"),
        ("--vs nowhere", "Invalid value of --vs"),
        ("--rfr some --cluster", "Invalid value of --rfr: \"some\" is not one of no, yes and all\n"),
        ("--rfr yes", "--rfr is for the nodes of a cluster: it needs --cluster\n"),
        ("--mptcp -s socket", "Options --mptcp is only supported by TCP.\n"),
        ("--fuzz-mode none", "Invalid fuzz mode: none\n"),
    ] {
        let said = run(1, line);
        assert!(said.code == Some(1) && said.error.starts_with(words), "{line}: {said:?}");
    }
    // RDMA is not here, and a Valkey that was built without it says the same.
    for option in ["--nothing", "--rdma"] {
        let (said, words) =
            (run(1, option), format!("Invalid option \"{option}\" or option argument missing\n\nUsage: "));
        assert!(said.code == Some(1) && said.out.starts_with(&words), "{said:?}");
    }
}

#[test]
fn a_server_that_is_not_there_is_named() {
    let port = free_port();
    let said = run(port, "-q");
    let words = format!("Could not connect to Redis at 127.0.0.1:{port}: Connection refused\n");
    assert_eq!((said.code, said.error), (Some(1), words));
}

#[test]
fn an_error_reply_ends_the_run() {
    let server = Server::start();
    let said = run(server.port, "-q set key");
    let words = "Error from server: ERR wrong number of arguments for 'set' command\n";
    assert_eq!((said.code, said.error.as_str()), (Some(1), words));
    let said = run(server.port, "--dbnum 99 -q ping");
    assert_eq!((said.code, said.error.as_str()), (Some(1), "Error from server: ERR DB index is out of range\n"));
}

#[test]
fn a_server_that_ends_in_the_middle_ends_the_run() {
    let server = Server::start();
    let mut client = server.client();
    let load = start(server.port, "-n 1000000000 --threads 2 -q get key");
    wait_until("load", || calls(&mut client, "get") > 1000);
    drop(server);
    let said = load.wait_for_exit();
    assert!(said.code == Some(1) && said.error.starts_with("Error: ") && said.error.lines().count() == 1, "{said:?}");
}

#[test]
fn a_server_that_is_full_ends_the_run() {
    let server = Server::with_config("save \"\"\nmaxclients 10\n");
    for line in ["-c 50 -q ping", "-c 50 -I"] {
        let said = run(server.port, line);
        assert!(said.code == Some(1) && said.error.starts_with("Error"), "{said:?}");
    }
}

#[test]
fn a_full_server_ends_the_run_over_tls_too() {
    let (port, file) = (free_port(), |name| format!("{}/tests/data/tls/{name}", env!("CARGO_MANIFEST_DIR")));
    let (certificate, key, ca) = (file("server.crt"), file("server.key"), file("ca.crt"));
    let config = format!("tls-port {port}\ntls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {ca}\n");
    let _server = Server::with_config(&(config + "tls-auth-clients no\nsave \"\"\nmaxclients 5\n"));
    for line in ["-c 10 -q ping", "-c 10 -I"] {
        let said = run(port, &format!("--tls --cacert {ca} {line}"));
        assert!(said.code == Some(1) && said.error.starts_with("Error: Connection reset by peer ("), "{said:?}");
    }
}

/// A server that says `+OK` to the first requests, and then `last`.
pub fn talker(last: &'static [u8]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    // It ends with the test.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            std::thread::spawn(move || {
                for answer in [b"+OK\r\n".as_slice(), b"+OK\r\n", b"+OK\r\n", last] {
                    if !stream.read(&mut [0; 1000]).is_ok_and(|len| len > 0) || stream.write_all(answer).is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

#[test]
fn nonsense_ends_the_run() {
    for (last, words) in [
        (b"hello\r\n".as_slice(), "Error: Protocol error: the server sends what is no reply\n"),
        (b"+OK\r\n+OK\r\n", "Error: Protocol error: the server sends what is no reply\n"),
        (b"", "Error: Server closed the connection\n"),
    ] {
        let said = run(talker(last), "-c 1 -q ping");
        assert!(said.code == Some(1) && said.error.ends_with(words), "{said:?}");
        assert!(said.error.contains("WARNING: Could not fetch server CONFIG\n"), "{said:?}");
    }
}
