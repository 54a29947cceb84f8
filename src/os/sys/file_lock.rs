//! Locks that keep two servers from writing the same data file.
//!
//! A lock protects a data file such as `dump.rdb` or an AOF directory. It is taken on a separate lock file in the same
//! directory (`.dump.rdb.lock`), because each save replaces the data file by renaming. Only the kernel's `flock`
//! matters, so a lock file left by a killed server has no effect. The file's contents merely identify a holder for
//! error messages. Servers that do not depend on the data file can share its lock (`LockMode::Shared`), but not with a
//! server that does.
//!
//! Invariants: the directory's path is canonicalized, so all spellings lead to the same lock. A holder removes the lock
//! file while it still holds the lock, and a new holder verifies that it has locked the file that currently has that
//! name. A forked child closes its copy of the descriptor, so the lock ends with the server. The file is held open
//! read-only, so its file system can be remounted read-only.
//!
//! Counterpart in C Redis: none for RDB and AOF; `clusterLockConfig` for nodes.conf.

#![allow(unsafe_code)]

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

use redstart_base::errors::reason;

use crate::sys::files::parent_dir;

/// Identifies the holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    pub pid: i32,
    pub port: u16,
    /// The path of the lock holder's configuration file; empty when there is none.
    pub config: String,
}

/// Whether a lock is exclusive or shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    Exclusive,
    /// Compatible with other shared holders.
    Shared,
}

#[derive(Debug)]
pub enum LockError {
    /// Another process holds the lock. `holder` is `None` if that process has not written its details yet.
    Held { holder: Option<LockInfo>, lock_file: PathBuf },
    /// Locking could not be attempted, for example because of permissions, a read-only disk or a missing directory.
    Io { error: io::Error, lock_file: PathBuf },
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockError::Held { holder: Some(LockInfo { pid, port, config }), .. } if config.is_empty() => {
                write!(f, "held by process {pid}, port {port}")
            }
            LockError::Held { holder: Some(LockInfo { pid, port, config }), .. } => {
                write!(f, "held by process {pid}, port {port}, configured by {config}")
            }
            LockError::Held { holder: None, .. } => write!(f, "held by another process"),
            LockError::Io { error, lock_file } => write!(f, "{}: {}", lock_file.display(), reason(error)),
        }
    }
}

impl std::error::Error for LockError {}

/// A held lock. Dropping it removes the lock file and releases the lock.
#[derive(Debug)]
pub struct FileLock {
    guard: FlockGuard,
    path: PathBuf,
    mode: LockMode,
}

/// An open, locked file. The lock ends with this process, even if a forked child outlives it.
#[derive(Debug)]
pub struct FlockGuard(File);

/// The descriptors of all held file locks, which a forked child must close. There are only a few: RDB, AOF (two while
/// `dir` changes), nodes.conf and the pid file.
static HELD: [AtomicI32; 16] = [const { AtomicI32::new(-1) }; 16];

const ATTEMPTS_MAX: u32 = 1000;

impl FlockGuard {
    /// Locks the file at `path`, creating it if necessary. Fails with `WouldBlock` if another process holds the lock.
    pub fn acquire(path: &Path, mode: LockMode) -> io::Result<FlockGuard> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let file = open(path, false)?;
            let file = match try_lock(&file, mode) {
                // NFS grants an exclusive lock only on a descriptor that is open for writing.
                Err(error) if error.raw_os_error() == Some(libc::EBADF) => {
                    let file = open(path, true)?;
                    try_lock(&file, mode)?;
                    file
                }
                other => other.map(|()| file)?,
            };
            // Retry if the previous holder unlinked the file between the open and the lock, because another process may
            // then lock a new file of that name. The attempts are limited, because some file systems do not report
            // stable inode numbers.
            if has_name(&file, path) || attempts > ATTEMPTS_MAX {
                register_fd(file.as_raw_fd());
                return Ok(FlockGuard(file));
            }
        }
    }

    /// Takes an exclusive lock on a directory itself.
    pub(crate) fn acquire_dir(dir: &Path) -> io::Result<FlockGuard> {
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?;
        try_lock(&file, LockMode::Exclusive)?;
        register_fd(file.as_raw_fd());
        Ok(FlockGuard(file))
    }
}

impl Drop for FlockGuard {
    fn drop(&mut self) {
        unregister_fd(self.0.as_raw_fd());
    }
}

impl FileLock {
    /// Acquires the lock for a data file. The file need not exist, but its directory must.
    pub fn acquire(data_file: &Path, mode: LockMode, info: &LockInfo) -> Result<FileLock, LockError> {
        let io_error = |error, lock_file: &Path| LockError::Io { error, lock_file: lock_file.to_path_buf() };
        let path = lock_file_path(data_file).map_err(|error| io_error(error, data_file))?;
        match FlockGuard::acquire(&path, mode) {
            Ok(guard) => {
                let lock = FileLock { guard, path, mode };
                lock.update(info);
                Ok(lock)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(LockError::Held { holder: read_info(&path), lock_file: path })
            }
            Err(error) => Err(io_error(error, &path)),
        }
    }

    /// Returns [`LockError::Held`] if [`FileLock::acquire`] would return it now. Creates and changes no file.
    pub fn probe(data_file: &Path, mode: LockMode) -> Result<(), LockError> {
        let Ok(path) = lock_file_path(data_file) else { return Ok(()) };
        let file = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(&path);
        match file.and_then(|file| try_lock(&file, mode)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(LockError::Held { holder: read_info(&path), lock_file: path })
            }
            _ => Ok(()),
        }
    }

    /// Returns the holder details that process `pid` has written to the lock files that it has open.
    pub fn info_of_process(pid: u32) -> Option<LockInfo> {
        let lock_files = super::procfs::open_files(pid).filter(|path| path.extension().is_some_and(|e| e == "lock"));
        lock_files.filter(|path| path.is_file()).filter_map(|path| read_info(&path)).find(|info| info.pid == pid as i32)
    }

    /// Converts the lock from shared to exclusive, or the reverse.
    pub fn set_mode(&mut self, mode: LockMode) -> Result<(), LockError> {
        if mode == self.mode {
            return Ok(());
        }
        if try_lock(&self.guard.0, mode).is_err() {
            // A failed `flock` conversion releases the lock, so take it again in the previous mode. No process can take
            // an exclusive lock meanwhile, because the shared holders that made the conversion fail still have theirs.
            let _ = try_lock(&self.guard.0, self.mode);
            return Err(LockError::Held { holder: None, lock_file: self.path.clone() });
        }
        self.mode = mode;
        Ok(())
    }

    /// Returns the path of the lock file for a data file.
    pub fn path_for(data_file: &Path) -> io::Result<PathBuf> {
        lock_file_path(data_file)
    }

    /// Writes the holder's details to the lock file. Call this again when the port or the configuration file changes.
    pub fn update(&self, info: &LockInfo) {
        let text = format!("{} {} {}\n", info.pid, info.port, info.config);
        let options = OpenOptions::new().write(true).truncate(true).custom_flags(libc::O_NOFOLLOW).open(&self.path);
        // On a full disk the lock still works, but other servers cannot report who holds it.
        let _ = options.and_then(|mut file| file.write_all(text.as_bytes()));
    }

    /// Returns the path of the lock file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Remove the file before the lock is released, and only if no other process shares the lock.
        if try_lock(&self.guard.0, LockMode::Exclusive).is_ok() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Closes the lock descriptors in a forked child, so that the locks are released when the parent exits.
pub(crate) fn close_in_child() {
    for slot in &HELD {
        let fd = slot.swap(-1, SeqCst);
        if fd >= 0 {
            // SAFETY: the child never uses or closes this descriptor again, because it exits without running
            // destructors.
            unsafe { libc::close(fd) };
        }
    }
}

fn register_fd(fd: i32) {
    let free = |slot: &&AtomicI32| slot.compare_exchange(-1, fd, SeqCst, SeqCst).is_ok();
    HELD.iter().find(free).expect("a server holds at most 16 locks");
}

fn unregister_fd(fd: i32) {
    for slot in &HELD {
        let _ = slot.compare_exchange(fd, -1, SeqCst, SeqCst);
    }
}

fn lock_file_path(data_file: &Path) -> io::Result<PathBuf> {
    let dir = parent_dir(data_file).canonicalize()?;
    let name = data_file.file_name().ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    let mut lock_name = std::ffi::OsString::from(".");
    lock_name.push(name);
    lock_name.push(".lock");
    Ok(dir.join(lock_name))
}

/// Opens or creates a lock file. It is world-readable, subject to the umask, so that servers of different users can
/// lock it.
fn open(path: &Path, write: bool) -> io::Result<File> {
    // Pass O_CREAT as a flag, because `OpenOptions::create` requires write access.
    let flags = libc::O_CREAT | libc::O_NOFOLLOW;
    OpenOptions::new().read(true).write(write).mode(0o644).custom_flags(flags).open(path)
}

/// Locks `file` without blocking. Fails with `WouldBlock` if another process holds the lock.
pub(super) fn try_lock(file: &File, mode: LockMode) -> io::Result<()> {
    match mode {
        LockMode::Exclusive => Ok(file.try_lock()?),
        LockMode::Shared => Ok(file.try_lock_shared()?),
    }
}

pub(super) fn has_name(file: &File, path: &Path) -> bool {
    match (file.metadata(), std::fs::symlink_metadata(path)) {
        (Ok(ours), Ok(named)) => (ours.dev(), ours.ino()) == (named.dev(), named.ino()),
        _ => false,
    }
}

fn read_info(path: &Path) -> Option<LockInfo> {
    let mut text = String::new();
    File::open(path).ok()?.take(4096).read_to_string(&mut text).ok()?;
    let mut fields = text.trim_end_matches('\n').splitn(3, ' ');
    Some(LockInfo {
        pid: fields.next()?.parse().ok()?,
        port: fields.next()?.parse().ok()?,
        config: fields.next()?.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::sys::fork::tests::{in_child, passed_in_own_process};
    use crate::sys::fork::{fork_child, kill_child, report_pipe, wait};

    fn info(port: u16, config: &str) -> LockInfo {
        LockInfo { pid: std::process::id() as i32, port, config: config.to_string() }
    }

    #[test]
    fn second_lock_attempt_fails_and_reports_holder() {
        if passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let first = info(6379, "/etc/redis/my redis.conf");
        let lock = FileLock::acquire(&dir.join("dump.rdb"), LockMode::Exclusive, &first).unwrap();
        let held = format!("/proc/self/fdinfo/{}", lock.guard.0.as_raw_fd());
        let flags = std::fs::read_to_string(held).unwrap();
        let flags = flags.lines().find_map(|line| line.strip_prefix("flags:")).unwrap().trim().to_owned();
        assert!(flags.ends_with('0'), "held open for reading only: {flags}");

        // A different spelling of the same directory.
        let other_way = dir.join("..").join(dir.file_name().unwrap()).join("dump.rdb");
        let error = FileLock::acquire(&other_way, LockMode::Exclusive, &info(6380, "")).unwrap_err();
        let pid = std::process::id();
        let text = format!("held by process {pid}, port 6379, configured by /etc/redis/my redis.conf");
        assert_eq!(error.to_string(), text);

        lock.update(&info(7, ""));
        let error = FileLock::acquire(&other_way, LockMode::Exclusive, &info(6380, "")).unwrap_err();
        assert_eq!(error.to_string(), format!("held by process {pid}, port 7"));

        let neighbour = FileLock::acquire(&dir.join("dump-6380.rdb"), LockMode::Exclusive, &info(6380, "")).unwrap();
        drop((lock, neighbour));
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0, "no lock file must remain");
        FileLock::acquire(&dir.join("dump.rdb"), LockMode::Exclusive, &first).unwrap();
    }

    #[test]
    fn shared_locks_coexist_and_block_exclusive_locks() {
        if passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let data = dir.join("dump.rdb");
        let mut first = FileLock::acquire(&data, LockMode::Shared, &info(1, "")).unwrap();
        let second = FileLock::acquire(&data, LockMode::Shared, &info(2, "")).unwrap();
        assert!(FileLock::acquire(&data, LockMode::Exclusive, &info(3, "")).is_err());
        assert!(first.set_mode(LockMode::Exclusive).is_err());
        drop(second);
        assert!(first.path().exists(), "it is still held");
        first.set_mode(LockMode::Exclusive).unwrap();
        assert!(FileLock::acquire(&data, LockMode::Shared, &info(3, "")).is_err());
        let path = first.path().to_owned();
        drop(first);
        assert!(!path.exists());
    }

    #[test]
    fn lock_ends_with_killed_holder_even_if_its_child_lives() {
        if passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let data = dir.join("dump.rdb");
        let (mut grandchild, mut writer) = report_pipe().unwrap();
        let code = in_child(|| {
            let _lock = FileLock::acquire(&data, LockMode::Exclusive, &info(6379, "")).unwrap();
            let saver = fork_child(|| {
                std::thread::sleep(std::time::Duration::from_secs(60));
                0
            });
            let report =
                crate::sys::fork::ChildReport { keys_total: saver.unwrap().as_raw() as u64, ..Default::default() };
            writer.send(&report).unwrap();
            crate::sys::fork::exit_now(9)
        });
        let saver = crate::sys::fork::Pid::from_raw(grandchild.latest().unwrap().keys_total as i32);
        assert_eq!(code, 9);
        assert!(dir.join(".dump.rdb.lock").exists(), "killed without tidying up");
        // Retry for a while, because the forked child may not have closed its copy of the lock descriptor yet.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        let lock = loop {
            match FileLock::acquire(&data, LockMode::Exclusive, &info(6380, "")) {
                Ok(lock) => break lock,
                Err(error) => assert!(std::time::Instant::now() < deadline, "{error}"),
            }
        };
        kill_child(saver);
        drop(lock);
    }

    #[test]
    fn child_exit_does_not_release_parent_lock() {
        if passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let data = dir.join("dump.rdb");
        let lock = FileLock::acquire(&data, LockMode::Exclusive, &info(6379, "")).unwrap();
        wait(fork_child(|| 0).unwrap());
        assert_matches!(FileLock::acquire(&data, LockMode::Exclusive, &info(6380, "")), Err(LockError::Held { .. }));
        drop(lock);
    }

    #[test]
    fn concurrent_lockers_are_mutually_exclusive() {
        if passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let (data, inside) = (dir.join("dump.rdb"), dir.join("inside"));
        let racers: Vec<_> = (0..4)
            .map(|_| {
                fork_child(|| {
                    for _ in 0..300 {
                        let Ok(lock) = FileLock::acquire(&data, LockMode::Exclusive, &info(1, "")) else {
                            continue;
                        };
                        // Only the lock holder creates the file `inside`, so creating it fails if two processes hold
                        // the lock at once.
                        if crate::sys::files::create_new_private(&inside).is_err() {
                            return 1;
                        }
                        std::fs::remove_file(&inside).unwrap();
                        drop(lock);
                    }
                    0
                })
                .unwrap()
            })
            .collect();
        for racer in racers {
            assert_eq!(wait(racer), crate::sys::fork::ExitStatus::Code(0));
        }
    }

    #[test]
    fn missing_directory_is_an_io_error() {
        let error =
            FileLock::acquire(Path::new("/nonexistent/dump.rdb"), LockMode::Exclusive, &info(1, "")).unwrap_err();
        assert_matches!(error, LockError::Io { .. }, "{error}");
    }
}
