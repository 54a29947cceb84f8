//! What clients of a cluster's node are answered: where their keys are, what a node refuses, and what it tells of the
//! others.

use crate::harness::{Client, Reply, Server, bulk, error, free_port, status, wait_until};
use crate::tls;
use nix::sys::signal::Signal;

/// A master with the lower half of the slots, one with the upper half, and a replica of the first.
struct Nodes {
    servers: Vec<Server>,
}

/// `{b}` and `{c}` are in slots of the first node (3300 and 7365), `{a}` in one of the second (15495).
const SLOTS: [[&str; 2]; 2] = [["0", "8191"], ["8192", "16383"]];

fn start(more: &str) -> (Server, u16) {
    let bus = free_port();
    let text = format!(
        "save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\ncluster-enabled yes\ncluster-port {bus}\n\
         cluster-node-timeout 10000\n{more}"
    );
    (Server::with_config(&text), bus)
}

fn is_up(client: &mut Client) -> bool {
    client.ask(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok")
}

/// One node that has all slots.
fn alone() -> Server {
    let (server, _) = start("");
    let mut client = server.client();
    assert_eq!(client.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]), status("OK"));
    wait_until("the cluster is up", || is_up(&mut client));
    server
}

impl Nodes {
    /// With `replica` there are three.
    fn start(replica: bool) -> Nodes {
        let nodes: Vec<(Server, u16)> = (0..2 + usize::from(replica)).map(|_| start("")).collect();
        for (at, (server, bus)) in nodes.iter().enumerate() {
            let mut client = server.client();
            client.ask(&["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]);
            if let Some([first, last]) = SLOTS.get(at) {
                assert_eq!(client.ask(&["CLUSTER", "ADDSLOTSRANGE", first, last]), status("OK"));
            }
            if at > 0 {
                let (port, bus) = (server.port.to_string(), bus.to_string());
                let meet = ["CLUSTER", "MEET", "127.0.0.1", &port, &bus];
                assert_eq!(nodes[0].0.client().ask(&meet), status("OK"));
            }
        }
        let nodes = Nodes { servers: nodes.into_iter().map(|(server, _)| server).collect() };
        let all = || (0..nodes.servers.len()).map(|at| nodes.client(at));
        wait_until("the cluster is up", || all().all(|mut client| is_up(&mut client)));
        if replica {
            let id = nodes.id(0);
            wait_until("it follows", || nodes.client(2).ask(&["CLUSTER", "REPLICATE", &id]) == status("OK"));
            wait_until("the link is up", || nodes.client(2).info("master_link_status") == "up");
            wait_until("all know it", || {
                all().all(|mut client| client.ask(&["CLUSTER", "NODES"]).text().contains("slave "))
            });
        }
        nodes
    }

    fn client(&self, at: usize) -> Client {
        self.servers[at].client()
    }

    fn id(&self, at: usize) -> String {
        self.client(at).ask(&["CLUSTER", "MYID"]).text()
    }

    fn sent(&self, word: &str, slot: u16, to: usize) -> Reply {
        error(&format!("{word} {slot} 127.0.0.1:{}", self.servers[to].port))
    }
}

/// The arguments of a command without blanks in them.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The text of a reply, none for nothing.
fn said(reply: &Reply) -> String {
    if *reply == Reply::Nil { String::new() } else { reply.text() }
}

const CROSSED: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

#[test]
fn each_key_decides_where_a_request_goes() {
    let nodes = Nodes::start(false);
    let (mut client, moved) = (nodes.client(0), nodes.sent("MOVED", 15495, 1));
    let far = [
        "get {a}",
        "mget {a}1 {a}2",
        "zunionstore {a}z 1 {a}",
        "xread count 1 streams {a} 0",
        "eval return{1} 1 {a}",
        "object encoding {a}",
        "migrate 127.0.0.1 1 {a} 0 10",
        "spublish {a} x",
        "ssubscribe {a}",
        "watch {a}",
    ];
    for line in far {
        assert_eq!(client.ask(&words(line)), moved, "{line}");
    }
    let crossing = [
        "mget {b} {c}",
        "mget {b} {a}",
        "sort {b} store {c}",
        "zunionstore {b} 1 {c}",
        "georadius {b} 0 0 1 m store {a}",
        "bitop and {b}1 {b}2 {c}",
        "ssubscribe {b} {c}",
    ];
    for line in crossing {
        assert_eq!(client.ask(&words(line)), error(CROSSED), "{line}");
    }
    for (line, reply) in [("set {b} 1", status("OK")), ("mget {b} {b}x", Reply::Array(vec![bulk("1"), Reply::Nil]))] {
        assert_eq!(client.ask(&words(line)), reply);
    }
    assert_eq!(client.ask(&["DBSIZE"]), Reply::Int(1));

    // Each queued command is looked at, and at EXEC all together.
    client.ask(&["MULTI"]);
    assert_eq!(client.ask(&["GET", "{a}"]), moved);
    assert_eq!(client.ask(&["EXEC"]), error(ABORTED));
    for key in ["{b}", "{c}"] {
        client.ask(&["MULTI"]);
        client.ask(&["GET", "{b}"]);
        assert_eq!(client.ask(&["GET", key]), status("QUEUED"));
        let reply = client.ask(&["EXEC"]);
        if key == "{c}" {
            assert_eq!(reply, error(CROSSED));
        } else {
            assert_eq!(reply, Reply::Array(vec![bulk("1"), bulk("1")]));
        }
    }
    assert_eq!(client.ask(&["EXEC"]), error("ERR EXEC without MULTI"));
}

#[test]
fn a_slot_on_the_move_is_served_where_its_keys_are() {
    let nodes = Nodes::start(false);
    let (mut from, mut to) = (nodes.client(0), nodes.client(1));
    from.ask(&["MSET", "{b}1", "1", "{b}2", "2"]);
    assert_eq!(to.ask(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &nodes.id(0)]), status("OK"));
    assert_eq!(from.ask(&["CLUSTER", "SETSLOT", "3300", "MIGRATING", &nodes.id(1)]), status("OK"));
    let port = nodes.servers[1].port.to_string();
    assert_eq!(from.ask(&["MIGRATE", "127.0.0.1", &port, "{b}1", "0", "5000"]), status("OK"));
    let (ask, moved) = (nodes.sent("ASK", 3300, 1), nodes.sent("MOVED", 3300, 0));
    let unstable = error("TRYAGAIN Multiple keys request during rehashing of slot");
    for (line, reply) in [("get {b}1", &ask), ("get {b}2", &bulk("2")), ("mget {b}1 {b}2", &unstable)] {
        assert_eq!(&from.ask(&words(line)), reply, "{line}");
    }

    // ASKING is about one command, or one transaction.
    assert_eq!(to.ask(&["GET", "{b}1"]), moved);
    for between in [&["GET", "{b}1"][..], &["PING"], &["NOSUCH"], &["GET"], &["DBSIZE"]] {
        assert_eq!(to.ask(&["ASKING"]), status("OK"));
        to.ask(between);
        assert_eq!(to.ask(&["GET", "{b}1"]), moved, "{between:?}");
    }
    to.ask(&["ASKING"]);
    assert_eq!(to.ask(&["MGET", "{b}1", "{b}2"]), unstable);
    to.ask(&["ASKING"]);
    to.ask(&["MULTI"]);
    to.ask(&["GET", "{b}1"]);
    to.ask(&["SET", "{b}1", "x"]);
    assert_eq!(to.ask(&["EXEC"]), Reply::Array(vec![bulk("1"), status("OK")]));
    assert_eq!(to.ask(&["GET", "{b}1"]), moved);
    let damaged = "ERR DUMP payload version or checksum are wrong";
    assert_eq!(to.ask(&["RESTORE-ASKING", "{b}3", "0", "x"]), error(damaged));
    assert_eq!(to.ask(&["RESTORE", "{b}3", "0", "x"]), moved);
}

#[test]
fn scripts_stay_at_their_node_and_in_their_slot() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    let mut run = |first: &str, keys: &[&str], arg: &str| {
        let (text, count) = (format!("{first}return redis.call('get', ARGV[1])"), keys.len().to_string());
        said(&client.ask(&[&["EVAL", &text, &count], keys, &[arg]].concat()))
    };
    let (far, crossed) = ("non local key in a cluster node", "keys that do not hash to the same slot");
    let crossing = "#!lua flags=allow-cross-slot-keys\n";
    let cases = [
        ("", &["{b}"][..], "{a}", far),
        ("", &["{b}"], "{c}", ""),
        ("#!lua\n", &["{b}"], "{c}", crossed),
        ("#!lua\n", &["{b}"], "{b}", ""),
        ("#!lua\n", &[], "{c}", ""),
        (crossing, &["{b}"], "{c}", ""),
        (crossing, &["{b}"], "{a}", far),
        ("#!lua flags=no-cluster\n", &[], "{b}", "ERR Can not run script on cluster, 'no-cluster' flag is set."),
    ];
    for (first, keys, arg, refusal) in cases {
        let said = run(first, keys, arg);
        assert!(if refusal.is_empty() { said.is_empty() } else { said.contains(refusal) }, "{first:?} {arg}: {said}");
    }
    let library = "#!lua name=l\nredis.register_function('f', function(_, args) \
                   return {redis.call('get', args[1]), redis.call('get', args[2])} end)";
    client.ask(&["FUNCTION", "LOAD", library]);
    let refused = client.ask(&["FCALL", "f", "0", "{b}", "{c}"]).text();
    assert!(refused.starts_with(&format!("ERR Script attempted to access {crossed}")), "{refused}");
    assert_eq!(client.ask(&["FCALL", "f", "0", "{b}", "{b}x"]), Reply::Array(vec![Reply::Nil, Reply::Nil]));
}

#[test]
fn a_replica_serves_readers_who_say_so() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.ask(&["SET", "{b}", "1"]);
    let moved = nodes.sent("MOVED", 3300, 0);
    assert_eq!(replica.ask(&["GET", "{b}"]), moved);
    assert_eq!(replica.ask(&["READONLY"]), status("OK"));
    wait_until("it has the key", || replica.ask(&["GET", "{b}"]) == bulk("1"));
    let get = "return redis.call('get', KEYS[1])";
    assert_eq!(replica.ask(&["EVAL", get, "1", "{b}"]), bulk("1"));
    assert_eq!(replica.ask(&["EVAL", &format!("#!lua\n{get}"), "1", "{b}"]), moved);
    assert_eq!(replica.ask(&["SET", "{b}", "2"]), moved);
    assert_eq!(replica.ask(&["GET", "{a}"]), nodes.sent("MOVED", 15495, 1));
    assert_eq!(replica.ask(&["READWRITE"]), status("OK"));
    assert_eq!(replica.ask(&["GET", "{b}"]), moved);

    // PUBLISH reaches every node, SPUBLISH those of the shard.
    let mut listeners = [nodes.client(0), nodes.client(1), nodes.client(2)];
    for (at, listener) in listeners.iter_mut().enumerate() {
        listener.ask(&["SUBSCRIBE", "news"]);
        let expected = if at == 1 { nodes.sent("MOVED", 3300, 0).text() } else { "ssubscribe".to_owned() };
        let said = listener.ask(&["SSUBSCRIBE", "{b}"]);
        assert_eq!(if at == 1 { said.text() } else { said.list()[0].text() }, expected);
    }
    assert_eq!(master.ask(&["SPUBLISH", "{b}", "near"]), Reply::Int(1));
    assert_eq!(master.ask(&["PUBLISH", "news", "far"]), Reply::Int(1));
    for (at, listener) in listeners.iter_mut().enumerate() {
        if at != 1 {
            assert_eq!(listener.reply(), Reply::Array(vec![bulk("smessage"), bulk("{b}"), bulk("near")]));
        }
        assert_eq!(listener.reply(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("far")]));
    }

    // The channel goes with its slot, on both nodes that had it.
    master.ask(&["DEL", "{b}"]);
    let to = nodes.id(1);
    for at in [1, 0] {
        assert_eq!(nodes.client(at).ask(&["CLUSTER", "SETSLOT", "3300", "NODE", &to]), status("OK"));
    }
    for at in [0, 2] {
        let gone = Reply::Array(vec![bulk("sunsubscribe"), bulk("{b}"), Reply::Int(0)]);
        assert_eq!(listeners[at].reply(), gone);
    }
}

#[test]
fn a_node_has_one_database_and_one_way_to_follow() {
    let server = alone();
    let mut client = server.client();
    let refusals = [
        ("select 1", "ERR SELECT is not allowed in cluster mode"),
        ("move {b} 1", "ERR MOVE is not allowed in cluster mode"),
        ("swapdb 0 1", "ERR SWAPDB is not allowed in cluster mode"),
        ("copy {b} {b}x db 1", "ERR Copying to another database is not allowed in cluster mode"),
        ("replicaof no one", "ERR REPLICAOF not allowed in cluster mode."),
        ("failover", "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."),
    ];
    for (line, refusal) in refusals {
        assert_eq!(client.ask(&words(line)), error(refusal));
    }
    assert_eq!(client.ask(&["SELECT", "0"]), status("OK"));
    assert!(client.ask(&["HELLO"]).list().contains(&bulk("cluster")));
}

#[test]
fn orders_to_a_node_are_refused_as_7_0_refuses_them() {
    let server = alone();
    let mut client = server.client();
    let id = client.ask(&["CLUSTER", "MYID"]).text();
    let misused =
        |name: &str| format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLUSTER HELP.");
    let refusals = [
        ("meet 127.0.0.1 x", "ERR Invalid TCP base port specified: x".to_owned()),
        ("meet 127.0.0.1 70000", "ERR Invalid node address specified: 127.0.0.1:70000".to_owned()),
        ("meet 127.0.0.1 1 0", "ERR Invalid node address specified: 127.0.0.1:1".to_owned()),
        ("meet 127.0.0.1 1 2 3", misused("meet")),
        ("meet 127.0.0.256 7000", "ERR Invalid node address specified: 127.0.0.256:7000".to_owned()),
        ("reset hard x", misused("reset")),
        ("failover force x", misused("failover")),
        ("countkeysinslot x", "ERR value is not an integer or out of range".to_owned()),
        ("countkeysinslot 16384", "ERR Invalid slot".to_owned()),
        ("setslot 1 importing x", "ERR I'm already the owner of hash slot 1".to_owned()),
        ("setslot 1 migrating x", "ERR I don't know about node x".to_owned()),
        ("setslot 1 node x", "ERR Unknown node x".to_owned()),
        ("addslots 1", "ERR Slot 1 is already busy".to_owned()),
        ("foo", "ERR unknown subcommand 'foo'. Try CLUSTER HELP.".to_owned()),
    ];
    for (line, refusal) in refusals {
        assert_eq!(client.ask(&[&["CLUSTER"], &words(line)[..]].concat()), error(&refusal), "{line}");
    }
    assert_eq!(client.ask(&["CLUSTER", "MYSHARDID"]).text().len(), id.len());

    // Nobody has told the node where it is, so it tells the address that the client has reached.
    client.ask(&["HELLO", "3"]);
    let port = Reply::Int(server.port.into());
    let node = Reply::Array(vec![bulk("127.0.0.1"), port, bulk(&id), Reply::Map(vec![])]);
    let range = Reply::Array(vec![Reply::Int(0), Reply::Int(16383), node]);
    assert_eq!(client.ask(&["CLUSTER", "SLOTS"]), Reply::Array(vec![range]));
}

#[test]
fn where_the_nodes_are_is_told_while_data_are_loaded() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.ask(&["EVAL", "for i = 1, 3000 do redis.call('set', '{b}' .. i, i) end", "1", "{b}"]);
    replica.ask(&["CONFIG", "SET", "key-load-delay", "1000", "loading-process-events-interval-bytes", "1024"]);
    // Nothing of the old stream is left, so the replica takes the data set anew.
    master.ask(&["DEBUG", "CHANGE-REPL-ID"]);
    master.ask(&["CLIENT", "KILL", "TYPE", "REPLICA"]);
    wait_until("it loads", || replica.ask(&["DBSIZE"]) == error("LOADING Redis is loading the dataset in memory"));
    for what in ["SLOTS", "SHARDS", "NODES", "INFO"] {
        let said = replica.ask(&["CLUSTER", what]);
        assert!(!matches!(said, Reply::Error(_)), "{what}: {said:?}");
    }
    assert!(matches!(replica.ask(&["DBSIZE"]), Reply::Error(_)), "it was loaded too soon");
}

/// What arrives would be there when the node has forgotten whose it is.
#[test]
fn a_node_is_not_reset_while_it_loads_beside_its_data() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.ask(&["CONFIG", "SET", "repl-backlog-size", "16kb"]);
    master.ask(&["EVAL", "for i = 1, 3000 do redis.call('set', '{b}' .. i, i) end", "1", "{b}"]);
    replica.ask(&["CONFIG", "SET", "key-load-delay", "1000", "loading-process-events-interval-bytes", "1024"]);
    replica.ask(&["CONFIG", "SET", "repl-diskless-load", "swapdb"]);
    // It misses more than the backlog holds.
    nodes.servers[2].signal(Signal::SIGSTOP);
    master.ask(&["CLIENT", "KILL", "TYPE", "REPLICA"]);
    master.ask(&["SET", "{b}", &"x".repeat(40_000)]);
    nodes.servers[2].signal(Signal::SIGCONT);
    wait_until("it loads", || replica.info("async_loading") == "1");
    assert_eq!(replica.ask(&["CLUSTER", "RESET"]), error("LOADING Redis is loading the dataset in memory"));
    replica.ask(&["CONFIG", "SET", "key-load-delay", "0"]);
    wait_until("it is reset", || replica.ask(&["CLUSTER", "RESET"]) == status("OK"));
    assert_eq!((replica.info("role"), replica.ask(&["DBSIZE"])), ("master".into(), Reply::Int(0)));
}

/// The bus speaks TLS, and the ports that nodes tell each other are those for TLS.
#[test]
fn a_replica_reaches_its_master_without_tls_where_only_the_bus_has_it() {
    let mut nodes: Vec<(Server, u16, u16)> = Vec::new();
    for _ in 0..2 {
        let tls_port = free_port();
        let (server, bus) = start(&(tls::lines(tls_port) + "tls-cluster yes\n"));
        nodes.push((server, tls_port, bus));
    }
    let (mut master, mut replica) = (nodes[0].0.client(), nodes[1].0.client());
    assert_eq!(master.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]), status("OK"));
    let (port, bus) = (nodes[1].1.to_string(), nodes[1].2.to_string());
    assert_eq!(master.ask(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]), status("OK"));
    let id = master.ask(&["CLUSTER", "MYID"]).text();
    wait_until("it follows", || replica.ask(&["CLUSTER", "REPLICATE", &id]) == status("OK"));
    wait_until("the link is up", || replica.info("master_link_status") == "up");
    assert_eq!(replica.info("master_port"), nodes[0].0.port.to_string());
    // nodes.conf has one port of each node.
    let (mut server, tls_port, bus) = nodes.pop().unwrap();
    assert_eq!(server.stop(), Some(0));
    let text = format!("{}tls-cluster yes\ncluster-enabled yes\ncluster-port {bus}\n", tls::lines(tls_port));
    let server = Server::in_folder(server.into_folder(), &text);
    let mut replica = server.client();
    wait_until("the link is up again", || replica.info("master_link_status") == "up");
}

#[test]
fn info_says_what_is_wrong_and_whether_a_replica_could_take_over() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    let advice = "2 masters, and both must agree: no failover is possible; add replicas until there are three nodes";
    assert_eq!(
        (client.info("cluster_fault"), client.info("cluster_failover")),
        ("nothing is missing".into(), advice.into())
    );
    client.ask(&["CLUSTER", "DELSLOTS", "0"]);
    assert_eq!(client.info("cluster_fault"), "1 slot belongs to nobody");
    for line in client.ask(&["CLUSTER", "INFO"]).text().lines() {
        let (name, value) = line.split_once(':').unwrap();
        assert!(name == "cluster_state" || value.parse::<u64>().is_ok(), "{line}");
    }
}

#[test]
fn replica_redirects_reads_of_migrated_keys_as_its_master_does() {
    let nodes = Nodes::start(true);
    let (mut source, mut replica) = (nodes.client(0), nodes.client(2));
    source.ask(&words("mset {b}gone 1 {b}here 2"));
    nodes.client(1).ask(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &nodes.id(0)]);
    source.ask(&["CLUSTER", "SETSLOT", "3300", "MIGRATING", &nodes.id(1)]);
    let port = nodes.servers[1].port.to_string();
    assert_eq!(source.ask(&["MIGRATE", "127.0.0.1", &port, "{b}gone", "0", "10000"]), status("OK"));
    replica.ask(&["READONLY"]);
    wait_until("the replica has the key that stays", || replica.ask(&["GET", "{b}here"]) == bulk("2"));
    wait_until("the replica redirects", || replica.ask(&["GET", "{b}gone"]) == nodes.sent("ASK", 3300, 1));
    assert!(replica.ask(&words("mget {b}gone {b}here")).text().starts_with("TRYAGAIN"));
    assert_eq!(replica.ask(&words("set {b}gone 3")), nodes.sent("MOVED", 3300, 0));

    // A channel is no missing key, and a replica accepts SPUBLISH without READONLY.
    let transaction = |client: &mut Client, lines: &[&str]| {
        client.ask(&["MULTI"]);
        lines.iter().for_each(|line| assert_eq!(client.ask(&words(line)), status("QUEUED")));
        client.ask(&["EXEC"])
    };
    let published = Reply::Array(vec![Reply::Int(0)]);
    assert_eq!(transaction(&mut nodes.client(2), &["spublish {b} x"]), published);
    assert_eq!(transaction(&mut source, &["spublish {b} x"]), published);
    let both = Reply::Array(vec![Reply::Int(0), bulk("2")]);
    assert_eq!(transaction(&mut source, &["spublish {b} x", "get {b}here"]), both);
}

#[test]
fn replica_that_changes_shard_releases_subscribers_and_blocked_readers() {
    let nodes = Nodes::start(true);
    let (mut replica, mut subscriber, mut reader) = (nodes.client(2), nodes.client(2), nodes.client(2));
    subscriber.ask(&["SSUBSCRIBE", "{b}"]);
    reader.ask(&["READONLY"]);
    reader.send(&words("xread block 0 streams {b} $"));
    wait_until("the reader is blocked", || replica.info("blocked_clients") == "1");
    assert_eq!(replica.ask(&["CLUSTER", "REPLICATE", &nodes.id(1)]), status("OK"));
    assert_eq!(subscriber.reply(), Reply::Array(vec![bulk("sunsubscribe"), bulk("{b}"), Reply::Int(0)]));
    assert_eq!(reader.reply(), nodes.sent("MOVED", 3300, 0));
}

#[test]
fn manual_failover_holds_writes_redirects_blocked_writers_and_keeps_readers() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.ask(&words("xgroup create {b}g group $ mkstream"));
    let send = |readonly: bool, line: &str| {
        let mut client = nodes.client(0);
        client.ask(&[if readonly { "READONLY" } else { "READWRITE" }]);
        client.send(&words(line));
        client
    };
    let mut reader = send(true, "xread block 0 streams {b}s $");
    let mut redirected = vec![
        send(false, "xread block 0 streams {b}s $"),
        send(false, "blpop {b}l 0"),
        send(true, "blpop {b}l 0"),
        send(true, "xreadgroup group group c block 0 streams {b}g >"),
    ];
    wait_until("all are blocked", || master.info("blocked_clients") == "5");

    // The paused replica cannot reach the master's offset, so the master stays paused until the test goes on.
    replica.ask(&words("client pause 60000 write"));
    master.ask(&words("set {b} 1"));
    assert_eq!(replica.ask(&["CLUSTER", "FAILOVER"]), status("OK"));
    wait_until("the master pauses", || nodes.servers[0].log().contains("Manual failover requested by replica"));
    redirected.push(send(false, "set {b} 2"));
    wait_until("the write is held", || master.info("blocked_clients") == "6");
    replica.ask(&["CLIENT", "UNPAUSE"]);

    for client in &mut redirected {
        assert_eq!(client.reply(), nodes.sent("MOVED", 3300, 2));
        assert_eq!(client.ask(&["PING"]), status("PONG"));
    }
    wait_until("the new master accepts writes", || replica.ask(&words("xadd {b}s 1-1 f v")) == bulk("1-1"));
    assert_eq!(reader.reply().list()[0].list()[0], bulk("{b}s"));
}

#[test]
fn blocked_reader_at_a_replica_is_served_from_a_full_sync() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica, mut reader) = (nodes.client(0), nodes.client(2), nodes.client(2));
    reader.ask(&["READONLY"]);
    reader.send(&words("xread block 0 streams {b}s $"));
    wait_until("the reader is blocked", || replica.info("blocked_clients") == "1");
    for line in ["multi", "client kill type replica", "debug change-repl-id", "xadd {b}s 1-1 f v", "exec"] {
        master.ask(&words(line));
    }
    assert_eq!(reader.reply().list()[0].list()[0], bulk("{b}s"));
    assert_eq!(master.info("sync_full"), "2");
}

#[test]
fn sort_accepts_patterns_that_stay_in_the_slot_of_the_key() {
    let server = alone();
    let mut client = server.client();
    client.ask(&words("rpush {u}ids 1 2"));
    client.ask(&words("mset {u}w1 20 {u}w2 10"));
    client.ask(&words("hset {u}h2 name two"));
    let sorted = Reply::Array(vec![bulk("2"), bulk("two"), bulk("1"), Reply::Nil]);
    for command in ["sort", "sort_ro"] {
        assert_eq!(client.ask(&words(&format!("{command} {{u}}ids by {{u}}w* get # get {{u}}h*->name"))), sorted);
    }
    for option in ["BY", "GET"] {
        let refusal = format!(
            "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
        );
        for pattern in ["w*", "{b}*", "*{u}", "?{u}*", "{u*}", "{}{u}*"] {
            assert_eq!(client.ask(&["SORT", "{u}ids", option, pattern]), error(&refusal), "{pattern}");
        }
    }
}

#[test]
fn info_and_memory_stats_count_the_bus_connections() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    wait_until("both directions are counted", || client.info("cluster_connections") == "2");
    assert_ne!(client.info("mem_cluster_links"), "0");
    let stats = client.ask(&["MEMORY", "STATS"]);
    let at = stats.list().iter().position(|name| *name == bulk("cluster.links")).unwrap();
    assert_ne!(stats.list()[at + 1], Reply::Int(0));
}
