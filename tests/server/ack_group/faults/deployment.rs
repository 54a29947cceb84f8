//! [`Deployment`]: the servers and sentinels of one group or the nodes of a cluster, and the operations that break and
//! repair them. `cluster` has the parts that only a cluster needs.
//!
//! A *node* is an index into `ADDRESSES`. Partitions separate only nodes: clients always reach every server, so a
//! deposed master has every chance to acknowledge a write.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;

use crate::fixtures::netns::{cut_routes, restore_routes};
use crate::harness::{
    Client, Reply, Server, TEST_TIMEOUT, TempDir, binary, bulk, encode_request, poll_until, wait_until,
};

pub const ADDRESSES: [&str; 8] =
    ["10.9.0.1", "10.9.0.2", "10.9.0.3", "10.9.0.4", "10.9.1.1", "10.9.1.2", "10.9.1.3", "10.9.2.1"];
/// The last server is a spare that is not part of the initial group. A later server has a better `replica-priority`.
pub const SERVERS: [usize; 4] = [0, 1, 2, 3];
pub const SENTINELS: [usize; 3] = [4, 5, 6];
/// The port of all servers and sentinels.
pub const PORT: u16 = 6379;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Layout {
    Sentinel,
    /// `SERVERS` are the first shard, and a second shard runs in place of the sentinels. With two masters the replicas
    /// vote too. A third master has one slot and no replicas.
    Cluster {
        has_third_master: bool,
    },
}

#[derive(Clone, Copy)]
pub struct Settings {
    pub layout: Layout,
    /// The value of `min-replicas-to-ack`.
    pub acks: u64,
    /// The value of `down-after-milliseconds` or `cluster-node-timeout`.
    pub down_after_ms: u64,
}

/// The files that a server loses while it is down. Its configuration file and nodes.conf always remain.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// The AOF and the snapshot, but not the group file.
    DataFiles,
    Directory,
}

pub struct Deployment {
    pub settings: Settings,
    running: BTreeMap<usize, Server>,
    killed: BTreeMap<usize, TempDir>,
    /// The directories of the removed replicas, which are kept for their logs.
    removed: Vec<TempDir>,
    frozen: BTreeSet<usize>,
    /// The pairs of a sender and a receiver whose packets are dropped.
    cuts: BTreeSet<(usize, usize)>,
}

pub fn connect(node: usize, timeout: Duration) -> Option<Client> {
    Client::try_connect_to(ADDRESSES[node], PORT, timeout)
}

/// Sends a command. Returns `None` if no complete reply arrives.
pub fn request(client: &mut Client, words: &[&str]) -> Option<Reply> {
    client.try_send(&encode_request(words)).ok()?;
    client.try_reply().ok()
}

/// Returns the master that `sentinel` reports, if it replies within `timeout`.
pub fn ask_for_master(sentinel: usize, timeout: Duration) -> Option<usize> {
    let reply = request(&mut connect(sentinel, timeout)?, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"])?;
    ADDRESSES.iter().position(|address| *address == reply.list()[0].text())
}

/// Prints an event with the minutes and seconds of the time, for comparison with the logs of the nodes.
pub fn trace(event: &str) {
    let ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    println!("{:02}:{:02}.{:03} {event}", ms / 60_000 % 60, ms / 1_000 % 60, ms % 1_000);
}

pub fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or("")
}

/// Returns true if `text` is one of the strings in the reply, at any depth.
fn mentions(reply: &Reply, text: &str) -> bool {
    match reply {
        Reply::Array(items) => items.iter().any(|item| mentions(item, text)),
        other => *other == bulk(text),
    }
}

fn routes(cuts: &BTreeSet<(usize, usize)>) -> Vec<(&'static str, &'static str)> {
    cuts.iter().map(|(from, to)| (ADDRESSES[*from], ADDRESSES[*to])).collect()
}

impl Deployment {
    /// Starts a master, two replicas and the sentinels.
    pub fn start(settings: Settings) -> Deployment {
        let (running, killed, removed, frozen, cuts) = Default::default();
        let mut nodes = Deployment { settings, running, killed, removed, frozen, cuts };
        if let Layout::Cluster { has_third_master } = settings.layout {
            nodes.form_cluster(has_third_master);
            return nodes;
        }
        nodes.add_server(0, None);
        nodes.add_server(1, Some(0));
        nodes.add_server(2, Some(0));
        // The sentinels then find both replicas in the first INFO reply.
        wait_until("the replicas to connect", || field(&nodes.info(0), "connected_slaves") == "2");
        let text = format!(
            "sentinel monitor main {} {PORT} 2\nsentinel down-after-milliseconds main {}\n\
             sentinel failover-timeout main 10000\n",
            ADDRESSES[0], settings.down_after_ms
        );
        SENTINELS.iter().for_each(|sentinel| nodes.add_node(*sentinel, &text));
        nodes
    }

    pub fn add_server(&mut self, node: usize, master: Option<usize>) {
        let mut text = format!(
            "dir data\nsave \"\"\nappendonly yes\nrepl-diskless-sync-delay 0\nreplica-priority {}\n\
             min-replicas-to-ack {}\n",
            100 - node,
            self.settings.acks
        );
        if self.is_cluster() {
            let timeout = self.settings.down_after_ms;
            text +=
                &format!("cluster-enabled yes\ncluster-config-file ../nodes.conf\ncluster-node-timeout {timeout}\n");
            self.add_node(node, &text);
            return master.into_iter().for_each(|master| self.join_shard(node, master));
        }
        text.extend(master.map(|master| format!("replicaof {} {PORT}\n", ADDRESSES[master])));
        self.add_node(node, &text);
    }

    pub fn is_cluster(&self) -> bool {
        self.settings.layout != Layout::Sentinel
    }

    pub fn running(&self) -> Vec<usize> {
        self.running.keys().copied().collect()
    }

    fn add_node(&mut self, node: usize, text: &str) {
        let (dir, address) = (TempDir::new(), ADDRESSES[node]);
        trace(&format!("add {address} in {}", dir.path().display()));
        dir.write("node.conf", &format!("bind {address}\nbind-source-addr {address}\nprotected-mode no\n{text}"));
        self.killed.insert(node, dir);
        self.restart(node);
    }

    pub fn remove(&mut self, node: usize) {
        let id = self.is_cluster().then(|| self.node_id(node));
        self.kill(node);
        if let Some(id) = id {
            self.running().into_iter().for_each(|other| _ = self.call(other, &["CLUSTER", "FORGET", &id]));
        }
        self.removed.extend(self.killed.remove(&node));
    }

    /// Sends SIGKILL to the node, unless it is down already.
    pub fn kill(&mut self, node: usize) {
        let Some(process) = self.running.remove(&node) else { return };
        trace(&format!("kill {}", ADDRESSES[node]));
        self.frozen.remove(&node);
        self.killed.insert(node, process.into_dir());
    }

    /// Starts the node if it is down.
    pub fn restart(&mut self, node: usize) {
        let Some(dir) = self.killed.remove(&node) else { return };
        trace(&format!("start {}", ADDRESSES[node]));
        std::fs::create_dir_all(dir.join("data")).unwrap();
        let mut command = Command::new(binary());
        command
            .arg(dir.join("node.conf"))
            .args((SENTINELS.contains(&node) && !self.is_cluster()).then_some("--sentinel"));
        let process = Server::on_port(dir, &mut command, PORT)
            .unwrap_or_else(|(_, ended)| panic!("{} does not start: {}", ADDRESSES[node], ended.output));
        self.running.insert(node, process);
    }

    /// Kills the server, deletes files and starts the server again at once.
    pub fn restart_without(&mut self, node: usize, loss: Loss) {
        self.kill(node);
        trace(&format!("delete {loss:?} of {}", ADDRESSES[node]));
        let data = self.killed[&node].join("data");
        let deleted = match loss {
            Loss::DataFiles => data.join("appendonlydir"),
            Loss::Directory => data.clone(),
        };
        // A child process of the killed server may still create a file.
        wait_until("the files to be deleted", || std::fs::remove_dir_all(&deleted).is_ok() || !deleted.exists());
        let _ = std::fs::remove_file(data.join("dump.rdb"));
        self.restart(node);
    }

    /// Sends SIGSTOP to the node, unless it is down.
    pub fn freeze(&mut self, node: usize) {
        let Some(process) = self.running.get(&node) else { return };
        trace(&format!("freeze {}", ADDRESSES[node]));
        process.signal(Signal::SIGSTOP);
        self.frozen.insert(node);
    }

    /// Drops the packets from the first node of each pair to the second.
    pub fn cut(&mut self, pairs: impl IntoIterator<Item = (usize, usize)>) {
        let new = pairs.into_iter().filter(|pair| pair.0 != pair.1 && self.cuts.insert(*pair)).collect();
        trace(&format!("cut {:?}", routes(&new)));
        cut_routes(&routes(&new));
    }

    /// Drops the packets between `side` and all other nodes, in both directions.
    pub fn isolate(&mut self, side: &[usize]) {
        let others = (0..ADDRESSES.len()).filter(|node| !side.contains(node));
        self.cut(others.flat_map(|other| side.iter().flat_map(move |node| [(*node, other), (other, *node)])));
    }

    /// Restores the network, resumes the frozen nodes and restarts the killed ones.
    pub fn repair(&mut self) {
        trace("repair");
        restore_routes(&routes(&std::mem::take(&mut self.cuts)));
        std::mem::take(&mut self.frozen).iter().for_each(|node| self.running[node].signal(Signal::SIGCONT));
        (0..ADDRESSES.len()).for_each(|node| self.restart(node));
    }

    /// Returns the servers that have been added and not removed.
    pub fn servers(&self) -> Vec<usize> {
        SERVERS.into_iter().filter(|node| self.running.contains_key(node) || self.killed.contains_key(node)).collect()
    }

    pub fn call(&self, node: usize, words: &[&str]) -> Option<Reply> {
        request(&mut connect(node, TEST_TIMEOUT)?, words)
    }

    pub fn reported_master(&self, sentinel: usize) -> Option<usize> {
        ask_for_master(sentinel, TEST_TIMEOUT)
    }

    /// Makes the server follow the current master until a sentinel knows the server.
    pub fn introduce_to_sentinels(&self, node: usize) {
        let lists_node = |sentinel: usize, what| {
            let reply = self.call(sentinel, &["SENTINEL", what, "main"]);
            reply.is_some_and(|reply| mentions(&reply, ADDRESSES[node]))
        };
        wait_until("a sentinel to discover the server", || {
            let is_known = SENTINELS.into_iter().any(|it| lists_node(it, "REPLICAS") || lists_node(it, "MASTER"));
            if let Some(master) = self.reported_master(SENTINELS[0]).filter(|_| !is_known) {
                self.call(node, &["REPLICAOF", ADDRESSES[master], &PORT.to_string()]);
                self.call(node, &["CONFIG", "REWRITE"]);
            }
            is_known
        });
    }

    pub fn log(&self, node: usize) -> String {
        self.running[&node].log()
    }

    /// Returns the logs of all nodes, including the killed and the removed ones.
    pub fn all_logs(&self) -> String {
        let dirs = self.running.values().map(Server::dir).chain(self.killed.values()).chain(&self.removed);
        dirs.map(|dir| dir.read("stdout")).collect()
    }

    pub fn info(&self, node: usize) -> String {
        self.call(node, &["INFO", "replication"]).map(|reply| reply.text()).unwrap_or_default()
    }

    /// Waits until the group tolerates another fault, and returns its master.
    #[track_caller]
    pub fn wait_until_healthy(&self) -> usize {
        let mut health = Err(String::new());
        poll_until(TEST_TIMEOUT, || {
            health = self.check_health();
            // Each check opens up to ten connections, so it runs less often than other polls.
            health.as_ref().inspect_err(|_| std::thread::sleep(Duration::from_millis(90))).is_ok()
        });
        health.unwrap_or_else(|problem| panic!("the group does not recover: {problem}"))
    }

    /// Returns the master if all servers and sentinels agree on it and all replicas have caught up.
    fn check_health(&self) -> Result<usize, String> {
        if self.is_cluster() {
            return self.check_cluster_health();
        }
        let master = self.reported_master(SENTINELS[0]).ok_or("the first sentinel does not reply")?;
        self.check_group(master, &self.servers())?;
        SENTINELS.iter().try_for_each(|sentinel| self.check_sentinel(*sentinel, master))?;
        Ok(master)
    }

    /// Checks that `servers` are the members of the group of `master`, and have caught up.
    pub fn check_group(&self, master: usize, servers: &[usize]) -> Result<(), String> {
        let master_info = self.info(master);
        if field(&master_info, "role") != "master" {
            return Err(format!("{} is not a master:\n{master_info}", ADDRESSES[master]));
        }
        let offset = |info: &str| field(info, "master_repl_offset").parse::<u64>().ok();
        for node in servers.iter().copied() {
            let info = if node == master { master_info.clone() } else { self.info(node) };
            let follows = field(&info, "master_host") == ADDRESSES[master]
                && field(&info, "master_link_status") == "up"
                && offset(&info) >= offset(&master_info);
            if node != master && !follows || self.settings.acks > 0 && !is_member(&info, &master_info, servers.len()) {
                return Err(format!("{} reports:\n{info}\nThe master reports:\n{master_info}", ADDRESSES[node]));
            }
        }
        Ok(())
    }

    /// Checks that the sentinel reaches all other nodes and could replace `master`.
    fn check_sentinel(&self, sentinel: usize, master: usize) -> Result<(), String> {
        let ask = |what| self.call(sentinel, &["SENTINEL", what, "main"]).ok_or("a sentinel does not reply");
        let value = |entry: &Reply, name: &str| {
            entry.list().chunks(2).find(|pair| pair[0].text() == name).map(|pair| pair[1].text()).unwrap_or_default()
        };
        let known = [&[ask("MASTER")?][..], ask("REPLICAS")?.list(), ask("SENTINELS")?.list()].concat();
        let known: Vec<_> = known.iter().map(|entry| (value(entry, "ip"), value(entry, "flags"))).collect();
        let is_known = |node: &usize| {
            let role = if SENTINELS.contains(node) { "sentinel" } else { "slave" };
            let flags = if *node == master { "master" } else { role };
            *node == sentinel || known.contains(&(ADDRESSES[*node].to_owned(), flags.to_owned()))
        };
        let doctor = ask("DOCTOR")?.text();
        if self.running.keys().all(is_known) && doctor.starts_with("A failover of 'main' would succeed") {
            return Ok(());
        }
        Err(format!("the sentinel at {} knows {known:?} and reports: {doctor}", ADDRESSES[sentinel]))
    }
}

/// Returns true if the server with `info` is in the master's membership, and that has `count` members and is not
/// changing.
fn is_member(info: &str, master_info: &str, count: usize) -> bool {
    // A report begins with the node id, two terms, a flag and the membership. A slash separates two member sets.
    let word = |info, index| field(info, "ack_group_report").split(' ').nth(index).unwrap_or("?");
    let membership = word(master_info, 4);
    field(info, "ack_guarantee") == "1"
        && field(info, "ack_group_members") == count.to_string()
        && word(info, 4) == membership
        && membership.contains(word(info, 0))
        && !membership.contains('/')
}
