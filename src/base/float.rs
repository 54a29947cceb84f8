//! Parsing and formatting of doubles, for scores, numbers in scripts and RESP3 doubles.
//!
//! Accepts the same input as Redis, and produces byte-for-byte the same output as Redis 7.0 or Redis 8 (see
//! [`DoubleFormat`]). The caller decides whether infinities are allowed. See `longdouble` for long doubles.
//!
//! Invariants: the output of [`write_f64`] parses back to the same double.
//!
//! Counterpart in C Redis: `string2d`, `addReplyDouble` (`%.17g`), `d2string`, `fixedpoint_d2string`.

use super::float_text::{Magnitude, scan};
use super::grisu;
use super::num::{IntBuf, digits10_u64, format_u64, shift_right_half_even, write_i64, write_u64, write_u64_padded};
use std::fmt::{self, Write};

/// The number of significant digits of `%.17g`, which is enough to distinguish any two doubles.
const DIGITS: i32 = 17;
const TEN_TO_16: u128 = 10u128.pow(16);
const TEN_TO_17: u128 = 10u128.pow(17);

/// The largest number of decimal digits that always fits in 64 bits.
const PLAIN_DIGITS: usize = 19;

static POWERS_OF_TEN: [u128; 24] = {
    let mut powers = [1; 24];
    let mut i = 1;
    while i < powers.len() {
        powers[i] = 10 * powers[i - 1];
        i += 1;
    }
    powers
};

/// The width of a double's fraction field in bits.
const FRACTION_BITS: u32 = 52;

/// The binary exponent of the least significant bit of a subnormal double.
const MIN_LAST_BIT: i64 = -1074;

/// How doubles are printed for clients, as selected by `compat-version`. Files, digests and propagated commands never
/// depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DoubleFormat {
    /// 17 significant digits, as in Redis 7.0: `0.10000000000000001`.
    #[default]
    SeventeenDigits,
    /// Only as many digits as are needed to parse the same double, as in Redis 8: `0.1`.
    Short,
}

impl DoubleFormat {
    /// Appends `value` in this format.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>, value: f64) {
        match self {
            DoubleFormat::SeventeenDigits => write_f64(out, value),
            DoubleFormat::Short => write_f64_short(out, value),
        }
    }
}

/// Parses a decimal, hexadecimal (`0x1.8p3`) or infinite (`inf`) number to the nearest double. Rejects NaN, whitespace,
/// and finite numbers that overflow to infinity or underflow to zero.
pub fn parse_f64(text: &[u8]) -> Option<f64> {
    match text {
        [b'-', unsigned @ ..] => parse_plain(unsigned).map(|size| -size),
        _ => parse_plain(text),
    }
    .or_else(|| parse_any(text))
}

/// Fast path for up to 19 digits with an optional decimal point, which covers nearly all input. The result is the
/// quotient of two 64-bit integers.
fn parse_plain(text: &[u8]) -> Option<f64> {
    let (digits, decimals) = plain_digits(text)?;
    let scale = POWERS_OF_TEN[decimals] as u64;
    if digits >> f64::MANTISSA_DIGITS == 0 {
        // Both operands are exact doubles, so only the division rounds.
        return Some(digits as f64 / scale as f64);
    }
    // Compute a 63- or 64-bit quotient and set its lowest bit if there is a remainder (a sticky bit), so that it rounds
    // like the exact quotient.
    let shift = 63 + digits.leading_zeros() - scale.leading_zeros();
    let dividend = u128::from(digits) << shift;
    let quotient = dividend / u128::from(scale);
    let left_over = quotient * u128::from(scale) != dividend;
    let unit = f64::from_bits(u64::from(f64::MAX_EXP as u32 - 1 - shift) << FRACTION_BITS);
    Some((quotient as u64 | u64::from(left_over)) as f64 * unit)
}

/// Parses up to 19 digits with an optional decimal point. Returns the digits as an integer and the number of decimal
/// places.
#[inline]
pub fn plain_digits(text: &[u8]) -> Option<(u64, usize)> {
    let (mut digits, mut decimals) = (0u64, None);
    if text.len() > PLAIN_DIGITS + 1 {
        return None;
    }
    for (at, byte) in text.iter().enumerate() {
        match byte {
            b'0'..=b'9' => digits = digits.wrapping_mul(10).wrapping_add(u64::from(byte - b'0')),
            b'.' if decimals.is_none() => decimals = Some(text.len() - 1 - at),
            _ => return None,
        }
    }
    if !(1..=PLAIN_DIGITS).contains(&(text.len() - usize::from(decimals.is_some()))) {
        return None;
    }
    Some((digits, decimals.unwrap_or(0)))
}

fn parse_any(text: &[u8]) -> Option<f64> {
    let number = scan(text)?;
    let size = match number.magnitude {
        Magnitude::Infinity => f64::INFINITY,
        Magnitude::Decimal { whole, fraction, .. } => {
            let unsigned = text.trim_prefix(b"-");
            let size: f64 = std::str::from_utf8(unsigned).ok()?.parse().ok()?;
            let is_zero = || whole.iter().chain(fraction).all(|&b| b == b'0');
            if size.is_infinite() || (size == 0.0 && !is_zero()) {
                return None;
            }
            size
        }
        Magnitude::Binary { mantissa, exponent } => {
            let size = from_binary(mantissa, exponent);
            if size.is_infinite() || (size == 0.0 && mantissa != 0) {
                return None;
            }
            size
        }
    };
    Some(if number.negative { -size } else { size })
}

/// Returns the double nearest to `mantissa * 2^exponent`.
fn from_binary(mantissa: u128, exponent: i64) -> f64 {
    if mantissa == 0 {
        return 0.0;
    }
    let first_bit = exponent + i64::from(mantissa.ilog2());
    if first_bit >= i64::from(f64::MAX_EXP) {
        return f64::INFINITY;
    }
    if first_bit < MIN_LAST_BIT - 1 {
        return 0.0;
    }
    let last_bit = (first_bit - i64::from(FRACTION_BITS)).max(MIN_LAST_BIT);
    let significand = match u32::try_from(last_bit - exponent) {
        Ok(shift) => shift_right_half_even(mantissa, shift),
        Err(_) => mantissa << (exponent - last_bit),
    };
    // No exponent bias is added here. When `significand` is added, its leading bit carries into the exponent field.
    // That adds one for a normal number, and one more if rounding up overflowed the significand.
    let exponent_field = (last_bit - MIN_LAST_BIT) as u64;
    f64::from_bits((exponent_field << FRACTION_BITS) + significand as u64)
}

/// Returns `value` as an integer if [`write_f64`] would print it as that integer.
#[inline]
pub fn as_whole(value: f64) -> Option<i64> {
    let whole = value as i64;
    ((whole as f64).to_bits() == value.to_bits() && value.abs() < TEN_TO_17 as f64).then_some(whole)
}

/// Appends `value` in the `%.17g` format of Redis 7.0 replies. For example, `3.1` becomes `3.1000000000000001` and
/// 10^17 becomes `1e+17`.
pub fn write_f64(out: &mut Vec<u8>, value: f64) {
    if value == 0.0 || as_whole(value).is_some() {
        return write_whole(out, value);
    }
    if !value.is_finite() {
        return write_non_finite(out, value);
    }
    if value < 0.0 {
        out.push(b'-');
    }
    let (digits, exponent) = seventeen_digits(value.abs());
    write_general(out, digits, exponent);
}

/// Appends the nonzero `digits` as `%.17g` does. The first digit has the place value `10^exponent`.
#[inline]
pub(super) fn write_general(out: &mut Vec<u8>, mut digits: u64, exponent: i32) {
    if digits.is_multiple_of(10) {
        for power in [100_000_000, 100_000_000, 10_000, 100, 10] {
            if digits.is_multiple_of(power) {
                digits /= power;
            }
        }
    }
    if (-4..DIGITS).contains(&exponent) {
        write_positional(out, digits, exponent);
    } else {
        write_scientific(out, digits, exponent, 2);
    }
}

/// Appends `value` in the format that Redis 7.0 uses in listpacks, in the AOF and in ZSCAN of a small set: integers up
/// to 2^62 have no exponent, and other values are formatted by [`write_f64`].
pub fn write_f64_stored(out: &mut Vec<u8>, value: f64) {
    if is_stored_as_integer(value) {
        write_whole(out, value);
    } else {
        write_f64(out, value);
    }
}

fn is_stored_as_integer(value: f64) -> bool {
    value as i64 as f64 == value && value.abs() <= (1i64 << 62) as f64
}

/// Appends `value` in the format of Redis 8 replies. For example, `3.1` stays `3.1` and 10^-7 becomes `1e-7`.
fn write_f64_short(out: &mut Vec<u8>, value: f64) {
    if is_stored_as_integer(value) {
        return write_whole(out, value);
    }
    if !value.is_finite() {
        return write_non_finite(out, value);
    }
    if value < 0.0 {
        out.push(b'-');
    }
    let (digits, last_place) = grisu::digits(value.abs());
    let exponent = last_place + digits10_u64(digits) as i32 - 1;
    if (-6..=7).contains(&last_place) || (last_place < 0 && exponent.abs() < 4) {
        write_positional(out, digits, exponent);
    } else {
        write_scientific(out, digits, exponent, 1);
    }
}

/// Appends `value` with exactly `decimals` decimal places. As in GEODIST, `value * 10^decimals` is rounded to the
/// nearest integer.
pub fn write_f64_fixed(out: &mut Vec<u8>, value: f64, decimals: u32) {
    let scale = 10u64.pow(decimals);
    let scaled = (value * scale as f64).round_ties_even() as i64;
    if scaled < 0 {
        out.push(b'-');
    }
    write_u64(out, scaled.unsigned_abs() / scale);
    if decimals > 0 {
        out.push(b'.');
        write_u64_padded(out, scaled.unsigned_abs() % scale, decimals as usize);
    }
}

fn write_whole(out: &mut Vec<u8>, value: f64) {
    if value == 0.0 && value.is_sign_negative() {
        out.push(b'-');
    }
    write_i64(out, value as i64);
}

fn write_non_finite(out: &mut Vec<u8>, value: f64) {
    out.extend_from_slice(match value {
        f64::INFINITY => b"inf",
        f64::NEG_INFINITY => b"-inf",
        _ => b"nan",
    });
}

/// Appends `digits` in positional notation. The first digit has the place value `10^exponent`.
fn write_positional(out: &mut Vec<u8>, digits: u64, exponent: i32) {
    let after_first = digits10_u64(digits) as i32 - 1;
    let decimals = after_first - exponent;
    if decimals <= 0 {
        write_u64(out, digits);
        out.resize(out.len() + decimals.unsigned_abs() as usize, b'0');
    } else if exponent >= 0 {
        let mut buf = IntBuf::default();
        let (whole, fraction) = format_u64(digits, &mut buf).split_at(exponent as usize + 1);
        out.extend_from_slice(whole);
        out.push(b'.');
        out.extend_from_slice(fraction);
    } else {
        out.extend_from_slice(b"0.");
        write_u64_padded(out, digits, decimals.unsigned_abs() as usize);
    }
}

fn write_scientific(out: &mut Vec<u8>, digits: u64, exponent: i32, exponent_width: usize) {
    write_positional(out, digits, 0);
    out.push(b'e');
    out.push(if exponent < 0 { b'-' } else { b'+' });
    write_u64_padded(out, u64::from(exponent.unsigned_abs()), exponent_width);
}

/// Returns the first 17 significant digits of a positive finite `value`, correctly rounded, and the decimal exponent of
/// the first digit.
///
/// For the right `k`, `value * 10^k` is a 17-digit number. 128-bit integer arithmetic computes it exactly for typical
/// scores, nanosecond timestamps and small probabilities. Other values use the standard library, which is about ten
/// times slower.
fn seventeen_digits(value: f64) -> (u64, i32) {
    if !(1e-37..1e37).contains(&value) {
        let mut text = FormatBuf::default();
        write!(text, "{value:.16e}").expect("the buffer fits 17 digits, a point and an exponent");
        return text.digits_and_exponent();
    }
    let bits = value.to_bits();
    let binary_exponent = (bits >> FRACTION_BITS) as i32 - f64::MAX_EXP + 1;
    let mantissa = u128::from(bits & ((1 << FRACTION_BITS) - 1) | 1 << FRACTION_BITS);
    let shift = FRACTION_BITS as i32 - binary_exponent;
    // Estimate the decimal exponent. 1233/4096 is just below log10(2), so the estimate is exact or one too low.
    let mut exponent = (binary_exponent * 1233) >> 12;
    loop {
        let digits = match DIGITS - 1 - exponent {
            k @ 0..=22 if shift >= 0 => shift_right_half_even(mantissa * POWERS_OF_TEN[k as usize], shift as u32),
            k => far_from_one(mantissa, shift, k),
        };
        if digits < TEN_TO_17 {
            debug_assert!(digits >= TEN_TO_16);
            return (digits as u64, exponent);
        }
        exponent += 1;
    }
}

/// Returns `mantissa / 2^shift * 10^k`, rounded, for a value that is a large integer or very small.
fn far_from_one(mantissa: u128, shift: i32, k: i32) -> u128 {
    if shift < 0 {
        let (whole, divisor) =
            ((mantissa << -shift) * POWERS_OF_TEN[k.max(0) as usize], POWERS_OF_TEN[(-k).max(0) as usize]);
        let (quotient, rest) = (whole / divisor, whole % divisor);
        return quotient + u128::from(2 * rest + quotient % 2 > divisor);
    }
    // 10^k is 5^k * 2^k: multiply by 5^k, and apply 2^k through the shift. The low 64 bits of the 181-bit product only
    // serve as a sticky bit for rounding.
    let fives = 5u128.pow(k as u32);
    let (fives, shift) = (fives << fives.leading_zeros(), (shift - k) as u32 + fives.leading_zeros());
    let low = mantissa * u128::from(fives as u64);
    let high = mantissa * (fives >> 64) + (low >> 64);
    shift_right_half_even(high | u128::from(low as u64 != 0), shift - 64)
}

/// A stack buffer for the standard library's formatting output.
#[derive(Default)]
struct FormatBuf {
    bytes: [u8; 32],
    len: usize,
}

impl FormatBuf {
    /// Parses the buffer as `d.ddddde-x`. Returns the digits as one integer, and the exponent.
    fn digits_and_exponent(&self) -> (u64, i32) {
        let text = &self.bytes[..self.len];
        let mark = text.iter().position(|&b| b == b'e').unwrap_or(self.len);
        let number = |part: &[u8]| {
            let digits = part.iter().filter(|b| b.is_ascii_digit());
            digits.fold(0, |n, &b| n * 10 + u64::from(b - b'0'))
        };
        let exponent = number(&text[mark..]) as i32;
        let negative = text[mark..].contains(&b'-');
        (number(&text[..mark]), if negative { -exponent } else { exponent })
    }
}

impl Write for FormatBuf {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let end = self.len + part.len();
        self.bytes.get_mut(self.len..end).ok_or(fmt::Error)?.copy_from_slice(part.as_bytes());
        self.len = end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: fn(&mut Vec<u8>, f64), value: f64) -> String {
        let mut out = Vec::new();
        write(&mut out, value);
        String::from_utf8(out).unwrap()
    }

    /// The expected replies are from ZSCORE on Redis 8.8.
    #[test]
    fn short_doubles_are_formatted_like_redis_8_scores() {
        for (value, reply) in [
            (0.1, "0.1"),
            (-0.0, "-0"),
            (0.1 + 0.2, "0.30000000000000004"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (0.001234567, "0.001234567"),
            (0.0001234567, "1.234567e-4"),
            (-12345.1234567, "-1.23451234567e+4"),
            (4e18, "4000000000000000000"),
            (5e18, "5e+18"),
            (1e23, "99999999999999990000000"),
            (5e-324, "5e-324"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(written(write_f64_short, value), reply);
        }
    }

    #[test]
    fn short_doubles_parse_back_to_the_same_value() {
        let mut rng = crate::rng::Rng::new(8);
        let powers_of_two = (0..2047).flat_map(|field| [field << 52, (field << 52) + 1, ((field + 1) << 52) - 1]);
        for bits in powers_of_two.chain((0..50_000).map(|_| rng.next_u64())) {
            let value = f64::from_bits(bits);
            assert!(value.is_nan() || written(write_f64_short, value).parse() == Ok(value), "{value:e}");
        }
    }

    /// The expected replies are from `ZADD z <text> a` and `ZSCORE z a` on Redis 7.0.15.
    #[test]
    fn doubles_are_formatted_like_redis_scores() {
        for (text, reply) in [
            ("0", "0"),
            ("3.1", "3.1000000000000001"),
            ("-3.1", "-3.1000000000000001"),
            ("0.5", "0.5"),
            ("1.", "1"),
            (".5", "0.5"),
            ("+5", "5"),
            ("1e16", "10000000000000000"),
            ("1e17", "1e+17"),
            ("123456789012345678", "1.2345678901234568e+17"),
            ("4e18", "4e+18"),
            ("1e21", "1e+21"),
            ("0.0001", "0.0001"),
            ("1e-5", "1.0000000000000001e-05"),
            ("100000000000000.125", "100000000000000.12"),
            ("1e300", "1.0000000000000001e+300"),
            ("2.2250738585072011e-308", "2.2250738585072009e-308"),
            ("5e-324", "4.9406564584124654e-324"),
            ("0e-400", "0"),
            ("0x0p-9999", "0"),
            ("0x1p3", "8"),
            ("0x1.8", "1.5"),
            ("0x1.1p-1075", "4.9406564584124654e-324"),
            ("inf", "inf"),
            ("-inf", "-inf"),
            ("INFINITY", "inf"),
        ] {
            let value = parse_f64(text.as_bytes()).unwrap();
            assert_eq!(written(write_f64, value), reply);
            assert_eq!(parse_f64(reply.as_bytes()), Some(value));
        }
        assert_eq!(written(write_f64, -0.0), "-0");
        assert_eq!(written(write_f64, f64::NAN), "nan");
    }

    #[test]
    fn parse_f64_rejects_what_redis_rejects() {
        for text in [
            "",
            " 5",
            "5 ",
            "5\0",
            ".",
            "0x",
            "1e",
            "1e+",
            "infin",
            "nan",
            "nan(1)",
            "-nan",
            "1e400",
            "-1e400",
            "1e-400",
            "0x1p2000",
            "0x1p1024",
            "0x1p-1075",
            "0x1p-99999999999999",
            "0x1p99999999999999",
            "1,5",
            "--1",
        ] {
            assert_eq!(parse_f64(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn hexadecimals_round_to_the_nearest_double() {
        for (text, value) in [
            ("0x1.fffffffffffff8p0", 2.0),
            ("0x1.fffffffffffff7p0", 2.0 - f64::EPSILON),
            ("0x1.00000000000008p0", 1.0),
            ("0x1.000000000000080000000000000000000000000001p0", 1.0 + f64::EPSILON),
            ("0x1.00000000000018p0", 1.0 + 2.0 * f64::EPSILON),
            ("0x0.0000000000001p-1022", f64::from_bits(1)),
            ("0x0.fffffffffffff8p-1022", f64::MIN_POSITIVE),
            ("-0x1.fffffffffffffp1023", f64::MIN),
            ("0x1fffffffffffff7p967", f64::MAX),
        ] {
            assert_eq!(parse_f64(text.as_bytes()), Some(value), "{text}");
        }
        assert_eq!(parse_f64(b"0x1.fffffffffffff8p1023"), None);
    }

    #[test]
    fn seventeen_digits_fast_path_matches_std() {
        let mut rng = crate::rng::Rng::new(2);
        let mut quick_cases = vec![1e-5, 1e-4, 0.1, 0.3, 9.5, 1.0 - f64::EPSILON / 2.0, 99_999_999_999_999.98, 1.5];
        for _ in 0..20_000 {
            let random = rng.next_u64();
            quick_cases.push(random as f64 / (1u64 << (random % 64)) as f64);
            quick_cases.push((random % 10_000) as f64 / 1000.0);
            quick_cases.push(f64::from_bits((890 + rng.below(266)) << FRACTION_BITS | random >> 12));
        }
        let powers = (-40..40)
            .map(|power| format!("1e{power}").parse().unwrap())
            .chain((-130..130).map(|power| 2f64.powi(power)));
        quick_cases.extend(powers.flat_map(|power: f64| [power.next_down(), power, power.next_up()]));
        for value in quick_cases {
            let mut text = FormatBuf::default();
            write!(text, "{value:.16e}").unwrap();
            if value != 0.0 {
                assert_eq!(seventeen_digits(value), text.digits_and_exponent(), "{value:e}");
            }
        }
    }

    #[test]
    fn write_f64_stored_prints_integers_without_exponent() {
        for (value, stored) in [
            (1e17, "100000000000000000"),
            (4611686018427387904.0, "4611686018427387904"),
            (9223372036854775808.0, "9.2233720368547758e+18"),
            (-1e22, "-1e+22"),
            (3.1, "3.1000000000000001"),
            (0.00015, "0.00014999999999999999"),
            (1.5e-9, "1.5e-09"),
            (-0.0, "-0"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(written(write_f64_stored, value), stored);
        }
    }

    /// The first case is from `GEODIST Sicily Palermo Catania km`; the others are synthetic.
    #[test]
    fn write_f64_fixed_rounds_to_given_decimals() {
        for (value, decimals, expected) in [
            (166.27415156960033, 4, "166.2742"),
            (0.0, 4, "0.0000"),
            (0.00004, 4, "0.0000"),
            (0.00006, 4, "0.0001"),
            (-1.25, 1, "-1.2"),
            (7.0, 0, "7"),
        ] {
            let mut out = Vec::new();
            write_f64_fixed(&mut out, value, decimals);
            assert_eq!(String::from_utf8_lossy(&out), expected);
        }
    }

    #[test]
    fn parse_f64_fast_path_matches_std() {
        let mut rng = crate::rng::Rng::new(9);
        // Values at and near the midpoint between two doubles.
        let close = ["9007199254740993", "9007199254740993.001", "4503599627370496.5", "4503599627370497.499"];
        let odd = ["", ".", "-", "-.", "5.", ".5", "-0", "-0.0", "1..2", "--1", "99999999999999999999"];
        let random = (0..200_000).map(|_| {
            let mut text: String = (0..=rng.below(21)).map(|_| char::from(b'0' + rng.below(10) as u8)).collect();
            text.insert(rng.index(text.len() + 1), ['.', '.', '0'][rng.index(3)]);
            text
        });
        for text in close.into_iter().chain(odd).map(String::from).chain(random) {
            assert_eq!(parse_f64(text.as_bytes()).map(f64::to_bits), text.parse().ok().map(f64::to_bits), "{text}");
        }
    }
}
