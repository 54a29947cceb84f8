//! TS.CREATERULE and TS.DELETERULE, and the writes of compaction rules to their destinations.
//!
//! Invariants: a link that only one of its two series has, for example because the other was deleted, has no effect.
//! Such links are removed when a rule of the series is created.
//!
//! Counterpart in C Redis: `TSDB_createRule`, `TSDB_deleteRule` and `deleteReferenceToDeletedSeries`.

use std::collections::BTreeSet;

use redstart_store::call::{Call, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::options::Options;
use super::{ACL_FAST, UPDATE_KEY, WRITE_SPEC, event, open};
use crate::timeseries::aggregator::Buckets;
use crate::timeseries::rule::{Edit, Rule};
use crate::timeseries::series::{Edits, Series};
use crate::timeseries::settings::parse_time;

/// The links of a series that the series at the other end has too.
pub(super) struct Links {
    has_source: bool,
    pub destinations: BTreeSet<Box<[u8]>>,
}

/// Returns the links of the series `key` for a write command. Linked keys that have expired are deleted first, so that
/// a replica finds the same links.
pub(super) fn links(ks: &mut Keyspace, key: &[u8], call: &mut Call<'_>) -> Result<Links, CmdError> {
    let series = open(ks, key, call)?;
    let source = series.source.clone();
    let mut destinations: BTreeSet<_> = series.rules.iter().map(|rule| rule.destination.clone()).collect();
    drop(series);
    let mut check = |peer: &[u8], is_linked: &dyn Fn(&Series) -> bool| {
        ks.inspect(peer, call).and_then(Series::in_entry).is_some_and(is_linked)
    };
    destinations.retain(|destination| check(destination, &|peer| peer.has_source(key)));
    let has_source = source.is_some_and(|source| check(&source, &|peer| peer.rule_for(key).is_some()));
    Ok(Links { has_source, destinations })
}

/// Applies the edits that the rules of the series `source` have produced.
pub(super) fn apply_edits(ks: &mut Keyspace, source: &[u8], edits: Edits, call: &mut Call<'_>) {
    for (key, edit) in edits {
        if let Ok(mut destination) = open(ks, &key, call)
            && destination.has_source(source)
        {
            destination.apply(edit);
            call.modified(&key, if matches!(edit, Edit::Close(_)) { event("ts.add:dest") } else { Event::NONE }, 0);
        }
    }
}

pub(super) const CREATERULE: DataCommand = Command::new(
    createrule,
    Spec {
        name: "ts.createrule",
        arity: -5,
        flags: WRITE.or(FAST),
        // The rule reveals the source's samples to the readers of the destination.
        keys: &[KeySpec::one(1, UPDATE_KEY.or(KeyFlags::ACCESS)), KeySpec::one(2, UPDATE_KEY)],
        summary: "Creates a rule that aggregates the new samples of a time series into another.",
        syntax: "source destination AGGREGATION aggregator bucket-duration:integer [align-timestamp:integer]",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn createrule(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (source, destination, options) = (call.arg(1), call.arg(2), Options { args: call.args, start: 3 });
    if !(6..=7).contains(&call.args.len()) || !call.args.is(3, "AGGREGATION") {
        return Err(CmdError::Arity("ts.createrule".into()));
    }
    let (aggregators, duration) = options.aggregators(3)?;
    let alignment = call.args.opt(6).map_or(Some(0), parse_time);
    let alignment = alignment.ok_or(CmdError::Fixed("ERR TSDB: Couldn't parse alignTimestamp"))?;
    let [aggregator] = aggregators[..] else {
        return Err(CmdError::Fixed("ERR TSDB: CREATERULE requires exactly one aggregation type"));
    };
    if source == destination {
        return Err(CmdError::Fixed("ERR TSDB: the source key and destination key should be different"));
    }
    let (of_source, of_destination) = (links(ks, source, call)?, links(ks, destination, call)?);
    if of_source.has_source {
        return Err(CmdError::Fixed("ERR TSDB: the source key already has a source rule"));
    } else if !of_destination.destinations.is_empty() {
        return Err(CmdError::Fixed("ERR TSDB: the destination key already has a dst rule"));
    } else if of_destination.has_source {
        return Err(CmdError::Fixed("ERR TSDB: the destination key already has a src rule"));
    }
    let mut series = open(ks, source, call)?;
    series.source = None;
    series.rules.retain(|rule| of_source.destinations.contains(&rule.destination));
    series.rules.reserve_exact(1);
    series.rules.push(Rule::new(destination, aggregator, Buckets { duration, alignment }));
    drop(series);
    let mut series = open(ks, destination, call)?;
    (series.source, series.rules) = (Some(source.into()), Vec::new());
    call.modified(source, event("ts.createrule:src"), 1);
    call.modified(destination, event("ts.createrule:dest"), 0);
    call.reply.ok();
    Ok(())
}

pub(super) const DELETERULE: DataCommand = Command::new(
    deleterule,
    Spec {
        name: "ts.deleterule",
        arity: 3,
        flags: WRITE,
        keys: &[KeySpec::one(1, UPDATE_KEY), KeySpec::one(2, UPDATE_KEY)],
        acl: ACL_FAST,
        summary: "Deletes a compaction rule, and keeps both time series.",
        syntax: "source destination",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn deleterule(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (source, destination) = (call.arg(1), call.arg(2));
    if !links(ks, source, call)?.destinations.contains(destination) {
        return Err(CmdError::Fixed("ERR TSDB: compaction rule does not exist"));
    }
    open(ks, source, call)?.rules.retain(|rule| *rule.destination != *destination);
    open(ks, destination, call)?.source = None;
    call.modified(source, event("ts.deleterule:src"), 1);
    call.modified(destination, event("ts.deleterule:dest"), 0);
    call.reply.ok();
    Ok(())
}
