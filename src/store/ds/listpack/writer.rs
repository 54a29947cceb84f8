//! [`Writer`]: bulk appends into space that a listpack has reserved.
//!
//! The writer emits each element with its back-length. The listpack updates its header once afterwards.

use super::{SHORT_COPY, backlen_width, element_len, fill_with_backlen, write_backlen};
use crate::ds::element::{self, Elem, Head};

pub struct Writer<'a> {
    dst: &'a mut [u8],
    at: usize,
    count: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(dst: &'a mut [u8]) -> Writer<'a> {
        Writer { dst, at: 0, count: 0 }
    }

    /// Returns the number of bytes and the number of elements written.
    pub(super) fn written(&self) -> (usize, usize) {
        (self.at, self.count)
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, elem: Elem<'_>) {
        let dst = &mut self.dst[self.at..];
        self.count += 1;
        self.at += match (elem, dst.first_chunk_mut::<{ size_of::<Head>() + 1 }>()) {
            (Elem::Int(value @ 0..=127), Some([head, back, ..])) => {
                (*head, *back) = (value as u8, 1);
                2
            }
            (Elem::Int(_), Some([head @ .., _])) => {
                let len = element::head(elem, head);
                dst[len] = len as u8;
                len + 1
            }
            _ => {
                fill_with_backlen(dst, elem);
                element_len(elem)
            }
        };
    }

    /// Copies the first encoded element of `run` verbatim and adds its back-length. Returns the rest of `run`.
    #[inline(always)]
    pub(crate) fn push_first<'r>(&mut self, run: &'r [u8]) -> &'r [u8] {
        let (len, dst) = (element::skip(run), &mut self.dst[self.at..]);
        self.count += 1;
        // Copying a fixed `SHORT_COPY` bytes takes two instructions. The next element overwrites the excess bytes.
        self.at += match (run.first_chunk::<SHORT_COPY>(), dst.first_chunk_mut()) {
            (Some(encoded), Some(dst)) if len < SHORT_COPY => {
                *dst = *encoded;
                dst[len] = len as u8;
                len + 1
            }
            _ => copy_with_backlen(dst, &run[..len]),
        };
        &run[len..]
    }

    /// Copies all encoded elements of `run`. Returns their number.
    #[inline(always)]
    pub(crate) fn run(&mut self, run: &[u8]) -> usize {
        self.run_prefix(run, run.len())
    }

    /// Like `run`, for the first `len` bytes of `bytes`. The bytes after them allow fixed-size copies up to the end of
    /// the run.
    #[inline(always)]
    pub(crate) fn run_prefix(&mut self, mut bytes: &[u8], len: usize) -> usize {
        let (before, after) = (self.count, bytes.len() - len);
        while bytes.len() > after {
            bytes = self.push_first(bytes);
        }
        self.count - before
    }
}

/// Copies an encoded element and adds its back-length. Returns the number of bytes written. Not inlined, because the
/// compiler would merge this copy with the fast fixed-size copy in `push_first` into a single `memcpy` call.
#[inline(never)]
fn copy_with_backlen(dst: &mut [u8], encoded: &[u8]) -> usize {
    dst[..encoded.len()].copy_from_slice(encoded);
    write_backlen(&mut dst[encoded.len()..], encoded.len());
    encoded.len() + backlen_width(encoded.len())
}
