//! Rules for the manual: no dead links or paths, a complete list of the pre-execution checks, advisories that name
//! existing tests, and translations with the same commands as their originals.
//!
//! Every link to a page or heading, and every path in backticks that starts with a directory of the repository, must
//! exist. External URLs are not checked.

use std::io;
use std::path::Path;

use crate::source::{Finding, Source, read_matching};

const PAGES: &[&str] =
    &["README.md", "BUILD.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "tests/commands/FORMAT.md"];
const DIRS: &[&str] = &["src/", "tests/", "docs/", "scripts/", "conf/", "packaging/", "benches/", ".ci/"];

/// Reads all pages of the manual.
pub fn read_all(root: &Path) -> Vec<Source> {
    let pages = PAGES.iter().map(|name| Source::new(name, &std::fs::read_to_string(root.join(name)).unwrap()));
    pages.chain(read_matching(root, "docs", |path| path.extension().is_some_and(|e| e == "md"))).collect()
}

/// Returns the links and file paths in a manual page whose targets do not exist. `read` must return the text of a file.
/// For a directory, it may return any error except `NotFound`.
pub fn dead_links(page: &Source, read: impl Fn(&str) -> io::Result<String>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let exists = |path: &str| !matches!(read(path), Err(error) if error.kind() == io::ErrorKind::NotFound);
    for (number, line) in page.text.lines().enumerate() {
        let links = line.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target);
        for link in links.filter(|link| !link.contains("://")) {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let path = if path.is_empty() { page.path.clone() } else { resolve_link(&page.path, path) };
            let found =
                heading.is_empty() || read(&path).is_ok_and(|text| text.lines().any(|line| anchor(line) == heading));
            if !exists(&path) || !found {
                findings.push(page.finding(number + 1, format!("the link {link} is broken")));
            }
        }
        for code in line.split('`').skip(1).step_by(2) {
            // A path may be followed by arguments or a glob pattern.
            let path = code.split([' ', '*']).next().unwrap_or("");
            if DIRS.iter().any(|dir| path.starts_with(dir)) && !exists(path) {
                findings.push(page.finding(number + 1, format!("the path {path} does not exist")));
            }
        }
    }
    findings
}

/// Returns the names of the checks that the server runs before it executes a command, in the order in which they run.
pub fn checks_in_source(source: &str) -> Vec<&str> {
    let list = source.lines().skip_while(|line| !line.starts_with("const CHECKS")).skip(1);
    list.take_while(|line| *line != "];").filter_map(|line| line.trim_end_matches("),").rsplit(' ').next()).collect()
}

/// Returns the pre-execution checks of commands that the manual lists: the names in backticks in the first column of
/// their table.
pub fn checks_in_manual(page: &str) -> Vec<&str> {
    let chapter = page
        .lines()
        .skip_while(|line| *line != "## Pre-execution checks")
        .skip(1)
        .take_while(|line| !line.starts_with("## "));
    let cells = chapter.filter(|line| line.starts_with('|')).filter_map(|line| line.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

/// Returns the tests that the tables of `page` name but that are not in `sources`. A test's name is inline code in a
/// row's last column that consists of three or more lowercase words joined with underscores.
pub fn missing_tests(page: &Source, sources: &[Source]) -> Vec<Finding> {
    let is_name = |code: &&str| {
        code.matches('_').count() >= 2 && code.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    let mut findings = Vec::new();
    for (number, line) in page.text.lines().enumerate().filter(|(_, line)| line.starts_with('|')) {
        let cell = line.trim_end_matches('|').rsplit('|').next().unwrap_or("");
        for name in cell.split('`').skip(1).step_by(2).filter(is_name) {
            let head = format!("fn {name}() {{");
            if !sources.iter().any(|source| source.text.contains(&head)) {
                findings.push(page.finding(number + 1, format!("the test {name} does not exist")));
            }
        }
    }
    findings
}

/// Returns the path of the English original if `path` is a translated page.
pub fn original_of(path: &str) -> Option<String> {
    match path.strip_prefix("docs/zh/")? {
        "README.md" => Some("README.md".to_owned()),
        // These pages exist only in Chinese. `scripts/check-task-guides` runs their commands.
        "add-master.md" | "errors-and-restore.md" | "going-back.md" | "sentinel-setup.md" => None,
        name => Some(format!("docs/{name}")),
    }
}

/// Returns the commands of a page: the lines of its code blocks without trailing comments, followed by the inline code
/// that has arguments. The inline code is sorted, because a translation may reorder a sentence.
pub fn commands(page: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut prose = Vec::new();
    let mut is_fenced = false;
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if is_fenced || line.starts_with("    ") {
            let command = line.split_once(" # ").map_or(line, |(command, _)| command);
            commands.push(command.trim_end().to_owned());
        } else {
            prose.push(line.trim());
        }
    }
    let prose = prose.join(" ");
    let mut inline: Vec<&str> = prose.split('`').skip(1).step_by(2).filter(|code| code.contains(' ')).collect();
    inline.sort_unstable();
    commands.extend(inline.into_iter().map(str::to_owned));
    commands
}

/// Resolves a relative link in `page` to a path from the repository root.
fn resolve_link(page: &str, link: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the anchor of a heading line, or an empty string for any other line.
fn anchor(line: &str) -> String {
    let Some((_, title)) = line.split_once("# ").filter(|(marks, _)| marks.chars().all(|c| c == '#')) else {
        return String::new();
    };
    let kept = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.collect::<String>().to_ascii_lowercase().replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_blocks_and_inline_code() {
        let page = "Run `z 1`, `name` or `a\n  2`.\n\n    make   # builds\n```sh\ncd `pwd`\n```\nDone.";
        assert_eq!(commands(page), ["    make", "cd `pwd`", "a 2", "z 1"]);
    }

    #[test]
    fn missing_test_is_found() {
        let sources = [Source::new("tests/a.rs", "#[test]\nfn this_one_exists() {}")];
        let page = "| `not_a_test` | `this_one_exists`, `SORT_RO` |\n| a | Guarded: `this_one_is_gone` |";
        let findings = missing_tests(&Source::new("docs/a.md", page), &sources);
        assert_eq!(findings.iter().map(|f| f.line).collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn dead_links_headings_and_paths_are_found() {
        let read = |path: &str| match path {
            "docs/a.md" | "README.md" => Ok("# Page\n## What `it` is, for you\n".to_owned()),
            "src/store/ds/" => Err(io::ErrorKind::IsADirectory.into()),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        let good = "[a](../README.md) [b](a.md#what-it-is-for-you) [c](#page) [d](https://x.y/z) `src/store/ds/` `ds/x` `src/store/ds/*.rs`";
        assert_eq!(dead_links(&Source::new("docs/a.md", good), read), Vec::<Finding>::new());
        let bad = "[a](README.md) [b](a.md#who)\n`scripts/gone --x` [c](#pages)";
        let lines: Vec<usize> = dead_links(&Source::new("docs/a.md", bad), read).iter().map(|f| f.line).collect();
        assert_eq!(lines, [1, 1, 2, 2]);
    }
}
