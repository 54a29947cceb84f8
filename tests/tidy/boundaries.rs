//! Rules for work that must happen in exactly one place.
//!
//! The server opens connections only in `server/links`, and exactly one file of the server executes the actions of each
//! protocol core. A core is any pure module that has a `take_action` function.
//!
//! Invariants: test code is exempt from these rules.

use crate::source::{Finding, Source, Token, follows, paths_at, test_lines};

/// The files that may open outgoing connections: the network layer, the server's links, and one file for the tools.
const MAY_CONNECT: &[&str] =
    &["src/os/net/", "src/server/runtime/links.rs", "src/server/runtime/links/", "src/tools/connection.rs"];

/// Finds uses of `net::connect` and `TcpStream::connect` outside the allowed files.
pub fn connections(source: &Source) -> Vec<Finding> {
    if !source.path.starts_with("src/") || MAY_CONNECT.iter().any(|prefix| source.path.starts_with(prefix)) {
        return Vec::new();
    }
    let opens = |path: &[&str]| {
        path.windows(2).any(|pair| matches!(pair, ["net", "connect"] | ["TcpStream", "connect" | "connect_timeout"]))
    };
    let named = named_paths(source).into_iter().filter(|(path, _)| opens(path));
    let why = "open connections through server/links, which supports TLS";
    named.map(|(path, line)| source.finding(line, format!("`{}`: {why}", path.join("::")))).collect()
}

/// Checks that, for each protocol state machine (core), exactly one file of the server executes its actions.
pub fn drivers(sources: &[Source]) -> Vec<Finding> {
    let shell: Vec<_> = sources
        .iter()
        .filter(|source| source.crate_name() == Some("server"))
        .map(|source| (source, named_paths(source)))
        .collect();
    let mut findings = Vec::new();
    for core in sources.iter().filter(|source| source.is_pure()) {
        let [crate_name, layer, ..] = core.module()[..] else { continue };
        let (tokens, root) = (core.tokens(), format!("redstart_{crate_name}"));
        for (action, line) in actions(core, &tokens) {
            let names = |path: &[&str]| path.starts_with(&[root.as_str(), layer]) && path[2..].contains(&action);
            let mut drivers = shell.iter().filter_map(|(source, paths)| {
                let (_, line) = paths.iter().find(|(path, _)| names(path))?;
                Some((*source, *line))
            });
            let Some((first, _)) = drivers.next() else {
                findings.push(core.finding(line, format!("no file of src/server/ executes `{layer}::{action}`")));
                continue;
            };
            findings.extend(drivers.map(|(source, line)| {
                source.finding(line, format!("`{layer}::{action}` is already executed by {}", first.path))
            }));
        }
    }
    findings
}

/// Returns the action type and line number of each `take_action` function in a protocol state machine's file.
fn actions<'a>(core: &Source, tokens: &[Token<'a>]) -> Vec<(&'a str, usize)> {
    let tests = test_lines(tokens);
    let is_test = |line: usize| core.is_test_file() || tests.iter().any(|range| range.contains(&line));
    let found = (0..tokens.len()).filter(|i| follows(tokens, *i, &["fn", "take_action"]) && !is_test(tokens[*i].line));
    found
        .filter_map(|i| {
            let option = (i..tokens.len()).find(|j| follows(tokens, *j, &["Option", "<"]))?;
            Some((tokens.get(option + 2)?.text, tokens[i].line))
        })
        .collect()
}

/// Returns every Rust path outside test code, with `use` groups such as `a::{b, c}` expanded.
fn named_paths(source: &Source) -> Vec<(Vec<&str>, usize)> {
    if source.is_test_file() {
        return Vec::new();
    }
    let tokens = source.tokens();
    let tests = test_lines(&tokens);
    let begins = |i: &usize| follows(&tokens, i + 1, &["::"]) && (*i == 0 || tokens[i - 1].text != "::");
    let paths = (0..tokens.len()).filter(begins).flat_map(|i| paths_at(&tokens, i).0);
    let outside = paths.filter(|path| !tests.iter().any(|range| range.contains(&path.line)));
    outside.map(|path| (path.segments, path.line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_opened_elsewhere_is_found() {
        let lines = |path: &str, code: &str| -> Vec<usize> {
            connections(&Source::new(path, code)).iter().map(|finding| finding.line).collect()
        };
        for code in [
            "use redstart_os::net::{Stream,\n connect};",
            "use redstart_os::net;\nfn f() { net::connect::connect(a, None) }",
            "use std::net::TcpStream;\nfn f() { TcpStream::connect(a) }",
            "\nfn f() { std::net::TcpStream::connect_timeout(&a, t) }",
        ] {
            assert_eq!(lines("src/server/replication/replica.rs", code), [2], "{code}");
            assert_eq!(lines("src/server/runtime/links.rs", code), [0; 0]);
            assert_eq!(lines("src/server/runtime/links/blocking.rs", code), [0; 0]);
            assert_eq!(lines("src/server/replication/tests.rs", code), [0; 0]);
        }
        assert_eq!(lines("src/server/a.rs", "// net::connect\nfn f(links: &mut Links) { links.connect() }"), [0; 0]);
        assert_eq!(
            lines(
                "src/server/a.rs",
                "#[cfg(test)]\nmod tests { use std::net::TcpStream; fn f() { TcpStream::connect(a) } }"
            ),
            [0; 0]
        );
    }

    #[test]
    fn a_core_has_one_driver() {
        let core = || {
            Source::new(
                "src/coordination/cluster/core.rs",
                "impl Cluster {\n pub fn take_action(&mut self) -> Option<Action> { self.actions.pop_front() }\n}",
            )
        };
        let named = |path: &str| Source::new(path, "use redstart_coordination::cluster::{Action, Facts};");
        let found = |sources: &[Source]| -> Vec<String> { drivers(sources).into_iter().map(|f| f.path).collect() };
        assert_eq!(found(&[core(), named("src/server/cluster_bus.rs")]), [""; 0]);
        assert_eq!(found(&[core()]), ["src/coordination/cluster/core.rs"]);
        let other = Source::new("src/server/replication/replica.rs", "use redstart_coordination::repl::Action;");
        assert_eq!(found(&[core(), other]), ["src/coordination/cluster/core.rs"], "the action belongs to another core");
        assert_eq!(
            found(&[core(), named("src/server/cluster_bus.rs"), named("src/server/runtime/cron.rs")]),
            ["src/server/runtime/cron.rs"]
        );
        let sources = [core(), named("src/server/cluster_bus.rs"), named("src/server/cluster_bus/tests.rs")];
        assert_eq!(found(&sources), [""; 0]);
    }
}
