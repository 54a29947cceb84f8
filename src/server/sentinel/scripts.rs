//! [`Scripts`]: the queue of notification and client reconfiguration scripts.
//!
//! Up to 16 scripts run at once, and the rest wait in order. A script that exits with status 1 or is killed by a signal
//! is retried with exponential backoff. A script that runs too long is killed.
//!
//! Invariants: the event loop never waits for a script. Scripts inherit only the three standard file descriptors.
//!
//! Counterpart in C Redis: `sentinelScheduleScriptExecution`, `sentinelRunPendingScripts`,
//! `sentinelCollectTerminatedScripts`, `sentinelKillTimedoutScripts`.

use std::collections::VecDeque;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::absolute;
use std::process::{Child, Command, ExitStatus};

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_coordination::sentinel::{Event, Level, Script};

use crate::Server;

const QUEUE_MAX: usize = 256;
const RUNNING_MAX: usize = 16;
const TRIES_MAX: u32 = 10;
/// The exit status reported for a script that cannot be started.
const NOT_STARTED: i32 = 2;

#[derive(Default)]
pub struct Scripts {
    queue: VecDeque<Job>,
}

struct Job {
    script: Script,
    /// The number of times the script has been started.
    tries: u32,
    /// The start time if the script is running; otherwise the earliest time at which it may start.
    at: Millis,
    child: Option<Child>,
}

/// A script as shown by SENTINEL PENDING-SCRIPTS.
pub struct Pending<'a> {
    pub script: &'a Script,
    pub pid: Option<u32>,
    /// How long the script has been running, or the remaining delay before it starts.
    pub ms: i64,
    pub tries: u32,
}

impl Scripts {
    pub fn running(&self) -> usize {
        self.queue.iter().filter(|job| job.child.is_some()).count()
    }

    pub fn runs(&self, pid: u32) -> bool {
        self.queue.iter().filter_map(|job| job.child.as_ref()).any(|child| child.id() == pid)
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn pending(&self, now: Millis) -> impl ExactSizeIterator<Item = Pending<'_>> {
        self.queue.iter().map(move |job| {
            let pid = job.child.as_ref().map(Child::id);
            let ms = if pid.is_some() { now.since(job.at) } else { job.at.since(now).max(0) };
            Pending { script: &job.script, pid, ms, tries: job.tries }
        })
    }

    /// Queues a script. If the queue is full, drops the oldest script that is not running.
    fn enqueue(&mut self, script: Script, now: Millis) {
        self.queue.push_back(Job { script, tries: 0, at: now, child: None });
        if self.queue.len() > QUEUE_MAX
            && let Some(at) = self.queue.iter().position(|job| job.child.is_none())
        {
            self.queue.remove(at);
        }
    }
}

fn event(level: Level, name: &'static str, text: String) -> Event {
    Event { level, name, text }
}

fn start(script: &Script) -> std::io::Result<Child> {
    // A name without a slash refers to a file in the working directory and must not be looked up in `PATH`.
    Command::new(absolute(&script.path)?).arg0(&script.path).args(&script.arguments).spawn()
}

/// Returns the exit code and the number of the terminating signal, each 0 if absent.
fn code_and_signal(status: ExitStatus) -> (i32, i32) {
    (status.code().unwrap_or(0), status.signal().unwrap_or(0))
}

impl Server {
    pub(super) fn enqueue_script(&mut self, script: Script) {
        let now = self.clock.mono_ms();
        if let Some(node) = &mut self.sentinel {
            node.scripts.enqueue(script, now);
        }
    }

    /// Reaps finished scripts, kills those that have timed out, and starts those that are due.
    pub(super) fn poll_sentinel_scripts(&mut self) {
        let now = self.clock.mono_ms();
        let Some(node) = self.sentinel.as_mut().filter(|node| !node.scripts.queue.is_empty()) else { return };
        let (max_runtime, delay) = (node.core.times.script_max_runtime, node.core.times.script_retry_delay);
        let mut events = Vec::new();
        node.scripts.queue.retain_mut(|job| job.poll(now, max_runtime, delay, &mut events));
        let mut free = RUNNING_MAX.saturating_sub(node.scripts.running());
        node.scripts.queue.retain_mut(|job| {
            let may_run = free > 0 && job.child.is_none() && job.at <= now;
            free -= usize::from(may_run);
            !may_run || job.start(now, &mut events)
        });
        events.iter().for_each(|event| self.emit_sentinel_event(event));
    }
}

impl Job {
    /// Starts the script. Returns false if it does not exist or cannot be executed.
    fn start(&mut self, now: Millis, events: &mut Vec<Event>) -> bool {
        (self.at, self.tries) = (now, self.tries + 1);
        match start(&self.script) {
            Ok(child) => {
                events.push(event(Level::Debug, "+script-child", child.id().to_string()));
                self.child = Some(child);
            }
            Err(error) => {
                let path = &self.script.path;
                log::warn!("Can't start script {path}: {}", reason(&error));
                events.push(event(Level::Warning, "-script-error", format!("{path} 0 {NOT_STARTED}")));
            }
        }
        self.child.is_some()
    }

    /// Checks whether the script has exited or timed out. Returns true if the job stays in the queue.
    fn poll(&mut self, now: Millis, max_runtime: i64, delay: i64, events: &mut Vec<Event>) -> bool {
        let Some(child) = &mut self.child else { return true };
        let (path, pid) = (&self.script.path, child.id());
        let status = match child.try_wait() {
            Ok(Some(status)) => status,
            Ok(None) => {
                if now.since(self.at) > max_runtime {
                    events.push(event(Level::Warning, "-script-timeout", format!("{path} {pid}")));
                    // Killing by pid is safe: the child has not been reaped yet, so its pid cannot have been reused.
                    if let Err(error) = child.kill() {
                        log::warn!("Can't kill script {path}: {}", reason(&error));
                    }
                }
                return true;
            }
            Err(error) => {
                log::warn!("Can't get the exit status of script {path}: {}", reason(&error));
                return false;
            }
        };
        self.child = None;
        let (code, signal) = code_and_signal(status);
        events.push(event(Level::Debug, "-script-child", format!("{pid} {code} {signal}")));
        let is_retryable = signal != 0 || code == 1;
        if is_retryable && self.tries < TRIES_MAX {
            self.at = now.plus(delay << (self.tries - 1));
            return true;
        }
        if is_retryable || code != 0 {
            events.push(event(Level::Warning, "-script-error", format!("{path} {signal} {code}")));
        }
        false
    }
}
