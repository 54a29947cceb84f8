//! `--undo`, which takes back a mistake while the application keeps writing (docs/internals/undo.md).
//!
//! A `worker` process replays the node's AOF without the mistake. `plan` shows the keys that differ, and `repair` writes
//! them to the master of the `shard`.
//!
//! Invariants: nothing changes before the confirmation. No file is created, and no client is paused.
//!
//! Counterpart in C Redis: none.

mod options;
mod plan;
mod relay;
mod repair;
mod shard;
mod worker;

pub use options::UndoOptions;

use std::io::{self, IsTerminal};

use super::CliError;
use super::cluster::output;
use super::deployment::{Deployment, Failure};
use super::options::Options;
use plan::Plan;
use shard::{NO_HISTORY, Shard};
use worker::{Summary, Worker};

fn unchanged(failure: Failure) -> CliError {
    CliError::new(format!("Error: {}\nNothing was changed.", failure.text()))
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut shard = Shard::open(options).map_err(unchanged)?;
    let (mut worker, summary) =
        Worker::start(options, &mut shard).map_err(|failure| unchanged(shard.with_other_nodes(failure)))?;
    if options.undo.is_listing() {
        return if shard.has_history() { Ok(0) } else { Err(CliError::new(NO_HISTORY)) };
    }
    let outcome = preview_and_repair(options, &mut shard, &mut worker, &summary);
    shard.print_other_shards(&summary);
    outcome.map(|()| 0)
}

fn preview_and_repair(
    options: &Options,
    shard: &mut Shard<'_>,
    worker: &mut Worker,
    summary: &Summary,
) -> Result<(), CliError> {
    let mut plan = preview(options, shard, worker, summary).map_err(unchanged)?;
    if options.source.dry_run {
        output::line("Dry run, nothing was changed.");
        return Ok(());
    }
    if !plan.changes.is_empty() {
        confirm(options)?;
        // This comes first, so that it is also known after an interruption.
        if shard.has_history() {
            let cli = options.undo.command_for(&options.server.endpoint());
            output::line(format!("To revert this undo:\n    {cli} --undo undo-{}", summary.id));
        }
        plan = apply(options, shard, worker, summary, plan).map_err(|failure| {
            CliError::new(format!(
                "Error: {}\nThe undo is incomplete. The same command can be run again.",
                failure.text()
            ))
        })?;
    }
    plan.report_remaining(options)
}

fn preview(options: &Options, shard: &mut Shard<'_>, worker: &mut Worker, summary: &Summary) -> Result<Plan, Failure> {
    shard.reconnect()?;
    let plan = Plan::read(options, shard, worker)?;
    plan.print(options, &shard.master.name);
    if !summary.definitions.commands.is_empty() && options.pattern.is_none() && !plan.changes.is_empty() {
        output::line("Missing search indexes and other definitions return with the keys.");
    }
    if options.undo.is_sync() && shard.is_standalone_replica() {
        output::warn(
            "Warning: that is this node's present master. After a mistaken REPLICAOF, run REPLICAOF NO ONE first.",
        );
    }
    if !shard.has_history() {
        output::warn("Warning: without aof-history-seconds, this undo cannot be reverted.");
    }
    plan.check_space(options, &mut shard.master, summary)?;
    Ok(plan)
}

fn confirm(options: &Options) -> Result<(), CliError> {
    if options.undo.yes {
        Ok(())
    } else if !io::stdin().is_terminal() {
        Err(CliError::new("Nothing was changed. Without a terminal, add --yes to make these changes."))
    } else if output::confirm("Make these changes? (type 'yes' to accept): ")? {
        Ok(())
    } else {
        Err(CliError::new("Nothing was changed."))
    }
}

/// Returns the keys that still differ.
fn apply(
    options: &Options,
    shard: &mut Shard<'_>,
    worker: &mut Worker,
    summary: &Summary,
    plan: Plan,
) -> Result<Plan, Failure> {
    shard.reconnect()?;
    let mut refused = 0;
    // The definitions come first, so that the master indexes each key as it arrives.
    if !summary.definitions.commands.is_empty() {
        let server = shard.master_options();
        let mut target = Deployment::open_alone("master", &server)?;
        match options.pattern {
            Some(_) => summary.definitions.warn_of_missing(options, &mut target)?,
            None => refused = summary.definitions.restore_missing(options, &mut target)?,
        }
    }
    Ok(Plan { lacks_definitions: refused > 0, ..repair::run(options, shard, worker, plan)? })
}
