//! LZ4 block compression with a dictionary, through the C library.
//!
//! A dictionary is a byte string that the compressor treats as if it preceded the input, so that even a short input finds matches.
//! An [`IndexedDictionary`] is indexed once, and the index is reused for every input.
//!
//! Invariants: the library reads a dictionary only while the caller has it borrowed. All memory is allocated here, so it
//! counts as used memory.
//!
//! Counterpart in C Redis: none.
#![allow(unsafe_code)]

use std::ffi::c_int;

// Links the library. The crate does not declare the dictionary functions.
use lz4_sys as _;

/// The longest useful dictionary, because a match can refer only this far back.
pub const DICTIONARY_MAX: usize = 64 * 1024;
/// `LZ4_STREAM_MINSIZE`, in words.
const STREAM_WORDS: usize = (16 * 1024 + 32) / 8;

unsafe extern "C" {
    fn LZ4_initStream(buffer: *mut u64, size: usize) -> *mut u64;
    fn LZ4_loadDictSlow(stream: *mut u64, dictionary: *const u8, len: c_int) -> c_int;
    fn LZ4_resetStream_fast(stream: *mut u64);
    fn LZ4_attach_dictionary(stream: *mut u64, dictionary_stream: *const u64);
    fn LZ4_compress_fast_continue(
        stream: *mut u64,
        input: *const u8,
        output: *mut u8,
        len: c_int,
        capacity: c_int,
        acceleration: c_int,
    ) -> c_int;
    fn LZ4_decompress_safe_usingDict(
        block: *const u8,
        output: *mut u8,
        len: c_int,
        capacity: c_int,
        dictionary: *const u8,
        dictionary_len: c_int,
    ) -> c_int;
}

fn c_len(len: usize) -> c_int {
    c_int::try_from(len).expect("inputs and dictionaries are short")
}

/// Returns an initialised `LZ4_stream_t`.
fn new_stream() -> Box<[u64]> {
    let mut stream = vec![0; STREAM_WORDS].into_boxed_slice();
    // SAFETY: the buffer has the given size. The function returns null if the size or the alignment does not suffice.
    let initialised = unsafe { LZ4_initStream(stream.as_mut_ptr(), STREAM_WORDS * 8) };
    assert!(!initialised.is_null(), "the buffer fits an LZ4 stream");
    stream
}

pub struct IndexedDictionary {
    /// Never modified, because `index` holds its address.
    bytes: Vec<u8>,
    index: Box<[u64]>,
}

impl IndexedDictionary {
    pub fn new(bytes: Vec<u8>) -> IndexedDictionary {
        let mut index = new_stream();
        // SAFETY: the stream is initialised, and the dictionary is readable for its length.
        unsafe { LZ4_loadDictSlow(index.as_mut_ptr(), bytes.as_ptr(), c_len(bytes.len())) };
        IndexedDictionary { bytes, index }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn memory(&self) -> usize {
        self.bytes.capacity() + size_of_val(&*self.index)
    }
}

/// The working memory for compressing, which is allocated on first use.
#[derive(Default)]
pub struct Encoder(Option<Box<[u64]>>);

impl Encoder {
    pub fn memory(&self) -> usize {
        self.0.as_deref().map_or(0, size_of_val)
    }

    /// Appends the compressed block to `out`.
    pub fn compress(&mut self, dictionary: Option<&IndexedDictionary>, input: &[u8], out: &mut Vec<u8>) {
        let bound = input.len() + input.len() / 255 + 16;
        out.reserve(bound);
        let stream = self.0.get_or_insert_with(new_stream).as_mut_ptr();
        let index = dictionary.map_or(std::ptr::null(), |dictionary| dictionary.index.as_ptr());
        let output = out.spare_capacity_mut().as_mut_ptr().cast();
        // SAFETY: `stream` is initialised, and `index` is null or belongs to the borrowed dictionary. The reset
        // removes the pointer to the previous input. `out` has room for `bound` bytes.
        let written = unsafe {
            LZ4_resetStream_fast(stream);
            LZ4_attach_dictionary(stream, index);
            LZ4_compress_fast_continue(stream, input.as_ptr(), output, c_len(input.len()), c_len(bound), 1)
        };
        assert!(written > 0, "every input fits the worst-case bound");
        // SAFETY: the library has written this many bytes.
        unsafe { out.set_len(out.len() + written as usize) };
    }
}

/// Returns the `len` bytes that `block` was compressed from, or `None` if the block is invalid.
pub fn decompress(dictionary: &[u8], block: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    // SAFETY: the function stays within the three buffers, whatever the block contains.
    let written = unsafe {
        LZ4_decompress_safe_usingDict(
            block.as_ptr(),
            out.as_mut_ptr(),
            c_len(block.len()),
            c_len(len),
            dictionary.as_ptr(),
            c_len(dictionary.len()),
        )
    };
    if written != c_len(len) {
        return None;
    }
    // SAFETY: the library has written this many bytes.
    unsafe { out.set_len(len) };
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn lz4_round_trips_with_any_dictionary_size() {
        let (mut rng, mut text) = (Rng::new(1), vec![0; 2 * DICTIONARY_MAX]);
        rng.fill(&mut text);
        let mut encoder = Encoder::default();
        for dictionary in [0, 3, 100, DICTIONARY_MAX].map(|len| text[..len].to_vec()) {
            let indexed = (!dictionary.is_empty()).then(|| IndexedDictionary::new(dictionary.clone()));
            for len in [0, 1, 12, 13, 400, 4096, 4097, 32_768, 400] {
                let (input, mut block) = (&text[rng.index(text.len() - len)..][..len], Vec::new());
                encoder.compress(indexed.as_ref(), input, &mut block);
                assert_eq!(decompress(&dictionary, &block, len).as_deref(), Some(input));
                assert_eq!(decompress(&dictionary, &block, len + 1), None);
            }
        }
    }
}
