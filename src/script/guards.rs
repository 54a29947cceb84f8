//! The basic functions of Lua that have to know of the sandbox, as far as scripts call them often.
//!
//! *Duty:* `next`, `pairs` and `rawget` look behind the empty table that stands for a library; `rawset` and
//! `setmetatable` refuse it; `pcall` gives errors as texts. *Does not know:* which tables these are: `sandbox.lua`
//! fills `real` and `bare`. *Invariants:* those of `raw.rs`, as each is a function in C. None returns a table of `real`.
//! *Counterpart in C Redis:* `deps/lua/src/lbaselib.c`, `luaRedisPcall`.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use super::raw::{bytes_at, raise_error};

/// The tables that nobody may change, each by the one that is shown for it.
const REAL: c_int = ffi::lua_upvalueindex(1);
/// What else a function needs; see the rows of [`open`].
const EXTRA: c_int = ffi::lua_upvalueindex(2);

/// Adds the functions to what `sandbox.lua` is given, as `guards`, and their tables `real` and `bare`.
pub fn open(lua: &Lua, shared: &Table) -> mlua::Result<()> {
    let (guards, real, bare) = (lua.create_table()?, lua.create_table()?, lua.create_table()?);
    let entries: [(&str, ffi::lua_CFunction, Value); 7] = [
        ("next", next, Value::Nil),
        ("pairs", pairs, lua.globals().raw_get("next")?),
        ("rawget", rawget, Value::Nil),
        ("rawset", rawset, Value::Table(bare.clone())),
        ("getmetatable", getmetatable, Value::Nil),
        ("setmetatable", setmetatable, Value::Nil),
        ("pcall", pcall, shared.raw_get("message")?),
    ];
    for (name, function, extra) in entries {
        // SAFETY: the closure takes the two values from the stack.
        let guard: Value = unsafe { lua.exec_raw((&real, extra), |state| ffi::lua_pushcclosure(state, function, 2))? };
        guards.raw_set(name, guard)?;
    }
    shared.raw_set("guards", guards)?;
    shared.raw_set("real", real)?;
    shared.raw_set("bare", bare)
}

/// Whether the first argument, which must be a table, is a key of `among`. Its value there, or nil, is left on top.
///
/// # Safety
/// For the functions of `open`; errors jump over them. `among` is an upvalue, and a table.
unsafe fn find(state: *mut ffi::lua_State, map: c_int) -> bool {
    // SAFETY: as the caller promises.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_rawget(state, map) != ffi::LUA_TNIL
    }
}

/// Leaves two values on the stack: the table to read for the first argument, and the second argument.
///
/// # Safety
/// As for `find`.
unsafe fn table_and_key(state: *mut ffi::lua_State) {
    // SAFETY: as the caller promises. The nil of `find` does for a key that is missing.
    unsafe {
        if find(state, REAL) {
            ffi::lua_replace(state, 1);
        }
        ffi::lua_settop(state, 2);
    }
}

/// Raises an error unless the first argument is a table that may be changed.
///
/// # Safety
/// As for `find`.
unsafe fn check_writable(state: *mut ffi::lua_State) {
    // SAFETY: as the caller promises.
    unsafe {
        if find(state, REAL) {
            ffi::lua_pushliteral(state, c"Attempt to modify a readonly table");
            ffi::lua_error(state);
        }
        ffi::lua_settop(state, -2);
    }
}

/// # Safety
/// For Lua alone to call, as all functions of `open`.
unsafe extern "C-unwind" fn next(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the key is on top of its table.
    unsafe {
        table_and_key(state);
        if ffi::lua_next(state, 1) != 0 {
            return 2;
        }
        ffi::lua_pushnil(state);
    }
    1
}

/// A common table is walked by Lua's own `next`, which has nothing to look up.
unsafe extern "C-unwind" fn pairs(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `next` gets the one upvalue that it uses.
    unsafe {
        if find(state, REAL) {
            ffi::lua_pushvalue(state, REAL);
            ffi::lua_pushcclosure(state, next, 1);
        } else {
            ffi::lua_pushvalue(state, EXTRA);
        }
        ffi::lua_pushvalue(state, 1);
        ffi::lua_pushnil(state);
    }
    3
}

unsafe extern "C-unwind" fn rawget(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the key is on top of its table.
    unsafe {
        table_and_key(state);
        ffi::lua_rawget_(state, 1);
    }
    1
}

/// A table of `bare` takes no finalizer.
unsafe extern "C-unwind" fn rawset(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the key and the value are on top of their table when they are set.
    unsafe {
        check_writable(state);
        ffi::lua_settop(state, 3);
        let is_finalizer = ffi::lua_type(state, 2) == ffi::LUA_TSTRING && bytes_at(state, 2) == b"__gc";
        if !(is_finalizer && find(state, EXTRA)) {
            ffi::lua_settop(state, 3);
            ffi::lua_rawset(state, 1);
        }
        ffi::lua_settop(state, 1);
    }
    1
}

/// A library hides its metatable behind `false`, and is to look as if it had none.
unsafe extern "C-unwind" fn getmetatable(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the result is what has been pushed last.
    unsafe {
        ffi::luaL_checkany(state, 1);
        let has_none = ffi::lua_getmetatable(state, 1) == 0;
        ffi::luaL_getmetafield_(state, 1, c"__metatable".as_ptr());
        if has_none || ffi::lua_toboolean(state, -1) == 0 {
            ffi::lua_pushnil(state);
        }
    }
    1
}

unsafe extern "C-unwind" fn setmetatable(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: a table or nil is on top of the table that gets it.
    unsafe {
        check_writable(state);
        if !matches!(ffi::lua_type(state, 2), ffi::LUA_TNIL | ffi::LUA_TTABLE) {
            return ffi::luaL_argerror(state, 2, c"nil or table expected".as_ptr());
        }
        if ffi::luaL_getmetafield_(state, 1, c"__metatable".as_ptr()) != 0 {
            return raise_error(state, b"cannot change a protected metatable");
        }
        ffi::lua_settop(state, 2);
        ffi::lua_setmetatable(state, 1);
    }
    1
}

/// Of an error that a command or a function in Rust has raised, a script gets the words.
unsafe extern "C-unwind" fn pcall(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the first result has its place before the call, which may fill the stack. An error leaves two values.
    unsafe {
        if ffi::lua_gettop(state) == 0 {
            ffi::lua_pushnil(state);
        }
        ffi::lua_pushboolean(state, 1);
        ffi::lua_insert(state, 1);
        if ffi::lua_pcall(state, ffi::lua_gettop(state) - 2, ffi::LUA_MULTRET, 0) == 0 {
            return ffi::lua_gettop(state);
        }
        ffi::lua_pushboolean(state, 0);
        match ffi::lua_type(state, 2) {
            ffi::LUA_TTABLE => {
                ffi::lua_pushliteral(state, c"err");
                ffi::lua_rawget_(state, 2);
            }
            ffi::LUA_TUSERDATA => {
                ffi::lua_pushvalue(state, EXTRA);
                ffi::lua_pushvalue(state, 2);
                ffi::lua_call(state, 1, 1);
            }
            _ => {}
        }
        if ffi::lua_isstring(state, 4) == 0 {
            ffi::lua_settop(state, 3);
            ffi::lua_pushvalue(state, 2);
        }
    }
    2
}
