//! Conversion of a script's return value to a RESP reply.
//!
//! The opposite direction is in `command.rs`. RESP2 has no maps, sets or doubles, so they are written as arrays and
//! strings. Numbers are truncated to integers, an array ends at its first nil, and table fields are read without
//! metamethods.
//!
//! Invariants: the conversion calls nothing that can raise a Lua error.
//!
//! Counterpart in C Redis: `redisProtocolToLuaType*`, `luaReplyToRedisReply` of `script_lua.c`.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::raw::c_int;

use mlua::ffi;
use redstart_base::resp::reply::Deferred;
use redstart_base::resp::{Proto, ReplyBuf};

use super::expansion::ValueBudget;
use super::internals::{heap_size, plain_array_size};
use super::raw::bytes_at;

/// The Lua stack limit of Redis 7.0.15, which is emulated when a script's return value is converted to a reply. A value
/// nested so deeply that it would exceed the limit becomes an error.
const STACK_LIMIT: usize = 8000;
/// The number of free Lua stack slots that Redis requires before it converts each value to a reply.
const SLOTS_PER_VALUE: usize = 4;
/// The number of Lua stack slots that Redis has in use before it starts to convert a script's return value.
const INITIAL_SLOTS: usize = 2;

/// The bytes by which a reply may exceed twice the Lua heap. Only a reply that repeats strings or tables can do that.
const MAX_REPEATED_BYTES: usize = 512 << 20;
const TOO_REPETITIVE: &[u8] = b"ERR The script's reply repeats the same tables or strings too often";

/// Field that marks an error table as already counted in the error stats.
pub const COUNTED: &CStr = c"ignore_error_stats_update";

/// Table fields that have a special meaning in replies and errors.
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

/// Registry references to the string of each `Name`. Creating the string for every lookup would cost more than the
/// lookup itself.
#[derive(Clone, Copy, Default)]
pub struct Names([c_int; NAMES.len()]);

impl Names {
    /// Stores the names in the registry for the lifetime of the Lua state.
    ///
    /// # Safety
    /// Must only be called from a Lua C function that has one free stack slot.
    pub unsafe fn intern(state: *mut ffi::lua_State) -> Names {
        Names(NAMES.map(|name| {
            // SAFETY: the caller provides one free slot, and `luaL_ref` pops the string.
            unsafe {
                ffi::lua_pushstring(state, name.as_ptr());
                ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX)
            }
        }))
    }

    /// Pushes field `name` of the table on top of the stack and returns the field's Lua type.
    ///
    /// # Safety
    /// A table must be on top of the stack, one slot must be free, and `self` must belong to `state`.
    #[inline]
    pub unsafe fn push_field(&self, state: *mut ffi::lua_State, name: Name) -> c_int {
        // SAFETY: guaranteed by this function's safety contract.
        unsafe {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, self.0[name as usize]);
            ffi::lua_rawget_(state, -2);
            ffi::lua_type(state, -1)
        }
    }

    /// Returns true if the error table on top of the stack is already counted in the error stats.
    ///
    /// # Safety
    /// Same requirements as `push_field`.
    pub unsafe fn is_counted(&self, state: *mut ffi::lua_State) -> bool {
        // SAFETY: guaranteed by this function's safety contract.
        unsafe {
            self.push_field(state, Name::Counted);
            let counted = ffi::lua_toboolean(state, -1) != 0;
            ffi::lua_settop(state, -2);
            counted
        }
    }
}

/// Writer that converts a script's return value to RESP.
pub struct Writer<'a> {
    pub reply: &'a mut ReplyBuf,
    /// Protocol version that the script selected with `redis.setresp`.
    pub proto: Proto,
    /// Called for each error reply that did not come from a command.
    pub on_error: &'a mut dyn FnMut(&[u8]),
}

/// A table whose elements are being written. The table is on the Lua stack; for a map or set, the current key is above
/// it.
struct OpenTable {
    kind: Kind,
    mark: Deferred,
    count: usize,
    /// The Lua stack slots that Redis 7.0.15 would have in use while converting this table. Used to apply the same
    /// nesting limit.
    used: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// An array, which ends at its first nil.
    Array,
    Map,
    /// A map whose current key has been written. The matching value is on the stack.
    MapAtValue,
    Set,
}

impl OpenTable {
    /// Pushes the table's next element onto the Lua stack. Returns the number of additional stack slots that Redis
    /// 7.0.15 would use for that element, or `None` after the last element.
    ///
    /// # Safety
    /// The table must be on top of the stack, or the stack must be as it was after the previous element was written.
    #[inline]
    unsafe fn push_next(&mut self, state: *mut ffi::lua_State) -> Option<usize> {
        // SAFETY: the caller guarantees the stack layout, and `Writer::table` has reserved space. The key comes from
        // the table itself, so `lua_next` cannot raise an error.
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
    /// Writes the value on top of the stack, including nested values, and pops it. Open tables are tracked in a `Vec`
    /// because a script can nest them deeply enough to overflow the native stack.
    ///
    /// Tables can share their elements, so a small value can have an endless reply. The conversion therefore ends when
    /// the reply is full or too repetitive, and may then leave values on the stack.
    ///
    /// # Safety
    /// The stack must not be empty, and `names` must belong to `state`.
    pub unsafe fn write(&mut self, state: *mut ffi::lua_State, names: &Names) {
        // SAFETY: each step leaves the stack in the layout that the next step requires.
        unsafe {
            let start = self.reply.len();
            let Some(mut open) = self.begin(state, names, INITIAL_SLOTS) else { return };
            let (mut values, max_len) = (ValueBudget::new(state), start + 2 * heap_size(state) + MAX_REPEATED_BYTES);
            let mut parents = Vec::new();
            loop {
                if !self.reply.is_full()
                    && let Some(below) = open.push_next(state)
                {
                    if !values.take() || self.reply.len() > max_len {
                        self.reply.truncate(start);
                        return self.error(TOO_REPETITIVE, false);
                    }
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

    /// Writes and pops a scalar value, or starts an aggregate and returns its state.
    #[inline(always)]
    unsafe fn begin(&mut self, state: *mut ffi::lua_State, names: &Names, used: usize) -> Option<OpenTable> {
        // SAFETY: the value is on top of the stack, and its type is checked before it is read.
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

    /// If the Lua table represents a single value, such as `{ok = ...}`, writes that reply and returns `None`.
    /// Otherwise returns the kind of aggregate and leaves the table of elements on the stack. For a map or set, also
    /// pushes nil as the first key for `lua_next`.
    #[inline(never)]
    unsafe fn table(&mut self, state: *mut ffi::lua_State, names: &Names) -> Option<Kind> {
        // SAFETY: the table is on top of the stack. Its fields are pushed above it one at a time.
        unsafe {
            if ffi::lua_checkstack(state, SLOTS_PER_VALUE as c_int) == 0 {
                self.error(b"ERR reached lua stack limit", false);
                return None;
            }
            if plain_array_size(state) >= 0 {
                return Some(Kind::Array);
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

    /// Writes the reply for a Lua table with the special field `name`, such as `ok` or `err`. The field's value is on
    /// top of the stack, above the table. Returns false if a verbatim string lacks `string` or `format`.
    unsafe fn special(&mut self, state: *mut ffi::lua_State, names: &Names, name: Name) -> bool {
        // SAFETY: the field is on the stack and has the type listed in `SPECIAL_FIELDS`. `table` has reserved stack
        // space.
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

/// Fields that make a table a reply other than an array, each with its required Lua type.
const SPECIAL_FIELDS: [(Name, c_int); 7] = [
    (Name::Err, ffi::LUA_TSTRING),
    (Name::Ok, ffi::LUA_TSTRING),
    (Name::Double, ffi::LUA_TNUMBER),
    (Name::Map, ffi::LUA_TTABLE),
    (Name::Set, ffi::LUA_TTABLE),
    (Name::BigNumber, ffi::LUA_TSTRING),
    (Name::Verbatim, ffi::LUA_TTABLE),
];

/// Truncates a number to an integer like Redis 7.0.15 on x86-64: out-of-range values become `i64::MIN`.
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
        // SAFETY: the value is on the stack, and `write` pops it.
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
