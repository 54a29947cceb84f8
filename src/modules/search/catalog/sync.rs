//! Brings the catalog of another master up to date.
//!
//! Each master regularly sends a hash of its versions to another. If the receiver's hash differs, it answers with its
//! versions, and the first master then sends the entries that are newer on its side. The receiver runs the commands that
//! turn its own entries into those, so its replicas and its AOF get ordinary commands.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::codec::{Codec, codec};
use redstart_base::resp::{Argv, ReplyBuf};
use redstart_store::call::{Args, Call, Caller, CmdResult, Origin};

use super::{Entry, Name, Version, Words};
use crate::context::{Context, Environment, Unrestricted};
use crate::search::schema::Definition;
use crate::search::{INDEXED_DB, Search, commands};
use crate::shards::{MALFORMED, Role};

const CREATE: &[u8] = b"FT._CREATEIFNX";
const ADD_FIELD: &[u8] = b"FT._ALTERIFNX";
const ADD_SYNONYMS: &[u8] = b"FT.SYNUPDATE";
const ADD_ALIAS: &[u8] = b"FT._ALIASADDIFNX";
const ADD_WORDS: &[u8] = b"FT.DICTADD";
const SKIP_SCAN: &[u8] = b"SKIPINITIALSCAN";
/// The most words of a dictionary in one command.
const WORDS_PER_COMMAND: usize = 1024;

#[derive(Debug)]
enum Notice {
    Digest(u64),
    Versions(Vec<(Name, Version)>),
    Entries(Vec<Entry>),
}
codec!(enum Notice { 0 => Digest(hash), 1 => Versions(versions), 2 => Entries(entries) });

impl Search {
    /// Returns the versions that this node offers to others.
    fn offered_versions(&self) -> Vec<(Name, Version)> {
        self.versions.known().collect()
    }

    /// Returns the periodic notice for another master, or `None` if this node has nothing to offer.
    pub(crate) fn notice(&mut self, has_slots: bool) -> Option<Vec<u8>> {
        // An empty node that joins may bring definitions of its own. They must not replace those of the cluster.
        if has_slots {
            self.existing_names().iter().for_each(|name| _ = self.version(name));
            self.versions.0.values_mut().for_each(|version| version.number = version.number.max(1));
        }
        let versions = self.offered_versions();
        (!versions.is_empty()).then(|| Notice::Digest(digest(&versions)).encode())
    }
}

fn digest(versions: &Vec<(Name, Version)>) -> u64 {
    twox_hash::XxHash3_64::oneshot(&versions.encode())
}

/// Handles another master's notice, which is the step. The answer, if there is one, is a notice for that master.
pub(crate) fn on_notice(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let own = context.search.offered_versions();
    match context.step()?.ok_or(MALFORMED)? {
        Notice::Digest(hash) if hash == digest(&own) => Ok(()),
        Notice::Digest(_) => context.answer(&Notice::Versions(own)),
        Notice::Versions(theirs) => {
            let theirs: BTreeMap<Name, Version> = theirs.into_iter().collect();
            let newer = own.into_iter().filter(|(name, version)| Some(version) > theirs.get(name));
            let entry = |(name, version)| Entry { commands: context.search.commands_of(&name), name, version };
            let entries: Vec<Entry> = newer.map(entry).collect();
            if entries.is_empty() { Ok(()) } else { context.answer(&Notice::Entries(entries)) }
        }
        Notice::Entries(entries) => store(context, call, entries),
    }
}

/// Replaces this node's entries with those of `entries` that are newer.
pub(super) fn store(context: &mut Context<'_>, call: &mut Call<'_>, mut entries: Vec<Entry>) -> CmdResult {
    entries.retain(|entry| Some(entry.version) > context.search.version(&entry.name));
    for entry in &entries {
        if let Name::Index(name) = &entry.name {
            // Checks the permissions of a step's user for the index that the entry replaces.
            context.find(name)?;
        }
    }
    if !context.ks.db(INDEXED_DB).is_empty() {
        entries.retain(|entry| !context.search.keep_after_flush(entry, call));
    }
    let is_addition = |words: &Words| {
        words.len() > 2 && [CREATE, ADD_FIELD, ADD_SYNONYMS, ADD_ALIAS, ADD_WORDS].contains(&&words[0][..])
    };
    if !entries.iter().flat_map(|entry| &entry.commands).all(is_addition) {
        return Err(MALFORMED);
    }
    let edits: Vec<Edit> =
        entries.iter().map(|entry| Edit::new(entry, &context.search.commands_of(&entry.name))).collect();
    // All removals come first, because an alias can move from one entry to another.
    for words in edits.iter().flat_map(|edit| &edit.removals).chain(edits.iter().flat_map(|edit| &edit.additions)) {
        replay(context, call, words)?;
    }
    for Entry { name, version, commands } in entries {
        // Two masters may have given one alias to different indexes. The others must learn which of them has it here.
        let has_aliases = named(&commands, &[ADD_ALIAS]).next().is_some();
        if has_aliases && named(&context.search.commands_of(&name), &[ADD_ALIAS]).ne(named(&commands, &[ADD_ALIAS])) {
            let version = context.search.next_version(&name, version.number, call.now);
            context.search.versions.publish(name, version, call.fx);
        } else {
            context.search.versions.publish(name, version, call.fx);
        }
    }
    Ok(())
}

/// Runs a command as a replica would run it.
fn replay(context: &mut Context<'_>, call: &mut Call<'_>, words: &Words) -> CmdResult {
    let command = commands::ALL.iter().find(|command| command.spec.name.as_bytes().eq_ignore_ascii_case(&words[0]));
    let command = command.filter(|command| command.spec.arity_fits(words.len())).ok_or(MALFORMED)?;
    let mut argv = Argv::new();
    words.iter().for_each(|word| argv.push(word));
    let caller = Caller { db: INDEXED_DB, origin: Origin::Internal, replayed: true, ..Caller::default() };
    let reply = &mut ReplyBuf::default();
    let mut call = Call { args: Args::of(&argv), caller: &caller, now: call.now, woken_by: None, reply, fx: call.fx };
    let (clock, config) = (context.env.clock, &mut *context.env.config);
    let env = Environment { clock, permissions: &Unrestricted, config, role: Role::Standalone };
    (command.run)(&mut Context { ks: context.ks, search: context.search, labels: context.labels, env }, &mut call)
}

/// Creates an index unless it exists. The AOF gets ordinary commands, which Redis knows too.
pub(crate) fn restore_index(context: &mut Context<'_>, call: &mut Call<'_>, definition: &Definition) -> CmdResult {
    if context.search.indexes.contains_key(&definition.name) {
        return Ok(());
    }
    creation_commands(definition).iter().try_for_each(|words| replay(context, call, words))
}

/// Returns the commands that create an index and make it scan the existing keys.
pub(crate) fn creation_commands(definition: &Definition) -> Vec<Words> {
    Edit::of_index(&definition.name, &[], &definition.to_commands()).additions
}

/// The commands that turn one state of an entry into another.
#[derive(Debug, Default, PartialEq)]
struct Edit {
    removals: Vec<Words>,
    additions: Vec<Words>,
}

fn command(name: &[u8], argument: &[u8]) -> Words {
    vec![name.to_vec(), argument.to_vec()]
}

fn named<'a>(commands: &'a [Words], names: &'a [&[u8]]) -> impl Iterator<Item = &'a Words> {
    commands.iter().filter(|words| names.contains(&&words[0][..]))
}

impl Edit {
    fn new(new: &Entry, old: &[Words]) -> Edit {
        match &new.name {
            Name::Index(name) => Edit::of_index(name, old, &new.commands),
            Name::Dictionary(name) => Edit::of_dictionary(name, old, &new.commands),
        }
    }

    /// Keeps the index, and with it the indexed documents, if the new definition only extends the old one.
    fn of_index(name: &[u8], mut old: &[Words], new: &[Words]) -> Edit {
        let mut edit = Edit::default();
        if !old.is_empty() && !is_extension(old, new) {
            edit.removals.push(command(b"FT._DROPINDEXIFX", name));
            old = &[];
        }
        let (in_old, in_new) = (BTreeSet::from_iter(old), BTreeSet::from_iter(new));
        let lost_aliases = named(old, &[ADD_ALIAS]).filter(|words| !in_new.contains(words));
        edit.removals.extend(lost_aliases.map(|words| command(b"FT._ALIASDELIFX", &words[1])));
        let is_missing = |words: &&Words| !in_old.contains(*words) && (old.is_empty() || words[0] != CREATE);
        edit.additions = new.iter().filter(is_missing).cloned().collect();

        // The commands that add fields skip the existing keys. Let the last of them index those keys.
        let has_option =
            |words: &Words| words.iter().take_while(|word| *word != b"SCHEMA").any(|word| word == SKIP_SCAN);
        let skips_scan = named(&edit.additions, &[CREATE]).any(has_option);
        if let Some(words) = edit.additions.iter_mut().rfind(|words| words[0] == ADD_FIELD && !skips_scan) {
            words.remove(2);
        }
        edit
    }

    fn of_dictionary(name: &[u8], old: &[Words], new: &[Words]) -> Edit {
        let [old, new] =
            [old, new].map(|commands| commands.iter().flat_map(|words| &words[2..]).collect::<BTreeSet<_>>());
        let commands = |command_name: &[u8], words: Vec<Vec<u8>>| {
            words.chunks(WORDS_PER_COMMAND).map(|chunk| [&command(command_name, name), chunk].concat()).collect()
        };
        Edit {
            removals: commands(b"FT.DICTDEL", old.difference(&new).copied().cloned().collect()),
            additions: commands(ADD_WORDS, new.difference(&old).copied().cloned().collect()),
        }
    }
}

/// Returns true if the index of `new` has the options, the fields and the synonyms of `old`, and possibly more.
fn is_extension(old: &[Words], new: &[Words]) -> bool {
    let mut schema = named(new, &[CREATE, ADD_FIELD]);
    let synonyms = |commands| {
        let groups = named(commands, &[ADD_SYNONYMS]);
        groups.flat_map(|words| words[3..].iter().map(|word| (&words[2], word))).collect::<BTreeSet<_>>()
    };
    named(old, &[CREATE, ADD_FIELD]).all(|words| schema.next().map(without_index_all) == Some(without_index_all(words)))
        && synonyms(old).is_subset(&synonyms(new))
}

/// Masters can disagree on INDEXALL, because releases up to 0.6.0 do not store it. That is no reason to rebuild an index.
fn without_index_all(words: &Words) -> Words {
    let position = words.windows(2).position(|pair| pair[0] == b"INDEXALL" && pair[1] == b"ENABLE");
    position.map_or_else(|| words.clone(), |at| [&words[..at], &words[at + 2..]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(lines: &[&str]) -> Vec<Words> {
        lines.iter().map(|line| line.split(' ').map(Vec::from).collect()).collect()
    }

    const FIRST: &str = "FT._CREATEIFNX i SCHEMA a TEXT";
    const SECOND: &str = "FT._ALTERIFNX i SKIPINITIALSCAN SCHEMA ADD b TAG";

    #[test]
    fn extended_index_is_kept_and_scanned_for_its_new_field() {
        let old = commands(&[FIRST, "FT.SYNUPDATE i g SKIPINITIALSCAN x", "FT._ALIASADDIFNX gone i"]);
        let new = commands(&[FIRST, SECOND, "FT.SYNUPDATE i g SKIPINITIALSCAN x y"]);
        let removals = commands(&["FT._ALIASDELIFX gone"]);
        let additions = commands(&["FT._ALTERIFNX i SCHEMA ADD b TAG", "FT.SYNUPDATE i g SKIPINITIALSCAN x y"]);
        assert_eq!(Edit::of_index(b"i", &old, &new), Edit { removals, additions });
    }

    #[test]
    fn index_that_loses_a_field_or_a_synonym_is_replaced() {
        for lost in [SECOND, "FT.SYNUPDATE i g SKIPINITIALSCAN x"] {
            let expected = Edit { removals: commands(&["FT._DROPINDEXIFX i"]), additions: commands(&[FIRST]) };
            assert_eq!(Edit::of_index(b"i", &commands(&[FIRST, lost]), &commands(&[FIRST])), expected);
        }
    }

    #[test]
    fn index_that_differs_only_in_indexall_is_kept() {
        let (with_option, alias) = ("FT._CREATEIFNX i INDEXALL ENABLE SCHEMA a TEXT", "FT._ALIASADDIFNX a i");
        for (old, new) in [(FIRST, with_option), (with_option, FIRST)] {
            let expected = Edit { removals: Vec::new(), additions: commands(&[alias]) };
            assert_eq!(Edit::of_index(b"i", &commands(&[old]), &commands(&[new, alias])), expected);
        }
    }

    #[test]
    fn dictionary_gets_only_the_difference() {
        let edit = Edit::of_dictionary(b"d", &commands(&["FT.DICTADD d a b"]), &commands(&["FT.DICTADD d b c"]));
        assert_eq!(edit, Edit { removals: commands(&["FT.DICTDEL d a"]), additions: commands(&["FT.DICTADD d c"]) });
    }

    crate::samples::codec_samples!(catalog: Notice);
}
