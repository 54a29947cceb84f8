//! A master with replicas and sentinels that can be stopped, restarted and replaced.

use std::path::Path;
use std::process::Command;

use crate::harness::{Client, Reply, Server, TEST_TIMEOUT, TempDir, binary, free_port, status, wait_until};
use crate::sentinel::basics::{field, info_has_line, master_port, sentinel, wait_for_renewals};

/// A `down-after-milliseconds` that never elapses during a test.
pub const NEVER: u32 = 600_000;

/// Starts a data server. `args` are separated by spaces.
#[track_caller]
pub fn data_server(directory: TempDir, port: u16, args: &str) -> Server {
    let mut command = Command::new(binary());
    command.args(["--bind", "127.0.0.1", "127.0.0.3", "--save", "", "--repl-diskless-sync-delay", "0"]);
    command.args(args.split_whitespace());
    Server::on_port(directory, &mut command, port).unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
}

pub fn replicaof(port: u16) -> String {
    format!("--replicaof 127.0.0.1 {port}")
}

/// Returns true if the server accepts a write. Sentinels close its client connections when its role changes.
pub fn accepts_write(port: u16) -> bool {
    let client = Client::try_connect(port, TEST_TIMEOUT);
    client.and_then(|mut client| client.try_call(&[&["SET", "probe", "1"]])) == Some(status("OK"))
}

#[track_caller]
pub fn wait_for_info(port: u16, line: &str) {
    wait_until(line, || info_has_line(port, line) == Some(true));
}

/// Starts a sentinel that polls often, so that discovery is quick.
#[track_caller]
pub fn start_sentinel(program: &Path, directory: TempDir, lines: &str, port: u16) -> Server {
    let server = sentinel(program, directory, lines, port);
    let request = ["SENTINEL", "DEBUG", "info-period", "1000", "publish-period", "500"];
    assert_eq!(server.client().call(&request), status("OK"));
    server
}

/// Waits until `sentinel` reports a master other than `old` and returns its port.
#[track_caller]
pub fn wait_for_new_master(sentinel: &Server, old: u16) -> u16 {
    wait_until("a new master", || master_port(sentinel) != old);
    master_port(sentinel)
}

/// Waits until the reply to SENTINEL DOCTOR contains `text`, and returns that reply.
#[track_caller]
pub fn wait_for_diagnosis(sentinel: &Server, text: &str) -> String {
    let mut diagnosis = String::new();
    wait_until(text, || {
        diagnosis = sentinel.client().call(&["SENTINEL", "DOCTOR", "main"]).text();
        diagnosis.contains(text)
    });
    diagnosis
}

#[track_caller]
pub fn manual_failover(sentinel: &Server) {
    wait_until("SENTINEL FAILOVER to start", || {
        sentinel.client().call(&["SENTINEL", "FAILOVER", "main"]) == status("OK")
    });
}

pub struct Group {
    /// The data servers. The first is the initial master.
    pub servers: Vec<Server>,
    pub sentinels: Vec<Server>,
    /// The port of the initial master.
    pub first: u16,
    has_lease_yes: bool,
}

impl Group {
    /// Starts a master with synchronized replicas, all with `args`.
    #[track_caller]
    pub fn servers(replicas: usize, args: &str) -> Group {
        let first = free_port();
        let mut servers = vec![data_server(TempDir::new(), first, args)];
        let args = format!("{args} {}", replicaof(first));
        servers.extend((0..replicas).map(|_| data_server(TempDir::new(), free_port(), &args)));
        servers[1..].iter().for_each(|replica| wait_for_info(replica.port, "master_link_status:up"));
        Group { servers, sentinels: Vec::new(), first, has_lease_yes: false }
    }

    /// Starts three servers and three sentinels.
    #[track_caller]
    pub fn start(has_lease_yes: bool, down_after: u32) -> Group {
        Group::servers(2, "").monitored(has_lease_yes, [down_after; 3])
    }

    /// Adds one sentinel for each value in `down_after`. Waits for discovery, and until a master that can have a write
    /// lease holds it.
    #[track_caller]
    pub fn monitored(mut self, has_lease_yes: bool, down_after: [u32; 3]) -> Group {
        self.has_lease_yes = has_lease_yes;
        for ms in down_after {
            self.sentinels.push(start_sentinel(&binary(), TempDir::new(), &self.sentinel_lines(ms), free_port()));
        }
        let knows_all = |sentinel: &Server| {
            let mut client = sentinel.client();
            let replicas = client.call(&["SENTINEL", "REPLICAS", "main"]);
            let is_linked = |replica: &&Reply| field(replica, "master-link-status") == "ok";
            replicas.list().iter().filter(is_linked).count() == self.servers.len() - 1
                && client.call(&["SENTINEL", "SENTINELS", "main"]).list().len() == 2
        };
        wait_until("discovery", || self.sentinels.iter().all(knows_all));
        wait_for_renewals(&self.servers[0], &self.sentinels);
        let knows_failover = self.servers[0].client().call(&["COMMAND", "INFO", "FAILOVER"]).list()[0] != Reply::Nil;
        wait_for_info(self.first, if knows_failover { "sentinel_lease:held" } else { "sentinel_lease:off" });
        self
    }

    /// Returns the lines of a new sentinel.conf.
    pub fn sentinel_lines(&self, down_after: u32) -> String {
        format!(
            "sentinel resolve-hostnames yes\nsentinel monitor main 127.0.0.1 {} 2\n\
             sentinel down-after-milliseconds main {down_after}\nsentinel failover-timeout main 10000\n{}",
            self.first,
            if self.has_lease_yes { "sentinel lease main yes\n" } else { "" }
        )
    }

    /// Kills the server on `port`, and returns its directory.
    pub fn kill(&mut self, port: u16) -> TempDir {
        let index = self.servers.iter().position(|server| server.port == port).expect("a server has this port");
        self.servers.remove(index).into_dir()
    }
}
