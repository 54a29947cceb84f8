//! The `latency`, `doctor`, `keys` and `ondisk-size` modes.

use crate::harness::{Server, free_port, wait_until};
use crate::program::{run, run_ok, start};

#[test]
fn latency_names_the_slow_part() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let running = start(&format!("latency 127.0.0.1:{} 0.5", server.port), &[]);
    running.wait_for_output("busy");
    let mut client = server.client();
    wait_until("the slow command", || {
        client.call(&["DEBUG", "SLEEP", "0.2"]);
        running.out().contains("? command: DEBUG from 127.0.0.1:")
    });
    assert!(running.out().lines().all(|line| line.chars().count() <= 80), "{}", running.out());
    let result = run(&format!("latency 127.0.0.1:{} 0.1 1", free_port()));
    assert!(result.code == Some(2) && result.out.contains("! no answer: Connection refused"), "{result:?}");
}

#[test]
fn latency_intrinsic_shows_local_stalls() {
    let server = Server::start();
    let out = run_ok(&format!("latency --intrinsic 127.0.0.1:{} 0.3 2", server.port));
    let lines: Vec<&str> = out.lines().collect();
    assert!(lines[2].ends_with("busy  here slow") && lines.iter().all(|line| line.chars().count() <= 80), "{out}");
    let local_stall = lines[3].split_ascii_whitespace().rev().nth(1).unwrap();
    assert!(local_stall.ends_with("us") || local_stall.ends_with("ms") || local_stall.ends_with('s'), "{out}");
}

#[test]
fn doctor_reports_problems_with_remedies() {
    let server = Server::with_config("save \"\"\nrequirepass johnny\nloglevel debug\n");
    let result = run(&format!("doctor 127.0.0.1:{}/johnny", server.port));
    for words in ["persistence is off", "the password is short", "> CONFIG SET loglevel notice", "\ngood    answers"] {
        assert!(result.out.contains(words), "no {words}: {result:?}");
    }
    assert!(result.code == Some(0) && !result.out.contains("johnny"), "{result:?}");
    let open = Server::with_config("save \"\"\nprotected-mode no\nbind 127.0.0.1 127.0.0.2\n");
    let result = run(&format!("doctor 127.0.0.1:{}", open.port));
    assert!(result.code == Some(1) && result.out.contains("\nWRONG   "), "{result:?}");
    // A finding that applies to several servers is printed once.
    let result =
        run(&format!("doctor 127.0.0.1:{} 127.0.0.1:{}/johnny 127.0.0.1:{}", open.port, server.port, free_port()));
    let count = result.out.matches("persistence is off").count();
    assert!(result.code == Some(2) && count == 1 && result.out.contains(" no answer\n"), "{result:?}");
}

#[test]
fn check_fails_for_replica_without_master_link() {
    let (port, replica) = (free_port(), Server::start());
    replica.client().call(&["REPLICAOF", "127.0.0.1", &port.to_string()]);
    let result = run(&format!("--check well 127.0.0.1:{} 0.1", replica.port));
    assert!(result.code == Some(1) && result.out.contains(&format!("no link to 127.0.0.1:{port}")), "{result:?}");
}

#[test]
fn keys_mode_samples_all_databases() {
    let server = Server::start();
    let mut client = server.client();
    let large = "x".repeat(3_000_000);
    client.call(&["SET", "a \x1b[2Jlarge one", &large]);
    client.call(&["SELECT", "3"]);
    for number in 0..50 {
        client.call(&["HSET", &format!("hash:{number}"), "field", "value"]);
    }
    let out = run_ok(&format!("keys 127.0.0.1:{} samplesize 500", server.port));
    // The requested sample size of 500 is larger than the number of keys.
    assert!(out.contains("51 keys, sampled 50"), "{out}");
    assert!(out.contains("hash:") && out.contains("\"a \\x1b[2Jlarge one\""), "{out}");
    let out = run_ok(&format!("ondisk-size host 127.0.0.1 port {} samplesize 200 logscale", server.port));
    assert!(out.contains("values on disk") && out.contains("their size in memory is used"), "{out}");
    let empty = Server::start();
    let out = run_ok(&format!("keys 127.0.0.1:{}", empty.port));
    assert!(out.starts_with(&format!("127.0.0.1:{0}: no keys\n\nmemory of 127.0.0.1:{0}: ", empty.port)), "{out}");
}
