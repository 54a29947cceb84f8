//! Values and algorithms with no Redis state: time, numbers, patterns, quoting, checksums, randomness.
//!
//! *Does not know:* anything else in this crate; no clock, no I/O of its own, no global.

pub mod buffered;
pub mod bytes;
pub mod copy;
pub mod crc64;
pub mod errors;
pub mod float;
mod float_text;
pub mod glob;
pub mod hash;
pub mod histogram;
pub mod ids;
pub mod longdouble;
pub mod lzf;
pub mod millis;
pub mod num;
pub mod quote;
pub mod rng;
pub mod text_file;
pub mod units;
