//! Cut and flipped files: what is lost is told, and nothing damaged is read as truth.
//!
//! *Duty:* the last increment cut at every byte of its last records, and single bits flipped in the base (a snapshot,
//! and commands) and in increments; a start on each, held against what was written. *Does not know:* the formats.
//! A few places by default; all of them with REDSTART_DAMAGE=all.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::harness::{Client, Reply, Server, TempDir, status, wait_until};

const ON: &str = "save \"\"\nappendonly yes\nappendfsync always\nauto-aof-rewrite-percentage 0\n\
                  enable-debug-command local\n";

fn is_exhaustive() -> bool {
    std::env::var_os("REDSTART_DAMAGE").is_some_and(|text| text == "all")
}

/// The files of the append only file, by name.
fn files(dir: &TempDir) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(dir.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.map(|path| (path.clone(), fs::read(&path).unwrap())).collect();
    files.sort();
    files
}

/// Makes the folder what it was, long ago.
fn restore(dir: &TempDir, files: &[(PathBuf, Vec<u8>)]) {
    fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
    fs::create_dir(dir.join("appendonlydir")).unwrap();
    files.iter().for_each(|(path, bytes)| write_backdated(path, bytes));
}

/// Gives a file other bytes as a disk does that loses some: it was last written long ago.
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

/// What the last increment holds: where a unit of it ends, and the keys that are there from then on.
struct PreparedAof {
    dir: TempDir,
    ends: Vec<(usize, BTreeSet<String>)>,
}

/// A base, and an increment whose last units are short commands and a transaction.
fn write_units() -> PreparedAof {
    let mut server = Server::with_config(ON);
    let mut client = server.client();
    client.call(&["SET", "base", "1"]);
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
    // With this comes the SELECT that an increment begins with.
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
fn truncation_at_any_byte_keeps_exactly_the_complete_commands() {
    let PreparedAof { mut dir, ends } = write_units();
    let whole = files(&dir);
    let (path, bytes) = find(&whole, ".incr.aof").clone();
    let (mut starts, mut refusals) = (0, 0);
    let step = if is_exhaustive() { 1 } else { (bytes.len() - ends[0].0) / 12 };
    for cut in (ends[0].0..bytes.len()).step_by(step) {
        let (end, expected) = ends.iter().rfind(|(end, _)| *end <= cut).unwrap();
        // A file that ends with a complete command is valid, with or without checksums.
        for has_checksums in [true, false] {
            restore(&dir, &whole);
            if !has_checksums {
                whole.iter().filter(|(path, _)| ends_with(path, ".sum")).for_each(|(p, _)| fs::remove_file(p).unwrap());
            }
            write_backdated(&path, &bytes[..cut]);
            if *end != cut {
                let before = files(&dir);
                let refused = Server::try_start(dir, &format!("{ON}aof-load-truncated no\n"), &[]);
                let Err((back, exited)) = refused else { panic!("cut at {cut}, sums {has_checksums}: not refused") };
                assert_eq!(exited.code, Some(1));
                assert!(exited.output.contains("Unexpected end of file"), "cut at {cut}: {}", exited.output);
                dir = back;
                assert_eq!(files(&dir), before, "cut at {cut}: it was not touched");
                refusals += 1;
            }
            let Ok(server) = Server::try_start(dir, ON, &[]) else { panic!("cut at {cut}, sums {has_checksums}") };
            let mut client = server.client();
            assert_eq!(keys(&mut client), *expected, "cut at {cut}, sums {has_checksums}");
            assert_eq!(client.call(&["SET", "after", "1"]), status("OK"));
            dir = server.into_dir();
            assert_eq!(find(&files(&dir), ".incr.aof").1[..*end], bytes[..*end]);
            let kept = files(&dir).into_iter().find(|(path, _)| path.to_str().unwrap().contains(".cut-"));
            assert_eq!(kept.map_or(0, |(_, tail)| tail.len()), cut - end, "what was cut off is kept");
            // And what was appended behind the cut is as good as the rest.
            let again = Server::try_start(dir, &format!("{ON}aof-load-truncated no\n"), &[]);
            let Ok(server) = again else { panic!("the second start after a cut at {cut}") };
            assert_eq!(keys(&mut server.client()).len(), expected.len() + 1);
            dir = server.into_dir();
            starts += 2;
        }
    }
    println!("{starts} starts on cut files, {refusals} refusals: all as they should be");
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
    // Cut and continued, as 7.0.15 does behind a torn end; begun anew under the same name; cut behind a whole command.
    for (kept, added) in [(*cut, others.as_bytes()), (0, others.as_bytes()), (*cut, b"")] {
        restore(&dir, &before);
        write_backdated(path, &[&aof[..kept], added].concat());
        let checked = std::process::Command::new(env!("CARGO_BIN_EXE_redis-check-aof")).arg(path).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
        expected_warnings += usize::from(!added.is_empty());
        let mut known = 0;
        // At the second start the checksums are about this file.
        for round in ["one", "two"] {
            let Ok(mut server) = Server::try_start(dir, &config, &[]) else { panic!("{kept} kept: {round}") };
            assert_eq!(
                server.log().matches("another program has written to it").count(),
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
        // The records made anew are good ones: a flipped bit is told.
        let incr_file = find(&files(&dir), ".incr.aof").clone();
        let mut flipped = incr_file.1.clone();
        flipped[ends[0].0 + 3] ^= 1;
        fs::write(&incr_file.0, flipped).unwrap();
        let Err((back, exited)) = Server::try_start(dir, ON, &[]) else { panic!("cut at {cut}: not told") };
        assert!(exited.output.contains("is damaged: bytes"), "cut at {cut}: {}", exited.output);
        dir = back;
    }
}

/// A base and an increment with values of every type, and the digest of it all.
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
                // Spread over the file, and over the bits of a byte.
                let (at, bit) = (n * bytes.len() / (flips / 4), n * 5 % 8);
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                restore(&dir, &whole);
                fs::write(&path, &flipped).unwrap();
                match Server::try_start(dir, ON, &[]) {
                    Err((back, exited)) => {
                        assert_eq!(exited.code, Some(1), "bit {bit} of byte {at} of {end}: {}", exited.output);
                        dir = back;
                        assert_eq!(fs::read(&path).unwrap(), flipped, "it was not touched");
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
            lines.push(format!("{end}, preamble {preamble}: {detected} told, {harmless} harmless, {silent} silent"));
            assert_eq!(silent, 0, "{lines:#?}");
        }
    }
    println!("{}", lines.join("\n"));
}
