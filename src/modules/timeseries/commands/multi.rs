//! The commands that select series by label. They take a context, because they need the label index.
//!
//! Invariants: a handler reaches series only through [`Context`], which checks the caller's key permissions.
//!
//! Counterpart in C Redis: `TSDB_queryindex`, `TSDB_mget`, `TSDB_generic_mrange` and `resultset.c`.

use std::collections::BTreeMap;

use super::options::Options;
use super::{READ_SPEC, reply};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::modules::context::{Context, ContextCommand};
use crate::modules::timeseries::aggregator::Aggregator;
use crate::modules::timeseries::labels::{Filter, Labels};
use crate::modules::timeseries::query::{Query, ReducedRows, SeriesRows};
use crate::modules::timeseries::series::Series;
use crate::modules::timeseries::{Direction, Sample, find_by_name};
use crate::resp::{Proto, ReplyBuf};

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
        // Another node serves the hidden keys of a slot migration, and a client merges the replies of both nodes.
        keys.retain(|key| !db.entries.is_hidden(key));
        keys.retain(|key| Series::peek(db, key, call.now).is_some_and(|series| filter.matches(&series.labels)));
        keys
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
    let mut keys = context.matching_keys(&Filter::parse(call.args.from(1))?, call);
    keys.retain(|key| context.env.permissions.may_read(call.db(), key));
    call.reply.set(keys.len());
    keys.iter().for_each(|key| call.reply.bulk(key));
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
    let matches = context.select(&filter, options.has("LATEST"), call)?;
    reply::entries(call.reply, matches.len());
    for Match { key, series, latest } in matches {
        reply::entry(call.reply, key, 2);
        shown.reply(call.reply, &series.labels);
        reply::sample(call.reply, latest.or(series.samples.last()));
    }
    Ok(())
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
    let mut budget = context.ks.reply_budget();
    let mut matches = context.select(&filter, options.has("LATEST"), call)?;
    matches.retain(|found| grouping.is_none_or(|(label, _)| found.series.labels.get(label).is_some()));
    matches.iter().try_for_each(|found| query.claim_empty_buckets(found.series, found.latest, &mut budget))?;
    let mut writer = RangeWriter { out: call.reply, query: &query, shown };
    match grouping {
        Some((label, reducer)) => writer.groups(&matches, label, reducer),
        None => writer.each_series(&matches),
    }
    Ok(())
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
    out: &'a mut ReplyBuf,
    query: &'a Query,
    shown: Shown<'a>,
}

impl<'a> RangeWriter<'a> {
    fn rows(&self, found: &Match<'a>) -> SeriesRows<'a> {
        SeriesRows::new(found.series, found.latest, self.query)
    }

    /// Appends a map from `name` to a list, which only RESP3 has.
    fn metadata(&mut self, name: &str, list: &[&[u8]]) {
        if self.out.proto == Proto::Resp3 {
            self.out.map(1);
            self.out.bulk(name.as_bytes());
            self.out.array(list.len());
            list.iter().for_each(|item| self.out.bulk(item));
        }
    }

    fn each_series(&mut self, matches: &[Match<'a>]) {
        let aggregators = self.query.aggregation.iter().flat_map(|aggregation| &aggregation.aggregators);
        let names: Vec<&[u8]> = aggregators.map(|aggregator| aggregator.name().as_bytes()).collect();
        let fields = if self.out.proto == Proto::Resp3 { 3 } else { 2 };
        reply::entries(self.out, matches.len());
        for found in matches {
            let rows = self.rows(found);
            reply::entry(self.out, found.key, fields);
            self.shown.reply(self.out, &found.series.labels);
            self.metadata("aggregators", &names);
            reply::rows(self.out, rows, self.query.count);
        }
    }

    fn groups(&mut self, matches: &[Match<'a>], label: &[u8], reducer: Aggregator) {
        let mut groups = BTreeMap::<&[u8], Vec<&Match<'a>>>::new();
        for (value, found) in matches.iter().filter_map(|found| Some((found.series.labels.get(label)?, found))) {
            groups.entry(value).or_default().push(found);
        }
        let (is_resp3, reducer_name) = (self.out.proto == Proto::Resp3, reducer.name().as_bytes());
        reply::entries(self.out, groups.len());
        for (value, members) in groups {
            let sources = members.iter().map(|found| self.rows(found)).collect();
            let keys: Vec<&[u8]> = members.iter().map(|found| found.key).collect();
            let labels = [(label, value), (b"__reducer__", reducer_name), (b"__source__", &keys.join(&b','))];
            reply::entry(self.out, &[label, b"=", value].concat(), if is_resp3 { 4 } else { 2 });
            self.shown.reply(self.out, &labels.into_iter().take(if is_resp3 { 1 } else { 3 }).collect());
            self.metadata("reducers", &[reducer_name]);
            self.metadata("sources", &keys);
            reply::rows(self.out, ReducedRows::new(sources, reducer), self.query.count);
        }
    }
}
