//! Sentinels as processes: what they say, what they write down, and masters that are killed or stopped under their eyes.
//!
//! *Duty:* what only processes can show; decisions are tested beside the core. *Does not know:* why a sentinel decides.
//! `redis_in_every_role` does the same with 7.0.15 among them.

use crate::harness::lacking::reference;
use crate::harness::{
    Client, Folder, PATIENCE, Reply, Server, binary, bulk, comes_true, error, free_port, left_out, run, status,
    wait_until, wire,
};
use crate::tls;
use nix::sys::signal::Signal;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A sentinel of this program, or of Redis, with these lines in its file.
#[track_caller]
pub fn sentinel(program: &Path, folder: Folder, lines: &str, port: u16) -> Server {
    let path = folder.join("sentinel.conf");
    if !path.exists() {
        let dir = folder.path().display();
        folder.write("sentinel.conf", &format!("bind 127.0.0.1\ndir {dir}\nlogfile sentinel.log\n{lines}"));
    }
    let mut command = Command::new(program);
    command.arg(path).arg("--sentinel");
    let started = Server::on_port(folder, &mut command, port);
    let sentinel = started.unwrap_or_else(|(_, ended)| panic!("no sentinel: {}", ended.output));
    // The port is open before the rest of a start is done; an answer comes after that.
    assert_eq!(sentinel.client().ask(&["PING"]), status("PONG"));
    sentinel
}

/// What a server says of its role. None: its clients are being cut, because the role changes.
pub fn says(port: u16, line: &str) -> Option<bool> {
    let reply = Client::try_connect(port, PATIENCE)?.try_ask(&[&["INFO", "replication"]])?;
    Some(reply.text().lines().any(|said| said == line))
}

pub fn own_sentinel(lines: &str) -> Server {
    sentinel(&binary(), Folder::new(), lines, free_port())
}

/// A master or, with the port of one, a replica.
#[track_caller]
fn data_server(program: &Path, folder: Folder, port: u16, master: Option<u16>) -> Server {
    let mut command = Command::new(program);
    command.args(["--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0"]);
    if let Some(master) = master {
        command.args(["--replicaof", "127.0.0.1", &master.to_string()]);
    }
    Server::on_port(folder, &mut command, port).unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
}

pub fn master_port(sentinel: &Server) -> u16 {
    let reply = sentinel.client().ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]);
    reply.list()[1].text().parse().unwrap()
}

pub fn field(reply: &Reply, name: &str) -> String {
    let fields = reply.list();
    let at = fields.iter().position(|field| *field == bulk(name)).unwrap_or_else(|| panic!("no {name} in {fields:?}"));
    fields[at + 1].text()
}

/// A master, two replicas, three sentinels that know all of them.
struct World {
    servers: Vec<Server>,
    sentinels: Vec<Server>,
}

impl World {
    /// The programs of the three servers, and of the three sentinels.
    #[track_caller]
    fn new(servers: [&Path; 3], sentinels: [&Path; 3], more: &str) -> World {
        let master = free_port();
        let mut started = vec![data_server(servers[0], Folder::new(), master, None)];
        started
            .extend(servers[1..].iter().map(|program| data_server(program, Folder::new(), free_port(), Some(master))));
        let lines = format!(
            "sentinel monitor main 127.0.0.1 {master} 2\nsentinel down-after-milliseconds main 1000\n\
             sentinel failover-timeout main 20000\n{more}"
        );
        let world = World {
            servers: started,
            sentinels: sentinels.map(|program| sentinel(program, Folder::new(), &lines, free_port())).into(),
        };
        // Of replicas sentinels hear with the next INFO.
        world.set_info_period("500");
        wait_until("all to know each other", || world.sentinels.iter().all(World::knows_all));
        world.set_info_period("10000");
        world
    }

    #[track_caller]
    fn set_info_period(&self, ms: &str) {
        for sentinel in &self.sentinels {
            assert_eq!(sentinel.client().ask(&["SENTINEL", "DEBUG", "info-period", ms]), status("OK"));
        }
    }

    fn knows_all(sentinel: &Server) -> bool {
        let mut client = sentinel.client();
        let master = client.ask(&["SENTINEL", "MASTER", "main"]);
        let replicas = client.ask(&["SENTINEL", "REPLICAS", "main"]);
        let is_linked = |replica: &Reply| field(replica, "master-link-status") == "ok";
        let count = |name| field(&master, name);
        (count("num-slaves").as_str(), count("num-other-sentinels").as_str()) == ("2", "2")
            && field(&master, "flags") == "master"
            && replicas.list().iter().all(is_linked)
    }

    /// Enables the lease, and waits until the master holds it.
    #[track_caller]
    fn wait_for_lease(&self) {
        self.sentinels.iter().for_each(enable_lease);
        wait_until("a lease", || says(self.servers[0].port, "sentinel_lease:held") == Some(true));
    }

    /// All sentinels tell of a master that is not `old`, and it is one.
    #[track_caller]
    fn wait_for_switch(&self, old: u16) -> u16 {
        let mut new = 0;
        wait_until("another master", || {
            let told: Vec<u16> = self.sentinels.iter().map(master_port).collect();
            new = told[0];
            told.iter().all(|port| *port == new && new != old)
        });
        wait_until("it to be one", || says(new, "role:master") == Some(true));
        new
    }
}

#[track_caller]
fn enable_lease(sentinel: &Server) {
    assert_eq!(sentinel.client().ask(&["SENTINEL", "SET", "main", "lease", "yes"]), status("OK"));
}

#[track_caller]
fn wait_for_replica_of(port: u16, master: u16) {
    let line = format!("master_port:{master}");
    wait_until("the old master to follow the new one", || says(port, &line) == Some(true));
}

#[test]
fn d22_a_sentinel_says_that_it_is_not_for_clusters() {
    let node = &Server::nodes(1)[0];
    let sentinel = own_sentinel(&format!("sentinel monitor main 127.0.0.1 {} 1\n", node.port));
    let said = "'main' is a node of a cluster: no sentinel replaces it, the other nodes do.";
    wait_until("it to know", || sentinel.client().ask(&["SENTINEL", "DOCTOR", "main"]) == bulk(said));
}

#[test]
fn a_sentinel_says_what_sentinels_say() {
    let server = own_sentinel("sentinel monitor main 127.0.0.1 1 2\n");
    let mut client = server.client();
    assert_eq!(client.ask(&["ROLE"]), Reply::Array(vec![bulk("sentinel"), Reply::Array(vec![bulk("main")])]));
    assert_eq!(client.ask(&["COMMAND", "COUNT"]), Reply::Int(15));
    assert_eq!(client.ask(&["COMMAND", "LIST"]).list().len(), 72);
    assert_eq!(field(&client.ask(&["HELLO"]), "mode"), "sentinel");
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
        assert_eq!(client.ask(request), error(text));
    }
    let other = Server::start().client().ask(&["SENTINEL", "MASTERS"]);
    assert_eq!(other, error("ERR unknown command 'SENTINEL', with args beginning with: 'MASTERS' "));
}

#[test]
fn events_are_messages_and_names_are_looked_up() {
    let server = own_sentinel("sentinel resolve-hostnames yes\n");
    let (mut client, mut listener) = (server.client(), server.client());
    listener.ask(&["PSUBSCRIBE", "*"]);
    assert_eq!(client.ask(&["SENTINEL", "MONITOR", "near", "localhost", "1", "1"]), status("OK"));
    let said = listener.reply();
    assert_eq!(said.list()[2], bulk("+monitor"));
    assert!(said.list()[3].text().starts_with("master near "), "{said:?}");
    let unknown = client.ask(&["SENTINEL", "MONITOR", "far", "no such host", "1", "1"]);
    assert_eq!(unknown, error("ERR Invalid IP address or hostname specified"));
    // Whoever goes while a name is looked up leaves nothing behind.
    let mut hasty = server.client();
    hasty.send(&["SENTINEL", "MONITOR", "gone", "localhost", "1", "1"]);
    drop(hasty);
    wait_until("nobody to wait", || client.info("blocked_clients") == "0");
}

#[test]
fn a_start_needs_a_file_whose_lines_are_good() {
    let folder = Folder::new();
    let ended = run(&folder, &["--sentinel"]);
    assert_eq!(ended.code, Some(1));
    assert!(ended.output.contains("Sentinel needs config file on disk to save state. Exiting..."), "{}", ended.output);
    let text = "port 1\nsentinel monitor a 127.0.0.1 1 0\nsentinel down-after-milliseconds b 5\n\
                sentinel monitor c 127.0.0.1 1 1\nsentinel notification-script c /nothing\n";
    let conf = folder.write("s.conf", text);
    let ended = run(&folder, &[&conf, "--sentinel"]);
    assert_eq!(ended.code, Some(1));
    for said in [
        "at line 2\n>>> 'sentinel monitor a 127.0.0.1 1 0'\nQuorum must be 1 or greater.",
        "at line 3\n>>> 'sentinel down-after-milliseconds b 5'\nNo such master with specified name.",
    ] {
        assert!(ended.output.contains(said), "{}", ended.output);
    }
    let conf = folder.write("s.conf", &text.replace("1 0\n", "1 1\n").replace(" b 5", " a 5"));
    let ended = run(&folder, &[&conf, "--sentinel"]);
    assert!(ended.output.contains("s.conf:5: error: Notification script seems non existing"), "{}", ended.output);
}

#[test]
fn what_a_sentinel_knows_is_in_its_file_with_the_words_of_its_owner() {
    let server = own_sentinel("# ours\nsentinel monitor main 127.0.0.1 1 2\n# theirs\n");
    let (port, mut client) = (server.port, server.client());
    let id = client.ask(&["SENTINEL", "MYID"]);
    assert_eq!(client.ask(&["SENTINEL", "SET", "main", "down-after-milliseconds", "77", "quorum", "3"]), status("OK"));
    assert_eq!(client.ask(&["SENTINEL", "MONITOR", "other", "127.0.0.1", "2", "1"]), status("OK"));
    let text = server.folder.read("sentinel.conf");
    assert!(text.contains("\n# ours\nsentinel monitor main 127.0.0.1 1 3\n# theirs\n"), "{text}");
    let mut folder = server.into_folder();
    let programs = [Some(binary()), reference("redis-server"), Some(binary())];
    for program in programs.iter().flatten() {
        let server = sentinel(program, folder, "", port);
        let mut client = server.client();
        assert_eq!(client.ask(&["SENTINEL", "MYID"]), id, "{}", program.display());
        let main = client.ask(&["SENTINEL", "MASTER", "main"]);
        assert_eq!((field(&main, "down-after-milliseconds"), field(&main, "quorum")), ("77".into(), "3".into()));
        assert_eq!(client.ask(&["SENTINEL", "MASTERS"]).list().len(), 2);
        assert_eq!(client.ask(&["SENTINEL", "FLUSHCONFIG"]), status("OK"));
        folder = server.into_folder();
    }
}

#[test]
fn unwritable_file_stops_the_votes_of_a_sentinel_that_grants_leases() {
    let server = own_sentinel("sentinel monitor main 127.0.0.1 1 1\nsentinel lease main yes\n");
    let path = server.folder.join("sentinel.conf");
    // No file can take this place, and none can be written in it.
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    let mut client = server.client();
    let unsaved = error("ERR Failed to save config file. Check server logs.");
    assert_eq!(client.ask(&["SENTINEL", "SET", "main", "quorum", "2"]), unsaved);
    let vote = ["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", "1", "9", "somebody"];
    assert_eq!(client.ask(&vote), unsaved);
    fs::remove_dir(&path).unwrap();
    wait_until("the file to be written", || client.ask(&vote) != unsaved);
    assert!(server.folder.read("sentinel.conf").contains("sentinel monitor main 127.0.0.1 1 2\n"));
}

/// A program that notes what it was told, and which descriptors it was left beside the standard three; it ends with
/// `code`.
fn script(folder: &Folder, name: &str, code: i32) -> String {
    let told = folder.join(&format!("{name}.told"));
    let left = "$(for fd in /proc/$$/fd/*; do readlink $fd; done | grep -c 'socket:\\|anon_inode:\\|sentinel.conf')";
    let text = format!("#!/bin/sh\necho \"{left} $*\" >> {}\nexit {code}\n", told.display());
    let path = folder.write(name, &text);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

#[test]
fn scripts_hear_of_events_and_are_tried_again() {
    let folder = Folder::new();
    let (good, bad) = (script(&folder, "good", 0), script(&folder, "bad", 1));
    let lines = format!(
        "sentinel monitor a 127.0.0.1 1 9\nsentinel notification-script a {good}\n\
         sentinel monitor b 127.0.0.1 1 9\nsentinel notification-script b {bad}\n"
    );
    let server = own_sentinel(&lines);
    let mut client = server.client();
    assert_eq!(client.ask(&["SENTINEL", "DEBUG", "script-retry-delay", "50"]), status("OK"));
    wait_until("both to have run", || folder.read("good.told").contains("+monitor master a 127.0.0.1 1 quorum 9"));
    wait_until("a second try", || folder.read("bad.told").lines().filter(|line| line.contains("+monitor")).count() > 1);
    assert!(folder.read("good.told").lines().all(|line| line.starts_with("0 ")), "{}", folder.read("good.told"));
    let denied = client.ask(&["SENTINEL", "SET", "a", "notification-script", &bad]);
    assert!(denied.text().starts_with("ERR Reconfiguration of scripts path is denied"), "{denied:?}");
    assert!(client.ask(&["SENTINEL", "PENDING-SCRIPTS"]).list().iter().all(|job| !field(job, "pid").is_empty()));
}

#[test]
fn a_killed_master_is_replaced_and_comes_back_as_a_replica() {
    let own = binary();
    let mut world = World::new([&own; 3], [&own; 3], "");
    let old = world.servers[0].port;
    world.wait_for_lease();
    assert_eq!(Client::connect(old).ask(&["SET", "k", "v"]), status("OK"));
    assert_eq!(Client::connect(old).ask(&["WAIT", "2", "0"]), Reply::Int(2));
    let folder = world.servers.remove(0).into_folder();
    let new = world.wait_for_switch(old);
    assert_eq!(Client::connect(new).ask(&["GET", "k"]), bulk("v"));
    world.servers.push(data_server(&own, folder, old, None));
    // It knows that it needs a lease, and what clients send waits until it is a replica.
    let late = Client::connect(old).try_ask(&[&["SET", "late", "v"]]);
    assert!(late.is_none() || matches!(&late, Some(Reply::Error(text)) if text.starts_with("READONLY")), "{late:?}");
    wait_for_replica_of(old, new);
}

#[test]
fn a_master_that_slept_is_a_replica_when_it_wakes() {
    let own = binary();
    let world = World::new([&own; 3], [&own; 3], "");
    let old = &world.servers[0];
    let doctor = || world.sentinels[0].client().ask(&["SENTINEL", "DOCTOR", "main"]).text();
    wait_until("a good diagnosis", || doctor().starts_with("A failover of 'main' would succeed: "));
    old.signal(Signal::SIGSTOP);
    let new = world.wait_for_switch(old.port);
    old.signal(Signal::SIGCONT);
    wait_for_replica_of(old.port, new);
}

/// Writes to one server as long as it answers. The numbers that it has acknowledged, and when.
fn write_without_end(port: u16, name: &'static str) -> JoinHandle<Vec<(usize, Instant)>> {
    let mut client = Client::connect(port);
    std::thread::spawn(move || {
        let mut told = Vec::new();
        for number in 0.. {
            match client.try_ask(&[&["SET", &format!("{name}:{number}"), "v"]]) {
                Some(reply) if reply == status("OK") => told.push((number, Instant::now())),
                // It is a replica, or may have been replaced: a client would ask a sentinel now.
                Some(Reply::Error(text)) if text.starts_with("READONLY") => break,
                None => break,
                Some(other) => panic!("{other:?}"),
            }
        }
        told
    })
}

/// 7.0.15 goes on taking writes when it wakes, until it hears that it was replaced.
#[test]
fn a_master_that_slept_under_load_loses_no_write_that_it_acknowledges() {
    const WRITERS: [&str; 4] = ["a", "b", "c", "d"];
    let own = binary();
    let world = World::new([&own; 3], [&own; 3], "");
    let old = &world.servers[0];
    world.wait_for_lease();
    let writers = WRITERS.map(|name| (name, write_without_end(old.port, name)));
    wait_until("writes", || Client::connect(old.port).ask(&["EXISTS", "d:100"]) == Reply::Int(1));
    old.signal(Signal::SIGSTOP);
    let stopped = Instant::now();
    let new = world.wait_for_switch(old.port);
    let writes = || Client::try_connect(new, PATIENCE)?.try_ask(&[&["SET", "new", "v"]]);
    wait_until("the new master to take writes", || writes() == Some(status("OK")));
    println!("the new master takes writes after {} ms", stopped.elapsed().as_millis());
    old.signal(Signal::SIGCONT);
    let told = writers.map(|(name, writer)| (name, writer.join().unwrap()));
    wait_for_replica_of(old.port, new);
    let mut client = Client::connect(new);
    for (name, told) in told {
        let late: Vec<usize> = told.iter().filter(|(_, at)| *at > stopped).map(|(number, _)| *number).collect();
        println!("{} writes, {} of them answered after it was stopped", told.len(), late.len());
        for number in late {
            let reply = client.ask(&["EXISTS", &format!("{name}:{number}")]);
            assert_eq!(reply, Reply::Int(1), "{name}:{number} is lost");
        }
    }
}

/// What a master without any sentinel that renews its lease does, and how an administrator helps himself.
#[test]
fn a_master_that_lost_its_sentinels_goes_on_with_its_replicas() {
    let own = binary();
    let mut world = World::new([&own; 3], [&own; 3], "");
    let port = world.servers[0].port;
    world.wait_for_lease();
    world.sentinels.clear();
    wait_until("replicas to stand in", || says(port, "sentinel_lease:replicas") == Some(true));
    let folder = world.servers.remove(0).into_folder();
    world.servers.insert(0, data_server(&own, folder, port, None));
    wait_until("replicas to stand in after a restart", || says(port, "sentinel_lease:replicas") == Some(true));
    let mut client = Client::connect(port);
    for number in 0..100 {
        assert_eq!(client.ask(&["INCR", "count"]), Reply::Int(number + 1));
    }
    let replica = world.servers.pop().unwrap();
    assert_eq!(replica.client().ask(&["GET", "count"]), bulk("100"), "it was told before this replica had it");
    drop(replica);
    wait_until("writes to be refused", || says(port, "sentinel_lease:lost") == Some(true));
    let refused = client.ask(&["SET", "k", "v"]);
    assert!(refused.text().starts_with("READONLY This master may have been replaced"), "{refused:?}");
    let in_script = client.ask(&["EVAL", "return redis.call('SET', 'k', 'v')", "0"]);
    assert!(in_script.text().starts_with("READONLY This master may have been replaced"), "{in_script:?}");
    assert_eq!(client.ask(&["GET", "count"]), bulk("100"));
    assert_eq!(client.ask(&["PUBLISH", "news", "x"]), Reply::Int(0));
    client.ask(&["FAILOVER", "LEASE", "OFF"]);
    assert_eq!(client.ask(&["SET", "k", "v"]), status("OK"));
    assert_eq!(client.info("sentinel_lease"), "off");
    let folder = world.servers.remove(0).into_folder();
    let again = data_server(&own, folder, port, None);
    assert_eq!(again.client().ask(&["SET", "k", "v"]), status("OK"), "the order holds after a restart");
}

#[test]
fn sentinels_that_are_stopped_leave_the_master_as_it_was_without_them() {
    let own = binary();
    let world = World::new([&own; 3], [&own; 3], "");
    world.wait_for_lease();
    world.sentinels.iter().for_each(|sentinel| sentinel.signal(Signal::SIGTERM));
    let mut client = world.servers[0].client();
    wait_until("the lease to end", || client.info("sentinel_lease").is_empty());
    world.servers[1..].iter().for_each(|replica| replica.signal(Signal::SIGKILL));
    wait_until("the replicas to be gone", || client.info("connected_slaves") == "0");
    assert_eq!(client.ask(&["SET", "k", "v"]), status("OK"));
}

#[test]
fn beside_sentinels_of_another_make_there_is_no_lease_and_that_is_told() {
    let (own, Some(redis)) = (binary(), reference("redis-server")) else { return };
    let redis = redis.as_path();
    let world = World::new([&own; 3], [&own, &own, redis], "");
    let master = world.servers[0].port;
    world.sentinels[..2].iter().for_each(enable_lease);
    let id = world.sentinels[2].client().ask(&["SENTINEL", "MYID"]).text();
    let line = format!("sentinel_lease_reason:the sentinel {id} gives none");
    wait_until("the master to say why", || says(master, &line) == Some(true));
    assert_eq!(says(master, "sentinel_lease:off"), Some(true));
    let mut client = world.sentinels[0].client();
    let lease = format!("off: the sentinel {id} gives none");
    let mut told = || field(&client.ask(&["SENTINEL", "MASTER", "main"]), "lease");
    wait_until("the sentinel to say it too", || told() == lease);
    wait_until("the log to have it", || world.sentinels[0].folder.read("sentinel.log").contains("No lease for 'main'"));
}

/// A master whose machine was suspended must not take its lease for a fresh one.
#[test]
fn the_clock_of_leases_goes_on_while_the_machine_is_suspended() {
    // In a name space of its own that clock, and no other, is ahead.
    const AHEAD_S: i64 = 1_000_000_000;
    let ahead = AHEAD_S.to_string();
    let mut command = Command::new("unshare");
    command.args(["--time", "--boottime", &ahead, "--fork", "--kill-child"]);
    if !command.arg("true").status().is_ok_and(|status| status.success()) {
        return left_out("root, or an `unshare` that can make time namespaces");
    }
    let mut command = Command::new("unshare");
    command.args(["--time", "--boottime", &ahead, "--fork", "--kill-child"]).arg(binary());
    let server = Server::by_command(Folder::new(), &mut command);
    let server = server.unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output));
    let reply = server.client().ask(&["FAILOVER", "LEASE", "somebody"]);
    let now = reply.list()[0].clone();
    assert!(matches!(now, Reply::Int(ms) if ms > AHEAD_S * 1_000), "{now:?}");
}

/// A master whose renewals are late while its lease still holds, and which has one replica or none. One client waits for an
/// element; another one brings it, and then a script without end.
fn late_beside_a_script(replica: &str) -> (Server, Client, Client) {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 10\n");
    let mut sentinels = server.client();
    let mut renew = |sentinel: &str, stamp: i64| {
        let words = ["FAILOVER", "LEASE", sentinel, "2000", &stamp.to_string(), "3", "-", replica];
        let Reply::Int(now) = sentinels.ask(&words).list()[0] else { panic!("no time") };
        now
    };
    let sent_at = renew("a", 0) - 1_500;
    ["a", "b"].into_iter().for_each(|sentinel| _ = renew(sentinel, sent_at));
    let (mut waits, mut writer) = (server.client(), server.client());
    waits.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
    wait_until("it waits", || server.client().info("blocked_clients") == "1");
    writer.send_raw(&[wire(&["RPUSH", "from", "x"]), wire(&["EVAL", "while true do end", "0"])].concat());
    (server, waits, writer)
}

/// Its sentinels may have been cut off, and its replica too.
#[test]
fn beside_a_slow_script_nobody_hears_of_a_write_that_may_be_lost() {
    let (server, waits, writer) = late_beside_a_script("127.0.0.1:1");
    let mut other = server.client();
    wait_until("the script to be slow", || other.ask(&["PING"]).text().starts_with("BUSY"));
    assert_eq!(other.ask(&["SCRIPT", "KILL"]), status("OK"));
    let heard = [waits, writer].map(|mut client| client.try_reply().map_err(|error| error.kind()));
    assert_eq!(heard, [Err(ErrorKind::UnexpectedEof), Err(ErrorKind::UnexpectedEof)]);
    assert_eq!(other.ask(&["LLEN", "to"]), Reply::Int(1));
}

/// Renewals are always late beside a script that takes long: nobody may order anything then.
#[test]
fn beside_a_slow_script_a_write_is_answered_that_no_replica_lacks() {
    let (server, mut waits, _writer) = late_beside_a_script("-");
    assert_eq!(waits.reply(), bulk("x"));
    let mut other = server.client();
    assert!(other.ask(&["PING"]).text().starts_with("BUSY"));
    assert_eq!(other.ask(&["SCRIPT", "KILL"]), status("OK"));
}

/// The master stops, and lets the replica catch up, before it gives its place away.
#[test]
fn an_administrator_hands_the_role_over_and_no_write_is_lost() {
    let own = binary();
    let world = World::new([&own; 3], [&own; 3], "");
    let old = world.servers[0].port;
    let (mut writer, (begins, begun)) = (Client::connect(old), std::sync::mpsc::channel());
    let writes = std::thread::spawn(move || {
        let mut answered = 0;
        while let Some(Reply::Int(number)) = writer.try_ask(&[&["INCR", "count"]]) {
            answered = number;
            if number == 100 {
                begins.send(()).unwrap();
            }
        }
        answered
    });
    begun.recv().unwrap();
    assert_eq!(world.sentinels[1].client().ask(&["SENTINEL", "FAILOVER", "main"]), status("OK"));
    let new = world.wait_for_switch(old);
    wait_for_replica_of(old, new);
    let answered = writes.join().unwrap();
    println!("{answered} writes");
    assert_eq!(Client::connect(new).ask(&["GET", "count"]), bulk(&answered.to_string()));
}

#[test]
fn redis_in_every_role() {
    let (own, Some(redis)) = (binary(), reference("redis-server")) else { return };
    let redis = redis.as_path();
    let mixed = [([redis, &own, &own], [&own, redis, &own]), ([&own, redis, redis], [redis, &own, redis])];
    for (servers, sentinels) in mixed {
        let mut world = World::new(servers, sentinels, "");
        let old = world.servers[0].port;
        if servers[1] == redis {
            enable_lease(&world.sentinels[1]);
            let told = || world.sentinels[1].client().ask(&["SENTINEL", "DOCTOR", "main"]).text();
            wait_until("the doctor to know what the next master lacks", || told().contains("have no lease"));
        }
        let folder = world.servers.remove(0).into_folder();
        let new = world.wait_for_switch(old);
        world.servers.push(data_server(servers[0], folder, old, None));
        wait_for_replica_of(old, new);
        assert!(comes_true(Duration::from_secs(30), || world.sentinels.iter().all(|it| master_port(it) == new)));
    }
}

/// Nothing but TLS between them. The first server is a Redis, the second is ours, and each replaces the other.
#[test]
fn redis_and_ours_speak_tls_to_each_other() {
    let (own, Some(redis)) = (binary(), reference("redis-server")) else { return };
    let redis = redis.as_path();
    let start = |program: &Path, folder: Folder, known: u16, more: &str| {
        let text =
            format!("{}tls-replication yes\nbind 127.0.0.1\nrepl-diskless-sync-delay 0\n{more}", tls::lines(known));
        let mut command = Command::new(program);
        command.arg(folder.write("redis.conf", &text));
        let started = Server::on_port(folder, &mut command, free_port());
        started.unwrap_or_else(|(_, ended)| panic!("no server: {}", ended.output))
    };
    let ports = [free_port(), free_port()];
    let mut servers = vec![start(redis, Folder::new(), ports[0], "")];
    servers.push(start(&own, Folder::new(), ports[1], &format!("replicaof 127.0.0.1 {}\n", ports[0])));
    let sentinels = [redis, &own, redis].map(|program| {
        // After a failover a sentinel of 7.0.15 may need more than a second to reach the new master over TLS, and would
        // replace it at once.
        let watches = format!(
            "sentinel monitor main 127.0.0.1 {} 2\nsentinel down-after-milliseconds main 3000\n\
             sentinel failover-timeout main 3000\ntls-replication yes\n",
            ports[0]
        );
        sentinel(program, Folder::new(), &(tls::lines(free_port()) + &watches), free_port())
    });
    let knows_all = |sentinel: &Server| {
        let master = sentinel.client().ask(&["SENTINEL", "MASTER", "main"]);
        let count = |name| field(&master, name);
        (count("num-slaves").as_str(), count("num-other-sentinels").as_str()) == ("1", "2")
    };
    wait_until("all to know each other", || sentinels.iter().all(knows_all));
    for (old, program, new) in [(0, redis, 1), (1, &own, 0)] {
        wait_until("a replica", || says(servers[new].port, "master_link_status:up") == Some(true));
        let folder = servers.remove(old).into_folder();
        wait_until("another master", || sentinels.iter().all(|sentinel| master_port(sentinel) == ports[new]));
        wait_until("it to be one", || says(servers[0].port, "role:master") == Some(true));
        servers.insert(old, start(program, folder, ports[old], ""));
        wait_for_replica_of(servers[old].port, ports[new]);
    }
}
