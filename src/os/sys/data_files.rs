//! The permissions of files that hold data: snapshots, AOF files and their copies.
//!
//! A new file is closed to other users. A file that replaces, continues or copies another one takes over its owner,
//! group and mode.
//!
//! Invariants: a file is never more open than its final form. A private file stays private.
//!
//! Counterpart in C Redis: none. Only the umask restricts its files.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use nix::unistd::geteuid;

use super::files::{create_new, parent_dir, set_ownership};

/// Who may read and write a file that is about to be created.
#[derive(Clone, Debug)]
pub enum FileAccess {
    /// This mode, under the umask.
    Mode(u32),
    /// The owner, group and mode of another file.
    Like(Metadata),
}

impl From<u32> for FileAccess {
    fn from(mode: u32) -> FileAccess {
        FileAccess::Mode(mode)
    }
}

impl FileAccess {
    /// For a data file without a predecessor. The group is admitted for backup jobs and for Kubernetes' `fsGroup`.
    pub const NEW: FileAccess = FileAccess::Mode(0o660);
    /// For a marker or a list of file names, which must not stop a backup job that copies the whole directory.
    pub const NO_DATA: FileAccess = FileAccess::Mode(0o644);

    /// Returns the access of the regular file `predecessor`, or [`FileAccess::NEW`] if there is none.
    pub fn like(predecessor: &Path) -> FileAccess {
        match fs::metadata(predecessor).ok().filter(Metadata::is_file) {
            Some(old) if may_be_planted(predecessor) => FileAccess::Mode(0o600 | old.mode() & 0o060),
            old => old.map_or(FileAccess::NEW, FileAccess::Like),
        }
    }

    /// Creates a file. Fails if `path` exists, even as a symlink.
    pub fn create_new(&self, path: &Path) -> io::Result<File> {
        let old = match self {
            FileAccess::Mode(mode) => return create_new(path, *mode),
            FileAccess::Like(old) => old,
        };
        // The owner must be able to reopen the file, also after the restore of a read-only backup. The umask still
        // applies to other users, because `cp` makes a restored file readable for them by accident.
        let mode = 0o600 | old.mode() & 0o006;
        let file = create_new(path, mode)?;
        // A directory with the setgid bit chooses the group.
        let group = fs::metadata(parent_dir(path)).ok().filter(|dir| dir.mode() & libc::S_ISGID != 0);
        set_ownership((old.uid(), group.as_ref().unwrap_or(old).gid()), &file)?;
        let new = file.metadata()?;
        if new.gid() == old.gid() {
            // Some volumes, such as SMB shares, refuse `chmod`. The file then stays closed to the group.
            let _ = file.set_permissions(Permissions::from_mode(new.mode() & 0o606 | old.mode() & 0o060));
        } else if old.mode() & 0o044 != 0 {
            // The umask decides about another group, and only the creation of a file applies it.
            fs::remove_file(path)?;
            let file = create_new(path, mode | 0o040)?;
            set_ownership((new.uid(), new.gid()), &file)?;
            return Ok(file);
        }
        Ok(file)
    }
}

/// Returns true if any user could have put the file there, to become the owner of its replacement.
fn may_be_planted(path: &Path) -> bool {
    let (Ok(entry), Ok(dir)) = (fs::symlink_metadata(path), fs::metadata(parent_dir(path))) else { return true };
    dir.mode() & 0o002 != 0 && ![geteuid().as_raw(), dir.uid()].contains(&entry.uid())
}

/// Copies a file to the new name `to`. Returns the copy, which is not fsynced yet.
pub fn copy(from: &Path, to: &Path) -> io::Result<File> {
    let mut original = File::open(from)?;
    let mut copy = FileAccess::Like(original.metadata()?).create_new(to)?;
    io::copy(&mut original, &mut copy)?;
    Ok(copy)
}

/// Creates a directory that is closed to other users.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o770).create(path)
}
