//! Appending texts of kilobytes without meeting a weakness of some processors.
//!
//! *Duty:* [`append`] is `extend_from_slice` for whoever writes a short head and then a text that may be large. *Does
//! not know:* what is copied.
//!
//! The C library copies from some 2 KiB on with `rep movsb`. On AMD's Zen 3 and its successors that takes about twenty
//! times as long when the target begins up to 31 bytes further into its page than the source. That is how a large value
//! lies behind `$100000\r\n` in a new buffer: both begin with a page. Copied in short pieces it is as fast as any other.

/// Texts up to this length are copied without `rep movsb`, whatever the registers the C library uses.
const PIECE: usize = 1024;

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

fn append_large(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len());
    pieces(bytes, out.as_ptr_range().end).for_each(|piece| out.extend_from_slice(piece));
}

/// The pieces in which `bytes` are best copied to this address: mostly one.
#[inline]
pub fn pieces(bytes: &[u8], target: *const u8) -> std::slice::Chunks<'_, u8> {
    let offset = target.addr().wrapping_sub(bytes.as_ptr().addr()) % PAGE;
    bytes.chunks(if SLOW_OFFSETS.contains(&offset) { PIECE } else { usize::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn every_offset_and_length_arrives_whole() {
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
