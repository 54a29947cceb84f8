//! Naming, locking and cleanup of temporary data files.
//!
//! A writer holds a lock on its temporary file, which the kernel releases when the process exits. This distinguishes
//! files in use from the leftovers of killed saves. Process ids can collide when containers share a directory, so only
//! the server that holds a lock on the directory uses Redis's pid-only names. Other servers add a random number.
//!
//! Counterpart in C Redis: `temp-%d.rdb` in `rdbSave`, `rdbRemoveTempFile`. Redis does not clean up leftovers.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::data_files::FileAccess;
use super::file_lock::{FlockGuard, LockMode, has_name, try_lock};
use super::lookup::BackgroundTask;

/// The naming scheme for this process's temporary files.
#[derive(Debug, Default)]
pub struct TempNames {
    /// The directory in which this server may use Redis's temporary file names (`temp-PID.rdb`), and the directory lock
    /// that reserves those names.
    plain: Option<(PathBuf, FlockGuard)>,
    /// A random number put before the pid in temporary file names, except in the directory in `plain`.
    number: u32,
}

impl TempNames {
    /// Locks `dir` to reserve Redis's temporary file names (`temp-PID.rdb`), unless another server has done so.
    /// Otherwise names also include `number`, which should be random.
    pub fn claim(dir: &Path, number: u32) -> TempNames {
        // If the directory cannot be locked, temporary file names get a random number, which works equally well.
        let lock = FlockGuard::acquire_dir(dir).ok();
        TempNames { plain: lock.map(|lock| (dir.to_owned(), lock)), number }
    }

    /// Returns the temporary path for process `pid` in `dir`. `before` and `after` surround the id, such as `temp-` and
    /// `.rdb`.
    pub fn path(&self, dir: &Path, (before, after): (&str, &str), pid: u32) -> PathBuf {
        let plain = self.plain.as_ref().is_some_and(|(ours, _)| ours == dir);
        let number = if plain { String::new() } else { format!("{}.", self.number) };
        dir.join(format!("{before}{number}{pid}{after}"))
    }
}

/// Creates and locks a temporary file, replacing any leftover of that name. Fails with `WouldBlock` if another process
/// is writing that file.
pub fn create(path: &Path, access: impl Into<FileAccess>) -> io::Result<File> {
    let access = access.into();
    let file = match access.create_new(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if open(path).is_ok_and(|left| is_held(&left)) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            std::fs::remove_file(path)?;
            access.create_new(path)?
        }
        other => other?,
    };
    // If locking fails, the process id in the name still shows that the file is in use.
    let _ = try_lock(&file, LockMode::Exclusive);
    Ok(file)
}

/// The leftover temporary files that `clear` has removed or kept.
#[derive(Debug, Default)]
pub struct Cleared {
    pub removed: Vec<PathBuf>,
    /// Files that were kept because they may be the operator's snapshots.
    pub kept: Vec<PathBuf>,
}

/// At startup, removes the temporary files left by killed processes, but never the file named `snapshot`. A file that
/// is still locked is removed once the lock is released; a killed process may hold it while blocked on disk I/O.
pub fn clear(dir: &Path, snapshot: &str) -> io::Result<Cleared> {
    let mut cleared = Cleared::default();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().filter(|name| *name != snapshot).and_then(writer_pid) else {
            continue;
        };
        let path = entry.path();
        if !entry.file_type()?.is_file() {
            continue;
        }
        match open(&path) {
            Ok(file) if is_held(&file) => remove_later(file, path),
            _ if may_be_other_server(pid) => {}
            Ok(file) if is_disposable(&file, &path) && std::fs::remove_file(&path).is_ok() => {
                cleared.removed.push(path)
            }
            _ => cleared.kept.push(path),
        }
    }
    Ok(cleared)
}

/// Returns true if the file is the output of an interrupted save or rewrite. Operators give backups names such as
/// `temp-20240131.rdb`, so an RDB file qualifies only by its content: it is empty, or it begins like a snapshot and lacks
/// the end marker, so that no server can load it.
fn is_disposable(file: &File, path: &Path) -> bool {
    const END_MARKER: u8 = 0xff;
    if path.extension().is_some_and(|extension| extension != "rdb") {
        return true;
    }
    let is_unfinished = || {
        let (len, mut head, mut tail) = (file.metadata()?.len(), [0; 9], [0; 49]);
        if len == 0 {
            return Ok(true);
        }
        file.read_exact_at(&mut head, 0)?;
        let start = len.saturating_sub(tail.len() as u64);
        let tail = &mut tail[..(len - start) as usize];
        file.read_exact_at(tail, start)?;
        // Look for the RDB end marker. It is followed by 0 bytes (before RDB version 5), by an 8-byte checksum, or by
        // 48 bytes (`redis-cli --rdb -` adds the 40-byte delimiter of a diskless transfer).
        let has_end = [0, 8, 48].into_iter().any(|after| tail.iter().rev().nth(after) == Some(&END_MARKER));
        io::Result::Ok((head.starts_with(b"REDIS") || head.starts_with(b"VALKEY")) && !has_end)
    };
    is_unfinished().unwrap_or(false)
}

/// Returns true if another process holds the file's lock. Otherwise this takes the lock until `file` is closed.
fn is_held(file: &File) -> bool {
    try_lock(file, LockMode::Exclusive).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn remove_later(file: File, path: PathBuf) {
    let wait_and_remove = move || {
        // A writer that completes its file renames it before it releases the lock. Remove the file only if it still has
        // its temporary name.
        if file.lock().is_ok() && has_name(&file, &path) && is_disposable(&file, &path) {
            let _ = std::fs::remove_file(&path);
        }
    };
    // Ignore errors: if the thread cannot be started, the next startup removes the file.
    let _ = BackgroundTask::spawn("leftovers", wait_and_remove);
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// Extracts the writer's pid from a temporary file name: `temp-PID.rdb` (a save), `temp-TIME.PID.rdb` (a transfer),
/// `temp-rewriteaof-PID.aof` or `temp-rewriteaof-bg-PID.aof`, each with an optional number before the pid.
fn writer_pid(name: &str) -> Option<i32> {
    // An AOF base file that consists of commands has a checksum file, `NAME.aof.sum`. Parse that name like `NAME.aof`.
    let name = name.strip_suffix(".aof.sum").map_or(name, |stem| &name[..stem.len() + ".aof".len()]);
    let (stem, kind) = name.strip_prefix("temp-")?.rsplit_once('.')?;
    let numbers = match kind {
        "rdb" => stem,
        "aof" => {
            let rest = stem.strip_prefix("rewriteaof-")?;
            rest.trim_prefix("bg-")
        }
        _ => return None,
    };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    numbers.split('.').all(is_number).then(|| numbers.rsplit('.').next())??.parse().ok()
}

/// Returns true if `pid` may be a running server such as Redis, which does not lock its temporary files. The process
/// name is checked too, because pids are reused (in containers, on every start).
fn may_be_other_server(pid: i32) -> bool {
    // For kill(2), values below 1 denote process groups, so they cannot be a writer's pid.
    let is_there = pid > 0 && pid as u32 != std::process::id() && kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH);
    // If the process status is unreadable, assume that it is a server.
    is_there && std::fs::read_to_string(format!("/proc/{pid}/status")).map_or(true, |status| is_server(&status))
}

/// Returns true if the contents of `/proc/PID/status` describe a Redis-compatible server that is not a zombie.
fn is_server(status: &str) -> bool {
    let name = status.lines().next().unwrap_or_default();
    ["redis", "valkey", "keydb"].iter().any(|server| name.contains(server)) && !status.contains("\nState:\tZ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::{fork_child, kill_child, report_pipe, wait};

    const RDB: (&str, &str) = ("temp-", ".rdb");

    #[test]
    fn only_one_server_gets_pid_only_names() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let first = TempNames::claim(dir, 1111);
        let second = TempNames::claim(dir, 2222);
        assert_eq!(first.path(dir, RDB, 7), dir.join("temp-7.rdb"));
        assert_eq!(second.path(dir, RDB, 7), dir.join("temp-2222.7.rdb"));
        assert_eq!(first.path(Path::new("/srv"), RDB, 7), Path::new("/srv/temp-1111.7.rdb"));
        drop(first);
        assert_eq!(TempNames::claim(dir, 3333).path(dir, RDB, 7), dir.join("temp-7.rdb"));
    }

    #[test]
    fn writer_pid_is_parsed_only_from_redis_temp_names() {
        let own = [
            "temp-123.rdb",
            "temp-1700000000.123.rdb",
            "temp-99.123.rdb",
            "temp-1700000000.99.123.rdb",
            "temp-rewriteaof-123.aof",
            "temp-rewriteaof-bg-123.aof",
            "temp-rewriteaof-bg-99.123.aof.sum",
        ];
        own.iter().for_each(|name| assert_eq!(writer_pid(name), Some(123), "{name}"));
        for other in ["dump.rdb", "temp-.rdb", "temp-12x.rdb", "temp-x.12.rdb", "temp-7.aof", "temp-1.tmp", "temp-"] {
            assert_eq!(writer_pid(other), None, "{other}");
        }
    }

    #[test]
    fn is_server_checks_process_name_and_state() {
        assert!(is_server("Name:\tredis-server\nUmask:\t0022\nState:\tS (sleeping)\n"));
        assert!(!is_server("Name:\tredis-server\nUmask:\t0022\nState:\tZ (zombie)\n"));
        assert!(!is_server("Name:\tbash\nUmask:\t0022\nState:\tS (sleeping)\n"));
    }

    #[test]
    fn clear_removes_only_leftovers_of_dead_servers() {
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let dead = fork_child(|| 0).unwrap();
        wait(dead);
        let us = std::process::id();
        // Simulates a server's pid that an unrelated process has reused.
        let alive = fork_child(|| {
            std::thread::sleep(std::time::Duration::from_secs(60));
            0
        })
        .unwrap();
        let stale = [dead.as_raw() as u32, us, alive.as_raw() as u32].map(|pid| format!("temp-{pid}.rdb"));
        let kept = ["dump.rdb".to_string(), format!("temp-{dead}.txt")];
        for name in stale.iter().chain(&kept) {
            std::fs::write(dir.join(name), "REDIS0010 interrupted").unwrap();
        }
        std::fs::create_dir(dir.join(format!("temp-0.{dead}.rdb"))).unwrap();
        let mut removed = clear(dir, "dump.rdb").unwrap().removed;
        kill_child(alive);
        wait(alive);
        removed.sort();
        let mut expected = stale.map(|name| dir.join(name));
        expected.sort();
        assert_eq!(removed, expected);
        assert!(kept.iter().all(|name| dir.join(name).exists()));
    }

    #[test]
    fn locked_temp_file_is_removed_after_its_writer_exits() {
        if crate::sys::fork::tests::passed_in_own_process() {
            return;
        }
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("temp-1.rdb");
        let (mut made, mut notify) = report_pipe().unwrap();
        let writing = fork_child(|| {
            let _file = create(&path, 0o644).unwrap();
            notify.send(&Default::default()).unwrap();
            std::thread::sleep(std::time::Duration::from_secs(60));
            0
        })
        .unwrap();
        while made.latest().is_none() {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        // As seen from another container, the pid in the name does not identify the writer, so only the lock protects
        // the file.
        assert_eq!(clear(dir, "dump.rdb").unwrap().removed, Vec::<PathBuf>::new());
        assert_eq!(create(&path, 0o644).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(path.exists());
        kill_child(writing);
        wait(writing);
        let end = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while path.exists() {
            assert!(std::time::Instant::now() < end, "the file must be removed after its writer exits");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
}
