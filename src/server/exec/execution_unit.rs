//! Execution units, and the work that must wait until the current one ends.
//!
//! A script, a function call or a transaction is one execution unit, whose writes reach the AOF and replicas together
//! at its end. While one is open the dataset is in an intermediate state, yet other clients are served during a slow
//! script, and a transaction may contain administrative commands. This module tracks whether an execution unit is open,
//! provides `NoOpenUnit` as proof that none is, and holds deferred work. The clock is frozen during an execution unit
//! so that no key expires midway.
//!
//! Invariants: forking requires a `NoOpenUnit`. Eviction, applying the master's stream and handling a child's exit
//! check the same condition. While an execution unit is open, only the events allowed by `may_run_inside` are handled.
//!
//! Counterpart in C Redis: `isInsideYieldingLongCommand`, `server.in_exec`, `processEventsWhileBlocked`.

use redstart_os::sys::clock::{Clock, ticks};
use redstart_store::config::MasterAddr;

use super::checks::SlowPathFlags;
use crate::Server;
use crate::exec::Exec;
use crate::runtime::event_loop::{Ready, Route};
use crate::runtime::links::Owner;

/// Proof that no execution unit (command, transaction or script) is running and nothing is loading, so the dataset
/// matches the AOF and the replication stream.
#[derive(Debug)]
pub struct NoOpenUnit(());

/// An action deferred until the current execution unit (command, transaction or script) ends.
#[derive(Debug, PartialEq)]
pub enum Deferred {
    /// Replicate from this master, after REPLICAOF or a cluster reconfiguration.
    ReplicateFrom(MasterAddr),
    /// Promote this cluster node to master.
    Promote,
    /// Handle a change of slot ownership in the cluster.
    OwnersChanged,
    /// Save the snapshot that FLUSHALL takes when save points are configured.
    SaveAfterFlush,
}

#[derive(Default)]
pub struct ExecutionUnits {
    /// Number of open execution units. They nest when a transaction runs a script.
    depth: u32,
    deferred: Vec<Deferred>,
    /// I/O events that arrived during an execution unit and were deferred. They must be kept because the kernel reports
    /// each only once.
    events: Vec<Ready>,
}

impl ExecutionUnits {
    #[inline]
    pub fn is_open(&self) -> bool {
        self.depth > 0
    }

    /// Returns true if I/O events that were deferred during a transaction or script are waiting to be handled.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }
}

/// Returns true if I/O events from `route` are safe to handle during an execution unit, such as a slow script.
///
/// Clients are accepted and read: commands that do not touch data (SCRIPT KILL, SHUTDOWN NOSAVE) pass the pre-execution
/// checks, and the rest get BUSY. A child process's progress reports only update INFO. Signals are only recorded, and
/// an exited child is left to cron. Links to other servers are only marked ready; `may_deliver` decides when their
/// events are handled. Requests to `metrics-port` change nothing. Everything else transfers data and must wait.
fn may_run_inside(route: Route) -> bool {
    match route {
        Route::Client(_) | Route::Listener(_) | Route::BusListener(_) | Route::Link(_) => true,
        Route::ChildPipe | Route::SlotPipe | Route::Wake | Route::Appended => true,
        Route::MetricsListener | Route::Metrics(_) => true,
        Route::SyncPipe => false,
    }
}

/// Returns true if events of a link to another server may be delivered to the subsystem `owner` now. `between` is true
/// if no transaction or script is running. Events that change data are delivered only then.
pub fn may_deliver(owner: Owner, between: bool) -> bool {
    match owner {
        Owner::Master | Owner::MasterProbe | Owner::Migration(_) | Owner::Modules => between,
        // The cluster bus must be served, or other nodes would mark this one as failing. Messages that would change
        // data are deferred; see `cluster::bus`.
        Owner::Bus(_) => true,
        // Sentinel links can always be served, because a sentinel has no dataset that their events could change.
        Owner::Watched(_) => true,
    }
}

impl Exec {
    /// Opens an execution unit (a command, transaction or script), which must be closed with `Exec::close_unit`. The
    /// outermost unit refreshes the cached clock, and nested units see that same time.
    pub fn open_unit(&mut self, clock: &mut Clock) {
        self.open_unit_at(clock, ticks());
    }

    /// Like `Exec::open_unit`, for a caller that has just read `ticks`.
    pub fn open_unit_at(&mut self, clock: &mut Clock, ticks: u64) {
        if !self.units.is_open() {
            clock.refresh_at(ticks);
        }
        self.units.depth += 1;
    }

    /// Closes an execution unit. Closing the outermost unit refreshes the cached clock for the next command, because
    /// the unit may have run for a long time.
    pub fn close_unit(&mut self, clock: &mut Clock) {
        self.units.depth -= 1;
        if !self.units.is_open() {
            clock.refresh();
        }
    }

    /// Cancels a switch to master or replica that was deferred to the end of the execution unit.
    pub fn cancel_deferred_role_change(&mut self) {
        self.units.deferred.retain(|action| !matches!(action, Deferred::ReplicateFrom(_) | Deferred::Promote));
    }

    /// Defers an action until the execution unit ends. It runs before any further command.
    pub fn defer(&mut self, action: Deferred) {
        match action {
            Deferred::Promote => self.cancel_deferred_role_change(),
            // An earlier promotion must still close the link to the master, because it may have deleted the dataset.
            Deferred::ReplicateFrom(_) => {
                self.units.deferred.retain(|other| !matches!(other, Deferred::ReplicateFrom(_)))
            }
            Deferred::SaveAfterFlush | Deferred::OwnersChanged => self.units.deferred.retain(|other| *other != action),
        }
        self.units.deferred.push(action);
        self.set_flag(SlowPathFlags::DEFERRED, true);
    }
}

impl Server {
    /// Returns a `NoOpenUnit` if no execution unit is open and nothing is loading.
    #[inline]
    pub fn between_units(&self) -> Option<NoOpenUnit> {
        (!self.exec.units.is_open() && self.persistence.loading.is_none()).then_some(NoOpenUnit(()))
    }

    pub fn run_deferred(&mut self) {
        if self.between_units().is_none() {
            return;
        }
        self.exec.set_flag(SlowPathFlags::DEFERRED, false);
        for action in std::mem::take(&mut self.exec.units.deferred) {
            match action {
                Deferred::ReplicateFrom(master) => _ = self.follow_master(master),
                Deferred::Promote => _ = self.stop_following(),
                Deferred::OwnersChanged => self.owners_changed(),
                Deferred::SaveAfterFlush => self.save_after_flushall(),
            }
        }
    }

    /// Handles an I/O event now if that is safe, and otherwise defers it until the running transaction or script ends.
    pub fn handle_or_defer_event(&mut self, event: Ready) {
        if self.exec.units.is_open() && !may_run_inside(event.route) {
            self.exec.units.events.push(event);
        } else {
            self.on_ready(event);
        }
    }

    /// Moves the deferred events to the front of the event queue.
    pub fn requeue_deferred_events(&mut self) {
        if !self.exec.units.is_open() {
            let events = std::mem::take(&mut self.exec.units.events);
            self.event_loop.put_back(events);
        }
    }
}
