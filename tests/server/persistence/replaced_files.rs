//! The rule for replaced files: the last durable version stays reachable until a newer one is durable, and a file is
//! durable under its name before another file refers to it.
//!
//! An `LD_PRELOAD` library traces the file operations, and makes one of them report an error.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::aof::{ON, kill, start};
use super::aof_history::{rewrite, send};
use super::presync_copy::{new_master, replace_data};
use crate::harness::{Reply, Server, TempDir, build_preload_library, bulk, program, status, wait_until};

/// Appends each operation to the file `trace` in the directory `CONTROL`. Other files there inject faults:
///
/// - `fault` holds `SKIP PERFORM PATTERN`. After `SKIP` matching operations, the next one reports an error. It still
///   takes place if `PERFORM` is 1.
/// - `unreadable`: manifests cannot be opened.
/// - `no-links`: the file system has no hard links.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>
static int control(const char *name, int flags) {
    char path[512];
    snprintf(path, sizeof path, "%s/%s", getenv("CONTROL"), name);
    return syscall(SYS_openat, AT_FDCWD, path, flags, 0600);
}
static int is_set(const char *name) { return close(control(name, O_RDONLY)) == 0; }
static void trace(const char *operation, const char *path) {
    int fd = control("trace", O_WRONLY | O_APPEND | O_CREAT);
    dprintf(fd, "%s %s\n", operation, path);
    close(fd);
}
/* Returns -1 if the operation is to succeed, or else PERFORM. */
static int fault(const char *operation, const char *path) {
    static _Atomic int matches;
    char text[256] = "", line[600];
    int fd = control("fault", O_RDONLY), skip, perform, at;
    if (fd < 0 || read(fd, text, sizeof text - 1) < 0 || close(fd) < 0) return -1;
    snprintf(line, sizeof line, "%s %s", operation, path);
    if (sscanf(text, "%d %d %n", &skip, &perform, &at) < 2 || fnmatch(text + at, line, 0) || matches++ != skip) return -1;
    trace("fault", path);
    return perform;
}
#define RUN(operation, path, ...) { \
    int perform = fault(operation, path), result = perform ? syscall(__VA_ARGS__) : 0; \
    if (perform && result >= 0) trace(operation, path); \
    if (perform < 0) return result; \
    errno = ENOENT; \
    return -1; }
int fsync(int fd) {
    char link[32], path[512] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) abort();
    /* Lets an operation that does not wait for this fsync overtake it. */
    if (strstr(path, ".presync-")) usleep(200000);
    RUN("fsync", path, SYS_fsync, fd)
}
int fdatasync(int fd) { return fsync(fd); }
int rename(const char *from, const char *to) {
    trace("source", from);
    RUN("rename", to, SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0)
}
int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    if (is_set("no-links")) { errno = EPERM; return -1; }
    RUN("link", to, SYS_linkat, from_dir, from, to_dir, to, flags)
}
int mkdir(const char *path, mode_t mode) RUN("mkdir", path, SYS_mkdirat, AT_FDCWD, path, mode)
int unlink(const char *path) RUN("unlink", path, SYS_unlinkat, AT_FDCWD, path, 0)
int open64(const char *path, int flags, ...) {
    __builtin_va_list rest;
    __builtin_va_start(rest, flags);
    int mode = __builtin_va_arg(rest, int);
    __builtin_va_end(rest);
    if (flags & O_CREAT) RUN("create", path, SYS_openat, AT_FDCWD, path, flags, mode)
    if (!fnmatch("*.manifest", path, 0) && is_set("unreadable")) { errno = EIO; return -1; }
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
"#;

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

struct Control {
    dir: TempDir,
    library: String,
}

impl Control {
    fn new() -> Option<Control> {
        let dir = TempDir::new();
        Some(Control { library: build_preload_library(&dir, SHIM)?, dir })
    }

    fn env(&self) -> [(&str, &str); 2] {
        [("LD_PRELOAD", &self.library), ("CONTROL", self.dir.path().to_str().unwrap())]
    }

    fn start(&self, dir: TempDir, config: &str) -> Server {
        Server::try_start(dir, config, &self.env()).unwrap_or_else(|(_, exit)| panic!("{}", exit.output))
    }

    fn trace(&self) -> String {
        self.dir.read("trace")
    }

    #[track_caller]
    fn assert_fault_occurred(&self) {
        assert!(self.trace().contains("\nfault "), "{}", self.trace());
    }

    /// Checks the order of the traced operations against the rule.
    #[track_caller]
    fn assert_rule_is_kept(&self) {
        let trace = self.trace();
        let has_suffix = |path: &Path, ends: &[&str]| ends.iter().any(|end| path.to_str().unwrap().ends_with(end));
        let is_data = |path: &Path| {
            has_suffix(path, &[".base.rdb", ".base.aof", ".incr.aof"]) || path.to_str().unwrap().contains("rdb.presync")
        };
        let is_kept = |path: &Path| [".history", ".presync-"].iter().any(|part| path.to_str().unwrap().contains(part));
        // The names, and the contents of files, that a power failure could lose.
        let (mut names, mut contents) = (BTreeSet::<&Path>::new(), BTreeSet::<&Path>::new());
        for (number, line) in trace.lines().enumerate() {
            let (operation, path) = line.split_once(' ').map(|(word, path)| (word, Path::new(path))).unwrap();
            let needed = match operation {
                "rename" | "link" if has_suffix(path, &[".manifest"]) => {
                    names.iter().find(|name| name.parent() == path.parent() && is_data(name))
                }
                "source" if !has_suffix(path, &[".incr", ".incr.sum"]) => contents.get(path),
                "unlink" if is_data(path) => names.iter().find(|name| is_kept(name)),
                _ => None,
            };
            assert!(needed.is_none(), "line {}, {line}: {needed:?} is not durable in\n{trace}", number + 1);
            match operation {
                "create" => _ = (names.insert(path), contents.insert(path)),
                "rename" | "link" | "mkdir" => _ = names.insert(path),
                "source" | "unlink" => _ = names.remove(path),
                "fsync" => {
                    names.retain(|name| name.parent() != Some(path));
                    contents.remove(path);
                }
                _ => {}
            }
        }
    }
}

#[track_caller]
fn assert_restart_has_count(server: Server, count: &str) {
    assert_eq!(start(kill(server), ON).client().call(&["GET", "count"]), bulk(count));
}

#[test]
fn aof_files_and_their_history_are_durable_before_a_manifest_lists_or_drops_them() {
    for preamble in ["yes", "no"] {
        let Some(control) = Control::new() else { return };
        let config = format!("{ON}aof-history-seconds 1000\naof-use-rdb-preamble {preamble}\n");
        let server = control.start(TempDir::new(), &config);
        send(server.client(), "INCR count");
        rewrite(server.client());
        send(server.client(), "CONFIG SET appendonly no;CONFIG SET appendonly yes");
        wait_until("the new AOF", || server.log().matches("AOF rewrite finished successfully").count() == 2);
        assert_eq!(server.log().matches("Keeping the replaced AOF files").count(), 2);
        control.assert_rule_is_kept();
    }
}

#[test]
fn aof_directory_is_fsynced_at_each_start() {
    let Some(control) = Control::new() else { return };
    let _server = control.start(kill(start(TempDir::new(), ON)), ON);
    assert!(control.trace().lines().any(|line| line.starts_with("fsync ") && line.ends_with("/appendonlydir")));
}

#[test]
fn presync_copy_is_durable_before_its_originals_and_the_earlier_copy_are_removed() {
    let master = new_master();
    for config in [ON, "save 3600 1\n"] {
        let Some(control) = Control::new() else { return };
        let server = control.start(TempDir::new(), config);
        for commands in ["SET a 1;SAVE", "MSET a 1 b 2;SAVE"] {
            send(server.client(), commands);
            replace_data(server.port, &master);
        }
        wait_until("the removal", || server.log().contains("a full sync has made a newer one"));
        control.assert_rule_is_kept();
    }
}

#[test]
fn presync_copy_that_lacks_a_file_does_not_replace_the_earlier_one_at_the_start() {
    let (master, server) = (new_master(), start(TempDir::new(), ON));
    send(server.client(), "SET a 1");
    replace_data(server.port, &master);
    let complete = server.client().info("presync_copy_path");
    let dir = kill(server);
    let incomplete = dir.join("appendonlydir.appendonly.aof.presync-9999999999-1-1");
    fs::create_dir(&incomplete).unwrap();
    fs::copy(dir.join(MANIFEST), incomplete.join("appendonly.aof.manifest")).unwrap();
    assert_eq!(start(dir, ON).client().info("presync_copy_path"), complete);
}

#[test]
fn presync_copy_survives_a_rename_that_succeeds_and_reports_an_error() {
    let Some(control) = Control::new() else { return };
    let (master, server) = (new_master(), control.start(TempDir::new(), "save 3600 1\nrepl-diskless-load swapdb\n"));
    send(server.client(), "SET a 1;SAVE");
    control.dir.write("no-links", "");
    control.dir.write("fault", "0 1 rename *.presync-*");
    replace_data(server.port, &master);
    control.assert_fault_occurred();
    let restored = TempDir::new();
    fs::copy(server.client().info("presync_copy_path"), restored.join("dump.rdb")).unwrap();
    let restored = start(restored, "");
    assert_eq!(restored.client().call(&["KEYS", "*"]).list(), [bulk("a")]);
    assert_eq!(restored.client().call(&["GET", "a"]), bulk("1"));
}

/// Covers the three manifests of a rewrite, with and without the possibility to read them back.
#[test]
fn aof_rewrite_loses_nothing_if_the_rename_of_a_manifest_reports_an_error() {
    for skip in 0..3 {
        for (perform, is_readable) in [(1, true), (0, true), (1, false), (0, false)] {
            let Some(control) = Control::new() else { return };
            let server = control.start(TempDir::new(), ON);
            send(server.client(), "INCR count");
            control.dir.write("fault", &format!("{skip} {perform} rename *.manifest"));
            let unreadable = (!is_readable).then(|| control.dir.write("unreadable", ""));
            rewrite(server.client());
            control.assert_fault_occurred();
            unreadable.into_iter().for_each(|path| fs::remove_file(path).unwrap());
            let has_failed = perform == 0 && is_readable && skip < 2;
            assert_eq!(server.client().info("aof_last_bgrewrite_status"), if has_failed { "err" } else { "ok" });
            wait_until("writes to resume", || server.client().info("aof_last_write_status") == "ok");
            send(server.client(), "INCR count");
            assert_restart_has_count(server, "2");
        }
    }
}

#[test]
fn aof_rewrite_loses_nothing_if_one_fsync_of_the_directory_fails() {
    for skip in 0..4 {
        let Some(control) = Control::new() else { return };
        let server = control.start(TempDir::new(), ON);
        send(server.client(), "INCR count");
        control.dir.write("fault", &format!("{skip} 0 fsync */appendonlydir"));
        rewrite(server.client());
        control.assert_fault_occurred();
        wait_until("writes to resume", || server.client().info("aof_last_write_status") == "ok");
        send(server.client(), "INCR count");
        assert_restart_has_count(server, "2");
    }
}

#[test]
fn promoted_replica_loses_no_write_if_an_fsync_of_its_full_sync_has_failed() {
    let Some(control) = Control::new() else { return };
    // The slow timer delays the retry of the fsync.
    let server = control.start(TempDir::new(), &format!("{ON}hz 1\ndynamic-hz no\n"));
    control.dir.write("fault", "1 0 fsync */appendonlydir");
    replace_data(server.port, &new_master());
    control.assert_fault_occurred();
    wait_until("the AOF", || server.client().info("aof_rewrite_in_progress") == "0");
    wait_until("a write", || server.client().call(&["SET", "count", "7"]) == status("OK"));
    assert_restart_has_count(server, "7");
}

#[test]
fn aof_rewrite_leaves_no_partial_result_if_the_rename_of_a_file_succeeds_and_reports_an_error() {
    for pattern in ["*.base.aof", "*.base.aof.sum"] {
        let Some(control) = Control::new() else { return };
        let server = control.start(TempDir::new(), &format!("{ON}aof-use-rdb-preamble no\n"));
        send(server.client(), "INCR count");
        control.dir.write("fault", &format!("0 1 rename {pattern}"));
        rewrite(server.client());
        assert_eq!(server.client().info("aof_last_bgrewrite_status"), "err");
        for name in ["appendonly.aof.2.base.aof", "appendonly.aof.2.base.aof.sum"] {
            assert!(!server.dir().join("appendonlydir").join(name).exists(), "{name}");
        }
        assert_restart_has_count(server, "1");
    }
}

#[test]
fn save_that_fails_after_its_rename_still_supersedes_a_disabled_aof() {
    let Some(control) = Control::new() else { return };
    let server = control.start(TempDir::new(), ON);
    send(server.client(), "INCR count;CONFIG SET appendonly no;INCR count;SAVE;INCR count;SET other 1");
    control.dir.write("fault", "0 1 rename */dump.rdb");
    assert_matches!(server.client().call(&["SAVE"]), Reply::Error(_));
    assert_restart_has_count(server, "3");
}

#[test]
fn failed_aof_move_leaves_the_aof_in_the_destination_intact() {
    let other = start(TempDir::new(), ON);
    send(other.client(), "SET count 100");
    rewrite(other.client());
    let other = kill(other);
    let Some(control) = Control::new() else { return };
    let server = control.start(TempDir::new(), &format!("{ON}enable-protected-configs yes\n"));
    send(server.client(), "INCR count");
    assert_eq!(server.client().call(&["CONFIG", "SET", "dir", other.path().to_str().unwrap()]), status("OK"));
    // The first manifest is that of the old directory.
    control.dir.write("fault", "1 0 rename *.manifest");
    // The delay keeps the server's next attempt from completing.
    let mut client = server.client();
    client.send_raw(b"BGREWRITEAOF\r\nCONFIG SET rdb-key-save-delay 30000000\r\n");
    wait_until("the failure", || server.client().info("aof_last_bgrewrite_status") == "err");
    assert_restart_has_count(server, "1");
    assert_eq!(start(other, ON).client().call(&["GET", "count"]), bulk("100"));
}

#[test]
fn check_aof_makes_its_copy_and_its_removal_of_a_position_file_durable() {
    let Some(control) = Control::new() else { return };
    let dir = kill(start(TempDir::new(), &format!("{ON}aof-checksum no\n")));
    let incr = "*2\r\n$4\r\nINCR\r\n$5\r\ncount\r\n";
    dir.write("appendonlydir/appendonly.aof.1.incr.aof", &format!("#TS:100\r\n{incr}#TS:200\r\n{incr}"));
    dir.write("nodes.conf", "vars currentEpoch 0 positionFile 1\n");
    dir.write("nodes.conf.position", "");
    let mut command = Command::new(program("redis-check-aof"));
    let output = command.envs(control.env()).args(["--truncate-to-timestamp", "150"]).arg(dir.join(MANIFEST)).output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    let trace = control.trace();
    let (_, after) = trace.split_once("nodes.conf.position\n").unwrap();
    assert!(after.starts_with(&format!("fsync {}\n", dir.path().canonicalize().unwrap().display())), "{trace}");
    assert!(after.contains(".recovered-"), "{trace}");
    control.assert_rule_is_kept();
}
