//! [`Group`]: one node's state in the protocol behind `min-replicas-to-ack`, without I/O.
//!
//! An *acknowledgement group* is a master and its eligible replicas. The master acknowledges a write once K replicas
//! have it. A sentinel or a cluster node replaces the master in two steps: it *fences* nodes, which then ignore older
//! masters, and it tells the newest of them to *lead*. `docs/internals/ack-group.md` explains why this loses no
//! acknowledged write.
//!
//! This file has the changes of role and the replica's side, and `master` has the master's side. An input may queue
//! [`GroupAction`]s for the driver.
//!
//! Invariants: a new [`Record`] applies at once, but no promise is reported, no marker acknowledged and no term or
//! attachment committed until it is durable. A node leads only after an election, a handover or an administrator's
//! command, or as the first master of a new group. A restart ends every term that has members.
//!
//! Counterpart in C Redis: none.

mod election;
mod fail_point;
mod leader;
mod lineage;
mod master;
mod membership;
mod messages;
mod term;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use redstart_base::millis::Millis;

pub use election::{DataRank, Outage, Voter, choose, outage_without};
pub use fail_point::FailPoint;
use leader::Leader;
pub use leader::{Follower, LeaderFacts};
pub use lineage::GroupId;
pub(crate) use lineage::Lineage;
pub use master::Access;
pub use membership::NodeId;
pub(crate) use membership::{MemberSet, Membership};
pub use messages::{Hello, Marker, Record, Report, parse};
pub(crate) use messages::{InvalidText, Role};
pub use term::Term;

/// How long a master without a record waits before it starts a new group. If it has only lost its files, the replicas
/// of the existing group reconnect within this time.
const DISCOVERY_MS: i64 = 1_000;

/// The durable storage of a node's [`Record`].
pub trait Store {
    /// Begins to store the record. Returns false if the store is known to be unwritable.
    fn save(&mut self, record: &Record) -> bool;

    /// Returns true until the last record that `save` has accepted is durable.
    fn is_pending(&self) -> bool;
}

/// A task for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// Close the links to the master and to the replicas, so that they carry no further ACK.
    CloseLinks,
    /// Connect to the master without waiting for the next retry.
    Connect,
    /// This node has begun a term: stop replicating, and keep a replication backlog.
    Lead(Promotion),
}

/// How a term has begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Promotion {
    /// The node is the first master of a new group.
    #[default]
    NewGroup,
    Election,
    Handover,
    /// An administrator has promoted a node that may lack acknowledged writes.
    Forced,
    /// A master without members continues its term after a restart.
    Resumed,
}

/// What is known about the files that a node has loaded at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    Unverified,
    /// They are the files of a clean shutdown, at which the node had this offset.
    OfShutdown(u64),
    /// They are the files to which the node was writing when it stopped, and no loss is known.
    Intact,
}

/// Why a node refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node has promised another term.
    OtherTerm,
    OtherGroup,
    /// The node does not have the data that the request assumes.
    MissingData,
    NotLeading,
    IsReplica,
    Unsaved,
}

impl Refusal {
    pub fn text(self) -> &'static str {
        match self {
            Refusal::OtherTerm => "another election has taken place, and this master may have been replaced",
            Refusal::OtherGroup => "the two servers belong to different groups",
            Refusal::MissingData => "this server may lack acknowledged writes",
            Refusal::NotLeading => "this server is not the elected master of its group",
            Refusal::IsReplica => "this server is a replica, and a member of a group replicates only from the master",
            Refusal::Unsaved => "the group file cannot be written",
        }
    }
}

/// What a node is doing, and what it therefore knows about its dataset.
#[derive(Debug)]
enum State {
    /// The node is loading its files, after which it may resume the term of this stored record.
    Resuming(Record),
    /// The dataset may lack writes that the node has acknowledged.
    Unknown,
    /// This replica's dataset has the replication stream up to the current offset.
    Following,
    Leading(Leader),
    /// The node no longer follows or leads its term. The dataset has that term's writes up to this offset.
    Ended(u64),
}

#[derive(Debug)]
pub struct Group {
    record: Record,
    /// False until the store has accepted `record`.
    is_saved: bool,
    /// The last durable record, while `record` waits for the disk.
    durable: Option<Record>,
    state: State,
    /// The group whose data this node has kept although it has given up its record. A forced promotion continues it.
    former_group: Option<GroupId>,
    /// When this node may start a new group. `None` once it has seen a replica of an existing group.
    may_start_at: Option<Millis>,
    /// The session of this replica's latest connection to its master.
    session: Option<u64>,
    /// The value of `Hello::may_change_group`.
    may_change_group: bool,
    /// The address from which each replica has last asked for a sync.
    addresses: BTreeMap<NodeId, String>,
    actions: VecDeque<GroupAction>,
    fail_point: Option<FailPoint>,
}

impl Group {
    /// Returns the state of a node that has never been in a group, or that has not read its record yet.
    pub fn new(id: NodeId, now: Millis) -> Group {
        Group {
            record: Record::new(id),
            is_saved: false,
            durable: None,
            state: State::Unknown,
            former_group: None,
            may_start_at: Some(now.plus(DISCOVERY_MS)),
            session: None,
            may_change_group: false,
            addresses: BTreeMap::new(),
            actions: VecDeque::new(),
            fail_point: None,
        }
    }

    /// Continues with the stored record, if there is one, after the dataset has been loaded.
    pub fn restore(&mut self, stored: Option<Record>, files: Files, now: Millis, store: &mut impl Store) {
        let former_group = stored.as_ref().and_then(Record::lineage).map(|lineage| lineage.id);
        *self = Group { former_group, fail_point: self.fail_point, ..Group::new(self.record.id, now) };
        // No other node knows the term of a lone master, so it could never be elected with that record. See `resume`.
        if let Some(record) = stored.filter(|record| !record.is_lone_master()) {
            self.state = match files {
                Files::OfShutdown(offset) => State::Ended(offset),
                // Only a master waits for its AOF before it acknowledges a write.
                Files::Intact if record.has_led() => State::Ended(Report::RESTORED),
                Files::Intact | Files::Unverified => State::Unknown,
            };
            self.record = record;
        }
        self.is_saved = store.save(&self.record);
        if self.fails_at(FailPoint::RestartedMasterLeads) && self.record.has_led() {
            _ = self.begin_term(self.record.promised.next(0), Promotion::Election, store);
        }
    }

    /// Reports the stored record of a lone master while it loads its files. Any other master counts as empty meanwhile,
    /// so that a replica replaces it without delay.
    pub fn prepare_to_resume(&mut self, stored: Record) {
        if stored.is_resumable() {
            self.state = State::Resuming(stored);
        }
    }

    /// Continues the term of a lone master, instead of `restore`, if its files have the data with which the term began.
    /// No election could find that master's writes, so it would otherwise copy the data of a former member.
    pub fn resume(&mut self, stored: Record, store: &mut impl Store) {
        debug_assert!(stored.is_resumable());
        self.begin_lone_term(stored, Leader::new(Promotion::Resumed, true), store);
    }

    /// Returns the next task for the driver.
    pub fn take_action(&mut self) -> Option<GroupAction> {
        self.actions.pop_front()
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    fn leader(&self) -> Option<&Leader> {
        if let State::Leading(leader) = &self.state { Some(leader) } else { None }
    }

    pub fn is_leading(&self) -> bool {
        self.leader().is_some()
    }

    /// Returns true while a lone master loads its files.
    pub fn is_resuming(&self) -> bool {
        matches!(self.state, State::Resuming(_))
    }

    fn leads_alone_after(&self, promotion: Promotion) -> bool {
        self.record.is_lone_master() && self.leader().is_some_and(|leader| leader.promotion == promotion)
    }

    /// Returns true from a forced promotion until the group has members again or this node restarts.
    pub fn is_forced(&self) -> bool {
        self.leads_alone_after(Promotion::Forced)
    }

    /// Returns true for a master that has had no members since it resumed its term. It rejects writes, because it may
    /// have been replaced while it was down.
    pub fn is_resumed(&self) -> bool {
        self.leads_alone_after(Promotion::Resumed)
    }

    /// Returns this node's report. `applied` is the offset of its dataset in the replication stream, or `None` while a
    /// full sync replaces the dataset.
    pub fn report(&self, applied: Option<u64>) -> Report {
        let record = if let State::Resuming(stored) = &self.state { stored } else { &self.record };
        let mut report = Report { record: record.clone(), offset: self.offset(applied), is_leading: self.is_leading() };
        if let Some(durable) = &self.durable {
            report.record.promised = durable.promised.min(record.promised).max(record.term);
        }
        if self.fails_at(FailPoint::NoElection) {
            report.record.membership = Membership(vec![MemberSet { acks: 0, nodes: [self.record.id].into() }]);
            report.offset = Some(0);
        }
        report
    }

    /// Returns the offset of [`Group::report`].
    pub fn offset(&self, applied: Option<u64>) -> Option<u64> {
        match self.state {
            State::Unknown if self.fails_at(FailPoint::RestartedReplicaCounts) => applied,
            State::Unknown | State::Resuming(_) => None,
            State::Following | State::Leading(_) => applied,
            State::Ended(end) => applied.and(Some(end)),
        }
    }

    fn persist(&mut self, record: Record, store: &mut impl Store) -> Result<(), Refusal> {
        debug_assert_eq!(record.id, self.record.id);
        debug_assert!(record.promised >= self.record.promised, "a promise is never withdrawn");
        if self.is_saved && record == self.record {
            return Ok(());
        }
        self.is_saved = store.save(&record);
        if !self.is_saved {
            return Err(Refusal::Unsaved);
        }
        let previous = std::mem::replace(&mut self.record, record);
        self.await_store(previous, store);
        Ok(())
    }

    fn await_store(&mut self, previous: Record, store: &impl Store) {
        self.durable.get_or_insert(previous);
        self.poll_store(store);
    }

    /// Must be called after the store has completed a write.
    pub fn poll_store(&mut self, store: &impl Store) {
        if !store.is_pending() || self.fails_at(FailPoint::ActsBeforeFsync) {
            self.durable = None;
        }
    }

    /// Returns true while the record is not durable. A replica must acknowledge no further offset meanwhile.
    pub fn awaits_disk(&self) -> bool {
        self.durable.is_some()
    }
}

/// Changes of the master. `last_write` is always the offset at the end of this node's last write.
impl Group {
    /// Promises to ignore the masters of all terms below `term`. Returns true if the promise is new.
    pub fn fence(&mut self, term: Term, last_write: u64, store: &mut impl Store) -> Result<bool, Refusal> {
        if term < self.record.promised {
            return Err(Refusal::OtherTerm);
        }
        if term == self.record.promised {
            return Ok(false);
        }
        self.persist(Record { promised: term, ..self.record.clone() }, store)?;
        self.step_down(last_write);
        if !self.fails_at(FailPoint::FenceKeepsLinks) {
            self.actions.push_back(GroupAction::CloseLinks);
        }
        Ok(true)
    }

    /// Ends this node's term, if it is leading.
    fn step_down(&mut self, last_write: u64) {
        if self.is_leading() {
            self.state = State::Ended(last_write);
        }
    }

    /// Ends this node's term because it becomes a replica.
    pub fn demote(&mut self, last_write: u64, store: &mut impl Store) {
        self.step_down(last_write);
        if self.record.is_lone_master() {
            self.leave(store);
        }
        self.actions.push_back(GroupAction::CloseLinks);
    }

    /// Fixes the position of a replica that becomes a master. Until it leads, its stream belongs to no term.
    pub fn stop_replicating(&mut self, applied: Option<u64>) {
        if !self.is_leading() {
            self.state = self.offset(applied).map_or(State::Unknown, State::Ended);
        }
    }

    /// Makes this node the master of `term`. `elected` is the term and offset that it has reported to the sentinel.
    pub fn lead(
        &mut self,
        term: Term,
        elected: (Term, u64),
        applied: Option<u64>,
        store: &mut impl Store,
    ) -> Result<(), Refusal> {
        if term != self.record.promised {
            return Err(Refusal::OtherTerm);
        }
        if term == self.record.term {
            // The request is a repetition. A term that has ended must not start again, because a handover may follow it.
            return self.is_leading().ok_or(Refusal::NotLeading);
        }
        if self.offset(applied).is_none_or(|offset| (self.record.term, offset) < elected) {
            return Err(Refusal::MissingData);
        }
        self.begin_term(term, Promotion::Election, store)
    }

    /// Takes over from a master that has stepped down for FAILOVER and has sent `master` as its report, if it has one.
    /// `forced` is the term to use if this node may lack writes.
    pub fn take_over(
        &mut self,
        master: Option<&Report>,
        applied: Option<u64>,
        forced: Term,
        store: &mut impl Store,
    ) -> Result<(), Refusal> {
        if let Some(master) = master {
            let term = master.record.term;
            if self.record.promised > term || master.record.promised > term {
                return Err(Refusal::OtherTerm);
            }
            let has_all_writes = master.offset.is_some() && self.offset(applied) >= master.offset;
            if master.record.has_led() && self.record.term == term && has_all_writes {
                return self.begin_term(term.after_handover(), Promotion::Handover, store);
            }
        }
        // With FORCE, the master hands over to a replica that has not caught up.
        self.force(forced, applied.unwrap_or(0), None, store);
        Ok(())
    }

    fn begin_term(&mut self, term: Term, promotion: Promotion, store: &mut impl Store) -> Result<(), Refusal> {
        debug_assert!(term > self.record.term, "a term begins only once");
        // In a pair, whatever the replica has received is on both members, so it can be read without a further ACK.
        let inherits_committed_data = self.record.membership.is_pair() && !self.record.has_led();
        let role = Role::of_master(&self.record.membership);
        self.persist(Record { promised: term, term, role, ..self.record.clone() }, store)?;
        self.become_leader(Leader::new(promotion, inherits_committed_data));
        Ok(())
    }

    /// Makes this master the first one of a new group, or of the next generation of `predecessor`'s group. The writes
    /// up to `last_write` are outside the guarantee.
    pub fn start_group(&mut self, term: Term, predecessor: Option<&Record>, last_write: u64, store: &mut impl Store) {
        debug_assert!(self.record.promised.is_none(), "a member never starts another group");
        let record = Record { id: self.record.id, ..predecessor.unwrap_or(&self.record).successor(term) };
        self.begin_lone_term(record, Leader::alone(Promotion::NewGroup, last_write), store);
    }

    /// Promotes this node without an election, unless it is leading a term that it has not resumed. Writes are outside
    /// the guarantee until the group has members again. A cluster node passes its shard record as `attachment`.
    pub fn force(&mut self, term: Term, last_write: u64, attachment: Option<String>, store: &mut impl Store) {
        if self.is_leading() && !self.is_resumed() {
            return;
        }
        let mut record = self.successor(term);
        record.attachment = attachment.unwrap_or(record.attachment);
        self.begin_lone_term(record, Leader::alone(Promotion::Forced, last_write), store);
    }

    /// Returns the record with which this node would begin a term that an administrator has decided on.
    pub fn successor(&self, term: Term) -> Record {
        match self.former_group.filter(|_| self.record.attachment.is_empty()) {
            Some(id) => Record { attachment: id.to_string(), ..self.record.clone() }.successor(term),
            None => self.record.successor(term),
        }
    }

    fn begin_lone_term(&mut self, record: Record, leader: Leader, store: &mut impl Store) {
        debug_assert!(record.is_lone_master());
        let previous = std::mem::replace(&mut self.record, record);
        // A failure is ignored, because a forced promotion must always work. The first membership saves the record too.
        self.is_saved = store.save(&self.record);
        self.await_store(previous, store);
        self.become_leader(leader);
    }

    fn become_leader(&mut self, leader: Leader) {
        self.actions.push_back(GroupAction::Lead(leader.promotion));
        self.state = State::Leading(leader);
        self.may_change_group = false;
    }

    /// Makes this node one that has never been in a group.
    pub(crate) fn reset(&mut self, now: Millis, store: &mut impl Store) {
        self.record = Record::new(self.next_id());
        self.restore(None, Files::Unverified, now, store);
        self.actions.push_back(GroupAction::CloseLinks);
    }

    /// Returns the id for this node after it has forgotten its promises. The random session keeps two copies of one
    /// directory from choosing the same id.
    fn next_id(&self) -> NodeId {
        NodeId(self.record.id.0.wrapping_add(self.session.unwrap_or(0).max(1)))
    }
}

/// The replica's side.
impl Group {
    /// Returns the message for a new connection to the master. `session` must be random.
    pub fn hello(&mut self, session: u64, is_eligible: bool, applied: Option<u64>) -> Hello {
        debug_assert!(!self.is_leading(), "a master ends its term before it replicates");
        self.session = Some(session);
        let mut report = self.report(applied);
        // A promise excludes older masters even before it is durable.
        report.record.promised = report.record.promised.max(self.record.promised);
        Hello { session, is_eligible, report, may_change_group: self.may_change_group }
    }

    /// Records whether this node may give up its data for the master that a REPLICAOF command names.
    pub fn on_master_chosen(&mut self, may_change_group: bool) {
        self.may_change_group = may_change_group;
        self.former_group.take_if(|_| may_change_group);
    }

    /// Records that this replica's master has begun a term, and therefore accepts a sync.
    pub(crate) fn on_master_elected(&mut self) {
        self.actions.push_back(GroupAction::Connect);
    }

    /// Returns true if this node is a member with a known offset, and the change that has added it is committed.
    pub fn is_member(&self, applied: Option<u64>) -> bool {
        self.record.membership.includes(self.record.id) && self.offset(applied).is_some()
    }

    /// Records that a full sync has replaced the dataset.
    pub fn on_dataset_replaced(&mut self) {
        debug_assert!(!self.is_leading());
        self.state = State::Unknown;
    }

    /// Applies a marker from the replication stream. After an error, the link ends without an ACK for the marker.
    pub fn on_marker(&mut self, marker: &Marker, store: &mut impl Store) -> Result<(), Refusal> {
        // After a restart, the replica can receive markers that are older than its earlier ACKs.
        let is_named = self.session.is_some_and(|session| marker.sessions.contains(&session));
        if !is_named && (matches!(self.state, State::Unknown) || marker.term < self.record.term) {
            return Ok(());
        }
        let record = Record {
            id: self.record.id,
            promised: self.record.promised.max(marker.term),
            term: marker.term,
            role: Role::Replica,
            membership: marker.membership.clone(),
            attachment: marker.attachment.clone(),
        };
        // The partial resync after a failure skips the marker, so the offset no longer matches the record.
        self.state = State::Unknown;
        self.persist(record, store)?;
        self.state = State::Following;
        self.may_change_group = false;
        Ok(())
    }

    /// Forgets the group and takes a new id, because the master has rejected this replica's record in the handshake.
    pub fn leave(&mut self, store: &mut impl Store) {
        debug_assert!(!self.is_leading());
        self.former_group = self.record.lineage().map(|lineage| lineage.id).filter(|_| !self.may_change_group);
        self.record = Record::new(self.next_id());
        self.state = State::Unknown;
        // After a failure the old record stays on disk, which only makes the node more cautious at its next start.
        self.is_saved = store.save(&self.record);
    }
}
