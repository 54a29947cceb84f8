//! Auto-complete suggestions: the key type `trietype0` and the FT.SUG commands.
//!
//! The suggestions are sorted by their lowercase form, so the completions of a prefix are one range of a B-tree.
//!
//! Invariants: no score is NaN, and no suggestion is empty.
//!
//! Counterpart in RediSearch: `suggest.c`, `trie_type.c`.

use std::collections::BTreeMap;
use std::ops::Bound;

use redstart_base::float::{DoubleFormat, parse_f64};
use redstart_base::num::parse_u64;
use redstart_store::call::{Call, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Expire, Keyspace, NewValue};
use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::commands::SPEC;

const DEFAULT_RESULTS: usize = 5;
/// The longest prefix of FT.SUGGET in characters.
const MAX_PREFIX_CHARS: usize = 100;
/// The approximate bytes that a suggestion takes in the B-tree, in addition to its strings.
const ENTRY_OVERHEAD: usize = 72;
/// Separates the lowercase form from the original in a key. Like `AFTER_ALL`, it does not occur in UTF-8.
const SEPARATOR: u8 = 0xfe;
/// A prefix with this byte appended sorts after all keys that begin with the prefix.
const AFTER_ALL: u8 = 0xff;

#[derive(Clone, Debug, Default)]
pub(super) struct Suggestions {
    /// The key is the lowercase form, `SEPARATOR`, and the suggestion as it was added.
    entries: BTreeMap<Box<[u8]>, Entry>,
    memory: usize,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    score: f32,
    /// Empty if there is no payload.
    payload: Box<[u8]>,
}

#[derive(Debug)]
struct Completion<'a> {
    string: &'a [u8],
    score: f32,
    payload: &'a [u8],
}

fn lowercase(string: &[u8]) -> String {
    String::from_utf8_lossy(string).chars().flat_map(char::to_lowercase).collect()
}

fn key_of(string: &[u8]) -> Box<[u8]> {
    [lowercase(string).as_bytes(), &[SEPARATOR], string].concat().into()
}

/// Returns the lowercase form and the original of a key.
fn split_key(key: &[u8]) -> (&str, &[u8]) {
    let len = memchr::memchr(SEPARATOR, key).expect("every key has a separator");
    (str::from_utf8(&key[..len]).unwrap_or_default(), &key[len + 1..])
}

/// Returns the smallest edit distance, 0 or 1, between `prefix` and a prefix of `word`. If it is larger, the error is
/// the number of bytes at the start of `word` that rule out a match, or `None` if a longer word could still match.
fn prefix_distance(prefix: &[char], word: &str) -> Result<u8, Option<usize>> {
    // `row[i]` is the distance between `prefix[..i]` and the part of `word` that was read, limited to 2.
    let mut row: Vec<u8> = (0..=prefix.len()).map(|len| len.min(2) as u8).collect();
    let mut best = row[prefix.len()];
    for (offset, letter) in word.char_indices() {
        let mut diagonal = row[0];
        row[0] = 2.min(diagonal + 1);
        for (i, wanted) in prefix.iter().enumerate() {
            let distance = (diagonal + u8::from(*wanted != letter)).min(row[i] + 1).min(row[i + 1] + 1);
            diagonal = std::mem::replace(&mut row[i + 1], distance.min(2));
        }
        best = best.min(row[prefix.len()]);
        if row.iter().all(|distance| *distance == 2) {
            return if best < 2 { Ok(best) } else { Err(Some(offset + letter.len_utf8())) };
        }
    }
    if best < 2 { Ok(best) } else { Err(None) }
}

impl Suggestions {
    fn score_of(&self, string: &[u8]) -> Option<f32> {
        self.entries.get(&key_of(string)).map(|entry| entry.score)
    }

    /// Adds or updates a suggestion. Without a new payload, it keeps its old one.
    fn insert(&mut self, string: &[u8], score: f32, payload: Option<&[u8]>) {
        let entry = self.entries.entry(key_of(string)).or_insert_with_key(|key| {
            self.memory += key.len() + ENTRY_OVERHEAD;
            Entry::default()
        });
        entry.score = score;
        if let Some(payload) = payload {
            self.memory = self.memory - entry.payload.len() + payload.len();
            entry.payload = payload.into();
        }
    }

    /// Removes a suggestion. Returns true if it existed.
    fn remove(&mut self, string: &[u8]) -> bool {
        let Some((key, entry)) = self.entries.remove_entry(&key_of(string)) else { return false };
        self.memory -= key.len() + ENTRY_OVERHEAD + entry.payload.len();
        true
    }

    fn entries_from(&self, start: &[u8]) -> impl Iterator<Item = (&[u8], &Entry)> + use<'_> {
        self.entries.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).map(|(key, entry)| (&**key, entry))
    }

    /// Visits the entries that begin with `prefix` after at most one edit, each with its distance.
    fn visit_similar<'a>(&'a self, prefix: &[char], mut visit: impl FnMut(&'a [u8], &'a Entry, u8)) {
        let mut entries = self.entries_from(b"");
        while let Some((key, entry)) = entries.next() {
            match prefix_distance(prefix, split_key(key).0) {
                Ok(distance) => visit(key, entry, distance),
                Err(Some(len)) => entries = self.entries_from(&[&key[..len], &[AFTER_ALL]].concat()),
                Err(None) => {}
            }
        }
    }

    /// Returns the best `max` completions of a lowercase prefix. A score is reduced for each edit and for the
    /// difference in length. A suggestion that equals the prefix comes first.
    fn complete<'a>(&'a self, prefix: &str, is_fuzzy: bool, max: usize) -> Vec<Completion<'a>> {
        let (letters, mut found): (Vec<char>, Vec<Completion<'a>>) = (prefix.chars().collect(), Vec::new());
        let keep_best = |found: &mut Vec<Completion<'a>>| {
            found.sort_by(|a, b| b.score.total_cmp(&a.score));
            found.truncate(max);
        };
        let mut add = |key: &'a [u8], entry: &'a Entry, distance: u8| {
            let (word, string) = split_key(key);
            let score = if word == prefix { f64::from(i32::MAX) } else { f64::from(entry.score) };
            let divisor = (1.0 + word.chars().count().abs_diff(letters.len()) as f64).sqrt();
            let score = (score * (-2.0 * f64::from(distance)).exp() / divisor) as f32;
            found.push(Completion { string, score, payload: &entry.payload });
            if found.len() / 2 > max {
                keep_best(&mut found);
            }
        };
        if is_fuzzy {
            self.visit_similar(&letters, add);
        } else {
            let range = self
                .entries_from(prefix.as_bytes())
                .take_while(|(key, _)| crate::bytes::starts_with(key, prefix.as_bytes()));
            range.for_each(|(key, entry)| add(key, entry, 0));
        }
        keep_best(&mut found);
        found
    }
}

impl ModuleValue for Suggestions {
    const NAME: &'static str = "trietype0";
    const VERSION: u16 = 1;
    type Ref<'a> = &'a Suggestions;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Suggestions, LoadError> {
        if version > 2 {
            return Err(LoadError::unknown_version(version));
        }
        let mut suggestions = Suggestions::default();
        for _ in 0..input.unsigned()? {
            // Both strings are saved with one more byte. Version 0 has no payloads.
            let (mut string, score) = (input.string()?, input.double()? as f32);
            let mut payload = if version > 0 { input.string()? } else { Vec::new() };
            if version > 1 {
                // The number of documents, which RediSearch uses only for the terms of an index.
                input.unsigned()?;
            }
            string.pop();
            payload.pop();
            if string.is_empty() || score.is_nan() {
                return Err("a suggestion is empty or its score is not a number".into());
            }
            suggestions.insert(&string, score, Some(&payload));
        }
        Ok(suggestions)
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        out.unsigned(self.entries.len() as u64);
        for (key, entry) in &self.entries {
            out.string(&[split_key(key).1, b"\0"].concat());
            out.double(entry.score.into());
            out.string(&[&entry.payload[..], b"\0"].concat());
        }
    }

    fn memory(&self) -> usize {
        self.memory
    }

    fn free_effort(&self) -> usize {
        self.entries.len()
    }
}

pub(super) const COMMANDS: &[DataCommand] = &[SUGADD, SUGDEL, SUGGET, SUGLEN];

const SUGADD: DataCommand = Command::new(
    sugadd,
    Spec {
        name: "ft.sugadd",
        arity: -4,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        complexity: "O(log N) for N suggestions.",
        summary: "Adds an auto-complete suggestion, or changes its score.",
        syntax: "key string score [INCR] [PAYLOAD payload]",
        undo: Undo::Repeat,
        ..SPEC
    },
);

fn sugadd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, string) = (call.arg(1), call.arg(2));
    let (mut is_increment, mut payload, mut options) = (false, None, call.args.from(4));
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"INCR" => is_increment = true,
            b"PAYLOAD" => payload = Some(options.next().ok_or(CmdError::Syntax)?),
            _ => return Err(CmdError::Syntax),
        }
    }
    let existing = ks.write_typed::<Suggestions>(key, call)?;
    let old_score = existing.as_ref().filter(|_| is_increment).and_then(|suggestions| suggestions.score_of(string));
    let score = parse_f64(call.arg(3)).map(|score| score as f32 + old_score.unwrap_or(0.0));
    let score = score.filter(|score| !score.is_nan()).ok_or(CmdError::Fixed("ERR invalid score"))?;
    if string.is_empty() {
        call.reply.len_of(existing.map_or(0, |suggestions| suggestions.entries.len()));
        return Ok(());
    }
    let len = existing.map(|mut suggestions| {
        suggestions.insert(string, score, payload);
        suggestions.entries.len()
    });
    if len.is_none() {
        let mut suggestions = Suggestions::default();
        suggestions.insert(string, score, payload);
        ks.set(key, NewValue::of(suggestions), Expire::Keep, call);
    }
    call.reply.len_of(len.unwrap_or(1));
    call.modified(key, Event::NONE, 1);
    Ok(())
}

const SUGDEL: DataCommand = Command::new(
    sugdel,
    Spec {
        name: "ft.sugdel",
        arity: 3,
        flags: WRITE,
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        complexity: "O(log N) for N suggestions.",
        summary: "Deletes an auto-complete suggestion. Deletes the key if no suggestion remains.",
        syntax: "key string",
        undo: Undo::RemoveElements,
        ..SPEC
    },
);

fn sugdel(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, string) = (call.arg(1), call.arg(2));
    let outcome = ks.write_typed::<Suggestions>(key, call)?.map(|mut all| (all.remove(string), all.entries.is_empty()));
    let (is_removed, is_empty) = outcome.unwrap_or_default();
    if is_removed {
        if is_empty {
            ks.delete(key, call);
        }
        call.modified(key, Event::NONE, 1);
    }
    call.reply.int(is_removed.into());
    Ok(())
}

const SUGLEN: DataCommand = Command::new(
    suglen,
    Spec {
        name: "ft.suglen",
        arity: 2,
        flags: READONLY,
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        complexity: "O(1)",
        summary: "Returns the number of auto-complete suggestions.",
        syntax: "key",
        ..SPEC
    },
);

fn suglen(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = ks.read_typed::<Suggestions>(call.arg(1), call)?.map_or(0, |suggestions| suggestions.entries.len());
    call.reply.len_of(len);
    Ok(())
}

const SUGGET: DataCommand = Command::new(
    sugget,
    Spec {
        name: "ft.sugget",
        arity: -3,
        flags: READONLY,
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        complexity: "O(log N + M) for N suggestions of which M match.",
        summary: "Returns the best auto-complete suggestions for a prefix.",
        syntax: "key prefix [FUZZY] [TRIM] [WITHSCORES] [WITHPAYLOADS] [MAX max]",
        ..SPEC
    },
);

fn sugget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (mut is_fuzzy, mut trims, mut with_scores, mut with_payloads) = (false, false, false, false);
    let (mut max, mut options) = (DEFAULT_RESULTS, call.args.from(3));
    while let Some(option) = options.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"FUZZY" => is_fuzzy = true,
            b"TRIM" => trims = true,
            b"WITHSCORES" => with_scores = true,
            b"WITHPAYLOADS" => with_payloads = true,
            b"MAX" => max = options.next().and_then(parse_u64).ok_or(CmdError::NotInteger)? as usize,
            _ => return Err(CmdError::Syntax),
        }
    }
    if String::from_utf8_lossy(call.arg(2)).chars().nth(MAX_PREFIX_CHARS).is_some() {
        return Err(CmdError::text(format!("ERR the prefix is longer than {MAX_PREFIX_CHARS} characters")));
    }
    let suggestions = ks.read_typed::<Suggestions>(call.arg(1), call)?;
    let mut found = suggestions.map(|all| all.complete(&lowercase(call.arg(2)), is_fuzzy, max)).unwrap_or_default();
    if let Some(best) = found.first().map(|completion| completion.score).filter(|best| trims && *best > 0.0) {
        found.retain(|completion| completion.score >= best / 10.0);
    }
    call.reply.array(found.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for completion in found {
        call.reply.bulk(completion.string);
        if with_scores {
            let mut digits = Vec::new();
            DoubleFormat::Short.write(&mut digits, completion.score.into());
            call.reply.double_text(&digits);
        }
        match completion.payload {
            _ if !with_payloads => {}
            [] => call.reply.null(),
            payload => call.reply.bulk(payload),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;
    use redstart_store::value::module::{Item, ItemBuffer};

    use super::*;

    fn strings(suggestions: &Suggestions, prefix: &str, is_fuzzy: bool, max: usize) -> Vec<String> {
        let found = suggestions.complete(prefix, is_fuzzy, max);
        found.iter().map(|completion| String::from_utf8_lossy(completion.string).into_owned()).collect()
    }

    #[test]
    fn suggestions_ignore_case_and_rank_by_score_and_length() {
        let mut all = Suggestions::default();
        for (string, score) in [("Über", 1.0), ("überall", 1.5), ("übers", 9.0), ("ufer", 100.0)] {
            all.insert(string.as_bytes(), score, None);
        }
        assert_eq!(strings(&all, "üb", false, 5), ["übers", "überall", "Über"]);
        assert_eq!(strings(&all, "über", false, 2), ["Über", "übers"]);
        assert_eq!(strings(&all, "ube", true, 1), ["ufer"]);
    }

    fn edit_distance(a: &[u8], b: &[u8]) -> usize {
        let (Some((x, a_rest)), Some((y, b_rest))) = (a.split_first(), b.split_first()) else {
            return a.len() + b.len();
        };
        let replaced = edit_distance(a_rest, b_rest) + usize::from(x != y);
        replaced.min(1 + edit_distance(a_rest, b).min(edit_distance(a, b_rest)))
    }

    #[test]
    fn fuzzy_suggestions_equal_a_full_scan() {
        let mut rng = Rng::new(1);
        let mut word = |min| (0..min + rng.below(5)).map(|_| (b'a' + rng.below(3) as u8) as char).collect::<String>();
        let words: std::collections::BTreeSet<String> = (0..80).map(|_| word(1)).collect();
        let mut all = Suggestions::default();
        words.iter().for_each(|word| all.insert(word.as_bytes(), 1.0, None));
        for prefix in (0..30).map(|_| word(0)) {
            let is_close = |word: &&String| {
                (0..=word.len()).any(|len| edit_distance(prefix.as_bytes(), &word.as_bytes()[..len]) <= 1)
            };
            let mut found = strings(&all, &prefix, true, usize::MAX);
            found.sort();
            assert_eq!(found, words.iter().filter(is_close).cloned().collect::<Vec<_>>(), "{prefix}");
        }
    }

    #[test]
    fn suggestions_load_what_they_save_and_reject_nan() {
        let (mut all, mut items) = (Suggestions::default(), ItemBuffer::default());
        all.insert(b"A\xfe\0b", 2.5, Some(b"payload"));
        all.insert(b"A\xfe\0b", 3.5, None);
        all.save(&mut items);
        let mut loaded = Suggestions::load(&mut items, 1).unwrap();
        assert_eq!(loaded.complete("a", false, 1)[0].payload, b"payload");
        assert_eq!((loaded.score_of(b"A\xfe\0b"), loaded.memory), (Some(3.5), all.memory));
        assert!(loaded.remove(b"A\xfe\0b") && loaded.memory == 0);

        all.save(&mut items);
        items.0[2] = Item::Double(f64::NAN);
        assert!(Suggestions::load(&mut items, 1).is_err());
    }
}
