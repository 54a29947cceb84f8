//! Handles the messages of other nodes' modules, and the work that follows from them.
//!
//! Invariants: everything here runs between execution units, so no answer shows part of a transaction or script.

use super::messages::{Message, Reply};
use super::shard::{self, Sender};
use super::{coordination, run_internally};
use crate::call::{Args, DbId, Effects};
use crate::cluster::NodeId;
use crate::modules::shards::ShardCall;
use crate::modules::state::State;
use crate::resp::{Argv, ReplyBuf};
use crate::server::Server;
use crate::server::runtime::links::{Event, LinkId};

/// The time between two periodic notices. Each goes to the next master in turn.
const NOTICE_INTERVAL_US: u64 = 250_000;

pub(in crate::server) fn on_link_event(srv: &mut Server, link: LinkId, event: Event) {
    let is_open = matches!(event, Event::Up | Event::Input(_)) && read_messages(srv, link);
    if !is_open {
        srv.replication.group.drop_answers_to(link);
    }
    if let Some((coordinator, mut network)) = coordination(srv).filter(|_| !is_open)
        && let Some(node) = coordinator.peers.node_of(link)
    {
        coordinator.peers.remove(node);
        coordinator.on_link_lost(&mut network, node);
    }
}

/// Handles the complete messages that a link has received. Returns false if it has closed the link.
fn read_messages(srv: &mut Server, link: LinkId) -> bool {
    loop {
        let message = match Message::from_frame(srv.links.input(link)) {
            Ok(None) => return true,
            Ok(Some((message, len))) => {
                srv.links.take(link, len);
                message
            }
            Err(_) => {
                log::warn!("Invalid search or time series message from another node. Closing the connection.");
                srv.links.close(&mut srv.net, link);
                return false;
            }
        };
        match message {
            Message::Request(id, request) => {
                let is_loopback = srv.links.ends(link).is_some_and(|(remote, _)| remote.is_loopback());
                let sender = if is_loopback { Sender::Loopback } else { Sender::OtherHost };
                let reply = shard::serve(srv, *request, sender).unwrap_or_else(Reply::from);
                let too_large =
                    || Message::Reply(id, Reply::Failed(b"ERR the answer of a master is too large".to_vec()));
                let frame = Message::Reply(id, reply).to_frame().or_else(|| too_large().to_frame());
                srv.replication.send_answer(&mut srv.links, link, frame.unwrap_or_default(), srv.clock.steady());
            }
            Message::Reply(id, reply) => {
                if let Some((coordinator, mut network)) = coordination(srv)
                    && coordinator.peers.node_of(link).is_some_and(|node| coordinator.awaits(id, node))
                {
                    coordinator.on_reply(&mut network, id, reply);
                }
            }
            Message::Notice(sender, bytes) => on_notice(srv, sender, bytes),
        }
    }
}

/// Passes a notice to the modules. A node that cannot act on it now ignores it, because notices are repeated.
fn on_notice(srv: &mut Server, sender: NodeId, bytes: Vec<u8>) {
    let Some(cluster) = srv.cluster.as_ref().map(|node| &node.core) else { return };
    if cluster.nodes().find(sender).is_none() || !cluster.is_settled_master() || srv.pause.freezes_dataset() {
        return;
    }
    let (me, mut shard) = (cluster.nodes().me().id, ShardCall { step: bytes, ..ShardCall::default() });
    let no_arguments = Argv::new();
    let no_command = (Args::of(&no_arguments), DbId(0));
    if let Err(error) = run_internally(srv, State::ON_NOTICE, no_command, None, &mut shard, &mut ReplyBuf::default()) {
        log::warn!("Applying the search definitions of node {sender} failed: {}", error.message().escape_ascii());
    } else if let Some((coordinator, mut network)) = coordination(srv).filter(|_| !shard.answer.is_empty()) {
        _ = coordinator.peers.send(&mut network, sender, &Message::Notice(me, shard.answer));
    }
}

/// Answers the requests that this node has sent to itself, and continues the commands whose round has ended.
#[cold]
pub(in crate::server) fn continue_commands(srv: &mut Server) {
    for (id, request) in std::mem::take(&mut srv.coordinator.own_requests) {
        if srv.coordinator.awaits(id, request.receiver) {
            let reply = shard::serve(srv, *request, Sender::ThisNode).unwrap_or_else(Reply::from);
            let Some((coordinator, mut network)) = coordination(srv) else { return };
            coordinator.on_reply(&mut network, id, reply);
        }
    }
    for client in std::mem::take(&mut srv.coordinator.ready) {
        if srv.clients.find(client).is_some_and(|client| client.waits_for_nodes()) {
            srv.rerun_blocked(client, b"");
        }
    }
}

/// Forgets what is no longer needed, and sends the periodic notice if it is due.
pub(super) fn cron(srv: &mut Server) {
    let Some(nodes) = srv.cluster.as_ref().map(|node| node.core.nodes()).filter(|_| srv.between_units().is_some())
    else {
        return;
    };
    let (me, is_master, has_slots) = (nodes.me().id, nodes.me().is_master(), nodes.me().owns_slots());
    let is_new = nodes.len() == 1 && !has_slots;
    srv.coordinator.retain(|client| srv.clients.find(client).is_some_and(|client| client.waits_for_nodes()));
    if is_new && !srv.pause.freezes_dataset() {
        let mut fx = Effects { mask: srv.exec.effect_mask, ..Effects::default() };
        srv.subscribers.modules.leave_cluster(&mut fx);
        srv.drain_server_side(&mut fx);
    }
    let is_due = is_master && srv.clock.mono_us() >= srv.coordinator.next_notice_us;
    let notice = is_due.then(|| srv.subscribers.modules.notice(has_slots)).flatten();
    let Some((coordinator, mut network)) = coordination(srv) else { return };
    for node in coordinator.peers.close_failing(&mut network) {
        coordinator.on_link_lost(&mut network, node);
    }
    let Some(notice) = notice else { return };
    let peers = || network.cluster.query_peers().map(|node| node.id);
    coordinator.last_notified =
        peers().filter(|id| Some(*id) > coordinator.last_notified).min().or_else(|| peers().min());
    coordinator.next_notice_us = network.now_us + NOTICE_INTERVAL_US;
    if let Some(node) = coordinator.last_notified {
        _ = coordinator.peers.send(&mut network, node, &Message::Notice(me, notice));
    }
}
