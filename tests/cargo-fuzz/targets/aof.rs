//! Fuzzes the parsers of AOF commands, manifests and checksum files.
//!
//! Input: one byte for the read size, two bytes that select a byte to corrupt, then the file.

#![no_main]

use std::io::{self, Read, Write};

use redstart_base::resp::encode;
use redstart_fuzz as seeds;
use redstart_store::aof::checksum::{ChecksumWriter, Checksums, Verifier};
use redstart_store::aof::manifest::Manifest;
use redstart_store::aof::{Chunk, Reader};

/// A source that returns at most the given number of bytes per read.
struct ShortReads<'a>(&'a [u8], usize);

impl Read for ShortReads<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(self.1 as u64).read(buffer)
    }
}

/// Returns the offset after the last accepted command or annotation, and whether the whole file was accepted.
/// Panics unless each command encodes to exactly the bytes that it was parsed from.
fn load(file: &[u8], read_size: usize, checksums: Checksums) -> (u64, bool) {
    let mut reader = Reader::new(ShortReads(file, read_size), 0).verified(Verifier::new(checksums));
    loop {
        let offset = reader.offset();
        match reader.next() {
            Ok(Chunk::Commands(commands)) => {
                let mut encoded = Vec::new();
                for index in 0..commands.len() {
                    encode::request(&mut encoded, commands.spans(index).iter().map(|span| span.of(commands.buf())));
                }
                assert_eq!(encoded, file[offset as usize..reader.offset() as usize]);
            }
            Ok(Chunk::Annotation(annotation)) => _ = annotation.timestamp(),
            Ok(Chunk::End) => return (offset, true),
            Err(error) => {
                assert!(!error.to_string().is_empty());
                return (offset, false);
            }
        }
    }
}

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::aof), |data: &[u8]| {
    let [read_size, high, low, file @ ..] = data else { return };
    // Skip manifests with long lines: quoting can quadruple a file name and exceed the line limit of 1,024 bytes. The
    // server never creates names that long.
    let has_short_lines = file.split(|byte| *byte == b'\n').all(|line| line.len() <= 256);
    if let Some(manifest) = Manifest::parse(file).ok().filter(|_| has_short_lines) {
        let again = Manifest::parse(&manifest.to_text()).expect("a written manifest must parse");
        assert_eq!(again.to_text(), manifest.to_text());
        assert!(again.to_load().eq(manifest.to_load()));
    }

    let mut writer = ChecksumWriter::new(io::sink(), 64);
    file.chunks(32).for_each(|chunk| writer.write_all(chunk).unwrap());
    let checksums = Checksums::parse(&writer.finish().1).expect("written checksums must parse");

    // Neither short reads nor correct checksums may change the result.
    let read_size = usize::from(*read_size) + 1;
    assert_eq!(load(file, read_size, checksums.clone()), load(file, usize::MAX, Checksums::default()));

    let mut corrupt = file.to_vec();
    if let Some(byte) = corrupt.get_mut(usize::from(u16::from_be_bytes([*high, *low]))) {
        *byte ^= 1;
        assert!(!load(&corrupt, read_size, checksums).1, "the checksums must detect a flipped bit");
    }
    if let Some(checksums) = Checksums::parse(file).ok().filter(|checksums| !checksums.is_empty()) {
        load(file, read_size, checksums);
    }
});
