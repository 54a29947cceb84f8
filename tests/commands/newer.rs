//! Checks that each data command which is newer than Redis 7.0 is in the files that list such commands.

use std::path::Path;

use redstart_store::command::FAMILIES;
use redstart_store::command::spec::{Group, Spec, WRITE};

/// The manual describes these commands together with HEXPIRE.
const FIELD_EXPIRY_COMMANDS: &[&str] =
    &["hexpireat", "hexpiretime", "hpersist", "hpexpire", "hpexpireat", "hpexpiretime", "hpttl", "httl"];

/// Returns true if the command first appeared after this major and minor version.
pub fn is_newer_than(spec: &Spec, version: [u32; 2]) -> bool {
    spec.since.split('.').take(2).map(|part| part.parse::<u32>().unwrap()).gt(version)
}

fn is_described_with_its_family(spec: &Spec) -> bool {
    spec.group == Group::Array || FIELD_EXPIRY_COMMANDS.contains(&spec.name)
}

fn assert_listed(path: &str, place: &str, applies_to: impl Fn(&Spec) -> bool) {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let words: Vec<&str> = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').collect();
    for spec in FAMILIES.iter().copied().flatten().map(|command| &command.spec) {
        if is_newer_than(spec, [7, 0]) && applies_to(spec) {
            let name = spec.name.to_ascii_uppercase();
            assert!(name.split('|').all(|word| words.contains(&word)), "Add {name} to {place} in {path}.");
        }
    }
}

#[test]
fn manual_names_the_release_of_each_newer_command() {
    assert_listed("docs/compatibility.md", "'Commands from later releases'", |spec| {
        !is_described_with_its_family(spec)
    });
}

#[test]
fn manual_says_how_each_newer_write_command_is_propagated() {
    assert_listed("docs/replication.md", "'Older replicas'", |spec| {
        // XCFGSET only configures idempotent producers, which the page describes under XADD.
        spec.flags.has(WRITE) && !is_described_with_its_family(spec) && spec.name != "xcfgset"
    });
}

#[test]
fn each_write_command_of_redis_8_8_is_replicated_to_it_at_random() {
    assert_listed("scripts/random-replication.grammar", "the rules", |spec| {
        spec.flags.has(WRITE) && !is_newer_than(spec, [8, 8])
    });
}
