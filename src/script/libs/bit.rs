//! The `bit` library: 32-bit bitwise operations.
//!
//! Provides tobit, tohex, bnot, band, bor, bxor, lshift, rshift, arshift, rol, ror and bswap. A number is reduced to
//! its low 32 bits by adding 1.5 × 2^52 and reading the mantissa. Fractions are therefore rounded to even, and results
//! for numbers beyond 2^51 follow from double arithmetic. Results are signed.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply.
//!
//! Counterpart in C Redis: `deps/lua/src/lua_bit.c` (BitOp 1.0.2).

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use crate::raw::{CFunctionEntry, number, push_string, register_functions};

const MAGIC: f64 = 6_755_399_441_055_744.0;

/// Defines a Lua C function that returns the result of `$apply(state, $operation)`.
macro_rules! function {
    ($apply:ident, $operation:expr) => {{
        unsafe extern "C-unwind" fn function(state: *mut ffi::lua_State) -> c_int {
            // SAFETY: only Lua calls this function, and it holds only numbers, which need no dropping.
            unsafe { ffi::lua_pushnumber(state, f64::from($apply(state, $operation) as i32)) };
            1
        }
        function
    }};
}

pub fn open(lua: &Lua) -> mlua::Result<Table> {
    let entries: [CFunctionEntry; 12] = [
        ("tobit", function!(map, |b| b)),
        ("bnot", function!(map, |b| !b)),
        ("band", function!(fold, |a, b| a & b)),
        ("bor", function!(fold, |a, b| a | b)),
        ("bxor", function!(fold, |a, b| a ^ b)),
        ("lshift", function!(shift, |b, n| b << n)),
        ("rshift", function!(shift, |b, n| b >> n)),
        ("arshift", function!(shift, |b, n| (b as i32 >> n) as u32)),
        ("rol", function!(shift, u32::rotate_left)),
        ("ror", function!(shift, u32::rotate_right)),
        ("bswap", function!(map, u32::swap_bytes)),
        ("tohex", tohex),
    ];
    let table = lua.create_table()?;
    // SAFETY: these functions never read their third upvalue, so nil is a valid value for it.
    unsafe { register_functions(lua, &table, &entries, &Value::Nil)? };
    Ok(table)
}

/// # Safety
/// This function and those below must only be called from a function registered by `open`. A Lua error may longjmp over
/// the caller, so the caller must not hold values that need dropping.
#[inline]
unsafe fn bits(state: *mut ffi::lua_State, at: c_int) -> u32 {
    // SAFETY: guaranteed by this function's safety contract.
    (unsafe { number(state, at) } + MAGIC).to_bits() as u32
}

unsafe fn map(state: *mut ffi::lua_State, change: impl Fn(u32) -> u32) -> u32 {
    // SAFETY: the caller meets the requirements of `bits`.
    change(unsafe { bits(state, 1) })
}

/// Combines the first argument with the others, from last to second. The order determines which invalid argument is
/// reported.
unsafe fn fold(state: *mut ffi::lua_State, join: impl Fn(u32, u32) -> u32) -> u32 {
    // SAFETY: the caller meets the requirements of `bits`.
    unsafe {
        let mut result = bits(state, 1);
        for at in (2..=ffi::lua_gettop(state)).rev() {
            result = join(result, bits(state, at));
        }
        result
    }
}

unsafe fn shift(state: *mut ffi::lua_State, by: impl Fn(u32, u32) -> u32) -> u32 {
    // SAFETY: the caller meets the requirements of `bits`.
    unsafe { by(bits(state, 1), bits(state, 2) & 31) }
}

/// Implements `bit.tohex`: returns the last `count` hex digits of a number, in uppercase if `count` is negative.
unsafe extern "C-unwind" fn tohex(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only Lua calls this function, and `digits` needs no dropping.
    unsafe {
        let value = bits(state, 1);
        let count = if ffi::lua_gettop(state) < 2 { 8 } else { bits(state, 2) as i32 };
        let alphabet = if count < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
        let digits: [u8; 8] = std::array::from_fn(|at| alphabet[(value >> (28 - 4 * at)) as usize & 15]);
        push_string(state, &digits[8 - count.unsigned_abs().min(8) as usize..]);
    }
    1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn eval(code: &str) -> String {
        let lua = Lua::new();
        crate::raw::init(&lua, lua.load("").into_function().unwrap()).unwrap();
        lua.globals().set("bit", open(&lua).unwrap()).unwrap();
        let all = "local function join(...) local r = {...} for i = 1, select('#', ...) do r[i] = tostring(r[i]) end \
                   return table.concat(r, ' ') end ";
        lua.load(format!("{all} return join({code})")).set_name("@user_script").eval().unwrap()
    }

    fn error(code: &str) -> String {
        eval(&format!("select(2, pcall(function() return {code} end))"))
    }

    #[test]
    fn bit_tobit_reduces_numbers_to_32_bits() {
        let code = "bit.tobit(2^31), bit.tobit(2^32+5), bit.tobit(1.5), bit.tobit(2.5), bit.tobit(-1), \
                    bit.tobit('12'), bit.tobit('0x10'), bit.tobit(2^53), bit.tobit(1e300), bit.tobit(-2^31-1)";
        assert_eq!(eval(code), "-2147483648 5 2 2 -1 12 16 0 -2013235812 2147483647");
        let code = "bit.tobit(0/0), bit.tobit(1/0), bit.tobit(-1/0), bit.tobit(2^51+1), bit.tobit(-2^52-1)";
        assert_eq!(eval(code), "0 0 0 0 -4");
    }

    #[test]
    fn bit_operations_return_signed_32_bit_results() {
        let code = "bit.bnot(0), bit.band(7,3,1), bit.bor(1,2,4), bit.bxor(1,3,5), bit.lshift(1,31), \
                    bit.lshift(1,32), bit.rshift(-1,1), bit.rshift(-1,0), bit.arshift(-8,1), bit.rol(1,33), \
                    bit.ror(1,1), bit.bswap(0x12345678), bit.lshift(1,-1)";
        let expected = "-1 1 7 7 -2147483648 1 2147483647 -1 -4 2 -2147483648 2018915346 -2147483648";
        assert_eq!(eval(code), expected);
        assert_eq!(eval("bit.ror(0x12345678,8), bit.rol(0x12345678,8), bit.band(5)"), "2014458966 878082066 5");
    }

    #[test]
    fn bit_tohex_honors_width_and_case() {
        let code = "bit.tohex(1), bit.tohex(-1), bit.tohex(-1,4), bit.tohex(-1,-4), bit.tohex(255,100), \
                    bit.tohex(0xabcdef,-8), bit.tohex(1,-2147483648), bit.tohex(255,2.5), bit.tohex(255,0)";
        assert_eq!(eval(code), "00000001 ffffffff ffff FFFF 000000ff 00ABCDEF 00000001 ff ");
    }

    #[test]
    fn bit_reports_bad_arguments_in_the_same_order_as_c() {
        let number = |at, to, got| format!("user_script:1: bad argument #{at} to '{to}' (number expected, got {got})");
        assert_eq!(error("bit.band()"), number(1, "band", "no value"));
        assert_eq!(error("bit.band({},{})"), number(1, "band", "table"));
        assert_eq!(error("bit.band(1,{},nil)"), number(3, "band", "nil"));
        assert_eq!(error("bit.tohex(1,nil)"), number(2, "tohex", "nil"));
        assert_eq!(error("bit.tohex(1,'x')"), number(2, "tohex", "string"));
        assert_eq!(error("bit.lshift(1)"), number(2, "lshift", "no value"));
        assert_eq!(error("bit.bnot(true)"), number(1, "bnot", "boolean"));
    }
}
