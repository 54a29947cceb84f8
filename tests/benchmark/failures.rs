//! Failures that end a run early: invalid arguments, and servers that return errors, disconnect or violate the
//! protocol.

use crate::harness::{Server, free_port, wait_until};
use crate::program::{calls, run, start};
use std::io::{Read, Write};
use std::net::TcpListener;

#[test]
fn invalid_arguments_are_rejected_before_connecting() {
    for (line, words) in [
        ("-n many", "Invalid value of -n: \"many\" is not a number\n"),
        ("--tls --cert missing.crt --key missing.key", "Failed to load certificate: missing.crt: No such file"),
        ("-u http://h", "Invalid URI scheme\n"),
        ("--vs nowhere", "Invalid value of --vs"),
        ("--rfr some --cluster", "Invalid value of --rfr: \"some\" is not one of no, yes and all\n"),
        ("--rfr yes", "--rfr requires --cluster\n"),
        ("--mptcp -s socket", "Options --mptcp is only supported by TCP.\n"),
        ("--fuzz-mode none", "Invalid fuzz mode: none\n"),
    ] {
        let result = run(1, line);
        assert!(result.code == Some(1) && result.error.starts_with(words), "{line}: {result:?}");
    }
    // RDMA is not supported. Valkey built without RDMA prints the same message.
    for option in ["--nothing", "--rdma"] {
        let (result, words) =
            (run(1, option), format!("Invalid option \"{option}\" or option argument missing\n\nUsage: "));
        assert!(result.code == Some(1) && result.out.starts_with(&words), "{result:?}");
    }
}

#[test]
fn connection_error_names_the_server() {
    let port = free_port();
    let result = run(port, "-q");
    let words = format!("Could not connect to Redis at 127.0.0.1:{port}: Connection refused\n");
    assert_eq!((result.code, result.error), (Some(1), words));
}

#[test]
fn an_error_reply_ends_the_run() {
    let server = Server::start();
    let result = run(server.port, "-q set key");
    let words = "Error from server: ERR wrong number of arguments for 'set' command\n";
    assert_eq!((result.code, result.error.as_str()), (Some(1), words));
    let result = run(server.port, "--dbnum 99 -q ping");
    assert_eq!((result.code, result.error.as_str()), (Some(1), "Error from server: ERR DB index is out of range\n"));
}

#[test]
fn server_exit_ends_the_run() {
    let server = Server::start();
    let mut client = server.client();
    let load = start(server.port, "-n 1000000000 --threads 2 -q get key");
    wait_until("load", || calls(&mut client, "get") > 1000);
    drop(server);
    let result = load.wait_for_exit();
    assert!(
        result.code == Some(1) && result.error.starts_with("Error: ") && result.error.lines().count() == 1,
        "{result:?}"
    );
}

#[test]
fn maxclients_ends_the_run() {
    let server = Server::with_config("save \"\"\nmaxclients 10\n");
    for line in ["-c 50 -q ping", "-c 50 -I"] {
        let result = run(server.port, line);
        assert!(result.code == Some(1) && result.error.starts_with("Error"), "{result:?}");
    }
}

#[test]
fn maxclients_ends_the_run_over_tls() {
    let (port, file) = (free_port(), |name| format!("{}/tests/data/tls/{name}", env!("CARGO_MANIFEST_DIR")));
    let (certificate, key, ca) = (file("server.crt"), file("server.key"), file("ca.crt"));
    let config = format!("tls-port {port}\ntls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {ca}\n");
    let _server = Server::with_config(&(config + "tls-auth-clients no\nsave \"\"\nmaxclients 5\n"));
    for line in ["-c 10 -q ping", "-c 10 -I"] {
        let result = run(port, &format!("--tls --cacert {ca} {line}"));
        assert!(result.code == Some(1) && result.error.starts_with("Error: Connection reset by peer ("), "{result:?}");
    }
}

/// Starts a mock server that answers the first three requests of a connection with `+OK` and the fourth with `last`.
/// Returns its port.
pub fn mock_server(last: &'static [u8]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    // The thread runs until the test process exits.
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
fn protocol_error_ends_the_run() {
    for (last, words) in [
        (b"hello\r\n".as_slice(), "Error: Protocol error: the server sent an invalid or unexpected reply\n"),
        (b"+OK\r\n+OK\r\n", "Error: Protocol error: the server sent an invalid or unexpected reply\n"),
        (b"", "Error: Server closed the connection\n"),
    ] {
        let result = run(mock_server(last), "-c 1 -q ping");
        assert!(result.code == Some(1) && result.error.ends_with(words), "{result:?}");
        assert!(result.error.contains("WARNING: Could not fetch server CONFIG\n"), "{result:?}");
    }
}
