//! Basic types and algorithms without Redis state: time, numbers, patterns, quoting, checksums and randomness.
//!
//! This module depends on nothing else in the crate. It does not read the clock, perform its own I/O or use global
//! state.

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
