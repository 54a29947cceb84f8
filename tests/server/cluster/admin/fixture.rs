//! Cluster layouts, queries and wait helpers that the administration tests share.

use crate::fixtures::nodes::{Cluster, NODE_TIMEOUT, Node};
use crate::harness::{Reply, binary, bulk, poll_until, status};
use std::process::Command;
use std::time::{Duration, Instant};

pub const SHORT_TIMEOUT: Duration = NODE_TIMEOUT;
pub const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit for operations that must complete without waiting for the long node timeout (`LONG_TIMEOUT`).
pub const PROMPTLY: Duration = Duration::from_secs(14);

/// Returns a node that has persistence disabled. The node is not started yet.
pub fn node(timeout: Duration) -> Node {
    Node::new(binary()).with(&format!("--appendonly no --cluster-node-timeout {}", timeout.as_millis()))
}

/// Forms a cluster in which node `masters + i` replicates node `i % masters`.
///
/// With two or three masters, `{b}` belongs to the first and `{a}` to the last. With three, `{c}` belongs to the second.
#[track_caller]
pub fn form(masters: usize, replicas: usize, timeout: Duration) -> Cluster {
    form_with(masters, replicas, timeout, "")
}

/// Like `form`, with more command line options for every node.
#[track_caller]
pub fn form_with(masters: usize, replicas: usize, timeout: Duration, options: &str) -> Cluster {
    let cluster = form_from((0..masters + replicas).map(|_| node(timeout).with(options)).collect(), masters);
    // A snapshot names its shard, whose ID a new replica learns only from its master's next message on the bus.
    cluster.wait("the replicas know their shards", || {
        let shard = |index: usize| cluster[index].run("CLUSTER MYSHARDID");
        (masters..masters + replicas).all(|replica| (0..masters).any(|master| shard(master) == shard(replica)))
    });
    cluster
}

/// Like `form`, from prepared nodes. Returns when every node knows the role of every other.
#[track_caller]
pub fn form_from(nodes: Vec<Node>, masters: usize) -> Cluster {
    let replicas = nodes.len() - masters;
    let cluster = Cluster::from_nodes(nodes, masters);
    cluster.wait("all nodes know the replicas", || {
        cluster.running().all(|node| node.text("CLUSTER NODES").matches("slave").count() == replicas)
    });
    // A replica's link can be up before its master has noticed the end of the sync.
    cluster.wait("the masters see their replicas online", || {
        let online = |node: &Node| node.text("INFO replication").matches("state=online").count();
        cluster.running().map(online).sum::<usize>() == replicas
    });
    cluster
}

/// Returns the hash slot of a key without a hash tag.
pub fn slot_of(key: &str) -> u16 {
    let shift = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
    key.bytes().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(byte) << 8), shift)) % 16384
}

/// Returns the value of `name` in a map reply.
#[track_caller]
pub fn field<'a>(map: &'a Reply, name: &str) -> &'a Reply {
    let pair = map.list().chunks(2).find(|pair| pair[0] == bulk(name));
    &pair.unwrap_or_else(|| panic!("no field {name} in {map:?}"))[1]
}

pub fn is_error(reply: &Reply, code: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(code))
}

/// Runs a program that is installed next to the server. Returns whether it succeeded, and its output.
pub fn tool(name: &str, args: &str) -> (bool, String) {
    let mut command = Command::new(binary().with_file_name(name));
    let output = command.args(args.split_whitespace()).env_remove("REDISCLI_AUTH").output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Runs redis-cli, which must succeed, and returns its output.
#[track_caller]
pub fn cli(args: &str) -> String {
    let (succeeded, output) = tool("redis-cli", args);
    assert!(succeeded, "redis-cli {args}:\n{output}");
    output
}

/// Marks a slot as importing at `target` and as migrating at `source`.
#[track_caller]
pub fn open_slot(slot: u16, source: &Node, target: &Node) {
    target.ok(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
    source.ok(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
}

#[track_caller]
pub fn migrate(key: &str, source: &Node, target: &Node) {
    source.ok(&format!("MIGRATE {} {} {key} 0 30000", target.host, target.port));
}

/// Ends a slot migration: sends CLUSTER SETSLOT NODE, which assigns the slot to `target`, first to `target` and then to
/// `source`.
#[track_caller]
pub fn close_slot(slot: u16, source: &Node, target: &Node) {
    let command = format!("CLUSTER SETSLOT {slot} NODE {}", target.id());
    target.ok(&command);
    source.ok(&command);
}

impl Node {
    /// Sends a command whose arguments are separated by spaces.
    #[track_caller]
    pub fn run(&self, command: &str) -> Reply {
        self.call(&command.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    pub fn ok(&self, command: &str) {
        assert_eq!(self.run(command), status("OK"), "{command} at port {}", self.port);
    }

    #[track_caller]
    pub fn text(&self, command: &str) -> String {
        self.run(command).text()
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns a field of CLUSTER INFO, or an empty string.
    pub fn cluster_info(&self, name: &str) -> String {
        let (text, prefix) = (self.text("CLUSTER INFO"), format!("{name}:"));
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap_or_default().to_owned()
    }

    /// Returns a column of the CLUSTER NODES line of the node `id`, or an empty string if that node is unknown.
    pub fn column_of(&self, id: &str, column: usize) -> String {
        let text = self.text("CLUSTER NODES");
        let line = text.lines().find(|line| line.starts_with(id));
        line.and_then(|line| line.split(' ').nth(column)).unwrap_or_default().to_owned()
    }

    /// Returns true if the node `id` is flagged `fail` or `fail?`.
    pub fn suspects(&self, id: &str) -> bool {
        self.column_of(id, 2).contains("fail")
    }

    /// Returns the id of the master that owns `slot` according to this node.
    pub fn owner_of(&self, slot: u16) -> Option<String> {
        let contains_slot = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= slot) && last.parse().is_ok_and(|last: u16| slot <= last)
        };
        let text = self.text("CLUSTER NODES");
        text.lines().find(|line| line.split(' ').skip(8).any(contains_slot)).map(|line| line[..40].to_owned())
    }

    /// Returns the voting rule that CLUSTER VOTERS reports: "list" if a chosen set of nodes votes, or "masters" if the
    /// masters vote.
    pub fn voting_rule(&self) -> String {
        field(&self.run("CLUSTER VOTERS"), "rule").text()
    }

    /// Returns the ids in the voter configuration. The result is empty if only masters vote, or while the configuration
    /// is changing.
    pub fn voter_list(&self) -> Vec<String> {
        let reply = self.run("CLUSTER VOTERS");
        if *field(&reply, "rule") != bulk("list") || !field(&reply, "next").list().is_empty() {
            return Vec::new();
        }
        field(&reply, "voters").list().iter().map(Reply::text).collect()
    }

    /// Sets each key to "v" in one pipeline.
    #[track_caller]
    pub fn set_all(&self, keys: &[String]) {
        let mut client = self.client();
        keys.iter().for_each(|key| client.send(&["SET", key, "v"]));
        keys.iter().for_each(|key| assert_eq!(client.reply(), status("OK"), "SET {key}"));
    }
}

impl Cluster {
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.0.iter().filter(|node| node.is_up())
    }

    /// Waits for `condition`, and fails with every node's view of the cluster after `limit`.
    #[track_caller]
    pub fn wait_at_most(&self, limit: Duration, what: &str, condition: impl FnMut() -> bool) {
        assert!(poll_until(limit, condition), "not true within {limit:?}: {what}\n{}", self.describe());
    }

    #[track_caller]
    pub fn wait(&self, what: &str, condition: impl FnMut() -> bool) {
        self.wait_at_most(crate::harness::TEST_TIMEOUT, what, condition);
    }

    /// Polls `invariant` for `period`.
    #[track_caller]
    pub fn assert_holds_for(&self, period: Duration, what: &str, mut invariant: impl FnMut() -> bool) {
        assert!(!poll_until(period, || !invariant()), "no longer true: {what}\n{}", self.describe());
    }

    fn describe(&self) -> String {
        let view = |node: &Node| {
            let (state, nodes) = (node.cluster_info("cluster_state"), node.text("CLUSTER NODES"));
            format!("port {}: state {state}\n{nodes}", node.port)
        };
        self.running().map(view).collect()
    }

    /// Sends a command to the first running node and follows MOVED among the running nodes.
    pub fn routed(&self, command: &str) -> Reply {
        let reply = self.running().next().unwrap().run(command);
        let is_target = |node: &&Node| is_error(&reply, "MOVED") && reply.text().ends_with(&node.address());
        self.running().find(is_target).map_or_else(|| reply.clone(), |node| node.run(command))
    }

    /// Returns true if every shard of a cluster made by `form` accepts a write.
    pub fn is_writable(&self) -> bool {
        ["a", "b", "c"].iter().all(|tag| self.routed(&format!("SET {{{tag}}}probe v")) == status("OK"))
    }

    /// Waits until writes succeed after every write lease that the voters have granted so far has expired. The cluster
    /// must use `SHORT_TIMEOUT` as its node timeout.
    #[track_caller]
    pub fn wait_writable_after_lease_expiry(&self) {
        let expiry = Instant::now() + SHORT_TIMEOUT * 3 / 2;
        self.wait("all shards accept writes", || Instant::now() > expiry && self.is_writable());
    }

    /// Waits until the owner of `key` serves it, and asserts that the value is "v".
    #[track_caller]
    pub fn assert_key_kept(&self, key: &str) {
        let mut reply = Reply::Nil;
        self.wait(&format!("{key} is served"), || {
            reply = self.routed(&format!("GET {key}"));
            !matches!(reply, Reply::Error(_))
        });
        assert_eq!(reply, bulk("v"), "{key} is lost\n{}", self.describe());
    }

    /// Waits until `replica` has applied everything that `master` has written so far.
    #[track_caller]
    pub fn wait_replicated(&self, master: usize, replica: usize) {
        let offset = |index: usize| self[index].client().info("master_repl_offset").parse::<u64>().unwrap();
        let (written, mut client) = (offset(master), self[replica].client());
        self.wait("the replica has caught up", || {
            client.info("master_link_status") == "up" && offset(replica) >= written
        });
    }

    /// Waits until all running nodes have the same three voters, `members` among them.
    #[track_caller]
    pub fn wait_for_voters(&self, members: &[usize]) {
        let ids: Vec<String> = members.iter().map(|&index| self[index].id()).collect();
        self.wait_at_most(PROMPTLY, &format!("there are three voters, including nodes {members:?}"), || {
            let lists: Vec<Vec<String>> = self.running().map(Node::voter_list).collect();
            lists.iter().all(|list| *list == lists[0] && list.len() == 3 && ids.iter().all(|id| list.contains(id)))
        });
    }

    /// Starts `node`, joins it to the cluster as a replica of `master`, and waits for its first synchronisation.
    #[track_caller]
    pub fn add_replica(&mut self, node: Node, master: usize) -> usize {
        let index = self.join(node);
        self[index].ok(&format!("CLUSTER REPLICATE {}", self[master].id()));
        self.wait("the new replica is in sync", || self[index].client().info("master_link_status") == "up");
        index
    }

    /// Runs a planned failover and waits until the roles are swapped.
    #[track_caller]
    pub fn fail_over(&self, master: usize, replica: usize) {
        self[replica].ok("CLUSTER FAILOVER");
        self.wait_at_most(PROMPTLY, "the roles are swapped", || self[master].is_replica_of(&self[replica]));
    }
}
