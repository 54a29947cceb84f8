//! The commands that read one series.
//!
//! Counterpart in C Redis: `TSDB_get`, `TSDB_generic_range` and `TSDB_info`.

use redstart_base::millis::Millis;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Db, Keyspace};
use redstart_store::value::module::ModuleValue;

use super::options::Options;
use super::{ACL_FAST, NO_KEY, READ_SPEC, reply};
use crate::timeseries::query::SeriesRows;
use crate::timeseries::rule::Rule;
use crate::timeseries::series::Series;
use crate::timeseries::{Direction, MAX_TIME, settings};

/// Returns the series at argument 1, and its database for looking up linked series.
fn read<'a>(ks: &'a mut Keyspace, call: &mut Call<'_>) -> Result<(&'a Series, &'a Db), CmdError> {
    ks.read_typed::<Series>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let db = ks.db(call.db());
    Ok((Series::peek(db, call.arg(1), Millis(i64::MIN)).ok_or(NO_KEY)?, db))
}

pub(super) const GET: DataCommand = Command::new(
    get,
    Spec {
        name: "ts.get",
        arity: -2,
        acl: ACL_FAST,
        summary: "Returns the newest sample of a time series.",
        syntax: "key [LATEST]",
        ..READ_SPEC
    },
);

fn get(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let sample = match call.args.len() {
        2 => ks.read_typed::<Series>(call.arg(1), call)?.ok_or(NO_KEY)?.samples.last(),
        3 if call.args.is(2, "LATEST") => {
            let (series, db) = read(ks, call)?;
            series.latest(call.arg(1), db, call.now).or(series.samples.last())
        }
        3 => return Err(CmdError::Fixed("ERR TSDB: wrong 3rd argument")),
        _ => return Err(CmdError::Arity("ts.get".into())),
    };
    reply::sample(call.reply, sample);
    Ok(())
}

const RANGE_SPEC: Spec = Spec {
    arity: -4,
    complexity: "O(log(C)+N), for C chunks and N samples in the chunks of the range",
    syntax: "key from-timestamp:string to-timestamp:string [LATEST] [FILTER_BY_TS timestamp:integer [timestamp ...]] \
             [FILTER_BY_VALUE min:double max:double] [COUNT count] [ALIGN align] \
             [AGGREGATION aggregator bucket-duration:integer [BUCKETTIMESTAMP position] [EMPTY]]",
    ..READ_SPEC
};

pub(super) const RANGE: DataCommand = Command::new(
    |ks, call| range(ks, call, Direction::Forward),
    Spec { name: "ts.range", summary: "Returns the samples or aggregates in a range, oldest first.", ..RANGE_SPEC },
);

pub(super) const REVRANGE: DataCommand = Command::new(
    |ks, call| range(ks, call, Direction::Reverse),
    Spec {
        name: "ts.revrange",
        since: "1.4.0",
        summary: "Returns the samples or aggregates in a range, newest first.",
        ..RANGE_SPEC
    },
);

fn range(ks: &mut Keyspace, call: &mut Call<'_>, direction: Direction) -> CmdResult {
    let (options, mut budget) = (Options { args: call.args, start: 4 }, ks.reply_budget());
    let (series, db) = read(ks, call)?;
    let query = options.query(direction)?;
    let latest = options.has("LATEST").then(|| series.latest(call.arg(1), db, call.now)).flatten();
    query.claim_empty_buckets(series, latest, &mut budget)?;
    reply::rows(call.reply, SeriesRows::new(series, latest, &query), query.count);
    Ok(())
}

pub(super) const INFO: DataCommand = Command::new(
    info,
    Spec {
        name: "ts.info",
        arity: -2,
        acl: ACL_FAST,
        summary: "Returns the options, labels, rules and statistics of a time series.",
        syntax: "key [DEBUG]",
        ..READ_SPEC
    },
);

fn info(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 3 {
        return Err(CmdError::Arity("ts.info".into()));
    }
    let (key, now, is_debug) = (call.arg(1), call.now, call.args.is(2, "DEBUG"));
    let default_policy = settings::default_policy(ks);
    let ((series, db), out) = (read(ks, call)?, &mut *call.reply);
    let (samples, retained_from) = (&series.samples, series.retained_from());
    out.map(if is_debug { 16 } else { 14 });
    let first = samples.scan(retained_from, MAX_TIME, Direction::Forward).next();
    integers(
        out,
        &[
            ("totalSamples", samples.len() - samples.count_before(retained_from)),
            ("memoryUsage", (key.len() + size_of::<Series>() + series.memory()) as u64),
            ("firstTimestamp", first.unwrap_or_default().time),
            ("lastTimestamp", samples.last().unwrap_or_default().time),
            ("retentionTime", series.retention),
            ("chunkCount", samples.chunks().len().max(1) as u64),
            ("chunkSize", samples.layout.chunk_size.into()),
        ],
    );
    field(out, "chunkType").status(samples.layout.encoding.name());
    field(out, "duplicatePolicy").status(series.duplicate_policy.unwrap_or(default_policy).name());
    reply::labels(field(out, "labels"), series.labels.iter().map(|(name, value)| (name, Some(value))));
    reply::optional(field(out, "sourceKey"), series.incoming_rule(key, db, now).and(series.source.as_deref()));
    let is_linked = |rule: &&Rule| Series::peek(db, &rule.destination, now).is_some_and(|peer| peer.has_source(key));
    rules(field(out, "rules"), &series.rules.iter().filter(is_linked).collect::<Vec<_>>());
    integers(out, &[("ignoreMaxTimeDiff", series.ignore.time)]);
    field(out, "ignoreMaxValDiff").double(series.ignore.value);
    if is_debug {
        field(out, "keySelfName").bulk(key);
        chunks(field(out, "Chunks"), series);
    }
    Ok(())
}

/// Appends the name of a field, and returns the reply for its value.
fn field<'a>(out: &'a mut ReplyBuf, name: &str) -> &'a mut ReplyBuf {
    out.status(name);
    out
}

fn integers(out: &mut ReplyBuf, fields: &[(&str, u64)]) {
    fields.iter().for_each(|(name, value)| field(out, name).int(*value as i64));
}

fn rules(out: &mut ReplyBuf, rules: &[&Rule]) {
    reply::entries(out, rules.len());
    for rule in rules {
        reply::entry(out, &rule.destination, 3);
        out.int(rule.buckets.duration as i64);
        out.status(&rule.aggregator().name().to_ascii_uppercase());
        out.int(rule.buckets.alignment as i64);
    }
}

fn chunks(out: &mut ReplyBuf, series: &Series) {
    out.array(series.samples.chunks().len());
    for chunk in series.samples.chunks() {
        let (start, end, size) = (chunk.first.time, chunk.last().time, chunk.memory() as u64);
        out.map(5);
        integers(
            out,
            &[("startTimestamp", start), ("endTimestamp", end), ("samples", chunk.len.into()), ("size", size)],
        );
        field(out, "bytesPerSample").double(size as f64 / f64::from(chunk.len));
    }
}
