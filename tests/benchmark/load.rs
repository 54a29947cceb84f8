//! The load that reaches the server: commands, keys, connections and authentication.

use crate::harness::prerequisites::report_skip;
use crate::harness::{Reply, Server, bulk, skip_missing, wait_until};
use crate::program::{BENCHMARK, RunningProcess, calls, run, run_ok, start};
use std::path::Path;

#[test]
#[ignore = "slow"]
fn each_test_sends_the_requested_number_of_commands() {
    let server = Server::start();
    let mut client = server.client();
    // Reset the statistics, because the test harness may have sent PING while it waited for the server to start.
    client.call(&["CONFIG", "RESETSTAT"]);
    let out = run_ok(server.port, "-n 300 -c 7 -r 100 -q");
    assert_eq!(out.lines().filter(|line| line.contains("requests per second")).count(), 22, "{out}");
    for (command, times) in
        [("ping", 600), ("set", 300), ("lpush", 600), ("lrange", 1200), ("mset", 300), ("xadd", 300)]
    {
        assert_eq!(calls(&mut client, command), times, "{command}");
    }
    // Fewer requests than connections, and request counts that are not a multiple of the pipeline depth.
    run_ok(server.port, "-n 3 -c 50 -q incr a");
    run_ok(server.port, "-n 10 -c 2 -P 4 -q incr b");
    run_ok(server.port, "-n 1000 -c 3 --threads 5 -P 3 -q incr c");
    assert_eq!(["a", "b", "c"].map(|key| client.call(&["GET", key])), ["3", "12", "1002"].map(bulk));
}

#[test]
fn function_load_and_fcall_run_when_selected() {
    let server = Server::start();
    let mut client = server.client();
    let out = run_ok(server.port, "-t function_load,fcall -n 60 -c 3 --num-functions 4 --num-keys-in-fcall 2 -q");
    assert!(out.contains("FUNCTION LOAD: ") && out.contains("FCALL: "), "{out}");
    // One extra FUNCTION LOAD is the setup of the FCALL test.
    assert_eq!(["function|load", "fcall"].map(|command| calls(&mut client, command)), [61, 60]);
    assert_eq!(client.call(&["FCALL", "foo1", "1", "a"]), bulk("a"));
}

#[test]
fn command_sequence_is_sent_in_order() {
    let server = Server::start();
    let mut client = server.client();
    let out = run_ok(server.port, "-n 700 -P 5 --json -- multi ; 5 incr a ; exec");
    assert!(out.contains("\"test\":\"multi ; 5 incr a ; exec\"") && out.contains("\"requests\":700,"), "{out}");
    assert_eq!((client.call(&["GET", "a"]), calls(&mut client, "exec")), (bulk("500"), 100));
    // Each repetition of the command sequence gets a new value for `__rand_1st__`.
    run_ok(server.port, "-n 600 -r 1000 --sequential set key:__rand_1st__ x ; rpush list __rand_1st__ ; ping");
    assert_eq!(
        (client.call(&["LLEN", "list"]), client.call(&["EXISTS", "key:000000000199"])),
        (Reply::Int(200), Reply::Int(1))
    );
}

#[test]
fn mptcp_option_uses_multipath_tcp_or_fails() {
    let server = Server::start();
    // A kernel lists the protocol even while this setting disables it.
    if !std::fs::read_to_string("/proc/sys/net/mptcp/enabled").is_ok_and(|value| value.trim() == "1") {
        let result = run(server.port, "--mptcp -n 1 -q incr n");
        let reason = "Multipath TCP is unsupported or disabled on this system";
        assert!(result.code == Some(1) && result.error.contains(reason), "{result:?}");
        return report_skip("Multipath TCP");
    }
    let mut client = server.client();
    let sockets = || {
        let protocols = std::fs::read_to_string("/proc/net/protocols").unwrap();
        let line = protocols.lines().find(|line| line.starts_with("MPTCP "))?;
        line.split_ascii_whitespace().nth(2)?.parse::<u32>().ok()
    };
    let Some(before) = sockets() else { return skip_missing("Multipath TCP") };
    let idle = start(server.port, "--mptcp -I -c 20 --threads 2");
    wait_until("the connections", || client.call(&["INFO", "clients"]).text().contains("connected_clients:21"));
    assert!(sockets() >= Some(before + 20));
    drop(idle);
    run_ok(server.port, "--mptcp -n 100 -c 5 -q incr n");
    assert_eq!(client.call(&["GET", "n"]), bulk("100"));
}

#[test]
fn rand_int_is_replaced_and_seed_is_reproducible() {
    let server = Server::start();
    let mut client = server.client();
    run_ok(server.port, "-r 50 -n 2000 -P 5 -q set key:__rand_int__ __rand_int__");
    let keys = client.call(&["KEYS", "*"]);
    assert!((40..=50).contains(&keys.list().len()), "{keys:?}");
    assert!(keys.list().iter().all(|key| key.text().starts_with("key:0000000000")), "{keys:?}");
    for list in ["one", "two"] {
        run_ok(server.port, &format!("-r 1000000 --seed 5 -c 1 -n 20 -q rpush {list} __rand_int__"));
    }
    let lists = ["one", "two"].map(|list| client.call(&["LRANGE", list, "0", "-1"]));
    assert!(lists[0] == lists[1] && lists[0].list()[0] != lists[0].list()[1], "{lists:?}");
    // With `--sequential`, each key number is used exactly once across all threads.
    client.call(&["FLUSHALL"]);
    run_ok(server.port, "-r 5000 --sequential -n 5000 --threads 3 -P 4 -q set key:__rand_int__ __data__");
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(5000));
    // Without `-r`, the placeholder is sent literally.
    run_ok(server.port, "-n 1 -q set __rand_int__ x");
    assert_eq!(client.call(&["GET", "__rand_int__"]), bulk("x"));
}

#[test]
fn x_option_reads_last_argument_from_stdin() {
    let server = Server::start();
    let result =
        RunningProcess::start(Path::new(BENCHMARK), server.port, "-x -n 2 -q set key", b"a b\r\n", &[]).wait_for_exit();
    assert_eq!(result.code, Some(0), "{result:?}");
    assert_eq!(server.client().call(&["GET", "key"]), bulk("a b\r\n"));
}

#[test]
fn replies_larger_than_any_buffer_are_counted() {
    let server = Server::start();
    let out = run_ok(server.port, "-t set,get -d 3000000 -n 60 -c 5 -P 2 --json");
    assert_eq!(out.matches("\"requests\":60,").count(), 2, "{out}");
    assert_eq!(server.client().call(&["STRLEN", "key:__rand_int__"]), Reply::Int(3_000_000));
}

#[test]
fn credentials_are_accepted_from_options_uri_and_environment() {
    let server = Server::with_config("save \"\"\nrequirepass secret\nuser ann on >pw ~* +@all\n");
    let port = server.port;
    for (number, line) in [
        "-a secret --dbnum 1 -3 --enable-tracking",
        "--user ann -a pw --dbnum 2 -k 0",
        &format!("-u redis://ann:pw@127.0.0.1:{port}/3"),
        &format!("-u redis://:secret@127.0.0.1:{port}/4 --threads 2"),
    ]
    .into_iter()
    .enumerate()
    {
        let result = run(port, &format!("{line} -n 100 -q set key value"));
        assert_eq!(result.code, Some(0), "{line}: {result:?}");
        let mut client = server.client();
        client.call(&["AUTH", "secret"]);
        client.call(&["SELECT", &(number + 1).to_string()]);
        assert_eq!(client.call(&["GET", "key"]), bulk("value"), "{line}");
    }
    let with = |password: &str| {
        RunningProcess::start(Path::new(BENCHMARK), port, "-n 10 -q ping", b"", &[("REDISCLI_AUTH", password)])
            .wait_for_exit()
    };
    assert_eq!(with("secret").code, Some(0));
    let refused = with("wrong");
    let words = format!("Node 127.0.0.1:{port} replied with error:\nWRONGPASS ");
    assert!(refused.code == Some(1) && refused.error.starts_with(&words), "{refused:?}");
    let result = run(port, "-n 10 -q ping");
    assert!(result.code == Some(1) && result.error.contains("Error from server: NOAUTH "), "{result:?}");
}

#[test]
fn unix_socket_is_supported() {
    let server = Server::with_config("save \"\"\nunixsocket here\n");
    let path = server.dir().join("here");
    run_ok(1, &format!("-s {} -n 100 -q incr n", path.display()));
    assert_eq!(run(1, &format!("-s {} -n 100 -k 0 -q incr n", path.display())).code, Some(0));
    assert_eq!(server.client().call(&["GET", "n"]), bulk("200"));
}

#[test]
fn keepalive_off_reconnects_for_each_request() {
    let server = Server::start();
    let result = run(server.port, "-k 0 -n 200 -c 5 -q incr n");
    assert!(result.code == Some(0) && result.error.starts_with("WARNING: Keepalive disabled."), "{result:?}");
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "n"]), bulk("200"));
    let stats = client.call(&["INFO", "stats"]).text();
    let received = stats.lines().find_map(|line| line.strip_prefix("total_connections_received:")).unwrap();
    assert!(received.parse::<u32>().unwrap() >= 200, "{received}");
}

#[test]
fn idle_connections_stay_open() {
    let server = Server::start();
    let mut client = server.client();
    let idle = start(server.port, "-I -c 150 --threads 2");
    wait_until("150 connections", || client.call(&["INFO", "clients"]).text().contains("connected_clients:151"));
    drop(client);
    drop(server);
    let result = idle.wait_for_exit();
    assert!(result.code == Some(1) && result.error == "All clients disconnected... aborting.\n", "{result:?}");
    assert!(result.out.starts_with("Creating 150 idle connections and waiting forever (Ctrl+C when done)\n"));
}

/// Returns a numeric field of the JSON output.
fn number(out: &str, name: &str) -> f64 {
    let (_, rest) = out.split_once(&format!("\"{name}\":")).unwrap();
    rest.split([',', '}']).next().unwrap().parse().unwrap()
}

#[test]
fn rps_duration_and_warmup_are_honored() {
    let server = Server::start();
    let mut client = server.client();
    let out = run_ok(server.port, "--rps 1000 -n 200 --json incr a");
    // At the requested rate, the first request is sent at once and the last one 199 ms later.
    assert!(number(&out, "requests") == 200.0 && number(&out, "seconds") >= 0.19, "{out}");
    let out = run_ok(server.port, "--duration 0.2 --json incr b");
    let sent: f64 = client.call(&["GET", "b"]).text().parse().unwrap();
    assert!(number(&out, "requests") == sent && number(&out, "seconds") >= 0.19, "{out}");
    let out = run_ok(server.port, "--warmup 0.1 -n 100 --json incr c");
    let sent: f64 = client.call(&["GET", "c"]).text().parse().unwrap();
    assert!(number(&out, "requests") == 100.0 && sent > 100.0, "{sent}: {out}");
}

#[test]
#[ignore = "slow"]
fn vs_alternates_between_two_servers() {
    let (one, two) = (Server::start(), Server::start());
    let out = run_ok(one.port, &format!("--vs 127.0.0.1:{} -t set,lrange_100 -n 900 -c 4", two.port));
    let names = format!("A is 127.0.0.1:{}, B is 127.0.0.1:{}; 9 pairs of runs", one.port, two.port);
    assert!(out.starts_with(&names), "{out}");
    for name in ["SET ", "LPUSH ", "LRANGE_100 "] {
        let row = out.lines().find(|line| line.starts_with(name)).unwrap();
        // The row compares both speed and CPU time. CPU time is known because the servers are local.
        assert_eq!(row.matches('[').count(), 2, "{out}");
    }
    // Each server gets nine measured runs and one warm-up run, with 100 requests per run.
    assert_eq!([one, two].map(|server| calls(&mut server.client(), "set")), [1000, 1000]);
}

#[test]
fn sequential_creates_every_member_and_key() {
    let server = Server::start();
    let mut client = server.client();
    run_ok(server.port, "-q -r 50 -n 50 --sequential -t zadd,sadd,hset");
    for [command, key] in [["ZCARD", "myzset"], ["SCARD", "myset"], ["HLEN", "myhash"]] {
        assert_eq!(client.call(&[command, key]), Reply::Int(50), "{key}");
    }
    client.call(&["FLUSHALL"]);
    run_ok(server.port, "-q -r 500 -n 50 --sequential -t mset");
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(500));
}

#[test]
fn unknown_test_name_exits_with_1_after_running_the_known_tests() {
    let server = Server::start();
    for (tests, error) in [("sett", "unknown test in -t: sett"), ("set,gett", "-t: gett"), (",", "-t is empty")] {
        let result = run(server.port, &format!("-q -n 10 -t {tests}"));
        assert!(result.code == Some(1) && result.error.contains(error), "{result:?}");
    }
    assert_eq!(calls(&mut server.client(), "set"), 10);
}
