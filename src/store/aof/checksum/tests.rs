//! Tests for checksum records and corruption detection.

use super::*;

/// Returns an AOF and its checksum file. Each element of `groups` is the number of bytes that one checksum record
/// covers.
fn aof_with_checksums(groups: &[usize]) -> (Vec<u8>, Vec<u8>) {
    let (mut aof, mut checksums, mut running) = (Vec::new(), HEADER.to_vec(), RunningChecksum::new());
    for (i, len) in groups.iter().enumerate() {
        let group: Vec<u8> = (0..*len).map(|k| (k * 31 + i * 7) as u8).collect();
        running.update(&group);
        assert_eq!(running.unrecorded(), *len as u64);
        checksums.extend(running.record());
        assert_eq!(running.unrecorded(), 0);
        aof.extend(group);
    }
    assert_eq!(running.offset(), aof.len() as u64);
    (aof, checksums)
}

/// Verifies `aof` against `checksums`, feeding the verifier `piece` bytes at a time.
fn verify(aof: &[u8], checksums: &[u8], piece: usize) -> Result<Coverage, Damage> {
    let mut verifier = Verifier::new(Checksums::parse(checksums).unwrap());
    for bytes in aof.chunks(piece) {
        verifier.feed(bytes)?;
    }
    assert_eq!(verifier.offset(), aof.len() as u64);
    Ok(verifier.coverage())
}

#[test]
fn valid_data_verifies_for_any_chunk_size() {
    let (aof, checksums) = aof_with_checksums(&[1, 70, 3, 200, 16]);
    for piece in 1..aof.len() + 2 {
        assert_eq!(verify(&aof, &checksums, piece), Ok(Coverage::Complete));
    }
    assert_eq!(verify(b"", &HEADER, 1), Ok(Coverage::Complete));
    assert_eq!(verify(b"any", &HEADER, 1), Ok(Coverage::UpTo(0)));
}

#[test]
fn corruption_is_distinguished_from_external_modification() {
    let (aof, checksums) = aof_with_checksums(&[50, 70, 300, 200]);
    let parsed = Checksums::parse(&checksums).unwrap();
    let is_corruption = |bytes: &[u8]| {
        let damage = verify(bytes, &checksums, 64).unwrap_err();
        parsed.is_corruption(damage, &bytes[damage.from as usize..]).unwrap()
    };
    // A flipped bit or four changed bytes at any position count as corruption, as do zeros followed by intact data.
    for at in 0..aof.len() - 4 {
        let mut flipped = aof.clone();
        flipped[at] ^= 4;
        assert!(is_corruption(&flipped), "{at}");
        flipped[at..at + 4].copy_from_slice(b"\xfe\xfd\xfc\xfb");
        assert!(is_corruption(&flipped), "{at}");
    }
    let mut zeros = aof.clone();
    zeros[50..120].fill(0);
    assert!(is_corruption(&zeros));
    // If the AOF was truncated and appended to, was replaced, or lost a byte, no later range matches its checksum
    // record.
    let foreign: Vec<u8> = (0..700).map(|k| (k * 13 % 251) as u8).collect();
    for cut in [0, 10, 50, 130, 500] {
        assert!(!is_corruption(&[&aof[..cut], &foreign].concat()), "{cut}");
    }
    assert!(!is_corruption(&[&aof[..60], &aof[61..], &foreign].concat()));
}

/// No later record confirms that the damage is confined to the last group.
#[test]
fn damage_in_the_last_group_is_corruption_unless_the_commands_have_moved() {
    let command = |value: &str| format!("*2\r\n$4\r\nINCR\r\n${}\r\n{value}\r\n", value.len());
    let (intact, damaged, longer) = (command("counter:1"), command("#########"), command("counter:123"));
    let mut writer = ChecksumWriter::new(io::sink(), 1);
    (0..3).for_each(|_| writer.write_all(intact.as_bytes()).unwrap());
    let checksums = writer.finish().1;
    let (zeros, garbage) = ("\0".repeat(intact.len()), "x".repeat(intact.len()));
    for (name, groups, expected) in [
        ("clean shutdown", vec![&intact, &intact, &damaged], true),
        ("damaged line end", vec![&intact, &intact, &garbage], true),
        ("writes without a record", vec![&intact, &intact, &damaged, &longer], true),
        ("lost end", vec![&intact, &damaged], true),
        ("zeros at the end", vec![&intact, &damaged, &zeros], true),
        ("every group", vec![&damaged, &damaged, &damaged], true),
        ("only zeros at the end", vec![&intact, &intact, &zeros], false),
        ("truncated and appended to", vec![&intact, &intact, &longer, &intact], false),
        ("replaced by a longer file", vec![&damaged, &damaged, &damaged, &damaged], false),
    ] {
        let bytes: Vec<u8> = groups.iter().flat_map(|group| group.bytes()).collect();
        let damage = verify(&bytes, &checksums, 64).unwrap_err();
        let found = Checksums::parse(&checksums).unwrap().is_corruption(damage, &bytes[damage.from as usize..]);
        assert_eq!(found.unwrap(), expected, "{name}");
    }
}

/// The range reported as corrupt is exactly the range of the checksum record that covers the flipped bit.
#[test]
fn flipped_aof_bit_is_reported_with_its_group() {
    let groups = [40, 7, 1, 90, 33];
    let (aof, checksums) = aof_with_checksums(&groups);
    let mut ends = vec![0];
    ends.extend(groups.iter().scan(0, |end, len| {
        *end += *len;
        Some(*end)
    }));
    for bit in 0..aof.len() * 8 {
        let mut flipped = aof.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let group = ends.iter().rposition(|end| *end <= bit / 8).unwrap();
        let expected = Damage { from: ends[group] as u64, to: ends[group + 1] as u64 };
        for piece in [1, 13, 1000] {
            assert_eq!(verify(&flipped, &checksums, piece), Err(expected), "bit {bit}");
        }
    }
}

/// A corrupt checksum record is detected. It neither causes a false mismatch nor hides AOF corruption that the next
/// record covers.
#[test]
fn flipped_record_bit_is_detected_as_corrupt_record() {
    let (aof, checksums) = aof_with_checksums(&[40, 7, 21]);
    for bit in RECORD_BYTES * 8..checksums.len() * 8 {
        let mut flipped = checksums.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let parsed = Checksums::parse(&flipped).unwrap();
        assert_eq!((parsed.len(), parsed.damaged()), (3, 1), "bit {bit}");
        let is_last = bit / 8 >= 3 * RECORD_BYTES;
        let coverage = if is_last { Coverage::UpTo(47) } else { Coverage::Complete };
        assert_eq!(verify(&aof, &flipped, 9), Ok(coverage), "bit {bit}");
        for at in 0..47 {
            let mut both = aof.clone();
            both[at] ^= 1;
            assert!(verify(&both, &flipped, 9).is_err(), "bit {bit}, byte {at}");
        }
    }
}

#[test]
fn flipped_header_bit_is_rejected() {
    let (_, checksums) = aof_with_checksums(&[4]);
    for bit in 0..RECORD_BYTES * 8 {
        let mut flipped = checksums.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(Checksums::parse(&flipped).is_err(), "bit {bit}");
    }
    let mut newer = HEADER;
    newer[8] = 2;
    assert_eq!(Checksums::parse(&newer), Err(ChecksumFileError::UnknownVersion(2)));
    assert_eq!(Checksums::parse(b"*1\r\n$4\r\nPING\r\n"), Err(ChecksumFileError::NoHeader));
}

/// Valid data is never reported as corrupt, wherever a crash truncates the AOF and its checksum file.
#[test]
fn truncating_either_file_causes_no_false_mismatch() {
    let (aof, checksums) = aof_with_checksums(&[40, 7, 21]);
    for checksums_len in 0..=checksums.len() {
        let records = (checksums_len / RECORD_BYTES).saturating_sub(1);
        let written = [0, 40, 47, 68][records];
        let parsed = Checksums::parse(&checksums[..checksums_len]).unwrap();
        assert_eq!((parsed.len(), parsed.end(), parsed.is_empty()), (records, written, records == 0));
        for aof_len in 0..=aof.len() as u64 {
            let coverage = verify(&aof[..aof_len as usize], &checksums[..checksums_len], 6).unwrap();
            let verified = [0, 40, 47, 68].into_iter().rfind(|end| *end <= aof_len.min(written)).unwrap();
            let expected = match () {
                _ if aof_len < written => Coverage::Truncated { verified, written },
                _ if aof_len > verified => Coverage::UpTo(verified),
                _ => Coverage::Complete,
            };
            assert_eq!(coverage, expected, "checksum file of {checksums_len} bytes, AOF of {aof_len} bytes");
        }
    }
}

#[test]
fn zero_filled_bytes_are_not_valid_records() {
    assert_eq!(Checksums::parse(&[0; 64]).unwrap().len(), 0);
    let (aof, mut checksums) = aof_with_checksums(&[5, 5]);
    checksums[2 * RECORD_BYTES..].fill(0);
    assert_eq!(Checksums::parse(&checksums).unwrap().damaged(), 1);
    assert_eq!(verify(&aof, &checksums, 3), Ok(Coverage::UpTo(5)));
}

#[test]
fn records_out_of_order_are_refused() {
    let (_, checksums) = aof_with_checksums(&[5, 5, 5]);
    let record = |i: usize| &checksums[(i + 1) * RECORD_BYTES..(i + 2) * RECORD_BYTES];
    for order in [[1, 0], [0, 0]] {
        let file = [&HEADER[..], record(order[0]), record(order[1])].concat();
        let error = Checksums::parse(&file).unwrap_err();
        assert_eq!(error, ChecksumFileError::OutOfOrder { record: 1 });
        assert_eq!(error.to_string(), "the checksum record at byte 32 is out of order");
    }
}

#[test]
fn bytes_up_to_keeps_records_within_truncated_aof() {
    let (_, mut checksums) = aof_with_checksums(&[40, 7, 21]);
    let kept = |checksums: &[u8], at| Checksums::parse(checksums).unwrap().bytes_up_to(at);
    for (at, records) in [(0, 0), (39, 0), (40, 1), (46, 1), (47, 2), (67, 2), (68, 3), (u64::MAX, 3)] {
        assert_eq!(kept(&checksums, at), (records + 1) * 16, "{at}");
    }
    assert_eq!(kept(&checksums[..60], 68), 48);
    checksums[3 * RECORD_BYTES + 5] ^= 4;
    assert_eq!(kept(&checksums, 68), 48);
    assert_eq!((kept(&[], 68), kept(&checksums[..7], 68), kept(&[0; 90], 68)), (0, 0, 0));
}

/// Simulates a restarted server that verifies the AOF and then appends to the AOF and its checksum file.
#[test]
fn running_checksum_continues_after_verification() {
    let (aof, checksums) = aof_with_checksums(&[40, 7, 21]);
    let mut verifier = Verifier::new(Checksums::parse(&checksums[..48]).unwrap());
    verifier.feed(&aof).unwrap();
    assert_eq!(
        (verifier.verified_offset(), verifier.coverage(), verifier.has_pending_record()),
        (47, Coverage::UpTo(47), false)
    );
    let mut running = verifier.running_checksum();
    assert_eq!(running.unrecorded(), 21);
    assert_eq!(running.record()[..], checksums[48..]);
}

#[test]
fn from_reader_checksums_existing_file() {
    let (aof, _) = aof_with_checksums(&[100_000, 70_000]);
    for len in [0, 1, 64 * 1024, 65_537, aof.len()] {
        let mut running = RunningChecksum::new();
        running.update(&aof[..len]);
        assert_eq!(RunningChecksum::from_reader(&aof[..], len as u64).unwrap(), running);
    }
    let error = RunningChecksum::from_reader(&aof[..], aof.len() as u64 + 1).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
}

/// With short writes, the checksum records cover only the bytes that the underlying writer accepted.
#[test]
fn checksum_writer_handles_short_writes() {
    struct ShortWriter(Vec<u8>);
    impl Write for ShortWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(300);
            self.0.extend(&bytes[..taken]);
            Ok(taken)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let (aof, _) = aof_with_checksums(&[10_000]);
    for (every, records) in [(1, 34), (1000, 9), (1 << 20, 1)] {
        let mut sink = ChecksumWriter::new(ShortWriter(Vec::new()), every);
        sink.write_all(&aof).unwrap();
        let (inner, file) = sink.finish();
        assert_eq!(inner.0, aof);
        assert_eq!(Checksums::parse(&file).unwrap().len(), records);
        assert_eq!(verify(&aof, &file, 7), Ok(Coverage::Complete));
    }
    assert_eq!(ChecksumWriter::new(Vec::new(), 1).finish(), (Vec::new(), HEADER.to_vec()));
}

#[test]
fn recomputed_checksum_continues_after_last_record() {
    let (aof, checksums) = aof_with_checksums(&[40, 7, 21]);
    let parsed = Checksums::parse(&checksums).unwrap();
    for (offset, end) in [(0, 0), (39, 0), (40, 40), (46, 40), (47, 47), (68, 68), (100, 68)] {
        assert_eq!(parsed.end_up_to(offset), end);
        let running = RunningChecksum::from_reader(&aof[..], offset.min(68)).unwrap().recorded_to(end);
        assert_eq!(running.unrecorded(), offset.min(68) - end);
    }
}
