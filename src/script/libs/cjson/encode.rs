//! `cjson.encode`: serializes Lua values as JSON.
//!
//! Decides whether a table is an array or an object, and rejects values that JSON cannot represent.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. Table keys are not modified during iteration: a numeric
//! key is never converted to a string in place.
//!
//! Counterpart in C Redis: `json_encode`, `json_append_data` of `lua_cjson.c`.

use std::os::raw::c_int;

use mlua::ffi;

use super::super::MAX_OUTPUT_LEN;
use super::super::number::format_g;
use super::{ARRAY_MARKER, ARRAY_METATABLE, NonFiniteMode, Settings};
use crate::raw::{COPY_CHUNK_LEN, LuaBuffer, bytes_at, raise_error};

/// Hard nesting limit, regardless of the settings. Each level uses some native stack.
const MAX_DEPTH: i64 = 2500;

/// # Safety
/// Must only be called by Lua, as a closure bound to its settings.
pub unsafe extern "C-unwind" fn encode(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the third upvalue is a `Settings` userdata, and the value to encode is the only argument.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            return ffi::luaL_argerror(state, 1, c"expected 1 argument".as_ptr());
        }
        let settings = *ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast::<Settings>();
        let mut encoder = Encoder { state, settings, out: LuaBuffer::new(state) };
        ffi::lua_pushvalue(state, 1);
        encoder.value(0);
        encoder.out.finish();
    }
    1
}

struct Encoder {
    state: *mut ffi::lua_State,
    settings: Settings,
    out: LuaBuffer,
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Encoder {
    /// Encodes the value on top of the stack without popping it.
    unsafe fn value(&mut self, depth: i64) {
        let state = self.state;
        // SAFETY: the stack holds a value, and space is reserved before a table is traversed.
        unsafe {
            self.out.steps.spend_or_raise(8);
            if self.out.len > MAX_OUTPUT_LEN {
                raise_error(state, b"Cannot serialise, the resulting JSON text is too long");
            }
            match ffi::lua_type(state, -1) {
                ffi::LUA_TNIL => self.out.push(b"null"),
                ffi::LUA_TBOOLEAN if ffi::lua_toboolean(state, -1) != 0 => self.out.push(b"true"),
                ffi::LUA_TBOOLEAN => self.out.push(b"false"),
                ffi::LUA_TNUMBER => self.number(ffi::lua_tonumber(state, -1)),
                ffi::LUA_TSTRING => self.string(bytes_at(state, -1)),
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(state, -1).is_null() => self.out.push(b"null"),
                ffi::LUA_TTABLE => {
                    let depth = depth + 1;
                    if depth > self.settings.encode_depth.min(MAX_DEPTH) || ffi::lua_checkstack(state, 4) == 0 {
                        raise_error(state, format_depth(depth, &mut [0; 64]));
                    }
                    match self.marked_array_length().or_else(|| self.array_length()) {
                        Some(len) => self.array(len, depth),
                        None => self.object(depth),
                    }
                }
                _ => self.raise_unserializable(c"type not supported"),
            }
        }
    }

    /// Raises an error saying that the value on top of the stack cannot be serialized.
    unsafe fn raise_unserializable(&self, reason: &std::ffi::CStr) {
        // SAFETY: both arguments are C strings, and Lua copies them.
        unsafe {
            let name = ffi::luaL_typename(self.state, -1);
            ffi::luaL_error(self.state, c"Cannot serialise %s: %s".as_ptr(), name, reason.as_ptr());
        }
    }

    unsafe fn number(&mut self, number: f64) {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe {
            match self.settings.encode_invalid {
                NonFiniteMode::Reject if !number.is_finite() => self.raise_unserializable(c"must not be NaN or Inf"),
                NonFiniteMode::Null if !number.is_finite() => self.out.push(b"null"),
                NonFiniteMode::Write if number.is_nan() => self.out.push(b"nan"),
                _ => self.out.push(format_g(number, self.settings.precision as usize, &mut [0; 32])),
            }
        }
    }

    unsafe fn string(&mut self, bytes: &[u8]) {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised. The string stays on the stack.
        unsafe {
            self.out.push(b"\"");
            for slice in bytes.chunks(COPY_CHUNK_LEN) {
                self.escaped(slice);
            }
            self.out.push(b"\"");
        }
    }

    unsafe fn escaped(&mut self, mut rest: &[u8]) {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised. The string stays on the stack.
        unsafe {
            while let Some(plain) = rest.iter().position(|byte| ESCAPED[usize::from(*byte)] != 0) {
                self.out.push(&rest[..plain]);
                let byte = rest[plain];
                match ESCAPED[usize::from(byte)] {
                    b'u' => {
                        let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
                        self.out.push(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
                    }
                    letter => self.out.push(&[b'\\', letter]),
                }
                rest = &rest[plain + 1..];
            }
            self.out.push(rest);
        }
    }

    /// Returns the length of the table on top of the stack if its metatable marks it as an array.
    unsafe fn marked_array_length(&self) -> Option<i64> {
        let state = self.state;
        // SAFETY: three values are above the table at most, and the caller has reserved space for four.
        unsafe {
            if ffi::lua_getmetatable(state, -1) == 0 {
                return None;
            }
            ffi::lua_pushstring(state, ARRAY_MARKER.as_ptr());
            ffi::lua_rawget(state, -2);
            // The metatable of decoded arrays is an empty proxy, in which a raw lookup finds no marker.
            ffi::lua_getfield(state, ffi::LUA_REGISTRYINDEX, ARRAY_METATABLE.as_ptr());
            let is_marked = ffi::lua_toboolean(state, -2) != 0 || ffi::lua_rawequal(state, -1, -3) != 0;
            ffi::lua_settop(state, -4);
            is_marked.then(|| ffi::lua_rawlen(state, -1) as i64)
        }
    }

    /// Returns the highest index of the table on top of the stack if all its keys are positive integers and it is not
    /// too sparse. Returns `None` if the table must be encoded as an object.
    unsafe fn array_length(&self) -> Option<i64> {
        let state = self.state;
        let (mut max_index, mut items) = (0i64, 0i64);
        // SAFETY: during iteration, one key and one value are above the table.
        unsafe {
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                let is_number = ffi::lua_type(state, -2) == ffi::LUA_TNUMBER;
                let key = if is_number { ffi::lua_tonumber(state, -2) } else { 0.0 };
                if key < 1.0 || key.floor() != key {
                    ffi::lua_settop(state, -3);
                    return None;
                }
                max_index = max_index.max(key as i64);
                items += 1;
                ffi::lua_settop(state, -2);
                self.out.steps.spend_or_raise(2);
            }
            let (ratio, safe) = (self.settings.sparse_ratio, self.settings.sparse_safe);
            if ratio > 0 && max_index > items.saturating_mul(ratio) && max_index > safe {
                if !self.settings.convert_sparse {
                    self.raise_unserializable(c"excessively sparse array");
                }
                return None;
            }
        }
        Some(max_index).filter(|max_index| *max_index > 0)
    }

    unsafe fn array(&mut self, len: i64, depth: i64) {
        let state = self.state;
        // SAFETY: one element at a time is above the table.
        unsafe {
            self.out.push(b"[");
            for index in 1..=len {
                if index > 1 {
                    self.out.push(b",");
                }
                // Lua's raw array access takes a C `int` index.
                match c_int::try_from(index) {
                    Ok(_) => _ = ffi::lua_rawgeti(state, -1, index),
                    Err(_) => ffi::lua_pushnil(state),
                }
                self.value(depth);
                ffi::lua_settop(state, -2);
            }
            self.out.push(b"]");
        }
    }

    unsafe fn object(&mut self, depth: i64) {
        let state = self.state;
        // SAFETY: during iteration, one key and one value are above the table.
        unsafe {
            self.out.push(b"{");
            ffi::lua_pushnil(state);
            let mut first = true;
            while ffi::lua_next(state, -2) != 0 {
                if !std::mem::take(&mut first) {
                    self.out.push(b",");
                }
                match ffi::lua_type(state, -2) {
                    ffi::LUA_TSTRING => self.string(bytes_at(state, -2)),
                    ffi::LUA_TNUMBER => {
                        self.out.push(b"\"");
                        self.number(ffi::lua_tonumber(state, -2));
                        self.out.push(b"\"");
                    }
                    _ => {
                        ffi::lua_settop(state, -2);
                        self.raise_unserializable(c"table key must be a number or string");
                    }
                }
                self.out.push(b":");
                self.value(depth);
                ffi::lua_settop(state, -2);
            }
            self.out.push(b"}");
        }
    }
}

fn format_depth(depth: i64, buf: &mut [u8; 64]) -> &[u8] {
    use std::io::Write;
    let mut rest = &mut buf[..];
    // Cannot fail: the buffer fits the message with any depth.
    let _ = write!(rest, "Cannot serialise, excessive nesting ({depth})");
    let left = rest.len();
    &buf[..64 - left]
}

/// For each byte, the character that follows the backslash in its escape sequence, or 0 if it needs no escaping.
const ESCAPED: [u8; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 32 {
        table[byte] = b'u';
        byte += 1;
    }
    table[127] = b'u';
    let letters =
        [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (8, b'b'), (9, b't'), (10, b'n'), (12, b'f'), (13, b'r')];
    let mut at = 0;
    while at < letters.len() {
        table[letters[at].0 as usize] = letters[at].1;
        at += 1;
    }
    table
};
