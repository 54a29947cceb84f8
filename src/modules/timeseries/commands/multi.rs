//! The commands that select series by label. They take a context, because they need the label index.
//!
//! In a cluster, each master formats its own series, and the coordinator merges them by key. For GROUPBY, the masters send
//! the samples instead.
//!
//! Invariants: a handler reaches series only through [`Context`], which checks the caller's key permissions.
//!
//! Counterpart in C Redis: `TSDB_queryindex`, `TSDB_mget`, `TSDB_generic_mrange` and `resultset.c`.

use std::collections::BTreeMap;

use redstart_base::codec::{Codec, codec};
use redstart_base::resp::{Proto, ReplyBuf};
use redstart_base::slots::Slot;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::options::Options;
use super::{READ_SPEC, reply};
use crate::configured;
use crate::context::{Context, ContextCommand};
use crate::shards::{Audience, Role, render};
use crate::timeseries::aggregator::Aggregator;
use crate::timeseries::labels::{Filter, Labels};
use crate::timeseries::query::{Query, ReducedRows, Rows, SeriesRows};
use crate::timeseries::series::Series;
use crate::timeseries::settings::QUERY_SCOPE;
use crate::timeseries::{Direction, Sample, find_by_name};

pub(crate) const COMMANDS: &[ContextCommand] = &[
    Command::new(mget, MGET),
    Command::new(mrange, MRANGE),
    Command::new(mrevrange, MREVRANGE),
    Command::new(queryindex, QUERYINDEX),
];

const SPEC: Spec =
    Spec { keys: &[], complexity: "O(N) for N series that match the most selective expression.", ..READ_SPEC };

/// The most names after SELECTED_LABELS. Each is repeated in the reply for every series.
const MAX_SELECTED_LABELS: usize = 50;
/// The most samples that a master sends for a query with GROUPBY. They take 512 MiB.
const MAX_SENT_SAMPLES: usize = 32 << 20;

/// A series that matches a filter.
struct Match<'a> {
    key: &'a [u8],
    series: &'a Series,
    /// The sample that LATEST adds.
    latest: Option<Sample>,
}

impl<'a> Context<'a> {
    fn matching_keys(&self, filter: &Filter<'_>, call: &Call<'_>) -> Vec<&'a [u8]> {
        let (db, mut keys) = (self.ks.db(call.db()), self.labels.candidates(call.db(), filter));
        // Another node serves the hidden keys of a slot migration.
        keys.retain(|key| !db.entries.is_hidden(key) && self.env.role.scope().is_none_or(|scope| scope.contains(key)));
        keys.retain(|key| Series::peek(db, key, call.now).is_some_and(|series| filter.matches(&series.labels)));
        keys
    }

    /// Returns the answers of all masters for their series, sorted by key, or `None` if this node answers alone.
    fn gather<T: Codec>(&mut self, call: &Call<'_>) -> Result<Option<ByKey<T>>, CmdError> {
        if !self.needs_shards(None) || configured::text(self.ks, &QUERY_SCOPE) == "node" {
            return Ok(None);
        }
        let answers: Vec<ByKey<T>> = self.ask(call.args, Audience::Keys(None), 0, || true)?;
        let mut all: Vec<_> = answers.into_iter().flatten().collect();
        all.sort_by(|left, right| left.0.cmp(&right.0));
        Ok(Some(all))
    }

    /// On a master, answers with something for each of its series. Does nothing otherwise.
    fn answer_series<T: Codec>(&mut self, series: &ByKey<T>) -> CmdResult {
        if let Role::Shard(shard) = &mut self.env.role {
            let keys = series.iter().map(|(key, _)| key);
            shard.covered_keys = keys.filter(|key| shard.scope.migrating.has(Slot::of(key))).cloned().collect();
        }
        self.answer(series)
    }

    /// Returns the matching series, sorted by key. Fails if the caller may not read one of them.
    fn select(&mut self, filter: &Filter<'_>, latest: bool, call: &mut Call<'_>) -> Result<Vec<Match<'_>>, CmdError> {
        let keys = self.matching_keys(filter, call);
        if !keys.iter().all(|key| self.env.permissions.may_read(call.db(), key)) {
            return Err(CmdError::Fixed("NOPERM TSDB: the user may not read all keys that match the filter"));
        }
        // Eviction and the statistics must see these reads.
        keys.iter().for_each(|key| _ = self.ks.read(key, call));
        let (db, now) = (self.ks.db(call.db()), call.now);
        let open = |key| {
            let series = Series::peek(db, key, now)?;
            Some(Match { key, series, latest: latest.then(|| series.latest(key, db, now)).flatten() })
        };
        Ok(keys.into_iter().filter_map(open).collect())
    }
}

/// One value for each series, with the series' key.
type ByKey<T> = Vec<(Vec<u8>, T)>;
/// The parts of a reply that belong to single series.
type Formatted = ByKey<Vec<u8>>;

/// Writes a reply that has one entry for each of `matches`. For a coordinator, returns the entries instead.
fn write_entries(
    out: &mut ReplyBuf,
    is_for_coordinator: bool,
    matches: &[Match<'_>],
    write: impl Fn(&mut ReplyBuf, &Match<'_>),
) -> Result<Formatted, CmdError> {
    if is_for_coordinator {
        return matches.iter().map(|found| Ok((found.key.to_vec(), render(out, |out| write(out, found))?))).collect();
    }
    reply::entries(out, matches.len());
    matches.iter().for_each(|found| write(out, found));
    Ok(Vec::new())
}

fn write_gathered(out: &mut ReplyBuf, entries: &Formatted) -> CmdResult {
    reply::entries(out, entries.len());
    entries.iter().for_each(|(_, entry)| out.raw(entry));
    Ok(())
}

/// The labels that a reply shows for each series.
enum Shown<'a> {
    All,
    Selected(Vec<&'a [u8]>),
}

impl<'a> Shown<'a> {
    fn parse(options: Options<'a>) -> Result<Shown<'a>, CmdError> {
        const KEYWORDS: [&str; 10] = [
            "AGGREGATION",
            "ALIGN",
            "COUNT",
            "FILTER",
            "FILTER_BY_TS",
            "FILTER_BY_VALUE",
            "GROUPBY",
            "LATEST",
            "REDUCE",
            "WITHLABELS",
        ];
        let Some(at) = options.find("SELECTED_LABELS") else {
            return Ok(if options.has("WITHLABELS") { Shown::All } else { Shown::Selected(Vec::new()) });
        };
        let is_name = |word: &&[u8]| !KEYWORDS.iter().any(|keyword| keyword.as_bytes().eq_ignore_ascii_case(word));
        let names: Vec<&[u8]> = options.args.from(at + 1).take_while(is_name).collect();
        match names.len() {
            _ if options.has("WITHLABELS") => {
                Err(CmdError::Fixed("ERR TSDB: cannot accept WITHLABELS and SELECT_LABELS together"))
            }
            0 => Err(CmdError::Fixed("ERR TSDB: SELECT_LABELS should have at least 1 parameter")),
            1..=MAX_SELECTED_LABELS => Ok(Shown::Selected(names)),
            _ => Err(CmdError::Fixed("ERR TSDB: reached max size for SELECT_LABELS")),
        }
    }

    fn reply(&self, out: &mut ReplyBuf, labels: &Labels) {
        match self {
            Shown::All => reply::labels(out, labels.iter().map(|(name, value)| (name, Some(value)))),
            Shown::Selected(names) => reply::labels(out, names.iter().map(|name| (*name, labels.get(name)))),
        }
    }
}

const QUERYINDEX: Spec = Spec {
    name: "ts.queryindex",
    arity: -2,
    summary: "Returns the keys of the time series whose labels match a filter.",
    syntax: "expression [expression ...]",
    ..SPEC
};

fn queryindex(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let filter = Filter::parse(call.args.from(1))?;
    let keys = context.gather(call)?.unwrap_or_else(|| {
        let keys = context.matching_keys(&filter, call).into_iter();
        keys.filter(|key| context.env.permissions.may_read(call.db(), key)).map(|key| (key.to_vec(), true)).collect()
    });
    if context.env.role.scope().is_some() {
        return context.answer_series(&keys);
    }
    call.reply.set(keys.len());
    keys.iter().for_each(|(key, _)| call.reply.bulk(key));
    Ok(())
}

const MGET: Spec = Spec {
    name: "ts.mget",
    arity: -3,
    summary: "Returns the newest sample of each time series whose labels match a filter.",
    syntax: "[LATEST] [WITHLABELS] [SELECTED_LABELS label [label ...]] FILTER expression [expression ...]",
    ..SPEC
};

fn mget(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let options = Options { args: call.args, start: 1 };
    let at = options.find("FILTER").ok_or(CmdError::Arity("ts.mget".into()))?;
    let (shown, filter) = (Shown::parse(options)?, Filter::parse(call.args.from(at + 1))?);
    if let Some(entries) = context.gather(call)? {
        return write_gathered(call.reply, &entries);
    }
    let is_for_coordinator = context.env.role.scope().is_some();
    let matches = context.select(&filter, options.has("LATEST"), call)?;
    let entries = write_entries(call.reply, is_for_coordinator, &matches, |out, Match { key, series, latest }| {
        reply::entry(out, key, 2);
        shown.reply(out, &series.labels);
        reply::sample(out, latest.or(series.samples.last()));
    })?;
    context.answer_series(&entries)
}

const MRANGE: Spec = Spec {
    name: "ts.mrange",
    arity: -4,
    complexity: "That of TS.QUERYINDEX, plus that of TS.RANGE for each series",
    summary: "Returns a range of each time series whose labels match a filter, oldest first.",
    syntax: "from-timestamp:string to-timestamp:string [LATEST] [FILTER_BY_TS timestamp:integer [timestamp ...]] \
             [FILTER_BY_VALUE min:double max:double] [WITHLABELS] [SELECTED_LABELS label [label ...]] [COUNT count] \
             [ALIGN align] [AGGREGATION aggregator bucket-duration:integer [BUCKETTIMESTAMP position] [EMPTY]] \
             FILTER expression [expression ...] [GROUPBY group-label REDUCE reducer]",
    ..SPEC
};

const MREVRANGE: Spec = Spec {
    name: "ts.mrevrange",
    since: "1.4.0",
    summary: "Returns a range of each time series whose labels match a filter, newest first.",
    ..MRANGE
};

fn mrange(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    range(context, call, Direction::Forward)
}

fn mrevrange(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    range(context, call, Direction::Reverse)
}

fn range(context: &mut Context<'_>, call: &mut Call<'_>, direction: Direction) -> CmdResult {
    let options = Options { args: call.args, start: 3 };
    let (query, shown) = (options.query(direction)?, Shown::parse(options)?);
    let start = 1 + options.find("FILTER").ok_or(CmdError::Fixed("ERR TSDB: missing FILTER argument"))?;
    let end = options.find("GROUPBY").unwrap_or(call.args.len());
    if end < start {
        return Err(CmdError::Fixed("ERR TSDB: GROUPBY should always come after filter"));
    } else if end == start {
        return Err(CmdError::Fixed("ERR TSDB: missing labels for filter argument"));
    }
    let filter = Filter::parse(call.args.from(start).take(end - start))?;
    let grouping = (end < call.args.len()).then(|| parse_grouping(options, end, &query)).transpose()?;
    let writer = RangeWriter { query: &query, shown };
    match grouping {
        None => {
            if let Some(entries) = context.gather(call)? {
                return write_gathered(call.reply, &entries);
            }
        }
        Some(grouping) => {
            if let Some(members) = context.gather::<GroupMember>(call)? {
                let members = members.iter().map(|(key, member)| (&member.group[..], &key[..], member.samples.iter()));
                writer.groups(call.reply, members, grouping);
                return Ok(());
            }
        }
    }

    let (mut budget, is_for_coordinator) = (context.ks.reply_budget(), context.env.role.scope().is_some());
    let mut matches = context.select(&filter, options.has("LATEST"), call)?;
    matches.retain(|found| grouping.is_none_or(|(label, _)| found.series.labels.get(label).is_some()));
    matches.iter().try_for_each(|found| query.claim_empty_buckets(found.series, found.latest, &mut budget))?;
    let Some(grouping) = grouping else {
        let entries = write_entries(call.reply, is_for_coordinator, &matches, |out, found| writer.series(out, found))?;
        return context.answer_series(&entries);
    };
    let members = matches.iter().filter_map(|found| {
        Some((found.series.labels.get(grouping.0)?, found.key, SeriesRows::new(found.series, found.latest, &query)))
    });
    if is_for_coordinator {
        let members = GroupMember::collect(members, query.count)?;
        return context.answer_series(&members);
    }
    writer.groups(call.reply, members, grouping);
    Ok(())
}

/// A series of a query with GROUPBY, as a master sends it.
#[derive(Debug)]
struct GroupMember {
    /// The value of the grouping label.
    group: Vec<u8>,
    samples: Vec<(u64, f64)>,
}
codec!(struct GroupMember { group, samples });

impl GroupMember {
    /// Reads the first `count` rows of each series, which is given as its group, its key and its rows.
    fn collect<'a>(
        series: impl Iterator<Item = (&'a [u8], &'a [u8], SeriesRows<'a>)>,
        count: u64,
    ) -> Result<ByKey<GroupMember>, CmdError> {
        let (mut members, mut room) = (Vec::new(), MAX_SENT_SAMPLES);
        for (group, key, mut rows) in series {
            let samples = std::iter::from_fn(|| rows.next_row().map(|(time, values)| (time, values[0])));
            let samples: Vec<_> = samples.take(count.min(room as u64 + 1) as usize).collect();
            let too_many = CmdError::Fixed("ERR TSDB: too many samples for GROUPBY over a cluster. Use AGGREGATION");
            room = room.checked_sub(samples.len()).ok_or(too_many)?;
            members.push((key.to_vec(), GroupMember { group: group.to_vec(), samples }));
        }
        Ok(members)
    }
}

/// Parses the label and the reducer that follow the keyword GROUPBY at position `at`.
fn parse_grouping<'a>(options: Options<'a>, at: usize, query: &Query) -> Result<(&'a [u8], Aggregator), CmdError> {
    if options.args.len() != at + 4 || !options.args.is(at + 2, "REDUCE") {
        return Err(CmdError::Syntax);
    } else if query.aggregation.as_ref().is_some_and(|aggregation| aggregation.aggregators.len() > 1) {
        return Err(CmdError::Fixed("ERR TSDB: GROUPBY is not allowed when multiple aggregators are specified"));
    }
    let ignores_order =
        |reducer: &Aggregator| !matches!(reducer, Aggregator::First | Aggregator::Last | Aggregator::Twa);
    let parse = |name| find_by_name(&Aggregator::ALL, name).filter(ignores_order);
    Ok((options.args.get(at + 1), options.parse_at(at + 3, parse, "ERR TSDB: Invalid reducer type")?))
}

/// Writes the reply of TS.MRANGE or TS.MREVRANGE.
struct RangeWriter<'a> {
    query: &'a Query,
    shown: Shown<'a>,
}

/// Appends a map from `name` to a list, which only RESP3 has.
fn write_metadata(out: &mut ReplyBuf, name: &str, list: &[&[u8]]) {
    if out.proto == Proto::Resp3 {
        out.map(1);
        out.bulk(name.as_bytes());
        out.array(list.len());
        list.iter().for_each(|item| out.bulk(item));
    }
}

impl RangeWriter<'_> {
    fn series(&self, out: &mut ReplyBuf, found: &Match<'_>) {
        let aggregators = self.query.aggregation.iter().flat_map(|aggregation| &aggregation.aggregators);
        let names: Vec<&[u8]> = aggregators.map(|aggregator| aggregator.name().as_bytes()).collect();
        reply::entry(out, found.key, if out.proto == Proto::Resp3 { 3 } else { 2 });
        self.shown.reply(out, &found.series.labels);
        write_metadata(out, "aggregators", &names);
        reply::rows(out, SeriesRows::new(found.series, found.latest, self.query), self.query.count);
    }

    /// `series` yields the group, the key and the rows of each series, in the order of the keys.
    fn groups<'a, R: Rows>(
        &self,
        out: &mut ReplyBuf,
        series: impl Iterator<Item = (&'a [u8], &'a [u8], R)>,
        (label, reducer): (&[u8], Aggregator),
    ) {
        let mut groups = BTreeMap::<&[u8], Vec<(&[u8], R)>>::new();
        series.for_each(|(value, key, rows)| groups.entry(value).or_default().push((key, rows)));
        let (is_resp3, reducer_name) = (out.proto == Proto::Resp3, reducer.name().as_bytes());
        reply::entries(out, groups.len());
        for (value, members) in groups {
            let (keys, sources): (Vec<&[u8]>, Vec<R>) = members.into_iter().unzip();
            let labels = [(label, value), (b"__reducer__", reducer_name), (b"__source__", &keys.join(&b','))];
            reply::entry(out, &[label, b"=", value].concat(), if is_resp3 { 4 } else { 2 });
            self.shown.reply(out, &labels.into_iter().take(if is_resp3 { 1 } else { 3 }).collect());
            write_metadata(out, "reducers", &[reducer_name]);
            write_metadata(out, "sources", &keys);
            reply::rows(out, ReducedRows::new(sources.into_iter(), reducer, self.query.direction), self.query.count);
        }
    }
}

#[cfg(test)]
crate::samples::codec_samples!(timeseries: GroupMember);
