//! [`ScriptEngine`]: a Lua state that runs scripts.
//!
//! *Duty:* compile, run with keys and arguments, write the answer or say what went wrong and where; look up from the
//! script now and then, so that others are served beside a slow one. *Does not know:* which scripts there are
//! (`cache`), the server. *Invariants:* one run at a time; between two runs nothing of the first is left but what the
//! script put into tables that it keeps alive itself. *Counterpart in C Redis:* `luaCallFunction`, `luaMaskCountHook`.

use mlua::{ChunkMode, DebugEvent, Function, HookTriggers, Lua, Table, Value, VmState};

use super::api::{self, RunContext};
use super::convert::Writer;
use super::debugger::{self, Debugger, EvalFunctions};
use super::entry::{ArgPassing, Entry, KeysAndArgs, ScriptError};
use super::raw::{hook_gc_cycles, schedule_hook};
use super::sandbox::{self, Sandbox};
use super::scoped_host::ScopedHost;
use super::{Host, Verdict};
use crate::resp::{Proto, ReplyBuf};

/// Instructions between two looks at the time.
const TICK_INSTRUCTIONS: u32 = 100_000;
/// The same where texts and tables may be so large that one instruction takes a hundredth of a second.
const LARGE_HEAP_TICK_INSTRUCTIONS: u32 = 1000;
const LARGE_HEAP: usize = 64 * 1024 * 1024;
/// Bytes that a library reads or writes between two looks.
const TICK_BYTES: usize = 4 * 1024 * 1024;
/// What Lua may have in use before the collector works after short runs, too. Left alone, Lua would wait until there is
/// twice as much as is needed, and begins to do so where that is much more than this.
const GC_MIN_THRESHOLD: usize = 92 * 1024;
/// So much is no longer what short scripts leave.
const GC_HIGH_WATERMARK: usize = 4 * GC_MIN_THRESHOLD;
/// The least that new things may take before they are collected.
const GC_MIN_GROWTH: usize = 16 * 1024;
/// How much the collector is given to do after a run, until it has seen everything: some 10 us.
const GC_STEP_KB: i32 = 10;
const STOPPED: &str = "Script killed by user with SCRIPT KILL...";

pub struct ScriptEngine {
    sandbox: Sandbox,
    /// The compiled functions that can be run, by number: mlua itself can hold some 8,000 values at a time.
    functions: Table,
    entry: Entry,
    /// With how many bytes in use the collector begins.
    gc_threshold: usize,
    /// How often it is to see everything until it rests again.
    gc_cycles_left: u8,
}

impl ScriptEngine {
    /// `version`: what scripts find as `redis.REDIS_VERSION`, and as a number. `deprecated`: they find `getfenv`,
    /// `setfenv` and `newproxy` too, with which they can get at one another.
    pub fn new(version: (&str, u32), seed: u32, deprecated: bool) -> mlua::Result<ScriptEngine> {
        let sandbox = sandbox::new(version, seed, deprecated)?;
        let functions = sandbox.lua.create_table()?;
        let entry = Entry::new(&sandbox.lua, &sandbox.globals, &functions, &sandbox.handler)?;
        let engine = ScriptEngine { sandbox, functions, entry, gc_threshold: GC_MIN_THRESHOLD, gc_cycles_left: 0 };
        engine.sandbox.lua.set_app_data(RunContext::default());
        set_tick_hook(&engine.sandbox.lua, TICK_INSTRUCTIONS)?;
        hook_gc_cycles(&engine.sandbox.lua)?;
        // What the making of all this has left.
        engine.sandbox.lua.gc_collect()?;
        Ok(engine)
    }

    /// For who adds to what scripts find: the sandbox's parts.
    pub fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }

    /// The functions that can be run, by number.
    pub fn functions(&self) -> &Table {
        &self.functions
    }

    /// Bytes of the whole Lua state.
    pub fn memory(&self) -> usize {
        self.sandbox.lua.used_memory()
    }

    /// Compiles a text; `name` is that of `source` in errors, behind its `@`. What is wrong with it, else.
    pub fn compile(&self, source: &[u8], name: &str) -> Result<Function, String> {
        let chunk = self.sandbox.lua.load(source).set_name(name).set_mode(ChunkMode::Text);
        chunk.into_function().map_err(|error| api::error_message(&error))
    }

    /// Keeps a script under a number: that of one which is not needed any more, or a new one.
    pub fn store(&self, script: Function, replace: Option<usize>) -> Result<usize, String> {
        let number = replace.unwrap_or_else(|| self.functions.raw_len() + 1);
        self.functions.raw_set(number, script).map(|()| number).map_err(|error| api::error_message(&error))
    }

    /// Runs a compiled script, which finds its keys and arguments as globals, and writes its answer.
    pub fn eval(
        &mut self,
        script: usize,
        args: KeysAndArgs<'_>,
        host: &mut dyn Host,
        reply: &mut ReplyBuf,
    ) -> Result<(), ScriptError> {
        self.run((script as i64, ArgPassing::Globals), args, host, reply)
    }

    /// Scripts that run from now on are watched by this debugger.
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

    /// Gives the debugger back.
    pub fn end_debugging(&self) -> Option<Debugger> {
        self.set_debugging(false);
        self.reset_hook();
        self.sandbox.lua.remove_app_data::<Debugger>()
    }

    fn set_debugging(&self, enabled: bool) {
        if let Some(mut run) = self.sandbox.lua.app_data_mut::<RunContext>() {
            run.debugging = enabled;
        }
    }

    /// The same for a function that takes its keys and arguments as parameters.
    pub fn call(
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
        let (result, proto, stopped) = self.run_with_host(host, || self.entry.run(function, args));
        let result = result.map(|returned| {
            let mut writer = Writer { reply, proto, on_error: &mut |message| host.record_error(message) };
            self.entry.write(returned, &mut writer);
        });
        match &result {
            // Others need what the script has left. If that fails too, the next runs collect it.
            Err(raised) if raised.out_of_memory => _ = self.sandbox.lua.gc_collect(),
            _ => self.collect(),
        }
        if stopped {
            self.reset_hook();
        }
        result
    }

    /// After a run that had to end soon.
    fn reset_hook(&self) {
        // It cannot fail where it has succeeded before; if it did, scripts would look up more often.
        let _ = set_tick_hook(&self.sandbox.lua, TICK_INSTRUCTIONS);
    }
}

impl ScriptEngine {
    /// Runs the code of a library; what went wrong, as a text.
    pub fn load(&self, code: &Function, host: &mut dyn Host) -> Result<(), Vec<u8>> {
        let (result, _, stopped) = self.run_with_host(host, || self.sandbox.run.call::<(bool, Value)>(code));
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

    /// Lends the host while `run` runs. How that ended, the protocol that was asked for, and whether the host said
    /// stop.
    fn run_with_host<R>(&self, host: &mut dyn Host, run: impl FnOnce() -> R) -> (R, Proto, bool) {
        let lua = &self.sandbox.lua;
        let install = |scoped| {
            if let Some(mut run) = lua.app_data_mut::<RunContext>() {
                run.host = scoped;
            }
        };
        let result = ScopedHost::scope(host, install, run);
        let (proto, stopped) = lua.app_data_mut::<RunContext>().map_or_else(Default::default, |mut run| {
            (std::mem::take(&mut run.proto), std::mem::take(&mut run.stopped))
        });
        (result, proto, stopped)
    }

    /// Frees a part of what runs have left, if that is much: short ones alone would let Lua wait for long.
    fn collect(&mut self) {
        if self.gc_cycles_left == 0 {
            if self.memory() < self.gc_threshold {
                return;
            }
            let above_watermark = self.memory() > GC_HIGH_WATERMARK;
            if above_watermark {
                // They may be the most of it. The collector may be in the middle of a round, and keeps what was there when
                // it began.
                self.entry.drop_arg_tables(&self.sandbox.globals);
            }
            self.gc_cycles_left = if above_watermark { 3 } else { 1 };
        }
        // It fails only if a finalizer does, which is not for the run that has ended.
        if self.sandbox.lua.gc_step_kbytes(GC_STEP_KB).unwrap_or(true) {
            self.gc_cycles_left -= 1;
            let left = self.memory();
            self.gc_threshold =
                GC_MIN_THRESHOLD.max(left + GC_MIN_GROWTH).max((2 * left).saturating_sub(GC_MIN_THRESHOLD));
        }
    }
}

/// The words of an error that the handler of the sandbox has made a table of.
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

/// Looks up from the script each `count` instructions.
fn set_tick_hook(lua: &Lua, count: u32) -> mlua::Result<()> {
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(count), |lua, _| tick(lua))
}

/// Looks at the time, and serves others if the script takes long. An error when it is to end.
pub fn tick(lua: &Lua) -> mlua::Result<VmState> {
    let keep_running = match lua.try_app_data_mut::<RunContext>() {
        Ok(Some(mut run)) => {
            run.stopped = run.stopped || run.host.with(|host| host.on_tick()) == Some(Verdict::Stop);
            !run.stopped
        }
        _ => true,
    };
    if keep_running {
        let large = lua.used_memory() > LARGE_HEAP;
        schedule_hook(lua, if large { LARGE_HEAP_TICK_INSTRUCTIONS } else { TICK_INSTRUCTIONS })?;
        return Ok(VmState::Continue);
    }
    stop_soon(lua)?;
    Err(mlua::Error::runtime(STOPPED))
}

/// A library is about to work on so many bytes: it looks up after a number of them, be it in one call or in many.
pub fn spend(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    let due = lua.try_app_data_mut::<RunContext>().ok().flatten().is_some_and(|mut run| {
        run.bytes += bytes;
        let due = run.bytes >= TICK_BYTES;
        run.bytes = if due { 0 } else { run.bytes };
        due
    });
    if due { tick(lua).map(|_| ()) } else { Ok(()) }
}

/// The run has been told to end. Whatever catches the error meets the next one at once, until nobody is left to catch it.
pub fn stop_soon(lua: &Lua) -> mlua::Result<()> {
    set_tick_hook(lua, 1)
}
