//! The global allocator of the unit tests. Under Valgrind it uses the C library's `malloc` with exact sizes, because
//! Valgrind cannot see the bounds of jemalloc's blocks.

use std::alloc::{GlobalAlloc, Layout, System};

use super::{Counting, class_of, count, counted};
use crate::base::valgrind;

#[global_allocator]
static GLOBAL: Checked = Checked;

struct Checked;

// SAFETY: `is_running` never changes within a process, so each block returns to the allocator that it came from.
unsafe impl GlobalAlloc for Checked {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `GlobalAlloc::alloc`.
        unsafe { if valgrind::is_running() { counted(layout, System.alloc(layout)) } else { Counting.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if valgrind::is_running() {
            // SAFETY: the caller keeps the contract of `GlobalAlloc::alloc_zeroed`.
            return counted(layout, unsafe { System.alloc_zeroed(layout) });
        }
        // SAFETY: as above.
        unsafe { Counting.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if valgrind::is_running() {
            count(-(class_of(layout) as isize));
            // SAFETY: the caller keeps the contract of `GlobalAlloc::dealloc`.
            return unsafe { System.dealloc(block, layout) };
        }
        // SAFETY: as above.
        unsafe { Counting.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if !valgrind::is_running() {
            // SAFETY: the caller keeps the contract of `GlobalAlloc::realloc`.
            return unsafe { Counting.realloc(block, layout, new_size) };
        }
        // SAFETY: as above.
        let (moved, new) = unsafe {
            (System.realloc(block, layout, new_size), Layout::from_size_align_unchecked(new_size, layout.align()))
        };
        if !moved.is_null() {
            count(class_of(new) as isize - class_of(layout) as isize);
        }
        moved
    }
}
