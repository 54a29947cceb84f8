//! Rewrites and saves on a disk whose fsyncs end only when the test lets them.
//!
//! The tests send commands during each fsync, so they fail if the event loop makes one or waits for one.

use std::fs;
use std::path::PathBuf;

use nix::sys::signal::Signal;

use crate::harness::{Client, Reply, Server, TempDir, build_preload_library, bulk, status, wait_until};
use crate::persistence::aof::{ON, kill, start};
use crate::persistence::presync_copy::{new_master, replace_data};

/// While the directory `HELD` exists, each fsync creates a file in it and waits until that file is gone. The fsync then
/// fails if the file `FAIL` exists.
const SHIM: &str = r#"
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
int fsync(int fd) {
    static _Atomic int calls;
    char path[512];
    snprintf(path, sizeof path, "%s/%d-%d", getenv("HELD"), getpid(), ++calls);
    close(open(path, O_WRONLY | O_CREAT, 0600));
    while (access(path, F_OK) == 0) usleep(1000);
    if (access(getenv("FAIL"), F_OK) != 0) return 0;
    errno = EIO;
    return -1;
}
int fdatasync(int fd) { return fsync(fd); }
"#;

const DEBUG: &str = "enable-debug-command local\n";
const REWRITE: &[&str] = &["BGREWRITEAOF"];
const ENABLE: &[&str] = &["CONFIG", "SET", "appendonly", "yes"];
const DISABLE: &[&str] = &["CONFIG", "SET", "appendonly", "no"];

struct Scene {
    server: Server,
    client: Client,
    /// The connection that starts the rewrite or the save.
    admin: Client,
    /// The number of acknowledged writes.
    count: i64,
}

impl Scene {
    fn new(appendonly: bool) -> Option<Scene> {
        let dir = TempDir::new();
        let library = build_preload_library(&dir, SHIM)?;
        let [held, fail] = ["held", "fail"].map(|name| dir.join(name).display().to_string());
        let env = [("LD_PRELOAD", library.as_str()), ("HELD", &held), ("FAIL", &fail)];
        let appendonly = if appendonly { "yes" } else { "no" };
        let config = format!("{DEBUG}save \"\"\nappendfsync no\naof-history-seconds 1000\nappendonly {appendonly}\n");
        let Ok(server) = Server::try_start(dir, &config, &env) else { panic!("the server did not start") };
        let mut scene = Scene { client: server.client(), admin: server.client(), server, count: 0 };
        wait_until("the load", || scene.client.info("loading") == "0");
        scene.write();
        fs::create_dir(held).unwrap();
        Some(scene)
    }

    fn write(&mut self) {
        self.count += 1;
        assert_eq!(self.client.call(&["INCR", "count"]), Reply::Int(self.count));
    }

    fn held(&self) -> Option<PathBuf> {
        fs::read_dir(self.server.dir().join("held")).ok()?.next().map(|entry| entry.unwrap().path())
    }

    fn begin(&mut self, command: &[&str]) {
        self.admin.send(command);
        wait_until("the first fsync", || self.held().is_some());
    }

    fn is_idle(&mut self) -> bool {
        let info = self.client.call(&["INFO", "persistence"]).text();
        !info.contains("in_progress:1") && !info.contains("scheduled:1")
    }

    /// Lets one fsync end, and waits for the next one. Returns false if the rewrite or the save has ended instead.
    fn advance(&mut self) -> bool {
        fs::remove_file(self.held().unwrap()).unwrap();
        wait_until("the next fsync", || self.held().is_some() || self.is_idle());
        self.held().is_some()
    }

    /// Calls `check` during each remaining fsync. Returns their number.
    fn during_each_fsync(&mut self, mut check: impl FnMut(&mut Scene)) -> usize {
        let mut fsyncs = 0;
        loop {
            check(self);
            fsyncs += 1;
            if !self.advance() {
                return fsyncs;
            }
        }
    }

    fn release_all(&self) {
        fs::rename(self.server.dir().join("held"), self.server.dir().join("released")).unwrap();
    }

    /// Sends CONFIG SET appendonly no and then `next` during the current fsync, and lets all fsyncs end.
    fn disable_aof(&mut self, next: &[&str]) -> Reply {
        let pipeline = format!("DEBUG LOG disabling\r\n{}\r\n{}\r\n", DISABLE.join(" "), next.join(" "));
        self.client.send_raw(pipeline.as_bytes());
        wait_until("the pipeline", || self.server.log().contains("DEBUG LOG: disabling"));
        self.release_all();
        assert_eq!([self.client.reply(), self.client.reply()], [status("OK"), status("OK")]);
        self.client.reply()
    }

    /// Returns the counter that a restart would load if the server were killed now.
    fn count_after_kill(&self) -> Reply {
        let dir = TempDir::new();
        let (from, to) = (self.server.dir().join("appendonlydir"), dir.join("appendonlydir"));
        // Another thread may rename files during the copy.
        let names = || fs::read_dir(&from).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>();
        wait_until("a consistent copy", || {
            let _ = fs::remove_dir_all(&to);
            fs::create_dir(&to).unwrap();
            let before = names();
            before.iter().all(|name| fs::copy(from.join(name), to.join(name)).is_ok()) && names() == before
        });
        start(dir, ON).client().call(&["GET", "count"])
    }

    #[track_caller]
    fn assert_kill_loses_nothing(&self) {
        assert_eq!(self.count_after_kill(), bulk(&self.count.to_string()));
    }
}

/// Calls `act` with a new server for each fsync of a rewrite, and of the first rewrite of a new AOF.
fn at_each_fsync_of_a_rewrite(act: impl Fn(Scene)) {
    for command in [REWRITE, ENABLE] {
        for skipped in 0.. {
            let Some(mut scene) = Scene::new(command == REWRITE) else { return };
            scene.begin(command);
            if !(0..skipped).all(|_| scene.advance()) {
                assert!(skipped > 4, "{command:?} ended after {skipped} fsyncs");
                break;
            }
            scene.write();
            act(scene);
        }
    }
}

#[test]
fn aof_rewrite_serves_clients_and_keeps_their_writes_during_each_fsync() {
    for is_automatic in [false, true] {
        let Some(mut scene) = Scene::new(true) else { return };
        scene.client.call(&["SET", "large", &"x".repeat(20_000)]);
        scene.begin(if is_automatic { &["CONFIG", "SET", "auto-aof-rewrite-min-size", "10000"] } else { REWRITE });
        let fsyncs = scene.during_each_fsync(|scene| {
            scene.write();
            scene.assert_kill_loses_nothing();
            let has_old_base = scene.server.dir().join("appendonlydir/appendonly.aof.1.base.rdb").exists();
            assert!(has_old_base || scene.is_idle(), "the old files must stay until the rewrite ends");
        });
        assert_eq!(fsyncs, 14, "seven for the manifests, five for the history, the old INCR file and the base file");
        assert_eq!(scene.client.info("aof_last_bgrewrite_status"), "ok");
        assert!(!scene.server.dir().join("appendonlydir/appendonly.aof.1.base.rdb").exists());
        scene.write();
        scene.assert_kill_loses_nothing();
    }
}

#[test]
#[ignore = "slow"]
fn bgrewriteaof_replies_and_excludes_other_children_while_the_disk_hangs() {
    let Some(mut scene) = Scene::new(true) else { return };
    scene.begin(REWRITE);
    assert_eq!(scene.admin.reply(), status("Background append only file rewriting started"));
    assert_eq!(scene.client.info("aof_rewrite_in_progress"), "1");
    assert!(scene.client.call(REWRITE).text().contains("already in progress"));
    assert_eq!(scene.client.call(&["BGSAVE", "SCHEDULE"]), status("Background saving scheduled"));
    scene.release_all();
    wait_until("the snapshot", || scene.server.dir().join("dump.rdb").exists());
    assert_eq!(scene.client.info("aof_rewrites"), "1");
}

#[test]
fn waitaof_waits_until_the_manifest_of_a_new_aof_is_durable() {
    let Some(mut scene) = Scene::new(false) else { return };
    // Without annotations, the base file holds the whole log, and only the manifest is missing.
    scene.client.call(&["CONFIG", "SET", "aof-history-seconds", "0"]);
    scene.begin(ENABLE);
    scene.during_each_fsync(|scene| {
        assert_eq!(scene.client.call(&["WAITAOF", "1", "0", "1"]).list()[0], Reply::Int(0));
        assert!([Reply::Nil, bulk("1")].contains(&scene.count_after_kill()));
    });
    assert_eq!(scene.client.call(&["WAITAOF", "1", "0", "0"]).list()[0], Reply::Int(1));
    scene.assert_kill_loses_nothing();
}

#[test]
fn bgsave_after_appendonly_no_ends_when_a_start_would_load_its_snapshot() {
    let Some(mut scene) = Scene::new(true) else { return };
    assert_eq!(scene.client.call(DISABLE), status("OK"));
    scene.write();
    assert_eq!(scene.client.call(&["BGSAVE"]), status("Background saving started"));
    wait_until("the first fsync", || scene.held().is_some());
    scene.during_each_fsync(|scene| {
        let is_reported = scene.client.info("rdb_changes_since_last_save") == "0";
        assert!(!is_reported || scene.is_idle());
    });
    assert_eq!(start(kill(scene.server), ON).client().call(&["GET", "count"]), bulk("2"));
}

#[test]
#[ignore = "slow"]
fn appendonly_can_be_toggled_during_each_fsync_of_a_rewrite() {
    at_each_fsync_of_a_rewrite(|mut scene| {
        assert_eq!(scene.disable_aof(&["PING"]), status("PONG"));
        scene.write();
        assert_eq!(scene.client.call(ENABLE), status("OK"));
        scene.write();
        wait_until("the new AOF", || scene.is_idle());
        scene.write();
        scene.assert_kill_loses_nothing();
    });
}

#[test]
#[ignore = "slow"]
fn shutdown_during_each_fsync_of_an_aof_rewrite_loses_nothing() {
    at_each_fsync_of_a_rewrite(|mut scene| {
        scene.server.signal(Signal::SIGTERM);
        wait_until("the shutdown", || scene.server.log().contains("User requested shutdown"));
        scene.release_all();
        assert_eq!(scene.server.wait(), Some(0));
        scene.assert_kill_loses_nothing();
    });
}

#[test]
#[ignore = "slow"]
fn aof_recovers_from_a_failure_of_each_fsync_of_a_rewrite() {
    at_each_fsync_of_a_rewrite(|mut scene| {
        scene.server.dir().write("fail", "");
        scene.release_all();
        wait_until("the failure", || {
            scene.client.call(&["INFO", "persistence"]).text().contains("status:err") || scene.is_idle()
        });
        fs::remove_file(scene.server.dir().join("fail")).unwrap();
        wait_until("the recovery", || {
            scene.client.call(&["SET", "other", "1"]) == status("OK")
                && scene.client.call(&["WAITAOF", "1", "0", "100"]).list()[0] == Reply::Int(1)
        });
        scene.write();
        scene.assert_kill_loses_nothing();
    });
}

#[test]
#[ignore = "slow"]
fn full_sync_during_each_fsync_of_an_aof_rewrite_replaces_the_aof() {
    let master = Server::in_dir(TempDir::new(), "save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["SET", "count", "100"]);
    at_each_fsync_of_a_rewrite(|mut scene| {
        scene.client.call(&["CONFIG", "SET", "repl-diskless-load", "swapdb"]);
        scene.client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
        wait_until("the load", || scene.server.log().contains("Loading DB in memory"));
        scene.release_all();
        wait_until("the sync", || scene.client.info("master_link_status") == "up");
        assert_eq!(scene.count_after_kill(), bulk("100"));
    });
}

#[test]
#[ignore = "slow"]
fn aof_history_can_be_disabled_during_each_fsync_of_a_rewrite() {
    at_each_fsync_of_a_rewrite(|mut scene| {
        assert_eq!(scene.client.call(&["CONFIG", "SET", "aof-history-seconds", "0"]), status("OK"));
        scene.release_all();
        wait_until("the rewrite", || scene.is_idle());
        assert!(!scene.server.dir().join("appendonlydir.appendonly.aof.history").exists());
        scene.assert_kill_loses_nothing();
    });
}

#[test]
#[ignore = "slow"]
fn kill_during_each_fsync_of_a_rewrite_leaves_no_replaced_file() {
    at_each_fsync_of_a_rewrite(|scene| {
        let dir = kill(scene.server);
        fs::rename(dir.join("held"), dir.join("released")).unwrap();
        let server = start(dir, ON);
        wait_until("the cleanup", || {
            let name = "appendonly.aof.1.base.rdb";
            let is_listed = server.dir().read("appendonlydir/appendonly.aof.manifest").contains(name);
            is_listed == server.dir().join("appendonlydir").join(name).exists()
        });
    });
}

#[test]
#[ignore = "slow"]
fn bgsave_starts_at_once_after_appendonly_no_during_each_fsync_of_a_rewrite() {
    at_each_fsync_of_a_rewrite(|mut scene| {
        assert_eq!(scene.disable_aof(&["BGSAVE"]), status("Background saving started"));
        wait_until("the save", || scene.client.info("rdb_bgsave_in_progress") == "0");
        let backup = TempDir::new();
        fs::copy(scene.server.dir().join("dump.rdb"), backup.join("dump.rdb")).unwrap();
        assert_eq!(start(backup, "").client().call(&["GET", "count"]), bulk(&scene.count.to_string()));
    });
}

#[test]
fn aof_rewrites_rises_before_the_manifest_changes() {
    let Some(mut scene) = Scene::new(true) else { return };
    scene.begin(REWRITE);
    scene.during_each_fsync(|scene| assert_eq!(scene.client.info("aof_rewrites"), "1"));
}

#[test]
fn aof_rewrites_rises_when_a_full_sync_replaces_the_aof() {
    let server = start(TempDir::new(), ON);
    replace_data(server.port, &new_master());
    assert!(server.log().contains("Using the RDB file from the master as the base"));
    assert_eq!(server.client().info("aof_rewrites"), "1");
}

#[test]
fn shortened_incr_file_before_an_empty_one_is_reported_once() {
    let Some(mut scene) = Scene::new(true) else { return };
    scene.begin(REWRITE);
    // The checksums of the old file are complete when the server switches to the new one.
    assert!((0..3).all(|_| scene.advance()));
    assert_eq!(scene.client.call(&["PING"]), status("PONG"));
    let mut dir = kill(scene.server);
    fs::rename(dir.join("held"), dir.join("released")).unwrap();
    dir.write("appendonlydir/appendonly.aof.2.incr.aof", "");
    fs::remove_file(dir.join("appendonlydir/appendonly.aof.2.incr.aof.sum")).unwrap();
    let text = dir.read("appendonlydir/appendonly.aof.1.incr.aof");
    dir.write("appendonlydir/appendonly.aof.1.incr.aof", &text[..text.len() - 5]);
    for is_first_start in [true, false] {
        dir.write("stdout", "");
        let server = start(dir, ON);
        assert_eq!(server.log().contains("shorter than its checksums"), is_first_start, "{}", server.log());
        dir = kill(server);
    }
}
