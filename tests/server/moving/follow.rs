//! `redis-cli --migrate-from --follow` cuts over only on request, outlasts ordinary events on both sides, and does not
//! disturb the clients of the source.

use std::assert_matches;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::fixtures::nodes::Cluster;
use crate::harness::running::ProcessOutput;
use crate::harness::{Client, Reply, Server, binary, bulk, status, wait_until};
use crate::moving::compare_tool::run;
use crate::moving::migration_tool::{Waiting, assert_says, command, migrate, start};

const PROMPT: &str = "Type 'cutover'";

pub fn follow(target: u16, source: u16, options: &[&str]) -> Waiting {
    let following = Waiting::spawn(command(target, source, options).arg("--follow"));
    following.wait_for(PROMPT, 1);
    following
}

#[track_caller]
pub fn cut_over(following: Waiting) -> ProcessOutput {
    let output = following.end_with("cutover\n");
    assert_says(&output, 0, "The migration is complete");
    output
}

/// Starts a target that cannot become a replica, so that it is copied by stream.
fn start_stream_target() -> Server {
    Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\nrename-command REPLICAOF \"\"\n")
}

fn start_replica(master: &Server) -> Server {
    let replica = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", master.port));
    wait_until("the replica", || replica.client().info("master_link_status") == "up");
    replica
}

/// Writes 200 kB to each of `count` keys, and waits each time until the migration has received it.
fn write_large_values(source: &mut Client, count: usize) {
    let value = "x".repeat(200_000);
    for key in 0..count {
        source.call(&["SET", &key.to_string(), &value]);
        assert_eq!(source.call(&["WAIT", "1", "0"]), Reply::Int(1));
    }
}

#[test]
fn follow_copies_once_and_cuts_over_at_the_word() {
    for (target, options, method) in [
        (start(), &[][..], "by replication"),
        (start_stream_target(), &[], "by stream"),
        (start(), &["--no-psync"], "by scan"),
    ] {
        let source = start();
        let mut following = follow(target.port, source.port, options);
        following.send("yes\n");
        following.wait_for(PROMPT, 2);
        run(&mut source.client(), "SET late 1", "");
        wait_until("the write", || target.client().call(&["GET", "late"]) == bulk("1"));
        let output = cut_over(following);
        [method, "Lag: ", "Expected pause: "].iter().for_each(|text| assert_says(&output, 0, text));
        assert_eq!(output.out.matches("Copying").count(), 1, "{output:?}");
        assert_matches!(source.client().call(&["INCR", "late"]), Reply::Error(_));
        assert_eq!(target.client().call(&["INCR", "late"]), Reply::Int(2));
    }
}

#[test]
fn follow_does_not_cut_over_at_the_end_of_input_or_a_hangup() {
    let source = start();
    for input in ["", "cutover", "no cutover\n"] {
        let target = start();
        assert_says(&follow(target.port, source.port, &[]).end_with(input), 1, "No cutover took place");
    }
    let target = start();
    let following = follow(target.port, source.port, &[]);
    following.signal(Signal::SIGHUP);
    assert_ne!(following.end_with("").code, Some(0));
    assert_says(&migrate(target.port, source.port, &["--follow", "--cutover"]), 1, "mutually exclusive");
    assert_eq!(source.client().call(&["SET", "late", "1"]), status("OK"));
}

#[test]
fn follow_goes_on_after_a_refused_cutover() {
    let (source, target) = (start(), start_stream_target());
    let mut following = follow(target.port, source.port, &[]);
    run(&mut source.client(), "CLIENT PAUSE 600000 WRITE", "");
    following.send("cutover\n");
    following.wait_for(PROMPT, 2);
    run(&mut source.client(), "CLIENT UNPAUSE", "");
    assert_says(&cut_over(following), 0, "already paused");
    assert_eq!(source.client().info("sync_full"), "1");
}

#[test]
#[ignore = "slow"]
fn follow_shows_no_lag_while_either_side_is_silent() {
    let (source, target) = (start(), start_stream_target());
    let following = follow(target.port, source.port, &[]);
    for (silences, server) in [(1, &target), (2, &source)] {
        following.wait_for("Expected pause: ", silences);
        server.signal(Signal::SIGSTOP);
        following.wait_for("Lag: unknown", silences);
        server.signal(Signal::SIGCONT);
    }
    following.wait_for("Expected pause: ", 3);
    cut_over(following);
}

#[test]
fn cutover_waits_for_the_replica_that_the_target_requires() {
    for (options, method) in [(&[][..], "by replication"), (&["--no-psync"], "by scan")] {
        let (source, target) = (start(), start());
        let replica = start_replica(&target);
        run(&mut source.client(), "SET key 1", "");
        run(&mut target.client(), "CONFIG SET min-replicas-to-write 1", "");
        // After this rehearsal, each method must promote the target.
        assert_says(&migrate(target.port, source.port, &[]), 0, "keeps following");
        wait_until("the replica", || replica.client().call(&["GET", "key"]) == bulk("1"));
        wait_until("its link", || target.client().info("min_slaves_good_slaves") == "1");
        assert_says(&cut_over(follow(target.port, source.port, options)), 0, method);
        let mut client = target.client();
        assert_eq!(client.call(&["INCR", "key"]), Reply::Int(2));
        assert_eq!(client.call(&["FUNCTION", "LIST"]).list(), []);
        assert_eq!(client.config("min-replicas-to-write"), "1");
    }
}

#[test]
#[ignore = "slow"]
fn cutover_names_the_required_replica_that_does_not_reconnect() {
    let (source, target) = (start(), start());
    let replica = start_replica(&target);
    run(&mut source.client(), "SET key 1", "");
    run(&mut target.client(), "CONFIG SET min-replicas-to-write 1", "");
    let mut following = follow(target.port, source.port, &[]);
    wait_until("the replica", || replica.client().call(&["GET", "key"]) == bulk("1"));
    wait_until("its link", || target.client().info("min_slaves_good_slaves") == "1");
    // The replica uses this password only when it connects again.
    run(&mut replica.client(), "CONFIG SET masterauth wrong", "");
    following.send("cutover\n");
    following.wait_for("have not reconnected", 1);
    assert_eq!(source.client().call(&["INCR", "key"]), Reply::Int(2));
}

#[test]
fn target_with_min_replicas_to_ack_is_copied_together_with_its_replica() {
    let (source, target) = (start(), start());
    let replica = start_replica(&target);
    for server in [&replica, &target] {
        run(&mut server.client(), "CONFIG SET min-replicas-to-ack 1", "");
    }
    wait_until("the group", || target.client().info("ack_guarantee") == "1");
    run(&mut source.client(), "SET key 1", "");
    let following = follow(target.port, source.port, &[]);
    wait_until("the replica", || replica.client().call(&["GET", "key"]) == bulk("1"));
    cut_over(following);
    assert_eq!(target.client().call(&["INCR", "key"]), Reply::Int(2));
}

#[test]
fn cutover_is_refused_while_the_target_lacks_a_required_replica() {
    for target in [start(), start_stream_target()] {
        let source = start();
        run(&mut source.client(), "SET key 1", "");
        let mut following = follow(target.port, source.port, &[]);
        run(&mut target.client(), "CONFIG SET min-replicas-to-write 1", "");
        following.send("cutover\n");
        following.wait_for("is 1, but it has 0 good replicas", 1);
        following.wait_for(PROMPT, 2);
        run(&mut target.client(), "CONFIG SET min-replicas-to-write 0", "");
        assert_eq!(source.client().call(&["INCR", "key"]), Reply::Int(2));
        cut_over(following);
        assert_eq!(target.client().call(&["GET", "key"]), bulk("2"));
    }
}

#[test]
fn stream_acknowledges_no_more_than_the_slowest_replica() {
    let (source, target) = (start(), start_stream_target());
    let _following = follow(target.port, source.port, &[]);
    let mut client = source.client();
    let mut write_and_wait = |count: &str, timeout: &str| {
        client.call(&["INCR", "lock"]);
        client.call(&["WAIT", count, timeout])
    };
    assert_eq!(write_and_wait("1", "0"), Reply::Int(1), "a master without replicas");
    let replica = start_replica(&source);
    assert_eq!(write_and_wait("2", "0"), Reply::Int(2));
    replica.signal(Signal::SIGSTOP);
    assert_eq!(write_and_wait("1", "500"), Reply::Int(0));
    replica.signal(Signal::SIGCONT);
    assert_eq!(write_and_wait("2", "0"), Reply::Int(2));
    // The migration comes first in the master's list, but must not be chosen.
    run(&mut client, "FAILOVER", "");
    wait_until("the failover", || replica.client().info("role") == "master");
}

#[test]
fn command_that_changes_nothing_is_not_a_write_to_the_target() {
    let (source, target) = (start(), start_stream_target());
    run(&mut source.client(), "SET key 1; PFADD visitors a", "");
    let idle_commands = "DEL absent; SETNX key 2; LPOP absent; PFCOUNT visitors; CONFIG RESETSTAT";
    assert_says(&migrate(target.port, source.port, &[]), 0, "Differences: 0.");
    run(&mut target.client(), idle_commands, "");
    let following = follow(target.port, source.port, &[]);
    run(&mut target.client(), idle_commands, "");
    cut_over(following);
}

#[test]
fn other_writer_ends_the_move_before_any_cutover() {
    let writes: [&[&str]; 5] = [
        &["SET", "key", "2"],
        &["FLUSHALL"],
        &["SWAPDB", "0", "1"],
        &["EVAL", "redis.call('del', 'key')", "0"],
        &["BLPOP", "jobs", "0"],
    ];
    for write in writes {
        let (source, target) = (start(), start_stream_target());
        run(&mut source.client(), "SET key 1", "");
        let following = follow(target.port, source.port, &[]);
        let mut writer = target.client();
        writer.send(write);
        run(&mut source.client(), "RPUSH jobs 1", "");
        assert_says(&following.wait_for_exit(), 1, "Another client has written");
    }
}

#[test]
fn other_writer_is_noticed_while_the_source_is_unreachable() {
    let (source, target) = (start(), start_stream_target());
    let following = follow(target.port, source.port, &[]);
    source.signal(Signal::SIGKILL);
    following.wait_for("Cannot connect to the source", 1);
    run(&mut target.client(), "SET mine 1", "");
    assert_says(&following.wait_for_exit(), 1, "Another client has written");
}

#[test]
#[ignore = "slow"]
fn cutover_is_refused_until_the_replica_of_the_target_has_the_copy() {
    let (source, target) = (start(), start_stream_target());
    let replica = start_replica(&target);
    let mut following = follow(target.port, source.port, &[]);
    replica.signal(Signal::SIGSTOP);
    run(&mut source.client(), "SET key 1", "");
    following.send("cutover\n");
    following.wait_for(&format!("lack part of the copy: 127.0.0.1:{}", replica.port), 1);
    assert_eq!(source.client().call(&["INCR", "key"]), Reply::Int(2));
    replica.signal(Signal::SIGCONT);
    wait_until("the replica", || replica.client().call(&["GET", "key"]) == bulk("2"));
    cut_over(following);
}

#[test]
#[ignore = "slow"]
fn cutover_is_refused_if_a_replica_of_the_target_is_gone() {
    let source = start();
    let mut target = Cluster::form(vec![binary(); 2], 1);
    target.0[1].kill();
    let output = migrate(target[0].port, source.port, &["--cutover"]);
    assert_says(&output, 1, &format!("may lack the copy: 127.0.0.1:{}", target[1].port));
    assert_says(&output, 1, "add: --accept target-replicas\n");
    assert_eq!(source.client().call(&["SET", "key", "1"]), status("OK"));
    assert_says(&migrate(target[0].port, source.port, &["--cutover", "--accept", "target-replicas"]), 0, "is complete");
}

#[test]
#[ignore = "slow"]
fn stalled_replica_of_the_target_overflows_no_buffer_on_either_side() {
    let (source, target) = (start(), start_stream_target());
    let replica = start_replica(&target);
    for server in [&source, &target] {
        let reply = server.client().call(&["CONFIG", "SET", "client-output-buffer-limit", "replica 4mb 0 0"]);
        assert_eq!(reply, status("OK"));
    }
    let following = follow(target.port, source.port, &[]);
    replica.signal(Signal::SIGSTOP);
    write_large_values(&mut source.client(), 200);
    replica.signal(Signal::SIGCONT);
    wait_until("the replica", || replica.client().call(&["DBSIZE"]) == Reply::Int(200));
    cut_over(following);
    for server in [&source, &target] {
        assert_eq!(server.client().info("client_output_buffer_limit_disconnections"), "0");
    }
}

#[test]
#[ignore = "slow"]
fn stream_that_cannot_be_spooled_is_not_requested_again() {
    let (source, target) = (start(), start_stream_target());
    let mut client = source.client();
    let following = Waiting::spawn(command(target.port, source.port, &["--follow"]).env("TMPDIR", "/dev/null"));
    following.wait_for(PROMPT, 1);
    target.signal(Signal::SIGSTOP);
    let value = "x".repeat(500_000);
    wait_until("the migration to stop reading", || {
        client.call(&["SET", "key", &value]);
        client.call(&["WAIT", "1", "3000"]) == Reply::Int(0)
    });
    run(&mut client, "CLIENT KILL TYPE replica", "");
    target.signal(Signal::SIGCONT);
    following.wait_for(PROMPT, 2);
    assert_says(&cut_over(following), 0, "Set TMPDIR");
    assert_eq!(client.info("sync_full"), "1");
}

#[test]
#[ignore = "slow"]
fn follow_survives_failovers_and_a_resharding_of_the_target() {
    let source = start();
    let mut target = Cluster::with_timeout(vec![binary(); 4], 2, Duration::from_secs(5));
    (0..50).for_each(|key| run(&mut source.client(), "SET @ 1", &key.to_string()));
    let following = follow(target[0].port, source.port, &[]);
    target[2].call_ok(&["CLUSTER", "FAILOVER"]);
    following.wait_for(PROMPT, 2);
    target[2].call_ok(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "4000", "NODE", &target[1].id()]);
    following.wait_for(PROMPT, 3);
    target.0[1].kill();
    wait_until("the failover", || target[3].is_master());
    target.0[1].start();
    following.wait_for(PROMPT, 4);
    cut_over(following);
    let keys = |node: usize| target[node].call(&["KEYS", "*"]).list().len();
    assert_eq!(keys(2) + keys(3), 50);
}

#[test]
#[ignore = "slow"]
fn write_of_another_client_is_not_hidden_by_a_failover_of_the_target() {
    let (source, target) = (start(), Cluster::form(vec![binary(); 2], 1));
    let following = follow(target[0].port, source.port, &[]);
    following.signal(Signal::SIGSTOP);
    target[0].call_ok(&["SET", "mine", "1"]);
    target[1].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the failover", || target[0].is_replica_of(&target[1]));
    following.signal(Signal::SIGCONT);
    assert_says(&following.wait_for_exit(), 1, "Another client has written");
    assert_eq!(target[1].call(&["GET", "mine"]), bulk("1"));
}

#[test]
fn cutover_that_completes_after_a_signal_exits_with_0() {
    for signal in [Signal::SIGHUP, Signal::SIGTERM] {
        let (source, target) = (start(), start_stream_target());
        let mut following = follow(target.port, source.port, &[]);
        // This holds the cutover after its commit, where it removes the marker.
        run(&mut target.client(), "CLIENT PAUSE 600000 WRITE", "");
        following.send("cutover\n");
        wait_until("the commit", || source.client().config("min-replicas-to-write") == "1000000");
        following.signal(signal);
        run(&mut target.client(), "CLIENT UNPAUSE", "");
        assert_says(&following.wait_for_exit(), 0, "The migration is complete");
    }
}

#[test]
fn missing_password_names_the_option_of_its_side() {
    let (open, protected) = (start(), start());
    run(&mut protected.client(), "CONFIG SET requirepass secret", "");
    assert_says(&migrate(open.port, protected.port, &[]), 1, "--source-askpass or REDISCLI_SOURCE_AUTH");
    assert_says(&migrate(protected.port, open.port, &[]), 1, " --askpass or REDISCLI_AUTH");
}
