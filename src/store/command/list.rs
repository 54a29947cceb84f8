//! List commands.
//!
//! The server manages blocked clients: a push only marks the key as modified, and a blocking pop that finds no list
//! only records the keys to wait for.
//!
//! Counterpart in C Redis: `t_list.c`.

mod edit;
mod multi_pop;
mod push_pop;
mod read;
mod transfer;
mod transfer_many;

use redstart_base::resp::ReplyBuf;

use super::spec::*;
use crate::call::{Call, Class, CmdError, Event, Garbage};
use crate::ds::element::Elem;
use crate::keyspace::event;
use crate::value::List;
use crate::value::list::{End, Removed};

#[rustfmt::skip]
pub const COMMANDS: &[DataCommand] = &[
    transfer::BLMOVE, transfer_many::BLMOVEM, multi_pop::BLMPOP, multi_pop::BLPOP, multi_pop::BRPOP,
    transfer::BRPOPLPUSH, read::LINDEX, edit::LINSERT, read::LLEN, transfer::LMOVE, transfer_many::LMOVEM,
    multi_pop::LMPOP, push_pop::LPOP, read::LPOS, push_pop::LPUSH, push_pop::LPUSHX, read::LRANGE, edit::LREM,
    edit::LSET, edit::LTRIM, push_pop::RPOP, transfer::RPOPLPUSH, push_pop::RPUSH, push_pop::RPUSHX,
];

const fn pushed(end: End) -> Event {
    Event::new(Class::LIST, if matches!(end, End::Left) { "lpush" } else { "rpush" })
}

const fn popped(end: End) -> Event {
    Event::new(Class::LIST, if matches!(end, End::Left) { "lpop" } else { "rpop" })
}

/// Returns the name of the command that pops from `end`.
fn pop_name(end: End) -> &'static [u8] {
    if end == End::Left { b"LPOP" } else { b"RPOP" }
}

/// Parses argument `i` as LEFT or RIGHT.
fn end_arg(call: &Call<'_>, i: usize) -> Result<End, CmdError> {
    if call.args.is(i, "LEFT") {
        Ok(End::Left)
    } else if call.args.is(i, "RIGHT") {
        Ok(End::Right)
    } else {
        Err(CmdError::Syntax)
    }
}

#[inline]
pub(super) fn write_element(reply: &mut ReplyBuf, elem: Elem<'_>) {
    match elem {
        Elem::Str(bytes) => reply.bulk(bytes),
        Elem::Int(value) => reply.bulk_int(value),
    }
}

/// Converts the inclusive range `start..=stop` to `(first index, count)`. Negative indices count from the end, and the
/// range is clamped to the list.
fn clip(start: i64, stop: i64, len: usize) -> (usize, usize) {
    let len = len as i64;
    let from_end = |i: i64| if i < 0 { i.saturating_add(len) } else { i };
    let start = from_end(start).max(0);
    let end = from_end(stop).min(len - 1);
    if start > end { (0, 0) } else { (start as usize, (end - start + 1) as usize) }
}

/// Pops `count` elements from one end of a list and writes them to the reply in that order. Returns true if the list is
/// then empty.
fn pop_into_reply(list: &mut List, end: End, count: usize, reply: &mut ReplyBuf) -> bool {
    for _ in 0..count {
        list.pop(end, |elem| write_element(reply, elem));
    }
    list.is_empty()
}

/// Records the removal of list elements: emits the keyspace event `change` and, if the list became empty, also `del`.
fn notify_removed(call: &mut Call<'_>, key: &[u8], change: Event, changes: usize, emptied: bool) {
    call.modified(key, change, changes as u64);
    if emptied {
        call.notify(key, event::DEL);
    }
}

/// The maximum number of removed quicklist nodes that are freed on the event loop. More nodes than this are freed on
/// the background thread.
const LAZYFREE_THRESHOLD: usize = 64;

/// Frees removed quicklist nodes: immediately if there are few, otherwise on the background thread.
fn discard(removed: Removed, call: &mut Call<'_>) {
    if removed.free_effort() > LAZYFREE_THRESHOLD {
        call.fx.garbage.push(Garbage { objects: 0, bytes: removed.memory(), what: Box::new(removed), timed: false });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_range_is_clamped_to_length() {
        assert_eq!(clip(0, -1, 3), (0, 3));
        assert_eq!(clip(-2, 10, 3), (1, 2));
        assert_eq!(clip(1, 0, 3), (0, 0));
        assert_eq!(clip(5, 9, 3), (0, 0));
        assert_eq!(clip(-100, -3, 3), (0, 1));
        assert_eq!(clip(-100, -4, 3), (0, 0));
        assert_eq!(clip(i64::MIN, i64::MAX, 3), (0, 3));
        assert_eq!(clip(i64::MAX, i64::MIN, 3), (0, 0));
        assert_eq!(clip(0, 0, 0), (0, 0));
    }
}
