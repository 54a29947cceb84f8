//! ARINSERT, ARRING, ARNEXT, ARSEEK and ARLASTITEMS: using an array as a log or a ring buffer.
//!
//! An array's cursor is the index before the one that is written next. An array has no cursor if that index is 0 because
//! nothing has been inserted, or because of ARSEEK.
//!
//! Counterpart in C Redis: `arinsertCommand`, `arringCommand`, `arnextCommand`, `arseekCommand`, `arlastitemsCommand`.

use super::{INVALID_INDEX, IndexRange, READ, UPDATE, parse_unsigned};
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::Keyspace;
use crate::value::array::{Array, ArrayRef, MAX_INDEX};

/// Returns the index that ARINSERT writes next, or `None` if the cursor is at the highest index.
pub(super) fn next_index(array: ArrayRef<'_>) -> Option<u64> {
    Some(after_cursor(array)).filter(|&next| next <= MAX_INDEX)
}

fn after_cursor(array: ArrayRef<'_>) -> u64 {
    array.cursor().map_or(0, |cursor| cursor + 1)
}

/// Returns the ranges that hold the `count` indexes up to `newest`, newest first. The indexes wrap around from 0 to the
/// array's last index. `count` must be at least 1 and at most the array's length.
fn latest_ranges(array: ArrayRef<'_>, newest: u64, count: u64) -> impl DoubleEndedIterator<Item = IndexRange> {
    let wrapped = count.saturating_sub(newest + 1);
    let older = (wrapped > 0).then(|| IndexRange::new(array.end() - 1, array.end() - wrapped));
    std::iter::once(IndexRange::new(newest, newest.saturating_sub(count - 1))).chain(older)
}

pub(super) const ARINSERT: DataCommand = Command::new(
    arinsert,
    Spec {
        name: "arinsert",
        arity: -3,
        complexity: "O(log N) for each value, in an array of N elements.",
        summary: "Sets elements at the cursor of an array and advances it. Creates the key if it does not exist.",
        syntax: "key value [value ...]",
        undo: Undo::Repeat,
        ..UPDATE
    },
);

fn arinsert(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, values) = (call.arg(1), call.args.from(2));
    let mut array = ks.write_or_create::<Array>(key, call)?;
    let start = after_cursor(array.as_ref());
    let end = start.checked_add(values.len() as u64).ok_or(CmdError::Fixed("ERR insert index overflow"))?;
    for (index, value) in (start..end).zip(values) {
        array.set(index, Elem::parse(value));
    }
    array.set_cursor(Some(end - 1));
    drop(array);
    call.reply.unsigned(end - 1);
    call.modified(key, Event::new(Class::ARRAY, "arinsert"), end - start);
    Ok(())
}

pub(super) const ARRING: DataCommand = Command::new(
    arring,
    Spec {
        name: "arring",
        arity: -4,
        flags: WRITE.or(DENYOOM),
        complexity: "O(log N) for each value, in an array of N elements; O(N) if the size of the ring changes.",
        summary: "Inserts elements into an array that is used as a ring buffer. Creates the key if it does not exist.",
        syntax: "key size:integer value [value ...]",
        undo: Undo::Repeat,
        ..UPDATE
    },
);

fn arring(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let size = match call.args.int(2).map_err(|_| CmdError::Fixed("ERR invalid size"))? {
        ..=0 => return Err(CmdError::Fixed("ERR size must be positive")),
        size => size as u64,
    };
    let mut array = ks.write_or_create::<Array>(key, call)?;
    if let Some(resized) = resized_ring(array.as_ref(), size) {
        *array = resized;
    }
    let mut next = after_cursor(array.as_ref());
    for value in call.args.from(3) {
        let index = if next < size { next } else { next % size };
        array.set(index, Elem::parse(value));
        next = index + 1;
    }
    array.set_cursor(Some(next - 1));
    drop(array);
    call.reply.unsigned(next - 1);
    call.modified(key, Event::new(Class::ARRAY, "arring"), call.args.len() as u64 - 3);
    Ok(())
}

/// Returns a new array if the ring shrinks, or if it grows after it has wrapped around. That array starts with the
/// latest elements that fit, oldest first. Elements that are older than a gap are dropped.
fn resized_ring(array: ArrayRef<'_>, size: u64) -> Option<Array> {
    let len = array.end();
    let has_wrapped = array.cursor().is_some_and(|cursor| cursor + 1 < len);
    if size == len || (size > len && !has_wrapped) {
        return None;
    }
    let newest = array.cursor().map_or(len - 1, |cursor| cursor % len);
    let latest = latest_ranges(array, newest, size.min(len)).flat_map(|range| array.range(range.low, range.high).rev());
    let expected = (0..=newest).rev().chain((0..len).rev());
    let kept = latest.zip(expected).take_while(|((index, _), expected)| index == expected).count() as u64;
    let mut resized = Array::default();
    if kept > 0 {
        let elements = latest_ranges(array, newest, kept).rev().flat_map(|range| array.range(range.low, range.high));
        for (index, (_, elem)) in (0..).zip(elements) {
            resized.set(index, elem);
        }
        resized.set_cursor(Some(kept - 1));
    }
    Some(resized)
}

pub(super) const ARNEXT: DataCommand = Command::new(
    arnext,
    Spec {
        name: "arnext",
        arity: 2,
        flags: READONLY.or(FAST),
        complexity: "O(1)",
        summary: "Returns the index of an array that ARINSERT writes next.",
        syntax: "key",
        ..READ
    },
);

fn arnext(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    match ks.read_typed::<Array>(call.arg(1), call)?.map_or(Some(0), next_index) {
        Some(next) => call.reply.unsigned(next),
        None => call.reply.null(),
    }
    Ok(())
}

pub(super) const ARSEEK: DataCommand = Command::new(
    arseek,
    Spec {
        name: "arseek",
        arity: 3,
        flags: WRITE.or(FAST),
        complexity: "O(1)",
        summary: "Sets the index of an array that ARINSERT and ARRING write next.",
        syntax: "key index",
        undo: Undo::Repeat,
        ..UPDATE
    },
);

fn arseek(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    // The argument may be one above `MAX_INDEX`, so that an AOF can restore every cursor.
    let (key, next) = (call.arg(1), parse_unsigned(call.arg(2)).ok_or(INVALID_INDEX)?);
    let Some(mut array) = ks.write_typed::<Array>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    array.set_cursor(next.checked_sub(1));
    drop(array);
    call.reply.int(1);
    call.modified(key, Event::new(Class::ARRAY, "arseek"), 1);
    Ok(())
}

pub(super) const ARLASTITEMS: DataCommand = Command::new(
    arlastitems,
    Spec {
        name: "arlastitems",
        arity: -3,
        complexity: "O(N) for N elements returned.",
        summary: "Returns the elements of an array that were inserted last.",
        syntax: "key count [REV]",
        ..READ
    },
);

fn arlastitems(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let count = call.args.int(2).map_err(|_| CmdError::Fixed("ERR invalid COUNT"))?;
    if count <= 0 {
        call.reply.array(0);
        return Ok(());
    }
    let is_newest_first = match call.args.len() {
        3 => false,
        4 if call.args.is(3, "REV") => true,
        4 => return Err(CmdError::Syntax),
        _ => return Err(CmdError::Arity("arlastitems".into())),
    };
    let Some(array) = ks.read_typed::<Array>(call.arg(1), call)? else {
        call.reply.array(0);
        return Ok(());
    };
    let count = array.count().min(count as usize);
    call.reply.array(count);
    let ranges = latest_ranges(array, array.cursor().unwrap_or_else(|| array.end() - 1), count as u64);
    let write = |range| IndexRange { is_reversed: is_newest_first, ..range }.write_positions(Some(array), call.reply);
    if is_newest_first {
        ranges.for_each(write);
    } else {
        ranges.rev().for_each(write);
    }
    Ok(())
}
