//! Tests for command offsets, truncation at every byte, and invalid or corrupt input.

use std::assert_matches;

use super::super::checksum::{self, Checksums, Coverage, RunningChecksum};
use super::*;

/// A reader that returns at most `piece` bytes per call.
struct ShortReader<'a> {
    bytes: &'a [u8],
    piece: usize,
}

impl Read for ShortReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.piece.min(buf.len());
        self.bytes.read(&mut buf[..n])
    }
}

/// The result of reading a file: commands as (start, end, arguments), annotations, and the final state.
#[derive(Default)]
struct Parsed {
    commands: Vec<(u64, u64, Vec<Vec<u8>>)>,
    annotations: Vec<(u64, Vec<u8>)>,
    error: Option<ReadError>,
    coverage: Option<Coverage>,
}

fn read(mut reader: Reader<impl Read>) -> Parsed {
    let mut parsed = Parsed::default();
    loop {
        match reader.next() {
            Ok(Chunk::Commands(commands)) => {
                assert!(!commands.is_empty() && commands.len() <= 32);
                for i in 0..commands.len() {
                    let words = commands.spans(i).iter().map(|span| span.of(commands.buf()).to_vec()).collect();
                    parsed.commands.push((commands.start(i), commands.end(i), words));
                }
            }
            Ok(Chunk::Annotation(annotation)) => parsed.annotations.push((annotation.offset, annotation.line.to_vec())),
            Ok(Chunk::End) => break,
            Err(error) => {
                let again = reader.next().err().map(|again| again.to_string());
                assert_eq!(again, Some(error.to_string()), "the error must be repeated");
                parsed.error = Some(error);
                break;
            }
        }
    }
    parsed.coverage = reader.verifier().map(|v| v.coverage());
    parsed
}

fn read_bytes(bytes: &[u8]) -> Parsed {
    read(Reader::new(bytes, 0))
}

fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend(format!("${}\r\n", word.len()).into_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// Concatenates commands and annotations. Returns the bytes and the start offset of each part, followed by the total
/// length.
fn file(parts: &[Vec<u8>]) -> (Vec<u8>, Vec<u64>) {
    let (mut bytes, mut starts) = (Vec::new(), Vec::new());
    for part in parts {
        starts.push(bytes.len() as u64);
        bytes.extend(part);
    }
    starts.push(bytes.len() as u64);
    (bytes, starts)
}

fn sample() -> Vec<Vec<u8>> {
    vec![
        command(&[b"SELECT", b"0"]),
        b"#TS:1700000000\r\n".to_vec(),
        command(&[b"SET", b"key", b"\r\n*3\r\n"]),
        command(&[b"SET", b"", &[b'x'; 300]]),
        command(&[b"MULTI"]),
        b"# anything\n".to_vec(),
        command(&[b"RPUSH", b"list", b"1", b"2", b"3", b"4", b"5", b"6", b"7", b"8", b"9"]),
        command(&[b"EXEC"]),
    ]
}

#[test]
fn reader_reports_offsets_of_commands_and_annotations() {
    let parts = sample();
    let (bytes, starts) = file(&parts);
    for piece in [1, 7, bytes.len()] {
        let mut reader = Reader::new(ShortReader { bytes: &bytes, piece }, 1000);
        let mut at = 0;
        while at < parts.len() {
            let is_annotation = parts[at][0] == b'#';
            match reader.next().unwrap() {
                Chunk::Commands(commands) => {
                    for i in 0..commands.len() {
                        assert_eq!(commands.start(i), 1000 + starts[at]);
                        assert_eq!(commands.end(i), 1000 + starts[at + 1]);
                        let words: Vec<&[u8]> = (0..).map_while(|k| commands.arg(i, k)).collect();
                        assert_eq!(command(&words), parts[at]);
                        at += 1;
                    }
                }
                Chunk::Annotation(annotation) => {
                    assert!(is_annotation);
                    assert_eq!(annotation.offset, 1000 + starts[at]);
                    assert_eq!(annotation.timestamp(), (at == 1).then_some(1_700_000_000));
                    at += 1;
                }
                Chunk::End => panic!("ended at {at}"),
            }
            assert_eq!(reader.offset(), 1000 + starts[at]);
        }
        assert!(matches!(reader.next(), Ok(Chunk::End)));
        assert_eq!(reader.lines(), [5, 7, 7, 3, 23, 3].iter().sum::<u64>());
    }
}

/// Wherever the file is cut, the reader returns all complete commands and annotations before the cut, and reports a
/// truncation after the last of them.
#[test]
fn reader_detects_truncation_at_every_byte() {
    let parts = sample();
    let (bytes, starts) = file(&parts);
    for cut in 0..=bytes.len() {
        let parsed = read(Reader::new(ShortReader { bytes: &bytes[..cut], piece: 50 }, 0));
        let whole = starts.iter().rposition(|start| *start <= cut as u64).unwrap();
        assert_eq!(parsed.commands.len() + parsed.annotations.len(), whole, "{cut}");
        match parsed.error {
            None => assert_eq!(starts[whole], cut as u64),
            Some(ReadError::Truncated(fault)) => {
                assert_eq!(fault.offset, starts[whole], "{cut}");
                assert!(fault.offset <= fault.at && fault.at <= cut as u64);
                assert_ne!(fault.offset, cut as u64);
            }
            Some(error) => panic!("cut at {cut}: {error}"),
        }
    }
}

#[test]
fn format_errors_match_redis_check_aof_messages() {
    let good = command(&[b"set", b"foo", b"hello"]);
    let cases: [(&[u8], u64, &str, u64); 13] = [
        (b"!!!", 0, "Expected prefix '*' or '#', got: '!'", 0),
        (b"\0\0\0\0", 0, "Expected prefix '*' or '#', got: '\\u{0}'", 0),
        (b"PING\r\n", 0, "Expected prefix '*' or '#', got: 'P'", 0),
        (b"*0\r\n", 0, "Expected a command, got one without arguments", 0),
        (b"*-1\r\n", 0, "Expected \\r\\n, got: 2d31", 0),
        (b"*x", 0, "Expected \\r\\n, got: 7800", 0),
        (b"*1\n$4\r\nPING\r\n", 0, "Expected \\r\\n, got: 0a24", 0),
        (b"*01\r\n", 0, "Expected \\r\\n, got: 310d", 0),
        (b"*1\r\n:4\r\n", 4, "Expected prefix '$', got: ':'", 1),
        (b"*1\r\n$4\r\nPINGS\r\n", 8, "Expected \\r\\n, got: 530d", 2),
        (b"*2\r\n$4\r\nECHO\r\n$4\rPING\r\n", 14, "Expected \\r\\n, got: 0d50", 3),
        (b"*1\r\n$99999999999\r\n", 4, "The length 99999999999 is not in the suitable range", 1),
        (b"*2147483648\r\n", 0, "The length 2147483648 is not in the suitable range", 0),
    ];
    for (wrong, at, words, lines) in cases {
        let parsed = read_bytes(&[&good[..], wrong].concat());
        let Some(ReadError::Format(fault)) = parsed.error else { panic!("{}", wrong.escape_ascii()) };
        let offset = good.len() as u64;
        assert_eq!((fault.offset, fault.at, fault.lines), (offset, offset + at, 7 + lines), "{}", wrong.escape_ascii());
        assert_eq!(fault.kind.to_string(), words);
        assert_eq!(parsed.commands.len(), 1, "the preceding command must be returned");
    }
    let fault = |bytes: &[u8]| match read_bytes(bytes).error {
        Some(ReadError::Truncated(fault)) => (fault.at, fault.kind.to_string(), fault.lines),
        _ => panic!("{}", bytes.escape_ascii()),
    };
    assert_eq!(fault(&good[..good.len() - 1]), (26, "Expected to read 7 bytes, got 6 bytes".into(), 6));
    assert_eq!(fault(b"*3\r"), (0, "Unexpected end of file".into(), 0));
    assert_eq!(fault(b"#TS:17"), (0, "Unexpected end of file".into(), 0));
}

#[test]
fn annotation_length_is_limited() {
    let line = |len: usize| [&b"#"[..], &vec![b'a'; len - 2], b"\n"].concat();
    assert_eq!(read_bytes(&line(MAX_ANNOTATION)).annotations.len(), 1);
    let parsed = read_bytes(&line(MAX_ANNOTATION + 1));
    assert_matches!(parsed.error, Some(ReadError::Format(Fault { kind: FaultKind::LongAnnotation, .. })));
}

/// After any single byte is changed, the reader returns commands or an error and never panics. The commands before that
/// byte are unaffected.
#[test]
fn reader_handles_any_single_byte_change() {
    let parts = sample();
    let (bytes, starts) = file(&parts);
    let original = read_bytes(&bytes);
    for at in (0..bytes.len()).filter(|at| !(100..350).contains(at)) {
        for value in [0, b'\n', b'\r', b'#', b'$', b'*', b'0', b'9', b'z', 255] {
            let mut changed = bytes.clone();
            changed[at] = value;
            let parsed = read_bytes(&changed);
            let before = original.commands.iter().take_while(|(_, end, _)| *end <= at as u64).count();
            assert_eq!(parsed.commands[..before], original.commands[..before]);
            if let Some(ReadError::Truncated(fault) | ReadError::Format(fault)) = parsed.error {
                assert!(fault.at as usize <= changed.len() && fault.offset <= fault.at);
                assert!(starts.contains(&fault.offset) || fault.offset > at as u64);
            }
        }
    }
}

/// Reads a file larger than the read buffer, with small and large commands. A large `$` length without its data must
/// not grow the buffer.
#[test]
fn large_files_and_large_commands() {
    let mut parts: Vec<Vec<u8>> =
        (0..40_000).map(|i| command(&[b"SET", format!("key:{i}").as_bytes(), b"v"])).collect();
    let large = vec![b'L'; 5 * CHUNK_BYTES + 17];
    parts.insert(20_000, command(&[b"APPEND", b"k", &large, b"tail"]));
    parts.insert(30_000, command(&vec![&b"x"[..]; 300_000]));
    let (bytes, starts) = file(&parts);
    let mut reader = Reader::new(ShortReader { bytes: &bytes, piece: 300_000 }, 0);
    let (mut n, mut most) = (0, 0);
    while let Chunk::Commands(commands) = reader.next().unwrap() {
        for i in 0..commands.len() {
            assert_eq!((commands.start(i), commands.end(i)), (starts[n], starts[n + 1]));
            assert!(commands.spans(i).len() < 100 || n == 30_000);
            assert!(n != 20_000 || commands.arg(i, 2) == Some(&large));
            n += 1;
        }
        most = most.max(reader.buf.len());
    }
    assert_eq!((n, most), (parts.len(), 8 * CHUNK_BYTES));
    assert_eq!(reader.buf.len(), CHUNK_BYTES, "the buffer must shrink again");

    let parsed = read_bytes(b"*2147483647\r\n$2147483647\r\nabc");
    let Some(ReadError::Truncated(fault)) = parsed.error else { panic!() };
    assert_eq!(fault.kind, FaultKind::ShortArgument { expected: 2_147_483_649, got: 3 });
}

/// Returns the checksums of an AOF made of `parts`, with one checksum record for each element of `parts`.
fn checksums_for(parts: &[Vec<u8>]) -> Checksums {
    let (mut checksum, mut file) = (RunningChecksum::new(), checksum::HEADER.to_vec());
    for part in parts {
        checksum.update(part);
        file.extend(checksum.record());
    }
    Checksums::parse(&file).unwrap()
}

/// No data in or after the corrupt range is returned, and the error is the checksum mismatch rather than a resulting
/// format error.
#[test]
#[ignore = "slow"]
fn reader_reports_each_flipped_bit_as_checksum_mismatch() {
    let parts = sample();
    let (bytes, starts) = file(&parts);
    let checksums = checksums_for(&parts);
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let group = starts.iter().rposition(|start| *start <= (bit / 8) as u64).unwrap();
        let damage = Damage { from: starts[group], to: starts[group + 1] };
        for piece in [3, 100, bytes.len()] {
            let reader = Reader::new(ShortReader { bytes: &flipped, piece }, 0);
            let parsed = read(reader.verified(Verifier::new(checksums.clone())));
            let reported = matches!(parsed.error, Some(ReadError::Damaged(reported)) if reported == damage);
            assert!(reported, "bit {bit}: {:?}", parsed.error.map(|e| e.to_string()));
            assert!(parsed.commands.len() + parsed.annotations.len() >= group);
            if piece == bytes.len() {
                assert_eq!(parsed.commands.len() + parsed.annotations.len(), group, "bit {bit}");
            }
        }
    }
}

#[test]
fn reader_reports_coverage_when_file_and_checksums_differ_in_length() {
    let parts = sample();
    let (bytes, starts) = file(&parts);
    let all = checksums_for(&parts);
    let len = bytes.len() as u64;
    let with =
        |bytes: &[u8], checksums: &Checksums| read(Reader::new(bytes, 0).verified(Verifier::new(checksums.clone())));
    assert_eq!(with(&bytes, &all).coverage, Some(Coverage::Complete));
    assert_eq!(with(&bytes, &checksums_for(&parts[..5])).coverage, Some(Coverage::UpTo(starts[5])));
    // An AOF that is truncated between two commands still parses, so only the checksums reveal the truncation.
    let cut = with(&bytes[..starts[6] as usize], &all);
    assert!(cut.error.is_none());
    assert_eq!(cut.coverage, Some(Coverage::Truncated { verified: starts[6], written: len }));
    let cut = with(&bytes[..bytes.len() - 3], &all);
    assert_matches!(cut.error, Some(ReadError::Truncated(fault)) if fault.offset == starts[7]);
    assert_eq!(cut.coverage, Some(Coverage::Truncated { verified: starts[7], written: len }));
}

/// With an RDB preamble, the verifier consumes the preamble before the reader starts.
#[test]
fn checksums_cover_rdb_preamble() {
    let parts = [b"REDIS0011 and so on".to_vec(), command(&[b"PING"])];
    let (bytes, starts) = file(&parts);
    let mut verifier = Verifier::new(checksums_for(&parts));
    verifier.feed(&parts[0]).unwrap();
    let parsed = read(Reader::new(&bytes[starts[1] as usize..], starts[1]).verified(verifier));
    assert_eq!(parsed.coverage, Some(Coverage::Complete));
    assert_eq!(parsed.commands, [(starts[1], starts[2], vec![b"PING".to_vec()])]);
}

#[test]
fn reader_propagates_io_errors() {
    struct Failing;
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("the disk is gone"))
        }
    }
    let parsed = read(Reader::new((&b"*1\r\n$4\r\nPING\r\n*"[..]).chain(Failing), 0));
    assert_eq!((parsed.commands.len(), parsed.error.unwrap().to_string()), (1, "the disk is gone".into()));
}
