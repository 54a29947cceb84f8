//! Forking, monitoring and stopping child processes.
//!
//! `fork_child` runs a closure on the memory as of the fork. This module also provides the child's report pipe
//! (fixed-size records), its copy-on-write size (private dirty pages) and its exit status.
//!
//! Invariants: a child exits only through `_exit`, never by unwinding or `exit`, so no destructors or atexit handlers
//! run and the parent's buffers are not flushed. Only the main thread forks, while it holds no lock; jemalloc and glibc
//! reset their own locks through `pthread_atfork`. Children log with `log::log_raw`.
//!
//! Counterpart in C Redis: `redisFork`, `childinfo.c`, `zmalloc_get_private_dirty`, `checkChildrenDone`.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Read, Write};
use std::mem::DropGuard;
use std::os::fd::{AsFd, BorrowedFd};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
pub use nix::unistd::Pid;
use nix::unistd::{getppid, pipe2};

use crate::sys::fsync::{self, Exemption};
use crate::sys::{crash, file_lock, log, preload, signals};

/// Forks a child that runs `work` and exits with the returned code. Returns the child's pid in the parent.
pub fn fork_child(work: impl FnOnce() -> i32) -> io::Result<Pid> {
    preload::wait();
    // SAFETY: the caller is the main thread, and the background threads hold no lock that the child uses. The child
    // does not touch their job queues, and the allocator handles its own locks at the fork.
    match unsafe { nix::unistd::fork() }? {
        nix::unistd::ForkResult::Parent { child } => Ok(child),
        nix::unistd::ForkResult::Child => {
            let never_unwind = DropGuard::new(134, |status| exit_now(status));
            let _exempt = fsync::allow(Exemption::ForkedChild);
            log::set_role(log::Role::Child);
            signals::reset_in_child();
            file_lock::close_in_child();
            // A crashing child must not remove the pid file of the running server.
            crash::set_pidfile(None);
            let status = work();
            DropGuard::dismiss(never_unwind);
            exit_now(status)
        }
    }
}

/// Permission to discard memory. Only the child that writes a snapshot has it.
#[derive(Clone, Copy, Debug)]
pub struct PageReleaser {
    page_size: usize,
}

impl PageReleaser {
    /// Creates the permission. The caller must be a forked child that reads each value only once.
    pub fn in_child() -> PageReleaser {
        PageReleaser { page_size: crate::sys::kernel::page_size() }
    }

    /// Unmaps the pages that lie entirely within `bytes`. They read as zeros afterwards.
    ///
    /// # Safety
    /// `bytes` must be a live allocation or part of one, and this process must never read those bytes again.
    pub unsafe fn release(self, bytes: *const [u8]) {
        let start = bytes.addr().next_multiple_of(self.page_size);
        let end = (bytes.addr() + bytes.len()) / self.page_size * self.page_size;
        if start < end {
            // SAFETY: the range is part of `bytes`, which the child does not read again. The mapping is private, so the
            // parent's memory does not change. If the call fails, the pages only stay mapped.
            unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
        }
    }
}

/// Exits immediately, without running destructors or atexit handlers.
pub fn exit_now(status: i32) -> ! {
    // SAFETY: _exit has no preconditions.
    unsafe { libc::_exit(status) }
}

/// Asks the kernel to kill the calling child when `server` exits. Returns false if the server has already exited.
pub fn exit_with_parent(server: Pid) -> bool {
    // If this fails, a persistence child still exits when its next report cannot be sent.
    let _ = prctl::set_pdeathsig(Signal::SIGKILL);
    getppid() == server
}

/// Returns true if the process would survive `call`. Runs it in a child, so that a seccomp filter kills only that
/// child.
pub(crate) fn survives_syscall(call: fn()) -> bool {
    // SAFETY: the child only makes system calls and then exits.
    match unsafe { nix::unistd::fork() } {
        Ok(nix::unistd::ForkResult::Parent { child }) => wait(child) == ExitStatus::Code(0),
        Ok(nix::unistd::ForkResult::Child) => {
            // Do not write a core dump if the filter kills the child.
            let _ = prctl::set_dumpable(false);
            call();
            exit_now(0)
        }
        Err(_) => false,
    }
}

/// How a child ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    Code(i32),
    Signal(i32),
    /// The child does not exist, or has already been reaped elsewhere.
    Lost,
}

/// Returns the child's exit status if it has terminated, without blocking. After that, its pid may be reused.
pub fn wait_nohang(pid: Pid) -> Option<ExitStatus> {
    wait_with(pid, Some(WaitPidFlag::WNOHANG))
}

/// Blocks until the child terminates.
pub fn wait(pid: Pid) -> ExitStatus {
    wait_with(pid, None).unwrap_or(ExitStatus::Lost)
}

/// Reaps terminated children that the server did not start: orphans adopted as PID 1 of a container, and children of a
/// wrapper script that exec'd the server.
pub fn reap_unknown_children(is_ours: impl Fn(Pid) -> bool) {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    let ended = || waitid(Id::All, flags).ok().and_then(|status| status.pid());
    // Stop at the first child that the server started itself, because its exit status is collected elsewhere. That
    // child's SIGCHLD wakes the event loop, so any remaining children are reaped later.
    while let Some(pid) = ended().filter(|pid| !is_ours(*pid)) {
        wait_nohang(pid);
    }
}

fn wait_with(pid: Pid, flags: Option<WaitPidFlag>) -> Option<ExitStatus> {
    loop {
        match waitpid(pid, flags) {
            Ok(WaitStatus::Exited(_, code)) => return Some(ExitStatus::Code(code)),
            Ok(WaitStatus::Signaled(_, signal, _)) => return Some(ExitStatus::Signal(signal as i32)),
            Ok(_) if flags.is_some() => return None,
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => return Some(ExitStatus::Lost),
        }
    }
}

/// Asks a child to stop immediately. Uses SIGUSR1, so that the exit status shows a deliberate kill and not a crash.
pub fn kill_child(pid: Pid) {
    // This fails only if the child is already gone.
    let _ = kill(pid, Signal::SIGUSR1);
}

/// A progress report from a child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChildReport {
    /// Copy-on-write size: the bytes of memory duplicated because of the child.
    pub cow_bytes: u64,
    pub keys_processed: u64,
    pub keys_total: u64,
    /// True in the child's final report.
    pub finished: bool,
}

const REPORT_SIZE: usize = 32;

impl ChildReport {
    fn encode(&self) -> [u8; REPORT_SIZE] {
        let words = [self.cow_bytes, self.keys_processed, self.keys_total, u64::from(self.finished)];
        let mut bytes = [0; REPORT_SIZE];
        for (chunk, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(words) {
            chunk.copy_from_slice(&word.to_ne_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8; REPORT_SIZE]) -> ChildReport {
        let word = |n: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&bytes[n * 8..n * 8 + 8]);
            u64::from_ne_bytes(word)
        };
        ChildReport { cow_bytes: word(0), keys_processed: word(1), keys_total: word(2), finished: word(3) != 0 }
    }
}

/// The child's end of the report pipe. Reports are smaller than PIPE_BUF, so each write is atomic.
pub struct ReportWriter(File);

impl ReportWriter {
    /// Sends a report to the parent. If the pipe is full, a progress report is dropped, but the final report blocks
    /// until there is room.
    pub fn send(&mut self, report: &ChildReport) -> io::Result<()> {
        loop {
            match self.0.write(&report.encode()) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock && report.finished => {
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                other => return other.map(|_| ()),
            }
        }
    }
}

/// The parent's non-blocking end of the report pipe.
pub struct ReportReader(File);

impl ReportReader {
    /// Reads all pending reports and returns the newest.
    pub fn latest(&mut self) -> Option<ChildReport> {
        let (mut newest, mut bytes) = (None, [0; REPORT_SIZE]);
        // Each record was written atomically, so reads return whole records. End of file or an error ends the loop.
        while let Ok(REPORT_SIZE) = self.0.read(&mut bytes) {
            newest = Some(ChildReport::decode(&bytes));
        }
        newest
    }

    /// Returns the descriptor for the event loop to poll.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Creates a report pipe. Drop the reader in the child and the writer in the parent.
pub fn report_pipe() -> io::Result<(ReportReader, ReportWriter)> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
    Ok((ReportReader(reader.into()), ReportWriter(writer.into())))
}

/// Returns the private dirty bytes of this process. In a child, these are the pages copied by copy-on-write plus its
/// own allocations. Takes about 10 ms per GB of mapped memory.
pub fn private_dirty_bytes() -> u64 {
    std::fs::read_to_string("/proc/self/smaps_rollup")
        .or_else(|_| std::fs::read_to_string("/proc/self/smaps"))
        .map_or(0, |text| sum_private_dirty(&text))
}

fn sum_private_dirty(smaps: &str) -> u64 {
    let kilobytes = smaps
        .lines()
        .filter_map(|line| line.strip_prefix("Private_Dirty:")?.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok());
    kilobytes.sum::<u64>() * 1024
}

/// Returns this process's `oom_score_adj`, or 0 if it cannot be read.
pub fn oom_score_adj() -> i32 {
    let text = std::fs::read_to_string("/proc/self/oom_score_adj");
    text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Sets this process's `oom_score_adj` (-1000 to 1000). Lowering it requires privileges.
pub fn set_oom_score_adj(value: i32) -> io::Result<()> {
    std::fs::write("/proc/self/oom_score_adj", value.to_string())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Set in a test binary that was executed again for one test.
    const RERUN_VARIABLE: &str = "REDSTART_TEST_RERUN";

    fn has_own_process() -> bool {
        // The test harness names each thread after its test. It uses the main thread only if tests run one at a time.
        std::env::var_os(RERUN_VARIABLE).is_some() || std::thread::current().name() == Some("main")
    }

    /// Runs the current test in a new process without other tests, and returns true once it has passed there. Returns
    /// false in that process, where the caller must go on with the test.
    pub(crate) fn passed_in_own_process() -> bool {
        if has_own_process() {
            return false;
        }
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args([std::thread::current().name().unwrap(), "--exact", "--include-ignored", "--test-threads=1"])
            .env(RERUN_VARIABLE, "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && text.contains(" 1 passed;"), "{text}");
        true
    }

    /// Runs `work` in a forked child, so that it can change process-wide state such as the logger, signal handlers or
    /// title. Returns the exit code, or 1000 plus the signal number. The child is killed after 60 seconds.
    ///
    /// The test must begin with `passed_in_own_process`, because a forked child can deadlock on a lock that another
    /// test's thread held at the fork.
    pub(crate) fn in_child(work: impl FnOnce() -> i32) -> i32 {
        assert!(has_own_process(), "a test that forks must begin with `passed_in_own_process`");
        let pid = fork_child(work).unwrap();
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        loop {
            match wait_nohang(pid) {
                Some(ExitStatus::Code(code)) => return code,
                Some(ExitStatus::Signal(signal)) => return 1000 + signal,
                Some(ExitStatus::Lost) => panic!("the child was reaped elsewhere"),
                None if std::time::Instant::now() > deadline => kill(pid, Signal::SIGKILL).unwrap(),
                None => std::thread::sleep(std::time::Duration::from_millis(1)),
            }
        }
    }

    #[test]
    fn child_exit_code_is_returned() {
        if passed_in_own_process() {
            return;
        }
        assert_eq!(in_child(|| 0), 0);
        assert_eq!(in_child(|| 77), 77);
    }

    #[test]
    fn child_changes_do_not_affect_parent_memory() {
        if passed_in_own_process() {
            return;
        }
        let mut value = 1;
        let code = in_child(|| {
            value += 41;
            value
        });
        assert_eq!((code, value), (42, 1));
    }

    #[test]
    fn panic_in_child_exits_without_unwinding_further() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            std::panic::set_hook(Box::new(|_| ()));
            panic!("not to be seen by the harness")
        });
        assert_eq!(code, 134);
    }

    #[test]
    fn wait_nohang_does_not_block_and_killed_child_reports_sigusr1() {
        if passed_in_own_process() {
            return;
        }
        let pid = fork_child(|| {
            std::thread::sleep(std::time::Duration::from_secs(60));
            0
        })
        .unwrap();
        assert_eq!(wait_nohang(pid), None);
        kill_child(pid);
        assert_eq!(wait(pid), ExitStatus::Signal(libc::SIGUSR1));
        assert_eq!(wait_nohang(pid), Some(ExitStatus::Lost));
    }

    #[test]
    fn latest_returns_newest_child_report() {
        if passed_in_own_process() {
            return;
        }
        let (mut reader, mut writer) = report_pipe().unwrap();
        assert_eq!(reader.latest(), None);
        let code = in_child(|| {
            for n in 1..=3 {
                let report = ChildReport { cow_bytes: n << 40, keys_processed: n, keys_total: 3, finished: n == 3 };
                if writer.send(&report).is_err() {
                    return 1;
                }
            }
            0
        });
        assert_eq!(code, 0);
        let report = ChildReport { cow_bytes: 3 << 40, keys_processed: 3, keys_total: 3, finished: true };
        assert_eq!(reader.latest(), Some(report));
        assert_eq!(reader.latest(), None);
    }

    #[test]
    fn full_report_pipe_does_not_block_child() {
        let (mut reader, mut writer) = report_pipe().unwrap();
        for n in 0..10_000 {
            writer.send(&ChildReport { keys_processed: n, ..ChildReport::default() }).unwrap();
        }
        // A pipe holds 64 KB, or 2,048 reports. The reports sent after it was full were dropped.
        assert!(reader.latest().unwrap().keys_processed < 10_000);
    }

    #[test]
    fn copied_pages_are_counted() {
        if passed_in_own_process() {
            return;
        }
        let mut block = vec![1u8; 8 << 20];
        let (mut reader, mut writer) = report_pipe().unwrap();
        in_child(|| {
            let before = private_dirty_bytes();
            for page in block.chunks_mut(4096) {
                page[0] = 2;
            }
            std::hint::black_box(&block);
            let copied = private_dirty_bytes() - before;
            let report = ChildReport { cow_bytes: copied, finished: true, ..ChildReport::default() };
            i32::from(writer.send(&report).is_err())
        });
        let copied = reader.latest().unwrap().cow_bytes;
        assert!(copied >= 7 << 20, "{copied}");
    }

    #[test]
    fn smaps_of_old_kernels_are_summed() {
        let smaps = "00400000-0048a000 r-xp\nPrivate_Clean: 8 kB\nPrivate_Dirty:     12 kB\n\
                     7f00-7f01 rw-p\nPrivate_Dirty:        4 kB\nSwap: 0 kB\n";
        assert_eq!(sum_private_dirty(smaps), 16 * 1024);
    }

    #[test]
    fn oom_score_adj_can_be_raised() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            let raised = oom_score_adj() + 10;
            i32::from(set_oom_score_adj(raised).is_err() || oom_score_adj() != raised)
        });
        assert_eq!(code, 0);
    }
}
