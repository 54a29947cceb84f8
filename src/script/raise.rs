//! Rust functions that behave like Lua C functions when a script calls them.
//!
//! `function` wraps a Rust closure. It can raise any Lua value as its error, and can accept any number of arguments.
//! `LuaArgs` holds the arguments and `CallError` describes a failure. `native` is the equivalent wrapper for a Lua
//! function.
//!
//! mlua raises the error of a Rust function as userdata, and a wrapper written in Lua would lose the caller's position
//! on a tail call. The wrapper is therefore a C closure (`enter`). Each value held by Rust uses one of about 8,000
//! reference slots, and mlua panics when they run out, so long argument lists are passed as one table.
//!
//! Invariants: `enter` owns nothing that needs dropping, because `lua_error` longjmps over it.
//!
//! Counterpart in C Redis: `lua_error` and `luaL_argerror` of Lua's C API.
#![allow(unsafe_code)]

use std::os::raw::c_int;

use super::engine::spend;
use mlua::{Function, IntoLua, IntoLuaMulti, Lua, MultiValue, Result, Table, Value, ffi};

/// Maximum number of arguments that Lua passes individually to a wrapped Rust function. As in C, a function with fixed
/// parameters ignores the rest.
const MAX_DIRECT_ARGS: c_int = 250;

/// The script timeout check runs after a certain number of processed bytes. A call's string arguments are not added to
/// that number if they total at most this size.
const MAX_UNCOUNTED_BYTES: usize = 1024;

/// The error of a Rust function that is called from Lua.
#[derive(Debug)]
pub enum CallError {
    /// Like `lua_error`: a value that is raised unchanged.
    Raise(Value),
    /// An error from mlua.
    Engine(mlua::Error),
}

impl From<mlua::Error> for CallError {
    fn from(error: mlua::Error) -> CallError {
        CallError::Engine(error)
    }
}

/// The arguments of a call from Lua, indexed from 1.
pub struct LuaArgs<'a> {
    pub lua: &'a Lua,
    upvalue: Value,
    direct: MultiValue,
    packed: Option<Table>,
    len: usize,
}

impl LuaArgs<'_> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the value that was bound to the function when it was created.
    pub fn upvalue(&self) -> &Value {
        &self.upvalue
    }

    /// Returns argument `at`, or nil if it is missing.
    pub fn get(&self, at: usize) -> Result<Value> {
        match &self.packed {
            Some(table) => table.raw_get(at),
            None => Ok(at.checked_sub(1).and_then(|i| self.direct.get(i)).cloned().unwrap_or(Value::Nil)),
        }
    }
}

/// Converts a double like `(long long)d` on x86-64.
pub fn truncate(value: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&value) { value as i64 } else { i64::MIN }
}

/// How many arguments a Rust function that is called from Lua accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgCount {
    /// Up to `MAX_DIRECT_ARGS` arguments. Further arguments are dropped.
    Few,
    /// Any number of arguments, passed in a table.
    Many,
}

/// The result of a Rust function that is called from Lua.
pub type CallResult = std::result::Result<MultiValue, CallError>;

/// Creates a Lua function that runs `body`. `upvalue` is bound to the function and lives as long as it does.
pub fn function<F>(lua: &Lua, arg_count: ArgCount, upvalue: impl IntoLua, body: F) -> Result<Function>
where
    F: Fn(&LuaArgs<'_>) -> CallResult + 'static,
{
    let inner = lua.create_function(move |lua, mut values: MultiValue| {
        let upvalue = values.pop_front().unwrap_or(Value::Nil);
        let packed = match arg_count {
            ArgCount::Few => None,
            ArgCount::Many => values.pop_front().and_then(|v| v.as_table().cloned()),
        };
        let len = match (arg_count, values.front()) {
            (ArgCount::Many, Some(Value::Integer(len))) => usize::try_from(*len).unwrap_or(0),
            _ => values.len(),
        };
        let args = LuaArgs { lua, upvalue, direct: values, packed, len };
        let bytes = args.direct.iter().map(|value| value.as_string().map_or(0, |text| text.as_bytes().len())).sum();
        if bytes > MAX_UNCOUNTED_BYTES {
            spend(lua, bytes)?;
        }
        match body(&args) {
            Ok(mut values) => {
                values.push_front(Value::Boolean(true));
                Ok(values)
            }
            Err(CallError::Raise(value)) => (false, value).into_lua_multi(lua),
            Err(CallError::Engine(error)) => Err(error),
        }
    })?;
    let many = arg_count == ArgCount::Many;
    // SAFETY: the three values on the stack become the upvalues of the C closure, which is the only value left.
    unsafe { lua.exec_raw((inner, upvalue, many), |state| ffi::lua_pushcclosure(state, enter, 3)) }
}

/// Calls the function in the first upvalue. If that returns false, raises its second result as an error.
///
/// # Safety
/// Must only be called by Lua, as a closure with three upvalues: the function, the value bound to it, and whether to
/// pack the arguments into a table.
unsafe extern "C-unwind" fn enter(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: a C function has 20 stack slots in addition to its arguments, and at most three are used. Nothing here
    // has a destructor, so an error may longjmp over this frame.
    unsafe {
        if ffi::lua_toboolean(state, ffi::lua_upvalueindex(3)) != 0 {
            pack(state);
        } else if ffi::lua_gettop(state) > MAX_DIRECT_ARGS {
            ffi::lua_settop(state, MAX_DIRECT_ARGS);
        }
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
        ffi::lua_insert(state, 2);
        ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
        if ffi::lua_toboolean(state, 1) == 0 {
            ffi::lua_settop(state, 2);
            ffi::lua_error(state);
        }
        ffi::lua_gettop(state) - 1
    }
}

/// Wraps the Lua function `inner` in a C function. `inner` returns either `false` followed by the results, or the index
/// of a bad argument and an error message.
pub fn native(lua: &Lua, inner: Function) -> Result<Function> {
    // SAFETY: `inner` is the only value on the stack. It becomes the upvalue of the C closure, which replaces it.
    unsafe { lua.exec_raw(inner, |state| ffi::lua_pushcclosure(state, call_inner, 1)) }
}

/// Replaces the arguments with a table that holds them, followed by their count.
///
/// # Safety
/// Must only be called from a Lua C function whose stack holds only its arguments.
unsafe fn pack(state: *mut ffi::lua_State) {
    // SAFETY: a C function has 20 stack slots in addition to its arguments, and at most two are used.
    unsafe {
        let arg_count = ffi::lua_gettop(state);
        ffi::lua_createtable(state, arg_count, 0);
        ffi::lua_insert(state, 1);
        for at in (1..=arg_count).rev() {
            ffi::lua_rawseti(state, 1, at as _);
        }
        ffi::lua_pushinteger(state, arg_count as _);
    }
}

/// The C function behind `native`.
///
/// # Safety
/// Must only be called by Lua, as a closure with one upvalue: the function to call.
unsafe extern "C-unwind" fn call_inner(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and `LUA_MINSTACK` free slots. Nothing here has a destructor, so an
    // error from the callee or from `lua_error` may longjmp over this frame.
    unsafe {
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
        if ffi::lua_type(state, 1) == ffi::LUA_TNUMBER {
            ffi::lua_settop(state, 2);
            return ffi::luaL_argerror(state, ffi::lua_tointeger(state, 1) as c_int, ffi::lua_tostring(state, 2));
        }
        ffi::lua_gettop(state) - 1
    }
}

/// Creates a replacement for `unpack`. The version in Lua 5.1.5 counts its results in an `int` and does not detect
/// overflow.
pub fn unpack(lua: &Lua) -> Result<Function> {
    // SAFETY: `unpack_table` is a valid Lua C function.
    unsafe { lua.create_c_function(unpack_table) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn unpack_table(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the results are pushed after `lua_checkstack` has reserved space. Nothing here has a destructor, so an
    // error may longjmp over this frame.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = if ffi::lua_type(state, 3) <= ffi::LUA_TNIL {
            ffi::lua_objlen(state, 1) as c_int
        } else {
            ffi::luaL_checkinteger(state, 3) as c_int
        };
        let results = i64::from(last) - i64::from(first) + 1;
        if results <= 0 {
            return 0;
        }
        let results = c_int::try_from(results).unwrap_or(c_int::MAX);
        if results == c_int::MAX || ffi::lua_checkstack(state, results) == 0 {
            return ffi::luaL_error(state, c"too many results to unpack".as_ptr());
        }
        for at in first..=last {
            ffi::lua_rawgeti_(state, 1, at);
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lua() -> Lua {
        let lua = Lua::new();
        let echo = function(&lua, ArgCount::Many, Value::Nil, |args| {
            let last = args.get(args.len())?;
            (args.len(), last).into_lua_multi(args.lua).map_err(CallError::from)
        });
        lua.globals().set("echo", echo.unwrap()).unwrap();
        let own = function(&lua, ArgCount::Few, "bound", |args| Ok(MultiValue::from_iter([args.upvalue().clone()])));
        lua.globals().set("own", own.unwrap()).unwrap();
        let table = function(&lua, ArgCount::Few, Value::Nil, |args| Err(CallError::Raise(args.get(1)?)));
        lua.globals().set("throw", table.unwrap()).unwrap();
        lua
    }

    fn text(lua: &Lua, code: &str) -> String {
        lua.load(code).set_name("@script").eval::<String>().unwrap()
    }

    #[test]
    fn any_value_can_be_raised() {
        assert_eq!(text(&lua(), "local ok, e = pcall(throw, {err = 'x'}) return e.err"), "x");
    }

    #[test]
    fn thousands_of_arguments_do_not_exhaust_mlua_references() {
        let lua = lua();
        let many = "local t = {} for i = 1, 7900 do t[i] = 'a' .. i end local n, last = echo(unpack(t)) \
                    return n .. last";
        assert_eq!(text(&lua, many), "7900a7900");
        let more = "local function more(n, ...) if n == 0 then return echo(...) end \
                    return more(n - 1, 'x', 'x', 'x', 'x', 'x', 'x', 'x', 'x', 'x', 'x', ...) end \
                    return (more(1500))";
        assert_eq!(text(&lua, more), "15000");
        assert_eq!(text(&lua, "return (own(1, 2, 3))"), "bound");
        assert_eq!(text(&lua, "local t = {} for i = 1, 7900 do t[i] = 'a' end return (own(unpack(t)))"), "bound");
    }
}
