//! Interruptible `table.sort`.
//!
//! Scripts can see where a sort leaves equal elements and how it calls their comparison, so Lua's own `table.sort` does
//! the work, with a comparison that can be interrupted. The exception is a list of only numbers or only strings in the
//! default order. Its equal elements are identical, so every algorithm gives the same result, and Rust's is faster.
//!
//! Invariants: the rules for Lua C functions in `raw.rs` apply. No Lua error is raised inside a Rust sort.
//!
//! Counterpart in C Redis: Lua's `table.sort`.

use std::os::raw::c_int;

use mlua::ffi;

use super::tables::list_len;
use crate::raw::{BYTES_PER_STEP, StepBudget, bytes_at};

/// Index of the upvalue that holds Lua's own function in `sort`, and the script's comparison or nil in `counted_less`.
const WRAPPED: c_int = ffi::lua_upvalueindex(3);
const STEPS_PER_COMPARISON: usize = 8;
/// Limits of a list that Rust sorts. They bound the extra memory, and the time of one uninterrupted pass.
const MAX_ELEMENTS: usize = 1 << 24;
const MAX_STRING_BYTES: usize = 256 << 20;
/// The most elements that are sorted in one uninterrupted call.
const MAX_RUN_LEN: usize = 4096;

/// # Safety
/// Must only be called by Lua, as a `closure` whose upvalue is Lua's own `table.sort`.
pub unsafe extern "C-unwind" fn sort(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua's `table.sort` uses no upvalues. It is called directly, so that its errors name the script's call.
    unsafe {
        let len = list_len(state);
        ffi::lua_settop(state, 2);
        let has_default_order = ffi::lua_type(state, 2) == ffi::LUA_TNIL;
        if has_default_order && (len < 2 || sort_uniform::<NumberKey>(state, len) || sort_uniform::<&[u8]>(state, len))
        {
            return 0;
        }
        // The instruction hook interrupts a comparison that is written in Lua. A list without an order fails in the first
        // pass, and a call of `counted_less` would hide the script's line from that error.
        if has_default_order && may_take_long(state, len) || ffi::lua_iscfunction(state, 2) != 0 {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
            ffi::lua_pushvalue(state, 2);
            ffi::lua_pushcclosure(state, counted_less, 3);
            ffi::lua_replace(state, 2);
            ffi::lua_settop(state, 2);
        }
        ffi::lua_tocfunction(state, WRAPPED).map_or(0, |built_in| built_in(state))
    }
}

/// Returns false if `<` must fail for two elements of the first argument, a list of `len` elements, and if one pass over
/// that list is short.
///
/// # Safety
/// Must only be called from `sort`.
unsafe fn may_take_long(state: *mut ffi::lua_State, len: c_int) -> bool {
    // SAFETY: each element is popped, together with its metamethod.
    unsafe {
        let (steps, first_type) = (StepBudget::of(state), ffi::lua_rawgeti(state, 1, 1));
        let (mut has_order, mut bytes) = (true, 0);
        for index in 1..=len {
            ffi::lua_settop(state, 2);
            steps.spend_or_raise(STEPS_PER_COMPARISON);
            let own_type = ffi::lua_rawgeti(state, 1, i64::from(index));
            bytes += if own_type == ffi::LUA_TSTRING { ffi::lua_objlen(state, -1) } else { 0 };
            has_order &= own_type == first_type
                && (matches!(own_type, ffi::LUA_TNUMBER | ffi::LUA_TSTRING)
                    || ffi::luaL_getmetafield(state, -1, c"__lt".as_ptr()) != ffi::LUA_TNIL);
        }
        ffi::lua_settop(state, 2);
        has_order || bytes > MAX_STRING_BYTES
    }
}

/// Compares its two arguments with the wrapped function, or with `<`, and charges the step budget.
///
/// # Safety
/// Must only be called by Lua, as the closure created by `sort`.
unsafe extern "C-unwind" fn counted_less(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: the closure has the two upvalues of `StepBudget`, and the result is on top of the stack.
    unsafe {
        let bytes = if ffi::lua_type(state, 1) == ffi::LUA_TSTRING { ffi::lua_objlen(state, 1) } else { 0 };
        StepBudget::of(state).spend_or_raise(STEPS_PER_COMPARISON + bytes / BYTES_PER_STEP);
        if ffi::lua_type(state, WRAPPED) == ffi::LUA_TNIL {
            ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2));
        } else {
            ffi::lua_pushvalue(state, WRAPPED);
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, 2, 1);
        }
    }
    1
}

/// A Lua value in a form that Rust can sort.
trait Key: Copy + Ord {
    const LUA_TYPE: c_int;

    /// Returns the key of the value on top of the stack, or `None` if its place could depend on the algorithm.
    ///
    /// # Safety
    /// The value must have the type `LUA_TYPE`, and must outlive the key.
    unsafe fn of_top(state: *mut ffi::lua_State) -> Option<Self>;

    /// The most bytes that a comparison reads outside the key.
    fn bytes(self) -> usize;
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NumberKey(i64);

impl Key for NumberKey {
    const LUA_TYPE: c_int = ffi::LUA_TNUMBER;

    unsafe fn of_top(state: *mut ffi::lua_State) -> Option<Self> {
        // SAFETY: guaranteed by this method's safety contract.
        let value = unsafe { ffi::lua_tonumber(state, -1) };
        // The bits of a double's magnitude grow with it. NaN has no order, and -0 equals 0 but prints differently.
        let magnitude = value.abs().to_bits() as i64;
        let is_ambiguous = value.is_nan() || (magnitude == 0 && value.is_sign_negative());
        (!is_ambiguous).then_some(NumberKey(if value < 0.0 { -magnitude } else { magnitude }))
    }

    fn bytes(self) -> usize {
        0
    }
}

impl Key for &[u8] {
    const LUA_TYPE: c_int = ffi::LUA_TSTRING;

    unsafe fn of_top(state: *mut ffi::lua_State) -> Option<Self> {
        // SAFETY: guaranteed by this method's safety contract.
        Some(unsafe { bytes_at(state, -1) })
    }

    fn bytes(self) -> usize {
        self.len()
    }
}

#[derive(Clone, Copy)]
struct Entry<K> {
    key: K,
    /// The element's index in the Lua table.
    index: c_int,
}

/// Sorts the first argument, a list of `len` elements, if each has a key of type `K`. Otherwise returns false and
/// leaves the list unchanged.
///
/// # Safety
/// Must only be called from `sort`, with a positive `len`.
unsafe fn sort_uniform<K: Key>(state: *mut ffi::lua_State, len: c_int) -> bool {
    // SAFETY: Lua owns the entries and aligns them for all primitive types. Each is written before the slice is made.
    // The table keeps its strings alive while the keys are compared.
    unsafe {
        let is_candidate = ffi::lua_rawgeti(state, 1, 1) == K::LUA_TYPE && len as usize <= MAX_ELEMENTS;
        ffi::lua_pop(state, 1);
        if !is_candidate {
            return false;
        }
        let steps = StepBudget::of(state);
        let entries = ffi::lua_newuserdata(state, len as usize * size_of::<Entry<K>>()).cast::<Entry<K>>();
        let mut bytes = 0;
        for index in 1..=len {
            steps.spend_or_raise(STEPS_PER_COMPARISON);
            let key = if ffi::lua_rawgeti(state, 1, i64::from(index)) == K::LUA_TYPE { K::of_top(state) } else { None };
            ffi::lua_pop(state, 1);
            bytes += key.map_or(0, K::bytes);
            let Some(key) = key.filter(|_| bytes <= MAX_STRING_BYTES) else { return false };
            entries.add(index as usize - 1).write(Entry { key, index });
        }
        let entries = std::slice::from_raw_parts_mut(entries, len as usize);
        sort_entries(entries, steps);
        if K::LUA_TYPE == ffi::LUA_TSTRING && !locale_agrees(state, entries, steps) {
            return false;
        }
        rearrange(state, entries, steps);
    }
    true
}

/// Splits the entries at their median until the parts are short enough to sort without interruption.
///
/// # Safety
/// A Lua error may longjmp over the caller, so the caller must not hold values that need dropping.
unsafe fn sort_entries<K: Key>(entries: &mut [Entry<K>], steps: StepBudget) {
    let bytes: usize = entries.iter().map(|entry| entry.key.bytes()).sum();
    let steps_per_pass = entries.len() * STEPS_PER_COMPARISON + bytes / BYTES_PER_STEP;
    // SAFETY: guaranteed by this function's safety contract.
    unsafe {
        if entries.len() <= MAX_RUN_LEN {
            entries.sort_unstable_by_key(|entry| entry.key);
            steps.spend_or_raise(steps_per_pass * entries.len().ilog2() as usize);
        } else {
            let (lower, _, higher) = entries.select_nth_unstable_by_key(entries.len() / 2, |entry| entry.key);
            steps.spend_or_raise(steps_per_pass);
            sort_entries(lower, steps);
            sort_entries(higher, steps);
        }
    }
}

/// Returns true if Lua too finds each of the sorted strings less than the next different one. Rust compares bytes, but
/// Lua follows `locale-collate`.
///
/// # Safety
/// Same requirements as `sort_uniform`.
unsafe fn locale_agrees<K: Key>(state: *mut ffi::lua_State, entries: &[Entry<K>], steps: StepBudget) -> bool {
    entries.windows(2).all(|pair| {
        // SAFETY: both strings are pushed and then popped.
        unsafe {
            steps.spend_or_raise(STEPS_PER_COMPARISON + pair[0].key.bytes());
            ffi::lua_rawgeti_(state, 1, pair[0].index);
            ffi::lua_rawgeti_(state, 1, pair[1].index);
            let agrees = ffi::lua_lessthan(state, -2, -1) != 0 || ffi::lua_rawequal(state, -2, -1) != 0;
            ffi::lua_pop(state, 2);
            agrees
        }
    })
}

/// Puts the elements of the first argument in the order of `entries`, one cycle of the permutation at a time.
///
/// # Safety
/// Same requirements as `sort_uniform`.
unsafe fn rearrange<K>(state: *mut ffi::lua_State, entries: &mut [Entry<K>], steps: StepBudget) {
    for start in 1..=entries.len() as c_int {
        // Returns the index of the element that belongs at `place`, and records that the place is then correct.
        let mut source_of = |place: c_int| std::mem::replace(&mut entries[place as usize - 1].index, place);
        let (mut place, mut source) = (start, source_of(start));
        if source == start {
            continue;
        }
        // SAFETY: the cycle's first element waits on the stack until the last place is free.
        unsafe {
            ffi::lua_rawgeti_(state, 1, start);
            while source != start {
                steps.spend_or_raise(STEPS_PER_COMPARISON);
                ffi::lua_rawgeti_(state, 1, source);
                ffi::lua_rawseti_(state, 1, place);
                (place, source) = (source, source_of(source));
            }
            ffi::lua_rawseti_(state, 1, place);
        }
    }
}
