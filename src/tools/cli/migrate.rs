//! `--migrate-from`, which copies a running source to an empty target and, with `--cutover`, stops the source's writes.
//!
//! Runs the steps in order, and starts again after a transient failure. `docs/internals/migration.md` explains why no
//! acknowledged write is lost.
//!
//! Invariants: each attempt begins with the checks, so that a new attempt and a new run of the program are the same
//! thing. Before the cutover, no step changes the source.
//!
//! Counterpart in C Redis: none. `--cluster import` copies keys once, and misses later changes.

mod budget;
mod checks;
mod cutover;
mod demotion;
mod durability;
mod feed;
mod fence;
mod link;
mod method;
mod ownership;
mod replication;
mod scan;
mod sentinels;
mod stream;
mod target;

use std::thread;
use std::time::{Duration, Instant};

use super::CliError;
use super::cluster::output;
use super::compare::{self, Follower};
use super::deployment::{Failure, KnownNodes, Pair};
use super::options::Options;
use checks::Plan;
use method::Method;

/// How often the copy may begin.
const COPIES_MAX: u32 = 10;
/// After this many copies have failed, the scan is used if the source allows it. Each full sync makes the source fork.
const SYNCS_MAX: u32 = 4;
/// How long the checks are repeated after a transient failure. A failover takes less.
const RETRY_WINDOW: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A way to copy the data and its later changes.
trait Copier: Follower {
    /// Like `catch_up`, but leaves out no key.
    fn complete(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.catch_up(pair)
    }

    /// Makes the target a master, after the last `complete`. Fails if the copy cannot be trusted.
    fn finish(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure>;
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let (mut copies, mut retry_until) = (0, None);
    let mut first_method = if options.source.no_psync { Method::Scan } else { Method::Replication };
    let (mut last_reason, mut baseline) = (String::new(), checks::Baseline::default());
    let mut known_nodes = KnownNodes::default();
    loop {
        let outcome = Pair::open(options, &mut known_nodes).and_then(|mut pair| {
            retry_until.get_or_insert_with(|| Instant::now() + RETRY_WINDOW);
            let plan = checks::run(options, &mut pair, first_method, &mut baseline)?;
            copies += 1;
            let outcome = migrate(options, &mut pair, &plan);
            retry_until = Some(Instant::now() + RETRY_WINDOW);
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

fn migrate(options: &Options, pair: &mut Pair<'_>, plan: &Plan) -> Result<(), Failure> {
    let (mut replica, mut stream, mut scan);
    let copier: &mut dyn Copier = match plan.method {
        Method::Replication => {
            output::step("Copying by replication.");
            replica = replication::Replica::start(pair).map_err(|failure| match failure {
                Failure::Transient(reason) => Failure::Unsuitable(reason),
                other => other,
            })?;
            &mut replica
        }
        Method::Stream => {
            output::step("Copying by stream.");
            stream = stream::StreamCopy::start(pair, plan)?;
            &mut stream
        }
        Method::Scan => {
            output::step("Copying by scan.");
            scan = scan::ScanCopy::start(options, pair, plan)?;
            &mut scan
        }
    };
    if options.source.cutover {
        durability::check_snapshots(pair, copier)?;
    }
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
    if options.source.cutover {
        return cutover::run(options, pair, copier, plan, report);
    }
    let budget = budget::Budget::measure(options, pair, copier, report.busy_keys)?;
    match (plan.pause_obstacle, budget.check()) {
        (Some(obstacle), _) => {
            output::warn(format!("A cutover would ask you to stop the writers, because {obstacle}."))
        }
        (None, Ok(())) => output::line(budget.describe()),
        (None, Err(failure)) => output::warn(failure.text()),
    }
    output::success(match plan.method {
        Method::Replication => "The target is a replica of the source, and keeps following it.",
        _ => "The target has a copy, but receives no further changes. The next run copies all data again.",
    });
    output::line("To switch to the target, run this command again with --cutover.");
    Ok(())
}
