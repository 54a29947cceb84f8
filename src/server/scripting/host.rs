//! `ScriptHost`: the server's implementation of `script::Host` for one script run.
//!
//! Runs the script's commands on behalf of its caller, with script-specific pre-execution checks, and serves other
//! clients while a script is slow.
//!
//! Invariants: all effects of a script accumulate in those of the command that runs it, so it is one execution unit. A
//! SELECT lasts until the script ends. After its first write a script can be stopped only by its own errors, because
//! writes cannot be undone. While other clients are served, the script's clock stays frozen, no client is freed and the
//! caller's connection is not touched.
//!
//! Counterpart in C Redis: `scriptCall`, `scriptPrepareForRun`, `scriptInterrupt`, `processEventsWhileBlocked`.

use redstart_base::float::DoubleFormat;
use redstart_base::resp::{Argv, ReplyBuf};
use redstart_coordination::cluster::Slot;
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_script::{Host, ScriptPermissions, Verdict, refusal};
use redstart_store::acl::Denied;
use redstart_store::acl::log::Context;
use redstart_store::call::effects::{Replicate, Targets};
use redstart_store::call::{Args, Caller, CmdError, Effects, Origin};
use redstart_store::command::hash::Fieldsets;
use redstart_store::command::spec::{DENYOOM, Flags, MAY_REPLICATE, NOSCRIPT, STALE, WRITE};

use super::legacy;
use crate::Server;
use crate::client::acl::db_context;
use crate::client::{Client, Flags as ClientFlags};
use crate::cluster::Redirect;
use crate::exec::checks::SlowPathFlags;
use crate::exec::registry::{CommandId, Unknown};

/// The server's script execution state.
#[derive(Default)]
pub struct ScriptRunState {
    /// Set by DEBUG SET-DISABLE-DENY-SCRIPTS: scripts may call commands flagged `NOSCRIPT`.
    pub allow_noscript: bool,
    pub running: Option<RunningScript>,
    /// True while the script runs under the debugger, which may stop it at any point.
    pub debugged: bool,
    /// The script's declared keys, kept only if its client has tracking enabled.
    pub declared_keys: Vec<Vec<u8>>,
    /// In cluster mode, the hash slot of the keys that the script has declared or accessed. `outer_slot` is the hash
    /// slot of the enclosing MULTI/EXEC.
    pub slot: Option<Slot>,
    pub outer_slot: Option<Slot>,
    /// The error with which a command of a script under REPLAY was rejected. The script may have caught it.
    pub refused_replay: Option<Vec<u8>>,
}

/// How long TIME stays frozen in a script, in milliseconds.
const FROZEN_TIME_MS: u64 = 100;

/// The state of the running script that is visible to other commands.
pub struct RunningScript {
    pub kind: ScriptKind,
    /// The script's SHA-1 or the function's name. Set only once the script has exceeded `busy-reply-threshold`.
    pub name: String,
    /// The command that started the script. Set only once the script has exceeded `busy-reply-threshold`.
    pub command: Argv,
    /// The fieldsets of HIMPORT PREPARE.
    pub fieldsets: Option<Box<Fieldsets>>,
    /// When the script started, in clock ticks.
    began: u64,
    /// True once the script has exceeded `busy-reply-threshold`, so that other clients are served while it runs.
    slow: bool,
    /// True once the script has called a write command.
    written: bool,
    /// True if the script comes from the master or the AOF, so it must run to completion.
    must_obey: bool,
    /// True if SCRIPT KILL or FUNCTION KILL was requested.
    killed: bool,
}

impl RunningScript {
    fn new(kind: ScriptKind, must_obey: bool) -> RunningScript {
        let (name, command, began) = (String::new(), Argv::new(), ticks());
        RunningScript {
            kind,
            name,
            command,
            fieldsets: None,
            began,
            slow: false,
            written: false,
            must_obey,
            killed: false,
        }
    }

    /// Returns the elapsed time in milliseconds.
    pub fn elapsed_ms(&self) -> u64 {
        ns_since(self.began) / 1_000_000
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptKind {
    /// EVAL and its variants.
    Script,
    /// FCALL.
    Function,
}

impl ScriptKind {
    /// Returns the BUSY error that other clients get while a slow script of this kind runs.
    pub fn busy_error(self) -> CmdError {
        match self {
            ScriptKind::Script => CmdError::Busy,
            ScriptKind::Function => CmdError::Fixed(
                "BUSY Redis is busy running a script. Wait, or stop it with FUNCTION KILL or SHUTDOWN NOSAVE.",
            ),
        }
    }
}

/// The server's implementation of `script::Host`, which executes the commands of one script run.
struct ScriptHost<'a> {
    srv: &'a mut Server,
    /// The command that started the script.
    command: Args<'a>,
    caller: Caller,
    fx: &'a mut Effects,
    permissions: ScriptPermissions,
    must_obey: bool,
    /// True once the script has called a write command.
    written: bool,
    /// Where the script's writes are propagated (`redis.set_repl`). `None` means nowhere.
    repl_targets: Option<Targets>,
    /// The time, in clock ticks, after which the script's next command checks whether `busy-reply-threshold` is
    /// exceeded.
    next_check: u64,
}

/// The minimum interval, in clock ticks, at which a script's commands check `busy-reply-threshold`: roughly one
/// millisecond.
const CHECK_INTERVAL_TICKS: u64 = 1 << 21;

type Check = fn(&ScriptHost<'_>, Flags) -> Result<(), CmdError>;

/// Checks applied in this order to each command of a script, after the lookup, arity and ACL checks.
const CHECKS: &[Check] = &[stale, read_only_script, writable];

impl ScriptRunState {
    /// Implements SCRIPT KILL and FUNCTION KILL. Sets a flag that the running script polls periodically.
    pub fn kill(&mut self, kind: ScriptKind) -> Result<(), CmdError> {
        let Some(running) = &mut self.running else {
            return Err(CmdError::Fixed("NOTBUSY No scripts in execution right now."));
        };
        if running.kind != kind {
            return Err(running.kind.busy_error());
        }
        if running.must_obey {
            return Err(CmdError::Fixed(
                "UNKILLABLE The busy script was sent by a master instance in the context of replication and cannot be \
                 killed.",
            ));
        }
        if running.written {
            return Err(CmdError::Fixed(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. Wait until it ends, \
                 or use SHUTDOWN NOSAVE, which discards unsaved data.",
            ));
        }
        running.killed = true;
        Ok(())
    }
}

impl Server {
    /// Calls `run` with a `script::Host` for the script that `command` starts. The host executes the script's commands
    /// on behalf of `caller`, and collects their effects in `fx` as one execution unit.
    pub fn host_script<R>(
        &mut self,
        (kind, command): (ScriptKind, Args<'_>),
        caller: Caller,
        fx: &mut Effects,
        permissions: ScriptPermissions,
        run: impl FnOnce(&mut dyn Host) -> R,
    ) -> R {
        let must_obey = caller.must_obey();
        let began = self.script_run.running.insert(RunningScript::new(kind, must_obey)).began;
        let next_check = began.saturating_add(CHECK_INTERVAL_TICKS);
        // A script replayed from the AOF has no client, but its commands may need client state, so create a fake
        // client.
        let fake_client = (caller.origin == Origin::Aof).then(|| self.clients.insert_fake_client());
        let client = fake_client.unwrap_or(caller.client);
        let caller = Caller { client, origin: Origin::Script, replayed: must_obey, ..caller };
        let repl_targets = Some(Targets::ALL);
        self.exec.open_unit_at(&mut self.clock, began);
        let mut host = ScriptHost {
            srv: self,
            command,
            caller,
            fx,
            permissions,
            must_obey,
            written: false,
            repl_targets,
            next_check,
        };
        let result = run(&mut host);
        // Propagate the script's effects, not the script itself.
        host.fx.replicate = Replicate::Rewritten;
        self.exec.close_unit(&mut self.clock);
        self.script_run.running = None;
        if let Some(fake_client) = fake_client {
            let client_index = fake_client.index;
            self.unlink_client(client_index);
            self.clients.remove(client_index);
        }
        result
    }

    /// Returns true if TIME must report the frozen clock. The clock is frozen during a command, transaction or script.
    /// The exception is a long-running script, which may be waiting for TIME to advance.
    pub fn is_time_frozen(&self) -> bool {
        let is_slow = self.script_run.running.as_ref().is_some_and(|running| running.elapsed_ms() >= FROZEN_TIME_MS);
        self.exec.units.is_open() && !is_slow
    }

    /// Returns the BUSY error if other clients are currently being served during a slow script.
    pub fn busy_with_script(&self) -> Option<CmdError> {
        let running = self.script_run.running.as_ref().filter(|_| self.exec.has_flag(SlowPathFlags::BUSY))?;
        Some(running.kind.busy_error())
    }
}

/// Implements `redis.log`.
pub fn script_log(level: u8, words: Args<'_>) {
    let text = || words.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ");
    match level {
        0 => log::trace!("{}", text()),
        1 => log::debug!("{}", text()),
        2 => log::info!("{}", text()),
        _ => log::warn!("{}", text()),
    }
}

impl Host for ScriptHost<'_> {
    fn compat(&self) -> Option<(&'static str, DoubleFormat)> {
        // A script from the master or the AOF must write the same data whatever this server's `compat-version` is.
        let version = self.srv.config.compat_version;
        (!self.caller.replayed).then(|| (version.reported(), version.doubles()))
    }

    fn call(&mut self, args: Args<'_>, reply: &mut ReplyBuf) -> Verdict {
        match self.check_command(args) {
            Ok(command_id) if self.must_obey => self.run_replayed(command_id, args, reply),
            Ok(command_id) => self.run(command_id, args, reply),
            Err((command_id, error)) => {
                let message = error.message();
                reply.error(&message);
                if self.caller.is_under_replay_command()
                    && !refusal::ALL.iter().any(|text| text.as_bytes() == &*message)
                {
                    self.srv.script_run.refused_replay = Some(message.to_vec());
                }
                self.srv.stats.count_error(&message);
                if let Some(command_id) = command_id {
                    self.srv.registry.entry_mut(command_id).stats.rejected += 1;
                }
            }
        }
        // Check whether the script has run too long. Reusing the last command's end time avoids a clock read.
        if self.srv.exec.last_ticks() < self.next_check { Verdict::Continue } else { self.on_tick() }
    }

    fn on_tick(&mut self) -> Verdict {
        let verdict = self.check_slow_script();
        self.next_check = ticks().saturating_add(CHECK_INTERVAL_TICKS);
        verdict
    }

    fn log(&mut self, level: u8, words: Args<'_>) {
        script_log(level, words);
    }

    fn set_propagation(&mut self, aof: bool, replicas: bool) {
        self.repl_targets = match (aof, replicas) {
            (true, true) => Some(Targets::ALL),
            (true, false) => Some(Targets::AOF),
            (false, true) => Some(Targets::REPLICAS),
            (false, false) => None,
        };
    }

    fn acl_allows(&mut self, args: Args<'_>) -> Option<bool> {
        let command_id = self.srv.registry.lookup(args).ok()?;
        let user = self.restricted().and_then(|client| client.user);
        let dbs = db_context(&self.srv.ks, self.caller.db);
        Some(self.srv.acl.check(&self.srv.registry, user, dbs, command_id, args).is_ok())
    }

    fn record_error(&mut self, message: &[u8]) {
        self.srv.stats.count_error(message);
    }
}

impl ScriptHost<'_> {
    /// Serves other clients if the script has exceeded `busy-reply-threshold`. Returns whether the script continues.
    fn check_slow_script(&mut self) -> Verdict {
        if self.srv.script_run.debugged {
            return Verdict::Continue;
        }
        crate::diagnostics::metrics::poll(self.srv);
        let limit = self.srv.config.busy_reply_threshold;
        let Some(running) = &mut self.srv.script_run.running else { return Verdict::Continue };
        let ms = running.elapsed_ms();
        if limit == 0 || ms < limit {
            return Verdict::Continue;
        }
        if !running.slow {
            running.slow = true;
            let kind = running.kind;
            self.report_slow_script(kind, ms);
        }
        self.srv.serve_while_script_busy();
        let killed = self.srv.script_run.running.as_ref().is_some_and(|running| running.killed);
        if killed {
            log::info!("Lua script killed by user with SCRIPT KILL.");
        }
        if killed || self.srv.event_loop.exit.is_some() { Verdict::Stop } else { Verdict::Continue }
    }

    /// Logs the slow script and records its name and command for FUNCTION STATS.
    fn report_slow_script(&mut self, kind: ScriptKind, ms: u64) {
        let name = self.srv.functions.name_of_script(kind, self.command);
        let command = if kind == ScriptKind::Script { "SCRIPT KILL" } else { "FUNCTION KILL" };
        log::warn!(
            "Slow script detected: {name} has been running for {ms} milliseconds. {command} stops it unless it has \
             written."
        );
        if let Some(running) = &mut self.srv.script_run.running {
            (running.name, running.command) = (name, self.command.to_argv());
        }
    }

    /// Looks up and checks a command called by the script. On failure, returns the error, together with the command's
    /// id if the lookup succeeded.
    fn check_command(&mut self, args: Args<'_>) -> Result<CommandId, (Option<CommandId>, CmdError)> {
        let unknown = CmdError::Fixed(refusal::UNKNOWN);
        let command_id = match self.srv.registry.lookup(args) {
            Ok(command_id) => command_id,
            Err(Unknown::Command | Unknown::Subcommand(_)) => return Err((None, unknown)),
        };
        let spec = self.srv.registry.entry(command_id).spec;
        if !spec.arity_fits(args.len()) {
            let error = CmdError::Fixed(refusal::ARITY);
            return Err((Some(command_id), error));
        }
        noscript(self, spec.flags).map_err(|error| (Some(command_id), error))?;
        self.permitted(command_id, args).map_err(|error| (Some(command_id), error))?;
        CHECKS.iter().try_for_each(|check| check(self, spec.flags)).map_err(|error| (Some(command_id), error))?;
        self.check_cluster(command_id, args).map_err(|error| (Some(command_id), CmdError::Fixed(error)))?;
        if spec.flags.has(WRITE) && !self.written {
            self.written = true;
            if let Some(running) = &mut self.srv.script_run.running {
                running.written = true;
            }
        }
        Ok(command_id)
    }

    /// Returns the calling client if its user has ACL restrictions.
    fn restricted(&self) -> Option<&Client> {
        let client_ref = self.caller.client;
        let client = self.srv.clients.get(client_ref.index).filter(|client| client.id == client_ref.id);
        client.filter(|client| client.flags.contains(ClientFlags::RESTRICTED))
    }

    /// Checks a command against the ACL permissions of the script's caller.
    fn permitted(&mut self, command_id: CommandId, args: Args<'_>) -> Result<(), CmdError> {
        let Some(client) = self.restricted() else { return Ok(()) };
        let (user, client_index) = (client.user, self.caller.client.index);
        let dbs = db_context(&self.srv.ks, self.caller.db);
        let Err(denied) = self.srv.acl.check(&self.srv.registry, user, dbs, command_id, args) else {
            return self.srv.sort_acl_error(client_index, dbs.selected, command_id, args).map_or(Ok(()), Err);
        };
        self.srv.log_denied(client_index, dbs.selected, command_id, args, Context::Lua);
        if self.srv.config.compat_version.is_redis_8() {
            let reason = self.srv.acl.redis_8_reason(user, denied, self.srv.registry.entry(command_id).spec.name);
            return Err(CmdError::text([b"ERR ACL failure in script: ", &reason[..]].concat()));
        }
        Err(CmdError::Fixed(match denied {
            Denied::Database(_) => "ERR ACL failure in script: No permissions to access database",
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

    /// In cluster mode, checks that this node can serve the keys of a script's command. Also keeps the script within
    /// one hash slot unless it has `allow-cross-slot-keys`.
    fn check_cluster(&mut self, command_id: CommandId, args: Args<'_>) -> Result<(), &'static str> {
        if self.srv.cluster.is_none() || (self.must_obey && !self.caller.is_under_replay_command()) {
            return Ok(());
        }
        let client_ref = self.caller.client;
        let client = self.srv.clients.get(client_ref.index).filter(|client| client.id == client_ref.id);
        let flags = client.map_or(ClientFlags::default(), |client| client.flags);
        let slot =
            self.srv.slot_for_script(flags, self.caller.db, self.written, command_id, args).map_err(
                |why| match why {
                    Redirect::IsDown => "ERR Script attempted to execute a command while the cluster is down",
                    Redirect::ReadsOnly => {
                        "ERR Script attempted to execute a write command while the cluster is down and readonly"
                    }
                    _ => "ERR Script attempted to access a non local key in a cluster node",
                },
            )?;
        // Check this master's cluster write lease again before the script's first write. The lease may have expired
        // since EVAL or FCALL passed the pre-execution checks.
        if !self.written
            && self.srv.registry.entry(command_id).spec.flags.has(WRITE)
            && !self.srv.holds_cluster_lease_now()
        {
            return Err("ERR Script attempted to execute a command while the cluster is down");
        }
        match slot.filter(|_| self.permissions.single_slot) {
            Some(slot) if *self.srv.script_run.slot.get_or_insert(slot) != slot => {
                Err("ERR Script attempted to access keys that do not hash to the same slot")
            }
            _ => Ok(()),
        }
    }

    /// Like `run`, for a script that another server has run before.
    #[cold]
    fn run_replayed(&mut self, command_id: CommandId, args: Args<'_>, reply: &mut ReplyBuf) {
        let (start, name) = (reply.len(), self.srv.registry.entry(command_id).spec.name);
        self.run(command_id, args, reply);
        if legacy::SORTED_COMMANDS.contains(&name) {
            legacy::sort_reply(reply, start, self.srv.ks.settings.sort_key);
        }
        if self.caller.is_under_replay_command() {
            self.srv.registry.entry_mut(command_id).stats.calls -= 1;
            // This server may have more or fewer keys than the one that has run the script.
            if matches!(name, "flushall" | "flushdb") {
                self.srv.script_run.refused_replay = Some(b"ERR A replayed script has flushed a database".to_vec());
            }
        }
    }

    fn run(&mut self, command_id: CommandId, args: Args<'_>, reply: &mut ReplyBuf) {
        // Restart the command timer, so that time spent in Lua counts for EVAL or FCALL and not for this command.
        self.srv.exec.start_timing();
        let began = self.srv.exec.last_ticks();
        let client_ref = self.caller.client;
        let ops_before = self.fx.ops.len();
        let selected =
            self.srv.clients.find_any(client_ref).map(|client| std::mem::replace(&mut client.db, self.caller.db));
        self.srv.call(command_id, args, &self.caller, reply, self.fx);
        // A SELECT applies only to the script, so restore the client's database.
        if let (Some(selected), Some(client)) = (selected, self.srv.clients.find_any(client_ref)) {
            self.caller.db = std::mem::replace(&mut client.db, selected);
            self.srv.flush_invalidations(self.fx, client_ref);
            self.srv.remember_keys_of_script(client_ref.index, command_id, args);
        }
        if self.repl_targets != Some(Targets::ALL) {
            self.srv.persistence.aof.differs_from_stream = true;
            self.fx.ops.restrict(ops_before, self.repl_targets);
        }
        self.srv.stats.nested_ticks += self.srv.exec.last_ticks().saturating_sub(began);
    }
}

fn noscript(host: &ScriptHost<'_>, flags: Flags) -> Result<(), CmdError> {
    if flags.has(NOSCRIPT) && !host.srv.script_run.allow_noscript {
        return Err(CmdError::Fixed(refusal::NOT_FOR_SCRIPTS));
    }
    Ok(())
}

/// On a stale replica, a script may call only commands flagged `STALE`.
fn stale(host: &ScriptHost<'_>, flags: Flags) -> Result<(), CmdError> {
    if host.srv.exec.has_flag(SlowPathFlags::STALE) && !flags.has(STALE) {
        return Err(CmdError::Fixed("ERR Can not execute the command on a stale replica"));
    }
    Ok(())
}

fn read_only_script(host: &ScriptHost<'_>, flags: Flags) -> Result<(), CmdError> {
    if host.permissions.read_only && flags.has(WRITE.or(MAY_REPLICATE)) {
        return Err(CmdError::Fixed("ERR Write commands are not allowed from read-only scripts."));
    }
    Ok(())
}

/// Once a script has written, its later writes are not rejected, so that it stays atomic.
fn writable(host: &ScriptHost<'_>, flags: Flags) -> Result<(), CmdError> {
    const REASONS: &[SlowPathFlags] =
        &[SlowPathFlags::READ_ONLY, SlowPathFlags::LEASE, SlowPathFlags::DISK_ERROR, SlowPathFlags::MIN_REPLICAS];
    if host.written || host.must_obey {
        return Ok(());
    }
    if flags.has(WRITE) {
        host.srv.check_writable(REASONS)?;
    }
    if flags.has(WRITE.or(MAY_REPLICATE)) {
        host.srv.check_writable(&[SlowPathFlags::ACK_GROUP])?;
    }
    if flags.has(DENYOOM) && !host.permissions.allow_oom {
        host.srv.check_writable(&[SlowPathFlags::MEMORY])?;
    }
    Ok(())
}

impl Server {
    /// Serves other clients during a slow script. Most commands get a BUSY error.
    fn serve_while_script_busy(&mut self) {
        let saved = self.exec.save_state();
        let frozen = self.clock.freeze();
        self.exec.set_flag(SlowPathFlags::BUSY, true);
        self.serve_events(0);
        // Keep the cluster bus alive, or other nodes would mark this one as failing.
        self.serve_links();
        self.tick_cluster();
        self.flush_aof(true);
        if self.check_lease_before_early_replies() {
            self.write_replies();
        }
        self.clients.disconnect_closing(&mut self.net);
        self.exec.set_flag(SlowPathFlags::BUSY, false);
        self.clock.thaw(frozen);
        self.exec.restore_state(saved);
    }
}

#[cfg(test)]
mod tests;
