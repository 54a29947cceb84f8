//! Every installed program has a man page that covers the options in its `--help`.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::harness::binary;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the man page of a program, after following `.so` includes and removing font and hyphen escapes.
fn page(name: &str) -> String {
    let path = Path::new(ROOT).join(format!("docs/man/{name}.1"));
    let source = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    match source.strip_prefix(".so man1/") {
        Some(target) => page(target.trim_end().trim_end_matches(".1")),
        None => ["\\fB", "\\fI", "\\fR"].iter().fold(source.replace("\\-", "-"), |text, font| text.replace(font, " ")),
    }
}

/// Returns the words of the form `-x` or `--name`.
fn options(text: &str) -> BTreeSet<&str> {
    let is_option = |word: &&str| match word.as_bytes() {
        [b'-', b'-', first, ..] | [b'-', first] => first.is_ascii_alphanumeric(),
        _ => false,
    };
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').filter(is_option).collect()
}

#[test]
fn man_pages_cover_every_option_in_help() {
    let scripts = Path::new(ROOT).join("scripts");
    let mut programs = ["start-cluster.sh", "redstart-backup"].map(|name| (name, scripts.join(name))).to_vec();
    for line in include_str!("../../packaging/programs").lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<&str> = line.split('|').map(str::trim).collect();
        programs.push((fields[0], binary().with_file_name(fields[1].strip_prefix('=').unwrap_or(fields[0]))));
    }
    for (name, path) in programs {
        let output = Command::new(path).arg0(name).arg("--help").output().unwrap();
        let help = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let page = page(name);
        for section in ["NAME", "SYNOPSIS", "DESCRIPTION", "OPTIONS", "EXIT STATUS", "EXAMPLES", "SEE ALSO"] {
            assert!(page.contains(&format!("\n.SH {section}\n")), "the page of {name} has no {section}");
        }
        let section = page.split("\n.SH ").find(|section| section.starts_with("OPTIONS")).unwrap();
        let (listed, documented) = (options(&help), options(section));
        assert!(!listed.is_empty(), "{name} --help lists no option: {help}");
        let missing: Vec<_> = listed.difference(&documented).collect();
        assert!(missing.is_empty(), "OPTIONS in the page of {name} lacks {missing:?}");
    }
}
