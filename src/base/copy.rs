//! Fast copying: inline for short byte strings, and avoiding a CPU slow path for strings of several kilobytes.
//!
//! [`append`] replaces `extend_from_slice` where a short header is followed by data that may be large. [`append_short`]
//! is for data of a few bytes.
//!
//! libc uses `rep movsb` for copies of about 2 KiB or more. On AMD Zen 3 and later, that is about twenty times slower
//! if the destination's page offset is 1 to 31 bytes greater than the source's. This happens when a large value follows
//! `$100000\r\n` in a new buffer, since both allocations are page-aligned. Copying in small pieces avoids the slowdown.

#![allow(unsafe_code)]

/// The size of the pieces into which a copy is split. libc copies up to this many bytes without the `rep movsb`
/// instruction, whichever vector registers it uses.
const PIECE: usize = 1024;

/// An upper bound on the L2 cache size of the CPUs on which `rep movsb` can be slow (AMD Zen 3 and later). glibc does
/// not use `rep movsb` for copies larger than the L2 cache, and splitting those copies into pieces would take 25%
/// longer.
const L2_CACHE_BYTES: usize = 1 << 20;

/// When a buffer grows for large data, it gets this much more room for what follows, such as a line end and a
/// command's options. Growing once more would copy the large data again.
const TRAILER: usize = 128;

const PAGE: usize = 4096;
const SLOW_OFFSETS: std::ops::Range<usize> = 1..32;

#[inline(always)]
pub fn append(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() <= PIECE {
        out.extend_from_slice(bytes);
    } else {
        append_large(out, bytes);
    }
}

/// Copies `bytes` to `to`. Up to 32 bytes are copied inline, as an overlapping prefix and suffix.
///
/// # Safety
/// `to` must be valid for writing `bytes.len()` bytes and must not overlap `bytes`.
#[inline(always)]
pub unsafe fn short(bytes: &[u8], to: *mut u8) {
    let (from, len) = (bytes.as_ptr(), bytes.len());
    // SAFETY: every read is within `bytes`, and every write goes to the same offset of `to`, which the caller
    // guarantees to be valid.
    unsafe {
        match len {
            8..=16 => ends::<8>(from, to, len),
            17..=32 => ends::<16>(from, to, len),
            4..8 => ends::<4>(from, to, len),
            1..4 => {
                ends::<1>(from, to, len);
                to.add(len / 2).write(bytes[len / 2]);
            }
            _ => to.copy_from_nonoverlapping(from, len),
        }
    }
}

/// Copies the first and the last `N` of `len` bytes.
///
/// # Safety
/// The requirements of [`short`] apply, and `len` must be at least `N`.
#[inline(always)]
unsafe fn ends<const N: usize>(from: *const u8, to: *mut u8, len: usize) {
    // SAFETY: the caller guarantees that both ranges are valid and do not overlap.
    unsafe {
        to.copy_from_nonoverlapping(from, N);
        to.add(len - N).copy_from_nonoverlapping(from.add(len - N), N);
    }
}

/// Appends the byte `head` followed by `bytes`, using the inline copy of [`short`].
#[inline(always)]
pub fn append_short(out: &mut Vec<u8>, head: u8, bytes: &[u8]) {
    out.reserve(1 + bytes.len());
    // SAFETY: capacity for `head` and `bytes` was reserved, and every byte up to the new length is written. `bytes`
    // cannot overlap `out`, which is borrowed exclusively.
    unsafe {
        let end = out.as_mut_ptr().add(out.len());
        end.write(head);
        short(bytes, end.add(1));
        out.set_len(out.len() + 1 + bytes.len());
    }
}

fn append_large(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() > out.capacity() - out.len() {
        out.reserve(bytes.len() + TRAILER);
    }
    pieces(bytes, out.as_ptr_range().end).for_each(|piece| out.extend_from_slice(piece));
}

/// Like `copy_from_slice`, but avoids the slow path.
#[inline(always)]
pub fn overwrite(target: &mut [u8], bytes: &[u8]) {
    if bytes.len() > PIECE && is_slow(bytes.as_ptr().addr(), target.as_ptr().addr()) {
        target.chunks_mut(PIECE).zip(bytes.chunks(PIECE)).for_each(|(to, from)| to.copy_from_slice(from));
    } else {
        target.copy_from_slice(bytes);
    }
}

/// Splits `bytes` into the pieces that are fastest to copy to `target`. Usually this is a single piece.
#[inline]
pub fn pieces(bytes: &[u8], target: *const u8) -> std::slice::Chunks<'_, u8> {
    let in_pieces = is_slow(bytes.as_ptr().addr(), target.addr()) && bytes.len() < L2_CACHE_BYTES;
    bytes.chunks(if in_pieces { PIECE } else { usize::MAX })
}

/// Returns true if `rep movsb` may be slow for this source and target address.
#[inline]
fn is_slow(source: usize, target: usize) -> bool {
    SLOW_OFFSETS.contains(&(target.wrapping_sub(source) % PAGE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn append_and_overwrite_copy_correctly_at_every_offset_and_length() {
        let mut source = vec![0; 3 * PAGE];
        Rng::new(5).fill(&mut source);
        for len in [0, 1, PIECE, PIECE + 1, 2 * PIECE, 2 * PIECE + 7, 2 * PAGE] {
            for from in (0..PAGE).step_by(61).chain(PAGE - 40..PAGE) {
                let mut out = b"$8192\r\n".to_vec();
                append(&mut out, &source[from..from + len]);
                assert_eq!(out.strip_prefix(b"$8192\r\n"), Some(&source[from..from + len]), "{len} from {from}");
                overwrite(&mut out[..len], &source[from..from + len]);
                assert_eq!(out[..len], source[from..from + len], "{len} from {from}");
            }
        }
    }
}
