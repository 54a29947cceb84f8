//! LMOVE, RPOPLPUSH, BLMOVE and BRPOPLPUSH.
//!
//! Each command atomically pops an element from one list and pushes it to another list, or to the same one. The
//! blocking commands wait for the source list.
//!
//! Counterpart in C Redis: `lmoveGenericCommand`, `blmoveGenericCommand`.

use redstart_base::millis::Millis;

use super::{end_arg, popped, pushed};
use crate::call::options::timeout_seconds;
use crate::call::{BlockOn, Call, CmdError, CmdResult, WaitFor};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::List;
use crate::value::list::End;

pub(super) const TRANSFER: Spec = Spec {
    flags: WRITE.or(DENYOOM),
    keys: &[
        KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
        KeySpec::one(2, KeyFlags::RW.or(KeyFlags::INSERT)),
    ],
    acl: Categories::LIST,
    group: Group::List,
    complexity: "O(1)",
    ..Spec::BASE
};

pub(super) const BLOCKING_TRANSFER: Spec = Spec { flags: WRITE.or(DENYOOM).or(BLOCKING), ..TRANSFER };

pub(crate) const LMOVE: DataCommand = Command::new(
    lmove,
    Spec {
        name: "lmove",
        arity: 5,
        since: "6.2.0",
        summary: "Moves an element from either end of one list to either end of another.",
        syntax: "source destination <LEFT|RIGHT> <LEFT|RIGHT>",
        undo: Undo::PopAndPush,
        ..TRANSFER
    },
);

fn lmove(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (from, to) = (end_arg(call, 3)?, end_arg(call, 4)?);
    if !transfer(ks, call, from, to)? {
        call.reply.null();
    }
    Ok(())
}

pub(crate) const RPOPLPUSH: DataCommand = Command::new(
    rpoplpush,
    Spec {
        name: "rpoplpush",
        arity: 3,
        since: "1.2.0",
        summary: "Moves the last element of a list to the head of another.",
        syntax: "source destination",
        deprecated: Some(("6.2.0", "`LMOVE`, using `RIGHT` and `LEFT`")),
        undo: Undo::PopAndPush,
        ..TRANSFER
    },
);

fn rpoplpush(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if !transfer(ks, call, End::Right, End::Left)? {
        call.reply.null();
    }
    Ok(())
}

pub(crate) const BLMOVE: DataCommand = Command::new(
    blmove,
    Spec {
        name: "blmove",
        arity: 6,
        since: "6.2.0",
        summary: "Moves an element from either end of one list to either end of another, blocking until an element is \
                  available.",
        syntax: "source destination <LEFT|RIGHT> <LEFT|RIGHT> timeout",
        undo: Undo::RecordedAs(&["LMOVE"]),
        ..BLOCKING_TRANSFER
    },
);

fn blmove(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (from, to) = (end_arg(call, 3)?, end_arg(call, 4)?);
    let deadline = timeout_seconds(call.arg(5), call.now)?;
    if transfer(ks, call, from, to)? {
        call.replicate_as(&[b"LMOVE", call.arg(1), call.arg(2), call.arg(3), call.arg(4)]);
    } else {
        wait(call, deadline);
    }
    Ok(())
}

pub(crate) const BRPOPLPUSH: DataCommand = Command::new(
    brpoplpush,
    Spec {
        name: "brpoplpush",
        arity: 4,
        since: "2.2.0",
        summary: "Moves the last element of a list to the head of another, blocking until an element is available.",
        syntax: "source destination timeout",
        history: &[("6.0.0", "The timeout may be fractional.")],
        deprecated: Some(("6.2.0", "`BLMOVE`, using `RIGHT` and `LEFT`")),
        undo: Undo::RecordedAs(&["RPOPLPUSH"]),
        ..BLOCKING_TRANSFER
    },
);

fn brpoplpush(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let deadline = timeout_seconds(call.arg(3), call.now)?;
    if transfer(ks, call, End::Right, End::Left)? {
        call.replicate_as(&[b"RPOPLPUSH", call.arg(1), call.arg(2)]);
    } else {
        wait(call, deadline);
    }
    Ok(())
}

fn wait(call: &mut Call<'_>, deadline: Option<Millis>) {
    let source = std::iter::once(call.arg(1));
    call.block_on(BlockOn::new(WaitFor::List, source, deadline).or_null());
}

/// Moves an element and replies with it. Returns false, without replying, if the source list does not exist.
fn transfer(ks: &mut Keyspace, call: &mut Call<'_>, from: End, to: End) -> Result<bool, CmdError> {
    let (source, destination) = (call.arg(1), call.arg(2));
    if !ks.exists_for_write::<List>(source, call)? {
        return Ok(false);
    }
    let same = source == destination;
    if !same {
        // Check the destination's type before popping, so that a WRONGTYPE error does not lose the element.
        ks.exists_for_write::<List>(destination, call)?;
    }
    let limits = ks.settings.limits;
    let mut list = ks.write_typed::<List>(source, call)?.expect("the source key was just looked up");
    let element = list.pop(from, |elem| elem.to_vec()).expect("a stored list is never empty");
    if same {
        list.push(to, &element, &limits);
    }
    let emptied = list.is_empty();
    drop(list);
    if !same {
        ks.write_or_create::<List>(destination, call)?.push(to, &element, &limits);
    }
    call.reply.bulk(&element);
    call.modified(destination, pushed(to), 1);
    call.modified(source, popped(from), 0);
    if emptied {
        call.notify(source, event::DEL);
    }
    Ok(true)
}
