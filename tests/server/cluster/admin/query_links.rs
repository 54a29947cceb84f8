//! The links that carry queries between nodes: overload, lost connections and authentication.

use std::assert_matches;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::fixture::{LONG_TIMEOUT, form_with, is_error, node};
use super::queries::{COUNT, CREATE, OPTIONS, add_documents, assert_error, call, fill, names, statistic, total};
use crate::fixtures::nodes::{Cluster, DEFAULT_NODE_TIMEOUT, Node};
use crate::fixtures::proxy::Proxy;
use crate::harness::{Client, Reply, binary, status, wait_until};

const REPORT: &str = "FT.AGGREGATE i * LOAD 1 @t GROUPBY 0 REDUCE COUNT_DISTINCT 1 @t";

/// Sends `REPORT` on `count` connections to the first master, while the second is frozen.
fn queue_reports(cluster: &Cluster, count: usize) -> Vec<Client> {
    fill(&cluster[1], "a", 2000);
    cluster[0].ok(CREATE);
    cluster.wait("indexing ends", || cluster[0].run(COUNT) == total(2000));
    cluster[1].signal(Signal::SIGSTOP);
    let mut clients: Vec<Client> = (0..count).map(|_| cluster[0].client()).collect();
    clients.iter_mut().for_each(|client| client.send(&REPORT.split(' ').collect::<Vec<_>>()));
    wait_until("the queries to wait", || cluster[0].client().info("blocked_clients") == count.to_string());
    clients
}

#[test]
#[ignore = "slow"]
fn queued_queries_are_limited_served_in_slices_and_logged() {
    let cluster =
        form_with(2, 0, LONG_TIMEOUT, &format!("{OPTIONS} --slowlog-log-slower-than 0 --slowlog-max-len 100000"));
    let steps = |node: &Node| {
        let entries = node.run("SLOWLOG GET -1");
        let is_step = |entry: &&Reply| {
            entry.list()[5].text() == "cluster-query" && entry.list()[3].list()[0].text() == "FT.AGGREGATE"
        };
        entries.list().iter().filter(is_step).count()
    };
    let cycles = || cluster[1].client().info("eventloop_cycles").parse::<u64>().unwrap();
    let mut clients = queue_reports(&cluster, 100);
    wait_until("the coordinator to answer for its own keys", || steps(&cluster[0]) >= 8);
    assert_eq!(steps(&cluster[0]), 8);

    cluster[1].signal(Signal::SIGCONT);
    let (first_cycle, done) = (cycles(), statistic(&cluster[1], "ft.aggregate", "calls"));
    assert!(clients.iter_mut().all(|client| matches!(client.reply(), Reply::Array(_))));
    assert!(4 * (cycles() - first_cycle) >= 100 - done);
    assert_eq!((steps(&cluster[1]), statistic(&cluster[1], "ft.aggregate", "calls")), (100, 100));
}

#[test]
fn master_does_not_compute_abandoned_queries() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok("FT.CREATE local PREFIX 1 {b} SCHEMA t TEXT");
    // The requests and their cancellations must fit into the receive window of the frozen master.
    let mut clients = queue_reports(&cluster, 4);
    for line in cluster[0].text("CLIENT LIST").lines().filter(|line| line.contains("cmd=ft.aggregate")) {
        let id = line.split([' ', '=']).nth(1).unwrap();
        assert_eq!(cluster[0].run(&format!("CLIENT UNBLOCK {id}")), Reply::Int(1));
    }
    for client in &mut clients {
        assert_error(&client.reply(), "UNBLOCKED");
        // The client's next query cancels the previous one, unless a periodic task already has.
        assert_eq!(call(client, "FT.SEARCH local *"), total(0));
    }
    cluster[1].signal(Signal::SIGCONT);
    assert_eq!(cluster[0].run(COUNT), total(2000));
    assert_eq!(statistic(&cluster[1], "ft.aggregate", "calls"), 0);
}

#[test]
fn time_in_the_queue_does_not_count_towards_timeout() {
    let cluster = form_with(2, 0, LONG_TIMEOUT, OPTIONS);
    cluster[0].ok(CREATE);
    cluster[1].signal(Signal::SIGSTOP);
    let client = &mut cluster[0].client();
    client.send(&["FT.SEARCH", "i", "*", "TIMEOUT", "500"]);
    cluster[0].client().wait_server_ms(700);
    cluster[1].signal(Signal::SIGCONT);
    assert_eq!(client.reply(), total(0));
}

/// Makes the first master reach the bus port of the second through a new proxy.
fn reroute(cluster: &Cluster) -> Proxy {
    let (proxy, id) = (Proxy::to(cluster[1].port + 10_000), cluster[1].id());
    cluster[1].ok(&format!("CONFIG SET cluster-announce-bus-port {}", proxy.port));
    cluster.wait("the address changes", || cluster[0].column_of(&id, 1).contains(&format!("@{}", proxy.port)));
    cluster.wait("the bus and the queries use the new address", || proxy.connections() >= 2);
    proxy
}

#[test]
fn query_link_follows_an_address_change_and_is_replaced_when_silently_lost() {
    let cluster = form_with(2, 0, Duration::from_secs(3), "");
    add_documents(&cluster);
    cluster[0].ok(CREATE);
    let proxy = reroute(&cluster);
    cluster.wait("queries work", || cluster[0].run(COUNT) == total(2));
    proxy.forget();
    assert_matches!(cluster[0].run(COUNT), Reply::Error(_));
    cluster.wait("queries work again", || cluster[0].run(COUNT) == total(2));
}

/// Returns a connection to each node, which stays logged in, and then sets a password.
fn set_password(cluster: &Cluster) -> Vec<Client> {
    let mut clients: Vec<Client> = cluster.running().map(Node::client).collect();
    for client in &mut clients {
        assert_eq!(call(client, "CONFIG SET requirepass old masterauth old"), status("OK"));
        assert_eq!(call(client, "AUTH old"), status("OK"));
    }
    clients
}

#[test]
fn queries_continue_while_the_password_changes_node_by_node() {
    let cluster = form_with(2, 1, LONG_TIMEOUT, OPTIONS);
    add_documents(&cluster);
    cluster[0].ok(CREATE);
    cluster.wait_replicated(0, 2);
    let mut clients = set_password(&cluster);
    for client in &mut clients {
        wait_until("the bus to close", || client.info("cluster_bus_access") == "closed");
    }
    wait_until("the new links to log in", || clients.iter_mut().all(|client| call(client, COUNT) == total(2)));
    for at in 0..=clients.len() {
        clients.iter_mut().for_each(|client| assert_eq!(call(client, COUNT), total(2)));
        if let Some(client) = clients.get_mut(at) {
            assert_eq!(call(client, "CONFIG SET requirepass new masterauth new"), status("OK"));
        }
    }
}

#[test]
fn node_exchanges_definitions_only_once_it_has_the_password() {
    let cluster = form_with(1, 0, LONG_TIMEOUT, &format!("{OPTIONS} --cluster-bus-port-protected-mode no"));
    cluster[0].ok(CREATE);
    let master = &mut set_password(&cluster).remove(0);
    let mut guest = node(LONG_TIMEOUT);
    guest.start();
    guest.ok(&format!("CLUSTER MEET 127.0.0.1 {}", cluster[0].port));
    wait_until("the guest to join", || guest.cluster_info("cluster_state") == "ok");
    guest.ok("EVAL return(redis.call('FT.CREATE','stray','SCHEMA','t','TAG')) 0");
    wait_until("the refusal", || cluster[0].log().contains("which has not authenticated"));
    assert_eq!(call(master, "FT.SYNUPDATE i group word term"), status("OK"));
    assert_eq!(names(&guest, "FT._LIST"), ["stray"]);
    assert_eq!(call(master, "FT._LIST").list().len(), 1);

    let client = &mut guest.client();
    assert_eq!(call(client, "CONFIG SET requirepass old"), status("OK"));
    assert_eq!(call(client, "AUTH old"), status("OK"));
    wait_until("the definitions to spread", || call(client, COUNT) == total(0));
}

#[test]
fn user_without_a_password_needs_certificate_login_and_an_authenticated_node() {
    let cluster = Cluster::over_tls(vec![binary(); 2], 2, DEFAULT_NODE_TIMEOUT);
    cluster[0].ok("CONFIG SET search-timeout 20000");
    cluster[0].ok(CREATE);
    cluster[0].ok("ACL SETUSER u on >any ~* +@all");
    cluster[1].ok("ACL SETUSER u on resetpass ~* +@all");
    let client = &mut cluster[0].client();
    assert_eq!(call(client, "AUTH u any"), status("OK"));
    assert!(is_error(&call(client, COUNT), "NOPERM"));
    cluster[1].ok("CONFIG SET tls-auth-clients-user CN");
    assert_eq!(call(client, COUNT), total(0));
    cluster[1].ok("CONFIG SET requirepass secret");
    assert!(is_error(&call(client, COUNT), "NOPERM"));
}
