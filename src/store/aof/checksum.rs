//! AOF checksum files, which detect corruption of the AOF.
//!
//! `RunningChecksum` and `ChecksumWriter` produce the records, `Checksums` parses them, and `Verifier` checks AOF data
//! against them. The caller performs the I/O and decides how to handle corruption.
//!
//! Invariants: a flipped bit before the end of the last valid record is always detected; later bytes are not verified.
//! A corrupt record is recognized and skipped without causing a false mismatch, because the next record covers its
//! bytes too.
//!
//! Counterpart in C Redis: none. Redis 7.0 ignores these files, and the AOF format itself is unchanged.
//!
//! An INCR file, or a base file in AOF format, has a checksum file with the suffix `.sum`, such as `X.incr.aof.sum`:
//!
//! ```text
//! header   "RSAOFSUM"   version u32   zero u32                       16 bytes
//! record   end u48   check u16   crc u64                             16 bytes each, all little endian
//!
//! AOF      0 ........ 71 ............... 205 ... 233 ...... 260      (the last group has no record yet)
//! records       end = 71      end = 205      end = 233
//!
//! crc      CRC-64 of the AOF from byte 0 to `end`: corruption before `end` affects this and all later records
//! check    CRC-64 of `end` and `crc`, folded to 16 bits: distinguishes a corrupt record from a corrupt AOF
//! ```
//!
//! On a mismatch, the corruption lies between the `end` of the last matching record and that of the first mismatching
//! one. A record that ends past the end of the AOF means that the AOF has lost its tail. A partially written record is
//! ignored.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};

use redstart_base::crc64;

pub const RECORD_BYTES: usize = 16;
/// Header of a checksum file.
pub const HEADER: [u8; RECORD_BYTES] = *b"RSAOFSUM\x01\0\0\0\0\0\0\0";

const MAGIC: &[u8] = b"RSAOFSUM";
/// The largest AOF offset that a checksum record can hold, because its `end` field has 48 bits.
const MAX_END: u64 = (1 << 48) - 1;
/// Initial CRC value for a record's check field, chosen so that an all-zero record is invalid.
const CHECK_SEED: u64 = 0x5253_4153_554d_3031;

/// Running CRC of an AOF file from its first byte, updated as the file is written or read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunningChecksum {
    end: u64,
    crc: u64,
    /// The AOF offset up to which checksum records have been produced.
    recorded: u64,
}

impl RunningChecksum {
    pub fn new() -> RunningChecksum {
        RunningChecksum::default()
    }

    /// Computes the checksum of the first `bytes` bytes of an existing file, and fails if the file is shorter. The
    /// result treats those bytes as not yet covered by a checksum record.
    #[cfg(test)]
    pub(crate) fn from_reader(source: impl Read, bytes: u64) -> io::Result<RunningChecksum> {
        let (mut checksum, mut source, mut piece) = (RunningChecksum::new(), source.take(bytes), vec![0; 64 * 1024]);
        while checksum.end < bytes {
            match source.read(&mut piece) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => checksum.update(&piece[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(checksum)
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.crc = crc64::update(self.crc, bytes);
        self.end += bytes.len() as u64;
    }

    /// Returns the same checksum, with the bytes up to `end` marked as already covered by a checksum record.
    pub fn recorded_to(self, end: u64) -> RunningChecksum {
        debug_assert!(end <= self.end, "the record extends past the checksummed bytes");
        RunningChecksum { recorded: end, ..self }
    }

    /// Returns the number of bytes checksummed so far.
    pub fn offset(&self) -> u64 {
        self.end
    }

    /// Returns the number of AOF bytes that no checksum record covers yet.
    pub fn unrecorded(&self) -> u64 {
        self.end - self.recorded
    }

    /// Returns a checksum record that covers all AOF bytes so far, and marks them as covered.
    pub fn record(&mut self) -> [u8; RECORD_BYTES] {
        self.recorded = self.end;
        Record { end: self.end, crc: self.crc }.to_bytes()
    }
}

/// A writer that checksums the data passing through it. Used for files that are written in one pass, such as a base
/// file.
pub struct ChecksumWriter<W> {
    sink: W,
    checksum: RunningChecksum,
    /// A checksum record is emitted once this many bytes have been written since the previous record.
    every: u64,
    file: Vec<u8>,
}

impl<W: Write> ChecksumWriter<W> {
    pub fn new(sink: W, every: u64) -> ChecksumWriter<W> {
        ChecksumWriter { sink, checksum: RunningChecksum::new(), every, file: HEADER.to_vec() }
    }

    /// Returns the sink and the contents of the checksum file.
    pub fn finish(mut self) -> (W, Vec<u8>) {
        if self.checksum.unrecorded() > 0 {
            self.file.extend(self.checksum.record());
        }
        (self.sink, self.file)
    }
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.checksum.update(&bytes[..written]);
        if self.checksum.unrecorded() >= self.every {
            self.file.extend(self.checksum.record());
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    end: u64,
    crc: u64,
}

impl Record {
    fn check(self) -> u16 {
        let sum = crc64::update(crc64::update(CHECK_SEED, &self.end.to_le_bytes()), &self.crc.to_le_bytes());
        (sum ^ sum >> 16 ^ sum >> 32 ^ sum >> 48) as u16
    }

    fn to_bytes(self) -> [u8; RECORD_BYTES] {
        debug_assert!(self.end <= MAX_END, "cannot checksum an AOF of more than 256 TiB");
        let mut bytes = [0; RECORD_BYTES];
        bytes[..8].copy_from_slice(&(self.end & MAX_END | u64::from(self.check()) << 48).to_le_bytes());
        bytes[8..].copy_from_slice(&self.crc.to_le_bytes());
        bytes
    }

    /// Parses a record. Returns `None` if the record is corrupt.
    fn from_bytes(bytes: &[u8]) -> Option<Record> {
        let half = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has 8 bytes"));
        let (head, crc) = (half(0), half(8));
        let record = Record { end: head & MAX_END, crc };
        (record.check() == (head >> 48) as u16).then_some(record)
    }
}

/// Returns the CRC of a whole AOF file of `length` bytes, if `record` is a valid checksum record that ends there.
pub fn whole_file_crc(record: &[u8; RECORD_BYTES], length: u64) -> Option<u64> {
    Record::from_bytes(record).filter(|record| record.end == length).map(|record| record.crc)
}

/// Error from parsing a checksum file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChecksumFileError {
    NoHeader,
    UnknownVersion(u32),
    /// The checksum record at this zero-based index is intact, but its end offset is not greater than that of the
    /// previous record.
    OutOfOrder {
        record: usize,
    },
}

impl fmt::Display for ChecksumFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChecksumFileError::NoHeader => write!(f, "the checksum file header is missing or invalid"),
            ChecksumFileError::UnknownVersion(version) => write!(f, "unsupported checksum file version {version}"),
            ChecksumFileError::OutOfOrder { record } => {
                let at = (record + 1) * RECORD_BYTES;
                write!(f, "the checksum record at byte {at} is out of order")
            }
        }
    }
}

impl std::error::Error for ChecksumFileError {}

/// The parsed checksum records of one AOF file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checksums {
    /// The records in file order, with `None` for a corrupt record.
    records: Vec<Option<Record>>,
    /// True if the file has a complete header.
    has_header: bool,
}

impl Checksums {
    /// Parses a checksum file, ignoring a partial last record. The file is never fsynced, so a power failure may leave
    /// it empty or zero-filled; such a file has no records.
    pub fn parse(file: &[u8]) -> Result<Checksums, ChecksumFileError> {
        let (header, records) = file.split_at(file.len().min(RECORD_BYTES));
        if header.iter().all(|b| *b == 0) || header.len() < RECORD_BYTES && HEADER.starts_with(header) {
            return Ok(Checksums::default());
        }
        if *header != HEADER {
            return Err(match header.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk()) {
                Some(version) if *version != [1, 0, 0, 0] => {
                    ChecksumFileError::UnknownVersion(u32::from_le_bytes(*version))
                }
                _ => ChecksumFileError::NoHeader,
            });
        }
        let records: Vec<_> =
            records.as_chunks::<RECORD_BYTES>().0.iter().map(|bytes| Record::from_bytes(bytes)).collect();
        let mut last = 0;
        for (i, record) in records.iter().enumerate() {
            let Some(record) = record else { continue };
            if record.end <= last {
                return Err(ChecksumFileError::OutOfOrder { record: i });
            }
            last = record.end;
        }
        Ok(Checksums { records, has_header: true })
    }

    /// Returns true if `damage` means that bytes have changed in place. Returns false if another program has replaced
    /// the file, removed a part of it, or truncated it and appended other data. `rest` must read the AOF from
    /// `damage.from` on.
    ///
    /// Such edits move the later commands. The bytes have therefore changed in place if a later range matches its
    /// record, if the file has the recorded length, or if the file begins as recorded and every record still ends
    /// where a command does.
    pub fn is_corruption(&self, damage: Damage, rest: impl Read) -> io::Result<bool> {
        let mut rest = BufReader::with_capacity(64 * 1024, rest);
        let mut before = Record { end: 0, crc: 0 };
        let mut has_same_layout = damage.from > 0;
        for record in self.records.iter().flatten() {
            if record.end > damage.from {
                let (is_first, length) = (before.end == damage.from, record.end - before.end);
                let Some((sum, last)) = read_range(&mut rest, before.crc, length)? else {
                    return Ok(has_same_layout && !is_first);
                };
                let difference = sum ^ record.crc;
                if difference == 0 || is_first && is_short_burst_error(difference, length) {
                    return Ok(true);
                }
                // A power failure can leave zeros at the end of the file, which count as a truncation.
                match (last, rest.fill_buf()?.first()) {
                    (0, None | Some(0)) => has_same_layout &= !is_first,
                    (_, None) if record.end == self.end() => return Ok(true),
                    (b'\n', None | Some(b'*' | b'#' | 0)) => {}
                    _ => has_same_layout = false,
                }
            }
            before = *record;
        }
        Ok(has_same_layout)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the number of corrupt records. A corrupt record is harmless if a valid one follows.
    pub fn damaged(&self) -> usize {
        self.records.iter().filter(|record| record.is_none()).count()
    }

    /// Returns the AOF offset up to which there are checksums.
    pub fn end(&self) -> u64 {
        self.records.iter().rev().flatten().next().map_or(0, |record| record.end)
    }

    /// Returns the end offset of the last valid checksum record that ends at or before the AOF offset `offset`.
    pub fn end_up_to(&self, offset: u64) -> u64 {
        self.records.iter().rev().flatten().map(|record| record.end).find(|end| *end <= offset).unwrap_or(0)
    }

    /// Returns how many bytes of the checksum file to keep if the AOF is truncated at `offset` or appended to from
    /// there. The kept part ends with the last valid record that ends at or before `offset`. Zero means that the header
    /// must be written again.
    pub fn bytes_up_to(&self, offset: u64) -> u64 {
        if !self.has_header {
            return 0;
        }
        let fits = |record: &Option<Record>| record.is_some_and(|record| record.end <= offset);
        let kept = self.records.iter().rposition(fits).map_or(0, |i| i + 1);
        ((kept + 1) * RECORD_BYTES) as u64
    }
}

/// Continues the checksum `crc` over `length` bytes. Returns the result and the last byte, or `None` if the input ends.
fn read_range(input: &mut impl BufRead, mut crc: u64, mut length: u64) -> io::Result<Option<(u64, u8)>> {
    loop {
        let buffered = input.fill_buf()?;
        let piece = &buffered[..buffered.len().min(usize::try_from(length).unwrap_or(usize::MAX))];
        let Some(&last) = piece.last() else { return Ok(None) };
        let read = piece.len();
        (crc, length) = (crc64::update(crc, piece), length - read as u64);
        input.consume(read);
        if length == 0 {
            return Ok(Some((crc, last)));
        }
    }
}

/// Returns true if a change of at most four consecutive bytes can explain `difference`, the XOR of the CRCs of two
/// strings of `length` bytes. Such a change alters only the low 32 bits of the CRC state, and each later byte
/// transforms that difference as a zero byte would. This function undoes those steps one by one, until the difference
/// fits in 32 bits.
fn is_short_burst_error(mut difference: u64, length: u64) -> bool {
    (0..length).any(|_| {
        difference = crc64::undo_zero_byte(difference);
        difference >> 32 == 0
    })
}

/// The byte range `from..to` of the AOF in which a checksum mismatch lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    pub from: u64,
    pub to: u64,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "checksum mismatch in bytes {} to {}", self.from, self.to)
    }
}

/// How much of a completely read AOF file its checksums cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// All bytes are verified.
    Complete,
    /// The bytes before this offset are verified. No checksum record covers the rest of the AOF.
    UpTo(u64),
    /// The AOF is shorter than its checksum records say: it was written up to `written` and is verified up to
    /// `verified`.
    Truncated { verified: u64, written: u64 },
}

/// Verifies the bytes of an AOF file sequentially against its checksums.
#[derive(Clone, Debug)]
pub struct Verifier {
    checksums: Checksums,
    next: usize,
    checksum: RunningChecksum,
}

impl Verifier {
    /// Creates a verifier. Without records it verifies nothing, but still computes the running checksum for later
    /// appends.
    pub fn new(checksums: Checksums) -> Verifier {
        Verifier { checksums, next: 0, checksum: RunningChecksum::new() }
    }

    /// Verifies the next bytes. Further calls after a mismatch give no useful result.
    pub fn feed(&mut self, mut bytes: &[u8]) -> Result<(), Damage> {
        while let Some(record) = self.expected() {
            let left = record.end - self.checksum.end;
            let Some((group, rest)) = usize::try_from(left).ok().and_then(|left| bytes.split_at_checked(left)) else {
                break;
            };
            self.checksum.update(group);
            if self.checksum.crc != record.crc {
                return Err(Damage { from: self.verified_offset(), to: record.end });
            }
            self.checksum.recorded = record.end;
            self.next += 1;
            bytes = rest;
        }
        self.checksum.update(bytes);
        Ok(())
    }

    fn expected(&mut self) -> Option<Record> {
        loop {
            match self.checksums.records.get(self.next)? {
                Some(record) => return Some(*record),
                None => self.next += 1,
            }
        }
    }

    /// Returns the number of bytes consumed so far.
    pub(crate) fn offset(&self) -> u64 {
        self.checksum.end
    }

    /// Returns the offset up to which the bytes are verified.
    pub(crate) fn verified_offset(&self) -> u64 {
        self.checksum.recorded
    }

    /// Returns true if a valid checksum record ends beyond the AOF bytes consumed so far.
    pub(crate) fn has_pending_record(&mut self) -> bool {
        self.expected().is_some()
    }

    /// Returns how much of the AOF the checksums cover, assuming that the file ends at the current offset.
    pub fn coverage(&self) -> Coverage {
        let (verified, written) = (self.verified_offset(), self.checksums.end());
        if written > self.checksum.end {
            Coverage::Truncated { verified, written }
        } else if verified < self.checksum.end {
            Coverage::UpTo(verified)
        } else {
            Coverage::Complete
        }
    }

    /// Returns the running checksum of all consumed bytes, which the caller can continue when it appends to the file.
    pub fn running_checksum(&self) -> RunningChecksum {
        self.checksum
    }
}

#[cfg(test)]
mod tests;
