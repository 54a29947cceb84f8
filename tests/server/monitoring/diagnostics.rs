//! Tests of the diagnostic commands: SLOWLOG, COMMANDLOG, LATENCY, MONITOR and MEMORY, including turning them off.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

fn slowlog_commands(client: &mut Client) -> Vec<String> {
    let log = client.call(&["SLOWLOG", "GET", "-1"]);
    let words = |entry: &Reply| entry.list()[3].list().iter().map(Reply::text).collect::<Vec<_>>().join(" ");
    log.list().iter().rev().map(words).collect()
}

#[test]
fn slowlog_records_slow_commands_and_redacts_secrets() {
    let server = Server::with_config("save \"\"\nslowlog-log-slower-than 50000\n");
    let mut client = server.client();
    client.call(&["CLIENT", "SETNAME", "operator"]);
    client.call(&["PING"]);
    client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    client.call(&["SLOWLOG", "RESET"]);
    client.call(&["CONFIG", "SET", "masterauth", "secret"]);
    client.call(&["AUTH", "secret"]);
    client.call(&["MULTI"]);
    client.call(&["SET", "k", &"x".repeat(200)]);
    client.call(&["INCR", "k"]);
    client.call(&["EXEC"]);
    client.call(&["BLPOP", "empty", "0.01"]);
    client.call(&["GET"]);
    client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"]);
    client.call(&["PING"]);
    let long = format!("SET k {}... (72 more bytes)", "x".repeat(128));
    let expected = ["SLOWLOG RESET", "CONFIG SET masterauth (redacted)", "AUTH (redacted)", "MULTI", &long, "INCR k"];
    assert_eq!(slowlog_commands(&mut client), expected);
    let log = client.call(&["SLOWLOG", "GET"]);
    let newest = log.list()[0].list();
    assert_eq!(newest.len(), 6);
    assert!(newest[4].text().starts_with("127.0.0.1:"));
    assert_eq!(newest[5], bulk("operator"));
    client.call(&["CONFIG", "SET", "slowlog-max-len", "2"]);
    assert_eq!(client.call(&["SLOWLOG", "LEN"]), Reply::Int(6));
    client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "1000000"]);
    assert_eq!(client.call(&["SLOWLOG", "LEN"]), Reply::Int(2));
}

#[test]
fn commandlog_records_large_requests_and_replies_separately() {
    let server =
        Server::with_config("save \"\"\ncommandlog-request-larger-than 300\nslowlog-log-slower-than 60000000\n");
    let mut client = server.client();
    client.call(&["CONFIG", "SET", "commandlog-reply-larger-than", "200", "commandlog-large-reply-max-len", "1"]);
    client.call(&["SET", "k", &"x".repeat(300)]);
    client.call(&["SET", "short", "y"]);
    client.send_raw(b"GET short\r\nGET k\r\nGET short\r\nGETRANGE k 0 250\r\n");
    (0..4).for_each(|_| drop(client.reply()));
    let mut calls = |kind| {
        let log = client.call(&["COMMANDLOG", "GET", "-1", kind]);
        let shown = |entry: &Reply| (entry.list()[2].clone(), entry.list()[3].list()[0].text());
        log.list().iter().map(shown).collect::<Vec<_>>()
    };
    assert_eq!(calls("LARGE-REPLY"), [(Reply::Int(259), "GETRANGE".to_owned())]);
    assert_eq!(calls("large-request"), [(Reply::Int(328), "SET".to_owned())]);
    assert_eq!(calls("slow"), []);
    assert_eq!(client.call(&["COMMANDLOG", "RESET", "large-request"]), status("OK"));
    assert_eq!(client.call(&["COMMANDLOG", "LEN", "large-request"]), Reply::Int(0));
    let unknown = error("ERR type should be one of the following: SLOW, LARGE-REQUEST, LARGE-REPLY");
    assert_eq!(client.call(&["COMMANDLOG", "LEN", "long"]), unknown);
}

#[test]
fn slowlog_records_blocked_command_once_when_served() {
    let server = Server::with_config("save \"\"\nslowlog-log-slower-than 0\n");
    let (mut client, mut waiting) = (server.client(), server.client());
    waiting.send(&["BLPOP", "list", "0"]);
    wait_until("the client to wait", || client.info("blocked_clients") == "1");
    client.call(&["SLOWLOG", "RESET"]);
    client.call(&["RPUSH", "list", "a"]);
    assert_eq!(waiting.reply().list().len(), 2);
    let calls = slowlog_commands(&mut client);
    assert_eq!(calls.iter().filter(|call| *call == "BLPOP list 0").count(), 1, "{calls:?}");
    assert!(client.info("cmdstat_blpop").starts_with("calls=1,"));
    assert!(client.info("latency_percentiles_usec_blpop").starts_with("p50="));
}

#[test]
fn latency_monitor_records_and_reports_spikes() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let mut client = server.client();
    assert!(client.call(&["LATENCY", "DOCTOR"]).text().contains("monitoring is off"));
    client.call(&["DEBUG", "SLEEP", "0.02"]);
    assert_eq!(client.call(&["LATENCY", "LATEST"]).list(), []);
    client.call(&["CONFIG", "SET", "latency-monitor-threshold", "20"]);
    client.call(&["DEBUG", "SLEEP", "0.03"]);
    let latest = client.call(&["LATENCY", "LATEST"]);
    let [event, _, Reply::Int(ms), max] = latest.list()[0].list() else { panic!("{latest:?}") };
    assert!(*event == bulk("command") && (30..3000).contains(ms) && *max == Reply::Int(*ms));
    assert_eq!(client.call(&["LATENCY", "HISTORY", "command"]).list().len(), 1);
    assert!(client.call(&["LATENCY", "GRAPH", "command"]).text().starts_with("command - high "));
    assert_eq!(client.call(&["LATENCY", "GRAPH", "x"]), error("ERR No samples available for event 'x'"));
    assert!(client.call(&["LATENCY", "DOCTOR"]).text().contains("1. command: 1 latency spikes"));
    assert_eq!(client.call(&["LATENCY", "RESET", "fork"]), Reply::Int(0));
    assert_eq!(client.call(&["LATENCY", "RESET"]), Reply::Int(1));
}

#[test]
fn latency_histogram_counts_per_command_until_resetstat() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let mut client = server.client();
    client.call(&["CONFIG", "RESETSTAT"]);
    client.call(&["DEBUG", "SLEEP", "0.01"]);
    (0..3).for_each(|_| drop(client.call(&["PING"])));
    let histogram = client.call(&["LATENCY", "HISTOGRAM", "debug", "nosuch", "ping"]);
    let [debug, debug_counts, ping, ping_counts] = histogram.list() else { panic!("{histogram:?}") };
    assert_eq!((debug, ping), (&bulk("debug"), &bulk("ping")));
    let [calls, call_count, name, buckets] = debug_counts.list() else { panic!("{debug_counts:?}") };
    assert_eq!([calls, call_count, name], [&bulk("calls"), &Reply::Int(1), &bulk("histogram_usec")]);
    // A busy machine can move the sleep into a later bucket.
    let &[Reply::Int(limit), Reply::Int(1)] = buckets.list() else { panic!("{buckets:?}") };
    assert!(limit >= 16_908, "{limit}");
    assert_eq!(ping_counts.list()[1], Reply::Int(3));
    let percentiles = client.info("latency_percentiles_usec_debug");
    let p50: f64 = percentiles.split(['=', ',']).nth(1).unwrap().parse().unwrap();
    assert!((10_000.0..=limit as f64 * 1.01).contains(&p50), "{percentiles}");
    client.call(&["CONFIG", "RESETSTAT"]);
    assert_eq!(client.info("latency_percentiles_usec_debug"), "");
    client.call(&["CONFIG", "SET", "latency-tracking", "no"]);
    client.call(&["CONFIG", "RESETSTAT"]);
    client.call(&["PING"]);
    assert_eq!(client.call(&["LATENCY", "HISTOGRAM"]).list(), []);
}

/// Reads `lines` lines of MONITOR output and returns the commands, without the timestamp and client address.
fn read_monitor_commands(monitor: &mut Client, lines: usize) -> Vec<String> {
    let command = |line: String| line.split_once("] ").map(|(_, command)| command.to_owned()).expect("a line");
    (0..lines).map(|_| command(monitor.reply().text())).collect()
}

#[test]
fn monitor_streams_executed_commands() {
    let server = Server::start();
    let (mut client, mut monitor) = (server.client(), server.client());
    assert_eq!(monitor.call(&["MONITOR"]), status("OK"));
    client.call(&["SET", "a\n\"", "1"]);
    client.call(&["GET"]);
    client.call(&["CONFIG", "GET", "port"]);
    client.call(&["AUTH", "secret"]);
    for request in ["MULTI", "PING", "EXEC"] {
        client.call(&[request]);
    }
    client.call(&["SELECT", "3"]);
    let expected = [r#""SET" "a\n\"" "1""#, r#""AUTH" "(redacted)""#, r#""MULTI""#, r#""PING""#, r#""EXEC""#];
    assert_eq!(read_monitor_commands(&mut monitor, 5), expected);
    let line = monitor.reply().text();
    assert!(line.contains(" [3 127.0.0.1:") && line.ends_with(r#""SELECT" "3""#), "{line}");
    // A monitoring client may send commands but not access keys. A second MONITOR gets no reply.
    monitor.send(&["MONITOR"]);
    assert_eq!(monitor.call(&["GET", "a"]), error("ERR Replica can't interact with the keyspace"));
    assert_eq!(monitor.call(&["RESET"]), status("RESET"));
    client.call(&["PING"]);
    assert_eq!(monitor.call(&["GET", "b"]), Reply::Nil);
}

#[test]
fn memory_command_reports_per_key_and_total_usage() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SET", "k", &"x".repeat(10_000)]);
    let Reply::Int(bytes) = client.call(&["MEMORY", "USAGE", "k", "SAMPLES", "0"]) else { panic!("no number") };
    assert!((10_240..10_400).contains(&bytes), "{bytes}");
    assert_eq!(client.call(&["MEMORY", "USAGE", "none"]), Reply::Nil);
    assert_eq!(client.call(&["MEMORY", "USAGE", "k", "SAMPLES"]), error("ERR syntax error"));
    let stats = client.call(&["MEMORY", "STATS"]);
    assert_eq!(stats.list().len(), 2 * 28);
    assert_eq!(stats.list()[20], bulk("db.0"));
    assert!(client.call(&["MEMORY", "DOCTOR"]).text().contains("holds too little data"));
    assert_eq!(client.call(&["MEMORY", "PURGE"]), status("OK"));
    assert!(client.call(&["MEMORY", "MALLOC-STATS"]).text().starts_with("___ Begin jemalloc statistics ___"));
}

#[test]
#[ignore = "slow"]
fn hash_field_ttls_add_at_most_50_percent_memory_to_small_hashes() {
    const HASHES: u64 = 5_000;
    // Returns the bytes used per hash, including its expiry index entries, after HEXPIRE has run with each of
    // `expiries`.
    let bytes = |expiries: &[&str]| {
        let server = Server::start();
        let mut client = server.client();
        let before = client.info("used_memory").parse::<u64>().unwrap();
        for first in (0..HASHES).step_by(100) {
            let mut calls = String::new();
            for n in first..first + 100 {
                calls += &format!("HSET user:{n} name ann mail a@b.c token 4f9a7c lang en city rome\r\n");
                expiries.iter().for_each(|rest| calls += &format!("HEXPIRE user:{n} {rest}\r\n"));
            }
            client.send_raw(calls.as_bytes());
            (0..100 * (1 + expiries.len())).for_each(|_| assert!(!matches!(client.reply(), Reply::Error(_))));
        }
        (client.info("used_memory").parse::<u64>().unwrap() - before) / HASHES
    };
    let plain = bytes(&[]);
    let one: &[&str] = &["3600 FIELDS 1 token"];
    let same: &[&str] = &["3600 FIELDS 5 name mail token lang city"];
    let different: &[&str] = &["600 FIELDS 1 token", "3600 FIELDS 1 mail"];
    for expiries in [one, same, different] {
        let with_ttl = bytes(expiries);
        assert!(2 * with_ttl <= 3 * plain, "{with_ttl} bytes after {expiries:?}, {plain} without");
    }
}

#[test]
fn lolwut_ends_with_version_and_role_reports_master() {
    let server = Server::start();
    let mut client = server.client();
    assert!(client.call(&["LOLWUT"]).text().ends_with("\nRedis ver. 7.4.0\n"));
    assert_eq!(client.call(&["LOLWUT", "VERSION", "5", "2", "1"]).text().chars().count(), 3 + 18);
    assert_eq!(client.call(&["LOLWUT", "VERSION", "x"]), error("ERR value is not an integer or out of range"));
    assert_eq!(client.call(&["ROLE"]), Reply::Array(vec![bulk("master"), Reply::Int(0), Reply::Array(vec![])]));
}

#[test]
fn debug_skip_checksum_validation_lets_restore_accept_bad_checksum() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let mut client = server.client();
    client.call(&["SET", "k", "v"]);
    // The DUMP payload of a one-byte string, in RDB version 9 and with an invalid checksum.
    let payload = "\0\u{1}v\t\0--------";
    let refused = error("ERR DUMP payload version or checksum are wrong");
    assert_eq!(client.call(&["RESTORE", "a", "0", payload]), refused);
    client.call(&["DEBUG", "SET-SKIP-CHECKSUM-VALIDATION", "1"]);
    assert_eq!(client.call(&["RESTORE", "a", "0", payload]), status("OK"));
    assert_eq!(client.call(&["GET", "a"]), bulk("v"));
    client.call(&["DEBUG", "SET-SKIP-CHECKSUM-VALIDATION", "0"]);
    assert_eq!(client.call(&["RESTORE", "b", "0", payload]), refused);
}
