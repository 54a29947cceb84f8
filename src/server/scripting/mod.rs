//! The EVAL engine, its script cache, and the checks before a script runs.
//!
//! The engine is created when the first script arrives. This module also computes the effective command flags of a
//! script call for the pre-execution checks, since they depend on the script's shebang flags. The Lua details are in
//! `redstart_script`.
//!
//! Invariants: the engine is taken out of `Scripts` while it runs, so it cannot be reentered. An error that ends a
//! script is counted exactly once.
//!
//! Counterpart in C Redis: `scriptPrepareForRun`, `evalGetCommandFlags`, `evalGenericCommand`.

pub mod functions;
pub(crate) mod host;
pub(crate) mod ldb;
pub(crate) mod legacy;

use redstart_base::resp::ReplyBuf;
use redstart_script::cache::{Cache, Digest, Retention, ScriptFlags, digest, format_digest, parse_digest};
use redstart_script::debugger::Debugger;
use redstart_script::{Host, KeysAndArgs, ScriptEngine, ScriptError, ScriptPermissions};
use redstart_store::call::{Args, Call, Caller, CmdError, CmdResult};
use redstart_store::command::spec::{DENYOOM, Flags, MAY_REPLICATE, STALE, WRITE};

use super::Server;
use super::exec::checks::SlowPathFlags;
use super::exec::registry::CommandId;
use super::runtime::version::REDIS_VERSION;
use crate::scripting::functions::Functions;
use host::ScriptKind;

#[derive(Default)]
pub(crate) struct Scripts {
    engine: Option<Box<ScriptEngine>>,
    cache: Cache,
}

impl Scripts {
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Returns the SHA-1 digest of a script passed to EVAL.
    pub(crate) fn digest_of(&mut self, source: &[u8]) -> Digest {
        self.cache.digest_of(source)
    }

    /// Takes the debugger out of `debugger` and attaches it for the next script.
    pub(crate) fn attach(&self, debugger: &mut Option<Debugger>) -> CmdResult {
        let (Some(engine), Some(debugger)) = (&self.engine, debugger.take()) else { return Ok(()) };
        engine.debug(debugger).map_err(|error| CmdError::text(format!("ERR Failed to start the debugger: {error}")))
    }

    pub(crate) fn detach(&self) -> Option<Debugger> {
        self.engine.as_ref().and_then(|engine| engine.end_debugging())
    }

    /// Returns the memory used by the Lua state, in bytes.
    pub(crate) fn vm_memory(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.memory())
    }

    /// Implements SCRIPT FLUSH: drops all cached scripts and the Lua state.
    pub(crate) fn flush(&mut self) {
        *self = Scripts::default();
    }
}

/// Whether a script is called in read-write or read-only mode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptMode {
    /// EVAL, EVALSHA and FCALL.
    ReadWrite,
    /// EVAL_RO, EVALSHA_RO and FCALL_RO.
    ReadOnly,
}

impl Functions {
    /// Returns the name of the script that `command` runs: the SHA-1 of a script or the registered name of a function.
    pub(crate) fn name_of_script(&self, kind: ScriptKind, command: Args<'_>) -> String {
        let given = command.opt(1).unwrap_or_default();
        match (kind, parse_digest(given)) {
            // The argument is a SHA-1 digest or a script body. A digest is not valid Lua, so the two cannot be
            // confused.
            (ScriptKind::Script, known) => format_digest(&known.unwrap_or_else(|| digest(given))),
            (ScriptKind::Function, _) => match self.libraries().function(given) {
                Some(function) => function.name.clone(),
                None => String::from_utf8_lossy(given).into_owned(),
            },
        }
    }
}

impl Server {
    /// Returns the bytes that both Lua states have allocated, including the freed blocks that they keep for reuse.
    pub(crate) fn lua_allocated_memory(&self) -> usize {
        let scripts = self.scripts.engine.as_ref().map_or(0, |engine| engine.allocated_memory());
        scripts + self.functions.vm_allocated_memory()
    }

    /// Creates a Lua state with the scripting API installed.
    pub(crate) fn new_engine(&mut self) -> Result<ScriptEngine, CmdError> {
        let seed = self.ks.rng.next_u64() as u32;
        ScriptEngine::new(REDIS_VERSION, seed, self.config.lua_enable_deprecated_api)
            .map_err(|error| CmdError::text(format!("ERR Failed to start the Lua interpreter: {error}")))
    }

    /// Compiles a script and caches it, unless it is already cached.
    pub(crate) fn load_script(&mut self, digest: Digest, source: &[u8], retention: Retention) -> CmdResult {
        if self.scripts.cache.get(&digest).is_some() {
            if retention == Retention::Permanent {
                self.scripts.cache.make_permanent(&digest);
            }
            return Ok(());
        }
        // A running script holds the Lua engine. Do not create a second one, which would lack the cached scripts.
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script is already running"));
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

    /// Runs a cached script on behalf of the caller of EVAL.
    pub fn eval(&mut self, call: &mut Call<'_>, digest: &Digest, keys: usize, mode: ScriptMode) -> CmdResult {
        if self.script_run.running.is_some() {
            return Err(CmdError::Fixed("ERR A script is already running"));
        }
        let unknown = CmdError::Fixed("NOSCRIPT No matching script. Please use EVAL.");
        let Some(script) = self.scripts.cache.get_and_touch(digest).copied() else { return Err(unknown) };
        let permissions = self.script_permissions(script.flags, mode, *call.caller)?;
        let Some(mut engine) = self.scripts.engine.take() else { return Err(unknown) };
        let given = KeysAndArgs { args: call.args, keys };
        self.declare_keys(call.caller.client, given.keys());
        let is_replayed = call.caller.must_obey();
        if is_replayed {
            engine.set_replayed(true);
            engine.seed_random(legacy::RANDOM_SEED);
        }
        let result = self.run_script(call, ScriptKind::Script, permissions, |host, reply| {
            engine.eval(script.number, given, host, reply)
        });
        if is_replayed {
            engine.set_replayed(false);
            // The scripts of clients must not get predictable numbers.
            engine.seed_random(self.ks.rng.next_u64() as u32);
        }
        self.scripts.engine = Some(engine);
        result
    }

    /// Runs a script or function on behalf of a caller, and converts its outcome into the command's result.
    pub(crate) fn run_script(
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
                // A script may return an error as its reply. The command then counts as failed.
                Some(line) => Err(CmdError::Counted(line)),
                None => Ok(()),
            },
            Err(raised) => {
                let counted = raised.counted;
                let message = raised.message(&self.functions.name_of_script(kind, *args));
                Err(if counted { CmdError::Counted(message) } else { CmdError::Text(message) })
            }
        }
    }

    /// Returns the permissions of a script, or an error if it may not run at all.
    pub(crate) fn script_permissions(
        &self,
        flags: Option<ScriptFlags>,
        mode: ScriptMode,
        caller: Caller,
    ) -> Result<ScriptPermissions, CmdError> {
        let stale = self.exec.has_flag(SlowPathFlags::STALE);
        let read_only = mode == ScriptMode::ReadOnly;
        let Some(flags) = flags else {
            // Without shebang flags, only a stale replica rejects the script up front. Other checks run per command.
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
                self.check_writable(&[SlowPathFlags::READ_ONLY, SlowPathFlags::DISK_ERROR])
                    .map_err(to_script_wording)?;
            }
            if read_only {
                return Err(CmdError::Fixed("ERR Can not execute a script with write flag using *_ro command."));
            }
            self.check_writable(&[SlowPathFlags::MIN_REPLICAS])?;
        }
        let allow_oom = flags.allow_oom || flags.no_writes;
        if !allow_oom && !must_obey {
            self.check_writable(&[SlowPathFlags::MEMORY]).map_err(to_script_wording)?;
        }
        Ok(ScriptPermissions {
            read_only: read_only || flags.no_writes,
            allow_oom,
            single_slot: !flags.allow_cross_slot_keys,
        })
    }

    /// Returns a command's effective flags for the pre-execution checks. For EVAL or FCALL, they are derived from the
    /// flags that the script or function declares, if any.
    pub(crate) fn effective_flags(&self, command_id: CommandId, args: Args<'_>) -> Flags {
        let spec = self.registry.entry(command_id).spec;
        let flags = match spec.name {
            "eval" | "eval_ro" => args.opt(1).and_then(ScriptFlags::declared),
            "evalsha" | "evalsha_ro" => {
                args.opt(1).and_then(parse_digest).and_then(|digest| self.scripts.cache.get(&digest)?.flags)
            }
            "fcall" | "fcall_ro" => args.opt(1).and_then(|name| Some(self.functions.libraries().function(name)?.flags)),
            _ => None,
        };
        flags.map_or(spec.flags, |flags| apply_script_flags(spec.flags, flags))
    }
}

/// Rewords an error of `Server::check_writable` for a script that is rejected because of its shebang flags.
fn to_script_wording(error: CmdError) -> CmdError {
    const FLAG: &str = "Writable scripts are blocked. Use 'no-writes' flag for read only scripts.";
    match error {
        CmdError::ReadOnly => CmdError::Fixed("READONLY Can not run script with write flag on readonly replica."),
        CmdError::MisconfAof(why) => CmdError::text(format!(
            "MISCONF Redis is configured to persist data to AOF, but it's currently unable to persist to disk. {FLAG} \
             AOF error: {why}"
        )),
        CmdError::MisconfRdb => CmdError::text(format!(
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. {FLAG}"
        )),
        CmdError::Oom => CmdError::Fixed(
            "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
        ),
        other => other,
    }
}

/// Combines the flags of a command with the flags declared by the script that it runs.
pub(crate) fn apply_script_flags(command_flags: Flags, script: ScriptFlags) -> Flags {
    let mut flags = command_flags.without(STALE | DENYOOM | WRITE | MAY_REPLICATE);
    if !script.no_writes {
        flags |= WRITE;
    }
    // A script that does not write cannot grow the dataset.
    if !script.allow_oom && !script.no_writes {
        flags |= DENYOOM;
    }
    if script.allow_stale {
        flags |= STALE;
    }
    flags
}
