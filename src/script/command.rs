//! `redis.call` and `redis.pcall`.
//!
//! Reads a command's arguments from the Lua stack and converts its reply to a Lua value. Both are raw Lua C functions
//! because scripts call them more than any other. RESP2 has no maps, sets or doubles, so a script that has not selected
//! RESP3 gets arrays and strings instead.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply.
//!
//! Counterpart in C Redis: `luaRedisGenericCommand`, `redisProtocolToLuaType*`.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::os::raw::c_int;

use mlua::{Lua, ffi};
use redstart_base::float::DoubleFormat;
use redstart_base::resp::reader::{self, Element};
use redstart_base::resp::{Argv, ReplyBuf};
use redstart_base::{float, num};
use redstart_store::call::Args;

use super::api::{ARGV_MAX, MAX_RETAINED_BYTES, NO_ARGUMENT, NO_HOST, RunContext, context_of, with_context};
use super::convert::COUNTED;
use super::internals::string_at;
use super::raw::{StepBudget, push_string, raise_error};
use super::{Verdict, debugger};

/// # Safety
/// Must only be called by Lua, as a function of the `redis` table.
pub unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua is the caller. If the command failed, its error is on top of the stack.
    unsafe { if call_and_push_reply(state) { ffi::lua_error(state) } else { 1 } }
}

/// # Safety
/// Must only be called by Lua, as a function of the `redis` table.
pub unsafe extern "C-unwind" fn pcall(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { call_and_push_reply(state) };
    1
}

/// Outcome of a command called from a script.
enum CommandOutcome {
    /// The reply, valid until the next command, and whether the buffers are too large to keep for reuse.
    Replied(*const [u8], bool),
    /// The command was not executed. Holds the error message.
    Rejected(&'static str),
}

/// Executes the command given by the Lua arguments and pushes its reply. Returns true if the reply is an error.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn call_and_push_reply(state: *mut ffi::lua_State) -> bool {
    // SAFETY: `run` has released its borrow of the `RunContext`. The reply buffer is not modified while it is
    // converted.
    unsafe {
        let (outcome, verdict) = run(context_of(state), state);
        if verdict == Verdict::Stop {
            // The server has asked to abort the script. `check_timeout` makes the Lua instruction hook fire at the next
            // instruction, where the script then fails.
            if !StepBudget::of(state).check_timeout() {
                ffi::lua_settop(state, -2);
            }
        }
        match outcome {
            CommandOutcome::Rejected(message) => {
                push_error(state, message.as_bytes(), false);
                true
            }
            CommandOutcome::Replied(reply, large) => {
                let reply = &*reply;
                push_reply(state, reply);
                let failed = reply.first() == Some(&b'-');
                if large {
                    with_context(context_of(state), |run| (run.argv, run.reply) = (Argv::new(), ReplyBuf::default()));
                }
                failed
            }
        }
    }
}

fn run(context: &RefCell<RunContext>, state: *mut ffi::lua_State) -> (CommandOutcome, Verdict) {
    let Ok(mut run) = context.try_borrow_mut() else {
        return (CommandOutcome::Rejected(NO_HOST), Verdict::Continue);
    };
    let run = &mut *run;
    run.argv.clear();
    // SAFETY: the Lua stack holds the command's arguments, which stay there during this call.
    let count = unsafe { ffi::lua_gettop(state) };
    if count == 0 {
        return (CommandOutcome::Rejected(NO_ARGUMENT), Verdict::Continue);
    }
    if let Some(error) = (1..=count).find_map(|at| push_argument(&mut run.argv, run.doubles, state, at)) {
        return (CommandOutcome::Rejected(error), Verdict::Continue);
    }
    run.reply.truncate(0);
    (run.reply.proto, run.reply.doubles) = (run.proto, run.doubles);
    let (argv, reply) = (&run.argv, &mut run.reply);
    let Some(verdict) = run.host.with(|host| host.call(Args::of(argv), reply)) else {
        return (CommandOutcome::Rejected(NO_HOST), Verdict::Continue);
    };
    run.stopped |= verdict == Verdict::Stop;
    if run.debugging {
        // SAFETY: mlua has created this state, and a Lua C function has free stack slots for the lookup.
        let lua = unsafe { Lua::get_or_init_from_ptr(state) };
        debugger::log_command(lua, Args::of(&run.argv), run.reply.bytes());
    }
    let large = run.argv.memory() > MAX_RETAINED_BYTES || run.reply.capacity() > MAX_RETAINED_BYTES;
    (CommandOutcome::Replied(run.reply.bytes(), large), verdict)
}

/// Before an argument longer than this is copied, the total length of all arguments is checked against `ARGV_MAX`.
const LONG_ARGUMENT_LEN: usize = 256 * 1024;

/// Appends the Lua value at stack index `at` to `argv`. Returns an error message if the value is not a valid argument.
#[inline]
pub(super) fn push_argument(
    argv: &mut Argv,
    doubles: DoubleFormat,
    state: *mut ffi::lua_State,
    at: c_int,
) -> Option<&'static str> {
    // SAFETY: `at` is a valid positive stack index, and the value's type is checked before it is read.
    unsafe {
        let mut len = 0;
        let start = string_at(state, at, &raw mut len);
        if !start.is_null() {
            let total = if len > LONG_ARGUMENT_LEN { total_string_len(state) } else { argv.bytes().len() + len };
            if total > ARGV_MAX {
                return Some("ERR The arguments of the command are too long");
            }
            argv.push(std::slice::from_raw_parts(start, len));
        } else if ffi::lua_type(state, at) == ffi::LUA_TNUMBER {
            let number = ffi::lua_tonumber(state, at);
            let is_integer = number as i64 as f64 == number && number.abs() < 1e17;
            // Redis 7.0 passes negative zero as `-0`, and Redis 8 as `0`.
            let is_negative_zero = number == 0.0 && number.is_sign_negative();
            if is_integer && (!is_negative_zero || doubles == DoubleFormat::Short) {
                argv.push(num::format_i64(number as i64, &mut [0; num::MAX_DECIMAL_LEN]));
            } else {
                push_double(argv, doubles, number);
            }
        } else {
            return Some("ERR Lua redis lib command arguments must be strings or integers");
        }
    }
    None
}

fn push_double(argv: &mut Argv, doubles: DoubleFormat, value: f64) {
    let mut text = Vec::with_capacity(24);
    doubles.write(&mut text, value);
    argv.push(&text);
}

/// Returns the total length of all string arguments.
fn total_string_len(state: *mut ffi::lua_State) -> usize {
    // SAFETY: the indexes are valid. `lua_objlen` is only called on strings, because it would convert a number in
    // place.
    unsafe {
        let strings = (1..=ffi::lua_gettop(state)).filter(|at| ffi::lua_type(state, *at) == ffi::LUA_TSTRING);
        strings.map(|at| ffi::lua_objlen(state, at)).sum()
    }
}

/// Converts one RESP reply to a Lua value and pushes it.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
pub unsafe fn push_reply(state: *mut ffi::lua_State, reply: &[u8]) {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { Reader { state, bytes: reply }.value() };
}

/// Pushes the table `{err = message}`. `counted` marks an error from a command, which is already in the error stats.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
pub unsafe fn push_error(state: *mut ffi::lua_State, message: &[u8], counted: bool) {
    // SAFETY: a C function has enough stack space for the table and one value.
    unsafe {
        ffi::lua_createtable(state, 0, 1 + c_int::from(counted));
        push_string(state, message);
        ffi::lua_setfield(state, -2, c"err".as_ptr());
        if counted {
            ffi::lua_pushboolean(state, 1);
            ffi::lua_setfield(state, -2, COUNTED.as_ptr());
        }
    }
}

struct Reader<'a> {
    state: *mut ffi::lua_State,
    bytes: &'a [u8],
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Reader<'_> {
    unsafe fn value(&mut self) {
        let state = self.state;
        // SAFETY: the stack has space for one value, and aggregates reserve more for their elements.
        unsafe {
            let Ok(Some((element, rest))) = reader::next(self.bytes) else {
                raise_error(state, b"a command gave no reply");
                return;
            };
            self.bytes = rest;
            match element {
                Element::Bulk(text) => push_string(state, text),
                Element::Int(value) => ffi::lua_pushnumber(state, value as f64),
                Element::Status(text) => self.text(c"ok", text),
                Element::Error(text) => push_error(state, text, true),
                Element::NullBulk | Element::NullArray => ffi::lua_pushboolean(state, 0),
                Element::Array(len) | Element::Push(len) => {
                    ffi::luaL_checkstack(state, 4, c"a reply is nested too deeply".as_ptr());
                    ffi::lua_createtable(state, c_int::try_from(len).unwrap_or(0), 0);
                    for index in 1..=len {
                        // Most elements are strings, for which a recursive call costs as much as the parsing.
                        if self.bytes.starts_with(b"$")
                            && let Ok(Some((Element::Bulk(text), rest))) = reader::next(self.bytes)
                        {
                            self.bytes = rest;
                            push_string(state, text);
                        } else {
                            self.value();
                        }
                        ffi::lua_rawseti(state, -2, index as i64);
                    }
                }
                _ => self.resp3(element),
            }
        }
    }

    /// Pushes a value of a type that only exists in RESP3.
    unsafe fn resp3(&mut self, element: Element<'_>) {
        let state = self.state;
        // SAFETY: `luaL_checkstack` reserves stack space for all values pushed here.
        unsafe {
            ffi::luaL_checkstack(state, 5, c"a reply is nested too deeply".as_ptr());
            match element {
                Element::Boolean(value) => ffi::lua_pushboolean(state, c_int::from(value)),
                Element::Double(text) => {
                    ffi::lua_createtable(state, 0, 1);
                    ffi::lua_pushnumber(state, float::parse_f64(text).unwrap_or(f64::NAN));
                    ffi::lua_setfield(state, -2, c"double".as_ptr());
                }
                Element::BigNumber(digits) => self.text(c"big_number", digits),
                Element::Verbatim { format, text } => {
                    ffi::lua_createtable(state, 0, 1);
                    self.text(c"string", text);
                    push_string(state, format);
                    ffi::lua_setfield(state, -2, c"format".as_ptr());
                    ffi::lua_setfield(state, -2, c"verbatim_string".as_ptr());
                }
                Element::Map(pairs) => self.pairs(c"map", pairs, true),
                Element::Set(members) => self.pairs(c"set", members, false),
                Element::Attribute(pairs) => {
                    for _ in 0..2 * pairs {
                        self.value();
                        ffi::lua_settop(state, -2);
                    }
                    self.value();
                }
                _ => ffi::lua_pushnil(state),
            }
        }
    }

    /// Pushes `{name = {key = value, ...}}`. Set members get the value `true`.
    unsafe fn pairs(&mut self, name: &std::ffi::CStr, count: usize, with_values: bool) {
        let state = self.state;
        // SAFETY: `resp3` has reserved the stack space.
        unsafe {
            ffi::lua_createtable(state, 0, 1);
            ffi::lua_createtable(state, 0, 0);
            for _ in 0..count {
                self.value();
                if with_values {
                    self.value()
                } else {
                    ffi::lua_pushboolean(state, 1)
                }
                ffi::lua_rawset(state, -3);
            }
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
    }

    /// Pushes the table `{name = text}`.
    unsafe fn text(&self, name: &std::ffi::CStr, text: &[u8]) {
        // SAFETY: the stack has space for the table and the string.
        unsafe {
            ffi::lua_createtable(self.state, 0, 1);
            push_string(self.state, text);
            ffi::lua_setfield(self.state, -2, name.as_ptr());
        }
    }
}

#[cfg(test)]
mod tests {
    use mlua::Value;

    use super::*;

    fn value(lua: &Lua, reply: &[u8]) -> Value {
        // SAFETY: the closure leaves one value on the stack.
        unsafe { lua.exec_raw((), |state| push_reply(state, reply)).unwrap() }
    }

    #[test]
    fn replies_convert_to_lua_values() {
        let lua = Lua::new();
        let shown = |reply: &str, script: &str| {
            lua.globals().set("x", value(&lua, reply.as_bytes())).unwrap();
            lua.load(script).eval::<String>().unwrap()
        };
        assert_eq!(shown("*3\r\n:1\r\n$1\r\na\r\n$-1\r\n", "return x[1]..x[2]..tostring(x[3])"), "1afalse");
        assert_eq!(shown("%1\r\n$1\r\na\r\n,1.5\r\n", "return x.map.a.double"), "1.5");
        assert_eq!(shown("~1\r\n$1\r\na\r\n", "return tostring(x.set.a)"), "true");
        assert_eq!(shown("=5\r\ntxt:a\r\n", "return x.verbatim_string.string..x.verbatim_string.format"), "atxt");
        assert_eq!(shown("-ERR a\r\n", "return x.err"), "ERR a");
        assert_eq!(shown("_\r\n", "return tostring(x)"), "nil");
    }
}
