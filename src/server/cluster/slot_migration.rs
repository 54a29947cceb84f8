//! The driver of atomic slot migration, which performs the steps of `cluster::slot_migration` and reports their progress.
//!
//! `export` has the outgoing connections, `import` applies what arrives on an incoming one, and `commands` starts, lists
//! and cancels jobs. `slot_records` tells the replicas and the AOF about an import.
//!
//! Invariants: jobs advance only between execution units. The paused slots are updated before the next command runs,
//! unless the node waits for its disk and so serves no slot.
//!
//! Counterpart in Valkey: the I/O of `cluster_migrateslots.c`.

pub(crate) mod commands;
pub(crate) mod export;
pub(crate) mod import;

use redstart_base::millis::Millis;
use redstart_base::resp::encode;
use redstart_coordination::cluster::slot_migration::{JobName, Progress, State, Step};
use redstart_coordination::cluster::{Cluster, Facts, Slot, SlotSet};
use redstart_store::call::Args;
use redstart_store::command::spec::{NO_MANDATORY_KEYS, WRITE};

use super::{ClusterNode, slot_records};
use crate::Server;
use crate::exec::pause::{PausePurpose, PauseScope};
use crate::exec::registry::CommandId;

/// The connections and buffers of this node's migration jobs.
#[derive(Default)]
pub struct Transfers {
    outgoing: Vec<export::Outgoing>,
    incoming: Vec<import::Incoming>,
    /// The jobs whose slots accept no writes, and the union of these slots.
    pausing: Vec<JobName>,
    paused: SlotSet,
    /// True if an import's connection may have input that was not read, because it could not be applied then.
    has_deferred_read: bool,
}

impl Transfers {
    /// Returns the time at which [`drive`] has work that no I/O event announces.
    pub(super) fn due_us(&self, now_us: u64) -> u64 {
        match () {
            () if self.outgoing.iter().any(export::Outgoing::can_send_more) => 0,
            () if self.has_deferred_read => now_us + 1000,
            () => u64::MAX,
        }
    }
}

/// Moves data and advances all jobs. Called before the event loop sleeps.
#[inline]
pub(crate) fn drive(srv: &mut Server) {
    let Some(node) = &srv.cluster else { return };
    if !node.core.migrations.active().is_empty() || node.dropping.is_some() || !srv.replication.slot_records.is_empty()
    {
        drive_jobs(srv);
    }
}

#[cold]
fn drive_jobs(srv: &mut Server) {
    if srv.between_units().is_none() {
        return;
    }
    apply_config(srv);
    export::send_data(srv);
    import::resume_reading(srv);
    slot_records::publish(srv);
    let jobs = srv.cluster.iter().flat_map(|node| node.core.migrations.active());
    for name in jobs.map(|job| job.name).collect::<Vec<_>>() {
        // A step may complete at once and allow the next one.
        while let Some((state, progress)) = state_of(srv, name).map(|state| (state, progress(srv, name))) {
            debug_assert!(srv.between_units().is_some());
            update(srv, |core, facts| core.poll_migration(facts, name, progress));
            debug_assert!(srv.cluster.iter().all(|node| node.has_current_pause() || node.waits_for_disk()));
            if state_of(srv, name) == Some(state) {
                break;
            }
        }
    }
    slot_records::publish(srv);
    // The postponed commands must not outwait a cluster that is down. They are rejected when they are dispatched again.
    if srv.pause.is_on_for(PausePurpose::Handover) && srv.cluster.as_ref().is_some_and(|node| !node.core.state().is_ok)
    {
        srv.pause.release_postponed();
    }
}

fn state_of(srv: &Server, name: JobName) -> Option<State> {
    srv.cluster.as_ref()?.core.migrations.active().iter().find(|job| job.name == name).map(|job| job.state)
}

fn progress(srv: &mut Server, name: JobName) -> Progress {
    let mut progress = Progress::default();
    export::report(srv, name, &mut progress);
    import::report(srv, name, &mut progress);
    progress
}

/// Passes the directives to the state machine.
pub(super) fn apply_config(srv: &mut Server) {
    let (Some(node), config) = (&mut srv.cluster, &srv.config) else { return };
    let jobs = &mut node.core.migrations;
    jobs.settings.timeout_ms = i64::from(config.repl_timeout) * 1000;
    jobs.settings.max_unsent = u64::try_from(config.slot_migration_max_failover_repl_bytes).unwrap_or(u64::MAX);
    jobs.settings.max_jobs = usize::try_from(config.cluster_slot_migration_log_max_len).unwrap_or(usize::MAX);
    jobs.trim();
}

/// Gives the state machine an input, and performs the resulting steps and actions. Returns `None` outside cluster mode.
pub(super) fn update<R>(srv: &mut Server, input: impl FnOnce(&mut Cluster, &Facts) -> R) -> Option<R> {
    // The deadlines of a handover must be measured on the real clock.
    if !srv.exec.units.is_open() {
        srv.clock.refresh();
    }
    let facts = srv.cluster_facts();
    let result = input(&mut srv.cluster.as_mut()?.core, &facts);
    run_steps(srv);
    srv.run_cluster_actions();
    Some(result)
}

/// Performs the queued steps. Also called after the cluster's actions, because a bus message can end a job.
pub(super) fn run_steps(srv: &mut Server) {
    while let Some((name, step)) = srv.cluster.as_mut().and_then(|node| node.core.migrations.take_step()) {
        match step {
            Step::Connect(peer) => export::connect(srv, name, peer),
            Step::Snapshot => export::start_snapshot(srv, name),
            Step::Accept => import::accept(srv, name),
            Step::Send(signal) => {
                let mut bytes = Vec::new();
                encode::request(&mut bytes, ["CLUSTER", "SYNCSLOTS", signal.name()].map(str::as_bytes).into_iter());
                export::send(srv, name, &bytes);
                import::send(srv, name, &bytes);
            }
            Step::Persist { fsync } => import::persist(srv, name, fsync),
            Step::Close => {
                export::close(srv, name);
                import::close(srv, name);
            }
            Step::Discard => import::discard(srv, name),
        }
    }
    update_pause(srv);
}

fn fail(srv: &mut Server, name: JobName, message: &str) {
    update(srv, |core, facts| core.on_migration_error(facts, name, message));
}

/// Fails the running jobs, because a database has been emptied.
pub(crate) fn on_flush(srv: &mut Server) {
    if srv.cluster.as_ref().is_some_and(|node| !node.core.migrations.active().is_empty()) {
        update(srv, Cluster::on_flush);
    }
}

impl ClusterNode {
    fn has_current_pause(&self) -> bool {
        self.core.migrations.pausing().map(|job| job.name).eq(self.transfers.pausing.iter().copied())
    }
}

fn update_pause(srv: &mut Server) {
    let Some(node) = srv.cluster.as_mut().filter(|node| !node.has_current_pause()) else { return };
    let (jobs, transfers) = (&node.core.migrations, &mut node.transfers);
    transfers.pausing = jobs.pausing().map(|job| job.name).collect();
    transfers.paused = SlotSet::default();
    jobs.pausing().for_each(|job| transfers.paused.add_all(&job.slots));
    if transfers.pausing.is_empty() {
        srv.unpause_clients(PausePurpose::Handover);
    } else {
        srv.pause_clients(PausePurpose::Handover, PauseScope::Writes, Millis(i64::MAX));
    }
    srv.pause.release_postponed();
}

/// Returns true if a command that changes data, or is propagated, could change a slot that is being handed over.
pub(crate) fn may_change_paused_slot(srv: &Server, command_id: CommandId, args: Args<'_>) -> bool {
    let Some(node) = &srv.cluster else { return false };
    let spec = srv.registry.entry(command_id).spec;
    // A script may use keys that it has not declared.
    if spec.name == "exec" || spec.flags.has(NO_MANDATORY_KEYS) {
        return true;
    }
    match srv.registry.keys_of(command_id, args).first() {
        Some(key) => node.transfers.paused.has(Slot::of(key)),
        None => spec.flags.has(WRITE),
    }
}
