//! The commands that remove values: JSON.DEL, its alias JSON.FORGET, and JSON.CLEAR.
//!
//! Invariants: a match inside another match is not counted. JSON.DEL deletes the key if it removes the root or the root's
//! last child.

use redstart_store::call::{Call, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::{Update, WRITE_SPEC, budget_for, event, optional_path, within_path};
use crate::json::node::Node;
use crate::json::packed::ContainerKind;
use crate::json::update::Targets;
use crate::json::{Document, Json, Number};

const DELETE_SPEC: Spec = Spec {
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
    complexity: "O(N) for N removed bytes, plus the evaluation of the path.",
    summary: "Deletes the values at a path.",
    ..WRITE_SPEC
};

pub(super) const DEL: DataCommand = Command::new(
    |ks, call| within_path(ks, call, delete),
    Spec { name: "json.del", undo: Undo::RemoveElements, ..DELETE_SPEC },
);
pub(super) const FORGET: DataCommand = Command::new(
    |ks, call| within_path(ks, call, delete),
    Spec { name: "json.forget", undo: Undo::RemoveElements, ..DELETE_SPEC },
);

fn delete(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, path) = (call.arg(1), optional_path(call, 2)?);
    let (count, is_empty) = match ks.write_typed::<Document>(key, call)? {
        None => (0, false),
        Some(_) if path.is_root() => (1, true),
        Some(mut document) => {
            let root = document.root();
            let mut targets = Targets::find(root, &path, &mut budget_for(call, root), &mut |_| Ok(true))?;
            targets.keep_outermost();
            document.modify(|root| targets.iter().for_each(|(_, location)| root.remove(location)));
            (targets.len(), document.root().children().next().is_none())
        }
    };
    if count > 0 {
        if is_empty {
            ks.delete(key, call);
        }
        call.modified(key, event("json.del"), 1);
    }
    call.reply.len_of(count);
    Ok(())
}

pub(super) const CLEAR: DataCommand = Command::new(
    |ks, call| within_path(ks, call, clear),
    Spec {
        name: "json.clear",
        since: "2.0.0",
        summary: "Empties the arrays and objects at a path, and sets the numbers there to 0.",
        undo: Undo::Repeat,
        ..DELETE_SPEC
    },
);

fn clear(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut update = Update::plan(ks, call, &optional_path(call, 2)?, &mut |value| {
        Ok(match value {
            Json::Array(array) => !array.is_empty(),
            Json::Object(object) => !object.is_empty(),
            Json::Number(number) => number.as_f64() != 0.0,
            _ => false,
        })
    })?;
    update.targets.keep_outermost();
    let count = update.targets.len();
    update.apply(call, event("json.clear"), |node| {
        *node = match node.as_ref().get() {
            Json::Array(_) => Node::empty(ContainerKind::Array),
            Json::Object(_) => Node::empty(ContainerKind::Object),
            _ => Node::number(Number::Signed(0)),
        };
    });
    call.reply.len_of(count);
    Ok(())
}
