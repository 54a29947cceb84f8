//! The single-file AOF of Redis before 7.0: when it moves, and what happens if there is an AOF directory too.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::harness::{Server, TempDir, binary, bulk, encode_request, free_port, wait_until};

const CONFIG: &str = "appendonly yes\nsave \"\"\n";
const SINGLE: &str = "appendonly.aof";
const SEEN_LIST: &str = "appendonlydir/.appendonly.aof.seen";
const ADOPTED: &[&str] = &["1", "2"];

fn later() -> SystemTime {
    SystemTime::now() + Duration::from_secs(60)
}

fn write_single_file(dir: &TempDir, values: &[&str], modified: SystemTime) {
    let requests: Vec<u8> = values.iter().flat_map(|value| encode_request(&["SET", "key", value])).collect();
    fs::write(dir.join(SINGLE), requests).unwrap();
    File::open(dir.join(SINGLE)).unwrap().set_modified(modified).unwrap();
}

/// Returns the directory of a server that has adopted a single file, and has then set the key to "current".
fn after_adoption(is_rewritten: bool) -> TempDir {
    let dir = TempDir::new();
    write_single_file(&dir, ADOPTED, SystemTime::now() - Duration::from_secs(60));
    let mut server = Server::in_dir(dir, CONFIG);
    assert_eq!(server.client().call(&["GETSET", "key", "current"]), bulk("2"));
    assert!(!server.dir.join(SINGLE).exists());
    if is_rewritten {
        server.client().call(&["BGREWRITEAOF"]);
        wait_until("the rewrite", || !server.dir.join("appendonlydir/appendonly.aof").exists());
    }
    server.stop();
    server.into_dir()
}

#[track_caller]
fn assert_serves(dir: TempDir, value: &str) -> TempDir {
    let mut server = Server::in_dir(dir, CONFIG);
    assert_eq!(server.client().call(&["GET", "key"]), bulk(value));
    server.stop();
    server.into_dir()
}

#[track_caller]
fn assert_refused(dir: TempDir, text: &str) -> TempDir {
    let before = dir.read(SINGLE);
    let Err((dir, exit)) = Server::try_start(dir, CONFIG, &[]) else { panic!("the server has started") };
    assert!(exit.output.contains(text), "{}", exit.output);
    assert_eq!(dir.read(SINGLE), before);
    dir
}

#[test]
fn single_file_stays_in_place_after_a_refused_start() {
    let dir = TempDir::new();
    fs::write(dir.join(SINGLE), encode_request(&["WIPE"])).unwrap();
    let dir = assert_refused(dir, "Unknown command");
    write_single_file(&dir, &["corrected"], later());
    assert_serves(dir, "corrected");
}

#[test]
fn single_file_stays_in_place_after_an_interrupted_start() {
    let dir = TempDir::new();
    write_single_file(&dir, &vec!["old"; 200_000], SystemTime::now());
    let mut server = Server::start_loading(dir, &format!("{CONFIG}key-load-delay 500\n"));
    server.stop();
    assert!(server.dir.join(SINGLE).exists());
    assert!(!server.dir.join("appendonlydir/appendonly.aof.manifest").exists());
}

#[test]
fn single_file_with_newer_writes_stops_the_start_until_one_aof_is_moved() {
    for is_rewritten in [false, true] {
        for values in [&["1", "2", "3"][..], &["3"]] {
            let dir = after_adoption(is_rewritten);
            write_single_file(&dir, values, later());
            let dir = assert_refused(dir, "appendonly.aof, as Redis writes it");
            let dir = assert_refused(dir, "appendonlydir/appendonly.aof.manifest");
            fs::rename(dir.join("appendonlydir"), dir.join("first-attempt")).unwrap();
            assert_serves(dir, "3");
        }
    }
}

#[test]
fn single_file_that_continues_the_adopted_one_is_refused_without_its_time_or_the_list() {
    let dir = after_adoption(false);
    write_single_file(&dir, &["1", "2", "3"], SystemTime::UNIX_EPOCH);
    let dir = assert_refused(dir, "two AOFs");
    fs::remove_file(dir.join(SEEN_LIST)).unwrap();
    write_single_file(&dir, &["1", "2", "3"], later());
    // Without a creation time, this directory cannot be distinguished from a copy.
    if fs::metadata(dir.path()).unwrap().created().is_ok() {
        assert_refused(dir, "two AOFs");
    }
}

#[test]
fn single_file_that_an_earlier_release_ignored_does_not_stop_a_copy_of_the_directory() {
    let (dir, copy) = (after_adoption(false), TempDir::new());
    fs::remove_file(dir.join(SEEN_LIST)).unwrap();
    assert!(Command::new("cp").arg("-r").arg(dir.join("appendonlydir")).arg(copy.path()).status().unwrap().success());
    write_single_file(&copy, &["1", "2", "3"], later());
    let copy = assert_serves(copy, "current");
    assert_serves(copy, "current");
}

/// A release with other fingerprints would take a known leftover for a new file, and refuse to start.
#[test]
fn single_file_list_keeps_its_stored_format() {
    assert_eq!(after_adoption(false).read(SEEN_LIST), "58 2372f18648aabdad\n");
}

#[test]
fn single_file_that_release_0_6_0_has_listed_with_the_checksum_zero_stays_a_leftover() {
    let (source, dir) = (Server::with_config(""), after_adoption(true));
    source.client().call(&["SAVE"]);
    let size = fs::copy(source.dir.join("dump.rdb"), dir.join(SINGLE)).unwrap();
    File::open(dir.join(SINGLE)).unwrap().set_modified(later()).unwrap();
    dir.write(SEEN_LIST, &format!("{size} 0000000000000000\n"));
    assert_serves(dir, "current");
}

#[test]
fn single_file_is_named_in_the_advice_for_its_repair() {
    let dir = TempDir::new();
    dir.write(SINGLE, "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\nnot a command\r\n");
    let advice = format!("--fix {}", dir.join(SINGLE).display());
    assert_refused(dir, &advice);
}

#[test]
fn aof_that_a_truncation_would_empty_gets_other_advice() {
    let commands = "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n".repeat(20);
    for (text, advice) in [
        (commands.replace('\r', ""), "The CRLF line ends of the file were converted"),
        (format!("\u{feff}{commands}"), "byte order mark"),
        (format!("?{commands}"), "would keep only 0 of 401 bytes"),
    ] {
        let dir = TempDir::new();
        dir.write(SINGLE, &text);
        assert_refused(dir, advice);
    }
}

#[test]
fn leftover_single_file_is_ignored_even_if_a_copy_has_changed_its_time() {
    for is_rewritten in [false, true] {
        let mut dir = after_adoption(is_rewritten);
        for (values, time) in [(ADOPTED, later()), (&[], later()), (&["0"], SystemTime::UNIX_EPOCH), (&["0"], later())]
        {
            write_single_file(&dir, values, time);
            dir = assert_serves(dir, "current");
        }
        // The directory of Redis or of an earlier release has no list.
        fs::remove_file(dir.join(SEEN_LIST)).unwrap();
        assert_serves(dir, "current");
    }
}

#[test]
fn check_config_foresees_the_refusal_of_two_aofs_and_records_nothing() {
    for (time, is_usable) in [(later(), false), (SystemTime::UNIX_EPOCH, true)] {
        let dir = after_adoption(true);
        write_single_file(&dir, &["3"], time);
        let (seen, file) = (dir.read(SEEN_LIST), dir.write("checked.conf", &format!("{CONFIG}port {}\n", free_port())));
        let output = Command::new(binary()).args(["--check-config", &file]).current_dir(dir.path()).output().unwrap();
        let is_refused = String::from_utf8_lossy(&output.stdout).contains("two AOFs");
        assert_eq!((output.status.success(), is_refused), (is_usable, !is_usable), "{output:?}");
        assert_eq!(dir.read(SEEN_LIST), seen);
    }
}

#[test]
fn older_single_file_that_appears_while_the_server_runs_does_not_stop_a_copy() {
    let mut server = Server::in_dir(after_adoption(true), CONFIG);
    write_single_file(&server.dir, &["0"], SystemTime::UNIX_EPOCH);
    server.stop();
    write_single_file(&server.dir, &["0"], later());
    assert_serves(server.into_dir(), "current");
}

#[test]
fn single_files_of_equal_size_with_only_an_rdb_preamble_are_distinguished() {
    let (source, dir) = (Server::with_config(""), TempDir::new());
    let write_snapshot = |dir: &TempDir, value| {
        source.client().call(&["SET", "key", value]);
        source.client().call(&["SAVE"]);
        fs::copy(source.dir.join("dump.rdb"), dir.join(SINGLE)).unwrap();
        File::open(dir.join(SINGLE)).unwrap().set_modified(later()).unwrap();
    };
    write_snapshot(&dir, "open");
    let dir = assert_serves(dir, "open");
    write_snapshot(&dir, "paid");
    File::open(dir.join("appendonlydir").join(SINGLE)).unwrap().set_modified(SystemTime::now()).unwrap();
    let Err((_, exit)) = Server::try_start(dir, CONFIG, &[]) else { panic!("the server has started") };
    assert!(exit.output.contains("two AOFs"), "{}", exit.output);
}

#[test]
fn torn_incr_file_before_the_last_one_is_reported_with_a_remedy_that_works() {
    let dir = TempDir::new();
    fs::create_dir(dir.join("appendonlydir")).unwrap();
    let incr = |number| dir.join(&format!("appendonlydir/appendonly.aof.{number}.incr.aof"));
    let line = |number| format!("file appendonly.aof.{number}.incr.aof seq {number} type i\n");
    let (manifest, later_file) = ("appendonlydir/appendonly.aof.manifest", incr(2));
    fs::write(incr(1), [encode_request(&["SET", "key", "kept"]), b"*3\r\n$3".to_vec()].concat()).unwrap();
    fs::write(&later_file, encode_request(&["SET", "key", "dropped"])).unwrap();
    dir.write(manifest, &(line(1) + &line(2)));
    let dir = assert_refused(dir, "delete their lines in the manifest");
    fs::remove_file(later_file).unwrap();
    dir.write(manifest, &line(1));
    assert_serves(dir, "kept");
}
