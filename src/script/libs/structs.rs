//! The `struct` library: converts between Lua values and binary records.
//!
//! `Format` reads a format string as a sequence of `Field`s, which `pack`, `unpack` and `size` then interpret. Each
//! option is interpreted before the next is read, so the leftmost fault decides the error.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply.
//!
//! Counterpart in C Redis: the Lua library `struct`, whose results and error messages this module matches.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use super::MAX_OUTPUT_LEN;
use crate::raise::truncate;
use crate::raw::{
    BYTES_PER_STEP, CFunctionEntry, LuaBuffer, StepBudget, number, push_string, raise_argument_error, raise_formatted,
    register_functions, string,
};

/// The largest number that may follow an option.
const MAX_COUNT: usize = i32::MAX as usize;
const MAX_INTEGER_WIDTH: usize = 32;
/// Enough for any padding, and for the high bytes of any integer.
const ZEROS: [u8; MAX_INTEGER_WIDTH] = [0; MAX_INTEGER_WIDTH];

pub fn open(lua: &Lua) -> mlua::Result<Table> {
    let entries: [CFunctionEntry; 3] = [("pack", pack), ("unpack", unpack), ("size", size)];
    let table = lua.create_table()?;
    // SAFETY: these functions never read their third upvalue, so nil is a valid value for it.
    unsafe { register_functions(lua, &table, &entries, &Value::Nil)? };
    Ok(table)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Number {
    Signed,
    Unsigned,
    Single,
    Double,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Number(Number),
    /// `x`
    Filler,
    /// `cN`
    FixedString,
    /// `c0`
    CountedString,
    /// `s`
    TerminatedString,
    /// A space, or an option that only affects later fields.
    Nothing,
    /// The faults are fields too, because `unpack` reports a position beyond the data in preference to them.
    BadAlignment(usize),
    Unknown(u8),
}

/// One option of a format.
#[derive(Clone, Copy)]
struct Field {
    kind: Kind,
    /// The length in bytes, or 0 if it depends on the data.
    len: usize,
}

/// The unread part of a format, and the modes that the earlier options have set.
struct Format<'a> {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    rest: &'a [u8],
    is_big_endian: bool,
    max_alignment: usize,
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Format<'_> {
    /// Starts to read the first argument of a function registered by `open`.
    unsafe fn new(state: *mut ffi::lua_State) -> Self {
        // SAFETY: the argument stays on the stack during the call.
        let (steps, rest) = unsafe { (StepBudget::of(state), string(state, 1)) };
        Format { state, steps, rest, is_big_endian: false, max_alignment: 1 }
    }

    #[inline(always)]
    unsafe fn next_field(&mut self) -> Option<Field> {
        let (&option, rest) = self.rest.split_first()?;
        self.rest = rest;
        let integer = Kind::Number(if option.is_ascii_lowercase() { Number::Signed } else { Number::Unsigned });
        // SAFETY: the caller holds nothing that needs dropping.
        let (kind, len) = unsafe {
            self.steps.spend_or_raise(4);
            match option {
                0 => return None,
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.width(4) {
                    width @ ..=MAX_INTEGER_WIDTH => (integer, width),
                    width => raise_formatted(
                        self.state,
                        format_args!("integral size {width} is larger than limit of {MAX_INTEGER_WIDTH}"),
                    ),
                },
                b'f' => (Kind::Number(Number::Single), 4),
                b'd' => (Kind::Number(Number::Double), 8),
                b'x' => (Kind::Filler, 1),
                b'c' => match self.width(1) {
                    0 => (Kind::CountedString, 0),
                    len => (Kind::FixedString, len),
                },
                b's' => (Kind::TerminatedString, 0),
                b'<' | b'>' => {
                    self.is_big_endian = option == b'>';
                    (Kind::Nothing, 0)
                }
                b'!' => match self.count().unwrap_or(8) {
                    alignment @ ..=MAX_COUNT if alignment.is_power_of_two() => {
                        self.max_alignment = alignment;
                        (Kind::Nothing, 0)
                    }
                    other => (Kind::BadAlignment(other), 0),
                },
                b' ' => (Kind::Nothing, 0),
                _ => (Kind::Unknown(option), 0),
            }
        };
        Some(Field { kind, len })
    }

    /// Reads the decimal number after an option, if there is one. Stops as soon as it exceeds `MAX_COUNT`.
    #[inline]
    unsafe fn count(&mut self) -> Option<usize> {
        let mut count = None;
        while let ([digit @ b'0'..=b'9', rest @ ..], so_far @ ..=MAX_COUNT) = (self.rest, count.unwrap_or(0usize)) {
            count = Some(so_far * 10 + usize::from(digit - b'0'));
            self.rest = rest;
            // SAFETY: the caller holds nothing that needs dropping.
            unsafe { self.steps.spend_or_raise(1) };
        }
        count
    }

    /// Reads the width of a field.
    #[inline]
    unsafe fn width(&mut self, default: usize) -> usize {
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            let width = self.count().unwrap_or(default);
            if width > MAX_COUNT { self.overflow() } else { width }
        }
    }

    unsafe fn overflow(&self) -> ! {
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe { raise_formatted(self.state, format_args!("integral size overflow")) }
    }

    /// Returns the number of bytes to skip if `field` would start at `offset`.
    fn padding(&self, field: Field, offset: usize) -> usize {
        let alignment = field.len.min(self.max_alignment);
        if alignment <= 1 || !matches!(field.kind, Kind::Number(_)) {
            return 0;
        }
        // Redis applies this mask also to a width such as 3, where the result is not a multiple of the width.
        let mask = alignment - 1;
        (alignment - (offset & mask)) & mask
    }

    /// Raises an error if `kind` is a fault in the format.
    unsafe fn check(&self, kind: Kind) {
        // SAFETY: the caller holds nothing that needs dropping, and Lua copies the message.
        unsafe {
            match kind {
                Kind::BadAlignment(n) if n > MAX_COUNT => self.overflow(),
                Kind::BadAlignment(n) => raise_formatted(self.state, format_args!("alignment {n} is not a power of 2")),
                Kind::Unknown(option) => {
                    // The option may be any byte, so this message is not always a `str`.
                    let template = c"invalid format option '%c'".as_ptr();
                    ffi::luaL_argerror(self.state, 1, ffi::lua_pushfstring(self.state, template, c_int::from(option)));
                }
                _ => {}
            }
        }
    }
}

/// Truncates a number to 64 bits. Numbers out of range give the same bits as in Redis on x86-64.
fn integer_bits(value: f64) -> u64 {
    const TWO_TO_63: f64 = (1u64 << 63) as f64;
    if value >= TWO_TO_63 { truncate(value - TWO_TO_63) as u64 ^ 1 << 63 } else { truncate(value) as u64 }
}

impl Number {
    fn bits_of(self, value: f64) -> u64 {
        match self {
            Number::Signed | Number::Unsigned => integer_bits(value),
            Number::Single => u64::from((value as f32).to_bits()),
            Number::Double => value.to_bits(),
        }
    }

    /// Returns the number that a field holds. Of a wider integer, only the low eight bytes count.
    fn read(self, bytes: &[u8], is_big_endian: bool) -> f64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
        match self {
            Number::Signed => {
                // As in Redis, the position of the sign bit wraps around for an integer of more than eight bytes.
                let sign_and_above = u64::MAX << ((8 * bytes.len() + 63) % 64);
                (if bits & sign_and_above == 0 { bits } else { bits | sign_and_above }) as i64 as f64
            }
            Number::Unsigned => bits as f64,
            Number::Single => f64::from(f32::from_bits(bits as u32)),
            Number::Double => f64::from_bits(bits),
        }
    }
}

/// Appends `bits` as a field of `width` bytes.
///
/// # Safety
/// A Lua error may longjmp over the caller, so the caller must not hold values that need dropping.
#[inline]
unsafe fn write_bits(out: &mut LuaBuffer, bits: u64, width: usize, is_big_endian: bool) {
    let low_len = width.min(8);
    let (big, little) = (bits.to_be_bytes(), bits.to_le_bytes());
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        if is_big_endian && width > low_len {
            out.push(&ZEROS[low_len..width]);
        }
        out.push(if is_big_endian { &big[8 - low_len..] } else { &little[..low_len] });
        if !is_big_endian && width > low_len {
            out.push(&ZEROS[low_len..width]);
        }
    }
}

/// # Safety
/// Must only be called by Lua, like all functions registered by `open`.
unsafe extern "C-unwind" fn pack(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: nothing here needs dropping, and the arguments stay on the stack.
    unsafe {
        let mut format = Format::new(state);
        let (mut last_used, given) = (1, ffi::lua_gettop(state));
        let mut next_argument = |expected: &str| {
            last_used += 1;
            if last_used > given {
                raise_argument_error(state, last_used, format_args!("{expected} expected, got nil"));
            }
            last_used
        };
        let check_len = |len: usize| {
            if len > MAX_OUTPUT_LEN {
                raise_formatted(state, format_args!("the result is too long"));
            }
        };
        let mut out = LuaBuffer::new(state);
        while let Some(field) = format.next_field() {
            match field.kind {
                Kind::Number(kind) => {
                    let bits = kind.bits_of(number(state, next_argument("number")));
                    if let padding @ 1.. = format.padding(field, out.len) {
                        out.push(&ZEROS[..padding]);
                    }
                    write_bits(&mut out, bits, field.len, format.is_big_endian);
                }
                Kind::FixedString | Kind::CountedString | Kind::TerminatedString => {
                    let at = next_argument("string");
                    let text = string(state, at);
                    if text.len() < field.len {
                        // Redis names the argument after the one at fault.
                        raise_argument_error(state, at + 1, format_args!("string too short"));
                    }
                    let text = if field.kind == Kind::FixedString { &text[..field.len] } else { text };
                    check_len(out.len + text.len());
                    out.push(text);
                    if field.kind == Kind::TerminatedString {
                        out.push(&[0]);
                    }
                }
                Kind::Filler => out.push(&[0]),
                other => format.check(other),
            }
            check_len(out.len);
        }
        out.push_copy();
    }
    1
}

/// The data of `unpack`, and the offset of its first unread byte. The offset may start beyond the data.
struct Input<'a> {
    state: *mut ffi::lua_State,
    data: &'a [u8],
    offset: usize,
}

impl<'a> Input<'a> {
    /// # Safety
    /// A Lua error may longjmp over the caller, so the caller must not hold values that need dropping.
    #[inline]
    unsafe fn take(&mut self, len: usize) -> &'a [u8] {
        let Some(bytes) = self.data.get(self.offset..).and_then(|rest| rest.get(..len)) else {
            // SAFETY: guaranteed by this function's safety contract.
            unsafe { raise_argument_error(self.state, 2, format_args!("data string too short")) }
        };
        self.offset += len;
        bytes
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn unpack(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: nothing here needs dropping, and the arguments stay on the stack. After each result, a slot remains free
    // for the timeout check or the position.
    unsafe {
        let mut format = Format::new(state);
        let data = string(state, 2);
        let position = if ffi::lua_type(state, 3) <= ffi::LUA_TNIL { 1 } else { truncate(number(state, 3)) };
        // A negative position becomes an offset beyond any data.
        let Some(offset) = (position as usize).checked_sub(1) else {
            raise_argument_error(state, 3, format_args!("offset must be 1 or greater"))
        };
        let mut input = Input { state, data, offset };
        let mut results = 0;
        while let Some(field) = format.next_field() {
            let padding = format.padding(field, input.offset);
            let bytes = &input.take(padding + field.len)[padding..];
            if results + 2 > ffi::LUA_MINSTACK {
                ffi::luaL_checkstack_(state, 2, c"too many results".as_ptr());
            }
            let text = match field.kind {
                Kind::Number(kind) => {
                    ffi::lua_pushnumber(state, kind.read(bytes, format.is_big_endian));
                    results += 1;
                    continue;
                }
                Kind::FixedString => bytes,
                Kind::CountedString => {
                    if results == 0 || ffi::lua_isnumber(state, -1) == 0 {
                        raise_formatted(state, format_args!("format 'c0' needs a previous size"));
                    }
                    let len = integer_bits(number(state, -1)) as usize;
                    ffi::lua_pop(state, 1);
                    results -= 1;
                    input.take(len)
                }
                Kind::TerminatedString => {
                    let Some(len) = format.steps.search(&data[input.offset..], |chunk| memchr::memchr(0, chunk)) else {
                        raise_formatted(state, format_args!("unfinished string in data"))
                    };
                    &input.take(len + 1)[..len]
                }
                other => {
                    format.check(other);
                    continue;
                }
            };
            format.steps.spend_or_raise(text.len() / BYTES_PER_STEP);
            push_string(state, text);
            results += 1;
        }
        ffi::lua_pushinteger(state, (input.offset + 1) as i64);
        results + 1
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn size(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: nothing here needs dropping.
    unsafe {
        let mut format = Format::new(state);
        let variable =
            |option: &str| raise_argument_error(state, 1, format_args!("option '{option}' has no fixed size"));
        let mut total = 0;
        while let Some(field) = format.next_field() {
            match field.kind {
                Kind::TerminatedString => variable("s"),
                Kind::CountedString => variable("c0"),
                Kind::Unknown(option) if option.is_ascii_alphanumeric() => {}
                other => format.check(other),
            }
            total += format.padding(field, total) + field.len;
        }
        ffi::lua_pushnumber(state, total as f64);
    }
    1
}

#[cfg(test)]
mod tests;
