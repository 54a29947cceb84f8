//! Replies, transactions and expired keys must not occupy more memory than they need.
//!
//! Covers cases in which excess memory would evict keys, close clients or grow without bound.
//! `src/store/keyspace/evict.rs` tests how keys are sampled for eviction.

use crate::harness::{Client, Reply, Server, encode_request, status, wait_until};

const KEYS: usize = 40_000;

/// Stores 40 MB, and requests all of it in one pipeline before reading any reply.
fn read_everything_at_once(server: &Server) -> Client {
    let mut client = server.client();
    assert_eq!(client.call(&["DEBUG", "POPULATE", &KEYS.to_string(), "key", "1000"]), status("OK"));
    client.send_raw(&(0..KEYS).flat_map(|n| encode_request(&["GET", &format!("key:{n}")])).collect::<Vec<_>>());
    let has_run = format!("cmdstat_get:calls={KEYS},");
    wait_until("every GET to run", || server.client().call(&["INFO", "commandstats"]).text().contains(&has_run));
    (0..KEYS).for_each(|_| assert_eq!(client.reply().text().len(), 1000));
    client
}

#[test]
#[ignore = "slow"]
fn pending_replies_evict_no_keys_while_they_fit_in_maxmemory() {
    let server =
        Server::with_config("save \"\"\nenable-debug-command yes\nmaxmemory 90mb\nmaxmemory-policy allkeys-lru\n");
    assert_eq!(read_everything_at_once(&server).call(&["DBSIZE"]), Reply::Int(KEYS as i64));
}

#[test]
fn buffers_of_sent_replies_evict_no_keys() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\nmaxmemory-policy allkeys-lru\n");
    let mut client = server.client();
    assert_eq!(client.call(&["DEBUG", "POPULATE", "1000", "key", "1000"]), status("OK"));
    let mut subscribers: Vec<Client> = (0..40).map(|_| server.client()).collect();
    for subscriber in &mut subscribers {
        subscriber.call(&["SUBSCRIBE", "news"]);
    }
    let limit = client.info("used_memory").parse::<usize>().unwrap() + 400_000;
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]), status("OK"));
    assert_eq!(client.call(&["PUBLISH", "news", &"m".repeat(25_000)]), Reply::Int(40));
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.reply().list()[2].text().len(), 25_000);
    }
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1000));
}

#[test]
#[ignore = "slow"]
fn pending_replies_below_maxmemory_clients_evict_no_client() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\nmaxmemory-clients 42mb\n");
    assert_eq!(read_everything_at_once(&server).info("evicted_clients"), "0");
}

#[test]
fn queued_commands_count_against_the_query_buffer_limit() {
    let server = Server::with_config("save \"\"\nclient-query-buffer-limit 1mb\n");
    for size in [1_000, 100_000] {
        let (mut client, value) = (server.client(), "v".repeat(size));
        assert_eq!(client.call(&["MULTI"]), status("OK"));
        let queued = (0..2_000_000 / size).take_while(|_| client.try_call(&[&["SET", "k", &value]]).is_some()).count();
        assert!((950_000..1_150_000).contains(&(queued * size)), "{queued} commands of {size} bytes");
    }
    assert_eq!(server.client().info("client_query_buffer_limit_disconnections"), "2");
}

/// Writes a million keys with a TTL of 1 ms, in scripts that keep the event loop busy. Returns how many are left.
fn keys_left_after_batches(server: &Server) -> i64 {
    const BATCH: &str = "for i = 1, 10000 do redis.call('set', ARGV[1] .. ':' .. i, 'v', 'px', 1) end \
                         return redis.call('dbsize')";
    let mut client = server.client();
    let counts: Vec<Reply> = (0..100).map(|batch| client.call(&["EVAL", BATCH, "0", &batch.to_string()])).collect();
    let Some(Reply::Int(left)) = counts.last() else { panic!("{counts:?}") };
    *left
}

#[test]
#[ignore = "slow"]
fn active_expiry_keeps_up_with_long_event_loop_iterations() {
    let left = keys_left_after_batches(&Server::start());
    assert!(left < 500_000, "{left}");
}

#[test]
#[ignore = "slow"]
fn active_expiry_keeps_up_on_a_writable_replica() {
    let server = Server::with_config("save \"\"\nreplicaof 127.0.0.1 1\nreplica-read-only no\n");
    let mut client = server.client();
    for (key, ttl) in [("extended", "1"), ("extended", "600000"), ("persistent", "600000")] {
        assert_eq!(client.call(&["SET", key, "v", "PX", ttl]), status("OK"));
    }
    assert_eq!(client.call(&["PERSIST", "persistent"]), Reply::Int(1));
    let left = keys_left_after_batches(&server);
    assert!(left < 700_000, "{left}");
    wait_until("the expired keys to be deleted", || client.call(&["DBSIZE"]) == Reply::Int(2));
    assert_eq!(client.info("slave_expires_tracked_keys"), "1");
}
