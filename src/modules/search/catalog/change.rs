//! Runs a command that changes the catalog.
//!
//! In a cluster, one master (the *leader*) runs all such commands, so that two concurrent changes of one entry cannot
//! overwrite each other. The coordinator then passes the changed entries to the other masters, and replies. A transaction
//! or script cannot wait for that, so it changes its own node, and `sync` spreads the result.
//!
//! For a large list of synonyms or words, the other masters run the command too, so that the list is not sent each time.

use redstart_base::codec::codec;
use redstart_store::call::effects::Replicate;
use redstart_store::call::{Call, CmdError, CmdResult, Origin};

use super::sync::store;
use super::{Entry, IndexRef, Name, Version};
use crate::context::{Context, ContextHandler, KeyAccess};
use crate::search::commands::manage::{check_forwarded_create, delete_slice, deletes_documents};
use crate::shards::{Audience, Role};

/// How long the coordinator waits for a master to store the changed entries. A slower master gets them through `sync`.
const STORE_TIMEOUT_MS: u64 = 1000;

/// What a command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The index that the first argument creates.
    NewIndex,
    /// The index that the first argument names.
    Index,
    /// The synonyms of that index.
    Synonyms,
    /// Like `Index`, for a command that drops it, and that may delete its documents.
    DroppedIndex {
        deletes_by_default: bool,
    },
    /// The index that has the first argument as an alias, and the index that the second argument names.
    Alias,
    Dictionary,
}

impl Subject {
    fn is_word_list(self) -> bool {
        matches!(self, Subject::Synonyms | Subject::Dictionary)
    }

    fn names(self, context: &Context<'_>, call: &Call<'_>) -> Vec<Name> {
        let existing = |position| context.search.resolve(call.args.opt(position)?).cloned().map(Name::Index);
        match self {
            Subject::NewIndex => vec![Name::Index(call.arg(1).to_vec())],
            Subject::Index | Subject::Synonyms | Subject::DroppedIndex { .. } => existing(1).into_iter().collect(),
            Subject::Alias => existing(1).into_iter().chain(existing(2)).collect(),
            Subject::Dictionary => vec![Name::Dictionary(call.arg(1).to_vec())],
        }
    }

    /// Returns the entry that the command creates if it does not exist.
    fn created_name(self, call: &Call<'_>) -> Option<Name> {
        match self {
            Subject::NewIndex => Some(Name::Index(call.arg(1).to_vec())),
            Subject::Dictionary => Some(Name::Dictionary(call.arg(1).to_vec())),
            _ => None,
        }
    }

    fn is_large(self, context: &Context<'_>, call: &Call<'_>) -> bool {
        self.names(context, call).iter().any(|name| context.search.versions.0.get(name).is_some_and(Version::is_large))
    }
}

#[derive(Debug)]
enum Step {
    /// The leader runs the command. Before that it stores these entries, which a flush has dropped on another master.
    Run(Vec<Entry>),
    Store(Vec<Entry>),
    /// Each master deletes some of its documents, and answers whether none is left.
    DeleteDocuments(IndexRef),
    /// The leader answers whether the command repeats one that it has just run.
    IsRepeat,
    /// The leader runs the command, and answers with the reply and the transitions.
    Edit,
    /// A master that has the earlier version runs the command. It answers whether it is up to date.
    Follow(Transition),
    /// A master answers with this entry.
    Read(Name),
}
codec!(enum Step {
    0 => Run(dropped), 1 => Store(entries), 2 => DeleteDocuments(index), 3 => IsRepeat, 4 => Edit,
    5 => Follow(transition), 6 => Read(name),
});

/// The versions of an entry before and after a command.
#[derive(Debug)]
struct Transition {
    name: Name,
    before: Option<Version>,
    after: Version,
}
codec!(struct Transition { name, before, after });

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
    let sender = if let Role::Shard(shard) = &context.env.role { shard.sender } else { None };
    match context.step()? {
        None => coordinate(context, call, subject, handler),
        Some(Step::Run(mut dropped)) => {
            // The caller's permission for one command must not let it drop another entry.
            dropped.retain(|entry| subject.created_name(call).as_ref() == Some(&entry.name));
            store(context, call, dropped)?;
            let transitions = run_here(context, call, subject, handler)?;
            let changed: Vec<Entry> = transitions.into_iter().filter_map(|it| context.search.entry(it.name)).collect();
            if !changed.is_empty() {
                let versions = changed.iter().map(|entry| (entry.name.clone(), entry.version)).collect();
                context.search.recent_changes.record(call, sender, versions);
            }
            context.answer(&Outcome { reply: call.reply.split_off(0), changed })
        }
        Some(Step::Store(entries)) => {
            for entry in &entries {
                context.search.last_flush.0.remove(&entry.name);
            }
            store(context, call, entries)?;
            context.answer(&true)
        }
        Some(Step::IsRepeat) => {
            let is_repeat = context.search.recent_changes.accept_repeat(call, sender, &context.search.versions);
            context.answer(&is_repeat)
        }
        Some(Step::Edit) => {
            let transitions = run_here(context, call, subject, handler)?;
            context.answer(&(call.reply.split_off(0), transitions))
        }
        Some(Step::Follow(Transition { name, before, after })) => {
            let is_same_entry = subject.names(context, call).first() == Some(&name);
            if is_same_entry && context.search.version(&name) == before && execute(context, call, handler)? {
                context.search.versions.publish(name.clone(), after, call.fx);
            }
            let is_current = context.search.version(&name) >= Some(after);
            context.answer(&is_current)
        }
        Some(Step::Read(name)) => {
            if let Name::Index(name) = &name {
                context.find(name)?;
            }
            let entries = Vec::from_iter(context.search.entry(name));
            context.answer(&entries)
        }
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
    let can_wait = call.caller.origin == Origin::Client;
    // A change of words can be repeated without an error.
    let may_repeat = can_wait && !subject.is_word_list() && cluster.client_broadcasts();
    let uses_leader = may_repeat || can_wait && cluster.has_other_master();
    let is_edit = subject.is_word_list() && subject.is_large(context, call);
    // A later run without remembered values continues a deletion in slices on this node.
    let is_first = call.woken_by.is_none();
    let may_repeat = context.remember(|_| Ok(may_repeat && is_first))?;
    let mut uses_leader = context.remember(|_| Ok(uses_leader && is_first))?;
    let is_edit = context.remember(|_| Ok(is_edit))?;

    if uses_leader && is_first && subject == Subject::NewIndex {
        // The leader may have other rules for the user.
        check_forwarded_create(context, call)?;
    }
    if may_repeat && context.ask_one(call.args, Audience::Leader, || Step::IsRepeat)? {
        call.reply.ok();
        return Ok(());
    }
    if let Subject::DroppedIndex { deletes_by_default } = subject
        && deletes_documents(call, deletes_by_default)?
    {
        uses_leader = delete_on_masters(context, call, uses_leader)?;
    }
    if !uses_leader {
        return run_here(context, call, subject, handler).map(drop);
    }
    let Outcome { reply, changed } =
        if is_edit { edit_on_masters(context, call)? } else { run_on_leader(context, call, subject)? };
    if !changed.is_empty() {
        context.ask::<_, bool>(call.args, Audience::AvailableMasters, STORE_TIMEOUT_MS, || Step::Store(changed))?;
    }
    call.reply.raw(&reply);
    Ok(())
}

fn run_on_leader(context: &mut Context<'_>, call: &Call<'_>, subject: Subject) -> Result<Outcome, CmdError> {
    let mut entries = Vec::new();
    if let Some(name) = subject.created_name(call) {
        // The leader may not know of the last master's flush yet. It would then refuse an index that is about to disappear.
        if subject == Subject::NewIndex {
            let read = || Step::Read(name.clone());
            entries =
                context.ask::<_, Vec<Entry>>(call.args, Audience::AvailableMasters, STORE_TIMEOUT_MS, read)?.concat();
        }
        let own = context.search.versions.0.get(&name).copied();
        entries.extend(own.map(|version| Entry { name, version, commands: Vec::new() }));
    }
    let dropped = entries.into_iter().filter(|entry| entry.version.is_dropped()).max_by_key(|entry| entry.version);
    context.ask_one(call.args, Audience::Leader, || Step::Run(Vec::from_iter(dropped)))
}

/// Runs the command on the leader and then on the other masters. The outcome has the entry only if a master needs it.
fn edit_on_masters(context: &mut Context<'_>, call: &Call<'_>) -> Result<Outcome, CmdError> {
    let (reply, mut transitions): (_, Vec<Transition>) = context.ask_one(call.args, Audience::Leader, || Step::Edit)?;
    let mut changed = Vec::new();
    if let Some(transition) = transitions.pop() {
        let name = transition.name.clone();
        let follow = || Step::Follow(transition);
        if context.ask(call.args, Audience::AvailableMasters, STORE_TIMEOUT_MS, follow)?.contains(&false) {
            changed = context.ask_one(call.args, Audience::Leader, || Step::Read(name))?;
        }
    }
    Ok(Outcome { reply, changed })
}

/// Deletes the documents of an index on all masters. Returns false, and does nothing, if this node can run the whole command.
fn delete_on_masters(context: &mut Context<'_>, call: &Call<'_>, uses_leader: bool) -> Result<bool, CmdError> {
    // The name may come to stand for another index, whose documents the caller did not ask to delete.
    let index = context.remember(|context| match context.find(call.arg(1))?.map(|index| index.definition.slot()) {
        Some(slot) if uses_leader || context.needs_shards(slot) => context.index_ref(call.arg(1)).map(Some),
        _ => Ok(None),
    })?;
    let Some(index) = index else { return Ok(false) };
    let slot = context.search.indexes.get(&index.name).and_then(|index| index.definition.slot());
    while context
        .ask::<_, bool>(call.args, Audience::Keys(slot), 0, || Step::DeleteDocuments(index.clone()))?
        .contains(&false)
    {
        context.forget_answers();
    }
    Ok(true)
}

/// Runs and propagates the command. Returns true if it has changed the catalog.
fn execute(context: &mut Context<'_>, call: &mut Call<'_>, handler: ContextHandler) -> Result<bool, CmdError> {
    let dirty_before = call.fx.dirty;
    call.fx.replicate = Replicate::Verbatim;
    handler(context, call)?;
    if call.fx.dirty == dirty_before || call.fx.block.is_some() {
        return Ok(false);
    }
    // The command must precede its version in the replication stream.
    if call.fx.replicate == Replicate::Verbatim {
        call.replicate_argv(call.args.to_argv());
    }
    Ok(true)
}

/// Runs the command on this node, and gives the changed entries new versions.
fn run_here(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
    subject: Subject,
    handler: ContextHandler,
) -> Result<Vec<Transition>, CmdError> {
    let (names, mut transitions) = (subject.names(context, call), Vec::new());
    if !execute(context, call, handler)? {
        return Ok(transitions);
    }
    let search = &mut *context.search;
    for name in names {
        let before = search.versions.0.remove(&name);
        if call.caller.must_obey() || matches!(context.env.role, Role::Standalone) {
            continue;
        }
        search.last_flush.0.remove(&name);
        let after = match before {
            Some(before) if subject.is_word_list() && before.is_large() && search.exists(&name) => {
                before.edited(call.args.iter().map(<[u8]>::to_vec).collect(), call.now)
            }
            _ => search.next_version(&name, before.map_or(0, |version| version.number), call.now),
        };
        search.versions.publish(name.clone(), after, call.fx);
        transitions.push(Transition { name, before, after });
    }
    Ok(transitions)
}

#[cfg(test)]
crate::samples::codec_samples!(catalog: Step, Outcome, Transition);
