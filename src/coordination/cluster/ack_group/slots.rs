//! Keeps a shard's record and its master's slot table in agreement, and decides the handovers of slot migrations.
//!
//! A handover is a two-phase commit between two groups. The source commits an offer, and stops serving the slots. The
//! target commits a verdict, which accepts the offer only if the target's replicas have the keys. Each side acts only on
//! what the other has committed, so a later master of either shard can complete the handover.
//!
//! Invariants: a slot is in the committed `slots` of at most one group. A master with a record never gives up a slot
//! only because of the claim of another node that has `min-replicas-to-ack`, since that claim may be outdated.

use std::collections::BTreeSet;

use redstart_base::slots::{Slot, SlotSet};

use super::record::{Handover, ShardRecord, Verdict};
use super::{GroupContext, PeerReport};
use crate::cluster::NodeId;
use crate::cluster::admin::SetSlotAction;
use crate::cluster::core::{Action, Cluster, Facts, Level};
use crate::cluster::nodes::{MYSELF, Peer};
use crate::cluster::slot_migration::{Job, JobName, Outcome, State};
use crate::repl::group::{FailPoint, GroupId, Record, Store};

const AWAITS_TERM: &str = "This master waits for an election (min-replicas-to-ack). See ack_guarantee_reason in INFO";

/// The outcome of an offer.
enum Decision {
    /// These of the offered slots have moved to the shard of `owner`.
    Accepted {
        owner: Peer,
        slots: SlotSet,
    },
    Refused,
}

impl PeerReport {
    fn committed_record(&self) -> Option<&ShardRecord> {
        self.record.as_ref().filter(|_| self.message.is_committed)
    }
}

fn without(slots: &SlotSet, others: &SlotSet) -> SlotSet {
    let mut rest = slots.clone();
    rest.subtract(others);
    rest
}

/// The queries of the other modules.
impl Cluster {
    /// Returns the slots whose keys this shard must keep, if it has a record.
    pub fn recorded_slots(&self) -> Option<SlotSet> {
        let record = self.group.record.as_ref()?;
        let mut slots = record.slots.clone();
        if let Some(handover) = &record.handover {
            slots.add_all(&handover.slots);
        }
        Some(slots)
    }

    /// Returns the job and the slots of the handover whose verdict this shard waits for.
    pub fn open_handover(&self) -> Option<(JobName, &SlotSet)> {
        self.group.record.as_ref()?.handover.as_ref().map(|handover| (handover.job, &handover.slots))
    }

    /// Returns true if this master's record has these slots, even if the slot table does not show that yet.
    pub(in crate::cluster) fn has_recorded(&self, slots: &SlotSet) -> bool {
        self.nodes.me().is_master() && self.group.record.as_ref().is_some_and(|record| record.slots.intersects(slots))
    }

    /// Returns true if this master has enough replicas to commit an offer or a verdict.
    pub(in crate::cluster) fn can_commit(&self) -> bool {
        self.group.accepts_writes && self.group.has_members
    }

    /// Returns true if the claims of `claimant` neither take slots from this node nor give it a master of another shard.
    pub(in crate::cluster) fn distrusts_claims_of(&self, facts: &Facts, claimant: Peer) -> bool {
        // At startup, the record is read only after the dataset.
        let may_have_record = self.group.record.is_some() || self.settings.has_ack_group && facts.is_loading;
        may_have_record && !self.nodes[claimant].lacks_ack_group()
    }

    /// Records that this master has kept slots that another master claims with a higher config epoch.
    pub(in crate::cluster) fn on_claim_ignored(&mut self) {
        self.group.has_rival = true;
    }

    /// Returns true if this claim shows that `claimant` is the new master of this node's shard.
    pub(in crate::cluster) fn is_claim_of_successor(&self, claimant: Peer, epoch: u64, claim: &SlotSet) -> bool {
        let (master, node) = (self.shard_master(), &self.nodes[claimant]);
        self.group.record.as_ref().filter(|_| !self.has_foreign_record()).is_some_and(|record| {
            let is_in_shard = node.shard == Some(record.shard) || self.nodes[master].successor == Some(node.id);
            is_in_shard
                && claimant != master
                && epoch > self.nodes[master].config_epoch
                && claim.intersects(&record.slots)
        })
    }

    /// Returns an error if this master cannot record a change of its slots now.
    pub(in crate::cluster) fn check_slots_may_change(&self) -> Result<(), String> {
        if self.awaits_term() && self.group.record.is_some() { Err(AWAITS_TERM.to_owned()) } else { Ok(()) }
    }

    /// Returns an error if CLUSTER SETSLOT would move a slot key by key. A failover could then lose the moved keys.
    pub(in crate::cluster) fn check_group_setslot(&self, slot: Slot, action: SetSlotAction) -> Result<(), String> {
        let is_served_elsewhere = |owner: Peer| {
            let is_given_up = self.owners.is_released(slot) || self.nodes[owner].has_failed();
            owner != MYSELF && !is_given_up && !self.owners.importing.contains_key(&slot)
        };
        let moves_slot = match action {
            SetSlotAction::Migrating(_) | SetSlotAction::Importing(_) => true,
            SetSlotAction::Node(id) => {
                id == self.nodes.me().id && self.owners.of(slot).is_some_and(is_served_elsewhere)
            }
            SetSlotAction::Stable => false,
        };
        if self.settings.has_ack_group && moves_slot {
            return Err("With min-replicas-to-ack, slots move only by atomic slot migration. Use CLUSTER MIGRATESLOTS"
                .to_owned());
        }
        self.check_slots_may_change()
    }

    /// Returns an error if a migration of `slots` between this node and `other` could not keep the guarantee.
    pub(in crate::cluster) fn check_group_migration(&self, other: Peer, slots: &SlotSet) -> Result<(), String> {
        let is_open = self.open_handover().is_some_and(|(_, offered)| offered.intersects(slots));
        let refusal = match () {
            () if !self.settings.has_ack_group => return Ok(()),
            () if self.nodes[other].lacks_ack_group() => "min-replicas-to-ack must be set on both nodes or on neither",
            () if !self.can_commit() => "This master has too few replicas to migrate slots (min-replicas-to-ack)",
            () if is_open => "The outcome of an earlier migration of these slots is not known yet",
            () => return Ok(()),
        };
        Err(refusal.to_owned())
    }

    /// Makes `advance_group` offer the slots of a job that has reached `State::Granted`.
    pub(in crate::cluster) fn request_handover(&mut self) {
        self.group.must_poll = true;
    }

    /// Stops serving the slots of a job that ends before its verdict is known. Their keys stay.
    pub(in crate::cluster) fn on_job_ended(&mut self, facts: &Facts, name: JobName) {
        if let Some((_, slots)) = self.open_handover().filter(|(job, _)| *job == name) {
            self.unassign_own_slots(facts, &slots.clone());
        }
    }
}

impl Cluster {
    /// Returns the nodes with which this master has a handover or a conflict to settle.
    pub(super) fn handover_peers(&self) -> BTreeSet<Peer> {
        let Some(record) = self.group.record.as_ref().filter(|_| self.nodes.me().is_master()) else {
            return BTreeSet::new();
        };
        let mut peers: BTreeSet<Peer> = self.offers_to(record).map(|(peer, ..)| peer).collect();
        peers.extend(self.granted_jobs().filter_map(|job| self.nodes.find(job.other?)));
        // Once the job has ended, only the masters' replies show which of them is the target's.
        let has_ended = self.open_handover().is_some_and(|(name, _)| self.granted_jobs().all(|job| job.name != name));
        if has_ended || self.group.has_rival || self.has_configured_slots() {
            peers.extend(self.linked_peers(|node| node.is_master() && !node.lacks_ack_group()));
        }
        peers
    }

    fn granted_jobs(&self) -> impl Iterator<Item = &Job> {
        self.migrations.active().iter().filter(|job| job.state == State::Granted)
    }

    /// Returns each node that has committed an offer to this group, with its record and the offer.
    fn offers_to<'a>(&'a self, own: &'a ShardRecord) -> impl Iterator<Item = (Peer, &'a ShardRecord, &'a Handover)> {
        self.group.reports.iter().filter_map(|(peer, report)| {
            let source = report.committed_record()?;
            Some((*peer, source, source.handover.as_ref().filter(|offer| offer.target == own.group)?))
        })
    }

    /// Remembers the slots that an administrator has added to the nodes.conf of this master.
    pub(super) fn read_configured_slots(&mut self, own: &Record) {
        let Some(record) = &self.group.record else { return };
        if !self.nodes.me().is_master() {
            if let Some(slots) = self.group.configured_slots.replace(SlotSet::default()).filter(|it| !it.is_empty()) {
                let text = format!(
                    "Ignoring the slots {slots} of the cluster config file, because this node is now a replica. Run CLUSTER \
                     ADDSLOTS on its master."
                );
                self.log(Level::Warning, text);
            }
        } else if self.group.configured_slots.is_none() {
            // After a handover, an unrecorded slot may instead be one that has moved since nodes.conf was written.
            let is_edited = own.has_led() && record.last_number == 0;
            let unrecorded = without(&self.owners.slots_of(MYSELF), &record.slots);
            self.group.configured_slots = Some(if is_edited { unrecorded } else { SlotSet::default() });
        }
    }

    fn has_configured_slots(&self) -> bool {
        self.group.configured_slots.as_ref().is_some_and(|slots| !slots.is_empty())
    }

    /// Returns the slots in the records of all other masters, or `None` until each of them has reported its record.
    fn slots_of_other_groups(&self) -> Option<SlotSet> {
        let mut slots = SlotSet::default();
        for (peer, node) in self.nodes.iter() {
            if peer == MYSELF || !node.is_master() || node.lacks_ack_group() {
                continue;
            }
            let report = self.group.reports.get(&peer)?;
            // A master with neither slots nor replicas has never had a group.
            if report.record.is_none() && node.slots == 0 && self.nodes.iter().all(|(_, it)| it.master != Some(peer)) {
                continue;
            }
            let record = report.committed_record()?;
            slots.add_all(&record.slots);
            if let Some(handover) = &record.handover {
                slots.add_all(&handover.slots);
            }
        }
        Some(slots)
    }

    /// Adds the slots of `read_configured_slots` as CLUSTER ADDSLOTS would. The slot table does not show whether they are
    /// free, because the administrator may have edited every nodes.conf.
    fn add_configured_slots(&mut self, facts: &Facts) {
        let Some(taken) = self.slots_of_other_groups() else { return };
        let configured = self.group.configured_slots.replace(SlotSet::default()).unwrap_or_default();
        let free: SlotSet =
            configured.iter().filter(|slot| !taken.has(*slot) && self.owners.of(*slot).is_none()).collect();
        let ignored: SlotSet = configured.iter().filter(|slot| taken.has(*slot)).collect();
        if !ignored.is_empty() {
            let text = format!(
                "Ignoring the slots {ignored} of the cluster config file, because another shard has their keys \
                 (min-replicas-to-ack). Move them with redis-cli --cluster reshard."
            );
            self.log(Level::Warning, text);
        }
        if !free.is_empty() && self.add_slots(facts, &free).is_ok() {
            self.log(Level::Notice, format!("Serving the slots {free}, which were added to the cluster config file."));
        }
    }

    pub(super) fn update_shard_record(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        // Only a change against the slots that were seen in this term is recorded.
        if self.has_configured_slots() && self.group.is_committed && self.has_seen_slots(&self.owners.slots_of(MYSELF))
        {
            self.add_configured_slots(facts);
        }
        let is_current = self.group.is_leading && self.record_slot_changes(cx);
        if is_current {
            self.apply_verdict(facts, cx);
            self.offer_slots(facts, cx);
            self.judge_offers(facts, cx);
        }
        let Some(record) = self.group.record.as_ref().filter(|_| self.nodes.me().is_master()) else { return };
        let (shard, own) = (record.shard, self.owners.slots_of(MYSELF));
        let (unclaimed, mut unrecorded) = (without(&record.slots, &own), without(&own, &record.slots));
        if self.nodes.me_mut().shard.replace(shard) != Some(shard) {
            self.save_later();
        }
        if self.group.is_committed && !unclaimed.is_empty() && self.has_seen_slots(&own) {
            self.assign_and_announce(facts, &unclaimed);
        } else if is_current || !self.group.is_leading && !self.group.election.is_forced() {
            self.granted_jobs().for_each(|job| unrecorded.subtract(&job.slots));
            self.unassign_own_slots(facts, &unrecorded);
        }
    }

    /// Makes this master a replica if it cannot commit writes, and all its slots have moved on to other groups. Its own
    /// shard has then been removed while this node was away.
    pub(super) fn yield_to_rivals(&mut self, facts: &Facts) {
        let Some(own) = self.group.record.as_ref().filter(|_| self.group.has_rival) else { return };
        let (mut remaining, mut rival) = (self.recorded_slots().unwrap_or_default(), None);
        for (peer, record) in self.later_owners(own) {
            rival = rival.or(record.slots.intersects(&remaining).then_some(peer));
            remaining.subtract(&record.slots);
        }
        let has_lost_all_slots = remaining.is_empty();
        if has_lost_all_slots
            && self.nodes.me().is_master()
            && let Some(rival) = rival
        {
            self.follow_new_master(facts, rival, false);
        }
    }

    /// Returns the masters of other groups whose committed record is newer than `own`. If such a record has a slot of
    /// `own`, the slot has moved there. The record of an earlier owner of that slot has lower numbers.
    fn later_owners<'a>(&'a self, own: &'a ShardRecord) -> impl Iterator<Item = (Peer, &'a ShardRecord)> {
        let records = self.group.reports.iter().filter_map(|(peer, it)| Some((*peer, it.committed_record()?)));
        records.filter(|(peer, record)| {
            record.group != own.group && record.highest_number() > own.highest_number() && self.nodes[*peer].is_master()
        })
    }

    fn has_seen_slots(&self, own: &SlotSet) -> bool {
        self.group.seen_slots.as_ref().is_some_and(|(_, seen)| seen == own)
    }

    /// Stores a new record, and returns true if that has succeeded.
    fn store_record(&mut self, cx: &mut GroupContext<'_, impl Store>, record: &ShardRecord) -> bool {
        debug_assert!(self.group.record.as_ref().is_none_or(|old| old.group == record.group), "a group keeps its id");
        debug_assert!(self.group.record.as_ref().is_none_or(|old| old.last_number <= record.last_number));
        let is_stored = cx.group.attach(record.to_string(), cx.store).is_ok();
        self.read_group(cx.group, cx.applied);
        is_stored
    }

    /// Records the slots that admin commands have added or removed in this term. Returns true if the record is current.
    fn record_slot_changes(&mut self, cx: &mut GroupContext<'_, impl Store>) -> bool {
        let (term, own) = (cx.group.record().term, self.owners.slots_of(MYSELF));
        let mut record = self.group.record.clone().unwrap_or_else(|| {
            let group = cx.group.record().group_id().unwrap_or_else(|| GroupId(self.rng.next_u64()));
            ShardRecord::new(group, self.nodes.me().shard.unwrap_or(NodeId::ZERO), own.clone())
        });
        if let Some((_, seen)) = self.group.seen_slots.as_ref().filter(|(seen_in, _)| *seen_in == term) {
            let added = without(&own, seen);
            record.slots.add_all(&added);
            record.slots.subtract(&without(seen, &own));
            if let Some(handover) = &mut record.handover {
                handover.slots.subtract(&added);
            }
            record.handover.take_if(|handover| handover.slots.is_empty());
        }
        let is_current = self.group.record.as_ref() == Some(&record) || self.store_record(cx, &record);
        if is_current {
            self.group.seen_slots = Some((term, own));
        }
        is_current
    }

    /// On the source, offers the slots of the next job that is ready.
    fn offer_slots(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        let Some(record) = self.group.record.as_ref().filter(|it| it.handover.is_none()) else { return };
        let handover = self.granted_jobs().find_map(|job| {
            let target = self.group.reports.get(&self.nodes.find(job.other?)?)?.record.as_ref()?.group;
            let is_owned = without(&job.slots, &record.slots).is_empty();
            is_owned.then(|| Handover { target, job: job.name, slots: job.slots.clone() })
        });
        let Some(handover) = handover.filter(|_| self.can_commit()) else { return };
        // The time keeps the numbers rising after a forced promotion of a replica with an old record.
        let last_number = (record.highest_number() + 1).max(facts.wall.0.max(0) as u64);
        let slots = without(&record.slots, &handover.slots);
        self.store_record(cx, &ShardRecord { slots, last_number, handover: Some(handover), ..record.clone() });
    }

    /// On the target, accepts an offer if its job is still running, and refuses it otherwise.
    fn judge_offers(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        let Some(mut record) = self.group.record.clone().filter(|_| self.group.is_leading) else { return };
        let is_new =
            |source: &ShardRecord| record.verdicts.get(&source.group).is_none_or(|it| it.number < source.last_number);
        let ready_job = |offer: &Handover| {
            self.migrations.active().iter().find(|job| job.name == offer.job && job.state == State::FailoverRequested)
        };
        let next = self.offers_to(&record).find(|(_, source, offer)| {
            let must_wait = ready_job(offer).is_none() && self.may_have_passed_on(&record, source, offer);
            is_new(source) && (!must_wait || cx.group.fails_at(FailPoint::RefusesMovedSlots))
        });
        let Some((_, source, offer)) = next else { return };
        let other = ready_job(offer).map(|job| job.other);
        let group = source.group;
        let number = source.last_number;
        let offer = offer.clone();
        // The other nodes accept this master's claim at once only if it has the higher config epoch.
        if other.is_some_and(|other| !self.try_to_outrank(facts, other)) {
            return;
        }
        // After a forced promotion, this shard may have the slots but no record of its verdict. Require all offered
        // slots, because an administrator may have assigned some of them to this shard without their keys.
        let has_all_slots = without(&offer.slots, &self.recorded_slots().unwrap_or_default()).is_empty();
        let is_accepted = other.is_some() || has_all_slots;
        record.add_verdict(group, Verdict { number, is_accepted });
        if other.is_some() {
            record.slots.add_all(&offer.slots);
        }
        if self.store_record(cx, &record) && other.is_some() {
            self.set_job_claimed(facts, offer.job);
        }
    }

    /// Returns true if this shard may have moved an offered slot to a third one, and lost its verdict in a forced
    /// promotion. A refusal would make the source serve its stale keys. Without a verdict, the source finds the new
    /// owner and removes that slot from its offer.
    fn may_have_passed_on(&self, own: &ShardRecord, source: &ShardRecord, offer: &Handover) -> bool {
        if own.last_number == 0 {
            return false;
        }
        offer.slots.iter().any(|slot| {
            let Some(owner) = self.owners.of(slot) else { return false };
            let is_third_shard = owner != MYSELF && self.nodes[owner].shard != Some(source.shard);
            // An owner that no longer claims the slot may have had it before the source.
            is_third_shard && (!self.owners.is_released(slot) || own.last_number >= source.last_number)
        })
    }

    /// Returns what a committed record of another group says about the offer of `own`.
    fn find_decision(&self, own: &ShardRecord, offer: &Handover) -> Option<Decision> {
        let mut decision = None;
        for (peer, report) in &self.group.reports {
            let Some(theirs) = report.committed_record().filter(|it| it.group != own.group) else { continue };
            // The target's shard may have passed the slots on and been removed. An owner shows the outcome only for its
            // own slots, because an administrator may have assigned them after the target was lost.
            if theirs.highest_number() >= own.last_number && theirs.slots.intersects(&offer.slots) {
                let slots = offer.slots.iter().filter(|slot| theirs.slots.has(*slot)).collect();
                return Some(Decision::Accepted { owner: *peer, slots });
            }
            let Some(verdict) = theirs.verdicts.get(&own.group).filter(|_| theirs.group == offer.target) else {
                continue;
            };
            if verdict.is_accepted && verdict.number == own.last_number {
                decision = Some(Decision::Accepted { owner: *peer, slots: offer.slots.clone() });
            } else if verdict.number >= own.last_number {
                // A verdict on a later handover reaches only a master that has been replaced and can commit nothing.
                decision = Some(Decision::Refused);
            }
        }
        decision
    }

    /// On the source, ends the handover if the target has committed its verdict. Without a verdict, removes those slots
    /// from the handover that have a later owner.
    fn apply_verdict(&mut self, facts: &Facts, cx: &mut GroupContext<'_, impl Store>) {
        let Some(mut record) = self.group.record.clone() else { return };
        let Some(offer) = record.handover.take() else { return };
        let Some(decision) = self.find_decision(&record, &offer) else { return };
        let Handover { target, job, slots: offered } = offer;
        let Decision::Accepted { owner: peer, slots } = decision else {
            record.slots.add_all(&offered);
            if self.store_record(cx, &record) {
                let text = format!("The target has not taken over the slots {offered}. This shard keeps them.");
                self.log(Level::Notice, text);
                self.end_job(facts, job, Outcome::Failed, "The target did not take over");
            }
            return;
        };
        let undecided = without(&offered, &slots);
        record.handover = (!undecided.is_empty()).then_some(Handover { target, job, slots: undecided });
        if !self.store_record(cx, &record) {
            return;
        }
        for slot in slots.iter() {
            if self.owners.of(slot).is_none_or(|owner| owner == MYSELF) && self.nodes[peer].is_master() {
                self.owners.assign(&mut self.nodes, slot, Some(peer));
            }
        }
        self.unassign_own_slots(facts, &slots);
        if record.handover.is_none() {
            self.end_job(facts, job, Outcome::Success, "");
        }
        // A shard without slots keeps its master, because another shard may still need a verdict from it.
        self.push_action(Action::DropKeys(slots));
        self.owners_changed(facts);
        // The target accepts writes once it sees that this master no longer claims the slots.
        self.ping(facts, peer);
    }

    fn unassign_own_slots(&mut self, facts: &Facts, slots: &SlotSet) {
        let own: SlotSet = slots.iter().filter(|slot| self.owners.is_own(*slot)).collect();
        if !own.is_empty() {
            self.log(
                Level::Notice,
                format!("No longer serving the slots {own}, which may have moved to another shard."),
            );
            own.iter().for_each(|slot| _ = self.owners.assign(&mut self.nodes, slot, None));
            self.owners_changed(facts);
        }
    }
}
