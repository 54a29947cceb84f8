//! Fast equality test for short byte strings.
//!
//! For typical keys, fields and members, calling `memcmp` costs more than the comparison itself.

/// Returns `a == b`. Strings of up to 32 bytes are compared inline, as an overlapping prefix and suffix.
#[inline(always)]
pub fn is_same(a: &[u8], b: &[u8]) -> bool {
    match a.len() {
        len if len != b.len() => false,
        16..=32 => ends_agree::<16>(a, b),
        8..16 => ends_agree::<8>(a, b),
        4..8 => ends_agree::<4>(a, b),
        len @ 1..4 => ends_agree::<1>(a, b) && a[len / 2] == b[len / 2],
        0 => true,
        _ => a == b,
    }
}

#[inline(always)]
fn ends_agree<const N: usize>(a: &[u8], b: &[u8]) -> bool {
    a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_same_detects_any_differing_byte_at_any_length() {
        for len in 0..40 {
            let bytes = vec![7; len];
            assert!(is_same(&bytes, &bytes.clone()) && !is_same(&bytes, &vec![7; len + 1]));
            for at in 0..len {
                let mut other = bytes.clone();
                other[at] = 8;
                assert!(!is_same(&bytes, &other), "{at} of {len}");
            }
        }
    }
}
