//! A copy of the RDB file of a full sync, which becomes the base file of the AOF. It is made while the RDB is loaded.
//!
//! The received file itself becomes the snapshot. The two must not be hard links to one file, because copying a backup
//! onto the snapshot would then overwrite the base.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::lookup::BackgroundTask;
use redstart_os::sys::{fsync, temp_files};

/// A temporary copy of a full sync's RDB file, which becomes the AOF base. A background thread writes and fsyncs it.
/// Dropping this value unlinks the temporary path.
pub(super) struct BaseCopy {
    path: PathBuf,
    /// Holds the lock that keeps other servers from removing the file.
    _file: File,
    thread: BackgroundTask<io::Result<()>>,
    /// Whether the copy succeeded, or `None` while the copying thread runs.
    succeeded: Option<bool>,
}

impl BaseCopy {
    /// Starts to copy `source` to `path`.
    pub fn start(source: &Path, path: PathBuf, access: FileAccess) -> io::Result<BaseCopy> {
        let mut source = File::open(source)?;
        let file = temp_files::create(&path, access)?;
        let thread = file.try_clone().and_then(|mut target| {
            BackgroundTask::spawn("base-copy", move || {
                io::copy(&mut source, &mut target).and_then(|_| fsync::all(&target))
            })
        });
        let thread = thread.inspect_err(|_| _ = std::fs::remove_file(&path))?;
        Ok(BaseCopy { path, _file: file, thread, succeeded: None })
    }

    /// Returns true if the copying thread has ended, with or without success.
    pub fn poll(&mut self) -> bool {
        if self.succeeded.is_none()
            && let Some(result) = self.thread.try_result()
        {
            if let Some(Err(error)) = &result {
                log_failure(error);
            }
            self.succeeded = Some(matches!(result, Some(Ok(()))));
        }
        self.succeeded.is_some()
    }

    /// Blocks until the copying thread has ended.
    pub fn wait(&mut self) {
        fsync::assert_allowed();
        while !self.poll() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns the path of the copy if it is complete and on disk.
    pub fn completed(&self) -> Option<&Path> {
        (self.succeeded == Some(true)).then_some(&self.path)
    }
}

impl Drop for BaseCopy {
    fn drop(&mut self) {
        // If this fails, the file is removed at the next startup.
        let _ = std::fs::remove_file(&self.path);
    }
}

pub(super) fn log_failure(error: &io::Error) {
    log::info!("Can't copy the master's RDB file: {}. A child process writes the AOF base instead.", reason(error));
}
