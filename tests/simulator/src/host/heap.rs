//! The library's allocator. Its memory is shared by all processes, at the same address in each.
//!
//! So the world can consist of ordinary collections. Only the thread whose turn it is may allocate.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr;

use super::turn::Shared;

const ADDRESS: usize = 0x2000_0000_0000;
/// Only the pages that are used take memory.
const SIZE: usize = 16 << 30;
const LARGEST_ALIGNMENT: usize = 16;
/// The first process keeps the memory's file open under this number, and the others open it through `/proc`.
const DESCRIPTOR: i32 = 999;

/// The start of the memory. All zeros are its initial state.
#[repr(C, align(16))]
pub struct Header {
    pub shared: *mut Shared,
    /// The number of bytes after the header that have been handed out.
    used: usize,
    /// Blocks have a size of 2^N bytes. Each free block points to the next one of its size.
    free: [*mut u8; usize::BITS as usize],
}

pub fn header() -> *mut Header {
    ADDRESS as *mut Header
}

/// Maps the memory, and returns false after a failure. The first process creates it.
pub fn map(is_first_process: bool) -> bool {
    // SAFETY: the strings end with a zero byte, and MAP_FIXED_NOREPLACE leaves existing mappings alone.
    unsafe {
        let file = if is_first_process {
            let file = libc::memfd_create(c"simulator".as_ptr(), libc::MFD_CLOEXEC);
            libc::ftruncate(file, SIZE as i64);
            libc::dup3(file, DESCRIPTOR, libc::O_CLOEXEC);
            file
        } else {
            libc::open(c"/proc/1/fd/999".as_ptr(), libc::O_RDWR)
        };
        let flags = libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE | libc::MAP_NORESERVE;
        let address = libc::mmap(ADDRESS as *mut _, SIZE, libc::PROT_READ | libc::PROT_WRITE, flags, file, 0);
        libc::close(file);
        address as usize == ADDRESS && libc::madvise(address, SIZE, libc::MADV_DONTDUMP) == 0
    }
}

fn size_class(size: usize) -> usize {
    size.max(LARGEST_ALIGNMENT).next_power_of_two().trailing_zeros() as usize
}

struct SharedHeap;

#[global_allocator]
static HEAP: SharedHeap = SharedHeap;

// SAFETY: each block is handed out once until it is freed, and its address is a multiple of LARGEST_ALIGNMENT.
unsafe impl GlobalAlloc for SharedHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the memory is mapped before the first allocation, and one thread runs at a time.
        let header = unsafe { &mut *header() };
        let class = size_class(layout.size());
        let block = header.free[class];
        let start = size_of::<Header>() + header.used;
        if layout.align() > LARGEST_ALIGNMENT || (block.is_null() && start + (1 << class) > SIZE) {
            return ptr::null_mut();
        }
        if block.is_null() {
            header.used += 1 << class;
            return (ADDRESS + start) as *mut u8;
        }
        // SAFETY: `dealloc` has stored the next free block at the start of this one.
        header.free[class] = unsafe { *block.cast() };
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `alloc`. Each block has room for a pointer.
        unsafe {
            let first = &mut (*header()).free[size_class(layout.size())];
            *block.cast() = *first;
            *first = block;
        }
    }
}
