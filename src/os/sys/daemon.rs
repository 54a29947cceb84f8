//! Daemonization, with a parent process that reports the outcome of startup.
//!
//! `daemonize` forks once and starts a new session. The parent exits with 0 when the child calls `Daemon::ready`. It
//! exits with 1 when the child calls `Daemon::failed` (printing the reason) or dies (printing its last output), so a
//! start script sees the real status. After `Daemon::loading`, the parent waits only a few more seconds, because
//! loading can take longer than its caller's timeout.
//!
//! Invariants: until the child is ready, its output goes to an in-memory file that only the parent reads; afterwards it
//! is discarded. `daemonize` must be called before any thread, lock, pid file or listener is created.
//!
//! Counterpart in C Redis: `daemonize`, whose parent always exits with 0 immediately.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{ForkResult, Pid, setsid};

use crate::sys::fork::{ExitStatus, wait};

/// Limits on how much of a dead child's output is printed.
const TAIL_LINES: usize = 12;
const TAIL_BYTES: u64 = 8192;

const LOADING: u8 = b'L';
const READY: u8 = b'R';
const FAILED: u8 = b'F';

/// How long the daemon's parent process waits after dataset loading starts. This is enough to load small files and to
/// detect corruption near the start of a file.
const LOADING_WAIT: Duration = Duration::from_secs(2);

/// The child's channel for reporting its startup status. If it is dropped without a report, the parent assumes that the
/// child has died.
pub struct Daemon {
    parent: PipeWriter,
}

impl Daemon {
    /// Reports that startup has succeeded so far and that loading begins. The parent then waits at most `LOADING_WAIT`
    /// longer.
    pub fn loading(&mut self) {
        // The write fails only if the parent is gone.
        let _ = self.parent.write_all(&[LOADING]);
    }

    /// Reports that the server is ready. The parent exits with 0, and further output is discarded.
    pub fn ready(mut self) -> io::Result<()> {
        let silenced = null_output().and_then(|null| redirect_output(&null));
        // Notify the parent even if redirecting the output failed, or the parent would wait until the server exits.
        // Ignore a write error, which means that the parent was killed.
        let _ = self.parent.write_all(&[READY]);
        silenced
    }

    /// Reports that startup has failed. The parent prints `reason` and exits with 1. The caller must then exit too.
    pub fn failed(mut self, reason: &str) {
        let message = [&[FAILED], reason.as_bytes()].concat();
        // The write fails only if the parent is gone.
        let _ = self.parent.write_all(&message);
    }
}

/// Forks into the background. Only the child returns. If the child dies without reporting a reason, the parent prints
/// the last lines of `log`.
pub fn daemonize(log: Option<&Path>) -> io::Result<Daemon> {
    let (from_child, to_parent) = io::pipe()?;
    // If no in-memory file can be created, use `/dev/null`. The output of a child that dies is then lost.
    let output = memory_file().or_else(|_| File::options().read(true).write(true).open("/dev/null"))?;
    let log = log.map(|path| (path.to_path_buf(), std::fs::metadata(path).map_or(0, |meta| meta.len())));
    // SAFETY: the process has only one thread at this point, so the child is a complete copy.
    match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => {
            drop(to_parent);
            std::process::exit(report(child, from_child, output, log))
        }
        ForkResult::Child => {
            drop(from_child);
            // Detach from the terminal. Errors are ignored, because the server can run without these steps.
            let _ = setsid();
            let _ = File::open("/dev/null").and_then(|null| duplicate(&null, 0));
            let _ = redirect_output(&output);
            Ok(Daemon { parent: to_parent })
        }
    }
}

/// Runs in the parent: waits for the child's status, prints any message, and returns the exit code.
fn report(child: Pid, mut from_child: PipeReader, mut output: File, log: Option<(PathBuf, u64)>) -> i32 {
    let text = match read_status(&mut from_child) {
        StartupStatus::Ready => return 0,
        StartupStatus::Loading => {
            // Stdout may be closed, which is not an error.
            let _ = writeln!(io::stdout(), "The server is running as process {child} and is still loading its data.");
            return 0;
        }
        StartupStatus::Failed(reason) => format!("{reason}\n"),
        StartupStatus::Died => describe_early_exit(wait(child), &mut output, log),
    };
    // A failure to write to stderr cannot be reported anywhere.
    let _ = io::stderr().write_all(text.as_bytes());
    1
}

/// The startup status that the parent received from the child.
enum StartupStatus {
    Ready,
    /// The child is still loading after `LOADING_WAIT`.
    Loading,
    Failed(String),
    /// The child exited without a report.
    Died,
}

fn read_status(from_child: &mut PipeReader) -> StartupStatus {
    let (mut message, mut piece, mut deadline) = (Vec::new(), [0; 1024], None);
    loop {
        if deadline.is_some_and(|end| !readable_until(from_child, end)) {
            return StartupStatus::Loading;
        }
        match from_child.read(&mut piece) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            // Treat a read error like end of file.
            Ok(0) | Err(_) => break,
            Ok(len) => message.extend_from_slice(&piece[..len]),
        }
        if message.first() == Some(&LOADING) {
            message.remove(0);
            deadline = Some(Instant::now() + LOADING_WAIT);
        }
        if message.first() == Some(&READY) {
            return StartupStatus::Ready;
        }
    }
    match message.split_first() {
        Some((&FAILED, reason)) => StartupStatus::Failed(String::from_utf8_lossy(reason).into_owned()),
        _ => StartupStatus::Died,
    }
}

/// Waits until `file` is readable or at end of file. Returns false if the deadline `end` passes first.
fn readable_until(file: &PipeReader, end: Instant) -> bool {
    loop {
        let left = end.saturating_duration_since(Instant::now()).as_millis();
        let mut polled = [PollFd::new(file.as_fd(), PollFlags::POLLIN)];
        match poll(&mut polled, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)) {
            Ok(0) => return false,
            Err(Errno::EINTR) => {}
            // Treat a poll error as readable, so that the caller's next read reports it.
            Ok(_) | Err(_) => return true,
        }
    }
}

fn describe_early_exit(status: ExitStatus, output: &mut File, log: Option<(PathBuf, u64)>) -> String {
    let mut text = match status {
        ExitStatus::Code(code) => format!("The server exited during startup with status {code}.\n"),
        ExitStatus::Signal(signal) => format!("The server was killed by signal {signal} during startup.\n"),
        ExitStatus::Lost => "The server exited during startup.\n".to_string(),
    };
    text += &tail(output, 0);
    if let Some((path, start)) = log {
        let lines = File::open(&path).map(|mut file| tail(&mut file, start)).unwrap_or_default();
        if !lines.is_empty() {
            text += &format!("The last lines of {}:\n{lines}", path.display());
        }
    }
    text
}

/// Returns the last lines of a file after offset `start`. If the file has become shorter than `start`, the whole file
/// is considered.
fn tail(file: &mut File, start: u64) -> String {
    let len = file.metadata().map_or(0, |meta| meta.len());
    let start = if start > len { 0 } else { start };
    let mut bytes = Vec::new();
    let from = start.max(len.saturating_sub(TAIL_BYTES));
    if file.seek(SeekFrom::Start(from)).and_then(|_| file.read_to_end(&mut bytes)).is_err() {
        return String::new();
    }
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].iter().fold(String::new(), |all, line| all + line + "\n")
}

fn memory_file() -> io::Result<File> {
    // glibc has a wrapper for this system call only since 2.27.
    // SAFETY: the name is a C string. The descriptor is new, so nothing else owns it.
    unsafe {
        match libc::syscall(libc::SYS_memfd_create, c"redis-server start".as_ptr(), libc::MFD_CLOEXEC) {
            -1 => Err(io::Error::last_os_error()),
            fd => Ok(File::from(OwnedFd::from_raw_fd(fd as libc::c_int))),
        }
    }
}

/// Returns a file that discards writes: `/dev/null`, or a pipe without a reader in a chroot that lacks `/dev/null`.
fn null_output() -> io::Result<File> {
    let null = File::options().read(true).write(true).open("/dev/null");
    null.or_else(|_| io::pipe().map(|(_, writer)| OwnedFd::from(writer).into()))
}

fn redirect_output(to: &File) -> io::Result<()> {
    duplicate(to, 1)?;
    duplicate(to, 2)
}

fn duplicate(from: &File, to: libc::c_int) -> io::Result<()> {
    // SAFETY: this replaces one of the three standard descriptors, which no Rust object owns.
    if unsafe { libc::dup2(from.as_raw_fd(), to) } < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::exit_now;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};

    /// Runs `start` as a daemon. Returns the waiting parent's exit code and output.
    fn started(name: &str, log: Option<&Path>, start: impl FnOnce(Daemon)) -> (i32, String) {
        let path = std::env::temp_dir().join(format!("redstart-daemon-{name}-{}", std::process::id()));
        let code = in_child(|| {
            redirect_output(&File::create(&path).unwrap()).unwrap();
            start(daemonize(log).unwrap());
            exit_now(0)
        });
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        (code, text)
    }

    fn say(text: &str) {
        // Avoid `println!`, which the test harness captures.
        crate::sys::log::log_text(text);
    }

    #[test]
    fn the_parent_waits_until_the_child_is_ready() {
        if passed_in_own_process() {
            return;
        }
        let before = std::time::Instant::now();
        let result = started("ready", None, |daemon| {
            say("this is not shown\n");
            std::thread::sleep(std::time::Duration::from_millis(200));
            daemon.ready().unwrap();
        });
        assert_eq!(result, (0, String::new()));
        assert!(before.elapsed().as_millis() >= 200);
    }

    #[test]
    fn child_is_session_leader_with_redirected_output() {
        if passed_in_own_process() {
            return;
        }
        let path = std::env::temp_dir().join(format!("redstart-daemon-facts-{}", std::process::id()));
        let (code, _) = started("session", None, |daemon| {
            // SAFETY: neither call has preconditions.
            let leads = unsafe { libc::getsid(0) == libc::getpid() };
            let parent_output = std::fs::read_link("/proc/self/fd/1").unwrap();
            let facts = format!("{leads} {}", parent_output.display());
            std::fs::write(&path, facts).unwrap();
            daemon.ready().unwrap();
        });
        let facts = std::fs::read_to_string(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(code, 0);
        assert!(facts.starts_with("true /memfd:"), "{facts}");
    }

    #[test]
    fn the_parent_does_not_wait_for_a_long_load() {
        if passed_in_own_process() {
            return;
        }
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut daemon = Daemon { parent: writer };
        daemon.loading();
        let mut byte = [0];
        reader.read_exact(&mut byte).unwrap();
        assert_eq!(byte, [LOADING]);
        assert!(!readable_until(&reader, Instant::now() + Duration::from_millis(20)), "the child is still loading");
        drop(daemon);
        assert!(readable_until(&reader, Instant::now() + Duration::from_secs(60)), "end of file counts as readable");
        let result = started("loads", None, |mut daemon| {
            daemon.loading();
            daemon.failed("Bad file format");
        });
        assert_eq!(result, (1, "Bad file format\n".to_string()));
    }

    #[test]
    fn parent_prints_failure_reason() {
        if passed_in_own_process() {
            return;
        }
        let result = started("failed", None, |daemon| daemon.failed("Could not bind to port 6379"));
        assert_eq!(result, (1, "Could not bind to port 6379\n".to_string()));
    }

    #[test]
    fn parent_prints_last_output_of_dead_child() {
        if passed_in_own_process() {
            return;
        }
        let log = std::env::temp_dir().join(format!("redstart-daemon-log-{}", std::process::id()));
        std::fs::write(&log, "from an earlier run\n").unwrap();
        let (code, text) = started("died", Some(&log), |_daemon| {
            (0..100).for_each(|n| say(&format!("line {n}\n")));
            let mut file = File::options().append(true).open(&log).unwrap();
            file.write_all(b"Bad file format\n").unwrap();
            exit_now(3);
        });
        std::fs::remove_file(&log).unwrap();
        assert_eq!(code, 1);
        assert!(text.starts_with("The server exited during startup with status 3.\nline 88\n"), "{text}");
        assert!(text.ends_with(&format!("line 99\nThe last lines of {}:\nBad file format\n", log.display())), "{text}");
    }
}
