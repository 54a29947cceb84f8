//! The array commands: JSON.ARRAPPEND, JSON.ARRINSERT, JSON.ARRPOP, JSON.ARRTRIM and JSON.ARRINDEX.
//!
//! Invariants: a negative index counts from the end. Only JSON.ARRINSERT rejects an index that is out of range; the other
//! commands use the nearest element.

use redstart_base::num;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::{NO_ARRAY, NO_KEY, NO_PATH, READ_SPEC, Update, WRITE_SPEC};
use super::{budget_for, check_max_args, event, optional_path, parse_value, path_at};
use super::{reply_each, reply_updated, restore_emptied, within_path, wrong_type};
use crate::json::packed::ContainerKind;
use crate::json::{ArrayRef, Document, Json, Path, to_text};

const INSERT_SPEC: Spec = Spec {
    flags: WRITE.or(DENYOOM),
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
    complexity: "O(log N) for each value and each array of N elements, plus the evaluation of the path.",
    ..WRITE_SPEC
};

fn is_array(value: Json<'_>) -> Result<bool, CmdError> {
    Ok(matches!(value, Json::Array(_)))
}

/// Converts a negative index to one from the start. The result may still be out of range.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// Returns the index of the element nearest to `index`, or 0 if there is no element.
fn nearest_element(index: i64, len: usize) -> usize {
    (from_start(index, len).max(0) as usize).min(len.saturating_sub(1))
}

pub(super) const ARRAPPEND: DataCommand = Command::new(
    |ks, call| match call.args.len() {
        ..4 => Err(CmdError::Arity("json.arrappend".into())),
        _ => within_path(ks, call, |ks, call| insert(ks, call, None)),
    },
    Spec {
        name: "json.arrappend",
        arity: -3,
        summary: "Appends values to the arrays at a path.",
        syntax: "key path value [value ...]",
        undo: Undo::Repeat,
        ..INSERT_SPEC
    },
);

pub(super) const ARRINSERT: DataCommand = Command::new(
    |ks, call| within_path(ks, call, |ks, call| insert(ks, call, Some(call.args.int(3)?))),
    Spec {
        name: "json.arrinsert",
        arity: -5,
        summary: "Inserts values before an index of the arrays at a path.",
        syntax: "key path index value [value ...]",
        undo: Undo::Repeat,
        ..INSERT_SPEC
    },
);

/// Inserts before `index`, or at the end if there is none.
fn insert(ks: &mut Keyspace, call: &mut Call<'_>, index: Option<i64>) -> CmdResult {
    let (first_value, event) =
        if index.is_some() { (4, event("json.arrinsert")) } else { (3, event("json.arrappend")) };
    let path = path_at(call, 2)?;
    let (mut values, mut depth, mut size) = (Vec::new(), 0, 0);
    for text in call.args.from(first_value) {
        let value = parse_value(text, None)?;
        (depth, size) = (depth.max(value.depth), size + value.node.as_ref().size());
        values.push(value.node);
    }
    if path.is_root() {
        restore_emptied(ks, call.arg(1), ContainerKind::Array, call)?;
    }
    let position = |len: usize| index.map_or(len as i64, |index| from_start(index, len));
    let mut update = Update::plan(ks, call, &path, &mut |value| match value {
        Json::Array(array) if !(0..=array.len() as i64).contains(&position(array.len())) => {
            Err(CmdError::Fixed("ERR index out of bounds"))
        }
        _ => is_array(value),
    })?;
    update.require_legacy_target(&path, NO_ARRAY)?;
    update.check_value(depth + 1, size)?;
    let lengths = update.apply(call, event, |array| {
        let at = position(array.as_tree().items.len());
        array.insert_elements(at as usize, &values)
    });
    reply_updated(call.reply, &path, lengths, ReplyBuf::len_of);
    Ok(())
}

pub(super) const ARRPOP: DataCommand = Command::new(
    |ks, call| if call.args.is(2, "FORMAT") { pop(ks, call) } else { within_path(ks, call, pop) },
    Spec {
        name: "json.arrpop",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        summary: "Removes and returns one element of the arrays at a path, by default the last.",
        syntax: "key [path [index]]",
        undo: Undo::SameReply,
        ..WRITE_SPEC
    },
);

/// Returns the path and the index of JSON.ARRPOP.
fn pop_args<'a>(call: &Call<'a>) -> Result<(Path<'a>, i64), CmdError> {
    let args = call.args;
    if !call.caller.must_obey() {
        check_max_args(call, 4, "json.arrpop")?;
        return Ok((optional_path(call, 2)?, if args.len() > 3 { args.int(3)? } else { -1 }));
    }
    // RedisJSON has an option for the format of the reply, and takes an index that is not a number for -1.
    let has_format = args.is(2, "FORMAT") && ["STRINGS", "EXPAND", "EXPAND1"].iter().any(|name| args.is(3, name));
    let at = if has_format { 4 } else { 2 };
    Ok((optional_path(call, at)?, args.opt(at + 1).and_then(num::parse_i64).unwrap_or(-1)))
}

fn pop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (path, index) = pop_args(call)?;
    let update = Update::plan(ks, call, &path, &mut is_array)?;
    update.require_legacy_target(&path, NO_ARRAY)?;
    let popped = update.edit(|array| {
        let items = &mut array.as_tree().items;
        (items.len() > 0).then(|| to_text(items.take(nearest_element(index, items.len())).as_ref()))
    });
    if popped.iter().flatten().any(Option::is_some) {
        call.modified(call.arg(1), event("json.arrpop"), 1);
    }
    reply_updated(call.reply, &path, popped, |reply, text| match text {
        Some(text) => reply.bulk(&text),
        None => reply.null(),
    });
    Ok(())
}

pub(super) const ARRTRIM: DataCommand = Command::new(
    |ks, call| within_path(ks, call, trim),
    Spec {
        name: "json.arrtrim",
        arity: 5,
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        complexity: "O(N) for N removed elements, plus the evaluation of the path.",
        summary: "Keeps only an inclusive range of the elements of the arrays at a path.",
        syntax: "key path start stop",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn trim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (path, start, stop) = (path_at(call, 2)?, call.args.int(3)?, call.args.int(4)?);
    let update = Update::plan(ks, call, &path, &mut is_array)?;
    update.require_legacy_target(&path, NO_ARRAY)?;
    let lengths = update.apply(call, event("json.arrtrim"), |array| {
        let items = &mut array.as_tree().items;
        let len = items.len();
        let end = (nearest_element(stop, len) + 1).min(len);
        items.remove(end, len - end);
        items.remove(0, (from_start(start, len).max(0) as usize).min(end));
        items.len()
    });
    reply_updated(call.reply, &path, lengths, ReplyBuf::len_of);
    Ok(())
}

pub(super) const ARRINDEX: DataCommand = Command::new(
    index_of,
    Spec {
        name: "json.arrindex",
        arity: -4,
        complexity: "O(N) for each array of N elements, plus the evaluation of the path.",
        summary: "Returns the index of the first element that equals a value in the arrays at a path.",
        syntax: "key path value [start [stop]]",
        ..READ_SPEC
    },
);

fn index_of(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    check_max_args(call, 6, "json.arrindex")?;
    let (path, wanted) = (path_at(call, 2)?, parse_value(call.arg(3), None)?.node);
    let bound = |at: usize| if at < call.args.len() { call.args.int(at) } else { Ok(0) };
    let (start, stop, wanted) = (bound(4)?, bound(5)?, wanted.as_ref().get());
    let search = |array: ArrayRef<'_>| {
        // The stop is exclusive, and 0 means the end of the array.
        let end = if stop == 0 { array.len() } else { from_start(stop, array.len()).max(0) as usize };
        let mut range = array.iter().enumerate().take(end).skip(nearest_element(start, array.len()));
        let found = range.find(|(_, element)| element.get().equals(wanted, |left, right| left == right));
        found.map_or(-1, |(index, _)| index as i64)
    };
    let root = ks.read_typed::<Document>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let mut budget = budget_for(call, root);
    if path.is_legacy() {
        match path.first(root, &mut budget)?.ok_or(NO_PATH)?.get() {
            Json::Array(array) => call.reply.int(search(array)),
            found => return Err(wrong_type("array", found)),
        }
        return Ok(());
    }
    let mut indexes = Vec::new();
    for value in path.select(root, &mut budget)? {
        let Json::Array(array) = value.get() else {
            indexes.push(None);
            continue;
        };
        budget.charge_steps(array.len().saturating_mul(1 + wanted.size() / 4).min(value.size()))?;
        indexes.push(Some(search(array)));
    }
    reply_each(call.reply, indexes.into_iter(), ReplyBuf::int);
    Ok(())
}
