//! XDELEX and XACKDEL: deleting entries, with control over consumer group references to them.
//!
//! Both commands are propagated as XDEL and XACK, which every Redis release supports. `value/stream/refs` defines what
//! counts as a reference.
//!
//! Counterpart in C Redis: `xdelexCommand` and `xackdelCommand` in Redis 8.2.

use redstart_base::num;
use redstart_base::resp::Argv;

use super::{id_arg, stream_event};
use crate::call::effects::Replicate;
use crate::call::{Args, Call, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::Stream;
use crate::value::stream::{Deletion, DeletionSteps, RefPolicy, StreamId};

const DELETED: Event = stream_event("xdel");

const DELETE_SPEC: Spec = Spec {
    flags: WRITE.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
    acl: Categories::STREAM,
    group: Group::Stream,
    since: "8.2.0",
    complexity: "O(log N) per ID and consumer group.",
    ..Spec::BASE
};

pub(crate) const XDELEX: DataCommand = Command::new(
    |ks, call| delete(ks, call, None),
    Spec {
        name: "xdelex",
        arity: -5,
        summary: "Deletes stream entries, with a choice of how to handle consumer group references to them.",
        syntax: "key [<KEEPREF|DELREF|ACKED>] IDS numids id [id ...]",
        undo: Undo::RecordedAs(&["XACK", "XDEL"]),
        ..DELETE_SPEC
    },
);

pub(crate) const XACKDEL: DataCommand = Command::new(
    |ks, call| delete(ks, call, Some(call.arg(2))),
    Spec {
        name: "xackdel",
        arity: -6,
        summary: "Acknowledges pending entries in a consumer group and deletes them from the stream.",
        syntax: "key group [<KEEPREF|DELREF|ACKED>] IDS numids id [id ...]",
        undo: Undo::RecordedAs(&["XACK", "XDEL"]),
        ..DELETE_SPEC
    },
);

/// Parses argument `i` as KEEPREF, DELREF or ACKED.
pub(super) fn refs_option(args: Args<'_>, i: usize) -> Option<RefPolicy> {
    let words = [("KEEPREF", RefPolicy::Keep), ("DELREF", RefPolicy::Drop), ("ACKED", RefPolicy::Acked)];
    words.into_iter().find_map(|(word, refs)| args.is(i, word).then_some(refs))
}

/// Parses the options starting at argument `i`. As in Redis 8.8, they may be in any order and the last IDS wins.
/// Returns the IDs unparsed, because Redis checks them only if the stream and the group exist.
fn options<'a>(
    call: &Call<'a>,
    mut i: usize,
) -> Result<(RefPolicy, impl ExactSizeIterator<Item = &'a [u8]> + use<'a>), CmdError> {
    let (mut refs, mut ids) = (None, None);
    while i < call.args.len() {
        let remaining = call.args.len() - 1 - i;
        if let Some(word) = refs_option(call.args, i).filter(|_| refs.is_none()) {
            refs = Some(word);
            i += 1;
        } else if call.args.is(i, "IDS") && remaining > 0 {
            let count = num::parse_i64(call.arg(i + 1)).filter(|count| *count > 0);
            let count = count.ok_or(CmdError::Fixed("ERR Number of IDs must be a positive integer"))? as usize;
            if count >= remaining {
                return Err(CmdError::Fixed("ERR The `numids` parameter must match the number of arguments"));
            }
            ids = Some(call.args.from(i + 2).take(count));
            i += 2 + count;
        } else {
            return Err(CmdError::Syntax);
        }
    }
    Ok((refs.unwrap_or_default(), ids.ok_or(CmdError::Syntax)?))
}

/// Handles XDELEX or, if `group` is given, XACKDEL. The reply for each ID is -1 if it was not found, 1 if the entry was
/// deleted, and 2 if a consumer group still references the entry.
fn delete(ks: &mut Keyspace, call: &mut Call<'_>, group: Option<&[u8]>) -> CmdResult {
    let key = call.arg(1);
    let found = ks.write_typed::<Stream>(key, call)?;
    let (refs, ids) = options(call, if group.is_some() { 3 } else { 2 })?;
    let Some(mut stream) = found.filter(|stream| group.is_none_or(|group| stream.groups().contains_key(group))) else {
        call.reply.array(ids.len());
        ids.for_each(|_| call.reply.int(-1));
        return Ok(());
    };
    let ids: Vec<StreamId> = ids.map(|arg| id_arg(arg, 0)).collect::<Result<_, _>>()?;
    call.reply.array(ids.len());
    let mut steps = DeletionSteps::default();
    for id in ids {
        if let Some(group) = group {
            let pending = stream.groups_mut().get_mut(group).and_then(|group| group.acknowledge(id));
            if pending.is_none() {
                call.reply.int(-1);
                continue;
            }
            steps.acknowledge(group, id);
        }
        match stream.delete(id, refs, &mut steps) {
            Deletion::Done => call.reply.int(1),
            Deletion::Referenced => call.reply.int(2),
            // XACKDEL replies 1 (deleted) for a pending entry that was already gone from the stream. XDELEX replies -1.
            Deletion::Missing => call.reply.int(if group.is_some() { 1 } else { -1 }),
        }
    }
    drop(stream);
    call.fx.dirty += steps.acknowledged.values().map(Vec::len).sum::<usize>() as u64;
    if !steps.deleted.is_empty() {
        call.modified(key, DELETED, steps.deleted.len() as u64);
    }
    replicate_steps(key, &steps, call);
    Ok(())
}

/// Propagates `steps` as XACK and XDEL commands, which every Redis release supports.
pub(super) fn replicate_steps(key: &[u8], steps: &DeletionSteps, call: &mut Call<'_>) {
    call.fx.replicate = Replicate::Rewritten;
    if !call.needs_propagation() {
        return;
    }
    let mut replicate = |head: &[&[u8]], ids: &[StreamId]| {
        if !ids.is_empty() {
            let mut argv = Argv::new();
            head.iter().for_each(|word| argv.push(word));
            ids.iter().for_each(|id| argv.push(&id.to_formatted()));
            call.replicate_argv(argv);
        }
    };
    for (group, ids) in &steps.acknowledged {
        replicate(&[b"XACK", key, group], ids);
    }
    replicate(&[b"XDEL", key], &steps.deleted);
}
