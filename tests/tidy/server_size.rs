//! Limits the size of the server shell: the functions that take `Server`, and the entries of `src/server`.
//!
//! A method of `Server`, like any function with a `Server` parameter, has access to all state. A function that uses one
//! subsystem belongs on that subsystem's type.

use crate::source::{Finding, Source, closing, follows};
use std::collections::BTreeSet;

pub const MAX_FUNCTIONS: usize = 995;
pub const MAX_ENTRIES: usize = 15;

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

/// Returns the number of functions with a parameter of type `&Server` or `&mut Server`.
fn count_functions_with_server_parameter(source: &Source) -> usize {
    let tokens = source.tokens();
    let takes_server = |name: &usize| {
        let Some(open) = (*name..tokens.len()).find(|at| tokens[*at].text == "(") else { return false };
        tokens[open..closing(&tokens, open)].iter().any(|token| token.text == "Server")
    };
    let names = (1..tokens.len()).filter(|at| tokens[at - 1].text == "fn" && tokens[*at].text != "(");
    names.filter(takes_server).count()
}

/// Returns a finding for each limit that `src/server` exceeds. Other directories have unrelated types named `Server`.
pub fn check(sources: &[Source], max_functions: usize, max_entries: usize) -> Vec<Finding> {
    let inside = || sources.iter().filter(|source| source.path.starts_with(DIR));
    let functions: usize =
        inside().map(|source| count_methods(source) + count_functions_with_server_parameter(source)).sum();
    let entries: BTreeSet<&str> = inside().filter_map(|source| source.path[DIR.len()..].split('/').next()).collect();
    let mut messages = Vec::new();
    if functions > max_functions {
        messages.push(format!(
            "{functions} functions take `Server`, the limit is {max_functions}: move some to a subsystem"
        ));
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
    fn only_functions_that_take_server_are_counted() {
        let code = "impl Server { fn a(&self, f: fn()) { fn nested() {} } /* fn no() {} */ pub fn b() {} }
            impl super::Server { fn c() {} } impl Aof { fn d() {} } fn e(srv: &Server) {}";
        let source = Source::new("src/server/a.rs", code);
        assert_eq!((count_methods(&source), count_functions_with_server_parameter(&source)), (3, 1));
    }

    #[test]
    fn exceeded_limits_are_reported() {
        let paths = ["src/server/lib.rs", "src/server/a/b.rs", "src/server/a/c.rs", "src/tools/d.rs"];
        let sources = paths.map(|path| Source::new(path, "impl Server { fn a() {} }"));
        assert_eq!(check(&sources, 3, 2), []);
        assert!(check(&sources, 2, 2)[0].message.contains("3 functions"));
        assert!(check(&sources, 3, 1)[0].message.contains("2 entries"));
    }
}
