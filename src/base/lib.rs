//! Basic types and algorithms without Redis state: time, numbers, patterns, quoting, checksums and randomness.
//!
//! This module depends on nothing else in the crate. It does not read the clock, perform its own I/O or use global
//! state.

pub(crate) mod buffered;
pub(crate) mod bytes;
pub(crate) mod codec;
pub(crate) mod copy;
pub mod crc64;
pub(crate) mod date;
pub(crate) mod errors;
pub(crate) mod escape;
pub(crate) mod fail_points;
pub(crate) mod float;
mod float_text;
pub(crate) mod glob;
mod grisu;
pub mod hash;
pub(crate) mod histogram;
pub mod ids;
pub(crate) mod longdouble;
pub(crate) mod lz4;
pub mod lzf;
pub mod millis;
pub(crate) mod murmur;
pub mod num;
pub(crate) mod prefetch;
pub(crate) mod progress;
pub mod quote;
pub mod rng;
pub(crate) mod samples;
pub(crate) mod segmented_map;
pub mod shared_bytes;
pub mod slots;
pub(crate) mod text_file;
pub mod units;
#[cfg(test)]
pub(crate) mod valgrind;
