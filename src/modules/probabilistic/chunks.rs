//! The transfer of a Bloom or Cuckoo filter in chunks, for SCANDUMP, LOADCHUNK and AOF rewrites.
//!
//! The first chunk is a header, and has cursor 1. The other chunks hold the arrays of the sub-filters in order. No chunk
//! spans two arrays. The cursor of a chunk is 1 plus the number of array bytes up to the end of that chunk.
//!
//! Counterpart in C Redis: `SBChain_GetEncodedChunk` and `CF_GetEncodedChunk` in RedisBloom.

use redstart_base::resp::ReplyBuf;
use redstart_store::value::module::{CommandWriter, LoadError};

pub(super) const HEADER_CURSOR: i64 = 1;
const MAX_CHUNK_LEN: usize = 16 << 20;

/// A filter that consists of a header and byte arrays with arbitrary contents.
pub(super) trait Chunked {
    fn header(&self) -> Vec<u8>;
    fn arrays(&self) -> impl Iterator<Item = &[u8]>;
    fn arrays_mut(&mut self) -> impl Iterator<Item = &mut [u8]>;

    /// Returns the chunk that follows `cursor` together with its own cursor, or `None` if there is no such chunk.
    fn chunk_after(&self, cursor: i64) -> Option<(i64, &[u8])> {
        let mut offset = usize::try_from(cursor.checked_sub(HEADER_CURSOR)?).ok()?;
        for array in self.arrays() {
            if offset < array.len() {
                let chunk = &array[offset..array.len().min(offset + MAX_CHUNK_LEN)];
                return Some((cursor + chunk.len() as i64, chunk));
            }
            offset -= array.len();
        }
        None
    }

    /// Copies `chunk` to the position that `cursor` describes. Changes nothing if it fails.
    fn load_chunk(&mut self, cursor: i64, chunk: &[u8]) -> Result<(), ChunkError> {
        let start = cursor.checked_sub(HEADER_CURSOR + chunk.len() as i64).filter(|_| !chunk.is_empty());
        let mut offset = start.and_then(|start| usize::try_from(start).ok()).ok_or(ChunkError::Malformed)?;
        for array in self.arrays_mut() {
            if offset < array.len() {
                array.get_mut(offset..offset + chunk.len()).ok_or(ChunkError::TooLong)?.copy_from_slice(chunk);
                return Ok(());
            }
            offset -= array.len();
        }
        Err(ChunkError::PastEnd)
    }

    /// Writes the filter as a sequence of LOADCHUNK commands with the name `command`.
    fn write_commands(&self, command: &[u8], key: &[u8], out: &mut dyn CommandWriter) {
        let mut cursor = HEADER_CURSOR;
        out.command(&[command, key, cursor.to_string().as_bytes(), &self.header()]);
        for chunk in self.arrays().flat_map(|array| array.chunks(MAX_CHUNK_LEN)) {
            cursor += chunk.len() as i64;
            out.command(&[command, key, cursor.to_string().as_bytes(), chunk]);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChunkError {
    /// The chunk is empty, or would begin before the first array.
    Malformed,
    /// The chunk begins after the last array.
    PastEnd,
    /// The chunk extends past the end of the array in which it begins.
    TooLong,
}

/// Appends a SCANDUMP reply.
pub(super) fn reply_chunk(reply: &mut ReplyBuf, cursor: i64, chunk: Option<&[u8]>) {
    reply.array(2);
    reply.int(cursor);
    match chunk {
        Some(chunk) => reply.bulk(chunk),
        None => reply.null(),
    }
}

/// Reads the packed little-endian fields of a header.
pub(super) struct HeaderReader<'a>(pub &'a [u8]);

impl HeaderReader<'_> {
    /// Reads an unsigned integer of `len` bytes, at most 8.
    pub(super) fn unsigned(&mut self, len: usize) -> Result<u64, LoadError> {
        let bytes = self.0.split_off(..len).ok_or("the header is too short")?;
        Ok(bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    pub(super) fn double(&mut self) -> Result<f64, LoadError> {
        self.unsigned(8).map(f64::from_bits)
    }

    /// Fails if any bytes are left.
    pub(super) fn finish(self) -> Result<(), LoadError> {
        super::require(self.0.is_empty(), "the header is too long")
    }
}

/// Appends fields to a header. Each is given as its value and its length in bytes.
pub(super) fn pack(header: &mut Vec<u8>, fields: &[(u64, usize)]) {
    for (value, len) in fields {
        header.extend_from_slice(&value.to_le_bytes()[..*len]);
    }
}
