//! Enforces the mechanical rules of `docs/internals/architecture.md` on the source tree.
//!
//! Runs every rule over `src/`, `tests/` and the manual, and prints all findings as `file:line: message`. Each rule is
//! a function in `tests/tidy/`, with a test that feeds it bad code so that a rule which can no longer fail is noticed.

mod boundaries;
mod contents;
mod docs;
mod forbidden;
mod layers;
mod lengths;
mod manifest;
mod samples;
mod source;

use source::{Finding, Source, read_all, read_matching};
use std::path::Path;

/// Reads every Rust file in the given directories.
fn tree(dirs: &[&str]) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sources: Vec<Source> = dirs.iter().flat_map(|dir| read_all(root, dir)).collect();
    assert!(sources.iter().any(|s| s.path == "src/server/lib.rs"), "the walk does not find the sources");
    sources
}

fn report(findings: Vec<Finding>) {
    let lines: Vec<String> = findings.iter().map(|f| format!("{}:{}: {}", f.path, f.line, f.message)).collect();
    assert!(lines.is_empty(), "{} finding(s)\n{}\n", lines.len(), lines.join("\n"));
}

fn for_each(dirs: &[&str], rule: impl Fn(&Source) -> Vec<Finding>) {
    report(tree(dirs).iter().flat_map(rule).collect());
}

#[test]
fn imports_follow_the_layer_table() {
    for_each(&["src"], layers::check);
}

#[test]
fn every_file_is_compiled() {
    report(layers::orphans(&tree(&["src"])));
}

#[test]
fn files_and_functions_are_short() {
    for_each(&["src", "tests"], |source| lengths::check(source, lengths::EXCEPTIONS));
    report(lengths::stale(&tree(&["src", "tests"]), lengths::EXCEPTIONS));
}

#[test]
fn pure_modules_use_no_clock_socket_file_or_thread() {
    for_each(&["src"], forbidden::io_in_pure_modules);
}

#[test]
fn no_shared_ownership_outside_listed_files() {
    for_each(&["src"], forbidden::shared_ownership);
}

#[test]
fn connections_are_opened_only_in_listed_files() {
    for_each(&["src"], boundaries::connections);
}

#[test]
fn each_core_has_exactly_one_driver() {
    report(boundaries::drivers(&tree(&["src"])));
}

#[test]
fn every_message_type_has_format_samples() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = read_matching(root, "tests/data/formats", |path| path.extension().is_some_and(|it| it == "txt"));
    report(samples::check(&tree(&["src"]), &files, samples::OTHER_ENUMS));
}

#[test]
fn every_dependency_is_explained() {
    let read = |name: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    report(manifest::unexplained(&read("Cargo.toml"), &read("BUILD.md")));
}

#[test]
fn manifests_of_the_crates_follow_the_rules() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let workspace = std::fs::read_to_string(root.join("Cargo.toml")).unwrap();
    let members = read_matching(root, "src", |path| path.ends_with("Cargo.toml"));
    assert!(!members.is_empty(), "the walk does not find the manifests");
    report(members.iter().flat_map(|member| manifest::check_member(&workspace, member)).collect());
}

#[test]
fn every_program_is_installed() {
    let read = |name: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    report(manifest::uninstalled(&read("Cargo.toml"), &read("packaging/programs")));
}

#[test]
fn manual_has_no_dead_links_or_paths() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let pages = docs::read_all(root);
    assert!(
        pages.iter().any(|page| page.path == "docs/internals/architecture.md"),
        "the walk does not find the manual"
    );
    report(
        pages.iter().flat_map(|page| docs::dead_links(page, |path| std::fs::read_to_string(root.join(path)))).collect(),
    );
}

#[test]
fn contents_list_every_page() {
    report(contents::unlisted(&docs::read_all(Path::new(env!("CARGO_MANIFEST_DIR")))));
}

#[test]
fn manual_stays_within_its_word_limits() {
    report(contents::too_long(&docs::read_all(Path::new(env!("CARGO_MANIFEST_DIR")))));
}

#[test]
fn advisories_name_existing_tests() {
    let path = "docs/advisories.md";
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    report(docs::missing_tests(&Source::new(path, &text), &tree(&["src", "tests"])));
}

#[test]
fn chinese_pages_have_the_same_commands_as_the_english_ones() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut count = 0;
    for page in docs::read_all(root) {
        let Some(original) = docs::original_of(&page.path) else { continue };
        let english = std::fs::read_to_string(root.join(&original)).unwrap();
        let expected = docs::commands(contents::steps(&english));
        assert_eq!(docs::commands(&page.text), expected, "{} differs from {original}", page.path);
        count += 1;
    }
    assert!(count >= 2, "the walk does not find the Chinese pages");
}

#[test]
fn manual_lists_pre_execution_checks_in_order() {
    let read = |name: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap();
    let (source, page) = (read("src/server/exec/checks.rs"), read("docs/internals/requests.md"));
    let checks = docs::checks_in_source(&source);
    assert!(checks.contains(&"arity"), "the list is not found");
    assert_eq!(docs::checks_in_manual(&page), checks);
}

#[test]
fn file_create_is_not_used() {
    for_each(&["src"], forbidden::file_create);
}

#[test]
fn unwrap_is_only_in_tests() {
    for_each(&["src"], forbidden::unwraps);
}

#[test]
fn no_unfinished_work_markers() {
    for_each(&["src", "tests"], forbidden::unfinished);
}

#[test]
fn every_file_has_a_header_comment() {
    for_each(&["src", "tests"], forbidden::header);
}
