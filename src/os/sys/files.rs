//! Safe file creation, atomic replacement and durable renames.
//!
//! Invariants: creating a file never follows a symlink or overwrites an existing file, and the requested mode is
//! subject to the umask. A file is replaced only by a rename followed by a directory fsync, and only if it is a regular
//! file. Files that users edit are overwritten in place if a rename is not possible.
//!
//! Counterpart in C Redis: `fsyncFileDir`, the open and rename in `rdbSave`.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, fstatfs};
use nix::unistd::{AccessFlags, access};

use super::{fsync, kernel};

/// Creates a new file. Fails if `path` exists, even as a symlink.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(mode).custom_flags(libc::O_NOFOLLOW).open(path)
}

/// Like `create_new`, but the file is readable and writable only by its owner.
pub fn create_new_private(path: &Path) -> io::Result<File> {
    create_new(path, 0o600)
}

/// Keeps ext4 from writing a new file to the disk when a rename makes it replace another file (`auto_da_alloc`). ext4
/// does that only for data without blocks, so call this before writing the `len` bytes. A power failure before the next
/// fsync can then leave the file empty or zeroed, as on XFS.
pub fn avoid_writeback_at_rename(file: &File, len: usize) {
    // On XFS, the allocation itself can wait for the disk.
    if fstatfs(file).is_ok_and(|stats| stats.filesystem_type() == EXT4_SUPER_MAGIC) {
        let _ = fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, len as libc::off_t);
    }
}

/// Returns the space that unprivileged users may still use on the file system that holds `path`.
pub fn available_bytes(path: &Path) -> Option<u64> {
    let stats = nix::sys::statvfs::statvfs(path).ok()?;
    Some(stats.blocks_available().saturating_mul(stats.fragment_size()))
}

/// Makes `available_bytes` include the blocks of the files that were deleted from the file system of `dir`. Btrfs counts
/// them only after its next commit, by default up to 30 seconds later. Other file systems are spared the slow `syncfs`.
pub(crate) fn commit_freed_space(dir: &File) {
    if fstatfs(dir).is_ok_and(|stats| stats.filesystem_type() == BTRFS_SUPER_MAGIC) {
        // A disk error also fails the next write, which reports it.
        let _ = fsync::file_system(dir);
    }
}

/// Returns the size of the file system that holds `path`, or `None` if it reports none.
pub fn total_bytes(path: &Path) -> Option<u64> {
    let stats = nix::sys::statvfs::statvfs(path).ok()?;
    Some(stats.blocks().saturating_mul(stats.fragment_size())).filter(|bytes| *bytes > 0)
}

/// Checks that `path` can be written, or created if it does not exist. Creates nothing.
pub fn may_write(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(meta) if meta.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => Ok(access(path, AccessFlags::W_OK)?),
        Err(_) => may_create(path),
    }
}

/// Checks that a new file, directory or socket can be created at `path`.
pub fn may_create(path: &Path) -> io::Result<()> {
    Ok(access(parent_dir(path), AccessFlags::W_OK | AccessFlags::X_OK)?)
}

/// Checks that this process may remove `file`, which must not be a directory. In a sticky directory such as /tmp, that
/// depends on the file's owner.
pub(crate) fn may_remove(file: &Path) -> io::Result<()> {
    // `rmdir` checks the same permissions as `unlink` before it fails with ENOTDIR.
    match std::fs::remove_dir(file) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(()),
    }
}

/// Fsyncs a directory, so that new names and renames in it survive a power failure.
pub fn fsync_dir(dir: &Path) -> io::Result<()> {
    let dir = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?;
    match fsync::all(&dir) {
        // Some file systems do not support fsync on a directory, and keep directory entries durable by themselves.
        Err(e) if matches!(e.raw_os_error(), Some(libc::EINVAL | libc::EBADF)) => Ok(()),
        other => other,
    }
}

/// Renames a file and fsyncs the target directory. The file's contents must already be fsynced.
pub fn rename_durable(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    fsync_dir(parent_dir(to))
}

/// The next version of a file, under a temporary name.
///
/// It takes the file's name only once it is durable, so a power failure leaves the old or the new version. The event
/// loop may create and write it, and leaves `commit` to a `DiskTask`.
#[derive(Debug)]
pub struct Replacement {
    pub file: File,
    temp: PathBuf,
    path: PathBuf,
    is_committed: bool,
}

impl Replacement {
    /// Creates an empty, private file at `temp`, which will replace `path`. No other process may use that name.
    pub fn create(path: &Path, temp: PathBuf) -> io::Result<Replacement> {
        // An earlier process may have left the file.
        let _ = std::fs::remove_file(&temp);
        Ok(Replacement { file: create_new_private(&temp)?, temp, path: path.to_owned(), is_committed: false })
    }

    /// Writes `text` to a replacement with the owner and permissions of the file, and follows a symlink at `path`. `mode`
    /// applies only if the file does not exist yet.
    ///
    /// Some volumes, such as SMB shares, refuse `chmod`. The file then stays private, or has the mode that the volume sets.
    pub fn with_text(path: &Path, text: &[u8], mode: u32) -> io::Result<Replacement> {
        Replacement::with_permissions(path, text, mode, false)
    }

    /// With `needs_mode`, fails if the permissions cannot be set.
    fn with_permissions(path: &Path, text: &[u8], mode: u32, needs_mode: bool) -> io::Result<Replacement> {
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let before = std::fs::metadata(&path).ok();
        if before.as_ref().is_some_and(|before| !before.is_file()) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        let mode = before.as_ref().map_or(mode, |before| before.permissions().mode() & 0o7777);
        let mut replacement =
            Replacement::create(&path, path.with_added_extension(format!("{}.tmp", std::process::id())))?;
        replacement.file.write_all(text)?;
        if let Some(before) = before {
            set_ownership((before.uid(), before.gid()), &replacement.file)?;
        }
        let changed = replacement.file.set_permissions(std::fs::Permissions::from_mode(mode));
        if needs_mode {
            changed?;
        }
        Ok(replacement)
    }

    /// Fsyncs the new version, renames it, and fsyncs the directory.
    pub fn commit(self) -> io::Result<()> {
        self.commit_after(|| Ok(()))
    }

    /// Like `commit`, but calls `wait` before the rename. It should wait until the files that the new version refers to
    /// are durable.
    pub fn commit_after(mut self, wait: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        fsync::all(&self.file)?;
        wait()?;
        rename_durable(&self.temp, &self.path)?;
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.is_committed {
            let _ = std::fs::remove_file(&self.temp);
        }
    }
}

/// Atomically and durably replaces the contents of a file. See [`Replacement::with_text`].
pub fn replace_file(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    Replacement::with_text(path, text, mode)?.commit()
}

/// Like `replace_file`, but for user-supplied files. Overwrites the file in place if it cannot be replaced, as with a
/// single file that is bind-mounted into a container, or if a replacement would lose its permissions.
pub fn rewrite_file(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let exists = path.is_file();
    let replaced = Replacement::with_permissions(path, text, mode, exists).and_then(Replacement::commit);
    replaced.or_else(|error| match requires_in_place_write(&error) && exists {
        true => write_in_place(path, text),
        false => Err(error),
    })
}

/// Returns true if `error` means that the file cannot be replaced but may still be writable in place: the directory is
/// not writable, or the file is a bind mount. A full disk does not qualify.
pub fn requires_in_place_write(error: &io::Error) -> bool {
    let reasons = [Errno::EBUSY, Errno::EXDEV, Errno::EACCES, Errno::EPERM, Errno::EROFS];
    error.raw_os_error().is_some_and(|errno| reasons.contains(&Errno::from_raw(errno)))
}

/// Overwrites a file in place. Writes the part beyond the old length first, so that the file stays unchanged if the
/// disk is full.
fn write_in_place(path: &Path, text: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let before = file.metadata()?.len();
    let (head, tail) = text.split_at(text.len().min(before as usize));
    if let Err(error) = file.write_all_at(tail, before) {
        file.set_len(before)?;
        return Err(error);
    }
    file.write_all_at(head, 0)?;
    file.set_len(text.len() as u64)?;
    fsync::all(&file)
}

/// Gives `file` this owner and group if possible. Without root privileges, the current user remains the
/// owner.
pub(super) fn set_ownership((uid, gid): (u32, u32), file: &File) -> io::Result<()> {
    let ours = file.metadata()?;
    // A seccomp filter may kill the process for calling `fchown`, even if the call would only fail.
    if (ours.uid(), ours.gid()) != (uid, gid) && !kernel::has_seccomp_filter() {
        let given = fchown(file, Some(uid), Some(gid));
        // Changing only the group may still be permitted.
        let _ = given.or_else(|_| fchown(file, None, Some(gid)));
    }
    Ok(())
}

/// Returns the directory that contains `path`, or `.` for a bare file name.
pub fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn write_in_place_replaces_whole_contents() {
        let path = std::env::temp_dir().join(format!("redstart-in-place-{}", std::process::id()));
        std::fs::write(&path, "before").unwrap();
        for text in ["longer than before", "short", ""] {
            write_in_place(&path, text.as_bytes()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn create_new_private_sets_mode_and_rejects_existing_path() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("a");
        let file = create_new_private(&path).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(create_new_private(&path).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        symlink(dir.join("target"), dir.join("link")).unwrap();
        assert!(create_new_private(&dir.join("link")).is_err());
        assert!(!dir.join("target").exists());
    }

    #[test]
    fn rename_durable_replaces_target_and_syncs_directory() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        std::fs::write(dir.join("old"), "old").unwrap();
        std::fs::write(dir.join("new"), "new").unwrap();
        let inode = std::fs::metadata(dir.join("new")).unwrap().ino();
        rename_durable(&dir.join("new"), &dir.join("old")).unwrap();
        assert_eq!(std::fs::metadata(dir.join("old")).unwrap().ino(), inode);
        assert!(rename_durable(&dir.join("new"), &dir.join("old")).is_err());
        assert!(fsync_dir(&dir.join("old")).is_err(), "a file is not a directory");
        assert_eq!(parent_dir(Path::new("dump.rdb")), Path::new("."));
        assert_eq!(parent_dir(Path::new("/var/dump.rdb")), Path::new("/var"));
    }

    #[test]
    fn replace_file_keeps_metadata_and_rejects_special_files() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("a.conf");
        replace_file(&path, b"one", 0o640).unwrap();
        let link = dir.join("link");
        symlink("a.conf", &link).unwrap();
        let root = nix::unistd::geteuid().is_root();
        if root {
            std::os::unix::fs::chown(&path, Some(65_534), Some(65_534)).unwrap();
        }
        replace_file(&link, b"two", 0o600).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"two");
        let meta = std::fs::metadata(&path).unwrap();
        assert_eq!(meta.permissions().mode() & 0o777, 0o640);
        assert!(!root || (meta.uid(), meta.gid()) == (65_534, 65_534), "the owner must be preserved");
        std::fs::remove_file(&link).unwrap();
        std::fs::create_dir(dir.join("directory")).unwrap();
        for other in [dir.join("directory"), PathBuf::from("/dev/null")] {
            assert_eq!(replace_file(&other, b"x", 0o600).unwrap_err().to_string(), "not a regular file");
        }
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 2, "no temporary file must remain");
    }
}
