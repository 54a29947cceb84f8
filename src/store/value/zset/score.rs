//! The compact encoding of scores in a packed sorted set.
//!
//! Typical scores take few bytes, convert to a double without parsing, and format as a string without rounding.
//!
//! ```text
//! integer        an integer score
//! 1 to 7 bytes   digits (51 bits), decimals (4), sign (1): the score is digits / 10^decimals; little endian, with
//!                trailing zero bytes omitted. 0 decimals means infinity
//! 8 bytes        the double
//! ```
//!
//! Invariants: [`read`] returns exactly the double that was passed to [`element`], except that -0 becomes 0 as in Redis
//! 7.0. The output of `format` also parses back to that double.

use redstart_base::float::{parse_f64, plain_digits, write_f64};

use crate::ds::element::{DigitBuf, Elem};

/// Integer scores up to this magnitude are stored as integers, which is visible in the output of ZSCAN.
const INT_MAX: f64 = (1u64 << 62) as f64;
const DIGIT_BITS: i32 = 51;
const DECIMALS_MAX: usize = 15;
/// Powers of ten, indexed by the number of decimals. A score is decoded as `digits / DIVISORS[decimals]`. Both operands
/// are exact as doubles, so only the division rounds. Index 0 holds zero, so that dividing by it yields infinity.
const DIVISORS: [f64; DECIMALS_MAX + 1] =
    [0.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

#[derive(Clone, Copy)]
struct Decimal {
    digits: u64,
    decimals: usize,
    negative: bool,
}

impl Decimal {
    /// Converts a non-integer score to decimal digits and a number of decimal places. Returns `None` if it has too many
    /// digits.
    #[inline]
    fn of(score: f64) -> Option<Decimal> {
        let (size, negative) = (score.abs(), score < 0.0);
        if size == f64::INFINITY {
            return Some(Decimal { digits: 1, decimals: 0, negative });
        }
        let whole_bits = (size.to_bits() >> (f64::MANTISSA_DIGITS - 1)) as i32 - (f64::MAX_EXP - 2);
        // Use as many decimal places as fit in the bits that the integer part leaves. 1233/4096 is just below log10(2).
        let mut decimals = (((DIGIT_BITS - whole_bits) * 1233) >> 12).clamp(0, DECIMALS_MAX as i32) as usize;
        let mut digits = (size * DIVISORS[decimals] + 0.5) as i64 as u64;
        if digits as i64 as f64 / DIVISORS[decimals] != size {
            return None;
        }
        for zeros in [8, 4, 2, 1] {
            let power = 10u64.pow(zeros);
            if digits.is_multiple_of(power) {
                (digits, decimals) = (digits / power, decimals - zeros as usize);
            }
        }
        Some(Decimal { digits, decimals, negative })
    }

    #[inline(always)]
    fn read(bytes: &[u8]) -> Decimal {
        let last = bytes.len() - 1;
        // Read the 1 to 7 bytes with overlapping loads, which avoids a loop.
        let word = match (bytes.first_chunk(), bytes.last_chunk()) {
            (Some(low), Some(high)) => {
                u64::from(u32::from_le_bytes(*low)) | u64::from(u32::from_le_bytes(*high)) << (8 * (last - 3))
            }
            _ => [0, last / 2, last].into_iter().fold(0, |word, at| word | u64::from(bytes[at]) << (8 * at)),
        };
        Decimal { digits: word >> 5, decimals: (word >> 1) as usize & DECIMALS_MAX, negative: word & 1 != 0 }
    }

    #[inline]
    fn write(self, buf: &mut [u8; 8]) -> &[u8] {
        let word = self.digits << 5 | (self.decimals as u64) << 1 | u64::from(self.negative);
        *buf = word.to_le_bytes();
        &buf[..8 - word.leading_zeros() as usize / 8]
    }

    #[inline(always)]
    fn value(self) -> f64 {
        let size = self.digits as i64 as f64 / DIVISORS[self.decimals];
        f64::from_bits(size.to_bits() | u64::from(self.negative) << 63)
    }
}

#[inline(always)]
pub(super) fn read(elem: Elem<'_>) -> f64 {
    match elem {
        Elem::Int(score) => score as f64,
        Elem::Str(bytes) => match bytes.first_chunk() {
            Some(double) => f64::from_le_bytes(*double),
            None => Decimal::read(bytes).value(),
        },
    }
}

#[inline]
pub(super) fn element(score: f64, buf: &mut [u8; 8]) -> Elem<'_> {
    let whole = score as i64;
    if score.abs() <= INT_MAX && whole as f64 == score {
        return Elem::Int(whole);
    }
    Elem::Str(match Decimal::of(score) {
        Some(decimal) => decimal.write(buf),
        None => {
            *buf = score.to_le_bytes();
            buf
        }
    })
}

/// Converts a score as stored in an RDB listpack: an integer or a decimal string. Returns the score and its
/// [`element`], or `None` if it is not a number.
#[inline(always)]
pub(super) fn from_printed<'a>(printed: Elem<'_>, buf: &'a mut [u8; 8]) -> Option<(f64, Elem<'a>)> {
    match printed {
        // A double represents these integers exactly.
        Elem::Int(whole) if whole.unsigned_abs() >> f64::MANTISSA_DIGITS == 0 => Some((whole as f64, Elem::Int(whole))),
        Elem::Int(whole) => Some((whole as f64, element(whole as f64, buf))),
        Elem::Str(string) => parse(string, buf),
    }
}

/// Parses a score string. Returns the score and its [`element`]. A plain decimal is encoded directly from its digits,
/// without going through a double.
#[inline(always)]
fn parse<'a>(string: &[u8], buf: &'a mut [u8; 8]) -> Option<(f64, Elem<'a>)> {
    let unsigned = string.trim_prefix(b"-");
    if let Some((digits, decimals @ 1..=DECIMALS_MAX)) = plain_digits(unsigned)
        && digits >> DIGIT_BITS == 0
        && !unsigned.ends_with(b"0")
    {
        let decimal = Decimal { digits, decimals, negative: unsigned.len() < string.len() };
        return Some((decimal.value(), Elem::Str(decimal.write(buf))));
    }
    parse_f64(string).map(|score| (score, element(score, buf)))
}

/// The scratch buffers for `format`.
#[derive(Default)]
pub(super) struct FormatBuf {
    short: DigitBuf,
    any: Vec<u8>,
}

/// Formats an encoded non-integer score in its shortest representation, so 3.1 stays `3.1`, as in Redis 7.2 and later.
#[inline(always)]
pub(super) fn format<'a>(bytes: &[u8], buf: &'a mut FormatBuf) -> &'a [u8] {
    let short = (bytes.len() < size_of::<f64>()).then(|| Decimal::read(bytes));
    let Some(Decimal { mut digits, decimals: decimals @ 1.., negative }) = short else {
        buf.any.clear();
        write_f64(&mut buf.any, read(Elem::Str(bytes)));
        return &buf.any;
    };
    let buf = &mut buf.short;
    let (point, mut start) = (buf.len() - 1 - decimals, buf.len());
    while start >= point || digits > 0 {
        start -= 1;
        if start == point {
            buf[start] = b'.';
        } else {
            buf[start] = b'0' + (digits % 10) as u8;
            digits /= 10;
        }
    }
    buf[start - 1] = b'-';
    &buf[start - usize::from(negative)..]
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    /// Encodes a score and checks the round trip. Returns the encoded length and the formatted score.
    fn round_trip(score: f64) -> (usize, String) {
        let mut buf = [0; 8];
        let elem = element(score, &mut buf);
        assert_eq!(read(elem), score);
        let Elem::Str(bytes) = elem else { return (0, score.to_string()) };
        let string = String::from_utf8(format(bytes, &mut FormatBuf::default()).to_vec()).unwrap();
        assert_eq!(string.parse(), Ok(score));
        (bytes.len(), string)
    }

    #[test]
    fn typical_scores_encode_compactly_and_format_unchanged() {
        for (string, len) in [
            ("0.5", 1),
            ("1.2", 2),
            ("-19.99", 2),
            ("0.001", 1),
            ("79.1234", 4),
            ("1700000000.123", 6),
            ("1700000000.123456", 7),
            ("0.000000000000001", 1),
            ("inf", 1),
            ("-inf", 1),
            ("0.30000000000000004", 8),
            ("4503599627370495.5", 8),
        ] {
            assert_eq!(round_trip(string.parse().unwrap()), (len, string.to_string()));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn random_scores_round_trip() {
        let mut rng = Rng::new(3);
        for _ in 0..100_000 {
            let string = format!("{}e-{}", rng.next_u64() as i64 >> rng.below(64), rng.below(20));
            let near: f64 = string.parse().unwrap();
            let plain = format!("{near:.*}", rng.index(18));
            let parsed = parse(plain.as_bytes(), &mut [0; 8]).map(|(score, elem)| (score, read(elem)));
            assert_eq!(parsed, plain.parse().ok().map(|score| (score, score)), "{plain}");
            let any = f64::from_bits(rng.next_u64());
            [near, near.next_up(), any]
                .into_iter()
                .filter(|score| !score.is_nan())
                .for_each(|score| _ = round_trip(score));
        }
    }
}
