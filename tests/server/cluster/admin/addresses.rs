//! The addresses that nodes use for each other and announce to clients.

use super::fixture::{LONG_TIMEOUT, PROMPTLY, cli, field, form, form_from, form_with, node, slot_of};
use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::{Client, Reply, bulk, cluster_ports, error, skip_missing};
use crate::security::tls;
use std::net::TcpListener;
use std::time::Duration;

/// Returns the MOVED error that redirects the key `{b}` to `address`.
fn moved_to(address: &str) -> Reply {
    error(&format!("MOVED {} {address}", slot_of("b")))
}

/// Asserts that CLUSTER SLOTS, SHARDS and NODES give this address for the node `id`, which owns all slots.
#[track_caller]
fn assert_topology_address(client: &mut Client, id: &str, ip: &str, port: u16) {
    let expected = [bulk(ip), Reply::Int(port.into())];
    let slots = client.call(&["CLUSTER", "SLOTS"]);
    assert_eq!(slots.list()[0].list()[2].list()[..2], expected, "CLUSTER SLOTS");

    let shards = client.call(&["CLUSTER", "SHARDS"]);
    let mut members = shards.list().iter().flat_map(|shard| field(shard, "nodes").list());
    let member = members.find(|member| *field(member, "id") == bulk(id)).unwrap();
    assert_eq!([field(member, "endpoint").clone(), field(member, "port").clone()], expected, "CLUSTER SHARDS");
    assert_eq!(*field(member, "ip"), bulk(ip), "CLUSTER SHARDS");

    let nodes = client.call(&["CLUSTER", "NODES"]).text();
    assert!(nodes.contains(&format!("{id} {ip}:{port}@")), "{nodes}");
}

#[test]
fn announce_client_address_is_given_to_clients_but_not_used_for_replication() {
    let mut cluster = form_with(1, 1, LONG_TIMEOUT, "--bind 127.0.0.1 -::1");
    let (id, port) = (cluster[0].id(), cluster_ports(1));
    cluster[0].ok(&format!(
        "CONFIG SET cluster-announce-client-ipv4 127.0.0.9 cluster-announce-client-ipv6 ::1 \
         cluster-announce-client-port {port}"
    ));
    let is_announced = |cluster: &Cluster| cluster[1].run("GET {b}") == moved_to(&format!("127.0.0.9:{port}"));
    cluster.wait_at_most(PROMPTLY, "MOVED has the announced address", || is_announced(&cluster));
    cluster.running().for_each(|node| assert_topology_address(&mut node.client(), &id, "127.0.0.9", port));

    if TcpListener::bind("[::1]:0").is_ok() {
        let mut client = Client::connect_to("::1", cluster[1].port);
        assert_eq!(client.call(&["GET", "{b}"]), moved_to(&format!("::1:{port}")));
        assert_topology_address(&mut client, &id, "::1", port);
    } else {
        skip_missing("an IPv6 loopback address");
    }

    cluster[1].restart();
    cluster.wait("the replica is in sync and redirects", || cluster[1].is_healthy() && is_announced(&cluster));
    assert_eq!(cluster[1].client().info("master_port"), cluster[0].port.to_string());
}

#[test]
fn plain_and_tls_clients_are_redirected_to_their_own_port_on_a_plain_bus() {
    let [certificate, key, ca] = ["server.crt", "server.key", "ca.crt"].map(tls::file);
    let tls_ports = [cluster_ports(1), cluster_ports(1)];
    let with_tls = |port: u16| {
        let files = format!("--tls-cert-file {certificate} --tls-key-file {key} --tls-ca-cert-file {ca}");
        node(LONG_TIMEOUT).with(&format!("--tls-port {port} --tls-auth-clients no {files}"))
    };
    let cluster = form_from(tls_ports.map(with_tls).into(), 1);
    assert_eq!(cluster[1].client().info("master_port"), cluster[0].port.to_string());
    assert_eq!(cluster[1].run("GET {b}"), moved_to(&cluster[0].address()));
    assert_topology_address(&mut cluster[1].client(), &cluster[0].id(), "127.0.0.1", cluster[0].port);

    let over_tls = |command: &str| cli(&format!("--tls --cacert {ca} -p {} {command}", tls_ports[1]));
    let wait_for_tls_port = |port: u16| {
        cluster.wait_at_most(PROMPTLY, &format!("TLS clients are redirected to port {port}"), || {
            over_tls("GET {b}").contains(&moved_to(&format!("127.0.0.1:{port}")).text())
        });
        for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
            let output = over_tls(command);
            assert!(output.lines().any(|line| line == port.to_string()), "{command}: {output}");
        }
        assert!(over_tls("CLUSTER NODES").contains(&format!(" 127.0.0.1:{port}@")));
    };
    wait_for_tls_port(tls_ports[0]);
    let announced = cluster_ports(1);
    cluster[0].ok(&format!("CONFIG SET cluster-announce-client-tls-port {announced}"));
    wait_for_tls_port(announced);
    assert_eq!(cluster[1].run("GET {b}"), moved_to(&cluster[0].address()));
}

#[test]
fn announce_ip_changed_at_run_time_reaches_all_nodes() {
    let cluster = form_with(3, 0, LONG_TIMEOUT, "--bind 127.0.0.1 127.0.0.2");
    cluster[0].ok("CONFIG SET cluster-announce-ip 127.0.0.2");
    let moved = moved_to(&format!("127.0.0.2:{}", cluster[0].port));
    cluster.wait_at_most(PROMPTLY, "MOVED has the new address", || {
        cluster.0[1..].iter().all(|node| node.run("GET {b}") == moved)
    });
}

#[test]
fn node_restarted_at_a_new_address_is_listed_there_by_all_nodes() {
    let mut cluster = form(3, 0, LONG_TIMEOUT);
    let id = cluster[1].id();
    cluster[1].stop();
    cluster[1].host = "127.0.0.4";
    cluster[1].start();
    let address = format!("{}@", cluster[1].address());
    cluster.wait_at_most(PROMPTLY, "all nodes list the new address and serve", || {
        cluster.running().all(|node| node.column_of(&id, 1).starts_with(&address)) && cluster.is_writable()
    });
}

#[test]
#[ignore = "slow"]
fn clone_of_a_running_node_gets_no_clients() {
    let cluster = form(3, 0, LONG_TIMEOUT);
    let mut clone = node(LONG_TIMEOUT);
    clone.dir().write("nodes.conf", &cluster[0].dir().read("nodes.conf"));
    clone.start();
    let moved = moved_to(&cluster[0].address());
    // Two seconds are long enough for the cloned node to send several pings.
    cluster.assert_holds_for(Duration::from_secs(2), "clients are redirected to the original", || {
        cluster.0[1..].iter().all(|node| node.run("GET {b}") == moved)
    });
}

#[test]
fn meet_resolves_a_host_name_and_keeps_the_address() {
    let mut cluster = Cluster(vec![node(LONG_TIMEOUT), node(LONG_TIMEOUT)]);
    cluster.0.iter_mut().for_each(Node::start);
    cluster[0].ok(&format!("CLUSTER MEET localhost {}", cluster[1].port));
    cluster.wait_at_most(PROMPTLY, "the nodes know each other", || {
        cluster.running().all(|node| node.knows_all_of(&cluster))
    });
    assert!(cluster[0].column_of(&cluster[1].id(), 1).starts_with(&format!("{}@", cluster[1].address())));
}
