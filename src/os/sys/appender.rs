//! The AOF writer thread, which appends to a file and fsyncs it while the event loop continues.
//!
//! Processes one request at a time: writes the bytes, optionally fsyncs, reports the result and wakes the event loop.
//!
//! `RWF_DSYNC` and preallocation were measured and are not clearly faster. Only overwriting existing bytes avoids the
//! file system's journal commit, but Redis 7.0 would try to parse the unused tail of such a file.
//!
//! Invariants: requests complete in submission order. The thread blocks all signals except crash signals, never logs,
//! and is never used by a forked child. Only the channels and the wake-up descriptor are shared; the file and the
//! buffer move with each request and return with its result.
//!
//! Counterpart in C Redis: none. Redis writes, and with `appendfsync always` also fsyncs, on the main thread.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};

use super::bio::SignalsBlocked;
use super::{clock, crash, fsync};

/// A request to append bytes to a file and optionally fsync it.
#[derive(Debug)]
pub struct AppendRequest {
    /// A dedicated descriptor for appending to the file.
    pub file: File,
    pub bytes: Vec<u8>,
    pub sync: bool,
}

/// The outcome of an `AppendRequest`.
#[derive(Debug)]
pub struct AppendResult {
    pub file: File,
    pub bytes: Vec<u8>,
    /// Number of bytes written, which is less than `bytes.len()` only on error.
    pub written: usize,
    pub failure: Option<io::Error>,
    /// The result of the fsync. Also `Ok` if no fsync was requested or the write failed.
    pub synced: io::Result<()>,
    /// Duration of the write.
    pub write_ns: u64,
    /// Duration of the fsync.
    pub sync_ns: u64,
}

#[derive(Debug)]
pub struct Appender {
    requests: Sender<AppendRequest>,
    results: Receiver<AppendResult>,
    wake: OwnedFd,
}

impl Appender {
    /// Starts the writer thread. Also minimizes the calling thread's timer slack, so that its short waits do not
    /// overshoot by up to 50 us.
    pub fn start() -> io::Result<Appender> {
        // Ignore a failure: timed waits then merely end slightly later.
        let _ = nix::sys::prctl::set_timerslack(1);
        let (requests, queue) = channel();
        let (done, results) = channel();
        let wake = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let wake = OwnedFd::from(wake);
        let notifier = File::from(wake.try_clone()?);
        let blocked = SignalsBlocked::now();
        let work = move || work(&queue, &done, &notifier);
        std::thread::Builder::new().name("aof".to_owned()).stack_size(256 << 10).spawn(work)?;
        drop(blocked);
        Ok(Appender { requests, results, wake })
    }

    /// Returns a descriptor for edge-triggered polling that signals each completed request. It does not need to be
    /// read.
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }

    /// Submits a request. Returns it as the error if the thread has exited.
    pub fn submit(&self, request: AppendRequest) -> Result<(), Box<AppendRequest>> {
        self.requests.send(request).map_err(|error| Box::new(error.0))
    }

    /// Returns the next result if one is ready, without blocking.
    pub fn try_wait(&self) -> Option<AppendResult> {
        self.results.try_recv().ok()
    }

    /// Waits up to `timeout` for the next result.
    pub fn wait_timeout(&self, timeout: Duration) -> Option<AppendResult> {
        self.results.recv_timeout(timeout).ok()
    }

    /// Blocks until the next result. Returns `None` if the thread has exited.
    pub fn wait(&self) -> Option<AppendResult> {
        self.results.recv().ok()
    }
}

fn work(queue: &Receiver<AppendRequest>, done: &Sender<AppendResult>, mut notifier: &File) {
    crash::use_alternate_stack();
    for AppendRequest { mut file, bytes, sync } in queue {
        let received = clock::monotonic_ns();
        let (written, failure) = write_all_counted(&mut file, &bytes);
        let began = clock::monotonic_ns();
        let synced = if sync && failure.is_none() { fsync::data(&file) } else { Ok(()) };
        let (write_ns, sync_ns) = (began - received, clock::monotonic_ns() - began);
        // Ignore a send error: if the event loop is gone, no client is waiting for the result.
        let _ = done.send(AppendResult { file, bytes, written, failure, synced, write_ns, sync_ns });
        // This fails only if the eventfd counter is full, in which case the event loop has already been woken.
        let _ = notifier.write(&1u64.to_ne_bytes());
    }
}

/// Writes all of `bytes`. Returns the number of bytes written and the error, if any.
pub fn write_all_counted(file: &mut impl Write, bytes: &[u8]) -> (usize, Option<io::Error>) {
    let mut written = 0;
    while written < bytes.len() {
        match file.write(&bytes[written..]) {
            Ok(0) => return (written, Some(io::Error::from_raw_os_error(libc::ENOSPC))),
            Ok(n) => written += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (written, Some(error)),
        }
    }
    (written, None)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn requests_complete_in_order_and_return_file_and_buffer() {
        let path = std::env::temp_dir().join(format!("redstart-appender-{}", std::process::id()));
        let mut file = File::options().create_new(true).append(true).open(&path).unwrap();
        let appender = Appender::start().unwrap();
        assert!(appender.try_wait().is_none() && appender.wait_timeout(Duration::from_nanos(1)).is_none());
        for (n, sync) in [(1u8, false), (2, true), (3, true)] {
            appender.submit(AppendRequest { file, bytes: vec![n; 1000], sync }).unwrap();
            let result = if sync { appender.wait() } else { appender.wait_timeout(Duration::from_secs(60)) }.unwrap();
            assert_eq!((result.written, result.bytes.len()), (1000, 1000));
            assert!(result.failure.is_none() && result.synced.is_ok());
            file = result.file;
        }
        let expected: Vec<u8> = [1u8, 2, 3].iter().flat_map(|&n| vec![n; 1000]).collect();
        assert_eq!(std::fs::read(&path).unwrap(), expected);
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn write_error_reports_bytes_written() {
        struct Small(usize);
        impl Write for Small {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                if self.0 == 0 {
                    return Err(io::Error::from_raw_os_error(libc::EIO));
                }
                let n = bytes.len().min(self.0);
                self.0 -= n;
                Ok(n)
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        assert_matches!(write_all_counted(&mut Small(10), &[0; 10]), (10, None));
        let (written, failure) = write_all_counted(&mut Small(7), &[0; 10]);
        assert_eq!((written, failure.unwrap().raw_os_error()), (7, Some(libc::EIO)));
        let readable = File::open("/dev/null").unwrap();
        let appender = Appender::start().unwrap();
        appender.submit(AppendRequest { file: readable, bytes: vec![0; 10], sync: true }).unwrap();
        let result = appender.wait().unwrap();
        assert_eq!((result.written, result.failure.unwrap().raw_os_error()), (0, Some(libc::EBADF)));
    }
}
