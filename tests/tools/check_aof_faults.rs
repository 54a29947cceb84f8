//! redis-check-aof under difficult conditions: a server is using the file, or the removed tail cannot be saved.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crate::harness::{CHECK_AOF, SERVER, TempDir, command, commands};

const TORN: &[u8] = b"*2\r\n$3\r\nGET";

#[test]
fn file_that_grows_during_check_is_valid() {
    let set = command(&["set", "key", &"v".repeat(500)]);
    let dir = TempDir::with(&[("a.aof", &set.repeat(2000))]);
    let mut file = OpenOptions::new().append(true).open(dir.path().join("a.aof")).unwrap();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            // Write each command in two parts, to simulate a large write that becomes visible to a reader in pieces.
            let (first, rest) = set.split_at(300);
            while !is_over.load(Relaxed) {
                file.write_all(first).unwrap();
                file.write_all(rest).unwrap();
                thread::sleep(Duration::from_micros(100));
            }
        });
        for _ in 0..5 {
            let result = dir.run(CHECK_AOF, &["a.aof"], "");
            is_over.store(result.code != Some(0), Relaxed);
            assert!(result.code == Some(0) && result.out.contains(", diff=0\nAOF a.aof is valid\n"), "{}", result.out);
        }
        is_over.store(true, Relaxed);
    });
}

#[test]
fn check_restarts_after_concurrent_rewrite() {
    let manifest = |n| format!("file a.{n}.base.aof seq {n} type b\nfile a.{n}.incr.aof seq {n} type i\n");
    let set = command(&["set", "k", "v"]);
    let dir = TempDir::with(&[("a.manifest", manifest(1).as_bytes()), ("a.2.base.aof", &set), ("a.2.incr.aof", &set)]);
    // The base file is a FIFO, which blocks redis-check-aof until the other thread opens it for writing.
    let base = dir.path().join("a.1.base.aof");
    nix::unistd::mkfifo(&base, nix::sys::stat::Mode::S_IRWXU).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            let _held_up = File::create(&base).unwrap();
            dir.write("a.manifest", manifest(2).as_bytes());
            dir.write("base", &set);
            std::fs::rename(dir.path().join("base"), &base).unwrap();
        });
        let result = dir.run(CHECK_AOF, &["a.manifest"], "");
        assert!(
            result
                .out
                .contains("\nThe server rewrote this AOF during the check. Starting again.\nStart checking Multi"),
            "{}",
            result.out
        );
        assert!(result.code == Some(0) && result.out.contains("\nINCR AOF a.2.incr.aof is valid\n"), "{}", result.out);
    });
}

#[test]
fn aof_of_running_server_is_not_truncated() {
    let dir = TempDir::new();
    let mut server = Command::new(SERVER)
        .args(["--port", "0", "--unixsocket", "s", "--appendonly", "yes", "--save", ""])
        .current_dir(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(server.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(log.any(|line| line.contains("Ready to accept connections")));
    let (manifest, incr) = ("appendonlydir/appendonly.aof.manifest", "appendonlydir/appendonly.aof.1.incr.aof");
    let bytes = [b"#TS:10\r\n", &command(&["set", "a", "b"])[..], b"#TS:20\r\n", TORN].concat();
    dir.write(incr, &bytes);
    for args in [&["--fix", manifest][..], &["--fix", incr], &["--truncate-to-timestamp", "15", manifest]] {
        let result = dir.run(CHECK_AOF, args, "y\n");
        assert!(
            result.out.contains(&format!(" is in use, held by process {}, ", server.id())),
            "{args:?}: {}",
            result.out
        );
        assert_eq!((result.code, dir.read(incr)), (Some(1), bytes.clone()));
    }
    server.kill().unwrap();
    server.wait().unwrap();
    assert_eq!(dir.run(CHECK_AOF, &["--fix", manifest], "y\n").code, Some(0));
    assert_eq!(dir.read(incr).len(), bytes.len() - TORN.len());
}

/// The directory is read-only, so the truncated bytes cannot be saved. This also stands in for a full disk.
#[test]
fn fix_works_after_confirmation_if_tail_cannot_be_saved() {
    let whole = commands(&[&["set", "foo", "hello"], &["set", "bar", "world"]]);
    let with_times = [b"#TS:10\r\n", &whole[..], b"#TS:20\r\n", &whole].concat();
    let dir = TempDir::with(&[("a.aof", &[&whole[..], TORN].concat()), ("b.aof", &with_times)]);
    let path = dir.path().to_owned();
    std::fs::set_permissions(&path, Permissions::from_mode(0o555)).unwrap();
    // File permissions apply to root only if its capabilities are dropped.
    let run = |args: &[&str], answer: &str| match nix::unistd::geteuid().is_root() {
        true => dir.run("setpriv", &[&["--bounding-set=-all", CHECK_AOF], args].concat(), answer),
        false => dir.run(CHECK_AOF, args, answer),
    };
    let lost = "The removed data will be lost, because it cannot be saved in this directory: Permission denied\n\
                Continue? [y/N]: ";
    let refused = run(&["--fix", "a.aof"], "n\n");
    assert!(refused.code == Some(1) && refused.out.contains(lost), "{refused:?}");
    let fixed = run(&["--fix", "a.aof"], "y\n");
    assert!(fixed.code == Some(0) && fixed.out.contains(lost), "{fixed:?}");
    let at = ["--truncate-to-timestamp", "15", "b.aof"];
    let refused = run(&at, "");
    assert!(refused.code == Some(1) && refused.out.contains(lost), "{refused:?}");
    assert_eq!(run(&at, "y\n").code, Some(0));
    assert_eq!((dir.read("a.aof"), dir.read("b.aof")), (whole.clone(), [b"#TS:10\r\n", &whole[..]].concat()));
    std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
}
