//! Generates `docs/directives.md` from the directive table, and checks that the page is current.

use std::collections::BTreeSet;
use std::process::Command;

use redstart_store::config::table::groups;
use redstart_store::config::{Config, Directive, DirectiveOrigin, Flags, Kind, ModuleNumber, NumberFormat, table};

use crate::cli_reference::assert_page_is_current;
use crate::harness::TempDir;

const REGENERATE: &str = "UPDATE_DOCS=1 cargo test --test tools directive_reference";

const INTRODUCTION: &str = "\
# Directive reference

This page lists the directives by topic, and then by built-in module. A name in parentheses is an alias.
[Configuration](configuration.md) explains how to set and check them. [conf/redis.conf](../conf/redis.conf) describes
`include`, `user` and `rename-command`, and [conf/sentinel.conf](../conf/sentinel.conf) the `sentinel` lines.

Defaults are the built-in ones, written as `CONFIG GET` shows them. Sizes are in bytes. Most take a unit: `1k` is 1000, `1kb`
is 1024, and likewise `m`, `mb`, `g` and `gb`. Upper bounds of 2147483647 or more are not shown.
";

fn origin(directive: &Directive) -> &'static str {
    match directive.origin {
        DirectiveOrigin::Redis70 => "Redis 7.0",
        DirectiveOrigin::Redis8 => "Redis 8",
        DirectiveOrigin::Valkey => "Valkey",
        DirectiveOrigin::Redis8AndValkey => "Redis 8, Valkey",
        DirectiveOrigin::Redstart => "Redstart",
    }
}

/// Describes the bounds of a number, if it has a small maximum or a positive minimum.
fn range(min: i128, max: i128, format: NumberFormat) -> Option<String> {
    if max < i32::MAX.into() {
        return Some(format!("{} to {}", format.format(min), format.format(max)));
    }
    (min > 0).then(|| format!("at least {min}"))
}

/// Describes the accepted values, unless the help or the default shows them.
fn values(directive: &Directive, defaults: &Config) -> Option<String> {
    match directive.kind {
        Kind::Choice { names, .. } => Some(format!("`{}`", names(defaults).join("`, `"))),
        Kind::Number { min, max, format, .. } => range(min, max, format),
        Kind::Module(ModuleNumber::Integer { min, max, .. }) => range(min.into(), max.into(), NumberFormat::Integer),
        Kind::Module(ModuleNumber::Fraction { .. }) => Some("above 0 and below 1".to_owned()),
        _ => None,
    }
}

fn row(directive: &Directive) -> String {
    let defaults = Config::default();
    let alias = directive.alias.map_or(String::new(), |alias| format!(" (`{alias}`)"));
    let default = String::from_utf8(directive.get(&defaults)).unwrap();
    let default = if default.is_empty() { "empty".to_owned() } else { format!("`{default}`") };
    let mut effect = directive.help.to_owned();
    effect.extend(values(directive, &defaults).map(|values| format!(" Values: {values}.")));
    if directive.has(Flags::IMMUTABLE) {
        effect += " `CONFIG SET` cannot change it.";
    }
    if directive.has(Flags::HIDDEN) {
        effect += " Hidden from `CONFIG GET *`.";
    }
    format!("| `{}`{alias} | {default} | {} | {effect} |\n", directive.name, origin(directive))
}

fn sorted_names(is_listed: fn(&Directive) -> bool) -> String {
    let mut names: Vec<&str> =
        table().filter(|directive| is_listed(directive)).map(|directive| directive.name).collect();
    names.sort_unstable();
    format!("`{}`", names.join("`, `"))
}

/// Returns a shell command that comments out the directives in `file` that Redis 7.0 lacks.
///
/// It matches only the first word of a name if no directive of Redis 7.0 shares it. This also covers the aliases and
/// the ignored directives of the same feature, such as `search-workers`.
fn rollback_command(file: &str) -> String {
    let (in_redis, newer): (Vec<_>, Vec<_>) =
        table().partition(|directive| directive.origin == DirectiveOrigin::Redis70);
    let mut prefixes = BTreeSet::new();
    for directive in newer {
        let first_word = directive.name.split_inclusive('-').next().unwrap();
        let is_shared = in_redis.iter().any(|other| other.name.starts_with(first_word));
        prefixes.insert(if is_shared { directive.name } else { first_word });
    }
    let mut command = "    sed -E -i\".$(date +%F-%H%M%S)\" \\\n".to_owned();
    for line in Vec::from_iter(prefixes).chunks(4) {
        command += &format!("        -e 's/^({})/# &/' \\\n", line.join("|"));
    }
    command + "        " + file
}

fn lists() -> String {
    let own = sorted_names(|directive| directive.origin == DirectiveOrigin::Redstart);
    let later =
        sorted_names(|directive| !matches!(directive.origin, DirectiveOrigin::Redis70 | DirectiveOrigin::Redstart));
    let ignored = sorted_names(|directive| directive.help.starts_with("No effect:"));
    let command = rollback_command("/etc/redis/redis.conf");
    format!(
        "
## Directives without effect

Redstart accepts these so that existing files load, and their rows above give the reason: {ignored}.

## Redstart-only directives

Redis 7.0, Redis 8.8 and Valkey 9.1 do not have these: {own}.

## Directives from later releases

Redis 7.0 has neither Valkey's `commandlog-*` aliases for the slow log, nor these: {later}.

## Comment out what Redis 7.0 lacks

This command comments out the directives of the last two lists, and keeps a dated copy of the file. It is one step of a
[rollback](upgrade.md#2-clean-up-the-configuration).

{command}
"
    )
}

fn page() -> String {
    let mut links = Vec::new();
    let mut tables = String::new();
    for (title, directives) in groups().filter(|(_, directives)| !directives.is_empty()) {
        links.push(format!("[{title}](#{})", title.to_ascii_lowercase().replace(' ', "-")));
        tables += &format!("\n## {title}\n\n| Directive | Default | Origin | Effect |\n|---|---|---|---|\n");
        tables.extend(directives.iter().map(row));
    }
    let page = format!("{INTRODUCTION}\nGroups: {}.\n{tables}{}", links.join(", "), lists());
    page + &format!("\n<!-- Generated from the directive table. To update it, run: {REGENERATE} -->\n")
}

#[test]
fn directive_reference_is_current() {
    redstart_modules::register();
    assert_page_is_current("docs/directives.md", &page(), REGENERATE);
}

#[test]
fn rollback_command_leaves_exactly_the_directives_of_redis_7_0() {
    redstart_modules::register();
    let dir = TempDir::new();
    let names = table().flat_map(Directive::names).chain(["search-workers", "array-sparse-kmin"]);
    dir.write("redis.conf", Vec::from_iter(names).join("\n").as_bytes());
    let status = Command::new("sh").args(["-c", &rollback_command("redis.conf")]).current_dir(dir.path()).status();
    assert!(status.unwrap().success());
    let edited = String::from_utf8(dir.read("redis.conf")).unwrap();

    let active_names = |text: &str| -> BTreeSet<String> {
        let active = text.lines().filter(|line| !line.starts_with('#'));
        active.filter_map(|line| line.split('\t').next()).map(str::to_owned).collect()
    };
    assert_eq!(active_names(&edited), active_names(include_str!("../data/config-defaults-7.0.15.txt")));
}
