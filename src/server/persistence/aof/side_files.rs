//! Where the history, the pre-sync copy and the kept copies of an AOF are placed, and how they are created and removed.
//!
//! They are beside the AOF directory, so that a backup of that directory does not include them. Hard links cannot leave
//! a mount, so an AOF directory that is its own mount holds them itself, under hidden names that `cp DIR/*` skips.
//!
//! Counterpart in C Redis: none.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::bio::{Bio, Job};
use redstart_os::sys::files;

/// Returns the device and the mount ID of a directory. A bind mount differs from its parent only in the mount ID.
fn mount_of(dir: &Path) -> Option<(u64, Option<String>)> {
    let dir = File::open(dir).ok()?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd())).unwrap_or_default();
    Some((dir.metadata().ok()?.dev(), info.lines().find(|line| line.starts_with("mnt_id:")).map(str::to_owned)))
}

/// Returns true if files cannot be linked or renamed between `aof_dir` and its parent.
pub(super) fn is_own_mount(aof_dir: &Path) -> bool {
    matches!((mount_of(aof_dir), mount_of(files::parent_dir(aof_dir))), (Some(own), Some(parent)) if own != parent)
}

/// Returns `AOF_DIR.NAME`, or `None` if the path ends in `.` or `..`.
fn beside(aof_dir: &Path, name: &str) -> Option<PathBuf> {
    let mut full_name =
        aof_dir.file_name().filter(|_| !aof_dir.as_os_str().as_encoded_bytes().ends_with(b"/."))?.to_owned();
    full_name.push(format!(".{name}"));
    Some(aof_dir.with_file_name(full_name))
}

fn inside(aof_dir: &Path, name: &str) -> PathBuf {
    aof_dir.join(format!(".{name}"))
}

/// Returns the path at which the server creates the entry `name` for the AOF in `aof_dir`.
pub(super) fn path_for(aof_dir: &Path, name: &str) -> PathBuf {
    let is_usable = |path: &PathBuf| !is_own_mount(aof_dir) && files::may_create(path).is_ok();
    beside(aof_dir, name).filter(is_usable).unwrap_or_else(|| inside(aof_dir, name))
}

/// Returns the paths that `path_for` may have chosen.
pub(super) fn possible_paths(aof_dir: &Path, name: &str) -> Vec<PathBuf> {
    beside(aof_dir, name).into_iter().chain([inside(aof_dir, name)]).collect()
}

pub(super) fn paths_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Creates a directory and its parents, which admit no more users than `aof_dir` does.
pub(super) fn create_dir(path: &Path, aof_dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(aof_dir.metadata()?.mode() & 0o777).create(path)
}

/// Removes a file, or a directory of files. A background thread frees their disk blocks. Once it has no `Close` job
/// left, the reported free space includes them, and can decide about the next removal.
pub(super) fn remove(bio: &Bio, path: &Path) {
    if path.symlink_metadata().is_ok_and(|entry| entry.is_dir()) {
        paths_in(path).for_each(|file| bio.remove_in_background(&file));
        if let Err(error) = fs::remove_dir(path)
            && error.kind() != ErrorKind::NotFound
        {
            log::warn!("Can't remove {}: {}", path.display(), reason(&error));
        }
    } else {
        bio.remove_in_background(path);
    }
    if let Ok(dir) = File::open(files::parent_dir(path)) {
        bio.submit(Job::CommitFreedSpace { dir });
    }
}

/// Like `remove`, but frees the blocks before it returns. Any thread or process may call this.
pub(super) fn remove_now(path: &Path) -> io::Result<()> {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

pub(super) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn side_files_are_never_placed_above_the_data_directory() {
        for dir in ["/data/aof", "/data/aof/"] {
            assert_eq!(beside(Path::new(dir), "a.history"), Some("/data/aof.a.history".into()));
        }
        for dir in ["/data/.", "/data/..", "."] {
            assert_eq!(beside(Path::new(dir), "a.history"), None);
        }
    }
}
