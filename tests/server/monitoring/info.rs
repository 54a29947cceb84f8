//! INFO sections, fields and counters, and COMMAND introspection.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, status};

fn section_names(client: &mut Client, sections: &[&str]) -> Vec<String> {
    let request: Vec<&str> = std::iter::once("INFO").chain(sections.iter().copied()).collect();
    let text = client.call(&request).text();
    assert!(text.is_empty() || text.ends_with("\r\n"), "{text:?}");
    text.lines().filter_map(|line| line.strip_prefix("# ")).map(str::to_owned).collect()
}

#[test]
fn sections_are_chosen_by_name() {
    let server = Server::start();
    let mut client = server.client();
    let default = [
        "Server",
        "Clients",
        "Memory",
        "Persistence",
        "Stats",
        "Replication",
        "CPU",
        "Modules",
        "Errorstats",
        "Cluster",
        "Keyspace",
    ];
    assert_eq!(section_names(&mut client, &[]), default);
    assert_eq!(section_names(&mut client, &["default"]), default);
    assert_eq!(section_names(&mut client, &["all"]).len(), 13);
    assert_eq!(section_names(&mut client, &["EVERYTHING"]).len(), 13);
    assert_eq!(section_names(&mut client, &["keyspace", "Server"]), ["Server", "Keyspace"]);
    assert_eq!(section_names(&mut client, &["commandstats", "nosuch"]), ["Commandstats"]);
    assert_eq!(client.call(&["INFO", "nosuch"]), bulk(""));
}

#[test]
fn resp3_reply_is_a_verbatim_string() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["HELLO", "3"]);
    let text = bulk("txt:# Cluster\r\ncluster_enabled:0\r\n");
    assert_eq!(client.call(&["INFO", "cluster"]), text);
}

#[test]
fn server_fields_match_the_process() {
    let server = Server::with_config("save 900 1\n");
    let mut client = server.client();
    assert_eq!(client.info("redis_version"), "7.4.0");
    assert_eq!(client.info("process_id"), server.pid().to_string());
    assert_eq!(client.info("tcp_port"), server.port.to_string());
    assert_eq!(client.info("config_file"), server.dir.join("redis.conf").display().to_string());
    assert_eq!(client.info("run_id").len(), 40);
    assert_ne!(client.info("run_id"), client.info("master_replid"));
    assert_eq!(client.info("role"), "master");
    assert_eq!(client.info("connected_clients"), "1");
    assert!(client.info("mem_allocator").starts_with("jemalloc-5.4."));
    let listener = format!("name=tcp,bind=*,bind=-::*,port={}", server.port);
    assert_eq!(client.info("listener0"), listener);
}

#[test]
fn availability_zone_is_reported_when_set() {
    let server = Server::start();
    let mut client = server.client();
    assert!(!client.call(&["INFO", "server"]).text().contains("availability_zone"));
    assert_eq!(client.call(&["CONFIG", "SET", "availability-zone", "eu-1a"]), status("OK"));
    assert_eq!(client.info("availability_zone"), "eu-1a");
    assert_matches!(client.call(&["CONFIG", "SET", "availability-zone", "a\r\nrole:x"]), Reply::Error(_));
}

#[test]
fn counters_increase_until_config_resetstat() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SET", "k", "v"]);
    client.call(&["SET", "k"]);
    client.call(&["GET", "k"]);
    client.call(&["GET", "missing"]);
    client.call(&["INCR", "k"]);
    assert!(client.info("cmdstat_set").starts_with("calls=1,usec="));
    assert!(client.info("cmdstat_set").ends_with(",rejected_calls=1,failed_calls=0"));
    assert!(client.info("cmdstat_incr").ends_with(",rejected_calls=0,failed_calls=1"));
    assert_eq!(client.info("errorstat_ERR"), "count=2");
    assert_eq!(client.info("total_error_replies"), "2");
    assert_eq!((client.info("keyspace_hits"), client.info("keyspace_misses")), ("1".into(), "1".into()));
    assert_eq!(client.info("db0"), "keys=1,expires=0,avg_ttl=0");
    assert_eq!(client.info("rdb_changes_since_last_save"), "1");
    assert_eq!(client.call(&["CONFIG", "RESETSTAT"]), status("OK"));
    assert_eq!((client.info("keyspace_hits"), client.info("errorstat_ERR")), ("0".into(), String::new()));
    assert_eq!(client.info("cmdstat_set"), "");
}

#[test]
fn eventloop_duration_max_is_tracked_until_config_resetstat() {
    let server = Server::with_config("enable-debug-command yes\n");
    let mut client = server.client();
    let number = |client: &mut Client, name: &str| client.info(name).parse::<u64>().unwrap();
    client.call(&["DEBUG", "SLEEP", "0.2"]);
    let longest = number(&mut client, "eventloop_duration_max");
    assert!((200_000..=number(&mut client, "eventloop_duration_sum")).contains(&longest), "{longest}");
    assert!(number(&mut client, "eventloop_duration_cmd_sum") >= 200_000);
    // CONFIG RESETSTAT also discards time spent earlier in the same event loop iteration.
    let started = std::time::Instant::now();
    client.send(&["DEBUG", "SLEEP", "0.2"]);
    client.send(&["CONFIG", "RESETSTAT"]);
    assert_eq!((client.reply(), client.reply()), (status("OK"), status("OK")));
    let longest = number(&mut client, "eventloop_duration_max");
    assert!(u128::from(longest) + 200_000 <= started.elapsed().as_micros(), "{longest}");
    assert!(number(&mut client, "eventloop_cycles") > 0);
}

#[test]
fn errorstats_sanitizes_error_codes_from_scripts() {
    let server = Server::start();
    let mut client = server.client();
    for message in ["a#b:c oops", "one", "two\\r\\nthree four"] {
        client.call(&["EVAL", &format!("return {{err = '{message}'}}"), "0"]);
    }
    let long = "x".repeat(30);
    client.call(&["EVAL", &format!("return {{err = '{long} oops'}}"), "0"]);
    client.call(&["EVAL", &format!("return {{err = '{long}x oops'}}"), "0"]);
    let counted = ["a_b_c", "two", &long, "ERR"].map(|word| client.info(&format!("errorstat_{word}")));
    assert_eq!(counted, ["count=1", "count=1", "count=1", "count=2"]);
}

#[test]
fn used_memory_grows_by_the_size_of_a_value() {
    let server = Server::start();
    let mut client = server.client();
    let used = |client: &mut Client| client.info("used_memory").parse::<u64>().unwrap();
    let (before, value) = (used(&mut client), "x".repeat(4_000_000));
    client.call(&["SET", "big", &value]);
    let grown = used(&mut client) - before;
    assert!((4_000_000..4_200_000).contains(&grown), "{grown}");
    // This field subtracts estimates, such as that of the client's buffers, which the server updates only periodically.
    let dataset = |client: &mut Client| client.info("used_memory_dataset").parse::<u64>().unwrap();
    crate::harness::wait_until("the dataset to include the value", || dataset(&mut client) >= 3_900_000);
    client.call(&["DEL", "big"]);
    assert!(client.info("used_memory_peak").parse::<u64>().unwrap() >= before + 4_000_000);
}

#[test]
fn average_ttl_and_expired_keys() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SET", "a", "1", "EX", "100"]);
    client.call(&["SET", "b", "1", "PX", "1"]);
    crate::harness::wait_until("the key to expire", || client.info("expired_keys") == "1");
    let db = client.info("db0");
    let ttl = db.strip_prefix("keys=1,expires=1,avg_ttl=");
    let ttl: u64 = ttl.expect(&db).parse().unwrap();
    assert!((60_000..=100_000).contains(&ttl), "{ttl}");
    let lag: u64 = client.info("expire_lag_ms").parse().unwrap();
    assert!(lag < 60_000, "{lag}");
}

#[test]
fn command_tips_route_as_in_redis_8() {
    let server = Server::start();
    let on_all_nodes = "request_policy:all_nodes response_policy:all_succeeded";
    for (command, expected) in [
        ("msetnx", ""),
        ("randomkey", "request_policy:all_shards response_policy:special nondeterministic_output"),
        ("scan", "nondeterministic_output request_policy:special response_policy:special"),
        ("latency|reset", "request_policy:all_nodes response_policy:agg_sum"),
        ("client|setname", on_all_nodes),
        ("config|resetstat", on_all_nodes),
        ("config|rewrite", on_all_nodes),
    ] {
        let info = server.client().call(&["COMMAND", "INFO", command]);
        let tips: Vec<String> = info.list()[0].list()[7].list().iter().map(Reply::text).collect();
        assert_eq!(tips.join(" "), expected, "{command}");
    }
}

#[test]
fn command_count_info_list_and_docs_describe_commands() {
    let server = Server::start();
    let mut client = server.client();
    let count = client.call(&["COMMAND", "COUNT"]);
    assert_eq!(count, Reply::Int(client.call(&["COMMAND"]).list().len() as i64));
    let info = client.call(&["COMMAND", "INFO", "GET", "nosuch", "config|get"]);
    let [get, missing, subcommand] = info.list() else { panic!("{info:?}") };
    let words = |names: &[&str]| Reply::Array(names.iter().map(|name| status(name)).collect());
    assert_eq!(get.list()[..3], [bulk("get"), Reply::Int(2), words(&["readonly", "fast"])]);
    assert_eq!(get.list()[3..6], [Reply::Int(1), Reply::Int(1), Reply::Int(1)]);
    assert_eq!(get.list()[6], words(&["@read", "@string", "@fast"]));
    assert_eq!(*missing, Reply::Nil);
    assert_eq!(subcommand.list()[0], bulk("config|get"));
    let names = client.call(&["COMMAND", "LIST", "FILTERBY", "PATTERN", "config|*set"]);
    assert_eq!(names.list(), [bulk("config|set")]);
    assert_eq!(client.call(&["COMMAND", "LIST", "FILTERBY", "ACLCAT", "nosuch"]).list(), []);
    assert_eq!(client.call(&["COMMAND", "LIST", "FILTERBY"]).text(), "ERR syntax error");
    let docs = client.call(&["COMMAND", "DOCS", "nosuch", "echo"]);
    assert_eq!(docs.list().len(), 2);
    assert_eq!(docs.list()[0], bulk("echo"));
}

#[test]
fn command_getkeys_extracts_keys_and_flags() {
    let server = Server::start();
    let mut client = server.client();
    let mut keys = |words: &[&str]| {
        let request: Vec<&str> = ["COMMAND", "GETKEYS"].iter().chain(words).copied().collect();
        match client.call(&request) {
            Reply::Error(text) => text,
            reply => reply.list().iter().map(Reply::text).collect::<Vec<_>>().join(" "),
        }
    };
    assert_eq!(keys(&["MSET", "a", "1", "b", "2"]), "a b");
    assert_eq!(keys(&["object", "encoding", "k"]), "k");
    assert_eq!(keys(&["pfmerge", "k"]), "k");
    assert_eq!(keys(&["eval", "return 1", "0"]), "");
    for count in ["0", "2", "x"] {
        assert_eq!(keys(&["zunionstore", "k", count, "a"]), "ERR Invalid arguments specified for command");
    }
    assert_eq!(keys(&["nosuch", "a"]), "ERR Invalid command specified");
    assert_eq!(keys(&["ping", "a"]), "ERR The command has no key arguments");
    assert_eq!(keys(&["get", "a", "b"]), "ERR Invalid number of arguments specified for command");
    let flags = |client: &mut Client, words: &[&str]| {
        let request: Vec<&str> = ["COMMAND", "GETKEYSANDFLAGS"].iter().chain(words).copied().collect();
        let reply = client.call(&request);
        reply.list()[0].list()[1].list().iter().map(Reply::text).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(flags(&mut client, &["SET", "a", "1", "EX", "9"]), "OW update");
    assert_eq!(flags(&mut client, &["SET", "a", "1", "get"]), "RW access update");
}

#[test]
fn expired_fields_and_checked_payloads_are_counted() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["HSET", "h", "a", "1", "b", "2", "c", "3"]);
    client.call(&["HPEXPIRE", "h", "1", "FIELDS", "2", "a", "b"]);
    crate::harness::wait_until("the fields to expire", || client.info("expired_subkeys") == "2");
    assert_eq!(client.call(&["HLEN", "h"]), Reply::Int(1));
    assert_eq!(client.info("dump_payload_sanitizations"), "0");
    // A wrong checksum is detected before the payload is sanitized.
    assert_matches!(client.call(&["RESTORE", "k", "0", "0123456789abcdef"]), Reply::Error(_));
    assert_eq!(client.info("dump_payload_sanitizations"), "0");
    let Reply::Bulk(payload) = client.call(&["DUMP", "h"]) else { panic!("a payload") };
    let head = format!("*4\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n${}\r\n", payload.len());
    client.send_raw(&[head.as_bytes(), &payload, b"\r\n"].concat());
    assert_eq!(client.reply(), status("OK"));
    assert_eq!(client.info("dump_payload_sanitizations"), "1");
}

#[test]
fn pubsub_and_watching_clients_are_reported_as_in_redis_8() {
    let server = Server::start();
    let (mut client, mut listener, mut watcher) = (server.client(), server.client(), server.client());
    listener.call(&["SUBSCRIBE", "a"]);
    listener.call(&["PSUBSCRIBE", "b*"]);
    watcher.call(&["WATCH", "x", "y"]);
    server.client().call(&["SSUBSCRIBE", "s"]);
    client.call(&["WATCH", "y"]);
    let counts = ["pubsub_clients", "watching_clients", "total_watched_keys"];
    crate::harness::wait_until("the disconnected client to be removed", || client.info("connected_clients") == "3");
    assert_eq!(counts.map(|name| client.info(name)), ["1", "2", "2"]);
    let text = client.call(&["INFO", "clients"]).text();
    let names: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once(':')?.0)).skip(6).collect();
    let wanted = "tracking_clients pubsub_clients watching_clients clients_in_timeout_table total_watched_keys \
                  total_blocking_keys total_blocking_keys_on_nokey paused_reason paused_actions \
                  paused_timeout_milliseconds";
    assert_eq!(names, wanted.split(' ').collect::<Vec<_>>());
    listener.call(&["UNSUBSCRIBE", "a"]);
    assert_eq!(client.info("pubsub_clients"), "1");
    listener.call(&["PUNSUBSCRIBE"]);
    watcher.call(&["UNWATCH"]);
    assert_eq!(counts.map(|name| client.info(name)), ["0", "1", "1"]);
}

#[test]
fn subexpiry_and_expired_fields_count_hash_field_ttls() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["HSET", "h", "a", "1", "b", "2", "c", "3"]);
    client.call(&["HSET", "plain", "a", "1"]);
    client.call(&["HEXPIRE", "h", "100", "FIELDS", "1", "a"]);
    assert_eq!(client.info("db0"), "keys=2,expires=0,avg_ttl=0,subexpiry=1");
    client.call(&["HPEXPIRE", "h", "1", "FIELDS", "2", "b", "c"]);
    crate::harness::wait_until("the fields to expire", || client.info("expired_fields") == "2");
    assert_eq!(client.info("expired_subkeys"), "2");
    client.call(&["DEL", "h"]);
    assert_eq!(client.info("db0"), "keys=1,expires=0,avg_ttl=0");
}

#[test]
fn subexpiry_drops_a_hash_with_its_last_expiring_field() {
    let server = Server::start();
    let mut client = server.client();
    let removals: [&[&str]; 3] =
        [&["HDEL", "h", "b"], &["HPERSIST", "h", "FIELDS", "1", "b"], &["HSET", "h", "b", "3"]];
    for max_entries in ["128", "0"] {
        client.call(&["CONFIG", "SET", "hash-max-listpack-entries", max_entries]);
        client.call(&["DEL", "h"]);
        for removal in removals {
            client.call(&["HSET", "h", "a", "1", "b", "2"]);
            client.call(&["HEXPIRE", "h", "9000", "FIELDS", "1", "b"]);
            assert_eq!(client.info("db0"), "keys=1,expires=0,avg_ttl=0,subexpiry=1");
            client.call(removal);
            assert_eq!(client.info("db0"), "keys=1,expires=0,avg_ttl=0", "{removal:?}, {max_entries}");
        }
        client.call(&["HPEXPIRE", "h", "1", "FIELDS", "2", "a", "b"]);
        crate::harness::wait_until("active expiry to remove the hash", || client.info("db0").is_empty());
    }
}
