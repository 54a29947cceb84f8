//! Runs an fsync, with the file operations that must follow it, on a temporary thread.
//!
//! The `bio` thread is not used, because a vote must not wait for the fsync of a large file.
//!
//! Counterpart in C Redis: none.

use std::io;
use std::sync::mpsc::{SendError, channel};

use super::fsync::{self, Exemption};
use super::lookup::BackgroundTask;

#[derive(Debug)]
pub enum DiskTask<T = ()> {
    Running(BackgroundTask<io::Result<T>>),
    Finished(io::Result<T>),
}

fn lost_thread<T>() -> io::Result<T> {
    Err(io::Error::other("the fsync thread has ended without a result"))
}

impl<T: Send + 'static> DiskTask<T> {
    /// Starts `work`, and wakes the event loop when it ends. Runs it on the calling thread if no other can be started.
    pub fn start<W: FnOnce() -> io::Result<T> + Send + 'static>(work: W) -> DiskTask<T> {
        // The channel returns `work` if the thread does not exist.
        let (sender, receiver) = channel::<W>();
        let task = BackgroundTask::spawn("fsync", move || receiver.recv().map_err(io::Error::other)?());
        match sender.send(work) {
            Ok(()) => task.map_or_else(|error| DiskTask::Finished(Err(error)), DiskTask::Running),
            Err(SendError(work)) => {
                let _exempt = fsync::allow(Exemption::NoThread);
                DiskTask::Finished(work())
            }
        }
    }

    /// Returns true if `wait` would not block.
    pub fn is_finished(&mut self) -> bool {
        if let DiskTask::Running(task) = self
            && let Some(result) = task.try_result()
        {
            *self = DiskTask::Finished(result.unwrap_or_else(lost_thread));
        }
        matches!(self, DiskTask::Finished(_))
    }

    /// Waits for every task, even after an error, and returns the first error.
    pub fn wait_for_all(tasks: Vec<DiskTask<T>>) -> io::Result<()> {
        let results: Vec<_> = tasks.into_iter().map(DiskTask::wait).collect();
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    pub fn wait(self) -> io::Result<T> {
        match self {
            DiskTask::Running(task) => {
                fsync::assert_allowed();
                task.wait().unwrap_or_else(lost_thread)
            }
            DiskTask::Finished(result) => result,
        }
    }
}
