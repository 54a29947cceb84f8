//! Declarations of the functions that `include/redstart/api.h` adds to Lua's C API.
//!
//! Invariants: none of these functions allocates or raises a Lua error.
//!
//! Counterpart in C Redis: its changes to `deps/lua`.

#![allow(unsafe_code)]

use std::os::raw::c_int;

use mlua::ffi::lua_State;

unsafe extern "C-unwind" {
    /// Returns the bytes that the Lua state has allocated, including garbage.
    #[link_name = "redstart_heap_size"]
    pub fn heap_size(state: *mut lua_State) -> usize;

    /// Keeps Lua from starting a GC cycle before the heap has `heap_size` bytes. Does not affect a running cycle.
    #[link_name = "redstart_postpone_gc"]
    pub fn postpone_gc(state: *mut lua_State, heap_size: usize);

    /// Returns the bytes of a string and stores its length, or returns null for any other value. `index` must be
    /// between 1 and the height of the stack.
    #[link_name = "redstart_string_at"]
    pub fn string_at(state: *mut lua_State, index: c_int, len: *mut usize) -> *const u8;

    /// Returns the size of the array part of the table on top of the stack. Returns -1 if the table has a hash part or
    /// a metatable, or if the value is no table.
    #[link_name = "redstart_plain_array_size"]
    pub fn plain_array_size(state: *mut lua_State) -> c_int;

    /// A Lua C function that lets the interpreter read through its argument, a read-only proxy, without looking for
    /// `__index`. From then on, the proxy must keep its metatable, whose element 1 must be the same table as `__index`.
    #[link_name = "redstart_mark_proxy"]
    pub fn mark_proxy(state: *mut lua_State) -> c_int;
}
