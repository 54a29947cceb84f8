//! AOF group commit: batches are fsynced while the event loop keeps running, and no reply is sent before its write is
//! durable.
//!
//! The library in `disk_errors.rs` makes fsync slow, makes it fail, or logs its progress. The tests use several
//! clients, because the server handles a single client without the writer thread.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use nix::sys::signal::Signal;

use crate::harness::{Reply, Server, SetOnDrop, TempDir, build_preload_library, bulk, status, wait_until};
use crate::persistence::disk_errors::shim;

const WRITERS: usize = 8;

fn config(fsync: &str) -> String {
    format!("save \"\"\nappendonly yes\nappendfsync {fsync}\nauto-aof-rewrite-percentage 0\naof-checksum no\n")
}

/// Starts a server whose fsyncs take `slow_ms`, fail while the file `refuse` exists, and are logged in the file
/// `synced`. Returns `None` if `cc` is missing.
fn start(fsync: &str, slow_ms: &str) -> Option<Server> {
    let dir = TempDir::new();
    let library = shim(&dir)?;
    let (refuse, log) = (dir.join("refuse"), dir.join("synced"));
    let env = [
        ("LD_PRELOAD", library.as_str()),
        ("REFUSE_SYNC", refuse.to_str().unwrap()),
        ("SYNC_LOG", log.to_str().unwrap()),
        ("SLOW_SYNC_MS", slow_ms),
    ];
    let Ok(server) = Server::try_start(dir, &config(fsync), &env) else { panic!("the server did not start") };
    Some(server)
}

/// Returns how many bytes of the AOF's INCR file are durable: the file's size at the start of the last successful
/// fsync.
fn synced(log: &Path) -> usize {
    let text = fs::read(log).unwrap_or_default();
    let whole = text.rsplit(|&byte| byte == b'\n').nth(1).unwrap_or_default();
    std::str::from_utf8(whole).unwrap().parse().unwrap_or(0)
}

#[test]
#[ignore = "slow"]
fn reads_and_writes_are_answered_only_after_the_fsync() {
    let Some(server) = start("always", "2") else { return };
    let incr_file = server.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    let log = server.dir().join("synced");
    // Empty the fsync log, which so far lists the sizes of other files that were fsynced during startup.
    fs::write(&log, "").unwrap();
    let on_disk = |text: &str| {
        let size = synced(&log);
        let bytes = fs::read(&incr_file).unwrap();
        bytes[..size].windows(text.len()).any(|part| part == text.as_bytes())
    };
    let (stop, values_read) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        let _end = SetOnDrop(&stop);
        let readers: Vec<_> = (0..4)
            .map(|reader| {
                let (mut client, stop, values_read, on_disk) = (server.client(), &stop, &values_read, &on_disk);
                scope.spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        let Reply::Bulk(value) = client.call(&["GET", &format!("key:{reader}")]) else { continue };
                        let value = String::from_utf8(value).unwrap();
                        assert!(on_disk(&value), "{value} was read before it was on disk");
                        values_read.fetch_add(1, Ordering::Relaxed);
                    }
                })
            })
            .collect();
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (mut client, on_disk) = (server.client(), &on_disk);
                scope.spawn(move || {
                    for i in 0..100 {
                        let value = format!("<{writer}-{i}>");
                        assert_eq!(client.call(&["SET", &format!("key:{writer}"), &value]), status("OK"));
                        assert!(on_disk(&value), "{value} was acknowledged before it was on disk");
                    }
                })
            })
            .collect();
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        stop.store(true, Ordering::Relaxed);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
    let syncs = fs::read_to_string(&log).unwrap().lines().count();
    println!("{} writes by {WRITERS} clients, {} values read, {syncs} syncs", WRITERS * 100, values_read.into_inner());
    assert!(syncs < WRITERS * 100, "one fsync must cover several writes");
}

#[test]
fn aof_writer_thread_start_is_retried_after_a_failure() {
    let server = Server::with_config(&config("always"));
    let pid = server.pid().to_string();
    let clients: Vec<_> = (0..2 * WRITERS).map(|_| server.client()).collect();
    server.client().call(&["PING"]);
    let allow = |files: usize| {
        let limit = format!("--nofile={files}:");
        assert!(Command::new("prlimit").args(["--pid", &pid, &limit]).status().unwrap().success());
    };
    // Lower the limit so that the server cannot open another file descriptor.
    allow((0..).find(|file| !Path::new(&format!("/proc/{pid}/fd/{file}")).exists()).unwrap());
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(&stop);
        for (number, mut client) in clients.into_iter().enumerate() {
            let stop = &stop;
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    client.call(if number < WRITERS { &["SET", "a", "1"] } else { &["GET", "b"] });
                }
            });
        }
        wait_until("the thread's start to fail", || server.log().contains("The AOF writer thread is unavailable"));
        allow(1000);
        wait_until("the AOF writer thread to start", || {
            let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
            tasks.flatten().any(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name == "aof\n"))
        });
    });
}

#[test]
#[ignore = "slow"]
fn failed_batch_fsync_rejects_only_the_write_commands() {
    let Some(server) = start("always", "1") else { return };
    let refuse = server.dir().join("refuse");
    let (stop, refused, accepted) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let kept: Vec<BTreeMap<String, String>> = thread::scope(|scope| {
        let _end = SetOnDrop(&stop);
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (mut client, stop, refused, accepted) = (server.client(), &stop, &refused, &accepted);
                scope.spawn(move || {
                    let mut kept = BTreeMap::new();
                    for i in 0.. {
                        if stop.load(Ordering::Relaxed) {
                            break;
                        }
                        let text = i.to_string();
                        let keys = ["first", "second"].map(|name| format!("{name}:{writer}:{i}"));
                        // A failed fsync replaces the reply of a SET with an error. Pipeline a SET before and after the
                        // ECHO, to check that this leaves the ECHO reply intact.
                        client.send(&["SET", &keys[0], &text]);
                        client.send(&["ECHO", &text]);
                        client.send(&["SET", &keys[1], &text]);
                        let replies = [client.reply(), client.reply(), client.reply()];
                        assert_eq!(replies[1], bulk(&text), "{replies:?}");
                        for (key, reply) in keys.into_iter().zip([&replies[0], &replies[2]]) {
                            match reply {
                                Reply::Error(text) => {
                                    assert!(text.starts_with("MISCONF Errors writing to the AOF file: "), "{text}");
                                    refused.fetch_add(1, Ordering::Relaxed);
                                }
                                reply => {
                                    assert_eq!(*reply, status("OK"));
                                    kept.insert(key, text.clone());
                                    accepted.fetch_add(1, Ordering::Relaxed);
                                }
                            }
                        }
                    }
                    kept
                })
            })
            .collect();
        let mut client = server.client();
        let wait_for_accepted_writes = || {
            let before = accepted.load(Ordering::Relaxed);
            wait_until("writes to be accepted", || accepted.load(Ordering::Relaxed) > before + 50);
        };
        for _ in 0..2 {
            wait_for_accepted_writes();
            let before = refused.load(Ordering::Relaxed);
            fs::write(&refuse, "").unwrap();
            wait_until("writes to be rejected", || refused.load(Ordering::Relaxed) > before + 50);
            fs::remove_file(&refuse).unwrap();
            wait_until("service to resume", || client.call(&["SET", "probe", "1"]) == status("OK"));
        }
        wait_for_accepted_writes();
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    let mut server = server;
    server.signal(Signal::SIGKILL);
    server.wait();
    let Ok(server) = Server::try_start(server.into_dir(), &config("always"), &[]) else {
        panic!("the server did not restart")
    };
    let mut client = server.client();
    let (mut acknowledged, mut lost) = (0, 0);
    for (key, value) in kept.iter().flatten() {
        acknowledged += 1;
        lost += usize::from(client.call(&["GET", key]) != bulk(value));
    }
    println!("{acknowledged} acknowledged, {} refused, {lost} lost", refused.into_inner());
    assert_eq!(lost, 0);
}

/// The error that replaces a long reply shortens the client's output.
#[test]
fn reply_waits_for_its_batch_after_an_error_has_replaced_a_long_reply() {
    let Some(server) = start("always", "1") else { return };
    let refuse = server.dir().join("refuse");
    let (mut client, mut writers) = (server.client(), [(); WRITERS].map(|()| server.client()));
    client.call(&["RPUSH", "list", &"x".repeat(10_000)]);
    for command in [&["LPOP", "list"][..], &["SET", "key", "value"]] {
        wait_until("writes to be accepted", || writers[0].call(&["SET", "other", "1"]) == status("OK"));
        // After several clients have written at once, the server passes the next write to the writer thread.
        server.signal(Signal::SIGSTOP);
        writers.iter_mut().for_each(|writer| writer.send(&["SET", "other", "1"]));
        server.signal(Signal::SIGCONT);
        writers.iter_mut().for_each(|writer| assert_eq!(writer.reply(), status("OK")));
        fs::write(&refuse, "").unwrap();
        let reply = client.call(command);
        assert_matches!(&reply, Reply::Error(text) if text.contains("not on disk yet"), "{command:?}: {reply:?}");
        fs::remove_file(&refuse).unwrap();
    }
}

/// Outside the main thread, an fsync never ends and a write to a file takes `SLOW_WRITE_MS`.
pub const STALLED_DISK: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
static int in_background(void) { return syscall(SYS_gettid) != getpid(); }
int fdatasync(int fd) {
    while (in_background()) pause();
    return syscall(SYS_fdatasync, fd);
}
ssize_t write(int fd, const void *bytes, size_t len) {
    struct stat file;
    if (in_background() && fstat(fd, &file) == 0 && S_ISREG(file.st_mode)) usleep(1000 * atoi(getenv("SLOW_WRITE_MS")));
    return syscall(SYS_write, fd, bytes, len);
}
"#;

/// Returns a server with `everysec` that is in an fsync. `library` is built from `STALLED_DISK`.
fn start_in_fsync(library: &str, slow_write_ms: &str) -> Server {
    let env = [("LD_PRELOAD", library), ("SLOW_WRITE_MS", slow_write_ms)];
    let started = Server::try_start(TempDir::new(), &config("everysec"), &env);
    let Ok(server) = started else { panic!("the server did not start") };
    let mut client = server.client();
    client.call(&["SET", "first", "value"]);
    wait_until("an fsync to start", || client.info("aof_pending_bio_fsync") != "0");
    server
}

/// With `everysec`, killing the process during a slow fsync loses nothing, because all writes are already in the page
/// cache. Replies wait only 10 ms for a write, which a busy machine can exceed. Each reply that the server counts as
/// early therefore excuses one lost write.
#[test]
fn kill_during_a_slow_everysec_fsync_loses_nothing() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, STALLED_DISK) else { return };
    let keys: Vec<String> = (0..2 * WRITERS).map(|number| format!("key:{number}")).collect();
    let has_no_early_reply = || {
        // The delay lets the kill precede the write if a reply has not waited for it.
        let mut server = start_in_fsync(&library, "2");
        let mut writers = [(); WRITERS].map(|()| server.client());
        for keys in keys.chunks(WRITERS) {
            writers.iter_mut().zip(keys).for_each(|(writer, key)| writer.send(&["SET", key, "value"]));
            writers.iter_mut().for_each(|writer| assert_eq!(writer.reply(), status("OK")));
        }
        let info = writers[0].call(&["INFO", "persistence"]).text();
        server.signal(Signal::SIGKILL);
        server.wait();
        assert!(!info.contains("aof_pending_bio_fsync:0"), "the fsync has ended");
        let early = info.lines().find_map(|line| line.strip_prefix("aof_early_replies:")?.parse().ok()).unwrap();
        let started = Server::try_start(server.into_dir(), &config("everysec"), &[]);
        let Ok(server) = started else { panic!("the server did not restart") };
        let mut client = server.client();
        let lost = keys.iter().filter(|key| client.call(&["GET", key]) != bulk("value")).count();
        assert!(lost <= early, "{lost} acknowledged writes are lost, but only {early} replies were early");
        early == 0
    };
    for _ in 0..3 {
        wait_until("a run without early replies", has_no_early_reply);
    }
}

#[test]
fn replies_that_precede_a_slow_everysec_write_are_counted() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, STALLED_DISK) else { return };
    let server = start_in_fsync(&library, "200");
    let mut client = server.client();
    wait_until("an early reply", || {
        assert_eq!(client.call(&["SET", "key", "value"]), status("OK"));
        client.info("aof_early_replies") != "0"
    });
    wait_until("the count to stay 0 after the write", || {
        client.call(&["CONFIG", "RESETSTAT"]);
        client.info("aof_early_replies") == "0"
    });
}
