//! SHUTDOWN FAILOVER and SHUTDOWN SAFE: a master hands its slots over to a replica before it exits.
//!
//! With writes paused, the master picks a replica that has acknowledged all writes, and sends it `CLUSTER FAILOVER
//! REPLICAID <id>` in the replication stream. That starts an ordinary manual failover, in which the master still votes.
//! A master that exits with its slots, because it may not wait or the failover did not finish, requests a forced
//! failover as the last command of the stream.
//!
//! Invariant: a forced failover is requested only when the exit is certain, so no write follows it. The replica acts
//! on the request only if the master does not answer a new ping (`Cluster::replace_exited_master`).
//!
//! Counterpart in Valkey: `clusterAutoFailoverOnShutdown`, which has only the forced failover.

use redstart_base::millis::Millis;
use redstart_coordination::cluster::manual_failover::{MAX_SILENCE_MS, TIMEOUT_MS};
use redstart_coordination::cluster::nodes::Flags as NodeFlags;
use redstart_coordination::cluster::{Cluster, MYSELF, NodeId, Peer};
use redstart_coordination::repl::master::PeerState;

use crate::Server;
use crate::exec::pause::PausePurpose;

/// How long the master waits for other replicas to catch up before it accepts one with `cluster-replica-no-failover`.
const PREFERENCE_MS: i64 = 1_000;
/// How long the former master keeps running to redirect its clients.
const REDIRECT_MS: i64 = 100;

/// The progress of the manual failover that a pending shutdown waits for.
#[derive(Clone, Copy, Debug)]
pub enum ShutdownFailover {
    /// The master waits for a replica to acknowledge all writes.
    Choosing { since: Millis },
    /// The master has asked `replica` to take over.
    Requested { at: Millis, replica: NodeId },
    /// A replica has taken over. The time for redirects starts only in a later event loop iteration, because this one
    /// writes nodes.conf, and once the cluster's own pauses have ended.
    TakenOver,
    /// The paused clients are being redirected to the new master.
    Done { at: Millis },
}

/// A replica that can be asked to take over.
struct Candidate {
    id: NodeId,
    ack_offset: u64,
    ack_time: Millis,
    /// False if the replica has `cluster-replica-no-failover`.
    is_preferred: bool,
}

/// Returns true if this server is a cluster master with slots, so that the cluster would be down after its exit.
pub fn owns_slots(srv: &Server) -> bool {
    srv.cluster.as_ref().is_some_and(|node| node.core.nodes().me().owns_slots())
}

/// Returns true if the target of a slot migration may own some of this master's slots by now. A replica that took over
/// would accept writes for those slots too.
fn is_handing_over_slots(srv: &Server) -> bool {
    srv.cluster.as_ref().is_some_and(|node| node.core.migrations.has_granted())
}

/// Returns the replicas that can take over, or the reason why there are none.
fn candidates(srv: &Server) -> Result<Vec<Candidate>, &'static str> {
    let nodes = srv.cluster.as_ref().map(|node| node.core.nodes()).ok_or("cluster mode is off")?;
    let mut found = Vec::new();
    for (replica, ..) in srv.replication.connected_replicas(&srv.clients).filter(|(peer, ..)| !peer.options.rdb_only) {
        // All replicas receive the request, and only those that have sent their node id understand it.
        let id = replica.options.node_id.ok_or("a replica runs Redis or Valkey, or is not a cluster node")?;
        let is_ready = |peer: &Peer| nodes[*peer].master == Some(MYSELF) && replica.state == PeerState::Online;
        if let Some(peer) = nodes.find(id).filter(is_ready) {
            let is_preferred = !nodes[peer].flags.has(NodeFlags::NO_FAILOVER);
            found.push(Candidate { id, ack_offset: replica.ack_offset, ack_time: replica.ack_time, is_preferred });
        }
    }
    if found.is_empty() { Err("no replica is online") } else { Ok(found) }
}

/// Returns false if a replica has exited, for example because the whole cluster is being stopped. A replica that takes
/// over closes its replication link, but keeps its cluster bus link.
fn is_connected(srv: &Server, replica: NodeId) -> bool {
    let Some(nodes) = srv.cluster.as_ref().map(|node| node.core.nodes()) else { return false };
    nodes.find(replica).is_some_and(|peer| Cluster::is_linked(&nodes[peer]))
        || candidates(srv).is_ok_and(|found| found.iter().any(|it| it.id == replica))
}

impl ShutdownFailover {
    /// Returns the first state, or `None` if this server has no slots or no replica that can take them.
    pub fn start(srv: &Server) -> Option<ShutdownFailover> {
        let is_possible = owns_slots(srv) && candidates(srv).is_ok();
        is_possible.then_some(ShutdownFailover::Choosing { since: srv.clock.steady() })
    }

    /// Returns the next state, or `None` if the shutdown need not wait any longer.
    pub fn advance(self, srv: &mut Server) -> Option<ShutdownFailover> {
        let now = srv.clock.steady();
        match self {
            ShutdownFailover::Done { at } => (now.since(at) < REDIRECT_MS).then_some(self),
            ShutdownFailover::TakenOver => {
                let is_paused =
                    [PausePurpose::Failover, PausePurpose::Majority].iter().any(|it| srv.pause.is_on_for(*it));
                Some(if is_paused { self } else { ShutdownFailover::Done { at: now } })
            }
            _ if !owns_slots(srv) => {
                log::info!("A replica has taken over this master's slots.");
                srv.unpause_clients(PausePurpose::Shutdown);
                Some(ShutdownFailover::TakenOver)
            }
            ShutdownFailover::Requested { replica, .. } if !is_connected(srv, replica) => {
                log::warn!("Replica {replica} has disconnected without taking over.");
                None
            }
            ShutdownFailover::Requested { at, .. } => (now.since(at) < TIMEOUT_MS).then_some(self),
            // Another manual failover is running, and its replica waits for exactly the current offset.
            ShutdownFailover::Choosing { .. } if srv.pause.is_on_for(PausePurpose::Failover) => Some(self),
            ShutdownFailover::Choosing { .. } if is_handing_over_slots(srv) => Some(self),
            ShutdownFailover::Choosing { since } => {
                let candidates = candidates(srv).ok()?;
                let accepts_any = now.since(since) > PREFERENCE_MS || !candidates.iter().any(|it| it.is_preferred);
                // Require a new ACK, because a replica that has stalled may have acknowledged the last write earlier.
                let offset = srv.replication.last_write_offset();
                let is_ready = |it: &&Candidate| it.ack_offset >= offset && it.ack_time >= since;
                let Some(chosen) = candidates.iter().filter(is_ready).find(|it| it.is_preferred || accepts_any) else {
                    return Some(self);
                };
                log::info!("Asking replica {} to take over before shutting down.", chosen.id);
                srv.feed_control_command(&[b"CLUSTER", b"FAILOVER", b"REPLICAID", chosen.id.as_bytes()]);
                Some(ShutdownFailover::Requested { at: now, replica: chosen.id })
            }
        }
    }
}

/// Asks the most up-to-date replica for a forced failover, if this exiting master still has slots. The replica reads
/// the request after all writes, so it takes over only if it has them all. `last_served` is when this master last read
/// from its replicas, before the final save.
pub fn force_at_exit(srv: &mut Server, last_served: Millis) {
    debug_assert!(srv.event_loop.exit.is_some(), "a write could follow the forced failover");
    if !owns_slots(srv) {
        return;
    }
    if is_handing_over_slots(srv) {
        log::warn!("Not asking a replica for a forced failover, because a slot migration is in its last step.");
        return;
    }
    let chosen = candidates(srv).and_then(|candidates| {
        let responsive = candidates.into_iter().filter(|it| last_served.since(it.ack_time) <= MAX_SILENCE_MS);
        responsive.max_by_key(|it| (it.ack_offset, it.is_preferred, it.ack_time)).ok_or("no replica responds")
    });
    let chosen = match chosen {
        Ok(chosen) => chosen,
        Err(reason) => {
            return log::warn!("Unable to find a replica to perform the auto failover on shutdown: {reason}.");
        }
    };
    log::info!("Asking replica {} for a forced failover, and exiting without waiting for it.", chosen.id);
    srv.feed_control_command(&[b"CLUSTER", b"FAILOVER", b"FORCE", b"REPLICAID", chosen.id.as_bytes()]);
}
