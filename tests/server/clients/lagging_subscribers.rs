//! Unread Pub/Sub messages, keyspace events, invalidations and MONITOR lines neither stop writes nor empty a cache.

use std::assert_matches;

use super::late_readers::SLOW_CLOCK;
use crate::harness::{Client, Reply, Server, TempDir, build_preload_library, bulk, status, wait_until};

const MB: usize = 1 << 20;
/// The ceiling of a server that evicts keys, 50 MB, and a margin for the latest messages.
const CACHE_BOUND: usize = 56 * MB;
/// The ceiling of any other server, 60 MB, and such a margin.
const BOUND: usize = 64 * MB;
const SUBSCRIBE: &[&[&str]] = &[&["SUBSCRIBE", "news"]];
const PUBLISH: &str = "'PUBLISH', 'news', text";

/// Starts a server with a limit of 40 MB, and `keys` keys of 1 MB.
fn start(config: &str, keys: usize, environment: &[(&str, &str)]) -> (Server, Client) {
    let config = format!(
        "save \"\"\nenable-debug-command yes\nmaxmemory 40mb\nclient-output-buffer-limit pubsub 0 0 0\n{config}\n"
    );
    let server = Server::try_start(TempDir::new(), &config, environment).ok().expect("the server starts");
    let mut admin = server.client();
    assert_eq!(admin.call(&["DEBUG", "POPULATE", &keys.to_string(), "key", "1000000"]), status("OK"));
    (server, admin)
}

/// Returns `count` clients that have run `setup`.
fn receivers(server: &Server, count: usize, setup: &[&[&str]]) -> Vec<Client> {
    let connect = |_| {
        let mut client = server.client();
        assert!(!matches!(client.try_call(setup), None | Some(Reply::Error(_))));
        client
    };
    (0..count).map(connect).collect()
}

/// Runs `command` `count` times in one script, with a string of `size` bytes in `text` and a counter in `i`.
fn burst(admin: &mut Client, command: &str, count: usize, size: usize) {
    let script = format!("local text = string.rep('m', {size}) for i = 1, {count} do redis.call({command}) end");
    assert_eq!(admin.call(&["EVAL", &script, "0"]), Reply::Nil);
}

fn number(admin: &mut Client, field: &str) -> usize {
    admin.info(field).parse().unwrap()
}

fn closed(admin: &mut Client) -> usize {
    number(admin, "client_unread_output_disconnections")
}

/// Repeats a burst until `count` clients are closed. Checks that writes succeed and memory is bounded meanwhile.
fn repeat_until_closed(admin: &mut Client, count: usize, bound: usize, mut burst: impl FnMut(&mut Client)) {
    wait_until("clients to be closed", || {
        burst(admin);
        assert_eq!(admin.call(&["SET", "written", "v"]), status("OK"));
        let used = number(admin, "used_memory");
        assert!(used < bound, "{used}");
        closed(admin) >= count
    });
}

#[test]
#[ignore = "slow"]
fn paused_subscribers_are_closed_under_every_policy() {
    for policy in ["noeviction", "allkeys-lru", "volatile-lru"] {
        // The subscribers share a large message, and each has a copy of a small one.
        for (count, size) in [(1, MB), (50, 4000)] {
            let (server, mut admin) = start(&format!("maxmemory-policy {policy}"), 10, &[]);
            let _paused = receivers(&server, 8, SUBSCRIBE);
            let mut reader = receivers(&server, 1, SUBSCRIBE).remove(0);
            let bound = if policy == "allkeys-lru" { CACHE_BOUND } else { BOUND };
            repeat_until_closed(&mut admin, 4, bound, |admin| {
                burst(admin, PUBLISH, count, size);
                (0..count).for_each(|_| assert_eq!(reader.reply().list()[2].text().len(), size));
            });
            assert_eq!(number(&mut admin, "evicted_keys"), 0, "{policy} {size}");
            assert!(server.log().contains("Closing a client that does not read its"));
        }
    }
}

#[test]
#[ignore = "slow"]
fn paused_receivers_of_monitor_lines_events_and_invalidations_are_closed() {
    let setups: [&[&[&str]]; 3] = [
        &[&["MONITOR"]],
        &[&["PSUBSCRIBE", "__keyevent@*"]],
        &[&["HELLO", "3"], &["CLIENT", "TRACKING", "ON", "BCAST"]],
    ];
    for setup in setups {
        let (server, mut admin) = start("notify-keyspace-events EA", 30, &[]);
        let _paused = receivers(&server, 4, setup);
        repeat_until_closed(&mut admin, 1, BOUND, |admin| burst(admin, "'SET', text .. i, 'v'", 50, 4000));
    }
}

#[test]
fn one_large_burst_to_paused_subscribers_evicts_only_for_the_allowance() {
    let (server, mut admin) = start("maxmemory-policy allkeys-lru\nmaxmemory-eviction-tenacity 100", 36, &[]);
    let _paused = receivers(&server, 10, SUBSCRIBE);
    burst(&mut admin, PUBLISH, 2500, 4000);
    wait_until("memory to be near the limit", || number(&mut admin, "used_memory") < CACHE_BOUND);
    assert!(number(&mut admin, "evicted_keys") <= 7);
    assert!((1..10).contains(&closed(&mut admin)));
}

#[test]
fn unread_messages_within_the_quarter_close_no_subscriber_and_reject_no_write() {
    // The messages take the second server above its limit.
    for (keys, count) in [(0, 8000), (34, 2800)] {
        let (server, mut admin) = start("", keys, &[]);
        let mut subscriber = receivers(&server, 1, SUBSCRIBE).remove(0);
        burst(&mut admin, PUBLISH, count, 4000);
        // The subscriber's own command must not make its output count.
        subscriber.send(&["PING"]);
        subscriber.wait_until_read();
        assert_eq!(admin.call(&["SET", "written", "v"]), status("OK"));
        (0..count).for_each(|_| assert_eq!(subscriber.reply().list().len(), 3));
        assert_eq!(subscriber.reply().list()[0], bulk("pong"));
    }
}

#[test]
fn burst_that_fits_into_the_sockets_closes_no_subscriber_and_evicts_no_key() {
    for policy in ["noeviction", "allkeys-lru"] {
        let (server, mut admin) = start(&format!("maxmemory-policy {policy}"), 28, &[]);
        let mut subscribers = receivers(&server, 200, SUBSCRIBE);
        // The SET runs while the server holds 40 MB of messages.
        let script = "for i = 1, 50 do redis.call('PUBLISH', 'news', ARGV[1]) end";
        let reply = admin.try_call(&[&["EVAL", script, "0", &"m".repeat(4000)], &["SET", "written", "v"]]);
        assert_eq!(reply, Some(status("OK")));
        subscribers.iter_mut().for_each(|subscriber| (0..50).for_each(|_| _ = subscriber.reply()));
        assert_eq!((closed(&mut admin), number(&mut admin, "evicted_keys")), (0, 0), "{policy}");
    }
}

/// Publishes until the server is between a quarter and a half above its limit.
fn publish_beyond_the_quarter(admin: &mut Client, mut after_burst: impl FnMut(&mut Client)) -> usize {
    let mut count = 0;
    while number(admin, "used_memory") < 55 * MB {
        burst(admin, PUBLISH, 50, 4000);
        after_burst(admin);
        count += 50;
        assert_eq!(closed(admin), 0);
    }
    count
}

fn read_messages(subscribers: &mut [Client], count: usize) {
    for subscriber in subscribers {
        (0..count).for_each(|_| assert_eq!(subscriber.reply().list().len(), 3));
    }
}

#[test]
fn slow_subscribers_below_the_ceiling_are_not_closed() {
    let (server, mut admin) = start("", 30, &[]);
    let mut subscribers = receivers(&server, 4, SUBSCRIBE);
    let count = publish_beyond_the_quarter(&mut admin, |_| ());
    // They read too little for their sockets to become writable.
    for _ in 0..10 {
        read_messages(&mut subscribers, 5);
        admin.wait_server_ms(100);
    }
    assert_eq!(closed(&mut admin), 0);
    read_messages(&mut subscribers, count - 50);
}

#[test]
fn writes_close_no_subscriber_below_the_ceiling() {
    let (server, mut admin) = start("", 30, &[]);
    let mut subscribers = receivers(&server, 4, SUBSCRIBE);
    let count = publish_beyond_the_quarter(&mut admin, |admin| {
        assert_eq!(admin.call(&["SET", "written", "v"]), status("OK"));
        admin.call(&["DEL", "written"]);
    });
    read_messages(&mut subscribers, count);
}

#[test]
fn fast_publisher_cannot_exceed_the_ceiling_of_a_master_or_a_replica() {
    let tools = TempDir::new();
    let Some(library) = build_preload_library(&tools, SLOW_CLOCK) else { return };
    let slow_clock = tools.join("slow-clock");
    let environment = [("LD_PRELOAD", library.as_str()), ("SLOW_CLOCK", slow_clock.to_str().unwrap())];
    let (master, _) = start("repl-diskless-sync-delay 0", 0, &[]);
    for is_replica in [false, true] {
        let (server, mut admin) = start("", 0, &environment);
        if is_replica {
            assert_eq!(admin.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]), status("OK"));
            wait_until("the replica to sync", || admin.info("master_link_status") == "up");
        }
        let _paused = receivers(&server, 20, SUBSCRIBE);
        // To the server, all messages arrive within a moment.
        std::fs::write(&slow_clock, "").unwrap();
        wait_until("subscribers to be closed", || {
            (0..10).for_each(|_| burst(&mut admin, PUBLISH, 10, 4000));
            let used = number(&mut admin, "used_memory");
            assert!(used < BOUND, "{used} {is_replica}");
            closed(&mut admin) >= 5
        });
        std::fs::remove_file(&slow_clock).unwrap();
    }
}

#[test]
fn messages_on_an_empty_server_take_no_more_than_maxmemory() {
    let (server, mut admin) = start("", 0, &[]);
    let _paused = receivers(&server, 8, SUBSCRIBE);
    repeat_until_closed(&mut admin, 2, 48 * MB, |admin| burst(admin, PUBLISH, 50, 4000));
}

#[test]
fn paused_subscriber_is_closed_before_a_larger_one_that_reads() {
    let (server, mut admin) = start("", 10, &[]);
    let _paused = receivers(&server, 1, &[&["SUBSCRIBE", "other"]]);
    burst(&mut admin, "'PUBLISH', 'other', text", 4000, 4000);
    wait_until("the subscriber to be idle", || {
        let list = admin.call(&["CLIENT", "LIST", "TYPE", "pubsub"]);
        !list.text().contains(" idle=0 ") && !list.text().contains(" idle=1 ")
    });
    let mut reader = receivers(&server, 1, SUBSCRIBE);
    repeat_until_closed(&mut admin, 1, BOUND, |admin| {
        burst(admin, PUBLISH, 400, 4000);
        read_messages(&mut reader, 150);
    });
    assert_eq!(admin.call(&["PUBSUB", "CHANNELS"]).list(), [bulk("news")]);
}

#[test]
fn unread_messages_count_as_on_redis_for_no_evict_clients_and_without_the_directive() {
    let no_evict: &[&[&str]] = &[&["CLIENT", "NO-EVICT", "on"], SUBSCRIBE[0]];
    for (config, setup) in [("", no_evict), ("maxmemory-close-unread-clients no", SUBSCRIBE)] {
        let (server, mut admin) = start(config, 30, &[]);
        let _paused = receivers(&server, 1, setup);
        burst(&mut admin, PUBLISH, 8000, 4000);
        assert_matches!(admin.call(&["SET", "written", "v"]), Reply::Error(text) if text.starts_with("OOM"));
        assert_eq!(closed(&mut admin), 0);
    }
}

#[test]
fn tracking_client_is_not_closed_as_a_subscriber_for_a_large_reply() {
    let (server, mut admin) = start("maxmemory-policy volatile-lru", 0, &[]);
    burst(&mut admin, "'RPUSH', 'list', text", 30, 1_000_000);
    let mut client = receivers(&server, 1, &[&["HELLO", "3"], &["CLIENT", "TRACKING", "ON"]]).remove(0);
    client.send(&["LRANGE", "list", "0", "-1"]);
    client.wait_until_read();
    admin.call(&["LPOP", "list"]);
    admin.wait_server_ms(500);
    assert_eq!(client.reply().list().len(), 30);
    assert_eq!(closed(&mut admin), 0);
}
