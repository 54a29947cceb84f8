//! The background threads for slow jobs.
//!
//! There is one thread for each kind of job: fsync, close (the last close of an unlinked file frees its blocks), and
//! freeing large values. A slow job of one kind therefore never delays another kind. Jobs own their data, so only the
//! queues and the counters are shared.
//!
//! The threads run at normal priority. With a lower one, a busy core would delay fsyncs, and the event loop would wait
//! for allocator locks that the preempted freeing thread holds.
//!
//! Invariants: jobs of one kind run in submission order. The threads block all signals except crash signals and never
//! log; `Bio::fsync_state` reports failures. They hold no lock that a forked child needs, because children do not use
//! the queues and jemalloc uses `pthread_atfork`.
//!
//! Counterpart in C Redis: `bio.c`.

#![allow(unsafe_code)]

use std::fs::{File, OpenOptions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

use crate::sys::{affinity, alloc, crash, files, fsync, signals};

/// A job for a background thread.
pub enum Job {
    /// Fsyncs a file. Pass a duplicate descriptor, because it is closed afterwards. `upto` is a caller-defined offset
    /// that `Bio::fsync_state` reports back.
    Fsync { fd: OwnedFd, upto: u64 },
    /// Closes a file, optionally after an fsync whose result is not reported.
    Close { fd: OwnedFd, fsync: bool },
    /// Makes the free space of the file system of `dir` reflect the earlier `Close` jobs. Runs on their thread.
    CommitFreedSpace { dir: File },
    /// Frees a value. `objects` and `bytes` (as far as known) feed the lazyfree counters.
    Drop { value: Box<dyn Send>, objects: usize, bytes: usize },
    /// Returns the allocator's unused pages to the kernel. Runs on the thread that frees values.
    Purge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Fsync,
    Close,
    Drop,
}

/// The results of background fsyncs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FsyncState {
    /// The `upto` of the last fsync that succeeded.
    pub synced_upto: u64,
    /// The errno of the last failed fsync since `Bio::clear_fsync_error`, or 0. `failed_upto` is the `upto` of that
    /// fsync.
    pub errno: i32,
    pub failed_upto: u64,
}

static SUBMITTED: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];
static COMPLETED: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];
static PENDING_OBJECTS: AtomicUsize = AtomicUsize::new(0);
static PENDING_BYTES: AtomicUsize = AtomicUsize::new(0);
static DROPPED_OBJECTS: AtomicU64 = AtomicU64::new(0);
static SYNCED_UPTO: AtomicU64 = AtomicU64::new(0);
static FSYNC_ERRNO: AtomicI32 = AtomicI32::new(0);
static FAILED_UPTO: AtomicU64 = AtomicU64::new(0);

enum Message {
    Job(Job),
    Barrier(SyncSender<()>),
}

/// The names of the threads, indexed by `JobKind`.
const THREAD_NAMES: [&str; 3] = ["bio-fsync", "bio-close", "bio-free"];

/// A position in the queue of values to free. See `Bio::has_freed`.
#[derive(Clone, Copy, Debug)]
pub struct FreePosition(u64);

/// Handle for submitting jobs to the background threads. The job counters are global, because a process has only one
/// such handle.
pub struct Bio {
    /// One queue per thread, indexed by `JobKind`.
    queues: Vec<Sender<Message>>,
}

impl Bio {
    /// Starts the threads and binds them to the CPUs in `cpu_list`. If binding fails, the threads run unbound and
    /// `on_bind_error` is called. Call this after daemonizing, because threads do not survive a fork.
    pub fn start(cpu_list: &str, on_bind_error: impl FnOnce(std::io::Error)) -> std::io::Result<Bio> {
        let (bind_tx, bind_rx) = channel();
        let blocked = SignalsBlocked::now();
        let mut queues = Vec::new();
        for name in THREAD_NAMES {
            let (queue, jobs) = channel();
            let (list, bind_tx) = (cpu_list.to_owned(), bind_tx.clone());
            std::thread::Builder::new().name(name.to_string()).stack_size(256 << 10).spawn(move || {
                // Sending may fail, because the caller waits for at most one result.
                let _ = bind_tx.send(affinity::bind_thread(&list));
                work(jobs);
            })?;
            queues.push(queue);
        }
        drop(blocked);
        if !cpu_list.is_empty()
            && let Ok(Err(error)) = bind_rx.recv()
        {
            on_bind_error(error);
        }
        Ok(Bio { queues })
    }

    /// Queues a job, which runs after all earlier ones of its kind.
    pub fn submit(&self, job: Job) {
        let kind = job.kind() as usize;
        SUBMITTED[kind].fetch_add(1, Ordering::Relaxed);
        if let Job::Drop { objects, bytes, .. } = &job {
            PENDING_OBJECTS.fetch_add(*objects, Ordering::Relaxed);
            PENDING_BYTES.fetch_add(*bytes, Ordering::Relaxed);
        }
        // Sending fails only if the thread has exited. The job's resources are then freed here.
        if self.queues[kind].send(Message::Job(job)).is_err() {
            COMPLETED[kind].fetch_add(1, Ordering::Release);
        }
    }

    /// Unlinks a possibly large file without blocking. The last close frees the blocks, and runs on a background
    /// thread.
    pub fn remove_in_background(&self, path: &Path) {
        // Use O_NONBLOCK, because the open would block if the path were a FIFO.
        let open = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
        // The file may already be gone.
        let _ = std::fs::remove_file(path);
        if let Ok(file) = open {
            self.submit(Job::Close { fd: file.into(), fsync: false });
        }
    }

    /// Returns the number of queued or running jobs of this kind.
    pub fn pending(&self, kind: JobKind) -> usize {
        let completed = COMPLETED[kind as usize].load(Ordering::Acquire);
        (SUBMITTED[kind as usize].load(Ordering::Relaxed) - completed) as usize
    }

    /// Returns the position after the last value that has been submitted for freeing.
    pub fn free_position(&self) -> FreePosition {
        FreePosition(SUBMITTED[JobKind::Drop as usize].load(Ordering::Relaxed))
    }

    /// Returns true if all values before `position` have been freed.
    pub fn has_freed(&self, position: FreePosition) -> bool {
        COMPLETED[JobKind::Drop as usize].load(Ordering::Acquire) >= position.0
    }

    /// Returns the number of objects that are waiting to be freed.
    pub fn pending_objects(&self) -> usize {
        PENDING_OBJECTS.load(Ordering::Acquire)
    }

    /// Returns the number of bytes that the pending jobs will free.
    pub fn pending_bytes(&self) -> usize {
        PENDING_BYTES.load(Ordering::Acquire)
    }

    /// Returns the number of objects freed since startup.
    pub fn dropped_objects(&self) -> u64 {
        DROPPED_OBJECTS.load(Ordering::Acquire)
    }

    /// Returns the fsynced offset and any fsync error that has not been cleared.
    pub fn fsync_state(&self) -> FsyncState {
        // Load the offset before the errno. Otherwise the caller could see a newer synced offset but miss the error of
        // an earlier fsync.
        let synced_upto = SYNCED_UPTO.load(Ordering::Acquire);
        let errno = FSYNC_ERRNO.load(Ordering::Acquire);
        FsyncState { synced_upto, errno, failed_upto: FAILED_UPTO.load(Ordering::Acquire) }
    }

    /// Clears the fsync error after the caller has handled it.
    pub fn clear_fsync_error(&self) {
        FSYNC_ERRNO.store(0, Ordering::Release);
    }

    /// Blocks until all submitted jobs of this kind have completed.
    pub fn drain(&self, kind: JobKind) {
        self.drain_within(kind, Duration::MAX);
    }

    /// Like `drain`, but returns false if the jobs have not completed after `timeout`.
    pub fn drain_within(&self, kind: JobKind, timeout: Duration) -> bool {
        if kind != JobKind::Drop {
            fsync::assert_allowed();
        }
        let (reached, wait) = sync_channel(1);
        self.queues[kind as usize].send(Message::Barrier(reached)).is_ok() && wait.recv_timeout(timeout).is_ok()
    }
}

impl Job {
    fn kind(&self) -> JobKind {
        match self {
            Job::Fsync { .. } => JobKind::Fsync,
            Job::Close { .. } | Job::CommitFreedSpace { .. } => JobKind::Close,
            Job::Drop { .. } | Job::Purge => JobKind::Drop,
        }
    }

    fn run(self) {
        match self {
            Job::Fsync { fd, upto } => {
                let errno = fsync_and_close(fd);
                if errno == 0 {
                    SYNCED_UPTO.store(upto, Ordering::Release);
                } else {
                    // The error stays set until it is cleared, because a later successful fsync does not recover the
                    // lost data.
                    FAILED_UPTO.store(upto, Ordering::Release);
                    FSYNC_ERRNO.store(errno, Ordering::Release);
                }
            }
            Job::Close { fd, fsync: true } => _ = fsync_and_close(fd),
            Job::Close { fsync: false, .. } => {}
            Job::CommitFreedSpace { dir } => files::commit_freed_space(&dir),
            Job::Purge => _ = alloc::purge(),
            Job::Drop { value, objects, bytes } => {
                drop(value);
                PENDING_BYTES.fetch_sub(bytes, Ordering::Release);
                DROPPED_OBJECTS.fetch_add(objects as u64, Ordering::Release);
                PENDING_OBJECTS.fetch_sub(objects, Ordering::Release);
            }
        }
    }
}

fn work(jobs: Receiver<Message>) {
    crash::use_alternate_stack();
    for message in jobs {
        match message {
            Message::Job(job) => {
                let kind = job.kind();
                job.run();
                COMPLETED[kind as usize].fetch_add(1, Ordering::Release);
                if kind == JobKind::Fsync {
                    // A client may wait for this fsync, or for one that can start only now.
                    signals::wake();
                }
            }
            // Wake the caller of `drain`. It is harmless if that caller is gone.
            Message::Barrier(waiter) => drop(waiter.send(())),
        }
    }
}

/// Fsyncs and closes a file. Returns the errno, or 0 on success.
fn fsync_and_close(fd: OwnedFd) -> i32 {
    match fsync::data(&fd.into()).map_err(|error| error.raw_os_error().unwrap_or(libc::EIO)) {
        // EINVAL means a pipe or a device, so there is nothing to fsync. EROFS is a failure, because a file system
        // returns it after a disk error has made it read-only.
        Ok(()) | Err(libc::EINVAL) => 0,
        Err(errno) => errno,
    }
}

/// Guard that blocks all signals except crash signals in the current thread until it is dropped. Threads spawned
/// meanwhile inherit the mask.
pub(super) struct SignalsBlocked {
    before: libc::sigset_t,
}

/// Crash signals. If a thread blocked these, a crash would end the process without a report.
const CRASH_SIGNALS: [libc::c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGABRT];

impl SignalsBlocked {
    pub(super) fn now() -> SignalsBlocked {
        let mut all = std::mem::MaybeUninit::uninit();
        let mut before = std::mem::MaybeUninit::uninit();
        // SAFETY: sigfillset initializes `all`, pthread_sigmask reads it and initializes `before`; with these
        // arguments none of the calls can fail.
        unsafe {
            libc::sigfillset(all.as_mut_ptr());
            for crash in CRASH_SIGNALS {
                libc::sigdelset(all.as_mut_ptr(), crash);
            }
            libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), before.as_mut_ptr());
            SignalsBlocked { before: before.assume_init() }
        }
    }
}

impl Drop for SignalsBlocked {
    fn drop(&mut self) {
        // SAFETY: `before` is the valid signal mask that was saved when this guard was created.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.before, std::ptr::null_mut()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::sync::mpsc;

    // The job counters are global, so they are all checked in one test to avoid races between tests.
    #[test]
    fn jobs_run_in_order_and_are_counted() {
        let before = mask_of("thread-self");
        let bio = Bio::start("", |_| {}).unwrap();
        bio.drain(JobKind::Drop);
        assert_eq!(mask_of("thread-self"), before, "the starting thread's signal mask must be restored");
        // Signals 1 to 31 are blocked, except the five crash signals and the unblockable SIGKILL (9) and SIGSTOP (19).
        let crashes = CRASH_SIGNALS.iter().fold(0u64, |mask, signal| mask | 1 << (signal - 1));
        assert_eq!(mask_of(&bio_task()) & 0x7fff_ffff, 0x7fff_ffff & !(1 << 8 | 1 << 18 | crashes));

        struct NotifyOnDrop(mpsc::Sender<(u32, Option<String>)>, u32);
        impl Drop for NotifyOnDrop {
            fn drop(&mut self) {
                let name = std::thread::current().name().map(str::to_string);
                self.0.send((self.1, name)).unwrap();
            }
        }
        let (tx, rx) = mpsc::channel();
        for n in 0..3 {
            bio.submit(Job::Drop { value: Box::new(NotifyOnDrop(tx.clone(), n)), objects: 2, bytes: 100 });
        }
        bio.drain(JobKind::Drop);
        let seen: Vec<_> = rx.try_iter().collect();
        assert_eq!(seen, [0, 1, 2].map(|n| (n, Some("bio-free".to_string()))));
        assert!(bio.pending(JobKind::Drop) == 0 && bio.has_freed(bio.free_position()));
        assert_eq!((bio.pending_objects(), bio.pending_bytes(), bio.dropped_objects()), (0, 0, 6));

        // The freeing thread stays blocked on this value while the other kinds of job run.
        struct BlockOnDrop(mpsc::Receiver<()>);
        impl Drop for BlockOnDrop {
            fn drop(&mut self) {
                self.0.recv().unwrap();
            }
        }
        let (release, blocked) = mpsc::channel();
        bio.submit(Job::Drop { value: Box::new(BlockOnDrop(blocked)), objects: 0, bytes: 0 });

        let path = std::env::temp_dir().join(format!("redstart-bio-{}", std::process::id()));
        let file = std::fs::File::create(&path).unwrap();
        bio.submit(Job::Fsync { fd: file.try_clone().unwrap().into(), upto: 77 });
        bio.drain(JobKind::Fsync);
        assert_eq!(bio.fsync_state(), FsyncState { synced_upto: 77, errno: 0, failed_upto: 0 });
        std::fs::remove_file(&path).unwrap();

        let (mut reader, writer) = std::io::pipe().unwrap();
        bio.submit(Job::Close { fd: writer.into(), fsync: true });
        // This read returns end of file only once the pipe's last write end has been closed.
        assert_eq!(reader.read(&mut [0]).unwrap(), 0);
        assert!(!bio.has_freed(bio.free_position()));
        release.send(()).unwrap();
    }

    fn bio_task() -> String {
        let tasks = std::fs::read_dir("/proc/self/task").unwrap();
        let mut tasks = tasks.map(|task| format!("self/task/{}", task.unwrap().file_name().to_string_lossy()));
        let named =
            |task: &String| std::fs::read_to_string(format!("/proc/{task}/comm")).is_ok_and(|n| n == "bio-free\n");
        tasks.find(named).unwrap()
    }

    fn mask_of(task: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{task}/status")).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap()
    }
}
