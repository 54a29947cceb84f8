//! The allocator of a Lua state.
//!
//! A failed large allocation becomes an error in the script that requested it, because a single line of Lua can request
//! more than the address space.
//!
//! The garbage collector frees thousands of small blocks at once, and the next scripts request the same sizes again.
//! That is more than the global allocator caches, so freed blocks wait in a free list for each size.
//!
//! Invariants: a small allocation never returns null. If it fails, the process aborts, as for any other allocation in
//! the server. A Lua API call that allocates little therefore never raises an out-of-memory error.
//!
//! Counterpart in C Redis: `l_alloc` of `lauxlib.c`.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::ops::RangeInclusive;
use std::os::raw::c_void;

use mlua::{Lua, ffi};
use redstart_store::ds::size_class;

/// Lua allocations of at least this size may fail with an out-of-memory error in the script. Growing the Lua stack for
/// a C function needs far less, so it never fails.
const MIN_FALLIBLE_SIZE: usize = 1024 * 1024;
/// Maximum allocation size. With overcommit, a larger allocation could succeed and get the server killed when the
/// script fills it. No command accepts a string this long.
const MAX_ALLOCATION_SIZE: usize = 4 << 30;
/// The sizes that have a free list. A free block must have room for the pointer to the next one.
const LISTED_SIZES: RangeInclusive<usize> = size_of::<Block>()..=512;
/// Maximum total size of the blocks in the free lists.
const MAX_LISTED_BYTES: usize = 512 * 1024;
/// `scripts/memcheck` turns the lists off, because Valgrind cannot see that a listed block is free.
const KEEPS_BLOCKS: bool = !cfg!(test) || option_env!("REDSTART_MEMCHECK").is_none();

type Block = *mut c_void;

/// Guard that installs `allocate` as the allocator of a Lua state.
///
/// mlua's own allocator aborts the process when an allocation fails. With any other allocator, mlua is prepared for a
/// memory error from every Lua call. The guard must be dropped before the state: dropping it reinstalls mlua's
/// allocator, and mlua frees that allocator's data only if it is installed.
pub struct AllocatorGuard {
    state: *mut ffi::lua_State,
    previous: (ffi::lua_Alloc, *mut c_void),
    /// Owned by this guard. Lua holds a copy of the pointer, so it cannot be a `Box`.
    lists: *mut FreeLists,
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
                let lists = Box::into_raw(Box::new(FreeLists::new()));
                ffi::lua_setallocf(state, allocate, lists.cast());
                found = Some(AllocatorGuard { state, previous: (function, data), lists });
            })?;
        }
        found.ok_or_else(|| mlua::Error::runtime("Lua has no allocator"))
    }

    /// Returns the main thread of the Lua state.
    pub fn state(&self) -> *mut ffi::lua_State {
        self.state
    }

    /// Returns the bytes that the blocks in the free lists occupy.
    pub fn unused_bytes(&self) -> usize {
        // SAFETY: the only other reference to the lists exists during a call of `allocate`, which never calls this.
        unsafe { (*self.lists).bytes }
    }

    /// Returns the blocks of the free lists to the global allocator.
    pub fn release_unused(&self) {
        // SAFETY: the only other reference to the lists exists during a call of `allocate`, which never calls this.
        unsafe { (*self.lists).release() };
    }
}

impl Drop for AllocatorGuard {
    fn drop(&mut self) {
        let (function, data) = self.previous;
        // SAFETY: the guard is dropped before the state, so the state is still alive. Lua then forgets the lists.
        unsafe {
            ffi::lua_setallocf(self.state, function, data);
            Box::from_raw(self.lists).release();
        }
    }
}

/// Freed blocks by their exact size. Each block begins with the pointer to the next one, or with null.
struct FreeLists {
    first: [Block; *LISTED_SIZES.end() + 1],
    /// The total size of the blocks, each rounded up to its size class, as `used_memory` counts them.
    bytes: usize,
}

impl FreeLists {
    fn new() -> FreeLists {
        FreeLists { first: [std::ptr::null_mut(); _], bytes: 0 }
    }

    #[inline]
    fn pop(&mut self, size: usize) -> Option<Block> {
        let first = self.first.get_mut(size).filter(|first| !first.is_null())?;
        self.bytes -= size_class(size);
        // SAFETY: `push` has stored the pointer in this block.
        let next = unsafe { first.cast::<Block>().read() };
        Some(std::mem::replace(first, next))
    }

    /// Keeps a block for reuse. Returns false if the caller must free it instead.
    ///
    /// # Safety
    /// `block` must be an unused block of `size` bytes from `reallocate`.
    #[inline]
    unsafe fn push(&mut self, block: Block, size: usize) -> bool {
        let bytes = self.bytes + size_class(size);
        let has_room = KEEPS_BLOCKS && LISTED_SIZES.contains(&size) && bytes <= MAX_LISTED_BYTES;
        if has_room {
            // SAFETY: the block is large enough for a pointer, and aligned for it.
            unsafe { block.cast::<Block>().write(std::mem::replace(&mut self.first[size], block)) };
            self.bytes = bytes;
        }
        has_room
    }

    fn release(&mut self) {
        for size in LISTED_SIZES {
            while let Some(block) = self.pop(size) {
                // SAFETY: the block has this size, and no list holds it any more.
                unsafe { reallocate(block, size, 0) };
            }
        }
    }
}

/// # Safety
/// Must only be called by Lua, with the `FreeLists` of its `AllocatorGuard`. Otherwise like `reallocate`.
unsafe extern "C" fn allocate(lists: *mut c_void, old: Block, old_size: usize, size: usize) -> Block {
    // SAFETY: guaranteed by this function's safety contract. Lua passes an `old_size` of 0 with a null pointer.
    unsafe {
        let lists = &mut *lists.cast::<FreeLists>();
        match (old_size, size) {
            (0, 0) => std::ptr::null_mut(),
            (0, _) => lists.pop(size).unwrap_or_else(|| reallocate(old, 0, size)),
            (_, 0) if lists.push(old, old_size) => std::ptr::null_mut(),
            (_, 0) => reallocate(old, old_size, 0),
            _ => resize(lists, old, old_size, size),
        }
    }
}

/// Moves a block into a listed one of the new size, if there is one. The array of a growing table would otherwise
/// never take a block from the lists, but would add one when it is freed.
///
/// # Safety
/// Same requirements as `reallocate`. Neither size may be 0.
#[inline(never)]
unsafe fn resize(lists: &mut FreeLists, old: Block, old_size: usize, size: usize) -> Block {
    // SAFETY: the two blocks are distinct, and both have the bytes that are copied.
    unsafe {
        let Some(block) = lists.pop(size) else { return reallocate(old, old_size, size) };
        std::ptr::copy_nonoverlapping(old.cast::<u8>(), block.cast(), old_size.min(size));
        if !lists.push(old, old_size) {
            reallocate(old, old_size, 0);
        }
        block
    }
}

/// Allocates, resizes or frees a block with the global allocator.
///
/// # Safety
/// `old` must be null or a block of `old_size` bytes from this function or from mlua's allocator.
#[inline(never)]
unsafe fn reallocate(old: Block, old_size: usize, size: usize) -> Block {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_lists_are_reused_bounded_and_released() {
        let lua = Lua::new();
        let guard = AllocatorGuard::install(&lua).unwrap();
        let listed = || guard.unused_bytes();
        let fill = "kept = {} for i = 1, 20000 do local t = {} for j = 1, 5 do t[j] = i end kept[i] = t end";
        lua.load(fill).exec().unwrap();
        lua.load("kept = nil collectgarbage()").exec().unwrap();
        assert!((MAX_LISTED_BYTES / 2..=MAX_LISTED_BYTES).contains(&listed()), "{}", listed());
        lua.load(fill).exec().unwrap();
        assert!(listed() < MAX_LISTED_BYTES / 2, "{}", listed());
        let sum = "local sum = 0 for _, t in ipairs(kept) do sum = sum + t[1] + t[5] end return sum";
        assert_eq!(lua.load(sum).eval::<i64>().unwrap(), 20_000 * 20_001);
        guard.release_unused();
        assert_eq!(listed(), 0);
    }
}
