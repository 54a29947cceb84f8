//! Lifecycle of the persistence child process: fork, progress reports and exit.
//!
//! The child writes the dataset as of the fork, and reports its progress and copy-on-write size. `ChildPurpose` says
//! what it writes; `bgsave` and `aof::rewrite` handle the respective results.
//!
//! Invariants: at most one child exists. It closes all inherited listeners and connections, and terminates when the
//! server does.
//!
//! Counterpart in C Redis: `redisFork`, `sendChildInfoGeneric`, `checkChildrenDone`.

use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;

use nix::sys::signal::Signal;
use nix::unistd::{self, Pid};
use redstart_base::errors::reason;
use redstart_base::progress::{Amount, ProgressLog};
use redstart_coordination::cluster::slot_migration::JobName;
use redstart_os::sys::affinity;
use redstart_os::sys::bio::Bio;
use redstart_os::sys::clock;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::fork::{self, ChildReport, ExitStatus, ReportReader, ReportWriter};
use redstart_os::sys::huge_pages;
use redstart_os::sys::log::{Level, log_raw};
use redstart_store::config::Config;
use redstart_store::config::values::OomScoreAdj;
use redstart_store::metrics::stall::Cause;

use super::aof::RewriteChild;
use crate::Server;
use crate::cluster::slot_migration::export;
use crate::config::OOM_CHILD;
use crate::diagnostics::latency;
use crate::exec::execution_unit::NoOpenUnit;
use crate::persistence::Persistence;
use crate::runtime::event_loop::Route;

/// Minimum interval between the child's progress reports.
const REPORT_NS: u64 = 1_000_000_000;
/// The child spends at most `1 / COW_DUTY_CYCLE` of its time on measuring its copy-on-write size.
const COW_DUTY_CYCLE: u64 = 100;

/// The task of a child, with the data needed to handle its exit.
#[derive(Debug)]
pub enum ChildPurpose {
    /// BGSAVE. `dirty_at_start` is the number of unsaved changes at the fork. A successful save subtracts it from the
    /// dirty counter.
    Snapshot { temp: PathBuf, dirty_at_start: u64 },
    /// A diskless full sync: the child writes the RDB for replicas to a pipe.
    Replicas,
    /// BGREWRITEAOF.
    Rewrite(RewriteChild),
    /// The snapshot of the atomic slot migration `name`. `cow_bytes` is set by the child's final report.
    Slots { name: JobName, cow_bytes: u64 },
}

/// The names under which a child appears in the process list and the log.
#[derive(Clone, Copy)]
pub(super) struct ChildLabels {
    /// The child's process title.
    pub title: &'static str,
    /// The name used in copy-on-write log messages.
    pub noun: &'static str,
}

impl ChildLabels {
    /// Returns the name and value of the CPU affinity directive for this kind of child.
    fn cpu_list(self, config: &Config) -> (&'static str, &str) {
        match self.noun {
            SNAPSHOT => ("bgsave_cpulist", &config.bgsave_cpulist),
            _ => ("aof_rewrite_cpulist", &config.aof_rewrite_cpulist),
        }
    }
}

const SNAPSHOT: &str = "RDB";

/// Describes the signal that terminated a child, for the log.
pub(super) fn describe_signal(signal: i32) -> String {
    let hint = match Signal::try_from(signal) {
        Ok(Signal::SIGKILL) => ". Unless it was sent manually, the kernel's OOM killer ended the process (see dmesg)",
        _ => "",
    };
    format!("signal {signal}{hint}")
}

/// The server's handle to a persistence child.
pub struct SavingChild {
    pub pid: Pid,
    /// Start time in Unix seconds.
    pub started: i64,
    /// The child was asked to stop. Its result is ignored even if it succeeds, because the dataset has changed since.
    is_stopped: bool,
    pub purpose: ChildPurpose,
    /// The read end of the child's progress pipe. It stays open while the child runs, because the child exits if the
    /// pipe has no reader.
    reports: ReportReader,
    /// The event loop token of the progress pipe, or `None` if registering the pipe failed. `reap_child` then reads the
    /// pipe.
    reports_token: Option<mio::Token>,
    log: ProgressLog,
}

impl std::fmt::Debug for SavingChild {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SavingChild({}, {:?})", self.pid, self.purpose)
    }
}

impl Persistence {
    /// Logs the progress of a child that takes long. Called while replicas wait for the child's RDB.
    pub(crate) fn log_sync_progress(&mut self, clock: &Clock) {
        let amount = Amount::Keys { done: self.current_save_keys_processed, total: self.current_save_keys_total };
        if let Some(progress) = self.child.as_mut().and_then(|child| child.log.line(clock.mono_us() / 1000, amount)) {
            log::info!("Writing the RDB for a full sync: {progress}");
        }
    }

    /// Reads the child's latest progress report.
    pub(crate) fn on_child_report(&mut self, clock: &Clock) {
        let now_us = clock.mono_us();
        let Some(report) = self.child.as_mut().and_then(|child| child.reports.latest()) else {
            return;
        };
        self.current_cow_peak = self.current_cow_peak.max(report.cow_bytes);
        self.current_save_keys_processed = report.keys_processed;
        if report.finished {
            match self.child.as_mut().map(|child| &mut child.purpose) {
                Some(ChildPurpose::Slots { cow_bytes, .. }) => *cow_bytes = self.current_cow_peak,
                Some(ChildPurpose::Rewrite(_)) => self.aof.rewrites.last_cow_bytes = self.current_cow_peak,
                _ => self.rdb_last_cow_size = self.current_cow_peak,
            }
        } else {
            self.current_cow_size = report.cow_bytes;
            self.cow_reported_us = now_us;
        }
    }

    /// Asks the child to stop, without waiting. The event loop handles the exit later.
    pub(super) fn stop_child(&mut self, bio: &Bio) {
        let Some(child) = &mut self.child else { return };
        child.is_stopped = true;
        fork::kill_child(child.pid);
        if let ChildPurpose::Snapshot { temp, .. } = &child.purpose {
            let temp = temp.clone();
            // The child may be about to rename its temporary file. Removing the file makes that rename fail. If the
            // child has already renamed it, the next save overwrites the result.
            bio.remove_in_background(&temp);
        }
    }
}

impl Server {
    /// Forks a child that runs `work` and exits with the returned code. No transaction or script is running at that
    /// point, so the child sees a consistent dataset.
    pub(super) fn fork_child(
        &mut self,
        _: &NoOpenUnit,
        labels: ChildLabels,
        work: impl FnOnce(&Server, Reporter) -> i32,
    ) -> std::io::Result<(Pid, ReportReader)> {
        let (reader, writer) = fork::report_pipe()?;
        let (server, reader_fd) = (unistd::getpid(), reader.fd().as_raw_fd());
        self.persistence.aof.finish_history_removal(&self.bio);
        huge_pages::stop();
        let began = clock::monotonic_ns();
        let pid = fork::fork_child(|| {
            if !fork::exit_with_parent(server) {
                return 1;
            }
            self.prepare_child(reader_fd, labels);
            let reporter = Reporter::new(writer, self.ks.total_keys() as u64, labels.noun);
            work(self, reporter)
        })?;
        let took_us = (clock::monotonic_ns() - began) / 1000;
        self.persistence.latest_fork_usec = took_us;
        self.diagnostics.record_work(&self.config, Cause::Fork, latency::FORK, took_us);
        self.stats.total_forks += 1;
        Ok((pid, reader))
    }

    /// Registers a newly forked child, so that its reports and its exit are handled.
    pub(super) fn register_child(&mut self, pid: Pid, reader: ReportReader, purpose: ChildPurpose) {
        let reports_token = self.net.add_fd(reader.fd().as_raw_fd(), Route::ChildPipe).ok();
        let keys = self.ks.total_keys() as u64;
        let started = self.clock.now().secs();
        let state = &mut self.persistence;
        (state.current_cow_size, state.current_cow_peak, state.cow_reported_us) = (0, 0, 0);
        (state.current_save_keys_processed, state.current_save_keys_total) = (0, keys);
        let log = ProgressLog::new(self.clock.mono_us() / 1000);
        state.child =
            Some(SavingChild { pid, started, is_stopped: false, purpose, reports: reader, reports_token, log });
        self.ks.set_fork_child_active(true);
    }

    /// Closes the inherited sockets in a child. Otherwise a port would stay bound after the server exits, and a
    /// connection that the server closes would stay open for the peer. Only descriptors are closed, because freeing
    /// memory would trigger copy-on-write.
    pub(crate) fn close_sockets_in_child(&self) {
        let listeners = self.event_loop.listeners.iter().map(|(listener, _)| listener.fd());
        let clients = self.clients.iter().map(|(_, client)| client.stream.fd());
        let bus = self.cluster.iter().flat_map(|node| node.descriptors());
        let connections =
            clients.chain(self.links.descriptors()).chain(bus).chain(self.diagnostics.metrics.descriptors());
        for fd in listeners.chain(connections).chain(self.event_loop.uncommitted_sockets.iter().copied()) {
            // Ignore errors: this inherited descriptor is valid, and the child never uses it again.
            let _ = unistd::close(fd);
        }
    }

    /// Sets up a newly forked child: closes the server's descriptors, and sets the title, CPU affinity and OOM score.
    fn prepare_child(&mut self, reader: RawFd, labels: ChildLabels) {
        self.close_sockets_in_child();
        // The child does not use the read end of the report pipe.
        let _ = unistd::close(reader);
        if self.config.set_proc_title {
            self.identity.program = labels.title.to_owned();
            redstart_os::sys::title::set(&self.process_title());
        }
        let (directive, list) = labels.cpu_list(&self.config);
        if let Err(error) = affinity::bind_thread(list) {
            log_raw(Level::Warning, &affinity::failure_message(directive, list, &error));
        }
        // The OOM killer prefers the largest process, which is the server. Losing the child is cheaper, so raise the
        // child's OOM score even if `oom-score-adj` is off.
        let is_on = self.config.oom_score_adj != OomScoreAdj::No;
        let score = match is_on {
            true => self.identity.oom_score(&self.config, OOM_CHILD),
            false => fork::oom_score_adj() + self.config.oom_score_adj_values[OOM_CHILD].max(0),
        };
        if fork::set_oom_score_adj(score.min(1000)).is_err() && is_on {
            log_raw(Level::Warning, "Unable to set the oom_score_adj of the saving child");
        }
    }

    /// Handles the end of the child or of an AOF manifest update. During a transaction or script, does nothing and
    /// leaves this to cron.
    pub fn reap_child(&mut self) {
        self.poll_aof_update();
        if self.persistence.child.as_ref().is_some_and(|child| child.reports_token.is_none()) {
            self.persistence.on_child_report(&self.clock);
        }
        if self.between_units().is_some() {
            self.reap_child_now();
        }
    }

    /// Handles the end of the child, also during a load. No command may be running.
    pub(crate) fn reap_child_now(&mut self) {
        let may_reap = !self.persistence.aof.is_updating();
        let Some(child) = self.persistence.child.as_ref().filter(|_| may_reap) else { return };
        let Some(status) = fork::wait_nohang(child.pid) else {
            return;
        };
        self.persistence.on_child_report(&self.clock);
        self.child_ended(status);
    }

    fn child_ended(&mut self, status: ExitStatus) {
        let Some(child) = self.persistence.child.take() else {
            return;
        };
        if let Some(token) = child.reports_token {
            self.net.remove_fd(child.reports.fd().as_raw_fd(), token);
        }
        let state = &mut self.persistence;
        (state.current_cow_size, state.current_cow_peak, state.cow_reported_us) = (0, 0, 0);
        (state.current_save_keys_processed, state.current_save_keys_total) = (0, 0);
        let started = child.started;
        let status = match status {
            ExitStatus::Code(0) if child.is_stopped => ExitStatus::Signal(Signal::SIGUSR1 as i32),
            status => status,
        };
        match child.purpose {
            ChildPurpose::Snapshot { temp, dirty_at_start } => {
                self.snapshot_ended(status, &temp, dirty_at_start, started);
            }
            ChildPurpose::Replicas => self.transfer_ended(status, started),
            ChildPurpose::Rewrite(rewrite) => self.rewrite_ended(status, rewrite, started),
            ChildPurpose::Slots { name, cow_bytes } => {
                export::on_snapshot_exit(self, name, status == ExitStatus::Code(0), cow_bytes)
            }
        }
        if self.persistence.child.is_none() {
            self.ks.set_fork_child_active(false);
        }
        self.update_disk_error_flag();
        self.start_due_sync();
    }

    /// Stops the child, if there is one, and waits for its exit and for any update of the AOF manifest.
    pub fn kill_child(&mut self) {
        self.wait_for_aof_update();
        let Some(child) = &self.persistence.child else { return };
        match child.purpose {
            ChildPurpose::Snapshot { .. } | ChildPurpose::Replicas => {
                log::warn!("There is a child saving an .rdb. Killing it!")
            }
            ChildPurpose::Rewrite(_) => log::info!("Killing running AOF rewrite child: {}", child.pid),
            ChildPurpose::Slots { .. } => log::info!("Killing running slot migration child: {}", child.pid),
        }
        let pid = child.pid;
        self.persistence.stop_child(&self.bio);
        self.child_ended(fork::wait(pid));
        self.wait_for_aof_update();
    }
}

/// Sends progress reports from the child to the server.
pub(super) struct Reporter {
    pipe: ReportWriter,
    keys: u64,
    total: u64,
    sent_ns: u64,
    cow: CowStats,
    noun: &'static str,
}

/// Periodically sampled copy-on-write statistics.
#[derive(Default)]
struct CowStats {
    bytes: u64,
    peak: u64,
    sum: u64,
    count: u64,
    measured_ns: u64,
    /// How long the last measurement of the copy-on-write size took.
    cost_ns: u64,
}

impl CowStats {
    fn measure(&mut self, level: Level, noun: &str) {
        let began = clock::monotonic_ns();
        self.bytes = fork::private_dirty_bytes();
        self.measured_ns = clock::monotonic_ns();
        self.cost_ns = self.measured_ns - began;
        self.peak = self.peak.max(self.bytes);
        self.sum += self.bytes;
        self.count += 1;
        let text = format!(
            "Fork CoW for {noun}: current {} MB, peak {} MB, average {} MB",
            self.bytes >> 20,
            self.peak >> 20,
            (self.sum / self.count) >> 20
        );
        log_raw(level, &text);
    }
}

impl Reporter {
    fn new(pipe: ReportWriter, total: u64, noun: &'static str) -> Reporter {
        Reporter { pipe, keys: 0, total, sent_ns: 0, cow: CowStats::default(), noun }
    }

    pub fn progress(&mut self, keys: u64) {
        self.keys = keys;
        let now = clock::monotonic_ns();
        if now - self.sent_ns < REPORT_NS {
            return;
        }
        self.sent_ns = now;
        if now - self.cow.measured_ns > self.cow.cost_ns * COW_DUTY_CYCLE {
            self.cow.measure(Level::Verbose, self.noun);
        }
        self.send(false);
    }

    pub fn finish(&mut self) {
        self.cow.measure(Level::Notice, self.noun);
        self.send(true);
    }

    fn send(&mut self, finished: bool) {
        let report =
            ChildReport { cow_bytes: self.cow.bytes, keys_processed: self.keys, keys_total: self.total, finished };
        if let Err(error) = self.pipe.send(&report) {
            // The pipe has no reader, so the server has exited.
            let text = format!("Child failed reporting info to parent, exiting. {}", reason(&error));
            log_raw(Level::Warning, &text);
            fork::exit_now(1);
        }
    }
}
