//! `Source`: how the undo reaches the files of the running server.

use std::path::Path;

use redstart_os::sys::file_lock::{FileLock, LockError, LockMode};
use redstart_os::sys::{files, kernel};

use super::super::super::history;
use super::super::file::{AofFile, wait_for_write};
use super::super::generation::unreadable;
use super::super::remote::{Listing, Role};
use super::super::scan::AofFiles;
use super::{AofEnd, Respond};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The AOF command.
    Remote,
    /// The file system, if the server with this process ID lacks or refuses that command.
    Local { pid: i64 },
}

impl Source {
    /// Opens the AOF and its history, with at least the writes up to `end`.
    pub(super) fn open_aof(self, end: &AofEnd) -> Result<AofFiles, String> {
        let Source::Local { pid } = self else {
            self.wait_for(end)?;
            let mut listing = Listing::read_and_hold()?;
            listing.generations.retain(|generation| generation.role != Role::PresyncCopy);
            return AofFiles::open_listed(listing);
        };
        let name = end.aof_name();
        // The same path may belong to another server if redis-cli runs in another container.
        match FileLock::probe(&end.path.with_file_name(name), LockMode::Shared) {
            Err(LockError::Held { holder: Some(holder), .. }) if i64::from(holder.pid) == pid => self.wait_for(end)?,
            _ => {
                return Err(format!(
                    "Cannot find the server's files in {}, and it lacks or refuses the AOF command. Run --undo on its \
                     machine, as a user who can read them.",
                    files::parent_dir(&end.path).display()
                ));
            }
        }
        AofFiles::open(&end.path.with_file_name(format!("{name}.manifest")))
    }

    pub(super) fn open_presync_copy(self, path: &Path) -> Result<AofFiles, String> {
        if self != Source::Remote {
            return AofFiles::open(path);
        }
        let mut listing = Listing::read()?;
        listing.generations.retain(|generation| generation.role == Role::PresyncCopy);
        AofFiles::open_listed(listing)
    }

    /// Opens an INCR file, which a rewrite may have moved to the history.
    pub(super) fn open_incr_file(self, end: &AofEnd, number: u64) -> Result<AofFile, String> {
        let name = format!("{}.{number}.incr.aof", end.aof_name());
        if self == Source::Remote {
            return Listing::read()?.file(&name).map(AofFile::listed).ok_or(format!("The server has removed {name}."));
        }
        let dir = files::parent_dir(&end.path);
        AofFile::open(&dir.join(&name)).or_else(|error| {
            let history = history::list(dir, end.aof_name());
            let kept = history.iter().rev().find_map(|kept| AofFile::open(&kept.path.join(&name)).ok());
            kept.ok_or_else(|| unreadable(&dir.join(&name), &error))
        })
    }

    /// Waits until the file of `end` has all bytes. The earlier files are then complete too.
    pub(super) fn wait_for(self, end: &AofEnd) -> Result<(), String> {
        let name = end.path.file_name().unwrap_or_default().to_string_lossy();
        wait_for_write(|| {
            let len = match self {
                Source::Remote => Listing::read()?.file(&name).map(|file| file.len),
                Source::Local { .. } => end.path.metadata().ok().map(|file| file.len()),
            };
            // A file is missing if a rewrite has replaced it, and the server has completed it before that.
            Ok(len.is_none_or(|len| len >= end.size))
        })
    }

    /// Responds with the bytes that the AOF can grow before the server removes history, and with the free memory of the
    /// server's machine. Call it after the replay, because it releases the held files.
    pub(super) fn report_free_space(self, aof: &AofFiles, respond: &mut Respond<'_>) -> Result<(), String> {
        let (disk, memory) = if self == Source::Remote {
            let listing = Listing::read()?;
            (listing.free_disk, listing.free_memory)
        } else {
            let path = &aof.current.files[0].path;
            let free = files::available_bytes(files::parent_dir(path));
            (free.map(|free| free.saturating_sub(aof.current.reserved_bytes(path))), kernel::free_memory())
        };
        respond(&[b"free-disk", disk.unwrap_or(u64::MAX).to_string().as_bytes()]);
        respond(&[b"free-memory", memory.unwrap_or(0).to_string().as_bytes()]);
        Ok(())
    }
}
