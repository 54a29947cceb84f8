//! `WorkerPool`: the threads that generate load.
//!
//! Starts the threads, waits until their connections are open, sends them one job at a time, reports progress and
//! merges their results. `Worker` handles the connections.
//!
//! Invariants: a job starts when all connections are open and ends when every reply has arrived. The threads sleep
//! between jobs. They share only counters.
//!
//! Counterpart in C Redis: `startBenchmarkThreads`, `showThroughput`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_os::sys::clock::monotonic_ns;

use super::latency::Latencies;
use super::load::Load;
use super::worker::Worker;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// A unit of benchmark work that all worker threads run together.
#[derive(Clone, Copy, Debug)]
pub enum Job {
    /// Sends `requests` requests, or stops starting new ones after `within_ns` nanoseconds, whichever comes first.
    Send { requests: u64, within_ns: u64 },
    /// Keeps the connections open indefinitely.
    Idle,
}

/// The result of a job.
pub struct Outcome {
    pub latencies: Latencies,
    pub ns: u64,
}

impl Outcome {
    pub fn requests(&self) -> u64 {
        self.latencies.count()
    }

    pub fn per_second(&self) -> f64 {
        self.requests() as f64 * 1e9 / self.ns.max(1) as f64
    }
}

/// Running totals of the current job.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub ns: u64,
    pub requests: u64,
    /// The sum of the latencies of all completed requests.
    pub latency_ns: u64,
    pub clients: u64,
}

/// Progress counters of one thread. Only that thread writes them, so they get their own cache line.
#[derive(Default)]
#[repr(align(64))]
pub struct ThreadCounters {
    pub requests: AtomicU64,
    pub latency_ns: AtomicU64,
    pub clients: AtomicU64,
}

/// State shared by all threads.
pub struct Shared {
    /// The number of requests of the current job that worker threads have sent or reserved for sending.
    pub issued: AtomicU64,
    pub stop: AtomicBool,
    counters: Vec<ThreadCounters>,
}

/// A message from a worker: its connections are open, or it has finished a job (with start and end times).
pub enum Report {
    Open,
    Done { latencies: Latencies, began: u64, ended: u64 },
}

pub struct WorkerPool<'a> {
    shared: &'a Shared,
    job_senders: Vec<Sender<Job>>,
    reports: Receiver<Result<Report, String>>,
    digits: usize,
}

/// Runs `work` with a pool whose connections are all open, then closes the connections.
pub fn with_pool<T>(load: &Load, work: impl FnOnce(&mut WorkerPool<'_>) -> Result<T, String>) -> Result<T, String> {
    let counters = (0..load.threads).map(|_| ThreadCounters::default()).collect();
    let shared = Shared { issued: AtomicU64::new(0), stop: AtomicBool::new(false), counters };
    thread::scope(|scope| {
        let (report_tx, reports) = channel();
        let mut job_senders = Vec::new();
        for (number, meter) in shared.counters.iter().enumerate() {
            let ((job_tx, job_rx), report_tx, shared) = (channel(), report_tx.clone(), &shared);
            let work = move || {
                let worked =
                    Worker::new(number, load, shared, meter).and_then(|mut worker| worker.work(&job_rx, &report_tx));
                if let Err(error) = worked {
                    // The receiver is gone if another thread failed first.
                    let _ = report_tx.send(Err(error));
                }
            };
            let started = thread::Builder::new().name(format!("load-{number}")).spawn_scoped(scope, work);
            if let Err(error) = started {
                shared.stop.store(true, Relaxed);
                return Err(format!("FATAL: Failed to start thread {number}: {}", reason(&error)));
            }
            job_senders.push(job_tx);
        }
        drop(report_tx);
        let mut pool = WorkerPool { shared: &shared, job_senders, reports, digits: load.digits };
        let done = pool.collect_reports(0, &mut |_| ()).and_then(|_| work(&mut pool));
        shared.stop.store(true, Relaxed);
        done
    })
}

impl WorkerPool<'_> {
    /// Runs a job on all threads and waits for it to finish.
    pub fn run(&mut self, job: Job, on_progress: &mut dyn FnMut(Progress)) -> Result<Outcome, String> {
        self.shared.issued.store(0, Relaxed);
        for meter in &self.shared.counters {
            meter.requests.store(0, Relaxed);
            meter.latency_ns.store(0, Relaxed);
        }
        let start = monotonic_ns();
        for sender in &self.job_senders {
            sender.send(job).map_err(|_| "a worker thread exited unexpectedly".to_owned())?;
        }
        let mut latencies = Latencies::new(self.digits);
        let (mut began, mut ended) = (u64::MAX, 0);
        for report in self.collect_reports(start, on_progress)? {
            if let Report::Done { latencies: thread_latencies, began: first, ended: last } = report {
                latencies.merge(&thread_latencies);
                (began, ended) = (began.min(first), ended.max(last));
            }
        }
        Ok(Outcome { latencies, ns: ended.saturating_sub(began) })
    }

    /// Waits for one report from each thread.
    fn collect_reports(&mut self, start: u64, on_progress: &mut dyn FnMut(Progress)) -> Result<Vec<Report>, String> {
        let mut reports = Vec::new();
        while reports.len() < self.shared.counters.len() {
            match self.reports.recv_timeout(PROGRESS_INTERVAL) {
                Ok(report) => reports.push(report?),
                Err(RecvTimeoutError::Timeout) => on_progress(self.progress(start)),
                Err(RecvTimeoutError::Disconnected) => return Err("a worker thread exited unexpectedly".to_owned()),
            }
        }
        Ok(reports)
    }

    fn progress(&self, start: u64) -> Progress {
        let sum = |of: fn(&ThreadCounters) -> &AtomicU64| {
            self.shared.counters.iter().map(|meter| of(meter).load(Relaxed)).sum()
        };
        Progress {
            ns: monotonic_ns() - start,
            requests: sum(|meter| &meter.requests),
            latency_ns: sum(|meter| &meter.latency_ns),
            clients: sum(|meter| &meter.clients),
        }
    }
}
