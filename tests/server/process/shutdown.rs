//! Tests of SHUTDOWN and its options, termination signals, and kernel settings of the process (OOM score, file limit).

use nix::sys::signal::Signal;

use crate::harness::{Reply, Server, TempDir, bulk, error, status, wait_until};

#[test]
fn shutdown_rejects_invalid_options() {
    let server = Server::start();
    let mut client = server.client();
    for words in [
        &["SAVE", "NOSAVE"][..],
        &["NOSAVE", "SAVE"],
        &["ABORT", "NOW"],
        &["FORCE", "ABORT"],
        &["SAVE", "ABORT"],
        &["LATER"],
    ] {
        let request: Vec<&str> = std::iter::once("SHUTDOWN").chain(words.iter().copied()).collect();
        assert_eq!(client.call(&request), error("ERR syntax error"), "{words:?}");
    }
    assert_eq!(client.call(&["SHUTDOWN", "abort", "ABORT"]), error("ERR No shutdown in progress."));
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["SHUTDOWN"]), error("ERR Command not allowed inside a transaction"));
}

#[test]
fn shutdown_abort_cancels_sigterm_and_later_signal_works() {
    let mut server = Server::with_config("enable-debug-command yes\nsave \"\"\n");
    let mut client = server.client();
    client.call(&["DEBUG", "PAUSE-CRON", "1"]);
    server.signal(Signal::SIGTERM);
    wait_until("the signal is seen", || {
        client.call(&["PING"]);
        server.log().contains("Received SIGTERM scheduling shutdown...")
    });
    assert_eq!(client.call(&["SHUTDOWN", "ABORT"]), status("OK"));
    assert!(server.log().contains("Shutdown manually aborted."));
    client.call(&["DEBUG", "PAUSE-CRON", "0"]);
    assert_eq!(client.call(&["PING"]), status("PONG"));
    server.signal(Signal::SIGINT);
    assert_eq!(server.wait(), Some(0), "the first SIGINT after the abort must not force an immediate exit");
}

#[test]
fn shutdown_fails_on_save_error_unless_force_or_nosave() {
    for force in [false, true] {
        let mut server = Server::with_config("save 900 1\n");
        std::fs::create_dir(server.dir.join("dump.rdb")).unwrap();
        let mut client = server.client();
        client.call(&["SET", "k", "v"]);
        let failed = error("ERR Errors trying to SHUTDOWN. Check logs.");
        assert_eq!(client.call(&["SHUTDOWN"]), failed);
        assert_eq!(client.call(&["SHUTDOWN", "NOW"]), failed);
        server.signal(Signal::SIGTERM);
        let message = "Errors trying to shut down the server";
        wait_until("the shutdown by signal has failed too", || server.log().matches(message).count() >= 3);
        assert_eq!(client.call(&["PING"]), status("PONG"));
        client.send(if force { &["SHUTDOWN", "FORCE"] } else { &["SHUTDOWN", "NOSAVE"] });
        assert_eq!(client.read_until_closed(), b"");
        assert_eq!(server.wait(), Some(0));
    }
}

#[test]
fn shutdown_on_sigterm_and_sigint_directives_apply() {
    let mut server = Server::with_config("save 900 1\nshutdown-on-sigterm nosave now\n");
    let mut client = server.client();
    client.call(&["SET", "k", "v"]);
    assert_eq!(server.stop(), Some(0));
    assert!(!server.dir.join("dump.rdb").exists());
    let mut server = Server::start();
    let mut client = server.client();
    client.call(&["SET", "k", "v"]);
    client.call(&["CONFIG", "SET", "shutdown-on-sigint", "save"]);
    server.signal(Signal::SIGINT);
    assert_eq!(server.wait(), Some(0));
    assert!(server.dir.join("dump.rdb").exists());
}

#[test]
fn oom_score_adj_follows_config_and_is_restored() {
    let server = Server::start();
    let mut client = server.client();
    let file = format!("/proc/{}/oom_score_adj", server.pid());
    let score = || std::fs::read_to_string(&file).unwrap().trim().parse::<i32>().unwrap();
    let before = score();
    client.call(&["CONFIG", "SET", "oom-score-adj-values", "10 20 30"]);
    assert_eq!(score(), before, "oom-score-adj is disabled");
    assert_eq!(client.call(&["CONFIG", "SET", "oom-score-adj", "relative"]), status("OK"));
    assert_eq!(score(), before + 10);
    client.call(&["CONFIG", "SET", "oom-score-adj-values", "15 20 30"]);
    assert_eq!(score(), before + 15);
    client.call(&["CONFIG", "SET", "oom-score-adj-values", "800 800 900", "oom-score-adj", "absolute"]);
    assert_eq!(score(), 800);
    client.call(&["CONFIG", "SET", "oom-score-adj", "no"]);
    assert_eq!(score(), before);
    std::fs::write(&file, (before + 22).to_string()).unwrap();
    client.call(&["CONFIG", "SET", "oom-score-adj-values", "9 9 9", "oom-score-adj", "yes"]);
    assert_eq!(score(), before + 31, "the base is the score at the time oom-score-adj was enabled");
}

#[test]
fn maxclients_above_file_limit_is_rejected() {
    let server = Server::start();
    let mut client = server.client();
    let reply = client.call(&["CONFIG", "SET", "maxclients", "4000000000"]).text();
    assert!(reply.contains("The operating system is not able to handle the specified number of clients"), "{reply}");
    assert_eq!(client.config("maxclients"), "10000");
    assert_eq!(client.call(&["CONFIG", "SET", "maxclients", "9000"]), status("OK"));
}

#[test]
fn nothing_runs_after_the_final_snapshot() {
    let dir = TempDir::new();
    let mut server = Server::in_dir(dir, "save 3600 1000000\n");
    let (mut client, mut other) = (server.client(), server.client());
    other.call(&["PING"]);
    // Stop the server while sending, so that both sockets become readable in the same event loop iteration.
    server.signal(Signal::SIGSTOP);
    client.send_raw(b"SET before 1\r\nSHUTDOWN\r\nSET after 2\r\n");
    other.send(&["SET", "other", "3"]);
    server.signal(Signal::SIGCONT);
    assert_eq!(client.read_until_closed(), b"+OK\r\n");
    let answered = other.read_until_closed() == b"+OK\r\n";
    assert_eq!(server.wait(), Some(0));
    let server = Server::in_dir(server.into_dir(), "save 3600 1000000\n");
    let mut client = server.client();
    assert_eq!(client.call(&["MGET", "before", "after"]), Reply::Array(vec![bulk("1"), Reply::Nil]));
    // The other client's write is in the snapshot if and only if it was acknowledged.
    assert_eq!(client.call(&["EXISTS", "other"]), Reply::Int(answered.into()));
}

#[test]
fn shutdown_nosave_discards_partial_script_writes() {
    let config = "save \"\"\nappendonly yes\nappendfsync always\nbusy-reply-threshold 10\nhz 500\n";
    let mut server = Server::with_config(config);
    let (mut client, mut slow) = (server.client(), server.client());
    client.call(&["SET", "whole", "1"]);
    slow.send(&["EVAL", "redis.call('SET', 'half', 1) while true do end", "0"]);
    wait_until("the script is slow", || client.call(&["PING"]).text().starts_with("BUSY"));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.wait(), Some(0));
    let server = Server::in_dir(server.into_dir(), config);
    assert_eq!(server.client().call(&["KEYS", "*"]), Reply::Array(vec![bulk("whole")]));
}

#[test]
fn shutdown_during_busy_script_does_not_wait_for_replicas() {
    let mut master = Server::with_config("save \"\"\nbusy-reply-threshold 10\nrepl-diskless-sync-delay 0\n");
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port));
    let (mut client, mut slow) = (master.client(), master.client());
    wait_until("the replica is online", || client.info("slave0").contains("state=online"));
    replica.signal(Signal::SIGSTOP);
    client.call(&["SET", "a", "1"]);
    slow.send(&["EVAL", "redis.call('SET', 'k', 1) while true do end", "0"]);
    wait_until("the script is slow", || client.call(&["PING"]).text().starts_with("BUSY"));
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(master.wait(), Some(0));
    replica.signal(Signal::SIGCONT);
}
