//! Tests that the shipped `conf/redis.conf` matches the directive table.
//!
//! The active lines must give `Config::default()` with the AOF, the commented-out lines must be valid and show the true
//! defaults, and every parameter that is neither hidden nor obsolete must appear. The explanatory text is not checked.
//!
//! Counterpart in C Redis: none; its shipped file and table are kept in sync by hand.

use redstart_store::config::parse::{LoadedConfig, Loader, Mode, parse_lines};
use redstart_store::config::table::{lookup, table};
use redstart_store::config::{Config, Flags};
use std::collections::BTreeSet;

const SHIPPED: &str = include_str!("../../conf/redis.conf");

pub fn load(text: &str) -> LoadedConfig {
    let mut loader = Loader::new(Mode::Server);
    parse_lines(text.as_bytes(), "redis.conf", &mut loader, &mut |_| Ok(Vec::new()));
    loader.finish()
}

/// Returns the commented-out example lines (`# name value`) of `conf/redis.conf`, without the `#`.
fn examples() -> impl Iterator<Item = &'static str> {
    let known = |line: &&str| {
        let name = line.split(' ').next().unwrap_or_default();
        let is_line = ["include", "user", "rename-command"].contains(&name);
        is_line || lookup(name.as_bytes()).is_some_and(|directive| directive.name == name)
    };
    SHIPPED.lines().filter_map(|line| line.strip_prefix("# ")).filter(known)
}

#[test]
fn shipped_file_states_the_defaults_and_enables_the_aof() {
    redstart_modules::register();
    let loaded = load(SHIPPED);
    assert_eq!(loaded.findings, []);
    assert!(!Config::default().appendonly, "a server without a file behaves like Redis");
    assert_eq!(loaded.config, Config { appendonly: true, ..Config::default() });
}

/// Redis refuses a file with an unknown directive, which would block a rollback.
#[test]
fn shipped_file_sets_only_directives_of_redis_7_0() {
    redstart_modules::register();
    let defaults = include_str!("../data/config-defaults-7.0.15.txt");
    let known: BTreeSet<&str> = defaults.lines().filter_map(|line| line.split('\t').next()).collect();
    let active = SHIPPED.lines().filter(|line| !line.starts_with('#'));
    for name in active.filter_map(|line| line.split_whitespace().next()) {
        assert!(known.contains(name), "{name} must be commented out");
    }
}

#[test]
fn shipped_file_examples_are_valid() {
    redstart_modules::register();
    for line in examples() {
        assert_eq!(load(line).findings, [], "{line}");
    }
    assert!(examples().count() > 30);
}

/// A commented-out line may show another value only if the default is empty or an active line states it.
#[test]
fn commented_out_lines_state_the_defaults() {
    redstart_modules::register();
    let defaults = Config::default();
    let active: BTreeSet<&str> = load(SHIPPED).origins.iter().map(|(directive, _)| directive.name).collect();
    let mut checked = 0;
    for line in examples() {
        let Some(directive) = line.split(' ').next().and_then(|name| lookup(name.as_bytes())) else { continue };
        let default = directive.get(&defaults);
        if !default.is_empty() && !active.contains(directive.name) {
            assert!(directive.get(&load(line).config) == default, "{line}: the default is {}", default.escape_ascii());
            checked += 1;
        }
    }
    assert!(checked > 30);
}

#[test]
fn shipped_file_lists_every_current_parameter() {
    redstart_modules::register();
    let loaded = load(SHIPPED);
    let active = loaded.origins.iter().map(|(directive, _)| directive.name);
    let shown: BTreeSet<&str> = active.chain(examples().filter_map(|line| line.split(' ').next())).collect();
    for directive in table().filter(|directive| !directive.has(Flags::HIDDEN)) {
        let is_obsolete = redstart_store::config::obsolete::find(directive.name.as_bytes()).is_some();
        assert!(is_obsolete || shown.contains(directive.name), "{} is not shown", directive.name);
    }
}
