//! How long a thread has run, and how long it has waited for a CPU, from the kernel's scheduler statistics.
//!
//! Counterpart in C Redis: none.

use std::fs::File;
use std::os::unix::fs::FileExt;

/// Totals since the start of a thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThreadTimes {
    /// The time on a CPU. It can lag by one timer tick of the kernel.
    pub ran_us: u64,
    /// The time in which the thread was ready to run, but had no CPU.
    pub waited_us: u64,
}

/// The statistics of one thread. The default value has none.
#[derive(Debug, Default)]
pub struct ThreadStats(Option<File>);

impl ThreadStats {
    pub fn of_this_thread() -> ThreadStats {
        ThreadStats(File::open("/proc/thread-self/schedstat").ok())
    }

    /// Makes one system call. Returns `None` without `/proc`, or if the kernel keeps no statistics.
    pub fn read(&self) -> Option<ThreadTimes> {
        let mut line = [0; 64];
        let len = self.0.as_ref()?.read_at(&mut line, 0).ok()?;
        // Some kernels without statistics report zeros.
        if line.starts_with(b"0 0 0") {
            return None;
        }
        let mut numbers = line[..len].split(|byte| *byte == b' ').map(|digits| {
            digits.iter().fold(0u64, |ns, digit| ns.wrapping_mul(10).wrapping_add(u64::from(digit & 0xf))) / 1000
        });
        Some(ThreadTimes { ran_us: numbers.next()?, waited_us: numbers.next()? })
    }
}
