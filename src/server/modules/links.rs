//! Handles the messages of other nodes' modules, and the work that follows from them.
//!
//! Invariants: everything here runs between execution units, so no answer shows part of a transaction or script.
//! Requests are answered in time slices, between which the node serves the cluster bus and its clients.

use redstart_base::resp::{Argv, ReplyBuf};
use redstart_coordination::cluster::NodeId;
use redstart_modules::shards::ShardCall;
use redstart_modules::state::State;
use redstart_os::sys::clock::monotonic_ns;
use redstart_store::call::{Args, DbId, Effects};

use super::coordinator::OVERLOADED;
use super::messages::{Message, PING_ID, Reply};
use super::shard::{self, QueuedRequest};
use super::{coordination, run_internally};
use crate::Server;
use crate::runtime::links::{Event, LinkId};

/// The time between two periodic notices. Each goes to the next master in turn.
const NOTICE_INTERVAL_US: u64 = 250_000;
/// The length of a time slice. It ends with the step that exceeds this time.
const SLICE_NS: u64 = 1_000_000;
/// The most requests in the queue. It bounds the memory that other nodes can use here.
const MAX_QUEUED: usize = 16_384;

pub(crate) fn on_link_event(srv: &mut Server, link: LinkId, event: Event) {
    let peer = srv.coordinator.peers.on_event(link);
    if matches!(event, Event::Up | Event::Input(_)) && read_messages(srv, link, peer) {
        return;
    }
    srv.replication.group.drop_answers_to(link);
    let Some((coordinator, mut network)) = coordination(srv) else { return };
    coordinator.logins.remove(link);
    coordinator.queue.retain(|queued| queued.link != Some(link));
    if let Some(node) = peer {
        coordinator.peers.remove(node);
        coordinator.on_link_lost(&mut network, node);
    }
}

fn reply_frame(id: u64, reply: Reply) -> Vec<u8> {
    let too_large = || Message::Reply(id, Reply::Failed(b"ERR the answer of a master is too large".to_vec()));
    Message::Reply(id, reply).to_frame().or_else(|| too_large().to_frame()).unwrap_or_default()
}

/// Handles the complete messages that a link has received. `peer` is the node to which this node has opened it. Returns
/// false if it has closed the link.
fn read_messages(srv: &mut Server, link: LinkId, peer: Option<NodeId>) -> bool {
    loop {
        let message = match Message::frame_len(srv.links.input(link)) {
            Ok(None) => return true,
            // Any host can open a link, and must not make this node reserve memory by announcing a length.
            Ok(Some(len)) if peer.is_none() && srv.links.input(link).len() < len => return true,
            Ok(Some(len)) => {
                let Some(frame) = srv.links.take_message(link, len) else { return true };
                Message::from_frame(frame)
            }
            Err(_) => None,
        };
        let Some(message) = message else {
            log::warn!("Invalid search or time series message from another node. Closing the connection.");
            srv.links.close(&mut srv.net, link);
            return false;
        };
        let Some((coordinator, mut network)) = coordination(srv) else { return true };
        match message {
            Message::Request(id, request) => {
                coordinator.logins.record(&network, link, &request);
                if id == PING_ID {
                    let pong = Reply::Done { answer: None, referrals: Vec::new() };
                    network.links.send_batched(link, &reply_frame(id, pong));
                } else if let Err(error) = coordinator.logins.authenticate(&network, Some(link), &request) {
                    network.links.send(link, &reply_frame(id, error.into()));
                } else if coordinator.queue.len() >= MAX_QUEUED {
                    network.links.send(link, &reply_frame(id, OVERLOADED.into()));
                } else {
                    coordinator.queue.push_back(QueuedRequest {
                        link: Some(link),
                        id,
                        request,
                        since_us: network.now_us,
                    });
                }
            }
            Message::Cancel(id) => coordinator.queue.retain(|queued| (queued.link, queued.id) != (Some(link), id)),
            Message::Reply(id, reply) => {
                if peer.is_some_and(|node| coordinator.awaits(id, node)) {
                    coordinator.on_reply(&mut network, id, reply);
                }
            }
            Message::Notice(sender, bytes) => {
                if coordinator.logins.accepts_notice(&network, link, sender) {
                    on_notice(srv, sender, bytes);
                } else {
                    // The sender logs in on a master without slots only after that master has logged in there.
                    _ = coordinator.peers.link_to(&mut network, sender);
                }
            }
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

/// Answers queued requests for one time slice, and continues the commands whose round has ended for another.
#[cold]
pub(crate) fn continue_commands(srv: &mut Server) {
    let end_ns = monotonic_ns() + SLICE_NS;
    while let Some(queued) = srv.coordinator.queue.pop_front() {
        let QueuedRequest { link, id, .. } = queued;
        let reply = shard::serve(srv, queued).unwrap_or_else(Reply::from);
        if let Some(link) = link {
            srv.replication.send_answer(&mut srv.links, link, reply_frame(id, reply), srv.clock.steady());
        } else if let Some((coordinator, mut network)) = coordination(srv) {
            coordinator.on_reply(&mut network, id, reply);
        }
        if monotonic_ns() >= end_ns {
            break;
        }
    }
    let has_closed = |client| srv.clients.find(client).is_none_or(|client| client.has_deferred_eof());
    srv.coordinator.admit(srv.clock.mono_us(), has_closed);
    let end_ns = monotonic_ns() + SLICE_NS;
    while let Some(client) = srv.coordinator.ready.pop_front() {
        if srv.clients.find(client).is_some_and(|client| client.waits_for_nodes()) {
            srv.rerun_blocked(client, b"");
        } else if let Some((coordinator, mut network)) = coordination(srv) {
            coordinator.finish(&mut network, client);
        }
        if monotonic_ns() >= end_ns {
            break;
        }
    }
}

/// Forgets what is no longer needed, checks the links, and sends the periodic notice if it is due.
pub(super) fn cron(srv: &mut Server) {
    let Some(nodes) = srv.cluster.as_ref().map(|node| node.core.nodes()).filter(|_| srv.between_units().is_some())
    else {
        return;
    };
    let (me, is_master, has_slots) = (nodes.me().id, nodes.me().is_master(), nodes.me().owns_slots());
    let is_new = nodes.len() == 1 && !has_slots;
    let mut abandoned: Vec<_> = srv.coordinator.clients().collect();
    abandoned.retain(|client| !srv.clients.find(*client).is_some_and(|client| client.waits_for_nodes()));
    if is_new && !srv.pause.freezes_dataset() {
        let mut fx = Effects { mask: srv.exec.effect_mask, ..Effects::default() };
        srv.subscribers.modules.leave_cluster(&mut fx);
        srv.drain_server_side(&mut fx);
    }
    let is_due = is_master && srv.clock.mono_us() >= srv.coordinator.next_notice_us;
    let notice = is_due.then(|| srv.subscribers.modules.notice(has_slots)).flatten();
    let expects_queries = srv.subscribers.modules.needs_changes();
    let Some((coordinator, mut network)) = coordination(srv) else { return };
    for client in abandoned {
        coordinator.finish(&mut network, client);
    }
    if expects_queries {
        // A link that is opened during a change of the password could not log in.
        for node in network.cluster.query_peers() {
            _ = coordinator.peers.link_to(&mut network, node.id);
        }
    }
    for node in coordinator.peers.check_links(&mut network, &coordinator.logins) {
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
