//! Runbook test: an administrator builds a cluster from existing standalone servers with CLUSTER MEET, CLUSTER
//! REPLICATE and manual file edits, without `start-cluster.sh`.
//!
//! Four loopback addresses stand in for four machines. The steps run in order on the same nodes, and each step is
//! reported as a separate test.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Instant;

use crate::harness::{Client, Reply, Server, TempDir, binary, bulk, cluster_ports, error, status, wait_until};

/// The addresses of two masters, followed by those of their replicas.
const MACHINES: [&str; 4] = ["127.5.6.195", "127.5.7.161", "127.5.6.116", "127.5.7.162"];
const PASSWORD: &str = "johnny";
const NODES_FILE: &str = "nodes-6379.conf";
/// Directives appended to redis.conf to turn a standalone server into a cluster node.
const CLUSTER_CONFIG: &str = "appendonly\tyes\ncluster-enabled\tyes\ncluster-config-file\tnodes-6379.conf\n\
                       cluster-node-timeout\t5000\n";
/// Keys that exist before the cluster is created, with their hash slots.
const KEYS: [(&str, u16); 7] = [
    ("age", 741),
    ("user", 5474),
    ("qq", 5598),
    ("name", 5798),
    ("user2", 12233),
    ("java framework", 13119),
    ("a", 15495),
];

type Nodes = [Machine; 4];

/// Defines one test per step. The steps run only once, in the order listed.
macro_rules! steps {
    ($($step:ident)*) => {
        const STEPS: &[(&str, fn(&mut Nodes))] = &[$((stringify!($step), $step)),*];
        mod step {
            $(#[test] #[ignore = "slow"] fn $step() { super::assert_step_passed(stringify!($step)); })*
        }
    };
}

steps! {
    standalone_server_keeps_keys_when_cluster_is_enabled
    node_id_survives_restart
    each_key_has_one_of_16384_slots
    a_node_claims_the_slots_of_its_keys
    cluster_meet_connects_all_nodes
    slot_conflict_is_won_by_higher_epoch
    empty_nodes_become_replicas
    cluster_info_reports_incomplete_slot_coverage
    incomplete_slot_coverage_gives_clusterdown
    key_in_lost_slot_is_deleted
    slots_added_to_nodes_conf_are_served
    wrong_node_redirects_with_moved
    multi_key_commands_require_one_slot
    missing_key_in_migrating_slot_redirects_with_ask
    cluster_nodes_output_and_nodes_conf_formats_of_all_releases
    one_unassigned_slot_takes_cluster_down
    all_nodes_report_that_two_voting_masters_cannot_fail_over
    cluster_failover_takeover_promotes_replica
    stopped_master_fails_over_automatically
}

/// Panics if `step` or an earlier step failed.
///
/// The first test to call this runs all the steps. That test also panics if a later step fails, because only its
/// captured output contains the node logs.
#[track_caller]
fn assert_step_passed(step: &str) {
    static FAILED: OnceLock<Option<(usize, String)>> = OnceLock::new();
    let mut is_first = false;
    let failed = FAILED.get_or_init(|| {
        is_first = true;
        run_steps()
    });
    let own = STEPS.iter().position(|(name, _)| *name == step).unwrap();
    if let Some((at, message)) = failed.as_ref().filter(|(at, _)| is_first || *at <= own) {
        panic!("{}: {message}", STEPS[*at].0);
    }
}

/// Runs the steps in order. Returns the index and panic message of the first one that fails.
fn run_steps() -> Option<(usize, String)> {
    let mut at = 0;
    let run_all = || {
        let mut nodes = start_standalone_servers();
        for (number, (name, step)) in STEPS.iter().enumerate() {
            at = number;
            let begun = Instant::now();
            step(&mut nodes);
            println!("{name}: {:?}", begun.elapsed());
        }
    };
    let panic = catch_unwind(AssertUnwindSafe(run_all)).err()?;
    let message = panic.downcast_ref::<String>().cloned();
    Some((at, message.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default()))
}

struct Machine {
    address: &'static str,
    port: u16,
    /// The running server. While it is stopped, this is `None` and `dir` holds its directory.
    server: Option<Server>,
    dir: Option<TempDir>,
}

impl Machine {
    #[track_caller]
    fn start(&mut self) {
        let mut command = Command::new(binary());
        let started = Server::on_port(self.dir.take().unwrap(), command.arg("redis.conf"), self.port);
        self.server = Some(started.unwrap_or_else(|(_, ended)| panic!("{self} does not start: {}", ended.output)));
    }

    /// Stops the server and returns its directory, so that the caller can edit the files.
    #[track_caller]
    fn stop(&mut self) -> &TempDir {
        let mut server = self.server.take().unwrap();
        assert_eq!(server.stop(), Some(0));
        self.dir.insert(server.into_dir())
    }

    #[track_caller]
    fn client(&self) -> Client {
        let mut client = Client::connect_to(self.address, self.port);
        assert_eq!(client.call(&["AUTH", PASSWORD]), status("OK"));
        client
    }

    #[track_caller]
    fn call(&self, args: &[&str]) -> Reply {
        self.client().call(args)
    }

    fn log(&self) -> String {
        self.server.as_ref().map(Server::log).unwrap_or_default()
    }

    fn id(&self) -> String {
        self.call(&["CLUSTER", "MYID"]).text()
    }

    /// Returns the fields of this node's CLUSTER NODES line for node `id`.
    fn cluster_nodes_fields(&self, id: &str) -> Vec<String> {
        let nodes = self.call(&["CLUSTER", "NODES"]).text();
        let line = nodes.lines().find(|line| line.starts_with(id)).unwrap_or_default();
        line.split(' ').map(str::to_owned).collect()
    }

    fn slots_of(&self, id: &str) -> String {
        self.cluster_nodes_fields(id).get(8..).unwrap_or_default().join(" ")
    }

    /// Returns a field of CLUSTER INFO.
    fn cluster_info(&self, field: &str) -> String {
        let text = self.call(&["CLUSTER", "INFO"]).text();
        text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or("").to_owned()
    }

    fn is_replica_of(&self, master: &str) -> bool {
        self.cluster_nodes_fields(&self.id())[2..4] == ["myself,slave", master]
            && self.client().info("master_link_status") == "up"
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.address, self.port)
    }
}

fn moved(slot: u16, to: &Machine) -> Reply {
    error(&format!("MOVED {slot} {to}"))
}

#[track_caller]
fn wait_for_cluster_ok(nodes: &Nodes) {
    wait_until("all nodes to report cluster_state:ok", || {
        nodes.iter().all(|node| node.cluster_info("cluster_state") == "ok")
    });
}

/// Sets a directive on all nodes and persists it with CONFIG REWRITE.
#[track_caller]
fn configure(nodes: &Nodes, name: &str, value: &str) {
    for node in nodes {
        assert_eq!(node.call(&["CONFIG", "SET", name, value]), status("OK"));
        assert_eq!(node.call(&["CONFIG", "REWRITE"]), status("OK"));
    }
}

/// Starts four standalone servers, of which the first two hold data.
#[track_caller]
fn start_standalone_servers() -> Nodes {
    let port = cluster_ports(1);
    MACHINES.map(|address| {
        let dir = TempDir::new();
        let text = format!(
            "bind\t{address}\nbind-source-addr\t{address}\nrequirepass\t{PASSWORD}\nmasterauth\t{PASSWORD}\n\
             repl-diskless-sync-delay\t0\n"
        );
        dir.write("redis.conf", &text);
        let mut machine = Machine { address, port, server: None, dir: Some(dir) };
        machine.start();
        let keys = if address == MACHINES[0] { &KEYS[..] } else { &KEYS[1..2] };
        for (key, _) in keys.iter().filter(|_| MACHINES[..2].contains(&address)) {
            assert_eq!(machine.call(&["SET", key, address]), status("OK"));
        }
        machine
    })
}

/// The servers switch from RDB to AOF persistence in the same restart.
fn standalone_server_keeps_keys_when_cluster_is_enabled(nodes: &mut Nodes) {
    for node in nodes.iter_mut() {
        let dir = node.stop();
        dir.write("redis.conf", &(dir.read("redis.conf") + CLUSTER_CONFIG));
        node.start();
    }
    assert_eq!(nodes[0].call(&["DBSIZE"]), Reply::Int(7));
    assert_eq!(nodes[0].client().info("aof_bootstrapped_from_rdb"), "1");
}

fn node_id_survives_restart(nodes: &mut Nodes) {
    let node = &mut nodes[0];
    let id = node.id();
    assert!(id.len() == 40 && id.bytes().all(|b| b.is_ascii_hexdigit()), "{id}");
    assert!(node.stop().read(NODES_FILE).contains(&id));
    node.start();
    assert_eq!(node.id(), id);
    assert_eq!(node.call(&["DBSIZE"]), Reply::Int(7));
}

fn each_key_has_one_of_16384_slots(nodes: &mut Nodes) {
    for (key, slot) in KEYS {
        assert_eq!(nodes[0].call(&["CLUSTER", "KEYSLOT", key]), Reply::Int(slot.into()));
    }
    assert_eq!(nodes[2].call(&["CLUSTER", "ADDSLOTS", "16384"]), error("ERR Invalid or out of range slot"));
}

fn a_node_claims_the_slots_of_its_keys(nodes: &mut Nodes) {
    assert_eq!(nodes[0].slots_of(&nodes[0].id()), "741 5474 5598 5798 12233 13119 15495");
}

fn cluster_meet_connects_all_nodes(nodes: &mut Nodes) {
    let ids = nodes.each_ref().map(Machine::id);
    let port = nodes[0].port.to_string();
    // Two nodes claim slot 5474. Without BUMPEPOCH, it would be random which node has the higher epoch and keeps the
    // slot.
    assert!(nodes[1].call(&["CLUSTER", "BUMPEPOCH"]).text().starts_with("BUMPED"));
    let is_master = |node: &Machine, id: &String| {
        node.cluster_nodes_fields(id).get(2).is_some_and(|word| word.trim_start_matches("myself,") == "master")
    };
    for (other, id) in nodes.iter().zip(&ids).skip(1) {
        assert_eq!(nodes[0].call(&["CLUSTER", "MEET", other.address, &port]), status("OK"));
        wait_until("the node to be a master here", || is_master(&nodes[0], id));
    }
    wait_until("all to know four masters", || nodes.iter().all(|node| ids.iter().all(|id| is_master(node, id))));
    assert_eq!(nodes[0].cluster_info("cluster_failover_possible"), "0");
    // OK only means that the handshake was started.
    assert_eq!(nodes[0].call(&["CLUSTER", "MEET", nodes[2].address, "1"]), status("OK"));
}

fn slot_conflict_is_won_by_higher_epoch(nodes: &mut Nodes) {
    let id = nodes[1].id();
    wait_until("all nodes to agree on the slot's owner", || nodes.iter().all(|node| node.slots_of(&id) == "5474"));
}

fn empty_nodes_become_replicas(nodes: &mut Nodes) {
    let ids = nodes.each_ref().map(Machine::id);
    // CLUSTER REPLICATE is rejected on a node that has keys, and from an unauthenticated client.
    let request = ["CLUSTER", "REPLICATE", &ids[0]];
    let refusal = "ERR To set a master the node must be empty and without assigned slots.";
    assert_eq!(nodes[1].call(&request), error(refusal));
    let mut unauthenticated = Client::connect_to(nodes[2].address, nodes[2].port);
    assert_eq!(unauthenticated.call(&request), error("NOAUTH Authentication required."));
    for (replica, master) in nodes[2..].iter().zip(&ids) {
        assert_eq!(replica.call(&["CLUSTER", "REPLICATE", master]), status("OK"));
    }
    wait_until("the replicas to follow", || nodes[2..].iter().zip(&ids).all(|(replica, id)| replica.is_replica_of(id)));
}

fn cluster_info_reports_incomplete_slot_coverage(nodes: &mut Nodes) {
    for (field, value) in [("state", "fail"), ("slots_assigned", "7"), ("known_nodes", "4"), ("size", "2")] {
        assert_eq!(nodes[1].cluster_info(&format!("cluster_{field}")), value, "{field}");
    }
    for field in [
        "slots_ok",
        "slots_pfail",
        "slots_fail",
        "current_epoch",
        "my_epoch",
        "stats_messages_sent",
        "stats_messages_received",
        "quorum",
    ] {
        let value = nodes[1].cluster_info(&format!("cluster_{field}"));
        assert!(value.parse::<u64>().is_ok(), "{field}: {value}");
    }
}

fn incomplete_slot_coverage_gives_clusterdown(nodes: &mut Nodes) {
    assert_eq!(nodes[0].call(&["GET", "user2"]), error("CLUSTERDOWN The cluster is down"));
    assert_eq!(nodes[0].call(&["GET", "password"]), error("CLUSTERDOWN Hash slot not served"));
}

fn key_in_lost_slot_is_deleted(nodes: &mut Nodes) {
    wait_until("one key to be deleted", || nodes[0].call(&["KEYS", "*"]).list().len() == 6);
    assert!(!nodes[0].call(&["KEYS", "*"]).list().contains(&bulk("user")));
    assert_eq!(nodes[1].call(&["KEYS", "*"]).list(), [bulk("user")]);
}

/// The slot ranges added to nodes.conf include some slots of the other master, which keeps those slots.
fn slots_added_to_nodes_conf_are_served(nodes: &mut Nodes) {
    let ids = nodes.each_ref().map(Machine::id);
    for (node, slots) in nodes.iter_mut().zip(["0-10000", "10001-16383", "", ""]) {
        let dir = node.stop();
        let edited = |line: &str| {
            let words: Vec<&str> = line.split(' ').take(8).collect();
            let is_edited = line.contains("myself") && !slots.is_empty();
            if is_edited { format!("{} {slots}\n", words.join(" ")) } else { format!("{line}\n") }
        };
        let text: String = dir.read(NODES_FILE).lines().map(edited).collect();
        dir.write(NODES_FILE, &text);
    }
    nodes.iter_mut().for_each(Machine::start);
    assert_eq!(nodes.each_ref().map(Machine::id), ids);
    wait_for_cluster_ok(nodes);
    wait_until("the replicas to follow", || nodes[2..].iter().zip(&ids).all(|(replica, id)| replica.is_replica_of(id)));
}

fn wrong_node_redirects_with_moved(nodes: &mut Nodes) {
    let [first, second, replica, _] = &*nodes;
    assert_eq!(first.call(&["SET", "username", PASSWORD]), moved(14315, second));
    assert_eq!(first.call(&["GET", "user"]), moved(5474, second));
    assert_eq!(second.call(&["GET", "user"]), bulk(second.address));
    assert_eq!(first.call(&["SET", "password", "123"]), status("OK"));
    let mut client = replica.client();
    assert_eq!(client.call(&["GET", "password"]), moved(9540, first));
    assert_eq!(client.call(&["READONLY"]), status("OK"));
    wait_until("the replica to have it", || client.call(&["GET", "password"]) == bulk("123"));
}

fn multi_key_commands_require_one_slot(nodes: &mut Nodes) {
    let refusal = "CROSSSLOT Keys in request don't hash to the same slot";
    assert_eq!(nodes[0].call(&["MGET", "age", "password"]), error(refusal));
    assert_eq!(nodes[0].call(&["MSET", "{password}1", "a", "{password}2", "b"]), status("OK"));
    assert_eq!(nodes[0].call(&["DEL", "{password}1", "{password}2"]), Reply::Int(2));
}

fn missing_key_in_migrating_slot_redirects_with_ask(nodes: &mut Nodes) {
    let [first, second, ..] = &*nodes;
    assert_eq!(first.call(&["CLUSTER", "SETSLOT", "9540", "MIGRATING", &second.id()]), status("OK"));
    assert_eq!(first.call(&["GET", "{password}1"]), error(&format!("ASK 9540 {second}")));
    assert_eq!(first.call(&["GET", "password"]), bulk("123"));
    assert_eq!(first.call(&["CLUSTER", "SETSLOT", "9540", "STABLE"]), status("OK"));
}

/// Converts a nodes.conf line to the format of the given Redis release.
fn as_written_by(release: &str, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let Some((host_port, bus)) = words[1].split_once('@') else { return line.to_owned() };
    let shard = if words[3] == "-" { words[0] } else { words[3] };
    let address = match release {
        "3.0" => host_port.to_owned(),
        "4.0" => format!("{host_port}@{bus}"),
        "7.0" => format!("{host_port}@{bus},name.example"),
        _ => format!("{host_port}@{bus},,tls-port=0,shard-id={shard}"),
    };
    format!("{} {address} {}", words[0], words[2..].join(" "))
}

fn cluster_nodes_output_and_nodes_conf_formats_of_all_releases(nodes: &mut Nodes) {
    let own = nodes[0].id();
    let bus = format!("{}@{}", nodes[0], nodes[0].port + 10_000);
    let line = nodes[1].cluster_nodes_fields(&own);
    assert_eq!([&line[1..4], &line[7..8]].concat(), [bus.as_str(), "master", "-", "connected"]);
    assert!(line[4..7].iter().all(|number| number.parse::<u64>().is_ok()), "{line:?}");
    let slots = nodes[0].slots_of(&own);
    assert_eq!(slots, "0-5473 5475-10000 12233 13119 15495");

    for release in ["3.0", "4.0", "7.0", "7.2"] {
        let dir = nodes[0].stop();
        let text: String = dir.read(NODES_FILE).lines().map(|line| as_written_by(release, line) + "\n").collect();
        dir.write(NODES_FILE, &text);
        nodes[0].start();
        assert_eq!((nodes[0].id(), nodes[0].slots_of(&own)), (own.clone(), slots.clone()), "{release}");
        // Otherwise the restarts would add up to one absence, which exceeds the node timeout on a busy machine.
        wait_for_cluster_ok(nodes);
        let is_answering = |node: &Machine| {
            let line = node.cluster_nodes_fields(&own);
            line[4] == "0" && line[7] == "connected"
        };
        wait_until("the other nodes to get an answer", || nodes[1..].iter().all(is_answering));
    }
}

fn one_unassigned_slot_takes_cluster_down(nodes: &mut Nodes) {
    let first = &nodes[0];
    assert_eq!(first.call(&["CLUSTER", "DELSLOTS", "0"]), status("OK"));
    assert_eq!(first.call(&["GET", "password"]), error("CLUSTERDOWN The cluster is down"));
    assert!(first.log().contains("Cluster state changed: fail: 1 slot"));
    assert_eq!(first.call(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]), status("OK"));
    wait_until("the other slots to be served", || first.call(&["GET", "password"]) == bulk("123"));
    assert_eq!(first.call(&["CONFIG", "SET", "cluster-require-full-coverage", "yes"]), status("OK"));
    assert_eq!(first.call(&["CLUSTER", "ADDSLOTS", "0"]), status("OK"));
    wait_for_cluster_ok(nodes);
}

/// `cluster-voters masters` is the Redis voting rule, under which a two-master cluster cannot fail over. This step also
/// lowers the node timeout from five to two seconds, which speeds up the remaining steps.
fn all_nodes_report_that_two_voting_masters_cannot_fail_over(nodes: &mut Nodes) {
    configure(nodes, "cluster-node-timeout", "2000");
    configure(nodes, "cluster-voters", "masters");
    let message = "2 masters, and both must agree - no failover is possible";
    wait_until("all nodes to report it in INFO", || {
        nodes.iter().all(|node| node.client().info("cluster_failover").starts_with(message))
    });
    wait_for_cluster_ok(nodes);
    let logged = nodes.each_ref().map(|node| node.log().len());
    nodes[0].stop();
    let message = "With fewer than three masters there is no automatic failover";
    let mut left = nodes.iter().zip(logged).skip(1);
    wait_until("the remaining nodes to log it", || {
        left.clone().all(|(node, before)| node.log()[before..].contains(message))
    });
    assert!(left.all(|(node, _)| node.cluster_info("cluster_failover_possible") == "0"));
}

/// The master that the previous step stopped is still down.
fn cluster_failover_takeover_promotes_replica(nodes: &mut Nodes) {
    let replica = &nodes[2];
    let refusal = error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE");
    wait_until("the replica to detect that its master is down", || replica.call(&["CLUSTER", "FAILOVER"]) == refusal);
    let refusal = error("ERR Too few voters are reachable to win an election. Use CLUSTER FAILOVER TAKEOVER");
    assert_eq!(replica.call(&["CLUSTER", "FAILOVER", "FORCE"]), refusal);
    assert_eq!(replica.client().info("role"), "slave");
    assert_eq!(replica.call(&["CLUSTER", "FAILOVER", "TAKEOVER"]), status("OK"));
    wait_until("the promoted replica to serve the key", || replica.call(&["GET", "password"]) == bulk("123"));
    let id = replica.id();
    nodes[0].start();
    wait_until("the old master to follow", || nodes[0].is_replica_of(&id));
}

/// With the default, `cluster-voters auto`, three of the four nodes vote, so automatic failover works.
fn stopped_master_fails_over_automatically(nodes: &mut Nodes) {
    configure(nodes, "cluster-voters", "auto");
    let failover_possible =
        |nodes: &Nodes| nodes.iter().all(|node| node.cluster_info("cluster_failover_possible") == "1");
    let ids = nodes.each_ref().map(Machine::id);
    // After the previous step, node 2 is the master of the first shard and node 0 is its replica.
    for (master, candidate) in [(2, 0), (1, 3)] {
        wait_until("three voters that answer", || failover_possible(nodes));
        assert_eq!(nodes[master].client().info("cluster_failover"), "possible for masters that have a replica");
        let key = if master == 1 { "username" } else { "password" };
        let mut client = nodes[master].client();
        assert_eq!(client.call(&["SET", key, "456"]), status("OK"));
        assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
        let new = format!("{{{key}}}new");
        nodes[master].stop();
        let stopped = Instant::now();
        wait_until("the replica to accept writes", || nodes[candidate].call(&["SET", &new, "1"]) == status("OK"));
        println!("replaced after {:?}", stopped.elapsed());
        assert_eq!(nodes[candidate].call(&["GET", key]), bulk("456"));
        nodes[master].start();
        wait_until("the old master to follow", || nodes[master].is_replica_of(&ids[candidate]));
    }
}
