//! `aof-history-seconds`, `--recover` and the log line of a flush. `cluster::admin::recovery` has the cluster tests.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;

use crate::harness::{
    Client, ExitInfo, Reply, Server, TempDir, binary, build_preload_library, bulk, run, status, wait_until,
};
use crate::persistence::disk_errors::SmallDisk;

pub const HISTORY: &str = "save \"\"\nappendonly yes\naof-history-seconds 86400\nenable-debug-command yes\n";
const HISTORY_DIR: &str = "appendonlydir.appendonly.aof.history";

/// Stops the wall clock at the modification time of a file.
const FIXED_CLOCK: &str = r#"
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    struct stat file;
    if (clock != CLOCK_REALTIME || stat(getenv("CLOCK_FILE"), &file) != 0) return syscall(SYS_clock_gettime, clock, now);
    *now = file.st_mtim;
    return 0;
}
"#;

/// 2020-09-13 12:26:40 UTC, the time at which a `TestClock` starts.
pub const START: u64 = 1_600_000_000;

/// A wall clock for servers that moves only when the test sets it.
pub struct TestClock {
    dir: TempDir,
    library: String,
}

impl TestClock {
    /// Returns `None` if `cc` is missing.
    pub fn new() -> Option<TestClock> {
        let dir = TempDir::new();
        let library = build_preload_library(&dir, FIXED_CLOCK)?;
        dir.write("clock", "");
        let clock = TestClock { dir, library };
        clock.set(START, []);
        Some(clock)
    }

    /// Sets the time, and waits until the servers of `clients` have read it.
    pub fn set(&self, time: u64, clients: impl IntoIterator<Item = Client>) {
        // A replica must first log the writes that it has read, or they would get the new time.
        let mut clients = Vec::from_iter(clients);
        clients.iter_mut().for_each(|client| _ = client.call(&["PING"]));
        let file = File::open(self.dir.join("clock")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(time)).unwrap();
        for mut client in clients {
            wait_until("the new time", || client.info("server_time_usec").starts_with(&time.to_string()));
        }
    }

    /// Returns a program that runs the server with this clock.
    pub fn program(&self) -> PathBuf {
        let environment = format!("LD_PRELOAD='{}' CLOCK_FILE='{}'", self.library, self.dir.join("clock").display());
        let script = format!("#!/bin/sh\n{environment} exec '{}' \"$@\"\n", binary().display());
        self.dir.write_executable("server", &script).into()
    }

    pub fn start(&self, dir: TempDir, config: &str) -> Server {
        let file = self.dir.join("clock");
        let environment = [("LD_PRELOAD", self.library.as_str()), ("CLOCK_FILE", file.to_str().unwrap())];
        Server::try_start(dir, config, &environment).unwrap_or_else(|(_, exit)| panic!("{}", exit.output))
    }
}

/// Runs commands that are separated by semicolons, and that must succeed.
#[track_caller]
pub fn send(mut client: Client, commands: &str) {
    for command in commands.split(';') {
        let reply = client.call(&command.split(' ').collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    }
}

pub fn rewrite(mut client: Client) {
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || {
        client.info("aof_rewrite_scheduled") == "0" && client.info("aof_rewrite_in_progress") == "0"
    });
}

/// A server that loads the output of `--recover`, including the keys that have expired since.
pub struct Viewer(pub Server);

impl Viewer {
    pub fn new() -> Viewer {
        let server = Server::with_config("save \"\"\nenable-debug-command yes\ndatabases 32\n");
        send(server.client(), "DEBUG SET-ACTIVE-EXPIRE 0");
        Viewer(server)
    }

    fn try_recover(&self, aof: &Path, until: &str) -> ExitInfo {
        let _ = fs::remove_file(self.0.dir().join("dump.rdb"));
        let output = self.0.dir().join("dump.rdb");
        let mut args = vec!["--recover", aof.to_str().unwrap(), "--output", output.to_str().unwrap(), "--until"];
        args.extend(until.split(' '));
        run(&TempDir::new(), &args)
    }

    #[track_caller]
    pub fn load(&self, aof: &Path, until: impl ToString) -> Client {
        let exit = self.try_recover(aof, &until.to_string());
        assert_eq!(exit.code, Some(0), "{}", exit.output);
        send(self.0.client(), "DEBUG RELOAD NOSAVE");
        self.0.client()
    }

    /// Returns the recovered value of `key`.
    #[track_caller]
    pub fn get(&self, aof: &Path, until: impl ToString) -> Reply {
        self.load(aof, until).call(&["GET", "key"])
    }

    #[track_caller]
    fn assert_refuses(&self, aof: &Path, until: impl ToString, message: &str) {
        let exit = self.try_recover(aof, &until.to_string());
        assert!(exit.code == Some(1) && exit.output.contains(message), "{}", exit.output);
        assert!(!self.0.dir().join("dump.rdb").exists());
    }
}

pub fn aof_of(server: &Server) -> PathBuf {
    server.dir().join("appendonlydir")
}

fn generations(server: &Server) -> usize {
    fs::read_dir(server.dir().join(HISTORY_DIR)).map_or(0, Iterator::count)
}

fn listing(aof: &Path) -> String {
    let output = Command::new(binary()).arg("--recover").arg(aof).env("TZ", "CST-8").output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn recover_stops_before_the_transaction_or_script_of_a_flush_in_a_plain_aof() {
    let server = Server::with_config("save \"\"\nappendonly yes\nappendfsync always\ndatabases 32\n");
    send(server.client(), "SET key 1;MULTI;INCR key;FLUSHALL;EXEC;SET key 5;SELECT 20;SET other 1");
    send(server.client(), "EVAL redis.call('incr','key')redis.call('flushdb') 0;SET key 9");
    let viewer = Viewer::new();
    for (until, value) in [("flush-1", "1"), ("last-flush", "5"), ("end", "9")] {
        assert_eq!(viewer.get(&aof_of(&server), until), bulk(value));
    }
    viewer.assert_refuses(&aof_of(&server), START, "No time is covered");
    rewrite(server.client());
    viewer.assert_refuses(&aof_of(&server), "last-flush", "contains no flush");
    assert!(!server.dir().join(HISTORY_DIR).exists());
    assert_eq!(server.dir().read("appendonlydir/appendonly.aof.2.incr.aof"), "");
}

#[test]
fn recover_follows_daylight_saving_time_and_does_not_guess_an_unknown_zone() {
    let dir = TempDir::new();
    // Noon in Central Europe, on 15 January and 15 July 2020. A period begins a second after its first timestamp.
    let aof = dir.write("old.aof", "#TS:1579085999\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n#TS:1594807200\r\n");
    let recover_in = |zone: &str, args: &[&str]| {
        let mut command = Command::new(binary());
        let output =
            command.current_dir(dir.path()).env("TZ", zone).args(["--recover", &aof]).args(args).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let recover = |args: &[&str]| recover_in("CET-1CEST,M3.5.0,M10.5.0/3", args);
    for (time, expected) in [("2020-01-15 12:00", "TZ names no known"), ("2020-01-15 12:00+01:00", "time 1579086000)")]
    {
        let output = recover_in("No/Where", &["--until", time, "--output", "unknown"]);
        assert!(output.contains(expected), "{output}");
    }
    let output = recover_in("posix/Europe/Berlin", &["--until", "2020-01-15 12:00", "--output", "prefixed"]);
    assert!(output.contains("without the prefix 'posix/'"), "{output}");
    let periods = recover(&[]);
    assert!(periods.contains("2020-01-15 12:00:00 +01:00 to 2020-07-15 12:00:00 +02:00"), "{periods}");
    for (time, unix) in [("2020-01-15 12:00", "1579086000"), ("2020-07-15 12:00", "1594807200")] {
        let output = recover(&["--until", time, "--output", unix]);
        assert!(output.contains(&format!("(Unix time {unix})")), "{output}");
    }
}

#[test]
fn recover_with_the_servers_configuration_changes_none_of_its_files() {
    let mut server = Server::with_config(&format!("{HISTORY}rename-command FLUSHALL WIPE\n"));
    send(server.client(), "WIPE;SET key 1;WIPE");
    server.stop();
    let dir = server.dir();
    let config =
        format!("save 1 1\nrename-command FLUSHALL WIPE\ndir {0}\nlogfile {0}/new.log\n", dir.path().display());
    let config = dir.write("other.conf", &config);
    let incr = "appendonlydir/appendonly.aof.1.incr.aof";
    let torn = dir.read(incr) + "*1\r\n$5\r\nMULTI\r\n*2\r\n$3";
    dir.write(incr, &torn);
    assert_eq!(Viewer::new().get(&aof_of(&server), format!("last-flush --config {config}")), bulk("1"));
    let exit = run(dir, &["--recover", "appendonlydir", "--until", "end", "--output", incr]);
    assert!(exit.code == Some(1) && exit.output.contains("exists already"), "{}", exit.output);
    assert_eq!(dir.read(incr), torn);
    assert!(!dir.join("dump.rdb").exists() && !dir.join("new.log").exists());
}

#[test]
fn recover_refuses_bad_arguments_too_little_memory_and_damage() {
    let mut server = Server::with_config(HISTORY);
    send(server.client(), "SETRANGE large 60000000 x;SET key value;FLUSHALL");
    server.stop();
    let viewer = Viewer::new();
    let aof = aof_of(&server);
    viewer.assert_refuses(&aof, "last-flush --max-memory 50mb", "Not enough memory");
    viewer.assert_refuses(&aof, "last-flush --max-memory 50mb", "appendonlydir/appendonly.aof.1.incr.aof\n");
    viewer.assert_refuses(&aof.join("appendonly.aof.1.incr.aof"), "end", "only a part of an AOF");
    viewer.assert_refuses(&aof, "sync-1", "There is no sync-1");
    viewer.assert_refuses(&aof, "flush-2", "There is no flush-2");
    viewer.assert_refuses(&aof, "flush-0", "Invalid value for --until");
    viewer.assert_refuses(&aof, "end --port 1", "Unknown option");
    viewer.assert_refuses(server.dir().path(), "end", "has no AOF manifest");
    let incr = "appendonlydir/appendonly.aof.1.incr.aof";
    server.dir().write(incr, &server.dir().read(incr).replace("value", "vague"));
    viewer.assert_refuses(&aof, "last-flush", "is damaged");
}

#[test]
fn last_flush_does_not_hide_an_earlier_flush() {
    let viewer = Viewer::new();
    for flush in ["FLUSHALL", "FLUSHDB"] {
        let server = Server::with_config(&format!("{HISTORY}appendfsync always\n"));
        send(server.client(), &format!("SELECT 1;SET other 1;SELECT 0;SET key 1;{flush}"));
        rewrite(server.client());
        send(server.client(), flush);
        viewer.assert_refuses(&aof_of(&server), "last-flush", "removed no keys");
        assert_eq!(viewer.get(&aof_of(&server), "flush-1"), bulk("1"));
        send(server.client(), &format!("SET key 2;{flush}"));
        let exit = viewer.try_recover(&aof_of(&server), "last-flush");
        assert!(exit.code == Some(0) && exit.output.contains("lacks the keys that the earlier"), "{}", exit.output);
    }
}

/// Returns the directory of an AOF with these annotations and commands.
pub fn aof_with(items: &[&str]) -> TempDir {
    let mut log = String::new();
    for item in items {
        if item.starts_with('#') {
            log += &format!("{item}\r\n");
            continue;
        }
        log += &format!("*{}\r\n", item.split(',').count());
        for argument in item.split(',') {
            log += &format!("${}\r\n{argument}\r\n", argument.len());
        }
    }
    let dir = TempDir::new();
    dir.write("appendonly.aof.manifest", "file appendonly.aof.1.incr.aof seq 1 type i\n");
    dir.write("appendonly.aof.1.incr.aof", &log);
    dir
}

#[test]
fn last_flush_warns_if_it_is_old_or_precedes_a_gap() {
    let aof = aof_with(&["#TS:10", "SET,key,1", "FLUSHALL", "#GAP", "#TS:20", "#TS:30"]);
    let exit = Viewer::new().try_recover(aof.path(), "last-flush");
    assert!(exit.output.contains(" h old") && exit.output.contains("a gap after"), "{}", exit.output);
}

#[test]
fn recover_exits_with_1_if_a_command_fails() {
    let aof = aof_with(&["SET,key,text", "INCR,key"]);
    let exit = Viewer::new().try_recover(aof.path(), "end");
    assert!(exit.code == Some(1) && exit.output.contains("Wrote 1 keys"), "{}", exit.output);
}

#[test]
fn restore_skips_the_recovered_copies_of_a_slot_migration() {
    let aof = aof_with(&[
        "MSET,a,handed-over,b,imported,c,lost",
        "EXISTS,redstart:slot-migration start handover-first 15495",
        "EXISTS,redstart:slot-migration start second 3300",
        "EXISTS,redstart:slot-migration start lost 7365",
    ]);
    let viewer = Viewer::new();
    assert_eq!(viewer.try_recover(aof.path(), "end").code, Some(0));
    let mut cli = Command::new(binary().with_file_name("redis-cli"));
    cli.args(["-p", &viewer.0.port.to_string(), "--restore-from"]).arg(viewer.0.dir().join("dump.rdb"));
    assert!(cli.output().unwrap().status.success());
    assert_eq!(viewer.0.client().call(&["KEYS", "*"]).list(), [bulk("a")]);
}

#[test]
fn recover_refuses_an_output_that_would_displace_the_history() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let server = disk.start_with(&dir.join("log"), &["--appendonly", "yes", "--aof-history-seconds", "1000"]);
    send(Client::connect(server.port), &format!("SET key {};FLUSHALL", "x".repeat(400_000)));
    rewrite(Client::connect(server.port));
    let config = dir.write("recover.conf", "rdbcompression no\n");
    for (output, code) in [("disk/before.rdb", 1), ("before.rdb", 0)] {
        let mut command = disk.command(&binary());
        command.arg("--recover").arg(dir.join("disk/appendonlydir")).arg("--config").arg(&config);
        let exit = command.args(["--until", "last-flush", "--output"]).arg(dir.join(output)).output().unwrap();
        assert_eq!(exit.status.code(), Some(code), "{exit:?}");
    }
}

/// Waits for the server's next second, and returns it.
fn next_second(mut client: Client) -> String {
    client.wait_server_ms(1001);
    client.call(&["TIME"]).list()[0].text()
}

#[test]
fn recover_refuses_a_time_after_the_aof_moved_to_another_disk() {
    let dir = TempDir::new();
    let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
    let options = ["--appendonly", "yes", "--aof-history-seconds", "1000", "--enable-protected-configs", "yes"];
    let server = disk.start_with(&dir.join("log"), &options);
    send(Client::connect(server.port), &format!("SET key old;CONFIG SET dir {}", dir.path().display()));
    rewrite(Client::connect(server.port));
    send(Client::connect(server.port), "SET key new");
    let time = next_second(Client::connect(server.port));
    let mut command = disk.command(&binary());
    command.arg("--recover").arg(dir.join("disk/appendonlydir")).arg("--output").arg(dir.join("old.rdb"));
    assert_eq!(command.arg("--until").arg(&time).output().unwrap().status.code(), Some(1));
    send(Client::connect(server.port), "SET key newer;CONFIG SET appendonly no");
    assert_eq!(Viewer::new().get(&dir.join("appendonlydir"), time), bulk("new"));
}

#[test]
fn recover_refuses_a_time_at_which_timestamps_or_the_aof_were_disabled() {
    let viewer = Viewer::new();
    for directive in ["aof-timestamp-enabled", "appendonly"] {
        let server = Server::with_config("appendonly yes\nappendfsync always\naof-timestamp-enabled yes\n");
        send(server.client(), &format!("SET key 1;CONFIG SET {directive} no;SET key 2"));
        let time = next_second(server.client());
        send(server.client(), "SET key 3;CONFIG SET aof-timestamp-enabled yes;SET key 4");
        viewer.assert_refuses(&aof_of(&server), time, "covered");
    }
}

#[test]
fn recover_covers_the_idle_time_of_a_running_server() {
    let server = Server::with_config(&format!("{HISTORY}appendfsync always\n"));
    send(server.client(), "SET key 1");
    let now = next_second(server.client());
    assert_eq!(Viewer::new().get(&aof_of(&server), now), bulk("1"));
}

#[test]
fn recover_keeps_the_keys_and_fields_that_had_not_expired_at_that_time() {
    let Some(clock) = TestClock::new() else { return };
    for preamble in ["yes", "no"] {
        clock.set(START, []);
        let mut server = clock.start(TempDir::new(), &format!("{HISTORY}aof-use-rdb-preamble {preamble}\n"));
        send(
            server.client(),
            "DEBUG SET-ACTIVE-EXPIRE 0;SET short v EX 5;SET key 1 EX 5;HSET a f v;HEXPIRE a 50 FIELDS 1 f",
        );
        rewrite(server.client());
        send(server.client(), "INCR key;PERSIST key;SET long v;EXPIRE long 50;HSET b f v;HEXPIRE b 50 FIELDS 1 f");
        clock.set(START + 100, [server.client()]);
        server.stop();
        let viewer = Viewer::new();
        for (time, keys) in [(START + 2, 5), (START + 10, 4)] {
            assert_eq!(viewer.load(&aof_of(&server), time).call(&["DBSIZE"]), Reply::Int(keys));
            assert_eq!(viewer.0.client().call(&["GET", "key"]), bulk("2"));
        }
    }
}

#[test]
fn recover_needs_a_period_for_a_time_that_occurred_twice() {
    let Some(clock) = TestClock::new() else { return };
    let mut server = clock.start(TempDir::new(), HISTORY);
    for time in [0, 20, 10, 30] {
        clock.set(START + time, [server.client()]);
        send(server.client(), "INCR key");
    }
    server.stop();
    let viewer = Viewer::new();
    viewer.assert_refuses(&aof_of(&server), START + 15, "Add --period");
    assert_eq!(viewer.get(&aof_of(&server), format!("{} --period 1", START + 15)), bulk("1"));
    assert_eq!(viewer.get(&aof_of(&server), format!("{} --period 2", START + 15)), bulk("3"));
}

#[test]
#[ignore = "slow"]
fn history_survives_a_full_sync_which_is_a_gap() {
    let Some(clock) = TestClock::new() else { return };
    for load in ["disabled", "swapdb"] {
        clock.set(START, []);
        let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
        send(master.client(), "SET key new;CONFIG SET requirepass secret");
        let mut replica = clock.start(TempDir::new(), &format!("{HISTORY}repl-diskless-load {load}\n"));
        send(replica.client(), "FLUSHALL;SET key old");
        clock.set(START + 5, [replica.client()]);
        send(replica.client(), &format!("REPLICAOF 127.0.0.1 {}", master.port));
        let incr = |number: u32| replica.dir().read(&format!("appendonlydir/appendonly.aof.{number}.incr.aof"));
        wait_until("the end of the period", || incr(1).ends_with("#GAP\r\n"));
        clock.set(START + 10, [replica.client()]);
        send(replica.client(), "CONFIG SET masterauth secret");
        wait_until("the next period", || incr(2).contains("#TS"));
        clock.set(START + 15, [replica.client()]);
        replica.stop();
        assert_eq!(listing(&aof_of(&replica)), FULL_SYNC_LISTING);
        let viewer = Viewer::new();
        assert_eq!(viewer.get(&aof_of(&replica), "2020-09-13T12:26:45Z"), bulk("old"));
        assert_eq!(viewer.get(&aof_of(&replica), "sync-1"), bulk("old"));
        viewer.assert_refuses(&aof_of(&replica), START + 8, "not covered. Nearest covered: 2020");
        assert_eq!(viewer.get(&aof_of(&replica), START + 11), bulk("new"));
    }
}

const FULL_SYNC_LISTING: &str = "Covered periods:
  1: 2020-09-13 20:26:41 +08:00 to 2020-09-13 20:26:45 +08:00
  2: 2020-09-13 20:26:51 +08:00 to 2020-09-13 20:26:55 +08:00
Flushes:
  flush-1: FLUSHALL at 2020-09-13 20:26:40 +08:00
Full syncs:
  sync-1: at 2020-09-13 20:26:50 +08:00
";

#[test]
#[ignore = "slow"]
fn replaced_master_does_not_cover_its_absence() {
    let config = format!("{HISTORY}repl-diskless-sync-delay 0\nappendfsync always\n");
    let old = Server::with_config(&config);
    let new = Server::with_config(&format!("{config}replicaof 127.0.0.1 {}\n", old.port));
    send(old.client(), "SET key old");
    wait_until("the sync", || new.client().call(&["GET", "key"]) == bulk("old"));
    let before = next_second(old.client());
    old.client().wait_server_ms(3000);
    old.signal(Signal::SIGSTOP);
    // This leaves an acknowledgement in the socket of the stopped master.
    next_second(new.client());
    send(new.client(), "REPLICAOF NO ONE;SET key new");
    let during = next_second(new.client());
    old.signal(Signal::SIGCONT);
    next_second(old.client());
    send(old.client(), &format!("REPLICAOF 127.0.0.1 {}", new.port));
    wait_until("the absence to be listed", || listing(&aof_of(&old)).contains("without contact"));
    let viewer = Viewer::new();
    viewer.assert_refuses(&aof_of(&old), &during, "out of contact");
    assert_eq!(viewer.get(&aof_of(&old), before), bulk("old"));
    assert_eq!(viewer.get(&aof_of(&old), format!("{during} --period 2")), bulk("old"));
    assert_eq!(viewer.get(&aof_of(&new), during), bulk("new"));
}

#[test]
#[ignore = "slow"]
fn replica_does_not_cover_the_time_of_a_silent_link() {
    let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n");
    let replica =
        Server::with_config(&format!("{HISTORY}repl-ping-replica-period 1\nreplicaof 127.0.0.1 {}\n", master.port));
    send(master.client(), "SET key 1");
    wait_until("a covered period", || {
        listing(&aof_of(&replica)).contains("Covered") && replica.client().info("master_link_status") == "up"
    });
    next_second(replica.client());
    master.signal(Signal::SIGSTOP);
    wait_until("a missed ping", || replica.client().info("master_last_io_seconds_ago").parse::<i64>().unwrap() > 2);
    let during = next_second(replica.client());
    send(replica.client(), "CLIENT KILL TYPE master");
    wait_until("the absence to be listed", || listing(&aof_of(&replica)).contains("without contact"));
    Viewer::new().assert_refuses(&aof_of(&replica), during, "out of contact");
}

/// Returns the bytes that a recovery reads. The counters of a shell include its children that have ended.
fn bytes_read_by_recovery(aof: &Path, time: u64) -> u64 {
    let dir = TempDir::new();
    let script =
        format!(r#""$0" --recover "$1" --until {time} --output out.rdb >&2 && read -r _ n </proc/$$/io && echo $n"#);
    let output =
        Command::new("sh").args(["-c", &script]).arg(binary()).arg(aof).current_dir(dir.path()).output().unwrap();
    String::from_utf8_lossy(&output.stdout).trim().parse().unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
#[ignore = "slow"]
fn recover_reads_as_much_with_ten_times_the_history() {
    let Some(clock) = TestClock::new() else { return };
    let server = clock.start(TempDir::new(), &format!("{HISTORY}appendfsync always\n"));
    let mut now = START;
    let write = || send(server.client(), &format!("SET key {}", "x".repeat(500_000)));
    let [short, long] = [2, 20].map(|wanted| {
        while generations(&server) < wanted {
            rewrite(server.client());
            write();
            now += 10;
            clock.set(now, [server.client()]);
            write();
        }
        // These times are in the current generation and in the one before it.
        [now - 5, now - 15].map(|time| bytes_read_by_recovery(&aof_of(&server), time))
    });
    println!("bytes read: {short:?} with 2 generations, {long:?} with 20");
    assert!(short[0] > 1_000_000 && (0..2).all(|at| 2 * long[at] <= 3 * short[at]));
}

#[test]
#[ignore = "slow"]
fn recover_needs_no_memory_for_search_indexes_and_keeps_their_definitions() {
    let server = Server::with_config(&format!("{HISTORY}appendfsync always\n"));
    let create = |name: &str| {
        for n in 0..20 {
            let algorithm = if n == 0 { "HNSW" } else { "FLAT" };
            let schema = format!("v VECTOR {algorithm} 6 TYPE FLOAT32 DIM 16384 DISTANCE_METRIC L2");
            send(server.client(), &format!("FT.CREATE {name}{n} SCHEMA {schema}"));
        }
    };
    let add = |name: &str| {
        (0..12).for_each(|n| send(server.client(), &format!("HSET {name}{n} v {}", format!("{n:A<4}").repeat(16384))))
    };
    create("base");
    add("old");
    rewrite(server.client());
    create("incr");
    add("new");
    assert!(server.client().info("used_memory").parse::<u64>().unwrap() > 60_000_000);
    let viewer = Viewer::new();
    let mut client = viewer.load(&aof_of(&server), "end --max-memory 15mb");
    for index in ["base0", "incr0"] {
        let vector = "A".repeat(65536);
        let query = ["FT.SEARCH", index, "*=>[KNN 3 @v $v]", "NOCONTENT", "PARAMS", "2", "v", &vector, "DIALECT", "2"];
        assert_eq!(client.call(&query).list()[0], Reply::Int(3));
        assert_eq!(client.call(&["FT.SEARCH", index, "*", "LIMIT", "0", "0"]).list(), [Reply::Int(24)]);
    }
}

#[test]
fn history_is_limited_by_age_and_size_and_deleted_only_on_request() {
    let Some(clock) = TestClock::new() else { return };
    let server = clock.start(TempDir::new(), HISTORY);
    for time in [100, 200, 300] {
        send(server.client(), "INCR key");
        clock.set(START + time, [server.client()]);
        rewrite(server.client());
    }
    let server = clock.start(server.into_dir(), "appendonly yes\n");
    wait_until("the warning", || server.log().contains("is never cleaned up"));
    let mut client = server.client();
    send(server.client(), "CONFIG SET aof-history-seconds 1000");
    assert_eq!(client.info("aof_history_oldest_time"), (START + 1).to_string());
    send(server.client(), "CONFIG SET aof-history-seconds 150");
    wait_until("the removal by age", || client.info("aof_history_oldest_time") == (START + 101).to_string());
    let size: u64 = client.info("aof_history_size").parse().unwrap();
    send(server.client(), &format!("CONFIG SET aof-history-max-size {}", size - 1));
    wait_until("the removal by size", || generations(&server) == 1);
    assert_eq!(Viewer::new().get(&aof_of(&server), client.info("aof_history_oldest_time")), bulk("3"));
    send(server.client(), "CONFIG SET aof-history-seconds 0");
    assert_eq!(generations(&server), 0);
}

#[test]
fn history_is_beside_the_aof_directory_and_as_private() {
    let server = Server::with_config(HISTORY);
    fs::set_permissions(aof_of(&server), fs::Permissions::from_mode(0o700)).unwrap();
    send(server.client(), "SET key 1;FLUSHALL");
    rewrite(server.client());
    assert!(fs::read_dir(aof_of(&server)).unwrap().all(|entry| entry.unwrap().path().is_file()));
    assert_eq!(server.dir().join(HISTORY_DIR).metadata().unwrap().permissions().mode() & 0o777, 0o700);
    let elsewhere = TempDir::new();
    std::os::unix::fs::symlink(aof_of(&server), elsewhere.join("link")).unwrap();
    let viewer = Viewer::new();
    for input in [server.dir().join("appendonlydir/"), aof_of(&server).join("."), elsewhere.join("link")] {
        assert_eq!(viewer.get(&input, "last-flush"), bulk("1"), "{input:?}");
    }
}

#[test]
fn history_of_release_0_3_moves_out_of_the_aof_directory() {
    let dir = TempDir::new();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/formats/0.3.0/aof-history");
    assert!(Command::new("cp").arg("-r").arg(sample).arg(dir.join("appendonlydir")).status().unwrap().success());
    let server = Server::in_dir(dir, &format!("{HISTORY}aof-history-seconds {}\n", i32::MAX));
    rewrite(server.client());
    assert!(!aof_of(&server).join("appendonly.aof.history").exists());
    assert_eq!(generations(&server), 2);
    assert_eq!(server.client().info("aof_history_oldest_time"), (START + 1).to_string());
    let viewer = Viewer::new();
    for (time, value) in [(START + 5, "old"), (START + 15, "new")] {
        assert_eq!(viewer.get(&aof_of(&server), time), bulk(value));
    }
}

#[test]
fn rewrite_succeeds_if_the_history_cannot_be_kept() {
    let server = Server::with_config(HISTORY);
    server.dir().write(HISTORY_DIR, "not a directory");
    rewrite(server.client());
    assert_eq!(server.client().info("aof_last_bgrewrite_status"), "ok");
    assert!(server.log().contains("The history has a gap"));
}

#[test]
#[ignore = "slow"]
fn history_makes_no_write_fail_on_a_small_disk() {
    for fsync in ["always", "no"] {
        let dir = TempDir::new();
        let Some(disk) = SmallDisk::new(dir.join("disk")) else { return };
        let options = ["--appendonly", "yes", "--aof-history-seconds", "1000", "--appendfsync", fsync];
        let server = disk.start_with(&dir.join("log"), &options);
        let mut client = Client::connect(server.port);
        for _ in 0..15 {
            assert_eq!(client.call(&["SET", "key", &"x".repeat(100_000)]), status("OK"));
            rewrite(Client::connect(server.port));
            wait_until("room on the disk", || client.info("aof_history_size").parse::<u64>().unwrap() < 520_000);
        }
        assert_eq!(client.call(&["SET", "key", &"x".repeat(950_000)]), status("OK"));
        assert!(dir.read("log").contains("because the disk is full"), "{}", dir.read("log"));
    }
}

#[test]
fn truncate_to_timestamp_fails_for_a_time_that_is_not_covered() {
    let enable = "CONFIG SET aof-timestamp-enabled yes";
    let disable = "CONFIG SET aof-timestamp-enabled no";
    let Some(clock) = TestClock::new() else { return };
    for (before, after, rewrites) in
        [(disable, disable, false), (disable, enable, false), (enable, disable, false), (enable, enable, true)]
    {
        clock.set(START, []);
        let mut server = clock.start(TempDir::new(), "appendonly yes\n");
        send(server.client(), &format!("{before};SET key old"));
        clock.set(START + 10, [server.client()]);
        send(server.client(), &format!("{after};SET key new"));
        if rewrites {
            rewrite(server.client());
        }
        server.stop();
        let mut tool = Command::new(binary().with_file_name("redis-check-aof"));
        tool.args(["--truncate-to-timestamp", &(START + 5).to_string()]);
        let output = tool.arg(aof_of(&server).join("appendonly.aof.manifest")).output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stdout).contains("does not cover"),
            "{output:?}"
        );
        assert_eq!(Viewer::new().get(&aof_of(&server), "end"), bulk("new"));
    }
}

#[test]
fn truncate_to_timestamp_can_be_repeated_after_a_restart() {
    let Some(clock) = TestClock::new() else { return };
    let config = "save \"\"\nappendonly yes\naof-timestamp-enabled yes\n";
    let mut server = clock.start(TempDir::new(), config);
    for second in 1..=3 {
        clock.set(START + second, [server.client()]);
        send(server.client(), &format!("SET key {second}"));
    }
    for second in [2, 1] {
        server.stop();
        let mut tool = Command::new(binary().with_file_name("redis-check-aof"));
        tool.args(["--truncate-to-timestamp", &(START + second).to_string()]);
        let output = tool.arg(aof_of(&server).join("appendonly.aof.manifest")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        server = clock.start(server.into_dir(), config);
        assert_eq!(server.client().call(&["GET", "key"]).text(), second.to_string());
    }
}

#[test]
fn flush_is_logged_with_its_client_even_among_many_small_flushes() {
    let server = Server::with_config(HISTORY);
    send(server.client(), &["FLUSHALL"; 100].join(";"));
    send(server.client(), "CLIENT SETNAME deploy;SELECT 2;MSET a 1 b 2;FLUSHDB;DEBUG LOADAOF");
    let log = server.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(" keys at Unix time ")).collect();
    assert_eq!(lines.len(), 11, "{log}");
    for part in ["FLUSHDB of database 2 removed 2 keys", "addr=127.0.0.1:", "name=deploy user=default (90 earlier"] {
        assert!(lines[10].contains(part), "{log}");
    }
}
