//! CLUSTERSCAN.

use super::fixture::{LONG_TIMEOUT, form, is_error, slot_of};
use crate::fixtures::nodes::Cluster;
use crate::harness::{Reply, error};

/// Runs one step, following MOVED. Adds the keys to `found` and returns the next cursor.
#[track_caller]
fn step(cluster: &Cluster, cursor: &str, options: &str, found: &mut Vec<String>) -> String {
    let reply = cluster.routed(&format!("CLUSTERSCAN {cursor} {options}"));
    found.extend(reply.list()[1].list().iter().map(Reply::text));
    reply.list()[0].text()
}

/// Scans from `cursor` to the end and returns the keys in sorted order. Calls `between` after each step.
#[track_caller]
fn scan(cluster: &Cluster, cursor: &str, options: &str, mut between: impl FnMut()) -> Vec<String> {
    let (mut cursor, mut found) = (cursor.to_owned(), Vec::new());
    loop {
        cursor = step(cluster, &cursor, options, &mut found);
        if cursor == "0" {
            found.sort();
            return found;
        }
        between();
    }
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    let mut keys: Vec<String> = (0..count).map(|number| format!("{prefix}{number}")).collect();
    keys.sort();
    keys
}

#[test]
fn clusterscan_returns_each_key_once_across_shards_and_changes() {
    let cluster = form(2, 0, LONG_TIMEOUT);
    let (first, second) = (keys("{b}k", 300), keys("{a}k", 40));
    cluster[0].set_all(&first);
    cluster[1].set_all(&second);
    cluster.routed("LPUSH c v");
    let strings = [second.clone(), first.clone()].concat();
    assert_eq!(scan(&cluster, "0", "COUNT 50 TYPE string", || ()), strings);
    assert_eq!(scan(&cluster, "0", "TYPE list COUNT 500", || ()), ["c"]);
    cluster.routed("ARSET d 0 v");
    assert_eq!(scan(&cluster, "0", "TYPE array COUNT 500", || ()), ["d"]);
    assert_eq!(scan(&cluster, "0", &format!("SLOT {}", slot_of("a")), || ()), second);
    assert_eq!(scan(&cluster, "0", "MATCH {a}k1", || ()), ["{a}k1"]);
    assert!(scan(&cluster, "0", "MATCH {a}* SLOT 0", || ()).is_empty());

    // Other keys come and go, so that the slot's index is split and merged between the steps.
    let (others, mut are_there) = (keys("{b}other", 600), false);
    let toggle = || {
        are_there = !are_there;
        if are_there { cluster[0].set_all(&others) } else { drop(cluster[0].run(&format!("DEL {}", others.join(" ")))) }
    };
    assert_eq!(scan(&cluster, "0", "MATCH {b}k* COUNT 100", toggle), first);
}

#[test]
fn clusterscan_restarts_a_slot_after_a_failover_and_rejects_bad_cursors() {
    let cluster = form(1, 1, LONG_TIMEOUT);
    let (all, mut found) = (keys("{b}", 50), Vec::new());
    cluster[0].set_all(&all);
    let cursor = step(&cluster, "0-{06S}-0", "COUNT 20", &mut found);
    assert!((20..50).contains(&found.len()), "{found:?}");
    assert_eq!(cluster[0].run(&format!("CLUSTER KEYSLOT {cursor}")), Reply::Int(slot_of("b").into()));
    assert!(is_error(&cluster[1].run(&format!("CLUSTERSCAN {cursor}")), "MOVED"));
    for (arguments, message) in [
        ("1", "ERR Invalid cursor"),
        ("0-{b}-x", "ERR Invalid cursor"),
        ("{a}-{b}-0", "ERR Invalid cursor"),
        ("0-{b}-0 SLOT 1", "ERR Cursor slot mismatch with SLOT argument"),
        ("0 SLOT 16384", "ERR Invalid or out of range slot"),
        ("0 TYPE strong", "ERR unknown type name 'strong'"),
        ("0 COUNT 0", "ERR syntax error"),
    ] {
        assert_eq!(cluster[0].run(&format!("CLUSTERSCAN {arguments}")), error(message), "{arguments}");
    }
    cluster.fail_over(0, 1);
    assert_eq!(scan(&cluster, &cursor, "COUNT 20", || ()), all);
}
