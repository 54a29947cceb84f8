//! `ScriptEngine`: a Lua state that compiles and runs scripts.
//!
//! Runs a script with its keys and arguments, then writes the reply or returns the error and its location. A periodic
//! timeout check (`tick`) lets the host serve other clients during a slow script, or abort the script.
//!
//! Invariants: only one script runs at a time. Nothing survives from one run to the next except what the script stored
//! in tables that it keeps alive itself.
//!
//! Counterpart in C Redis: `luaCallFunction`, `luaMaskCountHook`.

use mlua::debug::DebugEvent;
use mlua::{Function, HookTriggers, Lua, Table, Value, VmState};
use redstart_base::float::DoubleFormat;
use redstart_base::resp::{Proto, ReplyBuf};

use super::api::{self, with_context_of};
use super::collector::Collector;
use super::convert::Writer;
use super::debugger::{self, Debugger, EvalFunctions};
use super::entry::{ArgPassing, Entry, KeysAndArgs, ScriptError};
use super::raw::{hook_gc_cycles, schedule_hook};
use super::sandbox::{self, Sandbox};
use super::scoped_host::ScopedHost;
use super::{Host, Verdict, source};

/// Lua instructions between two timeout checks.
const TICK_INSTRUCTIONS: u32 = 100_000;
/// Lua instructions between two script timeout checks once the Lua heap exceeds `LARGE_HEAP`. Strings and tables may
/// then be so large that one instruction takes 10 ms.
const LARGE_HEAP_TICK_INSTRUCTIONS: u32 = 1000;
const LARGE_HEAP: usize = 64 * 1024 * 1024;
/// Bytes that Lua library functions may read or write between two script timeout checks.
const TICK_BYTES: usize = 4 * 1024 * 1024;
const STOPPED: &str = "Script killed by user with SCRIPT KILL...";

pub struct ScriptEngine {
    sandbox: Sandbox,
    /// Compiled functions by index. They are stored in a Lua table because mlua can only hold about 8,000 references at
    /// a time.
    functions: Table,
    entry: Entry,
    collector: Collector,
    /// The Redis version that the engine was created with. The top-level code of a function library always sees this
    /// one, so that a library registers the same functions on every server.
    default_version: &'static str,
    /// The current value of `redis.REDIS_VERSION`.
    version: &'static str,
    /// True if scripts can call `setfenv`.
    has_setfenv: bool,
}

impl ScriptEngine {
    /// Creates an engine. `version` provides `redis.REDIS_VERSION` and `redis.REDIS_VERSION_NUM`. `deprecated` exposes
    /// `getfenv`, `setfenv` and `newproxy`.
    pub fn new(version: &'static str, seed: u32, deprecated: bool) -> mlua::Result<ScriptEngine> {
        let sandbox = sandbox::new(version, seed, deprecated)?;
        let functions = sandbox.lua.create_table()?;
        let entry = Entry::new(&sandbox.lua, &sandbox.globals, &functions, &sandbox.handler)?;
        let engine = ScriptEngine {
            sandbox,
            functions,
            entry,
            collector: Collector::new(),
            default_version: version,
            version,
            has_setfenv: deprecated,
        };
        set_tick_hook(&engine.sandbox.lua, TICK_INSTRUCTIONS)?;
        hook_gc_cycles(&engine.sandbox.lua)?;
        // Free the garbage left by setting up the Lua state.
        engine.sandbox.lua.gc_collect()?;
        engine.sandbox.allocator.release_unused();
        Ok(engine)
    }

    /// Returns the sandbox, for callers that extend the script environment.
    pub(crate) fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    /// Returns the table of compiled functions, keyed by index.
    pub(crate) fn functions(&self) -> &Table {
        &self.functions
    }

    /// Returns the bytes used by the Lua state.
    pub fn memory(&self) -> usize {
        self.sandbox.lua.used_memory()
    }

    /// Returns `memory` plus the freed blocks that the Lua state keeps for reuse.
    pub fn allocated_memory(&self) -> usize {
        self.memory() + self.sandbox.allocator.unused_bytes()
    }

    /// Calls `source::compile` with this engine's Lua state.
    pub(crate) fn compile(&self, source: &[u8], name: &str) -> Result<Function, String> {
        source::compile(&self.sandbox.lua, source, name)
    }

    /// Stores a compiled script and returns its index. Reuses the index `replace` if given.
    pub(crate) fn store(&self, script: Function, replace: Option<usize>) -> Result<usize, String> {
        let number = replace.unwrap_or_else(|| self.functions.raw_len() + 1);
        self.functions.raw_set(number, script).map(|()| number).map_err(|error| api::error_message(&error))
    }

    /// Runs a compiled script with the globals `KEYS` and `ARGV`, and writes its reply.
    pub fn eval(
        &mut self,
        script: usize,
        args: KeysAndArgs<'_>,
        host: &mut dyn Host,
        reply: &mut ReplyBuf,
    ) -> Result<(), ScriptError> {
        self.run((script as i64, ArgPassing::Globals), args, host, reply)
    }

    /// Calls `math.randomseed`.
    pub fn seed_random(&self, seed: u32) {
        let function = self.sandbox.globals.get::<Table>("math").and_then(|math| math.get::<Function>("randomseed"));
        // This fails only if Lua is out of memory, which the next script reports.
        let _ = function.and_then(|function| function.call::<()>(seed));
    }

    /// Sets whether subsequent scripts are replayed. Such a script gets the error of Redis 3.0 for creating a global.
    pub fn set_replayed(&self, is_replayed: bool) {
        self.sandbox.context.borrow_mut().is_replayed = is_replayed;
    }

    /// Attaches a Lua debugger to subsequent script runs.
    pub fn debug(&self, mut debugger: Debugger) -> mlua::Result<()> {
        let lua = &self.sandbox.lua;
        debugger.set_eval_functions(EvalFunctions {
            run: self.sandbox.run.clone(),
            pcall: self.sandbox.redis.raw_get("pcall")?,
        });
        lua.set_app_data(debugger);
        self.set_debugging(true);
        let triggers =
            HookTriggers { every_line: true, every_nth_instruction: Some(TICK_INSTRUCTIONS), ..HookTriggers::new() };
        lua.set_global_hook(triggers, |lua, frame| match frame.event() {
            DebugEvent::Line => debugger::on_line(lua, frame),
            _ => tick(lua),
        })
    }

    /// Detaches the debugger and returns it.
    pub fn end_debugging(&self) -> Option<Debugger> {
        self.set_debugging(false);
        self.reset_hook();
        self.sandbox.lua.remove_app_data::<Debugger>()
    }

    fn set_debugging(&self, enabled: bool) {
        self.sandbox.context.borrow_mut().debugging = enabled;
    }

    /// Like `eval`, but for a library function, which receives its keys and arguments as parameters.
    pub(crate) fn call(
        &mut self,
        function: i64,
        args: KeysAndArgs<'_>,
        host: &mut dyn Host,
        reply: &mut ReplyBuf,
    ) -> Result<(), ScriptError> {
        self.run((function, ArgPassing::Parameters), args, host, reply)
    }

    fn run(
        &mut self,
        function: (i64, ArgPassing),
        args: KeysAndArgs<'_>,
        host: &mut dyn Host,
        reply: &mut ReplyBuf,
    ) -> Result<(), ScriptError> {
        let (version, doubles) = host.compat().unwrap_or((self.default_version, DoubleFormat::default()));
        // Setting the version fails only if Lua is out of memory. The next run then tries again. Comparing addresses
        // saves a call of `memcmp`, and setting an equal version does no harm.
        if !std::ptr::eq(version, self.version) && api::set_version(&self.sandbox.redis, version).is_ok() {
            self.version = version;
        }
        let (result, proto, stopped) = self.run_with_host(host, doubles, || self.entry.run(function, args));
        let result = result.map(|returned| {
            let mut writer = Writer { reply, proto, on_error: &mut |message| host.record_error(message) };
            self.entry.write(returned, &mut writer);
        });
        if self.has_setfenv {
            self.restore_environments(function);
        }
        match &result {
            // Free the script's memory right away after an out-of-memory error. If this collection fails too, the GC
            // steps after later scripts free it.
            Err(raised) if raised.out_of_memory => _ = self.sandbox.lua.gc_collect(),
            _ => self.collector.after_script(&self.sandbox),
        }
        if stopped {
            self.reset_hook();
        }
        result
    }

    /// Undoes the calls of `setfenv` whose effect would outlast a run: those on the main thread, whose environment the
    /// next compiled script inherits, and those on a cached script. A library function keeps its environment, as it
    /// keeps its upvalues.
    #[cold]
    fn restore_environments(&self, (function, passing): (i64, ArgPassing)) {
        let Sandbox { lua, globals_proxy, .. } = &self.sandbox;
        // These calls only replace references, so they cannot fail.
        let _ = lua.set_globals(globals_proxy.clone());
        if passing == ArgPassing::Globals
            && let Ok(script) = self.functions.raw_get::<Function>(function)
        {
            let _ = script.set_environment(globals_proxy.clone());
        }
    }

    /// Restores the default Lua count hook after a script was aborted or debugged.
    fn reset_hook(&self) {
        // Setting the Lua count hook has succeeded before and should not fail now. If it did, script timeout checks
        // would only run more often.
        let _ = set_tick_hook(&self.sandbox.lua, TICK_INSTRUCTIONS);
    }
}

impl ScriptEngine {
    /// Runs the top-level code of a function library. Returns the error message on failure.
    pub(crate) fn load(&self, code: &Function, host: &mut dyn Host) -> Result<(), Vec<u8>> {
        let (result, _, stopped) =
            self.run_with_host(host, DoubleFormat::default(), || self.sandbox.run.call::<(bool, Value)>(code));
        let to_reply = |error| format!("ERR {}", api::error_message(&error)).into_bytes();
        if stopped {
            self.reset_hook();
            return Err(b"ERR FUNCTION LOAD timeout".to_vec());
        }
        match result.map_err(to_reply)? {
            (true, _) => Ok(()),
            (false, error) => Err(handler_message(&error)),
        }
    }

    /// Calls `run` with `host` installed in the run context. Returns the result, the protocol version that the script
    /// selected, and whether the host aborted the script.
    fn run_with_host<R>(
        &self,
        host: &mut dyn Host,
        doubles: DoubleFormat,
        run: impl FnOnce() -> R,
    ) -> (R, Proto, bool) {
        let context = &*self.sandbox.context;
        context.borrow_mut().doubles = doubles;
        let result = ScopedHost::scope(host, |scoped| context.borrow_mut().host = scoped, run);
        let mut ended = context.borrow_mut();
        (result, std::mem::take(&mut ended.proto), std::mem::take(&mut ended.stopped))
    }
}

/// Returns the message of an error table built by the sandbox's error handler.
pub fn handler_message(error: &Value) -> Vec<u8> {
    let text = match error {
        Value::Table(error) => error.raw_get::<Value>("err").unwrap_or(Value::Nil),
        other => other.clone(),
    };
    match text {
        Value::String(text) => text.as_bytes().to_vec(),
        _ => b"ERR unknown error".to_vec(),
    }
}

/// Installs a Lua count hook that calls `tick` every `count` instructions.
fn set_tick_hook(lua: &Lua, count: u32) -> mlua::Result<()> {
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(count), |lua, _| tick(lua))
}

/// Performs the timeout check: lets the host serve other clients if the script is slow. Returns an error if the script
/// must be aborted.
pub fn tick(lua: &Lua) -> mlua::Result<VmState> {
    let stopped = with_context_of(lua, |run| {
        run.stopped = run.stopped || run.host.with(|host| host.on_tick()) == Some(Verdict::Stop);
        run.stopped
    });
    if stopped != Some(true) {
        let large = lua.used_memory() > LARGE_HEAP;
        schedule_hook(lua, if large { LARGE_HEAP_TICK_INSTRUCTIONS } else { TICK_INSTRUCTIONS })?;
        return Ok(VmState::Continue);
    }
    stop_soon(lua)?;
    Err(mlua::Error::runtime(STOPPED))
}

/// Counts bytes that a Lua library function is about to process. Runs the script timeout check every `TICK_BYTES`
/// bytes, summed across calls.
pub fn spend(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    let due = with_context_of(lua, |run| {
        run.bytes += bytes;
        let due = run.bytes >= TICK_BYTES;
        run.bytes = if due { 0 } else { run.bytes };
        due
    });
    if due == Some(true) { tick(lua).map(|_| ()) } else { Ok(()) }
}

/// Makes the Lua count hook fire on every instruction, once the script must be aborted. A script that catches the abort
/// error with `pcall` gets the error again at its next instruction, until no `pcall` is left.
pub fn stop_soon(lua: &Lua) -> mlua::Result<()> {
    set_tick_hook(lua, 1)
}
