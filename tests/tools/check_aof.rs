//! redis-check-aof: comparisons with the tool of Redis 7.0.15 on the same files, and Redstart's additional checks.

use std::os::unix::fs::PermissionsExt;

use redstart_base::rng::Rng;

use crate::harness::{CHECK_AOF, ProcessOutput, TempDir, command, commands, redis7_binary, snapshot};

/// Prefixes of the lines that Redis 7.0.15 does not print.
const EXTRA_LINES: [&str; 4] =
    ["Warning: ", "The removed data was saved to ", "The removed data starts with ", "Checksums of AOF "];

const TRUNCATE_BY_HAND: &str = "To truncate it, delete the files that follow it in the manifest, and their lines there. \
                                Then run redis-check-aof again.\n";

fn without_extra_lines(out: &str) -> String {
    // The prompt has no trailing newline, and the answer is not echoed.
    let out = out.replace("Continue? [y/N]: ", "Continue? [y/N]: \n");
    let lines = out.lines().filter(|line| !EXTRA_LINES.iter().any(|prefix| line.starts_with(prefix)));
    lines.map(|line| format!("{line}\n")).collect()
}

/// Replaces the messages of Redis's tool that ours words differently.
fn in_our_words(out: &str) -> String {
    let out = out
        .replace("Use the --fix option to try fixing it.", "Run again with --fix to repair it.")
        .replace("Expected to read string of", "Invalid string length:")
        .replace(" bytes, which is not in the suitable range", "");
    match out.split_once("If you insist, ") {
        Some((before, _)) => format!("{before}{TRUNCATE_BY_HAND}"),
        None => out,
    }
}

/// Runs redis-check-aof. If Redis's tool is installed, runs it on copies of the files and asserts the same output and
/// effect.
fn check(files: &[(&str, &[u8])], args: &[&str], answer: &str) -> (TempDir, ProcessOutput) {
    let dir = TempDir::with(files);
    let result = dir.run(CHECK_AOF, args, answer);
    if let Some(redis_tool) = redis7_binary("redis-check-aof") {
        let copy = TempDir::with(files);
        let theirs = copy.run(redis_tool, args, answer);
        let out = without_extra_lines(&result.out);
        assert_eq!((result.code, out), (theirs.code, without_extra_lines(&in_our_words(&theirs.out))), "{args:?}");
        for (name, _) in files {
            assert_eq!(dir.read(name), copy.read(name), "{name} after {args:?}");
        }
    }
    (dir, result)
}

fn foo_bar() -> Vec<u8> {
    commands(&[&["set", "foo", "hello"], &["set", "bar", "world"]])
}

const MANIFEST: &[u8] = b"file a.1.base.aof seq 1 type b\nfile a.1.incr.aof seq 1 type i\n";

#[test]
fn valid_old_style_aof_passes() {
    let (_, result) = check(&[("a.aof", &foo_bar())], &["a.aof"], "");
    let expected = "Start checking Old-Style AOF\n\
                    AOF analyzed: filename=a.aof, size=66, ok_up_to=66, ok_up_to_line=15, diff=0\n\
                    AOF a.aof is valid\n";
    assert_eq!((result.code, result.out.as_str()), (Some(0), expected));
    assert_eq!(check(&[("a.aof", b"")], &["a.aof"], "").1.out, "Start checking Old-Style AOF\nAOF a.aof is empty\n");
    let (_, result) = check(&[("a.aof", &foo_bar())], &["none.aof"], "");
    assert_eq!((result.code, result.out.as_str()), (Some(1), "Cannot open file none.aof: No such file or directory\n"));
}

#[test]
fn damage_is_reported_as_in_redis() {
    let multi = commands(&[&["multi"], &["set", "k", "v"]]);
    for (tail, words) in [
        (&b"!!!"[..], "AOF a.aof format error\n"),
        (b"*3\r\n$3\r\nset\r\n$3\r\nfo", "Expected to read 5 bytes, got 2 bytes\n"),
        (b"*3\r\n$3\r\nset\r\n$3\r\nfoobar\r\n", "Expected \\r\\n, got: 6261\n"),
        (b"*3\r\n$x\r\nset\r\n", "Expected \\r\\n, got: 780d\n"),
        (b"*1\r\n:4\r\nping\r\n", "Expected prefix '$', got: ':'\n"),
        (b"*2\r\n", "ok_up_to_line=16, diff=4\n"),
        (&multi, "Reached EOF before reading EXEC for MULTI\n"),
        (b"*1\r\n$4\r\nexec\r\n", "Unexpected EXEC in AOF a.aof\n"),
        (b"*1\r\n$5\r\nmulti\r\n*1\r\n$5\r\nMULTI\r\n", "Unexpected MULTI in AOF a.aof\n"),
        (b"*1\r\n$-5\r\n", "Invalid string length: -5\n"),
    ] {
        let bytes = [&foo_bar()[..], tail].concat();
        let (dir, result) = check(&[("a.aof", &bytes)], &["a.aof"], "");
        assert!(result.out.contains(words) && result.out.contains(" ok_up_to=66, "), "{}", result.out);
        assert!(result.out.ends_with("AOF a.aof is not valid. Run again with --fix to repair it.\n"));
        assert_eq!((result.code, dir.names()), (Some(1), vec!["a.aof".to_owned()]));
    }
}

#[test]
fn fix_asks_truncates_and_saves_the_tail() {
    let bytes = [&foo_bar()[..], b"*2\r\n$3\r\nGET"].concat();
    for answer in ["n\n", "", "\n"] {
        let (dir, result) = check(&[("a.aof", &bytes)], &["--fix", "a.aof"], answer);
        assert!(result.out.ends_with("Continue? [y/N]: Aborting...\n"), "{}", result.out);
        assert_eq!((result.code, dir.read("a.aof")), (Some(1), bytes.clone()));
    }
    let (dir, result) = check(&[("a.aof", &bytes)], &["--fix", "a.aof"], "y\n");
    assert!(result.out.contains("This will shrink the AOF a.aof from 77 bytes, with 11 bytes, to 66 bytes\n"));
    assert!(result.out.ends_with("Successfully truncated AOF a.aof\n"), "{}", result.out);
    assert_eq!((result.code, dir.read("a.aof")), (Some(0), foo_bar()));
    assert_eq!(dir.saved_tails("a.aof"), [&bytes[66..]]);
    let kept = dir.names().into_iter().find(|name| name.starts_with("a.aof.cut-66-")).unwrap();
    let mode = std::fs::metadata(dir.path().join(kept)).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    // A second `--fix` at the same offset does not overwrite the file in which the first one saved the truncated bytes.
    dir.write("a.aof", &bytes);
    assert_eq!(dir.run(CHECK_AOF, &["--fix", "a.aof"], "Y").code, Some(0));
    assert_eq!(dir.saved_tails("a.aof"), [&bytes[66..], &bytes[66..]]);
}

#[test]
fn fix_is_not_advised_if_it_would_discard_nearly_everything() {
    let text = String::from_utf8(foo_bar()).unwrap();
    for (converted, cause) in [(text.replace('\r', ""), "line ends"), (format!("\u{feff}{text}"), "byte order mark")] {
        let dir = TempDir::with(&[("a.aof", converted.as_bytes())]);
        for args in [&["a.aof"][..], &["--fix", "a.aof"]] {
            let result = dir.run(CHECK_AOF, args, "y\n");
            assert!(
                result.code == Some(1) && result.out.contains(cause) && !result.out.contains("--fix"),
                "{result:?}"
            );
            assert_eq!(dir.read("a.aof"), converted.as_bytes());
        }
    }
    let damaged = format!("?{text}");
    let dir =
        TempDir::with(&[("a.manifest", MANIFEST), ("a.1.base.aof", &foo_bar()), ("a.1.incr.aof", damaged.as_bytes())]);
    let alone = dir.run(CHECK_AOF, &["a.1.incr.aof"], "").out;
    assert!(alone.contains("would keep only 0 of 67 bytes") && !alone.contains("--fix"), "{alone}");
    assert!(dir.run(CHECK_AOF, &["a.manifest"], "").out.contains("Run again with --fix"));
}

#[test]
fn rdb_preamble_is_checked() {
    let rdb = snapshot("strings.rdb");
    let bytes = [&rdb[..], &foo_bar()].concat();
    let (_, result) = check(&[("a.aof", &bytes)], &["a.aof"], "");
    assert!(result.out.contains("\nRDB preamble is OK, proceeding with AOF tail...\nAOF analyzed: "), "{}", result.out);
    assert_eq!(result.code, Some(0));
    let torn = &bytes[..bytes.len() - 1];
    let (dir, result) = check(&[("a.aof", torn)], &["--fix", "a.aof"], "y\n");
    assert_eq!((result.code, dir.read("a.aof").len()), (Some(0), rdb.len() + 33));
    let mut bad = bytes.clone();
    bad[rdb.len() - 4] ^= 1;
    let dir = TempDir::with(&[("a.aof", &bad)]);
    let result = dir.run(CHECK_AOF, &["--fix", "a.aof"], "y\n");
    assert!(result.out.contains("RDB CRC error\n") && result.code == Some(1), "{}", result.out);
    assert!(result.out.ends_with("RDB preamble of AOF file is not sane, aborting.\n"));
    assert_eq!(dir.read("a.aof"), bad);
}

#[test]
fn multi_part_aof_is_checked_and_only_last_file_is_fixed() {
    let rdb = snapshot("types.rdb");
    for base in [&foo_bar()[..], &rdb, b""] {
        let files = [("a.manifest", MANIFEST), ("a.1.base.aof", base), ("a.1.incr.aof", &foo_bar())];
        let (_, result) = check(&files, &["a.manifest"], "");
        assert!(result.out.starts_with("Start checking Multi Part AOF\nStart to check BASE AOF ("), "{}", result.out);
        assert!(result.out.ends_with("INCR AOF a.1.incr.aof is valid\nAll AOF files and manifest are valid\n"));
        assert_eq!(result.code, Some(0));
    }
    let torn = &foo_bar()[..60];
    let files = [("a.manifest", MANIFEST), ("a.1.base.aof", torn), ("a.1.incr.aof", &foo_bar())];
    let (dir, result) = check(&files, &["--fix", "a.manifest"], "y\n");
    assert!(result.out.ends_with("Failed to truncate AOF a.1.base.aof because it is not the last file\n"));
    assert_eq!((result.code, dir.read("a.1.base.aof")), (Some(1), torn.to_vec()));
    let files = [("a.manifest", MANIFEST), ("a.1.base.aof", &foo_bar()), ("a.1.incr.aof", torn)];
    let (dir, result) = check(&files, &["--fix", "a.manifest"], "y\n");
    assert!(result.out.contains("Successfully truncated AOF a.1.incr.aof\nAll AOF files and"), "{}", result.out);
    assert_eq!((result.code, dir.read("a.1.incr.aof").len()), (Some(0), 33));
    for missing in ["a.1.base.aof", "a.1.incr.aof"] {
        let files = [("a.manifest", MANIFEST), ("a.1.base.aof", &foo_bar()[..]), ("a.1.incr.aof", &foo_bar())];
        let files: Vec<_> = files.into_iter().filter(|(name, _)| *name != missing).collect();
        let (_, result) = check(&files, &["a.manifest"], "");
        assert!(result.out.contains(&format!("Cannot open file ./{missing}: No such file")), "{}", result.out);
        assert_eq!(result.code, Some(1));
    }
}

#[test]
fn invalid_manifest_is_reported_with_its_line() {
    let dir = TempDir::with(&[("a.manifest", b"file a.1.base.aof seq 1 type b\nfile b seq 2 type x\n")]);
    let result = dir.run(CHECK_AOF, &["a.manifest"], "");
    assert!(result.out.contains("at line 2\n>>> 'file b seq 2 type x'\nUnknown AOF file type\n"), "{}", result.out);
    assert_eq!(result.code, Some(1));
}

#[test]
fn value_resembling_manifest_is_not_taken_for_one() {
    let bytes = command(&["set", "k", "v\nfile a seq 1 type b\n"]);
    let result = TempDir::with(&[("a.aof", &bytes)]).run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.starts_with("Start checking Old-Style AOF\n"), "{result:?}");
}

#[test]
fn fix_truncates_an_incr_file_that_only_empty_files_follow() {
    let manifest = b"file 1.aof seq 1 type i\nfile 2.aof seq 2 type i\n";
    for (later, code, len) in [(Vec::new(), 0, 33), (foo_bar(), 1, 60)] {
        let files = [("a.manifest", &manifest[..]), ("1.aof", &foo_bar()[..60]), ("2.aof", &later)];
        // Redis refuses in both cases, so its output is not compared.
        let dir = TempDir::with(&files);
        let result = dir.run(CHECK_AOF, &["--fix", "a.manifest"], "y\n");
        assert_eq!((result.code, dir.read("1.aof").len()), (Some(code), len), "{}", result.out);
    }
}

fn with_timestamps() -> Vec<u8> {
    let set = |n: u8| command(&["set", &format!("foo{n}"), "bar"]);
    let parts = [b"#TS:1628217470\r\n".to_vec(), set(1), b"#TS:1628217471\r\n".to_vec(), set(2)];
    [parts.concat(), b"#TS:1628217473\r\n".to_vec(), set(3)].concat()
}

#[test]
fn truncate_to_timestamp_stops_at_later_annotation() {
    let bytes = with_timestamps();
    let part = (bytes.len()) / 3;
    for (at, len) in [("1628217473", bytes.len()), ("1628217472", 2 * part), ("1628217470", part), ("0", bytes.len())] {
        let args = ["--truncate-to-timestamp", at, "a.aof"];
        let (dir, result) = check(&[("a.aof", &bytes)], &args, "");
        assert_eq!((result.code, dir.read("a.aof").len()), (Some(0), len), "{}", result.out);
        assert_eq!(dir.names().len(), if len < bytes.len() { 2 } else { 1 });
    }
    for (at, words) in
        [("1628217469", "has nothing before timestamp 1628217469, aborting..."), ("12x", "Invalid timestamp")]
    {
        let (_, result) = check(&[("a.aof", &bytes)], &["--truncate-to-timestamp", at, "a.aof"], "");
        assert!(result.out.contains(words) && result.code == Some(1), "{}", result.out);
    }
    let files = [("a.manifest", MANIFEST), ("a.1.base.aof", &bytes[..]), ("a.1.incr.aof", &foo_bar())];
    let (dir, result) = check(&files, &["--truncate-to-timestamp", "1628217471", "a.manifest"], "");
    assert!(result.out.contains("because it is not the last file.\nTo truncate it, "), "{}", result.out);
    assert_eq!((result.code, dir.read("a.1.base.aof")), (Some(1), bytes.clone()));
}

#[test]
fn usage_and_version() {
    for args in [&[][..], &["--fix", "a", "b"], &["--repair", "a.aof"], &["--fix", "--fix", "a", "b"]] {
        let result = TempDir::new().run(CHECK_AOF, args, "");
        let usage = format!(
            "Usage: {CHECK_AOF} [--fix|--accept|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>\n"
        );
        if args != ["--fix", "a", "b"] {
            assert_eq!((result.code, result.out), (Some(1), usage), "{args:?}");
        }
    }
    for option in ["-v", "--version"] {
        let result = TempDir::new().run(CHECK_AOF, &[option], "");
        assert!(result.code == Some(0) && result.out.starts_with("redis-check-aof "), "{result:?}");
    }
}

#[test]
fn unloadable_commands_are_reported_with_offsets() {
    let bytes = commands(&[
        &["set", "foo", "hello"],
        &["seu", "k", "v"],
        &["set", "k"],
        &["object", "unthinkable", "k"],
        &["time"],
    ]);
    let dir = TempDir::with(&[("a.aof", &bytes)]);
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    for words in [
        "at byte 33: unknown command 'seu'\n",
        "at byte 60: wrong number of arguments for 'set': 1\n",
        "unknown subcommand 'unthinkable' of 'object'\n",
        "'time' is not a write command\n",
        "AOF a.aof is well-formed, but the server would refuse 4 of its commands\n",
    ] {
        assert!(result.out.contains(words), "{words}: {}", result.out);
    }
    assert_eq!(result.code, Some(1));
    // Truncating cannot fix these commands, so `--fix` changes nothing.
    assert_eq!(dir.run(CHECK_AOF, &["--fix", "a.aof"], "y").out, result.out);
    assert_eq!(dir.read("a.aof"), bytes);
}

/// Each randomly damaged file is fixed, and the result is compared with Redis's tool if it is installed.
#[test]
#[ignore = "slow"]
fn random_damage_is_reported_as_in_redis_and_can_be_fixed() {
    let whole =
        [with_timestamps(), commands(&[&["multi"], &["rpush", "list", "a", "b"], &["exec"]]), foo_bar()].concat();
    let mut rng = Rng::new(17);
    for round in 0..150 {
        let mut bytes = whole.clone();
        let at = rng.below(bytes.len() as u64) as usize;
        match round % 3 {
            0 => bytes.truncate(at),
            1 => bytes[at] ^= 1 << rng.below(8),
            _ => drop(bytes.splice(at..at, [b'*', rng.below(256) as u8])),
        }
        let dir = TempDir::with(&[("a.aof", &bytes)]);
        let out = dir.run(CHECK_AOF, &["a.aof"], "").out;
        // Skip known differences: Redis's tool does not check command names, prints control characters unescaped, and
        // prints leftover memory for a truncated line.
        let known =
            ["the server would refuse", "got: '\\x", "got: 0000", "annotation"].iter().any(|words| out.contains(words));
        if known || bytes.first() != Some(&b'#') {
            continue;
        }
        let (dir, result) = check(&[("a.aof", &bytes)], &["--fix", "a.aof"], "y");
        assert_eq!(result.code, Some(0), "round {round}: {}", result.out);
        assert_eq!(dir.run(CHECK_AOF, &["a.aof"], "").code, Some(0), "round {round}");
    }
}

/// redis-check-aof uses a command table that refers to no command handler, so the server's code is not linked in.
#[test]
#[ignore = "slow"]
fn the_program_is_not_linked_with_the_server() {
    let contains =
        |program: &str, text: &str| memchr::memmem::find(&std::fs::read(program).unwrap(), text.as_bytes()).is_some();
    for reply in ["Background saving started", "increment would produce NaN"] {
        assert!(contains(crate::harness::SERVER, reply) && !contains(CHECK_AOF, reply), "{reply}");
    }
    // The RDB and AOF checkers need Lua to load function libraries. redis-cli uses the command table but must not
    // contain Lua.
    assert!(contains(crate::harness::SERVER, "Lua 5.1") && !contains(crate::cli::CLI, "Lua 5.1"));
}
