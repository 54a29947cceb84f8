//! Rules: the layers inside a crate, and that every file is compiled. Cargo enforces the layers between crates.

use crate::source::{Finding, Source, Token, closing, follows, paths_at};

/// The top-level modules of a crate. A module may use only those that precede it.
const LAYERS: &[(&str, &str)] = &[
    ("os", "sys net"),
    ("coordination", "repl cluster sentinel"),
    ("store", "ds config call spec value rdb aof keyspace command acl pubsub tracking metrics"),
];

/// The only part of the server that the tools may use. It refers to no handler, so the tools do not link the server.
const SPECS: &[&str] = &["redstart_server", "commands", "specs"];

/// Returns the layering violations of one file.
pub fn check(source: &Source) -> Vec<Finding> {
    let (module, tokens) = (source.module(), source.tokens());
    let inline = inline_modules(&tokens);
    let layers = LAYERS.iter().filter(|(name, _)| *name == module[0]).flat_map(|(_, layers)| layers.split(' '));
    let higher: Vec<&str> = layers.skip_while(|layer| module.get(1) != Some(layer)).skip(1).collect();
    let mut findings = Vec::new();
    for i in (0..tokens.len()).filter(|i| follows(&tokens, i + 1, &["::"]) && (*i == 0 || tokens[i - 1].text != "::")) {
        let depth = module.len() - 1 + inline.iter().filter(|span| span.0 < i && i < span.1).count();
        for path in paths_at(&tokens, i).0 {
            let segments = &path.segments;
            let is_upward = top_module(segments, depth).is_some_and(|used| higher.contains(&used));
            let links_server = module[0] == "tools" && segments[0] == SPECS[0] && !segments.starts_with(SPECS);
            if is_upward || links_server {
                findings.push(source.finding(path.line, format!("this layer must not use `{}`", segments.join("::"))));
            }
        }
    }
    findings
}

/// Returns the token ranges of inline `mod name { … }` blocks. Each one adds a level for `super`.
fn inline_modules(tokens: &[Token<'_>]) -> Vec<(usize, usize)> {
    let opens = (0..tokens.len()).filter(|i| tokens[*i].text == "mod" && follows(tokens, i + 2, &["{"]));
    opens.map(|i| (i + 2, closing(tokens, i + 2))).collect()
}

/// Returns the module that a path enters from the crate root, if any. The path is `depth` modules below the root.
fn top_module<'a>(segments: &[&'a str], depth: usize) -> Option<&'a str> {
    let climbs = segments.iter().take_while(|segment| **segment == "super").count();
    match segments[0] {
        "crate" => segments.get(1).copied(),
        "super" if climbs == depth => segments.get(climbs).copied(),
        _ => None,
    }
}

/// Returns the files under `src/` that no `mod` declares. They would never be compiled or tested.
pub fn orphans(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_root = |path: &str| {
        path.starts_with("src/bin/") || ["/lib.rs", "/main.rs", "/build.rs"].iter().any(|end| path.ends_with(end))
    };
    for source in sources.iter().filter(|s| !is_root(&s.path)) {
        let module = source.module();
        let Some((name, parent)) = module.split_last() else {
            continue;
        };
        let declared = sources.iter().filter(|s| s.module() == parent).any(|s| {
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
        let path = "src/store/value/list.rs";
        assert_eq!(lines(path, "use crate::{\n ds::table,\n keyspace::{Db,\n Keyspace},\n};"), [3, 4]);
        assert_eq!(lines(path, "fn f(k: &crate::rdb::Reader) {}"), [1]);
        assert_eq!(lines(path, "use super::super::rdb::Reader;"), [1]);
        assert_eq!(lines(path, "mod tests { use super::super::super::{rdb, ds}; }"), [1]);
    }

    #[test]
    fn allowed_paths_comments_and_strings_pass() {
        let path = "src/store/value/list.rs";
        assert_eq!(lines(path, "// crate::rdb\nfn f() { g(\"crate::rdb\") }"), [0; 0]);
        assert_eq!(lines(path, "use super::rdb; use crate::ds::table; use crate::value::Value;"), [0; 0]);
        assert_eq!(lines(path, "mod tests { use super::super::rdb; use super::*; }"), [0; 0]);
    }

    #[test]
    fn tools_may_use_only_the_specifications_of_the_server() {
        assert_eq!(lines("src/tools/lib.rs", "use redstart_server::commands::specs::table;"), [0; 0]);
        assert_eq!(lines("src/tools/lib.rs", "use redstart_server::startup;"), [1]);
    }

    #[test]
    fn undeclared_file_is_found() {
        let sources = [
            Source::new("src/store/lib.rs", "pub mod ds;"),
            Source::new("src/store/ds/mod.rs", "mod table; // mod lost;"),
            Source::new("src/store/ds/table.rs", ""),
            Source::new("src/store/ds/lost.rs", ""),
        ];
        let paths: Vec<String> = orphans(&sources).into_iter().map(|f| f.path).collect();
        assert_eq!(paths, ["src/store/ds/lost.rs"]);
    }
}
