//! Adaptive group commit delay for `appendfsync always`.
//!
//! Decides whether to submit a batch immediately or to wait for the next commands of the clients that were just
//! answered. Also decides how often the event loop polls for commands meanwhile.
//!
//! The next batch accumulates while the current one is fsynced. Submitting as soon as the disk is free
//! (`CommitDelay::Immediate`) keeps the disk and the clients busy in parallel, but each batch holds only clients that
//! were not in the previous one. Waiting for those clients (`CommitDelay::WaitForClients`) gives fewer, larger batches,
//! which is better with a slow disk or few CPUs. Either mode can be up to twice as fast, and the winner cannot be
//! predicted, so both are measured periodically in replies per second. If neither is clearly better, as with slow
//! clients, batches are submitted immediately.
//!
//! Counterpart in C Redis: none.

use std::time::Duration;

/// Each new sample contributes `1 / EWMA_DIVISOR` to the moving averages.
const EWMA_DIVISOR: u64 = 4;
/// Number of AOF write batches in one window, over which the throughput of a `CommitDelay` mode is measured.
const WINDOW: u32 = 32;
/// One in this many measurement windows uses the slower `CommitDelay` mode, to check whether it is still slower.
const TRIAL_EVERY: u32 = 12;
/// `WaitForClients` is chosen only if its throughput exceeds this percentage of the throughput of `Immediate`.
const MIN_THROUGHPUT_PERCENT: u64 = 104;
/// Maximum time that an AOF write batch waits for more clients, as a multiple of the fsync time. `WAIT_NS` is the
/// absolute limit.
const WAIT_SYNCS: u64 = 4;
const WAIT_NS: u64 = 10_000_000;
/// How many times the event loop polls for new commands during one fsync. The interval between polls is capped at
/// `POLL_MAX_NS`. If the interval would be below `POLL_MIN_NS`, the event loop does not sleep between polls.
// Measured alternatives: polling for each command costs 20% more CPU time, polling once per fsync lowers throughput by
// 25%, and an extra poll just before the fsync gains nothing.
const POLLS_PER_SYNC: u64 = 8;
const POLL_MAX_NS: u64 = 1_000_000;
const POLL_MIN_NS: u64 = 20_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CommitDelay {
    #[default]
    Immediate,
    WaitForClients,
}

#[derive(Debug, Default)]
pub(super) struct CommitPacer {
    mode: CommitDelay,
    /// Replies per second of each `CommitDelay` mode when it was last measured, or 0 if the mode has not been tried.
    rates: [u64; 2],
    /// Start time of the current throughput measurement window. The next fields count its batches and clients.
    window_start: u64,
    batches: u32,
    clients: u64,
    windows: u32,
    /// Moving averages of the fsync time and of the time that clients take to send their next command, in nanoseconds.
    sync_ns: u64,
    return_ns: u64,
    /// When the replies that waited for an fsync were last released to their clients.
    released_at: u64,
    /// Number of clients that the next batch waits for. Once that many wait for an fsync, nearly all clients of the
    /// last batch have sent their next command. Zero after that, or if no client is expected.
    expected: usize,
    /// Estimated number of writing clients: those in the last batch plus those that were waiting for the next.
    active_writers: usize,
}

fn average(old: u64, new: u64) -> u64 {
    if old == 0 { new } else { old - old / EWMA_DIVISOR + new / EWMA_DIVISOR }
}

impl CommitPacer {
    /// Records that an fsync took `sync_ns` and released the replies of `clients` clients. `waiting` other clients were
    /// already waiting for the next fsync.
    pub fn on_batch_released(&mut self, now: u64, sync_ns: u64, clients: usize, waiting: usize) {
        if self.expected != 0 {
            // Some clients of the previous batch are still missing after a whole further batch. Record the time so far
            // as the time that they take to send their next command.
            self.record_return_time(now);
        }
        self.sync_ns = average(self.sync_ns, sync_ns);
        self.released_at = now;
        self.active_writers = clients + waiting;
        // Expect only 90% of the clients just answered to write again, because some may send no further command.
        self.expected = self.active_writers - clients / 10;
        self.clients += clients as u64;
        self.batches += 1;
        if self.batches >= WINDOW {
            self.choose_mode(now);
        }
    }

    fn choose_mode(&mut self, now: u64) {
        let elapsed = (now - self.window_start).max(1);
        self.rates[self.mode as usize] = (self.clients * 1_000_000_000 / elapsed).max(1);
        self.windows += 1;
        let [immediate, delayed] = self.rates;
        let (better, other) = match delayed * 100 > immediate * MIN_THROUGHPUT_PERCENT {
            true => (CommitDelay::WaitForClients, CommitDelay::Immediate),
            false => (CommitDelay::Immediate, CommitDelay::WaitForClients),
        };
        let untried = self.rates[other as usize] == 0;
        self.mode = if untried || self.windows.is_multiple_of(TRIAL_EVERY) { other } else { better };
        (self.window_start, self.batches, self.clients) = (now, 0, 0);
    }

    pub fn active_writers(&self) -> usize {
        self.active_writers
    }

    /// Returns how long the event loop should let commands accumulate before polling, or `None` if that is too short to
    /// sleep for.
    pub fn poll_interval(&self) -> Option<Duration> {
        let interval = (self.sync_ns / POLLS_PER_SYNC).min(POLL_MAX_NS);
        (interval >= POLL_MIN_NS).then_some(Duration::from_nanos(interval))
    }

    /// Returns true if the next AOF write batch should be delayed for more clients. `waiting` clients are already in
    /// it.
    pub fn should_wait(&mut self, now: u64, waiting: usize) -> bool {
        self.observe_waiting(now, waiting);
        if self.expected == 0 || self.mode == CommitDelay::Immediate {
            return false;
        }
        if now < self.deadline() {
            return true;
        }
        // The wait timed out, so the time that clients take to send their next command is unknown. Assume twice the
        // elapsed time.
        self.return_ns = average(self.return_ns, 2 * (now - self.released_at));
        self.expected = 0;
        false
    }

    /// Records how many clients are waiting for an fsync, including those whose batch is being written.
    pub fn observe_waiting(&mut self, now: u64, waiting: usize) {
        if self.expected != 0 && waiting >= self.expected {
            self.record_return_time(now);
        }
    }

    /// Returns the time until which the next AOF write batch may be delayed for more clients.
    pub fn deadline(&self) -> u64 {
        self.released_at + (self.return_ns + self.return_ns / 2).min(self.sync_ns * WAIT_SYNCS).min(WAIT_NS)
    }

    fn record_return_time(&mut self, now: u64) {
        self.return_ns = average(self.return_ns, now - self.released_at);
        self.expected = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Simulates clients that each send their next write after receiving a reply, one client after another. Each fsync
    /// also delays them by `sync_work_ns` of CPU time. Returns the replies per second.
    fn run(clients: usize, back_ns: u64, sync_ns: u64, sync_work_ns: u64) -> u64 {
        let mut pacer = CommitPacer::default();
        let mut commands = 0;
        // A client is preparing its next write, waiting for a batch, or in one. `away` holds when the next writes
        // arrive.
        let each = back_ns / clients as u64;
        let mut busy_until = 0u64;
        let mut away: Vec<u64> = (1..=clients as u64).map(|n| n * each).collect();
        let (mut waiting, mut batch): (usize, Option<(u64, usize)>) = (0, None);
        for now in (0..4 * SECOND).step_by(5000) {
            if let Some((completes_at, size)) = batch
                && now >= completes_at
            {
                batch = None;
                pacer.on_batch_released(now, sync_ns, size, waiting);
                commands += if now > SECOND { size as u64 } else { 0 };
                // A single CPU handles the clients' next commands one after another.
                busy_until = busy_until.max(now) + sync_work_ns;
                away.extend((1..=size as u64).map(|n| busy_until + n * each));
                busy_until += size as u64 * each;
            }
            waiting += away.iter().filter(|&&at| at <= now).count();
            away.retain(|&at| at > now);
            pacer.observe_waiting(now, waiting + batch.map_or(0, |(_, size)| size));
            if batch.is_none() && waiting > 0 && !pacer.should_wait(now, waiting) {
                batch = Some((now + sync_ns, std::mem::take(&mut waiting)));
            }
        }
        commands / 3
    }

    #[test]
    #[ignore = "slow"]
    fn pacer_waits_on_slow_disk_and_submits_immediately_on_fast_disk() {
        // An fsync takes 4 ms, and 50 clients send their next write within 0.8 ms. Batches with all clients allow
        // 10,400 replies per second, batches with half of them 6,250.
        let slow = run(50, 800_000, 4_000_000, 0);
        assert!(slow > 9_300, "{slow}");
        // An fsync takes 0.3 ms. Immediate submission allows 62,500 replies per second, waiting for clients 45,000.
        let fast = run(50, 800_000, 300_000, 0);
        assert!(fast > 55_000, "{fast}");
        // An fsync takes 0.2 ms and also costs CPU time. Waiting for all clients is faster, although the clients are
        // slower than the disk.
        let (shared, all) = (run(50, 800_000, 200_000, 300_000), 50 * SECOND / 1_300_000);
        assert!(shared * 100 > all * 92, "{shared} of {all}");
    }

    #[test]
    fn poll_interval_is_a_fraction_of_fsync_time() {
        let (mut pacer, mut now) = (CommitPacer::default(), 0);
        assert_eq!(pacer.poll_interval(), None);
        for (sync_ns, interval) in [(400_000, Some(50_000)), (100_000, None), (80_000_000, Some(1_000_000))] {
            for _ in 0..100 {
                now += sync_ns;
                pacer.on_batch_released(now, sync_ns, 10, 0);
            }
            assert_eq!(pacer.poll_interval().map(|interval| interval.as_nanos()), interval, "{sync_ns}");
        }
    }

    #[test]
    fn single_client_is_never_delayed() {
        let alone = run(1, 50_000, 1_000_000, 0);
        assert!(alone > 930, "{alone}");
    }

    #[test]
    fn pacer_does_not_wait_without_throughput_gain() {
        let mut pacer = CommitPacer::default();
        let (mut now, mut waited) = (0, 0);
        for group in 0..1000 {
            now += 1_000_000;
            pacer.on_batch_released(now, 100_000, 10, 0);
            // Only two of ten clients send their next write quickly, so delaying the batch gains nothing.
            if pacer.should_wait(now + 50_000, 2) {
                waited += 1;
                assert!(pacer.deadline() <= now + 400_000);
                assert!(!pacer.should_wait(now + 400_000, 2), "group {group}");
            }
        }
        assert!(waited < 1000 / 10, "{waited}: batches should wait only in trial windows");
    }
}
