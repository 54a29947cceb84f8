//! SENTINEL FAILOVER of a running master keeps every acknowledged write.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

use nix::sys::signal::Signal;

use super::fixture::*;
use crate::fixtures::proxy::{Mode, Proxy};
use crate::harness::{Client, Reply, TEST_TIMEOUT, TempDir, bulk, free_port, status, wait_until};

/// Runs `fail_over` while a client increments a counter on the master. The new master must have each increment.
#[track_caller]
fn check_handover(group: &Group, fail_over: impl FnOnce()) {
    let (acknowledged, is_done) = (AtomicI64::new(0), AtomicBool::new(false));
    let mut client = Client::connect(group.first);
    thread::scope(|scope| {
        scope.spawn(|| {
            while let (false, Some(reply)) = (is_done.load(Ordering::SeqCst), client.try_call(&[&["INCR", "count"]])) {
                match reply {
                    Reply::Int(count) => acknowledged.store(count, Ordering::SeqCst),
                    _ => break,
                }
            }
        });
        wait_until("the first writes", || acknowledged.load(Ordering::SeqCst) > 10);
        fail_over();
        wait_for_new_master(&group.sentinels[0], group.first);
        is_done.store(true, Ordering::SeqCst);
    });
    let mut count = None;
    wait_until("the new master to answer", || {
        let client = Client::try_connect(group.servers[1].port, TEST_TIMEOUT);
        count = client.and_then(|mut client| client.try_call(&[&["INCRBY", "count", "0"]]));
        count.is_some()
    });
    let acknowledged = acknowledged.into_inner();
    assert_matches!(count, Some(Reply::Int(count)) if count >= acknowledged, "{count:?} of {acknowledged}");
}

fn pair() -> Group {
    Group::servers(1, "--enable-debug-command yes").monitored(false, [NEVER; 3])
}

#[test]
fn master_without_the_failover_command_loses_no_write() {
    let group = Group::servers(1, "--rename-command FAILOVER hidden").monitored(false, [NEVER; 3]);
    check_handover(&group, || manual_failover(&group.sentinels[0]));
}

#[test]
#[ignore = "slow"]
fn master_that_runs_a_slow_command_loses_no_write() {
    let group = pair();
    check_handover(&group, || {
        let mut client = group.servers[0].client();
        client.send(&["DEBUG", "SLEEP", "3"]);
        client.send(&["SET", "batch", "1"]);
        manual_failover(&group.sentinels[0]);
        assert_eq!((client.reply(), client.reply()), (status("OK"), status("OK")));
    });
    wait_until("the batch", || group.servers[1].client().try_call(&[&["GET", "batch"]]) == Some(bulk("1")));
}

/// The stop hooks of some Helm charts pause the master for longer than they wait for the failover.
#[test]
fn master_whose_writes_are_paused_hands_over_at_once() {
    let group = pair();
    check_handover(&group, || {
        let mut client = group.servers[0].client();
        assert_eq!(client.call(&["CLIENT", "PAUSE", &NEVER.to_string(), "WRITE"]), status("OK"));
        wait_until("the writer and each sentinel's hello to wait", || client.info("blocked_clients") == "4");
        manual_failover(&group.sentinels[0]);
    });
}

#[test]
#[ignore = "slow"]
fn master_that_is_stopped_after_an_unsuccessful_handover_is_replaced_when_it_exits() {
    let mut group = Group::servers(0, "--shutdown-timeout 8");
    let link = Proxy::to(group.first);
    group.servers.push(data_server(TempDir::new(), free_port(), &replicaof(link.port)));
    let mut group = group.monitored(false, [NEVER; 3]);
    let mut master = group.servers[0].client();
    link.set(Mode::Stalled);
    assert_eq!(master.call(&["SET", "late", "1"]), status("OK"));
    manual_failover(&group.sentinels[0]);
    group.servers[0].signal(Signal::SIGTERM);
    assert_eq!(group.servers[0].wait(), Some(0));
    wait_for_new_master(&group.sentinels[0], group.first);
}
