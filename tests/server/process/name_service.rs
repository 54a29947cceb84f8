//! Sentinels, replicas and cluster nodes reach a server at its last known address while the name service fails.
//! Cluster nodes with new addresses find each other by name.
//!
//! Each test runs in its own network namespace. Each server has a mount namespace in which the resolver's files point
//! to a mock name server on the loopback interface.

use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;

use nix::sys::signal::Signal;

use crate::fixtures::netns::{cut_link, with_netns};
use crate::harness::{Client, Server, TempDir, binary, bulk, status, wait_until};
use crate::sentinel::basics::field;

const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// A name service in which `db` is 127.0.0.1 until `fail` or `stall` is called.
struct NameService {
    dir: TempDir,
    server: Option<UdpSocket>,
}

impl NameService {
    fn new() -> NameService {
        let dir = TempDir::new();
        dir.write("hosts", "127.0.0.1 db\n");
        dir.write("nsswitch.conf", "hosts: files dns\n");
        // A stalled lookup lasts longer than any wait of a test.
        dir.write("resolv.conf", "nameserver 127.0.0.53\nsearch .\noptions timeout:30 attempts:5\n");
        NameService { dir, server: None }
    }

    /// Makes every lookup fail at once, because no name server is running.
    fn fail(&mut self) {
        self.dir.write("hosts", "");
    }

    /// Makes every lookup wait until `answer` is called.
    fn stall(&mut self) {
        let server = UdpSocket::bind("127.0.0.53:53").unwrap();
        server.set_nonblocking(true).unwrap();
        self.server = Some(server);
        self.fail();
    }

    /// Answers the waiting queries with `address`, or with NXDOMAIN.
    fn answer(&self, address: Option<Ipv4Addr>) {
        let (server, mut query) = (self.server.as_ref().unwrap(), [0; 512]);
        while let Ok((len, client)) = server.recv_from(&mut query) {
            // The reply repeats the query, with the flags of a response and possibly one A record.
            let mut reply = query[..len].to_vec();
            (reply[2], reply[3]) = (0x81, if address.is_some() { 0x80 } else { 0x83 });
            if let Some(address) = address.filter(|_| reply.ends_with(&[0, 1, 0, 1])) {
                reply[7] = 1;
                reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4].into_iter().chain(address.octets()));
            }
            server.send_to(&reply, client).unwrap();
        }
    }

    /// Starts a server that uses this name service. `args` are separated by spaces.
    #[track_caller]
    fn start(&self, dir: TempDir, port: u16, args: &str) -> Server {
        let script = format!(
            "for name in hosts nsswitch.conf resolv.conf; do mount --bind '{}'/$name /etc/$name; done; exec \"$@\"",
            self.dir.path().display()
        );
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-e", "-c", &script, "sh"]).arg(binary()).args(args.split_whitespace());
        Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
    }

    fn master(&self, address: &str) -> Server {
        let master = self.start(TempDir::new(), PORT, &format!("--bind {address} --repl-diskless-sync-delay 0"));
        // The harness probes only 127.0.0.1, where another master may answer.
        wait_until("the master to listen", || TcpStream::connect((address, PORT)).is_ok());
        master
    }

    /// Starts a sentinel that monitors `db`, and waits until it has connected.
    fn sentinel(&self) -> Server {
        let dir = TempDir::new();
        dir.write("sentinel.conf", &format!("sentinel resolve-hostnames yes\nsentinel monitor main db {PORT} 1\n"));
        let sentinel = self.start(dir, SENTINEL_PORT, "sentinel.conf --sentinel");
        wait_until("the sentinel to connect", || monitors("127.0.0.1"));
        sentinel
    }

    /// Starts a replica of `db`, and waits until it has synced.
    fn replica(&self, args: &str) -> Server {
        let replica = self.start(TempDir::new(), PORT + 1, &format!("--replicaof db {PORT} {args}"));
        wait_until("the sync", || replica.client().info("master_link_status") == "up");
        replica
    }
}

/// Returns true if the sentinel's master is the process that now runs at `address`.
fn monitors(address: &str) -> bool {
    let master = Client::connect(SENTINEL_PORT).call(&["SENTINEL", "MASTER", "main"]);
    field(&master, "runid") == Client::connect_to(address, PORT).info("run_id") && field(&master, "flags") == "master"
}

const OUTAGES: [fn(&mut NameService); 2] = [NameService::fail, NameService::stall];

#[test]
fn sentinel_reconnects_to_the_last_known_address() {
    for outage in OUTAGES {
        with_netns(&[], || {
            let mut names = NameService::new();
            let (master, _sentinel) = (names.master("127.0.0.1"), names.sentinel());
            outage(&mut names);
            drop(master);
            let _master = names.master("127.0.0.1");
            wait_until("the sentinel to reconnect", || monitors("127.0.0.1"));
        });
    }
}

#[test]
fn sentinel_leaves_the_last_known_address_when_a_late_answer_names_another() {
    with_netns(&[], || {
        let mut names = NameService::new();
        let (master, sentinel) = (names.master("127.0.0.1"), names.sentinel());
        names.stall();
        // The sentinel must not see the unrelated master at the old address before that master has a replica.
        sentinel.signal(Signal::SIGSTOP);
        drop(master);
        let servers = [names.master("127.0.0.1"), names.master("127.0.0.2")];
        let _unrelated_replica = names.start(TempDir::new(), PORT + 1, &format!("--replicaof 127.0.0.1 {PORT}"));
        wait_until("the replica to connect", || servers[0].client().info("connected_slaves") == "1");
        sentinel.signal(Signal::SIGCONT);
        wait_until("the sentinel to reconnect", || monitors("127.0.0.1"));
        wait_until("the sentinel to follow the name", || {
            names.answer(Some(Ipv4Addr::new(127, 0, 0, 2)));
            monitors("127.0.0.2")
        });
        assert_eq!(sentinel.client().call(&["SENTINEL", "REPLICAS", "main"]).list(), []);
    });
}

#[test]
fn replica_reconnects_to_the_last_known_address() {
    for outage in OUTAGES {
        with_netns(&[], || {
            let mut names = NameService::new();
            let (master, replica) = (names.master("127.0.0.1"), names.replica("--repl-timeout 4"));
            outage(&mut names);
            drop(master);
            let master = names.master("127.0.0.1");
            assert_eq!(master.client().call(&["SET", "k", "v"]), status("OK"));
            wait_until("the replica to sync", || replica.client().call(&["GET", "k"]) == bulk("v"));
        });
    }
}

/// The address of a deleted name may belong to another server, whose data must not replace the replica's.
#[test]
fn replica_does_not_use_the_address_of_a_name_that_no_longer_exists() {
    with_netns(&[], || {
        let mut names = NameService::new();
        let (master, replica) = (names.master("127.0.0.1"), names.replica(""));
        names.stall();
        drop(master);
        let other = names.master("127.0.0.1");
        wait_until("the replica to report the lookup", || {
            names.answer(None);
            replica.client().info("master_link_error").contains("check the host in replicaof")
        });
        assert_eq!(other.client().info("sync_full"), "0");
    });
}

#[test]
fn cluster_node_reconnects_to_the_recorded_address_of_a_failed_node() {
    for outage in OUTAGES {
        with_netns(&[], || {
            let mut names = NameService::new();
            let args = "--cluster-enabled yes --cluster-node-timeout 10000 --cluster-announce-hostname db";
            let [first, second] = [PORT, PORT + 1].map(|port| names.start(TempDir::new(), port, args));
            first.client().call(&["CLUSTER", "MEET", "127.0.0.1", &second.port.to_string()]);
            let nodes = |server: &Server| server.client().call(&["CLUSTER", "NODES"]).text();
            wait_until("the nodes to meet", || {
                [&first, &second].iter().all(|it| nodes(it).matches(",db").count() == 2)
            });
            assert_eq!(first.client().call(&["CONFIG", "SET", "cluster-node-timeout", "1000"]).text(), "OK");
            outage(&mut names);
            let dir = second.into_dir();
            wait_until("the failure to be detected", || nodes(&first).contains("fail"));
            let _second = names.start(dir, PORT + 1, args);
            wait_until("the node to be reached again", || !nodes(&first).contains("fail"));
        });
    }
}

/// Starts the cluster node `node-INDEX` at `address`. Its node timeout is longer than any wait of a test.
fn named_node(names: &NameService, dir: TempDir, index: u16, address: &str) -> Server {
    let args = format!(
        "--cluster-enabled yes --cluster-node-timeout 3600000 --cluster-announce-hostname node-{index} \
         --bind {address} 127.0.0.1 --bind-source-addr {address}"
    );
    names.start(dir, PORT + index, &args)
}

/// Waits until `server` has the other node at `address`, and no unanswered ping to it.
#[track_caller]
fn wait_for_peer(server: &Server, address: &str) {
    wait_until(&format!("a PONG from {address}"), || {
        let nodes = server.client().call(&["CLUSTER", "NODES"]).text();
        let is_answering = |line: &str| line.contains(" master - 0 ") && line.ends_with(" connected");
        nodes.lines().any(|line| line.contains(address) && line.contains(",node-") && is_answering(line))
    });
}

/// Returns a cluster of two nodes, at 192.0.2.1 and 192.0.2.2.
fn named_cluster(names: &NameService) -> [Server; 2] {
    let first = named_node(names, TempDir::new(), 0, "192.0.2.1");
    let second = named_node(names, TempDir::new(), 1, "192.0.2.2");
    assert_eq!(first.client().call(&["CLUSTER", "MEET", "192.0.2.2", &second.port.to_string()]), status("OK"));
    wait_for_peer(&first, "192.0.2.2");
    wait_for_peer(&second, "192.0.2.1");
    [first, second]
}

/// Returns the number of unanswered connection attempts to `address`.
fn pending_connections(address: &str) -> usize {
    let output = Command::new("ss").args(["-Htn", "state", "syn-sent", "dst", address]).output().unwrap();
    String::from_utf8_lossy(&output.stdout).lines().count()
}

#[test]
#[ignore = "slow"]
fn cluster_nodes_follow_late_dns_records_while_the_old_addresses_drop_packets() {
    with_netns(&["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"], || {
        let names = NameService::new();
        names.dir.write("hosts", "192.0.2.1 node-0\n192.0.2.2 node-1\n");
        let [first_dir, second_dir] = named_cluster(&names).map(Server::into_dir);
        cut_link("192.0.2.3", "192.0.2.2");
        cut_link("192.0.2.4", "192.0.2.1");
        let first = named_node(&names, first_dir, 0, "192.0.2.3");
        let second = named_node(&names, second_dir, 1, "192.0.2.4");
        wait_until("the attempt by address and two by name", || pending_connections("192.0.2.2") == 3);
        names.dir.write("hosts", "192.0.2.3 node-0\n192.0.2.4 node-1\n");
        wait_for_peer(&first, "192.0.2.4");
        wait_for_peer(&second, "192.0.2.3");
    });
}

#[test]
fn cluster_nodes_that_swap_addresses_find_each_other_by_name() {
    with_netns(&["192.0.2.1", "192.0.2.2"], || {
        let names = NameService::new();
        let [first_dir, second_dir] = named_cluster(&names).map(Server::into_dir);
        names.dir.write("hosts", "192.0.2.2 node-0\n192.0.2.1 node-1\n");
        let first = named_node(&names, first_dir, 0, "192.0.2.2");
        let second = named_node(&names, second_dir, 1, "192.0.2.1");
        wait_for_peer(&first, "192.0.2.1");
        wait_for_peer(&second, "192.0.2.2");
    });
}

/// The host name may be that of a load balancer for clients.
#[test]
#[ignore = "slow"]
fn cluster_node_returns_to_the_recorded_address_if_the_host_name_does_not_answer() {
    with_netns(&["192.0.2.1", "192.0.2.2"], || {
        let names = NameService::new();
        let [first, second] = named_cluster(&names);
        let proxy = TcpListener::bind(("127.0.0.9", second.port + 10_000)).unwrap();
        proxy.set_nonblocking(true).unwrap();
        names.dir.write("hosts", "127.0.0.9 node-1\n");
        let dir = second.into_dir();
        let mut accepted = Vec::new();
        wait_until("a connection to the host name", || {
            accepted.extend(proxy.accept());
            !accepted.is_empty()
        });
        let _second = named_node(&names, dir, 1, "192.0.2.2");
        wait_for_peer(&first, "192.0.2.2");
    });
}
