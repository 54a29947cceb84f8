//! Interruptible `table.concat`, `insert`, `remove`, `maxn` and `sort`.
//!
//! Results and the order of comparisons match Lua 5.1.5, so equal elements end up in the same positions.
//!
//! Invariants: no value that needs dropping is alive where Lua can raise an error. A read-only proxy is always empty,
//! so `insert` is the only function here that could write to one.
//!
//! Counterpart in C Redis: `deps/lua/src/ltablib.c`.

use std::os::raw::c_int;

use mlua::ffi;

use super::CFunctionEntry;
use crate::guards::check_writable;
use crate::raw::{BYTES_PER_STEP, LuaBuffer, StepBudget, bytes_at, string};

pub const FUNCTIONS: &[CFunctionEntry] =
    &[("concat", concat), ("insert", insert), ("remove", remove), ("maxn", maxn), ("sort", sort)];

/// Index of the upvalue whose keys are the read-only tables.
const READ_ONLY: c_int = ffi::lua_upvalueindex(3);

/// Checks that the first argument is a table and returns its length.
///
/// # Safety
/// Must only be called from a Lua C function. A Lua error may longjmp over the caller, so the caller must not hold
/// values that need dropping.
unsafe fn length(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_objlen(state, 1) as c_int
    }
}

/// # Safety
/// Must only be called by Lua, like all functions in `FUNCTIONS`.
unsafe extern "C-unwind" fn concat(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the separator and each element stay on the stack while their bytes are in use.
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
/// Must only be called by Lua.
unsafe extern "C-unwind" fn insert(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: at most one value is pushed above the arguments.
    unsafe {
        let steps = StepBudget::of(state);
        let len = length(state);
        // Only an empty table with a metatable can be a read-only proxy, and these two tests cost less than the lookup.
        if len == 0 && ffi::lua_getmetatable(state, 1) != 0 {
            ffi::lua_settop(state, -2);
            check_writable(state, READ_ONLY);
        }
        let mut end = len.wrapping_add(1);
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
/// Must only be called by Lua.
unsafe extern "C-unwind" fn remove(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: at most two values are pushed above the arguments.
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
/// Must only be called by Lua.
unsafe extern "C-unwind" fn maxn(state: *mut ffi::lua_State) -> c_int {
    let mut max_key = 0f64;
    // SAFETY: at most one key and one value are pushed above the arguments.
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
/// Must only be called by Lua.
unsafe extern "C-unwind" fn sort(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `luaL_checkstack` reserves the stack space that the sort needs.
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

/// State of a sort. The table is at stack index 1, and the comparison function, or nil, is at index 2.
#[derive(Clone, Copy)]
struct Sort {
    state: *mut ffi::lua_State,
    steps: StepBudget,
    by_function: bool,
    /// The elements are strings, so the cost of a comparison grows with their length.
    sorts_strings: bool,
}

/// The unsafe methods may raise a Lua error (longjmp), so callers must not hold values that need dropping.
impl Sort {
    unsafe fn push(self, index: c_int) {
        // SAFETY: `sort` has reserved the stack space.
        unsafe { ffi::lua_rawgeti_(self.state, 1, index) };
    }

    /// Pops two values, storing the top one at table index `upper` and the other at `lower`.
    unsafe fn store(self, upper: c_int, lower: c_int) {
        // SAFETY: the caller has pushed both values.
        unsafe {
            ffi::lua_rawseti_(self.state, 1, upper);
            ffi::lua_rawseti_(self.state, 1, lower);
        }
    }

    /// Returns true if the value at the negative stack index `a` sorts before the value at `b`.
    unsafe fn is_before(self, a: c_int, b: c_int) -> bool {
        let state = self.state;
        // SAFETY: both values are on the stack, and three more slots are free.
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

    /// Swaps the elements at `low` and `high` if they are out of order. Returns true if it swapped them.
    unsafe fn sort_pair(self, low: c_int, high: c_int) -> bool {
        // SAFETY: two values are pushed and then popped again.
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

    /// Sorts the elements from `low` to `high` with quicksort, using the median of three as the pivot.
    unsafe fn quicksort(self, mut low: c_int, mut high: c_int) {
        // SAFETY: each iteration leaves the height of the Lua stack unchanged.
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
                // Recurse into the smaller part to keep the recursion depth logarithmic.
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

    /// Partitions the range around the element at `middle` and returns the pivot's final index.
    unsafe fn partition(self, low: c_int, middle: c_int, high: c_int) -> c_int {
        let state = self.state;
        // SAFETY: the pivot stays on the stack, with one or two other elements above it.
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

    /// Raises an error if a partitioning scan has left the range being sorted, which only happens with an inconsistent
    /// comparison function.
    unsafe fn check_in_range(self, in_range: bool) {
        if !in_range {
            // SAFETY: the format is a C string without format specifiers.
            unsafe { ffi::luaL_error(self.state, c"invalid order function for sorting".as_ptr()) };
        }
    }
}
