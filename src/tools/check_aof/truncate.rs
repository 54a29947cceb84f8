//! Preparation for truncating an AOF: locking it and saving the removed tail.
//!
//! Takes the lock that a running server holds on its AOF, checks for disk space and copies the tail to a new file. The
//! caller chooses the offset and asks the user.
//!
//! Invariants: this module never writes to the AOF.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use redstart_os::sys::data_files;
use redstart_os::sys::file_lock::{FileLock, FlockGuard, LockError, LockInfo, LockMode};
use redstart_os::sys::{clock, files, fsync};
use redstart_store::aof::Manifest;

/// Locks the AOF that `part` belongs to, so that no server can use it until the lock is dropped. Fails if a running
/// server holds the lock.
pub fn lock_aof(part: &Path) -> Result<Option<FileLock>, LockError> {
    let info = LockInfo { pid: std::process::id() as i32, port: 0, config: "redis-check-aof".to_owned() };
    match FileLock::acquire(&lock_path(part), LockMode::Exclusive, &info) {
        Ok(lock) => Ok(Some(lock)),
        // Continue without a lock: if this directory does not allow locking, no server holds a lock either.
        Err(LockError::Io { .. }) => Ok(None),
        Err(held) => Err(held),
    }
}

/// Returns the path under which a server locks the AOF: `appendonly.aof` for `appendonly.aof.1.incr.aof`.
fn lock_path(part: &Path) -> PathBuf {
    let name = part.file_name().unwrap_or_default().as_bytes();
    let numbered = |kind: &[u8]| {
        let end = name.windows(kind.len()).rposition(|window| window == kind)?;
        let dot = name[..end].iter().rposition(|byte| *byte == b'.')?;
        (dot + 1 < end && name[dot + 1..end].iter().all(u8::is_ascii_digit)).then_some(dot)
    };
    let len = numbered(b".incr.").or_else(|| numbered(b".base.")).unwrap_or(name.len());
    part.with_file_name(OsStr::from_bytes(&name[..len]))
}

/// Returns the position files of stopped cluster nodes in the data directory of the AOF file `part`. With such a file,
/// a master would take a deliberate change for a loss, and would let a replica with the unwanted data take over.
pub fn position_files(part: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(files::parent_dir(part).join("..")).into_iter().flatten().flatten();
    // Nodes can share a directory, and `part` can be in a copy of the AOF directory. A running node locks nodes.conf.
    let is_running = |nodes: &Path| {
        FlockGuard::acquire(nodes, LockMode::Shared).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    let is_position_file = |path: &PathBuf| {
        path.extension() == Some(OsStr::new("position"))
            && std::fs::read_to_string(path.with_extension("")).is_ok_and(|nodes| nodes.contains(" positionFile 1"))
            && !is_running(&path.with_extension(""))
    };
    entries.map(|entry| entry.path()).filter(is_position_file).collect()
}

/// Keeps the files of an AOF in a new subdirectory, and returns its path. The last file is copied, because it can still
/// be appended to or truncated again. The others are hard-linked.
pub fn copy_aof(manifest_path: &Path, manifest: &Manifest) -> io::Result<PathBuf> {
    let mut names: Vec<&OsStr> = manifest.to_load().map(|file| OsStr::from_bytes(&file.name)).collect();
    let last_name = names.pop().ok_or(ErrorKind::NotFound)?;
    let last = manifest_path.with_file_name(last_name);
    // The server needs free space too.
    let needed = 2 * last.metadata()?.len();
    if files::available_bytes(files::parent_dir(&last)).is_some_and(|free| free < needed) {
        return Err(Errno::ENOSPC.into());
    }
    let dir = manifest_path.with_extension(format!("recovered-{}", clock::wall_us() / 1000));
    std::fs::create_dir(&dir)?;
    fsync::all(&data_files::copy(&last, &dir.join(last_name))?)?;
    // The files must be durable before the manifest lists them.
    for names in [names, Vec::from_iter(manifest_path.file_name())] {
        names.iter().try_for_each(|name| std::fs::hard_link(manifest_path.with_file_name(name), dir.join(name)))?;
        files::fsync_dir(&dir)?;
    }
    files::fsync_dir(files::parent_dir(&dir))?;
    Ok(dir)
}

/// Removes a file so that it does not return after a power failure.
pub fn remove_durably(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)?;
    files::fsync_dir(files::parent_dir(path))
}

/// Checks that there is disk space to save the `len` bytes that start at offset `from`.
pub fn check_disk_space(path: &Path, from: u64, len: u64) -> io::Result<()> {
    let (tail_path, file) = create_tail_file(path, from)?;
    let reserved = fallocate(&file, FallocateFlags::empty(), 0, len as i64);
    std::fs::remove_file(tail_path)?;
    match reserved {
        // Some file systems do not support preallocation.
        Ok(()) | Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Copies everything from offset `from` on to a new file in the same directory and returns its path.
pub fn save_tail(path: &Path, file: &mut File, from: u64) -> io::Result<PathBuf> {
    let (tail_path, mut copy) = create_tail_file(path, from)?;
    file.seek(SeekFrom::Start(from))?;
    let copied = io::copy(file, &mut copy)
        .and_then(|_| fsync::all(&copy))
        .and_then(|()| files::fsync_dir(files::parent_dir(&tail_path)));
    if let Err(error) = copied {
        // A partial copy is useless. Report the copy error even if the removal fails.
        let _ = std::fs::remove_file(&tail_path);
        return Err(error);
    }
    Ok(tail_path)
}

/// Creates the backup file for the bytes that are cut off from offset `from` on. It is named as the server would name
/// it.
fn create_tail_file(path: &Path, from: u64) -> io::Result<(PathBuf, File)> {
    let (mut number, seconds) = (0, clock::wall_us() / 1_000_000);
    loop {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".cut-{from}-{seconds}"));
        if number > 0 {
            name.push(format!(".{number}"));
        }
        let tail_path = PathBuf::from(name);
        match files::create_new_private(&tail_path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            other => return Ok((tail_path, other?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_path_strips_sequence_and_type_suffix() {
        for (part, name) in [
            ("d/appendonly.aof.12.incr.aof", "d/appendonly.aof"),
            ("appendonly.aof.1.base.rdb", "appendonly.aof"),
            ("a.1.incr.b.2.base.aof", "a"),
            ("appendonly.aof", "appendonly.aof"),
            ("my.base.aof", "my.base.aof"),
            (".incr.aof", ".incr.aof"),
        ] {
            assert_eq!(lock_path(Path::new(part)), Path::new(name), "{part}");
        }
    }
}
