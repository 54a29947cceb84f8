//! XNACK: releasing pending entries so that they can be claimed immediately.
//!
//! Invariants: a released entry belongs to the consumer with the empty name and has delivery time 0. XCLAIM and
//! XAUTOCLAIM of every Redis release can therefore claim it, and the change is propagated as XCLAIM.
//!
//! Counterpart in C Redis: `xnackCommand` in Redis 8.8, where a released entry has no owner.

use redstart_base::num;

use super::{id_arg, lookup_with_stats, no_group_of_key, replicate_pending};
use crate::call::effects::Replicate;
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::stream::{DELIVERIES_MAX, Group as ConsumerGroup, Log, Pending, StreamId};

pub(crate) const XNACK: DataCommand = Command::new(
    xnack,
    Spec {
        name: "xnack",
        arity: -7,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        acl: Categories::STREAM,
        group: Group::Stream,
        since: "8.8.0",
        complexity: "O(log N) per ID.",
        summary: "Releases pending entries so that other consumers can claim them immediately.",
        syntax: "key group <SILENT|FAIL|FATAL>:mode IDS numids:integer id [id ...] [RETRYCOUNT count] [FORCE]",
        undo: Undo::RecordedAs(&["XCLAIM"]),
        ..Spec::BASE
    },
);

/// How XNACK updates an entry's delivery count.
#[derive(Clone, Copy)]
enum DeliveryCountUpdate {
    /// `XNACK SILENT`: decrement the delivery count, which undoes the last delivery.
    Decrement,
    /// `XNACK FAIL`: leave the delivery count unchanged.
    Keep,
    /// Set the delivery count to the RETRYCOUNT value or, with FATAL, to the maximum, which marks the entry as
    /// unprocessable.
    Set(u64),
}

impl DeliveryCountUpdate {
    fn apply(self, before: u64) -> u64 {
        match self {
            DeliveryCountUpdate::Decrement => before.saturating_sub(1),
            DeliveryCountUpdate::Keep => before,
            DeliveryCountUpdate::Set(count) => count,
        }
    }
}

struct Release {
    ids: Vec<StreamId>,
    deliveries: DeliveryCountUpdate,
    /// The FORCE option of XNACK: also accept stream entries that are not pending in the group.
    force: bool,
}

impl Release {
    fn parse(call: &Call<'_>) -> Result<Release, CmdError> {
        let args = call.args;
        let mode = match args.get(3).to_ascii_uppercase().as_slice() {
            b"SILENT" => DeliveryCountUpdate::Decrement,
            b"FAIL" => DeliveryCountUpdate::Keep,
            b"FATAL" => DeliveryCountUpdate::Set(DELIVERIES_MAX),
            _ => return Err(CmdError::Fixed("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let mut release = Release { ids: Vec::new(), deliveries: mode, force: false };
        let (mut i, mut ids) = (4, None);
        while i < args.len() {
            let more = args.len() - 1 - i;
            if args.is(i, "IDS") && more > 0 {
                let count = num::parse_i64(args.get(i + 1)).filter(|count| *count > 0);
                let count = count.ok_or(CmdError::Fixed("ERR numids must be a positive integer"))?;
                if count > more as i64 - 1 {
                    return Err(CmdError::Fixed("ERR number of IDs doesn't match numids"));
                }
                ids = Some(args.from(i + 2).take(count as usize));
                i += 1 + count as usize;
            } else if args.is(i, "RETRYCOUNT") && more > 0 {
                i += 1;
                let count = u64::try_from(args.int(i)?);
                let count = count.map_err(|_| CmdError::Fixed("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                release.deliveries = DeliveryCountUpdate::Set(count);
            } else if args.is(i, "FORCE") {
                release.force = true;
            } else {
                let option = args.get(i);
                return Err(CmdError::text([b"ERR Unrecognized XNACK option '", option, b"'"].concat()));
            }
            i += 1;
        }
        let ids = ids.ok_or(CmdError::Fixed("ERR syntax error, expected IDS keyword"))?;
        release.ids = ids.map(|arg| id_arg(arg, 0)).collect::<Result<_, _>>()?;
        Ok(release)
    }

    /// Releases one pending entry, so that any consumer can claim it immediately. Returns false if the entry is not
    /// pending.
    fn apply(&self, id: StreamId, log: &Log, group: &mut ConsumerGroup, call: &mut Call<'_>) -> bool {
        let (key, name, id_bytes) = (call.arg(1), call.arg(2), id.to_formatted());
        let exists = log.contains(id);
        let deliveries = match group.pending().get(&id).copied() {
            Some(before) if !exists && !call.caller.must_obey() => {
                // The entry is gone from the stream, so on a replica the XCLAIM drops it from the pending entries. Do
                // the same here, unless the XNACK comes from Redis, which keeps the entry pending.
                replicate_pending(call, key, name, group, &id_bytes, before);
                return group.acknowledge(id).is_some();
            }
            Some(before) => self.deliveries.apply(before.delivery_count),
            None if self.force && exists => self.deliveries.apply(0),
            None => return false,
        };
        let unnamed = group.find(b"").or_else(|| group.add_consumer(b"", call.now.0));
        let consumer = unnamed.expect("the unnamed consumer exists or was just created");
        let pending = Pending { delivery_time: 0, delivery_count: deliveries, consumer };
        group.set_pending(id, pending);
        replicate_pending(call, key, name, group, &id_bytes, pending);
        true
    }
}

fn xnack(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, name) = (call.arg(1), call.arg(2));
    let mut stream = lookup_with_stats(ks, key, call)?;
    let found = stream.as_mut().map(|stream| stream.split());
    let Some((log, group)) = found.and_then(|(log, groups)| Some((log, groups.get_mut(name)?))) else {
        return Err(no_group_of_key(key, name));
    };
    let release = Release::parse(call)?;
    call.fx.replicate = Replicate::Rewritten;
    let released = release.ids.iter().filter(|id| release.apply(**id, log, group, call)).count();
    if released > 0 {
        call.fx.dirty += released as u64;
        // Wake the clients blocked in XREADGROUP with CLAIM, which can now claim the released entries.
        call.fx.touch(call.caller.db, key);
    }
    call.reply.len_of(released);
    Ok(())
}
