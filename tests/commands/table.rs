//! Consistency checks of the command table: names, arity, syntax, flags, key positions and transcript coverage.

use std::collections::BTreeSet;

use redstart_base::quote;
use redstart_modules::{COMMANDS, CONTEXT_COMMANDS};
use redstart_store::command::FAMILIES;
use redstart_store::command::spec::{Begin, DataCommand, Find, READONLY, Spec, WRITE};

fn specs() -> impl Iterator<Item = &'static Spec> {
    FAMILIES.iter().copied().flatten().map(|command: &DataCommand| &command.spec)
}

/// Returns true if the command has subcommands.
fn is_container(spec: &Spec) -> bool {
    specs().any(|other| other.name.strip_prefix(spec.name).is_some_and(|rest| rest.starts_with('|')))
}

pub fn assert_all_commands_covered(requests: &[String]) {
    let mut requested = BTreeSet::new();
    for line in requests {
        let words = quote::split_args(line.as_bytes()).expect("the request was split before");
        let words: Vec<String> = words.iter().map(|w| String::from_utf8_lossy(w).to_ascii_lowercase()).collect();
        requested.insert(words[0].clone());
        requested.extend(words.get(1).map(|sub| format!("{}|{sub}", words[0])));
    }
    let data = COMMANDS.into_iter().flatten().map(|command| &command.spec);
    let all = specs().chain(data).chain(CONTEXT_COMMANDS.into_iter().flatten().map(|command| &command.spec));
    let missing: Vec<&str> = all.map(|spec| spec.name).filter(|&name| !requested.contains(name)).collect();
    assert!(missing.is_empty(), "Add these commands to a transcript, tests/commands/*.txt: {}", missing.join(" "));
}

#[test]
fn names_are_sorted_within_a_family_and_unique() {
    for family in FAMILIES {
        assert!(family.is_sorted_by_key(|command| command.spec.name), "{:?} …", family[0].spec.name);
    }
    let names: BTreeSet<&str> = specs().map(|spec| spec.name).collect();
    assert_eq!(names.len(), specs().count(), "the command table has a duplicate name");
}

#[test]
fn a_command_with_keys_either_reads_or_writes() {
    for spec in specs() {
        let (reads, writes) = (spec.flags.has(READONLY), spec.flags.has(WRITE));
        assert!(!(reads && writes), "{} has both flags", spec.name);
        assert!(reads || writes || spec.keys.is_empty(), "{} has neither flag", spec.name);
    }
}

#[test]
fn command_entries_have_complete_metadata() {
    for spec in specs() {
        let texts = [spec.name, spec.since, spec.summary];
        assert!(texts.iter().all(|text| !text.is_empty()), "{} has an empty name, version or summary", spec.name);
        assert!(!spec.complexity.is_empty() || is_container(spec), "{} lacks its complexity", spec.name);
        assert!(spec.arity != 0, "{} has no arity", spec.name);
        assert!(spec.name.bytes().all(|b| !b.is_ascii_uppercase()), "{} is not lower case", spec.name);
    }
}

#[test]
fn arity_follows_from_the_syntax() {
    // PFMERGE works without source keys, although the Redis 7.0 documentation requires at least one.
    for spec in specs().filter(|spec| !is_container(spec) && spec.name != "pfmerge") {
        let words = spec.name.matches('|').count() + 1;
        let (min_count, variadic) = min_args(spec.syntax);
        let arity = (words + min_count) as i16;
        let arity = if variadic { -arity } else { arity };
        assert_eq!(spec.arity, arity, "{} {}", spec.name, spec.syntax);
    }
}

#[test]
fn keys_lie_within_the_shortest_request() {
    for spec in specs() {
        for key in spec.keys {
            if let Begin::Index(at) = key.begin {
                // A range that extends to the last argument may be empty, like the source keys of PFMERGE.
                let may_be_empty = matches!(key.find, Find::Range { last: ..0, .. });
                let end = spec.arity.abs() + may_be_empty as i16;
                assert!(at >= 1 && at.abs() < end, "{}: no argument {at}", spec.name);
            }
        }
    }
}

/// Returns the minimum number of arguments that a syntax string requires, and whether it accepts more.
fn min_args(syntax: &str) -> (usize, bool) {
    let (min_count, variadic, rest) = sequence(syntax);
    assert!(rest.is_empty(), "unbalanced: {syntax}");
    (min_count, variadic)
}

/// Parses arguments and groups up to a closing bracket. Returns the minimum count, whether more are accepted, and the
/// remaining input starting at that bracket.
fn sequence(mut rest: &str) -> (usize, bool, &str) {
    let (mut min_count, mut variadic) = (0, false);
    let mut shortest = None;
    loop {
        rest = rest.trim_start();
        match rest.chars().next() {
            Some('[') => {
                rest = sequence(&rest[1..]).2.strip_prefix(']').expect("an option ends in a bracket");
                variadic = true;
            }
            Some('<') => {
                let (inner, inner_variadic, after) = sequence(&rest[1..]);
                rest = after.strip_prefix('>').expect("a choice ends in a bracket");
                (min_count, variadic) = (min_count + inner, variadic | inner_variadic);
            }
            Some('|') => {
                variadic |= shortest.is_some_and(|s| s != min_count);
                shortest = Some(shortest.map_or(min_count, |s: usize| s.min(min_count)));
                (min_count, rest) = (0, &rest[1..]);
            }
            None | Some(']' | '>') => {
                variadic |= shortest.is_some_and(|s| s != min_count);
                return (shortest.map_or(min_count, |s| s.min(min_count)), variadic, rest);
            }
            Some(_) => {
                let end = rest.find([' ', '[', ']', '<', '>', '|']).unwrap_or(rest.len());
                // Text directly after a closing bracket is an annotation of the bracketed group, not an argument.
                min_count += usize::from(!rest.starts_with([':', ')', '@', '#', '!']));
                rest = &rest[end..];
            }
        }
    }
}

#[test]
fn min_args_counts_arguments_in_syntax_strings() {
    for (syntax, min_count, variadic) in [
        ("", 0, false),
        ("key value", 2, false),
        ("key [key ...] timeout", 2, true),
        ("key [<NX|XX>] [EX seconds]", 1, true),
        ("key <LEFT|RIGHT> [COUNT n [ANY]]", 2, true),
        ("<ID id|LAST>", 1, true),
        ("<(A x <M|KM>):first|(B y z <M|KM>):second>:by", 3, true),
    ] {
        assert_eq!(min_args(syntax), (min_count, variadic), "{syntax}");
    }
}
