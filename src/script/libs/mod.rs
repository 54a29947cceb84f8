//! The libraries that Redis gives its scripts: cjson, cmsgpack, struct and bit; and its `math.random`.
//!
//! *Duty:* the same functions, results, formats of numbers and texts of errors as the C libraries of 7.0.15.
//! *Does not know:* commands, replies, the server. Each library is a table that [`open`](cjson::open) makes.
//! *Invariants:* what a script hands in is of unknown origin: lengths, depths and numbers of results are bounded, and
//! what is beyond is an error of the script. No library calls back into Lua.
//! *Counterpart in C Redis:* `lua_cjson.c`, `lua_cmsgpack.c`, `lua_struct.c`, `lua_bit.c`, `fpconv.c`, `strbuf.c`.

pub mod bit;
pub mod cjson;
pub mod cmsgpack;
mod number;
pub mod random;
pub mod structs;

pub use number::format_g;

use mlua::{IntoLuaMulti, Lua, MultiValue, Table, Value};

use super::raise::{ArgCount, CallError, CallResult, LuaArgs, function};

/// How long what a library makes may become, in bytes: as long as a value of Redis.
const MAX_OUTPUT_LEN: usize = 512 * 1024 * 1024;

/// A function that scripts call seldom, and its name.
type FunctionEntry = (&'static str, fn(&LuaArgs<'_>) -> CallResult);

fn table(lua: &Lua, upvalue: Value, entries: &[FunctionEntry]) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for (name, body) in entries {
        table.raw_set(*name, function(lua, ArgCount::Few, upvalue.clone(), *body)?)?;
    }
    Ok(table)
}

fn reply(args: &LuaArgs<'_>, values: impl IntoLuaMulti) -> CallResult {
    values.into_lua_multi(args.lua).map_err(CallError::from)
}

fn single(value: Value) -> CallResult {
    Ok(MultiValue::from_iter([value]))
}
