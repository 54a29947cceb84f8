//! Files that must not get lost, or be read by whom they are not for.
//!
//! *Duty:* making a new file, replacing one as a whole, making a rename durable.
//! *Does not know:* formats, or which file is which.
//! *Invariants:* a new file never follows or replaces what is there, and whatever mode is asked for obeys the umask; a
//! name changes hands only by rename, followed by an fsync of the folder; only regular files are replaced. What people
//! edit is written in place where that cannot be.
//! *Counterpart in C Redis:* `fsyncFileDir`, `rdbSave`'s open and rename.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use super::kernel;

/// Makes a file that did not exist. A link in its place is refused.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(mode).custom_flags(libc::O_NOFOLLOW).open(path)
}

/// The same, readable and writable by this user only.
pub fn create_new_private(path: &Path) -> io::Result<File> {
    create_new(path, 0o600)
}

/// Whether a file can be written, or made if it is not there. Nothing is made.
pub fn may_write(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(meta) if meta.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => Ok(access(path, AccessFlags::W_OK)?),
        Err(_) => may_create(path),
    }
}

/// Whether a new file, folder or socket can have this name.
pub fn may_create(path: &Path) -> io::Result<()> {
    Ok(access(parent_dir(path), AccessFlags::W_OK | AccessFlags::X_OK)?)
}

/// Writes a folder's entries to disk: what makes a new name or a rename survive a power cut.
pub fn fsync_dir(dir: &Path) -> io::Result<()> {
    let dir = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(dir)?;
    match dir.sync_all() {
        // Some file systems cannot do this, and keep entries safe by themselves.
        Err(e) if matches!(e.raw_os_error(), Some(libc::EINVAL | libc::EBADF)) => Ok(()),
        other => other,
    }
}

/// Renames and makes it durable. The file's own contents must have been fsynced before.
pub fn rename_durable(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    fsync_dir(parent_dir(to))
}

/// Puts `text` in the place of a file, wholly or not at all: it is written beside it and takes its name when it is on
/// disk. The new file has the owner and the permissions of the old one, and a symbolic link leads to it as before.
/// `mode` is for a file that was not there.
pub fn replace_file(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let before = std::fs::metadata(&path).ok();
    if before.as_ref().is_some_and(|before| !before.is_file()) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is no regular file"));
    }
    let mode = before.as_ref().map_or(mode, |before| before.permissions().mode() & 0o7777);
    let mut temp = path.as_os_str().to_owned();
    temp.push(format!(".{}.tmp", std::process::id()));
    let temp = PathBuf::from(temp);
    // A leftover of an earlier process with our id; another instance has another id.
    let _ = std::fs::remove_file(&temp);
    let mut file = create_new_private(&temp)?;
    let written = file
        .write_all(text)
        .and_then(|()| before.map_or(Ok(()), |before| copy_ownership(&before, &file)))
        .and_then(|()| file.set_permissions(std::fs::Permissions::from_mode(mode)))
        .and_then(|()| file.sync_all())
        .and_then(|()| rename_durable(&temp, &path));
    if written.is_err() {
        // The first error is what matters.
        let _ = std::fs::remove_file(&temp);
    }
    written
}

/// As [`replace_file`], for a file that people edit and give: where no other can take its place, as that of a single file
/// which a container was given, it is written in place.
pub fn rewrite_file(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    replace_file(path, text, mode).or_else(|error| match requires_in_place_write(&error) && path.is_file() {
        true => write_in_place(path, text),
        false => Err(error),
    })
}

/// Whether a file can be written although no other can take its place: its folder is somebody else's, or the file was
/// given to a container by itself. A full disk is no reason to touch it.
pub fn requires_in_place_write(error: &io::Error) -> bool {
    let reasons = [Errno::EBUSY, Errno::EXDEV, Errno::EACCES, Errno::EPERM, Errno::EROFS];
    error.raw_os_error().is_some_and(|errno| reasons.contains(&Errno::from_raw(errno)))
}

/// Writes over a file. What is longer than before comes first: if there is no room for it, all is as it was.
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
    file.sync_all()
}

/// Only root can give files away. Whoever replaces another's file without being root owns the new one.
fn copy_ownership(before: &Metadata, file: &File) -> io::Result<()> {
    let ours = file.metadata()?;
    // A filter of system calls may end the process for a call of this kind, even where it would be in vain.
    if (ours.uid(), ours.gid()) != (before.uid(), before.gid()) && !kernel::has_seccomp_filter() {
        let given = fchown(file, Some(before.uid()), Some(before.gid()));
        // The group alone may be one of ours.
        let _ = given.or_else(|_| fchown(file, None, Some(before.gid())));
    }
    Ok(())
}

/// The folder a path names a file in; the current one for a bare name.
pub fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn temp_dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("redstart-files-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        dir
    }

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
        let dir = temp_dir("private");
        let path = dir.join("a");
        let file = create_new_private(&path).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(create_new_private(&path).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        symlink(dir.join("target"), dir.join("link")).unwrap();
        assert!(create_new_private(&dir.join("link")).is_err());
        assert!(!dir.join("target").exists());
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn rename_durable_replaces_target_and_syncs_directory() {
        let dir = temp_dir("rename");
        std::fs::write(dir.join("old"), "old").unwrap();
        std::fs::write(dir.join("new"), "new").unwrap();
        let inode = std::fs::metadata(dir.join("new")).unwrap().ino();
        rename_durable(&dir.join("new"), &dir.join("old")).unwrap();
        assert_eq!(std::fs::metadata(dir.join("old")).unwrap().ino(), inode);
        assert!(rename_durable(&dir.join("new"), &dir.join("old")).is_err());
        assert!(fsync_dir(&dir.join("old")).is_err(), "a file is not a folder");
        assert_eq!(parent_dir(Path::new("dump.rdb")), Path::new("."));
        assert_eq!(parent_dir(Path::new("/var/dump.rdb")), Path::new("/var"));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn replace_file_keeps_metadata_and_rejects_special_files() {
        let dir = temp_dir("replace");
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
        assert!(!root || (meta.uid(), meta.gid()) == (65_534, 65_534), "it is its owner's still");
        std::fs::remove_file(&link).unwrap();
        std::fs::create_dir(dir.join("folder")).unwrap();
        for other in [dir.join("folder"), PathBuf::from("/dev/null")] {
            assert_eq!(replace_file(&other, b"x", 0o600).unwrap_err().to_string(), "it is no regular file");
        }
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 2, "nothing is left beside");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
