//! The array type: a [`SparseArray`](crate::ds::sparse_array) whose cursor is the index that ARINSERT or ARRING wrote
//! last.
//!
//! Redis stores some decimal fractions as doubles. Redstart stores them as strings, but the difference shows in RDB files
//! and in the sums of AROP, so this module tells which strings those are.
//!
//! Counterpart in C Redis: `arTryEncodeFloat`, `arFormatFloat`.

pub use crate::ds::sparse_array::SparseArrayRef as ArrayRef;
pub(crate) use crate::ds::sparse_array::{MAX_INDEX, SparseArray as Array};

use redstart_base::float::{self, DoubleFormat};

/// The low bits of a double, in which Redis keeps the type of an element.
const TAG_BITS: u64 = 0b11;
/// Redis formats an element into a buffer of this size.
const MAX_DOUBLE_LEN: usize = 64;

/// Returns the string that an element stands for if Redis stores it as this double.
pub(crate) fn format_double(value: f64) -> Vec<u8> {
    let mut text = Vec::with_capacity(MAX_DOUBLE_LEN);
    DoubleFormat::Short.write(&mut text, f64::from_bits(value.to_bits() & !TAG_BITS));
    if text.iter().all(|&byte| byte == b'-' || byte.is_ascii_digit()) {
        text.extend_from_slice(b".0");
    }
    text
}

/// Returns the double as which Redis stores `text`, or `None` if Redis stores it in another way.
pub(crate) fn as_double(text: &[u8]) -> Option<f64> {
    let is_fraction = text.len() < MAX_DOUBLE_LEN
        && text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.'))
        && text.contains(&b'.');
    if !is_fraction {
        return None;
    }
    float::parse_f64(text).filter(|&value| value.to_bits() & TAG_BITS == 0 && format_double(value) == text)
}
