//! The loader's fast path: decodes the string entries that lie completely in the reader's buffer, without copying them.
//!
//! Invariants: decoding stops before anything else, including all corrupt data, so only `Reader` reports errors.
//!
//! Counterpart in C Redis: none.

use redstart_base::lzf;
use redstart_base::millis::Millis;

use super::format::{kind, len, op, string_enc};
use super::source::RdbString;
use super::{Loaded, OWNED_FROM, reader};

/// A key with a string of at most `OWNED_FROM` bytes. `Entry` describes the fields.
pub struct StringEntry<'a> {
    pub key: &'a [u8],
    value: RdbString<'a>,
    pub expire: Option<Millis>,
    pub idle: Option<u64>,
    pub frequency: Option<u8>,
    /// The input offset at which the entry ends.
    pub end: u64,
}

impl StringEntry<'_> {
    #[inline]
    pub fn value(&self) -> Loaded<'_> {
        match &self.value {
            RdbString::Int(value) => Loaded::Int(*value),
            RdbString::Slice(bytes) => reader::string(bytes),
            RdbString::Buffer(bytes) => reader::string(bytes),
        }
    }
}

/// An iterator over the string entries at the start of some RDB data.
pub struct BufferedStrings<'a> {
    pub(super) rest: &'a [u8],
    /// The input offset at which `rest` ends.
    pub(super) end: u64,
}

impl<'a> Iterator for BufferedStrings<'a> {
    type Item = StringEntry<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<StringEntry<'a>> {
        let mut input = Cursor(self.rest);
        let (mut expire, mut idle, mut frequency) = (None, None, None);
        loop {
            match input.byte()? {
                kind::STRING => break,
                op::EXPIRE_MS => expire = Some(Millis(i64::from_le_bytes(input.array()?))),
                op::IDLE => idle = Some(input.length()? as u64),
                op::FREQ => frequency = Some(input.byte()?),
                _ => return None,
            }
        }
        let (key, value) = (input.plain_string()?, input.string()?);
        self.rest = input.0;
        Some(StringEntry { key, value, expire, idle, frequency, end: self.end - self.rest.len() as u64 })
    }
}

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    #[inline(always)]
    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    #[inline(always)]
    fn length(&mut self) -> Option<usize> {
        let first = self.byte()?;
        match first & len::SPECIAL {
            0 => Some(first.into()),
            len::BITS_14 => Some(u16::from_be_bytes([first & !len::SPECIAL, self.byte()?]).into()),
            _ if first == len::BYTES_4 => Some(u32::from_be_bytes(self.array()?) as usize),
            _ => None,
        }
    }

    #[inline(always)]
    fn plain_string(&mut self) -> Option<&'a [u8]> {
        let len = self.length().filter(|len| *len <= OWNED_FROM)?;
        self.0.split_off(..len)
    }

    #[inline(always)]
    fn string(&mut self) -> Option<RdbString<'a>> {
        if *self.0.first()? < len::SPECIAL {
            return self.plain_string().map(RdbString::Slice);
        }
        Some(match self.byte()? & !len::SPECIAL {
            string_enc::INT_8 => RdbString::Int(i8::from_le_bytes(self.array()?).into()),
            string_enc::INT_16 => RdbString::Int(i16::from_le_bytes(self.array()?).into()),
            string_enc::INT_32 => RdbString::Int(i32::from_le_bytes(self.array()?).into()),
            string_enc::LZF => {
                let compressed_len = self.length()?;
                let len = self.length().filter(|len| (1..=OWNED_FROM).contains(len))?;
                RdbString::Buffer(lzf::decompress(self.0.split_off(..compressed_len)?, len).ok()?)
            }
            _ => return None,
        })
    }
}
