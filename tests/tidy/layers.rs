//! Rules: which top-level modules may use which (see `docs/internals/architecture.md`), and that every file is compiled.
//!
//! Every path that leaves its own top-level module (`crate::…`, `super::…` up to the root, or `redstart::…` in a
//! binary), grouped or not, must lead to a module that the table allows. `forbidden.rs` has the rules for external
//! crates.
//!
//! Invariants: a new directory under `src/` fails until it has an entry here. The rule also applies to test modules, so
//! that any directory could become its own crate. The one exception is that test code may call `modules::register`.

use crate::source::{Finding, Source, Token, closing, follows, paths_at, test_lines};

/// Each top-level module and the modules that it may use, which must precede it. `a::b` allows only that item of `a`.
pub const LAYERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("ds", &["base"]),
    ("vector", &["base"]),
    ("config", &["base"]),
    ("resp", &["base"]),
    ("call", &["base", "resp"]),
    ("spec", &["base", "resp", "call"]),
    ("value", &["base", "ds"]),
    ("rdb", &["base", "ds", "value"]),
    ("aof", &["base", "resp", "value", "rdb"]),
    ("keyspace", &["base", "ds", "value", "call"]),
    ("command", &["base", "ds", "resp", "call", "spec", "value", "keyspace", "rdb"]),
    ("repl", &["base", "resp"]),
    ("cluster", &["base", "repl"]),
    ("modules", &["base", "ds", "config", "resp", "call", "spec", "value", "keyspace", "rdb", "command", "vector"]),
    ("acl", &["base", "call", "spec"]),
    // `pubsub` and `tracking` need `call`, because they store clients as `call::ClientRef`.
    ("pubsub", &["base", "call"]),
    ("tracking", &["base", "ds", "call"]),
    ("script", &["base", "resp", "call"]),
    ("sentinel", &["base", "resp", "repl"]),
    ("metrics", &["base"]),
    ("sys", &["base"]),
    ("net", &["base", "sys"]),
    (
        "server",
        &[
            "base", "ds", "config", "resp", "call", "spec", "value", "rdb", "aof", "keyspace", "command", "acl",
            "pubsub", "tracking", "script", "repl", "cluster", "sentinel", "sys", "net", "modules", "metrics",
        ],
    ),
    // The command specifications do not refer to handlers, so a tool that uses them does not link the server.
    (
        "tools",
        &[
            "base",
            "config::check",
            "resp",
            "call",
            "spec",
            "value",
            "rdb",
            "aof",
            "repl::group",
            "metrics",
            "net",
            "sys",
            "server::commands::specs",
        ],
    ),
    ("bin", &["modules::register", "server", "tools"]),
];

/// The top-level modules that may use clocks, sockets, files and threads. All others are pure.
pub const IO_LAYERS: &[&str] = &["sys", "net", "server", "tools", "bin", "lib"];

/// Returns the layering violations of one file.
pub fn check(source: &Source) -> Vec<Finding> {
    let Some(layer) = source.layer() else { return Vec::new() };
    if layer == "lib" {
        return Vec::new();
    }
    let Some((_, allowed)) = LAYERS.iter().find(|(name, _)| *name == layer) else {
        return vec![
            source.finding(1, format!("directory {layer} has no entry in the layer table (tests/tidy/layers.rs)")),
        ];
    };
    let tokens = source.tokens();
    let (inline, tests) = (inline_modules(&tokens), test_lines(&tokens));
    let mut findings = Vec::new();
    let mut i = 0;
    while i < tokens.len() {
        let starts = i == 0 || tokens[i - 1].text != "::";
        if starts && follows(&tokens, i, &["use", "crate", "as"]) {
            findings.push(source.finding(tokens[i].line, "an alias for the crate hides which modules are used"));
        }
        if !starts || !matches!(tokens[i].text, "crate" | "super" | "redstart") || !follows(&tokens, i + 1, &["::"]) {
            i += 1;
            continue;
        }
        let depth = source.module().len() + inline.iter().filter(|span| span.0 < i && i < span.1).count();
        let (paths, end) = paths_at(&tokens, i);
        for path in paths {
            let Some(named) = from_root(&path.segments, depth, layer) else {
                continue;
            };
            if named == ["modules", "register"] && tests.iter().any(|range| range.contains(&path.line)) {
                continue;
            }
            if let Some(what) = violation(layer, allowed, named) {
                findings.push(source.finding(path.line, what));
            }
        }
        i = end.max(i + 1);
    }
    findings
}

/// Returns the token ranges of inline `mod name { … }` blocks. Each one adds a level for `super`.
fn inline_modules(tokens: &[Token<'_>]) -> Vec<(usize, usize)> {
    let opens = (0..tokens.len()).filter(|i| tokens[*i].text == "mod" && follows(tokens, i + 2, &["{"]));
    opens.map(|i| (i + 2, closing(tokens, i + 2))).collect()
}

/// Returns the part of a path after the crate root, or `None` if the path stays inside its own top-level module or
/// binary.
fn from_root<'p, 'a>(segments: &'p [&'a str], depth: usize, layer: &str) -> Option<&'p [&'a str]> {
    match segments[0] {
        "redstart" => Some(&segments[1..]),
        // In a binary, `crate` is the binary itself.
        "crate" => (layer != "bin").then_some(&segments[1..]),
        _ => {
            let climbs = segments.iter().take_while(|s| **s == "super").count();
            (climbs >= depth).then_some(&segments[climbs..])
        }
    }
}

fn violation(layer: &str, allowed: &[&str], named: &[&str]) -> Option<String> {
    let top_module = *named.first()?;
    let fits = |entry: &&str| named.starts_with(&entry.split("::").collect::<Vec<_>>());
    if top_module == layer || allowed.iter().any(fits) {
        return None;
    }
    let list = if allowed.is_empty() { "nothing of this crate".to_string() } else { allowed.join(", ") };
    Some(format!("`{}` in {layer}/, which may use {list}", named.join("::")))
}

/// Returns the files under `src/` that no `mod` declares. They would never be compiled or tested.
pub fn orphans(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources.iter().filter(|s| s.path.starts_with("src/") && !s.path.starts_with("src/bin/")) {
        let module = source.module();
        let Some((name, parent)) = module.split_last() else {
            continue;
        };
        let declared = sources.iter().filter(|s| s.path.starts_with("src/") && s.module() == parent).any(|s| {
            let tokens = s.tokens();
            (0..tokens.len()).any(|i| follows(&tokens, i, &["mod", name, ";"]))
        });
        if !declared {
            findings.push(source.finding(1, format!("no `mod {name};` names this file, so it is never compiled")));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: &str, code: &str) -> Vec<usize> {
        check(&Source::new(path, code)).iter().map(|f| f.line).collect()
    }

    #[test]
    fn forbidden_import_is_found_in_every_syntax() {
        assert_eq!(lines("src/store/ds/table.rs", "use crate::base::rng;\nuse crate::server::Server;\n"), [2]);
        assert_eq!(
            lines("src/store/ds/table.rs", "use crate::{\n base::rng,\n keyspace::{Db,\n Keyspace},\n};"),
            [3, 4]
        );
        assert_eq!(lines("src/store/ds/table.rs", "fn f(k: &crate::value::Value) {}"), [1]);
        assert_eq!(lines("src/store/ds/table.rs", "use super::super::net::Reactor;"), [1]);
        assert_eq!(lines("src/store/ds/table.rs", "mod tests { use super::super::super::{net, ds}; }"), [1]);
        assert_eq!(lines("src/store/command/string.rs", "use crate as c;"), [1]);
        assert_eq!(lines("src/store/ds/table.rs", "use crate::*;"), [1]);
        assert_eq!(lines("src/bin/redis-server.rs", "fn main() { redstart::sys::go() }"), [1]);
    }

    #[test]
    fn allowed_paths_comments_and_strings_pass() {
        assert_eq!(lines("src/store/ds/table.rs", "// crate::server\nfn f() { g(\"crate::server\") }"), [0; 0]);
        assert_eq!(
            lines("src/store/ds/table.rs", "use super::intset; use crate::ds::rax; pub(crate) fn f() {}"),
            [0; 0]
        );
        assert_eq!(lines("src/store/ds/table.rs", "mod tests { use super::super::rax; use super::*; }"), [0; 0]);
        assert_eq!(lines("src/server/exec/mod.rs", "use crate::{base::x, net::{y, z}, cluster::core};"), [0; 0]);
        assert_eq!(lines("src/bin/redis-server.rs", "fn main() { redstart::server::main() }"), [0; 0]);
    }

    #[test]
    fn layer_entry_may_allow_a_single_submodule() {
        assert_eq!(lines("src/tools/lib.rs", "use crate::server::commands::specs::table;"), [0; 0]);
        assert_eq!(lines("src/tools/lib.rs", "use crate::server::commands::registry;"), [1]);
    }

    #[test]
    fn no_layer_may_use_a_later_one() {
        for (position, (layer, allowed)) in LAYERS.iter().enumerate() {
            for used in *allowed {
                let is_earlier = LAYERS[..position].iter().any(|(name, _)| used.split("::").next() == Some(name));
                assert!(is_earlier, "{layer} may use {used}");
            }
        }
    }

    #[test]
    fn only_test_code_of_a_lower_layer_may_register_the_modules() {
        let code = "fn f() {\n#[cfg(test)]\ncrate::modules::register();\ncrate::modules::register();\n}";
        assert_eq!(lines("src/store/value/module.rs", code), [4]);
    }

    #[test]
    fn directory_without_layer_entry_fails() {
        assert_eq!(lines("src/helpers/mod.rs", ""), [1]);
    }

    #[test]
    fn undeclared_file_is_found() {
        let sources = [
            Source::new("src/lib.rs", "pub mod ds;"),
            Source::new("src/store/ds/mod.rs", "mod table; // mod lost;"),
            Source::new("src/store/ds/table.rs", ""),
            Source::new("src/store/ds/lost.rs", ""),
        ];
        let paths: Vec<String> = orphans(&sources).into_iter().map(|f| f.path).collect();
        assert_eq!(paths, ["src/store/ds/lost.rs"]);
    }
}
