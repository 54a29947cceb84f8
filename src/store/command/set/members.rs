//! Commands on set members: SADD, SREM, SMOVE, SISMEMBER, SMISMEMBER, SCARD and SMEMBERS.
//!
//! Counterpart in C Redis: `saddCommand` and related functions.

use super::{ADDED, READ_KEY, REMOVED, SET_SPEC, reply_set};
use crate::call::{Call, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::set::Lookup;
use crate::value::{Set, SetRef};

const MEMBER_HISTORY: &[(&str, &str)] = &[("2.4.0", "Several members may be given at once.")];

pub(crate) const SADD: DataCommand = Command::new(
    sadd,
    Spec {
        name: "sadd",
        arity: -3,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        complexity: "O(N) for N given members.",
        summary: "Adds members to a set, creating the key if needed.",
        syntax: "key member [member ...]",
        history: MEMBER_HISTORY,
        undo: Undo::Repeat,
        ..SET_SPEC
    },
);

fn sadd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let limits = ks.settings.limits;
    let mut set = ks.write_or_create::<Set>(key, call)?;
    let added = set.insert_all(call.args.from(2), &limits);
    drop(set);
    if added > 0 {
        call.modified(key, ADDED, added as u64);
    }
    call.reply.len_of(added);
    Ok(())
}

pub(crate) const SREM: DataCommand = Command::new(
    srem,
    Spec {
        name: "srem",
        arity: -3,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        complexity: "O(N) for N given members.",
        summary: "Removes the given members from a set.",
        syntax: "key member [member ...]",
        history: MEMBER_HISTORY,
        undo: Undo::RemoveElements,
        ..SET_SPEC
    },
);

fn srem(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let mut removed = 0;
    let mut empty = false;
    let seed = ks.settings.limits.seed;
    if let Some(mut set) = ks.write_typed::<Set>(key, call)? {
        removed = set.remove_all(call.args.from(2), seed);
        empty = set.is_empty();
    }
    if removed > 0 {
        call.modified(key, REMOVED, removed as u64);
    }
    if empty {
        call.notify(key, event::DEL);
    }
    call.reply.len_of(removed);
    Ok(())
}

pub(crate) const SMOVE: DataCommand = Command::new(
    smove,
    Spec {
        name: "smove",
        arity: 4,
        flags: WRITE.or(FAST),
        keys: &[
            KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
            KeySpec::one(2, KeyFlags::RW.or(KeyFlags::INSERT)),
        ],
        complexity: "O(1)",
        summary: "Removes a member from the source set and adds it to the destination set.",
        syntax: "source destination member",
        undo: Undo::Repeat,
        ..SET_SPEC
    },
);

fn smove(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (source, target, member) = (call.arg(1), call.arg(2), call.arg(3));
    if !ks.exists_for_write::<Set>(source, call)? {
        call.reply.int(0);
        return Ok(());
    }
    ks.exists_for_write::<Set>(target, call)?;
    let mut set = ks.write_typed::<Set>(source, call)?.expect("the source key was just looked up");
    let is_member = if source == target { set.as_ref().contains(member) } else { set.remove(member) };
    call.reply.int(is_member as i64);
    if !is_member || source == target {
        return Ok(());
    }
    let empty = set.is_empty();
    drop(set);
    call.modified(source, REMOVED, 1);
    if empty {
        call.notify(source, event::DEL);
    }
    let limits = ks.settings.limits;
    let added = ks.write_or_create::<Set>(target, call)?.insert(member, &limits);
    if added {
        call.modified(target, ADDED, 1);
    }
    Ok(())
}

pub(crate) const SISMEMBER: DataCommand = Command::new(
    sismember,
    Spec {
        name: "sismember",
        arity: 3,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        complexity: "O(1)",
        summary: "Returns whether a set contains a member.",
        syntax: "key member",
        ..SET_SPEC
    },
);

fn sismember(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let set = ks.read_typed::<Set>(call.arg(1), call)?;
    call.reply.int(set.is_some_and(|set| set.contains(call.arg(2))) as i64);
    Ok(())
}

pub(crate) const SMISMEMBER: DataCommand = Command::new(
    smismember,
    Spec {
        name: "smismember",
        arity: -3,
        flags: READONLY.or(FAST),
        keys: READ_KEY,
        since: "6.2.0",
        complexity: "O(N) for N given members.",
        summary: "Returns, for each given member, whether a set contains it.",
        syntax: "key member [member ...]",
        ..SET_SPEC
    },
);

fn smismember(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (members, seed) = (call.args.from(2), ks.settings.limits.seed);
    let mut set = ks.read_typed::<Set>(call.arg(1), call)?.map(|set| Lookup::new(set, members.len(), seed));
    call.reply.array(members.len());
    members.for_each(|member| call.reply.int(set.as_mut().is_some_and(|set| set.contains(member)) as i64));
    Ok(())
}

pub(crate) const SCARD: DataCommand = Command::new(
    scard,
    Spec {
        name: "scard",
        arity: 2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        complexity: "O(1)",
        summary: "Returns how many members a set contains.",
        syntax: "key",
        ..SET_SPEC
    },
);

fn scard(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = ks.read_typed::<Set>(call.arg(1), call)?.map_or(0, SetRef::len);
    call.reply.len_of(len);
    Ok(())
}

pub(crate) const SMEMBERS: DataCommand = Command::new(
    smembers,
    Spec {
        name: "smembers",
        arity: 2,
        flags: READONLY,
        keys: READ_KEY,
        complexity: "O(N) for a set of N members.",
        summary: "Lists every member of the set at a key.",
        syntax: "key",
        tips: &["nondeterministic_output_order"],
        ..SET_SPEC
    },
);

fn smembers(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    match ks.read_typed::<Set>(call.arg(1), call)? {
        Some(set) => reply_set(call.reply, set),
        None => call.reply.set(0),
    }
    Ok(())
}
