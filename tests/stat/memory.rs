//! What uses the memory: the breakdown of `redis-stat keys`, the panel of the page, and the diagnoses of a full server.

use std::process::Command;

use crate::browser::Browser;
use crate::checks::{replica_of, server_with};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Reply, Server, TempDir, free_port, wait_until};
use crate::program::{run, run_ok, start};
use crate::web::port;

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port)
}

/// Runs `command` for each `i` from 1 to `count`. `command` is the list of its arguments in Lua.
fn repeat(client: &mut Client, count: usize, command: &str) {
    let reply = client.call(&["EVAL", &format!("for i = 1, {count} do redis.call({command}) end return 1"), "0"]);
    assert_eq!(reply, Reply::Int(1));
}

/// Adds sessions, three quarters of them without a TTL, and smaller Chinese carts that all have one.
fn add_sessions(client: &mut Client) {
    let session = "'SET', 'session:' .. redis.sha1hex(i), string.rep('x', 3000)";
    repeat(client, 2000, session);
    repeat(client, 500, &format!("{session}, 'EX', 9999"));
    repeat(client, 300, "'HSET', '购物车:' .. i, 'item', string.rep('x', 500)");
    repeat(client, 300, "'EXPIRE', '购物车:' .. i, 9999");
}

/// The table of `redis-stat keys`, with its title and notes.
struct Breakdown(String);

impl Breakdown {
    fn of(arguments: &str) -> Breakdown {
        Breakdown(run_ok(&format!("keys {arguments} samplesize 10")).split_once("memory of ").unwrap().1.to_owned())
    }

    #[track_caller]
    fn row(&self, name: &str) -> Vec<&str> {
        let line = self.0.lines().find(|line| line.ends_with(&format!(" {name}")));
        line.unwrap_or_else(|| panic!("no {name} in {}", self.0)).split_whitespace().collect()
    }

    #[track_caller]
    fn bytes(&self, name: &str) -> f64 {
        let text = self.row(name)[0].trim_start_matches('~');
        let power = "KMG".find(text.chars().last().unwrap()).map_or(0, |at| at as i32 + 1);
        text.trim_end_matches(['K', 'M', 'G']).parse::<f64>().unwrap() * 1024f64.powi(power)
    }

    /// Asserts that the prefixes add up to the keys, and the parts to the total.
    #[track_caller]
    fn assert_adds_up(&self) {
        let share = |line: &str| line.split_whitespace().nth(1)?.strip_suffix('%')?.parse::<f64>().ok();
        let rows = || self.0.lines().filter(|line| share(line).is_some());
        let name_column = self.0.lines().nth(1).unwrap().find("part or prefix").unwrap();
        let sum = |is_prefix: bool| -> f64 {
            rows().filter(|line| (line.as_bytes()[name_column] == b' ') == is_prefix).filter_map(share).sum()
        };
        let keys = rows().find(|line| &line[name_column..] == "keys").and_then(share).unwrap();
        assert!((sum(false) - 100.0).abs() < 0.6 && (sum(true) - keys).abs() < 0.6, "{}", self.0);
    }
}

fn check_sessions(server: &Server) {
    let breakdown = Breakdown::of(&address(server));
    assert_eq!(breakdown.row("session:*")[2..], ["2k", "75%", "string", "session:*"]);
    assert_eq!(breakdown.row("购物车:*")[2..], ["300", "0%", "hash", "购物车:*"]);
    assert!(breakdown.0.contains("All 2.3k keys were measured"), "{}", breakdown.0);
    breakdown.assert_adds_up();
}

#[test]
fn keys_divides_the_memory_of_a_master_or_its_replica_by_prefix() {
    let master = server_with("");
    add_sessions(&mut master.client());
    let replica = replica_of(&master, "");
    check_sessions(&master);
    check_sessions(&replica);
    let both = Breakdown::of(&format!("{} {}", address(&replica), address(&master)));
    assert!(both.row("session:*")[2] == "2k" && both.0.starts_with(&address(&master)), "{}", both.0);
    let result = run(&format!("keys {} 127.0.0.1:{} samplesize 10", address(&master), free_port()));
    assert!(result.code == Some(2) && result.out.contains("incomplete"), "{result:?}");
}

#[test]
fn keys_divides_the_memory_of_redis() {
    let Some(program) = redis7_binary("redis-server") else { return };
    let server = Server::from_command(TempDir::new(), Command::new(program).args(["--save", ""]));
    let server = server.unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    add_sessions(&mut server.client());
    check_sessions(&server);

    // Redis estimates a list from its first elements.
    let sessions = Breakdown::of(&address(&server)).bytes("session:*");
    repeat(&mut server.client(), 20_040, "'RPUSH', 'jobs', string.rep('j', i <= 40 and 1e5 or 100)");
    for option in ["", "--exact "] {
        let breakdown = Breakdown::of(&format!("{option}{}", address(&server)));
        assert!((breakdown.bytes("session:*") / sessions - 1.0).abs() < 0.03, "{}", breakdown.0);
        assert!((breakdown.bytes("jobs") / 6.6e6 - 1.0).abs() < 0.1, "{}", breakdown.0);
    }

    // Even the second estimate of this list covers only its large elements.
    repeat(&mut server.client(), 202_000, "'RPUSH', 'audit', string.rep('a', i <= 2000 and 9000 or 100)");
    for option in ["", "--exact "] {
        let breakdown = Breakdown::of(&format!("{option}{}", address(&server)));
        assert!((breakdown.bytes("session:*") / sessions - 1.0).abs() < 0.03, "{}", breakdown.0);
        assert_eq!(breakdown.0.contains("collections"), option.is_empty(), "{}", breakdown.0);
    }
}

#[test]
fn keys_shows_the_parts_if_the_user_may_not_scan() {
    let server = server_with("user default on nopass ~* &* +@all -scan");
    server.client().call(&["SET", "key", "value"]);
    let result = run(&format!("keys {} samplesize 10", address(&server)));
    assert!(result.code == Some(2) && result.out.contains("were not measured: NOPERM"), "{result:?}");
    assert!(result.out.contains("server overhead"), "{result:?}");
}

#[test]
fn keys_adds_up_the_masters_of_a_cluster() {
    let nodes = Server::cluster_nodes(3);
    let mut clients: Vec<Client> = nodes.iter().map(Server::client).collect();
    for (client, [first, last]) in clients.iter_mut().zip([["0", "8191"], ["8192", "16383"]]) {
        client.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        client.call(&["CLUSTER", "ADDSLOTSRANGE", first, last]);
    }
    for node in &nodes[1..] {
        clients[0].call(&["CLUSTER", "MEET", "127.0.0.1", &node.port.to_string()]);
    }
    let id = clients[0].call(&["CLUSTER", "MYID"]).text();
    wait_until("the master to be known", || clients[2].call(&["CLUSTER", "REPLICATE", &id]).text() == "OK");
    for number in 0..200 {
        let key = format!("user:{number}:name");
        wait_until("the cluster", || {
            clients[..2].iter_mut().any(|client| client.call(&["SET", &key, "x"]).text() == "OK")
        });
    }
    wait_until("the copy", || clients[2].call(&["DBSIZE"]) == clients[0].call(&["DBSIZE"]));
    wait_until("the replica's cluster", || clients[2].call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok"));
    let breakdown = Breakdown::of(&format!("--cluster {}", address(&nodes[2])));
    assert!(breakdown.0.starts_with("2 servers") && breakdown.row("user:*:name")[2] == "200", "{}", breakdown.0);
    breakdown.assert_adds_up();
}

#[test]
#[ignore = "slow"]
fn keys_estimates_many_small_keys_and_finds_a_few_huge_ones() {
    let server = server_with("");
    let mut client = server.client();
    let mut growth = |count, command| {
        let before: f64 = client.info("used_memory").parse().unwrap();
        repeat(&mut client, count, command);
        client.info("used_memory").parse::<f64>().unwrap() - before
    };
    let small = growth(60_000, "'SET', 'small:' .. i, string.rep('x', i % 200)");
    // Two keys of this prefix are far larger than the rest.
    let uneven = growth(50_000, "'SET', 'uneven:' .. i, string.rep('x', i <= 2 and 1e6 or 20)");
    let queues = growth(3, "'SET', 'queue:' .. i, string.rep('x', 3e5)");
    let breakdown = Breakdown::of(&address(&server));
    for (name, bytes) in [("small:*", small), ("uneven:*", uneven), ("queue:*", queues)] {
        assert!((breakdown.bytes(name) / bytes - 1.0).abs() < 0.1, "{name} has {bytes}: {}", breakdown.0);
    }
    assert_eq!(breakdown.row("queue:*")[2], "3");
    breakdown.assert_adds_up();
}

#[test]
fn diagnoses_of_a_full_server_name_its_search_indexes() {
    let server = server_with("");
    let mut client = server.client();
    for name in ["a", "b", "c"] {
        let create = format!("FT.CREATE {name} SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 768 DISTANCE_METRIC L2");
        assert_eq!(client.call(&create.split(' ').collect::<Vec<_>>()).text(), "OK");
    }
    repeat(&mut client, 1500, "'HSET', 'doc:' .. i, 'v', string.rep('AAAA', 768)");
    let largest = "the largest part is search indexes";
    wait_until("the indexes", || client.call(&["MEMORY", "DOCTOR"]).text().contains(largest));
    client.call(&["CONFIG", "SET", "maxmemory", "10mb"]);
    let doctor = run(&format!("doctor {}", address(&server))).out;
    for report in [doctor, client.call(&["MEMORY", "DOCTOR"]).text()] {
        let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            report.contains(largest) && report.contains("FT.DROPINDEX") && !report.contains("remove keys"),
            "{report}"
        );
    }
    let breakdown = Breakdown::of(&address(&server));
    assert!(breakdown.bytes("search indexes") > 2.0 * breakdown.bytes("doc:*"), "{}", breakdown.0);
    breakdown.assert_adds_up();
}

#[test]
#[ignore = "slow"]
fn page_shows_the_memory_by_prefix() {
    let Some(mut browser) = Browser::start() else { return };
    let master = server_with("");
    let mut client = master.client();
    add_sessions(&mut client);
    client.call(&["SET", "<img/id=injected>", "value"]);
    let replica = replica_of(&master, "");
    let servers = format!("{} {} 0.2 --server=127.0.0.1:0", address(&master), address(&replica));
    let plain = start(&servers, &[]);
    browser.open(&format!("http://127.0.0.1:{}/", port(&plain)));
    browser.wait_for("#memory .parts", "Server overhead");
    browser.wait_for("#memory .prefixes", "Start redis-stat with --prefixes");

    let stat = start(&format!("{servers} --prefixes"), &[]);
    browser.open(&format!("http://127.0.0.1:{}/", port(&stat)));
    for words in ["session:* string 2k 75%", "购物车:* hash 300 0%", "<img/id=injected> string 1 100%"] {
        browser.wait_for("#memory .prefixes", words);
    }
    browser.wait_for("#memory header", "without replicated copies");
    assert_eq!(browser.eval("document.querySelectorAll('#injected').length"), 0);

    client.call(&["FLUSHALL"]);
    client.call(&["SET", "later:1", "value"]);
    browser.wait_for("#memory .prefixes", "later:*");
    assert!(!browser.text("#memory").contains("session"));
    browser.wait_for("#memory header", "in total");
    drop(master);
    browser.wait_for("#memory header", "on only 1 replica");
    assert_eq!(browser.errors, [""; 0]);
}
