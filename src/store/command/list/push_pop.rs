//! Pushing and popping: LPUSH, RPUSH, LPUSHX, RPUSHX, LPOP and RPOP.
//!
//! Counterpart in C Redis: `pushGenericCommand`, `popGenericCommand`.

use redstart_base::num;

use super::{notify_removed, pop_into_reply, popped, pushed};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::List;
use crate::value::list::End;

const PUSH_SPEC: Spec = Spec {
    arity: -3,
    flags: WRITE.or(DENYOOM).or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
    acl: Categories::LIST,
    group: Group::List,
    complexity: "O(1) per element regardless of the list's length, so O(N) for N elements.",
    syntax: "key element [element ...]",
    history: &[("2.4.0", "Several elements may be given at once.")],
    ..Spec::BASE
};

pub(crate) const LPUSH: DataCommand = Command::new(
    |ks, call| push(ks, call, End::Left),
    Spec {
        name: "lpush",
        summary: "Adds elements to the head of a list, creating the key if needed.",
        undo: Undo::Repeat,
        ..PUSH_SPEC
    },
);

pub(crate) const RPUSH: DataCommand = Command::new(
    |ks, call| push(ks, call, End::Right),
    Spec {
        name: "rpush",
        summary: "Adds elements to the tail of a list, creating the key if needed.",
        undo: Undo::Repeat,
        ..PUSH_SPEC
    },
);

fn push(ks: &mut Keyspace, call: &mut Call<'_>, end: End) -> CmdResult {
    let key = call.arg(1);
    let limits = ks.settings.limits;
    let mut list = ks.write_or_create::<List>(key, call)?;
    let inner = &mut *list;
    inner.push_all(end, call.args.from(2), &limits);
    call.reply.len_of(inner.len());
    call.modified(key, pushed(end), call.args.len() as u64 - 2);
    Ok(())
}

const PUSHX_SPEC: Spec =
    Spec { since: "2.2.0", history: &[("4.0.0", "Several elements may be given at once.")], ..PUSH_SPEC };

pub(crate) const LPUSHX: DataCommand = Command::new(
    |ks, call| push_if_exists(ks, call, End::Left),
    Spec {
        name: "lpushx",
        summary: "Pushes elements onto the head of an existing list. Does nothing if the key is missing.",
        undo: Undo::Repeat,
        ..PUSHX_SPEC
    },
);

pub(crate) const RPUSHX: DataCommand = Command::new(
    |ks, call| push_if_exists(ks, call, End::Right),
    Spec {
        name: "rpushx",
        summary: "Pushes elements onto the tail of an existing list. Does nothing if the key is missing.",
        undo: Undo::Repeat,
        ..PUSHX_SPEC
    },
);

fn push_if_exists(ks: &mut Keyspace, call: &mut Call<'_>, end: End) -> CmdResult {
    let key = call.arg(1);
    let limits = ks.settings.limits;
    let Some(mut list) = ks.write_typed::<List>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    list.push_all(end, call.args.from(2), &limits);
    call.reply.len_of(list.len());
    call.modified(key, pushed(end), call.args.len() as u64 - 2);
    Ok(())
}

const POP_SPEC: Spec = Spec {
    arity: -2,
    flags: WRITE.or(FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
    acl: Categories::LIST,
    group: Group::List,
    complexity: "O(N) for N popped elements.",
    syntax: "key [count@6.2.0]",
    history: &[("6.2.0", "New argument: `count`.")],
    ..Spec::BASE
};

pub(crate) const LPOP: DataCommand = Command::new(
    |ks, call| pop(ks, call, End::Left),
    Spec {
        name: "lpop",
        summary: "Removes and returns elements from the head of a list.",
        undo: Undo::Pop { from_left: true },
        ..POP_SPEC
    },
);

pub(crate) const RPOP: DataCommand = Command::new(
    |ks, call| pop(ks, call, End::Right),
    Spec {
        name: "rpop",
        summary: "Removes and returns elements from the tail of a list.",
        undo: Undo::Pop { from_left: false },
        ..POP_SPEC
    },
);

fn pop(ks: &mut Keyspace, call: &mut Call<'_>, end: End) -> CmdResult {
    let count = match call.args.len() {
        2 => None,
        3 => match num::parse_i64(call.arg(2)) {
            Some(n) if n >= 0 => Some(n as usize),
            _ => return Err(CmdError::Fixed("ERR value is out of range, must be positive")),
        },
        _ => return Err(CmdError::Arity(if end == End::Left { "lpop" } else { "rpop" }.into())),
    };
    let key = call.arg(1);
    let Some(mut list) = ks.write_typed::<List>(key, call)? else {
        match count {
            None => call.reply.null(),
            Some(_) => call.reply.null_array(),
        }
        return Ok(());
    };
    let wanted = match count {
        None => 1,
        Some(count) => {
            let wanted = count.min(list.len());
            call.reply.array(wanted);
            wanted
        }
    };
    if wanted > 0 {
        let emptied = pop_into_reply(&mut list, end, wanted, call.reply);
        drop(list);
        notify_removed(call, key, popped(end), wanted, emptied);
    }
    Ok(())
}
