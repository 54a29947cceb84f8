//! Dictionaries: named sets of words that belong to no key, with the FT.DICT commands.
//!
//! RediSearch uses them for spelling correction. Snapshots hold them in the auxiliary record `scdtype00`.
//!
//! Invariants: no dictionary and no word is empty.
//!
//! Counterpart in RediSearch: `dictionary.c`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_store::call::{Call, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::value::module::{ItemReader, ItemWriter, LoadError};

use super::catalog::{Subject, change};
use super::commands::SPEC;
use crate::context::{Context, ContextCommand};

/// The name and the version of the auxiliary record, which follows the keys.
pub(super) const NAME: &str = "scdtype00";
pub(super) const VERSION: u16 = 1;
/// The most words in one command of an AOF rewrite.
const WORDS_PER_COMMAND: usize = 64;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Dictionaries(BTreeMap<Vec<u8>, BTreeSet<Box<[u8]>>>);

impl Dictionaries {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.keys().map(Vec::as_slice)
    }

    pub(super) fn words(&self, name: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.0.get(name).into_iter().flatten().map(|word| &**word)
    }

    /// Adds words, and returns the number of those that are new.
    fn add<'a>(&mut self, name: &[u8], words: impl Iterator<Item = &'a [u8]>) -> usize {
        let mut words = words.filter(|word| !word.is_empty()).peekable();
        if words.peek().is_none() {
            return 0;
        }
        let dictionary = self.0.entry(name.to_vec()).or_default();
        words.filter(|word| dictionary.insert((*word).into())).count()
    }

    /// Removes words, and returns the number of those that existed.
    fn remove<'a>(&mut self, name: &[u8], words: impl Iterator<Item = &'a [u8]>) -> usize {
        let Some(dictionary) = self.0.get_mut(name) else { return 0 };
        let removed = words.filter(|word| dictionary.remove(*word)).count();
        if dictionary.is_empty() {
            self.0.remove(name);
        }
        removed
    }

    /// Adds the words of loaded dictionaries.
    pub(super) fn merge(&mut self, other: Dictionaries) {
        other.0.into_iter().for_each(|(name, mut words)| self.0.entry(name).or_default().append(&mut words));
    }

    pub(super) fn save(&self, out: &mut dyn ItemWriter) {
        out.unsigned(self.0.len() as u64);
        for (name, words) in &self.0 {
            out.string(&[&name[..], b"\0"].concat());
            out.unsigned(words.len() as u64);
            for word in words {
                out.string(&[&word[..], b"\0"].concat());
                // A score, which RediSearch always sets to 1.
                out.double(1.0);
            }
        }
    }

    pub(super) fn load(input: &mut dyn ItemReader) -> Result<Dictionaries, LoadError> {
        let without_terminator = |mut string: Vec<u8>| {
            string.pop();
            string
        };
        let mut dictionaries = Dictionaries::default();
        for _ in 0..input.unsigned()? {
            let (name, mut words) = (without_terminator(input.string()?), Vec::new());
            for _ in 0..input.unsigned()? {
                words.push(without_terminator(input.string()?));
                input.double()?;
            }
            dictionaries.add(&name, words.iter().map(Vec::as_slice));
        }
        Ok(dictionaries)
    }

    /// Returns the commands that create the dictionaries, for an AOF rewrite.
    pub(super) fn to_commands(&self) -> impl Iterator<Item = Vec<Vec<u8>>> {
        self.0.iter().flat_map(|(name, words)| {
            let mut words = words.iter().map(|word| word.to_vec()).peekable();
            std::iter::from_fn(move || {
                words.peek()?;
                Some(
                    [b"FT.DICTADD".to_vec(), name.clone()]
                        .into_iter()
                        .chain(words.by_ref().take(WORDS_PER_COMMAND))
                        .collect(),
                )
            })
        })
    }
}

const ADD: Spec = Spec {
    name: "ft.dictadd",
    arity: -3,
    flags: WRITE.or(DENYOOM),
    complexity: "O(log N) per word, for a dictionary of N words.",
    summary: "Adds words to a dictionary.",
    syntax: "dict term [term ...]",
    undo: Undo::Repeat,
    ..SPEC
};
const DELETE: Spec =
    Spec { name: "ft.dictdel", flags: WRITE, summary: "Deletes words from a dictionary.", undo: Undo::Repeat, ..ADD };
const DUMP: Spec = Spec {
    name: "ft.dictdump",
    arity: 2,
    flags: READONLY,
    complexity: "O(N) for a dictionary of N words.",
    summary: "Returns all words of a dictionary.",
    syntax: "dict",
    ..SPEC
};

pub(super) const COMMANDS: &[ContextCommand] = &[
    Command::new(dictadd, ADD),
    Command::new(dictdel, DELETE),
    Command::new(dictdump, DUMP),
    // The spellings that Redis 8 propagates.
    Command::new(dictadd, Spec { name: "_ft.dictadd", ..ADD }),
    Command::new(dictdel, Spec { name: "_ft.dictdel", ..DELETE }),
];

fn dictadd(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    change(context, call, Subject::Dictionary, |context, call| {
        reply_changed(context.search.dictionaries.add(call.arg(1), call.args.from(2)), call)
    })
}

fn dictdel(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    change(context, call, Subject::Dictionary, |context, call| {
        reply_changed(context.search.dictionaries.remove(call.arg(1), call.args.from(2)), call)
    })
}

fn reply_changed(words: usize, call: &mut Call<'_>) -> CmdResult {
    call.fx.dirty += words as u64;
    call.reply.len_of(words);
    Ok(())
}

fn dictdump(context: &mut Context<'_>, call: &mut Call<'_>) -> CmdResult {
    let words = context.search.dictionaries.0.get(call.arg(1));
    call.reply.set(words.map_or(0, BTreeSet::len));
    words.into_iter().flatten().for_each(|word| call.reply.bulk(word));
    Ok(())
}

#[cfg(test)]
mod tests {
    use redstart_store::value::module::ItemBuffer;

    use super::*;

    #[test]
    fn dictionaries_load_what_they_save_and_disappear_when_empty() {
        let words = |words: &'static str| words.split(',').map(str::as_bytes);
        let (mut all, mut items) = (Dictionaries::default(), ItemBuffer::default());
        assert_eq!((all.add(b"none", words("")), all.add(b"d", words("b,a,,b"))), (0, 2));
        all.save(&mut items);
        assert_eq!(Dictionaries::load(&mut items).as_ref(), Ok(&all));
        assert_eq!(all.remove(b"d", words("a,b,c")), 2);
        assert!(all.is_empty());
    }
}
