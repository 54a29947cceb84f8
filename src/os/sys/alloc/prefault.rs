//! Faults in memory on a second core, just before a load writes to it.
//!
//! Page faults take a quarter to a half of the time of a load. The allocator fills its address ranges upwards, so a
//! temporary thread faults in the pages that follow the newest block.
//!
//! Invariants: no content changes, so a wrong guess costs only memory. Pages are added only after a long sequence of
//! strings and small collections, which leave no page unused, and only above the earlier peak of the process. Below that
//! peak, the allocator fills holes between pages that it has returned to the kernel. The thread never logs.

use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use super::{paged, used_memory};
use crate::sys::kernel;
use crate::sys::lookup::BackgroundTask;

/// How far the thread works ahead of the newest block.
const AHEAD_BYTES: usize = 768 << 10;
/// The thread learns the newest block whenever the used memory has grown by this much.
const STEP_BYTES: usize = 128 << 10;
/// The memory that a sequence must have taken. The pages that remain unused at its end are at most 2 % of this.
const SEQUENCE_MIN_BYTES: usize = 80 << 20;

/// The state for one load. The thread ends when it is dropped.
pub struct Prefault {
    /// The used memory at which the next step is due.
    due_at: usize,
    /// The highest used memory before this load.
    earlier_peak: usize,
    addresses: Option<SyncSender<usize>>,
}

impl Prefault {
    pub fn new(earlier_peak: usize) -> Prefault {
        Prefault { due_at: used_memory().max(earlier_peak) + SEQUENCE_MIN_BYTES, earlier_peak, addresses: None }
    }

    /// Ends the sequence. A large collection reserves pages that it may never write.
    pub fn interrupt(&mut self) {
        self.due_at = used_memory().max(self.earlier_peak) + SEQUENCE_MIN_BYTES;
    }

    /// Continues the sequence.
    #[inline]
    pub fn advance(&mut self) {
        if used_memory() >= self.due_at {
            self.due_at = used_memory() + STEP_BYTES;
            // If the thread is behind or missing, the load faults the pages in itself.
            let _ = self.addresses.get_or_insert_with(start_thread).try_send(paged::end_of_newest_block());
        }
    }
}

fn start_thread() -> SyncSender<usize> {
    let (sender, addresses) = sync_channel(2);
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1) {
        let _ = BackgroundTask::spawn("prefault", move || fault_in_after(addresses));
    }
    sender
}

fn fault_in_after(addresses: Receiver<usize>) {
    let mut done = 0..0;
    for address in addresses {
        let start = address.next_multiple_of(kernel::page_size());
        let wanted = start..start + AHEAD_BYTES;
        populate(if done.contains(&start) { done.end..wanted.end } else { wanted.clone() });
        done = wanted;
    }
}

/// Has no effect before Linux 5.14, and stops at the first page that is not writable.
fn populate(range: Range<usize>) {
    // SAFETY: this advice changes neither addresses nor contents, whatever is mapped there.
    unsafe { libc::madvise(range.start as *mut libc::c_void, range.len(), libc::MADV_POPULATE_WRITE) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefault_begins_only_above_the_earlier_peak() {
        let peak = used_memory() + (1 << 30);
        let mut prefault = Prefault::new(peak);
        assert!(prefault.due_at > peak);
        prefault.interrupt();
        assert!(prefault.due_at > peak);
    }
}
