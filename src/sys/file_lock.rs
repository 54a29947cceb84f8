//! One server per data file.
//!
//! *Duty:* a lock that stands for a data file (`dump.rdb`, an append-only folder), so that a second server that
//! would write the same one is refused, and is told who has it.
//! *Does not know:* what happens then.
//! *How:* the lock is on a side file, `.dump.rdb.lock` in the same folder, because the data file itself is replaced by
//! rename with each save. The kernel's lock decides, not the contents: whatever a killed server left there counts for
//! nothing. The contents only say who holds it, or one of those who do: whoever could do without the file may hold its
//! lock together with others of the kind ([`Hold::Shared`]), but not together with one that could not.
//! *Invariants:* the folder's real path is taken, so all ways to name it meet; a holder removes the side file while
//! it still has the lock, and whoever gets a lock checks that it is on the file that has the name now. A child gives
//! its copy of the descriptor back at the fork, so the lock ends with the server even if a child still runs. The file
//! is held open for reading only, so that its file system can be remounted read-only under a running server.
//! *Counterpart in C Redis:* none for RDB and AOF; `clusterLockConfig` for nodes.conf.

#![allow(unsafe_code)]

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

use crate::base::errors::reason;
use crate::sys::files::parent_dir;

/// Who holds a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    pub pid: i32,
    pub port: u16,
    /// The configuration file; empty when there is none.
    pub config: String,
}

/// How a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    Exclusive,
    /// Together with others that hold it so.
    Shared,
}

#[derive(Debug)]
pub enum LockError {
    /// Another process has it. What is known of the holder is missing when it has not written it yet.
    Held { holder: Option<LockInfo>, lock_file: PathBuf },
    /// The lock cannot be tried: no permission, a read-only disk, no such folder.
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

/// A held lock. Dropping it removes the side file and gives the lock back.
#[derive(Debug)]
pub struct FileLock {
    guard: FlockGuard,
    path: PathBuf,
    mode: LockMode,
}

/// An open file under a lock that ends with this process, even if a child lives on.
#[derive(Debug)]
pub struct FlockGuard(File);

/// Descriptors that a child must close. A handful: RDB, AOF (two while `dir` changes), nodes.conf, pid file.
static HELD: [AtomicI32; 16] = [const { AtomicI32::new(-1) }; 16];

const ATTEMPTS_MAX: u32 = 1000;

impl FlockGuard {
    /// Locks the file of this name, which is made if it is not there. `WouldBlock`: another process has it.
    pub fn acquire(path: &Path, mode: LockMode) -> io::Result<FlockGuard> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let file = open(path, false)?;
            let file = match try_lock(&file, mode) {
                // NFS gives a lock that excludes others only to those who may write.
                Err(error) if error.raw_os_error() == Some(libc::EBADF) => {
                    let file = open(path, true)?;
                    try_lock(&file, mode)?;
                    file
                }
                other => other.map(|()| file)?,
            };
            // Else the former holder has removed the file between our open and our lock: ours is on a file without a
            // name, while somebody else may be locking a new one. There are file systems that never say the same twice.
            if has_name(&file, path) || attempts > ATTEMPTS_MAX {
                register_fd(file.as_raw_fd());
                return Ok(FlockGuard(file));
            }
        }
    }

    /// Locks a folder itself.
    pub fn acquire_dir(dir: &Path) -> io::Result<FlockGuard> {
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
    /// Takes the lock of a data file, which need not exist; its folder must.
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

    /// Returns what a process has recorded about itself in the lock files that it has open.
    pub fn info_of_process(pid: u32) -> Option<LockInfo> {
        let lock_files = super::procfs::open_files(pid).filter(|path| path.extension().is_some_and(|e| e == "lock"));
        lock_files.filter(|path| path.is_file()).filter_map(|path| read_info(&path)).find(|info| info.pid == pid as i32)
    }

    /// Holds the lock in another way from now on.
    pub fn set_mode(&mut self, mode: LockMode) -> Result<(), LockError> {
        if mode == self.mode {
            return Ok(());
        }
        if try_lock(&self.guard.0, mode).is_err() {
            // A change that fails has given the lock back. Those who share it let nobody else in meanwhile.
            let _ = try_lock(&self.guard.0, self.mode);
            return Err(LockError::Held { holder: None, lock_file: self.path.clone() });
        }
        self.mode = mode;
        Ok(())
    }

    /// The side file that stands for a data file.
    pub fn path_for(data_file: &Path) -> io::Result<PathBuf> {
        lock_file_path(data_file)
    }

    /// Writes who holds it; for a port or configuration that has changed.
    pub fn update(&self, info: &LockInfo) {
        let text = format!("{} {} {}\n", info.pid, info.port, info.config);
        let options = OpenOptions::new().write(true).truncate(true).custom_flags(libc::O_NOFOLLOW).open(&self.path);
        // On a full disk, others are refused without being told by whom.
        let _ = options.and_then(|mut file| file.write_all(text.as_bytes()));
    }

    /// The side file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // In this order: while the name is there, the lock is. Whoever shares it leaves the name to the others.
        if try_lock(&self.guard.0, LockMode::Exclusive).is_ok() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Closes a child's copies. A lock is the parent's alone: it ends with the parent, not with the last copy.
pub fn close_in_child() {
    for slot in &HELD {
        let fd = slot.swap(-1, SeqCst);
        if fd >= 0 {
            // SAFETY: the child's copy of the descriptor is used by nobody: children end without dropping the owner.
            unsafe { libc::close(fd) };
        }
    }
}

fn register_fd(fd: i32) {
    let free = |slot: &&AtomicI32| slot.compare_exchange(-1, fd, SeqCst, SeqCst).is_ok();
    HELD.iter().find(free).expect("a server holds a handful of locks");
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

/// Others may read it, as far as the umask lets them: servers of two users must meet here, too.
fn open(path: &Path, write: bool) -> io::Result<File> {
    // As a flag, because the standard library makes a file only for writing.
    let flags = libc::O_CREAT | libc::O_NOFOLLOW;
    OpenOptions::new().read(true).write(write).mode(0o644).custom_flags(flags).open(path)
}

/// `WouldBlock`: another process has it.
pub(super) fn try_lock(file: &File, mode: LockMode) -> io::Result<()> {
    let kind = match mode {
        LockMode::Exclusive => libc::LOCK_EX,
        LockMode::Shared => libc::LOCK_SH,
    };
    flock(file, kind | libc::LOCK_NB)
}

/// Waits until nobody else has it.
pub(super) fn lock(file: &File) -> io::Result<()> {
    flock(file, libc::LOCK_EX)
}

fn flock(file: &File, operation: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    match unsafe { libc::flock(file.as_raw_fd(), operation) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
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
    use super::*;
    use crate::sys::fork::tests::in_child;
    use crate::sys::fork::{fork_child, kill_child, report_pipe, wait};

    fn temp_dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("redstart-lock-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        dir
    }

    fn info(port: u16, config: &str) -> LockInfo {
        LockInfo { pid: std::process::id() as i32, port, config: config.to_string() }
    }

    #[test]
    fn second_lock_attempt_fails_and_reports_holder() {
        let dir = temp_dir("held");
        let first = info(6379, "/etc/redis/my redis.conf");
        let lock = FileLock::acquire(&dir.join("dump.rdb"), LockMode::Exclusive, &first).unwrap();
        let held = format!("/proc/self/fdinfo/{}", lock.guard.0.as_raw_fd());
        let flags = std::fs::read_to_string(held).unwrap();
        let flags = flags.lines().find_map(|line| line.strip_prefix("flags:")).unwrap().trim().to_owned();
        assert!(flags.ends_with('0'), "held open for reading only: {flags}");

        // Another way to write the same folder.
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
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0, "nothing stays behind");
        FileLock::acquire(&dir.join("dump.rdb"), LockMode::Exclusive, &first).unwrap();
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn shared_locks_coexist_and_block_exclusive_locks() {
        let dir = temp_dir("shared");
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
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn lock_ends_with_killed_holder_even_if_its_child_lives() {
        let dir = temp_dir("killed");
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
        // The saver closes its copy at its start, which may be a moment away.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        let lock = loop {
            match FileLock::acquire(&data, LockMode::Exclusive, &info(6380, "")) {
                Ok(lock) => break lock,
                Err(error) => assert!(std::time::Instant::now() < deadline, "{error}"),
            }
        };
        kill_child(saver);
        drop(lock);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn child_exit_does_not_release_parent_lock() {
        let dir = temp_dir("child");
        let data = dir.join("dump.rdb");
        let lock = FileLock::acquire(&data, LockMode::Exclusive, &info(6379, "")).unwrap();
        wait(fork_child(|| 0).unwrap());
        assert!(matches!(FileLock::acquire(&data, LockMode::Exclusive, &info(6380, "")), Err(LockError::Held { .. })));
        drop(lock);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn concurrent_lockers_are_mutually_exclusive() {
        let dir = temp_dir("race");
        let (data, inside) = (dir.join("dump.rdb"), dir.join("inside"));
        let racers: Vec<_> = (0..4)
            .map(|_| {
                fork_child(|| {
                    for _ in 0..300 {
                        let Ok(lock) = FileLock::acquire(&data, LockMode::Exclusive, &info(1, "")) else {
                            continue;
                        };
                        // Two holders at once would meet here.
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
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn missing_directory_is_an_io_error() {
        let error =
            FileLock::acquire(Path::new("/nonexistent/dump.rdb"), LockMode::Exclusive, &info(1, "")).unwrap_err();
        assert!(matches!(error, LockError::Io { .. }), "{error}");
    }
}
