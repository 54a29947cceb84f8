//! Fuzzes the configuration parser, `--check-config --fix` and CONFIG REWRITE: an accepted file must give the same
//! values after a rewrite, repeated rewrites must converge, and a second fix must change nothing.
//!
//! Input: the file, optionally followed by the byte 0xff and the contents of the first included file.

#![no_main]

use redstart_fuzz as seeds;
use redstart_store::config::finding::is_fatal;
use redstart_store::config::fix::fix;
use redstart_store::config::rewrite::rewrite;
use redstart_store::config::{Config, Loader, Mode, lookup, newer, obsolete, parse_lines, table};

/// Parses a configuration file. Returns the configuration, or the reported problems if one of them is an error.
fn load(file: &[u8], mut included: Option<&[u8]>, mode: Mode) -> Result<Config, String> {
    let mut loader = Loader::new(mode);
    parse_lines(file, "redis.conf", &mut loader, &mut |_| {
        Ok(included.take().map(|bytes| ("included.conf".to_owned(), bytes.to_vec())).into_iter().collect())
    });
    let loaded = loader.finish();
    if is_fatal(&loaded.findings) { Err(format!("{:?}", loaded.findings)) } else { Ok(loaded.config) }
}

/// Returns true if the line begins with a long word that is not a directive. Such input is skipped, because the
/// parser's search for a similar directive name would take most of the fuzzing time. Short unknown names still cover
/// that search.
fn has_long_unknown_name(line: &[u8]) -> bool {
    let name = line.trim_ascii().split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let is_known = lookup(name).is_some() || newer::find(name).is_some() || obsolete::find(name).is_some();
    let is_other_line = matches!(name, b"rename-command" | b"loadmodule" | [b'#' | 0xef, ..]);
    name.len() > 8 && !is_known && !is_other_line
}

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::config), |data: &[u8]| {
    if data.split(|byte| matches!(byte, b'\n' | 0xff)).any(has_long_unknown_name) {
        return;
    }
    let mut parts = data.splitn(2, |byte| *byte == 0xff);
    let (file, included) = (parts.next().unwrap(), parts.next());
    let fixed = fix(file, "redis.conf").0;
    assert!(fix(&fixed, "redis.conf").0 == fixed, "a second fix changed \"{}\"", fixed.escape_ascii());

    let _ = load(file, included, Mode::Sentinel);
    let Ok(config) = load(file, included, Mode::Server) else { return };
    // A rewrite trims lines, after which NUL bytes at the start of a file can look like UTF-16. No real file has them.
    if file.contains(&0) {
        return;
    }
    let rewritten = rewrite(file, &config, &[], false);
    let shown = rewritten.escape_ascii();
    let again = load(&rewritten, included, Mode::Server).unwrap_or_else(|error| panic!("{error} in \"{shown}\""));
    // Skip `dir`: relative paths accumulate on reload. The real server makes the path absolute before a rewrite.
    for directive in table().filter(|directive| directive.name != "dir") {
        assert_eq!(directive.get(&again), directive.get(&config), "{} changed in \"{shown}\"", directive.name);
    }
    // The second rewrite may still add a `client-output-buffer-limit` line with a default value.
    let second = rewrite(&rewritten, &config, &[], false);
    assert!(rewrite(&second, &config, &[], false) == second, "rewrites of \"{shown}\" do not converge");
});
