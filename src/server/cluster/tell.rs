//! What a node tells of its cluster: CLUSTER INFO, NODES, SLOTS, SHARDS, LINKS and the like.
//!
//! *Duty:* answers in the forms that clients and tools read. *Does not know:* how things came to be so.
//! *Invariant:* CLUSTER INFO has numbers and single words only: tools split its lines at each colon.
//! *Counterpart in C Redis:* `clusterReplyMultiBulkSlots`, `clusterReplyShards`, `addReplyClusterLinksDescription`.

use std::fmt::Write;

use super::commands::{core, node_of};
use crate::call::{Call, CmdError, CmdResult};
use crate::cluster::nodes::Nodes;
use crate::cluster::wire::Kind;
use crate::cluster::{Flags, MYSELF, Node, Peer, SLOTS, SlotSet};
use crate::config::ClusterEndpointType;
use crate::resp::ReplyBuf;
use crate::server::Server;
use crate::server::client::Client;

pub(super) fn info(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.verbatim("txt", srv.cluster_info().as_bytes());
    Ok(())
}

impl Server {
    pub fn cluster_info(&self) -> String {
        let Some(node) = &self.cluster else { return String::new() };
        let (core, nodes) = (&node.core, node.core.nodes());
        let sum = |is_meant: &dyn Fn(&Node) -> bool| -> u32 {
            nodes.voters().filter(|(_, node)| is_meant(node)).map(|(_, node)| node.slots).sum()
        };
        let assigned = SLOTS - core.owners().unowned();
        let (failed, silent) = (sum(&Node::has_failed), sum(&|node| node.is_silent() && !node.has_failed()));
        let own = nodes[core.shard_master()].config_epoch;
        let mut text = String::new();
        let mut line = |name: &str, value: u64| {
            let _ = write!(text, "{name}:{value}\r\n");
        };
        line("cluster_slots_assigned", assigned as u64);
        line("cluster_slots_ok", assigned as u64 - u64::from(failed) - u64::from(silent));
        line("cluster_slots_pfail", silent.into());
        line("cluster_slots_fail", failed.into());
        line("cluster_known_nodes", nodes.len() as u64);
        line("cluster_size", nodes.voters().count() as u64);
        line("cluster_current_epoch", core.current_epoch());
        line("cluster_my_epoch", own);
        for (counts, direction) in [(&node.sent, "sent"), (&node.received, "received")] {
            for (kind, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                line(&format!("cluster_stats_messages_{}_{direction}", Kind::name(kind)), *count);
            }
            line(&format!("cluster_stats_messages_{direction}"), counts.iter().sum());
        }
        line("total_cluster_links_buffer_limit_exceeded", node.over_limit);
        let (voters, quorum, reachable) = self.counted_voters();
        line("cluster_voters", voters as u64);
        line("cluster_quorum", quorum as u64);
        line("cluster_voters_reachable", reachable as u64);
        line("cluster_failover_possible", u64::from(core.may_fail_over()));
        // As clients find it: see `route`.
        let is_ok = core.state().is_ok && !node.waits_for_disk;
        format!("cluster_state:{}\r\n{text}", if is_ok { "ok" } else { "fail" })
    }
}

pub(super) fn failure_reports(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (facts, id) = (srv.cluster_facts(), node_of(call.arg(2), "Unknown node")?);
    let core = core(srv)?;
    let peer = core.nodes().find(id).ok_or_else(|| CmdError::text(format!("ERR Unknown node {id}")))?;
    call.reply.len_of(core.reports_about(&core.nodes()[peer], facts.now));
    Ok(())
}

/// Whether a client is to be told the ports for TLS.
fn speaks_tls(srv: &Server, call: &Call<'_>) -> bool {
    srv.clients[call.caller.client.slot as usize].stream.is_tls()
}

pub(super) fn nodes(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let facts = srv.cluster_facts();
    let speaks_tls = speaks_tls(srv, call);
    call.reply.verbatim("txt", core(srv)?.nodes_text(&facts, false, speaks_tls).as_bytes());
    Ok(())
}

pub(super) fn replicas(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let speaks_tls = speaks_tls(srv, call);
    let (facts, id) = (srv.cluster_facts(), node_of(call.arg(2), "Unknown node")?);
    let core = core(srv)?;
    let master = core.nodes().find(id).ok_or_else(|| CmdError::text(format!("ERR Unknown node {id}")))?;
    if !core.nodes()[master].is_master() {
        return Err(CmdError::Fixed("ERR The specified node is not a master"));
    }
    let none = SlotSet::default();
    let replicas = replicas_in_order(core.nodes(), master);
    let lines: Vec<String> = replicas.iter().map(|(peer, _)| core.describe(&facts, *peer, &none, speaks_tls)).collect();
    call.reply.array(lines.len());
    lines.iter().for_each(|line| call.reply.bulk(line.as_bytes()));
    Ok(())
}

/// The replicas of a master in the order of their names, which is the same at all nodes.
fn replicas_in_order(nodes: &Nodes, master: Peer) -> Vec<(Peer, &Node)> {
    let mut replicas: Vec<(Peer, &Node)> = nodes.replicas_of(master).collect();
    replicas.sort_unstable_by_key(|(_, node)| node.id);
    replicas
}

/// A master and those of its replicas that work and have data.
fn shard_of(nodes: &Nodes, master: Peer, own_offset: u64) -> Vec<Peer> {
    let offset = |peer: Peer, node: &Node| if peer == MYSELF { own_offset } else { node.offset };
    let serves = |(peer, node): &(Peer, &Node)| !node.has_failed() && offset(*peer, node) > 0;
    let replicas = replicas_in_order(nodes, master).into_iter().filter(serves).map(|(peer, _)| peer);
    std::iter::once(master).chain(replicas).collect()
}

pub(super) fn slots(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let facts = srv.cluster_facts();
    let core = core(srv)?;
    let offset = core.told_offset(&facts);
    let client = &srv.clients[call.caller.client.slot as usize];
    let ranges: Vec<_> = core.owners().ranges().collect();
    call.reply.array(ranges.len());
    for (first, last, owner) in ranges {
        let shard = shard_of(core.nodes(), owner, offset);
        call.reply.array(2 + shard.len());
        call.reply.len_of(first.index());
        call.reply.len_of(last.index());
        for peer in shard {
            let node = &core.nodes()[peer];
            call.reply.array(4);
            let host = host_for(node, client);
            match srv.config.cluster_preferred_endpoint_type {
                ClusterEndpointType::Ip => call.reply.bulk(host.as_bytes()),
                ClusterEndpointType::Hostname => call.reply.bulk(srv.endpoint(node).as_bytes()),
                ClusterEndpointType::UnknownEndpoint => call.reply.null(),
            }
            call.reply.int(node.address.port_for(client.stream.is_tls()).into());
            call.reply.bulk(node.id.as_bytes());
            other_names(call.reply, node, &host, srv.config.cluster_preferred_endpoint_type);
        }
    }
    Ok(())
}

/// Where a node is. One that nobody has told where it is itself tells its clients what they have reached.
fn host_for(node: &Node, client: &Client) -> String {
    let reached = client.stream.local().filter(|_| node.address.host.is_empty() && node.flags.has(Flags::MYSELF));
    match reached {
        Some(address) => address.ip().to_canonical().to_string(),
        None => node.address.host.to_string(),
    }
}

/// What a node is called beside the endpoint that was told.
fn other_names(reply: &mut ReplyBuf, node: &Node, host: &str, told: ClusterEndpointType) {
    let names = [
        ("ip", host.as_bytes(), told != ClusterEndpointType::Ip),
        ("hostname", &node.hostname, told != ClusterEndpointType::Hostname && !node.hostname.is_empty()),
    ];
    let others: Vec<_> = names.iter().filter(|(_, _, is_told)| *is_told).collect();
    reply.map(others.len());
    for (what, name, _) in others {
        reply.bulk(what.as_bytes());
        reply.bulk(name);
    }
}

pub(super) fn shards(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let facts = srv.cluster_facts();
    let core = core(srv)?;
    let client = &srv.clients[call.caller.client.slot as usize];
    let (nodes, slots) = (core.nodes(), core.slots_by_owner());
    let masters: Vec<Peer> =
        nodes.iter().filter(|(_, node)| !node.flags.has(Flags::REPLICA)).map(|(peer, _)| peer).collect();
    call.reply.array(masters.len());
    for master in masters {
        call.reply.map(2);
        call.reply.bulk(b"slots");
        let ranges = slots.get(&master).map(SlotSet::ranges).unwrap_or_default();
        call.reply.array(2 * ranges.len());
        for (first, last) in ranges {
            call.reply.len_of(first.index());
            call.reply.len_of(last.index());
        }
        call.reply.bulk(b"nodes");
        let mut members = vec![(master, &nodes[master])];
        members.extend(replicas_in_order(nodes, master));
        call.reply.array(members.len());
        for (peer, node) in members {
            let offset = if peer == MYSELF { core.told_offset(&facts) } else { node.offset };
            let host = host_for(node, client);
            let endpoint = match srv.config.cluster_preferred_endpoint_type {
                ClusterEndpointType::Ip => host.clone(),
                _ => srv.endpoint(node),
            };
            describe_member(call.reply, node, (&host, &endpoint), offset, client.stream.is_tls());
        }
    }
    Ok(())
}

fn describe_member(reply: &mut ReplyBuf, node: &Node, (host, endpoint): (&str, &str), offset: u64, speaks_tls: bool) {
    let health = match () {
        () if node.is_silent() => "fail",
        () if node.master.is_some() && offset == 0 => "loading",
        () => "online",
    };
    let (port, role) =
        (node.address.port_for(speaks_tls).to_string(), if node.is_master() { "master" } else { "replica" });
    let offset = offset.to_string();
    let hostname = (!node.hostname.is_empty()).then_some(("hostname", node.hostname.as_slice()));
    let all = [
        Some(("id", node.id.as_bytes().as_slice())),
        Some(("port", port.as_bytes())),
        Some(("ip", host.as_bytes())),
        Some(("endpoint", endpoint.as_bytes())),
        hostname,
        Some(("role", role.as_bytes())),
        Some(("replication-offset", offset.as_bytes())),
        Some(("health", health.as_bytes())),
    ];
    let lines: Vec<(&str, &[u8])> = all.into_iter().flatten().collect();
    reply.map(lines.len());
    for (name, value) in lines {
        reply.bulk(name.as_bytes());
        match name {
            "port" | "replication-offset" => reply.int(crate::base::num::parse_i64(value).unwrap_or(0)),
            _ => reply.bulk(value),
        }
    }
}

pub(super) fn links(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let facts = srv.cluster_facts();
    let node = srv.cluster.as_ref().expect("the command was let through");
    let links = node.described_links(&srv.links);
    call.reply.array(links.len());
    for link in links {
        call.reply.map(6);
        let age = facts.now.since(link.since).max(0);
        let created = facts.wall.plus(-age).0;
        let texts = [("direction", link.direction.as_bytes()), ("node", link.node.as_bytes().as_slice())];
        for (name, value) in texts {
            call.reply.bulk(name.as_bytes());
            call.reply.bulk(value);
        }
        call.reply.bulk(b"create-time");
        call.reply.int(created);
        call.reply.bulk(b"events");
        call.reply.bulk(if link.unsent > 0 { b"rw" } else { b"r" });
        for name in ["send-buffer-allocated", "send-buffer-used"] {
            call.reply.bulk(name.as_bytes());
            call.reply.len_of(link.unsent);
        }
    }
    Ok(())
}
