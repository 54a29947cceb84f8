//! Keys by slot on cluster nodes: listing, statistics, deletion when a slot is lost, and blocked clients.

use crate::harness::{Client, Reply, Server, bulk, error, free_port, status, wait_until};

/// The slot under test, and a hash tag that maps to it.
const SLOT: &str = "3300";
const TAG: &str = "{b}";

struct Node {
    server: Server,
    bus_port: u16,
}

impl Node {
    fn start(more: &str) -> Node {
        let bus_port = free_port();
        let text = format!(
            "save \"\"\nenable-debug-command yes\ncluster-enabled yes\ncluster-node-timeout 5000\n\
             cluster-allow-replica-migration no\ncluster-port {bus_port}\n{more}"
        );
        Node { server: Server::with_config(&text), bus_port }
    }

    /// Starts a node that owns all slots, and waits until the cluster is up.
    fn with_all_slots(more: &str) -> Node {
        let node = Node::start(more);
        let mut client = node.server.client();
        assert_eq!(client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]), status("OK"));
        wait_until("the cluster is up", || is_up(&mut client));
        node
    }

    fn id(&self) -> String {
        self.server.client().call(&["CLUSTER", "MYID"]).text()
    }

    /// Introduces this node to `other`, which has no slots, and waits for the handshake.
    fn meet(&self, other: &Node) {
        let (port, bus_port) = (other.server.port.to_string(), other.bus_port.to_string());
        let (mut here, mut there) = (self.server.client(), other.server.client());
        assert_eq!(here.call(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus_port]), status("OK"));
        wait_until("the nodes know each other", || is_up(&mut there) && is_up(&mut here));
        let id = other.id();
        wait_until("the handshake is over", || here.call(&["CLUSTER", "NODES"]).text().contains(&id));
    }
}

fn is_up(client: &mut Client) -> bool {
    client.call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok")
}

/// Returns true once the node replies with a redirection for [`SLOT`]. Until then the reply may be a value or nil.
fn redirects(client: &mut Client) -> bool {
    matches!(client.call(&["GET", "{b}:1"]), Reply::Error(text) if text.starts_with("MOVED 3300 "))
}

fn count_keys_in_slot(client: &mut Client) -> Reply {
    client.call(&["CLUSTER", "COUNTKEYSINSLOT", SLOT])
}

fn keys_in_slot(client: &mut Client, limit: &str) -> Vec<String> {
    let reply = client.call(&["CLUSTER", "GETKEYSINSLOT", SLOT, limit]);
    let mut names: Vec<String> = reply.list().iter().map(Reply::text).collect();
    names.sort();
    names
}

#[test]
fn getkeysinslot_and_countkeysinslot_track_all_key_changes() {
    let node = Node::with_all_slots("");
    let mut client = node.server.client();
    client.call(&["DEBUG", "POPULATE", "1000", "others"]);
    client.call(&["MSET", "{b}1", "1", "{b}2", "2", "{b}3", "3"]);
    client.call(&["RPUSH", "{b}list", "x"]);
    client.call(&["RENAME", "{b}3", "{b}4"]);
    client.call(&["SET", "{b}short", "1", "PX", "1"]);
    wait_until("the key expires", || count_keys_in_slot(&mut client) == Reply::Int(4));
    assert_eq!(keys_in_slot(&mut client, "10"), ["{b}1", "{b}2", "{b}4", "{b}list"]);
    assert_eq!(keys_in_slot(&mut client, "3").len(), 3);
    assert_eq!(keys_in_slot(&mut client, "0").len(), 0);
    client.call(&["LPOP", "{b}list"]);
    client.call(&["DEL", "{b}1"]);
    assert_eq!(
        (count_keys_in_slot(&mut client), keys_in_slot(&mut client, "10")),
        (Reply::Int(2), vec!["{b}2".into(), "{b}4".into()])
    );
    client.call(&["DEBUG", "RELOAD"]);
    assert_eq!((count_keys_in_slot(&mut client), keys_in_slot(&mut client, "10").len()), (Reply::Int(2), 2));
    client.call(&["FLUSHALL"]);
    assert_eq!((count_keys_in_slot(&mut client), keys_in_slot(&mut client, "10").len()), (Reply::Int(0), 0));
    client.call(&["SET", "{b}5", "5"]);
    assert_eq!(keys_in_slot(&mut client, "10"), ["{b}5"]);
}

#[test]
#[ignore = "slow"]
fn keys_of_a_lost_slot_are_deleted_even_if_the_slot_returns() {
    let (loser, winner) = (Node::with_all_slots("appendonly yes\n"), Node::start(""));
    loser.meet(&winner);
    let (mut here, mut there) = (loser.server.client(), winner.server.client());
    here.call(&["SET", "a", "stays"]);
    let assign_slot = |client: &mut Client, id: &str| {
        assert_eq!(client.call(&["CLUSTER", "SETSLOT", SLOT, "NODE", id]), status("OK"));
    };
    for comes_back in [true, false] {
        here.call(&["DEBUG", "POPULATE", "50000", TAG]);
        assert_eq!(count_keys_in_slot(&mut here), Reply::Int(50_000));
        assign_slot(&mut there, &winner.id());
        wait_until("the slot is lost", || redirects(&mut here));
        assert_eq!((count_keys_in_slot(&mut here), keys_in_slot(&mut here, "10").len()), (Reply::Int(0), 0));
        if comes_back {
            assign_slot(&mut here, &loser.id());
            assert_eq!(here.call(&["DBSIZE"]), Reply::Int(1), "the old keys must be deleted before the slot returns");
            assert_eq!(here.call(&["SET", "{b}:1", "new"]), status("OK"));
            wait_until("the other node knows", || redirects(&mut there));
            assert_eq!(here.call(&["GET", "{b}:1"]).text(), "new");
        }
    }
    wait_until("the keys are gone", || here.call(&["DBSIZE"]) == Reply::Int(1));
    assert_eq!(loser.server.log().matches("Deleting 50000 keys of slots that another node now owns: 3300").count(), 2);
    // Reload the AOF, to check that the deletions of the slot's keys were written to it.
    here.call(&["DEBUG", "LOADAOF"]);
    assert_eq!((here.call(&["DBSIZE"]), here.call(&["GET", "a"]).text()), (Reply::Int(1), "stays".to_owned()));
}

/// The reply format is that of Valkey 8.
#[test]
fn slot_stats_reports_and_orders_key_counts() {
    let node = Node::with_all_slots("");
    let mut client = node.server.client();
    client.call(&["MSET", "{b}1", "1", "{b}2", "2"]);
    client.call(&["SET", "{a}1", "1"]);
    let Reply::Int(other) = client.call(&["CLUSTER", "KEYSLOT", "a"]) else { panic!("no slot") };
    let entry =
        |slot: i64, keys| Reply::Array(vec![Reply::Int(slot), Reply::Array(vec![bulk("key-count"), Reply::Int(keys)])]);
    let mut stats = |rest: &str| {
        let request = format!("CLUSTER SLOT-STATS {rest}");
        client.call(&request.split(' ').collect::<Vec<_>>())
    };
    assert_eq!(stats("ORDERBY key-count LIMIT 2").list(), [entry(3300, 2), entry(other, 1)]);
    assert_eq!(stats("ORDERBY KEY-COUNT ASC LIMIT 1").list(), [entry(0, 0)]);
    assert_eq!(stats("SLOTSRANGE 3300 3301").list(), [entry(3300, 2), entry(3301, 0)]);
    for (words, refusal) in [
        ("ORDERBY cpu-usec", "ERR Unrecognized sort metric for ORDERBY."),
        ("ORDERBY key-count LIMIT 0", "ERR Limit has to lie in between 1 and 16384 (maximum number of slots)."),
        ("ORDERBY key-count ASC DESC", "ERR Multiple filters of the same type are disallowed."),
        ("SLOTSRANGE 9 3", "ERR Start slot number 9 is greater than end slot number 3"),
        ("SLOTSRANGE 0 16384", "ERR Invalid or out of range slot"),
    ] {
        assert_eq!(stats(words), error(refusal));
    }
}

/// The expected byte counts are those of Valkey 8.
#[test]
#[ignore = "slow"]
fn slot_stats_reports_cpu_and_network_usage() {
    let node = Node::with_all_slots("cluster-slot-stats-enabled yes\n");
    let mut client = node.server.client();
    let number = |reply: &Reply| if let Reply::Int(number) = reply { *number } else { panic!("{reply:?}") };
    let slot_of = |client: &mut Client, key: &str| number(&client.call(&["CLUSTER", "KEYSLOT", key])).to_string();
    let slot_stats = |client: &mut Client, slot: &str| -> Vec<i64> {
        let reply = client.call(&["CLUSTER", "SLOT-STATS", "SLOTSRANGE", slot, slot]);
        let entry = &reply.list()[0].list()[1];
        let names: Vec<String> = entry.list().iter().step_by(2).map(Reply::text).collect();
        assert_eq!(names, ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"][..names.len()]);
        entry.list().iter().skip(1).step_by(2).map(number).collect()
    };
    // Returns a slot's key count and network bytes in and out. The CPU time varies, so it is not compared.
    let costs = |client: &mut Client, key: &str| {
        let slot = slot_of(client, key);
        let found = slot_stats(client, &slot);
        assert_eq!(client.call(&["CONFIG", "RESETSTAT"]), status("OK"));
        assert_eq!(slot_stats(client, &slot)[1..], [0, 0, 0]);
        (found[0], found[2], found[3])
    };
    client.call(&["SET", "key", "value"]);
    assert_eq!(costs(&mut client, "key"), (1, 33, 5));
    client.call(&["MULTI"]);
    client.call(&["SET", "key", "value"]);
    client.call(&["EXEC"]);
    assert_eq!(costs(&mut client, "key"), (1, 33, 5));
    // The slot statistics count the script, but not also the commands that it calls.
    let script = ["EVAL", "for i = 1, 100000 do redis.call('GET', KEYS[1]) end return 1", "1", "key"];
    client.call(&script);
    let slot = slot_of(&mut client, "key");
    let (spent, all) = (slot_stats(&mut client, &slot)[1], client.info("cmdstat_eval"));
    let all: i64 = all.split(&['=', ','][..]).nth(3).unwrap().parse().unwrap();
    assert!(spent > 1000 && (spent - all).abs() <= 1 + all / 1000, "{spent} of {all}");
    client.call(&["CONFIG", "RESETSTAT"]);
    // The slot statistics count a blocking command's bytes on arrival, and its reply's bytes when the client is served.
    let mut blocked = node.server.client();
    blocked.send(&["BLPOP", "FOO", "0"]);
    wait_until("the client to block", || client.info("blocked_clients") == "1");
    client.call(&["LPUSH", "FOO", "value"]);
    blocked.reply();
    assert_eq!(costs(&mut client, "FOO"), (0, 31 + 35, 4 + 24));
    let mut subscriber = node.server.client();
    subscriber.call(&["SSUBSCRIBE", "channel"]);
    client.call(&["SPUBLISH", "channel", "hello"]);
    assert_eq!(costs(&mut client, "channel"), (0, 34 + 42, 38 + 4 + 42));
    // ORDERBY lists the busiest slot first.
    client.call(&["INFO"]);
    client.call(&["GET", "key"]);
    client.call(&["GET", "FOO"]);
    client.call(&["GET", "FOO"]);
    for metric in ["network-bytes-in", "NETWORK-BYTES-IN"] {
        let entries = client.call(&["CLUSTER", "SLOT-STATS", "ORDERBY", metric, "LIMIT", "2"]);
        let slots: Vec<String> = entries.list().iter().map(|entry| number(&entry.list()[0]).to_string()).collect();
        assert_eq!(slots, [slot_of(&mut client, "FOO"), slot.clone()]);
    }
    // Removing a slot resets its stats, and disabling the stats leaves only the key count.
    client.call(&["CLUSTER", "DELSLOTS", &slot]);
    client.call(&["CLUSTER", "ADDSLOTS", &slot]);
    assert_eq!(slot_stats(&mut client, &slot), [1, 0, 0, 0]);
    assert_eq!(client.call(&["CONFIG", "SET", "cluster-slot-stats-enabled", "no"]), status("OK"));
    assert_eq!(slot_stats(&mut client, &slot), [1]);
}

#[test]
fn enabling_cluster_mode_claims_the_slots_of_existing_keys() {
    let mut server = Server::with_config("enable-debug-command yes\n");
    server.client().call(&["MSET", "{b}1", "1", "a", "2"]);
    assert_eq!(server.stop(), Some(0));
    let text = format!("enable-debug-command yes\ncluster-enabled yes\ncluster-port {}\n", free_port());
    let mut server = Server::in_dir(server.into_dir(), &text);
    let nodes = server.client().call(&["CLUSTER", "NODES"]).text();
    assert!(nodes.trim().ends_with("connected 3300 15495"), "{nodes}");
    // Cluster mode supports only database 0.
    assert_eq!(server.stop(), Some(0));
    let mut standalone = Server::in_dir(server.into_dir(), "");
    let mut client = standalone.client();
    client.call(&["SELECT", "1"]);
    client.call(&["SET", "a", "1"]);
    assert_eq!(standalone.stop(), Some(0));
    let Err((_, exited)) = Server::try_start(standalone.into_dir(), &text, &[]) else {
        panic!("the node started despite keys in database 1")
    };
    assert!(exited.output.contains("This cluster node supports only DB 0"), "{}", exited.output);
}

#[test]
fn bumpepoch_fails_if_nodes_conf_cannot_be_written() {
    let node = Node::with_all_slots("");
    let mut client = node.server.client();
    // Create a directory at the path of the temporary file, so that writing nodes.conf fails.
    let temp_path = node.server.dir().join(&format!("nodes.conf.tmp-{}", node.server.pid()));
    std::fs::create_dir(&temp_path).unwrap();
    let refusal = client.call(&["CLUSTER", "BUMPEPOCH"]).text();
    assert!(refusal.starts_with("ERR nodes.conf can't be written."), "{refusal}");
    assert_eq!(client.call(&["GET", "a"]).text(), "CLUSTERDOWN The cluster is down");
    std::fs::remove_dir(&temp_path).unwrap();
    wait_until("nodes.conf to be written", || client.call(&["GET", "a"]) == Reply::Nil);
}

#[test]
fn admin_commands_fail_while_nodes_conf_cannot_be_written() {
    let node = Node::with_all_slots("");
    let mut client = node.server.client();
    let temp_path = node.server.dir().join(&format!("nodes.conf.tmp-{}", node.server.pid()));
    let commands = [&["MEET", "127.0.0.1", "1"][..], &["DELSLOTS", "0"], &["ADDSLOTS", "0"]];
    for (at, command) in commands.iter().enumerate() {
        let times = |what: &str| node.server.log().matches(what).count();
        std::fs::create_dir(&temp_path).unwrap();
        let refusal = client.call(&[&["CLUSTER"], *command].concat()).text();
        assert!(refusal.starts_with("ERR nodes.conf can't be written."), "{command:?}: {refusal}");
        assert!(!is_up(&mut client), "CLUSTER INFO must report the cluster as down");
        // Let several cron ticks retry writing nodes.conf. The failure must be logged only once.
        client.wait_server_ms(350);
        assert_eq!(times("Writing nodes.conf failed"), at + 1, "{}", node.server.log());
        std::fs::remove_dir(&temp_path).unwrap();
        wait_until("nodes.conf to be written", || times("Writing nodes.conf succeeded") == at + 1);
    }
    wait_until("the cluster is up", || is_up(&mut client));
}

#[test]
fn replica_keeps_its_keys_if_it_cannot_store_its_reset() {
    let (master, replica) = (Node::with_all_slots(""), Node::start(""));
    master.meet(&replica);
    let (mut writer, mut client) = (master.server.client(), replica.server.client());
    assert_eq!(writer.call(&["SET", "a", "1"]).text(), "OK");
    let id = writer.call(&["CLUSTER", "MYID"]).text();
    wait_until("the node becomes a replica", || client.call(&["CLUSTER", "REPLICATE", &id]).text() == "OK");
    wait_until("the replica has the key", || client.call(&["DBSIZE"]) == Reply::Int(1));
    let temp_path = replica.server.dir().join(&format!("nodes.conf.tmp-{}", replica.server.pid()));
    wait_until("the temporary file is blocked", || std::fs::create_dir(&temp_path).is_ok());
    for command in [&["MEET", "127.0.0.1", "1"][..], &["RESET"], &["REPLICATE", "NO", "ONE"]] {
        let refusal = client.call(&[&["CLUSTER"], command].concat()).text();
        assert!(refusal.starts_with("ERR nodes.conf can't be written."), "{command:?}: {refusal}");
        assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1), "{command:?}");
    }
}

#[test]
fn blocked_clients_are_redirected_when_their_slot_moves() {
    let (loser, winner) = (Node::with_all_slots(""), Node::start(""));
    loser.meet(&winner);
    let mut here = loser.server.client();
    let wait = |request: &[&str]| {
        let mut client = loser.server.client();
        client.send(request);
        client
    };
    let mut moved = [
        wait(&["BLPOP", "{b}1", "{b}2", "0"]),
        wait(&["XREAD", "BLOCK", "0", "STREAMS", "{b}s", "$"]),
        wait(&["BZPOPMIN", "{b}z", "0"]),
    ];
    let mut stays = wait(&["BLPOP", "a", "0"]);
    wait_until("all clients to block", || here.info("blocked_clients") == "4");
    let id = winner.id();
    winner.server.client().call(&["CLUSTER", "SETSLOT", SLOT, "NODE", &id]);
    here.call(&["CLUSTER", "SETSLOT", SLOT, "NODE", &id]);
    for client in &mut moved {
        assert_eq!(client.reply().text(), format!("MOVED {SLOT} 127.0.0.1:{}", winner.server.port));
    }
    assert_eq!(here.info("blocked_clients"), "1");
    // An unassigned slot takes the whole cluster down.
    here.call(&["CLUSTER", "DELSLOTS", "0"]);
    assert_eq!(stays.reply().text(), "CLUSTERDOWN The cluster is down");
    assert_eq!(stays.call(&["PING"]), status("PONG"));
}

#[test]
fn keys_with_a_hash_tag_pattern_matches_a_full_scan() {
    let node = Node::with_all_slots("");
    let mut client = node.server.client();
    let odd = ["{a}1", "{a}2", "x{a}1", "{b}{a}1", "{}{a}1", "{}1", "{ab}1", "{*}1", "{{a}}1", "a", "}{a}1"];
    for key in (0..1000).map(|number| format!("key{number}")).chain(odd.map(String::from)) {
        assert_eq!(client.call(&["SET", &key, "v"]), status("OK"));
    }
    for (pattern, count) in
        [("{a}*", 2), ("x{a}?", 1), ("*{a}1", 5), ("{}*", 2), ("{*}1", 7), ("{\\*}*", 1), ("{{a}*", 1), ("}{a}*", 1)]
    {
        assert_eq!(client.call(&["KEYS", pattern]).list().len(), count, "{pattern}");
    }
}

#[test]
fn cluster_slots_shards_and_nodes_agree_on_fragmented_slots() {
    let nodes = [Node::start(""), Node::start("")];
    let ids = nodes.each_ref().map(Node::id);
    let mut clients = nodes.each_ref().map(|node| node.server.client());
    // The ranges alternate between the nodes, and begin on both sides of the words and blocks of a slot bitmap.
    let starts = [0, 1, 2, 63, 64, 65, 511, 512, 513, 1024, 9000, 16_383, 16_384];
    let ranges: Vec<(i64, i64, usize)> = (0..12).map(|n| (starts[n], starts[n + 1] - 1, n % 2)).collect();
    for (first, last, owner) in &ranges {
        let reply = clients[*owner].call(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()]);
        assert_eq!(reply, status("OK"));
    }
    nodes[0].meet(&nodes[1]);
    let endpoint = |owner: usize| {
        let port = Reply::Int(nodes[owner].server.port.into());
        Reply::Array(vec![bulk("127.0.0.1"), port, bulk(&ids[owner]), Reply::Array(Vec::new())])
    };
    let row = |&(first, last, owner): &(i64, i64, usize)| {
        Reply::Array(vec![Reply::Int(first), Reply::Int(last), endpoint(owner)])
    };
    for client in &mut clients {
        assert_eq!(client.call(&["CLUSTER", "SLOTS"]).list(), ranges.iter().map(row).collect::<Vec<_>>());
        let (text, shards) = (client.call(&["CLUSTER", "NODES"]).text(), client.call(&["CLUSTER", "SHARDS"]));
        for (owner, id) in ids.iter().enumerate() {
            let own = ranges.iter().filter(|range| range.2 == owner);
            let word = |(a, b, _): &(i64, i64, usize)| if a == b { a.to_string() } else { format!("{a}-{b}") };
            let line = text.lines().find(|line| line.starts_with(id)).unwrap();
            assert!(line.split(' ').skip(8).eq(own.clone().map(word)), "{line}");
            let shard = shards.list().iter().find(|shard| shard.list()[3].list()[0].list()[1] == bulk(id)).unwrap();
            let ends: Vec<Reply> = own.flat_map(|(first, last, _)| [*first, *last]).map(Reply::Int).collect();
            assert_eq!(shard.list()[1].list(), ends);
        }
    }
}
