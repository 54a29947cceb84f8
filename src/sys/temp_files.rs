//! Temporary data files: whose they are, and when they may go.
//!
//! *Duty:* names that no other server uses, although process ids repeat where containers share a folder; a file that is
//! seen to be in use as long as somebody writes it; clearing away what a killed save left.
//! *Does not know:* formats, or what becomes of a file.
//! *How:* whoever writes a temporary file holds a lock on it, which the kernel takes back with the process. The names are
//! those of Redis, by process id alone, for the server that holds a lock on the folder; all others put a number between
//! that they have drawn.
//! *Counterpart in C Redis:* `rdbSave`'s `temp-%d.rdb`, `rdbRemoveTempFile`. Nothing is cleared away there.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::file_lock::{FlockGuard, LockMode, has_name, lock, try_lock};
use super::files::create_new;
use super::lookup::BackgroundTask;

/// How this process names its temporary files.
#[derive(Debug, Default)]
pub struct TempNames {
    /// The folder whose plain names are ours.
    plain: Option<(PathBuf, FlockGuard)>,
    /// Between the plain name and the process id everywhere else.
    number: u32,
}

impl TempNames {
    /// Takes the plain names of a folder, unless another server has them. `number`: drawn at random.
    pub fn claim(dir: &Path, number: u32) -> TempNames {
        // Where folders cannot be locked the other names are as good.
        let lock = FlockGuard::acquire_dir(dir).ok();
        TempNames { plain: lock.map(|lock| (dir.to_owned(), lock)), number }
    }

    /// The file that process `pid` of this server writes in `folder`: `temp-` and `.rdb` stand around the id.
    pub fn path(&self, dir: &Path, (before, after): (&str, &str), pid: u32) -> PathBuf {
        let plain = self.plain.as_ref().is_some_and(|(ours, _)| ours == dir);
        let number = if plain { String::new() } else { format!("{}.", self.number) };
        dir.join(format!("{before}{number}{pid}{after}"))
    }
}

/// Makes a temporary file and holds it. What was left under its name goes; `WouldBlock`: somebody writes it.
pub fn create(path: &Path, mode: u32) -> io::Result<File> {
    let file = match create_new(path, mode) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if open(path).is_ok_and(|left| is_held(&left)) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            std::fs::remove_file(path)?;
            create_new(path, mode)?
        }
        other => other?,
    };
    // Without a lock its process id must tell that it is in use.
    let _ = try_lock(&file, LockMode::Exclusive);
    Ok(file)
}

/// What [`clear`] did with the files that have a temporary name and no writer.
#[derive(Debug, Default)]
pub struct Cleared {
    pub removed: Vec<PathBuf>,
    /// Files that may be snapshots of the operator.
    pub kept: Vec<PathBuf>,
}

/// Removes the temporary files of killed processes at startup, but never the file named `snapshot`. A file that is still
/// locked, perhaps by a killed save that waits for its disk, is removed when the lock is released.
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
        // The marker is followed by nothing before RDB version 5, else by a checksum of 8 bytes. `redis-cli --rdb -` adds
        // the 40 bytes that end a diskless transfer.
        let has_end = [0, 8, 48].into_iter().any(|after| tail.iter().rev().nth(after) == Some(&END_MARKER));
        io::Result::Ok((head.starts_with(b"REDIS") || head.starts_with(b"VALKEY")) && !has_end)
    };
    is_unfinished().unwrap_or(false)
}

/// Whether somebody writes it. If not, it is ours until `file` is closed.
fn is_held(file: &File) -> bool {
    try_lock(file, LockMode::Exclusive).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn remove_later(file: File, path: PathBuf) {
    let wait_and_remove = move || {
        // What was finished has another name by then.
        if lock(&file).is_ok() && has_name(&file, &path) && is_disposable(&file, &path) {
            let _ = std::fs::remove_file(&path);
        }
    };
    // Without a thread it is left to the next start. Nobody waits for the answer.
    let _ = BackgroundTask::spawn("leftovers", wait_and_remove);
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// The process that wrote a file of one of these names: `temp-PID.rdb` (a save), `temp-TIME.PID.rdb` (a transfer),
/// `temp-rewriteaof-PID.aof` and `temp-rewriteaof-bg-PID.aof`, each with or without a number before the id.
fn writer_pid(name: &str) -> Option<i32> {
    // Beside a base of commands lie its sums.
    let name = name.strip_suffix(".aof.sum").map_or(name, |stem| &name[..stem.len() + ".aof".len()]);
    let (stem, kind) = name.strip_prefix("temp-")?.rsplit_once('.')?;
    let numbers = match kind {
        "rdb" => stem,
        "aof" => {
            let rest = stem.strip_prefix("rewriteaof-")?;
            rest.strip_prefix("bg-").unwrap_or(rest)
        }
        _ => return None,
    };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    numbers.split('.').all(is_number).then(|| numbers.rsplit('.').next())??.parse().ok()
}

/// Whether a server that holds no locks may be writing this: another one than Redstart. Process ids repeat, in
/// containers even with each start.
fn may_be_other_server(pid: i32) -> bool {
    // Numbers below 1 mean groups of processes to kill(2), and nobody's file.
    let is_there = pid > 0 && pid as u32 != std::process::id() && kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH);
    // A process that tells nothing of itself may be one.
    is_there && std::fs::read_to_string(format!("/proc/{pid}/status")).map_or(true, |status| is_server(&status))
}

/// By what the kernel tells of a process. One that has ended and that nobody has collected writes no more.
fn is_server(status: &str) -> bool {
    let name = status.lines().next().unwrap_or_default();
    ["redis", "valkey", "keydb"].iter().any(|server| name.contains(server)) && !status.contains("\nState:\tZ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fork::{fork_child, kill_child, report_pipe, wait};

    fn temp_dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("redstart-temp-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        dir
    }

    const RDB: (&str, &str) = ("temp-", ".rdb");

    #[test]
    fn only_one_server_gets_pid_only_names() {
        let dir = temp_dir("names");
        let first = TempNames::claim(&dir, 1111);
        let second = TempNames::claim(&dir, 2222);
        assert_eq!(first.path(&dir, RDB, 7), dir.join("temp-7.rdb"));
        assert_eq!(second.path(&dir, RDB, 7), dir.join("temp-2222.7.rdb"));
        assert_eq!(first.path(Path::new("/srv"), RDB, 7), Path::new("/srv/temp-1111.7.rdb"));
        drop(first);
        assert_eq!(TempNames::claim(&dir, 3333).path(&dir, RDB, 7), dir.join("temp-7.rdb"));
        std::fs::remove_dir_all(dir).unwrap();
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
        let dir = temp_dir("stale");
        let dead = fork_child(|| 0).unwrap();
        wait(dead);
        let us = std::process::id();
        // Its id was that of a server, and was given anew.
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
        let mut removed = clear(&dir, "dump.rdb").unwrap().removed;
        kill_child(alive);
        wait(alive);
        removed.sort();
        let mut expected = stale.map(|name| dir.join(name));
        expected.sort();
        assert_eq!(removed, expected);
        assert!(kept.iter().all(|name| dir.join(name).exists()));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn locked_temp_file_is_removed_after_its_writer_exits() {
        let dir = temp_dir("held");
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
        // As another container sees it, where the id is nobody's.
        assert_eq!(clear(&dir, "dump.rdb").unwrap().removed, Vec::<PathBuf>::new());
        assert_eq!(create(&path, 0o644).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(path.exists());
        kill_child(writing);
        wait(writing);
        let end = std::time::Instant::now() + std::time::Duration::from_secs(30);
        while path.exists() {
            assert!(std::time::Instant::now() < end, "it has no writer any more");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
