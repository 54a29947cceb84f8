//! `busy-poll-microseconds`: the server stays awake between requests that follow each other closely.

use crate::harness::{Reply, Server, status, wait_until};

#[test]
fn server_polls_between_requests_and_sleeps_when_idle() {
    let server = Server::with_config("busy-poll-microseconds 100000\n");
    let mut client = server.client();
    let sleeps = || server.proc_status("voluntary_ctxt_switches").parse::<u64>().unwrap();
    wait_until("100 requests without a sleep", || {
        let before = sleeps();
        (0..100).all(|_| client.call(&["PING"]) == status("PONG") && sleeps() == before)
    });
    assert_eq!(client.call(&["BLPOP", "list", "0.01"]), Reply::Nil);
    let before = sleeps();
    wait_until("the idle server to sleep", || sleeps() > before + 2);
}
