//! Collapses small values and hash tables into huge pages, so that a fork has 512 times fewer page table entries to copy.
//!
//! A short-lived thread makes one pass over the process's anonymous memory. Each 2 MiB range that mainly holds such
//! data (`alloc::paged`) and is almost fully resident becomes one huge page (`MADV_COLLAPSE`, Linux 6.1), so RSS
//! barely grows. Large values stay in ordinary pages, because a child process releases each value that it has saved, and
//! a part of a huge page cannot be freed.
//!
//! If the allocator later returns part of a huge page, the kernel unmaps that part but keeps the whole page allocated,
//! and RSS does not show it. A pass therefore also splits each huge page of an earlier pass whose range is no longer
//! almost fully resident.
//!
//! Collapsing a range takes about 0.4 ms, during which the process cannot map memory and accesses to the range block.
//! The thread therefore sleeps twice that long after each range. It runs at normal priority, because being preempted
//! during a collapse would stall the event loop.
//!
//! Invariants: contents and addresses do not change, so it is harmless if a range is freed or reused meanwhile. The
//! thread never logs, and only one pass runs at a time.
//!
//! Counterpart in C Redis: none. Redis disables huge pages, because the kernel also assigns them to sparsely used
//! memory and, before Linux 5.8, copied a whole huge page when one byte changed.
#![allow(unsafe_code)]

use std::collections::BTreeSet;
use std::fs::{File, read_to_string};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::sys::alloc::paged;
use crate::sys::bio::SignalsBlocked;
use crate::sys::{crash, kernel};

/// From `linux/mman.h`. The libc crate does not define it for musl.
const MADV_COLLAPSE: libc::c_int = 25;

/// A memory range is collapsed into a huge page only if at most this many of its bytes are not resident. RSS grows by
/// those bytes.
const MAX_MISSING_BYTES: usize = 32 << 10;
/// Maximum supported huge page size. Larger huge pages would rarely be full, and would take too long to collapse.
const MAX_HUGE_PAGE_BYTES: usize = 2 << 20;
/// Size of a `/proc/self/pagemap` entry.
const PAGEMAP_ENTRY_BYTES: usize = 8;
/// If collapsing or splitting a range takes less than this time, there was nothing to do.
const MIN_STEP_TIME: Duration = Duration::from_micros(50);
/// After collapsing or splitting a range, the thread sleeps this many times as long as that took.
const SLEEP_FACTOR: u32 = 2;
const MAX_SLEEP: Duration = Duration::from_millis(20);

static STOP: AtomicBool = AtomicBool::new(false);

/// The ranges that passes have collapsed into huge pages and not split since.
#[derive(Clone, Debug, Default)]
pub struct HugeRanges {
    starts: BTreeSet<usize>,
    huge_page_size: usize,
}

impl HugeRanges {
    pub fn count(&self) -> usize {
        self.starts.len()
    }

    pub fn bytes(&self) -> usize {
        self.starts.len() * self.huge_page_size
    }
}

/// How a pass ended.
pub struct PassResult {
    pub ranges: HugeRanges,
    /// An error usually means that the kernel cannot collapse memory into huge pages.
    pub status: io::Result<()>,
}

/// Asks the running pass to stop after its current address range.
pub fn stop() {
    STOP.store(true, Relaxed);
}

/// Starts a thread that makes one pass. Without `collapses`, the pass splits all of `ranges`.
pub fn start_pass(mut ranges: HugeRanges, collapses: bool) -> io::Result<JoinHandle<PassResult>> {
    STOP.store(false, Relaxed);
    let _blocked = SignalsBlocked::now();
    std::thread::Builder::new().name("huge-pages".to_owned()).stack_size(256 << 10).spawn(move || {
        crash::use_alternate_stack();
        let status = pass(&mut ranges, collapses);
        PassResult { ranges, status }
    })
}

/// Scans all anonymous memory once, or until it is stopped, and updates `ranges`.
fn pass(ranges: &mut HugeRanges, collapses: bool) -> io::Result<()> {
    if collapses && read_to_string("/sys/kernel/mm/transparent_hugepage/enabled")?.contains("[never]") {
        return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
    }
    let huge = read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size")?;
    let huge = huge.trim().parse().ok().filter(|size| (1..=MAX_HUGE_PAGE_BYTES).contains(size));
    let huge = huge.ok_or_else(|| io::Error::from_raw_os_error(libc::EOPNOTSUPP))?;
    ranges.huge_page_size = huge;
    let pagemap = File::open("/proc/self/pagemap")?;
    let page = kernel::page_size();
    let mut entries = vec![0; huge / page * PAGEMAP_ENTRY_BYTES];
    let areas = anonymous_areas(&read_to_string("/proc/self/maps")?, huge);
    ranges.starts.retain(|start| areas.iter().any(|area| area.contains(start)));
    let mut last_errno = 0;
    for range in areas.into_iter().flat_map(|area| area.step_by(huge)) {
        if STOP.load(Relaxed) {
            return Ok(());
        }
        if collapses && paged::fills_range(range) && is_mostly_resident(&pagemap, range, page, &mut entries)? {
            match paced(|| collapse(range, huge)) {
                0 => {
                    ranges.starts.insert(range);
                    continue;
                }
                // Go on if one range fails to collapse: it may have been remapped, or no huge page may be free.
                errno => last_errno = errno,
            }
        }
        if ranges.starts.remove(&range) {
            paced(|| split(range, huge, page));
        }
    }
    // A kernel that is too old or lacks huge page support fails every range with one of these errors.
    match last_errno {
        libc::EINVAL | libc::ENOSYS if ranges.starts.is_empty() => Err(io::Error::from_raw_os_error(last_errno)),
        _ => Ok(()),
    }
}

/// Returns the huge-page-aligned parts of the private, writable, anonymous mappings. Lines in `maps` have the format
/// `start-end rw-p offset device inode [name]`.
fn anonymous_areas(maps: &str, huge: usize) -> Vec<std::ops::Range<usize>> {
    let areas = maps.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let (bounds, permissions, name) = (fields.next()?, fields.next()?, fields.nth(3));
        let (start, end) = bounds.split_once('-')?;
        let (start, end) = (usize::from_str_radix(start, 16).ok()?, usize::from_str_radix(end, 16).ok()?);
        let area = start.next_multiple_of(huge)..end / huge * huge;
        (permissions == "rw-p" && name.is_none_or(|name| name.starts_with("[anon:")) && !area.is_empty())
            .then_some(area)
    });
    areas.collect()
}

/// Returns true if almost all pages of the range are resident, which the top bit of each pagemap entry indicates.
fn is_mostly_resident(pagemap: &File, range: usize, page: usize, entries: &mut [u8]) -> io::Result<bool> {
    match pagemap.read_exact_at(entries, (range / page * PAGEMAP_ENTRY_BYTES) as u64) {
        Ok(()) => {
            let missing = entries
                .as_chunks::<PAGEMAP_ENTRY_BYTES>()
                .0
                .iter()
                .filter(|entry| entry[PAGEMAP_ENTRY_BYTES - 1] & 0x80 == 0)
                .count();
            Ok(missing * page <= MAX_MISSING_BYTES)
        }
        // The range is no longer mapped.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs `step`, then sleeps in proportion to the time that it took.
fn paced<R>(step: impl FnOnce() -> R) -> R {
    let began = Instant::now();
    let result = step();
    let took = began.elapsed();
    if took > MIN_STEP_TIME {
        std::thread::sleep((took * SLEEP_FACTOR).min(MAX_SLEEP));
    }
    result
}

/// Splits the huge page of a range into ordinary pages, which lets the kernel free those that are no longer mapped.
///
/// Linux has no call for just that, but `MADV_COLD` splits a huge page that the advised range covers only partly. Its
/// other effect is that the pages count as inactive until their next access.
fn split(range: usize, huge: usize, page: usize) {
    for (start, len) in [(range, page), (range + page, huge - page)] {
        // SAFETY: `MADV_COLD` changes neither addresses nor contents. If it fails, the kernel still splits the page
        // when memory runs short.
        unsafe { libc::madvise(start as *mut libc::c_void, len, libc::MADV_COLD) };
    }
}

/// Collapses a range into a huge page. Returns the errno, or 0 on success.
fn collapse(range: usize, huge: usize) -> i32 {
    // `disable-thp` turns huge pages off for the whole process, so enable them temporarily.
    // SAFETY: the `prctl` calls take only integers. `MADV_COLLAPSE` changes neither addresses nor contents, whatever is
    // mapped there.
    unsafe {
        let forbidden = libc::prctl(libc::PR_GET_THP_DISABLE, 0, 0, 0, 0) == 1;
        if forbidden {
            libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
        }
        let refused = libc::madvise(range as *mut libc::c_void, huge, MADV_COLLAPSE) != 0;
        let errno = if refused { io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO) } else { 0 };
        if forbidden {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0);
        }
        errno
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUGE: usize = 2 << 20;
    const PAGE: usize = 4096;

    #[repr(align(4096))]
    struct Page([u8; PAGE]);

    /// Returns true if the kernel has `MADV_COLLAPSE` and huge pages of a supported size are enabled.
    fn kernel_can_collapse() -> bool {
        let setting = |name: &str| read_to_string(format!("/sys/kernel/mm/transparent_hugepage/{name}"));
        // SAFETY: with a length of 0 no memory is affected; the kernel only checks that it supports `MADV_COLLAPSE`.
        let has_advice = unsafe { libc::madvise(std::ptr::null_mut(), 0, MADV_COLLAPSE) } == 0;
        has_advice
            && setting("enabled").is_ok_and(|modes| !modes.contains("[never]"))
            && setting("hpage_pmd_size").is_ok_and(|size| size.trim().parse().is_ok_and(|size: usize| size <= HUGE))
    }

    #[test]
    fn anonymous_areas_selects_private_writable_unnamed_mappings() {
        let maps = "00400000-00e00000 rw-p 00000000 00:00 0 \n\
            10100000-10500000 rw-p 00000000 00:00 0 [anon:jemalloc_pg]\n\
            20000000-20400000 r--p 00000000 00:00 0 \n\
            30000000-30400000 rw-p 00000000 08:01 77 /lib/x.so\n\
            40100000-40200000 rw-p 00000000 00:00 0 \n\
            50000000-50400000 rw-p 00000000 00:00 0 [heap]\n";
        assert_eq!(anonymous_areas(maps, HUGE), [0x0040_0000..0x00e0_0000, 0x1020_0000..0x1040_0000]);
    }

    #[test]
    fn only_resident_ranges_of_page_aligned_blocks_are_collapsed_and_keep_contents() {
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        let is_required = std::env::var_os("REDSTART_ALL_TESTS").is_some();
        assert!(kernel_can_collapse() || !is_required, "this kernel cannot collapse memory into huge pages");
        let code = crate::sys::fork::tests::in_child(|| {
            crate::sys::kernel::disable_transparent_hugepages().unwrap();
            let data: Vec<Page> = (0..8 * HUGE / PAGE).map(|at| Page([at as u8; PAGE])).collect();
            let sparse: Vec<Page> = Vec::with_capacity(8 * HUGE / PAGE);
            let large_value = std::hint::black_box(vec![1u8; 8 * HUGE]);
            let result = start_pass(HugeRanges::default(), true).unwrap().join().unwrap();
            assert!(data.iter().enumerate().all(|(at, page)| page.0 == [at as u8; PAGE]));
            assert!(!result.ranges.starts.contains(&large_value.as_ptr().addr().next_multiple_of(HUGE)));
            if !kernel_can_collapse() {
                return i32::from(result.status.is_ok() || result.ranges.bytes() != 0);
            }
            result.status.unwrap();
            // Check only a lower bound, because the process may also hold memory from other tests.
            assert!(result.ranges.bytes() >= 7 * HUGE, "{}", result.ranges.bytes());
            let rollup = read_to_string("/proc/self/smaps_rollup").unwrap();
            let line = rollup.lines().find(|line| line.starts_with("AnonHugePages:")).unwrap();
            let kilobytes: usize = line.split_ascii_whitespace().nth(1).unwrap().parse().unwrap();
            assert!(kilobytes << 10 >= 7 * HUGE, "{line}");
            let pagemap = File::open("/proc/self/pagemap").unwrap();
            let (range, mut entries) =
                (sparse.as_ptr().addr().next_multiple_of(HUGE), [0; HUGE / PAGE * PAGEMAP_ENTRY_BYTES]);
            assert!(!is_mostly_resident(&pagemap, range, PAGE, &mut entries).unwrap(), "it stays sparse");
            i32::from(!read_to_string("/proc/self/status").unwrap().contains("THP_enabled:\t0"))
        });
        assert_eq!(code, 0);
    }
}
