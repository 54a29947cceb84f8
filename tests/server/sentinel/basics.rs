//! Sentinel tests with real processes: command replies, the configuration file, and failover of killed or stopped
//! masters.
//!
//! The unit tests of the Sentinel core cover the decision logic. `failover_works_in_mixed_redis_and_redstart_groups`
//! includes Redis 7.0.15 processes.

use std::assert_matches;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{
    Client, Reply, Server, TEST_TIMEOUT, TempDir, binary, bulk, encode_request, error, free_port, poll_until, run,
    skip_missing, status, wait_until,
};
use crate::memory::pressure::start_with_controlled_fsync;
use crate::security::tls;
use nix::sys::signal::Signal;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Starts `program` (Redstart or Redis) as a sentinel. Creates sentinel.conf with `lines` unless the file already
/// exists.
#[track_caller]
pub fn sentinel(program: &Path, dir: TempDir, lines: &str, port: u16) -> Server {
    let path = dir.join("sentinel.conf");
    if !path.exists() {
        let dir_path = dir.path().display();
        dir.write("sentinel.conf", &format!("bind 127.0.0.1\ndir {dir_path}\nlogfile sentinel.log\n{lines}"));
    }
    let mut command = Command::new(program);
    command.arg(path).arg("--sentinel");
    let started = Server::on_port(dir, &mut command, port);
    let sentinel = started.unwrap_or_else(|(_, ended)| panic!("no sentinel: {}", ended.output));
    // The port opens before startup is complete, but PING is only answered afterwards.
    assert_eq!(sentinel.client().call(&["PING"]), status("PONG"));
    sentinel
}

/// Returns whether INFO replication contains `line`, or `None` if the connection fails, as happens when clients are
/// disconnected during a role change.
pub fn info_has_line(port: u16, line: &str) -> Option<bool> {
    let reply = Client::try_connect(port, TEST_TIMEOUT)?.try_call(&[&["INFO", "replication"]])?;
    Some(reply.text().lines().any(|actual| actual == line))
}

pub fn redstart_sentinel(lines: &str) -> Server {
    sentinel(&binary(), TempDir::new(), lines, free_port())
}

/// Starts a master, or a replica if `master` gives the port to replicate from.
#[track_caller]
fn data_server(program: &Path, dir: TempDir, port: u16, master: Option<u16>) -> Server {
    let mut command = Command::new(program);
    command.args(["--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0"]);
    command.args(["--enable-debug-command", "yes"]);
    if let Some(master) = master {
        command.args(["--replicaof", "127.0.0.1", &master.to_string()]);
    }
    Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
}

pub fn master_port(sentinel: &Server) -> u16 {
    let reply = sentinel.client().call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]);
    reply.list()[1].text().parse().unwrap()
}

pub fn field(reply: &Reply, name: &str) -> String {
    let fields = reply.list();
    let at = fields.iter().position(|field| *field == bulk(name)).unwrap_or_else(|| panic!("no {name} in {fields:?}"));
    fields[at + 1].text()
}

/// The `down-after-milliseconds` of a test that is about to wait for failure detection.
const SHORT_DOWN_AFTER: u32 = 1_000;
/// The `down-after-milliseconds` at all other times, at which a busy machine must not cause a failover.
const LONG_DOWN_AFTER: u32 = 10_000;

/// A master, two replicas and three sentinels that have discovered all of them.
struct Deployment {
    servers: Vec<Server>,
    sentinels: Vec<Server>,
}

impl Deployment {
    /// Starts the three servers and three sentinels from the given executables and waits for discovery.
    #[track_caller]
    fn new(servers: [&Path; 3], sentinels: [&Path; 3]) -> Deployment {
        let master = free_port();
        let mut started = vec![data_server(servers[0], TempDir::new(), master, None)];
        started
            .extend(servers[1..].iter().map(|program| data_server(program, TempDir::new(), free_port(), Some(master))));
        let lines = format!(
            "sentinel monitor main 127.0.0.1 {master} 2\nsentinel down-after-milliseconds main {LONG_DOWN_AFTER}\n\
             sentinel failover-timeout main 20000\n"
        );
        let deployment = Deployment {
            servers: started,
            sentinels: sentinels.map(|program| sentinel(program, TempDir::new(), &lines, free_port())).into(),
        };
        // Sentinels discover replicas through the master's INFO, so make them poll INFO more often for now.
        deployment.set_info_period("500");
        wait_until("discovery", || deployment.sentinels.iter().all(Deployment::knows_all));
        deployment.set_info_period("10000");
        deployment
    }

    #[track_caller]
    fn set_info_period(&self, ms: &str) {
        for sentinel in &self.sentinels {
            assert_eq!(sentinel.client().call(&["SENTINEL", "DEBUG", "info-period", ms]), status("OK"));
        }
    }

    #[track_caller]
    fn set_down_after(&self, ms: u32) {
        let request = ["SENTINEL", "SET", "main", "down-after-milliseconds", &ms.to_string()];
        self.sentinels.iter().for_each(|sentinel| assert_eq!(sentinel.client().call(&request), status("OK")));
    }

    fn knows_all(sentinel: &Server) -> bool {
        let mut client = sentinel.client();
        let master = client.call(&["SENTINEL", "MASTER", "main"]);
        let replicas = client.call(&["SENTINEL", "REPLICAS", "main"]);
        let is_linked = |replica: &Reply| field(replica, "master-link-status") == "ok";
        let count = |name| field(&master, name);
        (count("num-slaves").as_str(), count("num-other-sentinels").as_str()) == ("2", "2")
            && field(&master, "flags") == "master"
            && replicas.list().iter().all(is_linked)
    }

    /// Sets `lease yes` on the sentinels, and waits until the master holds a lease of that kind.
    #[track_caller]
    fn wait_for_lease(&self) {
        self.sentinels.iter().for_each(enable_lease);
        let master = &self.servers[0];
        wait_until("a lease", || info_has_line(master.port, "sentinel_lease:held") == Some(true));
        let file = master.dir.join(&format!("sentinel-lease-{}", master.port));
        wait_until("its file", || std::fs::read_to_string(&file).is_ok_and(|text| text.starts_with("inode")));
    }

    /// Waits until all sentinels agree on a master other than `old` and that server reports the master role. Returns
    /// its port.
    #[track_caller]
    fn wait_for_switch(&self, old: u16) -> u16 {
        let mut new = 0;
        wait_until("another master", || {
            let reported: Vec<u16> = self.sentinels.iter().map(master_port).collect();
            new = reported[0];
            reported.iter().all(|port| *port == new && new != old)
        });
        wait_until("the new master to report its role", || info_has_line(new, "role:master") == Some(true));
        new
    }
}

/// Waits until each sentinel has renewed the lease, and so has told the master its current settings and how many
/// sentinels it knows. A renewal precedes each hello message. The first message may have been sent before this call.
#[track_caller]
pub fn wait_for_renewals(master: &Server, sentinels: &[Server]) {
    let mut subscriber = master.client();
    subscriber.call(&["SUBSCRIBE", "__sentinel__:hello"]);
    let mut sender_ports: Vec<u16> = Vec::new();
    wait_until("two hello messages of each sentinel", || {
        let hello = subscriber.reply().list()[2].text();
        sender_ports.push(hello.split(',').nth(1).unwrap().parse().unwrap());
        sentinels.iter().all(|sentinel| sender_ports.iter().filter(|port| **port == sentinel.port).count() >= 2)
    });
}

#[track_caller]
fn enable_lease(sentinel: &Server) {
    assert_eq!(sentinel.client().call(&["SENTINEL", "SET", "main", "lease", "yes"]), status("OK"));
}

#[track_caller]
fn wait_for_replica_of(port: u16, master: u16) {
    let line = format!("master_port:{master}");
    wait_until("the old master to follow the new one", || info_has_line(port, &line) == Some(true));
}

#[test]
fn sentinel_doctor_reports_monitored_cluster_node() {
    let node = &Server::cluster_nodes(1)[0];
    let sentinel = redstart_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 1\n", node.port));
    let diagnosis = "'main' is a cluster node. Its failover is handled by the cluster, not by Sentinel.";
    wait_until("the diagnosis", || sentinel.client().call(&["SENTINEL", "DOCTOR", "main"]) == bulk(diagnosis));
}

#[test]
fn sentinel_mode_has_its_own_commands_and_info() {
    let server = redstart_sentinel("sentinel monitor main 127.0.0.1 1 2\n");
    let mut client = server.client();
    assert_eq!(client.call(&["ROLE"]), Reply::Array(vec![bulk("sentinel"), Reply::Array(vec![bulk("main")])]));
    assert_eq!(client.call(&["COMMAND", "COUNT"]), Reply::Int(15));
    assert_eq!(client.call(&["COMMAND", "LIST"]).list().len(), 72);
    assert_eq!(field(&client.call(&["HELLO"]), "mode"), "sentinel");
    assert_eq!(client.info("redis_mode"), "sentinel");
    assert_eq!(client.info("master0"), "name=main,status=ok,address=127.0.0.1:1,slaves=0,sentinels=1");
    let refused = [
        (&["GET", "k"][..], "ERR unknown command 'GET', with args beginning with: 'k' "),
        (&["SENTINEL", "MASTER", "x"], "ERR No such master with that name"),
        (&["SENTINEL", "MONITOR", "a", "name", "1", "1"], "ERR Invalid IP address or hostname specified"),
        (&["SENTINEL", "MONITOR", "a", "127.0.0.1", "1", "0"], "ERR Quorum must be 1 or greater."),
        (&["PUBLISH", "news", "x"], "ERR Only HELLO messages are accepted by Sentinel instances."),
    ];
    for (request, text) in refused {
        assert_eq!(client.call(request), error(text));
    }
    let other = Server::start().client().call(&["SENTINEL", "MASTERS"]);
    assert_eq!(other, error("ERR unknown command 'SENTINEL', with args beginning with: 'MASTERS' "));
}

#[test]
fn sentinel_monitor_publishes_event_and_resolves_hostnames() {
    let server = redstart_sentinel("sentinel resolve-hostnames yes\n");
    let (mut client, mut listener) = (server.client(), server.client());
    listener.call(&["PSUBSCRIBE", "*"]);
    assert_eq!(client.call(&["SENTINEL", "MONITOR", "near", "localhost", "1", "1"]), status("OK"));
    let event = listener.reply();
    assert_eq!(event.list()[2], bulk("+monitor"));
    assert!(event.list()[3].text().starts_with("master near "), "{event:?}");
    let unknown = client.call(&["SENTINEL", "MONITOR", "far", "no such host", "1", "1"]);
    assert_eq!(unknown, error("ERR Invalid IP address or hostname specified"));
    // A client that disconnects during the DNS lookup must not remain blocked.
    let mut hasty = server.client();
    hasty.send(&["SENTINEL", "MONITOR", "gone", "localhost", "1", "1"]);
    drop(hasty);
    wait_until("no client to be blocked", || client.info("blocked_clients") == "0");
}

#[test]
fn sentinel_startup_requires_valid_config_file() {
    let dir = TempDir::new();
    let ended = run(&dir, &["--sentinel"]);
    assert_eq!(ended.code, Some(1));
    assert!(ended.output.contains("Sentinel needs config file on disk to save state. Exiting..."), "{}", ended.output);
    let text = "port 1\nsentinel monitor a 127.0.0.1 1 0\nsentinel down-after-milliseconds b 5\n\
                sentinel monitor c 127.0.0.1 1 1\nsentinel notification-script c /nothing\n";
    let conf = dir.write("s.conf", text);
    let ended = run(&dir, &[&conf, "--sentinel"]);
    assert_eq!(ended.code, Some(1));
    for message in [
        "at line 2\n>>> 'sentinel monitor a 127.0.0.1 1 0'\nQuorum must be 1 or greater.",
        "at line 3\n>>> 'sentinel down-after-milliseconds b 5'\nNo such master with specified name.",
    ] {
        assert!(ended.output.contains(message), "{}", ended.output);
    }
    let conf = dir.write("s.conf", &text.replace("1 0\n", "1 1\n").replace(" b 5", " a 5"));
    let ended = run(&dir, &[&conf, "--sentinel"]);
    assert!(ended.output.contains("s.conf:5: error: Notification script seems non existing"), "{}", ended.output);
}

#[test]
fn sentinel_config_rewrite_persists_state_and_keeps_comments() {
    let server = redstart_sentinel("# ours\nsentinel monitor main 127.0.0.1 1 2\n# theirs\n");
    let (port, mut client) = (server.port, server.client());
    let id = client.call(&["SENTINEL", "MYID"]);
    assert_eq!(client.call(&["SENTINEL", "SET", "main", "down-after-milliseconds", "77", "quorum", "3"]), status("OK"));
    assert_eq!(client.call(&["SENTINEL", "MONITOR", "other", "127.0.0.1", "2", "1"]), status("OK"));
    let text = server.dir.read("sentinel.conf");
    assert!(text.contains("\n# ours\nsentinel monitor main 127.0.0.1 1 3\n# theirs\n"), "{text}");
    let mut dir = server.into_dir();
    let programs = [Some(binary()), redis7_binary("redis-server"), Some(binary())];
    for program in programs.iter().flatten() {
        let server = sentinel(program, dir, "", port);
        let mut client = server.client();
        assert_eq!(client.call(&["SENTINEL", "MYID"]), id, "{}", program.display());
        let main = client.call(&["SENTINEL", "MASTER", "main"]);
        assert_eq!((field(&main, "down-after-milliseconds"), field(&main, "quorum")), ("77".into(), "3".into()));
        assert_eq!(client.call(&["SENTINEL", "MASTERS"]).list().len(), 2);
        assert_eq!(client.call(&["SENTINEL", "FLUSHCONFIG"]), status("OK"));
        dir = server.into_dir();
    }
}

#[test]
fn unwritable_file_stops_the_votes_of_a_sentinel_with_lease_yes() {
    let server = redstart_sentinel("sentinel monitor main 127.0.0.1 1 1\nsentinel lease main yes\n");
    let path = server.dir.join("sentinel.conf");
    // Put a directory in place of sentinel.conf, so that the file can be neither replaced by a rename nor written in
    // place.
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    let mut client = server.client();
    let unsaved = error("ERR Failed to save config file. Check server logs.");
    assert_eq!(client.call(&["SENTINEL", "SET", "main", "quorum", "2"]), unsaved);
    let vote = ["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", "1", "9", "unknown"];
    assert_eq!(client.call(&vote), unsaved);
    fs::remove_dir(&path).unwrap();
    wait_until("the file to be written", || client.call(&vote) != unsaved);
    assert!(server.dir.read("sentinel.conf").contains("sentinel monitor main 127.0.0.1 1 2\n"));
}

/// Creates a shell script that exits with `code` and returns its path. Each run appends a line to `<name>.told` with
/// the number of leaked server file descriptors and the script's arguments.
fn script(dir: &TempDir, name: &str, code: i32) -> String {
    let log_path = dir.join(&format!("{name}.told"));
    let leaked_fds =
        "$(for fd in /proc/$$/fd/*; do readlink $fd; done | grep -c 'socket:\\|anon_inode:\\|sentinel.conf')";
    let text = format!("#!/bin/sh\necho \"{leaked_fds} $*\" >> {}\nexit {code}\n", log_path.display());
    dir.write_executable(name, &text)
}

#[test]
fn notification_scripts_receive_events_and_are_retried() {
    let dir = TempDir::new();
    let (good, bad) = (script(&dir, "good", 0), script(&dir, "bad", 1));
    let lines = format!(
        "sentinel monitor a 127.0.0.1 1 9\nsentinel notification-script a {good}\n\
         sentinel monitor b 127.0.0.1 1 9\nsentinel notification-script b {bad}\n"
    );
    let server = redstart_sentinel(&lines);
    let mut client = server.client();
    assert_eq!(client.call(&["SENTINEL", "DEBUG", "script-retry-delay", "50"]), status("OK"));
    wait_until("both to have run", || dir.read("good.told").contains("+monitor master a 127.0.0.1 1 quorum 9"));
    wait_until("a second try", || dir.read("bad.told").lines().filter(|line| line.contains("+monitor")).count() > 1);
    assert!(dir.read("good.told").lines().all(|line| line.starts_with("0 ")), "{}", dir.read("good.told"));
    let denied = client.call(&["SENTINEL", "SET", "a", "notification-script", &bad]);
    assert!(denied.text().starts_with("ERR Reconfiguration of scripts path is denied"), "{denied:?}");
    assert!(client.call(&["SENTINEL", "PENDING-SCRIPTS"]).list().iter().all(|job| !field(job, "pid").is_empty()));
}

#[test]
fn killed_master_fails_over_and_rejoins_as_replica() {
    let redstart = binary();
    let mut deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    deployment.set_down_after(SHORT_DOWN_AFTER);
    let old = deployment.servers[0].port;
    deployment.wait_for_lease();
    assert_eq!(Client::connect(old).call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(Client::connect(old).call(&["WAIT", "2", "0"]), Reply::Int(2));
    let dir = deployment.servers.remove(0).into_dir();
    let new = deployment.wait_for_switch(old);
    assert_eq!(Client::connect(new).call(&["GET", "k"]), bulk("v"));
    deployment.servers.push(data_server(&redstart, dir, old, None));
    // The restarted master remembers that it needs a write lease from the sentinels. It has none, so it delays client
    // commands until it has become a replica.
    let late = Client::connect(old).try_call(&[&["SET", "late", "v"]]);
    assert!(late.is_none() || matches!(&late, Some(Reply::Error(text)) if text.starts_with("READONLY")), "{late:?}");
    wait_for_replica_of(old, new);
}

#[test]
#[ignore = "slow"]
fn stopped_master_becomes_replica_after_sigcont() {
    let redstart = binary();
    let deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    let old = &deployment.servers[0];
    let doctor = || deployment.sentinels[0].client().call(&["SENTINEL", "DOCTOR", "main"]).text();
    wait_until("a good diagnosis", || doctor().starts_with("A failover of 'main' would succeed: "));
    deployment.set_down_after(SHORT_DOWN_AFTER);
    old.signal(Signal::SIGSTOP);
    let new = deployment.wait_for_switch(old.port);
    old.signal(Signal::SIGCONT);
    wait_for_replica_of(old.port, new);
}

/// Spawns a thread that writes to one server until it gets READONLY or is disconnected. The thread returns the sequence
/// number and time of each acknowledged write.
fn spawn_writer(port: u16, name: &'static str) -> JoinHandle<Vec<(usize, Instant)>> {
    let mut client = Client::connect(port);
    std::thread::spawn(move || {
        let mut acked = Vec::new();
        for number in 0.. {
            match client.try_call(&[&["SET", &format!("{name}:{number}"), "v"]]) {
                Some(reply) if reply == status("OK") => acked.push((number, Instant::now())),
                // The server is a replica or may have been replaced. A real client would now query a sentinel.
                Some(Reply::Error(text)) if text.starts_with("READONLY") => break,
                None => break,
                Some(other) => panic!("{other:?}"),
            }
        }
        acked
    })
}

/// In contrast, a Redis 7.0.15 master accepts writes after SIGCONT, until it learns about the failover.
#[test]
#[ignore = "slow"]
fn stopped_master_acknowledges_no_lost_writes_after_resuming() {
    const WRITERS: [&str; 4] = ["a", "b", "c", "d"];
    let redstart = binary();
    let deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    deployment.set_down_after(SHORT_DOWN_AFTER);
    let old = &deployment.servers[0];
    wait_until("a lease", || info_has_line(old.port, "sentinel_lease:held") == Some(true));
    wait_for_renewals(old, &deployment.sentinels);
    let writers = WRITERS.map(|name| (name, spawn_writer(old.port, name)));
    wait_until("writes", || Client::connect(old.port).call(&["EXISTS", "d:100"]) == Reply::Int(1));
    old.signal(Signal::SIGSTOP);
    let stopped = Instant::now();
    let new = deployment.wait_for_switch(old.port);
    let writes = || Client::try_connect(new, TEST_TIMEOUT)?.try_call(&[&["SET", "new", "v"]]);
    wait_until("the new master to accept writes", || writes() == Some(status("OK")));
    println!("the new master accepts writes after {} ms", stopped.elapsed().as_millis());
    old.signal(Signal::SIGCONT);
    let acked = writers.map(|(name, writer)| (name, writer.join().unwrap()));
    wait_for_replica_of(old.port, new);
    let mut client = Client::connect(new);
    for (name, acked) in acked {
        let late: Vec<usize> = acked.iter().filter(|(_, at)| *at > stopped).map(|(number, _)| *number).collect();
        println!("{} writes, {} of them acknowledged after the master was stopped", acked.len(), late.len());
        for number in late {
            let reply = client.call(&["EXISTS", &format!("{name}:{number}")]);
            assert_eq!(reply, Reply::Int(1), "{name}:{number} is lost");
        }
    }
}

/// Covers a master whose write lease no sentinel renews, and the manual override FAILOVER LEASE OFF.
#[test]
#[ignore = "slow"]
fn master_without_sentinels_falls_back_to_replica_acknowledgements() {
    let redstart = binary();
    let mut deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    // This test waits for the lease to expire, and not for a failover.
    deployment.set_down_after(3_000);
    let port = deployment.servers[0].port;
    deployment.wait_for_lease();
    deployment.sentinels.clear();
    wait_until("replicas to stand in", || info_has_line(port, "sentinel_lease:replicas") == Some(true));
    let dir = deployment.servers.remove(0).into_dir();
    deployment.servers.insert(0, data_server(&redstart, dir, port, None));
    wait_until("replicas to stand in after a restart", || info_has_line(port, "sentinel_lease:replicas") == Some(true));
    let mut client = Client::connect(port);
    for number in 0..100 {
        assert_eq!(client.call(&["INCR", "count"]), Reply::Int(number + 1));
    }
    let replica = deployment.servers.pop().unwrap();
    assert_eq!(
        replica.client().call(&["GET", "count"]),
        bulk("100"),
        "the write was acknowledged before this replica had it"
    );
    drop(replica);
    wait_until("writes to be refused", || info_has_line(port, "sentinel_lease:lost") == Some(true));
    let refused = client.call(&["SET", "k", "v"]);
    assert!(refused.text().starts_with("READONLY This master may have been replaced"), "{refused:?}");
    let in_script = client.call(&["EVAL", "return redis.call('SET', 'k', 'v')", "0"]);
    assert!(in_script.text().starts_with("READONLY This master may have been replaced"), "{in_script:?}");
    assert_eq!(client.call(&["GET", "count"]), bulk("100"));
    assert_eq!(client.call(&["PUBLISH", "news", "x"]), Reply::Int(0));
    client.call(&["FAILOVER", "LEASE", "OFF"]);
    assert_eq!(client.call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(client.info("sentinel_lease"), "off");
    let dir = deployment.servers.remove(0).into_dir();
    let again = data_server(&redstart, dir, port, None);
    assert_eq!(again.client().call(&["SET", "k", "v"]), status("OK"), "FAILOVER LEASE OFF persists across a restart");
}

#[test]
#[ignore = "slow"]
fn writes_resume_after_a_script_during_which_the_replicas_have_acknowledged_a_held_write() {
    let redstart = binary();
    let mut deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    deployment.set_down_after(3_000);
    deployment.wait_for_lease();
    deployment.sentinels.clear();
    let (master, replica) = (&deployment.servers[0], &deployment.servers[1]);
    wait_until("replicas to stand in", || info_has_line(master.port, "sentinel_lease:replicas") == Some(true));
    let [mut writer, mut script, mut admin] = [(); 3].map(|()| master.client());
    admin.call(&["CONFIG", "SET", "busy-reply-threshold", "10"]);
    replica.signal(Signal::SIGSTOP);
    wait_until("the replica to stop", || replica.proc_status("State").starts_with('T'));
    writer.send(&["SET", "k", "held"]);
    // On a busy machine, the master may already have given up on the replica, and closed the writer's connection.
    wait_until("writes to pause", || {
        admin.info("paused_reason") == "sentinel_lease" || admin.info("sentinel_lease") == "lost"
    });
    script.send(&["EVAL_RO", "while true do end", "0"]);
    wait_until("the script", || admin.call(&["PING"]) != status("PONG"));
    replica.signal(Signal::SIGCONT);
    _ = writer.try_reply();
    admin.call(&["SCRIPT", "KILL"]);
    script.reply();
    wait_until("a write", || admin.call(&["SET", "k", "later"]) == status("OK"));
}

#[test]
#[ignore = "slow"]
fn shutdown_does_not_acknowledge_a_write_whose_lease_has_expired_during_a_stall() {
    let redstart = binary();
    let mut deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    deployment.set_down_after(3_000);
    deployment.wait_for_lease();
    let mut client = deployment.servers[0].client();
    deployment.sentinels.iter().chain(&deployment.servers[1..]).for_each(|it| it.signal(Signal::SIGSTOP));
    client.send_raw(b"SET k v\r\nDEBUG SLEEP 4\r\nSHUTDOWN NOSAVE NOW\r\n");
    let replies = String::from_utf8(client.read_until_closed()).unwrap();
    assert!(!replies.starts_with("+OK"), "{replies}");
    assert_eq!(deployment.servers[0].wait(), Some(0));
}

#[test]
#[ignore = "slow"]
fn graceful_stop_of_all_sentinels_ends_the_lease() {
    let redstart = binary();
    let deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    deployment.wait_for_lease();
    deployment.sentinels.iter().for_each(|sentinel| sentinel.signal(Signal::SIGTERM));
    let mut client = deployment.servers[0].client();
    wait_until("the lease to end", || client.info("sentinel_lease").is_empty());
    deployment.servers[1..].iter().for_each(|replica| replica.signal(Signal::SIGKILL));
    wait_until("the replicas to be gone", || client.info("connected_slaves") == "0");
    assert_eq!(client.call(&["SET", "k", "v"]), status("OK"));
}

#[test]
#[ignore = "slow"]
fn redis_sentinel_in_group_disables_lease_and_reason_is_reported() {
    let (redstart, Some(redis)) = (binary(), redis7_binary("redis-server")) else { return };
    let redis = redis.as_path();
    let deployment = Deployment::new([&redstart; 3], [&redstart, &redstart, redis]);
    let master = deployment.servers[0].port;
    let id = deployment.sentinels[2].client().call(&["SENTINEL", "MYID"]).text();
    let line = format!("sentinel_lease_reason:sentinel {id} does not grant leases");
    wait_until("the master to report the reason", || info_has_line(master, &line) == Some(true));
    assert_eq!(info_has_line(master, "sentinel_lease:off"), Some(true));
    let mut client = deployment.sentinels[0].client();
    let lease = format!("off: sentinel {id} does not grant leases");
    let mut lease_status = || field(&client.call(&["SENTINEL", "MASTER", "main"]), "lease");
    wait_until("the sentinel to report the reason", || lease_status() == lease);
    wait_until("the sentinel to log the reason", || {
        deployment.sentinels[0].dir.read("sentinel.log").contains("Master 'main' has no lease")
    });
}

/// After a system suspend, a master must not treat an expired write lease from its sentinels as still valid.
#[test]
fn lease_clock_includes_time_in_system_suspend() {
    // In this time namespace, only CLOCK_BOOTTIME is shifted forward.
    const AHEAD_S: i64 = 1_000_000_000;
    let ahead = AHEAD_S.to_string();
    let mut command = Command::new("unshare");
    command.args(["--time", "--boottime", &ahead, "--fork", "--kill-child"]);
    if !command.arg("true").status().is_ok_and(|status| status.success()) {
        return skip_missing("root, or an `unshare` that can make time namespaces");
    }
    let mut command = Command::new("unshare");
    command.args(["--time", "--boottime", &ahead, "--fork", "--kill-child"]).arg(binary());
    let server = Server::from_command(TempDir::new(), &mut command);
    let server = server.unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output));
    let reply = server.client().call(&["FAILOVER", "LEASE", "unknown"]);
    let now = reply.list()[0].clone();
    assert_matches!(now, Reply::Int(ms) if ms > AHEAD_S * 1_000, "{now:?}");
}

/// Gives a master a write lease that is still valid, but which the sentinels are late to renew. `replica` is the address
/// of its replica, or `-` for none.
fn grant_late_lease(server: &Server, replica: &str) {
    let mut sentinels = server.client();
    let mut renew = |sentinel: &str, timestamp: i64| {
        let words = ["FAILOVER", "LEASE", sentinel, "2000", &timestamp.to_string(), "3", "-", replica];
        let Reply::Int(now) = sentinels.call(&words).list()[0] else { panic!("no time") };
        now
    };
    let sent_at = renew("a", 0) - 1_500;
    ["a", "b"].into_iter().for_each(|sentinel| _ = renew(sentinel, sent_at));
}

/// Returns a master with a late lease, a client blocked in BLMOVE, and a client that has pushed the awaited element and
/// then started an endless script.
fn master_with_late_lease_and_busy_script(replica: &str) -> (Server, Client, Client) {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 10\n");
    grant_late_lease(&server, replica);
    let (mut blocked, mut writer) = (server.client(), server.client());
    blocked.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
    wait_until("the client is blocked", || server.client().info("blocked_clients") == "1");
    writer.send_raw(
        &[encode_request(&["RPUSH", "from", "x"]), encode_request(&["EVAL", "while true do end", "0"])].concat(),
    );
    (server, blocked, writer)
}

/// If the sentinels are late to renew the master's write lease, the master may be partitioned from both them and its
/// replica. It must then not acknowledge a write that the replica lacks.
#[test]
fn late_lease_during_busy_script_withholds_unreplicated_write_replies() {
    let (server, blocked, writer) = master_with_late_lease_and_busy_script("127.0.0.1:1");
    let mut other = server.client();
    wait_until("the script to be slow", || other.call(&["PING"]).text().starts_with("BUSY"));
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
    let replies = [blocked, writer].map(|mut client| client.try_reply().map_err(|error| error.kind()));
    assert_eq!(replies, [Err(ErrorKind::UnexpectedEof), Err(ErrorKind::UnexpectedEof)]);
    assert_eq!(other.call(&["LLEN", "to"]), Reply::Int(1));
}

/// During a slow fsync, the AOF is written in batches, and each batch releases replies.
#[test]
fn late_lease_withholds_write_replies_during_a_slow_fsync() {
    // On a busy machine, the lease can expire before the first write runs. Such an attempt shows nothing.
    wait_until("a write to run under the late lease", || {
        let Some(server) = start_with_controlled_fsync("") else { return true };
        let mut writer = server.client();
        server.dir().write("hold", "");
        wait_until("a slow fsync", || writer.call(&["INCR", "n"]) != Reply::Nil && server.dir().join("held").exists());
        grant_late_lease(&server, "127.0.0.1:1");
        // The server may close the connection before it has read all requests.
        let _ = writer.try_send(&encode_request(&["SET", "key", &"v".repeat(200)]).repeat(3000));
        let reply = writer.try_reply();
        assert!(!reply.as_ref().is_ok_and(|reply| *reply == status("OK")), "{reply:?}");
        server.client().call(&["EXISTS", "key"]) == Reply::Int(1)
    });
}

/// During a long script the server rejects commands, so the sentinels cannot renew its write lease in time. A master
/// without replicas cannot be replaced, so it still acknowledges the write.
#[test]
fn late_lease_during_busy_script_acknowledges_write_without_replicas() {
    let (server, mut blocked, _writer) = master_with_late_lease_and_busy_script("-");
    assert_eq!(blocked.reply(), bulk("x"));
    let mut other = server.client();
    assert!(other.call(&["PING"]).text().starts_with("BUSY"));
    assert_eq!(other.call(&["SCRIPT", "KILL"]), status("OK"));
}

/// The master pauses writes and lets the replica catch up before it steps down.
#[test]
#[ignore = "slow"]
fn manual_sentinel_failover_loses_no_writes() {
    let redstart = binary();
    let deployment = Deployment::new([&redstart; 3], [&redstart; 3]);
    let old = deployment.servers[0].port;
    let (mut writer, (begins, begun)) = (Client::connect(old), std::sync::mpsc::channel());
    let writes = std::thread::spawn(move || {
        let mut answered = 0;
        while let Some(Reply::Int(number)) = writer.try_call(&[&["INCR", "count"]]) {
            answered = number;
            if number == 100 {
                begins.send(()).unwrap();
            }
        }
        answered
    });
    begun.recv().unwrap();
    assert_eq!(deployment.sentinels[1].client().call(&["SENTINEL", "FAILOVER", "main"]), status("OK"));
    let new = deployment.wait_for_switch(old);
    wait_for_replica_of(old, new);
    let answered = writes.join().unwrap();
    println!("{answered} writes");
    assert_eq!(Client::connect(new).call(&["GET", "count"]), bulk(&answered.to_string()));
}

#[test]
#[ignore = "slow"]
fn failover_works_in_mixed_redis_and_redstart_groups() {
    let (redstart, Some(redis)) = (binary(), redis7_binary("redis-server")) else { return };
    let redis = redis.as_path();
    let mixed = [
        ([redis, &redstart, &redstart], [&redstart, redis, &redstart]),
        ([&redstart, redis, redis], [redis, &redstart, redis]),
    ];
    for (servers, sentinels) in mixed {
        let mut deployment = Deployment::new(servers, sentinels);
        let old = deployment.servers[0].port;
        if servers[1] == redis {
            enable_lease(&deployment.sentinels[1]);
            let diagnosis = || deployment.sentinels[1].client().call(&["SENTINEL", "DOCTOR", "main"]).text();
            wait_until("SENTINEL DOCTOR to report the replicas without lease support", || {
                diagnosis().contains("have no lease")
            });
        }
        deployment.set_down_after(SHORT_DOWN_AFTER);
        let dir = deployment.servers.remove(0).into_dir();
        let new = deployment.wait_for_switch(old);
        deployment.servers.push(data_server(servers[0], dir, old, None));
        wait_for_replica_of(old, new);
        assert!(poll_until(Duration::from_secs(30), || deployment.sentinels.iter().all(|it| master_port(it) == new)));
    }
}

/// All links between the processes use TLS. The first server is Redis, the second is Redstart, and each fails over to
/// the other.
#[test]
#[ignore = "slow"]
fn failover_between_redis_and_redstart_works_over_tls() {
    let (redstart, Some(redis)) = (binary(), redis7_binary("redis-server")) else { return };
    let redis = redis.as_path();
    let start = |program: &Path, dir: TempDir, tls_port: u16, more: &str| {
        let text = format!(
            "{}tls-replication yes\nbind 127.0.0.1\nrepl-diskless-sync-delay 0\n{more}",
            tls::tls_config(tls_port)
        );
        let mut command = Command::new(program);
        command.arg(dir.write("redis.conf", &text));
        let started = Server::on_port(dir, &mut command, free_port());
        started.unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
    };
    let ports = [free_port(), free_port()];
    let mut servers = vec![start(redis, TempDir::new(), ports[0], "")];
    servers.push(start(&redstart, TempDir::new(), ports[1], &format!("replicaof 127.0.0.1 {}\n", ports[0])));
    let sentinels = [redis, &redstart, redis].map(|program| {
        // After a failover, a Redis 7.0.15 sentinel may need more than a second to reach the new master over TLS. With
        // a shorter timeout, it would start another failover immediately.
        let monitor_config = format!(
            "sentinel monitor main 127.0.0.1 {} 2\nsentinel down-after-milliseconds main 3000\n\
             sentinel failover-timeout main 3000\ntls-replication yes\n",
            ports[0]
        );
        sentinel(program, TempDir::new(), &(tls::tls_config(free_port()) + &monitor_config), free_port())
    });
    let knows_all = |sentinel: &Server| {
        let master = sentinel.client().call(&["SENTINEL", "MASTER", "main"]);
        let count = |name| field(&master, name);
        (count("num-slaves").as_str(), count("num-other-sentinels").as_str()) == ("1", "2")
    };
    wait_until("discovery", || sentinels.iter().all(knows_all));
    for (old, program, new) in [(0, redis, 1), (1, &redstart, 0)] {
        wait_until("a replica", || info_has_line(servers[new].port, "master_link_status:up") == Some(true));
        let dir = servers.remove(old).into_dir();
        wait_until("another master", || sentinels.iter().all(|sentinel| master_port(sentinel) == ports[new]));
        wait_until("the new master to report its role", || info_has_line(servers[0].port, "role:master") == Some(true));
        servers.insert(old, start(program, dir, ports[old], ""));
        wait_for_replica_of(servers[old].port, ports[new]);
    }
}
