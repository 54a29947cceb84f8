//! The libraries that Redis provides to scripts: cjson, cmsgpack, struct, bit, and its own `math.random`.
//!
//! Functions, results, number formats and error messages match the C libraries of Redis 7.0.15. Each module's `open`
//! function creates its library.
//!
//! Invariants: script input is untrusted, so lengths, nesting depths and result counts are bounded, and exceeding a
//! bound raises a script error. No library calls back into Lua.
//!
//! Counterpart in C Redis: `lua_cjson.c`, `lua_cmsgpack.c`, `lua_struct.c`, `lua_bit.c`, `fpconv.c`, `strbuf.c`.

pub mod bit;
pub mod cjson;
pub mod cmsgpack;
mod number;
pub mod random;
pub mod structs;

pub use number::format_g;

use mlua::{IntoLuaMulti, Lua, MultiValue, Table, Value};

use super::raise::{ArgCount, CallError, CallResult, LuaArgs, function};

/// Maximum size in bytes of a string that a library produces. Equal to the maximum size of a Redis value.
const MAX_OUTPUT_LEN: usize = 512 * 1024 * 1024;

/// Name and implementation of a rarely called Lua library function. It is registered through mlua's slower, safe API,
/// not as a raw C function.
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
