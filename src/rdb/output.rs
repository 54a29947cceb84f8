//! [`Output`]: bytes on their way out, buffered, summed up and encoded.
//!
//! *Duty:* the forms of lengths, integers and texts; what leaves the buffer is summed up at once rather than field by
//! field. *Does not know:* items and entries; [`super::writer`] and [`super::payload`] put those
//! together.
//! *Invariants:* nothing is allocated once the buffers exist, except to compress a text longer than any before.
//! The choice of forms is that of 7.0.15, up to which repeats LZF finds and when it is not even tried.
//! *Counterpart in C Redis:* `rio.c`, `rdbSaveLen`, `rdbSaveRawString`.

use std::io::{self, Write};

use super::format::{Dialect, len, string_enc};
use crate::base::buffered::Buffered;
use crate::base::{crc64, lzf, num};
use crate::ds::listpack::Listpack;

/// The longest text that may spell a 32-bit integer.
const MAX_INT_LEN: usize = 11;

/// Texts up to this length are not worth compressing.
const MIN_COMPRESSED: usize = 20;

/// A sink, and the sum of all that went there.
struct CrcWriter<W> {
    sink: W,
    /// `None`: nobody asks for it.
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
    /// Where a text is compressed, as its length must be known before it.
    compressed: Vec<u8>,
    /// Where a packed collection takes the form of the file, once there has been one.
    pub(super) listpack: Option<Listpack>,
    /// How hashes look whose fields have deadlines.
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

    /// Bytes put so far.
    #[inline]
    pub fn position(&self) -> u64 {
        self.out.position()
    }

    #[inline]
    pub fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.put(bytes)
    }

    /// Ends the output with the sum of all before it, or zeros when there is none.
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

    /// The decimal text of `value`, in the shortest form there is.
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

    /// Leaves the compressed form in `compressed`, if that is shorter.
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

/// What the compressed form of a text may take before its buffer grows.
const COMPRESSION_BUFFER_BYTES: usize = 16 * 1024;

/// Whether compressing is tried at all. Where one text after the other turned out to be random, such as ids and
/// digests, most attempts are wasted: then only every eighth short text is tried, until one shrinks.
#[derive(Default)]
struct CompressionBackoff {
    misses: u32,
}

impl CompressionBackoff {
    const MAX_MISSES: u32 = 64;
    const TRY_EVERY: u32 = 8;
    /// Longer texts are always tried: there is more to gain, and the search gives up early by itself.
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
