//! Pauses (CLIENT PAUSE, FAILOVER, SHUTDOWN): for a while, commands wait instead of running.
//!
//! *Duty:* say whether a command must wait, park it with its client, and run what was parked when the pause is over.
//! While it lasts the data set stands still: nothing expires (overdue keys are hidden) and nothing is evicted.
//! *Does not know:* why somebody wants it. *Invariants:* a parked client is `BLOCKED` and `POSTPONED` until its
//! command is dispatched again, so what it sent behind that command waits too; `SlowPathFlags::PAUSED` is raised exactly as
//! long as there is a pause, so nobody pays for the question otherwise.
//! *Counterpart in C Redis:* `pauseClients`, `BLOCKED_POSTPONE`, `checkClientPauseTimeoutAndReturnIfPaused`.

use std::collections::VecDeque;

use super::Server;
use super::checks::SlowPathFlags;
use super::client::Flags;
use super::registry::CommandId;
use crate::base::millis::Millis;
use crate::call::{Args, ClientRef};
use crate::command::spec::{MAY_REPLICATE, WRITE};

/// What waits; the later one includes the earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseScope {
    /// What changes data, or is sent to replicas.
    Writes,
    Everything,
}

/// Who wants the pause; each ends its own only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PausePurpose {
    /// CLIENT PAUSE.
    Command,
    Shutdown,
    Failover,
    /// This node asks a majority of its cluster whether it still is a master.
    Majority,
    /// This master waits for its sentinels, or for replicas in their place.
    Lease,
}

impl PausePurpose {
    const ALL: [PausePurpose; 5] = [
        PausePurpose::Command,
        PausePurpose::Shutdown,
        PausePurpose::Failover,
        PausePurpose::Majority,
        PausePurpose::Lease,
    ];
}

#[derive(Default)]
pub struct Pause {
    /// By [`PausePurpose`].
    current: [Option<(PauseScope, Millis)>; PausePurpose::ALL.len()],
    /// Clients whose command was parked, in the order in which they came.
    parked: VecDeque<ClientRef>,
    /// Those of an ended pause: their commands are dispatched again before the loop sleeps.
    released: VecDeque<ClientRef>,
}

impl Pause {
    pub fn is_on(&self) -> bool {
        self.scope().is_some()
    }

    pub fn is_on_for(&self, purpose: PausePurpose) -> bool {
        self.current[purpose as usize].is_some()
    }

    /// What waits now.
    fn scope(&self) -> Option<PauseScope> {
        self.current.iter().flatten().map(|(scope, _)| *scope).max()
    }

    /// When the next one ends by itself.
    pub fn end(&self) -> Option<Millis> {
        self.current.iter().flatten().map(|(_, until)| *until).min()
    }

    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}

impl Server {
    /// Begins a pause. One that is on already is never made shorter or weaker by that.
    pub fn pause_clients(&mut self, purpose: PausePurpose, scope: PauseScope, until: Millis) {
        let current = &mut self.pause.current[purpose as usize];
        *current = match *current {
            Some((old, end)) => Some((old.max(scope), end.max(until))),
            None => Some((scope, until)),
        };
        self.pause_changed();
    }

    pub fn unpause_clients(&mut self, purpose: PausePurpose) {
        let before = self.pause.scope();
        self.pause.current[purpose as usize] = None;
        // What is still to wait is parked again.
        if self.pause.scope() != before {
            let parked = std::mem::take(&mut self.pause.parked);
            self.pause.released.extend(parked);
            self.pause_changed();
        }
    }

    fn pause_changed(&mut self) {
        let on = self.pause.is_on();
        self.exec.set_flag(SlowPathFlags::PAUSED, on);
        self.refresh_hide_expired();
    }

    /// Overdue keys are hidden and stay while the data set stands still, and on a replica until its master says DEL.
    pub fn refresh_hide_expired(&mut self) {
        self.ks.settings.hide_expired =
            self.pause.is_on() || self.replication.is_replica() || self.replication.lease.rejects_writes();
    }

    pub(super) fn end_elapsed_pauses(&mut self) {
        let now = self.clock.steady();
        for purpose in PausePurpose::ALL {
            if self.pause.current[purpose as usize].is_some_and(|(_, until)| until <= now) {
                self.unpause_clients(purpose);
            }
        }
    }

    /// Whether the command must wait for the end of the pause.
    pub(super) fn must_postpone(&self, slot: usize, command_id: CommandId, args: Args<'_>) -> bool {
        let Some(scope) = self.pause.scope() else { return false };
        // Who monitors changes nothing, and may end the pause, as in 7.0.15.
        if self.clients[slot].flags.has(Flags(Flags::REPLICA.0 | Flags::MONITOR.0)) {
            return false;
        }
        let spec = self.registry.entry(command_id).spec;
        let changes = WRITE.or(MAY_REPLICATE);
        // Sentinels greet each other here, and what they say next may end the pause.
        let is_for_lease =
            self.pause.current.iter().flatten().count() == 1 && self.pause.is_on_for(PausePurpose::Lease);
        if is_for_lease && spec.name == "publish" {
            return false;
        }
        match scope {
            PauseScope::Everything => true,
            PauseScope::Writes if spec.name == "exec" => self.queued_flags(slot).has(changes),
            PauseScope::Writes => self.effective_flags(command_id, args).has(changes),
        }
    }

    /// Parks a request until the pause is over.
    pub(super) fn postpone(&mut self, slot: usize, args: Args<'_>) {
        let client = &mut self.clients[slot];
        client.postponed = Some(Box::new(args.to_argv()));
        client.flags.set(Flags::POSTPONED);
        let client_ref = client.reference(slot);
        self.clients.park(slot);
        self.pause.parked.push_back(client_ref);
    }

    /// Dispatches the commands that an ended pause has released. A new pause may park them again.
    pub(super) fn run_released(&mut self) {
        while let Some(client_ref) = self.pause.released.pop_front() {
            let slot = client_ref.slot as usize;
            let Some(client) = self.clients.find(client_ref).filter(|c| c.flags.has(Flags::POSTPONED)) else {
                continue;
            };
            if client.flags.has(Flags::MASTER) {
                self.unpark(slot);
                self.process_input(slot);
                continue;
            }
            if let Some(argv) = self.take_postponed(slot) {
                self.run_parked(slot, &argv);
            }
        }
    }

    /// The stream of the master stops until the pause is over; what has come of it stays where it is.
    pub(super) fn park_stream(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        client.flags.set(Flags::POSTPONED);
        let client_ref = client.reference(slot);
        self.clients.park(slot);
        self.pause.parked.push_back(client_ref);
    }

    fn unpark(&mut self, slot: usize) {
        self.clients[slot].flags.clear(Flags::POSTPONED);
        self.clients.unpark(slot);
    }

    fn take_postponed(&mut self, slot: usize) -> Option<Box<crate::resp::Argv>> {
        let argv = self.clients[slot].postponed.take()?;
        self.unpark(slot);
        Some(argv)
    }

    /// Forgets the parked command of a client that goes away.
    pub fn drop_postponed(&mut self, slot: usize) {
        let stream = self.clients[slot].flags.has(Flags::POSTPONED) && self.clients[slot].postponed.is_none();
        if stream {
            self.unpark(slot);
        }
        if self.take_postponed(slot).is_some() || stream {
            let client_ref = self.clients[slot].reference(slot);
            self.pause.parked.retain(|parked| *parked != client_ref);
        }
    }
}
