//! The `struct` library: packs numbers and strings in the layout of C structures.
//!
//! Provides pack, unpack and size, with the format options `> < ! x b B h H l L T f d s cN iN IN` and spaces.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. Positions are unsigned 64-bit integers as in C, so a
//! negative offset is treated as past the end of the data. Sizes are checked before data is read or produced.
//!
//! Counterpart in C Redis: `deps/lua/src/lua_struct.c`.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use super::MAX_OUTPUT_LEN;
use crate::raise::truncate;
use crate::raw::{CFunctionEntry, LuaBuffer, StepBudget, number, push_string, raise_error, register_functions, string};

const MAX_ALIGN: u64 = 8;
const MAX_INT_SIZE: u64 = 32;
/// Number of arguments of `struct.unpack`. Its results are pushed above them on the Lua stack.
const ARGUMENTS: c_int = 3;

pub fn open(lua: &Lua) -> mlua::Result<Table> {
    let entries: [CFunctionEntry; 3] = [("pack", pack), ("unpack", unpack), ("size", size)];
    let table = lua.create_table()?;
    // SAFETY: these functions never read their third upvalue, so nil is a valid value for it.
    unsafe { register_functions(lua, &table, &entries, &Value::Nil)? };
    Ok(table)
}

/// Cursor over a format string, with the current endianness and alignment.
struct Format<'a> {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    rest: &'a [u8],
    little_endian: bool,
    align: u64,
}

/// Must only be used from a function registered by `open`. The unsafe methods may raise a Lua error (longjmp), so
/// callers must not hold values that need dropping.
impl Format<'_> {
    unsafe fn new(state: *mut ffi::lua_State) -> Self {
        // SAFETY: the first argument stays on the stack.
        unsafe { Format { state, steps: StepBudget::of(state), rest: string(state, 1), little_endian: true, align: 1 } }
    }

    /// Returns the next format option and its size in bytes (0 for `s`, `c0` and control options).
    #[inline(always)]
    unsafe fn next(&mut self) -> Option<(u8, u64)> {
        let letter = *self.rest.split_off_first().filter(|letter| **letter != 0)?;
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe {
            self.steps.spend_or_raise(2);
            let size = match letter {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'f' => 4,
                b'c' => self.number(1),
                b'i' | b'I' => self.number(4),
                _ => 0,
            };
            if size > MAX_INT_SIZE && letter != b'c' {
                let text = c"integral size %d is larger than limit of %d";
                ffi::luaL_error(self.state, text.as_ptr(), size as c_int, MAX_INT_SIZE as c_int);
            }
            Some((letter, size))
        }
    }

    unsafe fn number(&mut self, default: u64) -> u64 {
        let mut found = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            let number = found.unwrap_or(0) * 10 + u64::from(digit - b'0');
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            unsafe {
                self.steps.spend_or_raise(1);
                if number > i32::MAX as u64 {
                    raise_error(self.state, b"integral size overflow");
                }
            }
            (found, self.rest) = (Some(number), rest);
        }
        found.unwrap_or(default)
    }

    /// Returns the padding needed before an item of `size` bytes at `offset`.
    fn padding(&self, offset: u64, letter: u8, size: u64) -> u64 {
        if size == 0 || letter == b'c' {
            return 0;
        }
        let size = size.min(self.align);
        size.wrapping_sub(offset & (size - 1)) & (size - 1)
    }

    unsafe fn control(&mut self, letter: u8) {
        let state = self.state;
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe {
            match letter {
                b' ' => {}
                b'>' => self.little_endian = false,
                b'<' => self.little_endian = true,
                b'!' => {
                    self.align = self.number(MAX_ALIGN);
                    if !self.align.is_power_of_two() {
                        ffi::luaL_error(state, c"alignment %d is not a power of 2".as_ptr(), self.align as c_int);
                    }
                }
                _ => {
                    let text = ffi::lua_pushfstring(state, c"invalid format option '%c'".as_ptr(), c_int::from(letter));
                    ffi::luaL_argerror(state, 1, text);
                }
            }
        }
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn size(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        let mut format = Format::new(state);
        let mut total = 0u64;
        while let Some((letter, size)) = format.next() {
            total += format.padding(total, letter, size);
            match letter {
                b's' => return ffi::luaL_argerror(state, 1, c"option 's' has no fixed size".as_ptr()),
                b'c' if size == 0 => return ffi::luaL_argerror(state, 1, c"option 'c0' has no fixed size".as_ptr()),
                _ if !letter.is_ascii_alphanumeric() => format.control(letter),
                _ => {}
            }
            total += size;
        }
        ffi::lua_pushnumber(state, total as f64);
    }
    1
}

/// Writes the low `size` bytes of `value`, zero-extended beyond 8 bytes. `size` must not exceed `MAX_INT_SIZE`.
///
/// # Safety
/// A Lua error may longjmp over the caller, so the caller must not hold values that need dropping.
#[inline]
unsafe fn write_integer(out: &mut LuaBuffer, value: u64, size: u64, little: bool) {
    let (mut bytes, size) = ([0; MAX_INT_SIZE as usize], size as usize);
    let encoded = if little {
        bytes[..8].copy_from_slice(&value.to_le_bytes());
        &bytes[..size]
    } else {
        let end = bytes.len();
        bytes[end - 8..].copy_from_slice(&value.to_be_bytes());
        &bytes[end - size..]
    };
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { out.push(encoded) };
}

/// Converts a double to `unsigned long` like C on x86-64, where a negative value is converted through a signed integer.
fn to_unsigned(n: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    if n < HALF || n.is_nan() { truncate(n) as u64 } else { (truncate(n - HALF) as u64) ^ (1 << 63) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn pack(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the arguments stay on the Lua stack. A nil is pushed after them, and no stack index beyond that nil is
    // read.
    unsafe {
        let mut format = Format::new(state);
        // Makes errors report a missing argument as "nil", as `lua_struct.c` does.
        ffi::lua_pushnil(state);
        let mut out = LuaBuffer::new(state);
        let mut last = 1;
        let mut argument = || {
            last += 1;
            last
        };
        while let Some((letter, size)) = format.next() {
            let (padding, little) = (format.padding(out.len as u64, letter, size), format.little_endian);
            if padding > 0 {
                write_integer(&mut out, 0, padding, little);
            }
            match letter {
                b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                    write_integer(&mut out, to_unsigned(number(state, argument())), size, little);
                }
                b'x' => out.push(&[0]),
                b'f' => write_integer(&mut out, (number(state, argument()) as f32).to_bits().into(), size, little),
                b'd' => write_integer(&mut out, number(state, argument()).to_bits(), size, little),
                b'c' | b's' => {
                    let at = argument();
                    let text = string(state, at);
                    let wanted = if size == 0 { text.len() } else { size as usize };
                    if wanted > text.len() {
                        return ffi::luaL_argerror(state, at + 1, c"string too short".as_ptr());
                    }
                    out.push(&text[..wanted]);
                    if letter == b's' {
                        out.push(&[0]);
                    }
                }
                _ => format.control(letter),
            }
            if out.len > MAX_OUTPUT_LEN {
                return raise_error(state, b"the result is too long");
            }
        }
        out.finish();
    }
    1
}

/// Reads an integer of any size, using only the low 8 bytes of a larger one. The sign bit's position wraps modulo 64,
/// like the shift count in the C implementation.
fn read_integer(bytes: &[u8], little: bool, signed: bool) -> f64 {
    let value = read_u64(bytes, little);
    if !signed {
        return value as f64;
    }
    let mask = u64::MAX.wrapping_shl((bytes.len() as u32 * 8).wrapping_sub(1));
    (if value & mask != 0 { value | mask } else { value }) as i64 as f64
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn unpack(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the arguments stay on the stack, and space is reserved for each result plus one value.
    unsafe {
        let mut format = Format::new(state);
        let data = string(state, 2);
        ffi::lua_settop(state, ARGUMENTS);
        let from = if ffi::lua_type(state, 3) == ffi::LUA_TNIL { 1 } else { truncate(number(state, 3)) as u64 };
        let Some(mut at) = from.checked_sub(1) else {
            return ffi::luaL_argerror(state, 3, c"offset must be 1 or greater".as_ptr());
        };
        let field = |at: u64, size: u64| data.get(usize::try_from(at).ok()?..)?.get(..usize::try_from(size).ok()?);
        let too_short = || ffi::luaL_argerror(state, 2, c"data string too short".as_ptr());
        while let Some((letter, mut size)) = format.next() {
            at = at.wrapping_add(format.padding(at, letter, size));
            let Some(bytes) = field(at, size) else { return too_short() };
            if ffi::lua_checkstack(state, 2) == 0 {
                return raise_error(state, b"stack overflow (too many results)");
            }
            match letter {
                b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                    ffi::lua_pushnumber(state, read_integer(bytes, format.little_endian, letter.is_ascii_lowercase()));
                }
                b'x' => {}
                b'f' => {
                    ffi::lua_pushnumber(state, f64::from(f32::from_bits(read_u64(bytes, format.little_endian) as u32)))
                }
                b'd' => ffi::lua_pushnumber(state, f64::from_bits(read_u64(bytes, format.little_endian))),
                b'c' => {
                    if size == 0 {
                        size = to_unsigned(pop_length(state));
                    }
                    let Some(text) = field(at, size) else { return too_short() };
                    format.steps.spend_or_raise(text.len());
                    push_string(state, text);
                }
                b's' => {
                    let rest = &data[at as usize..];
                    let end = memchr::memchr(0, rest);
                    format.steps.spend_or_raise(end.unwrap_or(rest.len()));
                    let Some(end) = end else { return raise_error(state, b"unfinished string in data") };
                    push_string(state, &rest[..end]);
                    size = end as u64 + 1;
                }
                _ => format.control(letter),
            }
            at += size;
        }
        ffi::lua_pushnumber(state, at.wrapping_add(1) as i64 as f64);
        ffi::lua_gettop(state) - ARGUMENTS
    }
}

fn read_u64(bytes: &[u8], little: bool) -> u64 {
    let join = |sum: u64, byte: &u8| (sum << 8) | u64::from(*byte);
    if little { bytes.iter().rev().fold(0, join) } else { bytes.iter().fold(0, join) }
}

/// Pops and returns the previous result, which gives the length for a `c0` option.
///
/// # Safety
/// Must only be called by `unpack`. A Lua error may longjmp over the caller, so the caller must not hold values that
/// need dropping.
unsafe fn pop_length(state: *mut ffi::lua_State) -> f64 {
    // SAFETY: only a value that `unpack` has already decoded is popped from the Lua stack, never an argument.
    unsafe {
        if ffi::lua_gettop(state) == ARGUMENTS || ffi::lua_isnumber(state, -1) == 0 {
            raise_error(state, b"format 'c0' needs a previous size");
        }
        let length = ffi::lua_tonumber(state, -1);
        ffi::lua_settop(state, -2);
        length
    }
}

#[cfg(test)]
mod tests;
