//! Atomic slot migration: the jobs that move whole slots to another master, and the handover of these slots.
//!
//! A job is an export on the source (`export`) and an import on the target (`import`). Both ends exchange [`Signal`]s
//! on one connection, which also carries the keys. The driver performs the queued [`Step`]s and reports its
//! [`Progress`]. `docs/internals/slot-migration.md` describes the protocol.
//!
//! Invariants: the source accepts no write to the slots while the target may claim them. The target accepts none
//! until the source has released them. The target takes the slots only in [`Cluster::poll_migration`] or, with
//! `min-replicas-to-ack`, in [`Cluster::advance_group`].
//!
//! Counterpart in Valkey: the state machines of `cluster_migrateslots.c`.

mod epoch;
mod export;
mod import;

use std::collections::VecDeque;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::slots::{Slot, SlotSet};

use super::NodeId;
use super::admin::SetSlotAction;
use super::core::{Cluster, Facts, Level, Via};
use super::nodes::{MYSELF, Peer};
use super::wire::Message;

/// The name of a job, which is the same on both nodes.
pub type JobName = RunId;

/// The target claims the slots only within this time after it has sent [`Signal::RequestFailover`].
const CLAIM_MS: i64 = 1_500;
/// The source waits this long for the claim after its grant, which is later than the target's request. The difference
/// to `CLAIM_MS` covers clock drift. Valkey also stays paused for at least this long.
const GRANT_MS: i64 = 2_000;
const _: () = assert!(CLAIM_MS < GRANT_MS);
const ACK_INTERVAL_MS: i64 = 1_000;
/// The interval between pings to the other node while the outcome of a handover is unknown.
const PING_INTERVAL_MS: i64 = 100;

/// A subcommand of CLUSTER SYNCSLOTS that has no arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    Ack,
    SnapshotEof,
    RequestPause,
    Paused,
    RequestFailover,
    FailoverGranted,
}

impl Signal {
    pub fn name(self) -> &'static str {
        match self {
            Signal::Ack => "ACK",
            Signal::SnapshotEof => "SNAPSHOT-EOF",
            Signal::RequestPause => "REQUEST-PAUSE",
            Signal::Paused => "PAUSED",
            Signal::RequestFailover => "REQUEST-FAILOVER",
            Signal::FailoverGranted => "FAILOVER-GRANTED",
        }
    }

    pub fn parse(word: &[u8]) -> Option<Signal> {
        use Signal::*;
        let all = [Ack, SnapshotEof, RequestPause, Paused, RequestFailover, FailoverGranted];
        all.into_iter().find(|signal| word.eq_ignore_ascii_case(signal.name().as_bytes()))
    }
}

/// I/O that the driver must perform for a job. Steps must be performed in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Connect to this node. An export sends ESTABLISH, and an import asks the source to export. Report the reply to
    /// [`Cluster::on_migration_accepted`] or [`Cluster::on_migration_error`].
    Connect(Peer),
    /// Start to send a snapshot of the slots. All later writes to them must follow the snapshot.
    Snapshot,
    /// Reply OK to ESTABLISH, and apply the keys and writes that follow.
    Accept,
    /// Send a signal after all data so far.
    Send(Signal),
    /// Store the data received so far on a replica or in the AOF, and then report [`Progress::is_persisted`].
    Persist { fsync: bool },
    /// Close the job's connection and stop its snapshot.
    Close,
    /// Delete the keys that a failed import has received.
    Discard,
}

/// The state of a job's I/O.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Export: a child process can be started.
    pub can_fork: bool,
    /// Export: the whole snapshot has been passed to the connection.
    pub is_snapshot_sent: bool,
    /// Export: the number of bytes that wait to be sent.
    pub unsent: u64,
    /// Import: the number of bytes received so far.
    pub received: u64,
    /// Import: the slots have no keys left from earlier, and the replicas have been told about the import.
    pub is_prepared: bool,
    /// Import: the last [`Step::Persist`] has completed.
    pub is_persisted: bool,
    /// Import: a client pause forbids changes of the dataset.
    pub is_frozen: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Success,
    Failed,
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    // The states of an export, in order.
    Connecting,
    WaitingToSnapshot,
    Snapshotting,
    /// The source sends the writes that it buffered during the snapshot.
    CatchingUp,
    /// The source has sent SNAPSHOT-EOF.
    Streaming,
    WaitingToPause,
    Paused,
    /// The target may have claimed the slots.
    Granted,
    // The states of an import, in order.
    /// CLUSTER MIGRATION IMPORT has asked the source to connect.
    Requested,
    Preparing,
    WaitingForAck,
    Receiving,
    PersistingSnapshot,
    WaitingForPaused,
    PersistingWrites,
    FailoverRequested,
    FailoverGranted,
    /// This node owns the slots, but the source may not know that yet.
    Claimed,
    /// This node's master runs the import.
    OnMaster,
    Finished(Outcome),
}

impl State {
    /// Returns the name of the closest state in Valkey.
    pub fn name(self) -> &'static str {
        match self {
            State::Connecting | State::Requested => "connecting",
            State::WaitingToSnapshot => "waiting-to-snapshot",
            State::Snapshotting => "snapshotting",
            State::CatchingUp | State::Streaming => "replicating",
            State::WaitingToPause => "waiting-to-pause",
            State::Paused => "failover-paused",
            State::Granted | State::FailoverGranted | State::Claimed => "failover-granted",
            State::Preparing | State::WaitingForAck => "waiting-for-ack",
            State::Receiving | State::PersistingSnapshot => "receiving-snapshot",
            State::WaitingForPaused | State::PersistingWrites => "waiting-for-paused",
            State::FailoverRequested => "failover-requested",
            State::OnMaster => "occurring-on-primary",
            State::Finished(Outcome::Success) => "success",
            State::Finished(Outcome::Failed) => "failed",
            State::Finished(Outcome::Cancelled) => "cancelled",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Job {
    pub name: JobName,
    pub is_export: bool,
    /// The job began with CLUSTER MIGRATION IMPORT on this node.
    pub is_requested: bool,
    /// The target of an export, or the source of an import. `None` for an import that this node's master runs.
    pub other: Option<NodeId>,
    pub slots: SlotSet,
    pub state: State,
    /// Why the job failed.
    pub message: String,
    /// The wall-clock times of the job's creation, its last change of state and the last ACK.
    pub created: Millis,
    pub updated: Millis,
    pub acked: Millis,
    /// How long the source paused writes.
    pub pause_ms: i64,
    /// The copy-on-write size of the snapshot's child process, in bytes.
    pub cow_bytes: u64,
    /// When the job entered its state. This and the following times are monotonic.
    since: Millis,
    heard_at: Millis,
    /// When this node last sent an ACK or, after the connection has served its purpose, a ping.
    sent_at: Millis,
    /// The lowest `Progress::unsent` of an export in this state, or the highest `Progress::received` of an import.
    best_progress: u64,
    /// The version of the slot ownership table against which the job was last checked.
    owners_version: Option<u64>,
    /// The job was cancelled when the source might already have granted the handover.
    is_cancelled: bool,
    /// The config epoch with which the source overrides a claim that it has not seen.
    overriding_epoch: Option<u64>,
}

impl Job {
    fn new(facts: &Facts, name: JobName, other: Option<NodeId>, slots: SlotSet, state: State) -> Job {
        Job {
            name,
            is_export: state == State::Connecting,
            is_requested: state == State::Requested,
            other,
            slots,
            state,
            message: String::new(),
            created: facts.wall,
            updated: facts.wall,
            acked: facts.wall,
            pause_ms: 0,
            cow_bytes: 0,
            since: facts.now,
            heard_at: facts.now,
            sent_at: facts.now,
            best_progress: 0,
            owners_version: None,
            is_cancelled: false,
            overriding_epoch: None,
        }
    }

    fn enter(&mut self, facts: &Facts, state: State) {
        debug_assert!(state != State::Granted || self.state == State::Paused, "a grant without a pause");
        let stays_paused = matches!(state, State::Granted | State::Claimed | State::Finished(_));
        debug_assert!(stays_paused || !self.is_pausing(), "writes resume before the handover has ended");
        if matches!(self.state, State::Paused | State::Granted) {
            self.pause_ms += facts.now.since(self.since);
        }
        (self.state, self.since, self.updated) = (state, facts.now, facts.wall);
    }

    /// Returns true if this node is receiving the slots and does not own them yet.
    pub fn is_importing(&self) -> bool {
        !self.is_export
            && !matches!(self.state, State::Requested | State::Claimed | State::OnMaster | State::Finished(_))
    }

    fn is_pausing(&self) -> bool {
        matches!(self.state, State::Paused | State::Granted | State::Claimed)
    }

    /// Returns true if this node alone can still end the job without moving the slots.
    fn can_abort(&self) -> bool {
        !matches!(self.state, State::Granted | State::Claimed | State::OnMaster)
    }

    fn describe(&self) -> String {
        let direction = if self.is_export { "to" } else { "from" };
        let other = self.other.map(|id| format!(" {direction} node {id}")).unwrap_or_default();
        format!("Slot migration {} (slots {}{other})", self.name, self.slots)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct MigrationSettings {
    /// `repl-timeout`, in ms.
    pub timeout_ms: i64,
    /// `slot-migration-max-failover-repl-bytes`: the source pauses writes once at most this many bytes are unsent.
    pub max_unsent: u64,
    /// `cluster-slot-migration-log-max-len`.
    pub max_jobs: usize,
    /// DEBUG SLOTMIGRATION: exports do not pause, and imports do not claim their slots.
    pub prevent_pause: bool,
    pub prevent_failover: bool,
}

impl Default for MigrationSettings {
    fn default() -> MigrationSettings {
        let (prevent_pause, prevent_failover) = (false, false);
        MigrationSettings { timeout_ms: 60_000, max_unsent: 0, max_jobs: 1000, prevent_pause, prevent_failover }
    }
}

/// The migration jobs of a node.
#[derive(Debug, Default)]
pub struct Migrations {
    pub settings: MigrationSettings,
    /// The unfinished jobs, oldest first. Their names are distinct.
    active: Vec<Job>,
    /// The finished jobs, latest first.
    finished: VecDeque<Job>,
    steps: VecDeque<(JobName, Step)>,
    reservation: Option<epoch::Reservation>,
    /// The slots that a replica still lists as its master's, although the replication stream has reported their loss.
    /// A promotion leaves them unassigned, and does not change this set.
    pub lost_by_master: SlotSet,
    /// The replication offset of the latest such report.
    lost_at_offset: u64,
}

impl Migrations {
    pub fn active(&self) -> &[Job] {
        &self.active
    }

    /// Returns the unfinished jobs and then the finished ones, each latest first.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.active.iter().rev().chain(&self.finished)
    }

    pub fn find(&self, name: JobName) -> Option<&Job> {
        self.jobs().find(|job| job.name == name)
    }

    /// Returns the next step for the driver.
    pub fn take_step(&mut self) -> Option<(JobName, Step)> {
        self.steps.pop_front()
    }

    /// Returns the jobs whose slots must accept no writes. The driver must enforce this before the next command.
    pub fn pausing(&self) -> impl Iterator<Item = &Job> {
        self.active.iter().filter(|job| job.is_pausing())
    }

    pub fn record_cow_size(&mut self, name: JobName, bytes: u64) {
        if let Some(at) = self.position(name) {
            self.active[at].cow_bytes = bytes;
        }
    }

    /// Forgets the oldest finished jobs beyond the configured number.
    pub fn trim(&mut self) {
        self.finished.truncate(self.settings.max_jobs.saturating_sub(self.active.len()));
    }

    /// Returns an error if CLUSTER SETSLOT would interfere with a job. Tools send SETSLOT NODE to every master, so that
    /// stays allowed for unrelated slots.
    pub(super) fn check_setslot(&self, slot: Slot, action: SetSlotAction) -> Result<(), String> {
        let opens_slot = matches!(action, SetSlotAction::Migrating(_) | SetSlotAction::Importing(_));
        match self.active.iter().find(|job| job.state != State::Claimed && (opens_slot || job.slots.has(slot))) {
            Some(job) if job.is_export => Err("Slot export in progress.".to_owned()),
            Some(_) => Err("Slot import in progress.".to_owned()),
            None => Ok(()),
        }
    }

    /// Returns true if another node may have claimed slots of this node without its knowledge.
    pub fn has_granted(&self) -> bool {
        self.active.iter().any(|job| job.state == State::Granted)
    }

    fn position(&self, name: JobName) -> Option<usize> {
        self.active.iter().position(|job| job.name == name)
    }

    /// Moves the job at position `at` to `state`, and queues the step that begins this state.
    fn advance(&mut self, facts: &Facts, at: usize, state: State, step: Step) {
        self.active[at].enter(facts, state);
        self.steps.push_back((self.active[at].name, step));
    }
}

impl Cluster {
    /// Returns an error if this node cannot take part in a migration now.
    pub fn check_may_migrate(&self) -> Result<(), String> {
        let refusal = match () {
            () if !self.nodes.me().is_master() => "Slot migration can only be used on primary nodes.",
            () if !self.owners.importing.is_empty() => "Slots are being manually imported",
            () if !self.owners.migrating.is_empty() => "Slots are being manually migrated",
            () => return Ok(()),
        };
        Err(refusal.to_owned())
    }

    /// Returns the node that owns all of `slots`.
    pub(crate) fn sole_owner(&self, slots: &SlotSet) -> Result<Peer, String> {
        let mut found = None;
        for slot in slots.iter() {
            let owner = self.owners.of(slot).ok_or_else(|| format!("Slot {slot} has no node served."))?;
            if *found.get_or_insert(owner) != owner {
                return Err("Requested slots span multiple shards".to_owned());
            }
        }
        found.ok_or_else(|| "No slot ranges specified".to_owned())
    }

    /// Handles the OK reply to the request of [`Step::Connect`].
    pub fn on_migration_accepted(&mut self, facts: &Facts, name: JobName) {
        let jobs = &mut self.migrations;
        if let Some(at) = jobs.position(name).filter(|at| jobs.active[*at].state == State::Connecting) {
            jobs.active[at].heard_at = facts.now;
            jobs.advance(facts, at, State::WaitingToSnapshot, Step::Send(Signal::Ack));
        }
    }

    pub fn on_migration_signal(&mut self, facts: &Facts, name: JobName, signal: Signal) {
        let Some(at) = self.migrations.position(name) else { return };
        let job = &mut self.migrations.active[at];
        job.heard_at = facts.now;
        if signal == Signal::Ack {
            job.acked = facts.wall;
        }
        let is_expected = if job.is_export {
            self.on_export_signal(facts, at, signal)
        } else {
            self.on_import_signal(facts, at, signal)
        };
        if !is_expected {
            self.on_migration_error(facts, name, "Unexpected state machine transition");
        }
    }

    /// Handles the loss of a job's connection, or any other failure of its I/O. A job whose handover has begun goes on,
    /// because the cluster bus decides its outcome.
    pub fn on_migration_error(&mut self, facts: &Facts, name: JobName, message: &str) {
        let Some(at) = self.migrations.position(name) else { return };
        if self.migrations.active[at].can_abort() {
            self.finish_job(facts, at, Outcome::Failed, message);
        } else {
            self.migrations.steps.push_back((name, Step::Close));
            // Ask for the outcome at once. A Valkey target closes the connection after its claim, but an idle one
            // announces the claim only at its next timer event, up to 100 ms later.
            self.migrations.active[at].sent_at = facts.now.plus(-PING_INTERVAL_MS);
            self.ping_other_node(facts, at);
        }
    }

    /// Fails all jobs, because the dataset has been emptied.
    pub fn on_flush(&mut self, facts: &Facts) {
        while let Some(at) = self.migrations.active.iter().position(Job::can_abort) {
            self.finish_job(facts, at, Outcome::Failed, "Data was flushed");
        }
    }

    /// Cancels the jobs that match `filter`, and returns their number. A job whose handover may have been granted goes
    /// on: it needs one more round trip, whereas an unused grant keeps the source paused until it expires.
    pub fn cancel_migrations(&mut self, facts: &Facts, filter: impl Fn(&Job) -> bool) -> usize {
        let mut cancelled = 0;
        for at in (0..self.migrations.active.len()).rev() {
            let job = &mut self.migrations.active[at];
            if !filter(job) || matches!(job.state, State::Claimed | State::OnMaster) {
                continue;
            }
            cancelled += 1;
            if matches!(job.state, State::Granted | State::FailoverRequested | State::FailoverGranted) {
                job.is_cancelled = true;
            } else {
                self.finish_job(facts, at, Outcome::Cancelled, "");
            }
        }
        cancelled
    }

    /// Advances a job. Must be called after any input and at least ten times per second, but only between commands.
    pub fn poll_migration(&mut self, facts: &Facts, name: JobName, progress: Progress) {
        let Some(at) = self.migrations.position(name) else { return };
        let job = &mut self.migrations.active[at];
        if !job.is_export && progress.received > job.best_progress {
            (job.best_progress, job.heard_at) = (progress.received, facts.now);
        }
        if let Some((outcome, message)) = self.check_job(facts, at) {
            return self.finish_job(facts, at, outcome, message);
        }
        let job = &mut self.migrations.active[at];
        // An ACK must not precede the reply to ESTABLISH, or interrupt the snapshot.
        let is_silent = matches!(
            job.state,
            State::Connecting | State::Snapshotting | State::Requested | State::Preparing | State::WaitingForAck
        );
        if job.can_abort() && !is_silent && facts.now.since(job.sent_at) >= ACK_INTERVAL_MS {
            job.sent_at = facts.now;
            self.migrations.steps.push_back((name, Step::Send(Signal::Ack)));
        }
        if job.is_export { self.poll_export(facts, at, progress) } else { self.poll_import(facts, at, progress) }
    }

    /// Returns the job's outcome if the other node is silent, or if the slots have changed their owner.
    fn check_job(&mut self, facts: &Facts, at: usize) -> Option<(Outcome, &'static str)> {
        let version = Some(self.owners.version());
        let job = &mut self.migrations.active[at];
        if !job.is_export && !self.nodes.me().is_master() && job.is_importing() {
            // The job may have no record yet, so no new master would ever end it.
            if job.state == State::Preparing {
                return Some((Outcome::Failed, "This node is no longer a master"));
            }
            // The new master deletes the imported keys and reports the outcome.
            self.migrations.advance(facts, at, State::OnMaster, Step::Close);
            return None;
        }
        if job.can_abort() && facts.now.since(job.heard_at) > self.migrations.settings.timeout_ms {
            return Some((Outcome::Failed, "Timed out after too long with no interaction"));
        }
        if job.state == State::OnMaster || std::mem::replace(&mut job.owners_version, version) == version {
            return None;
        }
        let job = &self.migrations.active[at];
        let owner = self.sole_owner(&job.slots).ok();
        let is_other = owner.is_some_and(|owner| Some(self.nodes[owner].id) == job.other);
        let failure = match job.state {
            State::Granted if is_other => return Some((Outcome::Success, "")),
            State::Claimed if self.has_recorded(&job.slots) => None,
            _ if job.is_export || job.state == State::Claimed => {
                (owner != Some(MYSELF)).then_some("Slots are no longer owned by myself")
            }
            _ if owner == Some(MYSELF) => Some("Slots were unexpectedly assigned to myself during import"),
            _ => (!is_other).then_some("Slots are no longer owned by source node"),
        };
        failure.map(|message| (Outcome::Failed, message))
    }

    /// Ends the handovers whose outcome this bus message shows. Called after the message's claims have been applied.
    pub(super) fn confirm_handovers(&mut self, facts: &Facts, via: Via, message: &Message) {
        self.record_echo(via, message);
        for at in (0..self.migrations.active.len()).rev() {
            let job = &self.migrations.active[at];
            match job.state {
                State::Claimed if self.is_from_successor(job, message) => self.on_source_message(facts, at, message),
                _ if job.other != Some(message.sender) => {}
                State::Granted if self.settings.has_ack_group => {}
                State::Granted => self.on_target_message(facts, at, via, message),
                State::Claimed => self.on_source_message(facts, at, message),
                _ => {}
            }
        }
    }

    /// Pings the job's other node regularly. Its replies show whether the slots have moved.
    fn ping_other_node(&mut self, facts: &Facts, at: usize) {
        let job = &mut self.migrations.active[at];
        let peer = job.other.and_then(|id| self.nodes.find(id)).filter(|peer| Cluster::is_linked(&self.nodes[*peer]));
        if let Some(peer) = peer.filter(|_| facts.now.since(job.sent_at) >= PING_INTERVAL_MS) {
            job.sent_at = facts.now;
            self.ping(facts, peer);
        }
    }

    fn add_job(&mut self, job: Job) {
        self.log(Level::Notice, format!("{} started.", job.describe()));
        self.migrations.active.push(job);
    }

    /// Ends the job with this name, if it is running.
    pub(super) fn end_job(&mut self, facts: &Facts, name: JobName, outcome: Outcome, message: &str) {
        if let Some(at) = self.migrations.position(name) {
            self.finish_job(facts, at, outcome, message);
        }
    }

    fn finish_job(&mut self, facts: &Facts, at: usize, outcome: Outcome, message: &str) {
        let mut job = self.migrations.active.remove(at);
        let (outcome, message) = match outcome {
            Outcome::Failed if job.is_cancelled => (Outcome::Cancelled, ""),
            _ => (outcome, message),
        };
        self.migrations.steps.push_back((job.name, Step::Close));
        if job.is_importing() {
            self.migrations.steps.push_back((job.name, Step::Discard));
        }
        job.enter(facts, State::Finished(outcome));
        job.message = message.to_owned();
        let (what, took) = (job.describe(), facts.wall.since(job.created));
        match outcome {
            Outcome::Success => self.log(Level::Notice, format!("{what} succeeded after {took} ms.")),
            Outcome::Cancelled => self.log(Level::Notice, format!("{what} was cancelled.")),
            Outcome::Failed => self.log(Level::Warning, format!("{what} failed: {message}")),
        }
        self.on_job_ended(facts, job.name);
        self.migrations.finished.push_front(job);
        self.migrations.reservation.take_if(|reservation| !reservation.is_shared);
    }
}
