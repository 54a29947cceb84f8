//! The append only file, as an admin meets it: restarts, kills, torn tails, flipped bits, switching it on.
//!
//! *Duty:* what only whole processes can show. *Does not know:* the formats (tests of `aof`).

use crate::harness::{Client, Folder, READY, Reply, Server, bulk, preload, run, status, wait_until, wire};
use nix::sys::signal::Signal;
use std::fs;
use std::path::PathBuf;

/// No snapshot, no rewrite by itself.
pub const ON: &str = "save \"\"\nappendonly yes\nauto-aof-rewrite-percentage 0\nenable-debug-command local\n";

#[track_caller]
pub fn start(folder: Folder, config: &str) -> Server {
    let before = folder.read("stdout").matches(READY).count();
    let server = Server::in_folder(folder, config);
    wait_until("the data to be loaded", || server.log().matches(READY).count() > before);
    server
}

/// Ends the server as a crash does, and gives its folder back.
pub fn kill(mut server: Server) -> Folder {
    server.signal(Signal::SIGKILL);
    server.wait();
    server.into_folder()
}

fn increment(folder: &Folder) -> PathBuf {
    let names = fs::read_dir(folder.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let mut increments: Vec<PathBuf> = names.filter(|path| path.to_str().unwrap().ends_with(".incr.aof")).collect();
    assert_eq!(increments.len(), 1, "{increments:?}");
    increments.remove(0)
}

/// Redis removes the files that it has rewritten, and not what lies beside them.
#[test]
fn checksums_whose_file_another_server_has_removed_go_too() {
    let folder = kill(start(Folder::new(), ON));
    let sums = |number: u32| format!("appendonlydir/appendonly.aof.{number}.incr.aof.sum");
    fs::copy(folder.join(&sums(1)), folder.join(&sums(7))).unwrap();
    folder.write("appendonlydir/mine.sum", "");
    let server = start(folder, ON);
    assert!(!server.folder.join(&sums(7)).exists());
    assert!(server.folder.join(&sums(1)).exists() && server.folder.join("appendonlydir/mine.sum").exists());
}

/// Redis 8.6 names the producer of an entry, and repeats the request for one that it had already.
#[test]
fn entries_of_a_producer_are_there_once() {
    let folder = Folder::new();
    let lines = [
        &["XADD", "s", "IDMP", "producer", "1", "5-0", "a", "b"][..],
        &["XADD", "s", "IDMP", "producer", "1", "*", "a", "b"],
        &["XADD", "s", "NOMKSTREAM", "MAXLEN", "=", "2", "IDMPAUTO", "producer", "6-0", "a", "b"],
        &["XCFGSET", "s", "IDMP-DURATION", "200"],
        &["XIDMPRECORD", "s", "producer", "1", "5-0"],
    ];
    let request = |words: &&[&str]| {
        let words: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{words}", words.matches('$').count())
    };
    folder.write("appendonly.aof", &lines.iter().map(request).collect::<String>());
    let server = start(folder, ON);
    let Reply::Array(entries) = server.client().ask(&["XRANGE", "s", "-", "+"]) else { panic!("no entries") };
    assert_eq!(entries.len(), 2, "{entries:?}");
    let refused = server.client().ask(&["XADD", "s", "IDMP", "producer", "2", "*", "a", "b"]);
    assert!(matches!(refused, Reply::Error(_)), "a client is not promised what is not kept: {refused:?}");
}

/// `dir` changes and the AOF is rewritten: the files follow, and at no moment is there nothing whole to start with.
#[test]
fn a_new_dir_takes_the_files_along() {
    let config = format!("{ON}enable-protected-configs yes\n");
    let server = start(Folder::new(), &config);
    let mut client = server.client();
    let new = server.folder().join("new");
    fs::create_dir(&new).unwrap();
    client.ask(&["SET", "before", "1"]);
    // Long enough to look into the folders.
    client.ask(&["CONFIG", "SET", "rdb-key-save-delay", "1000000"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.ask(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "1");
    client.ask(&["SET", "meanwhile", "1"]);
    let manifest = new.join("appendonlydir/appendonly.aof.manifest");
    assert!(!manifest.exists(), "nothing names files that are not there yet");
    wait_until("the files to follow", || manifest.exists() && client.info("aof_rewrite_in_progress") == "0");
    client.ask(&["SET", "after", "1"]);
    let mut server = server;
    server.signal(Signal::SIGKILL);
    server.wait();
    let folder = server.into_folder();
    let keys = ["before", "meanwhile", "after"];
    let ask = |mut client: Client| keys.map(|key| client.ask(&["GET", key]));
    let there = Folder::new();
    let moved = Server::in_folder(there, &format!("{ON}dir {}\n", new.display()));
    wait_until("the new folder to be loaded", || moved.log().contains(READY));
    assert_eq!(ask(moved.client()), [bulk("1"), bulk("1"), bulk("1")]);
    drop(moved);
    // What stayed behind is whole as well: the increment is the same file.
    let old = start(folder, ON);
    assert_eq!(ask(old.client()), [bulk("1"), bulk("1"), bulk("1")]);
}

/// One change of each type, and a transaction over two databases.
fn change_everything(client: &mut Client) {
    let changes: [&[&str]; 13] = [
        &["SET", "string", "a b\r\nc"],
        &["SET", "soon", "gone", "PX", "1"],
        &["INCRBYFLOAT", "float", "1.5"],
        &["RPUSH", "list", "1", "two", ""],
        &["HSET", "hash", "field", "value"],
        &["HEXPIRE", "hash", "1000", "FIELDS", "1", "field"],
        &["SADD", "set", "a", "b", "c"],
        &["SPOP", "set"],
        &["ZADD", "zset", "1.5", "one", "inf", "all"],
        &["XADD", "stream", "*", "name", "value"],
        &["XGROUP", "CREATE", "stream", "group", "0"],
        &["XREADGROUP", "GROUP", "group", "me", "STREAMS", "stream", ">"],
        &["PFADD", "hll", "a", "b"],
    ];
    for change in changes {
        assert!(!matches!(client.ask(change), Reply::Error(_)), "{change:?}");
    }
    for line in
        [&["SELECT", "3"][..], &["MULTI"], &["SET", "x", "1"], &["LPUSH", "y", "1"], &["EXEC"], &["SELECT", "0"]]
    {
        client.ask(line);
    }
}

fn digest(client: &mut Client) -> String {
    client.ask(&["DEBUG", "DIGEST"]).text()
}

#[test]
fn acknowledged_changes_of_every_type_survive_a_kill() {
    for fsync in ["always", "everysec", "no"] {
        for preamble in ["yes", "no"] {
            let config = format!("{ON}appendfsync {fsync}\naof-use-rdb-preamble {preamble}\n");
            let server = start(Folder::new(), &config);
            let mut client = server.client();
            change_everything(&mut client);
            assert_eq!(client.ask(&["BGREWRITEAOF"]), status("Background append only file rewriting started"));
            wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
            client.ask(&["APPEND", "string", "behind the rewrite"]);
            wait_until("the key to expire", || client.ask(&["EXISTS", "soon"]) == Reply::Int(0));
            let before = digest(&mut client);
            let server = start(kill(server), &config);
            assert_eq!(digest(&mut server.client()), before, "{fsync}, preamble {preamble}");
        }
    }
}

#[test]
fn a_torn_tail_is_cut_where_that_is_allowed_and_kept_beside() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    client.ask(&["SET", "kept", "1"]);
    client.ask(&["SET", "torn", "2"]);
    let folder = kill(server);
    let path = increment(&folder);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 3]).unwrap();

    let refused =
        run(&folder, &["--appendonly", "yes", "--port", "0", "--unixsocket", "s", "--aof-load-truncated", "no"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.output.contains("Unexpected end of file reading the append only file"), "{}", refused.output);
    assert_eq!(fs::read(&path).unwrap(), &whole[..whole.len() - 3], "it was not touched");

    let server = start(folder, ON);
    let mut client = server.client();
    assert_eq!(client.ask(&["GET", "kept"]), bulk("1"));
    assert_eq!(client.ask(&["GET", "torn"]), Reply::Nil);
    assert_eq!(client.ask(&["SET", "after", "3"]), status("OK"));
    let folder = kill(server);
    let cut = whole.len() - b"*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$1\r\n2\r\n".len();
    let beside = fs::read_dir(folder.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let beside: Vec<PathBuf> = beside.filter(|path| path.to_str().unwrap().contains(".cut-")).collect();
    assert_eq!(beside.len(), 1);
    assert_eq!(fs::read(&beside[0]).unwrap(), &whole[cut..whole.len() - 3]);
    let server = start(folder, &format!("{ON}aof-load-truncated no\n"));
    assert_eq!(server.client().ask(&["GET", "after"]), bulk("3"));
}

#[test]
fn an_unfinished_transaction_is_dropped_as_a_whole() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    for line in [&["SET", "before", "1"][..], &["MULTI"], &["SET", "a", "1"], &["SET", "b", "1"], &["EXEC"]] {
        client.ask(line);
    }
    let folder = kill(server);
    let path = increment(&folder);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, whole.strip_suffix(b"*1\r\n$4\r\nEXEC\r\n").unwrap()).unwrap();
    let server = start(folder, ON);
    assert!(server.log().contains("Revert incomplete MULTI/EXEC transaction"));
    let mut client = server.client();
    assert_eq!(client.ask(&["EXISTS", "before", "a", "b"]), Reply::Int(1));
}

#[test]
fn no_flipped_bit_is_read_as_truth() {
    let server = start(Folder::new(), ON);
    let mut client = server.client();
    for i in 0..20 {
        client.ask(&["SET", &format!("key:{i}"), &format!("value {i}")]);
    }
    // The sums are written out by cron, or at the end.
    let mut server = server;
    server.stop();
    let folder = server.into_folder();
    let path = increment(&folder);
    let whole = fs::read(&path).unwrap();
    for n in 0..40 {
        let at = n * whole.len() / 40;
        let mut flipped = whole.clone();
        flipped[at] ^= 1 << (n % 8);
        fs::write(&path, &flipped).unwrap();
        let ended = run(&folder, &["--appendonly", "yes", "--port", "0", "--unixsocket", "s", "--save", ""]);
        assert_eq!(ended.code, Some(1), "byte {at}");
        assert!(ended.output.contains("is damaged: bytes"), "byte {at}: {}", ended.output);
        assert_eq!(fs::read(&path).unwrap(), flipped, "it was not touched");
    }
    fs::write(&path, &whole).unwrap();
    let server = start(folder, ON);
    assert_eq!(server.client().ask(&["DBSIZE"]), Reply::Int(20));
}

#[test]
fn a_snapshot_is_where_a_new_append_only_file_begins() {
    let mut server = start(Folder::new(), "save \"\"\n");
    let mut client = server.client();
    client.ask(&["SET", "from", "the snapshot"]);
    assert_eq!(client.ask(&["SAVE"]), status("OK"));
    server.stop();
    let server = start(server.into_folder(), ON);
    let mut client = server.client();
    assert_eq!(client.ask(&["GET", "from"]), bulk("the snapshot"));
    assert_eq!(client.info("aof_bootstrapped_from_rdb"), "1");
    let folder = kill(server);
    fs::remove_file(folder.join("dump.rdb")).unwrap();
    let server = start(folder, ON);
    let mut client = server.client();
    assert_eq!(client.ask(&["GET", "from"]), bulk("the snapshot"));
    assert_eq!(client.info("aof_bootstrapped_from_rdb"), "0");
}

#[test]
fn a_start_that_is_killed_while_it_writes_the_first_base_leaves_the_snapshot() {
    let server = start(Folder::new(), "save \"\"\n");
    let mut client = server.client();
    client.ask(&["MSET", "a", "1", "b", "2"]);
    client.ask(&["SAVE"]);
    let slow = format!("{ON}rdb-key-save-delay 60000000\n");
    let server = Server::that_loads(kill(server), &slow);
    let folder = server.folder().join("appendonlydir");
    wait_until("the first base", || {
        let files = fs::read_dir(&folder).into_iter().flatten().flatten();
        files.filter(|file| file.file_name().to_str().unwrap().contains(".base")).count() > 0
    });
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
    assert!(fs::read_dir(&folder).unwrap().all(|file| !file.unwrap().file_name().to_str().unwrap().contains("temp-")));
}

/// Ends the process instead of the call number KILL_AT that syncs a file or gives it another name.
const KILLER: &str = r#"
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static void count(void) {
    static int calls;
    const char *last = getenv("KILL_AT");
    if (last && ++calls == atoi(last)) raise(SIGKILL);
}
int fsync(int fd) { count(); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { count(); return syscall(SYS_fdatasync, fd); }
int rename(const char *from, const char *to) { count(); return syscall(SYS_rename, from, to); }
"#;

/// Until there is a whole append only file the snapshot is the history, also if it grows before the next attempt.
#[test]
fn wherever_the_first_start_is_killed_the_snapshot_counts() {
    let server = start(Folder::new(), "save \"\"\n");
    server.client().ask(&["SET", "a", "1"]);
    server.client().ask(&["SAVE"]);
    let before = kill(server);
    let Some(library) = preload(&before, KILLER) else { return };
    for at in 1.. {
        let folder = Folder::new();
        fs::copy(before.join("dump.rdb"), folder.join("dump.rdb")).unwrap();
        let env = [("LD_PRELOAD", library.as_str()), ("KILL_AT", &at.to_string())];
        let Err((folder, _)) = Server::start_or_end(folder, ON, &env) else { panic!("{at} calls were not enough") };
        if folder.read("appendonlydir/appendonly.aof.manifest").contains("type b") {
            assert!(at > 5, "it was whole before call {at}");
            break;
        }
        let server = start(folder, "save \"\"\n");
        server.client().ask(&["SET", "b", "2"]);
        server.client().ask(&["SAVE"]);
        let server = start(kill(server), ON);
        assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2), "killed at call {at}");
    }
}

#[test]
fn it_is_switched_on_and_off_while_the_server_runs() {
    let server = start(Folder::new(), "save \"\"\n");
    let mut client = server.client();
    client.ask(&["SET", "before", "1"]);
    assert_eq!(client.ask(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    client.ask(&["SET", "while", "2"]);
    wait_until("the first rewrite", || client.info("aof_last_rewrite_time_sec") != "-1");
    assert_eq!(client.info("aof_enabled"), "1");
    client.ask(&["SET", "after", "3"]);
    let server = start(kill(server), ON);
    let mut client = server.client();
    assert_eq!(client.ask(&["EXISTS", "before", "while", "after"]), Reply::Int(3));
    assert_eq!(client.ask(&["CONFIG", "SET", "appendonly", "no"]), status("OK"));
    assert_eq!(client.info("aof_enabled"), "0");
    client.ask(&["SET", "unheard", "4"]);
    let server = start(kill(server), ON);
    assert_eq!(server.client().ask(&["EXISTS", "before", "after", "unheard"]), Reply::Int(2));
}

/// Restarts switch it off and on, and not CONFIG SET.
#[test]
fn a_start_without_the_file_goes_on_from_the_final_snapshot() {
    let (on, off) = ("save 3600 1\nappendonly yes\n", "save 3600 1\n");
    let mut server = start(Folder::new(), on);
    server.client().ask(&["SET", "a", "1"]);
    server.stop();
    let mut server = start(server.into_folder(), on);
    assert!(server.log().contains("DB loaded from append only file"), "the snapshot has no more than that");
    server.client().ask(&["SET", "b", "2"]);
    server.stop();
    let mut server = start(server.into_folder(), off);
    server.client().ask(&["SET", "c", "3"]);
    server.stop();
    let server = start(server.into_folder(), on);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b", "c"]), Reply::Int(3));
}

#[test]
fn an_older_snapshot_does_not_take_the_place_of_the_file() {
    let (on, off) = ("save 3600 1\nappendonly yes\n", "save 3600 1\n");
    let mut server = start(Folder::new(), on);
    server.client().ask(&["SET", "a", "1"]);
    server.stop();
    let server = start(server.into_folder(), on);
    server.client().ask(&["SET", "b", "2"]);
    let mut server = start(kill(server), off);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(1));
    server.stop();
    let server = start(server.into_folder(), on);
    assert_eq!(server.client().ask(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn two_servers_do_not_write_one_append_only_file() {
    let server = start(Folder::new(), ON);
    let dir = server.folder.path().to_str().unwrap().to_owned();
    let other = Folder::new();
    let refused = run(&other, &["--dir", &dir, "--appendonly", "yes", "--save", "", "--port", "0"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.output.contains("Another running instance writes"), "{}", refused.output);
    assert!(refused.output.contains("appendfilename"), "{}", refused.output);
    // Another name, and the same snapshot, which neither of them would load.
    let config = format!("dir {dir}\nsave 3600 1\nappendonly yes\nappendfilename other.aof\n");
    assert_eq!(start(other, &config).client().ask(&["PING"]), status("PONG"));
    assert_eq!(server.client().ask(&["CONFIG", "SET", "save", "3600 1"]), status("OK"));
}

/// The data set that the master has sent is a base, however it was loaded, so nothing waits for a child.
#[test]
fn a_replica_that_becomes_a_master_keeps_what_it_takes_from_then_on() {
    let master = start(Folder::new(), "save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().ask(&["SET", "from", "the master"]);
    let cases = [("disabled", "yes"), ("disabled", "no"), ("swapdb", "yes"), ("on-empty-db", "yes")];
    for (load, preamble) in cases {
        let slow = "rdb-key-save-delay 60000000\n".repeat(usize::from(preamble == "yes"));
        let config = format!("{ON}aof-use-rdb-preamble {preamble}\nrepl-diskless-load {load}\n{slow}");
        let server = start(Folder::new(), &config);
        let mut client = server.client();
        if load != "on-empty-db" {
            client.ask(&["SET", "old", "1"]);
        }
        client.ask(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
        wait_until("the data set", || client.info("master_link_status") == "up");
        client.ask(&["REPLICAOF", "NO", "ONE"]);
        client.ask(&["SET", "new", "1"]);
        let kind = if preamble == "yes" { "base.rdb" } else { "base.aof" };
        wait_until("a base of this kind", || {
            let manifest = server.folder().read("appendonlydir/appendonly.aof.manifest");
            let has = |what: &str| manifest.lines().any(|line| line.contains(what));
            has(kind) && !has("type h")
        });
        let server = start(kill(server), ON);
        let found = server.client().ask(&["MGET", "from", "new", "old"]);
        assert_eq!(found, Reply::Array(vec![bulk("the master"), bulk("1"), Reply::Nil]), "{load} {preamble}");
    }
}

/// What is left of deadlines whose keys are gone does not gather until the file is loaded.
#[test]
fn a_load_needs_no_memory_for_keys_that_are_gone() {
    let folder = Folder::new();
    let life = |key: usize| {
        let key = key.to_string();
        [wire(&["SET", &key, "x", "PXAT", "4102444800000"]), wire(&["DEL", &key])].concat()
    };
    fs::write(folder.join("appendonly.aof"), (0..80_000).flat_map(life).collect::<Vec<u8>>()).unwrap();
    let server = start(folder, &format!("{ON}loading-process-events-interval-bytes 65536\n"));
    let mut client = server.client();
    let peak: u64 = client.info("used_memory_peak").parse().unwrap();
    // All of them take 650,000 bytes, and reading takes a million.
    assert!(peak < 1_700_000, "{peak}");
}

#[test]
fn appendonly_no_starts_next_to_an_unreadable_aof_directory() {
    // Root ignores permissions, so the tests use other ways to make the manifest unreadable.
    let obstacles: [fn(&Folder); 3] = [
        |folder| _ = folder.write("appendonlydir", "not a directory"),
        |folder| fs::create_dir_all(folder.join("appendonlydir/appendonly.aof.manifest")).unwrap(),
        |folder| {
            fs::create_dir(folder.join("appendonlydir")).unwrap();
            folder.write("appendonlydir/appendonly.aof.manifest", "not a manifest\n");
        },
    ];
    for obstacle in obstacles {
        let folder = Folder::new();
        obstacle(&folder);
        let server = start(folder, "save \"\"\n");
        assert!(server.log().contains("Starting anyway, because appendonly is no"));
        let mut client = server.client();
        assert_eq!(client.ask(&["SAVE"]), status("OK"));
        assert!(matches!(client.ask(&["CONFIG", "SET", "appendonly", "yes"]), Reply::Error(_)));
    }
}
