//! Process-level utilities: the open file limit, memory usage, CPU time and the pid file.
//!
//! Invariants: limits are only ever raised. Only its owner writes or removes the pid file.
//!
//! Counterpart in C Redis: `adjustOpenFilesLimit`, `createPidFile`, `zmalloc_get_rss`, the `getrusage` calls.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use redstart_base::num;

use super::file_lock::{FlockGuard, LockMode};
use super::kernel;

/// The result of raising the open file limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NofileLimit {
    /// The previous limit.
    pub(crate) was: u64,
    /// The new limit: at least the requested value, or else the highest possible one.
    pub got: u64,
    /// The error, if the requested limit was not reached.
    pub(crate) refused: Option<Errno>,
}

/// Raises the open file limit to `want`, or as far as the kernel allows. Never lowers it.
pub fn adjust_nofile_limit(want: u64) -> io::Result<NofileLimit> {
    let (was, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if was >= want {
        return Ok(NofileLimit { was, got: was, refused: None });
    }
    let Err(refused) = setrlimit(Resource::RLIMIT_NOFILE, want, hard.max(want)) else {
        return Ok(NofileLimit { was, got: want, refused: None });
    };
    // A privileged process can go up to `fs.nr_open`, and any other up to its hard limit.
    let ceiling = std::fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok());
    for limit in [ceiling.unwrap_or(hard), hard].map(|limit| limit.min(want)) {
        if limit > was && setrlimit(Resource::RLIMIT_NOFILE, limit, hard.max(limit)).is_ok() {
            let refused = (limit < want).then_some(refused);
            return Ok(NofileLimit { was, got: limit, refused });
        }
    }
    Ok(NofileLimit { was, got: was, refused: Some(refused) })
}

/// Returns true if this process may execute `program`.
pub fn may_execute(program: &Path) -> bool {
    nix::unistd::access(program, nix::unistd::AccessFlags::X_OK).is_ok()
}

/// The working directory in which the process was started.
static START_DIR: std::sync::OnceLock<std::path::PathBuf> = std::sync::OnceLock::new();

/// Records the working directory for `exec_program`. Must be called before the process changes it.
pub fn remember_start_dir() {
    if let Ok(dir) = std::env::current_dir() {
        let _ = START_DIR.set(dir);
    }
}

/// Replaces this process with `program`, called with `argv`. Returns only on failure. All descriptors except the three
/// standard ones are closed on exec.
pub fn exec_program(program: &Path, argv: &[OsString]) -> io::Error {
    // Relative paths in the arguments and the configuration refer to the original working directory. Absolute paths
    // work even if it no longer exists.
    if let Some(dir) = START_DIR.get() {
        let _ = std::env::set_current_dir(dir);
    }
    let mut command = std::process::Command::new(program);
    if let Some((name, arguments)) = argv.split_first() {
        command.arg0(name).args(arguments);
    }
    command.exec()
}

/// Returns the bytes in transparent huge pages. The cost is proportional to the mapped memory.
pub fn huge_page_bytes() -> u64 {
    let smaps = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap_or_default();
    let line = smaps.lines().find_map(|line| line.strip_prefix("AnonHugePages:"));
    let kilobytes = line.and_then(|rest| rest.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

/// Returns the resident set size in bytes.
pub fn rss_bytes() -> u64 {
    // The file is one line of seven numbers. Use a single read, because the kernel regenerates it for each read.
    let mut line = [0; 256];
    let read = File::open("/proc/self/statm").and_then(|mut file| file.read(&mut line)).unwrap_or(0);
    let pages = line[..read].split(|byte| *byte == b' ').nth(1).and_then(num::parse_u64).unwrap_or(0);
    pages * kernel::page_size() as u64
}

/// CPU time in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    pub user_us: u64,
    pub sys_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CpuScope {
    /// All threads of this process.
    Process,
    /// The calling thread.
    Thread,
    /// Child processes that have exited and been reaped.
    Children,
}

pub fn cpu_time(scope: CpuScope) -> CpuTime {
    let target = match scope {
        CpuScope::Process => UsageWho::RUSAGE_SELF,
        CpuScope::Thread => UsageWho::RUSAGE_THREAD,
        CpuScope::Children => UsageWho::RUSAGE_CHILDREN,
    };
    let us = |time: nix::sys::time::TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
    getrusage(target).map_or_else(
        |_| CpuTime::default(),
        |usage| CpuTime { user_us: us(usage.user_time()), sys_us: us(usage.system_time()) },
    )
}

/// Returns the effective user's name, or the numeric uid if it has no name.
pub fn user_name() -> String {
    let uid = nix::unistd::geteuid();
    match nix::unistd::User::from_uid(uid) {
        Ok(Some(user)) => user.name,
        _ => uid.to_string(),
    }
}

/// The pid file. The process that created it owns it for as long as that process runs.
#[derive(Debug)]
pub struct PidFile {
    path: PathBuf,
    /// The lock on the pid file, or `None` if the file system does not support locks.
    _lock: Option<FlockGuard>,
}

impl PidFile {
    /// Locks and writes the pid file. Fails with `WouldBlock` if another running server owns it. Rejects a symlink,
    /// which another user may have planted.
    pub fn write(path: &Path) -> io::Result<PidFile> {
        let lock = match FlockGuard::acquire(path, LockMode::Exclusive) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            other => other.ok(),
        };
        let mut options = std::fs::OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o644).custom_flags(libc::O_NOFOLLOW);
        options.open(path)?.write_all(format!("{}\n", std::process::id()).as_bytes())?;
        // Store an absolute path, because the working directory may change.
        Ok(PidFile { path: std::path::absolute(path)?, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the file, unless it holds another process's id by now.
    pub fn remove(self) {
        if read_pid_file(&self.path) == Some(std::process::id()) {
            // A file that cannot be removed does no harm: the next start overwrites it.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Reads the process id from a pid file.
pub fn read_pid_file(path: &Path) -> Option<u32> {
    std::fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};

    #[test]
    fn the_limit_is_raised_but_never_lowered() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            setrlimit(Resource::RLIMIT_NOFILE, 500, 1000).unwrap();
            assert_eq!(adjust_nofile_limit(100).unwrap(), NofileLimit { was: 500, got: 500, refused: None });
            assert_eq!(adjust_nofile_limit(800).unwrap(), NofileLimit { was: 500, got: 800, refused: None });
            let _ = nix::unistd::setuid(nix::unistd::Uid::from_raw(65534));
            let most = adjust_nofile_limit(5000).unwrap();
            i32::from(most != NofileLimit { was: 800, got: 1000, refused: Some(Errno::EPERM) })
        });
        assert_eq!(code, 0);
    }

    #[test]
    fn excessive_nofile_limit_is_capped() {
        if passed_in_own_process() {
            return;
        }
        let code = in_child(|| {
            // The kernel caps root at `fs.nr_open`, and other users at their hard limit.
            let (_, hard) = nix::sys::resource::getrlimit(Resource::RLIMIT_NOFILE).unwrap();
            let result = adjust_nofile_limit(1 << 40).unwrap();
            let (soft, _) = nix::sys::resource::getrlimit(Resource::RLIMIT_NOFILE).unwrap();
            i32::from(result.got != soft || result.got < hard.min(1024) || result.refused.is_none())
        });
        assert_eq!(code, 0);
    }

    const USER_TIME_US: u64 = 20_000;

    /// Runs until the user time of `scope` has grown by `USER_TIME_US`. Running for a fixed duration would not be
    /// enough, because a process on a busy machine may get almost no CPU time in it.
    fn use_user_time(scope: CpuScope) {
        let target = cpu_time(scope).user_us + USER_TIME_US;
        let start = std::time::Instant::now();
        while cpu_time(scope).user_us < target {
            assert!(start.elapsed().as_secs() < 60, "the user time does not grow");
            for _ in 0..10_000 {
                std::hint::spin_loop();
            }
        }
    }

    #[test]
    fn rss_and_cpu_time_are_plausible() {
        let rss = rss_bytes();
        assert!(rss > 1 << 20 && rss < 1 << 40, "{rss}");
        let before = cpu_time(CpuScope::Thread);
        use_user_time(CpuScope::Thread);
        let after = cpu_time(CpuScope::Thread);
        assert!(after.user_us + after.sys_us > before.user_us + before.sys_us);
        let all = cpu_time(CpuScope::Process);
        assert!(all.user_us + all.sys_us >= after.user_us + after.sys_us);
        assert!(!user_name().is_empty());
    }

    #[test]
    fn cpu_time_of_children_is_counted_separately() {
        if passed_in_own_process() {
            return;
        }
        let before = cpu_time(CpuScope::Children);
        let code = in_child(|| {
            use_user_time(CpuScope::Process);
            0
        });
        assert_eq!(code, 0);
        assert!(cpu_time(CpuScope::Children).user_us >= before.user_us + USER_TIME_US);
    }

    #[test]
    fn pid_file_is_removed_only_if_it_holds_own_pid() {
        let path = std::env::temp_dir().join(format!("redstart-pidfile-{}", std::process::id()));
        let file = PidFile::write(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        assert_eq!(PidFile::write(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        file.remove();
        assert!(!path.exists());
        let file = PidFile::write(&path).unwrap();
        std::fs::write(&path, "1\n").unwrap();
        file.remove();
        assert!(path.exists());
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/nonexistent/target", &path).unwrap();
        assert!(PidFile::write(&path).is_err());
        std::fs::remove_file(&path).unwrap();
    }
}
