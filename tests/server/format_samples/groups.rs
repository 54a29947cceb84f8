//! The directories that `tests/data/formats/record.sh` has recorded from replicas, sentinels and cluster nodes.
//!
//! Each directory is named after the port of its server. The tests replace these ports with free ones.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{ask, cli, copy_into, copy_of, run, samples};
use crate::fixtures::nodes::Node;
use crate::harness::{Reply, Server, TempDir, binary, free_port, status, wait_until};
use crate::moving::migration_tool::assert_says;
use crate::persistence::aof_history::{HISTORY, START, TestClock};

const SERVERS: [u16; 3] = [1701, 1702, 1703];
const SENTINELS: [u16; 3] = [1711, 1712, 1713];

/// Pairs of a recorded port and the port that replaces it.
struct Ports(Vec<(u16, u16)>);

impl Ports {
    fn free() -> Ports {
        Ports(SERVERS.into_iter().chain(SENTINELS).map(|port| (port, free_port())).collect())
    }

    fn of(&self, recorded: u16) -> u16 {
        self.0.iter().find(|(old, _)| *old == recorded).unwrap().1
    }

    /// Replaces the ports in the names of the files, and in the files that hold addresses.
    fn apply(&self, dir: &TempDir) {
        const WITH_ADDRESSES: [&str; 4] = ["nodes.conf", "nodes.conf.before", "nodes.conf.before2", "sentinel.conf"];
        for (old, new) in &self.0 {
            for prefix in ["ack-group", "sentinel-lease"] {
                let [from, to] = [old, new].map(|port| dir.join(&format!("{prefix}-{port}")));
                if from.exists() {
                    fs::rename(from, &to).unwrap();
                }
            }
        }
        let leases = self.0.iter().map(|(_, new)| format!("sentinel-lease-{new}"));
        for name in WITH_ADDRESSES.map(String::from).into_iter().chain(leases).filter(|it| dir.join(it).exists()) {
            let word = |word: &str| {
                let (text, end) = word.split_at(word.trim_end().len());
                let replaced = self.0.iter().find_map(|(old, new)| match text.strip_prefix("127.0.0.1:") {
                    None => (text == old.to_string()).then(|| new.to_string()),
                    Some(rest) if rest == old.to_string() => Some(format!("127.0.0.1:{new}")),
                    Some(rest) => rest
                        .strip_prefix(&format!("{old}@{}", old + 10_000))
                        .map(|rest| format!("127.0.0.1:{new}@{}{rest}", new + 10_000)),
                });
                replaced.unwrap_or(text.to_owned()) + end
            };
            dir.write(&name, &dir.read(&name).split_inclusive([' ', '\n']).map(word).collect::<String>());
        }
    }

    /// Starts a server or a sentinel on a copy of its directory.
    fn start(&self, sample: &Path, recorded: u16, options: &str) -> Server {
        let dir = copy_of(&sample.join(recorded.to_string()));
        self.apply(&dir);
        let mut command = Command::new(binary());
        if SENTINELS.contains(&recorded) {
            // After a split vote, the default would delay the next election by minutes.
            dir.write("sentinel.conf", &(dir.read("sentinel.conf") + "sentinel failover-timeout m 3000\n"));
            command.arg(dir.join("sentinel.conf")).arg("--sentinel").arg("--dir").arg(dir.path());
        } else {
            command.args(["--save", "", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"]);
        }
        let server = Server::loading_on_port(dir, command.args(options.split_whitespace()), self.of(recorded));
        wait_until("the load", || server.client().info("loading") != "1");
        server
    }
}

#[test]
fn master_and_replica_continue_with_a_partial_sync_after_a_clean_shutdown() {
    for sample in ["stopped-pair", "promoted-pair"].into_iter().flat_map(samples) {
        let config = "save \"\"\nappendonly yes\n";
        let master = Server::in_dir(copy_of(&sample.join("master")), config);
        let config = format!("{config}replicaof 127.0.0.1 {}\n", master.port);
        let replica = Server::in_dir(copy_of(&sample.join("replica")), &config);
        wait_until("the sync", || replica.client().info("master_link_status") == "up");
        assert_eq!(["sync_full", "sync_partial_ok"].map(|it| master.client().info(it)), ["0", "1"], "{sample:?}");
        assert_eq!([&master, &replica].map(|it| ask(&mut it.client(), "GET key")), ["new"; 2], "{sample:?}");
    }
}

#[test]
fn sentinel_remembers_its_failover_and_its_peers() {
    for sample in samples("sentinel-group") {
        let ports = Ports::free();
        let sentinel = ports.start(&sample, 1711, "");
        let mut client = sentinel.client();
        assert!(matches!(client.call(&["SENTINEL", "MYID"]), Reply::Error(_)), "{sample:?}");
        run(&mut client, "AUTH password");
        let recorded = fs::read_to_string(sample.join("1711/sentinel.conf")).unwrap();
        assert!(recorded.contains(&format!("sentinel myid {}\n", ask(&mut client, "SENTINEL MYID"))), "{sample:?}");
        let master = ask(&mut client, "SENTINEL MASTER m");
        let port = format!("port {}", ports.of(1702));
        for field in [&port, "config-epoch 1", "down-after-milliseconds 4000", "num-other-sentinels 2", "quorum 2"] {
            assert!(master.contains(&format!(" {field} ")), "{sample:?}, {field}: {master}");
        }
        assert_eq!(ask(&mut client, "SENTINEL CONFIG GET discovery"), "discovery no", "{sample:?}");
        let replicas = ask(&mut client, "SENTINEL REPLICAS m");
        assert!(replicas.contains(&format!(" port {} ", ports.of(1701))), "{sample:?}: {replicas}");
    }
}

#[test]
fn master_with_a_lease_file_holds_its_first_write() {
    for (name, port) in [("sentinel-group", 1702), ("strict-lease", 1701)] {
        for sample in samples(name) {
            let (ports, dir) = (Ports::free(), copy_of(&sample.join(port.to_string())));
            ports.apply(&dir);
            let began = Instant::now();
            let mut command = Command::new(binary());
            let started = Server::on_port(dir, command.args(["--save", "", "--appendonly", "yes"]), ports.of(port));
            let master = started.unwrap_or_else(|(_, exited)| panic!("{}", exited.output));
            assert_eq!(ask(&mut master.client(), "SET key new GET"), "value", "{sample:?}");
            assert!(began.elapsed() > Duration::from_millis(1400), "{sample:?}");
        }
    }
}

#[test]
fn group_with_durable_writes_elects_a_master_after_a_clean_shutdown() {
    for sample in samples("durable-group") {
        let ports = Ports::free();
        let servers = SERVERS.map(|port| {
            let role = if port == 1701 { String::new() } else { format!("--replicaof 127.0.0.1 {}", ports.of(1701)) };
            let server = ports.start(&sample, port, &format!("--min-replicas-to-ack 1 {role}"));
            assert_eq!(server.client().info("ack_group_members"), "3", "{sample:?}, {port}");
            server
        });
        let _sentinels = SENTINELS.map(|port| ports.start(&sample, port, ""));
        wait_until("an acknowledged write", || {
            let write = |server: &Server| server.client().try_call(&[&["SET", "later", "1"]]);
            servers.iter().any(|server| write(server) == Some(status("OK")))
        });
        for server in &servers {
            let read = || server.client().try_call(&[&["EXISTS", "key", "later"]]);
            wait_until("both keys", || read() == Some(Reply::Int(2)));
        }
    }
}

/// Returns the three nodes of a sample, which are not started yet. A fourth node has no directory and stays down.
fn cluster_nodes(sample: &Path, passwords: [&str; 3]) -> [Node; 3] {
    let nodes = passwords.map(|password| Node::new(binary()).with_password(password).with("--search-timeout 60000"));
    let ports = nodes.iter().map(|node| node.port).chain([free_port()]);
    let ports = Ports(SERVERS.into_iter().chain([1704]).zip(ports).collect());
    for (node, port) in nodes.iter().zip(SERVERS) {
        copy_into(&sample.join(port.to_string()), node.dir());
        ports.apply(node.dir());
    }
    nodes
}

fn has_all_voters(node: &Node) -> bool {
    node.call(&["CLUSTER", "INFO"]).text().contains("cluster_voters_reachable:3")
}

#[test]
fn cluster_restarts_after_a_crash_with_its_roles_slots_voters_and_index() {
    for sample in samples("cluster") {
        let mut nodes = cluster_nodes(&sample, ["password"; 3]);
        // A node that cannot read its voter state draws a new token, and the cluster then forms a new voter set.
        let token = |node: &Node| node.dir().read("nodes.conf.voters").lines().next().unwrap().to_owned();
        let stored_tokens = nodes.each_ref().map(token);
        nodes.iter_mut().for_each(Node::start);
        wait_until("the cluster", || nodes.iter().all(|node| node.is_healthy() && has_all_voters(node)));
        assert_eq!(nodes.each_ref().map(token), stored_tokens, "{sample:?}");
        let [first, second, replica] = &nodes;
        assert!(replica.is_replica_of(first), "{sample:?}");
        assert_eq!(nodes.each_ref().map(|node| ask(&mut node.client(), "DBSIZE")), ["2", "32", "2"], "{sample:?}");
        assert!(first.myself_line().ends_with(&format!(" 0-7364 7366-8191 [3168->-{}]", second.id())), "{sample:?}");
        assert!(second.myself_line().ends_with(&format!(" 7365 8192-16383 [3168-<-{}]", first.id())), "{sample:?}");
        assert_eq!(ask(&mut second.client(), "HGET {c}key t"), "x", "{sample:?}");
        let count = ["FT.SEARCH", "i", "@t:{x}", "LIMIT", "0", "0"];
        wait_until("the documents of both masters", || first.call(&count) == Reply::Array(vec![Reply::Int(3)]));
    }
}

/// Nodes with different passwords cannot pair, so only the stored keys let them connect.
#[test]
fn cluster_bus_stays_closed_and_accepts_the_stored_keys() {
    for sample in samples("cluster") {
        let mut nodes = cluster_nodes(&sample, ["one", "two", "three"]);
        for node in &mut nodes {
            node.start();
            assert_eq!(node.client().info("cluster_bus_access"), "closed", "{sample:?}");
        }
        let has_pongs = |node: &Node| node.call(&["CLUSTER", "INFO"]).text().contains("pong_received");
        wait_until("the links", || nodes.iter().all(|node| has_pongs(node) && has_all_voters(node)));
    }
}

#[test]
fn cluster_node_starts_from_either_backup_of_nodes_conf() {
    for sample in samples("cluster") {
        for removed in ["nodes.conf.before", "nodes.conf.before2"] {
            let [mut node, ..] = cluster_nodes(&sample, ["password"; 3]);
            let text = node.dir().read("nodes.conf");
            node.dir().write("nodes.conf", "");
            fs::remove_file(node.dir().join(removed)).unwrap();
            node.start();
            let myself = text.lines().find(|line| line.contains("myself")).unwrap();
            assert!(myself.starts_with(&node.id()) && node.myself_line().contains("-8191"), "{sample:?}, {removed}");
        }
    }
}

#[test]
fn stopped_cluster_resumes_and_its_position_file_shows_that_an_aof_is_outdated() {
    for sample in samples("cluster/stopped") {
        let mut nodes = cluster_nodes(&sample, ["password"; 3]);
        nodes.iter_mut().for_each(Node::start);
        wait_until("the cluster", || nodes.iter().all(|node| node.is_healthy() && has_all_voters(node)));
        let [master, _, replica] = &mut nodes;
        assert_eq!(["sync_full", "sync_partial_ok"].map(|it| master.client().info(it)), ["0", "1"], "{sample:?}");
        master.call_ok(&["SET", "{b}later", "1"]);
        wait_until("the write", || replica.call(&["DBSIZE"]) == Reply::Int(3));
        master.kill();
        let old = sample.join("1701");
        fs::remove_dir_all(master.dir().join("appendonlydir")).unwrap();
        let mut copy = Command::new("cp");
        copy.arg("-r").args(["appendonlydir", "nodes.conf.position"].map(|name| old.join(name)));
        assert!(copy.arg(master.dir().path()).status().unwrap().success());
        master.start();
        wait_until("the failover", || master.is_replica_of(replica));
        assert_eq!(ask(&mut replica.client(), "GET {b}later"), "1", "{sample:?}");
    }
}

#[test]
fn open_vote_makes_the_master_take_a_higher_epoch() {
    for sample in samples("open-vote") {
        let mut nodes = cluster_nodes(&sample, [""; 3]);
        let text = nodes[1].dir().read("nodes.conf");
        let vote: u64 = text.split_once("openVote ").unwrap().1.split(',').nth(1).unwrap().parse().unwrap();
        nodes.iter_mut().for_each(Node::start);
        let epoch = || nodes[0].myself_line().split(' ').nth(6).unwrap().parse::<u64>().unwrap();
        wait_until("the new epoch", || epoch() > vote && nodes[0].is_healthy());
        assert_eq!(ask(&mut nodes[0].client(), "SET key new GET"), "value", "{sample:?}");
    }
}

#[test]
fn undo_does_not_list_the_marked_deletions_of_migrate() {
    let Some(clock) = TestClock::new() else { return };
    clock.set(START + 100, []);
    for sample in samples("cluster") {
        let server = clock.start(copy_of(&sample.join("1701")), HISTORY);
        let output = cli(server.port, &["--undo"]);
        assert!(output.code == Some(0) && !output.out.contains("--command DEL"), "{sample:?}: {output:?}");
    }
}

#[test]
fn cluster_backup_can_be_restored_and_replaced() {
    for sample in samples("cluster") {
        let (backup, mut node) = (copy_of(&sample.join("backup")), Node::new(binary()));
        node.start();
        run(&mut node.client(), "CLUSTER ADDSLOTSRANGE 0 16383");
        wait_until("the cluster", || node.is_healthy());
        let files = fs::read_dir(backup.path()).unwrap().map(|file| file.unwrap().path());
        for file in files.filter(|file| file.extension().is_some_and(|it| it == "rdb")) {
            assert_says(&cli(node.port, &["--restore-from", file.to_str().unwrap()]), 0, "");
        }
        assert_eq!(ask(&mut node.client(), "DBSIZE"), "34", "{sample:?}");
        let args = ["--cluster", "backup", &format!("127.0.0.1:{}", node.port), backup.path().to_str().unwrap()];
        assert_says(&cli(node.port, &args), 0, "");
    }
}
