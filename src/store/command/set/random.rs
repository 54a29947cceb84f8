//! SPOP and SRANDMEMBER: random members of a set.
//!
//! Invariants: SPOP is propagated deterministically, as one SREM per member, or as DEL if the count covers the whole
//! set.
//!
//! Counterpart in C Redis: `spopCommand`, `srandmemberCommand`.

use redstart_base::num;
use redstart_base::rng::Rng;

use super::{POPPED, READ_KEY, SET_SPEC, drop_set, reply_member, reply_set};
use crate::call::{Call, CmdError, CmdResult, RemovalMark};
use crate::command::repeats::reply_with_repeats;
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::{Keyspace, ValueGuard, event};
use crate::value::Set;

pub(crate) const SPOP: DataCommand = Command::new(
    spop,
    Spec {
        name: "spop",
        arity: -2,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        complexity: "O(N) for N popped members.",
        summary: "Removes and returns randomly chosen members of a set.",
        syntax: "key [count@3.2.0]",
        tips: &["nondeterministic_output"],
        history: &[("3.2.0", "New argument: `count`.")],
        undo: Undo::RecordedAs(&["SREM"]),
        ..SET_SPEC
    },
);

/// If SPOP removes at least this many members for each member that remains, it randomly picks the members to keep
/// instead of those to remove.
const SAMPLE_REMAINING_FACTOR: usize = 5;

fn spop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = match call.args.len() {
        2 => return spop_one(ks, call),
        3 => match num::parse_i64(call.arg(2)) {
            Some(count) if count >= 0 => count as usize,
            _ => return Err(CmdError::Fixed("ERR value is out of range, must be positive")),
        },
        _ => return Err(CmdError::Syntax),
    };
    let key = call.arg(1);
    let mut rng = Rng::new(ks.rng.next_u64());
    let limits = ks.settings.limits;
    let Some(mut set) = ks.write_typed::<Set>(key, call)?.filter(|_| count > 0) else {
        call.reply.set(0);
        return Ok(());
    };
    let len = set.len();
    if count >= len {
        reply_set(call.reply, set.as_ref());
        call.replicate_as(&[b"DEL", key]);
        // In an undo, a plain DEL would also remove the members that return.
        call.fx.mark_removal(RemovalMark::EmptiedSet);
        drop(set);
        ks.delete(key, call);
        call.modified(key, POPPED, len as u64);
        call.notify(key, event::DEL);
        return Ok(());
    }
    call.reply.set(count);
    let left = len - count;
    if left * SAMPLE_REMAINING_FACTOR > count {
        for _ in 0..count {
            pop_one(&mut set, &mut rng, key, call);
        }
        drop(set);
    } else {
        let mut remaining = Set::default();
        for _ in 0..left {
            set.pop(&mut rng, |member| remaining.insert_elem(member, &limits));
        }
        let popped = std::mem::replace(&mut *set, remaining);
        drop(set);
        popped.as_ref().iter().for_each(|member| reply_and_propagate_pop(member, key, call));
        drop_set(popped, call);
    }
    call.modified(key, POPPED, count as u64);
    Ok(())
}

fn spop_one(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let mut rng = Rng::new(ks.rng.next_u64());
    let Some(mut set) = ks.write_typed::<Set>(key, call)? else {
        call.reply.null();
        return Ok(());
    };
    pop_one(&mut set, &mut rng, key, call);
    let empty = set.is_empty();
    drop(set);
    call.modified(key, POPPED, 1);
    if empty {
        call.notify(key, event::DEL);
    }
    Ok(())
}

fn pop_one(set: &mut ValueGuard<'_, Set>, rng: &mut Rng, key: &[u8], call: &mut Call<'_>) {
    set.pop(rng, |member| reply_and_propagate_pop(member, key, call)).expect("a stored set is never empty");
}

/// Replies with a popped member and propagates its removal as SREM.
fn reply_and_propagate_pop(member: Elem<'_>, key: &[u8], call: &mut Call<'_>) {
    reply_member(call.reply, member);
    call.replicate_as(&[b"SREM", key, member.to_bytes(&mut Default::default())]);
}

pub(crate) const SRANDMEMBER: DataCommand = Command::new(
    srandmember,
    Spec {
        name: "srandmember",
        arity: -2,
        flags: READONLY,
        keys: READ_KEY,
        complexity: "O(N) for N returned members.",
        summary: "Returns randomly chosen members of a set without removing them.",
        syntax: "key [count@2.6.0]",
        tips: &["nondeterministic_output"],
        history: &[("2.6.0", "New argument: `count`.")],
        ..SET_SPEC
    },
);

fn srandmember(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = match call.args.len() {
        2 => None,
        3 => match call.args.int(2)? {
            i64::MIN => {
                return Err(CmdError::Fixed(
                    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
                ));
            }
            count => Some(count),
        },
        _ => return Err(CmdError::Syntax),
    };
    let mut rng = Rng::new(ks.rng.next_u64());
    let set = ks.read_typed::<Set>(call.arg(1), call)?;
    let reply = &mut *call.reply;
    match (set, count) {
        (None, None) => reply.null(),
        (None, Some(_)) => reply.array(0),
        (Some(set), None) => reply_member(reply, set.random(&mut rng).expect("a stored set is never empty")),
        (Some(set), Some(count)) if count < 0 => {
            let count = count.unsigned_abs() as usize;
            reply.array(count);
            reply_with_repeats(reply, count, &mut rng, |reply, rng| {
                reply_member(reply, set.random(rng).expect("a stored set is never empty"));
            })?;
        }
        (Some(set), Some(count)) => {
            let members = set.sample(count as usize, &mut rng);
            reply.array(members.len());
            members.into_iter().for_each(|member| reply_member(reply, member));
        }
    }
    Ok(())
}
