//! Who may read the data files of the server and of the tools.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::geteuid;

use crate::harness::{Client, Server, TempDir, cluster_ports, program, skip_missing, status, wait_until};

const NOBODY: u32 = 65_534;

fn with_umask(umask: &str, name: &str, args: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("umask {umask}; exec \"$0\" \"$@\"")]).arg(program(name));
    command.args(args.split_whitespace());
    command
}

fn start(dir: TempDir, umask: &str, args: &str) -> Server {
    let mut command = with_umask(umask, "redis-server", &format!("--repl-diskless-sync-delay 0 {args}"));
    Server::from_command(dir, &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

#[track_caller]
fn run_tool(dir: &TempDir, name: &str, args: &str) {
    let output = with_umask("022", name, args).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o777
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns the files of a directory, except locks.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file() && path.extension().is_none_or(|kind| kind != "lock")).collect()
}

#[track_caller]
fn assert_modes(dir: &Path, expected: u32) {
    assert!(!files_in(dir).is_empty());
    for path in files_in(dir) {
        assert_eq!(mode(&path), expected, "{}: {:o}", path.display(), mode(&path));
    }
}

fn rewrite_aof(client: &mut Client) {
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || {
        client.info("aof_rewrite_scheduled") == "0" && client.info("aof_rewrite_in_progress") == "0"
    });
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
}

#[test]
fn save_keeps_the_mode_of_the_snapshot() {
    for (umask, cases) in [
        ("022", [(0o600, 0o600), (0o660, 0o660), (0o644, 0o644)]),
        // A backup that was restored by `cp`, or that is read-only.
        ("077", [(0o640, 0o640), (0o644, 0o640), (0o400, 0o600)]),
    ] {
        let server = start(TempDir::new(), umask, "");
        let (mut client, path) = (server.client(), server.dir().join("dump.rdb"));
        client.call(&["SAVE"]);
        for (before, after) in cases {
            chmod(&path, before);
            assert_eq!(client.call(&["SAVE"]), status("OK"));
            assert_eq!(mode(&path), after, "umask {umask}, mode {before:o}");
        }
    }
}

#[test]
fn temporary_snapshot_is_as_private_as_the_final_one() {
    let server = start(TempDir::new(), "022", "");
    let mut client = server.client();
    client.call(&["SET", "key", "value"]);
    client.call(&["SAVE"]);
    chmod(&server.dir().join("dump.rdb"), 0o600);
    assert_eq!(client.call(&["CONFIG", "SET", "rdb-key-save-delay", "60000000"]), status("OK"));
    client.call(&["BGSAVE"]);
    let is_temporary = |path: &PathBuf| path.file_name().unwrap().as_encoded_bytes().starts_with(b"temp-");
    let find = || files_in(server.dir().path()).into_iter().find(is_temporary);
    wait_until("the temporary file", || find().is_some());
    assert_eq!(mode(&find().unwrap()), 0o600);
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "0"]);
    client.call(&["FLUSHALL"]);
}

#[test]
fn save_keeps_the_group_if_it_can() {
    if !geteuid().is_root() {
        return skip_missing("root, to change the group of a file");
    }
    let server = start(TempDir::new(), "022", "");
    let path = server.dir().join("dump.rdb");
    server.client().call(&["SAVE"]);
    chown(&path, None, Some(NOBODY)).unwrap();
    server.client().call(&["SAVE"]);
    // Under a seccomp filter, the server does not try to change the group.
    let expected = if server.proc_status("Seccomp").trim() == "0" { (NOBODY, 0o640) } else { (0, 0o640) };
    assert_eq!((path.metadata().unwrap().gid(), mode(&path)), expected);
}

#[test]
fn save_admits_another_group_only_as_the_umask_and_the_directory_allow() {
    if !geteuid().is_root() {
        return skip_missing("root, to change the owner of a file");
    }
    // The umask, the directory's mode, and the new file's owner, group and mode.
    for (umask, dir_mode, expected) in
        [("022", 0o2770, (1, 2, 0o640)), ("077", 0o2770, (1, 2, 0o600)), ("077", 0o1777, (0, 0, 0o600))]
    {
        let dir = TempDir::new();
        chown(dir.path(), None, Some(2)).unwrap();
        chmod(dir.path(), dir_mode);
        let server = start(dir, umask, "");
        let path = PathBuf::from(server.dir().write("dump.rdb", ""));
        chown(&path, Some(1), Some(1)).unwrap();
        chmod(&path, 0o640);
        assert_eq!(server.client().call(&["SAVE"]), status("OK"));
        let saved = path.metadata().unwrap();
        let owner = if server.proc_status("Seccomp").trim() == "0" { expected.0 } else { 0 };
        assert_eq!((saved.uid(), saved.gid(), mode(&path)), (owner, expected.1, expected.2));
    }
}

#[test]
fn aof_files_follow_the_files_that_they_succeed() {
    for (format, wanted) in [("yes", 0o600), ("no", 0o660), ("yes", 0o644)] {
        let args = format!("--appendonly yes --aof-use-rdb-preamble {format}");
        let mut server = start(TempDir::new(), "022", &args);
        let aof = server.dir().join("appendonlydir");
        files_in(&aof).iter().for_each(|path| chmod(path, wanted));
        let mut client = server.client();
        rewrite_aof(&mut client);
        client.call(&["SET", "key", "value"]);
        server.stop();
        assert_modes(&aof, wanted);

        // A start sets aside the partial command at the end.
        let incr = files_in(&aof).into_iter().find(|path| path.to_string_lossy().ends_with("2.incr.aof")).unwrap();
        fs::write(&incr, [fs::read(&incr).unwrap(), b"*3\r\n$3\r\nSE".to_vec()].concat()).unwrap();
        let _server = start(server.into_dir(), "022", &args);
        assert!(files_in(&aof).iter().any(|path| path.to_string_lossy().contains(".cut-")));
        assert_modes(&aof, wanted);
    }
}

#[test]
fn new_log_is_closed_to_others_and_quotes_no_damaged_value() {
    let mut server = start(TempDir::new(), "022", "--appendonly yes");
    server.client().call(&["SET", "k", "private-value"]);
    server.stop();
    let (dir, incr) = (server.into_dir(), "appendonlydir/appendonly.aof.1.incr.aof");
    fs::write(dir.join(incr), dir.read(incr).replace("-value", "-valuf")).unwrap();
    let mut command = with_umask("022", "redis-server", "--appendonly yes --logfile server.log");
    let Err((dir, _)) = Server::from_command(dir, &mut command) else { panic!("the server started") };
    let log = dir.read("server.log");
    assert!(log.contains("is damaged") && !log.contains("private"), "{log}");
    assert_eq!(mode(&dir.join("server.log")), 0o640);
}

#[test]
fn files_of_the_tools_are_closed_to_others_and_keep_their_mode() {
    let (server, dir) = (start(TempDir::new(), "022", ""), TempDir::new());
    for (option, name) in [("--rdb", "data.rdb"), ("--functions-rdb", "functions.rdb")] {
        let fetch = || run_tool(&dir, "redis-cli", &format!("-p {} {option} {name}", server.port));
        fetch();
        assert_eq!(mode(&dir.join(name)), 0o640);
        chmod(&dir.join(name), 0o600);
        fetch();
        assert_eq!(mode(&dir.join(name)), 0o600);
    }
    run_tool(&dir, "redis-check-dump", "data.rdb --keys --output keys");
    assert_eq!(mode(&dir.join("keys")), 0o640);
}

#[test]
fn cluster_backup_keeps_the_modes_of_the_earlier_one() {
    let server = start(TempDir::new(), "022", &format!("--cluster-enabled yes --cluster-port {}", cluster_ports(1)));
    let (mut client, dir) = (server.client(), TempDir::new());
    client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_until("the cluster", || client.call(&["SET", "key", "value"]) == status("OK"));
    let back_up = || run_tool(&dir, "redis-cli", &format!("--cluster backup 127.0.0.1:{} .", server.port));
    back_up();
    assert_modes(dir.path(), 0o640);
    files_in(dir.path()).iter().for_each(|path| chmod(path, 0o600));
    back_up();
    assert_modes(dir.path(), 0o600);

    // After a failover, the earlier snapshot has the name of another node.
    let snapshot = files_in(dir.path()).into_iter().find(|path| !path.ends_with("nodes.json")).unwrap();
    fs::rename(snapshot, dir.join("redis-node-127.0.0.1-1-other.rdb")).unwrap();
    back_up();
    assert_modes(dir.path(), 0o600);
}

#[test]
fn new_aof_directory_is_closed_to_others() {
    let server = start(TempDir::new(), "022", "--appendonly yes");
    assert_eq!(mode(&server.dir().join("appendonlydir")), 0o750);
}

#[test]
fn full_sync_closes_new_files_to_others_and_keeps_the_mode_of_old_ones() {
    for wanted in [None, Some(0o600)] {
        let (master, replica) = (start(TempDir::new(), "022", ""), start(TempDir::new(), "022", "--appendonly yes"));
        let (snapshot, aof) = (replica.dir().join("dump.rdb"), replica.dir().join("appendonlydir"));
        let mut client = replica.client();
        if let Some(wanted) = wanted {
            client.call(&["SAVE"]);
            files_in(&aof).iter().chain([&snapshot]).for_each(|path| chmod(path, wanted));
        }
        client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
        wait_until("the sync", || client.info("master_link_status") == "up");
        assert_eq!(mode(&snapshot), wanted.unwrap_or(0o640));
        assert_modes(&aof, wanted.unwrap_or(0o640));
    }
}
