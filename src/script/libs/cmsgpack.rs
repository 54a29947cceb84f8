//! The `cmsgpack` library: MessagePack encoding and decoding of Lua values.
//!
//! Provides pack, unpack, unpack_one and unpack_limit. Tables nested more than 16 levels deep are packed as nil.
//! Unpacking depth is limited only by the Lua stack. As in lua-cmsgpack, the bin and ext types are rejected.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. A declared length is never trusted beyond the available
//! input.
//!
//! Counterpart in C Redis: the Lua library `cmsgpack` (0.4.0), whose results and error messages this module matches.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use super::MAX_OUTPUT_LEN;
use crate::expansion::ValueBudget;
use crate::raw::{
    CFunctionEntry, LuaBuffer, StepBudget, bytes_at, push_string, raise_error, raise_formatted, register_functions,
    string,
};

const MAX_NESTING: usize = 16;

pub fn open(lua: &Lua) -> mlua::Result<Table> {
    let entries: [CFunctionEntry; 4] =
        [("pack", pack), ("unpack", unpack), ("unpack_one", unpack_one), ("unpack_limit", unpack_limit)];
    let table = lua.create_table()?;
    // SAFETY: these functions never read their third upvalue, so nil is a valid value for it.
    unsafe { register_functions(lua, &table, &entries, &Value::Nil)? };
    // Scripts can read these four values, so they are those of the library that Redis has.
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    table.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    table.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(table)
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn pack(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the arguments stay in place, and a copy of one argument at a time is on top of the stack.
    unsafe {
        let arg_count = ffi::lua_gettop(state);
        if arg_count == 0 {
            return ffi::luaL_argerror(state, 0, c"MessagePack pack needs input.".as_ptr());
        }
        if ffi::lua_checkstack(state, arg_count) == 0 {
            return ffi::luaL_argerror(state, 0, c"Too many arguments for MessagePack pack.".as_ptr());
        }
        let mut packer = Packer { state, values: ValueBudget::new(state), out: LuaBuffer::new(state) };
        for at in 1..=arg_count {
            ffi::lua_pushvalue(state, at);
            packer.value(0);
            ffi::lua_settop(state, -2);
        }
        packer.out.finish();
    }
    1
}

struct Packer {
    state: *mut ffi::lua_State,
    values: ValueBudget,
    out: LuaBuffer,
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Packer {
    /// Packs the value on top of the stack without popping it.
    unsafe fn value(&mut self, level: usize) {
        let state = self.state;
        // SAFETY: the Lua stack holds a value, and the method `table` reserves the stack space that it needs.
        unsafe {
            self.out.steps.spend_or_raise(8);
            if self.out.len > MAX_OUTPUT_LEN {
                raise_error(state, b"MessagePack output is too long");
            }
            if !self.values.take() {
                raise_error(state, b"MessagePack input repeats the same tables too often");
            }
            match ffi::lua_type(state, -1) {
                ffi::LUA_TSTRING => {
                    let bytes = bytes_at(state, -1);
                    self.header(bytes.len(), (0xa0, 32), Some(0xd9), 0xda);
                    self.out.push(bytes);
                }
                ffi::LUA_TBOOLEAN => self.out.push(&[0xc2 + ffi::lua_toboolean(state, -1) as u8]),
                ffi::LUA_TNUMBER => self.number(ffi::lua_tonumber(state, -1)),
                ffi::LUA_TTABLE if level < MAX_NESTING => self.table(level),
                _ => self.out.push(&[0xc0]),
            }
        }
    }

    /// Writes a MessagePack type marker and length. `short` is a marker and a limit: a length below the limit shares
    /// one byte with that marker. Larger lengths follow the marker `one` (8-bit length), `two` (16-bit) or `two + 1`
    /// (32-bit).
    unsafe fn header(&mut self, len: usize, short: (u8, usize), one: Option<u8>, two: u8) {
        let [.., a, b, c, d] = (len as u64).to_be_bytes();
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe {
            match (len, one) {
                _ if len < short.1 => self.out.push(&[short.0 | d]),
                (0..=0xff, Some(mark)) => self.out.push(&[mark, d]),
                (0..=0xffff, _) => self.out.push(&[two, c, d]),
                _ => self.out.push(&[two + 1, a, b, c, d]),
            }
        }
    }

    unsafe fn number(&mut self, n: f64) {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe {
            if let Some(whole) = exact_integer(n) {
                return self.integer(whole);
            }
            let narrow = n as f32;
            if f64::from(narrow) == n {
                let [a, b, c, d] = narrow.to_be_bytes();
                self.out.push(&[0xca, a, b, c, d]);
            } else {
                self.out.push(&[0xcb]);
                self.out.push(&n.to_be_bytes());
            }
        }
    }

    unsafe fn integer(&mut self, n: i64) {
        let (mark, width) = match n {
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            -32..=0x7f => return unsafe { self.out.push(&[n as u8]) },
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..=-33 => (0xd0, 1),
            -0x8000..=-0x81 => (0xd1, 2),
            -0x8000_0000..=-0x8001 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe {
            self.out.push(&[mark]);
            self.out.push(&n.to_be_bytes()[8 - width..]);
        }
    }

    /// Packs a table as an array if its keys are exactly 1 to n, and as a map otherwise.
    unsafe fn table(&mut self, level: usize) {
        let state = self.state;
        let (mut count, mut max_index, mut is_array) = (0usize, 0i64, true);
        // SAFETY: during iteration, one key and one value are above the table.
        unsafe {
            ffi::luaL_checkstack_(state, 4, c"no room to pack a table".as_ptr());
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                count += 1;
                let is_number = is_array && ffi::lua_type(state, -2) == ffi::LUA_TNUMBER;
                match if is_number { exact_integer(ffi::lua_tonumber(state, -2)) } else { None } {
                    Some(index) if index > 0 => max_index = max_index.max(index),
                    _ => is_array = false,
                }
                ffi::lua_settop(state, -2);
                self.out.steps.spend_or_raise(2);
            }
            if is_array && max_index == count as i64 {
                self.header(count, (0x90, 16), None, 0xdc);
                for index in 1..=max_index {
                    ffi::lua_rawgeti_(state, -1, index as c_int);
                    self.value(level + 1);
                    ffi::lua_settop(state, -2);
                }
                return;
            }
            self.header(count, (0x80, 16), None, 0xde);
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                ffi::lua_pushvalue(state, -2);
                self.value(level + 1);
                ffi::lua_settop(state, -2);
                self.value(level + 1);
                ffi::lua_settop(state, -2);
            }
        }
    }
}

/// Returns `n` as an `i64` if it is an integer in range.
fn exact_integer(n: f64) -> Option<i64> {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    ((-LIMIT..LIMIT).contains(&n) && n as i64 as f64 == n).then_some(n as i64)
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn unpack(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping.
    unsafe { Unpacker::of_first_argument(state).values(u64::MAX) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn unpack_one(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping.
    unsafe {
        let offset = ffi::luaL_optinteger(state, 2, 0);
        Unpacker::of_first_argument(state).page(offset, 1)
    }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn unpack_limit(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: no local needs dropping.
    unsafe {
        match (ffi::luaL_checkinteger(state, 2), ffi::luaL_optinteger(state, 3, 0)) {
            // As in Redis, this call returns every value and no offset.
            (0, 0) => unpack(state),
            (limit, offset) => Unpacker::of_first_argument(state).page(offset, limit),
        }
    }
}

const TOO_MANY: &std::ffi::CStr = c"too many return values at once; use unpack_one or unpack_limit instead.";

struct Unpacker<'a> {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    bytes: &'a [u8],
    at: usize,
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl<'a> Unpacker<'a> {
    /// Starts at the beginning of the first argument. Removes the other arguments, which leaves more room for results.
    unsafe fn of_first_argument(state: *mut ffi::lua_State) -> Unpacker<'a> {
        // SAFETY: the string stays on the stack, and the caller was created by `register_functions`.
        unsafe {
            let bytes = string(state, 1);
            ffi::lua_settop(state, 1);
            Unpacker { state, steps: StepBudget::of(state), bytes, at: 0 }
        }
    }

    /// Pushes values until there are `limit` of them or the input ends. Returns their number.
    unsafe fn values(&mut self, limit: u64) -> c_int {
        let mut count = 0;
        while count < limit && self.at < self.bytes.len() {
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            unsafe { self.value() };
            count += 1;
        }
        count as c_int
    }

    /// Pushes the offset at which to continue, or -1 at the end of the input, followed by at most `limit` values from
    /// `offset`. Returns the number of results.
    unsafe fn page(&mut self, offset: i64, limit: i64) -> c_int {
        let (state, len) = (self.state, self.bytes.len());
        // As in Redis, the messages show 32 bits of each number, and the first one calls the length "limit".
        let (shown_offset, shown_len) = (offset as i32, len as i32);
        // SAFETY: a stack slot is reserved for the offset, which is then moved below the values.
        unsafe {
            let (Ok(offset), Ok(limit)) = (usize::try_from(offset), u64::try_from(limit)) else {
                raise_formatted(
                    state,
                    format_args!("Invalid request to unpack with offset of {shown_offset} and limit of {shown_len}."),
                )
            };
            if offset > len {
                raise_formatted(
                    state,
                    format_args!("Start offset {shown_offset} greater than input length {shown_len}."),
                );
            }
            self.at = offset;
            let results = self.values(limit) + 1;
            ffi::luaL_checkstack_(state, 1, c"no room for the next offset".as_ptr());
            ffi::lua_pushinteger(state, if self.at < len { self.at as i64 } else { -1 });
            ffi::lua_insert(state, -results);
            results
        }
    }

    unsafe fn take(&mut self, len: u64) -> &'a [u8] {
        let start = self.at;
        if len > (self.bytes.len() - start) as u64 {
            // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
            unsafe { raise_error(self.state, b"Missing bytes in input.") };
        }
        self.at += len as usize;
        &self.bytes[start..self.at]
    }

    /// Reads a big-endian unsigned integer of `width` bytes.
    unsafe fn unsigned(&mut self, width: u64) -> u64 {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe { self.take(width) }.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
    }

    /// Decodes the next value, including nested values, and pushes it.
    unsafe fn value(&mut self) {
        let state = self.state;
        // SAFETY: a stack slot is reserved before the value is pushed.
        unsafe {
            self.steps.spend_or_raise(8);
            let mark = self.take(1)[0];
            ffi::luaL_checkstack_(state, 1, TOO_MANY.as_ptr());
            match mark {
                0..=0x7f => ffi::lua_pushinteger(state, i64::from(mark)),
                0xe0..=0xff => ffi::lua_pushinteger(state, i64::from(mark as i8)),
                0x80..=0x8f => self.map(u64::from(mark & 15)),
                0x90..=0x9f => self.array(u64::from(mark & 15)),
                0xa0..=0xbf => self.string(u64::from(mark & 31)),
                0xc0 => ffi::lua_pushnil(state),
                0xc2 | 0xc3 => ffi::lua_pushboolean(state, c_int::from(mark == 0xc3)),
                0xca => ffi::lua_pushnumber(state, f64::from(f32::from_bits(self.unsigned(4) as u32))),
                0xcb => ffi::lua_pushnumber(state, f64::from_bits(self.unsigned(8))),
                0xcc..=0xcf => ffi::lua_pushnumber(state, self.unsigned(1 << (mark - 0xcc)) as f64),
                0xd0..=0xd3 => {
                    let width = 1u64 << (mark - 0xd0);
                    let shift = 64 - 8 * width;
                    ffi::lua_pushnumber(state, ((self.unsigned(width) << shift) as i64 >> shift) as f64);
                }
                0xd9..=0xdb => {
                    let len = self.unsigned(1 << (mark - 0xd9));
                    self.string(len);
                }
                0xdc | 0xdd => {
                    let len = self.unsigned(2 << (mark - 0xdc));
                    self.array(len);
                }
                0xde | 0xdf => {
                    let len = self.unsigned(2 << (mark - 0xde));
                    self.map(len);
                }
                _ => _ = raise_error(state, b"Bad data format in input."),
            }
        }
    }

    unsafe fn string(&mut self, len: u64) {
        // SAFETY: one stack slot is free, and Lua copies the bytes.
        unsafe {
            let bytes = self.take(len);
            push_string(self.state, bytes);
        }
    }

    unsafe fn array(&mut self, len: u64) {
        // SAFETY: a stack slot is reserved for each key.
        unsafe {
            self.table(len, |this, index| {
                // The slot stays free for the next key.
                if index == 0 {
                    ffi::luaL_checkstack_(this.state, 1, c"arrays are nested too deeply".as_ptr());
                }
                ffi::lua_pushinteger(this.state, index as i64 + 1);
            });
        }
    }

    unsafe fn map(&mut self, len: u64) {
        // SAFETY: the caller holds nothing that needs dropping if a Lua error is raised.
        unsafe { self.table(len, |this, _| this.value()) };
    }

    /// Pushes a table of `len` decoded values. `push_key` pushes the key of the entry with a 0-based index.
    ///
    /// The table is not allocated in advance: `len` is not trusted, and the capacity would change the result of `#` for
    /// an array that contains nil.
    unsafe fn table(&mut self, len: u64, push_key: impl Fn(&mut Self, u64)) {
        // SAFETY: one stack slot is free for the table, and each key and value is popped when it is stored.
        unsafe {
            ffi::lua_createtable(self.state, 0, 0);
            for index in 0..len {
                push_key(self, index);
                self.value();
                ffi::lua_rawset(self.state, -3);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raw::init;

    fn eval(code: &str) -> String {
        let lua = Lua::new();
        init(&lua, lua.create_function(|_, ()| Ok(())).unwrap()).unwrap();
        lua.globals().set("cmsgpack", open(&lua).unwrap()).unwrap();
        let help = "local function join(...) local r = {...} for i = 1, select('#', ...) do r[i] = tostring(r[i]) end \
                    return table.concat(r, ' ') end \
                    local function hex(s) return (s:gsub('.', function(c) return ('%02x'):format(c:byte()) end)) end \
                    local pack, unpack_, one, limit = cmsgpack.pack, cmsgpack.unpack, cmsgpack.unpack_one, \
                    cmsgpack.unpack_limit ";
        lua.load(format!("{help} return join({code})")).set_name("@user_script").eval().unwrap()
    }

    fn error(code: &str) -> String {
        eval(&format!("select(2, pcall(function() return {code} end))"))
    }

    #[test]
    fn cmsgpack_packs_numbers_in_the_smallest_format() {
        let code = "hex(pack(1,-1,127,128,255,256,65535,65536,4294967295,4294967296))";
        assert_eq!(eval(code), "01ff7fcc80ccffcd0100cdffffce00010000ceffffffffcf0000000100000000");
        let code = "hex(pack(-32,-33,-128,-129,-32768,-32769,-2147483648,-2147483649))";
        assert_eq!(eval(code), "e0d0dfd080d1ff7fd18000d2ffff7fffd280000000d3ffffffff7fffffff");
        let code = "hex(pack(1.5,0.1,1/0,-0.0,2^63,-2^63))";
        assert_eq!(eval(code), "ca3fc00000cb3fb999999999999aca7f80000000ca5f000000d38000000000000000");
    }

    #[test]
    fn cmsgpack_packs_tables_as_arrays_or_maps() {
        let code = "hex(pack(true,false,nil,{},{1,2},{a=1},{['1']=1},{[0]=1},{[1.5]=1}))";
        assert_eq!(eval(code), "c3c2c09092010281a1610181a131018100 01".replace(' ', "") + "81ca3fc0000001");
        let deep = "(function() local t = {} for i = 1, 20 do t = {t} end return hex(pack(t)) end)()";
        assert_eq!(eval(deep), "91".repeat(16) + "c0");
    }

    #[test]
    fn cmsgpack_values_round_trip() {
        let code = "unpack_(pack(1, 'two', 3.25, true, nil, ('x'):rep(300):sub(1, 3)))";
        assert_eq!(eval(code), "1 two 3.25 true nil xxx");
        let code = "(function() local t = unpack_(pack({a={1,{b='c'}}, [7]=8})) return t.a[2].b .. t[7] end)()";
        assert_eq!(eval(code), "c8");
        assert_eq!(eval("unpack_('\\211\\255\\255\\255\\255\\255\\255\\255\\254\\208\\128')"), "-2 -128");
    }

    #[test]
    fn cmsgpack_unpack_one_and_unpack_limit_return_the_next_offset() {
        assert_eq!(eval("one('\\1\\2\\3')"), "1 1");
        assert_eq!(eval("one('\\1\\2\\3', 2)"), "-1 3");
        assert_eq!(eval("one('\\1\\2\\3', 3)"), "-1");
        assert_eq!(eval("limit('\\1\\2\\3', 2)"), "2 1 2");
        assert_eq!(eval("limit('\\1\\2\\3', 0)"), "1 2 3");
        assert_eq!(eval("limit('\\1\\2\\3', 0, 1)"), "1");
        assert_eq!(eval("limit('\\1\\2\\3', 4294967297)"), "-1 1 2 3");
        assert_eq!(eval("one('\\1\\2\\3', 1.7)"), "2 2");
    }

    #[test]
    fn cmsgpack_unpacks_nil_elements_and_repeated_keys() {
        let code = "(function(t) return t[1], t[2], t[4], #t end)(unpack_('\\148\\1\\192\\192\\4'))";
        assert_eq!(eval(code), "1 nil 4 1");
        assert_eq!(eval("unpack_('\\130\\1\\2\\1\\3')[1]"), "3");
        assert_eq!(eval("one('\\1\\193', nil, 'surplus')"), "1 1");
    }

    #[test]
    fn cmsgpack_rejects_invalid_input() {
        let at = |text: &str| format!("user_script:1: {text}");
        assert_eq!(error("cmsgpack.pack()"), at("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
        assert_eq!(error("cmsgpack.unpack()"), at("bad argument #1 to 'unpack' (string expected, got no value)"));
        assert_eq!(error("unpack_('\\193')"), at("Bad data format in input."));
        assert_eq!(error("unpack_('\\199\\1\\1\\1')"), at("Bad data format in input."));
        assert_eq!(error("unpack_('\\221\\255\\255\\255\\255\\1')"), at("Missing bytes in input."));
        assert_eq!(error("unpack_('\\219\\255\\255\\255\\255\\1')"), at("Missing bytes in input."));
        assert_eq!(error("one('\\1\\2\\3', 4)"), at("Start offset 4 greater than input length 3."));
        assert_eq!(error("one('\\1', -1)"), at("Invalid request to unpack with offset of -1 and limit of 1."));
        assert_eq!(error("unpack_('\\129\\192\\1')"), "table index is nil");
        assert_eq!(error("unpack_('\\129\\202\\127\\192\\0\\0\\1')"), "table index is NaN");
        let array = at("stack overflow (arrays are nested too deeply)");
        assert_eq!(error("unpack_(('\\145'):rep(9000))"), array);
        assert_eq!(error("unpack_(('\\145'):rep(3000))"), at("Missing bytes in input."));
        let many = at(&format!("stack overflow ({})", TOO_MANY.to_str().unwrap()));
        assert_eq!(error("unpack_(('\\129'):rep(9000))"), many);
        assert_eq!(error("unpack_(('\\1'):rep(9000))"), many);
        assert_eq!(eval("select('#', unpack_(('\\161a'):rep(7990)))"), "7990");
        assert_eq!(eval("select('#', unpack_(('\\1'):rep(7900)))"), "7900");
        let too_many = at("bad argument #0 to 'pack' (Too many arguments for MessagePack pack.)");
        assert_eq!(error("cmsgpack.pack(unpack({}, 1, 4100))"), too_many);
    }
}
