//! `math.random` and `math.randomseed`.
//!
//! Uses the `lrand48` generator, so that a seed produces the same sequence as in Redis 7.0.15.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. A call with invalid arguments also advances the
//! generator.
//!
//! Counterpart in C Redis: `redis_math_random`, `redis_math_randomseed`, `rand.c`.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::{Lua, Table, Value, ffi};

use crate::raw::{new_userdata, number, raise_error, register_functions};

const MAX: u32 = i32::MAX as u32;

/// The 48-bit state of the linear congruential generator.
#[derive(Clone, Copy)]
struct Generator(u64);

impl Generator {
    fn new(seed: u32) -> Generator {
        Generator(u64::from(seed) << 16 | 0x330e)
    }

    /// # Safety
    /// Must only be called from a running function registered by `open`.
    unsafe fn of(state: *mut ffi::lua_State) -> *mut Generator {
        // SAFETY: `open` stored the generator in this upvalue.
        unsafe { ffi::lua_touserdata(state, ffi::lua_upvalueindex(3)).cast() }
    }

    /// Returns the next number in the range `[0, 1)`.
    fn next(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
        f64::from((self.0 >> 17) as u32 % MAX) / f64::from(MAX)
    }
}

/// Installs `random` and `randomseed` in the `math` library of this Lua state.
pub fn open(lua: &Lua, seed: u32) -> mlua::Result<()> {
    let math: Table = lua.globals().raw_get("math")?;
    let generator = Value::UserData(new_userdata(lua, Generator::new(seed))?);
    // SAFETY: `random` and `randomseed` expect a `Generator` userdata as their third upvalue, and get one here.
    unsafe { register_functions(lua, &math, &[("random", random), ("randomseed", randomseed)], &generator) }
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn random(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua is the caller, and this function holds only numbers, which need no dropping.
    unsafe {
        let fraction = (*Generator::of(state)).next();
        let result = match ffi::lua_gettop(state) {
            0 => fraction,
            last @ (1 | 2) => {
                let low = if last == 2 { number(state, 1).trunc() } else { 1.0 };
                let high = number(state, last).trunc();
                if low > high {
                    return ffi::luaL_argerror(state, last, c"interval is empty".as_ptr());
                }
                (fraction * (high - low + 1.0)).floor() + low
            }
            _ => return raise_error(state, b"wrong number of arguments"),
        };
        ffi::lua_pushnumber(state, result);
    }
    1
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn randomseed(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe { *Generator::of(state) = Generator::new(number(state, 1) as i64 as u32) };
    0
}
