//! [`ExecutionUnits`]: what runs as one, and what must wait until it has.
//!
//! A script, a function and a transaction are one unit each: the append only file and replicas get all that it did at
//! its end. While one is open the data set is half of something, and yet others are served beside a slow script, and a
//! transaction may hold commands of an administrator.
//!
//! *Duty:* know whether a unit is open; be the proof that none is ([`NoOpenUnit`]); keep what must wait for its end; let
//! time stand still in it, so that no key runs out halfway.
//! *Invariants:* who forks asks for that proof; who evicts, runs what a master says or draws conclusions from the end of
//! a child looks for it. What may be done for others while a unit is open is what [`may_run_inside`] names, and nothing
//! else. *Counterpart in C Redis:* `isInsideYieldingLongCommand`, `server.in_exec`, `processEventsWhileBlocked`.

use super::Server;
use super::checks::SlowPathFlags;
use crate::config::MasterAddr;
use crate::server::event_loop::{Ready, Route};
use crate::server::links::Owner;

/// No unit is open, and nothing is being loaded: the data set is what the append only file and the stream say.
#[derive(Debug)]
pub struct NoOpenUnit(());

/// What a command inside a unit has asked for.
#[derive(Debug, PartialEq)]
pub enum Deferred {
    /// REPLICAOF, or a node of a cluster has another master.
    ReplicateFrom(MasterAddr),
    /// A node of a cluster has become a master.
    Promote,
    /// Slots of the cluster have other owners.
    OwnersChanged,
    /// The snapshot that FLUSHALL makes where there are save points.
    SaveAfterFlush,
}

#[derive(Default)]
pub struct ExecutionUnits {
    /// Units within each other: a transaction may run a script.
    depth: u32,
    deferred: Vec<Deferred>,
    /// Events that came while a unit was open. The kernel tells of each only once.
    events: Vec<Ready>,
}

impl ExecutionUnits {
    #[inline]
    pub fn is_open(&self) -> bool {
        self.depth > 0
    }

    /// Events wait that can be dealt with now.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }
}

/// What is harmless in the middle of a unit. Connections are taken in and read: the gates let through what neither
/// reads nor changes data (SCRIPT KILL, SHUTDOWN NOSAVE), and all others hear BUSY. What a child reports are numbers for
/// INFO. A signal is noted; a child that has ended is left to cron. Of a link it is noted that it is ready: who hears of
/// that, [`may_hear`] says. All the rest brings data, or sends data off.
fn may_run_inside(route: Route) -> bool {
    match route {
        Route::Client(_) | Route::Listener(_) | Route::BusListener(_) | Route::Link(_) => true,
        Route::ChildPipe | Route::Wake | Route::Appended => true,
        Route::SyncPipe => false,
    }
}

/// Whether the owner of a link is told what has come of it: at any time, or only `between` units, because data change.
pub(super) fn may_deliver(owner: Owner, between: bool) -> bool {
    match owner {
        Owner::Master => between,
        // A node that keeps silent for long is held for dead. What would change data waits: see `cluster::bus`.
        Owner::Bus(_) => true,
        // A sentinel has no data.
        Owner::Watched(_) => true,
    }
}

impl Server {
    /// A unit begins; [`Server::close_unit`] is called for it in any case.
    /// The outermost one takes its own moment, which is that of all in it.
    pub(super) fn open_unit(&mut self) {
        if !self.exec.units.is_open() {
            self.clock.refresh();
        }
        self.exec.units.depth += 1;
    }

    /// Whoever comes next in this turn must not live in the past: the unit may have taken long.
    pub(super) fn close_unit(&mut self) {
        self.exec.units.depth -= 1;
        if !self.exec.units.is_open() {
            self.clock.refresh();
        }
    }

    /// The proof, if it can be given.
    #[inline]
    pub fn between_units(&self) -> Option<NoOpenUnit> {
        (!self.exec.units.is_open() && self.persistence.loading.is_none()).then_some(NoOpenUnit(()))
    }

    /// Does something as soon as the unit is closed: before the next command of anybody runs.
    pub fn defer(&mut self, action: Deferred) {
        match action {
            // The last word on the role is the one that counts.
            Deferred::ReplicateFrom(_) | Deferred::Promote => self.cancel_deferred_role_change(),
            Deferred::SaveAfterFlush | Deferred::OwnersChanged => {
                self.exec.units.deferred.retain(|other| *other != action)
            }
        }
        self.exec.units.deferred.push(action);
        self.exec.set_flag(SlowPathFlags::DEFERRED, true);
    }

    /// Whom this server would follow, or not, at the end of the unit.
    pub(super) fn cancel_deferred_role_change(&mut self) {
        self.exec.units.deferred.retain(|action| !matches!(action, Deferred::ReplicateFrom(_) | Deferred::Promote));
    }

    pub(super) fn run_deferred(&mut self) {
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

    /// Deals with an event now, or when the unit is closed.
    pub(super) fn handle_or_defer_event(&mut self, event: Ready) {
        if self.exec.units.is_open() && !may_run_inside(event.route) {
            self.exec.units.events.push(event);
        } else {
            self.on_ready(event);
        }
    }

    /// The events that had to wait are the next ones.
    pub(super) fn requeue_deferred_events(&mut self) {
        if !self.exec.units.is_open() {
            let events = std::mem::take(&mut self.exec.units.events);
            self.event_loop.put_back(events);
        }
    }
}
