//! The `cjson` library: JSON encoding and decoding of Lua values.
//!
//! This file defines the library table and its settings. The encoder and decoder are in submodules.
//!
//! Invariants: each library table (from `open` or `cjson.new`) has its own settings, which are bound to all of its
//! functions. As in Redis 7.0.15, the settings persist across scripts.
//!
//! Counterpart in C Redis: `deps/lua/src/lua_cjson.c` (2.1.0).

#![allow(unsafe_code)]

mod decode;
mod encode;

use std::ffi::CStr;

use mlua::{Function, Lua, MultiValue, Table, Value};

use super::super::raise::{CallError, CallResult, LuaArgs, bad_argument, fail};
use super::super::raw::{closure, new_userdata, with_userdata};
use super::{reply, single, table};

/// The field of a metatable that makes `encode` write a table as an array, even if the table is empty.
const ARRAY_MARKER: &CStr = c"__is_cjson_array";
/// The registry key of the metatable that `decode` gives to arrays if `decode_array_with_array_mt` is on.
const ARRAY_METATABLE: &CStr = c"cjson.array_metatable";

/// How NaN and infinity are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NonFiniteMode {
    Reject,
    Write,
    Null,
}

/// Settings of one `cjson` library table.
#[derive(Clone, Copy, Debug)]
struct Settings {
    convert_sparse: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth: i64,
    decode_depth: i64,
    precision: i64,
    keep_buffer: bool,
    encode_invalid: NonFiniteMode,
    decode_invalid: bool,
    marks_arrays: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            convert_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            keep_buffer: true,
            encode_invalid: NonFiniteMode::Reject,
            decode_invalid: true,
            marks_arrays: false,
        }
    }
}

pub fn open(lua: &Lua) -> mlua::Result<Table> {
    let entries: [super::FunctionEntry; 9] = [
        ("encode_sparse_array", sparse_array),
        ("encode_max_depth", |args| integer(args, 1, i64::from(i32::MAX), |s| &mut s.encode_depth)),
        ("decode_max_depth", |args| integer(args, 1, i64::from(i32::MAX), |s| &mut s.decode_depth)),
        ("encode_number_precision", |args| integer(args, 1, 14, |s| &mut s.precision)),
        ("encode_keep_buffer", |args| switch(args, |s| &mut s.keep_buffer)),
        ("encode_invalid_numbers", encode_invalid),
        ("decode_invalid_numbers", |args| switch(args, |s| &mut s.decode_invalid)),
        ("decode_array_with_array_mt", |args| switch(args, |s| &mut s.marks_arrays)),
        ("new", |args| single(Value::Table(open(args.lua)?))),
    ];
    let settings = Value::UserData(new_userdata(lua, Settings::default())?);
    let table = table(lua, settings.clone(), &entries)?;
    // SAFETY: `encode` and `decode` expect a `Settings` userdata as their third upvalue, and get one here.
    let (encode, decode) =
        unsafe { (closure(lua, encode::encode, settings.clone())?, closure(lua, decode::decode, settings)?) };
    table.raw_set("encode", encode)?;
    table.raw_set("decode", decode)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    Ok(table)
}

/// Creates the metatable of decoded arrays. All scripts share it, so `protect` must return a read-only proxy of a table.
pub fn create_array_metatable(lua: &Lua, protect: &Function) -> mlua::Result<()> {
    let metatable: Table = protect.call(lua.create_table_from([(ARRAY_MARKER, true)])?)?;
    lua.set_named_registry_value(&ARRAY_METATABLE.to_string_lossy(), metatable)
}

fn with_settings<T>(
    args: &LuaArgs<'_>,
    act: impl FnOnce(&mut Settings) -> Result<T, CallError>,
) -> Result<T, CallError> {
    match args.upvalue() {
        // SAFETY: the upvalue is the `Settings` userdata that `open` bound.
        Value::UserData(userdata) => unsafe { with_userdata(userdata, act) },
        _ => fail("cjson has lost its settings"),
    }
}

fn check_max_args(args: &LuaArgs<'_>, max: usize) -> Result<(), CallError> {
    if args.len() > max { bad_argument(max + 1, "found too many arguments") } else { Ok(()) }
}

/// Updates `setting` from argument `at` unless that is nil, and returns the resulting value.
fn set_integer(args: &LuaArgs<'_>, at: usize, range: (i64, i64), setting: &mut i64) -> Result<Value, CallError> {
    if !args.get(at)?.is_nil() {
        let value = args.integer(at)? as i32 as i64;
        if value < range.0 || value > range.1 {
            return bad_argument(1, format!("expected integer between {} and {}", range.0, range.1));
        }
        *setting = value;
    }
    Ok(Value::Integer(*setting))
}

/// Returns the index of argument `at` in `options`, or `None` for nil. A boolean selects one of the first two options.
fn choice(args: &LuaArgs<'_>, at: usize, options: &[&str]) -> Result<Option<usize>, CallError> {
    match args.get(at)? {
        Value::Nil => Ok(None),
        Value::Boolean(on) => Ok(Some(usize::from(on))),
        _ => {
            let text = args.string(at)?;
            match options.iter().position(|word| text.as_bytes() == word.as_bytes()) {
                Some(found) => Ok(Some(found)),
                None => bad_argument(at, [b"invalid option '", &text.as_bytes()[..], b"'"].concat()),
            }
        }
    }
}

fn integer(args: &LuaArgs<'_>, min: i64, max: i64, setting: fn(&mut Settings) -> &mut i64) -> CallResult {
    check_max_args(args, 1)?;
    single(with_settings(args, |settings| set_integer(args, 1, (min, max), setting(settings)))?)
}

fn set_switch(args: &LuaArgs<'_>, at: usize, setting: &mut bool) -> Result<Value, CallError> {
    if let Some(chosen) = choice(args, at, &["off", "on"])? {
        *setting = chosen == 1;
    }
    Ok(Value::Boolean(*setting))
}

fn switch(args: &LuaArgs<'_>, setting: fn(&mut Settings) -> &mut bool) -> CallResult {
    check_max_args(args, 1)?;
    single(with_settings(args, |settings| set_switch(args, 1, setting(settings)))?)
}

fn sparse_array(args: &LuaArgs<'_>) -> CallResult {
    check_max_args(args, 3)?;
    let values = with_settings(args, |settings| {
        let range = (0, i64::from(i32::MAX));
        let convert = set_switch(args, 1, &mut settings.convert_sparse)?;
        let ratio = set_integer(args, 2, range, &mut settings.sparse_ratio)?;
        Ok([convert, ratio, set_integer(args, 3, range, &mut settings.sparse_safe)?])
    })?;
    Ok(MultiValue::from_iter(values))
}

fn encode_invalid(args: &LuaArgs<'_>) -> CallResult {
    check_max_args(args, 1)?;
    let now = with_settings(args, |settings| {
        match choice(args, 1, &["off", "on", "null"])? {
            Some(0) => settings.encode_invalid = NonFiniteMode::Reject,
            Some(1) => settings.encode_invalid = NonFiniteMode::Write,
            Some(_) => settings.encode_invalid = NonFiniteMode::Null,
            None => {}
        }
        Ok(settings.encode_invalid)
    })?;
    match now {
        NonFiniteMode::Reject => reply(args, false),
        NonFiniteMode::Write => reply(args, true),
        NonFiniteMode::Null => reply(args, "null"),
    }
}

#[cfg(test)]
mod tests;
