//! Tests of `redis-check-rdb --target`, on snapshots that the server saves.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::{CHECK_DUMP, ProcessOutput, SERVER, TempDir, command, redis7_binary};

/// Starts a server in `dir` and calls `with_server` once it is ready. Returns false if the server does not start.
fn run_server(program: impl AsRef<Path>, dir: &TempDir, with_server: impl FnOnce()) -> bool {
    let mut server = Command::new(program.as_ref())
        .args(["--port", "0", "--unixsocket", "s", "--save", ""])
        .current_dir(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(server.stdout.take().unwrap()).lines().map_while(Result::ok);
    let is_ready = log.any(|line| line.to_ascii_lowercase().contains("ready to accept connections"));
    if is_ready {
        with_server();
    }
    let _ = server.kill();
    server.wait().unwrap();
    is_ready
}

/// Returns a directory whose `dump.rdb` holds the result of `commands`. A `;` separates commands, a space separates
/// arguments, and `~` stands for a space in an argument.
fn saved(commands: &str) -> TempDir {
    let (dir, mut replies) = (TempDir::new(), String::new());
    assert!(run_server(SERVER, &dir, || {
        let mut socket = UnixStream::connect(dir.path().join("s")).unwrap();
        for line in commands.split(';').chain(["SAVE", "QUIT"]) {
            let words: Vec<String> = line.split(' ').map(|word| word.replace('~', " ")).collect();
            socket.write_all(&command(&words.iter().map(String::as_str).collect::<Vec<_>>())).unwrap();
        }
        socket.read_to_string(&mut replies).unwrap();
    }));
    assert!(!replies.lines().any(|line| line.starts_with('-')), "{replies}");
    dir
}

fn check(dir: &TempDir, args: &str) -> ProcessOutput {
    dir.run(CHECK_DUMP, &format!("dump.rdb --target {args}").split(' ').collect::<Vec<_>>(), "")
}

const TARGETS: [&str; 9] = [
    "redis-7.0",
    "redis-7.4",
    "redis-8.6",
    "redis-8.8",
    "valkey-9.1",
    "redstart-0.8",
    "redis-7.4 --modules ReJSON,bf,search,timeseries",
    "redis-8.6 --modules ReJSON,bf,search,timeseries",
    "valkey-9.0 --modules json,bf,search",
];

#[test]
#[ignore = "slow"]
fn target_verdict_depends_on_the_features_in_the_snapshot() {
    let library = |table| format!("FUNCTION LOAD #!lua~name=k\nlocal~t={table}~t.register_function('f',function()end)");
    let long = "x".repeat(16_378);
    let redis7 = redis7_binary("redis-server");
    // Each case has one verdict for each of `TARGETS`.
    for (commands, verdicts) in [
        (&*format!("SET a b;RPUSH l {long};XADD s * a {long}x;{}", library("redis")), "yyyyyyyyy"),
        ("HSET k a b;HEXPIRE k 99999 FIELDS 1 a", "-yyy-yyy-"),
        ("XADD k IDMP producer id * a b", "--yy-y-y-"),
        (&format!("XADD k * a b;XADD k * a {long}"), "yyy--yyyy"),
        (&format!("XADD k * {long} b"), "yyy--yyyy"),
        ("ARSET k 0 a", "---y-y---"),
        ("VADD k VALUES 2 1 2 a", "--yy-y-y-"),
        ("JSON.SET k $ 1", "-----yyyy"),
        ("BF.ADD k a", "-----yyy-"),
        ("TS.ADD k 1 1", "-----yyy-"),
        ("TS.ADD k 1 nan", "-----y-y-"),
        ("FT.CREATE k SCHEMA a TEXT", "-----yyy-"),
        ("FT.CREATE k INDEXALL ENABLE SCHEMA a TEXT", "-----y-y-"),
        ("FT.SUGADD k a 1", "-----yyy-"),
        ("FT.DICTADD k a", "-----yyy-"),
        (&library("server"), "----yy--y"),
    ] {
        let dir = saved(commands);
        for (target, verdict) in TARGETS.iter().zip(verdicts.chars()) {
            let result = check(&dir, target);
            let (code, ending) =
                if verdict == 'y' { (0, " can load this file.\n") } else { (1, " CANNOT load this file.\n") };
            assert!(result.code == Some(code) && result.out.ends_with(ending), "{commands:.40}, {target}: {result:?}");
            assert!(verdict == 'y' || result.out.contains(" \"k\"\n"), "{commands:.40}, {target}: {result:?}");
        }
        if let Some(redis7) = &redis7 {
            assert_eq!(run_server(redis7, &dir, || {}), verdicts.starts_with('y'), "{commands:.40}");
        }
    }
}

#[test]
fn target_must_know_the_language_of_each_index() {
    let targets = ["redstart-0.8", "redis-8.6", "redis-8.8", "redis-8.10"];
    for (language, verdicts) in [("hindi", "yyyy"), ("tagalog", "y-yy"), ("malay", "y--y")] {
        let dir = saved(&format!("_FT._CREATEIFNX k LANGUAGE {language} SCHEMA a TEXT"));
        for (target, verdict) in targets.iter().zip(verdicts.chars()) {
            let result = check(&dir, &format!("{target} --modules search"));
            assert_eq!(result.code, Some(i32::from(verdict != 'y')), "{language}, {target}: {result:?}");
        }
    }
}

#[test]
fn target_lists_few_names_unless_all_are_requested() {
    let keys: String = (0..25).map(|number| format!("ARSET key{number} 0 a;")).collect();
    let dir = saved(&format!("{keys}SET plain a;SELECT 3;JSON.SET \x1b[2J\n{} $ 1", "x".repeat(300)));
    let target_lines =
        |out: &str| out.lines().filter(|line| line.starts_with("[target]")).collect::<Vec<_>>().join("\n");
    let out = target_lines(&check(&dir, "redis-7.0.15").out);
    assert!(
        out.starts_with("[target] The file has RDB version 14, which redis-7.0 does not read.\n[target] Arrays: 25. ")
    );
    assert!(out.matches("DB 0 \"key").count() == 10 && out.contains("and 15 more"), "{out}");
    assert!(
        out.contains(&format!("DB 3 \"\\x1b[2J\\n{}\"...\n", "x".repeat(195))) && out.contains("--modules"),
        "{out}"
    );
    let all = check(&dir, "redis-7.0 --keys").out;
    assert!(all.matches("[key] Arrays: DB 0 \"key").count() == 25 && all.matches("[key]").count() == 26, "{all}");
}

#[test]
fn target_checks_the_format_version() {
    for (header, target, code) in [
        ("REDIS0010", "redis-6.2", 1),
        ("REDIS0009", "redis-6.2", 0),
        ("REDIS0012", "valkey-9.1", 1),
        ("REDIS0015", "redis-8.10", 0),
        ("REDIS0017", "redis-8.10", 1),
        ("REDIS0017", "redis-8.12", 0),
        ("REDIS0017", "redstart-0.8", 1),
        ("VALKEY080", "redis-8.10", 1),
        ("VALKEY080", "valkey-8.1", 1),
        ("VALKEY080", "valkey-9.0", 0),
    ] {
        let dir = TempDir::with(&[("dump.rdb", &[header.as_bytes(), b"\xff\0\0\0\0\0\0\0\0"].concat())]);
        assert_eq!(check(&dir, target).code, Some(code), "{header} {target}");
    }
}

#[test]
fn target_gives_no_verdict_for_bad_arguments_or_a_damaged_file() {
    let dir = TempDir::with(&[("dump.rdb", b"REDIS0009\0\x03key")]);
    for (args, error) in [
        ("redis-7", "Unknown target 'redis-7'. The known targets are redis-2.6, "),
        ("redis-7.01", "Unknown target"),
        ("redis-8.0 --modules graph", "Unknown module 'graph'"),
        ("redis-8.0", ""),
    ] {
        let result = check(&dir, args);
        assert!(
            result.code == Some(1) && result.err.starts_with(error) && !result.out.contains("[target]"),
            "{result:?}"
        );
    }
    assert!(dir.run(CHECK_DUMP, &["--modules", "bf", "dump.rdb"], "").err.starts_with("Usage: "));
    assert!(dir.run(CHECK_DUMP, &["--target", "redis-7.0", "."], "").err.contains("must be a regular file"));
}

#[test]
fn this_release_is_a_known_target() {
    let target = format!("redstart-{}", env!("CARGO_PKG_VERSION"));
    assert_eq!(check(&saved("SET a b"), &target).code, Some(0));
}

#[test]
fn compressed_snapshot_loads_only_in_the_releases_that_have_lz4() {
    let dir = saved("SET k v");
    let path = dir.path().join("dump.rdb");
    let mut encoder = lz4_flex::frame::FrameEncoder::new(b"VCS\x01\x01\x00\x01".to_vec());
    encoder.write_all(&std::fs::read(&path).unwrap()).unwrap();
    std::fs::write(path, encoder.finish().unwrap()).unwrap();
    for (target, verdict) in [("redis-8.8", "CANNOT"), ("valkey-9.1", "CANNOT"), ("valkey-9.2", "can")] {
        let output = check(&dir, target).out;
        assert!(output.contains(&format!(" {verdict} load this file")), "{target}: {output}");
    }
}
