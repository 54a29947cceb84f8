//! Sizing of long-lived byte buffers by the allocator's size classes.
//!
//! A `Vec` doubles its capacity and never shrinks, so a stored collection would leave up to half of its buffer unused.
//! Size classes are at least a seventh apart, so growing by them still takes amortised constant time per byte.
//!
//! Counterpart in C Redis: `lp_realloc` with `lp_malloc_size`, and `lpShrinkToFit`.

/// Buffers up to this size still double. They are temporary, because their bytes are copied into the key's entry.
const DOUBLING_MAX: usize = 512;

/// Rounds up to a size class of the allocator, which has four classes per power of two.
#[inline]
pub fn size_class(len: usize) -> usize {
    let step = (len.next_power_of_two() / 8).max(16);
    (len + step - 1) & !(step - 1)
}

/// Ensures capacity for `more` further bytes.
#[inline]
pub(super) fn reserve(bytes: &mut Vec<u8>, more: usize) {
    if more > bytes.capacity() - bytes.len() {
        grow(bytes, more);
    }
}

#[cold]
fn grow(bytes: &mut Vec<u8>, more: usize) {
    let needed = bytes.len() + more;
    let capacity = if needed <= DOUBLING_MAX { needed.next_power_of_two().max(64) } else { size_class(needed) };
    bytes.reserve_exact(capacity - bytes.len());
}

/// Shrinks the buffer to the smallest size class that holds its contents. Returns true if it was larger.
#[inline]
pub(super) fn shrink(bytes: &mut Vec<u8>) -> bool {
    let capacity = size_class(bytes.len());
    let is_oversized = bytes.capacity() > capacity;
    if is_oversized {
        bytes.shrink_to(capacity);
    }
    is_oversized
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_grows_and_shrinks_by_size_classes() {
        let classes = [640, 768, 896, 1024, 1280, 1536, 1792, 2048, 2560];
        let smallest = |len: usize| *classes.iter().find(|class| **class >= len).unwrap();
        let mut bytes = vec![0; DOUBLING_MAX];
        for len in DOUBLING_MAX + 1..=2560 {
            reserve(&mut bytes, 1);
            bytes.push(0);
            assert_eq!(bytes.capacity(), smallest(len));
        }
        for len in (DOUBLING_MAX + 1..2560).rev() {
            bytes.pop();
            assert_eq!(shrink(&mut bytes), classes.contains(&len));
            assert_eq!(bytes.capacity(), smallest(len));
        }
    }
}
