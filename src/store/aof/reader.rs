//! Batched parser for the commands of an AOF file.
//!
//! `Reader` reads large chunks, parses complete commands in place, and reports the file offsets of each. With a
//! `Verifier`, it checks all input against the checksums and never returns data known to be corrupt. The caller tracks
//! open MULTI blocks.
//!
//! Invariants: only multibulk commands in the exact form that a server writes are accepted. A declared length reserves
//! no memory; the buffer doubles only when a single command fills it. After an error, later calls also return an error.
//!
//! Counterpart in C Redis: the parsing half of `loadSingleAppendOnlyFile`.
//!
//! ```text
//!  *3 $3 SET ...   *2 $4 INCR ...   #TS:1700000000   *3 $3 SET ...   *3 $3 SE
//!  └── Chunk::Commands, up to 32 ┘  └ Annotation ┘   └ Commands ┘    └ Truncated: its offset
//! ```

use std::fmt;
use std::io::{self, Read};

use redstart_base::errors::reason;
use redstart_base::num;
use redstart_base::resp::request::{StrictEnd, parse_strict};
use redstart_base::resp::{Batch, Partial, Span};

use super::checksum::{Damage, Verifier};
use super::fault::{Fault, FaultKind, MAX_ANNOTATION, diagnose};

/// Number of bytes requested per read.
const CHUNK_BYTES: usize = 1024 * 1024;

pub struct Reader<R> {
    source: R,
    /// Read buffer. Only the first `filled` bytes hold data.
    buf: Vec<u8>,
    filled: usize,
    /// Index in `buf` of the first byte that has not been returned yet.
    at: usize,
    /// File offset of the start of `buf`.
    base: u64,
    eof: bool,
    partial: Option<Box<Partial>>,
    batch: Batch,
    /// Number of line terminators in the commands returned so far.
    lines: u64,
    verifier: Option<Verifier>,
    damage: Option<Damage>,
    fault: Option<Fault>,
}

/// The next item in the file.
pub enum Chunk<'a> {
    Commands(Commands<'a>),
    Annotation(Annotation<'a>),
    /// The file ends after a complete command.
    End,
}

/// A non-empty batch of consecutive commands.
#[derive(Clone, Copy)]
pub struct Commands<'a> {
    buf: &'a [u8],
    batch: &'a Batch,
    /// File offset of the start of `buf`.
    base: u64,
    /// Index in `buf` of the first command.
    first: usize,
}

/// A metadata line that starts with `#` and does not affect the dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Annotation<'a> {
    pub(crate) offset: u64,
    /// The line without its terminator.
    pub line: &'a [u8],
}

#[derive(Debug)]
pub enum ReadError {
    Io(io::Error),
    /// The file ends within a command.
    Truncated(Fault),
    /// The file contains bytes that are not a valid command.
    Format(Fault),
    /// The data does not match its checksum.
    Damaged(Damage),
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Io(error) => write!(f, "{}", reason(error)),
            ReadError::Truncated(fault) => write!(f, "{} (at byte {})", fault.kind, fault.at),
            ReadError::Format(fault) => write!(f, "{} (at byte {})", fault.kind, fault.at),
            ReadError::Damaged(damage) => write!(f, "{damage}"),
        }
    }
}

impl std::error::Error for ReadError {}

impl<'a> Commands<'a> {
    pub fn len(&self) -> usize {
        self.batch.len()
    }

    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Returns the read buffer that holds the arguments of these commands.
    pub fn buf(&self) -> &'a [u8] {
        self.buf
    }

    pub fn batch(&self) -> &'a Batch {
        self.batch
    }

    #[inline]
    pub fn spans(&self, i: usize) -> &'a [Span] {
        self.batch.spans(self.batch.command(i))
    }

    /// Returns argument `arg` of command `i`, if it exists. Argument 0 is the command name.
    #[inline]
    pub(crate) fn arg(&self, i: usize, arg: usize) -> Option<&'a [u8]> {
        self.spans(i).get(arg).map(|span| span.of(self.buf))
    }

    /// Returns the file offset at which command `i` starts.
    #[inline]
    pub fn start(&self, i: usize) -> u64 {
        self.base + if i == 0 { self.first as u64 } else { u64::from(self.batch.command(i - 1).end) }
    }

    /// Returns the file offset at which command `i` ends.
    #[inline]
    pub fn end(&self, i: usize) -> u64 {
        self.base + u64::from(self.batch.command(i).end)
    }
}

impl Annotation<'_> {
    /// Returns the Unix time of a `#TS:` annotation, which applies to the commands after it. Returns `None` for other
    /// annotations.
    pub fn timestamp(&self) -> Option<i64> {
        num::parse_i64(self.line.strip_prefix(b"#TS:")?)
    }
}

impl<R: Read> Reader<R> {
    /// Creates a reader for `source`, which must be positioned at byte `offset` of the file, after any RDB preamble.
    pub fn new(source: R, offset: u64) -> Reader<R> {
        Reader {
            source,
            buf: vec![0; CHUNK_BYTES],
            filled: 0,
            at: 0,
            base: offset,
            eof: false,
            partial: None,
            batch: Batch::default(),
            lines: 0,
            verifier: None,
            damage: None,
            fault: None,
        }
    }

    /// Enables checksum verification.
    ///
    /// # Panics
    /// Panics unless `verifier` has consumed exactly the bytes that precede the next read.
    pub fn verified(mut self, verifier: Verifier) -> Reader<R> {
        assert_eq!(
            verifier.offset(),
            self.base + self.filled as u64,
            "the verifier must have consumed all preceding bytes"
        );
        self.verifier = Some(verifier);
        self
    }

    /// Returns the next batch of commands, the next annotation or the end of the file. The caller must execute the
    /// commands before the next call.
    // This cannot be an `Iterator`, because the items borrow from the reader.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Chunk<'_>, ReadError> {
        loop {
            if let Some(fault) = self.fault {
                return Err(ReadError::Format(fault));
            }
            let usable_len = self.usable_len();
            if self.at < usable_len {
                if self.partial.is_none() && self.buf[self.at] == b'#' {
                    if let Some(end) = self.annotation_end(usable_len)? {
                        return Ok(Chunk::Annotation(self.take_annotation(end)));
                    }
                } else {
                    let first = self.at;
                    let (at, end) = parse_strict(&self.buf[..usable_len], first, &mut self.partial, &mut self.batch);
                    if !self.batch.is_empty() {
                        self.at = at;
                        self.lines += (self.batch.len() + 2 * self.batch.arg_count()) as u64;
                        return Ok(Chunk::Commands(Commands {
                            buf: &self.buf,
                            batch: &self.batch,
                            base: self.base,
                            first,
                        }));
                    }
                    // The parser also stops at an annotation (`#`), which is not an error.
                    if end == StrictEnd::NotACommand && self.buf[self.at] != b'#' {
                        return Err(self.classify_error()?);
                    }
                }
            }
            if let Some(damage) = self.damage {
                return Err(ReadError::Damaged(damage));
            }
            if self.eof {
                return self.end();
            }
            self.fill()?;
        }
    }

    /// Returns the file offset of the first byte that has not been returned yet.
    pub fn offset(&self) -> u64 {
        self.base + self.at as u64
    }

    /// Returns the number of line terminators in the commands returned so far, as `redis-check-aof` counts them.
    #[cfg(test)]
    pub(crate) fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the verification state for the bytes read so far.
    pub fn verifier(&self) -> Option<&Verifier> {
        self.verifier.as_ref()
    }

    pub fn into_verifier(self) -> Option<Verifier> {
        self.verifier
    }

    /// Returns the length of the buffer prefix that is not known to be corrupt.
    fn usable_len(&self) -> usize {
        match self.damage {
            Some(damage) => (damage.from.saturating_sub(self.base) as usize).min(self.filled),
            None => self.filled,
        }
    }

    /// Returns the index after the current annotation's line terminator, or `None` if the line is still incomplete.
    fn annotation_end(&mut self, usable_len: usize) -> Result<Option<usize>, ReadError> {
        let line = &self.buf[self.at..usable_len.min(self.at + MAX_ANNOTATION)];
        match line.iter().position(|&b| b == b'\n') {
            Some(i) => Ok(Some(self.at + i + 1)),
            None if line.len() == MAX_ANNOTATION => Err(self.classify_error()?),
            None => Ok(None),
        }
    }

    fn take_annotation(&mut self, end: usize) -> Annotation<'_> {
        let offset = self.offset();
        let line = &self.buf[self.at..end - 1];
        self.at = end;
        Annotation { offset, line: line.trim_suffix(b"\r") }
    }

    /// Builds the error for invalid input at `self.at`. Reads ahead until the checksum of these bytes can be verified,
    /// because a checksum mismatch is reported in preference to a format error.
    #[cold]
    fn classify_error(&mut self) -> Result<ReadError, ReadError> {
        let fault = self.diagnose();
        self.fault = Some(fault);
        while self.damage.is_none()
            && !self.eof
            && self.verifier.as_mut().is_some_and(|v| v.has_pending_record() && v.verified_offset() <= fault.at)
        {
            self.at = self.filled;
            self.fill()?;
        }
        match self.damage {
            Some(damage) if damage.from <= fault.at => {
                self.fault = None;
                self.at = self.filled;
                Ok(ReadError::Damaged(damage))
            }
            _ => Ok(ReadError::Format(fault)),
        }
    }

    fn diagnose(&self) -> Fault {
        diagnose(&self.buf[self.at..self.filled], self.offset(), self.lines)
    }

    fn end(&mut self) -> Result<Chunk<'_>, ReadError> {
        if self.at == self.filled {
            return Ok(Chunk::End);
        }
        let fault = self.diagnose();
        Err(if fault.is_truncation() { ReadError::Truncated(fault) } else { ReadError::Format(fault) })
    }

    /// Moves the unconsumed bytes to the front of the buffer and reads more data after them.
    fn fill(&mut self) -> Result<(), ReadError> {
        let left = self.filled - self.at;
        if self.at > 0 {
            self.buf.copy_within(self.at..self.filled, 0);
            self.base += self.at as u64;
            (self.at, self.filled) = (0, left);
            if self.buf.len() > CHUNK_BYTES && left <= CHUNK_BYTES / 2 {
                self.buf.truncate(CHUNK_BYTES);
                self.buf.shrink_to_fit();
            }
        }
        if self.filled == self.buf.len() {
            self.grow()?;
        }
        let read = loop {
            match self.source.read(&mut self.buf[self.filled..]) {
                Ok(read) => break read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(ReadError::Io(error)),
            }
        };
        self.eof = read == 0;
        let bytes = &self.buf[self.filled..self.filled + read];
        if let Some(verifier) = self.verifier.as_mut()
            && self.damage.is_none()
        {
            self.damage = verifier.feed(bytes).err();
            if self.damage.is_some() {
                // Discard the partially parsed command, because it may extend into the corrupt range.
                self.partial = None;
            }
        }
        self.filled += read;
        Ok(())
    }

    /// Doubles the buffer when a single command fills it.
    fn grow(&mut self) -> Result<(), ReadError> {
        let len = (self.buf.len() * 2).min(u32::MAX as usize);
        if len == self.buf.len() {
            let fault = Fault { kind: FaultKind::TooLong, at: self.offset(), ..self.diagnose() };
            self.fault = Some(fault);
            return Err(ReadError::Format(fault));
        }
        if self.buf.try_reserve_exact(len - self.buf.len()).is_err() {
            return Err(ReadError::Io(io::ErrorKind::OutOfMemory.into()));
        }
        self.buf.resize(len, 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
