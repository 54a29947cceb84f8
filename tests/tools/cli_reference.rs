//! Generates `docs/commands.md` from the command specifications, and checks that the page is current.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use redstart_store::spec::Spec;
use redstart_tools::cli::help;

const REGENERATE: &str = "UPDATE_DOCS=1 cargo test --test tools command_reference";

const INTRODUCTION: &str = "\
# Command reference

This page lists the commands by group. `redis-cli help COMMAND` and `redis-cli help @GROUP` print the same syntax,
and `COMMAND DOCS` adds each command's complexity and history. [Compatibility](compatibility.md) has the differences from
Redis.

| Notation | Meaning |
|---|---|
| `WORD`, `word` | A keyword, in any case; a value that you supply |
| `[a]` | Optional |
| `A\\|B`, `<A a\\|B b>` | One of the alternatives |
| `a [a ...]`, `a [...]` | One or more |
";

/// The groups that have a page of their own.
const GUIDES: [(&str, &str); 14] = [
    ("array", "[Arrays](arrays.md)"),
    ("bloom", PROBABILISTIC),
    ("cluster", "[Cluster](cluster.md)"),
    ("cms", PROBABILISTIC),
    ("cuckoo", PROBABILISTIC),
    ("json", "[JSON](json.md)"),
    ("search", "[Search](search.md). A `count` before a list is the number of arguments in that list"),
    ("sentinel", "[Sentinel](sentinel.md)"),
    ("server", "[Configuration](configuration.md), [Monitoring](monitoring.md) and [Security](security.md)"),
    ("stream", "[Streams](streams.md)"),
    ("tdigest", PROBABILISTIC),
    ("timeseries", "[Time series](time-series.md)"),
    ("topk", PROBABILISTIC),
    ("vectorset", "[Vector sets](vector-sets.md)"),
];
const PROBABILISTIC: &str = "[Probabilistic types](probabilistic.md)";

/// Returns false for internal commands, for commands that only group subcommands, and for their HELP subcommands.
fn is_listed(spec: &Spec) -> bool {
    let has_subcommands =
        help::commands().any(|other| other.name.split_once('|').is_some_and(|(name, _)| name == spec.name));
    let needs_subcommand = has_subcommands && spec.arity < -1;
    !(help::is_internal(spec) || spec.name.ends_with("|help") || needs_subcommand)
}

fn entry(spec: &Spec) -> String {
    let syntax = [vec![help::name(spec)], help::arguments(spec)].concat().join(" ");
    let deprecation =
        spec.deprecated.map_or(String::new(), |(_, instead)| format!(" Replaced by {}.", instead.replace("`!", "`")));
    format!("- `{syntax}`: {}{deprecation}\n", spec.summary)
}

fn page() -> String {
    let mut groups: BTreeMap<&str, BTreeMap<String, String>> = BTreeMap::new();
    for spec in help::commands().filter(|spec| is_listed(spec)) {
        groups.entry(help::group_name(spec)).or_default().insert(help::name(spec), entry(spec));
    }
    let links: Vec<String> = groups.keys().map(|group| format!("[{group}](#{group})")).collect();
    let mut page = format!("{INTRODUCTION}\nGroups: {}.\n", links.join(", "));
    for (group, entries) in groups {
        page += &format!("\n## {group}\n\n");
        page.extend(GUIDES.iter().find(|(name, _)| *name == group).map(|(_, guide)| format!("See {guide}.\n\n")));
        page.extend(entries.into_values());
    }
    page + &format!("\n<!-- Generated from the command specifications. To update it, run: {REGENERATE} -->\n")
}

/// Asserts that the file `name` contains `page`. With `UPDATE_DOCS` set, writes the file first.
pub fn assert_page_is_current(name: &str, page: &str, regenerate: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, page).unwrap();
    }
    assert!(fs::read_to_string(&path).is_ok_and(|text| text == page), "{name} is stale. Run: {regenerate}");
}

#[test]
fn command_reference_is_current() {
    assert_page_is_current("docs/commands.md", &page(), REGENERATE);
}
