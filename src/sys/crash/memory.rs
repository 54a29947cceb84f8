//! The fast memory test: at the end of a crash report, whether the memory that this process uses keeps what it is
//! given. Broken memory is a cause of crashes that no stack shows.
//!
//! *Duty:* stop the other threads, turn each bit of the process' own memory over and back, and say what came of it.
//! *Does not know:* whose memory it is. *Invariants:* what is turned over is turned back before anything but this
//! file's loops runs; left out is what those loops and the kernel use meanwhile: stacks, the thread's own variables,
//! and pages without memory behind them. It takes three seconds at most. *Counterpart in C Redis:*
//! `memtest_test_linux_anonymous_maps`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use super::{install_handler, raw, text};
use crate::sys::memory_test::{PAGE, PageChecksum};
use crate::sys::{alloc, kernel};

static ENABLED: AtomicBool = AtomicBool::new(true);
static STOPPED: AtomicUsize = AtomicUsize::new(0);

/// Bytes that are turned over at a time: more than fits into most caches.
const CHUNK: usize = 32 << 20;
/// What the kernel tells of a page, in so many bytes, of which the last has this bit: there is memory behind it.
const PAGEMAP_ENTRY_BYTES: usize = 8;
const PRESENT: u8 = 0x80;
const TEST_TIMEOUT: Duration = Duration::from_secs(3);
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// What is left out around a place in use: a stack made by `use_alternate_stack`, a thread's variables.
const SKIP_MARGIN: usize = super::STACK_SIZE;
/// More regions than this are not looked at.
const MAX_REGIONS: usize = 1024;
/// Threads of this program block all signals but those of a crash.
const STOP_SIGNAL: libc::c_int = libc::SIGFPE;

/// `crash-memcheck-enabled`.
pub fn set_enabled(enabled: bool) {
    ENABLED.store(enabled, SeqCst);
}

pub(super) fn test() {
    if !ENABLED.load(SeqCst) {
        return;
    }
    raw("\n------ FAST MEMORY TEST ------\n");
    // The allocator's own thread hears no signals.
    alloc::set_background_purge(false);
    let regions = regions();
    if !stop_others() {
        return raw("Another thread could not be stopped: the memory was not tested.\n");
    }
    let (began, mut tested, mut passed) = (Instant::now(), 0, true);
    let Ok(pagemap) = File::open("/proc/self/pagemap") else {
        return raw("The kernel does not tell which pages are in use: the memory was not tested.\n");
    };
    let page_size = kernel::page_size();
    let mut resident = [0u8; CHUNK / PAGE * PAGEMAP_ENTRY_BYTES];
    for (from, to) in regions {
        for chunk in (from..to).step_by(CHUNK) {
            if began.elapsed() > TEST_TIMEOUT {
                text(format_args!("Not all could be tested within {} seconds.\n", TEST_TIMEOUT.as_secs()));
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
        true => "Fast memory test PASSED, however your memory can still be broken: test it for some hours.\n",
        false => "!!! MEMORY ERROR DETECTED! Check your memory ASAP !!!\n",
    });
}

/// The private memory that no file is behind, and that may be written to: addresses from and to.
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

/// Makes every other thread wait in a signal handler, for good.
fn stop_others() -> bool {
    extern "C" fn stop(_: libc::c_int, _: *mut libc::siginfo_t, _: *mut libc::c_void) {
        STOPPED.fetch_add(1, SeqCst);
        loop {
            // SAFETY: a full set of signals on this stack; nothing but the end of the process ends the wait.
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
    // SAFETY: a signal to a thread of this process, for which there is a handler.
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

/// Pages that were tested, and whether all of them kept what they were given. `entries` tells of each page from `from`
/// on whether there is memory behind it.
fn test_chunk(from: usize, page_size: usize, entries: &[u8]) -> (usize, bool) {
    // SAFETY: pthread_self has no preconditions.
    let in_use = [entries.as_ptr() as usize, unsafe { libc::pthread_self() } as usize];
    let (mut all, mut before) = (std::mem::MaybeUninit::uninit(), std::mem::MaybeUninit::uninit());
    // SAFETY: both sets are on this stack; the first is filled before it is used, the second by the call.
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
            // SAFETY: the page is mapped for writing, every other thread is stopped, signals are blocked, and until the
            // second turn has put everything back nothing runs that looks at it.
            (page..page + page_size).step_by(PAGE).for_each(|part| unsafe { sum.test_page(part as *mut u64, pass) });
        }
    }
    // SAFETY: the set was filled by the call above.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), std::ptr::null_mut()) };
    (pages, sums[0] == sums[1] && sums[1] == sums[2])
}
