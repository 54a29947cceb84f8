//! Client pauses, used by CLIENT PAUSE, FAILOVER and SHUTDOWN.
//!
//! During a pause, affected commands are postponed and run when it ends. The dataset does not change: expired keys are
//! hidden instead of deleted, and nothing is evicted. An `ExclusivePause` is the exception: one client keeps writing, so it
//! only postpones the commands of the others.
//!
//! Invariants: a paused client is `BLOCKED` and `POSTPONED` until its command is dispatched again, so its later input
//! waits too. `SlowPathFlags::PAUSED` is set exactly while a pause is active, so the check costs nothing otherwise.
//!
//! Counterpart in C Redis: `pauseClients`, `BLOCKED_POSTPONE`, `checkClientPauseTimeoutAndReturnIfPaused`.

use std::collections::{BTreeSet, VecDeque};

use redstart_base::millis::Millis;
use redstart_store::call::{Args, ClientIndex, ClientRef};
use redstart_store::command::spec::{MAY_REPLICATE, WRITE};

use super::checks::{SlowPathFlags, uses_data};
use super::registry::CommandId;
use crate::Server;
use crate::client::Flags;
use crate::client::clients::Clients;
use crate::cluster::slot_migration::may_change_paused_slot;

/// Which commands a client pause postpones. Each variant covers all commands of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseScope {
    /// Commands that change data or are propagated to replicas.
    Writes,
    Everything,
}

/// The reason for a client pause. Pauses for different reasons start and end independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PausePurpose {
    /// The pause was requested with CLIENT PAUSE.
    Command,
    Shutdown,
    /// A shutdown by a signal could not save the data, and is to be repeated.
    FailedStop,
    Failover,
    /// This cluster node is waiting for a majority of the voting nodes to confirm that it is still a master.
    Majority,
    /// This master is waiting for its sentinels to renew its write lease or, failing that, for its replicas to confirm
    /// that they still replicate from it.
    Lease,
    /// An atomic slot migration is handing over slots. Only commands that could change these slots are postponed.
    Handover,
    /// This promoted cluster node is waiting for its term and its first replicas (`min-replicas-to-ack`). Reads are
    /// postponed too.
    Election,
    /// This master has restarted after a crash, and waits for its replicas to reconnect.
    Restart,
}

impl PausePurpose {
    const ALL: [PausePurpose; 9] = [
        PausePurpose::Command,
        PausePurpose::Shutdown,
        PausePurpose::FailedStop,
        PausePurpose::Failover,
        PausePurpose::Majority,
        PausePurpose::Lease,
        PausePurpose::Handover,
        PausePurpose::Election,
        PausePurpose::Restart,
    ];

    /// Returns the value of `paused_reason` in INFO. The names are Valkey's, except those for leases and restarts.
    pub fn name(self) -> &'static str {
        match self {
            PausePurpose::Command => "client_pause",
            PausePurpose::Shutdown | PausePurpose::FailedStop => "shutdown_in_progress",
            PausePurpose::Failover | PausePurpose::Election => "failover_in_progress",
            PausePurpose::Majority => "cluster_majority",
            PausePurpose::Lease => "sentinel_lease",
            PausePurpose::Restart => "restart_check",
            PausePurpose::Handover => "slot_migration_in_progress",
        }
    }
}

/// The pause of CLIENT PAUSE with SKIPME. Expiry, eviction and replication continue, because its owner's writes need them.
#[derive(Clone, Copy)]
struct ExclusivePause {
    owner: ClientIndex,
    until: Millis,
}

#[derive(Default)]
pub struct Pause {
    /// The scope and end time of each active pause, indexed by `PausePurpose`.
    current: [Option<(PauseScope, Millis)>; PausePurpose::ALL.len()],
    exclusive: Option<ExclusivePause>,
    /// Clients with a postponed command, in arrival order.
    parked: VecDeque<ClientRef>,
    /// Clients whose pause has ended. Their commands are dispatched again before the event loop sleeps.
    released: VecDeque<ClientRef>,
    /// Clients that have sent REPLAY. Expiry is paused while there are any.
    pub replaying_clients: BTreeSet<ClientIndex>,
}

impl Pause {
    /// Returns true during any pause.
    pub fn postpones_commands(&self) -> bool {
        self.is_on() || self.exclusive.is_some()
    }

    pub fn exclusive_owner(&self) -> Option<ClientIndex> {
        self.exclusive.map(|pause| pause.owner)
    }

    /// Returns true during any pause but an exclusive one.
    pub fn is_on(&self) -> bool {
        self.scope().is_some()
    }

    pub fn is_on_for(&self, purpose: PausePurpose) -> bool {
        self.current[purpose as usize].is_some()
    }

    /// Returns true if a pause forbids all changes of the dataset.
    pub fn freezes_dataset(&self) -> bool {
        PausePurpose::ALL.into_iter().any(|purpose| purpose != PausePurpose::Handover && self.is_on_for(purpose))
    }

    /// Dispatches all postponed commands again. A remaining pause postpones them once more if needed.
    pub fn release_postponed(&mut self) {
        self.released.append(&mut self.parked);
    }

    /// Returns the widest scope of the active pauses.
    fn scope(&self) -> Option<PauseScope> {
        self.current.iter().flatten().map(|(scope, _)| *scope).max()
    }

    /// Returns the pause that INFO reports: of those with the widest scope, the one that ends last.
    pub fn dominant(&self) -> Option<(PausePurpose, (PauseScope, Millis))> {
        let active =
            PausePurpose::ALL.into_iter().filter_map(|purpose| Some((purpose, self.current[purpose as usize]?)));
        let exclusive = self.exclusive.map(|pause| (PausePurpose::Command, (PauseScope::Writes, pause.until)));
        active.chain(exclusive).max_by_key(|(_, scope_and_end)| *scope_and_end)
    }

    /// Returns the earliest time at which an active pause ends.
    pub fn end(&self) -> Option<Millis> {
        self.current.iter().flatten().map(|(_, until)| *until).chain(self.exclusive.map(|pause| pause.until)).min()
    }

    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Postpones a request until the pause ends.
    pub fn postpone(&mut self, clients: &mut Clients, client_index: ClientIndex, args: Args<'_>) {
        let client = &mut clients[client_index];
        client.postponed = Some(Box::new(args.to_argv()));
        client.flags.insert(Flags::POSTPONED);
        let client_ref = client.reference(client_index);
        clients.park(client_index);
        self.parked.push_back(client_ref);
    }

    /// Stops processing the master's replication stream until the pause ends. Received data stays in the input buffer.
    pub fn park_stream(&mut self, clients: &mut Clients, client_index: ClientIndex) {
        let client = &mut clients[client_index];
        client.flags.insert(Flags::POSTPONED);
        let client_ref = client.reference(client_index);
        clients.park(client_index);
        self.parked.push_back(client_ref);
    }

    /// Discards the postponed command of a client that is being closed.
    pub fn drop_postponed(&mut self, clients: &mut Clients, client_index: ClientIndex) {
        let stream =
            clients[client_index].flags.contains(Flags::POSTPONED) && clients[client_index].postponed.is_none();
        if stream {
            clients.end_postponement(client_index);
        }
        if clients.take_postponed(client_index).is_some() || stream {
            let client_ref = clients[client_index].reference(client_index);
            self.parked.retain(|parked| *parked != client_ref);
        }
    }
}

impl Clients {
    fn end_postponement(&mut self, client_index: ClientIndex) {
        self[client_index].flags.remove(Flags::POSTPONED);
        self.unpark(client_index);
    }

    fn take_postponed(&mut self, client_index: ClientIndex) -> Option<Box<redstart_base::resp::Argv>> {
        let argv = self[client_index].postponed.take()?;
        self.end_postponement(client_index);
        Some(argv)
    }
}

impl Server {
    /// Starts a pause. An existing pause for the same purpose is never shortened or narrowed.
    pub fn pause_clients(&mut self, purpose: PausePurpose, scope: PauseScope, until: Millis) {
        let current = &mut self.pause.current[purpose as usize];
        *current = match *current {
            Some((old, end)) => Some((old.max(scope), end.max(until))),
            None => Some((scope, until)),
        };
        self.pause_changed();
    }

    pub fn unpause_clients(&mut self, purpose: PausePurpose) {
        let before = (self.pause.scope(), self.pause.freezes_dataset());
        self.pause.current[purpose as usize] = None;
        if (self.pause.scope(), self.pause.freezes_dataset()) != before {
            self.pause.release_postponed();
            self.pause_changed();
        }
    }

    /// Postpones the writes of all clients but `owner`, or sets a new end for that pause.
    pub fn begin_exclusive_pause(&mut self, owner: ClientIndex, until: Millis) {
        self.pause.exclusive = Some(ExclusivePause { owner, until });
        self.pause_changed();
    }

    pub fn end_exclusive_pause(&mut self) {
        if self.pause.exclusive.take().is_some() {
            self.pause.release_postponed();
            self.pause_changed();
        }
    }

    fn pause_changed(&mut self) {
        let on = self.pause.postpones_commands();
        self.exec.set_flag(SlowPathFlags::PAUSED, on);
        self.refresh_hide_expired();
    }

    /// Updates whether expired keys are hidden instead of deleted. They are hidden while writes are paused or rejected,
    /// in import mode, during REPLAY, and on a replica, which waits for its master's DEL.
    pub fn refresh_hide_expired(&mut self) {
        self.ks.settings.hide_expired = self.must_hide_expired();
    }

    pub fn must_hide_expired(&self) -> bool {
        self.pause.is_on()
            || self.config.import_mode
            || self.cluster_refuses_sync()
            || self.is_behind_replica()
            || !self.pause.replaying_clients.is_empty()
            || self.replication.is_replica()
            || self.replication.lease.rejects_writes()
            || self.replication.group.rejects_writes()
    }

    pub fn end_elapsed_pauses(&mut self) {
        let now = self.clock.steady();
        if self.pause.exclusive.is_some_and(|pause| pause.until <= now) {
            self.end_exclusive_pause();
        }
        for purpose in PausePurpose::ALL {
            if self.pause.current[purpose as usize].is_some_and(|(_, until)| until <= now) {
                self.unpause_clients(purpose);
            }
        }
    }

    /// Returns true if the command must be postponed until the pause ends.
    pub fn must_postpone(&self, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) -> bool {
        if self.pause.exclusive.is_some() && self.waits_for_exclusive_pause(client_index, command_id, args) {
            return true;
        }
        let Some(scope) = self.pause.scope() else { return false };
        // Replicas and MONITOR clients are never paused, as in Redis 7.0. A monitor cannot change data, but may end the
        // pause.
        if self.clients[client_index].flags.intersects(Flags::REPLICA | Flags::MONITOR) {
            return false;
        }
        let spec = self.registry.entry(command_id).spec;
        // While waiting for the sentinels to renew the write lease, do not postpone PUBLISH. Sentinels send their hello
        // messages with it, and the lease renewal that ends the pause may be pipelined after a hello.
        // After a restart, their PINGs would wait in the same way.
        let spares_publish =
            |purpose| matches!(purpose, PausePurpose::Lease | PausePurpose::Restart) || !self.pause.is_on_for(purpose);
        if spec.name == "publish" && PausePurpose::ALL.into_iter().all(spares_publish) {
            return false;
        }
        match scope {
            PauseScope::Everything => true,
            _ if self.pause.is_on_for(PausePurpose::Election) && uses_data(self, client_index, command_id, args) => {
                true
            }
            PauseScope::Writes if !self.pause.freezes_dataset() && !may_change_paused_slot(self, command_id, args) => {
                false
            }
            PauseScope::Writes => self.may_propagate(client_index, command_id, args),
        }
    }

    #[cold]
    fn waits_for_exclusive_pause(&self, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) -> bool {
        // A master may need this replica's acknowledgements.
        let is_exempt_client = self.pause.exclusive_owner() == Some(client_index)
            || self.clients[client_index].flags.intersects(Flags::MASTER | Flags::REPLICA | Flags::MONITOR);
        // Messages change no key, and a sentinel's PINGs would wait behind its hello. RESTORE-ASKING comes from a MIGRATE,
        // which blocks its whole server.
        let name = self.registry.entry(command_id).spec.name;
        let is_exempt_command = matches!(name, "publish" | "spublish" | "restore-asking");
        !is_exempt_client && !is_exempt_command && self.may_propagate(client_index, command_id, args)
    }

    fn may_propagate(&self, client_index: ClientIndex, command_id: CommandId, args: Args<'_>) -> bool {
        let changes = WRITE.or(MAY_REPLICATE);
        match self.registry.entry(command_id).spec.name {
            "exec" => self.queued_flags(client_index).has(changes),
            _ => self.effective_flags(command_id, args).has(changes),
        }
    }

    /// Dispatches the commands released by the end of a pause. Another pause may postpone them again.
    pub fn run_released(&mut self) {
        while let Some(client_ref) = self.pause.released.pop_front() {
            self.serve_bus_if_late();
            let client_index = client_ref.index;
            let Some(client) = self.clients.find(client_ref).filter(|c| c.flags.contains(Flags::POSTPONED)) else {
                continue;
            };
            if client.flags.contains(Flags::MASTER) {
                self.clients.end_postponement(client_index);
                self.process_input(client_index);
                continue;
            }
            if let Some(argv) = self.clients.take_postponed(client_index) {
                self.run_parked(client_index, &argv);
            }
        }
    }
}
