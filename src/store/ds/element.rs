//! [`Elem`]: a listpack element, which is an integer or a string, and its encoding.
//!
//! Both packed formats ([`super::pack`] and [`super::listpack`]) are sequences of such elements, and add their own
//! counts, back-lengths and terminators. A sequence of encoded elements without any of those is called a run.
//!
//! Invariants: [`Elem::parse`] turns every canonical 64-bit decimal integer into an [`Elem::Int`]. [`encode`] writes
//! the unique shortest encoding. [`decode`] also accepts longer encodings, rejects invalid ones and never reads past
//! its input.
//!
//! Counterpart in C Redis: `lpEncodeGetType`, `lpGet`.
//!
//! ```text
//! 0nnnnnnn                         integer from 0 to 127
//! 10nnnnnn                         string of n bytes
//! 110nnnnn n                       signed 13-bit integer (big endian)
//! 1110nnnn n                       string of n bytes (big endian)
//! F0 u32                           string of n bytes (little endian)
//! F1 i16, F2 i24, F3 i32, F4 i64   integer (little endian)
//! ```

mod walk;

use std::num::NonZeroUsize;

pub(super) use walk::{after, find, find_triple};

use redstart_base::hash::HashSeed;
use redstart_base::{copy, num};

use super::buffer;

/// The byte offset of an element in a listpack. It stays valid until the bytes before that offset are modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pos(pub(super) u32);

impl Pos {
    #[inline]
    pub(super) fn at(offset: usize) -> Pos {
        Pos(offset as u32)
    }

    #[inline]
    pub(super) fn offset(self) -> usize {
        self.0 as usize
    }
}

/// A buffer large enough for any `i64` in decimal.
pub type DigitBuf = [u8; 24];

/// An element of a listpack: an integer or a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elem<'a> {
    Int(i64),
    Str(&'a [u8]),
}

impl<'a> Elem<'a> {
    /// Converts a string to an element, using `Int` if the string is a canonical integer.
    #[inline(always)]
    pub fn parse(string: &'a [u8]) -> Elem<'a> {
        // An integer has at most 20 characters and starts with a digit or a minus sign.
        match string.first() {
            Some(b'0'..=b'9' | b'-') if string.len() <= num::MAX_DECIMAL_LEN => {
                num::parse_i64(string).map_or(Elem::Str(string), Elem::Int)
            }
            _ => Elem::Str(string),
        }
    }

    /// Returns the element as [`Elem::parse`] would produce it, so that a string of a decimal integer becomes an `Int`.
    /// Hash tables store integers as strings, and RDB files may do so too.
    #[inline(always)]
    pub(crate) fn canonical(self) -> Elem<'a> {
        if let Elem::Str(string) = self { Elem::parse(string) } else { self }
    }

    /// Hashes the element. An `Int` and the `Str` of the same number hash differently, so first normalize the element
    /// with `canonical`.
    #[inline(always)]
    pub(crate) fn hash(self, seed: &HashSeed) -> u64 {
        match self {
            Elem::Int(value) => seed.quick_hash(&value.to_le_bytes()),
            Elem::Str(string) => seed.quick_hash(string),
        }
    }

    #[inline]
    pub(crate) fn eq_bytes(self, string: &[u8]) -> bool {
        match self {
            Elem::Str(own) => own == string,
            Elem::Int(own) => num::parse_i64(string) == Some(own),
        }
    }

    /// Returns the element as a string. An integer is formatted into `buf`.
    #[inline]
    pub fn to_bytes<'b>(self, buf: &'b mut DigitBuf) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Elem::Str(own) => own,
            Elem::Int(value) => {
                let digits: &mut num::IntBuf =
                    (&mut buf[..num::MAX_DECIMAL_LEN]).try_into().expect("the slice has the length of an IntBuf");
                num::format_i64(value, digits)
            }
        }
    }

    /// Appends the element to `out` as a string.
    #[inline]
    pub(crate) fn write_to(self, out: &mut Vec<u8>) {
        match self {
            Elem::Str(own) => out.extend_from_slice(own),
            Elem::Int(value) => num::write_i64(out, value),
        }
    }

    pub fn to_vec(self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_to(&mut out);
        out
    }

    /// Returns the length of the element as a string.
    #[inline]
    pub fn str_len(self) -> usize {
        match self {
            Elem::Str(own) => own.len(),
            Elem::Int(value) => num::digits10_i64(value),
        }
    }

    /// Returns the value if the element is an integer.
    #[inline]
    pub fn as_int(self) -> Option<i64> {
        match self {
            Elem::Int(value) => Some(value),
            Elem::Str(_) => None,
        }
    }
}

/// A string to search for in a listpack. It is parsed as an integer once, instead of once per comparison.
#[derive(Clone, Copy)]
pub(crate) struct Needle<'a> {
    string: &'a [u8],
    int: Option<i64>,
}

impl<'a> Needle<'a> {
    #[inline]
    pub fn new(string: &'a [u8]) -> Needle<'a> {
        Needle { string, int: Elem::parse(string).as_int() }
    }

    #[inline]
    pub fn matches(&self, elem: Elem<'_>) -> bool {
        match elem {
            Elem::Str(own) => own.len() == self.string.len() && own.last() == self.string.last() && own == self.string,
            Elem::Int(own) => self.int == Some(own),
        }
    }
}

/// Strings shorter than this have a one-byte header.
const SHORT: usize = 1 << 6;
/// Strings shorter than this have a header of at most two bytes.
const MIDDLE: usize = 1 << 12;
const LONG_HEAD: usize = 5;

/// A buffer for an element's header, including the value of an integer: at most nine bytes.
pub(super) type Head = [u8; 9];

/// Writes the element's header into `head` and returns its length. The bytes of a string are not included.
#[inline]
pub(super) fn head(elem: Elem<'_>, head: &mut Head) -> usize {
    match elem {
        Elem::Str(string) if string.len() < SHORT => {
            head[0] = 0x80 | string.len() as u8;
            1
        }
        Elem::Str(string) if string.len() < MIDDLE => {
            head[0] = 0xe0 | (string.len() >> 8) as u8;
            head[1] = string.len() as u8;
            2
        }
        Elem::Str(string) => {
            head[0] = 0xf0;
            head[1..LONG_HEAD].copy_from_slice(&(string.len() as u32).to_le_bytes());
            LONG_HEAD
        }
        Elem::Int(value) => int_head(value, head),
    }
}

#[inline]
fn int_head(value: i64, head: &mut Head) -> usize {
    let (first, len) = int_encoding(value);
    head[0] = first;
    head[1..].copy_from_slice(&value.to_le_bytes());
    len
}

/// Returns the first byte and the length of an integer's encoding. The other bytes are the lowest bytes of the value,
/// in little-endian order.
#[inline(always)]
fn int_encoding(value: i64) -> (u8, usize) {
    match value {
        0..=127 => (value as u8, 1),
        -4096..=4095 => (0xc0 | (value >> 8) as u8 & 0x1f, 2),
        -0x8000..=0x7fff => (0xf1, 3),
        -0x80_0000..=0x7f_ffff => (0xf2, 4),
        -0x8000_0000..=0x7fff_ffff => (0xf3, 5),
        _ => (0xf4, 9),
    }
}

/// Returns the header byte and payload of an element with a one-byte header, which is the common case.
#[inline]
pub(super) fn short(elem: Elem<'_>) -> Option<(u8, &[u8])> {
    match elem {
        Elem::Str(string) if string.len() < SHORT => Some((0x80 | string.len() as u8, string)),
        Elem::Int(value @ 0..=127) => Some((value as u8, &[])),
        _ => None,
    }
}

/// Returns the number of bytes that [`encode`] appends.
#[inline]
pub(crate) fn encoded_len(elem: Elem<'_>) -> usize {
    match elem {
        Elem::Str(string) if string.len() < SHORT => 1 + string.len(),
        Elem::Str(string) if string.len() < MIDDLE => 2 + string.len(),
        Elem::Str(string) => LONG_HEAD + string.len(),
        Elem::Int(value) => int_encoding(value).1,
    }
}

/// Appends the encoding of an element.
#[inline(always)]
pub(crate) fn encode(out: &mut Vec<u8>, elem: Elem<'_>) {
    if let Some((head, string)) = short(elem) {
        return copy::append_short(out, head, string);
    }
    match elem {
        Elem::Int(value) => encode_wide_int(out, value),
        Elem::Str(string) => encode_long_string(out, string),
    }
}

#[inline(never)]
fn encode_wide_int(out: &mut Vec<u8>, value: i64) {
    let ((first, len), start) = (int_encoding(value), out.len());
    if out.capacity() - start >= size_of::<Head>() {
        // Fixed-size writes from registers avoid a call to `memcpy`, and a store-forwarding stall on a temporary buffer.
        out.push(first);
        out.extend_from_slice(&value.to_le_bytes());
        out.truncate(start + len);
    } else {
        out.push(first);
        out.extend_from_slice(&value.to_le_bytes()[..len - 1]);
    }
}

#[inline(never)]
fn encode_long_string(out: &mut Vec<u8>, string: &[u8]) {
    let mut buf = Head::default();
    let len = head(Elem::Str(string), &mut buf);
    buf[..len].iter().for_each(|byte| out.push(*byte));
    copy::append(out, string);
}

/// Decodes the element at the start of `bytes`. Returns it with its encoded length, or `None` if it is invalid or
/// truncated.
#[inline(always)]
pub(crate) fn decode(bytes: &[u8]) -> Option<(Elem<'_>, usize)> {
    match *bytes.first()? {
        head @ 0x00..=0x7f => Some((Elem::Int(i64::from(head)), 1)),
        head @ 0x80..=0xbf => {
            let end = usize::from(head) - 0x7f;
            Some((Elem::Str(bytes.get(1..end)?), end))
        }
        head @ 0xe0..=0xf0 => {
            let string = long_string(head, bytes)?;
            Some((Elem::Str(string), string.len() + if head == 0xf0 { LONG_HEAD } else { 2 }))
        }
        head => wide_int(head, bytes).map(|(value, len)| (Elem::Int(value), len.get())),
    }
}

// `long_string` and `wide_int` return values that fit in two registers. Returning an `Elem` would go through memory and
// slow down the common cases in `decode` too.
#[inline(never)]
fn long_string(head: u8, bytes: &[u8]) -> Option<&[u8]> {
    if head == 0xf0 {
        let (len, rest) = bytes[1..].split_first_chunk()?;
        return rest.get(..u32::from_le_bytes(*len) as usize);
    }
    let (low, rest) = bytes[1..].split_first()?;
    rest.get(..usize::from(u16::from_be_bytes([head & 0x0f, *low])))
}

#[inline(never)]
fn wide_int(head: u8, bytes: &[u8]) -> Option<(i64, NonZeroUsize)> {
    let (value, len) = match (head, &bytes[1..]) {
        (0xc0..=0xdf, &[low, ..]) => (i64::from(i16::from_be_bytes([head, low]) << 3 >> 3), 2),
        (0xf1, rest) => (i16::from_le_bytes(*rest.first_chunk()?).into(), 3),
        // Read four bytes including the header byte, then shift the header out.
        (0xf2, _) => ((i32::from_le_bytes(*bytes.first_chunk()?) >> 8).into(), 4),
        (0xf3, rest) => (i32::from_le_bytes(*rest.first_chunk()?).into(), 5),
        (0xf4, rest) => (i64::from_le_bytes(*rest.first_chunk()?), 9),
        _ => return None,
    };
    Some((value, NonZeroUsize::new(len)?))
}

/// Returns the encoded length of the element at the start of `bytes`. The element must be validly encoded.
#[inline(always)]
pub(super) fn skip(bytes: &[u8]) -> usize {
    match bytes[0] {
        head @ 0x80..=0xbf => usize::from(head) - 0x7f,
        0x00..=0x7f => 1,
        head => match INT_LENS[usize::from(head)] {
            0 if head != 0xf0 => 2 + (usize::from(head & 0x0f) << 8 | usize::from(bytes[1])),
            0 => skip_long(bytes),
            len => usize::from(len),
        },
    }
}

/// Returns true if one of every `step` elements of `run` has the encoding `encoded`.
#[cold]
pub(crate) fn contains_encoded(mut run: &[u8], encoded: &[u8], step: usize) -> bool {
    while !run.is_empty() && !run.starts_with(encoded) {
        (0..step).for_each(|_| run = &run[skip(run)..]);
    }
    !run.is_empty()
}

/// The encoded lengths of multi-byte integers, indexed by header byte. Without a table the compiler emits a long chain
/// of comparisons, which every step of a search would pay for.
static INT_LENS: [u8; 256] = {
    let mut lens = [0; 256];
    let mut head = 0xc0;
    while head < 0xe0 {
        lens[head] = 2;
        head += 1;
    }
    (lens[0xf1], lens[0xf2], lens[0xf3], lens[0xf4]) = (3, 4, 5, 9);
    lens
};

#[cold]
#[inline(never)]
fn skip_long(bytes: &[u8]) -> usize {
    LONG_HEAD + u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize
}

/// Fast path for listpack validation. Returns the encoded length of the first element if it is shorter than 32 bytes
/// and certain to be canonical (encoded as [`Elem::parse`] and [`encode`] would encode it). Returns `None` if the
/// caller must decode the element to decide.
#[inline(always)]
pub(super) fn canonical_len(bytes: &[u8; 32]) -> Option<usize> {
    let word = i64::from_le_bytes(*bytes.first_chunk().expect("32 bytes contain an 8-byte chunk"));
    // Returns true if the `bits`-bit integer after the header byte does not fit in `fewer` bits. In that case it has no
    // shorter encoding.
    let needs = |bits: u32, fewer: u32| !matches!(word << (56 - bits) >> (64 - bits) >> (fewer - 1), 0 | -1);
    match bytes[0] {
        head @ 0x80..=0x9e => {
            let len = usize::from(head) - 0x7f;
            (!matches!(bytes[1], b'-'..=b'9') || !bytes[len - 1].is_ascii_digit()).then_some(len)
        }
        0x00..=0x7f => Some(1),
        0xc0 => (bytes[1] > 0x7f).then_some(2),
        0xc1..=0xdf => Some(2),
        0xf1 => needs(16, 13).then_some(3),
        0xf2 => needs(24, 16).then_some(4),
        0xf3 => needs(32, 24).then_some(5),
        0xf4 => i32::try_from(i64::from_le_bytes(*bytes[1..].first_chunk()?)).is_err().then_some(9),
        _ => None,
    }
}

/// Resizes the `old` bytes at offset `at` to `new` bytes, shifting the rest. The contents of the resized range are
/// unspecified.
#[inline]
pub(super) fn make_room(bytes: &mut Vec<u8>, at: usize, old: usize, new: usize) {
    let len = bytes.len();
    if new > old {
        buffer::reserve(bytes, new - old);
        bytes.resize(len + new - old, 0);
        bytes.copy_within(at + old..len, at + new);
    } else if new < old {
        bytes.copy_within(at + old.., at + new);
        bytes.truncate(len - (old - new));
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    /// The expected bytes come from Redis 7.0.15: DUMP of one-element lists, with the back-length removed.
    #[test]
    fn element_encodings_match_redis() {
        let long = [b'x'; 64];
        let cases: &[(&[u8], &[u8])] = &[
            (b"", b"\x80"),
            (b"abc", b"\x83abc"),
            (b"0", b"\x00"),
            (b"127", b"\x7f"),
            (b"128", b"\xc0\x80"),
            (b"-1", b"\xdf\xff"),
            (b"-4096", b"\xd0\x00"),
            (b"4095", b"\xcf\xff"),
            (b"4096", b"\xf1\x00\x10"),
            (b"-32768", b"\xf1\x00\x80"),
            (b"32768", b"\xf2\x00\x80\x00"),
            (b"-8388608", b"\xf2\x00\x00\x80"),
            (b"8388608", b"\xf3\x00\x00\x80\x00"),
            (b"2147483648", b"\xf4\x00\x00\x00\x80\x00\x00\x00\x00"),
            (b"01", b"\x8201"),
            (b"-0", b"\x82-0"),
            (b"9223372036854775808", b"\x939223372036854775808"),
        ];
        for (string, encoded) in cases {
            let mut out = Vec::new();
            encode(&mut out, Elem::parse(string));
            assert_eq!(out, *encoded, "{}", string.escape_ascii());
        }
        let mut out = Vec::new();
        encode(&mut out, Elem::parse(&long));
        assert_eq!(out[..2], [0xe0, 64]);
        out.clear();
        encode(&mut out, Elem::Str(&vec![1; 4096]));
        assert_eq!(out[..5], [0xf0, 0, 16, 0, 0]);
    }

    #[test]
    fn element_encoding_round_trips() {
        let mut rng = Rng::new(5);
        let mut strings: Vec<Vec<u8>> = [0, 1, 62, 63, 64, 65, 4095, 4096, 70_000].map(|n| vec![b'7'; n]).into();
        for shift in 0..64 {
            for delta in [-1i64, 0, 1] {
                let value = (1i64 << shift).wrapping_add(delta);
                strings.extend([value.to_string().into_bytes(), value.wrapping_neg().to_string().into_bytes()]);
            }
        }
        for _ in 0..500 {
            let mut string = vec![0; rng.index(90)];
            rng.fill(&mut string);
            strings.push(string);
        }
        for string in strings {
            let elem = Elem::parse(&string);
            let mut out = Vec::new();
            encode(&mut out, elem);
            assert_eq!((out.len(), out.len()), (encoded_len(elem), skip(&out)));
            out.push(0xff);
            let (back, len) = decode(&out).unwrap();
            assert_eq!((back, len), (elem, out.len() - 1));
            assert_eq!(back.to_bytes(&mut [0; 24]), string);
            assert_eq!((back.to_vec(), back.str_len()), (string.clone(), string.len()));
            assert!(back.eq_bytes(&string) && Needle::new(&string).matches(back));
            assert!(!back.eq_bytes(b"other") && !Needle::new(b"other").matches(back));
            // A truncated encoding is rejected.
            for cut in [0, len / 2, len - 1] {
                assert_eq!(decode(&out[..cut]), None, "{cut} of {len}");
            }
        }
    }

    #[test]
    fn decode_of_random_bytes_is_consistent_or_fails() {
        let mut rng = Rng::new(6);
        for _ in 0..50_000 {
            let mut bytes = vec![0; rng.index(14)];
            rng.fill(&mut bytes);
            let mut padded = [0; 32];
            padded[..bytes.len()].copy_from_slice(&bytes);
            if let Some(len) = canonical_len(&padded) {
                let mut again = Vec::new();
                encode(&mut again, decode(&padded[..31]).unwrap().0.canonical());
                assert_eq!(again, padded[..len]);
            }
            if let Some((elem, len)) = decode(&bytes) {
                assert!(len <= bytes.len());
                assert_eq!(skip(&bytes), len);
                let mut again = Vec::new();
                encode(&mut again, elem);
                assert!(again.len() <= len, "encode writes the shortest encoding");
            }
        }
        for head in 0xf5..=0xff {
            assert_eq!(decode(&[head, 0, 0, 0, 0, 0, 0, 0, 0, 0]), None);
        }
    }

    #[test]
    fn make_room_grows_and_shrinks_a_range() {
        let mut bytes = b"abcdef".to_vec();
        make_room(&mut bytes, 2, 1, 3);
        assert_eq!((&bytes[..2], &bytes[5..]), (&b"ab"[..], &b"def"[..]));
        make_room(&mut bytes, 2, 3, 0);
        assert_eq!(bytes, b"abdef");
        make_room(&mut bytes, 5, 0, 1);
        assert_eq!((bytes.len(), &bytes[..5]), (6, &b"abdef"[..]));
    }
}
