//! Clusters of real processes: they form, lose masters, move slots and are restarted, while somebody writes.
//!
//! *Duty:* what only processes can show; decisions are tested beside the core. *Does not know:* the bus.
//! `d5_a_cluster_with_redis_as_every_second_node` does the same with 7.0.15 among the nodes.

use crate::harness::lacking::reference;
use crate::harness::{
    Client, Folder, Reply, Server, binary, bulk, cluster_ports, error, free_port, status, wait_until,
};
use crate::nodes::{Cluster, NODE_TIMEOUT, Node};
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
    /// A client who may ask any node.
    fn visitor(&self) -> Visitor {
        let ports: Vec<u16> = self.0.iter().map(|node| node.port).collect();
        Visitor { at: ports[0], ports, links: BTreeMap::new() }
    }
}

/// A client as libraries have them: it goes where it is sent, and to the next node when one is gone.
struct Visitor {
    ports: Vec<u16>,
    at: u16,
    links: BTreeMap<u16, Client>,
}

impl Visitor {
    /// What the node says to which a command belongs. None: there was no reply.
    fn ask(&mut self, args: &[&str]) -> Option<Reply> {
        let mut asked = None;
        loop {
            let port = asked.unwrap_or(self.at);
            let Some(reply) = self.ask_at(port, asked.is_some(), args) else {
                self.links.remove(&port);
                let next = self.ports.iter().position(|known| *known == self.at).unwrap() + 1;
                self.at = self.ports[next % self.ports.len()];
                return None;
            };
            let Reply::Error(text) = &reply else { return Some(reply) };
            let target = || text.rsplit(':').next().unwrap().parse().unwrap();
            match text.split(' ').next() {
                Some("MOVED") => (self.at, asked) = (target(), None),
                Some("ASK") => asked = Some(target()),
                _ => return Some(reply),
            }
        }
    }

    fn ask_at(&mut self, port: u16, asking: bool, args: &[&str]) -> Option<Reply> {
        let link = match self.links.entry(port) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => free.insert(Client::try_connect(port, NODE_TIMEOUT / 2)?),
        };
        let requests: &[&[&str]] = if asking { &[&["ASKING"], args] } else { &[args] };
        link.try_ask(requests)
    }
}

/// What has become of the writes.
#[derive(Default)]
struct Written {
    /// Answered with OK.
    done: Vec<u32>,
    /// Those of them that a replica had too.
    safe: Vec<u32>,
    /// When the last of them was sent.
    last: Option<Instant>,
    errors: Vec<String>,
}

/// Somebody who writes the keys `{tag}0`, `{tag}1`, ... until he is stopped.
struct Load {
    written: Arc<Mutex<Written>>,
    ends: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(cluster: &Cluster, tag: &str) -> Load {
        let (written, ends) = (Arc::<Mutex<Written>>::default(), Arc::<AtomicBool>::default());
        let (mut visitor, name, shared, ended) = (cluster.visitor(), tag.to_owned(), written.clone(), ends.clone());
        let thread = std::thread::spawn(move || {
            for number in 0.. {
                if ended.load(Ordering::Relaxed) {
                    return;
                }
                let sent = Instant::now();
                let reply = visitor.ask(&["SET", &format!("{{{name}}}{number}"), &number.to_string()]);
                if reply == Some(status("OK")) {
                    let is_safe = matches!(visitor.ask(&["WAIT", "1", "20"]), Some(Reply::Int(1..)));
                    let mut written = shared.lock().unwrap();
                    written.done.push(number);
                    written.last = Some(sent);
                    if is_safe {
                        written.safe.push(number);
                    }
                } else {
                    // Also so that a cluster that is down is not asked without a pause.
                    shared.lock().unwrap().errors.extend(reply.map(|reply| format!("{number}: {reply:?}")));
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        });
        Load { written, ends, thread }
    }

    /// Waits for writes from now on.
    #[track_caller]
    fn goes_on(&self) {
        let before = self.written.lock().unwrap().done.len();
        wait_until("somebody to write", || self.written.lock().unwrap().done.len() > before + 20);
    }

    fn stop(self) -> Written {
        self.ends.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        std::mem::take(&mut self.written.lock().unwrap())
    }
}

#[track_caller]
fn assert_there(cluster: &Cluster, tag: &str, numbers: &[u32]) {
    let mut visitor = cluster.visitor();
    let mut is_lost = |number: &&u32| {
        let text = number.to_string();
        visitor.ask(&["GET", &format!("{{{tag}}}{text}")]) != Some(Reply::Bulk(text.into_bytes()))
    };
    let lost: Vec<&u32> = numbers.iter().filter(|number| is_lost(number)).collect();
    assert!(lost.is_empty() && !numbers.is_empty(), "of {} writes these are lost: {lost:?}", numbers.len());
}

/// A master is killed under load; `heir` takes over, and the old master comes back as its replica. How long nobody could
/// write.
#[track_caller]
fn survives_the_death_of(cluster: &mut Cluster, master: usize, heir: usize) -> Duration {
    let tag = cluster.tag_of(master);
    let load = Load::start(cluster, &tag);
    load.goes_on();
    cluster.0[master].kill();
    let killed = Instant::now();
    wait_until("the replica to take over", || load.written.lock().unwrap().last.is_some_and(|at| at > killed));
    let took = killed.elapsed();
    assert!(cluster.0[heir].is_master());
    cluster.0[master].start();
    wait_until("the old master to follow", || cluster.0[master].follows(&cluster.0[heir]));
    assert_there(cluster, &tag, &load.stop().safe);
    took
}

/// Votes are on disk before they leave, and a busy disk may hold one up for seconds. So one of three failovers has to be
/// as quick as promised.
#[track_caller]
fn fails_over_in_time(cluster: &mut Cluster, mut master: usize, mut heir: usize) {
    let limit = NODE_TIMEOUT + Duration::from_secs(1);
    let mut times = Vec::new();
    while times.last().is_none_or(|took| *took > limit) {
        assert!(times.len() < 3, "it took {times:?}");
        times.push(survives_the_death_of(cluster, master, heir));
        std::mem::swap(&mut master, &mut heir);
    }
}

#[test]
fn a_replica_takes_the_place_of_a_killed_master() {
    let mut cluster = Cluster::form(vec![binary(); 6], 3);
    fails_over_in_time(&mut cluster, 0, 3);
}

#[test]
fn d5_a_cluster_with_redis_as_every_second_node() {
    let Some(redis) = reference("redis-server") else { return };
    let pair = [binary(), redis];
    let mut cluster = Cluster::form([&pair[..]; 3].concat(), 3);
    fails_over_in_time(&mut cluster, 1, 4);
}

/// Bus, replication and MIGRATE, each in both directions.
#[test]
fn a_cluster_with_redis_as_every_second_node_speaks_tls() {
    let Some(redis) = reference("redis-server") else { return };
    let pair = [binary(), redis];
    let mut cluster = Cluster::over_tls([&pair[..]; 3].concat(), 3);
    let tag = cluster.tag_of(0);
    let load = Load::start(&cluster, &tag);
    for (from, to) in [(0, 1), (1, 0)] {
        move_slot(&tag, &cluster.0[from], &cluster.0[to], &load);
    }
    assert_there(&cluster, &tag, &load.stop().done);
    for (master, heir) in [(0, 3), (1, 4)] {
        survives_the_death_of(&mut cluster, master, heir);
    }
}

/// One of them is a 7.0.15, which has to be told by hand.
#[test]
fn all_forget_who_is_forgotten_on_one_node() {
    let older = reference("redis-server");
    let programs = vec![binary(), binary(), older.clone().unwrap_or_else(binary), binary()];
    let cluster = Cluster::form(programs, 3);
    let gone = cluster.0[3].id();
    let knows = |node: &Node| node.ask(&["CLUSTER", "NODES"]).text().contains(&gone);
    if older.is_some() {
        cluster.0[2].obeys(&["CLUSTER", "FORGET", &gone]);
    }
    // The node itself runs on, and a master that is none of its own has not been told.
    cluster.0[1].obeys(&["CLUSTER", "FORGET", &gone]);
    wait_until("the others to forget it", || !cluster.0[..3].iter().any(knows));
    std::thread::sleep(2 * NODE_TIMEOUT);
    assert!(!cluster.0[..3].iter().any(knows));
    // Tools ask each node in turn.
    cluster.0[0].obeys(&["CLUSTER", "FORGET", &gone]);
    assert_eq!(
        cluster.0[0].ask(&["CLUSTER", "FORGET", &"0".repeat(40)]),
        error(&format!("ERR Unknown node {}", "0".repeat(40)))
    );
}

#[test]
fn roles_change_by_order() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let (first, second) = (&cluster.0[0], &cluster.0[3]);
    let tag = cluster.tag_of(0);
    let orders: [(&[&str], _, _); 3] = [
        (&["CLUSTER", "FAILOVER"], second, first),
        (&["CLUSTER", "FAILOVER", "FORCE"], first, second),
        (&["CLUSTER", "FAILOVER", "TAKEOVER"], second, first),
    ];
    for (order, heir, old) in orders {
        let load = Load::start(&cluster, &tag);
        load.goes_on();
        heir.obeys(order);
        wait_until("the roles to change", || heir.is_master() && old.follows(heir));
        load.goes_on();
        let written = load.stop();
        // Only the first asks the master to hand over what he has.
        let kept = if order.len() == 2 { &written.done } else { &written.safe };
        assert_there(&cluster, &tag, kept);
        cluster.until_well();
    }
}

/// Until the copy is through it has the data of another shard, and more of them.
#[test]
fn a_replica_takes_over_with_the_data_of_its_master_alone() {
    let cluster = Cluster::form(vec![binary(); 3], 2);
    let (second, heir) = (&cluster.0[1], &cluster.0[2]);
    let key = format!("{{{}}}", cluster.tag_of(1));
    second.obeys(&["SET", &key, "there"]);
    second.obeys(&["CONFIG", "SET", "repl-diskless-sync-delay", "2"]);
    heir.obeys(&["CLUSTER", "REPLICATE", &second.id()]);
    wait_until("the order to be taken", || heir.ask(&["CLUSTER", "FAILOVER"]) == status("OK"));
    // It may take longer than the order holds.
    wait_until("the copy", || heir.is_master() || heir.client().info("master_link_status") == "up");
    let mut visitor = cluster.visitor();
    wait_until("the key to be there", || visitor.ask(&["GET", &key]) == Some(bulk("there")));
}

/// Three of the four nodes decide, whoever is a master.
#[test]
fn each_of_two_masters_is_replaced_in_turn() {
    let mut cluster = Cluster::form(vec![binary(); 4], 2);
    let can_fail_over = |node: &Node| node.ask(&["CLUSTER", "INFO"]).text().contains("cluster_failover_possible:1");
    wait_until("a list of voters", || cluster.0.iter().all(can_fail_over));
    for (master, heir) in [(0, 2), (1, 3)] {
        let key = format!("{{{}}}", cluster.tag_of(master));
        cluster.0[master].obeys(&["SET", &key, "kept"]);
        assert_eq!(cluster.0[master].ask(&["WAIT", "1", "0"]), Reply::Int(1));
        cluster.0[master].kill();
        let killed = Instant::now();
        wait_until("its replica to take over", || cluster.0[heir].is_master() && cluster.0[heir].is_well());
        println!("replaced after {:?}", killed.elapsed());
        assert_eq!(cluster.0[heir].ask(&["GET", &key]), bulk("kept"));
        cluster.0[heir].obeys(&["SET", &key, "new"]);
        cluster.0[master].start();
        wait_until("the old master to follow", || cluster.0[master].follows(&cluster.0[heir]));
        wait_until("three voters that answer", || cluster.0.iter().all(can_fail_over));
    }
}

/// Node by node from Redis to Redstart and back. While one of them is Redis, the masters decide.
#[test]
fn two_masters_change_their_program_while_they_are_in_use() {
    let Some(redis) = reference("redis-server") else { return };
    let rule = |node: &Node| node.ask(&["CLUSTER", "VOTERS"]).list()[1].text();
    let mut cluster = Cluster::form(vec![redis.clone(); 4], 2);
    let key = format!("{{{}}}", cluster.tag_of(0));
    cluster.0[0].obeys(&["SET", &key, "kept"]);
    for node in [2, 3, 0, 1] {
        cluster.0[node].program = binary();
        cluster.0[node].restart();
        cluster.until_well();
        assert!(node == 1 || rule(&cluster.0[2]) == "masters");
    }
    for node in 0..4 {
        wait_until("a list of voters", || cluster.0.iter().all(|node| rule(node) == "list"));
        assert_eq!(cluster.0[0].ask(&["GET", &key]), bulk("kept"));
        cluster.0[node].program = redis.clone();
        cluster.0[node].restart();
        let ours = || cluster.0.iter().enumerate().filter(|(at, _)| *at != node).map(|(_, ours)| ours);
        wait_until("the masters to decide again", || ours().all(|node| rule(node) == "masters"));
        cluster.until_well();
        cluster.0[node].program = binary();
        cluster.0[node].restart();
    }
}

#[test]
fn with_two_masters_a_replica_takes_over_by_order_alone() {
    let mut cluster = Cluster::form(vec![binary(); 4], 2);
    cluster.0.iter().for_each(|node| node.obeys(&["CONFIG", "SET", "cluster-voters", "masters"]));
    let masters_decide = |node: &Node| node.ask(&["CLUSTER", "VOTERS"]).list()[1] == bulk("masters");
    wait_until("the masters to decide", || cluster.0.iter().all(masters_decide));
    wait_until("the replica's copy", || cluster.0[2].client().info("master_link_status") == "up");
    cluster.0[0].kill();
    let heir = &cluster.0[2];
    let refusal = error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE");
    wait_until("the replica to miss its master", || heir.ask(&["CLUSTER", "FAILOVER"]) == refusal);
    // One of two votes is no majority.
    let refusal = error("ERR Too few voters are reachable to win an election. Use CLUSTER FAILOVER TAKEOVER");
    assert_eq!(heir.ask(&["CLUSTER", "FAILOVER", "FORCE"]), refusal);
    assert!(!heir.is_master());
    heir.obeys(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    assert!(heir.is_master());
    cluster.0[0].start();
    wait_until("the old master to follow", || cluster.0[0].follows(&cluster.0[2]));
}

#[test]
fn a_master_that_slept_through_its_replacement_takes_no_write() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let (sleeper, heir) = (&cluster.0[0], &cluster.0[3]);
    let key = format!("{{{}}}", cluster.tag_of(0));
    let mut client = Client::connect(sleeper.port);
    assert_eq!(client.ask(&["SET", &key, "early"]), status("OK"));
    assert_eq!(client.ask(&["WAIT", "1", "0"]), Reply::Int(1));
    sleeper.signal(Signal::SIGSTOP);
    wait_until("the replica to take over", || heir.is_master());
    client.send(&["SET", &key, "late"]);
    sleeper.signal(Signal::SIGCONT);
    let reply = client.reply();
    let is_refused =
        matches!(&reply, Reply::Error(text) if text.starts_with("CLUSTERDOWN") || text.starts_with("MOVED"));
    assert!(is_refused, "{reply:?}");
    wait_until("the sleeper to follow", || sleeper.follows(heir));
    assert_eq!(cluster.visitor().ask(&["GET", &key]), Some(Reply::Bulk(b"early".to_vec())));
}

/// The script has written, and then it takes so long that the replica, which never heard of it, has taken over.
#[test]
fn a_master_that_was_replaced_while_it_worked_claims_nothing() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let (worker, heir) = (&cluster.0[0], &cluster.0[3]);
    let key = format!("{{{}}}", cluster.tag_of(0));
    worker.obeys(&["CONFIG", "SET", "busy-reply-threshold", "0"]);
    let mut client = Client::connect(worker.port);
    let script = "redis.call('SET', KEYS[1], 1) local function now() return tonumber(redis.call('TIME')[1]) end \
                  local ends = now() + 5 while now() < ends do end return 'done'";
    client.send(&["EVAL", script, "1", &key]);
    wait_until("the replica to take over", || heir.is_master());
    assert!(client.try_reply().is_err(), "it was told that it was done");
    wait_until("the worker to follow", || worker.follows(heir));
}

#[test]
fn failover_force_promotes_a_restarted_replica_with_the_data_of_its_files() {
    let mut cluster = Cluster::form(vec![binary(); 4], 3);
    let key = format!("{{{}}}", cluster.tag_of(0));
    cluster.0[0].obeys(&["SET", &key, "kept"]);
    wait_until("the replica to have it", || cluster.0[3].ask(&["DBSIZE"]) == Reply::Int(1));
    [0, 3].into_iter().for_each(|node| cluster.0[node].kill());
    cluster.0[3].start();
    cluster.0[3].obeys(&["CLUSTER", "FAILOVER", "FORCE"]);
    wait_until("it to take over", || cluster.0[3].is_master() && cluster.0[3].is_well());
    assert_eq!(cluster.0[3].ask(&["GET", &key]).text(), "kept");
}

/// Something keeps a master busy for less than the timeout, and nobody has replaced it.
#[test]
fn a_busy_master_loses_neither_its_place_nor_its_clients() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let master = &cluster.0[0];
    let (tag, port) = (cluster.tag_of(0), master.port);
    let key = format!("{{{tag}}}");
    master.obeys(&["CONFIG", "SET", "busy-reply-threshold", "50"]);
    let (mut waits, mut busy, mut client) = (Client::connect(port), Client::connect(port), Client::connect(port));
    waits.send(&["BLPOP", &format!("{key}list"), "0"]);
    wait_until("it waits", || client.info("blocked_clients") == "1");
    // A script that is told from one that hangs: the node answers others beside it, for three timeouts.
    let script = "local function now() return tonumber(redis.call('TIME')[1]) end \
                  local ends = now() + 4 redis.call('SET', KEYS[1], 1) while now() < ends do end \
                  return redis.call('INCR', KEYS[1])";
    assert_eq!(busy.ask(&["EVAL", script, "1", &key]), Reply::Int(2));
    assert_eq!(client.ask(&["SET", &key, "3"]), status("OK"));
    assert!(master.is_master());
    // Nothing is served meanwhile, and the majority has been asked too long ago.
    let patience = (NODE_TIMEOUT * 7 / 10).as_secs_f64().to_string();
    busy.send(&["DEBUG", "SLEEP", &patience]);
    client.send(&["SET", &key, "4"]);
    assert_eq!((busy.reply(), client.reply()), (status("OK"), status("OK")));
    client.ask(&["RPUSH", &format!("{key}list"), "x"]);
    assert_eq!(waits.reply().list().len(), 2);
}

/// Each of these takes longer than a node may be silent.
#[test]
fn a_master_at_work_keeps_its_place() {
    let cluster = Cluster::form(vec![binary(); 4], 3);
    let (master, helper, heir) = (&cluster.0[0], &cluster.0[1], &cluster.0[3]);
    let key = format!("{{{}}}", cluster.tag_of(0));
    master.obeys(&["SET", &key, "1"]);
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = mute.local_addr().unwrap().port().to_string();
    let patience = (3 * NODE_TIMEOUT).as_millis().to_string();
    let mut waits = Client::connect(master.port);
    waits.send(&["MIGRATE", "127.0.0.1", &port, &key, "0", &patience]);
    // Only the bus is served meanwhile.
    std::thread::sleep(NODE_TIMEOUT / 10);
    let asked = Instant::now();
    assert_eq!(master.ask(&["GET", &key]).text(), "1");
    assert!(asked.elapsed() > 2 * NODE_TIMEOUT);
    assert_eq!(waits.reply(), error("IOERR error or timeout reading to target instance"));
    assert!(master.is_master() && !heir.is_master());

    let big = format!("{{{}}}", cluster.tag_of(1));
    let fill = "local t = {} for i = ARGV[1], ARGV[1] + 1999 do t[#t + 1] = i t[#t + 1] = 'm' .. i end \
                return redis.call('ZADD', KEYS[1], unpack(t))";
    for first in (0..600_000).step_by(2_000) {
        assert_eq!(helper.ask(&["EVAL", fill, "1", &big, &i32::to_string(&first)]), Reply::Int(2_000));
    }
    let Reply::Bulk(payload) = helper.ask(&["DUMP", &big]) else { panic!("no payload") };
    cluster.until_well();
    let head = format!("*5\r\n$7\r\nRESTORE\r\n${}\r\n{key}\r\n$1\r\n0\r\n${}\r\n", key.len(), payload.len());
    waits.try_send(&[head.as_bytes(), &payload, b"\r\n$7\r\nREPLACE\r\n"].concat()).unwrap();
    assert_eq!(waits.reply(), status("OK"));
    assert_eq!(master.ask(&["ZCARD", &key]), Reply::Int(600_000));
    assert!(master.is_master() && !heir.is_master());
}

/// The slot of this tag, to which somebody writes, gets another owner.
#[track_caller]
fn move_slot(tag: &str, from: &Node, to: &Node, load: &Load) -> String {
    let Reply::Int(slot) = from.ask(&["CLUSTER", "KEYSLOT", tag]) else { panic!("no slot") };
    let (slot, port) = (slot.to_string(), to.known.to_string());
    load.goes_on();
    to.obeys(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from.id()]);
    from.obeys(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to.id()]);
    load.goes_on();
    loop {
        let keys = from.ask(&["CLUSTER", "GETKEYSINSLOT", &slot, "7"]);
        let keys: Vec<String> = keys.list().iter().map(Reply::text).collect();
        if keys.is_empty() {
            break;
        }
        let mut order = vec!["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "KEYS"];
        order.extend(keys.iter().map(String::as_str));
        from.obeys(&order);
    }
    load.goes_on();
    for node in [to, from] {
        node.obeys(&["CLUSTER", "SETSLOT", &slot, "NODE", &to.id()]);
    }
    load.goes_on();
    slot
}

#[test]
fn a_slot_moves_while_it_is_written() {
    let cluster = Cluster::form(vec![binary(); 2], 2);
    let (from, to) = (&cluster.0[0], &cluster.0[1]);
    // Nobody fails here, however long a busy disk holds one of them up.
    cluster.0.iter().for_each(|node| node.obeys(&["CONFIG", "SET", "cluster-node-timeout", "15000"]));
    let tag = cluster.tag_of(0);
    let load = Load::start(&cluster, &tag);
    let slot = move_slot(&tag, from, to, &load);
    let written = load.stop();
    assert_eq!(written.errors, [""; 0]);
    assert_there(&cluster, &tag, &written.done);
    assert_eq!(to.ask(&["CLUSTER", "COUNTKEYSINSLOT", &slot]), Reply::Int(written.done.len() as i64));
}

#[test]
fn a_cluster_is_restarted_node_by_node_and_as_a_whole() {
    let mut cluster = Cluster::form(vec![binary(); 4], 2);
    let tag = cluster.tag_of(0);
    let load = Load::start(&cluster, &tag);
    load.goes_on();
    for at in 0..4 {
        if cluster.0[at].is_master() {
            let (node, heir) = (&cluster.0[at], &cluster.0[(at + 2) % 4]);
            heir.obeys(&["CLUSTER", "FAILOVER"]);
            wait_until("the roles to change", || heir.is_master() && node.follows(heir));
        }
        cluster.0[at].restart();
        cluster.until_well();
    }
    load.goes_on();
    let written = load.stop();
    assert_there(&cluster, &tag, &written.done);

    // Who they are and what they own; not the times of pings.
    let known = |cluster: &Cluster| -> Vec<Vec<String>> {
        let parts = |node: &Node| node.line().split(' ').map(str::to_owned).collect::<Vec<_>>();
        let lasting = |parts: Vec<String>| [&parts[..4], &parts[6..]].concat();
        cluster.0.iter().map(parts).map(lasting).collect()
    };
    let before = known(&cluster);
    cluster.0.iter_mut().for_each(Node::kill);
    cluster.0.iter_mut().for_each(Node::start);
    cluster.until_well();
    assert_eq!(known(&cluster), before);
    assert_there(&cluster, &tag, &written.done);
}

/// Neither its files nor a replica that knows the same history bring back what a reset node has dropped.
#[test]
fn a_replica_that_is_reset_has_lost_its_data_for_good() {
    let mut cluster = Cluster::form(vec![binary(); 3], 1);
    let tag = cluster.tag_of(0);
    for number in 0..20 {
        cluster.0[0].obeys(&["SET", &format!("{{{tag}}}{number}"), "x"]);
    }
    let count = |node: &Node, keys: i64| node.ask(&["DBSIZE"]) == Reply::Int(keys);
    wait_until("all have the keys", || cluster.0.iter().all(|node| count(node, 20)));
    let (former, other) = (&cluster.0[1], &cluster.0[2]);
    former.obeys(&["CLUSTER", "RESET"]);
    assert!(former.is_master() && count(former, 0));
    former.obeys(&["CLUSTER", "MEET", "127.0.0.1", &other.port.to_string()]);
    let id = former.id();
    wait_until("it follows", || other.ask(&["CLUSTER", "REPLICATE", &id]) == status("OK"));
    wait_until("it has what its master has", || other.client().info("master_link_status") == "up" && count(other, 0));
    cluster.0[1].restart();
    assert!(count(&cluster.0[1], 0));
}

/// The bus stays where it is, and so do the other nodes' links to it.
#[test]
fn a_node_keeps_the_port_of_its_bus_when_that_for_clients_changes() {
    let (port, next) = (cluster_ports(1), free_port());
    let mut command = Command::new(binary());
    let started = Server::on_port(Folder::new(), command.args(["--cluster-enabled", "yes", "--save", ""]), port);
    let Ok(server) = started else { panic!("the node does not start") };
    let mut client = server.client();
    assert_eq!(client.ask(&["CONFIG", "SET", "port", &next.to_string()]), status("OK"));
    let known = format!(":{next}@{}", port + 10_000);
    wait_until("it tells its ports", || client.ask(&["CLUSTER", "NODES"]).text().contains(&known));
}

#[test]
fn a_node_remembers_itself_unless_its_file_is_taken_away() {
    let port = cluster_ports(1);
    let start = |folder: Folder| {
        let mut command = Command::new(binary());
        command.args(["--cluster-enabled", "yes", "--save", ""]);
        let started = Server::on_port(folder, &mut command, port);
        started.unwrap_or_else(|(_, ended)| panic!("the node does not start: {}", ended.output))
    };
    let id = |server: &Server| server.client().ask(&["CLUSTER", "MYID"]).text();
    // With another token it would lose the seat that it may have been given in the meantime.
    let token = |server: &Server| server.folder().read("nodes.conf.voters").lines().next().map(str::to_owned);
    let mut server = start(Folder::new());
    let (own, first) = (id(&server), token(&server));
    assert!(first.is_some());
    assert_eq!(server.client().ask(&["CLUSTER", "ADDSLOTS", "1"]), status("OK"));
    // Cut off anywhere, by a full disk or a power failure.
    for kept in [40, 0] {
        server.stop();
        let folder = server.into_folder();
        let text = folder.read("nodes.conf");
        folder.write("nodes.conf", &text[..kept]);
        server = start(folder);
        assert_eq!((id(&server), token(&server)), (own.clone(), first.clone()), "{kept} bytes kept");
    }
    // A slip of an administrator is told with its line, and ends the start.
    server.stop();
    let folder = server.into_folder();
    let text = folder.read("nodes.conf");
    folder.write("nodes.conf", &text.replace("myself,master", "myself,mister"));
    let mut command = Command::new(binary());
    let refused = Server::on_port(folder, command.args(["--cluster-enabled", "yes", "--save", ""]), port);
    let Err((folder, ended)) = refused else { panic!("it starts") };
    assert!(ended.output.contains("line 1: 'mister' is no flag of a node"), "{}", ended.output);
    std::fs::remove_file(folder.join("nodes.conf")).unwrap();
    assert_ne!(id(&start(folder)), own);
}
