//! [`LongDouble`]: a software x87 80-bit float, for INCRBYFLOAT, HINCRBYFLOAT and AROP.
//!
//! Redis on x86-64 adds in `long double`, so `0.1 + 0.2` gives `0.3` rather than `0.30000000000000004`, and that output
//! ends up in replicas and AOF files. Rust has no such type, so this one produces the same digits with exact integer
//! arithmetic, rounded by [`rounded`]. Typical values fit in 128 bits; others use [`big::Big`].
//!
//! Invariants: a finite value is `mantissa * 2^exponent`, where either the mantissa's top bit is set or the exponent is
//! the minimum. Each operation rounds once, to nearest with ties to even.
//!
//! Counterpart in C Redis: `string2ld`, `ld2string` with `LD_STR_HUMAN`, and the compiler's `long double`.

mod big;

use super::float;
use super::float_text::{Magnitude as TextMagnitude, scan};
use super::num::{shift_right_half_even, write_u64, write_u64_padded};
use big::Big;

/// The maximum input length, which matches the size of Redis' parse buffer.
const MAX_TEXT_LEN: usize = 5 * 1024 - 1;

const MANTISSA_BITS: i64 = 64;

/// The binary exponent of the most significant bit of the largest finite values.
const MAX_FIRST_BIT: i64 = 16383;

/// The binary exponent of the least significant bit of subnormal values.
const MIN_LAST_BIT: i64 = -16445;

/// A decimal exponent `n` such that 10^n exceeds all finite values and 10^-n is less than half of the smallest positive
/// value.
const DECIMAL_RANGE: i64 = 4970;

/// The exponent of the largest power of five below 2^64.
const MAX_FIVES: u32 = 27;

/// The largest number of decimal digits that always fits in 64 bits.
const SHORT_DIGITS: usize = 19;

/// The number of decimal places printed, as in `%.17Lf`.
const DECIMALS: usize = 17;
const TEN_TO_DECIMALS: u128 = 10u128.pow(DECIMALS as u32);

/// An x87 extended-precision number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongDouble {
    negative: bool,
    magnitude: Magnitude,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Magnitude {
    Finite { mantissa: u64, exponent: i32 },
    Infinity,
    Nan,
}

const ZERO: Magnitude = Magnitude::Finite { mantissa: 0, exponent: MIN_LAST_BIT as i32 };

impl LongDouble {
    /// Parses `text` to the nearest value. Rejects NaN, whitespace, and finite numbers that overflow to infinity or
    /// underflow to zero.
    pub fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > MAX_TEXT_LEN {
            return None;
        }
        // Fast path for a plain decimal number of up to 19 digits.
        let unsigned = text.trim_prefix(b"-");
        if let Some((digits @ 1.., decimals)) = float::plain_digits(unsigned) {
            let (mantissa, exponent) = if decimals == 0 {
                (u128::from(digits), 0)
            } else {
                divided_short(digits, 5u64.pow(decimals as u32).into())
            };
            let magnitude = rounded(mantissa, exponent - decimals as i64);
            return Some(LongDouble { negative: unsigned.len() < text.len(), magnitude });
        }
        let number = scan(text)?;
        let magnitude = match number.magnitude {
            TextMagnitude::Infinity => Magnitude::Infinity,
            TextMagnitude::Binary { mantissa, exponent } => in_range(mantissa, exponent)?,
            TextMagnitude::Decimal { whole, fraction, exponent } => from_decimal(whole, fraction, exponent)?,
        };
        Some(LongDouble { negative: number.negative, magnitude })
    }

    /// Converts an `f64` exactly.
    pub fn from_f64(value: f64) -> LongDouble {
        const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
        let fraction = value.to_bits() & ((1 << FRACTION_BITS) - 1);
        let field = (value.to_bits() >> FRACTION_BITS) as i64 & 0x7ff;
        let magnitude = match field {
            _ if value.is_nan() => Magnitude::Nan,
            _ if value.is_infinite() => Magnitude::Infinity,
            0 => rounded(fraction.into(), -1074),
            _ => rounded((fraction | 1 << FRACTION_BITS).into(), field - 1075),
        };
        LongDouble { negative: value.is_sign_negative(), magnitude }
    }

    /// Converts an `i64` exactly.
    pub fn from_i64(value: i64) -> LongDouble {
        LongDouble { negative: value < 0, magnitude: rounded(value.unsigned_abs().into(), 0) }
    }

    pub fn is_finite(self) -> bool {
        matches!(self.magnitude, Magnitude::Finite { .. })
    }

    /// Returns the sum, rounded once. Overflow gives infinity, and opposite infinities give NaN.
    #[expect(clippy::should_implement_trait, reason = "the type has no other arithmetic operators")]
    pub fn add(self, other: LongDouble) -> LongDouble {
        use Magnitude::{Finite, Infinity, Nan};
        let same_sign = self.negative == other.negative;
        match (self.magnitude, other.magnitude) {
            (Nan, _) | (Infinity, Finite { .. }) => self,
            (_, Nan) | (Finite { .. }, Infinity) => other,
            (Infinity, Infinity) if same_sign => self,
            (Infinity, Infinity) => LongDouble { negative: false, magnitude: Nan },
            (Finite { mantissa: 0, .. }, Finite { mantissa: 0, .. }) => {
                LongDouble { negative: self.negative && other.negative, magnitude: ZERO }
            }
            (Finite { mantissa: 0, .. }, _) => other,
            (_, Finite { mantissa: 0, .. }) => self,
            (Finite { mantissa: a, exponent: e }, Finite { mantissa: b, exponent: f }) => {
                let (larger, smaller) = if e >= f { (self, other) } else { (other, self) };
                let (high, low, exponent) = if e >= f { aligned(a, b, e, f) } else { aligned(b, a, f, e) };
                let (negative, sum) = match (same_sign, high >= low) {
                    (true, _) => (self.negative, high + low),
                    (false, true) => (larger.negative && high != low, high - low),
                    (false, false) => (smaller.negative, low - high),
                };
                LongDouble { negative, magnitude: rounded(sum, exponent) }
            }
        }
    }

    /// Returns the difference, rounded once. Equal infinities give NaN.
    pub fn minus(self, other: LongDouble) -> LongDouble {
        self.add(LongDouble { negative: !other.negative, ..other })
    }

    /// Returns true if this number is less than `other`. Returns false if either is NaN.
    pub fn is_below(self, other: LongDouble) -> bool {
        self.order_key().zip(other.order_key()).is_some_and(|(own, other)| own < other)
    }

    /// Returns an integer that has the same order as the number, or `None` for NaN.
    fn order_key(self) -> Option<i128> {
        let size = match self.magnitude {
            Magnitude::Finite { mantissa, exponent } => {
                i128::from(i64::from(exponent) - MIN_LAST_BIT) << MANTISSA_BITS | i128::from(mantissa)
            }
            Magnitude::Infinity => i128::MAX,
            Magnitude::Nan => return None,
        };
        Some(if self.negative { -size } else { size })
    }

    /// Returns true if the number is finite and has no more significant bits than an `f64`.
    #[inline]
    pub fn has_f64_precision(self) -> bool {
        const EXTRA_BITS: u32 = u64::BITS - f64::MANTISSA_DIGITS;
        matches!(self.magnitude, Magnitude::Finite { mantissa, .. } if mantissa.trailing_zeros() >= EXTRA_BITS)
    }

    /// Returns the integer part, or `None` if the number is outside the range of an `i64`.
    pub fn truncated(self) -> Option<i64> {
        let Magnitude::Finite { mantissa, exponent: exponent @ ..=0 } = self.magnitude else { return None };
        let whole = i128::from(mantissa.checked_shr(exponent.unsigned_abs()).unwrap_or(0));
        let whole = i64::try_from(if self.negative { -whole } else { whole }).ok()?;
        (!LongDouble::from_i64(i64::MAX).is_below(self)).then_some(whole)
    }

    /// Appends the number in the format `%.17Lg`.
    pub fn write_general(self, out: &mut Vec<u8>) {
        const DIGITS: usize = 17;
        let Magnitude::Finite { mantissa, exponent } = self.magnitude else { return self.write_human(out) };
        if self.negative {
            out.push(b'-');
        }
        if mantissa == 0 {
            return out.push(b'0');
        }
        let (mut exact, shift) = (Vec::new(), exponent.unsigned_abs());
        let big = Big::from(mantissa);
        if exponent < 0 { big.times_power_of_five(shift) } else { big.shifted_left(shift) }.write_decimal(&mut exact);
        // A 64-bit mantissa has at least 19 digits.
        let (kept, dropped) = exact.split_at(DIGITS);
        let digits = short_value(kept);
        let is_tie = dropped[0] == b'5' && dropped[1..].iter().all(|&digit| digit == b'0');
        let digits = digits + if is_tie { digits % 2 } else { u64::from(dropped[0] >= b'5') };
        let carry = i32::from(digits == 10u64.pow(DIGITS as u32));
        float::write_general(out, digits, exact.len() as i32 - 1 + exponent.min(0) + carry);
    }

    /// Appends the number as INCRBYFLOAT formats it: positional notation with at most 17 decimal places and no trailing
    /// zeros, such as `3.1`, `5000` or `-0.00000000000000001`. A value that rounds to zero is `0`.
    pub fn write_human(self, out: &mut Vec<u8>) {
        let (mantissa, exponent) = match self.magnitude {
            Magnitude::Finite { mantissa, exponent } => (mantissa, exponent),
            Magnitude::Infinity => return out.extend_from_slice(if self.negative { b"-inf" } else { b"inf" }),
            Magnitude::Nan => return out.extend_from_slice(b"nan"),
        };
        let shift = exponent.unsigned_abs();
        if exponent > 0 {
            out.extend_from_slice(if self.negative { b"-" } else { b"" });
            return Big::from(mantissa).shifted_left(shift).write_decimal(out);
        }
        let mut whole = mantissa.checked_shr(shift).unwrap_or(0);
        let below_point = mantissa - whole.checked_shl(shift).unwrap_or(0);
        let mut decimals = shift_right_half_even(u128::from(below_point) * TEN_TO_DECIMALS, shift);
        if decimals == TEN_TO_DECIMALS {
            (whole, decimals) = (whole + 1, 0);
        }
        if self.negative && (whole != 0 || decimals != 0) {
            out.push(b'-');
        }
        write_u64(out, whole);
        if decimals != 0 {
            out.push(b'.');
            write_u64_padded(out, decimals as u64, DECIMALS);
            let zeros = out.iter().rev().take_while(|&&b| b == b'0').count();
            out.truncate(out.len() - zeros);
        }
    }
}

/// Rounds `mantissa * 2^exponent` to a 64-bit mantissa.
fn rounded(mantissa: u128, exponent: i64) -> Magnitude {
    if mantissa == 0 {
        return ZERO;
    }
    let first_bit = exponent + i64::from(mantissa.ilog2());
    if first_bit > MAX_FIRST_BIT {
        return Magnitude::Infinity;
    }
    if first_bit < MIN_LAST_BIT - 1 {
        return ZERO;
    }
    let mut last_bit = (first_bit - MANTISSA_BITS + 1).max(MIN_LAST_BIT);
    let mut kept = match u32::try_from(last_bit - exponent) {
        Ok(shift) => shift_right_half_even(mantissa, shift),
        Err(_) => mantissa << (exponent - last_bit),
    };
    if kept >> MANTISSA_BITS != 0 {
        kept >>= 1;
        last_bit += 1;
    }
    if last_bit + MANTISSA_BITS - 1 > MAX_FIRST_BIT {
        return Magnitude::Infinity;
    }
    Magnitude::Finite { mantissa: kept as u64, exponent: last_bit as i32 }
}

/// Like [`rounded`], but returns `None` if a nonzero number overflows to infinity or underflows to zero.
fn in_range(mantissa: u128, exponent: i64) -> Option<Magnitude> {
    let magnitude = rounded(mantissa, exponent);
    let lost = magnitude == Magnitude::Infinity || (magnitude == ZERO && mantissa != 0);
    (!lost).then_some(magnitude)
}

/// Aligns two mantissas to a common exponent: `high_exponent` minus some guard bits. Bits shifted out of `low` set a
/// sticky bit, which is enough for correct rounding because the result then has far more than 64 bits.
fn aligned(high: u64, low: u64, high_exponent: i32, low_exponent: i32) -> (u128, u128, i64) {
    const SPARE_BITS: u32 = 62;
    let distance = high_exponent.abs_diff(low_exponent);
    let (high, wide) = (u128::from(high) << SPARE_BITS, u128::from(low) << SPARE_BITS);
    let shifted = wide.checked_shr(distance).unwrap_or(0);
    let dropped = shifted.checked_shl(distance).unwrap_or(0) != wide;
    (high, shifted | u128::from(dropped), i64::from(high_exponent) - i64::from(SPARE_BITS))
}

fn from_decimal(whole: &[u8], fraction: &[u8], exponent: i64) -> Option<Magnitude> {
    let mut digits = [whole, fraction].concat();
    let mut exponent = exponent - fraction.len() as i64;
    while digits.last() == Some(&b'0') {
        digits.pop();
        exponent += 1;
    }
    let leading_zeros = digits.iter().take_while(|&&b| b == b'0').count();
    let digits = &digits[leading_zeros..];
    if digits.is_empty() {
        return Some(ZERO);
    }
    let first_digit = exponent + digits.len() as i64;
    if first_digit.abs() > DECIMAL_RANGE {
        return None;
    }
    let fives = exponent.unsigned_abs() as u32;
    let (mantissa, binary_exponent) = match (digits.len() <= SHORT_DIGITS && fives <= MAX_FIVES, exponent < 0) {
        (true, false) => (u128::from(short_value(digits)) * 5u128.pow(fives), 0),
        (true, true) => divided_short(short_value(digits), 5u128.pow(fives)),
        (false, false) => Big::from_digits(digits).times_power_of_five(fives).top_bits(),
        (false, true) => Big::from_digits(digits).divided_by(Big::from(1).times_power_of_five(fives)),
    };
    in_range(mantissa, binary_exponent + exponent)
}

fn short_value(digits: &[u8]) -> u64 {
    digits.iter().fold(0, |value, &b| value * 10 + u64::from(b - b'0'))
}

/// Divides `dividend` by `divisor`. Returns at least 65 quotient bits followed by a sticky bit for the remainder, and
/// their binary exponent. The divisor must have 2 to 63 bits.
fn divided_short(dividend: u64, divisor: u128) -> (u128, i64) {
    let shift = u128::from(dividend).leading_zeros();
    let wide = u128::from(dividend) << shift;
    let inexact = wide % divisor != 0;
    ((wide / divisor) << 1 | u128::from(inexact), -i64::from(shift) - 1)
}

#[cfg(test)]
mod tests;
