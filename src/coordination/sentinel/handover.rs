//! [`Handover`]: the part of SENTINEL FAILOVER in which a healthy master hands over its role with FAILOVER TO.
//!
//! Counterpart in C Redis: none.

use redstart_base::resp::reader::Element;

use super::core::{Facts, Level, Sentinel};
use super::failover::{Failover, Protocol, State};
use super::instance::{InstanceId, Key, Master, Role, Server};
use super::instance_link::{InstanceLink, PendingRequest};
use super::recency::seems_newer;

/// The time that a master has to reply to FAILOVER TO.
const REPLY_MS: i64 = 1_000;
/// After a master has stepped down for FAILOVER TO, how long the sentinel waits before it promotes the replica itself.
const TAKEOVER_MS: i64 = 500;
/// The maximum time for which the master pauses writes during SENTINEL FAILOVER.
const PAUSE_MAX_MS: i64 = 5_000;
pub(super) const REPLICAS_LAG: &str = "the master is healthy and no suitable replica is connected to it and has caught up, so writes \
                            would be lost. Try again, repair the replication link, or stop the master.";

/// `replid` is the master's replication id when the replica was selected.
#[derive(Clone, Debug)]
pub(super) enum Handover {
    Requested { replid: String },
    Accepted { replid: String },
}

impl Sentinel {
    /// Like `is_up`, but a recent INFO reply makes up for the Pub/Sub connection. A handover leaves that connection idle, so
    /// the sentinel may just be reopening it.
    fn is_answering(&self, facts: &Facts, server: &Server) -> bool {
        let Some(link) = self.instance_links.get(&server.instance_link) else { return false };
        let has_answered = server.info_at.is_some_and(|at| facts.now.since(at) <= REPLY_MS);
        link.is_up() || link.connected_at().is_some() && has_answered
    }

    /// Returns true if SENTINEL FAILOVER is replacing a master that still accepts writes.
    pub(super) fn replaces_healthy_master(&self, facts: &Facts, master: &Master) -> bool {
        let server = &master.server;
        let is_healthy = server.down_since.is_none() && server.role == Role::Master && self.is_answering(facts, server);
        is_healthy && !server.info.is_loading && master.failover.as_ref().is_some_and(|failover| failover.is_forced())
    }

    /// Returns true if promoting this replica could lose the writes of a healthy master, because the replica is not
    /// connected to it. Returns false if the master has restarted with less data than the replica.
    pub(super) fn would_lose_writes(&self, facts: &Facts, master: &Master, replica: &Server) -> bool {
        let is_disconnected = has_lost_link(replica) || self.follows_other_replica(master, replica);
        // A restart gives the master a new replication id. A replica that has synced with the current id has nothing
        // that the master lost, even if it has more keys.
        let has_synced = replica.info.synced_replid.as_ref() == Some(&master.server.info.replid);
        let has_lost_data = !has_synced && seems_newer(&replica.info, &master.server.info);
        self.replaces_healthy_master(facts, master) && is_disconnected && !has_lost_data
    }

    /// Returns true if a replica replicates from another one, as it does if it has missed the last failover.
    fn follows_other_replica(&self, master: &Master, replica: &Server) -> bool {
        let Some((host, port)) = replica.upstream() else { return false };
        let is_source =
            |it: &Server| it.info.role == Some(Role::Replica) && self.matches_address(host, *port, &it.address);
        master.replicas.values().any(|other| is_source(&other.server))
    }

    /// Returns true if a healthy master has accepted FAILOVER TO, but has never stepped down. A master that has stepped
    /// down and was refused by the replica has a new replication id.
    fn has_waited_for_lagging_replica(&self, facts: &Facts, master: &Master) -> bool {
        let has_waited = |it: &Failover| matches!(&it.protocol, Protocol::Handover(Handover::Accepted { replid }) if *replid == master.server.info.replid);
        self.replaces_healthy_master(facts, master) && master.failover.as_ref().is_some_and(has_waited)
    }

    /// Sends FAILOVER TO to a healthy master, asking it to hand over to this replica. Returns true if the request was
    /// sent.
    pub(super) fn request_handover(&mut self, facts: &Facts, key: Key, replica: Key) -> bool {
        let master = &self.masters[&key];
        let may_hand_over = |failover: &&Failover| {
            !matches!(failover.protocol, Protocol::Election(_)) && self.replaces_healthy_master(facts, master)
        };
        let Some(failover) = master.failover.as_ref().filter(may_hand_over) else {
            return false;
        };
        if has_lost_link(&master.replicas[&replica].server) {
            return false;
        }
        let (host, port) = self.announced_address(master, &master.replicas[&replica]);
        let (epoch, pause) = (failover.epoch, handover_ms(master).to_string());
        let args = ["FAILOVER", "TO", host, &port.to_string(), "TIMEOUT", &pause];
        let request = args.iter().map(|word| word.as_bytes().to_vec()).collect();
        let handover = Handover::Requested { replid: master.server.info.replid.clone() };
        let is_sent = self.send_request(InstanceId::Master(key), PendingRequest::HandOver { epoch }, request);
        if is_sent {
            self.update_failover(key, |failover| failover.protocol = Protocol::Handover(handover));
        }
        is_sent
    }

    pub(super) fn on_handover_reply(&mut self, facts: &Facts, instance: InstanceId, epoch: u64, reply: Element<'_>) {
        let key = instance.master();
        let master = self.masters.get_mut(&key);
        let failover = master.and_then(|master| master.failover.as_mut());
        let Some(failover) = failover.filter(|it| it.epoch == epoch && it.state == State::HandOver) else { return };
        let promoted = failover.promoted;
        if let Element::Error(text) = reply {
            if text.ends_with(b"already in progress.") {
                return self.abort_to_keep_writes(key, "the master is running another FAILOVER. Wait for its result.");
            }
            let text = format!(
                "The master rejected FAILOVER TO, so writes may be lost during this failover: {}",
                String::from_utf8_lossy(text)
            );
            self.log(Level::Warning, text);
            return self.skip_handover(facts, key);
        }
        if let Protocol::Handover(Handover::Requested { replid }) = &failover.protocol {
            failover.protocol = Protocol::Handover(Handover::Accepted { replid: replid.clone() });
        }
        self.enter_failover_state(facts, key, State::WaitPromotion);
        if let Some(promoted) = promoted {
            self.emit(Level::Notice, "+failover-state-wait-promotion", InstanceId::Replica(key, promoted), "");
        }
    }

    pub(super) fn abort_to_keep_writes(&mut self, key: Key, why: &str) {
        self.log(Level::Warning, format!("SENTINEL FAILOVER of '{}' is aborted: {why}", self.masters[&key].name));
        // There is no backoff, which would delay the automatic failover if the master now stops.
        self.emit(Level::Warning, "-failover-abort-no-good-slave", InstanceId::Master(key), "");
        self.abandon_failover(key);
    }

    /// Returns to the selection of a replica, now by an election, if a direct promotion would end the guarantee of
    /// `min-replicas-to-ack`. Returns false if it would not, or if the failover has already tried an election.
    pub(super) fn elect_instead_of_handover(&mut self, facts: &Facts, key: Key) -> bool {
        let master = self.masters.get_mut(&key).expect("master exists");
        let is_ack_group = master.is_ack_group();
        let Some(failover) =
            master.failover.as_mut().filter(|it| is_ack_group && !matches!(it.protocol, Protocol::Election(_)))
        else {
            return false;
        };
        (failover.protocol, failover.promoted) = (Protocol::Election(None), None);
        failover.started = facts.now;
        failover.enter(State::SelectReplica, facts.now);
        true
    }

    /// Promotes the selected replica directly, as the fallback when FAILOVER TO is not possible. Pauses the master's
    /// writes first. Aborts instead if the replica is known to lack writes of a healthy master.
    fn skip_handover(&mut self, facts: &Facts, key: Key) {
        if self.elect_instead_of_handover(facts, key) {
            return;
        }
        let master = &self.masters[&key];
        let selected = master.failover.as_ref().and_then(|failover| master.replicas.get(&failover.promoted?));
        let is_disconnected = selected.is_some_and(|it| self.would_lose_writes(facts, master, &it.server));
        if is_disconnected || self.has_waited_for_lagging_replica(facts, master) {
            return self.abort_to_keep_writes(key, REPLICAS_LAG);
        }
        let ms = handover_ms(master).to_string().into_bytes();
        self.send_request(
            InstanceId::Master(key),
            PendingRequest::Ignored,
            vec![b"CLIENT".to_vec(), b"PAUSE".to_vec(), ms, b"WRITE".to_vec()],
        );
        self.update_failover(key, |failover| failover.protocol = Protocol::Direct);
        self.enter_failover_state(facts, key, State::SendReplicaofNoOne);
        self.advance_failover(facts, key);
    }

    pub(super) fn wait_for_handover_reply(&mut self, facts: &Facts, key: Key, failover: &Failover) {
        if facts.now.since(failover.since) > REPLY_MS || !self.is_answering(facts, &self.masters[&key].server) {
            self.log(Level::Warning, "The master has not replied to FAILOVER TO. Continuing without it.");
            self.skip_handover(facts, key);
        }
    }

    /// Ends an accepted handover that has failed. Returns false if it may still succeed.
    pub(super) fn end_failed_handover(&mut self, facts: &Facts, key: Key, failover: &Failover, replid: &str) -> bool {
        let (master, waited) = (&self.masters[&key], facts.now.since(failover.since));
        // FAILOVER TO can stall after the master has sent all its writes and stepped down, for example if the master
        // cannot authenticate to the replica.
        let is_stuck = master.server.role == Role::Replica && facts.now.since(master.server.role_since) > TAKEOVER_MS;
        // A lost connection alone does not show that the master has stopped. A failed reconnection does.
        let cannot_reconnect = |link: &InstanceLink| link.commands.is_none() && link.tried_at >= Some(failover.since);
        let has_stopped = self.instance_links.get(&master.server.instance_link).is_some_and(cannot_reconnect);
        let has_restarted = master.server.role == Role::Master && master.server.info.replid != replid;
        let is_late = waited > handover_ms(master) + REPLY_MS || has_stopped || has_restarted;
        if is_stuck || is_late {
            self.log(Level::Notice, "The master has not completed the handover (FAILOVER TO).");
            self.send_request(
                InstanceId::Master(key),
                PendingRequest::Ignored,
                vec![b"FAILOVER".to_vec(), b"ABORT".to_vec()],
            );
            self.skip_handover(facts, key);
        }
        is_stuck || is_late
    }
}

fn has_lost_link(replica: &Server) -> bool {
    replica.info.role == Some(Role::Replica) && !replica.info.is_link_up
}

/// Returns how long the master may pause writes while the replica catches up. The pause is short enough that other
/// sentinels do not flag the master as down.
fn handover_ms(master: &Master) -> i64 {
    (master.config.down_after / 2).clamp(1, PAUSE_MAX_MS)
}
