//! The global allocator: jemalloc, tuned for one thread and low RSS, with exact memory accounting.
//!
//! `Counting` is the global allocator of every program that links this crate. Each operation adds or subtracts the
//! block's size class, which is the memory that it really occupies. `used_memory`, on which `maxmemory` is based, is
//! therefore always exact without querying jemalloc.
//!
//! To keep accounting cheap, the main thread has its own counter, which it updates with a plain load and store. All
//! other threads share a second counter and use an atomic add. jemalloc registers `pthread_atfork` handlers, so a child
//! may allocate even if a background thread was allocating during the fork.
//!
//! Invariants: the size class is a pure function of the layout (`size_class`), so `alloc` and `dealloc` always cancel
//! out. A test compares that function with jemalloc's result.
//!
//! Counterpart in C Redis: `zmalloc.c`.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering::Relaxed};

use tikv_jemalloc_sys::{MALLOCX_ZERO, mallctl, malloc_stats_print};
use tikv_jemallocator::Jemalloc;

mod large;
pub mod paged;
pub mod pools;
pub mod prefault;
pub mod slabs;
pub mod unforked;

#[global_allocator]
static GLOBAL: Counting = Counting;

/// Options that jemalloc reads before `main`. The environment variable `_RJEM_MALLOC_CONF` overrides them.
///
/// `narenas:1`: one thread allocates and the other only frees, so an arena per thread would only add half-empty slabs.
///
/// `background_thread:false`: the thread would not survive daemonizing, so `set_background_purge` starts it once the
/// configuration is known. `max_background_threads:1` lets that thread also serve the arena of the `large` blocks.
///
/// `dirty_decay_ms`, `muzzy_decay_ms`: unused pages return to the kernel within 5 s (the default is 10 s), without a
/// "muzzy" stage that still counts towards RSS.
///
/// `cache_oblivious:false`: the extra page per large block leaves gaps of 68 KiB per 512 KiB, which prevent the use of
/// huge pages.
const OPTIONS: &CStr = c"narenas:1,background_thread:false,max_background_threads:1,\
    dirty_decay_ms:5000,muzzy_decay_ms:0,cache_oblivious:false";

/// A C string pointer that can be stored in a static.
#[repr(transparent)]
pub(crate) struct ConfPointer(*const c_char);

// SAFETY: the pointer is to a constant and never written.
unsafe impl Sync for ConfPointer {}

/// The symbol from which jemalloc reads its options, with the prefix that this build adds to all symbols.
#[used]
#[unsafe(export_name = "_rjem_malloc_conf")]
pub(crate) static MALLOC_CONF: ConfPointer = ConfPointer(OPTIONS.as_ptr());

/// Net bytes allocated by the main thread. May be negative, because the thread can free blocks that others allocated.
static MAIN: AtomicIsize = AtomicIsize::new(0);
/// Net bytes allocated by all other threads, and by any thread before `claim_main_thread`.
static OTHERS: AtomicIsize = AtomicIsize::new(0);
static CLAIMED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static IS_MAIN: Cell<bool> = const { Cell::new(false) };
}

/// jemalloc with memory accounting.
pub(crate) struct Counting;

// SAFETY: all calls are forwarded to jemalloc, whose `dealloc` accepts any size within the block's size class.
// `realloc` can therefore return the same block when the class does not change.
unsafe impl GlobalAlloc for Counting {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `GlobalAlloc::alloc`.
        counted(layout, unsafe {
            if large::includes(layout) { large::alloc(layout.size(), 0) } else { Jemalloc.alloc(layout) }
        })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `GlobalAlloc::alloc_zeroed`.
        counted(layout, unsafe {
            if large::includes(layout) {
                large::alloc(layout.size(), MALLOCX_ZERO)
            } else {
                Jemalloc.alloc_zeroed(layout)
            }
        })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(class_of(layout) as isize));
        count_kind(block, layout, -1);
        // SAFETY: the caller keeps the contract of `GlobalAlloc::dealloc`.
        unsafe { Jemalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `GlobalAlloc::realloc`.
        let new = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        let (before, after) = (class_of(layout), class_of(new));
        let moved = if before == after {
            block
        } else if large::includes(new) {
            // SAFETY: the caller keeps the contract of `GlobalAlloc::realloc`.
            unsafe { large::realloc(block, new_size) }
        } else {
            // SAFETY: the caller keeps the contract of `GlobalAlloc::realloc`.
            unsafe { Jemalloc.realloc(block, layout, new_size) }
        };
        if !moved.is_null() {
            count(after as isize - before as isize);
            count_kind(block, layout, -1);
            count_kind(moved, new, 1);
        }
        moved
    }
}

/// Adds a new block to the `used_memory` counters, unless its allocation failed.
#[inline(always)]
fn counted(layout: Layout, block: *mut u8) -> *mut u8 {
    if !block.is_null() {
        count(class_of(layout) as isize);
        count_kind(block, layout, 1);
    }
    block
}

/// Records that a `large` or `paged` block has been allocated (`sign` is 1) or freed (-1). Most blocks are neither.
#[inline(always)]
fn count_kind(block: *mut u8, layout: Layout, sign: i32) {
    #[cold]
    fn count_uncommon(block: *mut u8, layout: Layout, sign: i32) {
        if large::includes(layout) {
            large::count(layout.size(), sign);
        } else if paged::includes(layout) {
            paged::count(block.addr(), layout.size(), sign);
        }
    }
    if layout.size() >= *paged::MEDIUM.start() {
        count_uncommon(block, layout, sign);
    }
}

#[inline]
fn count(delta: isize) {
    if IS_MAIN.get() {
        MAIN.store(MAIN.load(Relaxed).wrapping_add(delta), Relaxed);
    } else {
        OTHERS.fetch_add(delta, Relaxed);
    }
}

/// Registers the calling thread as the main thread, whose allocations are counted without atomic read-modify-write
/// instructions. Only the first call has an effect. Memory accounting is exact even if this is never called. Returns
/// true if the calling thread is the main thread.
pub fn claim_main_thread() -> bool {
    if !CLAIMED.swap(true, Relaxed) {
        IS_MAIN.set(true);
    }
    IS_MAIN.get()
}

/// Returns the bytes occupied by live blocks, rounded up to size classes.
#[inline]
pub fn used_memory() -> usize {
    MAIN.load(Relaxed).wrapping_add(OTHERS.load(Relaxed)).max(0) as usize
}

/// Returns the memory that a block of `size` bytes really occupies, for alignments up to 16.
#[inline]
pub fn size_class(size: usize) -> usize {
    if size > SMALL_EVERYWHERE {
        return large_class(size);
    }
    if size <= 8 {
        return 8;
    }
    small_class(size)
}

#[inline]
fn small_class(size: usize) -> usize {
    // jemalloc has four size classes between two powers of two. They are a quarter of the lower power apart, but at
    // least 16 bytes.
    let log2 = (2 * size - 1).ilog2();
    let step_mask = (1usize << log2.saturating_sub(3).max(4)) - 1;
    (size + step_mask) & !step_mask
}

/// Blocks up to this size are allocated from slabs, whatever the page size.
const SMALL_EVERYWHERE: usize = 14 * 1024;

fn large_class(size: usize) -> usize {
    let page = page();
    if size <= largest_small(page) { small_class(size) } else { size.saturating_add(page - 1) & !(page - 1) }
}

/// Returns the largest size that is allocated from a slab. Larger blocks take whole pages.
fn largest_small(page: usize) -> usize {
    page / 2 * 7
}

/// Returns the page size that jemalloc was built for: 4 KiB on x86-64 and 64 KiB on arm64.
#[inline]
fn page() -> usize {
    static PAGE: AtomicUsize = AtomicUsize::new(0);
    match PAGE.load(Relaxed) {
        0 => {
            let page = control(c"arenas.page").unwrap_or(4096);
            PAGE.store(page, Relaxed);
            page
        }
        page => page,
    }
}

#[inline]
fn class_of(layout: Layout) -> usize {
    class(layout.size(), layout.align())
}

/// Returns the size class for a size and an alignment. Alignments above 16 are rare.
#[inline]
fn class(size: usize, align: usize) -> usize {
    if align <= 16 && align <= size { size_class(size) } else { aligned_class(size, align) }
}

#[cold]
fn aligned_class(size: usize, align: usize) -> usize {
    let page = page();
    if size <= largest_small(page) && align <= page {
        let class = size_class(size.next_multiple_of(align));
        if class <= largest_small(page) {
            return class;
        }
    }
    size_class(size).max(4 * page)
}

/// The statistics of jemalloc and of the `unforked` buffers, for INFO and MEMORY STATS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocatorStats {
    /// Allocated bytes. Unlike `used_memory`, this includes jemalloc's thread caches.
    pub allocated: usize,
    /// Bytes in pages that hold at least one block.
    pub active: usize,
    /// Bytes that jemalloc believes are in physical memory.
    pub resident: usize,
    /// Address space that is reserved for reuse but not backed by memory.
    pub retained: usize,
}

/// Makes jemalloc update the statistics that it reports.
fn refresh_stats() {
    let mut epoch: u64 = 1;
    // SAFETY: the name is a C string, the `epoch` control takes a u64, and no old value is requested.
    unsafe {
        mallctl(
            c"epoch".as_ptr(),
            std::ptr::null_mut(),
            std::ptr::null_mut(),
            (&raw mut epoch).cast(),
            size_of::<u64>(),
        )
    };
}

/// Reads jemalloc's statistics; costs some microseconds.
pub fn allocator_stats() -> AllocatorStats {
    refresh_stats();
    let unforked_bytes = unforked::USED_BYTES.load(Relaxed);
    AllocatorStats {
        allocated: control(c"stats.allocated").unwrap_or(0) + unforked_bytes,
        active: control(c"stats.active").unwrap_or(0) + unforked_bytes,
        resident: control(c"stats.resident").unwrap_or(0) + unforked::MAPPED_BYTES.load(Relaxed),
        retained: control(c"stats.retained").unwrap_or(0),
    }
}

/// What jemalloc has returned to the kernel since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Purged {
    pub bytes: usize,
    pub calls: usize,
}

/// Returns the purges of the first arena, which holds the huge pages; costs some microseconds.
pub fn purged() -> Purged {
    refresh_stats();
    let read = |name| control::<u64>(name).unwrap_or(0) as usize;
    Purged { bytes: read(c"stats.arenas.0.dirty_purged") * page(), calls: read(c"stats.arenas.0.dirty_nmadvise") }
}

/// Returns all unused pages to the kernel (MEMORY PURGE). Returns false if jemalloc reports an error.
pub fn purge() -> bool {
    // In the `mallctl` name below, arena 4096 stands for all arenas.
    let nothing = std::ptr::null_mut::<c_void>();
    // SAFETY: both names are C strings, and these `mallctl` operations neither read nor write a value.
    unsafe {
        mallctl(c"thread.tcache.flush".as_ptr(), nothing, std::ptr::null_mut(), nothing, 0);
        mallctl(c"arena.4096.purge".as_ptr(), nothing, std::ptr::null_mut(), nothing, 0) == 0
    }
}

/// Enables or disables jemalloc's background purging (`jemalloc-bg-thread`). When it is off, the allocating threads
/// purge unused pages. Returns false if jemalloc reports an error.
pub fn set_background_purge(enabled: bool) -> bool {
    control_number(c"background_thread", Some(enabled.into())).is_ok()
}

/// Returns jemalloc's human-readable statistics report, which is tens of kilobytes long.
pub fn statistics_text() -> Vec<u8> {
    unsafe extern "C" fn append(target: *mut c_void, text: *const c_char) {
        // SAFETY: `target` is the vector passed below, which is not otherwise accessed during the call. jemalloc passes
        // a valid C string.
        unsafe { (*target.cast::<Vec<u8>>()).extend_from_slice(CStr::from_ptr(text).to_bytes()) }
    }
    let mut text = Vec::new();
    // SAFETY: `append` is called during the call only, with the pointer given here.
    unsafe { malloc_stats_print(Some(append), (&raw mut text).cast(), std::ptr::null()) };
    text
}

/// Returns the allocator's name and version for INFO's `mem_allocator`, such as `jemalloc-5.4.0`.
pub fn allocator_name() -> String {
    let version = control::<*const c_char>(c"version").filter(|p| !p.is_null()).map(|p| {
        // SAFETY: the `version` control returns a static C string.
        unsafe { CStr::from_ptr(p) }.to_string_lossy().into_owned()
    });
    let version = version.unwrap_or_default();
    format!("jemalloc-{}", version.split('-').next().unwrap_or(&version))
}

/// Reads a 64-bit, 32-bit or boolean `mallctl` control, and sets it to `new` if given. Returns the previous value, or
/// an errno.
pub fn control_number(name: &CStr, new: Option<i64>) -> Result<i64, c_int> {
    let mut errno = 0;
    for size in [size_of::<u64>(), size_of::<u32>(), size_of::<bool>()] {
        let (mut old, mut old_len, mut value) = (0u64, size, new.unwrap_or_default() as u64);
        let (new, new_len) = match new {
            Some(_) => ((&raw mut value).cast(), size),
            None => (std::ptr::null_mut(), 0),
        };
        // SAFETY: both values have room for 8 bytes, of which jemalloc uses the first `size` (assuming little endian).
        // jemalloc fails the call if the control has a different size.
        errno = unsafe { mallctl(name.as_ptr(), (&raw mut old).cast(), &mut old_len, new, new_len) };
        match errno {
            0 => return Ok(old as i64),
            libc::EINVAL => {}
            _ => return Err(errno),
        }
    }
    Err(errno)
}

/// Reads a string-valued `mallctl` control.
pub fn control_string(name: &CStr) -> Result<Option<String>, c_int> {
    // Only allow `mallctl` names known to hold strings. A 64-bit number would pass jemalloc's size check too, and then
    // be dereferenced as a pointer.
    let known = name == c"version" || name == c"thread.prof.name" || name.to_bytes().starts_with(b"config.malloc_conf");
    if !known {
        return Err(libc::EINVAL);
    }
    let text = control::<*const c_char>(name).ok_or(libc::ENOENT)?;
    // SAFETY: the `mallctl` names allowed above return C strings that remain valid.
    Ok((!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()))
}

/// Invokes a `mallctl` control that has no input or output value.
pub fn control_action(name: &CStr) -> Result<(), c_int> {
    let nothing = std::ptr::null_mut::<c_void>();
    // SAFETY: no value is read or written.
    match unsafe { mallctl(name.as_ptr(), nothing, std::ptr::null_mut(), nothing, 0) } {
        0 => Ok(()),
        errno => Err(errno),
    }
}

/// Reads the jemalloc `mallctl` value `name`. `T` must be the type that jemalloc documents for it.
fn control<T: Copy>(name: &CStr) -> Option<T> {
    let mut value = std::mem::MaybeUninit::<T>::uninit();
    let mut len = size_of::<T>();
    let (old, none) = (value.as_mut_ptr().cast(), std::ptr::null_mut());
    // SAFETY: `old` has room for `len` bytes. jemalloc fails the call if the control's size differs from `len`, so the
    // value is initialized when it returns 0.
    unsafe {
        let failed = mallctl(name.as_ptr(), old, &mut len, none, 0);
        (failed == 0).then(|| value.assume_init())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns jemalloc's size class, using the flags that tikv-jemallocator passes.
    fn ask_jemalloc(size: usize, align: usize) -> usize {
        let flags = if align <= 16 && align <= size { 0 } else { align.trailing_zeros() as c_int };
        // SAFETY: `nallocx` only computes a size and does not access memory.
        unsafe { tikv_jemalloc_sys::nallocx(size, flags) }
    }

    #[test]
    fn size_classes_match_jemalloc() {
        let sizes = (1..70_000).chain((17..40).flat_map(|log2| {
            let power = 1usize << log2;
            [power - 1, power, power + 1, power + power / 4 + 1, power * 3 / 2 + 1]
        }));
        for size in sizes {
            for align in [1, 8, 16] {
                assert_eq!(class(size, align), ask_jemalloc(size, align), "size {size} align {align}");
            }
        }
        for size in (1..20_000).step_by(7) {
            for align in [32, 64, 128, 512, 4096, 8192, 1 << 16] {
                assert_eq!(class(size, align), ask_jemalloc(size, align), "size {size} align {align}");
            }
        }
    }

    #[test]
    fn larger_pages_have_larger_slabs() {
        assert_eq!([4096, 16 << 10, 64 << 10].map(largest_small), [14 << 10, 56 << 10, 224 << 10]);
        let expected = if cfg!(target_arch = "aarch64") { 64 << 10 } else { crate::sys::kernel::page_size() };
        assert_eq!(page(), expected);
    }

    #[test]
    fn jemalloc_options_are_applied() {
        assert_eq!(control::<u32>(c"opt.narenas"), Some(1));
        assert_eq!(control::<isize>(c"opt.dirty_decay_ms"), Some(5000));
        assert_eq!(control::<bool>(c"opt.background_thread"), Some(false));
        assert_eq!(control::<bool>(c"opt.cache_oblivious"), Some(false));
        assert!(allocator_name().starts_with("jemalloc-5."), "{}", allocator_name());
    }

    #[test]
    fn used_memory_tracks_alloc_realloc_and_free() {
        // The counters are process-wide, so other tests must not allocate meanwhile.
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        const SIZE: usize = 256 << 20;
        let before = used_memory();
        let mut block: Vec<u8> = Vec::with_capacity(SIZE);
        assert!(used_memory().abs_diff(before + SIZE) < SIZE / 2);
        block.reserve_exact(2 * SIZE);
        assert!(used_memory().abs_diff(before + 2 * SIZE) < SIZE / 2);
        assert!(allocator_stats().allocated >= 2 * SIZE);
        std::thread::spawn(move || drop(block)).join().unwrap();
        assert!(used_memory().abs_diff(before) < SIZE / 2);
    }

    #[test]
    fn used_memory_is_exact_in_single_threaded_process() {
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        // A forked child has only one thread, so no other test affects `used_memory`.
        let status = crate::sys::fork::tests::in_child(|| {
            claim_main_thread();
            let before = used_memory() as isize;
            let blocks: Vec<Vec<u8>> = (0..5000).map(|n| Vec::with_capacity(n * 7 + 1)).collect();
            let expected: usize = (0..5000).map(|n| size_class(n * 7 + 1)).sum();
            let list = size_class(5000 * size_of::<Vec<u8>>());
            let grown = used_memory() as isize - before;
            drop(blocks);
            let back = used_memory() as isize == before;
            i32::from(!(back && grown == (expected + list) as isize))
        });
        assert_eq!(status, 0);
    }

    #[test]
    fn mallctl_helpers_handle_each_control_type() {
        assert_eq!(control_number(c"opt.narenas", None), Ok(1));
        assert_eq!(control_number(c"arenas.page", None), Ok(page() as i64));
        assert_eq!(control_number(c"arenas.page", Some(1)), Err(libc::EPERM));
        assert_eq!(control_number(c"opt.background_thread", None), Ok(0));
        assert_eq!(control_number(c"no.such", None), Err(libc::ENOENT));
        assert!(control_string(c"version").unwrap().unwrap().starts_with("5."));
        assert_eq!(control_string(c"stats.allocated"), Err(libc::EINVAL));
        assert_eq!(control_action(c"thread.tcache.flush"), Ok(()));
        assert_eq!(control_action(c"no.such"), Err(libc::ENOENT));
    }

    #[test]
    fn background_purge_thread_can_be_toggled() {
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        // Run in a child, so that the background thread does not affect other tests.
        let status = crate::sys::fork::tests::in_child(|| {
            let is_on = || control_number(c"background_thread", None) == Ok(1);
            let threads = || std::fs::read_dir("/proc/self/task").map_or(0, Iterator::count);
            let before = (is_on(), threads());
            let during = (set_background_purge(true), is_on(), threads() > 1);
            let after = (set_background_purge(false), is_on());
            i32::from((before, during, after) != ((false, 1), (true, true, true), (true, false)))
        });
        assert_eq!(status, 0);
    }

    #[test]
    fn purge_works() {
        assert!(purge());
        assert!(statistics_text().starts_with(b"___ Begin jemalloc statistics ___"));
    }
}
