//! The directories that `tests/data/formats/record.sh` has recorded from single servers.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{ask, cli, copy_of, run, samples};
use crate::harness::running::ProcessOutput;
use crate::harness::{self, Client, Reply, Server, TempDir, binary, bulk, status};
use crate::moving::migration_tool::assert_says;
use crate::persistence::aof_history::{HISTORY, START, TestClock, Viewer};

const AOF: &str = "save \"\"\nappendonly yes\n";
const SNAPSHOTS: &str = "save 3600 1\n";

fn start(sample: &Path, config: &str) -> Server {
    Server::in_dir(copy_of(sample), config)
}

/// Returns the value of `key` in a snapshot.
fn value_in_snapshot(snapshot: &Path, key: &str) -> String {
    let dir = TempDir::new();
    fs::copy(snapshot, dir.join("dump.rdb")).unwrap();
    ask(&mut Server::in_dir(dir, SNAPSHOTS).client(), &format!("GET {key}"))
}

#[test]
fn all_types_load_from_a_snapshot_and_from_each_kind_of_aof() {
    for sample in samples("all-types") {
        let replies = fs::read_to_string(sample.join("replies.txt")).unwrap();
        let lines: Vec<&str> = replies.lines().map(|line| &line[2..]).collect();
        for (dir, config) in [("logged", SNAPSHOTS), ("logged", AOF), ("rdb-base", AOF), ("text-base", AOF)] {
            // The sample has a stream whose producers are forgotten after some time.
            let Some(clock) = TestClock::new() else { return };
            let server = clock.start(copy_of(&sample.join(dir)), &format!("{config}search-timeout 60000\n"));
            let mut client = server.client();
            for [query, reply] in lines.as_chunks().0 {
                assert_eq!(ask(&mut client, query), *reply, "{query}, {sample:?}, {dir}, {config:?}");
            }
        }
    }
}

#[test]
fn snapshot_of_a_server_without_an_aof_loads_and_is_not_kept_as_a_foreign_file() {
    for sample in samples("snapshot-only") {
        for config in [SNAPSHOTS, AOF] {
            assert_eq!(ask(&mut start(&sample, config).client(), "GET key"), "value", "{sample:?}");
        }
        let server = start(&sample, SNAPSHOTS);
        let mut client = server.client();
        run(&mut client, "SET key new");
        run(&mut client, "SAVE");
        assert_eq!(client.info("kept_copies_size"), "0", "{sample:?}");
    }
}

#[test]
fn new_installation_starts_empty_or_from_a_restored_snapshot() {
    for sample in samples("new-installation") {
        assert_eq!(ask(&mut start(&sample, AOF).client(), "DBSIZE"), "0", "{sample:?}");
        let dir = copy_of(&sample);
        fs::copy(sample.with_file_name("snapshot-only").join("dump.rdb"), dir.join("dump.rdb")).unwrap();
        assert_eq!(ask(&mut Server::in_dir(dir, AOF).client(), "GET key"), "value", "{sample:?}");
    }
}

#[test]
fn aof_that_config_set_has_enabled_loads_after_a_crash() {
    for sample in samples("enabled-aof") {
        let server = start(&sample, "save \"\"\nappendonly no\n");
        assert_eq!(ask(&mut server.client(), "GET key"), "new", "{sample:?}");
    }
}

#[test]
fn snapshot_and_aof_that_each_have_their_own_writes_both_load() {
    for sample in samples("diverged-files") {
        for (config, expected) in [(AOF, "1 1 0"), (SNAPSHOTS, "1 0 1")] {
            let server = start(&sample, config);
            let exists =
                ["key", "in-aof", "in-snapshot"].map(|key| ask(&mut server.client(), &format!("EXISTS {key}")));
            assert_eq!(exists.join(" "), expected, "{sample:?}");
        }
    }
}

#[test]
fn kept_copies_are_listed_and_can_be_restored() {
    for sample in samples("kept-copies") {
        let server = start(&sample, AOF);
        let mut client = server.client();
        assert_eq!(ask(&mut client, "GET key"), "current", "{sample:?}");
        let info = client.call(&["INFO", "persistence"]).text();
        let path = |kind| info.lines().find_map(|line| line.strip_prefix(kind)?.split_once(':')).unwrap().1;
        let [snapshot, aof] = ["kept_snapshot", "kept_aof"].map(|kind| server.dir().join(path(kind)));
        assert_eq!(value_in_snapshot(&snapshot, "key"), "of-the-snapshot", "{sample:?}");
        assert_eq!(Viewer::new().get(&aof, "end"), bulk("of-the-aof"), "{sample:?}");
    }
}

#[test]
fn single_file_aof_that_was_seen_before_is_ignored() {
    for sample in samples("leftover-aof") {
        // The file is written last, so that only its recorded fingerprint shows that it has no newer writes.
        let dir = copy_of(&sample);
        fs::write(dir.join("appendonly.aof"), fs::read(sample.join("appendonly.aof")).unwrap()).unwrap();
        assert_eq!(ask(&mut Server::in_dir(dir, AOF).client(), "GET key"), "new", "{sample:?}");
    }
}

#[test]
fn presync_copy_restores_the_keys_from_before_a_full_sync() {
    let Some(clock) = TestClock::new() else { return };
    clock.set(START + 100, []);
    for sample in samples("presync") {
        for (dir, config) in [("aof", HISTORY), ("snapshot", SNAPSHOTS)] {
            let server = clock.start(copy_of(&sample.join(dir)), config);
            let mut client = server.client();
            assert_eq!(client.info("presync_copy_time"), (START + 20).to_string(), "{sample:?}, {dir}");
            assert_eq!(ask(&mut client, "MGET key lost"), "of-the-master ", "{sample:?}, {dir}");
            assert_says(&cli(server.port, &["--undo", "presync", "--yes"]), 0, "");
            assert_eq!(ask(&mut client, "MGET key lost"), "of-the-master value", "{sample:?}, {dir}");
        }
    }
}

#[test]
fn aof_history_shows_a_full_sync_and_an_absence() {
    let viewer = Viewer::new();
    for sample in samples("presync") {
        let dir = copy_of(&sample.join("aof"));
        let aof = dir.join("appendonlydir");
        assert_eq!(ask(&mut viewer.load(&aof, "sync-1"), "MGET key lost"), " value", "{sample:?}");
        assert_eq!(ask(&mut viewer.load(&aof, START + 5), "MGET key lost"), " value", "{sample:?}");
        assert_eq!(ask(&mut viewer.load(&aof, START + 25), "MGET key lost"), "of-the-master ", "{sample:?}");
        let absent = (START + 15).to_string();
        let exit = harness::run(&dir, &["--recover", "appendonlydir", "--until", &absent, "--output", "absent.rdb"]);
        assert_eq!(exit.code, Some(1), "{sample:?}: {}", exit.output);
    }
}

/// Undoes the writes of one second since `START`.
fn undo(server: &Server, second: u64, options: &str) -> ProcessOutput {
    let args = format!("--undo --from {} --until {} --yes {options}", START + second, START + second + 1);
    cli(server.port, &args.split_whitespace().collect::<Vec<_>>())
}

#[test]
fn undo_follows_the_marks_in_the_aof_history() {
    let cases = [
        // An earlier attempt has undone the second 10, but only for the keys with the prefix.
        (20, "", 0, "MGET long-prefix:a long-prefix:b c", "1 1 2"),
        // The AOF has the SPOP as a DEL with a mark.
        (30, "--command SREM", 0, "SORT pool ALPHA", "x y"),
        // A client has deleted the second key just before it would have expired.
        (40, "", 0, "MGET expired removed", "1 "),
        // The undo reports that it cannot repair a float sum.
        (60, "", 1, "HGET hash sum", "2"),
        // A later DEL has found nothing. The key stays deleted, and the undo reports that it has changed no key.
        (90, "", 1, "EXISTS session", "0"),
    ];
    let Some(clock) = TestClock::new() else { return };
    clock.set(START + 200, []);
    for sample in samples("undo-marks") {
        for (second, options, code, query, expected) in cases {
            let server = clock.start(copy_of(&sample), HISTORY);
            let output = undo(&server, second, options);
            let found = (output.code, ask(&mut server.client(), query));
            assert_eq!(found, (Some(code), expected.to_owned()), "{sample:?}, second {second}: {output:?}");
        }
    }
}

#[test]
fn recovered_snapshot_restores_only_the_flushed_database() {
    for sample in samples("recovered-snapshot") {
        let (server, dir) = (Server::start(), copy_of(&sample));
        assert_says(&cli(server.port, &["--restore-from", dir.join("dump.rdb").to_str().unwrap()]), 0, "");
        let mut client = server.client();
        let found = ["DBSIZE", "SELECT 1", "GET flushed"].map(|line| ask(&mut client, line));
        assert_eq!(found, ["0", "OK", "1"], "{sample:?}");
    }
}

fn start_with_config_file(dir: TempDir) -> Server {
    let mut command = Command::new(binary());
    command.arg(dir.join("redis.conf")).arg("--dir").arg(dir.path());
    Server::from_command(dir, &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

fn is_refused(client: &mut Client, line: &str) -> bool {
    matches!(client.call(&line.split(' ').collect::<Vec<_>>()), Reply::Error(_))
}

#[track_caller]
fn assert_users(server: &Server, password: &str) {
    let mut client = server.client();
    assert!(is_refused(&mut client, "GET key") && is_refused(&mut client, "AUTH disabled app-password"));
    assert_eq!(client.call(&["AUTH", password]), status("OK"));
    assert!(is_refused(&mut client, "FLUSHALL"));
    for line in ["AUTH app app-password", "SET app:key 1", "GET shared:key", "DEL other:key"] {
        run(&mut client, line);
    }
    for line in ["SET shared:key 1", "GET other:key", "DEL app:key"] {
        assert!(is_refused(&mut client, line), "{line}");
    }
}

#[test]
fn acl_file_and_rewritten_configuration_define_the_same_users() {
    for sample in samples("users") {
        assert_users(&start(&sample, "save \"\"\naclfile users.acl\n"), "password");
        let server = start_with_config_file(copy_of(&sample));
        assert_users(&server, "password");
        let mut client = server.client();
        run(&mut client, "AUTH password");
        assert_eq!(client.config("maxmemory"), "104857600", "{sample:?}");
    }
}

#[test]
fn edit_of_requirepass_replaces_the_marked_password() {
    for sample in samples("users") {
        let dir = copy_of(&sample);
        dir.write("redis.conf", &(dir.read("redis.conf") + "requirepass edited\n"));
        let server = start_with_config_file(dir);
        assert_users(&server, "edited");
        assert!(is_refused(&mut server.client(), "AUTH password"), "{sample:?}");
    }
}
