//! Buffered, checksummed decoder for RDB lengths, integers and strings.
//!
//! `Source` treats its input as untrusted. It updates the checksum when the buffer is refilled rather than per field.
//!
//! Invariants: no bytes beyond the limit of a plain input are read. An allocation for a string is bounded by the limit or, without one,
//! by the bytes already received, so memory grows with the actual input and not with declared lengths. The position
//! never moves backwards, even on error.
//!
//! Counterpart in C Redis: `rio.c`, `rdbLoadLen`, `rdbGenericLoadStringObject`.
//!
//! ```text
//! buf   | checksummed | consumed, not in crc yet |  unread  |  free  |
//!       0          crc_pos                      pos        end
//! ```

use std::io::{self, Read};

use redstart_base::{crc64, lzf, num};

use super::error::{RdbError, RdbErrorKind};
use super::format::{len, string_enc};
use super::input::{Input, Observed, OnRead};
use super::{OWNED_FROM, RdbErrorKind as Kind};
use crate::ds::element::Elem;

/// Buffer size: large enough to keep system calls rare, and small enough to still be in the CPU cache when it is
/// checksummed.
pub(super) const BUFFER_BYTES: usize = 256 * 1024;

/// Initial allocation for a long string when the input size is unknown.
const INITIAL_ALLOC_BYTES: u64 = 64 * 1024;

pub(super) type Result<T> = std::result::Result<T, RdbError>;

pub(super) struct Source<R: Read> {
    input: R,
    buf: Vec<u8>,
    pos: usize,
    end: usize,
    /// Index in `buf` up to which bytes are included in `crc`.
    crc_pos: usize,
    crc: u64,
    crc_enabled: bool,
    /// Input offset of `buf[0]`.
    buf_offset: u64,
    limit: Option<u64>,
}

/// A decoded RDB string.
pub(super) enum RdbString<'a> {
    Int(i64),
    /// At most [`OWNED_FROM`] bytes.
    Slice(&'a [u8]),
    Buffer(Vec<u8>),
}

impl RdbString<'_> {
    /// Returns the bytes of the string. An integer is formatted into `digits`.
    pub fn bytes<'s>(&'s self, digits: &'s mut num::IntBuf) -> &'s [u8] {
        match self {
            RdbString::Int(value) => num::format_i64(*value, digits),
            RdbString::Slice(bytes) => bytes,
            RdbString::Buffer(bytes) => bytes,
        }
    }

    /// Returns the string as an element, without formatting an integer.
    #[inline]
    pub fn as_elem(&self) -> Elem<'_> {
        match self {
            RdbString::Int(value) => Elem::Int(*value),
            RdbString::Slice(bytes) => Elem::Str(bytes),
            RdbString::Buffer(bytes) => Elem::Str(bytes),
        }
    }

    /// Returns the string without a reference to the source's buffer.
    pub fn into_owned(self) -> RdbString<'static> {
        match self {
            RdbString::Int(value) => RdbString::Int(value),
            RdbString::Slice(bytes) => RdbString::Buffer(bytes.to_vec()),
            RdbString::Buffer(bytes) => RdbString::Buffer(bytes),
        }
    }

    /// Replaces the contents of `out` with the string.
    #[inline]
    pub fn store(self, out: &mut Vec<u8>) {
        match self {
            RdbString::Int(value) => {
                out.clear();
                num::write_i64(out, value);
            }
            RdbString::Slice(bytes) => {
                out.clear();
                out.extend_from_slice(bytes);
            }
            RdbString::Buffer(bytes) => *out = bytes,
        }
    }
}

impl<R: Read> Source<R> {
    /// Creates a source. If the size of the input, `limit`, is known, the buffer is no larger than that.
    pub(crate) fn new(input: R, crc_enabled: bool, limit: Option<u64>) -> Source<R> {
        let buf = vec![0; limit.map_or(BUFFER_BYTES, |limit| limit.min(BUFFER_BYTES as u64) as usize)];
        Source { input, buf, pos: 0, end: 0, crc_pos: 0, crc: 0, crc_enabled, buf_offset: 0, limit }
    }

    /// Returns the number of bytes consumed so far.
    #[inline]
    pub(crate) fn offset(&self) -> u64 {
        self.buf_offset + self.pos as u64
    }

    /// Returns the bytes that have been read from the input but not consumed.
    pub(crate) fn buffered(&self) -> &[u8] {
        &self.buf[self.pos..self.end]
    }

    /// Returns the number of remaining bytes, or `None` if the input size is unknown.
    pub(crate) fn left(&self) -> Option<u64> {
        self.limit.map(|limit| limit.saturating_sub(self.offset()))
    }

    pub(crate) fn error(&self, kind: RdbErrorKind) -> RdbError {
        RdbError { offset: self.offset(), kind, key: None }
    }

    #[cold]
    pub(crate) fn fail<T>(&self, kind: RdbErrorKind) -> Result<T> {
        Err(self.error(kind))
    }

    /// Runs `decode` on this source, and calls `on_read` before each read of the input. The source that `decode` gets
    /// has the same type for every input, so the decoders are compiled only once.
    #[inline]
    pub(crate) fn observed<T>(
        &mut self,
        on_read: OnRead<'_>,
        decode: impl FnOnce(&mut Source<Observed<'_>>) -> T,
    ) -> T {
        let Source { pos, end, crc_pos, crc, crc_enabled, buf_offset, limit, .. } = *self;
        let input = Observed { input: &mut self.input, offset: buf_offset + end as u64, on_read };
        let buf = std::mem::take(&mut self.buf);
        let mut source = Source { input, buf, pos, end, crc_pos, crc, crc_enabled, buf_offset, limit };
        let result = decode(&mut source);
        Source {
            buf: self.buf,
            pos: self.pos,
            end: self.end,
            crc_pos: self.crc_pos,
            crc: self.crc,
            buf_offset: self.buf_offset,
            ..
        } = source;
        result
    }

    /// Returns true if the next string is compressed or has a length of more than 14 bits, so that it may be very long.
    #[inline]
    pub(crate) fn may_be_long_string(&self) -> bool {
        const LZF: u8 = len::SPECIAL | string_enc::LZF;
        matches!(self.buf[self.pos..self.end].first(), None | Some(&(len::BYTES_4 | len::BYTES_8 | LZF)))
    }

    /// Returns the CRC of all consumed bytes.
    pub(crate) fn checksum(&mut self) -> u64 {
        self.update_crc();
        self.crc
    }

    fn update_crc(&mut self) {
        if self.crc_enabled {
            self.crc = crc64::update(self.crc, &self.buf[self.crc_pos..self.pos]);
        }
        self.crc_pos = self.pos;
    }

    /// Makes `need` bytes available from `pos` on. The buffer must be able to hold them, or the whole input.
    #[cold]
    fn fill(&mut self, need: usize) -> Result<()> {
        self.update_crc();
        self.buf.copy_within(self.pos..self.end, 0);
        self.buf_offset += self.pos as u64;
        self.end -= self.pos;
        (self.pos, self.crc_pos) = (0, 0);
        while self.end < need {
            let room = self.buf.len() - self.end;
            let may_read = self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.buf_offset + self.end as u64));
            let room = room.min(usize::try_from(may_read).unwrap_or(usize::MAX));
            match self.input.read(&mut self.buf[self.end..self.end + room]) {
                Ok(0) => return self.fail(Kind::ShortRead),
                Ok(count) => self.end += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return self.fail(Kind::Io(error)),
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8> {
        if self.pos == self.end {
            self.fill(1)?;
        }
        let byte = self.buf[self.pos];
        self.pos += 1;
        Ok(byte)
    }

    /// Consumes and returns the next `len` bytes. `len` must not exceed `OWNED_FROM`.
    #[inline]
    pub(crate) fn slice(&mut self, len: usize) -> Result<&[u8]> {
        if len > self.end - self.pos {
            self.fill(len)?;
        }
        let from = self.pos;
        self.pos += len;
        Ok(&self.buf[from..self.pos])
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.slice(N)?);
        Ok(bytes)
    }

    /// Reads the next `len` bytes into a new vector. `len` may exceed the buffer size.
    fn buffer(&mut self, len: u64) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        let mut piece = if self.limit.is_some() { len } else { len.min(INITIAL_ALLOC_BYTES) };
        while (out.len() as u64) < len {
            self.append(&mut out, piece)?;
            piece = (out.len() as u64).min(len - out.len() as u64);
        }
        Ok(out)
    }

    fn append(&mut self, out: &mut Vec<u8>, len: u64) -> Result<()> {
        let room = usize::try_from(len).ok().filter(|&room| out.try_reserve_exact(room).is_ok());
        let Some(len) = room else {
            return self.fail(Kind::OutOfMemory(len));
        };
        let buffered = len.min(self.end - self.pos);
        out.extend_from_slice(&self.buf[self.pos..self.pos + buffered]);
        self.pos += buffered;
        // If the buffer is exhausted, read the remainder directly into `out`.
        let (mut filled, full) = (out.len(), out.len() + len - buffered);
        while filled < full {
            self.update_crc();
            out.resize(full.min(filled + BUFFER_BYTES), 0);
            let count = match self.input.read(&mut out[filled..]) {
                Ok(0) => return self.fail(Kind::ShortRead),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return self.fail(Kind::Io(error)),
            };
            if self.crc_enabled {
                self.crc = crc64::update(self.crc, &out[filled..filled + count]);
            }
            self.buf_offset += count as u64;
            filled += count;
        }
        Ok(())
    }

    /// Discards the next `len` bytes.
    #[inline]
    pub(crate) fn skip(&mut self, mut len: u64) -> Result<()> {
        self.check(len)?;
        while len > 0 {
            if self.pos == self.end {
                self.fill(1)?;
            }
            let step = len.min((self.end - self.pos) as u64);
            self.pos += step as usize;
            len -= step;
        }
        Ok(())
    }

    /// Fails if the remaining input is known to be shorter than `len`.
    #[inline]
    fn check(&self, len: u64) -> Result<()> {
        match self.left() {
            Some(left) if len > left => self.fail(Kind::LengthTooLarge { len, left }),
            _ => Ok(()),
        }
    }

    /// Reads a length, or the marker of a special string encoding.
    #[inline]
    fn length_or_special(&mut self) -> Result<LengthOrSpecial> {
        let first = self.byte()?;
        let low = first & !len::SPECIAL;
        Ok(LengthOrSpecial::Length(match first & len::SPECIAL {
            0 => u64::from(low),
            len::BITS_14 => u64::from(low) << 8 | u64::from(self.byte()?),
            len::SPECIAL => return Ok(LengthOrSpecial::Special(low)),
            _ if first == len::BYTES_4 => u64::from(u32::from_be_bytes(self.array()?)),
            _ if first == len::BYTES_8 => u64::from_be_bytes(self.array()?),
            _ => return self.fail(Kind::BadLengthEncoding(first)),
        }))
    }

    /// Reads a length-encoded number, without checking it against the remaining input.
    #[inline]
    pub(crate) fn length(&mut self) -> Result<u64> {
        match self.length_or_special()? {
            LengthOrSpecial::Length(len) => Ok(len),
            LengthOrSpecial::Special(low) => self.fail(Kind::BadLengthEncoding(len::SPECIAL | low)),
        }
    }

    /// Reads an element count, and checks that the remaining input has at least one byte per element.
    #[inline]
    pub(crate) fn count(&mut self) -> Result<u64> {
        let count = self.length()?;
        self.check(count)?;
        Ok(count)
    }

    #[inline(always)]
    pub(crate) fn string(&mut self) -> Result<RdbString<'_>> {
        // Fast path: almost all strings have a one-byte length and are already in the buffer.
        if let [len, rest @ ..] = &self.buf[self.pos..self.end]
            && len & len::SPECIAL == 0
            && usize::from(*len) <= rest.len()
        {
            let from = self.pos + 1;
            self.pos = from + usize::from(*len);
            return Ok(RdbString::Slice(&self.buf[from..self.pos]));
        }
        self.string_slow_path()
    }

    fn string_slow_path(&mut self) -> Result<RdbString<'_>> {
        let len = match self.length_or_special()? {
            LengthOrSpecial::Length(len) => len,
            LengthOrSpecial::Special(encoding) => return self.special_string(encoding),
        };
        if len <= OWNED_FROM as u64 {
            return self.slice(len as usize).map(RdbString::Slice);
        }
        self.check(len)?;
        self.buffer(len).map(RdbString::Buffer)
    }

    fn special_string(&mut self, encoding: u8) -> Result<RdbString<'_>> {
        Ok(match encoding {
            string_enc::INT_8 => RdbString::Int(i64::from(i8::from_le_bytes(self.array()?))),
            string_enc::INT_16 => RdbString::Int(i64::from(i16::from_le_bytes(self.array()?))),
            string_enc::INT_32 => RdbString::Int(i64::from(i32::from_le_bytes(self.array()?))),
            string_enc::LZF => RdbString::Buffer(self.compressed_string()?),
            _ => return self.fail(Kind::BadStringEncoding(encoding)),
        })
    }

    fn compressed_string(&mut self) -> Result<Vec<u8>> {
        let compressed_len = self.length()?;
        let len = self.length()?;
        self.check(compressed_len)?;
        let len = match usize::try_from(len) {
            Ok(0) | Err(_) => return self.fail(Kind::LengthOutOfRange(len)),
            Ok(len) => len,
        };
        let bytes = if compressed_len <= OWNED_FROM as u64 {
            lzf::decompress(self.slice(compressed_len as usize)?, len)
        } else {
            lzf::decompress(&self.buffer(compressed_len)?, len)
        };
        bytes.map_err(|error| self.error(Kind::BadCompression(error)))
    }

    /// Skips a string, decoding only as much as is needed to find its end.
    pub(crate) fn skip_string(&mut self) -> Result<()> {
        match self.length_or_special()? {
            LengthOrSpecial::Length(len) => self.skip(len),
            LengthOrSpecial::Special(encoding) => self.special_string(encoding).map(|_| ()),
        }
    }

    /// Like `skip_string`, but does not check that a compressed string can be decompressed.
    #[inline]
    pub(crate) fn skip_stored_string(&mut self) -> Result<()> {
        match self.length_or_special()? {
            LengthOrSpecial::Length(len) => self.skip(len),
            LengthOrSpecial::Special(string_enc::LZF) => {
                let (compressed_len, _) = (self.length()?, self.length()?);
                self.skip(compressed_len)
            }
            LengthOrSpecial::Special(encoding) => self.special_string(encoding).map(drop),
        }
    }
}

/// The functions for a whole file, which may be compressed.
impl<R: Read> Source<Input<R>> {
    /// Returns the number of consumed bytes of a compressed file, or `None` if the input is plain.
    pub(crate) fn compressed_offset(&self) -> Option<u64> {
        self.input.compressed_offset()
    }

    /// Continues with the contents of an LZ4 frame whose first bytes, `consumed`, were just read. From here on, offsets
    /// refer to the decompressed data. Its size is unknown, and the frame's checksums replace the CRC.
    pub(crate) fn start_frame(&mut self, consumed: &[u8]) {
        self.input.start_frame([consumed, &self.buf[self.pos..self.end]].concat());
        self.buf.resize(BUFFER_BYTES, 0);
        (self.pos, self.end, self.crc_pos, self.buf_offset) = (0, 0, 0, 0);
        (self.limit, self.crc_enabled) = (None, false);
    }

    /// Checks that the LZ4 frame ends here and is intact.
    pub(crate) fn end_frame(&mut self) -> Result<()> {
        match self.input.end_frame() {
            Ok(true) if self.pos == self.end => Ok(()),
            Ok(_) => self.fail(Kind::Io(io::Error::other("the LZ4 data continues after the end of the RDB data"))),
            Err(error) => self.fail(Kind::Io(error)),
        }
    }

    pub(crate) fn input(&mut self) -> &mut R {
        self.input.reader()
    }

    /// Returns the input and the bytes that were read from it but not consumed.
    pub(crate) fn into_parts(mut self) -> (R, Vec<u8>) {
        self.buf.truncate(self.end);
        self.buf.drain(..self.pos);
        (self.input.into_reader(), self.buf)
    }
}

enum LengthOrSpecial {
    Length(u64),
    Special(u8),
}
