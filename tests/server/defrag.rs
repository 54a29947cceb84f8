//! Memory goes back after most keys went, whatever was written meanwhile, and nobody notices.

use crate::harness::{Client, Reply, Server, status, wait_until, wire};

const KEYS: usize = 60_000;

/// Sends one request for each number and sees that none is refused.
fn each(client: &mut Client, numbers: impl Iterator<Item = usize>, request: impl Fn(usize) -> Vec<String>) {
    let numbers: Vec<usize> = numbers.collect();
    for some in numbers.chunks(1000) {
        client.send_raw(&some.iter().flat_map(|n| wire(&request(*n))).collect::<Vec<u8>>());
        for n in some {
            let reply = client.reply();
            assert!(!matches!(reply, Reply::Error(_)), "{n}: {reply:?}");
        }
    }
}

fn idle_bytes(client: &mut Client) -> usize {
    client.info("allocator_frag_bytes").parse().expect("a number")
}

#[test]
fn sparse_pages_are_emptied_while_clients_write() {
    let server = Server::with_config("activedefrag no\nactive-defrag-ignore-bytes 1mb\nactive-defrag-cycle-min 60\n");
    let mut client = server.client();
    let key = |n: usize| format!("key:{n}");
    each(&mut client, 0..KEYS, |n| match n % 3 {
        0 => vec!["SET".into(), key(n), "v".repeat(40 + n % 200)],
        1 => vec!["SET".into(), key(n), "v".repeat(90), "EX".into(), "1000".into()],
        _ => vec!["HSET".into(), key(n), "field".into(), "w".repeat(n % 60)],
    });
    each(&mut client, (0..KEYS).filter(|n| n % 12 != 0), |n| vec!["DEL".into(), key(n)]);
    let digest = client.ask(&["DEBUG", "DIGEST"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "activedefrag", "yes"]), status("OK"));
    wait_until("entries have moved", || client.info("active_defrag_hits") != "0");
    each(&mut client, KEYS..KEYS + 2000, |n| vec!["SET".into(), key(n), "new".into()]);
    each(&mut client, KEYS..KEYS + 2000, |n| vec!["DEL".into(), key(n)]);
    wait_until("all passes are over", || {
        client.info("active_defrag_running") == "0" && idle_bytes(&mut client) < 3 << 20
    });
    assert_eq!(client.ask(&["DEBUG", "DIGEST"]), digest);
    assert_eq!(client.ask(&["DBSIZE"]), Reply::Int(KEYS as i64 / 12));
}

/// A pass may begin while members still go: what is idle after it is worth another one.
const EAGER: &str = "activedefrag yes\nactive-defrag-ignore-bytes 100kb\nactive-defrag-cycle-min 60\n";

/// The commands that add and remove a member of each large collection.
const COLLECTIONS: [(&[&str], &str); 3] =
    [(&["HSET", "k", "", "value"], "HDEL"), (&["SADD", "k", ""], "SREM"), (&["ZADD", "k", "1", ""], "ZREM")];

fn with_member(words: &[&str], n: usize) -> Vec<String> {
    words.iter().map(|word| if word.is_empty() { format!("{n:090}") } else { word.to_string() }).collect()
}

fn number(client: &mut Client, field: &str) -> usize {
    client.info(field).parse().expect("a number")
}

#[test]
fn who_removes_members_of_a_large_collection_may_use_their_room_at_once() {
    for (add, remove) in COLLECTIONS {
        let server = Server::start();
        let mut client = server.client();
        each(&mut client, 0..KEYS, |n| with_member(add, n));
        let limit = (number(&mut client, "used_memory") - 200_000).to_string();
        assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", &limit]), status("OK"));
        assert!(client.ask(&["SET", "other", "v"]).text().starts_with("OOM"));
        // Too few for a page to fall empty, or for anything to move.
        each(&mut client, (0..KEYS).step_by(6), |n| with_member(&[remove, "k", ""], n));
        each(&mut client, KEYS..KEYS + KEYS / 20, |n| with_member(add, n));
    }
}

#[test]
fn a_large_collection_that_has_shrunk_gives_its_pages_back() {
    for (add, remove) in COLLECTIONS {
        let server = Server::with_config(EAGER);
        let mut client = server.client();
        let empty = number(&mut client, "used_memory");
        each(&mut client, 0..KEYS, |n| with_member(add, n));
        each(&mut client, (0..KEYS).filter(|n| n % 10 != 0), |n| with_member(&[remove, "k", ""], n));
        // What is spare goes along with the value.
        assert_eq!(client.ask(&["MOVE", "k", "1"]), Reply::Int(1));
        client.ask(&["SELECT", "1"]);
        let digest = client.ask(&["DEBUG", "DIGEST"]);
        wait_until("the pages have gone back", || {
            matches!(client.ask(&["MEMORY", "USAGE", "k"]), Reply::Int(..2_000_000))
        });
        assert_eq!(client.ask(&["DEBUG", "DIGEST"]), digest);
        client.ask(&["DEL", "k"]);
        wait_until("nothing of it is counted", || number(&mut client, "used_memory").abs_diff(empty) < 300_000);
    }
}

#[test]
fn room_that_expired_fields_have_left_goes_back_too() {
    let server = Server::with_config(EAGER);
    let mut client = server.client();
    each(&mut client, 0..KEYS, |n| {
        with_member(&["HSETEX", "k", "PX", if n % 10 == 0 { "1000000" } else { "2000" }, "FIELDS", "1", "", "v"], n)
    });
    wait_until("the pages have gone back", || {
        client.ask(&["HLEN", "k"]) == Reply::Int(KEYS as i64 / 10)
            && matches!(client.ask(&["MEMORY", "USAGE", "k"]), Reply::Int(..4_000_000))
    });
    assert_eq!(client.ask(&["DEL", "k"]), Reply::Int(1));
}
