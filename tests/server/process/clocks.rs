//! Timeouts keep their duration when the wall clock is set back.
//!
//! `evict.rs` and `aof_durability.rs` test the effect of a clock change on access times and fsync.

use std::path::PathBuf;

use crate::harness::{Reply, Server, TempDir, build_preload_library, status, wait_until};
use crate::memory::evict::SET_BACK;

/// Starts a server and returns it with the path of the file that sets its clock back. Returns `None` if `cc` is
/// missing.
fn start(options: &[&str]) -> Option<(Server, PathBuf)> {
    let dir = TempDir::new();
    let library = build_preload_library(&dir, SET_BACK)?;
    let set_back = dir.join("set-back");
    let environment = [("LD_PRELOAD", library.as_str()), ("SET_BACK", set_back.to_str().unwrap())];
    let args = |_: &TempDir, port: u16| {
        let port = port.to_string();
        ["--port", &port, "--save", ""].iter().chain(options).map(|word| (*word).to_owned()).collect()
    };
    let server = Server::launch(dir, args, &environment);
    Some((server, set_back))
}

#[test]
fn blpop_wait_and_pause_time_out_after_the_clock_is_set_back() {
    let Some((server, set_back)) = start(&[]) else { return };
    let (mut pops, mut waits, mut client) = (server.client(), server.client(), server.client());
    pops.send(&["BLPOP", "list", "1.5"]);
    waits.send(&["WAIT", "1", "1500"]);
    wait_until("both clients to block", || client.info("blocked_clients") == "2");
    assert_eq!(client.call(&["CLIENT", "PAUSE", "1500", "WRITE"]), status("OK"));
    std::fs::write(&set_back, "").unwrap();
    assert_eq!(pops.reply(), Reply::Nil);
    assert_eq!(waits.reply(), Reply::Int(0));
    assert_eq!(client.call(&["SET", "k", "v"]), status("OK"), "the pause is over");
}

#[test]
fn diskless_sync_delay_elapses_after_the_clock_is_set_back() {
    let Some((master, set_back)) = start(&["--repl-diskless-sync-delay", "2"]) else { return };
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the master waits for more replicas", || master.log().contains("Delay next BGSAVE for diskless SYNC"));
    std::fs::write(&set_back, "").unwrap();
    let mut client = replica.client();
    wait_until("the link is up", || client.info("master_link_status") == "up");
}
