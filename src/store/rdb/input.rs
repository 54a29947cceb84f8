//! The input of the RDB decoder, which is plain or compressed as a whole.
//!
//! With `rdbcompression lz4`, Valkey 9.2 writes a header followed by one LZ4 frame that contains the RDB data:
//!
//! ```text
//! "VCS"  version (1)  codec (1: LZ4, 2: Zstandard)  reserved (0)  content (1: RDB)  frame
//! ```
//!
//! Invariants: decompression consumes no byte after the frame, because the commands of an AOF may follow it.
//!
//! Counterpart in Valkey: `compression_stream.c`. C Redis has none.

use std::io::{self, Cursor, Read};

use lz4_flex::frame::{Error as FrameError, FrameDecoder};

/// The start of every compressed file.
pub(super) const COMPRESSED_MAGIC: &[u8] = b"VCS";
/// The header of a file with LZ4 compression.
pub(super) const LZ4_HEADER: &[u8] = b"VCS\x01\x01\x00\x01";
/// The start of an LZ4 frame. A byte of flags follows.
pub(super) const LZ4_FRAME_MAGIC: &[u8] = b"\x04\x22\x4d\x18";
/// The flags of an LZ4 frame that announce block checksums and a content checksum.
pub(super) const LZ4_CHECKSUM_FLAGS: u8 = 0x10 | 0x04;

pub(super) struct Input<R: Read> {
    /// Owns the reader. A plain input bypasses it.
    decoder: FrameDecoder<Compressed<R>>,
    is_compressed: bool,
}

/// The compressed bytes.
struct Compressed<R> {
    /// The bytes that were read from `reader` before the compression was detected.
    read_ahead: Cursor<Vec<u8>>,
    reader: R,
    /// The number of bytes of the file that have been consumed.
    offset: u64,
}

impl<R: Read> Read for Compressed<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = (&mut self.read_ahead).chain(&mut self.reader).read(buf)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl<R: Read> Input<R> {
    pub fn new(reader: R) -> Input<R> {
        let compressed = Compressed { read_ahead: Cursor::default(), reader, offset: 0 };
        Input { decoder: FrameDecoder::new(compressed), is_compressed: false }
    }

    /// Decompresses the rest of the input. `read_ahead` holds the bytes after the header that were already read.
    pub fn start_frame(&mut self, read_ahead: Vec<u8>) {
        let compressed = self.decoder.get_mut();
        (compressed.read_ahead, compressed.offset) = (Cursor::new(read_ahead), LZ4_HEADER.len() as u64);
        self.is_compressed = true;
    }

    /// Reads the end of the frame, which verifies its content checksum. Returns false if the frame has more data.
    pub fn end_frame(&mut self) -> io::Result<bool> {
        self.read(&mut [0]).map(|count| count == 0)
    }

    /// Returns the number of consumed bytes of a compressed file, or `None` if the input is plain.
    pub fn compressed_offset(&self) -> Option<u64> {
        self.is_compressed.then(|| self.decoder.get_ref().offset)
    }

    pub fn reader(&mut self) -> &mut R {
        &mut self.decoder.get_mut().reader
    }

    pub fn into_reader(self) -> R {
        self.decoder.into_inner().reader
    }
}

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if !self.is_compressed {
            return self.reader().read(buf);
        }
        self.decoder.read(buf).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the LZ4 data is truncated"),
            _ if error.get_ref().is_some_and(|cause| cause.is::<FrameError>()) => {
                io::Error::other(format!("the LZ4 data is corrupt ({error})"))
            }
            _ => error,
        })
    }
}

/// A function that receives the number of bytes of RDB data that have been read. An error ends the decoding.
pub type OnRead<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// An input that reports its progress before each read, so that the caller can do other work during one large value.
pub(super) struct Observed<'a> {
    pub input: &'a mut dyn Read,
    pub offset: u64,
    pub on_read: OnRead<'a>,
}

impl Read for Observed<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        (self.on_read)(self.offset)?;
        self.input.read(buf).inspect(|count| self.offset += *count as u64)
    }
}
