//! `--undo` and `--cluster undo`, which take back a mistake while the application keeps writing (docs/internals/undo.md).
//!
//! For each `shard` in the `scope`, a `worker` process replays the AOF without the mistake. `plan` has the keys that
//! differ, `report` shows them, and `repair` writes them to the master.
//!
//! Invariants: nothing changes before the confirmation. No file is created.
//!
//! Counterpart in C Redis: none.

mod coverage;
mod filter;
mod listing;
mod options;
mod other_shards;
mod plan;
mod relay;
mod repair;
mod report;
mod scope;
mod shard;
mod worker;

pub use options::UndoOptions;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use super::CliError;
use super::cluster::output;
use super::definitions::Class;
use super::deployment::{Deployment, Failure};
use super::options::Options;
use filter::Filter;
use listing::SAME_FLUSH_SECONDS;
use plan::Plan;
use repair::{MAX_PAUSE, MAX_TOTAL_PAUSE, Repair};
use report::Report;
use shard::Shard;
use worker::{Summary, Worker, field};

const NO_EFFECT: &str = "No key was changed: the selected writes have repeated earlier values, or their keys have since been \
                         overwritten or have expired. If the mistake has another part, undo that too. If the selection \
                         was wrong, revert this undo.";

/// A shard in which the selection has matched a write.
struct Affected<'a> {
    shard: Shard<'a>,
    worker: Worker,
    summary: Summary,
    plan: Plan,
}

/// One run of the undo, after the replay.
#[derive(Default)]
struct Attempt<'a> {
    /// The Unix time of its start in milliseconds.
    id: u64,
    affected: Vec<Affected<'a>>,
    /// The reasons why the undo is incomplete.
    problems: Vec<String>,
    /// The lines about the shards that a plain `--undo` does not repair.
    advice: Vec<String>,
}

fn unchanged(failure: Failure) -> CliError {
    CliError::new(format!("Error: {}\nNothing was changed.", failure.text()))
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let problems = if options.undo.is_listing() {
        listing::run(options).map_err(unchanged)?
    } else {
        let mut attempt = Attempt::replay(options).map_err(unchanged)?;
        let outcome = attempt.preview_and_repair(options);
        attempt.advice.iter().for_each(output::line);
        outcome?;
        attempt.problems
    };
    if problems.is_empty() { Ok(0) } else { Err(CliError::new(problems.join("\n"))) }
}

impl<'a> Attempt<'a> {
    fn replay(options: &'a Options) -> Result<Attempt<'a>, Failure> {
        let (mut filter, mut selection) = (Filter::of(options), options.undo.selection.clone());
        // As a period, the flush is selected alike on all shards, and a shard whose files lack that time is noticed.
        if options.undo.all_shards && options.undo.values("--undo").any(|event| event == b"last-flush") {
            filter = Filter::of_flushes(options);
            selection = filter.fields(&listing::find_last_flush(options)?);
        }
        let mut id = None;
        let mut visited = scope::visit_shards(options, |shard| {
            output::line(format!("Reading the files of {}.", shard.local_node().endpoint));
            let id = *id.get_or_insert(shard.info.number("server_time_usec") / 1000);
            let more_fields = [field("attempt", id), field("refuses_gaps", u8::from(shard.refuses_gaps))];
            let (fields, mut summary) = ([&selection[..], &more_fields].concat(), Summary::default());
            let worker = Worker::start(options, shard, &fields, |row| summary.add(row))?;
            // A time such as "5 minutes ago" must mean the same for the next shard.
            if let Some(period) = &summary.period {
                selection = filter.fields(period);
            }
            Ok((summary.has_match.then_some(worker), summary))
        })?;
        let mut attempt = Attempt { id: id.unwrap_or(0), problems: visited.skipped, ..Attempt::default() };
        if options.undo.all_shards
            && let (_, (_, Summary { period: Some(period), .. })) = &visited.shards[0]
        {
            let period = period.clone();
            let summaries = visited.shards.iter().map(|(shard, (_, summary))| (shard, summary));
            attempt.problems.extend(coverage::check_slots(summaries));
            // The period of `last-flush` comes from the clocks of the shards themselves.
            if options.undo.values("--from").next().is_some() {
                let shards = visited.shards.iter_mut().map(|(shard, _)| shard).collect();
                attempt.problems.extend(coverage::check_clocks(options, shards, &period)?);
            }
        }
        let summaries = || visited.shards.iter().map(|(shard, (_, summary))| (shard, summary));
        attempt
            .problems
            .extend(summaries().filter_map(|(shard, summary)| coverage::check_arrival(options, shard, summary)));
        attempt.problems.extend(coverage::check_later_flushes(options, summaries().map(|(_, summary)| summary)));
        let (first_shard, (_, first_summary)) = &visited.shards[0];
        if first_summary.period.is_some() {
            output::line(format!("The mistake: {} {}.", filter.describe(), first_summary.period_text));
        }
        if !options.undo.all_shards {
            attempt.advice = other_shards::advice(options, first_shard, first_summary);
        }
        let mut notes = BTreeSet::new();
        for (shard, (worker, mut summary)) in visited.shards {
            notes.extend(summary.notes.drain(..));
            summary.problems.retain(|problem| !attempt.problems.contains(problem));
            attempt.problems.append(&mut summary.problems);
            attempt.report_flushes(options, &shard, &summary);
            // A flush removes no library, so a missing one was deleted on purpose.
            summary.definitions.commands.retain(|(class, _), _| *class != Class::Library || options.undo.is_sync());
            match worker {
                Some(worker) => attempt.affected.push(Affected { shard, worker, summary, plan: Plan::default() }),
                None => output::line(format!("No write matches on {}.", shard.master.endpoint)),
            }
        }
        notes.iter().for_each(|note| output::line(format!("Note: {note}")));
        attempt.problems.iter().for_each(output::warn);
        Ok(attempt)
    }

    /// Names the flushes of a shard in and near the selected period. If it has only others, the selection has missed it.
    fn report_flushes(&mut self, options: &Options, shard: &Shard<'_>, summary: &Summary) {
        let Some(period) = &summary.period else { return };
        let near = period.start.saturating_sub(SAME_FLUSH_SECONDS)..period.end + SAME_FLUSH_SECONDS;
        for (time, text) in summary.flushes.range(near) {
            let flush = format!("The flush of {} at {text}", shard.master.endpoint);
            if period.contains(time) {
                output::line(format!("{flush} is selected."));
                continue;
            }
            let wider = Filter::of_flushes(options).selection(&(period.start.min(*time)..period.end.max(time + 1)));
            let message = format!("{flush} is not undone. To include it:\n    {} {wider}", options.undo_command());
            if summary.has_match { output::warn(message) } else { self.problems.push(message) }
        }
    }

    fn preview_and_repair(&mut self, options: &Options) -> Result<(), CliError> {
        let mut report = self.preview(options).map_err(unchanged)?;
        if options.source.dry_run {
            output::line("Dry run, nothing was changed.");
            return Ok(());
        }
        let is_first_for_period = options.undo.values("--from").next().is_some()
            && self.affected.iter().all(|affected| !affected.summary.has_earlier_attempt);
        let has_no_effect = !report.has_changes() && self.problems.is_empty() && report.problems(options).is_empty();
        let needs_mark = self.affected.iter().any(Affected::needs_mark);
        if report.has_changes() || needs_mark {
            confirm(options)?;
            // This comes first, so that it is also known after an interruption.
            if self.affected[0].shard.has_history() && (needs_mark || report.differing().count > 0) {
                output::line(format!("To revert this undo:\n    {} undo-{}", options.undo_command(), self.id));
            }
            report = self.repair(options);
        }
        if is_first_for_period && has_no_effect {
            self.problems.push(NO_EFFECT.to_owned());
        }
        self.problems.extend(report.problems(options));
        Ok(())
    }

    fn preview(&mut self, options: &Options) -> Result<Report, Failure> {
        if self.affected.is_empty() {
            let list = options.undo_command();
            return Err(Failure::Fatal(format!(
                "The selection matches no write that changed a key. For a list, run: {list}"
            )));
        }
        let mut report = Report::default();
        for Affected { shard, worker, summary, plan } in &mut self.affected {
            shard.reconnect()?;
            if !summary.definitions.commands.is_empty() {
                summary
                    .definitions
                    .keep_only_missing(&mut Deployment::open_alone("master", &shard.master_options())?)?;
            }
            let describe =
                |(class, name): &(Class, Vec<u8>)| format!("{} {}", class.name(), options.style.charset.quoted(name));
            report.definitions.extend(summary.definitions.commands.keys().map(describe));
            *plan = Plan::read(options, shard, worker)?;
            report.extend(&plan.report);
        }
        let masters: Vec<&str> = self.affected.iter().map(|affected| &affected.shard.master.name[..]).collect();
        output::step(format!("On {}:", masters.join(", ")));
        report.print_preview(options);
        if report.differing().count > 0 {
            self.affected[0].print_side_effects(options);
        } else if self.affected.iter().any(Affected::needs_mark) {
            output::line(
                "The undo records this selection, so that a later undo of the same keys takes it into account.",
            );
        }
        for Affected { shard, summary, plan, .. } in &mut self.affected {
            shard.reconnect()?;
            plan.check_space(options, &mut shard.master, summary)?;
        }
        Ok(report)
    }

    /// Repairs one shard after the other, and returns what is still wrong. A failure ends only that shard's repair.
    fn repair(&mut self, options: &Options) -> Report {
        let (mut remaining, mut written) = (Report::default(), 0);
        // Each worker ends as soon as its shard is repaired, which frees its memory.
        for affected in self.affected.drain(..) {
            let master = affected.shard.master.endpoint.clone();
            match affected.repair(options, self.id, &mut written, &mut self.problems) {
                Ok(plan) => remaining.extend(&plan.report),
                Err(failure) => self.problems.push(format!(
                    "Error: {}\nThe undo is incomplete on {master}. The same command can be run again.",
                    failure.text()
                )),
            }
        }
        output::success(format!("Keys repaired: {written}."));
        remaining
    }
}

impl Affected<'_> {
    /// Returns true if no repaired key would record the attempt in this shard.
    fn needs_mark(&self) -> bool {
        self.plan.len() == 0 && !self.summary.marked_restore.is_empty()
    }

    fn print_side_effects(&self, options: &Options) {
        if !options.undo.is_presync_copy() {
            let (each, total) = (MAX_PAUSE.as_secs(), MAX_TOTAL_PAUSE.as_secs());
            output::line(format!(
                "For keys that change too often, a master may pause writes: {each} s at a time, {total} s in all."
            ));
        }
        if options.undo.is_sync() && self.shard.is_standalone_replica() {
            output::warn(
                "Warning: that is this node's present master. After a mistaken REPLICAOF, run REPLICAOF NO ONE first.",
            );
        }
        if !self.shard.has_history() {
            output::warn("Warning: without aof-history-seconds, this undo cannot be reverted.");
        }
    }

    /// Returns the keys that still differ, and adds the number of the others to `written`.
    fn repair(
        mut self,
        options: &Options,
        id: u64,
        written: &mut u64,
        problems: &mut Vec<String>,
    ) -> Result<Plan, Failure> {
        self.shard.reconnect()?;
        // The definitions come first, so that the master indexes each key as it arrives.
        let definitions = &self.summary.definitions;
        if !definitions.commands.is_empty() {
            let server = self.shard.master_options();
            let mut target = Deployment::open_alone("master", &server)?;
            if definitions.restore_missing(options, &mut target)? > 0 {
                problems.push("The definitions that are listed as failed were not restored.".to_owned());
            }
        }
        let needs_mark = self.needs_mark();
        let mut repair = Repair::new(options, &mut self.shard, &mut self.worker, self.plan.len())?;
        if needs_mark {
            repair.write_mark(id, &self.summary.marked_restore)?;
        }
        let remaining = repair.run(self.plan);
        *written += repair.written;
        remaining
    }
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
