//! What a plain `--undo`, which repairs one shard, says about the rest of the cluster.

use std::ops::Range;
use std::time::Duration;

use super::filter::Filter;
use super::listing::{Listing, SAME_FLUSH_SECONDS};
use super::shard::{Shard, endpoint_of_node, read_info};
use super::worker::{Summary, field};
use crate::cli::deployment::{Info, Node};
use crate::cli::options::Options;
use crate::collector;
use crate::connection::Endpoint;

const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// A burst of another shard is suggested if it is at most this many seconds away.
const NEAR_SECONDS: u64 = 60;

/// Returns the lines that point to `--cluster undo`, if the undo covers only a part of a cluster.
pub fn cluster_command(options: &Options, shard: &Shard<'_>) -> Option<String> {
    let command = options.undo.cluster_command_for(&endpoint_of_node(shard.cluster_master()?));
    let is_partial = !options.undo.all_shards && !shard.other_masters().is_empty();
    is_partial.then(|| format!("--undo covers one shard. This lists the mistakes of all shards:\n    {command}"))
}

/// Returns the advice for each other shard, unless its master shows that it had no such flush.
pub fn advice(options: &Options, shard: &Shard<'_>, summary: &Summary) -> Vec<String> {
    let (server, filter) = (&options.server, Filter::of(options));
    let others = shard.other_masters();
    let infos = collector::query_all(&others, |endpoint| {
        read_info(&mut Node::open_within("master", server, endpoint, CONNECT_LIMIT).ok()?).ok()
    });
    let advise = |(endpoint, info): (&Endpoint, Option<Info>)| {
        let (is_affected, selection) = if let Some(period) = &summary.period {
            // The mistake may have reached the other shard in other seconds.
            let burst = info.and_then(|_| find_burst(options, endpoint, &filter, period));
            (burst.is_some().then_some(true), filter.selection(burst.as_ref().unwrap_or(period)))
        } else {
            let time = summary.flush_time?;
            (info.and_then(|info| was_flushed(&info, time)), format!("last-flush{}", filter.options()))
        };
        let state = match is_affected {
            Some(true) if summary.period.is_some() => "had such writes too",
            Some(true) => "was flushed too",
            Some(false) => return None,
            None => "may be affected too",
        };
        Some(format!("The shard of {endpoint} {state}. Run:\n    {} {selection}", options.undo.command_for(endpoint)))
    };
    others.iter().zip(infos).filter_map(advise).chain(cluster_command(options, shard)).collect()
}

/// Returns whether a master had a flush at about `time`, or `None` if its INFO cannot show that.
fn was_flushed(info: &Info, time: u64) -> Option<bool> {
    let started = (info.number("server_time_usec") / 1_000_000).saturating_sub(info.number("uptime_in_seconds"));
    let would_know = started <= time && info.number("aof_current_file_size") > 0;
    let was_flushed = info.number("aof_last_flush_time") > time.saturating_sub(SAME_FLUSH_SECONDS);
    (was_flushed || would_know).then_some(was_flushed)
}

/// Returns the seconds of the node's burst of the selected commands that is nearest to `period`.
fn find_burst(options: &Options, endpoint: &Endpoint, filter: &Filter, period: &Range<u64>) -> Option<Range<u64>> {
    filter.commands.first()?;
    let mut listing = Listing::default();
    // The search for bursts needs the minute before them.
    let fields = filter.fields_after(&[field("list-since", period.start.saturating_sub(2 * NEAR_SECONDS))]);
    listing.read(options, &mut Shard::open(options, endpoint).ok()?, &fields).ok()?;
    let near = period.start.saturating_sub(NEAR_SECONDS)..period.end + NEAR_SECONDS;
    let bursts = listing.removals.into_iter().chain(listing.writes).map(|burst| burst.seconds);
    bursts.filter(|burst| near.contains(&burst.start)).min_by_key(|burst| burst.start.abs_diff(period.start))
}
