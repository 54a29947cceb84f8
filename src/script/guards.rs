//! Sandbox-aware replacements for functions of the Lua base library.
//!
//! Each read-only library is exposed through an empty proxy table. `next`, `pairs` and `rawget` read the table behind
//! the proxy, `rawset` and `setmetatable` reject proxies, `setfenv` rejects the sandbox's own functions, and `pcall`
//! returns errors as strings. `sandbox.lua` fills the tables `real` (proxy to protected table) and `bare` (metatables
//! that must not get a finalizer).
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. No function returns a protected table from `real`.
//!
//! Counterpart in C Redis: `deps/lua/src/lbaselib.c`, `luaRedisPcall`.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use super::internals::mark_proxy;
use super::raw::{bytes_at, raise_error};
use super::sandbox::SOURCE;

/// Index of the upvalue whose table maps each read-only proxy table to the real table behind it.
const REAL: c_int = ffi::lua_upvalueindex(1);
/// Index of the upvalue whose meaning differs per function, such as Lua's built-in `next` for `pairs`. `open` lists the
/// values.
const EXTRA: c_int = ffi::lua_upvalueindex(2);

/// Adds `guards` (the functions), `mark_proxy`, `real` and `bare` to the table that is passed to `sandbox.lua`.
pub fn open(lua: &Lua, shared: &Table, real: Table) -> mlua::Result<()> {
    let (guards, bare) = (lua.create_table()?, lua.create_table()?);
    let entries: [(&str, ffi::lua_CFunction, Value); 8] = [
        ("next", next, Value::Nil),
        ("pairs", pairs, lua.globals().raw_get("next")?),
        ("rawget", rawget, Value::Nil),
        ("rawset", rawset, Value::Table(bare.clone())),
        ("getmetatable", getmetatable, Value::Nil),
        ("setmetatable", setmetatable, Value::Nil),
        ("setfenv", setfenv, lua.globals().raw_get("setfenv")?),
        ("pcall", pcall, shared.raw_get("message")?),
    ];
    for (name, function, extra) in entries {
        // SAFETY: the C closure consumes the two values on the stack.
        let guard: Value = unsafe { lua.exec_raw((&real, extra), |state| ffi::lua_pushcclosure(state, function, 2))? };
        guards.raw_set(name, guard)?;
    }
    // SAFETY: `mark_proxy` checks its argument, and scripts cannot reach it.
    shared.raw_set("mark_proxy", unsafe { lua.create_c_function(mark_proxy)? })?;
    shared.raw_set("guards", guards)?;
    shared.raw_set("real", real)?;
    shared.raw_set("bare", bare)
}

/// Looks up the first argument, which must be a table, in the table `map`. Pushes the value or nil, and returns true if
/// it was found.
///
/// # Safety
/// Must only be called from a Lua C function, and `map` must be an upvalue that holds a table. A Lua error may longjmp
/// over the caller, so the caller must not hold values that need dropping.
unsafe fn find(state: *mut ffi::lua_State, map: c_int) -> bool {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_rawget(state, map) != ffi::LUA_TNIL
    }
}

/// Leaves two values on the stack: the first argument, or the protected table if the argument is a proxy, and the
/// second argument.
///
/// # Safety
/// Same requirements as `find`. The caller must be a function registered by `open`.
unsafe fn table_and_key(state: *mut ffi::lua_State) {
    // SAFETY: the caller meets the safety requirements of `find`. If the second Lua argument is missing, the nil that
    // `find` pushes takes its place.
    unsafe {
        if find(state, REAL) {
            ffi::lua_replace(state, 1);
        }
        ffi::lua_settop(state, 2);
    }
}

/// Raises an error unless the first argument is a writable table. `read_only` is the index of the upvalue whose keys
/// are the read-only proxies.
///
/// # Safety
/// Same requirements as `find`.
pub unsafe fn check_writable(state: *mut ffi::lua_State, read_only: c_int) {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        if find(state, read_only) {
            ffi::lua_pushliteral(state, c"Attempt to modify a readonly table");
            ffi::lua_error(state);
        }
        ffi::lua_settop(state, -2);
    }
}

/// # Safety
/// Must only be called by Lua, like all functions registered by `open`.
unsafe extern "C-unwind" fn next(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: on the Lua stack, the key is directly above its table.
    unsafe {
        table_and_key(state);
        if ffi::lua_next(state, 1) != 0 {
            return 2;
        }
        ffi::lua_pushnil(state);
    }
    1
}

/// Implements `pairs`. For ordinary tables it returns Lua's built-in `next`, which skips the check for a read-only
/// proxy table.
unsafe extern "C-unwind" fn pairs(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: this module's `next` uses only the upvalue `REAL`, and the closure created here gets that upvalue.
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
    // SAFETY: on the Lua stack, the key is directly above its table.
    unsafe {
        table_and_key(state);
        ffi::lua_rawget_(state, 1);
    }
    1
}

/// Implements `rawset`. Ignores attempts to set `__gc` on a metatable created by `newproxy`; these are listed in the
/// table `bare`.
unsafe extern "C-unwind" fn rawset(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: on the Lua stack, the key and value are directly above the table when they are set.
    unsafe {
        check_writable(state, REAL);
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

/// Implements `getmetatable`. The read-only proxy of a library table has `__metatable = false` and is reported as
/// having no metatable.
unsafe extern "C-unwind" fn getmetatable(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the value returned to Lua is the last one pushed onto the stack.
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
    // SAFETY: on the Lua stack, the new metatable, or nil, is directly above the target table.
    unsafe {
        check_writable(state, REAL);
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

/// Implements `setfenv`. All scripts share the functions of `sandbox.lua`, so their environment must not change. They
/// get the same error as the C functions that they replace.
unsafe extern "C-unwind" fn setfenv(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `EXTRA` is Lua's own `setfenv`, which uses no upvalues and finds its arguments unchanged. It is called
    // directly, because a call through Lua would add a stack level.
    unsafe {
        if names_sandbox_function(state) {
            return raise_error(state, b"'setfenv' cannot change environment of given object");
        }
        ffi::lua_tocfunction(state, EXTRA).map_or(0, |built_in| built_in(state))
    }
}

/// Returns true if the first argument is a function of `sandbox.lua`, or the stack level of one.
///
/// # Safety
/// Must only be called from a Lua C function.
unsafe fn names_sandbox_function(state: *mut ffi::lua_State) -> bool {
    // SAFETY: all-zero is a valid `lua_Debug`. The option `S` sets `source` to a C string, and `>` pops the function.
    unsafe {
        let mut info: ffi::lua_Debug = std::mem::zeroed();
        if ffi::lua_type(state, 1) == ffi::LUA_TFUNCTION {
            ffi::lua_pushvalue(state, 1);
            ffi::lua_getinfo(state, c">S".as_ptr(), &mut info);
        } else {
            // Lua's `setfenv` converts the level with the same function.
            let level = ffi::luaL_checkinteger(state, 1) as c_int;
            if level < 0 || ffi::lua_getstack(state, level, &mut info) == 0 {
                return false;
            }
            ffi::lua_getinfo(state, c"S".as_ptr(), &mut info);
        }
        CStr::from_ptr(info.source).to_bytes() == SOURCE.as_bytes()
    }
}

/// Implements `pcall`. An error raised by a command or a Rust function is returned as its message string.
unsafe extern "C-unwind" fn pcall(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the status `true` is pushed before the protected call, because the call's results may fill the stack.
    // After an error, only the status and the error are on the stack.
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
