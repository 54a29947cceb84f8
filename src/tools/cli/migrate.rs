//! `--migrate-from`, which copies a running source to an empty target and, with `--cutover`, stops the source's writes.
//!
//! Runs the steps in order, and starts again after a transient failure. `docs/internals/migration.md` explains why no
//! acknowledged write is lost.
//!
//! Invariants: each attempt begins with the checks, so that a new attempt and a new run of the program are the same
//! thing. Before the cutover, no step changes the source.
//!
//! Counterpart in C Redis: none. `--cluster import` copies keys once, and misses later changes.

mod checks;
mod cutover;
mod feed;
mod ownership;
mod replication;
mod scan;

use std::thread;
use std::time::{Duration, Instant};

use super::CliError;
use super::cluster::output;
use super::compare::{self, Follower};
use super::deployment::{Failure, Pair};
use super::options::Options;
use checks::Plan;

/// How often the copy may begin.
const COPIES_MAX: u32 = 10;
/// How long the checks are repeated after a transient failure. A failover takes less.
const RETRY_WINDOW: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A way to copy the data and its later changes.
trait Copier: Follower {
    /// Makes the target a master, after the last `catch_up`. Fails if the copy cannot be trusted.
    fn finish(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure>;
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let (mut copies, mut retry_until, mut may_replicate) = (0, None, !options.source.no_psync);
    let (mut last_reason, mut baseline) = (String::new(), checks::Baseline::default());
    loop {
        let outcome = Pair::open(options).and_then(|mut pair| {
            retry_until.get_or_insert_with(|| Instant::now() + RETRY_WINDOW);
            let plan = checks::run(options, &mut pair, may_replicate, &mut baseline)?;
            copies += 1;
            let outcome = migrate(options, &mut pair, &plan, &mut may_replicate);
            retry_until = Some(Instant::now() + RETRY_WINDOW);
            outcome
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

fn migrate(options: &Options, pair: &mut Pair<'_>, plan: &Plan, may_replicate: &mut bool) -> Result<(), Failure> {
    let (mut replica, mut scan);
    let copier: &mut dyn Copier = match &plan.master_address {
        Some(address) => {
            output::step("Copying by replication.");
            replica = replication::Replica::start(pair, address).inspect_err(|_| *may_replicate = false)?;
            &mut replica
        }
        None => {
            output::step("Copying by scan.");
            scan = scan::ScanCopy::start(options, pair, plan)?;
            &mut scan
        }
    };
    output::step("Comparing.");
    // Redis does not replicate the delivery count of an entry that a consumer reads again.
    let report = compare::compare(options, pair, copier, plan.master_address.is_none())?;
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
        return cutover::run(pair, copier, plan);
    }
    copier.catch_up(pair)?;
    output::success(match plan.master_address {
        Some(_) => "The target is a replica of the source, and keeps following it.",
        None => "The target has a copy, but receives no further changes. The next run copies all data again.",
    });
    output::line("To switch to the target, run this command again with --cutover.");
    Ok(())
}
