//! How a password closes the cluster bus: who stays out, and what keeps working.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use nix::sys::signal::Signal;

use super::fixture::*;
use crate::fixtures::nodes::{Cluster, Node, copy_of};
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Reply, binary, bulk, cluster_ports, poll_until, status, wait_until};

const MODE: &str = "cluster-bus-port-protected-mode";
const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn member() -> Node {
    node(LONG_TIMEOUT).with_password("right")
}

fn started(mut node: Node) -> Node {
    node.start();
    node
}

fn redis() -> Option<Node> {
    Some(Node::new(redis7_binary("redis-server")?).with("--appendonly no --cluster-node-timeout 30000"))
}

fn access(node: &Node) -> String {
    node.client().info("cluster_bus_access")
}

fn meet(from: &Node, to: &Node) {
    from.ok(&format!("CLUSTER MEET {} {}", to.host, to.port));
}

#[track_caller]
fn wait_until_closed(cluster: &Cluster) {
    let is_closed = |node: &Node| access(node) == "closed" && node.client().info("cluster_bus_plain_links") == "0";
    cluster.wait("the bus is closed", || cluster.running().all(is_closed));
}

/// Forms masters and their replicas, without `masterauth`.
#[track_caller]
fn closed_cluster(masters: usize, replicas: usize) -> Cluster {
    let cluster = form_from((0..masters + replicas).map(|_| member()).collect(), masters);
    wait_until_closed(&cluster);
    cluster
}

/// Waits until each node has a working link to each other one.
#[track_caller]
fn wait_until_linked(cluster: &Cluster) {
    let is_linked = |node: &Node| {
        let links = node.run("CLUSTER LINKS");
        let incoming = links.list().iter().filter(|link| *field(link, "direction") == bulk("from"));
        incoming.count() == cluster.running().count() - 1
    };
    cluster.wait("all nodes have links", || cluster.running().all(is_linked));
    cluster.wait_until_healthy();
}

/// Sends CLUSTER MEET in both directions, and checks that `member` logs `reason` and admits nothing.
#[track_caller]
fn assert_stays_out(member: &Node, stranger: &Node, reason: &str) {
    let id = stranger.id();
    meet(stranger, member);
    meet(member, stranger);
    wait_until("the refusal", || member.log().contains(reason));
    // A handshake takes a few milliseconds, and is repeated ten times a second.
    stranger.client().wait_server_ms(400);
    assert!(!member.text("CLUSTER NODES").contains(&id));
}

#[test]
fn bus_admits_no_node_without_the_password() {
    let cluster = closed_cluster(2, 1);
    assert_stays_out(&cluster[0], &started(node(LONG_TIMEOUT)), "it has no password");
    assert_stays_out(&cluster[1], &started(node(LONG_TIMEOUT).with_password("wrong")), "different passwords");
    let mode = std::fs::metadata(cluster[0].dir().join("nodes.conf.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn bus_of_a_new_node_admits_no_redstart_node_without_the_password() {
    let new = started(member());
    assert_stays_out(&new, &started(node(LONG_TIMEOUT)), "it has not proved the password");
    assert_eq!(access(&new), "ready");
}

#[test]
#[ignore = "slow"]
fn bus_of_a_cluster_without_slots_closes_too() {
    let cluster = Cluster(vec![started(member()), started(member())]);
    meet(&cluster[0], &cluster[1]);
    wait_until_closed(&cluster);
}

#[test]
fn bus_closes_although_a_user_needs_no_password_or_none_is_an_administrator() {
    for user in ["monitor on nopass +cluster", "default on >right ~* +@all -cluster|meet"] {
        let node = started(member().with(&format!("--user {user}")));
        node.ok("CLUSTER PROTECT");
        assert_eq!(access(&node), "closed");
    }
}

#[test]
fn bus_is_closed_before_cluster_create_assigns_slots() {
    let cluster = Cluster((0..3).map(|_| started(member())).collect());
    let mut create = Command::new(binary().with_file_name("redis-cli"));
    create.args(["--cluster", "create"]).args(cluster.running().map(Node::address)).arg("--cluster-yes");
    assert!(create.env("REDISCLI_AUTH", "right").output().unwrap().status.success());
    for node in cluster.running() {
        let log = node.log();
        assert!(log.find("admits only nodes").unwrap() < log.find("has joined").unwrap(), "{log}");
    }
    assert_stays_out(&cluster[0], &started(node(LONG_TIMEOUT)), "it has no password");
}

#[test]
fn bus_closes_once_the_last_node_has_the_password() {
    let mut cluster = form(2, 0, LONG_TIMEOUT);
    cluster[0].change_password("right");
    cluster.wait("the reason is known", || cluster[0].log().contains("it has no password"));
    assert!(cluster[0].client().info("cluster_bus_open_reason").contains(&cluster[1].id()));
    assert!(is_error(&cluster[0].run("CLUSTER PROTECT"), "ERR The cluster bus must stay open"));
    cluster[1].change_password("right");
    wait_until_closed(&cluster);
    assert_stays_out(&cluster[0], &started(node(LONG_TIMEOUT)), "it has not proved the password");
}

#[test]
fn bus_closes_after_an_upgrade_and_replicates_without_masterauth() {
    let mut cluster = closed_cluster(1, 1);
    for index in [1, 0] {
        cluster[index].stop();
        let text = cluster[index].dir().read("nodes.conf");
        cluster[index].dir().write("nodes.conf", &format!("{}\n", text.split(" busClosed").next().unwrap()));
        std::fs::remove_file(cluster[index].dir().join("nodes.conf.key")).unwrap();
    }
    cluster[1].start();
    assert_eq!(access(&cluster[1]), "open");
    assert!(cluster[1].dir().read("nodes.conf").contains(" inherited"));
    cluster[0].start();
    wait_until_closed(&cluster);
    cluster.wait_until_healthy();
    assert_stays_out(&cluster[0], &started(node(LONG_TIMEOUT)), "it has no password");
}

#[test]
fn bus_survives_restarts_during_a_password_change_and_its_removal() {
    let mut cluster = closed_cluster(2, 0);
    for password in ["new", ""] {
        for index in 0..2 {
            cluster[index].change_password(password);
            (0..2).for_each(|index| cluster[index].stop());
            cluster[1].start();
            assert_eq!(access(&cluster[1]) == "closed", index == 0 || !password.is_empty());
            cluster[0].start();
            wait_until_linked(&cluster);
        }
    }
    cluster.join(node(LONG_TIMEOUT));
}

#[test]
fn bus_admits_a_restored_node_a_lost_key_and_an_empty_node() {
    let mut cluster = closed_cluster(2, 0);
    cluster[0].stop();
    let backup = copy_of(cluster[0].dir());
    cluster[0].dir().write("nodes.conf.key", "damaged");
    cluster[0].start();
    wait_until_linked(&cluster);
    cluster[0].stop();
    cluster[0].restore(&backup);
    cluster[0].start();
    wait_until_linked(&cluster);
    let new = cluster.join(member());
    assert_eq!(access(&cluster[new]), "closed");
    cluster[new].ok("CLUSTER RESET HARD");
    assert_eq!(access(&cluster[new]), "ready");
}

#[test]
#[ignore = "slow"]
fn bus_pairs_by_host_name_after_a_restore_at_new_addresses() {
    let named = |host| {
        let mut node = node(SHORT_TIMEOUT).with_password("right").with("--cluster-announce-hostname localhost");
        node.host = host;
        node
    };
    let mut cluster = form_from(vec![named("127.0.0.4"), named("127.0.0.5")], 2);
    wait_until_closed(&cluster);
    for node in &mut cluster.0 {
        node.stop();
        node.host = "127.0.0.1";
        std::fs::remove_file(node.dir().join("nodes.conf.key")).unwrap();
    }
    cluster.0.iter_mut().for_each(Node::start);
    wait_until_linked(&cluster);
}

#[test]
fn bus_keeps_its_links_while_tls_cluster_is_switched_on_and_pairs_after_it() {
    let [certificate, key, ca] = ["server.crt", "server.key", "ca.crt"].map(crate::security::tls::file);
    let files = format!("--tls-cert-file {certificate} --tls-key-file {key} --tls-ca-cert-file {ca}");
    let with_tls = || member().with(&format!("{files} --tls-port {}", cluster_ports(1)));
    let cluster = form_from(vec![with_tls(), with_tls()], 2);
    wait_until_closed(&cluster);
    let created = || cluster[1].run("CLUSTER LINKS").list().iter().map(|it| field(it, "create-time").clone()).collect();
    let before: Vec<Reply> = created();
    for value in ["yes", "no"] {
        cluster[0].ok(&format!("CONFIG SET tls-cluster {value}"));
        cluster[0].client().wait_server_ms(300);
        assert_eq!(created(), before);
    }

    let mut cluster = Cluster::over_tls(vec![binary(); 2], 2, LONG_TIMEOUT);
    for node in &mut cluster.0 {
        node.change_password("right");
        node.ok("CONFIG SET tls-replication no tls-cluster no");
    }
    wait_until_closed(&cluster);
}

#[test]
fn bus_refuses_a_forgotten_node_whose_password_has_changed() {
    let mut cluster = closed_cluster(1, 0);
    cluster.join(member());
    let mut former = cluster.0.pop().unwrap();
    cluster[0].client().wait_server_ms(200);
    cluster[0].ok(&format!("CLUSTER FORGET {}", former.id()));
    former.ok("CLUSTER RESET HARD");
    former.change_password("wrong");
    cluster[0].client().wait_server_ms(200);
    assert_stays_out(&cluster[0], &former, "different passwords");
}

#[test]
fn bus_starts_the_timeout_of_a_frozen_node_before_the_handshake_ends() {
    let mut cluster = closed_cluster(2, 0);
    let id = cluster[1].id();
    cluster[0].stop();
    cluster[1].signal(Signal::SIGSTOP);
    cluster[0].start();
    assert!(poll_until(PROMPTLY, || cluster[0].column_of(&id, 4) != "0"));
}

#[test]
fn bus_takes_the_passwords_of_administrators_only() {
    let users = "--user default on >app ~* +@all -@admin --user admin on >right >second ~* +@all";
    let own = started(node(LONG_TIMEOUT).with(users));
    let admin = &mut own.client();
    assert_eq!(admin.call(&["AUTH", "admin", "right"]), status("OK"));
    let (guest, peer) = (started(node(LONG_TIMEOUT).with_password("app")), started(member()));
    meet(&guest, &own);
    meet(&peer, &own);
    wait_until("the refusal", || own.log().contains("different passwords"));
    wait_until("the peer to join", || admin.call(&["CLUSTER", "NODES"]).text().contains(&peer.id()));
    assert!(!admin.call(&["CLUSTER", "NODES"]).text().contains(&guest.id()));
}

#[test]
fn bus_of_a_closed_cluster_admits_no_open_node() {
    let cluster = closed_cluster(1, 0);
    assert_stays_out(&cluster[0], &started(member().with(&format!("--{MODE} no"))), "its bus is open");
}

#[test]
fn bus_that_a_password_has_closed_gets_a_secret_node_by_node() {
    let cluster = closed_cluster(2, 0);
    let protect = |node: &Node| node.run(&format!("CONFIG SET {MODE} yes"));
    cluster[0].ok(&format!("CONFIG SET cluster-secret {SECRET}"));
    wait_until_linked(&cluster);
    assert!(protect(&cluster[0]).text().contains("has no protected link yet"));
    cluster[1].ok(&format!("CONFIG SET cluster-secret {SECRET}"));
    cluster.running().for_each(|node| cluster.wait("protected mode is accepted", || protect(node) == status("OK")));
    wait_until_linked(&cluster);
    assert_stays_out(&cluster[0], &started(member()), "does not use cluster-secret");
    for setting in [[MODE, "auto"], ["cluster-secret", ""]] {
        cluster.running().for_each(|node| node.call_ok(&["CONFIG", "SET", setting[0], setting[1]]));
    }
    wait_until_closed(&cluster);
    wait_until_linked(&cluster);
}

#[test]
fn bus_that_is_open_sends_no_password_and_no_proof_to_a_stranger() {
    let open = format!("--{MODE} no");
    let cluster = form_from(vec![member().with(&open), node(LONG_TIMEOUT).with_password("wrong").with(&open)], 2);
    assert!(cluster[0].text("TS.QUERYINDEX a=b").contains("has not proved the password on the cluster bus"));
    cluster[0].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {}", cluster[1].id()));
    cluster.wait("the migration fails", || cluster[0].log().contains("NOAUTH"));
    cluster[0].ok("CLUSTER FLUSHSLOTS");
    cluster[0].ok(&format!("CLUSTER REPLICATE {}", cluster[1].id()));
    cluster.wait("the sync fails", || cluster[0].client().info("master_link_error").contains("set masterauth"));
    assert_eq!(cluster[1].run("ACL LOG"), Reply::Array(Vec::new()));
}

#[test]
fn bus_mode_is_not_written_with_its_default() {
    let server = crate::harness::Server::with_config(&format!("{MODE} no\n"));
    for command in [&["CONFIG", "SET", MODE, "auto"][..], &["CONFIG", "REWRITE"]] {
        assert_eq!(server.client().call(command), status("OK"));
    }
    assert!(!server.dir().read("redis.conf").contains(MODE));
}

#[test]
#[ignore = "slow"]
fn bus_stays_open_for_redis_and_closes_after_it_has_left() {
    let Some(redis) = redis() else { return };
    let with_login = |node: Node| node.with_password("right").with("--masterauth right");
    let mut cluster = form_from(vec![with_login(member()), with_login(member()), with_login(redis)], 2);
    cluster[0].client().wait_server_ms(1500);
    assert_eq!([access(&cluster[0]), access(&cluster[1])], ["open"; 2]);
    let report = tool("redis-cli", &format!("-a right --cluster doctor {}", cluster[0].address())).1;
    assert!(report.contains(&format!("port {}) runs Redis", cluster[2].port)), "{report}");
    let new = started(member());
    meet(&cluster[2], &new);
    cluster.0.push(new);
    cluster.wait("the new node has joined", || cluster.running().all(|node| node.knows_all_of(&cluster)));

    let id = cluster[2].id();
    cluster[2].stop();
    cluster.running().for_each(|node| node.ok(&format!("CLUSTER FORGET {id}")));
    wait_until_closed(&cluster);
}

#[test]
#[ignore = "slow"]
fn bus_trusts_a_member_that_is_rolled_back_at_its_address() {
    let Some(redis) = redis() else { return };
    let mut cluster = closed_cluster(1, 1);
    cluster[1].ok(&format!("CONFIG SET {MODE} no cluster-replica-no-failover yes"));
    cluster[0].stop();
    cluster[0].program = redis.program;
    cluster[0].start();
    // The replica has no `masterauth`.
    cluster.wait("the replica is in sync", || cluster[0].text("INFO replication").contains("state=online"));
    assert!(cluster[1].dir().read("nodes.conf").contains(" inherited"));
}

#[test]
#[ignore = "slow"]
fn bus_that_is_closed_admits_redis_with_the_setting_that_the_refusal_names() {
    let Some(redis) = redis() else { return };
    let mut cluster = closed_cluster(2, 0);
    let redis = started(redis.with_password("right"));
    assert_stays_out(&cluster[0], &redis, &format!("set {MODE} no on every node"));
    cluster.running().for_each(|node| node.ok(&format!("CONFIG SET {MODE} no")));
    meet(&redis, &cluster[0]);
    cluster.0.push(redis);
    cluster.wait("Redis has joined", || cluster.running().all(|node| node.knows_all_of(&cluster)));
    (0..2).for_each(|index| cluster[index].ok(&format!("CONFIG SET {MODE} auto")));
    cluster[0].client().wait_server_ms(1500);
    assert_eq!([access(&cluster[0]), access(&cluster[1])], ["open"; 2]);
}
