//! Tests for loading nodes.conf: Redis files, round trips and invalid files.

use super::*;
use crate::cluster::voters::Policy;
use crate::samples;

const ID: [&str; 3] = [
    "907b3c711d7abba35f1bef9cc012d729d240afdf",
    "021a8e142b5adbac3faf49576fc721cbfff566f3",
    "c7bc4a3618fc6a50710e98e257954ef927f70b2c",
];

fn settings() -> Settings {
    Settings {
        node_timeout: 1_000,
        ping_interval: None,
        validity_factor: 10,
        replica_ping_ms: 10_000,
        no_failover: false,
        migration_barrier: 1,
        allow_migration: true,
        require_full_coverage: true,
        has_ack_group: false,
        voters: Policy::Auto,
        is_tls: false,
        address: Address { host: Host::default(), port: 7_000, secondary_port: 0, bus_port: 17_000 },
        client_address: Default::default(),
        hostname: Vec::new(),
        human_name: Vec::new(),
    }
}

fn load(text: &str) -> Result<Cluster, ParseError> {
    Cluster::load(text.as_bytes(), settings(), 1, Millis(1_000_000))
}

fn facts() -> Facts {
    let now = Millis(1_000_000);
    Facts {
        now,
        wall: now,
        offset: 0,
        data_age: None,
        is_loading: false,
        is_in_sync: false,
        has_keys: false,
        has_skipped_command: false,
    }
}

/// Returns a file as Redis 7.0 and 7.2 write it, with a replica, a host name, open migrations and a `key=value` pair.
fn file() -> String {
    let [a, b, c] = ID;
    format!(
        "{b} 10.0.0.2:7001@17001,two.example.org master - 0 1797831313872 2 connected 5000-10000 16383\n\
         {a} 10.0.0.1:7000@17000,,shard-id={b} myself,master - 0 0 7 connected 0-4999 [93->-{b}] [5001-<-{b}]\n\
         {c} 10.0.0.3:7002@17002 slave,fail? {a} 1797831313000 1797831312000 7 disconnected\n\
         vars currentEpoch 9 lastVoteEpoch 8\n"
    )
}

#[test]
fn loads_redis_nodes_conf_and_round_trips() {
    let cluster = load(&file()).unwrap();
    let (nodes, find) =
        (cluster.nodes(), |id: &str| cluster.nodes().find(RunId::parse(id.as_bytes()).unwrap()).unwrap());
    assert_eq!((find(ID[0]), nodes.me().config_epoch, nodes.me().slots), (MYSELF, 7, 5_000));
    assert_eq!((cluster.current_epoch(), cluster.last_vote_epoch()), (9, 8));
    let (other, replica) = (&nodes[find(ID[1])], &nodes[find(ID[2])]);
    assert_eq!(
        (other.slots, other.hostname.as_slice(), other.address.bus_port),
        (5_002, b"two.example.org".as_slice(), 17_001)
    );
    assert_eq!((replica.master, replica.flags.has(Flags::PFAIL)), (Some(MYSELF), true));
    let slot = |number| Slot::new(number).unwrap();
    assert_eq!(cluster.owners().migrating.get(&slot(93)), Some(&find(ID[1])));
    assert_eq!(cluster.owners().importing.get(&slot(5_001)), Some(&find(ID[1])));
    assert_eq!(nodes.me().shard, RunId::parse(ID[1].as_bytes()));
    // Writing and reloading must not change the contents.
    let written = cluster.config_text(&facts());
    assert_eq!(load(&written).unwrap().config_text(&facts()), written);
}

#[test]
fn current_epoch_is_raised_to_the_highest_config_epoch() {
    assert_eq!(load(&file().replace("currentEpoch 9", "currentEpoch 3")).unwrap().current_epoch(), 7);
}

/// Redis 7.0 omits nodes in handshake, but may still name such a node as a master.
#[test]
fn master_without_a_line_is_created_without_address() {
    let master = "0123456789abcdef0123456789abcdef01234567";
    let cluster = load(&file().replace(&format!("fail? {}", ID[0]), &format!("fail? {master}"))).unwrap();
    let find = |id: &str| cluster.nodes().find(RunId::parse(id.as_bytes()).unwrap()).unwrap();
    assert_eq!(cluster.nodes()[find(ID[2])].master, Some(find(master)));
    assert!(cluster.nodes()[find(master)].flags.has(Flags::NO_ADDRESS));
}

/// Simulates a manual edit that gives this node slots that another node already owns.
#[test]
fn slot_listed_twice_goes_to_the_other_node() {
    let cluster = load(&file().replace("0-4999", "0-6000")).unwrap();
    let (other, slot) = (cluster.nodes().find(RunId::parse(ID[1].as_bytes()).unwrap()), |n| Slot::new(n).unwrap());
    let owners = [4_999, 5_000, 6_000].map(|number| cluster.owners().of(slot(number)));
    assert_eq!(owners, [Some(MYSELF), other, other]);
}

#[test]
fn parse_errors_report_line_number() {
    let file = file();
    for (from, to, line, what) in [
        ("vars currentEpoch 9 lastVoteEpoch 8\n", "", 0, "the final 'vars' line is missing: the file is truncated"),
        ("myself,", "", 0, "no line is marked 'myself'"),
        ("slave,fail?", "myself,slave", 3, "line 2 is already marked 'myself'"),
        ("myself,", "myself,handshake,", 2, "a node cannot be both 'myself' and 'handshake'"),
        ("0-4999", "5-1", 2, "'5-1' is not a valid slot, slot range or migration"),
        ("10.0.0.1:7000@17000", "10.0.0.1", 2, "'10.0.0.1' is not a valid address (expected HOST:PORT@BUSPORT)"),
        ("slave,fail?", "servant", 3, "'servant' is not a valid node flag"),
        ("lastVoteEpoch 8", "lastVoteEpoch x", 4, "'x' is not a valid epoch"),
    ] {
        assert!(file.contains(from), "{from}");
        let error = load(&file.replacen(from, to, 1)).err().expect(from);
        assert_eq!(error, ParseError { line, message: what.to_owned() });
    }
}

#[test]
fn cluster_files_match_format_samples() {
    samples::check("cluster.nodes-conf", |bytes| {
        let text = str::from_utf8(bytes).ok()?;
        let words: Vec<&[u8]> = text.lines().last()?.split(' ').skip(1).map(str::as_bytes).collect();
        Some((format!("{:?}", parse_vars(&words).ok()?), load(text).ok()?.config_text(&facts()).into_bytes()))
    });
    samples::check("cluster.voters-file", |bytes| {
        let mut cluster =
            load(&format!("{} :0@0 myself,master - 0 0 0 connected\nvars currentEpoch 99", ID[0])).ok()?;
        cluster.load_voter_state(bytes).ok()?;
        Some((cluster.voters.describe_stored(), cluster.voters_text().into_bytes()))
    });
}

#[test]
fn slow_start_does_not_use_up_the_wait_for_a_replica() {
    let [a, b, _] = ID;
    let text = format!(
        "{a} 10.0.0.1:7000@17000 myself,master - 0 0 7 connected 0-16383\n\
         {b} 10.0.0.2:7001@17001 slave {a} 0 0 7 connected\n\
         vars currentEpoch 9 lastVoteEpoch 8 hadKeys 1\n"
    );
    let mut cluster = load(&text).unwrap();
    cluster.loaded(&facts(), &crate::cluster::SlotSet::default());
    let timeout = cluster.settings.node_timeout;
    for (elapsed, waits) in [(5_000, true), (4_900 + timeout, true), (5_100 + timeout, false)] {
        cluster.tick(&Facts { now: facts().now.plus(elapsed), ..facts() });
        assert_eq!(cluster.may_have_old_data(), waits, "after {elapsed} ms");
    }
}

#[test]
fn epochs_of_the_backup_do_not_make_a_restored_file_look_recent() {
    let with_epoch = |epoch: u64| {
        let line = format!("{} 127.0.0.1:7000@17000 myself,master - 0 0 0 connected", ID[0]);
        load(&format!("{line}\nvars currentEpoch {epoch} lastVoteEpoch {epoch}")).unwrap()
    };
    let mut restored = with_epoch(3);
    restored.raise_epochs_to(&with_epoch(9));
    assert_eq!((restored.current_epoch, restored.last_vote_epoch, restored.data.loaded_epoch), (9, 9, 3));
    assert_eq!(restored.storage.durable_epoch, 9);
}
