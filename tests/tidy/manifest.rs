//! Rules for the manifests of the workspace and its crates.
//!
//! Compares the `[dependencies]` tables of `Cargo.toml` with the "Dependencies" table in `BUILD.md`, and its binaries
//! with `packaging/programs`.

use crate::source::{Finding, Source};

/// The dependencies that a pure crate must not have.
const IO_DEPENDENCIES: &[&str] = &["redstart-os", "mio", "nix", "libc", "env_logger"];

/// Checks that `cargo test` covers a crate, that its versions come from the workspace, and that it stays pure.
pub fn check_member(workspace: &str, member: &Source) -> Vec<Finding> {
    let mut findings = Vec::new();
    let directory = member.path.trim_end_matches("/Cargo.toml");
    if !workspace.contains(&format!("\"{directory}\",")) {
        findings.push(member.finding(1, "the crate is not in `default-members`, so `cargo test` skips it"));
    }
    for (name, line) in dependencies(&member.text) {
        if member.is_pure() && IO_DEPENDENCIES.contains(&name) {
            findings.push(member.finding(line, format!("a pure crate must not depend on {name}")));
        } else if !member.text.contains(&format!("\n{name}.workspace = true")) {
            findings.push(member.finding(line, format!("declare {name} in the workspace")));
        }
    }
    findings
}

pub fn unexplained(cargo_toml: &str, build_md: &str) -> Vec<Finding> {
    let (mut declared, documented) = (dependencies(cargo_toml), rows(build_md));
    declared.retain(|(name, _)| !name.starts_with("redstart-"));
    let finding = |path: &str, line: usize, message: String| Finding { path: path.to_string(), line, message };
    let missing = declared.iter().filter(|(name, _)| !documented.iter().any(|(row, _)| row == name));
    let stale = documented.iter().filter(|(row, _)| !declared.iter().any(|(name, _)| row == name));
    let missing = missing.map(|(name, line)| finding("Cargo.toml", *line, format!("{name} has no row in BUILD.md")));
    let stale = stale.map(|(name, line)| finding("BUILD.md", *line, format!("{name} is no longer a dependency")));
    missing.chain(stale).collect()
}

/// Returns the binaries that are built but missing from `packaging/programs`.
pub fn uninstalled(cargo_toml: &str, programs: &str) -> Vec<Finding> {
    let listed: Vec<&str> = programs.lines().filter_map(|line| line.split('|').next()).map(str::trim).collect();
    let mut is_bin = false;
    let mut found = Vec::new();
    for (number, line) in cargo_toml.lines().enumerate() {
        if line.starts_with('[') {
            is_bin = line.trim_end() == "[[bin]]";
        } else if let (true, Some(name)) = (is_bin, line.strip_prefix("name = ")) {
            let name = name.trim_matches('"');
            if !listed.contains(&name) {
                let message = format!("{name} has no line in packaging/programs");
                found.push(Finding { path: "Cargo.toml".to_string(), line: number + 1, message });
            }
        }
    }
    found
}

/// Returns the names and line numbers of the entries in every table whose header ends in `dependencies]`.
fn dependencies(cargo_toml: &str) -> Vec<(&str, usize)> {
    let (mut found, mut inside) = (Vec::new(), false);
    for (number, line) in cargo_toml.lines().enumerate() {
        if line.starts_with('[') {
            inside = line.trim_end().ends_with("dependencies]");
        } else if let (true, Some((name, _))) = (inside && !line.starts_with('#'), line.split_once('=')) {
            found.push((name.trim().trim_end_matches(".workspace"), number + 1));
        }
    }
    found
}

/// Returns the first cell and line number of each row in the "Dependencies" table, without its two header lines.
fn rows(build_md: &str) -> Vec<(&str, usize)> {
    let chapter = build_md.lines().enumerate().skip_while(|(_, line)| *line != "## Dependencies");
    let table = chapter.filter(|(_, line)| line.starts_with('|')).skip(2);
    table.map(|(number, line)| (line.split('|').nth(1).unwrap_or("").trim(), number + 1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUILD: &str = "| no | table |\n## Dependencies\n| crate | for |\n|---|---|\n| log | lines |\n| gone | - |\n";

    #[test]
    fn a_missing_and_a_stale_row_are_found() {
        let cargo =
            "[package]\nname = \"x\"\n[dependencies]\nlog = \"1\"\nmio = \"1\"\n[dev-dependencies]\nrand = \"1\"\n";
        let lines: Vec<(String, usize)> = unexplained(cargo, BUILD).into_iter().map(|f| (f.path, f.line)).collect();
        let at = |path: &str, line| (path.to_string(), line);
        assert_eq!(lines, [at("Cargo.toml", 5), at("Cargo.toml", 7), at("BUILD.md", 6)]);
    }

    #[test]
    fn skipped_crate_own_version_and_io_dependency_are_found() {
        let lines = |path| -> Vec<usize> {
            let member = Source::new(path, "[dependencies]\nmio.workspace = true\nlog = \"1\"\n");
            check_member("default-members = [\"src/os\",]", &member).iter().map(|f| f.line).collect()
        };
        assert_eq!(lines("src/os/Cargo.toml"), [3]);
        assert_eq!(lines("src/store/Cargo.toml"), [1, 2, 3]);
    }

    #[test]
    fn uninstalled_binary_is_found() {
        let cargo = "[lib]\nname = \"x\"\n[[bin]]\nname = \"a\"\n[[bin]]\nname = \"b\"\n[[bench]]\nname = \"c\"\n";
        let lines: Vec<usize> = uninstalled(cargo, "# b\na | --help | it\n").into_iter().map(|f| f.line).collect();
        assert_eq!(lines, [6]);
    }
}
