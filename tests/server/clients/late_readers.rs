//! Clients that read their replies late or never: ordinary ones are treated as on Redis, and the output of the others
//! keeps the server near `maxmemory`.

use std::assert_matches;
use std::time::Duration;

use crate::harness::{Client, Reply, Server, TempDir, build_preload_library, bulk, encode_request, status, wait_until};

const CACHE_KEYS: i64 = 60_000;
const PAGE_BYTES: usize = 8000;
/// The replies to this many GETs of `page` exceed the free memory of `cache` by far more than the tolerated quarter.
const MANY_PAGES: usize = 12_000;
/// The memory of `cache` with the tolerated amount of unread output, and a margin for the last replies.
const TOLERATED_MEMORY: i64 = 130 << 20;
/// How long the server waits before it closes a client or continues its pipeline.
const GRACE: Duration = Duration::from_secs(10);

/// Slows the monotonic clock down to a hundredth while the file named by `SLOW_CLOCK` exists.
pub(super) const SLOW_CLOCK: &str = r#"#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    static long long began;
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock != CLOCK_BOOTTIME || access(getenv("SLOW_CLOCK"), F_OK) != 0) return result;
    long long ns = now->tv_sec * 1000000000LL + now->tv_nsec;
    if (!began) began = ns;
    ns = began + (ns - began) / 100;
    *now = (struct timespec){ns / 1000000000, ns % 1000000000};
    return result;
}
"#;

/// Starts a server with the key `page`, which is too short for a zero-copy reply.
fn server_with_page(config: &str, environment: &[(&str, &str)]) -> (Server, Client) {
    let config = format!("save \"\"\nenable-debug-command yes\n{config}");
    let server = Server::try_start(TempDir::new(), &config, environment).ok().expect("the server starts");
    let mut admin = server.client();
    assert_eq!(admin.call(&["SET", "page", &page()]), status("OK"));
    (server, admin)
}

fn page() -> String {
    "p".repeat(PAGE_BYTES)
}

/// Starts a cache whose keys take two thirds of its limit. Under LFU, the keys that a test reads are evicted last.
fn cache(config: &str) -> (Server, Client) {
    cache_with_environment(config, &[])
}

fn cache_with_environment(config: &str, environment: &[(&str, &str)]) -> (Server, Client) {
    let (server, mut admin) =
        server_with_page(&format!("maxmemory 100mb\nmaxmemory-policy allkeys-lfu\n{config}"), environment);
    assert_eq!(admin.call(&["DEBUG", "POPULATE", &CACHE_KEYS.to_string(), "key", "1000"]), status("OK"));
    (server, admin)
}

/// Starts a cache that is at its limit, with the list `export` of `megabytes` MB. Only its other keys can be evicted.
fn full_cache(megabytes: usize) -> (Server, Client) {
    let (server, mut admin) = server_with_page("maxmemory 100mb\nmaxmemory-policy volatile-lru\n", &[]);
    let element = "e".repeat(1 << 20);
    (0..megabytes).for_each(|_| _ = admin.call(&["RPUSH", "export", &element]));
    for n in 0..(101 - megabytes) * 16 {
        assert_eq!(admin.call(&["SET", &format!("key:{n}"), &element[..64 << 10], "EX", "3600"]), status("OK"));
    }
    assert!(number(&mut admin, "evicted_keys") > 0);
    admin.call(&["CONFIG", "RESETSTAT"]);
    (server, admin)
}

fn wait_for_suspension(admin: &mut Client, count: i64) {
    wait_until("a pipeline to be suspended", || number(admin, "client_pipeline_suspensions") >= count);
}

fn number(admin: &mut Client, field: &str) -> i64 {
    admin.info(field).parse().unwrap()
}

fn repeated(command: &[&str], count: usize) -> Vec<u8> {
    encode_request(command).repeat(count)
}

/// Returns `count` clients that have sent `requests`, which the server has read.
fn clients_after_sending(server: &Server, count: usize, requests: &[u8]) -> Vec<Client> {
    let send = |_| {
        let mut client = server.client();
        client.send_raw(requests);
        client.wait_until_read();
        client
    };
    (0..count).map(send).collect()
}

/// Returns a transaction whose reply has 24 MB.
fn large_transaction() -> Vec<u8> {
    [encode_request(&["MULTI"]), repeated(&["GET", "page"], 3000), encode_request(&["EXEC"])].concat()
}

fn wait_for_memory_near_the_limit(admin: &mut Client) {
    wait_until("memory to be near the limit", || number(admin, "used_memory") <= TOLERATED_MEMORY);
}

fn assert_server_recovers_by_closing_clients(server: &Server, admin: &mut Client) {
    wait_until("clients to be closed", || number(admin, "client_unread_output_disconnections") > 0);
    wait_for_memory_near_the_limit(admin);
    wait_until("a write to succeed", || admin.call(&["SET", "one-more", "v"]) == status("OK"));
    assert!(server.log().contains("Closing a client that does not read its"));
}

#[test]
#[ignore = "slow"]
fn late_readers_of_a_pipeline_evict_few_keys_and_get_every_reply() {
    let tools = TempDir::new();
    let Some(library) = build_preload_library(&tools, SLOW_CLOCK) else { return };
    let slow_clock = tools.join("slow-clock");
    let environment = [("LD_PRELOAD", library.as_str()), ("SLOW_CLOCK", slow_clock.to_str().unwrap())];
    let high_limits = "maxmemory-clients 1gb\nclient-output-buffer-limit normal 1gb 0 0\n";
    for (value, count, config) in [(page(), 3000, ""), (page(), 3000, high_limits), ("l".repeat(1 << 20), 30, "")] {
        let (server, mut admin) = cache_with_environment(config, &environment);
        admin.call(&["SET", "value", &value]);
        // The limits below hold only during the grace period, which must not end early on a slow machine.
        std::fs::write(&slow_clock, "").unwrap();
        let mut readers = clients_after_sending(&server, 10, &repeated(&["GET", "value"], count));
        assert_eq!(admin.call(&["SET", "one-more", "v"]), status("OK"));
        let used = number(&mut admin, "used_memory");
        // Copied replies exceed the exempt quarter by what the pipelines add until they are suspended.
        let evicted = number(&mut admin, "evicted_keys");
        assert!(used < 145 << 20 && evicted < CACHE_KEYS / 3, "{used} {evicted}");
        std::fs::remove_file(&slow_clock).unwrap();
        for _ in 0..count {
            readers.iter_mut().for_each(|reader| assert!(reader.reply() == bulk(&value)));
        }
        assert!(value == page() || number(&mut admin, "evicted_keys") == 0, "zero-copy replies must evict no keys");
    }
}

#[test]
#[ignore = "slow"]
fn pipeline_is_not_suspended_unless_its_output_would_evict_many_keys() {
    let cases = [
        ("maxmemory 0\n", "page", MANY_PAGES),
        ("maxmemory-close-unread-clients no\n", "page", MANY_PAGES),
        ("maxmemory-policy noeviction\n", "page", MANY_PAGES),
        ("", "page", 5000),
        ("", "zero-copy", 500),
        // The server itself holds these replies back. The requests fit into one read.
        ("appendonly yes\nappendfsync always\nmaxmemory 70mb\n", "list", 40),
    ];
    for (config, key, count) in cases {
        let (server, mut admin) = cache(config);
        admin.call(&["SET", "zero-copy", &"z".repeat(1 << 20)]);
        admin.call(&["RPUSH", "list", &"l".repeat(1 << 20)]);
        let reads = if key == "list" { repeated(&["LINDEX", key, "0"], count) } else { repeated(&["GET", key], count) };
        let _client = clients_after_sending(&server, 1, &[reads, encode_request(&["ECHO", "last"])].concat());
        wait_until("the last command", || admin.call(&["INFO", "commandstats"]).text().contains("cmdstat_echo"));
        assert_eq!(number(&mut admin, "client_pipeline_suspensions"), 0, "{config} {key}");
    }
}

#[test]
#[ignore = "slow"]
fn short_commands_do_not_wait_for_one_large_reply() {
    let (server, mut admin) = full_cache(45);
    let _exporter = clients_after_sending(&server, 1, &encode_request(&["LRANGE", "export", "0", "-1"]));
    // An earlier reply that the client has read must not count as the start of a growing output.
    let mut client = server.client();
    assert_eq!(client.call(&["LRANGE", "export", "0", "1"]).list().len(), 2);
    client.send(&["LRANGE", "export", "0", "19"]);
    for count in 1..=20 {
        client.send(&["INCR", "renewals"]);
        wait_until("the INCR", || admin.call(&["GET", "renewals"]) == bulk(&count.to_string()));
    }
    assert_eq!(number(&mut admin, "client_pipeline_suspensions"), 0);
}

#[test]
#[ignore = "slow"]
fn closed_client_has_no_further_command_executed() {
    let (server, mut admin) = cache("");
    let requests = [repeated(&["GET", "page"], MANY_PAGES), encode_request(&["INCR", "orders"])].concat();
    let _client = clients_after_sending(&server, 1, &requests);
    wait_until("CLIENT LIST to show the suspension", || admin.call(&["CLIENT", "LIST"]).text().contains(" flags=w "));
    assert_eq!(number(&mut admin, "client_pipeline_suspensions"), 1);
    assert_server_recovers_by_closing_clients(&server, &mut admin);
    assert!(number(&mut admin, "evicted_keys") < CACHE_KEYS / 4);
    wait_until("the client to be freed", || number(&mut admin, "connected_clients") == 1);
    assert_eq!(admin.call(&["GET", "orders"]), Reply::Nil);
}

#[test]
#[ignore = "slow"]
fn client_that_keeps_sending_is_not_closed_and_waits_for_a_bounded_time() {
    let (server, mut admin) = full_cache(0);
    let requests = [repeated(&["GET", "page"], 7000), encode_request(&["INCR", "done"])].concat();
    let mut client = clients_after_sending(&server, 1, &requests).remove(0);
    wait_for_suspension(&mut admin, 1);
    wait_until("the pipeline to continue", || {
        client.send(&["PING"]);
        admin.call(&["GET", "done"]) == bulk("1")
    });
    (0..7000).for_each(|_| assert!(client.reply() == bulk(&page())));
    assert_eq!(number(&mut admin, "client_unread_output_disconnections"), 0);
}

#[test]
#[ignore = "slow"]
fn steady_reader_and_paused_clients_with_less_output_survive_a_server_stall() {
    let (server, mut admin) = full_cache(60);
    let _paused = clients_after_sending(&server, 1, &encode_request(&["LRANGE", "export", "0", "19"]));
    let mut reader = clients_after_sending(&server, 1, &encode_request(&["LRANGE", "export", "0", "-1"])).remove(0);
    admin.call(&["PING"]);
    admin.send(&["DEBUG", "SLEEP", &(GRACE.as_secs() + 1).to_string()]);
    admin.wait_until_read();
    _ = reader.skip_bytes(500_000);
    assert_eq!(admin.reply(), status("OK"));
    // The grace period ends within the next two runs of cron.
    for _ in 0..10 {
        _ = reader.skip_bytes(200_000);
        admin.wait_server_ms(100);
    }
    assert!(number(&mut admin, "evicted_keys") > 200);
    assert_eq!(number(&mut admin, "client_unread_output_disconnections"), 0);
}

#[test]
#[ignore = "slow"]
fn client_that_closes_after_sending_has_all_its_commands_executed() {
    let (server, mut admin) = cache("");
    let requests = [encode_request(&["GET", "page"]), encode_request(&["INCR", "count"])].concat().repeat(MANY_PAGES);
    let client = clients_after_sending(&server, 1, &requests);
    wait_for_suspension(&mut admin, 1);
    drop(client);
    wait_until("the last command", || admin.call(&["GET", "count"]) == bulk(&MANY_PAGES.to_string()));
    wait_until("the client to be freed", || number(&mut admin, "connected_clients") == 1);
}

#[test]
#[ignore = "slow"]
fn client_that_half_closes_after_sending_gets_every_reply() {
    let (server, mut admin) = cache("");
    let mut client = clients_after_sending(&server, 1, &repeated(&["GET", "page"], MANY_PAGES)).remove(0);
    wait_for_suspension(&mut admin, 1);
    client.half_close();
    (0..MANY_PAGES).for_each(|_| assert!(client.reply() == bulk(&page())));
    assert_eq!(client.read_until_closed(), b"");
}

#[test]
#[ignore = "slow"]
fn client_may_send_a_whole_pipeline_before_it_reads() {
    // The input that waits for a suspended pipeline does not count against the query buffer limit.
    let (server, mut admin) = full_cache(0);
    admin.call(&["CONFIG", "SET", "client-query-buffer-limit", "1mb"]);
    let value = |round: usize| format!("{round:08}").repeat(if round.is_multiple_of(1000) { 12_500 } else { 100 });
    let round = |round| [encode_request(&["SET", "k", &value(round)]), encode_request(&["GET", "k"])].concat();
    let mut client = server.client();
    client.send_raw(&(0..50_000).flat_map(round).collect::<Vec<_>>());
    wait_for_suspension(&mut admin, 1);
    (0..50_000).for_each(|round| assert!(client.reply() == status("OK") && client.reply() == bulk(&value(round))));
}

#[test]
#[ignore = "slow"]
fn blocking_command_in_a_suspended_pipeline_keeps_the_order() {
    let (server, mut admin) = cache("");
    let gets = repeated(&["GET", "page"], MANY_PAGES);
    let requests = [&gets[..], &encode_request(&["BLPOP", "list", "0"]), &gets, &encode_request(&["PING"])].concat();
    let mut client = clients_after_sending(&server, 1, &requests).remove(0);
    wait_for_suspension(&mut admin, 1);
    (0..MANY_PAGES).for_each(|_| assert!(client.reply() == bulk(&page())));
    wait_until("the client to block", || number(&mut admin, "blocked_clients") == 1);
    admin.call(&["RPUSH", "list", "item"]);
    assert_eq!(client.reply().list(), [bulk("list"), bulk("item")]);
    (0..MANY_PAGES).for_each(|_| assert!(client.reply() == bulk(&page())));
    assert_eq!(client.reply(), status("PONG"));

    drop(clients_after_sending(&server, 1, &requests));
    wait_until("the closed client to be freed", || number(&mut admin, "connected_clients") == 2);
    assert_eq!(number(&mut admin, "blocked_clients"), 0);
}

#[test]
fn output_buffer_limit_closes_a_late_reader_of_a_pipeline() {
    let (server, mut admin) = server_with_page("client-output-buffer-limit normal 2mb 0 0\n", &[]);
    let mut client = server.client();
    client.send_raw(&repeated(&["GET", "page"], 2000));
    assert!(client.read_until_closed().len() < 2000 * PAGE_BYTES);
    assert_eq!(number(&mut admin, "client_output_buffer_limit_disconnections"), 1);
}

#[test]
#[ignore = "slow"]
fn unread_transaction_replies_beyond_the_quarter_evict_keys_and_close_no_client() {
    let (server, mut admin) = full_cache(0);
    let mut clients = clients_after_sending(&server, 3, &large_transaction());
    wait_until("the replies to evict keys", || number(&mut admin, "evicted_keys") > 200);
    wait_for_memory_near_the_limit(&mut admin);
    let idle_seconds = (GRACE.as_secs() + 1).to_string();
    wait_until("the grace period to end", || {
        admin.call(&["CLIENT", "LIST", "IDLE", &idle_seconds]).text().matches("cmd=exec").count() == clients.len()
    });
    for client in &mut clients {
        (0..=3000).for_each(|_| _ = client.reply());
        assert_eq!(client.reply().list().len(), 3000);
    }
}

#[test]
fn subscribers_of_every_kind_share_a_large_message() {
    const SUBSCRIBERS: usize = 10;
    let (server, mut admin) = server_with_page("", &[]);
    let message = "m".repeat(500_000);
    for (subscribe, publish) in [("SUBSCRIBE", "PUBLISH"), ("PSUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")] {
        let mut subscribers = clients_after_sending(&server, SUBSCRIBERS, &encode_request(&[subscribe, subscribe]));
        subscribers.iter_mut().for_each(|subscriber| _ = subscriber.reply());
        // Within the transaction, no output has been sent yet.
        let requests: [&[&str]; 4] =
            [&["MULTI"], &["INFO", "memory"], &[publish, subscribe, &message], &["INFO", "memory"]];
        requests.iter().for_each(|request| _ = admin.call(request));
        let replies = admin.call(&["EXEC"]);
        let [before, after] = [0, 2].map(|at| {
            let info = replies.list()[at].text();
            info.lines().find_map(|line| line.strip_prefix("used_memory:")).unwrap().parse::<usize>().unwrap()
        });
        assert!(after < before + 2 * message.len(), "{subscribe}: from {before} to {after}");
        subscribers
            .iter_mut()
            .for_each(|subscriber| assert!(subscriber.reply().list().last() == Some(&bulk(&message))));
    }
}

#[test]
fn info_counts_unread_shared_messages_once_as_client_memory() {
    let (server, mut admin) = server_with_page("", &[]);
    let _subscribers = clients_after_sending(&server, 4, &encode_request(&["SUBSCRIBE", "news"]));
    let message = "m".repeat(20 << 20);
    assert_eq!(admin.call(&["PUBLISH", "news", &message]), Reply::Int(4));
    // The publisher's input buffer must not pass for the message.
    drop(admin);
    let mut admin = server.client();
    wait_until("the publisher to be freed", || number(&mut admin, "connected_clients") == 5);
    wait_until("the message to be counted", || {
        (20 << 20..22 << 20).contains(&number(&mut admin, "mem_clients_normal"))
    });
}

#[test]
#[ignore = "slow"]
fn unread_replies_with_deleted_values_are_exempt_only_up_to_the_quarter() {
    let (server, mut admin) = full_cache(0);
    let (value, mut clients) = ("v".repeat(12 << 20), Vec::new());
    for _ in 0..5 {
        assert_eq!(admin.call(&["SET", "large", &value]), status("OK"));
        clients.extend(clients_after_sending(&server, 1, &encode_request(&["GETDEL", "large"])));
    }
    wait_for_memory_near_the_limit(&mut admin);
    // Without the exemption, the 60 MB would evict 960 keys.
    assert!(number(&mut admin, "evicted_keys") < 850);
    clients.iter_mut().for_each(|client| assert!(client.reply() == bulk(&value)));
}

#[test]
#[ignore = "slow"]
fn unread_output_evicts_keys_as_on_redis_for_no_evict_clients_and_without_the_directive() {
    let no_evict = encode_request(&["CLIENT", "NO-EVICT", "on"]);
    for (config, first) in [("", &no_evict[..]), ("maxmemory-close-unread-clients no\n", &[][..])] {
        let (server, mut admin) = cache(config);
        // One transaction reads all pages, because the first eviction may remove the key.
        let pages = repeated(&["GET", "page"], 9000);
        let requests = [first, &encode_request(&["MULTI"]), &pages, &encode_request(&["EXEC"])].concat();
        let _clients = clients_after_sending(&server, 1, &requests);
        wait_until("keys to be evicted", || number(&mut admin, "evicted_keys") > CACHE_KEYS / 10);
        assert_eq!(number(&mut admin, "client_unread_output_disconnections"), 0);
    }
}

#[test]
#[ignore = "slow"]
fn unread_output_closes_no_client_without_an_eviction_policy() {
    let (server, mut admin) = cache("maxmemory-policy noeviction\n");
    let _clients = clients_after_sending(&server, 4, &large_transaction());
    wait_until("an OOM error", || matches!(admin.call(&["SET", "k", "v"]), Reply::Error(_)));
    assert_eq!(number(&mut admin, "client_unread_output_disconnections"), 0);
}

#[test]
#[ignore = "slow"]
fn suspended_pipeline_continues_when_its_input_exceeds_its_output() {
    let (server, mut admin) = full_cache(0);
    let value = "v".repeat(1 << 20);
    let requests = [repeated(&["GET", "page"], 5000), repeated(&["SET", "other", &value], 150)].concat();
    let mut client = clients_after_sending(&server, 1, &requests).remove(0);
    wait_for_suspension(&mut admin, 1);
    assert!(number(&mut admin, "used_memory") < 190 << 20);
    (0..5000).for_each(|_| assert!(client.reply() == bulk(&page())));
    (0..150).for_each(|_| assert_eq!(client.reply(), status("OK")));
}

#[test]
#[ignore = "slow"]
fn suspended_pipeline_waits_for_a_slow_script_instead_of_getting_busy_errors() {
    let (server, mut admin) = cache("busy-reply-threshold 10\n");
    let mut client = clients_after_sending(&server, 1, &repeated(&["GET", "page"], MANY_PAGES)).remove(0);
    wait_for_suspension(&mut admin, 1);
    let _runner = clients_after_sending(&server, 1, &encode_request(&["EVAL", "while true do end", "0"]));
    wait_until("the script to be busy", || admin.call(&["PING"]) != status("PONG"));
    std::thread::scope(|scope| {
        scope.spawn(|| (0..MANY_PAGES).for_each(|_| assert!(client.reply() == bulk(&page()))));
        // Each of these replies takes an event loop iteration, in which the server also serves the reader.
        (0..500).for_each(|_| _ = admin.call(&["PING"]));
        assert_eq!(admin.call(&["SCRIPT", "KILL"]), status("OK"));
    });
}

#[test]
#[ignore = "slow"]
fn idle_timeout_closes_a_suspended_client_after_its_quit() {
    let (server, mut admin) = cache("");
    let requests =
        [repeated(&["GET", "page"], MANY_PAGES), encode_request(&["QUIT"]), repeated(&["PING"], 10_000)].concat();
    let _client = clients_after_sending(&server, 1, &requests);
    wait_for_suspension(&mut admin, 1);
    // Without a limit, the pipeline continues.
    admin.call(&["CONFIG", "SET", "timeout", "1", "maxmemory", "0"]);
    let is_listed = || server.client().call(&["CLIENT", "LIST"]).text().contains("cmd=quit");
    wait_until("QUIT to run", || server.client().call(&["INFO", "commandstats"]).text().contains("cmdstat_quit"));
    wait_until("the client to be closed", || !is_listed());
}

#[test]
fn eviction_of_values_that_unread_replies_refer_to_stops_at_the_allowance() {
    let (server, mut admin) = server_with_page("maxmemory-policy allkeys-random\n", &[]);
    admin.call(&["DEBUG", "POPULATE", "100", "key", "1000000"]);
    let keys: Vec<String> = (0..100).map(|n| format!("key:{n}")).collect();
    let mget: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let _reader = clients_after_sending(&server, 1, &encode_request(&mget));
    let used = admin.info("used_memory");
    admin.call(&["CONFIG", "SET", "maxmemory", &used]);
    (0..200).for_each(|n| assert_eq!(admin.call(&["SET", &format!("new:{n}"), &page()]), status("OK")));
    let exists: Vec<&str> = ["EXISTS"].into_iter().chain(mget[1..].iter().copied()).collect();
    let left = admin.call(&exists);
    assert_matches!(left, Reply::Int(88..), "{left:?}");
}

#[test]
#[ignore = "slow"]
fn slow_readers_do_not_keep_the_server_far_above_maxmemory() {
    let (server, mut admin) = full_cache(20);
    let mut clients = clients_after_sending(&server, 4, &encode_request(&["LRANGE", "export", "0", "-1"]));
    wait_until("the replies to evict keys", || number(&mut admin, "evicted_keys") > 200);
    wait_until("memory to be near the limit", || {
        clients.iter_mut().for_each(|client| _ = client.skip_bytes(2000));
        number(&mut admin, "used_memory") <= TOLERATED_MEMORY
    });
    // Eviction has made room, so a client that now pauses does not endanger the server.
    let is_paused = |admin: &mut Client| admin.call(&["CLIENT", "LIST", "IDLE", "7"]).text().contains("cmd=lrange");
    wait_until("the clients to have paused", || is_paused(&mut admin));
    assert_eq!(number(&mut admin, "client_unread_output_disconnections"), 0);
}
