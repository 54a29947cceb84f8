//! The allocator of a Lua state.
//!
//! A failed large allocation becomes an error in the script that requested it, because a single line of Lua can request
//! more than the address space.
//!
//! Invariants: a small allocation never returns null. If it fails, the process aborts, as for any other allocation in
//! the server. A Lua API call that allocates little therefore never raises an out-of-memory error.
//!
//! Counterpart in C Redis: `l_alloc` of `lauxlib.c`.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::os::raw::c_void;

use mlua::{Lua, ffi};

/// Lua allocations of at least this size may fail with an out-of-memory error in the script. Growing the Lua stack for
/// a C function needs far less, so it never fails.
const MIN_FALLIBLE_SIZE: usize = 1024 * 1024;
/// Maximum allocation size. With overcommit, a larger allocation could succeed and get the server killed when the
/// script fills it. No command accepts a string this long.
const MAX_ALLOCATION_SIZE: usize = 4 << 30;

/// Guard that installs `allocate` as the allocator of a Lua state.
///
/// mlua's own allocator aborts the process when an allocation fails. With any other allocator, mlua is prepared for a
/// memory error from every Lua call. The guard must be dropped before the state: dropping it reinstalls mlua's
/// allocator, and mlua frees that allocator's data only if it is installed.
pub struct AllocatorGuard {
    state: *mut ffi::lua_State,
    previous: (ffi::lua_Alloc, *mut c_void),
}

impl AllocatorGuard {
    pub fn install(lua: &Lua) -> mlua::Result<AllocatorGuard> {
        let mut found = None;
        // SAFETY: while no script runs, `state` is the main Lua thread. `allocate` can resize and free the blocks that
        // mlua's allocator made, because both use the same layout.
        unsafe {
            lua.exec_raw::<()>((), |state| {
                let mut data = std::ptr::null_mut();
                let function = ffi::lua_getallocf(state, &raw mut data);
                ffi::lua_setallocf(state, allocate, std::ptr::null_mut());
                found = Some(AllocatorGuard { state, previous: (function, data) });
            })?;
        }
        found.ok_or_else(|| mlua::Error::runtime("Lua has no allocator"))
    }
}

impl Drop for AllocatorGuard {
    fn drop(&mut self) {
        let (function, data) = self.previous;
        // SAFETY: the guard is dropped before the state, so the state is still alive.
        unsafe { ffi::lua_setallocf(self.state, function, data) };
    }
}

/// # Safety
/// Must only be called by Lua. `old` must be null or a block of `old_size` bytes from this allocator.
unsafe extern "C" fn allocate(_: *mut c_void, old: *mut c_void, old_size: usize, size: usize) -> *mut c_void {
    let layout = |size| Layout::from_size_align(size, ffi::SYS_MIN_ALIGN);
    let (Ok(before), Ok(after)) = (layout(old_size), layout(size)) else { return std::ptr::null_mut() };
    if size > MAX_ALLOCATION_SIZE {
        return std::ptr::null_mut();
    }
    // SAFETY: the caller guarantees that `old` is valid, and no zero-sized allocation is requested.
    let block = unsafe {
        match (old.is_null(), size) {
            (true, 0) => return std::ptr::null_mut(),
            (false, 0) => {
                dealloc(old.cast(), before);
                return std::ptr::null_mut();
            }
            (true, _) => alloc(after),
            (false, _) => realloc(old.cast(), before, size),
        }
    };
    if block.is_null() && size < MIN_FALLIBLE_SIZE {
        handle_alloc_error(after);
    }
    block.cast()
}
