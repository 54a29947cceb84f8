//! The permissions of files that hold data: snapshots, AOF files and their copies.
//!
//! A new file is closed to other users. A file that replaces, continues or copies another one takes over its owner,
//! group and mode.
//!
//! Invariants: a file is never more open than its final form. Nobody gains access through a replacement.
//!
//! Counterpart in C Redis: none. Only the umask restricts its files.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use super::files::{copy_ownership, create_new};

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
        fs::metadata(predecessor).ok().filter(Metadata::is_file).map_or(FileAccess::NEW, FileAccess::Like)
    }

    /// Creates a file. Fails if `path` exists, even as a symlink.
    pub fn create_new(&self, path: &Path) -> io::Result<File> {
        let old = match self {
            FileAccess::Mode(mode) => return create_new(path, *mode),
            FileAccess::Like(old) => old,
        };
        // The owner must be able to reopen the file, also after the restore of a read-only backup. The umask still
        // applies to other users, because `cp` makes a restored file readable for them by accident.
        let file = create_new(path, 0o600 | old.mode() & 0o006)?;
        // Some volumes, such as SMB shares, refuse `chmod`. The file then stays closed to the group.
        let _ = admit_group(&file, old);
        Ok(file)
    }
}

fn admit_group(file: &File, old: &Metadata) -> io::Result<()> {
    copy_ownership(old, file)?;
    let new = file.metadata()?;
    // If the group could not be kept, the members of the new one were "others" to the old file.
    let group_bits = if new.gid() == old.gid() { old.mode() & 0o060 } else { (old.mode() & 0o004) << 3 };
    if group_bits == new.mode() & 0o060 {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(new.mode() & 0o606 | group_bits))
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
