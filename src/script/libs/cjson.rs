//! `cjson`: values of Lua as JSON and back.
//!
//! *Duty:* the functions and their settings; encoding and decoding have files of their own.
//! *Invariants:* the settings belong to one table of functions ([`open`] or `cjson.new`), bound to each of them. They
//! outlive a script, as in 7.0.15.
//! *Counterpart in C Redis:* `deps/lua/src/lua_cjson.c` (2.1.0).

#![allow(unsafe_code)]

mod decode;
mod encode;

use mlua::{Lua, MultiValue, Table, Value};

use super::super::raise::{Fail, Given, Outcome, bad_argument, fail};
use super::super::raw::{block, closure, with_block};
use super::{reply, single, table};

/// What to do with NaN and infinity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invalid {
    Refuse,
    Write,
    Null,
}

/// The settings of one table of functions.
#[derive(Clone, Copy, Debug)]
struct Settings {
    convert_sparse: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_depth: i64,
    decode_depth: i64,
    precision: i64,
    keep_buffer: bool,
    encode_invalid: Invalid,
    decode_invalid: bool,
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
            encode_invalid: Invalid::Refuse,
            decode_invalid: true,
        }
    }
}

pub fn open(lua: &Lua) -> mlua::Result<Table> {
    let rows: [super::Row; 8] = [
        ("encode_sparse_array", sparse_array),
        ("encode_max_depth", |given| integer(given, 1, i64::from(i32::MAX), |s| &mut s.encode_depth)),
        ("decode_max_depth", |given| integer(given, 1, i64::from(i32::MAX), |s| &mut s.decode_depth)),
        ("encode_number_precision", |given| integer(given, 1, 14, |s| &mut s.precision)),
        ("encode_keep_buffer", |given| switch(given, |s| &mut s.keep_buffer)),
        ("encode_invalid_numbers", encode_invalid),
        ("decode_invalid_numbers", |given| switch(given, |s| &mut s.decode_invalid)),
        ("new", |given| single(Value::Table(open(given.lua)?))),
    ];
    let settings = Value::UserData(block(lua, Settings::default())?);
    let table = table(lua, settings.clone(), &rows)?;
    // SAFETY: both expect such settings.
    let (encode, decode) =
        unsafe { (closure(lua, encode::encode, settings.clone())?, closure(lua, decode::decode, settings)?) };
    table.raw_set("encode", encode)?;
    table.raw_set("decode", decode)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    Ok(table)
}

fn with<T>(given: &Given<'_>, act: impl FnOnce(&mut Settings) -> Result<T, Fail>) -> Result<T, Fail> {
    match given.own() {
        // SAFETY: it is the block that `open` has bound.
        Value::UserData(own) => unsafe { with_block(own, act) },
        _ => fail("cjson has lost its settings"),
    }
}

fn at_most(given: &Given<'_>, most: usize) -> Result<(), Fail> {
    if given.len() > most { bad_argument(most + 1, "found too many arguments") } else { Ok(()) }
}

/// Sets what is not nil; the setting as it is then.
fn set_integer(given: &Given<'_>, at: usize, range: (i64, i64), place: &mut i64) -> Result<Value, Fail> {
    if !given.get(at)?.is_nil() {
        let value = given.integer(at)? as i32 as i64;
        if value < range.0 || value > range.1 {
            return bad_argument(1, format!("expected integer between {} and {}", range.0, range.1));
        }
        *place = value;
    }
    Ok(Value::Integer(*place))
}

/// One of the words, or a boolean for the first two; None for nil.
fn choice(given: &Given<'_>, at: usize, words: &[&str]) -> Result<Option<usize>, Fail> {
    match given.get(at)? {
        Value::Nil => Ok(None),
        Value::Boolean(on) => Ok(Some(usize::from(on))),
        _ => {
            let text = given.string(at)?;
            match words.iter().position(|word| text.as_bytes() == word.as_bytes()) {
                Some(found) => Ok(Some(found)),
                None => bad_argument(at, [b"invalid option '", &text.as_bytes()[..], b"'"].concat()),
            }
        }
    }
}

fn integer(given: &Given<'_>, least: i64, most: i64, place: fn(&mut Settings) -> &mut i64) -> Outcome {
    at_most(given, 1)?;
    single(with(given, |settings| set_integer(given, 1, (least, most), place(settings)))?)
}

fn set_switch(given: &Given<'_>, at: usize, place: &mut bool) -> Result<Value, Fail> {
    if let Some(chosen) = choice(given, at, &["off", "on"])? {
        *place = chosen == 1;
    }
    Ok(Value::Boolean(*place))
}

fn switch(given: &Given<'_>, place: fn(&mut Settings) -> &mut bool) -> Outcome {
    at_most(given, 1)?;
    single(with(given, |settings| set_switch(given, 1, place(settings)))?)
}

fn sparse_array(given: &Given<'_>) -> Outcome {
    at_most(given, 3)?;
    let values = with(given, |settings| {
        let range = (0, i64::from(i32::MAX));
        let convert = set_switch(given, 1, &mut settings.convert_sparse)?;
        let ratio = set_integer(given, 2, range, &mut settings.sparse_ratio)?;
        Ok([convert, ratio, set_integer(given, 3, range, &mut settings.sparse_safe)?])
    })?;
    Ok(MultiValue::from_iter(values))
}

fn encode_invalid(given: &Given<'_>) -> Outcome {
    at_most(given, 1)?;
    let now = with(given, |settings| {
        match choice(given, 1, &["off", "on", "null"])? {
            Some(0) => settings.encode_invalid = Invalid::Refuse,
            Some(1) => settings.encode_invalid = Invalid::Write,
            Some(_) => settings.encode_invalid = Invalid::Null,
            None => {}
        }
        Ok(settings.encode_invalid)
    })?;
    match now {
        Invalid::Refuse => reply(given, false),
        Invalid::Write => reply(given, true),
        Invalid::Null => reply(given, "null"),
    }
}

#[cfg(test)]
mod tests;
