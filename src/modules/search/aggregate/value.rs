//! The values of rows and expressions, with their conversions and their order.
//!
//! Invariants: [`Value::sort_order`] is a total order, also for NaN and for values of different types.
//!
//! Counterpart in RediSearch: `RSValue`.

use std::borrow::Cow;
use std::cmp::Ordering;

use redstart_base::codec::Codec;
use redstart_base::float::parse_f64;
use redstart_base::resp::ReplyBuf;

/// The significant digits of a number that is not an integer.
const DIGITS: i32 = 12;
/// The deepest nesting of arrays that another node may send. Only GROUPBY nests them, and the coordinator finishes that.
const MAX_ENCODED_DEPTH: usize = 8;

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// The document has no such field. Replies leave the property out.
    #[default]
    Missing,
    Null,
    Number(f64),
    String(Vec<u8>),
    Array(Vec<Value>),
}

impl Codec for Value {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Value::Missing => out.push(0),
            Value::Null => out.push(1),
            Value::Number(number) => (2u8, *number).put(out),
            Value::String(bytes) => {
                out.push(3);
                bytes.put(out);
            }
            Value::Array(items) => {
                out.push(4);
                items.put(out);
            }
        }
    }

    fn take(input: &mut &[u8]) -> Option<Value> {
        Value::take_nested(input, MAX_ENCODED_DEPTH)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Number(f64::from(u8::from(value)))
    }
}

impl Value {
    fn take_nested(input: &mut &[u8], depth: usize) -> Option<Value> {
        Some(match u8::take(input)? {
            0 => Value::Missing,
            1 => Value::Null,
            2 => Value::Number(f64::take(input)?),
            3 => Value::String(Vec::take(input)?),
            _ => {
                let (len, depth) = (usize::take(input)?, depth.checked_sub(1)?);
                Value::Array((0..len).map(|_| Value::take_nested(input, depth)).collect::<Option<_>>()?)
            }
        })
    }

    /// Returns true if the value is missing or null.
    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Value::Missing | Value::Null)
    }

    /// Returns the value as a condition: true unless it is absent, zero or empty.
    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Missing | Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::String(bytes) => !bytes.is_empty(),
            Value::Array(items) => !items.is_empty(),
        }
    }

    /// Returns the value if it is a number, or a string that holds one.
    pub(super) fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::String(bytes) => parse_f64(bytes),
            _ => None,
        }
    }

    /// Returns a string or a formatted number. Other values give an empty string.
    pub(super) fn to_bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Value::Number(number) => Cow::Owned(format_number(*number).into_bytes()),
            Value::String(bytes) => Cow::Borrowed(bytes),
            _ => Cow::Borrowed(b""),
        }
    }

    /// Returns the elements of an array, or else the value itself.
    pub(super) fn elements(&self) -> &[Value] {
        if let Value::Array(items) = self { items } else { std::slice::from_ref(self) }
    }

    /// Returns the approximate memory usage in bytes, including the value itself.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::String(bytes) => bytes.len(),
                Value::Array(items) => items.iter().map(Value::memory).sum(),
                _ => 0,
            }
    }

    /// Compares for sorting: numbers come before strings, then arrays, then absent values. NaN is the largest number.
    pub(super) fn sort_order(&self, other: &Value) -> Ordering {
        let rank = |value: &Value| match value {
            Value::Number(_) => 0,
            Value::String(_) => 1,
            Value::Array(_) => 2,
            Value::Missing | Value::Null => 3,
        };
        match (self, other) {
            (Value::Number(a), Value::Number(b)) => a.partial_cmp(b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
            (Value::String(a), Value::String(b)) => crate::bytes::compare(a, b),
            (Value::Array(a), Value::Array(b)) => {
                let difference = a.iter().zip(b).map(|(a, b)| a.sort_order(b)).find(|order| order.is_ne());
                difference.unwrap_or(a.len().cmp(&b.len()))
            }
            _ => rank(self).cmp(&rank(other)),
        }
    }

    /// Appends bytes that are the same for two values exactly if [`Value::sort_order`] finds them equal.
    pub(super) fn write_identity(&self, out: &mut Vec<u8>) {
        let mut header = |tag: u8, word: u64| {
            out.push(tag);
            out.extend_from_slice(&word.to_be_bytes());
        };
        match self {
            Value::Missing | Value::Null => header(0, 0),
            Value::Number(number) if number.is_nan() => header(1, 0),
            // Adding zero turns -0 into 0.
            Value::Number(number) => header(2, (number + 0.0).to_bits()),
            Value::String(bytes) => {
                header(3, bytes.len() as u64);
                out.extend_from_slice(bytes);
            }
            Value::Array(items) => {
                header(4, items.len() as u64);
                items.iter().for_each(|item| item.write_identity(out));
            }
        }
    }

    /// Writes the value as a reply. Numbers are strings in both protocols.
    pub(super) fn reply(&self, reply: &mut ReplyBuf) {
        match self {
            Value::Missing | Value::Null => reply.null(),
            Value::Number(_) | Value::String(_) => reply.bulk(&self.to_bytes()),
            Value::Array(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.reply(reply));
            }
        }
    }
}

/// Formats a 64-bit integer with all its digits, and any other number like `%.12g` in C.
pub(super) fn format_number(number: f64) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let without_zeros = |digits: &str| {
        if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }.to_owned()
    };
    let scientific = format!("{number:.*e}", DIGITS as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..DIGITS).contains(&exponent) {
        without_zeros(&format!("{number:.*}", (DIGITS - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", without_zeros(mantissa))
    }
}

/// Converts a string to lower case. A string that is not UTF-8 changes only in its ASCII letters.
pub(super) fn lowercase(bytes: &[u8]) -> Vec<u8> {
    str::from_utf8(bytes).map_or_else(
        |_| bytes.to_ascii_lowercase(),
        |text| text.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes(),
    )
}

/// Converts a string to upper case. A string that is not UTF-8 changes only in its ASCII letters.
pub(super) fn uppercase(bytes: &[u8]) -> Vec<u8> {
    str::from_utf8(bytes).map_or_else(
        |_| bytes.to_ascii_uppercase(),
        |text| text.chars().flat_map(char::to_uppercase).collect::<String>().into_bytes(),
    )
}

#[cfg(test)]
crate::samples::codec_samples!(aggregate: Value);
