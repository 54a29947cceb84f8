//! The fast memory test at the end of a crash report, which detects faulty RAM as a cause that no stack trace shows.
//!
//! Stops the other threads, then inverts and restores every bit of the process's anonymous memory. The test takes at
//! most three seconds.
//!
//! Invariants: inverted memory is restored before any code outside the test loops runs. Memory that those loops or the
//! kernel use meanwhile (stacks and thread-local data) is skipped, as are non-resident pages.
//!
//! Counterpart in C Redis: `memtest_test_linux_anonymous_maps`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use super::{install_handler, raw, text};
use crate::sys::memory_test::{PAGE, PageChecksum};
use crate::sys::{alloc, kernel};

static ENABLED: AtomicBool = AtomicBool::new(true);
static STOPPED: AtomicUsize = AtomicUsize::new(0);

/// Number of bytes inverted at a time, chosen to exceed most CPU caches.
const CHUNK: usize = 32 << 20;
/// Size of a `/proc/self/pagemap` entry. The `PRESENT` bit in its last byte is set for a resident page.
const PAGEMAP_ENTRY_BYTES: usize = 8;
const PRESENT: u8 = 0x80;
const TEST_TIMEOUT: Duration = Duration::from_secs(3);
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The memory test skips pages within this distance of the memory that it runs on: the alternate signal stack and
/// thread-local data.
const SKIP_MARGIN: usize = super::STACK_SIZE;
/// Maximum number of memory regions to test.
const MAX_REGIONS: usize = 1024;
/// The signal that stops the other threads for the memory test. It must be a crash signal, because those threads block
/// all other signals.
const STOP_SIGNAL: libc::c_int = libc::SIGFPE;

/// Applies `crash-memcheck-enabled`.
pub(crate) fn set_enabled(enabled: bool) {
    ENABLED.store(enabled, SeqCst);
}

pub(super) fn test() {
    if !ENABLED.load(SeqCst) {
        return;
    }
    raw("\n------ FAST MEMORY TEST ------\n");
    // jemalloc's background thread blocks all signals, so `STOP_SIGNAL` cannot stop it. Shut it down instead.
    alloc::set_background_purge(false);
    let regions = regions();
    if !stop_others() {
        return raw("Another thread of the server could not be stopped: the memory was not tested.\n");
    }
    let (began, mut tested, mut passed) = (Instant::now(), 0, true);
    let Ok(pagemap) = File::open("/proc/self/pagemap") else {
        return raw("Can't open /proc/self/pagemap: the memory was not tested.\n");
    };
    let page_size = kernel::page_size();
    let mut resident = [0u8; CHUNK / PAGE * PAGEMAP_ENTRY_BYTES];
    for (from, to) in regions {
        for chunk in (from..to).step_by(CHUNK) {
            if began.elapsed() > TEST_TIMEOUT {
                text(format_args!(
                    "The memory test was stopped at its time limit of {} seconds.\n",
                    TEST_TIMEOUT.as_secs()
                ));
                return report_result(tested, passed);
            }
            let to = to.min(chunk + CHUNK);
            let entries = &mut resident[..(to - chunk) / page_size * PAGEMAP_ENTRY_BYTES];
            if pagemap.read_exact_at(entries, (chunk / page_size * PAGEMAP_ENTRY_BYTES) as u64).is_err() {
                continue;
            }
            let (pages, good) = test_chunk(chunk, page_size, entries);
            tested += pages * page_size;
            passed &= good;
        }
    }
    report_result(tested, passed);
}

fn report_result(tested: usize, passed: bool) {
    text(format_args!("{} MB of this process' memory were tested.\n", tested >> 20));
    raw(match passed {
        true => {
            "Fast memory test PASSED, however your memory can still be broken. Run a memory test for several \
             hours if possible.\n"
        }
        false => "!!! MEMORY ERROR DETECTED! Check your memory ASAP !!!\n",
    });
}

/// Returns the start and end addresses of the private, writable, anonymous mappings.
fn regions() -> Vec<(usize, usize)> {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let region = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (from, to) = fields.next()?.split_once('-')?;
        let (access, inode, name) = (fields.next()?, fields.nth(2)?, fields.next().unwrap_or_default());
        let own = access.starts_with("rw") && access.ends_with('p') && inode == "0";
        let address = |text| usize::from_str_radix(text, 16).ok();
        (own && matches!(name, "" | "[heap]")).then_some((address(from)?, address(to)?))
    };
    maps.lines().filter_map(region).take(MAX_REGIONS).collect()
}

/// Parks all other threads permanently in a signal handler. Returns false if a thread does not stop in time.
fn stop_others() -> bool {
    extern "C" fn stop(_: libc::c_int, _: *mut libc::siginfo_t, _: *mut libc::c_void) {
        STOPPED.fetch_add(1, SeqCst);
        loop {
            // SAFETY: the signal set is a local that is filled before use. With all signals blocked, the wait lasts
            // until the process exits.
            unsafe {
                let mut all = std::mem::zeroed();
                libc::sigfillset(&mut all);
                libc::sigsuspend(&all);
            }
        }
    }
    install_handler(STOP_SIGNAL, stop);
    // SAFETY: neither call has preconditions.
    let (pid, me) = unsafe { (libc::getpid(), libc::gettid()) };
    let Ok(tasks) = std::fs::read_dir("/proc/self/task") else { return false };
    let ids = tasks.flatten().filter_map(|task| task.file_name().to_str()?.parse::<libc::pid_t>().ok());
    // SAFETY: the signal goes to a thread of this process, and a handler for it is installed.
    let send_stop =
        |id: &libc::pid_t| *id != me && unsafe { libc::syscall(libc::SYS_tgkill, pid, *id, STOP_SIGNAL) } == 0;
    let signalled = ids.filter(send_stop).count();
    let began = Instant::now();
    while STOPPED.load(SeqCst) < signalled {
        if began.elapsed() > STOP_TIMEOUT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    true
}

/// Tests the resident pages of one chunk. `entries` holds the pagemap entries of the pages starting at `from`. Returns
/// the number of pages tested and whether all passed.
fn test_chunk(from: usize, page_size: usize, entries: &[u8]) -> (usize, bool) {
    // SAFETY: pthread_self has no preconditions.
    let in_use = [entries.as_ptr() as usize, unsafe { libc::pthread_self() } as usize];
    let (mut all, mut before) = (std::mem::MaybeUninit::uninit(), std::mem::MaybeUninit::uninit());
    // SAFETY: both signal sets are locals. `sigfillset` initializes `all`, and `pthread_sigmask` initializes `before`.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr());
    }
    let mut sums = [PageChecksum::default(); 3];
    let mut pages = 0;
    for (pass, sum) in sums.iter_mut().enumerate() {
        pages = 0;
        for (i, _) in entries
            .chunks_exact(PAGEMAP_ENTRY_BYTES)
            .enumerate()
            .filter(|(_, entry)| entry[PAGEMAP_ENTRY_BYTES - 1] & PRESENT != 0)
        {
            let page = from + i * page_size;
            if in_use.iter().any(|address| address.abs_diff(page) < SKIP_MARGIN) {
                continue;
            }
            pages += 1;
            // SAFETY: the page is mapped writable, all other threads are stopped, and signals are blocked. No other
            // code accesses the page until the test has inverted it twice and so restored it.
            (page..page + page_size).step_by(PAGE).for_each(|part| unsafe { sum.test_page(part as *mut u64, pass) });
        }
    }
    // SAFETY: `before` was initialized by the `pthread_sigmask` call above.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
    (pages, sums[0] == sums[1] && sums[1] == sums[2])
}
