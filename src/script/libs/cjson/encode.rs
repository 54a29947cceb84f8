//! `cjson.encode`: writes a Lua value as JSON text.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. Tables are read without metamethods. The depth and the
//! length of the output are bounded, so a table that contains itself, or shares its subtables, ends in an error.
//!
//! Counterpart in C Redis: `cjson.encode`.

use std::os::raw::{c_int, c_void};

use mlua::ffi;

use super::{ARRAY_MARK, ARRAY_METATABLE, NonFinite, Settings, begin_conversion};
use crate::expansion::ValueBudget;
use crate::libs::{MAX_OUTPUT_LEN, format_g};
use crate::raw::{LuaBuffer, bytes_at, push_string, raise_formatted, type_name};

/// Bounds the recursion, whatever depth the settings allow.
const MAX_DEPTH: i32 = 2500;
/// Lua stack slots that one table needs: a key, a value, and room to grow the buffer or to raise an error.
const SLOTS_PER_TABLE: c_int = 5;
const STEPS_PER_VALUE: usize = 8;

/// Strings are examined in blocks of the size of a vector register.
const BLOCK_LEN: usize = 16;
/// Bytes of a string that are written between two checks of the time and of the output's length.
const PIECE_LEN: usize = 64 * 1024;
/// The space that `Encoder::escape` needs for one block: six bytes for each byte, and the rest of the last spelling.
const BLOCK_ROOM: usize = 6 * BLOCK_LEN + 2;

/// Uses no branches or tables, so that the compiler can test a whole block with vector instructions.
const fn needs_escape(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\') | (byte == b'/') | (byte == 0x7f)
}

/// How each byte is written in a JSON string. The last element of a spelling is its length.
static SPELLINGS: [[u8; 8]; 256] = {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    const fn short(letter: u8) -> [u8; 8] {
        [b'\\', letter, 0, 0, 0, 0, 0, 2]
    }
    let mut table = [[0; 8]; 256];
    let mut at = 0;
    while at < table.len() {
        table[at] = match at as u8 {
            byte if !needs_escape(byte) => [byte, 0, 0, 0, 0, 0, 0, 1],
            byte @ (b'"' | b'\\' | b'/') => short(byte),
            0x08 => short(b'b'),
            b'\t' => short(b't'),
            b'\n' => short(b'n'),
            0x0c => short(b'f'),
            b'\r' => short(b'r'),
            _ => [b'\\', b'u', b'0', b'0', HEX[at >> 4], HEX[at & 15], 0, 6],
        };
        at += 1;
    }
    table
};

/// # Safety
/// Must only be called by Lua, as a function registered by `open`.
pub unsafe extern "C-unwind" fn encode(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: an `Encoder` needs no dropping.
    unsafe {
        let settings = begin_conversion(state);
        let values = ValueBudget::new(state);
        let mut encoder = Encoder { state, settings, values, array_metatable: None, out: LuaBuffer::new(state) };
        ffi::lua_pushvalue(state, 1);
        encoder.value(0);
        encoder.check_len(0);
        encoder.out.push_copy();
    }
    1
}

struct Encoder {
    state: *mut ffi::lua_State,
    settings: Settings,
    values: ValueBudget,
    /// The address of the array metatable, once a table with a metatable has needed it.
    array_metatable: Option<*const c_void>,
    out: LuaBuffer,
}

/// The methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Encoder {
    /// Writes and pops the value on top of the Lua stack, which is inside `depth` tables.
    unsafe fn value(&mut self, depth: i32) {
        let state = self.state;
        // SAFETY: the value stays on the stack until it is written.
        unsafe {
            self.out.steps.spend_or_raise(STEPS_PER_VALUE);
            self.check_len(0);
            let kind = ffi::lua_type(state, -1);
            // The gaps of a sparse array take no heap space, so only the length of the output limits them.
            if kind != ffi::LUA_TNIL && !self.values.take() {
                raise_formatted(state, format_args!("Cannot serialise, the same tables are repeated too often"));
            }
            match kind {
                ffi::LUA_TSTRING => self.string(bytes_at(state, -1)),
                ffi::LUA_TNUMBER => self.number(ffi::lua_tonumber(state, -1)),
                ffi::LUA_TTABLE => self.table(depth + 1),
                ffi::LUA_TBOOLEAN if ffi::lua_toboolean(state, -1) != 0 => self.out.push(b"true"),
                ffi::LUA_TBOOLEAN => self.out.push(b"false"),
                ffi::LUA_TNIL => self.out.push(b"null"),
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(state, -1).is_null() => self.out.push(b"null"),
                _ => self.refuse(kind, "type not supported"),
            }
            ffi::lua_pop(state, 1);
        }
    }

    unsafe fn table(&mut self, depth: i32) {
        let state = self.state;
        // SAFETY: the stack slots are reserved before the table is read.
        unsafe {
            if depth > self.settings.encode_max_depth.min(MAX_DEPTH) || ffi::lua_checkstack(state, SLOTS_PER_TABLE) == 0
            {
                raise_formatted(state, format_args!("Cannot serialise, excessive nesting ({depth})"));
            }
            let len = if self.is_marked_as_array() { Some(ffi::lua_objlen(state, -1)) } else { self.len_by_keys() };
            match len {
                Some(len) => self.array(len, depth),
                None => self.object(depth),
            }
        }
    }

    /// Returns true if the metatable of the table on top of the stack declares it an array.
    unsafe fn is_marked_as_array(&mut self) -> bool {
        let state = self.state;
        // SAFETY: two slots are used and released. The registry keeps the array metatable alive.
        unsafe {
            if ffi::lua_getmetatable(state, -1) == 0 {
                return false;
            }
            let shared = *self.array_metatable.get_or_insert_with(|| {
                ffi::lua_getfield_(state, ffi::LUA_REGISTRYINDEX, ARRAY_METATABLE.as_ptr());
                let address = ffi::lua_topointer(state, -1);
                ffi::lua_pop(state, 1);
                address
            });
            if ffi::lua_topointer(state, -1) == shared {
                ffi::lua_pop(state, 1);
                return true;
            }
            push_string(state, ARRAY_MARK.to_bytes());
            ffi::lua_rawget_(state, -2);
            let is_marked = ffi::lua_toboolean(state, -1) != 0;
            ffi::lua_pop(state, 2);
            is_marked
        }
    }

    /// Returns the length of the table on top of the stack if its keys make it an array, and `None` for an object.
    unsafe fn len_by_keys(&mut self) -> Option<usize> {
        let state = self.state;
        let (mut count, mut highest) = (0.0, 0.0);
        // SAFETY: during iteration, one key and one value are above the table.
        unsafe {
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                count += 1.0;
                let key = if ffi::lua_type(state, -2) == ffi::LUA_TNUMBER { ffi::lua_tonumber(state, -2) } else { 0.0 };
                // As in Redis, a key beyond 32 bits, such as a time in milliseconds, makes the table an object.
                if key < 1.0 || f64::from(key as i32) != key {
                    ffi::lua_pop(state, 2);
                    return None;
                }
                highest = key.max(highest);
                ffi::lua_pop(state, 1);
                self.out.steps.spend_or_raise(STEPS_PER_VALUE);
            }
        }
        let ratio = f64::from(self.settings.sparse_ratio);
        let is_sparse = ratio > 0.0 && highest > ratio * count && highest > f64::from(self.settings.sparse_safe_len);
        if is_sparse && !self.settings.sparse_as_object {
            // SAFETY: the caller holds nothing that needs dropping.
            unsafe { self.refuse(ffi::LUA_TTABLE, "excessively sparse array") };
        }
        (count > 0.0 && !is_sparse).then_some(highest as usize)
    }

    unsafe fn array(&mut self, len: usize, depth: i32) {
        // SAFETY: `value` pops each element.
        unsafe {
            // An element and its comma take two bytes or more. This check also keeps the indexes within `c_int`.
            self.check_len(len.saturating_mul(2));
            self.out.push(b"[");
            for index in 0..len as c_int {
                if index > 0 {
                    self.out.push(b",");
                }
                ffi::lua_rawgeti_(self.state, -1, index + 1);
                self.value(depth);
            }
            self.out.push(b"]");
        }
    }

    unsafe fn object(&mut self, depth: i32) {
        let state = self.state;
        // SAFETY: `value` pops each value, and the key stays unchanged for `lua_next`.
        unsafe {
            self.out.push(b"{");
            let start = self.out.len;
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                if self.out.len > start {
                    self.out.push(b",");
                }
                match ffi::lua_type(state, -2) {
                    ffi::LUA_TSTRING => self.string(bytes_at(state, -2)),
                    ffi::LUA_TNUMBER => {
                        self.out.push(b"\"");
                        self.number(ffi::lua_tonumber(state, -2));
                        self.out.push(b"\"");
                    }
                    kind => self.refuse(kind, "table key must be a number or string"),
                }
                self.out.push(b":");
                self.value(depth);
            }
            self.out.push(b"}");
        }
    }

    unsafe fn number(&mut self, value: f64) {
        let mut digits = [0; 32];
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            let text: &[u8] = match self.settings.encode_non_finite {
                NonFinite::Refuse if !value.is_finite() => self.refuse(ffi::LUA_TNUMBER, "must not be NaN or Inf"),
                NonFinite::Null if !value.is_finite() => b"null",
                _ if value.is_nan() => b"nan",
                _ => format_g(value, self.settings.precision as usize, &mut digits),
            };
            self.out.push(text);
        }
    }

    unsafe fn string(&mut self, text: &[u8]) {
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            self.check_len(text.len());
            // With this much space, a string with few escapes makes the buffer grow at most once.
            self.out.reserve(text.len() + BLOCK_ROOM + 2);
            self.out.push(b"\"");
            if text.len() < BLOCK_LEN {
                self.escape(text);
            } else {
                text.chunks(PIECE_LEN).for_each(|piece| self.piece(piece));
            }
            self.out.push(b"\"");
        }
    }

    /// Writes a part of a string. Consecutive blocks without escapes are copied together.
    unsafe fn piece(&mut self, piece: &[u8]) {
        let (blocks, tail) = piece.as_chunks::<BLOCK_LEN>();
        let mut written = 0;
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            for (index, block) in blocks.iter().enumerate() {
                if block.iter().fold(false, |any, byte| any | needs_escape(*byte)) {
                    if written < index {
                        self.out.push(blocks[written..index].as_flattened());
                    }
                    self.escape(block);
                    written = index + 1;
                }
            }
            self.out.push(blocks[written..].as_flattened());
            self.escape(tail);
            self.out.steps.spend_or_raise(piece.len() / 4);
            self.check_len(0);
        }
    }

    /// Writes at most one block. Each byte stores all eight bytes of its spelling and advances by the real length, so
    /// the loop has no branch that depends on the text.
    #[inline(always)]
    unsafe fn escape(&mut self, block: &[u8]) {
        debug_assert!(block.len() <= BLOCK_LEN);
        // SAFETY: the last store starts at most `6 * (BLOCK_LEN - 1)` bytes in, so it ends within `BLOCK_ROOM`.
        unsafe {
            self.out.reserve(BLOCK_ROOM);
            let (start, mut len) = (self.out.bytes(), self.out.len);
            for byte in block {
                let spelling = &SPELLINGS[usize::from(*byte)];
                start.add(len).cast::<[u8; 8]>().write(*spelling);
                len += usize::from(spelling[7]);
            }
            self.out.len = len;
        }
    }

    /// Raises an error if the output, with `more` further bytes, is too long.
    #[inline]
    unsafe fn check_len(&self, more: usize) {
        if self.out.len.saturating_add(more) > MAX_OUTPUT_LEN {
            // SAFETY: the caller holds nothing that needs dropping.
            unsafe {
                raise_formatted(self.state, format_args!("Cannot serialise, the resulting JSON text is too long"))
            };
        }
    }

    /// Raises the error for a value of the Lua type `kind`.
    #[cold]
    unsafe fn refuse(&self, kind: c_int, reason: &str) -> ! {
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            let name = type_name(self.state, kind);
            raise_formatted(self.state, format_args!("Cannot serialise {name}: {reason}"))
        }
    }
}
