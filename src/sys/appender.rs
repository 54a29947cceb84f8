//! The thread that appends to a file and syncs it while the loop goes on.
//!
//! *Duty:* one group of bytes at a time: write it, sync it when asked to, say how far that came, wake the loop.
//! *Does not know:* what the bytes are, or who waits for them.
//! *Invariants:* groups land in the order in which they were handed over; all signals but those of a crash are blocked
//! in the thread; it never logs; a forked child never talks to it. Apart from the channels and a descriptor that wakes,
//! nothing is shared: the file and the bytes travel with the group, and come back.
//! *Counterpart in C Redis:* none. There the loop itself writes and, under `appendfsync always`, syncs.
//!
//! Tried: `RWF_DSYNC`, and room reserved beforehand; neither syncs plainly faster. Only writing over bytes that are there
//! saves the journal's commit, and 7.0.15 would read what stands behind the end of such a file.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};

use super::bio::SignalsBlocked;
use super::{clock, crash};

/// Bytes on their way.
#[derive(Debug)]
pub struct AppendRequest {
    /// A descriptor of its own, opened to append.
    pub file: File,
    pub bytes: Vec<u8>,
    pub sync: bool,
}

/// What became of a group.
#[derive(Debug)]
pub struct AppendResult {
    pub file: File,
    pub bytes: Vec<u8>,
    /// Of these, so many are in the file; fewer than all only with an error.
    pub written: usize,
    pub failure: Option<io::Error>,
    /// The sync, if it was asked for and everything was written.
    pub synced: io::Result<()>,
    /// How long the sync took.
    pub sync_ns: u64,
}

#[derive(Debug)]
pub struct Appender {
    requests: Sender<AppendRequest>,
    results: Receiver<AppendResult>,
    wake: OwnedFd,
}

impl Appender {
    /// Waits of the calling thread end when they are to from here on, and not up to 50 us later.
    pub fn start() -> io::Result<Appender> {
        // If it is refused, they end a little later.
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

    /// Becomes readable, edge by edge, whenever a group has landed. It need not be read.
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }

    /// Hands a group over; `Err`: the thread is gone.
    pub fn submit(&self, request: AppendRequest) -> Result<(), Box<AppendRequest>> {
        self.requests.send(request).map_err(|error| Box::new(error.0))
    }

    /// The group that has landed, if it has.
    pub fn try_wait(&self) -> Option<AppendResult> {
        self.results.try_recv().ok()
    }

    /// Waits so long for the group that was handed over.
    pub fn wait_timeout(&self, timeout: Duration) -> Option<AppendResult> {
        self.results.recv_timeout(timeout).ok()
    }

    /// Waits for the group that was handed over. `None`: the thread is gone.
    pub fn wait(&self) -> Option<AppendResult> {
        self.results.recv().ok()
    }
}

fn work(queue: &Receiver<AppendRequest>, done: &Sender<AppendResult>, mut notifier: &File) {
    crash::use_alternate_stack();
    for AppendRequest { mut file, bytes, sync } in queue {
        let (written, failure) = write_all_counted(&mut file, &bytes);
        let began = clock::monotonic_ns();
        let synced = if sync && failure.is_none() { file.sync_data() } else { Ok(()) };
        let sync_ns = clock::monotonic_ns() - began;
        // If the loop is gone, so is everybody who waited.
        let _ = done.send(AppendResult { file, bytes, written, failure, synced, sync_ns });
        // A counter that is full has woken the loop.
        let _ = notifier.write(&1u64.to_ne_bytes());
    }
}

/// Writes everything, or says how much was written before the error.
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
        assert!(matches!(write_all_counted(&mut Small(10), &[0; 10]), (10, None)));
        let (written, failure) = write_all_counted(&mut Small(7), &[0; 10]);
        assert_eq!((written, failure.unwrap().raw_os_error()), (7, Some(libc::EIO)));
        let readable = File::open("/dev/null").unwrap();
        let appender = Appender::start().unwrap();
        appender.submit(AppendRequest { file: readable, bytes: vec![0; 10], sync: true }).unwrap();
        let result = appender.wait().unwrap();
        assert_eq!((result.written, result.failure.unwrap().raw_os_error()), (0, Some(libc::EBADF)));
    }
}
