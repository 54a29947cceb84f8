//! Comparisons for byte strings that are often empty.
//!
//! The standard library calls `memcmp` also for zero bytes, and an empty `Vec` or literal points to no mapped memory.
//! glibc's AVX-512 `memcmp` makes a masked load from that address, which takes the CPU hundreds of cycles.

use std::cmp::Ordering;

#[inline]
pub(crate) fn compare(left: &[u8], right: &[u8]) -> Ordering {
    if left.is_empty() || right.is_empty() { left.len().cmp(&right.len()) } else { left.cmp(right) }
}

#[inline]
pub(crate) fn equal(left: &[u8], right: &[u8]) -> bool {
    left.len() == right.len() && starts_with(left, right)
}

#[inline]
pub(crate) fn starts_with(text: &[u8], prefix: &[u8]) -> bool {
    prefix.is_empty() || text.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_comparisons_agree_with_the_standard_library() {
        let texts: [&[u8]; 5] = [b"", b"\0", b"a", b"ab", b"b"];
        for (left, right) in texts.into_iter().flat_map(|left| texts.map(|right| (left, right))) {
            assert_eq!((compare(left, right), equal(left, right)), (left.cmp(right), left == right));
            assert_eq!(starts_with(left, right), left.starts_with(right));
        }
    }
}
