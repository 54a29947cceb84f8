//! Where a Lua state has its memory from.
//!
//! *Duty:* a large block that the machine refuses is an error of the script that asked for it: one line can ask for
//! more than there are addresses. *Does not know:* what the blocks are for.
//! *Invariants:* a small block is never refused. Where there is none the process ends, as for each other part of it. So
//! a call of Lua's that takes little raises no error for want of memory, wherever it stands.
//! *Counterpart in C Redis:* `l_alloc` of `lauxlib.c`.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::os::raw::c_void;

use mlua::{Lua, ffi};

/// Blocks from this size on may be refused. The stack that a function in C has is far smaller.
const MIN_FALLIBLE_SIZE: usize = 1024 * 1024;
/// No block is larger, whatever the machine promises: it may end the server when a script fills what it was promised. No
/// command takes a text of this length.
const MAX_ALLOCATION_SIZE: usize = 4 << 30;

/// A state that has its blocks from here. mlua's own function ends the process where one is refused; and as it does not
/// know this one, it expects errors wherever it asks Lua for something. To be dropped before the state: what belongs to
/// its function mlua frees only if it finds that again.
pub struct AllocatorGuard {
    state: *mut ffi::lua_State,
    previous: (ffi::lua_Alloc, *mut c_void),
}

impl AllocatorGuard {
    pub fn install(lua: &Lua) -> mlua::Result<AllocatorGuard> {
        let mut found = None;
        // SAFETY: outside a run this is the main thread of Lua. `allocate` goes on with the blocks of mlua's function, which
        // have this layout too.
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
        // SAFETY: the state is there still, as `of` was told.
        unsafe { ffi::lua_setallocf(self.state, function, data) };
    }
}

/// # Safety
/// For Lua alone to call: `old` is null, or a block of this size that came from here.
unsafe extern "C" fn allocate(_: *mut c_void, old: *mut c_void, old_size: usize, size: usize) -> *mut c_void {
    let layout = |size| Layout::from_size_align(size, ffi::SYS_MIN_ALIGN);
    let (Ok(before), Ok(after)) = (layout(old_size), layout(size)) else { return std::ptr::null_mut() };
    if size > MAX_ALLOCATION_SIZE {
        return std::ptr::null_mut();
    }
    // SAFETY: as the caller promises; no block of zero bytes is asked for.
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
