//! Copying short texts without a call, and texts of kilobytes without meeting a weakness of some processors.
//!
//! *Duty:* [`append`] is `extend_from_slice` for whoever writes a short head and then a text that may be large,
//! [`append_short`] for a text of a few bytes. *Does not know:* what is copied.
//!
//! The C library copies from some 2 KiB on with `rep movsb`. On AMD's Zen 3 and its successors that takes about twenty
//! times as long when the target begins up to 31 bytes further into its page than the source. That is how a large value
//! lies behind `$100000\r\n` in a new buffer: both begin with a page. Copied in short pieces it is as fast as any other.

#![allow(unsafe_code)]

/// Texts up to this length are copied without `rep movsb`, whatever the registers the C library uses.
const PIECE: usize = 1024;

/// On these processors glibc does without `rep movsb` from the size of the second cache on, which is this at most. Pieces
/// would then take a quarter longer.
const L2_CACHE_BYTES: usize = 1 << 20;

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

/// Copies without a call what has up to 32 bytes: as its beginning and its end, which overlap.
///
/// # Safety
/// `to` has room for `bytes`, and they lie elsewhere.
#[inline(always)]
pub unsafe fn short(bytes: &[u8], to: *mut u8) {
    let (from, len) = (bytes.as_ptr(), bytes.len());
    // SAFETY: each piece is one of `bytes`, and goes to its place in the room that the caller has promised.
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
/// As for [`short`]; they are `N` at least.
#[inline(always)]
unsafe fn ends<const N: usize>(from: *const u8, to: *mut u8, len: usize) {
    // SAFETY: handed on to the caller.
    unsafe {
        to.copy_from_nonoverlapping(from, N);
        to.add(len - N).copy_from_nonoverlapping(from.add(len - N), N);
    }
}

/// Appends a byte and a text that is likely to be [`short`].
#[inline(always)]
pub fn append_short(out: &mut Vec<u8>, head: u8, bytes: &[u8]) {
    out.reserve(1 + bytes.len());
    // SAFETY: there is room for both, and every byte up to the new length is written. `bytes` cannot lie in memory that is
    // borrowed exclusively.
    unsafe {
        let end = out.as_mut_ptr().add(out.len());
        end.write(head);
        short(bytes, end.add(1));
        out.set_len(out.len() + 1 + bytes.len());
    }
}

fn append_large(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len());
    pieces(bytes, out.as_ptr_range().end).for_each(|piece| out.extend_from_slice(piece));
}

/// The pieces in which `bytes` are best copied to this address: mostly one.
#[inline]
pub fn pieces(bytes: &[u8], target: *const u8) -> std::slice::Chunks<'_, u8> {
    let in_pieces = is_slow(bytes.as_ptr().addr(), target.addr()) && bytes.len() < L2_CACHE_BYTES;
    bytes.chunks(if in_pieces { PIECE } else { usize::MAX })
}

/// Whether `rep movsb` may be slow from the one address to the other.
#[inline]
fn is_slow(source: usize, target: usize) -> bool {
    SLOW_OFFSETS.contains(&(target.wrapping_sub(source) % PAGE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn append_copies_correctly_at_every_offset_and_length() {
        let mut source = vec![0; 3 * PAGE];
        Rng::new(5).fill(&mut source);
        for len in [0, 1, PIECE, PIECE + 1, 2 * PIECE, 2 * PIECE + 7, 2 * PAGE] {
            for from in (0..PAGE).step_by(61).chain(PAGE - 40..PAGE) {
                let mut out = b"$8192\r\n".to_vec();
                append(&mut out, &source[from..from + len]);
                assert_eq!(out.strip_prefix(b"$8192\r\n"), Some(&source[from..from + len]), "{len} from {from}");
            }
        }
    }
}
