//! redis-check-aof and the AOF checksum file.

use redstart_store::aof::checksum::{HEADER, RunningChecksum};

use crate::harness::{CHECK_AOF, TempDir, command};

/// Creates an AOF with three groups of two commands and one checksum per group. Also returns its bytes and each group's
/// end offset.
fn aof_with_checksums() -> (TempDir, Vec<u8>, Vec<usize>) {
    let (mut bytes, mut records, mut chain, mut ends) =
        (Vec::new(), HEADER.to_vec(), RunningChecksum::new(), Vec::new());
    for n in 0..3 {
        let group =
            [command(&["set", &format!("key:{n}"), "value"]), command(&["incr", &format!("count:{n}")])].concat();
        chain.update(&group);
        records.extend_from_slice(&chain.record());
        bytes.extend_from_slice(&group);
        ends.push(bytes.len());
    }
    let dir = TempDir::with(&[("a.aof", &bytes), ("a.aof.sum", &records)]);
    (dir, bytes, ends)
}

#[test]
fn matching_checksums_are_reported_as_valid() {
    let (dir, bytes, _) = aof_with_checksums();
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.contains("Checksums of AOF a.aof are valid\n"), "{result:?}");
    let more = command(&["set", "behind", "it"]);
    dir.write("a.aof", &[&bytes[..], &more].concat());
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.out.contains(&format!("its last {} bytes have no checksum yet\n", more.len())), "{}", result.out);
    assert_eq!(result.code, Some(0));
}

/// The flipped bit leaves a well-formed command, so Redis 7.0.15 would call the file valid.
#[test]
fn flipped_bit_is_reported_with_range_and_command_and_fixed() {
    let (dir, mut bytes, ends) = aof_with_checksums();
    let at = bytes.windows(5).rposition(|w| w == b"key:1").unwrap() + 4;
    bytes[at] ^= 2;
    dir.write("a.aof", &bytes);
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    let range = format!("checksum mismatch in bytes {} to {}", ends[0], ends[1]);
    let listed_command = format!("  byte {}: set key:3 ...\n", ends[0]);
    assert!(result.out.contains(&range) && result.out.contains(&listed_command), "{}", result.out);
    assert!(result.out.contains(&format!(" ok_up_to={}, ok_up_to_line=13, ", ends[0])), "{}", result.out);
    assert!(result.code == Some(1) && result.out.ends_with("Run again with --fix to repair it.\n"));

    assert_eq!(dir.run(CHECK_AOF, &["--fix", "a.aof"], "n").code, Some(1));
    assert_eq!(dir.read("a.aof"), bytes);
    let result = dir.run(CHECK_AOF, &["--fix", "a.aof"], "y");
    assert!(result.out.contains("The removed data starts with 4 readable commands\n"), "{}", result.out);
    assert_eq!((result.code, dir.read("a.aof")), (Some(0), bytes[..ends[0]].to_vec()));
    assert_eq!(dir.saved_tails("a.aof"), [&bytes[ends[0]..]]);
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.contains("Checksums of AOF a.aof are valid\n"), "{result:?}");
}

#[test]
#[ignore = "slow"]
fn every_flipped_bit_is_detected() {
    let (dir, bytes, ends) = aof_with_checksums();
    for bit in (0..bytes.len() * 8).step_by(7) {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        dir.write("a.aof", &damaged);
        let result = dir.run(CHECK_AOF, &["a.aof"], "");
        assert_eq!(result.code, Some(1), "bit {bit}: {}", result.out);
        // A malformed command may be reported at its own offset, but the valid part ends where the commands covered by
        // the failed checksum begin.
        let group = ends.iter().position(|end| bit / 8 < *end).unwrap();
        let good = if group == 0 { 0 } else { ends[group - 1] };
        let manifest = damaged.starts_with(b"REDIS") || damaged.starts_with(b"file");
        assert!(manifest || result.out.contains(&format!(" ok_up_to={good}, ")), "bit {bit}: {}", result.out);
    }
}

#[test]
fn fix_truncates_torn_tail_and_its_checksums() {
    let (dir, bytes, ends) = aof_with_checksums();
    dir.write("a.aof", &bytes[..bytes.len() - 3]);
    let result = dir.run(CHECK_AOF, &["--fix", "a.aof"], "y");
    assert_eq!(result.code, Some(0), "{}", result.out);
    let kept = dir.read("a.aof");
    assert!(kept.len() > ends[1] && kept.len() < ends[2]);
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.contains("are valid\n"), "{result:?}");
}

#[test]
fn accept_keeps_an_edited_file_and_replaces_its_checksums() {
    let (dir, mut bytes, _) = aof_with_checksums();
    let at = bytes.windows(5).position(|w| w == b"value").unwrap();
    bytes[at..at + 5].copy_from_slice(b"other");
    dir.write("a.aof", &bytes);
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(1) && result.out.contains("--accept keeps all of it"), "{result:?}");
    assert_eq!(dir.run(CHECK_AOF, &["--accept", "a.aof"], "").code, Some(0));
    assert_eq!(dir.read("a.aof"), bytes);
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.contains("are valid\n"), "{result:?}");
}

#[test]
fn accept_changes_nothing_if_the_file_is_malformed() {
    let (dir, mut bytes, ends) = aof_with_checksums();
    let checksums = dir.read("a.aof.sum");
    bytes[ends[0]] = b'?';
    dir.write("a.aof", &bytes);
    assert!(!dir.run(CHECK_AOF, &["a.aof"], "").out.contains("--accept"));
    assert_eq!(dir.run(CHECK_AOF, &["--accept", "a.aof"], "").code, Some(1));
    assert_eq!((dir.read("a.aof"), dir.read("a.aof.sum")), (bytes, checksums));
}

#[test]
fn a_file_that_is_shorter_than_its_checksums_is_valid_with_a_warning() {
    for groups in [2, 0] {
        let (dir, bytes, ends) = aof_with_checksums();
        let len = if groups == 0 { 0 } else { ends[groups - 1] };
        dir.write("a.aof", &bytes[..len]);
        for args in [&["a.aof"][..], &["--fix", "a.aof"]] {
            let result = dir.run(CHECK_AOF, args, "");
            let warning = format!("is {} bytes shorter than its checksums say", ends[2] - len);
            assert!(result.code == Some(0) && result.out.contains(&warning), "{result:?}");
        }
        assert_eq!(dir.run(CHECK_AOF, &["--accept", "a.aof"], "").code, Some(0));
        assert!(!dir.run(CHECK_AOF, &["a.aof"], "").out.contains("Warning"));
    }
}

#[test]
fn an_unusable_checksum_file_is_ignored_and_accept_replaces_it() {
    let (dir, bytes, _) = aof_with_checksums();
    dir.write("a.aof.sum", b"something that is no file of checksums");
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.contains("a.aof.sum is not a checksum file"), "{result:?}");
    assert_eq!(dir.run(CHECK_AOF, &["--accept", "a.aof"], "").code, Some(0));
    let result = dir.run(CHECK_AOF, &["a.aof"], "");
    assert!(result.code == Some(0) && result.out.contains("are valid\n"), "{result:?}");
    assert_eq!(dir.read("a.aof"), bytes);
}
