//! The write lease that sentinels grant to a master is on by default, and does not block writes once those sentinels
//! are gone.

use std::fs;
use std::process::Command;

use super::fixture::*;
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Server, TempDir, binary, free_port, status, wait_until};
use crate::sentinel::basics::{field, info_has_line};

/// Runs for six to seven seconds. Its write keeps the sentinels from killing it.
const LONG_SCRIPT: &str = "redis.call('SET', 'key', 1) local stop = redis.call('TIME')[1] + 7 \
                           while tonumber(redis.call('TIME')[1]) < stop do end return redis.status_reply('OK')";

fn lease_file(port: u16) -> String {
    format!("sentinel-lease-{port}")
}

#[test]
fn default_master_restarts_without_sentinels_and_replicas() {
    let mut group = Group::start(false, NEVER);
    group.sentinels.clear();
    group.servers.truncate(1);
    let directory = group.kill(group.first);
    assert!(!directory.read(&lease_file(group.first)).contains("inode"), "the previous release would wait a minute");
    let master = data_server(directory, group.first, "");
    assert!(accepts_write(group.first) && !master.dir.join(&lease_file(group.first)).exists());
}

#[test]
fn default_sentinel_causes_no_errors_on_redis_servers() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let start = |args: &str| {
        let mut command = Command::new(&redis);
        command.args(["--save", "", "--repl-diskless-sync-delay", "0"]).args(args.split_whitespace());
        Server::on_port(TempDir::new(), &mut command, free_port()).unwrap_or_else(|(_, it)| panic!("{}", it.output))
    };
    let master = start("");
    let replica = start(&replicaof(master.port));
    wait_for_info(replica.port, "master_link_status:up");
    let lines = format!("sentinel monitor main 127.0.0.1 {} 1\n", master.port);
    let sentinel = start_sentinel(&binary(), TempDir::new(), &lines, free_port());
    wait_for_diagnosis(&sentinel, "would succeed");
    for server in [&master, &replica] {
        let stats = || server.client().call(&["INFO", "commandstats", "errorstats"]).text();
        wait_until("a hello message", || stats().contains("cmdstat_publish"));
        assert!(!stats().contains("cmdstat_failover") && !stats().contains("errorstat_"), "{}", stats());
    }
    let lease = field(&sentinel.client().call(&["SENTINEL", "MASTER", "main"]), "lease");
    assert_eq!(lease, "off: the master does not support 'lease auto'");
}

#[test]
fn default_lease_gives_way_to_durable_writes() {
    let group = Group::start(false, NEVER);
    for server in &group.servers {
        assert_eq!(server.client().call(&["CONFIG", "SET", "min-replicas-to-ack", "1"]), status("OK"));
    }
    wait_for_info(group.first, "sentinel_lease:off");
    let info = group.servers[0].client().call(&["INFO", "replication"]).text();
    assert!(info.contains("offers no lease"), "{info}");
}

#[test]
fn sentinel_reports_a_master_that_lacks_its_lease() {
    let mut group = Group::start(false, 3_000);
    group.sentinels.truncate(1);
    wait_for_diagnosis(&group.sentinels[0], "run 'FAILOVER LEASE OFF' on the master");
    let lease = field(&group.sentinels[0].client().call(&["SENTINEL", "MASTER", "main"]), "lease");
    assert_eq!(lease, "awaited: too few sentinels grant it");
}

#[test]
#[ignore = "slow"]
fn default_master_without_replicas_accepts_writes_right_after_a_long_script() {
    let mut group = Group::servers(1, "").monitored(false, [3_000; 3]);
    group.servers.truncate(1);
    let mut client = group.servers[0].client();
    assert_eq!(client.call(&["CONFIG", "SET", "busy-reply-threshold", "100"]), status("OK"));
    assert_eq!(client.call(&["EVAL", LONG_SCRIPT, "0"]), status("OK"));
    assert_eq!(client.call(&["SET", "key", "2"]), status("OK"));
}

#[test]
#[ignore = "slow"]
fn script_that_outlasts_the_lease_is_not_acknowledged() {
    let mut group = Group::servers(1, "").monitored(true, [3_000; 3]);
    group.servers.truncate(1);
    let (mut writer, mut observer) = (group.servers[0].client(), group.servers[0].client());
    assert_eq!(writer.call(&["CONFIG", "SET", "busy-reply-threshold", "100"]), status("OK"));
    let script = std::thread::spawn(move || writer.try_call(&[&["EVAL", LONG_SCRIPT, "0"]]));
    wait_until("the script", || observer.call(&["PING"]) != status("PONG"));
    group.sentinels.clear();
    assert_eq!(script.join().unwrap(), None);
}

#[test]
fn master_with_lease_no_accepts_writes_without_sentinels_and_replicas() {
    let mut group = Group::start(false, NEVER);
    assert_eq!(group.sentinels[0].client().call(&["SENTINEL", "SET", "main", "lease", "no"]), status("OK"));
    wait_for_info(group.first, "sentinel_lease:off");
    group.sentinels.clear();
    group.servers.truncate(1);
    assert!(accepts_write(group.first));
    let directory = group.kill(group.first);
    assert!(!directory.join(&lease_file(group.first)).exists());
    assert!(accepts_write(data_server(directory, group.first, "").port));
}

#[test]
fn lease_file_of_the_first_release_is_removed_unless_a_sentinel_offers_a_lease() {
    const TEXT: &str =
        "This master takes writes with a lease of its sentinels, also after a restart.\nreplicas 127.0.0.1:1 end\n";
    let (directory, port) = (TempDir::new(), free_port());
    directory.write(&lease_file(port), TEXT);
    let server = data_server(directory, port, "");
    assert!(accepts_write(port));
    assert!(!server.dir.join(&lease_file(port)).exists());
}

#[test]
fn lease_file_in_a_copied_directory_does_not_block_writes() {
    let mut group = Group::start(true, NEVER);
    let (copy, name) = (TempDir::new(), lease_file(group.first));
    fs::copy(group.servers[0].dir.join(&name), copy.join(&name)).unwrap();
    group.sentinels.clear();
    group.servers.truncate(1);
    let original = data_server(group.kill(group.first), group.first, "");
    wait_for_info(group.first, "sentinel_lease:lost");
    drop(original);
    assert!(accepts_write(data_server(copy, group.first, "").port));
}

#[test]
#[ignore = "slow"]
fn lease_ends_under_sentinels_that_do_not_grant_it() {
    for (program, option) in [(Some(binary()), "sentinel lease main no\n"), (redis7_binary("redis-server"), "")] {
        let Some(program) = program else { continue };
        let mut group = Group::start(true, NEVER);
        let lines = group.sentinel_lines(NEVER).replace("sentinel lease main yes\n", option);
        group.sentinels.clear();
        group.servers.truncate(1);
        let _replacement = start_sentinel(&program, TempDir::new(), &lines, free_port());
        wait_for_info(group.first, "sentinel_lease:off");
        assert!(accepts_write(group.first) && !group.servers[0].dir.join(&lease_file(group.first)).exists());
    }
}

#[test]
fn default_lease_is_off_while_the_user_of_the_sentinels_lacks_failover() {
    const USER: &str = "ACL SETUSER watch on >secret allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite \
                        +role +publish +info +client|setname +client|kill +script|kill";
    let mut group = Group::start(false, NEVER);
    for server in &group.servers {
        assert_eq!(server.client().call(&USER.split(' ').collect::<Vec<_>>()), status("OK"));
    }
    for sentinel in &group.sentinels {
        let request = ["SENTINEL", "SET", "main", "auth-user", "watch", "auth-pass", "secret"];
        assert_eq!(sentinel.client().call(&request), status("OK"));
    }
    group.servers.truncate(2);
    wait_for_info(group.first, "sentinel_lease:off");
    assert!(accepts_write(group.first));
    assert_eq!(group.servers[0].client().call(&["ACL", "SETUSER", "watch", "+failover"]), status("OK"));
    wait_for_info(group.first, "sentinel_lease:held");
}

#[test]
fn lease_ends_when_the_group_is_scaled_down_to_one() {
    let mut group = Group::start(true, NEVER);
    group.sentinels.drain(1..).for_each(|mut sentinel| _ = sentinel.stop());
    group.servers.truncate(1);
    wait_for_info(group.first, "sentinel_lease:off");
    group.sentinels.clear();
    let _master = data_server(group.kill(group.first), group.first, "");
    let _sentinel = start_sentinel(&binary(), TempDir::new(), &group.sentinel_lines(NEVER), free_port());
    assert!(accepts_write(group.first));
}

#[test]
fn lease_is_on_time_with_different_timeouts() {
    let mut group = Group::servers(2, "").monitored(true, [NEVER, NEVER, NEVER * 10]);
    group.servers.truncate(2);
    wait_for_info(group.first, "connected_slaves:1");
    assert!(accepts_write(group.first));
}

#[test]
fn sentinels_that_are_replaced_in_turn_grant_at_once() {
    let mut group = Group::start(true, NEVER);
    group.servers.truncate(2);
    for _ in 0..3 {
        let mut old = group.sentinels.remove(0);
        old.stop();
        let new = start_sentinel(&binary(), TempDir::new(), &group.sentinel_lines(NEVER), old.port);
        let granted = format!("{}+", new.client().call(&["SENTINEL", "MYID"]).text());
        let grantors = || group.servers[0].client().call(&["FAILOVER", "LEASE", "unknown"]).list()[2].text();
        wait_until("the new sentinel's grant", || grantors().contains(&granted));
        group.sentinels.push(new);
    }
    assert!(accepts_write(group.first) && info_has_line(group.first, "sentinel_lease:off") == Some(false));
}

/// A backup client that sent SYNC is a replica with port 0, which the sentinels ignore. The real replica announces a name
/// that resolves to 127.0.0.3, which is not the source address of its replication link.
#[test]
fn replicas_cover_an_expired_lease_despite_a_backup_client_and_announced_names() {
    let group = Group::servers(1, "--replica-announce-ip 127.3");
    let mut backup = group.servers[0].client();
    backup.send(&["SYNC"]);
    wait_for_info(group.first, "connected_slaves:2");
    let mut group = group.monitored(true, [3_000; 3]);
    assert_eq!(group.sentinels[0].client().call(&["SENTINEL", "REPLICAS", "main"]).list().len(), 1);
    drop(backup);
    group.sentinels.truncate(1);
    wait_for_info(group.first, "sentinel_lease:replicas");
    wait_until("a write", || accepts_write(group.first));
}
