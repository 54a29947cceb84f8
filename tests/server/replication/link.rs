//! Tests of how the replication link interacts with the rest of the server: WAITAOF, traffic metrics, the role letter
//! in the log, slow DNS, busy scripts and sub-replicas that stop reading.
//!
//! `replica.rs` covers the full sync and the replication stream.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::harness::{Client, Reply, Server, TempDir, build_preload_library, bulk, encode_request, status, wait_until};
use crate::persistence::disk_errors::shim;

const BASE_CONFIG: &str = "save \"\"\nrepl-diskless-sync-delay 0\nenable-debug-command local\n";

/// Starts a master and a replica, each with the given extra configuration lines, and waits for the link.
fn start_pair(master: &str, replica: &str) -> (Server, Server) {
    let first = Server::with_config(&format!("{BASE_CONFIG}{master}"));
    let second = Server::with_config(&format!("{BASE_CONFIG}{replica}replicaof 127.0.0.1 {}\n", first.port));
    let mut client = second.client();
    wait_until("the link is up", || client.info("master_link_status") == "up");
    wait_until("the master sees the replica online", || first.client().info("slave0").contains("state=online"));
    (first, second)
}

fn numbers(reply: Reply) -> Vec<i64> {
    let number = |reply: &Reply| match reply {
        Reply::Int(n) => *n,
        other => panic!("a number: {other:?}"),
    };
    reply.list().iter().map(number).collect()
}

#[test]
fn waitaof_counts_replicas_that_have_fsynced() {
    // With `no`, only WAITAOF itself can cause the fsyncs.
    for fsync in ["always", "everysec", "no"] {
        let config = format!("appendonly yes\nappendfsync {fsync}\n");
        let (first, second) = start_pair(&config, &config);
        let (mut client, mut replica) = (first.client(), second.client());
        wait_until("the replica's initial AOF rewrite", || replica.info("aof_rewrite_in_progress") == "0");
        for n in ["1", "2", "3"] {
            assert_eq!(client.call(&["SET", "k", n]), status("OK"));
            assert_eq!(numbers(client.call(&["WAITAOF", "1", "1", "10000"])), [1, 1], "{fsync}");
        }
        assert_eq!(replica.call(&["CONFIG", "SET", "appendonly", "no"]), status("OK"));
        client.call(&["SET", "k", "4"]);
        assert_eq!(numbers(client.call(&["WAITAOF", "0", "1", "300"]))[1], 0, "the replica's AOF is disabled");
        assert_eq!(client.call(&["WAIT", "1", "10000"]), Reply::Int(1), "the replica still receives the write");
        // The new AOF includes the writes that were applied while the AOF was disabled.
        assert_eq!(replica.call(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
        client.call(&["SET", "k", "5"]);
        assert_eq!(numbers(client.call(&["WAITAOF", "1", "1", "10000"])), [1, 1], "{fsync}, switched on again");
    }
}

#[test]
fn wait_causes_no_fsync() {
    let config = "appendonly yes\nappendfsync no\n";
    let (first, _second) = start_pair(config, config);
    let mut client = first.client();
    client.call(&["SET", "k", "1"]);
    assert_eq!(numbers(client.call(&["WAITAOF", "1", "1", "0"])), [1, 1]);
    client.call(&["SET", "k", "2"]);
    assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
    // This WAIT times out, and so gives the replica time for an fsync.
    assert_eq!(client.call(&["WAIT", "2", "200"]), Reply::Int(1));
    assert_eq!(numbers(client.call(&["WAITAOF", "0", "0", "0"])), [0, 0]);
}

#[test]
fn waitaof_does_not_count_replica_without_aof() {
    let (first, _second) = start_pair("", "");
    let mut client = first.client();
    client.call(&["SET", "k", "1"]);
    assert_eq!(numbers(client.call(&["WAITAOF", "0", "1", "300"])), [0, 0]);
    assert_eq!(client.call(&["WAIT", "1", "10000"]), Reply::Int(1));
}

#[test]
fn info_reports_replication_traffic() {
    let (first, second) = start_pair("", "");
    let (mut client, mut replica) = (first.client(), second.client());
    let value = "x".repeat(20_000);
    let rate = |client: &mut Client, field: &str| client.info(field).parse::<f64>().unwrap();
    wait_until("both rates", || {
        client.call(&["SET", "k", &value]);
        rate(&mut client, "instantaneous_output_repl_kbps") > 1.0
            && rate(&mut replica, "instantaneous_input_repl_kbps") > 1.0
    });
    assert_eq!(rate(&mut client, "instantaneous_input_repl_kbps"), 0.0);
    let count = |client: &mut Client, field: &str| client.info(field).parse::<u64>().unwrap();
    let (all, repl) = (count(&mut replica, "total_net_input_bytes"), count(&mut replica, "total_net_repl_input_bytes"));
    assert!(repl >= 20_000 && all > repl, "{all} bytes in total, {repl} from the master");
}

#[test]
fn log_lines_carry_role_letter() {
    let (first, second) = start_pair("", "");
    let mut client = second.client();
    client.call(&["REPLICAOF", "NO", "ONE"]);
    client.call(&["BGSAVE"]);
    wait_until("the end of the child", || second.log().contains("Background saving terminated with success"));
    let letter_of = |log: &str, what: &str| {
        let line = log.lines().find(|line| line.contains(what)).unwrap_or_else(|| panic!("no {what} in {log}"));
        line.split(':').nth(1).and_then(|rest| rest.chars().next()).unwrap()
    };
    let log = second.log();
    assert_eq!(letter_of(&log, "Redis is starting"), 'C', "before the role is known");
    assert_eq!(letter_of(&log, "Running mode=standalone"), 'S');
    assert_eq!(letter_of(&log, "MASTER <-> REPLICA sync started"), 'S');
    assert_eq!(letter_of(&log, "DB saved on disk"), 'C', "the child");
    assert_eq!(letter_of(&log, "Background saving terminated"), 'M', "a master again");
    assert_eq!(letter_of(&first.log(), "Running mode=standalone"), 'M');
}

/// Creates the file `resolving` when `localhost` is looked up, and blocks until the file `resume` exists.
const SLOW_RESOLVER: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>
int getaddrinfo(const char *node, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) = dlsym(RTLD_NEXT, "getaddrinfo");
    if (node && strcmp(node, "localhost") == 0) {
        close(creat("resolving", 0600));
        while (access("resume", F_OK) != 0) usleep(10000);
    }
    return real(node, service, hints, result);
}
"#;

#[test]
fn slow_dns_lookup_of_master_does_not_block_clients() {
    let first = Server::with_config(BASE_CONFIG);
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, SLOW_RESOLVER) else { return };
    let env = [("LD_PRELOAD", library.as_str())];
    let Ok(second) = Server::try_start(dir, BASE_CONFIG, &env) else { panic!("it did not start") };
    let mut client = second.client();
    assert_eq!(client.call(&["REPLICAOF", "localhost", &first.port.to_string()]), status("OK"));
    wait_until("the lookup to start", || second.dir.join("resolving").exists());
    assert_eq!(client.call(&["PING"]), status("PONG"));
    assert_eq!(client.info("master_link_status"), "down");
    second.dir.write("resume", "");
    wait_until("the link to come up", || client.info("master_link_status") == "up");
}

#[test]
fn stalled_sub_replica_is_disconnected_at_output_buffer_limit() {
    let limit = "client-output-buffer-limit replica 1mb 0 0\nrepl-backlog-size 16kb\n";
    let (first, second) = start_pair("", limit);
    let (mut client, mut middle) = (first.client(), second.client());
    let mut stalled = TcpStream::connect(("127.0.0.1", second.port)).unwrap();
    stalled.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    stalled.write_all(b"SYNC\r\n").unwrap();
    // Read the first byte of the full sync, then stop reading.
    assert_eq!(stalled.read(&mut [0; 1]).unwrap(), 1);
    wait_until("the sub-replica is online", || middle.info("slave0").contains("state=online"));
    // A diskless master begins to stream at the first REPLCONF ACK.
    wait_until("the stream flows", || {
        client.call(&["SET", "k", "v"]);
        middle.call(&["GET", "k"]) == bulk("v")
    });
    // Pause cron, so that the output buffer limit must be enforced when data is appended to the replication stream.
    assert_eq!(middle.call(&["DEBUG", "PAUSE-CRON", "1"]), status("OK"));
    let value = "x".repeat(100_000);
    wait_until("the sub-replica is disconnected", || {
        client.call(&["SET", "k", &value]);
        second.log().contains("scheduled to be closed ASAP for overcoming of output buffer limits")
    });
}

#[test]
fn sub_replica_rejects_stream_for_out_of_range_database() {
    let (first, second) = start_pair("databases 32\n", "databases 32\n");
    let (mut client, mut middle) = (first.client(), second.client());
    client.call(&["SELECT", "20"]);
    client.call(&["SET", "k", "v"]);
    client.call(&["DEL", "k"]);
    assert_eq!(client.call(&["WAIT", "1", "10000"]), Reply::Int(1));
    // A replica forwards the replication stream unchanged, and sends no extra SELECT to a new sub-replica.
    let last = Server::with_config(&format!("{BASE_CONFIG}replicaof 127.0.0.1 {}\n", second.port));
    wait_until("the sub-replica is online", || middle.info("slave0").contains("state=online"));
    client.call(&["SET", "k", "v"]);
    client.call(&["DEL", "k"]);
    wait_until("the command is rejected", || last.log().contains("'SET k v' requires a higher 'databases' setting"));
    client.call(&["SELECT", "0"]);
    client.call(&["SET", "k", "0"]);
    let mut last = last.client();
    wait_until("replication resumes in database 0", || last.call(&["GET", "k"]) == bulk("0"));
}

#[test]
#[ignore = "slow"]
fn replica_reads_stream_during_busy_script() {
    let (first, second) = start_pair("client-output-buffer-limit replica 1mb 0 0\n", "busy-reply-threshold 10\n");
    let (mut client, mut other) = (first.client(), second.client());
    // After a diskless sync, the stream starts only with an ACK, which the replica does not send during a script.
    client.call(&["SET", "k", "first"]);
    wait_until("the stream to start", || other.call(&["GET", "k"]) == bulk("first"));
    let mut slow = second.client();
    slow.send(&["EVAL_RO", "while true do end", "0"]);
    wait_until("the script is slow", || other.call(&["PING"]).text().starts_with("BUSY"));
    // Write more than the socket buffers and the master's output buffer limit can hold.
    let value = "x".repeat(100_000);
    for _ in 0..200 {
        assert_eq!(client.call(&["SET", "k", &value]), status("OK"));
        client.wait_until_replicas_have_read();
    }
    assert_eq!(client.call(&["SET", "k", "last"]), status("OK"));
    assert!(client.info("slave0").contains("state=online"));
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
    wait_until("the replica applies the stream", || other.call(&["GET", "k"]) == bulk("last"));
    assert_eq!(client.info("sync_full"), "1");
}

/// Replicating the write must not wait for the script to end, because the script may run long enough for a failover to
/// happen.
#[test]
fn write_before_busy_script_is_replicated_while_script_runs() {
    let (first, second) = start_pair("busy-reply-threshold 10\n", "");
    let (mut blocked, mut writer, mut other, mut replica) =
        (first.client(), first.client(), first.client(), second.client());
    blocked.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
    wait_until("the client is blocked", || other.info("blocked_clients") == "1");
    writer.send_raw(
        &[encode_request(&["RPUSH", "from", "x"]), encode_request(&["EVAL", "while true do end", "0"])].concat(),
    );
    assert_eq!(blocked.reply(), bulk("x"));
    wait_until("the replica to have it", || replica.call(&["LLEN", "to"]) == Reply::Int(1));
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
}

#[test]
fn last_replicaof_in_transaction_wins() {
    let (first, second) = (Server::with_config(BASE_CONFIG), Server::with_config(BASE_CONFIG));
    let mut client = second.client();
    client.call(&["SET", "mine", "1"]);
    client.call(&["MULTI"]);
    client.call(&["REPLICAOF", "127.0.0.1", &first.port.to_string()]);
    client.call(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(client.call(&["EXEC"]).list(), [status("OK"), status("OK")]);
    assert_eq!(client.info("role"), "master");
    assert_eq!(client.call(&["SET", "mine", "2"]), status("OK"));
}

#[test]
fn replica_applies_buffered_stream_after_script_even_if_master_died() {
    let (first, second) = start_pair("", "busy-reply-threshold 10\n");
    let (mut client, mut other, mut slow) = (first.client(), second.client(), second.client());
    slow.send(&["EVAL_RO", "while true do end", "0"]);
    wait_until("the script is slow", || other.call(&["PING"]).text().starts_with("BUSY"));
    assert_eq!(client.call(&["SET", "k", "last"]), status("OK"));
    client.wait_until_replicas_have_read();
    drop(first);
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
    wait_until("the link is down", || other.info("master_link_status") == "down");
    assert_eq!(other.call(&["GET", "k"]), bulk("last"));
}

#[test]
fn wall_clock_jump_does_not_time_out_replica() {
    let dir = TempDir::new();
    let Some(library) = shim(&dir) else { return };
    let late = dir.join("late");
    fs::write(&late, "").unwrap();
    let environment = [("LD_PRELOAD", library.as_str()), ("SET_BACK", late.to_str().unwrap())];
    let config = format!("{BASE_CONFIG}repl-ping-replica-period 1\n");
    let Ok(first) = Server::try_start(dir, &config, &environment) else { panic!("it did not start") };
    let second = Server::with_config(&format!("{BASE_CONFIG}replicaof 127.0.0.1 {}\n", first.port));
    let (mut client, mut replica) = (first.client(), second.client());
    wait_until("the link is up", || replica.info("master_link_status") == "up");
    let time = |client: &mut Client| client.call(&["TIME"]).list()[0].text().parse::<u64>().unwrap();
    let before = time(&mut client);
    // Suspend the replica, because an ACK after the clock jump would reset its timeout on the master.
    second.signal(Signal::SIGSTOP);
    fs::remove_file(&late).unwrap();
    wait_until("the clock to jump", || time(&mut client) > before + 3000);
    // The master sends a PING each time it checks for replica timeouts.
    let offset = |client: &mut Client| client.info("master_repl_offset").parse::<u64>().unwrap();
    let end = offset(&mut client) + 2 * encode_request(&["PING"]).len() as u64;
    wait_until("two timeout checks", || offset(&mut client) >= end);
    second.signal(Signal::SIGCONT);
    assert!(!first.log().contains("timedout"), "{}", first.log());
    assert_eq!(client.info("connected_slaves"), "1");
}
