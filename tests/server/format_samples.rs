//! Servers send and store what earlier releases did, and load those releases' files. See tests/data/formats/README.md.

mod cluster;
mod failover;
mod groups;
mod single_server;
mod tap;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Client, Reply, Server, TempDir, bulk, program, wait_until};
use crate::persistence::aof_history::{HISTORY, Viewer};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/formats");

/// Returns the sample `name` of each release that has one.
fn samples(name: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(ROOT).unwrap().map(|release| release.unwrap().path().join(name));
    let paths: Vec<PathBuf> = paths.filter(|path| path.exists()).collect();
    assert!(!paths.is_empty(), "no release has the sample {name}");
    paths
}

/// Stores a sample if this run records a release that does not have it yet.
fn record(name: &str, bytes: &[u8]) {
    let path = std::env::var("REDSTART_RECORD_RELEASE").map(|release| Path::new(ROOT).join(release).join(name));
    if let Some(path) = path.ok().filter(|path| !path.exists()) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

/// Returns the names and contents of the snapshot and the AOF files in `dir`.
fn data_files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let names = fs::read_dir(dir.join("appendonlydir")).unwrap().map(|file| file.unwrap().file_name());
    let names = names
        .map(|name| format!("appendonlydir/{}", name.display()))
        .chain(["dump.rdb", "dump.rdb.origin"].map(str::to_owned));
    names
        .filter(|name| !name.ends_with(".lock") && (!name.ends_with(".origin") || dir.join(name).exists()))
        .map(|name| (name.clone(), fs::read(dir.join(name)).unwrap()))
        .collect()
}

fn record_data_files(sample: &str, dir: &TempDir) {
    data_files(dir.path()).iter().for_each(|(name, bytes)| record(&format!("{sample}/{name}"), bytes));
}

fn copy_data_files(sample: &Path, dir: &TempDir) {
    fs::create_dir(dir.join("appendonlydir")).unwrap();
    data_files(sample).iter().for_each(|(name, bytes)| fs::write(dir.join(name), bytes).unwrap());
}

fn start_with_data_files(sample: &Path, config: &str) -> Server {
    let dir = TempDir::new();
    copy_data_files(sample, &dir);
    Server::in_dir(dir, config)
}

/// Copies all files of a sample to `dir`.
fn copy_into(sample: &Path, dir: &TempDir) {
    assert!(Command::new("cp").arg("-rT").args([sample, dir.path()]).status().unwrap().success());
}

fn copy_of(sample: &Path) -> TempDir {
    let dir = TempDir::new();
    copy_into(sample, &dir);
    dir
}

/// Runs the current redis-cli against a server.
fn cli(port: u16, args: &[&str]) -> ProcessOutput {
    let mut command = Command::new(program("redis-cli"));
    RunningProcess::new(command.args(["-p", &port.to_string()]).args(args), b"").wait_for_exit()
}

/// Asserts that every release has produced these lines.
#[track_caller]
fn assert_matches_samples(name: &str, lines: &[String]) {
    let actual = lines.join("\n") + "\n";
    record(name, actual.as_bytes());
    for path in samples(name) {
        let recorded = fs::read_to_string(&path).unwrap();
        for (at, (actual, recorded)) in actual.lines().zip(recorded.lines()).enumerate() {
            assert_eq!(actual, recorded, "{}:{}", path.display(), at + 1);
        }
        assert_eq!(actual, recorded, "{}", path.display());
    }
}

/// Returns `bytes` as text. A little-endian time in milliseconds within an hour of now becomes `<time>`.
fn escape(mut bytes: &[u8]) -> String {
    let (now, mut text) = (UNIX_EPOCH.elapsed().unwrap().as_millis() as u64, String::new());
    let is_time =
        |bytes: &[u8]| bytes.first_chunk().is_some_and(|it| u64::from_le_bytes(*it).abs_diff(now) < 3_600_000);
    while let Some(&byte) = bytes.first() {
        let run = (0..bytes.len()).take_while(|at| bytes[*at] == byte && !is_time(&bytes[*at..])).count();
        let (shown, len) = match byte {
            _ if is_time(bytes) => ("<time>".to_owned(), 8),
            b' '..=b'~' if byte != b'<' => (char::from(byte).to_string(), 1),
            _ if run == 1 => (format!("<{byte:02x}>"), 1),
            _ => (format!("<{byte:02x}*{run}>"), run),
        };
        text += &shown;
        bytes = &bytes[len..];
    }
    text
}

/// Runs a command, which is quoted as in redis-cli and must succeed.
#[track_caller]
fn run(client: &mut Client, line: &str) -> Reply {
    client.send_raw(format!("{line}\r\n").as_bytes());
    let reply = client.reply();
    assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    reply
}

/// Runs a command, and returns the strings and numbers of its reply with spaces between them. A null is an empty string.
#[track_caller]
fn ask(client: &mut Client, line: &str) -> String {
    fn flatten(reply: &Reply) -> String {
        match reply {
            Reply::Array(items) => items.iter().map(flatten).collect::<Vec<_>>().join(" "),
            Reply::Int(number) => number.to_string(),
            Reply::Nil => String::new(),
            string => string.text(),
        }
    }
    flatten(&run(client, line))
}

#[test]
fn snapshot_of_a_replica_with_its_own_writes_is_unchanged() {
    let master = Server::with_config("repl-diskless-sync-delay 0\n");
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\nreplica-read-only no\n", master.port));
    let mut client = replica.client();
    wait_until("the sync", || client.info("master_link_status") == "up");
    run(&mut client, "SET own write");
    run(&mut client, "SAVE");
    assert_matches_samples("diverged-snapshot.txt", &cluster::aux_fields(replica.dir().path()));
}

#[test]
fn snapshot_that_is_recorded_as_newer_supersedes_the_aof() {
    let config = "save \"\"\nappendonly yes\n";
    let server = Server::with_config(config);
    for line in ["SET key old", "CONFIG SET appendonly no", "SET key new", "SAVE"] {
        run(&mut server.client(), line);
    }
    record_data_files("superseded-aof", server.dir());
    // A backup may consist of only the snapshot and the AOF directory.
    fs::remove_file(server.dir().join("dump.rdb.origin")).unwrap();
    record_data_files("superseded-aof-backup", server.dir());
    for sample in ["superseded-aof", "superseded-aof-backup"].into_iter().flat_map(samples) {
        assert_eq!(run(&mut start_with_data_files(&sample, config).client(), "GET key"), bulk("new"), "{sample:?}");
    }
}

#[test]
fn aof_says_since_when_its_server_is_a_master() {
    let recorded_time = |dir: &Path| {
        let aof = fs::read_to_string(dir.join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
        aof.lines().find_map(|line| line.strip_prefix("#MASTER:")).map(str::to_owned)
    };
    let server = Server::with_config(HISTORY);
    run(&mut server.client(), "SET key value");
    run(&mut server.client(), "SAVE");
    wait_until("the annotation is written", || recorded_time(server.dir().path()).is_some());
    record_data_files("aof-of-a-master", server.dir());
    for sample in samples("aof-of-a-master") {
        let since = start_with_data_files(&sample, HISTORY).client().info("aof_master_since");
        assert_eq!(Some(since), recorded_time(&sample), "{sample:?}");
    }
}

/// Redstart stores the state of the random decay in bytes that are padding for Redis.
#[test]
fn top_k_payload_is_unchanged() {
    let server = Server::start();
    let mut client = server.client();
    run(&mut client, "TOPK.RESERVE key 1 1 1 0.9");
    run(&mut client, "TOPK.ADD key a a a b c b b");
    let Reply::Bulk(payload) = run(&mut client, "DUMP key") else { panic!("the key is missing") };
    assert_matches_samples("top-k.txt", &[escape(&payload)]);
}

#[test]
fn aof_history_of_each_release_can_be_recovered() {
    let viewer = Viewer::new();
    for sample in samples("aof-history") {
        for (until, value) in [("1600000005", "old"), ("last-flush", "old"), ("1600000015", "new")] {
            assert_eq!(viewer.load(&sample, until).call(&["GET", "key"]), bulk(value), "{sample:?}");
        }
    }
}
