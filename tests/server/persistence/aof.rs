//! The AOF from an administrator's view: restarts, kills, truncated files, bit flips, and enabling it at run time.
//!
//! Covers only what needs a real process. The unit tests of `aof` cover the file formats.

use std::assert_matches;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{
    Client, READY, Reply, Server, TempDir, binary, build_preload_library, bulk, encode_request, run, status, wait_until,
};
use nix::sys::signal::Signal;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Configuration with the AOF enabled, no save points and no automatic rewrites.
pub const ON: &str = "save \"\"\nappendonly yes\nauto-aof-rewrite-percentage 0\nenable-debug-command local\n";

#[track_caller]
pub fn start(dir: TempDir, config: &str) -> Server {
    let before = dir.read("stdout").matches(READY).count();
    let server = Server::in_dir(dir, config);
    wait_until("the data to be loaded", || server.log().matches(READY).count() > before);
    server
}

/// Kills the server to simulate a crash, and returns its directory.
pub fn kill(mut server: Server) -> TempDir {
    server.signal(Signal::SIGKILL);
    server.wait();
    server.into_dir()
}

fn incr_file(dir: &TempDir) -> PathBuf {
    let names = fs::read_dir(dir.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let mut incr_files: Vec<PathBuf> = names.filter(|path| path.to_str().unwrap().ends_with(".incr.aof")).collect();
    assert_eq!(incr_files.len(), 1, "{incr_files:?}");
    incr_files.remove(0)
}

/// After a rewrite, Redis removes the old AOF files but not their checksum files.
#[test]
fn startup_removes_orphaned_checksum_files() {
    let dir = kill(start(TempDir::new(), ON));
    let checksum_path = |number: u32| format!("appendonlydir/appendonly.aof.{number}.incr.aof.sum");
    fs::copy(dir.join(&checksum_path(1)), dir.join(&checksum_path(7))).unwrap();
    dir.write("appendonlydir/mine.sum", "");
    let server = start(dir, ON);
    assert!(!server.dir.join(&checksum_path(7)).exists());
    assert!(server.dir.join(&checksum_path(1)).exists() && server.dir.join("appendonlydir/mine.sum").exists());
}

/// A large command becomes the AOF buffer instead of being copied into it, unless something must precede it.
#[test]
fn large_commands_keep_their_database_and_their_order() {
    let server = start(TempDir::new(), ON);
    let (mut client, large) = (server.client(), "x".repeat(100_000));
    for db in ["0", "1", "1", "0"] {
        client.call(&["SELECT", db]);
        client.call(&["APPEND", "text", &large]);
        client.call(&["APPEND", "text", db]);
        client.call(&[
            "EVAL",
            "for _, part in ipairs(ARGV) do redis.call('APPEND', 'text', part) end",
            "0",
            &large,
            ".",
        ]);
    }
    let server = start(kill(server), ON);
    let mut client = server.client();
    for db in ["0", "1"] {
        client.call(&["SELECT", db]);
        assert!(client.call(&["GET", "text"]).text() == format!("{large}{db}{large}.").repeat(2), "database {db}");
    }
}

/// Redis 8.6 writes XADD to the AOF with its idempotency option (IDMP), even for an XADD that it has discarded as a
/// duplicate. Loading must discard the duplicate too.
#[test]
fn idempotent_xadd_in_an_aof_is_loaded_once() {
    let dir = TempDir::new();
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
    dir.write("appendonly.aof", &lines.iter().map(request).collect::<String>());
    let server = start(dir, ON);
    let Reply::Array(entries) = server.client().call(&["XRANGE", "s", "-", "+"]) else { panic!("no entries") };
    assert_eq!(entries.len(), 2, "{entries:?}");
}

/// Returns the messages, counters, groups and pending entries of a stream, without the fields that depend on the time
/// or the server.
fn stream_state(client: &mut Client, key: &str) -> Vec<Reply> {
    fn strip(reply: &Reply) -> Reply {
        let Reply::Array(items) = reply else { return reply.clone() };
        let skipped = ["radix-tree-keys", "radix-tree-nodes", "seen-time", "active-time", "lag"].map(bulk);
        Reply::Array(items.chunks(2).filter(|pair| !skipped.contains(&pair[0])).flatten().map(strip).collect())
    }
    strip(&client.call(&["XINFO", "STREAM", key, "FULL"])).list().to_vec()
}

#[test]
fn rewrite_without_preamble_keeps_pending_entries_of_deleted_messages() {
    let setup = "XADD @ 1 f a,XADD @ 2 f b,XADD @ 3 f c,XADD @ 4 f d,XGROUP CREATE @ g 0,XGROUP CREATE @ h 1,\
                 XGROUP CREATE @ idle $,XREADGROUP GROUP g a COUNT 1 STREAMS @ >,XREADGROUP GROUP g b STREAMS @ >,\
                 XREADGROUP GROUP h a STREAMS @ >,XCLAIM @ g c 0 2 RETRYCOUNT 7,XGROUP CREATECONSUMER @ g idle";
    // Each case is also the name of its key.
    let cases = [
        "XDEL @ 1",
        "XDEL @ 2 4",
        "XDEL @ 1 2 3 4",
        "XTRIM @ MAXLEN 2",
        "XTRIM @ MAXLEN 0",
        "XTRIM @ MAXLEN 0,XSETID @ 1,XADD @ 2 f new",
    ];
    let mut server = start(TempDir::new(), &format!("{ON}aof-use-rdb-preamble no\n"));
    let mut client = server.client();
    for key in cases {
        for line in setup.split(',').chain(key.split(',')) {
            let words: Vec<_> = line.split(' ').map(|word| if word == "@" { key } else { word }).collect();
            assert!(!matches!(client.call(&words), Reply::Error(_)), "{line}");
        }
    }
    let expected = cases.map(|key| stream_state(&mut client, key));
    assert_matches!(client.call(&["BGREWRITEAOF"]), Reply::Status(_));
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
    for program in [Some(binary()), redis7_binary("redis-server")].into_iter().flatten() {
        let mut command = Command::new(&program);
        command.args(["--bind", "127.0.0.1", "--appendonly", "yes"]);
        server =
            Server::from_command(kill(server), &mut command).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
        let mut client = server.client();
        wait_until("the data to be loaded", || client.info("loading") == "0");
        for (key, expected) in cases.iter().zip(&expected) {
            assert_eq!(&stream_state(&mut client, key), expected, "{}: {key}", program.display());
        }
        assert!(!server.log().contains("CRITICAL"), "{}", server.log());
    }
}

/// Redis 8.8 keeps a deleted entry pending after XNACK, and writes the command unchanged to its AOF and its replicas.
#[test]
fn xnack_of_a_deleted_entry_from_redis_keeps_it_pending() {
    let dir = TempDir::new();
    let lines =
        ["XADD s 1-0 a b", "XGROUP CREATE s g 0", "XCLAIM s g c 0 1-0 FORCE", "XDEL s 1-0", "XNACK s g FAIL IDS 1 1-0"];
    let requests = lines.map(|line| encode_request(&line.split(' ').collect::<Vec<_>>())).concat();
    fs::write(dir.join("appendonly.aof"), requests).unwrap();
    assert_eq!(start(dir, ON).client().call(&["XPENDING", "s", "g"]).list()[0], Reply::Int(1));
}

/// A rewrite after CONFIG SET dir moves the AOF. A complete AOF must exist at every moment of the move.
#[test]
fn bgrewriteaof_moves_the_aof_to_a_new_dir() {
    let config = format!("{ON}enable-protected-configs yes\n");
    let server = start(TempDir::new(), &config);
    let mut client = server.client();
    let new = server.dir().join("new");
    fs::create_dir(&new).unwrap();
    client.call(&["SET", "before", "1"]);
    // Slow the rewrite down so that the test can inspect the directories.
    client.call(&["CONFIG", "SET", "rdb-key-save-delay", "1000000"]);
    assert_eq!(client.call(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "1");
    client.call(&["SET", "meanwhile", "1"]);
    let manifest = new.join("appendonlydir/appendonly.aof.manifest");
    assert!(!manifest.exists(), "the manifest must not exist before the files that it lists");
    wait_until("the AOF to move", || manifest.exists() && client.info("aof_rewrite_in_progress") == "0");
    client.call(&["SET", "after", "1"]);
    let mut server = server;
    server.signal(Signal::SIGKILL);
    server.wait();
    let dir = server.into_dir();
    let keys = ["before", "meanwhile", "after"];
    let get_keys = |mut client: Client| keys.map(|key| client.call(&["GET", key]));
    let there = TempDir::new();
    let moved = Server::in_dir(there, &format!("{ON}dir {}\n", new.display()));
    wait_until("the AOF in the new directory to be loaded", || moved.log().contains(READY));
    assert_eq!(get_keys(moved.client()), [bulk("1"), bulk("1"), bulk("1")]);
    drop(moved);
    // The AOF in the old directory has all the data too, because both directories share the same INCR file.
    let old = start(dir, ON);
    assert_eq!(get_keys(old.client()), [bulk("1"), bulk("1"), bulk("1")]);
}

/// Writes a key of each type, and runs a transaction in a second database.
fn write_all_types(client: &mut Client) {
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
        assert!(!matches!(client.call(change), Reply::Error(_)), "{change:?}");
    }
    for line in
        [&["SELECT", "3"][..], &["MULTI"], &["SET", "x", "1"], &["LPUSH", "y", "1"], &["EXEC"], &["SELECT", "0"]]
    {
        client.call(line);
    }
}

fn digest(client: &mut Client) -> String {
    client.call(&["DEBUG", "DIGEST"]).text()
}

#[test]
#[ignore = "slow"]
fn acknowledged_changes_of_every_type_survive_a_kill() {
    for fsync in ["always", "everysec", "no"] {
        for preamble in ["yes", "no"] {
            let config = format!("{ON}appendfsync {fsync}\naof-use-rdb-preamble {preamble}\n");
            let server = start(TempDir::new(), &config);
            let mut client = server.client();
            write_all_types(&mut client);
            assert_eq!(client.call(&["BGREWRITEAOF"]), status("Background append only file rewriting started"));
            wait_until("the rewrite", || server.log().contains("AOF rewrite finished successfully"));
            client.call(&["APPEND", "string", "behind the rewrite"]);
            wait_until("the key to expire", || client.call(&["EXISTS", "soon"]) == Reply::Int(0));
            let before = digest(&mut client);
            let server = start(kill(server), &config);
            assert_eq!(digest(&mut server.client()), before, "{fsync}, preamble {preamble}");
        }
    }
}

#[test]
fn aof_load_truncated_cuts_a_partial_command_and_saves_the_removed_bytes() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    client.call(&["SET", "kept", "1"]);
    client.call(&["SET", "torn", "2"]);
    let dir = kill(server);
    let path = incr_file(&dir);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 3]).unwrap();

    let refused = run(&dir, &["--appendonly", "yes", "--port", "0", "--unixsocket", "s", "--aof-load-truncated", "no"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.output.contains("Unexpected end of file reading the append only file"), "{}", refused.output);
    assert_eq!(fs::read(&path).unwrap(), &whole[..whole.len() - 3], "the file must be unchanged");

    let server = start(dir, ON);
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "kept"]), bulk("1"));
    assert_eq!(client.call(&["GET", "torn"]), Reply::Nil);
    assert_eq!(client.call(&["SET", "after", "3"]), status("OK"));
    let dir = kill(server);
    let cut = whole.len() - b"*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$1\r\n2\r\n".len();
    let saved_tails = fs::read_dir(dir.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let saved_tails: Vec<PathBuf> = saved_tails.filter(|path| path.to_str().unwrap().contains(".cut-")).collect();
    assert_eq!(saved_tails.len(), 1);
    assert_eq!(fs::read(&saved_tails[0]).unwrap(), &whole[cut..whole.len() - 3]);
    let server = start(dir, &format!("{ON}aof-load-truncated no\n"));
    assert_eq!(server.client().call(&["GET", "after"]), bulk("3"));
}

#[test]
fn incomplete_transaction_is_discarded_entirely() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    for line in [&["SET", "before", "1"][..], &["MULTI"], &["SET", "a", "1"], &["SET", "b", "1"], &["EXEC"]] {
        client.call(line);
    }
    let dir = kill(server);
    let path = incr_file(&dir);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, whole.strip_suffix(b"*1\r\n$4\r\nEXEC\r\n").unwrap()).unwrap();
    let server = start(dir, ON);
    assert!(server.log().contains("Revert incomplete MULTI/EXEC transaction"));
    let mut client = server.client();
    assert_eq!(client.call(&["EXISTS", "before", "a", "b"]), Reply::Int(1));
}

#[test]
#[ignore = "slow"]
fn checksums_detect_bit_flips() {
    let server = start(TempDir::new(), ON);
    let mut client = server.client();
    for i in 0..20 {
        client.call(&["SET", &format!("key:{i}"), &format!("value {i}")]);
    }
    // Stop the server cleanly, because AOF checksums are written only by cron or at shutdown.
    let mut server = server;
    server.stop();
    let dir = server.into_dir();
    let path = incr_file(&dir);
    let whole = fs::read(&path).unwrap();
    for n in 0..40 {
        let at = n * whole.len() / 40;
        let mut flipped = whole.clone();
        flipped[at] ^= 1 << (n % 8);
        fs::write(&path, &flipped).unwrap();
        let exited = run(&dir, &["--appendonly", "yes", "--port", "0", "--unixsocket", "s", "--save", ""]);
        assert_eq!(exited.code, Some(1), "byte {at}");
        assert!(exited.output.contains("is damaged: checksum mismatch"), "byte {at}: {}", exited.output);
        assert_eq!(fs::read(&path).unwrap(), flipped, "the file must be unchanged");
    }
    fs::write(&path, &whole).unwrap();
    let server = start(dir, ON);
    assert_eq!(server.client().call(&["DBSIZE"]), Reply::Int(20));
}

#[test]
fn new_aof_is_bootstrapped_from_the_rdb() {
    let mut server = start(TempDir::new(), "save \"\"\n");
    let mut client = server.client();
    client.call(&["SET", "from", "the snapshot"]);
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    server.stop();
    let server = start(server.into_dir(), ON);
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "from"]), bulk("the snapshot"));
    assert_eq!(client.info("aof_bootstrapped_from_rdb"), "1");
    let dir = kill(server);
    fs::remove_file(dir.join("dump.rdb")).unwrap();
    let server = start(dir, ON);
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "from"]), bulk("the snapshot"));
    assert_eq!(client.info("aof_bootstrapped_from_rdb"), "0");
}

#[test]
fn kill_while_writing_the_first_base_preserves_the_rdb_data() {
    let server = start(TempDir::new(), "save \"\"\n");
    let mut client = server.client();
    client.call(&["MSET", "a", "1", "b", "2"]);
    client.call(&["SAVE"]);
    let slow = format!("{ON}rdb-key-save-delay 60000000\n");
    let server = Server::start_loading(kill(server), &slow);
    let dir = server.dir().join("appendonlydir");
    wait_until("the first base", || {
        let files = fs::read_dir(&dir).into_iter().flatten().flatten();
        files.filter(|file| file.file_name().to_str().unwrap().contains(".base")).count() > 0
    });
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
    assert!(fs::read_dir(&dir).unwrap().all(|file| !file.unwrap().file_name().to_str().unwrap().contains("temp-")));
}

/// `LD_PRELOAD` shim that kills the process at the `KILL_AT`-th call of fsync, fdatasync or rename.
const KILL_SHIM: &str = r#"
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

/// Kills the server at each step of creating its first AOF from an RDB file. Until a complete AOF exists, a restart
/// must load the RDB file, even if that file has gained keys since the interrupted attempt.
#[test]
#[ignore = "slow"]
fn rdb_stays_authoritative_wherever_aof_bootstrap_is_killed() {
    let server = start(TempDir::new(), "save \"\"\n");
    server.client().call(&["SET", "a", "1"]);
    server.client().call(&["SAVE"]);
    let before = kill(server);
    let Some(library) = build_preload_library(&before, KILL_SHIM) else { return };
    for at in 1.. {
        let dir = TempDir::new();
        fs::copy(before.join("dump.rdb"), dir.join("dump.rdb")).unwrap();
        let env = [("LD_PRELOAD", library.as_str()), ("KILL_AT", &at.to_string())];
        let Err((dir, _)) = Server::try_start(dir, ON, &env) else {
            panic!("the server started without reaching call {at}")
        };
        if dir.read("appendonlydir/appendonly.aof.manifest").contains("type b") {
            assert!(at > 5, "the AOF was already complete before call {at}");
            break;
        }
        let server = start(dir, "save \"\"\n");
        server.client().call(&["SET", "b", "2"]);
        server.client().call(&["SAVE"]);
        let server = start(kill(server), ON);
        assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2), "killed at call {at}");
    }
}

#[test]
fn config_set_appendonly_enables_and_disables_the_aof() {
    let server = start(TempDir::new(), "save \"\"\n");
    let mut client = server.client();
    client.call(&["SET", "before", "1"]);
    assert_eq!(client.call(&["CONFIG", "SET", "appendonly", "yes"]), status("OK"));
    client.call(&["SET", "while", "2"]);
    wait_until("the first rewrite", || client.info("aof_last_rewrite_time_sec") != "-1");
    assert_eq!(client.info("aof_enabled"), "1");
    client.call(&["SET", "after", "3"]);
    let server = start(kill(server), ON);
    let mut client = server.client();
    assert_eq!(client.call(&["EXISTS", "before", "while", "after"]), Reply::Int(3));
    assert_eq!(client.call(&["CONFIG", "SET", "appendonly", "no"]), status("OK"));
    assert_eq!(client.info("aof_enabled"), "0");
    client.call(&["SET", "unheard", "4"]);
    let server = start(kill(server), ON);
    assert_eq!(server.client().call(&["EXISTS", "before", "after", "unheard"]), Reply::Int(2));
}

/// The AOF is disabled and enabled by restarts rather than by CONFIG SET.
#[test]
fn rdb_saved_after_a_restart_without_aof_supersedes_the_aof() {
    let (on, off) = ("save 3600 1\nappendonly yes\n", "save 3600 1\n");
    let mut server = start(TempDir::new(), on);
    server.client().call(&["SET", "a", "1"]);
    server.stop();
    let mut server = start(server.into_dir(), on);
    assert!(server.log().contains("DB loaded from append only file"), "the RDB is not newer than the AOF");
    server.client().call(&["SET", "b", "2"]);
    server.stop();
    let mut server = start(server.into_dir(), off);
    server.client().call(&["SET", "c", "3"]);
    server.stop();
    let server = start(server.into_dir(), on);
    assert_eq!(server.client().call(&["EXISTS", "a", "b", "c"]), Reply::Int(3));
}

#[test]
fn older_rdb_does_not_supersede_the_aof() {
    let (on, off) = ("save 3600 1\nappendonly yes\n", "save 3600 1\n");
    let mut server = start(TempDir::new(), on);
    server.client().call(&["SET", "a", "1"]);
    server.stop();
    let server = start(server.into_dir(), on);
    server.client().call(&["SET", "b", "2"]);
    let mut server = start(kill(server), off);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(1));
    server.stop();
    let server = start(server.into_dir(), on);
    assert_eq!(server.client().call(&["EXISTS", "a", "b"]), Reply::Int(2));
}

#[test]
fn two_servers_cannot_share_an_aof() {
    let server = start(TempDir::new(), ON);
    let dir_path = server.dir.path().to_str().unwrap().to_owned();
    let other = TempDir::new();
    let refused = run(&other, &["--dir", &dir_path, "--appendonly", "yes", "--save", "", "--port", "0"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.output.contains("Another running instance writes"), "{}", refused.output);
    assert!(refused.output.contains("appendfilename"), "{}", refused.output);
    // If their AOF file names differ, two servers may share an RDB file, because each loads its own AOF at startup.
    let config = format!("dir {dir_path}\nsave 3600 1\nappendonly yes\nappendfilename other.aof\n");
    assert_eq!(start(other, &config).client().call(&["PING"]), status("PONG"));
    assert_eq!(server.client().call(&["CONFIG", "SET", "save", "3600 1"]), status("OK"));
}

/// For every value of `repl-diskless-load`, the dataset from the master becomes the AOF base, so new writes are durable
/// without waiting for an AOF rewrite.
#[test]
fn promoted_replica_persists_new_writes_in_its_aof() {
    let master = start(TempDir::new(), "save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["SET", "from", "the master"]);
    let cases = [("disabled", "yes"), ("disabled", "no"), ("swapdb", "yes"), ("on-empty-db", "yes")];
    for (load, preamble) in cases {
        let slow = "rdb-key-save-delay 60000000\n".repeat(usize::from(preamble == "yes"));
        let config = format!("{ON}aof-use-rdb-preamble {preamble}\nrepl-diskless-load {load}\n{slow}");
        let server = start(TempDir::new(), &config);
        let mut client = server.client();
        if load != "on-empty-db" {
            client.call(&["SET", "old", "1"]);
        }
        client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
        wait_until("the full sync", || client.info("master_link_status") == "up");
        client.call(&["REPLICAOF", "NO", "ONE"]);
        client.call(&["SET", "new", "1"]);
        let kind = if preamble == "yes" { "base.rdb" } else { "base.aof" };
        wait_until("a base file of the configured format", || {
            let manifest = server.dir().read("appendonlydir/appendonly.aof.manifest");
            let has = |what: &str| manifest.lines().any(|line| line.contains(what));
            has(kind) && !has("type h")
        });
        let server = start(kill(server), ON);
        let found = server.client().call(&["MGET", "from", "new", "old"]);
        assert_eq!(found, Reply::Array(vec![bulk("the master"), bulk("1"), Reply::Nil]), "{load} {preamble}");
    }
}

/// The expiry index must not accumulate entries for deleted keys while the AOF is loading.
#[test]
#[ignore = "slow"]
fn aof_loading_retains_no_memory_for_deleted_keys() {
    let dir = TempDir::new();
    let set_and_delete = |key: usize| {
        let key = key.to_string();
        [encode_request(&["SET", &key, "x", "PXAT", "4102444800000"]), encode_request(&["DEL", &key])].concat()
    };
    fs::write(dir.join("appendonly.aof"), (0..80_000).flat_map(set_and_delete).collect::<Vec<u8>>()).unwrap();
    let server = start(dir, &format!("{ON}loading-process-events-interval-bytes 65536\n"));
    let mut client = server.client();
    let peak: u64 = client.info("used_memory_peak").parse().unwrap();
    // Keeping the deleted keys in the expiry index would add 650,000 bytes to the roughly 1 MB needed to read the AOF.
    assert!(peak < 1_700_000, "{peak}");
}

#[test]
fn appendonly_no_starts_next_to_an_unreadable_aof_directory() {
    // Root ignores permissions, so the tests use other ways to make the manifest unreadable.
    let obstacles: [fn(&TempDir); 3] = [
        |dir| _ = dir.write("appendonlydir", "not a directory"),
        |dir| fs::create_dir_all(dir.join("appendonlydir/appendonly.aof.manifest")).unwrap(),
        |dir| {
            fs::create_dir(dir.join("appendonlydir")).unwrap();
            dir.write("appendonlydir/appendonly.aof.manifest", "not a manifest\n");
        },
    ];
    for obstacle in obstacles {
        let dir = TempDir::new();
        obstacle(&dir);
        let server = start(dir, "save \"\"\n");
        assert!(server.log().contains("Starting anyway, because appendonly is no"));
        let mut client = server.client();
        assert_eq!(client.call(&["SAVE"]), status("OK"));
        assert_matches!(client.call(&["CONFIG", "SET", "appendonly", "yes"]), Reply::Error(_));
    }
}
