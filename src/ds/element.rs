//! [`Elem`]: one element of a packed collection, an integer or a string, and its coding.
//!
//! *Duty:* the head and the bytes of an element, as small as its text allows. Both packed forms ([`super::pack`],
//! [`super::listpack`]) consist of such elements. *Does not know:* what stands around an element: counts, back
//! lengths, ends.
//! *Invariants:* a text that is a canonical decimal integer of 64 bits is kept as [`Elem::Int`] by [`Elem::parse`], and
//! every element has one shortest coding, which [`encode`] writes. [`decode`] reads longer ones too, and refuses
//! everything else; it never reads beyond the bytes it was given.
//! *Counterpart in C Redis:* `lpEncodeGetType`, `lpGet`.
//!
//! ```text
//! 0nnnnnnn                       integer 0 to 127
//! 10nnnnnn                       n bytes follow
//! 110nnnnn n                     integer of 13 bits, signed
//! 1110nnnn n                     n bytes follow
//! F0 u32                         n bytes follow
//! F1 i16, F2 i24, F3 i32, F4 i64 integer                 numbers after F. are little endian, before it big endian
//! ```

mod walk;

use std::num::NonZeroUsize;

pub(super) use walk::{after, find};

use crate::base::hash::HashSeed;
use crate::base::{copy, num};

/// Where an element begins: a byte offset in the packed form it came from. Good until that form is changed in front
/// of it.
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

/// Room for the text of any integer.
pub type DigitBuf = [u8; 24];

/// An element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elem<'a> {
    Int(i64),
    Str(&'a [u8]),
}

impl<'a> Elem<'a> {
    /// The element that stands for this text.
    #[inline(always)]
    pub fn parse(string: &'a [u8]) -> Elem<'a> {
        // The longest integer has 20 characters, and none begins with anything but a digit or a minus.
        match string.first() {
            Some(b'0'..=b'9' | b'-') if string.len() <= num::MAX_DECIMAL_LEN => {
                num::parse_i64(string).map_or(Elem::Str(string), Elem::Int)
            }
            _ => Elem::Str(string),
        }
    }

    /// As [`Elem::parse`] gives it: tables have integers as texts, and so may files.
    #[inline(always)]
    pub fn canonical(self) -> Elem<'a> {
        if let Elem::Str(string) = self { Elem::parse(string) } else { self }
    }

    /// The same for equal elements; not that of an integer's text.
    #[inline(always)]
    pub fn hash(self, seed: &HashSeed) -> u64 {
        match self {
            Elem::Int(value) => seed.quick_hash(&value.to_le_bytes()),
            Elem::Str(string) => seed.quick_hash(string),
        }
    }

    #[inline]
    pub fn eq_bytes(self, string: &[u8]) -> bool {
        match self {
            Elem::Str(own) => own == string,
            Elem::Int(own) => num::parse_i64(string) == Some(own),
        }
    }

    /// The element's text: its own bytes, or its digits in `buf`.
    #[inline]
    pub fn to_bytes<'b>(self, buf: &'b mut DigitBuf) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Elem::Str(own) => own,
            Elem::Int(value) => {
                let digits: &mut num::IntBuf = (&mut buf[..num::MAX_DECIMAL_LEN]).try_into().expect("a prefix");
                num::format_i64(value, digits)
            }
        }
    }

    /// Appends the element's text.
    #[inline]
    pub fn write_to(self, out: &mut Vec<u8>) {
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

    /// How long the text is.
    #[inline]
    pub fn str_len(self) -> usize {
        match self {
            Elem::Str(own) => own.len(),
            Elem::Int(value) => num::digits10_i64(value),
        }
    }

    /// The integer, if the element is one.
    #[inline]
    pub fn as_int(self) -> Option<i64> {
        match self {
            Elem::Int(value) => Some(value),
            Elem::Str(_) => None,
        }
    }
}

/// A text that elements are compared with: read as an integer once, not once per element.
#[derive(Clone, Copy)]
pub struct Needle<'a> {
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

/// Strings shorter than this have their length in the head.
const SHORT: usize = 1 << 6;
/// Strings shorter than this have their length in the head and one byte more.
const MIDDLE: usize = 1 << 12;
const LONG_HEAD: usize = 5;

/// An element's head, and its integer if it is one: at most nine bytes, written into a buffer of this size.
pub(super) type Head = [u8; 9];

/// Writes the head into `head` and returns its length; the bytes of a string follow it.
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
    let width = match value {
        0..=127 => {
            head[0] = value as u8;
            return 1;
        }
        -4096..=4095 => {
            let bits = value as u16 & 0x1fff;
            head[0] = 0xc0 | (bits >> 8) as u8;
            head[1] = bits as u8;
            return 2;
        }
        -0x8000..=0x7fff => 2,
        -0x80_0000..=0x7f_ffff => 3,
        -0x8000_0000..=0x7fff_ffff => 4,
        _ => 8,
    };
    head[0] = if width == 8 { 0xf4 } else { 0xef + width as u8 };
    head[1..].copy_from_slice(&value.to_le_bytes());
    1 + width
}

/// The head of an element that has one byte of it, as nearly all have, and the bytes behind that.
#[inline]
pub(super) fn short(elem: Elem<'_>) -> Option<(u8, &[u8])> {
    match elem {
        Elem::Str(string) if string.len() < SHORT => Some((0x80 | string.len() as u8, string)),
        Elem::Int(value @ 0..=127) => Some((value as u8, &[])),
        _ => None,
    }
}

/// How many bytes [`encode`] appends.
#[inline]
pub fn encoded_len(elem: Elem<'_>) -> usize {
    match elem {
        Elem::Str(string) if string.len() < SHORT => 1 + string.len(),
        Elem::Str(string) if string.len() < MIDDLE => 2 + string.len(),
        Elem::Str(string) => LONG_HEAD + string.len(),
        Elem::Int(value) => int_head(value, &mut [0; 9]),
    }
}

/// Appends an element.
#[inline(always)]
pub fn encode(out: &mut Vec<u8>, elem: Elem<'_>) {
    if let Some((head, string)) = short(elem) {
        return copy::append_short(out, head, string);
    }
    encode_long(out, elem);
}

#[inline(never)]
fn encode_long(out: &mut Vec<u8>, elem: Elem<'_>) {
    let mut buf = [0; 9];
    let len = head(elem, &mut buf);
    if out.capacity() - out.len() >= buf.len() {
        // A piece of a fixed size takes no call.
        out.extend_from_slice(&buf);
        out.truncate(out.len() - buf.len() + len);
    } else {
        out.extend_from_slice(&buf[..len]);
    }
    if let Elem::Str(string) = elem {
        copy::append(out, string);
    }
}

/// The element that `bytes` begin with, and how many of them it takes.
#[inline(always)]
pub fn decode(bytes: &[u8]) -> Option<(Elem<'_>, usize)> {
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

// What these two give fits two registers. A whole element would come through memory, and take the common ones along.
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
        // Read with the head, which is shifted out.
        (0xf2, _) => ((i32::from_le_bytes(*bytes.first_chunk()?) >> 8).into(), 4),
        (0xf3, rest) => (i32::from_le_bytes(*rest.first_chunk()?).into(), 5),
        (0xf4, rest) => (i64::from_le_bytes(*rest.first_chunk()?), 9),
        _ => return None,
    };
    Some((value, NonZeroUsize::new(len)?))
}

/// How many bytes the element takes that `bytes` begin with. The element is one that [`decode`] accepts.
#[inline]
pub(super) fn skip(bytes: &[u8]) -> usize {
    match bytes[0] {
        head @ 0x80..=0xbf => usize::from(head) - 0x7f,
        0x00..=0x7f => 1,
        head => match INT_LENS[usize::from(head)] {
            0 => skip_long(head, bytes),
            len => usize::from(len),
        },
    }
}

/// By their head, the bytes of integers that have several. A table, or the compiler makes one long chain of all cases,
/// which whoever looks for an element pays for each.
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
fn skip_long(head: u8, bytes: &[u8]) -> usize {
    match head {
        0xf0 => LONG_HEAD + u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize,
        _ => 2 + (usize::from(head & 0x0f) << 8 | usize::from(bytes[1])),
    }
}

/// How many bytes the element takes that `bytes` begin with, if it is seen at a glance that it lies within them, one more
/// byte behind it, and is coded as [`encode`] would code what [`Elem::parse`] makes of its text.
#[inline(always)]
pub(super) fn canonical_len(bytes: &[u8; 32]) -> Option<usize> {
    let word = i64::from_le_bytes(*bytes.first_chunk().expect("eight of them"));
    // The integer of so many bits behind the head, if fewer would not do.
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

/// Makes room for `new` bytes at `at`, where `old` bytes were. What stands in the room is not said.
#[inline]
pub(super) fn make_room(bytes: &mut Vec<u8>, at: usize, old: usize, new: usize) {
    let len = bytes.len();
    if new > old {
        bytes.resize(len + new - old, 0);
        bytes.copy_within(at + old..len, at + new);
    } else if new < old {
        bytes.copy_within(at + old.., at + new);
        bytes.truncate(len - (old - new));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// Codings as 7.0.15 writes them (from DUMP of lists of one element, back length cut off).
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
            // Cut short anywhere, it is refused.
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
                assert!(again.len() <= len, "the coding that is written is the shortest");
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
