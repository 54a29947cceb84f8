//! The commands that create, change and drop indexes.
//!
//! Invariants: as in RediSearch, a change is propagated in a spelling that succeeds if the change has been made already.
//!
//! Counterpart in C Redis: `CreateIndexCommand`, `DropIndexCommand` and their neighbours in `module.c` of RediSearch.

use redstart_base::resp::Argv;
use redstart_store::call::effects::Replicate;
use redstart_store::call::{BlockOn, Call, CmdError, CmdResult, Origin, WaitFor};
use redstart_store::command::spec::*;
use redstart_store::keyspace::event;
use redstart_store::rdb;

use super::{SPEC, no_such_index};
use crate::context::{Context, ContextCommand, ContextHandler, KeyAccess};
use crate::search::INDEXED_DB;
use crate::search::args::{self, ArgCursor, unsupported};
use crate::search::catalog::{Subject, change, restore_index};
use crate::search::deadline::Deadline;
use crate::search::index::Index;
use crate::search::persistence::definitions;
use crate::search::schema::{self, Definition, Field, IndexOptions};
use crate::search::text::folded;

/// A database with at most this many keys is indexed within the command, however slow the machine is at the moment.
const MAX_KEYS_INDEXED_AT_ONCE: usize = 128;

/// Appends the syntax of a list of fields to the syntax `$head`.
macro_rules! with_fields {
    ($head:literal) => {
        concat!(
            $head,
            " (field [AS name] <TEXT [WEIGHT weight:double] [NOSTEM] [INDEXEMPTY]\
             |TAG [SEPARATOR separator] [CASESENSITIVE] [INDEXEMPTY]|NUMERIC|GEO\
             |VECTOR <FLAT|HNSW>:algorithm count TYPE type DIM dimension:integer DISTANCE_METRIC <L2|IP|COSINE>:metric \
             [M links:integer] [EF_CONSTRUCTION size:integer] [EF_RUNTIME size:integer] [EPSILON epsilon:double]>:type \
             [INDEXMISSING] [SORTABLE [UNF]] [NOINDEX]):fields ..."
        )
    };
}

const CREATE: Spec = Spec {
    arity: -5,
    flags: WRITE.or(DENYOOM),
    complexity: "O(N) for N keys, in the background.",
    summary: "Creates an index of the hashes or JSON documents whose keys have given prefixes.",
    syntax: with_fields!(
        "index:string [ON <HASH|JSON>] [PREFIX count prefix [prefix ...]] [FILTER expression] [LANGUAGE language] \
         [LANGUAGE_FIELD field] [SCORE score] [SCORE_FIELD field] [PAYLOAD_FIELD field] [STOPWORDS count [word ...]] \
         [MAXTEXTFIELDS] [NOOFFSETS] [NOHL] [NOFIELDS] [NOFREQS] [SKIPINITIALSCAN] SCHEMA"
    ),
    undo: Undo::Repeat,
    ..SPEC
};
const ALTER: Spec = Spec {
    summary: "Adds fields to an index.",
    syntax: with_fields!("index:string [SKIPINITIALSCAN] SCHEMA ADD"),
    ..CREATE
};
const DROP_INDEX: Spec = Spec {
    arity: -2,
    flags: WRITE,
    acl: Categories::SEARCH.or(Categories::SLOW).or(Categories::DANGEROUS),
    complexity: "O(1), or O(N) for N documents with DD.",
    summary: "Drops an index, and optionally deletes its documents.",
    syntax: "index:string [DD]",
    undo: Undo::DropIndex,
    ..SPEC
};
const DROP: Spec = Spec {
    summary: "Drops an index, and by default deletes its documents.",
    syntax: "index:string [KEEPDOCS]",
    ..DROP_INDEX
};
const ALIAS_ADD: Spec = Spec {
    arity: 3,
    flags: WRITE.or(DENYOOM),
    summary: "Adds an alias for an index.",
    syntax: "alias index:string",
    undo: Undo::Repeat,
    ..SPEC
};
const ALIAS_UPDATE: Spec = Spec { summary: "Adds an alias, or moves it to another index.", ..ALIAS_ADD };
const ALIAS_DELETE: Spec =
    Spec { arity: 2, flags: WRITE, summary: "Removes an alias.", syntax: "alias", undo: Undo::Repeat, ..SPEC };
const SYNONYM_UPDATE: Spec = Spec {
    arity: -4,
    flags: WRITE.or(DENYOOM),
    summary: "Adds words to a synonym group.",
    syntax: "index:string group [SKIPINITIALSCAN] word ...",
    undo: Undo::Repeat,
    ..SPEC
};
const RESTORE: Spec = Spec {
    arity: 4,
    summary: "Internal: creates an index that a Redis master sends during an atomic slot migration.",
    syntax: "SCHEMA version:integer definition",
    ..CREATE
};

const fn named(name: &'static str, run: ContextHandler, spec: Spec) -> ContextCommand {
    Command::new(run, Spec { name, ..spec })
}

/// Returns a handler that applies `$handler` to the whole cluster, if there is one.
macro_rules! changing {
    ($subject:expr, $handler:expr) => {
        |context, call| change(context, call, $subject, $handler)
    };
}

const DROPS: Subject = Subject::DroppedIndex { deletes_by_default: false };
const DROPS_WITH_DOCUMENTS: Subject = Subject::DroppedIndex { deletes_by_default: true };

/// The names with `_` are those that RediSearch propagates. Redis 8 puts another `_` in front.
pub(super) const COMMANDS: &[ContextCommand] = &[
    named("ft.create", changing!(Subject::NewIndex, create::<false>), CREATE),
    named("ft._createifnx", changing!(Subject::NewIndex, create::<true>), CREATE),
    named("_ft._createifnx", changing!(Subject::NewIndex, create::<true>), CREATE),
    named("ft._restoreifnx", restore, RESTORE),
    named("_ft._restoreifnx", restore, RESTORE),
    named("ft.alter", changing!(Subject::Index, alter::<false>), ALTER),
    named("ft._alterifnx", changing!(Subject::Index, alter::<true>), ALTER),
    named("_ft._alterifnx", changing!(Subject::Index, alter::<true>), ALTER),
    named("ft.dropindex", changing!(DROPS, drop_index::<false, false>), DROP_INDEX),
    named("ft._dropindexifx", changing!(DROPS, drop_index::<true, false>), DROP_INDEX),
    named("_ft._dropindexifx", changing!(DROPS, drop_index::<true, false>), DROP_INDEX),
    named("ft.drop", changing!(DROPS_WITH_DOCUMENTS, drop_index::<false, true>), DROP),
    named("ft._dropifx", changing!(DROPS_WITH_DOCUMENTS, drop_index::<true, true>), DROP),
    named("_ft._dropifx", changing!(DROPS_WITH_DOCUMENTS, drop_index::<true, true>), DROP),
    named("ft.aliasadd", changing!(Subject::Alias, add_alias::<false>), ALIAS_ADD),
    named("ft._aliasaddifnx", changing!(Subject::Alias, add_alias::<true>), ALIAS_ADD),
    named("_ft._aliasaddifnx", changing!(Subject::Alias, add_alias::<true>), ALIAS_ADD),
    named("ft.aliasupdate", changing!(Subject::Alias, update_alias), ALIAS_UPDATE),
    named("_ft.aliasupdate", changing!(Subject::Alias, update_alias), ALIAS_UPDATE),
    named("ft.aliasdel", changing!(Subject::Alias, delete_alias::<false>), ALIAS_DELETE),
    named("ft._aliasdelifx", changing!(Subject::Alias, delete_alias::<true>), ALIAS_DELETE),
    named("_ft._aliasdelifx", changing!(Subject::Alias, delete_alias::<true>), ALIAS_DELETE),
    named("ft.synupdate", changing!(Subject::Synonyms, update_synonyms), SYNONYM_UPDATE),
    named("_ft.synupdate", changing!(Subject::Synonyms, update_synonyms), SYNONYM_UPDATE),
];

/// Replies OK, and propagates the command under the name `name`.
fn succeed_as(name: &str, call: &mut Call<'_>) -> CmdResult {
    let mut words = args::collect(call.args, 0);
    words[0] = name.as_bytes();
    succeed_with(&words, call)
}

/// Replies OK, and propagates the command `words`.
fn succeed_with(words: &[&[u8]], call: &mut Call<'_>) -> CmdResult {
    call.replicate_as(words);
    call.fx.dirty += 1;
    call.reply.ok();
    Ok(())
}

/// Handles a change that has been made already: succeeds if the command is `IDEMPOTENT`, and fails otherwise.
fn already_done<const IDEMPOTENT: bool>(error: &'static str, call: &mut Call<'_>) -> CmdResult {
    if !IDEMPOTENT {
        return Err(CmdError::Fixed(error));
    }
    call.reply.ok();
    Ok(())
}

/// Starts indexing the existing keys, and runs the first slice of that.
fn scan(context: &mut Context<'_>, name: &[u8], call: &Call<'_>) {
    let Some(index) = context.search.indexes.get_mut(name) else { return };
    let db = context.ks.db(INDEXED_DB);
    // An index must be complete when the AOF has been loaded.
    let is_unlimited = db.len() <= MAX_KEYS_INDEXED_AT_ONCE || call.caller.origin == Origin::Aof;
    index.start_scan();
    if context.search.skips_indexing {
        return;
    }
    index.continue_scan(db, &mut if is_unlimited { Deadline::NEVER } else { Deadline::slice(context.env.clock) });
    context.search.has_work |= index.is_scanning();
}

/// Fails unless the caller may read all keys that a new index covers, as for a query.
fn check_prefixes(context: &Context<'_>, definition: &Definition) -> CmdResult {
    let error = "NOPERM User does not have the required permissions to index keys with these prefixes";
    context.check_access(&definition.prefixes, KeyAccess::Read).map_err(|_| CmdError::Fixed(error))
}

/// Checks the prefixes of an FT.CREATE that another node will run. That node reports an invalid definition.
pub(crate) fn check_forwarded_create(context: &Context<'_>, call: &Call<'_>) -> CmdResult {
    let definition = schema::parse_definition(call.arg(1), &args::collect(call.args, 2), true);
    definition.map_or(Ok(()), |definition| check_prefixes(context, &definition))
}

fn create<const IDEMPOTENT: bool>(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    // redis-cli copies an index in a missing language with the command that a Redis master sends.
    let (name, is_copy) = (call.arg(1), call.caller.must_obey() || call.args.is(0, "_FT._CREATEIFNX"));
    if call.db() != INDEXED_DB {
        return Err(CmdError::Fixed("Cannot create index on db != 0"));
    } else if context.search.indexes.contains_key(name) {
        return already_done::<IDEMPOTENT>("Index already exists", call);
    }
    // The new index would hide an alias of its name, so the caller needs the permissions to delete that alias.
    if context.find(name)?.is_some() && !context.env.permissions.may_run("ft.aliasdel") {
        return Err(CmdError::Fixed("NOPERM User does not have the required permissions to replace the alias"));
    }
    let definition = schema::parse_definition(name, &args::collect(call.args, 2), is_copy)?;
    check_prefixes(context, &definition)?;
    let skips_scan = definition.options.contains(IndexOptions::SKIP_INITIAL_SCAN);
    let mut index = Index::new(definition);
    index.defined_at = Some(call.now);
    context.search.insert(index);
    if !skips_scan {
        scan(context, name, call);
    }
    succeed_as("FT._CREATEIFNX", call)
}

fn restore(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    if !call.caller.must_obey() {
        return Err(CmdError::Fixed("ERR this command is accepted only from a master or the AOF"));
    } else if !call.args.is(1, "SCHEMA") {
        return Err(CmdError::Syntax);
    }
    let version = u16::try_from(call.args.int(2)?).ok().filter(|it| definitions::READABLE_VERSIONS.contains(it));
    let version = version.ok_or(CmdError::Fixed("ERR the index has an unknown encoding version"))?;
    let loaded = rdb::parse_module_items(call.arg(3), |input| definitions::load(input, version, Some(1)));
    let loaded = loaded.map_err(|reason| CmdError::text(format!("ERR the index cannot be read: {reason}")))?;
    let skipped = || CmdError::text(format!("ERR {}", loaded.skipped.concat()));
    restore_index(context, call, loaded.definitions.first().ok_or_else(skipped)?)?;
    // The last of the ordinary commands leaves this at `Verbatim` if it changes nothing.
    call.fx.replicate = Replicate::Rewritten;
    call.reply.ok();
    Ok(())
}

fn alter<const IDEMPOTENT: bool>(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let (index, words) = (context.index(call.arg(1))?, args::collect(call.args, 2));
    let mut args = ArgCursor::new(&words);
    let skips_scan = args.accept("SKIPINITIALSCAN");
    if !args.accept("SCHEMA") {
        return Err(CmdError::Fixed("ALTER must be followed by SCHEMA"));
    } else if !args.accept("ADD") {
        return Err(CmdError::Fixed("Unknown action passed to ALTER SCHEMA"));
    }
    let mut definition = index.definition.clone();
    let fields = schema::parse_fields(definition.key_type, args, call.caller.must_obey())?;
    if definition.field(&fields.first().ok_or(CmdError::Fixed("No fields provided"))?.name).is_some() && IDEMPOTENT {
        return already_done::<true>("", call);
    }
    if let Some(feature) = fields.iter().find_map(Field::missing_feature).filter(|_| !call.caller.must_obey()) {
        return Err(unsupported(feature));
    }
    definition.fields.extend(fields);
    definition.validate().map_err(CmdError::text)?;
    let name = definition.name.clone();
    index.extend(definition, call.now);
    // The other masters get only the new definition, and index their existing keys for it.
    let ignores_option = skips_scan && !call.caller.must_obey() && context.env.role.has_other_shards();
    if !skips_scan || ignores_option {
        scan(context, &name, call);
    }
    succeed_with(&[&[b"FT._ALTERIFNX", call.arg(1)], &words[usize::from(ignores_option)..]].concat(), call)
}

/// FT.DROPINDEX, and the older FT.DROP, which `DELETES_BY_DEFAULT`.
///
/// Documents are deleted in slices, between which the caller is blocked. The index exists until the last slice, so
/// other clients see a consistent state, and the caller cannot write new documents that a later slice would delete.
fn drop_index<const IDEMPOTENT: bool, const DELETES_BY_DEFAULT: bool>(
    context: &mut Context<'_>,
    call: &mut Call<'_>,
) -> CmdResult {
    // The coordinator has had the documents deleted before it asks the leader to drop the index.
    let deletes = deletes_documents(call, DELETES_BY_DEFAULT)? && context.env.role.scope().is_none();
    let Some(index) = context.find(call.arg(1))? else {
        return already_done::<IDEMPOTENT>("Unknown Index name", call);
    };
    let (name, prefixes) = (index.definition.name.clone(), index.definition.prefixes.clone());
    if call.woken_by.is_some() && !index.is_being_dropped {
        // Since the previous slice, the name has come to stand for documents that the caller did not ask to delete.
        return Err(CmdError::Fixed("ERR the index was replaced while its documents were being deleted"));
    }
    if deletes {
        context.check_access(&prefixes, KeyAccess::Delete)?;
        let is_large = context.ks.db(INDEXED_DB).len() > MAX_KEYS_INDEXED_AT_ONCE;
        if !delete_slice(context, &name, call, is_large && call.caller.origin == Origin::Client) {
            call.fx.replicate = Replicate::Rewritten;
            let wait = BlockOn::new(WaitFor::Retry, [&name[..]].into_iter(), None);
            // Later slices use the name of the index, because an alias can move to another index meanwhile.
            let mut argv = Argv::with_capacity(3, 0);
            [call.arg(0), &name[..], &b"DD"[..]].into_iter().for_each(|word| argv.push(word));
            call.block_on(BlockOn { retry_at: Some(call.now.plus(1)), ..wait.rerun_as(argv) });
            return Ok(());
        }
    }
    let index = context.search.indexes.remove(&name).ok_or_else(|| no_such_index(&name))?;
    context.search.discard(index);
    call.replicate_as(&[b"FT._DROPINDEXIFX", &name]);
    call.fx.dirty += 1;
    call.reply.ok();
    Ok(())
}

/// Returns true if the options of FT.DROPINDEX or FT.DROP ask for the deletion of the documents.
pub(crate) fn deletes_documents(call: &Call<'_>, by_default: bool) -> Result<bool, CmdError> {
    call.args.from(2).try_fold(by_default, |deletes, option| match &option.to_ascii_uppercase()[..] {
        b"DD" => Ok(true),
        b"KEEPDOCS" | b"_FORCEKEEPDOCS" => Ok(false),
        // Clients send an empty argument in place of an option.
        b"" => Ok(deletes),
        _ => Err(CmdError::Fixed("Unknown argument")),
    })
}

/// Deletes the keys of an index, or one slice of them if the caller can be blocked. Returns true if none is left.
pub(crate) fn delete_slice(context: &mut Context<'_>, name: &[u8], call: &mut Call<'_>, may_block: bool) -> bool {
    let Some(index) = context.search.indexes.get_mut(name) else { return true };
    index.is_being_dropped = true;
    let mut deadline = if may_block { Deadline::slice(context.env.clock) } else { Deadline::NEVER };
    index.continue_scan(context.ks.db(INDEXED_DB), &mut deadline);
    let foreign = context.env.role.scope().map(|scope| index.docs_outside(scope)).unwrap_or_default();
    for doc in index.docs() - foreign {
        let key = index.key(doc).to_vec();
        if context.ks.delete_in(INDEXED_DB, &key, call) {
            call.modified_in(INDEXED_DB, &key, event::DEL, 1);
            call.fx.also_propagate(INDEXED_DB, &[b"DEL", &key]);
        }
        if may_block {
            // The stream of key changes would do this after the command, outside the time limit.
            index.on_removed(&key);
        }
        if deadline.check() {
            return false;
        }
    }
    !index.is_scanning()
}

fn add_alias<const IDEMPOTENT: bool>(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    check_alias_target(context, call)?;
    if context.search.resolve(call.arg(1)).is_some() {
        return already_done::<IDEMPOTENT>("Alias already exists", call);
    }
    context.index(call.arg(2))?.definition.aliases.insert(call.arg(1).to_vec());
    succeed_as("FT._ALIASADDIFNX", call)
}

fn check_alias_target(context: &mut Context<'_>, call: &Call<'_>) -> CmdResult {
    if context.find(call.arg(2))?.is_none_or(|index| index.definition.name != call.arg(2)) {
        Err(CmdError::Fixed("Unknown index name (or name is an alias itself)"))
    } else if context.search.indexes.contains_key(call.arg(1)) {
        Err(CmdError::Fixed("Alias conflicts with an existing index name"))
    } else {
        Ok(())
    }
}

/// Removes an alias. Returns false if it does not exist.
fn remove_alias(context: &mut Context<'_>, alias: &[u8]) -> Result<bool, CmdError> {
    let mut definitions = context.search.indexes.values().map(|index| &index.definition);
    let Some(owner) = definitions.find(|definition| definition.aliases.contains(alias)) else { return Ok(false) };
    let name = owner.name.clone();
    Ok(context.index(&name)?.definition.aliases.remove(alias))
}

fn update_alias(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    check_alias_target(context, call)?;
    remove_alias(context, call.arg(1))?;
    context.index(call.arg(2))?.definition.aliases.insert(call.arg(1).to_vec());
    // A replica that runs Redis 8.0 crashes on FT.ALIASUPDATE, and Redis Stack does not know `_FT.ALIASUPDATE`.
    call.replicate_as(&[b"FT._ALIASDELIFX", call.arg(1)]);
    succeed_as("FT._ALIASADDIFNX", call)
}

fn delete_alias<const IDEMPOTENT: bool>(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    if call.caller.must_obey() && context.search.versions.apply_marker(call.arg(1), call.fx) {
        call.fx.replicate = Replicate::Rewritten;
        call.reply.ok();
        return Ok(());
    }
    match remove_alias(context, call.arg(1))? {
        true => succeed_as("FT._ALIASDELIFX", call),
        false => already_done::<IDEMPOTENT>("Alias does not exist", call),
    }
}

/// Queries expand synonyms, so no document needs to be indexed again.
fn update_synonyms(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let (synonyms, group) = (&mut context.index(call.arg(1))?.definition.synonyms, call.arg(2).to_vec());
    for word in call.args.from(if call.args.is(3, "skipinitialscan") { 4 } else { 3 }) {
        let groups = synonyms.entry(folded(word)).or_default();
        if !groups.contains(&group) {
            groups.push(group.clone());
        }
    }
    // Redis Stack knows only the name without `_`, but a replica that runs Redis 8.0 crashes on that name.
    succeed_as("_FT.SYNUPDATE", call)
}
