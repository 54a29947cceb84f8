//! LSET, LINSERT, LREM and LTRIM: modifying elements anywhere in a list.
//!
//! Counterpart in C Redis: `lsetCommand`, `linsertCommand`, `lremCommand`, `ltrimCommand`.

use super::{clip, discard, notify_removed};
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::List;
use crate::value::list::End;

const LSET_EVENT: Event = Event::new(Class::LIST, "lset");
const LINSERT_EVENT: Event = Event::new(Class::LIST, "linsert");
const LREM_EVENT: Event = Event::new(Class::LIST, "lrem");
const LTRIM_EVENT: Event = Event::new(Class::LIST, "ltrim");

const EDIT: Spec = Spec { arity: 4, flags: WRITE, acl: Categories::LIST, group: Group::List, ..Spec::BASE };

pub(crate) const LSET: DataCommand = Command::new(
    lset,
    Spec {
        name: "lset",
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        complexity: "O(N) for N elements between the index and the nearer end of the list; O(1) for the first \
                     and last elements.",
        summary: "Replaces the element at a given index of a list.",
        syntax: "key index element",
        undo: Undo::Repeat,
        ..EDIT
    },
);

fn lset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let limits = ks.settings.limits;
    let Some(mut list) = ks.write_typed::<List>(key, call)? else {
        return Err(CmdError::NoSuchKey);
    };
    let index = call.args.int(2)?;
    let (index, count) = clip(index, index, list.len());
    if count == 0 {
        return Err(CmdError::IndexOutOfRange);
    }
    list.replace(index, call.arg(3), &limits);
    drop(list);
    call.reply.ok();
    call.modified(key, LSET_EVENT, 1);
    Ok(())
}

pub(crate) const LINSERT: DataCommand = Command::new(
    linsert,
    Spec {
        name: "linsert",
        arity: 5,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        since: "2.2.0",
        complexity: "O(N) for N elements before the pivot.",
        summary: "Inserts an element into a list next to the first occurrence of a pivot element.",
        syntax: "key <BEFORE|AFTER> pivot element",
        undo: Undo::Repeat,
        ..EDIT
    },
);

fn linsert(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let offset = match () {
        () if call.args.is(2, "AFTER") => 1,
        () if call.args.is(2, "BEFORE") => 0,
        () => return Err(CmdError::Syntax),
    };
    let key = call.arg(1);
    let limits = ks.settings.limits;
    let Some(mut list) = ks.write_typed::<List>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    let Some(pivot) = list.as_ref().index_of(call.arg(3)) else {
        call.reply.int(-1);
        return Ok(());
    };
    list.insert(pivot + offset, call.arg(4), &limits);
    call.reply.len_of(list.len());
    drop(list);
    call.modified(key, LINSERT_EVENT, 1);
    Ok(())
}

pub(crate) const LREM: DataCommand = Command::new(
    lrem,
    Spec {
        name: "lrem",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        complexity: "O(N+M) for a list of N elements of which M are removed.",
        summary: "Removes occurrences of a given element from a list.",
        syntax: "key count element",
        undo: Undo::RemoveElements,
        ..EDIT
    },
);

fn lrem(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = call.args.int(2)?;
    let key = call.arg(1);
    let Some(mut list) = ks.write_typed::<List>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    let max = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let removed = list.remove_matching(call.arg(3), max, if count < 0 { End::Right } else { End::Left });
    let emptied = list.is_empty();
    drop(list);
    if removed > 0 {
        notify_removed(call, key, LREM_EVENT, removed, emptied);
    }
    call.reply.len_of(removed);
    Ok(())
}

pub(crate) const LTRIM: DataCommand = Command::new(
    ltrim,
    Spec {
        name: "ltrim",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        complexity: "O(N) for N elements that are removed.",
        summary: "Trims a list to a range of indices, removing all other elements.",
        syntax: "key start stop",
        undo: Undo::TrimList,
        ..EDIT
    },
);

fn ltrim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (start, stop) = (call.args.int(2)?, call.args.int(3)?);
    let key = call.arg(1);
    let Some(mut list) = ks.write_typed::<List>(key, call)? else {
        call.reply.ok();
        return Ok(());
    };
    let len = list.len();
    let (start, kept) = clip(start, stop, len);
    let back = list.remove(start + kept, len);
    let front = list.remove(0, start);
    let emptied = list.is_empty();
    drop(list);
    discard(back, call);
    discard(front, call);
    notify_removed(call, key, LTRIM_EVENT, len - kept, emptied);
    call.reply.ok();
    Ok(())
}
