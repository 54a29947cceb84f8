//! `cjson.decode`: parses JSON into Lua values.
//!
//! The parser is as lenient as lua-cjson: `0x10`, `010`, `inf` and `nan` are numbers while `decode_invalid_numbers` is
//! on, and a NUL byte ends the input. Values are built directly on the Lua stack.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply.
//!
//! Counterpart in C Redis: `json_decode`, `json_next_token` of `lua_cjson.c`.

use std::os::raw::c_int;

use mlua::ffi;

use super::super::number::leading_number;
use super::{ARRAY_METATABLE, Settings};
use crate::raw::{LuaBuffer, raise_error, string};

/// Hard nesting limit, regardless of the settings. Each level uses two Lua stack slots and some native stack.
const MAX_DEPTH: i64 = 3900;

#[derive(Clone, Copy, PartialEq)]
enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    /// A string without escapes, borrowed from the input.
    Plain(&'a [u8]),
    /// A string that contained escapes. Its unescaped bytes are in `Reader::scratch`.
    Unescaped,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

impl Token<'_> {
    fn name(self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Plain(_) | Token::Unescaped => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Error(what) => what,
        }
    }
}

/// # Safety
/// Must only be called by Lua, as a closure bound to its settings.
pub unsafe extern "C-unwind" fn decode(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the third upvalue is a `Settings` userdata. The input string stays on the stack while it is parsed.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            return ffi::luaL_argerror(state, 1, c"expected 1 argument".as_ptr());
        }
        let input = string(state, 1);
        if input.len() >= 2 && (input[0] == 0 || input[1] == 0) {
            return raise_error(state, b"JSON parser does not support UTF-16 or UTF-32");
        }
        let settings = *ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast::<Settings>();
        let mut reader = Reader { state, settings, input, at: 0, token_start: 0, scratch: LuaBuffer::new(state) };
        let first = reader.next();
        reader.value(first, 0);
        match reader.next() {
            Token::End => 1,
            other => reader.raise_unexpected("the end", other),
        }
    }
}

struct Reader<'a> {
    state: *mut ffi::lua_State,
    settings: Settings,
    input: &'a [u8],
    at: usize,
    /// Input offset at which the last token starts or, if that token is invalid, the offset of the error.
    token_start: usize,
    /// Unescaped bytes of the last string that contained escapes.
    scratch: LuaBuffer,
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl<'a> Reader<'a> {
    unsafe fn raise_unexpected(&self, expected: &str, found: Token<'_>) -> c_int {
        let mut buf = [0; 128];
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe { raise_error(self.state, format_unexpected(&mut buf, expected, found.name(), self.token_start + 1)) }
    }

    /// Parses the value that starts with `token` and pushes it.
    unsafe fn value(&mut self, token: Token<'a>, depth: i64) {
        let state = self.state;
        // SAFETY: one Lua stack slot is free: a C function starts with spare slots, and more are reserved for each
        // nested table.
        unsafe {
            match token {
                Token::Plain(_) | Token::Unescaped => self.push_string(token),
                Token::Number(number) => ffi::lua_pushnumber(state, number),
                Token::Boolean(on) => ffi::lua_pushboolean(state, c_int::from(on)),
                Token::Null => ffi::lua_pushlightuserdata(state, std::ptr::null_mut()),
                Token::ObjectBegin | Token::ArrayBegin => {
                    let depth = depth + 1;
                    if depth > self.settings.decode_depth.min(MAX_DEPTH) || ffi::lua_checkstack(state, 4) == 0 {
                        let (depth, at) = (depth as c_int, self.at as c_int);
                        let text = c"Found too many nested data structures (%d) at character %d";
                        ffi::luaL_error(state, text.as_ptr(), depth, at);
                    }
                    ffi::lua_createtable(state, 0, 0);
                    if token == Token::ObjectBegin { self.object(depth) } else { self.array(depth) }
                }
                other => _ = self.raise_unexpected("value", other),
            }
        }
    }

    unsafe fn push_string(&mut self, token: Token<'a>) {
        // SAFETY: one stack slot is free, and Lua copies the bytes.
        unsafe {
            match token {
                Token::Plain(text) => _ = ffi::lua_pushlstring(self.state, text.as_ptr().cast(), text.len()),
                _ => self.scratch.push_copy(),
            }
        }
    }

    /// Parses an object's members into the table on top of the stack.
    unsafe fn object(&mut self, depth: i64) {
        // SAFETY: the table is directly below the key and value, which `lua_rawset` pops.
        unsafe {
            let mut token = self.next();
            if token == Token::ObjectEnd {
                return;
            }
            loop {
                match token {
                    Token::Plain(_) | Token::Unescaped => self.push_string(token),
                    other => _ = self.raise_unexpected("object key string", other),
                }
                match self.next() {
                    Token::Colon => {}
                    other => _ = self.raise_unexpected("colon", other),
                }
                let first = self.next();
                self.value(first, depth);
                ffi::lua_rawset(self.state, -3);
                match self.next() {
                    Token::ObjectEnd => return,
                    Token::Comma => token = self.next(),
                    other => _ = self.raise_unexpected("comma or object end", other),
                }
            }
        }
    }

    /// Parses an array's elements into the table on top of the stack.
    unsafe fn array(&mut self, depth: i64) {
        // SAFETY: the table is directly below its metatable or a value, which `lua_setmetatable` and `lua_rawseti` pop.
        unsafe {
            if self.settings.marks_arrays {
                ffi::lua_getfield(self.state, ffi::LUA_REGISTRYINDEX, ARRAY_METATABLE.as_ptr());
                ffi::lua_setmetatable(self.state, -2);
            }
            let mut token = self.next();
            if token == Token::ArrayEnd {
                return;
            }
            for index in 1.. {
                self.value(token, depth);
                ffi::lua_rawseti(self.state, -2, index);
                match self.next() {
                    Token::ArrayEnd => return,
                    Token::Comma => token = self.next(),
                    other => _ = self.raise_unexpected("comma or array end", other),
                }
            }
        }
    }

    /// Returns the byte `ahead` positions after the cursor, or 0 past the end of the input.
    #[inline]
    fn peek(&self, ahead: usize) -> u8 {
        self.input.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn error(&mut self, what: &'static str) -> Token<'a> {
        self.token_start = self.at;
        Token::Error(what)
    }

    unsafe fn next(&mut self) -> Token<'a> {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe { self.scratch.steps.spend_or_raise(4 + (self.at - self.token_start) / 4) };
        self.token_start = self.at;
        let simple = match self.peek(0) {
            0 => return Token::End,
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            b'"' => return unsafe { self.string() },
            b'-' | b'0'..=b'9' => {
                if !self.settings.decode_invalid && self.is_invalid_number() {
                    return self.error("invalid number");
                }
                return self.number();
            }
            b'+' | b'i' | b'I' | b'N' | b'n' | b't' | b'f' => return self.word(),
            _ => return self.error("invalid token"),
        };
        self.at += 1;
        simple
    }

    fn word(&mut self) -> Token<'a> {
        let words = [("true", Token::Boolean(true)), ("false", Token::Boolean(false)), ("null", Token::Null)];
        for (word, token) in words {
            if self.input[self.at..].starts_with(word.as_bytes()) {
                self.at += word.len();
                return token;
            }
        }
        if self.settings.decode_invalid && self.is_invalid_number() {
            return self.number();
        }
        self.error("invalid token")
    }

    /// Returns true if the input continues with a number that `strtod` accepts but JSON does not.
    fn is_invalid_number(&self) -> bool {
        if self.peek(0) == b'+' {
            return true;
        }
        let rest = &self.input[self.at + usize::from(self.peek(0) == b'-')..];
        let second = rest.get(1).copied().unwrap_or(0);
        match rest.first() {
            Some(b'0') => second | 0x20 == b'x' || second.is_ascii_digit(),
            Some(byte) if *byte <= b'9' => false,
            _ => rest.get(..3).is_some_and(|w| w.eq_ignore_ascii_case(b"inf") || w.eq_ignore_ascii_case(b"nan")),
        }
    }

    fn number(&mut self) -> Token<'a> {
        match leading_number(&self.input[self.at..]) {
            Some((number, len)) => {
                self.at += len;
                Token::Number(number)
            }
            None => self.error("invalid number"),
        }
    }

    unsafe fn string(&mut self) -> Token<'a> {
        self.at += 1;
        let mut escaped = false;
        loop {
            let rest = &self.input[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            self.at += plain;
            let end = self.peek(0);
            if end == b'"' && !escaped {
                self.at += 1;
                return Token::Plain(&rest[..plain]);
            }
            if !escaped {
                self.scratch.len = 0;
                escaped = true;
            }
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            unsafe { self.scratch.push(&rest[..plain]) };
            match end {
                b'"' => {
                    self.at += 1;
                    return Token::Unescaped;
                }
                b'\\' => {
                    let mut utf8 = [0; 4];
                    match self.escape(&mut utf8) {
                        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
                        Ok(len) => unsafe { self.scratch.push(&utf8[..len]) },
                        Err(what) => return self.error(what),
                    }
                }
                _ => return self.error("unexpected end of string"),
            }
        }
    }

    /// Decodes the escape sequence at the cursor into `utf8` and returns the decoded length.
    fn escape(&mut self, utf8: &mut [u8; 4]) -> Result<usize, &'static str> {
        utf8[0] = match self.peek(1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 8,
            b't' => 9,
            b'n' => 10,
            b'f' => 12,
            b'r' => 13,
            b'u' => return self.unicode(utf8).ok_or("invalid unicode escape code"),
            _ => return Err("invalid escape code"),
        };
        self.at += 2;
        Ok(1)
    }

    fn hex4(&self, ahead: usize) -> Option<u32> {
        let digits = self.input.get(self.at + ahead..self.at + ahead + 4)?;
        digits.iter().try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
    }

    /// Decodes a `\uXXXX` escape or a surrogate pair into `utf8` and returns the decoded length.
    fn unicode(&mut self, utf8: &mut [u8; 4]) -> Option<usize> {
        let mut code = self.hex4(2)?;
        let mut len = 6;
        if code & 0xF800 == 0xD800 {
            if code & 0x400 != 0 || self.peek(6) != b'\\' || self.peek(7) != b'u' {
                return None;
            }
            let low = self.hex4(8).filter(|low| low & 0xFC00 == 0xDC00)?;
            code = (((code & 0x3FF) << 10) | (low & 0x3FF)) + 0x10000;
            len = 12;
        }
        self.at += len;
        Some(char::from_u32(code)?.encode_utf8(utf8).len())
    }
}

fn format_unexpected<'r>(buf: &'r mut [u8; 128], expected: &str, found: &str, at: usize) -> &'r [u8] {
    use std::io::Write;
    let mut rest = &mut buf[..];
    // Cannot fail: the buffer fits the longest message with any offset.
    let _ = write!(rest, "Expected {expected} but found {found} at character {at}");
    let left = rest.len();
    &buf[..128 - left]
}
