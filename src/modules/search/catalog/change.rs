//! Runs a command that changes the catalog.
//!
//! In a cluster, one master (the *leader*) runs all such commands, so that two concurrent changes of one entry cannot
//! overwrite each other. The coordinator then passes the changed entries to the other masters, and replies. A transaction
//! or script cannot wait for that, so it changes its own node, and `sync` spreads the result.

use super::sync::store;
use super::{Entry, IndexRef, Name};
use crate::base::codec::codec;
use crate::call::effects::Replicate;
use crate::call::{Call, CmdError, CmdResult, Origin};
use crate::modules::context::{Context, ContextHandler, KeyAccess};
use crate::modules::search::commands::manage::{delete_slice, deletes_documents};
use crate::modules::shards::{Audience, MALFORMED, Role};

/// How long the coordinator waits for a master to store the changed entries. A slower master gets them through `sync`.
const STORE_TIMEOUT_MS: u64 = 1000;

/// What a command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The index that the first argument creates.
    NewIndex,
    /// The index that the first argument names.
    Index,
    /// Like `Index`, for a command that drops it, and that may delete its documents.
    DroppedIndex {
        deletes_by_default: bool,
    },
    /// The index that has the first argument as an alias, and the index that the second argument names.
    Alias,
    Dictionary,
}

#[derive(Debug)]
enum Step {
    /// The leader runs the command. Before that it stores these entries, which a flush has dropped on the coordinator.
    Run(Vec<Entry>),
    Store(Vec<Entry>),
    /// Each master deletes some of its documents, and answers whether none is left.
    DeleteDocuments(IndexRef),
}
codec!(enum Step { 0 => Run(dropped), 1 => Store(entries), 2 => DeleteDocuments(index) });

/// The leader's answer.
#[derive(Debug)]
struct Outcome {
    reply: Vec<u8>,
    changed: Vec<Entry>,
}
codec!(struct Outcome { reply, changed });

/// Runs `handler`, which changes `subject` on one server, so that it takes effect in the whole cluster.
pub(crate) fn change(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    subject: Subject,
    handler: ContextHandler,
) -> CmdResult {
    match context.step()? {
        None => coordinate(context, call, subject, handler),
        Some(Step::Run(dropped)) => {
            store(context, call, dropped)?;
            let changed = run_here(context, call, subject, handler)?;
            context.answer(&Outcome { reply: call.reply.split_off(0), changed })
        }
        Some(Step::Store(entries)) => store(context, call, entries).and_then(|()| context.answer(&true)),
        Some(Step::DeleteDocuments(index)) => {
            context.expect_index(&index)?;
            let prefixes = context.index(&index.name)?.definition.prefixes.clone();
            context.check_access(&prefixes, KeyAccess::Delete)?;
            let is_done = delete_slice(context, &index.name, call, true);
            context.answer(&is_done)
        }
    }
}

fn coordinate(context: &mut Context<'_>, call: &mut Call<'_>, subject: Subject, handler: ContextHandler) -> CmdResult {
    let (Role::Coordinator(cluster, _), false) = (&context.env.role, call.caller.must_obey()) else {
        return run_here(context, call, subject, handler).map(drop);
    };
    if !cluster.has_all_keys(None) && call.woken_by.is_none() {
        cluster.check_state()?;
        if subject == Subject::NewIndex {
            cluster.check_masters()?;
        }
    }
    let mut uses_leader = call.woken_by.is_some() || cluster.has_peers() && call.caller.origin == Origin::Client;
    if let Subject::DroppedIndex { deletes_by_default } = subject
        && deletes_documents(call, deletes_by_default)?
    {
        uses_leader = delete_on_masters(context, call)?;
    }
    if !uses_leader {
        return run_here(context, call, subject, handler).map(drop);
    }
    let names = [Name::Index, Name::Dictionary].map(|name| name(call.arg(1).to_vec()));
    let dropped = Vec::from_iter(names.into_iter().filter_map(|name| {
        let version = *context.search.versions.0.get(&name).filter(|version| version.is_dropped())?;
        Some(Entry { name, version, commands: Vec::new() })
    }));
    let Outcome { reply, changed } =
        context.ask(call.args, Audience::Leader, 0, || Step::Run(dropped))?.pop().ok_or(MALFORMED)?;
    if !changed.is_empty() {
        context.ask::<_, bool>(call.args, Audience::AvailableMasters, STORE_TIMEOUT_MS, || Step::Store(changed))?;
    }
    call.reply.raw(&reply);
    Ok(())
}

/// Deletes the documents of an index on all masters. Returns false, and does nothing, if only this node can have any.
fn delete_on_masters(context: &mut Context<'_>, call: &Call<'_>) -> Result<bool, CmdError> {
    // The name may come to stand for another index, whose documents the caller did not ask to delete.
    let index = context.remember(|context| match context.find(call.arg(1))?.map(|index| index.definition.slot()) {
        Some(slot) if context.needs_shards(slot) => context.index_ref(call.arg(1)).map(Some),
        _ => Ok(None),
    })?;
    let Some(index) = index else { return Ok(false) };
    while context
        .ask::<_, bool>(call.args, Audience::Keys(None), 0, || Step::DeleteDocuments(index.clone()))?
        .contains(&false)
    {
        context.forget_answers();
    }
    Ok(true)
}

/// Runs the command on this node. Returns the entries that it has given a new version.
fn run_here(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    subject: Subject,
    handler: ContextHandler,
) -> Result<Vec<Entry>, CmdError> {
    let existing = |position| context.search.resolve(call.args.opt(position)?).cloned().map(Name::Index);
    let names: Vec<Name> = match subject {
        Subject::NewIndex => vec![Name::Index(call.arg(1).to_vec())],
        Subject::Index | Subject::DroppedIndex { .. } => existing(1).into_iter().collect(),
        Subject::Alias => existing(1).into_iter().chain(existing(2)).collect(),
        Subject::Dictionary => vec![Name::Dictionary(call.arg(1).to_vec())],
    };
    let dirty_before = call.fx.dirty;
    call.fx.replicate = Replicate::Verbatim;
    handler(context, call)?;
    if call.fx.dirty == dirty_before || call.fx.block.is_some() {
        return Ok(Vec::new());
    }
    // The command must precede its version in the replication stream.
    if call.fx.replicate == Replicate::Verbatim {
        call.replicate_argv(call.args.to_argv());
    }
    let is_versioned = !call.caller.must_obey() && !matches!(context.env.role, Role::Standalone);
    let mut changed = Vec::new();
    for name in names {
        let previous = context.search.versions.0.remove(&name).map_or(0, |version| version.number);
        changed.extend(is_versioned.then(|| context.search.renew(name, previous, call)));
    }
    Ok(changed)
}

#[cfg(test)]
crate::base::samples::codec_samples!(catalog: Step, Outcome);
