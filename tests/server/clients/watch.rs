//! Tests of WATCH, keyspace events in transactions, and memory accounting of the replication backlog.

use crate::harness::{Client, Reply, Server, bulk, status};

#[test]
#[ignore = "slow"]
fn watch_of_many_keys_takes_linear_time() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    let keys: Vec<String> = (0..200_000).map(|n| format!("key:{n}")).collect();
    let request: Vec<&str> = std::iter::once("WATCH").chain(keys.iter().map(String::as_str)).collect();
    let transact = |client: &mut Client| {
        client.call(&["MULTI"]);
        client.call(&["SET", "done", "1"]);
        client.call(&["EXEC"])
    };
    // If WATCH checked for duplicate keys in quadratic time, this would take minutes and the client would time out.
    assert_eq!(client.call(&request), status("OK"));
    assert_eq!(other.call(&["SET", "key:199999", "1"]), status("OK"));
    assert_eq!(transact(&mut client), Reply::Nil);
    assert_eq!(client.call(&request), status("OK"));
    assert_eq!(transact(&mut client), Reply::Array(vec![status("OK")]));
}

#[test]
fn keyspace_events_and_publish_in_transaction_arrive_in_order() {
    let server = Server::with_config("save \"\"\nnotify-keyspace-events KEA\n");
    let (mut client, mut listener) = (server.client(), server.client());
    listener.call(&["SUBSCRIBE", "__keyevent@0__:set"]);
    listener.call(&["SUBSCRIBE", "news"]);
    client.call(&["MULTI"]);
    client.call(&["SET", "a", "1"]);
    client.call(&["PUBLISH", "news", "a is set"]);
    client.call(&["SET", "b", "1"]);
    client.call(&["CONFIG", "SET", "notify-keyspace-events", ""]);
    client.call(&["SET", "c", "1"]);
    client.call(&["EXEC"]);
    client.call(&["PUBLISH", "news", "the end"]);
    let received: Vec<Reply> = (0..4).map(|_| listener.reply().list()[2].clone()).collect();
    assert_eq!(received, [bulk("a"), bulk("a is set"), bulk("b"), bulk("the end")]);
}

#[test]
fn replication_backlog_counts_as_overhead_not_dataset() {
    let server = Server::with_config("save \"\"\nrepl-backlog-size 4mb\nrepl-diskless-sync-delay 0\n");
    let (mut client, mut replica) = (server.client(), server.client());
    replica.send(&["PSYNC", "?", "-1"]);
    crate::harness::wait_until("a backlog", || client.info("repl_backlog_active") == "1");
    drop(replica);
    let text = "x".repeat(1 << 20);
    for _ in 0..5 {
        assert_eq!(client.call(&["SET", "key", &text]), status("OK"));
    }
    let number = |text: String| text.parse::<u64>().unwrap();
    let held = number(client.info("mem_replication_backlog"));
    assert!(held >= 4 << 20, "{held}");
    assert!(number(client.info("used_memory_overhead")) > held);
    assert!(number(client.info("used_memory_dataset")) < 3 << 20);
    let stats = client.call(&["MEMORY", "STATS"]);
    let at = stats.list().iter().position(|word| *word == bulk("replication.backlog")).unwrap();
    assert_eq!(stats.list()[at + 1], Reply::Int(held as i64));
}

#[test]
fn watch_ends_at_the_first_change_and_exec_still_fails() {
    let server = Server::start();
    let (mut writer, mut watcher, mut bystander) = (server.client(), server.client(), server.client());
    bystander.call(&["WATCH", "unchanged"]);
    for change in [&["SET", "key", "2"][..], &["FLUSHDB"], &["SWAPDB", "0", "1"]] {
        writer.call(&["SET", "key", "1"]);
        watcher.call(&["WATCH", "key", "other"]);
        writer.call(change);
        assert_eq!([writer.info("watching_clients"), writer.info("total_watched_keys")], ["1", "1"], "{change:?}");
        watcher.call(&["WATCH", "other"]);
        watcher.call(&["MULTI"]);
        assert_eq!(watcher.call(&["EXEC"]), Reply::Nil, "{change:?}");
    }
    bystander.call(&["MULTI"]);
    assert_eq!(bystander.call(&["EXEC"]), Reply::Array(Vec::new()));
}
