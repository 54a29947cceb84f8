//! The `cjson` library: its table and its settings.
//!
//! `encode.rs` writes JSON text and `decode.rs` reads it. Each library table has its own `Settings`, in a userdata that
//! is the third upvalue of its functions.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply.
//!
//! Counterpart in C Redis: the Lua library `cjson` (2.1.0), whose results and error messages this module matches.

#![allow(unsafe_code)]

mod decode;
mod encode;
#[cfg(test)]
mod tests;
mod unescape;

use std::ffi::CStr;
use std::ops::RangeInclusive;
use std::os::raw::c_int;
use std::ptr::null;

use mlua::{Function, Lua, MultiValue, Table, Value, ffi};

use crate::raise::{ArgCount, function, truncate};
use crate::raw::{CFunctionEntry, new_userdata, number, push_string, raise_argument_error, register_functions};

/// Lua registry key of the metatable that marks a decoded table as an array.
const ARRAY_METATABLE: &CStr = c"cjson array metatable";
/// The field with which any other metatable marks a table as an array.
const ARRAY_MARK: &CStr = c"__is_cjson_array";

#[derive(Clone, Copy)]
struct Settings {
    /// An array is too sparse if its highest index exceeds both `sparse_safe_len` and this many times the number of its
    /// elements. With 0, no array is.
    sparse_ratio: i32,
    sparse_safe_len: i32,
    /// An array that is too sparse becomes an object, instead of an error.
    sparse_as_object: bool,
    encode_max_depth: i32,
    decode_max_depth: i32,
    precision: i32,
    /// Has no effect, but scripts can set and read it.
    keep_buffer: bool,
    encode_non_finite: NonFinite,
    /// Also accept the numbers that only `strtod` knows, such as `0x10`, `+1` and `nan`.
    lenient_numbers: bool,
    mark_arrays: bool,
}

const DEFAULTS: Settings = Settings {
    sparse_ratio: 2,
    sparse_safe_len: 10,
    sparse_as_object: false,
    encode_max_depth: 1000,
    decode_max_depth: 1000,
    precision: 14,
    keep_buffer: true,
    encode_non_finite: NonFinite::Refuse,
    lenient_numbers: true,
    mark_arrays: false,
};

/// What `encode` does with NaN and the infinities, which JSON cannot represent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NonFinite {
    Refuse,
    Print,
    Null,
}

/// One field of `Settings`, as an argument and result of a Lua function.
enum Setting<'a> {
    Switch(&'a mut bool),
    Integer(&'a mut i32, RangeInclusive<i32>),
    NonFinite(&'a mut NonFinite),
}

/// Defines a Lua C function that has one argument and one result for each of the listed `Setting`s.
macro_rules! accessor {
    (|$settings:ident| $fields:expr) => {{
        unsafe extern "C-unwind" fn function(state: *mut ffi::lua_State) -> c_int {
            // SAFETY: `open` registers this function, and no other function of the library runs during the call.
            let $settings = unsafe { &mut *settings(state) };
            let fields = &mut $fields;
            // SAFETY: references and ranges need no dropping.
            unsafe { access(state, fields) }
        }
        function
    }};
}

/// Creates a library table with the default settings.
pub fn open(lua: &Lua) -> mlua::Result<Table> {
    use Setting::{Integer, Switch};
    let entries: [CFunctionEntry; 10] = [
        ("encode", encode::encode),
        ("decode", decode::decode),
        ("decode_array_with_array_mt", accessor!(|s| [Switch(&mut s.mark_arrays)])),
        (
            "encode_sparse_array",
            accessor!(|s| [
                Switch(&mut s.sparse_as_object),
                Integer(&mut s.sparse_ratio, 0..=i32::MAX),
                Integer(&mut s.sparse_safe_len, 0..=i32::MAX),
            ]),
        ),
        ("encode_max_depth", accessor!(|s| [Integer(&mut s.encode_max_depth, 1..=i32::MAX)])),
        ("decode_max_depth", accessor!(|s| [Integer(&mut s.decode_max_depth, 1..=i32::MAX)])),
        ("encode_number_precision", accessor!(|s| [Integer(&mut s.precision, 1..=14)])),
        ("encode_keep_buffer", accessor!(|s| [Switch(&mut s.keep_buffer)])),
        ("encode_invalid_numbers", accessor!(|s| [Setting::NonFinite(&mut s.encode_non_finite)])),
        ("decode_invalid_numbers", accessor!(|s| [Switch(&mut s.lenient_numbers)])),
    ];
    let table = lua.create_table()?;
    let settings = Value::UserData(new_userdata(lua, DEFAULTS)?);
    // SAFETY: these functions expect a `Settings` as their third upvalue.
    unsafe { register_functions(lua, &table, &entries, &settings)? };
    let new =
        function(lua, ArgCount::Few, Value::Nil, |args| Ok(MultiValue::from_iter([Value::Table(open(args.lua)?)])));
    table.raw_set("new", new?)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    Ok(table)
}

/// Creates the metatable of decoded arrays. All scripts share it, so it is a read-only proxy made by `protect`.
pub fn create_array_metatable(lua: &Lua, protect: &Function) -> mlua::Result<()> {
    let proxy: Table = protect.call(lua.create_table_from([(ARRAY_MARK, true)])?)?;
    lua.set_named_registry_value(&ARRAY_METATABLE.to_string_lossy(), proxy)
}

/// # Safety
/// This function and those below must only be called from a function registered by `open`. A Lua error may longjmp over
/// the caller, so the caller must not hold values that need dropping.
unsafe fn settings(state: *mut ffi::lua_State) -> *mut Settings {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast() }
}

/// Checks that `encode` or `decode` has exactly one argument, and returns the settings for the call.
unsafe fn begin_conversion(state: *mut ffi::lua_State) -> Settings {
    // SAFETY: the caller meets the requirements of `settings`.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            raise_argument_error(state, 1, format_args!("expected 1 argument"));
        }
        *settings(state)
    }
}

/// Stores each argument that is not nil in its field, and pushes the values of all fields.
unsafe fn access(state: *mut ffi::lua_State, fields: &mut [Setting<'_>]) -> c_int {
    let count = fields.len() as c_int;
    // SAFETY: the caller meets the requirements of `settings`. At most three results are pushed.
    unsafe {
        let given = ffi::lua_gettop(state);
        if given > count {
            raise_argument_error(state, count + 1, format_args!("found too many arguments"));
        }
        for (at, field) in (1..).zip(fields) {
            if at <= given && ffi::lua_type(state, at) != ffi::LUA_TNIL {
                field.store(state, at);
            }
            field.push(state);
        }
    }
    count
}

/// The methods have the same requirements as `settings`.
impl Setting<'_> {
    unsafe fn store(&mut self, state: *mut ffi::lua_State, at: c_int) {
        // SAFETY: the caller meets the requirements of `settings`, and each list of words ends with a null pointer.
        unsafe {
            // The index of the argument in `words`, where false counts as the first word and true as the second.
            let choice = |words: &[_]| match ffi::lua_type(state, at) {
                ffi::LUA_TBOOLEAN => ffi::lua_toboolean(state, at) as usize,
                _ => ffi::luaL_checkoption(state, at, null(), words.as_ptr()) as usize,
            };
            let (off, on) = (c"off".as_ptr(), c"on".as_ptr());
            match self {
                Setting::Switch(field) => **field = choice(&[off, on, null()]) == 1,
                Setting::NonFinite(field) => {
                    let values = [NonFinite::Refuse, NonFinite::Print, NonFinite::Null];
                    **field = values[choice(&[off, on, c"null".as_ptr(), null()])];
                }
                Setting::Integer(field, range) => {
                    let value = truncate(number(state, at)) as i32;
                    if !range.contains(&value) {
                        // Redis names the first argument, whichever one is out of range.
                        let (min, max) = (range.start(), range.end());
                        raise_argument_error(state, 1, format_args!("expected integer between {min} and {max}"));
                    }
                    **field = value;
                }
            }
        }
    }

    unsafe fn push(&self, state: *mut ffi::lua_State) {
        // SAFETY: the caller meets the requirements of `settings`.
        unsafe {
            match self {
                Setting::Switch(field) => ffi::lua_pushboolean(state, c_int::from(**field)),
                Setting::Integer(field, _) => ffi::lua_pushnumber(state, f64::from(**field)),
                Setting::NonFinite(NonFinite::Null) => push_string(state, b"null"),
                Setting::NonFinite(field) => ffi::lua_pushboolean(state, c_int::from(**field == NonFinite::Print)),
            }
        }
    }
}
