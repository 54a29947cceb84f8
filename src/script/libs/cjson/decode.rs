//! `cjson.decode`: builds a Lua value from JSON text.
//!
//! The parser descends recursively and chooses by the next byte. Only after a syntax error does it work out what kind
//! of item it has met.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. A table gets the layout that it would have if it had
//! started empty and received its entries in the order of the text, because scripts see the layout through `pairs`.
//!
//! Counterpart in C Redis: `cjson.decode`.

use std::mem::MaybeUninit;
use std::os::raw::c_int;

use mlua::ffi;

use super::unescape::{self, Batch, Stop, WORD_LEN};
use super::{ARRAY_METATABLE, Settings, begin_conversion};
use crate::libs::number::leading_number;
use crate::raw::{LuaBuffer, StepBudget, push_string, raise_formatted, string};

/// Bounds the recursion, whatever depth the settings allow.
const MAX_DEPTH: i32 = 3900;
/// Lua stack slots that one table needs: itself, a key, a value, and room for a buffer or to raise an error.
const SLOTS_PER_TABLE: c_int = 6;
/// The first elements of an array wait on the Lua stack, so that its table is allocated once instead of doubling from
/// size 1. Deeper arrays leave the stack to the nesting.
const MAX_WAITING: c_int = 16;
const MAX_WAITING_DEPTH: i32 = 8;
const STEPS_PER_VALUE: usize = 16;
/// The Lua stack index of the array metatable, if arrays are marked.
const METATABLE_SLOT: c_int = 2;

/// # Safety
/// Must only be called by Lua, as a function registered by `open`.
pub unsafe extern "C-unwind" fn decode(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the text stays on the stack, and a `Parser` needs no dropping.
    unsafe {
        let (settings, steps) = (begin_conversion(state), StepBudget::of(state));
        let text = string(state, 1);
        if let [0, _, ..] | [_, 0, ..] = text {
            raise_formatted(state, format_args!("JSON parser does not support UTF-16 or UTF-32"));
        }
        // As in Redis, the text ends at a NUL.
        let len = steps.search(text, |chunk| memchr::memchr(0, chunk)).unwrap_or(text.len());
        if settings.mark_arrays {
            ffi::lua_getfield_(state, ffi::LUA_REGISTRYINDEX, ARRAY_METATABLE.as_ptr());
        }
        let mut parser = Parser { state, steps, settings, len, rest: &text[..len] };
        parser.value(0);
        if parser.peek().is_some() {
            parser.unexpected("the end");
        }
    }
    1
}

/// The name that an error message gives to an item that does not fit.
type Found = &'static str;

struct Parser<'a> {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    settings: Settings,
    /// The length of the whole text.
    len: usize,
    /// The unread text. After an error, it starts at the position to report.
    rest: &'a [u8],
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

fn starts_with_inf_or_nan(text: &[u8]) -> bool {
    text.get(..3).is_some_and(|word| word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan"))
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Parser<'_> {
    /// Skips whitespace and returns the next byte.
    #[inline(always)]
    unsafe fn peek(&mut self) -> Option<u8> {
        match *self.rest {
            [byte, ..] if byte > b' ' => Some(byte),
            [b' ', byte, ..] if byte > b' ' => {
                self.advance(1);
                Some(byte)
            }
            // SAFETY: the caller holds nothing that needs dropping.
            _ => unsafe { self.peek_after_whitespace() },
        }
    }

    #[inline(never)]
    unsafe fn peek_after_whitespace(&mut self) -> Option<u8> {
        // SAFETY: the caller holds nothing that needs dropping.
        let end = unsafe { self.steps.search(self.rest, |chunk| chunk.iter().position(|byte| !is_whitespace(*byte))) };
        self.advance(end.unwrap_or(self.rest.len()));
        self.rest.first().copied()
    }

    #[inline(always)]
    fn advance(&mut self, len: usize) {
        self.rest = &self.rest[len..];
    }

    /// Consumes `mark` if it is the next item.
    #[inline(always)]
    unsafe fn accept(&mut self, mark: u8) -> bool {
        // SAFETY: the caller holds nothing that needs dropping.
        let is_next = unsafe { self.peek() } == Some(mark);
        if is_next {
            self.advance(1);
        }
        is_next
    }

    /// Reads a value that is inside `depth` tables, and pushes it.
    #[inline]
    unsafe fn value(&mut self, depth: i32) {
        // SAFETY: the enclosing table has reserved the stack slots.
        unsafe {
            self.steps.spend_or_raise(STEPS_PER_VALUE);
            match self.peek() {
                Some(b'{') => self.object(depth + 1),
                Some(b'[') => self.array(depth + 1),
                _ => self.scalar().unwrap_or_else(|found| self.fail("value", found)),
            }
        }
    }

    /// Consumes an opening bracket, and reserves `slots` on the Lua stack.
    unsafe fn enter(&mut self, depth: i32, slots: c_int) {
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            if depth > self.settings.decode_max_depth.min(MAX_DEPTH) || ffi::lua_checkstack(self.state, slots) == 0 {
                let at = self.position();
                raise_formatted(
                    self.state,
                    format_args!("Found too many nested data structures ({depth}) at character {at}"),
                );
            }
        }
        self.advance(1);
    }

    /// Consumes what follows an entry of a table. Returns true for a comma, and false for the bracket `close`.
    #[inline(always)]
    unsafe fn has_more(&mut self, close: u8, wanted: &str) -> bool {
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe {
            let next = self.peek();
            if next != Some(b',') && next != Some(close) {
                self.unexpected(wanted);
            }
            self.advance(1);
            next == Some(b',')
        }
    }

    unsafe fn object(&mut self, depth: i32) {
        const KEY: &str = "object key string";
        // SAFETY: `enter` reserves the slots, and `lua_rawset` pops the key and the value.
        unsafe {
            self.enter(depth, SLOTS_PER_TABLE);
            ffi::lua_createtable(self.state, 0, 0);
            let mut has_more = !self.accept(b'}');
            while has_more {
                if self.peek() != Some(b'"') {
                    self.unexpected(KEY);
                }
                self.string().unwrap_or_else(|found| self.fail(KEY, found));
                if !self.accept(b':') {
                    self.unexpected("colon");
                }
                self.value(depth);
                ffi::lua_rawset(self.state, -3);
                has_more = self.has_more(b'}', "comma or object end");
            }
        }
    }

    unsafe fn array(&mut self, depth: i32) {
        const SEPARATOR: &str = "comma or array end";
        let state = self.state;
        let max_waiting = if depth <= MAX_WAITING_DEPTH { MAX_WAITING } else { 0 };
        // SAFETY: `enter` reserves the slots, and `lua_rawseti` pops each element. A text of at most 4 GiB has fewer
        // than 2^31 elements.
        unsafe {
            self.enter(depth, SLOTS_PER_TABLE + max_waiting);
            let mut has_more = !self.accept(b']');
            let mut len = 0;
            while has_more && len < max_waiting {
                self.value(depth);
                len += 1;
                has_more = self.has_more(b']', SEPARATOR);
            }
            // A table that grows by appending has a power of two as its size.
            ffi::lua_createtable(state, if len == 0 { 0 } else { (len as u32).next_power_of_two() as c_int }, 0);
            ffi::lua_insert(state, -len - 1);
            for index in (1..=len).rev() {
                ffi::lua_rawseti_(state, -index - 1, index);
            }
            while has_more {
                self.value(depth);
                len += 1;
                ffi::lua_rawseti_(state, -2, len);
                has_more = self.has_more(b']', SEPARATOR);
            }
            if self.settings.mark_arrays {
                ffi::lua_pushvalue(state, METATABLE_SLOT);
                ffi::lua_setmetatable(state, -2);
            }
        }
    }

    /// Reads and pushes the string, number, boolean or null that starts at the next byte.
    #[inline]
    unsafe fn scalar(&mut self) -> Result<(), Found> {
        let is_lenient = self.settings.lenient_numbers;
        // SAFETY: the enclosing table has reserved the stack slots.
        unsafe {
            match self.rest {
                [b'"', ..] => return self.string(),
                [b'-' | b'0'..=b'9', ..] => return self.number(),
                [b't', b'r', b'u', b'e', rest @ ..] => {
                    ffi::lua_pushboolean(self.state, 1);
                    self.rest = rest;
                }
                [b'f', b'a', b'l', b's', b'e', rest @ ..] => {
                    ffi::lua_pushboolean(self.state, 0);
                    self.rest = rest;
                }
                [b'n', b'u', b'l', b'l', rest @ ..] => {
                    ffi::lua_pushlightuserdata(self.state, std::ptr::null_mut());
                    self.rest = rest;
                }
                text if is_lenient && (text.starts_with(b"+") || starts_with_inf_or_nan(text)) => return self.number(),
                [b'{', ..] => return Err("T_OBJ_BEGIN"),
                [b'}', ..] => return Err("T_OBJ_END"),
                [b'[', ..] => return Err("T_ARR_BEGIN"),
                [b']', ..] => return Err("T_ARR_END"),
                [b':', ..] => return Err("T_COLON"),
                [b',', ..] => return Err("T_COMMA"),
                [] => return Err("T_END"),
                _ => return Err("invalid token"),
            }
        }
        Ok(())
    }

    unsafe fn number(&mut self) -> Result<(), Found> {
        const INVALID: Found = "invalid number";
        if !self.settings.lenient_numbers {
            let digits = self.rest.trim_prefix(b"-");
            if matches!(digits, [b'0', b'x' | b'X' | b'0'..=b'9', ..]) || starts_with_inf_or_nan(digits) {
                return Err(INVALID);
            }
        }
        let (value, len) = leading_number(self.rest).ok_or(INVALID)?;
        self.advance(len);
        // SAFETY: the enclosing table has reserved the stack slots.
        unsafe {
            self.steps.spend_or_raise(len);
            ffi::lua_pushnumber(self.state, value);
        }
        Ok(())
    }

    /// Reads and pushes the string whose opening quote is the next byte.
    unsafe fn string(&mut self) -> Result<(), Found> {
        self.advance(1);
        let text = self.rest;
        // Most strings end within two words, where a call of `memchr2` does not pay off.
        let in_word = |at: usize| Some(at + unescape::find_special(*text.get(at..)?.first_chunk()?)?);
        // SAFETY: the enclosing table has reserved the stack slots.
        unsafe {
            let special = in_word(0)
                .or_else(|| in_word(WORD_LEN))
                .or_else(|| self.steps.search(text, |chunk| memchr::memchr2(b'"', b'\\', chunk)));
            match special {
                Some(end) if text[end] == b'"' => {
                    push_string(self.state, &text[..end]);
                    self.advance(end + 1);
                    Ok(())
                }
                _ => self.string_with_escapes(),
            }
        }
    }

    /// Not inlined, so that the batch is not a part of each recursive call's frame.
    #[inline(never)]
    unsafe fn string_with_escapes(&mut self) -> Result<(), Found> {
        let mut batch: Batch = [MaybeUninit::uninit(); size_of::<Batch>()];
        // SAFETY: the enclosing table has reserved the stack slots. The string takes the place of the buffer's slot.
        unsafe {
            let mut earlier = LuaBuffer::new(self.state);
            loop {
                let (bytes, rest, stop) = unescape::expand(self.rest, &mut batch);
                self.rest = rest;
                self.steps.spend_or_raise(bytes.len());
                match stop {
                    Stop::BatchFull => earlier.push(bytes),
                    Stop::Quote if earlier.len == 0 => break push_string(self.state, bytes),
                    Stop::Quote => {
                        earlier.push(bytes);
                        break earlier.push_copy();
                    }
                    Stop::EndOfText => return Err("unexpected end of string"),
                    Stop::BadEscape => return Err("invalid escape code"),
                    Stop::BadUnicodeEscape => return Err("invalid unicode escape code"),
                }
            }
            ffi::lua_replace(self.state, -2);
        }
        self.advance(1);
        Ok(())
    }

    /// Returns the 1-based position of the next byte.
    fn position(&self) -> usize {
        self.len - self.rest.len() + 1
    }

    /// Raises the error for the item at the next byte, which is not the `wanted` one.
    #[cold]
    unsafe fn unexpected(&mut self, wanted: &str) -> ! {
        let item = self.rest;
        // SAFETY: the enclosing table has reserved the stack slots.
        unsafe {
            self.scalar().unwrap_or_else(|found| self.fail(wanted, found));
            self.rest = item;
            let found = match ffi::lua_type(self.state, -1) {
                ffi::LUA_TSTRING => "T_STRING",
                ffi::LUA_TNUMBER => "T_NUMBER",
                ffi::LUA_TBOOLEAN => "T_BOOLEAN",
                _ => "T_NULL",
            };
            self.fail(wanted, found)
        }
    }

    #[cold]
    unsafe fn fail(&self, wanted: &str, found: Found) -> ! {
        let at = self.position();
        // SAFETY: the caller holds nothing that needs dropping.
        unsafe { raise_formatted(self.state, format_args!("Expected {wanted} but found {found} at character {at}")) }
    }
}
