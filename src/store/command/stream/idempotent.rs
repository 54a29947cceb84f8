//! Idempotent producers: XCFGSET, XIDMPRECORD, and the options IDMP and IDMPAUTO of XADD.
//!
//! Invariants: only the master decides whether an entry is a duplicate, because each server expires its records by its
//! own clock. XADD is therefore propagated without the option, and followed by XIDMPRECORD.
//!
//! Counterpart in C Redis: `xcfgsetCommand`, `xidmprecordCommand`, `createIdempotencyHash`.

use std::borrow::Cow;

use redstart_base::millis::Millis;
use twox_hash::XxHash3_128;

use super::{id_arg, reply_id};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::Stream;
use crate::value::stream::{IdmpLimits, StreamId};

const BASE_SPEC: Spec = Spec {
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
    acl: Categories::STREAM,
    group: Group::Stream,
    complexity: "O(1)",
    ..Spec::BASE
};

pub(crate) const XCFGSET: DataCommand = Command::new(
    xcfgset,
    Spec {
        name: "xcfgset",
        arity: -2,
        flags: WRITE.or(FAST),
        since: "8.6.0",
        summary: "Sets for how long, and how many, idempotent IDs a stream remembers for each producer.",
        syntax: "key [IDMP-DURATION idmp-duration:integer] [IDMP-MAXSIZE idmp-maxsize:integer]",
        undo: Undo::Repeat,
        ..BASE_SPEC
    },
);

pub(crate) const XIDMPRECORD: DataCommand = Command::new(
    xidmprecord,
    Spec {
        name: "xidmprecord",
        arity: 5,
        flags: WRITE.or(DENYOOM).or(FAST),
        since: "8.6.2",
        summary: "Records a producer's idempotent ID for an existing stream entry. Used by replication and the AOF.",
        syntax: "key pid iid stream-id",
        undo: Undo::Create,
        ..BASE_SPEC
    },
);

/// Each new record pays for this many steps of expiry, so that expiry keeps up with any rate of writes.
const EXPIRE_STEPS: usize = 4;

/// A producer's name and the idempotent ID (iid) of one of its entries.
pub(super) struct IdempotentId<'a> {
    producer: &'a [u8],
    iid: Cow<'a, [u8]>,
}

impl<'a> IdempotentId<'a> {
    /// Validates `IDMP pid iid` or `IDMPAUTO pid` at index `at`. Returns the number of its arguments, or `None` if
    /// neither option is there.
    pub(super) fn option_len(args: Args<'_>, at: usize) -> Result<Option<usize>, CmdError> {
        let is_empty = |offset| args.get(at + offset).is_empty();
        let error = match args.len() - at {
            3.. if args.is(at, "IDMP") && is_empty(1) => "ERR syntax error, IDMP requires a non-empty producer ID",
            3.. if args.is(at, "IDMP") && is_empty(2) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            3.. if args.is(at, "IDMP") => return Ok(Some(3)),
            2.. if args.is(at, "IDMPAUTO") && is_empty(1) => {
                "ERR syntax error, IDMPAUTO requires a non-empty producer ID"
            }
            2.. if args.is(at, "IDMPAUTO") => return Ok(Some(2)),
            _ => return Ok(None),
        };
        Err(CmdError::Fixed(error))
    }

    /// Reads the validated option at index `at` of an XADD whose fields start at index `fields_at`.
    pub(super) fn of_xadd(args: Args<'a>, at: usize, fields_at: usize) -> IdempotentId<'a> {
        let iid = match args.is(at, "IDMP") {
            true => Cow::Borrowed(args.get(at + 2)),
            false => Cow::Owned(content_hash(args.from(fields_at)).to_vec()),
        };
        IdempotentId { producer: args.get(at + 1), iid }
    }

    fn find(&self, stream: &Stream) -> Option<StreamId> {
        stream.producers()?.find(self.producer, &self.iid)
    }

    /// Replies to XADD with the ID of the original entry if this one is a duplicate. Returns false if it is new.
    pub(super) fn reply_if_duplicate(&self, stream: &mut Stream, defaults: IdmpLimits, call: &mut Call<'_>) -> bool {
        let Some(id) = self.find(stream) else { return false };
        count_duplicate(stream, defaults);
        reply_id(call.reply, id);
        // The reply acknowledges the original write, which may not have reached the disk or the replicas yet. With a
        // propagated command, WAIT and `appendfsync always` cover that write.
        if stream.log().contains(id) {
            self.replicate(id, call);
        }
        true
    }

    /// Records that the entry `id` has this idempotent ID. The caller must then call `Keyspace::track_producers`.
    pub(super) fn record(&self, stream: &mut Stream, id: StreamId, defaults: IdmpLimits, now: Millis) {
        let producers = stream.producers_or_create(defaults);
        producers.expire(now, EXPIRE_STEPS);
        producers.insert(self.producer, &self.iid, id);
    }

    pub(super) fn replicate(&self, id: StreamId, call: &mut Call<'_>) {
        call.replicate_as(&[b"XIDMPRECORD", call.arg(1), self.producer, &self.iid, id.format(&mut [0; 41])]);
    }
}

pub(super) fn count_duplicate(stream: &mut Stream, defaults: IdmpLimits) {
    let producers = stream.producers_or_create(defaults);
    producers.duplicates = producers.duplicates.wrapping_add(1);
}

/// Returns the iid that IDMPAUTO derives from an entry's fields and values. It does not depend on the order of the
/// pairs. It equals the iid in Redis, so that a retry after a failover between Redis and Redstart is still recognized.
fn content_hash<'a>(mut item: impl Iterator<Item = &'a [u8]>) -> [u8; 16] {
    let (mut sums, mut xors, mut pair) = ([0u64; 2], [0u64; 2], Vec::new());
    while let (Some(field), Some(value)) = (item.next(), item.next()) {
        pair.clear();
        [field, &(field.len() as u64).to_le_bytes(), value].iter().for_each(|part| pair.extend_from_slice(part));
        let hash = XxHash3_128::oneshot(&pair);
        for (i, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[i] = sums[i].wrapping_add(half);
            xors[i] ^= half;
        }
    }
    let (low, high) = (sums[0] ^ xors[1].rotate_left(1), sums[1] ^ xors[0].rotate_left(1));
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

fn xcfgset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, defaults) = (call.arg(1), ks.settings.limits.stream_idmp);
    let mut stream = ks.write_typed::<Stream>(key, call)?.ok_or(CmdError::NoSuchKey)?;
    let current = stream.producers().map_or(defaults, |producers| producers.limits());
    let limits = parse_limits(call.args, current)?;
    if limits != current {
        stream.producers_or_create(defaults).set_limits(limits, defaults);
        drop(stream);
        ks.track_producers(call.db(), key);
        call.fx.dirty += 1;
    }
    call.reply.ok();
    Ok(())
}

/// Returns `current` with the changes that the options of XCFGSET make.
fn parse_limits(args: Args<'_>, current: IdmpLimits) -> Result<IdmpLimits, CmdError> {
    if args.len() == 2 {
        return Err(CmdError::Fixed("ERR At least one parameter must be specified"));
    }
    let (mut duration_secs, mut max_size) = (None, None);
    for at in (2..args.len()).step_by(2) {
        let (name, option, max, unit) = match at + 1 < args.len() {
            true if args.is(at, "IDMP-DURATION") => {
                ("IDMP-DURATION", &mut duration_secs, IdmpLimits::MAX.duration_secs, "seconds")
            }
            true if args.is(at, "IDMP-MAXSIZE") => ("IDMP-MAXSIZE", &mut max_size, IdmpLimits::MAX.max_size, "entries"),
            _ => return Err(CmdError::Syntax),
        };
        if option.is_some() {
            return Err(CmdError::text(format!("ERR {name} specified multiple times")));
        }
        *option = u64::try_from(args.int(at + 1)?).ok().filter(|value| (1..=max).contains(value));
        if option.is_none() {
            return Err(CmdError::text(format!("ERR {name} must be between 1 and {max} {unit}")));
        }
    }
    Ok(IdmpLimits {
        duration_secs: duration_secs.unwrap_or(current.duration_secs),
        max_size: max_size.unwrap_or(current.max_size),
    })
}

fn xidmprecord(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, defaults, id) = (call.arg(1), ks.settings.limits.stream_idmp, id_arg(call.arg(4), 0)?);
    let idempotent = IdempotentId { producer: call.arg(2), iid: Cow::Borrowed(call.arg(3)) };
    if idempotent.producer.is_empty() {
        return Err(CmdError::Fixed("ERR producer ID must be non-empty"));
    }
    if idempotent.iid.is_empty() {
        return Err(CmdError::Fixed("ERR idempotent ID must be non-empty"));
    }
    let mut stream = ks.write_typed::<Stream>(key, call)?.ok_or(CmdError::NoSuchKey)?;
    let known = idempotent.find(&stream);
    // A rewritten AOF also has the records of deleted entries. A master may reuse an iid that has not expired here yet.
    if !call.caller.must_obey() {
        if !stream.log().contains(id) {
            return Err(CmdError::Fixed("ERR No such message in stream"));
        }
        if known.is_some_and(|known| known != id) {
            return Err(CmdError::Fixed("ERR IID already exists for this producer with a different stream ID"));
        }
    }
    if known != Some(id) {
        idempotent.record(&mut stream, id, defaults, call.now);
        drop(stream);
        ks.track_producers(call.db(), key);
        call.fx.dirty += 1;
    }
    call.reply.ok();
    Ok(())
}
