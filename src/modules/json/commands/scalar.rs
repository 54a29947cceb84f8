//! The commands that modify numbers, booleans and strings: JSON.NUMINCRBY, JSON.NUMMULTBY, JSON.NUMPOWBY, JSON.TOGGLE and
//! JSON.STRAPPEND.
//!
//! Invariants: if the result for any match is out of range, no number changes.

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_store::call::{Call, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::get::write_number;
use super::{Update, WRITE_SPEC, check_max_args, event, parse_value, path_at};
use super::{reply_each, reply_updated, within_path, wrong_type};
use crate::json::node::Node;
use crate::json::number::Operation;
use crate::json::{Json, Number, Path};

const NUMBER_SPEC: Spec = Spec { arity: 4, syntax: "key path value:double", ..WRITE_SPEC };

pub(super) const NUMINCRBY: DataCommand = Command::new(
    |ks, call| within_path(ks, call, |ks, call| calculate(ks, call, Operation::Add, event("json.numincrby"))),
    Spec {
        name: "json.numincrby",
        summary: "Adds a number to the numbers at a path.",
        undo: Undo::Repeat,
        ..NUMBER_SPEC
    },
);

pub(super) const NUMMULTBY: DataCommand = Command::new(
    |ks, call| within_path(ks, call, |ks, call| calculate(ks, call, Operation::Multiply, event("json.nummultby"))),
    Spec {
        name: "json.nummultby",
        summary: "Multiplies the numbers at a path by a number.",
        undo: Undo::Repeat,
        ..NUMBER_SPEC
    },
);

pub(super) const NUMPOWBY: DataCommand = Command::new(
    |ks, call| within_path(ks, call, |ks, call| calculate(ks, call, Operation::Power, event("json.numpowby"))),
    Spec {
        name: "json.numpowby",
        summary: "Raises the numbers at a path to a power.",
        undo: Undo::Repeat,
        ..NUMBER_SPEC
    },
);

fn calculate(ks: &mut Keyspace, call: &mut Call<'_>, operation: Operation, event: Event) -> CmdResult {
    let path = path_at(call, 2)?;
    let Json::Number(operand) = parse_value(call.arg(3), None)?.node.as_ref().get() else {
        return Err(CmdError::Fixed("ERR bad input number"));
    };
    let update = Update::plan(ks, call, &path, &mut |value| Ok(matches!(value, Json::Number(_))))?;
    // In RESP3, both kinds of path give an array.
    if call.reply.proto == Proto::Resp2 {
        update
            .require_legacy_target(&path, CmdError::Fixed("ERR Path does not exist or does not contains a number"))?;
    }
    let Update { mut document, targets, .. } = update;
    let apply = if call.caller.must_obey() { Number::apply_wrapping } else { Number::apply };
    let mut results = vec![None; targets.match_count];
    let mut changes: Vec<(&[u32], Number)> = Vec::with_capacity(targets.len());
    for (match_index, location) in targets.iter() {
        let current = match (changes.last(), document.root().at(location).get()) {
            // A path can select a number more than once.
            (Some(&(previous, result)), _) if previous == location => result,
            (_, Json::Number(number)) => number,
            _ => unreachable!("only numbers are targets"),
        };
        let result = apply(current, operation, operand)?;
        results[match_index] = Some(result);
        changes.push((location, result));
    }
    if !changes.is_empty() {
        document.modify(|root| changes.iter().for_each(|&(location, new)| root.replace(location, Node::number(new))));
        call.modified(call.arg(1), event, 1);
    }
    reply_numbers(call.reply, &path, results);
    Ok(())
}

/// Replies with an array in RESP3, and with JSON text in RESP2.
fn reply_numbers(reply: &mut ReplyBuf, path: &Path<'_>, results: Vec<Option<Number>>) {
    if reply.proto == Proto::Resp3 {
        return reply_each(reply, results.into_iter(), write_number);
    }
    let mut text = Vec::with_capacity(32);
    if !path.is_legacy() {
        text.push(b'[');
        for (index, result) in results.into_iter().enumerate() {
            if index > 0 {
                text.push(b',');
            }
            match result {
                Some(number) => number.write(&mut text),
                None => text.extend_from_slice(b"null"),
            }
        }
        text.push(b']');
    } else if let Some(last) = results.into_iter().flatten().next_back() {
        last.write(&mut text);
    }
    reply.bulk(&text);
}

pub(super) const TOGGLE: DataCommand = Command::new(
    |ks, call| within_path(ks, call, toggle),
    Spec {
        name: "json.toggle",
        arity: 3,
        since: "2.0.0",
        summary: "Inverts the booleans at a path.",
        syntax: "key path",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn toggle(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let path = path_at(call, 2)?;
    let update = Update::plan(ks, call, &path, &mut |value| Ok(matches!(value, Json::Bool(_))))?;
    update.require_legacy_target(&path, CmdError::Fixed("ERR Path does not exist or not a bool"))?;
    let results = update.apply(call, event("json.toggle"), |node| {
        let inverted = matches!(node.as_ref().get(), Json::Bool(false));
        *node = Node::boolean(inverted);
        inverted
    });
    reply_updated(call.reply, &path, results, |reply, value| match path.is_legacy() {
        true => reply.bulk(if value { b"true" } else { b"false" }),
        false => reply.int(value.into()),
    });
    Ok(())
}

pub(super) const STRAPPEND: DataCommand = Command::new(
    |ks, call| if call.args.len() > 3 { within_path(ks, call, append) } else { append(ks, call) },
    Spec {
        name: "json.strappend",
        arity: -3,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::INSERT))],
        complexity: "Amortized O(M) for each match, for a value of M bytes, plus the evaluation of the path.",
        summary: "Appends a JSON string to the strings at a path.",
        syntax: "key [path] value",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

fn append(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    check_max_args(call, 4, "json.strappend")?;
    let (path, value_at) = if call.args.len() > 3 { (path_at(call, 2)?, 3) } else { (Path::LEGACY_ROOT, 2) };
    let value = parse_value(call.arg(value_at), None)?.node;
    let suffix = match value.as_ref().get() {
        Json::String(suffix) => suffix,
        found => return Err(wrong_type("string", found)),
    };
    let mut update = Update::plan(ks, call, &path, &mut |value| Ok(matches!(value, Json::String(_))))?;
    update.require_legacy_target(&path, CmdError::Fixed("ERR Path does not exist or not a string"))?;
    update.check_value(0, suffix.len())?;
    let lengths = update.apply(call, event("json.strappend"), |string| string.append_to_string(suffix));
    reply_updated(call.reply, &path, lengths, ReplyBuf::len_of);
    Ok(())
}
