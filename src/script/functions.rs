//! `FunctionEngine`: the Lua state for function libraries.
//!
//! Runs a library's code, stores the functions that it registers, and calls them. The functions are stored in a Lua
//! table because mlua can only hold a limited number of references.
//!
//! Invariants: while a library loads, it sees a restricted set of globals (`redis.register_function`, `redis.log` and a
//! few constants); its functions see the normal globals when called. All libraries share one read-only globals table.
//!
//! Counterpart in C Redis: `function_lua.c`.

use mlua::{Function, Lua, Table, Value};
use redstart_base::resp::ReplyBuf;

use super::api::error_message;
use super::cache::ScriptFlags;
use super::library::{BAD_NAME, RegisteredFunction, is_valid_name};
use super::raise::{self, ArgCount, CallError, function};
use super::sandbox::SOURCE;
use super::{Host, KeysAndArgs, ScriptEngine, ScriptError};

/// Chunk name of library code, shown in errors.
const CHUNK_NAME: &str = "@user_function";

pub struct FunctionEngine {
    engine: ScriptEngine,
    /// The Lua environment of all function libraries: an empty proxy table that forwards reads to the current globals.
    environment: Table,
    /// The globals that are visible while a library loads.
    api: Table,
    next: i64,
}

/// Functions registered so far by the library that is being loaded.
#[derive(Default)]
struct LoadState {
    open: bool,
    functions: Vec<RegisteredFunction>,
    next: i64,
}

impl FunctionEngine {
    pub fn new(engine: ScriptEngine) -> mlua::Result<FunctionEngine> {
        let sandbox = engine.sandbox();
        let lua = &sandbox.lua;
        lua.set_app_data(LoadState::default());
        let environment: Table = sandbox.protect.call(sandbox.globals.clone())?;
        let register = function(lua, ArgCount::Few, engine.functions().clone(), register)?;
        let api = lua.load(include_str!("library.lua")).set_name(SOURCE);
        let api = api.call((sandbox.redis.clone(), register, sandbox.protect.clone()))?;
        Ok(FunctionEngine { environment, api, next: 0, engine })
    }

    /// Removes the global `server`, Valkey's name for `redis`, from what a library sees while it loads.
    pub fn remove_server_alias(&mut self) -> mlua::Result<()> {
        self.api.raw_set("server", Value::Nil)
    }

    /// Returns the bytes used by the Lua state.
    pub fn memory(&self) -> usize {
        self.engine.memory()
    }

    /// Returns `memory` plus the freed blocks that the Lua state keeps for reuse.
    pub fn allocated_memory(&self) -> usize {
        self.engine.allocated_memory()
    }

    /// Runs a library's code and returns the functions it registered. On error, those functions are discarded.
    pub fn load(&mut self, code: &[u8], host: &mut dyn Host) -> Result<Vec<RegisteredFunction>, Vec<u8>> {
        let lua = &self.engine.sandbox().lua;
        let chunk = self.engine.compile(code, CHUNK_NAME);
        let chunk = chunk.map_err(|message| format!("Error compiling function: {message}").into_bytes())?;
        chunk.set_environment(self.environment.clone()).map_err(|error| error_message(&error).into_bytes())?;
        let load_state = LoadState { open: true, functions: Vec::new(), next: self.next };
        lua.set_app_data(load_state);
        let set_globals = |table: &Table| match self.environment.metatable() {
            // The metatable of a proxy holds the real table twice: see `mark_proxy`.
            Some(meta) => meta.raw_set(1, table).and_then(|()| meta.raw_set("__index", table)),
            None => Ok(()),
        };
        let loaded = set_globals(&self.api).map_err(|error| error_message(&error).into_bytes());
        let loaded = loaded.and_then(|()| self.engine.load(&chunk, host));
        let restored = set_globals(&self.engine.sandbox().globals);
        let registered = lua.remove_app_data::<LoadState>().unwrap_or_default();
        lua.set_app_data(LoadState::default());
        self.next = self.next.max(registered.next);
        let loaded = loaded.and_then(|()| restored.map_err(|error| error_message(&error).into_bytes()));
        match loaded {
            Ok(()) => Ok(registered.functions),
            Err(text) => {
                self.unregister(&registered.functions);
                Err([b"Error registering functions: ".as_slice(), &text].concat())
            }
        }
    }

    /// Releases the callbacks of functions that will no longer be called.
    pub fn unregister(&mut self, functions: &[RegisteredFunction]) {
        for function in functions {
            // Setting an existing field to nil does not allocate, so it cannot fail.
            let _ = self.engine.functions().raw_set(function.callback, Value::Nil);
        }
    }

    /// Calls the function with index `callback`, passing its keys and arguments.
    pub fn call(
        &mut self,
        callback: i64,
        args: KeysAndArgs<'_>,
        host: &mut dyn Host,
        reply: &mut ReplyBuf,
    ) -> Result<(), ScriptError> {
        self.engine.call(callback, args, host, reply)
    }
}

/// Returns the error table that `redis.register_function` raises for `message`.
fn register_error<T>(lua: &Lua, message: &str) -> Result<T, CallError> {
    Err(CallError::Raise(Value::Table(lua.create_table_from([("err", format!("ERR {message}"))])?)))
}

/// Parsed arguments of `redis.register_function`.
struct RegisterArgs {
    name: Vec<u8>,
    callback: Function,
    description: Option<Vec<u8>>,
    flags: ScriptFlags,
}

fn register(args: &raise::LuaArgs<'_>) -> raise::CallResult {
    let lua = args.lua;
    let is_open = lua.app_data_ref::<LoadState>().is_some_and(|state| state.open);
    if !is_open {
        return register_error(lua, "redis.register_function can only be called on FUNCTION LOAD command");
    }
    let parsed = match args.len() {
        1 => match args.get(1)? {
            Value::Table(named) => named_arguments(lua, &named)?,
            _ => {
                return register_error(
                    lua,
                    "calling redis.register_function with a single argument is only applicable to Lua table \
                     (representing named arguments).",
                );
            }
        },
        2 => positional_arguments(args)?,
        _ => return register_error(lua, "wrong number of arguments to redis.register_function"),
    };
    let RegisterArgs { name, callback, description, flags } = parsed;
    let name = match String::from_utf8(name) {
        Ok(name) if is_valid_name(name.as_bytes()) => name,
        _ => return register_error(lua, BAD_NAME),
    };
    let number = {
        let Some(mut state) = lua.app_data_mut::<LoadState>() else { return register_error(lua, BAD_NAME) };
        if state.functions.iter().any(|function| function.name.eq_ignore_ascii_case(&name)) {
            drop(state);
            return register_error(lua, "Function already exists in the library");
        }
        state.next += 1;
        let callback = state.next;
        state.functions.push(RegisteredFunction { name, description, flags, callback });
        callback
    };
    if let Value::Table(callbacks) = args.upvalue() {
        callbacks.raw_set(number, callback)?;
    }
    Ok(mlua::MultiValue::new())
}

/// Returns the bytes of a string, or of a number in Lua's formatting. Returns `None` for other types.
fn coerce_to_bytes(lua: &Lua, value: &Value) -> mlua::Result<Option<Vec<u8>>> {
    match value {
        Value::String(_) | Value::Integer(_) | Value::Number(_) => {
            Ok(lua.coerce_string(value.clone())?.map(|text| text.as_bytes().to_vec()))
        }
        _ => Ok(None),
    }
}

fn positional_arguments(args: &raise::LuaArgs<'_>) -> Result<RegisterArgs, CallError> {
    let lua = args.lua;
    let Some(name) = coerce_to_bytes(lua, &args.get(1)?)? else {
        return register_error(lua, "first argument to redis.register_function must be a string");
    };
    match args.get(2)? {
        Value::Function(callback) => {
            Ok(RegisterArgs { name, callback, description: None, flags: ScriptFlags::default() })
        }
        _ => register_error(lua, "second argument to redis.register_function must be a function"),
    }
}

fn named_arguments(lua: &Lua, named: &Table) -> Result<RegisterArgs, CallError> {
    let (mut name, mut callback, mut description, mut flags) = (None, None, None, ScriptFlags::default());
    for pair in named.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let key = coerce_to_bytes(lua, &key)?.unwrap_or_default().to_ascii_lowercase();
        let message = match (&key[..], value) {
            (b"function_name", value) => match coerce_to_bytes(lua, &value)? {
                Some(text) => {
                    name = Some(text);
                    continue;
                }
                None => "function_name argument given to redis.register_function must be a string",
            },
            (b"description", value) => match coerce_to_bytes(lua, &value)? {
                Some(text) => {
                    description = Some(text);
                    continue;
                }
                None => "description argument given to redis.register_function must be a string",
            },
            (b"callback", Value::Function(function)) => {
                callback = Some(function);
                continue;
            }
            (b"callback", _) => "callback argument given to redis.register_function must be a function",
            (b"flags", Value::Table(list)) => match parse_flags(&list)? {
                Some(read) => {
                    flags = read;
                    continue;
                }
                None => "unknown flag given",
            },
            (b"flags", _) => "flags argument to redis.register_function must be a table representing function flags",
            _ => "unknown argument given to redis.register_function",
        };
        return register_error(lua, message);
    }
    let Some(name) = name else {
        return register_error(lua, "redis.register_function must get a function name argument");
    };
    match callback {
        Some(callback) => Ok(RegisterArgs { name, callback, description, flags }),
        None => register_error(lua, "redis.register_function must get a callback argument"),
    }
}

/// Parses a list of flag names up to its first nil. Returns `None` if a flag is unknown.
fn parse_flags(list: &Table) -> mlua::Result<Option<ScriptFlags>> {
    let mut flags = ScriptFlags::default();
    for at in 1.. {
        match list.raw_get(at)? {
            Value::Nil => break,
            Value::String(name) if flags.set(&name.as_bytes()) => {}
            _ => return Ok(None),
        }
    }
    Ok(Some(flags))
}
