//! Limits the size of the server shell: the methods of `Server` and the entries of `src/server`.
//!
//! A method of `Server` has access to all state. A method that uses one subsystem belongs on that subsystem's type.

use crate::source::{Finding, Source, closing, follows};
use std::collections::BTreeSet;

pub const MAX_METHODS: usize = 550;
pub const MAX_ENTRIES: usize = 14;

const DIR: &str = "src/server/";

/// Returns the number of functions that a file defines directly in `impl Server` blocks.
fn count_methods(source: &Source) -> usize {
    let tokens = source.tokens();
    let mut count = 0;
    for start in (0..tokens.len()).filter(|at| tokens[*at].text == "impl") {
        // The type may be written with a path, as in `impl super::Server`.
        let mut name = start + 1;
        while follows(&tokens, name + 1, &["::"]) {
            name += 2;
        }
        if !follows(&tokens, name, &["Server", "{"]) {
            continue;
        }
        let (mut at, end) = (name + 2, closing(&tokens, name + 1));
        while at < end {
            match tokens[at].text {
                "fn" if !follows(&tokens, at + 1, &["("]) => count += 1,
                "{" => at = closing(&tokens, at),
                _ => {}
            }
            at += 1;
        }
    }
    count
}

/// Returns a finding for each limit that `src/server` exceeds. Other directories have unrelated types named `Server`.
pub fn check(sources: &[Source], max_methods: usize, max_entries: usize) -> Vec<Finding> {
    let inside = || sources.iter().filter(|source| source.path.starts_with(DIR));
    let methods: usize = inside().map(count_methods).sum();
    let entries: BTreeSet<&str> = inside().filter_map(|source| source.path[DIR.len()..].split('/').next()).collect();
    let mut messages = Vec::new();
    if methods > max_methods {
        messages.push(format!("`Server` has {methods} methods, the limit is {max_methods}: move some to a subsystem"));
    }
    if entries.len() > max_entries {
        messages.push(format!("{DIR} has {} entries, the limit is {max_entries}: group them", entries.len()));
    }
    messages.into_iter().map(|message| Finding { path: format!("{DIR}mod.rs"), line: 1, message }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_methods_of_server_are_counted() {
        let code = "impl Server { fn a(&self, f: fn()) { fn nested() {} } /* fn no() {} */ pub fn b() {} }
            impl super::Server { fn c() {} } impl Aof { fn d() {} } fn e(srv: &Server) {}";
        assert_eq!(count_methods(&Source::new("src/server/a.rs", code)), 3);
    }

    #[test]
    fn exceeded_limits_are_reported() {
        let paths = ["src/server/mod.rs", "src/server/a/b.rs", "src/server/a/c.rs", "src/tools/d.rs"];
        let sources = paths.map(|path| Source::new(path, "impl Server { fn a() {} }"));
        assert_eq!(check(&sources, 3, 2), []);
        assert!(check(&sources, 2, 2)[0].message.contains("3 methods"));
        assert!(check(&sources, 3, 1)[0].message.contains("2 entries"));
    }
}
