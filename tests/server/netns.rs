//! Simulates several machines as addresses in an isolated network namespace.
//!
//! Also cuts and restores the network links between these addresses.

#![allow(unsafe_code, reason = "creating a network namespace requires unshare(2)")]

use std::io::Write;
use std::process::{Command, Stdio};

use crate::harness::skip_missing;

/// Runs `test` in a new network namespace whose only addresses are loopback and `addresses`.
pub fn with_netns(addresses: &[&str], test: impl FnOnce() + Send) {
    let prepared = || {
        // SAFETY: `unshare` takes no pointers, and affects only this thread and the processes that it starts.
        let is_isolated = unsafe { nix::libc::unshare(nix::libc::CLONE_NEWNET) } == 0;
        let script = "ip link set lo up && for address; do ip address add \"$address\" dev lo || exit 1; done && \
                      ip rule add pref 100 lookup local && ip rule del pref 0 && \
                      ip link add void type veth peer name nobody && ip link set void up && ip link set nobody up && \
                      ip route add default dev void table 77";
        let add = || Command::new("sh").args(["-c", script, "sh"]).args(addresses).status();
        if is_isolated && add().is_ok_and(|status| status.success()) {
            test();
        } else {
            skip_missing("root, `ip` or permission to create network namespaces");
        }
    };
    // Use a new thread, because the current thread may run other tests afterwards.
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(name).spawn_scoped(scope, prepared).unwrap();
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

/// Silently drops all packets between the two addresses.
#[track_caller]
pub fn cut_link(one: &str, other: &str) {
    cut_routes(&[(one, other), (other, one)]);
}

#[track_caller]
pub fn restore_link(one: &str, other: &str) {
    restore_routes(&[(one, other), (other, one)]);
}

/// Silently drops all packets from the first address of each pair to the second.
#[track_caller]
pub fn cut_routes(routes: &[(&str, &str)]) {
    update_blackhole_rules("add", routes);
}

#[track_caller]
pub fn restore_routes(routes: &[(&str, &str)]) {
    update_blackhole_rules("del", routes);
}

/// Adds or deletes routing rules that blackhole packets between addresses. The rules take precedence over the local
/// table.
#[track_caller]
fn update_blackhole_rules(action: &str, routes: &[(&str, &str)]) {
    let rule = |(from, to): &(&str, &str)| format!("rule {action} pref 1 from {from} to {to} lookup 77\n");
    let rules: String = routes.iter().map(rule).collect();
    let mut ip = Command::new("ip").args(["-batch", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    ip.stdin.take().unwrap().write_all(rules.as_bytes()).unwrap();
    assert!(ip.wait().unwrap().success(), "ip rejects one of these commands:\n{rules}");
}
