//! The read-only CLUSTER subcommands: INFO, NODES, SLOTS, SHARDS, LINKS and others.
//!
//! Invariant: CLUSTER INFO values are numbers or single words, because tools split its lines at every colon.
//!
//! Counterpart in C Redis: `clusterReplyMultiBulkSlots`, `clusterReplyShards`, `addReplyClusterLinksDescription`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use redstart_base::resp::ReplyBuf;
use redstart_coordination::cluster::nodes::{Host, Nodes};
use redstart_coordination::cluster::wire::Kind;
use redstart_coordination::cluster::{ClientTransport, Cluster, Flags, MYSELF, Node, Peer, SLOTS};
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::config::{ClusterEndpointType, Config};

use super::commands::{core, node_of};
use super::voters::count_voters;
use crate::Server;
use crate::client::Client;
use crate::cluster::route::preferred_endpoint;

pub(super) fn info(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.verbatim("txt", srv.cluster_info().as_bytes());
    Ok(())
}

impl super::ClusterNode {
    /// Returns true if `cluster_state` is `ok`. As in request routing, the cluster also counts as down while nodes.conf
    /// cannot be written. It also counts as down on a master whose group cannot hold an election.
    pub fn is_state_ok(&self) -> bool {
        self.core.state().is_ok && !self.waits_for_disk() && !self.core.is_group_election_blocked()
    }
}

impl Server {
    /// Returns true if some node announces separate IPv4 or IPv6 addresses for clients.
    fn has_client_hosts(&self) -> bool {
        let announces_host = |node: &Node| !node.client_address.ipv4.is_empty() || !node.client_address.ipv6.is_empty();
        self.cluster.as_ref().is_some_and(|own| own.core.nodes().iter().any(|(_, node)| announces_host(node)))
    }

    /// Caches the caller's addresses if `transport_of` or `address_for` will need the local one.
    fn cache_addrs_if_needed(&mut self, call: &Call<'_>) {
        let lacks_host = self.cluster.as_ref().is_some_and(|own| own.core.nodes().me().address.host.is_empty());
        if lacks_host || self.has_client_hosts() {
            self.clients[call.caller.client.index].cache_addrs();
        }
    }

    pub(super) fn transport_of(&self, client: &Client) -> ClientTransport {
        // Getting the local address takes a system call, and in most clusters the address family does not matter.
        let is_ipv6 =
            self.has_client_hosts() && client.local_addr().is_some_and(|address| address.ip().to_canonical().is_ipv6());
        ClientTransport { is_tls: client.stream.is_tls(), is_ipv6 }
    }

    pub fn cluster_info(&self) -> String {
        let Some(node) = &self.cluster else { return String::new() };
        let (core, nodes) = (&node.core, node.core.nodes());
        let sum = |filter: &dyn Fn(&Node) -> bool| -> u32 {
            nodes.slot_owners().filter(|(_, node)| filter(node)).map(|(_, node)| node.slots).sum()
        };
        let assigned = SLOTS - core.owners().unowned();
        let (failed, pfail) = (sum(&Node::has_failed), sum(&|node| node.is_failing() && !node.has_failed()));
        let own = nodes[core.shard_master()].config_epoch;
        let mut text = String::new();
        let mut line = |name: &str, value: u64| {
            let _ = write!(text, "{name}:{value}\r\n");
        };
        line("cluster_slots_assigned", assigned as u64);
        line("cluster_slots_ok", assigned as u64 - u64::from(failed) - u64::from(pfail));
        line("cluster_slots_pfail", pfail.into());
        line("cluster_slots_fail", failed.into());
        line("cluster_known_nodes", nodes.len() as u64);
        line("cluster_size", nodes.slot_owners().count() as u64);
        line("cluster_current_epoch", core.current_epoch());
        line("cluster_my_epoch", own);
        for (counts, direction) in [(&node.sent, "sent"), (&node.received, "received")] {
            for (kind, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                line(&format!("cluster_stats_messages_{}_{direction}", Kind::name(kind)), *count);
            }
            line(&format!("cluster_stats_messages_{direction}"), counts.iter().sum());
        }
        line("total_cluster_links_buffer_limit_exceeded", node.over_limit);
        let facts = self.cluster_facts();
        let (voters, quorum, reachable) = count_voters(core, &facts);
        line("cluster_voters", voters as u64);
        line("cluster_quorum", quorum as u64);
        line("cluster_voters_reachable", reachable as u64);
        line("cluster_failover_possible", u64::from(core.failover_blocker(&facts).is_none()));
        line("cluster_masters_without_replicas", count_masters_without_replicas(nodes) as u64);
        debug_assert!(text.lines().all(|line| line.matches(':').count() == 1 && !line.contains(' ')));
        format!("cluster_state:{}\r\n{text}", if node.is_state_ok() { "ok" } else { "fail" })
    }
}

/// Counts the masters that own slots and have no replica, or only failing ones.
fn count_masters_without_replicas(nodes: &Nodes) -> usize {
    let working = nodes.iter().filter(|(_, node)| !node.is_failing());
    let replicated: BTreeSet<Peer> = working.filter_map(|(_, node)| node.master).collect();
    nodes.slot_owners().filter(|(master, _)| !replicated.contains(master)).count()
}

pub(super) fn failure_reports(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (facts, id) = (srv.cluster_facts(), node_of(call.arg(2), "Unknown node")?);
    let core = core(srv)?;
    let peer = core.nodes().find(id).ok_or_else(|| CmdError::text(format!("ERR Unknown node {id}")))?;
    call.reply.len_of(core.count_failure_reports(&core.nodes()[peer], facts.now));
    Ok(())
}

fn caller_transport(srv: &Server, call: &Call<'_>) -> ClientTransport {
    srv.transport_of(&srv.clients[call.caller.client.index])
}

pub(super) fn nodes(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let facts = srv.cluster_facts();
    let client = Some(caller_transport(srv, call));
    call.reply.verbatim("txt", &core(srv)?.node_lines(&facts, None, client));
    Ok(())
}

pub(super) fn replicas(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client = Some(caller_transport(srv, call));
    let (facts, id) = (srv.cluster_facts(), node_of(call.arg(2), "Unknown node")?);
    let core = core(srv)?;
    let master = core.nodes().find(id).ok_or_else(|| CmdError::text(format!("ERR Unknown node {id}")))?;
    if !core.nodes()[master].is_master() {
        return Err(CmdError::Fixed("ERR The specified node is not a master"));
    }
    let replicas = Replicas::new(core.nodes());
    call.reply.array(replicas.of(master).len());
    for (peer, _) in replicas.of(master) {
        let mut line = Vec::new();
        core.write_node_line(&mut line, &facts, peer, [], client);
        call.reply.bulk(&line);
    }
    Ok(())
}

/// All replicas, sorted by master so that a shard needs no scan of the node table. The replicas of a master are sorted
/// by id, so that all nodes report the same order.
struct Replicas<'a>(Vec<(Peer, Peer, &'a Node)>);

impl<'a> Replicas<'a> {
    fn new(nodes: &'a Nodes) -> Replicas<'a> {
        let mut all: Vec<_> = nodes.iter().filter_map(|(peer, node)| Some((node.master?, peer, node))).collect();
        all.sort_unstable_by(|a, b| (a.0, &a.2.id).cmp(&(b.0, &b.2.id)));
        Replicas(all)
    }

    fn of(&self, master: Peer) -> impl ExactSizeIterator<Item = (Peer, &'a Node)> {
        let rest = &self.0[self.0.partition_point(|(own, ..)| *own < master)..];
        rest[..rest.partition_point(|(own, ..)| *own == master)].iter().map(|(_, peer, node)| (*peer, *node))
    }
}

pub(super) fn slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.cache_addrs_if_needed(call);
    let core = core(srv)?;
    let own_offset = core.advertised_offset(&srv.cluster_facts());
    let client = &srv.clients[call.caller.client.index];
    let (nodes, transport) = (core.nodes(), srv.transport_of(client));
    let replicas = Replicas::new(nodes);
    // A replica is listed if it has data and has not failed.
    let serves = |(peer, node): &(Peer, &Node)| {
        !node.has_failed() && (if *peer == MYSELF { own_offset } else { node.offset }) > 0
    };
    // A shard can have thousands of ranges, so its nodes are encoded once. `shards` has their count and their position.
    let (mut encoded, mut shards) = (ReplyBuf::new(call.reply.proto), BTreeMap::new());
    let ranges: Vec<_> = core.owners().ranges().collect();
    call.reply.array(ranges.len());
    for (first, last, owner) in ranges {
        let (count, position) = shards.entry(owner).or_insert_with(|| {
            let (start, mut count) = (encoded.len(), 0);
            for (_, node) in std::iter::once((owner, &nodes[owner])).chain(replicas.of(owner).filter(serves)) {
                write_endpoint(&mut encoded, &srv.config, node, address_for(core, node, client, transport));
                count += 1;
            }
            (count, start..encoded.len())
        });
        call.reply.array(2 + *count);
        call.reply.len_of(first.index());
        call.reply.len_of(last.index());
        call.reply.raw(&encoded.bytes()[position.clone()]);
    }
    Ok(())
}

/// Writes one node of a range in CLUSTER SLOTS.
fn write_endpoint(reply: &mut ReplyBuf, config: &Config, node: &Node, (host, port): (Host, u16)) {
    reply.array(4);
    match config.cluster_preferred_endpoint_type {
        ClusterEndpointType::Ip => reply.bulk(host.as_bytes()),
        ClusterEndpointType::Hostname => reply.bulk(preferred_endpoint(config, node, host.as_str()).as_bytes()),
        ClusterEndpointType::UnknownEndpoint => reply.null(),
    }
    reply.int(port.into());
    reply.bulk(node.id.as_bytes());
    write_network_metadata(reply, node, &host, config.cluster_preferred_endpoint_type);
}

/// Returns a node's address for a client. If this node has not learned its own IP address, it reports the one that the
/// client connected to.
fn address_for(core: &Cluster, node: &Node, client: &Client, transport: ClientTransport) -> (Host, u16) {
    let (host, port) = core.client_address(node, transport);
    let reached = (host.is_empty() && node.flags.has(Flags::MYSELF)).then(|| client.local_addr()).flatten();
    (reached.and_then(|address| Host::parse(address.ip().to_canonical().to_string().as_bytes())).unwrap_or(host), port)
}

/// Writes the node's IP address and host name, except the one that was already reported as its endpoint.
fn write_network_metadata(reply: &mut ReplyBuf, node: &Node, host: &Host, preferred: ClusterEndpointType) {
    let names = [
        ("ip", host.as_bytes(), preferred != ClusterEndpointType::Ip),
        ("hostname", &node.hostname, preferred != ClusterEndpointType::Hostname && !node.hostname.is_empty()),
    ];
    let others = names.iter().filter(|(_, _, is_included)| *is_included);
    reply.map(others.clone().count());
    for (what, name, _) in others {
        reply.bulk(what.as_bytes());
        reply.bulk(name);
    }
}

pub(super) fn shards(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.cache_addrs_if_needed(call);
    let facts = srv.cluster_facts();
    let core = core(srv)?;
    let client = &srv.clients[call.caller.client.index];
    let (nodes, slots) = (core.nodes(), core.owners().ranges_by_owner());
    let replicas = Replicas::new(nodes);
    let transport = srv.transport_of(client);
    let masters = nodes.iter().filter(|(_, node)| !node.flags.has(Flags::REPLICA));
    // List a failed master that has been replaced in the shard of its successor, not as a shard of its own.
    let successor = |node: &Node| {
        let is_replaced = node.slots == 0 && node.is_failing() && node.shard.is_some();
        Some(is_replaced.then(|| nodes.slot_owners().find(|(_, other)| other.shard == node.shard))??.0)
    };
    let (replaced, masters): (Vec<_>, Vec<_>) =
        masters.map(|(peer, node)| (peer, successor(node))).partition(|(_, successor)| successor.is_some());
    call.reply.array(masters.len());
    for (master, _) in masters {
        call.reply.map(2);
        call.reply.bulk(b"slots");
        let ranges = slots.of(master);
        call.reply.array(2 * ranges.len());
        for (first, last) in ranges {
            call.reply.len_of(first.index());
            call.reply.len_of(last.index());
        }
        call.reply.bulk(b"nodes");
        let mut members = vec![(master, &nodes[master])];
        members.extend(replicas.of(master));
        for (former, _) in replaced.iter().filter(|(_, successor)| *successor == Some(master)) {
            members.push((*former, &nodes[*former]));
            members.extend(replicas.of(*former));
        }
        call.reply.array(members.len());
        for (peer, node) in members {
            let offset = if peer == MYSELF { core.advertised_offset(&facts) } else { node.offset };
            let (host, port) = address_for(core, node, client, transport);
            let host = host.as_str();
            describe_member(call.reply, node, (host, &preferred_endpoint(&srv.config, node, host), port), offset);
        }
    }
    Ok(())
}

fn describe_member(reply: &mut ReplyBuf, node: &Node, (host, endpoint, port): (&str, &str, u16), offset: u64) {
    let health = match () {
        () if node.is_failing() => "fail",
        () if node.master.is_some() && offset == 0 => "loading",
        () => "online",
    };
    let text = |reply: &mut ReplyBuf, name: &str, value: &[u8]| {
        reply.bulk(name.as_bytes());
        reply.bulk(value);
    };
    reply.map(7 + usize::from(!node.hostname.is_empty()));
    text(reply, "id", node.id.as_bytes());
    reply.bulk(b"port");
    reply.int(port.into());
    text(reply, "ip", host.as_bytes());
    text(reply, "endpoint", endpoint.as_bytes());
    if !node.hostname.is_empty() {
        text(reply, "hostname", &node.hostname);
    }
    text(reply, "role", if node.is_master() { b"master" } else { b"replica" });
    reply.bulk(b"replication-offset");
    reply.int(i64::try_from(offset).unwrap_or(0));
    text(reply, "health", health.as_bytes());
}

pub(super) fn links(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let node = srv.cluster.as_ref().expect("the dispatcher checked for cluster mode");
    let links = node.described_links(&srv.links);
    call.reply.array(links.len());
    for link in links {
        call.reply.map(6);
        let texts = [("direction", link.direction.as_bytes()), ("node", link.node.as_bytes().as_slice())];
        for (name, value) in texts {
            call.reply.bulk(name.as_bytes());
            call.reply.bulk(value);
        }
        call.reply.bulk(b"create-time");
        call.reply.int(link.created.0);
        call.reply.bulk(b"events");
        call.reply.bulk(if link.unsent > 0 { b"rw" } else { b"r" });
        for name in ["send-buffer-allocated", "send-buffer-used"] {
            call.reply.bulk(name.as_bytes());
            call.reply.len_of(link.unsent);
        }
    }
    Ok(())
}
