//! The JSON.* commands: the command table and what the handlers share.
//!
//! With a JSONPath, a command replies with an array that has one result for each match, or null for a match of the wrong
//! type. With a legacy path, it replies with one result: that of the first match if it reads, and that of the last
//! suitable match if it writes.
//!
//! Invariants: a command checks everything that can fail before it modifies a document or writes a reply. No command
//! changes the TTL of a key. A command from the master or the AOF has succeeded once, perhaps in RedisJSON, so it may use
//! the lenient syntax of that module, which is an error for a client.

mod array;
mod delete;
mod get;
mod inspect;
mod scalar;
mod set;

use redstart_base::resp::ReplyBuf;
use redstart_base::text_file;
use redstart_store::call::{Call, Class, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Expire, Keyspace, MemoryBudget, NewValue, ValueGuard};
use redstart_store::value::InlineEncoding;
use redstart_store::value::module::ModuleValue;

use super::builder::Parsed;
use super::document::Document;
use super::limits::Budget;
use super::node::Node;
use super::number::Precision;
use super::packed::ContainerKind;
use super::path::Path;
use super::text;
use super::update::Targets;
use super::view::{Json, JsonRef};

#[rustfmt::skip]
pub(super) const COMMANDS: &[DataCommand] = &[
    array::ARRAPPEND, array::ARRINDEX, array::ARRINSERT, inspect::ARRLEN, array::ARRPOP, array::ARRTRIM, delete::CLEAR,
    inspect::DEBUG, inspect::DEBUG_HELP, inspect::DEBUG_MEMORY, delete::DEL, delete::FORGET, get::GET, set::MERGE,
    get::MGET, set::MSET, scalar::NUMINCRBY, scalar::NUMMULTBY, scalar::NUMPOWBY, inspect::OBJKEYS, inspect::OBJLEN,
    get::RESP, set::SET, scalar::STRAPPEND, inspect::STRLEN, scalar::TOGGLE, inspect::TYPE,
];

/// Defaults for the specifications of commands that read one document.
const READ_SPEC: Spec = Spec {
    arity: -2,
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    acl: Categories::JSON,
    group: Group::Module,
    complexity: "O(log N) for a path of single names and indexes, otherwise O(N), for a document of size N.",
    syntax: "key [path]",
    ..Spec::BASE
};

/// Defaults for the specifications of commands that modify one document.
const WRITE_SPEC: Spec = Spec {
    flags: WRITE,
    keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    ..READ_SPEC
};

const NO_KEY: CmdError = CmdError::Fixed("ERR could not perform this operation on a key that doesn't exist");
const NO_PATH: CmdError = CmdError::Fixed("ERR Path does not exist");
const NO_ARRAY: CmdError = CmdError::Fixed("ERR Path does not exist or not an array");

const fn event(name: &'static str) -> Event {
    Event::new(Class::MODULE, name)
}

/// Returns the budget of a command on the document `root`. A command from the master or the AOF has already succeeded
/// once, so it must not fail here.
#[inline]
fn budget_for(call: &Call<'_>, root: JsonRef<'_>) -> Budget {
    if call.caller.skips_size_limits() { Budget::UNLIMITED } else { Budget::for_document(root.size()) }
}

/// Returns the memory available for copying a value to the matches of `path`. A static path makes no copies.
#[inline]
fn memory_for(ks: &Keyspace, call: &Call<'_>, path: &Path<'_>) -> MemoryBudget {
    if path.steps().is_some() { MemoryBudget::UNLIMITED } else { ks.memory_budget(call) }
}

fn check_max_args(call: &Call<'_>, max: usize, name: &'static str) -> CmdResult {
    if call.args.len() > max && !call.caller.must_obey() { Err(CmdError::Arity(name.into())) } else { Ok(()) }
}

/// Parses the path at argument `index`.
#[inline]
fn path_at<'a>(call: &Call<'a>, index: usize) -> Result<Path<'a>, CmdError> {
    let text = call.arg(index);
    if !(text.ends_with(b" ") && call.caller.must_obey()) {
        return Path::parse(text);
    }
    // RedisJSON ignores trailing spaces, but only after it has decided that `$ ` is a legacy path to the member `$`.
    Path::parse(match text.trim_ascii_end() {
        b"$" => b".$",
        trimmed => trimmed,
    })
}

/// Parses the path at argument `index`, which defaults to the root.
fn optional_path<'a>(call: &Call<'a>, index: usize) -> Result<Path<'a>, CmdError> {
    if index < call.args.len() { path_at(call, index) } else { Ok(Path::LEGACY_ROOT) }
}

/// Runs a command that writes only at the path in argument 2, so that an index of other paths can ignore it.
#[inline]
fn within_path(ks: &mut Keyspace, call: &mut Call<'_>, handler: DataHandler) -> CmdResult {
    let path: &[u8] = if call.args.len() > 2 { call.arg(2) } else { b"$" };
    // An index parses the path again, without the rule of `path_at` for trailing spaces.
    let path: &[u8] = if path.last() == Some(&b' ') { b"$" } else { path };
    ks.write_part(call.arg(1), path, |ks| handler(ks, call))
}

/// Creates or replaces a whole document. The keyspace can free a large old document in the background.
fn store(ks: &mut Keyspace, key: &[u8], root: Node, call: &mut Call<'_>) {
    let document = Document::new(root);
    match document.as_inline().filter(|bytes| NewValue::fits(bytes)) {
        Some(bytes) => ks.set(key, NewValue::Small(InlineEncoding::Module, bytes), Expire::Keep, call),
        None => ks.set(key, NewValue::of(document), Expire::Keep, call),
    }
}

/// Creates an empty document if the master or the AOF adds to a root of this `kind` and the key is missing. Older releases
/// of RedisJSON keep a document that JSON.DEL has emptied, and the JSON.DEL does not show which release has sent it.
#[inline]
fn restore_emptied(ks: &mut Keyspace, key: &[u8], kind: ContainerKind, call: &mut Call<'_>) -> CmdResult {
    if call.caller.must_obey() && !ks.exists_for_write::<Document>(key, call)? {
        store(ks, key, Node::empty(kind), call);
    }
    Ok(())
}

#[inline]
fn parse_value(text: &[u8], precision: Option<Precision>) -> Result<Parsed, CmdError> {
    text::parse(text, precision).map_err(|error| {
        // The mark is not skipped, because RedisJSON would reject the command in the AOF or the replication stream.
        let cause = match text_file::has_bom_or_is_utf16(text) {
            true => ": the text has a byte order mark or is UTF-16. Save it as UTF-8 without a byte order mark",
            false => "",
        };
        CmdError::text(format!("ERR {error}{cause}"))
    })
}

fn wrong_type(expected: &str, found: Json<'_>) -> CmdError {
    CmdError::text(format!("WRONGTYPE wrong type of path value - expected {expected} but found {}", found.type_name()))
}

/// Writes an array with the result of each match, or null where there is none.
fn reply_each<T>(
    reply: &mut ReplyBuf,
    results: impl ExactSizeIterator<Item = Option<T>>,
    write: impl Fn(&mut ReplyBuf, T),
) {
    reply.array(results.len());
    for result in results {
        match result {
            Some(result) => write(reply, result),
            None => reply.null(),
        }
    }
}

/// Writes the results of an update: all of them for a JSONPath, and the last one for a legacy path.
fn reply_updated<T>(reply: &mut ReplyBuf, path: &Path<'_>, results: Vec<Option<T>>, write: impl Fn(&mut ReplyBuf, T)) {
    if !path.is_legacy() {
        reply_each(reply, results.into_iter(), write);
    } else if let Some(last) = results.into_iter().flatten().next_back() {
        write(reply, last);
    }
}

/// An update of the document at argument 1 that has been planned but not applied.
struct Update<'k> {
    document: ValueGuard<'k, Document>,
    targets: Targets,
    budget: Budget,
    memory: MemoryBudget,
}

impl<'k> Update<'k> {
    /// Finds the matches of `path` for which `accept` returns true. Fails if the key does not exist.
    fn plan<'c: 'k>(
        ks: &'k mut Keyspace,
        call: &mut Call<'c>,
        path: &Path<'_>,
        accept: &mut dyn FnMut(Json<'_>) -> Result<bool, CmdError>,
    ) -> Result<Update<'k>, CmdError> {
        let memory = memory_for(ks, call, path);
        let document = ks.write_typed::<Document>(call.arg(1), call)?.ok_or(NO_KEY)?;
        let mut budget = budget_for(call, document.root());
        let targets = Targets::find(document.root(), path, &mut budget, accept)?;
        Ok(Update { document, targets, budget, memory })
    }

    /// Fails with `error` if a legacy path has no suitable match, because the command then has nothing to reply.
    fn require_legacy_target(&self, path: &Path<'_>, error: CmdError) -> CmdResult {
        if path.is_legacy() && self.targets.is_empty() { Err(error) } else { Ok(()) }
    }

    /// Checks that a value of the given depth and size may be added to every target.
    fn check_value(&mut self, depth: usize, size: usize) -> CmdResult {
        self.targets.check_value(depth, size, &mut self.budget)?;
        self.memory.claim(self.budget.copied as u64)
    }

    /// Applies `change` to each target and returns the result for each match. The caller records the modification.
    fn edit<T>(mut self, change: impl FnMut(&mut Node) -> T) -> Vec<Option<T>> {
        self.document.modify(|root| self.targets.edit(root, change))
    }

    /// Like `edit`, but also records the modification if there is a target.
    fn apply<T>(self, call: &mut Call<'_>, event: Event, change: impl FnMut(&mut Node) -> T) -> Vec<Option<T>> {
        let has_targets = !self.targets.is_empty();
        let results = self.edit(change);
        if has_targets {
            call.modified(call.arg(1), event, 1);
        }
        results
    }
}
