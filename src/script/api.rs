//! The functions of the `redis` table that are implemented in Rust.
//!
//! Each function reads its Lua arguments, calls the current host (found in `RunContext`), and returns a value or raises
//! an error.
//!
//! Invariants: all functions except the debugger's are Lua C functions, so the rules in `raw.rs` apply.
//!
//! Counterpart in C Redis: `luaRedisGenericCommand` and the other functions of `luaRegisterRedisAPI`.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::os::raw::c_int;
use std::rc::Rc;

use mlua::{IntoLuaMulti, LightUserData, Lua, Table, Value, ffi};
use redstart_base::float::DoubleFormat;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_store::call::Args;
use sha1::{Digest, Sha1};

use super::cache::hex_digits;
use super::command::{call, pcall, push_argument, push_error};
use super::debugger;
use super::raise::{ArgCount, CallResult, LuaArgs, function, native, unpack};
use super::raw::{CFunctionEntry, LuaBuffer, StepBudget, bytes_at, push_string, register_functions};
use super::sandbox::SOURCE;
use super::scoped_host::ScopedHost;

/// State of the running script, shared by all Rust functions of one Lua state.
#[derive(Default)]
pub struct RunContext {
    pub host: ScopedHost,
    /// Protocol version of command replies, set by `redis.setresp`.
    pub proto: Proto,
    /// The format of doubles in the arguments and replies of commands.
    pub doubles: DoubleFormat,
    /// True if the server has asked to abort the script.
    pub stopped: bool,
    /// True if an older Redis has run the script before, and logged or replicated its source code.
    pub is_replayed: bool,
    /// A debugger is attached and must be notified of each command.
    pub debugging: bool,
    /// Bytes that Lua library functions have processed since the script's time limit was last checked.
    pub bytes: usize,
    /// Reusable buffers for the arguments and the reply of a command called by the script.
    pub argv: Argv,
    pub reply: ReplyBuf,
}

/// The application data of a Lua state owns one such reference. Looking it up there would add about 10% to the cost of
/// a command, so the engine has another, and the functions of the `redis` table have a pointer.
pub type SharedContext = Rc<RefCell<RunContext>>;

/// Largest argument or reply buffer, in bytes, that is kept for reuse.
pub const MAX_RETAINED_BYTES: usize = 64 * 1024;
/// Maximum total size of a command's arguments, because argument offsets are 32 bits wide.
pub const ARGV_MAX: usize = u32::MAX as usize;
/// The number of bytes that `redis.sha1hex` hashes at a time. Each chunk counts as script work in the `StepBudget`, so
/// that the script's time limit can be checked between chunks.
const HASH_CHUNK_LEN: usize = 1024 * 1024;
pub const NO_ARGUMENT: &str = "ERR Please specify at least one argument for this redis lib call";
pub const NO_HOST: &str = "ERR redis.call/pcall can only be called inside a script invocation";
const BAD_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

const FUNCTIONS: &[CFunctionEntry] = &[
    ("call", call),
    ("pcall", pcall),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1hex),
    ("log", log),
    ("setresp", setresp),
    ("set_repl", set_repl),
    ("acl_check_cmd", acl_check_cmd),
];

/// Builds the table of Rust functions that is passed to `sandbox.lua`. Must be called once for each Lua state.
pub fn raw(lua: &Lua, version: &str, context: &SharedContext) -> mlua::Result<Table> {
    lua.set_app_data(Rc::clone(context));
    let raw = lua.create_table()?;
    raw.set("native", lua.create_function(native)?)?;
    raw.set("unpack", unpack(lua)?)?;
    raw.set("is_ending", lua.create_function(|lua, ()| Ok(with_context_of(lua, |run| run.stopped)))?)?;
    raw.set("is_replayed", lua.create_function(|lua, ()| Ok(with_context_of(lua, |run| run.is_replayed)))?)?;
    raw.set("message", lua.create_function(|_, error: Value| Ok(message(&error)))?)?;
    raw.set("where", lua.create_function(|lua, ()| Ok(error_location(lua)))?)?;
    raw.set("redis", redis(lua, version, context)?)?;
    Ok(raw)
}

/// Sets `REDIS_VERSION` and `REDIS_VERSION_NUM`, which has one byte per component, in the `redis` table.
pub fn set_version(redis: &Table, version: &str) -> mlua::Result<()> {
    let number = version.split('.').fold(0u32, |number, part| number << 8 | part.parse().unwrap_or(0));
    redis.raw_set("REDIS_VERSION", version)?;
    redis.raw_set("REDIS_VERSION_NUM", number)
}

fn redis(lua: &Lua, version: &str, context: &SharedContext) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let pointer = LightUserData(Rc::as_ptr(context).cast_mut().cast());
    // SAFETY: every function in `FUNCTIONS` expects this pointer as its third upvalue.
    unsafe { register_functions(lua, &table, FUNCTIONS, &Value::LightUserData(pointer))? };
    table.set("breakpoint", function(lua, ArgCount::Few, Value::Nil, breakpoint)?)?;
    table.set("debug", function(lua, ArgCount::Many, Value::Nil, debug)?)?;
    set_version(&table, version)?;
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        table.set(name, level)?;
    }
    for (name, bits) in [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)] {
        table.set(name, bits)?;
    }
    Ok(table)
}

/// Returns the state of the running script, from the closure's third upvalue.
///
/// # Safety
/// Must only be called from a running function of `FUNCTIONS`.
pub unsafe fn context_of<'a>(state: *mut ffi::lua_State) -> &'a RefCell<RunContext> {
    // SAFETY: `raw` stored the pointer in this upvalue, and gave the Lua state a reference that keeps it valid.
    unsafe { &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast() }
}

/// Calls `f` with the state of the running script. `f` must not raise a Lua error, which would leave that state
/// borrowed.
pub fn with_context<R>(context: &RefCell<RunContext>, f: impl FnOnce(&mut RunContext) -> R) -> Option<R> {
    context.try_borrow_mut().ok().map(|mut run| f(&mut run))
}

/// Like `with_context`, for callers that only have the Lua state.
pub fn with_context_of<R>(lua: &Lua, f: impl FnOnce(&mut RunContext) -> R) -> Option<R> {
    let context = lua.try_app_data_ref::<SharedContext>().ok()??;
    with_context(&context, f)
}

/// Raises an error about invalid arguments.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn raise_argument_error(state: *mut ffi::lua_State, message: &str) -> c_int {
    // SAFETY: the error is on top of the stack.
    unsafe {
        push_error(state, message.as_bytes(), false);
        ffi::lua_error(state)
    }
}

/// # Safety
/// Must only be called by Lua, like all functions in `FUNCTIONS`.
unsafe extern "C-unwind" fn status_reply(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the string is directly above the table when the field is set.
    unsafe {
        if ffi::lua_gettop(state) != 1 || ffi::lua_type(state, 1) != ffi::LUA_TSTRING {
            push_error(state, BAD_ARGUMENTS, false);
            return 1;
        }
        ffi::lua_createtable(state, 0, 1);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_setfield(state, -2, c"ok".as_ptr());
    }
    1
}

/// Implements `redis.error_reply`. Strips a leading dash and trailing line breaks, and prefixes a one-word message with
/// `ERR`.
unsafe extern "C-unwind" fn error_reply(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the argument stays on the stack, and the message is directly above the table when the field is set.
    unsafe {
        if ffi::lua_gettop(state) != 1 || ffi::lua_type(state, 1) != ffi::LUA_TSTRING {
            push_error(state, BAD_ARGUMENTS, false);
            return 1;
        }
        let message = bytes_at(state, 1);
        let message = message.trim_prefix(b"-");
        let end = message.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1);
        let mut out = LuaBuffer::new(state);
        out.steps.spend_or_raise(message.len() - end);
        if !message.contains(&b' ') {
            out.push(b"ERR ");
        }
        out.push(&message[..end]);
        ffi::lua_createtable(state, 0, 1);
        out.finish();
        ffi::lua_setfield(state, -2, c"err".as_ptr());
    }
    1
}

unsafe extern "C-unwind" fn sha1hex(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: all values that need dropping are gone before an error can be raised.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            return raise_argument_error(state, "ERR wrong number of arguments");
        }
        // A number is converted as by `tostring`, and any other value that is not a string counts as an empty string.
        let Some(digits) = hash(bytes_at(state, 1), StepBudget::of(state)) else { ffi::lua_error(state) };
        push_string(state, &digits);
    }
    1
}

/// Returns the SHA-1 of `bytes` in hex, or `None` if the script must be aborted. In that case the error to raise is on
/// the Lua stack.
fn hash(bytes: &[u8], steps: StepBudget) -> Option<[u8; 40]> {
    let mut digest = Sha1::new();
    for slice in bytes.chunks(HASH_CHUNK_LEN) {
        digest.update(slice);
        if !steps.spend(slice.len() / 2) {
            return None;
        }
    }
    Some(hex_digits(&digest.finalize().into()))
}

unsafe extern "C-unwind" fn log(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no Lua error is raised while the `RunContext` is borrowed.
    unsafe {
        if ffi::lua_gettop(state) < 2 {
            return raise_argument_error(state, "ERR redis.log() requires two arguments or more.");
        }
        if ffi::lua_isnumber(state, 1) == 0 {
            return raise_argument_error(state, "ERR First argument must be a number (log level).");
        }
        let level = ffi::lua_tonumber(state, 1);
        if !(0.0..4.0).contains(&level) {
            return raise_argument_error(state, "ERR Invalid debug level.");
        }
        for at in 2..=ffi::lua_gettop(state) {
            // Convert numbers to strings in place, as `tostring` does. Otherwise `push_argument` would format them as
            // command arguments, with more digits.
            bytes_at(state, at);
        }
        with_context(context_of(state), |run| {
            run.argv.clear();
            for at in 2..=ffi::lua_gettop(state) {
                // Values other than strings and numbers are skipped.
                push_argument(&mut run.argv, run.doubles, state, at);
            }
            run.host.with(|host| host.log(level as u8, Args::of(&run.argv)));
            if run.argv.memory() > MAX_RETAINED_BYTES {
                run.argv = Argv::new();
            }
        });
        ffi::lua_pushnil(state);
    }
    1
}

unsafe extern "C-unwind" fn setresp(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only Lua calls this function, with a valid state.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            return raise_argument_error(state, "ERR redis.setresp() requires one argument.");
        }
        let proto = match ffi::lua_tonumber(state, 1).trunc() {
            2.0 => Proto::Resp2,
            3.0 => Proto::Resp3,
            _ => return raise_argument_error(state, "ERR RESP version must be 2 or 3."),
        };
        with_context(context_of(state), |run| run.proto = proto);
        ffi::lua_pushnil(state);
    }
    1
}

unsafe extern "C-unwind" fn set_repl(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only Lua calls this function, with a valid state.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            return raise_argument_error(state, "ERR redis.set_repl() requires two arguments.");
        }
        let bits = ffi::lua_tonumber(state, 1) as i64;
        if !(0..4).contains(&bits) {
            return raise_argument_error(
                state,
                "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
            );
        }
        with_context(context_of(state), |run| run.host.with(|host| host.set_propagation(bits & 1 != 0, bits & 2 != 0)));
        ffi::lua_pushnil(state);
    }
    1
}

unsafe extern "C-unwind" fn acl_check_cmd(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the borrow of the `RunContext` ends before any Lua error is raised.
    unsafe {
        if ffi::lua_gettop(state) == 0 {
            return raise_argument_error(state, NO_ARGUMENT);
        }
        let answer = with_context(context_of(state), |run| {
            run.argv.clear();
            if (1..=ffi::lua_gettop(state)).any(|at| push_argument(&mut run.argv, run.doubles, state, at).is_some()) {
                return Err("ERR redis.acl_check_cmd() require string or integer arguments");
            }
            let allowed = run.host.with(|host| host.acl_allows(Args::of(&run.argv))).ok_or(NO_HOST)?;
            allowed.ok_or("ERR Invalid command passed to redis.acl_check_cmd()")
        });
        match answer.unwrap_or(Err(NO_HOST)) {
            Ok(allowed) => ffi::lua_pushboolean(state, c_int::from(allowed)),
            Err(text) => return raise_argument_error(state, text),
        }
    }
    1
}

fn breakpoint(args: &LuaArgs<'_>) -> CallResult {
    Ok(debugger::breakpoint(args.lua).into_lua_multi(args.lua)?)
}

fn debug(args: &LuaArgs<'_>) -> CallResult {
    debugger::log_values(args.lua, (1..=args.len()).map_while(|at| args.get(at).ok()));
    Ok(Value::Nil.into_lua_multi(args.lua)?)
}

/// Returns the message of an error raised by a Rust function, or `None` for any other value.
fn message(error: &Value) -> Option<String> {
    match error {
        Value::Error(error) => Some(error_message(error)),
        _ => None,
    }
}

/// Returns an error's message without the context that mlua adds.
pub fn error_message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } | mlua::Error::WithContext { cause, .. } => error_message(cause),
        // mlua appends a stack traceback to errors raised inside its own functions.
        mlua::Error::RuntimeError(text) | mlua::Error::SyntaxError { message: text, .. } => {
            text.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        mlua::Error::MemoryError(_) => "not enough memory".to_owned(),
        mlua::Error::BadArgument { to, pos, cause, .. } => {
            format!("bad argument #{pos} to '{}' ({})", to.as_deref().unwrap_or("?"), error_message(cause))
        }
        other => other.to_string(),
    }
}

/// Returns the source and line of the error being handled. As in Redis 7.0.15, this is the function that raised the
/// error, or its caller if that is a C function.
fn error_location(lua: &Lua) -> (Option<String>, i64) {
    let frame_at = |level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let line = frame.current_line().map_or(-1, |line| line as i64);
            (source.what == "C", source.source.map(|text| text.into_owned()), line)
        })
    };
    let in_sandbox = |frame: &Option<Frame>| matches!(frame, Some((_, Some(source), _)) if source == SOURCE);
    // Skip to the frame of the error handler, which is defined in `sandbox.lua`.
    let mut level = 0;
    while level < MAX_HANDLER_DEPTH && !in_sandbox(&frame_at(level)) {
        level += 1;
    }
    level += 1;
    let mut found = frame_at(level);
    if matches!(found, Some((true, ..))) {
        level += 1;
        found = frame_at(level);
    }
    // Skip the frames of functions defined in `sandbox.lua`: in Redis these are C functions.
    while in_sandbox(&found) {
        level += 1;
        found = frame_at(level);
    }
    found.map_or((None, -1), |(_, source, line)| (source, line))
}

/// A stack frame: whether it is a C function, its source, and its current line.
type Frame = (bool, Option<String>, i64);

/// Number of innermost frames that are searched for the error handler.
const MAX_HANDLER_DEPTH: usize = 4;
