//! Buffered, checksummed encoder for RDB lengths, integers and strings.
//!
//! `Output` updates the checksum once per buffer flush rather than per field. `writer` and `payload` build items and
//! entries on top of it.
//!
//! Invariants: nothing is allocated after the buffers are created, except to compress a string longer than any before.
//! Encodings are chosen as in Redis 7.0, except for which matches LZF finds and when compression is skipped.
//!
//! Counterpart in C Redis: `rio.c`, `rdbSaveLen`, `rdbSaveRawString`.

use std::io::{self, Write};

use redstart_base::buffered::Buffered;
use redstart_base::{crc64, lzf, num};

use super::format::{Dialect, len, string_enc};
use crate::ds::listpack::Listpack;

/// Maximum length of a string that can represent a 32-bit integer.
const MAX_INT_LEN: usize = 11;

/// Strings up to this length are not worth compressing.
const MIN_COMPRESSED: usize = 20;

/// A writer that computes the CRC of everything written to `sink`.
struct CrcWriter<W> {
    sink: W,
    /// `None` if checksums are disabled.
    crc: Option<u64>,
}

impl<W: Write> Write for CrcWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.crc = self.crc.map(|crc| crc64::update(crc, bytes));
        self.sink.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

pub(super) struct Output<W> {
    out: Buffered<CrcWriter<W>>,
    compress: bool,
    backoff: CompressionBackoff,
    /// Scratch buffer for compression, needed because the compressed length precedes the data.
    compressed: Vec<u8>,
    /// Scratch listpack for converting compact collections to the file format, created on first use.
    pub(super) listpack: Option<Listpack>,
    /// Whether hashes with field TTLs are written in the Redis or the Valkey encoding.
    pub(super) dialect: Dialect,
}

impl<W: Write> Output<W> {
    pub fn new(sink: W, capacity: usize, checksum: bool, compress: bool) -> Output<W> {
        Output {
            out: Buffered::new(CrcWriter { sink, crc: checksum.then_some(0) }, capacity),
            compress,
            backoff: CompressionBackoff::default(),
            compressed: Vec::with_capacity(if compress { COMPRESSION_BUFFER_BYTES.min(capacity) } else { 0 }),
            listpack: None,
            dialect: Dialect::Redis,
        }
    }

    /// Returns the number of bytes written so far.
    #[inline]
    pub fn position(&self) -> u64 {
        self.out.position()
    }

    #[inline]
    pub fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.put(bytes)
    }

    /// Appends the checksum, or zeros if checksums are disabled. Returns the sink and the total number of bytes.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.out.flush()?;
        let checksum = self.out.sink.crc.unwrap_or(0);
        self.put(&checksum.to_le_bytes())?;
        self.out.finish().map(|(writer, bytes)| (writer.sink, bytes))
    }

    #[inline]
    pub fn byte(&mut self, byte: u8) -> io::Result<()> {
        self.put(&[byte])
    }

    #[inline]
    pub fn length(&mut self, n: u64) -> io::Result<()> {
        if n <= len::MAX_6_BITS {
            self.byte(n as u8)
        } else if n <= len::MAX_14_BITS {
            self.put(&[len::BITS_14 | (n >> 8) as u8, n as u8])
        } else if let Ok(n) = u32::try_from(n) {
            let [a, b, c, d] = n.to_be_bytes();
            self.put(&[len::BYTES_4, a, b, c, d])
        } else {
            self.byte(len::BYTES_8)?;
            self.put(&n.to_be_bytes())
        }
    }

    /// Writes `value` as a string, in the shortest available encoding.
    #[inline]
    pub fn int(&mut self, value: i64) -> io::Result<()> {
        let Ok(narrow) = i32::try_from(value) else {
            let mut buf = [0; num::MAX_DECIMAL_LEN];
            let digits = num::format_i64(value, &mut buf);
            self.length(digits.len() as u64)?;
            return self.put(digits);
        };
        let [a, b, c, d] = narrow.to_le_bytes();
        if let Ok(value) = i8::try_from(value) {
            self.put(&[len::SPECIAL | string_enc::INT_8, value as u8])
        } else if i16::try_from(value).is_ok() {
            self.put(&[len::SPECIAL | string_enc::INT_16, a, b])
        } else {
            self.put(&[len::SPECIAL | string_enc::INT_32, a, b, c, d])
        }
    }

    #[inline]
    pub fn string(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() <= MAX_INT_LEN {
            let narrow = num::parse_i64(bytes).filter(|&value| i32::try_from(value).is_ok());
            if let Some(value) = narrow {
                return self.int(value);
            }
        } else if self.compress && bytes.len() > MIN_COMPRESSED && self.compress(bytes) {
            return self.put_compressed(bytes.len());
        }
        self.length(bytes.len() as u64)?;
        self.put(bytes)
    }

    /// Compresses `bytes` into `self.compressed`. Returns false if compression was skipped or saved no space.
    fn compress(&mut self, bytes: &[u8]) -> bool {
        if !self.backoff.should_try(bytes.len()) {
            return false;
        }
        self.compressed.clear();
        let shorter = lzf::compress(bytes, &mut self.compressed);
        self.backoff.record_result(shorter);
        shorter
    }

    fn put_compressed(&mut self, original_len: usize) -> io::Result<()> {
        let compressed = std::mem::take(&mut self.compressed);
        self.byte(len::SPECIAL | string_enc::LZF)?;
        self.length(compressed.len() as u64)?;
        self.length(original_len as u64)?;
        self.put(&compressed)?;
        self.compressed = compressed;
        Ok(())
    }
}

/// Initial capacity of the compression buffer.
const COMPRESSION_BUFFER_BYTES: usize = 16 * 1024;

/// Heuristic that avoids wasted compression attempts. After a run of incompressible strings, such as ids and digests,
/// only every eighth short string is tried until one shrinks.
#[derive(Default)]
struct CompressionBackoff {
    misses: u32,
}

impl CompressionBackoff {
    const MAX_MISSES: u32 = 64;
    const TRY_EVERY: u32 = 8;
    /// Compression is always attempted for strings of at least this length, because the gain is larger and the
    /// compressor gives up early by itself.
    const ALWAYS_FROM: usize = 1024;

    #[inline]
    fn should_try(&mut self, len: usize) -> bool {
        if self.misses < CompressionBackoff::MAX_MISSES || len >= CompressionBackoff::ALWAYS_FROM {
            return true;
        }
        self.misses += 1;
        if self.misses < CompressionBackoff::MAX_MISSES + CompressionBackoff::TRY_EVERY {
            return false;
        }
        self.misses = CompressionBackoff::MAX_MISSES;
        true
    }

    #[inline]
    fn record_result(&mut self, shorter: bool) {
        self.misses = if shorter { 0 } else { (self.misses + 1).min(CompressionBackoff::MAX_MISSES) };
    }
}
