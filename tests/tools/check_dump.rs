//! Tests of redis-check-dump and redis-check-rdb.

use std::os::unix::fs::symlink;

use redstart_server::runtime::version::{REDIS_VERSION, REDSTART_VERSION};

use crate::harness::{CHECK_AOF, CHECK_DUMP, SERVER, TempDir, redis7_binary, snapshot};

const SNAPSHOTS: [&str; 6] = ["types.rdb", "strings.rdb", "strings-plain.rdb", "lists.rdb", "lru.rdb", "lfu.rdb"];

#[test]
fn valid_rdb_prints_redis_output_then_summary() {
    let dir = TempDir::new();
    let redis_tool = redis7_binary("redis-check-rdb");
    for name in SNAPSHOTS {
        dir.write(name, &snapshot(name));
        let ours = dir.run(CHECK_DUMP, &[name], "");
        assert_eq!((ours.code, ours.err.as_str()), (Some(0), ""), "{}", ours.out);
        assert!(ours.out.starts_with(&format!("[offset 0] Checking RDB file {name}\n")));
        assert!(ours.out.contains("] \\o/ RDB looks OK! \\o/\n[info] "));
        assert!(ours.out.contains("\n[summary] DB 0: "));
        if let Some(redis_tool) = &redis_tool {
            let theirs = dir.run(redis_tool, &[name], "");
            assert_eq!(theirs.code, Some(0));
            assert!(ours.out.starts_with(&theirs.out), "ours: {}\ntheirs: {}", ours.out, theirs.out);
        }
    }
}

#[test]
fn keys_option_prints_one_line_per_key() {
    let dir = TempDir::with(&[("types.rdb", &snapshot("types.rdb"))]);
    let result = dir.run(CHECK_DUMP, &["--keys", "types.rdb"], "");
    let keys: Vec<_> = result.out.lines().filter(|line| line.starts_with("[key] db=0 offset=")).collect();
    assert_eq!(keys.len(), 8);
    let stream = keys.iter().find(|line| line.ends_with(" key=stream")).unwrap();
    assert!(stream.contains(" type=stream stored=stream-v2 elements=2 expire=4102444800000 "), "{stream}");
    assert_eq!(dir.run(CHECK_DUMP, &["types.rdb", "--keys"], ""), result);
}

#[test]
fn stats_option_uses_valkey_format() {
    let dir = TempDir::with(&[("types.rdb", &snapshot("types.rdb"))]);
    let result = dir.run(CHECK_DUMP, &["types.rdb", "--stats", "--format", "info"], "");
    assert_eq!(result.code, Some(0));
    assert!(result.out.contains("\ndb.0.type.stream.keys.total:1\n"), "{}", result.out);
    let written = dir.run(CHECK_DUMP, &["--output", "report", "--stats", "types.rdb", "--format", "info"], "");
    assert_eq!((written.code, written.out.as_str()), (Some(0), ""));
    assert_eq!(String::from_utf8(dir.read("report")).unwrap(), result.out);
    // An existing file is not overwritten, and invalid arguments are not ignored.
    for wrong in
        [&["types.rdb", "--output", "types.rdb"][..], &["types.rdb", "--output"], &["a", "b"], &["--format", "x", "a"]]
    {
        assert_eq!(dir.run(CHECK_DUMP, wrong, "").code, Some(1), "{wrong:?}");
    }
    assert_eq!(dir.read("types.rdb"), snapshot("types.rdb"));
}

#[test]
#[ignore = "slow"]
fn truncated_rdb_is_reported_as_in_redis() {
    let whole = snapshot("types.rdb");
    let dir = TempDir::new();
    let redis_tool = redis7_binary("redis-check-rdb");
    for len in (10..whole.len()).step_by(whole.len() / 40) {
        dir.write("cut.rdb", &whole[..len]);
        let ours = dir.run(CHECK_DUMP, &["cut.rdb"], "");
        assert_eq!(ours.code, Some(1), "cut to {len}: {}", ours.out);
        assert!(ours.out.contains("\n--- RDB ERROR DETECTED ---\n[offset "), "{}", ours.out);
        let Some(redis_tool) = &redis_tool else { continue };
        let theirs = dir.run(redis_tool, &["cut.rdb"], "");
        assert_eq!(theirs.code, Some(1));
        // Compare only these parts of the output: the lines before the error, the read phase and the key counts.
        let of = |out: &str| {
            let kept = |line: &&str| !line.starts_with("[additional info] ") || line.contains("While doing");
            let after = out.lines().position(|line| line.starts_with("---")).unwrap() + 1;
            let end = out.lines().position(|line| line.ends_with(" already expired")).unwrap() + 1;
            let lines: Vec<_> =
                out.lines().take(end).enumerate().filter(|(i, _)| *i != after).map(|(_, line)| line).collect();
            lines.into_iter().filter(kept).map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(of(&ours.out), of(&theirs.out), "cut to {len}");
    }
}

#[test]
fn snapshots_of_every_version_are_checked() {
    let dir = TempDir::new();
    for version in 1..=13 {
        let mut bytes = format!("REDIS{version:04}").into_bytes();
        bytes.extend_from_slice(b"\xfe\x00\x00\x03key\x05value\xff");
        // Checksums were added in version 5. A checksum of zero means that there is none.
        bytes.extend_from_slice(if version < 5 { b"" } else { &[0; 8] });
        dir.write("dump.rdb", &bytes);
        let good = dir.run(CHECK_DUMP, &["dump.rdb"], "");
        assert!(good.code == Some(0) && good.out.contains("RDB looks OK"), "{version}: {}", good.out);
        dir.write("dump.rdb", &bytes[..15]);
        let bad = dir.run(CHECK_DUMP, &["dump.rdb"], "");
        assert!(bad.code == Some(1) && bad.out.contains("RDB ERROR DETECTED"), "{version}: {}", bad.out);
    }
}

#[test]
fn invalid_input_or_arguments_exit_with_1() {
    let dir = TempDir::with(&[("text", b"something else altogether")]);
    for (args, out, err) in [
        (&["text"][..], "Wrong signature trying to load DB from file", ""),
        (&["none"], "Checking RDB file none", "Cannot open file none: No such file or directory\n"),
        (&["."], "Checking RDB file .", ""),
        (&[], "", "Usage: "),
        (&["--keys"], "", "Usage: "),
        (&["text", "text"], "", "Usage: "),
    ] {
        let result = dir.run(CHECK_DUMP, args, "");
        assert_eq!(result.code, Some(1), "{args:?}: {result:?}");
        assert!(result.out.contains(out) && result.err.starts_with(err), "{args:?}: {result:?}");
    }
    for option in ["-v", "--version"] {
        let version = dir.run(CHECK_DUMP, &[option], "");
        assert!(version.code == Some(0) && version.out.starts_with("redis-check-rdb "), "{version:?}");
    }
}

#[test]
fn program_name_selects_the_checker() {
    let dir = TempDir::with(&[("a.rdb", &snapshot("lists.rdb")), ("bad.rdb", &snapshot("lists.rdb")[..90])]);
    for (program, name) in
        [(CHECK_DUMP, "redis-check-rdb"), (SERVER, "other-redis-check-rdb"), (SERVER, "redis-check-dump")]
    {
        symlink(program, dir.path().join(name)).unwrap();
        let result = dir.run(dir.path().join(name), &["a.rdb"], "");
        assert!(result.code == Some(0) && result.out.contains("RDB looks OK"), "{name}: {result:?}");
        // The opcode count is printed only when the program runs as redis-check-dump, its name in Redis 3.0 and
        // earlier.
        let old = name == "redis-check-dump";
        assert_eq!(result.out.contains("\n==== Processed 13 valid opcodes (in "), old, "{}", result.out);
        assert_eq!(result.out.ends_with("CRC64 checksum is OK\n"), old);
    }
    let result = dir.run(CHECK_DUMP, &["bad.rdb"], "");
    assert!(result.code == Some(1) && result.out.ends_with("Total unprocessable opcodes: 1\n"), "{result:?}");
    symlink(SERVER, dir.path().join("redis-check-aof")).unwrap();
    let result = dir.run(dir.path().join("redis-check-aof"), &[], "");
    assert!(
        result.code == Some(1) && result.out.contains("[--fix|--accept|--truncate-to-timestamp $timestamp]"),
        "{result:?}"
    );
}

#[test]
fn check_rdb_warns_of_a_database_beyond_the_default_count() {
    let dir = TempDir::with(&[("a.rdb", b"REDIS0004\xfe\x10\x00\x01k\x01v\xff")]);
    let result = dir.run(CHECK_DUMP, &["a.rdb"], "");
    assert!(result.code == Some(0) && result.out.contains("unless 'databases' is at least 17"), "{result:?}");
}

#[test]
fn checkers_print_help() {
    for (program, option) in [(CHECK_DUMP, "--stats"), (CHECK_AOF, "--accept")] {
        for help in ["-h", "--help"] {
            let result = TempDir::new().run(program, &[help], "");
            assert!(result.code == Some(0) && result.out.starts_with("Usage: "), "{result:?}");
            assert!(result.out.contains(option), "{result:?}");
        }
    }
}

#[test]
fn version_names_redstart_after_the_redis_version() {
    for (program, name) in [
        (CHECK_DUMP, "redis-check-rdb"),
        (CHECK_AOF, "redis-check-aof"),
        (env!("CARGO_BIN_EXE_redis-cli"), "redis-cli"),
        (env!("CARGO_BIN_EXE_redis-benchmark"), "redis-benchmark"),
    ] {
        let expected = format!("{name} {REDIS_VERSION} (Redstart {REDSTART_VERSION})\n");
        assert_eq!(TempDir::new().run(program, &["--version"], "").out, expected);
    }
    let short = TempDir::new().run(env!("CARGO_BIN_EXE_redis-cli"), &["-v"], "").out;
    assert_eq!(short, format!("redis-cli {REDIS_VERSION}\n"), "Pacemaker reads the last word");
    let server = TempDir::new().run(SERVER, &["--version"], "").out;
    assert!(server.ends_with(&format!(" build=redstart-{REDSTART_VERSION}\n")), "{server}");
}

#[test]
fn compression_option_includes_small_hashes() {
    let (mut file, mut rng, mut value) = (b"REDIS0009\xfe\0".to_vec(), redstart_base::rng::Rng::new(1), [0; 400]);
    rng.fill(&mut value);
    for key in 0..5_000u16 {
        rng.fill(&mut value[360..]);
        file.extend([&[4, 2][..], &key.to_le_bytes(), b"\x01\x01f", &(0x4000u16 | 400).to_be_bytes(), &value].concat());
    }
    file.extend(b"\xff\0\0\0\0\0\0\0\0");
    let out = TempDir::with(&[("hashes.rdb", &file)]).run(CHECK_DUMP, &["--compression", "hashes.rdb"], "").out;
    assert!(out.contains("\n[compression] 5000 small hashes and JSON documents of "), "{out}");
    let percent = out.split_once("% of these values").and_then(|(before, _)| before.rsplit(' ').next());
    assert!((70..90).contains(&percent.unwrap().parse::<u32>().unwrap()), "{out}");
}

#[test]
fn compression_option_estimates_the_saving() {
    let (mut file, mut rng, mut value) = (b"REDIS0009\xfe\0".to_vec(), redstart_base::rng::Rng::new(1), [0; 400]);
    rng.fill(&mut value);
    for key in 0..5_000u16 {
        rng.fill(&mut value[360..]);
        file.extend([&[0, 2][..], &key.to_le_bytes(), &(0x4000u16 | 400).to_be_bytes(), &value].concat());
    }
    file.extend(b"\xff\0\0\0\0\0\0\0\0");
    let dir = TempDir::with(&[("alike.rdb", &file)]);
    let out = dir.run(CHECK_DUMP, &["--compression", "alike.rdb"], "").out;
    assert!(out.contains("\n[compression] 5000 strings of 2000000 bytes"), "{out}");
    let percent = out.split_once("% of the strings").and_then(|(before, _)| before.rsplit(' ').next());
    assert!((70..90).contains(&percent.unwrap().parse::<u32>().unwrap()), "{out}");
    assert!(!dir.run(CHECK_DUMP, &["alike.rdb"], "").out.contains("[compression]"));
}
