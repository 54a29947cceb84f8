//! `min-replicas-to-ack` on a master and its replicas: held output, rejections, restarts and the two election commands.
//!
//! The tests act as the sentinel themselves. `ack_group::faults` has the tests with sentinels and partitions.

use std::assert_matches;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::fixtures::disk::server_with_controlled_fsync;
use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, encode_request, free_port, status, wait_until};
use crate::sentinel::basics::{field, master_port, redstart_sentinel};

/// Starts a server with `min-replicas-to-ack 1`. `options` has further arguments, separated by spaces.
pub(super) fn start(dir: TempDir, port: u16, options: &str) -> Server {
    let mut command = Command::new(binary());
    command.args(["--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0"]);
    command.args(["--min-replicas-to-ack", "1", "--min-replicas-max-lag", "600"]).args(options.split_whitespace());
    let server = Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    wait_for(&server, "loading", "0");
    server
}

pub(super) fn replica_of(master: &Server, options: &str) -> Server {
    start(TempDir::new(), free_port(), &format!("--replicaof 127.0.0.1 {} {options}", master.port))
}

/// Returns a master and its replicas, once all of them are members.
pub(super) fn group(replicas: usize, options: &str) -> (Server, Vec<Server>) {
    let master = start(TempDir::new(), free_port(), options);
    let all: Vec<Server> = (0..replicas).map(|_| replica_of(&master, options)).collect();
    for server in all.iter().chain([&master]) {
        wait_for(server, "ack_guarantee", "1");
        wait_until("the final membership", || {
            let membership = &report(server)[4];
            !membership.contains('/') && membership.matches('+').count() == replicas + 1
        });
    }
    (master, all)
}

#[track_caller]
pub(super) fn wait_for(server: &Server, field: &str, value: &str) {
    let mut client = server.client();
    wait_until(&format!("{field} is {value}"), || client.info(field) == value);
}

#[track_caller]
pub(super) fn wait_for_text(server: &Server, text: &str) {
    let mut client = server.client();
    wait_until(text, || client.call(&["INFO", "replication"]).text().contains(text));
}

pub(super) fn call(server: &Server, line: &str) -> Reply {
    server.client().call(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_error(reply: Reply, start: &str) {
    assert_matches!(&reply, Reply::Error(text) if text.starts_with(start), "{reply:?}");
}

/// Returns the words of `ack_group_report`: id, promised term, term, whether it has led, membership, offset, whether it
/// is leading.
pub(super) fn report(server: &Server) -> Vec<String> {
    server.client().info("ack_group_report").split(' ').map(str::to_owned).collect()
}

/// Fences a server for `term`, and waits until that promise is durable.
fn fence(server: &Server, term: &str) {
    assert_eq!(call(server, &format!("REPLICAOF FENCE {term}")), status("OK"));
    wait_until("the promise", || report(server)[1] == term);
}

/// Fences a server for `term` and promotes it, as a sentinel would.
fn elect(server: &Server, term: &str) -> Reply {
    fence(server, term);
    let report = report(server);
    server.client().call(&["REPLICAOF", "LEAD", &format!("{term} {} {}", report[2], report[5].replace('-', "0"))])
}

/// Kills a server and returns its directory and port.
pub(super) fn kill(mut server: Server) -> (TempDir, u16) {
    server.signal(Signal::SIGKILL);
    server.wait();
    let port = server.port;
    (server.into_dir(), port)
}

/// Shuts a server down and returns its directory and port.
pub(super) fn stop(mut server: Server) -> (TempDir, u16) {
    server.signal(Signal::SIGTERM);
    assert_eq!(server.wait(), Some(0));
    let port = server.port;
    (server.into_dir(), port)
}

/// Returns the status line of `/readyz`.
fn readiness(metrics_port: u16) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", metrics_port)).unwrap();
    stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").unwrap();
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

fn copy_of(dir: &TempDir) -> TempDir {
    let copy = TempDir::new();
    assert!(Command::new("cp").arg("-r").arg(dir.join(".")).arg(copy.path()).status().unwrap().success());
    copy
}

/// Sends inline commands whose last reply the master holds, and returns the client.
fn held(master: &Server, line: &str) -> Client {
    let before: usize = master.client().info("ack_held_replies").parse().unwrap();
    let mut client = master.client();
    client.send_raw(format!("{line}\r\n").as_bytes());
    let mut observer = master.client();
    wait_until("the reply is held", || observer.info("ack_held_replies").parse::<usize>().unwrap() > before);
    client
}

#[test]
fn all_output_that_can_depend_on_a_write_waits_for_a_replica() {
    let (master, replicas) = group(1, "--notify-keyspace-events KA");
    let (mut subscriber, mut blocked) = (master.client(), master.client());
    subscriber.call(&["SUBSCRIBE", "__keyspace@0__:list"]);
    blocked.send(&["BLPOP", "list", "0"]);
    wait_for(&master, "blocked_clients", "1");
    replicas[0].signal(Signal::SIGSTOP);
    let mut clients = vec![held(&master, "RPUSH list a b"), subscriber, blocked];
    clients.extend(["LLEN list", "EVAL return(1) 0", "PUBLISH channel text"].map(|line| held(&master, line)));
    clients.push(held(&master, "CLIENT REPLY OFF\r\nINCR n\r\nCLIENT REPLY ON"));
    assert_eq!(call(&master, "PING"), status("PONG"));
    assert_error(call(&master, "CLIENT UNKNOWN"), "ERR unknown subcommand");
    assert_eq!(call(&master, "PUBLISH __sentinel__:hello text"), Reply::Int(0));
    // A demotion closes the clients, which shows that they have received nothing.
    assert_eq!(call(&master, &format!("REPLICAOF 127.0.0.1 {}", replicas[0].port)), status("OK"));
    clients.iter_mut().for_each(|client| assert_eq!(client.read_until_closed(), b""));
}

#[test]
fn held_replies_are_sent_in_order_once_a_replica_has_the_writes() {
    let (master, replicas) = group(1, "--appendonly yes");
    replicas[0].signal(Signal::SIGSTOP);
    let large = "x".repeat(3 << 20);
    let mut client = held(&master, "INCR n");
    let requests: [&[&str]; 4] = [&["PING"], &["SET", "large", &large], &["GET", "large"], &["INCR", "n"]];
    client.send_raw(&requests.map(encode_request).concat());
    replicas[0].signal(Signal::SIGCONT);
    for expected in [Reply::Int(1), status("PONG"), status("OK"), bulk(&large), Reply::Int(2)] {
        assert!(client.reply() == expected);
    }
    assert_eq!(call(&replicas[0], "GET n"), bulk("2"));
}

#[test]
fn one_of_two_replicas_is_enough_unless_two_are_required() {
    let (master, replicas) = group(2, "");
    replicas[0].signal(Signal::SIGSTOP);
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    replicas[0].signal(Signal::SIGCONT);
    assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 2"), status("OK"));
    wait_until("two acks", || report(&replicas[0])[4].starts_with("2+"));
    replicas[0].signal(Signal::SIGSTOP);
    let mut client = held(&master, "SET b 1");
    replicas[0].signal(Signal::SIGCONT);
    assert_eq!(client.reply(), status("OK"));
}

#[test]
fn master_without_replicas_rejects_writes_until_the_directive_is_switched_off() {
    let (master, replicas) = group(1, "");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    drop(replicas);
    wait_for(&master, "ack_rejects_writes", "1");
    for write in [
        "SET a 2",
        "PUBLISH channel text",
        "EVAL return(redis.call('del','a')) 0",
        "EVAL return(redis.call('publish','a','b')) 0",
    ] {
        assert_error(call(&master, write), "NOREPLICAS");
    }
    assert_eq!(call(&master, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), status("OK"));
    assert_eq!(call(&master, "GET a"), bulk("1"));
    assert_eq!(call(&master, "CONFIG SET maxmemory 0"), status("OK"));
    assert_eq!(master.client().info("ack_guarantee_reason"), "eligible replicas are missing - 0 of 1 are connected");
    assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 0"), status("OK"));
    assert_eq!(call(&master, "SET a 2"), status("OK"));
    assert!(master.log().contains("The guarantee of min-replicas-to-ack has ended"));
}

#[test]
fn client_is_closed_if_its_write_is_not_acknowledged_in_time() {
    let (master, replicas) = group(1, "");
    replicas[0].signal(Signal::SIGSTOP);
    let mut client = held(&master, "SET a 1");
    assert_eq!(call(&master, "CONFIG SET min-replicas-max-lag 1"), status("OK"));
    assert_eq!(client.read_until_closed(), b"");
    wait_for(&master, "ack_rejects_writes", "1");
    assert_error(call(&master, "GET a"), "MASTERDOWN");
}

#[test]
fn replicas_without_the_directive_or_with_priority_zero_do_not_count() {
    let master = start(TempDir::new(), free_port(), "");
    let replicas = ["--min-replicas-to-ack 0", "--replica-priority 0"].map(|options| replica_of(&master, options));
    replicas.iter().for_each(|replica| wait_for(replica, "master_link_status", "up"));
    assert_error(call(&master, "SET a 1"), "NOREPLICAS");
    assert_eq!(call(&replicas[1], "CONFIG SET replica-priority 1"), status("OK"));
    wait_for(&master, "ack_rejects_writes", "0");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    assert!(master.client().info("ack_guarantee_reason").contains("does not have min-replicas-to-ack"));
    assert_eq!(call(&replicas[0], "CONFIG SET min-replicas-to-ack 1"), status("OK"));
    wait_for(&master, "ack_guarantee", "1");
}

#[test]
#[ignore = "slow"]
fn master_that_restarts_empty_serves_nothing_and_keeps_its_replica_from_syncing() {
    for keeps_directory in [true, false] {
        let (master, replicas) = group(1, "");
        assert_eq!(call(&master, "SET a 1"), status("OK"));
        let (dir, port) = kill(master);
        let master = start(if keeps_directory { dir } else { TempDir::new() }, port, "");
        wait_for_text(&replicas[0], "this replica keeps its data");
        assert_eq!(master.client().info("ack_refused_replicas"), format!("127.0.0.1 {}", replicas[0].port));
        assert_error(call(&master, "GET a"), "MASTERDOWN");
        assert_error(elect(&master, "5.1.0"), "ERR min-replicas-to-ack: this server may lack");
        assert_eq!(call(&replicas[0], "GET a"), bulk("1"));

        assert_eq!(call(&master, "REPLICAOF NO ONE"), status("OK"));
        assert_eq!(call(&master, "SET b 1"), status("OK"));
        assert!(master.log().contains("The guarantee of min-replicas-to-ack has ended"));
        if !keeps_directory {
            wait_for_text(&replicas[0], "is outside its group");
            call(&replicas[0], &format!("REPLICAOF 127.0.0.1 {port}"));
        }
        wait_for(&master, "ack_guarantee", "1");
        wait_until("the replica has synced", || call(&replicas[0], "GET b") == bulk("1"));
    }
}

#[test]
#[ignore = "slow"]
fn restarted_master_can_be_elected_only_with_the_files_that_it_has_written() {
    let restored = u64::MAX.to_string();
    let (master, _replicas) = group(1, "--appendonly yes");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    let (dir, port) = kill(master);
    let master = start(dir, port, "--appendonly yes");
    assert_eq!(report(&master)[5], restored);
    assert_eq!(elect(&master, "1.1.0"), status("OK"));
    wait_for(&master, "ack_guarantee", "1");
    assert_eq!(call(&master, "GET a"), bulk("1"));

    assert_eq!(call(&master, "CONFIG SET appendonly no"), status("OK"));
    let mut master = master;
    master.client().send(&["SHUTDOWN", "SAVE", "NOW"]);
    assert_eq!(master.wait(), Some(0));
    let master = start(stop(start(master.into_dir(), port, "--save 3600 1")).0, port, "");
    assert!(report(&master)[5].parse::<u64>().unwrap() < u64::MAX);
    assert_eq!(elect(&master, "2.1.0"), status("OK"));
    wait_for(&master, "ack_guarantee", "1");
    assert_eq!(call(&master, "SET a 2"), status("OK"));
    // Both the snapshot and the AOF are out of date now.
    let (dir, port) = kill(master);
    assert_eq!(report(&start(dir, port, "--appendonly yes"))[5], "-");
}

#[test]
fn last_master_can_be_elected_if_it_restarts_with_its_original_replicaof() {
    let (master, _replicas) = group(1, "--appendonly yes");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    let (dir, port) = kill(master);
    let master = start(dir, port, &format!("--appendonly yes --replicaof 127.0.0.1 {}", free_port()));
    assert_eq!(elect(&master, "1.1.0"), status("OK"));
    wait_for(&master, "ack_guarantee", "1");
    assert_eq!(call(&master, "INCR a"), Reply::Int(2));
}

#[test]
fn election_ends_an_unfinished_handover() {
    let (master, replicas) = group(1, "");
    replicas[0].signal(Signal::SIGSTOP);
    let _client = held(&master, "SET a 1");
    assert_eq!(call(&master, "FAILOVER"), status("OK"));
    assert_eq!(elect(&master, "1.1.0"), status("OK"));
    replicas[0].signal(Signal::SIGCONT);
    wait_for(&master, "ack_guarantee", "1");
    assert_eq!(call(&master, "INCR a"), Reply::Int(2));
}

#[test]
fn fence_survives_a_restart_and_a_copied_group_file_is_ignored() {
    let (master, mut replicas) = group(1, "");
    let options = format!("--replicaof 127.0.0.1 {}", master.port);
    fence(&replicas[0], "3.1.0");
    assert_error(call(&replicas[0], "REPLICAOF FENCE 2.1.0"), "ERR min-replicas-to-ack: another election");
    let id = report(&replicas[0])[0].clone();
    let (dir, port) = kill(replicas.remove(0));
    let replica = start(dir, port, &options);
    wait_for_text(&replica, "this master may have been replaced");
    assert_error(call(&master, "SET a 1"), "NOREPLICAS");

    let (dir, port) = kill(replica);
    let file = dir.join(&format!("ack-group-{port}"));
    fs::copy(&file, dir.join("copy")).and_then(|_| fs::rename(dir.join("copy"), &file)).unwrap();
    let replica = start(dir, port, &format!("{options} --replica-announce-port 1"));
    wait_for_text(&master, "too few of the connected replicas are members");
    assert_ne!(report(&replica)[0], id);
    assert_error(call(&master, "SET a 1"), "NOREPLICAS");
}

#[test]
fn elected_replica_replies_only_after_another_member_follows_it() {
    let (master, replicas) = group(2, "");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    wait_until("the replica has the write", || call(&replicas[0], "GET a") == bulk("1"));
    assert_eq!(elect(&replicas[0], "1.1.0"), status("OK"));
    assert_error(call(&replicas[0], "GET a"), "MASTERDOWN");
    assert_eq!(call(&replicas[1], &format!("REPLICAOF 127.0.0.1 {}", replicas[0].port)), status("OK"));
    wait_for(&replicas[0], "ack_guarantee", "1");
    assert_eq!(call(&replicas[0], "INCR a"), Reply::Int(2));
    assert_eq!(call(&replicas[1], &format!("REPLICAOF 127.0.0.1 {}", master.port)), status("OK"));
    wait_for_text(&replicas[1], "this master may have been replaced");
    assert_eq!(call(&replicas[1], "GET a"), bulk("2"));
}

#[test]
fn failover_command_keeps_the_guarantee() {
    let (master, replicas) = group(1, "");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    assert_eq!(call(&master, "FAILOVER"), status("OK"));
    wait_for(&replicas[0], "role", "master");
    wait_for(&replicas[0], "ack_guarantee", "1");
    assert_eq!(call(&replicas[0], "INCR a"), Reply::Int(2));
    assert_eq!(call(&master, "GET a"), bulk("2"));
    assert!(!replicas[0].log().contains("has ended"));
}

#[test]
fn replicas_leave_and_join_again_when_the_master_switches_the_directive_off_and_on() {
    let (master, replicas) = group(1, "");
    assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 0"), status("OK"));
    wait_for(&replicas[0], "ack_group_members", "0");
    assert!(replicas[0].log().contains("has ended: this replica's master does not use it"));
    assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 1"), status("OK"));
    wait_for(&replicas[0], "ack_guarantee", "1");
    assert!(report(&master)[4].contains(&report(&replicas[0])[0]));

    let (dir, port) = kill(master);
    let master = start(dir, port, "--min-replicas-to-ack 0");
    assert!(master.log().contains("has ended: this server was started without it"));
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    wait_until("the replica has synced", || call(&replicas[0], "GET a") == bulk("1"));
}

#[test]
fn server_can_set_the_directive_before_it_becomes_a_replica() {
    let (master, _replicas) = group(1, "");
    let new = start(TempDir::new(), free_port(), "--min-replicas-to-ack 0");
    assert_eq!(call(&new, "CONFIG SET min-replicas-to-ack 1"), status("OK"));
    assert_eq!(call(&new, &format!("REPLICAOF 127.0.0.1 {}", master.port)), status("OK"));
    wait_for(&master, "ack_group_members", "3");
}

#[test]
fn write_that_changes_nothing_waits_for_a_replica() {
    let (master, replicas) = group(1, "");
    for line in ["DEL a", "EVAL return(redis.call(ARGV[1],KEYS[1])) 1 a del", "MULTI\r\nDEL a\r\nEXEC"] {
        assert_eq!(call(&master, "SET b 1"), status("OK"));
        replicas[0].signal(Signal::SIGSTOP);
        assert_eq!(call(&master, "GET b"), bulk("1"));
        let _client = held(&master, line);
        replicas[0].signal(Signal::SIGCONT);
    }
}

#[test]
fn member_rejects_writes_despite_replica_read_only_no() {
    let (_master, replicas) = group(1, "--replica-read-only no");
    assert_error(call(&replicas[0], "SET a 1"), "READONLY");
    assert_eq!(call(&replicas[0], "CONFIG SET min-replicas-to-ack 0"), status("OK"));
    assert_eq!(call(&replicas[0], "SET a 1"), status("OK"));
}

#[test]
#[ignore = "slow"]
fn master_with_a_truncated_aof_has_no_offset() {
    for end in [kill, stop] {
        let options = "--appendonly yes --appendfsync always";
        let (master, _replicas) = group(1, options);
        let aof = master.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
        assert_eq!(call(&master, "SET a 1"), status("OK"));
        let length = fs::metadata(&aof).unwrap().len();
        assert_eq!(call(&master, "SET a 2"), status("OK"));
        let (dir, port) = end(master);
        fs::File::options().write(true).open(aof).unwrap().set_len(length).unwrap();
        let master = start(dir, port, options);
        assert_eq!(report(&master)[5], "-");
        // A clean shutdown does not make the shortened file complete.
        assert_eq!(report(&start(stop(master).0, port, options))[5], "-");
    }
}

#[test]
fn moved_directory_keeps_its_membership_and_offset() {
    let (master, mut replicas) = group(1, "--appendonly yes");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    let replica_options = format!("--appendonly yes --replicaof 127.0.0.1 {}", master.port);
    let before = report(&master);
    let (master_dir, master_port) = stop(master);
    let replica_before = report(&replicas[0]);
    let (dir, port) = stop(replicas.remove(0));
    let replica = start(copy_of(&dir), port, &replica_options);
    let master = start(copy_of(&master_dir), master_port, "--appendonly yes");
    assert_eq!(report(&master)[..5], before[..5]);
    assert_eq!(report(&replica)[..5], replica_before[..5]);
    assert_ne!(report(&replica)[5], "-");
    assert_eq!(elect(&master, "1.1.0"), status("OK"));
    wait_for(&master, "ack_guarantee", "1");
    assert_eq!(call(&master, "INCR a"), Reply::Int(2));

    // A second server from the same directory becomes another member.
    let other_port = free_port();
    fs::rename(dir.join(&format!("ack-group-{port}")), dir.join(&format!("ack-group-{other_port}"))).unwrap();
    let _clone = start(dir, other_port, &replica_options);
    wait_for(&master, "ack_group_members", "3");
}

#[test]
fn fenced_server_answers_during_its_fsync_and_reports_the_promise_afterwards() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let mut command = Command::new(program);
    command.args([
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--repl-diskless-sync-delay",
        "0",
        "--min-replicas-to-ack",
        "1",
    ]);
    let server = Server::on_port(TempDir::new(), &mut command, free_port()).ok().expect("the server starts");
    let _replica = replica_of(&server, "");
    wait_for(&server, "ack_guarantee", "1");
    server.dir().write("hang", "");
    assert_eq!(call(&server, "REPLICAOF FENCE 3.1.0"), status("OK"));
    assert_ne!(report(&server)[1], "3.1.0");
    fs::remove_file(server.dir().join("hang")).unwrap();
    wait_until("the promise", || report(&server)[1] == "3.1.0");

    server.dir().write("fail", "");
    call(&server, "REPLICAOF FENCE 4.1.0");
    wait_for_text(&server, "can't write");
    assert_error(call(&server, "REPLICAOF FENCE 5.1.0"), "ERR min-replicas-to-ack: the group file cannot be written");
    assert_eq!(report(&server)[1], "3.1.0");
}

#[test]
fn fence_needs_no_new_file() {
    let (_master, replicas) = group(1, "");
    fs::create_dir(replicas[0].dir().join(&format!("ack-group-{}.tmp", replicas[0].port))).unwrap();
    fence(&replicas[0], "3.1.0");
}

#[test]
fn only_replica_can_be_replaced_at_its_address() {
    let (master, mut replicas) = group(1, "");
    let (_, port) = kill(replicas.remove(0));
    let replica = start(TempDir::new(), port, &format!("--replicaof 127.0.0.1 {}", master.port));
    wait_for(&replica, "ack_guarantee", "1");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
}

#[test]
fn replica_at_another_address_is_ready_only_after_the_absent_member_is_forgotten() {
    let (master, mut replicas) = group(1, "");
    kill(replicas.remove(0));
    let metrics_port = free_port();
    let replica = replica_of(&master, &format!("--metrics-port {metrics_port}"));
    wait_for_text(&replica, "this replica is not a member of the group yet");
    assert!(readiness(metrics_port).contains("503"));
    wait_for_text(&master, "run REPLICAOF FORGET ABSENT");
    assert_error(call(&replica, "REPLICAOF FORGET ABSENT"), "ERR min-replicas-to-ack: this server is not the elected");
    assert_eq!(call(&master, "REPLICAOF FORGET ABSENT"), status("OK"));
    wait_until("the replica is ready", || readiness(metrics_port).contains("200"));
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    // The change that adds the replica may have begun earlier. Another one then removes the absent member.
    wait_for(&master, "ack_group_members", "2");
}

#[test]
fn replicaof_command_moves_a_replica_to_another_group() {
    let (master, _replicas) = group(1, "");
    let (_other, foreign) = group(1, "");
    assert_eq!(call(&foreign[0], &format!("REPLICAOF 127.0.0.1 {}", master.port)), status("OK"));
    wait_for(&master, "ack_group_members", "3");
}

#[test]
fn only_replica_serves_reads_after_its_election() {
    let (master, replicas) = group(1, "");
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    kill(master);
    assert_eq!(elect(&replicas[0], "1.1.0"), status("OK"));
    assert_eq!(call(&replicas[0], "GET a"), bulk("1"));
    assert_error(call(&replicas[0], "SET a 2"), "NOREPLICAS");
}

/// Starts a sentinel, and waits until it could replace the master.
pub(super) fn sentinel_for(master: &Server) -> Server {
    let sentinel = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 1\n", master.port));
    wait_until("the replicas' INFO", || {
        let replicas = call(&sentinel, "SENTINEL REPLICAS main");
        replicas.list().iter().filter(|replica| field(replica, "master-link-status") == "ok").count() == 2
    });
    sentinel
}

#[test]
#[ignore = "slow"]
fn master_that_cannot_save_is_not_elected_again() {
    let (master, _replicas) = group(2, "--save 3600 1");
    let sentinel = sentinel_for(&master);
    assert_eq!(call(&master, "SET key value"), status("OK"));
    fs::create_dir(master.dir.join("dump.rdb")).unwrap();
    call(&master, "BGSAVE");
    wait_for(&master, "rdb_last_bgsave_status", "err");
    assert_eq!(call(&sentinel, "SENTINEL SET main down-after-milliseconds 2000"), status("OK"));
    wait_until("a failover", || master_port(&sentinel) != master.port);
    assert!(!sentinel.dir().read("sentinel.log").contains("-failover-abort-master-elected"));
}

#[test]
#[ignore = "slow"]
fn sentinel_does_not_prefer_a_stopped_replica_to_a_master_without_an_offset() {
    let options = "--save 3600 1";
    let (master, mut replicas) = group(2, options);
    let sentinel = sentinel_for(&master);
    let replica_options = format!("{options} --replicaof 127.0.0.1 {}", master.port);
    let (stale_dir, stale_port) = stop(replicas.remove(0));
    assert_eq!(call(&master, "SET late 1"), status("OK"));
    assert_eq!(call(&master, "SAVE"), status("OK"));
    kill(replicas.remove(0));
    let (dir, port) = kill(master);
    let master = start(dir, port, options);
    let stale = start(stale_dir, stale_port, &replica_options);
    let advice = || call(&sentinel, "SENTINEL DOCTOR main").text();
    wait_until("the advice", || advice().contains("It is unknown which of these servers"));

    // Without any data, the master is not named either.
    drop(stale);
    let _empty = start(TempDir::new(), kill(master).1, options);
    wait_until("the other advice", || advice().contains("Start the missing servers. If"));
}

#[test]
fn copies_of_one_directory_that_connect_together_become_two_members() {
    let (master, mut replicas) = group(1, "--appendonly yes");
    let options = format!("--appendonly yes --replicaof 127.0.0.1 {}", master.port);
    let (dir, port) = stop(replicas.remove(0));
    let (copy, copy_port) = (copy_of(&dir), free_port());
    fs::rename(copy.join(&format!("ack-group-{port}")), copy.join(&format!("ack-group-{copy_port}"))).unwrap();
    master.signal(Signal::SIGSTOP);
    let replicas = [start(dir, port, &options), start(copy, copy_port, &options)];
    wait_until("both connections", || {
        replicas.iter().all(|it| it.dir().read("stdout").contains("Non blocking connect"))
    });
    master.signal(Signal::SIGCONT);
    wait_for(&master, "ack_group_members", "3");
}

#[test]
fn backup_with_its_own_shutdown_record_has_no_offset() {
    let (master, mut replicas) = group(1, "--appendonly yes");
    let options = format!("--appendonly yes --replicaof 127.0.0.1 {}", master.port);
    let (dir, port) = stop(replicas.remove(0));
    let backup = copy_of(&dir);
    let replica = start(dir, port, &options);
    wait_until("a later write", || call(&master, "SET late 1") == status("OK"));
    let (dir, port) = stop(replica);
    kill(master);
    let name = format!("ack-group-{port}");
    fs::copy(dir.join(&name), backup.join(&name)).unwrap();
    assert_eq!(report(&start(backup, port, &options))[5], "-");
}

#[test]
fn aof_that_contradicts_only_the_shutdown_record_has_no_offset() {
    let options = "--appendonly yes --aof-checksum no";
    let (master, _replicas) = group(1, options);
    assert_eq!(call(&master, "SET a 1"), status("OK"));
    let (dir, port) = stop(master);
    fs::write(dir.join("appendonlydir/appendonly.aof.1.incr.aof"), "").unwrap();
    assert_eq!(report(&start(dir, port, options))[5], "-");
}

#[test]
fn replica_of_a_replica_is_not_ready() {
    let (_master, replicas) = group(1, "");
    let metrics_port = free_port();
    let chained = replica_of(&replicas[0], &format!("--metrics-port {metrics_port}"));
    wait_for(&chained, "master_link_status", "up");
    assert!(readiness(metrics_port).contains("503"));
}

/// Waits until a master acknowledges a write, and checks that its replica then has the key `late`.
#[track_caller]
fn assert_late_write_is_kept(master: &Server, replica: &Server) {
    wait_until("a write", || call(master, "SET b 1") == status("OK"));
    wait_until("the replica has synced", || call(replica, "GET b") == bulk("1"));
    assert_eq!(call(replica, "GET late"), bulk("1"));
}

#[test]
#[ignore = "slow"]
fn master_keeps_the_writes_that_it_accepted_without_the_directive() {
    for starts_without_it in [false, true] {
        let options = "--appendonly yes";
        let (mut master, mut replicas) = group(1, options);
        let (replica_dir, replica_port) = stop(replicas.remove(0));
        if starts_without_it {
            let (dir, port) = stop(master);
            master = start(dir, port, "--appendonly yes --min-replicas-to-ack 0");
        }
        assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 0"), status("OK"));
        assert_eq!(call(&master, "SET late 1"), status("OK"));
        let (dir, port) = stop(master);
        let master = start(dir, port, options);
        assert_eq!(call(&master, "GET late"), bulk("1"));
        assert_error(call(&master, "SET a 1"), "NOREPLICAS");
        let replica = start(replica_dir, replica_port, &format!("{options} --replicaof 127.0.0.1 {port}"));
        assert_late_write_is_kept(&master, &replica);
    }
}

#[test]
fn forced_master_continues_after_a_restart() {
    let options = "--appendonly yes";
    let (master, mut replicas) = group(1, options);
    let (old_dir, old_port) = stop(master);
    assert_eq!(call(&replicas[0], "REPLICAOF NO ONE"), status("OK"));
    let (dir, port) = stop(replicas.remove(0));
    let master = start(dir, port, options);
    // It may have been replaced while it was down.
    assert_error(call(&master, "SET late 1"), "NOREPLICAS");
    wait_for_text(&master, "REPLICAOF NO ONE resumes writes");
    assert_eq!(call(&master, "REPLICAOF NO ONE"), status("OK"));
    assert_eq!(call(&master, "SET late 1"), status("OK"));
    let (dir, port) = kill(master);
    let master = start(dir, port, options);
    let replica = start(old_dir, old_port, &format!("{options} --replicaof 127.0.0.1 {port}"));
    assert_late_write_is_kept(&master, &replica);
}

#[test]
fn master_without_members_continues_only_from_the_snapshot_of_its_shutdown() {
    for (switches_off, saves) in [(false, false), (false, true), (true, false), (true, true)] {
        let master = start(TempDir::new(), free_port(), "");
        assert_eq!(call(&master, "REPLICAOF NO ONE"), status("OK"));
        if switches_off {
            assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 0"), status("OK"));
        }
        assert_eq!(call(&master, "SAVE"), status("OK"));
        assert_eq!(call(&master, "SET late 1"), status("OK"));
        if saves {
            assert_eq!(master.client().call(&["CONFIG", "SET", "save", "3600 1"]), status("OK"));
        }
        let (dir, port) = stop(master);
        let master = start(dir, port, "");
        if saves {
            assert_eq!(call(&master, "GET late"), bulk("1"));
        } else {
            assert_error(call(&master, "GET late"), "MASTERDOWN");
            assert_eq!(report(&master)[1], "0.0.0");
        }
    }
}

#[test]
fn master_without_the_directive_removes_its_group_file_when_it_becomes_a_replica() {
    let (master, replicas) = group(1, "");
    let file = master.dir().join(&format!("ack-group-{}", master.port));
    assert_eq!(call(&master, "CONFIG SET min-replicas-to-ack 0"), status("OK"));
    assert!(file.exists());
    assert_eq!(call(&master, &format!("REPLICAOF 127.0.0.1 {}", replicas[0].port)), status("OK"));
    assert!(!file.exists());
}

#[test]
fn replica_warns_when_priority_zero_ends_its_membership() {
    let (_master, replicas) = group(1, "");
    assert_eq!(call(&replicas[0], "CONFIG SET replica-priority 0"), status("OK"));
    assert!(replicas[0].log().contains("the failure of either stops writes"));
}

#[test]
fn lone_master_does_not_resume_from_an_aof_that_ended_before_its_term() {
    for step in ["REPLICAOF NO ONE", "CONFIG SET min-replicas-to-ack 0"] {
        let (master, mut replicas) = group(1, "--appendonly yes");
        for server in [&master, &replicas[0]] {
            assert_eq!(call(server, "CONFIG SET appendonly no"), status("OK"));
        }
        assert_eq!(call(&master, "SET guaranteed 1"), status("OK"));
        let lone = if step == "REPLICAOF NO ONE" { replicas.remove(0) } else { master };
        assert_eq!(call(&lone, step), status("OK"));
        let (dir, port) = stop(lone);
        let lone = start(dir, port, "--appendonly yes");
        assert_error(call(&lone, "GET guaranteed"), "MASTERDOWN");
    }
}

#[test]
fn replica_that_is_promoted_without_the_directive_keeps_its_writes() {
    let options = "--appendonly yes";
    let (master, mut replicas) = group(1, options);
    let (old_dir, old_port) = stop(master);
    for line in ["CONFIG SET min-replicas-to-ack 0", "REPLICAOF NO ONE", "SET late 1"] {
        assert_eq!(call(&replicas[0], line), status("OK"));
    }
    let (dir, port) = stop(replicas.remove(0));
    let master = start(dir, port, options);
    let replica = start(old_dir, old_port, &format!("{options} --replicaof 127.0.0.1 {port}"));
    assert_late_write_is_kept(&master, &replica);
}

#[test]
fn idle_master_takes_back_the_replicas_that_were_detached_from_it() {
    let (master, replicas) = group(2, "--repl-ping-replica-period 3600");
    assert_eq!(call(&replicas[0], "REPLICAOF NO ONE"), status("OK"));
    wait_for_text(&master, "ack_group_progress");
    assert_eq!(call(&replicas[1], &format!("REPLICAOF 127.0.0.1 {}", replicas[0].port)), status("OK"));
    wait_until("the copy's group", || report(&replicas[1])[7] == report(&replicas[0])[7]);
    assert_eq!(call(&replicas[1], &format!("REPLICAOF 127.0.0.1 {}", master.port)), status("OK"));
    assert_eq!(call(&replicas[0], &format!("REPLICAOF 127.0.0.1 {}", master.port)), status("OK"));
    wait_until("a write", || call(&master, "SET a 1") == status("OK"));
}
