//! Request routing on cluster nodes: redirections, rejected commands, and topology queries.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, error, free_port, status, wait_until};
use crate::security::tls;
use nix::sys::signal::Signal;

/// A test cluster: one master for each half of the slots, and optionally a replica of the first master.
struct Nodes {
    servers: Vec<Server>,
}

/// `{b}` and `{c}` map to slots of the first node (3300 and 7365), and `{a}` to a slot of the second (15495).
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
    client.call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok")
}

/// Starts a single node that owns all slots.
fn single_node() -> Server {
    let (server, _) = start("");
    let mut client = server.client();
    assert_eq!(client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]), status("OK"));
    wait_until("the cluster is up", || is_up(&mut client));
    server
}

impl Nodes {
    /// Starts the two masters, and the replica if `replica` is set.
    fn start(replica: bool) -> Nodes {
        let nodes: Vec<(Server, u16)> = (0..2 + usize::from(replica)).map(|_| start("")).collect();
        for (at, (server, bus)) in nodes.iter().enumerate() {
            let mut client = server.client();
            client.call(&["CLUSTER", "SET-CONFIG-EPOCH", &(at + 1).to_string()]);
            if let Some([first, last]) = SLOTS.get(at) {
                assert_eq!(client.call(&["CLUSTER", "ADDSLOTSRANGE", first, last]), status("OK"));
            }
            if at > 0 {
                let (port, bus) = (server.port.to_string(), bus.to_string());
                let meet = ["CLUSTER", "MEET", "127.0.0.1", &port, &bus];
                assert_eq!(nodes[0].0.client().call(&meet), status("OK"));
            }
        }
        let nodes = Nodes { servers: nodes.into_iter().map(|(server, _)| server).collect() };
        let all = || (0..nodes.servers.len()).map(|at| nodes.client(at));
        wait_until("the cluster is up", || all().all(|mut client| is_up(&mut client)));
        if replica {
            let id = nodes.id(0);
            wait_until("CLUSTER REPLICATE to succeed", || {
                nodes.client(2).call(&["CLUSTER", "REPLICATE", &id]) == status("OK")
            });
            wait_until("the link is up", || nodes.client(2).info("master_link_status") == "up");
            wait_until("all nodes to know the replica", || {
                all().all(|mut client| client.call(&["CLUSTER", "NODES"]).text().contains("slave "))
            });
        }
        nodes
    }

    fn client(&self, at: usize) -> Client {
        self.servers[at].client()
    }

    fn id(&self, at: usize) -> String {
        self.client(at).call(&["CLUSTER", "MYID"]).text()
    }

    fn redirect(&self, kind: &str, slot: u16, to: usize) -> Reply {
        error(&format!("{kind} {slot} 127.0.0.1:{}", self.servers[to].port))
    }
}

/// Splits a command line into arguments at spaces.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns the text of a reply, or an empty string for nil.
fn text_or_empty(reply: &Reply) -> String {
    if *reply == Reply::Nil { String::new() } else { reply.text() }
}

const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

#[test]
fn routing_considers_every_key_of_a_request() {
    let nodes = Nodes::start(false);
    let (mut client, moved) = (nodes.client(0), nodes.redirect("MOVED", 15495, 1));
    let remote = [
        "get {a}",
        "mget {a}1 {a}2",
        "zunionstore {a}z 1 {a}",
        "xread count 1 streams {a} 0",
        "eval return{1} 1 {a}",
        "object encoding {a}",
        "pfmerge {a}",
        "migrate 127.0.0.1 1 {a} 0 10",
        "spublish {a} x",
        "ssubscribe {a}",
        "watch {a}",
    ];
    for line in remote {
        assert_eq!(client.call(&words(line)), moved, "{line}");
    }
    let cross_slot = [
        "mget {b} {c}",
        "mget {b} {a}",
        "sort {b} store {c}",
        "zunionstore {b} 1 {c}",
        "georadius {b} 0 0 1 m store {a}",
        "bitop and {b}1 {b}2 {c}",
        "ssubscribe {b} {c}",
    ];
    for line in cross_slot {
        assert_eq!(client.call(&words(line)), error(CROSSSLOT), "{line}");
    }
    for (line, reply) in [("set {b} 1", status("OK")), ("mget {b} {b}x", Reply::Array(vec![bulk("1"), Reply::Nil]))] {
        assert_eq!(client.call(&words(line)), reply);
    }
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1));

    // A command's hash slot is checked when it is queued, and the slots of all queued commands are checked together at
    // EXEC.
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["GET", "{a}"]), moved);
    assert_eq!(client.call(&["EXEC"]), error(ABORTED));
    for key in ["{b}", "{c}"] {
        client.call(&["MULTI"]);
        client.call(&["GET", "{b}"]);
        assert_eq!(client.call(&["GET", key]), status("QUEUED"));
        let reply = client.call(&["EXEC"]);
        if key == "{c}" {
            assert_eq!(reply, error(CROSSSLOT));
        } else {
            assert_eq!(reply, Reply::Array(vec![bulk("1"), bulk("1")]));
        }
    }
    assert_eq!(client.call(&["EXEC"]), error("ERR EXEC without MULTI"));
}

#[test]
fn migrating_slot_is_served_by_the_node_that_has_the_keys() {
    let nodes = Nodes::start(false);
    let (mut from, mut to) = (nodes.client(0), nodes.client(1));
    from.call(&["MSET", "{b}1", "1", "{b}2", "2"]);
    assert_eq!(to.call(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &nodes.id(0)]), status("OK"));
    assert_eq!(from.call(&["CLUSTER", "SETSLOT", "3300", "MIGRATING", &nodes.id(1)]), status("OK"));
    let port = nodes.servers[1].port.to_string();
    assert_eq!(from.call(&["MIGRATE", "127.0.0.1", &port, "{b}1", "0", "5000"]), status("OK"));
    let (ask, moved) = (nodes.redirect("ASK", 3300, 1), nodes.redirect("MOVED", 3300, 0));
    let unstable = error("TRYAGAIN Multiple keys request during rehashing of slot");
    for (line, reply) in [("get {b}1", &ask), ("get {b}2", &bulk("2")), ("mget {b}1 {b}2", &unstable)] {
        assert_eq!(&from.call(&words(line)), reply, "{line}");
    }

    // ASKING applies to one command or one transaction.
    assert_eq!(to.call(&["GET", "{b}1"]), moved);
    for between in [&["GET", "{b}1"][..], &["PING"], &["NOSUCH"], &["GET"], &["DBSIZE"]] {
        assert_eq!(to.call(&["ASKING"]), status("OK"));
        to.call(between);
        assert_eq!(to.call(&["GET", "{b}1"]), moved, "{between:?}");
    }
    to.call(&["ASKING"]);
    assert_eq!(to.call(&["MGET", "{b}1", "{b}2"]), unstable);
    to.call(&["ASKING"]);
    to.call(&["MULTI"]);
    to.call(&["GET", "{b}1"]);
    to.call(&["SET", "{b}1", "x"]);
    assert_eq!(to.call(&["EXEC"]), Reply::Array(vec![bulk("1"), status("OK")]));
    assert_eq!(to.call(&["GET", "{b}1"]), moved);
    let damaged = "ERR DUMP payload version or checksum are wrong";
    assert_eq!(to.call(&["RESTORE-ASKING", "{b}3", "0", "x"]), error(damaged));
    assert_eq!(to.call(&["RESTORE", "{b}3", "0", "x"]), moved);
}

#[test]
fn scripts_are_restricted_to_local_keys_and_one_slot() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    let mut run = |first: &str, keys: &[&str], arg: &str| {
        let (text, count) = (format!("{first}return redis.call('get', ARGV[1])"), keys.len().to_string());
        text_or_empty(&client.call(&[&["EVAL", &text, &count], keys, &[arg]].concat()))
    };
    let (non_local, crossed) = ("non local key in a cluster node", "keys that do not hash to the same slot");
    let crossing = "#!lua flags=allow-cross-slot-keys\n";
    let cases = [
        ("", &["{b}"][..], "{a}", non_local),
        ("", &["{b}"], "{c}", ""),
        ("#!lua\n", &["{b}"], "{c}", crossed),
        ("#!lua\n", &["{b}"], "{b}", ""),
        ("#!lua\n", &[], "{c}", ""),
        (crossing, &["{b}"], "{c}", ""),
        (crossing, &["{b}"], "{a}", non_local),
        ("#!lua flags=no-cluster\n", &[], "{b}", "ERR Can not run script on cluster, 'no-cluster' flag is set."),
    ];
    for (first, keys, arg, refusal) in cases {
        let reply = run(first, keys, arg);
        assert!(
            if refusal.is_empty() { reply.is_empty() } else { reply.contains(refusal) },
            "{first:?} {arg}: {reply}"
        );
    }
    let library = "#!lua name=l\nredis.register_function('f', function(_, args) \
                   return {redis.call('get', args[1]), redis.call('get', args[2])} end)";
    client.call(&["FUNCTION", "LOAD", library]);
    let refused = client.call(&["FCALL", "f", "0", "{b}", "{c}"]).text();
    assert!(refused.starts_with(&format!("ERR Script attempted to access {crossed}")), "{refused}");
    assert_eq!(client.call(&["FCALL", "f", "0", "{b}", "{b}x"]), Reply::Array(vec![Reply::Nil, Reply::Nil]));
}

#[test]
fn replica_serves_readonly_reads_and_pubsub() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.call(&["SET", "{b}", "1"]);
    let moved = nodes.redirect("MOVED", 3300, 0);
    assert_eq!(replica.call(&["GET", "{b}"]), moved);
    assert_eq!(replica.call(&["READONLY"]), status("OK"));
    wait_until("the key to be replicated", || replica.call(&["GET", "{b}"]) == bulk("1"));
    let get = "return redis.call('get', KEYS[1])";
    assert_eq!(replica.call(&["EVAL", get, "1", "{b}"]), bulk("1"));
    assert_eq!(replica.call(&["EVAL", &format!("#!lua\n{get}"), "1", "{b}"]), moved);
    assert_eq!(replica.call(&["SET", "{b}", "2"]), moved);
    assert_eq!(replica.call(&["GET", "{a}"]), nodes.redirect("MOVED", 15495, 1));
    assert_eq!(replica.call(&["READWRITE"]), status("OK"));
    assert_eq!(replica.call(&["GET", "{b}"]), moved);

    // PUBLISH reaches every node, and SPUBLISH only the nodes of the shard.
    let mut listeners = [nodes.client(0), nodes.client(1), nodes.client(2)];
    for (at, listener) in listeners.iter_mut().enumerate() {
        listener.call(&["SUBSCRIBE", "news"]);
        let expected = if at == 1 { nodes.redirect("MOVED", 3300, 0).text() } else { "ssubscribe".to_owned() };
        let reply = listener.call(&["SSUBSCRIBE", "{b}"]);
        assert_eq!(if at == 1 { reply.text() } else { reply.list()[0].text() }, expected);
    }
    assert_eq!(master.call(&["SPUBLISH", "{b}", "near"]), Reply::Int(1));
    assert_eq!(master.call(&["PUBLISH", "news", "far"]), Reply::Int(1));
    for (at, listener) in listeners.iter_mut().enumerate() {
        if at != 1 {
            assert_eq!(listener.reply(), Reply::Array(vec![bulk("smessage"), bulk("{b}"), bulk("near")]));
        }
        assert_eq!(listener.reply(), Reply::Array(vec![bulk("message"), bulk("news"), bulk("far")]));
    }

    // When the slot moves, its shard channel is unsubscribed on both the master and the replica.
    master.call(&["DEL", "{b}"]);
    let to = nodes.id(1);
    for at in [1, 0] {
        assert_eq!(nodes.client(at).call(&["CLUSTER", "SETSLOT", "3300", "NODE", &to]), status("OK"));
    }
    for at in [0, 2] {
        let gone = Reply::Array(vec![bulk("sunsubscribe"), bulk("{b}"), Reply::Int(0)]);
        assert_eq!(listeners[at].reply(), gone);
    }
}

#[test]
fn cluster_mode_rejects_multi_database_and_replicaof_commands() {
    let server = single_node();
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
        assert_eq!(client.call(&words(line)), error(refusal));
    }
    assert_eq!(client.call(&["SELECT", "0"]), status("OK"));
    assert!(client.call(&["HELLO"]).list().contains(&bulk("cluster")));
}

#[test]
fn cluster_subcommand_errors_match_redis_7_0() {
    let server = single_node();
    let mut client = server.client();
    let id = client.call(&["CLUSTER", "MYID"]).text();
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
        assert_eq!(client.call(&[&["CLUSTER"], &words(line)[..]].concat()), error(&refusal), "{line}");
    }
    assert_eq!(client.call(&["CLUSTER", "MYSHARDID"]).text().len(), id.len());

    // The node has not learned its own IP address yet, so it reports the address that the client connected to.
    client.call(&["HELLO", "3"]);
    let port = Reply::Int(server.port.into());
    let node = Reply::Array(vec![bulk("127.0.0.1"), port, bulk(&id), Reply::Map(vec![])]);
    let range = Reply::Array(vec![Reply::Int(0), Reply::Int(16383), node]);
    assert_eq!(client.call(&["CLUSTER", "SLOTS"]), Reply::Array(vec![range]));
}

#[test]
fn topology_commands_work_while_loading() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.call(&["EVAL", "for i = 1, 3000 do redis.call('set', '{b}' .. i, i) end", "1", "{b}"]);
    replica.call(&["CONFIG", "SET", "key-load-delay", "1000", "loading-process-events-interval-bytes", "1024"]);
    // Changing the replication id forces a full sync.
    master.call(&["DEBUG", "CHANGE-REPL-ID"]);
    master.call(&["CLIENT", "KILL", "TYPE", "REPLICA"]);
    wait_until("the replica to start loading", || {
        replica.call(&["DBSIZE"]) == error("LOADING Redis is loading the dataset in memory")
    });
    for what in ["SLOTS", "SHARDS", "NODES", "INFO"] {
        let reply = replica.call(&["CLUSTER", what]);
        assert!(!matches!(reply, Reply::Error(_)), "{what}: {reply:?}");
    }
    assert_matches!(replica.call(&["DBSIZE"]), Reply::Error(_), "loading finished too early for the test");
}

/// If CLUSTER RESET were allowed during the load, the replica would forget its master and then still install that
/// master's dataset.
#[test]
#[ignore = "slow"]
fn cluster_reset_is_rejected_during_async_loading() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.call(&["CONFIG", "SET", "repl-backlog-size", "16kb"]);
    master.call(&["EVAL", "for i = 1, 3000 do redis.call('set', '{b}' .. i, i) end", "1", "{b}"]);
    replica.call(&["CONFIG", "SET", "key-load-delay", "1000", "loading-process-events-interval-bytes", "1024"]);
    replica.call(&["CONFIG", "SET", "repl-diskless-load", "swapdb"]);
    // Make the replica miss more data than the backlog holds.
    nodes.servers[2].signal(Signal::SIGSTOP);
    master.call(&["CLIENT", "KILL", "TYPE", "REPLICA"]);
    master.call(&["SET", "{b}", &"x".repeat(40_000)]);
    nodes.servers[2].signal(Signal::SIGCONT);
    wait_until("async loading to start", || replica.info("async_loading") == "1");
    assert_eq!(replica.call(&["CLUSTER", "RESET"]), error("LOADING Redis is loading the dataset in memory"));
    replica.call(&["CONFIG", "SET", "key-load-delay", "0"]);
    wait_until("CLUSTER RESET to succeed", || replica.call(&["CLUSTER", "RESET"]) == status("OK"));
    assert_eq!((replica.info("role"), replica.call(&["DBSIZE"])), ("master".into(), Reply::Int(0)));
}

/// The bus uses TLS, so the ports that nodes announce to each other are TLS ports.
#[test]
fn replication_uses_the_plain_port_when_only_the_bus_uses_tls() {
    let mut nodes: Vec<(Server, u16, u16)> = Vec::new();
    for _ in 0..2 {
        let tls_port = free_port();
        let (server, bus) = start(&(tls::tls_config(tls_port) + "tls-cluster yes\n"));
        nodes.push((server, tls_port, bus));
    }
    let (mut master, mut replica) = (nodes[0].0.client(), nodes[1].0.client());
    assert_eq!(master.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]), status("OK"));
    let (port, bus) = (nodes[1].1.to_string(), nodes[1].2.to_string());
    assert_eq!(master.call(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]), status("OK"));
    let id = master.call(&["CLUSTER", "MYID"]).text();
    wait_until("CLUSTER REPLICATE to succeed", || replica.call(&["CLUSTER", "REPLICATE", &id]) == status("OK"));
    wait_until("the link is up", || replica.info("master_link_status") == "up");
    assert_eq!(replica.info("master_port"), nodes[0].0.port.to_string());
    // The replication link must also come up after a restart, although `nodes.conf` stores only one port per node.
    let (mut server, tls_port, bus) = nodes.pop().unwrap();
    assert_eq!(server.stop(), Some(0));
    let text = format!("{}tls-cluster yes\ncluster-enabled yes\ncluster-port {bus}\n", tls::tls_config(tls_port));
    let server = Server::in_dir(server.into_dir(), &text);
    let mut replica = server.client();
    wait_until("the link is up again", || replica.info("master_link_status") == "up");
}

#[test]
fn info_cluster_has_one_colon_per_line() {
    for server in [start("").0, single_node()] {
        for line in server.client().call(&["INFO", "cluster"]).text().lines().skip(1) {
            assert_eq!(line.matches(':').count(), 1, "{line}");
        }
    }
}

#[test]
fn cluster_links_and_nodes_repeat_past_times_exactly() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    wait_until("both links", || client.call(&["CLUSTER", "LINKS"]).list().len() == 2);
    let mut times = || {
        let links = client.call(&["CLUSTER", "LINKS"]);
        let created: Vec<Reply> = links.list().iter().map(|link| link.list()[5].clone()).collect();
        let text = client.call(&["CLUSTER", "NODES"]).text();
        let other = text.lines().find(|line| !line.contains("myself")).unwrap();
        (created, words(other)[5].parse::<i64>().unwrap())
    };
    let (created, mut last_pong) = times();
    for _ in 0..500 {
        let (again, pong) = times();
        assert_eq!(again, created);
        assert!(pong >= last_pong, "pong-recv went back from {last_pong} to {pong}");
        last_pong = pong;
    }
}

/// Starts to move slot 3300, which holds `{b}`, from the first node to the second.
fn open_migration(nodes: &Nodes) {
    assert_eq!(nodes.client(1).call(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &nodes.id(0)]), status("OK"));
    assert_eq!(nodes.client(0).call(&["CLUSTER", "SETSLOT", "3300", "MIGRATING", &nodes.id(1)]), status("OK"));
}

/// Sends command lines on a new connection, and returns it once the last command has blocked.
fn block(nodes: &Nodes, at: usize, lines: &[&str]) -> Client {
    let (mut client, mut admin) = (nodes.client(at), nodes.client(at));
    let (blocking, setup) = lines.split_last().unwrap();
    setup.iter().for_each(|line| assert_eq!(client.call(&words(line)), status("OK")));
    let before = admin.info("blocked_clients");
    client.send(&words(blocking));
    wait_until("the command to block", || admin.info("blocked_clients") != before);
    client
}

#[test]
fn woken_command_is_redirected_if_its_keys_have_migrated() {
    let nodes = Nodes::start(false);
    let mut admin = nodes.client(0);
    for key in ["{b}moves", "{b}stays"] {
        admin.call(&["XGROUP", "CREATE", key, "g", "$", "MKSTREAM"]);
    }
    let mut one = block(&nodes, 0, &["xreadgroup group g c block 0 streams {b}moves >"]);
    let mut several = [
        "xreadgroup group g c block 0 streams {b}stays {b}moves > >",
        "xread block 0 streams {b}stays {b}moves $ $",
        "blmove {b}source {b}destination left left 0",
    ]
    .map(|line| block(&nodes, 0, &[line]));
    // A string does not wake BLMOVE, and lets this node accept the transaction below.
    admin.call(&["SET", "{b}source", "x"]);
    admin.call(&["RPUSH", "{b}destination", "x"]);
    open_migration(&nodes);
    for key in ["{b}moves", "{b}destination"] {
        let port = nodes.servers[1].port.to_string();
        assert_eq!(admin.call(&["MIGRATE", "127.0.0.1", &port, key, "0", "60000"]), status("OK"));
    }
    for line in ["xadd {b}stays * a 1", "multi", "del {b}source", "rpush {b}source y", "exec"] {
        admin.call(&words(line));
    }
    assert_eq!(one.reply(), nodes.redirect("ASK", 3300, 1));
    for client in &mut several {
        assert_eq!(client.reply(), error("TRYAGAIN Multiple keys request during rehashing of slot"));
    }
    assert_eq!(admin.call(&["LLEN", "{b}source"]), Reply::Int(1));
}

#[test]
fn woken_command_is_served_during_a_migration_if_its_keys_are_here() {
    let nodes = Nodes::start(true);
    nodes.client(0).call(&words("xgroup create {b}stream g $ mkstream"));
    let mut readers = [
        block(&nodes, 0, &["xreadgroup group g c block 0 streams {b}stream >"]),
        block(&nodes, 0, &["xread block 0 streams {b}stream $"]),
        block(&nodes, 2, &["readonly", "xread block 0 streams {b}stream {b}missing $ $"]),
    ];
    open_migration(&nodes);
    nodes.client(0).call(&words("xadd {b}stream * a 1"));
    for reader in &mut readers {
        assert_eq!(reader.reply().list()[0].list()[0], bulk("{b}stream"));
    }
    let mut target = nodes.client(1);
    for (pop, push) in [
        ("blpop {b}k 0", "rpush {b}k a"),
        ("blmpop 0 1 {b}k left", "rpush {b}k a"),
        ("bzpopmin {b}k 0", "zadd {b}k 1 a"),
        ("bzmpop 0 1 {b}k min", "zadd {b}k 1 a"),
    ] {
        let mut client = block(&nodes, 1, &["asking", pop]);
        target.call(&["ASKING"]);
        assert_eq!(target.call(&words(push)), Reply::Int(1));
        assert_eq!(client.reply().list()[0], bulk("{b}k"), "{pop}");
    }
}

#[test]
fn info_reports_cluster_faults_and_whether_failover_is_possible() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    let advice = "2 masters, and both must agree - no failover is possible; add replicas until there are three nodes";
    assert_eq!(
        (client.info("cluster_fault"), client.info("cluster_failover")),
        ("nothing is missing".into(), advice.into())
    );
    client.call(&["CLUSTER", "DELSLOTS", "0"]);
    assert_eq!(client.info("cluster_fault"), "1 slot is unassigned");
    for line in client.call(&["CLUSTER", "INFO"]).text().lines() {
        let (name, value) = line.split_once(':').unwrap();
        assert!(name == "cluster_state" || value.parse::<u64>().is_ok(), "{line}");
    }
}

#[test]
fn replica_redirects_reads_of_migrated_keys_as_its_master_does() {
    let nodes = Nodes::start(true);
    let (mut source, mut replica) = (nodes.client(0), nodes.client(2));
    source.call(&words("mset {b}gone 1 {b}here 2"));
    nodes.client(1).call(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &nodes.id(0)]);
    source.call(&["CLUSTER", "SETSLOT", "3300", "MIGRATING", &nodes.id(1)]);
    let port = nodes.servers[1].port.to_string();
    assert_eq!(source.call(&["MIGRATE", "127.0.0.1", &port, "{b}gone", "0", "10000"]), status("OK"));
    replica.call(&["READONLY"]);
    wait_until("the replica has the key that stays", || replica.call(&["GET", "{b}here"]) == bulk("2"));
    wait_until("the replica redirects", || replica.call(&["GET", "{b}gone"]) == nodes.redirect("ASK", 3300, 1));
    assert!(replica.call(&words("mget {b}gone {b}here")).text().starts_with("TRYAGAIN"));
    assert_eq!(replica.call(&words("set {b}gone 3")), nodes.redirect("MOVED", 3300, 0));

    // During slot migration a shard channel does not count as a missing key. A replica accepts SPUBLISH without
    // READONLY.
    let transaction = |client: &mut Client, lines: &[&str]| {
        client.call(&["MULTI"]);
        lines.iter().for_each(|line| assert_eq!(client.call(&words(line)), status("QUEUED")));
        client.call(&["EXEC"])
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
    subscriber.call(&["SSUBSCRIBE", "{b}"]);
    reader.call(&["READONLY"]);
    reader.send(&words("xread block 0 streams {b} $"));
    wait_until("the reader is blocked", || replica.info("blocked_clients") == "1");
    assert_eq!(replica.call(&["CLUSTER", "REPLICATE", &nodes.id(1)]), status("OK"));
    assert_eq!(subscriber.reply(), Reply::Array(vec![bulk("sunsubscribe"), bulk("{b}"), Reply::Int(0)]));
    assert_eq!(reader.reply(), nodes.redirect("MOVED", 3300, 0));
}

#[test]
fn manual_failover_holds_writes_redirects_blocked_writers_and_keeps_readers() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica) = (nodes.client(0), nodes.client(2));
    master.call(&words("xgroup create {b}g group $ mkstream"));
    let send = |readonly: bool, line: &str| {
        let mut client = nodes.client(0);
        client.call(&[if readonly { "READONLY" } else { "READWRITE" }]);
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

    // The paused replica cannot reach the master's offset, so the master stays paused until the test unpauses the
    // replica.
    replica.call(&words("client pause 60000 write"));
    master.call(&words("set {b} 1"));
    assert_eq!(replica.call(&["CLUSTER", "FAILOVER"]), status("OK"));
    wait_until("the master pauses", || nodes.servers[0].log().contains("Manual failover requested by replica"));
    redirected.push(send(false, "set {b} 2"));
    wait_until("the write is held", || master.info("blocked_clients") == "6");
    replica.call(&["CLIENT", "UNPAUSE"]);

    for client in &mut redirected {
        assert_eq!(client.reply(), nodes.redirect("MOVED", 3300, 2));
        assert_eq!(client.call(&["PING"]), status("PONG"));
    }
    wait_until("the new master accepts writes", || replica.call(&words("xadd {b}s 1-1 f v")) == bulk("1-1"));
    assert_eq!(reader.reply().list()[0].list()[0], bulk("{b}s"));
}

#[test]
fn blocked_reader_at_a_replica_is_served_from_a_full_sync() {
    let nodes = Nodes::start(true);
    let (mut master, mut replica, mut reader) = (nodes.client(0), nodes.client(2), nodes.client(2));
    reader.call(&["READONLY"]);
    reader.send(&words("xread block 0 streams {b}s $"));
    wait_until("the reader is blocked", || replica.info("blocked_clients") == "1");
    for line in ["multi", "client kill type replica", "debug change-repl-id", "xadd {b}s 1-1 f v", "exec"] {
        master.call(&words(line));
    }
    assert_eq!(reader.reply().list()[0].list()[0], bulk("{b}s"));
    assert_eq!(master.info("sync_full"), "2");
}

#[test]
fn sort_accepts_patterns_that_stay_in_the_slot_of_the_key() {
    let server = single_node();
    let mut client = server.client();
    client.call(&words("rpush {u}ids 1 2"));
    client.call(&words("mset {u}w1 20 {u}w2 10"));
    client.call(&words("hset {u}h2 name two"));
    let sorted = Reply::Array(vec![bulk("2"), bulk("two"), bulk("1"), Reply::Nil]);
    for command in ["sort", "sort_ro"] {
        assert_eq!(client.call(&words(&format!("{command} {{u}}ids by {{u}}w* get # get {{u}}h*->name"))), sorted);
    }
    for option in ["BY", "GET"] {
        let refusal = format!(
            "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
        );
        for pattern in ["w*", "{b}*", "*{u}", "?{u}*", "{u*}", "{}{u}*"] {
            assert_eq!(client.call(&["SORT", "{u}ids", option, pattern]), error(&refusal), "{pattern}");
        }
    }
}

#[test]
fn info_and_memory_stats_count_the_bus_connections() {
    let nodes = Nodes::start(false);
    let mut client = nodes.client(0);
    wait_until("both directions are counted", || client.info("cluster_connections") == "2");
    assert_ne!(client.info("mem_cluster_links"), "0");
    let stats = client.call(&["MEMORY", "STATS"]);
    let at = stats.list().iter().position(|name| *name == bulk("cluster.links")).unwrap();
    assert_ne!(stats.list()[at + 1], Reply::Int(0));
}
