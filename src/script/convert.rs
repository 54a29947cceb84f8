//! Values on their way from Lua to RESP.
//!
//! *Duty:* the value that a script returns as a reply; the way back is in `command.rs`. *Does not
//! know:* who asked. *Invariants:* RESP2 has no words for maps, sets and doubles, so a script that did not ask for
//! RESP3 gets arrays and strings; numbers lose their fraction on the way out; an array ends at its first nil; fields
//! are read without metatables. Nothing here calls what can raise an error of Lua. *Counterpart in C Redis:*
//! `redisProtocolToLuaType*`, `luaReplyToRedisReply` of `script_lua.c`.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::raw::c_int;

use mlua::ffi;

use super::raw::bytes_at;
use crate::resp::reply::Deferred;
use crate::resp::{Proto, ReplyBuf};

/// What 7.0.15 can have on the stack of Lua while it writes an answer; what lies deeper becomes an error.
const STACK_LIMIT: usize = 8000;
/// What it wants free there for each value.
const SLOTS_PER_VALUE: usize = 4;
/// What is there before the answer.
const INITIAL_SLOTS: usize = 2;

/// The field of an error that errorstats know already.
pub const COUNTED: &CStr = c"ignore_error_stats_update";

/// Fields of tables that are more than arrays.
#[derive(Clone, Copy)]
pub enum Name {
    Err,
    Ok,
    Double,
    Map,
    Set,
    BigNumber,
    Verbatim,
    String,
    Format,
    Counted,
    Source,
    Line,
}

const NAMES: [&CStr; 12] = [
    c"err",
    c"ok",
    c"double",
    c"map",
    c"set",
    c"big_number",
    c"verbatim_string",
    c"string",
    c"format",
    COUNTED,
    c"source",
    c"line",
];

/// Where the registry of a Lua state has each [`Name`]: to make a string of it for each look would cost more than the look.
#[derive(Clone, Copy, Default)]
pub struct Names([c_int; NAMES.len()]);

impl Names {
    /// Keeps them for as long as the state is there.
    ///
    /// # Safety
    /// For functions that Lua calls, with room for a value.
    pub unsafe fn intern(state: *mut ffi::lua_State) -> Names {
        Names(NAMES.map(|name| {
            // SAFETY: as the caller promises; the registry takes the value from the stack.
            unsafe {
                ffi::lua_pushstring(state, name.as_ptr());
                ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX)
            }
        }))
    }

    /// Puts a field of the table on top of the stack above it; its type.
    ///
    /// # Safety
    /// The table is there, room for a value more, and these names are those of this state.
    #[inline]
    pub unsafe fn push_field(&self, state: *mut ffi::lua_State, name: Name) -> c_int {
        // SAFETY: as the caller promises.
        unsafe {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, self.0[name as usize]);
            ffi::lua_rawget_(state, -2);
            ffi::lua_type(state, -1)
        }
    }

    /// Whether errorstats know the error on top of the stack already.
    ///
    /// # Safety
    /// As for `push_field`.
    pub unsafe fn is_counted(&self, state: *mut ffi::lua_State) -> bool {
        // SAFETY: as the caller promises.
        unsafe {
            self.push_field(state, Name::Counted);
            let counted = ffi::lua_toboolean(state, -1) != 0;
            ffi::lua_settop(state, -2);
            counted
        }
    }
}

/// Writes what a script returned.
pub struct Writer<'a> {
    pub reply: &'a mut ReplyBuf,
    /// What the script asked for with `redis.setresp`.
    pub proto: Proto,
    /// Hears of each error that no command has raised.
    pub on_error: &'a mut dyn FnMut(&[u8]),
}

/// A table whose elements are being written. It is on Lua's stack, and above it the key in a map or set.
struct OpenTable {
    kind: Kind,
    mark: Deferred,
    count: usize,
    /// Its depth on Lua's stack in 7.0.15.
    used: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Up to the first nil.
    Array,
    Map,
    /// A map between a key and its value, which is on the stack.
    MapAtValue,
    Set,
}

impl OpenTable {
    /// Puts the next element onto the stack. What 7.0.15 has there below it beside the table; `None` after the last one.
    ///
    /// # Safety
    /// The table is on top of the stack, or what was there when the last element was written.
    #[inline]
    unsafe fn push_next(&mut self, state: *mut ffi::lua_State) -> Option<usize> {
        // SAFETY: as the caller promises; `Writer::table` has made room. A key comes from the table itself, so there is a
        // next one or none, but no error.
        unsafe {
            match self.kind {
                Kind::Array => {
                    let Ok(next) = c_int::try_from(self.count + 1) else { return None };
                    ffi::lua_rawgeti_(state, -1, next);
                    if ffi::lua_type(state, -1) == ffi::LUA_TNIL {
                        ffi::lua_settop(state, -2);
                        return None;
                    }
                    self.count += 1;
                    Some(1)
                }
                Kind::MapAtValue => {
                    self.kind = Kind::Map;
                    Some(3)
                }
                Kind::Map | Kind::Set => {
                    if ffi::lua_next(state, -2) == 0 {
                        return None;
                    }
                    self.count += 1;
                    if self.kind == Kind::Set {
                        ffi::lua_settop(state, -2);
                        ffi::lua_pushvalue(state, -1);
                        return Some(3);
                    }
                    self.kind = Kind::MapAtValue;
                    ffi::lua_pushvalue(state, -2);
                    Some(4)
                }
            }
        }
    }
}

impl Writer<'_> {
    /// Writes the value on top of the stack with all that is in it, and takes it away. Tables within tables are kept on
    /// a heap of our own: a script may nest them deeper than our stack is.
    ///
    /// # Safety
    /// There is one, and `names` are those of this state.
    pub unsafe fn write(&mut self, state: *mut ffi::lua_State, names: &Names) {
        // SAFETY: each step leaves the stack as the next one wants it.
        unsafe {
            let Some(mut open) = self.begin(state, names, INITIAL_SLOTS) else { return };
            let mut parents = Vec::new();
            loop {
                if let Some(below) = open.push_next(state) {
                    if let Some(inner) = self.begin(state, names, open.used + below) {
                        parents.push(std::mem::replace(&mut open, inner));
                    }
                    continue;
                }
                ffi::lua_settop(state, -2);
                self.close(open);
                match parents.pop() {
                    Some(outer) => open = outer,
                    None => return,
                }
            }
        }
    }

    fn close(&mut self, OpenTable { kind, mark, count, .. }: OpenTable) {
        match kind {
            Kind::Array => self.reply.close_array(mark, count),
            Kind::Map | Kind::MapAtValue => self.reply.close_map(mark, count),
            Kind::Set => self.reply.close_set(mark, count),
        }
    }

    /// Writes a value without parts and takes it away, or opens one with parts.
    #[inline]
    unsafe fn begin(&mut self, state: *mut ffi::lua_State, names: &Names, used: usize) -> Option<OpenTable> {
        // SAFETY: the value is on top of the stack, and its type is asked for first.
        unsafe {
            match ffi::lua_type(state, -1) {
                _ if used + SLOTS_PER_VALUE > STACK_LIMIT => self.error(b"ERR reached lua stack limit", false),
                ffi::LUA_TSTRING => self.reply.bulk(bytes_at(state, -1)),
                ffi::LUA_TNUMBER => self.reply.int(truncated(ffi::lua_tonumber(state, -1))),
                ffi::LUA_TBOOLEAN => self.boolean(ffi::lua_toboolean(state, -1) != 0),
                ffi::LUA_TTABLE => {
                    if let Some(kind) = self.table(state, names) {
                        return Some(OpenTable { kind, mark: self.reply.defer(), count: 0, used });
                    }
                }
                _ => self.reply.null(),
            }
            ffi::lua_settop(state, -2);
        }
        None
    }

    fn boolean(&mut self, value: bool) {
        match value {
            _ if self.proto == Proto::Resp3 => self.reply.boolean(value),
            true => self.reply.int(1),
            false => self.reply.null(),
        }
    }

    fn error(&mut self, message: &[u8], counted: bool) {
        self.reply.error(message);
        if !counted {
            (self.on_error)(message);
        }
    }

    /// Writes a table that stands for a value without parts. `None`: it did. Else what it is: then the table that has the
    /// parts is on top of the stack, with the key before its first one if it has keys.
    unsafe fn table(&mut self, state: *mut ffi::lua_State, names: &Names) -> Option<Kind> {
        // SAFETY: the table is on top of the stack. Its fields are looked at one by one, above it.
        unsafe {
            if ffi::lua_checkstack(state, SLOTS_PER_VALUE as c_int) == 0 {
                self.error(b"ERR reached lua stack limit", false);
                return None;
            }
            for (name, expected_type) in SPECIAL_FIELDS {
                match name {
                    _ if names.push_field(state, name) != expected_type => {}
                    Name::Map | Name::Set => {
                        ffi::lua_replace(state, -2);
                        ffi::lua_pushnil(state);
                        return Some(if matches!(name, Name::Map) { Kind::Map } else { Kind::Set });
                    }
                    _ if self.special(state, names, name) => {
                        ffi::lua_settop(state, -2);
                        return None;
                    }
                    _ => {}
                }
                ffi::lua_settop(state, -2);
            }
        }
        Some(Kind::Array)
    }

    /// Writes what the field on top of the stack says that the table below it is. `false`: it lacks something.
    unsafe fn special(&mut self, state: *mut ffi::lua_State, names: &Names, name: Name) -> bool {
        // SAFETY: the field is there, and of the type that `MEANINGS` names. `table` has made room.
        unsafe {
            match name {
                Name::Err => {
                    ffi::lua_pushvalue(state, -2);
                    let counted = names.is_counted(state);
                    ffi::lua_settop(state, -2);
                    self.error(bytes_at(state, -1), counted);
                }
                Name::Ok => self.reply.status_bytes(bytes_at(state, -1)),
                Name::Double => self.reply.double(ffi::lua_tonumber(state, -1)),
                Name::BigNumber => {
                    let blank = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
                    self.reply.big_number(&bytes_at(state, -1).iter().map(blank).collect::<Vec<u8>>());
                }
                _ => {
                    let has_string = names.push_field(state, Name::String) == ffi::LUA_TSTRING;
                    ffi::lua_pushvalue(state, -2);
                    let has_format = names.push_field(state, Name::Format) == ffi::LUA_TSTRING;
                    if has_string && has_format {
                        let format = String::from_utf8_lossy(bytes_at(state, -1));
                        self.reply.verbatim(format.get(..3).unwrap_or("txt"), bytes_at(state, -3));
                    }
                    ffi::lua_settop(state, -4);
                    return has_string && has_format;
                }
            }
        }
        true
    }
}

/// Fields by which a table is something else than an array, if they are of these types.
const SPECIAL_FIELDS: [(Name, c_int); 7] = [
    (Name::Err, ffi::LUA_TSTRING),
    (Name::Ok, ffi::LUA_TSTRING),
    (Name::Double, ffi::LUA_TNUMBER),
    (Name::Map, ffi::LUA_TTABLE),
    (Name::Set, ffi::LUA_TTABLE),
    (Name::BigNumber, ffi::LUA_TSTRING),
    (Name::Verbatim, ffi::LUA_TTABLE),
];

/// A number without its fraction, as the processor of 7.0.15 converts it: what does not fit is the least integer.
fn truncated(value: f64) -> i64 {
    let fits = value > -9_223_372_036_854_775_808.0 && value < 9_223_372_036_854_775_808.0;
    if fits { value as i64 } else { i64::MIN }
}

#[cfg(test)]
mod tests {
    use mlua::{Lua, Value};

    use super::*;

    fn returned(script: &str, proto: Proto) -> String {
        let lua = Lua::new();
        let value: Value = lua.load(script).eval().unwrap();
        let mut reply = ReplyBuf::new(proto);
        let mut errors = 0;
        let mut writer = Writer { reply: &mut reply, proto, on_error: &mut |_| errors += 1 };
        // SAFETY: the value is on the stack, and taken away.
        unsafe {
            let write = |state| writer.write(state, &Names::intern(state));
            lua.exec_raw::<()>(value, write).unwrap();
        }
        String::from_utf8(reply.bytes().to_vec()).unwrap()
    }

    #[test]
    fn lua_return_values_convert_to_resp2_and_resp3() {
        let both = |script, resp2: &str, resp3: &str| {
            assert_eq!(returned(script, Proto::Resp2), resp2, "{script}");
            assert_eq!(returned(script, Proto::Resp3), resp3, "{script}");
        };
        both("return 3.99", ":3\r\n", ":3\r\n");
        both("return 1e300", ":-9223372036854775808\r\n", ":-9223372036854775808\r\n");
        both("return {1,'a',nil,2}", "*2\r\n:1\r\n$1\r\na\r\n", "*2\r\n:1\r\n$1\r\na\r\n");
        let mixed = "return {2,-2.5,false,true,{'b',{},7},{},'c',8,function() end,'d'}";
        let shown = |no: &str, yes: &str| {
            format!("*10\r\n:2\r\n:-2\r\n{no}{yes}*3\r\n$1\r\nb\r\n*0\r\n:7\r\n*0\r\n$1\r\nc\r\n:8\r\n")
        };
        let resp2 = shown("$-1\r\n", ":1\r\n") + "$-1\r\n$1\r\nd\r\n";
        both(mixed, &resp2, &(shown("#f\r\n", "#t\r\n") + "_\r\n$1\r\nd\r\n"));
        both("return true", ":1\r\n", "#t\r\n");
        both("return false", "$-1\r\n", "#f\r\n");
        both("return {err='A b\\nc'}", "-A b c\r\n", "-A b c\r\n");
        both("return {ok='fine'}", "+fine\r\n", "+fine\r\n");
        both("return {double=3.5}", "$3\r\n3.5\r\n", ",3.5\r\n");
        both("return {map={a=1}}", "*2\r\n$1\r\na\r\n:1\r\n", "%1\r\n$1\r\na\r\n:1\r\n");
        both("return {set={a=1}}", "*1\r\n$1\r\na\r\n", "~1\r\n$1\r\na\r\n");
        both("return {big_number='12'}", "$2\r\n12\r\n", "(12\r\n");
        both("return {verbatim_string={string='a',format='txt'}}", "$1\r\na\r\n", "=5\r\ntxt:a\r\n");
        both("return function() end", "$-1\r\n", "_\r\n");
    }
}
