//! The background thread: the only other thread that stays.
//!
//! *Duty:* three things that may take the kernel or the allocator long: fsync, closing (the last close of an
//! unlinked file frees its blocks), and dropping large values.
//! *Does not know:* what a value or a file is for. Jobs are owned; nothing is shared but the queue and counters.
//! *Invariants:* one thread, jobs in the order given, whatever their kind; all signals but those of a crash are
//! blocked in it; it never logs (what failed is told by [`Bio::fsync_state`]); it holds no lock across a fork that a
//! child would need: the queue is not used by children, and jemalloc guards itself with `pthread_atfork`.
//! *Counterpart in C Redis:* `bio.c`, which has three threads.

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};

use crate::sys::{affinity, crash, kernel};

/// One thing to do.
pub enum Job {
    /// Flush a file to disk. Pass a duplicate of the descriptor; it is closed afterwards. `upto` is the caller's
    /// measure of what the file holds (an offset) and is handed back by [`Bio::fsync_state`].
    Fsync { fd: OwnedFd, upto: u64 },
    /// Close a file, after flushing it when asked to.
    Close { fd: OwnedFd, fsync: bool },
    /// Free memory: how many objects, and how many bytes as far as that is known.
    Drop { value: Box<dyn Send>, objects: usize, bytes: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Fsync,
    Close,
    Drop,
}

/// What the fsyncs of the background thread have come to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FsyncState {
    /// The `upto` of the last fsync that succeeded.
    pub synced_upto: u64,
    /// The errno of the last fsync that failed since [`Bio::clear_fsync_error`], 0 when none did; and its `upto`.
    pub errno: i32,
    pub failed_upto: u64,
}

static PENDING: [AtomicUsize; 3] = [const { AtomicUsize::new(0) }; 3];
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

/// The least favoured there is.
const BIO_NICE: libc::c_int = 19;

/// The way to hand jobs over. The counters are of the process, as there is one such thread in it.
pub struct Bio {
    queue: Sender<Message>,
}

impl Bio {
    /// Starts the thread, on these processors. If they are refused it runs where it likes, and `unbound` hears why. Call
    /// it after daemonizing: threads do not survive a fork.
    pub fn start(cpu_list: &str, on_bind_error: impl FnOnce(std::io::Error)) -> std::io::Result<Bio> {
        let (queue, jobs) = channel();
        let (bind_tx, bind_rx) = channel();
        let list = cpu_list.to_owned();
        let blocked = SignalsBlocked::now();
        std::thread::Builder::new().name("bio".to_string()).stack_size(256 << 10).spawn(move || {
            // Nobody listens if there is no list.
            let _ = bind_tx.send(affinity::bind_thread(&list));
            work(jobs);
        })?;
        drop(blocked);
        if !cpu_list.is_empty()
            && let Ok(Err(error)) = bind_rx.recv()
        {
            on_bind_error(error);
        }
        Ok(Bio { queue })
    }

    /// Hands a job over; it runs after all earlier ones.
    pub fn submit(&self, job: Job) {
        let kind = job.kind();
        PENDING[kind as usize].fetch_add(1, Ordering::Relaxed);
        if let Job::Drop { objects, bytes, .. } = &job {
            PENDING_OBJECTS.fetch_add(*objects, Ordering::Relaxed);
            PENDING_BYTES.fetch_add(*bytes, Ordering::Relaxed);
        }
        // In a forked child there is no thread to take the job. Its memory and descriptors end with the child.
        if let Err(unsent) = self.queue.send(Message::Job(job)) {
            PENDING[kind as usize].fetch_sub(1, Ordering::Relaxed);
            drop(unsent);
        }
    }

    /// Jobs of a kind that are waiting or running.
    pub fn pending(&self, kind: JobKind) -> usize {
        PENDING[kind as usize].load(Ordering::Acquire)
    }

    /// Jobs of a kind done since start.
    pub fn completed(&self, kind: JobKind) -> u64 {
        COMPLETED[kind as usize].load(Ordering::Relaxed)
    }

    /// Objects handed over to be freed that are not free yet.
    pub fn pending_objects(&self) -> usize {
        PENDING_OBJECTS.load(Ordering::Acquire)
    }

    /// Bytes that will come free when all that was handed over is.
    pub fn pending_bytes(&self) -> usize {
        PENDING_BYTES.load(Ordering::Acquire)
    }

    /// Objects freed since the start.
    pub fn dropped_objects(&self) -> u64 {
        DROPPED_OBJECTS.load(Ordering::Acquire)
    }

    /// How far the file is on disk, and whether the last attempt failed.
    pub fn fsync_state(&self) -> FsyncState {
        // In this order: a success behind a failure is never seen without that.
        let synced_upto = SYNCED_UPTO.load(Ordering::Acquire);
        let errno = FSYNC_ERRNO.load(Ordering::Acquire);
        FsyncState { synced_upto, errno, failed_upto: FAILED_UPTO.load(Ordering::Acquire) }
    }

    /// The error has been dealt with.
    pub fn clear_fsync_error(&self) {
        FSYNC_ERRNO.store(0, Ordering::Release);
    }

    /// Waits until everything handed over so far is done. For shutdown, and before an AOF file is replaced.
    pub fn drain(&self) {
        let (reached, wait) = sync_channel(1);
        if self.queue.send(Message::Barrier(reached)).is_ok() {
            // An error means that the thread is gone, and with it all there was to wait for.
            let _ = wait.recv();
        }
    }
}

impl Job {
    fn kind(&self) -> JobKind {
        match self {
            Job::Fsync { .. } => JobKind::Fsync,
            Job::Close { .. } => JobKind::Close,
            Job::Drop { .. } => JobKind::Drop,
        }
    }

    fn run(self) {
        match self {
            Job::Fsync { fd, upto } => {
                let errno = fsync(&fd);
                if errno == 0 {
                    SYNCED_UPTO.store(upto, Ordering::Release);
                } else {
                    // It stays until somebody has seen it: a later success does not bring back what this one lost.
                    FAILED_UPTO.store(upto, Ordering::Release);
                    FSYNC_ERRNO.store(errno, Ordering::Release);
                }
            }
            Job::Close { fd, fsync: flush } => {
                let errno = if flush { fsync(&fd) } else { 0 };
                if errno != 0 {
                    FSYNC_ERRNO.store(errno, Ordering::Release);
                }
            }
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
    // On a core that it shares with the loop, this thread must not take a whole time slice while a client waits.
    // If it is refused, or must not be tried, the thread merely competes.
    if !kernel::has_seccomp_filter() {
        // SAFETY: a call with numbers only; on Linux a `who` of 0 is the calling thread.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, BIO_NICE) };
    }
    crash::use_alternate_stack();
    for message in jobs {
        match message {
            Message::Job(job) => {
                let kind = job.kind() as usize;
                job.run();
                COMPLETED[kind].fetch_add(1, Ordering::Relaxed);
                PENDING[kind].fetch_sub(1, Ordering::Release);
            }
            // The waiter may have gone; nothing depends on it.
            Message::Barrier(waiter) => drop(waiter.send(())),
        }
    }
}

/// Flushes data, and of the metadata what is needed to read them back. Answers the errno, or 0.
fn fsync(fd: &OwnedFd) -> i32 {
    loop {
        // SAFETY: the descriptor is owned, hence open.
        if unsafe { libc::fdatasync(fd.as_raw_fd()) } == 0 {
            return 0;
        }
        match std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO) {
            libc::EINTR => {}
            // A pipe or a device: there is nothing to flush.
            libc::EINVAL | libc::EROFS => return 0,
            errno => return errno,
        }
    }
}

/// All signals but those of a crash are blocked in this thread, and in threads it starts, until the value is dropped.
pub(super) struct SignalsBlocked {
    before: libc::sigset_t,
}

/// A thread that blocked these would end the process without a crash report.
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
        // SAFETY: `before` is the mask that was in force.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.before, std::ptr::null_mut()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::sync::mpsc;

    // The counters are of the process, so one test asks all the questions.
    #[test]
    fn jobs_run_in_order_and_are_counted() {
        let before = mask_of("thread-self");
        let bio = Bio::start("", |_| {}).unwrap();
        bio.drain();
        assert_eq!(mask_of("thread-self"), before, "the starting thread has its mask back");
        // 1 to 31 but KILL (9) and STOP (19), which cannot be blocked, and the five of a crash.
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
        bio.drain();
        let seen: Vec<_> = rx.try_iter().collect();
        assert_eq!(seen, [0, 1, 2].map(|n| (n, Some("bio".to_string()))));
        assert_eq!((bio.pending(JobKind::Drop), bio.completed(JobKind::Drop)), (0, 3));
        assert_eq!((bio.pending_objects(), bio.pending_bytes(), bio.dropped_objects()), (0, 0, 6));

        let path = std::env::temp_dir().join(format!("redstart-bio-{}", std::process::id()));
        let file = std::fs::File::create(&path).unwrap();
        bio.submit(Job::Fsync { fd: file.try_clone().unwrap().into(), upto: 77 });
        bio.drain();
        assert_eq!(bio.fsync_state(), FsyncState { synced_upto: 77, errno: 0, failed_upto: 0 });
        std::fs::remove_file(&path).unwrap();

        let (reader, writer) = nix::unistd::pipe().unwrap();
        bio.submit(Job::Close { fd: writer, fsync: true });
        // Only the close of the last writer ends this read.
        assert_eq!(std::fs::File::from(reader).read(&mut [0]).unwrap(), 0);
        bio.drain();
        assert_eq!(bio.completed(JobKind::Close), 1);
        assert_eq!(bio.fsync_state().errno, 0);
    }

    fn bio_task() -> String {
        let tasks = std::fs::read_dir("/proc/self/task").unwrap();
        let mut tasks = tasks.map(|task| format!("self/task/{}", task.unwrap().file_name().to_string_lossy()));
        let named = |task: &String| std::fs::read_to_string(format!("/proc/{task}/comm")).is_ok_and(|n| n == "bio\n");
        tasks.find(named).unwrap()
    }

    fn mask_of(task: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{task}/status")).unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap()
    }
}
