//! Rules for forbidden constructs: I/O in pure modules, shared ownership, `unsafe`, `unwrap` and unfinished work.
//!
//! Each forbidden token sequence or external path comes with the reason that the finding prints. Every file must also
//! have a `//!` header. `layers.rs` has the rules for imports within this crate.
//!
//! Invariants: strings and comments never trigger a rule about code. Test code is exempt, except from the rules for
//! `unsafe`, headers and unfinished work.

use crate::layers::IO_LAYERS;
use crate::source::{Finding, Source, follows, paths_at, test_lines};

/// The files (or directories, with a trailing `/`) that may contain unsafe code. A listed file's `tests.rs` may too.
pub const UNSAFE: &[&str] = &[
    "src/store/ds/table.rs",
    "src/store/ds/arena.rs",
    "src/store/ds/blocks.rs",
    "src/store/ds/blocks/compact.rs",
    "src/store/ds/blocks/walk.rs",
    "src/store/ds/dict.rs",
    "src/store/ds/zset_tree/records.rs",
    "src/store/keyspace/entries.rs",
    "src/store/keyspace/entries/relocate.rs",
    "src/store/keyspace/entry.rs",
    "src/store/keyspace/entry/buffer.rs",
    // These files use `unsafe` for fast copies of short strings.
    "src/base/copy.rs",
    "src/base/resp/reply.rs",
    // A child process unmaps each value that it has written.
    "src/server/persistence/release.rs",
    "src/server/persistence/rdb.rs",
    "src/server/persistence/aof/base.rs",
    "src/server/persistence/slot_snapshot.rs",
    // Calls the C library LZ4.
    "src/base/lz4.rs",
    // Requests to Valgrind are inline assembly.
    "src/store/ds/valgrind.rs",
    // The prefetch instruction.
    "src/base/prefetch.rs",
    // These files use `unsafe` for SIMD instructions.
    "src/base/crc64/folded.rs",
    "src/store/command/bitmap/words.rs",
    "src/store/value/hll/dense.rs",
    "src/store/vector/simd.rs",
    // Holds a raw pointer to the script's host, for Rust functions that are registered in Lua and outlive one script
    // run.
    "src/script/scoped_host.rs",
    // Lua errors use `longjmp`, so one C closure sits between Lua and the Rust functions.
    "src/script/raise.rs",
    // Lua local variables are accessible only through the C API.
    "src/script/frames.rs",
    // The Lua allocator is a C callback.
    "src/script/memory.rs",
    // The Lua library functions are implemented directly against Lua's C API.
    "src/script/raw.rs",
    "src/script/api.rs",
    "src/script/command.rs",
    "src/script/guards.rs",
    // These files use Lua's C API, so that running a script and converting its result take a single call into Lua.
    "src/script/entry.rs",
    "src/script/convert.rs",
    "src/script/standard/",
    "src/script/libs/cjson.rs",
    "src/script/libs/cjson/",
    "src/script/libs/cmsgpack.rs",
    "src/script/libs/bit.rs",
    "src/script/libs/random.rs",
    "src/script/libs/structs.rs",
    "src/os/sys/",
];

/// The files that may share state between threads. The AOF appender is not listed because it uses channels.
pub const SHARING: &[&str] =
    &["src/os/sys/bio.rs", "src/os/net/tls/", "src/base/shared_bytes.rs", "src/store/keyspace/entry/buffer.rs"];

/// Token sequences that are forbidden in pure (I/O-free) modules, each with the reason.
const IMPURE: &[(&[&str], &str)] = &[
    (&["SystemTime"], "pass the time in as `now: Millis`"),
    (&["Instant", "::", "now"], "pass the time in as `now: Millis`"),
    (&["println", "!"], "pure modules do not print"),
    (&["eprintln", "!"], "pure modules do not print"),
    (&["print", "!"], "pure modules do not print"),
    (&["eprint", "!"], "pure modules do not print"),
    (&["dbg", "!"], "leftover debug output"),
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
    (&["mio"], "no sockets in pure modules"),
    (&["nix"], "no system calls in pure modules"),
    (&["libc"], "no system calls in pure modules"),
    (&["env_logger"], "no logger setup in pure modules"),
];

/// Stream reading, which among the pure (I/O-free) modules only the codecs may use. `io::Write` is allowed everywhere,
/// because writing to a `Vec` is only formatting.
const READERS: &[(&[&str], &str)] = &[
    (&["std", "io", "Read"], "only the codecs (rdb/, aof/, resp/) read a stream"),
    (&["std", "io", "BufRead"], "only the codecs (rdb/, aof/, resp/) read a stream"),
];
const CODECS: &[&str] = &["rdb", "aof", "resp"];

/// Shared ownership and run-time borrow checking, which are forbidden outside `SHARING`. State has one owner and is
/// passed by reference.
const CELLS: &[&str] = &["Rc", "RefCell", "Arc", "Mutex", "RwLock"];

/// Markers of unfinished work, split up here so that a text search finds only real ones.
const MARKERS: &[&str] = &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
const STUBS: &[&str] = &[concat!("to", "do"), concat!("un", "implemented")];

/// `File::create` follows symlinks, truncates an existing file and makes a new file world-readable.
const FILE_CREATE: &[(&[&str], &str)] =
    &[(&["File", "::", "create", "("], "use OpenOptions with mode 0600, create_new or append, and O_NOFOLLOW")];

/// Finds clocks, sockets, files, threads and printing in pure modules.
pub fn io_in_pure_modules(source: &Source) -> Vec<Finding> {
    let Some(layer) = source.layer() else { return Vec::new() };
    if IO_LAYERS.contains(&layer) {
        return Vec::new();
    }
    let reading = if CODECS.contains(&layer) { &[] } else { READERS };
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

/// Finds `unsafe` and `allow(unsafe_code)` outside the files in `UNSAFE`. Test code is not exempt.
pub fn unsafe_code(source: &Source) -> Vec<Finding> {
    if !source.path.starts_with("src/") || listed(source, UNSAFE) {
        return Vec::new();
    }
    let tokens = source.tokens();
    let hits = tokens.iter().filter(|token| matches!(token.text, "unsafe" | "unsafe_code"));
    hits.map(|t| source.finding(t.line, format!("`{}`: this file is not listed in `UNSAFE`", t.text))).collect()
}

/// Finds `.unwrap()` outside test code.
pub fn unwraps(source: &Source) -> Vec<Finding> {
    sequences(
        source,
        &[(&[".", "unwrap", "(", ")"], "use expect() with the reason why it cannot fail, or return an error")],
    )
}

/// Finds stub macros in code and markers of unfinished work in comments, including in tests.
pub fn unfinished(source: &Source) -> Vec<Finding> {
    let tokens = source.tokens();
    let stub = |i: &usize| STUBS.contains(&tokens[*i].text) && follows(&tokens, i + 1, &["!"]);
    let mut lines: Vec<usize> = (0..tokens.len()).filter(stub).map(|i| tokens[i].line).collect();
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
            "use nix::unistd::fork;",
            "fn f() -> libc::c_int { 0 }",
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
    fn shared_ownership_is_found_outside_the_background_thread() {
        assert_eq!(
            lines(shared_ownership, "src/server/lib.rs", "use std::{rc::Rc,\n cell::RefCell};\nfn f(a: Arc<u8>) {}"),
            [1, 2, 3]
        );
        assert_eq!(lines(shared_ownership, "src/os/sys/bio.rs", "use std::sync::Mutex;"), NONE);
        assert_eq!(lines(shared_ownership, "src/server/lib.rs", "struct RcFile; // Rc"), NONE);
    }

    #[test]
    fn file_create_is_found() {
        let code = "fn f() {\n std::fs::File::create(p);\n options.create(true).open(p);\n}";
        assert_eq!(lines(file_create, "src/os/sys/files.rs", code), [2]);
    }

    #[test]
    fn unsafe_is_found_outside_its_files() {
        let code = "#![allow(dead_code, unsafe_code)]\nfn f() { unsafe { g() } } // unsafe";
        assert_eq!(lines(unsafe_code, "src/store/value/list.rs", code), [1, 2]);
        for path in [
            "src/store/ds/table.rs",
            "src/store/ds/blocks.rs",
            "src/store/ds/blocks/tests.rs",
            "src/store/keyspace/entries.rs",
            "src/store/keyspace/entry.rs",
            "src/os/sys/deep/fork.rs",
        ] {
            assert_eq!(lines(unsafe_code, path, code), NONE);
        }
    }

    #[test]
    fn unwrap_is_found_outside_tests() {
        let code = "fn f() { x.unwrap(); y.unwrap_or(0); }\n#[cfg(test)]\nmod tests { fn g() { x.unwrap(); } }";
        assert_eq!(lines(unwraps, "src/base/num.rs", code), [1]);
        assert_eq!(lines(unwraps, "src/store/ds/table/tests.rs", code), NONE);
    }

    #[test]
    fn stubs_and_markers_are_found_even_in_tests() {
        let code = format!("fn f() {{ {}!() }}\n// a {}: later\n/* x\n {} */\n", STUBS[0], MARKERS[0], MARKERS[2]);
        assert_eq!(lines(unfinished, "tests/server/main.rs", &code), [1, 2, 4]);
        let code = format!("let {} = 1; call(\"{}\"); // {}S", STUBS[0], MARKERS[1], MARKERS[2]);
        assert_eq!(lines(unfinished, "src/base/num.rs", &code), NONE);
    }

    #[test]
    fn a_missing_header_is_found() {
        assert_eq!(lines(header, "src/base/num.rs", "use a;\n//! late"), [1]);
        assert_eq!(lines(header, "src/base/num.rs", "// plain"), [1]);
        assert_eq!(lines(header, "src/base/num.rs", "\n//! Numbers as Redis prints them."), NONE);
    }
}
