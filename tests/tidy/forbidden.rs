//! Rules for forbidden constructs: I/O in pure modules, shared ownership, `unwrap` and unfinished work.
//!
//! Each forbidden token sequence or external path comes with the reason that the finding prints. Every file must also
//! have a `//!` header. `layers.rs` has the rules for imports within a crate.
//!
//! Invariants: strings and comments never trigger a rule about code. Test code is exempt, except from the rules for
//! headers and unfinished work.

use crate::source::{Finding, Source, follows, paths_at, test_lines};

/// The files (or directories, with a trailing `/`) that may count references. Threads use channels instead.
pub const SHARING: &[&str] = &[
    "src/os/net/tls/",
    "src/base/shared_bytes.rs",
    "src/script/api.rs",
    "src/script/command.rs",
    "src/store/keyspace/entry/buffer.rs",
    "src/tools/stat/own_calls.rs",
];

/// Token sequences that are forbidden in pure (I/O-free) modules, each with the reason.
const IMPURE: &[(&[&str], &str)] = &[
    (&["SystemTime"], "pass the time in as `now: Millis`"),
    (&["Instant", "::", "now"], "pass the time in as `now: Millis`"),
    (&["println", "!"], "pure modules do not print"),
    (&["eprintln", "!"], "pure modules do not print"),
    (&["print", "!"], "pure modules do not print"),
    (&["eprint", "!"], "pure modules do not print"),
    (&["thread", "::", "spawn"], "pure modules start no threads; see sys/bio.rs and sys/appender.rs"),
    (&["thread_local", "!"], "no global state"),
    (&["static", "mut"], "no global state"),
];

/// Path prefixes that are forbidden in pure (I/O-free) modules, including in grouped imports.
const IMPURE_PATHS: &[(&[&str], &str)] = &[
    (&["std", "net"], "no sockets in pure modules"),
    (&["std", "fs"], "no files in pure modules"),
    (&["std", "thread"], "no threads in pure modules"),
    (&["std", "process"], "no processes in pure modules"),
    (&["std", "time", "Instant"], "pass the time in as `now: Millis`"),
    (&["std", "time", "SystemTime"], "pass the time in as `now: Millis`"),
    (&["std", "io", "stdin"], "no terminal I/O in pure modules"),
    (&["std", "io", "stdout"], "no terminal I/O in pure modules"),
    (&["std", "io", "stderr"], "no terminal I/O in pure modules"),
];

/// Stream reading, which among the pure (I/O-free) modules only the codecs may use. `io::Write` is allowed everywhere,
/// because writing to a `Vec` is only formatting.
const READERS: &[(&[&str], &str)] = &[
    (&["std", "io", "Read"], "only the codecs (rdb/, aof/, resp/) read a stream"),
    (&["std", "io", "BufRead"], "only the codecs (rdb/, aof/, resp/) read a stream"),
];
const CODECS: &[&str] = &["src/store/rdb/", "src/store/aof/", "src/base/resp/"];

/// Shared ownership and run-time borrow checking, which are forbidden outside `SHARING`. State has one owner and is
/// passed by reference.
const CELLS: &[&str] = &["Rc", "RefCell", "Arc", "Mutex", "RwLock"];

/// Markers of unfinished work, split up here so that a text search finds only real ones.
const MARKERS: &[&str] = &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];

/// `File::create` follows symlinks, truncates an existing file and makes a new file world-readable.
const FILE_CREATE: &[(&[&str], &str)] =
    &[(&["File", "::", "create", "("], "use OpenOptions with mode 0600, create_new or append, and O_NOFOLLOW")];

/// Finds clocks, sockets, files, threads and printing in pure modules.
pub fn io_in_pure_modules(source: &Source) -> Vec<Finding> {
    if !source.is_pure() {
        return Vec::new();
    }
    let reading = if listed(source, CODECS) { &[] } else { READERS };
    let mut findings = sequences(source, IMPURE);
    findings.extend(foreign_paths(source, &[IMPURE_PATHS, reading].concat()));
    findings
}

/// Finds shared ownership and locks outside the files in `SHARING`.
pub fn shared_ownership(source: &Source) -> Vec<Finding> {
    if !source.path.starts_with("src/") || listed(source, SHARING) {
        return Vec::new();
    }
    let code = code_outside_tests(source);
    let hits = code.iter().filter(|token| CELLS.contains(&token.0));
    hits.map(|(text, line)| source.finding(*line, format!("{text}: state must have one owner; see `SHARING`")))
        .collect()
}

/// Finds uses of `File::create` outside test code.
pub fn file_create(source: &Source) -> Vec<Finding> {
    sequences(source, FILE_CREATE)
}

/// Finds `.unwrap()` outside test code.
pub fn unwraps(source: &Source) -> Vec<Finding> {
    sequences(
        source,
        &[(&[".", "unwrap", "(", ")"], "use expect() with the reason why it cannot fail, or return an error")],
    )
}

/// Finds markers of unfinished work in comments, including in tests.
pub fn unfinished(source: &Source) -> Vec<Finding> {
    let mut lines = Vec::new();
    for comment in source.comments() {
        for (offset, text) in comment.text.lines().enumerate() {
            if text.split(|c: char| !c.is_alphanumeric()).any(|word| MARKERS.contains(&word)) {
                lines.push(comment.line + offset);
            }
        }
    }
    lines
        .into_iter()
        .map(|line| source.finding(line, "unfinished work: implement it, or return an explicit error"))
        .collect()
}

/// Checks that a file starts with a `//!` header.
pub fn header(source: &Source) -> Vec<Finding> {
    let first = source.text.lines().find(|line| !line.trim().is_empty()).unwrap_or("");
    let missing = !first.starts_with("//! ");
    missing.then(|| source.finding(1, "the file has no `//!` header")).into_iter().collect()
}

/// Returns true if `list` contains the file, the file that it tests, or one of its parent directories.
fn listed(source: &Source, list: &[&str]) -> bool {
    let tested = source.path.strip_suffix("/tests.rs").map(|stem| format!("{stem}.rs"));
    let path = tested.unwrap_or_else(|| source.path.clone());
    list.iter().any(|entry| path == *entry || (entry.ends_with('/') && path.starts_with(entry)))
}

fn is_test_line(source: &Source) -> impl Fn(usize) -> bool {
    let (whole, ranges) = (source.is_test_file(), test_lines(&source.tokens()));
    move |line| whole || ranges.iter().any(|range| range.contains(&line))
}

fn code_outside_tests(source: &Source) -> Vec<(&str, usize)> {
    let in_tests = is_test_line(source);
    source.tokens().into_iter().filter(|t| !in_tests(t.line)).map(|t| (t.text, t.line)).collect()
}

fn sequences(source: &Source, forbidden: &[(&[&str], &str)]) -> Vec<Finding> {
    let (tokens, in_tests) = (source.tokens(), is_test_line(source));
    let mut findings = Vec::new();
    for i in (0..tokens.len()).filter(|i| !in_tests(tokens[*i].line)) {
        for (words, why) in forbidden.iter().filter(|(words, _)| follows(&tokens, i, words)) {
            findings.push(source.finding(tokens[i].line, format!("`{}`: {why}", words.concat())));
        }
    }
    findings
}

fn foreign_paths(source: &Source, forbidden: &[(&[&str], &str)]) -> Vec<Finding> {
    let (tokens, in_tests) = (source.tokens(), is_test_line(source));
    let mut findings = Vec::new();
    for i in (0..tokens.len()).filter(|i| !in_tests(tokens[*i].line)) {
        let root = forbidden.iter().any(|(path, _)| path[0] == tokens[i].text);
        let starts = i == 0 || tokens[i - 1].text != "::" || follows(&tokens, i.saturating_sub(2), &["use"]);
        if !root || !starts || !follows(&tokens, i + 1, &["::"]) {
            continue;
        }
        for path in paths_at(&tokens, i).0 {
            for (start, why) in forbidden.iter().filter(|(start, _)| path.segments.starts_with(start)) {
                findings.push(source.finding(path.line, format!("`{}`: {why}", start.join("::"))));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(rule: fn(&Source) -> Vec<Finding>, path: &str, code: &str) -> Vec<usize> {
        rule(&Source::new(path, code)).iter().map(|f| f.line).collect()
    }

    const NONE: [usize; 0] = [];

    #[test]
    fn io_is_found_in_pure_modules() {
        let path = "src/store/keyspace/mod.rs";
        for code in [
            "let t = SystemTime::now();",
            "use std::time::Instant as I;",
            "let t = Instant :: now();",
            "use std::{fmt, net::TcpStream};",
            "fn f() { std::fs::read(p) }",
            "use std::{io::{self, Read}, fmt};",
            "println!(\"x\");",
            "eprint!(\"x\");",
            "std::thread::spawn(f);",
            "static mut X: u8 = 0;",
        ] {
            assert!(!lines(io_in_pure_modules, path, code).is_empty(), "{code}");
            assert_eq!(lines(io_in_pure_modules, "src/os/sys/a.rs", code), NONE, "{code}");
        }
    }

    #[test]
    fn comments_strings_and_tests_are_exempt() {
        let code = "// println!\nfn f() { g(\"std::fs\") }\n#[cfg(test)]\nmod tests { use std::fs; }";
        assert_eq!(lines(io_in_pure_modules, "src/store/keyspace/mod.rs", code), NONE);
        assert_eq!(lines(io_in_pure_modules, "src/store/rdb/read.rs", "use std::io::Read;"), NONE);
        assert_eq!(
            lines(io_in_pure_modules, "src/base/resp/reply.rs", "use std::io::Write; use std::time::Duration;"),
            NONE
        );
    }

    #[test]
    fn shared_ownership_is_found_outside_the_listed_files() {
        assert_eq!(
            lines(shared_ownership, "src/server/lib.rs", "use std::{rc::Rc,\n cell::RefCell};\nfn f(a: Arc<u8>) {}"),
            [1, 2, 3]
        );
        assert_eq!(lines(shared_ownership, "src/os/net/tls/files.rs", "use std::sync::Arc;"), NONE);
        assert_eq!(lines(shared_ownership, "src/server/lib.rs", "struct RcFile; // Rc"), NONE);
    }

    #[test]
    fn file_create_is_found() {
        let code = "fn f() {\n std::fs::File::create(p);\n options.create(true).open(p);\n}";
        assert_eq!(lines(file_create, "src/os/sys/files.rs", code), [2]);
    }

    #[test]
    fn unwrap_is_found_outside_tests() {
        let code = "fn f() { x.unwrap(); y.unwrap_or(0); }\n#[cfg(test)]\nmod tests { fn g() { x.unwrap(); } }";
        assert_eq!(lines(unwraps, "src/base/num.rs", code), [1]);
        assert_eq!(lines(unwraps, "src/store/ds/table/tests.rs", code), NONE);
    }

    #[test]
    fn markers_are_found_even_in_tests() {
        let code = format!("fn f() {{}}\n// a {}: later\n/* x\n {} */\n", MARKERS[0], MARKERS[2]);
        assert_eq!(lines(unfinished, "tests/server/main.rs", &code), [2, 4]);
        let code = format!("call(\"{}\"); // {}S", MARKERS[1], MARKERS[2]);
        assert_eq!(lines(unfinished, "src/base/num.rs", &code), NONE);
    }

    #[test]
    fn a_missing_header_is_found() {
        assert_eq!(lines(header, "src/base/num.rs", "use a;\n//! late"), [1]);
        assert_eq!(lines(header, "src/base/num.rs", "// plain"), [1]);
        assert_eq!(lines(header, "src/base/num.rs", "\n//! Numbers as Redis prints them."), NONE);
    }
}
