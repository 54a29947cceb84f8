//! Access to the local variables of a script that is stopped in the debugger.
//!
//! mlua exposes stack frames but not their locals, so this module uses the Lua C API.
//!
//! Invariants: each closure leaves only its results on the Lua stack, and nothing here raises a Lua error that would
//! longjmp over Rust frames.
//!
//! Counterpart in C Redis: `ldbPrint`, `ldbPrintAll`.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::raw::c_int;

use mlua::{Lua, Value, ffi};

/// Returns the name and value of a local variable, or `None` if the frame or variable does not exist. `frame` counts
/// the active functions of `source`, innermost first. `index` starts at 1.
pub fn local(lua: &Lua, source: &CStr, frame: usize, index: usize) -> mlua::Result<Option<(String, Value)>> {
    // SAFETY: the closure leaves only its results on the stack: a name and a value, or nothing.
    let found: (Option<String>, Value) = unsafe {
        lua.exec_raw((), |state| {
            let Some(at) = find(state, source, frame) else { return };
            let name = ffi::lua_getlocal(state, &at, index as c_int);
            if !name.is_null() {
                ffi::lua_pushstring(state, name);
                ffi::lua_insert(state, -2);
            }
        })?
    };
    Ok(found.0.map(|name| (name, found.1)))
}

/// Returns the activation record of the `frame`-th active function of `source`.
///
/// # Safety
/// `state` must be a running Lua thread.
unsafe fn find(state: *mut ffi::lua_State, source: &CStr, frame: usize) -> Option<ffi::lua_Debug> {
    let mut left = frame;
    for level in 0.. {
        // SAFETY: all-zero is a valid `lua_Debug`, and Lua fills in the requested fields. `source` is a C string that
        // lives as long as its function.
        unsafe {
            let mut at: ffi::lua_Debug = std::mem::zeroed();
            if ffi::lua_getstack(state, level, &mut at) == 0 {
                return None;
            }
            ffi::lua_getinfo(state, c"S".as_ptr(), &mut at);
            if at.source.is_null() || CStr::from_ptr(at.source) != source {
                continue;
            }
            if left == 0 {
                return Some(at);
            }
        }
        left -= 1;
    }
    None
}
