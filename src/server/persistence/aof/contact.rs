//! Annotates the AOF where it may lack writes of the shard: after an absence, at a full sync, and when it is stopped.
//!
//! A master that hangs or is cut off learns only later that it was replaced. Its AOF has timestamps for that time
//! already, so an annotation withdraws them (`aof::timeline`). Another annotation says since when the node has been a
//! master, so that a restart keeps that time.
//!
//! Counterpart in C Redis: none.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_coordination::repl::master::PeerState;
use redstart_os::sys::clock::Clock;
use redstart_store::aof::Annotation;
use redstart_store::aof::timeline::{ABSENT_PREFIX, GAP, MASTER_PREFIX, STOP, SYNC_PREFIX};
use redstart_store::config::{Config, MasterAddr};

use super::Aof;
use crate::replication::Replication;

/// Replicas acknowledge, and cron runs, at least once a second. A longer silence than this is an interruption.
const MAX_SILENCE_MS: i64 = 1500;
/// For this long after a stall, an acknowledgement may be one that has waited in its socket.
const STALE_INPUT_MS: i64 = 1000;
/// A master that has restarted may have been replaced while it was down. Sentinel or the cluster demotes it within this time.
const MAX_DEMOTION_DELAY_MS: i64 = 300_000;

/// When this node was last known to have the data of its shard. Times are on the steady clock.
#[derive(Debug, Default)]
pub(super) struct Contact {
    /// When a replica last followed this master, also as Unix seconds.
    with_replica: Option<(Millis, i64)>,
    /// When this node restarted as a master, also as Unix seconds, while nothing has confirmed that role.
    unconfirmed_start: Option<(Millis, i64)>,
    /// The master from which this node has its data.
    pub master: Option<MasterAddr>,
    /// The Unix time since which the AOF has only writes that this node ran as a master.
    pub master_since: Option<i64>,
    /// True if the last annotation that the AOF loader has read is a gap.
    has_loaded_gap: bool,
    checked_at: Option<Millis>,
    stall_ended_at: Option<Millis>,
    was_link_up: bool,
    was_replica: bool,
}

impl Contact {
    /// Takes `master_since` from the last period of the AOF. A replica and release 0.7.0 begin a period without that time.
    fn on_loaded(&mut self, annotation: Annotation<'_>) {
        let is_gap = annotation.line == GAP;
        if std::mem::replace(&mut self.has_loaded_gap, is_gap) && !is_gap {
            self.master_since = annotation.line.strip_prefix(MASTER_PREFIX.as_bytes()).and_then(num::parse_i64);
        }
    }

    fn update_as_master(&mut self, replication: &Replication, clock: &Clock, has_lease: bool) {
        let now = clock.steady();
        if self.checked_at.is_some_and(|at| now.since(at) > MAX_SILENCE_MS) {
            self.stall_ended_at = Some(now);
        }
        self.unconfirmed_start.take_if(|(start, _)| has_lease && now.since(*start) > MAX_DEMOTION_DELAY_MS);
        self.checked_at = Some(now);
        self.was_link_up = false;
        self.master = None;
        let online = replication.replicas.iter().filter(|replica| replica.state == PeerState::Online);
        let Some(acked_at) = online.map(|replica| replica.ack_time).max() else { return };
        let may_be_stale = self.stall_ended_at.is_some_and(|end| acked_at.since(end) < STALE_INPUT_MS);
        if has_lease && !may_be_stale && now.since(acked_at) <= MAX_SILENCE_MS {
            self.with_replica = Some((now, clock.now().secs()));
            self.unconfirmed_start = None;
        }
    }

    /// Returns the Unix time of the last contact, if this replica has just found that it was absent since then.
    fn take_absence(&mut self, replication: &Replication, config: &Config, clock: &Clock) -> Option<i64> {
        let replica = replication.replica_state.as_ref()?;
        let now = clock.steady();
        let was_link_up = std::mem::replace(&mut self.was_link_up, replica.is_up());
        if self.checked_at.is_none() || replica.is_up() && !was_link_up {
            self.master.clone_from(&config.replicaof);
        }
        self.checked_at = Some(now);
        if let Some((_, unix_time)) = self.unconfirmed_start.take() {
            return Some(unix_time);
        }
        if let Some((at, unix_time)) = self.with_replica.take() {
            // In a planned failover, the contact lasts until the demotion.
            return (now.since(at) > MAX_SILENCE_MS).then_some(unix_time);
        }
        // A link that the network has cut counts as up until `repl-timeout`.
        let silence_ms = replica.link.data_age(now).filter(|_| was_link_up && !replica.is_up())?;
        let has_missed_ping = silence_ms > i64::from(config.repl_ping_replica_period) * 1000 + MAX_SILENCE_MS;
        has_missed_ping.then(|| clock.now().plus(-silence_ms).secs())
    }
}

impl Aof {
    pub(super) fn on_loaded_annotation(&mut self, annotation: Annotation<'_>) {
        self.history.on_loaded(annotation);
        self.contact.on_loaded(annotation);
    }

    /// Runs from cron. `has_lease` is false for a cluster master that the other nodes are free to replace.
    pub(super) fn check_contact(&mut self, replication: &Replication, config: &Config, clock: &Clock, has_lease: bool) {
        let was_replica = std::mem::replace(&mut self.contact.was_replica, replication.is_replica());
        if was_replica {
            self.contact.master_since = Some(clock.now().secs());
        }
        // The next period records the new role.
        if was_replica != replication.is_replica() && self.history.is_recording {
            self.end_period(clock.now().secs());
        }
        if replication.is_replica() {
            self.annotate_absence(replication, config, clock);
        } else {
            if self.contact.checked_at.is_none() && self.history.loaded_time.is_some() {
                self.contact.unconfirmed_start = Some((clock.steady(), clock.now().secs()));
            }
            self.contact.update_as_master(replication, clock, has_lease);
        }
    }

    pub(crate) fn master_since(&self) -> Option<i64> {
        self.contact.master_since.filter(|_| !self.contact.was_replica)
    }

    /// Marks the end of the data that a full sync is about to replace.
    pub(crate) fn annotate_full_sync(&mut self, replication: &Replication, config: &Config, clock: &Clock) {
        // The sync may follow a demotion before cron has run.
        self.annotate_absence(replication, config, clock);
        self.end_period_with(&format!("{SYNC_PREFIX}{}\r\n", clock.now().secs()), config, clock);
    }

    /// Without this mark, an AOF that is started again within the same second would look like a rewrite.
    pub(super) fn annotate_stop(&mut self, config: &Config, clock: &Clock) {
        self.end_period_with(&format!("{STOP}\r\n"), config, clock);
    }

    fn annotate_absence(&mut self, replication: &Replication, config: &Config, clock: &Clock) {
        if let Some(last_contact) = self.contact.take_absence(replication, config, clock) {
            self.end_period_with(&format!("{ABSENT_PREFIX}{last_contact}\r\n"), config, clock);
        }
    }

    fn end_period_with(&mut self, annotation: &str, config: &Config, clock: &Clock) {
        if config.aof_history_seconds > 0 && self.is_open() {
            self.end_period(clock.now().secs());
            self.journal.append(|buffer| buffer.extend_from_slice(annotation.as_bytes()));
        }
    }
}
