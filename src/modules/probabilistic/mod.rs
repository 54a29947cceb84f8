//! The probabilistic types: Bloom filter, Cuckoo filter, Count-min sketch, Top-K and t-digest.
//!
//! Each type has a directory with its data structure, its persistence and its commands. This file has the
//! specification defaults and the helpers that the commands share. See docs/probabilistic.md.
//!
//! Invariants: the effect of a propagated command depends only on its arguments and on the saved state of its keys. It
//! does not depend on directives, on available memory or on earlier reads. The exception is the estimates of a t-digest,
//! whose newest values are saved in compressed form. No command sends a keyspace event of its own.
//!
//! Counterpart in C Redis: the RedisBloom module.

pub(super) mod bloom;
mod chunks;
pub(super) mod count_min;
pub(super) mod cuckoo;
pub(super) mod tdigest;
#[cfg(test)]
mod test_support;
pub(super) mod top_k;

use std::ops::RangeInclusive;

use redstart_base::resp::ReplyBuf;
use redstart_base::{float, num};
use redstart_store::call::{Args, Call, CmdError, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Expire, Keyspace, NewValue};
use redstart_store::value::module::{LoadError, ModuleValue};

/// The most rows of a Count-min sketch or a Top-K. Each item is hashed once per row.
const MAX_DEPTH: u64 = 65_535;

const READ_KEY: KeyFlags = KeyFlags::RO.or(KeyFlags::ACCESS);
const UPDATE_KEY: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE);

/// Defaults for a command that reads the key at argument 1.
const READ_SPEC: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, READ_KEY)],
    group: Group::Module,
    complexity: "O(1)",
    ..Spec::BASE
};

/// Defaults for a command that modifies the key at argument 1 and whose reply depends on the value.
const WRITE_SPEC: Spec = Spec { flags: WRITE.or(DENYOOM), keys: &[KeySpec::one(1, UPDATE_KEY)], ..READ_SPEC };

/// The key of a command that creates a value, and fails if the key exists.
const CREATED_KEY: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))];

/// The key of a command that modifies a value without revealing its contents.
const UPDATED_KEY: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))];

/// Parses argument `at` as an integer within `range`. Fails with `message` if it is missing or invalid.
fn integer_in(args: Args<'_>, at: usize, range: RangeInclusive<u64>, message: &'static str) -> Result<u64, CmdError> {
    let value = u64::try_from(integer(args, at, message)?).ok();
    value.filter(|value| range.contains(value)).ok_or(CmdError::Fixed(message))
}

/// Like `integer_in`, for a parameter that affects only the size and speed of a filter. Older versions of RedisBloom have
/// no upper limit, so a higher value from the master or the AOF is lowered.
fn tuning_in(call: &Call<'_>, at: usize, range: RangeInclusive<u64>, message: &'static str) -> Result<u64, CmdError> {
    let max = if call.caller.must_obey() { u64::MAX } else { *range.end() };
    Ok(integer_in(call.args, at, *range.start()..=max, message)?.min(*range.end()))
}

/// Returns true if argument `at` is the option `name` of BF.INSERT or CF.INSERT. RedisBloom reads only the first
/// `significant` letters, so those suffice in a command from the master or the AOF.
fn is_insert_option(call: &Call<'_>, at: usize, name: &str, significant: usize) -> bool {
    if !call.caller.must_obey() {
        return call.args.is(at, name);
    }
    let prefix = call.args.opt(at).and_then(|word| word.get(..significant));
    prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(&name.as_bytes()[..significant]))
}

/// Parses argument `at` as an integer. Fails with `message` if it is missing or invalid.
fn integer(args: Args<'_>, at: usize, message: &'static str) -> Result<i64, CmdError> {
    args.opt(at).and_then(num::parse_i64).ok_or(CmdError::Fixed(message))
}

/// Parses argument `at` as a number other than NaN. Fails with `message` if it is missing or invalid.
fn double(args: Args<'_>, at: usize, message: &'static str) -> Result<f64, CmdError> {
    args.opt(at).and_then(float::parse_f64).ok_or(CmdError::Fixed(message))
}

/// Parses argument `at` as a number strictly between 0 and 1. Fails with `message` if it is missing or invalid.
fn probability(args: Args<'_>, at: usize, message: &'static str) -> Result<f64, CmdError> {
    let value = double(args, at, message)?;
    if value > 0.0 && value < 1.0 { Ok(value) } else { Err(CmdError::Fixed(message)) }
}

/// Returns the arity error of the current command, for a request that the arity in its specification allows.
fn wrong_arity(args: Args<'_>) -> CmdError {
    CmdError::Arity(String::from_utf8_lossy(args.get(0)).to_ascii_lowercase().into())
}

/// Returns the largest capacity of a new Bloom or Cuckoo filter. Older versions of RedisBloom have no limit, so none
/// applies to a command from the master or the AOF.
fn max_capacity(call: &Call<'_>) -> u64 {
    if call.caller.must_obey() { u64::MAX } else { 1 << 30 }
}

/// Stores `value` under the key at argument 1, and records the write. As in Redis, a replaced value loses its TTL.
fn store(ks: &mut Keyspace, value: impl ModuleValue, call: &mut Call<'_>) {
    ks.set(call.arg(1), NewValue::of(value), Expire::Clear, call);
    record_write(call);
}

/// Records a write to the key at argument 1.
fn record_write(call: &mut Call<'_>) {
    call.modified(call.arg(1), Event::NONE, 1);
}

/// Propagates only the first `len` arguments of the current command.
fn propagate_prefix(call: &mut Call<'_>, len: usize) {
    let args: Vec<&[u8]> = call.args.iter().take(len).collect();
    call.replicate_as(&args);
}

/// Appends a count. A loaded value may hold a count that is too large for a RESP integer.
fn reply_count(reply: &mut ReplyBuf, count: u64) {
    reply.int(i64::try_from(count).unwrap_or(i64::MAX));
}

/// Appends the names and values of an INFO reply, without the header of the map.
fn reply_fields(reply: &mut ReplyBuf, fields: &[(&str, u64)]) {
    for (name, value) in fields {
        reply.status(name);
        reply_count(reply, *value);
    }
}

/// Fails with `reason` unless `is_valid` is true.
fn require(is_valid: bool, reason: &'static str) -> Result<(), LoadError> {
    is_valid.ok_or_else(|| reason.into())
}

/// Fails if `version` is newer than the encoding version that `T` writes.
fn require_known_version<T: ModuleValue>(version: u16) -> Result<(), LoadError> {
    (version <= T::VERSION).ok_or_else(|| LoadError::unknown_version(version))
}
