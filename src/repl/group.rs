//! [`Group`]: one node's state in the protocol behind `min-replicas-to-ack`, without I/O.
//!
//! An *acknowledgement group* is a master and its eligible replicas. The master acknowledges a write once K replicas
//! have it. A sentinel or a cluster node replaces the master in two steps: it *fences* nodes, which then ignore older
//! masters, and it tells the newest of them to *lead*. `docs/internals/ack-group.md` explains why this loses no
//! acknowledged write.
//!
//! Invariants: a [`Record`] is on disk before the node acts on it. A node leads only after an election, a handover or an
//! administrator's command, or as the first master of a new group. A restart always ends its term.
//!
//! Counterpart in C Redis: none.

mod election;
mod leader;
mod membership;
mod messages;
mod term;
#[cfg(test)]
mod tests;

use crate::base::millis::Millis;
pub use election::{Voter, choose};
use leader::Leader;
pub use leader::{Follower, LeaderFacts};
pub use membership::{MemberSet, Membership, NodeId};
pub use messages::{Hello, InvalidText, Marker, Record, Report, parse};
pub use term::Term;

/// How long a master without a record waits before it starts a new group. If it has only lost its files, the replicas
/// of the existing group reconnect within this time.
const DISCOVERY_MS: i64 = 1_000;

/// The durable storage of a node's [`Record`].
pub trait Store {
    /// Returns true once the record is on disk.
    fn save(&mut self, record: &Record) -> bool;
}

/// Why a node refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node has promised another term.
    OtherTerm,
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
            Refusal::MissingData => "this server may lack acknowledged writes",
            Refusal::NotLeading => "this server is not the elected master of its group",
            Refusal::IsReplica => "this server is a replica, and a member of a group replicates only from the master",
            Refusal::Unsaved => "the group file cannot be written",
        }
    }
}

/// What a node knows about its dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Data {
    /// The dataset may lack writes that the node has acknowledged.
    Unknown,
    /// The dataset has the replication stream up to the node's current offset.
    Current,
    /// The node no longer follows or leads its term. The dataset has that term's writes up to this offset.
    Ended(u64),
}

#[derive(Debug)]
pub struct Group {
    record: Record,
    data: Data,
    leader: Option<Leader>,
    /// True from a forced promotion until the group has formed again. The master does not wait for replicas then.
    is_forced: bool,
    /// When this node may start a new group. `None` once it has seen a replica of an existing group.
    may_start_at: Option<Millis>,
    /// The session of this replica's latest connection to its master.
    session: Option<u64>,
}

impl Group {
    /// Returns the state of a node that has just started. `is_restored` is true if it has loaded the files that it had
    /// written as a master.
    pub fn start(record: Record, is_restored: bool, now: Millis) -> Group {
        let record = if record.is_lone_master() { record.after_leaving() } else { record };
        let data = if is_restored && record.has_led { Data::Ended(Report::RESTORED) } else { Data::Unknown };
        let may_start_at = Some(now.plus(DISCOVERY_MS));
        Group { record, data, leader: None, is_forced: false, may_start_at, session: None }
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    pub fn is_leading(&self) -> bool {
        self.leader.is_some()
    }

    pub fn is_forced(&self) -> bool {
        self.is_forced
    }

    /// Returns this node's report. `applied` is the offset of its dataset in the replication stream, or `None` while a
    /// full sync replaces the dataset.
    pub fn report(&self, applied: Option<u64>) -> Report {
        Report { record: self.record.clone(), offset: self.offset(applied), is_leading: self.is_leading() }
    }

    /// Returns the offset of [`Group::report`].
    pub fn offset(&self, applied: Option<u64>) -> Option<u64> {
        match self.data {
            Data::Unknown => None,
            Data::Current => applied,
            Data::Ended(end) => applied.and(Some(end)),
        }
    }

    fn persist(&mut self, record: Record, store: &mut impl Store) -> Result<(), Refusal> {
        if record != self.record && !store.save(&record) {
            return Err(Refusal::Unsaved);
        }
        self.record = record;
        Ok(())
    }
}

/// Changes of the master.
impl Group {
    /// Promises to ignore the masters of all terms below `term`. Returns true if the promise is new. The caller must
    /// then close this node's replication links, so that it neither sends nor receives another ACK over them.
    pub fn fence(&mut self, term: Term, last_write: u64, store: &mut impl Store) -> Result<bool, Refusal> {
        if term <= self.record.promised {
            return if term == self.record.promised { Ok(false) } else { Err(Refusal::OtherTerm) };
        }
        self.persist(Record { promised: term, ..self.record.clone() }, store)?;
        self.step_down(last_write);
        Ok(true)
    }

    /// Ends this node's term, if it is leading. `last_write` is the offset at the end of its last write.
    pub fn step_down(&mut self, last_write: u64) {
        if self.leader.take().is_some() {
            self.data = Data::Ended(last_write);
        }
    }

    /// Ends this node's term because it becomes a replica.
    pub fn demote(&mut self, last_write: u64, store: &mut impl Store) {
        self.step_down(last_write);
        if self.record.is_lone_master() {
            self.leave(store);
        }
    }

    /// Fixes the position of a replica that becomes a master. Until it leads, its stream belongs to no term.
    pub fn stop_replicating(&mut self, applied: Option<u64>) {
        if !self.is_leading() {
            self.data = self.offset(applied).map_or(Data::Unknown, Data::Ended);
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
            return if self.is_leading() { Ok(()) } else { Err(Refusal::NotLeading) };
        }
        if self.offset(applied).is_none_or(|offset| (self.record.term, offset) < elected) {
            return Err(Refusal::MissingData);
        }
        self.begin_term(term, store)
    }

    /// Takes over from a master that has stepped down for FAILOVER and has sent `master` as its report.
    pub fn take_over(&mut self, master: &Report, applied: Option<u64>, store: &mut impl Store) -> Result<(), Refusal> {
        let term = master.record.term;
        if self.record.promised > term || master.record.promised > term {
            return Err(Refusal::OtherTerm);
        }
        let has_all = master.offset.is_some() && self.offset(applied) >= master.offset;
        if !master.record.has_led || self.record.term != term || !has_all {
            return Err(Refusal::MissingData);
        }
        self.begin_term(term.after_handover(), store)
    }

    fn begin_term(&mut self, term: Term, store: &mut impl Store) -> Result<(), Refusal> {
        self.persist(Record { promised: term, term, has_led: true, ..self.record.clone() }, store)?;
        (self.data, self.leader) = (Data::Current, Some(Leader::new(0)));
        Ok(())
    }

    /// Makes this node the master of a group without members. The writes up to `last_write` are outside the guarantee.
    /// With `is_forced`, so are all writes until the group has formed.
    pub fn start_group(&mut self, term: Term, last_write: u64, is_forced: bool, store: &mut impl Store) {
        self.record = Record { promised: term, term, has_led: true, ..Record::new(self.record.id) };
        // A failure is ignored, because a forced promotion must always work. The first membership saves the record too.
        store.save(&self.record);
        (self.data, self.leader, self.is_forced) = (Data::Current, Some(Leader::new(last_write)), is_forced);
    }

    /// Returns true if this master should start a new group for a replica that has promised `promised`.
    pub fn may_start_group(&mut self, promised: Term, now: Millis) -> bool {
        if !promised.is_none() {
            self.may_start_at = None;
        }
        self.record.promised.is_none() && self.may_start_at.is_some_and(|at| now >= at)
    }

    /// Makes this master a node that has never been in a group. The caller must close its replication links.
    pub fn reset(&mut self, now: Millis, store: &mut impl Store) {
        *self = Group::start(self.record.after_leaving(), false, now);
        store.save(&self.record);
    }
}

/// The master's side.
impl Group {
    /// Decides whether a replica that has promised `promised` may sync with this master.
    pub fn admit(&self, promised: Term) -> Result<(), Refusal> {
        if !self.is_leading() {
            return Err(Refusal::NotLeading);
        }
        if self.record.term.admits(promised) { Ok(()) } else { Err(Refusal::OtherTerm) }
    }

    /// Returns the offset up to which writes may be acknowledged, or `None` if this node is not leading.
    pub fn committed(&self) -> Option<u64> {
        self.leader.as_ref().map(|leader| if self.is_forced { u64::MAX } else { leader.committed })
    }

    /// Returns true if enough replicas have sent an ACK within `max_silence_ms` for new writes to be acknowledged.
    pub fn accepts_writes(&self, facts: &LeaderFacts<'_>, max_silence_ms: i64) -> bool {
        let responsive = || facts.followers.iter().filter(|follower| follower.silent_ms <= max_silence_ms);
        let is_counted = |id: NodeId| id == self.record.id || responsive().any(|follower| follower.id == id);
        // The membership lags behind a raised `min-replicas-to-ack` while there are too few replicas for the new value.
        let has_acks = self.record.membership.0.last().is_some_and(|set| set.acks >= facts.acks);
        self.is_leading() && (self.is_forced || has_acks && self.record.membership.has_write_quorum(is_counted))
    }

    /// Changes the attachment, which must have no spaces. The next call of `advance` appends a marker with it.
    pub fn attach(&mut self, attachment: String, store: &mut impl Store) -> Result<(), Refusal> {
        if !self.is_leading() {
            return Err(Refusal::NotLeading);
        }
        self.persist(Record { attachment, ..self.record.clone() }, store)?;
        self.leader.iter_mut().for_each(|leader| leader.attachment_end = None);
        Ok(())
    }

    /// Returns true if this master's attachment is committed, so that every later master starts with it or a newer one.
    pub fn is_attachment_committed(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.attachment_end.is_some_and(|end| end <= leader.committed))
    }

    /// Processes the replicas' ACKs. Calls `append` if a marker must be added to the replication stream; it returns the
    /// offset at the end of that marker.
    pub fn advance(&mut self, facts: &LeaderFacts<'_>, store: &mut impl Store, append: impl FnOnce(&Marker) -> u64) {
        let Some(leader) = &mut self.leader else { return };
        leader.commit(&self.record, facts.followers);
        let next = leader.next_membership(&self.record, facts);
        let next = next.map(|membership| Record { membership, ..self.record.clone() });
        let has_new_attachment = leader.attachment_end.is_none() && !self.record.attachment.is_empty();
        if let Some(record) = next.filter(|record| store.save(record)) {
            (self.record, self.is_forced, leader.membership_end) = (record, false, None);
        } else if self.record.membership.is_empty() || !(has_new_attachment || leader.has_new_follower(facts.followers))
        {
            return;
        }
        let sessions = facts.followers.iter().map(|follower| follower.session).collect();
        let Record { term, membership, attachment, .. } = self.record.clone();
        let end = append(&Marker { term, membership, sessions, attachment });
        leader.on_marker(facts.followers, end);
    }
}

/// The replica's side.
impl Group {
    /// Returns the message for a new connection to the master. `session` must be random.
    pub fn hello(&mut self, session: u64, is_eligible: bool, applied: Option<u64>) -> Hello {
        self.session = Some(session);
        Hello { session, is_eligible, report: self.report(applied) }
    }

    /// Records that a full sync has replaced the dataset.
    pub fn on_dataset_replaced(&mut self) {
        self.data = Data::Unknown;
    }

    /// Applies a marker from the replication stream. After an error, the replica must not acknowledge the marker.
    pub fn on_marker(&mut self, marker: &Marker, store: &mut impl Store) -> Result<(), Refusal> {
        // After a restart, the replica can receive markers that are older than its earlier ACKs.
        let is_named = self.session.is_some_and(|session| marker.sessions.contains(&session));
        if !is_named && (self.data == Data::Unknown || marker.term < self.record.term) {
            return Ok(());
        }
        let record = Record {
            id: self.record.id,
            promised: self.record.promised.max(marker.term),
            term: marker.term,
            has_led: false,
            membership: marker.membership.clone(),
            attachment: marker.attachment.clone(),
        };
        // The partial resync after a failure skips the marker, so the offset no longer matches the record.
        self.data = Data::Unknown;
        self.persist(record, store)?;
        (self.data, self.is_forced) = (Data::Current, false);
        Ok(())
    }

    /// Forgets the group and takes a new id. The caller must have closed the link to the master.
    pub fn leave(&mut self, store: &mut impl Store) {
        (self.record, self.data, self.is_forced) = (self.record.after_leaving(), Data::Unknown, false);
        // After a failure the old record stays on disk, which only makes the node more cautious at its next start.
        store.save(&self.record);
    }
}
