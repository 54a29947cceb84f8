//! Finds out whether writes of the period may have reached this node only after its end.
//!
//! The AOF of a replica has the times at which the writes arrived, and does not show how far the replica was behind.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use redstart_store::aof::timeline::Position;
use redstart_store::call::Args;

use super::super::scan::AofFiles;
use super::super::units::UnitReader;
use super::Filter;
use super::attempt::Mark;
use super::bursts::{Activity, BASELINE_SECONDS};
use crate::exec::registry::Registry;

/// The default of `repl-timeout`. A longer stall breaks the link, which leaves a gap in the files.
pub(super) const MAX_STALL_SECONDS: i64 = 60;

pub(super) enum Lateness {
    None,
    /// The node was out of contact during the period, and selected writes follow it.
    AfterGap,
    /// An unusual number of selected writes follows the period, up to this second.
    BurstUntil(i64),
}

/// Without a gap, only a burst counts, because the application may send the selected commands all the time.
pub(super) fn check(
    aof: &AofFiles,
    registry: &Registry,
    filter: &Filter,
    period: &Range<i64>,
) -> Result<Lateness, String> {
    let seconds = period.start - BASELINE_SECONDS..period.end + MAX_STALL_SECONDS;
    let first_at = |second: i64| aof.timeline.timestamps.iter().find(|(time, _)| *time >= second);
    let start = first_at(seconds.start).map_or(Position::default(), |(_, position)| *position);
    let end = first_at(seconds.end).map_or(aof.end(), |(_, position)| *position);
    let (mut commands, mut last) = (BTreeMap::<&str, Activity>::new(), 0);
    let mut in_period = BTreeSet::new();
    UnitReader::new(registry, start).read::<String>(aof, end, &mut |unit| {
        let Some(time) = unit.time.filter(|_| Mark::of(unit).is_none()) else { return Ok(()) };
        for (spec, keys) in unit.commands.iter().filter_map(|(_, argv)| filter.select(registry, Args::of(argv))) {
            for key in keys {
                commands.entry(spec.name).or_default().add(key, time);
                last = last.max(time);
                in_period.extend(period.contains(&time).then_some(spec.name));
            }
        }
        Ok(())
    })?;
    let first_covered = aof.timeline.covered().next().map_or(period.start, |covered| covered.first);
    let history = first_covered.max(seconds.start)..seconds.end;
    let bursts_of = |activity: &Activity| activity.bursts(&history, 0).into_iter().map(|burst| burst.seconds).collect();
    let mut bursts: BTreeMap<&str, Vec<Range<i64>>> =
        commands.iter().map(|(name, it)| (*name, bursts_of(it))).collect();
    // Unless the user has named the commands, those of the mistake have a burst in the period, or at least a write.
    if filter.commands.is_empty() {
        let overlaps = |bursts: &[Range<i64>]| bursts.iter().any(|it| it.start < period.end && period.start < it.end);
        let has_burst = bursts.values().any(|bursts| overlaps(bursts));
        bursts.retain(|name, bursts| if has_burst { overlaps(bursts) } else { in_period.contains(name) });
    }
    Ok(match bursts.values().flatten().map(|burst| burst.end).max() {
        Some(end) if end > period.end => Lateness::BurstUntil(end),
        _ if last >= period.end && aof.has_gap(period) => Lateness::AfterGap,
        _ => Lateness::None,
    })
}
