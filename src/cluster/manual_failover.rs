//! CLUSTER FAILOVER: a replica takes over from a master that lives, without loss.
//!
//! *Duty:* the replica asks its master to stop writing, waits until it has everything, and stands for election; the master
//! stops for a while. *Does not know:* elections. *Invariant:* an attempt ends after five seconds, and a master that has
//! stopped writes again at the latest after ten. *Counterpart in C Redis:* `clusterHandleManualFailover`,
//! `resetManualFailover`.
//!
//! ```text
//! replica  ManualFailover ──>          waits for offset N ─> VoteRequest (forced) ─> takes over
//! master            pauses writes ─> Ping (paused, offset N)                      ─> becomes a replica
//! ```

use super::core::{Action, Cluster, Facts, Level, To};
use super::empty_restart::REQUEST_MS;
use super::nodes::{MYSELF, Peer};
use super::wire::{Body, Message};
use crate::base::millis::Millis;

const PATIENCE_MS: i64 = 5_000;

/// How a replica takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// With the master's help.
    Agreed,
    /// FORCE: without it, for a master that does not answer.
    Forced,
    /// TAKEOVER: without asking anybody.
    Alone,
}

#[derive(Clone, Copy, Debug, Default)]
pub enum Handover {
    #[default]
    None,
    /// This replica waits for the offset at which its master has stopped, and then until it is there.
    Wanted { ends: Millis, offset: Option<u64> },
    /// It may stand for election.
    Ready { ends: Millis },
    /// This master has stopped for that replica.
    Granted { ends: Millis, to: Peer },
}

impl Handover {
    pub fn may_begin(&self) -> bool {
        matches!(self, Handover::Ready { .. })
    }

    /// It was ordered, and took too long.
    pub fn is_over(&self, now: Millis) -> bool {
        matches!(self, Handover::Ready { ends } if now >= *ends)
    }

    pub fn is_paused(&self) -> bool {
        matches!(self, Handover::Granted { .. })
    }

    /// The replica that hears at each tick how far the stream goes.
    pub fn follower(&self) -> Option<Peer> {
        if let Handover::Granted { to, .. } = self { Some(*to) } else { None }
    }
}

impl Cluster {
    pub fn fail_over(&mut self, facts: &Facts, manner: Manner) -> Result<(), &'static str> {
        let master = self.nodes.me().master.ok_or(if self.nodes.me().is_master() {
            "You should send CLUSTER FAILOVER to a replica"
        } else {
            "I'm a replica but my master is unknown to me"
        })?;
        let is_away = self.nodes[master].has_failed() || !Cluster::is_linked(&self.nodes[master]);
        if is_away && manner == Manner::Agreed {
            return Err("Master is down or failed, please use CLUSTER FAILOVER FORCE");
        }
        if manner != Manner::Alone && self.nodes[master].slots == 0 {
            return Err("The master has no slots, so no election can be held. Use CLUSTER FAILOVER TAKEOVER");
        }
        if manner != Manner::Alone && !self.may_reach_quorum(facts) {
            return Err("Too few voters are reachable to win an election. Use CLUSTER FAILOVER TAKEOVER");
        }
        if manner != Manner::Alone && self.older_voters_must_wait(facts) {
            return Err(
                "The voter set has just changed, and voters of an older release do not vote yet. Try again after \
                        cluster-node-timeout",
            );
        }
        self.forget_handover(facts);
        self.end_election();
        let ends = facts.now.plus(PATIENCE_MS);
        match manner {
            Manner::Agreed => {
                self.log(Level::Notice, "Manual failover user request accepted.");
                self.handover = Handover::Wanted { ends, offset: None };
                self.send(facts, To::Peers(vec![master]), Body::ManualFailover);
            }
            Manner::Forced => {
                self.log(Level::Notice, "Forced failover user request accepted.");
                self.force_failover(facts, ends);
            }
            Manner::Alone => {
                self.log(Level::Notice, "Taking over the master (user request).");
                self.current_epoch += 1;
                let epoch = self.current_epoch;
                self.record_takeover(facts);
                self.take_over(facts, epoch);
            }
        }
        Ok(())
    }

    fn force_failover(&mut self, facts: &Facts, ends: Millis) {
        self.handover = Handover::Ready { ends };
        if self.has_list() { self.stand_by_list(facts) } else { self.stand_for_election(facts) }
    }

    pub(super) fn on_handover_request(&mut self, facts: &Facts, from: Peer, message: &Message) {
        let is_from_empty_master =
            self.nodes.me().master == Some(from) && message.stamp.is_some_and(|stamp| stamp.is_released);
        if is_from_empty_master {
            if !self.handover.may_begin() {
                self.log(Level::Warning, "The master has restarted without its data. Starting a forced failover.");
                self.end_election();
            }
            return self.force_failover(facts, facts.now.plus(REQUEST_MS));
        }
        if !self.nodes.me().is_master() || self.nodes[from].master != Some(MYSELF) {
            return;
        }
        self.handover = Handover::Granted { ends: facts.now.plus(PATIENCE_MS), to: from };
        self.act(Action::PauseWrites { until: facts.now.plus(2 * PATIENCE_MS) });
        self.release_lease(facts);
        // Whoever has let this node write takes that back before he votes.
        if self.has_list() {
            for peer in self.linked(|node| self.voters.list.has(node.id)) {
                self.ping(facts, peer);
            }
        }
        let text = format!("Manual failover requested by replica {}.", self.nodes[from].shown());
        self.log(Level::Notice, text);
        // What was written until now is in the offset that the driver tells at the next tick.
    }

    /// The master has stopped at this offset.
    pub(super) fn note_pause(&mut self, sender: Peer, message: &Message) {
        if let Handover::Wanted { ends, offset: None } = self.handover
            && message.is_paused
            && self.nodes.me().master == Some(sender)
        {
            self.handover = Handover::Wanted { ends, offset: Some(message.offset) };
            let text = format!("Received replication offset for paused master manual failover: {}", message.offset);
            self.log(Level::Notice, text);
        }
    }

    pub(super) fn end_handover(&mut self, facts: &Facts) {
        match self.handover {
            Handover::None => {}
            Handover::Wanted { ends, .. } | Handover::Ready { ends } | Handover::Granted { ends, .. }
                if facts.now >= ends =>
            {
                self.log(Level::Warning, "Manual failover timed out.");
                self.forget_handover(facts);
            }
            // The offset of other data says nothing: this replica may have been given to its master a moment ago.
            Handover::Wanted { ends, offset: Some(offset) } if facts.is_in_sync && facts.offset >= offset => {
                self.log(Level::Notice, "All master replication stream processed, manual failover can start.");
                self.handover = Handover::Ready { ends };
            }
            _ => {}
        }
    }

    pub(super) fn forget_handover(&mut self, facts: &Facts) {
        if std::mem::take(&mut self.handover).is_paused() {
            self.request_lease(facts);
            self.act(Action::ResumeWrites);
        }
    }
}
