//! Atomic slot migration, in which the source master transfers the slots by itself.
//!
//! Sends CLUSTER MIGRATESLOTS and waits for the job to finish. All slots change owner together at the end, so a failure
//! leaves no slot half migrated. The caller can then move the slots with the key-by-key `migration` module.
//!
//! Invariants: the slot owners decide the result, because a job can be reported as failed after the target took over.
//! Key-by-key migration starts only when both nodes have ended the job, because the target ends a failed job by
//! deleting all keys of its slots.
//!
//! Counterpart in Valkey: `clusterManagerMigrateSlots`.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::slots::{Slot, SlotSet};

use super::interrupt::StopRequest;
use super::migration::Progress;
use super::migration_job::{Job, LIST_JOBS};
use super::nodes::Node;
use super::options::MigrationMethod;
use super::output::{self, ProgressBar};
use super::topology::Cluster;
use crate::cli::CliError;

/// The longest pause between two queries. The first pauses are shorter, because a small job takes milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// How long a job may wait for another child process of the source. Key-by-key migration needs no child process.
const FORK_WAIT: Duration = Duration::from_secs(10);
/// How long the other masters get to learn the new owner from the cluster bus.
const GOSSIP_WAIT: Duration = Duration::from_secs(2);

/// Why a job did not report success.
enum Failure {
    /// The source refused the job, or the job failed or stalled.
    Failed(String),
    /// The user cancelled the job, here or on the source.
    Cancelled,
}

/// The migration of some slots between two masters.
pub struct AtomicMigration<'a, 'o> {
    pub cluster: &'a mut Cluster<'o>,
    pub source: usize,
    pub target: usize,
    pub slots: &'a [Slot],
    pub stop: &'a StopRequest,
}

impl AtomicMigration<'_, '_> {
    /// Moves the slots. Returns false if the caller must move them key by key instead.
    pub fn run(mut self, progress: Progress) -> Result<bool, CliError> {
        let is_requested = self.cluster.options.cluster.method == MigrationMethod::Atomic;
        if let Some(obstacle) = self.obstacle()? {
            if is_requested || self.cluster.options.verbose {
                output::warn(format!("*** {obstacle}. Falling back to key-by-key migration."));
            }
            return Ok(false);
        }
        let [from, to] = [self.source, self.target].map(|at| self.cluster.nodes[at].addr.clone());
        let mut bar = ProgressBar::on_terminal();
        // A script expects the output of key-by-key migration.
        let has_heading = progress == Progress::Keys && (is_requested || bar.is_some());
        if has_heading {
            output::line(format!("Moving slots {} from {from} to {to} via atomic slot migration", self.slot_set()));
        }
        let old_jobs = self.job_names()?;
        let result = self.start().and_then(|()| self.follow(&old_jobs, &mut bar));
        drop(bar);
        if let Err(failure) = result
            && !self.has_moved_despite(&failure)?
        {
            return self.give_up(&failure, &old_jobs).map(|()| false);
        }
        self.announce().map_err(CliError::new)?;
        match progress {
            Progress::Slots => output::partial_line("#".repeat(self.slots.len())),
            Progress::Keys if has_heading => {}
            Progress::Keys => {
                let line = |slot| format!("Moving slot {slot} from {from} to {to}: \n");
                output::partial_line(self.slots.iter().map(line).collect::<String>());
            }
        }
        Ok(true)
    }

    fn slot_set(&self) -> SlotSet {
        self.slots.iter().copied().collect()
    }

    /// Returns how long a job may make no progress. MIGRATE also replaces a timeout of 0 with one second.
    fn timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.cluster.options.cluster.timeout_ms).unwrap_or(0).max(1000))
    }

    fn count_keys(&mut self, node: usize) -> Result<i64, CliError> {
        Ok(self.cluster.nodes[node].count_keys(self.slots)?.into_iter().sum())
    }

    /// Returns the reason why the slots must move key by key, if there is one.
    fn obstacle(&mut self) -> Result<Option<String>, CliError> {
        let ids = [self.source, self.target].map(|at| self.cluster.nodes[at].myself.id.clone());
        let (slots, mut is_moving) = (self.slot_set(), false);
        // The replicas count too: one that is promoted during the job must delete the keys that were imported so far.
        let is_involved = |node: &&mut Node| ids.contains(node.myself.master.as_ref().unwrap_or(&node.myself.id));
        for node in self.cluster.nodes.iter_mut().filter(is_involved) {
            match node.jobs() {
                Ok(jobs) => is_moving |= jobs.iter().any(|job| job.is_running() && job.overlaps(&slots)),
                Err(text) => return Ok(Some(format!("{} does not support atomic slot migration ({text})", node.addr))),
            }
        }
        // Key-by-key migration compares such keys with those of the source, and obeys `--cluster-replace`.
        let has_stale_keys = !is_moving && self.count_keys(self.target)? > 0;
        Ok(has_stale_keys.then(|| format!("{} already has keys in these slots", self.cluster.nodes[self.target].addr)))
    }

    /// Returns the names of the jobs that the source or the target lists.
    fn job_names(&mut self) -> Result<BTreeSet<String>, CliError> {
        let mut names = BTreeSet::new();
        for at in [self.source, self.target] {
            let node = &mut self.cluster.nodes[at];
            names.extend(node.jobs().map_err(|text| node.fatal_error(&text))?.into_iter().map(|job| job.name));
        }
        Ok(names)
    }

    fn start(&mut self) -> Result<(), Failure> {
        let mut command: Vec<String> = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).into();
        let ranges = self.slot_set().ranges();
        command.extend(ranges.into_iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]));
        command.extend(["NODE".to_owned(), self.cluster.nodes[self.target].myself.id.clone()]);
        let source = &mut self.cluster.nodes[self.source];
        match source.call_once(&command) {
            Err(text) if source.client.is_open() => Err(Failure::Failed(text)),
            // After a lost connection, the list of jobs shows whether the command has run.
            _ => Ok(()),
        }
    }

    /// Waits until the job ends. Cancels the job if it stalls or the user presses Ctrl-C.
    fn follow(&mut self, old_jobs: &BTreeSet<String>, bar: &mut Option<ProgressBar>) -> Result<(), Failure> {
        let (slots, begun, timeout) = (self.slot_set(), Instant::now(), self.timeout());
        let total = if bar.is_some() { self.count_keys(self.source).unwrap_or(0) } else { 0 };
        let count_interval = if bar.is_some() { REDRAW_INTERVAL } else { timeout / 4 };
        let (mut state, mut imported, mut counted_at, mut advanced_at) = (String::new(), 0, begun, begun);
        loop {
            let jobs = self.jobs_of(self.source).map_err(Failure::Failed)?;
            let job = jobs.iter().find(|job| job.is_export && job.slots == slots && !old_jobs.contains(&job.name));
            let job = job.ok_or_else(|| Failure::Failed("the source node does not list the job".to_owned()))?;
            match job.state.as_str() {
                "success" => return Ok(()),
                "failed" => return Err(Failure::Failed(job.message.clone())),
                "cancelled" => return Err(Failure::Cancelled),
                _ if job.state != state => (state, advanced_at) = (job.state.clone(), Instant::now()),
                _ => {}
            }
            if counted_at.elapsed() >= count_interval {
                let count = self.jobs_of(self.target).and_then(|_| self.count_keys(self.target).map_err(|e| e.text));
                let count = count.map_err(|text| self.cancel(Failure::Failed(text)))?;
                // After the snapshot, more keys only mean that clients write faster than the target catches up.
                if count > imported && state == "snapshotting" {
                    advanced_at = Instant::now();
                }
                (imported, counted_at) = (count, Instant::now());
            }
            if let Some(bar) = bar {
                bar.draw(imported, total, &state);
            }
            let limit = if state == "waiting-to-snapshot" { timeout.min(FORK_WAIT) } else { timeout };
            if advanced_at.elapsed() > limit {
                let text = format!("no progress for {} s in the state {state}", limit.as_secs());
                return Err(self.cancel(Failure::Failed(text)));
            }
            if self.stop.is_pending() {
                return Err(self.cancel(Failure::Cancelled));
            }
            pause_since(begun);
        }
    }

    /// Returns a node's jobs. A node that does not reply in time gets no further requests.
    fn jobs_of(&mut self, node: usize) -> Result<Vec<Job>, String> {
        let (begun, timeout, node) = (Instant::now(), self.timeout(), &mut self.cluster.nodes[node]);
        let mut is_silent = false;
        let reply = node.call_slow(&LIST_JOBS, Duration::from_secs(1), || {
            is_silent = self.stop.is_pending() || begun.elapsed() > timeout;
            is_silent
        });
        reply.map(|reply| Job::list(&reply)).map_err(|text| match is_silent {
            true => format!("{} does not reply", node.addr),
            false => text,
        })
    }

    /// Cancels the job if that is harmless, and returns `failure`.
    ///
    /// The command cancels all exports of the source, including those of other users. During the handover it makes
    /// Valkey 9.1 accept writes that the target never receives.
    fn cancel(&mut self, failure: Failure) -> Failure {
        let (slots, jobs) = (self.slot_set(), self.jobs_of(self.source).unwrap_or_default());
        let exports: Vec<&Job> = jobs.iter().filter(|job| job.is_export && job.is_running()).collect();
        if matches!(exports[..], [job] if job.slots == slots && !job.is_handing_over()) {
            // The command fails if the job has just ended.
            let _ = self.cluster.nodes[self.source].call(&["CLUSTER", "CANCELSLOTMIGRATIONS"]);
        }
        failure
    }

    /// Waits until the slots have a definite owner, and returns true if that is the target.
    fn has_moved_despite(&mut self, failure: &Failure) -> Result<bool, CliError> {
        let has_moved = self.wait_for_owner().map_err(|text| {
            output::fatal(format!(
                "\nAtomic slot migration failed: {failure}\nThe owner of the slots could not be confirmed: {text}\n\
                 No slot is partially migrated. Run redis-cli --cluster check {} when all nodes are available.",
                self.cluster.nodes[0].addr
            ))
        })?;
        if has_moved && matches!(failure, Failure::Failed(_)) {
            output::warn(format!("*** The slots have moved, although the job reported a problem: {failure}"));
        }
        Ok(has_moved)
    }

    /// Waits until neither node runs a job for the slots. Returns true if the target owns them, and false if the source
    /// does.
    fn wait_for_owner(&mut self) -> Result<bool, String> {
        let (slots, begun) = (self.slot_set(), Instant::now());
        for at in [self.source, self.target] {
            while self.jobs_of(at)?.iter().any(|job| job.is_running() && job.overlaps(&slots)) {
                if begun.elapsed() > self.timeout() {
                    return Err(format!("{} still runs a job for these slots", self.cluster.nodes[at].addr));
                }
                pause_since(begun);
            }
            self.cluster.nodes[at].refresh()?;
        }
        let [source, target] = [self.source, self.target].map(|at| &self.cluster.nodes[at].myself);
        match [source, target].map(|node| self.slots.iter().filter(|slot| node.slots.has(**slot)).count()) {
            [_, moved] if moved == self.slots.len() => Ok(true),
            [kept, 0] if kept == self.slots.len() && target.is_master() => Ok(false),
            _ => Err("a failover or another migration has taken place".to_owned()),
        }
    }

    /// Reports a job that has left the slots at the source. Returns `Ok` if key-by-key migration should be tried.
    fn give_up(&mut self, failure: &Failure, old_jobs: &BTreeSet<String>) -> Result<(), CliError> {
        self.cluster.exit_if_stopped(self.stop)?;
        let target_error = self.target_error(old_jobs);
        let is_full = target_error.as_ref().is_some_and(|text| text.contains("OOM")) && self.target_cannot_evict();
        let reason = match (failure, target_error) {
            (Failure::Failed(_), Some(text)) => format!("the target node reports: {text}"),
            _ => failure.to_string(),
        };
        let is_atomic_only = [self.source, self.target].into_iter().any(|at| self.cluster.nodes[at].has_ack_group());
        let may_fall_back = self.cluster.options.cluster.method == MigrationMethod::Auto && !is_full && !is_atomic_only;
        if may_fall_back && matches!(failure, Failure::Failed(_)) {
            output::warn(format!(
                "*** Atomic slot migration failed: {reason}\n*** Falling back to key-by-key migration."
            ));
            return Ok(());
        }
        let cause = if is_full { "\nThe keys do not fit into the maxmemory limit of the target node." } else { "" };
        Err(output::fatal(format!(
            "\nAtomic slot migration failed: {reason}{cause}\nNo slot is partially migrated, so it is safe to retry."
        )))
    }

    /// Returns why the target ended the source's latest job. The source only sees the connection close.
    fn target_error(&mut self, old_jobs: &BTreeSet<String>) -> Option<String> {
        // The newest job is listed first.
        let [export, import] =
            [self.source, self.target].map(|at| self.cluster.nodes[at].jobs().ok()?.into_iter().next());
        let (export, import) = export.zip(import).filter(|(export, _)| !old_jobs.contains(&export.name))?;
        let is_disconnect = |job: &Job| job.message.starts_with("Connection lost");
        let is_cause = import.state == "failed" && is_disconnect(&export) && !is_disconnect(&import);
        (export.name == import.name && import.slots == self.slot_set() && is_cause).then_some(import.message)
    }

    /// Returns true if MIGRATE would stop in the middle of a slot once the target is full.
    fn target_cannot_evict(&mut self) -> bool {
        let info = self.cluster.nodes[self.target].call_for_string(&["INFO", "memory"]);
        info.is_ok_and(|info| info.contains("maxmemory_policy:noeviction"))
    }

    /// Records the new owner, and makes sure that all masters know it.
    fn announce(&mut self) -> Result<(), String> {
        let (cluster, begun) = (&mut *self.cluster, Instant::now());
        let to = cluster.nodes[self.target].myself.id.clone();
        let knows_owner = |node: &Node| {
            let mut lines = node.others.iter().filter(|line| line.id == to);
            lines.any(|line| self.slots.iter().all(|slot| line.slots.has(*slot)))
        };
        for at in cluster.masters().into_iter().filter(|at| *at != self.target) {
            let node = &mut cluster.nodes[at];
            while node.refresh().is_ok() && !knows_owner(node) {
                if begun.elapsed() > GOSSIP_WAIT {
                    cluster.unannounced.extend(self.slots.iter().map(|slot| (*slot, self.target)));
                    break;
                }
                pause_since(begun);
            }
        }
        for slot in self.slots {
            cluster.nodes[self.source].myself.slots.remove(*slot);
            cluster.nodes[self.target].myself.slots.insert(*slot);
        }
        cluster.broadcast_owners()
    }
}

/// Sleeps between two queries of a wait that began at `begun`.
fn pause_since(begun: Instant) {
    thread::sleep((begun.elapsed() / 4).clamp(Duration::from_millis(1), POLL_INTERVAL));
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Failure::Failed(text) => text,
            Failure::Cancelled => "the job was cancelled",
        })
    }
}

impl Node {
    fn jobs(&mut self) -> Result<Vec<Job>, String> {
        self.call(&LIST_JOBS).map(|reply| Job::list(&reply))
    }
}
