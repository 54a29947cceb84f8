//! `--migrate-from`, which copies a running source to an empty target and, with `--cutover` or `--follow`, stops the
//! source's writes.
//!
//! Runs the steps in order, and starts again after a transient failure. `docs/internals/migration.md` explains why no
//! acknowledged write is lost.
//!
//! Invariants: each attempt begins with the checks, as a new run of the program does. Before the cutover,
//! no step changes the source.
//!
//! Counterpart in C Redis: none. `--cluster import` copies keys once, and misses later changes.

mod budget;
mod checks;
mod cutover;
mod demotion;
mod documents;
mod durability;
mod feed;
mod fence;
mod follow;
mod intake;
mod link;
mod method;
mod offsets;
mod ownership;
mod replicas;
mod replication;
mod risks;
mod scan;
mod sentinels;
mod slot_ranges;
mod spool;
mod stream;
mod target;
mod unlisted;
mod unverified;
mod writers;

use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;

use super::CliError;
use super::cluster::output;
use super::compare::{self, Follower};
use super::deployment::{Failure, KnownNodes, Pair};
use super::options::Options;
use super::source_options::Risk;
use budget::Budget;
use checks::Plan;
use cutover::Outcome;
use method::Method;
use replicas::ReplicaWatch;
use risks::Risks;
use unverified::Unverified;
use writers::WriterWatch;

/// How often the copy may begin.
const COPIES_MAX: u32 = 10;
/// After this many copies have failed, the scan is used if the source allows it. Each full sync makes the source fork.
const SYNCS_MAX: u32 = 4;
/// How long the checks are repeated after a transient failure. A failover takes less.
const RETRY_WINDOW: Duration = Duration::from_secs(120);
/// The same with `--follow`, which should also outlast a long resharding.
const FOLLOW_RETRY_WINDOW: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After a copy has been followed for this long, the earlier copies no longer count towards `COPIES_MAX` and `SYNCS_MAX`.
const STEADY_TIME: Duration = Duration::from_secs(60);
/// How long the target's replicas may take to get the copy, which can need a full sync.
const REPLICA_SYNC_WAIT: Duration = Duration::from_secs(600);

/// A way to copy the data and its later changes.
trait Copier: Follower {
    /// Like `catch_up`, but leaves out no key.
    fn complete(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.catch_up(pair)
    }

    /// Fails if the target may hold anything other than the copy.
    fn check_target(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure>;

    /// Returns false if the copy lacks any aliases and dictionaries that the source has.
    fn knows_aliases(&self) -> bool;

    /// Makes the target a master, after the last `complete`. Fails if the copy cannot be trusted.
    fn finish(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.check_target(pair)
    }
}

/// A copy that has passed the comparison, with what a cutover needs to know about it.
struct VerifiedCopy<'a, 'b> {
    options: &'a Options,
    pair: &'a mut Pair<'b>,
    copier: &'a mut dyn Copier,
    plan: &'a Plan,
    unverified: Unverified,
    budget: Budget,
    replicas: ReplicaWatch,
    /// The risks that the user has accepted, with the option or at the prompt.
    accepted: Vec<Risk>,
}

impl VerifiedCopy<'_, '_> {
    fn measure_pause(&mut self) -> Result<(), Failure> {
        self.budget.measure(self.options, self.pair, self.copier, &mut self.unverified)
    }

    /// Returns why the cutover must not begin, if there is a risk that the user has not accepted. The
    /// replicas of the target count as they were at the last `ReplicaWatch::wait`.
    fn check_risks(&mut self) -> Result<Option<String>, Failure> {
        let mut risks = Risks::find(self.pair, self.plan, self.copier.knows_aliases())?;
        risks.add_source_replicas(&mut self.pair.source)?;
        if let Some(text) = self.replicas.describe_missing() {
            risks.add(Risk::TargetReplicas, text);
        }
        Ok(risks.obstacle(&self.accepted))
    }
}

/// Starts a thread that receives no signals, because the cutover defers them in the main thread.
fn spawn(run: impl FnOnce() + Send + 'static) {
    thread::spawn(|| {
        let _ = SigSet::all().thread_block();
        run();
    });
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let (mut copies, mut retry_until) = (0, None);
    let mut first_method = if options.source.no_psync { Method::Scan } else { Method::Replication };
    let (mut last_reason, mut baseline) = (String::new(), checks::Baseline::default());
    let mut known_nodes = KnownNodes::default();
    let mut writers = WriterWatch::default();
    loop {
        let outcome = connect(options, &mut known_nodes, &writers).and_then(|mut pair| {
            retry_until.get_or_insert_with(|| Instant::now() + RETRY_WINDOW);
            if copies > 0 {
                checks::check_target_stable(&mut pair)?;
            }
            let plan = checks::run(options, &mut pair, first_method, &mut baseline, &writers)?;
            let mut following_since = None;
            let outcome = migrate(options, &mut pair, &plan, &mut writers, &mut following_since);
            let was_steady = following_since.is_some_and(|since| since.elapsed() > STEADY_TIME);
            copies = if was_steady { 1 } else { copies + 1 };
            retry_until = Some(Instant::now() + if options.source.follow { FOLLOW_RETRY_WINDOW } else { RETRY_WINDOW });
            if copies >= SYNCS_MAX && !plan.is_old() {
                first_method = Method::Scan;
            }
            match (outcome, plan.method.fallback(plan.version)) {
                (Err(Failure::Unsuitable(reason)), Some(fallback)) => {
                    first_method = fallback;
                    Err(Failure::Transient(reason))
                }
                (outcome, _) => outcome,
            }
        });
        match outcome {
            Ok(()) => return Ok(0),
            Err(Failure::Transient(reason))
                if copies < COPIES_MAX && retry_until.is_some_and(|end| Instant::now() < end) =>
            {
                if reason != last_reason {
                    output::warn(format!("{reason}\nStarting again."));
                }
                last_reason = reason;
                thread::sleep(RETRY_INTERVAL);
            }
            Err(failure) => {
                let state = if copies == 0 { "Nothing was changed." } else { "No cutover took place." };
                return Err(CliError::new(format!("Error: {}\n{state}", failure.text())));
            }
        }
    }
}

/// Connects to both sides. While the source is unreachable, it still looks for other writers: users may move their
/// clients then, and a restart of the target would reset the counters that show it.
fn connect<'a>(options: &'a Options, known: &mut KnownNodes, writers: &WriterWatch) -> Result<Pair<'a>, Failure> {
    let source = known.open_source(options);
    if matches!(source, Err(Failure::Transient(_))) && writers.has_begun() {
        writers.is_untouched(&mut known.open_target(options)?)?;
    }
    Ok(Pair { source: source?, target: known.open_target(options)? })
}

/// Runs one attempt after its checks. Sets `following_since` when it begins to wait for the user.
fn migrate(
    options: &Options,
    pair: &mut Pair<'_>,
    plan: &Plan,
    writers: &mut WriterWatch,
    following_since: &mut Option<Instant>,
) -> Result<(), Failure> {
    let replicas = ReplicaWatch::new(&mut pair.target)?;
    let copier = &mut *start_copy(options, pair, plan, writers)?;
    if options.source.may_cut_over() {
        durability::check_snapshots(pair, copier)?;
    }
    let unverified = compare_all(options, pair, copier, plan)?;
    let budget = Budget::new(options, pair)?;
    let accepted = options.source.accepted.clone();
    let mut copy = VerifiedCopy { options, pair, copier, plan, unverified, budget, replicas, accepted };
    if !options.source.may_cut_over() {
        return end_rehearsal(&mut copy);
    }
    // If a replica still lags after this, the cutover names it.
    copy.replicas.wait(copy.pair, copy.copier, REPLICA_SYNC_WAIT)?;
    if options.source.follow {
        copy.check_risks()?.into_iter().for_each(output::warn);
        *following_since = Some(Instant::now());
        return follow::run(&mut copy);
    }
    match cutover::run(&mut copy)? {
        Outcome::Complete => Ok(()),
        Outcome::Refused(reason) => Err(Failure::Fatal(reason)),
    }
}

fn start_copy<'a>(
    options: &Options,
    pair: &mut Pair<'_>,
    plan: &'a Plan,
    writers: &'a mut WriterWatch,
) -> Result<Box<dyn Copier + 'a>, Failure> {
    match plan.method {
        Method::Replication => {
            output::step("Copying by replication.");
            match replication::Replica::start(pair) {
                Err(Failure::Transient(reason)) => Err(Failure::Unsuitable(reason)),
                started => Ok(Box::new(started?)),
            }
        }
        Method::Stream => {
            output::step("Copying by stream.");
            Ok(Box::new(stream::StreamCopy::start(pair, plan, writers)?))
        }
        Method::Scan => {
            output::step("Copying by scan.");
            Ok(Box::new(scan::ScanCopy::start(options, pair, plan, writers)?))
        }
    }
}

fn compare_all(
    options: &Options,
    pair: &mut Pair<'_>,
    copier: &mut dyn Copier,
    plan: &Plan,
) -> Result<Unverified, Failure> {
    output::step("Comparing.");
    // Redis does not replicate the delivery count of an entry that a consumer reads again.
    let report = compare::compare(options, pair, copier, plan.method == Method::Scan)?;
    output::line(report.text(options.style.charset));
    if let Some(evictions) = checks::check_memory(pair, plan)? {
        output::warn(evictions);
    }
    if report.is_denied {
        return Err(Failure::Fatal(
            "The comparison was denied some data. Allow the commands that it names.".to_owned(),
        ));
    }
    if report.differences > 0 {
        return Err(Failure::Fatal("The copy differs from the source.".to_owned()));
    }
    if report.changing > 0 {
        output::line(
            "The keys that changed too often are copied like all others. A cutover compares as many of them as fit \
             into its pause, so it verifies more at a quiet time.",
        );
    }
    documents::compare(pair, copier)?;
    Ok(Unverified::new(report))
}

fn end_rehearsal(copy: &mut VerifiedCopy<'_, '_>) -> Result<(), Failure> {
    copy.measure_pause()?;
    match (copy.plan.pause_obstacle, copy.budget.obstacle()) {
        (Some(obstacle), _) => {
            output::warn(format!("A cutover would ask you to stop the writers, because {obstacle}."))
        }
        (None, None) => output::line(copy.budget.describe()),
        (None, Some(obstacle)) => output::warn(obstacle),
    }
    // The copy may have disconnected the replicas for a moment.
    copy.replicas.wait(copy.pair, copy.copier, replicas::RECONNECT_WAIT)?;
    if let Some(obstacle) = copy.check_risks()? {
        output::warn(format!("A cutover would be refused. {obstacle}"));
    }
    output::success(match copy.plan.method {
        Method::Replication => "The target is a replica of the source, and keeps following it.",
        _ => "The target has a copy, but receives no further changes. The next run copies all data again.",
    });
    output::line(
        "To switch to the target, run this command again with --cutover, or with --follow to choose the moment.",
    );
    Ok(())
}
