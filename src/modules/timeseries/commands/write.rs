//! The commands that add and delete samples.
//!
//! Invariants: only samples that were stored are propagated, each with an explicit timestamp.
//!
//! Counterpart in C Redis: `TSDB_add`, `TSDB_madd`, `TSDB_incrby` and `TSDB_delete`.

use redstart_base::resp::Argv;
use redstart_base::{float, num};
use redstart_store::call::{Call, Class, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::create::create_implicitly;
use super::options::Options;
use super::rules::{apply_edits, links};
use super::{UPDATE_KEY, WRITE_SPEC, event, open};
use crate::timeseries::Sample;
use crate::timeseries::series::{DuplicatePolicy, Series};
use crate::timeseries::settings;

const NOT_A_SERIES: CmdError = CmdError::Fixed("ERR TSDB: the key is not a TSDB key");
const ADD_COMPLEXITY: &str = "O(1) per compaction rule for the newest sample, and O(chunk size) for an older one";

fn parse_timestamp(text: &[u8], call: &Call<'_>) -> Result<u64, CmdError> {
    let time = if text == b"*" { Some(call.now.0) } else { num::parse_i64(text) };
    let time = time.ok_or(CmdError::Fixed("ERR TSDB: invalid timestamp"))?;
    time.try_into().map_err(|_| CmdError::Fixed("ERR TSDB: invalid timestamp, must be a nonnegative integer"))
}

/// Parses the timestamp and the value that follow the key at argument `at`.
fn parse_sample(call: &Call<'_>, at: usize) -> Result<Sample, CmdError> {
    let text = call.arg(at + 2);
    let is_nan = || [&b"nan"[..], b"-nan", b"+nan"].iter().any(|name| text.eq_ignore_ascii_case(name));
    // Older releases of Redis accept infinite values.
    let is_allowed = |value: &f64| value.is_finite() || call.caller.must_obey();
    let value = float::parse_f64(text).filter(is_allowed).or_else(|| is_nan().then_some(f64::NAN));
    let value = value.ok_or(CmdError::Fixed("ERR TSDB: invalid value"))?;
    Ok(Sample { time: parse_timestamp(call.arg(at + 1), call)?, value })
}

/// The outcome of adding a sample.
#[derive(Clone, Copy)]
struct Added {
    /// The timestamp for the reply: that of the newest sample if the new one was ignored.
    time: u64,
    is_stored: bool,
    /// The policy that was applied, unless it was the series' own.
    policy: Option<DuplicatePolicy>,
}

/// Adds a sample to the series `key`, and updates the destinations of its rules. Returns `None` if the key is missing.
fn add_sample(
    ks: &mut Keyspace,
    key: &[u8],
    sample: Sample,
    on_duplicate: Option<DuplicatePolicy>,
    event: Event,
    call: &mut Call<'_>,
) -> Result<Option<Added>, CmdError> {
    let Some(mut series) = ks.write_typed::<Series>(key, call).map_err(|_| NOT_A_SERIES)? else { return Ok(None) };
    let Some(policy) = on_duplicate.or(series.duplicate_policy) else {
        drop(series);
        return add_sample(ks, key, sample, Some(settings::default_policy(ks)), event, call);
    };
    if let Some(newest) = series.ignores(sample, policy) {
        return Ok(Some(Added { time: newest.time, is_stored: false, policy: on_duplicate }));
    }
    let edits = series.add(sample, policy)?;
    drop(series);
    apply_edits(ks, key, edits, call);
    call.modified(key, event, 1);
    Ok(Some(Added { time: sample.time, is_stored: true, policy: on_duplicate }))
}

/// Propagates the sample of the key at argument `at` as a TS.ADD.
fn propagate_add(call: &mut Call<'_>, at: usize, added: Added) {
    let mut buf = num::IntBuf::default();
    let (time, policy) = (num::format_u64(added.time, &mut buf), added.policy.map_or("", DuplicatePolicy::name));
    let command = [b"TS.ADD", call.arg(at), time, call.arg(at + 2), b"ON_DUPLICATE", policy.as_bytes()];
    call.replicate_as(if added.policy.is_some() { &command } else { &command[..4] });
}

pub(super) const ADD: DataCommand = Command::new(
    add,
    Spec {
        name: "ts.add",
        arity: -4,
        complexity: ADD_COMPLEXITY,
        summary: "Adds a sample to a time series, which is created if necessary.",
        syntax: "key timestamp:string value:double [RETENTION milliseconds] [ENCODING <COMPRESSED | UNCOMPRESSED>] \
                 [CHUNK_SIZE size:integer] [DUPLICATE_POLICY policy] [ON_DUPLICATE override] \
                 [IGNORE max-time-diff:integer max-value-diff:double] [LABELS label value [label value ...]]",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn add(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, sample, options) = (call.arg(1), parse_sample(call, 1)?, Options { args: call.args, start: 4 });
    let on_duplicate = options.policy("ON_DUPLICATE")?;
    let added = loop {
        match add_sample(ks, key, sample, on_duplicate, event("ts.add"), call)? {
            Some(added) => break added,
            None => create_implicitly(ks, options, call)?,
        }
    };
    if added.is_stored && call.needs_propagation() {
        propagate_add(call, 1, added);
    }
    call.reply.int(added.time as i64);
    Ok(())
}

pub(super) const MADD: DataCommand = Command::new(
    madd,
    Spec {
        name: "ts.madd",
        arity: -4,
        keys: &[KeySpec::range(1, -1, 3, UPDATE_KEY)],
        complexity: "That of TS.ADD for each sample",
        summary: "Adds samples to existing time series.",
        syntax: "key timestamp:string value:double [key timestamp value ...]",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn madd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() % 3 != 1 {
        return Err(CmdError::Arity("ts.madd".into()));
    }
    call.reply.array(call.args.len() / 3);
    let mut stored = Vec::new();
    for at in (1..call.args.len()).step_by(3) {
        let added = parse_sample(call, at)
            .and_then(|sample| add_sample(ks, call.arg(at), sample, None, event("ts.add"), call)?.ok_or(NOT_A_SERIES));
        match added {
            Ok(added) => {
                call.reply.int(added.time as i64);
                stored.extend((added.is_stored && call.needs_propagation()).then_some((at, added)));
            }
            Err(error) => call.reply.error(&error.message()),
        }
    }
    propagate_madd(call, &stored);
    Ok(())
}

fn propagate_madd(call: &mut Call<'_>, stored: &[(usize, Added)]) {
    if stored.iter().any(|(_, added)| added.policy.is_some()) {
        // TS.MADD has no way to state the value of `ts-duplicate-policy`.
        stored.iter().for_each(|(at, added)| propagate_add(call, *at, *added));
    } else if !stored.is_empty() {
        let mut command = Argv::from_args(&[b"TS.MADD"]);
        for (at, added) in stored {
            command.push(call.arg(*at));
            command.push(num::format_u64(added.time, &mut num::IntBuf::default()));
            command.push(call.arg(at + 2));
        }
        call.replicate_argv(command);
    }
}

const INCREMENT_SPEC: Spec = Spec {
    arity: -3,
    complexity: ADD_COMPLEXITY,
    syntax: "key amount:double [TIMESTAMP timestamp:string] [RETENTION milliseconds] \
             [ENCODING <COMPRESSED | UNCOMPRESSED>] [CHUNK_SIZE size:integer] [DUPLICATE_POLICY policy] \
             [IGNORE max-time-diff:integer max-value-diff:double] [LABELS label value [label value ...]]",
    ..WRITE_SPEC
};

pub(super) const INCRBY: DataCommand = Command::new(
    |ks, call| increment(ks, call, 1.0, "ts.incrby"),
    Spec {
        name: "ts.incrby",
        summary: "Adds a sample whose value is that of the newest sample plus an amount.",
        undo: Undo::Repeat,
        ..INCREMENT_SPEC
    },
);

pub(super) const DECRBY: DataCommand = Command::new(
    |ks, call| increment(ks, call, -1.0, "ts.decrby"),
    Spec {
        name: "ts.decrby",
        summary: "Adds a sample whose value is that of the newest sample minus an amount.",
        undo: Undo::Repeat,
        ..INCREMENT_SPEC
    },
);

fn increment(ks: &mut Keyspace, call: &mut Call<'_>, sign: f64, name: &'static str) -> CmdResult {
    let (key, options) = (call.arg(1), Options { args: call.args, start: 3 });
    let amount = options.parse_at(2, float::parse_f64, "ERR TSDB: invalid increase/decrease value")?;
    let time = parse_timestamp(options.value("TIMESTAMP", Some, "ERR TSDB: invalid timestamp")?.unwrap_or(b"*"), call)?;
    if !ks.exists_for_write::<Series>(key, call)? {
        create_implicitly(ks, options, call)?;
    }
    let newest = open(ks, key, call)?.samples.last().unwrap_or_default();
    if time < newest.time {
        return Err(CmdError::Fixed(
            "ERR TSDB: timestamp must be equal to or higher than the maximum existing timestamp",
        ));
    } else if newest.value.is_nan() {
        return Err(CmdError::Fixed("ERR TSDB: cannot increment/decrement NaN value"));
    }
    // Redis raises these two events in the generic class.
    let (sample, event) = (Sample { time, value: newest.value + sign * amount }, Event::new(Class::GENERIC, name));
    let added = add_sample(ks, key, sample, Some(DuplicatePolicy::Last), event, call)?.ok_or(NOT_A_SERIES)?;
    if added.is_stored {
        let mut buf = num::IntBuf::default();
        call.replicate_as(&[call.arg(0), key, call.arg(2), b"TIMESTAMP", num::format_u64(time, &mut buf)]);
    }
    call.reply.int(added.time as i64);
    Ok(())
}

pub(super) const DEL: DataCommand = Command::new(
    del,
    Spec {
        name: "ts.del",
        arity: 4,
        flags: WRITE,
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        since: "1.6.0",
        complexity: "O(N) for N chunks in the range.",
        summary: "Deletes the samples between two timestamps.",
        syntax: "key from-timestamp:string to-timestamp:string",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn del(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, (from, to)) = (call.arg(1), Options { args: call.args, start: 4 }.range()?);
    let destinations = links(ks, key, call)?.destinations;
    let mut series = open(ks, key, call)?;
    let mut rules = series.rules.iter().filter(|rule| destinations.contains(&rule.destination));
    if !call.caller.must_obey() && rules.any(|rule| rule.buckets.at(from).start < series.retained_from()) {
        return Err(CmdError::Fixed(
            "ERR TSDB: the range starts in a compaction bucket that is not within the retention period",
        ));
    }
    let (deleted, edits) = series.delete(from, to);
    drop(series);
    apply_edits(ks, key, edits, call);
    call.modified(key, event("ts.del"), 1);
    call.reply.int(deleted as i64);
    Ok(())
}
