//! Gathering memory that has settled into huge pages, so that a fork has 512 times less to copy.
//!
//! *Duty:* one pass over the process' own anonymous memory, on a thread that lives as long as the pass. Each 2 MiB in
//! which (nearly) every page is in use becomes one huge page (`MADV_COLLAPSE`, Linux 6.1), so the process does not grow.
//! *Does not know:* what the memory holds, or when a pass is worth it. *Invariants:* contents and addresses stay as they
//! are, so a range that is freed or used anew meanwhile is no matter; the thread never logs; one pass at a time.
//! *Counterpart in C Redis:* none. There huge pages are switched off, since the kernel gives them to memory that is
//! hardly used, and copied them whole for a byte that changed (until Linux 5.8; now it takes them apart first).
//!
//! # What it costs
//! While one range moves, some 0.4 ms, the process can map nothing, and whoever touches the range waits. So the thread
//! rests twice as long as the move took, and does its work at the priority of the loop: one that was scheduled away
//! in the middle of a move would hold up the loop until its next turn.
#![allow(unsafe_code)]

use std::fs::{File, read_to_string};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::sys::bio::SignalsBlocked;
use crate::sys::{crash, kernel};

/// Bytes of a range that may be missing: by so many the process grows.
const MAX_MISSING_BYTES: usize = 32 << 10;
/// Where pages are larger, huge ones are so large that hardly any would be full, and moving one would take too long.
const MAX_HUGE_PAGE_BYTES: usize = 2 << 20;
/// Bytes by which the kernel describes a page.
const PAGEMAP_ENTRY_BYTES: usize = 8;
/// A move that took less has found a huge page in place.
const MIN_COLLAPSE_TIME: Duration = Duration::from_micros(50);
/// Rest after a move, as a multiple of its length.
const SLEEP_FACTOR: u32 = 2;
const MAX_SLEEP: Duration = Duration::from_millis(20);

static RUNNING: AtomicBool = AtomicBool::new(false);
static STOP: AtomicBool = AtomicBool::new(false);
static COLLAPSED_BYTES: AtomicUsize = AtomicUsize::new(0);
static FAILURE_ERRNO: AtomicI32 = AtomicI32::new(0);

/// A pass is under way.
pub fn is_collapsing() -> bool {
    RUNNING.load(Relaxed)
}

/// Bytes that the last whole pass found or put in huge pages.
pub fn collapsed_bytes() -> usize {
    COLLAPSED_BYTES.load(Relaxed)
}

/// Why this kernel gives none, once a pass has met that.
pub fn last_error() -> Option<io::Error> {
    Some(FAILURE_ERRNO.load(Relaxed)).filter(|&errno| errno != 0).map(io::Error::from_raw_os_error)
}

/// Ends a pass after the range it is at.
pub fn stop() {
    STOP.store(true, Relaxed);
}

/// Starts a pass, unless one is under way.
pub fn start_collapse() -> io::Result<()> {
    if RUNNING.swap(true, Relaxed) {
        return Ok(());
    }
    STOP.store(false, Relaxed);
    let blocked = SignalsBlocked::now();
    let started = std::thread::Builder::new().name("huge-pages".to_owned()).stack_size(256 << 10).spawn(|| {
        crash::use_alternate_stack();
        match pass() {
            Ok(Some(bytes)) => COLLAPSED_BYTES.store(bytes, Relaxed),
            Ok(None) => {}
            Err(error) => FAILURE_ERRNO.store(error.raw_os_error().unwrap_or(libc::EIO), Relaxed),
        }
        RUNNING.store(false, Relaxed);
    });
    drop(blocked);
    started.map(drop).inspect_err(|_| RUNNING.store(false, Relaxed))
}

/// The bytes that are in huge pages after it. `None`: it was stopped.
fn pass() -> io::Result<Option<usize>> {
    if read_to_string("/sys/kernel/mm/transparent_hugepage/enabled")?.contains("[never]") {
        return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
    }
    let huge = read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size")?;
    let huge = huge.trim().parse().ok().filter(|size| (1..=MAX_HUGE_PAGE_BYTES).contains(size));
    let huge = huge.ok_or_else(|| io::Error::from_raw_os_error(libc::EOPNOTSUPP))?;
    let pagemap = File::open("/proc/self/pagemap")?;
    let page = kernel::page_size();
    let mut entries = vec![0; huge / page * PAGEMAP_ENTRY_BYTES];
    let (mut collapsed, mut last_errno) = (0, 0);
    for area in anonymous_areas(&read_to_string("/proc/self/maps")?, huge) {
        for range in area.step_by(huge) {
            if STOP.load(Relaxed) {
                return Ok(None);
            }
            if !is_mostly_resident(&pagemap, range, page, &mut entries)? {
                continue;
            }
            match collapse(range, huge) {
                0 => collapsed += huge,
                // One alone may have changed hands meanwhile, or there is no free huge page.
                errno => last_errno = errno,
            }
        }
    }
    // An older kernel, or one that was built without huge pages, refuses them all in this way.
    match last_errno {
        libc::EINVAL | libc::ENOSYS if collapsed == 0 => Err(io::Error::from_raw_os_error(last_errno)),
        _ => Ok(Some(collapsed)),
    }
}

/// The parts of private, writable memory without a file that huge pages can cover. Lines are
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

/// Nearly every page of the range is in memory. Of what the kernel tells of each, the highest bit says so.
fn is_mostly_resident(pagemap: &File, range: usize, page: usize, entries: &mut [u8]) -> io::Result<bool> {
    match pagemap.read_exact_at(entries, (range / page * PAGEMAP_ENTRY_BYTES) as u64) {
        Ok(()) => {
            let missing = entries
                .chunks_exact(PAGEMAP_ENTRY_BYTES)
                .filter(|entry| entry[PAGEMAP_ENTRY_BYTES - 1] & 0x80 == 0)
                .count();
            Ok(missing * page <= MAX_MISSING_BYTES)
        }
        // The range is gone.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

/// Moves a range into a huge page, then rests. Answers the errno, or 0.
fn collapse(range: usize, huge: usize) -> i32 {
    let began = Instant::now();
    // `disable-thp` forbids them for the whole process, so it is lifted for the moment.
    // SAFETY: the prctls are of numbers only. The advice changes neither address nor contents, whatever is there.
    let errno = unsafe {
        let forbidden = libc::prctl(libc::PR_GET_THP_DISABLE, 0, 0, 0, 0) == 1;
        if forbidden {
            libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0);
        }
        let refused = libc::madvise(range as *mut libc::c_void, huge, libc::MADV_COLLAPSE) != 0;
        let errno = if refused { io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO) } else { 0 };
        if forbidden {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0);
        }
        errno
    };
    let took = began.elapsed();
    if took > MIN_COLLAPSE_TIME {
        std::thread::sleep((took * SLEEP_FACTOR).min(MAX_SLEEP));
    }
    errno
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUGE: usize = 2 << 20;
    const PAGE: usize = 4096;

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
    fn resident_ranges_are_collapsed_and_keep_contents() {
        let code = crate::sys::fork::tests::in_child(|| {
            crate::sys::kernel::disable_transparent_hugepages().unwrap();
            let data: Vec<u8> = (0..8 * HUGE).map(|at| (at / PAGE) as u8).collect();
            let sparse: Vec<u8> = Vec::with_capacity(8 * HUGE);
            start_collapse().unwrap();
            while is_collapsing() {
                std::thread::yield_now();
            }
            if let Some(error) = last_error() {
                println!("this kernel gathers nothing: {error}");
                return 0;
            }
            // Memory of other tests may have come along.
            assert!(collapsed_bytes() >= 7 * HUGE, "{}", collapsed_bytes());
            let rollup = read_to_string("/proc/self/smaps_rollup").unwrap();
            let line = rollup.lines().find(|line| line.starts_with("AnonHugePages:")).unwrap();
            let kilobytes: usize = line.split_ascii_whitespace().nth(1).unwrap().parse().unwrap();
            assert!(kilobytes << 10 >= 7 * HUGE, "{line}");
            assert!(data.iter().enumerate().all(|(at, byte)| *byte == (at / PAGE) as u8));
            let pagemap = File::open("/proc/self/pagemap").unwrap();
            let (range, mut entries) =
                (sparse.as_ptr().addr().next_multiple_of(HUGE), [0; HUGE / PAGE * PAGEMAP_ENTRY_BYTES]);
            assert!(!is_mostly_resident(&pagemap, range, PAGE, &mut entries).unwrap(), "it stays sparse");
            i32::from(!read_to_string("/proc/self/status").unwrap().contains("THP_enabled:\t0"))
        });
        assert_eq!(code, 0);
    }
}
