//! [`Scripts`]: the engine of EVAL and the scripts it knows; what must hold before a script runs.
//!
//! *Duty:* make the engine when the first script comes; run a script for its caller; say what a call of EVAL is to the
//! gates, as that depends on what the script says about itself. *Does not know:* Lua.
//! *Invariants:* the engine is out of [`Scripts`] exactly while it runs, so nobody runs it twice at once; which error a
//! script ends with, it is counted once.
//! *Counterpart in C Redis:* `scriptPrepareForRun`, `evalGetCommandFlags`, `evalGenericCommand`.

use super::Server;
use super::checks::{self, SlowPathFlags};
use super::registry::CommandId;
use super::script_host::ScriptKind;
use super::version::{REDIS_VERSION, version_number};
use crate::call::{Args, Call, Caller, CmdError, CmdResult};
use crate::command::spec::{DENYOOM, Flags, MAY_REPLICATE, STALE, WRITE};
use crate::resp::ReplyBuf;
use crate::script::cache::{Cache, Digest, Retention, ScriptFlags, digest, format_digest, parse_digest};
use crate::script::debugger::Debugger;
use crate::script::{Host, KeysAndArgs, ScriptEngine, ScriptError, ScriptPermissions};

#[derive(Default)]
pub struct Scripts {
    engine: Option<Box<ScriptEngine>>,
    cache: Cache,
}

impl Scripts {
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// The digest of a text that comes with EVAL.
    pub fn digest_of(&mut self, source: &[u8]) -> Digest {
        self.cache.digest_of(source)
    }

    /// The next script is run under this debugger, which is taken.
    pub fn attach(&self, debugger: &mut Option<Debugger>) -> CmdResult {
        let (Some(engine), Some(debugger)) = (&self.engine, debugger.take()) else { return Ok(()) };
        engine.debug(debugger).map_err(|error| CmdError::text(format!("ERR The debugger does not start: {error}")))
    }

    pub fn detach(&self) -> Option<Debugger> {
        self.engine.as_ref().and_then(|engine| engine.end_debugging())
    }

    /// Bytes of the Lua state.
    pub fn vm_memory(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.memory())
    }
}

/// How a script is called.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScriptMode {
    /// EVAL, EVALSHA.
    ReadWrite,
    /// EVAL_RO, EVALSHA_RO.
    ReadOnly,
}

impl Server {
    /// A new Lua state, with what scripts find in it.
    pub fn new_engine(&mut self) -> Result<ScriptEngine, CmdError> {
        let seed = self.ks.rng.next_u64() as u32;
        ScriptEngine::new((REDIS_VERSION, version_number()), seed, self.config.lua_enable_deprecated_api)
            .map_err(|error| CmdError::text(format!("ERR The Lua interpreter does not start: {error}")))
    }

    /// Compiles a script, if it is not known yet.
    pub fn load_script(&mut self, digest: Digest, source: &[u8], retention: Retention) -> CmdResult {
        if self.scripts.cache.get(&digest).is_some() {
            if retention == Retention::Permanent {
                self.scripts.cache.make_permanent(&digest);
            }
            return Ok(());
        }
        // The engine is away while it runs, and a second one would not know its scripts.
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script runs already"));
        }
        if self.scripts.engine.is_none() {
            self.scripts.engine = Some(Box::new(self.new_engine()?));
        }
        let Scripts { engine, cache } = &mut self.scripts;
        let Some(engine) = engine else { return Ok(()) };
        let evicted = cache.add(engine, digest, source, retention).map_err(CmdError::Text)?;
        self.stats.evicted_scripts += u64::from(evicted);
        Ok(())
    }

    /// SCRIPT FLUSH: all scripts, and the Lua state with all that they left in it.
    pub fn flush_scripts(&mut self) {
        self.scripts = Scripts::default();
    }

    /// Runs a script that is known, for the caller of EVAL.
    pub fn eval(&mut self, call: &mut Call<'_>, digest: &Digest, keys: usize, mode: ScriptMode) -> CmdResult {
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script runs already"));
        }
        let unknown = CmdError::Fixed("NOSCRIPT No matching script. Please use EVAL.");
        let Some(script) = self.scripts.cache.get_and_touch(digest).copied() else { return Err(unknown) };
        let permissions = self.script_permissions(script.flags, mode, *call.caller)?;
        let Some(mut engine) = self.scripts.engine.take() else { return Err(unknown) };
        let given = KeysAndArgs { args: call.args, keys };
        self.declare_keys(call.caller.client, given.keys());
        let result = self.run_script(call, ScriptKind::Script, permissions, |host, reply| {
            engine.eval(script.number, given, host, reply)
        });
        self.scripts.engine = Some(engine);
        result
    }

    /// Runs what an engine runs, on behalf of a caller, and turns its end into the end of the command.
    pub fn run_script(
        &mut self,
        call: &mut Call<'_>,
        kind: ScriptKind,
        permissions: ScriptPermissions,
        run: impl FnOnce(&mut dyn Host, &mut ReplyBuf) -> Result<(), ScriptError>,
    ) -> CmdResult {
        let Call { args, caller, reply, fx, .. } = call;
        let start = reply.len();
        match self.host_script((kind, *args), **caller, fx, permissions, |host| run(host, reply)) {
            Ok(()) => match reply.error_since(start) {
                // An error is an answer like others, but the command counts as one that failed.
                Some(line) => Err(CmdError::Counted(line)),
                None => Ok(()),
            },
            Err(raised) => {
                let counted = raised.counted;
                let message = raised.message(&self.name_of_script(kind, *args));
                Err(if counted { CmdError::Counted(message) } else { CmdError::Text(message) })
            }
        }
    }

    /// The name of what this command runs: the digest of a script, that of a function as it was registered.
    pub fn name_of_script(&self, kind: ScriptKind, command: Args<'_>) -> String {
        let given = command.opt(1).unwrap_or_default();
        match (kind, parse_digest(given)) {
            // No text of a script looks like a digest: it would be no Lua.
            (ScriptKind::Script, known) => format_digest(&known.unwrap_or_else(|| digest(given))),
            (ScriptKind::Function, _) => match self.functions.libraries().function(given) {
                Some(function) => function.name.clone(),
                None => String::from_utf8_lossy(given).into_owned(),
            },
        }
    }

    /// What a script may do; or why it may not run at all.
    pub fn script_permissions(
        &self,
        flags: Option<ScriptFlags>,
        mode: ScriptMode,
        caller: Caller,
    ) -> Result<ScriptPermissions, CmdError> {
        let stale = self.exec.has_flag(SlowPathFlags::STALE);
        let read_only = mode == ScriptMode::ReadOnly;
        let Some(flags) = flags else {
            // It says nothing about itself: each of its commands is looked at.
            if stale {
                let text = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
                return Err(CmdError::Fixed(text));
            }
            return Ok(ScriptPermissions { read_only, ..ScriptPermissions::default() });
        };
        if flags.no_cluster && self.cluster.is_some() {
            return Err(CmdError::Fixed("ERR Can not run script on cluster, 'no-cluster' flag is set."));
        }
        if stale && !flags.allow_stale {
            return Err(CmdError::Fixed(
                "MASTERDOWN Link with MASTER is down, replica-serve-stale-data is set to 'no' and 'allow-stale' flag \
                 is not set on the script.",
            ));
        }
        let must_obey = caller.must_obey();
        if !flags.no_writes {
            if !must_obey {
                self.script_may_write()?;
            }
            if read_only {
                return Err(CmdError::Fixed("ERR Can not execute a script with write flag using *_ro command."));
            }
            if self.exec.has_flag(SlowPathFlags::MIN_REPLICAS) && !self.has_enough_replicas() {
                return Err(CmdError::NoReplicas);
            }
        }
        let allow_oom = flags.allow_oom || flags.no_writes;
        if !allow_oom && !must_obey && self.exec.has_flag(SlowPathFlags::MEMORY) && self.evict.out_of_memory {
            return Err(CmdError::Fixed(
                "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
            ));
        }
        Ok(ScriptPermissions {
            read_only: read_only || flags.no_writes,
            allow_oom,
            single_slot: !flags.allow_cross_slot_keys,
        })
    }

    fn script_may_write(&self) -> Result<(), CmdError> {
        if self.exec.has_flag(SlowPathFlags::READ_ONLY) {
            return Err(CmdError::Fixed("READONLY Can not run script with write flag on readonly replica."));
        }
        const FLAG: &str = "Writable scripts are blocked. Use 'no-writes' flag for read only scripts.";
        match checks::check_disk_error(self) {
            Ok(()) => Ok(()),
            Err(CmdError::MisconfAof(why)) => Err(CmdError::text(format!(
                "MISCONF Redis is configured to persist data to AOF, but it's currently unable to persist to disk. \
                 {FLAG} AOF error: {why}"
            ))),
            Err(_) => Err(CmdError::text(format!(
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
                 {FLAG}"
            ))),
        }
    }

    /// The flags of a command as the gates see them: those of a script that says something about itself are its own.
    pub fn effective_flags(&self, command_id: CommandId, args: Args<'_>) -> Flags {
        let spec = self.registry.entry(command_id).spec;
        let script = match spec.name {
            "eval" | "eval_ro" => args.opt(1).map(digest),
            "evalsha" | "evalsha_ro" => args.opt(1).and_then(parse_digest),
            "fcall" | "fcall_ro" => {
                let function = args.opt(1).and_then(|name| self.functions.libraries().function(name));
                return function.map_or(spec.flags, |function| apply_script_flags(spec.flags, function.flags));
            }
            _ => return spec.flags,
        };
        let flags = match (script, spec.name) {
            (Some(script), "eval" | "eval_ro") => match self.scripts.cache.get(&script) {
                Some(script) => script.flags,
                None => args.opt(1).and_then(ScriptFlags::declared),
            },
            (Some(script), _) => self.scripts.cache.get(&script).and_then(|script| script.flags),
            _ => None,
        };
        flags.map_or(spec.flags, |flags| apply_script_flags(spec.flags, flags))
    }
}

/// The flags of a command that runs a script which says this about itself.
pub fn apply_script_flags(command_flags: Flags, script: ScriptFlags) -> Flags {
    let mut flags = command_flags.without(STALE | DENYOOM | WRITE | MAY_REPLICATE);
    if !script.no_writes {
        flags = flags | WRITE;
    }
    // A script that does not write takes no memory for long.
    if !script.allow_oom && !script.no_writes {
        flags = flags | DENYOOM;
    }
    if script.allow_stale {
        flags = flags | STALE;
    }
    flags
}
