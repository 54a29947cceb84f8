//! [`Session`]: the server as the host of one run of a script.
//!
//! *Duty:* run the commands of a script on behalf of its caller, through gates of its own; serve others while a script
//! takes long. *Does not know:* the engine, which language it speaks.
//! *Invariants:* all that a script does gathers in the effects of the command that runs it, so it is one unit. A SELECT
//! holds until the script ends. Once a script has written nothing but its own errors stops it, as what it did cannot be
//! undone. While others are served, time stands still for the script, no client is freed, and the caller's own
//! connection is left alone.
//! *Counterpart in C Redis:* `scriptCall`, `scriptPrepareForRun`, `scriptInterrupt`, `processEventsWhileBlocked`.

use super::Server;
use super::client::{Client, Flags as ClientFlags};
use super::cluster::Elsewhere;
use super::gates::{self, Alarm};
use super::registry::{RowId, Unknown};
use super::sentinel::lease::NO_LEASE;
use crate::acl::Denied;
use crate::acl::log::Context;
use crate::call::effects::{Replicate, Targets};
use crate::call::{Args, Caller, CmdError, Effects, Origin};
use crate::cluster::Slot;
use crate::command::spec::{DENYOOM, Flags, MAY_REPLICATE, NOSCRIPT, STALE, WRITE};
use crate::resp::{Argv, ReplyBuf};
use crate::script::{Host, Rights, Verdict, refusal};
use crate::sys::clock::{ns_since, ticks};

/// What the server knows of scripts while none, or one, runs.
#[derive(Default)]
pub struct Hosting {
    /// DEBUG SET-DISABLE-DENY-SCRIPTS: scripts may call what is not meant for them.
    pub deny_nothing: bool,
    pub running: Option<Running>,
    /// Somebody looks on and stops the script where he likes.
    pub debugged: bool,
    /// The keys that the script was given, if its client tracks what it reads.
    pub declared: Vec<Vec<u8>>,
    /// On a node of a cluster: the slot of the keys that the script was given or has used; and that of the transaction
    /// that it is part of.
    pub slot: Option<Slot>,
    pub outer_slot: Option<Slot>,
}

/// So long TIME says the same in a script.
const MOMENT_MS: u64 = 100;

/// The script that runs, as others see it.
pub struct Running {
    pub kind: Kind,
    /// The digest of a script, the name of a function; not before it is slow.
    pub name: String,
    /// The command that runs it; not before it is slow.
    pub command: Argv,
    /// When it began, in ticks.
    began: u64,
    /// It takes so long that others are served beside it.
    slow: bool,
    /// A command that writes has been called.
    written: bool,
    /// Comes from a master or the append only file, where what was written is no question.
    obeyed: bool,
    /// Somebody has asked for its end.
    killed: bool,
}

impl Running {
    fn new(kind: Kind, obeyed: bool) -> Running {
        let (name, command, began) = (String::new(), Argv::new(), ticks());
        Running { kind, name, command, began, slow: false, written: false, obeyed, killed: false }
    }

    /// How long it has been running.
    pub fn ms(&self) -> u64 {
        ns_since(self.began) / 1_000_000
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// EVAL and its kin.
    Script,
    /// FCALL.
    Function,
}

impl Kind {
    /// The refusal of all others while a slow one runs.
    pub fn busy(self) -> CmdError {
        match self {
            Kind::Script => CmdError::Busy,
            Kind::Function => CmdError::Fixed(
                "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
            ),
        }
    }
}

/// One run of a script.
struct Session<'a> {
    srv: &'a mut Server,
    /// The command that runs the script.
    command: Args<'a>,
    caller: Caller,
    fx: &'a mut Effects,
    rights: Rights,
    obeyed: bool,
    /// A command that writes has been called.
    written: bool,
    /// Who hears of what is written; `None`: nobody.
    told: Option<Targets>,
    /// From when on a command that has run is a reason to look whether others wait, in ticks.
    look_at: u64,
}

/// Ticks between two looks from commands: about a millisecond, whatever a tick is.
const LOOK_TICKS: u64 = 1 << 21;

type Gate = fn(&Session<'_>, Flags) -> Result<(), CmdError>;

/// Asked in this order, after the name, the number of arguments, and the rights of the caller's user.
const GATES: &[Gate] = &[fresh, may_write, replica, leased, disk_error, replicas_in_reach, memory];

impl Server {
    /// Lends the server to a script of `caller`, which `command` runs, while `run` runs. What the script did is in `fx`, as
    /// one unit.
    pub fn host_script<R>(
        &mut self,
        (kind, command): (Kind, Args<'_>),
        caller: Caller,
        fx: &mut Effects,
        rights: Rights,
        run: impl FnOnce(&mut dyn Host) -> R,
    ) -> R {
        let obeyed = caller.repeats();
        let running = self.hosting.running.insert(Running::new(kind, obeyed));
        let look_at = running.began.saturating_add(LOOK_TICKS);
        // The append only file is no connection, and a command may need the state of one.
        let stand_in = (caller.origin == Origin::Aof).then(|| self.clients.insert_stand_in());
        let client = stand_in.unwrap_or(caller.client);
        let caller = Caller { client, origin: Origin::Script, replayed: obeyed, ..caller };
        let told = Some(Targets::ALL);
        self.open_unit();
        let mut session = Session { srv: self, command, caller, fx, rights, obeyed, written: false, told, look_at };
        let result = run(&mut session);
        // The script is replayed by what it did.
        session.fx.replicate = Replicate::Rewritten;
        self.close_unit();
        self.hosting.running = None;
        if let Some(stand_in) = stand_in {
            let slot = stand_in.slot as usize;
            self.drop_state(slot);
            self.clients.remove(slot);
        }
        result
    }

    /// SCRIPT KILL, FUNCTION KILL: the script that runs ends at its next look at the time.
    pub fn kill_script(&mut self, kind: Kind) -> Result<(), CmdError> {
        let Some(running) = &mut self.hosting.running else {
            return Err(CmdError::Fixed("NOTBUSY No scripts in execution right now."));
        };
        if running.kind != kind {
            return Err(running.kind.busy());
        }
        if running.obeyed {
            return Err(CmdError::Fixed(
                "UNKILLABLE The busy script was sent by a master instance in the context of replication and cannot be \
                 killed.",
            ));
        }
        if running.written {
            return Err(CmdError::Fixed(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait \
                 the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            ));
        }
        running.killed = true;
        Ok(())
    }

    /// A transaction and a script have one moment. But a script that goes on may be waiting for time to pass.
    pub fn time_stands_still(&self) -> bool {
        let is_slow = self.hosting.running.as_ref().is_some_and(|running| running.ms() >= MOMENT_MS);
        self.exec.units.is_open() && !is_slow
    }

    /// Whether a script runs for so long that others are served beside it, and how they are refused then.
    pub fn busy_with_script(&self) -> Option<CmdError> {
        let running = self.hosting.running.as_ref().filter(|_| self.exec.has_alarm(Alarm::BUSY))?;
        Some(running.kind.busy())
    }
}

/// `redis.log`.
pub fn log_of_script(level: u8, words: Args<'_>) {
    let text = || words.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ");
    match level {
        0 => log::trace!("{}", text()),
        1 => log::debug!("{}", text()),
        2 => log::info!("{}", text()),
        _ => log::warn!("{}", text()),
    }
}

impl Host for Session<'_> {
    fn call(&mut self, args: Args<'_>, reply: &mut ReplyBuf) -> Verdict {
        match self.admit(args) {
            Ok(row) => self.run(row, args, reply),
            Err((row, error)) => {
                let message = error.message();
                reply.error(&message);
                self.srv.stats.count_error(&message);
                if let Some(row) = row {
                    self.srv.registry.row_mut(row).stats.rejected += 1;
                }
            }
        }
        // When the command ended has been measured already, so a quick script pays nothing for this.
        if self.srv.exec.last_ticks() < self.look_at { Verdict::GoOn } else { self.on_tick() }
    }

    fn on_tick(&mut self) -> Verdict {
        let verdict = self.look_up();
        self.look_at = ticks().saturating_add(LOOK_TICKS);
        verdict
    }

    fn log(&mut self, level: u8, words: Args<'_>) {
        log_of_script(level, words);
    }

    fn replicate_to(&mut self, aof: bool, replicas: bool) {
        self.told = match (aof, replicas) {
            (true, true) => Some(Targets::ALL),
            (true, false) => Some(Targets::AOF),
            (false, true) => Some(Targets::REPLICAS),
            (false, false) => None,
        };
    }

    fn allows(&mut self, args: Args<'_>) -> Option<bool> {
        let row = self.srv.registry.lookup(args).ok()?;
        let user = self.restricted().and_then(|client| client.user);
        Some(self.srv.acl_check(user, row, args).is_ok())
    }

    fn note_error(&mut self, message: &[u8]) {
        self.srv.stats.count_error(message);
    }
}

impl Session<'_> {
    /// Serves others if the script has been running for long. Whether it goes on.
    fn look_up(&mut self) -> Verdict {
        if self.srv.hosting.debugged {
            return Verdict::GoOn;
        }
        let limit = self.srv.config.busy_reply_threshold;
        let Some(running) = &mut self.srv.hosting.running else { return Verdict::GoOn };
        let ms = running.ms();
        if limit == 0 || ms < limit {
            return Verdict::GoOn;
        }
        if !running.slow {
            running.slow = true;
            let kind = running.kind;
            self.name_slow(kind, ms);
        }
        self.srv.serve_beside_script();
        let killed = self.srv.hosting.running.as_ref().is_some_and(|running| running.killed);
        if killed {
            log::info!("Lua script killed by user with SCRIPT KILL.");
        }
        if killed || self.srv.turn.exit.is_some() { Verdict::Stop } else { Verdict::GoOn }
    }

    /// Others may ask for the script now.
    fn name_slow(&mut self, kind: Kind, ms: u64) {
        let name = self.srv.name_of_script(kind, self.command);
        let command = if kind == Kind::Script { "SCRIPT KILL" } else { "FUNCTION KILL" };
        log::warn!(
            "Slow script detected: still in execution after {ms} milliseconds. You can try killing the script using the \
             {command} command. Script name is: {name}."
        );
        if let Some(running) = &mut self.srv.hosting.running {
            (running.name, running.command) = (name, self.command.to_argv());
        }
    }

    /// The row of a command that may run; else why not, and the row if there is one.
    fn admit(&mut self, args: Args<'_>) -> Result<RowId, (Option<RowId>, CmdError)> {
        let unknown = CmdError::Fixed(refusal::UNKNOWN);
        let row = match self.srv.registry.lookup(args) {
            Ok(row) => row,
            Err(Unknown::Command | Unknown::Subcommand(_)) => return Err((None, unknown)),
        };
        let spec = self.srv.registry.row(row).spec;
        if !spec.arity_fits(args.len()) {
            let error = CmdError::Fixed(refusal::ARITY);
            return Err((Some(row), error));
        }
        for_scripts(self, spec.flags).map_err(|error| (Some(row), error))?;
        self.permitted(row, args).map_err(|error| (Some(row), error))?;
        GATES.iter().try_for_each(|gate| gate(self, spec.flags)).map_err(|error| (Some(row), error))?;
        self.at_owner(row, args).map_err(|error| (Some(row), CmdError::Fixed(error)))?;
        if spec.flags.has(WRITE) && !self.written {
            self.written = true;
            if let Some(running) = &mut self.srv.hosting.running {
                running.written = true;
            }
        }
        Ok(row)
    }

    /// Who runs the script, if it is a client whose user may not do everything.
    fn restricted(&self) -> Option<&Client> {
        let who = self.caller.client;
        let client = self.srv.clients.get(who.slot as usize).filter(|client| client.id == who.id);
        client.filter(|client| client.flags.has(ClientFlags::RESTRICTED))
    }

    /// A script has the rights of whoever runs it.
    fn permitted(&mut self, row: RowId, args: Args<'_>) -> Result<(), CmdError> {
        let Some(client) = self.restricted() else { return Ok(()) };
        let (user, slot) = (client.user, self.caller.client.slot as usize);
        let Err(denied) = self.srv.acl_check(user, row, args) else {
            return self.srv.sort_refusal(slot, row, args).map_or(Ok(()), Err);
        };
        self.srv.log_denied(slot, row, args, Context::Lua);
        Err(CmdError::Fixed(match denied {
            Denied::Command => "ERR The user executing the script can't run this command or subcommand",
            Denied::Key(_) => {
                "ERR The user executing the script can't access at least one of the keys mentioned in the command \
                 arguments"
            }
            Denied::Channel(_) => {
                "ERR The user executing the script can't publish to the channel mentioned in the command"
            }
        }))
    }

    /// On a node of a cluster a script has what its client has there, and does not leave its slot unless it says so.
    fn at_owner(&mut self, row: RowId, args: Args<'_>) -> Result<(), &'static str> {
        if self.srv.cluster.is_none() || self.obeyed {
            return Ok(());
        }
        let who = self.caller.client;
        let client = self.srv.clients.get(who.slot as usize).filter(|client| client.id == who.id);
        let flags = client.map_or(ClientFlags::default(), |client| client.flags);
        let slot = self.srv.slot_for_script(flags, self.written, row, args).map_err(|why| match why {
            Elsewhere::IsDown => "ERR Script attempted to execute a command while the cluster is down",
            Elsewhere::ReadsOnly => {
                "ERR Script attempted to execute a write command while the cluster is down and readonly"
            }
            _ => "ERR Script attempted to access a non local key in a cluster node",
        })?;
        // It may have run for long since its client was let in.
        if !self.written && self.srv.registry.row(row).spec.flags.has(WRITE) && !self.srv.is_master_still() {
            return Err("ERR Script attempted to execute a command while the cluster is down");
        }
        match slot.filter(|_| self.rights.one_slot) {
            Some(slot) if *self.srv.hosting.slot.get_or_insert(slot) != slot => {
                Err("ERR Script attempted to access keys that do not hash to the same slot")
            }
            _ => Ok(()),
        }
    }

    fn run(&mut self, row: RowId, args: Args<'_>, reply: &mut ReplyBuf) {
        // The script's own work is counted with the command that runs it.
        self.srv.exec.start_timing();
        let began = self.srv.exec.last_ticks();
        let who = self.caller.client;
        let told_before = self.fx.ops.len();
        let selected = self.srv.clients.find_any(who).map(|client| std::mem::replace(&mut client.db, self.caller.db));
        self.srv.call(row, args, &self.caller, reply, self.fx);
        // What was selected stays with the script.
        if let (Some(selected), Some(client)) = (selected, self.srv.clients.find_any(who)) {
            self.caller.db = std::mem::replace(&mut client.db, selected);
            self.srv.settle_tracking(self.fx, who);
            self.srv.remember_keys_of_script(who.slot as usize, row, args);
        }
        if self.told != Some(Targets::ALL) {
            self.fx.ops.restrict(told_before, self.told);
        }
        self.srv.stats.nested_ticks += self.srv.exec.last_ticks().saturating_sub(began);
    }
}

fn for_scripts(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    if flags.has(NOSCRIPT) && !session.srv.hosting.deny_nothing {
        return Err(CmdError::Fixed(refusal::NOT_FOR_SCRIPTS));
    }
    Ok(())
}

/// A script that may see stale data may call only what may, too.
fn fresh(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    if session.srv.exec.has_alarm(Alarm::STALE) && !flags.has(STALE) {
        return Err(CmdError::Fixed("ERR Can not execute the command on a stale replica"));
    }
    Ok(())
}

fn may_write(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    if session.rights.read_only && flags.has(WRITE.or(MAY_REPLICATE)) {
        return Err(CmdError::Fixed("ERR Write commands are not allowed from read-only scripts."));
    }
    Ok(())
}

impl Session<'_> {
    /// A command changes data, and may still be refused: once a script has written, nothing of that kind stops it.
    fn may_refuse_write(&self, flags: Flags) -> bool {
        flags.has(WRITE) && !self.written && !self.obeyed
    }
}

fn replica(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    let refused = session.may_refuse_write(flags) && session.srv.exec.has_alarm(Alarm::READ_ONLY);
    if refused { Err(CmdError::ReadOnly) } else { Ok(()) }
}

fn leased(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    let refused = session.may_refuse_write(flags) && session.srv.exec.has_alarm(Alarm::LEASE);
    if refused { Err(NO_LEASE) } else { Ok(()) }
}

fn disk_error(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    if session.may_refuse_write(flags) { gates::writes_reach_disk(session.srv) } else { Ok(()) }
}

fn replicas_in_reach(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    let srv = &session.srv;
    let few = srv.exec.has_alarm(Alarm::MIN_REPLICAS) && !srv.has_enough_replicas();
    if few && session.may_refuse_write(flags) { Err(CmdError::NoReplicas) } else { Ok(()) }
}

fn memory(session: &Session<'_>, flags: Flags) -> Result<(), CmdError> {
    let asks = flags.has(DENYOOM) && !session.written && !session.obeyed && !session.rights.any_memory;
    if asks && session.srv.exec.has_alarm(Alarm::MEMORY) && session.srv.evict.out_of_memory {
        return Err(CmdError::Oom);
    }
    Ok(())
}

impl Server {
    /// What has come from others is answered, mostly with BUSY.
    fn serve_beside_script(&mut self) {
        let aside = self.exec.put_aside();
        let frozen = self.clock.freeze();
        self.exec.set_alarm(Alarm::BUSY, true);
        self.serve_events(0);
        // Nodes of a cluster that hear nothing hold this one for dead.
        self.serve_links();
        self.tick_cluster();
        self.flush_aof(true);
        // Who hears of a write hears that replicas have it, as far as that is known.
        self.offer_stream();
        self.write_to_replicas();
        self.hold_writers_beside_script();
        self.write_replies();
        self.hang_up_closing();
        self.exec.set_alarm(Alarm::BUSY, false);
        self.clock.thaw(frozen);
        self.exec.bring_back(aside);
    }
}

#[cfg(test)]
mod tests;
