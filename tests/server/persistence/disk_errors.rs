//! Full disks and failing fsyncs: clients get errors, no acknowledged write is lost, and service resumes.
//!
//! The full disk is a 1 MB tmpfs in a private mount namespace, which needs root and `unshare`. An `LD_PRELOAD` library,
//! built with `cc`, makes fsync fail with EIO. If a prerequisite is missing, the test reports the skip and passes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{
    Client, Reply, Server, TempDir, binary, build_preload_library, bulk, free_port, skip_missing, status, wait_until,
};

const VALUE_BYTES: usize = 10_000;

/// A small tmpfs in a mount namespace that exists as long as the `holder` process runs.
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts the tmpfs at `path`. Returns `None` if mounting is not permitted or the tools are missing.
    pub fn new(path: PathBuf) -> Option<SmallDisk> {
        fs::create_dir(&path).unwrap();
        let script = format!("mount -t tmpfs -o size=1m none '{}' && echo mounted && exec sleep 600", path.display());
        let command = Command::new("unshare")
            .args(["-m", "sh", "-c", &script])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut holder = command.expect("`unshare` can be started");
        let mut line = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let disk = SmallDisk { holder, path };
        if line != "mounted\n" {
            skip_missing("root, `unshare` or permission to mount");
            return None;
        }
        Some(disk)
    }

    /// Runs a shell command inside the namespace, with the tmpfs as its working directory.
    pub fn run(&self, script: &str) {
        let script = format!("cd '{}' && {script}", self.path.display());
        assert!(self.command(Path::new("sh")).args(["-c", &script]).status().unwrap().success(), "{script}");
    }

    /// Returns a command that runs `program` inside the namespace.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-m", "-t", &self.holder.id().to_string()]).arg(program);
        command
    }

    pub fn fill(&self) {
        self.run("! cat /dev/zero > filler 2> /dev/null");
    }

    fn grow(&self) {
        let mut command = self.command(Path::new("mount"));
        command.args(["-o", "remount,size=8m"]).arg(&self.path);
        assert!(command.status().unwrap().success());
    }

    fn start(&self, log: &Path, fsync: &str) -> SmallDiskServer {
        self.start_with(log, &["--appendonly", "yes", "--appendfsync", fsync])
    }

    pub fn start_with(&self, log: &Path, options: &[&str]) -> SmallDiskServer {
        self.start_with_env(log, options, &[])
    }

    pub fn start_with_env(&self, log: &Path, options: &[&str], env: &[(&str, &str)]) -> SmallDiskServer {
        let port = free_port();
        let out = fs::File::options().create(true).append(true).open(log).unwrap();
        let mut command = self.command(&binary());
        let child = command
            .args(["--port", &port.to_string(), "--dir", self.path.to_str().unwrap()])
            .args(["--save", "", "--auto-aof-rewrite-percentage", "0"])
            .args(options)
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .stderr(out.try_clone().unwrap())
            .stdout(out)
            .spawn()
            .unwrap();
        let mut server = SmallDiskServer { child, port };
        wait_until("the server on the small disk", || {
            let exited = server.child.try_wait().unwrap();
            assert!(exited.is_none(), "the server exited: {}", fs::read_to_string(log).unwrap());
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
                && Client::connect(port).call(&["PING"]) == status("PONG")
        });
        server
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

pub struct SmallDiskServer {
    pub child: Child,
    pub port: u16,
}

impl SmallDiskServer {
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }
}

impl Drop for SmallDiskServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A record of the acknowledged writes and the number of rejected ones.
#[derive(Default)]
struct Ledger {
    kept: BTreeMap<String, String>,
    refused: usize,
    next: usize,
}

impl Ledger {
    fn set(&mut self, client: &mut Client, size: usize) -> bool {
        let key = format!("key:{}", self.next);
        let value = format!("{:0size$}", self.next);
        self.next += 1;
        match client.call(&["SET", &key, &value]) {
            Reply::Error(text) => {
                assert!(text.starts_with("MISCONF Errors writing to the AOF file: "), "{text}");
                self.refused += 1;
                false
            }
            other => {
                assert_eq!(other, status("OK"));
                self.kept.insert(key, value);
                true
            }
        }
    }

    fn lost(&self, client: &mut Client) -> usize {
        self.kept
            .iter()
            .filter(|(key, value)| client.call(&["GET", key]) != Reply::Bulk(value.as_bytes().into()))
            .count()
    }
}

fn check_aof(mut command: Command, dir: &Path) {
    let output = command.arg(dir.join("appendonlydir/appendonly.aof.manifest")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success() && text.contains("All AOF files and manifest are valid"), "{text}");
}

const CHECKER: &str = env!("CARGO_BIN_EXE_redis-check-aof");

#[test]
fn full_disk_loses_no_acknowledged_write_and_service_resumes() {
    for fsync in ["always", "everysec", "no"] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
        let log = dir.join("log");
        let mut ledger = Ledger::default();
        let server = disk.start(&log, fsync);
        let mut client = Client::connect(server.port);
        while ledger.set(&mut client, VALUE_BYTES) {
            assert!(ledger.next < 200, "200 values of 10 kB cannot fit in 1 MB");
        }
        let full_at = ledger.kept.len();
        for _ in 0..20 {
            ledger.set(&mut client, VALUE_BYTES);
        }
        assert_eq!(client.info("aof_last_write_status"), "err");
        assert_eq!(ledger.lost(&mut client), 0, "reads must work while the disk is full");
        // Even a crash while the disk is full loses nothing, and the server restarts on the full disk.
        drop(server);
        let server = disk.start(&log, fsync);
        client = Client::connect(server.port);
        assert_eq!(ledger.lost(&mut client), 0, "{fsync}, killed while the disk was full");
        while ledger.set(&mut client, VALUE_BYTES) {}
        disk.grow();
        wait_until("service to resume", || ledger.set(&mut client, VALUE_BYTES));
        for _ in 0..20 {
            assert!(ledger.set(&mut client, VALUE_BYTES));
        }
        assert_eq!(client.info("aof_last_write_status"), "ok");
        assert_eq!(client.call(&["WAITAOF", "1", "0", "0"]).list()[0], Reply::Int(1));
        drop(server);
        check_aof(disk.command(Path::new(CHECKER)), &disk.path);
        let server = disk.start(&log, fsync);
        let lost = ledger.lost(&mut Client::connect(server.port));
        let output = fs::read_to_string(&log).unwrap();
        println!(
            "{fsync}: full after {full_at} values of {VALUE_BYTES} bytes, {} refused, {} acknowledged in all, {lost} lost",
            ledger.refused,
            ledger.kept.len()
        );
        assert_eq!(lost, 0, "{output}");
        assert!(!output.contains("damaged") && !output.contains("corrupt"), "{output}");
    }
}

/// A full sync makes the old AOF obsolete, and the disk has no space for a new one.
#[test]
fn replica_retries_aof_creation_and_rejects_writes_once_promoted() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("small")) else { return };
    let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["SET", "from", "the master"]);
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-load", "swapdb"];
    let server = disk.start_with(&dir.join("log"), &options);
    let mut client = Client::connect(server.port);
    client.call(&["SET", "old", "1"]);
    disk.run("cat /dev/zero > full 2> /dev/null; true");
    client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the full sync", || client.info("master_link_status") == "up");
    assert_eq!(client.call(&["PING"]), status("PONG"), "a replica keeps serving, because its master has the data");
    let again = ["CONFIG", "SET", "appendonly", "yes"];
    assert_matches!(client.call(&again), Reply::Error(_), "CONFIG SET must retry immediately and fail");
    drop(master);
    client.call(&["REPLICAOF", "NO", "ONE"]);
    let refused = client.call(&["SET", "new", "1"]).text();
    assert!(refused.starts_with("MISCONF Errors writing to the AOF file: No space left on device"), "{refused}");
    disk.run("rm full");
    wait_until("service to resume", || client.call(&["SET", "new", "1"]) == status("OK"));
    assert_eq!(client.info("aof_last_write_status"), "ok");
    drop(server);
    let server = disk.start_with(&dir.join("log"), &options);
    let mut client = Client::connect(server.port);
    assert_eq!(
        client.call(&["MGET", "from", "new", "old"]),
        Reply::Array(vec![bulk("the master"), bulk("1"), Reply::Nil])
    );
}

const SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static int refuses(const struct stat *file) {
    const char *name = getenv("REFUSE_SYNC");
    struct stat order;
    return name && stat(name, &order) == 0 && (order.st_size == 0 || S_ISDIR(file->st_mode));
}
static void log_directory(int fd) {
    const char *log = getenv("DIR_LOG");
    char link[32], path[512];
    if (!log) return;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int len = readlink(link, path, sizeof path - 1), out = open(log, O_WRONLY | O_APPEND | O_CREAT, 0600);
    path[len] = '\n';
    if (write(out, path, len + 1) != len + 1) abort();
    close(out);
}
static int sync_by(int number, int fd) {
    const char *slow = getenv("SLOW_SYNC_MS"), *log = getenv("SYNC_LOG");
    struct stat before;
    int known = fstat(fd, &before) == 0;
    if (slow) usleep(1000 * atoi(slow));
    if (known && refuses(&before)) { errno = EIO; return -1; }
    int result = syscall(number, fd);
    if (known && S_ISDIR(before.st_mode)) log_directory(fd);
    if (log && known && result == 0) {
        char line[32];
        int out = open(log, O_WRONLY | O_APPEND | O_CREAT, 0600);
        int len = snprintf(line, sizeof line, "%ld\n", (long) before.st_size);
        if (write(out, line, len) != len) abort();
        close(out);
    }
    return result;
}
int clock_gettime(clockid_t clock, struct timespec *now) {
    const char *name = getenv("SET_BACK");
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME && name && access(name, F_OK) == 0) now->tv_sec -= 3600;
    return result;
}
int fsync(int fd) { return sync_by(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_by(SYS_fdatasync, fd); }
"#;

/// Builds the fault injection library for `LD_PRELOAD`. Returns `None` if `cc` is missing.
///
/// These environment variables control it:
///
/// - `REFUSE_SYNC`: while this file exists, fsync fails (only for directories if the file is not empty).
/// - `SLOW_SYNC_MS`: delay of each fsync.
/// - `SYNC_LOG`: log of the file size at the start of each successful fsync.
/// - `DIR_LOG`: log of the directories that were fsynced.
/// - `SET_BACK`: while this file exists, the wall clock is set back by one hour.
pub fn shim(dir: &TempDir) -> Option<String> {
    build_preload_library(dir, SHIM)
}

#[test]
#[ignore = "slow"]
fn fsync_failure_rejects_writes_until_an_aof_rewrite_succeeds() {
    for fsync in ["always", "everysec"] {
        let dir = TempDir::new();
        let Some(library) = shim(&dir) else { return };
        let refuse = dir.join("refuse");
        let config = format!("save \"\"\nappendonly yes\nappendfsync {fsync}\nauto-aof-rewrite-percentage 0\n");
        let env = [("LD_PRELOAD", library.as_str()), ("REFUSE_SYNC", refuse.to_str().unwrap())];
        let Ok(server) = Server::try_start(dir, &config, &env) else { panic!("the server did not start") };
        let mut client = server.client();
        let mut ledger = Ledger::default();
        for _ in 0..50 {
            assert!(ledger.set(&mut client, 100));
        }
        fs::write(&refuse, "").unwrap();
        if fsync == "always" {
            assert!(!ledger.set(&mut client, 100), "a write whose fsync failed must not be acknowledged");
        } else {
            wait_until("the fsync failure to be reported", || !ledger.set(&mut client, 100));
        }
        let unsure = ledger.kept.len();
        for _ in 0..20 {
            assert!(!ledger.set(&mut client, 100), "nothing is accepted while syncing fails");
        }
        // The server retries the AOF rewrite, which also fails.
        wait_until("a few attempts", || server.log().matches("Rewriting the append only file, because").count() > 1);
        assert!(!ledger.set(&mut client, 100));
        assert_eq!(client.info("aof_last_write_status"), "err");
        fs::remove_file(&refuse).unwrap();
        wait_until("service to resume", || ledger.set(&mut client, 100));
        assert!(server.log().contains("AOF rewrite finished successfully"), "the AOF must have been rewritten");
        for _ in 0..20 {
            assert!(ledger.set(&mut client, 100));
        }
        assert_eq!(client.info("aof_last_write_status"), "ok");
        let dir = server.into_dir();
        check_aof(Command::new(CHECKER), dir.path());
        let Ok(server) = Server::try_start(dir, &config, &[]) else { panic!("the server did not restart") };
        let lost = ledger.lost(&mut server.client());
        println!(
            "{fsync}: {} acknowledged ({unsure} before the failure was reported), {} rejected, {lost} lost",
            ledger.kept.len(),
            ledger.refused
        );
        assert_eq!(lost, 0);
    }
}

#[test]
fn a_full_disk_does_not_prevent_startup() {
    let preparations = [
        "printf '*3\\r\\n$3\\r\\nSET' >> appendonlydir/appendonly.aof.1.incr.aof",
        "cp -al appendonlydir backup",
        "echo '#newer-snapshot 1' >> appendonlydir/appendonly.aof.manifest",
    ];
    for preparation in preparations {
        let directory = TempDir::new();
        let Some(disk) = SmallDisk::new(directory.join("small")) else { return };
        let log = directory.join("log");
        let server = disk.start(&log, "always");
        assert_eq!(Client::connect(server.port).call(&["SET", "before", "1"]), status("OK"));
        drop(server);
        disk.run(preparation);
        disk.fill();
        let server = disk.start(&log, "always");
        disk.run("rm filler");
        assert_eq!(Client::connect(server.port).call(&["SET", "after", "1"]), status("OK"), "{preparation}");
        drop(server);
        let server = disk.start(&log, "always");
        assert_eq!(Client::connect(server.port).call(&["EXISTS", "before", "after"]), Reply::Int(2), "{preparation}");
    }
}
