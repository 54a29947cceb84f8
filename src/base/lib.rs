//! Basic types and algorithms: time, numbers, patterns, checksums, randomness, hash slots and the RESP protocol.
//!
//! This crate has no Redis state and no global state. It uses no clock, socket, file or thread. Every other crate
//! depends on it, so an edit here rebuilds all of them.
//!
//! The modules are mostly independent. Start with `millis`, the time that all cores take, and `resp::request`.

pub mod buffered;
pub mod bytes;
pub mod codec;
pub mod copy;
pub mod crc64;
pub mod date;
pub mod errors;
pub mod escape;
pub mod float;
mod float_text;
pub mod glob;
mod grisu;
pub mod hash;
pub mod histogram;
pub mod ids;
pub mod longdouble;
pub mod lz4;
pub mod lzf;
pub mod millis;
pub mod murmur;
pub mod num;
pub mod prefetch;
pub mod progress;
pub mod quote;
pub mod resp;
pub mod rng;
#[cfg(test)]
#[path = "../../tests/common/samples.rs"]
mod samples;
pub mod segmented_map;
pub mod shared_bytes;
pub mod sliding_buffer;
pub mod slots;
pub mod text_file;
pub mod units;

// `samples` refers to this crate by name, because other crates include it too.
#[cfg(test)]
extern crate self as redstart_base;
