//! A `nodes.conf` that is edited or damaged. An edit is never overwritten without a warning and a backup copy.

use std::process::Command;

use crate::fixtures::nodes::Cluster;
use crate::harness::{Reply, Server, TempDir, binary, cluster_ports, status, wait_until};

#[track_caller]
fn start(dir: TempDir, port: u16) -> Server {
    let mut command = Command::new(binary());
    command.args(["--cluster-enabled", "yes", "--save", ""]);
    Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

#[track_caller]
fn save(server: &Server) {
    assert_eq!(server.client().call(&["CLUSTER", "SAVECONFIG"]), status("OK"));
}

#[test]
fn an_edit_while_the_node_runs_is_kept_and_reported_once() {
    let server = start(TempDir::new(), cluster_ports(1));
    let dir = server.dir();
    save(&server);
    save(&server);
    assert!(!dir.join("nodes.conf.edited").exists());

    let edited = dir.read("nodes.conf").replace("connected", "connected 0-10000");
    std::fs::rename(dir.write("draft", &edited), dir.join("nodes.conf")).unwrap();
    save(&server);
    assert_eq!(dir.read("nodes.conf.edited"), edited);
    for name in ["nodes.conf", "nodes.conf.before", "nodes.conf.before2"] {
        assert!(!dir.read(name).contains("0-10000"), "{name}");
    }
    save(&server);
    assert_eq!(server.log().matches("nodes.conf was edited while this node was running").count(), 1);
    assert!(server.log().contains("nodes.conf.edited"), "{}", server.log());

    std::fs::remove_file(dir.join("nodes.conf")).unwrap();
    save(&server);
    assert!(server.log().contains("nodes.conf was removed while this node was running"), "{}", server.log());
    assert!(dir.read("nodes.conf").contains("myself"));
}

#[test]
fn an_edit_while_the_node_is_stopped_is_applied_or_kept() {
    let port = cluster_ports(1);
    let restart = |mut server: Server, edit: fn(String) -> String| {
        save(&server);
        save(&server);
        assert_eq!(server.stop(), Some(0));
        let dir = server.into_dir();
        dir.write("nodes.conf", &edit(dir.read("nodes.conf")));
        let server = start(dir, port);
        save(&server);
        server
    };
    let server = restart(start(TempDir::new(), port), |text| text.replace("connected", "connected 0-10000"));
    assert!(server.dir().read("nodes.conf").contains("0-10000"));
    assert!(!server.dir().join("nodes.conf.edited").exists());

    // An edit may lower the epochs, also if the editor drops the final newline. A truncation must not lower them.
    let server = restart(server, |text| text.replace("Epoch 0", "Epoch 99"));
    let server = restart(server, |text| text.replace("Epoch 99", "Epoch 77").trim_end().to_owned());
    let has_epochs = |server: &Server| server.dir().read("nodes.conf").contains("currentEpoch 77 lastVoteEpoch 77 ");
    assert!(has_epochs(&server));
    let server = restart(server, |text| text.split("7 shardId").next().unwrap().to_owned());
    assert!(has_epochs(&server));
    let server = restart(server, |text| text.split("7 lastVoteEpoch").next().unwrap().to_owned());
    assert!(has_epochs(&server));
    assert!(server.log().contains("nodes.conf is incomplete"), "{}", server.log());
    // Redis ends the line there too, so the rest of the file may be newer than the backup.
    let server = restart(server, |text| text.replace("0-10000", "0-9999").split(" shardId").next().unwrap().to_owned());
    assert!(server.dir().read("nodes.conf").contains("0-9999"));

    // Without a final newline, a nodes.conf with a typo looks truncated, so the node falls back to the file's previous
    // version.
    let server = restart(server, |text| text.replace("myself,master", "myself,mister").trim_end().to_owned());
    assert!(server.dir().read("nodes.conf.damaged").contains("mister"));
    assert!(server.log().contains("nodes.conf.damaged"), "{}", server.log());
}

#[test]
fn a_change_that_requests_no_fsync_reaches_a_backup() {
    let port = cluster_ports(1);
    let server = start(TempDir::new(), port);
    change(&server, &["ADDSLOTS", "500"]);
    let is_saved = |name: &str| server.dir().read(name).contains("connected 500\n");
    wait_until("a backup has the slot", || is_saved("nodes.conf.before") || is_saved("nodes.conf.before2"));
    let dir = server.into_dir();
    dir.write("nodes.conf", "");
    let server = start(dir, port);
    assert_eq!(own_slots(&server.client().call(&["CLUSTER", "NODES"]).text()), "500");
}

#[test]
fn voters_that_start_from_their_backups_take_part_in_the_next_ballot() {
    let mut cluster = Cluster::form(vec![binary(); 4], 2);
    let stored = |cluster: &Cluster, node: usize| cluster[node].dir().read("nodes.conf.voters");
    wait_until("the masters have stored the voters", || (0..2).all(|node| stored(&cluster, node).contains("settled")));
    let incarnation = |cluster: &Cluster, node: usize| stored(cluster, node).lines().next().map(str::to_owned);
    let before = [0, 1].map(|node| incarnation(&cluster, node));
    (0..4).for_each(|node| cluster[node].kill());
    for node in 0..4 {
        cluster[node].dir().write("nodes.conf", "");
        // A node that abstained for several of these timeouts would fail the test.
        cluster[node].add_options("--cluster-node-timeout 30000");
        cluster[node].start();
    }
    cluster.wait_until_healthy();

    let is_voter = |id: &String| stored(&cluster, 0).lines().any(|line| line.contains("settled") && line.contains(id));
    let other = [2, 3].map(|node| cluster[node].id()).into_iter().find(|id| !is_voter(id)).unwrap();
    wait_until("the other replica is a voter", || {
        // The command fails while a change is in progress.
        _ = cluster[0].call(&["CLUSTER", "VOTERS", &cluster[0].id(), &cluster[1].id(), &other]);
        is_voter(&other)
    });
    assert_eq!([0, 1].map(|node| incarnation(&cluster, node)), before);
}

/// Runs a CLUSTER subcommand that rewrites nodes.conf.
#[track_caller]
fn change(server: &Server, words: &[&str]) {
    let reply = server.client().call(&[&["CLUSTER"], words].concat());
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

fn edit(server: &Server, from: &str, to: &str) {
    let dir = server.dir();
    let text = dir.read("nodes.conf");
    assert!(text.contains(from), "{text}");
    std::fs::rename(dir.write("draft", &text.replace(from, to)), dir.join("nodes.conf")).unwrap();
}

fn own_slots(text: &str) -> &str {
    text.lines().next().unwrap().split_once("connected").unwrap().1.trim()
}

#[test]
fn added_slots_survive_later_writes_but_edited_epochs_do_not() {
    let port = cluster_ports(1);
    let mut server = start(TempDir::new(), port);
    change(&server, &["ADDSLOTS", "500", "600"]);
    edit(&server, "500 600\nvars currentEpoch 0", "0-100 500\nvars currentEpoch 77");
    for words in [["DELSLOTS", "500"], ["ADDSLOTS", "100"], ["DELSLOTS", "100"], ["SET-CONFIG-EPOCH", "5"]] {
        change(&server, &words);
    }
    assert_eq!(own_slots(&server.client().call(&["CLUSTER", "NODES"]).text()), "600");
    assert_eq!(server.stop(), Some(0));

    let server = start(server.into_dir(), port);
    assert_eq!(own_slots(&server.client().call(&["CLUSTER", "NODES"]).text()), "0-99 600");
    assert!(server.dir().read("nodes.conf").contains("currentEpoch 5 "));
}

#[test]
fn added_slots_are_withdrawn_by_another_edit_or_a_reset() {
    let server = start(TempDir::new(), cluster_ports(1));
    save(&server);
    edit(&server, "connected", "connected 0-100");
    change(&server, &["ADDSLOTS", "500"]);
    edit(&server, " 0-100", " 0-50");
    change(&server, &["ADDSLOTS", "600"]);
    assert_eq!(own_slots(&server.dir().read("nodes.conf")), "0-50 500 600");
    change(&server, &["RESET"]);
    assert_eq!(own_slots(&server.dir().read("nodes.conf")), "");

    edit(&server, "connected", "connected 0-16384");
    change(&server, &["ADDSLOTS", "500"]);
    assert_eq!(own_slots(&server.dir().read("nodes.conf")), "500");
}

#[test]
fn the_log_says_which_part_of_an_edit_is_kept_and_how_to_discard_it() {
    let server = start(TempDir::new(), cluster_ports(1));
    change(&server, &["ADDSLOTS", "500"]);
    edit(&server, "connected 500", "connected 0-100");
    change(&server, &["ADDSLOTS", "600"]);
    assert_eq!(own_slots(&server.dir().read("nodes.conf")), "0-100 500 600");
    assert!(server.log().contains("including the removal of slots. CLUSTER SAVECONFIG"), "{}", server.log());
    save(&server);
    assert_eq!(own_slots(&server.dir().read("nodes.conf")), "500 600");
}
