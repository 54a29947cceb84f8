//! [`Leader`]: the master's part in an acknowledgement group.
//!
//! Computes the committed offset, up to which a write quorum has the replication stream, and changes the membership as
//! replicas come and go.
//!
//! Invariants: a replica's ACKs count only from a marker of this term that names its session. The membership changes
//! only after the marker of the previous change, or the first marker of the term, has been committed.

use super::{MemberSet, Membership, NodeId, Record};
use crate::base::millis::Millis;

/// A replica sends an ACK every second. It counts as absent after this much silence.
const ABSENT_MS: i64 = 3_000;
/// The interval at which the master compares the membership with the connected replicas.
const REVIEW_MS: i64 = 100;

/// An online replica that has sent a `Hello`.
#[derive(Clone, Copy, Debug)]
pub struct Follower {
    pub id: NodeId,
    pub session: u64,
    pub is_eligible: bool,
    pub acked: u64,
    /// The time since the replica's last ACK.
    pub silent_ms: i64,
}

/// The state of the master and its replicas.
#[derive(Clone, Copy, Debug)]
pub struct LeaderFacts<'a> {
    pub now: Millis,
    /// The value of `min-replicas-to-ack`.
    pub acks: usize,
    pub followers: &'a [Follower],
}

#[derive(Debug)]
pub(super) struct Leader {
    pub committed: u64,
    /// For each session, the offset at the end of the first marker that named it.
    greetings: Vec<(u64, u64)>,
    /// The offset at the end of the marker that must be committed before the membership changes again.
    pub membership_end: Option<u64>,
    /// The offset at the end of the first marker of this term with the current attachment.
    pub attachment_end: Option<u64>,
    next_review: Option<Millis>,
}

impl Leader {
    pub fn new(committed: u64) -> Leader {
        Leader { committed, greetings: Vec::new(), membership_end: None, attachment_end: None, next_review: None }
    }

    fn greeting_end(&self, follower: &Follower) -> Option<u64> {
        self.greetings.iter().find(|(session, _)| *session == follower.session).map(|(_, end)| *end)
    }

    fn has_joined(&self, follower: &Follower) -> bool {
        self.greeting_end(follower).is_some_and(|end| follower.acked >= end)
    }

    pub fn has_new_follower(&self, followers: &[Follower]) -> bool {
        followers.iter().any(|follower| self.greeting_end(follower).is_none())
    }

    /// Records a marker that ends at the offset `end` and names the sessions of `followers`.
    pub fn on_marker(&mut self, followers: &[Follower], end: u64) {
        let greeting = |follower: &Follower| (follower.session, self.greeting_end(follower).unwrap_or(end));
        self.greetings = followers.iter().map(greeting).collect();
        self.membership_end.get_or_insert(end);
        self.attachment_end.get_or_insert(end);
    }

    /// Raises the committed offset to the highest one that a write quorum has acknowledged.
    pub fn commit(&mut self, record: &Record, followers: &[Follower]) {
        for offset in followers.iter().map(|follower| follower.acked) {
            let has_offset = |id: NodeId| {
                id == record.id || followers.iter().any(|it| it.id == id && it.acked >= offset && self.has_joined(it))
            };
            if offset > self.committed && record.membership.has_write_quorum(has_offset) {
                self.committed = offset;
            }
        }
    }

    /// Returns the next membership, if a change is due.
    pub fn next_membership(&mut self, record: &Record, facts: &LeaderFacts<'_>) -> Option<Membership> {
        let is_committed = self.membership_end.is_some_and(|end| end <= self.committed);
        let current = match &record.membership.0[..] {
            // No write has been acknowledged under the guarantee yet, so the first set needs no joint phase.
            [] => return self.wanted_members(record.id, None, facts).map(|set| Membership(vec![set])),
            _ if !is_committed => return None,
            [current] => current,
            [.., new] => return Some(Membership(vec![new.clone()])),
        };
        if current.acks == facts.acks && self.next_review.is_some_and(|at| facts.now < at) {
            return None;
        }
        self.next_review = Some(facts.now.plus(REVIEW_MS));
        let wanted = self.wanted_members(record.id, Some(current), facts).filter(|wanted| wanted != current)?;
        Some(Membership(vec![current.clone(), wanted]))
    }

    /// Returns the set that matches the connected replicas, or `None` if they are too few for a write quorum.
    fn wanted_members(&self, own: NodeId, current: Option<&MemberSet>, facts: &LeaderFacts<'_>) -> Option<MemberSet> {
        let is_present =
            |it: &&Follower| it.is_eligible && it.silent_ms <= ABSENT_MS && (current.is_none() || self.has_joined(it));
        let present = facts.followers.iter().filter(is_present).map(|follower| follower.id);
        let mut set = MemberSet { acks: facts.acks, nodes: present.chain([own]).collect() };
        if set.nodes.len() <= facts.acks {
            return None;
        }
        // Each member raises the election quorum, so absent members are removed. But 2K + 1 members remain: with fewer,
        // a replica that returns after the master has failed could not help to acknowledge writes.
        let is_ineligible = |id: &NodeId| facts.followers.iter().any(|it| it.id == *id && !it.is_eligible);
        for id in current.iter().flat_map(|current| &current.nodes).filter(|id| !is_ineligible(id)) {
            if set.nodes.len() <= 2 * facts.acks {
                set.nodes.insert(*id);
            }
        }
        Some(set)
    }
}
