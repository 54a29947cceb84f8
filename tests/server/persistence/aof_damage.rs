//! Truncated and corrupted AOF files: data loss is reported, and corrupt data is never loaded silently.
//!
//! The tests truncate the last INCR file at each byte of its last records, and flip single bits in the base file (RDB
//! or commands) and in INCR files. They then start a server and compare its data with what was written. By default only
//! a sample of offsets is tried; `REDSTART_DAMAGE=all` runs the full set.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::harness::{Client, Reply, Server, TempDir, program, status, wait_until};

const ON: &str = "save \"\"\nappendonly yes\nappendfsync always\nauto-aof-rewrite-percentage 0\n\
                  enable-debug-command local\n";

fn is_exhaustive() -> bool {
    std::env::var_os("REDSTART_DAMAGE").is_some_and(|text| text == "all")
}

/// Returns the path and contents of each file in the AOF directory, sorted by path.
fn files(dir: &TempDir) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(dir.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.map(|path| (path.clone(), fs::read(&path).unwrap())).collect();
    files.sort();
    files
}

/// Restores the AOF directory to `files`, with old modification times.
fn restore(dir: &TempDir, files: &[(PathBuf, Vec<u8>)]) {
    fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
    fs::create_dir(dir.join("appendonlydir")).unwrap();
    files.iter().for_each(|(path, bytes)| write_backdated(path, bytes));
}

/// Overwrites a file and backdates its modification time, to simulate silent disk corruption.
fn write_backdated(path: &Path, bytes: &[u8]) {
    fs::write(path, bytes).unwrap();
    let then = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    fs::File::options().write(true).open(path).unwrap().set_modified(then).unwrap();
}

fn ends_with(path: &Path, end: &str) -> bool {
    path.to_str().unwrap().ends_with(end)
}

fn find<'a>(files: &'a [(PathBuf, Vec<u8>)], end: &str) -> &'a (PathBuf, Vec<u8>) {
    files.iter().rfind(|(path, _)| ends_with(path, end)).unwrap()
}

fn keys(client: &mut Client) -> BTreeSet<String> {
    client.call(&["KEYS", "*"]).list().iter().map(Reply::text).collect()
}

/// An AOF prepared for truncation tests. For each command or transaction in the last INCR file, `ends` has its end
/// offset and the keys that exist at that point.
struct PreparedAof {
    dir: TempDir,
    ends: Vec<(usize, BTreeSet<String>)>,
}

/// Writes a base file, and an INCR file that ends with short commands and transactions.
fn write_units() -> PreparedAof {
    let mut server = Server::with_config(ON);
    let mut client = server.client();
    client.call(&["SET", "base", "1"]);
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
    // This write also emits the SELECT that starts an INCR file.
    client.call(&["SET", "begun", "1"]);
    let units: [&[&[&str]]; 7] = [
        &[&["SET", "first", "a\r\nb"]],
        &[&["RPUSH", "list", "1", "", "three"]],
        &[&["MULTI"], &["SET", "all", "1"], &["SADD", "or", "2"], &["HSET", "none", "f", "v"], &["EXEC"]],
        &[&["ZADD", "zset", "1.5", "m"]],
        &[&["XADD", "stream", "1-1", "f", "v"]],
        &[&["MULTI"], &["INCR", "one"], &["INCR", "two"], &["EXEC"]],
        &[&["SET", "last", "z"]],
    ];
    let mut ends = Vec::new();
    for unit in units {
        let before = find(&files(&server.dir), ".incr.aof").1.len();
        ends.push((before, keys(&mut client)));
        unit.iter().for_each(|request| assert!(!matches!(client.call(request), Reply::Error(_)), "{request:?}"));
    }
    ends.push((find(&files(&server.dir), ".incr.aof").1.len(), keys(&mut client)));
    server.stop();
    PreparedAof { dir: server.into_dir(), ends }
}

#[test]
#[ignore = "slow"]
fn truncation_at_any_byte_keeps_exactly_the_complete_commands() {
    let PreparedAof { mut dir, ends } = write_units();
    let whole = files(&dir);
    let (path, bytes) = find(&whole, ".incr.aof").clone();
    let (mut starts, mut refusals) = (0, 0);
    let step = if is_exhaustive() { 1 } else { (bytes.len() - ends[0].0) / 12 };
    for cut in (ends[0].0..bytes.len()).step_by(step) {
        let (end, expected) = ends.iter().rfind(|(end, _)| *end <= cut).unwrap();
        // An AOF that ends with a complete command is valid, with or without a checksum file.
        for has_checksums in [true, false] {
            restore(&dir, &whole);
            if !has_checksums {
                whole.iter().filter(|(path, _)| ends_with(path, ".sum")).for_each(|(p, _)| fs::remove_file(p).unwrap());
            }
            write_backdated(&path, &bytes[..cut]);
            if *end != cut {
                let before = files(&dir);
                let refused = Server::try_start(dir, &format!("{ON}aof-load-truncated no\n"), &[]);
                let Err((back, exited)) = refused else {
                    panic!("cut at {cut}, checksums {has_checksums}: the server started")
                };
                assert_eq!(exited.code, Some(1));
                assert!(exited.output.contains("Unexpected end of file"), "cut at {cut}: {}", exited.output);
                dir = back;
                assert_eq!(files(&dir), before, "cut at {cut}: the files must be unchanged");
                refusals += 1;
            }
            let Ok(server) = Server::try_start(dir, ON, &[]) else {
                panic!("cut at {cut}, checksums {has_checksums}: the server did not start")
            };
            let mut client = server.client();
            assert_eq!(keys(&mut client), *expected, "cut at {cut}, checksums {has_checksums}");
            assert_eq!(client.call(&["SET", "after", "1"]), status("OK"));
            dir = server.into_dir();
            assert_eq!(find(&files(&dir), ".incr.aof").1[..*end], bytes[..*end]);
            let kept = files(&dir).into_iter().find(|(path, _)| path.to_str().unwrap().contains(".cut-"));
            assert_eq!(kept.map_or(0, |(_, tail)| tail.len()), cut - end, "the removed tail must be saved");
            // Commands appended after the truncation must load too.
            let again = Server::try_start(dir, &format!("{ON}aof-load-truncated no\n"), &[]);
            let Ok(server) = again else { panic!("the second start after a cut at {cut} failed") };
            assert_eq!(keys(&mut server.client()).len(), expected.len() + 1);
            dir = server.into_dir();
            starts += 2;
        }
    }
    println!("{starts} starts and {refusals} refusals on truncated files, all as expected");
}

#[test]
fn aof_modified_by_another_server_is_not_treated_as_corrupt() {
    let PreparedAof { mut dir, ends } = write_units();
    let before = files(&dir);
    let (path, aof) = find(&before, ".incr.aof");
    let (cut, _) = &ends[3];
    let command = |key: &str| format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$5\r\nvalue\r\n", key.len());
    let others: String = (0..40).map(|n| command(&format!("other:{n}"))).collect();
    let config = format!("{ON}aof-load-truncated no\n");
    let mut expected_warnings = 0;
    // Three ways to modify the INCR file: truncate it and append, as Redis 7.0.15 does after a partial write; recreate
    // it under the same name; truncate it after a complete command.
    for (kept, added) in [(*cut, others.as_bytes()), (0, others.as_bytes()), (*cut, b"")] {
        restore(&dir, &before);
        write_backdated(path, &[&aof[..kept], added].concat());
        let checked = std::process::Command::new(program("redis-check-aof")).arg(path).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
        expected_warnings += usize::from(!added.is_empty());
        let mut known = 0;
        // Start twice. The first start updates the checksums to match the modified file, so the second logs no further
        // warning.
        for round in ["one", "two"] {
            let Ok(mut server) = Server::try_start(dir, &config, &[]) else { panic!("{kept} kept: {round}") };
            assert_eq!(
                server.log().matches("another program has modified it").count(),
                expected_warnings,
                "{}",
                server.log()
            );
            let mut client = server.client();
            let there = keys(&mut client);
            assert_eq!(there.contains("other:39"), !added.is_empty());
            assert_eq!((there.contains("first"), there.contains("last")), (kept > 0, false));
            assert!(round == "one" || there.len() == known + 1, "{known}: {there:?}");
            known = there.len();
            client.call(&["SET", round, "1"]);
            server.stop();
            dir = server.into_dir();
        }
    }
}

#[test]
#[ignore = "slow"]
fn truncated_checksum_file_is_rebuilt_without_data_loss() {
    let PreparedAof { mut dir, ends } = write_units();
    let whole = files(&dir);
    let (path, bytes) = find(&whole, ".incr.aof.sum").clone();
    let cuts: Vec<usize> =
        if is_exhaustive() { (0..bytes.len()).collect() } else { vec![0, 1, 16, 24, 32, bytes.len() - 1] };
    for cut in cuts {
        restore(&dir, &whole);
        fs::write(&path, &bytes[..cut]).unwrap();
        for start in 0..3 {
            let started = Server::try_start(dir, &format!("{ON}aof-load-truncated no\n"), &[]);
            let Ok(server) = started else { panic!("start {start} after a cut at {cut}") };
            let mut client = server.client();
            assert_eq!(keys(&mut client).len(), ends.last().unwrap().1.len() + usize::from(start > 0));
            assert_eq!(client.call(&["SET", "after", "1"]), status("OK"));
            dir = server.into_dir();
        }
        // The rebuilt checksums must be valid and detect a flipped bit.
        let incr_file = find(&files(&dir), ".incr.aof").clone();
        let mut flipped = incr_file.1.clone();
        flipped[ends[0].0 + 3] ^= 1;
        fs::write(&incr_file.0, flipped).unwrap();
        let Err((back, exited)) = Server::try_start(dir, ON, &[]) else {
            panic!("cut at {cut}: the flipped bit was not detected")
        };
        assert!(exited.output.contains("is damaged: checksum mismatch"), "cut at {cut}: {}", exited.output);
        dir = back;
    }
}

/// Writes a base file and an INCR file with values of every type. Returns the directory and the dataset's digest.
fn write_all_types(preamble: &str) -> (TempDir, String) {
    let mut server = Server::with_config(&format!("{ON}aof-use-rdb-preamble {preamble}\n"));
    let mut client = server.client();
    for part in ["base", "increment"] {
        for i in 0..20 {
            let (key, text) = (|kind: &str| format!("{part}:{kind}:{}", i % 4), format!("value {i}"));
            let requests: [&[&str]; 8] = [
                &["SET", &key("string"), &text],
                &["SET", &key("until"), &text, "PXAT", "4000000000000"],
                &["RPUSH", &key("list"), &text],
                &["HSET", &key("hash"), &text, &i.to_string()],
                &["SADD", &key("set"), &text],
                &["ZADD", &key("zset"), &i.to_string(), &text],
                &["XADD", &key("stream"), &format!("{}-1", i + 1), "f", &text],
                &["INCRBY", &key("counter"), &i.to_string()],
            ];
            requests.iter().for_each(|request| assert!(!matches!(client.call(request), Reply::Error(_))));
        }
        if part == "base" {
            client.call(&["BGREWRITEAOF"]);
            wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
        }
    }
    let digest = client.call(&["DEBUG", "DIGEST"]).text();
    server.stop();
    (server.into_dir(), digest)
}

#[test]
#[ignore = "slow"]
fn bit_flips_in_base_and_incr_files_never_corrupt_data_silently() {
    let flips = if is_exhaustive() { 200 } else { 32 };
    let mut lines = Vec::new();
    for (preamble, base) in [("yes", ".base.rdb"), ("no", ".base.aof")] {
        let (mut dir, digest) = write_all_types(preamble);
        let whole = files(&dir);
        for end in [base, ".incr.aof"] {
            let (path, bytes) = find(&whole, end).clone();
            let (mut detected, mut harmless, mut silent) = (0, 0, 0);
            for n in 0..flips / 4 {
                // Spread the bit flips over the file and over the bit positions within a byte.
                let (at, bit) = (n * bytes.len() / (flips / 4), n * 5 % 8);
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                restore(&dir, &whole);
                fs::write(&path, &flipped).unwrap();
                match Server::try_start(dir, ON, &[]) {
                    Err((back, exited)) => {
                        assert_eq!(exited.code, Some(1), "bit {bit} of byte {at} of {end}: {}", exited.output);
                        dir = back;
                        assert_eq!(fs::read(&path).unwrap(), flipped, "the file must be unchanged");
                        detected += 1;
                    }
                    Ok(server) => {
                        match server.client().call(&["DEBUG", "DIGEST"]).text() == digest {
                            true => harmless += 1,
                            false => silent += 1,
                        }
                        dir = server.into_dir();
                    }
                }
            }
            lines.push(format!(
                "{end}, preamble {preamble}: {detected} detected, {harmless} harmless, {silent} undetected"
            ));
            assert_eq!(silent, 0, "{lines:#?}");
        }
    }
    println!("{}", lines.join("\n"));
}
