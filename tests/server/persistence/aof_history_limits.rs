//! The disk space of the AOF history, and the reports of a history that covers less than `aof-history-seconds`.

use super::aof_history::{START, TestClock, Viewer, rewrite, send};
use super::disk_errors::{SmallDisk, SmallDiskServer};
use crate::cluster::admin::fixture::tool;
use crate::harness::{Client, Server, TempDir, binary, build_preload_library, bulk, cluster_ports, wait_until};

/// Delays the closing of a large deleted file, which is what frees its blocks.
const SLOW_CLOSE: &str = r"
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int close(int fd) {
    struct stat file;
    if (fstat(fd, &file) == 0 && file.st_nlink == 0 && file.st_size > 500000) sleep(1);
    return syscall(SYS_close, fd);
}
";

/// Imitates Btrfs, whose reported free space grows only at a commit.
const LATE_FREE_SPACE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/magic.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
static _Atomic fsblkcnt_t reported = -1;
int statvfs(const char *path, struct statvfs *stats) {
    int result = ((int (*)(const char *, struct statvfs *))dlsym(RTLD_NEXT, "statvfs"))(path, stats);
    if (result == 0 && stats->f_bavail < reported) reported = stats->f_bavail;
    stats->f_bavail = reported;
    return result;
}
int fstatfs64(int fd, struct statfs64 *stats) {
    *stats = (struct statfs64){.f_type = BTRFS_SUPER_MAGIC};
    return 0;
}
int syncfs(int fd) {
    reported = -1;
    return 0;
}
"#;

/// Starts a server whose history may take a quarter of the disk's 1 MiB.
fn start_on(disk: &SmallDisk, dir: &TempDir) -> SmallDiskServer {
    let options = "--appendonly yes --aof-history-seconds 1000 --aof-history-max-size 25% --rdbcompression no";
    disk.start_with(&dir.join("log"), &options.split(' ').collect::<Vec<_>>())
}

/// Leaves a generation that exceeds the limit, and that takes more than the free space.
fn flush_large_value(port: u16) -> String {
    let value = "x".repeat(600_000);
    send(Client::connect(port), &format!("SET key {value};FLUSHALL"));
    rewrite(Client::connect(port));
    // Cron removes at most one generation in each run.
    Client::connect(port).wait_server_ms(300);
    value
}

/// Starts a server with a history and the preloaded `library`.
fn start_preloaded(disk: &SmallDisk, dir: &TempDir, library: &str) -> Server {
    let mut command = disk.command(&binary());
    command.env("LD_PRELOAD", library).arg("--dir").arg(dir.join("disk"));
    command.args("--appendonly yes --aof-history-seconds 1000 --rdbcompression no".split(' '));
    Server::from_command(TempDir::new(), &mut command).unwrap_or_else(|(_, exit)| panic!("{}", exit.output))
}

/// Returns a server with a large key that has just removed its history. `library` is preloaded.
fn start_removal(disk: &SmallDisk, dir: &TempDir, library: &str) -> Server {
    let server = start_preloaded(disk, dir, library);
    let mut client = server.client();
    flush_large_value(server.port);
    send(server.client(), "SETRANGE key 700000 x;CONFIG SET aof-history-max-size 1");
    wait_until("the removal", || client.info("aof_history_size") == "0");
    server
}

#[test]
fn history_is_limited_to_a_share_of_the_disk() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let server = start_on(&disk, &dir);
    let mut client = Client::connect(server.port);
    assert_eq!(client.config("aof-history-max-size"), "25%");
    for _ in 0..4 {
        send(Client::connect(server.port), &format!("SET key {};DEL key", "x".repeat(100_000)));
        rewrite(Client::connect(server.port));
    }
    wait_until("two generations", || client.info("aof_history_size").parse::<u64>().unwrap() / 100_000 == 2);
    assert!(dir.read("log").contains("exceeds aof-history-max-size"));
}

#[test]
fn history_loses_only_what_is_needed_if_freed_space_is_reported_late() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, LATE_FREE_SPACE) else { return };
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let server = start_preloaded(&disk, &dir, &library);
    let mut client = server.client();
    for _ in 0..4 {
        send(server.client(), &format!("SET key {};DEL key", "x".repeat(100_000)));
        rewrite(server.client());
    }
    let generations = || server.client().info("aof_history_size").parse::<u64>().unwrap() / 100_000;
    assert_eq!(generations(), 4);
    let leave = |bytes: u32| disk.run(&format!("head -c $(($(stat -f -c '%a * %S' .) - {bytes})) /dev/zero > {bytes}"));
    // The margin is the history's size. Leave too little for four generations, and after one removal enough for three.
    leave(250_000);
    wait_until("the removal", || generations() < 4);
    client.wait_server_ms(500);
    assert_eq!(generations(), 3);

    leave(0);
    wait_until("the removals from a full disk", || generations() < 3);
    send(server.client(), &format!("SET key {}", "x".repeat(250_000)));
    assert_eq!((generations(), client.info("aof_last_write_status").as_str()), (0, "ok"));
}

#[test]
fn history_keeps_a_flush_on_a_small_disk() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let server = start_on(&disk, &dir);
    let value = flush_large_value(server.port);
    disk.run("cp -a . ../copy");
    assert_eq!(Viewer::new().get(&dir.join("copy/appendonlydir"), "last-flush"), bulk(&value));
}

#[test]
#[ignore = "slow"]
fn history_gives_up_its_newest_generation_when_the_space_is_needed() {
    let master = Server::with_config("rdbcompression no\nrepl-diskless-sync-delay 0\n");
    send(master.client(), "SETRANGE key 480000 x");
    for commands in [
        &format!("SET key {}", "x".repeat(700_000)),
        "SETRANGE key 700000 x;BGREWRITEAOF",
        "SETRANGE key 700000 x;SAVE",
        "SETRANGE key 700000 x;BGSAVE",
        &format!("REPLICAOF 127.0.0.1 {}", master.port),
        "another program",
    ] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
        let server = start_on(&disk, &dir);
        let mut client = Client::connect(server.port);
        flush_large_value(server.port);
        assert_eq!(client.info("aof_history_shortened"), "0");
        if commands == "another program" {
            disk.run("head -c 380000 /dev/zero > other");
        } else {
            send(Client::connect(server.port), commands);
            wait_until("the key", || client.call(&["INFO", "keyspace"]).text().contains("keys=1"));
        }
        wait_until("the removal and the end of the work", || {
            let info = client.call(&["INFO", "persistence"]).text();
            let fields = ["aof_history_shortened:1", "aof_rewrite_in_progress:0", "rdb_bgsave_in_progress:0"];
            fields.iter().all(|field| info.contains(field))
        });
        let log = dir.read("log");
        assert!(!log.contains("No space left"), "{log}");
    }
}

#[test]
#[ignore = "slow"]
fn history_that_was_just_removed_makes_no_save_or_rewrite_fail() {
    for save in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
        let dir = TempDir::new();
        let Some(library) = build_preload_library(&dir, SLOW_CLOSE) else { return };
        let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
        let server = start_removal(&disk, &dir, &library);
        let mut client = server.client();
        send(server.client(), save);
        wait_until(save, || {
            client.info("aof_rewrite_in_progress") == "0" && client.info("rdb_bgsave_in_progress") == "0"
        });
        assert!(!server.log().contains("No space left"), "{}", server.log());
    }
}

#[test]
#[ignore = "slow"]
fn history_removal_that_hangs_does_not_stop_the_server() {
    let dir = TempDir::new();
    let hang = format!("while (access({:?}, F_OK) != 0) sleep(1)", dir.join("resume"));
    let Some(library) = build_preload_library(&dir, &SLOW_CLOSE.replace("sleep(1)", &hang)) else { return };
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let server = start_removal(&disk, &dir, &library);
    let mut client = server.client();
    send(server.client(), "DEL key;SAVE");

    let mut writer = server.client();
    writer.send(&["SET", "key", &"x".repeat(480_000)]);
    wait_until("the failed append", || client.info("aof_last_write_status") == "err");
    dir.write("resume", "");
    wait_until("the repeated append", || client.info("aof_last_write_status") == "ok");
}

#[test]
fn history_counts_as_shortened_across_restarts_until_it_covers_its_time() {
    let Some(clock) = TestClock::new() else { return };
    let config = "appendonly yes\naof-history-seconds 1000\n";
    let is_shortened = |server: &Server| server.client().info("aof_history_shortened") == "1";
    let mut server = clock.start(TempDir::new(), config);
    rewrite(server.client());
    assert!(!is_shortened(&server), "a new history");
    send(server.client(), "CONFIG SET aof-history-seconds 0;CONFIG SET aof-history-seconds 1000");
    rewrite(server.client());
    assert!(!is_shortened(&server), "a history that was deleted on request");

    send(server.client(), "CONFIG SET aof-history-max-size 1");
    wait_until("the removal", || is_shortened(&server));
    // The first restart finds no generation, and the second finds one.
    for _ in 0..2 {
        server = clock.start(server.into_dir(), config);
        rewrite(server.client());
        assert!(is_shortened(&server));
    }
    clock.set(START + 1001, [server.client()]);
    wait_until("the removal by age", || server.client().info("aof_history_size") == "0");
    assert!(!is_shortened(&server));
}

#[test]
fn history_that_is_shortened_is_reported_by_both_doctors() {
    let Some(clock) = TestClock::new() else { return };
    let production = include_str!("../../../conf/production.conf");
    let config = format!("{production}metrics-port 0\ncluster-port {}\n", cluster_ports(1));
    let server = clock.start(TempDir::new(), &config);
    let reports = || {
        [("redis-stat", "doctor"), ("redis-cli", "--cluster doctor")].map(|(name, command)| {
            let (_, output) = tool(name, &format!("{command} 127.0.0.1:{}", server.port));
            output.contains("history covers 40 minutes of 24 hours")
        })
    };
    send(server.client(), "CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the start of the history", || server.client().info("aof_history_oldest_time") != "0");
    rewrite(server.client());
    clock.set(START + 2430, [server.client()]);
    assert_eq!(reports(), [false; 2]);
    send(server.client(), "CONFIG SET aof-history-max-size 1");
    wait_until("the removal", || server.client().info("aof_history_size") == "0");
    assert_eq!(reports(), [true; 2]);
}
