//! TS.CREATE and TS.ALTER, and the series that other commands create.
//!
//! Invariants: a new series is propagated as a TS.CREATE with every option, and each rule from `ts-compaction-policy`
//! as a TS.CREATERULE. The directives of a replica therefore do not matter.
//!
//! Counterpart in C Redis: `TSDB_create`, `TSDB_alter` and `SeriesCreateRulesFromGlobalConfig`.

use redstart_base::resp::Argv;
use redstart_store::call::{Call, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Expire, Keyspace, NewValue};

use super::options::Options;
use super::{ACL_FAST, WRITE_SPEC, event, open};
use crate::timeseries::rule::Rule;
use crate::timeseries::series::Series;
use crate::timeseries::settings::{self, DefaultRule};

pub(super) const CREATE: DataCommand = Command::new(
    create,
    Spec {
        name: "ts.create",
        arity: -2,
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        acl: ACL_FAST,
        summary: "Creates a time series.",
        syntax: "key [RETENTION milliseconds] [ENCODING <COMPRESSED | UNCOMPRESSED>] [CHUNK_SIZE size:integer] \
                 [DUPLICATE_POLICY policy] [IGNORE max-time-diff:integer max-value-diff:double] \
                 [LABELS label value [label value ...]]",
        undo: Undo::Create,
        ..WRITE_SPEC
    },
);

fn create(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, series) = (call.arg(1), parse_series(ks, Options { args: call.args, start: 2 }, call)?);
    if ks.write(key, call).is_some() {
        return Err(CmdError::Fixed("ERR TSDB: key already exists"));
    }
    insert(ks, key, series, call);
    call.notify(key, event("ts.create"));
    call.reply.ok();
    Ok(())
}

pub(super) const ALTER: DataCommand = Command::new(
    alter,
    Spec {
        name: "ts.alter",
        arity: -2,
        complexity: "O(N) for N labels.",
        summary: "Changes the options or replaces the labels of a time series.",
        syntax: "key [RETENTION milliseconds] [CHUNK_SIZE size:integer] [DUPLICATE_POLICY policy] \
                 [IGNORE max-time-diff:integer max-value-diff:double] [LABELS [label value [label value ...]]]",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn alter(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, options) = (call.arg(1), Options { args: call.args, start: 2 });
    if options.has("LABELS") {
        ks.set_changes_enabled(true);
    }
    options.configure(&mut *open(ks, key, call)?, call.caller)?;
    call.modified(key, event("ts.alter"), 1);
    call.reply.ok();
    Ok(())
}

fn parse_series(ks: &Keyspace, options: Options<'_>, call: &Call<'_>) -> Result<Series, CmdError> {
    let mut series = settings::default_series(ks);
    options.configure(&mut series, call.caller)?;
    series.samples.layout.encoding = options.encoding()?.unwrap_or(series.samples.layout.encoding);
    Ok(series)
}

/// Creates the missing series at argument 1 for a command that adds a sample, with the rules of `ts-compaction-policy`.
pub(super) fn create_implicitly(ks: &mut Keyspace, options: Options<'_>, call: &mut Call<'_>) -> CmdResult {
    let (key, mut series) = (call.arg(1), parse_series(ks, options, call)?);
    for rule in settings::default_rules(ks) {
        let (name, destination) = default_destination(ks, key, &series, &rule);
        let entries = &ks.db(call.db()).entries;
        if entries.slot_of(&name) == entries.slot_of(key) && ks.inspect(&name, call).is_none() {
            insert(ks, &name, destination, call);
            series.rules.push(Rule::new(&name, rule.aggregator, rule.buckets));
        }
    }
    let rules: Vec<Argv> = series.rules.iter().map(|rule| createrule_command(key, rule)).collect();
    insert(ks, key, series, call);
    rules.into_iter().for_each(|command| call.replicate_argv(command));
    Ok(())
}

/// Returns the key and the value of the destination of a rule from `ts-compaction-policy`.
fn default_destination(ks: &Keyspace, key: &[u8], source: &Series, rule: &DefaultRule) -> (Vec<u8>, Series) {
    let (aggregator, duration) = (rule.aggregator.name().to_ascii_uppercase(), rule.buckets.duration.to_string());
    let suffix = match rule.buckets.alignment {
        0 => format!("_{aggregator}_{duration}"),
        alignment => format!("_{aggregator}_{duration}_{alignment}"),
    };
    let added = [("aggregation", &aggregator), ("time_bucket", &duration)];
    let labels = source.labels.iter().chain(added.map(|(name, value)| (name.as_bytes(), value.as_bytes()))).collect();
    let series = Series { retention: rule.retention, labels, source: Some(key.into()), ..settings::default_series(ks) };
    ([key, suffix.as_bytes()].concat(), series)
}

/// Stores and propagates a new series.
fn insert(ks: &mut Keyspace, key: &[u8], series: Series, call: &mut Call<'_>) {
    if call.needs_propagation() {
        call.replicate_argv(create_command(key, &series));
    }
    if !series.labels.is_empty() {
        ks.set_changes_enabled(true);
    }
    ks.set(key, NewValue::of(series), Expire::Clear, call);
    call.modified(key, Event::NONE, 1);
}

fn create_command(key: &[u8], series: &Series) -> Argv {
    let (layout, ignore) = (series.samples.layout, series.ignore);
    let options = format!(
        "RETENTION {} ENCODING {} CHUNK_SIZE {} DUPLICATE_POLICY {} IGNORE {} {:e} LABELS",
        series.retention,
        layout.encoding.name(),
        layout.chunk_size,
        series.duplicate_policy.expect("a new series has a policy").name(),
        ignore.time,
        ignore.value,
    );
    let mut command = Argv::from_args(&[b"TS.CREATE", key]);
    let labels = series.labels.iter().flat_map(|(name, value)| [name, value]);
    options.split(' ').map(str::as_bytes).chain(labels).for_each(|word| command.push(word));
    command
}

fn createrule_command(key: &[u8], rule: &Rule) -> Argv {
    let mut command = Argv::from_args(&[b"TS.CREATERULE", key, &rule.destination, b"AGGREGATION"]);
    command.push(rule.aggregator().name().as_bytes());
    [rule.buckets.duration, rule.buckets.alignment].iter().for_each(|time| command.push(time.to_string().as_bytes()));
    command
}
