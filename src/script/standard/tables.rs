//! Interruptible `table.concat`, `insert`, `remove` and `maxn` (Lua 5.1 Reference Manual, section 5.5).
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. Tables are accessed without metamethods, and positions
//! are reduced to 32 bits, as in Lua.
//!
//! Counterpart in C Redis: Lua's `table` library.

use std::os::raw::c_int;

use mlua::ffi;

use super::CFunctionEntry;
use crate::guards::check_writable;
use crate::libs::format_g;
use crate::raw::{LuaBuffer, StepBudget, bytes_at, raise_formatted, string, type_name};

pub const FUNCTIONS: &[CFunctionEntry] = &[("concat", concat), ("insert", insert), ("remove", remove), ("maxn", maxn)];

/// Index of the upvalue whose keys are the read-only tables.
const READ_ONLY: c_int = ffi::lua_upvalueindex(3);
const STEPS_PER_ELEMENT: usize = 4;
/// Elements that are moved between two charges to the step budget.
const MOVES_PER_CHARGE: i64 = 1024;

/// Returns the length of the first argument, which must be a table.
///
/// # Safety
/// Must only be called from a function created by `closure`. A Lua error may longjmp over the caller, so the caller
/// must not hold values that need dropping.
pub unsafe fn list_len(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_objlen(state, 1) as c_int
    }
}

/// Fills the place `gap` of the first argument from its neighbour, and repeats that until the gap has reached `goal`.
///
/// # Safety
/// Same requirements as `list_len`. The first argument must be a table.
#[inline]
unsafe fn move_gap(state: *mut ffi::lua_State, mut gap: c_int, goal: c_int) {
    let direction = if goal > gap { 1 } else { -1 };
    while gap != goal {
        let moves = i64::from(gap.abs_diff(goal)).min(MOVES_PER_CHARGE);
        // SAFETY: each element is pushed and then popped.
        unsafe {
            StepBudget::of(state).spend_or_raise(moves as usize * STEPS_PER_ELEMENT);
            for _ in 0..moves {
                ffi::lua_rawgeti_(state, 1, gap + direction);
                ffi::lua_rawseti_(state, 1, gap);
                gap += direction;
            }
        }
    }
}

/// # Safety
/// Must only be called by Lua, like all functions in `FUNCTIONS`.
unsafe extern "C-unwind" fn insert(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the new element is the last argument, so it is on top of the stack.
    unsafe {
        let len = list_len(state);
        // A read-only table is an empty proxy.
        if len == 0 && ffi::lua_getmetatable(state, 1) != 0 {
            ffi::lua_pop(state, 1);
            check_writable(state, READ_ONLY);
        }
        let end = len.wrapping_add(1);
        let position = match ffi::lua_gettop(state) {
            2 => end,
            3 => ffi::luaL_checkinteger(state, 2) as c_int,
            _ => raise_formatted(state, format_args!("wrong number of arguments to 'insert'")),
        };
        move_gap(state, end.max(position), position);
        ffi::lua_rawseti_(state, 1, position);
    }
    0
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn remove(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the removed element stays on top of the stack as the result.
    unsafe {
        let len = list_len(state);
        let position = ffi::luaL_optinteger(state, 2, i64::from(len)) as c_int;
        if !(1..=len).contains(&position) {
            return 0;
        }
        ffi::lua_rawgeti_(state, 1, position);
        move_gap(state, position, len);
        ffi::lua_pushnil(state);
        ffi::lua_rawseti_(state, 1, len);
    }
    1
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn concat(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the separator stays on the stack, and each element does until it is appended.
    unsafe {
        let separator: &[u8] = if ffi::lua_type(state, 2) <= ffi::LUA_TNIL { &[] } else { string(state, 2) };
        let len = list_len(state);
        let first = ffi::luaL_optinteger(state, 3, 1) as c_int;
        let last = ffi::luaL_optinteger(state, 4, i64::from(len)) as c_int;
        let mut out = LuaBuffer::new(state);
        for index in first..=last {
            out.steps.spend_or_raise(STEPS_PER_ELEMENT);
            if index > first && !separator.is_empty() {
                out.push(separator);
            }
            match ffi::lua_rawgeti(state, 1, i64::from(index)) {
                ffi::LUA_TSTRING => out.push(bytes_at(state, -1)),
                // Lua's own conversion would allocate a string for each number.
                ffi::LUA_TNUMBER => out.push(format_g(ffi::lua_tonumber(state, -1), 14, &mut [0; 32])),
                kind => {
                    let name = type_name(state, kind);
                    raise_formatted(
                        state,
                        format_args!("invalid value ({name}) at index {index} in table for 'concat'"),
                    )
                }
            }
            ffi::lua_pop(state, 1);
        }
        out.push_copy();
    }
    1
}

/// # Safety
/// Must only be called by Lua.
unsafe extern "C-unwind" fn maxn(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: during iteration, one key and one value are on top of the stack.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let steps = StepBudget::of(state);
        let mut largest = 0.0;
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, 1) != 0 {
            let key = if ffi::lua_type(state, -2) == ffi::LUA_TNUMBER { ffi::lua_tonumber(state, -2) } else { 0.0 };
            if key > largest {
                largest = key;
            }
            ffi::lua_pop(state, 1);
            steps.spend_or_raise(STEPS_PER_ELEMENT);
        }
        ffi::lua_pushnumber(state, largest);
    }
    1
}
