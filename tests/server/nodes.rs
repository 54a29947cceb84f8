//! Test fixture for a cluster of real server processes.
//!
//! Starts, stops and queries the nodes. Each node has a port, a directory and a binary, which may change between
//! restarts.

use crate::harness::{Client, Reply, Server, TempDir, cluster_ports, status, wait_until};
use crate::tls;
use nix::sys::signal::Signal;
use std::ops::{Index, IndexMut};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The node timeout of tests that wait for failure detection, or for the timeout itself.
pub const NODE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The node timeout of all other tests. It is long enough that a busy machine does not get a node flagged as failed.
pub const DEFAULT_NODE_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Node {
    pub program: PathBuf,
    pub host: &'static str,
    /// The client port. Other nodes use `announced_port`, which differs from `port` only if the cluster uses TLS.
    pub port: u16,
    pub announced_port: u16,
    timeout: Duration,
    /// Command line options that override the defaults.
    options: Vec<String>,
    /// The running server. While the node is down, `dir` holds its directory for the next start.
    server: Option<Server>,
    dir: Option<TempDir>,
}

impl Node {
    /// Returns a node with a free port and an empty directory. It is not started yet.
    pub fn new(program: PathBuf) -> Node {
        Node::on_port(program, cluster_ports(1))
    }

    fn on_port(program: PathBuf, port: u16) -> Node {
        let dir = Some(TempDir::new());
        let timeout = DEFAULT_NODE_TIMEOUT;
        Node { program, host: "127.0.0.1", port, announced_port: port, timeout, options: Vec::new(), server: None, dir }
    }

    /// Adds command line options, separated by spaces, for every later start.
    pub fn add_options(&mut self, options: &str) {
        self.options.extend(options.split_whitespace().map(str::to_owned));
    }

    pub fn with(mut self, options: &str) -> Node {
        self.add_options(options);
        self
    }

    fn command(&self) -> Command {
        let timeout = self.timeout.as_millis().to_string();
        let mut command = Command::new(&self.program);
        command.args(["--cluster-enabled", "yes", "--cluster-node-timeout", &timeout, "--save", ""]);
        command.args(["--repl-diskless-sync-delay", "0", "--appendonly", "yes", "--enable-debug-command", "yes"]);
        command.args(["--bind", self.host, "--bind-source-addr", self.host, "--protected-mode", "no"]);
        if self.announced_port != self.port {
            command.args([
                "--tls-cluster",
                "yes",
                "--tls-replication",
                "yes",
                "--tls-port",
                &self.announced_port.to_string(),
            ]);
            command.args(["--tls-cert-file", &tls::file("server.crt"), "--tls-key-file", &tls::file("server.key")]);
            command.args(["--tls-ca-cert-file", &tls::file("ca.crt")]);
        }
        command.args(&self.options);
        command
    }

    #[track_caller]
    pub fn start(&mut self) {
        let started = Server::on_port(self.dir.take().unwrap(), &mut self.command(), self.port);
        self.server = Some(started.unwrap_or_else(|(_, exited)| panic!("the node did not start: {}", exited.output)));
    }

    /// Starts the node without waiting until it has loaded its data.
    #[track_caller]
    pub fn start_loading(&mut self) {
        self.server = Some(Server::loading_on_port(self.dir.take().unwrap(), &mut self.command(), self.port));
    }

    pub fn dir(&self) -> &TempDir {
        self.server.as_ref().map(Server::dir).or(self.dir.as_ref()).unwrap()
    }

    /// Returns the path of the INCR file that the node appends to.
    pub fn last_incr_file(&self) -> PathBuf {
        let manifest = self.dir().read("appendonlydir/appendonly.aof.manifest");
        let line = manifest.lines().rfind(|line| line.ends_with("type i")).unwrap();
        self.dir().join("appendonlydir").join(line.split(' ').nth(1).unwrap())
    }

    /// Changes the contents of the last INCR file of this stopped node.
    pub fn edit_aof(&self, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = std::fs::read(self.last_incr_file()).unwrap();
        edit(&mut bytes);
        std::fs::write(self.last_incr_file(), bytes).unwrap();
    }

    /// Gives this stopped node a new directory with a copy of `backup`.
    pub fn restore(&mut self, backup: &TempDir) {
        assert!(!self.is_up());
        self.dir = Some(copy_of(backup));
    }

    pub fn is_up(&self) -> bool {
        self.server.is_some()
    }

    pub fn kill(&mut self) {
        self.dir = self.server.take().map(Server::into_dir);
    }

    /// Shuts the node down cleanly.
    #[track_caller]
    pub fn stop(&mut self) {
        // Redis 7.0.15 refuses to shut down while it writes its first AOF, and does not retry the shutdown.
        wait_until("the AOF rewrite to finish", || self.client().info("aof_rewrite_in_progress") == "0");
        self.signal(Signal::SIGTERM);
        self.wait_for_exit();
    }

    /// Waits for a requested shutdown to complete.
    #[track_caller]
    pub fn wait_for_exit(&mut self) {
        assert_eq!(self.server.as_mut().unwrap().wait(), Some(0));
        self.kill();
    }

    #[track_caller]
    pub fn restart(&mut self) {
        self.stop();
        self.start();
    }

    pub fn log(&self) -> String {
        self.server.as_ref().unwrap().log()
    }

    pub fn signal(&self, signal: Signal) {
        self.server.as_ref().unwrap().signal(signal);
    }

    #[track_caller]
    pub fn client(&self) -> Client {
        Client::connect_to(self.host, self.port)
    }

    #[track_caller]
    pub fn call(&self, args: &[&str]) -> Reply {
        self.client().call(args)
    }

    #[track_caller]
    pub fn call_ok(&self, args: &[&str]) {
        assert_eq!(self.call(args), status("OK"), "{}: {args:?}", self.port);
    }

    /// Returns this node's own line in CLUSTER NODES.
    pub fn myself_line(&self) -> String {
        let nodes = self.call(&["CLUSTER", "NODES"]).text();
        nodes.lines().find(|line| line.contains("myself")).unwrap_or_default().to_owned()
    }

    pub fn id(&self) -> String {
        self.call(&["CLUSTER", "MYID"]).text()
    }

    pub fn is_master(&self) -> bool {
        self.myself_line().contains("master")
    }

    /// Returns true if the cluster state is ok and this node is a master or a replica whose link is up.
    pub fn is_healthy(&self) -> bool {
        let mut client = self.client();
        let is_ok = client.call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok");
        is_ok && (client.info("role") == "master" || client.info("master_link_status") == "up")
    }

    /// Returns true if this node has completed the handshake with every running node of `cluster`.
    pub fn knows_all_of(&self, cluster: &Cluster) -> bool {
        let text = self.call(&["CLUSTER", "NODES"]).text();
        let is_known = |node: &Node| {
            let bus_port = format!("@{}", node.announced_port + 10_000);
            text.contains(&node.id())
                && !text.lines().any(|line| line.contains(&bus_port) && line.contains("handshake"))
        };
        cluster.0.iter().filter(|node| node.is_up()).all(is_known)
    }

    pub fn is_replica_of(&self, master: &Node) -> bool {
        self.myself_line().contains(&format!("slave {} ", master.id())) && self.is_healthy()
    }
}

pub fn copy_of(dir: &TempDir) -> TempDir {
    let copy = TempDir::new();
    assert!(Command::new("cp").arg("-rT").args([dir.path(), copy.path()]).status().unwrap().success());
    copy
}

pub struct Cluster(pub Vec<Node>);

impl Index<usize> for Cluster {
    type Output = Node;

    fn index(&self, index: usize) -> &Node {
        &self.0[index]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, index: usize) -> &mut Node {
        &mut self.0[index]
    }
}

impl Cluster {
    /// Forms a cluster in which the first `masters` nodes share the slots equally. The other nodes are assigned to them
    /// as replicas, round-robin.
    #[track_caller]
    pub fn form(programs: Vec<PathBuf>, masters: usize) -> Cluster {
        let replicas = programs.len() - masters;
        let cluster = Cluster::with_timeout(programs, masters, DEFAULT_NODE_TIMEOUT);
        // Role changes spread slowly with a long node timeout, and a node votes only for a replica that it knows.
        let knows_roles = |node: &Node| node.call(&["CLUSTER", "NODES"]).text().matches("slave").count() == replicas;
        wait_until("all nodes to know the replicas", || cluster.0.iter().all(knows_roles));
        cluster
    }

    /// Like `form`, with the given node timeout.
    #[track_caller]
    pub fn with_timeout(programs: Vec<PathBuf>, masters: usize, timeout: Duration) -> Cluster {
        let hosts = vec!["127.0.0.1"; programs.len()];
        Cluster::on_hosts(&hosts, programs, masters, timeout)
    }

    /// Like `with_timeout`, but the nodes communicate only over TLS.
    #[track_caller]
    pub fn over_tls(programs: Vec<PathBuf>, masters: usize, timeout: Duration) -> Cluster {
        let count = programs.len() as u16;
        let first = cluster_ports(2 * count);
        Cluster::on_ports(first, first + count, &vec!["127.0.0.1"; programs.len()], programs, masters, timeout)
    }

    /// Like `with_timeout`, but with a separate address for each node.
    #[track_caller]
    pub fn on_hosts(hosts: &[&'static str], programs: Vec<PathBuf>, masters: usize, timeout: Duration) -> Cluster {
        let first = cluster_ports(programs.len() as u16);
        Cluster::on_ports(first, first, hosts, programs, masters, timeout)
    }

    #[track_caller]
    fn on_ports(
        first: u16,
        first_announced: u16,
        hosts: &[&'static str],
        programs: Vec<PathBuf>,
        masters: usize,
        timeout: Duration,
    ) -> Cluster {
        let node = |((program, port), host): ((PathBuf, u16), &&'static str)| Node {
            host,
            announced_port: first_announced + port - first,
            timeout,
            ..Node::on_port(program, port)
        };
        Cluster::from_nodes(programs.into_iter().zip(first..).zip(hosts).map(node).collect(), masters)
    }

    /// Like `form`, from nodes that are not started yet.
    #[track_caller]
    pub fn from_nodes(mut nodes: Vec<Node>, masters: usize) -> Cluster {
        for (node, epoch) in nodes.iter_mut().zip(1..) {
            node.start();
            node.call_ok(&["CLUSTER", "SET-CONFIG-EPOCH", &i32::to_string(&epoch)]);
        }
        for (at, node) in nodes[..masters].iter().enumerate() {
            let (from, to) = (16384 * at / masters, 16384 * (at + 1) / masters - 1);
            node.call_ok(&["CLUSTER", "ADDSLOTSRANGE", &from.to_string(), &to.to_string()]);
        }
        let cluster = Cluster(nodes);
        cluster.meet_all();
        for (at, node) in cluster.0[masters..].iter().enumerate() {
            node.call_ok(&["CLUSTER", "REPLICATE", &cluster[at % masters].id()]);
        }
        cluster.wait_until_healthy();
        cluster
    }

    /// Starts `node`, introduces it to the running nodes as a master without slots, and returns its index.
    #[track_caller]
    pub fn join(&mut self, mut node: Node) -> usize {
        node.start();
        self.0.push(node);
        self.meet_all();
        self.0.len() - 1
    }

    /// Introduces every pair of running nodes, because gossip is slow with a long node timeout.
    #[track_caller]
    fn meet_all(&self) {
        let running: Vec<&Node> = self.0.iter().filter(|node| node.is_up()).collect();
        // MEET is repeated because a handshake that exceeds the node timeout is abandoned, possibly by one side only.
        wait_until("all nodes to know each other", || {
            for node in &running {
                let text = node.call(&["CLUSTER", "NODES"]).text();
                for other in
                    running.iter().filter(|other| !text.contains(&format!("@{}", other.announced_port + 10_000)))
                {
                    node.call_ok(&["CLUSTER", "MEET", other.host, &other.announced_port.to_string()]);
                }
            }
            running.iter().all(|node| node.knows_all_of(self))
        });
    }

    #[track_caller]
    pub fn wait_until_healthy(&self) {
        wait_until("all nodes to be healthy", || self.0.iter().all(Node::is_healthy));
    }

    /// Returns a hash tag whose slot is served by the master at index `node`.
    #[track_caller]
    pub fn tag_of(&self, node: usize) -> String {
        let mut client = self.0[node].client();
        let is_here = |tag: &String| client.call(&["GET", &format!("{{{tag}}}")]) == Reply::Nil;
        (0..).map(|number: u32| number.to_string()).find(is_here).unwrap()
    }
}
