//! `redis-cli --cluster`: creating, changing and repairing clusters of real nodes.
//!
//! Checks the output that scripts rely on, the exit codes, and above all that no key is lost. The cluster protocol
//! itself is tested in `tests/server/`. In the mixed-cluster test, half of the nodes are Redis 7.0.15 if it is
//! installed.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::cli::CLI;
use crate::cli_cluster_faults::KEY_BY_KEY;
use crate::harness::{ProcessOutput, SERVER, TempDir, redis7_binary};
use crate::ports::free_port;

pub struct Node {
    program: PathBuf,
    port: String,
    bus: String,
    pub process: Option<Child>,
    dir: TempDir,
}

impl Node {
    /// Starts a node on free ports. Retries with new ports if another program takes one first.
    fn new(program: &Path) -> Node {
        loop {
            let [port, bus] = [(); 2].map(|()| free_port().to_string());
            let mut node = Node { program: program.to_owned(), port, bus, process: None, dir: TempDir::new() };
            if node.try_start() {
                return node;
            }
        }
    }

    fn start(&mut self) {
        assert!(self.try_start(), "the node at port {} exited", self.port);
    }

    /// Starts the process and waits until it answers. Returns false if it exited.
    fn try_start(&mut self) -> bool {
        // Use a long node timeout: a node may stall for seconds on a busy machine, and few of these tests are about
        // failures.
        let settings =
            ["--cluster-enabled", "yes", "--cluster-node-timeout", "10000", "--appendonly", "yes", "--save", ""];
        let secrets = ["--requirepass", "pw", "--masterauth", "pw", "--repl-diskless-sync-delay", "0"];
        let process = Command::new(&self.program)
            .args(["--port", &self.port, "--cluster-port", &self.bus])
            .args(settings)
            .args(secrets)
            .current_dir(self.dir.path())
            .stdout(Stdio::null())
            .spawn();
        let process = self.process.insert(process.unwrap());
        let own = format!("process_id:{}\r\n", process.id());
        let mut is_up = false;
        wait_until("a node to answer", || {
            is_up = self.call(&["info", "server"]).contains(&own);
            is_up || self.process.as_mut().is_some_and(|process| process.try_wait().unwrap().is_some())
        });
        is_up
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn call(&self, args: &[&str]) -> String {
        cli(&self.dir, &[&["-p", &self.port], args].concat(), "").out.trim_end().to_owned()
    }

    pub fn id(&self) -> String {
        self.call(&["cluster", "myid"])
    }

    fn is_cluster_ok(&self) -> bool {
        self.call(&["cluster", "info"]).contains("cluster_state:ok")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn cli(dir: &TempDir, args: &[&str], input: &str) -> ProcessOutput {
    dir.run(CLI, &[&["-a", "pw", "--no-auth-warning"], args].concat(), input)
}

#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < end, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub struct Nodes(pub Vec<Node>);

impl Nodes {
    fn start(programs: &[&Path]) -> Nodes {
        Nodes(programs.iter().map(|program| Node::new(program)).collect())
    }

    /// Starts the nodes and creates a cluster from the first `count`, with `replicas` replicas per master.
    fn create_cluster(programs: &[&Path], count: usize, replicas: &str) -> Nodes {
        let nodes = Nodes::start(programs);
        let addresses: Vec<String> = nodes.0[..count].iter().map(Node::address).collect();
        let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
        nodes.run_ok(&[&["create"], addresses.as_slice(), &["--cluster-replicas", replicas, "--cluster-yes"]].concat());
        nodes.wait_until_ok(count);
        nodes
    }

    pub fn redstart(count: usize, members: usize) -> Nodes {
        Nodes::create_cluster(&vec![Path::new(SERVER); count], members, "0")
    }

    pub fn wait_until_ok(&self, count: usize) {
        wait_until("the cluster to be up", || self.0[..count].iter().all(Node::is_cluster_ok));
    }

    pub fn wait_until_agreed(&self) {
        let first = self.0[0].address();
        wait_until("all to agree", || self.run(&["check", &first], "").code == Some(0));
    }

    pub fn run(&self, args: &[&str], input: &str) -> ProcessOutput {
        cli(&self.0[0].dir, &[&["--cluster"], args].concat(), input)
    }

    /// Runs a `--cluster` subcommand, asserts success and returns the standard output.
    #[track_caller]
    pub fn run_ok(&self, args: &[&str]) -> String {
        let result = self.run(args, "");
        assert_eq!(result.code, Some(0), "{args:?}: {}{}", result.out, result.err);
        result.out
    }

    /// Asserts that a `--cluster` subcommand fails and prints `words`.
    #[track_caller]
    pub fn assert_fails(&self, args: &[&str], words: &str) {
        let result = self.run(args, "");
        assert!(
            result.code == Some(1) && [result.out.as_str(), &result.err].concat().contains(words),
            "{args:?}: {result:?}"
        );
    }

    /// Runs one command, following redirects.
    pub fn call(&self, args: &[&str]) -> String {
        self.0[0].call(&[&["-c"], args].concat())
    }

    pub fn keys(&self) -> usize {
        self.0.iter().map(|node| node.call(&["dbsize"]).parse::<usize>().unwrap_or(0)).sum()
    }
}

/// A script that creates keys of each type and one large key.
const DATA: &str = "redis.call('set', 'big', string.rep('x', 2000000)) redis.call('set', 'with space\\n', 1) \
    for i = 1, 500 do redis.call('set', 'key:' .. i, i) redis.call('rpush', 'list', i) redis.call('sadd', 'set', 'm' .. i) \
    redis.call('hset', 'hash', i, i) redis.call('zadd', 'zset', i, i) redis.call('xadd', 'stream', i .. '-0', 'f', i) end";

/// Returns one probe value for each key of `DATA`, and the total number of keys.
fn summary(nodes: &Nodes) -> Vec<String> {
    let commands: [&[&str]; 8] = [
        &["strlen", "big"],
        &["get", "with space\n"],
        &["get", "key:77"],
        &["lindex", "list", "-1"],
        &["scard", "set"],
        &["hget", "hash", "9"],
        &["zscore", "zset", "500"],
        &["xlen", "stream"],
    ];
    let mut replies: Vec<String> = commands.iter().map(|command| nodes.call(command)).collect();
    replies.push(nodes.keys().to_string());
    replies
}

const EXPECTED: [&str; 9] = ["2000000", "1", "77", "500", "500", "9", "500", "500", "507"];

/// Starts a standalone server with `DATA` as the source for `import`.
fn standalone_source() -> (Node, String) {
    let mut node = Node::new(Path::new(SERVER));
    node.kill();
    let process = Command::new(SERVER)
        .args(["--port", &node.port, "--save", "", "--requirepass", "secret"])
        .current_dir(node.dir.path())
        .stdout(Stdio::null())
        .spawn();
    node.process = Some(process.unwrap());
    let call = |args: &[&str]| node.dir.run(CLI, &[&["-a", "secret", "-p", &node.port], args].concat(), "").out;
    wait_until("a server to answer", || call(&["ping"]) == "PONG\n");
    call(&["eval", DATA, "0"]);
    let address = node.address();
    (node, address)
}

#[test]
fn cluster_create_check_info_and_call() {
    let nodes = Nodes::start(&[Path::new(SERVER); 4]);
    let addresses: Vec<String> = nodes.0.iter().map(Node::address).collect();
    let create = ["create", &addresses[0], &addresses[1], &addresses[2]];
    nodes.assert_fails(&["create", &addresses[0], "--cluster-replicas", "1"], "At least 2 nodes are required");
    let result = nodes.run(&create, "no\n");
    assert!(result.code == Some(0) && result.out.contains("Master[2] -> Slots 10923 - 16383"), "{result:?}");
    nodes.assert_fails(&["check", &addresses[0]], "[ERR] Not all 16384 slots are covered by nodes.");
    let result = nodes.run(&create, "yes\n");
    assert!(result.code == Some(0) && result.out.contains("[OK] All 16384 slots covered."), "{result:?}");
    // Host and port may be separate arguments.
    let result = nodes.run_ok(&["check", "127.0.0.1", &nodes.0[2].port]);
    assert!(result.contains("[OK] All nodes agree about slots configuration."));
    nodes.assert_fails(&create, "is not empty");
    nodes.assert_fails(&["check", "nowhere"], "give the node's address as HOST:PORT");
    nodes.assert_fails(&["reshard"], "Wrong number of arguments");
    nodes.wait_until_ok(3);
    assert_eq!(nodes.call(&["set", "foo", "bar"]), "OK");
    assert!(nodes.run_ok(&["info", &addresses[1]]).contains("[OK] 1 keys in 3 masters."));
    assert_eq!(
        nodes.run_ok(&["call", &addresses[1], "dbsize"]).lines().filter(|line| line.ends_with(": 1")).count(),
        1
    );
}

#[test]
#[ignore = "slow"]
fn create_reports_failover_ability_of_small_clusters() {
    let nodes = Nodes::start(&[Path::new(SERVER); 4]);
    let addresses: Vec<String> = nodes.0.iter().map(Node::address).collect();
    let result = nodes.run(&["create", &addresses[0], &addresses[1]], "no\n").out;
    assert!(result.contains("No master has a replica"), "{result}");
    let all = [
        "create",
        &addresses[0],
        &addresses[1],
        &addresses[2],
        &addresses[3],
        "--cluster-replicas",
        "1",
        "--cluster-yes",
    ];
    assert!(nodes.run_ok(&all).contains("[OK] The cluster tolerates the failure of any one node"));
    wait_until("the doctor to find no problems", || nodes.run(&["doctor", &addresses[3]], "").code == Some(0));
    assert!(nodes.run_ok(&["doctor", &addresses[3]]).contains("[OK] cluster: a failover is possible"));
}

#[test]
#[ignore = "slow"]
fn reshard_and_rebalance_preserve_keys() {
    moves_slots(&Nodes::redstart(4, 3), &[]);
}

#[test]
#[ignore = "slow"]
fn reshard_and_rebalance_key_by_key_preserve_keys() {
    moves_slots(&Nodes::redstart(4, 3), &[KEY_BY_KEY]);
}

#[test]
#[ignore = "slow"]
fn a_mixed_cluster_moves_slots_both_ways() {
    if let Some(redis) = redis7_binary("redis-server") {
        let ours = Path::new(SERVER);
        moves_slots(&Nodes::create_cluster(&[ours, &redis, ours, &redis], 3, "0"), &[]);
    }
}

fn moves_slots(nodes: &Nodes, method: &[&str]) {
    let (first, ids) = (nodes.0[0].address(), nodes.0[..3].iter().map(Node::id).collect::<Vec<_>>());
    let (source, from) = standalone_source();
    let import = ["import", &first, "--cluster-from", &from, "--cluster-from-pass", "secret"];
    nodes.run_ok(&[&import[..], &["--cluster-copy"]].concat());
    assert_eq!(summary(nodes), EXPECTED);
    // The import fails without `--cluster-replace`, because the keys already exist. Without `--cluster-copy`, it
    // empties the source.
    nodes.assert_fails(&import, "BUSYKEY");
    nodes.run_ok(&[&import[..], &["--cluster-replace"]].concat());
    assert_eq!(source.dir.run(CLI, &["-a", "secret", "-p", &source.port, "dbsize"], "").out, "0\n");

    let result = nodes.run(&["reshard", &first], &format!("60\n{}\nall\nno\n", ids[0]));
    assert!(result.code == Some(1) && result.out.contains("Resharding plan:\n    Moving slot "), "{result:?}");
    let result = nodes.run(
        &[&["reshard", &first], method].concat(),
        &format!("120\n{}\n{}\n{}\ndone\nyes\n", ids[0], ids[1], ids[2]),
    );
    assert!(result.code == Some(0) && result.out.contains("What is the receiving node ID? "), "{result:?}");
    assert!(nodes.run_ok(&["info", &first]).contains(" 5581 slots"));
    nodes.assert_fails(
        &["reshard", &first, "--cluster-to", "x", "--cluster-slots", "1"],
        "is not known or not a master",
    );
    let own = ["reshard", &first, "--cluster-to", &ids[0], "--cluster-from", &ids[0], "--cluster-slots", "1"];
    nodes.assert_fails(&own, "The target node cannot also be a source.");
    assert_eq!(summary(nodes), EXPECTED);

    nodes.run_ok(&["add-node", &nodes.0[3].address(), &first]);
    let (new, rebalance) = (nodes.0[3].id(), ["rebalance", &first, "--cluster-threshold", "1"]);
    let result = nodes.run_ok(&[&rebalance[..], &["--cluster-simulate", "--verbose"]].concat());
    assert!(
        result.contains("Rebalancing across 3 nodes") && result.contains(&format!("{first} balance is 119 slots\n"))
    );
    let weight = format!("{}=.01", &new[..9]);
    nodes.run_ok(&[&rebalance[..], &["--cluster-use-empty-primaries", "--cluster-weight", &weight], method].concat());
    nodes.wait_until_agreed();
    assert!(nodes.run_ok(&["info", &first]).contains(" 55 slots"));
    assert_eq!(summary(nodes), EXPECTED);
    // A master that loses all its slots becomes a replica of their new owner and can be removed.
    let pair = ["reshard", &first, "--cluster-from", &new, "--cluster-to", &ids[1]];
    nodes.run_ok(&[&pair[..], &["--cluster-slots", "55", "--cluster-yes"], method].concat());
    nodes.wait_until_agreed();
    assert_eq!(summary(nodes)[..8], EXPECTED[..8]);
    nodes.run_ok(&["del-node", &first, &new]);
    assert_eq!(nodes.0[3].call(&["cluster", "nodes"]).lines().count(), 1);
    assert_eq!(nodes.keys(), 507);
}

#[test]
#[ignore = "slow"]
fn fix_closes_open_slot_and_resolves_duplicate_keys() {
    let nodes = Nodes::redstart(3, 3);
    let (first, ids) = (nodes.0[0].address(), nodes.0.iter().map(Node::id).collect::<Vec<_>>());
    let (owner, other) = (&nodes.0[2], &nodes.0[0]);
    // Slot 12182 belongs to the last node.
    for key in ["foo", "{foo}1", "{foo}2", "{foo}3"] {
        nodes.call(&["set", key, "value"]);
    }
    nodes.call(&["sadd", "{foo}set", "a", "b", "c"]);
    let open = || {
        assert_eq!(other.call(&["cluster", "setslot", "12182", "importing", &ids[2]]), "OK");
        assert_eq!(owner.call(&["cluster", "setslot", "12182", "migrating", &ids[0]]), "OK");
    };
    let migrate = |more: &[&str], keys: &[&str]| {
        let to = ["migrate", "127.0.0.1", &other.port, "", "0", "5000"];
        owner.call(&[&to[..], more, &["auth", "pw", "keys"], keys].concat())
    };
    open();
    assert_eq!(migrate(&[], &["foo", "{foo}1"]), "OK");
    // Leave keys on both nodes, as an interrupted MIGRATE does.
    assert_eq!(migrate(&["copy"], &["{foo}2", "{foo}set"]), "OK");
    nodes.assert_fails(&["check", &first], "[WARNING] The following slots are open: 12182.");
    nodes.assert_fails(&["reshard", &first], "Please fix your cluster problems before resharding");
    let result = nodes.run_ok(&["fix", &first]);
    assert!(result.contains(">>> Case 1: Moving slot 12182") && result.contains("*** Target key exists"), "{result}");
    assert_eq!((other.call(&["dbsize"]), owner.call(&["dbsize"])), ("5".to_owned(), "0".to_owned()));
    nodes.wait_until_agreed();

    // A key with two different values needs a decision from the user.
    let (owner, other) = (other, owner);
    assert_eq!(other.call(&["cluster", "setslot", "12182", "importing", &ids[0]]), "OK");
    assert_eq!(owner.call(&["cluster", "setslot", "12182", "migrating", &ids[2]]), "OK");
    let to = ["migrate", "127.0.0.1", &other.port, "", "0", "5000", "copy", "auth", "pw", "keys", "foo"];
    assert_eq!(owner.call(&to), "OK");
    assert_eq!(owner.call(&["set", "foo", "newer"]), "OK");
    nodes.assert_fails(&["fix", &first], "    - foo");
    nodes.run_ok(&["fix", &first, "--cluster-replace"]);
    nodes.wait_until_ok(3);
    assert_eq!((nodes.call(&["get", "foo"]), nodes.keys()), ("newer".to_owned(), 5));
}

/// Redis 3.0 leaves a slot importing if a node has keys of another node's slot.
#[test]
#[ignore = "slow"]
fn fix_prints_a_command_that_deletes_the_copy_on_the_importing_node() {
    let nodes = Nodes::redstart(3, 3);
    let (owner, other) = (&nodes.0[2], &nodes.0[0]);
    assert_eq!(owner.call(&["set", "foo", "stale"]), "OK");
    assert_eq!(other.call(&["cluster", "setslot", "12182", "importing", &owner.id()]), "OK");
    assert_eq!(owner.call(&["migrate", "127.0.0.1", &other.port, "foo", "0", "5000", "copy", "auth", "pw"]), "OK");
    assert_eq!(owner.call(&["set", "foo", "current"]), "OK");

    let refusal = nodes.run(&["fix", &owner.address()], "").out;
    assert!(refusal.contains(&format!("Clients see the values on {}", owner.address())), "{refusal}");
    let advice = refusal.lines().find(|line| line.contains("| redis-cli")).unwrap();
    let script = advice.replace("KEY", "foo").replace("redis-cli", CLI);
    let deleted = Command::new("sh").args(["-c", &script]).env("REDISCLI_AUTH", "pw").output().unwrap();
    assert_eq!(deleted.stdout, b"OK\n1\n");
    nodes.run_ok(&["fix", &owner.address()]);
    assert_eq!((nodes.call(&["get", "foo"]), nodes.keys()), ("current".to_owned(), 1));
}

#[test]
#[ignore = "slow"]
fn fix_closes_many_open_slots() {
    let nodes = Nodes::redstart(3, 3);
    let (first, ids) = (nodes.0[0].address(), nodes.0.iter().map(Node::id).collect::<Vec<_>>());
    let fill = "for i = 1, 3000 do redis.pcall('set', 'key:' .. i, i) end";
    nodes.0.iter().for_each(|node| drop(node.call(&["eval", fill, "0"])));
    // A node that the fill script blocked for too long may be marked as failed, and the other nodes then reject writes.
    // Wait for the cluster to recover.
    nodes.wait_until_agreed();
    let keys = nodes.keys();
    assert!(keys > 500);
    // Simulate an interrupted reshard: some slots are marked as migrating or importing on both nodes, others on only
    // one.
    let open = |node: &Node, slots: std::ops::Range<u32>, state: &str| {
        let count = slots.len();
        let commands: String = slots.map(|slot| format!("cluster setslot {slot} {state}\n")).collect();
        assert_eq!(cli(&node.dir, &["-p", &node.port], &commands).out, "OK\n".repeat(count));
    };
    open(&nodes.0[1], 0..150, &format!("importing {}", ids[0]));
    open(&nodes.0[0], 0..100, &format!("migrating {}", ids[1]));
    open(&nodes.0[0], 200..230, &format!("migrating {}", ids[2]));
    let result = nodes.run_ok(&["fix", &first]);
    let count = |text: &str| result.lines().filter(|line| line.contains(text)).count();
    assert_eq!(["Fixing open slot", "Case 1: ", "Case 2: ", "Case 4: "].map(count), [180, 100, 50, 30]);
    nodes.wait_until_agreed();
    assert!(nodes.run_ok(&["info", &first]).contains(" 5361 slots") && nodes.keys() == keys);
}

#[test]
#[ignore = "slow"]
fn fix_assigns_uncovered_slots() {
    let mut nodes = Nodes::redstart(3, 3);
    let first = nodes.0[0].address();
    nodes.call(&["set", "foo", "1"]);
    let forget = |slots: &[&str]| {
        for node in &nodes.0 {
            node.call(&[&["cluster", "delslots"], slots].concat());
        }
    };
    forget(&["12182", "12183", "12184"]);
    // `fix` asks for confirmation even with `--cluster-yes`.
    nodes.assert_fails(&["fix", &first, "--cluster-yes"], "Fix these slots by covering with a random node?");
    let result = nodes.run(&["fix", &first], "yes\nyes\n");
    assert!(result.code == Some(0) && result.out.contains("have keys in just one node:\n[12182]"), "{result:?}");
    nodes.wait_until_ok(3);
    nodes.wait_until_agreed();
    assert_eq!(nodes.call(&["get", "foo"]), "1");
    assert!(
        nodes.run_ok(&["check", &first, "--cluster-search-multiple-owners"]).contains("[OK] No multiple owners found.")
    );

    // The slots of an unreachable master do not count as uncovered.
    nodes.0[2].kill();
    nodes.assert_fails(&["fix", &first], "--cluster-fix-with-unreachable-masters");
    nodes.0[2].start();
    nodes.wait_until_ok(3);
    nodes.run_ok(&["check", &first]);
}

#[test]
#[ignore = "slow"]
fn fix_repairs_a_cluster_that_has_lost_its_quorum_and_its_replicas() {
    let mut nodes = Nodes::create_cluster(&[Path::new(SERVER); 10], 10, "1");
    let (first, source, target) = (nodes.0[0].address(), nodes.0[0].id(), nodes.0[1].id());
    nodes.wait_until_agreed();
    nodes.call(&["set", "{06S}", "1"]);
    assert_eq!(nodes.0[1].call(&["cluster", "setslot", "0", "importing", &source]), "OK");
    assert_eq!(nodes.0[0].call(&["cluster", "setslot", "0", "migrating", &target]), "OK");
    let migrate = ["migrate", "127.0.0.1", &nodes.0[1].port, "{06S}", "0", "5000", "auth", "pw"];
    assert_eq!(nodes.0[0].call(&migrate), "OK");
    nodes.0[2..].iter_mut().for_each(Node::kill);
    wait_until("the masters to lose their quorum", || !nodes.0[..2].iter().any(Node::is_cluster_ok));
    let result = nodes.run(&["fix", &first, "--cluster-fix-with-unreachable-masters"], "yes\n");
    assert_eq!(result.code, Some(0), "{}", result.err);
    nodes.wait_until_ok(2);
    assert_eq!(nodes.0[1].call(&["get", "{06S}"]), "1");
}

#[test]
#[ignore = "slow"]
fn fix_fails_if_it_covers_slots_but_leaves_another_open() {
    let nodes = Nodes::redstart(3, 3);
    let (first, source, target) = (nodes.0[0].address(), nodes.0[0].id(), nodes.0[1].id());
    nodes.call(&["set", "{06S}", "1"]);
    nodes.0[1].call(&["cluster", "setslot", "0", "importing", &source]);
    nodes.0[0].call(&["cluster", "setslot", "0", "migrating", &target]);
    cli(&nodes.0[1].dir, &["-p", &nodes.0[1].port], "asking\nset {06S} 2\n");
    for node in nodes.0.iter().rev() {
        node.call(&["config", "set", "cluster-require-full-coverage", "no"]);
        node.call(&["cluster", "delslots", "16000"]);
    }
    let result = nodes.run(&["fix", &first], "yes\n");
    assert!(result.out.contains("Slots may still be open") && result.out.contains("Covering slot 16000"), "{result:?}");
    assert_eq!(result.code, Some(1));
}

#[test]
#[ignore = "slow"]
fn target_crash_during_reshard_loses_no_key() {
    let mut nodes = Nodes::redstart(3, 3);
    let (first, ids) = (nodes.0[0].address(), nodes.0.iter().map(Node::id).collect::<Vec<_>>());
    nodes.call(&["set", "{06S}", "1"]);
    for node in &nodes.0 {
        let fill = "local n = 0 for i = 1, 60000 do local r = redis.pcall('set', 'key:' .. i, i) if not r.err then n = n + 1 end end return n";
        node.call(&["eval", fill, "0"]);
    }
    // The fill script may have blocked a node long enough to get it marked as failed, so wait for the cluster to
    // recover.
    nodes.wait_until_agreed();
    let count = nodes.keys();
    let mut command = Command::new(CLI);
    command.args(["-a", "pw", "--cluster", "reshard", &first, "--cluster-from", &ids[0], "--cluster-to", &ids[2]]);
    command.args(["--cluster-slots", "5000", "--cluster-yes", KEY_BY_KEY]).stdout(Stdio::null()).stderr(Stdio::piped());
    let reshard = command.spawn().unwrap();
    wait_until("some keys to be migrated", || nodes.0[0].call(&["cluster", "countkeysinslot", "20"]) == "0");
    nodes.0[2].kill();
    let result = reshard.wait_with_output().unwrap();
    assert_eq!(result.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&result.stderr).contains("--cluster fix 127.0.0.1:"), "{result:?}");
    nodes.0[2].start();
    nodes.wait_until_ok(3);
    nodes.run_ok(&["fix", &first]);
    assert_eq!(nodes.keys(), count);
    nodes.wait_until_agreed();
}

#[test]
fn pipelined_setslot_changes_survive_a_crash() {
    let mut nodes = Nodes::redstart(3, 3);
    let (owner, count) = (nodes.0[2].id(), 200);
    let commands: String =
        (16000..16000 + count).map(|slot| format!("CLUSTER SETSLOT {slot} IMPORTING {owner}\r\n")).collect();
    let mut stream = TcpStream::connect(nodes.0[0].address()).unwrap();
    stream.write_all(format!("AUTH pw\r\n{commands}").as_bytes()).unwrap();
    let mut replies = vec![0; "+OK\r\n".len() * (count + 1)];
    stream.read_exact(&mut replies).unwrap();
    nodes.0[0].kill();
    assert_eq!(String::from_utf8(replies).unwrap(), "+OK\r\n".repeat(count + 1));
    nodes.0[0].start();
    assert_eq!(nodes.0[0].call(&["cluster", "nodes"]).matches("-<-").count(), count);
}

#[test]
#[ignore = "slow"]
fn deleted_node_can_be_added_again() {
    let program = redis7_binary("redis-server").unwrap_or_else(|| SERVER.into());
    let nodes = Nodes::create_cluster(&[program.as_path(); 4], 3, "0");
    let (first, last) = (nodes.0[0].address(), nodes.0[3].address());
    let add = |more: &[&str]| {
        let begun = Instant::now();
        nodes.run_ok(&[&["add-node", &last, &first], more].concat());
        // Redis 7.0.15 ignores gossip about a forgotten node for 60 seconds. `add-node` must not wait for that.
        assert!(begun.elapsed() < Duration::from_secs(50));
    };
    for _ in 0..2 {
        add(&[]);
        // All nodes know the new node and can migrate slots to it.
        nodes.run_ok(&["rebalance", &first, "--cluster-use-empty-masters"]);
        nodes.wait_until_agreed();
        nodes.run_ok(&["rebalance", &first, "--cluster-weight", &format!("{}=0", nodes.0[3].id())]);
        nodes.wait_until_agreed();
        nodes.run_ok(&["del-node", &first, &nodes.0[3].id()]);
    }
    add(&["--cluster-slave"]);
    wait_until("the node to become a replica", || nodes.0[3].call(&["role"]).starts_with("slave"));
}

#[test]
#[ignore = "slow"]
fn add_node_copies_functions_and_del_node_reassigns_replicas() {
    let nodes = Nodes::redstart(5, 3);
    let (first, addresses) = (nodes.0[0].address(), nodes.0.iter().map(Node::address).collect::<Vec<_>>());
    let library = "#!lua name=one\nredis.register_function('f', function() return 1 end)";
    nodes.run_ok(&["call", &first, "function", "load", library]);
    assert!(nodes.run_ok(&["add-node", &addresses[3], &first]).contains("[OK] New node added correctly."));
    assert!(nodes.0[3].call(&["function", "list"]).contains("one"));
    nodes.0[4].call(&["function", "load", library]);
    nodes.assert_fails(&["add-node", &addresses[4], &first], "New node already contains functions");
    nodes.0[4].call(&["function", "flush"]);
    let id = nodes.0[3].id();
    nodes.assert_fails(
        &["add-node", &addresses[4], &first, "--cluster-replica", "--cluster-primary-id", "x"],
        "No such master ID x",
    );
    nodes.run_ok(&["add-node", &addresses[4], &first, "--cluster-slave", "--cluster-master-id", &id]);
    wait_until("the node to become a replica", || {
        nodes.0[4].call(&["cluster", "nodes"]).contains(&format!("myself,slave {id}"))
    });
    nodes.assert_fails(&["del-node", &first, &nodes.0[1].id()], "is not empty! Reshard data away and try again.");
    // The deleted master's replica gets another master.
    assert!(nodes.run_ok(&["del-node", &first, &id]).contains(" as replica of "));
    assert_eq!(nodes.0[3].call(&["cluster", "nodes"]).lines().count(), 1);
    assert!(!nodes.0[4].call(&["cluster", "nodes"]).contains(&format!("slave {id}")));
}

#[test]
fn del_node_removes_a_dead_node_unless_it_owns_slots() {
    let mut nodes = Nodes::redstart(4, 3);
    let (first, owner, empty) = (nodes.0[0].address(), nodes.0[2].id(), nodes.0[3].id());
    nodes.run_ok(&["add-node", &nodes.0[3].address(), &first]);
    nodes.0[3].kill();
    assert!(nodes.run_ok(&["del-node", &first, &empty]).contains("is unreachable and was not reset"));
    assert!(nodes.0[..3].iter().all(|node| !node.call(&["cluster", "nodes"]).contains(&empty)));
    nodes.assert_fails(&["del-node", &first, &empty], "No such node ID");
    nodes.0[2].kill();
    nodes.assert_fails(&["del-node", &first, &owner], "is unreachable and still owns slots");
}

#[test]
fn a_backup_has_the_data_of_each_master() {
    let nodes = Nodes::redstart(3, 3);
    let (first, dir) = (nodes.0[0].address(), &nodes.0[0].dir);
    nodes.call(&["set", "foo", "1"]);
    dir.write("file", b"");
    nodes.assert_fails(&["backup", &first, "file/backup"], "Could not create the backup directory");
    nodes.run_ok(&["backup", &first, "new/nested"]);
    assert!(dir.path().join("new/nested/nodes.json").exists());
    std::fs::create_dir(dir.path().join("kept")).unwrap();
    assert!(nodes.run_ok(&["backup", &first, "kept"]).contains("[OK] Backup created into: kept"));
    let text = String::from_utf8(dir.read("kept/nodes.json")).unwrap();
    assert!(text.contains("\"slots\": [[10923,16383]],\n    \"slots_count\": 5461,"), "{text}");
    for node in &nodes.0 {
        let name = format!("kept/redis-node-127.0.0.1-{}-{}.rdb", node.port, node.id());
        assert!(dir.read(&name).starts_with(b"REDIS"));
    }
}

#[test]
fn a_backup_that_may_lack_keys_fails_and_leaves_the_earlier_one() {
    let mut nodes = Nodes::redstart(3, 3);
    let first = nodes.0[0].address();
    let backup = nodes.0[0].dir.path().join("backup");
    let files = |dir: &Path| -> std::collections::BTreeMap<_, _> {
        let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        paths.filter_map(|path| Some((path.clone(), std::fs::read(path).ok()?))).collect()
    };
    std::fs::create_dir(&backup).unwrap();
    // Only the first file is an outdated snapshot of this cluster.
    for id in [nodes.0[1].id(), "0".repeat(40)] {
        std::fs::write(backup.join(format!("redis-node-old-1-{id}.rdb")), "").unwrap();
    }
    nodes.run_ok(&["backup", &first, "backup"]);
    let earlier = files(&backup);
    assert!(earlier.len() == 5 && !backup.join("incomplete").exists(), "{:?}", earlier.keys());
    nodes.call(&["set", "b", "1"]);

    nodes.0[0].call(&["cluster", "setslot", "0", "migrating", &nodes.0[1].id()]);
    nodes.assert_fails(&["backup", &first, "backup"], "are open or have moved");
    nodes.0[0].call(&["cluster", "setslot", "0", "stable"]);
    nodes.0[2].call(&["acl", "setuser", "default", "-sync"]);
    nodes.assert_fails(&["backup", &first, "backup"], "NOPERM");
    let dead = nodes.0[2].id();
    nodes.0[2].kill();
    nodes.assert_fails(&["backup", &first, "backup"], "unreachable master");
    assert!(files(&backup) == earlier);
    assert_eq!(files(&backup.join("incomplete")).len(), 3);

    nodes.0[..2].iter().for_each(|node| assert_eq!(node.call(&["cluster", "forget", &dead]), "OK"));
    nodes.assert_fails(&["backup", &first, "backup"], "slots of the earlier backup");
    nodes.run_ok(&["backup", &first, "partial"]);
    nodes.run_ok(&["backup", &first, "partial"]);
    nodes.0[0].call(&["flushall"]);
    assert_eq!(nodes.0[0].call(&["cluster", "reset"]), "OK");
    for dir in ["backup", "new"] {
        nodes.assert_fails(&["backup", &first, dir], "knows no master with slots");
    }
    assert!(files(&backup) == earlier);
}

#[test]
fn info_call_and_set_timeout_fail_if_a_master_is_unreachable() {
    let mut nodes = Nodes::redstart(3, 3);
    let first = nodes.0[0].address();
    nodes.run_ok(&["call", &first, "get", "b"]);
    let strict = cli(&nodes.0[0].dir, &["-e", "--cluster", "call", &first, "get", "b"], "");
    assert_eq!(strict.code, Some(1));
    let dead = nodes.0[2].call(&["cluster", "myid"]);
    nodes.0[2].kill();
    for args in [&["info", &first][..], &["call", &first, "ping"], &["set-timeout", &first, "9000"]] {
        nodes.assert_fails(args, "unreachable");
    }
    nodes.run_ok(&["call", &first, "ping", "--cluster-only-replicas"]);
    nodes.run_ok(&["call", &first, "cluster", "forget", &dead]);
}

#[test]
fn import_fails_if_it_leaves_keys_in_another_database() {
    let (nodes, (source, from)) = (Nodes::redstart(3, 3), standalone_source());
    source.dir.run(CLI, &["-a", "secret", "-p", &source.port, "-n", "1", "set", "other", "1"], "");
    let import = ["import", &nodes.0[0].address(), "--cluster-from", &from, "--cluster-from-pass", "secret"];
    nodes.assert_fails(&import, "Keys in other databases of the source: 1.");
    assert_eq!(summary(&nodes), EXPECTED);
}

#[test]
fn key_scans_read_a_replica_and_fail_on_errors() {
    let nodes = Nodes::create_cluster(&[Path::new(SERVER); 2], 2, "1");
    let replica = nodes.0.iter().find(|node| node.call(&["role"]).starts_with("slave")).unwrap();
    replica.call(&["config", "set", "maxmemory-policy", "allkeys-lfu"]);
    nodes.call(&["set", "large", "value"]);
    wait_until("the copy", || replica.call(&["dbsize"]) == "1");
    let scan = |mode| match mode {
        "keys" => replica.dir.run(env!("CARGO_BIN_EXE_redis-stat"), &["keys", "-a", "pw", "-p", &replica.port], ""),
        _ => cli(&replica.dir, &["-p", &replica.port, mode], ""),
    };
    let modes = ["--bigkeys", "--memkeys", "--keystats", "--hotkeys", "keys"];
    for output in modes.map(scan) {
        assert!(output.code == Some(0) && output.out.contains("\"large\""), "{output:?}");
    }
    for rules in [&["-readonly"][..], &["+@all", "-strlen", "-memory", "-object", "-dump"]] {
        replica.call(&[&["acl", "setuser", "default"], rules].concat());
        modes.map(scan).iter().for_each(|output| assert_ne!(output.code, Some(0), "{output:?}"));
    }
}

#[test]
#[ignore = "slow"]
fn cluster_doctor_reports_problems() {
    let nodes = Nodes::redstart(3, 3);
    let first = nodes.0[0].address();
    nodes.0[1].call(&["config", "set", "masterauth", ""]);
    assert!(
        !nodes.run(&["doctor", &first], "").out.contains("masterauth"),
        "an empty masterauth falls back to the node's own password"
    );
    nodes.0[1].call(&["config", "set", "masterauth", "other"]);
    let result = nodes.run(&["doctor", &first], "");
    assert_eq!(result.code, Some(1));
    for fault in ["has no reachable replica", "masterauth does not match", "none has a replica"] {
        assert!(result.out.contains(fault), "{fault}: {}", result.out);
    }
    let (id, to) = (nodes.0[0].id(), nodes.0[1].id());
    let args =
        ["reshard", &first, "--cluster-from", &id, "--cluster-to", &to, "--cluster-slots", "200", "--cluster-yes"];
    nodes.run_ok(&args);
    assert!(nodes.run(&["doctor", &first], "").out.contains("unevenly distributed (5261 to 5662 per master)"));
    assert!(!result.out.contains("requirepass has no effect"), "{}", result.out);
    nodes.0[0].call(&["config", "set", "requirepass", "new"]);
    nodes.0[0].call(&["-a", "new", "acl", "setuser", "default", "resetpass", ">pw"]);
    assert!(nodes.run(&["doctor", &first], "").out.contains(&format!("[NOTE] {first}: requirepass has no effect")));
}

#[test]
#[ignore = "slow"]
fn cluster_doctor_fails_only_while_a_failed_save_stops_writes() {
    let nodes = Nodes::create_cluster(&[Path::new(SERVER); 4], 4, "1");
    let master = nodes.0.iter().find(|node| node.call(&["role"]).starts_with("master")).unwrap();
    let doctor = || nodes.run(&["doctor", &master.address()], "");
    wait_until("the doctor to pass", || doctor().code == Some(0));
    // The temporary RDB file cannot be renamed onto a directory.
    let snapshot = master.dir.path().join("dump.rdb");
    let _ = std::fs::remove_file(&snapshot);
    std::fs::create_dir(&snapshot).unwrap();
    master.call(&["bgsave", "schedule"]);
    wait_until("the save to fail", || master.call(&["info", "persistence"]).contains("rdb_last_bgsave_status:err"));
    wait_until("the doctor to pass without save points", || doctor().code == Some(0));
    master.call(&["config", "set", "save", "3600 1"]);
    let result = doctor();
    assert!(result.code == Some(1) && result.out.contains("writes are refused (MISCONF)"), "{result:?}");
}

#[test]
#[ignore = "slow"]
fn cluster_doctor_names_the_disk_of_a_replaced_master_and_advises_no_rebalance() {
    let nodes = Nodes::create_cluster(&[Path::new(SERVER); 4], 4, "1");
    let replica = nodes.0.iter().find(|node| node.call(&["role"]).starts_with("slave")).unwrap();
    let role = replica.call(&["role"]);
    let master = nodes.0.iter().find(|node| role.lines().any(|line| line == node.port)).unwrap();
    let doctor = || nodes.run(&["doctor", &master.address()], "");
    wait_until("the doctor to pass", || doctor().code == Some(0));
    let temp_path = master.dir.path().join(format!("nodes.conf.tmp-{}", master.process.as_ref().unwrap().id()));
    wait_until("nodes.conf to be unwritable", || std::fs::create_dir(&temp_path).is_ok());
    master.call(&["cluster", "saveconfig"]);
    replica.call(&["cluster", "failover", "takeover"]);
    wait_until("the promotion", || replica.call(&["role"]).starts_with("master"));
    wait_until("the disk to be named", || doctor().out.contains("cannot write its cluster-config-file"));
    let out = doctor().out;
    assert!(!out.contains("nothing is missing") && !out.contains("unevenly"), "{out}");
}

#[test]
#[ignore = "slow"]
fn cluster_doctor_passes_uneven_slots_and_advises_a_replica_for_two_machines() {
    let nodes = Nodes::start(&[Path::new(SERVER); 5]);
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.2", "127.0.0.1", "127.0.0.3"];
    let mut addresses = Vec::new();
    for (node, host) in nodes.0.iter().zip(hosts) {
        node.call(&["config", "set", "cluster-announce-ip", host]);
        addresses.push(format!("{host}:{}", node.port));
    }
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let (first, witness) = (addresses[0], addresses[4]);
    let created = nodes.run_ok(&[&["create"], &addresses[..4], &["--cluster-replicas", "1", "--cluster-yes"]].concat());
    assert!(created.contains("add a replica on a third machine"), "{created}");
    nodes.wait_until_ok(4);
    let (from, to) = (nodes.0[0].id(), nodes.0[1].id());
    let slots = ["--cluster-slots", "1000", "--cluster-yes"];
    nodes.run_ok(&[&["reshard", first, "--cluster-from", &from, "--cluster-to", &to], &slots[..]].concat());

    let passes_with = |is_expected: &dyn Fn(&str) -> bool| {
        let result = nodes.run(&["doctor", first], "");
        result.code == Some(0) && is_expected(&result.out)
    };
    wait_until("the doctor to pass with notes", || {
        let notes = [
            "has 2 of 3 voters",
            "--cluster add-node NEW NODE --cluster-slave",
            "[NOTE] Slots are unevenly distributed",
        ];
        passes_with(&|out| notes.iter().all(|note| out.contains(note)))
    });
    nodes.run_ok(&["add-node", witness, first]);
    wait_until("the witness to vote", || passes_with(&|out| !out.contains("Machine")));

    // The manual's recipe for adding a master.
    let weight = format!("{}=0", nodes.0[4].id());
    nodes.run_ok(&["rebalance", first, "--cluster-use-empty-masters", "--cluster-weight", &weight]);
    let note = format!("[NOTE] {witness} is a master without slots");
    wait_until("even slots", || passes_with(&|out| out.contains(&note) && out.matches("[NOTE]").count() == 1));
    wait_until("the advice about memory", || passes_with(&|out| out.contains("if it has the memory")));

    assert_eq!(nodes.0[4].call(&["cluster", "replicate", &from]), "OK");
    wait_until("the third machine to vote through a replica", || passes_with(&|out| !out.contains("[NOTE]")));
}

#[test]
fn cluster_doctor_asks_a_hung_node_only_once() {
    let mut nodes = Nodes::redstart(3, 3);
    // Without a password, the request that times out is not part of the handshake.
    nodes.0.iter().for_each(|node| assert_eq!(node.call(&["config", "set", "requirepass", ""]), "OK"));
    nodes.0[2].kill();
    let hung = std::net::TcpListener::bind(nodes.0[2].address()).unwrap();
    let result = TempDir::new().run(CLI, &["--cluster", "doctor", &nodes.0[0].address()], "");
    assert!(result.out.contains(&format!("[ERR] {} master", nodes.0[2].address())), "{}", result.out);
    hung.set_nonblocking(true).unwrap();
    assert_eq!(hung.incoming().map_while(Result::ok).count(), 1);
}
