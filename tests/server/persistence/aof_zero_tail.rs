//! An AOF that ends in zeros, because its length reached the disk before a power failure and its last blocks did not.

use std::fs;

use super::aof_history::{Viewer, send};
use crate::harness::{Reply, Server, TempDir, bulk, encode_request};

const ON: &str = "save \"\"\nappendonly yes\nappendfsync always\n";
const STRICT: &str = "save \"\"\nappendonly yes\naof-load-truncated no\n";
const INCR_FILE: &str = "appendonlydir/appendonly.aof.1.incr.aof";

/// Returns a directory whose AOF counts to 1, and then to 3 in a transaction. `edit` changes the INCR file.
fn edited_aof(has_checksums: bool, edit: impl FnOnce(&mut Vec<u8>)) -> TempDir {
    let server = Server::with_config(ON);
    send(server.client(), "INCR n;MULTI;INCR n;INCR n;EXEC");
    let dir = server.into_dir();
    let mut bytes = fs::read(dir.join(INCR_FILE)).unwrap();
    edit(&mut bytes);
    fs::write(dir.join(INCR_FILE), bytes).unwrap();
    if !has_checksums {
        fs::remove_file(dir.join(&format!("{INCR_FILE}.sum"))).unwrap();
    }
    dir
}

/// Replaces the last `lost` bytes by zeros, and appends `added` zeros.
fn zero_tail(lost: usize, added: usize) -> impl FnOnce(&mut Vec<u8>) {
    move |bytes| {
        let len = bytes.len();
        bytes.truncate(len.saturating_sub(lost));
        bytes.resize(len + added, 0);
    }
}

#[track_caller]
fn assert_refused_and_unchanged(dir: TempDir, config: &str) {
    let before = fs::read(dir.join(INCR_FILE)).unwrap();
    let Err((dir, exit)) = Server::try_start(dir, config, &[]) else { panic!("the AOF was loaded") };
    assert_eq!(exit.code, Some(1));
    assert_eq!(fs::read(dir.join(INCR_FILE)).unwrap(), before);
}

#[test]
fn aof_that_ends_in_zeros_loads_its_complete_commands() {
    let exec = encode_request(&["EXEC"]).len();
    for (lost, added, count) in [(0, 1, 3), (0, 200_000, 3), (1, 0, 1), (exec, 0, 1), (exec + 5, 99, 1), (999, 0, 0)] {
        for has_checksums in [true, false] {
            let server = Server::in_dir(edited_aof(has_checksums, zero_tail(lost, added)), ON);
            assert_eq!(server.client().call(&["INCR", "n"]), Reply::Int(count + 1), "{lost} lost, {added} added");
            assert!(server.log().contains("The truncated AOF tail was saved"), "{}", server.log());
            let server = Server::in_dir(server.into_dir(), STRICT);
            assert_eq!(server.client().call(&["INCR", "n"]), Reply::Int(count + 2));
        }
    }
}

#[test]
fn single_aof_file_with_zeros_only_is_refused() {
    let dir = TempDir::new();
    fs::write(dir.join("appendonly.aof"), [0; 4096]).unwrap();
    let Err((_, exit)) = Server::try_start(dir, ON, &[]) else { panic!("the server has started without its data") };
    assert!(exit.code == Some(1) && exit.output.contains("Bad file format"), "{}", exit.output);
}

#[test]
fn aof_that_ends_in_zeros_is_refused_without_aof_load_truncated() {
    assert_refused_and_unchanged(edited_aof(true, zero_tail(0, 100)), STRICT);
}

#[test]
fn aof_with_data_after_zeros_is_refused() {
    for has_checksums in [true, false] {
        let edit =
            |bytes: &mut Vec<u8>| bytes.extend([vec![0; 9], encode_request(&["INCR", "n"]), vec![0; 9]].concat());
        assert_refused_and_unchanged(edited_aof(has_checksums, edit), ON);
    }
    let dir = edited_aof(true, zero_tail(0, 100));
    let manifest = "appendonlydir/appendonly.aof.manifest";
    dir.write(manifest, &(dir.read(manifest) + "file appendonly.aof.2.incr.aof seq 2 type i\n"));
    fs::write(dir.join("appendonlydir/appendonly.aof.2.incr.aof"), encode_request(&["INCR", "n"])).unwrap();
    assert_refused_and_unchanged(dir, ON);
}

#[test]
fn zeros_that_end_an_rdb_preamble_are_not_a_tail() {
    for added in [0, 100] {
        let dir = TempDir::new();
        // The last eight bytes stand for a disabled checksum.
        let preamble = b"REDIS0009\x00\x01n\x011\xff\0\0\0\0\0\0\0\0".to_vec();
        fs::write(dir.join("appendonly.aof"), [preamble, vec![0; added]].concat()).unwrap();
        let server = Server::in_dir(Server::in_dir(dir, ON).into_dir(), STRICT);
        assert_eq!(server.client().call(&["GET", "n"]), bulk("1"));
    }
}

#[test]
fn recover_reads_an_aof_that_ends_in_zeros() {
    let viewer = Viewer::new();
    for (lost, count) in [(0, "3"), (5, "1")] {
        let dir = edited_aof(true, zero_tail(lost, 100));
        assert_eq!(viewer.load(&dir.join("appendonlydir"), "end").call(&["GET", "n"]), bulk(count));
    }
}
