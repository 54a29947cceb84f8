//! ARSET, ARMSET, ARDEL and ARDELRANGE: setting and deleting elements by index.
//!
//! Counterpart in C Redis: `arsetCommand`, `armsetCommand`, `ardelCommand`, `ardelrangeCommand`.

use super::{IndexRange, READ, UPDATE, check_indexes, parse_index};
use crate::call::{Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::ds::element::Elem;
use crate::keyspace::{Keyspace, event};
use crate::value::Array;

const DELETE: Spec = Spec { flags: WRITE, keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))], ..READ };

pub(super) const ARSET: DataCommand = Command::new(
    arset,
    Spec {
        name: "arset",
        arity: -4,
        complexity: "O(log N) for each value, in an array of N elements.",
        summary: "Sets elements at consecutive indexes of an array. Creates the key if it does not exist.",
        syntax: "key index value [value ...]",
        undo: Undo::Repeat,
        ..UPDATE
    },
);

fn arset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, start, values) = (call.arg(1), parse_index(call.arg(2))?, call.args.from(3));
    let end = start.checked_add(values.len() as u64).ok_or(CmdError::Fixed("ERR array index overflow"))?;
    let mut array = ks.write_or_create::<Array>(key, call)?;
    let added = (start..end).zip(values).map(|(index, value)| usize::from(array.set(index, Elem::parse(value)))).sum();
    drop(array);
    call.reply.len_of(added);
    call.modified(key, Event::new(Class::ARRAY, "arset"), end - start);
    Ok(())
}

pub(super) const ARMSET: DataCommand = Command::new(
    armset,
    Spec {
        name: "armset",
        arity: -4,
        complexity: "O(log N) for each value, in an array of N elements.",
        summary: "Sets elements at several indexes of an array. Creates the key if it does not exist.",
        syntax: "key index value [index value ...]",
        undo: Undo::Repeat,
        ..UPDATE
    },
);

fn armset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, args) = (call.arg(1), call.args);
    if !args.len().is_multiple_of(2) {
        return Err(CmdError::Arity("armset".into()));
    }
    check_indexes(args.from(2).step_by(2))?;
    let mut array = ks.write_or_create::<Array>(key, call)?;
    let mut added = 0;
    for i in (2..args.len()).step_by(2) {
        added += usize::from(array.set(parse_index(args.get(i))?, Elem::parse(args.get(i + 1))));
    }
    drop(array);
    call.reply.len_of(added);
    call.modified(key, Event::new(Class::ARRAY, "armset"), args.len() as u64 / 2 - 1);
    Ok(())
}

pub(super) const ARDEL: DataCommand = Command::new(
    |ks, call| delete(ks, call, 1, "ardel"),
    Spec {
        name: "ardel",
        arity: -3,
        flags: WRITE.or(FAST),
        complexity: "O(log N) for each index, in an array of N elements.",
        summary: "Deletes the elements at several indexes of an array. Deletes the key if no elements remain.",
        syntax: "key index [index ...]",
        undo: Undo::RemoveElements,
        ..DELETE
    },
);

pub(super) const ARDELRANGE: DataCommand = Command::new(
    |ks, call| delete(ks, call, 2, "ardelrange"),
    Spec {
        name: "ardelrange",
        arity: -4,
        complexity: "O(N) for N elements deleted.",
        summary: "Deletes the elements in ranges of an array. Deletes the key if no elements remain.",
        syntax: "key start end [start end ...]",
        undo: Undo::Repeat,
        ..DELETE
    },
);

/// Deletes ranges, each of which is given by `step` arguments: one index, or both ends.
fn delete(ks: &mut Keyspace, call: &mut Call<'_>, step: usize, name: &'static str) -> CmdResult {
    let (key, args) = (call.arg(1), call.args);
    if !args.len().is_multiple_of(step) {
        return Err(CmdError::Arity(name.into()));
    }
    check_indexes(args.from(2))?;
    let Some(mut array) = ks.write_typed::<Array>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    let mut deleted = 0;
    for i in (2..args.len()).step_by(step) {
        let range = IndexRange::new(parse_index(args.get(i))?, parse_index(args.get(i + step - 1))?);
        deleted += array.remove_range(range.low, range.high);
    }
    let is_empty = array.is_empty();
    drop(array);
    call.reply.len_of(deleted);
    if deleted > 0 {
        call.modified(key, Event::new(Class::ARRAY, name), deleted as u64);
    }
    if is_empty {
        call.notify(key, event::DEL);
    }
    Ok(())
}
