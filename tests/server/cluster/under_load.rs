//! Clusters of real processes under write load: formation, failover, slot migration and restarts.
//!
//! Covers only what needs real processes; the unit tests of the cluster core cover its decisions. Some tests mix in
//! Redis 7.0.15 nodes.

use crate::fixtures::nodes::{Cluster, DEFAULT_NODE_TIMEOUT, NODE_TIMEOUT, Node};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{
    Client, Reply, Server, TempDir, binary, bulk, cluster_ports, error, free_port, status, wait_for, wait_until,
};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

impl Cluster {
    /// Returns a cluster-aware client.
    fn cluster_client(&self) -> ClusterClient {
        let ports: Vec<u16> = self.0.iter().map(|node| node.port).collect();
        ClusterClient { current_port: ports[0], ports, links: BTreeMap::new() }
    }
}

/// A cluster-aware client that follows redirections and tries the next node when one is unreachable.
struct ClusterClient {
    ports: Vec<u16>,
    current_port: u16,
    links: BTreeMap<u16, Client>,
}

impl ClusterClient {
    /// Sends a command, follows MOVED and ASK, and returns the final reply. Returns `None` if there was no reply.
    fn call(&mut self, args: &[&str]) -> Option<Reply> {
        let mut ask_target = None;
        loop {
            let port = ask_target.unwrap_or(self.current_port);
            let Some(reply) = self.call_at(port, ask_target.is_some(), args) else {
                self.links.remove(&port);
                let next = self.ports.iter().position(|known| *known == self.current_port).unwrap() + 1;
                self.current_port = self.ports[next % self.ports.len()];
                return None;
            };
            let Reply::Error(text) = &reply else { return Some(reply) };
            let target = || text.rsplit(':').next().unwrap().parse().unwrap();
            match text.split(' ').next() {
                Some("MOVED") => (self.current_port, ask_target) = (target(), None),
                Some("ASK") => ask_target = Some(target()),
                _ => return Some(reply),
            }
        }
    }

    fn call_at(&mut self, port: u16, asking: bool, args: &[&str]) -> Option<Reply> {
        let link = match self.links.entry(port) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => free.insert(Client::try_connect(port, DEFAULT_NODE_TIMEOUT)?),
        };
        let requests: &[&[&str]] = if asking { &[&["ASKING"], args] } else { &[args] };
        link.try_call(requests)
    }
}

/// The outcome of the writes of a background writer (`Load`).
#[derive(Default)]
struct WriteResults {
    /// Writes that were acknowledged with OK.
    acknowledged: Vec<u32>,
    /// Acknowledged writes that WAIT also confirmed on a replica.
    replicated: Vec<u32>,
    /// Send time of the last acknowledged write.
    last: Option<Instant>,
    errors: Vec<String>,
}

/// A background client that writes the keys `{tag}0`, `{tag}1`, ... until it is stopped.
struct Load {
    written: Arc<Mutex<WriteResults>>,
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(cluster: &Cluster, tag: &str) -> Load {
        let (written, should_stop) = (Arc::<Mutex<WriteResults>>::default(), Arc::<AtomicBool>::default());
        let (mut client, name, shared, stop_flag) =
            (cluster.cluster_client(), tag.to_owned(), written.clone(), should_stop.clone());
        let thread = std::thread::spawn(move || {
            for number in 0.. {
                if stop_flag.load(Ordering::Relaxed) {
                    return;
                }
                let sent = Instant::now();
                let reply = client.call(&["SET", &format!("{{{name}}}{number}"), &number.to_string()]);
                if reply == Some(status("OK")) {
                    let is_replicated = matches!(client.call(&["WAIT", "1", "20"]), Some(Reply::Int(1..)));
                    let mut written = shared.lock().unwrap();
                    written.acknowledged.push(number);
                    written.last = Some(sent);
                    if is_replicated {
                        written.replicated.push(number);
                    }
                } else {
                    // The sleep avoids a busy loop while the cluster is down.
                    shared.lock().unwrap().errors.extend(reply.map(|reply| format!("{number}: {reply:?}")));
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        });
        Load { written, should_stop, thread }
    }

    /// Waits until more than 20 further writes have been acknowledged.
    #[track_caller]
    fn wait_for_progress(&self) {
        let before = self.written.lock().unwrap().acknowledged.len();
        wait_until("more writes to be acknowledged", || self.written.lock().unwrap().acknowledged.len() > before + 20);
    }

    fn stop(self) -> WriteResults {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        std::mem::take(&mut self.written.lock().unwrap())
    }
}

#[track_caller]
fn assert_keys_exist(cluster: &Cluster, tag: &str, numbers: &[u32]) {
    let mut client = cluster.cluster_client();
    let mut is_lost = |number: &&u32| {
        let text = number.to_string();
        client.call(&["GET", &format!("{{{tag}}}{text}")]) != Some(Reply::Bulk(text.into_bytes()))
    };
    let lost: Vec<&u32> = numbers.iter().filter(|number| is_lost(number)).collect();
    assert!(lost.is_empty() && !numbers.is_empty(), "out of {} writes, these were lost: {lost:?}", numbers.len());
}

/// Kills `master` under load, and asserts that `replica` is promoted and the old master rejoins as its replica. Returns
/// how long writes were unavailable.
#[track_caller]
fn kill_master_and_fail_over(cluster: &mut Cluster, master: usize, replica: usize) -> Duration {
    let tag = cluster.tag_of(master);
    let load = Load::start(cluster, &tag);
    load.wait_for_progress();
    cluster.0[master].kill();
    let killed = Instant::now();
    wait_until("the replica to take over", || load.written.lock().unwrap().last.is_some_and(|at| at > killed));
    let took = killed.elapsed();
    assert!(cluster.0[replica].is_master());
    cluster.0[master].start();
    wait_until("the old master to become a replica", || cluster.0[master].is_replica_of(&cluster.0[replica]));
    assert_keys_exist(cluster, &tag, &load.stop().replicated);
    took
}

/// Asserts that at least one of three failovers completes within the node timeout plus one second. Retries are allowed
/// because votes are fsynced before they are sent, and a busy disk can delay a vote for seconds.
#[track_caller]
fn assert_fails_over_in_time(cluster: &mut Cluster, mut master: usize, mut replica: usize) {
    let limit = NODE_TIMEOUT + Duration::from_secs(1);
    let mut times = Vec::new();
    while times.last().is_none_or(|took| *took > limit) {
        assert!(times.len() < 3, "the failovers took {times:?}");
        times.push(kill_master_and_fail_over(cluster, master, replica));
        std::mem::swap(&mut master, &mut replica);
    }
}

#[test]
#[ignore = "slow"]
fn failover_promotes_the_replica_of_a_killed_master() {
    let mut cluster = Cluster::with_timeout(vec![binary(); 6], 3, NODE_TIMEOUT);
    assert_fails_over_in_time(&mut cluster, 0, 3);
}

#[test]
#[ignore = "slow"]
fn failover_works_in_a_mixed_cluster_with_redis() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let pair = [binary(), redis];
    let mut cluster = Cluster::with_timeout([&pair[..]; 3].concat(), 3, NODE_TIMEOUT);
    assert_fails_over_in_time(&mut cluster, 1, 4);
}

/// Covers the cluster bus, replication and MIGRATE, each from Redis to Redstart and from Redstart to Redis.
#[test]
#[ignore = "slow"]
fn mixed_cluster_with_redis_works_over_tls() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let pair = [binary(), redis];
    let mut cluster = Cluster::over_tls([&pair[..]; 3].concat(), 3, NODE_TIMEOUT);
    let tag = cluster.tag_of(0);
    let load = Load::start(&cluster, &tag);
    for (from, to) in [(0, 1), (1, 0)] {
        move_slot(&tag, &cluster.0[from], &cluster.0[to], &load);
    }
    assert_keys_exist(&cluster, &tag, &load.stop().acknowledged);
    for (master, replica) in [(0, 3), (1, 4)] {
        kill_master_and_fail_over(&mut cluster, master, replica);
    }
}

/// One node is Redis 7.0.15, which does not learn of a CLUSTER FORGET from other nodes and must be sent the command
/// directly.
#[test]
#[ignore = "slow"]
fn cluster_forget_propagates_to_all_nodes() {
    let older = redis7_binary("redis-server");
    let programs = vec![binary(), binary(), older.clone().unwrap_or_else(binary), binary()];
    let cluster = Cluster::form(programs, 3);
    let gone = cluster.0[3].id();
    let knows = |node: &Node| node.call(&["CLUSTER", "NODES"]).text().contains(&gone);
    if older.is_some() {
        cluster.0[2].call_ok(&["CLUSTER", "FORGET", &gone]);
    }
    // The forgotten node keeps running, and its own master receives no CLUSTER FORGET.
    cluster.0[1].call_ok(&["CLUSTER", "FORGET", &gone]);
    wait_until("the other nodes to forget the node", || !cluster.0[..3].iter().any(knows));
    // Neither gossip nor a repeated MEET may bring the node back. Every pair of nodes has just sent MEET to each other.
    let pongs = |node: &Node| -> u64 {
        let info = node.call(&["CLUSTER", "INFO"]).text();
        info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_pong_received:")?.parse().ok()).unwrap()
    };
    let before: Vec<u64> = cluster.0.iter().map(pongs).collect();
    wait_until("more gossip", || cluster.0.iter().zip(&before).all(|(node, before)| pongs(node) >= before + 3));
    assert!(!cluster.0[..3].iter().any(knows));
    // Tools send CLUSTER FORGET to each node in turn, so it must succeed even on a node that has already forgotten the
    // id.
    cluster.0[0].call_ok(&["CLUSTER", "FORGET", &gone]);
    assert_eq!(
        cluster.0[0].call(&["CLUSTER", "FORGET", &"0".repeat(40)]),
        error(&format!("ERR Unknown node {}", "0".repeat(40)))
    );
}

#[test]
#[ignore = "slow"]
fn cluster_failover_swaps_roles_in_all_three_modes() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let (first, second) = (&cluster.0[0], &cluster.0[3]);
    let tag = cluster.tag_of(0);
    let commands: [(&[&str], _, _); 3] = [
        (&["CLUSTER", "FAILOVER"], second, first),
        (&["CLUSTER", "FAILOVER", "FORCE"], first, second),
        (&["CLUSTER", "FAILOVER", "TAKEOVER"], second, first),
    ];
    for (command, replica, old) in commands {
        let load = Load::start(&cluster, &tag);
        load.wait_for_progress();
        replica.call_ok(command);
        wait_until("the roles to change", || replica.is_master() && old.is_replica_of(replica));
        load.wait_for_progress();
        let written = load.stop();
        // CLUSTER FAILOVER waits for the replica to catch up only without FORCE or TAKEOVER. With them, only replicated
        // writes must survive.
        let kept = if command.len() == 2 { &written.acknowledged } else { &written.replicated };
        assert_keys_exist(&cluster, &tag, kept);
        cluster.wait_until_healthy();
    }
}

/// The replica is moved to another shard. Until its full sync completes, it still holds the data of its previous shard,
/// which has had more writes than the new one.
#[test]
#[ignore = "slow"]
fn cluster_failover_never_promotes_the_data_of_a_previous_shard() {
    let cluster = Cluster::form(vec![binary(); 3], 2);
    let (second, replica) = (&cluster.0[1], &cluster.0[2]);
    let key = format!("{{{}}}", cluster.tag_of(1));
    second.call_ok(&["SET", &key, "there"]);
    second.call_ok(&["CONFIG", "SET", "repl-diskless-sync-delay", "2"]);
    replica.call_ok(&["CLUSTER", "REPLICATE", &second.id()]);
    wait_until("CLUSTER FAILOVER to be accepted", || replica.call(&["CLUSTER", "FAILOVER"]) == status("OK"));
    // The full sync may outlast the manual failover timeout.
    wait_until("the full sync", || replica.is_master() || replica.client().info("master_link_status") == "up");
    let mut client = cluster.cluster_client();
    wait_until("the key to be there", || client.call(&["GET", &key]) == Some(bulk("there")));
}

/// Three of the four nodes vote in failover elections, regardless of which nodes are masters.
#[test]
fn failover_replaces_both_masters_of_a_two_master_cluster_in_sequence() {
    let mut cluster = Cluster::with_timeout(vec![binary(); 4], 2, NODE_TIMEOUT);
    let can_fail_over = |node: &Node| node.call(&["CLUSTER", "INFO"]).text().contains("cluster_failover_possible:1");
    wait_until("a voter configuration", || cluster.0.iter().all(can_fail_over));
    for (master, replica) in [(0, 2), (1, 3)] {
        let key = format!("{{{}}}", cluster.tag_of(master));
        cluster.0[master].call_ok(&["SET", &key, "kept"]);
        assert_eq!(cluster.0[master].call(&["WAIT", "1", "0"]), Reply::Int(1));
        cluster.0[master].kill();
        let killed = Instant::now();
        wait_until("its replica to take over", || cluster.0[replica].is_master() && cluster.0[replica].is_healthy());
        println!("replaced after {:?}", killed.elapsed());
        assert_eq!(cluster.0[replica].call(&["GET", &key]), bulk("kept"));
        cluster.0[replica].call_ok(&["SET", &key, "new"]);
        cluster.0[master].start();
        wait_until("the old master to become a replica", || cluster.0[master].is_replica_of(&cluster.0[replica]));
        wait_until("three reachable voters", || cluster.0.iter().all(can_fail_over));
    }
}

/// Replaces Redis with Redstart one node at a time, and then switches back. While any node runs Redis, only the masters
/// vote.
#[test]
#[ignore = "slow"]
fn two_master_cluster_switches_from_redis_and_back_node_by_node() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let rule = |node: &Node| node.call(&["CLUSTER", "VOTERS"]).list()[1].text();
    let mut cluster = Cluster::form(vec![redis.clone(); 4], 2);
    let key = format!("{{{}}}", cluster.tag_of(0));
    cluster.0[0].call_ok(&["SET", &key, "kept"]);
    for node in [2, 3, 0, 1] {
        cluster.0[node].program = binary();
        cluster.0[node].restart();
        cluster.wait_until_healthy();
        assert!(node == 1 || rule(&cluster.0[2]) == "masters");
    }
    for node in 0..4 {
        wait_until("a voter configuration", || cluster.0.iter().all(|node| rule(node) == "list"));
        assert_eq!(cluster.0[0].call(&["GET", &key]), bulk("kept"));
        cluster.0[node].program = redis.clone();
        cluster.0[node].restart();
        let ours = || cluster.0.iter().enumerate().filter(|(at, _)| *at != node).map(|(_, ours)| ours);
        wait_until("the masters to be the voters again", || ours().all(|node| rule(node) == "masters"));
        cluster.wait_until_healthy();
        cluster.0[node].program = binary();
        cluster.0[node].restart();
    }
}

#[test]
#[ignore = "slow"]
fn two_master_cluster_with_only_masters_voting_needs_failover_takeover() {
    let mut cluster = Cluster::with_timeout(vec![binary(); 4], 2, NODE_TIMEOUT);
    cluster.0.iter().for_each(|node| node.call_ok(&["CONFIG", "SET", "cluster-voters", "masters"]));
    let masters_vote = |node: &Node| node.call(&["CLUSTER", "VOTERS"]).list()[1] == bulk("masters");
    wait_until("the masters to be the voters", || cluster.0.iter().all(masters_vote));
    wait_until("the replica's full sync", || cluster.0[2].client().info("master_link_status") == "up");
    cluster.0[0].kill();
    let replica = &cluster.0[2];
    let refusal = error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE");
    wait_until("the replica to detect the master's failure", || replica.call(&["CLUSTER", "FAILOVER"]) == refusal);
    // One vote out of two is not a majority.
    let refusal = error("ERR Too few voters are reachable to win an election. Use CLUSTER FAILOVER TAKEOVER");
    assert_eq!(replica.call(&["CLUSTER", "FAILOVER", "FORCE"]), refusal);
    assert!(!replica.is_master());
    replica.call_ok(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    assert!(replica.is_master());
    cluster.0[0].start();
    wait_until("the old master to become a replica", || cluster.0[0].is_replica_of(&cluster.0[2]));
}

#[test]
#[ignore = "slow"]
fn master_suspended_during_a_failover_rejects_writes() {
    let cluster = Cluster::with_timeout(vec![binary(); 4], 3, NODE_TIMEOUT);
    let (sleeper, replica) = (&cluster.0[0], &cluster.0[3]);
    let key = format!("{{{}}}", cluster.tag_of(0));
    let mut client = Client::connect(sleeper.port);
    assert_eq!(client.call(&["SET", &key, "early"]), status("OK"));
    assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
    sleeper.signal(Signal::SIGSTOP);
    wait_until("the replica to take over", || replica.is_master());
    client.send(&["SET", &key, "late"]);
    sleeper.signal(Signal::SIGCONT);
    let reply = client.reply();
    let is_refused =
        matches!(&reply, Reply::Error(text) if text.starts_with("CLUSTERDOWN") || text.starts_with("MOVED"));
    assert!(is_refused, "{reply:?}");
    wait_until("the old master to become a replica", || sleeper.is_replica_of(replica));
    assert_eq!(cluster.cluster_client().call(&["GET", &key]), Some(Reply::Bulk(b"early".to_vec())));
}

/// The script writes and then runs so long that the replica, which never received the write, is promoted.
#[test]
#[ignore = "slow"]
fn master_replaced_during_a_script_does_not_acknowledge_it() {
    let cluster = Cluster::with_timeout(vec![binary(); 4], 3, NODE_TIMEOUT);
    let (worker, replica) = (&cluster.0[0], &cluster.0[3]);
    let key = format!("{{{}}}", cluster.tag_of(0));
    worker.call_ok(&["CONFIG", "SET", "busy-reply-threshold", "0"]);
    let mut client = Client::connect(worker.port);
    let script = "redis.call('SET', KEYS[1], 1) local function now() return tonumber(redis.call('TIME')[1]) end \
                  local ends = now() + 5 while now() < ends do end return 'done'";
    client.send(&["EVAL", script, "1", &key]);
    wait_until("the replica to take over", || replica.is_master());
    assert!(client.try_reply().is_err(), "the client received a reply for a lost write");
    wait_until("the old master to become a replica", || worker.is_replica_of(replica));
}

#[test]
#[ignore = "slow"]
fn failover_force_promotes_a_restarted_replica_with_the_data_of_its_files() {
    let mut cluster = Cluster::with_timeout(vec![binary(); 4], 3, NODE_TIMEOUT);
    let key = format!("{{{}}}", cluster.tag_of(0));
    cluster.0[0].call_ok(&["SET", &key, "kept"]);
    wait_until("the key to be replicated", || cluster.0[3].call(&["DBSIZE"]) == Reply::Int(1));
    [0, 3].into_iter().for_each(|node| cluster.0[node].kill());
    cluster.0[3].start();
    cluster.0[3].call_ok(&["CLUSTER", "FAILOVER", "FORCE"]);
    wait_until("the replica to take over", || cluster.0[3].is_master() && cluster.0[3].is_healthy());
    assert_eq!(cluster.0[3].call(&["GET", &key]).text(), "kept");
}

/// The master is unresponsive for less than the node timeout, so no failover happens.
#[test]
#[ignore = "slow"]
fn busy_master_keeps_its_role_and_its_clients() {
    let cluster = Cluster::with_timeout(vec![binary(); 4], 3, NODE_TIMEOUT);
    let master = &cluster.0[0];
    let (tag, port) = (cluster.tag_of(0), master.port);
    let key = format!("{{{tag}}}");
    master.call_ok(&["CONFIG", "SET", "busy-reply-threshold", "50"]);
    let (mut waits, mut busy, mut client) = (Client::connect(port), Client::connect(port), Client::connect(port));
    waits.send(&["BLPOP", &format!("{key}list"), "0"]);
    wait_until("the client to block", || client.info("blocked_clients") == "1");
    // The script runs for three node timeouts. It exceeds `busy-reply-threshold`, so the node keeps responding
    // meanwhile.
    let script = "local function now() return tonumber(redis.call('TIME')[1]) end \
                  local ends = now() + 4 redis.call('SET', KEYS[1], 1) while now() < ends do end \
                  return redis.call('INCR', KEYS[1])";
    assert_eq!(busy.call(&["EVAL", script, "1", &key]), Reply::Int(2));
    assert_eq!(client.call(&["SET", &key, "3"]), status("OK"));
    assert!(master.is_master());
    client.call(&["RPUSH", &format!("{key}list"), "x"]);
    assert_eq!(waits.reply().list().len(), 2);
}

/// DEBUG SLEEP also blocks the cluster bus, so for most of a node timeout no majority of the voters confirms that the
/// node is still the master.
#[test]
#[ignore = "slow"]
fn master_that_stalls_for_most_of_the_node_timeout_keeps_its_clients() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let key = format!("{{{}}}", cluster.tag_of(0));
    let [mut waits, mut busy, mut client] = [(); 3].map(|()| cluster[0].client());
    waits.send(&["BLPOP", &key, "0"]);
    wait_until("the client to block", || client.info("blocked_clients") == "1");
    let sleep_seconds = (DEFAULT_NODE_TIMEOUT * 7 / 10).as_secs_f64().to_string();
    busy.send(&["DEBUG", "SLEEP", &sleep_seconds]);
    client.send(&["RPUSH", &key, "x"]);
    assert_eq!((busy.reply(), client.reply()), (status("OK"), Reply::Int(1)));
    assert_eq!(waits.reply().list().len(), 2);
}

/// A shutdown and a busy script both send the pending replies before the event loop iteration ends.
#[test]
#[ignore = "slow"]
fn master_that_is_replaced_after_a_write_does_not_acknowledge_it_in_a_shutdown_or_a_script() {
    let failing_shutdown = "SHUTDOWN SAVE NOW";
    for (before, after) in
        [("PING", "SHUTDOWN NOSAVE NOW"), ("PING", "EVAL 'while true do end' 0"), (failing_shutdown, "PING")]
    {
        let cluster = Cluster::with_timeout(vec![binary(); 4], 3, NODE_TIMEOUT);
        let (master, key) = (&cluster[0], format!("{{{}}}", cluster.tag_of(0)));
        master.call_ok(&["CONFIG", "SET", "busy-reply-threshold", "10"]);
        std::fs::create_dir(master.dir().join("dump.rdb")).unwrap();
        let mut clients = [master.client(), master.client()];
        clients.iter_mut().for_each(|client| assert_eq!(client.call(&["PING"]), status("PONG")));
        let [mut writer, mut other] = clients;
        // The master reads both connections in one iteration.
        master.freeze();
        writer.send_raw(format!("{before}\r\nSET {key} v\r\n").as_bytes());
        other.send_raw(format!("DEBUG SLEEP 5\r\n{after}\r\n").as_bytes());
        master.signal(Signal::SIGCONT);
        wait_until("the master to be silent", || cluster[1].call(&["CLUSTER", "NODES"]).text().contains("fail"));
        master.signal(Signal::SIGSTOP);
        wait_until("the replica to take over", || cluster[3].is_master() && cluster[3].is_healthy());
        master.signal(Signal::SIGCONT);
        let is_kept = cluster[3].call(&["EXISTS", &key]) == Reply::Int(1);
        let reply = writer.try_reply().and_then(|_| writer.try_reply());
        assert!(is_kept || reply.ok() != Some(status("OK")), "{before}, {after}");
    }
}

/// Each of these commands runs longer than the node timeout.
#[test]
#[ignore = "slow"]
fn slow_migrate_and_restore_cause_no_failover() {
    let cluster = Cluster::with_timeout(vec![binary(); 4], 3, NODE_TIMEOUT);
    let (master, helper, replica) = (&cluster.0[0], &cluster.0[1], &cluster.0[3]);
    let key = format!("{{{}}}", cluster.tag_of(0));
    master.call_ok(&["SET", &key, "1"]);
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = unresponsive.local_addr().unwrap().port().to_string();
    let timeout_ms = (3 * NODE_TIMEOUT).as_millis().to_string();
    let (mut waits, sent) = (Client::connect(master.port), Instant::now());
    waits.send(&["MIGRATE", "127.0.0.1", &port, &key, "0", &timeout_ms]);
    unresponsive.set_nonblocking(true).unwrap();
    let _link = wait_for("MIGRATE to connect", || unresponsive.accept().ok());
    // While MIGRATE blocks, the node serves only the cluster bus.
    assert_eq!(master.call(&["GET", &key]).text(), "1");
    assert!(sent.elapsed() > 2 * NODE_TIMEOUT);
    assert_eq!(waits.reply(), error("IOERR error or timeout reading to target instance"));
    assert!(master.is_master() && !replica.is_master());

    let big = format!("{{{}}}", cluster.tag_of(1));
    let fill = "local t = {} for i = ARGV[1], ARGV[1] + 1999 do t[#t + 1] = i t[#t + 1] = 'm' .. i end \
                return redis.call('ZADD', KEYS[1], unpack(t))";
    for first in (0..600_000).step_by(2_000) {
        assert_eq!(helper.call(&["EVAL", fill, "1", &big, &i32::to_string(&first)]), Reply::Int(2_000));
    }
    let Reply::Bulk(payload) = helper.call(&["DUMP", &big]) else { panic!("no payload") };
    cluster.wait_until_healthy();
    let head = format!("*5\r\n$7\r\nRESTORE\r\n${}\r\n{key}\r\n$1\r\n0\r\n${}\r\n", key.len(), payload.len());
    waits.try_send(&[head.as_bytes(), &payload, b"\r\n$7\r\nREPLACE\r\n"].concat()).unwrap();
    assert_eq!(waits.reply(), status("OK"));
    assert_eq!(master.call(&["ZCARD", &key]), Reply::Int(600_000));
    assert!(master.is_master() && !replica.is_master());
}

/// Migrates the slot of `tag` while `load` writes to it, and returns the slot number.
#[track_caller]
fn move_slot(tag: &str, from: &Node, to: &Node, load: &Load) -> String {
    let Reply::Int(slot) = from.call(&["CLUSTER", "KEYSLOT", tag]) else { panic!("no slot") };
    let (slot, port) = (slot.to_string(), to.announced_port.to_string());
    load.wait_for_progress();
    to.call_ok(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from.id()]);
    from.call_ok(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to.id()]);
    load.wait_for_progress();
    loop {
        let keys = from.call(&["CLUSTER", "GETKEYSINSLOT", &slot, "7"]);
        let keys: Vec<String> = keys.list().iter().map(Reply::text).collect();
        if keys.is_empty() {
            break;
        }
        let mut command = vec!["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS"];
        command.extend(keys.iter().map(String::as_str));
        from.call_ok(&command);
    }
    load.wait_for_progress();
    for node in [to, from] {
        node.call_ok(&["CLUSTER", "SETSLOT", &slot, "NODE", &to.id()]);
    }
    load.wait_for_progress();
    slot
}

#[test]
fn slot_migration_under_load_loses_no_writes() {
    let cluster = Cluster::form(vec![binary(); 2], 2);
    let (from, to) = (&cluster.0[0], &cluster.0[1]);
    let tag = cluster.tag_of(0);
    let load = Load::start(&cluster, &tag);
    let slot = move_slot(&tag, from, to, &load);
    let written = load.stop();
    assert_eq!(written.errors, [""; 0]);
    assert_keys_exist(&cluster, &tag, &written.acknowledged);
    assert_eq!(to.call(&["CLUSTER", "COUNTKEYSINSLOT", &slot]), Reply::Int(written.acknowledged.len() as i64));
}

#[test]
#[ignore = "slow"]
fn cluster_survives_rolling_and_full_restarts() {
    let mut cluster = Cluster::form(vec![binary(); 4], 2);
    let tag = cluster.tag_of(0);
    let load = Load::start(&cluster, &tag);
    load.wait_for_progress();
    for at in 0..4 {
        if cluster.0[at].is_master() {
            let (node, replica) = (&cluster.0[at], &cluster.0[(at + 2) % 4]);
            replica.call_ok(&["CLUSTER", "FAILOVER"]);
            wait_until("the roles to change", || replica.is_master() && node.is_replica_of(replica));
        }
        cluster.0[at].restart();
        cluster.wait_until_healthy();
    }
    load.wait_for_progress();
    let written = load.stop();
    assert_keys_exist(&cluster, &tag, &written.acknowledged);

    // Compare the identity, role and slots of each node, but not the ping times.
    let known = |cluster: &Cluster| -> Vec<Vec<String>> {
        let parts = |node: &Node| node.myself_line().split(' ').map(str::to_owned).collect::<Vec<_>>();
        let stable_columns = |parts: Vec<String>| [&parts[..4], &parts[6..]].concat();
        cluster.0.iter().map(parts).map(stable_columns).collect()
    };
    let before = known(&cluster);
    cluster.0.iter_mut().for_each(Node::kill);
    cluster.0.iter_mut().for_each(Node::start);
    cluster.wait_until_healthy();
    assert_eq!(known(&cluster), before);
    assert_keys_exist(&cluster, &tag, &written.acknowledged);
}

/// Neither the node's files nor a replica with the same replication id may restore the data that CLUSTER RESET dropped.
#[test]
#[ignore = "slow"]
fn cluster_reset_of_a_replica_discards_its_data_permanently() {
    let mut cluster = Cluster::form(vec![binary(); 3], 1);
    let tag = cluster.tag_of(0);
    for number in 0..20 {
        cluster.0[0].call_ok(&["SET", &format!("{{{tag}}}{number}"), "x"]);
    }
    let count = |node: &Node, keys: i64| node.call(&["DBSIZE"]) == Reply::Int(keys);
    wait_until("all have the keys", || cluster.0.iter().all(|node| count(node, 20)));
    let (former, other) = (&cluster.0[1], &cluster.0[2]);
    former.call_ok(&["CLUSTER", "RESET"]);
    assert!(former.is_master() && count(former, 0));
    former.call_ok(&["CLUSTER", "MEET", "127.0.0.1", &other.port.to_string()]);
    let id = former.id();
    wait_until("CLUSTER REPLICATE to succeed", || other.call(&["CLUSTER", "REPLICATE", &id]) == status("OK"));
    wait_until("the replica to sync the empty dataset", || {
        other.client().info("master_link_status") == "up" && count(other, 0)
    });
    cluster.0[1].restart();
    assert!(count(&cluster.0[1], 0));
}

/// The bus port stays the same, so the other nodes' links remain valid.
#[test]
fn config_set_port_keeps_the_bus_port() {
    let (port, next) = (cluster_ports(1), free_port());
    let mut command = Command::new(binary());
    let started = Server::on_port(TempDir::new(), command.args(["--cluster-enabled", "yes", "--save", ""]), port);
    let Ok(server) = started else { panic!("the node did not start") };
    let mut client = server.client();
    assert_eq!(client.call(&["CONFIG", "SET", "port", &next.to_string()]), status("OK"));
    let known = format!(":{next}@{}", port + 10_000);
    wait_until("CLUSTER NODES to show the new port", || client.call(&["CLUSTER", "NODES"]).text().contains(&known));
}

#[test]
fn node_keeps_its_identity_unless_nodes_conf_is_removed() {
    let port = cluster_ports(1);
    let start = |dir: TempDir| {
        let mut command = Command::new(binary());
        command.args(["--cluster-enabled", "yes", "--save", ""]);
        let started = Server::on_port(dir, &mut command, port);
        started.unwrap_or_else(|(_, exited)| panic!("the node did not start: {}", exited.output))
    };
    let id = |server: &Server| server.client().call(&["CLUSTER", "MYID"]).text();
    // The first line of the voter state file holds the node's random incarnation number, which must not change. With a
    // new number, a node that had become a voter would no longer count as one.
    let incarnation = |server: &Server| server.dir().read("nodes.conf.voters").lines().next().map(str::to_owned);
    let mut server = start(TempDir::new());
    let (own, first) = (id(&server), incarnation(&server));
    assert!(first.is_some());
    assert_eq!(server.client().call(&["CLUSTER", "ADDSLOTS", "1"]), status("OK"));
    // Simulate a nodes.conf that was truncated by a full disk or a power failure.
    for kept in [40, 0] {
        server.stop();
        let dir = server.into_dir();
        let text = dir.read("nodes.conf");
        dir.write("nodes.conf", &text[..kept]);
        server = start(dir);
        assert_eq!((id(&server), incarnation(&server)), (own.clone(), first.clone()), "{kept} bytes kept");
    }
    // A typo in nodes.conf fails the startup and is reported with its line number.
    server.stop();
    let dir = server.into_dir();
    let text = dir.read("nodes.conf");
    dir.write("nodes.conf", &text.replace("myself,master", "myself,mister"));
    let mut command = Command::new(binary());
    let refused = Server::on_port(dir, command.args(["--cluster-enabled", "yes", "--save", ""]), port);
    let Err((dir, exited)) = refused else { panic!("the node started despite the typo") };
    assert!(exited.output.contains("line 1: 'mister' is not a valid node flag"), "{}", exited.output);
    std::fs::remove_file(dir.join("nodes.conf")).unwrap();
    assert_ne!(id(&start(dir)), own);
}
