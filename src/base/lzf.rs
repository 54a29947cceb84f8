//! LZF compression, used for strings in RDB files and for interior list nodes.
//!
//! The decompressor accepts every valid stream and rejects all others. The compressor writes streams that any Redis can
//! read, and the caller sets the maximum compressed size. The format is:
//!
//! ```text
//! 000nnnnn <n+1 bytes>           literal run of 1 to 32 bytes
//! nnnooooo oooooooo              copy n+2 bytes (3 to 8) from o+1 bytes back
//! 111ooooo nnnnnnnn oooooooo     copy n+9 bytes (9 to 264) from o+1 bytes back
//! ```
//!
//! The crate `lzf` 1.0 is deprecated and slower. For 1,000 bytes of text it took 4.6 times as long to compress, and 1.8
//! times as long to decompress. Its output was 7% smaller.
//!
//! Invariants: decompression never reads or writes out of bounds, and allocates no more than the input could expand to.
//! Compression changes `out` only if it succeeds.
//!
//! Counterpart in C Redis: `lzf_c.c`, `lzf_d.c`. The compressed bytes may differ from Redis', because the compressor
//! chooses which matches to use.

const MAX_LITERAL: usize = 1 << 5;
const MAX_DISTANCE: usize = 1 << 13;
const MAX_MATCH: usize = 264;

/// The shortest match length that needs an extra length byte.
const LONG_MATCH: usize = 9;

/// The maximum expansion ratio: three input bytes can produce 264 output bytes.
const MAX_EXPANSION: usize = MAX_MATCH / 3;

/// The minimum number of bytes that compression must save. Otherwise an RDB file stores the string uncompressed.
const MIN_GAIN: usize = 4;

/// After this many consecutive positions without a match, the match search increases its step by one byte.
const MISSES_PER_SKIP: usize = 32;

/// The reason why an LZF stream is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LzfError {
    /// The input ends inside an element.
    Truncated,
    /// A back-reference points before the start of the output.
    BadDistance,
    /// The decompressed length differs from the expected length.
    WrongLength,
}

impl std::fmt::Display for LzfError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            LzfError::Truncated => "LZF data ends in the middle of an element",
            LzfError::BadDistance => "LZF data refers to bytes before its beginning",
            LzfError::WrongLength => "LZF data does not expand to the declared length",
        })
    }
}

impl std::error::Error for LzfError {}

/// Compresses `input` and appends the result to `out` if that saves at least four bytes, as RDB files require. Returns
/// true on success.
pub fn compress(input: &[u8], out: &mut Vec<u8>) -> bool {
    compress_within(input, input.len().saturating_sub(MIN_GAIN), out)
}

/// Compresses `input` and appends the result to `out` if it has at most `max_len` bytes. Returns true on success. Empty
/// input always fails.
pub fn compress_within(input: &[u8], max_len: usize, out: &mut Vec<u8>) -> bool {
    let start = out.len();
    let longest = input.len() + input.len().div_ceil(MAX_LITERAL);
    let limit = start.saturating_add(max_len.min(longest));
    out.resize(limit.min(start + INITIAL_OUTPUT_LEN) + SLACK, 0);
    let mut stream = Stream { input, out, limit, len: start, done: 0 };
    // A small hash table is faster to clear and uses less cache. A large one finds more matches in a long input.
    let end = match input.len() {
        0 => None,
        1..=512 => search::<512>(&mut stream),
        513..=4096 => search::<2048>(&mut stream),
        _ => search::<8192>(&mut stream),
    };
    let end = end.filter(|&end| end <= limit);
    out.truncate(end.unwrap_or(start));
    end.is_some()
}

/// Compresses the input with a greedy left-to-right match search. Returns the end of the output, or `None` if it does
/// not fit.
///
/// Each hash table slot holds the last position of a four-byte sequence, truncated to 16 bits, which is enough within
/// the maximum distance. Stale, empty or colliding slots are detected by comparing the bytes. Eight bytes are compared
/// at once, so no match starts in the last seven bytes.
fn search<const SLOTS: usize>(stream: &mut Stream) -> Option<usize> {
    let input = stream.input;
    let mut last_seen = [0u16; SLOTS];
    let (mut at, mut period) = (0, 0);
    while let Some((distance, difference)) = next_match(input, &mut at, &mut last_seen) {
        let len = match difference {
            0 => 8 + extend_match(input, at - distance + 8, at + 8),
            _ => first_byte_set(difference),
        };
        stream.literals(at)?;
        stream.copy(distance, len)?;
        at += len;
        // Two consecutive matches at the same distance suggest that the input consists of fixed-length records.
        if distance == period && (MIN_RECORD_MATCH..MAX_MATCH).contains(&len) {
            at = compress_records(stream, distance, at)?;
        }
        period = distance;
        if let Some(before) = word_at(input, at - 1) {
            last_seen[slot::<SLOTS>(before)] = (at - 1) as u16;
        }
    }
    if !stream.may_still_fit(input.len()) {
        return None;
    }
    stream.literals(input.len())?;
    Some(stream.len)
}

/// Advances `at` to the next four-byte sequence that also occurs within the maximum distance. Returns the distance and
/// the XOR of the eight bytes at both positions.
#[inline(always)]
fn next_match<const SLOTS: usize>(input: &[u8], at: &mut usize, last_seen: &mut [u16; SLOTS]) -> Option<(usize, u64)> {
    let last = input.len().checked_sub(8)?;
    let word = |at: usize| u64::from_le_bytes(*input[at..at + 8].first_chunk().expect("the slice has eight bytes"));
    let mut pace = MISSES_PER_SKIP;
    while *at <= last {
        let here = word(*at);
        let seen = std::mem::replace(&mut last_seen[slot::<SLOTS>(here)], *at as u16);
        let distance = usize::from((*at as u16).wrapping_sub(seen));
        // The distance never exceeds `at`. The `min` only lets the compiler remove the bounds check.
        let difference = here ^ word((*at - distance).min(last));
        if difference & MATCH_MASK == 0 && (1..=MAX_DISTANCE).contains(&distance) {
            return Some((distance, difference));
        }
        *at += pace / MISSES_PER_SKIP;
        pace += 1;
    }
    None
}

/// Fast path for input that consists of similar fixed-length records. Keeps emitting matches at the same distance
/// without searching, as long as at most four bytes differ between matches. `at` is the differing byte at which the
/// previous match ended. Returns the position reached.
// Not inlined, to keep the main search loop small for input without fixed-length records.
#[inline(never)]
fn compress_records(stream: &mut Stream, distance: usize, mut at: usize) -> Option<usize> {
    let input = stream.input;
    while let (Some(old), Some(new)) = (word_at(input, at - distance), word_at(input, at)) {
        let difference = old ^ new;
        // Usually only one byte differs from the previous record, and a branch for that is faster than counting bytes.
        let (differing, len) = if difference >> 8 == 0 {
            (1, 7 + extend_match(input, at + 8 - distance, at + 8))
        } else {
            let differing = 4 - (difference as u32).leading_zeros() as usize / 8;
            match difference >> (8 * differing) {
                0 => (differing, 8 - differing + extend_match(input, at + 8 - distance, at + 8)),
                rest => (differing, first_byte_set(rest)),
            }
        };
        if len < MIN_RECORD_MATCH {
            break;
        }
        // All input before `at` has been emitted, so the literals and the match can be written together.
        let room = stream.room::<{ 1 + 4 + 3 }>()?;
        room[0] = differing as u8 - 1;
        room[1..5].copy_from_slice(&(new as u32).to_le_bytes());
        let (copy, size) = copy_code(distance, len);
        room[1 + differing..][..3].copy_from_slice(&copy);
        stream.len += 1 + differing + size;
        at += differing + len;
        stream.done = at;
        if len >= MAX_MATCH - 4 {
            // The match ended at the length limit, not at a differing byte.
            break;
        }
    }
    Some(at)
}

/// The minimum length of a match in `compress_records`. After a shorter match, the compressor returns to the normal
/// search, which may find a longer one.
const MIN_RECORD_MATCH: usize = 5;

/// Mask of the four bytes of a [`word_at`] word that must be equal for a match. A three-byte match between literals
/// would save nothing.
const MATCH_MASK: u64 = 0xffff_ffff;

#[inline(always)]
fn word_at(input: &[u8], at: usize) -> Option<u64> {
    input.get(at..)?.first_chunk().map(|word| u64::from_le_bytes(*word))
}

#[inline(always)]
fn slot<const SLOTS: usize>(word: u64) -> usize {
    ((word as u32).wrapping_mul(0x9e37_79b1) >> (u32::BITS - SLOTS.ilog2())) as usize
}

#[inline(always)]
fn first_byte_set(difference: u64) -> usize {
    difference.trailing_zeros() as usize / 8
}

/// Extends a match whose first eight bytes are equal. Returns the number of further equal bytes at `earlier` and `at`,
/// up to the maximum match length.
#[inline]
fn extend_match(input: &[u8], earlier: usize, at: usize) -> usize {
    const MOST: usize = MAX_MATCH - 8;
    let mut len = 0;
    while len < MOST {
        let (Some(old), Some(new)) = (word_at(input, earlier + len), word_at(input, at + len)) else {
            // Fewer than eight input bytes remain, so compare them one by one.
            return len + input[at + len..].iter().zip(&input[earlier + len..]).take_while(|(a, b)| a == b).count();
        };
        if old != new {
            return len + first_byte_set(old ^ new);
        }
        len += 8;
    }
    MOST
}

/// The compressor's output state.
struct Stream<'a> {
    input: &'a [u8],
    /// The output buffer. The bytes after `len` are scratch space.
    out: &'a mut Vec<u8>,
    len: usize,
    /// The maximum allowed value of `len` at the end of compression.
    limit: usize,
    /// The number of input bytes encoded so far.
    done: usize,
}

/// Extra output space for fixed-size writes near the end. The excess bytes are overwritten by the next write or
/// truncated.
const SLACK: usize = 1 + MAX_LITERAL;

/// The initial output size. The buffer grows on demand, because a long input may compress to very little.
const INITIAL_OUTPUT_LEN: usize = 64 * 1024;

impl Stream<'_> {
    /// Returns true if the output could stay within its size limit when the input up to `at` is emitted as literals.
    #[inline(always)]
    fn may_still_fit(&self, at: usize) -> bool {
        self.len + (at - self.done) <= self.limit
    }

    #[inline(always)]
    fn room<const N: usize>(&mut self) -> Option<&mut [u8; N]> {
        if self.len + N > self.out.len() {
            self.make_room()?;
        }
        self.out[self.len..].first_chunk_mut()
    }

    #[cold]
    fn make_room(&mut self) -> Option<()> {
        let all = self.limit + SLACK;
        (self.out.len() < all).then(|| self.out.resize(all.min(2 * self.out.len()), 0))
    }

    /// Emits the input up to position `to` as literal runs.
    #[inline(always)]
    fn literals(&mut self, to: usize) -> Option<()> {
        while self.done < to {
            let run = (to - self.done).min(MAX_LITERAL);
            let rest = &self.input[self.done..];
            let [head, room @ ..] = self.room::<SLACK>()?;
            *head = (run - 1) as u8;
            match rest.first_chunk::<MAX_LITERAL>() {
                Some(bytes) => *room = *bytes,
                None => room[..run].copy_from_slice(&rest[..run]),
            }
            self.len += 1 + run;
            self.done += run;
        }
        Some(())
    }

    #[inline(always)]
    fn copy(&mut self, distance: usize, len: usize) -> Option<()> {
        let (code, size) = copy_code(distance, len);
        *self.room()? = code;
        self.len += size;
        self.done += len;
        Some(())
    }
}

/// Encodes a back-reference. Returns the bytes and their count, which is two or three.
#[inline(always)]
fn copy_code(distance: usize, len: usize) -> ([u8; 3], usize) {
    let [high, low] = ((distance - 1) as u16).to_be_bytes();
    if len < LONG_MATCH {
        ([((len - 2) as u8) << 5 | high, low, 0], 2)
    } else {
        ([7 << 5 | high, (len - LONG_MATCH) as u8, low], 3)
    }
}

/// Decompresses `input`, which must expand to exactly `expected_len` bytes.
pub fn decompress(input: &[u8], expected_len: usize) -> Result<Vec<u8>, LzfError> {
    if expected_len > input.len().saturating_mul(MAX_EXPANSION) {
        return Err(LzfError::WrongLength);
    }
    let (mut out, mut at, mut rest) = (vec![0; expected_len], 0, input);
    while let Some((&control, tail)) = rest.split_first() {
        let high = usize::from(control & 0x1f);
        let (len, low, tail) = match (control >> 5, tail) {
            (0, _) => {
                rest = tail.get(high + 1..).ok_or(LzfError::Truncated)?;
                copy_literals(&mut out[at..], tail, high + 1)?;
                at += high + 1;
                continue;
            }
            (7, [more, low, tail @ ..]) => (usize::from(*more) + LONG_MATCH, low, tail),
            (short @ 1..7, [low, tail @ ..]) => (usize::from(short) + 2, low, tail),
            _ => return Err(LzfError::Truncated),
        };
        copy_back(&mut out, at, (high << 8 | usize::from(*low)) + 1, len)?;
        (at, rest) = (at + len, tail);
    }
    if at == expected_len { Ok(out) } else { Err(LzfError::WrongLength) }
}

/// Copies the first `len` bytes of `bytes` to `room`. Where possible, a fixed-size copy avoids a `memcpy` call; the
/// excess bytes are overwritten later.
#[inline(always)]
fn copy_literals(room: &mut [u8], bytes: &[u8], len: usize) -> Result<(), LzfError> {
    match (room.first_chunk_mut::<MAX_LITERAL>(), bytes.first_chunk()) {
        (Some(room), Some(bytes)) => *room = *bytes,
        _ => room.get_mut(..len).ok_or(LzfError::WrongLength)?.copy_from_slice(&bytes[..len]),
    }
    Ok(())
}

/// Copies `len` bytes from `distance` bytes back. If the ranges overlap, the last `distance` bytes repeat, and each
/// iteration can copy a longer piece.
#[inline(always)]
fn copy_back(out: &mut [u8], mut at: usize, distance: usize, len: usize) -> Result<(), LzfError> {
    const SHORT: usize = 16;
    let end = Some(at + len).filter(|end| *end <= out.len()).ok_or(LzfError::WrongLength)?;
    let from = at.checked_sub(distance).ok_or(LzfError::BadDistance)?;
    if len <= distance.min(SHORT) && at + SHORT <= out.len() {
        out.copy_within(from..from + SHORT, at);
        return Ok(());
    }
    while at < end {
        let piece = (end - at).min(at - from);
        out.copy_within(from..from + piece, at);
        at += piece;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn round_trip(input: &[u8]) -> Option<usize> {
        let mut out = b"kept".to_vec();
        if !compress(input, &mut out) {
            assert_eq!(out, b"kept");
            return None;
        }
        let stream = out.strip_prefix(b"kept").unwrap();
        assert!(stream.len() + MIN_GAIN <= input.len());
        assert_eq!(decompress(stream, input.len()).as_deref(), Ok(input));
        Some(stream.len())
    }

    #[test]
    fn lzf_compresses_repetitive_input_and_round_trips() {
        assert_eq!(round_trip(b""), None);
        assert_eq!(round_trip(b"aaaa"), None);
        assert_eq!(round_trip(b"abcdefghijklmnopqrstuvwxyz"), None);
        assert_eq!(round_trip(&[b'a'; 30]), Some(5));
        for len in [5usize, 100, 263, 264, 265, 266, 530, 9000, 100_000] {
            let longest_stream = 2 + 3 * len.div_ceil(MAX_MATCH) + 4;
            assert!(round_trip(&vec![b'a'; len]).is_none_or(|n| n <= longest_stream), "{len}");
        }
        let text = b"{\"name\":\"user:1000\",\"mail\":\"user:1000@example.org\",\"name2\":\"user:1001\"}".repeat(200);
        assert!(round_trip(&text).unwrap() < text.len() / 20);
    }

    #[test]
    fn lzf_finds_matches_only_within_max_distance() {
        let mut rng = Rng::new(3);
        for (gap, found) in [(8191, true), (8192, true), (8193, false), (65_536, false), (65_537, false)] {
            let mut input = vec![0; gap];
            rng.fill(&mut input);
            input.extend_from_within(..40);
            let mut out = Vec::new();
            let fits = compress_within(&input, usize::MAX, &mut out);
            assert!(fits);
            assert_eq!(decompress(&out, input.len()).as_ref(), Ok(&input));
            let literal_len = |n: usize| n + n.div_ceil(MAX_LITERAL);
            assert_eq!(out.len() < literal_len(input.len()), found, "{gap}");
        }
    }

    #[test]
    fn lzf_round_trips_random_small_alphabet_input() {
        let mut rng = Rng::new(7);
        for round in 0..3000 {
            let letters = 1 + rng.below(if round % 10 == 0 { 255 } else { 4 }) as u8;
            let input: Vec<u8> = (0..rng.below(2000)).map(|_| rng.below(letters.into()) as u8).collect();
            round_trip(&input);
            let mut out = Vec::new();
            if compress_within(&input, usize::MAX, &mut out) {
                let exact = out.len();
                assert!(compress_within(&input, exact, &mut out));
                assert!(!compress_within(&input, exact - 1, &mut out));
                assert_eq!(out.len(), exact * 2);
            }
        }
    }

    /// The streams are from DUMP on Redis 7.0.15.
    #[test]
    fn lzf_decompresses_redis_streams() {
        let long = [&b"hello world, hello world, hello there world"[..], &[b'x'; 300]].concat();
        for (stream, text) in [
            (&b"\x01aa\xe0\x11\x00\x01aa"[..], &[b'a'; 30][..]),
            (b"\x03abca\xe0\x0c\x02\x01bc", &b"abc".repeat(9)),
            (b"\rhello world, h\xe0\t\x0c\x04there\x80\x1f\x00x\xe0\xff\x00\xe0\x18\x00\x01xx", &long),
        ] {
            assert_eq!(decompress(stream, text.len()).as_deref(), Ok(text));
        }
    }

    #[test]
    fn lzf_rejects_malformed_streams() {
        for (stream, len, error) in [
            (&b""[..], 1, LzfError::WrongLength),
            (b"\x00", 1, LzfError::Truncated),
            (b"\x02ab", 3, LzfError::Truncated),
            (b"\x00a\x20", 4, LzfError::Truncated),
            (b"\x00a\xe0", 10, LzfError::Truncated),
            (b"\x00a\xe0\x00", 10, LzfError::Truncated),
            (b"\x20\x00", 3, LzfError::BadDistance),
            (b"\x00a\x20\x01", 4, LzfError::BadDistance),
            (b"\x00a\x3f\xff", 4, LzfError::BadDistance),
            (b"\x01ab", 1, LzfError::WrongLength),
            (b"\x01ab", 3, LzfError::WrongLength),
            (b"\x00a\x20\x00", 3, LzfError::WrongLength),
            (b"\x00a\xe0\xff\x00", 264, LzfError::WrongLength),
            (b"\x00a\xe0\xff\x00", usize::MAX, LzfError::WrongLength),
        ] {
            assert_eq!(decompress(stream, len), Err(error), "{} {len}", stream.escape_ascii());
        }
        assert_eq!(decompress(b"", 0), Ok(Vec::new()));
        assert_eq!(decompress(b"\x00a\xe0\xff\x00", 265), Ok(vec![b'a'; 265]));
    }

    #[test]
    fn damaged_streams_never_panic() {
        let mut rng = Rng::new(11);
        let mut stream = Vec::new();
        assert!(compress(&b"the quick brown fox, the quick brown dog, ".repeat(20), &mut stream));
        for _ in 0..20_000 {
            let mut damaged = stream.clone();
            for _ in 0..=rng.below(3) {
                let at = rng.index(damaged.len());
                damaged[at] = rng.next_u64() as u8;
            }
            damaged.truncate(rng.index(damaged.len() + 1));
            if let Ok(bytes) = decompress(&damaged, 840) {
                assert_eq!(bytes.len(), 840);
            }
        }
    }
}
