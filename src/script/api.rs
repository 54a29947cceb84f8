//! The functions of the table `redis`, as far as they are in Rust.
//!
//! *Duty:* take Lua's arguments, ask the host, give back a value, or raise what went wrong.
//! *Does not know:* which run it belongs to; the host of the moment is in [`Run`]. *Invariants:* those of
//! `raw.rs`, as all but those of the debugger are functions in C.
//! *Counterpart in C Redis:* `luaRedisGenericCommand` and the other functions of `luaRegisterRedisAPI`.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{IntoLuaMulti, LightUserData, Lua, Table, Value, ffi};
use sha1::{Digest, Sha1};

use super::cache::hex_digits;
use super::command::{call, pcall, push_argument, push_error};
use super::debugger;
use super::raise::{ArgCount, CallResult, LuaArgs, function, native, unpack};
use super::raw::{CFunctionEntry, LuaBuffer, StepBudget, bytes_at, push_string, register_functions};
use super::sandbox::SOURCE;
use super::scoped_host::ScopedHost;
use crate::call::Args;
use crate::resp::{Argv, Proto, ReplyBuf};

/// What the functions of one Lua state share.
#[derive(Default)]
pub struct RunContext {
    pub host: ScopedHost,
    /// The protocol of replies to commands, see `redis.setresp`.
    pub proto: Proto,
    /// The run is to end.
    pub stopped: bool,
    /// A debugger wants to know what is called.
    pub debugging: bool,
    /// Bytes that libraries have worked on since the last look at the time.
    pub bytes: usize,
    /// A command that the script runs, and its reply.
    pub argv: Argv,
    pub reply: ReplyBuf,
}

/// Memory for a command and its reply beyond this is not kept.
pub const MAX_RETAINED_BYTES: usize = 64 * 1024;
/// Where an argument of a command begins is counted in 32 bits.
pub const ARGV_MAX: usize = u32::MAX as usize;
/// What is hashed between two looks at the time.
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

/// The functions, for `sandbox.lua`.
pub fn raw(lua: &Lua, version: (&str, u32)) -> mlua::Result<Table> {
    let raw = lua.create_table()?;
    raw.set("native", lua.create_function(native)?)?;
    raw.set("unpack", unpack(lua)?)?;
    raw.set("is_ending", lua.create_function(|lua, ()| Ok(with_context(lua, |run| run.stopped)))?)?;
    raw.set("message", lua.create_function(|_, error: Value| Ok(message(&error)))?)?;
    raw.set("where", lua.create_function(|lua, ()| Ok(error_location(lua)))?)?;
    raw.set("redis", redis(lua, version)?)?;
    Ok(raw)
}

fn redis(lua: &Lua, (version, number): (&str, u32)) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let mut lua_ptr = std::ptr::null_mut();
    // SAFETY: nothing is left on the stack. What is found lies where it is for as long as the state is there.
    unsafe {
        lua.exec_raw::<()>((), |state| lua_ptr = (&raw const *Lua::get_or_init_from_ptr(state)).cast_mut().cast())?
    };
    // SAFETY: all expect this value.
    unsafe { register_functions(lua, &table, FUNCTIONS, &Value::LightUserData(LightUserData(lua_ptr)))? };
    table.set("breakpoint", function(lua, ArgCount::Few, Value::Nil, breakpoint)?)?;
    table.set("debug", function(lua, ArgCount::Many, Value::Nil, debug)?)?;
    table.set("REDIS_VERSION", version)?;
    table.set("REDIS_VERSION_NUM", number)?;
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        table.set(name, level)?;
    }
    for (name, bits) in [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)] {
        table.set(name, bits)?;
    }
    Ok(table)
}

/// What belongs to the state, as `redis` has found it: to look for it costs a tenth of a command.
///
/// # Safety
/// For the functions of `ROWS`, while they run.
pub unsafe fn lua_of<'a>(state: *mut ffi::lua_State) -> &'a Lua {
    // SAFETY: `redis` has put it there.
    unsafe { &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast() }
}

/// `f` must raise no error of Lua: the run would stay borrowed.
fn with_context<R>(lua: &Lua, f: impl FnOnce(&mut RunContext) -> R) -> Option<R> {
    lua.try_app_data_mut::<RunContext>().ok().flatten().map(|mut run| f(&mut run))
}

/// Raises what is wrong with the arguments.
///
/// # Safety
/// For functions that Lua calls; the error jumps over them.
unsafe fn raise_argument_error(state: *mut ffi::lua_State, message: &str) -> c_int {
    // SAFETY: the error is on top of the stack.
    unsafe {
        push_error(state, message.as_bytes(), false);
        ffi::lua_error(state)
    }
}

/// # Safety
/// For Lua alone to call, as all functions of `ROWS`.
unsafe extern "C-unwind" fn status_reply(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the text is on top of its table when it is set.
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

/// The error is without its dash and line end, and has `ERR` in front if it is one word.
unsafe extern "C-unwind" fn error_reply(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the argument stays on the stack, and the text is on top of its table when it is set.
    unsafe {
        if ffi::lua_gettop(state) != 1 || ffi::lua_type(state, 1) != ffi::LUA_TSTRING {
            push_error(state, BAD_ARGUMENTS, false);
            return 1;
        }
        let message = bytes_at(state, 1);
        let message = message.strip_prefix(b"-").unwrap_or(message);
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
    // SAFETY: what needs dropping has gone before an error can be raised.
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

/// `None`: the script is to end, and the error to raise is on the stack.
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
    // SAFETY: nothing raises an error while the words are there.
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
            // Converts numbers in place as `tostring` does. Command arguments get more digits.
            bytes_at(state, at);
        }
        with_context(lua_of(state), |run| {
            run.argv.clear();
            for at in 2..=ffi::lua_gettop(state) {
                // What is neither a string nor a number is left out.
                push_argument(&mut run.argv, state, at);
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
    // SAFETY: as the caller promises.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            return raise_argument_error(state, "ERR redis.setresp() requires one argument.");
        }
        let proto = match ffi::lua_tonumber(state, 1) {
            2.0 => Proto::Resp2,
            3.0 => Proto::Resp3,
            _ => return raise_argument_error(state, "ERR RESP version must be 2 or 3."),
        };
        with_context(lua_of(state), |run| run.proto = proto);
        ffi::lua_pushnil(state);
    }
    1
}

unsafe extern "C-unwind" fn set_repl(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: as the caller promises.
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
        with_context(lua_of(state), |run| run.host.with(|host| host.set_propagation(bits & 1 != 0, bits & 2 != 0)));
        ffi::lua_pushnil(state);
    }
    1
}

unsafe extern "C-unwind" fn acl_check_cmd(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the run has been given back when an error is raised.
    unsafe {
        if ffi::lua_gettop(state) == 0 {
            return raise_argument_error(state, NO_ARGUMENT);
        }
        let answer = with_context(lua_of(state), |run| {
            run.argv.clear();
            if (1..=ffi::lua_gettop(state)).any(|at| push_argument(&mut run.argv, state, at).is_some()) {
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

/// The words of an error that a function in Rust has raised; nothing for what is none.
fn message(error: &Value) -> Option<String> {
    match error {
        Value::Error(error) => Some(error_message(error)),
        _ => None,
    }
}

/// The words of an error, without mlua's frame around them.
pub fn error_message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } | mlua::Error::WithContext { cause, .. } => error_message(cause),
        // Where Lua failed in a function of mlua's own, that tells which calls were under way.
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

/// Where the error came about that is being handled, as 7.0.15 looks for it: the source and the line of the function
/// that raised it, or of its caller if it is in C.
fn error_location(lua: &Lua) -> (Option<String>, i64) {
    let frame_at = |level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let line = frame.current_line().map_or(-1, |line| line as i64);
            (source.what == "C", source.source.map(|text| text.into_owned()), line)
        })
    };
    let in_sandbox = |frame: &Option<Frame>| matches!(frame, Some((_, Some(source), _)) if source == SOURCE);
    // The handler asks, which is in the sandbox itself.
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
    // The functions of the sandbox stand for functions in C.
    while in_sandbox(&found) {
        level += 1;
        found = frame_at(level);
    }
    found.map_or((None, -1), |(_, source, line)| (source, line))
}

/// Whether it is in C, the source, the line.
type Frame = (bool, Option<String>, i64);

/// The handler is one of so many innermost frames.
const MAX_HANDLER_DEPTH: usize = 4;
