//! The commands that store values: JSON.SET, JSON.MSET and JSON.MERGE.
//!
//! Invariants: a new key can be created only at the root. Replacing the root keeps the key's TTL, as in RedisJSON.

use std::collections::HashMap;

use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Keyspace, MemoryBudget};

use super::{WRITE_SPEC, budget_for, event, memory_for, parse_value, path_at, restore_emptied, store, within_path};
use crate::json::builder::Parsed;
use crate::json::limits::TOO_DEEP;
use crate::json::node::Node;
use crate::json::number::Precision;
use crate::json::packed::ContainerKind;
use crate::json::update::{SetCondition, SetPlan};
use crate::json::{Document, JsonRef, Path};

const NOT_AT_ROOT: CmdError = CmdError::Fixed("ERR new objects must be created at the root");

const STORE_SPEC: Spec = Spec {
    arity: -4,
    flags: WRITE.or(DENYOOM),
    complexity: "O(M) for each match, for a value of size M, plus the evaluation of the path.",
    ..WRITE_SPEC
};

/// Returns true if the arguments at `at` are a FORMAT option that means JSON text.
fn is_text_format(call: &Call<'_>, at: usize) -> bool {
    call.args.is(at, "FORMAT")
        && (call.args.is(at + 1, "JSON") || call.args.is(at + 1, "STRING") && call.caller.must_obey())
}

/// Calls `restore_emptied` if `path` can add a member to an empty object.
#[inline]
fn restore_emptied_object(ks: &mut Keyspace, key: &[u8], path: &Path<'_>, call: &mut Call<'_>) -> CmdResult {
    if path.is_member_of_root() { restore_emptied(ks, key, ContainerKind::Object, call) } else { Ok(()) }
}

pub(super) const SET: DataCommand = Command::new(
    |ks, call| within_path(ks, call, set),
    Spec {
        name: "json.set",
        summary: "Creates a document, replaces the values at a path, or adds a member to an object.",
        syntax: "key path value [<NX | XX>:condition] [FPHA <FP16 | BF16 | FP32 | FP64>:type]",
        undo: Undo::Repeat,
        ..STORE_SPEC
    },
);

fn set_options(call: &Call<'_>) -> Result<(SetCondition, Option<Precision>), CmdError> {
    const PRECISIONS: [(&str, Precision); 4] =
        [("FP16", Precision::F16), ("BF16", Precision::BF16), ("FP32", Precision::F32), ("FP64", Precision::F64)];
    let (args, mut condition, mut precision) = (call.args, SetCondition::Always, None);
    let mut at = 4;
    while at < args.len() {
        if args.is(at, "NX") && condition == SetCondition::Always {
            condition = SetCondition::IfAbsent;
        } else if args.is(at, "XX") && condition == SetCondition::Always {
            condition = SetCondition::IfPresent;
        } else if args.is(at, "FPHA") {
            at += 1;
            args.opt(at).ok_or(CmdError::Arity("json.set".into()))?;
            let named = PRECISIONS.iter().find(|(name, _)| args.is(at, name));
            precision = Some(named.ok_or(CmdError::Fixed("ERR invalid FPHA type"))?.1);
        } else if is_text_format(call, at) {
            at += 1;
        } else {
            return Err(CmdError::Syntax);
        }
        at += 1;
    }
    Ok((condition, precision))
}

fn set(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, (condition, precision)) = (call.arg(1), set_options(call)?);
    let (path, value) = (path_at(call, 2)?, parse_value(call.arg(3), precision)?);
    let is_stored = if path.is_root() {
        if condition == SetCondition::IfPresent {
            restore_emptied(ks, key, ContainerKind::Object, call)?;
        }
        let refusal =
            if ks.exists_for_write::<Document>(key, call)? { SetCondition::IfAbsent } else { SetCondition::IfPresent };
        if condition != refusal {
            store(ks, key, value.node, call);
        }
        condition != refusal
    } else {
        if condition != SetCondition::IfPresent {
            restore_emptied_object(ks, key, &path, call)?;
        }
        let mut memory = memory_for(ks, call, &path);
        match ks.write_typed::<Document>(key, call)? {
            Some(mut document) => {
                let plan = plan_set(call, document.root(), &path, &value, condition, &mut memory)?;
                if !plan.is_nothing() {
                    document.modify(|root| plan.set(root, value.node));
                }
                !plan.is_nothing()
            }
            None if condition == SetCondition::IfPresent => false,
            None => return Err(NOT_AT_ROOT),
        }
    };
    if is_stored {
        call.modified(key, event("json.set"), 1);
        call.reply.ok();
    } else {
        call.reply.null();
    }
    Ok(())
}

#[inline]
fn plan_set<'p>(
    call: &Call<'_>,
    root: JsonRef<'_>,
    path: &'p Path<'_>,
    value: &Parsed,
    condition: SetCondition,
    memory: &mut MemoryBudget,
) -> Result<SetPlan<'p>, CmdError> {
    let mut budget = budget_for(call, root);
    let plan = SetPlan::new(root, path, value, condition, &mut budget)?;
    memory.claim(budget.copied as u64)?;
    Ok(plan)
}

pub(super) const MERGE: DataCommand = Command::new(
    |ks, call| within_path(ks, call, merge),
    Spec {
        name: "json.merge",
        since: "2.6.0",
        summary: "Applies a JSON Merge Patch (RFC 7396) to the values at a path.",
        syntax: "key path value",
        undo: Undo::Repeat,
        ..STORE_SPEC
    },
);

fn merge(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if !(4..call.args.len()).step_by(2).all(|at| is_text_format(call, at)) {
        return Err(CmdError::Syntax);
    }
    let (key, path, patch) = (call.arg(1), path_at(call, 2)?, parse_value(call.arg(3), None)?);
    restore_emptied_object(ks, key, &path, call)?;
    let mut memory = memory_for(ks, call, &path);
    let new_root = match ks.write_typed::<Document>(key, call)? {
        Some(mut document) => {
            let mut budget = budget_for(call, document.root());
            let plan = SetPlan::for_merge(document.root(), &path, &patch, &mut budget)?;
            memory.claim(budget.copied as u64)?;
            if plan.is_nothing() {
                call.reply.null();
                return Ok(());
            }
            document.modify(|root| plan.merge(root, patch.node));
            None
        }
        None if path.is_root() => Some(patch.node),
        None => return Err(NOT_AT_ROOT),
    };
    if let Some(root) = new_root {
        store(ks, key, root, call);
    }
    call.modified(key, event("json.merge"), 1);
    call.reply.ok();
    Ok(())
}

pub(super) const MSET: DataCommand = Command::new(
    mset,
    Spec {
        name: "json.mset",
        keys: &[KeySpec::range(1, -1, 3, KeyFlags::RW.or(KeyFlags::UPDATE))],
        since: "2.6.0",
        summary: "Sets values in one or more documents, either all or none of them.",
        syntax: "(key path value):triplet [(key path value):triplet ...]",
        undo: Undo::Repeat,
        ..STORE_SPEC
    },
);

/// One triplet of JSON.MSET.
struct Assignment<'a> {
    key: &'a [u8],
    path: Path<'a>,
    value: Parsed,
}

fn mset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() % 3 != 1 {
        return Err(CmdError::Arity("json.mset".into()));
    }
    if call.caller.must_obey() {
        return replay_mset(ks, call);
    }
    let mut assignments = Vec::new();
    // The positions of each key's assignments. The keys are checked in order, so that the error is deterministic.
    let (mut groups, mut group_of_key) = (Vec::<Vec<usize>>::new(), HashMap::new());
    for at in (1..call.args.len()).step_by(3) {
        let (key, path) = (call.arg(at), path_at(call, at + 1)?);
        let group = *group_of_key.entry(key).or_insert(groups.len());
        groups.resize(group_of_key.len(), Vec::new());
        groups[group].push(assignments.len());
        assignments.push(Assignment { key, path, value: parse_value(call.arg(at + 2), None)? });
    }
    let mut plans: Vec<_> = assignments.iter().map(|_| SetPlan::Nothing).collect();
    let mut memory = ks.memory_budget(call);
    for group in &groups {
        plan_key(ks, call, &assignments, group, &mut plans, &mut memory)?;
    }
    for (Assignment { key, path, value }, plan) in assignments.iter().zip(plans) {
        if path.is_root() {
            store(ks, key, value.node.clone(), call);
        } else if plan.is_nothing() {
            continue;
        } else if let Some(mut document) = ks.write_typed::<Document>(key, call)? {
            document.modify(|root| plan.set(root, value.node.clone()));
        }
        call.modified(key, event("json.mset"), 1);
    }
    call.reply.ok();
    Ok(())
}

/// Runs a JSON.MSET from the master or the AOF. RedisJSON skips an assignment that an earlier one has made impossible, so
/// each is applied on its own.
fn replay_mset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut result = Ok(());
    for at in (1..call.args.len()).step_by(3) {
        result = result.and(replay_assignment(ks, call, at));
    }
    result.map(|()| call.reply.ok())
}

fn replay_assignment(ks: &mut Keyspace, call: &mut Call<'_>, at: usize) -> CmdResult {
    let (key, path, value) = (call.arg(at), path_at(call, at + 1)?, parse_value(call.arg(at + 2), None)?);
    if path.is_root() {
        ks.exists_for_write::<Document>(key, call)?;
        store(ks, key, value.node, call);
    } else {
        restore_emptied_object(ks, key, &path, call)?;
        let mut document = ks.write_typed::<Document>(key, call)?.ok_or(NOT_AT_ROOT)?;
        let mut budget = budget_for(call, document.root());
        match SetPlan::new(document.root(), &path, &value, SetCondition::Always, &mut budget) {
            Err(error) if error == TOO_DEEP => return Err(error),
            Ok(SetPlan::Nothing) | Err(_) => return Ok(()),
            Ok(plan) => document.modify(|root| plan.set(root, value.node)),
        }
    }
    call.modified(key, event("json.mset"), 1);
    Ok(())
}

/// Plans the assignments at the positions `group`, which all have the same key. Each path must see the results of the
/// earlier assignments, so these are applied and then undone. That is much cheaper than copying a large document.
fn plan_key<'p>(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    assignments: &'p [Assignment<'_>],
    group: &[usize],
    plans: &mut [SetPlan<'p>],
    memory: &mut MemoryBudget,
) -> CmdResult {
    let first = &assignments[group[0]];
    let mut plan_all = |call: &Call<'_>, root: &mut Node| {
        let (mut applied, mut result) = (Vec::new(), Ok(()));
        // One budget serves all assignments to the key. Each value counts once toward the size of the document.
        let mut budget = budget_for(call, root.as_ref());
        for &at in group {
            let Assignment { path, value, .. } = &assignments[at];
            budget.add_document(value.node.as_ref().size());
            match SetPlan::new(root.as_ref(), path, value, SetCondition::Always, &mut budget) {
                Ok(plan) => plans[at] = plan,
                Err(error) => result = Err(error),
            }
            result = result.and_then(|()| memory.claim(std::mem::take(&mut budget.copied) as u64));
            if result.is_err() || group.last() == Some(&at) {
                break;
            }
            applied.push((at, plans[at].set_reversibly(root, &value.node)));
        }
        applied.into_iter().rev().for_each(|(at, replaced)| plans[at].undo(root, replaced));
        result
    };
    match ks.write_typed::<Document>(first.key, call)? {
        Some(mut document) => document.modify(|root| plan_all(call, root)),
        None if first.path.is_root() => plan_all(call, &mut Node::null()),
        None => Err(NOT_AT_ROOT),
    }
}
