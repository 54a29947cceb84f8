//! JSON numbers: arithmetic, comparison, text, and the reduced precisions of JSON.SET's FPHA option.
//!
//! Invariants: integers and floats are distinct, so `2` and `2.0` each keep their spelling. A float is finite.

use std::cmp::Ordering;

use redstart_base::num;
use redstart_store::call::CmdError;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Signed(i64),
    /// An integer above `i64::MAX`.
    Unsigned(u64),
    Float(f64),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Add,
    Multiply,
    Power,
}

impl Number {
    pub(super) fn from_u64(value: u64) -> Number {
        i64::try_from(value).map_or(Number::Unsigned(value), Number::Signed)
    }

    pub fn as_f64(self) -> f64 {
        match self {
            Number::Signed(value) => value as f64,
            Number::Unsigned(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    fn as_integer(self) -> Option<i128> {
        match self {
            Number::Signed(value) => Some(value.into()),
            Number::Unsigned(value) => Some(value.into()),
            Number::Float(_) => None,
        }
    }

    /// Compares by numeric value, so that `2` equals `2.0`.
    pub(super) fn compare(self, other: Number) -> Ordering {
        match (self.as_integer(), other.as_integer()) {
            (Some(left), Some(right)) => left.cmp(&right),
            _ => self.as_f64().partial_cmp(&other.as_f64()).unwrap_or(Ordering::Equal),
        }
    }

    fn from_integer(value: i128) -> Option<Number> {
        i64::try_from(value).map(Number::Signed).or_else(|_| u64::try_from(value).map(Number::Unsigned)).ok()
    }

    /// Returns the result of `operation`. As in RedisJSON, two numbers in the range of `i64` must have a result in that
    /// range. A larger integer gives an integer if the result is also such a large one. Everything else gives a float:
    /// a signed result could wrap around in a later command of an AOF whose writer had computed a float.
    pub(super) fn apply(self, operation: Operation, operand: Number) -> Result<Number, CmdError> {
        if let (Some(left), Some(right)) = (self.as_integer(), operand.as_integer()) {
            let result = match operation {
                Operation::Add => left.checked_add(right),
                Operation::Multiply => left.checked_mul(right),
                Operation::Power => u32::try_from(right).ok().and_then(|exponent| left.checked_pow(exponent)),
            };
            match (self, operand, result.and_then(Number::from_integer)) {
                (Number::Signed(_), Number::Signed(_), None | Some(Number::Unsigned(_))) => {
                    return Err(CmdError::Fixed("ERR numeric overflow"));
                }
                (Number::Signed(_), Number::Signed(_), Some(exact)) => return Ok(exact),
                (.., Some(exact @ Number::Unsigned(_))) => return Ok(exact),
                _ => {}
            }
        }
        let (left, right) = (self.as_f64(), operand.as_f64());
        let result = match operation {
            Operation::Add => left + right,
            Operation::Multiply => left * right,
            Operation::Power => left.powf(right),
        };
        if result.is_finite() { Ok(Number::Float(result)) } else { Err(CmdError::Fixed("ERR result is not a number")) }
    }

    /// Like `apply`, but signed integers wrap around on overflow, as in RedisJSON before 8.8.
    pub(super) fn apply_wrapping(self, operation: Operation, operand: Number) -> Result<Number, CmdError> {
        let (Number::Signed(left), Number::Signed(right)) = (self, operand) else {
            return self.apply(operation, operand);
        };
        Ok(Number::Signed(match operation {
            Operation::Add => left.wrapping_add(right),
            Operation::Multiply => left.wrapping_mul(right),
            Operation::Power => left.wrapping_pow(right as u32),
        }))
    }

    /// Appends the shortest JSON text that parses to the same number.
    #[inline]
    pub(super) fn write(self, out: &mut Vec<u8>) {
        match self {
            Number::Signed(value) => num::write_i64(out, value),
            Number::Unsigned(value) => num::write_u64(out, value),
            // RedisJSON writes a positive exponent without a sign.
            Number::Float(value) => {
                for part in zmij::Buffer::new().format_finite(value).as_bytes().split(|&byte| byte == b'+') {
                    out.extend_from_slice(part);
                }
            }
        }
    }
}

/// A floating-point format to which the elements of a numeric array are rounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precision {
    F16,
    BF16,
    F32,
    F64,
}

impl Precision {
    /// Returns the nearest value of this format, or `None` if `value` is outside the format's range.
    fn nearest(self, value: f64) -> Option<f64> {
        let (fraction_bits, max_exponent) = match self {
            Precision::F16 => (10, 15),
            Precision::BF16 => (7, 127),
            Precision::F32 => (23, 127),
            Precision::F64 => return value.is_finite().then_some(value),
        };
        let power_of_two = |exponent: i32| f64::from_bits(((exponent + 1023) as u64) << 52);
        let exponent = (value.to_bits() >> 52 & 0x7ff) as i32 - 1023;
        let spacing = power_of_two(exponent.max(1 - max_exponent) - fraction_bits);
        let rounded = (value / spacing).round_ties_even() * spacing;
        (rounded.abs() < power_of_two(max_exponent + 1)).then_some(rounded)
    }

    /// Rounds `value` to this format. If that changes it, returns the shortest decimal number that rounds to the same
    /// value, which is the text that RedisJSON prints for its typed arrays: 0.1 remains 0.1 in every format.
    pub(super) fn round(self, value: f64) -> Option<f64> {
        let rounded = self.nearest(value)?;
        let shortest = match self {
            _ if rounded == value => None,
            Precision::F32 => zmij::Buffer::new().format_finite(rounded as f32).parse().ok(),
            // A whole number keeps all its digits.
            _ if rounded.fract() == 0.0 => None,
            _ => (0..5)
                .filter_map(|decimals| format!("{rounded:.decimals$e}").parse().ok())
                .find(|&candidate| self.nearest(candidate) == Some(rounded)),
        };
        Some(shortest.unwrap_or(rounded))
    }
}

/// Converts the bits of an IEEE 754 half-precision float.
pub(super) fn f16_to_f64(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match bits >> 10 & 0x1f {
        0 => fraction / f64::from(1 << 24),
        0x1f => f64::NAN,
        exponent => (1024.0 + fraction) * f64::from(1u32 << exponent) / f64::from(1 << 25),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}
