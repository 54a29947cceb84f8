//! Finds the writes that `--cluster undo` may miss in a period, although it has read the files of every shard.

use std::ops::Range;

use redstart_base::slots::SlotSet;

use super::filter::Filter;
use super::listing::Listing;
use super::shard::Shard;
use super::worker::{Summary, field};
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

/// Returns a problem if the clocks differ, and a selected write is within that difference of `period` but outside it.
pub fn check_clocks(
    options: &Options,
    mut shards: Vec<&mut Shard<'_>>,
    period: &Range<u64>,
) -> Result<Option<String>, Failure> {
    let clocks: Vec<_> =
        shards.iter_mut().map(|shard| (shard.local_node().endpoint.to_string(), shard.clock)).collect();
    let Some((what, seconds)) = clocks::difference(&clocks) else { return Ok(None) };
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
