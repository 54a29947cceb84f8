//! The replies to the commands whose AOF append fails, under each `appendfsync` policy.

use std::assert_matches;

use nix::sys::signal::Signal;

use crate::harness::{Client, Reply, Server, TempDir, build_preload_library, bulk, encode_request, status, wait_until};
use crate::persistence::disk_errors::SmallDisk;
use crate::persistence::group_commit::STALLED_DISK;

/// Returns a value that does not fit into the rest of the INCR file's last block.
fn large_value() -> String {
    "x".repeat(5_000)
}

fn pipeline(commands: &[&[&str]]) -> Vec<u8> {
    commands.iter().flat_map(|command| encode_request(command)).collect()
}

#[track_caller]
fn assert_not_on_disk(reply: Reply) {
    let is_refused = |text: &str| text.starts_with("MISCONF") && text.ends_with("Do not retry it");
    assert_matches!(&reply, Reply::Error(text) if is_refused(text), "{reply:?}");
}

#[test]
fn failed_append_replaces_the_replies_to_writes_and_no_others() {
    for fsync in ["always", "everysec", "no"] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
        let options = ["--appendonly", "yes", "--appendfsync", fsync, "--enable-debug-command", "yes"];
        let server = disk.start_with(&dir.join("log"), &options);
        let [mut client, mut mover, mut worker] = [(); 3].map(|()| Client::connect(server.port));
        client.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
        client.call(&["SET", "expired", "1", "PX", "1"]);
        client.call(&["PFADD", "visitors", "a"]);
        client.wait_server_ms(2);
        mover.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
        worker.send(&["BLPOP", "jobs", "0"]);
        wait_until("both clients to block", || client.info("blocked_clients") == "2");
        disk.fill();
        client.send_raw(&pipeline(&[
            &["SET", "large", &large_value()],
            &["GET", "expired"],
            &["PFCOUNT", "visitors"],
            &["PUBLISH", "channel", "message"],
            &["CLIENT", "REPLY", "SKIP"],
            &["SET", "skipped", "1"],
            &["GET", "skipped"],
            &["MULTI"],
            &["RPUSH", "from", "moved"],
            &["EXEC"],
            &["EVAL", "return redis.call('RPUSH', 'jobs', 'job')", "0"],
            &["FLUSHALL"],
            &["ECHO", "end"],
        ]));
        assert_not_on_disk(client.reply());
        for expected in [Reply::Nil, Reply::Int(1), Reply::Int(0), bulk("1"), status("OK"), status("QUEUED")] {
            assert_eq!(client.reply(), expected, "{fsync}");
        }
        (0..3).for_each(|_| assert_not_on_disk(client.reply()));
        assert_eq!(client.reply(), bulk("end"));
        assert_not_on_disk(mover.reply());
        match fsync {
            "always" => assert_not_on_disk(worker.reply()),
            _ => assert_eq!(worker.reply().list(), [bulk("jobs"), bulk("job")], "the reply is the job's only copy"),
        }
    }
}

#[test]
fn failed_append_delivers_removed_data_and_counts_the_errors() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--appendonly", "yes"]);
    let mut client = Client::connect(server.port);
    client.call(&["RPUSH", "jobs", "a", "b"]);
    client.call(&["SET", "key", "c"]);
    disk.fill();
    client.send_raw(&pipeline(&[
        &["SET", "large", &large_value(), "GET"],
        &["XADD", "stream", "*", "field", "value"],
        &["INCRBYFLOAT", "number", "1.5"],
        &["MULTI"],
        &["LPOP", "jobs"],
        &["EXEC"],
        &["EVAL", "return redis.call('LPOP', 'jobs')", "0"],
        &["GETSET", "key", "d"],
        &["SET", "key", "e", "GET"],
    ]));
    (0..3).for_each(|_| assert_not_on_disk(client.reply()));
    assert_eq!([client.reply(), client.reply()], [status("OK"), status("QUEUED")]);
    assert_eq!(client.reply().list(), [bulk("a")]);
    assert_eq!([client.reply(), client.reply(), client.reply()], [bulk("b"), bulk("c"), bulk("d")]);
    assert_eq!([client.info("total_error_replies"), client.info("errorstat_MISCONF")], ["3", "count=3"]);
}

#[test]
fn failed_append_of_a_transaction_or_script_that_removes_nothing_is_not_acknowledged() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--appendonly", "yes"]);
    let mut client = Client::connect(server.port);
    client.call(&["RPUSH", "jobs", "a"]);
    client.call(&["MSET", "old", "1", "token", "b"]);
    client.call(&["SADD", "set", "c"]);
    client.call(&["JSON.SET", "json", "$", r#"{"queue":[1]}"#]);
    client.call(&["XADD", "log", "1-1", "field", "d"]);
    disk.fill();
    client.send_raw(&pipeline(&[
        &["MULTI"],
        &["XADD", "stream", "*", "field", &large_value()],
        &["RENAME", "old", "new"],
        &["HINCRBYFLOAT", "hash", "field", "1.5"],
        &["XGROUP", "CREATE", "stream", "group", "0"],
        &["RPOPLPUSH", "jobs", "jobs"],
        &["EXEC"],
        &["EVAL", "redis.call('SET', 'key', 'value'); return redis.call('GET', 'key')", "0"],
        &["EVAL", "redis.call('INCR', 'taken'); return redis.call('LPOP', 'jobs')", "0"],
        &["EVAL", "redis.call('INCR', 'taken'); return redis.call('GETDEL', 'token')", "0"],
        &["EVAL", "redis.call('INCR', 'taken'); return redis.call('SPOP', 'set')", "0"],
        &["EVAL", "local r = redis.call('XRANGE', 'log', '-', '+'); redis.call('XTRIM', 'log', 'MAXLEN', 0); return r[1][2][2]", "0"],
        &["EVAL", "redis.call('JSON.CLEAR', 'json', '$.queue'); return 'e'", "0"],
        &["EVAL", "redis.call('XGROUP', 'DESTROY', 'stream', 'group'); return 'f'", "0"],
    ]));
    assert_eq!(client.reply(), status("OK"));
    (0..5).for_each(|_| assert_eq!(client.reply(), status("QUEUED")));
    (0..2).for_each(|_| assert_not_on_disk(client.reply()));
    assert_eq!([(); 6].map(|()| client.reply()), ["a", "b", "c", "d", "e", "f"].map(bulk));
}

#[test]
fn failed_append_is_not_acknowledged_during_the_first_rewrite() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--rdb-key-save-delay", "600000000"]);
    let mut client = Client::connect(server.port);
    client.call(&["SET", "key", "value"]);
    assert_eq!(client.call(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    disk.fill();
    assert_not_on_disk(client.call(&["SET", "large", &large_value()]));
}

/// The writer thread appends during an fsync, and replies usually wait for it only for 10 ms.
#[test]
fn failed_append_is_not_acknowledged_during_a_slow_fsync() {
    for (slow_write_ms, has_writer_thread) in [("0", true), ("200", true), ("0", false)] {
        let dir = TempDir::new();
        let Some(library) = build_preload_library(&dir, STALLED_DISK) else { return };
        let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
        let env = [("LD_PRELOAD", library.as_str()), ("SLOW_WRITE_MS", slow_write_ms)];
        let options = ["--appendonly", "yes", "--enable-debug-command", "yes"];
        let server = disk.start_with_env(&dir.join("log"), &options, &env);
        let mut clients = [(); 4].map(|()| Client::connect(server.port));
        clients[0].call(&["SET", "first", "value"]);
        wait_until("an fsync to start", || clients[0].info("aof_pending_bio_fsync") != "0");
        if !has_writer_thread {
            assert_eq!(clients[0].call(&["DEBUG", "AOF-FLUSH-SLEEP", "1"]), status("OK"));
        }
        disk.fill();
        server.signal(Signal::SIGSTOP);
        let requests = pipeline(&[&["SET", "large", &large_value()], &["ECHO", "end"]]);
        clients.iter_mut().for_each(|client| client.send_raw(&requests));
        server.signal(Signal::SIGCONT);
        for client in &mut clients {
            assert!(client.reply().text().starts_with("MISCONF"));
            assert_eq!(client.reply(), bulk("end"));
        }
    }
}

/// Outside the main thread, an fsync never ends. While the file `REFUSE_WRITE` exists, appends fail, and those of the
/// writer thread do so only when `END_WRITE` exists too.
const LATE_FAILURE: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static int in_background(void) { return syscall(SYS_gettid) != getpid(); }
int fdatasync(int fd) {
    while (in_background()) pause();
    return syscall(SYS_fdatasync, fd);
}
ssize_t write(int fd, const void *bytes, size_t len) {
    if (len == 0 || *(const char *) bytes != '*' || lseek(fd, 0, SEEK_CUR) < 0 || access(getenv("REFUSE_WRITE"), F_OK))
        return syscall(SYS_write, fd, bytes, len);
    while (in_background() && access(getenv("END_WRITE"), F_OK)) usleep(1000);
    errno = EIO;
    return -1;
}
"#;

#[test]
fn failed_append_changes_no_later_reply_after_an_early_one() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, LATE_FAILURE) else { return };
    let [refuse, end] = ["refuse", "end"].map(|name| dir.join(name).display().to_string());
    let env = [("LD_PRELOAD", library.as_str()), ("REFUSE_WRITE", &refuse), ("END_WRITE", &end)];
    let config = "save \"\"\nappendonly yes\nenable-debug-command yes\n";
    let Ok(server) = Server::try_start(dir, config, &env) else { panic!("the server did not start") };
    let mut client = server.client();
    client.call(&["SET", "first", "value"]);
    wait_until("an fsync to start", || client.info("aof_pending_bio_fsync") != "0");
    server.dir.write("refuse", "");
    assert_eq!(client.call(&["SET", "early", "value"]), status("OK"));
    // The write fails while the event loop sleeps, and the reply to the sleep takes the place of the early one.
    client.send(&["DEBUG", "SLEEP", "0.2"]);
    client.wait_until_read();
    server.dir.write("end", "");
    assert_eq!(client.reply(), status("OK"));
    wait_until("the failure", || client.info("aof_last_write_status") == "err");
}
