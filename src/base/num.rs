//! Parsing and formatting of decimal integers, exactly as Redis does it.
//!
//! The strict grammar (`-?[1-9][0-9]*` or `0`, within range) decides whether a value is an integer. Stream IDs use a
//! lenient grammar. Formatting avoids `std::fmt`, because this code runs for every length in the protocol and every
//! INCR. The standard library's `format_into` needs more instructions for short numbers, which are the common case.
//!
//! Invariants: [`parse_i64`] accepts exactly the strings that [`write_i64`] can produce, so a value that parses can be
//! stored as an integer and returned byte for byte.
//!
//! Counterpart in C Redis: `string2ll`, `string2ull`, `ll2string`, `sdigits10`.

/// The length of the longest 64-bit integer in decimal: `i64::MIN` with its sign, or `u64::MAX`.
pub const MAX_DECIMAL_LEN: usize = 20;

/// The output buffer of [`format_i64`] and [`format_u64`].
pub type IntBuf = [u8; MAX_DECIMAL_LEN];

/// The number of digits that always fit in a `u64` and therefore need no overflow check.
const SAFE_DIGITS: usize = 19;

/// The two-digit strings `"00"` to `"99"`.
static PAIRS: [[u8; 2]; 100] = {
    let mut pairs = [[0; 2]; 100];
    let mut i = 0;
    while i < 100 {
        pairs[i] = [b'0' + (i / 10) as u8, b'0' + (i % 10) as u8];
        i += 1;
    }
    pairs
};

/// Parses an integer in canonical form: no `+`, leading zeros, whitespace or `-0`.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    match text {
        [b'-', digits @ ..] => {
            let magnitude = parse_u64(digits)?;
            if magnitude == 0 || magnitude > i64::MIN.unsigned_abs() {
                return None;
            }
            Some((magnitude as i64).wrapping_neg())
        }
        digits => i64::try_from(parse_u64(digits)?).ok(),
    }
}

/// Parses an unsigned integer in canonical form.
#[inline]
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    let (&first, rest) = text.split_first()?;
    let first = first.wrapping_sub(b'0');
    if first > 9 || (first == 0 && !rest.is_empty()) {
        return None;
    }
    accumulate(u64::from(first), rest)
}

/// Parses an unsigned integer as in a stream ID: leading whitespace, a plus sign and leading zeros are allowed.
pub fn parse_u64_lax(text: &[u8]) -> Option<u64> {
    let blanks = text.iter().take_while(|&&b| b == b' ' || (9..=13).contains(&b)).count();
    let digits = &text[blanks..];
    let digits = digits.trim_prefix(b"+");
    if digits.is_empty() {
        return None;
    }
    let zeros = digits.iter().take_while(|&&b| b == b'0').count();
    accumulate(0, &digits[zeros..])
}

/// Parses the integer at the start of `text`, which may have leading whitespace, a sign and leading zeros. Returns the
/// nearest `i64` and the number of bytes used, or `(0, 0)` if there are no digits.
pub fn parse_i64_prefix(text: &[u8]) -> (i64, usize) {
    let blanks = text.iter().take_while(|&&b| b == b' ' || (9..=13).contains(&b)).count();
    let (sign, start) = match text.get(blanks) {
        Some(b'-') => (-1, blanks + 1),
        Some(b'+') => (1, blanks + 1),
        _ => (1, blanks),
    };
    (start + 1..)
        .zip(&text[start..])
        .take_while(|(_, b)| b.is_ascii_digit())
        .fold((0, 0), |(value, _), (end, b)| (value.saturating_mul(10).saturating_add(sign * i64::from(b - b'0')), end))
}

/// Appends the decimal `digits` to `value`. Returns `None` if a byte is not a digit or the result overflows 64 bits.
#[inline]
fn accumulate(mut value: u64, digits: &[u8]) -> Option<u64> {
    let (safe, last) = digits.split_at(digits.len().min(SAFE_DIGITS - 1));
    for &byte in safe {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    for &byte in last {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    Some(value)
}

/// Appends `value` in decimal.
#[inline]
pub fn write_i64(out: &mut Vec<u8>, value: i64) {
    if value < 0 {
        out.push(b'-');
    }
    write_u64(out, value.unsigned_abs());
}

/// Appends `value` in decimal.
#[inline]
pub fn write_u64(out: &mut Vec<u8>, value: u64) {
    if value < 10 {
        out.push(b'0' + value as u8);
    } else {
        out.extend_from_slice(format_u64(value, &mut [0; MAX_DECIMAL_LEN]));
    }
}

/// Appends `value` in decimal, zero-padded to at least `len` digits.
pub(crate) fn write_u64_padded(out: &mut Vec<u8>, value: u64, len: usize) {
    let zeros = len.saturating_sub(digits10_u64(value));
    out.resize(out.len() + zeros, b'0');
    write_u64(out, value);
}

/// Formats `value` in decimal at the end of `buf` and returns that part of the buffer.
#[inline]
pub fn format_i64(value: i64, buf: &mut IntBuf) -> &[u8] {
    let mut start = fill_from_end(value.unsigned_abs(), buf);
    if value < 0 {
        start -= 1;
        buf[start] = b'-';
    }
    &buf[start..]
}

/// Formats `value` in decimal at the end of `buf` and returns that part of the buffer.
#[inline]
pub fn format_u64(value: u64, buf: &mut IntBuf) -> &[u8] {
    let start = fill_from_end(value, buf);
    &buf[start..]
}

const EIGHT_DIGITS: u64 = 100_000_000;

/// Formats `value` as exactly eight digits. Splitting the value into halves and then quarters lets the CPU compute the
/// four digit pairs in parallel.
#[inline]
fn eight_digits(value: u32) -> [u8; 8] {
    let (high, low) = (value / 10_000, value % 10_000);
    let pairs = [high / 100, high % 100, low / 100, low % 100].map(|pair| PAIRS[pair as usize]);
    let [[a, b], [c, d], [e, f], [g, h]] = pairs;
    [a, b, c, d, e, f, g, h]
}

/// Writes `value` backwards from the end of `buf`, two digits at a time. Returns the index of the first digit.
#[inline]
fn fill_from_end(mut value: u64, buf: &mut IntBuf) -> usize {
    let mut start = MAX_DECIMAL_LEN;
    while value >= EIGHT_DIGITS {
        start -= 8;
        buf[start..start + 8].copy_from_slice(&eight_digits((value % EIGHT_DIGITS) as u32));
        value /= EIGHT_DIGITS;
    }
    while value >= 100 {
        start -= 2;
        buf[start..start + 2].copy_from_slice(&PAIRS[(value % 100) as usize]);
        value /= 100;
    }
    if value >= 10 {
        start -= 2;
        buf[start..start + 2].copy_from_slice(&PAIRS[value as usize]);
    } else {
        start -= 1;
        buf[start] = b'0' + value as u8;
    }
    start
}

/// Returns the number of bytes that [`write_i64`] appends, including the sign.
#[inline]
pub fn digits10_i64(value: i64) -> usize {
    digits10_u64(value.unsigned_abs()) + usize::from(value < 0)
}

/// Returns the number of bytes that [`write_u64`] appends.
#[inline]
pub(crate) fn digits10_u64(value: u64) -> usize {
    value.checked_ilog10().map_or(1, |log| log as usize + 1)
}

/// Returns `value / 2^shift`, rounded to nearest with ties to even. All float conversions in `base` use this rounding.
#[inline]
pub(super) fn shift_right_half_even(value: u128, shift: u32) -> u128 {
    if shift == 0 {
        return value;
    }
    let quotient = value.checked_shr(shift).unwrap_or(0);
    let half = 1u128.checked_shl(shift - 1).unwrap_or(0);
    let rest = value - quotient.checked_shl(shift).unwrap_or(0);
    let up = half != 0 && (rest > half || (rest == half && quotient & 1 == 1));
    quotient + u128::from(up)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each power of ten with its neighbours, and the limits of the `i64` range.
    fn edge_values() -> Vec<i64> {
        let mut values = vec![0, i64::MAX, i64::MAX - 1, i64::MIN, i64::MIN + 1];
        let mut power: i64 = 1;
        for _ in 0..19 {
            values.extend([power - 1, power, power + 1, -power - 1, -power, 1 - power]);
            power = power.wrapping_mul(10);
        }
        values
    }

    #[test]
    fn printed_integers_match_the_standard_library_and_parse_back() {
        for value in edge_values() {
            let expected = value.to_string();
            let mut out = b"x".to_vec();
            write_i64(&mut out, value);
            assert_eq!(out, [b"x", expected.as_bytes()].concat());
            assert_eq!(format_i64(value, &mut [0; 20]), expected.as_bytes());
            assert_eq!(digits10_i64(value), expected.len());
            assert_eq!(parse_i64(expected.as_bytes()), Some(value));
        }
        for value in edge_values().into_iter().map(|v| v as u64).chain([u64::MAX]) {
            let expected = value.to_string();
            let mut out = Vec::new();
            write_u64(&mut out, value);
            assert_eq!(out, expected.as_bytes());
            assert_eq!(format_u64(value, &mut [0; 20]), expected.as_bytes());
            assert_eq!(digits10_u64(value), expected.len());
            assert_eq!(parse_u64(expected.as_bytes()), Some(value));
        }
    }

    #[test]
    fn write_u64_padded_never_truncates() {
        let mut out = Vec::new();
        write_u64_padded(&mut out, 7, 3);
        write_u64_padded(&mut out, 1234, 3);
        write_u64_padded(&mut out, 0, 2);
        assert_eq!(out, b"007123400");
    }

    #[test]
    fn parse_accepts_only_canonical_integers() {
        let refused: [&[u8]; 20] = [
            b"",
            b"-",
            b"+1",
            b" 1",
            b"1 ",
            b"01",
            b"00",
            b"-0",
            b"-01",
            b"--1",
            b"1-",
            b"1.0",
            b"0x1",
            b"1\0",
            b"9223372036854775808",
            b"-9223372036854775809",
            b"18446744073709551615",
            b"99999999999999999999",
            b"100000000000000000000",
            b"\xff1",
        ];
        for text in refused {
            assert_eq!(parse_i64(text), None, "{}", String::from_utf8_lossy(text));
        }
        assert_eq!(parse_i64(b"-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_u64(b"18446744073709551616"), None);
        assert_eq!(parse_u64(b"-1"), None);
        assert_eq!(parse_u64(b"00"), None);
        assert_eq!(parse_u64(b"11111111111111111111"), Some(11_111_111_111_111_111_111));
        assert_eq!(parse_u64(b"1111111111111111111x"), None);
        assert_eq!(parse_u64(b"111111111111111111111"), None);
    }

    #[test]
    fn shifts_round_half_to_even() {
        for (value, shift, expected) in [
            (5, 0, 5),
            (5, 1, 2),
            (7, 1, 4),
            (6, 2, 2),
            (5, 2, 1),
            (u128::MAX, 127, 2),
            (3 << 126, 127, 2),
            (1 << 127, 128, 0),
            ((1 << 127) + 1, 128, 1),
            (u128::MAX, 129, 0),
            (u128::MAX, 5000, 0),
        ] {
            assert_eq!(shift_right_half_even(value, shift), expected, "{value:#x} {shift}");
        }
    }

    /// The expected results follow the replies of Redis 7.0.15 to `XADD k <text>-1 f v` on a new key.
    #[test]
    fn parse_u64_lax_matches_redis_stream_ids() {
        assert_eq!(parse_u64_lax(b"5"), Some(5));
        assert_eq!(parse_u64_lax(b"007"), Some(7));
        assert_eq!(parse_u64_lax(b"000"), Some(0));
        assert_eq!(parse_u64_lax(b"+5"), Some(5));
        assert_eq!(parse_u64_lax(b" \t5"), Some(5));
        assert_eq!(parse_u64_lax(b"18446744073709551615"), Some(u64::MAX));
        assert_eq!(parse_u64_lax(b"0018446744073709551615"), Some(u64::MAX));
        for refused in [&b""[..], b"-1", b"+", b" ", b"5 ", b"+-5", b"18446744073709551616", b"5x"] {
            assert_eq!(parse_u64_lax(refused), None, "{}", String::from_utf8_lossy(refused));
        }
    }
}
