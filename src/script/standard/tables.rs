//! `table.concat`, `insert`, `remove`, `maxn` and `sort`.
//!
//! *Duty:* the same results in the same order of comparisons, so that what compares equal ends up where it does in Lua
//! 5.1.5. *Does not know:* when to look up. *Invariants:* as of the module: nothing that must be dropped is alive where
//! Lua can raise an error.
//! *Counterpart in C Redis:* `deps/lua/src/ltablib.c`.

use std::os::raw::c_int;

use mlua::ffi;

use super::CFunctionEntry;
use crate::script::raw::{BYTES_PER_STEP, LuaBuffer, StepBudget, bytes_at, string};

pub const FUNCTIONS: &[CFunctionEntry] =
    &[("concat", concat), ("insert", insert), ("remove", remove), ("maxn", maxn), ("sort", sort)];

/// The first argument, which must be a table, and its length.
///
/// # Safety
/// For functions that Lua calls; errors jump over them.
unsafe fn length(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: as the caller promises.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_objlen(state, 1) as c_int
    }
}

/// # Safety
/// For Lua alone to call, as all functions of `ROWS`.
unsafe extern "C-unwind" fn concat(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: what is joined stays on the stack while its bytes are used.
    unsafe {
        let separator = if ffi::lua_type(state, 2) <= ffi::LUA_TNIL { &[] } else { string(state, 2) };
        let len = length(state);
        let first = ffi::luaL_optinteger(state, 3, 1) as c_int;
        let last = ffi::luaL_optinteger(state, 4, i64::from(len)) as c_int;
        let mut out = LuaBuffer::new(state);
        for index in first..=last {
            ffi::lua_rawgeti_(state, 1, index);
            let text = bytes_at(state, -1);
            if text.is_empty() && ffi::lua_isstring(state, -1) == 0 {
                let name = ffi::luaL_typename(state, -1);
                let text = c"invalid value (%s) at index %d in table for 'concat'";
                return ffi::luaL_error(state, text.as_ptr(), name, index);
            }
            out.push(text);
            ffi::lua_settop(state, -2);
            if index < last {
                out.push(separator);
            }
            out.steps.spend_or_raise(2);
        }
        out.finish();
    }
    1
}

/// # Safety
/// For Lua alone to call.
unsafe extern "C-unwind" fn insert(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: one value at a time is on the stack beside the arguments.
    unsafe {
        let steps = StepBudget::of(state);
        let mut end = length(state).wrapping_add(1);
        let pos = match ffi::lua_gettop(state) {
            2 => end,
            3 => {
                let pos = ffi::luaL_checkinteger(state, 2) as c_int;
                end = end.max(pos);
                for index in (pos..end).rev() {
                    ffi::lua_rawgeti_(state, 1, index);
                    ffi::lua_rawseti_(state, 1, index + 1);
                    steps.spend_or_raise(2);
                }
                pos
            }
            _ => return ffi::luaL_error(state, c"wrong number of arguments to 'insert'".as_ptr()),
        };
        ffi::lua_rawseti_(state, 1, pos);
    }
    0
}

/// # Safety
/// For Lua alone to call.
unsafe extern "C-unwind" fn remove(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: two values at a time are on the stack beside the arguments.
    unsafe {
        let steps = StepBudget::of(state);
        let end = length(state);
        let pos = ffi::luaL_optinteger(state, 2, i64::from(end)) as c_int;
        if !(1..=end).contains(&pos) {
            return 0;
        }
        ffi::lua_rawgeti_(state, 1, pos);
        for index in pos..end {
            ffi::lua_rawgeti_(state, 1, index + 1);
            ffi::lua_rawseti_(state, 1, index);
            steps.spend_or_raise(2);
        }
        ffi::lua_pushnil(state);
        ffi::lua_rawseti_(state, 1, end);
    }
    1
}

/// # Safety
/// For Lua alone to call.
unsafe extern "C-unwind" fn maxn(state: *mut ffi::lua_State) -> c_int {
    let mut max_key = 0f64;
    // SAFETY: a key, and for a moment its value, are on the stack beside the arguments.
    unsafe {
        let steps = StepBudget::of(state);
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, 1) != 0 {
            ffi::lua_settop(state, -2);
            if ffi::lua_type(state, -1) == ffi::LUA_TNUMBER {
                let key = ffi::lua_tonumber(state, -1);
                max_key = if key > max_key { key } else { max_key };
            }
            steps.spend_or_raise(2);
        }
        ffi::lua_pushnumber(state, max_key);
    }
    1
}

/// # Safety
/// For Lua alone to call.
unsafe extern "C-unwind" fn sort(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: there is room for what each level of the sorting needs.
    unsafe {
        let len = length(state);
        ffi::luaL_checkstack(state, 40, c"".as_ptr());
        if ffi::lua_type(state, 2) > ffi::LUA_TNIL {
            ffi::luaL_checktype(state, 2, ffi::LUA_TFUNCTION);
        }
        ffi::lua_settop(state, 2);
        ffi::lua_rawgeti_(state, 1, 1);
        let sorts_strings = ffi::lua_type(state, -1) == ffi::LUA_TSTRING;
        ffi::lua_settop(state, 2);
        let by_function = ffi::lua_type(state, 2) == ffi::LUA_TFUNCTION;
        Sort { state, steps: StepBudget::of(state), by_function, sorts_strings }.quicksort(1, len);
    }
    0
}

/// A table that is being sorted: the first value on the stack. The second is what compares, or nil.
#[derive(Clone, Copy)]
struct Sort {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    by_function: bool,
    /// Then a comparison takes as long as they are.
    sorts_strings: bool,
}

/// All functions are for callers that errors of Lua may jump over.
impl Sort {
    unsafe fn push(self, index: c_int) {
        // SAFETY: `sort` has made room.
        unsafe { ffi::lua_rawgeti_(self.state, 1, index) };
    }

    /// Takes two values from the stack, the upper one for `upper`.
    unsafe fn store(self, upper: c_int, lower: c_int) {
        // SAFETY: both are there.
        unsafe {
            ffi::lua_rawseti_(self.state, 1, upper);
            ffi::lua_rawseti_(self.state, 1, lower);
        }
    }

    /// Whether the value at `a` on the stack, counted from its top, comes before that at `b`.
    unsafe fn is_before(self, a: c_int, b: c_int) -> bool {
        let state = self.state;
        // SAFETY: both are there, and room for three more.
        unsafe {
            if !self.by_function {
                let compared = if self.sorts_strings { ffi::lua_objlen(state, a) } else { 0 };
                self.steps.spend_or_raise(2 + compared / BYTES_PER_STEP);
                return ffi::lua_lessthan(state, a, b) != 0;
            }
            self.steps.spend_or_raise(2);
            ffi::lua_pushvalue(state, 2);
            ffi::lua_pushvalue(state, a - 1);
            ffi::lua_pushvalue(state, b - 2);
            ffi::lua_call(state, 2, 1);
            let before = ffi::lua_toboolean(state, -1) != 0;
            ffi::lua_settop(state, -2);
            before
        }
    }

    /// Exchanges two elements if that at `high` comes before that at `low`.
    unsafe fn sort_pair(self, low: c_int, high: c_int) -> bool {
        // SAFETY: two values come onto the stack and go again.
        unsafe {
            self.push(low);
            self.push(high);
            let swapped = self.is_before(-1, -2);
            if swapped {
                self.store(low, high);
            } else {
                ffi::lua_settop(self.state, -3);
            }
            swapped
        }
    }

    /// Quicksort, with the middle one of the first, the last and the middle element to divide by.
    unsafe fn quicksort(self, mut low: c_int, mut high: c_int) {
        // SAFETY: each step leaves the stack as high as it was.
        unsafe {
            while low < high {
                self.sort_pair(low, high);
                if high - low == 1 {
                    return;
                }
                let middle = low + (high - low) / 2;
                if !self.sort_pair(low, middle) {
                    self.sort_pair(middle, high);
                }
                if high - low == 2 {
                    return;
                }
                let pivot = self.partition(low, middle, high);
                // The smaller part first, so that few calls are ever under way.
                if pivot - low < high - pivot {
                    self.quicksort(low, pivot - 1);
                    low = pivot + 1;
                } else {
                    self.quicksort(pivot + 1, high);
                    high = pivot - 1;
                }
            }
        }
    }

    /// Brings what comes before the middle element to the front. Where that element is then.
    unsafe fn partition(self, low: c_int, middle: c_int, high: c_int) -> c_int {
        let state = self.state;
        // SAFETY: the middle element stays on the stack, and above it come one or two others.
        unsafe {
            self.push(middle);
            ffi::lua_pushvalue(state, -1);
            self.push(high - 1);
            self.store(middle, high - 1);
            let (mut up, mut down) = (low, high - 1);
            loop {
                up += 1;
                self.push(up);
                while self.is_before(-1, -2) {
                    self.check_in_range(up <= high);
                    ffi::lua_settop(state, -2);
                    up += 1;
                    self.push(up);
                }
                down -= 1;
                self.push(down);
                while self.is_before(-3, -1) {
                    self.check_in_range(down >= low);
                    ffi::lua_settop(state, -2);
                    down -= 1;
                    self.push(down);
                }
                if down < up {
                    break;
                }
                self.store(up, down);
            }
            ffi::lua_settop(state, -4);
            self.push(high - 1);
            self.push(up);
            self.store(high - 1, up);
            up
        }
    }

    /// Only a function that contradicts itself leads out of the range.
    unsafe fn check_in_range(self, in_range: bool) {
        if !in_range {
            // SAFETY: a text of C without arguments.
            unsafe { ffi::luaL_error(self.state, c"invalid order function for sorting".as_ptr()) };
        }
    }
}
