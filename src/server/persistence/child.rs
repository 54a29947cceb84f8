//! The child that saves: its birth, its reports, its end.
//!
//! *Duty:* a process that writes the memory as it was at the fork, tells how far it is and what its copies cost, and
//! ends. *Does not know:* what it writes ([`Purpose`]): `bgsave` a snapshot, `aof::rewrite` the base of an append only
//! file; each draws its own conclusions from the end.
//! *Invariants:* at most one child lives. It closes whatever could keep a port or a connection alive, and dies with
//! the server. *Counterpart in C Redis:* `redisFork`, `sendChildInfoGeneric`, `checkChildrenDone`.

use std::fs::OpenOptions;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use nix::unistd::{self, Pid};

use super::aof::{PreviousRdb, RewriteChild};
use crate::base::errors::reason;
use crate::config::Config;
use crate::config::values::OomScoreAdj;
use crate::server::Server;
use crate::server::apply_config::OOM_CHILD;
use crate::server::diagnostics::latency;
use crate::server::event_loop::Route;
use crate::server::execution_unit::NoOpenUnit;
use crate::sys::affinity;
use crate::sys::bio::Job;
use crate::sys::clock;
use crate::sys::fork::{self, ChildReport, ExitStatus, ReportReader, ReportWriter};
use crate::sys::huge_pages;
use crate::sys::log::{Level, log_raw};

/// How often the child reports, at most.
const REPORT_NS: u64 = 1_000_000_000;
/// Measuring the copies takes at most one part in so many of the child's time.
const COW_DUTY_CYCLE: u64 = 100;

/// What a child is for, and what its end needs to know.
#[derive(Debug)]
pub enum ChildPurpose {
    /// BGSAVE: the temporary file, and the unsaved changes at the fork, which its success makes up for.
    Snapshot {
        temp: PathBuf,
        dirty_at_start: u64,
        /// For one that goes on from an append only file which had been switched off.
        replaces: Option<PreviousRdb>,
    },
    /// A data set for replicas, by way of a pipe.
    Replicas,
    /// BGREWRITEAOF.
    Rewrite(RewriteChild),
}

/// How the two purposes differ for people.
#[derive(Clone, Copy)]
pub(super) struct ChildLabels {
    /// The child's process title.
    pub title: &'static str,
    /// In the lines about copies.
    pub noun: &'static str,
}

impl ChildLabels {
    /// Where the child may run, and which directive says so: who writes a snapshot, for a file or for replicas, and who writes a log anew.
    fn cpu_list(self, config: &Config) -> (&'static str, &str) {
        match self.noun {
            SNAPSHOT => ("bgsave_cpulist", &config.bgsave_cpulist),
            _ => ("aof_rewrite_cpulist", &config.aof_rewrite_cpulist),
        }
    }
}

const SNAPSHOT: &str = "RDB";

/// How the log names the signal that has ended a child.
pub(super) fn describe_signal(signal: i32) -> String {
    let hint = match Signal::try_from(signal) {
        Ok(Signal::SIGKILL) => ". Unless somebody has sent it, the kernel was out of memory (see dmesg)",
        _ => "",
    };
    format!("signal {signal}{hint}")
}

/// A child that saves, as the server sees it.
pub struct SavingChild {
    pub pid: Pid,
    /// Unix seconds.
    pub started: i64,
    /// It was told to stop. What it has done all the same counts for nothing: the data set has gone on.
    is_stopped: bool,
    pub purpose: ChildPurpose,
    reports: Option<(ReportReader, mio::Token)>,
}

impl std::fmt::Debug for SavingChild {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SavingChild({}, {:?})", self.pid, self.purpose)
    }
}

impl Server {
    /// Forks a child that does `work` and ends with the exit code which that returns. It sees no half of a unit.
    pub(super) fn fork_child(
        &mut self,
        _: &NoOpenUnit,
        labels: ChildLabels,
        work: impl FnOnce(&Server, Reporter) -> i32,
    ) -> std::io::Result<(Pid, ReportReader)> {
        let (reader, writer) = fork::report_pipe()?;
        let (server, reader_fd) = (unistd::getpid(), reader.fd().as_raw_fd());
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
        self.record_latency(latency::FORK, took_us);
        self.stats.total_forks += 1;
        Ok((pid, reader))
    }

    /// A child was born: from now on its reports and its end are heard.
    pub(super) fn register_child(&mut self, pid: Pid, reader: ReportReader, purpose: ChildPurpose) {
        // Without events its reports are read when it ends.
        let token = self.net.add_fd(reader.fd().as_raw_fd(), Route::ChildPipe);
        let keys = self.ks.total_keys() as u64;
        let started = self.clock.now().secs();
        let state = &mut self.persistence;
        (state.current_cow_size, state.current_cow_peak, state.cow_reported_us) = (0, 0, 0);
        (state.current_save_keys_processed, state.current_save_keys_total) = (0, keys);
        let reports = token.ok().map(|token| (reader, token));
        state.child = Some(SavingChild { pid, started, is_stopped: false, purpose, reports });
        self.ks.set_fork_child_active(true);
    }

    /// In a child: a port that it keeps open is not free when the server has gone; and a connection that the server
    /// closes would stay open for its peer. Only the descriptors are closed: freeing memory would copy it.
    pub(in crate::server) fn close_sockets_in_child(&self) {
        let listeners = self.event_loop.listeners.iter().map(|(listener, _)| listener.fd());
        let clients = self.clients.iter().map(|(_, client)| client.stream.fd());
        let bus = self.cluster.iter().flat_map(|node| node.descriptors());
        let connections = clients.chain(self.links.descriptors()).chain(bus);
        for fd in listeners.chain(connections).chain(self.event_loop.uncommitted_sockets.iter().copied()) {
            // It is open, and the child never uses it again.
            let _ = unistd::close(fd);
        }
    }

    /// In the child: lets go of what is the server's alone.
    fn prepare_child(&mut self, reader: RawFd, labels: ChildLabels) {
        self.close_sockets_in_child();
        // As those.
        let _ = unistd::close(reader);
        if self.config.set_proc_title {
            self.identity.program = labels.title.to_owned();
            crate::sys::title::set(&self.process_title());
        }
        let (directive, list) = labels.cpu_list(&self.config);
        if let Err(error) = affinity::bind_thread(list) {
            log_raw(Level::Warning, &affinity::failure_message(directive, list, &error));
        }
        // Where memory runs out the kernel ends whoever has most of it, which is the server. The child is the lesser loss:
        // it offers itself, also where the server's own score is to stay what it is.
        let is_on = self.config.oom_score_adj != OomScoreAdj::No;
        let score = match is_on {
            true => self.oom_score(OOM_CHILD),
            false => fork::oom_score_adj() + self.config.oom_score_adj_values[OOM_CHILD].max(0),
        };
        if fork::set_oom_score_adj(score.min(1000)).is_err() && is_on {
            log_raw(Level::Warning, "Unable to set the oom_score_adj of the saving child");
        }
    }

    /// The child has told something.
    pub(in crate::server) fn on_child_report(&mut self) {
        let now_us = self.clock.mono_us();
        let state = &mut self.persistence;
        let reports = state.child.as_mut().and_then(|child| child.reports.as_mut());
        let Some(report) = reports.and_then(|(reader, _)| reader.latest()) else {
            return;
        };
        state.current_cow_peak = state.current_cow_peak.max(report.cow_bytes);
        state.current_save_keys_processed = report.keys_processed;
        if report.finished {
            match state.child.as_ref().map(|child| &child.purpose) {
                Some(ChildPurpose::Rewrite(_)) => state.aof.rewrites.last_cow_bytes = state.current_cow_peak,
                _ => state.rdb_last_cow_size = state.current_cow_peak,
            }
        } else {
            state.current_cow_size = report.cow_bytes;
            state.cow_reported_us = now_us;
        }
    }

    /// If the child has ended, draws the conclusions. In the middle of a unit that is left to cron.
    pub fn reap_child(&mut self) {
        let Some(child) = self.persistence.child.as_ref().filter(|_| self.between_units().is_some()) else { return };
        let Some(status) = fork::wait_nohang(child.pid) else {
            return;
        };
        self.on_child_report();
        self.child_ended(status);
    }

    fn child_ended(&mut self, status: ExitStatus) {
        let Some(child) = self.persistence.child.take() else {
            return;
        };
        if let Some((reader, token)) = &child.reports {
            self.net.remove_fd(reader.fd().as_raw_fd(), *token);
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
            ChildPurpose::Snapshot { temp, dirty_at_start, replaces } => {
                self.snapshot_ended(status, (&temp, dirty_at_start, replaces), started);
            }
            ChildPurpose::Replicas => self.transfer_ended(status, started),
            ChildPurpose::Rewrite(rewrite) => self.rewrite_ended(status, rewrite, started),
        }
        if self.persistence.child.is_none() {
            self.ks.set_fork_child_active(false);
        }
        self.update_disk_error_flag();
        self.start_due_sync();
    }

    /// Ends the child, if there is one, and waits for its end.
    pub fn kill_child(&mut self) {
        let Some(child) = &self.persistence.child else { return };
        match child.purpose {
            ChildPurpose::Snapshot { .. } | ChildPurpose::Replicas => {
                log::warn!("There is a child saving an .rdb. Killing it!")
            }
            ChildPurpose::Rewrite(_) => log::info!("Killing running AOF rewrite child: {}", child.pid),
        }
        let pid = child.pid;
        self.stop_child();
        let status = fork::wait(pid);
        self.child_ended(status);
    }

    /// Tells the child to stop. That it did is noted when the loop hears of its end.
    pub(super) fn stop_child(&mut self) {
        let Some(child) = &mut self.persistence.child else { return };
        child.is_stopped = true;
        fork::kill_child(child.pid);
        if let ChildPurpose::Snapshot { temp, .. } = &child.purpose {
            let temp = temp.clone();
            // It may be about to rename its file. Without a temporary file that fails, and a rename that was quicker
            // is overwritten by whatever is saved from now on.
            self.remove_in_background(&temp);
        }
    }

    /// Unlinks a file that may be large: its blocks are freed by the last close, which is left to the other thread.
    pub(in crate::server) fn remove_in_background(&self, path: &Path) {
        // Never waiting: what has this name could be a pipe.
        let open = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
        // It may be gone already.
        let _ = std::fs::remove_file(path);
        if let Ok(file) = open {
            self.bio.submit(Job::Close { fd: file.into(), fsync: false });
        }
    }
}

/// The child's side of the reports.
pub(super) struct Reporter {
    pipe: ReportWriter,
    keys: u64,
    total: u64,
    sent_ns: u64,
    cow: CowStats,
    noun: &'static str,
}

/// What copy-on-write has cost so far, measured now and then.
#[derive(Default)]
struct CowStats {
    bytes: u64,
    peak: u64,
    sum: u64,
    count: u64,
    measured_ns: u64,
    /// How long measuring took.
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
            // Nobody is there to hear: the server has gone.
            let text = format!("Child failed reporting info to parent, exiting. {}", reason(&error));
            log_raw(Level::Warning, &text);
            fork::exit_now(1);
        }
    }
}
