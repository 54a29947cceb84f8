//! Finds the writes that the undo may miss, although it has read the files of every shard.

use std::ops::Range;

use redstart_base::slots::SlotSet;

use super::filter::Filter;
use super::listing::Listing;
use super::shard::Shard;
use super::worker::{LaterFlush, Summary, field};
use crate::cli::clocks;
use crate::cli::cluster::nodes::ranges;
use crate::cli::deployment::Failure;
use crate::cli::options::Options;

/// Returns a problem if slots have arrived from a shard that is not among `shards`.
pub fn check_slots<'a>(shards: impl Iterator<Item = (&'a Shard<'a>, &'a Summary)>) -> Option<String> {
    let (mut unknown, mut owned) = (SlotSet::default(), SlotSet::default());
    for (shard, summary) in shards {
        let mut kept = shard.cluster_master()?.slots.clone();
        kept.subtract(&summary.imported_slots);
        owned.add_all(&kept);
        owned.add_all(&summary.owned_slots);
        unknown.add_all(&summary.imported_slots);
    }
    unknown.subtract(&owned);
    (!unknown.is_empty()).then(|| {
        format!(
            "Slots {} have since moved, at least in part, from a node whose files were not read, such as a master that is \
             now a replica. The undo may miss its writes. On that node, redis-server --recover writes the earlier keys to \
             a snapshot.",
            ranges(&unknown)
        )
    })
}

/// Returns a problem if the clocks may differ, and a selected write is within that difference of `period` but outside it.
pub fn check_clocks(
    options: &Options,
    mut shards: Vec<&mut Shard<'_>>,
    period: &Range<u64>,
) -> Result<Option<String>, Failure> {
    let mut clocks = Vec::new();
    for shard in &mut shards {
        shard.reconnect()?;
        clocks.push((shard.local_endpoint().to_string(), shard.measure_clock()?));
    }
    let Some((what, seconds)) = clocks::possible_difference(&clocks) else { return Ok(None) };
    let (filter, mut listing) = (Filter::of(options), Listing::default());
    let near = [field("list-since", period.start.saturating_sub(seconds)), field("list-until", period.end + seconds)];
    for shard in shards {
        shard.reconnect()?;
        listing.read(options, shard, &filter.fields_after(&near))?;
    }
    let widen = |period: Range<u64>, second: &u64| period.start.min(*second)..period.end.max(second + 1);
    let wider = listing.seconds.iter().fold(period.clone(), widen);
    Ok((wider != *period).then(|| {
        format!(
            "{what}. Writes just outside the period are not undone. If they belong to the mistake, wait {seconds} s so that \
             every clock has passed them, and run:\n    {} {}",
            options.undo_command(),
            filter.selection(&wider)
        )
    }))
}

/// Returns a problem if the node may have been a replica that received writes of the period only after its end.
pub fn check_arrival(options: &Options, shard: &Shard<'_>, summary: &Summary) -> Option<String> {
    let (period, filter) = (summary.period.as_ref().filter(|_| summary.may_be_late)?, Filter::of(options));
    let mut text = format!(
        "The selected writes continue after the period on {}. If that node was a replica then, they may have arrived \
         late, and they are not undone. The node that was the master has the right times. If they are correct \
         writes, the undo is complete, and --pattern can exclude them.",
        shard.local_endpoint()
    );
    // `--cluster undo` has tried them already.
    for endpoint in shard.other_nodes().iter().filter(|_| !options.undo.all_shards) {
        text += &format!("\nTry {endpoint}:\n    {} {}", options.undo.command_for(endpoint), filter.selection(period));
    }
    if let Some(until) = summary.late_until {
        let wider = filter.selection(&(period.start..until));
        text += &format!(
            "\nIf that node is lost, and those writes belong to the mistake:\n    {} {wider}",
            options.undo_command()
        );
    }
    Some(text)
}

/// Returns a problem if a flush that is not selected has removed keys that would return.
pub fn check_later_flushes<'a>(options: &Options, summaries: impl Iterator<Item = &'a Summary>) -> Option<String> {
    // Several shards report only Unix times, which have the same number of digits.
    let LaterFlush { from, until, includes_mistake } =
        summaries.filter_map(|summary| summary.later_flush.clone()).reduce(|a, b| LaterFlush {
            from: a.from.min(b.from),
            until: a.until.max(b.until),
            includes_mistake: a.includes_mistake || b.includes_mistake,
        })?;
    let mut filter = Filter::of_flushes(options);
    if from.starts_with("flush-") {
        filter.commands.clear();
    }
    let advice = if includes_mistake { "undo both" } else { "undo it, and then repeat this command" };
    Some(format!(
        "A later flush has removed keys that would return. If it was a mistake too, {advice}:\n    {} --from {from} \
         --until {until}{}",
        options.undo_command(),
        filter.options()
    ))
}
